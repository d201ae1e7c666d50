//! Limits the memory of watches and of buffers. At each limit, the shard closes the connection that uses the most.
//!
//! The alternative would be to reject new watches at the limit. But then one client could use up the budget, and all
//! other clients would fail to set watches.

use std::sync::atomic::Ordering;

use crate::ids::SessionId;
use crate::shard::{Connection, Shard};
use crate::watch::Watcher;

/// Watches may use this many times as much memory as unsent responses. Unsent responses may use an eighth of the
/// server's memory, so watches may use a quarter.
const BUFFERED_MULTIPLE: usize = 2;

impl Shard {
    /// Closes connections if the watches of all shards together exceed the memory limit, and this shard's watches also
    /// exceed their share of that limit.
    #[inline]
    pub(crate) fn limit_watches(&mut self) {
        let share = self.options.buffered_bytes_max.saturating_mul(BUFFERED_MULTIPLE);
        if self.watches.bytes() > share {
            self.report_watch_bytes();
            let shards = &self.shared.watch_bytes;
            let all: usize = shards.iter().map(|bytes| bytes.load(Ordering::Relaxed)).sum();
            let excess = all.saturating_sub(share.saturating_mul(shards.len()));
            self.shed_watchers(excess.min(self.watches.bytes() - share));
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
            let largest = staying.map(|own| (bytes_of(self, own), own)).max_by_key(|(bytes, _)| *bytes);
            let Some((bytes @ 1.., connection)) = largest else { return };
            tracing::warn!(
                target: "client",
                peer = %connection.peer, session = %connection.session, bytes,
                "watches use too much memory, closing the connection with the most watches"
            );
            self.abort(connection.id);
            freed += bytes;
        }
    }

    /// Closes the connections with the most unsent output and unhandled input, until the buffers are within the limit.
    pub(crate) fn shed_backlogs(&mut self) {
        while self.memory.is_over_limit() {
            // Skip connections that are already closing, because they will release their backlog anyway. Four-letter
            // commands are an exception: all their output is sent while they close, so it would displace sessions.
            let staying =
                self.connections.values_mut().filter(|own| !own.is_closing() || own.session == SessionId::NONE);
            let backlogs = staying.map(|connection| {
                connection.account_buffers();
                (connection.backlog(), connection.id, connection.peer)
            });
            let Some((bytes @ 1.., id, peer)) = backlogs.max_by_key(|(bytes, ..)| *bytes) else { return };
            tracing::warn!(
                target: "client",
                %peer, bytes, max_total_bytes = self.options.buffered_bytes_max,
                "too many unsent responses and incomplete requests, closing the connection with the largest backlog"
            );
            self.abort(id);
        }
    }
}
