//! A group of processes that cannot outlive its owner, even if the owner is killed.

use std::io::{self, IsTerminal, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::{mem, ptr};

use rustix::process::{self, Pid, WaitId, WaitIdOptions, kill_process_group};

use super::signal::Signal;

/// The start of the variable by which the guard finds members that have left the group, as `timeout` does.
const MARK: &str = "ZOO_PROCESS_GROUP";

/// The guard sends the signals that its input names. Only this process holds that input open. At its end, the guard kills
/// the members, again and again because they may fork.
const GUARD: &str = r#"
trap '' HUP INT QUIT TERM TSTP TTIN TTOU
mark=$1
others() {
    for file in $(grep -lzxF "$mark" /proc/[0-9]*/environ); do
        read -r stat <"${file%environ}stat" && set -- ${stat##*) } && [ "$3" != $$ ] && echo "${stat%% *}"
    done
}
echo
while read -r signal; do kill "-$signal" 0 $(others); kill -s CONT 0; done
for round in 1 2 3 4 5; do kill -s KILL $(others) || break; done
kill -s KILL 0"#;

/// A process group. Dropping it kills its members. While it exists, it is in the foreground of the owner's terminal.
#[derive(Debug)]
pub struct ProcessGroup {
    /// The group's leader. It is reaped last, so that no other group can get its id.
    guard: Child,
    mark: String,
    has_terminal: bool,
    is_released: bool,
}

impl ProcessGroup {
    /// Creates a group that has only its guard.
    ///
    /// # Errors
    /// If `/bin/sh` cannot be run.
    pub fn new() -> io::Result<Self> {
        let mut command = Command::new("/bin/sh");
        let mark = format!("{:016x}", super::process::random());
        command
            .args(["-c", GUARD, "guard", &format!("{MARK}_{mark}=1")])
            .env_clear()
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null());
        let mut group =
            Self { guard: command.process_group(0).spawn()?, mark, has_terminal: false, is_released: false };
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
        command.env(format!("{MARK}_{}", self.mark), "1").process_group(self.id().as_raw_nonzero().get()).spawn()
    }

    /// Sends a signal to all members. If one of them has ended the guard, it kills the group.
    pub fn signal(&self, signal: Signal) {
        if self
            .guard
            .stdin
            .as_ref()
            .is_none_or(|mut input| input.write_all(format!("{}\n", signal.number()).as_bytes()).is_err())
        {
            let _ = kill_process_group(self.id(), process::Signal::KILL);
        }
    }

    /// Lets the remaining members live on.
    pub fn release(mut self) {
        self.is_released = true;
    }

    fn id(&self) -> Pid {
        Pid::from_child(&self.guard)
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        if self.is_released {
            let _ = self.guard.kill();
        } else {
            drop(self.guard.stdin.take());
            // A member may have stopped or killed the guard.
            let _ = process::kill_process(self.id(), process::Signal::CONT);
            let _ = process::waitid(WaitId::Pid(self.id()), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT);
            let _ = kill_process_group(self.id(), process::Signal::KILL);
        }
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
