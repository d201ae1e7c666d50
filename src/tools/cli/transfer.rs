//! `zoo-server transfer`: moves the leadership with `ydld` or `rqld`, and waits for the result.

use std::io::ErrorKind;
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use zoo_core::replica::TransferRefused;
use zoo_runtime::admin::srvr::Srvr;
use zoo_runtime::admin::{FourLetterCommand, answer_not_allowed};
use zoo_runtime::client::{self, ConnectString, HostPort};
use zoo_runtime::tls::Connector;

use super::args::TransferArgs;
use super::failure::Failure;
use super::{EXIT_CONFIG, EXIT_FAILED};
use crate::command::logging::print_text;

/// How long one server may take to respond. A server that is down must not use up the time of the others.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(super) fn run(args: &TransferArgs) -> ExitCode {
    match transfer(args) {
        Ok(result) => {
            print_text(&format!("{result}\n"));
            ExitCode::SUCCESS
        }
        Err(failure) => {
            failure.print_error();
            ExitCode::from(failure.code)
        }
    }
}

fn transfer(args: &TransferArgs) -> Result<String, Failure> {
    let invalid = |problem: String| Failure::new(EXIT_CONFIG, problem, None, None);
    let list = args.to.as_ref().unwrap_or(&args.servers);
    let hosts = ConnectString::parse(list).map_err(|error| invalid(error.kind().to_string()))?.hosts;
    let (command, mode) = match args.to {
        Some(_) if hosts.len() > 1 => return Err(invalid("--to takes one server".to_owned())),
        Some(_) => (FourLetterCommand::Rqld, "leader"),
        None => (FourLetterCommand::Ydld, "follower"),
    };
    let (tls, mut failure) = (args.connect.credentials().map_err(invalid)?.tls, None);
    for address in &hosts {
        let server = Server { address, tls: tls.as_ref() };
        match server.request(command) {
            Ok(true) => return server.wait_for_mode(mode, Duration::from_millis(args.timeout.into())),
            Ok(false) => {}
            // The failure of a follower does not matter, and that of the leader matters most.
            Err(own) => match server.mode().as_deref() {
                Some("leader") => return Err(own),
                Some("follower" | "observer") if args.to.is_none() => {}
                _ => failure = failure.or(Some(own)),
            },
        }
    }
    failure.map_or_else(|| Ok(format!("nothing to do: the leader is not among {list}")), Err)
}

struct Server<'a> {
    address: &'a HostPort,
    tls: Option<&'a Connector>,
}

impl Server<'_> {
    fn send(&self, command: FourLetterCommand) -> std::io::Result<String> {
        client::exchange(self.address, &command.bytes(), self.tls, RESPONSE_TIMEOUT)
    }

    fn mode(&self) -> Option<String> {
        Some(Srvr::parse(&self.send(FourLetterCommand::Srvr).ok()?)?.mode.to_owned())
    }

    fn failure(&self, problem: &str, advice: Option<&str>) -> Failure {
        Failure::new(EXIT_FAILED, format!("cannot transfer the leadership: {problem}"), Some(self.address), advice)
    }

    /// Returns whether a transfer has begun. `false` means that the server has no leadership to yield.
    fn request(&self, command: FourLetterCommand) -> Result<bool, Failure> {
        let check_port = "name the client port, not the admin port, of a running zoo-server, with --tls if it needs TLS. An Apache server \
                          gives up its leadership only when it stops";
        let response = self.send(command).map_err(|error| match error.kind() {
            ErrorKind::WouldBlock | ErrorKind::TimedOut => {
                self.failure("the server does not respond", Some(check_port))
            }
            _ => self.failure(&error.to_string(), Some(check_port)),
        })?;
        if response == answer_not_allowed(command) {
            let name = command.name();
            let advice = format!(
                "add {name} to 4lw.commands.whitelist, where `*` does not include it, and restart the server. A leader \
                 also transfers its leadership when it gets SIGTERM"
            );
            return Err(self.failure(&format!("the server does not allow {name}"), Some(&advice)));
        }
        match response.strip_prefix("Failed ").and_then(|rest| rest.strip_suffix(".\n")?.split_once(": ")) {
            Some((_, why)) if why == TransferRefused::NotLeader.to_string() => Ok(false),
            Some((_, why)) => Err(self.failure(why, None)),
            None if response.starts_with("Sent ") => Ok(true),
            None => Err(self.failure("the server does not understand the request", Some(check_port))),
        }
    }

    fn wait_for_mode(&self, mode: &str, timeout: Duration) -> Result<String, Failure> {
        let deadline = Instant::now() + timeout;
        while self.mode().as_deref() != Some(mode) {
            if Instant::now() >= deadline {
                let problem = format!("the server does not serve as {mode} after {} ms", timeout.as_millis());
                return Err(self.failure(&problem, Some("read the leader's log, and run `zoo-server status`")));
            }
            thread::sleep(POLL_INTERVAL);
        }
        Ok(format!("{} now serves as {mode}", self.address))
    }
}
