//! The session handshake at the start of a connection.

use zoo_core::ids::SessionId;
use zoo_core::replica::message::{Connect, ConnectionId, ServingState, ShardItem};
use zoo_core::time::Instant;
use zoo_core::wire::connect::{ConnectRequest, ConnectResponse, PASSWORD_LEN, Password};
use zoo_core::wire::jute::{Reader, put_frame};
use zoo_core::wire::op::OpCode;

use crate::admin::metrics::{Counter, Measure};

use super::State;
use super::connection::{Phase, Resuming};
use super::serve::Flow;
use crate::server::options::ShardOptions;

impl State {
    /// Handles the connect request.
    pub(super) fn handle_connect(&mut self, options: &ShardOptions, slot: u32, frame: &[u8], now: Instant) -> Flow {
        let serves = self.serves(options);
        let connection = self.connections.get_mut(slot).expect("the connection being read exists");
        let Ok(request) = ConnectRequest::decode(&mut Reader::new(frame)) else {
            tracing::debug!(target: "client", peer = %connection.peer, "invalid connect request, closing connection");
            return Flow::Close;
        };
        if !serves {
            self.stats.metrics.add(Counter::ClosedNotServing, u64::from(connection.tls.is_some()));
            tracing::debug!(
                target: "client",
                peer = %connection.peer, role = ?self.serving_state, "not serving clients, closing connection"
            );
            return Flow::Close;
        }
        if self.serving_state == ServingState::ReadOnly && request.read_only != Some(true) {
            tracing::debug!(
                target: "client",
                peer = %connection.peer, "client does not accept read-only mode, closing connection"
            );
            return Flow::Close;
        }
        if let Some(throttle) = &options.connection_throttle {
            let Some(deficit) = throttle.admit(request.session != SessionId::NONE, now) else {
                self.stats.metrics.add(Counter::ConnectionsRejected, 1);
                tracing::debug!(
                    target: "client",
                    peer = %connection.peer, "too many connect requests (connection_throttle_tokens), closing connection"
                );
                return Flow::Close;
            };
            self.stats.metrics.record(Measure::ConnectionTokenDeficit, deficit);
        }
        connection.phase = Phase::Connecting;
        connection.has_read_only = request.read_only.is_some();
        connection.session_requested_at = (request.session == SessionId::NONE).then_some(now);
        let password = request.password.try_into().ok();
        connection.resuming = password.filter(|_| request.session != SessionId::NONE).map(|password| {
            Box::new(Resuming { session: request.session, password, timeout_ms: request.timeout_ms, since: now })
        });
        connection.stats.received += 1;
        self.stats.packets_received += 1;
        self.stats.metrics.add(Counter::ConnectionRequests, 1);
        self.stats.metrics.add(Counter::ConnectionsRevalidated, u64::from(request.session != SessionId::NONE));
        self.outgoing.items.push(ShardItem::Connect(Connect {
            connection: connection.id,
            session: request.session,
            password,
            timeout_ms: request.timeout_ms,
            last_zxid_seen: request.last_zxid_seen,
            enqueued_at: now,
        }));
        Flow::Pause
    }

    /// Completes the handshake after the replica has opened the connection's session.
    pub(super) fn on_session_opened(
        &mut self,
        id: ConnectionId,
        session: SessionId,
        timeout_ms: i32,
        password: Password,
        now: Instant,
    ) {
        // Ignore a connection that was closed meanwhile, for example because another one took over its session.
        let Some(connection) = self.connection(id).filter(|connection| connection.phase == Phase::Connecting) else {
            return;
        };
        tracing::debug!(target: "client", peer = %connection.peer, %session, timeout_ms, "session opened");
        connection.phase = Phase::Open;
        connection.session = session;
        connection.timeout_ms = timeout_ms;
        connection.resuming = None;
        let asked = connection.session_requested_at.take();
        self.answer_handshake(id, session, timeout_ms, password);
        if let Some(asked) = asked {
            self.turn.answered(id.slot, OpCode::CREATE_SESSION, asked, now);
        }
        if let Some(connection) = self.connection(id) {
            connection.resume();
        }
    }

    /// Rejects an unknown session or a wrong password: responds with a timeout of zero, then closes.
    pub(super) fn on_session_refused(&mut self, id: ConnectionId) {
        self.answer_handshake(id, SessionId::NONE, 0, [0; PASSWORD_LEN]);
        if let Some(connection) = self.connection(id) {
            tracing::debug!(target: "client", peer = %connection.peer, "unknown session or wrong password, closing connection");
            connection.phase = Phase::Closing;
        }
    }

    /// Whether the server accepts clients in its current role.
    pub(super) fn serves(&self, options: &ShardOptions) -> bool {
        match self.serving_state {
            ServingState::Looking => false,
            ServingState::Leading => options.leader_serves,
            ServingState::Standalone | ServingState::ReadOnly | ServingState::Following | ServingState::Observing => {
                true
            }
        }
    }

    fn answer_handshake(&mut self, id: ConnectionId, session: SessionId, timeout_ms: i32, password: Password) {
        let is_read_only = self.serving_state == ServingState::ReadOnly;
        let Some(connection) = self.connections.get_mut(id.slot).filter(|connection| connection.id == id) else {
            return;
        };
        let response = ConnectResponse {
            protocol_version: 0,
            timeout_ms,
            session,
            password,
            read_only: connection.has_read_only.then_some(is_read_only),
        };
        put_frame(&mut connection.out, |out| response.encode(out));
        connection.stats.sent += 1;
        self.stats.packets_sent += 1;
        Self::mark_dirty(connection, &mut self.dirty);
    }
}
