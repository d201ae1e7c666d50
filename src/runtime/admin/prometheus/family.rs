//! Prometheus's data model, independent of the exposition format.

use super::histogram::Histogram;

/// A metric with all its series.
#[derive(Debug)]
pub struct Family {
    pub(super) name: &'static str,
    /// The help text. It must be a single line without backslashes.
    pub(super) help: &'static str,
    pub(super) kind: Kind,
    pub(super) series: Vec<Series>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Counter,
    Gauge,
    Summary,
    Histogram,
}

#[derive(Debug)]
pub(super) struct Series {
    pub(super) labels: Vec<(&'static str, String)>,
    pub(super) value: Value,
}

#[derive(Debug)]
pub(super) enum Value {
    /// The value of a counter or a gauge.
    Number(f64),
    Summary(Summary),
    Histogram(Box<Histogram>),
}

#[derive(Debug)]
pub(super) struct Summary {
    pub(super) count: u64,
    pub(super) sum: f64,
    /// Each quantile with its value. The quantiles cover only the last eight to ten minutes. A value is NaN if nothing
    /// was recorded in that time.
    pub(super) quantiles: Vec<(f64, f64)>,
}

impl Family {
    /// Creates a metric family that has no series yet.
    pub(super) const fn new(kind: Kind, name: &'static str, help: &'static str) -> Self {
        Self { name, help, kind, series: Vec::new() }
    }

    /// Adds a series without labels.
    pub(super) fn with(mut self, value: impl Into<Value>) -> Self {
        self.series.push(Series { labels: Vec::new(), value: value.into() });
        self
    }

    /// Adds one series for each pair of label value and metric value in `values`. The caller must limit the number of
    /// pairs, and must not repeat a label value.
    pub(super) fn by<K: ToString, V: Into<Value>>(
        mut self,
        label: &'static str,
        values: impl IntoIterator<Item = (K, V)>,
    ) -> Self {
        let series = |(key, value): (K, V)| Series { labels: vec![(label, key.to_string())], value: value.into() };
        self.series.extend(values.into_iter().map(series));
        self
    }
}

pub(super) const fn gauge(name: &'static str, help: &'static str) -> Family {
    Family::new(Kind::Gauge, name, help)
}

pub(super) const fn counter(name: &'static str, help: &'static str) -> Family {
    Family::new(Kind::Counter, name, help)
}

impl From<f64> for Value {
    fn from(number: f64) -> Self {
        Self::Number(number)
    }
}

impl From<u64> for Value {
    fn from(number: u64) -> Self {
        Self::Number(number as f64)
    }
}

impl From<bool> for Value {
    fn from(is_true: bool) -> Self {
        Self::Number(f64::from(is_true))
    }
}

impl From<&zoo_core::latency::Histogram> for Value {
    fn from(latencies: &zoo_core::latency::Histogram) -> Self {
        Self::Histogram(Box::new(Histogram::of(latencies)))
    }
}
