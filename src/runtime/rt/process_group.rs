//! A group of processes that cannot outlive its owner, even if the owner is killed.

use std::io::{self, IsTerminal};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::{mem, ptr};

use rustix::process::{self, Pid, kill_process_group};

use super::signal::Signal;

/// The guard waits for the end of its input, which only this process holds open, and then kills its group.
const GUARD: &str = "trap '' HUP INT QUIT TERM TSTP TTIN TTOU; echo; read _; kill -s KILL 0";

/// A process group. Dropping it kills its members. While it exists, it is in the foreground of the owner's terminal.
#[derive(Debug)]
pub struct ProcessGroup {
    /// The group's leader. It is reaped last, so that no other group can get its id.
    guard: Child,
    has_terminal: bool,
}

impl ProcessGroup {
    /// Creates a group that has only its guard.
    ///
    /// # Errors
    /// If `/bin/sh` cannot be run.
    pub fn new() -> io::Result<Self> {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", GUARD]).env_clear().stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut group = Self { guard: command.process_group(0).spawn()?, has_terminal: false };
        // The line tells that the guard ignores the signals.
        io::Read::read_exact(&mut group.guard.stdout.take().expect("it is piped"), &mut [0])?;
        // SAFETY: the call takes no pointer.
        let foreground = unsafe { libc::tcgetpgrp(libc::STDIN_FILENO) };
        // In a pipeline, the other commands keep the terminal.
        group.has_terminal = io::stdout().is_terminal() && foreground == process::getpgrp().as_raw_nonzero().get();
        if group.has_terminal {
            give_terminal(group.id());
        }
        Ok(group)
    }

    /// Starts a member. It ignores Ctrl-Z, because no shell would continue it.
    ///
    /// # Errors
    /// If the program cannot be run.
    pub fn spawn(&self, command: &mut Command) -> io::Result<Child> {
        // SAFETY: the closure only calls `signal`, which is async-signal-safe, and installs no handler.
        unsafe {
            command.pre_exec(|| {
                libc::signal(libc::SIGTSTP, libc::SIG_IGN);
                Ok(())
            });
        }
        command.process_group(self.id().as_raw_nonzero().get()).spawn()
    }

    /// Sends a signal to all members.
    pub fn signal(&self, signal: Signal) {
        let signal = process::Signal::from_named_raw(signal.number()).expect("it is a standard signal");
        // A stopped process would not react.
        let _ =
            kill_process_group(self.id(), signal).and_then(|()| kill_process_group(self.id(), process::Signal::CONT));
    }

    fn id(&self) -> Pid {
        Pid::from_child(&self.guard)
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        let _ = kill_process_group(self.id(), process::Signal::KILL);
        if self.has_terminal {
            give_terminal(process::getpgrp());
        }
        let _ = self.guard.wait();
    }
}

/// Makes a group the foreground of the terminal. SIGTTOU is blocked meanwhile, or it would stop a caller in the background.
fn give_terminal(group: Pid) {
    // SAFETY: an all-zero set is valid, and both sets outlive the calls.
    unsafe {
        let (mut blocked, mut before): (libc::sigset_t, libc::sigset_t) = (mem::zeroed(), mem::zeroed());
        libc::sigaddset(&raw mut blocked, libc::SIGTTOU);
        libc::pthread_sigmask(libc::SIG_BLOCK, &raw const blocked, &raw mut before);
        libc::tcsetpgrp(libc::STDIN_FILENO, group.as_raw_nonzero().get());
        libc::pthread_sigmask(libc::SIG_SETMASK, &raw const before, ptr::null_mut());
    }
}
