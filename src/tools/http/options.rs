//! Options of the HTTP interfaces. `config` fills them from the operator's configuration.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use zoo_core::pipeline::auth;
use zoo_core::quorum::HostPort;
use zoo_runtime::server::audit;
use zoo_runtime::tls::Acceptor;

/// Options of all HTTP interfaces.
#[derive(Clone, Debug)]
pub struct Options {
    /// The admin port; `None` if it is disabled.
    pub admin: Option<AdminPort>,
    /// The address of the Prometheus port; `None` if it is disabled.
    pub metrics: Option<SocketAddr>,
    /// Whether `/metrics` has the `process_*` families (`metricsProvider.exportJvmInfo`).
    pub exports_process: bool,
    /// The path of the admin commands, with a leading slash and no trailing one (`admin.commandURL`).
    pub command_path: String,
    /// Options of the web console.
    pub console: super::console::Options,
    /// A connection that transfers nothing for this long is closed (`admin.idleTimeout`).
    pub idle_timeout: Duration,
    /// The admin commands.
    pub commands: CommandOptions,
}

/// Who may run the admin command `snapshot` or `restore`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Access {
    /// Nobody may run the command, because its `admin.*.enabled` setting is `false`.
    Nobody,
    /// Only the super user may run the command. This applies if the command's `admin.*.enabled` setting is absent. The
    /// ACL of `/` grants no access in this case, because by default any client can change that ACL.
    #[default]
    SuperUser,
    /// The super user may run the command, and so may a client that has all permissions on `/`. Permissions granted to
    /// `world:anyone` do not count. This variant applies if the command's `admin.*.enabled` setting is `true`.
    RootAcl,
}

/// Options of the admin commands.
#[derive(Clone, Debug, Default)]
pub struct CommandOptions {
    /// Who may run the `snapshot` command (`admin.snapshot.enabled`).
    pub snapshot: Access,
    /// Who may run the `restore` command (`admin.restore.enabled`).
    pub restore: Access,
    /// The minimum time between two snapshots, and between two restores (`admin.rateLimiterIntervalInMS`).
    pub interval: Duration,
    /// How the clients of `snapshot` and `restore` authenticate.
    pub auth: auth::Options,
    /// The queue for the audit records of `snapshot` and `restore`, or `None` if auditing is off.
    pub audit: Option<Arc<audit::Queue>>,
    /// Where `snapshot?streaming=false` saves its file.
    pub backup_folder: PathBuf,
    /// The address of the client port at startup.
    pub client_address: Option<HostPort>,
    /// The text of zoo.cfg, without secrets.
    pub initial_configuration: String,
    /// The settings as Java system properties, sorted and without secrets.
    pub properties: Vec<(String, String)>,
}

/// The admin port.
#[derive(Clone, Debug)]
pub struct AdminPort {
    /// The listen address.
    pub address: SocketAddr,
    /// If true, startup fails when this port cannot be opened. If false, the server only logs a warning.
    pub is_required: bool,
    /// Whether the port speaks HTTP, HTTPS or both.
    pub transport: Transport,
}

/// The protocols that a port accepts.
#[derive(Clone, Debug)]
pub enum Transport {
    /// HTTP only.
    Plain,
    /// HTTP and HTTPS (`admin.portUnification`).
    Unified(Acceptor),
    /// HTTPS only (`admin.forceHttps`).
    Secure(Acceptor),
}
