//! The replica's public interface. It handles one event at a time and queues the resulting actions.

use std::sync::Arc;
use std::time::Duration;

use super::common::{ClientRequest, Common};
use super::event::{Action, Event, LearnerRank, LinkId, Now, Options};
use super::member::{EnsembleOptions, Member};
use super::memory::{Memory, MemoryReport};
use super::message::{Condition, QueryKind, ReplicaReport, ServingState, ShardBatch, ShardItem, WorkDone};
use super::queries;
use super::session_end::{NotEnded, SessionEnd};
use super::standalone::Standalone;
use super::ticks::Ticks;
use super::transfer::{Transfer, TransferRefused};
use crate::ids::{SessionId, Zxid};
use crate::metrics::Metrics;
use crate::pipeline::Pipeline;
use crate::storage::archive::Committed;
use crate::storage::engine::Report;
use crate::storage::epochs::Epochs;
use crate::storage::snapshot::Growth;
use crate::time::Instant;
use crate::tree::{AHEAD_MAX, Defragmentation, Version};
use crate::wire::trust::Trust;
use crate::zab::{History, LearnerStatus};

/// The state machine of one server. See the `replica` module documentation.
pub struct Replica {
    common: Common,
    mode: Mode,
    memory: Memory,
    ticks: Ticks,
    drain_timeout: Duration,
    shutdown: Shutdown,
}

/// The progress of a clean shutdown.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Shutdown {
    NotRequested,
    /// A leader passes its leadership on, within about two ticks.
    Transferring,
    /// The replica finishes the accepted requests, but stops at this time in any case. It ignores ticks and new requests.
    Draining(Instant),
    Done,
}

/// Whether the server is standalone or an ensemble member. This cannot change after startup.
enum Mode {
    Standalone(Box<Standalone>),
    Member(Box<Member>),
}

impl Replica {
    /// Creates a standalone server from the recovered `pipeline`. The shards get their initial version from
    /// [`Replica::published_version`].
    pub fn new(options: Options, pipeline: Pipeline, now: Now) -> Self {
        Self::with(&options, Common::new(&options, pipeline, now), Mode::Standalone(Box::default()))
    }

    /// Creates an ensemble member from the recovered `pipeline`, with the last log records in `history`. It serves no
    /// clients until a leader is elected.
    pub fn join(
        options: Options,
        ensemble: EnsembleOptions,
        pipeline: Pipeline,
        epochs: Epochs,
        history: History,
        now: Now,
    ) -> Self {
        let mut common = Common::new(&options, pipeline, now);
        let member = Member::join(&mut common, ensemble, options.seed, epochs, history);
        Self::with(&options, common, Mode::Member(Box::new(member)))
    }

    fn with(options: &Options, common: Common, mode: Mode) -> Self {
        let ticks = Ticks::new(options, matches!(mode, Mode::Member(_)), common.now().instant);
        let (drain_timeout, shutdown) = (options.drain_timeout, Shutdown::NotRequested);
        Self { common, mode, memory: Memory::default(), ticks, drain_timeout, shutdown }
    }

    /// Handles one event. The caller must then poll the actions.
    pub fn handle(&mut self, now: Now, event: Event) {
        self.common.set_now(now);
        if matches!(event, Event::Tick) {
            self.ticks.note(now.instant);
            if self.ignores_ticks() {
                return;
            }
        }
        let may_be_due = matches!(event, Event::Tick | Event::Log(Report::Room(_) | Report::SnapshotDone(_)));
        match event {
            Event::Shard(batch) => self.handle_shard(batch),
            Event::Log(Report::SnapshotDone(done)) => self.common.handle_snapshot_ended(Some(done)),
            Event::Log(Report::SnapshotFailed { .. }) => self.common.handle_snapshot_ended(None),
            Event::Log(Report::AtDiskLimit) => self.common.snapshots_mut().note_disk_limit(now.instant),
            Event::Log(Report::SnapshotNeeded) => self.offer_snapshot(now),
            Event::Tick => self.tick(),
            Event::Stop => {
                // A server that does not lead, or has no successor, just stops.
                let _ = self.transfer(now, Transfer::Leave);
                self.shutdown = Shutdown::Transferring;
            }
            event => match &mut self.mode {
                Mode::Standalone(standalone) => standalone.handle(&mut self.common, event),
                Mode::Member(member) => member.handle(&mut self.common, event),
            },
        }
        if let Mode::Member(member) = &mut self.mode {
            member.drive(&mut self.common);
        }
        if may_be_due && self.serves_commits() {
            self.common.snapshot_if_due();
        }
    }

    /// Hands the collected writes to the log as one batch. The batch may be held back, for example while the previous
    /// batch is still being written. Call this after handling all available events, so that writes that arrived
    /// together are committed together.
    pub fn end_turn(&mut self, now: Now) {
        self.common.set_now(now);
        match &mut self.mode {
            Mode::Standalone(standalone) => standalone.end_turn(&mut self.common),
            Mode::Member(member) => member.end_turn(&mut self.common),
        }
        self.advance_shutdown(now);
    }

    fn advance_shutdown(&mut self, now: Now) {
        if self.shutdown == Shutdown::Transferring && !self.is_transferring() {
            self.shutdown = Shutdown::Draining(now.instant + self.drain_timeout);
        }
        if matches!(self.shutdown, Shutdown::Draining(deadline) if self.is_drained() || now.instant >= deadline) {
            self.shutdown = Shutdown::Done;
            self.prepare_to_stop(now);
        }
    }

    /// Whether the shutdown that [`Event::Stop`] began has ended. Perform the remaining actions, and close the log.
    pub fn has_stopped(&self) -> bool {
        self.shutdown == Shutdown::Done
    }

    /// Begins a transfer of the leadership. It ends or fails within about two ticks. Call [`Self::end_turn`] next.
    ///
    /// # Errors
    /// If the transfer cannot succeed. The server then goes on as before.
    pub fn transfer(&mut self, now: Now, transfer: Transfer) -> Result<(), TransferRefused> {
        self.common.set_now(now);
        match &mut self.mode {
            Mode::Standalone(_) => Err(TransferRefused::Standalone),
            Mode::Member(member) => member.transfer(&mut self.common, transfer),
        }
    }

    /// Works on an operator's request to end a session. Call this before and after each [`Self::end_turn`], until it returns
    /// a result. On success, that is the number of the session's ephemeral znodes.
    pub fn advance_session_end(&mut self, now: Now, end: &mut SessionEnd) -> Option<Result<usize, NotEnded>> {
        self.common.set_now(now);
        let is_serving = !self.serving_state().is_leaderless();
        end.advance(&mut self.common, is_serving, |common, session| match &mut self.mode {
            Mode::Standalone(standalone) => {
                standalone.end_session(common, session);
                Ok(())
            }
            Mode::Member(member) => member.end_session(common, session),
        })
    }

    /// With less free memory than this, the allocator should return its free pages at once.
    pub fn release_margin(&self, limit: u64) -> u64 {
        super::memory::release_margin(self.common.pipeline().options(), limit)
    }

    /// Whether the session exists. `None` if this server cannot know, because it has no leader or sessions can be local.
    pub fn has_session(&self, session: SessionId) -> Option<bool> {
        let pipeline = self.common.pipeline();
        let exists = pipeline.is_local(session) || pipeline.sessions().timeout_ms(session).is_some();
        let may_be_elsewhere = self.serving_state().is_leaderless() || pipeline.creates_local_sessions();
        (exists || !may_be_elsewhere).then_some(exists)
    }

    /// Whether this server leads, and is passing its leadership on.
    pub fn is_transferring(&self) -> bool {
        self.member().is_some_and(Member::is_transferring)
    }

    /// The number of elections that this server has begun. Accepting a named successor is none.
    pub fn elections(&self) -> u64 {
        self.member().map_or(0, Member::elections)
    }

    /// The last step of a clean shutdown. A closing log cannot ask for the state any more.
    pub fn prepare_to_stop(&mut self, now: Now) {
        self.offer_snapshot(now);
        if let Mode::Member(member) = &mut self.mode {
            member.prepare_to_stop(&mut self.common);
        }
    }

    /// Logs that this process has not run for at least `length`. Call it before the events that have piled up, so that
    /// the cause precedes its effects.
    pub fn note_pause(&mut self, now: Now, length: Duration) {
        tracing::warn!(
            target: "server",
            paused_ms = length.as_millis() as u64,
            "this process was paused; check for a frozen machine or container, a lack of CPU time, or swapping"
        );
        self.common.schedule_mut().note_pause(now.instant, length);
    }

    /// Gives the log the newest state, which it saves only if another program has overwritten one of its files.
    pub(super) fn offer_snapshot(&mut self, now: Now) {
        self.common.set_now(now);
        match &mut self.mode {
            Mode::Standalone(standalone) => standalone.offer_snapshot(&mut self.common),
            Mode::Member(member) => member.offer_snapshot(&mut self.common),
        }
    }

    /// Whether requests may wait for a later turn. A tick must see all heartbeats, and a shutdown all accepted writes. A
    /// learner only passes requests on.
    pub(super) fn takes_portions(&self, now: Instant) -> bool {
        self.creates_transactions() && self.shutdown == Shutdown::NotRequested && now < self.next_tick()
    }

    fn creates_transactions(&self) -> bool {
        matches!(self.serving_state(), ServingState::Standalone | ServingState::Leading)
    }

    fn ignores_ticks(&self) -> bool {
        matches!(self.shutdown, Shutdown::Draining(_)) || self.ticks.is_quiet(self.common.now().instant)
    }

    fn tick(&mut self) {
        let (now, tick) = (self.common.now().instant, self.common.pipeline().sessions().tick());
        self.common.schedule_mut().note_tick(now, tick);
        match &mut self.mode {
            Mode::Standalone(standalone) => standalone.tick(&mut self.common),
            Mode::Member(member) => member.tick(&mut self.common),
        }
    }

    fn handle_shard(&mut self, batch: ShardBatch) {
        let bodies = Arc::new(batch.bodies);
        let mut items = batch.items.into_iter();
        for number in 0..items.len() {
            if number.is_multiple_of(AHEAD_MAX) {
                self.prefetch(&bodies, items.as_slice());
            }
            match items.next().expect("the items were counted") {
                // Busy clients would keep the shutdown waiting until its deadline, and leave writes without a response.
                ShardItem::Connect(_) | ShardItem::Write(_) if matches!(self.shutdown, Shutdown::Draining(_)) => {}
                ShardItem::Connect(connect) => self.handle_request(&bodies, ClientRequest::Connect(connect)),
                ShardItem::Write(write) => self.handle_request(&bodies, ClientRequest::Write(write)),
                // Unlike the requests above, reports of client activity never wait for the log. A slow disk
                // therefore cannot make sessions expire.
                ShardItem::Heartbeat { connection, session, at } => match &self.mode {
                    Mode::Standalone(standalone) => standalone.touch(&mut self.common, connection, session, at),
                    Mode::Member(member) => member.touch(&mut self.common, connection, session, at),
                },
                ShardItem::Evicted { connection, was_open } => {
                    if let (Some(session), Mode::Member(member)) =
                        (self.common.note_evicted(connection), &mut self.mode)
                    {
                        member.note_evicted(session, was_open);
                    }
                }
                ShardItem::Resuming { session, password, timeout_ms, since } => {
                    let now = self.common.now().instant;
                    self.common.pipeline_mut().touch_resuming(session, &password, timeout_ms, since, now);
                }
            }
        }
    }

    /// Prefetches for the next writes, unless this server only forwards them.
    fn prefetch(&self, bodies: &[u8], items: &[ShardItem]) {
        if self.creates_transactions() {
            self.common.pipeline().view().prefetch_writes(items.iter().take(AHEAD_MAX).filter_map(|item| match item {
                ShardItem::Write(write) => Some((write.op, &bodies[write.body.clone()])),
                _ => None,
            }));
        }
    }

    fn handle_request(&mut self, bodies: &Arc<Vec<u8>>, request: ClientRequest) {
        match &mut self.mode {
            Mode::Standalone(standalone) => standalone.handle_request(&mut self.common, bodies, request),
            Mode::Member(member) => member.handle_request(&mut self.common, bodies, request),
        }
    }

    /// Reports the replica's state, and then performs the query's action, if it has one. Call [`Self::end_turn`] next.
    pub fn query(&mut self, now: Now, kind: QueryKind) -> ReplicaReport {
        self.common.set_now(now);
        let mut report = self.report(kind);
        match kind {
            QueryKind::Transfer(transfer) => report.transfer_refused = self.transfer(now, transfer).err(),
            QueryKind::ResetStats => queries::reset(&mut self.common),
            // The server may have stopped serving since the command arrived.
            QueryKind::Snapshot if self.serves_commits() => self.common.snapshot_now(),
            _ => {}
        }
        report
    }

    pub(super) fn report(&self, kind: QueryKind) -> ReplicaReport {
        let ensemble = self.member().map(|member| member.report(&self.common));
        ReplicaReport { ensemble, ..queries::report(&self.common, kind) }
    }

    /// The state that health checks need.
    pub fn condition(&self) -> Condition {
        Condition {
            ensemble: self.member().map(|member| member.report(&self.common)),
            synced_voters: self.member().and_then(Member::synced_voters),
            is_disk_full: self.common.space().is_disk_full(),
            is_log_exhausted: self.common.space().is_exhausted(),
            is_quorum_full: self.common.space().is_quorum_full(),
            is_log_hanging: self.member().is_some_and(Member::is_log_hanging),
            is_memory_low: self.common.pipeline().refuses_growth(),
            tree_bytes: self.common.pipeline().view().approximate_memory(),
            memory_quota: self.common.pipeline().memory_quota(),
        }
    }

    /// Takes the next action for the caller to perform, if there is one.
    pub fn poll_action(&mut self) -> Option<Action> {
        match &mut self.mode {
            Mode::Standalone(_) => self.common.poll_action(),
            Mode::Member(member) => member.poll_action(&mut self.common),
        }
    }

    /// When the replica needs the next [`Event::Tick`].
    pub fn next_tick(&self) -> Instant {
        self.next_timer().into_iter().fold(self.ticks.next(), Instant::min)
    }

    /// The longest time between two ticks.
    pub const fn tick_interval(&self) -> Duration {
        self.ticks.interval()
    }

    /// A timer that only a tick handles would stay overdue while ticks are ignored, and the caller would spin.
    pub(super) fn next_timer(&self) -> Option<Instant> {
        let (of_turn, of_tick) = match &self.mode {
            Mode::Standalone(standalone) => (standalone.timer(), None),
            Mode::Member(member) => (None, member.timer(&self.common)),
        };
        let of_ticks = of_tick.into_iter().chain(self.common.schedule().timer());
        of_ticks.filter(|_| !self.ignores_ticks()).chain(of_turn).min()
    }

    /// The published version of the tree. Shards start with this version.
    pub fn published_version(&self) -> &Version {
        self.common.published()
    }

    /// How much of the history may be archived. `None` while a member does not serve, because its published version may
    /// then be uncommitted. `now` must not be ahead of the clock.
    pub fn committed(&self, now: Instant) -> Option<Committed> {
        let zxid = self.common.published().zxid().min(self.common.log_durable());
        let lineage = self.member().map(Member::lineage).unwrap_or_default();
        let ordered_at = self.member().map_or(Some(now), Member::confirmed_at);
        let whole_at = ordered_at.filter(|_| zxid >= self.common.log_end().max(self.common.published().zxid()));
        self.serves_commits().then_some(Committed { zxid, lineage, whole_at })
    }

    fn serves_commits(&self) -> bool {
        !matches!(self.serving_state(), ServingState::Looking | ServingState::ReadOnly)
    }

    /// What a member had committed when it last stopped serving. `None` while it serves.
    pub fn committed_earlier(&self) -> Option<Zxid> {
        let member = self.member().filter(|_| !self.serves_commits())?;
        Some(member.committed().min(self.common.log_durable()))
    }

    /// Takes a snapshot after the next write.
    pub fn request_snapshot(&mut self) {
        self.common.snapshots_mut().request();
    }

    /// Whether a transaction or a response waits for its commit.
    pub fn awaits_commit(&self) -> bool {
        !self.common.is_drained()
    }

    /// Whether everything that was accepted is durable and published.
    pub fn is_drained(&self) -> bool {
        self.common.is_drained()
            && match &self.mode {
                Mode::Standalone(standalone) => standalone.is_drained(&self.common),
                Mode::Member(member) => member.is_drained(&self.common),
            }
    }

    /// Records the snapshot that recovery has loaded: its zxid, and its size in bytes. The log that was `replayed` after
    /// it counts toward the next snapshot. Otherwise each restart would make the next one longer.
    pub fn note_recovery(&mut self, zxid: Zxid, len: u64, is_fuzzy: bool, replayed: Growth) {
        if is_fuzzy {
            self.common.pipeline_mut().begin_fuzzy();
        }
        let snapshots = self.common.snapshots_mut();
        snapshots.note_written(zxid, len);
        snapshots.note_fuzzy(is_fuzzy);
        snapshots.count_logged(replayed.records, replayed.bytes);
    }

    /// Whether the caller should measure memory use now, instead of at the next tick. This is the case after many
    /// writes to the log. The caller reports the result with [`Self::report_memory`].
    pub fn is_memory_check_due(&self) -> bool {
        self.memory.is_due(self.log_bytes())
    }

    /// All bytes that were passed to the log, or wait for it.
    fn log_bytes(&self) -> u64 {
        self.common.space().consumed() + self.member().map_or(0, Member::backlog_bytes)
    }

    /// See [`Pipeline::headroom`].
    pub fn headroom(&self) -> usize {
        self.common.pipeline().headroom()
    }

    /// Reports a memory measurement. The tree has no quota before the first one.
    pub fn report_memory(&mut self, now: Now, report: MemoryReport) {
        self.common.set_now(now);
        let log_bytes = self.log_bytes();
        let is_exhausted = self.memory.update(&mut self.common, report, log_bytes);
        if is_exhausted && let Mode::Member(member) = &mut self.mode {
            member.handle_memory_exhausted(&mut self.common);
        }
    }

    /// Ends [`EnsembleOptions::awaits_data`], as a restart without it would.
    pub fn stop_awaiting_data(&mut self) {
        if let Mode::Member(member) = &mut self.mode {
            member.stop_awaiting_data();
        }
    }

    /// Frees a part of the tree's old versions, usually within a millisecond. Returns true if no work remains.
    pub fn reclaim(&mut self) -> bool {
        const NODES: usize = 4096;
        self.common.pipeline_mut().reclaim(NODES)
    }

    /// Takes a step of [`Tree::defragment`](crate::tree::Tree::defragment). Returns true if no work remains. Call
    /// [`Self::end_turn`] next.
    pub fn defragment(&mut self, step_bytes: u64) -> bool {
        if let Mode::Member(member) = &mut self.mode
            && !member.prepare_to_defragment(&self.common)
        {
            return true;
        }
        let step = self.common.pipeline_mut().defragment(step_bytes);
        if step == Defragmentation::Moved {
            // The shards hold the originals until they get a new version.
            self.common.open_mut().note_applied();
        }
        step == Defragmentation::Idle
    }

    /// Running totals of the replica's work. They are cheap enough to read in every turn.
    pub fn work_done(&self) -> WorkDone {
        self.common.meter().work_done()
    }

    /// The replica's counters and summaries.
    pub const fn metrics(&self) -> &Metrics {
        self.common.meter().metrics()
    }

    pub(super) fn member(&self) -> Option<&Member> {
        match &self.mode {
            Mode::Standalone(_) => None,
            Mode::Member(member) => Some(member),
        }
    }

    /// The server's role as clients see it.
    pub fn serving_state(&self) -> ServingState {
        self.member().map_or(ServingState::Standalone, Member::serving_state)
    }

    /// The end of this server's *lease*. Until then, the server may answer reads and pings without hearing from its
    /// leader or quorum. A standalone server's lease never ends. A member without a leader cannot renew its
    /// lease, but in read-only mode it answers anyway.
    pub fn serves_until(&self) -> Instant {
        self.member().map_or(Instant(u64::MAX), Member::serves_until)
    }

    /// How long a learner pauses between reads from its leader's connection, to apply back-pressure. Zero if the local
    /// disk keeps up.
    pub fn read_pause(&self) -> Duration {
        self.member().map_or(Duration::ZERO, Member::read_pause)
    }

    /// The connected learners, if this server leads.
    pub fn learners(&self) -> impl Iterator<Item = LearnerStatus> {
        self.member().into_iter().flat_map(Member::learners)
    }

    /// Returns the rank of the learner on `link`: voter, observer or unknown (a server outside the configuration). The
    /// rank shows how much the leader depends on that learner.
    pub fn learner_rank(&self, link: LinkId) -> LearnerRank {
        self.member().map_or(LearnerRank::Unknown, |member| member.learner_rank(link))
    }

    /// Checks the relations between the fields of a member, its election, and its leader or learner. The simulator and
    /// the unit tests call this after every event.
    ///
    /// # Panics
    /// If an invariant is broken, which is a bug.
    pub fn check_invariants(&self) {
        if let Some(member) = self.member() {
            member.check_invariants(&self.common);
        }
    }

    /// How far this server's history is trusted. That of a standalone server is complete.
    pub fn trust(&self) -> Trust {
        self.member().map_or(Trust::Complete, |member| member.trust(&self.common))
    }
}

#[cfg(test)]
impl Replica {
    pub(super) const fn common(&self) -> &Common {
        &self.common
    }

    pub(super) const fn common_mut(&mut self) -> &mut Common {
        &mut self.common
    }

    pub(super) fn member_mut(&mut self) -> Option<(&mut Member, &mut Common)> {
        match &mut self.mode {
            Mode::Standalone(_) => None,
            Mode::Member(member) => Some((member, &mut self.common)),
        }
    }
}
