//! Accepts client connections and assigns each one to the shard with the fewest connections. Each client port has its
//! own task. The [`PortManager`] follows reconfigurations, which can move, add and remove a port.
//!
//! Shards have no listeners of their own. With one listener per shard, the kernel would assign connections by hash,
//! which can spread a hundred sessions very unevenly.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::rc::{Rc, Weak};
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use futures_lite::future::or;
use zoo_core::metrics::Counter;
use zoo_core::quorum::HostPort;

use crate::os::clock;
use crate::os::executor::inbox::{Receiver, Sender};
use crate::os::executor::{sleep, spawn_local, timeout};
use crate::os::net::listener::Listener;
use crate::os::net::resolver::Resolver;
use crate::os::net::stack;

use super::peers::Signal;
use super::shard::{PortKind, SharedState, ToShardInbox};

/// How long to wait after a failed accept, which is nearly always "too many open files".
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The number of file descriptors that are reserved for the server itself, so that clients cannot use them up. The log,
/// snapshots and peer connections may need one at any time, and the server stops if the log cannot open a file.
const FILES_RESERVED: u64 = 128;

/// Minimum time between two warnings about clients rejected for lack of file descriptors.
const FILES_WARNING_PAUSE: Duration = Duration::from_secs(60);

/// Delay before retrying a port that could not be opened.
const BIND_PAUSE: Duration = Duration::from_secs(1);

/// How long the acceptor waits for an address change when there is no port to retry. The value is arbitrary: after the
/// timeout, the acceptor simply waits again.
const IDLE_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

/// What has changed in the client addresses of this server's `server.N` line. If a field is `None`, that port stays as
/// it is.
#[derive(Clone, Debug)]
pub(super) struct ClientAddresses {
    /// The client port without TLS.
    pub(super) client: Option<PortChange>,
    /// The TLS port.
    pub(super) secure_client: Option<PortChange>,
}

/// What a reconfiguration asks of a client port.
#[derive(Clone, Debug)]
pub(super) enum PortChange {
    Listen(HostPort),
    Close,
}

/// The ports that the server's settings allow.
#[derive(Clone, Copy, Debug)]
pub(super) struct PortKinds {
    /// What the port without mandatory TLS accepts.
    pub(super) plain: PortKind,
    /// Whether the server has keys for a TLS port.
    pub(super) has_tls: bool,
}

/// Manages the client ports. As in Apache ZooKeeper, connections stay open when their port moves, and end when it is
/// removed.
pub(super) struct PortManager {
    limits: Limits,
    backlog: u32,
    kinds: PortKinds,
    shared: Arc<SharedState>,
    shards: Vec<Sender<ToShardInbox>>,
    resolver: Rc<Resolver>,
    open: Vec<OpenPort>,
}

struct OpenPort {
    port_kind: PortKind,
    /// This reference is weak so that it does not keep the port open. The task that accepts connections owns the
    /// listener, and drops it when the server stops.
    listener: Weak<Listener>,
    close: Rc<Signal>,
}

impl PortManager {
    pub(super) fn new(
        limits: Limits,
        backlog: u32,
        kinds: PortKinds,
        shared: Arc<SharedState>,
        shards: Vec<Sender<ToShardInbox>>,
    ) -> Self {
        Self { limits, backlog, kinds, shared, shards, resolver: Resolver::new(), open: Vec::new() }
    }

    /// Starts accepting connections from `listener`.
    pub(super) fn open(&mut self, listener: Listener, port_kind: PortKind) {
        let (listener, close) = (Rc::new(listener), Rc::new(Signal::default()));
        self.open.push(OpenPort { port_kind, listener: Rc::downgrade(&listener), close: close.clone() });
        self.publish();
        if port_kind == PortKind::Secure {
            self.shared.health_monitor.credentials.set_awaits_client_port(false);
        }
        let (shared, shards, limits) = (self.shared.clone(), self.shards.clone(), self.limits);
        spawn_local(async move {
            or(run((listener, port_kind), limits, &shared, &shards), close.wait()).await;
            // Only this task knows that no further connection of the port is on its way to a shard.
            let is_secure = port_kind == PortKind::Secure;
            if shared.port_numbers()[usize::from(is_secure)].is_none() {
                for shard in &shards {
                    let _ = shard.send(ToShardInbox::Run(Box::new(move |shard| shard.close_port(is_secure)))).await;
                }
            }
        });
    }

    fn publish(&self) {
        let ports = self.open.iter().filter_map(|open| Some((open.listener.upgrade()?.local_addr(), open.port_kind)));
        *self.shared.ports.lock().unwrap_or_else(PoisonError::into_inner) = ports.collect();
    }

    fn position(&self, is_secure: bool) -> Option<usize> {
        self.open.iter().position(|open| (open.port_kind == PortKind::Secure) == is_secure)
    }

    /// Applies each change that arrives on the channel `inbox`. If that fails, retries until it succeeds or a newer change
    /// arrives for that port. Returns when the channel is closed.
    pub(super) async fn apply_changes(mut self, mut inbox: Receiver<ClientAddresses>) {
        let (mut client, mut secure_client) = (None, None);
        let mut messages = Vec::new();
        let mut is_reported = false;
        loop {
            let waits = client.is_some() || secure_client.is_some();
            let pause = if waits { BIND_PAUSE } else { IDLE_TIMEOUT };
            if matches!(timeout(pause, inbox.recv_many(&mut messages, 1)).await, Some(Err(_))) {
                return;
            }
            for change in messages.drain(..) {
                client = change.client.or(client);
                secure_client = change.secure_client.or(secure_client);
                is_reported = false;
            }
            let is_closing = [&client, &secure_client].into_iter().any(|it| matches!(it, Some(PortChange::Close)));
            for (wanted, is_secure) in [(&mut client, false), (&mut secure_client, true)] {
                let Some(PortChange::Listen(host_port)) = wanted else { continue };
                match self.move_to(host_port, is_secure, is_closing).await {
                    Ok(()) => *wanted = None,
                    Err(error) if is_reported => tracing::debug!(
                        target: "client",
                        new_address = %host_port, error, "still cannot open the new client port, retrying"
                    ),
                    Err(error) => {
                        tracing::error!(
                            target: "client",
                            new_address = %host_port, error,
                            "cannot open the new client port, keeping the old one and retrying"
                        );
                        is_reported = true;
                    }
                }
            }
            for (wanted, is_secure) in [(&mut client, false), (&mut secure_client, true)] {
                wanted.take_if(|wanted| matches!(wanted, PortChange::Close) && self.close(is_secure));
            }
        }
    }

    /// Closes a port, and returns whether it is closed. It stays open until the other one is, so that clients have one.
    fn close(&mut self, is_secure: bool) -> bool {
        let Some(index) = self.position(is_secure) else { return true };
        if self.position(!is_secure).is_none() {
            return false;
        }
        let OpenPort { listener, close, .. } = self.open.swap_remove(index);
        if let Some(listener) = listener.upgrade() {
            tracing::info!(target: "client", address = %listener.local_addr(), "client port closed");
        }
        self.publish();
        close.set();
        true
    }

    /// Opens the plaintext port or the TLS port at a new address. An old port stays open until the new one is open. A
    /// wrong address in a reconfiguration therefore cannot lock out this server's clients. If the port `replaces_other`,
    /// it may take over the other port's number.
    async fn move_to(&mut self, host_port: &HostPort, is_secure: bool, replaces_other: bool) -> Result<(), String> {
        if is_secure && !self.kinds.has_tls {
            tracing::error!(
                target: "client",
                new_address = %host_port,
                "cannot open the new TLS port without keys; set ssl.keyStore.location and a trust store, and restart"
            );
            return Ok(());
        }
        let addresses = self.addresses(host_port).await.map_err(|error| error.to_string())?;
        let index = self.position(is_secure);
        let before = index.and_then(|index| self.open[index].listener.upgrade());
        if before.as_ref().is_some_and(|before| addresses.iter().any(|new| is_same(*new, before.local_addr()))) {
            return Ok(());
        }
        let other =
            self.position(!is_secure).filter(|_| replaces_other).and_then(|at| self.open[at].listener.upgrade());
        let holder = before.iter().chain(&other).find(|old| old.local_addr().port() == host_port.port);
        let mut last = "the host has no address".to_owned();
        for address in addresses {
            let opened = match holder {
                Some(old) => old.bind_beside(address, self.backlog),
                None => Listener::bind(address, self.backlog),
            };
            match opened {
                Ok(listener) => {
                    let to = listener.local_addr();
                    match &before {
                        Some(old) => {
                            tracing::info!(target: "client", from = %old.local_addr(), %to, "client port changed")
                        }
                        None => tracing::info!(target: "client", address = %to, is_secure, "client port opened"),
                    }
                    if let Some(index) = index {
                        self.open.swap_remove(index).close.set();
                    }
                    self.open(listener, if is_secure { PortKind::Secure } else { self.kinds.plain });
                    return Ok(());
                }
                Err(error) => last = error.to_string(),
            }
        }
        Err(last)
    }

    /// The addresses to try to bind, in order.
    async fn addresses(&self, host_port: &HostPort) -> io::Result<Vec<SocketAddr>> {
        if host_port.is_wildcard() {
            return Ok(stack::wildcards(host_port.port));
        }
        self.resolver.resolve(&host_port.host, host_port.port).await
    }
}

/// Whether two listen addresses are equivalent. The IPv4 and IPv6 wildcards count as equal.
fn is_same(one: SocketAddr, other: SocketAddr) -> bool {
    one.port() == other.port() && (one.ip() == other.ip() || one.ip().is_unspecified() && other.ip().is_unspecified())
}

/// Limits on the number of concurrent connections. In `per_address`, 0 means no limit.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// The limit on connections from one address (`maxClientCnxns`).
    pub(super) per_address: u32,
    /// The maximum number of files that the process may have open (`ulimit -n`). Each connection counts as a file.
    pub(super) files: u64,
}

impl Limits {
    /// New clients are rejected once the process has more open files than this. The value is the process's limit minus
    /// a reserve for the server's own files. The reserve is at most a quarter of the process's limit.
    fn files_with_clients(&self) -> u64 {
        self.files - FILES_RESERVED.min(self.files / 4)
    }
}

/// A drop guard that keeps the connection counts correct if a connection never reaches its shard. The accepting task
/// first counts a connection, and then passes it to a shard. The task can be canceled between these steps, when the
/// client port's address changes. The guard then subtracts the connection again.
struct CountGuard<'a> {
    shared: &'a SharedState,
    shard: u8,
    address: IpAddr,
    port_kind: PortKind,
}

impl Drop for CountGuard<'_> {
    fn drop(&mut self) {
        self.shared.remove_connection(self.shard, self.address, self.port_kind);
    }
}

/// Accepts client connections until the server stops.
async fn run(
    (listener, port_kind): (Rc<Listener>, PortKind),
    limits: Limits,
    shared: &SharedState,
    shards: &[Sender<ToShardInbox>],
) {
    let mut files_warned_at = None;
    loop {
        let accepted = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(target: "client", %error, "cannot accept a client connection, retrying");
                sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        if shared.is_stopping.load(Ordering::Relaxed) {
            return;
        }
        let address = accepted.peer.ip();
        if shared.has_connections_max() {
            tracing::warn!(
                target: "client",
                %address, max = shared.connections_max, "too many connections (maxCnxns), closing connection"
            );
            shared.counters.add(Counter::ConnectionsRejected, 1);
            continue;
        }
        if accepted.files_open_min() > limits.files_with_clients() {
            shared.files_full_at.store(shared.connections(), Ordering::Relaxed);
            let now = clock::now();
            if files_warned_at.is_none_or(|at| now.since(at) >= FILES_WARNING_PAUSE) {
                files_warned_at = Some(now);
                tracing::warn!(
                    target: "client",
                    %address, limit = limits.files,
                    "too many open files, rejecting new clients; raise the limit (ulimit -n, or LimitNOFILE of systemd)"
                );
            }
            shared.counters.add(Counter::ConnectionsRejected, 1);
            continue;
        }
        if !shared.per_address.try_add(address, port_kind, limits.per_address) {
            tracing::warn!(
                target: "client",
                %address, max = limits.per_address,
                "too many connections from one address (maxClientCnxns), closing connection; raise that limit, unless \
                 `cons` shows that the application leaks connections. All clients behind a proxy or NAT share one address"
            );
            shared.counters.add(Counter::ConnectionsRejected, 1);
            continue;
        }
        shared.files_full_at.store(u64::MAX, Ordering::Relaxed);
        let shard = shared.least_loaded();
        shared.add_connection(shard);
        let guard = CountGuard {
            shared,
            shard: u8::try_from(shard).expect("there are at most 256 shards"),
            address,
            port_kind,
        };
        if shards[shard].send(ToShardInbox::Accepted(accepted, port_kind)).await.is_err() {
            return;
        }
        std::mem::forget(guard);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU64;

    use super::*;
    use crate::os::executor;
    use crate::os::executor::inbox;
    use crate::os::net::socket::Stream;
    use crate::server::per_address::PerAddress;

    /// Timeout for every step of these tests.
    const LIMIT: Duration = Duration::from_secs(20);

    /// A test setup with one client port and no running shard. Accepted connections arrive in the inbox `shard`, where
    /// the test can check them.
    struct Rig {
        port_manager: PortManager,
        port: u16,
        shard: Receiver<ToShardInbox>,
    }

    impl Rig {
        fn open(address: &str, files: u64) -> Self {
            let shared = SharedState { by_shard: vec![AtomicU64::new(0)], ..SharedState::default() };
            let (to_shard, shard) = inbox::channel(16);
            let limits = Limits { per_address: 0, files };
            let kinds = PortKinds { plain: PortKind::Plain, has_tls: true };
            let mut port_manager = PortManager::new(limits, 16, kinds, Arc::new(shared), vec![to_shard]);
            let listener = Listener::bind(address.parse().expect("an address"), 16).expect("a free port");
            let port = listener.local_addr().port();
            port_manager.open(listener, PortKind::Plain);
            Self { port_manager, port, shard }
        }

        async fn move_to(&mut self, host: &str) -> Result<(), String> {
            let host_port = HostPort { host: host.to_owned(), port: self.port };
            self.port_manager.move_to(&host_port, false, false).await
        }

        /// Returns whether the port accepts a connection and that connection reaches the shard.
        async fn serves(&mut self, host: [u8; 4]) -> bool {
            let Ok(_client) = Stream::connect((host, self.port).into(), LIMIT).await else { return false };
            let mut messages = Vec::new();
            timeout(LIMIT, self.shard.recv_many(&mut messages, 1)).await.is_some_and(|received| received.is_ok())
        }
    }

    /// Runs a test on an executor.
    fn on_executor<F: Future<Output = ()> + 'static>(name: &str, make: impl FnOnce() -> F + Send + 'static) {
        let executor = executor::spawn(name, None, executor::Options::default(), make);
        executor.expect("starts").join().expect("no panic");
    }

    #[test]
    fn a_failed_rebind_keeps_serving_on_the_old_address() {
        on_executor("port-wrong", || async {
            let mut rig = Rig::open("0.0.0.0:0", u64::MAX);
            for _ in 0..2 {
                // This address is reserved for documentation, so no machine can listen on it.
                let error = rig.move_to("192.0.2.1").await.expect_err("the address is not local");
                assert!(error.contains("no such address on this machine"), "{error}");
                assert!(rig.serves([127, 0, 0, 1]).await);
            }
            rig.move_to("0.0.0.0").await.expect("the old address is still bound");
            assert!(rig.serves([127, 0, 0, 1]).await);
        });
    }

    #[test]
    fn the_last_port_stays_open_until_the_other_one_is() {
        on_executor("port-last", || async {
            let mut rig = Rig::open("127.0.0.1:0", u64::MAX);
            let address = |host: &str| HostPort { host: host.to_owned(), port: 0 };
            rig.port_manager.move_to(&address("192.0.2.1"), true, true).await.expect_err("the address is not local");
            assert!(!rig.port_manager.close(false) && rig.serves([127, 0, 0, 1]).await);
            rig.port_manager.move_to(&address("127.0.0.1"), true, true).await.expect("a free port");
            assert!(rig.port_manager.close(false));
            assert!(matches!(rig.port_manager.shared.port_numbers(), [None, Some(_)]));
        });
    }

    #[test]
    fn clients_are_rejected_to_reserve_file_descriptors_for_the_log() {
        on_executor("port-files", || async {
            for (files, is_accepted) in [(8, false), (u64::MAX, true)] {
                let mut rig = Rig::open("127.0.0.1:0", files);
                let client = Stream::connect(([127, 0, 0, 1], rig.port).into(), LIMIT).await.expect("connects");
                if is_accepted {
                    let mut messages = Vec::new();
                    timeout(LIMIT, rig.shard.recv_many(&mut messages, 1))
                        .await
                        .expect("in time")
                        .expect("a connection");
                } else {
                    let end = timeout(LIMIT, client.read(&mut Vec::new())).await.expect("in time");
                    assert!(matches!(end, Ok(0) | Err(_)), "the connection is rejected");
                }
                let mut metrics = zoo_core::metrics::Metrics::default();
                rig.port_manager.shared.counters.drain_into(&mut metrics);
                assert_eq!(metrics.counter(Counter::ConnectionsRejected), Some(u64::from(!is_accepted)));
            }
        });
        let left = |files| files - Limits { per_address: 0, files }.files_with_clients();
        assert_eq!([100, 1024, 1 << 20].map(left), [25, 128, 128]);
    }

    #[test]
    fn a_port_rebinds_between_a_specific_and_the_wildcard_address() {
        on_executor("port-moves", || async {
            let mut rig = Rig::open("0.0.0.0:0", u64::MAX);
            for _ in 0..3 {
                rig.move_to("127.0.0.1").await.expect("at the first attempt");
                assert!(rig.serves([127, 0, 0, 1]).await);
                let closed = async { while rig.serves([127, 0, 0, 2]).await {} };
                timeout(LIMIT, closed).await.expect("closed in time");
                rig.move_to("0.0.0.0").await.expect("at the first attempt");
                assert!(rig.serves([127, 0, 0, 2]).await);
            }
        });
    }

    #[test]
    fn ipv4_and_ipv6_wildcard_addresses_count_as_the_same() {
        let address = |text: &str| text.parse().expect("an address");
        assert!(is_same(address("[::]:1"), address("0.0.0.0:1")));
        assert!(is_same(address("127.0.0.1:1"), address("127.0.0.1:1")));
        assert!(!is_same(address("127.0.0.1:1"), address("0.0.0.0:1")));
        assert!(!is_same(address("127.0.0.1:1"), address("127.0.0.1:2")));
    }

    #[test]
    fn connections_are_limited_per_client_address_and_port() {
        let addresses = PerAddress::default();
        let address = "127.0.0.1".parse().expect("an address");
        assert!(addresses.try_add(address, PortKind::Plain, 2) && addresses.try_add(address, PortKind::Plain, 2));
        assert!(!addresses.try_add(address, PortKind::Plain, 2));
        assert!(addresses.try_add(address, PortKind::Secure, 2), "another port");
        addresses.remove(address, PortKind::Plain);
        assert!(addresses.try_add(address, PortKind::Plain, 2));
        assert!(addresses.try_add(address, PortKind::Plain, 0), "0 is no limit");
    }
}
