//! Prometheus's protobuf format, the only one that carries native histograms.
//!
//! The field numbers are those of `io.prometheus.client` (`metrics.proto` in Prometheus's `client_model`). That schema
//! is proto2, and some readers distinguish a missing field from zero, so scalar fields are always sent.

use prost::Message;

use super::family::{self, Family, Kind, Series, Value};
use super::histogram::{self, SCHEMA, ZERO_THRESHOLD};

/// Encodes each metric family as a length-prefixed message. Skips families that have no series.
pub(super) fn encode(families: &[Family]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for family in families.iter().filter(|family| !family.series.is_empty()) {
        MetricFamily::new(family).encode_length_delimited(&mut bytes).expect("a Vec has space for any message");
    }
    bytes
}

#[derive(Message)]
struct MetricFamily {
    #[prost(string, required, tag = "1")]
    name: String,
    #[prost(string, required, tag = "2")]
    help: String,
    #[prost(int32, required, tag = "3")]
    kind: i32,
    #[prost(message, repeated, tag = "4")]
    metrics: Vec<Metric>,
}

impl MetricFamily {
    fn new(family: &Family) -> Self {
        let kind = match family.kind {
            Kind::Counter => 0,
            Kind::Gauge => 1,
            Kind::Summary => 2,
            Kind::Histogram => 4,
        };
        let metrics = family.series.iter().map(|series| Metric::new(family.kind, series)).collect();
        Self { name: family.name.to_owned(), help: family.help.to_owned(), kind, metrics }
    }
}

#[derive(Message)]
struct Metric {
    #[prost(message, repeated, tag = "1")]
    labels: Vec<LabelPair>,
    #[prost(message, optional, tag = "2")]
    gauge: Option<Number>,
    #[prost(message, optional, tag = "3")]
    counter: Option<Number>,
    #[prost(message, optional, tag = "4")]
    summary: Option<Summary>,
    #[prost(message, optional, tag = "7")]
    histogram: Option<Histogram>,
}

impl Metric {
    fn new(kind: Kind, series: &Series) -> Self {
        let pair = |(name, value): &(&str, String)| LabelPair { name: (*name).to_owned(), value: value.clone() };
        let empty = Self { labels: series.labels.iter().map(pair).collect(), ..Self::default() };
        match &series.value {
            &Value::Number(value) if kind == Kind::Counter => Self { counter: Some(Number { value }), ..empty },
            &Value::Number(value) => Self { gauge: Some(Number { value }), ..empty },
            Value::Summary(summary) => Self { summary: Some(Summary::new(summary)), ..empty },
            Value::Histogram(histogram) => Self { histogram: Some(Histogram::new(histogram)), ..empty },
        }
    }
}

#[derive(Message)]
struct LabelPair {
    #[prost(string, required, tag = "1")]
    name: String,
    #[prost(string, required, tag = "2")]
    value: String,
}

/// Represents both the `Gauge` and the `Counter` protobuf message.
#[derive(Message)]
struct Number {
    #[prost(double, required, tag = "1")]
    value: f64,
}

#[derive(Message)]
struct Summary {
    #[prost(uint64, required, tag = "1")]
    count: u64,
    #[prost(double, required, tag = "2")]
    sum: f64,
    #[prost(message, repeated, tag = "3")]
    quantiles: Vec<Quantile>,
}

impl Summary {
    fn new(summary: &family::Summary) -> Self {
        let quantiles = summary.quantiles.iter().map(|&(quantile, value)| Quantile { quantile, value }).collect();
        Self { count: summary.count, sum: summary.sum, quantiles }
    }
}

#[derive(Message)]
struct Quantile {
    #[prost(double, required, tag = "1")]
    quantile: f64,
    #[prost(double, required, tag = "2")]
    value: f64,
}

/// A histogram with both classic and native buckets. A scraper that does not support native histograms reads the
/// classic buckets.
#[derive(Message)]
struct Histogram {
    #[prost(uint64, required, tag = "1")]
    count: u64,
    #[prost(double, required, tag = "2")]
    sum: f64,
    #[prost(message, repeated, tag = "3")]
    classic: Vec<Bucket>,
    #[prost(sint32, required, tag = "5")]
    schema: i32,
    #[prost(double, required, tag = "6")]
    zero_threshold: f64,
    #[prost(uint64, required, tag = "7")]
    zero_count: u64,
    #[prost(message, repeated, tag = "12")]
    spans: Vec<Span>,
    /// Each native bucket's count minus the count of the bucket before it.
    #[prost(sint64, repeated, packed = "false", tag = "13")]
    deltas: Vec<i64>,
}

impl Histogram {
    fn new(histogram: &histogram::Histogram) -> Self {
        let (mut spans, mut deltas) = (Vec::<Span>::new(), Vec::new());
        let (mut next_index, mut previous_count) = (0, 0);
        for &(index, count) in &histogram.native {
            match spans.last_mut() {
                Some(span) if index == next_index => span.length += 1,
                _ => spans.push(Span { offset: index - next_index, length: 1 }),
            }
            deltas.push(count.wrapping_sub(previous_count).cast_signed());
            (next_index, previous_count) = (index + 1, count);
        }
        Self {
            count: histogram.count,
            sum: histogram.sum,
            classic: histogram.classic.iter().map(|&(bound, count)| Bucket { count, bound }).collect(),
            schema: SCHEMA,
            zero_threshold: ZERO_THRESHOLD,
            zero_count: histogram.zero_count,
            spans,
            deltas,
        }
    }
}

#[derive(Message)]
struct Bucket {
    #[prost(uint64, required, tag = "1")]
    count: u64,
    #[prost(double, required, tag = "2")]
    bound: f64,
}

/// A range of consecutive buckets in a Prometheus native histogram.
#[derive(Message)]
struct Span {
    /// The index of the first bucket, relative to the end of the previous span.
    #[prost(sint32, required, tag = "1")]
    offset: i32,
    #[prost(uint32, required, tag = "2")]
    length: u32,
}
