//! Which addresses this process uses. As in Java, the choice holds for all ports and all lookups of the process.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::OnceLock;

static CHOSEN: OnceLock<Stack> = OnceLock::new();

/// The versions of IP, in the order in which they are tried.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Versions {
    /// IPv4, then IPv6.
    #[default]
    Ipv4First,
    /// IPv6, then IPv4.
    Ipv6First,
    /// In the order of the name service.
    AsAnswered,
    /// No socket uses IPv6.
    Ipv4Only,
}

/// Reads the current pairs of address and name.
pub type Hosts = Box<dyn Fn() -> io::Result<Vec<(IpAddr, String)>> + Send + Sync>;

/// What differs from the system's defaults.
pub struct Stack {
    /// The versions of IP.
    pub versions: Versions,
    /// Replaces the system's name service.
    pub hosts: Option<Hosts>,
}

/// Call this before the first lookup. Only the first call has an effect.
pub fn choose(stack: Stack) {
    CHOSEN.get_or_init(|| stack);
}

fn versions() -> Versions {
    CHOSEN.get().map(|stack| stack.versions).unwrap_or_default()
}

pub(super) fn hosts() -> Option<&'static Hosts> {
    CHOSEN.get()?.hosts.as_ref()
}

/// The addresses that stand for all interfaces, in the order in which to try them. The one of IPv6 also accepts IPv4.
pub fn wildcards(port: u16) -> Vec<SocketAddr> {
    let ipv6 = (versions() != Versions::Ipv4Only).then_some(SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)));
    ipv6.into_iter().chain([(Ipv4Addr::UNSPECIFIED, port).into()]).collect()
}

/// The usable `addresses` of `host`, the preferred ones first. There is at least one.
pub(super) fn select(host: &str, mut addresses: Vec<SocketAddr>) -> io::Result<Vec<SocketAddr>> {
    let refuse = |problem| Err(io::Error::new(io::ErrorKind::NotFound, format!("\"{host}\" {problem}")));
    if addresses.is_empty() {
        return refuse("has no address");
    }
    match versions() {
        Versions::Ipv4First => addresses.sort_by_key(SocketAddr::is_ipv6),
        Versions::Ipv6First => addresses.sort_by_key(SocketAddr::is_ipv4),
        Versions::AsAnswered => {}
        Versions::Ipv4Only => {
            addresses.iter_mut().for_each(|address| address.set_ip(address.ip().to_canonical()));
            addresses.retain(SocketAddr::is_ipv4);
        }
    }
    addresses.dedup();
    if addresses.is_empty() { refuse("needs IPv6, which java.net.preferIPv4Stack turns off") } else { Ok(addresses) }
}
