//! Opens and closes connections.

use std::mem;
use std::net::SocketAddr;
use std::rc::Rc;

use bytes::Bytes;

use super::{Connection, Identities, Output, Phase, Sending, Wait};
use crate::metrics::Counter;
use crate::pipeline::auth;
use crate::replica::message::{CloseReason, ConnectionId, ShardItem};
use crate::shard::schedule::Job;
use crate::shard::{Shard, Socket};
use crate::time::WallTime;
use crate::watch::Watcher;
use crate::wire::acl::Id;

/// How many watches of a closed connection are removed in one step. Thousands of connections may close in one turn, and
/// each takes its first step at once.
const WATCHES_AT_ONCE: usize = 100;

impl Shard {
    /// Adds a connection, whose client has proved `identities` so far.
    pub fn accept(
        &mut self,
        socket: Rc<dyn Socket>,
        peer: SocketAddr,
        identities: Vec<Id<'static>>,
        since: WallTime,
    ) -> ConnectionId {
        self.refresh_limits();
        let mut client = self.clients.of_address(peer.ip(), self.clock.now());
        self.clients.identify(&mut client, &identities);
        let (who, times) = ((Identities::new(identities), client), (self.clock.now(), since));
        let slot = self.connections.insert(|slot, generation| {
            let id = ConnectionId { shard: self.number, slot, generation };
            Connection::new(id, (socket, peer), who, &self.memory, self.options.unsent_pause_bytes, times)
        });
        self.connections[slot].id
    }

    /// Reports the end of a TLS handshake, with the subject of the client's certificate if it has one.
    pub fn secured(&mut self, id: ConnectionId, subject: Option<&str>) {
        let Some(connection) = self.connections.live(id) else { return };
        connection.last_active = self.clock.now();
        let Some(subject) = subject else { return };
        tracing::debug!(target: "client", peer = %connection.peer, subject, "client presented a certificate");
        if connection.identities.add(auth::x509_identities(subject, &self.options.auth)).is_err() {
            tracing::warn!(
                target: "client",
                peer = %connection.peer, "the subject of the client's certificate is too long, closing connection"
            );
            return self.abort(id, CloseReason::Logged);
        }
        self.clients.identify(&mut connection.client, &connection.identities);
    }

    /// Reports that a new connection has sent a four-letter command, which the host answers with [`Self::end_command`].
    pub fn begin_command(&mut self, id: ConnectionId) {
        self.stats.packets_received += 1;
        if let Some(connection) = self.connections.live(id) {
            (connection.phase, connection.last_active) = (Phase::Command, self.clock.now());
        }
    }

    /// Sends `text`, and then closes the connection. If the host has accounted for the text's memory (`is_reserved`),
    /// it is shared. Otherwise it is copied, and counts as an unsent response.
    pub fn end_command(&mut self, id: ConnectionId, text: &Bytes, is_reserved: bool) {
        let Some(connection) = self.connections.live(id) else { return };
        if is_reserved {
            connection.output.push_listing(text.clone());
            // A long listing may take long to send. If the client stops reading, it is closed like any silent client.
            connection.phase = Phase::Closing(None);
            connection.mark_dirty(&mut self.dirty);
        } else {
            connection.output.tail.extend_from_slice(text);
            self.close_after_output(id.slot, CloseReason::Requested);
        }
    }

    /// Reports that the client will send nothing more. The requests that have already arrived still run.
    pub fn end_of_input(&mut self, id: ConnectionId) {
        let Some(connection) = self.connections.live(id) else { return };
        connection.has_input_ended = true;
        if connection.wait == Wait::Input {
            self.on_client_gone(id.slot);
        }
    }

    pub(crate) fn on_client_gone(&mut self, slot: u32) {
        if !self.connections[slot].queue.has_close() {
            self.stats.metrics.add(Counter::ConnectionsDropped, 1);
        }
        self.hang_up(slot, CloseReason::ClientGone);
    }

    /// Handles a session's move to another server.
    pub(crate) fn on_session_moved(&mut self, id: ConnectionId) {
        // Withheld responses would reach the client long after its session has moved.
        let has_lease = self.check_lease();
        match self.connections.find(id) {
            Some(own) if !has_lease || matches!(own.phase, Phase::Connecting { .. }) => {
                self.abort(id, CloseReason::SessionMoved)
            }
            Some(own) if matches!(own.phase, Phase::Open) => own.phase = Phase::Moved(self.clock.now()),
            _ => {}
        }
    }

    /// Closes a connection once its output is sent, or after `drain_timeout`.
    pub(crate) fn close_after_output(&mut self, slot: u32, reason: CloseReason) {
        self.check_slow_write(slot, self.clock.now());
        let connection = &mut self.connections[slot];
        connection.log_close(reason, self.clock.now(), self.version.zxid());
        connection.stop(Phase::Closing(Some(self.clock.now() + self.options.drain_timeout)), &mut self.clients);
        connection.mark_dirty(&mut self.dirty);
    }

    /// Like [`Self::close_after_output`], but waits neither for a slow client nor for the lease or a long read.
    pub(crate) fn close_gracefully(&mut self, id: ConnectionId, reason: CloseReason) {
        let Some(connection) = self.connections.live(id) else { return };
        let must_wait = connection.sending == Sending::Blocked || connection.wait == Wait::LongRead;
        if self.lease.is_expired() || must_wait || connection.output.is_empty() {
            self.abort(id, reason);
        } else {
            self.close_after_output(id.slot, reason);
        }
    }

    /// Sends what the socket takes at once, and closes the connection.
    #[cold]
    pub(crate) fn hang_up(&mut self, slot: u32, reason: CloseReason) {
        self.flush_dirty();
        self.abort(self.connections[slot].id, reason);
    }

    /// Closes a connection, and discards its output. Its session continues.
    pub fn abort(&mut self, id: ConnectionId, reason: CloseReason) {
        let was_open = self.connections.find(id).is_some_and(|connection| !matches!(connection.phase, Phase::Closed));
        if was_open {
            self.check_slow_write(id.slot, self.clock.now());
            let connection = &mut self.connections[id.slot];
            connection.log_close(reason, self.clock.now(), self.version.zxid());
            if mem::take(&mut connection.building) > 0 {
                self.long_reads.abort(id);
            }
            connection.output = Output::default();
            connection.stop(Phase::Closed, &mut self.clients);
            connection.socket.abort();
            self.closed.push(id.slot);
        }
        if reason == CloseReason::Evicted {
            self.outgoing.items.push(ShardItem::Evicted { connection: id, was_open });
        }
    }

    /// Aborts the connections that `is_chosen` selects.
    pub fn abort_all(&mut self, is_chosen: impl Fn(&Connection) -> bool, reason: CloseReason) {
        let chosen: Vec<_> = self
            .connections
            .values()
            .filter(|connection| is_chosen(connection))
            .map(|connection| connection.id)
            .collect();
        chosen.into_iter().for_each(|id| self.abort(id, reason));
    }

    /// Closes the connections of the TLS port, or those of the other client port. Their sessions continue.
    pub fn close_port(&mut self, is_secure: bool) {
        let on_port = self.connections.values().filter(|connection| connection.socket.is_on_secure_port() == is_secure);
        let chosen: Vec<_> = on_port.map(|connection| connection.id).collect();
        chosen.into_iter().for_each(|id| self.close_gracefully(id, CloseReason::PortRemoved));
    }

    /// Removes the connections that were closed in this turn.
    #[inline]
    pub(crate) fn release_closed(&mut self) {
        while let Some(slot) = self.closed.pop() {
            if !self.release_some(slot) {
                self.schedule.push(Job::Release(slot));
            }
        }
    }

    /// Removes some watches of a closed connection. If none remain, removes the connection and returns true.
    pub(crate) fn release_some(&mut self, slot: u32) -> bool {
        let is_done = self.watches.drop_some(Watcher(slot), WATCHES_AT_ONCE);
        if is_done && let Some(mut connection) = self.connections.remove(slot) {
            self.outgoing.items.extend(connection.poll_heartbeat());
            connection.socket.wake();
        }
        is_done
    }
}
