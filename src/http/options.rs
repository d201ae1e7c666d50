//! Options of the HTTP interfaces. `config` fills them from the operator's configuration.

use std::net::SocketAddr;
use std::time::Duration;

use crate::tls::Acceptor;

/// Options of all HTTP interfaces.
#[derive(Clone, Debug)]
pub struct Options {
    /// The admin port; `None` if it is disabled.
    pub admin: Option<AdminPort>,
    /// The address of the Prometheus port; `None` if it is disabled.
    pub metrics: Option<SocketAddr>,
    /// The path of the admin commands, with a leading slash and no trailing one (`admin.commandURL`).
    pub command_path: String,
    /// A connection that transfers nothing for this long is closed (`admin.idleTimeout`).
    pub idle_timeout: Duration,
}

/// The admin port.
#[derive(Clone, Debug)]
pub struct AdminPort {
    /// The listen address.
    pub address: SocketAddr,
    /// Whether the server must not start without this port. Otherwise it warns if it cannot open the port.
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
    Either(Acceptor),
    /// HTTPS only (`admin.forceHttps`).
    Secure(Acceptor),
}
