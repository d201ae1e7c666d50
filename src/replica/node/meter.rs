//! Latency measurements for requests and transactions. [`crate::latency`] defines the stages.

use super::*;
use crate::latency::{Milestone, Stage};
use crate::time::WallTime;

impl Replica {
    /// Records that a shard's request joins the open batch or is forwarded to the leader.
    pub(super) fn taken(&mut self, handed: Instant) {
        if self.is_forwarding() {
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
        if let Some(last) = batch.last.filter(|_| self.ensemble.is_some()) {
            self.unlogged.push_back((last, batch.made.clone()));
        }
    }

    /// Records that the leader's own log is durable up to `through`.
    pub(super) fn measure_logged(&mut self, through: Zxid) {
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

    /// Records milestones of a transaction that the leader created at `made`. Clocks may differ, so a negative age
    /// counts as zero.
    pub(super) fn measure_of_leader(&mut self, milestones: &[Milestone], made: WallTime) {
        let age_ms = u64::try_from(self.now.wall.0 - made.0).unwrap_or(0);
        for milestone in milestones {
            self.stats.milestones.record_n(*milestone, Duration::from_millis(age_ms), 1);
        }
    }

    /// Resets all measurements (`srst`).
    pub(super) fn forget_measures(&mut self) {
        self.stats.proposal_size = [0; 3];
        self.stats.stages.reset();
        self.stats.milestones.reset();
    }
}
