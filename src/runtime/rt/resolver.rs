//! Resolves host names without blocking the executor. Each lookup has its own thread, because getaddrinfo(3) may take
//! half a minute, and one slow name must not delay the others.
//!
//! Concurrent requests for the same name share one lookup. So there is at most one thread per name, and [`LOOKUPS_MAX`]
//! in total.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::rc::Rc;
use std::task::{Poll, Waker};

use crate::rt::executor::spawn_local;
use crate::rt::inbox::{self, Receiver, Sender};
use crate::rt::limits;

/// Maximum number of concurrent lookups. A lookup beyond this limit fails.
pub const LOOKUPS_MAX: usize = 64;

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
        spawn_local(hear(Rc::downgrade(&resolver), inbox));
        resolver
    }

    /// Returns at least one address for `host`, IPv4 before IPv6 as in Java. A literal address resolves to itself. The
    /// zone of a link-local address (`fe80::1%eth0`) is kept, because connecting needs it.
    ///
    /// # Errors
    /// If getaddrinfo fails or too many lookups are running.
    pub async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = host.parse::<IpAddr>() {
            return Ok(vec![SocketAddr::new(address, port)]);
        }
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
            let answer = lookup_blocking(&name, 0).map_err(|error| (error.kind(), error.to_string()));
            // The send fails only if the executor has stopped.
            let _ = answers.send_blocking((name, answer));
        })?;
        let lookup = Rc::new(Lookup::default());
        lookups.insert(host.to_owned(), lookup.clone());
        Ok(lookup)
    }
}

/// Delivers the threads' results to the waiting tasks.
async fn hear(resolver: std::rc::Weak<Resolver>, mut inbox: Receiver<(String, Answer)>) {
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

/// Resolves `host` on the calling thread, which blocks.
///
/// # Errors
/// If getaddrinfo fails.
pub fn lookup_blocking(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let mut addresses: Vec<_> = (host, port).to_socket_addrs()?.collect();
    addresses.sort_by_key(SocketAddr::is_ipv6);
    addresses.dedup();
    if addresses.is_empty() {
        return Err(io::Error::new(io::ErrorKind::NotFound, format!("\"{host}\" has no address")));
    }
    Ok(addresses)
}

fn with_port(mut addresses: Vec<SocketAddr>, port: u16) -> Vec<SocketAddr> {
    addresses.iter_mut().for_each(|address| address.set_port(port));
    addresses
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddrV6;

    use super::*;
    use crate::rt::executor::{Options, spawn};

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
            assert!(resolver.lookups.borrow().is_empty(), "results are not cached: addresses can change");
            resolver.resolve("no such host.invalid", 7).await.expect_err("no such name");
        })
        .expect("starts");
        executor.join().expect("no panic");
    }
}
