//! The shell command `lock`, which runs a command under the lock of Curator's `InterProcessMutex`.
//!
//! A lost connection does not end the command, because the session outlasts an election. Instead, a quorum must keep
//! confirming the lock. Without that, the command is killed well before the session can expire.

use std::io::{self, IsTerminal};
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread;
use std::time::{Duration, Instant};

use zoo_runtime::client::{AclList, Client, CreateMode, Error, ErrorCode, ErrorKind, Event, EventType, Op, Stat};
use zoo_runtime::rt::process::{self, host_name};
use zoo_runtime::rt::process_group::ProcessGroup;
use zoo_runtime::rt::signal::Signal;

use super::answer::Answer;
use super::context::Context;
use super::failure::Failure;
use super::input::{Inbox, Input, exit_code};
use super::options::Parsed;
use super::walk::{create_parents, is_lost, join, patiently};

/// The exit codes are those of `timeout`.
const EXIT_BUSY: u8 = 124;
pub(super) const EXIT_FAILED: u8 = 125;
const EXIT_CANNOT_RUN: u8 = 126;
const EXIT_NOT_FOUND: u8 = 127;

/// Curator orders the contenders by what follows this in their names.
const LOCK_NAME: &str = "lock-";

const CONFIRMATIONS_PER_TIMEOUT: u32 = 12;

pub(super) fn lock(context: &Context<'_>, parsed: &Parsed) -> Result<Answer, Failure> {
    let wait = parsed.number::<f64>("wait")?.map(Duration::try_from_secs_f64).transpose();
    let wait = wait.map_err(|_| Failure::from("-wait must be followed by a number of seconds"))?;
    let (path, inbox) = (&parsed.words[0], Inbox::open()?);
    match context.client.exists("/") {
        Ok(None) => return Err("The chroot does not exist.".into()),
        Err(error) if matches!(error.kind(), ErrorKind::Unreachable(_)) => return Err(error.into()),
        _ => {}
    }
    let lock = Lock { client: context.client, path, prefix: prefix() };
    let result =
        lock.acquire(context, &inbox, wait.and_then(|wait| Instant::now().checked_add(wait))).and_then(|held| {
            let mut command = Command::new(&parsed.words[1]);
            command.args(&parsed.words[2..]);
            if context.invocation.command.is_empty() && !io::stdin().is_terminal() {
                command.stdin(Stdio::null());
            }
            run(context.client, &inbox, &held, command)
        });
    // Closing the session would not outlast an election. After a failure, the last command does not wait for the servers.
    if (result.is_ok() || context.invocation.command.is_empty()) && lock.release().is_err() {
        context.client.close();
    }
    result.map(|code| Answer::of(path).field("exit_code", code).exit(code))
}

/// The start of a contender's name. Its id lets the client find the znode if the response to `create` is lost.
fn prefix() -> String {
    let id = format!("{:032x}", u128::from_be_bytes(process::random_bytes()));
    format!("_c_{}-{}-{}-{}-{}-{LOCK_NAME}", &id[..8], &id[8..12], &id[12..16], &id[16..20], &id[20..])
}

fn rank(name: &str) -> &str {
    name.rsplit_once(LOCK_NAME).map_or(name, |(_, number)| number)
}

struct Lock<'a> {
    client: &'a Client,
    path: &'a str,
    prefix: String,
}

struct Held {
    /// The contender's znode.
    path: String,
    stat: Stat,
    confirmed: Instant,
}

enum Turn {
    Held(Held),
    /// A watch is set on the contender before this one.
    Behind,
    Changed,
}

impl Lock<'_> {
    fn acquire(&self, context: &Context<'_>, inbox: &Inbox, deadline: Option<Instant>) -> Result<Held, Failure> {
        let mut has_waited = false;
        loop {
            match self.try_once() {
                Ok(Turn::Held(held)) => return Ok(held),
                Ok(Turn::Changed) => continue,
                Ok(Turn::Behind) if !has_waited => context.screen.notice(format!("Waiting for the lock {}", self.path)),
                Ok(Turn::Behind) => {}
                // The next connection is an input.
                Err(error) if is_lost(&error) => {}
                Err(error) => return Err(error.into()),
            }
            has_waited = true;
            let (message, code) = match inbox.next(deadline) {
                None => (format!("The lock {} did not become free in time.", self.path), EXIT_BUSY),
                Some(Input::Signal(signal)) => ("Interrupted.".to_owned(), exit_code(signal.number())),
                Some(_) => continue,
            };
            return Err(Failure::from(message).exit(code));
        }
    }

    /// The contenders in their order. The list includes the effect of a request whose response was lost.
    fn contenders(&self) -> Result<Vec<String>, Error> {
        self.client.sync("/")?;
        let mut names = self.client.children(self.path)?;
        names.sort_by(|one, other| rank(one).cmp(rank(other)));
        Ok(names)
    }

    fn try_once(&self) -> Result<Turn, Error> {
        let (client, confirmed) = (self.client, Instant::now());
        let turn = self.contenders().and_then(|names| match names.iter().position(|it| it.starts_with(&self.prefix)) {
            None => {
                let owner = format!("{}:{}", host_name().unwrap_or_default(), std::process::id());
                let path = join(self.path, &self.prefix);
                client.create_with(&path, owner, CreateMode::EphemeralSequential, &AclList::OPEN).map(|_| Turn::Changed)
            }
            Some(0) => {
                let path = join(self.path, &names[0]);
                confirm(client, &path).map(|stat| Turn::Held(Held { path, stat, confirmed }))
            }
            Some(own) => client.get_and_watch(&join(self.path, &names[own - 1])).map(|_| Turn::Behind),
        });
        // A contender has left, or the lock's znode is missing. The servers may delete an empty container at any time.
        let is_missing = |error: &Error| error.code() == Some(ErrorCode::NO_NODE);
        match turn {
            Err(error) if is_missing(&error) => {
                match create_parents(client, &join(self.path, &self.prefix), CreateMode::Container) {
                    Err(error) if !is_missing(&error) => Err(error),
                    _ => Ok(Turn::Changed),
                }
            }
            turn => turn,
        }
    }

    fn release(&self) -> Result<(), Error> {
        let released = patiently(self.client, || {
            let mut own = self.contenders()?.into_iter().filter(|name| name.starts_with(&self.prefix));
            own.try_for_each(|name| self.client.delete(&join(self.path, &name), None))
        });
        released.or_else(|error| if error.code() == Some(ErrorCode::NO_NODE) { Ok(()) } else { Err(error) })
    }
}

/// Runs the command, and returns its exit code.
fn run(client: &Client, inbox: &Inbox, held: &Held, mut command: Command) -> Result<u8, Failure> {
    if held.confirmed.elapsed() >= client.session_timeout() / 2 {
        return Err("The servers are too slow for this session timeout, so the command was not run.".into());
    }
    command.env("ZOO_LOCK_PATH", &held.path).env("ZOO_LOCK_TOKEN", held.stat.czxid.0.to_string());
    let group = ProcessGroup::new().map_err(|error| format!("cannot start sh, which guards the command: {error}"))?;
    let mut child = group.spawn(&mut command).map_err(|error| {
        let code = if error.kind() == io::ErrorKind::NotFound { EXIT_NOT_FOUND } else { EXIT_CANNOT_RUN };
        Failure::from(format!("cannot run {}: {error}", command.get_program().display())).exit(code)
    })?;
    let (exits, confirmations, (running, is_over)) = (inbox.sender(), inbox.sender(), mpsc::channel());
    let status = thread::scope(|scope| {
        // This and the group move into the closure, so that its end ends both threads.
        let _running = running;
        scope.spawn(move || exits.send(Input::Exited(child.wait())));
        scope.spawn(move || keep_confirming(client, &held.path, &confirmations, &is_over));
        supervise(inbox, held, group, client.session_timeout())
    })?;
    Ok(status.signal().map_or_else(|| status.code().unwrap_or_default() as u8, exit_code))
}

/// Succeeds if the contender exists, and watches it. A deposed leader of Apache's still answers reads and `sync`, but any
/// `multi` needs a quorum.
fn confirm(client: &Client, path: &str) -> Result<Stat, Error> {
    client.multi(&[Op::check(path, None)])?;
    client.get_and_watch(path).map(|(_, stat, _)| stat)
}

fn keep_confirming(client: &Client, path: &str, confirmations: &Sender<Input>, is_over: &Receiver<()>) {
    while is_over.recv_timeout(client.session_timeout() / CONFIRMATIONS_PER_TIMEOUT) == Err(RecvTimeoutError::Timeout) {
        let asked = Instant::now();
        if confirm(client, path).is_ok() {
            let _ = confirmations.send(Input::Confirmed(asked));
        }
    }
}

/// Waits for the end of the command. What it leaves behind, such as a daemon, lives on only if it has ended by itself.
fn supervise(inbox: &Inbox, held: &Held, group: ProcessGroup, timeout: Duration) -> Result<ExitStatus, Failure> {
    let lost = |why: &str| Failure::from(format!("The command was ended, because {why}."));
    let (mut confirmed, mut is_ending, mut is_interrupted) = (held.confirmed, false, false);
    loop {
        // Like Curator, keep a third of the timeout as a margin.
        match inbox.next(Some(confirmed + if is_ending { timeout * 2 / 3 } else { timeout / 2 })) {
            None | Some(Input::Exited(_)) if is_ending => return Err(lost("no leader has confirmed the lock in time")),
            None => {
                group.signal(Signal::Terminate);
                is_ending = true;
            }
            Some(Input::Exited(status)) => {
                if !is_interrupted && status.as_ref().is_ok_and(|status| status.code().is_some()) {
                    group.release();
                }
                return status.map_err(|error| lost(&format!("it cannot be watched: {error}")));
            }
            Some(Input::Confirmed(at)) if !is_ending => confirmed = at,
            Some(Input::Signal(signal)) => {
                group.signal(signal);
                is_interrupted = true;
            }
            Some(Input::Event(Event::Connection(state))) if !state.is_alive() => {
                return Err(lost("the session has ended"));
            }
            Some(Input::Event(Event::Watch(event)))
                if event.kind == EventType::NodeDeleted && event.path == held.path =>
            {
                return Err(lost("the znode of the lock was deleted"));
            }
            Some(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_curators() {
        let name = format!("{}0000000007", prefix());
        assert_eq!((name.len(), rank(&name)), ("_c_".len() + 36 + "-lock-".len() + 10, "0000000007"));
        assert_eq!(rank("other"), "other");
    }
}
