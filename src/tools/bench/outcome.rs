//! Formats the result of a benchmark run as a table, as JSON and as percentile files.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{fs, io};

use hdrhistogram::Histogram;
use serde_json::{Value, json};

use super::environment::Environment;
use super::goal::Grade;
use super::hlog::{self, Intervals};
use super::job::{Job, Schedule};
use super::load::{Crew, Role, Task};
use super::record::{ByOperation, Faults, histogram};
use super::stages::{self, Stages};
use crate::common::columns::{grouped, size};

/// Identifies the format of the JSON result file.
pub(super) const FORMAT: &str = "zoo-bench-1";

/// The resolution of a percentile file, as in HdrHistogram's own files. The file has this many rows for the percentiles
/// from 0 to 50 %. It has the same number of rows for 50 to 75 %, for 75 to 87.5 %, and so on.
const TICKS_PER_HALF: u32 = 5;

/// A sustained run may miss this share of its rate, because a short stall at its end cannot be made up.
const SHORTFALL_MAX: f64 = 0.02;

/// A thread of the generator that uses this share of a core may limit the result.
const BUSY: f64 = 0.9;

/// The statistics of one second of the measurement.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct SecondStats {
    pub(super) second: u64,
    pub(super) operations: u64,
    pub(super) p50_us: f64,
    pub(super) p99_us: f64,
    pub(super) max_us: f64,
}

/// One run.
#[derive(Debug)]
pub(super) struct Outcome<'a> {
    pub(super) job: &'a Job,
    /// The connect string.
    pub(super) hosts: String,
    pub(super) root: String,
    pub(super) is_tls: bool,
    pub(super) rate: Option<f64>,
    /// The first round is 0.
    pub(super) round: u32,
    pub(super) figures: Figures,
}

/// How far a crew has kept to its schedule.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Tally {
    /// Its successful operations that count toward throughput.
    pub(super) answered: u64,
    pub(super) unsent: u64,
}

/// What a run has measured.
#[derive(Debug)]
pub(super) struct Figures {
    /// The servers that had connections.
    pub(super) servers: Vec<String>,
    /// Why others had none, or fewer.
    pub(super) detours: Vec<String>,
    pub(super) environment: Environment,
    /// The end of the warm-up.
    pub(super) started: SystemTime,
    /// Duration of the measurement, including the wait for the last responses.
    pub(super) elapsed: Duration,
    /// The part of that time in which no response could arrive, because the first ones were on their way.
    pub(super) in_transit: Duration,
    pub(super) crews: Vec<Tally>,
    /// The latencies of the successful operations that count toward throughput.
    pub(super) all: Histogram<u64>,
    /// How long the requests had waited that were due but never sent.
    pub(super) unsent: Histogram<u64>,
    pub(super) intervals: Intervals,
    pub(super) by_operation: ByOperation,
    pub(super) timeline: Vec<SecondStats>,
    pub(super) faults: Faults,
    pub(super) lateness: Option<Histogram<u64>>,
    pub(super) sent_bytes: u64,
    pub(super) received_bytes: u64,
    /// CPU time of the generator during warm-up and measurement, as a fraction of one core.
    pub(super) generator_cores: f64,
    /// The time that requests spent in each server stage. Empty without `--server-stages`.
    pub(super) stages: Vec<(String, Stages)>,
}

impl Figures {
    pub(super) fn new(crews: usize) -> Self {
        Self {
            servers: Vec::new(),
            detours: Vec::new(),
            environment: Environment::default(),
            started: SystemTime::now(),
            elapsed: Duration::ZERO,
            in_transit: Duration::ZERO,
            crews: vec![Tally::default(); crews],
            all: histogram(),
            unsent: histogram(),
            intervals: Intervals::default(),
            by_operation: ByOperation::new(),
            timeline: Vec::new(),
            faults: Faults::default(),
            lateness: None,
            sent_bytes: 0,
            received_bytes: 0,
            generator_cores: 0.0,
            stages: Vec::new(),
        }
    }
}

/// Converts nanoseconds to microseconds.
pub(super) fn us(ns: u64) -> f64 {
    ns as f64 / 1e3
}

fn latency(histogram: &Histogram<u64>) -> Value {
    let at = |quantile| us(histogram.value_at_quantile(quantile));
    json!({
        "min": us(histogram.min()),
        "mean": (histogram.mean()).round() / 1e3,
        "p50": at(0.5),
        "p90": at(0.9),
        "p99": at(0.99),
        "p999": at(0.999),
        "p9999": at(0.9999),
        "max": us(histogram.max()),
    })
}

impl Outcome<'_> {
    pub(super) fn per_second(&self, count: u64) -> f64 {
        if self.figures.elapsed.is_zero() { 0.0 } else { count as f64 / self.figures.elapsed.as_secs_f64() }
    }

    /// The latencies of all operations that were due. Without the unsent ones, a stall at the end would hardly show.
    pub(super) fn with_unsent(&self) -> Histogram<u64> {
        let mut due = self.figures.all.clone();
        let weight = self.job.crews[0].operations_per_request.into();
        for step in self.figures.unsent.iter_recorded() {
            due.saturating_record_n(step.value_iterated_to(), step.count_at_value().saturating_mul(weight));
        }
        due
    }

    fn is_interrupted(&self) -> bool {
        self.figures.elapsed < self.job.args.duration
    }

    /// Why the fixed rate does not count as sustained. `None` if it does, or if the run has no fixed rate.
    pub(super) fn shortfall(&self) -> Option<&'static str> {
        let all_due = self.rate? * self.figures.elapsed.saturating_sub(self.figures.in_transit).as_secs_f64();
        let is_behind = |(crew, tally): (&Crew, &Tally)| {
            let due = all_due * crew.share;
            let answered = tally.answered as f64 / f64::from(crew.operations_per_request);
            // A backlog from the warm-up can remain although the answers keep pace.
            (due - answered).max(tally.unsent as f64) > due * SHORTFALL_MAX + 1.0
        };
        if self.figures.faults.count() > 0 {
            Some("there were failures")
        } else if self.is_interrupted() {
            Some("the run was interrupted")
        } else if self.figures.all.is_empty() {
            Some("nothing was answered")
        } else {
            let (crew, _) = self.job.crews.iter().zip(&self.figures.crews).find(|pair| is_behind(*pair))?;
            Some(match crew.role {
                _ if self.job.crews.len() == 1 => "the answers fell behind",
                Role::Requests | Role::Deletes => "the answers fell behind",
                Role::Watch => "the watches fell behind",
                Role::Lock | Role::Election => "the contenders fell behind",
                Role::Session | Role::Connect => "the short sessions fell behind",
            })
        }
    }

    /// How it has done, if there is a goal.
    pub(super) fn grade(&self) -> Option<Grade> {
        Some(match self.job.args.goal? {
            _ if self.shortfall().is_some() => Grade::Overloaded,
            goal if goal.is_met_by(&self.with_unsent()) => Grade::Met,
            _ => Grade::Missed,
        })
    }

    pub(super) fn goal_text(&self) -> Option<String> {
        let goal = self.job.args.goal?;
        let reached = format!("{} is {}", goal.percentile, time(goal.reached(&self.with_unsent())));
        Some(match (self.grade()?, self.shortfall()) {
            (_, Some(why)) => format!("the goal {goal} is missed, because {why}"),
            (Grade::Met, _) => format!("the goal {goal} is met, {reached}"),
            _ => format!("the goal {goal} is missed, {reached}"),
        })
    }

    /// The run's name, with its fixed rate.
    pub(super) fn title(&self) -> String {
        let name = self.job.label();
        self.rate.map_or_else(|| name.to_owned(), |asked| format!("{name} at {} /s", rate(asked)))
    }

    pub(super) fn to_hlog(&self) -> hlog::Run<'_> {
        let Figures { started, elapsed, ref intervals, ref unsent, .. } = self.figures;
        hlog::Run { title: self.title(), started, elapsed, intervals, unsent: unsent.len() }
    }

    /// What the reader must know to interpret the figures.
    pub(super) fn warnings(&self) -> Vec<String> {
        let detour = |why| format!("Some connections went to another server: {why}.");
        let mut warnings: Vec<_> = self.figures.detours.iter().map(detour).collect();
        if let Some((asked, why)) = self.rate.zip(self.shortfall()) {
            warnings.push(format!("The rate of {} /s was not sustained: {why}.", rate(asked)));
        }
        if !self.figures.unsent.is_empty() {
            let hint = if self.job.crews[0].role.pipelines() {
                " If the server is not busy, raise --outstanding."
            } else {
                ""
            };
            warnings.push(format!(
                "{} requests were due but never sent, so the latencies are lower bounds.{hint}",
                grouped(self.figures.unsent.len())
            ));
        }
        if self.figures.generator_cores >= BUSY * f64::from(self.job.args.threads) {
            warnings
                .push("The load generator was busy, and may be the limit: use more --threads or machines.".to_owned());
        }
        warnings
    }

    pub(super) fn to_json(&self) -> Value {
        let by_operation: serde_json::Map<String, Value> = self
            .figures
            .by_operation
            .iter()
            .map(|(op, histogram)| {
                let mut fields = latency(histogram);
                fields["operations"] = histogram.len().into();
                (op.name().to_owned(), fields)
            })
            .collect();
        let due = self.with_unsent();
        let percentiles: Vec<Value> = due
            .iter_quantiles(TICKS_PER_HALF)
            .scan(0, |count, step| {
                *count += step.count_since_last_iteration();
                Some(json!([step.quantile_iterated_to() * 100.0, us(step.value_iterated_to()), *count]))
            })
            .collect();
        let timeline: Vec<Value> = self
            .figures
            .timeline
            .iter()
            .map(|stats| json!([stats.second, stats.operations, stats.p50_us, stats.p99_us, stats.max_us]))
            .collect();
        let mut options = self.job.options_json();
        options["hosts"] = self.hosts.as_str().into();
        options["root"] = self.root.as_str().into();
        options["rate"] = self.rate.into();
        options["tls"] = self.is_tls.into();
        json!({
            "format": FORMAT,
            "name": self.job.label(),
            "workload": self.job.workload,
            "load": self.job.load,
            "round": self.round,
            "interrupted": self.is_interrupted(),
            "goal": self.job.args.goal.map(|goal| json!({
                "text": goal.to_string(),
                "met": self.grade() == Some(Grade::Met),
                "searched": matches!(self.job.schedule, Schedule::Search),
            })),
            "options": options,
            "servers": self.figures.servers,
            "environment": self.figures.environment,
            "started": self.figures.started.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs(),
            "seconds": self.figures.elapsed.as_secs_f64(),
            "operations": self.figures.all.len(),
            "per_second": self.per_second(self.figures.all.len()),
            "sustained": self.rate.map(|_| self.shortfall().is_none()),
            "warnings": self.warnings(),
            "bytes_per_second": {
                "sent": self.per_second(self.figures.sent_bytes),
                "received": self.per_second(self.figures.received_bytes),
            },
            "errors": self.figures.faults.errors_by_name(),
            "wrong": self.figures.faults.wrong,
            "examples": self.figures.faults.examples,
            "unsent": self.figures.unsent.len(),
            "latency_us": latency(&due),
            "by_operation": by_operation,
            "percentiles": percentiles,
            "timeline": timeline,
            "lateness_us": self.figures.lateness.as_ref().map(latency),
            "generator_cores": self.figures.generator_cores,
            "server_stages": stages::to_json(&self.figures.stages),
        })
    }

    pub(super) fn to_table(&self) -> String {
        let mut text = String::new();
        let out = &mut text;
        let _ = writeln!(
            out,
            "{}: {} operations in {:.2} s, {} /s   ({} values; {} sent, {} received; this tool used {:.2} of a core)",
            self.job.label(),
            grouped(self.figures.all.len()),
            self.figures.elapsed.as_secs_f64(),
            rate(self.per_second(self.figures.all.len())),
            self.job.kinds(),
            bytes(self.per_second(self.figures.sent_bytes)),
            bytes(self.per_second(self.figures.received_bytes)),
            self.figures.generator_cores,
        );
        let _ = writeln!(
            out,
            "\n{:<10}{:>13}{:>11}{:>10}{:>10}{:>10}{:>10}{:>10}{:>10}{:>10}",
            "latency", "operations", "/s", "mean", "p50", "p90", "p99", "p99.9", "p99.99", "max"
        );
        for (op, histogram) in &self.figures.by_operation {
            self.row(out, op.name(), histogram, true);
        }
        if self.job.load.tasks().count() > 1 || self.job.load.weight(Task::Ephemeral) > 0.0 {
            self.row(out, "all", &self.figures.all, true);
        }
        if !self.figures.unsent.is_empty() {
            self.row(out, "+ unsent", &self.with_unsent(), false);
        }
        if let Some(lateness) = &self.figures.lateness {
            let (p99, max) = (lateness.value_at_quantile(0.99), lateness.max());
            let _ = writeln!(
                out,
                "\nSend delay after the due time: {} at p99, {} at most (included in the latencies).",
                time(p99),
                time(max)
            );
        }
        out.push_str(&stages::to_table(&self.figures.stages));
        for warning in self.warnings() {
            let _ = writeln!(out, "\n{warning}");
        }
        if let Some(text) = self.goal_text() {
            let _ = writeln!(out, "\nResult: {text}.");
        }
        if self.figures.faults.count() > 0 {
            let _ = writeln!(out, "\nFAILURES:");
            for (name, count) in self.figures.faults.errors_by_name() {
                let _ = writeln!(out, "  {count:>12}  {name}");
            }
            if self.figures.faults.wrong > 0 {
                let _ = writeln!(out, "  {:>12}  wrong answers", self.figures.faults.wrong);
            }
            for example in &self.figures.faults.examples {
                let _ = writeln!(out, "                e.g. {example}");
            }
        }
        text
    }

    fn row(&self, out: &mut String, name: &str, histogram: &Histogram<u64>, is_counted: bool) {
        let counted = |text| if is_counted { text } else { "-".to_owned() };
        let at = |quantile| time(histogram.value_at_quantile(quantile));
        let _ = writeln!(
            out,
            "{:<10}{:>13}{:>11}{:>10}{:>10}{:>10}{:>10}{:>10}{:>10}{:>10}",
            name,
            counted(grouped(histogram.len())),
            counted(rate(self.per_second(histogram.len()))),
            time(histogram.mean() as u64),
            at(0.5),
            at(0.9),
            at(0.99),
            at(0.999),
            at(0.9999),
            time(histogram.max()),
        );
    }

    /// Writes the latency percentiles to `PREFIX.hgrm`. If the run had several operation types, also writes
    /// `PREFIX-OPERATION.hgrm` for each.
    pub(super) fn write_percentiles(&self, prefix: &Path) -> io::Result<()> {
        let with = |end: &str| {
            let mut name = prefix.as_os_str().to_owned();
            name.push(end);
            PathBuf::from(name)
        };
        fs::write(with(".hgrm"), percentile_file(&self.figures.all))?;
        if self.figures.by_operation.len() > 1 {
            for (op, histogram) in &self.figures.by_operation {
                fs::write(with(&format!("-{}.hgrm", op.name())), percentile_file(histogram))?;
            }
        }
        Ok(())
    }
}

/// A histogram as HdrHistogram's tools print it, in microseconds.
fn percentile_file(histogram: &Histogram<u64>) -> String {
    let mut text = format!("{:>12} {:>14} {:>10} {:>14}\n\n", "Value", "Percentile", "TotalCount", "1/(1-Percentile)");
    let mut count = 0;
    for step in histogram.iter_quantiles(TICKS_PER_HALF) {
        count += step.count_since_last_iteration();
        let (value, quantile) = (us(step.value_iterated_to()), step.quantile_iterated_to());
        let _ = if quantile < 1.0 {
            writeln!(text, "{value:12.3} {quantile:2.12} {count:10} {:14.2}", 1.0 / (1.0 - quantile))
        } else {
            writeln!(text, "{value:12.3} {quantile:2.12} {count:10}")
        };
    }
    let _ = writeln!(
        text,
        "#[Mean    = {:12.3}, StdDeviation   = {:12.3}]",
        histogram.mean() / 1e3,
        histogram.stdev() / 1e3
    );
    let _ = writeln!(text, "#[Max     = {:12.3}, Total count    = {:12}]", us(histogram.max()), histogram.len());
    let _ = writeln!(text, "#[Buckets = {:12}, SubBuckets     = {:12}]", histogram.buckets(), 2048);
    text
}

/// Formats nanoseconds in a suitable unit.
pub(super) fn time(ns: u64) -> String {
    let (value, unit) = match ns {
        0..1_000_000 => (ns as f64 / 1e3, "us"),
        1_000_000..1_000_000_000 => (ns as f64 / 1e6, "ms"),
        _ => (ns as f64 / 1e9, "s"),
    };
    let digits = match value {
        ..10.0 => 2,
        ..100.0 => 1,
        _ => 0,
    };
    format!("{value:.digits$} {unit}")
}

/// Formats a rate. A low one keeps its fraction.
pub(super) fn rate(per_second: f64) -> String {
    if per_second < 10.0 {
        ((per_second * 100.0).round() / 100.0).to_string()
    } else {
        grouped(per_second.round() as u64)
    }
}

fn bytes(per_second: f64) -> String {
    format!("{}/s", size(per_second))
}

#[cfg(test)]
mod tests {
    use clap::{Args, Command, FromArgMatches};

    use super::super::args::LoadArgs;
    use super::super::op::Op;
    use super::*;

    fn outcome() -> Outcome<'static> {
        outcome_of("get")
    }

    /// A run of two seconds with 500 operations per second.
    fn outcome_of(words: &str) -> Outcome<'static> {
        let line = format!("bench --duration 2s {words}");
        let matches = LoadArgs::augment_args(Command::new("bench")).get_matches_from(line.split(' '));
        let job = Box::leak(Box::new(Job::new(&LoadArgs::from_arg_matches(&matches).unwrap()).unwrap()));
        let mut all = histogram();
        (1..=1000).for_each(|value| all.record(value * 1000).expect("value is within bounds"));
        let figures = Figures {
            elapsed: Duration::from_secs(2),
            crews: vec![Tally { answered: 1000, unsent: 0 }],
            by_operation: ByOperation::from([(Op::Get, all.clone())]),
            all,
            timeline: vec![SecondStats { second: 0, operations: 500, p50_us: 1.0, p99_us: 2.0, max_us: 3.0 }],
            sent_bytes: 2000,
            received_bytes: 4000,
            ..Figures::new(1)
        };
        let rate = job.args.rates.first().copied();
        Outcome { job, hosts: "a:1".to_owned(), root: "/bench".to_owned(), is_tls: false, rate, round: 0, figures }
    }

    #[test]
    fn json_contains_all_results() {
        let value = outcome().to_json();
        assert_eq!(value["format"], FORMAT);
        assert_eq!(value["per_second"], 500.0);
        assert_eq!(value["bytes_per_second"], json!({ "sent": 1000.0, "received": 2000.0 }));
        let p50 = value["latency_us"]["p50"].as_f64().expect("a number");
        assert!((499.0..502.0).contains(&p50), "{p50}");
        assert_eq!(value["by_operation"]["get"]["operations"], 1000);
        let percentiles = value["percentiles"].as_array().expect("an array");
        let last = percentiles.last().expect("at least one percentile");
        assert_eq!((last[0].as_f64(), last[2].as_u64()), (Some(100.0), Some(1000)));
        assert!(percentiles.windows(2).all(|two| two[0][1].as_f64() <= two[1][1].as_f64()));
        assert_eq!(value["timeline"], json!([[0, 500, 1.0, 2.0, 3.0]]));
    }

    #[test]
    fn percentile_file_uses_the_hdrhistogram_format() {
        let text = percentile_file(&outcome().figures.all);
        let rows: Vec<Vec<f64>> = text
            .lines()
            .skip(2)
            .filter(|line| !line.starts_with('#'))
            .map(|line| line.split_whitespace().map(|word| word.parse().expect("a number")).collect())
            .collect();
        assert_eq!((rows[0][1], rows[0].len()), (0.0, 4));
        let last = rows.last().expect("at least one percentile");
        assert_eq!((last[1], last[2], last.len()), (1.0, 1000.0, 3));
        assert!(text.contains("#[Max     =     1000.447, Total count    =         1000]"), "{text}");
    }

    #[test]
    fn a_rate_is_sustained_only_by_a_whole_run_that_keeps_pace_without_failures() {
        assert_eq!(outcome_of("get --rate 505").shortfall(), None);
        assert!(outcome_of("get --rate 520").shortfall().is_some(), "all requests were sent, but answered late");
        assert_eq!(outcome_of("watch --watchers 50 --rate 10").shortfall(), None);
        assert!(outcome_of("watch --watchers 50 --rate 20").shortfall().is_some(), "events are not writes");
        let changes: [fn(&mut Outcome<'_>); 3] = [
            |run| run.figures.faults.wrong = 1,
            |run| run.figures.elapsed /= 2,
            |run| run.figures.crews[0].unsent = 100,
        ];
        for change in changes {
            let mut run = outcome_of("get --rate 500");
            change(&mut run);
            assert!(run.to_table().contains("not sustained"));
        }
    }

    #[test]
    fn a_busy_generator_is_reported() {
        let warnings = |words| {
            let mut run = outcome_of(words);
            run.figures.generator_cores = 0.95;
            run.warnings().len()
        };
        assert_eq!((warnings("get"), warnings("get --threads 2")), (1, 0));
    }

    #[test]
    fn table_shows_failures() {
        let mut outcome = outcome();
        assert!(!outcome.to_table().contains("FAILURES"));
        outcome.figures.faults.wrong = 3;
        outcome.figures.faults.examples.push("get: not its data".to_owned());
        outcome.figures.unsent.saturating_record_n(1, 7);
        let table = outcome.to_table();
        assert!(table.contains("3  wrong answers") && table.contains("e.g. get: not its data"), "{table}");
        assert!(table.contains("7 requests were due but never sent"), "{table}");
    }

    #[test]
    fn numbers_are_formatted_for_readability() {
        assert_eq!((grouped(1), grouped(999), grouped(1_234_567)), ("1".into(), "999".into(), "1,234,567".into()));
        assert_eq!(
            (time(1_500), time(25_000_000), time(3_100_000_000)),
            ("1.50 us".into(), "25.0 ms".into(), "3.10 s".into())
        );
        assert_eq!((bytes(10.0), bytes(2.5e9)), ("10.0 B/s".into(), "2.5 GB/s".into()));
    }
}
