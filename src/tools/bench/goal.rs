//! A limit on a percentile of the latency, and the search for the highest rate that keeps it.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use hdrhistogram::Histogram;

use crate::common::units::parse_timeout;

const PERCENTILES: [(&str, f64); 7] =
    [("p50", 0.5), ("p90", 0.9), ("p95", 0.95), ("p99", 0.99), ("p99.9", 0.999), ("p99.99", 0.9999), ("max", 1.0)];

/// The search ends when a rate has met the goal, and one that is higher by at most this factor has not.
pub(super) const RESOLUTION: f64 = 1.1;

/// The search begins with at least this rate. With fewer requests, single outliers decide the percentile.
const FIRST_RATE_MIN: f64 = 1000.0;
const RATE_MIN: f64 = 10.0;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Goal {
    pub(super) percentile: &'static str,
    quantile: f64,
    limit: Duration,
}

impl FromStr for Goal {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let advice =
            || format!("write one goal, such as p99=5ms, with one of {}", PERCENTILES.map(|(name, _)| name).join(", "));
        let (name, limit) = text.split_once('=').filter(|(_, limit)| !limit.contains('=')).ok_or_else(advice)?;
        let (percentile, quantile) =
            PERCENTILES.into_iter().find(|(known, _)| *known == name.trim()).ok_or_else(advice)?;
        Ok(Self { percentile, quantile, limit: parse_timeout(limit.trim())? })
    }
}

impl fmt::Display for Goal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={:?}", self.percentile, self.limit)
    }
}

impl Goal {
    /// Its percentile of these latencies, in nanoseconds.
    pub(super) fn reached(&self, latencies: &Histogram<u64>) -> u64 {
        latencies.value_at_quantile(self.quantile)
    }

    pub(super) fn is_met_by(&self, latencies: &Histogram<u64>) -> bool {
        Duration::from_nanos(self.reached(latencies)) <= self.limit
    }
}

/// How a run has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Grade {
    Met,
    /// The rate was sustained, but with too much latency.
    Missed,
    Overloaded,
}

/// Doubles the rate until an overload or two misses in a row, because one miss may be a stall. Then narrows the gap
/// above the highest rate that has met the goal. No rate above an overload is ever tried.
#[derive(Debug)]
pub(super) struct Search {
    first: f64,
    tried: Vec<(f64, Grade)>,
}

impl Search {
    /// `known` is a rate that probably meets the goal.
    pub(super) fn new(known: Option<f64>) -> Self {
        Self { first: known.unwrap_or(0.0).max(FIRST_RATE_MIN), tried: Vec::new() }
    }

    pub(super) fn note(&mut self, rate: f64, grade: Grade) {
        self.tried.push((rate, grade));
    }

    /// The highest rate that has met the goal.
    pub(super) fn best(&self) -> Option<f64> {
        self.rates(|grade| grade == Grade::Met).reduce(f64::max)
    }

    fn rates(&self, is_wanted: impl Fn(Grade) -> bool) -> impl Iterator<Item = f64> {
        self.tried.iter().filter(move |(_, grade)| is_wanted(*grade)).map(|(rate, _)| *rate)
    }

    /// The rate to try next, or `None` at the end.
    pub(super) fn next_rate(&self) -> Option<f64> {
        let Some(highest) = self.rates(|_| true).reduce(f64::max) else { return Some(rounded(self.first)) };
        let best = self.best();
        let above: Vec<_> = self.rates(|grade| grade != Grade::Met).filter(|rate| Some(*rate) > best).collect();
        if above.len() < 2 && self.rates(|grade| grade == Grade::Overloaded).next().is_none() {
            return Some(rounded(2.0 * highest));
        }
        let ceiling = above.into_iter().reduce(f64::min)?;
        match best {
            Some(best) => (ceiling > best * RESOLUTION).then(|| rounded((best * ceiling).sqrt())),
            None => Some(rounded(ceiling / 4.0)).filter(|rate| *rate >= RATE_MIN),
        }
    }
}

/// Keeps three significant digits.
pub(super) fn rounded(number: f64) -> f64 {
    format!("{number:.2e}").parse().expect("a formatted number")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn search(mut grade: impl FnMut(f64) -> Grade) -> Search {
        let mut search = Search::new(None);
        while let Some(rate) = search.next_rate() {
            assert!(search.rates(|grade| grade == Grade::Overloaded).all(|overload| rate < overload), "{search:?}");
            assert!(search.tried.len() < 30, "{search:?}");
            search.note(rate, grade(rate));
        }
        search
    }

    #[test]
    fn the_search_finds_the_limit_within_its_resolution() {
        for limit in [20.0, 333.0, 1000.0, 1999.0, 52_000.0, 3e6] {
            for capacity in [limit, 1.5 * limit, 100.0 * limit] {
                let grade = |rate| match rate {
                    _ if rate <= limit => Grade::Met,
                    _ if rate <= capacity => Grade::Missed,
                    _ => Grade::Overloaded,
                };
                let best = search(grade).best().unwrap();
                assert!(best <= limit && best * RESOLUTION >= limit, "{best} for {limit}");
            }
        }
        assert_eq!(search(|_| Grade::Missed).best(), None);
    }

    #[test]
    fn one_stall_does_not_end_the_search() {
        let grade = |rate| match rate {
            2000.0 => Grade::Missed,
            ..=20_000.0 => Grade::Met,
            _ => Grade::Overloaded,
        };
        assert!(search(grade).best() > Some(18_000.0));
    }

    #[test]
    fn a_goal_is_a_percentile_and_a_time() {
        assert_eq!("p99.9 = 1500us".parse::<Goal>().unwrap().to_string(), "p99.9=1.5ms");
        for bad in ["p99", "p98=5ms", "p99=5", "p99=0", "5ms"] {
            assert!(bad.parse::<Goal>().is_err(), "{bad}");
        }
    }
}
