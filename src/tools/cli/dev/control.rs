//! Carries actions to a running `zoo-server dev`, from its standard input or from `zoo-server dev ACTION`.
//!
//! The second way is an abstract Unix socket that is named after the first member's address. So the connect string finds
//! it, and a crash leaves no stale file. Such a socket has no permissions, so both sides check the other's user.

use std::fmt::Display;
use std::io::{self, IsTerminal};
use std::net::Shutdown;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::thread;
use std::time::{Duration, Instant};

use zoo_runtime::client::{ConnectString, HostPort};
use zoo_runtime::os::process;
use zoo_runtime::os::process::signal;

use super::POLL_PERIOD;
use super::action::{Action, Report, Verb};
use crate::cli::failure::Failure;
use crate::cli::{EXIT_CONFIG, EXIT_FAILED};
use crate::common::logging::{print_error, print_text};

/// How long one side waits for the other to begin.
const PEER_TIMEOUT: Duration = Duration::from_secs(10);

/// The output of an action, or its problem.
type Outcome = Result<Report, String>;

pub(super) struct Control {
    listener: UnixListener,
    typed: Receiver<Action>,
}

pub(super) enum Caller {
    Input,
    Socket(UnixStream),
}

impl Control {
    pub(super) fn open(first_member: impl Display) -> Result<Self, Failure> {
        let open = || -> io::Result<Self> {
            let listener = UnixListener::bind_addr(&socket_name(&first_member)?)?;
            listener.set_nonblocking(true)?;
            let (sender, typed) = mpsc::sync_channel(0);
            thread::Builder::new().spawn(move || read_input(&sender))?;
            Ok(Self { listener, typed })
        };
        open().map_err(|error| {
            let advice = "end the other `zoo-server dev`, or choose other ports with --port";
            let advice = (error.kind() == io::ErrorKind::AddrInUse).then_some(advice);
            Failure::new(EXIT_FAILED, format!("cannot run an ensemble at {first_member}: {error}"), None, advice)
        })
    }

    pub(super) fn poll(&self) -> Option<(Action, Caller)> {
        if let Ok(action) = self.typed.try_recv() {
            return Some((action, Caller::Input));
        }
        let (stream, _) = self.listener.accept().ok().filter(|(stream, _)| process::is_own_user(stream))?;
        stream.set_read_timeout(Some(PEER_TIMEOUT)).ok()?;
        Some((serde_json::from_reader(&stream).ok()?, Caller::Socket(stream)))
    }
}

impl Caller {
    pub(super) fn reply(self, outcome: &Outcome) {
        match (self, outcome) {
            (Self::Input, Ok(report)) => print_text(&report.text),
            (Self::Input, Err(problem)) => print_error(problem),
            // The caller may have left.
            (Self::Socket(stream), _) => _ = serde_json::to_writer(stream, outcome),
        }
    }
}

/// The end of the input does not end the ensemble, because a script's background job has no input.
fn read_input(sender: &SyncSender<Action>) {
    signal::fail_background_reads();
    for line in io::stdin().lines() {
        match line {
            Ok(line) if line.trim().is_empty() => {}
            Ok(line) => match Action::parse(&line) {
                Ok(action) => _ = sender.send(action),
                Err(problem) => print_error(problem),
            },
            // The job is in the background, until `fg`.
            Err(_) if io::stdin().is_terminal() => thread::sleep(POLL_PERIOD),
            Err(_) => return,
        }
    }
}

/// Has the `zoo-server dev` of these servers perform the action, and returns its output.
pub(super) fn send(servers: &str, action: &Action) -> Result<Report, Failure> {
    let hosts =
        ConnectString::parse(servers).map_err(|error| Failure::new(EXIT_CONFIG, error.kind(), None, None))?.hosts;
    let connect = |host: &HostPort| {
        let name = socket_name(host.to_string().replace("localhost:", "127.0.0.1:")).ok()?;
        UnixStream::connect_addr(&name).ok().filter(process::is_own_user)
    };
    let begun = Instant::now();
    let stream = loop {
        match hosts.iter().find_map(connect) {
            Some(stream) => break stream,
            None if action.verb == Verb::Env && begun.elapsed() < PEER_TIMEOUT => thread::sleep(POLL_PERIOD),
            None => {
                let problem = format!("this user runs no `zoo-server dev` at {servers}");
                let advice = "start one, or set ZOO_CONNECT or --server to the connect string that it has printed";
                return Err(Failure::new(EXIT_FAILED, problem, None, Some(advice)));
            }
        }
    };
    exchange(&stream, action)
        .unwrap_or_else(|_| Err("`zoo-server dev` has ended without a response; read its output".to_owned()))
        .map_err(|problem| Failure::new(EXIT_FAILED, problem, None, None))
}

fn exchange(stream: &UnixStream, action: &Action) -> io::Result<Outcome> {
    serde_json::to_writer(stream, action)?;
    stream.shutdown(Shutdown::Write)?;
    Ok(serde_json::from_reader(stream)?)
}

fn socket_name(first_member: impl Display) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(format!("zoo-server-dev/{first_member}"))
}
