//! `zoo-server limit`: sets or removes a limit on one client, on all members.
//!
//! It first asks each member whether it would accept the change. So a wrong name or missing rights change nothing.

use std::num::NonZeroU64;
use std::process::ExitCode;

use clap::{ArgGroup, Args};
use serde_json::{Value, json};
use zoo_core::shard::{ClientName, Limit};
use zoo_runtime::admin::health::LimitStatus;

use super::failure::Failure;
use super::survey::SurveyArgs;
use super::survey::admin::{Member, Members, NAME_MEMBERS, failure};
use super::{EXIT_CONFIG, EXIT_FAILED};
use crate::common::logging::print_text;
use crate::common::secrets;

const AFTER_HELP: &str = "\
Examples:
  zoo-server limit ip:10.0.0.7 --requests 1k
  zoo-server limit sasl:kafka --bytes 2M --auth digest:super:PASSWORD
  zoo-server limit ip:10.0.0.7 --remove --server zk1,zk2,zk3

The client's requests wait, and the server rejects none. The limit replaces an earlier one of that client. It applies on each \
member separately, until that member restarts. \
`zoo-server status` and `zoo-server top` show it.

You must be the super user. Where clients need no login, your own entry with all permissions in the ACL of / is enough too. \
Without a login, your certificate or your address counts.

Exit code: 0 if all members have the change; 1 if one does not; 2 for bad arguments, such as an unknown client.";

/// Options of `limit`.
#[derive(Args, Clone, Debug)]
#[command(after_help = AFTER_HELP, group(ArgGroup::new("change").required(true).multiple(true)))]
pub(super) struct LimitArgs {
    /// The client as `zoo-server top` shows it: ip:ADDRESS, digest:USER, sasl:USER or x509:SUBJECT.
    client: String,

    /// The most requests per second, such as 1000 or 5k.
    #[arg(long, value_name = "RATE", group = "change", value_parser = Limit::parse_rate)]
    requests: Option<NonZeroU64>,

    /// The most bytes per second in requests and in responses to reads, such as 2M.
    #[arg(long, value_name = "RATE", group = "change", value_parser = Limit::parse_rate)]
    bytes: Option<NonZeroU64>,

    /// Remove the client's limit.
    #[arg(long, group = "change", conflicts_with_all = ["requests", "bytes", "force"])]
    remove: bool,

    /// Set the limit although no member has seen the client in the last minute.
    #[arg(long)]
    force: bool,

    /// Print the result as one JSON object.
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    survey: SurveyArgs,
}

pub(super) fn run(args: &LimitArgs) -> Result<ExitCode, Failure> {
    // clap would repeat the text, which may hold a password.
    let client = args.client.parse::<ClientName>().map_err(|error| {
        let problem =
            error.to_string().replace(&format!("{:?}", args.client), &format!("{:?}", secrets::quoted(&args.client)));
        Failure::new(EXIT_CONFIG, problem, None, None)
    })?;
    let mut members = Members::find_for_change(&args.survey)?;
    let body = |mode: &str| json!({ "client": client.as_str(), "requests": args.requests, "bytes": args.bytes, "remove": args.remove, mode: true });
    let changing = accepting(&mut members, args, &body("check"))?;
    let limit =
        LimitStatus { server: None, client: Some(client.to_string()), requests: args.requests, bytes: args.bytes };
    let result = if args.remove { format!("{client} has no limit any more") } else { limit.to_string() };
    let json = args.json.then(|| json!({ "client": client.as_str(), "requests": args.requests, "bytes": args.bytes }));
    let code = members.change(&changing, ("limit", &body("force")), &result, json);
    if !args.remove && !args.json {
        let rates = [("requests", args.requests), ("bytes", args.bytes)];
        let rates: String = rates.iter().filter_map(|(name, rate)| Some(format!(" {name}={}", (*rate)?))).collect();
        print_text(&format!("A restart removes the limit. To keep it, add to zoo.cfg: zoo.limit.1={client}{rates}\n"));
    }
    Ok(code)
}

/// The members that need the change, if it is valid and none of them denies the right to it. Adds those that cannot take it
/// to the missing ones.
fn accepting(members: &mut Members, args: &LimitArgs, body: &Value) -> Result<Vec<Member>, Failure> {
    let responses = members.run(&members.reached, "limit", Some(body));
    members.check_rights(&members.reached, &responses)?;
    let (mut changing, mut is_known) = (Vec::new(), args.force);
    for (member, response) in members.reached.iter().zip(responses) {
        match response {
            Ok(response) => {
                let is_limited = response["was_limited"] == true;
                is_known |= is_limited || response["known"] == true && !args.remove;
                changing.extend((is_limited || !args.remove).then(|| member.clone()));
            }
            Err(problem) => members.missing.push((member.address.clone(), problem.text)),
        }
    }
    let (code, problem, place, advice) = match members.missing.first() {
        _ if is_known && !changing.is_empty() => return Ok(changing),
        Some((address, reason)) if changing.is_empty() => (EXIT_FAILED, reason.clone(), Some(address), NAME_MEMBERS),
        _ if args.remove => {
            (EXIT_CONFIG, format!("{} has no limit", args.client), None, "`zoo-server top` lists the limits")
        }
        _ => {
            let problem = format!("no member that answers has seen {} in the last minute", args.client);
            (EXIT_CONFIG, problem, None, "copy the name from `zoo-server top`, or add --force")
        }
    };
    Err(failure(code, &format!("nothing was changed: {problem}"), place, advice))
}
