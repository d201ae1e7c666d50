//! `zoo-server status`: queries each server's health, and reports whether the ensemble as a whole is healthy.

mod ask;
mod print;

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use zoo_runtime::admin::health::Level;
use zoo_runtime::admin::verdict::Verdict;
use zoo_runtime::client::{ConnectString, HostPort};

use self::ask::Answer;
use super::args::StatusArgs;
use super::client_tls::TlsArgs;
use super::logging::{print_error, print_text};
use super::{EXIT_CONFIG, EXIT_FAILED};
use crate::config::{self, ClientPort};

/// The exit code if clients cannot write, or if no server responds.
const EXIT_UNAVAILABLE: u8 = 3;

/// The default ports of a local server. The admin port comes first, because it reports more.
const LOCAL_PORTS: &str = "127.0.0.1:8080,127.0.0.1:2181";

pub(super) fn run(args: &StatusArgs) -> ExitCode {
    let answers = match collect(args) {
        Ok(answers) => answers,
        Err(problem) => {
            print_error(format_args!("zoo-server: {problem}"));
            return ExitCode::from(EXIT_CONFIG);
        }
    };
    let verdict = Verdict::of(&answers.iter().map(Answer::to_server).collect::<Vec<_>>(), None);
    print_text(&if args.json { print::json(&answers, &verdict) } else { print::table(&answers, &verdict) });
    ExitCode::from(match verdict.level {
        Level::Healthy => 0,
        Level::Degraded => EXIT_FAILED,
        Level::Unavailable => EXIT_UNAVAILABLE,
    })
}

/// Asks the server that `file` configures. The kind of its port decides whether to use TLS, as in `zkServer.sh status`.
fn ask_configured(file: &Path, tls: &TlsArgs, timeout: Duration) -> Result<Vec<Answer>, String> {
    let (listen, connector) = match config::client_port(file).map_err(|error| error.to_string())? {
        ClientPort::Plain(listen) => (listen, None),
        ClientPort::Secure(listen) => (listen, TlsArgs { tls: true, ..tls.clone() }.connector()?),
    };
    let host = match listen.host {
        None => "localhost".to_owned(),
        Some(host) if host.zone == 0 => host.ip.to_string(),
        Some(host) => format!("{}%{}", host.ip, host.zone),
    };
    Ok(ask::all(vec![HostPort { host, port: listen.port }], connector.as_ref(), timeout))
}

fn collect(args: &StatusArgs) -> Result<Vec<Answer>, String> {
    let timeout = Duration::from_millis(args.timeout.into());
    if let Some(file) = &args.config {
        return ask_configured(file, &args.tls, timeout);
    }
    let lists = if args.servers.is_empty() { &[LOCAL_PORTS.to_owned()][..] } else { &args.servers };
    let mut hosts = Vec::new();
    for list in lists {
        if list.contains("://") {
            return Err(format!("{list}: expected HOST:PORT, not a URL; use --tls for HTTPS"));
        }
        for host in ConnectString::parse(list).map_err(|error| error.kind().to_string())?.hosts {
            if !hosts.contains(&host) {
                hosts.push(host);
            }
        }
    }
    let mut answers = ask::all(hosts, args.tls.connector()?.as_ref(), timeout);
    if args.servers.is_empty()
        && let Some(first) = answers.iter().position(|answer| answer.health().is_some())
    {
        answers = vec![answers.swap_remove(first)];
    }
    Ok(answers)
}
