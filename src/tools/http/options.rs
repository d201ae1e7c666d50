//! Options of the HTTP interfaces. `config` fills them from the operator's configuration.

pub mod console;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use zoo_core::ids::ServerId;
use zoo_core::pipeline::auth;
use zoo_core::pipeline::auth::digest_md5::Users;
use zoo_core::quorum::HostPort;
use zoo_runtime::admin::credentials::Credentials;
use zoo_runtime::current::Current;
use zoo_runtime::server::audit;
use zoo_runtime::server::options::{self, ClientNames};
use zoo_runtime::tls::Acceptor;

/// Options of all HTTP interfaces.
#[derive(Clone, Debug)]
pub struct Options {
    /// The admin port; `None` if it is disabled.
    pub admin: Option<AdminPort>,
    /// The address of the Prometheus port; `None` if it is disabled.
    pub metrics: Option<SocketAddr>,
    /// The same with HTTPS.
    pub secure_metrics: Option<(SocketAddr, Acceptor)>,
    /// Whether `/metrics` has the `process_*` and `jvm_memory_*` families (`metricsProvider.exportJvmInfo`).
    pub exports_process: bool,
    /// The server's own credentials, for the metrics of their expiry.
    pub credentials: Arc<Credentials>,
    /// The number of voters at the start, unless the server is standalone. It tells `status` that others may serve meanwhile.
    pub voters: Option<u64>,
    /// The member's id. With a wrong one, the start waits for an address of another machine.
    pub id: Option<ServerId>,
    /// The path of the admin commands, with a leading slash and no trailing one (`admin.commandURL`).
    pub command_path: String,
    /// Options of the web console.
    pub console: console::Options,
    /// A connection that transfers nothing for this long is closed (`admin.idleTimeout`).
    pub idle_timeout: Duration,
    /// The admin commands.
    pub commands: CommandOptions,
    /// How the users of the admin commands and the console authenticate.
    pub clients: ClientRules,
    /// For tests: requests for paths below `/panic/` cause a panic.
    pub has_panic_paths: bool,
}

/// The access rules of the client ports.
#[derive(Clone, Debug, Default)]
pub struct ClientRules {
    /// Authentication and access control.
    pub auth: auth::Options,
    /// A client needs an identity in one of these schemes (`enforce.auth.schemes`), unless the set is empty.
    pub enforced_schemes: BTreeSet<String>,
    /// The users that may log in with SASL DIGEST-MD5. `None` if there are none.
    pub sasl_users: Option<Current<Users>>,
    /// How their names become `sasl` ids.
    pub sasl_ids: zoo_runtime::server::principals::IdRules,
    /// The TLS configuration of the client ports.
    pub tls: Option<Acceptor>,
    /// What a client's certificate must name.
    pub names: ClientNames,
    /// The longest response that clients accept (`zoo.clientMaxBuffer`).
    pub buffer_bytes: usize,
    /// The most data of a znode that clients can both write and read.
    pub value_bytes_max: usize,
    /// Whether the operator means to keep out the clients of other machines, unless they log in or have a certificate.
    pub requires_login: bool,
}

impl ClientRules {
    /// The rules of the server with these options.
    pub fn of(options::Options { shard, listen, secure_listen, .. }: &options::Options) -> Self {
        let (sasl, tls, schemes) = (shard.sasl.as_ref(), shard.tls.as_ref(), &shard.core.enforced_schemes);
        let is_local = listen.is_none_or(|plain| plain.ip().to_canonical().is_loopback());
        let needs_certificate = secure_listen.is_some() && tls.is_some_and(|tls| tls.acceptor.requires_certificate());
        Self {
            auth: shard.core.auth.clone(),
            enforced_schemes: schemes.clone(),
            sasl_users: sasl.filter(|sasl| sasl.kerberos.is_none()).map(|sasl| sasl.users.clone()),
            sasl_ids: sasl.map(|sasl| sasl.ids.clone()).unwrap_or_default(),
            tls: tls.map(|tls| tls.acceptor.clone()),
            names: tls.map(|tls| tls.client_names).unwrap_or_default(),
            buffer_bytes: shard.core.client_buffer_bytes,
            value_bytes_max: shard.core.value_bytes_max(),
            requires_login: !schemes.is_empty() && !schemes.contains("ip") || is_local && needs_certificate,
        }
    }
}

/// Who may run an admin command that needs an administrator.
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
    /// Who may run `limit` and the other commands that control the server (`admin.clientControl.enabled`).
    pub control: Access,
    /// The minimum time between two snapshots, and between two restores (`admin.rateLimiterIntervalInMS`).
    pub interval: Duration,
    /// Whether the scheme `ip` uses the header `X-Forwarded-For` (`IPAuthenticationProvider.usexforwardedfor`).
    pub trusts_forwarded_for: bool,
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
    /// Whether the same port also opens on 127.0.0.1.
    pub has_loopback_too: bool,
    /// Whether the operator lets other machines see clients and znodes there, as far as the client port would.
    pub is_shared: bool,
    /// If true, startup fails when this port cannot be opened. If false, the server only logs a warning.
    pub is_required: bool,
    /// Whether the operator has left the choice of the port to the server.
    pub is_default: bool,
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
