//! Per-session queues of the requests that a learner has forwarded to the leader.
//!
//! The queues ensure that a client gets its responses in request order, as Apache's `CommitProcessor` does. The
//! leader's answers may arrive in another order, so the learner responds only to the request at the front of a queue.
//!
//! The leader answers a write with a committed transaction, which carries the request's session and cxid. It answers
//! `sync` requests with SYNC packets, in the order of those requests.
//!
//! A resumed session sends no request until the leader has answered a `sync` for its handshake
//! ([`PendingQueues::push_resume`]). The leader answers after the transactions of all earlier connections. So these
//! cannot look like the answer to a new request, although some clients restart their xids on each connection.
//!
//! An old request can still reach the leader later, through the session's previous server. The leader rejects it with
//! SESSION_MOVED. If that error matches a new request, the learner closes the connection without a response.
//!
//! Likewise, a request on a session's new server can look like one of its old connection here. So once the leader has
//! reported the move, that connection is closed instead of answered.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;

use foldhash::fast::FixedState;

use crate::ids::{SessionId, Zxid};
use crate::pipeline::{Awaiting, Followed, Shape, answer_of};
use crate::replica::batch::ReplyKind;
use crate::replica::common::{Common, SavedWrite};
use crate::replica::message::{ConnectionId, Write};
use crate::time::Instant;
use crate::wire::error_code::ErrorCode;
use crate::wire::header::{ReplyHeader, Xid};
use crate::wire::jute::{Put, Reader};
use crate::wire::op::OpCode;
use crate::wire::request::decode_path;
use crate::wire::response::put_reply;
use crate::wire::txn::TxnHeader;

/// A client request that is not answered yet.
#[derive(Debug)]
pub(super) struct PendingRequest {
    connection: ConnectionId,
    xid: Xid,
    /// The request's operation. For a connection handshake, this is [`OpCode::CREATE_SESSION`].
    op: OpCode,
    /// Whether the client has reads queued before this write. Those reads must not see the write's effect.
    after_read: bool,
    /// When the request was forwarded to the leader, if it was.
    sent: Option<Instant>,
    /// An error that replaces the leader's error in the response to the client. It is set if this server knows a more
    /// precise error than the leader does.
    refused: Option<ErrorCode>,
    shape: Shape,
    /// The response, if it is ready and only waits for earlier requests.
    answer: Option<Answer>,
    /// The request itself, for the next leader. A handshake has none.
    saved: Option<SavedWrite>,
}

/// A response that is held back until the responses to earlier requests have been sent.
#[derive(Debug)]
pub(super) struct Answer {
    frame: Vec<u8>,
    /// Whether to close the connection after this response.
    close: bool,
}

impl PendingRequest {
    pub(super) fn new(connection: ConnectionId, xid: Xid, op: OpCode) -> Self {
        Self {
            connection,
            xid,
            op,
            after_read: false,
            sent: None,
            refused: None,
            shape: Shape::PLAIN,
            answer: None,
            saved: None,
        }
    }

    /// Records when the request was forwarded.
    pub(super) fn sent(mut self, now: Instant) -> Self {
        self.sent = Some(now);
        self
    }

    /// Attaches a locally produced response.
    pub(super) fn answered(mut self, frame: Vec<u8>, close: bool) -> Self {
        self.answer = Some(Answer { frame, close });
        self
    }

    pub(super) fn of_write(bodies: &Arc<Vec<u8>>, write: Write) -> Self {
        let new = Self::new(write.connection, write.xid, write.op);
        Self { after_read: write.after_read, saved: Some((bodies.clone(), write)), ..new }
    }

    /// Stores what this server needs to build the response but will not find in the leader's transaction. `refused` is
    /// a more precise error code that replaces the leader's error.
    pub(super) fn forwarded(self, refused: Option<ErrorCode>, shape: Shape) -> Self {
        Self { refused, shape, ..self }
    }

    pub(super) const fn connection(&self) -> ConnectionId {
        self.connection
    }

    /// Whether the transaction with this header answers this request.
    fn is_answered_by(&self, header: &TxnHeader) -> bool {
        // For these three opcodes, the cxid can match by accident, so the opcode must match too. Servers create and
        // close sessions on their own, with cxid 0. An empty multi succeeds even on a session's old connection.
        let must_match = |op| matches!(op, OpCode::CREATE_SESSION | OpCode::CLOSE_SESSION | OpCode::MULTI);
        let op = self.op.logged_as();
        let is_same_kind = header.op == op || header.op == OpCode::ERROR || !must_match(header.op) && !must_match(op);
        self.answer.is_none() && self.op != OpCode::SYNC && self.xid.0 == header.cxid && is_same_kind
    }

    /// Attaches the response to this `sync`, which repeats its path.
    fn complete_sync(&mut self, zxid: Zxid) {
        let body = self.saved.as_ref().map_or(&[][..], |(bodies, write)| &bodies[write.body.clone()]);
        let (path, mut frame) = (decode_path(&mut Reader::new(body)).ok().flatten(), Vec::new());
        put_reply(&mut frame, self.xid, zxid, |out| out.put_buffer(path.as_deref().map(str::as_bytes)));
        self.answer = Some(Answer { frame, close: false });
    }

    /// Keeps the client's earlier reads from seeing this write. Reads see the tree only at the end of a sub-batch,
    /// so two writes with a read between them must go into different sub-batches.
    pub(super) fn begin_write(&self, common: &mut Common) {
        common.begin_write(self.connection, self.after_read);
    }

    /// Queues the response to this request. `followed` is the transaction that the leader created for it.
    pub(super) fn reply(self, common: &mut Common, followed: &Followed<'_>) {
        let Self { connection, xid, op, sent, refused, shape, .. } = self;
        let (session, now) = (followed.header.session, common.now().instant);
        if let Some(sent) = sent {
            common.meter_mut().record_round_trip(now, sent);
        }
        if op == OpCode::CREATE_SESSION {
            let kind = followed.created().map_or(ReplyKind::Refused, |created| ReplyKind::Opened {
                session,
                timeout_ms: created.timeout_ms,
                password: created.password,
            });
            return common.reply(connection, kind);
        }
        let (awaiting, frame_start) = (Awaiting { session, xid, refused, shape }, common.open().frames_len());
        let answered = common.with_sink(|_, sink| answer_of(followed, &awaiting, sink.reply));
        common.open_mut().reply_with_frame(connection, frame_start, answered.close);
    }

    /// Queues a response that this server built itself.
    pub(super) fn reply_locally(&self, common: &mut Common, answer: &Answer) {
        self.begin_write(common);
        let zxid = common.pipeline().zxid();
        let frame = common.open_mut().put_frame(|frames| {
            let start = frames.len();
            frames.extend_from_slice(&answer.frame);
            // Update the zxid in a delayed response, because the client has seen later zxids since the response was
            // encoded.
            ReplyHeader::raise_zxid(&mut frames[start..], zxid);
        });
        let kind = if answer.close { ReplyKind::Last(frame) } else { ReplyKind::Answer(frame) };
        common.reply(self.connection, kind);
    }
}

/// A `sync` request that the leader has not answered yet.
#[derive(Debug)]
enum Sync {
    /// A client's request.
    Client { session: SessionId, connection: ConnectionId },
    /// The handshake of a resumed session.
    Resume { session: SessionId, connection: ConnectionId, timeout_ms: i32 },
    /// A request of this server that belongs to no client.
    Own,
}

/// What the leader's answer to a `sync` has completed.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum SyncDone {
    /// An entry in this session's queue. Responses may now be ready at the front of that queue.
    Of(SessionId),
    /// A handshake from [`PendingQueues::push_resume`].
    Resume { session: SessionId, connection: ConnectionId, timeout_ms: i32 },
    /// A request from [`PendingQueues::push_own_sync`].
    Own,
}

/// The unanswered client requests, in one queue per session.
#[derive(Default)]
pub(super) struct PendingQueues {
    queues: HashMap<SessionId, VecDeque<PendingRequest>, FixedState>,
    /// The `sync` requests that the leader has not answered yet, in the order in which they were sent.
    syncs: VecDeque<Sync>,
    /// The sessions that have left this server for another.
    moved: HashSet<SessionId, FixedState>,
    /// The sessions with a [`Sync::Resume`] in `syncs`, each with its newest connection.
    resuming: HashMap<SessionId, ConnectionId, FixedState>,
}

impl PendingQueues {
    pub(super) fn push(&mut self, session: SessionId, waiting: PendingRequest) {
        self.queues.entry(session).or_default().push_back(waiting);
    }

    /// Queues a client's `sync`.
    pub(super) fn push_sync(&mut self, session: SessionId, waiting: PendingRequest) {
        self.syncs.push_back(Sync::Client { session, connection: waiting.connection });
        self.push(session, waiting);
    }

    /// Queues a `sync` that this server sent without a client request. It goes into the same queue as the clients'
    /// `sync` requests, because the leader's answers are matched to requests by their order.
    pub(super) fn push_own_sync(&mut self) {
        self.syncs.push_back(Sync::Own);
    }

    /// Queues the `sync` that precedes the response to a handshake. Drops the requests of the session's old connection,
    /// which may never be answered and would then block the new connection.
    pub(super) fn push_resume(&mut self, session: SessionId, connection: ConnectionId, timeout_ms: i32) {
        self.forget(session);
        self.resuming.insert(session, connection);
        self.syncs.push_back(Sync::Resume { session, connection, timeout_ms });
    }

    /// Completes the oldest `sync`. All transactions up to `zxid` must already be applied. Returns `None` if the
    /// session's queue no longer holds the request.
    pub(super) fn sync_done(&mut self, zxid: Zxid) -> Option<SyncDone> {
        // The leader answers in order, so the answer belongs to the connection's first unanswered `sync`.
        let is_open_sync = |waiting: &PendingRequest, connection| {
            waiting.op == OpCode::SYNC && waiting.connection == connection && waiting.answer.is_none()
        };
        match self.syncs.pop_front()? {
            Sync::Own => Some(SyncDone::Own),
            Sync::Resume { session, connection, timeout_ms } => {
                if self.resuming.get(&session) == Some(&connection) {
                    self.resuming.remove(&session);
                }
                Some(SyncDone::Resume { session, connection, timeout_ms })
            }
            Sync::Client { session, connection } => {
                self.queues.get_mut(&session)?.iter_mut().find(|it| is_open_sync(it, connection))?.complete_sync(zxid);
                Some(SyncDone::Of(session))
            }
        }
    }

    /// Returns the request that the transaction with this header answers. Only a session's oldest request qualifies.
    pub(super) fn front(&self, header: &TxnHeader) -> Option<&PendingRequest> {
        self.queues.get(&header.session)?.front().filter(|front| front.is_answered_by(header))
    }

    /// Removes and returns the request that [`Self::front`] finds.
    pub(super) fn take_front(&mut self, header: &TxnHeader) -> Option<PendingRequest> {
        self.front(header)?;
        self.pop(header.session)
    }

    /// The session's `closeSession` request that has not been answered yet, if any.
    pub(super) fn pending_close(&self, session: SessionId) -> Option<&PendingRequest> {
        self.queues.get(&session)?.iter().find(|waiting| waiting.op == OpCode::CLOSE_SESSION)
    }

    /// Removes the session's oldest request.
    fn pop(&mut self, session: SessionId) -> Option<PendingRequest> {
        let queue = self.queues.get_mut(&session)?;
        let front = queue.pop_front();
        if queue.is_empty() {
            self.queues.remove(&session);
        }
        front
    }

    /// Notes that the session has left this server, until [`Self::forget`].
    pub(super) fn note_moved(&mut self, session: SessionId) {
        self.moved.insert(session);
    }

    pub(super) fn moved(&self) -> impl Iterator<Item = SessionId> {
        self.moved.iter().copied()
    }

    /// Whether the leader has given the session to this server, but the handshake is still unanswered.
    pub(super) fn is_resuming(&self, session: SessionId) -> bool {
        self.resuming.contains_key(&session)
    }

    pub(super) fn take_resuming(&mut self) -> impl Iterator<Item = (SessionId, ConnectionId)> {
        self.resuming.drain()
    }

    /// Completes the `sync` requests before the write that this transaction answers, because the old leader's answers
    /// are lost. That write follows every write that they have to show. `zxid` is the transaction before it.
    pub(super) fn complete_syncs_before(&mut self, header: &TxnHeader, zxid: Zxid) {
        let Some(queue) = self.queues.get_mut(&header.session) else { return };
        let first_write = queue.iter().position(|waiting| waiting.op != OpCode::SYNC && waiting.answer.is_none());
        if let Some(at) = first_write.filter(|at| queue[*at].is_answered_by(header)) {
            queue.range_mut(..at).filter(|sync| sync.answer.is_none()).for_each(|sync| sync.complete_sync(zxid));
        }
    }

    /// The unanswered requests, each session's in order.
    pub(super) fn into_writes(self) -> impl Iterator<Item = SavedWrite> {
        self.queues.into_values().flatten().filter_map(|waiting| waiting.saved)
    }

    /// Whether the transaction may belong to a request on another server. The end of the session is the same for both.
    pub(super) fn is_ambiguous(&self, header: &TxnHeader) -> bool {
        header.op != OpCode::CLOSE_SESSION && self.moved.contains(&header.session)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queues.is_empty() && self.syncs.is_empty()
    }

    /// Whether this session has a queue of requests that wait for their responses.
    pub(super) fn has_pending(&self, session: SessionId) -> bool {
        self.queues.contains_key(&session)
    }

    /// Removes the session's oldest request if its response is ready.
    pub(super) fn pop_answered(&mut self, session: SessionId) -> Option<(PendingRequest, Answer)> {
        let answer = self.queues.get_mut(&session)?.front_mut()?.answer.take()?;
        Some((self.pop(session)?, answer))
    }

    /// Drops the session's waiting requests. Its `sync` requests stay in the `syncs` queue, because the
    /// leader will still answer them. Each SYNC packet from the leader is matched to the oldest request in that queue.
    /// Removing a request would therefore match later packets to the wrong requests.
    pub(super) fn forget(&mut self, session: SessionId) {
        self.queues.remove(&session);
        self.moved.remove(&session);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SESSION: SessionId = SessionId(7);
    const CONNECTION: ConnectionId = ConnectionId { shard: 0, slot: 1, generation: 1 };

    fn waiting(xid: i32, op: OpCode) -> PendingRequest {
        PendingRequest::new(CONNECTION, Xid(xid), op)
    }

    fn header(cxid: i32, op: OpCode) -> TxnHeader {
        TxnHeader { session: SESSION, cxid, zxid: Zxid(9), time: crate::time::WallTime(0), op }
    }

    /// Upgrades of local sessions, expiries and the steps of a long close all have cxid 0.
    #[test]
    fn a_transaction_that_no_client_requested_does_not_answer_xid_0() {
        for (request, unrequested) in [
            (OpCode::CREATE, OpCode::CREATE_SESSION),
            (OpCode::DELETE, OpCode::CLOSE_SESSION),
            (OpCode::CLOSE_SESSION, OpCode::MULTI),
            (OpCode::CREATE, OpCode::MULTI),
        ] {
            let mut queues = PendingQueues::default();
            queues.push(SESSION, waiting(0, request));
            assert!(queues.front(&header(0, unrequested)).is_none(), "{request}");
            assert!(queues.front(&header(0, request)).is_some() && queues.front(&header(0, OpCode::ERROR)).is_some());
        }
    }

    /// ZOOKEEPER-1863, ZOOKEEPER-4537: every request is answered, in request order, whichever response is ready first.
    #[test]
    fn zookeeper_1863_4537_answers_go_out_in_the_order_of_the_requests() {
        let mut queues = PendingQueues::default();
        queues.push(SESSION, waiting(1, OpCode::SET_DATA));
        queues.push_sync(SESSION, waiting(2, OpCode::SYNC));
        queues.push(SESSION, waiting(3, OpCode::SET_DATA));
        queues.push(SESSION, waiting(4, OpCode::SET_DATA).answered(b"four".to_vec(), false));
        // The leader answers the sync before the earlier write.
        assert_eq!(queues.sync_done(Zxid(9)), Some(SyncDone::Of(SESSION)));
        assert!(queues.pop_answered(SESSION).is_none());
        assert!(
            queues.front(&header(3, OpCode::SET_DATA)).is_none(),
            "a transaction of a later request answers nothing now"
        );
        assert_eq!(queues.front(&header(1, OpCode::SET_DATA)).map(|waiting| waiting.xid), Some(Xid(1)));
        queues.pop(SESSION);
        let (answered, _) = queues.pop_answered(SESSION).expect("the sync is next");
        assert_eq!(answered.xid, Xid(2));
        assert!(queues.pop_answered(SESSION).is_none(), "3 is not answered");
        assert_eq!(queues.front(&header(3, OpCode::SET_DATA)).map(|waiting| waiting.xid), Some(Xid(3)));
        queues.pop(SESSION);
        assert_eq!(queues.pop_answered(SESSION).map(|(_, answer)| answer.frame), Some(b"four".to_vec()));
        assert!(queues.pop_answered(SESSION).is_none());
    }
}
