//! The addresses on which the server listens for clients.

use std::fmt;
use std::net::{IpAddr, SocketAddr, SocketAddrV6};

use zoo_core::quorum::HostPort;
use zoo_runtime::os::net::{resolver, stack};
use zoo_runtime::os::process;

use super::error::{ConfigError, ErrorKind};
use super::key::{Key, Protection, declare, key};
use super::members::Own;
use super::settings::{Setting, Settings};

declare! {
    PORT = key("clientPort").access().file_only();
    ADDRESS = key("clientPortAddress").protects(Protection::Address).file_only();
    SECURE_PORT = key("secureClientPort").access().file_only();
    SECURE_ADDRESS = key("secureClientPortAddress").protects(Protection::Address).file_only();
}

/// An address of this machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Host {
    /// The IP address, without any IPv6 zone suffix such as `%eth0`.
    pub ip: IpAddr,
    /// The number of the interface to which a link-local IPv6 address belongs (`fe80::1%eth0`); 0 for all other addresses.
    pub zone: u32,
}

impl Host {
    /// Returns the socket address of `port` on this host. An IPv6 address keeps its zone (scope id).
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
    /// The host to listen on. `None` means all interfaces.
    pub host: Option<Host>,
    /// TCP port; 0 lets the system choose.
    pub port: u16,
}

impl Listen {
    /// Whether this address of zoo.cfg disagrees with the `listed` one. Without a host, only the port counts.
    pub(super) fn contradicts(self, listed: Self) -> bool {
        if self.host.is_some() { self != listed } else { self.port != listed.port }
    }

    /// The IPv6 wildcard is preferred if the machine supports IPv6, because it also accepts IPv4 connections.
    pub(super) fn address(self) -> SocketAddr {
        match self.host {
            Some(host) => host.with_port(self.port),
            None => {
                let mut all = stack::wildcards(self.port).into_iter();
                all.find(|address| address.is_ipv4() || process::has_ipv6()).expect("IPv4 is always among them")
            }
        }
    }
}

impl From<SocketAddr> for Listen {
    fn from(address: SocketAddr) -> Self {
        Self { host: Some(Host::from(address)).filter(|host| !host.ip.is_unspecified()), port: address.port() }
    }
}

/// Formats as `host:port`, where the host `*` means all interfaces.
impl fmt::Display for Listen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host {
            None => write!(f, "*:{}", self.port),
            Some(host) => host.with_port(self.port).fmt(f),
        }
    }
}

/// Reads an address that exists only if its port is set.
pub(super) fn read(settings: &mut Settings, [address, port]: [Key; 2]) -> Result<Option<Listen>, ConfigError> {
    match (settings.text(port), settings.text(address)) {
        (Some(port), host) => listen(&port, host, "2181").map(Some),
        (None, None) => Ok(None),
        (None, Some(host)) => {
            let port = port.name;
            Err(host.error(ErrorKind::Conflict, format!("is set but {port} is not"), format!("set {port} too")))
        }
    }
}

/// Reads an address whose port is set or has a default.
pub(super) fn read_with_default(settings: &mut Settings, [address, port]: [Key; 2]) -> Result<Listen, ConfigError> {
    listen(&settings.get(port), settings.text(address), port.default.unwrap_or("7443"))
}

fn listen(port: &Setting, host: Option<Setting>, example: &str) -> Result<Listen, ConfigError> {
    let number = port.int(&format!("use a TCP port, e.g. {example}"))?;
    let port = u16::try_from(number)
        .map_err(|_| port.refuse(format!("{number} is not a TCP port"), "use a number from 0 to 65535"))?;
    let host = match host {
        None => None,
        Some(host) => resolve(&host.value)
            .map_err(|problem| host.refuse(problem, "use an address of this machine, or 0.0.0.0 for all interfaces"))?,
    };
    Ok(Listen { host, port })
}

/// The address of a client port, from zoo.cfg and from the address in this server's `own` line. `keys` are those that
/// have given `from_static`. Fails if the two contradict each other, unless zoo.cfg `is_outdated`.
pub(super) fn client_address(
    [address_key, port_key]: [Key; 2],
    from_static: Option<Listen>,
    listed: Option<(&HostPort, &Own)>,
    is_outdated: bool,
) -> Result<Option<Listen>, ConfigError> {
    let listed = listed.filter(|(_, own)| !own.defers_to_client_port || from_static.is_none());
    let Some((address, Own { line, .. })) = listed else { return Ok(from_static) };
    let refuse = |kind, problem: String, advice: &str| {
        ConfigError::new(kind, problem, advice).key(&line.key).at(Some(line.place.clone()))
    };
    let host = resolve(&address.host).map_err(|problem| {
        refuse(ErrorKind::Value, problem, "use an address of this machine, or 0.0.0.0 for all interfaces")
    })?;
    let listen = Listen { host, port: address.port };
    if let Some(other) = from_static.filter(|other| !is_outdated && other.contradicts(listen)) {
        let keys = format!("{} and {}", port_key.name, address_key.name);
        let problem = format!("its client address {listen} differs from {other} of {keys}");
        return Err(refuse(ErrorKind::Conflict, problem, "remove one of the two"));
    }
    Ok(Some(listen))
}

/// Resolves `host` to its preferred address. Returns `None` for the wildcard address, which means
/// all interfaces.
fn resolve(host: &str) -> Result<Option<Host>, String> {
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    let addresses =
        resolver::lookup_blocking(host, 0).map_err(|error| format!("\"{host}\" is not an address: {error}"))?;
    Ok(Some(Host::from(addresses[0])).filter(|host| !host.ip.is_unspecified()))
}
