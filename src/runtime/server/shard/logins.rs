//! Judges `auth` and SASL requests for the state machine: delays [password guesses](crate::server::guesses), and runs the
//! SASL mechanisms.

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use zoo_core::pipeline::auth::digest_md5::{self, DigestMd5, NONCE_BYTES, Step};
use zoo_core::replica::message::{CloseReason, ConnectionId};
use zoo_core::shard::Login;
use zoo_core::wire::jute::Reader;
use zoo_core::wire::op::OpCode;
use zoo_core::wire::request::AuthRequest;

use super::Host;
use crate::admin::metrics::Counter;
use crate::os::executor::sleep;
use crate::os::executor::workers::Workers;
use crate::os::net::kerberos::{self, Accepted, Acceptor, TOKEN_BYTES_MAX};
use crate::os::{clock, process};
use crate::server::guesses::Attempt;

/// A connection is closed if its login would wait longer. So a delay ends at most this long after an attack.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// The state of a client's SASL exchange.
pub(super) enum Exchange {
    Digest(DigestMd5),
    Kerberos(Acceptor, kerberos::Login),
    /// A connection gets only one attempt.
    Over,
}

/// The result of a valid token.
enum Outcome {
    Challenge(Exchange, Vec<u8>),
    /// The authenticated name, and the last token.
    Proved(String, Option<Vec<u8>>),
}

impl Host {
    /// Judges the connection's pending login, and passes the verdict to the shard.
    pub(super) async fn log_in(self: &Rc<Self>, id: ConnectionId, peer: SocketAddr, sasl: &mut Option<Box<Exchange>>) {
        match self.judge_login(id, peer, sasl).await {
            Some(login) => self.turn(|shard| shard.finish_login(id, login)),
            None => self.turn(|shard| shard.abort(id, CloseReason::Malformed)),
        }
    }

    /// Returns `None` if the request is malformed, or the connection is closed.
    async fn judge_login(
        self: &Rc<Self>,
        id: ConnectionId,
        peer: SocketAddr,
        sasl: &mut Option<Box<Exchange>>,
    ) -> Option<Login> {
        let session = self.shard.borrow().connection(id)?.session;
        let admitted = attempt_in(self.shard.borrow().pending_login(id)?)
            .map(|attempt| self.shared.guesses.admit(peer.ip(), &attempt, clock::now(), WAIT_MAX));
        if matches!(admitted, Some(None)) {
            tracing::warn!(
                target: "client",
                %peer, %session, max_s = WAIT_MAX.as_secs(),
                "login would wait too long after password guesses, closing connection"
            );
            self.count(Counter::ConnectionsShed, 1);
            // Send no error: a client gives up after AUTHFAILED, but reconnects after a lost connection.
            self.turn(|shard| shard.abort(id, CloseReason::LoginFailed));
            return None;
        }
        let ticket = admitted.flatten();
        // Wait even if the connection closes. It counts towards `maxClientCnxns` until then, which limits the places in
        // line that one address can take.
        if let Some(wait) = ticket.as_ref().map(|ticket| ticket.wait(clock::now())).filter(|wait| !wait.is_zero()) {
            sleep(wait).await;
        }
        let token = match self.shard.borrow().pending_login(id)? {
            (OpCode::SASL, body) => Reader::new(body).buffer().ok()??.to_vec(),
            _ => return Some(Login::Credentials),
        };
        let Some(options) = &self.options.sasl else { return Some(Login::Challenge(None)) };
        let exchange = match (sasl.replace(Box::new(Exchange::Over)), &options.kerberos) {
            (Some(exchange), _) => *exchange,
            (None, Some(login)) => Exchange::Kerberos(Acceptor::default(), login.clone()),
            (None, None) => Exchange::Digest(DigestMd5::default()),
        };
        Some(match self.evaluate(exchange, token, &options.users.get()).await {
            Ok(Outcome::Challenge(next, token)) => {
                *sasl = Some(Box::new(next));
                Login::Challenge(Some(token))
            }
            Ok(Outcome::Proved(user, token)) => {
                if let Some(ticket) = ticket {
                    ticket.succeeded();
                }
                let id = options.ids.id_of(&user);
                tracing::debug!(target: "client", %peer, %session, user, id, "SASL login succeeded");
                Login::Proved { id, token }
            }
            Err(reason) => Login::Failed(reason),
        })
    }

    async fn evaluate(&self, exchange: Exchange, token: Vec<u8>, users: &digest_md5::Users) -> Result<Outcome, String> {
        match exchange {
            Exchange::Digest(mut digest) => {
                match digest.evaluate(&token, users, process::random_bytes::<NONCE_BYTES>) {
                    Ok(Step::Challenge(challenge)) => Ok(Outcome::Challenge(Exchange::Digest(digest), challenge)),
                    Ok(Step::Proved { user, token }) => Ok(Outcome::Proved(user, Some(token))),
                    Err(refused) => Err(refused.to_string()),
                }
            }
            Exchange::Kerberos(acceptor, login) if token.len() <= TOKEN_BYTES_MAX => {
                let step = move || match acceptor.step(&login, &token) {
                    Ok(Accepted::Challenge(next, token)) => {
                        Ok(Outcome::Challenge(Exchange::Kerberos(next, login), token))
                    }
                    // The last token must be null. After an empty one, Java's client keeps waiting.
                    Ok(Accepted::Proved { principal, .. }) => Ok(Outcome::Proved(principal, None)),
                    Err(error) => Err(error.to_string()),
                };
                let workers = self.kerberos.get_or_init(|| Workers::new("zoo-kerberos", 1));
                workers.run(step).await.map_err(|error| error.to_string())?
            }
            Exchange::Kerberos(..) => Err(format!("message of {} bytes is too long", token.len())),
            Exchange::Over => Err("the exchange has already ended".to_owned()),
        }
    }
}

/// Returns `None` unless the request tries a password.
fn attempt_in((op, body): (OpCode, &[u8])) -> Option<Attempt<'_>> {
    let mut reader = Reader::new(body);
    if op == OpCode::SASL {
        return digest_md5::claimed_user(reader.buffer().ok()??).map(Attempt::sasl);
    }
    let request = AuthRequest::decode(&mut reader).ok()?;
    request.auth.filter(|_| request.scheme == "digest").map(Attempt::digest)
}
