//! Closes connections when waiting cannot free memory.
//!
//! - Watches stay until their client removes them. At their limit, the connection with the most is closed. If new watches
//!   were rejected instead, one client could keep all others from setting any.
//! - A client that neither reads nor sends keeps its buffers. That is tolerated until others wait for the memory.
//! - Watch events cannot wait. If they exhaust the budget, the largest backlog is closed.

use std::cmp::Reverse;
use std::sync::atomic::Ordering;

use super::memory::SMALL_BYTES;
use crate::ids::SessionId;
use crate::metrics::Counter;
use crate::replica::message::{CloseReason, ConnectionId};
use crate::shard::connection::{Resource, Wait};
use crate::shard::{Connection, Shard};
use crate::watch::Watcher;

/// While others wait for memory, stalled connections may keep what is in use divided by this number.
const STALLED_DIVISOR: usize = 3;

impl Shard {
    /// Closes connections if the watches of all shards together exceed the memory limit, and this shard's watches also
    /// exceed their share of that limit.
    #[inline]
    pub(crate) fn limit_watches(&mut self) {
        let (max, shards) = (self.options.watch_bytes_max, self.shared.shards());
        if self.watches.bytes() * shards > max {
            self.report_watch_bytes();
            let all: usize = self.shared.watch_bytes.iter().map(|bytes| bytes.load(Ordering::Relaxed)).sum();
            self.shed_watchers(all.saturating_sub(max).min(self.watches.bytes() - max / shards));
        }
    }

    /// Tells the other shards how much memory this shard's watches use.
    pub(crate) fn report_watch_bytes(&self) {
        self.shared.watch_bytes[usize::from(self.number)].store(self.watches.bytes(), Ordering::Relaxed);
    }

    /// Frees `excess` bytes of watches by closing the connections with the most watches. The watches of connections
    /// that are already closing count as freed.
    #[cold]
    fn shed_watchers(&mut self, excess: usize) {
        if excess == 0 {
            return;
        }
        let bytes_of = |shard: &Self, connection: &Connection| shard.watches.bytes_of(Watcher(connection.id.slot));
        let closing = self.connections.values().filter(|connection| connection.is_closing());
        let mut freed: usize = closing.map(|connection| bytes_of(self, connection)).sum();
        while freed < excess {
            let staying = self.connections.values().filter(|connection| !connection.is_closing());
            let largest =
                staying.map(|connection| (bytes_of(self, connection), connection)).max_by_key(|(bytes, _)| *bytes);
            let Some((bytes @ 1.., connection)) = largest else { return };
            tracing::warn!(
                target: "client",
                peer = %connection.peer, session = %connection.session, bytes, max_total_bytes = self.options.watch_bytes_max,
                "watches use too much memory, closing the connection with the most watches; more memory allows more"
            );
            self.shed(connection.id);
            freed += bytes;
        }
    }

    /// Closes the connections with the most unsent output and unhandled input, until the buffers are within the budget.
    /// Stalled connections go first.
    pub(crate) fn shed_backlogs(&mut self) {
        while self.memory.is_exhausted() {
            // Skip connections that are already closing, because they will release their backlog anyway. Four-letter
            // commands are an exception: all their output is sent while they close, so it would displace sessions.
            let staying = self
                .connections
                .values_mut()
                .filter(|connection| !connection.is_closing() || connection.session == SessionId::NONE);
            let backlogs = staying.map(|connection| {
                connection.account_buffers();
                (connection.is_stalled(), connection.backlog(), connection.id, connection.peer)
            });
            let largest = backlogs.filter(|(_, bytes, ..)| *bytes > 0).max();
            let Some((_, bytes, id, peer)) = largest else { return };
            tracing::warn!(
                target: "client",
                %peer, session = %self.connections[id.slot].session, bytes, max_total_bytes = self.memory.budget(),
                "too many unsent responses and incomplete requests, closing the connection with the largest backlog; \
                 more memory allows more"
            );
            self.shed(id);
        }
    }

    /// Closes the largest stalled connections, if they hold much of the memory that others wait for.
    pub(crate) fn shed_stalled(&mut self) {
        const MEMORY: [Resource; 2] = [Resource::RequestMemory, Resource::ResponseMemory];
        // Scarce memory may pause a long read of another shard.
        if !self.memory.is_scarce() && !MEMORY.iter().any(|resource| self.schedule.is_awaited(*resource)) {
            return;
        }
        // The input of a connection that waits will free nothing for the others.
        let holders = || {
            self.connections
                .values()
                .filter(|connection| connection.is_blocked() || !MEMORY.map(Wait::For).contains(&connection.wait))
        };
        let mut stalled: Vec<_> = holders()
            .filter(|connection| connection.is_stalled())
            .map(|connection| (connection.held(), connection.id, connection.peer))
            .collect();
        let allowed = holders().map(Connection::held).sum::<usize>() / STALLED_DIVISOR;
        let mut kept: usize = stalled.iter().map(|(bytes, ..)| bytes).sum();
        stalled.sort_unstable_by_key(|holder| Reverse(*holder));
        for (bytes, id, peer) in stalled {
            if kept <= allowed || bytes < SMALL_BYTES {
                break;
            }
            tracing::warn!(
                target: "client",
                %peer, session = %self.connections[id.slot].session, bytes, max_total_bytes = self.memory.budget(),
                "client has stopped reading or sending while others need its memory, closing connection; more memory \
                 allows more"
            );
            self.shed(id);
            kept -= bytes;
        }
    }

    /// Closes a connection because of a limit. The caller logs which.
    pub(crate) fn shed(&mut self, id: ConnectionId) {
        self.stats.metrics.add(Counter::ConnectionsShed, 1);
        self.abort(id, CloseReason::ResourceLimit);
    }
}
