//! The executor of the epoll backend: tasks, timers and sockets on one thread.
//!
//! It schedules like glommio, because the server's batching depends on that. Tasks run in the order in which they were
//! woken, and the sockets are polled only when no task is ready. A panic in a task ends the thread. Tokio differs in
//! the last two points, and rounds every sleep up to a millisecond.
//!
//! Only the executor's own thread may call a waker. Other threads use `bell.rs`.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::future::{Future, poll_fn};
use std::io;
use std::mem::ManuallyDrop;
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Wake, Waker, ready};
use std::time::{Duration, Instant};

use futures_lite::future::BoxedLocal;
use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};
use slab::Slab;
use socket2::{Domain, Protocol, SockRef, Type};

use crate::rt::poller::Poller;

thread_local! {
    /// The executor that runs on this thread. A panic leaks it, as with glommio: the destructors of the other tasks
    /// might find their shared state half changed.
    static CURRENT: RefCell<Option<ManuallyDrop<Executor>>> = const { RefCell::new(None) };
}

/// Whether this thread runs an epoll executor.
pub(super) fn is_running() -> bool {
    CURRENT.with_borrow(Option::is_some)
}

fn with_current<T>(run: impl FnOnce(&Executor) -> T) -> T {
    CURRENT.with_borrow(|executor| run(executor.as_ref().expect("not on a thread of rt::executor")))
}

pub(super) struct Executor {
    /// Unique in the process, so that a waker can detect a call from another thread.
    number: u64,
    spin: Duration,
    poller: RefCell<Poller>,
    tasks: RefCell<Slab<Task>>,
    ready: RefCell<VecDeque<TaskId>>,
    sockets: RefCell<Slab<Readiness>>,
    /// The key is the deadline and a serial number.
    timers: RefCell<BTreeMap<(Instant, u64), Waker>>,
    next_serial: Cell<u64>,
}

struct Task {
    serial: u64,
    /// Whether the task is in the `ready` queue.
    is_ready: bool,
    /// `None` while the task runs.
    parked: Option<(BoxedLocal<()>, Waker)>,
}

/// Identifies a task, also after another task has taken its place in the slab.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct TaskId {
    executor: u64,
    key: usize,
    serial: u64,
}

impl Wake for TaskId {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        with_current(|executor| executor.schedule(**self));
    }
}

impl Executor {
    /// The executor polls its sockets for `spin` before it sleeps.
    pub(super) fn new(spin: Duration) -> io::Result<Self> {
        static NEXT_NUMBER: AtomicU64 = AtomicU64::new(0);
        Ok(Self {
            number: NEXT_NUMBER.fetch_add(1, Ordering::Relaxed),
            spin,
            poller: RefCell::new(Poller::new()?),
            tasks: RefCell::default(),
            ready: RefCell::default(),
            sockets: RefCell::default(),
            timers: RefCell::default(),
            next_serial: Cell::new(0),
        })
    }

    /// Runs `main` and the tasks that it spawns, until `main` is done. By then it must have canceled those tasks.
    pub(super) fn run(self, main: impl Future<Output = ()>) {
        CURRENT.set(Some(ManuallyDrop::new(self)));
        // `main` may borrow, so it cannot be stored with the tasks. It is leaked after a panic, like them.
        let mut main = ManuallyDrop::new(Box::pin(main));
        with_current(|executor| {
            let (main_id, waker) = executor.add_task();
            loop {
                match executor.next_ready() {
                    None => executor.wait(),
                    Some(id) if id != main_id => executor.poll_task(id),
                    Some(_) if main.as_mut().poll(&mut Context::from_waker(&waker)).is_ready() => break,
                    Some(_) => {}
                }
            }
            assert_eq!(executor.tasks.borrow().len(), 1, "tasks outlive the executor's main future");
        });
        drop(ManuallyDrop::into_inner(main));
        drop(CURRENT.take().map(ManuallyDrop::into_inner));
    }

    fn serial(&self) -> u64 {
        self.next_serial.replace(self.next_serial.get() + 1)
    }

    fn add_task(&self) -> (TaskId, Waker) {
        let serial = self.serial();
        let key = self.tasks.borrow_mut().insert(Task { serial, is_ready: false, parked: None });
        let id = TaskId { executor: self.number, key, serial };
        self.schedule(id);
        (id, Arc::new(id).into())
    }

    /// Calls `change` unless the task has ended.
    fn with_task<T>(&self, id: TaskId, change: impl FnOnce(&mut Task) -> T) -> Option<T> {
        assert_eq!(id.executor, self.number, "a task is used by another executor");
        self.tasks.borrow_mut().get_mut(id.key).filter(|task| task.serial == id.serial).map(change)
    }

    fn schedule(&self, id: TaskId) {
        if self.with_task(id, |task| std::mem::replace(&mut task.is_ready, true)) == Some(false) {
            self.ready.borrow_mut().push_back(id);
        }
    }

    fn next_ready(&self) -> Option<TaskId> {
        let id = self.ready.borrow_mut().pop_front()?;
        self.with_task(id, |task| task.is_ready = false);
        Some(id)
    }

    fn poll_task(&self, id: TaskId) {
        let Some((mut future, waker)) = self.with_task(id, |task| task.parked.take()).flatten() else { return };
        if future.as_mut().poll(&mut Context::from_waker(&waker)).is_ready() {
            self.tasks.borrow_mut().remove(id.key);
        } else {
            self.tasks.borrow_mut()[id.key].parked = Some((future, waker));
        }
    }

    /// Waits for a socket or a timer, and wakes their tasks. The sockets come first. After the process was suspended,
    /// the server must read the clients' pings before it checks their timeouts.
    fn wait(&self) {
        let mut poller = self.poller.borrow_mut();
        let mut sockets = self.sockets.borrow_mut();
        let mut timers = self.timers.borrow_mut();
        poller.reserve(sockets.len());
        let deadline = timers.first_key_value().map(|((deadline, _), _)| *deadline);
        let begun = Instant::now();
        let spin_end = deadline.map_or(begun + self.spin, |deadline| deadline.min(begun + self.spin));
        let mut now = begun;
        let count = loop {
            let is_spinning = now < spin_end;
            let waited = poller.wait_until(if is_spinning { Some(now) } else { deadline });
            let count = waited.unwrap_or_else(|error| panic!("cannot wait for sockets: {error}"));
            now = Instant::now();
            if count > 0 || !is_spinning {
                break count;
            }
        };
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
    }
}

/// Schedules a task without running it.
pub(super) fn spawn(future: BoxedLocal<()>) -> TaskId {
    with_current(|executor| {
        let (id, waker) = executor.add_task();
        executor.tasks.borrow_mut()[id.key].parked = Some((future, waker));
        id
    })
}

/// Drops a task, unless it has ended. A task must not cancel itself.
pub(super) fn cancel(id: TaskId) {
    with_current(|executor| {
        // The task is dropped after the borrow has ended, because its destructor may wake or spawn tasks.
        let task = executor.with_task(id, |_| ()).map(|()| executor.tasks.borrow_mut().remove(id.key));
        assert!(task.is_none_or(|task| task.parked.is_some()), "a task cancels itself");
    });
}

pub(super) async fn sleep(duration: Duration) {
    /// Removes the timer, also if the sleep is canceled.
    struct Timer((Instant, u64));
    impl Drop for Timer {
        fn drop(&mut self) {
            with_current(|executor| executor.timers.borrow_mut().remove(&self.0));
        }
    }
    let deadline = Instant::now() + duration;
    let timer = Timer((deadline, with_current(Executor::serial)));
    poll_fn(|cx| {
        if Instant::now() >= deadline {
            return Poll::Ready(());
        }
        with_current(|executor| executor.timers.borrow_mut().insert(timer.0, cx.waker().clone()));
        Poll::Pending
    })
    .await;
}

/// What the executor knows about a socket. epoll reports only changes.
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

/// A socket of this thread's executor. One task may read while another writes.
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
        with_current(|executor| {
            let mut sockets = executor.sockets.borrow_mut();
            let key = match self.key {
                Some(key) => key,
                None => {
                    executor.poller.borrow().add(&self.fd, sockets.vacant_key())?;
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
        with_current(|executor| {
            // Closing is not enough. epoll keeps watching the socket while a duplicate of the descriptor is open.
            executor.poller.borrow().remove(&self.fd);
            executor.sockets.borrow_mut().remove(key);
        });
    }
}
