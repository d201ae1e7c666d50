//! The state that all server roles share ([`Common`]), and the commit path: add records to the open batch, log the
//! batch, and publish it to the shards.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use super::commit_queue::CommitQueue;
use super::cut_off::CutOff;
use super::log_space::LogSpace;
use super::meter::Meter;
use super::open_batch::OpenBatch;
use super::schedule::Schedule;
use super::snapshots::Snapshots;
use super::timestamps::Timestamps;
use crate::ids::{SessionId, Zxid};
use crate::metrics::Counter;
use crate::pipeline::{FollowError, Followed, Pipeline, Sink};
use crate::replica::batch::{Published, Reply, ReplyKind, SubBatch};
use crate::replica::event::{Action, Now, Options};
use crate::replica::message::{CloseReason, ConnectionId, ServingState, ToShard};
use crate::storage::engine::{Command, Room, RoomState};
use crate::storage::image::ImageSource;
use crate::storage::log::Batch;
use crate::storage::snapshot::SnapshotDone;
use crate::time::Instant;
use crate::tree::Version;

/// The log counts as full when it has no space left for a record of this many bytes. Space that is reserved for session
/// transactions does not count as free.
const SMALL_RECORD_LEN: usize = 4096;

/// The state that every server has, and the queue of actions for the caller.
pub(crate) struct Common {
    shards: usize,
    /// The time of the current event.
    now: Now,
    pipeline: Pipeline,
    open: OpenBatch,
    queue: CommitQueue,
    space: LogSpace,
    /// `log_end` is the zxid of the last record that was handed to the log. `log_durable` is the zxid of the last
    /// record that the log has made durable.
    log_end: Zxid,
    log_durable: Zxid,
    snapshots: Snapshots,
    schedule: Schedule,
    meter: Meter,
    cut_off: CutOff,
    /// The connections that the shards are to close for an operator, until they confirm that.
    evicting: Vec<(SessionId, ConnectionId)>,
    /// Whether the shards advertise Keeper's writes.
    offers_keeper_writes: bool,
    actions: VecDeque<Action>,
}

/// Options for submitting the open batch to the log. The server's current role supplies them.
#[derive(Clone, Copy, Default)]
pub(crate) struct SubmitOptions {
    /// Whether the server creates or forwards writes. The server takes snapshots only if this is true.
    accepts_writes: bool,
    /// Whether the batch contains the response to a reconfiguration. Such a batch is not published until
    /// [`Common::release_configuration`] is called.
    awaits_configuration: bool,
}

impl SubmitOptions {
    pub(crate) const fn new(accepts_writes: bool) -> Self {
        Self { accepts_writes, awaits_configuration: false }
    }

    pub(crate) const fn awaiting_configuration(self, awaits_configuration: bool) -> Self {
        Self { awaits_configuration, ..self }
    }
}

/// The constructor, and access to the components.
impl Common {
    pub(crate) fn new(options: &Options, mut pipeline: Pipeline, now: Now) -> Self {
        assert!(options.shards > 0 && options.shards <= 256, "a server has 1 to 256 shards, not {}", options.shards);
        let version = pipeline.create_version();
        Self {
            shards: options.shards,
            now,
            pipeline,
            open: OpenBatch::new(options.shards),
            log_end: version.zxid(),
            log_durable: version.zxid(),
            queue: CommitQueue::new(version),
            space: LogSpace::new(),
            snapshots: Snapshots::new(options),
            schedule: Schedule::new(options, now.instant),
            meter: Meter::default(),
            cut_off: CutOff::default(),
            evicting: Vec::new(),
            offers_keeper_writes: true,
            actions: VecDeque::new(),
        }
    }

    pub(crate) const fn now(&self) -> Now {
        self.now
    }

    pub(crate) const fn set_now(&mut self, now: Now) {
        self.now = now;
    }

    pub(crate) const fn pipeline(&self) -> &Pipeline {
        &self.pipeline
    }

    pub(crate) const fn pipeline_mut(&mut self) -> &mut Pipeline {
        &mut self.pipeline
    }

    pub(crate) const fn open(&self) -> &OpenBatch {
        &self.open
    }

    pub(crate) const fn open_mut(&mut self) -> &mut OpenBatch {
        &mut self.open
    }

    pub(crate) const fn queue(&self) -> &CommitQueue {
        &self.queue
    }

    pub(crate) const fn space(&self) -> &LogSpace {
        &self.space
    }

    pub(crate) const fn space_mut(&mut self) -> &mut LogSpace {
        &mut self.space
    }

    pub(crate) const fn snapshots(&self) -> &Snapshots {
        &self.snapshots
    }

    pub(crate) const fn snapshots_mut(&mut self) -> &mut Snapshots {
        &mut self.snapshots
    }

    pub(crate) const fn schedule(&self) -> &Schedule {
        &self.schedule
    }

    pub(crate) const fn schedule_mut(&mut self) -> &mut Schedule {
        &mut self.schedule
    }

    /// The length of this process's pause, if one has just ended that took at least half of `timeout`. It then explains
    /// that timeout, which would point to other servers.
    pub(crate) fn recent_pause(&self, timeout: Duration) -> Option<Duration> {
        self.schedule
            .pause_after(self.now.instant - 2 * self.pipeline.sessions().tick())
            .filter(|pause| *pause >= timeout / 2)
    }

    /// See [`Schedule::running_since`].
    pub(crate) fn running_since(&self) -> Instant {
        self.schedule.running_since(self.now.instant)
    }

    pub(crate) const fn meter(&self) -> &Meter {
        &self.meter
    }

    /// Adds to one of the replica's counters.
    pub(crate) fn count(&mut self, counter: Counter, count: u64) {
        self.meter.metrics_mut().add(counter, count);
    }

    pub(crate) const fn meter_mut(&mut self) -> &mut Meter {
        &mut self.meter
    }
}

/// Methods that queue actions for the replica's event loop, such as messages to the shards.
impl Common {
    pub(crate) fn emit(&mut self, action: Action) {
        self.actions.push_back(action);
    }

    pub(crate) fn poll_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    pub(crate) fn send_to_shard(&mut self, shard: u8, message: ToShard) {
        self.emit(Action::ToShard(usize::from(shard), message));
    }

    pub(crate) fn send_to_shards(&mut self, message: &ToShard) {
        self.actions.extend((0..self.shards).map(|shard| Action::ToShard(shard, message.clone())));
    }

    /// Sends the new role and the published version to all shards.
    pub(crate) fn announce(&mut self, serving_state: ServingState) {
        self.send_to_shards(&ToShard::ServingState(serving_state, self.published().clone()));
    }

    /// Tells the shards whether they may advertise ClickHouse Keeper's writes, if that has changed.
    pub(crate) fn offer_keeper_writes(&mut self, offers: bool) {
        if std::mem::replace(&mut self.offers_keeper_writes, offers) != offers {
            self.send_to_shards(&ToShard::KeeperWrites(offers));
        }
    }

    /// Whether this member advertised Keeper's writes when it last served. After a restart it assumes so, because
    /// ClickHouse stops features for good when their flags are missing.
    pub(crate) const fn offered_keeper_writes(&self) -> bool {
        self.offers_keeper_writes
    }

    /// Closes a connection whose write is dropped. Its later writes must be dropped too, also in the next role.
    pub(crate) fn cut_off(&mut self, connection: ConnectionId, reason: CloseReason) {
        self.cut_off.insert(connection);
        self.disconnect(connection, reason);
    }

    pub(crate) fn is_cut_off(&self, connection: ConnectionId) -> bool {
        self.cut_off.contains(connection)
    }

    /// Closes the connection that this server has for a session which an operator ends, if there is one.
    pub(crate) fn evict(&mut self, session: SessionId) {
        let owner = self.pipeline.local_owner(session).or_else(|| self.pipeline.local_sessions().owner(session));
        if let Some(connection) = owner.filter(|owner| owner.as_learner().is_none()).map(ConnectionId::of)
            && !self.evicting.contains(&(session, connection))
        {
            self.evicting.push((session, connection));
            self.disconnect(connection, CloseReason::Evicted);
        }
    }

    /// Returns the connection's session.
    pub(crate) fn note_evicted(&mut self, connection: ConnectionId) -> Option<SessionId> {
        self.evicting.extract_if(.., |(_, own)| *own == connection).last().map(|(session, _)| session)
    }

    /// Whether a shard has yet to confirm an [eviction](Self::evict).
    pub(crate) fn is_evicting(&self, session: SessionId) -> bool {
        self.evicting.iter().any(|(own, _)| *own == session)
    }

    /// Closes a connection at once, because its requests can no longer be accepted.
    pub(crate) fn disconnect(&mut self, connection: ConnectionId, reason: CloseReason) {
        self.send_to_shard(connection.shard, ToShard::Disconnect(connection, reason));
    }
}

/// The methods that fill the open batch.
impl Common {
    /// Whether the log guarantees space for a record of this length plus `reserve` bytes.
    #[inline(always)]
    pub(crate) fn has_space_for(&self, record_len: usize, reserve: u64) -> bool {
        let record_len = self.space.part_to_guarantee(record_len, self.space.room().record_len);
        self.space.fits(self.open.cost_with(record_len) + reserve) && !self.space.is_quorum_spent()
    }

    /// Like [`Self::has_space_for`], for a batch from the leader.
    pub(crate) fn has_space_for_batch(&self, batch: &Batch) -> bool {
        let Room { reserve, record_len, .. } = *self.space.room();
        self.space.fits(self.space.part_to_guarantee(batch.cost(), reserve + record_len as u64))
    }

    /// The log space that only the records of sessions may use.
    pub(crate) const fn session_reserve(&self) -> u64 {
        self.space.room().reserve
    }

    /// Takes the log's report. If the log awaits a snapshot, and the role has none to offer, the disk is full.
    pub(crate) fn note_room(&mut self, room: Room, can_snapshot: bool) {
        self.space
            .update(room, room.state == RoomState::Full || room.state == RoomState::AwaitsSnapshot && !can_snapshot);
        self.snapshots.note_interval(room.interval);
        self.pipeline.set_disk_room(self.space.record_len_max());
        self.estimate_snapshot();
    }

    pub(crate) fn estimated_snapshot_len(&self) -> u64 {
        self.snapshots.estimate(self.pipeline.view(), self.pipeline.sessions().len())
    }

    /// Tells the log how long a snapshot of the tree would be, if it assumes a clearly different length.
    pub(crate) fn estimate_snapshot(&mut self) {
        let len = self.estimated_snapshot_len();
        // A dropped tree says nothing about the next one.
        if self.pipeline.view().zxid() != Zxid::ZERO && self.space.correct_estimate(len) {
            self.emit(Action::Log(Command::Estimate(len)));
        }
    }

    /// Makes the pipeline refuse long records that exceed `bytes`, or for which this server's volume has no room.
    pub(crate) fn note_followers_room(&mut self, bytes: u64) {
        self.space.set_followers_room(bytes);
        self.pipeline.set_disk_room(self.space.record_len_max());
    }

    /// Starts refusing writes if the disk is full and the log has used up its preallocated space. A full disk alone is
    /// not enough, because the log can still fill that space. The space counts as used up when even a small write would
    /// not fit. It also counts as used up when records are already waiting for space (`has_backlog`).
    pub(crate) fn refuse_writes_if_full(&mut self, has_backlog: bool) {
        if self.space.is_disk_full() && (has_backlog || !self.has_space_for(SMALL_RECORD_LEN, self.session_reserve())) {
            self.space.mark_exhausted();
        }
    }

    /// Runs the pipeline with the open batch as its sink. If that produces a record, call [`Self::add_record`] next.
    pub(crate) fn with_sink<T>(&mut self, run: impl FnOnce(&mut Pipeline, &mut Sink<'_>) -> T) -> T {
        // One from a recovery or a synchronization belongs to no batch.
        self.pipeline.take_replaced_acl();
        let result = run(&mut self.pipeline, &mut self.open.sink());
        self.note_replaced_acl();
        result
    }

    /// Applies the leader's `record` in the open batch, and passes the result to `then`. It is too large to move cheaply.
    pub(crate) fn follow<T>(
        &mut self,
        record: &[u8],
        then: impl FnOnce(&mut Self, &Followed<'_>) -> T,
    ) -> Result<T, FollowError> {
        // See `with_sink`.
        self.pipeline.take_replaced_acl();
        let result = self.pipeline.follow(self.now.instant, record, self.open.sink().changes);
        self.note_replaced_acl();
        let followed = result.as_ref().map_err(|error| *error)?;
        self.open.note_applied();
        Ok(then(self, followed))
    }

    #[inline]
    fn note_replaced_acl(&mut self) {
        if let Some(replaced) = self.pipeline.take_replaced_acl() {
            self.open.note_replaced_acl(replaced);
        }
    }

    /// Adds the record that the pipeline has just produced to the open batch.
    #[inline(always)]
    pub(crate) fn add_record(&mut self, zxid: Zxid) {
        self.meter.count_created(self.open.new_record().len() as u64);
        self.open.add_record(zxid, self.now.instant);
    }

    /// Queues a response until the open batch is published.
    pub(crate) fn reply(&mut self, connection: ConnectionId, kind: ReplyKind) {
        self.open.reply(connection, kind);
    }

    /// Prepares the open batch for a connection's next write. `after_read` is true if the client sent reads between its
    /// previous write and this one.
    ///
    /// Those reads must see the previous write, but not this one. A batch is divided into sub-batches, and reads can
    /// see only the tree version at the end of a sub-batch. The two writes must therefore be in different sub-batches.
    /// So this function ends the current sub-batch if that sub-batch holds the previous write.
    #[inline(always)]
    pub(crate) fn begin_write(&mut self, connection: ConnectionId, after_read: bool) {
        if after_read && self.open.sub_batch_has_write_of(connection) {
            let version = self.freeze_sub_batch_version();
            self.open.end_sub_batch(version);
        }
        self.open.note_write_of(connection);
    }

    /// Returns the tree version with which to end the batch's open sub-batch. If the sub-batch has transactions, this
    /// creates a new version. Otherwise the tree has not changed, so the previous version is reused.
    fn freeze_sub_batch_version(&mut self) -> Version {
        if self.open.sub_batch_has_transactions() {
            return self.pipeline.create_version();
        }
        self.open.newest_version().unwrap_or_else(|| self.queue.newest_version()).clone()
    }
}

/// Logging, committing and publishing.
impl Common {
    /// Closes the open batch, hands its records to the log, and queues it until it can be published.
    pub(crate) fn submit_batch(&mut self, submit_batch: SubmitOptions) {
        let version = self.freeze_sub_batch_version();
        let newest = version.zxid();
        let (batch, log) = self.open.seal(version);
        self.meter.record_submitted(self.now.instant, &batch);
        let (created, deleted) = self.pipeline.take_ttl_counts();
        self.count(Counter::TtlCreated, created);
        self.count(Counter::TtlDeleted, deleted);
        let refused = self.pipeline.take_refused();
        self.count(Counter::RequestsRefused, refused);
        self.estimate_snapshot();
        if let Some(log) = log {
            self.append(log, batch.records());
        }
        // Check whether a snapshot is due, even if the batch has no log records. A learner's batches never contain any,
        // because its records reach the log separately. If such batches were skipped here, a learner would never take a
        // snapshot, and its log would grow forever.
        //
        // Take the snapshot only if the batch has the newest tree version. The snapshot includes the current session
        // list, so its tree must be current too.
        let view = self.pipeline.view();
        let is_snapshot =
            submit_batch.accepts_writes && newest == view.zxid() && self.snapshots.claim_if_due(view, self.now.instant);
        let sessions = is_snapshot.then(|| self.pipeline.sessions().iter().collect());
        self.queue.push(self.now.instant, batch, submit_batch.awaits_configuration, sessions);
    }

    /// Hands records to the log. The caller must first check that the log has space for them.
    pub(crate) fn append(&mut self, batch: Batch, records: u64) {
        self.snapshots.count_logged(records, batch.cost());
        self.space.consume(batch.cost());
        self.log_end = batch.last();
        self.emit(Action::Log(Command::Append(batch)));
    }

    /// The last record that was handed to the log.
    pub(crate) const fn log_end(&self) -> Zxid {
        self.log_end
    }

    /// The last record that is durable in the log.
    pub(crate) const fn log_durable(&self) -> Zxid {
        self.log_durable
    }

    /// Records the last durable zxid of the log. It can decrease after a truncation or a snapshot installation.
    pub(crate) const fn set_log_durable(&mut self, through: Zxid) {
        self.log_durable = through;
    }

    /// Marks the batches up to `through` as committed. On a standalone server, this means that they are durable on its
    /// own disk. In an ensemble, they are durable on a quorum.
    ///
    /// Calls `each` for every newly committed batch. `each` receives the meter, the creation times of the batch's
    /// records, and the time when the log got the batch.
    pub(crate) fn commit(&mut self, through: Zxid, mut each: impl FnMut(&mut Meter, &Timestamps, Instant)) {
        self.queue.commit(through, |created_at, submitted_at| each(&mut self.meter, created_at, submitted_at));
    }

    /// Marks the oldest waiting `sync` request as confirmed: a quorum has acknowledged that this server still leads.
    pub(crate) fn confirm_sync(&mut self) {
        if !self.queue.confirm_sync() {
            self.open.confirm_sync();
        }
    }

    /// Releases the committed batches that contain a `reconfig` response, so that they can be published. Such batches
    /// must wait until the new configuration is saved, so call this after the save. Returns whether any batch was
    /// waiting.
    pub(crate) fn release_configuration(&mut self) -> bool {
        self.queue.release_configuration()
    }

    /// Publishes batches in order, stopping at the first one that is not ready. `lease` is the time until which this
    /// server may serve clients without hearing from its leader or quorum. It is `None` if there is no such limit.
    pub(crate) fn publish_ready(&mut self, lease: Option<Instant>) {
        let sub_batches = self.queue.take_ready(self.now.instant, &mut self.snapshots, &mut self.meter);
        if sub_batches.is_empty() {
            return;
        }
        if lease.is_some_and(|until| self.now.instant > until) {
            self.disconnect_ended(&sub_batches);
        }
        self.send_to_shards(&ToShard::Published(Arc::new(Published { sub_batches, decided: self.now.instant })));
        self.start_snapshot_if_logged();
    }

    /// Closes the connection of each session that ends in `sub_batches`, without sending its pending responses.
    ///
    /// Call this when the lease has expired: this server has not heard from its leader or quorum for too long. The rest
    /// of the ensemble may have closed these sessions long ago, so the responses could be stale.
    fn disconnect_ended(&mut self, sub_batches: &[SubBatch]) {
        for reply in sub_batches.iter().flat_map(|sub_batch| &sub_batch.replies).flatten() {
            if matches!(reply.kind, ReplyKind::Close(_) | ReplyKind::Last(_)) {
                self.disconnect(reply.connection, CloseReason::LeaseExpired);
            }
        }
    }

    /// The newest version of the tree that clients are allowed to see.
    pub(crate) const fn published(&self) -> &Version {
        self.queue.published()
    }

    /// Publishes the newest state of the tree, so that clients and learners are served from it.
    pub(crate) fn publish_head(&mut self) {
        self.queue.set_published(self.pipeline.create_version());
    }

    /// Whether the open batch is empty and no batch is in flight.
    pub(crate) fn is_drained(&self) -> bool {
        self.queue.is_empty() && self.open.is_empty()
    }

    /// Starts the requested snapshot once the log is durable up to the snapshot's zxid. If it started earlier, recovery
    /// could find a log that ends before the snapshot. Only ensemble members have to wait, because a quorum can commit
    /// a transaction before the local disk has synced it.
    pub(crate) fn start_snapshot_if_logged(&mut self) {
        if let Some(source) = self.snapshots.take_if_logged(self.log_durable) {
            self.emit(Action::Log(Command::Snapshot(Box::new(source))));
        }
    }

    /// Takes a snapshot without waiting for the next write, unless one is running or nothing has changed since the last.
    pub(crate) fn snapshot_now(&mut self) {
        if !self.snapshots.has_exact(self.pipeline.view().zxid()) {
            self.snapshots.request();
            self.open.submit_even_if_empty();
        }
    }

    /// Begins a snapshot that is due without waiting for the next write, which may itself wait for the space.
    pub(crate) fn snapshot_if_due(&mut self) {
        if self.snapshots.is_due_for(self.pipeline.view(), self.now.instant) {
            self.snapshot_now();
        }
    }

    /// Gives the log the newest state, so that it can replace a file that another program has overwritten. Does nothing
    /// if the log lacks some transactions of that state. The log then asks again.
    pub(crate) fn offer_snapshot(&mut self) {
        if self.pipeline.view().zxid() <= self.log_end {
            let source = ImageSource::new(self.pipeline.create_version(), self.pipeline.sessions().iter().collect());
            self.emit(Action::Log(Command::EmergencySnapshot(Box::new(source))));
        }
    }

    /// Handles the end of a snapshot write. `done` is `None` if the write failed.
    pub(crate) fn handle_snapshot_ended(&mut self, done: Option<SnapshotDone>) {
        if let Some(done) = done {
            self.snapshots.note_written(done.zxid, done.len);
        }
        self.snapshots.finish();
        self.count(Counter::Snapshots, 1);
    }
}

/// Methods that handle the end of a role, and the truncation or replacement of the log.
impl Common {
    /// Drops all responses that are not published yet.
    pub(crate) fn drop_batches(&mut self) {
        self.open.clear();
        self.queue.clear();
    }

    /// Takes the tree and the sessions of a leader back to the published version, and returns the responses that are now
    /// void. The open batch must have been submitted. The log keeps its records.
    pub(crate) fn roll_back(&mut self) -> Vec<Reply> {
        let void = self.queue.sub_batches().flat_map(|sub_batch| &sub_batch.replies).flatten().cloned().collect();
        self.snapshots.abandon_unstarted(self.queue.has_snapshot());
        self.drop_batches();
        self.pipeline.rewind(self.queue.published());
        void
    }

    /// Ends this server's role as a leader or learner. Prepares the pipeline for the next role.
    pub(crate) fn end_role(&mut self) {
        self.space.set_quorum_full(false);
        self.space.set_quorum_spent(false);
        self.schedule.end_container_check();
        self.snapshots.abandon_unstarted(self.queue.has_snapshot());
        // Do not roll back applied transactions, because they are also in the log. If the next leader lacks them, it
        // will order a truncation.
        let head = self.pipeline.create_version();
        self.pipeline.committed(head.zxid());
        self.pipeline.rewind(&head);
    }

    /// Sets the end of the log to `zxid`. Call it after the log was truncated to `zxid`, or after the leader's snapshot
    /// at `zxid` replaced the state.
    pub(crate) fn restart_log_at(&mut self, zxid: Zxid) {
        self.snapshots.cancel();
        self.log_end = zxid;
        self.log_durable = zxid;
    }
}
