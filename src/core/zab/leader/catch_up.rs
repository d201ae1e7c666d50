//! Lets a learner catch up before NEWLEADER. The leader sends it the records that are committed during the
//! synchronization, but only as fast as the connection allows.
//!
//! Clients keep writing while a learner receives and installs a snapshot. If the leader queued those writes for the
//! learner, they would fill the leader's memory. So the leader first sends the committed records in pieces, and starts
//! a piece only after the previous one has been sent. The records come from the [`History`], or from the log on disk if
//! the history is too short. After the last piece, the leader sends NEWLEADER and then live traffic.
//!
//! A learner may need minutes to install a snapshot. A learner that runs zoo-server reports during this time that it is
//! still installing ([`INSTALLING`]). The leader then holds back the remaining records until the installation ends. An
//! Apache learner sends no such report before NEWLEADER, so the leader sends it the records without waiting.
//!
//! A learner needs time to acknowledge NEWLEADER, because it first saves its state. An Apache learner must also install
//! its snapshot first. During this wait, the leader queues the learner's live traffic in memory.
//!
//! A learner cannot catch up while clients write as fast as it receives the records. For a voter, the leader then slows
//! down its commits (see `throttle`). It does not do so for other learners, so they may never catch up.
//!
//! The leader's memory use is always bounded, because it holds only one piece per learner at a time. The other records
//! stay on disk. The leader keeps the log segments that the learner still needs ([`Leader::log_needed`]), up to a size
//! limit.

use bytes::Bytes;

use super::link::{Handshake, Link};
use super::{Leader, LeaderAction, LinkId};
use crate::ids::Zxid;
use crate::time::Instant;
use crate::wire::quorum::{PacketType, QuorumPacket};
use crate::zab::{History, INSTALLING, Run};

/// The backlog, in bytes, at which a learner's keepalive pings stop extending its deadline to acknowledge NEWLEADER.
/// New proposals pile up for the learner until it acknowledges. Without this limit, a learner that only pings could
/// make the backlog grow forever.
pub(super) const UNRECEIVED_BYTES_MAX: u64 = 64 << 20;

impl Leader {
    /// Continues the catch-up of the learner on link `id`. The leader requests this call with
    /// [`LeaderAction::ReportWhenSent`]. Make the call when the link has sent everything that was queued before that
    /// action. `history` must end at the same zxid as the tree.
    pub fn on_sent(&mut self, now: Instant, id: LinkId, history: &History) {
        self.now = now;
        self.sync_progress(now, id);
        self.catch_up(id, history);
    }

    /// Handles a keepalive ping from a synchronizing learner. The ping also shows whether the learner is still
    /// installing the snapshot.
    ///
    /// While a snapshot is still being sent, pings do not extend the learner's deadline. If they did, a peer could keep
    /// its link open forever by sending pings and never reading. The leader would then have to keep the snapshot's
    /// version of the tree in memory forever.
    pub(super) fn on_keepalive(&mut self, now: Instant, id: LinkId, keepalive: &QuorumPacket, history: &History) {
        let Some(link) = self.links.get_mut(&id) else { return };
        link.is_installing = keepalive.zxid == INSTALLING;
        let (is_waiting, is_installing) = (link.is_waiting, link.is_installing);
        let unreceived = self.proposed_bytes - link.received_bytes;
        let has_new_leader = link.stage == Handshake::AwaitNewLeaderAck;
        if is_waiting || has_new_leader && unreceived < UNRECEIVED_BYTES_MAX {
            self.sync_progress(now, id);
        }
        if is_waiting && !is_installing {
            self.catch_up(id, history);
        }
    }

    /// Resumes the catch-up of waiting learners. A learner has to wait, for example, when the next records that it
    /// needs are not yet durable in the leader's log. Call this periodically.
    pub fn resume_catch_ups(&mut self, history: &History) {
        self.synchronize_waiting(self.now, history);
        self.give_up_measuring(history);
        let waiting = self.links.iter().filter(|(_, link)| link.is_waiting).map(|(id, _)| *id);
        for id in waiting.collect::<Vec<_>>() {
            self.catch_up(id, history);
        }
    }

    /// Tells which part of the log is still needed by learners that are catching up. The leader must keep every record
    /// whose zxid is higher than the returned one. Returns `None` if no learner is catching up.
    pub fn log_needed(&self) -> Option<Zxid> {
        let needs_log = |link: &&Link| link.is_catching_up() || link.stage == Handshake::AwaitLogSize;
        self.links.values().filter(needs_log).map(|link| link.flushed).min()
    }

    /// Sends the learner the next piece of the records that it lacks. Call this only after the connection has sent all
    /// earlier pieces.
    ///
    /// The last piece is followed by NEWLEADER.
    pub(super) fn catch_up(&mut self, id: LinkId, history: &History) {
        let Some(link) = self.links.get_mut(&id).filter(|link| link.is_catching_up()) else { return };
        let mut sent = link.sent;
        link.flushed = sent;
        link.is_waiting = link.is_installing;
        if link.is_waiting {
            return;
        }
        self.advance_pass(id, history);
        if sent < history.base() {
            return self.send_log(id, sent, history);
        }
        let mut bytes = 0;
        for (zxid, record) in history.after(sent) {
            if bytes >= history.piece_bytes() {
                self.note_sent(id, sent);
                return self.act(LeaderAction::ReportWhenSent { link: id });
            }
            bytes += record.len();
            sent = zxid;
            self.send(id, QuorumPacket::with_data(PacketType::PROPOSAL, zxid, record));
            self.send(id, QuorumPacket::new(PacketType::COMMIT, zxid));
        }
        self.note_sent(id, sent);
        self.assert_is_committed(history);
        self.send_new_leader(id);
    }

    fn send_log(&mut self, id: LinkId, after: Zxid, history: &History) {
        // Send records only up to this leader's durable zxid. A quorum of other servers may have committed records that
        // are not yet in the leader's own log.
        let through = history.last_record().min(self.durable);
        if let Some(link) = self.links.get_mut(&id) {
            link.is_waiting = through <= after;
        }
        if through > after {
            self.act(LeaderAction::SendLog { link: id, after, through });
            self.note_sent(id, through);
            self.act(LeaderAction::ReportWhenSent { link: id });
        }
    }

    pub(super) fn note_sent(&mut self, id: LinkId, sent: Zxid) {
        if let Some(link) = self.links.get_mut(&id) {
            link.sent = sent;
        }
    }

    /// Ends the catch-up of a learner that has all committed records. Sends it NEWLEADER, and then the uncommitted
    /// proposals, unless it is an observer.
    fn send_new_leader(&mut self, id: LinkId) {
        let text = Bytes::from(self.configuration_for_new_leader().to_text());
        self.send(id, QuorumPacket::with_data(PacketType::NEWLEADER, self.start_of_epoch(), text));
        let Some(link) = self.links.get_mut(&id) else { return };
        link.stage = Handshake::AwaitNewLeaderAck;
        link.received_bytes = self.proposed_bytes;
        if link.observer {
            return;
        }
        for proposals in self.outstanding.iter() {
            if self.must_defer(proposals.first()) {
                break;
            }
            self.actions.push_back(LeaderAction::SendRun { link: id, run: Run::Proposals(proposals.clone()) });
        }
    }

    /// Checks that there is no gap between the history and the uncommitted proposals.
    pub(super) fn assert_is_committed(&self, history: &History) {
        let expected = if self.committed.counter() == 0 { self.discovery.summary.last } else { self.committed };
        // Compare with `last_record`, not with `last_processed`. In an epoch without proposals, `last_processed` can be
        // the zxid that starts the epoch, and no record has that zxid.
        assert!(
            history.last_record() == expected,
            "the tree is at {} while the leader committed {}: every Commit is carried out before the next packet",
            history.last_record(),
            self.committed
        );
    }
}
