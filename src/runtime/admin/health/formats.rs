//! Writes a server's health as JSON and as lines of `mntr` and `srvr`, and reads `srvr` back.
//!
//! The text that is read comes from another machine. So every field is optional or bounded.

use serde_json::{Value, json};
use zoo_core::replica::message::ServingState;

use super::{Health, State};
use crate::admin::backup::BackupStatus;
use crate::admin::diagnosis::Diagnosis;
use crate::admin::srvr::{NOT_SERVING, Srvr};
use crate::admin::wire;

impl Health {
    /// The health as a JSON object, which has the same keys in every state.
    pub fn to_json(&self) -> Value {
        let derived = json!({
            "level": self.level().name(),
            "live": self.state.is_live(),
            "ready": self.state.is_ready(),
            "reason": self.reason(),
            "remedy": self.remedy(),
            "warnings": self.warnings.iter().map(|warning| self.reason_for(*warning)).collect::<Value>(),
            "backup": self.backup.as_ref().map(BackupStatus::to_json),
            "trust": null,
            "waits_for": [],
            "wait": null,
            "wait_cause": null,
        });
        wire::merged(derived, &Self { diagnosis: self.shown_diagnosis(), ..self.clone() })
    }

    /// The lines for `mntr`. Collectors expect a number in each line that they do not know, so only a problem adds text.
    pub(in crate::admin) fn to_mntr(&self) -> String {
        let mut text = format!("zk_health_level\t{}\nzk_health_state\t{}\n", self.level() as u8, self.state.name());
        text.extend(self.warning_names().map(|names| format!("zk_health_warnings\t{names}\n")));
        text.extend(self.shown_diagnosis().as_ref().map(Diagnosis::to_mntr));
        text.extend(self.backup.as_ref().map(|backup| lines_of("zk_backup_", &backup.to_json())));
        text.extend(self.scrub.map(|scrub| lines_of("zk_scrub_", &json!(scrub))));
        if self.state.is_ready() && self.warnings.is_empty() {
            let is_number = |line: &&str| line.split_once('\t').is_some_and(|(_, it)| it.trim().parse::<i64>().is_ok());
            return text.split_inclusive('\n').filter(is_number).collect();
        }
        text
    }

    fn warning_names(&self) -> Option<String> {
        let names: Vec<_> = self.warnings.iter().map(|warning| warning.name()).collect();
        (!names.is_empty()).then(|| names.join(","))
    }

    /// The last lines of `srvr`. Without a fault, a warning or a limit there are none, so the output is Apache's.
    pub(in crate::admin) fn to_srvr(&self) -> String {
        let fault = self.state.is_fault().then(|| format!("Health: {}\n", self.state.name()));
        let limits = (!self.limits.is_empty()).then(|| format!("Limits: {}\n", self.limits.len()));
        let warnings = self.warning_names().map(|names| format!("Warnings: {names}\n"));
        warnings.into_iter().chain(limits).chain(fault).collect()
    }

    /// Parses the lines of `srvr` that Apache's server has, so the result shows no fault and no warning. Returns `None` for any
    /// other text.
    pub fn from_srvr(text: &str) -> Option<Self> {
        if text.contains(NOT_SERVING) {
            return Some(Self::new(State::NotServing));
        }
        let Srvr { mode, zxid, connections, .. } = Srvr::parse(text)?;
        Some(Self { zxid, connections, ..Self::from_mode(mode)? })
    }

    /// Derives a server's health from the `Mode` line of its `srvr` response.
    pub fn from_mode(mode: &str) -> Option<Self> {
        match ServingState::parse(mode)? {
            ServingState::Looking => None,
            ServingState::ReadOnly => Some(Self::new(State::ReadOnly)),
            role => Some(Self { role: Some(role), ..Self::new(State::Serving) }),
        }
    }

    /// The diagnosis, without an explanation that does not apply in this state.
    fn shown_diagnosis(&self) -> Option<Diagnosis> {
        Some(Diagnosis { explanation: self.explanation().cloned(), ..self.diagnosis.clone()? })
    }
}

/// Prints a flat JSON object as lines of `mntr`. So the probes and `mntr` always have the same figures.
fn lines_of(prefix: &str, object: &Value) -> String {
    let line = |(key, value): (&String, &Value)| match value {
        Value::Null => String::new(),
        Value::String(text) => format!("{prefix}{key}\t{}\n", text.replace(char::is_control, " ")),
        number => format!("{prefix}{key}\t{number}\n"),
    };
    object.as_object().into_iter().flatten().map(line).collect()
}
