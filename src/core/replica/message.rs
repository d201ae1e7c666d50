//! Messages between the shards and the replica. They are batched, so that all messages from one event loop turn cost
//! the receiver only one wake-up.

use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;

use crate::ids::{Epoch, ServerId, SessionId, Zxid};
use crate::latency::{Namespaces, Stages};
use crate::metrics::Metrics;
use crate::time::{Instant, WallTime};
use crate::tree::Version;
use crate::wire::acl::Identities;
use crate::wire::connect::Password;
use crate::wire::header::Xid;
use crate::wire::op::OpCode;
use crate::wire::trust::Trust;
use crate::zab::LinkId;

use super::batch::Published;
pub use super::close_reason::CloseReason;
pub use super::connection_id::ConnectionId;
use super::transfer::{Transfer, TransferRefused};

/// The messages that a shard has collected for the replica since it sent its previous batch.
#[derive(Debug, Default)]
pub struct ShardBatch {
    /// The concatenated request bodies.
    pub bodies: Vec<u8>,
    /// The messages, in the order in which the shard produced them.
    pub items: Vec<ShardItem>,
}

impl ShardBatch {
    /// An empty batch with space for as many bytes as this one has. Growing would copy large values once more.
    #[must_use]
    pub fn successor(&self) -> Self {
        const LEN_MAX: usize = 4 << 20;
        Self { bodies: Vec::with_capacity(self.bodies.len().min(LEN_MAX)), items: Vec::new() }
    }

    /// Whether the batch has no items.
    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }
}

/// One message from a shard.
#[derive(Debug)]
pub enum ShardItem {
    /// A client opens or resumes a session.
    Connect(Connect),
    /// A write request or a `sync`.
    Write(Write),
    /// The shard heard from a client. This keeps the client's session alive.
    Heartbeat {
        /// The client's connection.
        connection: ConnectionId,
        /// The client's session.
        session: SessionId,
        /// The time of the activity.
        at: Instant,
    },
    /// Keeps a session alive while its client waits to resume it, if the password is right. The handshake response
    /// waits for earlier writes, and the client cannot send pings until it has that response.
    Resuming {
        /// The session that the client asked for.
        session: SessionId,
        /// The password that the client sent.
        password: Password,
        /// The session timeout that the client asked for.
        timeout_ms: i32,
        /// When the handshake arrived.
        since: Instant,
    },
    /// Confirms a disconnect for [`CloseReason::Evicted`], even if the connection had ended before.
    Evicted {
        /// The connection.
        connection: ConnectionId,
        /// Whether it was open until now.
        was_open: bool,
    },
}

/// The handshake of a connection.
#[derive(Debug)]
pub struct Connect {
    /// The connection on which the handshake arrived.
    pub connection: ConnectionId,
    /// The session to resume, or `SessionId::NONE` for a new one.
    pub session: SessionId,
    /// The session password, or `None` if it had the wrong length.
    pub password: Option<Password>,
    /// The session timeout that the client requested, in milliseconds.
    pub timeout_ms: i32,
    /// The newest zxid that the client has seen.
    pub last_zxid_seen: Zxid,
    /// When the shard passed this handshake to the replica.
    pub enqueued_at: Instant,
}

impl Connect {
    /// A request for a new session, from a client that has seen no zxid yet.
    pub fn new_session(connection: ConnectionId, timeout_ms: i32) -> Self {
        Self {
            connection,
            session: SessionId::NONE,
            password: None,
            timeout_ms,
            last_zxid_seen: Zxid::ZERO,
            enqueued_at: Instant::default(),
        }
    }
}

/// A request that the shard does not answer itself, and passes to the replica.
#[derive(Debug)]
pub struct Write {
    /// The connection.
    pub connection: ConnectionId,
    /// The connection's session.
    pub session: SessionId,
    /// The client's request id.
    pub xid: Xid,
    /// The operation.
    pub op: OpCode,
    /// The client's identities, for ACL checks.
    pub identities: Identities,
    /// The position of the request's body in [`ShardBatch::bodies`].
    pub body: Range<usize>,
    /// Whether the session has reads queued between its previous write and this one. Those reads must see the state
    /// between the two writes, so that state needs its own tree version.
    pub after_read: bool,
    /// When the shard passed the request to the replica.
    pub enqueued_at: Instant,
}

#[cfg(test)]
impl Write {
    /// Builds a write that is the only request of its batch. Its client has no authenticated identities.
    pub(super) fn single(connection: ConnectionId, session: SessionId, xid: i32, op: OpCode, body: &[u8]) -> Self {
        Self {
            connection,
            session,
            xid: Xid(xid),
            op,
            identities: Vec::new().into(),
            body: 0..body.len(),
            after_read: false,
            enqueued_at: Instant::default(),
        }
    }
}

/// The kinds of queries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueryKind {
    /// The server's statistics: counters, latencies and totals.
    Stats,
    /// The details of each connection.
    Connections,
    /// The sessions and their ephemerals.
    Sessions,
    /// A list of all watches.
    Watches,
    /// Each shard's numbers of watches, watched paths and watching sessions.
    WatchCounts,
    /// The same, and a hash of each watched path, because several shards may have it.
    WatchHashes,
    /// Reset the counters and latencies. The answer carries their values from before the reset.
    ResetStats,
    /// Reset the counters of each connection.
    ResetConnections,
    /// Begin a transfer of the leadership.
    Transfer(Transfer),
    /// Take a snapshot. The answer describes the state before it starts.
    Snapshot,
}

/// A message from the replica to a shard.
#[derive(Clone)]
pub enum ToShard {
    /// The tree versions, watch events and responses of a batch that has become durable.
    Published(Arc<Published>),
    /// Close this connection at once.
    Disconnect(ConnectionId, CloseReason),
    /// The session of this connection has moved to another server. The shard waits for one tick and then closes the
    /// connection. It closes the connection earlier if the client sends a request other than `closeSession`. Apache's
    /// leader also closes the connection on such a request.
    SessionMoved(ConnectionId),
    /// The server's role has changed. The shard closes its connections, and serves new ones according to the new role,
    /// starting from this tree version.
    ServingState(ServingState, Version),
    /// The server's role has changed, but its connections stay. The shard keeps its version and its lease.
    RoleChanged(ServingState),
    /// Whether a member may advertise ClickHouse Keeper's writes. If not, the shard closes the connections that have
    /// seen their flags. A standalone server always may, and sends no such message.
    KeeperWrites(bool),
    /// Shut down. This is the last message.
    Stop,
}

/// The server's role, which determines which clients it serves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ServingState {
    /// Not part of an ensemble. Serves clients.
    #[default]
    Standalone,
    /// The server has no leader. It refuses new connections.
    Looking,
    /// No leader. Serves read-only clients (`readonlymode.enabled`).
    ReadOnly,
    /// Leader. Serves clients unless `leaderServes` is off.
    Leading,
    /// Follower. Serves clients.
    Following,
    /// Observer. Serves clients.
    Observing,
}

impl ServingState {
    /// All roles.
    pub const ALL: [Self; 6] =
        [Self::Looking, Self::Standalone, Self::Leading, Self::Following, Self::Observing, Self::ReadOnly];

    /// The name for operators, as `srvr` prints it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Standalone => "standalone",
            Self::Looking => "looking",
            Self::ReadOnly => "read-only",
            Self::Leading => "leader",
            Self::Following => "follower",
            Self::Observing => "observer",
        }
    }

    /// The role with this [name](Self::name).
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|role| role.name() == name)
    }

    /// Whether this is a member without a leader.
    pub const fn is_leaderless(self) -> bool {
        matches!(self, Self::Looking | Self::ReadOnly)
    }
}

/// The replica's statistics, for four-letter commands.
#[derive(Clone, Debug, Default)]
pub struct ReplicaReport {
    /// All sessions. Filled in only for `QueryKind::Sessions`.
    pub sessions: Vec<SessionReport>,
    /// Number of sessions.
    pub session_count: u64,
    /// Sizes of the last, smallest and largest transaction in bytes. All are zero until this server creates a
    /// transaction, which only a standalone server or a leader does.
    pub proposal_size: [u64; 3],
    /// Counters, summaries and latencies since the server started or since the last `srst`.
    pub metrics: Metrics,
    /// How long requests waited for their batch, and how long batches waited for a quorum. Covers the time since the
    /// server started or since the last `srst`.
    pub stages: Stages,
    /// The number of requests that were rejected for exceeding a hard quota. Covers the time since the server started
    /// or since the last `srst`.
    pub quota_errors: Namespaces<u64>,
    /// How far the log and the snapshots reach.
    pub log: LogReport,
    /// Samples of the tree digest, oldest first. Each has the zxid at which it was taken.
    pub digests: Vec<(Zxid, u64)>,
    /// For `QueryKind::Transfer`: why the transfer has not begun.
    pub transfer_refused: Option<TransferRefused>,
    /// The ensemble status, or `None` on a standalone server.
    pub ensemble: Option<EnsembleReport>,
}

/// How far the log and the snapshots reach, for `lgif` and `csnp`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogReport {
    /// The last record in the log.
    pub last: Zxid,
    /// The last transaction that clients can see.
    pub committed: Zxid,
    /// The last snapshot that was loaded or written.
    pub snapshot: Zxid,
    /// Whether another snapshot is being written.
    pub is_snapshot_running: bool,
}

/// The part of the replica's state that health checks need.
#[derive(Clone, Debug, Default)]
pub struct Condition {
    /// The ensemble status, or `None` on a standalone server.
    pub ensemble: Option<EnsembleReport>,
    /// On a leader: the number of synchronized voters, including the leader.
    pub synced_voters: Option<u64>,
    /// Whether the log cannot grow.
    pub is_disk_full: bool,
    /// Whether the log has also used up the space that it had allocated, so that writes are refused.
    pub is_log_exhausted: bool,
    /// On a leader: whether it refuses writes, because too few voters have disk space.
    pub is_quorum_full: bool,
    /// Whether a member's log has made no progress for so long that the member would not lead.
    pub is_log_hanging: bool,
    /// Whether writes that add data are refused for lack of memory.
    pub is_memory_low: bool,
    /// The size of the tree, as its quota counts it.
    pub tree_bytes: u64,
    /// That quota, in bytes.
    pub memory_quota: u64,
}

impl Condition {
    /// The server's role.
    pub fn serving_state(&self) -> ServingState {
        self.ensemble.as_ref().map_or(ServingState::Standalone, |ensemble| ensemble.serving_state)
    }
}

/// Running totals of the replica's work. The replica has no clock and cannot time itself. So the caller compares the
/// totals before and after an event loop turn, to find out what took the time.
#[derive(Clone, Copy, Debug, Default)]
pub struct WorkDone {
    /// Transactions that were created or applied. `srst` resets this number and `commits`.
    pub transactions: u64,
    /// The number of sessions that have ended while they had a connection.
    pub ended_sessions: u64,
    /// The number of transactions that this member has seen committed.
    pub commits: u64,
}

/// A member's ensemble status, for four-letter commands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EnsembleReport {
    /// This server's role.
    pub serving_state: ServingState,
    /// The number of members that vote.
    pub voters: u64,
    /// The leader, if known.
    pub leader: Option<ServerId>,
    /// The epoch of that leader.
    pub epoch: Epoch,
    /// How long the last election took, in milliseconds; `None` before the first.
    pub election_ms: Option<u64>,
    /// Elections begun since the server started.
    pub elections: u64,
    /// The number of proposals that are waiting for a quorum.
    pub outstanding_proposals: u64,
    /// Transactions that were committed under the present leader.
    pub commits: u64,
    /// The servers with an open election connection to this one. The I/O code that runs the replica fills this in.
    pub contacts: Vec<ServerId>,
    /// The leader's learners.
    pub learners: Vec<LearnerReport>,
    /// On the leader: the number of unanswered `sync` requests, from its own clients and from learners.
    pub pending_syncs: u64,
    /// The number of transactions after which this server's digest differed from the leader's.
    pub digest_mismatches: u64,
    /// How far this member's history is trusted, and what it waits for.
    pub history: HistoryReport,
}

/// Why a member does not serve, as far as its history is the reason. See "Trust" in the protocol guide.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HistoryReport {
    /// The member's trust state.
    pub trust: Trust,
    /// During an election: the voters whose votes are missing or do not count, in ascending order.
    pub waits_for: Vec<ServerId>,
    /// The last leader or candidate that this member has declined, because that server lacks committed records. `None`
    /// once the member serves.
    pub declined: Option<ServerId>,
    /// Whether the admin command `restore` has replaced the data, and the member has met no leader with the same data.
    pub is_newly_restored: bool,
    /// Whether the tree's digest has differed from a leader's, and no snapshot has replaced the tree yet.
    pub has_wrong_tree: bool,
    /// Whether the member has set damaged files aside or has lost its log, and no leader has replaced those records yet.
    pub has_damaged_files: bool,
    /// The voters under which the history was written, if the member list was edited and no leader has continued it since.
    pub former_voters: Vec<ServerId>,
    /// Whether the member is empty although its archive is not, and has seen no server with data.
    pub awaits_data: bool,
    /// Whether a leader was elected, and has not answered this member on its quorum port. On that leader: whether it has no
    /// learner.
    pub lacks_link: bool,
    /// Whether the leader lets this server wait, because no voter lists it.
    pub is_unlisted: bool,
}

/// A learner as its leader sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LearnerReport {
    /// The learner's id.
    pub server: ServerId,
    /// Whether the learner is an observer, which does not vote.
    pub is_observer: bool,
    /// Whether it has finished synchronizing.
    pub is_synced: bool,
    /// The last transaction that the learner has acknowledged.
    pub acked: Zxid,
    /// The number of proposals that the learner has not acknowledged.
    pub lag: u64,
    /// The number of requests that the learner has forwarded to the leader.
    pub requests: u64,
    /// The learner's connection, or `None` if it is closing.
    pub link: Option<LinkReport>,
}

/// A learner's connection to the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkReport {
    /// The connection.
    pub id: LinkId,
    /// The learner's address.
    pub peer: SocketAddr,
    /// When the connection was accepted.
    pub opened: WallTime,
    /// The number of packets received from the learner.
    pub received: u64,
    /// The number of packets sent to the learner.
    pub sent: u64,
    /// The highest zxid in a packet to the learner.
    pub last_sent: Zxid,
    /// The number of entries in the send queue. The replica cannot see that queue, so the server's I/O code fills in
    /// this field.
    pub queued: u64,
    /// Bytes in the send queue.
    pub queued_bytes: u64,
}

/// A session, for `dump`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionReport {
    /// The session id.
    pub session: SessionId,
    /// The session's timeout in milliseconds.
    pub timeout_ms: i32,
    /// Milliseconds until the session expires if its client stays idle.
    pub expires_in_ms: u64,
}
