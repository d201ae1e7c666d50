//! Events and actions: the interface between the [`Replica`](super::Replica) and all I/O.
//!
//! Events and actions carry the traffic between servers as raw bytes. The replica parses the packets itself, so the
//! simulator can split the stream anywhere.
//!
//! The caller must perform the actions for each destination in the order in which the replica produced them. A
//! destination is the log, a peer, a link or a shard.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::message::{ShardBatch, ToShard};
use crate::ids::{ServerId, SessionId, Zxid};
use crate::quorum::Configurations;
use crate::storage::engine::{Command, Report};
use crate::storage::recovery::Recovered;
use crate::storage::transfer::StateWriter;
use crate::time::{Instant, WallTime};
use crate::tree::Tree;
pub use crate::zab::{LearnerRank, LinkId};

/// Replica settings, filled in by `config`.
#[derive(Clone, Debug)]
pub struct Options {
    /// The number of shards.
    pub shards: usize,
    /// Maximum number of transactions between two snapshots (`snapCount`). `None` lets it grow with the tree.
    pub snapshot_txns_max: Option<u64>,
    /// A snapshot is written after at most this many bytes of log (`snapSizeLimitInKb`). 0 means no limit.
    pub snapshot_bytes_max: u64,
    /// Interval between checks of container and TTL znodes, in milliseconds (`znode.container.checkIntervalMs`).
    pub container_check_interval_ms: u64,
    /// How many container and TTL znodes may be removed per minute (`znode.container.maxPerMinute`).
    pub containers_per_minute_max: u32,
    /// The longest interval between two ticks: a quarter of `tickTime`, within bounds. A tick that is late by more than
    /// this shows that the process was paused.
    pub tick_period: Duration,
    /// How long a clean shutdown waits for the accepted requests.
    pub drain_timeout: Duration,
    /// Random seed, used to stagger snapshots and to derive the ids of new logs.
    pub seed: u64,
}

/// Both clocks, read once per event by the caller.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// Monotonic time, for timeouts.
    pub instant: Instant,
    /// Wall-clock time, for znode timestamps.
    pub wall: WallTime,
}

/// Identifies one attempt to connect to the leader. Ids are never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct DialId(pub u32);

/// An input to the replica.
pub enum Event {
    /// Messages from a shard.
    Shard(ShardBatch),
    /// A report from the log core.
    Log(Report),
    /// The state that the caller has reloaded from disk after the log was truncated. The caller sends this event instead
    /// of [`Report::Truncated`] if the replica has dropped its tree.
    Reloaded(Box<Reloaded>),
    /// The answer to [`Action::Free`].
    Freed,
    /// The time of [`Replica::next_tick`](super::Replica::next_tick) has come.
    Tick,
    /// Begins a clean shutdown, which ends with [`Replica::has_stopped`](super::Replica::has_stopped).
    Stop,

    /// The ensemble configurations (committed and proposed) are durable. This event is sent once per
    /// [`Action::Configure`].
    Configured,
    /// Saving the ensemble configurations failed. A restart would use the previously saved ones.
    ConfigureFailed,

    /// A vote arrived on the election port.
    Notification {
        /// The server that sent the vote.
        from: ServerId,
        /// The frame without its length prefix.
        bytes: Vec<u8>,
    },
    /// An election connection to this peer is established. It carries votes in both directions.
    PeerConnected(ServerId),
    /// The peer is unreachable: its last election connection closed, or connecting failed.
    PeerLost(ServerId),
    /// A learner has connected to the quorum port, from this address.
    LinkOpened(LinkId, SocketAddr),
    /// Bytes received from a learner.
    LinkBytes(LinkId, Vec<u8>),
    /// Another piece of a snapshot was sent to the learner. [`Action::SnapshotToLink`] started this transfer.
    LinkProgress(LinkId),
    /// The answer to [`Action::ReportWhenSent`]. The kernel has accepted all data that was queued for the learner at
    /// the time of that action.
    LinkSent(LinkId),
    /// A learner's connection was closed.
    LinkClosed(LinkId),
    /// The addresses of a member, in answer to [`Action::LookUpMember`]. The list is empty if they could not be looked
    /// up in time.
    MemberAddresses(ServerId, Vec<IpAddr>),
    /// The connection to the leader is established ([`Action::Dial`]).
    LeaderConnected(DialId),
    /// Bytes received from the leader.
    LeaderBytes(DialId, Vec<u8>),
    /// The leader could not be reached, or the connection to it has ended.
    LeaderLost(DialId),
}

/// A state read back from the disk.
pub struct Reloaded {
    /// The tree of znodes.
    pub tree: Tree,
    /// The sessions, each with its timeout in milliseconds.
    pub sessions: BTreeMap<SessionId, i32>,
}

impl From<Recovered> for Reloaded {
    fn from(recovered: Recovered) -> Self {
        Self { tree: recovered.tree, sessions: recovered.sessions }
    }
}

/// An operation that the caller performs for the replica.
pub enum Action {
    /// Pass this command to the log core. Return the log core's reports to the replica as [`Event::Log`].
    Log(Command),
    /// Wait until no version of this tree is held, and then free it. Do so after the earlier log commands, and before the
    /// later ones, which may load another tree. Answer with [`Event::Freed`].
    Free(Box<Tree>),
    /// Send a message to a shard.
    ToShard(usize, ToShard),

    /// Save the committed and the proposed configuration, because one of them has changed. Both must be durable before
    /// any later log record is. Also use both for new peer connections. Answer with [`Event::Configured`] or
    /// [`Event::ConfigureFailed`].
    Configure(Configurations),

    /// Send a vote to another server, and connect to that server first if necessary. If an earlier vote for that
    /// destination is still unsent, this vote replaces it. After a reconnect, the caller must send the vote again.
    Notify {
        /// The server to send the frame to.
        to: ServerId,
        /// The encoded vote, without the length prefix.
        bytes: Arc<[u8]>,
    },
    /// Opens (true) or closes (false) the quorum port, on which learners connect. Closing the port also closes all
    /// learner connections.
    Listen(bool),
    /// Send to a learner.
    ToLink(LinkId, Bytes),
    /// Send a snapshot to a learner. It must keep its place in the order of the messages on this link.
    SnapshotToLink(LinkId, StateWriter),
    /// Send a learner the log records in the range (`after`, `through`]. Keep them in order with the other data sent on
    /// this link. Encode each record with [`put_committed`](crate::wire::quorum::put_committed). The records are
    /// durable. If they cannot be read, close the connection and report [`Event::LinkClosed`].
    LogToLink {
        /// The link to the learner that receives the records.
        link: LinkId,
        /// The last record that the learner has.
        after: Zxid,
        /// The last record to send.
        through: Zxid,
    },
    /// Report [`Event::LinkSent`] when the kernel has accepted all data queued for this learner so far.
    ReportWhenSent(LinkId),
    /// Close a learner's connection after sending its queued data.
    CloseLink(LinkId),
    /// Resolve the configured addresses of the given member. Answer promptly with [`Event::MemberAddresses`], even if
    /// DNS is unavailable.
    LookUpMember(ServerId),
    /// Connect to the leader, retrying as configured. Answer with [`Event::LeaderConnected`] or [`Event::LeaderLost`].
    Dial(DialId, ServerId),
    /// Like [`Action::Dial`], but connect to the `observerMasterPort` of the first of these followers that accepts.
    DialMasters(DialId, Vec<ServerId>),
    /// Send these bytes to the leader.
    ToLeader(DialId, Bytes),
    /// Close the connection to the leader, and report no more events for it.
    HangUp(DialId),
}

#[cfg(test)]
impl Event {
    pub(super) fn durable(through: Zxid) -> Self {
        Self::Log(Report::Durable { through, took: crate::storage::disk::Took::default() })
    }

    pub(super) fn space(admit_through: u64, full: bool) -> Self {
        use crate::storage::engine::{Room, RoomState};
        let (state, spare) = if full { (RoomState::Full, 0) } else { (RoomState::Ok, u64::MAX) };
        Self::Log(Report::Room(Room { admit_through, state, spare, ..Room::UNLIMITED }))
    }
}
