//! How long each thread of the request path has worked: its CPU time, without the time in which it has [polled](spin).
//!
//! Each thread measures itself at its ticks, so the requests pay nothing for it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use zoo_core::shard::TRAFFIC_SPAN_MAX;
use zoo_core::time::Instant;

use crate::os::executor::spin;
use crate::os::process;

/// The shortest time between two samples that are kept.
const PERIOD: Duration = Duration::from_millis(200);

/// A thread of the request path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Thread {
    Replica,
    Log,
    Shard(u8),
}

#[derive(Clone, Copy, Debug)]
struct Sample {
    at: Instant,
    busy: Duration,
}

/// The work of one thread.
#[derive(Clone, Debug, PartialEq)]
pub struct BusyTime {
    /// `replica`, `log`, `shard-N`, or `replica+shard-0` if those two share a thread.
    pub thread: String,
    /// The time since the thread has started.
    pub total: Duration,
    /// The part of the recent time, from 0 to 1. `None` until the thread has been measured twice.
    pub share: Option<f64>,
}

/// The samples of all threads, oldest first.
#[derive(Debug, Default)]
pub(crate) struct BusyTimes {
    replica_joins_shard: bool,
    samples: Mutex<BTreeMap<Thread, VecDeque<Sample>>>,
}

impl BusyTimes {
    pub(crate) fn new(replica_joins_shard: bool) -> Self {
        Self { replica_joins_shard, ..Self::default() }
    }

    /// Measures the calling thread.
    pub(crate) fn note(&self, thread: Thread, now: Instant) {
        let is_measured_as_shard = thread == Thread::Replica && self.replica_joins_shard;
        if !is_measured_as_shard {
            self.add(thread, Sample { at: now, busy: process::thread_cpu_time().saturating_sub(spin::time_spent()) });
        }
    }

    fn add(&self, thread: Thread, Sample { at, busy }: Sample) {
        let mut all = self.lock();
        let samples = all.entry(thread).or_default();
        let last = samples.back().copied();
        if last.is_none_or(|last| at.since(last.at) >= PERIOD) {
            // Polling is timed by the wall clock, which also runs while the thread is preempted.
            samples.push_back(Sample { at, busy: last.map_or(busy, |last| last.busy.max(busy)) });
            while samples.get(1).is_some_and(|second| at.since(second.at) >= TRAFFIC_SPAN_MAX) {
                samples.pop_front();
            }
        }
    }

    /// The work of each thread. The shares cover about the last `span` of time.
    pub(crate) fn report(&self, span: Duration) -> Vec<BusyTime> {
        let of_thread = |(thread, samples): (&Thread, &VecDeque<Sample>)| {
            let last = samples.back()?;
            let first = samples.iter().rfind(|sample| last.at.since(sample.at) >= span).or_else(|| samples.front())?;
            let covered = last.at.since(first.at);
            let share = (!covered.is_zero()).then(|| (last.busy - first.busy).div_duration_f64(covered).min(1.0));
            Some(BusyTime { thread: self.name(*thread), total: last.busy, share })
        };
        self.lock().iter().filter_map(of_thread).collect()
    }

    fn name(&self, thread: Thread) -> String {
        match thread {
            Thread::Replica => "replica".to_owned(),
            Thread::Log => "log".to_owned(),
            Thread::Shard(0) if self.replica_joins_shard => "replica+shard-0".to_owned(),
            Thread::Shard(number) => format!("shard-{number}"),
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Thread, VecDeque<Sample>>> {
        self.samples.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_covers_the_span_and_a_total_never_falls() {
        let times = BusyTimes::new(true);
        let add = |seconds: u64, busy_ms| {
            times.add(
                Thread::Shard(0),
                Sample { at: Instant(seconds * 1_000_000), busy: Duration::from_millis(busy_ms) },
            );
        };
        let report = |seconds| times.report(Duration::from_secs(seconds)).remove(0);
        add(0, 0);
        assert_eq!(report(10), BusyTime { thread: "replica+shard-0".into(), total: Duration::ZERO, share: None });
        (1..=100).for_each(|second| add(second, 750 * second.saturating_sub(90)));
        assert_eq!([1, 10, 30, 60].map(|seconds| report(seconds).share), [0.75, 0.75, 0.25, 0.125].map(Some));
        assert_eq!(times.lock()[&Thread::Shard(0)].len(), 61);
        add(101, 7_000);
        assert_eq!((report(1).total, report(1).share), (Duration::from_millis(7_500), Some(0.0)));
    }
}
