//! The session handshake at the start of a connection.

use tracing::field::display;

use crate::ids::SessionId;
use crate::replica::message::{CloseReason, Connect, ConnectionId, ServingState, ShardItem};
use crate::time::Instant;
use crate::wire::connect::{ConnectRequest, ConnectResponse, PASSWORD_LEN, Password};
use crate::wire::jute::{Reader, put_frame};
use crate::wire::op::OpCode;

use crate::metrics::{Counter, Measure};

use crate::shard::Shard;
use crate::shard::connection::{Phase, Resource, Resuming, Wait};

impl Shard {
    /// Handles the connect request.
    #[cold]
    pub(super) fn handle_connect(&mut self, slot: u32, frame: &[u8]) {
        let serves = self.serves();
        let connection = &mut self.connections[slot];
        let now = connection.arrived;
        let Ok(request) = ConnectRequest::decode(&mut Reader::new(frame)) else {
            return self.hang_up(slot, CloseReason::Malformed);
        };
        let (peer, session) = (connection.peer, (request.session != SessionId::NONE).then(|| display(request.session)));
        if !serves {
            self.stats.metrics.add(Counter::ClosedNotServing, u64::from(connection.is_secure()));
            let is_leader = self.serving_state == ServingState::Leading;
            let why = if is_leader { CloseReason::LeaderServesNobody } else { CloseReason::NoLeader }.text();
            tracing::info!(target: "client", session, %peer, why, "not serving clients, closing connection");
            return self.hang_up(slot, CloseReason::Logged);
        }
        if self.serving_state == ServingState::ReadOnly && request.read_only != Some(true) {
            tracing::info!(target: "client", session, %peer, "client does not accept read-only mode, closing connection");
            return self.hang_up(slot, CloseReason::Logged);
        }
        if let Some(throttle) = &self.options.connection_throttle {
            let Some(deficit) = throttle.admit(request.session != SessionId::NONE, now) else {
                self.stats.metrics.add(Counter::ConnectionsRejected, 1);
                tracing::warn!(
                    target: "client",
                    session, %peer, "too many connect requests (connection_throttle_tokens), closing connection"
                );
                return self.hang_up(slot, CloseReason::Logged);
            };
            self.stats.metrics.record(Measure::ConnectionTokenDeficit, deficit);
        }
        let (password, is_new_session) = (request.password.try_into().ok(), request.session == SessionId::NONE);
        let resuming = password
            .filter(|_| !is_new_session)
            .map(|password| Box::new(Resuming { session: request.session, password, timeout_ms: request.timeout_ms }));
        let (claimed, last_zxid_seen, has_read_only) =
            (request.session, request.last_zxid_seen, request.read_only.is_some());
        connection.phase = Phase::Connecting { since: now, claimed, last_zxid_seen, has_read_only, resuming };
        connection.stats.received += 1;
        self.stats.packets_received += 1;
        self.stats.metrics.add(Counter::ConnectionRequests, 1);
        self.stats.metrics.add(Counter::ConnectionsRevalidated, u64::from(request.session != SessionId::NONE));
        self.outgoing.items.push(ShardItem::Connect(Connect {
            connection: connection.id,
            session: request.session,
            password,
            timeout_ms: request.timeout_ms,
            last_zxid_seen,
            enqueued_at: now,
        }));
        self.count_request(slot, OpCode::CREATE_SESSION, &[], frame.len());
    }

    /// Completes a handshake. `opened` has the session, its timeout and its password. It is `None` for an unknown
    /// session or a wrong password: the client then gets a timeout of zero, and the connection closes.
    pub(crate) fn answer_connect(
        &mut self,
        id: ConnectionId,
        opened: Option<(SessionId, i32, Password)>,
        now: Instant,
    ) {
        // The connection may have closed meanwhile, for example because another one took over its session.
        let Some(connection) = self.connections.find(id) else { return };
        let Phase::Connecting { since, claimed, has_read_only, .. } = connection.phase else { return };
        self.clients.note_answer(&connection.client, now);
        let (session, timeout_ms, password) = opened.unwrap_or((SessionId::NONE, 0, [0; PASSWORD_LEN]));
        let read_only = has_read_only.then_some(self.serving_state == ServingState::ReadOnly);
        let protocol_version = connection.translator.as_ref().map_or(0, |translator| translator.version());
        let response = ConnectResponse { protocol_version, timeout_ms, session, password, read_only };
        put_frame(&mut connection.output.tail, |out| response.encode(out));
        if opened.is_some() {
            tracing::debug!(target: "session", %session, peer = %connection.peer, timeout_ms, "session opened");
            connection.phase = Phase::Open;
            connection.session = session;
            connection.timeout_ms = timeout_ms;
            self.check_slow_handshake(id.slot, since, now);
            if claimed == SessionId::NONE {
                self.turn.answered(id.slot, OpCode::CREATE_SESSION, since, now);
            }
            self.set_wait(id.slot, Wait::For(Resource::TurnEnd));
        } else {
            tracing::info!(
                target: "client",
                session = %claimed, peer = %connection.peer,
                "refusing to resume a session: it has ended, or is not this client's"
            );
            self.close_after_output(id.slot, CloseReason::Logged);
        }
        self.count_sent(id.slot);
    }

    /// Whether the server accepts clients in its current role.
    pub fn serves(&self) -> bool {
        match self.serving_state {
            ServingState::Looking => false,
            ServingState::Leading => self.options.leader_serves,
            ServingState::Standalone | ServingState::ReadOnly | ServingState::Following | ServingState::Observing => {
                true
            }
        }
    }
}
