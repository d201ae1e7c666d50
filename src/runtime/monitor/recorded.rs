//! Merges the measurements of all threads, and derives those of Apache's metrics that repeat them.

use zoo_core::latency::{Kind, Stage};
use zoo_core::replica::message::{ReplicaReport, ServingState};
use zoo_core::shard::ShardStats;

use super::query::QueryResult;
use crate::admin::keyed::Keyed;
use crate::admin::metrics::{Counter, Latency, Measure, Metrics};
use crate::admin::recorded::Recorded;

/// Merges the measurements that all threads have recorded since `srst` last reset the statistics.
pub(crate) fn recorded(query_result: &QueryResult) -> Recorded {
    let mut stats = ShardStats::default();
    for part in &query_result.shards {
        stats.metrics.merge(&part.stats.metrics);
        stats.reads.merge(&part.stats.reads);
        stats.operations.merge(&part.stats.operations);
        stats.stages.merge(&part.stats.stages);
    }
    stats.stages.merge(&query_result.replica.stages);
    let mut metrics = derived(&stats, &query_result.replica);
    metrics.merge(&query_result.replica.metrics);
    metrics.merge(&stats.metrics);
    let keyed = Keyed {
        reads: stats.reads.bytes,
        quota_errors: query_result.replica.quota_errors.clone(),
        ..query_result.keyed.clone()
    };
    Recorded { metrics, keyed, operations: stats.operations, stages: stats.stages }
}

/// Computes the derived metrics from `stats`, the merged statistics of all threads. Metrics that are not computed here
/// appear in the result as zero. Apache also reports zero for metrics that do not apply to the server's role.
fn derived(stats: &ShardStats, replica: &ReplicaReport) -> Metrics {
    let mut metrics = Metrics::of(Counter::ALL, Measure::ALL, Latency::ALL);
    let (reads, updates) = (stats.operations.of_kind(Kind::Read), stats.operations.of_kind(Kind::Update));
    metrics.add_latency(Latency::Read, &reads);
    metrics.add_latency(Latency::Update, &updates);
    let add_stage = |metrics: &mut Metrics, latency, stage| {
        if let Some(values) = stats.stages.get(stage) {
            metrics.add_latency(latency, values);
        }
    };
    if replica.ensemble.as_ref().is_none_or(|ensemble| ensemble.serving_state == ServingState::Leading) {
        metrics.add(Counter::Prepared, stats.operations.tally().count);
        add_stage(&mut metrics, Latency::PrepQueue, Stage::Queue);
    }
    if replica.ensemble.is_some() {
        metrics.add_latency(Latency::ReadCommitProc, &stats.reads.waits(reads.tally().count));
        metrics.add_latency(Latency::WriteCommitProc, &updates);
        add_stage(&mut metrics, Latency::WriteCommitted, Stage::Publish);
        add_stage(&mut metrics, Latency::ReadFinal, Stage::Answer);
        add_stage(&mut metrics, Latency::WriteFinal, Stage::Answer);
    }
    metrics
}
