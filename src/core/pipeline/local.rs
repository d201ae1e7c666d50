//! Manages the sessions that exist only on this server, either permanently or until they are replicated:
//! - local sessions and their upgrade (Apache's `UpgradeableSessionTracker`,
//!   `QuorumZooKeeperServer.checkUpgradeSession`);
//! - sessions that begin while the disk is full, and become global once there is space;
//! - sessions that a learner has requested from the leader;
//! - sessions of a read-only server (Apache's `ReadOnlyZooKeeperServer`).
//!
//! A local session exists on one server only, and no transaction creates or closes it. Only a global session can own
//! ephemerals. So if upgrades are enabled, a request that creates an ephemeral first upgrades the local session to a
//! global one. The upgrade is a createSession transaction, which is logged before the request.

use super::{Created, Done, MemberOptions, Pipeline, Reopened, Request, Sink, prep};
use crate::ids::SessionId;
use crate::session::{Owner, SessionError};
use crate::time::{Instant, WallTime};
use crate::wire::create_mode::CreateMode;
use crate::wire::error_code::ErrorCode;
use crate::wire::jute::Reader;
use crate::wire::keeper::KeeperWrite;
use crate::wire::multi::{MultiOp, decode_as_multi};
use crate::wire::op::{Class, OpCode};
use crate::wire::request::CreateRequest;
use crate::wire::response::put_header_reply;
use crate::wire::txn::Txn;

/// An *awaited* session: its client is connected to this server, but its createSession has not been applied here yet,
/// so it is not in the session table.
#[derive(Clone, Copy, Debug)]
pub(super) struct Awaited {
    owner: Owner,
    timeout_ms: i32,
    /// Whether the client has been active since the last report to the leader.
    touched: bool,
}

/// Whether a local session must be upgraded to a global session before a request can run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Upgrade {
    /// No upgrade is needed, so the request can proceed.
    NotNeeded,
    /// The request creates an ephemeral znode in a local session, so the session must become global first.
    Needed,
    /// The session cannot become global. The request will fail with this error.
    Refused(ErrorCode),
}

/// How a learner handles a client request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Route {
    /// Answered locally. The reply is sent after the replies to the client's earlier requests.
    Answered(Done),
    /// Forward the request to the leader.
    Forward {
        /// Holds the session timeout if the local session must first be upgraded to a global one. In that case, the
        /// caller must forward a createSession before it forwards the request. The createSession uses the same session
        /// id and xid 0, and its body is the timeout.
        upgrade_ms: Option<i32>,
        /// `Some` if the learner already knows that the request is invalid. The request is forwarded anyway. If the
        /// leader rejects it too, the client gets this error instead of the leader's. The caller keeps the error in
        /// [`Awaiting::refused`](super::Awaiting::refused) until then.
        refused: Option<ErrorCode>,
    },
}

/// The result of a client reconnecting to its session on a learner.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LearnerReopened {
    /// This server decided the result without asking the leader.
    Here(Reopened),
    /// Ask the leader to revalidate the session, and pass its reply to [`Pipeline::revalidated`].
    AskLeader {
        /// The timeout granted, in milliseconds.
        timeout_ms: i32,
    },
    /// Like `AskLeader`, but the leader must also check the password. This server must not change the session before
    /// the leader has confirmed the password.
    LetLeaderCheck {
        /// The timeout granted, in milliseconds.
        timeout_ms: i32,
    },
}

/// The result of a client reconnecting to its session on a read-only server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadOnlyReopened {
    /// This server decided the outcome itself, without a leader.
    Here(Reopened),
    /// The session is global. Close the connection without a reply, so that the client keeps looking for a server that
    /// has a leader (Apache's `RENEW_GLOBAL_SESSION_IN_RO_MODE`).
    Close,
}

impl Pipeline {
    /// Whether new sessions are local ones.
    pub fn creates_local_sessions(&self) -> bool {
        self.ensemble.is_some_and(|ensemble| ensemble.local_sessions)
    }

    /// Creates a session on this server only. Nothing is logged, so the reply need not wait.
    pub fn create_local_session(&mut self, mono: Instant, asked_ms: i32, owner: Owner) -> Created {
        let (session, timeout_ms) = (self.allocate_session_id(), self.negotiate(asked_ms));
        self.local.add(session, timeout_ms, Some(owner), mono);
        Created { session, password: self.password_of(session), timeout_ms, zxid: self.zxid }
    }

    /// On a learner: chooses the id and timeout of a new session. The learner then forwards a createSession request,
    /// which has xid 0 and carries the timeout as its body. Once that request commits,
    /// [`Followed::created`](super::Followed::created) returns the session.
    pub fn prepare_session(&mut self, asked_ms: i32, owner: Owner) -> (SessionId, i32) {
        let (session, timeout_ms) = (self.allocate_session_id(), self.negotiate(asked_ms));
        self.awaited.insert(session, Awaited { owner, timeout_ms, touched: false });
        (session, timeout_ms)
    }

    /// Whether `session` is a local session of this server.
    #[inline]
    pub fn is_local(&self, session: SessionId) -> bool {
        self.local.is_live(session)
    }

    /// The sessions that are local only because a disk was full when they began.
    pub fn provisional_sessions(&self) -> Vec<SessionId> {
        let mut all: Vec<_> =
            self.local.iter().take_while(|_| !self.creates_local_sessions()).map(|(session, _)| session).collect();
        all.sort_unstable();
        all
    }

    /// The local sessions.
    pub const fn local_sessions(&self) -> &crate::session::Sessions {
        &self.local
    }

    /// Removes the expired local sessions and returns them in order, with their connections.
    pub fn expire_local(&mut self, now: Instant) -> Vec<(SessionId, Option<Owner>)> {
        let expired = self.local.expire(now);
        let close = |session| {
            let (owner, timeout_ms) = (self.local.owner(session), self.local.timeout_ms(session));
            tracing::info!(target: "session", %session, timeout_ms, ephemerals = 0, "local session expired");
            self.local.remove(session);
            (session, owner)
        };
        expired.into_iter().map(close).collect()
    }

    /// Ends a local session for an operator.
    pub fn end_local(&mut self, session: SessionId) {
        self.local.remove(session);
    }

    /// Removes all local sessions. The server calls this when it leaves read-only mode, because sessions created in
    /// that mode must not outlive it.
    pub fn forget_local(&mut self) {
        let all: Vec<SessionId> = self.local.iter().map(|(session, _)| session).collect();
        for session in all {
            self.local.remove(session);
        }
    }

    /// Notes that the client on the connection `owner` was active at the time `active_at`. The session may be global or
    /// local. It may also be a session whose `createSession` has not been applied here yet.
    ///
    /// # Errors
    /// Fails if the session has ended or has moved to another connection. The caller must then close the connection
    /// that it passed as `owner`.
    pub fn touch(&mut self, session: SessionId, owner: Owner, active_at: Instant) -> Result<(), SessionError> {
        for sessions in [&mut self.sessions, &mut self.local] {
            match sessions.touch_by(session, owner, active_at) {
                Err(SessionError::Unknown) => {}
                known => return known,
            }
        }
        match self.awaited.get_mut(&session) {
            None => Err(SessionError::Unknown),
            Some(awaited) if awaited.owner != owner => Err(SessionError::Moved),
            Some(awaited) => {
                awaited.touched = true;
                Ok(())
            }
        }
    }

    /// Keeps a session alive for a client that has waited to resume it since the time `since`. Does nothing if the
    /// password is wrong. Also does nothing after one session timeout: by then, a live client has retried on a new
    /// connection.
    pub fn touch_resuming(&mut self, session: SessionId, password: &[u8], asked_ms: i32, since: Instant, now: Instant) {
        let is_waiting = now.since(since).as_millis() <= u128::from(self.negotiate(asked_ms).unsigned_abs());
        if is_waiting && self.is_password_of(session, password) && !self.sessions.touch(session, now) {
            self.local.touch(session, now);
        }
    }

    /// On a learner: returns the owner of a global session, as far as this server knows. The owner is the client
    /// connection that most recently used the session on this server.
    pub fn local_owner(&self, session: SessionId) -> Option<Owner> {
        self.sessions.owner(session).or_else(|| Some(self.awaited.get(&session)?.owner))
    }

    /// On a learner: whether a global or local session no longer belongs to `connection`. A global session without an
    /// owner has left all its connections, because this server has closed them.
    pub fn has_moved_from(&self, session: SessionId, connection: Owner) -> bool {
        match self.local_owner(session).or_else(|| self.local.owner(session)) {
            Some(owner) => owner != connection,
            None => self.sessions.is_unowned(session),
        }
    }

    /// Returns the sessions that were active since the last call. A learner reports them in its reply to the leader's
    /// ping.
    pub fn take_touched(&mut self) -> Vec<(SessionId, i32)> {
        let mut touched = self.sessions.take_touched();
        for (session, awaited) in &mut self.awaited {
            if std::mem::take(&mut awaited.touched) {
                touched.push((*session, awaited.timeout_ms));
            }
        }
        touched
    }

    /// Checks whether the request's session must first be upgraded from local to global (Apache's
    /// `checkUpgradeSession`).
    pub fn upgrade_for(&self, session: SessionId, op: OpCode, body: &[u8]) -> Upgrade {
        if !self.creates_local_sessions() {
            // Only a full disk has made such a session local. Its client expects an ordinary one.
            let must_upgrade =
                self.is_local(session) && matches!(self.class_of(op), Class::Write | Class::Multi | Class::KeeperWrite);
            return if must_upgrade { Upgrade::Needed } else { Upgrade::NotNeeded };
        }
        if !matches!(op.logged_as(), OpCode::CREATE | OpCode::CREATE2 | OpCode::MULTI) || !self.is_local(session) {
            return Upgrade::NotNeeded;
        }
        let creates_ephemeral = match op.logged_as() {
            OpCode::MULTI => decode_as_multi(op, body).is_ok_and(|mut ops| {
                // The leader will reject a malformed multi, so the session needs no upgrade for it.
                let is_readable = prep::normalize_multi(&mut ops, true).is_some();
                let is_ephemeral = |op: &MultiOp<'_>| match op {
                    MultiOp::Create(OpCode::CREATE | OpCode::CREATE2, create)
                    | MultiOp::KeeperWrite(KeeperWrite::CreateIfNotExists(create)) => {
                        create.mode().is_some_and(CreateMode::is_ephemeral)
                    }
                    _ => false,
                };
                is_readable && ops.iter().any(is_ephemeral)
            }),
            op => CreateRequest::decode(op, &mut Reader::new(body))
                .is_ok_and(|create| create.mode().is_some_and(CreateMode::is_ephemeral)),
        };
        match (creates_ephemeral, self.ensemble) {
            (false, _) => Upgrade::NotNeeded,
            (true, Some(MemberOptions { local_sessions_upgrading: true, .. })) => Upgrade::Needed,
            (true, _) => Upgrade::Refused(ErrorCode::EPHEMERAL_ON_LOCAL_SESSION),
        }
    }

    /// On a leader: makes a local session global by logging a createSession transaction for it. No client waits for a
    /// reply to this transaction.
    ///
    /// # Panics
    /// If `session` is not a local session.
    pub fn upgrade(&mut self, now: WallTime, mono: Instant, session: SessionId, sink: &mut Sink<'_>) -> Done {
        let (timeout_ms, owner) = self.begin_upgrade(session);
        // A leader applies the transaction at once.
        self.awaited.remove(&session);
        let header = self.next_header(now, session, 0, OpCode::CREATE_SESSION);
        self.sessions.create(header.zxid, session, timeout_ms, Some(owner), mono);
        self.commit(header, &Txn::CreateSession { timeout_ms }, sink);
        self.logged(header, ErrorCode::OK)
    }

    /// Starts to upgrade a local session to a global one: moves it to `awaited`, where it stays until its
    /// `createSession` transaction is applied. Returns the session's timeout and connection.
    ///
    /// # Panics
    /// If `session` is not a local session.
    pub fn begin_upgrade(&mut self, session: SessionId) -> (i32, Owner) {
        let timeout_ms = self.local.timeout_ms(session);
        let timeout_ms = timeout_ms.unwrap_or_else(|| panic!("cannot upgrade session {session}: not a local session"));
        let owner = self.local.owner(session).expect("a local session is created by a connection");
        self.local.remove(session);
        self.awaited.insert(session, Awaited { owner, timeout_ms, touched: false });
        (timeout_ms, owner)
    }

    /// On a learner: decides whether a client request must be forwarded to the leader. If the learner can answer the
    /// request itself, this function writes the reply. A `sync` request is forwarded like a write, but produces no
    /// transaction.
    pub fn route(&mut self, request: &Request<'_>, reply: &mut Vec<u8>) -> Route {
        let forward = |upgrade_ms, refused| Route::Forward { upgrade_ms, refused };
        match self.class_of(request.op) {
            Class::Write | Class::Multi | Class::KeeperWrite => {
                match self.upgrade_for(request.session, request.op, request.body) {
                    Upgrade::NotNeeded => forward(None, None),
                    Upgrade::Needed => forward(Some(self.begin_upgrade(request.session).0), None),
                    Upgrade::Refused(err) => forward(None, Some(err)),
                }
            }
            Class::CloseSession if self.is_local(request.session) => Route::Answered(self.close_local(request, reply)),
            Class::Reconfig | Class::Sync | Class::CloseSession => forward(None, None),
            Class::CreateSession | Class::Internal | Class::Unknown | shard_classes!() => {
                Route::Answered(self.reject_unknown_op(request.xid, reply))
            }
        }
    }

    /// Ends a local session at its client's request.
    pub(super) fn close_local(&mut self, request: &Request<'_>, reply: &mut Vec<u8>) -> Done {
        let ended = self.local.owner(request.session);
        self.local.remove(request.session);
        put_header_reply(reply, request.xid, self.zxid, ErrorCode::OK);
        Done { close: true, ended, ..self.unlogged(ErrorCode::OK) }
    }

    /// On a learner: handles a client that reconnects to its session.
    pub fn reopen_as_learner(
        &mut self,
        mono: Instant,
        session: SessionId,
        password: &[u8],
        asked_ms: i32,
        owner: Owner,
    ) -> LearnerReopened {
        let timeout_ms = self.negotiate(asked_ms);
        if !self.is_password_of(session, password) {
            return if self.may_need_leader_check(session) {
                LearnerReopened::LetLeaderCheck { timeout_ms }
            } else {
                LearnerReopened::Here(Reopened::Refused)
            };
        }
        match self.local.reopen(session, timeout_ms, owner, mono) {
            Ok(previous_owner) => LearnerReopened::Here(Reopened::Ok { timeout_ms, previous_owner }),
            Err(_) if self.needs_leader_check(session) => LearnerReopened::LetLeaderCheck { timeout_ms },
            Err(_) => LearnerReopened::AskLeader { timeout_ms },
        }
    }

    /// On a learner: handles the leader's reply to a session revalidation.
    pub fn revalidated(
        &mut self,
        mono: Instant,
        session: SessionId,
        timeout_ms: i32,
        owner: Owner,
        is_valid: bool,
    ) -> Reopened {
        if !is_valid {
            return Reopened::Refused;
        }
        let previous_owner = match self.sessions.reopen(session, timeout_ms, owner, mono) {
            Ok(previous_owner) => {
                self.sessions.touch(session, mono);
                previous_owner
            }
            Err(SessionError::Unknown | SessionError::Closing | SessionError::Moved) => {
                // The leader knows the session, but this server has not applied its createSession yet. Wait for it.
                let before = self.awaited.insert(session, Awaited { owner, timeout_ms, touched: true });
                before.map(|awaited| awaited.owner).filter(|before| *before != owner)
            }
        };
        Reopened::Ok { timeout_ms, previous_owner }
    }

    /// On a read-only server: handles a client that reconnects to its session.
    pub fn reopen_read_only(
        &mut self,
        mono: Instant,
        session: SessionId,
        password: &[u8],
        asked_ms: i32,
        owner: Owner,
    ) -> ReadOnlyReopened {
        if self.sessions.is_live(session) {
            return ReadOnlyReopened::Close;
        }
        match self.reopen_as_learner(mono, session, password, asked_ms, owner) {
            LearnerReopened::Here(reopened) => ReadOnlyReopened::Here(reopened),
            LearnerReopened::AskLeader { .. } | LearnerReopened::LetLeaderCheck { .. } => {
                ReadOnlyReopened::Here(Reopened::Refused)
            }
        }
    }

    /// Handles a request other than [a read](super::read::is_read) while the server is in read-only mode. Like Apache's
    /// `ReadOnlyRequestProcessor`, it rejects the request. The only exception is that a client may close a local
    /// session. In read-only mode, all new sessions are [local](Self::create_local_session), regardless of the
    /// configuration.
    pub fn process_read_only(&mut self, request: &Request<'_>, reply: &mut Vec<u8>) -> Done {
        match request.op.class() {
            Class::CloseSession if self.is_local(request.session) => self.close_local(request, reply),
            // Apache's list of the operations that it refuses lacks `check`.
            class if class == Class::Sync || class.is_update() && request.op != OpCode::CHECK => {
                put_header_reply(reply, request.xid, self.zxid, ErrorCode::NOT_READ_ONLY);
                self.unlogged(ErrorCode::NOT_READ_ONLY)
            }
            _ => self.reject_unknown_op(request.xid, reply),
        }
    }

    /// Removes a session from `awaited` when its `createSession` transaction arrives. Returns the client's connection
    /// to this server, if any.
    pub(super) fn take_awaited_owner(&mut self, session: SessionId) -> Option<Owner> {
        self.awaited.remove(&session).map(|awaited| awaited.owner)
    }

    /// The connections whose session waits for its `createSession` transaction.
    pub fn awaiting_owners(&self) -> Vec<Owner> {
        self.awaited.values().map(|awaited| awaited.owner).collect()
    }

    /// Stops waiting for the `createSession` transactions of the sessions in `awaited`. Called after a leader change,
    /// because those transactions may never commit.
    ///
    /// A session that was being upgraded must not become local again. Its upgrade may have committed, and the session
    /// may have ended since. A snapshot from the leader would show no trace of that, so the client could resume a
    /// session that has lost its ephemerals. Only the leader knows whether such a session exists.
    pub(super) fn forget_awaited(&mut self) {
        self.awaited.clear();
    }

    /// Removes local sessions that also exist as global sessions.
    pub(super) fn forget_local_where_global(&mut self) {
        let both: Vec<SessionId> =
            self.local.iter().map(|(id, _)| id).filter(|id| self.sessions.timeout_ms(*id).is_some()).collect();
        for session in both {
            self.local.remove(session);
        }
    }
}
