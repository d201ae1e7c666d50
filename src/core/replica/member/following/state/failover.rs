//! Connects the [`Detector`](super::Detector) to the learner and the election.

use super::Following;
use crate::election::LOST;
use crate::ids::ServerId;
use crate::replica::member::context::{Context, Step, StepDown};
use crate::replica::member::following::detector;
use crate::wire::election::{Notification, ServerState, Suspicion};
use crate::zab::LearnerPhase;

/// After it has left a silent leader, a member ignores the votes for that leader for this many times `finalizeWait`. They
/// are from before the others left it too.
const DEPOSED_ELECTIONS: u32 = 3;

impl Following {
    /// What this member tells the other voters about its leader.
    pub(crate) const fn suspicion(&self) -> Suspicion {
        self.detector.suspicion()
    }

    pub(crate) fn note_socket(&mut self, is_stalled: bool) {
        self.detector.note_socket(is_stalled);
    }

    /// Handles another server's vote, and the `suspicion` that came with it.
    pub(crate) fn handle_vote(
        &mut self,
        cx: &mut Context<'_>,
        from: ServerId,
        vote: &Notification,
        suspicion: Suspicion,
    ) -> Step {
        let (now, leader) = (cx.now(), self.zab.leader());
        if !self.may_fail_over(cx) || from == leader || !cx.configurations.current().is_participant(from) {
            return Ok(());
        }
        let suspicion = match vote.state {
            ServerState::Following | ServerState::Observing if vote.leader == leader => suspicion,
            // Such a member could not help to elect another leader.
            _ if vote.zxid == LOST => Suspicion::None,
            _ => Suspicion::Firm,
        };
        if vote.state != ServerState::Looking && vote.leader != leader && vote.peer_epoch > self.zab.epoch().0.into() {
            self.detector.note_successor_of(from);
        } else {
            self.detector.note_voter(now, from, suspicion == Suspicion::Firm);
        }
        if suspicion != Suspicion::None {
            self.zab.probe(now);
        }
        self.leave_if_silent(cx)
    }

    /// Judges the leader. Leaves it if the voters that suspect it are a quorum.
    pub(super) fn leave_if_silent(&mut self, cx: &mut Context<'_>) -> Step {
        let (now, watches) = (cx.now(), self.may_fail_over(cx));
        if !watches || !self.forwarding.is_waiting() {
            self.detector.forget_requests();
        }
        let limit = detector::limit(cx.carryover.failover_limit(now, cx.options), self.zab.round_trip());
        let probed = self.zab.probed().filter(|_| watches);
        let duties = self.detector.judge(now, cx.lease.running_since(now), probed, limit);
        if duties.must_probe() {
            self.zab.probe(now);
        }
        if duties.must_notify() {
            cx.election.send_to_voters();
        }
        if self.suspicion() != Suspicion::Firm {
            return Ok(());
        }
        // An observer has no part in that quorum. It only follows the voters.
        let agreeing: Vec<_> = self.detector.agreeing(now).chain([cx.options.my_id()]).collect();
        if !cx.configurations.current().contains_quorum(&agreeing) {
            return Ok(());
        }
        let (leader, heard) = (self.zab.leader(), self.detector.heard());
        cx.election.depose(leader, now + cx.options.finalize_wait() * DEPOSED_ELECTIONS);
        cx.carryover.note_deposed(leader, heard + cx.options.zab().sync_timeout());
        let silent_ms = now.since(heard).as_millis();
        Err(StepDown::because(format!("the leader has not answered for {silent_ms} ms, and a quorum suspects it")))
    }

    fn may_fail_over(&self, cx: &Context<'_>) -> bool {
        self.zab.can_fail_over() && cx.options.zab().failover().is_some()
    }

    /// Gives up a candidate whose process has ended before it answered. Redialing it would cost the writes a second.
    pub(crate) fn handle_peer_gone(&self, peer: ServerId) -> Step {
        let is_awaited = self.zab.phase() <= LearnerPhase::AwaitLeaderInfo && !self.uplink.leads_to_master();
        if is_awaited && peer == self.zab.leader() {
            Err(StepDown::because("the elected server is gone"))
        } else {
            Ok(())
        }
    }
}
