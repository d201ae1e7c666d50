//! Connects the [`Detector`](super::Detector) to the learner and the election.

use super::Following;
use crate::election::{Avoidance, LOST};
use crate::ids::ServerId;
use crate::replica::member::context::{Context, Step, StepDown};
use crate::wire::election::{Notification, ServerState, Suspicion};
use crate::zab::LearnerPhase;

/// After it has left a silent leader, a member ignores the votes for that leader for this many times `finalizeWait`. They
/// are from before the others left it too.
const AVOIDED_ELECTIONS: u32 = 3;

/// That time and the limit for a silence are at least this many usual round trips.
const ROUND_TRIPS: u32 = 4;

impl Following {
    /// What this member tells the other voters about its leader.
    pub(crate) const fn suspicion(&self) -> Suspicion {
        self.detector.suspicion()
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
        let floor = self.zab.round_trip() * ROUND_TRIPS;
        let limit = floor.max(cx.options.zab().failover().unwrap_or_default());
        let probed = self.zab.probed().filter(|_| watches);
        let duties = self.detector.judge(now, cx.common.running_since(), probed, limit);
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
        cx.election.avoid(leader, Avoidance::Silent, now + floor.max(cx.options.finalize_wait() * AVOIDED_ELECTIONS));
        // That leader's clients notice late, so they get the time that they would have had with `syncLimit`.
        cx.carryover.give_grace(heard + cx.options.zab().sync_timeout());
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
