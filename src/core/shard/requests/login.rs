//! Handles `auth` and SASL requests.
//!
//! The host judges each of them first, because it may have to delay a password guess or ask Kerberos. The request stays
//! in the input meanwhile. So the client's later requests wait too, and a successful login applies to all of them.

use super::long_read::Body;
use super::{Cost, requester};
use crate::ids::Zxid;
use crate::metrics::Counter;
use crate::pipeline::auth::{self, EnsembleScheme};
use crate::pipeline::read;
use crate::replica::message::{CloseReason, ConnectionId};
use crate::shard::connection::{Phase, Resource, TooMany, Wait};
use crate::shard::{Login, Shard};
use crate::watch::Watcher;
use crate::wire::error_code::ErrorCode;
use crate::wire::header::{ReplyHeader, RequestHeader};
use crate::wire::jute::{Put, Reader, put_frame};
use crate::wire::op::OpCode;
use crate::wire::request::AuthRequest;

/// The maximum number of characters to log from the name of a user. The client chooses the name, so it can be very long.
const NAME_LOGGED_MAX: usize = 32;

const LOGGED_SCHEMES: [&str; 8] = ["digest", "ip", "sasl", "x509", "ensemble", "auth", "world", "super"];

impl Shard {
    /// The operation and the body of the request that waits for [`Self::finish_login`].
    pub fn pending_login(&self, id: ConnectionId) -> Option<(OpCode, &[u8])> {
        let connection = self.connection(id).filter(|connection| connection.wait == Wait::Login)?;
        let mut frame = Reader::new(Reader::new(connection.input.rest()).buffer().ok()??);
        Some((RequestHeader::decode(&mut frame).ok()?.op, frame.rest()))
    }

    /// Answers the pending login with the host's verdict, and continues with the connection's requests.
    pub fn finish_login(&mut self, id: ConnectionId, login: Login) {
        if let Some(connection) = self.connections.live(id).filter(|connection| connection.wait == Wait::Login) {
            connection.login = Some(Box::new(login));
            self.run_requests(id.slot, &[], self.clock.now());
        }
    }

    /// Answers a login, and then sends the missed events that the client may now see.
    #[cold]
    pub(super) fn log_in(&mut self, slot: u32, header: RequestHeader, body: &[u8]) -> Result<Cost, Wait> {
        let connection = &mut self.connections[slot];
        let catches_up = connection.login.is_some() && self.watches.unchecked().has_persistent(Watcher(slot));
        // A login cannot be undone, so it must be able to become a long read before it runs.
        if catches_up && !connection.queue.is_empty() {
            return Err(Wait::Responses);
        } else if catches_up && !self.long_reads.has_space(Resource::CatchUp) {
            return Err(Wait::For(Resource::CatchUp));
        }
        let (login, former) = (connection.login.take().ok_or(Wait::Login)?, connection.identities.share());
        connection.stats.received += 1;
        self.stats.packets_received += 1;
        match *login {
            Login::Credentials => self.authenticate(slot, header, body),
            Login::Challenge(token) => self.answer_sasl(slot, header, ErrorCode::OK, token),
            Login::Proved { id, token } => {
                match connection.identities.add(auth::sasl_identities(&id, &self.options.auth)) {
                    Ok(()) => self.answer_sasl(slot, header, ErrorCode::OK, token),
                    Err(TooMany { .. }) => {
                        connection.phase = Phase::Draining(CloseReason::TooManyCredentials);
                        self.answer_sasl(slot, header, ErrorCode::AUTH_FAILED, None);
                    }
                }
            }
            Login::Failed(reason) => self.fail_sasl(slot, header, body, &reason),
        }
        self.count_request(slot, header.op, &[], body.len());
        let connection = &mut self.connections[slot];
        if matches!(connection.phase, Phase::Open) && connection.identities.len() > former.len() {
            self.clients.identify(&mut connection.client, &connection.identities);
            let client = (slot, connection.session, &connection.identities, &connection.dialect);
            let requester = requester(&self.options, self.keeper, 0, client);
            if catches_up {
                let (watches, received) = (self.watches.unchecked().take(Watcher(slot)), connection.arrived);
                let mut unfinished = read::Unfinished::after_login(header, watches, former);
                // The new identity already gets live events. So the catch-up must take effect now, to stay ahead of them.
                let (auth, watches, lists) = (&self.options.auth, &mut self.watches, &mut self.lists);
                let end = unfinished.resume(&self.version, auth, watches, lists, &requester, &[], 0);
                assert!(end.is_none(), "a catch-up has ended in its first slice");
                self.begin_long_read(slot, header, Body::InInput(body.len()), received, unfinished);
                return Ok(Cost::Unfinished);
            }
            let out = &mut connection.output.tail;
            read::send_missed_events(&self.version, &self.options.auth, &mut self.watches, &requester, out);
            connection.mark_dirty(&mut self.dirty);
        }
        Ok(Cost::Long)
    }

    /// Handles an `auth` request. On success, adds the client's identity to the connection. On failure, responds with
    /// an error and closes the connection.
    fn authenticate(&mut self, slot: u32, header: RequestHeader, body: &[u8]) {
        let connection = &mut self.connections[slot];
        let Ok(request) = AuthRequest::decode(&mut Reader::new(body)) else {
            return self.hang_up(slot, CloseReason::Malformed);
        };
        if let Some(counter) = ensemble_counter(&self.options.auth.ensemble, &request) {
            self.stats.metrics.add(counter, 1);
        }
        if self.options.auth.ensemble.is_other(&request.scheme, request.auth.unwrap_or_default()) {
            tracing::warn!(
                target: "client",
                peer = %connection.peer, session = %connection.session,
                "client expects a different ensemble (ensembleAuthName), closing connection"
            );
            return self.hang_up(slot, CloseReason::LoginFailed);
        }
        let proved = match request.auth {
            // The connection already has its `x509` identity from the TLS handshake. Accept the request, and add
            // nothing.
            _ if request.scheme == "x509" && connection.identities.iter().any(|id| id.scheme == "x509") => {
                Ok(Vec::new())
            }
            Some(auth) => auth::authenticate(&request.scheme, auth, connection.peer.ip(), &self.options.auth),
            // Apache's digest provider fails on null credentials. The other schemes do not.
            None if request.scheme == "digest" => Err(auth::AuthFailed),
            None => auth::authenticate(&request.scheme, &[], connection.peer.ip(), &self.options.auth),
        };
        match proved {
            Ok(new) => {
                let err = match connection.identities.add(new) {
                    Ok(()) => ErrorCode::OK,
                    // The connection has too many credentials. Reject the new ones, but keep the connection, because
                    // its earlier credentials are valid. If the shard closed it, the client would reconnect, resend all
                    // its credentials and fail again, forever.
                    Err(TooMany { is_first }) => {
                        self.stats.auth_failed += 1;
                        self.stats.metrics.add(Counter::RequestsRefused, 1);
                        if is_first {
                            tracing::warn!(
                                target: "client",
                                peer = %connection.peer, session = %connection.session,
                                "client added too many credentials (addAuth), rejecting its new credentials; the \
                                 connection stays open"
                            );
                        }
                        ErrorCode::AUTH_FAILED
                    }
                };
                self.respond_at_once(slot, header, Zxid::ZERO, err);
            }
            Err(auth::AuthFailed) => {
                self.stats.auth_failed += 1;
                // A client that has swapped the two arguments sends its credentials as the scheme.
                let scheme = LOGGED_SCHEMES.into_iter().find(|known| *known == request.scheme).unwrap_or("(unknown)");
                tracing::warn!(
                    target: "client",
                    peer = %connection.peer, session = %connection.session,
                    scheme, "authentication failed, closing connection"
                );
                self.respond_at_once(slot, header, Zxid::ZERO, ErrorCode::AUTH_FAILED);
                self.close_after_output(slot, CloseReason::LoginFailed);
            }
        }
    }

    fn fail_sasl(&mut self, slot: u32, header: RequestHeader, body: &[u8], reason: &str) {
        let err = match (self.options.enforced_schemes.contains("sasl"), self.options.sasl_failed_allowed) {
            (true, _) => ErrorCode::SESSION_CLOSED_REQUIRE_SASL_AUTH,
            (false, true) => ErrorCode::OK,
            (false, false) => ErrorCode::AUTH_FAILED,
        };
        let connection = &mut self.connections[slot];
        let user = Reader::new(body).buffer().ok().flatten().and_then(auth::digest_md5::claimed_user);
        let user: Option<String> = user.map(|user| user.chars().take(NAME_LOGGED_MAX).collect());
        tracing::warn!(
            target: "client",
            peer = %connection.peer, session = %connection.session, user, reason, connection_kept = err == ErrorCode::OK,
            "SASL authentication failed"
        );
        if err != ErrorCode::OK {
            connection.phase = Phase::Draining(CloseReason::LoginFailed);
        }
        self.answer_sasl(slot, header, err, None);
    }

    /// Responds like Apache's `ZooKeeperServer.processSasl`, but only after the session's earlier requests.
    fn answer_sasl(&mut self, slot: u32, header: RequestHeader, err: ErrorCode, token: Option<Vec<u8>>) {
        let mut frame = Vec::new();
        put_frame(&mut frame, |out| {
            ReplyHeader { xid: header.xid, zxid: Zxid::ZERO, err }.encode(out);
            out.put_buffer(token.as_deref());
        });
        self.respond_in_order(slot, header, frame);
    }

    #[cold]
    pub(super) fn reject_unauthenticated(&mut self, slot: u32, header: RequestHeader) {
        let connection = &self.connections[slot];
        tracing::warn!(
            target: "client",
            peer = %connection.peer, session = %connection.session,
            "client has not authenticated as required (enforce.auth.schemes or sessionRequireClientSASLAuth), closing \
             connection"
        );
        self.respond_at_once(slot, header, Zxid::ZERO, ErrorCode::SESSION_CLOSED_REQUIRE_SASL_AUTH);
        self.close_after_output(slot, CloseReason::LoginFailed);
    }
}

/// Selects the metrics counter to increment for an `auth` request. Returns `None` unless the request uses the
/// `ensemble` scheme and this server supports that scheme.
fn ensemble_counter(ensemble: &EnsembleScheme, request: &AuthRequest<'_>) -> Option<Counter> {
    let name = request.auth.unwrap_or_default();
    match ensemble {
        _ if request.scheme != "ensemble" => None,
        EnsembleScheme::Unknown => None,
        EnsembleScheme::Named(_) if !name.is_empty() => {
            let is_other = ensemble.is_other(&request.scheme, name);
            Some(if is_other { Counter::OtherEnsembleNamed } else { Counter::EnsembleNamed })
        }
        EnsembleScheme::Named(_) | EnsembleScheme::AnyName => Some(Counter::EnsembleNotCompared),
    }
}
