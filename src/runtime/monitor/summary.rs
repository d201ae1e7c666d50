//! The figures that the web console samples in the background.
//!
//! `mntr` reports the same figures, but it is too expensive for sampling: it also reads all quotas and lists the open
//! files. Every client connection is an open file, so the cost grows with the number of clients, even if they are idle.

use std::sync::Arc;

use zoo_core::ids::{ServerId, Zxid};
use zoo_core::latency::{Operations, Stages};
use zoo_core::quorum::Membership;
use zoo_core::replica::message::{EnsembleReport, ServingState};
use zoo_core::time::Instant;

use super::info::ServerInfo;
use super::status_reports::StatusReports;
use crate::admin::metrics::Counter;

/// A server's state and cumulative latencies at one moment. A summary does not keep any version of the tree in memory.
#[derive(Clone, Debug)]
pub struct ServerSummary {
    /// Information that is fixed at startup.
    pub info: Arc<ServerInfo>,
    /// The server's id; 0 on a standalone server.
    pub id: ServerId,
    /// The server's role.
    pub serving_state: ServingState,
    /// When the server took its current role.
    pub since: Instant,
    /// The plaintext client port; 0 if there is none.
    pub client_port: u16,
    /// The last applied transaction.
    pub zxid: Zxid,
    /// The number of znodes.
    pub znodes: u64,
    /// The number of ephemeral znodes.
    pub ephemerals: u64,
    /// The total size of all znode paths and znode data, in bytes.
    pub data_bytes: u64,
    /// Sessions on all members.
    pub sessions: u64,
    /// Client connections.
    pub connections: u64,
    /// The number of watches that this server's clients have set.
    pub watches: u64,
    /// The number of requests in progress.
    pub outstanding: u64,
    /// Slow log operations since startup or `srst`.
    pub slow_syncs: u64,
    /// Latencies by operation since startup or `srst`.
    pub operations: Operations,
    /// Latencies by stage, since startup or `srst`.
    pub stages: Stages,
    /// On an ensemble member: its report and the current configuration.
    pub ensemble: Option<(EnsembleReport, Membership)>,
}

impl StatusReports {
    /// Merges the reports that were gathered for `srvr` into one `ServerSummary`. Does not access files. Returns `None`
    /// if no reports were gathered.
    pub fn into_summary(self) -> Option<ServerSummary> {
        let (query_result, conf) = (self.query_result?, self.status.about.conf);
        let replica = &query_result.replica;
        let membership = conf.member.and_then(|member| Membership::parse_text(&member.membership).ok());
        let mut summary = ServerSummary {
            info: self.info,
            id: ServerId(conf.server_id),
            serving_state: replica.ensemble.as_ref().map_or(self.serving_state, |ensemble| ensemble.serving_state),
            since: self.since,
            client_port: self.status.server.client_port,
            zxid: self.version.zxid(),
            znodes: self.status.server.node_count,
            ephemerals: self.version.ephemeral_count() as u64,
            data_bytes: self.version.approximate_data_size(),
            sessions: replica.session_count,
            connections: self.status.server.connections,
            watches: 0,
            outstanding: 0,
            slow_syncs: replica.metrics.counter(Counter::SlowSyncs).unwrap_or(0),
            operations: Operations::default(),
            stages: replica.stages.clone(),
            ensemble: replica.ensemble.clone().zip(membership),
        };
        for shard in &query_result.shards {
            summary.operations.merge(&shard.stats.operations);
            summary.stages.merge(&shard.stats.stages);
            summary.watches += shard.watches;
            summary.outstanding += shard.outstanding;
        }
        Some(summary)
    }
}
