//! The figures of a member that outlast its roles, and that `srst` does not reset.

use crate::ids::Epoch;
use crate::replica::message::{EnsembleReport, HistoryReport, ServingState};

/// The statistics in [`EnsembleReport`] that are kept when the member changes its role.
#[derive(Default)]
pub(crate) struct Stats {
    /// The epoch in which this member currently serves, or last served.
    epoch: Epoch,
    elections: u64,
    election_ms: Option<u64>,
    commits: u64,
}

impl Stats {
    pub(super) const fn count_election(&mut self) {
        self.elections += 1;
    }

    pub(super) const fn elections(&self) -> u64 {
        self.elections
    }

    pub(super) const fn record_election_ms(&mut self, took_ms: u64) {
        self.election_ms = Some(took_ms);
    }

    pub(super) const fn begin_epoch(&mut self, epoch: Epoch) {
        self.epoch = epoch;
        self.commits = 0;
    }

    pub(super) const fn count_commits(&mut self, count: u64) {
        self.commits += count;
    }

    /// Builds the part of the report that is common to all roles. A leader or learner then adds its own figures.
    pub(super) const fn report(
        &self,
        serving_state: ServingState,
        voters: u64,
        digest_mismatches: u64,
        history: HistoryReport,
    ) -> EnsembleReport {
        EnsembleReport {
            serving_state,
            voters,
            leader: None,
            epoch: self.epoch,
            election_ms: self.election_ms,
            elections: self.elections,
            outstanding_proposals: 0,
            commits: self.commits,
            contacts: Vec::new(),
            learners: Vec::new(),
            pending_syncs: 0,
            digest_mismatches,
            history,
        }
    }
}
