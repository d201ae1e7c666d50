//! Server status for four-letter commands. The server fills it in and [`super::answer()`] formats it.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::net::SocketAddr;
use std::sync::Arc;

use zoo_core::ids::{ServerId, SessionId, Zxid};
use zoo_core::latency::{Operations, Stages};
pub use zoo_core::metrics::ResponseBytes;
use zoo_core::replica::TransferRefused;
use zoo_core::replica::message::{LogReport, ServingState};
use zoo_core::time::WallTime;
use zoo_core::watch::WatchSummary;
use zoo_core::wire::keeper::Features;
use zoo_core::wire::op::OpCode;

use super::health::Health;
use super::keyed::Keyed;
use super::metrics::{Metrics, Tally};
use super::recorded::Recorded;
use super::session_paths::SessionPaths;

/// The data that the commands report. [`super::needs`] lists the fields that each command uses. The other fields may
/// stay empty.
#[derive(Clone, Debug, Default)]
pub struct Status {
    /// The overall status of the server. Most commands use it.
    pub server: ServerStatus,
    /// `conf`, `envi`: values that are constant while the server runs.
    pub about: About,
    /// `envi`: the name of the I/O backend. `None` while the server starts.
    pub io_backend: Option<&'static str>,
    /// All connections, including the one that sent the command, for `cons`, `stat` and `dump`.
    pub connections: Vec<ConnectionStatus>,
    /// The sessions and their ephemeral znodes, for `dump`.
    pub sessions: SessionStatus,
    /// The data watches of each session, for `wchc` and `wchp`. They include the watches set by getData and
    /// exists, as well as persistent and recursive watches. Child watches are excluded.
    pub watches: SessionPaths,
    /// The totals of the data watches, for `wchs`.
    pub watch_summary: WatchSummary,
    /// `admp`: a JSON object that identifies the admin port, if the server has one.
    pub admin_port: Option<serde_json::Value>,
    /// `apiv`, `ftfl`: the extensions of ClickHouse Keeper that the server advertises.
    pub keeper: Features,
    /// `lgif`, `csnp`: how far the log and the snapshots reach.
    pub log: LogReport,
    /// The metrics for `mntr`.
    pub monitor: MonitorStatus,
    /// `srvr`, `stat`, `mntr`, `dump`: additional status of an ensemble member. `None` for a standalone server.
    pub ensemble: Option<EnsembleStatus>,
    /// `srvr`, `stat`, `mntr`: the server's health.
    pub health: Option<Health>,
    /// The size of the snapshot directory in bytes, for `dirs` and `conf`.
    pub data_dir_bytes: u64,
    /// Bytes in the log directory, as shown by the `dirs` and `conf` commands.
    pub log_dir_bytes: u64,
    /// The memory figures that `envi` prints. If this is `None`, `envi` omits those lines.
    pub memory: Option<MemoryStatus>,
    /// For the `hash` command: the tree's digest at every 128th zxid, oldest first. Only the last [`DIGESTS_MAX`] are
    /// kept.
    pub digests: Vec<(Zxid, u64)>,
    /// For `ydld` and `rqld`: why the transfer has not begun.
    pub transfer_refused: Option<TransferRefused>,
    /// The trace mask that `gtmk` and `stmk` report. For `stmk`, this is the newly set value. The mask has no effect on
    /// the server.
    pub trace_mask: i64,
}

/// Values that are constant while the server runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct About {
    /// The settings that `conf` prints.
    pub conf: ConfStatus,
    /// The environment that `envi` prints.
    pub environment: EnvironmentStatus,
}

/// How many tree digests are kept for the four-letter command `hash` (`DataTree.DIGEST_LOG_LIMIT`).
pub const DIGESTS_MAX: usize = 1024;

/// The server keeps the tree digest at each zxid that is a multiple of this number (Apache's
/// `DataTree.DIGEST_LOG_INTERVAL`).
pub const DIGEST_INTERVAL: i64 = 128;

/// The initial trace mask (`ZooTrace`'s default).
pub const TRACE_MASK_DEFAULT: i64 = 306;

/// The status and statistics of the whole server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerStatus {
    /// The current role.
    pub mode: ServingState,
    /// The client port that is actually bound.
    pub client_port: u16,
    /// Latency of all requests (both reads and writes), in microseconds.
    pub latency: Tally,
    /// Frames read, including four-letter commands.
    pub packets_received: u64,
    /// Frames written.
    pub packets_sent: u64,
    /// Open client connections, including the one that sent the command.
    pub connections: u64,
    /// Requests in progress.
    pub outstanding: u64,
    /// The last applied transaction.
    pub zxid: Zxid,
    /// The number of znodes, including system znodes.
    pub node_count: u64,
}

/// The data for `conf`. As in Apache, -1 means "not set".
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConfStatus {
    /// The TLS port, -1 for none.
    pub secure_client_port: i32,
    /// Absolute path of the snapshot directory (`dataDir/zoo-1`).
    pub data_dir: String,
    /// Absolute path of the log directory (`dataLogDir/zoo-1`).
    pub data_log_dir: String,
    /// `tickTime`, milliseconds.
    pub tick_ms: u32,
    /// `maxClientCnxns`, 0 for no limit.
    pub cnxns_per_address_max: u32,
    /// `minSessionTimeout`, milliseconds.
    pub timeout_min_ms: u32,
    /// `maxSessionTimeout`, milliseconds.
    pub timeout_max_ms: u32,
    /// `clientPortListenBacklog`, -1 if not set.
    pub listen_backlog: i32,
    /// The server's `myid`, or 0 for a standalone server.
    pub server_id: i64,
    /// Additional settings of an ensemble member.
    pub member: Option<MemberStatus>,
}

/// The data for `conf` on an ensemble member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberStatus {
    /// `initLimit`, in ticks.
    pub init_limit: u32,
    /// The `syncLimit` setting, in ticks.
    pub sync_limit: u32,
    /// Where votes are exchanged.
    pub election_port: u16,
    /// The port that learners connect to.
    pub quorum_port: u16,
    /// Whether the server is an observer.
    pub is_observer: bool,
    /// The configuration of the ensemble as text.
    pub membership: String,
}

/// The status of an ensemble member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EnsembleStatus {
    /// The number of voting servers.
    pub quorum_size: u64,
    /// On an observer: the leader's id, if known.
    pub observer_master: Option<i64>,
    /// Elections begun since the server started.
    pub elections: u64,
    /// The sessions known to a learner, with their timeouts in milliseconds.
    pub global_sessions: BTreeMap<SessionId, i32>,
    /// The status that only a leader has. `None` on other servers.
    pub leader: Option<LeaderStatus>,
    /// On the leader: how many transactions each learner lags behind.
    pub lags: BTreeMap<i64, u64>,
    /// The leader, if known.
    pub leader_id: Option<ServerId>,
    /// On the leader: the observers that are up to date.
    pub observers: Vec<ObserverStatus>,
}

/// An observer's connection to the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ObserverStatus {
    /// The observer's id.
    pub server: ServerId,
    /// The observer's address.
    pub peer: SocketAddr,
    /// When the connection was accepted.
    pub established: WallTime,
    /// The number of entries in the leader's send queue for this observer. Each entry is a group of packets.
    pub queued: u64,
    /// The total size of the packets in the send queue, in bytes.
    pub queued_bytes: u64,
    /// The packet counts since the connection was accepted.
    pub counts: PacketCounts,
    /// The zxid of the last transaction that the leader has sent.
    pub last_zxid: Zxid,
}

/// The traffic between a leader and a learner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PacketCounts {
    /// Packets from the learner.
    pub received: u64,
    /// The number of packets sent to the learner.
    pub sent: u64,
    /// Requests that the learner has forwarded.
    pub requests: u64,
}

impl PacketCounts {
    /// The traffic since `earlier`.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Self {
        Self {
            received: self.received.saturating_sub(earlier.received),
            sent: self.sent.saturating_sub(earlier.sent),
            requests: self.requests.saturating_sub(earlier.requests),
        }
    }
}

/// The status of a leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaderStatus {
    /// The number of followers and observers.
    pub learners: u64,
    /// The number of followers that are up to date.
    pub synced_followers: u64,
    /// Observers that are up to date.
    pub synced_observers: u64,
    /// The number of `sync` requests that are not answered yet.
    pub pending_syncs: u64,

    /// How long this server has been the leader, in milliseconds.
    pub uptime_ms: u64,
    /// The sizes of the last, the smallest and the largest proposal, in bytes. `None` before the first proposal.
    pub proposal_size: Option<[u64; 3]>,
}

impl LeaderStatus {
    /// The sizes of the last, smallest and largest proposal. Before the first proposal all three are -1, as in Apache's
    /// `BufferStats`.
    pub(super) fn proposal_sizes(&self) -> [i64; 3] {
        self.proposal_size.map_or([-1; 3], |sizes| sizes.map(u64::cast_signed))
    }
}

/// One client connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectionStatus {
    /// The client's address.
    pub peer: SocketAddr,
    /// When the connection was accepted.
    pub accepted: WallTime,
    /// Whether the connection uses TLS.
    pub is_secure: bool,
    /// Whether the server is reading from this connection. False under back-pressure, and for the connection that asked
    /// for this report.
    pub reading: bool,
    /// Whether responses are waiting to be written to the socket.
    pub writing: bool,
    /// The number of the connection's requests that are in progress.
    pub queued: u64,
    /// The number of frames received from the client.
    pub received: u64,
    /// The number of frames sent to the client.
    pub sent: u64,
    /// The connection's session, or `None` if it has none yet.
    pub session: Option<ConnectionSession>,
    /// When the connection will be closed if it stays idle. `None` if it has no idle timeout.
    pub expires: Option<WallTime>,
}

impl ConnectionStatus {
    /// The bit mask of Java's `SelectionKey.interestOps`: 1 if the connection is reading, plus 4 if it is writing.
    pub(super) fn interest_ops(&self) -> u8 {
        u8::from(self.reading) + 4 * u8::from(self.writing)
    }
}

/// Session details of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectionSession {
    /// The session's id.
    pub id: SessionId,
    /// The last operation answered; `None` before the first.
    pub last_op: Option<OpCode>,
    /// Negotiated timeout, milliseconds.
    pub timeout_ms: u32,
    /// The xid of the last request that was answered. `None` if there is none, or if its xid was negative, as for a
    /// ping.
    pub last_cxid: Option<i32>,
    /// The zxid in the last response.
    pub last_zxid: Zxid,
    /// When the last response was sent, in milliseconds on the server's monotonic clock.
    pub last_response_ms: u64,
    /// Latency of the last request, microseconds.
    pub last_latency_us: u64,
    /// Latencies of the connection's requests, in microseconds.
    pub latency: Tally,
}

/// The session data for `dump`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SessionStatus {
    /// The sessions, grouped by the time at which they will expire if they stay idle.
    pub expiring: BTreeMap<WallTime, BTreeSet<SessionId>>,
    /// Ephemeral znodes by session.
    pub ephemerals: SessionPaths,
}

/// The data that `mntr` needs in addition to [`ServerStatus`].
#[derive(Clone, Debug, Default)]
pub struct MonitorStatus {
    /// Counters, summaries and latencies, merged across threads.
    pub metrics: Metrics,
    /// Metrics per namespace and per learner.
    pub keyed: Keyed,
    /// Whether the reader may not list the root, and so gets no metrics per namespace.
    pub hides_namespaces: bool,
    /// Latencies by operation, merged across threads.
    pub operations: Operations,
    /// Latencies by stage, merged across threads.
    pub stages: Stages,
    /// The measurements that `srst` has cleared from `metrics`, `keyed`, `operations` and `stages`. `None` if `srst`
    /// has never run.
    pub before_reset: Option<Arc<Recorded>>,
    /// The number of ephemeral znodes.
    pub ephemerals: u64,
    /// Bytes of all paths and data (`DataTree.approximateDataSize`).
    pub approximate_data_bytes: u64,
    /// The total number of data watches and child watches.
    pub watches: u64,
    /// The memory of the cached lists.
    pub cached_list_bytes: u64,
    /// Sessions known to the whole ensemble.
    pub global_sessions: u64,
    /// Sessions known to this server only.
    pub local_sessions: u64,
    /// The last, smallest and largest response size, or `None` if they are not available.
    pub response_bytes: Option<ResponseBytes>,
    /// Failed authentications.
    pub auth_failed: u64,
    /// The probability that a connect request is dropped at random, in parts per million.
    pub connection_drop_ppm: u64,
    /// Time since startup, milliseconds.
    pub uptime_ms: u64,
    /// Open files of the process, `None` if unknown.
    pub open_files: Option<u64>,
    /// The open file limit of the process, `None` if unknown.
    pub open_files_max: Option<u64>,
}

impl MonitorStatus {
    /// Replaces the counters, summaries and latencies.
    pub fn set_recorded(&mut self, Recorded { metrics, keyed, operations, stages }: Recorded) {
        self.metrics = metrics;
        self.keyed = keyed;
        self.operations = operations;
        self.stages = stages;
    }

    /// Adds back the values that `srst` has reset. The counters, summaries and latencies then cover the whole time
    /// since startup.
    pub fn undo_resets(&mut self) {
        let Some(earlier) = self.before_reset.take() else { return };
        let mut recorded = Recorded {
            metrics: take(&mut self.metrics),
            keyed: take(&mut self.keyed),
            operations: take(&mut self.operations),
            stages: take(&mut self.stages),
        };
        recorded.add_earlier(&earlier);
        self.set_recorded(recorded);
    }
}

/// The data for `envi`. Fields that are `None` are omitted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EnvironmentStatus {
    /// Name of the machine.
    pub host_name: Option<String>,
    /// The name of the operating system, such as `Linux`.
    pub os_name: Option<String>,
    /// The CPU architecture as Java names it, such as `amd64` or `aarch64`.
    pub os_arch: Option<String>,
    /// The kernel version, as `uname -r` prints it.
    pub os_version: Option<String>,
    /// The server's user.
    pub user_name: Option<String>,
    /// The home directory of the server's user.
    pub user_home: Option<String>,
    /// The server's working directory at startup.
    pub user_dir: Option<String>,
}

/// Memory statistics of the process and the machine, in MiB.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryStatus {
    /// Memory available on the machine.
    pub free_mb: u64,
    /// The memory limit of the process.
    pub max_mb: u64,
    /// Memory used by the process.
    pub total_mb: u64,
}
