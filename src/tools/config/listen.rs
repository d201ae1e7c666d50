//! The addresses on which the server listens for clients.

use std::fmt;
use std::net::{IpAddr, SocketAddr, SocketAddrV6};

use zoo_core::quorum::HostPort;
use zoo_runtime::rt::resolver;

use super::ensemble::MemberLine;
use super::error::{ConfigError, ErrorKind};
use super::settings::{Setting, Settings};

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
    /// The host to listen on. `None` means all interfaces, both IPv6 and IPv4.
    pub host: Option<Host>,
    /// TCP port; 0 lets the system choose.
    pub port: u16,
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

/// Reads `clientPort` and `clientPortAddress`, and their TLS counterparts.
pub(super) fn read(settings: &mut Settings) -> Result<(Option<Listen>, Option<Listen>), ConfigError> {
    let pair = |settings: &mut Settings, port: &'static str, address: &'static str| {
        let number = settings.int(port, "use a TCP port, e.g. 2181")?;
        let host = settings.text(address);
        let Some(number) = number else {
            return match host {
                None => Ok(None),
                Some(host) => Err(ConfigError::new(
                    ErrorKind::Conflict,
                    format!("is set but {port} is not"),
                    format!("set {port} too"),
                )
                .key(address)
                .at(Some(host.place))),
            };
        };
        listen(settings, port, number, host).map(Some)
    };
    let plain = pair(settings, "clientPort", "clientPortAddress")?;
    Ok((plain, pair(settings, "secureClientPort", "secureClientPortAddress")?))
}

/// Reads a listen address from the two keys `address` and `port`. Both keys are optional: the defaults are all
/// interfaces and `default_port`.
pub(super) fn read_with_default(
    settings: &mut Settings,
    [address, port]: [&'static str; 2],
    default_port: u16,
) -> Result<Listen, ConfigError> {
    let number = settings.int(port, &format!("use a TCP port, e.g. {default_port}"))?;
    let host = settings.text(address);
    listen(settings, port, number.unwrap_or_else(|| default_port.into()), host)
}

/// Builds a listen address from the port `number` and `host`. Fails if `number` is not a valid TCP port, or if `host`
/// cannot be resolved.
///
/// `port` is the name of the setting that `number` came from, such as `clientPort`. It is used only for the error
/// message.
fn listen(
    settings: &mut Settings,
    port: &'static str,
    number: i32,
    host: Option<Setting>,
) -> Result<Listen, ConfigError> {
    let port = u16::try_from(number).map_err(|_| {
        let setting = settings.text(port).expect("a default is a valid port");
        setting.refuse(format!("{number} is not a TCP port"), "use a number from 0 to 65535")
    })?;
    let host = match host {
        None => None,
        Some(host) => resolve(&host.value)
            .map_err(|problem| host.refuse(problem, "use an address of this machine, or 0.0.0.0 for all interfaces"))?,
    };
    Ok(Listen { host, port })
}

/// Returns the client address from this server's own `server.N` line. Fails if that address contradicts `clientPort` or
/// `clientPortAddress` in zoo.cfg.
pub(super) fn client_address(
    own: &HostPort,
    from_static: Option<Listen>,
    line: &MemberLine,
) -> Result<Listen, ConfigError> {
    let refuse = |kind, problem: String, advice: &str| {
        ConfigError::new(kind, problem, advice).key(&line.key).at(Some(line.place.clone()))
    };
    let host = resolve(&own.host).map_err(|problem| {
        refuse(ErrorKind::Value, problem, "use an address of this machine, or 0.0.0.0 for all interfaces")
    })?;
    let listen = Listen { host, port: own.port };
    if let Some(other) = from_static
        && if other.host.is_some() { other != listen } else { other.port != listen.port }
    {
        let problem = format!("its client address {listen} differs from {other} of clientPort and clientPortAddress");
        return Err(refuse(ErrorKind::Conflict, problem, "remove one of the two"));
    }
    Ok(listen)
}

/// Resolves `host` to an address, preferring IPv4 as Java does. Returns `None` for the wildcard address, which means
/// all interfaces.
fn resolve(host: &str) -> Result<Option<Host>, String> {
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    let addresses =
        resolver::lookup_blocking(host, 0).map_err(|error| format!("\"{host}\" is not an address: {error}"))?;
    Ok(Some(Host::from(addresses[0])).filter(|host| !host.ip.is_unspecified()))
}
