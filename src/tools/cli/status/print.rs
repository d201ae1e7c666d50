//! Formats each server's status and the ensemble's overall health as a table or as JSON.

use std::collections::BTreeMap;

use serde_json::json;
use zoo_runtime::admin::health::{Health, Role, State};

use super::ask::{Answer, Port};
use super::verdict::Verdict;

const HEADINGS: [&str; 9] = ["SERVER", "ID", "ROLE", "STATE", "TRUST", "ZXID", "CLIENTS", "IO", "NOTE"];

/// The state that is printed for a server from which no health report was received.
const UNREACHABLE: &str = "unreachable";

/// The remedy if a client port gives no reason.
const NO_REASON: &str = "To see the reason, ask the admin port, or add mntr to 4lw.commands.whitelist. An Apache server \
    gives its reason only in its log.";

/// One row for each server, then the remedies and the verdict.
pub(super) fn table(answers: &[Answer], verdict: &Verdict) -> String {
    let rows: Vec<_> = std::iter::once(HEADINGS.map(str::to_owned)).chain(answers.iter().map(row)).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].len()).max().unwrap_or(0);
    let mut lines = Vec::new();
    for row in &rows {
        let cells: Vec<_> = row.iter().enumerate().map(|(column, cell)| format!("{cell:0$}", width(column))).collect();
        lines.push(cells.join("  ").trim_end().to_owned());
    }
    lines.extend(remedies(answers).into_iter().flat_map(|remedy| [String::new(), remedy]));
    lines.extend([String::new(), format!("{}: {}", verdict.level.name(), verdict.reason)]);
    // Replace control characters, so that a server cannot send escape sequences to the terminal.
    lines.iter().map(|line| line.replace(char::is_control, "?") + "\n").collect()
}

/// One line for each remedy, with the servers to which it applies.
fn remedies(answers: &[Answer]) -> Vec<String> {
    let mut servers = BTreeMap::<&str, Vec<String>>::new();
    for Answer { address, report } in answers {
        let remedy = match report {
            Ok((Port::Client, Health { state: State::NotServing, diagnosis: None, .. })) => Some(NO_REASON),
            Ok((_, health)) => health.explanation().map(|explanation| explanation.remedy.as_str()),
            Err(_) => None,
        };
        if let Some(remedy) = remedy {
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
            reason.into_iter().chain(health.warnings.iter().map(String::as_str)).collect::<Vec<_>>().join("; ")
        }
        Err(problem) => problem.clone(),
    };
    [
        answer.address.to_string(),
        cell(health.and_then(|health| health.id).map(|id| id.0)),
        cell(health.and_then(|health| health.role).map(Role::name)),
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
        "verdict": verdict.level.name(), "reason": verdict.reason, "voters": verdict.voters, "servers": servers,
    });
    format!("{all:#}\n")
}
