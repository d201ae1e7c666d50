//! Combines the counters and latencies of all threads over one period. The four-letter command `srst` resets them.

use zoo_core::latency::{Operations, Stages};

use super::keyed::Keyed;
use super::metrics::Metrics;

/// The measurements of all threads during some period.
#[derive(Clone, Debug, Default)]
pub struct Recorded {
    /// Counters, summaries and latencies.
    pub metrics: Metrics,
    /// Metrics per namespace and per learner. The `quotas` field is left empty here.
    pub keyed: Keyed,
    /// Latencies by operation.
    pub operations: Operations,
    /// Latencies by stage.
    pub stages: Stages,
}

impl Recorded {
    /// Adds the measurements of an earlier period.
    pub fn add_earlier(&mut self, earlier: &Self) {
        self.metrics.merge(&earlier.metrics);
        self.keyed.add_earlier(&earlier.keyed);
        self.operations.merge(&earlier.operations);
        self.stages.merge(&earlier.stages);
    }
}
