//! Batches of writes. A batch is first open (accepting writes), then in flight (being logged), then published.
//!
//! A batch is one group commit. If a client sends a write, a read and another write, the read must see the state
//! between the two writes. The batch is split into sub-batches at each such point. Each sub-batch has its own tree
//! version, but all share one disk sync.
//!
//! A client must receive a watch event before any response that shows the change. Each response therefore records how
//! many znode changes precede it. The shard fires the watches for those changes first, and then sends the response. The
//! batch stores its responses as encoded frames, grouped by shard.

use std::ops::Range;

use crate::ids::SessionId;
use crate::time::Instant;
use crate::tree::{Change, ReplacedAcl, Version};
use crate::wire::connect::Password;

use super::close_reason::CloseReason;
use super::connection_id::ConnectionId;

/// A durable batch, shared by all shards.
pub struct Published {
    /// The sub-batches, in order. A shard processes them one at a time.
    pub sub_batches: Vec<SubBatch>,
    /// When the batch was released to clients.
    pub decided: Instant,
}

impl Published {
    /// About how many requests the batch completes, here or on other servers.
    pub fn request_count(&self) -> usize {
        let count = |one: &SubBatch| one.changes.len().max(one.replies.iter().map(Vec::len).sum());
        self.sub_batches.iter().map(count).sum()
    }

    /// Whether the batch has a response for a client of this shard.
    pub fn answers(&self, shard: usize) -> bool {
        self.sub_batches.iter().any(|sub_batch| !sub_batch.replies[shard].is_empty())
    }
}

/// Consecutive writes and the resulting tree version.
pub struct SubBatch {
    /// The tree after all writes of this sub-batch.
    pub version: Version,
    /// The changes that the sub-batch's writes made, in order.
    pub changes: Vec<Change>,
    /// The ACLs that they replaced, in order, each with the number of changes before that.
    pub replaced_acls: Vec<(usize, ReplacedAcl)>,
    /// The responses to the writes, in one list per shard. Each list is in the order of the writes.
    pub replies: Vec<Vec<Reply>>,
    /// The encoded response frames. The entries of `replies` point into this buffer.
    pub frames: Vec<u8>,
}

/// A response that is held until its batch is durable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply {
    /// The connection that receives the response.
    pub connection: ConnectionId,
    /// How many of the sub-batch's znode changes precede this response. The shard fires their watches before it sends
    /// the response.
    pub changes_before: usize,
    /// The content.
    pub kind: ReplyKind,
}

/// The content of a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplyKind {
    /// A response frame to send, given as its byte range in the sub-batch's `frames`.
    Answer(Range<usize>),
    /// The last frame to send on this connection, because the session is closed.
    Last(Range<usize>),
    /// The handshake succeeded.
    Opened {
        /// The session.
        session: SessionId,
        /// The session's timeout.
        timeout_ms: i32,
        /// The session's password.
        password: Password,
    },
    /// The handshake failed: no such session, or a wrong password.
    Refused,
    /// Close the connection after its earlier responses are sent.
    Close(CloseReason),
}
