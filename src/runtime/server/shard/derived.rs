//! Derives Apache's `mntr` metrics from this server's own measurements, each time `mntr` runs.

use zoo_core::latency::{Kind, Milestone, Stage};
use zoo_core::replica::message::{EnsembleReport, ReplicaReport, Standing};

use super::stats::ShardStats;
use crate::admin::figures::{Counter, Figures, Latency, Measure};

/// Computes the derived metrics from `stats`, the merged statistics of all threads. Metrics that are not computed here
/// appear in the result as zero. Apache also reports zero for metrics that do not apply to the server's role.
pub(super) fn figures(stats: &ShardStats, replica: &ReplicaReport) -> Figures {
    let mut figures = Figures::of(Counter::ALL, Measure::ALL, Latency::ALL);
    let (reads, updates) = (stats.operations.of_kind(Kind::Read), stats.operations.of_kind(Kind::Update));
    figures.add_latency(Latency::Read, &reads);
    figures.add_latency(Latency::Update, &updates);
    for &milestone in Milestone::ALL {
        if let Some(values) = replica.milestones.get(milestone) {
            figures.add_latency(Latency::of(milestone), values);
        }
    }
    let proposed = replica.milestones.get(Milestone::Proposed);
    figures.add(Counter::ProposalsReceived, proposed.map_or(0, |values| values.tally().count));

    let queues = &replica.queues;
    figures.add(Counter::ChangesQueued, queues.changes);
    figures.add(Counter::ChangesRemoved, queues.changes.saturating_sub(queues.changes_in_flight));
    figures.add_values(Measure::PrepQueueSize, &queues.batched);
    figures.add_values(Measure::LearnerQueueSize, &queues.forwarded);
    figures.add_values(Measure::InflightDiffs, &queues.diffs);
    figures.add_values(Measure::InflightSnaps, &queues.snapshots);

    let add_stage = |figures: &mut Figures, latency, stage| {
        if let Some(values) = stats.stages.get(stage) {
            figures.add_latency(latency, values);
        }
    };
    if replica.ensemble.as_ref().is_none_or(|ensemble| ensemble.standing == Standing::Leading) {
        figures.add(Counter::Prepared, stats.operations.tally().count);
        add_stage(&mut figures, Latency::PrepQueue, Stage::Queue);
    }
    if replica.ensemble.is_some() {
        figures.add_latency(Latency::ReadCommitProc, &stats.reads.waits(reads.tally().count));
        figures.add_latency(Latency::WriteCommitProc, &updates);
        add_stage(&mut figures, Latency::WriteCommitted, Stage::Publish);
        add_stage(&mut figures, Latency::ReadFinal, Stage::Answer);
        add_stage(&mut figures, Latency::WriteFinal, Stage::Answer);
    }
    figures
}

/// Adds an ensemble member's synchronization, proposal and commit counters to `figures`. `srst` does not reset these
/// counters.
pub(super) fn add_ensemble_counters(figures: &mut Figures, ensemble: &EnsembleReport) {
    figures.add(Counter::DiffSyncs, ensemble.syncs.diffs);
    figures.add(Counter::SnapSyncs, ensemble.syncs.snapshots);
    figures.add(Counter::WriteSlowdowns, ensemble.syncs.slowdowns);
    figures.add(Counter::Revalidations, ensemble.syncs.revalidations);
    figures.add(Counter::Commits, ensemble.commits);
    if ensemble.standing == Standing::Leading {
        figures.add(Counter::Proposals, ensemble.commits + ensemble.outstanding_proposals);
    } else if matches!(ensemble.standing, Standing::Following | Standing::Observing) {
        figures.add(Counter::CommitsReceived, ensemble.commits);
    }
}
