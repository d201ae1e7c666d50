//! Reads the results that `--json` has written, also those of earlier releases.

use std::collections::BTreeMap;
use std::path::Path;

use serde::Deserialize;
use serde_json::{Map, Value};

use crate::bench::failure::Failure;
use crate::bench::outcome::{FORMAT, rate};
use crate::common::json;
use crate::text_file::{self, Charset};

/// The fields that only the report's page reads.
const SHOWN_FIELDS: [&str; 5] = ["started", "seconds", "percentiles", "timeline", "by_operation"];

/// The options that describe the load of a result without the field `load`.
const LOAD_OPTIONS: [&str; 9] = [
    "connections",
    "outstanding",
    "data",
    "keys",
    "distribution",
    "write_percent",
    "multi_ops",
    "children",
    "watchers",
];

/// One run.
#[derive(Debug, Deserialize)]
pub(in crate::bench) struct Saved {
    pub(in crate::bench) name: String,
    pub(in crate::bench) workload: String,
    options: Map<String, Value>,
    load: Option<Map<String, Value>>,
    servers: Vec<String>,
    operations: u64,
    pub(in crate::bench) per_second: f64,
    errors: BTreeMap<String, u64>,
    #[serde(default)]
    wrong: u64,
    sustained: Option<bool>,
    pub(in crate::bench) latency_us: Latency,
    #[serde(default)]
    pub(in crate::bench) round: u32,
    #[serde(default)]
    interrupted: bool,
    pub(in crate::bench) goal: Option<SavedGoal>,
    /// The index of its file on the command line.
    #[serde(skip)]
    pub(in crate::bench) file: usize,
    #[serde(skip)]
    pub(in crate::bench) json: Value,
}

#[derive(Clone, Copy, Debug, Deserialize)]
pub(in crate::bench) struct Latency {
    pub(in crate::bench) p50: f64,
    pub(in crate::bench) p99: f64,
    pub(in crate::bench) p999: f64,
}

#[derive(Debug, Deserialize)]
pub(in crate::bench) struct SavedGoal {
    pub(in crate::bench) text: String,
    pub(in crate::bench) met: bool,
    searched: bool,
}

/// How a run's rate was chosen.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::bench) enum Pace {
    ClosedLoop,
    Rate(f64),
    /// It is a step of the search for this goal.
    Search(String),
}

/// Runs can be compared only if these are equal.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::bench) struct Setting {
    pub(in crate::bench) load: Map<String, Value>,
    pub(in crate::bench) pace: Pace,
}

impl Saved {
    /// The runs in a file, which has this `index` on the command line.
    pub(in crate::bench) fn read(file: &Path, index: usize) -> Result<Vec<Self>, Failure> {
        let bad = |words: String| Failure::Usage(format!("{}: {words}", file.display()));
        let text = text_file::read(file, Charset::Utf8).map_err(|error| bad(error.to_string()))?;
        let json: Value = json::parse(&text).map_err(bad)?;
        let is_list = json.is_array();
        let found = match json {
            Value::Array(runs) if !runs.is_empty() => runs,
            run => vec![run],
        };
        let mut runs =
            found.into_iter().map(|run| Self::new(run, index).map_err(bad)).collect::<Result<Vec<_>, _>>()?;
        // Such a run says nothing about its server, and neither do the earlier steps of its search.
        if let Some(last) = runs.pop_if(|run| run.interrupted && (is_list || run.goal.is_some())) {
            let is_search = matches!(last.setting().pace, Pace::Search(_));
            runs.retain(|run| !(is_search && run.round == last.round && run.hosts() == last.hosts()));
        }
        if runs.is_empty() {
            Err(bad("the benchmark was interrupted before it had a result".to_owned()))
        } else {
            Ok(runs)
        }
    }

    pub(in crate::bench) fn new(json: Value, file: usize) -> Result<Self, String> {
        if json["format"] != FORMAT {
            return Err(format!("not a result file from --json (format is {}, expected \"{FORMAT}\")", json["format"]));
        }
        if let Some(field) = SHOWN_FIELDS.iter().find(|field| json[**field].is_null()) {
            return Err(format!("missing field `{field}`"));
        }
        let run = Self::deserialize(&json).map_err(|error| error.to_string())?;
        Ok(Self { file, json, ..run })
    }

    /// The connect string.
    pub(in crate::bench) fn hosts(&self) -> String {
        self.options.get("hosts").and_then(Value::as_str).map_or_else(|| self.servers.join(","), str::to_owned)
    }

    /// The version of its first server.
    pub(in crate::bench) fn version(&self) -> &str {
        self.json["environment"]["servers"][0]["version"].as_str().unwrap_or_default()
    }

    pub(in crate::bench) fn rate(&self) -> Option<f64> {
        self.options.get("rate").and_then(Value::as_f64)
    }

    /// The rate that its load file states.
    pub(in crate::bench) fn rate_of_load(&self) -> Option<f64> {
        self.load.as_ref()?.get("rate")?.as_f64()
    }

    pub(in crate::bench) fn has_faults(&self) -> bool {
        self.wrong > 0 || self.errors.values().any(|count| *count > 0)
    }

    /// Whether it has had no fault, and has kept its rate if it had one.
    pub(in crate::bench) fn is_good(&self) -> bool {
        let is_fast_enough = self.sustained != Some(false) && self.goal.as_ref().is_none_or(|goal| goal.met);
        self.operations > 0 && !self.has_faults() && is_fast_enough
    }

    pub(in crate::bench) fn meets_goal(&self) -> bool {
        self.goal.as_ref().is_some_and(|goal| goal.met)
    }

    pub(in crate::bench) fn setting(&self) -> Setting {
        let option = |key: &str| (key.to_owned(), self.options.get(key).cloned().unwrap_or_default());
        let mut load = self.load.clone().unwrap_or_else(|| {
            let described =
                [("workload".to_owned(), self.workload.as_str().into()), ("values".to_owned(), "letters".into())];
            LOAD_OPTIONS.map(option).into_iter().chain(described).collect()
        });
        load.remove("rate");
        load.extend([option("tls")]);
        let pace = match (&self.goal, self.rate()) {
            (Some(goal), _) if goal.searched => Pace::Search(goal.text.clone()),
            (_, Some(rate)) => Pace::Rate(rate),
            (_, None) => Pace::ClosedLoop,
        };
        Setting { load, pace }
    }

    /// Its load and its pace, in a few words.
    pub(in crate::bench) fn title(&self) -> String {
        let clients = format!("{} × {}", self.json["options"]["connections"], self.json["options"]["outstanding"]);
        match self.setting().pace {
            Pace::ClosedLoop => format!("{}, {clients}", self.workload),
            Pace::Rate(asked) => format!("{} at {} /s", self.workload, rate(asked)),
            Pace::Search(goal) => format!("{} within {goal}", self.workload),
        }
    }
}

/// What to call the servers, each of which has some runs. The address is added only if two would have the same name.
pub(in crate::bench) fn server_names(servers: &[&[&Saved]]) -> Vec<String> {
    let names: Vec<_> = servers.iter().map(|runs| short_name(runs)).collect();
    let distinct = |(name, runs): (&String, &&[&Saved])| {
        let hosts = runs[0].hosts();
        match hosts.split_once(',') {
            _ if names.iter().filter(|other| *other == name).count() == 1 => name.clone(),
            Some((host, _)) => format!("{name} at {host},…"),
            None => format!("{name} at {hosts}"),
        }
    };
    names.iter().zip(servers).map(distinct).collect()
}

/// The name that the user has given these runs, or else the product.
fn short_name(runs: &[&Saved]) -> String {
    let first = runs[0];
    match first.version().split_once('-') {
        _ if runs.iter().all(|run| run.name == first.name && run.name != run.workload) => first.name.clone(),
        Some((_, rest)) if rest.starts_with("zoo-server-") => "zoo-server".to_owned(),
        Some((number, _)) if number.starts_with("3.") => format!("Apache ZooKeeper {number}"),
        _ => first.hosts(),
    }
}

/// Groups items whose keys are equal, in the order in which the keys first occur.
pub(in crate::bench) fn grouped_by<T, K: PartialEq>(
    items: impl IntoIterator<Item = T>,
    key: impl Fn(&T) -> K,
) -> Vec<Vec<T>> {
    let mut groups: Vec<(K, Vec<T>)> = Vec::new();
    for item in items {
        let own = key(&item);
        match groups.iter_mut().find(|(known, _)| *known == own) {
            Some((_, group)) => group.push(item),
            None => groups.push((own, vec![item])),
        }
    }
    groups.into_iter().map(|(_, group)| group).collect()
}

/// A run for tests, with these `changes`.
#[cfg(test)]
pub(in crate::bench) fn sample(changes: Value) -> Saved {
    let mut run = serde_json::json!({
        "format": FORMAT, "name": "get", "workload": "get", "servers": ["a:1"], "started": 0, "seconds": 1,
        "options": { "hosts": "a:1", "connections": 2, "outstanding": 1 }, "load": { "connections": 2 },
        "operations": 1, "per_second": 1000.0, "errors": {}, "latency_us": { "p50": 100, "p99": 1000, "p999": 2000 },
        "percentiles": [], "timeline": [], "by_operation": {},
    });
    for (path, value) in changes.as_object().unwrap() {
        *path.split('.').fold(&mut run, |place, key| &mut place[key]) = value.clone();
    }
    Saved::new(run, 0).unwrap()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_valid_result_files_are_accepted() {
        for other in [json!({}), json!([1])] {
            assert!(Saved::new(other, 0).unwrap_err().contains("not a result file"));
        }
        for field in ["percentiles", "per_second"] {
            let mut run = sample(json!({})).json;
            run.as_object_mut().unwrap().remove(field);
            assert_eq!(Saved::new(run, 0).unwrap_err(), format!("missing field `{field}`"));
        }
    }

    #[test]
    fn the_setting_has_the_load_and_the_rate_but_not_the_server() {
        let setting = |changes| sample(changes).setting();
        assert_eq!(setting(json!({})), setting(json!({ "options.hosts": "b:1", "name": "b", "load.rate": 5 })));
        for other in [
            json!({ "options.rate": 5 }),
            json!({ "load.depth": 2 }),
            json!({ "options.tls": true }),
            json!({ "load": null }),
        ] {
            assert_ne!(setting(json!({})), setting(other));
        }
    }
}
