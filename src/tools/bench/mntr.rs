//! The numbers in a server's answer to `mntr`.

use std::collections::BTreeMap;
use std::time::Duration;

use zoo_runtime::client::{HostPort, four_letter_command};
use zoo_runtime::tls::Connector;

/// How long a server may take to answer.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The keys lack their prefix `zk_`.
#[derive(Debug)]
pub(super) struct Mntr(BTreeMap<String, f64>);

impl Mntr {
    pub(super) fn ask(host: &HostPort, tls: Option<&Connector>) -> Result<Self, String> {
        let answer = four_letter_command(host, "mntr", tls, TIMEOUT).map_err(|error| error.to_string())?;
        if answer.contains("not in the whitelist") {
            return Err("add mntr to the server's 4lw.commands.whitelist".to_owned());
        }
        Ok(Self::parse(&answer))
    }

    pub(super) fn parse(answer: &str) -> Self {
        let number = |line: &str| {
            let (key, value) = line.strip_prefix("zk_")?.rsplit_once('\t')?;
            Some((key.to_owned(), value.trim().parse().ok().filter(|value| (0.0..f64::INFINITY).contains(value))?))
        };
        Self(answer.lines().filter_map(number).collect())
    }

    pub(super) fn get(&self, key: &str) -> Option<f64> {
        self.0.get(key).copied()
    }

    /// The numbers whose keys have this start and this end, each with the rest of its key.
    pub(super) fn between(&self, start: &str, end: &str) -> impl Iterator<Item = (&str, f64)> {
        self.0.iter().filter_map(move |(key, value)| Some((key.strip_prefix(start)?.strip_suffix(end)?, *value)))
    }
}
