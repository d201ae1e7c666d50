//! Formats each server's status and the ensemble's overall health as a table or as JSON.

use std::collections::BTreeMap;

use serde_json::json;
use zoo_core::replica::message::ServingState;
use zoo_runtime::admin::backup::BackupStatus;
use zoo_runtime::admin::health::{Health, State};
use zoo_runtime::admin::verdict::{CanStop, Verdict};

use super::Outcome;
use crate::cli::survey::Answer;
use crate::common::columns::{aligned, printable};

const HEADINGS: [&str; 10] = ["SERVER", "ID", "ROLE", "STATE", "TRUST", "ZXID", "CLIENTS", "QUOTA", "IO", "NOTE"];

/// The remedy if a server gives no reason.
const NO_REASON: &str = "Read the server's log. Apache's server gives the reason only there.";

/// One row for each server, then its details, the remedies and the verdict.
pub(super) fn table(outcome: &Outcome) -> String {
    let (answers, verdict) = (&outcome.survey.answers, &outcome.verdict);
    let rows = std::iter::once(HEADINGS.map(str::to_owned)).chain(answers.iter().map(row));
    let mut lines = aligned(&rows.map(Vec::from).collect::<Vec<_>>());
    let details = details(answers, verdict);
    if !details.is_empty() {
        lines.push(String::new());
        lines.extend(details);
    }
    let advice = verdict.advice.iter().filter(|_| !verdict.is_certain).cloned();
    lines.extend(remedies(answers, verdict).into_iter().chain(advice).flat_map(|remedy| [String::new(), remedy]));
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
fn details(answers: &[Answer], verdict: &Verdict) -> Vec<String> {
    let reports = || answers.iter().filter_map(|answer| Some((&answer.address, answer.health()?)));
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
fn remedies(answers: &[Answer], verdict: &Verdict) -> Vec<String> {
    let mut servers = BTreeMap::<&str, Vec<String>>::new();
    for (Answer { address, report, .. }, remedy) in answers.iter().zip(&verdict.remedies) {
        let health = report.as_ref().ok().map(|(_, health)| health);
        let remedy = remedy.as_deref().or_else(|| (health?.state == State::NotServing).then_some(NO_REASON));
        let warnings = health.iter().flat_map(|health| &health.warnings);
        let remedies = remedy.into_iter().chain(warnings.map(|warning| -> &str { warning.remedy() }));
        for remedy in remedies {
            servers.entry(remedy).or_default().push(address.to_string());
        }
    }
    servers.iter().map(|(remedy, addresses)| format!("{}: {remedy}", addresses.join(", "))).collect()
}

fn row(answer: &Answer) -> [String; 10] {
    fn cell(value: Option<impl ToString>) -> String {
        value.map_or_else(|| "-".to_owned(), |value| value.to_string())
    }
    let health = answer.health();
    let note = match &answer.report {
        Ok((_, health)) => {
            let reason = (!health.state.is_ready()).then(|| health.reason());
            let warnings =
                health.warnings.iter().map(|warning| warning.reason_when(health.has_expired_certificate).to_owned());
            reason.map(str::to_owned).into_iter().chain(warnings).collect::<Vec<_>>().join("; ")
        }
        Err(miss) => miss.texts().1.to_owned(),
    };
    [
        answer.address.to_string(),
        cell(answer.id.map(|id| id.0)),
        cell(health.and_then(|health| health.role).map(ServingState::name)),
        answer.report.as_ref().map_or_else(|miss| miss.texts().0, |(_, health)| health.state.name()).to_owned(),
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
pub(super) fn json(Outcome { survey, verdict, stop }: &Outcome) -> String {
    let server = |(answer, remedy): (&Answer, &Option<String>)| {
        let mut object =
            answer.health().unwrap_or(&Health { id: answer.id, ..Health::new(State::NotServing) }).to_json();
        if let Err(miss) = &answer.report {
            object["live"] = json!(false);
            object["state"] = json!(miss.texts().0);
            object["reason"] = json!(miss.texts().1);
        }
        object["remedy"] = json!(remedy);
        object["address"] = json!(answer.address.to_string());
        object
    };
    let servers = |is_named| {
        Vec::from_iter(
            survey.answers.iter().zip(&verdict.remedies).filter(|(answer, _)| answer.is_named == is_named).map(server),
        )
    };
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
