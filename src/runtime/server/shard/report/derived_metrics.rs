//! Derives Apache's `mntr` metrics from this server's own measurements, each time `mntr` runs.

use zoo_core::latency::{Kind, Milestone, Stage};
use zoo_core::replica::message::{EnsembleReport, ReplicaReport, ServingState};
use zoo_core::shard::ShardStats;

use crate::admin::metrics::{Counter, Latency, Measure, Metrics};

/// Computes the derived metrics from `stats`, the merged statistics of all threads. Metrics that are not computed here
/// appear in the result as zero. Apache also reports zero for metrics that do not apply to the server's role.
pub(super) fn metrics(stats: &ShardStats, replica: &ReplicaReport) -> Metrics {
    let mut metrics = Metrics::of(Counter::ALL, Measure::ALL, Latency::ALL);
    let (reads, updates) = (stats.operations.of_kind(Kind::Read), stats.operations.of_kind(Kind::Update));
    metrics.add_latency(Latency::Read, &reads);
    metrics.add_latency(Latency::Update, &updates);
    for &milestone in Milestone::ALL {
        if let Some(values) = replica.milestones.get(milestone) {
            metrics.add_latency(Latency::of(milestone), values);
        }
    }
    let proposed = replica.milestones.get(Milestone::Proposed);
    metrics.add(Counter::ProposalsReceived, proposed.map_or(0, |values| values.tally().count));

    let queues = &replica.queues;
    metrics.add(Counter::ChangesQueued, queues.changes);
    metrics.add(Counter::ChangesRemoved, queues.changes.saturating_sub(queues.changes_in_flight));
    metrics.add_values(Measure::PrepQueueSize, &queues.batched);
    metrics.add_values(Measure::LearnerQueueSize, &queues.forwarded);
    metrics.add_values(Measure::InflightDiffs, &queues.diffs);
    metrics.add_values(Measure::InflightSnaps, &queues.snapshots);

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

/// Adds an ensemble member's synchronization, proposal and commit counters to `metrics`. `srst` does not reset these
/// counters.
pub(super) fn add_ensemble_counters(metrics: &mut Metrics, ensemble: &EnsembleReport) {
    metrics.add(Counter::DiffSyncs, ensemble.syncs.diffs);
    metrics.add(Counter::SnapSyncs, ensemble.syncs.snapshots);
    metrics.add(Counter::WriteSlowdowns, ensemble.syncs.slowdowns);
    metrics.add(Counter::Revalidations, ensemble.syncs.revalidations);
    metrics.add(Counter::Commits, ensemble.commits);
    if ensemble.serving_state == ServingState::Leading {
        metrics.add(Counter::Proposals, ensemble.commits + ensemble.outstanding_proposals);
    } else if matches!(ensemble.serving_state, ServingState::Following | ServingState::Observing) {
        metrics.add(Counter::CommitsReceived, ensemble.commits);
    }
}
