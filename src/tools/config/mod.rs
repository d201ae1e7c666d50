//! Configuration: turns zoo.cfg, the command line and defaults into typed values.
//!
//! A zoo.cfg for Apache ZooKeeper works unchanged, with the same syntax ([`properties`]), keys, units, defaults and
//! errors. Ignored keys are reported once ([`Notices`]). [`Config`] holds every effective value with defaults filled
//! in, so other modules never interpret an absent key. Keys specific to this server begin with `zoo.`:
//!
//! | key | meaning | default |
//! |---|---|---|
//! | `zoo.shards` | number of shards | one for each core that replica and log do not use, at most 8 |
//! | `zoo.pin` | whether threads are bound to cores: `auto`, `true` or `false` | `auto`: only to exclusive cores |
//! | `zoo.shard.cores` | cores of the shards, as `2-7,9` | every core that replica and log do not use; on a 2-core machine, the replica's core |
//! | `zoo.replica.core` | core of the replica | the first core; on a 2-core machine, the second core |
//! | `zoo.log.core` | core of the log | the first core on a machine with up to 4 cores, otherwise the second core |
//! | `zoo.sessionPasswords` | `secret`: derived from a secret key that the servers share; `apache`: derived from the session's id, as by Apache's server | `secret` |
//! | `zoo.scrub.interval` | time between two passes that read all data files; 0 turns them off | `7d` |
//! | `zoo.failover` | how long the leader's host may be silent before its followers replace it; 0 leaves that to `syncLimit` | `400ms` |
//! | `zoo.io` | the I/O backend: `auto`, `io_uring` or `epoll` | `auto` |
//! | `zoo.spin` | the most microseconds that a thread polls for work before it sleeps | 400 if each thread is pinned to its own core, else 0 |
//!
//! There are three deliberate differences from Apache's server:
//!
//! - This server purges old snapshots by default, whereas Apache keeps them. Set `autopurge.purgeInterval=0` to turn
//!   purging off.
//! - `jute.maxbuffer`, `readonlymode.enabled` and `znode.container.*` also work in the file, with or without the
//!   `zookeeper.` prefix. Apache reads them only as Java system properties.
//! - If a setting requires clients to authenticate and this server cannot enforce it, the server refuses to start.

//!
//! Each field of [`Config`] covers one topic, such as sessions or storage. Each topic has its own source file with its
//! struct, defaults and checks. `load` reads the topics in the same order as Apache's server, and `fill` converts them
//! into the options of the other modules. A new key also needs an entry in `keys` and in the configuration guide.

mod access;
mod audit;
mod backup;
mod client;
mod client_tls;
mod console;
mod cores;
mod disclosure;
mod dynamic;
mod ensemble;
mod env_file;
mod error;
mod fill;
mod http;
mod jaas;
mod jvm_flags;
mod keys;
mod listen;
mod load;
mod members;
mod my_id;
mod notices;
pub mod properties;
mod properties_file;
mod protections;
mod quorum;
mod quorum_tls;
mod sasl;
mod secret;
mod security;
mod session;
mod settings;
mod sharing;
mod spelling;
mod storage;
mod stores;
mod throttling;
mod tls;
mod tls_builder;
mod tls_port;
mod tree;

use zoo_core::quorum::Membership;
pub use zoo_runtime::datadir::{APACHE_FOLDER, FOLDER, folder};
use zoo_runtime::server::options::ConfigStore;

pub use access::AccessConfig;
pub use audit::AuditConfig;
pub use backup::BackupConfig;
pub use client::ClientConfig;
pub use cores::{Cores, Machine, SHARDS_MAX, SPIN_US_DEFAULT, SPIN_US_MAX};
pub use disclosure::Disclosure;
pub use dynamic::ConfigFiles;
pub use env_file::Variables;
pub use error::{ConfigError, ErrorKind, Location};
pub use fill::Start;
pub use http::{AdminConfig, HttpConfig};
pub use listen::{Host, Listen};
pub use load::{ClientPort, Source, client_port, load, load_storage, load_with_environment};
pub use notices::{Notice, NoticeKind, Notices};
pub use quorum::{QuorumConfig, QuorumTuning};
pub use sasl::{KRB5_CONFIG, SaslConfig};
pub use secret::Secret;
pub use security::{SecurityConfig, TlsConfig};
pub use session::SessionConfig;
pub use storage::{Autopurge, PurgeWhen, StorageConfig};
pub use tls_builder::{TlsBuilder, TlsConfigError};
pub use tls_port::{Refresh, TlsPort};
pub use tree::TreeConfig;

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
    /// The admin server and the Prometheus port.
    pub http: HttpConfig,
    /// The audit log, if it is enabled.
    pub audit: Option<AuditConfig>,
    /// Continuous archiving, if it is on.
    pub backup: Option<BackupConfig>,
    /// Features of the data tree.
    pub tree: TreeConfig,
    /// Where and how data is kept.
    pub storage: StorageConfig,
    /// The assignment of threads to CPU cores.
    pub cores: Cores,
    /// The I/O backend (`zoo.io`).
    pub io: zoo_runtime::rt::backend::Choice,
    /// `myid`, if there is such a file.
    pub my_id: Option<i64>,
    /// The ensemble this server is to be part of; `None` for a single server.
    pub quorum: Option<QuorumConfig>,
    /// All ports with TLS.
    pub tls_ports: Vec<TlsPort>,
    /// Warnings for the operator.
    pub notices: Notices,
}

/// Copies zoo.cfg to `zoo.cfg.bak` if reconfiguration is enabled and zoo.cfg lists the members, because a
/// reconfiguration may then rewrite the file. Like Apache, the server does this at every start. A failure is only
/// logged.
pub fn back_up(config: &Config) {
    if config.tree.reconfig_enabled
        && let Some(quorum) = &config.quorum
        && let ConfigFiles::Static(file) = &quorum.config_files
        && let Err(error) = dynamic::back_up(file)
    {
        tracing::warn!(
            target: "ensemble",
            %error,
            "cannot back up zoo.cfg; a reconfiguration may rewrite it without a backup, unless its folder is read-only"
        );
    }
}

/// Saves the `membership` with which a stopped member continues after `recover`. zoo.cfg is first copied to
/// `zoo.cfg.bak`. With reconfiguration, the list goes where a `reconfig` would save it.
///
/// # Errors
/// If a file cannot be written. The message names it.
pub fn replace_members(config: &Config, store: &dyn ConfigStore, membership: &Membership) -> Result<(), String> {
    let quorum = config.quorum.as_ref().expect("only a member has a list of members");
    let is_same = quorum.ensemble.agrees_with(membership);
    match &quorum.config_files {
        _ if is_same && !config.tree.reconfig_enabled => Ok(()),
        ConfigFiles::Static(file) if !config.tree.reconfig_enabled => {
            dynamic::back_up(file).and_then(|()| dynamic::list_in_static(file, membership))
        }
        _ => {
            back_up(config);
            store.save(membership, None)
        }
    }
}

/// Notes the members that zoo.cfg lists at this start, so that a later start can detect an edit. A failure is only
/// logged.
pub fn record_member_list(config: &Config) {
    if let Some(QuorumConfig { ensemble, in_data_dir: Some(base), in_zoo_cfg: Some(list), .. }) = &config.quorum
        && let Err(error) = dynamic::record_list(base, ensemble.version, list)
    {
        tracing::warn!(
            target: "ensemble",
            %error,
            "cannot record the changed member list in dataDir; the server would not notice a return to the old list"
        );
    }
}
