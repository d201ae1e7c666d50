//! A small, coarse histogram for values of any unit and size.

use std::ops::RangeInclusive;

use super::histogram::{Histogram, Tally};

/// The range between two consecutive powers of two is divided into 2^4 buckets. The midpoint of a bucket then differs
/// by at most 3.2% from any value in the bucket.
const PRECISION_BITS: u32 = 4;

/// A [`Tally`] (count, sum, minimum and maximum) that also estimates quantiles. It records values below 32 exactly, and
/// groups larger values into buckets.
///
/// The server keeps a `Distribution` for each namespace (top-level znode). A [`Histogram`] per namespace would be too
/// large and too slow. A `Distribution` allocates buckets only up to its largest recorded value. The buckets take 0.6
/// KiB for values up to 255, and 2 KiB for values up to a million.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Distribution {
    tally: Tally,
    buckets: Vec<u64>,
}

impl Distribution {
    /// Adds a value. This may allocate memory, but only if the value is larger than all earlier ones.
    #[inline]
    pub fn record(&mut self, value: u64) {
        self.record_n(value, 1);
    }

    /// Records `count` samples, each equal to `value`.
    #[inline]
    pub fn record_n(&mut self, value: u64, count: u64) {
        self.tally.record_n(value, count);
        self.add(bucket_of(value), count);
    }

    #[inline]
    fn add(&mut self, index: usize, count: u64) {
        match self.buckets.get_mut(index) {
            Some(bucket) => *bucket += count,
            None => self.append(index, count),
        }
    }

    #[cold]
    fn append(&mut self, index: usize, count: u64) {
        self.buckets.resize(index, 0);
        self.buckets.push(count);
    }

    /// Adds the values of `other`.
    pub fn merge(&mut self, other: &Self) {
        self.tally.merge(&other.tally);
        self.buckets.resize(self.buckets.len().max(other.buckets.len()), 0);
        self.buckets.iter_mut().zip(&other.buckets).for_each(|(mine, others)| *mine += others);
    }

    /// Count, sum, minimum and maximum.
    pub const fn tally(&self) -> &Tally {
        &self.tally
    }

    /// Returns the value at `quantile` (0 to 1) among the values added since `earlier`, which is an older copy of
    /// `self`. Returns `None` if no values were added.
    ///
    /// If `earlier` has values that `self` lacks, `self` must have been reset since the copy was made. The function
    /// then uses all values in `self`.
    pub fn quantile_since(&self, earlier: &Self, quantile: f64) -> Option<u64> {
        let count_at = |index| self.buckets.get(index).copied().unwrap_or(0);
        let has_restarted = earlier.buckets.iter().enumerate().any(|(index, count)| *count > count_at(index));
        let earlier = if has_restarted { &[][..] } else { &earlier.buckets };
        let mut added = self.buckets.iter().enumerate().map(|(index, count)| count - earlier.get(index).unwrap_or(&0));
        let rank = ((added.clone().sum::<u64>() as f64 * quantile).ceil() as u64).max(1);
        let mut seen = 0;
        let values = values_of(added.position(|count| {
            seen += count;
            seen >= rank
        })?);
        Some(values.start().midpoint(*values.end()).clamp(self.tally.min(), self.tally.max()))
    }
}

impl From<&Histogram> for Distribution {
    fn from(histogram: &Histogram) -> Self {
        let mut distribution = Self { tally: *histogram.tally(), buckets: Vec::new() };
        histogram.buckets().for_each(|(values, count)| distribution.add(bucket_of(*values.start()), count));
        distribution
    }
}

#[inline]
const fn bucket_of(value: u64) -> usize {
    let shift = (value | (1 << PRECISION_BITS)).ilog2() - PRECISION_BITS;
    ((shift as usize) << PRECISION_BITS) + (value >> shift) as usize
}

const fn values_of(bucket: usize) -> RangeInclusive<u64> {
    let shift = (bucket >> PRECISION_BITS).saturating_sub(1);
    let first = ((bucket - (shift << PRECISION_BITS)) as u64) << shift;
    first..=first + ((1 << shift) - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(values: impl IntoIterator<Item = u64>) -> Distribution {
        let mut distribution = Distribution::default();
        values.into_iter().for_each(|value| distribution.record(value));
        distribution
    }

    #[test]
    fn buckets_cover_all_values_without_gaps() {
        let mut next = Some(0);
        for bucket in 0..=bucket_of(u64::MAX) {
            let values = values_of(bucket);
            assert_eq!(Some(*values.start()), next);
            assert_eq!([bucket_of(*values.start()), bucket_of(*values.end())], [bucket; 2]);
            next = values.end().checked_add(1);
        }
        assert_eq!(next, None);
    }

    #[test]
    fn quantiles_are_close_and_exact_for_small_or_single_values() {
        let none = Distribution::default();
        let mut many = of(1..=40_000);
        many.merge(&of(40_001..=100_000));
        for quantile in [0.01, 0.5, 0.9, 0.99] {
            let value = many.quantile_since(&none, quantile).unwrap() as f64;
            assert!((value / (100_000.0 * quantile) - 1.0).abs() < 0.032, "{quantile}: {value}");
        }
        assert_eq!(of([0, 31, 31]).quantile_since(&none, 0.5), Some(31));
        assert_eq!(of([123_457]).quantile_since(&none, 0.5), Some(123_457));
        assert_eq!(none.quantile_since(&none, 0.5), None);
    }

    #[test]
    fn earlier_values_do_not_count_unless_the_series_has_restarted() {
        let earlier = of([1, 1, 1, 900]);
        assert_eq!(earlier.quantile_since(&earlier, 0.5), None);
        assert_eq!(of([1, 1, 1, 900, 7]).quantile_since(&earlier, 0.99), Some(7));
        assert_eq!(of([1, 1, 1, 1, 7]).quantile_since(&earlier, 0.5), Some(1));
    }

    #[test]
    fn a_histogram_converts_without_loss_of_counts() {
        let values = || (0..3_000).map(|number| number * number);
        let mut histogram = Histogram::default();
        values().for_each(|us| histogram.record_us(us, 1));
        assert_eq!(Distribution::from(&histogram), of(values()));
    }
}
