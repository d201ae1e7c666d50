//! The load generator's progress line, and the per-second statistics that it shows.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

use super::hlog::Intervals;
use super::op::Op;
use super::outcome::{SecondStats, time, us};
use super::record::{Latencies, Second, histogram};
use crate::common::columns::grouped;

/// Interval between progress lines when standard error is not a terminal.
const LOG_PERIOD: Duration = Duration::from_secs(10);

/// Shows progress on standard error: one updating line on a terminal, periodic lines otherwise.
#[derive(Debug)]
pub(super) struct Screen {
    is_quiet: bool,
    is_terminal: bool,
    printed_at: Instant,
    width: usize,
}

impl Screen {
    pub(super) fn new(is_quiet: bool) -> Self {
        Self { is_quiet, is_terminal: io::stderr().is_terminal(), printed_at: Instant::now(), width: 0 }
    }

    /// Updates the progress line.
    pub(super) fn show(&mut self, line: &str) {
        if self.is_quiet {
            return;
        }
        let mut stderr = io::stderr().lock();
        // Progress output is optional, so ignore write errors.
        let _ = if self.is_terminal {
            let pad = self.width.saturating_sub(line.chars().count());
            self.width = line.chars().count();
            write!(stderr, "\r{line}{:pad$}", "").and_then(|()| stderr.flush())
        } else if self.printed_at.elapsed() >= LOG_PERIOD {
            self.printed_at = Instant::now();
            writeln!(stderr, "{line}")
        } else {
            Ok(())
        };
    }

    /// Erases the progress line.
    pub(super) fn clear(&mut self) {
        if self.is_terminal && self.width > 0 {
            eprint!("\r{:width$}\r", "", width = self.width);
            self.width = 0;
        }
    }

    /// Prints a line that progress updates do not overwrite. Prints nothing in quiet mode.
    pub(super) fn print_line(&mut self, line: &str) {
        self.clear();
        if !self.is_quiet {
            eprintln!("{line}");
        }
    }
}

/// Displays the progress as "`done` of `total`". Returns when the channel `over` receives a message or disconnects.
pub(super) fn count(screen: &mut Screen, what: &str, done: &AtomicU64, total: u64, over: &Receiver<()>) {
    while over.recv_timeout(Duration::from_millis(500)) == Err(RecvTimeoutError::Timeout) {
        screen.show(&format!("{what}: {} of {}", grouped(done.load(Ordering::Relaxed)), grouped(total)));
    }
    screen.clear();
}

/// The reports for a second that some threads have yet to finish.
#[derive(Debug, Default)]
struct OpenSecond {
    finished_threads: usize,
    latencies: Vec<Latencies>,
}

/// Per-second statistics, merged from all threads.
#[derive(Debug)]
pub(super) struct Timeline {
    threads: usize,
    open: BTreeMap<u64, OpenSecond>,
    finished: Vec<SecondStats>,
    /// Only kept for `--hlog`.
    intervals: Option<Intervals>,
}

impl Timeline {
    pub(super) fn new(threads: usize, keeps_intervals: bool) -> Self {
        Self {
            threads,
            open: BTreeMap::new(),
            finished: Vec::new(),
            intervals: keeps_intervals.then(Intervals::default),
        }
    }

    /// Collects the threads' results for each second of the run and displays them, until all threads have finished.
    pub(super) fn follow(&mut self, screen: &mut Screen, label: &str, duration: Duration, seconds: &Receiver<Second>) {
        let mut errors = BTreeMap::new();
        while let Ok(second) = seconds.recv() {
            let number = second.number;
            if second.is_whole {
                *errors.entry(number).or_insert(0) += second.errors;
            }
            if let Some(stats) = self.add(second) {
                let errors = errors.remove(&number).unwrap_or(0);
                let faults = if errors > 0 { format!("   {} ERRORS", grouped(errors)) } else { String::new() };
                screen.show(&format!(
                    "{label}: {:>3} of {} s   {:>11} /s   p50 {:>8}   p99 {:>8}   max {:>8}{faults}",
                    number + 1,
                    duration.as_secs_f64(),
                    grouped(stats.operations),
                    time((stats.p50_us * 1e3) as u64),
                    time((stats.p99_us * 1e3) as u64),
                    time((stats.max_us * 1e3) as u64),
                ));
            }
        }
        screen.clear();
    }

    /// Adds one thread's latencies for one second of the run. Returns the combined statistics of that second once every
    /// thread has finished reporting it.
    fn add(&mut self, second: Second) -> Option<SecondStats> {
        let open = self.open.entry(second.number).or_default();
        open.finished_threads += usize::from(second.is_whole);
        open.latencies.extend(second.latencies);
        if open.finished_threads < self.threads {
            return None;
        }
        let open = self.open.remove(&second.number).expect("the entry was inserted above");
        Some(self.close(second.number, &open.latencies))
    }

    fn close(&mut self, second: u64, latencies: &[Latencies]) -> SecondStats {
        let merged = |is_wanted: &dyn Fn(&Latencies) -> bool| {
            let mut merged = histogram();
            let values =
                latencies.iter().filter(|latencies| is_wanted(latencies)).flat_map(|latencies| &latencies.values);
            values.for_each(|&(value, count)| merged.saturating_record_n(value, count));
            merged
        };
        let all = merged(&|latencies| latencies.is_headline);
        if let Some(intervals) = &mut self.intervals {
            intervals.insert(second, None, &all);
            for op in Op::ALL.into_iter().filter(|op| latencies.iter().any(|latencies| latencies.op == *op)) {
                intervals.insert(second, Some(op), &merged(&|latencies| latencies.op == op));
            }
        }
        let stats = summarize(second, &all);
        self.finished.push(stats);
        stats
    }

    /// Returns one `SecondStats` for each of the first `seconds`, and all intervals. Seconds without responses are included.
    pub(super) fn finish(mut self, seconds: u64) -> (Vec<SecondStats>, Intervals) {
        for (number, open) in std::mem::take(&mut self.open) {
            self.close(number, &open.latencies);
        }
        let found: BTreeMap<u64, SecondStats> = self.finished.iter().map(|stats| (stats.second, *stats)).collect();
        let none = |second| SecondStats { second, operations: 0, p50_us: 0.0, p99_us: 0.0, max_us: 0.0 };
        let stats = (0..seconds).map(|second| found.get(&second).copied().unwrap_or_else(|| none(second)));
        (stats.collect(), self.intervals.unwrap_or_default())
    }
}

fn summarize(second: u64, values: &Histogram<u64>) -> SecondStats {
    SecondStats {
        second,
        operations: values.len(),
        p50_us: us(values.value_at_quantile(0.5)),
        p99_us: us(values.value_at_quantile(0.99)),
        max_us: us(values.max()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_make_one_timeline_without_gaps() {
        let mut timeline = Timeline::new(2, false);
        let of = |op, value| Latencies { op, is_headline: op == Op::Get, values: vec![(value, 10)] };
        let second = |number, value| Second {
            number,
            is_whole: true,
            latencies: vec![of(Op::Get, value), of(Op::Set, 9)],
            errors: 0,
        };
        assert!(timeline.add(second(0, 1000)).is_none());
        let both = timeline.add(second(0, 2000)).expect("both threads have reported");
        assert_eq!((both.operations, both.p50_us, both.max_us), (20, 1.0, 2.0));
        // A run can consist of several measurements. Here one measurement ends partway through second number 2, and the
        // next measurement covers the rest of that second.
        let part = Second { is_whole: false, ..second(2, 1000) };
        assert!(timeline.add(part.clone()).is_none() && timeline.add(part).is_none());
        timeline.add(second(2, 1000));
        let (finished, _) = timeline.finish(4);
        let seen: Vec<_> = finished.iter().map(|stats| (stats.second, stats.operations)).collect();
        assert_eq!(seen, [(0, 20), (1, 0), (2, 30), (3, 0)]);
    }
}
