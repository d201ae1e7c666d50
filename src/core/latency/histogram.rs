//! Histograms with exact count, sum, minimum and maximum. Quantiles come from HDR buckets.

use std::ops::RangeInclusive;
use std::time::Duration;

use hdrhistogram::Histogram as Buckets;

/// One minute in microseconds. In quantiles, a longer latency counts as this value.
pub const LATENCY_US_MAX: u64 = 60_000_000;

/// Count, sum, minimum and maximum of a series of values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tally {
    /// The number of values.
    pub count: u64,
    /// Their sum, which saturates instead of wrapping.
    pub sum: u64,
    min: u64,
    max: u64,
}

impl Default for Tally {
    fn default() -> Self {
        Self { count: 0, sum: 0, min: u64::MAX, max: 0 }
    }
}

impl Tally {
    /// Adds a value.
    pub fn record(&mut self, value: u64) {
        self.record_n(value, 1);
    }

    /// Adds `count` samples that all have the given `value`.
    #[inline]
    pub fn record_n(&mut self, value: u64, count: u64) {
        if count == 0 {
            return;
        }
        self.count += count;
        self.sum = self.sum.saturating_add(value.saturating_mul(count));
        self.min = self.min.min(value);
        self.max = self.max.max(value);
    }

    /// Adds the values of `other`.
    pub fn merge(&mut self, other: &Self) {
        self.count += other.count;
        self.sum = self.sum.saturating_add(other.sum);
        self.min = self.min.min(other.min);
        self.max = self.max.max(other.max);
    }

    /// The minimum, or 0 if empty.
    pub fn min(&self) -> u64 {
        if self.count == 0 { 0 } else { self.min }
    }

    /// The maximum, or 0 if empty.
    pub fn max(&self) -> u64 {
        self.max
    }
}

/// A histogram of latencies in microseconds, in a fixed amount of memory. The `latency` module documentation gives its
/// size and precision.
#[derive(Clone, Debug)]
pub struct Histogram {
    tally: Tally,
    buckets: Buckets<u64>,
}

impl Default for Histogram {
    fn default() -> Self {
        let buckets = Buckets::new_with_bounds(1, LATENCY_US_MAX, 2).expect("bounds that are far enough apart");
        Self { tally: Tally::default(), buckets }
    }
}

impl Histogram {
    /// Records the same latency for `count` requests.
    pub fn record_n(&mut self, took: Duration, count: u64) {
        self.record_us(took.as_micros() as u64, count);
    }

    /// Like `record_n`, with the latency in microseconds.
    pub fn record_us(&mut self, us: u64, count: u64) {
        self.tally.record_n(us, count);
        self.buckets.saturating_record_n(us, count);
    }

    /// Adds the values of `other`.
    pub fn merge(&mut self, other: &Self) {
        self.tally.merge(&other.tally);
        self.buckets.add(&other.buckets).expect("histograms of equal bounds");
    }

    /// Returns a histogram of the values added since `earlier`, which is an older copy of `self`. The result's minimum
    /// and maximum are only as exact as the buckets. If `self` has been reset in the meantime, the function returns a
    /// copy of `self`.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        let mut buckets = self.buckets.clone();
        if self.tally.sum < earlier.tally.sum || buckets.subtract(&earlier.buckets).is_err() {
            return self.clone();
        }
        let (count, sum) = (buckets.len(), self.tally.sum - earlier.tally.sum);
        let min = if count == 0 { u64::MAX } else { buckets.min() };
        Self { tally: Tally { count, sum, min, max: buckets.max().min(self.tally.max) }, buckets }
    }

    /// Forgets all values.
    pub fn reset(&mut self) {
        self.tally = Tally::default();
        self.buckets.reset();
    }

    /// Count, sum, minimum and maximum, in microseconds.
    pub fn tally(&self) -> &Tally {
        &self.tally
    }

    /// The latency at `quantile` (0 to 1) in microseconds, or 0 if the histogram is empty. The result is approximate,
    /// except that quantile 1 returns the exact maximum.
    pub fn quantile(&self, quantile: f64) -> u64 {
        // The result is a bucket's upper bound, which may exceed every recorded value. Cap it at the maximum.
        self.buckets.value_at_quantile(quantile).min(self.tally.max)
    }

    /// Iterates over the non-empty buckets in ascending order. Each item is a bucket's range of latencies, in
    /// microseconds, and its count.
    pub fn buckets(&self) -> impl Iterator<Item = (RangeInclusive<u64>, u64)> {
        self.buckets.iter_recorded().map(|bucket| {
            let last = bucket.value_iterated_to();
            (self.buckets.lowest_equivalent(last)..=last, bucket.count_at_value())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_of_many_values_are_within_one_percent() {
        let mut histogram = Histogram::default();
        // The values span five orders of magnitude. Each value equals its rank, so the exact quantiles are known.
        for us in 1..=1_000_000 {
            histogram.record_us(us, 1);
        }
        for (quantile, exact) in [(0.5, 500_000_f64), (0.99, 990_000.0), (0.999, 999_000.0), (0.000_1, 100.0)] {
            let reported = histogram.quantile(quantile) as f64;
            assert!((reported / exact - 1.0).abs() <= 0.01, "{quantile}: {reported}, not {exact}");
        }
        assert_eq!(histogram.quantile(1.0), 1_000_000);
        let tally = histogram.tally();
        assert_eq!((tally.count, tally.min(), tally.max()), (1_000_000, 1, 1_000_000));
        assert_eq!(tally.sum, 1_000_000 * 1_000_001 / 2);
    }

    #[test]
    fn record_n_equals_recording_the_value_n_times() {
        let (mut together, mut singly) = (Histogram::default(), Histogram::default());
        for (us, count) in [(0, 3), (7, 90), (1_000, 6), (50_000, 1)] {
            together.record_n(Duration::from_micros(us), count);
            (0..count).for_each(|_| singly.record_us(us, 1));
        }
        together.record_us(9, 0);
        assert_eq!(together.tally(), singly.tally());
        for quantile in [0.0, 0.02, 0.03, 0.5, 0.93, 0.99, 0.999, 1.0] {
            assert_eq!(together.quantile(quantile), singly.quantile(quantile), "{quantile}");
        }
        assert_eq!(together.quantile(0.03), 0);
        assert_eq!(together.quantile(0.5), 7);
        assert_eq!(together.quantile(0.999), 50_000, "a quantile never exceeds the maximum");
    }

    #[test]
    fn excessive_latencies_go_to_the_last_bucket_and_memory_stays_bounded() {
        let mut histogram = Histogram::default();
        let buckets = histogram.buckets.len();
        let hour_us = 3_600_000_000;
        histogram.record_us(hour_us, 2);
        histogram.record_us(u64::MAX, 1);
        assert_eq!(histogram.tally().count, 3);
        assert_eq!(histogram.tally().max(), u64::MAX);
        assert!(histogram.quantile(0.5) >= LATENCY_US_MAX, "{}", histogram.quantile(0.5));
        assert_eq!(histogram.buckets.len(), 3);
        let bytes = histogram.buckets.distinct_values() * size_of::<u64>();
        assert!(bytes <= 24 << 10, "{bytes} bytes exceed the documented limit");
        histogram.reset();
        assert_eq!(histogram.buckets.len(), buckets);
        assert_eq!((histogram.quantile(0.99), histogram.tally().max(), histogram.tally().min()), (0, 0, 0));
    }

    #[test]
    fn per_thread_histograms_merge() {
        let (mut one, mut other, mut all) = (Histogram::default(), Histogram::default(), Histogram::default());
        for us in 0..10_000 {
            let value = us * 37 % 9_973;
            if us % 3 == 0 { &mut one } else { &mut other }.record_us(value, 1 + us % 5);
            all.record_us(value, 1 + us % 5);
        }
        one.merge(&other);
        assert_eq!(one.tally(), all.tally());
        for quantile in [0.1, 0.5, 0.9, 0.99, 0.999] {
            assert_eq!(one.quantile(quantile), all.quantile(quantile));
        }
    }
}
