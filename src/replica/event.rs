//! Events and actions: the interface between the [`Replica`](super::Replica) and all I/O.
//!
//! Traffic between servers passes through as raw bytes. The replica parses the packets itself, so the simulator can
//! split the stream anywhere. The caller must keep the order of actions for the same destination: the log, a peer, a
//! link or a shard.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use super::message::{ShardBatch, ToShard};
use crate::ids::{ServerId, SessionId, Zxid};
use crate::quorum::Membership;
use crate::storage::epochs::EpochChange;
use crate::storage::log::Batch;
use crate::time::{Instant, WallTime};
use crate::tree::{Tree, Version};
pub use crate::zab::{LearnerRank, LinkId};

/// Replica settings, filled in by `config`.
#[derive(Clone, Debug)]
pub struct Options {
    /// How many shards there are.
    pub shards: usize,
    /// Transactions after which a snapshot is written, at the latest (`snapCount`).
    pub snapshot_txns_max: u64,
    /// Bytes of log after which a snapshot is written, at the latest (`snapSizeLimitInKb`); 0: no limit.
    pub snapshot_bytes_max: u64,
    /// Interval between checks of container and TTL znodes, in milliseconds (`znode.container.checkIntervalMs`).
    pub container_check_interval_ms: u64,
    /// How many of them may be removed in a minute (`znode.container.maxPerMinute`).
    pub containers_per_minute_max: u32,
    /// Random seed, used for example to stagger snapshots.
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

/// One attempt of this server to reach its leader. Numbers are never used again.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct DialId(pub u32);

/// An input to the replica.
pub enum Event {
    /// Messages from a shard.
    Shard(ShardBatch),
    /// All records up to this one are durable.
    LogDurable(Zxid),
    /// The log guarantees space for batches while their total cost since server start does not exceed `admit_through`.
    LogRoom {
        /// The limit for the total cost, in bytes.
        admit_through: u64,
        /// Whether the disk currently has no space beyond that.
        full: bool,
    },
    /// A snapshot is written and durable.
    SnapshotDone(Zxid),
    /// A timer event, sent several times per tick.
    Tick,

    /// The configurations are durable. Sent once per [`Action::Configure`].
    Configured,
    /// The configurations could not be saved. A restart would use the previous ones.
    ConfigureFailed,
    /// The epochs are durable ([`Action::SaveEpochs`]).
    EpochsSaved,
    /// There was no disk space for the epochs. The previous ones remain.
    EpochsFailed,
    /// The log was truncated, and this is the state at its new end ([`Action::Truncate`]).
    Truncated(Box<Reloaded>),
    /// The data before the truncation point is no longer available. Nothing was changed.
    TruncateImpossible,
    /// The leader's snapshot is durable and has replaced the local state ([`Action::Install`]).
    Installed(Zxid),
    /// There was no disk space for the leader's snapshot. The disk is unchanged.
    InstallFailed(Zxid),

    /// A vote arrived on the election port.
    Notification {
        /// The sender.
        from: ServerId,
        /// The frame without its length.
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
    /// More of a snapshot was sent to the learner ([`Action::SnapshotToLink`]).
    LinkProgress(LinkId),
    /// The kernel has accepted everything queued for the learner before [`Action::TellWhenSent`].
    LinkSent(LinkId),
    /// A learner's connection was closed.
    LinkClosed(LinkId),
    /// The addresses of a member ([`Action::LookUpMember`]); none if they could not be looked up in time.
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
    /// Its znodes.
    pub tree: Tree,
    /// Its sessions and their timeouts in milliseconds.
    pub sessions: BTreeMap<SessionId, i32>,
}

/// An operation that the caller performs for the replica.
pub enum Action {
    /// Append these records to the log, as one group commit.
    Append(Batch),
    /// Write a snapshot of this version, with the sessions of the same moment. The log is durable through it.
    Snapshot {
        /// The tree.
        version: Version,
        /// Sessions and their timeouts in milliseconds.
        sessions: Vec<(SessionId, i32)>,
    },
    /// Send a message to a shard.
    ToShard(usize, ToShard),

    /// The configurations changed. Use them for new peer connections, and make them durable before any later log
    /// record. Answer with [`Event::Configured`] or [`Event::ConfigureFailed`].
    Configure {
        /// The committed configuration.
        committed: Arc<Membership>,
        /// A newer proposed configuration, if there is one.
        last_seen: Option<Arc<Membership>>,
    },
    /// Save the epochs durably, leaving `None` fields unchanged. Answer each with [`Event::EpochsSaved`], in order.
    SaveEpochs(EpochChange),
    /// Truncate the log after this zxid and reload the state. Answer with [`Event::Truncated`].
    Truncate(Zxid),
    /// Replace the stored state with the leader's snapshot. Answer with [`Event::Installed`].
    Install {
        /// The tree.
        version: Version,
        /// Sessions and their timeouts in milliseconds.
        sessions: Vec<(SessionId, i32)>,
        /// Whether the snapshot contains none of this server's data. If so, the storage keeps the current files instead
        /// of those replaced earlier.
        is_foreign: bool,
    },

    /// Send a vote, connecting first if necessary. It replaces an unsent vote for the same server. Resend it after a
    /// reconnect.
    Notify {
        /// The receiver.
        to: ServerId,
        /// The frame without its length.
        bytes: Arc<[u8]>,
    },
    /// If true, accept learners on the quorum port. If false, close the port and all links.
    Listen(bool),
    /// Send to a learner.
    ToLink(LinkId, Vec<u8>),
    /// Send this state to a learner in Apache's snapshot format, in order with everything else on the link.
    SnapshotToLink {
        /// The receiver.
        link: LinkId,
        /// The tree.
        version: Version,
        /// Sessions and their timeouts in milliseconds.
        sessions: Vec<(SessionId, i32)>,
        /// The content for [`CONFIG_PATH`](crate::pipeline::CONFIG_PATH), if the state includes a reconfiguration that
        /// is not active yet.
        configuration: Option<Arc<Membership>>,
    },
    /// Send a learner the log's records after `after` up to `through`, in order with everything else on this link, each as
    /// [`put_committed`](crate::wire::quorum::put_committed) writes it. They are durable. If they cannot be read, close the connection and
    /// report [`Event::LinkClosed`].
    LogToLink {
        /// The receiver.
        link: LinkId,
        /// The last record that the learner has.
        after: Zxid,
        /// The last record to send.
        through: Zxid,
    },
    /// Report [`Event::LinkSent`] when the kernel has taken everything that was sent to this learner before.
    TellWhenSent(LinkId),
    /// Keep the log after this zxid for learners, as far as space allows. `None`: no learner needs it.
    KeepLog(Option<Zxid>),
    /// Close a learner's connection after sending its queued data.
    CloseLink(LinkId),
    /// Look up the addresses that the configuration names for this server. [`Event::MemberAddresses`] answers soon, even without a name server.
    LookUpMember(ServerId),
    /// Connect to the leader, retrying as configured. Answer with [`Event::LeaderConnected`] or [`Event::LeaderLost`].
    Dial(DialId, ServerId),
    /// Send to the leader.
    ToLeader(DialId, Vec<u8>),
    /// Close the connection to the leader, and report no more events for it.
    HangUp(DialId),
}
