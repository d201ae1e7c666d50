//! An epoll wrapper for the load generator. One thread waits on many plain sockets, with timeouts in nanoseconds.
//!
//! Events are edge-triggered. After an event, the caller must read until it gets fewer bytes than it asked for.
//! Likewise, it must write until the socket is full.
//!
//! The poller waits with `epoll_pwait2` (Linux 5.11), which takes a timeout in nanoseconds. `epoll_wait` takes
//! milliseconds, which is too coarse for requests that are due every few microseconds.

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::time::Duration;

use socket2::{Domain, Protocol, Socket, Type};

/// The maximum number of events that one call of `Poller::wait` reports. The next call reports the remaining events.
const EVENTS_MAX: usize = 1024;

/// A set of sockets that epoll monitors. Closing a socket removes it from the set.
#[derive(Debug)]
pub struct Poller {
    epoll: OwnedFd,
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
        // SAFETY: `epoll_create1` takes no pointers.
        let fd = unsafe { libc::epoll_create1(libc::EPOLL_CLOEXEC) };
        if fd < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: the descriptor was just created and has no other owner.
        Ok(Self { epoll: unsafe { OwnedFd::from_raw_fd(fd) }, events: Vec::with_capacity(EVENTS_MAX) })
    }

    /// Watches a socket until it is closed.
    pub fn add(&self, socket: &impl AsRawFd, token: usize) -> io::Result<()> {
        let interest = libc::EPOLLIN | libc::EPOLLOUT | libc::EPOLLRDHUP | libc::EPOLLET;
        let mut event = libc::epoll_event { events: interest.cast_unsigned(), u64: token as u64 };
        // SAFETY: both descriptors are open while they are borrowed, and the event is only read.
        let result =
            unsafe { libc::epoll_ctl(self.epoll.as_raw_fd(), libc::EPOLL_CTL_ADD, socket.as_raw_fd(), &raw mut event) };
        if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    }

    /// Waits up to `at_most` for events and returns their number. Read them with [`Poller::ready`].
    pub fn wait(&mut self, at_most: Duration) -> io::Result<usize> {
        let timeout = libc::timespec {
            tv_sec: libc::time_t::try_from(at_most.as_secs()).unwrap_or(libc::time_t::MAX),
            tv_nsec: at_most.subsec_nanos().into(),
        };
        self.events.clear();
        // SAFETY: the vector has capacity for EVENTS_MAX events, and the kernel writes at most that many. The timespec
        // is only read, and no signal mask is passed.
        let count = unsafe {
            libc::syscall(
                libc::SYS_epoll_pwait2,
                self.epoll.as_raw_fd(),
                self.events.as_mut_ptr(),
                EVENTS_MAX as libc::c_int,
                &raw const timeout,
                std::ptr::null::<libc::sigset_t>(),
                0_usize,
            )
        };
        let Ok(count) = usize::try_from(count) else {
            let error = io::Error::last_os_error();
            return if error.kind() == io::ErrorKind::Interrupted { Ok(0) } else { Err(error) };
        };
        // SAFETY: the kernel has filled in `count` events, at most EVENTS_MAX.
        unsafe { self.events.set_len(count) };
        Ok(count)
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

/// Minimizes this thread's timer slack. By default the kernel may end a wait up to 50 µs late.
pub fn wake_sharply() {
    // SAFETY: the call takes no pointers. A failure only makes waits less precise.
    unsafe { libc::prctl(libc::PR_SET_TIMERSLACK, 1_u64, 0, 0, 0) };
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
