//! Configuration: turns zoo.cfg, the command line and defaults into typed values.
//!
//! A zoo.cfg for Apache ZooKeeper works unchanged, with the same syntax ([`properties`]), keys, units, defaults and
//! errors. Ignored keys are reported once ([`Notices`]). [`Config`] holds every effective value with defaults filled
//! in, so other modules never interpret an absent key. Keys specific to this server begin with `zoo.`:
//!
//! | key | meaning | default |
//! |---|---|---|
//! | `zoo.shards` | number of shards | one for each core that is left |
//! | `zoo.shard.cores` | cores of the shards, as `2-7,9` | every core that replica and log do not use; with 2 cores the replica's |
//! | `zoo.replica.core` | core of the replica | the first; with 2 cores the second |
//! | `zoo.log.core` | core of the log | the first with up to 4 cores, else the second |
//! | `zoo.sessionPasswords` | `secret`: derived from a secret key that the servers share; `apache`: derived from the session's id, as by Apache's server | `secret` |
//! | `zoo.spin` | microseconds that replica and log look for work before they sleep | 0 with up to 4 cores, else 50 |
//!
//! There are three deliberate differences from Apache's server:
//!
//! - Old snapshots are purged unless `autopurge.purgeInterval` disables purging.
//! - `jute.maxbuffer`, `readonlymode.enabled` and `znode.container.*` also work in the file, with or without the
//!   `zookeeper.` prefix. Apache reads them only as Java system properties.
//! - A setting that excludes unauthenticated clients is an error if this server cannot enforce it.

mod client;
mod cores;
mod data_dir;
mod dynamic;
mod ensemble;
mod env_file;
mod error;
mod fill;
mod jaas;
mod jvm_flags;
mod keys;
mod load;
mod members;
mod notices;
pub mod properties;
mod security;
mod settings;
mod spelling;
mod stores;

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, SocketAddr, SocketAddrV6};
use std::path::{Path, PathBuf};

pub use client::{ClientSource, PRIVATE_KEY, client_tls};
pub use cores::{Cores, SHARDS_MAX, SPIN_US_DEFAULT, SPIN_US_MAX, parse_list as parse_core_list};
pub use data_dir::{APACHE_FOLDER, FOLDER, check_log, check_voter, expect_log, folder, prepare, take_initialize};
pub use env_file::Variables;
pub use error::{ConfigError, ErrorKind, Place};
pub use fill::Start;
pub use load::{Machine, Source, load, load_with_environment};
pub use notices::{Notice, NoticeKind, Notices};
pub use security::{SecurityConfig, TlsConfig};

use crate::admin::word::Whitelist;
use crate::pipeline::auth::DigestAlgorithm;
use crate::quorum::{Member, Membership, PeerType};

/// The effective configuration, after defaults, unit conversions and corrections.
#[derive(Clone, Debug)]
pub struct Config {
    /// Client port and connection limits.
    pub client: ClientConfig,
    /// Session settings.
    pub session: SessionConfig,
    /// Authentication and access control.
    pub access: AccessConfig,
    /// TLS and SASL.
    pub security: SecurityConfig,
    /// Features of the data tree.
    pub tree: TreeConfig,
    /// Where and how data is kept.
    pub storage: StorageConfig,
    /// Which thread runs where.
    pub cores: Cores,
    /// `myid`, if there is such a file.
    pub my_id: Option<i64>,
    /// The ensemble this server is to be part of; `None` for a single server.
    pub quorum: Option<QuorumConfig>,
    /// Warnings for the operator.
    pub notices: Notices,
}

/// Client port and connection limits.
#[derive(Clone, Debug)]
pub struct ClientConfig {
    /// `clientPort` and `clientPortAddress`, or the client address of this server's own `server.N` line. `None` if there is only
    /// the port for TLS.
    pub listen: Option<Listen>,
    /// `clientPortListenBacklog`; `None` leaves it to the server (Java's is 50).
    pub listen_backlog: Option<u32>,
    /// `maxClientCnxns`: connections from one address; `None` is no limit.
    pub cnxns_per_address_max: Option<u32>,
    /// `maxCnxns`: total connections; `None` is no limit.
    pub cnxns_max: Option<u32>,
    /// `nio.sessionlessCnxnTimeout`, milliseconds: a connection without a session is closed after it.
    pub sessionless_timeout_ms: u32,
    /// `jute.maxbuffer`, bytes: a longer request is refused and its connection closed.
    pub request_len_max: u32,
    /// `4lw.commands.whitelist`.
    pub four_letter_words: Whitelist,
}

/// An address of this machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Host {
    /// The address without its zone.
    pub ip: IpAddr,
    /// The number of the interface to which a link-local IPv6 address belongs (`fe80::1%eth0`); 0 for all other addresses.
    pub zone: u32,
}

impl Host {
    /// Returns the socket address, including the zone.
    pub fn with_port(self, port: u16) -> SocketAddr {
        match self.ip {
            IpAddr::V4(ip) => SocketAddr::from((ip, port)),
            IpAddr::V6(ip) => SocketAddr::V6(SocketAddrV6::new(ip, port, 0, self.zone)),
        }
    }
}

impl From<SocketAddr> for Host {
    fn from(address: SocketAddr) -> Self {
        let zone = match address {
            SocketAddr::V4(_) => 0,
            SocketAddr::V6(address) => address.scope_id(),
        };
        Self { ip: address.ip(), zone }
    }
}

/// An address to listen on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Listen {
    /// `None`: all interfaces, IPv6 and IPv4.
    pub host: Option<Host>,
    /// TCP port; 0 lets the system choose.
    pub port: u16,
}

/// `host:port`, `*` for all interfaces.
impl fmt::Display for Listen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host {
            None => write!(f, "*:{}", self.port),
            Some(host) => host.with_port(self.port).fmt(f),
        }
    }
}

/// Session settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionConfig {
    /// `tickTime`, milliseconds: the granularity of session timing.
    pub tick_ms: u32,
    /// `minSessionTimeout`, milliseconds; by default 2 ticks.
    pub timeout_min_ms: u32,
    /// `maxSessionTimeout`, milliseconds; by default 20 ticks.
    pub timeout_max_ms: u32,
    /// `readonlymode.enabled`: also allows the four-letter command `isro`.
    pub read_only_mode: bool,
    /// Whether sessions may have passwords that no client can derive. Not with `zoo.sessionPasswords=apache`.
    pub secret_passwords: bool,
}

/// Authentication and access control.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccessConfig {
    /// `enforce.auth.schemes`, if `enforce.auth.enabled`. A client without an identity in one of these schemes may only
    /// authenticate. Any other request gets SESSIONCLOSEDREQUIRESASLAUTH and closes the connection. If empty,
    /// authentication is optional.
    pub enforced_schemes: BTreeSet<String>,
    /// `skipACL`: no access is ever checked.
    pub skip_acl: bool,
    /// `DigestAuthenticationProvider.enabled`.
    pub digest_enabled: bool,
    /// `DigestAuthenticationProvider.digestAlg`.
    pub digest_algorithm: DigestAlgorithm,
    /// `DigestAuthenticationProvider.superDigest`, `user:base64(hash(user:password))`: this identity has all
    /// permissions.
    pub super_digest: Option<Secret>,
}

/// A text that no log line or error may show.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

/// Features of the data tree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TreeConfig {
    /// `extendedTypesEnabled`: TTL nodes.
    pub extended_types: bool,
    /// `emulate353TTLNodes`: owners of TTL nodes are read as ZooKeeper 3.5.3 wrote them.
    pub emulate_353: bool,
    /// `reconfigEnabled`.
    pub reconfig_enabled: bool,
    /// `enforceQuota`: hard quotas refuse writes.
    pub enforce_quota: bool,
    /// `digest.enabled`: the tree's digest is kept and shown by `hash`.
    pub digest_enabled: bool,
    /// `closeSessionTxn.enabled`: closeSession transactions carry the paths that they delete.
    pub close_session_txn: bool,
    /// `znode.container.checkIntervalMs`, milliseconds.
    pub container_check_interval_ms: u32,
    /// `znode.container.maxPerMinute`: maximum number of container and TTL nodes removed per minute.
    pub container_removals_per_minute: u32,
    /// `znode.container.maxNeverUsedIntervalMs`, milliseconds; `None`: a container that never had a child stays.
    pub container_never_used_ms: Option<u64>,
}

/// Where and how data is kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StorageConfig {
    /// `dataDir`, absolute: `myid`, and snapshots in the folder [`FOLDER`].
    pub data_dir: PathBuf,
    /// `dataLogDir`, absolute, by default `dataDir`: the log in the folder [`FOLDER`].
    pub data_log_dir: PathBuf,
    /// `datadir.autocreate`: missing folders are created.
    pub autocreate: bool,
    /// `forceSync`: without it a write is acknowledged before it is durable.
    pub force_sync: bool,
    /// `fsync.warningthresholdms`: slower log syncs cause a warning.
    pub sync_warning_ms: u64,
    /// `snapCount`: transactions between snapshots.
    pub snap_count: u32,
    /// `snapSizeLimitInKb`, in bytes: log between snapshots; `None` is no limit.
    pub snap_log_bytes: Option<u64>,
    /// `preAllocSize`, in bytes, but not more than `txnLogSizeLimitInKb`: size of a log segment.
    pub segment_bytes: u64,
    /// `snapshot.trust.empty`: an Apache log without a snapshot is accepted as the complete history.
    pub trusts_empty_snapshot: bool,
    /// `autopurge.*`.
    pub autopurge: Autopurge,
}

/// When old snapshots and the log before them are removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Autopurge {
    /// `autopurge.snapRetainCount`: how many snapshots stay, at least 3.
    pub retain: u32,
    /// When to purge.
    pub when: PurgeWhen,
}

/// When to purge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PurgeWhen {
    /// After each completed snapshot. This is the default.
    AfterSnapshot,
    /// `autopurge.purgeInterval` in milliseconds. The server currently treats this like `AfterSnapshot`.
    EveryMs(u64),
    /// Never (`autopurge.purgeInterval=0`).
    Never,
}

/// Additional settings of an ensemble member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuorumConfig {
    /// All members.
    pub ensemble: Membership,
    /// A newer configuration that was proposed but not committed when the server stopped (`zoo.cfg.dynamic.next`).
    pub last_seen: Option<Membership>,
    /// This server's own line, which `ensemble` lacks before the server joins and after its removal.
    pub own: Member,
    /// `standaloneEnabled`: a single voter runs standalone.
    pub standalone_enabled: bool,
    /// Where reconfigurations save the membership.
    pub config_files: ConfigFiles,
    /// The members in zoo.cfg, even if a newer configuration is used.
    pub in_zoo_cfg: Option<Membership>,
    /// This server's id.
    pub my_id: i64,
    /// `initLimit`, ticks.
    pub init_limit: u32,
    /// `syncLimit`, ticks.
    pub sync_limit: u32,
    /// `connectToLearnerMasterLimit`, ticks; 0 stands for `initLimit`.
    pub connect_to_learner_master_limit: u32,
    /// The role, which the list of members decides.
    pub peer_type: PeerType,
    /// `localSessionsEnabled`.
    pub local_sessions: bool,
    /// `localSessionsUpgradingEnabled`.
    pub local_sessions_upgrading: bool,
    /// `quorumListenOnAllIPs`: election and quorum port are open on all addresses.
    pub listen_on_all: bool,
    /// `multiAddress.enabled`: handshakes name all addresses of a server.
    pub multi_address: bool,
    /// `electionPortBindRetry`: attempts to open the election port; 0 is no limit.
    pub bind_tries_max: u32,
    /// `cnxTimeout`, milliseconds: how long it may take to connect to an election port.
    pub connect_timeout_ms: u32,
    /// `quorumCnxnTimeoutMs`, or syncLimit ticks: how long a handshake at the election port may take, milliseconds.
    pub handshake_timeout_ms: u64,
    /// `leaderConnectDelayDuringRetryMs`: between two attempts to connect to the leader, milliseconds.
    pub dial_pause_ms: u32,
    /// `fastleader.minNotificationInterval`, milliseconds: initial delay before votes are resent.
    pub notification_min_ms: u32,
    /// `fastleader.maxNotificationInterval`, milliseconds.
    pub notification_max_ms: u32,
    /// `leader.maxTimeToWaitForEpoch`, milliseconds; `None` is no limit of its own.
    pub epoch_wait_max_ms: Option<u32>,
    /// `leaderServes`: clients may connect to the leader.
    pub leader_serves: bool,
    /// `commitLogCount`: minimum number of transactions kept in memory for reconnecting learners.
    pub history_len: u32,
    /// `zoo.quorum.acceptUnknown`: accept learners that are not in any configuration.
    pub accept_unknown: bool,
    /// `forceSnapshotSync`: a leader sends its whole state to every learner.
    pub force_snapshot_sync: bool,
    /// `db.autocreate`: a server with an empty data folder starts with an empty tree and may vote.
    pub db_autocreate: bool,
}

impl QuorumConfig {
    /// The quorum and election ports of this server that other machines may reach.
    pub fn exposed_ports(&self) -> Vec<u16> {
        let addresses = self.own.addresses.iter().flat_map(|address| [&address.quorum, &address.election]);
        addresses.filter(|address| self.listen_on_all || !address.is_loopback()).map(|address| address.port).collect()
    }
}

/// Where reconfigurations save the membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfigFiles {
    /// In `dataDir`, because there is no zoo.cfg or the command line lists members.
    None,
    /// In this zoo.cfg until the first change, then in a dynamic file.
    Static(PathBuf),
    /// In the dynamic file that this zoo.cfg points to.
    Dynamic(PathBuf),
}

impl ConfigFiles {
    /// The zoo.cfg that a reconfiguration may rewrite.
    fn path(&self) -> Option<&Path> {
        match self {
            Self::None => None,
            Self::Static(file) | Self::Dynamic(file) => Some(file),
        }
    }
}

/// Copies zoo.cfg to `zoo.cfg.bak` if reconfigurations may rewrite it. Like Apache's server, does so at every start
/// while zoo.cfg lists the members. A failure is only logged.
pub fn back_up(config: &Config) {
    if config.tree.reconfig_enabled
        && let Some(quorum) = &config.quorum
        && let ConfigFiles::Static(file) = &quorum.config_files
        && let Err(error) = dynamic::back_up(file)
    {
        tracing::warn!(target: "ensemble", %error, "cannot back up zoo.cfg");
    }
}
