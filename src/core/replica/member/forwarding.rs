//! Forwards the requests of a learner's clients to the leader, and builds the responses from the leader's transactions.
//!
//! A resumed session sees each write of its earlier connections, or that write never succeeds. Otherwise a lock recipe
//! would miss its own znode, create a second one and wait behind the first. Resuming therefore takes three steps:
//!
//! 1. This server stops forwarding the requests of the session's old connection.
//! 2. The leader revalidates the session, and from then on rejects its requests from other servers. A local session
//!    skips this step, because no other server knows it.
//! 3. This server sends a `sync`, and answers the handshake when the leader has answered that. By then, it has applied
//!    every write that the leader accepted earlier.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use foldhash::fast::FixedState;

use super::waiting::{PendingQueues, PendingRequest, SyncDone};
use crate::ids::SessionId;
use crate::metrics::Counter;
use crate::pipeline::{
    CONFIG_PATH, DigestMismatch, FollowError, Followed, LearnerReopened, Reopened, Route, Shape, begins_stepwise_close,
};
use crate::replica::batch::ReplyKind;
use crate::replica::common::{Common, SavedWrite, clients, request_of};
use crate::replica::message::{CloseReason, Connect, ConnectionId, Write};
use crate::wire::error_code::ErrorCode;
use crate::wire::header::Xid;
use crate::wire::jute::{Put, Reader};
use crate::wire::op::OpCode;
use crate::wire::request::decode_path;
use crate::wire::response::put_header_reply;
use crate::wire::txn::{Txn, TxnHeader};
use crate::zab::Learner;

/// The requests and handshakes that wait for the leader.
#[derive(Default)]
pub(super) struct Forwarding {
    waiting: PendingQueues,
    /// The clients that are resuming a session and wait for the leader to revalidate it. Each session has its own
    /// queue, in arrival order.
    revalidating: HashMap<SessionId, VecDeque<ResumingClient>, FixedState>,
}

/// A client that is resuming its session.
struct ResumingClient {
    connection: ConnectionId,
    timeout_ms: i32,
    /// Whether this server has verified the password. If not, the leader checks it.
    is_checked: bool,
}

/// What a role needs to know of a transaction that it has applied.
pub(super) struct Outcome {
    mismatch: Option<DigestMismatch>,
    reconfigured_by: Option<SessionId>,
}

impl Outcome {
    pub(super) const fn mismatch(&self) -> Option<DigestMismatch> {
        self.mismatch
    }

    /// The session of this server's client, if the transaction has answered its `reconfig`.
    pub(super) const fn reconfigured_by(&self) -> Option<SessionId> {
        self.reconfigured_by
    }
}

/// Lets the leader log the sessions that have begun while no quorum had disk space, once one has.
pub(super) fn upgrade_sessions(common: &mut Common, zab: &mut Learner) {
    if zab.is_quorum_full() {
        return;
    }
    for session in common.pipeline().provisional_sessions() {
        let (timeout_ms, _) = common.pipeline_mut().begin_upgrade(session);
        request_session(zab, session, timeout_ms);
    }
}

/// Asks the leader to create a global session, that is, one that all members know.
fn request_session(zab: &mut Learner, session: SessionId, timeout_ms: i32) {
    zab.request(session, 0, OpCode::CREATE_SESSION, &timeout_ms.to_be_bytes(), [].into());
}

/// Sends the leader a `sync` that no client requested.
fn request_sync(zab: &mut Learner, session: SessionId) {
    let mut path = Vec::new();
    path.put_ustring(CONFIG_PATH);
    zab.request(session, 0, OpCode::SYNC, &path, [].into());
}

/// The methods that forward writes and `sync` requests to the leader.
impl Forwarding {
    /// Whether any request or handshake waits for the leader.
    pub(super) fn is_waiting(&self) -> bool {
        !self.waiting.is_empty() || !self.revalidating.is_empty()
    }

    /// Whether this session has requests that wait for the leader.
    pub(super) fn has_pending_requests(&self, session: SessionId) -> bool {
        self.waiting.has_pending(session)
    }

    /// Forwards a client's request to the leader, unless this server can answer the request itself. In both cases, the
    /// client receives its responses in the order of its requests.
    pub(super) fn forward_write(
        &mut self,
        common: &mut Common,
        zab: &mut Learner,
        bodies: &Arc<Vec<u8>>,
        write: Write,
    ) {
        if self.has_moved(common, &write) || common.is_cut_off(write.connection) {
            // The session has moved to another connection, so close this one. Apache would have closed it already.
            return common.disconnect(write.connection, CloseReason::SessionMoved);
        }
        let Write { connection, session, xid, op, .. } = write;
        let (request, now) = (request_of(bodies, &write), common.now().instant);
        let waiting = |write| PendingRequest::of_write(bodies, write).sent(now);
        let mut frame = Vec::new();
        if zab.is_quorum_full() && !matches!(op, OpCode::SYNC | OpCode::CLOSE_SESSION) {
            common.count(Counter::RequestsRefused, 1);
            put_header_reply(&mut frame, xid, common.published().zxid(), ErrorCode::SYSTEM_ERROR);
            self.waiting.push(session, waiting(write).answered(frame, false));
            return self.answer_ready(common, session);
        }
        match common.pipeline_mut().route(&request, &mut frame) {
            Route::Answered(done) => {
                self.waiting.push(session, waiting(write).answered(frame, done.close));
                self.answer_ready(common, session);
                clients::close_ended(common, done.ended, Some(connection));
            }
            Route::Forward { .. } if op == OpCode::SYNC => {
                if decode_path(&mut Reader::new(request.body)).is_err() {
                    put_header_reply(&mut frame, xid, common.published().zxid(), ErrorCode::MARSHALLING_ERROR);
                    self.waiting.push(session, waiting(write).answered(frame, false));
                    return self.answer_ready(common, session);
                }
                zab.request(session, xid.0, op, request.body, write.identities.clone());
                self.waiting.push_sync(session, waiting(write));
            }
            Route::Forward { upgrade_ms, refused } => {
                if let Some(timeout_ms) = upgrade_ms {
                    request_session(zab, session, timeout_ms);
                }
                let shape = Shape::of(op, request.body);
                if shape.has_keeper_write() && !zab.can_forward_keeper_writes() {
                    // An error would fail ClickHouse's query. After a lost connection, it reads the flags again and retries.
                    return common.cut_off(connection, CloseReason::KeeperWritesEnded);
                }
                // Forward a write at once, even if an earlier `sync` from the same client is still unanswered. Any
                // reads that the client sent between the `sync` and the write are waiting for that answer. Those reads
                // cannot see the later write, because the leader answers the `sync` before it commits the write.
                zab.request(session, xid.0, op, request.body, write.identities.clone());
                self.waiting.push(session, waiting(write).forwarded(refused, shape));
            }
        }
    }

    /// Whether the write's session has left the write's connection, or is about to. The client may since have sent
    /// newer requests through another server, so the write would run out of order.
    fn has_moved(&self, common: &Common, write: &Write) -> bool {
        let is_resuming = |queue: &VecDeque<ResumingClient>| queue.iter().any(|client| client.is_checked);
        self.revalidating.get(&write.session).is_some_and(is_resuming)
            || common.pipeline().has_moved_from(write.session, write.connection.owner())
    }

    /// Handles the leader's notice that a session has moved to another server.
    pub(super) fn handle_moved(&mut self, common: &mut Common, session: SessionId) {
        if let Some(owner) = common.pipeline().local_owner(session) {
            clients::notify_moved(common, ConnectionId::of(owner));
            self.waiting.note_moved(session);
        }
    }

    /// Sends the leader a `sync` that no client requested. The request carries `session` as its session id.
    pub(super) fn send_own_sync(&mut self, zab: &mut Learner, session: SessionId) {
        request_sync(zab, session);
        self.waiting.push_own_sync();
    }

    /// Answers the oldest pending `sync`. Call this only after applying all proposals that precede the `sync`. Returns
    /// true if the `sync` came from `send_own_sync`.
    pub(super) fn answer_sync(&mut self, common: &mut Common) -> bool {
        match self.waiting.sync_done(common.pipeline().zxid()) {
            Some(SyncDone::Own) => return true,
            Some(SyncDone::Of(session)) => self.answer_ready(common, session),
            Some(SyncDone::Resume { session, connection, timeout_ms }) => {
                // If the session has ended or moved again meanwhile, the connection is closed and gets no response.
                clients::reply_resumed(common, connection, session, timeout_ms);
            }
            None => {}
        }
        false
    }

    /// Applies a record to the newest state, and queues its response and watch events.
    pub(super) fn apply(&mut self, common: &mut Common, record: &[u8]) -> Result<Outcome, FollowError> {
        self.prepare_sub_batch(common, record);
        common.follow(record, |common, followed| {
            let is_answered = self.answer_followed(common, followed);
            if followed.withdraws_key {
                clients::close_users_of_key(common);
            }
            let TxnHeader { session, op, .. } = followed.header;
            let reconfigured_by = (is_answered && op == OpCode::RECONFIG).then_some(session);
            Outcome { mismatch: followed.mismatch, reconfigured_by }
        })
    }

    /// Keeps a local client's reads from seeing that client's later writes. Call this before applying a committed
    /// record.
    ///
    /// If the record is a local client's write, this function may end the current sub-batch of the open batch. The
    /// client's earlier reads are then served from that sub-batch's tree version, which does not contain the write.
    fn prepare_sub_batch(&self, common: &mut Common, record: &[u8]) {
        let Ok(header) = TxnHeader::decode(&mut Reader::new(record)) else { return };
        // Closing a session may take several transactions. The first of them only marks the session as closing, and
        // reuses the `createSession` opcode. So if the session has a pending `closeSession` request, a `createSession`
        // record belongs to that request.
        let pending_close =
            || if header.op == OpCode::CREATE_SESSION { self.waiting.pending_close(header.session) } else { None };
        if let Some(waiting) = self.waiting.front(&header).or_else(pending_close) {
            waiting.begin_write(common);
        }
    }

    /// Answers the local client that requested this transaction, and returns whether there was such a client. If the
    /// transaction ends a session, closes that session's connection.
    fn answer_followed(&mut self, common: &mut Common, followed: &Followed<'_>) -> bool {
        let session = followed.header.session;
        if followed.is_move() {
            // During a handshake, this is the move to this server, or an earlier one. The leader reports a later one
            // before it answers the handshake's `sync`.
            if !self.waiting.is_resuming(session) {
                self.handle_moved(common, session);
            }
            return false;
        }
        if begins_stepwise_close(&followed.header, &followed.txn) {
            // Closing this session takes several transactions, and this is the first. The client gets its response only
            // after the last one.
            let requester = self.waiting.pending_close(session).map(PendingRequest::connection);
            clients::close_ended(common, followed.closed, requester);
            return false;
        }
        let waiting = self.waiting.take_front(&followed.header);
        let answered = waiting.as_ref().map(PendingRequest::connection);
        if let Some(waiting) = waiting {
            if self.waiting.is_ambiguous(&followed.header) {
                common.reply(waiting.connection(), ReplyKind::Close(CloseReason::AmbiguousResponse));
            } else {
                waiting.reply(common, followed);
            }
            self.answer_ready(common, session);
        }
        clients::close_ended(common, followed.closed, answered);
        if matches!(followed.txn, Txn::CloseSession { .. }) {
            // A client may still wait for the response to its `closeSession`. If the session has ended for another
            // reason, such as expiry, that response never comes. So close the connection.
            if let Some(requester) = self.waiting.pending_close(session) {
                common.reply(requester.connection(), ReplyKind::Close(CloseReason::SessionEnded));
            }
            self.waiting.forget(session);
        }
        answered.is_some()
    }

    /// Moves the ready responses at the front of a session's queue to the open batch.
    fn answer_ready(&mut self, common: &mut Common, session: SessionId) {
        while let Some((waiting, answer)) = self.waiting.pop_answered(session) {
            waiting.reply_locally(common, &answer);
        }
    }
}

/// Forwarding of client handshakes, which create or resume a session.
impl Forwarding {
    /// Creates or resumes a client's session. This server handles a local session itself. For any other session, it
    /// asks the leader.
    pub(super) fn forward_connect(&mut self, common: &mut Common, zab: &mut Learner, connect: &Connect) {
        let (connection, session, now) = (connect.connection, connect.session, common.now().instant);
        if session == SessionId::NONE {
            // Readers need no space in the logs.
            if common.pipeline().creates_local_sessions() || zab.is_quorum_full() {
                return clients::open_local_session(common, connect);
            }
            let (session, timeout_ms) = common.pipeline_mut().prepare_session(connect.timeout_ms, connection.owner());
            self.waiting.push(session, PendingRequest::new(connection, Xid(0), OpCode::CREATE_SESSION).sent(now));
            return request_session(zab, session, timeout_ms);
        }
        let Some(password) = connect.password else {
            return common.reply(connection, ReplyKind::Refused);
        };
        match common.pipeline_mut().reopen_as_learner(now, session, &password, connect.timeout_ms, connection.owner()) {
            LearnerReopened::Here(reopened) => self.resume(common, zab, connection, session, reopened),
            LearnerReopened::AskLeader { timeout_ms } => {
                let client = ResumingClient { connection, timeout_ms, is_checked: true };
                self.revalidating.entry(session).or_default().push_back(client);
                zab.revalidate(session, timeout_ms, None);
            }
            LearnerReopened::LetLeaderCheck { timeout_ms } => {
                let client = ResumingClient { connection, timeout_ms, is_checked: false };
                self.revalidating.entry(session).or_default().push_back(client);
                zab.revalidate(session, timeout_ms, Some(&password));
            }
        }
    }

    /// Closes the session's old connection, and sends the `sync` that the handshake waits for. Refuses the handshake at
    /// once if the session was not reopened.
    fn resume(
        &mut self,
        common: &mut Common,
        zab: &mut Learner,
        connection: ConnectionId,
        session: SessionId,
        reopened: Reopened,
    ) {
        let Reopened::Ok { timeout_ms, previous_owner } = reopened else {
            return common.reply(connection, ReplyKind::Refused);
        };
        clients::close_previous(common, previous_owner);
        self.waiting.push_resume(session, connection, timeout_ms);
        request_sync(zab, session);
    }

    /// Removes and returns the client that has waited longest for the leader to revalidate this session.
    fn take_resuming(&mut self, session: SessionId) -> Option<ResumingClient> {
        let queue = self.revalidating.get_mut(&session)?;
        let oldest = queue.pop_front();
        if queue.is_empty() {
            self.revalidating.remove(&session);
        }
        oldest
    }

    /// Handles the leader's response to a session revalidation.
    pub(super) fn handle_revalidated(
        &mut self,
        common: &mut Common,
        zab: &mut Learner,
        session: SessionId,
        is_valid: bool,
    ) {
        let Some(ResumingClient { connection, timeout_ms, .. }) = self.take_resuming(session) else { return };
        let now = common.now().instant;
        let reopened = common.pipeline_mut().revalidated(now, session, timeout_ms, connection.owner(), is_valid);
        self.resume(common, zab, connection, session, reopened);
    }
}

/// The methods for the time between two leaders. See [`super::kept`].
impl Forwarding {
    /// Adds a request that this member has handled itself, as the old leader.
    pub(super) fn push_own(&mut self, bodies: &Arc<Vec<u8>>, write: Write) {
        let shape = Shape::of(write.op, &bodies[write.body.clone()]);
        self.waiting.push(write.session, PendingRequest::of_write(bodies, write).forwarded(None, shape));
    }

    /// Closes the connections whose session the old leader has yet to create, or to give to this server.
    pub(super) fn abort_handshakes(&mut self, common: &mut Common) {
        for owner in common.pipeline().awaiting_owners() {
            common.disconnect(ConnectionId::of(owner), CloseReason::LeaderChanged);
        }
        for (session, connection) in self.waiting.take_resuming() {
            common.disconnect(connection, CloseReason::LeaderChanged);
            clients::release(common, session);
        }
        for (session, resuming) in self.revalidating.drain() {
            resuming.iter().for_each(|client| common.disconnect(client.connection, CloseReason::LeaderChanged));
            if resuming.iter().any(|client| client.is_checked) {
                clients::release(common, session);
            }
        }
    }

    /// Makes up for the packets that the old leader would have sent with this record's commit.
    pub(super) fn prepare_catch_up(&mut self, common: &mut Common, record: &[u8]) {
        let Ok(header) = TxnHeader::decode(&mut Reader::new(record)) else { return };
        self.waiting.complete_syncs_before(&header, common.pipeline().zxid());
        self.answer_ready(common, header.session);
        // Nobody confirms that a quorum has saved the configuration (S7).
        if let Some(reconfig) = self.waiting.front(&header).filter(|_| header.op == OpCode::RECONFIG) {
            common.disconnect(reconfig.connection(), CloseReason::LeaderChanged);
        }
    }

    /// The sessions that have left this server for another.
    pub(super) fn moved(&self) -> impl Iterator<Item = SessionId> {
        self.waiting.moved()
    }

    /// The unanswered requests, each session's in order.
    pub(super) fn into_writes(self) -> impl Iterator<Item = SavedWrite> {
        self.waiting.into_writes()
    }
}
