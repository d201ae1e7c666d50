//! Timing metrics for the log and for elections. The replica's event loop measures them, because the replica itself has
//! no clock.

use std::sync::Arc;
use std::time::Duration;

use zoo_core::ids::Zxid;
use zoo_core::latency::{Distribution, Stage, Stages};
use zoo_core::replica::message::{Gathered, Part, Question, Standing};
use zoo_core::storage::core::{Command, FileEvent, Report};
use zoo_core::storage::disk::Took;
use zoo_core::time::Instant;

use crate::admin::figures::{Counter, Figures, Measure};
use crate::rt::clock;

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
    figures: Figures,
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
    /// The last transaction that is durable.
    durable: Zxid,
}

impl Stopwatch {
    pub(super) fn new(recovery: &Recovery, durable: Zxid, now: Instant) -> Self {
        let mut figures = Figures::default();
        figures.record(Measure::StartupSnapshotLoadTime, recovery.snapshot_took.as_micros() as u64);
        figures.record(Measure::DbInitTime, recovery.took.as_micros() as u64);
        if recovery.transactions > 0 {
            figures.record(Measure::StartupTxnsLoadTime, recovery.log_took.as_micros() as u64);
            figures.record(Measure::StartupTxnsLoaded, recovery.transactions);
        }
        Self {
            figures,
            stages: Stages::default(),
            expired_before: 0,
            mismatches_before: 0,
            snapshot_begun: None,
            electing_since: Some(now),
            unavailable_since: Some(now),
            elected_at: None,
            elections: Distribution::default(),
            durable,
        }
    }

    /// Records that an election has chosen a leader.
    pub(super) fn elected(&mut self, now: Instant) {
        self.elected_at = Some(now);
        if let Some(since) = self.electing_since.take() {
            self.elections.record(now.since(since).as_micros() as u64);
        }
    }

    /// Records a change of role.
    pub(super) fn role_changed(&mut self, standing: Standing, now: Instant) {
        match standing {
            Standing::Standalone => {}
            Standing::Looking | Standing::ReadOnly => {
                self.electing_since.get_or_insert(now);
                self.unavailable_since.get_or_insert(now);
            }
            Standing::Leading | Standing::Following | Standing::Observing => {
                let elections = std::mem::take(&mut self.elections);
                if standing != Standing::Observing {
                    self.figures.add_values(Measure::ElectionTime, &elections);
                }
                let elected_at = self.elected_at.take();
                if let Some(since) = self.unavailable_since.take() {
                    let passed = |since: Instant| now.since(since).as_micros() as u64;
                    self.figures.record(Measure::UnavailableTime, passed(since));
                    match (standing, elected_at) {
                        (Standing::Leading, _) => self.figures.record(Measure::LeaderUnavailableTime, passed(since)),
                        (Standing::Following, Some(at)) => self.figures.record(Measure::FollowerSyncTime, passed(at)),
                        (Standing::Observing, Some(at)) => self.figures.record(Measure::ObserverSyncTime, passed(at)),
                        _ => {}
                    }
                }
            }
        }
    }

    /// Updates the metrics after a frame of the log has become durable.
    fn wrote(&mut self, through: Zxid, took: Took) {
        let before = std::mem::replace(&mut self.durable, through);
        let first = if before.epoch() == through.epoch() { before.counter() } else { 0 };
        self.figures.record(Measure::SyncBatchSize, u64::from(through.counter().saturating_sub(first)));
        if let Some(write) = took.write {
            self.stages.record_n(Stage::LogWrite, write, 1);
        }
        if let Some(sync) = took.sync {
            self.stages.record_n(Stage::Sync, sync, 1);
            self.figures.record(Measure::SyncTime, sync.as_micros() as u64);
        }
    }

    /// Starts or cancels the timer that measures how long a snapshot takes. Call it when `command` is sent to the log
    /// core.
    pub(super) fn commanded(&mut self, command: &Command) {
        match command {
            Command::Snapshot(_) => self.snapshot_begun = Some(clock::now()),
            // Both commands cancel a running snapshot.
            Command::Truncate { .. } | Command::Install { .. } => self.snapshot_begun = None,
            _ => {}
        }
    }

    /// Updates the timing metrics when the log reports a durable write or the end of a snapshot.
    pub(super) fn reported(&mut self, report: &Report, now: Instant) {
        match *report {
            Report::Durable { through, took } => self.wrote(through, took),
            Report::Files(FileEvent::Lost { ref files }) => self.figures.add(Counter::LostFiles, files.len() as u64),
            Report::SnapshotDone(_) | Report::SnapshotFailed { .. } => {
                if let Some(begun) = self.snapshot_begun.take() {
                    self.figures.record(Measure::SnapshotTime, now.since(begun).as_micros() as u64);
                }
            }
            _ => {}
        }
    }

    pub(super) fn count_slow_operation(&mut self) {
        self.figures.add(Counter::SlowSyncs, 1);
    }

    /// Adds the stopwatch's metrics to the answer that is being collected in `gathered`. If `question` comes from the
    /// `srst` command, the metrics are reset afterwards.
    pub(super) fn add_to(&mut self, question: Question, gathered: &mut Gathered) {
        let expired = gathered.replica.expired_count;
        let mismatches = gathered.replica.ensemble.as_ref().map_or(0, |ensemble| ensemble.digest_mismatches);
        let mut figures = self.figures.clone();
        figures.add(Counter::StaleSessionsExpired, expired - self.expired_before);
        figures.add(Counter::DigestMismatches, mismatches - self.mismatches_before);
        gathered.parts.push(Part(Arc::new(figures)));
        gathered.replica.stages.merge(&self.stages);
        if question == Question::ResetStats {
            self.figures.reset();
            self.stages.reset();
            self.expired_before = expired;
            self.mismatches_before = mismatches;
        }
    }
}
