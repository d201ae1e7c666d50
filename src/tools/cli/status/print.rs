//! Formats each server's status and the ensemble's overall health as a table or as JSON.

use std::collections::BTreeMap;

use serde_json::json;
use zoo_core::replica::message::ServingState;
use zoo_runtime::admin::health::{Health, State};
use zoo_runtime::admin::verdict::{Port, Verdict};

use super::ask::Answer;

const HEADINGS: [&str; 9] = ["SERVER", "ID", "ROLE", "STATE", "TRUST", "ZXID", "CLIENTS", "IO", "NOTE"];

/// The state that is printed for a server from which no health report was received.
const UNREACHABLE: &str = "unreachable";

/// The remedy if a client port gives no reason.
const NO_REASON: &str = "To see the reason, ask the admin port, or add mntr to 4lw.commands.whitelist. An Apache server \
    gives its reason only in its log.";

/// One row for each server, then the backup and the scrub, the remedies and the verdict.
pub(super) fn table(answers: &[Answer], verdict: &Verdict) -> String {
    let rows: Vec<_> = std::iter::once(HEADINGS.map(str::to_owned)).chain(answers.iter().map(row)).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].len()).max().unwrap_or(0);
    let mut lines = Vec::new();
    for row in &rows {
        let cells: Vec<_> = row.iter().enumerate().map(|(column, cell)| format!("{cell:0$}", width(column))).collect();
        lines.push(cells.join("  ").trim_end().to_owned());
    }
    let safeguards = safeguards(answers);
    if !safeguards.is_empty() {
        lines.push(String::new());
        lines.extend(safeguards);
    }
    lines.extend(remedies(answers).into_iter().flat_map(|remedy| [String::new(), remedy]));
    lines.extend([String::new(), format!("{}: {}", verdict.level.name(), verdict.reasons.join("; "))]);
    // Replace control characters, so that a server cannot send escape sequences to the terminal.
    lines.iter().map(|line| line.replace(char::is_control, "?") + "\n").collect()
}

/// One line for each server's view of the archive, and one for each server's scrub.
fn safeguards(answers: &[Answer]) -> Vec<String> {
    let reports = || answers.iter().filter_map(|answer| Some((&answer.address, answer.health()?)));
    let backups =
        reports().filter_map(|(address, health)| Some(format!("{address} backup: {}", health.backup.as_ref()?)));
    let scrubs = reports().filter_map(|(address, health)| Some(format!("{address} scrub: {}", health.scrub?)));
    backups.chain(scrubs).collect()
}

/// One line for each remedy, with the servers to which it applies.
fn remedies(answers: &[Answer]) -> Vec<String> {
    let mut servers = BTreeMap::<&str, Vec<String>>::new();
    for Answer { address, report } in answers {
        let Ok((port, health)) = report else { continue };
        let has_no_reason = *port == Port::Client && health.state == State::NotServing && health.diagnosis.is_none();
        let mut remedies = Vec::from_iter(if has_no_reason { Some(NO_REASON) } else { health.remedy() });
        for warning in &health.warnings {
            remedies.push(warning.remedy());
        }
        for remedy in remedies {
            servers.entry(remedy).or_default().push(address.to_string());
        }
    }
    servers.iter().map(|(remedy, addresses)| format!("{}: {remedy}", addresses.join(", "))).collect()
}

fn row(answer: &Answer) -> [String; 9] {
    fn cell(value: Option<impl ToString>) -> String {
        value.map_or_else(|| "-".to_owned(), |value| value.to_string())
    }
    let health = answer.health();
    let note = match &answer.report {
        Ok((_, health)) => {
            let reason = (!health.state.is_ready()).then(|| health.reason());
            let warnings = health.warnings.iter().map(|warning| warning.reason().to_owned());
            reason.map(str::to_owned).into_iter().chain(warnings).collect::<Vec<_>>().join("; ")
        }
        Err(problem) => problem.clone(),
    };
    [
        answer.address.to_string(),
        cell(health.and_then(|health| health.id).map(|id| id.0)),
        cell(health.and_then(|health| health.role).map(ServingState::name)),
        health.map_or(UNREACHABLE, |health| health.state.name()).to_owned(),
        cell(health.and_then(|health| health.diagnosis.as_ref()).map(|diagnosis| diagnosis.trust.name())),
        cell(health.and_then(|health| health.zxid)),
        cell(health.and_then(|health| health.connections)),
        cell(health.and_then(|health| health.io.as_ref())),
        note,
    ]
}

/// Formats the status as one JSON object. Each server's entry has the same keys as the `/health/ready` response, plus
/// `address`.
pub(super) fn json(answers: &[Answer], verdict: &Verdict) -> String {
    let server = |answer: &Answer| {
        let mut object = answer.health().unwrap_or(&Health::new(State::NotServing)).to_json();
        if let Err(problem) = &answer.report {
            (object["live"], object["state"], object["reason"]) = (json!(false), json!(UNREACHABLE), json!(problem));
        }
        object["address"] = json!(answer.address.to_string());
        object
    };
    let servers: Vec<_> = answers.iter().map(server).collect();
    let all = json!({
        "verdict": verdict.level.name(), "reason": verdict.reasons.join("; "), "voters": verdict.voters, "servers": servers,
    });
    format!("{all:#}\n")
}
