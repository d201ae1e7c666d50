//! The figures that the web console samples in the background.
//!
//! `mntr` reports the same figures, but it is too expensive for sampling: it also reads all quotas and lists the open
//! files. Every client connection is an open file, so the cost grows with the number of clients, even if they are idle.

use std::sync::Arc;

use zoo_core::ids::{ServerId, Zxid};
use zoo_core::latency::{Operations, Stages};
use zoo_core::quorum::Membership;
use zoo_core::replica::message::{EnsembleReport, Standing};
use zoo_core::time::Instant;

use super::gathering::{Gathering, ShardPart};
use crate::admin::figures::{Counter, Figures};
use crate::server::options::About;

/// A server's state and cumulative latencies at one moment. A reading does not keep any version of the tree in memory.
#[derive(Clone, Debug)]
pub struct Reading {
    /// Information that is fixed at startup.
    pub about: Arc<About>,
    /// The server's id; 0 on a standalone server.
    pub id: ServerId,
    /// The server's role.
    pub standing: Standing,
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

impl Gathering {
    /// Merges the reports that were gathered for `srvr` into one `Reading`. Does not access files. Returns `None` if no
    /// reports were gathered.
    pub fn into_reading(self) -> Option<Reading> {
        let (gathered, conf) = (self.gathered?, self.status.about.conf);
        let replica = &gathered.replica;
        let membership = conf.member.and_then(|member| Membership::parse_text(&member.membership).ok());
        let mut reading = Reading {
            about: self.about,
            id: ServerId(conf.server_id),
            standing: replica.ensemble.as_ref().map_or(self.standing, |ensemble| ensemble.standing),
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
            slow_syncs: 0,
            operations: Operations::default(),
            stages: replica.stages.clone(),
            ensemble: replica.ensemble.clone().zip(membership),
        };
        for part in &gathered.parts {
            if let Some(shard) = part.0.downcast_ref::<ShardPart>() {
                reading.operations.merge(&shard.stats.operations);
                reading.stages.merge(&shard.stats.stages);
                reading.watches += shard.watches;
                reading.outstanding += shard.outstanding;
            } else if let Some(figures) = part.0.downcast_ref::<Figures>() {
                reading.slow_syncs += figures.counter(Counter::SlowSyncs).unwrap_or(0);
            }
        }
        Some(reading)
    }
}
