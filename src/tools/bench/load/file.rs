//! Reads and writes a load as TOML.

use std::fmt;

use clap::ValueEnum;
use serde::Deserialize;
use serde::de::IgnoredAny;
use toml::Spanned;

use super::{Group, Invalid, Load};
use crate::text_file;

/// Where the groups of a valid file begin.
#[derive(Deserialize)]
struct Places {
    znodes: Vec<Spanned<IgnoredAny>>,
}

impl Load {
    /// The error names the line.
    pub(in crate::bench) fn parse(text: &str) -> Result<Self, String> {
        let located = |offset: usize, problem: &str| {
            let index = text.bytes().take(offset).filter(|byte| *byte == b'\n').count();
            let hint = text.lines().nth(index).and_then(|line| hint(line, text.get(..offset).unwrap_or(text)));
            format!("line {}: {problem}{}", index + 1, hint.map_or_else(String::new, |hint| format!("; {hint}")))
        };
        let load: Self =
            toml::from_str(text).map_err(|error| located(error.span().unwrap_or_default().start, error.message()))?;
        load.check().map_err(|Invalid { group, problem }| {
            let places = toml::from_str::<Places>(text).map(|places| places.znodes).unwrap_or_default();
            located(places.get(group).map_or(0, |place| place.span().start), &problem)
        })?;
        Ok(load)
    }
}

/// Names a common mistake in a refused `line`, which follows the text `before`.
fn hint(line: &str, before: &str) -> Option<String> {
    const OF_THE_LOAD: [&str; 6] = ["rate", "connections", "outstanding", "depth", "path_bytes", "distribution"];
    let code = line.split('#').next().unwrap_or_default();
    let (key, value) = code.split_once('=').unwrap_or((code, ""));
    let value = value.trim();
    let is_number = value.trim_start_matches('"').starts_with(|letter: char| letter.is_ascii_digit());
    if let Some(slip) = text_file::slip(line) {
        Some(format!("that line has {slip}"))
    } else if key.trim() == "[znodes]" {
        Some("write [[znodes]]".to_owned())
    } else if OF_THE_LOAD.contains(&key.trim()) && before.contains("[[znodes]]") {
        Some("put that key before the first [[znodes]]".to_owned())
    } else {
        (is_number && value.parse::<f64>().is_err())
            .then(|| "write a number without quotes, commas or a unit".to_owned())
    }
}

/// Writes a key, unless it has its default.
fn put<T: PartialEq + fmt::Display>(f: &mut fmt::Formatter<'_>, key: &str, value: T, default: T) -> fmt::Result {
    if value == default { Ok(()) } else { writeln!(f, "{key} = {value}") }
}

fn quoted(value: &impl ValueEnum) -> String {
    format!("\"{}\"", value.to_possible_value().expect("every value has a name").get_name())
}

impl fmt::Display for Load {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let default = Self::default();
        if let Some(rate) = self.rate {
            writeln!(f, "rate = {rate}")?;
        }
        writeln!(f, "connections = {}\noutstanding = {}", self.connections, self.outstanding)?;
        put(f, "depth", self.depth, default.depth)?;
        put(f, "path_bytes", self.path_bytes, default.path_bytes)?;
        put(f, "distribution", quoted(&self.distribution), quoted(&default.distribution))?;
        self.znodes.iter().try_for_each(|group| write!(f, "\n{group}"))
    }
}

impl fmt::Display for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let default = Self::default();
        writeln!(f, "[[znodes]]\ncount = {}\nbytes = {}", self.count, self.bytes)?;
        put(f, "values", quoted(&self.values), quoted(&default.values))?;
        put(f, "list_length", self.list_length, default.list_length)?;
        put(f, "name_bytes", self.name_bytes, default.name_bytes)?;
        put(f, "multi_ops", self.multi_ops, default.multi_ops)?;
        put(f, "clients", self.clients, default.clients)?;
        let weights = self.weights.iter().map(|(task, weight)| format!("{task:?} = {}", weight.0).to_lowercase());
        let weights: Vec<_> = weights.collect();
        if weights.is_empty() { Ok(()) } else { writeln!(f, "weights = {{ {} }}", weights.join(", ")) }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::{Task, Weight};
    use super::*;
    use crate::bench::values::Kind;

    const SAMPLE: &str =
        "connections = 3\n\n[[znodes]]\nweights = { get = 9 }\n\n[[znodes]]\nbytes = 7\nweights = { set = 0.5 }\n";

    #[test]
    fn an_error_names_its_line_and_its_cause() {
        for (from, to, expected) in [
            ("connections", "conections", "line 1: unknown field `conections`"),
            ("= 3", "= 0", "line 1: expected a whole number from 1 to"),
            ("= 3", "= \"3\"", "line 1: expected a whole number from 1 to"),
            ("= 3", "= 3\nrate = inf", "line 2: expected requests per second"),
            ("= 3", "= 5k", "without quotes, commas or a unit"),
            ("bytes = 7", "depth = 2", "put that key before the first [[znodes]]"),
            (SAMPLE, "[znodes]", "write [[znodes]]"),
            ("get", "read", "line 4: unknown variant `read`"),
            ("0.5", "-1", "line 8: expected a weight"),
            ("0.5", "nan", "line 8: expected a weight"),
            ("bytes = 7", "values = \u{201c}shards\u{201d}", "that line has a typographic quote"),
            ("bytes = 7", "count = 0", "line 6: these weights need znodes"),
            ("set", "delete", "line 6: delete removes what create has made"),
            (SAMPLE, "", "line 1: nothing to do"),
        ] {
            let error = Load::parse(&SAMPLE.replace(from, to)).unwrap_err();
            assert!(error.contains(expected), "{to}: {error}");
        }
    }

    fn group() -> impl Strategy<Value = Group> {
        use Task::{Children, Connect, Create, Election, Ephemeral, Exists, Get, Lock, Multi, Session, Set, Watch};
        let tasks = vec![Get, Exists, Children, Set, Multi, Create, Ephemeral, Watch, Lock, Election, Session, Connect];
        let weights = prop::collection::btree_map(prop::sample::select(tasks), (1e-9..1e12).prop_map(Weight), 1..5);
        let numbers = (1..1000_u32, 0..9999_u32, 0..99_u32, 9..99_u32, 1..99_u32, 1..99_u32);
        (numbers, prop::sample::select(Kind::value_variants()), weights).prop_map(
            |((count, bytes, list_length, name_bytes, multi_ops, clients), values, weights)| Group {
                count,
                bytes,
                values,
                list_length,
                name_bytes,
                multi_ops,
                clients,
                weights,
            },
        )
    }

    proptest! {
        #[test]
        fn a_written_load_is_read_back(
            znodes in prop::collection::vec(group(), 1..5),
            rate in prop::option::of(1e-3..1e9),
            depth in 1..9_u32,
            path_bytes in 0..99_u32,
        ) {
            let load = Load { rate, depth, path_bytes, znodes, ..Load::default() };
            prop_assert_eq!(Load::parse(&load.to_string()), Ok(load));
        }

        #[test]
        fn an_edited_file_runs_or_names_a_line(at in 0..SAMPLE.len(), cut in 0..4_usize, typed in "[ -~\né]{0,4}") {
            match Load::parse(&[&SAMPLE[..at], &typed, &SAMPLE[(at + cut).min(SAMPLE.len())..]].concat()) {
                Ok(load) => prop_assert!(!load.crews().is_empty()),
                Err(error) => prop_assert!(error.starts_with("line ")),
            }
        }
    }
}
