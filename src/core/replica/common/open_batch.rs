//! Collects new writes in a batch, called the *open batch*, until they are handed to the log together.
//!
//! [`crate::replica::batch`] explains batches and sub-batches.

use std::ops::Range;

use super::timestamps::Timestamps;
use crate::ids::Zxid;
use crate::pipeline::Sink;
use crate::replica::batch::{Reply, ReplyKind, SubBatch};
use crate::replica::message::{CloseReason, ConnectionId};
use crate::storage::log::format::{RECORD_HEADER_LEN, batch_cost};
use crate::storage::log::{Batch, BatchBuilder};
use crate::time::Instant;
use crate::tree::{Change, ReplacedAcl, Version};

/// A batch is full when it needs this many bytes of log space. It is then handed to the log at once, even if earlier
/// batches are still in flight.
pub(crate) const BATCH_COST_MAX: u64 = 4 << 20;

/// Collects the records, changes and responses of one batch until the batch is handed to the log.
pub(crate) struct OpenBatch {
    contents: Contents,
    sub_batch: OpenSubBatch,
    /// The sequence number of the open sub-batch. The numbering does not restart with each batch.
    sub_batch_number: u64,
    /// For each connection, indexed by shard and slot: the number of the sub-batch that holds its newest write.
    last_sub_batch: Vec<Vec<u64>>,
}

/// The contents of the batch, apart from the sub-batch that is still being filled (`OpenSubBatch`).
struct Contents {
    /// Log records in their on-disk format.
    log: BatchBuilder,
    last: Option<Zxid>,
    records: u64,
    closed: Vec<SubBatch>,
    unconfirmed_syncs: u32,
    enqueued_at: Timestamps,
    created_at: Timestamps,
}

impl Contents {
    fn new(log: BatchBuilder) -> Self {
        let (enqueued_at, created_at) = (Timestamps::default(), Timestamps::default());
        Self { log, last: None, records: 0, closed: Vec::new(), unconfirmed_syncs: 0, enqueued_at, created_at }
    }
}

struct OpenSubBatch {
    changes: Vec<Change>,
    replaced_acls: Vec<(usize, ReplacedAcl)>,
    frames: Vec<u8>,
    replies: Vec<Vec<Reply>>,
    has_replies: bool,
    /// Whether a transaction was applied, so that the sub-batch needs a new tree version.
    has_transactions: bool,
}

/// A batch that accepts no more writes. This struct holds the batch's responses, changes and bookkeeping, but not its
/// log records.
pub(super) struct SealedBatch {
    last: Option<Zxid>,
    records: u64,
    sub_batches: Vec<SubBatch>,
    unconfirmed_syncs: u32,
    enqueued_at: Timestamps,
    created_at: Timestamps,
}

impl SealedBatch {
    /// The last record's zxid.
    pub(super) const fn last(&self) -> Option<Zxid> {
        self.last
    }

    pub(super) const fn records(&self) -> u64 {
        self.records
    }

    pub(super) fn changes(&self) -> u64 {
        self.sub_batches.iter().map(|sub_batch| sub_batch.changes.len() as u64).sum()
    }

    /// The number of `sync` requests that wait for a quorum to confirm that this server is still the leader.
    pub(super) const fn unconfirmed_syncs(&self) -> u32 {
        self.unconfirmed_syncs
    }

    /// The times at which the shards passed the batch's requests to the replica.
    pub(super) const fn enqueued_at(&self) -> &Timestamps {
        &self.enqueued_at
    }

    /// Returns the batch's sub-batches, and the times at which its records were created.
    pub(super) fn into_parts(self) -> (Vec<SubBatch>, Timestamps) {
        (self.sub_batches, self.created_at)
    }
}

impl OpenSubBatch {
    fn new(shards: usize) -> Self {
        let replies = vec![Vec::new(); shards];
        Self {
            changes: Vec::new(),
            replaced_acls: Vec::new(),
            frames: Vec::new(),
            replies,
            has_replies: false,
            has_transactions: false,
        }
    }

    /// An empty sub-batch with space for as much as this one holds. See [`BatchBuilder::successor`].
    fn successor(&self) -> Self {
        Self {
            changes: with_capacity_of(&self.changes),
            replaced_acls: Vec::new(),
            frames: with_capacity_of(&self.frames),
            replies: self.replies.iter().map(|replies| with_capacity_of(replies)).collect(),
            has_replies: false,
            has_transactions: false,
        }
    }
}

/// An empty vector with space for as many items as `items` has, up to 32 KiB.
fn with_capacity_of<T>(items: &[T]) -> Vec<T> {
    Vec::with_capacity(items.len().min((32 << 10) / size_of::<T>()))
}

impl OpenBatch {
    pub(super) fn new(shards: usize) -> Self {
        Self {
            contents: Contents::new(BatchBuilder::new()),
            sub_batch: OpenSubBatch::new(shards),
            sub_batch_number: 1,
            last_sub_batch: vec![Vec::new(); shards],
        }
    }

    /// Whether the batch has neither records nor responses.
    pub(crate) fn is_empty(&self) -> bool {
        let Self { contents, sub_batch, .. } = self;
        !sub_batch.has_transactions && !sub_batch.has_replies && contents.last.is_none() && contents.closed.is_empty()
    }

    /// Has the batch submitted like one that holds only responses, so that it can claim a snapshot.
    pub(super) const fn submit_even_if_empty(&mut self) {
        self.sub_batch.has_replies = true;
    }

    /// Whether the batch is full, and so must be handed to the log before another record is added.
    pub(crate) fn is_full(&self) -> bool {
        self.contents.log.cost() >= BATCH_COST_MAX
    }

    /// The log space that this batch needs if a record of `record_len` bytes is added.
    pub(super) fn cost_with(&self, record_len: usize) -> u64 {
        let (log, records_len) = (&self.contents.log, RECORD_HEADER_LEN + record_len);
        // If this batch is full, the record will start a new batch, which has its own overhead.
        if self.is_full() { log.cost() + batch_cost(records_len) } else { log.cost_with(records_len) }
    }

    pub(crate) const fn records(&self) -> u64 {
        self.contents.records
    }

    /// The last record's zxid.
    pub(crate) const fn last(&self) -> Option<Zxid> {
        self.contents.last
    }

    /// The times at which the batch's records were created.
    pub(crate) const fn created_at(&self) -> &Timestamps {
        &self.contents.created_at
    }

    /// Records the time at which a shard passed one of this batch's requests to the replica.
    pub(crate) fn note_enqueued(&mut self, at: Instant) {
        self.contents.enqueued_at.note(at);
    }

    /// Where the pipeline puts a request's record, response and changes.
    pub(super) const fn sink(&mut self) -> Sink<'_> {
        Sink { log: self.contents.log.sink(), reply: &mut self.sub_batch.frames, changes: &mut self.sub_batch.changes }
    }

    pub(super) fn note_replaced_acl(&mut self, replaced: ReplacedAcl) {
        self.sub_batch.replaced_acls.push((self.sub_batch.changes.len(), replaced));
    }

    /// Returns the log record that the pipeline has just written through `sink`.
    pub(crate) fn new_record(&self) -> &[u8] {
        self.contents.log.next_payload()
    }

    /// Completes the pipeline's new record.
    pub(super) fn add_record(&mut self, zxid: Zxid, now: Instant) {
        self.contents.log.end_record(zxid);
        self.contents.last = Some(zxid);
        self.contents.created_at.note(now);
        self.contents.records += 1;
        self.note_applied();
    }

    /// Records that a transaction was applied in the open sub-batch.
    pub(crate) const fn note_applied(&mut self) {
        self.sub_batch.has_transactions = true;
    }

    /// Adds a pending `sync` request. For each `sync` request in the batch, a quorum must confirm that this server
    /// still leads. The batch is not published until all of them are confirmed.
    pub(crate) const fn await_sync(&mut self) {
        self.contents.unconfirmed_syncs += 1;
    }

    pub(super) const fn confirm_sync(&mut self) {
        let syncs = &mut self.contents.unconfirmed_syncs;
        *syncs = syncs.checked_sub(1).expect("a confirmed sync must be pending");
    }

    /// Queues a response until this batch is published.
    pub(crate) fn reply(&mut self, connection: ConnectionId, kind: ReplyKind) {
        let changes_before = self.sub_batch.changes.len();
        self.sub_batch.replies[usize::from(connection.shard)].push(Reply { connection, changes_before, kind });
        self.sub_batch.has_replies = true;
    }

    /// Where the next response frame begins.
    pub(crate) const fn frames_len(&self) -> usize {
        self.sub_batch.frames.len()
    }

    /// Calls `put` to append a response frame, and returns the frame's byte range.
    pub(crate) fn put_frame(&mut self, put: impl FnOnce(&mut Vec<u8>)) -> Range<usize> {
        let start = self.frames_len();
        put(&mut self.sub_batch.frames);
        start..self.frames_len()
    }

    /// Queues the frame that begins at offset `start` as a response. If `close` is set, the connection is closed after
    /// that response.
    pub(crate) fn reply_with_frame(&mut self, connection: ConnectionId, start: usize, close: bool) {
        let frame = start..self.frames_len();
        let kind = match (close, frame.is_empty()) {
            (true, true) => ReplyKind::Close(CloseReason::SessionLost),
            (true, false) => ReplyKind::Last(frame),
            (false, _) => ReplyKind::Answer(frame),
        };
        self.reply(connection, kind);
    }

    /// Drops the response frame that begins at offset `start`. Used when no local client waits for that response.
    pub(crate) fn discard_frame(&mut self, start: usize) {
        self.sub_batch.frames.truncate(start);
    }

    /// Whether the open sub-batch holds the connection's newest write.
    pub(super) fn sub_batch_has_write_of(&self, connection: ConnectionId) -> bool {
        self.last_sub_batch[usize::from(connection.shard)].get(connection.slot as usize) == Some(&self.sub_batch_number)
    }

    /// Remembers that the open sub-batch holds the connection's newest write.
    #[inline(always)]
    pub(super) fn note_write_of(&mut self, connection: ConnectionId) {
        let slots = &mut self.last_sub_batch[usize::from(connection.shard)];
        let slot = connection.slot as usize;
        if slots.len() <= slot {
            slots.resize(slot + 1, 0);
        }
        slots[slot] = self.sub_batch_number;
    }

    pub(super) const fn sub_batch_has_transactions(&self) -> bool {
        self.sub_batch.has_transactions
    }

    /// The version of the last closed sub-batch.
    pub(super) fn newest_version(&self) -> Option<&Version> {
        self.contents.closed.last().map(|sub_batch| &sub_batch.version)
    }

    /// Closes the open sub-batch. `version` must include all its writes.
    pub(super) fn end_sub_batch(&mut self, version: Version) {
        let OpenSubBatch { changes, replaced_acls, frames, replies, .. } = self.take_sub_batch();
        self.contents.closed.push(SubBatch { version, changes, replaced_acls, replies, frames });
    }

    fn take_sub_batch(&mut self) -> OpenSubBatch {
        self.sub_batch_number += 1;
        let next = self.sub_batch.successor();
        std::mem::replace(&mut self.sub_batch, next)
    }

    /// Finishes the current batch and starts an empty one. Returns the finished batch and its log records. `version`
    /// must include all writes of the finished batch.
    pub(super) fn seal(&mut self, version: Version) -> (SealedBatch, Option<Batch>) {
        self.end_sub_batch(version);
        let next = Contents::new(self.contents.log.successor());
        let Contents { log, last, records, closed, unconfirmed_syncs, enqueued_at, created_at } =
            std::mem::replace(&mut self.contents, next);
        (SealedBatch { last, records, sub_batches: closed, unconfirmed_syncs, enqueued_at, created_at }, log.finish())
    }

    /// Drops the contents.
    pub(super) fn clear(&mut self) {
        self.take_sub_batch();
        self.contents = Contents::new(BatchBuilder::new());
    }
}
