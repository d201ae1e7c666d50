//! The state of a member while it is a follower or an observer. [`Following`] connects the ZAB learner to the pipeline,
//! the log and the network link to the leader.

mod failover;
mod session_ends;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use self::session_ends::{AfterEviction, Connection};
use super::backlog::Backlog;
use super::detector::Detector;
use super::digests::Digests;
use super::divergence;
use super::masters;
use super::reconfig::{self, Reconfiguration};
use super::uplink::Uplink;
use crate::election::Avoidance;
use crate::ids::{Epoch, ServerId, SessionId, Zxid};
use crate::lineage::Relation;
use crate::metrics::{Counter, Latency};
use crate::pipeline::{DigestMismatch, FollowError};
use crate::replica::common::{ClientRequest, Common, SubmitOptions, clients};
use crate::replica::event::{Event, Reloaded};
use crate::replica::member::configurations::ConfigurationStore;
use crate::replica::member::context::{Context, Step, StepDown};
use crate::replica::member::disk::TreeState;
use crate::replica::member::forwarding::{self, Forwarding};
use crate::replica::member::kept::Kept;
use crate::replica::member::{advice, rebuild, reconfig_common, trust};
use crate::replica::message::{CloseReason, ServingState};
use crate::replica::transfer::TransferRefused;
use crate::storage::apache::Limits;
use crate::storage::epochs::EpochChange;
use crate::storage::transfer::StateReader;
use crate::time::{Instant, WallTime};
use crate::tree::{AHEAD_MAX, Outline};
use crate::wire::jute::Reader;
use crate::wire::quorum::{PacketType, SnapFormat};
use crate::wire::trust::Trust;
use crate::wire::txn::TxnHeader;
use crate::zab::{self, Learner, LearnerAction, LearnerPhase, ProposalQueue, Proposals};

/// While its backlog is large, the learner pauses this long after each 256 KiB that it reads from the leader. It still
/// reads a few megabytes per second, so it sees pings and notices a closed connection.
pub(crate) const SLOW_READ_PAUSE: Duration = Duration::from_millis(50);

/// How long a synchronizing learner pauses between reads from the leader while it waits for its own disk. The disk
/// operation may take minutes, and everything that the learner reads meanwhile stays in memory. The pauses limit this
/// memory use. They do no harm, because the leader expects no response during the operation.
pub(crate) const STEP_READ_PAUSE: Duration = Duration::from_millis(500);

/// The longest pause between two reads from the leader. During a disk operation, the learner buffers the data that it
/// receives. Once that buffer is half full, the learner uses this pause and so almost stops reading. The pause ends
/// early when the disk operation completes.
pub(crate) const LONG_READ_PAUSE: Duration = Duration::from_secs(60);

/// A synchronizing learner lets its shards release their version after this many bytes of records. Otherwise a long DIFF
/// could replace all data, and the shards would hold a second tree.
const RELEASE_AFTER_BYTES: usize = 8 << 20;

/// The same for a learner that has kept connections, which must then be closed, while it has memory to spare.
/// A DIFF from the ring is shorter.
const KEPT_RELEASE_AFTER_BYTES: usize = 64 << 20;

/// A read of this many bytes is more than pings, even if it completes no packet.
const PINGS_LEN_MAX: usize = 512;

/// The state of a follower or observer.
pub(crate) struct Following {
    zab: Learner,
    phase: Phase,
    since: Instant,
    uplink: Uplink,
    detector: Detector,
    backlog: Backlog,
    /// Uncommitted proposals, not yet applied.
    pending: ProposalQueue,
    /// The zxid of the tree when the log last asked for a snapshot.
    offered: Option<Zxid>,
    forwarding: Forwarding,
    /// The sessions that an operator ends, until their connections to this server are closed.
    evictions: Vec<(SessionId, AfterEviction)>,
    /// Under an Apache leader: what became of the last evictions for an operator.
    evicted: VecDeque<(SessionId, Connection)>,
    reconfiguration: Reconfiguration,
    digests: Digests,
    /// The size of the records applied during the synchronization, since the shards last got a version.
    unreleased_bytes: usize,
    /// The size of all records from this leader.
    received_bytes: u64,
    /// What the leader's snapshot must contain, if this member was a standalone server.
    standalone_data: Option<Outline>,
    /// The records that are not yet durable, kept for latency metrics. Each entry covers consecutive records with the
    /// same creation time, and holds `(last zxid, creation time, number of records)`.
    unacknowledged: VecDeque<(Zxid, WallTime, u64)>,
}

enum Phase {
    /// The learner is connecting to the leader and adopting the leader's history.
    Synchronizing {
        /// The kind of synchronization (DIFF, TRUNC or SNAP), for the log message.
        by: &'static str,
    },
    /// Serves clients.
    Serving {
        /// `Some` until this member is complete, which it is once its log is durable up to this zxid.
        complete_at: Option<Zxid>,
    },
}

/// Starting and ending the learner role.
impl Following {
    /// Starts following after an election.
    pub(crate) fn start(cx: &mut Context<'_>, options: zab::Options, leader: ServerId, is_observer: bool) -> Self {
        let (now, epochs) = (cx.now(), cx.disk.epochs());
        cx.common.pipeline_mut().sessions_mut().report_active(now);
        let (dial, pause) = (cx.carryover.next_dial_id(), cx.backoff.pause_before_dial(cx.options));
        let masters = if is_observer { masters::choose(cx, leader) } else { Vec::new() };
        Self {
            zab: Learner::new(options, now, is_observer, leader, epochs.accepted, epochs.current, cx.common.log_end()),
            phase: Phase::Synchronizing { by: "DIFF" },
            since: now,
            uplink: Uplink::connect(cx.common, dial, (leader, masters), pause, cx.options.packet_bytes_max()),
            detector: Detector::new(now),
            backlog: Backlog::new(cx.options.zab().queues.waiting),
            pending: ProposalQueue::default(),
            offered: None,
            forwarding: Forwarding::default(),
            evictions: Vec::new(),
            evicted: VecDeque::new(),
            reconfiguration: Reconfiguration::default(),
            digests: Digests::Enforced,
            unreleased_bytes: 0,
            received_bytes: 0,
            standalone_data: None,
            unacknowledged: VecDeque::new(),
        }
    }

    /// Starts serving clients. By now, the leader's initial history is durable on this server and on a quorum.
    fn serve(&mut self, cx: &mut Context<'_>, epoch: Epoch) {
        let complete_at = (cx.disk.pending_epochs().trust != Trust::Complete).then(|| self.zab.appended());
        let Phase::Synchronizing { by } = std::mem::replace(&mut self.phase, Phase::Serving { complete_at }) else {
            panic!("a learner starts serving once");
        };
        // Resume the digest checks, which were suspended when this server installed a fuzzy snapshot. Such a snapshot
        // may contain parts of later transactions, so the digests need not match at first. By UPTODATE, all of those
        // transactions have arrived.
        cx.common.pipeline_mut().end_fuzzy();
        cx.common.pipeline_mut().set_leaders_key_use(self.zab.leaders_key());
        reconfig_common::write_config_znode(cx);
        cx.common.offer_keeper_writes(self.zab.offers_keeper_writes());
        let kept_writes = cx.begin_serving(epoch, self.serving_state());
        self.zab.renew_lease(cx.now());
        if trust::current(cx) == Trust::Complete {
            self.zab.ack_up_to_date();
        }
        tracing::info!(
            target: "ensemble",
            epoch = epoch.0, zxid = %cx.common.published().zxid(), leader = self.zab.leader().0,
            observer = self.zab.is_observer(), synchronized_by = by, took_ms = cx.now().since(self.since).as_millis() as u64,
            "synchronized with the leader"
        );
        for (bodies, write) in kept_writes {
            self.forwarding.forward_write(cx.common, &mut self.zab, &bodies, write);
        }
        self.complete_if_durable(cx);
    }

    /// Makes this member complete once all records that the leader sent before UPTODATE are durable.
    fn complete_if_durable(&mut self, cx: &mut Context<'_>) {
        if let Phase::Serving { complete_at } = &mut self.phase
            && complete_at.take_if(|at| cx.common.log_durable() >= *at).is_some()
        {
            trust::enter(cx, Trust::Complete);
        }
    }

    /// Stops following the leader if a new configuration changes the leader or this server's role. Does nothing until
    /// that configuration has been saved.
    ///
    /// Also stops if the leader's history does not fit on the disk. The keepalives would otherwise keep a leader in
    /// office that has no quorum (L4). And it stops if its own disk hangs, or if a quorum suspects the leader.
    pub(crate) fn step_down_if_due(&mut self, cx: &mut Context<'_>) -> Step {
        let is_disk_full = cx.full_disk.is_step_down_due(cx.now(), self.since, cx.options);
        if is_disk_full && self.zab.phase() == LearnerPhase::SavingHistory {
            return Err(StepDown::because("no disk space for the leader's history"));
        }
        if self.is_serving() && cx.hanging_disk.is_lost() {
            return Err(StepDown::because("the log makes no progress; check for a hung or overloaded disk"));
        }
        if cx.disk.has_lost_files() && cx.disk.is_unloaded() {
            // The log may wait for the tree, which would never come.
            return Err(StepDown::because("data files were lost during the transfer of a snapshot"));
        }
        if self.reconfiguration.is_stepping_down() {
            self.reconfiguration.finish_if_saved(cx)?;
        }
        self.leave_if_silent(cx)
    }

    /// Call this when the log asks for a snapshot to replace an overwritten file. The log delays its acknowledgments
    /// until it has one, and the tree lacks the pending records. If the quorum needs this member, they never commit. So
    /// it stops following if nothing has committed since the last request. The next offer then applies them.
    pub(crate) fn step_down_if_snapshot_is_blocked(&mut self, common: &Common) -> Step {
        let applied = common.pipeline().view().zxid();
        if self.offered.replace(applied) == Some(applied) && !self.pending.is_empty() {
            return Err(StepDown::because("a data file was overwritten, and its uncommitted records must be saved"));
        }
        Ok(())
    }

    /// Reconnects to the same leader, without an election, and requests a snapshot. This is needed when the leader's
    /// records do not match the local history.
    ///
    /// This server skips the election, because it can safely request a snapshot only from the current leader. To
    /// request a snapshot, a follower hides its history from the leader. Such a follower does not count towards the
    /// quorum that establishes an epoch. The current leader has already established its epoch, so it no longer needs
    /// that quorum.
    ///
    /// But a newly elected leader may need this server for its quorum, for example if only two members are left. If
    /// this server hides its history, the new leader gets no quorum. If this server shows its history, synchronization
    /// fails again. These two failures would alternate forever (seed 452268 of the simulator).
    pub(crate) fn request_snapshot(&self, cx: &mut Context<'_>, why: &str) -> StepDown {
        cx.carryover.request_snapshot_from(self.zab.leader());
        StepDown::because(format!("{why}: requesting a snapshot"))
    }

    /// Whether the next leader's history will show all that this member's clients have missed. An Apache leader does not
    /// log the moves of sessions. The response to a `reconfig` needs a confirmation from this very leader.
    fn can_keep_connections(&self, cx: &Context<'_>) -> bool {
        let awaits_confirmation = self.reconfiguration.is_answer_open() || !cx.common.queue().is_empty();
        self.is_serving() && self.zab.supports_transfer() && !awaits_confirmation
    }

    /// Closes the kept connections if `action` shows that their requests cannot be decided from this leader's records.
    fn check_kept(&self, cx: &mut Context<'_>, action: &LearnerAction) {
        if cx.kept.is_none() || self.zab.relation().is_none() {
            return;
        }
        let why = match action {
            LearnerAction::Abandon { .. } => return,
            LearnerAction::ConfigurationActivated { designated: Some(_), .. } => "the ensemble is being reconfigured",
            _ if !self.zab.supports_transfer() => "the leader is an Apache server",
            _ if self.zab.relation() != Some(Relation::Shared) => "the leader's history is unverified",
            _ => return,
        };
        cx.close_kept(why);
    }

    /// Asks the leader to transfer its leadership to this member.
    pub(crate) fn claim_leadership(&mut self, cx: &Context<'_>) -> Result<(), TransferRefused> {
        if !self.zab.supports_transfer() {
            return Err(TransferRefused::ApacheLeader);
        }
        if !could_lead(cx) {
            return Err(TransferRefused::Unfit);
        }
        self.zab.claim_leadership();
        Ok(())
    }

    /// Stops following the leader. The log message reports the reason (`why`) and what the server does next (`next`).
    pub(crate) fn stop(mut self, cx: &mut Context<'_>, why: &str, next: &str) {
        let (followed_ms, leader) = (cx.now().since(self.since).as_millis() as u64, self.zab.leader().0);
        if cx.carryover.designated().is_some() {
            tracing::info!(target: "ensemble", why, leader, followed_ms, "stopped following the leader, {next}");
        } else {
            tracing::warn!(target: "ensemble", why, leader, followed_ms, "stopped following the leader, {next}");
        }
        if !self.is_serving() {
            cx.election.avoid(self.zab.leader(), Avoidance::Unfit, cx.now() + cx.backoff.count_failed_join(cx.options));
        } else if cx.now().since(self.detector.heard()) >= cx.options.zab().sync_timeout() {
            // All clients now reconnect, and some first wait a whole timeout for that leader. Apache's slower election
            // leaves them a moment after that, and so does this.
            cx.carryover.give_grace(cx.now() + cx.options.ticks(1));
        }
        cx.carryover.note_hold(cx.now() + self.zab.leaders_hold());
        let keeps_connections = self.can_keep_connections(cx);
        self.uplink.hang_up(cx.common);
        // The tree may have records that still wait for log space, because a quorum can commit without this server. So
        // either the log takes them, or the tree goes with them. None was acknowledged, so that is like a restart.
        // A member without a leader takes no snapshot, so no purge would make room for them.
        if !cx.common.space().room().takes_backlog(self.backlog.ungranted_bytes(cx.common)) && !cx.disk.has_lost_files()
        {
            return rebuild::drop_tree(cx);
        }
        self.backlog.append_all(cx.common);
        self.pending.truncate(cx.common.log_end());
        self.pending.iter().for_each(|proposals| cx.add_to_history(proposals.clone()));
        let logged: Vec<_> = self.pending.iter().flat_map(Proposals::shared_records).collect();
        if keeps_connections {
            *cx.kept = Some(Kept::begin(cx.common, self.zab.epoch(), logged, self.forwarding));
            return;
        }
        for (zxid, record) in logged {
            // A digest that differs here also differs after the next leader's first record, which handles it.
            if let Err(error) = catch_up(cx, &record) {
                panic!("transaction {zxid} was logged by this server and cannot be applied: {error}");
            }
        }
    }
}

/// Methods that only read the state of this role.
impl Following {
    pub(crate) const fn zab(&self) -> &Learner {
        &self.zab
    }

    pub(crate) const fn is_unlisted(&self) -> bool {
        self.zab.is_unlisted()
    }

    pub(crate) const fn is_serving(&self) -> bool {
        matches!(self.phase, Phase::Serving { .. })
    }

    pub(crate) const fn serving_state(&self) -> ServingState {
        match self.phase {
            Phase::Synchronizing { .. } => ServingState::Looking,
            Phase::Serving { .. } if self.zab.is_observer() => ServingState::Observing,
            Phase::Serving { .. } => ServingState::Following,
        }
    }

    /// The bytes of the records that wait for log space.
    pub(crate) fn backlog_bytes(&self) -> u64 {
        self.backlog.queued_bytes()
    }

    /// Whether more records wait for the disk than the leader lets a follower of its quorum lag.
    pub(crate) fn has_long_backlog(&self, cx: &Context<'_>) -> bool {
        self.backlog.unwritten_bytes() > cx.options.zab().queues.assured as u64
    }

    /// The time at which this learner's lease from the leader expires. `None` if the learner is not serving clients.
    pub(crate) fn lease(&self) -> Option<Instant> {
        self.is_serving().then(|| self.zab.serves_until())
    }

    pub(crate) fn timer(&self) -> Option<Instant> {
        self.zab.timer().into_iter().chain(self.uplink.timer()).chain(self.detector.timer()).min()
    }

    /// Whether this session has requests that wait for the leader.
    pub(crate) fn has_pending_requests(&self, session: SessionId) -> bool {
        self.forwarding.has_pending_requests(session)
    }

    /// Whether records wait for the log's next segment.
    pub(crate) fn waits_for_log_space(&self) -> bool {
        self.backlog.queued_len() > 0
    }

    /// How long to pause between reads from the leader's connection, to apply back-pressure.
    pub(crate) fn read_pause(&self, tree: TreeState) -> Duration {
        if self.zab.is_near_limit() {
            LONG_READ_PAUSE
        } else if self.zab.is_full() || tree == TreeState::Freeing {
            STEP_READ_PAUSE
        } else if self.backlog.is_far_behind() {
            SLOW_READ_PAUSE
        } else {
            Duration::ZERO
        }
    }
}

/// Event handlers.
impl Following {
    pub(crate) fn tick(&mut self, common: &mut Common) {
        self.uplink.tick(common, self.zab.leader());
        self.zab.tick(common.now().instant);
        if self.is_serving() {
            forwarding::upgrade_sessions(common, &mut self.zab);
        }
    }

    /// Handles an event of the current connection to the leader. Ignores other events, such as late ones from earlier
    /// connections.
    pub(crate) fn handle_leader_event(&mut self, cx: &mut Context<'_>, event: Event) -> Step {
        match event {
            Event::LeaderConnected(dial) if self.uplink.is(dial) => self.zab.connected(cx.now()),
            Event::LeaderLost(dial) if self.uplink.is(dial) => self.zab.closed(),
            Event::LeaderBytes(dial, bytes) if self.uplink.is(dial) => {
                self.uplink.receive(&bytes);
                // A ping is no sign of life, because a leader that hears nobody still sends them.
                let mut is_alive = bytes.len() >= PINGS_LEN_MAX;
                while let Some(kind) = self.uplink.deliver_next(&mut self.zab, cx.common)? {
                    is_alive |= kind != PacketType::PING;
                    self.drive(cx)?;
                }
                if is_alive {
                    self.detector.note_sign_of_life(cx.now());
                }
                if self.is_serving() {
                    cx.common.offer_keeper_writes(self.zab.offers_keeper_writes());
                }
            }
            _ => {}
        }
        Ok(())
    }

    pub(crate) fn handle_request(&mut self, common: &mut Common, bodies: &Arc<Vec<u8>>, request: ClientRequest) {
        let now = common.now().instant;
        self.detector.note_request(now);
        match request {
            _ if !self.is_serving() => common.disconnect(request.connection(), CloseReason::NoLeader),
            ClientRequest::Connect(connect) => {
                if !clients::close_if_ahead(common, &connect, Zxid::new(self.zab.epoch(), 0)) {
                    common.meter_mut().record_forwarded(now, connect.enqueued_at);
                    self.forwarding.forward_connect(common, &mut self.zab, &connect);
                }
            }
            ClientRequest::Write(write) => {
                common.meter_mut().record_forwarded(now, write.enqueued_at);
                self.forwarding.forward_write(common, &mut self.zab, bodies, write);
            }
        }
    }

    pub(crate) fn handle_durable(&mut self, cx: &mut Context<'_>, through: Zxid) {
        let now = cx.common.now();
        while let Some((_, created_at, count)) = self.unacknowledged.pop_front_if(|(last, ..)| *last <= through) {
            cx.common.meter_mut().record_remote(Latency::Acknowledged, now.wall, created_at, count);
        }
        self.zab.durable(through);
        self.complete_if_durable(cx);
    }

    /// Appends as many waiting records as fit into the log. Call this after the log has reported its free space.
    /// Returns whether any still wait.
    pub(crate) fn append_backlog(&mut self, common: &mut Common) -> bool {
        self.backlog.append_backlog(common);
        self.backlog.queued_len() > 0
    }

    pub(crate) fn handle_epochs_saved(&mut self, cx: &Context<'_>) {
        let epochs = cx.disk.epochs();
        if self.is_serving() && trust::current(cx) == Trust::Complete {
            self.zab.ack_up_to_date();
        }
        if cx.disk.is_idle() {
            self.zab.epochs_saved(cx.now(), epochs.accepted, epochs.current);
        }
    }

    pub(crate) fn handle_truncated(&mut self, now: Instant, end: Zxid) {
        self.zab.truncated(now, end);
    }

    pub(crate) fn handle_installed(&mut self, now: Instant, zxid: Zxid) {
        self.zab.snapshot_installed(now, zxid);
    }

    /// Resumes the work that was waiting for the configurations to be saved.
    pub(crate) fn handle_configurations_saved(&mut self, cx: &mut Context<'_>) -> Step {
        self.zab.configuration_saved(cx.now());
        self.reconfiguration.finish_if_saved(cx)
    }

    /// Closes the open batch and queues it for publishing. The batch holds responses and applied transactions. It has
    /// no log records, because a learner passes its records to the log separately.
    pub(crate) fn submit_batch(&mut self, common: &mut Common, configurations: &ConfigurationStore) {
        let awaits_configuration = self.reconfiguration.take_open_answer(configurations);
        common.submit_batch(SubmitOptions::new(self.is_serving()).awaiting_configuration(awaits_configuration));
    }

    /// Flushes the buffered packets to the leader and the buffered records to the log.
    pub(crate) fn flush(&mut self, common: &mut Common) -> Step {
        common.space_mut().set_quorum_full(self.zab.is_quorum_full());
        self.uplink.flush(common);
        if self.backlog.flush(common, self.is_serving()) {
            Ok(())
        } else {
            Err(StepDown::because("replication backlog too large: local disk is full or too slow"))
        }
    }
}

/// The methods that perform the ZAB learner's actions.
impl Following {
    /// Performs all actions that the ZAB learner has queued.
    pub(crate) fn drive(&mut self, cx: &mut Context<'_>) -> Step {
        if self.is_serving() {
            self.zab.report_room(self.backlog.disk_room(cx.common));
        }
        self.finish_evictions(cx.common);
        while let Some(action) = self.zab.poll() {
            self.check_kept(cx, &action);
            self.perform(cx, action)?;
        }
        Ok(())
    }

    fn perform(&mut self, cx: &mut Context<'_>, action: LearnerAction) -> Step {
        match action {
            LearnerAction::SaveEpochs { accepted, current } => self.save_epochs(cx, accepted, current),
            LearnerAction::Send(packet) => self.uplink.send(&packet),
            LearnerAction::SendRun(run) => self.uplink.send_run(&run),
            LearnerAction::Append(proposals) => {
                proposals.records().for_each(|(zxid, record)| self.backlog.push(cx.common, zxid, record));
                self.measure_proposed(cx.common, &proposals);
                self.received_bytes += proposals.record_bytes() as u64;
                self.pending.push(proposals);
                self.leave_if_outgrown(cx)?;
            }
            LearnerAction::Commit(through) => self.apply_committed(cx, through)?,
            LearnerAction::ConfigurationSeen { text, is_awaited } => {
                reconfig::handle_proposed(&mut self.zab, cx, &text, is_awaited)?;
            }
            LearnerAction::ConfigurationActivated { text, designated } => self.activate(cx, &text, designated)?,
            LearnerAction::Truncate { .. }
            | LearnerAction::ReceiveSnapshot { .. }
            | LearnerAction::InstallSnapshot { .. }
                if cx.disk.has_lost_files() =>
            {
                return Err(StepDown::because("lost data files must be restored before the log can change"));
            }
            LearnerAction::Truncate { to } => {
                self.note_synchronization("TRUNC");
                rebuild::truncate(cx, to);
            }
            LearnerAction::ReceiveSnapshot { zxid, format } => self.receive_snapshot(cx, zxid, format),
            LearnerAction::InstallSnapshot { zxid } => self.install_received(cx, zxid)?,
            LearnerAction::Serving { epoch } if cx.kept.as_ref().is_some_and(|kept| !kept.is_decided_by(epoch)) => {
                // The answer follows the commit of every write that this leader got on the former link.
                self.forwarding.send_own_sync(&mut self.zab, SessionId::NONE);
            }
            LearnerAction::Serving { epoch } => self.serve(cx, epoch),
            LearnerAction::SyncDone if !self.is_serving() => {
                self.forwarding.answer_sync(cx.common);
                self.serve(cx, self.zab.epoch());
            }
            LearnerAction::SyncDone => {
                if self.forwarding.answer_sync(cx.common) {
                    self.reconfiguration.end_quorum_wait(cx)?;
                }
            }
            LearnerAction::HandoverConfirmed => self.reconfiguration.end_handover_wait(cx)?,
            LearnerAction::Canvassed { preferred } => {
                self.zab.answer_canvass(could_lead(cx) && preferred.is_none_or(|next| agrees_to_preferred(cx, next)));
            }
            LearnerAction::Unlisted => advice::log_unlisted(self.zab.leader()),
            LearnerAction::Evict(session) => self.evict(cx.common, session, AfterEviction::Confirmation),
            LearnerAction::Successor(successor, motive) => {
                cx.note_transfer(successor, motive);
                cx.carryover.designate(Some(successor).filter(|successor| !cx.election.is_unreachable(*successor)));
                return Err(StepDown::because("the leadership was transferred"));
            }
            LearnerAction::Revalidated { session, valid } => {
                self.forwarding.handle_revalidated(cx.common, &mut self.zab, session, valid);
            }
            LearnerAction::SessionMoved { session } => self.forwarding.handle_moved(cx.common, session),
            LearnerAction::TouchesWanted => self.zab.touches(&cx.common.pipeline_mut().take_touched()),
            LearnerAction::Abandon { why, want_snapshot: true } => return Err(self.request_snapshot(cx, &why)),
            LearnerAction::Abandon { why, .. } if self.zab.relation() == Some(Relation::Diverged) => {
                return Err(self.decline(cx, why));
            }
            LearnerAction::Abandon { why, .. } => return Err(StepDown::because(why)),
        }
        Ok(())
    }

    /// Whether this member is taking a snapshot, or could. It takes none while it synchronizes, and finishes none that is
    /// ahead of its log.
    pub(crate) fn can_snapshot(&self, common: &Common) -> bool {
        let zxid = common.snapshots().running().or_else(|| self.is_serving().then(|| common.pipeline().view().zxid()));
        zxid.is_some_and(|zxid| zxid <= common.log_end() || self.backlog.ungranted_bytes(common) == 0)
    }

    /// Asks for the leader's snapshot if the volume has no room for the records that this member must log before it can
    /// take one of its own.
    pub(crate) fn leave_if_outgrown(&self, cx: &mut Context<'_>) -> Step {
        let (space, ungranted) = (cx.common.space(), self.backlog.ungranted_bytes(cx.common));
        // On a full disk, the records that are logged already are no reason to leave.
        let is_exact = self.is_serving() || space.is_disk_full();
        let missed = if is_exact { ungranted } else { self.received_bytes };
        if space.room().prefers_snapshot(missed) && !self.can_snapshot(cx.common) && cx.disk.is_idle() {
            return Err(self.request_snapshot(cx, "the volume has too little room for the missed writes"));
        }
        Ok(())
    }

    /// An Apache observer master answers from its own data, which may lag behind this observer's. That proves nothing.
    fn decline(&self, cx: &mut Context<'_>, why: String) -> StepDown {
        if self.uplink.leads_to_master() && self.zab.has_apache_leader() {
            return StepDown::because("the observer master is behind this observer");
        }
        divergence::decline(&self.zab, cx, why)
    }

    fn save_epochs(&self, cx: &mut Context<'_>, accepted: Option<Epoch>, current: Option<Epoch>) {
        if accepted.is_some() && self.zab.trust() == Trust::Recovering {
            trust::note_history(cx);
        }
        let lineage = Some(self.zab.lineage().clone());
        let voters = current.and_then(|_| cx.configurations.saved_voters());
        cx.disk.save_epochs(cx.common, EpochChange { accepted, current, lineage, voters, ..EpochChange::default() });
        // Our leaders forget a learner's acknowledgments when it reconnects, so the committed history is enough.
        if current == Some(self.zab.epoch()) && !self.zab.has_apache_leader() && trust::current(cx) > Trust::Empty {
            trust::enter(cx, Trust::Complete);
        }
    }

    const fn note_synchronization(&mut self, kind: &'static str) {
        if let Phase::Synchronizing { by } = &mut self.phase {
            *by = kind;
        }
    }

    /// Records the latency of proposals that have just arrived. Does nothing on an observer, which receives only
    /// committed transactions.
    fn measure_proposed(&mut self, common: &mut Common, proposals: &Proposals) {
        if self.serving_state() != ServingState::Following {
            return;
        }
        let now = common.now().wall;
        common.count(Counter::ProposalsReceived, proposals.count() as u64);
        for (last, created_at, count) in by_creation_time(proposals) {
            common.meter_mut().record_remote(Latency::Proposed, now, created_at, count);
            self.unacknowledged.push_back((last, created_at, count));
        }
    }

    fn receive_snapshot(&mut self, cx: &mut Context<'_>, zxid: Zxid, format: SnapFormat) {
        self.note_synchronization("SNAP");
        // The votes may have been too old to show the history. The first leader of an ensemble starts at (1, 0).
        if zxid > Zxid::ZERO && zxid != Zxid::new(Epoch(1), 0) {
            trust::note_history(cx);
        }
        self.standalone_data = divergence::standalone_data(&self.zab, cx);
        rebuild::drop_tree(cx);
        let options = *cx.common.pipeline().tree().options();
        let log_id = cx.options.random(cx.common.now());
        self.uplink.begin_snapshot((StateReader::new(format, zxid, log_id, options, Limits::default()), log_id));
    }

    /// Installs the leader's snapshot once all of it has arrived. Fails if the snapshot is invalid, or if installing it
    /// would destroy data that this server must not lose.
    fn install_received(&mut self, cx: &mut Context<'_>, zxid: Zxid) -> Step {
        let (received, log_id) = self.uplink.take_snapshot().expect("a snapshot is received before it is installed");
        let (tree, sessions) =
            received.finish().map_err(|error| StepDown::because(format!("invalid snapshot from leader: {error}")))?;
        if let Some(own) = self.standalone_data.take() {
            divergence::check_standalone_data(&self.zab, cx, &own, &tree)?;
        }
        if cx.carryover.set_wrong_tree(false) {
            self.digests = Digests::Excused;
        }
        let is_foreign = self.digests == Digests::Excused || self.zab.relation() == Some(Relation::Unverified);
        rebuild::install_snapshot(
            cx,
            (zxid, log_id),
            Reloaded { tree, sessions },
            is_foreign,
            self.zab.has_apache_leader(),
        );
        Ok(())
    }

    /// Applies the pending proposals, up to and including the one with zxid `through`.
    fn apply_committed(&mut self, cx: &mut Context<'_>, through: Zxid) -> Step {
        cx.apply_log();
        while let Some(oldest) = self.pending.front().filter(|oldest| oldest.first() <= through).cloned() {
            let (tried, result) = self.apply_until_failure(cx, &oldest, through);
            // After a failure, the records that were not tried must still be pending.
            let applied = self.pending.pop_through(tried).expect("the first record was tried");
            if self.is_serving() {
                let now = cx.common.now().wall;
                by_creation_time(&applied)
                    .for_each(|(_, time, count)| cx.common.meter_mut().count_followed(now, time, count));
            }
            cx.add_to_history(applied);
            result?;
        }
        Ok(())
    }

    /// Applies the records up to `through`. Also returns the last zxid that it tried, or `through`.
    fn apply_until_failure(&mut self, cx: &mut Context<'_>, proposals: &Proposals, through: Zxid) -> (Zxid, Step) {
        let mut records = proposals.records().take_while(|(zxid, _)| *zxid <= through);
        while records.clone().next().is_some() {
            cx.common.pipeline().view().prefetch_records(records.clone().map(|(_, record)| record));
            for (zxid, record) in records.by_ref().take(AHEAD_MAX) {
                if let Err(step_down) = self.apply(cx, zxid, record) {
                    return (zxid, Err(step_down));
                }
            }
        }
        (through, Ok(()))
    }

    fn apply(&mut self, cx: &mut Context<'_>, zxid: Zxid, record: &[u8]) -> Step {
        let applied = match self.phase {
            Phase::Synchronizing { .. } => {
                self.release_if_due(cx, record.len());
                catch_up(cx, record)
            }
            Phase::Serving { .. } => self.apply_and_answer(cx.common, record),
        };
        let mismatch = applied.map_err(|error| {
            StepDown::because(format!("transaction {zxid} of the leader cannot be applied: {error}"))
        })?;
        self.digests.check(&self.zab, cx, mismatch)
    }

    fn release_if_due(&mut self, cx: &mut Context<'_>, record_len: usize) {
        self.unreleased_bytes += record_len;
        let can_wait = cx.kept.is_some() && cx.common.pipeline().headroom() > 0;
        if self.unreleased_bytes > if can_wait { KEPT_RELEASE_AFTER_BYTES } else { RELEASE_AFTER_BYTES } {
            self.unreleased_bytes = 0;
            cx.close_kept("this member is far behind");
            rebuild::release_old_versions(cx);
        }
    }

    /// Applies a record to the newest state, and queues its responses and watch events.
    fn apply_and_answer(&mut self, common: &mut Common, record: &[u8]) -> Result<Option<DigestMismatch>, FollowError> {
        let outcome = self.forwarding.apply(common, record)?;
        if let Some(session) = outcome.reconfigured_by() {
            self.reconfiguration.note_answer(session);
        }
        Ok(outcome.mismatch())
    }

    /// Activates a configuration on the leader's instruction.
    fn activate(&mut self, cx: &mut Context<'_>, text: &[u8], designated: Option<ServerId>) -> Step {
        let Some(membership) = reconfig_common::parse(text) else { return Ok(()) };
        let membership = cx.configurations.with_known_hosts(membership);
        reconfig::log_if_older(cx, &membership);
        let before = cx.configurations.activate(cx.common, cx.election, &membership);
        let leader = self.zab.leader();
        let has_moved =
            before.as_ref().is_some_and(|before| !reconfig_common::is_same_leader(leader, before, &membership));
        // For our leaders, a new address is a handover to themselves.
        let is_handover =
            designated.is_some_and(|next| next != leader || has_moved && self.zab.supports_handover_ack());
        if is_handover {
            self.reconfiguration.begin_handover_wait(&mut self.zab, cx);
        } else if let Some(session) = self.reconfiguration.begin_quorum_wait() {
            self.forwarding.send_own_sync(&mut self.zab, session);
        }
        if before.is_none() {
            return Ok(());
        }
        // A server that is missing from the configuration keeps following as a non-voting follower, not as an observer.
        let observes = membership.members.get(&cx.options.my_id()).is_some_and(|member| !member.is_participant());
        let is_same_leader = designated.map_or(!has_moved, |next| next == leader);
        if is_same_leader && observes == self.zab.is_observer() {
            if has_moved {
                // The leader will disconnect soon, and then lead at its new address without an election.
                cx.carryover.designate(designated);
            }
            return Ok(());
        }
        cx.carryover.designate(designated);
        let step_down = StepDown::because("the ensemble was reconfigured: new leader or new role");
        if designated.is_none() {
            // `designated` is `None` only for a configuration that arrived during synchronization. This server has no
            // clients to answer yet, so it can step down at once.
            return Err(step_down);
        }
        // Before stepping down, try to answer the client that requested the reconfiguration.
        if !cx.common.open().is_empty() {
            self.submit_batch(cx.common, cx.configurations);
        }
        self.reconfiguration.step_down_when_saved(cx, step_down)
    }
}

fn could_lead(cx: &Context<'_>) -> bool {
    let (active, my_id) = (cx.configurations.active(), cx.options.my_id());
    let has_vote = active.is_participant(my_id) && active.weight(my_id) != 0;
    let has_disk = !cx.common.space().is_disk_full() && !cx.disk.has_lost_files() && !cx.hanging_disk.is_slow();
    has_vote && has_disk && trust::current(cx) == Trust::Complete
}

/// A server that does not prefer itself would pass the leadership on again.
fn agrees_to_preferred(cx: &Context<'_>, next: ServerId) -> bool {
    if next == cx.options.my_id() {
        cx.options.preferred_leaders().contains(&next) && cx.election.can_reach_quorum()
    } else {
        !cx.election.is_unreachable(next)
    }
}

/// Applies a record while this server does not serve. Only kept connections need responses and watch events.
fn catch_up(cx: &mut Context<'_>, record: &[u8]) -> Result<Option<DigestMismatch>, FollowError> {
    let now = cx.now();
    match cx.kept {
        Some(kept) => kept.apply(cx.common, record),
        None => Ok(cx.common.pipeline_mut().follow(now, record, &mut Vec::new())?.mismatch),
    }
}

/// Groups consecutive records that the leader has created in the same millisecond. Returns the last zxid of each group, that
/// time, and the number of records.
fn by_creation_time(proposals: &Proposals) -> impl Iterator<Item = (Zxid, WallTime, u64)> {
    let mut headers =
        proposals.records().filter_map(|(_, record)| TxnHeader::decode(&mut Reader::new(record)).ok()).peekable();
    std::iter::from_fn(move || {
        let first = headers.next()?;
        let more = std::iter::from_fn(|| headers.next_if(|header| header.time == first.time)).count();
        Some((Zxid(first.zxid.0 + more as i64), first.time, more as u64 + 1))
    })
}

#[cfg(test)]
impl Following {
    /// The number and total size of the batches that wait for log space.
    pub(crate) fn backlog_size(&self) -> (usize, u64) {
        (self.backlog.queued_len(), self.backlog.queued_bytes())
    }
}
