//! Closes a session that has very many ephemerals. The work is split into several transactions, so that other requests
//! can run in between. This procedure is called a "long end".
//!
//! 1. A `createSession` for the same session with the timeout [`ENDING_MS`] marks it as closing. A new leader expires
//!    such a session at once. Apache's servers do not recognize the mark. If the
//!    client reconnected, they would keep the session although some of its ephemerals are gone. While such a server may
//!    become leader, long ends are therefore not used, and every session is closed in one transaction.
//! 2. A series of `multi`s deletes the ephemerals. Each deletes a [limited number](super::Options::ending_step).
//! 3. When the remaining ephemerals fit in one transaction, a normal `closeSession` ends the session.

use std::borrow::Cow;

use super::{Done, Pipeline, Sink};
use crate::ids::SessionId;
use crate::session::ENDING_MS;
use crate::time::WallTime;
use crate::wire::error_code::ErrorCode;
use crate::wire::op::OpCode;
use crate::wire::txn::{SubTxn, Txn, TxnHeader};

/// The cxid of the transaction that begins a "long end". A long end closes a session in several transactions.
///
/// A learner must not mistake this transaction for the result of a client's request. Learners match transactions to
/// requests by session and cxid. Clients number their requests from 1, so this value matches no request.
const BEGIN_CXID: i32 = i32::MIN;

impl Pipeline {
    /// Whether a session has more ephemerals than one transaction should delete.
    pub fn is_long_end(&self, session: SessionId) -> bool {
        self.tree.view().ephemeral_count_of(session) > self.options.ending_step
    }

    /// Creates the next transaction of a [long end](Self::is_long_end), which closes a session in several steps. The
    /// first transaction marks the session as closing, and each later one deletes some of its ephemerals.
    pub fn continue_end(&mut self, now: WallTime, session: SessionId, sink: &mut Sink<'_>) -> Done {
        if !self.sessions.is_ending(session) {
            let header = self.next_header(now, session, BEGIN_CXID, OpCode::CREATE_SESSION);
            let ended = self.sessions.begin_end(header.zxid, session);
            self.awaited.remove(&session);
            self.commit(header, Txn::CreateSession { timeout_ms: ENDING_MS }, sink);
            return Done { ended, ..self.logged(header, ErrorCode::OK) };
        }
        let deletions = self.next_ephemerals(session).into_iter();
        let subs = deletions.map(|path| SubTxn { op: OpCode::DELETE, txn: Txn::Delete { path: Cow::Owned(path) } });
        let txn = Txn::Multi(subs.collect());
        // Leave out the session id, so that no server matches this transaction to a request of the client.
        let header = self.next_header(now, SessionId::NONE, 0, OpCode::MULTI);
        self.commit(header, txn, sink);
        self.logged(header, ErrorCode::OK)
    }

    /// Returns the paths of the ephemerals to delete in the next step of closing `session`. Each step is one
    /// transaction.
    fn next_ephemerals(&self, session: SessionId) -> Vec<String> {
        let (mut paths, mut len) = (Vec::new(), 0);
        for path in self.tree.view().ephemerals(session).take(self.options.ending_step.max(1)) {
            len += 12 + path.len();
            if len > self.close_paths_bytes_max() && !paths.is_empty() {
                break;
            }
            paths.push(path.to_owned());
        }
        paths.sort_unstable();
        paths
    }
}

/// Whether this transaction begins a "long end", which closes a session in several steps. A long end begins with a
/// `createSession` that has a special cxid and a special timeout.
///
/// This function checks both values to prevent forgery. A client of an Apache follower may be able to choose one of
/// them, but not both.
pub fn begins_end(header: &TxnHeader, txn: &Txn<'_>) -> bool {
    header.cxid == BEGIN_CXID && matches!(txn, Txn::CreateSession { timeout_ms: ENDING_MS })
}
