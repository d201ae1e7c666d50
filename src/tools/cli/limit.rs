//! `zoo-server limit`: sets or removes a limit on one client, on all members.
//!
//! It first asks each member whether it would accept the change. So a wrong name or missing rights change nothing.

use std::num::NonZeroU64;
use std::process::ExitCode;

use clap::{ArgGroup, Args};
use serde_json::{Value, json};
use zoo_core::shard::{ClientName, Limit};
use zoo_runtime::admin::health::LimitStatus;
use zoo_runtime::client::HostPort;

use super::columns::printable;
use super::failure::Failure;
use super::logging::{print_error, print_text};
use super::survey::admin::{AdminArgs, Members};
use super::{EXIT_CONFIG, EXIT_FAILED};

const AFTER_HELP: &str = "\
Examples:
  zoo-server limit ip:10.0.0.7 --requests 1000         on the ensemble of the server on this machine
  zoo-server limit sasl:kafka zk1 --bytes 2M --auth digest:super:PASSWORD
  zoo-server limit ip:10.0.0.7 --remove

The client's requests wait, and none fails. The limit applies on each member separately, until that member restarts.
`zoo-server status` and `zoo-server top` show it.

You must be the super user, or have your own entry with all permissions in the ACL of /. Without --auth, your address counts.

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

    #[command(flatten)]
    admin: AdminArgs,
}

pub(super) fn run(args: &LimitArgs) -> Result<ExitCode, Failure> {
    // clap would repeat the text, which may hold a password.
    let client = args.client.parse::<ClientName>().map_err(|error| Failure::new(EXIT_CONFIG, error, None, None))?;
    let members = args.admin.members(Some("ip"))?;
    let body = |mode: &str| json!({ "client": client.as_str(), "requests": args.requests, "bytes": args.bytes, "remove": args.remove, mode: true });
    let ports = accepting(&members, args, &body("check"))?;
    let limit =
        LimitStatus { server: None, client: Some(client.to_string()), requests: args.requests, bytes: args.bytes };
    let result = if args.remove { format!("{client} has no limit any more") } else { limit.to_string() };
    let mut missing = members.missing.clone();
    for (port, response) in ports.iter().zip(members.run(&ports, "limit", Some(&body("force")))) {
        match response {
            Ok(_) => print_text(&format!("{port}: {result}\n")),
            Err(problem) => missing.push((port.clone(), problem)),
        }
    }
    if !args.remove {
        let rates = [("requests", args.requests), ("bytes", args.bytes)];
        let rates: String = rates.iter().filter_map(|(name, rate)| Some(format!(" {name}={}", (*rate)?))).collect();
        print_text(&format!("A restart removes the limit. To keep it, add to zoo.cfg: zoo.limit.1={client}{rates}\n"));
    }
    for (address, reason) in &missing {
        print_error(printable(&[format!("zoo-server: {address} may lack the change: {reason}")]).trim_end());
    }
    Ok(ExitCode::from(if missing.is_empty() { 0 } else { EXIT_FAILED }))
}

/// The admin ports that need the change, if it is valid and all of them accept it.
fn accepting(members: &Members, args: &LimitArgs, body: &Value) -> Result<Vec<HostPort>, Failure> {
    let failure = |code, problem: &str, place: Option<&HostPort>, advice| {
        let problem = printable(&[format!("nothing was changed: {problem}")]);
        Failure::new(code, problem.trim_end(), place.map(|own| own as _), advice)
    };
    let (mut ports, mut is_known) = (Vec::new(), args.force);
    for (port, response) in members.ports.iter().zip(members.run(&members.ports, "limit", Some(body))) {
        let response = response.map_err(|problem| failure(EXIT_FAILED, &problem, Some(port), None))?;
        let is_limited = response["was_limited"] == true;
        is_known |= is_limited || response["known"] == true && !args.remove;
        ports.extend((is_limited || !args.remove).then(|| port.clone()));
    }
    match members.missing.first() {
        _ if is_known && !ports.is_empty() => Ok(ports),
        Some((address, reason)) if args.remove || members.ports.is_empty() => Err(failure(
            EXIT_FAILED,
            reason,
            Some(address),
            Some("name the admin ports (admin.serverPort) of running members"),
        )),
        _ if args.remove => Err(failure(
            EXIT_CONFIG,
            &format!("{} has no limit", args.client),
            None,
            Some("`zoo-server top` lists the limits"),
        )),
        _ => {
            let problem = format!("no member that answers has seen {} in the last minute", args.client);
            Err(failure(EXIT_CONFIG, &problem, None, Some("copy the name from `zoo-server top`, or add --force")))
        }
    }
}
