//! Formats each server's status and the ensemble's overall health as a table or as JSON.

use std::collections::BTreeMap;

use serde_json::json;
use zoo_core::replica::message::ServingState;
use zoo_runtime::admin::backup::BackupStatus;
use zoo_runtime::admin::health::{Health, Level, State};
use zoo_runtime::admin::verdict::{CanStop, Finding, Standing, Verdict};

use super::Outcome;
use crate::cli::survey::Asked;
use crate::common::columns::{aligned, printable};

const HEADINGS: [&str; 10] = ["SERVER", "ID", "ROLE", "STATE", "TRUST", "ZXID", "CLIENTS", "QUOTA", "IO", "NOTE"];

/// The advice for a verdict that is not certain.
const ASK_MORE: &str = "If a member is missing or has a wrong address, name all members with --server. If a server gave no \
    report, its NOTE says why. To judge only the servers that you name, add --alone.";

/// An address, and the verdict on it.
struct Server<'a> {
    asked: &'a Asked,
    finding: &'a Finding,
}

impl Server<'_> {
    fn health(&self) -> Option<&Health> {
        self.asked.health().filter(|_| self.finding.standing == Standing::Reporting)
    }

    /// The name of its state, for scripts.
    fn state(&self) -> &'static str {
        let missing = if self.finding.standing == Standing::Down { "unreachable" } else { "unknown" };
        self.health().map_or(missing, |health| health.state.name())
    }
}

/// In an outage, a member that could not be asked may be one of the named addresses that are down. Its row would only confuse.
fn servers(Outcome { survey, verdict, stop }: &Outcome) -> Vec<Server<'_>> {
    let is_outage = stop.is_none() && verdict.level == Level::Unavailable && verdict.is_certain;
    let has_anonymous = survey.asked.iter().any(|asked| asked.id.is_none());
    let all = survey.asked.iter().zip(&verdict.servers).map(|(asked, finding)| Server { asked, finding });
    all.filter(|it| it.asked.is_named || it.finding.standing != Standing::Unknown || !(is_outage && has_anonymous))
        .collect()
}

/// One row for each server, then its details, the remedies and the verdict.
pub(super) fn table(outcome: &Outcome) -> String {
    let (servers, verdict) = (servers(outcome), &outcome.verdict);
    let rows = std::iter::once(HEADINGS.map(str::to_owned)).chain(servers.iter().map(row));
    let mut lines = aligned(&rows.map(Vec::from).collect::<Vec<_>>());
    let details = details(&servers, verdict);
    if !details.is_empty() {
        lines.push(String::new());
        lines.extend(details);
    }
    let advice = (!verdict.is_certain).then(|| ASK_MORE.to_owned());
    lines.extend(remedies(&servers).into_iter().chain(advice).flat_map(|remedy| [String::new(), remedy]));
    lines.extend(std::iter::once(String::new()).chain(conclusion(outcome)));
    printable(&lines)
}

/// The verdict, and the answer to `--can-stop`.
pub(super) fn conclusion(Outcome { verdict, stop, .. }: &Outcome) -> Vec<String> {
    let stop = stop.iter().map(|(id, stop)| match stop {
        CanStop::Yes(why) => format!("server {} can stop: {why}", id.0),
        CanStop::No(why) => format!("server {} must not stop: {why}", id.0),
        CanStop::Unknown(why) => format!("cannot tell whether server {} can stop: {why}", id.0),
    });
    std::iter::once(format!("{}: {}", name(verdict), verdict.reasons.join("; "))).chain(stop).collect()
}

const fn name(verdict: &Verdict) -> &'static str {
    if verdict.is_certain { verdict.level.name() } else { "unknown" }
}

/// One line for each server's view of the archive, a problem of its scrub, and each of its limits and nearly full znodes.
fn details(servers: &[Server<'_>], verdict: &Verdict) -> Vec<String> {
    let reports = || servers.iter().filter_map(|server| Some((&server.asked.address, server.health()?)));
    let backups = reports().filter_map(|(address, health)| {
        // Right after a start, the server has yet to read the archive.
        let is_news = |it: &BackupStatus| it.restorable.is_some() || it.is_late() || it.error.is_some() || it.gaps > 0;
        let mut backup = health.backup.clone().filter(is_news)?;
        // The verdict names a lasting error once for all servers.
        backup.error.take_if(|error| verdict.reasons.iter().any(|reason| reason.ends_with(error.as_str())));
        Some(format!("{address} backup: {backup}"))
    });
    let scrubs = reports().filter_map(|(address, health)| {
        let scrub = health.scrub.filter(|scrub| scrub.is_late() || scrub.repairs > 0 || scrub.unrepaired > 0)?;
        Some(format!("{address} scrub: {scrub}"))
    });
    let limits = reports()
        .flat_map(|(address, health)| health.limits.iter().map(move |limit| format!("{address} limit: {limit}")));
    let znodes = reports()
        .flat_map(|(address, health)| health.nearly_full.iter().map(move |znode| format!("{address} tree: {znode}")));
    backups.chain(scrubs).chain(limits).chain(znodes).collect()
}

/// One line for each remedy, with the servers to which it applies.
fn remedies(servers: &[Server<'_>]) -> Vec<String> {
    let mut addresses = BTreeMap::<&str, Vec<String>>::new();
    for server in servers {
        let warnings = server.health().into_iter().flat_map(|health| &health.warnings);
        for remedy in server.finding.remedy.as_deref().into_iter().chain(warnings.map(|it| -> &str { it.remedy() })) {
            addresses.entry(remedy).or_default().push(server.asked.address.to_string());
        }
    }
    addresses.iter().map(|(remedy, addresses)| format!("{}: {remedy}", addresses.join(", "))).collect()
}

fn row(server: &Server<'_>) -> [String; 10] {
    fn cell(value: Option<impl ToString>) -> String {
        value.map_or_else(|| "-".to_owned(), |value| value.to_string())
    }
    let health = server.health();
    let problems = health.into_iter().flat_map(|health| {
        let warnings =
            health.warnings.iter().map(|warning| -> &str { warning.reason_when(health.has_expired_certificate) });
        (!health.state.is_ready()).then(|| health.reason()).into_iter().chain(warnings)
    });
    let note = Vec::from_iter(problems.chain(server.finding.note.as_deref())).join("; ");
    [
        server.asked.address.to_string(),
        cell(server.asked.id.map(|id| id.0)),
        cell(health.and_then(|health| health.role).map(ServingState::name)),
        server.state().to_owned(),
        cell(health.and_then(|health| health.diagnosis.as_ref()).map(|diagnosis| diagnosis.trust.name())),
        cell(health.and_then(|health| health.zxid)),
        cell(health.and_then(|health| health.connections)),
        cell(health.and_then(|health| health.memory_quota?.percent()).map(|percent| format!("{percent}%"))),
        cell(health.and_then(|health| health.io.as_ref())),
        note,
    ]
}

/// Formats the status as one JSON object. Each server's entry has the same keys as the `/health/ready` response, plus
/// `address`. The members that the operator has not named are in `others`.
pub(super) fn json(outcome @ Outcome { survey, verdict, stop }: &Outcome) -> String {
    let server = |server: &Server<'_>| {
        let own = server.health().cloned().unwrap_or_else(|| Health::new(State::NotServing));
        // Apache's client port may tell neither its id nor its voters.
        let listed = survey.membership.as_ref().filter(|_| server.health().and(server.asked.id).is_some());
        let voters = own.voters.or_else(|| Some(listed?.participants().count() as u64));
        let mut object = Health { id: server.asked.id, voters, ..own }.to_json();
        if let Some(note) = &server.finding.note {
            object["live"] = json!(false);
            object["state"] = json!(server.state());
            object["reason"] = json!(note);
        }
        object["remedy"] = json!(server.finding.remedy);
        object["address"] = json!(server.asked.address.to_string());
        object
    };
    let all = servers(outcome);
    let servers = |is_named| Vec::from_iter(all.iter().filter(|it| it.asked.is_named == is_named).map(server));
    let can_stop = stop.as_ref().map(|(id, stop)| {
        let (answer, reason) = match stop {
            CanStop::Yes(why) => (Some(true), why),
            CanStop::No(why) => (Some(false), why),
            CanStop::Unknown(why) => (None, why),
        };
        json!({ "id": id, "answer": answer, "reason": reason })
    });
    let all = json!({
        "verdict": name(verdict), "reason": verdict.reasons.join("; "), "voters": verdict.voters, "servers": servers(true),
        "others": servers(false), "can_stop": can_stop,
    });
    format!("{all:#}\n")
}
