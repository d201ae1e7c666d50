//! Resolves host names without blocking the executor. Each lookup has its own thread, because getaddrinfo(3) may take
//! half a minute, and one slow name must not delay the others.
//!
//! Concurrent requests for the same name share one lookup. So there is at most one thread per name, and [`LOOKUPS_MAX`]
//! in total.
//!
//! Every use of a name asks the name service again, because a restarted container may have a new address. If the
//! service fails or hangs, the last good answer takes its place: an outage of DNS must not prevent an election.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ffi::CStr;
use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6, ToSocketAddrs};
use std::os::unix::net::UnixDatagram;
use std::rc::Rc;
use std::sync::{Mutex, PoisonError};
use std::task::{Poll, Waker};
use std::time::Duration;

use rustix::net::netdevice::name_to_index;
use zoo_core::time::Instant;

use super::stack;
use crate::os::clock;
use crate::os::executor::inbox::{self, Receiver, Sender};
use crate::os::executor::{spawn_local, timeout};
use crate::os::process::limits;

/// Maximum number of concurrent lookups. A lookup beyond this limit fails.
pub const LOOKUPS_MAX: usize = 64;

/// How long a caller waits for a lookup before it takes the last good answer. A slower lookup still ends, and its
/// answer serves the next caller.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(200);

/// Maximum number of names whose last good answer is kept. Peers can make this server look up any name, so the oldest
/// answer is dropped at this limit. It is well above the number of names in two configurations.
const NAMES_MAX: usize = 1024;

/// The last good answer for each name. All threads share it, so that the console reaches the same members.
static LAST_GOOD: Mutex<BTreeMap<String, LastGood>> = Mutex::new(BTreeMap::new());

struct LastGood {
    addresses: Vec<SocketAddr>,
    at: Instant,
    /// Whether a lookup has failed since.
    is_stale: bool,
}

/// The result of a lookup. All addresses have port 0. The error is a kind and a message, because `io::Error` cannot be
/// cloned.
type Answer = Result<Vec<SocketAddr>, (io::ErrorKind, String)>;

/// One lookup, shared by all waiting tasks.
#[derive(Default)]
struct Lookup {
    answer: RefCell<Option<Answer>>,
    waiting: RefCell<Vec<Waker>>,
}

/// Resolves host names for the tasks of one executor.
pub struct Resolver {
    lookups: RefCell<BTreeMap<String, Rc<Lookup>>>,
    answers: Sender<(String, Answer)>,
}

impl Resolver {
    /// Creates a resolver for the current executor.
    ///
    /// # Panics
    /// If called outside an executor.
    pub fn new() -> Rc<Self> {
        let (answers, inbox) = inbox::channel(LOOKUPS_MAX);
        let resolver = Rc::new(Self { lookups: RefCell::default(), answers });
        spawn_local(deliver_results(Rc::downgrade(&resolver), inbox));
        resolver
    }

    /// Returns at least one address for `host`, in the order of the [`stack`]. A literal address resolves to itself. The
    /// zone of a link-local address (`fe80::1%eth0`) is kept, because connecting needs it.
    ///
    /// # Errors
    /// If getaddrinfo fails or too many lookups are running, and `host` has never resolved.
    pub async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = host.parse::<IpAddr>() {
            return stack::select(host, vec![SocketAddr::new(address, port)]);
        }
        let Some(known) = last_good(host, port) else { return self.ask(host, port).await };
        Ok(timeout(LOOKUP_TIMEOUT, self.ask(host, port)).await.and_then(Result::ok).unwrap_or(known))
    }

    /// Waits for the answer of the name service.
    async fn ask(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        let lookup = self.lookup(host)?;
        poll_fn(|cx| match &*lookup.answer.borrow() {
            Some(Ok(addresses)) => Poll::Ready(Ok(with_port(addresses.clone(), port))),
            Some(Err((kind, text))) => Poll::Ready(Err(io::Error::new(*kind, text.clone()))),
            None => {
                let mut waiting = lookup.waiting.borrow_mut();
                if !waiting.iter().any(|waker| waker.will_wake(cx.waker())) {
                    waiting.push(cx.waker().clone());
                }
                Poll::Pending
            }
        })
        .await
    }

    /// Returns the running lookup of `host`, or starts a new one.
    fn lookup(&self, host: &str) -> io::Result<Rc<Lookup>> {
        let mut lookups = self.lookups.borrow_mut();
        if let Some(lookup) = lookups.get(host) {
            return Ok(lookup.clone());
        }
        if lookups.len() >= LOOKUPS_MAX {
            return Err(io::Error::other(format!("more than {LOOKUPS_MAX} names are being looked up")));
        }
        let (name, answers) = (host.to_owned(), self.answers.clone());
        limits::spawn_thread("zoo-resolver", None, move || {
            let answer = lookup_and_remember(&name, 0).map_err(|error| (error.kind(), error.to_string()));
            // The send fails only if the executor has stopped.
            let _ = answers.send_blocking((name, answer));
        })?;
        let lookup = Rc::new(Lookup::default());
        lookups.insert(host.to_owned(), lookup.clone());
        Ok(lookup)
    }
}

/// Delivers the threads' results to the waiting tasks.
async fn deliver_results(resolver: std::rc::Weak<Resolver>, mut inbox: Receiver<(String, Answer)>) {
    let mut answers = Vec::new();
    while inbox.recv_many(&mut answers, LOOKUPS_MAX).await.is_ok() {
        let Some(resolver) = resolver.upgrade() else { return };
        for (host, answer) in answers.drain(..) {
            if let Some(lookup) = resolver.lookups.borrow_mut().remove(&host) {
                *lookup.answer.borrow_mut() = Some(answer);
                lookup.waiting.borrow_mut().drain(..).for_each(Waker::wake);
            }
        }
    }
}

/// The addresses that `host` had when [`lookup_and_remember`] last resolved it.
pub fn last_good(host: &str, port: u16) -> Option<Vec<SocketAddr>> {
    let names = LAST_GOOD.lock().unwrap_or_else(PoisonError::into_inner);
    Some(with_port(names.get(host)?.addresses.clone(), port))
}

/// Like [`lookup_blocking`], and keeps a good answer for [`last_good`].
///
/// # Errors
/// If getaddrinfo fails.
pub fn lookup_and_remember(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let answer = lookup_blocking(host, port);
    let mut names = LAST_GOOD.lock().unwrap_or_else(PoisonError::into_inner);
    match &answer {
        Ok(addresses) => {
            names.insert(host.to_owned(), LastGood { addresses: addresses.clone(), at: clock::now(), is_stale: false });
            if names.len() > NAMES_MAX {
                let oldest = names.values().map(|known| known.at).min();
                names.retain(|_, known| Some(known.at) != oldest);
            }
        }
        Err(error) => {
            if let Some(known) = names.get_mut(host).filter(|known| !known.is_stale) {
                known.is_stale = true;
                let address = known.addresses[0].ip();
                // Logging may block, and executors take this lock.
                drop(names);
                tracing::warn!(
                    target: "ensemble",
                    host, %address, %error, "host name no longer resolves, using its last address"
                );
            }
        }
    }
    answer
}

/// Resolves `host` on the calling thread, which blocks.
///
/// # Errors
/// If getaddrinfo fails.
pub fn lookup_blocking(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Some((ip, zone)) = host.split_once('%')
        && let Ok(ip) = ip.parse()
    {
        return stack::select(host, vec![with_zone(ip, zone, port)?]);
    }
    let Some(hosts) = stack::hosts().filter(|_| host.parse::<IpAddr>().is_err()) else {
        return stack::select(host, (host, port).to_socket_addrs()?.collect());
    };
    let listed = hosts()?.into_iter().filter(|(_, name)| name.eq_ignore_ascii_case(host));
    let mut addresses: Vec<_> = listed.map(|(address, _)| SocketAddr::new(address, port)).collect();
    // Java knows this name without an entry.
    if addresses.is_empty() && host.eq_ignore_ascii_case("localhost") {
        addresses.push((Ipv4Addr::LOCALHOST, port).into());
    }
    stack::select(host, addresses)
}

/// The PTR name of `address`. The owner of an address chooses that name, so it counts only if it resolves back to the
/// address (CVE-2026-24281). The calling thread blocks.
pub fn confirmed_name(address: IpAddr) -> Option<String> {
    let address = address.to_canonical();
    let host = reverse_blocking(address)?;
    lookup_blocking(&host, 0).ok()?.iter().any(|other| other.ip().to_canonical() == address).then_some(host)
}

fn reverse_blocking(address: IpAddr) -> Option<String> {
    if let Some(hosts) = stack::hosts() {
        return hosts().ok()?.into_iter().find_map(|(listed, name)| (listed == address).then_some(name));
    }
    let address = socket2::SockAddr::from(SocketAddr::new(address, 0));
    let mut name = [0_u8; libc::NI_MAXHOST as usize];
    let (buffer, no_service) = (name.as_mut_ptr().cast(), std::ptr::null_mut());
    // SAFETY: `address` is a socket address of the given length, and `buffer` has `NI_MAXHOST` bytes. Both outlive the
    // call. A null pointer with length 0 asks for no service name.
    let code = unsafe {
        libc::getnameinfo(
            address.as_ptr().cast(),
            address.len(),
            buffer,
            libc::NI_MAXHOST,
            no_service,
            0,
            libc::NI_NAMEREQD,
        )
    };
    let name = CStr::from_bytes_until_nul(&name).ok().filter(|_| code == 0)?;
    name.to_str().ok().map(str::to_owned)
}

/// Builds an IPv6 address from its zone, which is the name or number of an interface. Java accepts a name with any
/// address, as in `::1%lo`, but getaddrinfo accepts it only with a link-local one. Linux ignores the zone of the others.
fn with_zone(ip: Ipv6Addr, zone: &str, port: u16) -> io::Result<SocketAddr> {
    // Any socket can look up an interface.
    let by_name = || name_to_index(UnixDatagram::unbound().ok()?, zone).ok();
    let Some(index) = zone.parse().ok().or_else(by_name) else {
        return Err(io::Error::new(io::ErrorKind::NotFound, format!("this machine has no interface \"{zone}\"")));
    };
    Ok(SocketAddrV6::new(ip, port, 0, if ip.is_unicast_link_local() { index } else { 0 }).into())
}

fn with_port(mut addresses: Vec<SocketAddr>, port: u16) -> Vec<SocketAddr> {
    addresses.iter_mut().for_each(|address| address.set_port(port));
    addresses
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::os::executor::{Options, spawn};

    #[test]
    fn resolves_host_names_and_literal_addresses() {
        let executor = spawn("resolver", None, Options::default(), || async {
            let resolver = Resolver::new();
            let loopback: SocketAddr = "127.0.0.1:7".parse().expect("an address");
            assert_eq!(resolver.resolve("127.0.0.1", 7).await.expect("an address"), [loopback]);
            assert_eq!(resolver.resolve("::1", 7).await.expect("an address").len(), 1);
            // The loopback interface `lo` has index 1 on every machine, so the expected scope id is 1.
            let scoped = SocketAddr::V6(SocketAddrV6::new("fe80::1".parse().expect("an address"), 7, 0, 1));
            assert_eq!(resolver.resolve("fe80::1%lo", 7).await.expect("an address with its zone"), [scoped]);
            let (one, other) =
                futures_lite::future::zip(resolver.resolve("localhost", 7), resolver.resolve("localhost", 8)).await;
            assert!(one.expect("localhost resolves").iter().all(|one| one.ip().is_loopback() && one.port() == 7));
            assert!(other.expect("the same answer").iter().all(|other| other.port() == 8));
            assert!(resolver.lookups.borrow().is_empty(), "the next use asks again: addresses can change");
            resolver.resolve("no such host.invalid", 7).await.expect_err("no such name");
        })
        .expect("starts");
        executor.join().expect("no panic");
    }

    #[test]
    fn a_zone_is_valid_with_any_ipv6_address() {
        for host in ["::1%lo", "::1%1", "0:0:0:0:0:0:0:1%lo"] {
            assert_eq!(lookup_blocking(host, 7).expect(host), [SocketAddr::from((Ipv6Addr::LOCALHOST, 7))]);
        }
        lookup_blocking("::1%nosuch", 7).expect_err("no such interface");
    }

    #[test]
    fn the_last_good_address_replaces_only_a_failed_or_hanging_lookup() {
        let executor = spawn("last-good", None, Options::default(), || async {
            let (resolver, old) = (Resolver::new(), SocketAddr::from(([192, 0, 2, 1], 7)));
            // `127.1` resolves without a name server, but does not parse as an address.
            let [failing, hanging, moved] = ["no such name.invalid", "hanging.invalid", "127.1"].map(|host| {
                let known = LastGood { addresses: vec![old], at: clock::now(), is_stale: false };
                LAST_GOOD.lock().expect("no panic").insert(host.to_owned(), known);
                host
            });
            resolver.lookups.borrow_mut().insert(hanging.to_owned(), Rc::default());
            for host in [failing, hanging] {
                assert_eq!(resolver.resolve(host, 7).await.expect("the last good address"), [old]);
            }
            resolver.ask(moved, 7).await.expect("an address");
            assert_eq!(last_good(moved, 8), Some(vec![SocketAddr::from(([127, 0, 0, 1], 8))]));
        });
        executor.expect("starts").join().expect("no panic");
    }
}
