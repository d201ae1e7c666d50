//! Handles a session's SASL requests, like Apache's `ZooKeeperServer.processSasl`. The shard processes each SASL token
//! as soon as it arrives, so a successful login applies to all later requests. However, responses must stay in order.
//! So the shard sends the SASL response only after it has answered the session's earlier writes.

use zoo_core::pipeline::auth;
use zoo_core::pipeline::auth::digest_md5::{NONCE_BYTES, Step};
use zoo_core::wire::error_code::ErrorCode;
use zoo_core::wire::header::{ReplyHeader, RequestHeader};
use zoo_core::wire::jute::{Put, Reader, put_frame};

use crate::rt::process;
use crate::server::options::ShardOptions;

use super::State;
use super::connection::{Phase, Queued};
use super::identities::TooMany;
use super::serve::Flow;
use zoo_core::ids::Zxid;

/// The scheme's name in ACLs and in `enforce.auth.schemes`.
const SCHEME: &str = "sasl";

impl State {
    /// Handles a token from the client.
    pub(super) fn sasl(&mut self, options: &ShardOptions, slot: u32, header: RequestHeader, body: &[u8]) -> Flow {
        let connection = self.connections.get_mut(slot).expect("the connection being read exists");
        let Ok(Some(token)) = Reader::new(body).buffer() else {
            return Flow::Close;
        };
        let (err, answer) = match &options.sasl {
            // SASL is not configured: respond with success and no token.
            None => (ErrorCode::OK, None),
            Some(sasl) => {
                let exchange = connection.sasl.get_or_insert_default();
                match exchange.evaluate(token, &sasl.users, process::random_bytes::<NONCE_BYTES>) {
                    Ok(Step::Challenge(challenge)) => (ErrorCode::OK, Some(challenge)),
                    Ok(Step::Proved { user, token }) => {
                        tracing::debug!(
                            target: "client",
                            peer = %connection.peer, session = %connection.session, user, "SASL login succeeded"
                        );
                        match connection.identities.add(auth::sasl_identities(&user, &options.auth)) {
                            Ok(()) => (ErrorCode::OK, Some(token)),
                            Err(TooMany { .. }) => (ErrorCode::AUTH_FAILED, None),
                        }
                    }
                    Err(refused) => {
                        let is_enforced = options.enforced_schemes.contains(SCHEME);
                        let may_stay = sasl.failed_allowed && !is_enforced;
                        tracing::warn!(
                            target: "client",
                            peer = %connection.peer, reason = %refused, connection_kept = may_stay,
                            "SASL authentication failed"
                        );
                        match (may_stay, is_enforced) {
                            (true, _) => (ErrorCode::OK, None),
                            (false, true) => (ErrorCode::SESSION_CLOSED_REQUIRE_SASL_AUTH, None),
                            (false, false) => (ErrorCode::AUTH_FAILED, None),
                        }
                    }
                }
            }
        };
        let mut frame = Vec::new();
        put_frame(&mut frame, |out| {
            ReplyHeader { xid: header.xid, zxid: Zxid::ZERO, err }.encode(out);
            out.put_buffer(answer.as_deref());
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
