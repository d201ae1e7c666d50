//! Measures the write path.
//!
//! The replica's event loop (`replica_loop`) updates the metrics once per turn or batch. The loop reuses timestamps
//! that it already has, so the metrics need no extra clock reads.

mod learners;
mod log;
mod stopwatch;

use std::sync::Arc;
use std::time::Duration;

use zoo_core::ids::Zxid;
use zoo_core::latency::{Distribution, Namespaces};
use zoo_core::replica::Replica;
use zoo_core::replica::batch::Published;
use zoo_core::replica::event::LinkId;
use zoo_core::replica::message::{ServingState, WorkDone};
use zoo_core::storage::disk::Took;
use zoo_core::storage::log::Batch;
use zoo_core::time::Instant;
use zoo_core::tree::Change;
use zoo_core::wire::watch_event::EventType;

use self::learners::LearnerMeter;
pub(crate) use self::learners::SendQueue;
use self::log::LogMeter;
pub(crate) use self::stopwatch::{Recovery, Stopwatch};
use super::query::QueryResult;
use crate::admin::keyed::Keyed;
use crate::admin::metrics::{Latency, Measure, Metrics};
use crate::admin::recorded::Recorded;

#[derive(Default)]
pub(crate) struct Meters {
    metrics: Metrics,
    writes: Namespaces<Distribution>,
    log: LogMeter,
    learners: LearnerMeter,
    /// The replica's totals at the end of the last turn.
    before: WorkDone,
    turn: Turn,
    /// The sum of the values that `srst` has cleared on all threads. It is kept because Prometheus's counters must not
    /// decrease.
    before_reset: Option<Arc<Recorded>>,
}

/// One pass of the replica's event loop: it handles events, then starts a batch and performs the replica's actions.
#[derive(Default)]
struct Turn {
    handled_at: Instant,
    appended: u64,
    last_appended: Option<Zxid>,
    replies: u64,
}

impl Meters {
    /// Records the time at which the replica finished handling this turn's events.
    pub(crate) fn handled(&mut self, now: Instant) {
        self.turn.handled_at = now;
    }

    pub(crate) fn appended(&mut self, batch: &Batch) {
        let records = u64::from(batch.records());
        self.turn.appended += records;
        self.turn.last_appended = Some(batch.last());
        self.log.appended(&mut self.metrics, batch.last(), records, self.turn.handled_at);
    }

    pub(crate) fn durable(&mut self, through: Zxid, took: Took, now: Instant) {
        self.log.durable(&mut self.metrics, through, took, now);
    }

    /// Called when the log is truncated or replaced. Forgets the batches that are not yet durable, because the log may
    /// never report their sync.
    pub(crate) fn log_replaced(&mut self) {
        self.log = LogMeter::default();
    }

    pub(crate) fn published(&mut self, published: &Published) {
        for sub_batch in &published.sub_batches {
            self.turn.replies += sub_batch.replies.iter().map(|replies| replies.len() as u64).sum::<u64>();
            let changes = Change::prefetching(&sub_batch.changes);
            for change in changes.filter(|change| change.event != EventType::NodeChildrenChanged) {
                if let Some(bytes) = self.writes.of_path(change.path.as_bytes()) {
                    bytes.record(change.path.len() as u64 + u64::from(change.data_len));
                }
            }
        }
    }

    /// Records the metrics of a turn that lasted from `woken` to `now`. Transactions are not timed individually: each
    /// gets an equal share of the turn's time.
    pub(crate) fn end_turn(
        &mut self,
        replica: &Replica,
        send_queue: impl Fn(LinkId) -> Option<SendQueue>,
        woken: Instant,
        now: Instant,
    ) {
        let (turn, done, metrics) = (std::mem::take(&mut self.turn), replica.work_done(), &mut self.metrics);
        let before = std::mem::replace(&mut self.before, done);
        let serving_state = replica.serving_state();
        if matches!(serving_state, ServingState::Standalone | ServingState::Leading) {
            let handling = turn.handled_at.since(woken);
            share(metrics, Measure::PrepTime, handling, done.transactions.saturating_sub(before.transactions));
            share(metrics, Measure::ProposalTime, now.since(turn.handled_at), turn.appended);
            metrics.record_latency(Latency::CloseSessionPrep, handling, done.ended_sessions - before.ended_sessions);
        }
        if serving_state == ServingState::Standalone {
            return;
        }
        let of_others = done.commits.saturating_sub(before.commits + turn.replies);
        metrics.record_latency(Latency::ServerWriteCommitted, now.since(woken), of_others);
        if serving_state == ServingState::Leading {
            self.learners.sample(replica, send_queue, &turn, now);
        } else {
            self.learners = LearnerMeter::default();
        }
    }

    /// Resets all metrics (`srst`). `removed` holds the values that this reset has cleared on all threads. This
    /// function adds them to `before_reset`, because Prometheus's counters must not decrease.
    pub(crate) fn reset(&mut self, mut removed: Recorded) {
        if let Some(earlier) = &self.before_reset {
            removed.add_earlier(earlier);
        }
        self.before_reset = Some(Arc::new(removed));
        self.metrics.reset();
        self.writes = Namespaces::default();
        self.learners = LearnerMeter::default();
    }

    /// Adds the current metrics to the answer to a query.
    pub(crate) fn add_to(&self, result: &mut QueryResult) {
        result.replica.metrics.merge(&self.metrics);
        result.keyed = Keyed { writes: self.writes.clone(), learners: self.learners.metrics(), ..Keyed::default() };
        result.before_reset.clone_from(&self.before_reset);
    }
}

/// Divides `took` equally among `count` transactions, and records one sample for each.
fn share(metrics: &mut Metrics, measure: Measure, took: Duration, count: u64) {
    if let Some(each) = (took.as_micros() as u64 + count / 2).checked_div(count) {
        metrics.record_n(measure, each, count);
    }
}
