//! Timing metrics for the log and for elections. The replica's event loop measures them, because the replica itself has
//! no clock.

use std::time::Duration;

use zoo_core::ids::Zxid;
use zoo_core::latency::{Distribution, Stage, Stages};
use zoo_core::replica::message::{QueryKind, ServingState};
use zoo_core::storage::core::{Command, FileEvent, Report};
use zoo_core::storage::disk::Took;
use zoo_core::time::Instant;

use crate::admin::metrics::{Counter, Measure, Metrics};
use crate::rt::clock;
use crate::server::shard::QueryResult;

/// Startup metrics.
pub(in crate::server) struct Recovery {
    pub(in crate::server) took: Duration,
    pub(in crate::server) snapshot_took: Duration,
    pub(in crate::server) log_took: Duration,
    /// Transactions replayed from the log.
    pub(in crate::server) transactions: u64,
}

/// Holds the replica's metrics, and the start times of the operations that are being timed.
pub(super) struct Stopwatch {
    metrics: Metrics,
    stages: Stages,
    /// The number of expired sessions at the last reset of the metrics.
    expired_before: u64,
    mismatches_before: u64,
    snapshot_begun: Option<Instant>,
    /// `electing_since` is when the current election began. `unavailable_since` is when the server stopped serving
    /// clients.
    electing_since: Option<Instant>,
    unavailable_since: Option<Instant>,
    /// The time at which the leader was elected. It is cleared when this server starts serving clients under that
    /// leader.
    elected_at: Option<Instant>,
    /// The durations of elections that have not been added to the metrics yet. They are kept here until the server's
    /// new role is known, because an observer does not report election times.
    elections: Distribution,
    election_count: u64,
    /// The last transaction that is durable.
    durable: Zxid,
}

impl Stopwatch {
    pub(super) fn new(recovery: &Recovery, durable: Zxid, now: Instant) -> Self {
        let mut metrics = Metrics::default();
        metrics.record(Measure::StartupSnapshotLoadTime, recovery.snapshot_took.as_micros() as u64);
        metrics.record(Measure::DbInitTime, recovery.took.as_micros() as u64);
        if recovery.transactions > 0 {
            metrics.record(Measure::StartupTxnsLoadTime, recovery.log_took.as_micros() as u64);
            metrics.record(Measure::StartupTxnsLoaded, recovery.transactions);
        }
        Self {
            metrics,
            stages: Stages::default(),
            expired_before: 0,
            mismatches_before: 0,
            snapshot_begun: None,
            electing_since: Some(now),
            unavailable_since: Some(now),
            elected_at: None,
            elections: Distribution::default(),
            election_count: 0,
            durable,
        }
    }

    /// Records that a leader is known. `count` is the number of elections so far, which a transfer does not raise.
    pub(super) fn elected(&mut self, now: Instant, count: u64) {
        self.elected_at = Some(now);
        let was_election = std::mem::replace(&mut self.election_count, count) != count;
        if let Some(since) = self.electing_since.take().filter(|_| was_election) {
            self.elections.record(now.since(since).as_micros() as u64);
        }
    }

    /// Records a change of role.
    pub(super) fn role_changed(&mut self, serving_state: ServingState, now: Instant) {
        match serving_state {
            ServingState::Standalone => {}
            ServingState::Looking | ServingState::ReadOnly => {
                self.electing_since.get_or_insert(now);
                self.unavailable_since.get_or_insert(now);
            }
            ServingState::Leading | ServingState::Following | ServingState::Observing => {
                let elections = std::mem::take(&mut self.elections);
                if serving_state != ServingState::Observing {
                    self.metrics.add_values(Measure::ElectionTime, &elections);
                }
                let elected_at = self.elected_at.take();
                if let Some(since) = self.unavailable_since.take() {
                    let passed = |since: Instant| now.since(since).as_micros() as u64;
                    self.metrics.record(Measure::UnavailableTime, passed(since));
                    match (serving_state, elected_at) {
                        (ServingState::Leading, _) => {
                            self.metrics.record(Measure::LeaderUnavailableTime, passed(since))
                        }
                        (ServingState::Following, Some(at)) => {
                            self.metrics.record(Measure::FollowerSyncTime, passed(at))
                        }
                        (ServingState::Observing, Some(at)) => {
                            self.metrics.record(Measure::ObserverSyncTime, passed(at))
                        }
                        _ => {}
                    }
                }
            }
        }
    }

    /// Updates the metrics after a frame of the log has become durable.
    fn on_durable(&mut self, through: Zxid, took: Took) {
        let before = std::mem::replace(&mut self.durable, through);
        let first = if before.epoch() == through.epoch() { before.counter() } else { 0 };
        self.metrics.record(Measure::SyncBatchSize, u64::from(through.counter().saturating_sub(first)));
        if let Some(write) = took.write {
            self.stages.record_n(Stage::LogWrite, write, 1);
        }
        if let Some(sync) = took.sync {
            self.stages.record_n(Stage::Sync, sync, 1);
            self.metrics.record(Measure::SyncTime, sync.as_micros() as u64);
        }
    }

    /// Starts or cancels the timer that measures how long a snapshot takes. Call it when `command` is sent to the log
    /// core.
    pub(super) fn on_command(&mut self, command: &Command) {
        match command {
            Command::Snapshot(_) => self.snapshot_begun = Some(clock::now()),
            // Both commands cancel a running snapshot.
            Command::Truncate { .. } | Command::Install { .. } => self.snapshot_begun = None,
            _ => {}
        }
    }

    /// Updates the timing metrics when the log reports a durable write or the end of a snapshot.
    pub(super) fn on_report(&mut self, report: &Report, now: Instant) {
        match *report {
            Report::Durable { through, took } => self.on_durable(through, took),
            Report::Files(FileEvent::Lost { ref files }) => self.metrics.add(Counter::LostFiles, files.len() as u64),
            Report::SnapshotDone(_) | Report::SnapshotFailed { .. } => {
                if let Some(begun) = self.snapshot_begun.take() {
                    self.metrics.record(Measure::SnapshotTime, now.since(begun).as_micros() as u64);
                }
            }
            _ => {}
        }
    }

    pub(super) fn count_slow_operation(&mut self) {
        self.metrics.add(Counter::SlowSyncs, 1);
    }

    /// Adds the stopwatch's metrics to the answer that is being collected in `query_result`. If `kind` comes from the
    /// `srst` command, the metrics are reset afterwards.
    pub(super) fn add_to(&mut self, kind: QueryKind, query_result: &mut QueryResult) {
        let expired = query_result.replica.expired_count;
        let mismatches = query_result.replica.ensemble.as_ref().map_or(0, |ensemble| ensemble.digest_mismatches);
        let metrics = &mut query_result.metrics;
        metrics.merge(&self.metrics);
        metrics.add(Counter::StaleSessionsExpired, expired - self.expired_before);
        metrics.add(Counter::DigestMismatches, mismatches - self.mismatches_before);
        query_result.replica.stages.merge(&self.stages);
        if kind == QueryKind::ResetStats {
            self.metrics.reset();
            self.stages.reset();
            self.expired_before = expired;
            self.mismatches_before = mismatches;
        }
    }
}
