//! ZAB's broadcast phase on an established leader: proposals, acks, commits, pings and syncs (Apache's
//! `Leader.propose`, `processAck`, `tryToCommit`, `processSync`).
//!
//! The leader records each ACK when it arrives. It checks for a quorum only when the caller polls, which happens once
//! per batch.
//!
//! An ACK is cumulative: it also acknowledges all earlier proposals on the same link. This holds because a link is FIFO
//! and a learner has a single log.

use super::lease::PingTimes;
use super::{Leader, LeaderAction, LeaderPhase, LinkId, OUTSTANDING_MAX};
use crate::ids::{ServerId, SessionId, Zxid};
use crate::time::Instant;
use crate::wire::quorum::{PacketType, QuorumPacket};
use crate::zab::{Proposals, Run, follows};

/// The maximum number of moved sessions that the leader lists in one ping. This list tells a learner which of its
/// sessions have moved to another server. A session that does not fit is left out. If the learner reports activity for
/// that session again, the leader lists it in a later ping.
const MOVED_MAX: usize = 4096;

/// A client's `sync` request that is not yet answered.
#[derive(Debug)]
pub(super) struct PendingSync {
    /// The requesting learner, or `None` for this server's own clients.
    pub(super) link: Option<LinkId>,
    /// The sync waits until this zxid is committed.
    after: Zxid,
    /// The leader answers this `sync` only after a quorum has answered the ping with this number. That ping is the
    /// first one sent after the `sync` arrived.
    number: u64,
}

/// The leader's pings, which are numbered from 1.
#[derive(Debug, Default)]
pub(super) struct Pings {
    /// The newest ping that the leader has sent.
    pub(super) sent: u64,
    /// The newest ping that a quorum has answered.
    pub(super) confirmed: u64,
    /// The first ping after the last reconfiguration of this term, or 0.
    pub(super) after_activation: u64,
    pub(super) times: PingTimes,
}

impl Leader {
    /// Whether the leader is below [`OUTSTANDING_MAX`] and its limit in bytes, with `unproposed` more. If not, the caller must hold new
    /// requests back. It may still propose the transactions that it has already created.
    pub fn has_space(&self, unproposed: usize) -> bool {
        self.outstanding.len() + self.syncs.len() < OUTSTANDING_MAX
            && self.outstanding.record_bytes() + unproposed < self.uncommitted_max()
    }

    pub(super) fn uncommitted_max(&self) -> usize {
        self.options.settings.queues.uncommitted.min(self.window)
    }

    /// The number of proposals that wait for a quorum.
    pub fn outstanding(&self) -> usize {
        self.outstanding.len()
    }

    /// Sends transactions to all followers. At the same time, the caller appends them to the leader's log.
    /// This function never waits. A transaction that follows an uncommitted reconfiguration is sent only after that
    /// reconfiguration commits. It is never sent if the reconfiguration chooses another leader.
    ///
    /// At the last zxid of the epoch, the leader steps down instead of proposing (ZOOKEEPER-1277). The caller then
    /// drops these transactions and all other uncommitted ones.
    ///
    /// `ends_batch` marks the last part of a batch. The leader commits only whole batches, because it may have to
    /// send a learner a snapshot of the committed state. The caller can take such a snapshot only at the end of a
    /// batch.
    ///
    /// # Panics
    /// If the leader is not established, or the first zxid is not the next one.
    pub fn propose(&mut self, now: Instant, proposals: Proposals, ends_batch: bool) {
        if self.phase == LeaderPhase::Dead {
            return;
        }
        assert!(self.phase == LeaderPhase::Established, "a proposal before the leader is established");
        let (first, last) = (proposals.first(), proposals.last());
        assert!(follows(self.last_proposed, first), "proposal {first} does not follow {}", self.last_proposed);
        if last.counter() == Zxid::COUNTER_MAX {
            return self.step_down("zxid counter exhausted, a new epoch is needed".to_owned());
        }
        assert!(
            self.reconfiguration.is_none_or(|zxid| !(first..=last).contains(&zxid) || ends_batch && zxid == last),
            "a reconfiguration must end its batch, because later records need a different quorum"
        );
        self.last_proposed = last;
        if !self.must_defer(first) {
            self.send_proposals(now, &proposals);
        }
        self.proposed_bytes += proposals.record_bytes() as u64;
        self.batch_ends.extend(ends_batch.then_some(last));
        self.outstanding.push(proposals);
    }

    pub(super) fn send_proposals(&mut self, now: Instant, proposals: &Proposals) {
        for (id, link) in self.links.iter_mut().filter(|(_, link)| link.is_forwarding() && !link.observer) {
            if link.has_joined() {
                link.lag.proposed(now, proposals.first(), proposals.last());
            }
            self.actions.push_back(LeaderAction::SendRun { link: *id, run: Run::Proposals(proposals.clone()) });
        }
    }

    /// Call this when the leader's own log is durable up to the zxid `through`.
    pub fn durable(&mut self, through: Zxid) {
        self.durable = self.durable.max(through);
        self.acks_changed = true;
    }

    /// Records the ACK of a proposal. Ignores duplicate ACKs and ACKs for zxids that were never proposed. Also ignores
    /// the learner's ACK of UPTODATE, which can be recognized by its zxid: the counter is 0.
    pub(super) fn ack(&mut self, id: LinkId, zxid: Zxid) {
        let Some(link) = self.links.get_mut(&id) else { return };
        if zxid.counter() == 0 || zxid > self.last_proposed || zxid <= link.acked {
            return;
        }
        link.lag.acked(zxid);
        link.acked = zxid;
        if zxid > self.committed {
            self.acks_changed = true;
        }
    }

    /// Commits, strictly in order, the proposals that a quorum has acknowledged. If several configurations apply to a
    /// proposal, it needs a quorum in each of them.
    pub(super) fn commit_acked(&mut self) {
        if self.phase != LeaderPhase::Established {
            return;
        }
        self.end_slowdown_if_done();
        // Each iteration commits only as far as the next reconfiguration, because the proposals after it need a
        // different quorum.
        while !self.is_handing_over() && self.commit_up_to_a_reconfiguration() {}
        if self.is_handing_over() {
            return;
        }
        self.count_pongs();
        self.answer_syncs();
        self.answer_lease_requests();
    }

    /// Commits the acknowledged proposals, but stops after a reconfiguration. Returns whether it committed a
    /// reconfiguration.
    fn commit_up_to_a_reconfiguration(&mut self) -> bool {
        let mut acks = vec![(self.durable, self.options.my_id)];
        acks.extend(self.links.values().filter(|link| link.has_joined()).map(|link| (link.acked, link.server)));
        let Some(acked) = self.commit_limit(acks) else { return false };
        let batches = self.batch_ends.partition_point(|end| *end <= acked).min(self.batches_allowed());
        let Some(through) = self.batch_ends.drain(..batches).next_back() else { return false };
        let reconfigures = self.reconfiguration == Some(through);
        // A reconfiguration can require a new leader. In that case, choose the voter that has acknowledged the most
        // proposals.
        let designated = reconfigures.then(|| self.designated_leader(through));
        let outstanding_bytes = self.outstanding.record_bytes();
        self.send_commits(if reconfigures { Zxid(through.0 - 1) } else { through }, None);
        self.send_commits(through, designated);
        self.committed = through;
        self.charge_commit(outstanding_bytes - self.outstanding.record_bytes());
        self.act(LeaderAction::Commit { through });
        if let Some(designated) = designated {
            self.activate(designated, false);
            self.await_saved(designated);
            self.send_deferred();
        }
        reconfigures
    }

    /// Tells the learners that the outstanding proposals up to `through` are committed. With a `designated` leader, that
    /// is one reconfiguration.
    fn send_commits(&mut self, through: Zxid, designated: Option<ServerId>) {
        while let Some(first) = self.outstanding.front().map(Proposals::first).filter(|first| *first <= through) {
            // Answer the `sync` requests that arrived before this proposal. That is safe, because the quorum's
            // acknowledgment of the proposal proves that this server still leads. The answers must go out before the
            // COMMIT, because an Apache learner expects responses in request order. If the order is wrong, that learner
            // stops answering all its clients.
            self.answer_syncs_while(|sync| sync.after < first);
            let end = self.syncs.front().map_or(through, |sync| sync.after.min(through));
            let committed = self.outstanding.pop_through(end).expect("the next sync follows the first proposal");
            for (&id, link) in self.links.iter().filter(|(_, link)| link.is_forwarding()) {
                let commits = Run::Bare { kind: PacketType::COMMIT, first, last: committed.last() };
                self.actions.push_back(match designated {
                    Some(next) => LeaderAction::Send { link: id, packet: activation(&committed, next, link.observer) },
                    None if link.observer => LeaderAction::SendRun { link: id, run: Run::Informs(committed.clone()) },
                    None => LeaderAction::SendRun { link: id, run: commits },
                });
            }
        }
    }

    /// The last zxid that may be committed now. Records before a reconfiguration need a quorum of the current
    /// configuration. The reconfiguration and later records need a quorum of the new one too.
    fn commit_limit(&self, acks: Vec<(Zxid, ServerId)>) -> Option<Zxid> {
        let by_all = self.quorum_value(acks.clone(), self.committed);
        let Some(reconfiguration) = self.reconfiguration else { return by_all };
        match by_all {
            Some(acked) if acked >= reconfiguration => Some(reconfiguration),
            _ => {
                let before = Zxid(reconfiguration.0 - 1);
                self.quorum_value_by(acks, self.committed, |servers| {
                    self.membership().contains_quorum(servers.iter().copied())
                })
                .map(|acked| acked.min(before))
            }
        }
    }

    /// Returns the highest value that a quorum of servers has reached. `reached` holds each server's value, for example
    /// the last zxid that it acknowledged or the last ping that it answered. Values at or below `floor` are
    /// ignored.
    pub(super) fn quorum_value<T: Ord + Copy>(&self, reached: Vec<(T, ServerId)>, floor: T) -> Option<T> {
        self.quorum_value_by(reached, floor, |servers| self.options.configurations.contains_quorum(servers))
    }

    fn quorum_value_by<T: Ord + Copy>(
        &self,
        mut reached: Vec<(T, ServerId)>,
        floor: T,
        is_quorum: impl Fn(&[ServerId]) -> bool,
    ) -> Option<T> {
        reached.retain(|(value, server)| *value > floor && self.options.configurations.is_participant(*server));
        reached.sort_unstable_by(|a, b| b.cmp(a));
        let servers: Vec<_> = reached.iter().map(|(_, server)| *server).collect();
        (1..=servers.len()).find(|count| is_quorum(&servers[..*count])).map(|count| reached[count - 1].0)
    }

    /// The number of `sync` requests that are not answered yet.
    pub fn pending_syncs(&self) -> usize {
        self.syncs.len()
    }

    /// Queues a client's `sync` request. `after` is the last transaction that was created before the request. That
    /// transaction may not have been proposed yet.
    ///
    /// A request from a learner is answered with a SYNC packet. A request from this server is answered with
    /// [`LeaderAction::SyncDone`]. Each server gets its answers in the order of its requests.
    pub fn sync_request(&mut self, link: Option<LinkId>, after: Zxid) {
        if self.phase != LeaderPhase::Established || link.is_some_and(|link| !self.links.contains_key(&link)) {
            return;
        }
        // The `sync` must wait for the next ping. Followers may have answered the current ping before the
        // `sync` arrived. Such answers do not prove that this server still leads.
        let number = self.pings.sent + 1;
        self.syncs.push_back(PendingSync { link, after, number });
        if self.pings.confirmed == self.pings.sent {
            self.ping_all();
        }
        self.acks_changed = true;
    }

    /// Pings all learners. An answer proves that the learner still followed this leader when the ping was sent.
    pub(super) fn ping_all(&mut self) {
        self.pings.sent += 1;
        self.pings.times.began(self.pings.sent, self.now);
        for (id, link) in &mut self.links {
            if let Some(packet) = link.ping(self.now, self.pings.sent, self.proposed_bytes, self.last_proposed) {
                self.actions.push_back(LeaderAction::Send { link: *id, packet });
            }
        }
        self.acks_changed = true;
    }

    /// Tells a learner at once that one of its sessions has moved to another server. The notice travels in the data of
    /// an extra ping. Apache's learners ignore that data and see an ordinary ping.
    pub fn notify_moved(&mut self, link: LinkId, session: SessionId) {
        self.queue_moved_notice(link, session);
        let (number, bytes, last) = (self.pings.sent, self.proposed_bytes, self.last_proposed);
        if let Some(packet) = self.links.get_mut(&link).and_then(|link| link.ping(self.now, number, bytes, last)) {
            self.send(link, packet);
        }
    }

    /// Queues a notice for the learner on `link`, saying that `session` has moved to another server. Call this if the
    /// learner still reports activity for the session after the move.
    ///
    /// The notice waits for the next regular ping, to avoid a flood of pings. An Apache learner ignores the notice,
    /// keeps the client's connection open and keeps reporting activity. If each notice were sent at once, every request
    /// from that client could cause another ping.
    pub fn queue_moved_notice(&mut self, link: LinkId, session: SessionId) {
        if let Some(link) = self.links.get_mut(&link).filter(|link| link.moved.len() < MOVED_MAX) {
            link.moved.push(session);
        }
    }

    /// Handles a learner's answer to a ping. Answers arrive in the order of the pings.
    pub(super) fn pong(&mut self, id: LinkId) {
        let Some(link) = self.links.get_mut(&id) else { return };
        if let Some((number, bytes, sent)) = link.pings.pop_front() {
            link.reported = sent;
            link.confirmed_ping = number;
            link.received_bytes = bytes;
            self.acks_changed = true;
        }
    }

    fn count_pongs(&mut self) {
        let mut numbers = vec![(self.pings.sent, self.options.my_id)];
        numbers.extend(
            self.links.values().filter(|link| link.is_following()).map(|link| (link.confirmed_ping, link.server)),
        );
        if let Some(number) = self.quorum_value(numbers, self.pings.confirmed) {
            self.pings.confirmed = number;
            self.pings.times.confirmed(number);
        }
    }

    fn answer_syncs_while(&mut self, is_done: impl Fn(&PendingSync) -> bool) {
        while let Some(sync) = self.syncs.pop_front_if(|sync| is_done(sync)) {
            match sync.link {
                None => self.act(LeaderAction::SyncDone),
                Some(id) => self.send(id, QuorumPacket::new(PacketType::SYNC, Zxid::ZERO)),
            }
        }
    }

    fn answer_syncs(&mut self) {
        let (committed, confirmed) = (self.committed, self.pings.confirmed);
        self.answer_syncs_while(|sync| sync.after <= committed && sync.number <= confirmed);
        if confirmed == self.pings.sent && self.syncs.back().is_some_and(|sync| sync.number > confirmed) {
            self.ping_all();
        }
    }
}

/// The packet that commits a reconfiguration, and names the `designated` leader.
fn activation(reconfiguration: &Proposals, designated: ServerId, is_for_observer: bool) -> QuorumPacket {
    let mut data = designated.0.to_be_bytes().to_vec();
    reconfiguration.records().filter(|_| is_for_observer).for_each(|(_, record)| data.extend_from_slice(record));
    let kind = if is_for_observer { PacketType::INFORMANDACTIVATE } else { PacketType::COMMITANDACTIVATE };
    QuorumPacket::with_data(kind, reconfiguration.last(), data.into())
}
