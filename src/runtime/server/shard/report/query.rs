//! The queries that need data from every shard and from the replica. The replica's event loop collects the answers.

use std::sync::Arc;

use zoo_core::metrics::Metrics;
use zoo_core::replica::message::{QueryKind, ReplicaReport};
use zoo_core::shard::ShardStats;

use super::watch_list::{WatchCount, WatchList};
use crate::admin::keyed::Keyed;
use crate::admin::recorded::Recorded;
use crate::admin::status::ConnectionStatus;
use crate::server::listings::{Reservation, TooLarge};

/// A query to the replica and all shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::server) struct Query {
    /// The shard that asks.
    pub(in crate::server) shard: u8,
    /// The shard's id for this query, used to route the answer.
    pub(in crate::server) ticket: u32,
    /// The kind of query.
    pub(in crate::server) kind: QueryKind,
}

/// The complete answer to a query.
#[derive(Default)]
pub(in crate::server) struct QueryResult {
    pub(in crate::server) replica: ReplicaReport,
    /// In no particular order.
    pub(in crate::server) shards: Vec<ShardPart>,
    /// The measurements of the replica's event loop.
    pub(in crate::server) metrics: Metrics,
    pub(in crate::server) keyed: Keyed,
    /// The sum of the values that `srst` has cleared.
    pub(in crate::server) before_reset: Option<Arc<Recorded>>,
}

/// The data that one shard contributes to the response to a command.
#[derive(Debug)]
pub(in crate::server) struct ShardPart {
    pub(super) stats: ShardStats,
    pub(super) outstanding: u64,
    pub(super) watches: u64,
    pub(super) lists: Result<ShardLists, TooLarge>,
}

/// The lists that a shard has copied for a command. Those that the command does not need are empty.
#[derive(Debug)]
pub(super) struct ShardLists {
    pub(super) connections: Vec<ConnectionStatus>,
    pub(super) watched: WatchList,
    pub(super) counted: WatchCount,
    pub(super) reservation: Reservation,
}

impl ShardLists {
    pub(super) fn new(reservation: Reservation) -> Self {
        Self { connections: Vec::new(), watched: WatchList::default(), counted: WatchCount::default(), reservation }
    }
}
