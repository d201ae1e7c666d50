//! Waits for an executor's sockets, timers and bell, with one system call per turn.
//!
//! glommio's own reactor enters its rings up to nine times per turn, mostly to set and cancel timers. That doubled the
//! CPU time that a shard needs for a single write.
//!
//! All waiting input is handled before a timer fires.
//!
//! | file | purpose |
//! |---|---|
//! | this file | the turn, the timers and the sockets as tasks see them |
//! | `driver` | the interface of `epoll` and `uring` |
//! | `batch` | the writes that `uring` sends together |
//! | `ring`, `buffers` | the memory that `uring` shares with the kernel |

mod batch;
mod buffers;
mod driver;
mod epoll;
mod ring;
#[cfg(test)]
mod tests;
mod uring;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::mem::ManuallyDrop;
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::{Arc, Once};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use socket2::{Domain, Protocol, SockRef, Type};

use crate::os::executor::backend::{Backend, Choice};
use crate::os::executor::bell::Bell;
use crate::os::executor::spin;
use driver::Driver;
pub use driver::Lease;
use epoll::Epoll;
use ring::Ring;
use uring::Uring;

/// The maximum number of bytes per read.
pub const READ_MAX: usize = 256 * 1024;
/// The shortest buffer for a read.
pub(in crate::os) const READ_MIN: usize = buffers::BUFFER_LEN;

thread_local! {
    /// The reactor of this thread. A panic leaks it, because its wakers must not be dropped after their executor.
    static CURRENT: RefCell<Option<ManuallyDrop<Reactor>>> = const { RefCell::new(None) };
}

fn with_current<T>(run: impl FnOnce(&Reactor) -> T) -> T {
    CURRENT.with_borrow(|reactor| run(reactor.as_ref().expect("not on a thread of os::executor")))
}

fn with_driver<T>(run: impl FnOnce(&mut dyn Driver) -> T) -> T {
    with_current(|reactor| run(&mut **reactor.driver.borrow_mut()))
}

pub(super) struct Reactor {
    bell: Arc<Bell>,
    driver: RefCell<Box<dyn Driver>>,
    /// The key is the deadline and a serial number.
    timers: RefCell<BTreeMap<(Instant, u64), Waker>>,
    next_serial: Cell<u64>,
}

impl Reactor {
    /// The reactor of an executor that `io` starts on `backend`.
    pub(super) fn new(io: Choice, backend: Backend) -> io::Result<Self> {
        let bell = Bell::new()?;
        let driver: Box<dyn Driver> = match (backend == Backend::Uring).then(|| open_ring(io)).flatten() {
            Some(ring) => Box::new(Uring::new(ring, Arc::clone(&bell))),
            None => Box::new(Epoll::new(&bell)?),
        };
        Ok(Self { bell, driver: driver.into(), timers: RefCell::default(), next_serial: Cell::new(0) })
    }

    /// Makes this the reactor of the current thread. Returns the bell that ends a [`wait`].
    pub(super) fn install(mut self) -> Arc<Bell> {
        self.driver.get_mut().start();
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

    fn turn(&self) -> io::Result<()> {
        let (driver, mut timers) = (&mut **self.driver.borrow_mut(), self.timers.borrow_mut());
        let deadline = timers.first_key_value().map(|((deadline, _), _)| *deadline);
        self.await_events(driver, deadline)?;
        let now = Instant::now();
        if deadline.is_some_and(|deadline| deadline <= now) {
            driver.catch_up()?;
        }
        while let Some(timer) = timers.first_entry().filter(|timer| timer.key().0 <= now) {
            timer.remove().wake();
        }
        Ok(())
    }

    fn await_events(&self, driver: &mut dyn Driver, deadline: Option<Instant>) -> io::Result<()> {
        let wait = spin::Wait::begin();
        let mut look = || driver.wait(Some(Instant::now())).map(|has_events| has_events || self.bell.is_signaled());
        if let Some(gathering) = spin::gathering() {
            // The look sends the output.
            if look()? {
                return Ok(());
            }
            self.bell.nap(deadline.map_or(gathering, |end| gathering.min(end.duration_since(Instant::now()))));
        } else if wait.poll(deadline, look)? {
            return Ok(());
        }
        // The bell is armed only for the sleep, so signaling a busy executor takes no system call.
        driver.wait(if self.bell.arm() { deadline } else { Some(Instant::now()) })?;
        self.bell.disarm();
        Ok(())
    }
}

/// Returns `None` if the sockets must use epoll, although tasks and the disk use io_uring.
fn open_ring(io: Choice) -> Option<Ring> {
    static LOGGED: Once = Once::new();
    let reason = match Ring::new() {
        Ok(ring) if ring.sleeps_idle() || io != Choice::Auto => return Some(ring),
        // Monitoring would show an idle server as one that waits for its disk all the time.
        Ok(_) => "before Linux 6.15, the ring counts idle time as iowait; zoo.io=io_uring accepts that".to_owned(),
        Err(error) => format!("the ring needs Linux 6.1 and 100 KiB of locked memory for each shard: {error}"),
    };
    LOGGED.call_once(|| tracing::info!(target: "server", reason, "sockets use epoll; no action is needed"));
    None
}

/// Blocks until a socket is ready, a timer expires or the bell is signaled. Wakes the tasks of the sockets, then those
/// of the timers: after the process was suspended, the server must read the clients' pings before it checks their
/// timeouts.
pub(super) fn wait() {
    with_current(Reactor::turn).unwrap_or_else(|error| panic!("cannot wait for sockets: {error}"));
}

/// Keeps a long turn from delaying the queued writes.
pub(super) fn submit_if_due() {
    with_driver(|driver| driver.submit_if_due());
}

/// Lets this executor's queued writes leave only during `lease`.
pub fn set_lease(lease: Lease) {
    with_driver(|driver| driver.set_lease(lease));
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

/// A socket of this thread's reactor. One task may read while another writes.
#[derive(Debug)]
pub(in crate::os) struct Socket {
    /// The driver closes it.
    fd: ManuallyDrop<OwnedFd>,
    /// The socket is added to the driver when it is first polled, because only then can it report an error.
    key: Cell<Option<u32>>,
}

impl Socket {
    pub(in crate::os) const fn new(fd: OwnedFd) -> Self {
        Self { fd: ManuallyDrop::new(fd), key: Cell::new(None) }
    }

    pub(in crate::os) async fn connect(peer: SocketAddr) -> io::Result<Self> {
        let socket = socket2::Socket::new(Domain::for_address(peer), Type::STREAM.nonblocking(), Some(Protocol::TCP))?;
        match socket.connect(&peer.into()) {
            Err(error) if error.raw_os_error() != Some(libc::EINPROGRESS) => return Err(error),
            _ => {}
        }
        let this = Self::new(socket.into());
        poll_fn(|cx| {
            let socket = SockRef::from(&this);
            match socket.take_error()? {
                Some(error) => Poll::Ready(Err(error)),
                None if socket.peer_addr().is_ok() => Poll::Ready(Ok(())),
                None => this.wait_to_write(cx),
            }
        })
        .await?;
        Ok(this)
    }

    /// Waits until a listener has a connection.
    pub(in crate::os) fn poll_readable(&self, cx: &Context<'_>) -> Poll<io::Result<()>> {
        self.with_key(|driver, key| driver.poll_readable(key, cx.waker()))?.map(Ok)
    }

    /// `buffer` has at least [`READ_MIN`] bytes.
    pub(in crate::os) fn poll_read(&self, cx: &Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        self.with_key(|driver, key| driver.poll_read(key, self.as_fd(), cx.waker(), buffer))?
    }

    /// The number of bytes that have arrived, and that no task has read.
    pub(in crate::os) fn unread(&self) -> usize {
        let received = self.with_key(|driver, key| driver.received_len(key)).unwrap_or(0);
        // FIONREAD does not fail on a working socket.
        received + rustix::io::ioctl_fionread(self).map_or(0, |len| len as usize)
    }

    /// Writes with a system call, after the queued bytes.
    pub(in crate::os) fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        if !self.with_key(|driver, key| driver.flush(key))?? {
            return Err(ErrorKind::WouldBlock.into());
        }
        SockRef::from(self).send_with_flags(bytes, libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL)
    }

    pub(in crate::os) fn poll_write(&self, cx: &Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.try_write(bytes) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => self.wait_to_write(cx),
            written => Poll::Ready(written),
        }
    }

    /// Takes all of `bytes` for the end of the turn, or none. Returns whether it has.
    pub(in crate::os) fn queue(&self, bytes: &[u8]) -> bool {
        self.with_key(|driver, key| driver.queue(key, bytes)).unwrap_or(false)
    }

    pub(in crate::os) fn poll_flush(&self, cx: &Context<'_>) -> Poll<io::Result<()>> {
        if self.with_key(|driver, key| driver.flush(key))?? { Poll::Ready(Ok(())) } else { self.wait_to_write(cx) }
    }

    /// Sends the queued bytes if they may leave now, and drops them otherwise.
    pub(in crate::os) fn end_output(&self) {
        if let Some(key) = self.key.get() {
            with_driver(|driver| {
                let _ = driver.flush(key as usize);
                driver.discard(key as usize);
            });
        }
    }

    fn wait_to_write<T>(&self, cx: &Context<'_>) -> Poll<io::Result<T>> {
        self.with_key(|driver, key| driver.wake_writer(key, cx.waker()))?;
        Poll::Pending
    }

    fn with_key<T>(&self, run: impl FnOnce(&mut dyn Driver, usize) -> T) -> io::Result<T> {
        with_driver(|driver| {
            let key = self.key.get().map_or_else(|| driver.add(self.as_fd()), |key| Ok(key as usize))?;
            self.key.set(Some(key as u32));
            Ok(run(driver, key))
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
        // SAFETY: the field is not used again.
        let fd = unsafe { ManuallyDrop::take(&mut self.fd) };
        if let Some(key) = self.key.get() {
            with_driver(|driver| driver.remove(key as usize, fd));
        }
    }
}
