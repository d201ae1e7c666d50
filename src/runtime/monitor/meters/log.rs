//! Metrics of the batches that the replica has sent to the log and that are not durable yet. They correspond to the
//! metrics of Apache's `SyncRequestProcessor`.

use std::collections::VecDeque;

use zoo_core::ids::Zxid;
use zoo_core::storage::disk::Took;
use zoo_core::time::Instant;

use super::share;
use crate::admin::metrics::{Counter, Latency, Measure, Metrics};

#[derive(Default)]
pub(super) struct LogMeter {
    /// Batches that are not durable yet. Their number is bounded, because the replica writes only into disk space that
    /// the log has granted it.
    pending: VecDeque<Pending>,
    pending_records: u64,
}

struct Pending {
    last: Zxid,
    records: u64,
    since: Instant,
}

impl LogMeter {
    pub(super) fn appended(&mut self, metrics: &mut Metrics, last: Zxid, records: u64, now: Instant) {
        metrics.add(Counter::SyncProcessorQueued, records);
        metrics.record(Measure::SyncQueueSize, self.pending_records);
        self.pending_records += records;
        self.pending.push_back(Pending { last, records, since: now });
    }

    pub(super) fn durable(&mut self, metrics: &mut Metrics, through: Zxid, took: Took, now: Instant) {
        let flush = took.write.unwrap_or_default() + took.sync.unwrap_or_default();
        let mut records = 0;
        while let Some(batch) = self.pending.pop_front_if(|batch| batch.last <= through) {
            let total = now.since(batch.since);
            metrics.record_latency(Latency::SyncQueue, total.saturating_sub(flush), batch.records);
            metrics.record_latency(Latency::SyncQueueAndFlush, total, batch.records);
            records += batch.records;
        }
        self.pending_records -= records;
        metrics.record_latency(Latency::SyncFlush, flush, 1);
        share(metrics, Measure::SyncProcessTime, flush, records);
    }
}
