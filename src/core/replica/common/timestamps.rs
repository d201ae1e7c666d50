//! The times at which the requests or records of a batch arrived, for latency measurements.

use std::time::Duration;

use crate::time::Instant;

/// Run-length encoded timestamps. Many of them are equal, because the clock is read only once per event loop turn.
#[derive(Clone, Debug, Default)]
pub(crate) struct Timestamps(Vec<(Instant, u64)>);

impl Timestamps {
    pub(super) fn note(&mut self, at: Instant) {
        match self.0.last_mut() {
            Some((last, count)) if *last == at => *count += 1,
            _ => self.0.push((at, 1)),
        }
    }

    /// Returns an `(age, count)` pair for each distinct arrival time. `age` is the time from the arrival until `now`.
    /// `count` is the number of requests or records that arrived at that time.
    pub(super) fn ages(&self, now: Instant) -> impl Iterator<Item = (Duration, u64)> {
        self.0.iter().map(move |(at, count)| (now.since(*at), *count))
    }

    pub(crate) fn count(&self) -> u64 {
        self.0.iter().map(|(_, count)| count).sum()
    }
}
