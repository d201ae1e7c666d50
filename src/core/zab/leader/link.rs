//! The leader's state for one learner connection (Apache's `LearnerHandler`).

use std::collections::VecDeque;
use std::time::Duration;

use crate::ids::{Epoch, ServerId, SessionId, Zxid};
use crate::time::Instant;
use crate::wire::quorum::{DiskRoom, PacketType, QuorumPacket, moved_to_bytes};
use crate::wire::session_key::KeyUse;
use crate::zab::LEASE_REQUESTS_MAX;

/// Maximum number of unanswered pings per learner. At the limit, the leader stops pinging that learner. Only the
/// learner's other packets then show that it is alive.
const PINGS_MAX: usize = 1024;

/// Handshake progress. The `zab` module documentation lists what each step waits for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Handshake {
    /// Waiting for the first packet, FOLLOWERINFO or OBSERVERINFO.
    Greeting,
    /// The learner has sent its id and waits for LEADERINFO, which the leader sends once it has chosen and saved its
    /// epoch. A learner that has already accepted a later epoch cannot join, and stays in this state.
    AwaitEpoch,
    /// The leader has sent LEADERINFO and waits for this learner's ACKEPOCH.
    AwaitAckEpoch,
    /// This learner has sent ACKEPOCH. The leader still waits for ACKEPOCH from a quorum. A voter that a pending
    /// reconfiguration adds also stays in this state until a quorum of the old voters has synchronized.
    AwaitEpochQuorum,
    /// The leader waits for the size of the log that this learner lacks, to choose between DIFF and SNAP.
    AwaitLogSize,
    /// The leader is sending the committed history as fast as the connection allows. The learner gets no new proposals
    /// yet.
    CatchingUp,
    /// The leader has sent its history and NEWLEADER. The learner does not count towards commits yet.
    AwaitNewLeaderAck,
    /// This learner has acknowledged NEWLEADER. The leader is still waiting until a quorum has done so.
    AwaitStart,
    /// UPTODATE was sent.
    Serving,
}

impl Handshake {
    /// The limit that a learner exceeds if it times out at this stage, for the log.
    pub(super) const fn limit(self) -> &'static str {
        match self {
            Self::Serving => "syncLimit",
            Self::Greeting => "initLimit, before its first packet",
            Self::CatchingUp => "initLimit, while it received the history",
            Self::AwaitNewLeaderAck => "initLimit, while it saved the history",
            _ => "initLimit, during the handshake",
        }
    }
}

/// Whether a learner would take over the leadership.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Candidacy {
    /// An Apache server, which knows no transfers.
    Unsupported,
    /// It has declined, or was not asked.
    Unwilling,
    Asked,
    Willing,
}

#[derive(Debug)]
pub(super) struct Link {
    pub(super) stage: Handshake,
    pub(super) server: ServerId,
    pub(super) observer: bool,
    /// The version of the learner's active configuration.
    pub(super) config_version: i64,
    /// Whether the learner has acknowledged UPTODATE. With that ACK, the learner confirms that its history contains
    /// every write that it has ever acknowledged.
    pub(super) has_acked_up_to_date: bool,
    /// Whether the learner reports that it has saved the configuration of a handover. See
    /// [`crate::wire::capabilities`].
    pub(super) reports_saved: bool,
    pub(super) candidacy: Candidacy,
    /// When its last answer to CANVASS arrived.
    pub(super) canvassed: Instant,
    /// The content of the last DISKROOM from the learner, and of the last one to it.
    pub(super) disk_room: DiskRoom,
    pub(super) knows_of_full_disks: bool,
    /// Whether the learner supports session password keys and has one in use, as reported in its handshake.
    pub(super) key: KeyUse,
    /// The learner's first packet, while the leader defers it because the learner does not support the session password
    /// key ([`Leader::defer_join`](super::Leader::defer_join)).
    pub(super) deferred_greeting: Option<QuorumPacket>,
    /// The learner's id and its first packet, while it waits because no voter lists it.
    pub(super) unlisted: Option<(ServerId, QuorumPacket)>,
    /// By how much more than this leader's own the learner's reports of activity lag, because its tick is longer.
    pub(super) report_lag: Duration,
    /// The accepted epoch from the learner's first packet.
    pub(super) accepted: Epoch,
    /// The learner's last zxid, from ACKEPOCH.
    pub(super) peer_last: Zxid,
    /// During catch-up: the last committed record queued for sending.
    pub(super) sent: Zxid,
    /// During catch-up: the last committed record that is known to have left the send queue. The leader keeps all later
    /// records in its log, because it may still have to send them to this learner.
    pub(super) flushed: Zxid,
    /// Measures how fast the learner catches up. `None` until the catch-up begins.
    pub(super) pass: Option<Pass>,
    /// Whether this learner's catch-up is waiting for something other than the send queue. It waits either for the
    /// learner to install a snapshot, or for the leader's own log to make the next records durable.
    pub(super) is_waiting: bool,
    /// Whether the learner reports that it is still receiving or installing a snapshot.
    pub(super) is_installing: bool,
    /// The time at which the current stage times out. In `Serving`, every packet from the learner extends this
    /// deadline.
    pub(super) deadline: Instant,
    /// The learner counts as alive up to and including this tick.
    pub(super) alive_until_tick: u64,
    /// The learner has durably logged every proposal that was sent on this link, up to this zxid.
    pub(super) acked: Zxid,
    pub(super) lag: Lag,
    /// Since when the learner has followed without lag.
    pub(super) steady_since: Option<Instant>,
    /// Unanswered pings, oldest first. Each entry holds the ping's number, the leader's `proposed_bytes` at
    /// the time of the ping, and that time.
    pub(super) pings: VecDeque<(u64, u64, Instant)>,
    /// When the last answered ping was sent. Each answer lists the sessions that were active until then.
    pub(super) reported: Instant,
    /// When the request for the learner's last lease arrived. The learner counts from the earlier time at which it sent
    /// that request. Apache's learners ask for none.
    pub(super) granted: Option<Instant>,
    /// Sessions that have moved from this learner to another server. The next ping lists them, so that the learner
    /// closes their connections.
    pub(super) moved: Vec<SessionId>,
    /// An estimate of how many bytes of proposals the learner has received. The value advances when the learner answers
    /// a ping. The leader counts all bytes that it has proposed in `proposed_bytes`, so
    /// `proposed_bytes - received_bytes` estimates this link's backlog.
    pub(super) received_bytes: u64,
    /// The last ping that the learner answered.
    pub(super) confirmed_ping: u64,
    /// When the learner's last packet arrived. This time is meaningful only in the stage `Serving`.
    pub(super) last_received: Instant,
    /// The arrival times of the learner's unanswered lease requests, oldest first.
    pub(super) lease_requests: VecDeque<Instant>,
    pub(super) requests: u64,
}

impl Link {
    pub(super) const fn new(deadline: Instant, alive_until_tick: u64) -> Self {
        Self {
            stage: Handshake::Greeting,
            server: ServerId(-1),
            observer: false,
            config_version: 0,
            has_acked_up_to_date: false,
            reports_saved: false,
            candidacy: Candidacy::Unsupported,
            canvassed: Instant(0),
            disk_room: DiskRoom::UNLIMITED,
            knows_of_full_disks: false,
            key: KeyUse::Unable,
            deferred_greeting: None,
            unlisted: None,
            report_lag: Duration::ZERO,
            accepted: Epoch(0),
            peer_last: Zxid::ZERO,
            sent: Zxid::ZERO,
            flushed: Zxid::ZERO,
            pass: None,
            is_waiting: false,
            is_installing: false,
            deadline,
            alive_until_tick,
            acked: Zxid::ZERO,
            lag: Lag { oldest: None, newest: None },
            steady_since: None,
            pings: VecDeque::new(),
            reported: Instant(0),
            granted: None,
            moved: Vec::new(),
            received_bytes: 0,
            confirmed_ping: 0,
            last_received: Instant(0),
            lease_requests: VecDeque::new(),
            requests: 0,
        }
    }

    /// Builds this learner's copy of the ping `number`. Returns `None` if the learner is not serving yet, or has
    /// too many unanswered pings.
    ///
    /// `proposed_bytes` is the total size of all proposals so far. When the learner answers the ping, the leader
    /// assumes that the learner has received these bytes. That is too optimistic while a reconfiguration holds
    /// proposals back.
    pub(super) fn ping(
        &mut self,
        now: Instant,
        number: u64,
        proposed_bytes: u64,
        last_proposed: Zxid,
    ) -> Option<QuorumPacket> {
        if self.stage != Handshake::Serving || self.pings.len() >= PINGS_MAX {
            return None;
        }
        self.pings.push_back((number, proposed_bytes, now));
        let mut packet = QuorumPacket::new(PacketType::PING, last_proposed);
        if !self.moved.is_empty() {
            packet.data = Some(moved_to_bytes(&std::mem::take(&mut self.moved)));
        }
        Some(packet)
    }

    /// Records a lease request from the learner, or drops it if too many are unanswered.
    ///
    /// Dropping a request is safe, because it can only shorten the learner's lease. The learner assumes that each
    /// answer belongs to its oldest unanswered request. Its lease starts at the time when it sent that request.
    ///
    /// Suppose that the leader drops request 1 and answers request 2. The learner takes this as the answer to request
    /// 1, so its lease starts and ends earlier.
    pub(super) fn queue_lease_request(&mut self, now: Instant) {
        if self.lease_requests.len() < LEASE_REQUESTS_MAX {
            self.lease_requests.push_back(now);
        }
    }

    /// Handles the answer to CANVASS: 1 to accept, or 0 to decline.
    pub(super) fn note_candidacy(&mut self, now: Instant, answer: i64) {
        if self.candidacy == Candidacy::Asked {
            self.candidacy = if answer > 0 { Candidacy::Willing } else { Candidacy::Unwilling };
            self.canvassed = now;
        }
    }

    /// Whether the learner has answered a ping, and so has said which of its clients are active.
    pub(super) const fn has_reported(&self) -> bool {
        self.confirmed_ping > 0
    }

    /// Whether the learner is a synchronized follower, not an observer.
    pub(super) fn is_following(&self) -> bool {
        self.stage == Handshake::Serving && !self.observer
    }

    /// Whether the learner is receiving the committed history piece by piece.
    pub(super) const fn is_catching_up(&self) -> bool {
        matches!(self.stage, Handshake::CatchingUp)
    }

    /// Whether the leader sends new PROPOSAL, COMMIT and INFORM packets to this learner as they occur. This is true
    /// once NEWLEADER is sent.
    pub(super) fn is_forwarding(&self) -> bool {
        self.stage >= Handshake::AwaitNewLeaderAck
    }

    /// Whether this learner's handshake must wait for other servers. Such a learner is not at fault for the delay, so
    /// the leader ignores this link's deadline. Only the leader's own deadline for its current phase applies.
    pub(super) fn waits_for_others(&self) -> bool {
        matches!(self.stage, Handshake::AwaitEpoch | Handshake::AwaitEpochQuorum | Handshake::AwaitStart)
    }

    /// Whether the learner has acknowledged NEWLEADER, so that its ACKs count.
    pub(super) fn has_joined(&self) -> bool {
        self.stage >= Handshake::AwaitStart
    }
}

/// The current pass of one learner's catch-up. The module `throttle` explains passes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pass {
    pub(super) began: Instant,
    /// The pass ends when the record with this zxid has been sent.
    pub(super) through: Zxid,
    /// The total size of the records that the leader had committed when the pass began.
    pub(super) committed_bytes: u64,
    /// The size of the records that this pass sends, in bytes. `None` in the first pass, which sends the snapshot or
    /// the DIFF.
    pub(super) bytes: Option<u64>,
}

/// Detects that a learner's ACK is overdue (Apache's `SyncLimitCheck`). The check times only one unacknowledged
/// proposal at a time, `oldest`. It also remembers when the latest proposal, `newest`, was sent. Once `oldest` is
/// acknowledged, the check times `newest` instead, and skips the proposals in between.
#[derive(Debug)]
pub(super) struct Lag {
    oldest: Option<(Zxid, Instant)>,
    newest: Option<(Zxid, Instant)>,
}

impl Lag {
    pub(super) fn proposed(&mut self, now: Instant, first: Zxid, last: Zxid) {
        self.oldest.get_or_insert((first, now));
        self.newest = Some((last, now));
    }

    pub(super) fn acked(&mut self, through: Zxid) {
        if self.oldest.is_some_and(|(zxid, _)| zxid <= through) {
            self.oldest = self.newest.take().filter(|(zxid, _)| *zxid > through);
        }
    }

    /// Whether the learner has acknowledged every proposal since it joined.
    pub(super) const fn is_zero(&self) -> bool {
        self.oldest.is_none()
    }

    /// The proposal that is being timed. Before the first ACK, it is the first since the learner joined.
    pub(super) fn first_missing(&self) -> Option<Zxid> {
        self.oldest.map(|(zxid, _)| zxid)
    }

    pub(super) fn is_overdue(&self, now: Instant, limit: Duration) -> bool {
        self.oldest.is_some_and(|(_, since)| now.since(since) >= limit)
    }
}
