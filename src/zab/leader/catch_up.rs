//! Sends a learner what was committed since its synchronization began, at the pace of its connection, until NEWLEADER.
//!
//! Clients write while a learner receives and installs a snapshot. Live traffic for the learner would fill the leader's memory meanwhile.
//! So the learner first gets the committed records in pieces, each after the previous one has left. They come from the [`History`] in
//! memory, or from the log on disk if that does not reach back far enough. After the last piece come NEWLEADER and live traffic.
//!
//! A snapshot that has left may take the learner minutes to install. So this server's learners report that they are still installing
//! ([`INSTALLING`]), and get nothing until they have finished. Apache's learners send nothing before NEWLEADER, so they get the rest at
//! once.
//!
//! Between NEWLEADER and its ACK, a learner saves its state, and an Apache learner installs its snapshot. For members, the leader queues live
//! traffic in memory during that time. A server that no configuration names is paused: the leader sends it nothing until the ACK arrives. Then
//! the leader sends the transactions committed since, in pieces, followed by UPTODATE and live traffic. For a learner this is the same order of
//! packets as when clients write a lot. Only the activation of a reconfiguration cannot be sent later, so it closes these links
//! ([`Leader::close_paused`]).
//!
//! A learner that is slower than the writes never catches up. It costs the leader one piece of memory, and the log segments that it still
//! needs ([`Leader::log_needed`]), up to a limit.

use bytes::Bytes;

use super::broadcast::Proposal;
use super::link::{Link, Stage};
use super::{Leader, LeaderAction, LeaderPhase, LinkId};
use crate::ids::Zxid;
use crate::time::Instant;
use crate::wire::quorum::{PacketType, QuorumPacket};
use crate::zab::{History, INSTALLING};

/// Live traffic that may wait in memory for a learner before its signs of life no longer prolong the wait for its ACK of NEWLEADER.
pub(super) const UNTAKEN_BYTES_MAX: u64 = 64 << 20;

impl Leader {
    /// Everything sent on this link before [`LeaderAction::TellWhenSent`] has left. `history` is what the tree holds.
    pub fn sent(&mut self, now: Instant, id: LinkId, history: &History) {
        self.sync_progress(now, id);
        self.catch_up(id, history);
    }

    /// A synchronizing learner reports that it is alive, and whether it is still installing the snapshot.
    ///
    /// This counts only after the snapshot has left. Otherwise a peer that reads nothing could keep a link, and with it a version of the
    /// tree, for as long as it likes.
    pub(super) fn sign_of_life(&mut self, now: Instant, id: LinkId, sign: &QuorumPacket, history: &History) {
        let Some(link) = self.links.get_mut(&id) else { return };
        link.is_installing = sign.zxid == INSTALLING;
        let (is_waiting, is_installing) = (link.is_waiting, link.is_installing);
        let untaken = self.proposed_bytes - link.taken_bytes;
        let has_new_leader = matches!(link.stage, Stage::Paused | Stage::AwaitNewLeaderAck);
        if is_waiting || has_new_leader && untaken < UNTAKEN_BYTES_MAX {
            self.sync_progress(now, id);
        }
        if is_waiting && !is_installing {
            self.catch_up(id, history);
        }
    }

    /// Goes on with learners that waited for this server's own log. To be called now and then.
    pub fn look_into_log(&mut self, history: &History) {
        let waiting = self.links.iter().filter(|(_, link)| link.is_waiting).map(|(id, _)| *id);
        for id in waiting.collect::<Vec<_>>() {
            self.catch_up(id, history);
        }
    }

    /// The log on disk is needed after this zxid, for learners that catch up; `None`: not for them.
    pub fn log_needed(&self) -> Option<Zxid> {
        let needs_log = |link: &&Link| link.is_catching_up() || link.stage == Stage::Paused;
        self.links.values().filter(needs_log).map(|link| link.taken).min()
    }

    /// Sends the next records, or the last with NEWLEADER. Everything before them has left.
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
            Some(Stage::Resuming) => {
                self.go_live(id, Stage::AwaitStart);
                self.up_to_date(self.now, id);
            }
            _ => self.send_new_leader(id),
        }
    }

    fn send_log(&mut self, id: LinkId, after: Zxid, history: &History) {
        // A quorum may have committed what this server's own disk does not hold yet.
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

    /// The learner has everything that is committed.
    fn send_new_leader(&mut self, id: LinkId) {
        let text = Bytes::from(self.configuration_for_new_leader().to_text());
        self.send(id, QuorumPacket::with_data(PacketType::NEWLEADER, self.start_of_epoch(), text));
        // Before the term begins nothing is proposed.
        let is_paused =
            self.phase == LeaderPhase::Established && self.links.get(&id).is_some_and(|link| self.is_limited(link));
        if !is_paused {
            return self.go_live(id, Stage::AwaitNewLeaderAck);
        }
        let Some(link) = self.links.get_mut(&id) else { return };
        link.stage = Stage::Paused;
        link.taken_bytes = self.proposed_bytes;
    }

    /// A paused learner has acknowledged NEWLEADER.
    pub(super) fn resume(&mut self, id: LinkId, history: &History) {
        let Some(link) = self.links.get_mut(&id) else { return };
        link.stage = Stage::Resuming;
        link.is_installing = false;
        self.catch_up(id, history);
    }

    /// A reconfiguration was activated. Learners that are sent it later, as history, would not activate it.
    pub(super) fn close_paused(&mut self) {
        for id in [self.links_in(Stage::Paused), self.links_in(Stage::Resuming)].concat() {
            self.close(
                id,
                "the ensemble was reconfigured while this learner was synchronizing; it can reconnect".to_owned(),
            );
        }
    }

    /// The learner has everything that is committed: what is proposed comes next, then live traffic.
    fn go_live(&mut self, id: LinkId, stage: Stage) {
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

    /// What is sent as committed and what is sent as proposed must be everything.
    pub(super) fn assert_is_committed(&self, history: &History) {
        let expected = if self.committed.counter() == 0 { self.summary.last } else { self.committed };
        // `last_processed` may also be the start of an earlier epoch in which nothing was proposed.
        assert!(
            history.last_record() == expected,
            "the tree is at {} while the leader committed {}: every Commit is carried out before the next packet",
            history.last_record(),
            self.committed
        );
    }
}
