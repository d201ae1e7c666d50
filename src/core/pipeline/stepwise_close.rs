//! Closes a session that has very many ephemerals. The work is split into several transactions, so that other requests
//! can run in between.
//!
//! 1. A `createSession` for the same session with the timeout [`PARTLY_CLOSED_MS`] marks it as closing. A new leader
//!    expires such a session at once. Apache's servers do not recognize the mark. If the client reconnected, they would
//!    keep the session although some of its ephemerals are gone. While such a server may become leader, stepwise closes
//!    are therefore not used, and every session is closed in one transaction.
//! 2. A series of `multi`s deletes the ephemerals. Each deletes a [limited
//!    number](super::Options::close_step_ephemerals).
//! 3. When the remaining ephemerals fit in one transaction, a normal `closeSession` ends the session.

use std::borrow::Cow;

use super::{Done, Pipeline, Sink};
use crate::ids::SessionId;
use crate::session::PARTLY_CLOSED_MS;
use crate::time::WallTime;
use crate::tree::sort_by_text;
use crate::wire::error_code::ErrorCode;
use crate::wire::op::OpCode;
use crate::wire::txn::{SubTxn, Txn, TxnHeader};

/// The cxid of the transaction that begins a stepwise close.
///
/// A learner must not mistake this transaction for the result of a client's request. Learners match transactions to
/// requests by session and cxid. Clients number their requests from 1, so this value matches no request.
const BEGIN_CXID: i32 = i32::MIN;

impl Pipeline {
    /// Whether a session has more ephemerals than one transaction should delete.
    pub fn needs_stepwise_close(&self, session: SessionId) -> bool {
        self.tree.view().ephemeral_count_of(session) > self.options.close_step_ephemerals
    }

    /// Creates the next transaction of a [stepwise close](Self::needs_stepwise_close). The first transaction marks the
    /// session as closing, and each later one deletes some of its ephemerals.
    pub fn close_next_step(&mut self, now: WallTime, session: SessionId, sink: &mut Sink<'_>) -> Done {
        if !self.sessions.is_partly_closed(session) {
            let header = self.next_header(now, session, BEGIN_CXID, OpCode::CREATE_SESSION);
            let ended = self.sessions.begin_stepwise_close(header.zxid, session);
            self.awaited.remove(&session);
            self.commit(header, &Txn::CreateSession { timeout_ms: PARTLY_CLOSED_MS }, sink);
            return Done { ended, ..self.logged(header, ErrorCode::OK) };
        }
        let deletions = self.next_ephemerals(session).into_iter();
        let subs = deletions.map(|path| SubTxn { op: OpCode::DELETE, txn: Txn::Delete { path: Cow::Owned(path) } });
        let txn = Txn::Multi(subs.collect());
        // Leave out the session id, so that no server matches this transaction to a request of the client.
        let header = self.next_header(now, SessionId::NONE, 0, OpCode::MULTI);
        self.commit(header, &txn, sink);
        self.logged(header, ErrorCode::OK)
    }

    /// Returns the paths of the ephemerals to delete in the next step of closing `session`. Each step is one
    /// transaction.
    fn next_ephemerals(&self, session: SessionId) -> Vec<String> {
        let (mut paths, mut len) = (Vec::new(), 0);
        for path in self.tree.view().ephemerals(session).take(self.options.close_step_ephemerals.max(1)) {
            len += 12 + path.len();
            if len > self.close_paths_bytes_max() && !paths.is_empty() {
                break;
            }
            paths.push(path);
        }
        sort_by_text(&mut paths, |path| path);
        paths.into_iter().map(str::to_owned).collect()
    }
}

/// Whether this transaction begins a stepwise close. It begins with a `createSession` that has a special cxid and a
/// special timeout.
///
/// This function checks both values to prevent forgery. A client of an Apache follower may be able to choose one of
/// them, but not both.
pub fn begins_stepwise_close(header: &TxnHeader, txn: &Txn<'_>) -> bool {
    header.cxid == BEGIN_CXID && matches!(txn, Txn::CreateSession { timeout_ms: PARTLY_CLOSED_MS })
}
