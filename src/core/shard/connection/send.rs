//! Passes the connections' output to their sockets.

use std::mem;

use super::{Audience, Phase, Sending, Wait};
use crate::ids::SessionId;
use crate::metrics::Counter;
use crate::replica::message::{CloseReason, ConnectionId};
use crate::shard::schedule::Job;
use crate::shard::{Sent, Shard};
use crate::watch::Watcher;

impl Shard {
    /// Reports that a full socket may have space again.
    pub fn writable(&mut self, id: ConnectionId) {
        if let Some(connection) = self.connections.find(id).filter(|connection| connection.sending == Sending::Blocked)
        {
            connection.sending = Sending::Ready;
            connection.mark_dirty(&mut self.dirty);
        }
    }

    /// Counts a frame that was added to the connection's output, and schedules a flush.
    #[inline]
    pub(crate) fn count_sent(&mut self, slot: u32) {
        let connection = &mut self.connections[slot];
        connection.stats.sent += 1;
        self.stats.packets_sent += 1;
        connection.mark_dirty(&mut self.dirty);
    }

    /// Flushes every connection that has new output. It runs no request and removes no watch, so it is safe while a
    /// batch is only partly published.
    #[inline]
    pub(crate) fn flush_dirty(&mut self) {
        if !self.dirty.is_empty() {
            let mut dirty = mem::take(&mut self.dirty);
            dirty.drain(..).for_each(|slot| self.flush(slot));
            self.dirty = dirty;
            self.measure_turn();
        }
        (self.turn.bytes, self.turn.watch_steps) = (0, 0);
    }

    /// Offers a connection's output to its socket once, and defers the rest.
    fn flush(&mut self, slot: u32) {
        let connection = &mut self.connections[slot];
        let id = connection.id;
        connection.is_dirty = false;
        // Hundreds of connections may have long output. Copying even a little for each would make this turn too long.
        if connection.sending == Sending::Ready && (connection.output.is_long() || self.send_some(slot)) {
            self.connections[slot].sending = Sending::Deferred;
            self.schedule.push(Job::Send(id));
        }
        let connection = &mut self.connections[slot];
        if !self.turn.is_empty() {
            connection.flushed_at = self.clock.now();
        }
        if !connection.output.is_empty() {
            connection.output.limit_tail();
            connection.account_buffers();
            self.shed_backlogs();
        }
    }

    /// One step of [`Job::Send`]. Returns whether another must follow.
    pub(crate) fn send_deferred(&mut self, id: ConnectionId) -> bool {
        self.connections.find(id).is_some() && self.send_some(id.slot)
    }

    /// Makes at most one write. Returns whether more could be sent at once.
    fn send_some(&mut self, slot: u32) -> bool {
        let may_answer = self.check_lease();
        let connection = &mut self.connections[slot];
        // Four-letter commands need no lease, so that health checks do not have to wait.
        if !may_answer && connection.session != SessionId::NONE && !connection.output.is_empty() {
            connection.sending = Sending::Withheld;
            return false;
        }
        let audience = Audience {
            identities: &connection.identities,
            auth: &self.options.auth,
            watches: &self.watches,
            watcher: Watcher(slot),
        };
        let copied = match &mut connection.translator {
            None => connection.output.prepare(audience),
            Some(translator) => connection.output.prepare_translated(audience, translator),
        };
        if let Some(copied) = copied {
            connection.stats.sent += copied.events;
            self.stats.packets_sent += copied.events;
            self.stats.metrics.add(Counter::WatchBytes, copied.bytes);
        }
        let (id, bytes) = (connection.id, connection.output.next());
        match (!bytes.is_empty()).then(|| connection.socket.send(bytes)) {
            None => {}
            Some(Sent::Bytes(len)) => {
                // Progress is a heartbeat only while pings go unnoticed. A frozen client's kernel accepts
                // megabytes, and the client would otherwise keep its session and its locks.
                if connection.output.is_backlogged() && connection.misses_pings() {
                    connection.last_active = self.clock.now();
                }
                connection.output.consume(len);
                connection.sent_bytes += len as u64;
            }
            Some(Sent::Full) => {
                connection.output.consume(0);
                connection.sending = Sending::Blocked;
                return false;
            }
            Some(Sent::Lost) => {
                self.abort(id, CloseReason::ClientGone);
                return false;
            }
        }
        self.on_sent(slot)
    }

    /// Resumes or closes a connection whose output has shrunk. Returns whether more can be sent.
    fn on_sent(&mut self, slot: u32) -> bool {
        let connection = &mut self.connections[slot];
        connection.account_buffers();
        let has_more = connection.output.is_sendable();
        if !has_more {
            connection.sending = Sending::Ready;
            if matches!(connection.phase, Phase::Closing(_)) && connection.output.is_empty() {
                connection.phase = Phase::Closed;
                self.closed.push(slot);
            }
        }
        self.end_back_pressure(slot);
        has_more
    }

    /// Resumes a connection that no longer has to wait for its client.
    #[inline]
    pub(crate) fn end_back_pressure(&mut self, slot: u32) {
        let connection = &self.connections[slot];
        if connection.wait == Wait::Client && !connection.back_pressure().pauses_requests() {
            // If the connection ran at once, a client that reads fast could keep this turn from ending.
            self.set_wait(slot, Wait::Slice);
        }
    }
}
