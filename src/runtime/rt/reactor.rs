//! Waits for an executor's sockets, timers and bell, with one system call per turn.
//!
//! Both backends use it. glommio's own reactor enters its rings up to nine times per turn, mostly to set and cancel
//! timers. That doubled the CPU time that a shard needs for a single write.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::mem::ManuallyDrop;
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};
use slab::Slab;
use socket2::{Domain, Protocol, SockRef, Type};

use crate::rt::bell::Bell;
use crate::rt::poller::Poller;
use crate::rt::spin::Spin;

thread_local! {
    /// The reactor of this thread. A panic leaks it, because its wakers must not be dropped after their executor.
    static CURRENT: RefCell<Option<ManuallyDrop<Reactor>>> = const { RefCell::new(None) };
}

fn with_current<T>(run: impl FnOnce(&Reactor) -> T) -> T {
    CURRENT.with_borrow(|reactor| run(reactor.as_ref().expect("not on a thread of rt::executor")))
}

pub(super) struct Reactor {
    bell: Arc<Bell>,
    spin: RefCell<Spin>,
    poller: RefCell<Poller>,
    sockets: RefCell<Slab<Readiness>>,
    /// The key is the deadline and a serial number.
    timers: RefCell<BTreeMap<(Instant, u64), Waker>>,
    next_serial: Cell<u64>,
}

impl Reactor {
    /// The reactor polls for at most `spin` before it sleeps.
    pub(super) fn new(spin: Duration) -> io::Result<Self> {
        let (bell, poller, mut sockets) = (Bell::new()?, Poller::new()?, Slab::new());
        // Every write to an eventfd causes an event, so it never has to be read.
        poller.add(&bell.event_fd(), sockets.insert(Readiness::default()))?;
        Ok(Self {
            bell,
            spin: Spin::new(spin).into(),
            poller: poller.into(),
            sockets: sockets.into(),
            timers: RefCell::default(),
            next_serial: Cell::new(0),
        })
    }

    /// Makes this the reactor of the current thread. Returns the bell that ends a [`wait`].
    pub(super) fn install(self) -> Arc<Bell> {
        let bell = Arc::clone(&self.bell);
        CURRENT.set(Some(ManuallyDrop::new(self)));
        bell
    }

    /// Drops this thread's reactor. Its sockets and timers must have been dropped.
    pub(super) fn uninstall() {
        drop(CURRENT.take().map(ManuallyDrop::into_inner));
    }

    fn serial(&self) -> u64 {
        self.next_serial.replace(self.next_serial.get() + 1)
    }

    /// Polls the sockets at least once, and returns the number of events. The bell is armed only for the sleep, so
    /// signaling a busy or spinning executor takes no system call.
    fn poll(&self, poller: &mut Poller, deadline: Option<Instant>) -> io::Result<usize> {
        let mut polled = Ok(0);
        let has_work = || {
            let now = Instant::now();
            polled = poller.wait_until(Some(now));
            !matches!(polled, Ok(0)) || self.bell.is_signaled() || deadline.is_some_and(|deadline| deadline <= now)
        };
        if self.spin.borrow_mut().until(has_work) {
            return polled;
        }
        let waited = poller.wait_until(if self.bell.arm() { deadline } else { Some(Instant::now()) });
        self.bell.disarm();
        waited
    }
}

/// Blocks until a socket is ready, a timer expires or the bell is signaled. Wakes the tasks of the sockets, then those
/// of the timers: after the process was suspended, the server must read the clients' pings before it checks their
/// timeouts.
pub(super) fn wait() {
    with_current(|reactor| {
        let mut poller = reactor.poller.borrow_mut();
        let mut sockets = reactor.sockets.borrow_mut();
        let mut timers = reactor.timers.borrow_mut();
        poller.reserve(sockets.len());
        let deadline = timers.first_key_value().map(|((deadline, _), _)| *deadline);
        let count =
            reactor.poll(&mut poller, deadline).unwrap_or_else(|error| panic!("cannot wait for sockets: {error}"));
        let now = Instant::now();
        for event in (0..count).map(|at| poller.ready(at)) {
            let socket = &mut sockets[event.token];
            if event.readable {
                socket.input = if event.ended { Input::Ended } else { Input::Available };
                socket.reader.take().into_iter().for_each(Waker::wake);
            }
            if event.writable {
                socket.writer.take().into_iter().for_each(Waker::wake);
            }
        }
        while let Some(timer) = timers.first_entry().filter(|timer| timer.key().0 <= now) {
            timer.remove().wake();
        }
    });
}

pub(super) async fn sleep(duration: Duration) {
    /// Removes the timer, also if the sleep is canceled.
    struct Timer((Instant, u64));
    impl Drop for Timer {
        fn drop(&mut self) {
            with_current(|reactor| reactor.timers.borrow_mut().remove(&self.0));
        }
    }
    let deadline = Instant::now() + duration;
    let timer = Timer((deadline, with_current(Reactor::serial)));
    poll_fn(|cx| {
        if Instant::now() >= deadline {
            return Poll::Ready(());
        }
        with_current(|reactor| reactor.timers.borrow_mut().insert(timer.0, cx.waker().clone()));
        Poll::Pending
    })
    .await;
}

/// What the reactor knows about a socket. epoll reports only changes.
#[derive(Default)]
struct Readiness {
    input: Input,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Input {
    /// A read would block. New data causes an event.
    #[default]
    Drained,
    Available,
    /// The stream ends after the available data. No further event will come.
    Ended,
}

/// A socket of this thread's reactor. One task may read while another writes.
#[derive(Debug)]
pub(super) struct Socket {
    fd: OwnedFd,
    /// The key in `sockets`. The socket is registered when it is first polled, because only then can it report an error.
    key: Option<usize>,
}

impl Socket {
    pub(super) const fn new(fd: OwnedFd) -> Self {
        Self { fd, key: None }
    }

    pub(super) async fn connect(peer: SocketAddr) -> io::Result<Self> {
        let socket = socket2::Socket::new(Domain::for_address(peer), Type::STREAM.nonblocking(), Some(Protocol::TCP))?;
        match socket.connect(&peer.into()) {
            Err(error) if error.raw_os_error() != Some(libc::EINPROGRESS) => return Err(error),
            _ => {}
        }
        let mut this = Self::new(socket.into());
        poll_fn(|cx| {
            let socket = SockRef::from(&this.fd);
            match socket.take_error()? {
                Some(error) => Poll::Ready(Err(error)),
                None if socket.peer_addr().is_ok() => Poll::Ready(Ok(())),
                None => this.wait_to_write(cx),
            }
        })
        .await?;
        Ok(this)
    }

    pub(super) fn poll_readable(&mut self, cx: &Context<'_>) -> Poll<io::Result<()>> {
        self.with_readiness(|socket| {
            if socket.input != Input::Drained {
                return Poll::Ready(Ok(()));
            }
            socket.reader = Some(cx.waker().clone());
            Poll::Pending
        })?
    }

    pub(super) fn poll_read(&mut self, cx: &Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        loop {
            ready!(self.poll_readable(cx))?;
            match recv(&self.fd, &mut *buffer, RecvFlags::DONTWAIT).map(|(len, _)| len) {
                Err(Errno::AGAIN) => {
                    self.with_readiness(|socket| socket.input = Input::Drained)?;
                }
                // A short read has emptied the socket. Knowing that saves a second system call per request.
                Ok(len @ 1..) if len < buffer.len() => {
                    self.with_readiness(|socket| {
                        if socket.input == Input::Available {
                            socket.input = Input::Drained;
                        }
                    })?;
                    return Poll::Ready(Ok(len));
                }
                read => return Poll::Ready(Ok(read?)),
            }
        }
    }

    pub(super) fn poll_write(&mut self, cx: &Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match SockRef::from(&self.fd).send_with_flags(bytes, libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.wait_to_write(cx),
            written => Poll::Ready(written),
        }
    }

    fn wait_to_write<T>(&mut self, cx: &Context<'_>) -> Poll<io::Result<T>> {
        self.with_readiness(|socket| socket.writer = Some(cx.waker().clone()))?;
        Poll::Pending
    }

    fn with_readiness<T>(&mut self, change: impl FnOnce(&mut Readiness) -> T) -> io::Result<T> {
        with_current(|reactor| {
            let mut sockets = reactor.sockets.borrow_mut();
            let key = match self.key {
                Some(key) => key,
                None => {
                    reactor.poller.borrow().add(&self.fd, sockets.vacant_key())?;
                    *self.key.insert(sockets.insert(Readiness::default()))
                }
            };
            Ok(change(&mut sockets[key]))
        })
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        let Some(key) = self.key else { return };
        with_current(|reactor| {
            // Closing is not enough. epoll keeps watching the socket while a duplicate of the descriptor is open.
            reactor.poller.borrow().remove(&self.fd);
            reactor.sockets.borrow_mut().remove(key);
        });
    }
}
