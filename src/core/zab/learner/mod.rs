//! A learner's side of ZAB (Apache's `Learner`, `Follower`, `Observer`): registers with the leader, synchronizes, then
//! follows.
//!
//! Invariants:
//! - Records are appended to the log without gaps (ZOOKEEPER-4925).
//! - Proposals that are still uncommitted when NEWLEADER arrives are not logged yet. Each stays in memory until it is
//!   committed, or until UPTODATE arrives (ZOOKEEPER-4394).
//! - The history becomes durable first, then currentEpoch is saved, then NEWLEADER is acknowledged.
//! - The learner acknowledges NEWLEADER before it acknowledges any proposal.
//! - Packets are queued while a synchronization step waits for the disk.
//!
//! Installing a large snapshot may take minutes. To keep the link open during that time, the learner sends PING twice
//! per tick. It does so only if the leader accepts such keepalive pings ([`Capabilities::is_ours`]). That leader then
//! sends nothing until the snapshot is installed.
//!
//! An Apache leader does not accept keepalive pings, and closes the link after `initLimit`.
//!
//! A record goes first to the log ([`LearnerAction::Append`]) and is applied when it is committed
//! ([`LearnerAction::Commit`]). The caller keeps the record's bytes between these two actions. The learner joins the
//! records and the commits that arrive between two other actions, and reports all of those records first.

mod follow;
mod handshake;
mod invariants;
mod lease;
mod reconfig;
mod sync;

use std::collections::VecDeque;

use bytes::Bytes;

use self::lease::Lease;
use super::{INSTALLING, Options, ProposalWriter, Proposals, Run, next_action};
use crate::ids::{Epoch, ServerId, SessionId, Zxid};
use crate::lineage::{Lineage, Relation};
use crate::time::Instant;
use crate::wire::capabilities::Capabilities;
use crate::wire::quorum::{DiskRoom, PacketType, QuorumPacket, SnapFormat};
use crate::wire::session_key::KeyUse;
use crate::wire::trust::Trust;
use crate::zab::QueueLimits;

/// While a learner installs a snapshot, it must queue all incoming packets. Above this queue size, in bytes, it reads
/// more slowly from the leader. Slow reading does not fill the leader's memory, because the leader can read the unsent
/// records from its log later.
const INSTALLING_BYTES_MAX: usize = 8 << 20;

/// An action for the learner's caller. Actions must be performed in order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LearnerAction {
    /// Durably save the given epochs and [`Learner::lineage`], then call [`Learner::epochs_saved`].
    SaveEpochs {
        /// The new `acceptedEpoch`, or `None` if it is unchanged.
        accepted: Option<Epoch>,
        /// The new currentEpoch, or `None` if it is unchanged.
        current: Option<Epoch>,
    },
    /// Send a packet to the leader.
    Send(QuorumPacket),
    /// Like [`Self::Send`], for many packets.
    SendRun(Run),
    /// Append the records to the log, and call [`Learner::durable`] once they are durable. Keep each until a `Commit`
    /// covers it.
    Append(Proposals),
    /// Apply all unapplied records up to this zxid, in order. At the start of synchronization, the action covers all logged
    /// records that the tree does not contain yet.
    Commit(Zxid),
    /// Durably remove all log records after `to`. Also drop the appended records that are still waiting for a `Commit`.
    /// If the tree has applied a transaction after `to`, rebuild the tree from disk. Then call [`Learner::truncated`].
    Truncate {
        /// The zxid of the last record to keep.
        to: Zxid,
    },
    /// The next bytes on the link are a snapshot as of `zxid`. The caller must load it without changing the server's
    /// files, and then call [`Learner::snapshot_received`]. After the snapshot, the link carries packets again.
    /// The caller must discard an incomplete snapshot (ZOOKEEPER-3642).
    ///
    /// An Apache leader's snapshot is fuzzy: it has everything up to `zxid`, and perhaps effects of later records. The
    /// leader also sends those later records. Apply them as in log replay, which tolerates a record whose effects are
    /// already in the tree.
    ReceiveSnapshot {
        /// What the SNAP packet has announced.
        format: SnapFormat,
        /// The zxid in the SNAP packet.
        zxid: Zxid,
    },
    /// Replace this server's state and log with the received snapshot, durably and atomically. Answer with
    /// [`Learner::snapshot_installed`].
    InstallSnapshot {
        /// The zxid in the SNAP packet.
        zxid: Zxid,
    },
    /// The leader has proposed a new configuration, given in the format of `Membership::to_text`. The caller must
    /// record it as the "last seen" configuration, which is not active yet. From now on, a quorum is needed in both the
    /// proposed and the active configuration.
    ///
    /// This action comes before the `Append` of the reconfiguration's record. The configuration must become durable
    /// before that record does, or at the same time.
    ///
    /// A configuration can also arrive with NEWLEADER. In that case `is_awaited` is true, and the learner waits until
    /// the configuration is durable. The caller must then call [`Learner::configuration_saved`].
    ConfigurationSeen {
        /// The proposed configuration, as text.
        text: Bytes,
        /// Whether the learner waits until the configuration is durable.
        is_awaited: bool,
    },
    /// The given configuration is now active. If it came from a reconfiguration, the learner emits this action after
    /// the `Commit` of that transaction. If the leader sent it during synchronization, the learner emits this action
    /// before `Serving`.
    ConfigurationActivated {
        /// The configuration.
        text: Bytes,
        /// The next leader, if the current one designated it.
        designated: Option<ServerId>,
    },
    /// Synchronization is complete: serve clients.
    Serving {
        /// The leader's epoch.
        epoch: Epoch,
    },
    /// The oldest unanswered `sync` request from this server's clients is complete. The learner has already emitted all
    /// commits that came before it.
    SyncDone,
    /// The answer to [`Learner::report_handover_saved`]: a quorum has saved the new configuration.
    HandoverConfirmed,
    /// The leader asks whether this server could lead. Answer with [`Learner::answer_canvass`].
    Canvassed {
        /// The preferred leader that is to take over, if that is the reason.
        preferred: Option<ServerId>,
    },
    /// The leader's term is over. Close the link, and accept this server as leader without an election.
    Successor(ServerId, super::Motive),
    /// No voter lists this server, so the leader lets it wait. It comes at most once.
    Unlisted,
    /// An operator ends this session. Close its connection, and then call [`Learner::confirm_eviction`].
    Evict(SessionId),
    /// The leader's answer to a request to revalidate a session.
    Revalidated {
        /// The session id.
        session: SessionId,
        /// Whether the session is alive.
        valid: bool,
    },
    /// This session has moved to another server. Close its local connection.
    SessionMoved {
        /// The session id.
        session: SessionId,
    },
    /// The caller must immediately call [`Learner::touches`] with the sessions that were active since its previous
    /// call.
    TouchesWanted,
    /// Close the link and start an election. This is the last action.
    Abandon {
        /// The reason, for the log message.
        why: String,
        /// Whether the learner needs a snapshot, because the leader's records do not fit its own history. If so, the
        /// caller sets [`Options::want_snapshot`] for the next attempt to follow a leader. The caller clears that
        /// option again for later attempts.
        want_snapshot: bool,
    },
}

/// The phase of a learner's connection to its leader.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum LearnerPhase {
    /// The caller is connecting to the leader.
    Dialling,
    /// The learner waits for LEADERINFO.
    AwaitLeaderInfo,
    /// acceptedEpoch is being saved.
    SavingAccepted,
    /// The learner waits for DIFF, TRUNC or SNAP.
    AwaitPlan,
    /// The lineage is being saved, before the records of a DIFF are logged.
    SavingLineage,
    /// The log is being truncated.
    Truncating,
    /// A snapshot is being received from the leader.
    ReceivingSnapshot,
    /// A snapshot is being installed.
    Installing,
    /// The learner is receiving records, until NEWLEADER arrives.
    Synchronizing,
    /// The transactions received from the leader are being made durable.
    SavingHistory,
    /// currentEpoch is being saved.
    SavingCurrent,
    /// The learner has acknowledged NEWLEADER and waits for UPTODATE.
    AwaitUpToDate,
    /// Synchronized with the leader.
    Following,
    /// The learner has abandoned the leader.
    Dead,
}

impl LearnerPhase {
    /// Whether packets are queued until a disk operation completes.
    const fn is_blocked(self) -> bool {
        matches!(
            self,
            Self::SavingLineage | Self::Truncating | Self::Installing | Self::SavingHistory | Self::SavingCurrent
        )
    }
}

/// The learner's state machine. The `zab` module documentation explains how to drive it.
#[derive(Debug)]
pub struct Learner {
    options: Options,
    observer: bool,
    leader: ServerId,
    phase: LearnerPhase,
    accepted: Epoch,
    current: Epoch,
    last_logged: Zxid,
    /// The leader's epoch, once known.
    epoch: Epoch,
    /// The leader's lineage, once known. It is empty if the leader is an Apache server.
    leaders_lineage: Lineage,
    /// How this server's history relates to the leader's. `None` until LEADERINFO has arrived.
    relation: Option<Relation>,
    /// The truncation or installation that waits until the lineage is saved.
    after_save: Option<LearnerAction>,
    leaders_capabilities: Capabilities,
    /// Whether the leader's last packet was UNLISTED.
    is_unlisted: bool,
    /// The content of the leader's last KEEPERWRITES.
    offers_keeper_writes: bool,
    /// The content of the last DISKROOM to the leader, and of the last one from it.
    disk_room: DiskRoom,
    is_quorum_full: bool,
    /// When the last packet arrived or the last disk operation completed.
    last_received: Instant,
    /// When the last keepalive was sent.
    last_keepalive: Instant,
    /// The zxid at which synchronization began. This server already has all records up to it.
    base: Zxid,
    /// The last record given to the log.
    appended: Zxid,
    durable: Zxid,
    /// Proposals that arrived before UPTODATE and are not in the log yet. The first `committed_count` of them are
    /// committed.
    unlogged: VecDeque<(Zxid, Bytes)>,
    committed_count: usize,
    /// Proposals that are in the log but not yet committed.
    pending: VecDeque<Zxid>,
    /// The zxids of the records that are appended to the log but not yet acknowledged. The learner acknowledges each
    /// record once it is durable.
    unacknowledged: VecDeque<Zxid>,
    /// The configuration of each reconfiguration that is appended to the log but not committed yet.
    proposed_configurations: VecDeque<(Zxid, Bytes)>,
    /// For each reconfiguration that is committed but not yet activated: its zxid, and the leader that it designates.
    activations: VecDeque<(Zxid, ServerId)>,
    /// The configuration that came with NEWLEADER, to be activated at UPTODATE. `None` if that configuration is not
    /// committed yet.
    leaders_configuration: Option<Bytes>,
    /// Whether the learner is waiting for the configuration from NEWLEADER to be saved.
    awaits_configuration: bool,
    /// Whether the learner has received UPTODATE but has not acknowledged it yet. That ACK lets the leader count this
    /// server toward quorums. So the learner sends it only when this server is known to hold every write that it ever
    /// acknowledged ([`Learner::ack_up_to_date`]).
    owes_up_to_date_ack: bool,
    /// Packets from the leader that cannot be handled until a disk operation completes.
    inbox: VecDeque<QuorumPacket>,
    waiting_bytes: usize,
    /// The leader's pings that are not answered yet. For each answer, the caller must supply the list of recently
    /// active sessions.
    pings: VecDeque<QuorumPacket>,
    /// The number of clients' `sync` requests that the leader has not answered yet.
    syncs: usize,
    lease: Lease,
    /// The records and the newest commit that follow `actions`.
    received: ProposalWriter,
    committed: Option<Zxid>,
    actions: VecDeque<LearnerAction>,
}

impl Learner {
    /// Creates a learner for the elected `leader`. `accepted` and `current` are the saved epochs, and `last_logged` is
    /// the durable end of the log.
    pub fn new(
        options: Options,
        now: Instant,
        observer: bool,
        leader: ServerId,
        accepted: Epoch,
        current: Epoch,
        last_logged: Zxid,
    ) -> Self {
        // Raise currentEpoch to the last record's epoch. The `zab` module documentation explains why this is safe.
        let current = current.max(last_logged.epoch());
        Self {
            options,
            observer,
            leader,
            phase: LearnerPhase::Dialling,
            accepted: accepted.max(current),
            current,
            last_logged,
            epoch: Epoch(0),
            leaders_lineage: Lineage::default(),
            relation: None,
            after_save: None,
            leaders_capabilities: Capabilities::NONE,
            is_unlisted: false,
            offers_keeper_writes: false,
            disk_room: DiskRoom::UNLIMITED,
            is_quorum_full: false,
            last_received: now,
            last_keepalive: now,
            base: last_logged,
            appended: last_logged,
            durable: last_logged,
            unlogged: VecDeque::new(),
            committed_count: 0,
            pending: VecDeque::new(),
            unacknowledged: VecDeque::new(),
            proposed_configurations: VecDeque::new(),
            activations: VecDeque::new(),
            leaders_configuration: None,
            awaits_configuration: false,
            owes_up_to_date_ack: false,
            inbox: VecDeque::new(),
            waiting_bytes: 0,
            pings: VecDeque::new(),
            syncs: 0,
            lease: Lease::default(),
            received: ProposalWriter::default(),
            committed: None,
            actions: VecDeque::new(),
        }
    }

    /// Handles a packet from the leader.
    ///
    /// # Panics
    /// If the learner is receiving a snapshot. The snapshot's bytes are not packets, so the caller must not pass them
    /// here.
    pub fn packet(&mut self, now: Instant, packet: QuorumPacket) {
        assert!(self.phase != LearnerPhase::ReceivingSnapshot, "a packet was read within a snapshot");
        self.last_received = now;
        if self.phase == LearnerPhase::Dead {
            return;
        }
        if self.phase.is_blocked() {
            // The learner is waiting for the disk, so it queues incoming packets. It cannot queue SNAP, because raw
            // snapshot bytes follow that packet.
            if packet.kind == PacketType::SNAP {
                return self.abandon("unexpected packet SNAP");
            }
            match self.add_waiting_bytes(packet.encoded_len()) {
                Ok(()) => self.inbox.push_back(packet),
                Err(reason) => self.abandon_with(reason),
            }
        } else {
            self.handle(packet);
        }
    }

    fn handle(&mut self, packet: QuorumPacket) {
        let result = match self.phase {
            LearnerPhase::AwaitLeaderInfo => self.leader_info(&packet),
            LearnerPhase::AwaitPlan => self.sync_plan(&packet),
            LearnerPhase::Synchronizing | LearnerPhase::AwaitUpToDate => self.sync_packet(packet),
            LearnerPhase::Following => self.follow_packet(packet),
            _ => Err(AbandonReason::protocol(format!("unexpected packet {:?}", packet.kind))),
        };
        if let Err(reason) = result {
            self.abandon_with(reason);
        }
    }

    /// Enters `phase` after a disk operation, and handles the queued packets.
    fn unblocked(&mut self, now: Instant, phase: LearnerPhase) {
        self.phase = phase;
        self.last_received = now;
        while !self.phase.is_blocked() && self.phase != LearnerPhase::Dead {
            let Some(packet) = self.inbox.pop_front() else {
                // Replace the empty queue to free its memory. It may have grown to hold hundreds of thousands of
                // packets.
                self.inbox = VecDeque::new();
                return;
            };
            self.waiting_bytes -= packet.encoded_len();
            self.handle(packet);
        }
    }

    /// Reports that snapshot bytes arrived. This shows that the leader is alive, so the learner restarts its timeout.
    pub fn on_snapshot_bytes(&mut self, now: Instant) {
        self.last_received = now;
    }

    /// Handles the loss of the connection to the leader.
    pub fn closed(&mut self) {
        self.abandon("the leader's connection was closed");
    }

    /// Checks timeouts and sends keepalives. [`Learner::timer`] returns the time at which the next call is due. Extra
    /// calls are harmless.
    pub fn tick(&mut self, now: Instant) {
        if self.timer().is_none_or(|at| now < at) {
            return;
        }
        if self.phase.is_blocked() {
            self.last_keepalive = now;
            self.send_keepalive(if self.phase == LearnerPhase::Installing { INSTALLING } else { self.appended });
        } else if self.phase == LearnerPhase::Following
            && now < self.last_received + self.options.settings.sync_timeout()
        {
            self.renew_lease(now);
        } else {
            let limit =
                if self.phase >= LearnerPhase::AwaitUpToDate { "syncLimit" } else { "while this member joined" };
            self.abandon(format!("the leader, server {}, was silent too long ({limit})", self.leader.0));
        }
    }

    /// The deadline for the next call to [`Learner::tick`]. Normally, that call checks whether the leader has timed
    /// out. The learner skips this check while it waits for its own disk. During that wait, the deadline only schedules
    /// keepalive pings.
    pub fn timer(&self) -> Option<Instant> {
        match self.phase {
            LearnerPhase::Dead | LearnerPhase::SavingAccepted => None,
            phase if phase.is_blocked() => {
                self.leaders_capabilities.is_ours().then(|| self.last_keepalive + self.options.settings.half_tick())
            }
            LearnerPhase::AwaitUpToDate | LearnerPhase::Following => {
                let silent_until = self.last_received + self.options.settings.sync_timeout();
                Some(
                    self.next_lease_request()
                        .map_or(silent_until, |next_lease_request| next_lease_request.min(silent_until)),
                )
            }
            _ => Some(self.last_received + self.options.settings.init_timeout()),
        }
    }

    /// Sends a keepalive ping with this learner's progress, if the leader accepts such pings.
    fn send_keepalive(&mut self, zxid: Zxid) {
        if self.leaders_capabilities.is_ours() {
            self.send(QuorumPacket::new(PacketType::PING, zxid));
        }
    }

    /// Whether the caller should read slowly from the leader until the learner's current disk operation completes.
    ///
    /// Records that pile up while they wait for a COMMIT or for UPTODATE do not cause this back-pressure. The learner
    /// must keep reading to receive that packet.
    pub const fn is_full(&self) -> bool {
        let is_installing = matches!(self.phase, LearnerPhase::Installing) && self.leaders_capabilities.is_ours();
        let bytes_max = if is_installing { INSTALLING_BYTES_MAX } else { self.options.settings.queues.waiting / 4 };
        self.phase.is_blocked() && self.waiting_bytes > bytes_max
    }

    /// Whether the backlog is approaching its limit. If so, the caller should pause for a long time between reads from
    /// the leader.
    pub const fn is_near_limit(&self) -> bool {
        self.phase.is_blocked() && self.waiting_bytes > self.options.settings.queues.waiting / 2
    }

    /// Tells the learner that the log is durable up to `through`.
    pub fn durable(&mut self, through: Zxid) {
        self.durable = self.durable.max(through);
        match self.phase {
            LearnerPhase::SavingHistory => self.history_may_be_durable(),
            LearnerPhase::Following => self.acknowledge(),
            _ => {}
        }
    }

    /// Tells the learner that these epochs are now durable, and that no other save is pending.
    pub fn epochs_saved(&mut self, now: Instant, accepted: Epoch, current: Epoch) {
        match self.phase {
            LearnerPhase::SavingAccepted if accepted >= self.epoch => self.accepted_is_saved(now),
            LearnerPhase::SavingLineage => self.unblocked(now, LearnerPhase::Synchronizing),
            LearnerPhase::Truncating | LearnerPhase::Installing => self.actions.extend(self.after_save.take()),
            LearnerPhase::SavingCurrent if current >= self.epoch => self.current_is_saved(now),
            _ => {}
        }
    }

    /// Tells the leader that it may count this server towards quorums. Call this only once it is certain that this
    /// server holds every write that it ever acknowledged. The caller must first record that fact on disk.
    pub fn ack_up_to_date(&mut self) {
        if std::mem::take(&mut self.owes_up_to_date_ack) {
            self.send(QuorumPacket::new(PacketType::ACK, Zxid::new(self.epoch, 0)));
        }
    }

    /// Call this when the configuration that came with NEWLEADER is durable, or if there is no configuration to save.
    pub fn configuration_saved(&mut self, now: Instant) {
        if std::mem::take(&mut self.awaits_configuration) && self.phase == LearnerPhase::SavingHistory {
            self.last_received = now;
            self.history_may_be_durable();
        }
    }

    /// Returns the next action.
    pub fn poll(&mut self) -> Option<LearnerAction> {
        self.end_run();
        next_action(&mut self.actions)
    }

    /// The current phase.
    pub const fn phase(&self) -> LearnerPhase {
        self.phase
    }

    /// The leader's id.
    pub const fn leader(&self) -> ServerId {
        self.leader
    }

    /// Whether this learner is an observer, which has no vote.
    pub const fn is_observer(&self) -> bool {
        self.observer
    }

    /// The leader's epoch; 0 until it is known.
    pub const fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// This server's trust state when it began to join, with what LEADERINFO has shown.
    pub const fn trust(&self) -> Trust {
        self.options.trust
    }

    /// The lineage to save with the epochs.
    pub const fn lineage(&self) -> &Lineage {
        &self.options.lineage
    }

    /// How this server's history relates to the leader's. `None` until LEADERINFO has arrived.
    pub const fn relation(&self) -> Option<Relation> {
        self.relation
    }

    /// Whether a quorum has reported that the leader is established in its epoch. The reports may be stale.
    pub fn is_leader_established(&self) -> bool {
        self.options.reported_epoch == self.epoch
    }

    /// Whether the leader is an Apache server. Meaningful once LEADERINFO has arrived.
    pub const fn has_apache_leader(&self) -> bool {
        !self.leaders_capabilities.is_ours()
    }

    /// The key status that the leader announced: whether it supports a session password key, and whether it uses one.
    pub const fn leaders_key(&self) -> KeyUse {
        self.leaders_capabilities.key_use()
    }

    /// The zxid of the last record that was passed to the log.
    pub const fn appended(&self) -> Zxid {
        self.appended
    }

    const fn leader_has(&self, capability: Capabilities) -> bool {
        self.leaders_capabilities.contains(capability)
    }

    fn act(&mut self, action: LearnerAction) {
        self.end_run();
        self.actions.push_back(action);
    }

    #[inline]
    fn end_run(&mut self) {
        if !self.received.is_empty() {
            self.actions.extend(self.received.take().map(LearnerAction::Append));
        }
        if let Some(through) = self.committed.take() {
            self.actions.push_back(LearnerAction::Commit(through));
        }
    }

    fn send(&mut self, packet: QuorumPacket) {
        self.act(LearnerAction::Send(packet));
    }

    fn add_waiting_bytes(&mut self, bytes: usize) -> Result<(), AbandonReason> {
        self.waiting_bytes += bytes;
        let bytes_max = QueueLimits::MAX.waiting;
        if self.waiting_bytes > bytes_max {
            let why = format!("more than {bytes_max} bytes wait for the disk or for UPTODATE");
            return Err(AbandonReason::protocol(why));
        }
        Ok(())
    }

    fn abandon(&mut self, why: impl Into<String>) {
        self.abandon_with(AbandonReason::protocol(why.into()));
    }

    fn abandon_with(&mut self, reason: AbandonReason) {
        if self.phase != LearnerPhase::Dead {
            self.phase = LearnerPhase::Dead;
            self.inbox.clear();
            self.unlogged.clear();
            self.act(LearnerAction::Abandon { why: reason.why, want_snapshot: reason.want_snapshot });
        }
    }
}

/// The reason for abandoning the leader.
struct AbandonReason {
    why: String,
    want_snapshot: bool,
}

impl AbandonReason {
    fn wrong_commit(zxid: Zxid, next: Option<Zxid>) -> Self {
        let next = next.map_or_else(|| "missing".to_owned(), |next| next.to_string());
        Self::protocol(format!("COMMIT of {zxid}, while the next proposal is {next}"))
    }

    const fn protocol(why: String) -> Self {
        Self { why, want_snapshot: false }
    }

    /// Creates the refusal for a gap: the leader's records do not continue the local history. This kind of refusal
    /// makes the learner ask for a snapshot.
    const fn gap(why: String) -> Self {
        Self { why, want_snapshot: true }
    }
}

#[cfg(test)]
mod tests;
