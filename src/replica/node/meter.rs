//! Latency measurements for requests and transactions. [`crate::latency`] defines the stages.

use super::*;
use crate::latency::{Milestone, Stage};
use crate::replica::message::{QueueReport, Standing};

impl Replica {
    /// Records that a shard's request joins the open batch or is forwarded to the leader.
    pub(super) fn taken(&mut self, handed: Instant) {
        if self.is_forwarding() {
            self.forwarded += 1;
            self.stats.stages.record_n(Stage::Queue, self.now.instant.since(handed), 1);
        } else {
            self.open.handed.note(handed);
        }
    }

    /// Records the queue time of a batch's requests when it is launched.
    pub(super) fn measure_launch(&mut self, batch: &OpenBatch) {
        for (age, count) in batch.handed.ages(self.now.instant) {
            self.stats.stages.record_n(Stage::Queue, age, count);
        }
        if batch.records > 0 {
            self.stats.queues.batched.record(batch.records);
            self.stats.queues.changes += changes_in(&batch.closed);
        }
        if let Some(last) = batch.last.filter(|_| self.ensemble.is_some()) {
            self.unlogged.push_back((last, batch.made.clone()));
        }
    }

    /// Changes of znodes that this server has launched and not committed.
    pub(super) fn changes_in_flight(&self) -> u64 {
        self.in_flight.iter().filter(|batch| batch.last.is_some()).map(|batch| changes_in(&batch.segments)).sum()
    }

    /// Records how many requests a learner passed on in this turn.
    pub(super) fn measure_forwarded(&mut self) {
        if self.forwarded > 0 {
            self.stats.queues.forwarded.record(std::mem::take(&mut self.forwarded));
        }
    }

    /// Records the arrival of a proposal. Observers receive only committed transactions, which do not count.
    pub(super) fn measure_proposed(&mut self, zxid: Zxid, made: WallTime) {
        if self.standing() == Standing::Observing {
            return;
        }
        self.measure_of_leader(&[Milestone::Proposed], made);
        match self.unacknowledged.back_mut() {
            Some((last, time, count)) if *time == made => (*last, *count) = (zxid, *count + 1),
            _ => self.unacknowledged.push_back((zxid, made, 1)),
        }
    }

    /// Records that this member's log is durable up to `through`.
    pub(super) fn measure_logged(&mut self, through: Zxid) {
        while let Some((_, made, count)) = self.unacknowledged.pop_front_if(|(last, ..)| *last <= through) {
            self.stats.milestones.record_n(Milestone::Acknowledged, age_at(self.now.wall, made), count);
        }
        while let Some((_, made)) = self.unlogged.pop_front_if(|(last, _)| *last <= through) {
            for (age, count) in made.ages(self.now.instant) {
                self.stats.milestones.record_n(Milestone::Acknowledged, age, count);
            }
        }
    }

    /// Records that a quorum has acknowledged this batch.
    pub(super) fn measure_committed(stats: &mut ReplicaReport, batch: &InFlight, now: Instant) {
        stats.stages.record_n(Stage::Quorum, now.since(batch.launched), batch.made.count());
        for (age, count) in batch.made.ages(now) {
            stats.milestones.record_n(Milestone::Committed, age, count);
        }
    }

    /// Records that a locally created batch is published.
    pub(super) fn measure_applied(&mut self, made: &Moments) {
        for (age, count) in made.ages(self.now.instant) {
            self.stats.milestones.record_n(Milestone::Applied, age, count);
        }
    }

    /// Records milestones of a transaction that the leader created at `made`.
    pub(super) fn measure_of_leader(&mut self, milestones: &[Milestone], made: WallTime) {
        let age = age_at(self.now.wall, made);
        for milestone in milestones {
            self.stats.milestones.record_n(*milestone, age, 1);
        }
    }

    /// Resets all measurements (`srst`).
    pub(super) fn forget_measures(&mut self) {
        self.stats.proposal_size = [0; 3];
        self.stats.stages.reset();
        self.stats.milestones.reset();
        self.stats.queues = QueueReport::default();
        self.pipeline.reset_quota_errors();
    }
}

/// The clocks of servers may differ, so a negative age counts as zero.
fn age_at(now: WallTime, made: WallTime) -> Duration {
    Duration::from_millis(u64::try_from(now.0.saturating_sub(made.0)).unwrap_or(0))
}

fn changes_in(segments: &[Segment]) -> u64 {
    segments.iter().map(|segment| segment.changes.len() as u64).sum()
}
