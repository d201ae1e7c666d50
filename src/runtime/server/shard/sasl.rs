//! Handles a session's SASL requests, like Apache's `ZooKeeperServer.processSasl`. The shard processes each SASL token
//! as soon as it arrives, so a successful login applies to all later requests. However, responses must stay in order.
//! So the shard sends the SASL response only after it has answered the session's earlier writes.

use zoo_core::pipeline::auth;
use zoo_core::pipeline::auth::digest_md5::{DigestMd5, NONCE_BYTES, Step};
use zoo_core::wire::error_code::ErrorCode;
use zoo_core::wire::header::{ReplyHeader, RequestHeader, Xid};
use zoo_core::wire::jute::{Put, Reader, put_frame};

use crate::rt::kerberos::{Accepted, Acceptor, TOKEN_BYTES_MAX};
use crate::rt::process;
use crate::rt::workers::Workers;
use crate::server::options::{SaslOptions, ShardOptions};

use super::connection::{Phase, Queued};
use super::identities::TooMany;
use super::sasl_exchange::Exchange;
use super::serve::Flow;
use super::{Shard, State};
use zoo_core::ids::Zxid;

/// The scheme's name in ACLs and in `enforce.auth.schemes`.
const SCHEME: &str = "sasl";

/// The result of a client's token.
enum Outcome {
    Challenge(Exchange, Vec<u8>),
    /// The authenticated name, and the last token.
    Proved(String, Option<Vec<u8>>),
    Failed(String),
}

impl Shard {
    /// Answers the connection's pending Kerberos token. Its later requests, of `input_bytes`, wait meanwhile.
    pub(super) async fn check_kerberos_token(&self, slot: u32, input_bytes: usize) {
        let Some(sasl) = &self.options.sasl else { return };
        let pending = self.state.borrow_mut().connections.get_mut(slot).and_then(|connection| {
            let Exchange::Pending(acceptor, xid, token) = *connection.sasl.replace(Box::new(Exchange::Over))? else {
                return None;
            };
            connection.set_read_ahead(input_bytes + token.len());
            Some((acceptor, xid, token, sasl.kerberos.clone()?))
        });
        let Some((acceptor, xid, token, login)) = pending else { return };
        let workers = self.kerberos.get_or_init(|| Workers::new("zoo-kerberos", 1));
        let outcome = match workers.run(move || acceptor.step(&login, &token)).await {
            Ok(Ok(Accepted::Challenge(next, token))) => Outcome::Challenge(Exchange::Kerberos(next), token),
            // The last token must be null. After an empty one, Java's client keeps waiting.
            Ok(Ok(Accepted::Proved { principal, .. })) => Outcome::Proved(principal, None),
            Ok(Err(error)) => Outcome::Failed(error.to_string()),
            Err(error) => Outcome::Failed(error.to_string()),
        };
        let state = &mut *self.state.borrow_mut();
        // The reader finds out from the connection's state whether it must pause or close.
        if state.connections.get_mut(slot).is_some_and(|connection| connection.phase != Phase::Closing)
            && state.conclude(&self.options, sasl, (slot, xid), outcome) == Flow::Read
        {
            state.send_missed_events(&self.options, slot);
        }
    }
}

impl State {
    /// Handles a token from the client.
    pub(super) fn sasl(&mut self, options: &ShardOptions, slot: u32, header: RequestHeader, body: &[u8]) -> Flow {
        let connection = self.connections.get_mut(slot).expect("the connection being read exists");
        let Ok(Some(token)) = Reader::new(body).buffer() else {
            return Flow::Close;
        };
        // Without SASL, respond with success and no token.
        let Some(sasl) = &options.sasl else { return self.answer_sasl(slot, header.xid, ErrorCode::OK, None) };
        let exchange = match connection.sasl.replace(Box::new(Exchange::Over)) {
            Some(exchange) => *exchange,
            None if sasl.kerberos.is_some() => Exchange::Kerberos(Acceptor::default()),
            None => Exchange::Digest(DigestMd5::default()),
        };
        let outcome = match exchange {
            Exchange::Digest(mut digest) => {
                match digest.evaluate(token, &sasl.users, process::random_bytes::<NONCE_BYTES>) {
                    Ok(Step::Challenge(challenge)) => Outcome::Challenge(Exchange::Digest(digest), challenge),
                    Ok(Step::Proved { user, token }) => Outcome::Proved(user, Some(token)),
                    Err(refused) => Outcome::Failed(refused.to_string()),
                }
            }
            Exchange::Kerberos(acceptor) if token.len() <= TOKEN_BYTES_MAX => {
                connection.sasl = Some(Box::new(Exchange::Pending(acceptor, header.xid, token.to_vec())));
                return Flow::AwaitKerberos;
            }
            Exchange::Kerberos(_) => Outcome::Failed(format!("message of {} bytes is too long", token.len())),
            Exchange::Pending(..) | Exchange::Over => Outcome::Failed("the exchange has already ended".to_owned()),
        };
        self.conclude(options, sasl, (slot, header.xid), outcome)
    }

    fn conclude(
        &mut self,
        options: &ShardOptions,
        sasl: &SaslOptions,
        (slot, xid): (u32, Xid),
        outcome: Outcome,
    ) -> Flow {
        let connection = self.connections.get_mut(slot).expect("the connection being read exists");
        let (err, answer) = match outcome {
            Outcome::Challenge(next, challenge) => {
                connection.sasl = Some(Box::new(next));
                (ErrorCode::OK, Some(challenge))
            }
            Outcome::Proved(user, token) => {
                let id = sasl.ids.id_of(&user);
                tracing::debug!(
                    target: "client",
                    peer = %connection.peer, session = %connection.session, user, id, "SASL login succeeded"
                );
                match connection.identities.add(auth::sasl_identities(&id, &options.auth)) {
                    Ok(()) => (ErrorCode::OK, token),
                    Err(TooMany { .. }) => (ErrorCode::AUTH_FAILED, None),
                }
            }
            Outcome::Failed(reason) => {
                let is_enforced = options.enforced_schemes.contains(SCHEME);
                let may_stay = sasl.failed_allowed && !is_enforced;
                tracing::warn!(
                    target: "client",
                    peer = %connection.peer, %reason, connection_kept = may_stay, "SASL authentication failed"
                );
                match (may_stay, is_enforced) {
                    (true, _) => (ErrorCode::OK, None),
                    (false, true) => (ErrorCode::SESSION_CLOSED_REQUIRE_SASL_AUTH, None),
                    (false, false) => (ErrorCode::AUTH_FAILED, None),
                }
            }
        };
        self.answer_sasl(slot, xid, err, answer.as_deref())
    }

    fn answer_sasl(&mut self, slot: u32, xid: Xid, err: ErrorCode, answer: Option<&[u8]>) -> Flow {
        let connection = self.connections.get_mut(slot).expect("the connection being read exists");
        let mut frame = Vec::new();
        put_frame(&mut frame, |out| {
            ReplyHeader { xid, zxid: Zxid::ZERO, err }.encode(out);
            out.put_buffer(answer);
        });
        let is_last = err != ErrorCode::OK;
        if !connection.queue().is_empty() {
            connection.enqueue(Queued::Response { frame: frame.into(), is_last });
            return if is_last { Flow::Pause } else { Flow::Read };
        }
        connection.out.extend_from_slice(&frame);
        if is_last {
            connection.phase = Phase::Closing;
        }
        self.count_sent(slot);
        if is_last { Flow::Close } else { Flow::Read }
    }

    /// Sends a response that had to wait for the responses to earlier requests. Returns whether the connection stays
    /// open.
    pub(super) fn send_queued(&mut self, slot: u32, frame: &[u8], is_last: bool) -> bool {
        let connection = self.connections.get_mut(slot).expect("the connection being answered exists");
        connection.out.extend_from_slice(frame);
        if is_last {
            connection.phase = Phase::Closing;
            connection.wake_reader();
        }
        self.count_sent(slot);
        !is_last
    }
}
