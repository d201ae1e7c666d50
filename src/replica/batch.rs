//! Batches of writes. A batch is first open (accepting writes), then in flight (being logged), then published.
//!
//! A batch is one group commit. It is split into *segments* wherever a client's read must see the state between two of
//! its own writes. Each segment has its own tree version, but all share one disk sync.
//!
//! Responses are stored as encoded frames, grouped by shard, each with the number of changes that precede it. A shard
//! fires the watches for those changes first. So a client receives a watch event before any response that shows the
//! change.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use crate::ids::{SessionId, Zxid};
use crate::quorum::Membership;
use crate::storage::log::BatchBuilder;
use crate::time::Instant;
use crate::tree::{Change, Version};
use crate::wire::connect::Password;

use super::message::ConnectionId;

/// A durable batch, shared by all shards.
pub struct Published {
    /// In order; a shard takes them one at a time.
    pub segments: Vec<Segment>,
    /// When the batch was released to clients.
    pub decided: Instant,
}

impl Published {
    /// Whether the batch has a response for a client of this shard.
    pub fn answers(&self, shard: usize) -> bool {
        self.segments.iter().any(|segment| !segment.replies[shard].is_empty())
    }
}

/// Consecutive writes and the resulting tree version.
pub struct Segment {
    /// The tree after all of its writes.
    pub version: Version,
    /// The changes made by its writes, in order.
    pub changes: Vec<Change>,
    /// Answers by shard, in the order of the writes.
    pub replies: Vec<Vec<Reply>>,
    /// The frames that the replies point into.
    pub frames: Vec<u8>,
}

/// A response that is held until its batch is durable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply {
    /// The receiver.
    pub connection: ConnectionId,
    /// How many of the segment's changes come before it.
    pub changes_before: usize,
    /// The content.
    pub kind: ReplyKind,
}

/// The content of a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplyKind {
    /// A frame to send.
    Answer(Range<usize>),
    /// The last frame to send: the session is closed.
    Last(Range<usize>),
    /// The handshake succeeded.
    Opened {
        /// The session.
        session: SessionId,
        /// Its timeout.
        timeout_ms: i32,
        /// Its password.
        password: Password,
    },
    /// The handshake failed: no such session, or a wrong password.
    Refused,
    /// Close the connection after its earlier responses: the session has ended, the client is ahead of the server, or
    /// the log has no space for a new session.
    Close,
}

/// The batch that accepts new writes.
#[derive(Default)]
pub(super) struct OpenBatch {
    /// Log records in their on-disk format.
    pub(super) log: BatchBuilder,
    /// The last record's zxid.
    pub(super) last: Option<Zxid>,
    /// How many records there are.
    pub(super) records: u64,
    /// Segments that are closed.
    pub(super) closed: Vec<Segment>,
    /// The open segment (this field and the next three).
    pub(super) changes: Vec<Change>,
    pub(super) frames: Vec<u8>,
    pub(super) replies: Vec<Vec<Reply>>,
    pub(super) replies_len: usize,
    /// Whether the open segment has records.
    pub(super) segment_has_records: bool,
    /// On a leader: a concatenated copy of the records, for the learners. Empty otherwise.
    pub(super) proposals: Vec<u8>,
    /// Their zxids, and where each ends.
    pub(super) proposal_ends: Vec<(Zxid, usize)>,
    /// The configuration that its last record proposes, if it does.
    pub(super) reconfiguration: Option<Arc<Membership>>,
    /// Number of `sync` requests that wait for a quorum to confirm the leader.
    pub(super) unconfirmed_syncs: u32,
    /// Whether it answers a reconfiguration that this server has yet to save.
    pub(super) awaits_configuration: bool,
    /// When its requests were handed over by the shards.
    pub(super) handed: Moments,
    /// When its records were made.
    pub(super) made: Moments,
}

/// Run-length encoded timestamps. There are few distinct ones, because the clock is read once per turn.
#[derive(Clone, Debug, Default)]
pub(super) struct Moments(Vec<(Instant, u64)>);

impl Moments {
    pub(super) fn note(&mut self, at: Instant) {
        match self.0.last_mut() {
            Some((last, count)) if *last == at => *count += 1,
            _ => self.0.push((at, 1)),
        }
    }

    /// The age of each timestamp at `now`, with its count.
    pub(super) fn ages(&self, now: Instant) -> impl Iterator<Item = (Duration, u64)> {
        self.0.iter().map(move |(at, count)| (now.since(*at), *count))
    }

    pub(super) fn count(&self) -> u64 {
        self.0.iter().map(|(_, count)| count).sum()
    }
}

impl OpenBatch {
    pub(super) fn new(shards: usize) -> Self {
        Self { replies: vec![Vec::new(); shards], ..Self::default() }
    }

    /// Whether the batch has neither records nor responses.
    pub(super) fn is_empty(&self) -> bool {
        !self.segment_has_records && self.last.is_none() && self.closed.is_empty() && self.replies_len == 0
    }

    /// Queues a response until this batch is published.
    pub(super) fn reply(&mut self, connection: ConnectionId, kind: ReplyKind) {
        let changes_before = self.changes.len();
        self.replies[usize::from(connection.shard)].push(Reply { connection, changes_before, kind });
        self.replies_len += 1;
    }

    /// Closes the open segment. `version` must include all its writes.
    pub(super) fn end_segment(&mut self, version: Version) {
        let shards = self.replies.len();
        self.closed.push(Segment {
            version,
            changes: std::mem::take(&mut self.changes),
            replies: std::mem::replace(&mut self.replies, vec![Vec::new(); shards]),
            frames: std::mem::take(&mut self.frames),
        });
        self.replies_len = 0;
        self.segment_has_records = false;
    }
}
