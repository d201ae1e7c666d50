//! Delivers signals to a callback on a plain thread.

use std::io;
use std::mem;
use std::ptr;
use std::thread;

use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR2, SIGXFSZ};
use signal_hook::iterator::{Handle, Signals};

/// A received signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signal {
    /// A request to shut down (SIGTERM).
    Terminate,
    /// Ctrl-C (SIGINT).
    Interrupt,
    /// The terminal was closed (SIGHUP). This signal may arrive twice, from the kernel and from the shell.
    HangUp,
}

impl Signal {
    const ALL: [Self; 3] = [Self::Terminate, Self::Interrupt, Self::HangUp];

    fn of(number: i32) -> Option<Self> {
        Self::ALL.into_iter().find(|signal| signal.number() == number)
    }

    /// The name that operators know.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Terminate => "SIGTERM",
            Self::Interrupt => "SIGINT",
            Self::HangUp => "SIGHUP",
        }
    }

    /// The signal's number in the kernel.
    pub const fn number(self) -> i32 {
        match self {
            Self::Terminate => SIGTERM,
            Self::Interrupt => SIGINT,
            Self::HangUp => SIGHUP,
        }
    }
}

/// A guard that stops the delivery of signals when it is dropped.
#[derive(Debug)]
pub struct Subscription(Handle);

impl Drop for Subscription {
    fn drop(&mut self) {
        self.0.close();
    }
}

/// Calls `react` for each SIGTERM, SIGINT and SIGHUP, on a thread called "signals". `react` may block.
///
/// A repeated signal calls `react` again. The caller can thus shut down cleanly on the first signal, and exit at once
/// on the second. If SIGHUP was ignored at startup, as under `nohup`, it stays ignored.
pub fn subscribe(mut react: impl FnMut(Signal) + Send + 'static) -> io::Result<Subscription> {
    let numbers = [SIGTERM, SIGINT].into_iter().chain((!is_ignored(SIGHUP)?).then_some(SIGHUP));
    deliver(numbers, move |number| react(Signal::of(number).expect("only these signals are delivered")))
}

/// Handles signals as a Java process does, because operators and their scripts expect that of a server.
///
/// - The signals of [`subscribe`] call `stop`, unless they were ignored at startup. A shell ignores SIGINT for its
///   background jobs, so that Ctrl-C in a start script spares them.
/// - SIGQUIT calls `dump`.
/// - SIGUSR2 has no effect. Neither has SIGXFSZ, so a write beyond `ulimit -f` fails with an error.
pub fn subscribe_like_java(
    mut stop: impl FnMut(Signal) + Send + 'static,
    dump: impl Fn() + Send + 'static,
) -> io::Result<Subscription> {
    let mut numbers = vec![SIGQUIT, SIGUSR2, SIGXFSZ];
    for number in Signal::ALL.map(Signal::number) {
        numbers.extend((!is_ignored(number)?).then_some(number));
    }
    deliver(numbers, move |number| match Signal::of(number) {
        Some(signal) => stop(signal),
        None if number == SIGQUIT => dump(),
        None => {}
    })
}

fn deliver(
    numbers: impl IntoIterator<Item = i32>,
    react: impl FnMut(i32) + Send + 'static,
) -> io::Result<Subscription> {
    let mut signals = Signals::new(numbers)?;
    let handle = signals.handle();
    thread::Builder::new().name("signals".to_owned()).spawn(move || signals.forever().for_each(react))?;
    Ok(Subscription(handle))
}

/// Ends the process as this signal would without a handler. Only then does Ctrl-C also stop a calling script.
pub fn die_of(signal: Signal) -> ! {
    let _ = signal_hook::low_level::emulate_default_handler(signal.number());
    unreachable!("the default action of {signal:?} ends the process")
}

/// In a background job, this thread's reads from the terminal now fail. By default, they would stop the process.
pub fn fail_background_reads() {
    // SAFETY: an all-zero set is valid and empty, and the calls use only this set.
    unsafe {
        let mut set: libc::sigset_t = mem::zeroed();
        libc::sigaddset(&raw mut set, libc::SIGTTIN);
        libc::pthread_sigmask(libc::SIG_BLOCK, &raw const set, ptr::null_mut());
    }
}

/// Whether this process ignores a signal.
fn is_ignored(signal: i32) -> io::Result<bool> {
    // SAFETY: an all-zero struct is valid. No new action is passed, and `action` has space for the current one.
    let action = unsafe {
        let mut action: libc::sigaction = mem::zeroed();
        (libc::sigaction(signal, ptr::null(), &raw mut action) == 0).then_some(action)
    };
    Ok(action.ok_or_else(io::Error::last_os_error)?.sa_sigaction == libc::SIG_IGN)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn signals_invoke_the_callback() {
        let is_hang_up_ignored = is_ignored(SIGHUP).expect("it can be asked");
        let (sender, receiver) = mpsc::channel();
        let subscribe =
            subscribe(move |signal| sender.send(signal).expect("the test is still receiving")).expect("watches");
        let all = [(SIGTERM, Signal::Terminate), (SIGINT, Signal::Interrupt), (SIGHUP, Signal::HangUp)];
        // Under nohup, SIGHUP is ignored and would not arrive.
        for (raw, signal) in all.into_iter().filter(|(raw, _)| *raw != SIGHUP || !is_hang_up_ignored) {
            signal_hook::low_level::raise(raw).expect("raised");
            assert_eq!(receiver.recv().expect("received"), signal);
        }
        drop(subscribe);
        receiver.recv().expect_err("the thread has ended");
    }
}
