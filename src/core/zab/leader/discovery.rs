//! Establishes the epoch of a newly elected leader. The leader first chooses the epoch and waits for a quorum to accept
//! it. It then waits for a quorum to acknowledge NEWLEADER. Apache does this in `getEpochToPropose`, `waitForEpochAck`,
//! `waitForNewLeaderAck` and `startZkServer`.

use std::collections::BTreeSet;

use super::link::{Candidacy, Handshake};
use super::{Leader, LeaderAction, LeaderPhase, LinkId};
use crate::ids::{Epoch, ServerId, Zxid};
use crate::quorum::{Answers, Membership};
use crate::time::Instant;
use crate::wire::jute::Reader;
use crate::wire::quorum::{LeaderInfo, LearnerInfo, PROTOCOL_VERSION, PacketType, QuorumPacket, StateSummary};
use crate::wire::trust::Trust;
use crate::zab::{EPOCH_MAX, History, Options};

/// What a leader knows about the start of its term.
#[derive(Debug)]
pub(super) struct Discovery {
    pub(super) started: Instant,
    /// When the current phase times out. An established leader has no such deadline.
    pub(super) deadline: Instant,
    /// The last tick at which the candidate had a quorum of links, or else the start of the term.
    had_quorum: Instant,
    /// The leader's position when it was elected.
    pub(super) summary: StateSummary,
    /// The epoch that this server chose at the start of the term, before any learner reported its accepted epoch.
    own_epoch: Epoch,
    /// The highest epoch that a member has accepted from another leader. `None` until a member reports an epoch above
    /// this leader's own.
    pub(super) higher_accepted_epoch: Option<Epoch>,
    /// Voters that have reported their accepted epoch.
    connecting: BTreeSet<ServerId>,
    /// Voters that have reported in this term that they may have lost acknowledged records.
    recovering: BTreeSet<ServerId>,
    /// Servers that have accepted the epoch and are not ahead of the leader.
    electing: BTreeSet<ServerId>,
    /// Servers that have accepted the epoch and are ahead of the leader.
    ahead: BTreeSet<ServerId>,
    pub(super) new_leader_acks: BTreeSet<ServerId>,
}

impl Discovery {
    pub(super) fn new(options: &Options, now: Instant, summary: StateSummary, own_epoch: Epoch) -> Self {
        Self {
            started: now,
            deadline: now + options.settings.init_timeout(),
            had_quorum: now,
            summary,
            own_epoch,
            higher_accepted_epoch: None,
            connecting: BTreeSet::from([options.my_id]),
            recovering: (options.trust > Trust::Empty).then_some(options.my_id).into_iter().collect(),
            electing: BTreeSet::new(),
            ahead: BTreeSet::new(),
            new_leader_acks: BTreeSet::new(),
        }
    }
}

impl Leader {
    /// Handles a learner's first packet, which carries its id and its accepted epoch.
    pub(super) fn greeting(&mut self, now: Instant, id: LinkId, packet: &QuorumPacket) -> Result<(), String> {
        let observer = match packet.kind {
            PacketType::FOLLOWERINFO => false,
            PacketType::OBSERVERINFO => true,
            kind => return Err(format!("the first packet is {kind:?}, neither FOLLOWERINFO nor OBSERVERINFO")),
        };
        let info = LearnerInfo::decode(packet.data.as_deref());
        let server = self.check_learner(&info)?;
        let accepted = packet.zxid.epoch();
        if packet.zxid < Zxid::ZERO || accepted >= EPOCH_MAX {
            return Err(format!("server {} reports the invalid epoch {:#x}", server.0, accepted.0));
        }
        if self.keep_unlisted_waiting(id, server, packet)
            || self.defer_join(now, id, packet, info.capabilities.key_use())
        {
            return Ok(());
        }
        // A server that reconnects has abandoned its older link, so close that link.
        let old = self.links.iter().find(|(_, link)| link.stage > Handshake::Greeting && link.server == server);
        if let Some(old) = old.map(|(old, _)| *old) {
            self.close(old, format!("server {} reconnected", server.0));
        }
        let has_vote = self.options.counts_for_epoch(server, observer) && info.trust != Trust::Diverged;
        let own = self.discovery.summary;
        if has_vote && info.trust.after_seeing(own.current, own.last, accepted) == Trust::Recovering {
            self.discovery.recovering.insert(server);
        }
        let is_collecting = self.phase == LeaderPhase::CollectingEpochs;
        // An empty server that accepted a new epoch would later take that history for a failed first leader's (S2).
        let (trust, own_accepted) = (self.options.trust, Epoch(self.discovery.own_epoch.0 - 1));
        let seen = info.summary.map_or(trust, |theirs| trust.after_seeing(theirs.current, theirs.last, own_accepted));
        if is_collecting && has_vote && seen != trust {
            self.step_down(format!("this server is empty, and server {} is not", server.0));
            return Ok(());
        }
        if is_collecting && self.options.configurations.is_member(server) {
            // Check even a voter's epoch, because any peer that reaches the port can claim to be a voter.
            Self::check_epoch_jump(server, accepted, self.discovery.own_epoch)?;
        }
        let link = self.links.get_mut(&id).expect("packet() checked that the link exists");
        link.server = server;
        link.observer = observer;
        link.stage = Handshake::AwaitEpoch;
        link.accepted = accepted;
        link.config_version = info.config_version;
        link.reports_saved = info.capabilities.is_ours();
        if info.capabilities.is_ours() {
            link.candidacy = Candidacy::Unwilling;
        }
        self.features.reported.insert(server, info.capabilities);
        if let Some(timing) = info.timing {
            self.note_timing(now, id, timing);
        }
        self.update_keeper_writes();
        self.limit_non_members();
        if is_collecting {
            // The new epoch must exceed the accepted epoch of every member that has connected. Non-members do not
            // count. A non-member whose accepted epoch exceeds the new epoch cannot join.
            if self.options.configurations.is_member(server) {
                self.epoch = self.epoch.max(Epoch(accepted.0 + 1));
            }
            if has_vote {
                self.discovery.connecting.insert(server);
            }
            self.try_decide_epoch();
        } else if self.phase > LeaderPhase::SavingAccepted
            && accepted > self.epoch
            && self.options.configurations.is_member(server)
            // Any other member gets LEADERINFO in the branch below, and refuses to join.
            && info.summary.is_some_and(|theirs| theirs <= self.summary_of_quorum())
        {
            Self::check_epoch_jump(server, accepted, self.epoch)?;
            self.discovery.higher_accepted_epoch = self.discovery.higher_accepted_epoch.max(Some(accepted));
            self.step_down_for_higher_epoch(now);
        } else if self.phase > LeaderPhase::SavingAccepted {
            self.send_leader_info(now, id);
        }
        Ok(())
    }

    /// The history that a quorum holds once this leader is established. Every election hears one member of that quorum.
    const fn summary_of_quorum(&self) -> StateSummary {
        StateSummary { current: self.epoch, last: self.committed }
    }

    /// Returns the id of a learner that may join, or the reason for rejecting it.
    fn check_learner(&self, info: &LearnerInfo) -> Result<ServerId, String> {
        let Some(server) = info.server else {
            return Err("the learner sent no server id; servers older than 3.4 cannot join".to_owned());
        };
        if info.protocol < PROTOCOL_VERSION {
            return Err(format!(
                "server {} speaks protocol {:#x}, before ZAB 1.0; upgrade it to 3.4 or later first",
                server.0, info.protocol
            ));
        }
        // An established leader checks this after LEADERINFO, so that a foreign member can see that it has diverged.
        if self.phase != LeaderPhase::Established || info.summary.is_none() {
            self.check_version(server, info.config_version)?;
        }
        if server == self.options.my_id {
            return Err(format!("server {} is the leader itself: two servers have the same myid", server.0));
        }
        Ok(server)
    }

    /// Rejects a server whose configuration is later than this leader's.
    fn check_version(&self, server: ServerId, theirs: i64) -> Result<(), String> {
        let (server, own) = (server.0, self.membership().version);
        // A leader with `reconfigEnabled=false` keeps version 0. An earlier leader may have given the same
        // configuration a version. Members with that version must still be able to follow this leader.
        if theirs <= own || !self.options.reconfig_enabled && !Membership::is_reconfiguration(theirs) {
            return Ok(());
        }
        Err(format!("server {server} has a later configuration ({theirs:x}) than the leader ({own:x})"))
    }

    /// Rejects a server whose `accepted` epoch is more than [`Epoch::LEAP_MAX`] above this leader's `epoch`. Such a
    /// server may have data from another ensemble.
    fn check_epoch_jump(server: ServerId, accepted: Epoch, epoch: Epoch) -> Result<(), String> {
        if accepted.is_in_reach_of(epoch) {
            return Ok(());
        }
        let (server, accepted, epoch) = (server.0, accepted.0, epoch.0);
        Err(format!(
            "server {server} has promised epoch {accepted:#x}, far beyond this leader's epoch {epoch:#x}: is its data from another ensemble?"
        ))
    }

    /// Settles on the new epoch if a quorum has connected. The leader first saves the epoch to disk, and only then
    /// announces it to the learners.
    pub(super) fn try_decide_epoch(&mut self) {
        if self.may_begin_epoch(&self.discovery.connecting, &BTreeSet::new()) {
            self.phase = LeaderPhase::SavingAccepted;
            self.act(LeaderAction::SaveEpochs { accepted: Some(self.epoch), current: None });
        }
    }

    pub(super) fn accepted_is_saved(&mut self, now: Instant) {
        self.phase = LeaderPhase::CollectingAcks;
        self.discovery.deadline = now + self.options.settings.init_timeout();
        self.discovery.electing.insert(self.options.my_id);
        let waiting: Vec<_> = self.links_in(Handshake::AwaitEpoch);
        for id in waiting {
            self.send_leader_info(now, id);
        }
        // The result is ignored: no learner has sent ACKEPOCH yet, so no learner is waiting to be synchronized.
        self.try_finish_election(now);
    }

    fn send_leader_info(&mut self, now: Instant, id: LinkId) {
        let mut lineage = Vec::new();
        self.lineage().encode(&mut lineage);
        let info = LeaderInfo::new(self.options.capabilities(), lineage).to_bytes();
        self.send(id, QuorumPacket::with_data(PacketType::LEADERINFO, self.start_of_epoch(), info));
        let deadline = now + self.options.settings.init_timeout();
        if let Some(link) = self.links.get_mut(&id) {
            link.stage = Handshake::AwaitAckEpoch;
            link.deadline = deadline;
        }
    }

    /// Handles ACKEPOCH: the learner promises to follow no leader of an earlier epoch, and reports its last zxid.
    pub(super) fn ack_epoch(
        &mut self,
        now: Instant,
        id: LinkId,
        packet: &QuorumPacket,
        history: &History,
    ) -> Result<(), String> {
        if packet.kind != PacketType::ACKEPOCH {
            return Err(format!("received {:?} instead of ACKEPOCH", packet.kind));
        }
        let data = packet.body().map_err(|error| format!("ACKEPOCH: {error}"))?;
        let current = Reader::new(data).i32().map_err(|error| format!("ACKEPOCH: {error}"))?;
        self.check_version(self.links[&id].server, self.links[&id].config_version)?;
        let link = self.links.get_mut(&id).expect("packet() checked that the link exists");
        let (server, observer) = (link.server, link.observer);
        (link.peer_last, link.stage) = (packet.zxid, Handshake::AwaitEpochQuorum);
        if self.phase > LeaderPhase::CollectingAcks {
            self.synchronize_waiting(now, history);
            return Ok(());
        }
        // A learner sends -1 as its current epoch if it must not count towards the quorum for the new epoch. For
        // example, it does so if it had already accepted the new epoch before this handshake.
        let theirs =
            u32::try_from(current).ok().map(|current| StateSummary { current: Epoch(current), last: packet.zxid });
        let ahead = theirs.filter(|theirs| *theirs > self.discovery.summary);
        if theirs.is_some() && packet.zxid >= Zxid::ZERO && self.options.counts_for_epoch(server, observer) {
            let promised = if ahead.is_some() { &mut self.discovery.ahead } else { &mut self.discovery.electing };
            promised.insert(server);
        }
        if self.try_finish_election(now) {
            self.synchronize_waiting(now, history);
        } else if let Some(theirs) = ahead {
            let own = self.discovery.summary;
            return Err(format!(
                "server {} is ahead of the leader: it is at {}, and the leader at {}",
                server.0,
                theirs.end(),
                own.end()
            ));
        }
        Ok(())
    }

    /// Call this at each tick. Before the epoch is chosen, the connected servers do not suffice.
    pub(super) fn note_quorum_of_links(&mut self) {
        if (LeaderPhase::SavingAccepted..LeaderPhase::Established).contains(&self.phase) {
            let linked = self.links.values().map(|link| link.server).chain(self.waiting_followers());
            if self.has_quorum(&linked.chain([self.options.my_id]).collect::<Vec<_>>()) {
                self.discovery.had_quorum = self.now;
            }
        }
    }

    /// When the candidate gives up. It waits only briefly for missing learners, because a server that is in an election
    /// does not join a candidate without a quorum (L1).
    pub(super) fn candidate_deadline(&self) -> Instant {
        self.discovery.deadline.min(self.discovery.had_quorum + self.options.epoch_timeout())
    }

    /// Starts to synchronize the learners that have sent ACKEPOCH. Does nothing until a quorum has accepted the epoch.
    ///
    /// A server that is no voter yet waits until a quorum of the old voters has synchronized, because a reconfiguration may add it,
    /// even one that this leader does not know. Otherwise it could be the only server that saves the new epoch before a
    /// crash. It would then be ahead of every old voter, and could block all elections ([`Leader::must_defer`]).
    pub(super) fn synchronize_waiting(&mut self, now: Instant, history: &History) {
        if self.phase <= LeaderPhase::CollectingAcks {
            return;
        }
        for id in self.links_in(Handshake::AwaitEpochQuorum) {
            let server = self.links[&id].server;
            let may_be_new = !self.membership().is_participant(server);
            let has_old_quorum = || self.membership().contains_quorum(self.discovery.new_leader_acks.iter().copied());
            if self.phase == LeaderPhase::Established || !may_be_new || has_old_quorum() {
                self.synchronize(now, id, history);
                if may_be_new {
                    // The old voters may have used up most of the leader's time for this phase.
                    self.sync_progress(now, id);
                }
            }
        }
    }

    /// Whether the servers that have `answered`, and those that are `ahead`, let this leader begin an epoch.
    fn may_begin_epoch(&self, answered: &BTreeSet<ServerId>, ahead: &BTreeSet<ServerId>) -> bool {
        self.options.configurations.may_begin_epoch(Answers {
            candidate: self.options.my_id,
            position: self.discovery.summary,
            damaged_through: self.options.damaged_through,
            former: self.options.former_voters.as_ref(),
            answered,
            ahead,
            recovering: &self.discovery.recovering,
        })
    }

    /// If a quorum has sent ACKEPOCH, makes the leader's history the initial history of the new epoch and returns
    /// `true`.
    fn try_finish_election(&mut self, now: Instant) -> bool {
        if !self.may_begin_epoch(&self.discovery.electing, &self.discovery.ahead) {
            return false;
        }
        self.phase = LeaderPhase::SavingCurrent;
        self.discovery.deadline = now + self.options.settings.init_timeout();
        self.version_first_configuration();
        self.last_proposed = self.start_of_epoch();
        self.committed = self.start_of_epoch();
        self.act(LeaderAction::SaveEpochs { accepted: None, current: Some(self.epoch) });
        true
    }

    /// Handles the learner's first packet after NEWLEADER, which is normally the ACK of NEWLEADER.
    ///
    /// The ACK of a proposal may arrive first, and that is not an error (ZOOKEEPER-4685). It happens because an Apache
    /// 3.8 learner already logs proposals while it is still handling NEWLEADER. The leader remembers the early ACK, and
    /// keeps waiting for the ACK of NEWLEADER. Until then, the early ACK does not count toward a commit.
    pub(super) fn first_ack(
        &mut self,
        now: Instant,
        id: LinkId,
        packet: &QuorumPacket,
        history: &History,
    ) -> Result<(), String> {
        if packet.kind != PacketType::ACK {
            return Err(format!("received {:?} instead of the ACK of NEWLEADER", packet.kind));
        }
        let (start, last_proposed) = (self.start_of_epoch(), self.last_proposed);
        let (deadline, alive) =
            (now + self.options.settings.sync_timeout(), self.tick + u64::from(self.options.settings.sync_limit));
        let link = self.links.get_mut(&id).expect("packet() checked that the link exists");
        if packet.zxid != start {
            if packet.zxid.counter() == 0 {
                return Err(format!("ACK of {} instead of NEWLEADER's {start}", packet.zxid));
            }
            if packet.zxid <= last_proposed {
                link.acked = link.acked.max(packet.zxid);
            }
            return Ok(());
        }
        link.deadline = deadline;
        link.alive_until_tick = link.alive_until_tick.max(alive);
        link.stage = Handshake::AwaitStart;
        let (server, observer) = (link.server, link.observer);
        self.acks_changed = true;
        if self.phase == LeaderPhase::Established {
            self.up_to_date(now, id);
        } else if self.options.counts_for_epoch(server, observer) {
            self.discovery.new_leader_acks.insert(server);
            self.synchronize_waiting(now, history);
            self.try_establish(now);
        }
        Ok(())
    }

    pub(super) fn try_establish(&mut self, now: Instant) {
        // `has_quorum` also requires the leader's own ACK, so a quorum of other servers is not enough. The leader adds
        // its own ACK once it has saved the epoch.
        if self.phase != LeaderPhase::Synchronizing || !self.has_quorum(&self.discovery.new_leader_acks) {
            return;
        }
        self.phase = LeaderPhase::Established;
        self.established = Some(now);
        self.next_half_tick = Some(now + self.options.settings.half_tick());
        (self.now, self.half) = (now, false);
        self.activate_newest();
        self.update_keeper_writes();
        if !self.is_handing_over() {
            self.act(LeaderAction::Established { epoch: self.epoch });
        }
        for id in self.links_in(Handshake::AwaitStart) {
            self.up_to_date(now, id);
        }
        if !self.is_handing_over() {
            // The ACKs of NEWLEADER may be stale. This process may have been suspended after they were sent, and the
            // learners may have left meanwhile. So ping the learners, and answer clients only after a quorum has
            // replied.
            self.ping_all();
        }
    }

    pub(super) fn up_to_date(&mut self, now: Instant, id: LinkId) {
        self.send_keeper_writes(id);
        self.send_terms(id);
        self.send(id, QuorumPacket::new(PacketType::UPTODATE, Zxid(-1)));
        let deadline = now + self.options.settings.sync_timeout();
        if let Some(link) = self.links.get_mut(&id) {
            self.options.unfinished_diffs.remove(&link.server);
            link.stage = Handshake::Serving;
            link.deadline = deadline;
            link.last_received = now;
        }
    }

    pub(super) fn links_in(&self, stage: Handshake) -> Vec<LinkId> {
        self.links.iter().filter(|(_, link)| link.stage == stage).map(|(id, _)| *id).collect()
    }

    /// Whether `servers` are a quorum that includes the leader.
    fn has_quorum<'a>(&self, servers: impl IntoIterator<Item = &'a ServerId>) -> bool {
        let servers: Vec<_> = servers.into_iter().copied().collect();
        servers.contains(&self.options.my_id) && self.options.configurations.contains_quorum(&servers)
    }
}
