//! Counters and latency measurements for requests and transactions. [`crate::latency`] defines the stages.

use std::time::Duration;

use super::open_batch::SealedBatch;
use super::timestamps::Timestamps;
use crate::latency::{Stage, Stages};
use crate::metrics::{Counter, Latency, Measure, Metrics};
use crate::replica::message::{ReplicaReport, WorkDone};
use crate::time::{Instant, WallTime};

/// How a learner is synchronized.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SyncKind {
    /// By DIFF or TRUNC.
    Diff,
    Snapshot,
}

/// Collects the replica's statistics. They are only reported, and never affect the replica's behavior.
#[derive(Default)]
pub(crate) struct Meter {
    metrics: Metrics,
    stages: Stages,
    proposal_size: [u64; 3],
    ended_sessions: u64,
    /// On a learner: the number of requests forwarded to the leader in this turn.
    forwarded: u64,
}

impl Meter {
    /// The measurements so far. The caller fills in the fields that describe the current state.
    pub(crate) fn report(&self) -> ReplicaReport {
        let (metrics, stages) = (self.metrics.clone(), self.stages.clone());
        ReplicaReport { metrics, stages, proposal_size: self.proposal_size, ..ReplicaReport::default() }
    }

    pub(crate) fn work_done(&self) -> WorkDone {
        let count = |counter| self.metrics.counter(counter).unwrap_or(0);
        let (transactions, commits) = (count(Counter::Transactions), count(Counter::Commits));
        WorkDone { transactions, ended_sessions: self.ended_sessions, commits }
    }

    pub(crate) const fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    pub(crate) const fn metrics_mut(&mut self) -> &mut Metrics {
        &mut self.metrics
    }

    /// Resets all measurements (`srst`).
    pub(crate) fn reset(&mut self) {
        self.proposal_size = [0; 3];
        self.stages.reset();
        self.metrics.reset();
    }

    /// Resets the figures that describe one term as leader.
    pub(crate) const fn begin_term(&mut self) {
        self.proposal_size = [0; 3];
    }

    /// Counts a transaction that this server created, with a record of `len` bytes.
    pub(super) fn count_created(&mut self, len: u64) {
        self.metrics.add(Counter::Transactions, 1);
        let [last, min, max] = &mut self.proposal_size;
        *last = len;
        *min = if *min == 0 { len } else { len.min(*min) };
        *max = len.max(*max);
    }

    /// Counts transactions that this learner has applied. `created_at` is the time at which the leader created them.
    pub(crate) fn count_followed(&mut self, now: WallTime, created_at: WallTime, count: u64) {
        for counter in [Counter::Transactions, Counter::Commits, Counter::CommitsReceived] {
            self.metrics.add(counter, count);
        }
        self.record_remote(Latency::CommitHeard, now, created_at, count);
        self.record_remote(Latency::Applied, now, created_at, count);
    }

    pub(super) const fn count_ended_session(&mut self) {
        self.ended_sessions += 1;
    }

    /// Records how long a request waited between its shard and this learner's replica. `enqueued_at` is the time at
    /// which the shard sent the request.
    pub(crate) fn record_forwarded(&mut self, now: Instant, enqueued_at: Instant) {
        self.forwarded += 1;
        self.stages.record_n(Stage::Queue, now.since(enqueued_at), 1);
    }

    /// Records how many requests this learner forwarded to the leader in this turn.
    pub(crate) fn end_turn(&mut self) {
        if self.forwarded > 0 {
            self.metrics.record(Measure::LearnerQueueSize, std::mem::take(&mut self.forwarded));
        }
    }

    /// Records the time that a forwarded request took to commit. `sent` is when this learner forwarded it to the
    /// leader.
    pub(crate) fn record_round_trip(&mut self, now: Instant, sent: Instant) {
        self.stages.record_n(Stage::Quorum, now.since(sent), 1);
    }

    /// Records how long the requests of a batch were queued. Called when the batch is closed.
    pub(super) fn record_submitted(&mut self, now: Instant, batch: &SealedBatch) {
        for (age, count) in batch.enqueued_at().ages(now) {
            self.stages.record_n(Stage::Queue, age, count);
        }
        if batch.records() > 0 {
            self.metrics.record(Measure::PrepQueueSize, batch.records());
            self.metrics.add(Counter::ChangesQueued, batch.changes());
        }
    }

    /// Records that a quorum has acknowledged a batch.
    pub(crate) fn record_committed(&mut self, now: Instant, created_at: &Timestamps, submitted_at: Instant) {
        self.stages.record_n(Stage::Quorum, now.since(submitted_at), created_at.count());
        self.record_local(Latency::Committed, now, created_at);
    }

    /// Updates the latency metrics when a batch that this server created is published.
    pub(super) fn record_applied(&mut self, now: Instant, created_at: &Timestamps) {
        self.record_local(Latency::Applied, now, created_at);
    }

    /// Records how long this server's own transactions took to reach `milestone`, for example their commit.
    /// `created_at` holds the times at which this server created them.
    pub(crate) fn record_local(&mut self, milestone: Latency, now: Instant, created_at: &Timestamps) {
        for (age, count) in created_at.ages(now) {
            self.metrics.record_latency(milestone, age, count);
        }
    }

    /// Records how long `count` transactions took to reach `milestone` on this learner. The leader created them at the
    /// wall-clock time `created_at`.
    pub(crate) fn record_remote(&mut self, milestone: Latency, now: WallTime, created_at: WallTime, count: u64) {
        // The clocks of servers may differ, so a negative age counts as zero.
        let age = Duration::from_millis(u64::try_from(now.0.saturating_sub(created_at.0)).unwrap_or(0));
        self.metrics.record_latency(milestone, age, count);
    }
}
