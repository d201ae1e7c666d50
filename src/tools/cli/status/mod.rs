//! `zoo-server status`: queries each server's health, and reports whether the ensemble as a whole is healthy.

mod print;

use std::path::Path;
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use zoo_core::ids::ServerId;
use zoo_core::replica::message::ServingState;
use zoo_runtime::admin::health::Level;
use zoo_runtime::admin::verdict::{self, CanStop, Scope, Verdict};
use zoo_runtime::client::HostPort;

use super::args::StatusArgs;
use super::failure::Failure;
use super::survey::{Asked, Survey, Tried};
use super::{EXIT_CONFIG, EXIT_FAILED};
use crate::common::columns::printable;
use crate::common::connect::Credentials;
use crate::common::logging::{print_error, print_text};
use crate::config::{self, Source};

/// The exit code if clients cannot write, or if the servers refuse the connection.
const EXIT_UNAVAILABLE: u8 = 3;

/// The exit code if the answer depends on members that cannot be asked.
const EXIT_UNKNOWN: u8 = 4;

const WAIT_PERIOD: Duration = Duration::from_millis(500);

/// What one round of questions has shown.
struct Outcome {
    survey: Survey,
    verdict: Verdict,
    /// The answer to `--can-stop`.
    stop: Option<(ServerId, CanStop)>,
}

impl Outcome {
    const fn code(&self) -> u8 {
        match (&self.stop, self.verdict.level) {
            (_, Level::Unavailable) if self.verdict.is_certain => EXIT_UNAVAILABLE,
            (Some((_, CanStop::Yes(_))), _) => 0,
            (Some((_, CanStop::No(_))), _) | (None, Level::Degraded) => EXIT_FAILED,
            (None, Level::Healthy) if self.verdict.is_certain => 0,
            _ => EXIT_UNKNOWN,
        }
    }
}

pub(super) fn run(args: &StatusArgs) -> Result<ExitCode, Failure> {
    let invalid = |problem: String| Failure::new(EXIT_CONFIG, problem, None, None);
    let own = args.config.as_deref().map(|file| own_port(args, file)).transpose().map_err(invalid)?;
    let (begun, mut shown) = (Instant::now(), String::new());
    loop {
        let survey = match own.clone() {
            Some((port, credentials)) => {
                let mut survey = Survey::of(&[port], credentials, args.survey.timeout).map_err(invalid)?;
                // The container's health check and zkServer.sh ask alone, and must depend only on the client port.
                if !args.alone {
                    survey.find_admin_ports(0);
                }
                survey
            }
            None => args.survey.ask().map_err(invalid)?,
        };
        let outcome = judge(args, survey).map_err(invalid)?;
        if outcome.code() == 0 || args.wait.is_none_or(|wait| begun.elapsed() >= wait) {
            print_text(&if args.json { print::json(&outcome) } else { print::table(&outcome) });
            return Ok(ExitCode::from(outcome.code()));
        }
        let hint = if outcome.verdict.is_certain { "" } else { "; if this lasts, name all members with --server" };
        let progress = printable(&[format!("waiting: {}{hint}", print::conclusion(&outcome).join("; "))]);
        if std::mem::replace(&mut shown, progress) != shown {
            print_error(shown.trim_end());
        }
        thread::sleep(WAIT_PERIOD);
    }
}

fn judge(args: &StatusArgs, mut survey: Survey) -> Result<Outcome, String> {
    if !args.alone {
        let named = survey.asked.len();
        let tried = if args.can_stop.is_some() { Tried::All } else { Tried::Apache };
        survey.explain_closed_ports();
        survey.try_sessions(0, tried);
        survey.complete();
        if survey.asked.len() > named {
            survey.try_sessions(named, tried);
            // The leader may be among the members that were found, and have another list.
            survey.complete();
        }
    }
    survey.refresh();
    let seen = survey.seen();
    let verdict =
        verdict::judge(if args.alone { Scope::Alone } else { Scope::Ensemble(survey.membership.as_ref()) }, &seen);
    let reports = || survey.asked.iter().filter_map(Asked::health);
    let is_standalone = reports().any(|health| health.role == Some(ServingState::Standalone));
    let stop = |id: ServerId| match &survey.membership {
        Some(all) if !all.members.contains_key(&id) => Err(format!("--can-stop: the ensemble has no server {}", id.0)),
        _ if reports().next().is_none() => {
            Ok((id, CanStop::Unknown("no server has answered; name all members with --server".to_owned())))
        }
        _ if verdict.level == Level::Unavailable && verdict.is_certain => {
            Ok((id, CanStop::No("clients cannot write even now".to_owned())))
        }
        Some(membership) => Ok((id, CanStop::of(&seen, membership, id))),
        None if is_standalone => Ok((id, CanStop::No("a standalone server has no replica".to_owned()))),
        None => Ok((id, CanStop::Unknown("the members could not be found; name an admin port".to_owned()))),
    };
    Ok(Outcome { stop: args.can_stop.map(ServerId).map(stop).transpose()?, survey, verdict })
}

fn own_port(args: &StatusArgs, file: &Path) -> Result<(HostPort, Credentials), String> {
    let port =
        config::own_port(&Source::File(file.to_owned()), &config::environment(), &[]).map_err(|it| it.to_string())?;
    args.survey.connect.for_own(&port)
}
