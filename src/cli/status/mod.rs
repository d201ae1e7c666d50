//! `zoo-server status`: asks servers for their health, and judges the ensemble.

mod ask;
mod print;
mod verdict;

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;

use self::ask::Answer;
use self::verdict::{Level, Verdict};
use super::client_tls::TlsArgs;
use super::logging::{complain, say};
use super::{EXIT_CONFIG, EXIT_FAILED};
use crate::client::ConnectString;

/// No server serves clients, or none responds.
const EXIT_UNAVAILABLE: u8 = 3;

/// The default ports of a local server. The admin port comes first, because it reports more.
const LOCAL_PORTS: &str = "127.0.0.1:8080,127.0.0.1:2181";

const AFTER_HELP: &str = "\
Examples:
  zoo-server status                                the server on this machine
  zoo-server status zk1:2181,zk2:2181,zk3:2181     a connect string
  zoo-server status zk1:8080,zk2:8080,zk3:8080     admin ports, which also tell why a server does not serve
  zoo-server status --json zk1,zk2,zk3 | jq -r .verdict

Exit codes:
  0  healthy
  1  degraded: clients are served, but a server is down, not ready or has a warning
  2  invalid command line
  3  unavailable: there is no quorum, or no server responds";

/// Options of `status`.
#[derive(Args, Clone, Debug)]
#[command(after_help = AFTER_HELP)]
pub(super) struct StatusArgs {
    /// Client ports or admin ports; the default port is 2181. Default: 127.0.0.1:8080, or else 127.0.0.1:2181.
    #[arg(value_name = "HOST:PORT,...")]
    servers: Vec<String>,

    /// Print one JSON object instead of a table.
    #[arg(long)]
    json: bool,

    /// How long to wait for all servers, in milliseconds.
    #[arg(long, value_name = "MS", default_value_t = 3000, value_parser = clap::value_parser!(u32).range(1..))]
    timeout: u32,

    #[command(flatten)]
    tls: TlsArgs,
}

pub(super) fn run(args: &StatusArgs) -> ExitCode {
    let answers = match collect(args) {
        Ok(answers) => answers,
        Err(problem) => {
            complain(format_args!("zoo-server: {problem}"));
            return ExitCode::from(EXIT_CONFIG);
        }
    };
    let verdict = Verdict::of(&answers);
    say(&if args.json { print::json(&answers, &verdict) } else { print::table(&answers, &verdict) });
    ExitCode::from(match verdict.level {
        Level::Healthy => 0,
        Level::Degraded => EXIT_FAILED,
        Level::Unavailable => EXIT_UNAVAILABLE,
    })
}

fn collect(args: &StatusArgs) -> Result<Vec<Answer>, String> {
    let lists = if args.servers.is_empty() { &[LOCAL_PORTS.to_owned()][..] } else { &args.servers };
    let mut hosts = Vec::new();
    for list in lists {
        for host in ConnectString::parse(list).map_err(|error| error.kind().to_string())?.hosts {
            if !hosts.contains(&host) {
                hosts.push(host);
            }
        }
    }
    let mut answers = ask::all(hosts, args.tls.connector()?.as_ref(), Duration::from_millis(args.timeout.into()));
    if args.servers.is_empty()
        && let Some(first) = answers.iter().position(|answer| answer.health().is_some())
    {
        answers = vec![answers.swap_remove(first)];
    }
    Ok(answers)
}
