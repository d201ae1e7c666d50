//! Counters and latency measurements for requests and transactions. [`crate::latency`] defines the stages.

use std::time::Duration;

use super::open_batch::SealedBatch;
use super::timestamps::Timestamps;
use crate::latency::{Milestone, Stage};
use crate::replica::message::{QueueReport, ReplicaReport, WorkDone};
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
    stats: ReplicaReport,
    /// On a learner: the number of requests forwarded to the leader in this turn.
    forwarded: u64,
}

impl Meter {
    /// The counters and latencies collected so far. Fields that describe the current state, such as the session count,
    /// are left empty for the caller to fill in.
    pub(crate) fn report(&self) -> ReplicaReport {
        self.stats.clone()
    }

    pub(crate) const fn work_done(&self, commits: u64) -> WorkDone {
        WorkDone { transactions: self.stats.txn_count, ended_sessions: self.stats.ended_count, commits }
    }

    /// Resets all measurements (`srst`).
    pub(crate) fn reset(&mut self) {
        self.stats.proposal_size = [0; 3];
        self.stats.stages.reset();
        self.stats.milestones.reset();
        self.stats.queues = QueueReport::default();
    }

    /// Resets the figures that describe one term as leader.
    pub(crate) const fn begin_term(&mut self) {
        self.stats.proposal_size = [0; 3];
        self.stats.reconfigurations = 0;
    }

    /// Counts a transaction that this server created, with a record of `len` bytes.
    pub(super) fn count_created(&mut self, len: u64) {
        self.stats.txn_count += 1;
        let [last, min, max] = &mut self.stats.proposal_size;
        *last = len;
        *min = if *min == 0 { len } else { len.min(*min) };
        *max = len.max(*max);
    }

    /// Counts a transaction that this learner has applied. `created_at` is the time at which the leader created it.
    pub(crate) fn count_followed(&mut self, now: WallTime, created_at: WallTime) {
        self.stats.txn_count += 1;
        self.record_remote(Milestone::CommitHeard, now, created_at, 1);
        self.record_remote(Milestone::Applied, now, created_at, 1);
    }

    pub(super) const fn count_batch(&mut self) {
        self.stats.batch_count += 1;
    }

    pub(super) const fn count_snapshot(&mut self) {
        self.stats.snapshot_count += 1;
    }

    pub(crate) const fn count_expired_session(&mut self) {
        self.stats.expired_count += 1;
    }

    pub(super) const fn count_ended_session(&mut self) {
        self.stats.ended_count += 1;
    }

    pub(crate) const fn count_reconfiguration(&mut self) {
        self.stats.reconfigurations += 1;
    }

    /// Records how long a request waited between its shard and this learner's replica. `enqueued_at` is the time at
    /// which the shard sent the request.
    pub(crate) fn record_forwarded(&mut self, now: Instant, enqueued_at: Instant) {
        self.forwarded += 1;
        self.stats.stages.record_n(Stage::Queue, now.since(enqueued_at), 1);
    }

    /// Records how many requests this learner forwarded to the leader in this turn.
    pub(crate) fn end_turn(&mut self) {
        if self.forwarded > 0 {
            self.stats.queues.forwarded.record(std::mem::take(&mut self.forwarded));
        }
    }

    /// Records the time that a forwarded request took to commit. `sent` is when this learner forwarded it to the
    /// leader.
    pub(crate) fn record_round_trip(&mut self, now: Instant, sent: Instant) {
        self.stats.stages.record_n(Stage::Quorum, now.since(sent), 1);
    }

    /// Records how long the requests of a batch were queued. Called when the batch is closed.
    pub(super) fn record_submitted(&mut self, now: Instant, batch: &SealedBatch) {
        for (age, count) in batch.enqueued_at().ages(now) {
            self.stats.stages.record_n(Stage::Queue, age, count);
        }
        if batch.records() > 0 {
            self.stats.queues.batched.record(batch.records());
            self.stats.queues.changes += batch.changes();
        }
    }

    /// Records that a quorum has acknowledged a batch.
    pub(crate) fn record_committed(&mut self, now: Instant, created_at: &Timestamps, submitted_at: Instant) {
        self.stats.stages.record_n(Stage::Quorum, now.since(submitted_at), created_at.count());
        self.record_local(Milestone::Committed, now, created_at);
    }

    /// Updates the latency metrics when a batch that this server created is published.
    pub(super) fn record_applied(&mut self, now: Instant, created_at: &Timestamps) {
        self.record_local(Milestone::Applied, now, created_at);
    }

    /// Records how long this server's own transactions took to reach `milestone`, for example their commit.
    /// `created_at` holds the times at which this server created them.
    pub(crate) fn record_local(&mut self, milestone: Milestone, now: Instant, created_at: &Timestamps) {
        for (age, count) in created_at.ages(now) {
            self.stats.milestones.record_n(milestone, age, count);
        }
    }

    /// Records how long `count` transactions took to reach `milestone` on this learner. The leader created them at the
    /// wall-clock time `created_at`.
    pub(crate) fn record_remote(&mut self, milestone: Milestone, now: WallTime, created_at: WallTime, count: u64) {
        // The clocks of servers may differ, so a negative age counts as zero.
        let age = Duration::from_millis(u64::try_from(now.0.saturating_sub(created_at.0)).unwrap_or(0));
        self.stats.milestones.record_n(milestone, age, count);
    }

    /// Records how many synchronizations of this kind are in progress.
    pub(crate) fn record_syncing(&mut self, kind: SyncKind, count: u64) {
        match kind {
            SyncKind::Diff => self.stats.queues.diffs.record(count),
            SyncKind::Snapshot => self.stats.queues.snapshots.record(count),
        }
    }
}
