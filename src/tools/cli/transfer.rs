//! `zoo-server transfer`: moves the leadership with the admin command of that name, and waits for the result.

use std::process::ExitCode;
use std::time::{Duration, Instant};
use std::{slice, thread};

use clap::Args;
use serde_json::json;
use zoo_core::ids::ServerId;
use zoo_core::replica::TransferRefused;
use zoo_core::replica::message::ServingState;
use zoo_core::wire::trust::Trust;
use zoo_runtime::client::HostPort;

use super::failure::Failure;
use super::survey::SurveyArgs;
use super::survey::admin::{Kind, Member, Members, NAME_MEMBERS, Rejection, failure};
use super::{EXIT_CONFIG, EXIT_FAILED};
use crate::common::election;
use crate::common::logging::print_text;
use crate::common::units::parse_duration;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

const AFTER_HELP: &str = "\
Examples:
  zoo-server transfer  # the leader chooses its successor
  zoo-server transfer --to-member 2 --server zk1,zk2,zk3

Clients keep their connections. You need the same rights as for `zoo-server limit`. Before a restart, this command is not \
needed: a leader transfers its leadership when it gets SIGTERM. The new leader stays for at least 300 ticks, even \
if zoo.preferredLeaders does not list it.

Exit code: 0 if the member has its new role; 1 if the transfer failed; 2 for bad arguments.";

/// Options of `transfer`.
#[derive(Args, Clone, Debug)]
#[command(after_help = AFTER_HELP)]
pub(super) struct TransferArgs {
    /// The member that is to lead. `zoo-server status` shows the ids.
    #[arg(long, value_name = "ID")]
    to_member: Option<i64>,

    /// Move the leadership only if this member has it.
    #[arg(long, value_name = "ID", conflicts_with = "to_member")]
    from_member: Option<i64>,

    /// How long to wait for an election to end, and then until the member has its new role.
    #[arg(long, value_name = "DURATION", default_value = "15s", value_parser = parse_duration)]
    #[arg(num_args = 0..=1, default_missing_value = "5m")]
    wait: Duration,

    /// Print the result as one JSON object.
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    survey: SurveyArgs,
}

/// Why an attempt has failed.
struct Setback {
    failure: Failure,
    /// Whether it may end with an election.
    is_passing: bool,
}

impl From<Failure> for Setback {
    fn from(failure: Failure) -> Self {
        Self { failure, is_passing: false }
    }
}

pub(super) fn run(args: &TransferArgs) -> Result<ExitCode, Failure> {
    let result =
        election::outlast(args.wait, || attempt(args), |result| result.as_ref().is_err_and(|it| it.is_passing));
    result.map_err(|setback| setback.failure)
}

fn attempt(args: &TransferArgs) -> Result<ExitCode, Setback> {
    let members = Members::find(&args.survey, true)?;
    let member = choose(&members, args.to_member.or(args.from_member).map(ServerId))?;
    let (asked, address) = (slice::from_ref(member), &member.address);
    if args.from_member.is_some()
        && matches!(member.health.role, Some(ServingState::Following | ServingState::Observing))
    {
        return Ok(report(args, member, member.health.leader, &format!("nothing to do: {address} does not lead")));
    }
    let responses = members.run(asked, "transfer", Some(&json!({ "lead": args.to_member.is_some() })));
    members.check_rights(asked, &responses)?;
    if let Some(Err(problem)) = responses.first() {
        let failure = failed(&problem.text, address, "check the members with `zoo-server status`");
        return Err(Setback { failure, is_passing: is_passing(problem, &members, member) });
    }
    let role = if args.to_member.is_some() { ServingState::Leading } else { ServingState::Following };
    let begun = Instant::now();
    loop {
        match members.health(member).and_then(|health| health.role.zip(health.leader)) {
            Some((present, leader)) if present == role => {
                let text = format!("{address} now serves as {}; server {} leads", role.name(), leader.0);
                return Ok(report(args, member, Some(leader), &text));
            }
            // The request has gone to a leader that was about to fail.
            Some((ServingState::Following, leader)) if member.health.leader.is_some_and(|old| old != leader) => {
                let failure = failed(&format!("server {} was elected instead", leader.0), address, "try again");
                return Err(Setback { failure, is_passing: true });
            }
            _ => {}
        }
        if begun.elapsed() >= args.wait {
            let problem = format!("the server does not serve as {} after {:?}", role.name(), args.wait);
            return Err(failed(&problem, address, "read the leader's log, and run `zoo-server status`").into());
        }
        thread::sleep(POLL_INTERVAL);
    }
}

fn report(args: &TransferArgs, asked: &Member, leader: Option<ServerId>, text: &str) -> ExitCode {
    let before = asked.health.leader;
    let object = json!({ "leader": leader, "previous_leader": before, "transferred": leader != before });
    print_text(&if args.json { format!("{object:#}\n") } else { format!("{text}\n") });
    ExitCode::SUCCESS
}

/// Whether an election explains the member's refusal.
fn is_passing(refusal: &Rejection, members: &Members, member: &Member) -> bool {
    use TransferRefused::{InProgress, NoLeader, NoSuccessor, NotLeader, Unfit};
    // A member may serve for a moment before it may lead.
    let is_recovering = member.health.diagnosis.as_ref().is_some_and(|it| it.trust != Trust::Complete);
    match serde_json::from_value(refusal.body["reason"].clone()) {
        Ok(NoLeader | NotLeader | InProgress) => true,
        Ok(NoSuccessor | Unfit) => is_recovering || members.is_any_electing(),
        _ => refusal.kind == Kind::NotServing,
    }
}

/// The member with this id, or else the leader. Without a leader, any server will do, because its refusal says why.
fn choose(members: &Members, named: Option<ServerId>) -> Result<&Member, Setback> {
    let newest =
        members.reached.iter().filter(|member| member.health.leader.is_some()).max_by_key(|member| member.health.zxid);
    let id = named.or_else(|| newest?.health.leader);
    if let Some(member) = members.reached.iter().find(|member| id.is_none() || member.health.id == id) {
        return Ok(member);
    }
    let address = id.and_then(|id| members.address_of(id));
    let missing = members.missing.iter().find(|(own, _)| address.is_none_or(|address| address == own));
    Err(match missing {
        Some((address, reason)) => {
            // The followers of a failed leader still name it for a moment.
            let has_failed = named.is_none() && id.is_some_and(|leader| members.is_silent(leader));
            Setback {
                failure: failed(reason, address, NAME_MEMBERS),
                is_passing: has_failed || members.is_any_electing(),
            }
        }
        None => {
            failure(EXIT_CONFIG, "the ensemble has no such member", None, "`zoo-server status` shows the ids").into()
        }
    })
}

fn failed(problem: &str, place: &HostPort, advice: &str) -> Failure {
    failure(EXIT_FAILED, &format!("cannot transfer the leadership: {problem}"), Some(place), advice)
}
