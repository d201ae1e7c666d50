//! Sums up runs at several rates: latency against throughput, and the highest sustained rate.

use super::goal::Grade;
use super::job::Schedule;
use super::outcome::{Outcome, rate, time};
use crate::common::columns::aligned;

/// The length by which a bar grows for a tenfold latency.
const DECADE_WIDTH: f64 = 6.0;

/// The latency of the shortest bar, in nanoseconds.
const SHORTEST: f64 = 10_000.0;

pub(super) fn to_text(runs: &[Outcome<'_>]) -> String {
    let header = ["rate", "operations/s", "sustained", "p50", "p99", "p99.9", "p99, logarithmic"];
    let mut rows = vec![header.map(str::to_owned).to_vec()];
    let mut shown: Vec<_> = runs.iter().collect();
    if matches!(runs[0].job.schedule, Schedule::Search) {
        shown.sort_by(|a, b| a.rate.partial_cmp(&b.rate).expect("rates are numbers"));
    }
    rows.extend(shown.into_iter().map(row));
    format!("\nLatency against throughput\n{}\n\n{}\n", aligned(&rows).join("\n"), verdict(runs))
}

fn verdict(runs: &[Outcome<'_>]) -> String {
    let job = runs[0].job;
    let passes = |run: &&Outcome<'_>| run.shortfall().is_none() && run.grade() != Some(Grade::Missed);
    let Some(highest) = runs.iter().filter(passes).filter_map(|run| run.rate).reduce(f64::max) else {
        return match job.args.goal {
            Some(goal) => format!("No rate has met the goal {goal}."),
            None => "No rate was sustained. Try lower rates.".to_owned(),
        };
    };
    let mut text = match job.args.goal {
        Some(goal) => format!("Highest rate that meets {goal}: {} /s.", rate(highest)),
        None => format!("Highest sustained rate: {} /s.", rate(highest)),
    };
    if let Some(own) = job.load.rate {
        text += &format!(" That is {} times the load's rate.", rate(highest / own));
    }
    let is_higher = |run: &&Outcome<'_>| run.rate > Some(highest);
    match runs.iter().filter(is_higher).min_by(|a, b| a.rate.partial_cmp(&b.rate).expect("rates are numbers")) {
        None => text + " Try higher rates to find the limit.",
        // A search shows no table for each rate, so nothing else says what has stopped it.
        Some(next) if matches!(job.schedule, Schedule::Search) => [vec![text], next.warnings()].concat().join("\n"),
        Some(_) => text,
    }
}

fn row(run: &Outcome<'_>) -> Vec<String> {
    let latencies = run.with_unsent();
    let at = |quantile| if latencies.is_empty() { "-".to_owned() } else { time(latencies.value_at_quantile(quantile)) };
    let decades = (latencies.value_at_quantile(0.99) as f64 / SHORTEST).log10();
    vec![
        run.rate.map(rate).unwrap_or_default(),
        rate(run.per_second(run.figures.all.len())),
        if run.shortfall().is_none() { "yes" } else { "no" }.to_owned(),
        at(0.5),
        at(0.99),
        at(0.999),
        "#".repeat((decades * DECADE_WIDTH).ceil() as usize),
    ]
}
