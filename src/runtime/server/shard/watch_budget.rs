//! Limits the total memory that watches use. When the limit is exceeded, the shard closes the connection with the most
//! watches.
//!
//! The alternative would be to reject new watches at the limit. But then one client could use up the budget, and all
//! other clients would fail to set watches.

use std::sync::atomic::Ordering;

use super::connection::Phase;
use super::{Shard, State};

/// Watches may use this many times as much memory as unsent responses. Unsent responses may use an eighth of the
/// server's memory, so watches may use a quarter.
const BUFFERED_MULTIPLE: usize = 2;

impl Shard {
    /// Closes connections if the watches of all shards together exceed the memory limit, and this shard's watches also
    /// exceed their share of that limit.
    #[inline]
    pub(super) fn limit_watches(&self, state: &mut State) {
        let share = self.options.buffered_bytes_max.saturating_mul(BUFFERED_MULTIPLE);
        if state.watches.bytes() > share {
            self.report_watch_bytes(state);
            let shards = &self.shared.watch_bytes;
            let all: usize = shards.iter().map(|bytes| bytes.load(Ordering::Relaxed)).sum();
            let excess = all.saturating_sub(share.saturating_mul(shards.len()));
            state.shed_watchers(excess.min(state.watches.bytes() - share));
        }
    }

    /// Tells the other shards how much memory this shard's watches use.
    pub(super) fn report_watch_bytes(&self, state: &State) {
        self.shared.watch_bytes[usize::from(self.number)].store(state.watches.bytes(), Ordering::Relaxed);
    }
}

impl State {
    /// Frees `excess` bytes of watches by closing the connections with the most watches. The watches of connections
    /// that are already closing count as freed.
    #[cold]
    fn shed_watchers(&mut self, excess: usize) {
        if excess == 0 {
            return;
        }
        let bytes_of = |slot| self.watches.bytes_of(Self::watcher(slot));
        // A connection that is already closing will soon have removed its watches, so count them as freed.
        let closing = self.connections.iter().filter(|(_, connection)| connection.phase == Phase::Closing);
        let mut freed: usize = closing.map(|(slot, _)| bytes_of(slot)).sum();
        while freed < excess {
            let staying = self.connections.iter_mut().filter(|(_, connection)| connection.phase != Phase::Closing);
            let largest =
                staying.map(|(slot, connection)| (bytes_of(slot), connection)).max_by_key(|(bytes, _)| *bytes);
            let Some((bytes @ 1.., connection)) = largest else { return };
            tracing::warn!(
                target: "client",
                peer = %connection.peer, session = %connection.session, bytes,
                "watches use too much memory, closing the connection with the most watches"
            );
            connection.abort();
            freed += bytes;
        }
    }
}
