//! An executor on its own thread. Its tasks can spawn, sleep, yield and be woken by other threads.
//!
//! With io_uring, glommio runs the tasks. Otherwise `run_queue.rs` does, in the same order. On both backends, one task
//! waits for sockets, timers and other threads (`reactor/`). It does so only when no other task is ready, and the
//! server's batching depends on that. So a busy task must call [`yield_now`], which waits until the sockets have been
//! polled. An ordinary yield (returning `Pending` once) leaves the task ready and starves the sockets.
//!
//! This module works around the following quirks of glommio 0.9.0 (see its `executor/mod.rs` and `sys/uring.rs`):
//!
//! - It can go to sleep although tasks are ready to run, if it preempts them at the wrong moment. So its preemption
//!   timer never expires. If something else preempts the tasks, a timer ends that sleep.
//! - Its wakers are slow, and have caused bugs, when another thread calls them. So other threads use `bell.rs`.
//! - Dropping an executor does not drop its tasks. So this module cancels and drops every task from [`spawn_local`] at
//!   the end, which closes their sockets.
//! - Dropping an executor leaks its eventfd (DataDog/glommio issue 448). A process that starts executors repeatedly must
//!   reuse them: see [`Options::is_pooled`].
//!
//! A panic in a task ends the executor's thread, and [`JoinHandle::join`] reports it. The other tasks are leaked, but
//! their connections are shut down, and an [`Alarm`] notifies dependent threads. The server binary exits on any panic.
//!
//! | file | purpose |
//! |---|---|
//! | [`backend`], `selftest` | the choice between io_uring and epoll |
//! | `reactor` | waits for an executor's sockets and timers, with io_uring or epoll |
//! | [`poller`] | epoll over plain sockets, for the reactor and the load generator |
//! | `run_queue` | runs the tasks where glommio cannot start |
//! | `bell` | lets another thread wake an executor without glommio's cross-thread wakers |
//! | [`spin`] | lets a busy thread poll for a moment before it sleeps |
//! | [`inbox`] | a bounded queue between threads, with one wake-up per batch |
//! | [`workers`] | blocking or expensive calls on helper threads |
//! | `open_sockets` | the sockets to shut down if an executor panics |

pub mod backend;
pub(super) mod bell;
pub mod inbox;
pub(super) mod open_sockets;
pub mod poller;
pub(super) mod reactor;
mod run_queue;
mod selftest;
pub mod spin;
pub mod workers;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt;
use std::future::{Future, poll_fn};
use std::io;
use std::mem::ManuallyDrop;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};
use std::thread;
use std::time::Duration;

use futures_lite::future::{self, BoxedLocal, FutureExt};
use glommio::{LocalExecutorBuilder, Placement, PoolPlacement};
use thiserror::Error;

use self::backend::{Backend, BackendError, Choice};
use self::bell::{Bell, SLOTS_MAX};
use self::reactor::Reactor;
use crate::os::process::limits;

/// The interval of glommio's preemption timer, which cannot be turned off: ten years.
const PREEMPT_NEVER: Duration = Duration::from_secs(10 * 365 * 24 * 3600);
/// The number of entries in each of glommio's rings. They hold only its own timers, and may count as locked memory.
const RING_DEPTH: usize = 16;
/// The size of glommio's I/O buffers, which nothing uses. This is the minimum. glommio locks three times as much.
const IO_MEMORY: usize = 64 * 1024;
/// With this log target, glommio warns about each executor that cannot lock its I/O buffers. That does no harm.
pub const NOISY_LOG_TARGET: &str = "glommio::sys::uring";

/// Options of an executor. The defaults suit all uses.
#[derive(Clone, Debug)]
pub struct Options {
    /// The backend.
    pub io: Choice,
    /// If glommio goes to sleep although tasks are ready, they are delayed by at most this long.
    pub tick: Duration,
    /// The time slice that the executor's thread requests from the kernel's scheduler ([`limits::request_time_slice`]).
    /// On a contended core, a thread with a shorter slice runs sooner after a wake-up.
    pub time_slice: Duration,
    /// Whether the thread has its core to itself, and so [may poll](spin) before it sleeps.
    pub may_poll: bool,
    /// A callback that runs if the executor's thread panics.
    pub alarm: Option<Alarm>,
    /// Whether the executor is reused. If set, [`JoinHandle::join`] leaves the executor and its thread idle in a pool.
    /// The next [`spawn`] with the same name and settings takes them from there. The pool never holds more executors
    /// than the largest number that have run at the same time.
    pub is_pooled: bool,
}

/// A callback that runs when a thread panics. It notifies the threads that depend on the panicking thread.
#[derive(Clone)]
pub struct Alarm(Arc<dyn Fn() + Send + Sync>);

impl Alarm {
    /// Creates an alarm. `raise` is called on the thread that panicked, and must neither block nor panic.
    pub fn new(raise: impl Fn() + Send + Sync + 'static) -> Self {
        Self(Arc::new(raise))
    }

    /// Returns a guard that raises the alarm if this thread panics before the guard is dropped.
    pub fn guard(&self) -> AlarmGuard {
        AlarmGuard(self.clone())
    }
}

impl fmt::Debug for Alarm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Alarm")
    }
}

/// Raises the alarm if it is dropped during a panic. Created by [`Alarm::guard`].
#[derive(Debug)]
pub struct AlarmGuard(Alarm);

impl Drop for AlarmGuard {
    fn drop(&mut self) {
        if thread::panicking() {
            (self.0.0)();
        }
    }
}

/// If the executor's thread panics, this guard first calls the alarm callback, which notifies the threads that depend
/// on this executor. The guard then shuts down the executor's sockets, so that the remote ends do not keep waiting.
#[derive(Default)]
struct PanicGuard {
    alarm: Cell<Option<AlarmGuard>>,
}

impl Drop for PanicGuard {
    fn drop(&mut self) {
        // Raise the alarm first, so that dependent threads are notified before any peer sees its connection close.
        drop(self.alarm.take());
        if thread::panicking() {
            open_sockets::shut_down_all();
        }
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            io: Choice::Auto,
            tick: Duration::from_millis(50),
            may_poll: false,
            alarm: None,
            is_pooled: false,
            time_slice: Duration::from_micros(300),
        }
    }
}

/// The executor's future or one of its tasks panicked.
#[derive(Debug, Error, PartialEq, Eq)]
#[error("the thread {name} panicked")]
pub struct Panicked {
    /// Name of the executor.
    pub name: String,
}

/// A handle to a running executor. Dropping the handle detaches the executor.
#[derive(Debug)]
pub struct JoinHandle {
    worker: Worker,
    /// The job channel of a pooled executor. While this sender exists, the thread waits for another job instead of
    /// ending.
    jobs: Option<flume::Sender<Job>>,
}

impl JoinHandle {
    /// Waits until the executor's future is done and its tasks are dropped.
    pub fn join(self) -> Result<(), Panicked> {
        let Self { worker, jobs } = self;
        if let (Ok(()), Some(jobs)) = (worker.finished.recv(), jobs) {
            pool().push((worker, jobs));
            return Ok(());
        }
        worker.thread.join().map_err(|_| Panicked { name: worker.settings.name })
    }

    /// Whether the executor's future is done or has panicked.
    pub fn is_finished(&self) -> bool {
        !self.worker.finished.is_empty() || self.worker.thread.is_finished()
    }
}

/// Runs the future that `make` returns on a dedicated executor. The executor's thread is named `name`, and is pinned to
/// `core` if one is given and the system allows it.
///
/// When the future is done, all tasks of the executor are canceled and dropped. The thread then ends, unless the
/// executor is kept for reuse (`Options::is_pooled`).
pub fn spawn<F, M>(name: &str, core: Option<usize>, options: Options, make: M) -> Result<JoinHandle, BackendError>
where
    M: FnOnce() -> F + Send + 'static,
    F: Future<Output = ()> + 'static,
{
    let Options { io, tick, time_slice, may_poll, alarm, is_pooled } = options;
    let (reactor, (worker, jobs)) = io.start(|backend| {
        let name = name.to_owned();
        let settings = Settings { backend, name, core, tick, time_slice };
        let reactor = Reactor::new(io, backend)?;
        let idle = is_pooled.then(|| take_from_pool(&settings)).flatten();
        Ok((reactor, idle.map_or_else(|| Worker::start(settings), Ok)?))
    })?;
    let job = Job { alarm, make: Box::new(move || Box::pin(run_job(reactor, may_poll, make))) };
    // Ignore a failed send. If the executor's thread has panicked, `join` reports the panic.
    let _ = jobs.send(job);
    Ok(JoinHandle { worker, jobs: is_pooled.then_some(jobs) })
}

/// The options that are fixed for the life of an executor.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Settings {
    backend: Backend,
    name: String,
    core: Option<usize>,
    tick: Duration,
    time_slice: Duration,
}

/// The job that one call to [`spawn`] sends to a worker thread.
struct Job {
    alarm: Option<Alarm>,
    make: Box<dyn FnOnce() -> BoxedLocal<()> + Send>,
}

/// A thread that runs jobs on its executor, one after another, until the sender of the jobs is dropped.
#[derive(Debug)]
struct Worker {
    settings: Settings,
    thread: thread::JoinHandle<()>,
    /// Receives a message after each job. Disconnects if the thread panics.
    finished: flume::Receiver<()>,
}

impl Worker {
    /// Starts the thread and returns when its executor is running. On failure, no thread is left running.
    fn start(settings: Settings) -> io::Result<(Self, flume::Sender<Job>)> {
        let (jobs, pending_jobs) = flume::bounded(1);
        let (report_start, started) = flume::bounded(1);
        let (report_finish, finished) = flume::bounded(1);
        let own_settings = settings.clone();
        let thread = thread::Builder::new()
            .name(settings.name.clone())
            .spawn(move || work(&own_settings, &pending_jobs, &report_start, &report_finish))?;
        match started.recv() {
            Ok(Ok(())) => Ok((Self { settings, thread, finished }, jobs)),
            Ok(Err(error)) => {
                let _ = thread.join();
                Err(error)
            }
            Err(flume::RecvError::Disconnected) => {
                let panic = thread.join().expect_err("only a panic ends the thread without a report");
                let text = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref().copied());
                Err(io::Error::other(format!("the executor did not start: {}", text.unwrap_or("no reason given"))))
            }
        }
    }
}

/// The idle pooled executors.
fn pool() -> MutexGuard<'static, Vec<(Worker, flume::Sender<Job>)>> {
    static POOL: Mutex<Vec<(Worker, flume::Sender<Job>)>> = Mutex::new(Vec::new());
    POOL.lock().unwrap_or_else(PoisonError::into_inner)
}

fn take_from_pool(settings: &Settings) -> Option<(Worker, flume::Sender<Job>)> {
    let mut pool = pool();
    let index = pool.iter().position(|(worker, _)| worker.settings == *settings)?;
    Some(pool.swap_remove(index))
}

/// The body of a [`Worker`]'s thread.
fn work(
    settings: &Settings,
    jobs: &flume::Receiver<Job>,
    started: &flume::Sender<io::Result<()>>,
    finished: &flume::Sender<()>,
) {
    // The guard and the channels must stay outside the `async` block below, so that they are dropped after a panic. If
    // any task panics, that block is leaked, and the values in it are never dropped.
    let guard = PanicGuard::default();
    IS_PROBING.set(settings.backend == Backend::Uring);
    if let Some(core) = settings.core {
        limits::pin(core);
    }
    limits::request_time_slice(settings.time_slice);
    let serve = async {
        let tick = (settings.backend == Backend::Uring).then(|| spawn_raw(tick_loop(settings.tick)));
        IS_PROBING.set(false);
        let _ = started.send(Ok(()));
        // `recv` blocks the thread. That is harmless, because no task has work to do between two jobs.
        while let Ok(job) = jobs.recv() {
            guard.alarm.set(job.alarm.as_ref().map(Alarm::guard));
            drop(job.alarm);
            (job.make)().await;
            guard.alarm.set(None);
            let _ = finished.send(());
        }
        if let Some(tick) = tick {
            tick.cancel().await;
        }
    };
    let ran = match settings.backend {
        Backend::Uring => build_glommio(settings).map(|executor| executor.run(serve)),
        Backend::Epoll => return run_queue::Executor::new().run(serve),
    };
    if let Err(error) = ran {
        let _ = started.send(Err(error));
    }
}

/// Whether this thread is starting glommio, which reports some failures with a panic. [`spawn`] handles such a panic
/// like an error, so a panic hook must ignore it.
pub fn is_probing() -> bool {
    IS_PROBING.get()
}

/// Runs the future that `make` returns, then drops all tasks that remain on the executor.
async fn run_job<F: Future<Output = ()>>(reactor: Reactor, may_poll: bool, make: impl FnOnce() -> F) {
    spin::allow(may_poll);
    let driver = spawn_raw(drive_reactor(Local::install(reactor.install())));
    noting_runs(pin!(make())).await;
    // Stop the reactor first. It would not notice that a canceled task wakes this one, and could block the thread.
    driver.cancel().await;
    drop_all_tasks().await;
    Local::uninstall();
    Reactor::uninstall();
}

fn build_glommio(settings: &Settings) -> io::Result<glommio::LocalExecutor> {
    let built = LocalExecutorBuilder::new(Placement::Unbound)
        .name(&settings.name)
        .preempt_timer(PREEMPT_NEVER)
        .ring_depth(RING_DEPTH)
        .io_memory(IO_MEMORY)
        .blocking_thread_pool_placement(PoolPlacement::Unbound(1))
        .make();
    built.map_err(|error| match io::Error::from(error) {
        // Some kernels count all io_uring instances of a user as locked memory.
        error if error.raw_os_error() == Some(libc::ENOMEM) => {
            io::Error::new(error.kind(), format!("{error}; the limit of locked memory (ulimit -l) may be too low"))
        }
        error => error,
    })
}

/// Spawns a detached task on this executor. The task never starts within this call. It first runs after the calling
/// task has returned control to the executor. The task is dropped when it completes, or when the executor's main future
/// completes.
///
/// # Panics
/// If called outside an executor.
pub fn spawn_local(future: impl Future<Output = ()> + 'static) {
    let local = Local::current();
    let number = local.next_task.get();
    local.next_task.set(number + 1);
    let registry = Rc::downgrade(&local);
    let task = spawn_raw(async move {
        noting_runs(pin!(future)).await;
        // Detach the handle, because dropping it would cancel the task that is running this code.
        if let Some(task) = registry.upgrade().and_then(|local| local.tasks.borrow_mut().remove(&number)) {
            task.detach();
        }
    });
    local.tasks.borrow_mut().insert(number, task);
}

/// How many tasks made with [`spawn_local`] are alive on this executor.
pub fn tasks_alive() -> usize {
    Local::current().tasks.borrow().len()
}

/// Sleeps for `duration`. Accurate to tens of microseconds on an idle executor, but may take longer under load.
pub async fn sleep(duration: Duration) {
    reactor::sleep(duration).await;
}

/// Lets all other ready tasks run, and lets the reactor poll the sockets. This takes at most one system call.
pub async fn yield_now() {
    let local = Local::current();
    let before = local.yield_count.get();
    poll_fn(|cx| {
        if local.yield_count.get() != before {
            return Poll::Ready(());
        }
        add_waker(&mut local.yielding.borrow_mut(), cx.waker());
        local.bell.wake(YIELD_SLOT);
        Poll::Pending
    })
    .await;
}

/// Makes a busy task yield before it starves I/O. The reactor polls only when no task is ready. A task can
/// stay ready forever, for example if two of its futures keep waking each other. This type therefore adds up the task's
/// run time since the last poll, and yields at a limit.
#[derive(Debug, Default)]
pub struct RunBudget {
    worked: Duration,
    /// The value of the poll counter [`Local::polls`] when `worked` was last reset. If the counter has changed since
    /// then, the reactor has polled, and `worked` restarts at zero.
    polls: u64,
}

impl RunBudget {
    /// A task yields after running this long. A shorter limit costs throughput: with 1 ms, pipelined writes were 7 %
    /// slower.
    const MAX: Duration = Duration::from_millis(8);

    /// Adds `duration` to the task's run time, and yields if the total reaches `MAX`. Returns whether the task yielded.
    pub async fn charge(&mut self, duration: Duration) -> bool {
        reactor::submit_if_due();
        let polls = Local::current().polls.get();
        if std::mem::replace(&mut self.polls, polls) != polls {
            self.worked = Duration::ZERO;
        }
        self.worked += duration;
        let is_long = self.worked >= Self::MAX;
        if is_long {
            yield_now().await;
            self.worked = Duration::ZERO;
        }
        is_long
    }
}

/// Returns the future's output and whether the future was ever pending. If it was never pending, no other task ran and
/// no socket was polled in the meantime.
pub async fn detect_wait<T>(future: impl Future<Output = T>) -> (T, bool) {
    let mut future = pin!(future);
    let mut has_waited = false;
    let output = poll_fn(|cx| {
        let polled = future.as_mut().poll(cx);
        has_waited |= polled.is_pending();
        polled
    })
    .await;
    (output, has_waited)
}

/// Waits for `future` and returns its output. Returns `None` if the future does not complete within `limit`.
pub async fn timeout<T>(limit: Duration, future: impl Future<Output = T>) -> Option<T> {
    async { Some(future.await) }
        .or(async {
            sleep(limit).await;
            None
        })
        .await
}

/// Schedules a task without running it. [`glommio::spawn_local`] would run it at once, while the caller may still hold
/// `RefCell` borrows.
fn spawn_raw(future: impl Future<Output = ()> + 'static) -> Task {
    let future = future.boxed_local();
    if run_queue::is_running() {
        return Task::Epoll(run_queue::spawn(future));
    }
    let task = glommio::spawn_local_into(future, glommio::executor().current_task_queue());
    Task::Uring(task.unwrap_or_else(|error| panic!("the current queue is gone: {error}")))
}

/// A handle to a task. It must be canceled or detached.
enum Task {
    Uring(glommio::Task<()>),
    Epoll(run_queue::TaskId),
}

impl Task {
    fn detach(self) {
        if let Self::Uring(task) = self {
            drop(task.detach());
        }
    }

    async fn cancel(self) {
        match self {
            Self::Uring(task) => _ = task.cancel().await,
            Self::Epoll(task) => run_queue::cancel(task),
        }
    }
}

/// The executor's `Bell` uses this slot to wake the tasks that wait for space in a full inbox.
const SPACE_SLOT: u32 = 0;
/// The executor's `Bell` uses this slot to wake the tasks that have yielded.
const YIELD_SLOT: u32 = 1;
const SLOTS_RESERVED: u64 = 1 << SPACE_SLOT | 1 << YIELD_SLOT;

thread_local! {
    /// The state of the executor that runs on this thread. After a panic, glommio's reactor is destroyed before the
    /// thread locals. Dropping the state's glommio handles at that point would abort the process, so `ManuallyDrop`
    /// leaks the state instead.
    static LOCAL: RefCell<Option<ManuallyDrop<Rc<Local>>>> = const { RefCell::new(None) };
    /// Whether a task has run since [`drive_reactor`] last looked.
    static HAS_RUN: Cell<bool> = const { Cell::new(false) };
    static IS_PROBING: Cell<bool> = const { Cell::new(false) };
}

/// The state of this thread's executor.
pub(crate) struct Local {
    bell: Arc<Bell>,
    slots: RefCell<Slots>,
    space_waiters: RefCell<Vec<Waker>>,
    yielding: RefCell<Vec<Waker>>,
    /// Counts how often [`YIELD_SLOT`] has been signaled. A task that has yielded resumes when this count changes.
    yield_count: Cell<u64>,
    /// Counts how often the reactor has polled.
    polls: Cell<u64>,
    tasks: RefCell<BTreeMap<u64, Task>>,
    next_task: Cell<u64>,
}

/// The wakers of the event sources that can wake this executor. Each source uses one slot (one bit) of the executor's
/// `Bell`.
struct Slots {
    taken: u64,
    wakers: [Option<Waker>; SLOTS_MAX as usize],
}

impl Local {
    fn install(bell: Arc<Bell>) -> Rc<Self> {
        let local = Rc::new(Self {
            bell,
            slots: RefCell::new(Slots { taken: SLOTS_RESERVED, wakers: [const { None }; SLOTS_MAX as usize] }),
            space_waiters: RefCell::default(),
            yielding: RefCell::default(),
            yield_count: Cell::new(0),
            polls: Cell::new(0),
            tasks: RefCell::default(),
            next_task: Cell::new(0),
        });
        LOCAL.with_borrow_mut(|slot| *slot = Some(ManuallyDrop::new(Rc::clone(&local))));
        local
    }

    fn uninstall() {
        let local = LOCAL.with_borrow_mut(Option::take);
        drop(local.map(ManuallyDrop::into_inner));
    }

    /// The state of the current executor.
    ///
    /// # Panics
    /// If called outside an executor.
    pub(crate) fn current() -> Rc<Self> {
        Self::try_current().expect("not on a thread of os::executor")
    }

    pub(crate) fn try_current() -> Option<Rc<Self>> {
        LOCAL.with_borrow(|local| local.as_deref().map(Rc::clone))
    }

    pub(crate) fn bell(&self) -> &Arc<Bell> {
        &self.bell
    }

    /// Reserves a slot in this executor's `Bell` for one inbox. Other threads use the slot to wake the inbox's task.
    ///
    /// # Panics
    /// If all slots are taken. That should not happen, because an executor has only a few inboxes.
    pub(crate) fn reserve_slot(&self) -> u32 {
        let mut slots = self.slots.borrow_mut();
        let slot = slots.taken.trailing_ones();
        assert!(slot < SLOTS_MAX, "more than {SLOTS_MAX} inboxes on one executor");
        slots.taken |= 1 << slot;
        slot
    }

    pub(crate) fn free_slot(&self, slot: u32) {
        let mut slots = self.slots.borrow_mut();
        slots.taken &= !(1 << slot);
        slots.wakers[slot as usize] = None;
    }

    /// Registers `waker` to be woken when `slot` is signaled.
    pub(crate) fn wait_on(&self, slot: u32, waker: &Waker) {
        let place = &mut self.slots.borrow_mut().wakers[slot as usize];
        if !place.as_ref().is_some_and(|known| known.will_wake(waker)) {
            *place = Some(waker.clone());
        }
    }

    /// Wakes the slot's task directly, from the same executor.
    pub(crate) fn wake_slot(&self, slot: u32) {
        if let Some(waker) = &self.slots.borrow().wakers[slot as usize] {
            waker.wake_by_ref();
        }
    }

    /// Registers `waker` to be woken when any full inbox has space again.
    pub(crate) fn wait_for_space(&self, waker: &Waker) {
        add_waker(&mut self.space_waiters.borrow_mut(), waker);
    }

    /// Wakes the tasks whose slots were signaled.
    fn wake_signaled(&self) {
        let mut rung = self.bell.take();
        if rung & 1 << SPACE_SLOT != 0 {
            self.space_waiters.borrow_mut().drain(..).for_each(Waker::wake);
        }
        if rung & 1 << YIELD_SLOT != 0 {
            self.yield_count.set(self.yield_count.get() + 1);
            self.yielding.borrow_mut().drain(..).for_each(Waker::wake);
        }
        rung &= !SLOTS_RESERVED;
        let slots = self.slots.borrow();
        while rung != 0 {
            let slot = rung.trailing_zeros();
            rung &= rung - 1;
            if let Some(waker) = &slots.wakers[slot as usize] {
                waker.wake_by_ref();
            }
        }
    }
}

fn add_waker(wakers: &mut Vec<Waker>, waker: &Waker) {
    if !wakers.iter().any(|known| known.will_wake(waker)) {
        wakers.push(waker.clone());
    }
}

/// Wakes an executor's tasks that wait for space in an inbox.
pub(crate) fn signal_space(bell: &Bell) {
    bell.wake(SPACE_SLOT);
}

/// Wraps the future of a task, so that [`drive_reactor`] sees when it has run.
fn noting_runs(mut future: Pin<&mut impl Future<Output = ()>>) -> impl Future<Output = ()> {
    poll_fn(move |cx| {
        HAS_RUN.set(true);
        reactor::submit_if_due();
        future.as_mut().poll(cx)
    })
}

/// Blocks the thread in the reactor whenever no other task is ready.
///
/// This task keeps going to the back of the run queue. If it reaches the front and no other task has run meanwhile,
/// nothing can have woken a task, so the queue is empty.
async fn drive_reactor(local: Rc<Local>) {
    loop {
        future::yield_now().await;
        if !HAS_RUN.replace(false) {
            reactor::wait();
            local.polls.set(local.polls.get() + 1);
            local.wake_signaled();
        }
    }
}

/// Limits glommio's own sleep. The timer does not run while the thread sleeps in the reactor.
async fn tick_loop(period: Duration) {
    loop {
        glommio::timer::sleep(period).await;
    }
}

async fn drop_all_tasks() {
    // Repeat, because a task's destructor may spawn new tasks.
    loop {
        let tasks = std::mem::take(&mut *Local::current().tasks.borrow_mut());
        if tasks.is_empty() {
            return;
        }
        for task in tasks.into_values() {
            task.cancel().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures_lite::future::zip;

    use super::*;
    use crate::os::clock;
    use crate::os::executor::inbox;

    #[test]
    fn a_future_runs_on_a_named_thread_and_its_tasks_are_dropped_at_the_end() {
        struct Counted(Arc<AtomicUsize>);
        impl Drop for Counted {
            fn drop(&mut self) {
                self.0.fetch_add(1, Ordering::SeqCst);
            }
        }
        let dropped = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&dropped);
        let handle = spawn("named", None, Options::default(), move || async move {
            assert_eq!(thread::current().name(), Some("named"));
            for _ in 0..10 {
                let token = Counted(Arc::clone(&counted));
                spawn_local(async move {
                    sleep(Duration::from_secs(3600)).await;
                    drop(token);
                });
            }
            spawn_local(async {});
            yield_now().await;
            assert_eq!(tasks_alive(), 10, "a finished task is forgotten");
        })
        .expect("starts");
        handle.join().expect("no panic");
        assert_eq!(dropped.load(Ordering::SeqCst), 10);
    }

    #[test]
    fn a_pooled_executor_is_reused_until_it_panics() {
        let run = |panics: bool| {
            let (report, thread) = flume::bounded(1);
            let options = Options { is_pooled: true, ..Options::default() };
            let handle = spawn("pooled", None, options, move || async move {
                assert_eq!(tasks_alive(), 0, "the previous job has left a task");
                report.send(thread::current().id()).expect("the test is still receiving");
                spawn_local(sleep(Duration::from_secs(3600)));
                spawn_local(async move { assert!(!panics, "on purpose") });
                yield_now().await;
                sleep(Duration::from_millis(1)).await;
            });
            assert_eq!(handle.expect("starts").join().is_err(), panics);
            thread.recv().expect("the job has run")
        };
        let first = run(false);
        assert_eq!([run(false), run(true)], [first; 2]);
        assert_ne!(run(false), first);
    }

    #[test]
    fn an_executor_runs_on_its_core_or_unpinned() {
        let all = limits::cores().expect("known");
        for (core, expected) in [(all[0], vec![all[0]]), (100_000, all)] {
            let expected = expected.clone();
            let check = move || async move { assert_eq!(limits::cores().expect("known"), expected) };
            let handle = spawn("pinned", Some(core), Options::default(), check);
            handle.expect("starts").join().expect("no panic");
        }
    }

    #[test]
    fn a_panic_is_reported_by_join() {
        let handle = spawn("panics", None, Options::default(), || async {
            spawn_local(async { panic!("on purpose") });
            sleep(Duration::from_secs(3600)).await;
        })
        .expect("starts");
        assert_eq!(handle.join(), Err(Panicked { name: "panics".to_owned() }));
    }

    /// Two futures in one task wake each other in turn, so one of them is always ready. The executor must still poll
    /// its sockets.
    #[test]
    fn futures_that_wake_each_other_do_not_starve_the_reactor() {
        const ITERATIONS_MAX: u32 = 2_000;
        let handle = spawn("halves", None, Options::default(), || async {
            let is_over = Rc::new(Cell::new(false));
            let timer = is_over.clone();
            spawn_local(async move {
                sleep(Duration::from_millis(1)).await;
                timer.set(true);
            });
            let ((to_other, mut other), (to_one, mut one)) = (inbox::channel(1), inbox::channel(1));
            let asks = async {
                let (mut budget, mut answers, mut iterations) = (RunBudget::default(), Vec::new(), 0);
                while !is_over.get() && iterations < ITERATIONS_MAX {
                    let begun = clock::now();
                    while clock::now().since(begun) < Duration::from_micros(100) {}
                    to_other.send(()).await.expect("the other future is alive");
                    budget.charge(clock::now().since(begun)).await;
                    one.recv_many(&mut answers, 1).await.expect("the other future is alive");
                    iterations += 1;
                }
                drop(to_other);
                assert!(iterations < ITERATIONS_MAX, "no socket was polled in {iterations} rounds");
            };
            let answers = async move {
                while other.recv_many(&mut Vec::new(), 1).await.is_ok() {
                    to_one.send(()).await.expect("the requester is alive");
                }
            };
            zip(asks, answers).await;
        });
        handle.expect("starts").join().expect("no panic");
    }

    #[test]
    fn yielding_lets_the_executor_poll_its_reactor() {
        let handle = spawn("yields", None, Options::default(), || async {
            let done = Rc::new(Cell::new(false));
            let seen = Rc::clone(&done);
            spawn_local(async move {
                sleep(Duration::from_millis(1)).await;
                seen.set(true);
            });
            while !done.get() {
                yield_now().await;
            }
        })
        .expect("starts");
        handle.join().expect("no panic");
    }

    /// No timer or socket would end a sleep here. The chain runs against the order of the run queue.
    #[test]
    fn the_reactor_waits_until_no_task_is_ready() {
        for io in [Choice::Auto, Choice::Only(Backend::Epoll)] {
            let (report, polls) = flume::bounded(1);
            let handle = spawn("chain", None, Options { io, ..Options::default() }, || async move {
                let (mut first, mut last) = inbox::channel::<()>(1);
                for _ in 0..10 {
                    let (sender, mut receiver) = inbox::channel(1);
                    let next = std::mem::replace(&mut first, sender);
                    spawn_local(async move {
                        receiver.recv_many(&mut Vec::new(), 1).await.expect_err("closed");
                        future::yield_now().await;
                        drop(next);
                    });
                }
                drop(first);
                last.recv_many(&mut Vec::new(), 1).await.expect_err("closed");
                report.send(Local::current().polls.get()).expect("the test is still receiving");
            });
            assert_eq!(polls.recv_timeout(Duration::from_secs(60)), Ok(0));
            handle.expect("starts").join().expect("no panic");
        }
    }

    #[test]
    fn detect_wait_reports_whether_the_future_was_pending() {
        spawn("waits", None, Options::default(), || async {
            assert_eq!(detect_wait(async { 7 }).await, (7, false));
            assert_eq!(detect_wait(yield_now()).await, ((), true));
        })
        .expect("starts")
        .join()
        .expect("no panic");
    }

    #[test]
    fn a_timeout_ends_a_wait() {
        spawn("late", None, Options::default(), || async {
            assert_eq!(timeout(Duration::from_millis(2), std::future::pending::<()>()).await, None);
            assert_eq!(timeout(Duration::from_secs(3600), async { 7 }).await, Some(7));
        })
        .expect("starts")
        .join()
        .expect("no panic");
    }
}
