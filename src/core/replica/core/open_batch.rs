//! Collects new writes in a batch, called the *open batch*, until they are handed to the log together.
//!
//! [`crate::replica::batch`] explains batches and segments.

use std::ops::Range;

use super::moments::Moments;
use crate::ids::Zxid;
use crate::pipeline::Sink;
use crate::replica::batch::{Reply, ReplyKind, Segment};
use crate::replica::message::ConnectionId;
use crate::storage::log::format::{RECORD_HEADER_LEN, batch_cost};
use crate::storage::log::{Batch, BatchBuilder};
use crate::time::Instant;
use crate::tree::{Change, Version};

/// A batch is full when it needs this many bytes of log space. It is then handed to the log at once, even if earlier
/// batches are still in flight.
pub(crate) const BATCH_COST_MAX: u64 = 4 << 20;

/// Collects the records, changes and responses of one batch until the batch is handed to the log.
pub(crate) struct OpenBatch {
    contents: Contents,
    segment: OpenSegment,
    /// Scratch buffer for the record that the pipeline is producing. Empty between records.
    record: Vec<u8>,
    /// The sequence number of the open segment. The numbering does not restart with each batch.
    segment_number: u64,
    /// For each connection, indexed by shard and slot: the number of the segment that holds its newest write.
    last_segment: Vec<Vec<u64>>,
}

/// The contents of the batch, apart from the segment that is still being filled (`OpenSegment`).
struct Contents {
    /// Log records in their on-disk format.
    log: BatchBuilder,
    last: Option<Zxid>,
    records: u64,
    closed: Vec<Segment>,
    unconfirmed_syncs: u32,
    handed: Moments,
    made: Moments,
}

impl Contents {
    fn new(log: BatchBuilder) -> Self {
        let (handed, made) = (Moments::default(), Moments::default());
        Self { log, last: None, records: 0, closed: Vec::new(), unconfirmed_syncs: 0, handed, made }
    }
}

struct OpenSegment {
    changes: Vec<Change>,
    frames: Vec<u8>,
    replies: Vec<Vec<Reply>>,
    has_replies: bool,
    /// Whether a transaction was applied, so that the segment needs a new tree version.
    has_transactions: bool,
}

/// A batch that accepts no more writes. This struct holds the batch's responses, changes and bookkeeping, but not its
/// log records.
pub(super) struct Sealed {
    last: Option<Zxid>,
    records: u64,
    segments: Vec<Segment>,
    unconfirmed_syncs: u32,
    handed: Moments,
    made: Moments,
}

impl Sealed {
    /// The last record's zxid.
    pub(super) const fn last(&self) -> Option<Zxid> {
        self.last
    }

    pub(super) const fn records(&self) -> u64 {
        self.records
    }

    pub(super) fn changes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.changes.len() as u64).sum()
    }

    /// The number of `sync` requests that wait for a quorum to confirm that this server is still the leader.
    pub(super) const fn unconfirmed_syncs(&self) -> u32 {
        self.unconfirmed_syncs
    }

    /// The times at which the shards passed the batch's requests to the replica.
    pub(super) const fn handed(&self) -> &Moments {
        &self.handed
    }

    /// Returns the batch's segments, and the times at which its records were created.
    pub(super) fn into_parts(self) -> (Vec<Segment>, Moments) {
        (self.segments, self.made)
    }
}

impl OpenSegment {
    fn new(shards: usize) -> Self {
        let replies = vec![Vec::new(); shards];
        Self { changes: Vec::new(), frames: Vec::new(), replies, has_replies: false, has_transactions: false }
    }

    /// An empty segment with room for as much as this one holds. See [`BatchBuilder::successor`].
    fn successor(&self) -> Self {
        Self {
            changes: with_room_for(&self.changes),
            frames: with_room_for(&self.frames),
            replies: self.replies.iter().map(|replies| with_room_for(replies)).collect(),
            has_replies: false,
            has_transactions: false,
        }
    }
}

/// An empty vector with room for as many items as `items` has, up to 32 KiB.
fn with_room_for<T>(items: &[T]) -> Vec<T> {
    Vec::with_capacity(items.len().min((32 << 10) / size_of::<T>()))
}

impl OpenBatch {
    pub(super) fn new(shards: usize) -> Self {
        Self {
            contents: Contents::new(BatchBuilder::new()),
            segment: OpenSegment::new(shards),
            record: Vec::new(),
            segment_number: 1,
            last_segment: vec![Vec::new(); shards],
        }
    }

    /// Whether the batch has neither records nor responses.
    pub(crate) fn is_empty(&self) -> bool {
        let Self { contents, segment, .. } = self;
        !segment.has_transactions && !segment.has_replies && contents.last.is_none() && contents.closed.is_empty()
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
    pub(crate) const fn made(&self) -> &Moments {
        &self.contents.made
    }

    /// Records the time at which a shard passed one of this batch's requests to the replica.
    pub(crate) fn note_handed(&mut self, at: Instant) {
        self.contents.handed.note(at);
    }

    /// Where the pipeline puts a request's record, response and changes.
    pub(super) const fn sink(&mut self) -> Sink<'_> {
        Sink { log: &mut self.record, reply: &mut self.segment.frames, changes: &mut self.segment.changes }
    }

    /// Returns the log record that the pipeline has just written through `sink`.
    pub(crate) fn new_record(&self) -> &[u8] {
        &self.record
    }

    /// Moves the pipeline's new record into the batch.
    pub(super) fn add_record(&mut self, zxid: Zxid, now: Instant) {
        self.contents.log.push(zxid, &self.record);
        self.record.clear();
        self.contents.last = Some(zxid);
        self.contents.made.note(now);
        self.contents.records += 1;
        self.note_applied();
    }

    /// Records that a transaction was applied in the open segment.
    pub(crate) const fn note_applied(&mut self) {
        self.segment.has_transactions = true;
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
        let changes_before = self.segment.changes.len();
        self.segment.replies[usize::from(connection.shard)].push(Reply { connection, changes_before, kind });
        self.segment.has_replies = true;
    }

    /// Where the next response frame begins.
    pub(crate) const fn frames_len(&self) -> usize {
        self.segment.frames.len()
    }

    /// Calls `put` to append a response frame, and returns the frame's byte range.
    pub(crate) fn put_frame(&mut self, put: impl FnOnce(&mut Vec<u8>)) -> Range<usize> {
        let start = self.frames_len();
        put(&mut self.segment.frames);
        start..self.frames_len()
    }

    /// Queues the frame that begins at offset `start` as a response. If `close` is set, the connection is closed after
    /// that response.
    pub(crate) fn reply_with_frame(&mut self, connection: ConnectionId, start: usize, close: bool) {
        let frame = start..self.frames_len();
        let kind = match (close, frame.is_empty()) {
            (true, true) => ReplyKind::Close,
            (true, false) => ReplyKind::Last(frame),
            (false, _) => ReplyKind::Answer(frame),
        };
        self.reply(connection, kind);
    }

    /// Drops the response frame that begins at offset `start`. Used when no local client waits for that response.
    pub(crate) fn discard_frame(&mut self, start: usize) {
        self.segment.frames.truncate(start);
    }

    /// Whether the open segment holds the connection's newest write.
    pub(super) fn segment_has_write_of(&self, connection: ConnectionId) -> bool {
        self.last_segment[usize::from(connection.shard)].get(connection.slot as usize) == Some(&self.segment_number)
    }

    /// Remembers that the open segment holds the connection's newest write.
    pub(super) fn note_write_of(&mut self, connection: ConnectionId) {
        let slots = &mut self.last_segment[usize::from(connection.shard)];
        let slot = connection.slot as usize;
        if slots.len() <= slot {
            slots.resize(slot + 1, 0);
        }
        slots[slot] = self.segment_number;
    }

    pub(super) const fn segment_has_transactions(&self) -> bool {
        self.segment.has_transactions
    }

    /// The version of the last closed segment.
    pub(super) fn newest_version(&self) -> Option<&Version> {
        self.contents.closed.last().map(|segment| &segment.version)
    }

    /// Closes the open segment. `version` must include all its writes.
    pub(super) fn end_segment(&mut self, version: Version) {
        let OpenSegment { changes, frames, replies, .. } = self.take_segment();
        self.contents.closed.push(Segment { version, changes, replies, frames });
    }

    fn take_segment(&mut self) -> OpenSegment {
        self.segment_number += 1;
        let next = self.segment.successor();
        std::mem::replace(&mut self.segment, next)
    }

    /// Finishes the current batch and starts an empty one. Returns the finished batch and its log records. `version`
    /// must include all writes of the finished batch.
    pub(super) fn seal(&mut self, version: Version) -> (Sealed, Option<Batch>) {
        self.end_segment(version);
        let next = Contents::new(self.contents.log.successor());
        let Contents { log, last, records, closed, unconfirmed_syncs, handed, made } =
            std::mem::replace(&mut self.contents, next);
        (Sealed { last, records, segments: closed, unconfirmed_syncs, handed, made }, log.finish())
    }

    /// Drops the contents.
    pub(super) fn clear(&mut self) {
        self.take_segment();
        self.contents = Contents::new(BatchBuilder::new());
    }
}
