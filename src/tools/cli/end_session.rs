//! `zoo-server end-session`: ends a session with the admin command `end_session`.

use std::process::ExitCode;
use std::slice;
use std::time::Duration;

use clap::Args;
use serde_json::{Value, json};
use zoo_core::ids::SessionId;
use zoo_core::replica::NotEnded;
use zoo_core::replica::message::ServingState;

use super::failure::Failure;
use super::survey::SurveyArgs;
use super::survey::admin::{Kind, Member, Members, NAME_MEMBERS, Rejection, failure};
use super::{EXIT_CONFIG, EXIT_FAILED};
use crate::common::logging::print_text;
use crate::common::units::counted;

/// A member waits for an election, or for the session's member, and responds sooner than this.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(25);

const LOG_IN: &str = "check that the member runs, and that --auth or ZOO_AUTH has the super user's credentials";

const AFTER_HELP: &str = "\
Examples:
  zoo-server shell stat /locks/job/lock-0000000007  # ephemeralOwner is the session
  zoo-server end-session 0x100000f6d760000 --auth digest:super:PASSWORD

The client is disconnected, and then its ephemeral znodes are deleted. It learns that its session has expired. If its member \
does not respond, that takes a little longer than syncLimit. You must be the super user.

Exit code: 0 if the session has ended; 1 if that failed or is not confirmed; 2 for bad arguments, such as an unknown session.";

/// Options of `end-session`.
#[derive(Args, Clone, Debug)]
#[command(after_help = AFTER_HELP)]
pub(super) struct EndSessionArgs {
    /// The session's id, such as 0x100000f6d760000 or a decimal number. The session may be on any member.
    #[arg(allow_negative_numbers = true)]
    session: SessionId,

    /// Print the result as one JSON object.
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    survey: SurveyArgs,
}

pub(super) fn run(args: &EndSessionArgs) -> Result<ExitCode, Failure> {
    let (members, session) = (Members::find_for_change(&args.survey)?, args.session);
    let failed = |code, problem: &str, place, advice| {
        failure(code, &format!("cannot end the session {session}: {problem}"), place, advice)
    };
    let (body, mut is_unknown, mut lacking) = (json!({ "session": session.to_string() }), false, None);
    let mut is_elsewhere = false;
    for member in in_order(&members, session) {
        // Only the member that has created a local session knows it.
        if is_unknown && !is_creator(member, session) {
            continue;
        }
        let mut responses = members.run_for(slice::from_ref(member), "end_session", Some(&body), RESPONSE_TIME_MAX);
        let response = responses.pop().expect("one member was asked");
        let reason = response.as_ref().err().and_then(|own| serde_json::from_value(own.body["reason"].clone()).ok());
        match response {
            Ok(response) => return Ok(report(args, &response)),
            Err(_) if reason == Some(NotEnded::Unknown) => is_unknown = true,
            Err(_) if reason == Some(NotEnded::ApacheLeader) => is_elsewhere = true,
            Err(Rejection { kind: Kind::NoSuchCommand, text, .. }) => lacking = Some((member.address.clone(), text)),
            Err(Rejection { text: problem, .. }) => {
                let advice = if reason.is_some() { "check the members with `zoo-server status`" } else { LOG_IN };
                return Err(failed(EXIT_FAILED, &problem, Some(&member.address), advice));
            }
        }
    }
    if is_elsewhere {
        let advice = "name all members in --server, if you have left some out";
        return Err(failed(EXIT_FAILED, &NotEnded::ApacheLeader.to_string(), None, advice));
    }
    match lacking.as_ref().or_else(|| members.missing.first()).filter(|_| !is_unknown) {
        Some((address, reason)) => Err(failure(EXIT_FAILED, reason, Some(address), NAME_MEMBERS)),
        None => Err(failed(EXIT_CONFIG, &NotEnded::Unknown.to_string(), None, "copy ephemeralOwner from `stat`")),
    }
}

/// The leader comes first, because it knows every global session, and is not cut off. Then come the others that have one.
fn in_order(members: &Members, session: SessionId) -> Vec<&Member> {
    let mut all: Vec<_> = members.reached.iter().collect();
    all.sort_by_key(|member| {
        let role = member.health.role;
        (role != Some(ServingState::Leading), role.is_none(), !is_creator(member, session))
    });
    all
}

/// The first byte of a session's id is the last byte of its creator's id.
fn is_creator(member: &Member, session: SessionId) -> bool {
    member.health.id.is_some_and(|id| id.0 as u8 == (session.0 >> 56) as u8)
}

fn report(args: &EndSessionArgs, response: &Value) -> ExitCode {
    let (session, ephemerals) =
        (args.session.to_string(), response["ephemerals"].as_u64().unwrap_or_default() as usize);
    print_text(&if args.json {
        format!("{:#}\n", json!({ "session": session, "ephemerals": ephemerals }))
    } else {
        format!("ended the session {session}, and deleted {}\n", counted(ephemerals, "ephemeral znode"))
    });
    ExitCode::SUCCESS
}
