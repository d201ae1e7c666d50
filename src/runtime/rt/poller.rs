//! An epoll wrapper. One thread waits on many plain sockets, with timeouts in nanoseconds.
//!
//! Events are edge-triggered. After an event, the caller must read until it gets fewer bytes than it asked for.
//! Likewise, it must write until the socket is full.
//!
//! Timeouts use a timerfd. `epoll_wait` takes milliseconds, which is too coarse for requests that are due every few
//! microseconds. `epoll_pwait2` takes nanoseconds, but needs Linux 5.11, and sandboxes may forbid it.

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::time::{Duration, Instant};

use socket2::{Domain, Protocol, Socket, Type};

/// The number of events that one wait can report by default. The next wait reports the remaining events.
const EVENTS_DEFAULT: usize = 1024;

const TIMER_TOKEN: usize = usize::MAX;

/// A set of sockets that epoll monitors. Closing a socket removes it from the set.
#[derive(Debug)]
pub struct Poller {
    epoll: OwnedFd,
    timer: OwnedFd,
    /// When the timer expires, until its event has arrived.
    expiry: Option<Instant>,
    events: Vec<libc::epoll_event>,
}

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
        let own = |fd| {
            // SAFETY: a result that is not negative is a new descriptor with no other owner.
            if fd < 0 { Err(io::Error::last_os_error()) } else { Ok(unsafe { OwnedFd::from_raw_fd(fd) }) }
        };
        // SAFETY: the call takes no pointers.
        let epoll = own(unsafe { libc::epoll_create1(libc::EPOLL_CLOEXEC) })?;
        // SAFETY: the call takes no pointers.
        let timer = own(unsafe { libc::timerfd_create(libc::CLOCK_MONOTONIC, libc::TFD_CLOEXEC) })?;
        let this = Self { epoll, timer, expiry: None, events: Vec::with_capacity(EVENTS_DEFAULT) };
        this.register(&this.timer, TIMER_TOKEN)?;
        Ok(this)
    }

    /// Watches a socket until it is closed.
    ///
    /// # Panics
    /// If `token` is `usize::MAX`, which the poller's timer uses.
    pub fn add(&self, socket: &impl AsRawFd, token: usize) -> io::Result<()> {
        assert_ne!(token, TIMER_TOKEN, "the poller reserves this token");
        self.register(socket, token)
    }

    fn register(&self, socket: &impl AsRawFd, token: usize) -> io::Result<()> {
        let interest = libc::EPOLLIN | libc::EPOLLOUT | libc::EPOLLRDHUP | libc::EPOLLET;
        let mut event = libc::epoll_event { events: interest.cast_unsigned(), u64: token as u64 };
        // SAFETY: both descriptors are open while they are borrowed, and the event is only read.
        let result =
            unsafe { libc::epoll_ctl(self.epoll.as_raw_fd(), libc::EPOLL_CTL_ADD, socket.as_raw_fd(), &raw mut event) };
        if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    }

    /// Stops watching a socket that was added.
    pub(super) fn remove(&self, socket: &impl AsRawFd) {
        // SAFETY: both descriptors are open, and this operation ignores the event. It cannot fail for an added socket.
        unsafe {
            libc::epoll_ctl(self.epoll.as_raw_fd(), libc::EPOLL_CTL_DEL, socket.as_raw_fd(), std::ptr::null_mut())
        };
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
        let timeout = if deadline.map_or(Ok(true), |deadline| self.set_timer(deadline))? { -1 } else { 0 };
        self.events.clear();
        let capacity = libc::c_int::try_from(self.events.capacity()).unwrap_or(libc::c_int::MAX);
        let count = loop {
            // SAFETY: the kernel writes at most `capacity` events, for which the vector has space.
            let count =
                unsafe { libc::epoll_wait(self.epoll.as_raw_fd(), self.events.as_mut_ptr(), capacity, timeout) };
            match usize::try_from(count).map_err(|_| io::Error::last_os_error()) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                count => break count?,
            }
        };
        // SAFETY: the kernel has filled in `count` events, at most `capacity`.
        unsafe { self.events.set_len(count) };
        self.events.retain(|event| event.u64 as usize != TIMER_TOKEN);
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
        let setting = libc::itimerspec {
            it_interval: libc::timespec { tv_sec: 0, tv_nsec: 0 },
            it_value: libc::timespec { tv_sec: left.as_secs().cast_signed(), tv_nsec: left.subsec_nanos().into() },
        };
        // Setting the timer also clears its last expiration, so the descriptor is never read.
        // SAFETY: the descriptor is open, the setting is only read, and the old setting is not requested.
        if unsafe { libc::timerfd_settime(self.timer.as_raw_fd(), 0, &raw const setting, std::ptr::null_mut()) } != 0 {
            return Err(io::Error::last_os_error());
        }
        self.expiry = Some(deadline);
        Ok(true)
    }

    /// The event at index `at` from the last wait.
    ///
    /// # Panics
    /// If `at` is out of range.
    pub fn ready(&self, at: usize) -> Ready {
        let event = self.events[at];
        let any = |bits: libc::c_int| event.events & bits.cast_unsigned() != 0;
        let broken = libc::EPOLLERR | libc::EPOLLHUP;
        Ready {
            token: event.u64 as usize,
            readable: any(libc::EPOLLIN | libc::EPOLLRDHUP | broken),
            writable: any(libc::EPOLLOUT | broken),
            ended: any(libc::EPOLLRDHUP | broken),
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
    socket.set_nodelay(true)?;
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

    const PATIENCE: Duration = Duration::from_secs(10);

    #[test]
    fn the_poller_reports_connect_data_and_close() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("listens");
        let mut poller = Poller::new().expect("an epoll");
        let mut stream = connect(listener.local_addr().expect("known")).expect("begun");
        poller.add(&stream, 7).expect("watched");
        let (mut other, _) = listener.accept().expect("accepted");
        assert_eq!(poller.wait(PATIENCE).expect("waits"), 1);
        assert_eq!(poller.ready(0), Ready { token: 7, readable: false, writable: true, ended: false });
        assert!(stream.take_error().expect("asked").is_none());

        assert_eq!(poller.wait(Duration::from_nanos(1)).expect("waits"), 0, "readiness is reported only once");
        other.write_all(b"hello").expect("written");
        assert_eq!(poller.wait(PATIENCE).expect("waits"), 1);
        assert!(poller.ready(0).readable && !poller.ready(0).ended);
        let mut bytes = [0; 10];
        assert_eq!(stream.read(&mut bytes).expect("read"), 5);

        drop(other);
        assert_eq!(poller.wait(PATIENCE).expect("waits"), 1);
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
                assert_eq!(poller.wait(PATIENCE).expect("waits"), 1);
                stream.take_error().expect("asked").expect("the connection failed")
            }
        };
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
    }
}
