//! Server metrics, under Apache's names.
//!
//! Each thread keeps its own [`Metrics`], so recording never blocks. The copies of all threads are merged when a
//! response needs them. Latencies are recorded in microseconds and reported in milliseconds, as in Apache.
//! Per-operation and per-stage latencies are in [`crate::latency`].

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

pub use crate::latency::Tally;
use crate::latency::{Distribution, Histogram};
use crate::names;

macro_rules! counters {
    ($($(#[$doc:meta])* $counter:ident = $name:literal $(, own: $own:literal, $help:literal)?;)*) => {
        names! {
            /// Counters, which only increase until `srst` resets them. `mntr` omits one whose name is empty.
            Counter { $($(#[$doc])* $(#[doc = $help])? $counter = $name,)* }
        }

        impl Counter {
            /// The name and the help text in `/metrics`, if Apache's Prometheus output lacks this counter.
            pub const fn own(self) -> Option<(&'static str, &'static str)> {
                match self {
                    $($(Self::$counter => Some(($own, $help)),)?)*
                    _ => None,
                }
            }
        }
    };
}

counters! {
    /// Bytes of requests read.
    BytesReceived = "bytes_received_count";
    /// Response bytes, without pings and without the length field of each frame.
    ResponseBytes = "response_bytes";
    /// Bytes of watch events, without the length field of each frame.
    WatchBytes = "watch_bytes";
    /// Connections that asked for a session.
    ConnectionRequests = "connection_request_count";
    /// Connections refused because of a limit.
    ConnectionsRejected = "connection_rejected";
    /// Connections that clients ended without closing their session.
    ConnectionsDropped = "connection_drop_count";
    /// Handshakes that presented an existing session.
    ConnectionsRevalidated = "connection_revalidate_count";
    /// Connections closed because they did not request a session in time.
    SessionlessConnectionsExpired = "sessionless_connections_expired";
    /// Sessions that expired.
    StaleSessionsExpired = "stale_sessions_expired";
    /// Requests longer than `jute.maxbuffer`.
    LargeRequestsRejected = "large_requests_rejected";
    /// Requests that waited longer than `throttled_op_wait_time`.
    ThrottledOps = "throttled_ops";
    /// Client requests that were answered.
    Prepared = "prep_processor_request_queued";
    /// Transactions that this member has seen committed.
    Commits = "request_commit_queued";
    /// TLS handshakes in progress.
    TlsHandshakes = "outstanding_tls_handshake";
    /// Transactions sent to the log.
    SyncProcessorQueued = "sync_processor_request_queued";
    SlowSyncs = "fsync_threshold_exceed_count", own: "zoo_slow_syncs_total",
        "Disk stalls longer than fsync.warningthresholdms.";
    LostFiles = "lost_data_files_count", own: "zoo_lost_data_files_total",
        "Needed data files that another program removed or changed.";
    /// Transactions whose recorded digest differed from the digest of this server's tree.
    DigestMismatches = "digest_mismatches_count";
    AuditWritten = "audit_written_count", own: "zoo_audit_written_total",
        "Records written to the audit log.";
    AuditDropped = "audit_dropped_count", own: "zoo_audit_dropped_total",
        "Records that the audit log dropped.";
    /// Connections closed because too many TLS handshakes were in progress.
    TlsHandshakesExceeded = "tls_handshake_exceeded";
    /// Failed TLS handshakes.
    UnsuccessfulHandshakes = "unsuccessful_handshake";
    /// Apache counts the failures that end its process. This server counts the seconds with a full disk or memory.
    UnrecoverableErrors = "unrecoverable_error_count";
    /// The number of responses that were dropped because their connection was already closed or closing.
    StaleReplies = "stale_replies";
    /// TLS connections closed because the server was not serving.
    ClosedNotServing = "cnxn_closed_without_zk_server_running";
    /// The number of znode changes made by the transactions that this server created.
    ChangesQueued = "outstanding_changes_queued";
    /// How many of the changes counted by `ChangesQueued` are no longer waiting to be committed.
    ChangesRemoved = "outstanding_changes_removed";
    /// How many times the leader synchronized a learner by sending it the missing records.
    DiffSyncs = "diff_count";
    /// Learners that the leader synchronized by sending a snapshot.
    SnapSyncs = "snap_count";
    WriteSlowdowns = "write_slowdown_count", own: "zoo_write_slowdowns_total",
        "Times that the leader slowed writes for a joining voter.";
    /// Sessions that learners revalidated with the leader for reconnecting clients.
    Revalidations = "revalidate_count";
    /// Transactions that the leader proposed.
    Proposals = "proposal_count";
    /// Transactions that a learner received.
    ProposalsReceived = "learner_proposal_received_count";
    /// The number of transactions for which a learner has received a commit.
    CommitsReceived = "learner_commit_received_count";
    /// `addauth ensemble` requests that gave this ensemble's name (`EnsembleAuthenticationProvider`).
    EnsembleNamed = "ensemble_auth_success";
    /// `addauth ensemble` requests that gave the name of a different ensemble.
    OtherEnsembleNamed = "ensemble_auth_fail";
    /// `addauth ensemble` requests whose name was not checked, because it was empty or the server accepts any name.
    EnsembleNotCompared = "ensemble_auth_skip";
    /// Plain connections to an admin port that also accepts TLS.
    InsecureAdmin = "insecure_admin_count";
    /// `snapshot` commands that failed.
    SnapshotErrors = "snapshot_error_count";
    /// `snapshot` commands that came too soon after the previous one.
    SnapshotsRateLimited = "snapshot_rate_limited_count";
    /// `restore` commands that failed.
    RestoreErrors = "restore_error_count";
    /// `restore` commands that came too soon after the previous one.
    RestoresRateLimited = "restore_rate_limited_count";
    /// Transactions that this server has committed as the leader, without reconfigurations.
    LeaderCommits = "commit_count";
    /// TTL znodes that were created.
    TtlCreated = "ttl_node_created_count";
    /// TTL znodes that were deleted or have expired.
    TtlDeleted = "ttl_node_deleted_count";
    Transactions = "", own: "zoo_transactions_total", "Transactions that this server created or applied.";
    Snapshots = "", own: "zoo_snapshots_total", "Snapshots that this server wrote.";
    RequestsRefused = "requests_refused_count", own: "zoo_requests_refused_total",
        "Requests that a limit answered with an error.";
    ConnectionsShed = "connections_shed_count", own: "zoo_connections_shed_total",
        "Connections that a limit closed.";
    IncompleteCatchUps = "", own: "zoo_watch_catch_ups_incomplete_total",
        "Catch-ups of persistent watches that may lack events.";
}

names! {
    /// The summary metrics. Each is reported as an average, a minimum, a maximum, a count and a sum.
    Measure {
        /// The duration of one sync of the log, in microseconds.
        SyncTime = "fsynctime",
        /// The time to write one snapshot, in microseconds.
        SnapshotTime = "snapshottime",
        /// Duration of the recovery at startup, in microseconds.
        DbInitTime = "dbinittime",
        /// The time to load the snapshot at startup, in microseconds.
        StartupSnapshotLoadTime = "startup_snap_load_time",
        /// The time to replay the log at startup, in microseconds.
        StartupTxnsLoadTime = "startup_txns_load_time",
        /// Transactions replayed at start.
        StartupTxnsLoaded = "startup_txns_loaded",
        /// The number of transactions that one log sync made durable.
        SyncBatchSize = "sync_processor_batch_size",
        /// The number of transactions that are already waiting for the log, sampled whenever more are appended.
        SyncQueueSize = "sync_processor_queue_size",
        /// Watches fired by one NodeCreated.
        NodeCreatedWatches = "node_created_watch_count",
        /// The number of watches that one NodeDeleted event fired.
        NodeDeletedWatches = "node_deleted_watch_count",
        /// Watches fired by one NodeDataChanged.
        NodeChangedWatches = "node_changed_watch_count",
        /// The number of watches that one NodeChildrenChanged event fired.
        NodeChildrenWatches = "node_children_watch_count",
        /// Microseconds from the start of an election until this server knew the leader.
        ElectionTime = "election_time",
        /// The time from the start of an election until this server served clients again, in microseconds.
        UnavailableTime = "unavailable_time",
        /// Like `UnavailableTime`, for elections that this server won.
        LeaderUnavailableTime = "leader_unavailable_time",
        /// The time from the end of an election until this server started serving as a follower, in microseconds.
        FollowerSyncTime = "follower_sync_time",
        /// Like `FollowerSyncTime`, for an observer.
        ObserverSyncTime = "observer_sync_time",
        /// The number of DIFF or TRUNC synchronizations in progress, sampled whenever one starts or ends.
        InflightDiffs = "inflight_diff_count",
        /// Like `InflightDiffs`, but for SNAP synchronizations.
        InflightSnaps = "inflight_snap_count",
        /// The number of transactions in each batch that this server created. It is reported as the queue size, because
        /// all these transactions waited in the queue until the batch started.
        PrepQueueSize = "prep_processor_queue_size",
        /// The number of requests that a learner took from its shards in one iteration of its event loop.
        LearnerQueueSize = "learner_request_processor_queue_size",
        /// The time to create one transaction, in microseconds.
        PrepTime = "prep_process_time",
        /// The time to pass one transaction to the log and the learners, in microseconds.
        ProposalTime = "proposal_process_time",
        /// The duration of a log write and sync, divided by the number of its transactions, in microseconds.
        SyncProcessTime = "sync_process_time",
        /// The duration of one `restore` command, in microseconds.
        RestoreTime = "restore_time",
        /// The tokens that the connection throttle lacks, sampled whenever it admits a connect request.
        ConnectionTokenDeficit = "connection_token_deficit",
    }
}

impl Measure {
    /// Whether the value is recorded in microseconds and reported in milliseconds.
    pub const fn is_time(self) -> bool {
        matches!(
            self,
            Self::SyncTime
                | Self::SnapshotTime
                | Self::DbInitTime
                | Self::StartupSnapshotLoadTime
                | Self::StartupTxnsLoadTime
                | Self::ElectionTime
                | Self::UnavailableTime
                | Self::LeaderUnavailableTime
                | Self::FollowerSyncTime
                | Self::ObserverSyncTime
                | Self::PrepTime
                | Self::ProposalTime
                | Self::SyncProcessTime
                | Self::RestoreTime
        )
    }
}

names! {
    /// Latencies in microseconds, reported as summaries with percentiles.
    Latency {
        /// The time from the arrival of a read request until its response.
        Read = "readlatency",
        /// The time from the arrival of a write request until its response.
        Update = "updatelatency",
        /// The time from a transaction's creation until a follower has received its proposal.
        Proposed = "proposal_latency",
        /// The time from a transaction's creation until this leader or follower has written it to its log.
        Acknowledged = "proposal_ack_creation_latency",
        /// The time from a transaction's creation until the leader knows that a quorum has acknowledged it.
        Committed = "quorum_ack_latency",
        /// The time from a transaction's creation until a learner is told that it is committed.
        CommitHeard = "commit_propagation_latency",
        /// The time from a transaction's creation until it is published to readers.
        Applied = "propagation_latency",
        /// The time that a request spends in the stage `queue`. This stage starts when the request is passed to the
        /// replica. It ends when the request's batch is sent to the log and the followers.
        PrepQueue = "prep_processor_queue_time_ms",
        /// The time for one write and sync of the log.
        SyncFlush = "sync_processor_queue_flush_time_ms",
        /// The time from a write's commit until the shard has the new version of the tree (the stage `publish`).
        WriteCommitted = "local_write_committed_time_ms",
        /// The time from finishing a response until it is written to the socket (the stage `answer`). It covers both
        /// reads and writes.
        ReadFinal = "read_final_proc_time_ms",
        /// The same values as `ReadFinal`.
        WriteFinal = "write_final_proc_time_ms",
        /// The time that a transaction waits for the log: `SyncQueueAndFlush` minus `SyncFlush`.
        SyncQueue = "sync_processor_queue_time_ms",
        /// The time from passing a transaction to the log until the replica knows that it is durable.
        SyncQueueAndFlush = "sync_processor_queue_and_flush_time_ms",
        /// The time to prepare the closing of a session. This is an approximation: the server records how long the
        /// replica spent handling all events of the loop iteration in which the session was closed.
        CloseSessionPrep = "close_session_prep_time",
        /// The time that a read waits for earlier writes of its session.
        ReadCommitProc = "read_commitproc_time_ms",
        /// The time from the arrival of a write request until its response. This metric has the same values as
        /// `Update`, but only ensemble members report it.
        WriteCommitProc = "write_commitproc_time_ms",
        /// For a write that a client sent to another server: the time that this server takes to commit it and make it
        /// visible. This is an approximation: the server records the duration of the replica's whole loop iteration in
        /// which the write is committed.
        ServerWriteCommitted = "server_write_committed_time_ms",
    }
}

/// The metrics of one thread, or of several threads merged.
///
/// A metric is reported only after it has been declared or a value has been recorded for it. Reporting zero for a
/// metric that nothing measures would be misleading.
#[derive(Clone, Debug)]
pub struct Metrics {
    counters: [Option<u64>; Counter::ALL.len()],
    measures: [Option<Distribution>; Measure::ALL.len()],
    latencies: [Option<Histogram>; Latency::ALL.len()],
}

impl Default for Metrics {
    fn default() -> Self {
        Self { counters: [None; _], measures: [const { None }; _], latencies: [const { None }; _] }
    }
}

impl Metrics {
    /// Creates a set that contains only the given metrics, each with the value zero.
    pub fn of(counters: &[Counter], measures: &[Measure], latencies: &[Latency]) -> Self {
        let mut metrics = Self::default();
        counters.iter().for_each(|&counter| metrics.counters[counter as usize] = Some(0));
        measures.iter().for_each(|&measure| metrics.measures[measure as usize] = Some(Distribution::default()));
        latencies.iter().for_each(|&latency| metrics.latencies[latency as usize] = Some(Histogram::default()));
        metrics
    }

    /// Adds to a counter.
    #[inline]
    pub fn add(&mut self, counter: Counter, count: u64) {
        *self.counters[counter as usize].get_or_insert_default() += count;
    }

    /// Records a measured value. Durations are in microseconds.
    pub fn record(&mut self, measure: Measure, value: u64) {
        self.measures[measure as usize].get_or_insert_default().record(value);
    }

    /// Records `value` `count` times.
    pub fn record_n(&mut self, measure: Measure, value: u64, count: u64) {
        self.measures[measure as usize].get_or_insert_default().record_n(value, count);
    }

    /// Merges `values` into the distribution of the metric `measure`.
    pub fn add_values(&mut self, measure: Measure, values: &Distribution) {
        self.measures[measure as usize].get_or_insert_default().merge(values);
    }

    /// Records the same latency for `count` requests.
    pub fn record_latency(&mut self, latency: Latency, took: Duration, count: u64) {
        if count > 0 {
            self.latencies[latency as usize].get_or_insert_default().record_n(took, count);
        }
    }

    /// Merges the histogram `values` into the histogram of the metric `latency`.
    pub fn add_latency(&mut self, latency: Latency, values: &Histogram) {
        self.latencies[latency as usize].get_or_insert_default().merge(values);
    }

    /// Adds the metrics of `other`.
    pub fn merge(&mut self, other: &Self) {
        for (mine, others) in self.counters.iter_mut().zip(&other.counters) {
            if let Some(others) = others {
                *mine.get_or_insert_default() += others;
            }
        }
        for (mine, others) in self.measures.iter_mut().zip(&other.measures) {
            if let Some(others) = others {
                mine.get_or_insert_default().merge(others);
            }
        }
        for (mine, others) in self.latencies.iter_mut().zip(&other.latencies) {
            if let Some(others) = others {
                mine.get_or_insert_default().merge(others);
            }
        }
    }

    /// Resets all values (`srst`). The metrics stay declared, so none of them disappears from the reports.
    pub fn reset(&mut self) {
        self.counters.iter_mut().flatten().for_each(|count| *count = 0);
        self.measures.iter_mut().flatten().for_each(|values| *values = Distribution::default());
        self.latencies.iter_mut().flatten().for_each(Histogram::reset);
    }

    /// A counter's value. `None` if it was never declared or recorded.
    pub fn counter(&self, counter: Counter) -> Option<u64> {
        self.counters[counter as usize]
    }

    /// A summary's count, sum, minimum and maximum. `None` if it was never declared or recorded.
    pub fn measure(&self, measure: Measure) -> Option<&Tally> {
        self.distribution(measure).map(Distribution::tally)
    }

    /// A summary's full distribution, which also provides quantiles. `None` if the summary was never declared or
    /// recorded.
    pub fn distribution(&self, measure: Measure) -> Option<&Distribution> {
        self.measures[measure as usize].as_ref()
    }

    /// The histogram of `latency`, in microseconds. `None` if no histogram has been created for it yet.
    pub fn latency(&self, latency: Latency) -> Option<&Histogram> {
        self.latencies[latency as usize].as_ref()
    }
}

/// The counters of the threads that have no [`Metrics`] of their own, because they count only rare events.
#[derive(Debug)]
pub struct SharedCounters([AtomicU64; Counter::ALL.len()]);

impl Default for SharedCounters {
    fn default() -> Self {
        Self([const { AtomicU64::new(0) }; _])
    }
}

impl SharedCounters {
    /// Adds to a counter.
    pub fn add(&self, counter: Counter, count: u64) {
        self.0[counter as usize].fetch_add(count, Ordering::Relaxed);
    }

    /// Moves all counts into `metrics`.
    pub fn drain_into(&self, metrics: &mut Metrics) {
        for (&counter, count) in Counter::ALL.iter().zip(&self.0) {
            metrics.add(counter, count.swap(0, Ordering::Relaxed));
        }
    }
}

/// Response sizes in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResponseBytes {
    /// The size of the most recent response.
    pub last: u64,
    /// The smallest response.
    pub min: u64,
    /// The largest response.
    pub max: u64,
}

impl ResponseBytes {
    /// Records the size of one response.
    pub fn record(known: &mut Option<Self>, len: u64) {
        *known = Some(match *known {
            None => Self { last: len, min: len, max: len },
            Some(known) => Self { last: len, min: known.min.min(len), max: known.max.max(len) },
        });
    }

    /// Merges the response sizes that two threads recorded. The `last` field of the result may come from either thread.
    #[must_use]
    pub fn merge(one: Option<Self>, other: Option<Self>) -> Option<Self> {
        match (one, other) {
            (Some(one), Some(other)) => {
                Some(Self { last: other.last, min: one.min.min(other.min), max: one.max.max(other.max) })
            }
            (one, other) => one.or(other),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn per_thread_metrics_merge() {
        let (mut one, mut other) = (Metrics::default(), Metrics::default());
        one.add(Counter::WatchBytes, 2);
        other.add(Counter::WatchBytes, 3);
        one.record(Measure::SyncTime, 100);
        other.record(Measure::SyncTime, 300);
        let mut reads = Histogram::default();
        for us in 1..=100 {
            reads.record_us(us * 1000, 1);
        }
        one.add_latency(Latency::Read, &reads);
        one.merge(&other);
        assert_eq!(one.counter(Counter::WatchBytes), Some(5));
        let values = |tally: &Tally| (tally.count, tally.sum, tally.min(), tally.max());
        assert_eq!(one.measure(Measure::SyncTime).map(values), Some((2, 400, 100, 300)));
        let p95 = one.latency(Latency::Read).map(|reads| reads.quantile(0.95));
        assert!(p95.is_some_and(|p95| (94_000..=97_000).contains(&p95)), "{p95:?}");
        one.reset();
        assert_eq!(one.counter(Counter::WatchBytes), Some(0), "the counter stays registered after a reset");
        assert_eq!(one.measure(Measure::SyncTime), Some(&Tally::default()));
        assert_eq!(one.latency(Latency::Read).map(|reads| reads.quantile(0.99)), Some(0));
    }

    #[test]
    fn unregistered_metrics_are_absent() {
        let mut metrics = Metrics::of(&[Counter::WatchBytes], &[Measure::SyncTime], &[Latency::Read]);
        metrics.merge(&Metrics::default());
        assert_eq!((metrics.counter(Counter::WatchBytes), metrics.counter(Counter::ResponseBytes)), (Some(0), None));
        assert!(metrics.measure(Measure::SyncTime).is_some() && metrics.measure(Measure::DbInitTime).is_none());
        assert!(metrics.latency(Latency::Read).is_some() && metrics.latency(Latency::Update).is_none());
    }
}
