//! Applies the limit on [password guesses](crate::server::guesses) to `auth` and SASL requests. A request that must
//! wait stays in the connection's input, so the client's later requests wait too.

use std::time::Duration;

use zoo_core::pipeline::auth::digest_md5;
use zoo_core::wire::header::RequestHeader;
use zoo_core::wire::jute::Reader;
use zoo_core::wire::op::OpCode;
use zoo_core::wire::request::AuthRequest;

use super::Shard;
use super::connection::{Connection, Phase};
use crate::rt::clock;
use crate::rt::executor::sleep;
use crate::server::guesses::Attempt;

/// A connection is closed if its login would wait longer. So a delay ends at most this long after an attack.
const WAIT_MAX: Duration = Duration::from_secs(10);

impl Shard {
    /// Whether the login in `frame` must wait. If so, call [`Self::wait_for_login`].
    #[cold]
    pub(super) fn delays_login(&self, connection: &mut Connection, frame: &[u8]) -> bool {
        let now = clock::now();
        if connection.login.is_none()
            && connection.phase == Phase::Open
            && let Some(attempt) = attempt_in(frame)
        {
            connection.login = self.shared.guesses.admit(connection.peer.ip(), &attempt, now, WAIT_MAX).map(Box::new);
            if connection.login.is_none() {
                // Send no error: a client gives up after AUTHFAILED, but reconnects after a lost connection.
                connection.abort();
                return true;
            }
        }
        connection.login.as_ref().is_some_and(|ticket| !ticket.wait(now).is_zero())
    }

    /// Waits for the login's turn, even if the connection closes. The connection counts towards `maxClientCnxns` until
    /// then, which limits the places in line that one address can take.
    pub(super) async fn wait_for_login(&self, slot: u32, input_bytes: usize) {
        let wait = |own: &mut Connection| {
            let wait = own.login.as_ref()?.wait(clock::now());
            own.set_read_ahead(input_bytes);
            Some(wait)
        };
        let wait = self.state.borrow_mut().connections.get_mut(slot).and_then(wait);
        if let Some(wait) = wait {
            sleep(wait).await;
        }
    }
}

/// Returns `None` unless the request tries a password.
fn attempt_in(frame: &[u8]) -> Option<Attempt<'_>> {
    let mut reader = Reader::new(frame);
    if RequestHeader::decode(&mut reader).ok()?.op == OpCode::SASL {
        return digest_md5::claimed_user(reader.buffer().ok()??).map(Attempt::sasl);
    }
    let request = AuthRequest::decode(&mut reader).ok()?;
    request.auth.filter(|_| request.scheme == "digest").map(Attempt::digest)
}
