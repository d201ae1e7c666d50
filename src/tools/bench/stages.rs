//! The time that requests spend in each processing stage of a server. Servers report it in `mntr`, in microseconds,
//! with keys of the form `zk_stage_<stage>_<statistic>`.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use serde_json::{Value, json};
use zoo_runtime::client::{HostPort, four_letter_command};
use zoo_runtime::tls::Connector;

/// How long a server may take to answer.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The statistics that a server reports for each stage: mean, percentiles, maximum and count. They cover the time since
/// the server started or since the last `srst`.
const FIGURES: [&str; 6] = ["avg", "p50", "p99", "p999", "max", "cnt"];

/// Maps the name of a stage to its statistics, which are keyed by names such as `avg` or `p99`.
pub(super) type Stages = BTreeMap<String, BTreeMap<String, f64>>;

/// Fetches a server's stage statistics with `mntr`. The result is empty if the server reports no stages.
pub(super) fn ask(host: &HostPort, tls: Option<&Connector>) -> std::io::Result<Stages> {
    let output = four_letter_command(host, "mntr", tls, TIMEOUT)?;
    if output.contains("not in the whitelist") {
        return Err(std::io::Error::other("add mntr to the server's 4lw.commands.whitelist"));
    }
    Ok(parse(&output))
}

fn parse(answer: &str) -> Stages {
    let mut stages = Stages::new();
    for line in answer.lines() {
        let figure = line.strip_prefix("zk_stage_").and_then(|rest| {
            let (key, value) = rest.split_once(['\t', ' '])?;
            let (stage, figure) = key.rsplit_once('_')?;
            Some((stage, FIGURES.contains(&figure).then_some(figure)?, value.trim().parse().ok()?))
        });
        if let Some((stage, figure, value)) = figure {
            stages.entry(stage.to_owned()).or_default().insert(figure.to_owned(), value);
        }
    }
    stages
}

/// One server's metrics before and after the run.
#[derive(Clone, Debug)]
pub(super) struct ServerStages {
    pub(super) server: String,
    pub(super) before: Result<Stages, String>,
    pub(super) after: Result<Stages, String>,
}

pub(super) fn to_json(servers: &[ServerStages]) -> Value {
    let side = |stages: &Result<Stages, String>| match stages {
        Ok(stages) => json!(stages),
        Err(error) => json!({ "error": error }),
    };
    servers
        .iter()
        .map(|stages| (stages.server.clone(), json!({ "before": side(&stages.before), "after": side(&stages.after) })))
        .collect::<serde_json::Map<_, _>>()
        .into()
}

/// Formats a table of each server's latency stages. The mean covers only this run, while the percentiles cover the time
/// since the server started.
pub(super) fn to_table(servers: &[ServerStages]) -> String {
    let mut text = String::new();
    for stages in servers {
        let (before, after) = match (&stages.before, &stages.after) {
            (Ok(before), Ok(after)) => (before, after),
            (Err(error), _) | (_, Err(error)) => {
                let _ = writeln!(text, "\n{}: cannot read stage metrics: {error}", stages.server);
                continue;
            }
        };
        if after.is_empty() {
            let _ = writeln!(text, "\n{}: the server reports no stage metrics (no zk_stage_* in mntr)", stages.server);
            continue;
        }
        let _ = writeln!(
            text,
            "\n{:<27}{:>12}{:>12}   since the server's start:{:>9}{:>11}{:>11}{:>11}",
            format!("stages of {}", stages.server),
            "with warm-up",
            "mean us",
            "p50",
            "p99",
            "p99.9",
            "max us"
        );
        for (stage, metrics) in after {
            let figure = |name: &str| metrics.get(name).copied().unwrap_or(0.0);
            let earlier = |name: &str| before.get(stage).and_then(|found| found.get(name)).copied().unwrap_or(0.0);
            let count = figure("cnt") - earlier("cnt");
            let sum = figure("avg") * figure("cnt") - earlier("avg") * earlier("cnt");
            let mean = if count > 0.0 { sum / count } else { 0.0 };
            let _ = writeln!(
                text,
                "{stage:<27}{count:>12.0}{mean:>12.1}{:>35.1}{:>11.1}{:>11.1}{:>11.1}",
                figure("p50"),
                figure("p99"),
                figure("p999"),
                figure("max")
            );
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    const MNTR: &str = "zk_version\t3.10\nzk_stage_sync_avg\t10.5\nzk_stage_sync_cnt\t4\nzk_stage_log_write_p999\t7\n\
                        zk_stage_sync_odd\t1\nzk_stage_broken\nzk_server_state\tleader\n";

    #[test]
    fn stages_are_found_among_other_lines() {
        let stages = parse(MNTR);
        assert_eq!(stages.keys().collect::<Vec<_>>(), ["log_write", "sync"]);
        assert_eq!((stages["sync"]["avg"], stages["sync"]["cnt"], stages["log_write"]["p999"]), (10.5, 4.0, 7.0));
        assert!(parse("zk_version\t3.8.0\n").is_empty());
    }

    #[test]
    fn stage_mean_excludes_samples_from_before_the_run() {
        let stage =
            |avg, cnt| Stages::from([("sync".to_owned(), [("avg".to_owned(), avg), ("cnt".to_owned(), cnt)].into())]);
        let stages =
            ServerStages { server: "a:1".to_owned(), before: Ok(stage(10.0, 100.0)), after: Ok(stage(20.0, 200.0)) };
        let table = to_table(std::slice::from_ref(&stages));
        assert!(
            table.lines().any(|line| line.starts_with("sync") && line.contains("100") && line.contains("30.0")),
            "{table}"
        );
        assert_eq!(to_json(&[stages])["a:1"]["after"]["sync"]["cnt"], 200.0);
        let stages = [
            ServerStages { server: "a:1".to_owned(), before: Ok(Stages::new()), after: Ok(Stages::new()) },
            ServerStages { server: "b:1".to_owned(), before: Err("refused".to_owned()), after: Ok(Stages::new()) },
        ];
        let table = to_table(&stages);
        assert!(
            table.contains("a:1: the server reports no stage") && table.contains("b:1: cannot read stage"),
            "{table}"
        );
    }
}
