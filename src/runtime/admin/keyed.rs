//! Metrics per namespace and per learner. A namespace is the first component of a path, such as `app` in `/app/x`. As
//! in Apache, `mntr` prefixes the metric's name with the namespace or the learner's id, followed by an underscore.

use std::collections::BTreeMap;

use zoo_core::ids::ServerId;
use zoo_core::latency::{Distribution, Histogram, Namespaces};
use zoo_core::tree::View;
use zoo_core::tree::quota::{StatsTrack, limits_path, stats_path};

/// All metrics that are reported per namespace or per learner.
#[derive(Clone, Debug, Default)]
pub struct Keyed {
    /// The number of bytes per read, for each namespace.
    pub reads: Namespaces<Distribution>,
    /// Bytes per write.
    pub writes: Namespaces<Distribution>,
    /// The number of requests that a hard quota rejected.
    pub quota_errors: Namespaces<u64>,
    /// The quota limits and usage of each namespace, as read by [`quotas`].
    pub quotas: Namespaces<QuotaSums>,
    /// On a leader: the measurements of each learner.
    pub learners: BTreeMap<ServerId, LearnerMetrics>,
}

impl Keyed {
    /// Adds the measurements of an earlier period. Learners that have left since then are skipped, so that the map of
    /// learners cannot grow without limit.
    pub(super) fn add_earlier(&mut self, earlier: &Self) {
        self.reads.add_earlier(&earlier.reads, Distribution::merge);
        self.writes.add_earlier(&earlier.writes, Distribution::merge);
        self.quota_errors.add_earlier(&earlier.quota_errors, |sum, count| *sum += count);
        for (server, learner) in &mut self.learners {
            let Some(earlier) = earlier.learners.get(server) else { continue };
            learner.queue_size.merge(&earlier.queue_size);
            learner.queue_time.merge(&earlier.queue_time);
            if let Some(latencies) = &earlier.ack_latency {
                learner.ack_latency.get_or_insert_default().merge(latencies);
            }
        }
    }
}

/// A leader's measurements of one learner.
#[derive(Clone, Debug, Default)]
pub struct LearnerMetrics {
    /// The number of entries in the leader's send queue for this learner.
    pub queue_size: Distribution,
    /// The time that entries spend in the leader's send queue for this learner.
    pub queue_time: Histogram,
    /// Time from a proposal to its acknowledgment. `None` before the first acknowledgment, so always `None` for
    /// observers.
    pub ack_latency: Option<Histogram>,
}

/// The limits and the usage, each summed over all quotas in a namespace. An unset value counts as -1, as in Apache.
#[derive(Clone, Copy, Debug, Default)]
pub struct QuotaSums {
    pub(super) count_limit: i64,
    pub(super) bytes_limit: i64,
    pub(super) count_usage: i64,
    pub(super) bytes_usage: i64,
}

/// Reads all quotas (Apache's `QuotaMetricsUtils`). Clients can create any number of quotas, so this may take a long
/// time. Never call it on a shard.
pub fn quotas(view: &View) -> Namespaces<QuotaSums> {
    let read = |path: String| StatsTrack::parse(view.znode(&path).and_then(|znode| znode.data()).unwrap_or_default());
    let add = |sum: &mut i64, value: Option<i64>| *sum = sum.saturating_add(value.unwrap_or(-1));
    let mut all = Namespaces::<QuotaSums>::default();
    for subject in view.quotas() {
        let Some(sums) = all.of_path(subject.as_bytes()) else { continue };
        let (limits, usage) = (read(limits_path(subject)), read(stats_path(subject)));
        add(&mut sums.count_limit, limits.count_hard_limit.filter(|hard| *hard >= 0).or(limits.count));
        add(&mut sums.bytes_limit, limits.byte_hard_limit.filter(|hard| *hard >= 0).or(limits.bytes));
        add(&mut sums.count_usage, usage.count);
        add(&mut sums.bytes_usage, usage.bytes);
    }
    all
}
