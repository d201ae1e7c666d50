//! Runs disk operations in the background: in an io_uring, or on helper threads.

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use io_uring::{IoUring, opcode, squeue, types};
use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::io::Errno;
use zoo_core::storage::disk::UNDER_WAY_MAX;

use super::call::Call;
use crate::rt::backend::Backend;
use crate::rt::bell::{Bell, SLOTS_MAX};
use crate::rt::limits;

/// Size of the ring: enough for all in-flight operations and the doorbell, with a margin.
const ENTRIES: u32 = 64;
const _: () = assert!(ENTRIES as usize > UNDER_WAY_MAX);
/// The `user_data` value of the ring entry that polls the doorbell's eventfd. For a disk operation, `user_data` is the
/// operation's index in `in_flight`.
const BELL_DATA: u64 = u64::MAX;
/// A durable write of up to this many bytes may use a blocking system call. Longer writes always run in the background.
/// The documentation of `rt::ring` gives the reason.
pub(super) const CALL_LEN_MAX: usize = 128 << 10;
/// The log core has at most one append and one background operation in flight. So with two threads, an append never
/// waits for a snapshot's sync.
const THREADS: usize = 2;
/// The slot of the bell with which a helper thread reports a result.
const RESULT_SLOT: u32 = SLOTS_MAX - 1;

/// The number that the caller gave an operation, and its result: the number of bytes, or the negated error number.
type Outcome = (u64, i32);

pub(super) enum Queue {
    Uring(Box<Uring>),
    Threads(Threads),
}

impl Queue {
    /// `bell` wakes the thread that owns the queue.
    pub(super) fn new(backend: Backend, bell: &Arc<Bell>) -> io::Result<Self> {
        Ok(match backend {
            Backend::Uring => Self::Uring(Box::new(Uring { ring: IoUring::new(ENTRIES)?, bell_polled: false })),
            Backend::Epoll => Self::Threads(Threads::start(bell)?),
        })
    }

    /// Starts an operation. At most [`UNDER_WAY_MAX`] may be in flight.
    ///
    /// # Safety
    /// The call's descriptor and memory must stay valid and unused until [`Queue::next_outcome`] returns `number`.
    pub(super) unsafe fn submit(&mut self, call: Call, number: u64) -> io::Result<()> {
        match self {
            Self::Uring(uring) => {
                // SAFETY: the caller keeps the memory valid until the operation completes.
                unsafe { uring.push(&call.entry().user_data(number)) };
                uring.enter(0)
            }
            Self::Threads(threads) => {
                let sent = match call {
                    // A commit would otherwise cost two thread switches.
                    Call::Write { len, flags: libc::RWF_DSYNC, .. } if len as usize <= CALL_LEN_MAX => {
                        // SAFETY: the caller keeps the descriptor and the memory valid.
                        threads.report.try_send((number, unsafe { call.execute() })).is_ok()
                    }
                    _ => threads.calls.as_ref().is_some_and(|calls| calls.try_send((number, call)).is_ok()),
                };
                assert!(sent, "the disk's helper threads take no more operations");
                Ok(())
            }
        }
    }

    /// Takes a finished operation, without waiting.
    pub(super) fn next_outcome(&mut self, bell: &Bell) -> Option<Outcome> {
        match self {
            Self::Uring(uring) => loop {
                let entry = uring.ring.completion().next()?;
                if entry.user_data() != BELL_DATA {
                    return Some((entry.user_data(), entry.result()));
                }
                uring.bell_polled = false;
                bell.reset_event_fd();
            },
            Self::Threads(threads) => threads.outcomes.try_recv().ok(),
        }
    }

    /// Whether [`Queue::next_outcome`] has something to do.
    pub(super) fn has_outcome(&mut self) -> bool {
        match self {
            Self::Uring(uring) => !uring.ring.completion().is_empty(),
            Self::Threads(threads) => !threads.outcomes.is_empty(),
        }
    }

    /// Sleeps until an operation finishes, `bell` is signaled or `limit` has passed. Consumes neither the outcome nor
    /// the signal, and may return early.
    pub(super) fn sleep(&mut self, bell: &Bell, limit: Option<Duration>) -> io::Result<()> {
        if self.has_outcome() || !bell.arm() {
            return Ok(());
        }
        let slept = match self {
            Self::Uring(uring) if limit.is_none() => {
                uring.poll_bell(bell);
                uring.enter(1)
            }
            // Wait with ppoll, because io_uring's own wait does not accept a timeout before Linux 5.11.
            Self::Uring(uring) => poll(bell, Some(uring.ring.as_fd()), limit),
            Self::Threads(_) => poll(bell, None, limit),
        };
        bell.disarm();
        slept
    }
}

/// Waits until the bell's eventfd or `other` is readable.
fn poll(bell: &Bell, other: Option<BorrowedFd<'_>>, limit: Option<Duration>) -> io::Result<()> {
    let both = [bell.event_fd(), other.unwrap_or_else(|| bell.event_fd())];
    let mut awaited = both.map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN));
    let limit = limit.and_then(|limit| Timespec::try_from(limit).ok());
    match rustix::event::poll(&mut awaited[..=usize::from(other.is_some())], limit.as_ref()) {
        Err(Errno::INTR) => return Ok(()),
        result => result?,
    };
    if !awaited[0].revents().is_empty() {
        // Reset the bell's eventfd, or the next sleep would end at once. The wake-up is not lost: it stays in the
        // bell's state bits.
        bell.reset_event_fd();
    }
    Ok(())
}

pub(super) struct Uring {
    ring: IoUring,
    /// Whether a poll of the bell's eventfd has been queued and has not completed yet.
    bell_polled: bool,
}

impl Uring {
    /// Submits the queued entries and waits for `want` completions. EAGAIN and EBUSY do not count as errors: the
    /// entries then stay queued, and the next wait submits them.
    fn enter(&self, want: usize) -> io::Result<()> {
        match self.ring.submit_and_wait(want) {
            Ok(_) => Ok(()),
            Err(error) if matches!(error.raw_os_error(), Some(libc::EINTR | libc::EAGAIN | libc::EBUSY)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Makes the ring poll the doorbell's eventfd, so that a new message wakes the thread. Does nothing if such a poll
    /// is already queued.
    fn poll_bell(&mut self, bell: &Bell) {
        if !self.bell_polled {
            let poll = opcode::PollAdd::new(types::Fd(bell.event_fd().as_raw_fd()), libc::POLLIN as u32).build();
            // SAFETY: a poll entry contains no pointers.
            unsafe { self.push(&poll.user_data(BELL_DATA)) };
            self.bell_polled = true;
        }
    }

    /// Adds an entry to the ring's submission queue. The queue always has space. It is large enough for all in-flight
    /// disk operations, plus the entry that polls for new messages.
    ///
    /// # Safety
    /// The memory that the entry points to must stay valid until the operation completes.
    unsafe fn push(&mut self, entry: &squeue::Entry) {
        // SAFETY: the caller guarantees that the entry's memory lives until the operation completes.
        let pushed = unsafe { self.ring.submission().push(entry) };
        assert!(pushed.is_ok(), "all {ENTRIES} ring entries are in use");
    }
}

/// Helper threads that make blocking system calls.
pub(super) struct Threads {
    /// `None` only while the threads are being stopped.
    calls: Option<flume::Sender<(u64, Call)>>,
    report: flume::Sender<Outcome>,
    outcomes: flume::Receiver<Outcome>,
    threads: Vec<JoinHandle<()>>,
}

impl Threads {
    fn start(bell: &Arc<Bell>) -> io::Result<Self> {
        let (calls, pending) = flume::bounded::<(u64, Call)>(UNDER_WAY_MAX);
        let (report, outcomes) = flume::bounded(UNDER_WAY_MAX);
        let mut this = Self { calls: Some(calls), report, outcomes, threads: Vec::new() };
        for _ in 0..THREADS {
            let (pending, report, bell) = (pending.clone(), this.report.clone(), Arc::clone(bell));
            this.threads.push(limits::spawn_thread("zoo-disk", None, move || {
                limits::request_time_slice(limits::TIME_SLICE_MIN);
                for (number, call) in pending {
                    // SAFETY: the caller of `Queue::submit` keeps the descriptor and the memory valid until it has
                    // received the outcome.
                    let result = unsafe { call.execute() };
                    report.send((number, result)).expect("the queue outlives its threads");
                    bell.wake(RESULT_SLOT);
                }
            })?);
        }
        Ok(this)
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.calls = None;
        for thread in self.threads.drain(..) {
            // The panic hook has already reported a panic.
            let _ = thread.join();
        }
    }
}
