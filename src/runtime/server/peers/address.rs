//! Connects to peers by address, and chooses the listen addresses of this server's quorum and election ports. Host
//! names are resolved on every use.
//!
//! After a pod restarts with a new IP address, a DNS cache may return the old one for half a minute. The pod can reach
//! its peers meanwhile, so they know where it is. They try that *seen* address if the name leads nowhere. The name comes
//! first, because behind NAT the seen address is not the peer's own.

use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use zoo_core::quorum::{HostPort, Member, PeerAddress};

use super::PeerOptions;
use super::view::PeerView;
use crate::os::clock;
use crate::os::executor::{sleep, timeout};
use crate::os::net::listener::Listener;
use crate::os::net::resolver::{self, Resolver};
use crate::os::net::socket::Stream;
use crate::os::net::stack;

/// The timeout of a first attempt to connect. It is short, because an outdated address often does not answer at all.
pub(super) const FIRST_TIMEOUT: Duration = Duration::from_millis(500);

/// The pause between two lookups of every member's name.
const REFRESH_PAUSE: Duration = Duration::from_secs(10);

/// Maximum number of learners' connections that may wait to be accepted.
const LEARNERS_BACKLOG: u32 = 128;

/// Delay between two attempts to open a port for learners, and after a failed accept.
const RETRY: Duration = Duration::from_millis(50);

/// The address at which a peer is seen. `None` for a loopback address, which may be a sidecar proxy's.
pub(super) fn seen_at(peer: SocketAddr) -> Option<SocketAddr> {
    Some(peer).filter(|peer| !peer.ip().is_loopback())
}

/// Resolves the members' names again and again. An outage of DNS then finds this server with a recent address for each
/// member, even for one that it has never had to dial.
pub(super) async fn refresh_names(resolver: &Resolver, view: &PeerView) {
    loop {
        for host in view.hosts() {
            // Only the lookup matters: the resolver remembers its answer, however late that comes.
            let _ = timeout(FIRST_TIMEOUT, resolver.resolve(&host, 0)).await;
        }
        sleep(REFRESH_PAUSE).await;
    }
}

/// Tries the addresses of `host` in order, until a connection succeeds. If `host` is a name, the last to be tried is the
/// IP address of `seen`. The timeout `limit` includes the time for name resolution.
pub(super) async fn connect(
    resolver: &Resolver,
    host: &HostPort,
    seen: Option<SocketAddr>,
    limit: Duration,
) -> io::Result<Stream> {
    let begun = clock::now();
    let mut seen = seen.filter(|_| host.ip().is_none());
    seen.iter_mut().for_each(|seen| seen.set_port(host.port));
    let lookup_limit = if seen.is_some() { limit / 2 } else { limit };
    let mut addresses = match timeout(lookup_limit, resolver.resolve(&host.host, host.port)).await {
        Some(Ok(addresses)) => addresses,
        _ if seen.is_some() => Vec::new(),
        Some(Err(error)) => return Err(error),
        None => return Err(io::Error::new(io::ErrorKind::TimedOut, "host name lookup timed out")),
    };
    addresses.extend(seen.filter(|seen| !addresses.contains(seen)));
    let mut last = io::Error::from(io::ErrorKind::TimedOut);
    let count = addresses.len() as u32;
    for (index, address) in addresses.into_iter().enumerate() {
        let left = limit.saturating_sub(clock::now().since(begun)) / (count - index as u32);
        if left.is_zero() {
            break;
        }
        match Stream::connect(address, left).await {
            Ok(stream) => return Ok(stream),
            Err(error) => last = failed_at(address, &error),
        }
    }
    Err(last)
}

/// Resolves the configured addresses of a member. Skips an address if its lookup fails or takes longer than `limit`.
pub(super) async fn resolve_member(resolver: &Resolver, member: Option<&Member>, limit: Duration) -> Vec<IpAddr> {
    let mut found = Vec::new();
    for PeerAddress { quorum, .. } in member.iter().flat_map(|member| &member.addresses) {
        if let Some(Ok(addresses)) = timeout(limit, resolver.resolve(&quorum.host, quorum.port)).await {
            found.extend(addresses.into_iter().map(|address| address.ip().to_canonical()));
        }
    }
    found
}

/// A listen address: a specific host, or a port on all local addresses.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Bind {
    Host(HostPort),
    All(u16),
}

impl fmt::Display for Bind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Host(host) => host.fmt(f),
            Self::All(port) => write!(f, "*:{port}"),
        }
    }
}

impl Bind {
    /// The addresses to try, in order.
    pub(super) async fn resolve(&self, resolver: &Resolver) -> io::Result<Vec<SocketAddr>> {
        match self {
            Self::Host(host) => resolver.resolve(&host.host, host.port).await,
            Self::All(port) => Ok(stack::wildcards(*port)),
        }
    }

    /// Resolves the address, and listens on the first result that belongs to this machine and is not in use.
    pub(super) async fn listen(&self, resolver: &Resolver, backlog: u32) -> io::Result<Listener> {
        let mut last = io::Error::other("no address");
        for address in self.resolve(resolver).await? {
            match Listener::bind(address, backlog) {
                Ok(listener) => return Ok(listener),
                Err(error) => last = io::Error::other(error),
            }
        }
        Err(last)
    }

    /// Opens the port named `port`, retrying until that succeeds. Then passes each connection to `accepted`, until this
    /// future is dropped.
    pub(super) async fn accept_learners(&self, resolver: &Resolver, port: &str, accepted: impl AsyncFn(Stream)) {
        let mut is_logged = false;
        let listener = loop {
            match self.listen(resolver, LEARNERS_BACKLOG).await {
                Ok(listener) => break listener,
                Err(error) if std::mem::replace(&mut is_logged, true) => {
                    tracing::debug!(target: "ensemble", %error, "still cannot open the {port} port, retrying");
                }
                Err(error) => {
                    tracing::error!(target: "ensemble", %error, "cannot open the {port} port, retrying; learners cannot connect");
                }
            }
            sleep(RETRY).await;
        };
        tracing::info!(target: "ensemble", address = %listener.local_addr(), "the {port} port is open");
        loop {
            match listener.accept().await {
                Ok(connection) => accepted(Stream::adopt(connection)).await,
                Err(error) => {
                    tracing::warn!(target: "ensemble", %error, "cannot accept a learner connection, retrying");
                    sleep(RETRY).await;
                }
            }
        }
    }

    /// The blocking variant of `resolve`.
    pub(super) fn resolve_blocking(&self) -> io::Result<Vec<SocketAddr>> {
        match self {
            Self::Host(host) => resolver::lookup_and_remember(&host.host, host.port),
            Self::All(port) => Ok(stack::wildcards(*port)),
        }
    }
}

/// Adds the address that was dialed, because a name may resolve differently on each machine.
pub(super) fn failed_at(address: SocketAddr, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{address}: {error}"))
}

/// The addresses on which this server listens for quorum connections. `own` is its entry in the configuration.
pub(super) fn quorum_binds(options: &PeerOptions, own: Option<&Member>) -> Vec<Bind> {
    binds(options, own, |address| address.quorum.clone())
}

/// The addresses of the observer master port: those of the quorum port, with another `port`.
pub(super) fn observer_master_binds(options: &PeerOptions, own: Option<&Member>, port: u16) -> Vec<Bind> {
    binds(options, own, |address| HostPort { host: address.quorum.host.clone(), port })
}

/// The addresses to bind for the election port. `own` is this server's entry in the configuration.
pub(super) fn election_binds(options: &PeerOptions, own: Option<&Member>) -> Vec<Bind> {
    binds(options, own, |address| address.election.clone())
}

fn binds(options: &PeerOptions, own: Option<&Member>, of: impl Fn(&PeerAddress) -> HostPort) -> Vec<Bind> {
    let mut binds = Vec::new();
    for address in own.into_iter().flat_map(|member| &member.addresses).map(of) {
        let bind = if options.listen_on_all { Bind::All(address.port) } else { Bind::Host(address) };
        if !binds.contains(&bind) {
            binds.push(bind);
        }
    }
    binds
}
