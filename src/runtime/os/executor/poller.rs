//! An epoll wrapper. One thread waits on many plain sockets, with timeouts in nanoseconds.
//!
//! Events are edge-triggered. After an event, the caller must read until it gets fewer bytes than it asked for.
//! Likewise, it must write until the socket is full.
//!
//! Timeouts use a timerfd. `epoll_wait` takes milliseconds, which is too coarse for requests that are due every few
//! microseconds. `epoll_pwait2` takes nanoseconds, but needs Linux 5.11, and sandboxes may forbid it.

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::os::fd::{AsFd, OwnedFd};
use std::time::{Duration, Instant};

use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};
use rustix::io::{Errno, retry_on_intr};
use rustix::time::{Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec};
use rustix::time::{timerfd_create, timerfd_settime};
use socket2::{Domain, Protocol, Socket, Type};

/// The number of events that one wait can report by default. The next wait reports the remaining events.
const EVENTS_DEFAULT: usize = 1024;

const TIMER_TOKEN: usize = usize::MAX;

/// A set of sockets that epoll monitors. Closing a socket removes it from the set.
pub struct Poller {
    epoll: OwnedFd,
    timer: OwnedFd,
    /// When the timer expires, until its event has arrived.
    expiry: Option<Instant>,
    events: Vec<Event>,
}

// SAFETY: only `Event` is not `Send`, because its data can be a pointer. Here it is always a number.
unsafe impl Send for Poller {}

/// The readiness of one socket.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ready {
    /// The token that the socket was added with.
    pub token: usize,
    /// Whether a read would return at once, with data, the end of the stream or an error.
    pub readable: bool,
    /// The socket accepts data again, has connected, or has failed.
    pub writable: bool,
    /// The connection was closed by the peer or broke. Unread data may remain.
    pub ended: bool,
}

impl Poller {
    /// Creates an empty poller.
    pub fn new() -> io::Result<Self> {
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        let timer = timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC)?;
        let this = Self { epoll, timer, expiry: None, events: Vec::with_capacity(EVENTS_DEFAULT) };
        this.register(&this.timer, TIMER_TOKEN)?;
        Ok(this)
    }

    /// Watches a socket until it is closed.
    ///
    /// # Panics
    /// If `token` is `usize::MAX`, which the poller's timer uses.
    pub fn add(&self, socket: &impl AsFd, token: usize) -> io::Result<()> {
        assert_ne!(token, TIMER_TOKEN, "the poller reserves this token");
        self.register(socket, token)
    }

    fn register(&self, socket: &impl AsFd, token: usize) -> io::Result<()> {
        let interest = EventFlags::IN | EventFlags::OUT | EventFlags::RDHUP | EventFlags::ET;
        Ok(epoll::add(&self.epoll, socket, EventData::new_u64(token as u64), interest)?)
    }

    /// Stops watching a socket that was added.
    pub(super) fn remove(&self, socket: &impl AsFd) {
        // This cannot fail for an added socket.
        let _ = epoll::delete(&self.epoll, socket);
    }

    /// Lets the next wait report this many sockets at once.
    pub(super) fn reserve(&mut self, sockets: usize) {
        self.events.clear();
        self.events.reserve(sockets + 1);
    }

    /// Waits up to `at_most` for events and returns their number. Read them with [`Poller::ready`]. May return 0 before
    /// the time has passed.
    pub fn wait(&mut self, at_most: Duration) -> io::Result<usize> {
        self.wait_until(Instant::now().checked_add(at_most))
    }

    /// Like [`Poller::wait`], with a deadline or none.
    pub(super) fn wait_until(&mut self, deadline: Option<Instant>) -> io::Result<usize> {
        let may_sleep = deadline.map_or(Ok(true), |deadline| self.set_timer(deadline))?;
        let timeout = (!may_sleep).then(Timespec::default);
        self.events.clear();
        let count = retry_on_intr(|| epoll::wait(&self.epoll, spare_capacity(&mut self.events), timeout.as_ref()))?;
        self.events.retain(|event| event.data.u64() as usize != TIMER_TOKEN);
        if self.events.len() < count {
            self.expiry = None;
        }
        Ok(self.events.len())
    }

    /// Makes the timer expire no later than `deadline`. Returns false if the deadline has passed. A timer that expires
    /// earlier stays as it is, so that a busy thread rarely needs this system call.
    fn set_timer(&mut self, deadline: Instant) -> io::Result<bool> {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() || self.expiry.is_some_and(|expiry| expiry <= deadline) {
            return Ok(!left.is_zero());
        }
        let it_value = Timespec::try_from(left).map_err(|_| Errno::INVAL)?;
        let setting = Itimerspec { it_interval: Timespec::default(), it_value };
        // Setting the timer also clears its last expiration, so the descriptor is never read.
        timerfd_settime(&self.timer, TimerfdTimerFlags::empty(), &setting)?;
        self.expiry = Some(deadline);
        Ok(true)
    }

    /// The event at index `at` from the last wait.
    ///
    /// # Panics
    /// If `at` is out of range.
    pub fn ready(&self, at: usize) -> Ready {
        let Event { flags, data } = self.events[at];
        let broken = EventFlags::ERR | EventFlags::HUP;
        Ready {
            token: data.u64() as usize,
            readable: flags.intersects(EventFlags::IN | EventFlags::RDHUP | broken),
            writable: flags.intersects(EventFlags::OUT | broken),
            ended: flags.intersects(EventFlags::RDHUP | broken),
        }
    }
}

/// Starts a non-blocking connect. The socket becomes writable when the attempt ends, and `take_error` reports a
/// failure.
///
/// The socket is set to send a TCP reset when it is closed, which frees its port at once. With a normal close,
/// thousands of connections per minute would leave their ports in TIME_WAIT.
pub fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let kind = Type::STREAM.nonblocking().cloexec();
    let socket = Socket::new(Domain::for_address(address), kind, Some(Protocol::TCP))?;
    socket.set_tcp_nodelay(true)?;
    socket.set_linger(Some(Duration::ZERO))?;
    match socket.connect(&address.into()) {
        Ok(()) => {}
        Err(error) if error.raw_os_error() == Some(libc::EINPROGRESS) => {}
        Err(error) => return Err(error),
    }
    Ok(socket.into())
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(10);

    #[test]
    fn the_poller_reports_connect_data_and_close() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("listens");
        let mut poller = Poller::new().expect("an epoll");
        let mut stream = connect(listener.local_addr().expect("known")).expect("begun");
        poller.add(&stream, 7).expect("watched");
        let (mut other, _) = listener.accept().expect("accepted");
        assert_eq!(poller.wait(TIMEOUT).expect("waits"), 1);
        assert_eq!(poller.ready(0), Ready { token: 7, readable: false, writable: true, ended: false });
        assert!(stream.take_error().expect("asked").is_none());

        assert_eq!(poller.wait(Duration::from_nanos(1)).expect("waits"), 0, "readiness is reported only once");
        other.write_all(b"hello").expect("written");
        assert_eq!(poller.wait(TIMEOUT).expect("waits"), 1);
        assert!(poller.ready(0).readable && !poller.ready(0).ended);
        let mut bytes = [0; 10];
        assert_eq!(stream.read(&mut bytes).expect("read"), 5);

        drop(other);
        assert_eq!(poller.wait(TIMEOUT).expect("waits"), 1);
        assert!(poller.ready(0).ended);
        assert_eq!(stream.read(&mut bytes).expect("read"), 0);
        drop(stream);
        assert_eq!(poller.wait(Duration::ZERO).expect("waits"), 0, "a closed socket has no events");
    }

    #[test]
    fn connecting_to_a_closed_port_is_refused() {
        // Bind a free port and close it at once, to get an address without a listener.
        let address = TcpListener::bind("127.0.0.1:0").expect("listens").local_addr().expect("known");
        let refused = match connect(address) {
            Err(error) => error,
            Ok(stream) => {
                let mut poller = Poller::new().expect("an epoll");
                poller.add(&stream, 0).expect("watched");
                assert_eq!(poller.wait(TIMEOUT).expect("waits"), 1);
                stream.take_error().expect("asked").expect("the connection failed")
            }
        };
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
    }
}
