//! The messages in the inboxes of the replica and of the log thread.

use std::ops::Range;

use tokio::sync::oneshot;
use zoo_core::ids::SessionId;
use zoo_core::quorum::Configurations;
use zoo_core::replica::event::Reloaded;
use zoo_core::replica::message::ShardBatch;
use zoo_core::replica::{NotEnded, SessionEnd};
use zoo_core::storage::engine::{Command, Report};
use zoo_core::time::Instant;
use zoo_core::tree::Tree;

use crate::monitor::query::{Query, ShardPart};

/// A message to the replica.
pub(super) enum ToReplicaInbox {
    /// A batch of messages from a shard.
    Shard(ShardBatch),
    /// A shard needs data from all threads.
    Query(Query),
    /// One shard's part of the answer.
    QueryPart(Query, Box<ShardPart>),
    /// An operator ends a session.
    EndSession(SessionEnd, SessionEndReply),
    /// Answered by [`Replica::has_session`](zoo_core::replica::Replica::has_session).
    HasSession(SessionId, oneshot::Sender<Option<bool>>),
    /// From the log thread.
    Log(LogMessage),
    /// Finish the accepted requests, then exit.
    Stop,
    /// Exit as in a power failure: nothing more is made durable or sent.
    Crash,
}

/// Takes the number of the ephemeral znodes that the session had.
pub(super) type SessionEndReply = oneshot::Sender<Result<usize, NotEnded>>;

/// A message from the replica to the log thread.
pub(super) enum LogCommand {
    /// A command for the log core.
    Core(Command),
    /// Save these configurations before running later commands. Answered by [`LogMessage::Configured`] or
    /// [`LogMessage::ConfigureFailed`].
    Configure(Configurations),
    /// Free this tree before running later commands. Answered by [`LogMessage::Freed`].
    Free(Box<Tree>),
    /// Exit at once, as in a power failure.
    Crash,
}

/// A message from the log thread to the replica.
pub(super) enum LogMessage {
    /// A report from the log core.
    Report(Report),
    /// The state that was read back from disk after the log was truncated.
    Reloaded(Box<Reloaded>),
    /// The tree from a `Free` command is gone.
    Freed,
    /// The ensemble configurations from a `Configure` command have been saved durably.
    Configured,
    /// The configurations could not be saved. The reason was logged.
    ConfigureFailed,
    /// The store has no archive, or the operator accepts an empty tree. The member has waited for that.
    MayBeginEmpty,
    /// A disk operation exceeded the warning threshold. The range holds its start and end times.
    SlowDisk(Range<Instant>),
    /// The disk failed. Pending records will never become durable.
    Failed,
}
