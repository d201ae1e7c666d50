//! Chooses between DIFF, TRUNC and SNAP, and sends the packets. The choice is a pure function (Apache's
//! `LearnerHandler.syncFollower`).
//!
//! The leader keeps its history, the recently committed records, in an in-memory ring. It sends a DIFF at once if the
//! ring holds every record that the learner lacks.
//!
//! Whether the ring holds those records depends on the learner's last zxid. That zxid must be the leader's last zxid,
//! the zxid of a record in the ring, or the zxid just before the ring. The start of an epoch (counter 0) within the
//! ring also counts, although no record has that zxid.
//!
//! If the learner's log ends with records that the leader does not have, the leader sends TRUNC. When neither DIFF nor
//! TRUNC can bring the learner up to date, the leader sends a snapshot (ZOOKEEPER-4352, ZOOKEEPER-3526).
//!
//! A learner from before the ring may get its DIFF from the log on disk. The leader first asks the log to keep those
//! records, and to measure them. It does not read them in advance, so such a DIFF can fail: a segment may be damaged,
//! or a record too long for the learner. Whatever the cause, that learner gets a snapshot at its next attempt.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::link::Handshake;
use super::{Leader, LeaderAction, LinkId};
use crate::ids::{ServerId, Zxid};
use crate::lineage::Lineage;
use crate::time::Instant;
use crate::wire::capabilities::Capabilities;
use crate::wire::quorum::{PacketType, QuorumPacket, SnapFormat};
use crate::zab::History;

/// An Apache learner keeps a whole DIFF in memory. So it gets at most this part of a snapshot's size, as from an Apache
/// leader (`snapshotSizeFactor`).
const APACHE_DIFF_DIVISOR: u64 = 3;

/// How a learner is brought up to date.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SyncPlan {
    /// The learner lacks only the records after `from`.
    Diff {
        /// The zxid in the DIFF packet: the leader's last record.
        announce: Zxid,
        /// The learner's last zxid.
        from: Zxid,
    },
    /// The learner removes all records after `to` from its log. It then receives the leader's records that follow `to`.
    Trunc {
        /// The learner's last zxid after the truncation.
        to: Zxid,
    },
    /// The learner receives a snapshot.
    Snap,
}

/// Chooses DIFF, TRUNC or SNAP for a learner whose last zxid is `peer`.
fn plan(history: &History, peer: Zxid, force_snapshot: bool) -> SyncPlan {
    let last_processed = history.last_processed();
    // As in Apache, an empty `history` counts as beginning and ending at the tree's zxid.
    let max = if history.is_empty() { last_processed } else { history.last_record() };
    let is_epoch_start = peer.counter() == 0;
    if force_snapshot {
        SyncPlan::Snap
    } else if peer == last_processed {
        SyncPlan::Diff { announce: peer, from: peer }
    } else if peer <= Zxid::ZERO {
        // A learner without any data gets a snapshot, even if the leader's history seems to go back to the first
        // transaction (ZOOKEEPER-4352).
        SyncPlan::Snap
    } else if peer > max && !is_epoch_start {
        SyncPlan::Trunc { to: max }
    } else if peer > max || peer < history.base() {
        SyncPlan::Snap
    } else if peer == history.base() || history.contains(peer) || is_epoch_start {
        SyncPlan::Diff { announce: max, from: peer }
    } else {
        // The learner's last zxid, `peer`, is not in the leader's history. Find the leader's first record after `peer`.
        // Send TRUNC if that record has the same epoch as `peer`, and SNAP otherwise.
        let next = history.after(peer).next().map(|(zxid, _)| zxid);
        match next {
            Some(next) if next.epoch() == peer.epoch() => SyncPlan::Trunc { to: history.before(peer) },
            _ => SyncPlan::Snap,
        }
    }
}

/// Chooses DIFF, TRUNC or SNAP as Apache does, with one exception. The learner's surplus records may end an epoch of the leader's `lineage`, as
/// those of a replaced leader do. The rest of its log is then a prefix of the leader's history, so TRUNC is enough.
pub fn plan_by_lineage(lineage: &Lineage, history: &History, peer: Zxid, force_snapshot: bool) -> SyncPlan {
    let is_surplus = peer.counter() > 0 && peer > history.base() && lineage.contains(Zxid::new(peer.epoch(), 0));
    match plan(history, peer, force_snapshot) {
        SyncPlan::Snap if is_surplus && !force_snapshot => SyncPlan::Trunc { to: history.before(peer) },
        planned => planned,
    }
}

impl Leader {
    /// Starts sending the history to a learner. [`Leader::catch_up`] sends the rest.
    ///
    /// The learner first receives DIFF, TRUNC or SNAP. A SNAP is followed by the snapshot. Next come the committed
    /// records, each with its COMMIT, and then NEWLEADER (ZOOKEEPER-3104). After that, a follower also receives the
    /// uncommitted proposals. Live traffic comes last.
    ///
    /// To preserve this order, the caller must not reorder the data of the `Send`, `SendSnapshot` and `SendLog`
    /// actions.
    ///
    /// Apache's leader sends uncommitted proposals before NEWLEADER. This server sends them after NEWLEADER, for two
    /// reasons:
    /// - Apache's learners before 3.9.3 drop uncommitted proposals at NEWLEADER. If the COMMIT arrives before UPTODATE,
    ///   they abort synchronization with an incomplete tree, and may later lead with it (ZOOKEEPER-4394,
    ///   ZOOKEEPER-4712). With 3.8.0 we saw this lose acknowledged writes.
    /// - While a reconfiguration of this term is uncommitted, NEWLEADER must carry the active configuration. If it
    ///   carried the proposed one, the learner would activate that at UPTODATE (seed 1319 of the simulator). The
    ///   learner keeps whichever configuration arrives last as its last seen configuration. So the reconfiguration's
    ///   proposal must come after NEWLEADER, or the active configuration would overwrite the proposed one.
    pub(super) fn synchronize(&mut self, now: Instant, id: LinkId, history: &History) {
        self.assert_is_committed(history);
        let deadline = now + self.options.settings.init_timeout();
        let pass = self.first_pass(history);
        let Some(link) = self.links.get_mut(&id) else { return };
        link.pass = Some(pass);
        link.deadline = deadline;
        let peer = link.peer_last;
        let is_too_long = |(_, record): (Zxid, Bytes)| record.len() > self.options.record_bytes_max;
        // Records that this leader has yet to propose come from another history, for example from before a restore.
        // TRUNC would keep the learner's earlier records of that history.
        let force_snapshot = self.options.settings.force_snapshot_sync || peer > self.last_proposed;
        let lineage = if self.is_apache(self.links[&id].server) { Lineage::default() } else { self.lineage() };
        // Only the records of this term are known to have been public.
        let is_listed = self.is_listed(self.links[&id].server);
        let may_be_secret = |(zxid, _): (Zxid, Bytes)| !is_listed && zxid < self.start_of_epoch();
        let planned = match plan_by_lineage(&lineage, history, peer, force_snapshot) {
            SyncPlan::Diff { from, .. } | SyncPlan::Trunc { to: from }
                if history.after(from).next().is_some_and(may_be_secret) =>
            {
                SyncPlan::Snap
            }
            SyncPlan::Diff { from, .. } | SyncPlan::Trunc { to: from } if history.after(from).any(is_too_long) => {
                SyncPlan::Snap
            }
            SyncPlan::Snap if !force_snapshot && self.may_send_log(id, history) => return self.measure_log(id),
            planned => planned,
        };
        self.begin_catch_up(id, planned, history);
    }

    /// Whether the learner's history is a prefix of this one, ends before the ring, and deserves a try with the log.
    fn may_send_log(&self, id: LinkId, history: &History) -> bool {
        let (server, peer) = (self.links[&id].server, self.links[&id].peer_last);
        // An Apache learner compares no lineages. Only this leader's own epoch cannot be from another timeline.
        let is_prefix = self.lineage().contains(peer) && (!self.is_apache(server) || peer.epoch() == self.epoch);
        is_prefix
            && peer < history.base()
            && !history.after(peer).any(|(_, record)| record.len() > self.options.record_bytes_max)
            && self.options.configurations.is_member(server)
            && !self.options.unfinished_diffs.contains(&server)
    }

    pub(super) fn is_apache(&self, server: ServerId) -> bool {
        self.features.reported.get(&server).is_none_or(|reported| !reported.is_ours())
    }

    fn measure_log(&mut self, id: LinkId) {
        let Some(link) = self.links.get_mut(&id) else { return };
        (link.stage, link.flushed) = (Handshake::AwaitLogSize, link.peer_last);
        self.actions.push_back(LeaderAction::MeasureLog { after: link.peer_last });
    }

    /// Handles the answer to [`LeaderAction::MeasureLog`]. `log_bytes` is `None` if the log lacks some of the records.
    /// `snapshot_bytes` is the size that a snapshot would have now.
    pub fn log_measured(&mut self, after: Zxid, log_bytes: Option<u64>, snapshot_bytes: u64, history: &History) {
        for id in self.links_in(Handshake::AwaitLogSize) {
            let (server, peer) = (self.links[&id].server, self.links[&id].peer_last);
            if peer != after {
                continue;
            }
            let bytes_max = snapshot_bytes / if self.is_apache(server) { APACHE_DIFF_DIVISOR } else { 1 };
            if log_bytes.is_some_and(|bytes| bytes <= bytes_max) {
                self.options.unfinished_diffs.insert(server);
                self.begin_catch_up(id, SyncPlan::Diff { announce: history.last_record(), from: peer }, history);
            } else {
                self.begin_catch_up(id, SyncPlan::Snap, history);
            }
        }
    }

    /// Sends a snapshot to each learner that has waited half a tick for the log's answer. A snapshot needs no disk.
    pub(super) fn give_up_measuring(&mut self, history: &History) {
        let limit = self.options.settings.half_tick();
        for id in self.links_in(Handshake::AwaitLogSize) {
            if self.links[&id].pass.is_some_and(|pass| self.now.since(pass.began) >= limit) {
                self.begin_catch_up(id, SyncPlan::Snap, history);
            }
        }
    }

    /// The members that were offered a DIFF from the log, and have not joined since. See
    /// [`Options::unfinished_diffs`](crate::zab::Options::unfinished_diffs).
    pub const fn unfinished_diffs(&self) -> &BTreeSet<ServerId> {
        &self.options.unfinished_diffs
    }

    fn begin_catch_up(&mut self, id: LinkId, planned: SyncPlan, history: &History) {
        self.assert_is_committed(history);
        let last_processed = history.last_processed();
        let Some(link) = self.links.get_mut(&id) else { return };
        (link.stage, link.flushed) = (Handshake::CatchingUp, last_processed);
        let sent = match planned {
            SyncPlan::Diff { announce, from } => {
                self.send(id, QuorumPacket::new(PacketType::DIFF, announce));
                from
            }
            SyncPlan::Trunc { to } => {
                self.send(id, QuorumPacket::new(PacketType::TRUNC, to));
                to
            }
            SyncPlan::Snap => {
                let reads_frames = self.learner_has(id, Capabilities::SNAP_FRAMES);
                let format = if reads_frames { SnapFormat::Frames } else { SnapFormat::Apache };
                self.send(id, format.packet(last_processed));
                self.act(LeaderAction::SendSnapshot { link: id, zxid: last_processed, format });
                // Wait until the snapshot is sent, then catch up with the records committed in the meantime.
                self.note_sent(id, last_processed);
                return self.act(LeaderAction::ReportWhenSent { link: id });
            }
        };
        self.note_sent(id, sent);
        self.catch_up(id, history);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Epoch;
    use crate::zab::{HistoryOptions, Proposals};

    const fn zxid(epoch: u32, counter: u32) -> Zxid {
        Zxid::new(Epoch(epoch), counter)
    }

    const fn diff(announce: Zxid, from: Zxid) -> SyncPlan {
        SyncPlan::Diff { announce, from }
    }

    const fn trunc(to: Zxid) -> SyncPlan {
        SyncPlan::Trunc { to }
    }

    /// A history whose base is zxid (1,2), written as (epoch, counter). Its records are (1,3), (1,4), (2,1), (2,2) and
    /// (4,1).
    fn ring() -> History {
        let records = [zxid(1, 3), zxid(1, 4), zxid(2, 1), zxid(2, 2), zxid(4, 1)];
        History::recovered(HistoryOptions::default(), zxid(1, 2), records.into_iter().map(|zxid| (zxid, Bytes::new())))
    }

    #[test]
    fn the_learners_last_zxid_selects_diff_trunc_or_snap() {
        let max = zxid(4, 1);
        for (peer, wanted, why) in [
            (max, diff(max, max), "a: in step"),
            (zxid(4, 2), trunc(max), "b: a tail of the same epoch"),
            (zxid(5, 9), trunc(max), "b: a tail of a later epoch"),
            (zxid(5, 0), SyncPlan::Snap, "b: the start of an epoch that we do not know"),
            (zxid(2, 1), diff(max, zxid(2, 1)), "c: in the ring"),
            (zxid(1, 3), diff(max, zxid(1, 3)), "c: the first of the ring"),
            (zxid(1, 2), diff(max, zxid(1, 2)), "the one before the ring"),
            (zxid(2, 0), diff(max, zxid(2, 0)), "c: start of an epoch in the ring"),
            (zxid(3, 0), diff(max, zxid(3, 0)), "c: start of an epoch without records"),
            (zxid(4, 0), diff(max, zxid(4, 0)), "c: start of the last epoch"),
            (zxid(1, 5), SyncPlan::Snap, "c: passed without finding it, another epoch follows"),
            (zxid(2, 3), SyncPlan::Snap, "c: the same, later"),
            (zxid(3, 7), SyncPlan::Snap, "c: an epoch of which we have nothing"),
            (zxid(1, 1), SyncPlan::Snap, "e: before the ring"),
            (zxid(1, 0), SyncPlan::Snap, "e: start of an epoch before the ring"),
            (Zxid::ZERO, SyncPlan::Snap, "4352: an empty learner"),
            (Zxid(-1), SyncPlan::Snap, "no history at all"),
        ] {
            assert_eq!(plan(&ring(), peer, false), wanted, "{peer}: {why}");
            assert_eq!(plan(&ring(), peer, true), SyncPlan::Snap, "{peer}: forced");
        }
    }

    #[test]
    fn sync_plans_of_an_established_leader_at_the_start_of_its_epoch() {
        let mut ring = ring();
        ring.epoch_started(Epoch(6));
        let max = zxid(4, 1);
        assert_eq!(plan(&ring, zxid(6, 0), false), diff(zxid(6, 0), zxid(6, 0)));
        assert_eq!(plan(&ring, max, false), diff(max, max));
        assert_eq!(plan(&ring, zxid(4, 2), false), trunc(max));
        // The leader's last record is (4,1), and its epoch starts at (6,0). A learner at (5,0) therefore lacks no
        // record, and a DIFF would be safe. The leader still sends a snapshot, as Apache does.
        assert_eq!(plan(&ring, zxid(5, 0), false), SyncPlan::Snap);
    }

    #[test]
    fn sync_plans_with_an_empty_history() {
        let mut empty = History::new(HistoryOptions::default(), zxid(3, 5));
        for (peer, wanted) in [
            (zxid(3, 5), diff(zxid(3, 5), zxid(3, 5))),
            (zxid(3, 6), trunc(zxid(3, 5))),
            (zxid(3, 4), SyncPlan::Snap),
            (zxid(3, 0), SyncPlan::Snap),
            (Zxid::ZERO, SyncPlan::Snap),
        ] {
            assert_eq!(plan(&empty, peer, false), wanted, "{peer}");
        }
        empty.epoch_started(Epoch(4));
        assert_eq!(plan(&empty, zxid(3, 5), false), diff(zxid(4, 0), zxid(3, 5)), "nothing is missing");
        assert_eq!(plan(&empty, zxid(3, 6), false), SyncPlan::Snap, "TRUNC to (4,0) would keep the extra record");
        assert_eq!(plan(&empty, zxid(4, 1), false), trunc(zxid(4, 0)));

        let new = History::new(HistoryOptions::default(), Zxid::ZERO);
        assert_eq!(plan(&new, Zxid::ZERO, false), diff(Zxid::ZERO, Zxid::ZERO), "a new ensemble");
        assert_eq!(plan(&new, zxid(1, 1), false), trunc(Zxid::ZERO));
    }

    #[test]
    fn zk4352_an_empty_learner_gets_a_snapshot_even_if_the_history_is_complete() {
        let records = (1..=3).map(|counter| (zxid(1, counter), Bytes::new()));
        let history = History::recovered(HistoryOptions::default(), Zxid::ZERO, records);
        assert_eq!(plan(&history, Zxid::ZERO, false), SyncPlan::Snap);
        assert_eq!(plan(&history, zxid(1, 1), false), diff(zxid(1, 3), zxid(1, 1)));
    }

    #[test]
    fn surplus_records_of_a_known_epoch_are_truncated() {
        use crate::ids::Epoch;
        use crate::wire::quorum::StateSummary;
        // Epoch 2 has no records, and epoch 3 is no part of the history.
        let mut lineage = Lineage::default();
        for (current, last, next) in [(0, Zxid::ZERO, 1), (1, zxid(1, 2), 2), (2, zxid(1, 2), 4)] {
            lineage = lineage.continued(StateSummary { current: Epoch(current), last }, Epoch(next), 7);
        }
        let records = [zxid(1, 1), zxid(1, 2), zxid(4, 1)].map(|zxid| (zxid, Bytes::new()));
        let history = History::recovered(HistoryOptions::default(), Zxid::ZERO, records);
        let plans = [zxid(1, 3), zxid(2, 1), zxid(3, 1)].map(|peer| plan_by_lineage(&lineage, &history, peer, false));
        assert_eq!(plans, [trunc(zxid(1, 2)), trunc(zxid(1, 2)), SyncPlan::Snap]);
        assert_eq!(plan_by_lineage(&Lineage::default(), &history, zxid(1, 3), false), SyncPlan::Snap);
    }

    #[test]
    fn zk4925_a_diff_never_spans_a_zxid_gap() {
        let mut history = ring();
        history.push(Proposals::one(zxid(4, 3), &[]));
        assert_eq!(plan(&history, zxid(4, 1), false), SyncPlan::Snap);
        assert_eq!(plan(&history, zxid(2, 1), false), SyncPlan::Snap);
        assert_eq!(plan(&history, zxid(4, 3), false), diff(zxid(4, 3), zxid(4, 3)));
    }
}
