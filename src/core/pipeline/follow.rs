//! Applies the leader's committed transactions to the newest state of the tree, and builds client replies from them. In
//! Apache, a learner does this in `CommitProcessor` and `FinalRequestProcessor`.
//!
//! Invariants:
//! - [`Pipeline::follow`] gives the same tree, sessions and watch changes as the leader's pipeline. [`answer_of`] gives
//!   the same reply, byte for byte.
//! - A record is applied atomically. An undecodable or out-of-order record changes nothing.

use thiserror::Error;

use super::{Created, Pipeline, Shape, begins_stepwise_close, stat_of};
use crate::ids::{SessionId, Zxid};
use crate::session::{Mode, Owner};
use crate::time::Instant;
use crate::tree::{Applied, Change};
use crate::wire::error_code::ErrorCode;
use crate::wire::header::Xid;
use crate::wire::jute::{DecodeError, Put};
use crate::wire::op::OpCode;
use crate::wire::response::{put_header_reply, put_reply};
use crate::wire::session_key::{KeyChange, KeyUse};
use crate::wire::txn::{Txn, TxnDigest, TxnHeader, TxnRecord};

/// Why a record from the leader cannot be applied. The learner must stop, or its state would diverge from the leader's.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum FollowError {
    /// The record is not a known transaction.
    #[error("transaction {zxid} cannot be read: {error}")]
    Undecodable {
        /// The record's zxid, or the last applied zxid if the header is unreadable too.
        zxid: Zxid,
        /// Why the record could not be decoded.
        error: DecodeError,
    },
    /// The record is not newer than the last applied transaction.
    #[error("transaction {zxid} is out of order: {last} is already applied")]
    OutOfOrder {
        /// The record's zxid.
        zxid: Zxid,
        /// The last applied zxid.
        last: Zxid,
    },
}

/// The local tree digest differs from the leader's, so the trees have diverged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DigestMismatch {
    /// The zxid of the last transaction that was applied before the digests were compared.
    pub zxid: Zxid,
    /// The leader's digest.
    pub expected: u64,
    /// The local digest.
    pub actual: u64,
}

/// A transaction that has been applied.
#[derive(Debug)]
pub struct Followed<'r> {
    /// Identifies the transaction and its session.
    pub header: TxnHeader,
    /// The transaction body.
    pub txn: Txn<'r>,
    /// The result of applying the transaction to the local tree.
    pub applied: Applied,
    /// The digest mismatch, if any. All mismatches are also [counted](Pipeline::digest_mismatches).
    pub mismatch: Option<DigestMismatch>,
    created: Option<Created>,
    /// Whether the transaction withdrew (deactivated) the secret key from which session passwords are derived. If so,
    /// each client whose password came from that key must reconnect to get an Apache-style password. See
    /// [`Pipeline::owners_by_key`].
    pub withdraws_key: bool,
    /// The connection that the caller must close, after sending its queued replies. This field is set if the
    /// transaction closed a session whose client is connected to this server. Some sessions are closed [in several
    /// steps](begins_stepwise_close). For those, the transaction of the first step already sets this field.
    pub closed: Option<Owner>,
}

impl Followed<'_> {
    /// The error code if this is an error transaction, or OK for any other transaction. The code is the leader's
    /// result, not the result of applying the transaction to the local tree.
    pub const fn err(&self) -> ErrorCode {
        match &self.txn {
            Txn::Error { err } => *err,
            _ => ErrorCode::OK,
        }
    }

    /// Whether this is a [move record](Pipeline::record_move).
    pub fn is_move(&self) -> bool {
        self.header.cxid == Xid::MOVE.0 && self.err() == ErrorCode::SESSION_MOVED
    }

    /// The session that the transaction created, if any.
    pub const fn created(&self) -> Option<Created> {
        self.created
    }
}

/// A client's request that this server has forwarded to the leader. The request now waits for the leader to send the
/// resulting transaction. This server recognizes that transaction by its session and xid. The requests of one session
/// complete in order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Awaiting {
    /// The client's session.
    pub session: SessionId,
    /// The client's request id.
    pub xid: Xid,
    /// An error that this server found before it forwarded the request ([`Route::Forward`](super::Route::Forward)).
    pub refused: Option<ErrorCode>,
    /// What the response needs besides the transaction.
    pub shape: Shape,
}

impl Awaiting {
    /// Whether the transaction belongs to this request.
    pub fn is_for(&self, header: &TxnHeader) -> bool {
        self.session == header.session && self.xid.0 == header.cxid
    }
}

/// The outcome of a forwarded request. [`answer_of`] returns it after writing the reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Answered {
    /// The error code for the reply header (see [`Done::err`](super::Done::err)).
    pub err: ErrorCode,
    /// Whether to close the connection after the reply (see [`Done::close`](super::Done::close)).
    pub close: bool,
}

impl Pipeline {
    /// Applies a committed transaction from the leader. A new leader also uses this for records that it logged before
    /// its term. `record` is encoded as in the log and in proposals. Changes that may trigger watches are appended to
    /// `changes`.
    ///
    /// A digest mismatch is counted and reported, and the caller decides what follows.
    ///
    /// An error transaction may have the same zxid as the transaction before it. This happens when an Apache leader
    /// cannot decode a request: it reports the error without assigning a new zxid.
    ///
    /// # Errors
    /// If the record cannot be decoded or is not newer than the last one. The state is then unchanged.
    ///
    /// # Panics
    /// If this server leads.
    pub fn follow<'r>(
        &mut self,
        mono: Instant,
        record: &'r [u8],
        changes: &mut Vec<Change>,
    ) -> Result<Followed<'r>, FollowError> {
        assert_ne!(self.sessions.mode(), Mode::Leader, "a leader must not apply transactions as a follower");
        let undecodable = |error| {
            let header = TxnHeader::decode(&mut crate::wire::jute::Reader::new(record));
            FollowError::Undecodable { zxid: header.map_or(self.zxid, |header| header.zxid), error }
        };
        let TxnRecord { header, txn, digest } = TxnRecord::decode(record).map_err(undecodable)?;
        let zxid = header.zxid;
        let is_shared = zxid == self.zxid && matches!(txn, Txn::Error { .. });
        if zxid <= self.zxid && !is_shared {
            return Err(FollowError::OutOfOrder { zxid, last: self.zxid });
        }
        let closed = match txn {
            Txn::CreateSession { .. } if begins_stepwise_close(&header, &txn) => {
                let awaited = self.take_awaited_owner(header.session);
                self.sessions.begin_stepwise_close(zxid, header.session).or(awaited)
            }
            Txn::CreateSession { timeout_ms } => {
                let owner = self.take_awaited_owner(header.session);
                self.sessions.create(zxid, header.session, timeout_ms, owner, mono);
                None
            }
            Txn::CloseSession { .. } => {
                let awaited = self.take_awaited_owner(header.session);
                self.sessions.close(zxid, header.session).or(awaited)
            }
            _ => None,
        };
        let applied = self.tree.apply(&header, &txn, changes);
        let withdraws_key = KeyChange::of_record(record).is_some_and(|change| {
            let before = self.key_use();
            self.tree.change_session_key(change);
            before == KeyUse::InUse && self.key_use() != KeyUse::InUse
        });
        let created = match txn {
            Txn::CreateSession { timeout_ms } => {
                let session = header.session;
                Some(Created { session, password: self.password_of(session), timeout_ms, zxid })
            }
            _ => None,
        };
        self.zxid = zxid;
        let mismatch = self.compare_digest(zxid, digest);
        Ok(Followed { header, txn, applied, mismatch, created, withdraws_key, closed })
    }

    /// The number of transactions after which this server's tree digest differed from the leader's
    /// (`digest_mismatches_count`).
    pub const fn digest_mismatches(&self) -> u64 {
        self.digest_mismatches
    }

    /// Marks the installed state as fuzzy. A snapshot from an Apache leader is fuzzy because it may include effects of
    /// transactions after its zxid. The digest of such a state may differ from the leader's. Digests are therefore not
    /// compared until [`Pipeline::end_fuzzy`] is called or another state is installed.
    pub const fn begin_fuzzy(&mut self) {
        self.is_fuzzy = true;
    }

    /// Resumes the digest comparison that `begin_fuzzy` suspended. A fuzzy snapshot may already include the effects of
    /// some later transactions. Call this once all of those transactions have been applied.
    pub const fn end_fuzzy(&mut self) {
        self.is_fuzzy = false;
    }

    fn compare_digest(&mut self, zxid: Zxid, digest: Option<TxnDigest>) -> Option<DigestMismatch> {
        let is_compared = self.tree.options().digest_enabled && !self.is_fuzzy;
        let expected = digest.filter(|digest| is_compared && digest.version == TxnDigest::VERSION)?.tree;
        let (actual, differs) = (self.tree.view().digest(), !self.tree.view().has_digest(expected));
        self.digest_mismatches += u64::from(differs);
        differs.then_some(DigestMismatch { zxid, expected, actual })
    }
}

/// Builds the reply to a request that this server forwarded, and appends it to `out`. The reply is derived from the
/// request's transaction, and is identical to the one that [`Pipeline::process`] would write.
///
/// This function does not build the reply to a createSession. Use [`Followed::created`] for that.
pub fn answer_of(followed: &Followed<'_>, awaiting: &Awaiting, out: &mut Vec<u8>) -> Answered {
    let Followed { header, txn, applied, .. } = followed;
    let (xid, zxid) = (awaiting.xid, header.zxid);
    // This server may have found an error in the request before it forwarded the request to the leader. If the leader
    // also rejected the request, the client gets this server's error instead of the leader's. Otherwise this server's
    // error is ignored. Apache does the same.
    let err = match txn {
        Txn::Error { err } => awaiting.refused.unwrap_or(*err),
        Txn::Multi(_) if applied.subs.iter().any(|sub| sub.err == ErrorCode::SESSION_MOVED) => ErrorCode::SESSION_MOVED,
        Txn::Multi(_) => ErrorCode::OK,
        _ => applied.err,
    };
    if err == ErrorCode::SESSION_MOVED {
        return Answered { err, close: true };
    }
    if err != ErrorCode::OK {
        put_header_reply(out, xid, zxid, err);
        return Answered { err, close: false };
    }
    put_reply(out, xid, zxid, |out| match txn {
        Txn::Create(create) => {
            out.put_ustring(&create.path);
            if header.op != OpCode::CREATE {
                stat_of(applied.stat).encode(out);
            }
        }
        Txn::SetData { data, .. } => {
            if header.op == OpCode::RECONFIG {
                out.put_buffer(*data);
            }
            stat_of(applied.stat).encode(out);
        }
        Txn::SetAcl { .. } => stat_of(applied.stat).encode(out),
        Txn::Multi(subs) => awaiting.shape.put_body(subs, applied, out),
        Txn::Delete { .. }
        | Txn::Check { .. }
        | Txn::Error { .. }
        | Txn::CreateSession { .. }
        | Txn::CloseSession { .. } => {}
    });
    Answered { err, close: matches!(txn, Txn::CloseSession { .. }) }
}
