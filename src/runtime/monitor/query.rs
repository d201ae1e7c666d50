//! The queries that need data from every shard and from the replica. The replica's event loop collects the answers.

use std::sync::Arc;

use zoo_core::replica::message::{QueryKind, ReplicaReport};
use zoo_core::shard::ShardStats;

use super::listings::{Reservation, TooLarge};
use super::watch_list::{WatchCount, WatchList};
use crate::admin::keyed::Keyed;
use crate::admin::recorded::Recorded;
use crate::admin::status::ConnectionStatus;

/// A query to the replica and all shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Query {
    /// The shard that asks.
    pub(crate) shard: u8,
    /// The shard's id for this query, used to route the answer.
    pub(crate) ticket: u32,
    /// The kind of query.
    pub(crate) kind: QueryKind,
}

/// The complete answer to a query.
#[derive(Default)]
pub(crate) struct QueryResult {
    /// Its measurements include those of the replica's event loop.
    pub(crate) replica: ReplicaReport,
    /// In no particular order.
    pub(crate) shards: Vec<ShardPart>,
    pub(crate) keyed: Keyed,
    /// The sum of the values that `srst` has cleared.
    pub(crate) before_reset: Option<Arc<Recorded>>,
}

/// The data that one shard contributes to the response to a command.
#[derive(Debug)]
pub(crate) struct ShardPart {
    pub(crate) stats: ShardStats,
    pub(crate) outstanding: u64,
    pub(crate) watches: u64,
    pub(crate) cached_list_bytes: u64,
    pub(crate) lists: Result<ShardLists, TooLarge>,
}

/// The lists that a shard has copied for a command. Those that the command does not need are empty.
#[derive(Debug)]
pub(crate) struct ShardLists {
    pub(crate) connections: Vec<ConnectionStatus>,
    pub(crate) watched: WatchList,
    pub(crate) counted: WatchCount,
    pub(crate) reservation: Reservation,
}

impl ShardLists {
    pub(crate) fn new(reservation: Reservation) -> Self {
        Self { connections: Vec::new(), watched: WatchList::default(), counted: WatchCount::default(), reservation }
    }
}
