//! Configuration: turns zoo.cfg, the command line and defaults into typed values.
//!
//! A zoo.cfg for Apache ZooKeeper works unchanged, with the same syntax ([`properties`]), keys, units, defaults and
//! errors. Ignored keys are reported once ([`Notices`]). Keys specific to this server begin with `zoo.`.
//!
//! There are three deliberate differences from Apache's server:
//!
//! - This server purges old snapshots by default, whereas Apache keeps them. Set `autopurge.purgeInterval=0` to turn
//!   purging off.
//! - `jute.maxbuffer`, `readonlymode.enabled` and `znode.container.*` also work in the file, with or without the
//!   `zookeeper.` prefix. Apache reads them only as Java system properties.
//! - If a setting requires clients to authenticate and this server cannot enforce it, the server refuses to start.
//!
//! Each topic, such as sessions or storage, has one file. It declares its keys (see `key`), and writes their values into
//! the options of the module that uses them. `load` reads the topics in turn. So a new key needs its declaration, a line
//! that reads it, and a row in `src/guide/reference/configuration.md`.

mod access;
mod audit;
mod backup;
mod client;
mod client_login;
mod console;
mod cores;
mod credentials;
mod disclosure;
mod dynamic;
mod ensemble;
mod env_file;
mod error;
mod flag_words;
mod http;
mod ignored;
mod jaas;
mod jvm_flags;
mod jvm_security;
mod key;
mod keys;
mod listen;
mod load;
mod members;
mod memory;
mod my_id;
mod network;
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
mod throttling;
mod tls;
mod tls_builder;
mod tree;

use std::path::PathBuf;
use std::sync::Arc;

use zoo_core::quorum::Membership;
use zoo_runtime::admin::status::EnvironmentStatus;
pub use zoo_runtime::datadir::{APACHE_FOLDER, FOLDER, folder};
use zoo_runtime::os::{clock, process};
use zoo_runtime::server::options::{ConfigStore, Options};

pub use audit::AuditConfig;
pub(crate) use client_login::ClientSettings;
pub use cores::Machine;
pub use credentials::{Monitor, Monitors};
pub use dynamic::ConfigFiles;
pub use env_file::Variables;
pub(crate) use env_file::environment;
pub use error::{ConfigError, ErrorKind, Location};
pub(crate) use jvm_flags::{CLIENT_VARIABLES, zkcli_flags};
pub use listen::{Host, Listen};
pub use load::{OwnPort, Source, load, load_folders, load_with_environment, own_port};
pub use notices::{Notice, NoticeKind, Notices};
pub use quorum::QuorumConfig;
pub use sasl::KRB5_CONFIG;
pub use secret::without_secrets;
pub use storage::Folders;
pub use tls_builder::{TlsBuilder, TlsConfigError};

/// The effective configuration, after defaults, unit conversions and corrections.
#[derive(Clone, Debug)]
pub struct Config {
    /// The server's options. [`Self::server_options`] completes them for a start.
    pub server: Options,
    /// The admin port and the Prometheus ports.
    pub http: crate::http::options::Options,
    /// `dataDir` and `dataLogDir`.
    pub folders: Folders,
    /// `zoo.memory`, in bytes.
    pub memory_limit: Option<u64>,
    /// `myid`, if there is such a file.
    pub my_id: Option<i64>,
    /// The ensemble this server is to be part of; `None` for a single server.
    pub quorum: Option<QuorumConfig>,
    /// The audit log, if it is enabled.
    pub audit: Option<AuditConfig>,
    /// The place of the archive, if the server has one.
    pub archive: Option<crate::store::Location>,
    /// What checks and reloads the server's own credentials.
    pub monitors: Monitors,
    /// `java.security.krb5.conf`, if [`KRB5_CONFIG`] does not name it yet. The library reads only the environment, so
    /// the process must start again with that variable, and load its configuration again.
    pub pending_krb5_conf: Option<PathBuf>,
    /// A JVM flag that may protect the server, and is not applied. The server must not start then. Other commands can run.
    pub dropped_protection: Option<ConfigError>,
    /// Warnings for the operator.
    pub notices: Notices,
}

impl Config {
    /// The options for one start of the server. `environment` is what `envi` reports.
    pub fn server_options(&self, environment: EnvironmentStatus) -> Options {
        let mut options = Options { log_id: process::random(), ..self.server.clone() };
        options.replica.seed = process::random();
        let info = Arc::make_mut(&mut options.shard.info);
        (info.about.environment, info.started) = (environment, clock::now());
        if let Some((ensemble, quorum)) = options.ensemble.as_mut().zip(self.quorum.as_ref()) {
            let files = dynamic::DynamicFiles::new(
                &quorum.config_files,
                &self.folders.data_dir,
                quorum.own.clone(),
                &quorum.ensemble,
                quorum.last_seen.as_ref(),
                quorum.in_zoo_cfg.as_ref(),
            );
            ensemble.config_store = Some(Arc::new(files.with_copies(quorum.named_file.clone())));
        }
        options
    }
}

/// Copies zoo.cfg to `zoo.cfg.bak` if reconfiguration is enabled and zoo.cfg lists the members, because a
/// reconfiguration may then rewrite the file. Like Apache, the server does this at every start. A failure is only
/// logged.
pub fn back_up(config: &Config) {
    if config.server.pipeline.reconfig_enabled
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
        _ if is_same && !config.server.pipeline.reconfig_enabled => Ok(()),
        ConfigFiles::Static(file) if !config.server.pipeline.reconfig_enabled => {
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
