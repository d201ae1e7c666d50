//! The shard's periodic work: it reports which clients are alive, and closes the connections that have timed out.

use std::time::Duration;

use super::{Connection, Phase, Resource, Resuming, Wait};
use crate::ids::SessionId;
use crate::metrics::Counter;
use crate::replica::message::{CloseReason, ShardItem};
use crate::shard::Shard;
use crate::time::Instant;

impl Shard {
    /// Call this every [`Options::tick_period`](crate::shard::Options::tick_period).
    pub fn tick(&mut self) {
        let now = self.clock.now();
        // A very late tick means that the process was paused, so the clients' messages may still be unread.
        let is_on_time = now.since(self.last_tick) <= self.options.tick_period() + self.options.sessionless_timeout / 2;
        (self.pause, self.last_tick) = (self.last_pause(now), now);
        for slot in self.connections.slots() {
            if self.connections.get(slot).is_some_and(|connection| !matches!(connection.phase, Phase::Closed)) {
                self.report_liveness(slot, now);
                self.check_deadlines(slot, now, is_on_time);
                // Memory may no longer be tight.
                self.end_back_pressure(slot);
                let connection = &mut self.connections[slot];
                connection.check_progress(now);
                if connection.wait.needs_early_pings() && matches!(connection.phase, Phase::Open) {
                    self.answer_early_ping(slot);
                }
            }
        }
        self.forget_closed_waiters();
        self.shed_stalled();
        self.shed_overdue_reads(now);
        self.report_watch_bytes();
        self.trim_lists(now);
        self.clients.tick(now, |id| self.connections.live(id).is_some());
        self.refresh_limits();
        self.sampler.tick(now);
    }

    /// Applies the operator's changes of the limits.
    pub(super) fn refresh_limits(&mut self) {
        if self.clients.poll_limits(&self.shared.limits) {
            self.connections.values_mut().for_each(|connection| self.clients.apply_limits(&mut connection.client));
        }
    }

    fn report_liveness(&mut self, slot: u32, now: Instant) {
        let connection = &mut self.connections[slot];
        match &connection.phase {
            Phase::Open => {
                if connection.is_presumed_alive(now) {
                    connection.last_active = now;
                }
                self.outgoing.items.extend(connection.poll_heartbeat());
            }
            Phase::Connecting { since, resuming: Some(resuming), .. } => {
                let Resuming { session, password, timeout_ms } = **resuming;
                self.outgoing.items.push(ShardItem::Resuming { session, password, timeout_ms, since: *since });
            }
            _ => {}
        }
        if connection.reads_ahead() {
            // Other connections may have freed the memory for that.
            connection.socket.wake();
        }
        connection.queue.trim();
        connection.output.trim();
    }

    fn check_deadlines(&mut self, slot: u32, now: Instant, is_on_time: bool) {
        let connection = &mut self.connections[slot];
        let id = connection.id;
        let is_silent = now.since(connection.last_active) > connection.timeout() + self.options.sessionless_timeout;
        match connection.phase {
            Phase::Connecting { .. } => {}
            // This matters only for an idle client. A request after the move already closes the connection.
            Phase::Moved(since) if now.since(since).as_millis() >= u128::from(self.options.tick_ms) => {
                self.abort(id, CloseReason::SessionMoved)
            }
            Phase::Closing(Some(deadline)) if now >= deadline => self.abort(id, CloseReason::ClientSilent),
            // Session expiry would not close every dead connection: the session may live on at another server.
            _ if is_silent && is_on_time => {
                // As in Apache, the metric also counts silent connections that have a session.
                self.stats.metrics.add(Counter::SessionlessConnectionsExpired, 1);
                self.abort(id, CloseReason::ClientSilent);
            }
            Phase::Open if is_on_time && connection.is_unheard(now) => {
                tracing::info!(
                    target: "client",
                    peer = %connection.peer, session = %connection.session,
                    "nothing has arrived from a limited client for a session timeout, closing connection; the client can \
                     reconnect and keep its session"
                );
                self.shed(id);
            }
            Phase::Open if connection.socket.is_at_key_limit() => {
                connection.phase = Phase::Draining(CloseReason::TlsKeyLimit);
                if matches!(connection.wait, Wait::Input | Wait::Client) {
                    self.set_wait(slot, Wait::For(Resource::TurnEnd));
                }
            }
            _ => {}
        }
    }
}

impl Connection {
    /// The session's timeout, or zero without a session.
    pub fn timeout(&self) -> Duration {
        Duration::from_millis(u64::from(self.timeout_ms.unsigned_abs()))
    }

    /// Whether the client counts as alive although the shard does not read its pings.
    fn is_presumed_alive(&mut self, now: Instant) -> bool {
        match self.wait {
            Wait::Input => false,
            Wait::Client => self.poll_new_data(),
            // Some clients do not ping while they wait for a response, so silence is excused for one session timeout.
            // If it were excused for longer, a dead client would keep its session and its locks.
            Wait::For(
                Resource::Lease
                | Resource::RequestMemory
                | Resource::ResponseMemory
                | Resource::LongRead
                | Resource::CatchUp,
            ) => self.poll_new_data() || now.since(self.arrived) <= self.timeout(),
            Wait::For(Resource::Rate) => {
                // Old bytes that move from the socket into the buffer are no sign of life.
                let total = self.received_bytes + self.socket.unread() as u64;
                self.heard = (total, if total > self.heard.0 { now } else { self.heard.1 });
                true
            }
            Wait::Session
            | Wait::Responses
            | Wait::Login
            | Wait::Slice
            | Wait::LongRead
            | Wait::Share
            | Wait::For(_) => true,
        }
    }

    /// Whether a limit delays the requests of a client that has sent nothing for a session timeout. The client may be dead, and
    /// its backlog must not keep its locks. Or all buffers are full, and it cannot send. Only a live client will reconnect.
    fn is_unheard(&self, now: Instant) -> bool {
        self.wait == Wait::For(Resource::Rate) && now.since(self.heard.1) > self.timeout()
    }

    /// Whether the socket has received data since the last call.
    fn poll_new_data(&mut self) -> bool {
        let before = std::mem::replace(&mut self.unread, self.socket.unread());
        self.unread != before
    }

    /// Returns a heartbeat for the replica if the session's client has been active since the last call.
    pub(crate) fn poll_heartbeat(&mut self) -> Option<ShardItem> {
        let is_new = self.session != SessionId::NONE && self.last_active > self.last_reported;
        self.last_reported = self.last_active;
        is_new.then_some(ShardItem::Heartbeat { connection: self.id, session: self.session, at: self.last_active })
    }
}
