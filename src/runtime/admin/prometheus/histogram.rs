//! Converts latencies to Prometheus's histograms, in seconds.
//!
//! The server records latencies in its own fine buckets, each less than 1% wide. The conversion adds the whole count of
//! a fine bucket to one Prometheus bucket: the one that contains the fine bucket's midpoint.

use zoo_core::latency;

/// The upper bounds of the classic histogram's buckets, in seconds. All servers use the same bounds, so that a query
/// can add up the bucket counts of several servers.
const CLASSIC_BOUNDS: [f64; 19] = [
    0.000_01, 0.000_025, 0.000_05, 0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25,
    0.5, 1.0, 2.5, 5.0, 10.0,
];

/// The resolution of native histograms: 2^3 buckets for each power of two, so each is 9% wider than the one before.
pub(super) const SCHEMA: i32 = 3;

/// The clock's resolution, in seconds. A native histogram counts shorter durations in its zero bucket.
pub(super) const ZERO_THRESHOLD: f64 = 1e-6;

/// One series of latencies, as a classic and as a native histogram.
#[derive(Debug)]
pub(super) struct Histogram {
    pub(super) count: u64,
    pub(super) sum: f64,
    /// The buckets of the classic histogram, without `+Inf`. Each pair is an upper bound and the number of values that
    /// do not exceed that bound.
    pub(super) classic: [(f64, u64); CLASSIC_BOUNDS.len()],
    /// The number of values below [`ZERO_THRESHOLD`].
    pub(super) zero_count: u64,
    /// The non-empty native buckets with their counts, in ascending order. Bucket `i` ends at 2^(i / 2^[`SCHEMA`]).
    pub(super) native: Vec<(i32, u64)>,
}

impl Histogram {
    pub(super) fn of(latencies: &latency::Histogram) -> Self {
        let mut histogram = Self {
            count: latencies.tally().count,
            sum: latencies.tally().sum as f64 / 1e6,
            classic: CLASSIC_BOUNDS.map(|bound| (bound, 0)),
            zero_count: 0,
            native: Vec::new(),
        };
        for (us, count) in latencies.buckets() {
            // Record each time as the midpoint of its bucket, in seconds. Times were rounded down to whole
            // microseconds, so the bucket's true upper bound is `us.end() + 1`.
            histogram.add((us.start() + us.end() + 1) as f64 / 2e6, count);
        }
        histogram
    }

    /// Records `count` samples that each have the latency `seconds`. The caller must add latencies in ascending order.
    fn add(&mut self, seconds: f64, count: u64) {
        self.classic.iter_mut().filter(|(bound, _)| seconds <= *bound).for_each(|(_, total)| *total += count);
        if seconds < ZERO_THRESHOLD {
            self.zero_count += count;
            return;
        }
        let index = (seconds.log2() * f64::from(1 << SCHEMA)).ceil() as i32;
        match self.native.last_mut() {
            Some((last, total)) if *last == index => *total += count,
            _ => self.native.push((index, count)),
        }
    }
}
