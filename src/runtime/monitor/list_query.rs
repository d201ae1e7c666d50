//! Lists a shard's connections and watches for the web console.
//!
//! Unlike the commands `cons` and `wchp`, a list query runs in short slices and limits how much data it copies. Clients
//! are served between the slices, so the result does not describe one exact moment.

use std::time::Duration;

use tokio::sync::oneshot;
use zoo_core::ids::SessionId;
use zoo_core::shard::{ClientName, Connection, Interest, Shard};
use zoo_core::time::{Instant, WallTime};
use zoo_core::watch::{WatchCounts, Watcher};

use super::filter::Filter;
use super::listings::{CONNECTION_BYTES, ENTRY_BYTES, Reservation};
use crate::admin::status::{ConnectionSession, ConnectionStatus};

/// Maximum total size, in bytes, of the watched paths that one list query copies from all shards.
const PATH_BYTES_MAX: usize = 16 << 20;

/// The memory that a copied path uses in addition to its text.
const PATH_OVERHEAD_BYTES: usize = 64;

/// A query that asks each shard to list its connections or watches.
#[derive(Clone, Debug)]
pub enum ListQuery {
    /// All connections.
    Connections,
    /// All watched paths that match the filter.
    Watches(Filter),
    /// The paths that one session watches.
    WatchesOf(SessionId),
}

/// The result of a [`ListQuery`]. The shards add to it one after another.
#[derive(Debug)]
pub struct ListResult {
    /// Each connection, with the number of paths that it watches, and its login.
    pub connections: Vec<(ConnectionStatus, u32, Option<ClientName>)>,
    /// Watched paths, in no particular order. A path may occur more than once.
    pub paths: Vec<(Box<str>, WatchCounts)>,
    /// Whether paths or connections were left out because there are too many.
    pub is_partial: bool,
    /// The memory of the result, and of sorting and merging it.
    pub reservation: Reservation,
}

impl ListResult {
    pub(crate) const fn new(reservation: Reservation) -> Self {
        Self { connections: Vec::new(), paths: Vec::new(), is_partial: false, reservation }
    }

    /// Adds the connection in `slot`, if there is one. Returns `None` if the list query must end.
    fn add_connection(&mut self, shard: &Shard, slot: u32, sessionless_timeout: Duration) -> Option<()> {
        if let Some(connection) = shard.connections().get(slot) {
            self.reserve(CONNECTION_BYTES)?;
            let status = connection_status(connection, sessionless_timeout, |_| WallTime(0));
            let watched = shard.watches().path_count_of(Watcher(slot));
            let login = connection.login_name().cloned();
            self.connections.push((ConnectionStatus { expires: None, ..status }, watched, login));
        }
        shard.connections().slots().contains(&slot).then_some(())
    }

    /// Reserves memory for one more entry. Returns `None` if the list query must end.
    fn reserve(&mut self, bytes: usize) -> Option<()> {
        self.reservation.grow(bytes).inspect_err(|_| self.is_partial = true).ok()
    }

    /// Adds the connections or watches of one of several `shards` as deferred work, and sends the result to `reply`.
    /// `timeout` is that of a connection without a session.
    pub(crate) fn continue_on(
        self,
        shard: &mut Shard,
        query: ListQuery,
        (timeout, shards): (Duration, usize),
        reply: oneshot::Sender<Self>,
    ) {
        let mut space = PATH_BYTES_MAX / shards;
        let owner = match query {
            ListQuery::WatchesOf(session) => shard
                .connections()
                .values()
                .find(|connection| connection.session == session)
                .map(|connection| connection.id),
            _ => None,
        };
        let mut indexes = 0..u32::MAX;
        let mut add_next = move |shard: &Shard, result: &mut Self| {
            let index = indexes.next()?;
            let ((path, counts), filter) = match &query {
                ListQuery::Connections => return result.add_connection(shard, index, timeout),
                ListQuery::Watches(filter) => (shard.watches().census(index)?, Some(filter)),
                ListQuery::WatchesOf(_) => {
                    (shard.watches().census_of(Watcher(shard.connection(owner?)?.id.slot), index)?, None)
                }
            };
            if counts.total() > 0 && filter.is_none_or(|filter| filter.matches(path)) {
                let left = space.checked_sub(path.len() + PATH_OVERHEAD_BYTES);
                result.is_partial |= left.is_none();
                space = left?;
                result.reserve(path.len() + ENTRY_BYTES)?;
                result.paths.push((path.into(), counts));
            }
            Some(())
        };
        // The send fails if the query has timed out.
        shard.defer(self, move |shard, result| add_next(shard, result).is_some(), |_, result| _ = reply.send(result));
    }
}

pub(crate) fn connection_status(
    connection: &Connection,
    sessionless_timeout: Duration,
    wall_of: impl Fn(Instant) -> WallTime,
) -> ConnectionStatus {
    let stats = &connection.stats;
    let session = (connection.session != SessionId::NONE).then(|| ConnectionSession {
        id: connection.session,
        last_op: stats.last_op,
        timeout_ms: connection.timeout().as_millis() as u32,
        last_cxid: (stats.last_xid >= 0 && stats.last_op.is_some()).then_some(stats.last_xid),
        last_zxid: stats.last_zxid,
        last_response_ms: stats.last_answer.as_millis(),
        last_latency_us: stats.latency_last_us,
        latency: stats.latency,
    });
    let timeout = match connection.session {
        SessionId::NONE => sessionless_timeout,
        _ => connection.timeout(),
    };
    ConnectionStatus {
        peer: connection.peer,
        accepted: connection.since,
        is_secure: connection.is_secure(),
        reading: connection.interest() == Interest::Read,
        writing: connection.is_blocked(),
        queued: connection.outstanding() as u64,
        received: stats.received,
        sent: stats.sent,
        expires: Some(wall_of(connection.last_active + timeout)),
        session,
    }
}
