//! What `watch` and `lock` wait for. One such command runs at a time, and it gets the client's events and the signals.
//! A command that changes many znodes gets only the signals.

use std::io;
use std::process::{ExitCode, ExitStatus};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use zoo_runtime::client::{Client, Event};
use zoo_runtime::os::process::signal::{self, Signal, Subscription};

use super::failure::Failure;

pub(super) enum Input {
    Event(Event),
    Signal(Signal),
    /// The leader has confirmed the lock, in response to a request of this time.
    Confirmed(Instant),
    /// The command under the lock has ended.
    Exited(io::Result<ExitStatus>),
}

static WAITING: Mutex<Option<Sender<Input>>> = Mutex::new(None);
/// Takes the first signal during [`until_signal`].
static CHANGING: Mutex<Option<Sender<Signal>>> = Mutex::new(None);
static PATIENCE: Mutex<Duration> = Mutex::new(Duration::ZERO);
/// A signal handler cannot be removed, so it stays, and ends the process while no command waits.
static SIGNALS: OnceLock<io::Result<Subscription>> = OnceLock::new();
static IS_INTERRUPTED: AtomicBool = AtomicBool::new(false);
static IS_TERMINATED: AtomicBool = AtomicBool::new(false);

/// Receives the inputs until it is dropped.
pub(super) struct Inbox {
    sender: Sender<Input>,
    receiver: Receiver<Input>,
}

impl Inbox {
    pub(super) fn open() -> Result<Self, Failure> {
        handle_signals()?;
        let (sender, receiver) = mpsc::channel();
        *waiting() = Some(sender.clone());
        Ok(Self { sender, receiver })
    }

    /// Lets a request wait for an election, for up to `max` or until a signal arrives.
    pub(super) fn patiently<T>(&self, max: Duration, request: impl FnOnce() -> T) -> T {
        set_patience(max);
        let result = request();
        set_patience(Duration::ZERO);
        result
    }

    pub(super) fn sender(&self) -> Sender<Input> {
        self.sender.clone()
    }

    /// Returns a signal that has arrived, and drops the inputs before it.
    pub(super) fn take_signal(&self) -> Option<Signal> {
        self.receiver.try_iter().find_map(|input| if let Input::Signal(signal) = input { Some(signal) } else { None })
    }

    /// Waits for the next input. Returns `None` once the deadline has passed.
    pub(super) fn next(&self, deadline: Option<Instant>) -> Option<Input> {
        match deadline {
            None => self.receiver.recv().ok(),
            Some(deadline) => self.receiver.recv_timeout(deadline.checked_duration_since(Instant::now())?).ok(),
        }
    }
}

impl Drop for Inbox {
    fn drop(&mut self) {
        *waiting() = None;
    }
}

fn handle_signals() -> Result<(), Failure> {
    let react = |signal| {
        if signal == Signal::Interrupt { &IS_INTERRUPTED } else { &IS_TERMINATED }.store(true, Ordering::Relaxed);
        set_patience(Duration::ZERO);
        let is_taken = changing().take().is_some_and(|sender| sender.send(signal).is_ok());
        if !is_taken && !deliver(Input::Signal(signal)) {
            signal::die_of(signal);
        }
    };
    let subscription = SIGNALS.get_or_init(|| signal::subscribe(react));
    subscription.as_ref().map(drop).map_err(|error| format!("cannot handle signals: {error}").into())
}

/// Runs a change of many znodes. A signal closes the client, so that `change` fails and says what it has left. The shell
/// then ends. A second signal ends it at once.
pub(super) fn until_signal<T>(client: &Client, change: impl FnOnce() -> Result<T, Failure>) -> Result<T, Failure> {
    /// Also ends the waiting thread after a panic.
    struct Armed;
    impl Drop for Armed {
        fn drop(&mut self) {
            *changing() = None;
        }
    }
    handle_signals()?;
    let (sender, receiver) = mpsc::channel();
    *changing() = Some(sender);
    let (result, signal) = thread::scope(|scope| {
        let armed = Armed;
        let closer = scope.spawn(move || receiver.recv().ok().inspect(|_| client.close()));
        let result = change();
        drop(armed);
        (result, closer.join().expect("the thread does not panic"))
    });
    let Some(signal) = signal else { return result };
    IS_TERMINATED.store(true, Ordering::Relaxed);
    let message = match result {
        Ok(_) => format!("The change is complete, but {} ends the shell.", signal.name()),
        Err(left) => format!("{}\n{} has stopped the command. The change is incomplete.", left.message, signal.name()),
    };
    Err(Failure::from(message).exit(exit_code(signal.number())))
}

fn changing() -> MutexGuard<'static, Option<Sender<Signal>>> {
    CHANGING.lock().unwrap_or_else(PoisonError::into_inner)
}

fn waiting() -> MutexGuard<'static, Option<Sender<Input>>> {
    WAITING.lock().unwrap_or_else(PoisonError::into_inner)
}

/// How long a request may wait for an election. A command with an inbox repeats its requests itself, because it must
/// react to signals and deadlines between them.
pub(super) fn patience() -> Duration {
    if waiting().is_some() { *PATIENCE.lock().unwrap_or_else(PoisonError::into_inner) } else { Duration::MAX }
}

fn set_patience(max: Duration) {
    *PATIENCE.lock().unwrap_or_else(PoisonError::into_inner) = max;
}

/// Passes an input to the command that waits. Returns `false` if there is none.
pub(super) fn deliver(input: Input) -> bool {
    waiting().as_ref().is_some_and(|sender| sender.send(input).is_ok())
}

/// Whether a command has got a signal that is meant for the whole shell. Ctrl-C only ends that command.
pub(super) fn is_terminated() -> bool {
    IS_TERMINATED.load(Ordering::Relaxed)
}

/// The end of the shell, after a last command with this exit code.
pub(super) fn finish(code: u8) -> ExitCode {
    if IS_INTERRUPTED.load(Ordering::Relaxed) && code == exit_code(Signal::Interrupt.number()) {
        signal::die_of(Signal::Interrupt);
    }
    code.into()
}

/// The exit code with which POSIX shells report an end by this signal.
pub(super) const fn exit_code(signal: i32) -> u8 {
    (128 + signal) as u8
}
