//! What the leader knows about one link (Apache's `LearnerHandler`).

use std::collections::VecDeque;
use std::time::Duration;

use crate::ids::{Epoch, ServerId, SessionId, Zxid};
use crate::time::Instant;
use crate::wire::quorum::{PacketType, QuorumPacket, moved_to_bytes};
use crate::wire::session_key::KeyUse;
use crate::zab::QUESTIONS_MAX;

/// Most pings that a learner may owe an answer to; it is sent no more until it answers. What it sends besides decides whether
/// it is alive.
const PINGS_MAX: usize = 1024;

/// How far the handshake has come; see the module page of `zab` for what each step waits on.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Stage {
    /// Nothing came yet; FOLLOWERINFO or OBSERVERINFO has to be first.
    Greeting,
    /// It said who it is; the epoch is not yet decided and saved, or it has promised a later one.
    AwaitEpoch,
    /// LEADERINFO went out.
    AwaitAckEpoch,
    /// ACKEPOCH came; a quorum of them is missing.
    AwaitEpochQuorum,
    /// It is sent the committed history at the pace of its connection, and no live traffic.
    CatchingUp,
    /// History and NEWLEADER went out to a server that no configuration names. It is sent nothing more before it acknowledges that.
    Paused,
    /// It has acknowledged NEWLEADER after the pause, and is sent what was committed meanwhile, as in `CatchingUp`.
    Resuming,
    /// History and NEWLEADER went out; it has no vote in commits yet.
    AwaitNewLeaderAck,
    /// It has acknowledged NEWLEADER; a quorum of that is missing.
    AwaitStart,
    /// UPTODATE went out.
    Serving,
}

#[derive(Debug)]
pub(super) struct Link {
    pub(super) stage: Stage,
    pub(super) server: ServerId,
    pub(super) observer: bool,
    /// It has acknowledged UPTODATE: so its history has everything that it has ever acknowledged.
    pub(super) is_proven: bool,
    /// What it says of the key for sessions' passwords.
    pub(super) key: KeyUse,
    /// Its first packet, while it has to wait ([`Leader::keeps_waiting`](super::Leader::keeps_waiting)).
    pub(super) held: Option<QuorumPacket>,
    /// The highest epoch that it has promised to a leader, as it said first.
    pub(super) accepted: Epoch,
    /// Of ACKEPOCH: where its history ends.
    pub(super) peer_last: Zxid,
    /// While it catches up: the last committed record that went out.
    pub(super) sent: Zxid,
    /// While it catches up: the last committed record that has certainly left. What comes after it may still be read from the log.
    pub(super) taken: Zxid,
    /// While it catches up: everything has left, and what comes next waits for the learner to install its state, or for this server's
    /// own log.
    pub(super) is_waiting: bool,
    /// The learner says that it still receives or installs a state.
    pub(super) is_installing: bool,
    /// When the present stage has lasted too long; in `Serving`, when it was silent too long.
    pub(super) deadline: Instant,
    /// The last tick in which it counts as alive.
    pub(super) alive_until_tick: u64,
    /// Everything up to here that was proposed on this link is durable there.
    pub(super) acked: Zxid,
    pub(super) lag: Lag,
    /// The pings that it has not answered, in order: their rounds, and all bytes proposed until then.
    pub(super) pings: VecDeque<(u64, u64)>,
    /// Sessions that have moved to another server, for the next ping: the learner closes their connections.
    pub(super) moved: Vec<SessionId>,
    /// Of all bytes ever proposed, those that certainly are not queued on this link any more.
    pub(super) taken_bytes: u64,
    /// The last round that it answered.
    pub(super) confirmed_round: u64,
    /// When its last packet came, in `Serving`.
    pub(super) heard: Instant,
    /// Until it has answered this round, what it sends may be old.
    pub(super) trusted_from: u64,
    /// When the learner's unanswered questions for a lease arrived, oldest first.
    pub(super) questions: VecDeque<Instant>,
    pub(super) requests: u64,
}

impl Link {
    pub(super) const fn new(deadline: Instant, alive_until_tick: u64) -> Self {
        Self {
            stage: Stage::Greeting,
            server: ServerId(-1),
            observer: false,
            is_proven: false,
            key: KeyUse::Unable,
            held: None,
            accepted: Epoch(0),
            peer_last: Zxid::ZERO,
            sent: Zxid::ZERO,
            taken: Zxid::ZERO,
            is_waiting: false,
            is_installing: false,
            deadline,
            alive_until_tick,
            acked: Zxid::ZERO,
            lag: Lag { oldest: None, newest: None },
            pings: VecDeque::new(),
            moved: Vec::new(),
            taken_bytes: 0,
            confirmed_round: 0,
            heard: Instant(0),
            trusted_from: 0,
            questions: VecDeque::new(),
            requests: 0,
        }
    }

    /// The next ping, which belongs to this round; none for a learner that owes too many answers. `proposed_bytes`: all that was
    /// proposed until now.
    pub(super) fn ping(&mut self, round: u64, proposed_bytes: u64, last_proposed: Zxid) -> Option<QuorumPacket> {
        if self.stage != Stage::Serving || self.pings.len() >= PINGS_MAX {
            return None;
        }
        self.pings.push_back((round, proposed_bytes));
        let mut packet = QuorumPacket::new(PacketType::PING, last_proposed);
        if !self.moved.is_empty() {
            packet.data = Some(moved_to_bytes(&std::mem::take(&mut self.moved)));
        }
        Some(packet)
    }

    /// A packet came. After a silence of more than `silence_max` it may have been under way as long: what the link brings counts again when
    /// it has answered `next_round`.
    pub(super) fn hear(&mut self, now: Instant, silence_max: Duration, next_round: u64) {
        if now.since(self.heard) > silence_max {
            self.trusted_from = next_round;
        }
        self.heard = now;
    }

    /// The learner asks for a lease. A dropped question is safe: the learner matches answers with its oldest questions.
    pub(super) fn asked(&mut self, now: Instant) {
        if self.questions.len() < QUESTIONS_MAX {
            self.questions.push_back(now);
        }
    }

    /// Whether what it says shows that a voter follows.
    pub(super) fn is_following(&self) -> bool {
        self.stage == Stage::Serving && !self.observer
    }

    /// Whether it is sent committed history piece by piece.
    pub(super) const fn is_catching_up(&self) -> bool {
        matches!(self.stage, Stage::CatchingUp | Stage::Resuming)
    }

    /// Whether live proposals, commits and informs go to it: from NEWLEADER on, or from the end of the pause after it.
    pub(super) fn is_forwarding(&self) -> bool {
        self.stage >= Stage::AwaitNewLeaderAck
    }

    /// Whether it is not its turn: then the phase's own deadline bounds the wait.
    pub(super) fn waits_for_others(&self) -> bool {
        matches!(self.stage, Stage::AwaitEpoch | Stage::AwaitEpochQuorum | Stage::AwaitStart)
    }

    /// Whether its acks count.
    pub(super) fn has_joined(&self) -> bool {
        self.stage >= Stage::AwaitStart
    }
}

/// Since when it owes an ack: two marks are enough to notice one that is overdue (Apache's `SyncLimitCheck`).
#[derive(Debug)]
pub(super) struct Lag {
    oldest: Option<(Zxid, Instant)>,
    newest: Option<(Zxid, Instant)>,
}

impl Lag {
    pub(super) fn proposed(&mut self, now: Instant, zxid: Zxid) {
        if self.oldest.is_none() {
            self.oldest = Some((zxid, now));
        } else {
            self.newest = Some((zxid, now));
        }
    }

    pub(super) fn acked(&mut self, through: Zxid) {
        if self.oldest.is_some_and(|(zxid, _)| zxid <= through) {
            self.oldest = self.newest.take().filter(|(zxid, _)| *zxid > through);
        }
    }

    pub(super) fn is_overdue(&self, now: Instant, limit: Duration) -> bool {
        self.oldest.is_some_and(|(_, since)| now.since(since) >= limit)
    }
}
