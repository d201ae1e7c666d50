//! `zoo-server log-level`: changes the log level of all members, or of one, for a while.
//!
//! It first asks each member whether it would accept the change. So missing rights change nothing.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use serde_json::json;
use zoo_core::ids::ServerId;

use super::failure::Failure;
use super::survey::SurveyArgs;
use super::survey::admin::{Members, NAME_MEMBERS, failure};
use super::{EXIT_CONFIG, EXIT_FAILED};
use crate::common::units::parse_duration;
use crate::log_level::{CHANGE_MAX, parse_filter};

const AFTER_HELP: &str = "\
Examples:
  zoo-server log-level debug --for 5m --auth digest:super:PASSWORD
  zoo-server log-level session=debug,client=debug --member 2
  zoo-server log-level --reset

The change replaces an earlier one. After its time, or after a restart, a server has the level of its --log-level again. You \
need the same rights as for `zoo-server limit`.

Exit code: 0 if all chosen members have the change; 1 if one does not; 2 for bad arguments.";

/// Options of `log-level`.
#[derive(Args, Clone, Debug)]
#[command(after_help = AFTER_HELP)]
pub(super) struct LogLevelArgs {
    /// The new level, as for --log-level. If it names only targets, the others keep their usual level.
    #[arg(required_unless_present = "reset", value_parser = parse_level)]
    level: Option<String>,

    /// How long the level lasts, up to a day.
    #[arg(long = "for", value_name = "DURATION", default_value = "10m", value_parser = parse_time)]
    time: Duration,

    /// Return to the usual level now.
    #[arg(long, conflicts_with_all = ["level", "time"])]
    reset: bool,

    /// Change only this member. `zoo-server status` shows the ids.
    #[arg(long, value_name = "ID")]
    member: Option<i64>,

    /// Print the result as one JSON object.
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    survey: SurveyArgs,
}

fn parse_level(text: &str) -> Result<String, String> {
    parse_filter(text).map(|_| text.to_owned())
}

fn parse_time(text: &str) -> Result<Duration, &'static str> {
    let is_valid = |time: &Duration| time.subsec_nanos() == 0 && !time.is_zero() && *time <= CHANGE_MAX;
    Some(parse_duration(text)?).filter(is_valid).ok_or("expected whole seconds from 1s to 24h")
}

pub(super) fn run(args: &LogLevelArgs) -> Result<ExitCode, Failure> {
    let mut members = Members::find_for_change(&args.survey)?;
    if let Some(id) = args.member.map(ServerId) {
        narrow(&mut members, id)?;
    }
    let seconds = (!args.reset).then_some(args.time.as_secs());
    let body = |check: bool| json!({ "level": args.level, "seconds": seconds, "reset": args.reset, "check": check });
    let responses = members.run(&members.reached, "log_level", Some(&body(true)));
    members.check_rights(&members.reached, &responses)?;
    let mut changing = Vec::new();
    for (member, response) in members.reached.iter().zip(responses) {
        match response {
            Ok(_) => changing.push(member.clone()),
            Err(problem) => members.missing.push((member.address.clone(), problem.text)),
        }
    }
    if let Some((address, reason)) = members.missing.first().filter(|_| changing.is_empty()) {
        return Err(failure(EXIT_FAILED, &format!("nothing was changed: {reason}"), Some(address), NAME_MEMBERS));
    }
    let result = match &args.level {
        Some(level) => format!("the log level is {level} for {}", humantime::format_duration(args.time)),
        None => "the log has its usual level".to_owned(),
    };
    let json = args.json.then(|| json!({ "level": args.level, "seconds": seconds }));
    Ok(members.change(&changing, ("log_level", &body(false)), &result, json))
}

/// Forgets all members but this one.
fn narrow(members: &mut Members, id: ServerId) -> Result<(), Failure> {
    let (address, has_answers) = (members.address_of(id).cloned(), !members.reached.is_empty());
    members.reached.retain(|member| member.health.id == Some(id));
    if has_answers {
        members.missing.retain(|(own, _)| members.reached.is_empty() && Some(own) == address.as_ref());
    }
    if members.reached.is_empty() && members.missing.is_empty() {
        return Err(failure(EXIT_CONFIG, "the ensemble has no such member", None, "`zoo-server status` shows the ids"));
    }
    Ok(())
}
