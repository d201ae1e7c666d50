//! The server's startup options. `config` fills them from the operator's configuration.

use std::fmt;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use zoo_core::ids::ServerId;
use zoo_core::memory_plan::MemoryPlan;
use zoo_core::pipeline;
use zoo_core::quorum::{Configurations, Member, Membership};
use zoo_core::replica::{self, LOG_SPACE_EXTRA_BYTES, USUAL_RECORD_LEN};
use zoo_core::shard;
use zoo_core::storage::startup::Role;
use zoo_core::storage::timeline::Limits;
use zoo_core::storage::{self, recovery};
use zoo_core::tree;
use zoo_core::zab::QueueLimits;

use super::audit;
use super::peer_tls::PeerTls;
use crate::admin;
use crate::current::Current;
use crate::datadir::{DataDir, Layout, Rules};
pub use crate::monitor::ServerInfo;
use crate::os::executor::backend::Choice;
use crate::os::fs::disk;
use crate::os::{clock, process};
use crate::tls;

/// Options of a complete server.
#[derive(Clone, Debug)]
pub struct Options {
    /// The plaintext client address. With `None`, clients can only connect by TLS.
    pub listen: Option<SocketAddr>,
    /// Where clients connect by TLS (`secureClientPort`); needs [`ShardOptions::tls`].
    pub secure_listen: Option<SocketAddr>,
    /// The maximum number of connections that may wait to be accepted.
    pub listen_backlog: u32,
    /// Where snapshots are kept.
    pub snapshot_folder: PathBuf,
    /// The folder for the log. It may be the same as the snapshot folder.
    pub log_folder: PathBuf,
    /// What the server does about missing folders and data.
    pub rules: Rules,
    /// A random number that becomes the log's id if the folder is empty and a new log is created.
    pub log_id: u64,
    /// Threads that help to decode a snapshot.
    pub recovery_threads: usize,
    /// The server's id, which forms the top byte of its session ids.
    pub server_id: ServerId,
    /// Whether session passwords may be derived from a secret key (see `session::password`). If any member disables
    /// this option, the whole ensemble derives passwords from the session id alone, as Apache does. Anyone who knows a
    /// session's id can then compute its password.
    pub session_keys: bool,
    /// Assignment of threads to cores.
    pub cores: Cores,
    /// The I/O backend (`zoo.io`).
    pub io: Choice,
    /// Maximum number of client connections from one address (`maxClientCnxns`). 0 means no limit.
    pub connections_per_address_max: u32,
    /// Maximum number of client connections in total (`maxCnxns`). 0 means no limit.
    pub connections_max: u32,
    /// Options of the shards.
    pub shard: ShardOptions,
    /// Options of the pipeline, which turns requests into transactions.
    pub pipeline: pipeline::Options,
    /// Options of the replica.
    pub replica: replica::Options,
    /// Options of the log core.
    pub storage: storage::engine::Options,
    /// The server logs a warning if a log sync takes longer than this (`fsync.warningthresholdms`).
    pub sync_warning: Duration,
    /// Options of the data tree.
    pub tree: tree::Options,
    /// Ensemble options; `None` for a standalone server.
    pub ensemble: Option<EnsembleOptions>,
    /// The queue that receives the records of the audit log. `None` if auditing is off.
    pub audit: Option<Arc<audit::Queue>>,
    /// Continuous archiving, if it is on.
    pub backup: Option<BackupOptions>,
    /// The state of the server's own certificates and logins, which its health reports.
    pub credentials: Arc<admin::credentials::Credentials>,
    /// An injected fault that makes a chosen disk write or sync fail. Only for tests that run real processes.
    pub fault: Option<crate::os::fs::faulty::Fault>,
}

impl Options {
    /// Defaults for a standalone server with its data in `folder`, on a loopback port that the system chooses. Threads
    /// are not pinned to cores. The `config` module and embedded servers both start from these values.
    pub fn in_folder(folder: &Path) -> Self {
        let hash_seed = process::random();
        let pipeline = pipeline::Options::default();
        let cores = Cores { shards: vec![None], replica: None, log: None, replica_joins_shard: false, are_own: false };
        let info = ServerInfo {
            about: admin::status::About::default(),
            client_port: 0,
            data_folder: folder.to_owned(),
            log_folder: folder.to_owned(),
            started: clock::now(),
        };
        Self {
            listen: Some(SocketAddr::from(([127, 0, 0, 1], 0))),
            secure_listen: None,
            listen_backlog: 1024,
            snapshot_folder: folder.to_owned(),
            log_folder: folder.to_owned(),
            rules: Rules::default(),
            log_id: process::random(),
            recovery_threads: 1,
            server_id: ServerId(0),
            session_keys: true,
            connections_per_address_max: 0,
            connections_max: 0,
            shard: ShardOptions {
                core: shard::Options {
                    // The start fits these two into the memory.
                    buffered_bytes_max: usize::MAX,
                    watch_bytes_max: usize::MAX,
                    hash_seed,
                    auth: pipeline.auth.clone(),
                    ..shard::Options::default()
                },
                sasl: None,
                tls: None,
                whitelist: admin::Whitelist::parse(None, false),
                info: Arc::new(info),
            },
            replica: replica::Options {
                shards: cores.shards.len(),
                snapshot_txns_max: None,
                snapshot_bytes_max: 4 << 30,
                container_check_interval_ms: 60_000,
                containers_per_minute_max: 10_000,
                // The server takes these two from the options of its shards.
                tick_period: Duration::ZERO,
                drain_timeout: Duration::ZERO,
                seed: process::random(),
            },
            cores,
            io: Choice::Auto,
            storage: storage::engine::Options::default(),
            sync_warning: SYNC_WARNING,
            tree: tree::Options {
                hash_seed,
                owners: pipeline.owners(),
                recent_bytes_max: Some(tree::RecentChanges::BYTES_MAX),
                value_bytes_max: shard::FRAME_BYTES_MAX,
                ..tree::Options::default()
            },
            pipeline,
            ensemble: None,
            audit: None,
            backup: None,
            credentials: Arc::default(),
            fault: None,
        }
    }

    /// Lowers the bounds that follow from the memory `limit`.
    pub(super) fn fit_into(&mut self, limit: u64) {
        let (limit, shard) = (usize::try_from(limit).unwrap_or(usize::MAX), &mut self.shard.core);
        let plan = MemoryPlan::of(limit as u64);
        shard.buffered_bytes_max = shard.buffered_bytes_max.min(plan.buffers as usize);
        shard.watch_bytes_max = shard.watch_bytes_max.min(plan.watches as usize);
        self.tree.recent_bytes_max = self.tree.recent_bytes_max.map(|bytes| bytes.min(plan.recent_changes as usize));
        if let Some(EnsembleOptions { replica, peers, .. }) = &mut self.ensemble {
            let queues = QueueLimits::of(limit, replica.packet_bytes_max);
            replica.zab.queues = queues;
            replica.history.bytes_max = queues.history;
            peers.link_bytes_assured = queues.assured;
        }
    }

    /// The data directory of the server with these options.
    pub fn data_dir(&self) -> DataDir {
        let member = self.ensemble.as_ref().map(|ensemble| &ensemble.replica);
        let role = member.map_or(Role::Standalone, |it| Role::of(it.my_id, it.configurations.committed()));
        let disk_options = disk::Options { io: self.io, ..disk::Options::default() };
        DataDir {
            layout: Layout { snapshots: self.snapshot_folder.clone(), log: self.log_folder.clone() },
            role,
            members: member.map(|member| member.configurations.committed().clone()),
            limits: Limits {
                request_bytes_max: self.shard.core.frame_bytes_max,
                session_timeout_max_ms: self.pipeline.session_timeout_max_ms,
            },
            rules: self.rules,
            disk_options: if self.storage.force_sync { disk_options } else { disk_options.without_syncs() },
            fault: self.fault,
            recovery: recovery::Options {
                tree: self.tree,
                threads: self.recovery_threads,
                is_member: member.is_some(),
                history_records_max: member.map_or(0, |member| member.history.count_max),
                history_bytes_max: member.map_or(0, |member| member.history.bytes_max),
            },
            log: storage::engine::Options {
                keeps_log_for_learners: member.is_some(),
                usual_record_len: USUAL_RECORD_LEN,
                reserve: LOG_SPACE_EXTRA_BYTES,
                ..self.storage.clone()
            }
            .checked(),
            log_id: self.log_id,
            time_to_forget_promises: member.map_or(Duration::ZERO, |member| member.zab.time_to_forget_promises()),
            archive: self.backup.as_ref().map(|backup| backup.store.clone()),
        }
    }
}

/// Options of continuous archiving.
#[derive(Clone, Debug)]
pub struct BackupOptions {
    /// The place of the archive.
    pub store: Arc<dyn storage::archive::Store>,
    /// Its address (`zoo.backup.store`).
    pub address: String,
    /// Options of the state machine.
    pub archiver: storage::archive::Options,
    /// The most log that stays on disk only because it is not archived, in bytes (`zoo.backup.hold`).
    pub hold_bytes: u64,
}

/// Options of an ensemble member.
#[derive(Clone, Debug)]
pub struct EnsembleOptions {
    /// The options for leader election and replication.
    pub replica: replica::EnsembleOptions,
    /// Connections to the other servers.
    pub peers: PeerOptions,
    /// Saves the configuration whenever it changes. If this is `None`, a restarted server uses its initial
    /// configuration again.
    pub config_store: Option<Arc<dyn ConfigStore>>,
}

/// Stores the ensemble's configurations. Called on the log thread, so a configuration is durable before any later log
/// record.
pub trait ConfigStore: fmt::Debug + Send + Sync {
    /// Durably saves the `committed` configuration. Also saves `last_seen`, a newer proposed configuration, if there is
    /// one.
    ///
    /// # Errors
    /// A message for the operator that says what could not be written and why. After an error, the server does not
    /// acknowledge the configuration. It leaves the quorum and retries, whereas Apache ZooKeeper continues despite the
    /// error.
    fn save(&self, committed: &Membership, last_seen: Option<&Membership>) -> Result<(), String>;

    /// Writes the files again that the next start needs and another program has removed. Returns whether all are there.
    fn restore_lost(&self) -> bool;
}

impl EnsembleOptions {
    /// Uses Apache's defaults, with `tickTime` 2000, `initLimit` 10 and `syncLimit` 5.
    pub fn new(my_id: ServerId, membership: Arc<Membership>) -> Self {
        let replica = replica::EnsembleOptions::new(my_id, membership.clone());
        Self { replica, peers: PeerOptions::new(my_id, membership), config_store: None }
    }
}

/// Addresses, timeouts and limits for connections to the other servers.
#[derive(Clone, Debug)]
pub struct PeerOptions {
    /// This server's id.
    pub my_id: ServerId,
    /// All servers and their addresses. This server must also be able to connect to the members of the proposed
    /// configuration, so that the reconfiguration can complete.
    pub configurations: Configurations,
    /// This server's own member entry, with its addresses. The committed configuration lacks this entry if this server
    /// is about to join or was removed.
    pub own: Option<Member>,
    /// Whether to listen for peers on all addresses of the machine (`quorumListenOnAllIPs`), not only on the configured
    /// ones.
    pub listen_on_all: bool,
    /// The port on which every follower accepts observers (`observerMasterPort`).
    pub observer_master_port: Option<u16>,
    /// Whether a member may have several addresses (`multiAddress.enabled`). This requires all servers to support the
    /// feature.
    pub multi_address: bool,
    /// Maximum number of attempts to open the election port (`electionPortBindRetry`), or 0 for no limit. The attempts
    /// are one second apart.
    pub bind_tries_max: u32,
    /// Replaces `bind_tries_max` while this server's own name resolves to no address of this machine.
    pub name_tries_max: u32,
    /// How long it may take to connect to an election port (`cnxTimeout`).
    pub connect_timeout: Duration,
    /// How long a peer may take to prove its identity (`quorumCnxnTimeoutMs`).
    pub handshake_timeout: Duration,
    /// The total time allowed for all attempts to connect to the leader. It comes from `connectToLearnerMasterLimit`,
    /// or from `initLimit` if that setting is 0.
    pub dial_budget: Duration,
    /// Delay between two attempts to connect to the leader (`leaderConnectDelayDuringRetryMs`).
    pub dial_pause: Duration,
    /// Maximum bytes queued for one learner or for the leader. Beyond it the connection is closed.
    pub link_bytes_max: usize,
    /// See [`QueueLimits::assured`].
    pub link_bytes_assured: usize,
    /// TLS between servers. With `None`, all connections are plaintext.
    pub tls: Option<PeerTls>,
    /// SASL between servers, if it is enabled.
    pub sasl: Option<super::peer_sasl::PeerSasl>,
}

impl PeerOptions {
    /// The quorum, election and observer master ports of this server that other machines may reach.
    pub fn exposed_ports(&self) -> Vec<u16> {
        let Some(own) = &self.own else { return Vec::new() };
        let addresses = own.addresses.iter().flat_map(|address| [&address.quorum, &address.election]);
        let exposed = addresses.filter(|address| self.listen_on_all || !address.is_loopback());
        let mut ports: Vec<_> = exposed.map(|address| address.port).collect();
        ports.extend(self.observer_master_port.filter(|_| !ports.is_empty() && own.is_participant()));
        ports
    }

    /// Uses Apache's defaults, with `tickTime` 2000, `initLimit` 10 and `syncLimit` 5.
    pub fn new(my_id: ServerId, membership: Arc<Membership>) -> Self {
        Self {
            my_id,
            own: membership.members.get(&my_id).cloned(),
            configurations: Configurations::new(membership, None),
            listen_on_all: false,
            observer_master_port: None,
            multi_address: false,
            bind_tries_max: 3,
            name_tries_max: 3,
            connect_timeout: Duration::from_secs(5),
            handshake_timeout: Duration::from_secs(10),
            dial_budget: Duration::from_secs(20),
            dial_pause: Duration::from_millis(100),
            link_bytes_max: 1 << 30,
            link_bytes_assured: QueueLimits::MAX.assured,
            tls: None,
            sasl: None,
        }
    }
}

/// Apache's default for `fsync.warningthresholdms`.
pub const SYNC_WARNING: Duration = Duration::from_secs(1);

/// Assignment of threads to cores. `None` leaves a thread unpinned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cores {
    /// The core of each shard.
    pub shards: Vec<Option<usize>>,
    /// The CPU core on which the replica runs.
    pub replica: Option<usize>,
    /// The log thread's core.
    pub log: Option<usize>,
    /// Whether the replica runs on the first shard's thread, because they share a core or a small quota.
    pub replica_joins_shard: bool,
    /// Whether these cores are reserved for this server, which has no CPU quota.
    pub are_own: bool,
}

impl Cores {
    /// Whether the thread on `core` may poll before it sleeps, because no other thread needs that core.
    pub fn may_poll_on(&self, core: Option<usize>) -> bool {
        let threads = self.shards.iter().chain([&self.replica, &self.log]);
        // With two cores, polling would leave none for the kernel and other programs.
        let has_enough = self.are_own && !self.replica_joins_shard;
        has_enough && core.is_some() && threads.filter(|own| **own == core).count() == 1
    }
}

/// Options of a shard.
#[derive(Clone, Debug)]
pub struct ShardOptions {
    /// Options of the state machine.
    pub core: shard::Options,
    /// SASL for clients. With `None`, a SASL request succeeds without authenticating the client.
    pub sasl: Option<SaslOptions>,
    /// The TLS options for clients, or `None` if TLS is disabled.
    pub tls: Option<TlsOptions>,
    /// The allowed four-letter commands.
    pub whitelist: admin::four_letter::Whitelist,
    /// Information for `conf`, `envi` and other commands.
    pub info: Arc<ServerInfo>,
}

/// SASL for clients.
#[derive(Clone, Debug)]
pub struct SaslOptions {
    /// The users and their passwords.
    pub users: Current<pipeline::auth::digest_md5::Users>,
    /// The server's principal and keytab. With them, clients log in with GSSAPI, and `users` is not used.
    pub kerberos: Option<crate::os::net::kerberos::Login>,
    /// How authenticated names become `sasl` ids.
    pub ids: super::principals::IdRules,
}

/// TLS for clients.
#[derive(Clone, Debug)]
pub struct TlsOptions {
    /// The private key, certificates and settings for TLS handshakes.
    pub acceptor: tls::Acceptor,
    /// `client.portUnification`: the plaintext port also accepts TLS.
    pub port_unification: bool,
    /// Maximum number of concurrent handshakes. Further connections wait.
    pub handshakes_max: u32,
    /// The time limit for a TLS handshake.
    pub handshake_timeout: Duration,
    /// What a client's certificate must name.
    pub client_names: ClientNames,
}

/// What a client's certificate must name.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum ClientNames {
    /// Nothing.
    #[default]
    Ignored,
    /// The client's address (`ssl.clientHostnameVerification`).
    Address,
    /// That address or its PTR name (`ssl.allowReverseDnsLookup`).
    AddressOrName,
}
