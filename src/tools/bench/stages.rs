//! The time that a run's requests spend in each stage of a server. Servers report it in `mntr`, in microseconds, as
//! `zk_stage_<stage>_<statistic>`. Those figures cover the server's uptime. Only counts and means can be subtracted, so a run
//! has no percentiles.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use serde_json::{Value, json};
use zoo_runtime::client::HostPort;
use zoo_runtime::tls::Connector;

use super::mntr::Mntr;
use crate::common::terminal::one_line;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Total {
    count: f64,
    microseconds: f64,
}

impl Total {
    fn mean(self) -> f64 {
        if self.count > 0.0 { self.microseconds / self.count } else { 0.0 }
    }
}

/// The total of each stage, or why it is unknown.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Stages(Result<BTreeMap<String, Total>, String>);

impl Stages {
    pub(super) const ZERO: Self = Self(Ok(BTreeMap::new()));

    /// The totals since the server's start.
    pub(super) fn ask(host: &HostPort, tls: Option<&Connector>) -> Self {
        Self(Mntr::ask(host, tls).map(|mntr| totals(&mntr)))
    }

    /// Adds what has happened between two answers.
    pub(super) fn add_between(&mut self, before: Self, after: Self) {
        self.0 = self.0.clone().and_then(|mut sum| {
            let before = before.0?;
            for (stage, late) in after.0? {
                let early = before.get(&stage).copied().unwrap_or_default();
                if late.count < early.count {
                    return Err("the server has restarted, or its metrics were reset".to_owned());
                }
                let total = sum.entry(stage).or_default();
                total.count += late.count - early.count;
                total.microseconds += late.microseconds - early.microseconds;
            }
            Ok(sum)
        });
    }
}

fn totals(mntr: &Mntr) -> BTreeMap<String, Total> {
    let total = |(stage, count): (&str, f64)| {
        let mean = mntr.get(&format!("stage_{stage}_avg")).unwrap_or(0.0);
        (stage.to_owned(), Total { count, microseconds: mean * count })
    };
    mntr.between("stage_", "_cnt").map(total).collect()
}

pub(super) fn to_json(servers: &[(String, Stages)]) -> Value {
    let stage = |(name, total): (&String, &Total)| (name.clone(), json!({ "cnt": total.count, "avg": total.mean() }));
    let server = |(name, stages): &(String, Stages)| match &stages.0 {
        Ok(totals) => (name.clone(), json!({ "run": Value::from_iter(totals.iter().map(stage)) })),
        Err(error) => (name.clone(), json!({ "error": error })),
    };
    servers.iter().map(server).collect()
}

pub(super) fn to_table(servers: &[(String, Stages)]) -> String {
    let mut text = String::new();
    for (server, stages) in servers {
        let _ = match &stages.0 {
            Err(error) => writeln!(text, "\n{server}: cannot read stage metrics: {error}"),
            Ok(totals) if totals.is_empty() => {
                writeln!(text, "\n{server}: the server reports no stage metrics (no zk_stage_* in mntr)")
            }
            Ok(_) => writeln!(text, "\n{:<32}{:>12}{:>12}", format!("stages of {server}"), "samples", "mean us"),
        };
        for (stage, total) in stages.0.iter().flatten() {
            let _ = writeln!(text, "{:<32}{:>12.0}{:>12.1}", one_line(stage), total.count, total.mean());
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sync(mean: u32, count: u32) -> Stages {
        let text = format!(
            "zk_version\t3.10\nzk_stage_log_sync_avg\t{mean}\nzk_stage_log_sync_cnt\t{count}\nzk_stage_broken\n"
        );
        Stages(Ok(totals(&Mntr::parse(&text))))
    }

    #[test]
    fn only_what_happens_between_the_answers_counts() {
        let mut run = Stages::ZERO;
        run.add_between(sync(10, 100), sync(20, 200));
        run.add_between(sync(50, 1000), sync(50, 1100));
        let servers = [("a:1".to_owned(), run.clone())];
        assert_eq!(to_json(&servers), json!({ "a:1": { "run": { "log_sync": { "cnt": 200.0, "avg": 40.0 } } } }));
        assert!(to_table(&servers).lines().any(|line| line.split_whitespace().eq(["log_sync", "200", "40.0"])));
        run.add_between(sync(50, 1100), sync(5, 3));
        let table = to_table(&[("a:1".to_owned(), Stages::ZERO), ("b:1".to_owned(), run)]);
        assert!(table.contains("a:1: the server reports no stage") && table.contains("has restarted"), "{table}");
    }
}
