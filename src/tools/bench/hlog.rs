//! Writes HdrHistogram's interval log. Unlike percentiles, the histograms of several machines can be merged.

use std::collections::BTreeMap;
use std::error::Error;
use std::time::{Duration, SystemTime};

use hdrhistogram::Histogram;
use hdrhistogram::serialization::interval_log::{IntervalLogWriterBuilder, Tag};
use hdrhistogram::serialization::{Deserializer, Serializer, V2DeflateSerializer, V2Serializer};

use super::op::Op;

/// The histograms of each second: one of all operations, and one of each. They are encoded, because a plain one takes 270 kB.
#[derive(Debug, Default)]
pub(super) struct Intervals(BTreeMap<(u64, Option<Op>), Vec<u8>>);

impl Intervals {
    pub(super) fn insert(&mut self, second: u64, op: Option<Op>, latencies: &Histogram<u64>) {
        let mut encoded = Vec::new();
        V2Serializer::new().serialize(latencies, &mut encoded).expect("a vector takes all bytes");
        self.0.insert((second, op), encoded);
    }
}

/// One run's part of a log.
pub(super) struct Run<'a> {
    pub(super) title: String,
    pub(super) started: SystemTime,
    pub(super) elapsed: Duration,
    pub(super) intervals: &'a Intervals,
    pub(super) unsent: u64,
}

/// Returns the log of at least one run.
pub(super) fn encode(runs: &[Run<'_>]) -> Result<Vec<u8>, Box<dyn Error>> {
    let (mut out, mut serializer, base) = (Vec::new(), V2DeflateSerializer::new(), runs[0].started);
    let mut log = IntervalLogWriterBuilder::new()
        .add_comment("[Histogram log format version 1.3]")
        .add_comment("Latencies of zoo-server bench, in nanoseconds")
        .with_start_time(base)
        .with_base_time(base)
        .with_max_value_divisor(1e6)
        .begin_log_with(&mut out, &mut serializer)?;
    for run in runs {
        log.write_comment(&run.title)?;
        let offset = run.started.duration_since(base).unwrap_or_default();
        for ((second, op), encoded) in &run.intervals.0 {
            let latencies: Histogram<u64> = Deserializer::new().deserialize(&mut encoded.as_slice())?;
            let start = Duration::from_secs(*second);
            // The log has milliseconds, and its readers divide by the length.
            let length = run.elapsed.saturating_sub(start).clamp(Duration::from_millis(1), Duration::from_secs(1));
            log.write_histogram(&latencies, offset + start, length, op.and_then(|op| Tag::new(op.name())))?;
        }
        if run.unsent > 0 {
            log.write_comment(&format!("{} more requests were due but never sent", run.unsent))?;
        }
    }
    Ok(out)
}
