//! Lets a learner catch up before NEWLEADER. The leader sends it the records that were committed since its
//! synchronization began, only as fast as the connection allows.
//!
//! Clients keep writing while a learner receives and installs a snapshot. If the leader queued those writes for the
//! learner, they would fill the leader's memory. So the leader first sends the committed records in pieces, and starts
//! a piece only after the previous one has been sent. The records come from the [`History`], or from the log on disk if
//! the history is too short. After the last piece, the leader sends NEWLEADER and then live traffic.
//!
//! Installing a snapshot can take minutes. Our learners report that they are still installing ([`INSTALLING`]), and
//! receive nothing until they finish. Apache's learners send no such report before NEWLEADER, so the leader sends them
//! the remaining records without waiting.
//!
//! Between receiving NEWLEADER and acknowledging it, a learner saves its state. An Apache learner also installs its
//! snapshot in that interval. If the learner is a member, the leader meanwhile queues live traffic in memory. An
//! untrusted non-member is *paused* instead: the leader sends it nothing until the ACK arrives. The leader then sends
//! the transactions committed during the pause, in pieces, followed by UPTODATE and live traffic. To the learner, this
//! packet order looks like heavy write load.
//!
//! A pause must not span the activation of a reconfiguration, because the activation packet cannot be sent later. So at
//! an activation, the leader closes the links of paused learners ([`Leader::close_paused`]).
//!
//! If clients write faster than a learner receives the records, that learner never catches up. Even then, the leader
//! holds only one piece of the learner's missing records in memory. The leader also keeps the log segments that the
//! learner still needs ([`Leader::log_needed`]), up to a size limit.

use bytes::Bytes;

use super::broadcast::Proposal;
use super::link::{Handshake, Link};
use super::{Leader, LeaderAction, LeaderPhase, LinkId};
use crate::ids::Zxid;
use crate::time::Instant;
use crate::wire::quorum::{PacketType, QuorumPacket};
use crate::zab::{History, INSTALLING};

/// The limit on the bytes of new proposals queued for a learner that has not acknowledged NEWLEADER yet. Below the
/// limit, the learner's keep-alive pings extend the deadline for that ACK. Once the limit is reached, pings no longer
/// extend the deadline, so that the queue cannot grow forever.
pub(super) const UNTAKEN_BYTES_MAX: u64 = 64 << 20;

impl Leader {
    /// Tells the leader that this link has sent everything that was queued before [`LeaderAction::TellWhenSent`].
    /// `history` must end at the same zxid as the tree.
    pub fn sent(&mut self, now: Instant, id: LinkId, history: &History) {
        self.sync_progress(now, id);
        self.catch_up(id, history);
    }

    /// Handles a keep-alive ping from a synchronizing learner. The ping also shows whether the learner is still
    /// installing the snapshot.
    ///
    /// The ping extends the learner's deadline only after the whole snapshot has been sent. Otherwise a peer could send
    /// pings but never read. Its link would stay open forever, and the snapshot's version of the tree would stay in
    /// memory.
    pub(super) fn sign_of_life(&mut self, now: Instant, id: LinkId, sign: &QuorumPacket, history: &History) {
        let Some(link) = self.links.get_mut(&id) else { return };
        link.is_installing = sign.zxid == INSTALLING;
        let (is_waiting, is_installing) = (link.is_waiting, link.is_installing);
        let untaken = self.proposed_bytes - link.taken_bytes;
        let has_new_leader = matches!(link.stage, Handshake::Paused | Handshake::AwaitNewLeaderAck);
        if is_waiting || has_new_leader && untaken < UNTAKEN_BYTES_MAX {
            self.sync_progress(now, id);
        }
        if is_waiting && !is_installing {
            self.catch_up(id, history);
        }
    }

    /// Resumes the catch-up of learners whose next records were not yet durable in this server's log. Call it
    /// periodically.
    pub fn look_into_log(&mut self, history: &History) {
        let waiting = self.links.iter().filter(|(_, link)| link.is_waiting).map(|(id, _)| *id);
        for id in waiting.collect::<Vec<_>>() {
            self.catch_up(id, history);
        }
    }

    /// Returns the zxid after which the leader must keep all log records, because learners that are catching up still
    /// need them. Returns `None` if no learner is catching up.
    pub fn log_needed(&self) -> Option<Zxid> {
        let needs_log = |link: &&Link| link.is_catching_up() || link.stage == Handshake::Paused;
        self.links.values().filter(needs_log).map(|link| link.taken).min()
    }

    /// Sends the next piece of records, and NEWLEADER after the last piece. Call it only when all earlier pieces have
    /// been sent.
    pub(super) fn catch_up(&mut self, id: LinkId, history: &History) {
        let Some(link) = self.links.get_mut(&id).filter(|link| link.is_catching_up()) else { return };
        let mut sent = link.sent;
        link.taken = sent;
        link.is_waiting = link.is_installing;
        if link.is_waiting {
            return;
        }
        if sent < history.base() {
            return self.send_log(id, sent, history);
        }
        let mut bytes = 0;
        for (zxid, record) in history.after(sent) {
            if bytes >= history.piece_bytes() {
                self.note_sent(id, sent);
                return self.act(LeaderAction::TellWhenSent { link: id });
            }
            self.send(id, QuorumPacket::with_data(PacketType::PROPOSAL, *zxid, record.clone()));
            self.send(id, QuorumPacket::new(PacketType::COMMIT, *zxid));
            bytes += record.len();
            sent = *zxid;
        }
        self.note_sent(id, sent);
        self.assert_is_committed(history);
        match self.links.get(&id).map(|link| link.stage) {
            Some(Handshake::Resuming) => {
                self.go_live(id, Handshake::AwaitStart);
                self.up_to_date(self.now, id);
            }
            _ => self.send_new_leader(id),
        }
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
            self.act(LeaderAction::TellWhenSent { link: id });
        }
    }

    pub(super) fn note_sent(&mut self, id: LinkId, sent: Zxid) {
        if let Some(link) = self.links.get_mut(&id) {
            link.sent = sent;
        }
    }

    /// Called when all committed records have been queued for the learner.
    fn send_new_leader(&mut self, id: LinkId) {
        let text = Bytes::from(self.configuration_for_new_leader().to_text());
        self.send(id, QuorumPacket::with_data(PacketType::NEWLEADER, self.start_of_epoch(), text));
        // An untrusted non-member gets no new proposals until it acknowledges NEWLEADER. Other learners get them at
        // once. If the leader is not established yet, there are no new proposals, so no learner is paused.
        let is_paused =
            self.phase == LeaderPhase::Established && self.links.get(&id).is_some_and(|link| self.is_limited(link));
        if !is_paused {
            return self.go_live(id, Handshake::AwaitNewLeaderAck);
        }
        let Some(link) = self.links.get_mut(&id) else { return };
        link.stage = Handshake::Paused;
        link.taken_bytes = self.proposed_bytes;
    }

    /// Resumes sending to a paused learner, after it has acknowledged NEWLEADER.
    pub(super) fn resume(&mut self, id: LinkId, history: &History) {
        let Some(link) = self.links.get_mut(&id) else { return };
        link.stage = Handshake::Resuming;
        link.is_installing = false;
        self.catch_up(id, history);
    }

    /// Closes the links of paused learners when a reconfiguration is activated. Otherwise these learners would later
    /// receive the reconfiguration as an ordinary committed record, and would never activate it.
    pub(super) fn close_paused(&mut self) {
        for id in [self.links_in(Handshake::Paused), self.links_in(Handshake::Resuming)].concat() {
            self.close(
                id,
                "the ensemble was reconfigured while this learner was synchronizing; it can reconnect".to_owned(),
            );
        }
    }

    /// Ends the catch-up of a learner that has all committed records. Sends it the uncommitted proposals, unless it is
    /// an observer.
    fn go_live(&mut self, id: LinkId, stage: Handshake) {
        let Some(link) = self.links.get_mut(&id) else { return };
        link.stage = stage;
        link.taken_bytes = self.proposed_bytes;
        if link.observer {
            return;
        }
        for Proposal { zxid, record, .. } in &self.outstanding {
            let packet = QuorumPacket::with_data(PacketType::PROPOSAL, *zxid, record.clone());
            self.actions.push_back(LeaderAction::Send { link: id, packet });
        }
    }

    /// Checks that there is no gap between the history and the uncommitted proposals.
    pub(super) fn assert_is_committed(&self, history: &History) {
        let expected = if self.committed.counter() == 0 { self.summary.last } else { self.committed };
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
