//! Leading an ensemble and stepping down (Apache's `LeaderZooKeeperServer`, `LeaderSessionTracker`).
//!
//! The leader's newest state (the head) includes uncommitted transactions. When the leader's term ends, `step_down`
//! keeps these transactions, whereas `rewind` rolls them back.
//!
//! `rewind` resets the tree and the zxid to an earlier version, and uses the session table's journal to undo session
//! changes. The next term then sees no trace of the transactions that were rolled back.
//!
//! Invariants:
//! - Every forwarded write produces a transaction with the request's session and xid, because the learner waits for
//!   one before it replies to its client. A rejected write produces an error transaction.
//! - No zxid is assigned twice, and the counter never overflows into the next epoch (ZOOKEEPER-1277).

use super::{Done, Pipeline, Request, Sink};
use crate::ids::{Epoch, ServerId, SessionId, Zxid};
use crate::session::{Mode, Owner, SessionError};
use crate::time::{Instant, WallTime};
use crate::tree::{Change, Tree, Version};
use crate::wire::error_code::ErrorCode;
use crate::wire::header::Xid;
use crate::wire::jute::Reader;
use crate::wire::op::{Class, OpCode};
use crate::wire::txn::Txn;

/// Session settings of an ensemble member.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MemberOptions {
    /// This server's id. A session id contains the id of the server that created the session.
    pub server_id: ServerId,
    /// `localSessionsEnabled`: whether a member may open sessions that only it knows, without replicating them.
    pub local_sessions: bool,
    /// Whether a local session may be upgraded to a global session (`localSessionsUpgradingEnabled`).
    pub local_sessions_upgrading: bool,
}

/// The highest zxid counter that a transaction may have. It is one below the counter's maximum, because Apache's leader
/// never proposes the maximum.
const COUNTER_LAST: u32 = Zxid::COUNTER_MAX - 1;

/// The zxids that are left for the transfer at the end of an epoch. They last half a minute at 500,000 writes/s.
const COUNTER_RESERVE: u32 = 1 << 24;

impl Pipeline {
    /// Switches to ensemble mode. The pipeline acts as a learner until this server [starts leading](Self::begin_epoch).
    pub fn join(&mut self, ensemble: MemberOptions) {
        self.ensemble = Some(ensemble);
        self.sessions.learn();
    }

    /// Writes the ensemble's members and configuration version to `/zookeeper/config` for clients. Every member must
    /// call this at startup and after it has [`installed`](Self::install) a state.
    pub fn set_config(&mut self, now: WallTime, text: &str, version: i64, changes: &mut Vec<Change>) {
        self.tree.set_config(text.as_bytes(), Zxid(version), now, changes);
    }

    /// The settings passed to [`Self::join`]. `None` for a standalone server.
    pub const fn ensemble(&self) -> Option<&MemberOptions> {
        self.ensemble.as_ref()
    }

    /// Whether this server is the leader.
    pub fn is_leading(&self) -> bool {
        self.sessions.mode() == Mode::Leader
    }

    /// Starts leading. The next transaction is the first of `epoch`, and all session timeouts restart.
    ///
    /// # Panics
    /// If the epoch is not newer than that of the last transaction, or the server is not in an ensemble.
    pub fn begin_epoch(&mut self, epoch: Epoch, mono: Instant) {
        assert!(self.ensemble.is_some(), "a standalone server has no epochs");
        assert!(epoch > self.zxid.epoch(), "epoch {} is not newer than zxid {}", epoch.0, self.zxid);
        self.zxid = Zxid::new(epoch, 0);
        self.sessions.lead(mono);
        self.resume_key();
        // Stop waiting for pending createSession transactions: the previous leader may never have committed them.
        self.forget_awaited();
    }

    /// Whether the epoch has no zxid left. The leader must then step down without processing another request.
    pub fn is_epoch_full(&self) -> bool {
        self.is_leading() && self.zxid.counter() >= COUNTER_LAST.min(self.options.epoch_txns_max)
    }

    /// Whether the leader should end its epoch by a transfer, while there is time for that.
    pub fn is_epoch_nearly_full(&self) -> bool {
        let last = COUNTER_LAST.min(self.options.epoch_txns_max);
        self.is_leading() && self.zxid.counter() >= last - COUNTER_RESERVE.min(last / 2)
    }

    /// Marks all transactions up to `through` as committed and discards their undo information.
    pub fn committed(&mut self, through: Zxid) {
        self.sessions.committed(through);
    }

    /// Returns the sessions that existed at `zxid`, for writing a snapshot. `zxid` must be the zxid of a tree version.
    ///
    /// This function finds the sessions by undoing the changes after `zxid`, and it can undo only uncommitted changes.
    /// So `zxid` must not be older than the last [`committed`](Self::committed) transaction.
    pub fn sessions_at(&self, zxid: Zxid) -> Vec<(SessionId, i32)> {
        self.sessions.at(zxid)
    }

    /// Steps down as leader. Uncommitted transactions are kept, because they are in the log and the next leader will
    /// commit or truncate them. The pipeline discards its undo information, switches the sessions to learner mode, and
    /// sets its zxid to that of the last transaction. The call is safe on a server that is not the leader.
    pub fn step_down(&mut self) {
        let newest = self.tree.view().zxid();
        self.end_term(newest);
    }

    /// Steps down and rolls back the tree, the sessions and the zxid to `version`. Safe to call on a server that is not
    /// the leader, and cheap if there is nothing to roll back.
    ///
    /// # Panics
    /// If the version is not an ancestor of the head, or is older than the last [`committed`](Self::committed)
    /// transaction.
    pub fn rewind(&mut self, version: &Version) {
        if self.tree.view().zxid() > version.zxid() {
            self.tree.rewind(version);
        }
        self.end_term(version.zxid());
    }

    fn end_term(&mut self, last: Zxid) {
        if self.is_leading() {
            self.sessions.undo_after(last);
        }
        self.zxid = last;
        if self.ensemble.is_some() {
            self.sessions.learn();
        }
        self.forget_awaited();
    }

    /// Replaces the state with a snapshot from the leader, or with the state on disk after a log truncation. `last` is
    /// the last zxid of the new state. If this server is leading, it steps down. Returns the old tree.
    ///
    /// # Panics
    /// Under the same conditions as [`Pipeline::new`].
    pub fn install(
        &mut self,
        tree: Tree,
        sessions: impl IntoIterator<Item = (SessionId, i32)>,
        last: Zxid,
        mono: Instant,
    ) -> Tree {
        Self::check_parts(&self.options, &tree, last);
        let old = std::mem::replace(&mut self.tree, tree);
        self.is_fuzzy = false;
        self.sessions.replace(std::iter::empty(), mono);
        self.end_term(last);
        self.sessions.replace(sessions, mono);
        // A session must never be both local and global. If the new state has the id of a local session, drop the local
        // entry.
        self.forget_local_where_global();
        old
    }

    /// Turns a write that a learner has forwarded into a transaction. This function produces no reply, because the
    /// learner builds the reply from that transaction. Requests that are not writes have no effect here, so the caller
    /// must handle `sync` itself.
    ///
    /// In a `createSession` request, the learner has already chosen the session id. The request body is the negotiated
    /// timeout.
    ///
    /// `request.owner` normally identifies the link to the learner that forwarded the request ([`Owner::learner`]). The
    /// leader treats that link as the owner of the session.
    pub fn process_forwarded(
        &mut self,
        now: WallTime,
        mono: Instant,
        request: &Request<'_>,
        sink: &mut Sink<'_>,
    ) -> Done {
        let answered = sink.reply.len();
        let done = match request.op.class() {
            Class::CreateSession => self.create_session_for(now, mono, request, sink),
            // Like Apache, create a `closeSession` transaction even for an unknown session, because the learner waits
            // for that transaction.
            Class::CloseSession => self.close(now, request.session, request.xid.0, sink),
            Class::Multi | Class::KeeperWrite => self.multi(now, request, sink),
            Class::Write => self.single(now, request, true, sink),
            Class::Reconfig => self.reconfig(now, request, true, sink),
            // Clients may not send these operations. An Apache learner forwards them anyway, and waits for a result.
            Class::Internal => {
                let header = self.next_header(now, request.session, request.xid.0, request.op);
                self.commit_error(header, ErrorCode::UNIMPLEMENTED, sink)
            }
            Class::Unknown if (request.op, request.xid) == (OpCode::ERROR, Xid::MOVE) => {
                self.record_move(now, request.session, sink)
            }
            Class::Sync | Class::Unknown | shard_classes!() => self.unlogged(ErrorCode::OK),
        };
        sink.reply.truncate(answered);
        Done { close: false, ..done }
    }

    /// Answers a learner's request with SYSTEMERROR, for lack of disk space.
    pub fn refuse_forwarded(&mut self, now: WallTime, request: &Request<'_>, sink: &mut Sink<'_>) -> Done {
        let header = self.next_header(now, request.session, request.xid.0, request.op);
        self.commit_error(header, ErrorCode::SYSTEM_ERROR, sink)
    }

    /// Logs a *move record*: the session was resumed on another member. Its former member learns this from any later
    /// leader, and then sends no more of its writes (S8). To Apache's servers, the record is an ordinary error.
    pub fn record_move(&mut self, now: WallTime, session: SessionId, sink: &mut Sink<'_>) -> Done {
        let header = self.next_header(now, session, Xid::MOVE.0, OpCode::ERROR);
        self.commit_error(header, ErrorCode::SESSION_MOVED, sink)
    }

    fn create_session_for(&mut self, now: WallTime, mono: Instant, request: &Request<'_>, sink: &mut Sink<'_>) -> Done {
        let header = self.next_header(now, request.session, request.xid.0, OpCode::CREATE_SESSION);
        let Ok(timeout_ms) = Reader::new(request.body).i32() else {
            return self.commit_error(header, ErrorCode::MARSHALLING_ERROR, sink);
        };
        if self.sessions.is_closing(request.session) {
            // Do not revive a closing session, because some of its ephemerals may already be deleted.
            return self.commit_error(header, ErrorCode::SESSION_EXPIRED, sink);
        }
        // If the session has moved since this request was queued, the request's owner is the placeholder `MOVED`. Do
        // not store that as the session's owner, because a placeholder cannot be notified when the session ends.
        let owner = Some(request.owner).filter(|owner| *owner != Owner::MOVED);
        self.sessions.create(header.zxid, request.session, timeout_ms, owner, mono);
        self.commit(header, &Txn::CreateSession { timeout_ms }, sink);
        self.logged(header, ErrorCode::OK)
    }

    /// Checks that a session is still valid when its client reconnects to a learner (`Leader.revalidateSession`).
    /// `link` identifies the connection to that learner. If the session is valid, this function makes `link` the
    /// session's owner and returns the previous owner.
    ///
    /// If the previous owner is a client connection, the caller must close that connection. If the previous owner is
    /// another learner's link, the caller must notify that learner.
    ///
    /// # Errors
    /// If the session has ended.
    pub fn revalidate(
        &mut self,
        mono: Instant,
        session: SessionId,
        timeout_ms: i32,
        link: Owner,
    ) -> Result<Option<Owner>, SessionError> {
        self.sessions.reopen(session, timeout_ms, link, mono)
    }
}
