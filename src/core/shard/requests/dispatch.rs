//! Executes one request: answers it, queues it, or passes it to the replica.

use smallvec::SmallVec;

use super::admission::{Admitted, LARGE_BYTES, cost_of_read, expected_bytes, is_whole, read_znode};
use super::long_read::Body;
use super::{Cost, Slice, requester};
use crate::ids::Zxid;
use crate::metrics::Counter;
use crate::pipeline::{auth, read};
use crate::replica::message::{CloseReason, ServingState, ShardItem, Write};
use crate::shard::clients::{WRITE_BYTES_MIN, Weight};
use crate::shard::connection::memory::SharedValue;
use crate::shard::connection::{Phase, Queued, Wait};
use crate::shard::stats::first_path_bytes;
use crate::shard::{Connection, LENGTH_FIELD_LEN, Shard};
use crate::time::Instant;
use crate::tree::Znode;
use crate::wire::error_code::ErrorCode;
use crate::wire::header::{ReplyHeader, RequestHeader, Xid};
use crate::wire::jute::Reader;
use crate::wire::op::{Class, OpCode};
use crate::wire::response::put_header_reply;
use crate::wire::stat::Stat;

/// The log shows this many characters of a client's path.
const LOGGED_PATH_MAX: usize = 256;

/// By how much a response may have grown while its read waited for a write.
const GROWTH_BYTES: usize = 4096;

impl Shard {
    /// Executes the request in `frame`, or returns what it must wait for.
    #[inline]
    pub(super) fn dispatch(&mut self, slot: u32, frame: &[u8], slice: &Slice) -> Result<Cost, Wait> {
        let (connection, mut reader) = (&self.connections[slot], Reader::new(frame));
        match (&connection.phase, RequestHeader::decode(&mut reader)) {
            (Phase::New, _) => self.handle_connect(slot, frame),
            (Phase::Moved(_), Ok(header)) if header.op != OpCode::CLOSE_SESSION => {
                self.hang_up(slot, CloseReason::SessionMoved)
            }
            (_, Ok(header)) => {
                let body = reader.rest();
                let admitted = self.admit(slot, header.op, body, slice.defers_large)?;
                return if header.op.class() == Class::Login {
                    self.log_in(slot, header, body)
                } else {
                    self.execute(slot, header, body, admitted, slice.start)
                };
            }
            (_, Err(_)) => self.hang_up(slot, CloseReason::Malformed),
        }
        Ok(Cost::Short)
    }

    #[inline]
    fn execute(
        &mut self,
        slot: u32,
        header: RequestHeader,
        body: &[u8],
        admitted: Admitted,
        now: Instant,
    ) -> Result<Cost, Wait> {
        self.check_held(slot, header.op, body, now);
        let connection = &mut self.connections[slot];
        let (RequestHeader { xid, op }, received) = (header, connection.arrived);
        connection.stats.received += 1;
        self.stats.packets_received += 1;
        if !auth::is_admitted(&connection.identities, &self.options.enforced_schemes) {
            self.reject_unauthenticated(slot, header);
        } else if op == OpCode::PING && connection.early_pings.answered > 0 {
            connection.early_pings.answered -= 1;
        } else if self
            .options
            .throttled_op_wait
            .is_some_and(|limit| connection.is_throttled(op, self.clock.now(), limit))
        {
            self.answer_throttled(slot, header);
        } else if let Admitted::Write(weight) = admitted {
            self.write(slot, header, body, weight, now);
            self.count_request(slot, op, body, 0);
        } else if let Admitted::Read(promised) = admitted
            && !connection.queue.is_empty()
        {
            connection.queue.push(Queued::Read { xid, op, body: SmallVec::from(body), promised, received });
            if promised > 0 {
                connection.account_buffers();
            }
            if op == OpCode::MULTI_READ {
                // Its admission has looked up each znode.
                return Ok(Cost::Long);
            }
        } else if op == OpCode::PING {
            self.respond_at_once(slot, RequestHeader { xid: Xid::PING, op }, self.version.zxid(), ErrorCode::OK);
            self.count_request(slot, op, body, 0);
        } else {
            let answered = self.answer_read(slot, header, body, self.options.read_bytes_at_once, received, received);
            if answered.is_ok() {
                self.check_slow_read(slot, op, body, self.connections[slot].wait, received..now);
            }
            return answered.or_else(|unfinished| self.begin_long_read_or_wait(slot, header, body.len(), unfinished));
        }
        Ok(Cost::Short)
    }

    /// Answers a read that has waited for a write. Many such reads run in one go. So one becomes a long read if it is large,
    /// has outgrown the `promised` memory, or is not small and finds the budget for long work spent.
    pub(crate) fn answer_queued_read(
        &mut self,
        slot: u32,
        header: RequestHeader,
        body: &[u8],
        promised: usize,
        received: Instant,
        now: Instant,
    ) {
        let start = (promised >= GROWTH_BYTES).then(|| self.clock.now());
        let bytes = if start.is_some() && self.is_budget_spent() { 0 } else { promised + GROWTH_BYTES };
        let bytes = bytes.min(self.options.read_step_bytes());
        let deferred = if is_whole(header.op) && expected_bytes(&self.version, header.op, body) >= bytes {
            let Connection { session, identities, dialect, .. } = &self.connections[slot];
            let requester = requester(&self.options, self.keeper, 0, (slot, *session, identities, dialect));
            read::Unfinished::defer(&self.version, &self.options.auth, &mut self.watches, &requester, header, body)
        } else {
            None
        };
        if let Some(unfinished) = deferred.or_else(|| self.answer_read(slot, header, body, bytes, received, now).err())
        {
            self.begin_long_read(slot, header, Body::Queued { body: body.into(), promised }, received, unfinished);
        } else {
            self.check_slow_read(slot, header.op, body, Wait::Responses, received..now);
        }
        if let Some(start) = start {
            self.schedule.charge(self.clock.now().since(start));
        }
    }

    /// Answers a read from the shard's current version of the tree, unless it needs more than `bytes` of work.
    fn answer_read(
        &mut self,
        slot: u32,
        header: RequestHeader,
        body: &[u8],
        bytes: usize,
        received: Instant,
        now: Instant,
    ) -> Result<Cost, Box<read::Unfinished>> {
        self.writes_in_row = 0;
        let Connection { session, identities, dialect, output, .. } = &mut self.connections[slot];
        let memory = self.memory.read_bytes_max();
        let requester = requester(&self.options, self.keeper, memory, (slot, *session, identities, dialect));
        let (auth, watches, lists, out) = (&self.options.auth, &mut self.watches, &mut self.lists, &mut output.tail);
        let start = out.len();
        let outcome = match read::begin(&self.version, auth, watches, lists, &requester, bytes, header, body, out) {
            read::Begun::Answered(outcome) => outcome,
            read::Begun::Unfinished(unfinished) => return Err(unfinished),
        };
        if outcome.err == ErrorCode::OK {
            self.stats.reads.answered(header.op, body, &out[start..]);
        }
        let len = out.len() - start;
        if len >= LARGE_BYTES && header.op == OpCode::GET_DATA && self.memory.is_tight() {
            self.share_value(slot, body);
        }
        if let Some(refusal) = outcome.refusal {
            self.log_refusal(slot, header.op, body, refusal);
        }
        self.count_request(slot, header.op, body, len);
        self.finish_response(slot, header, self.version.zxid(), len, received, now);
        Ok(cost_of_read(header.op, len))
    }

    /// Makes the response to the `getData` in `body` refer to the znode's data. A herd of readers then needs one copy.
    /// That costs more writes to the socket, so it is not the usual way.
    #[cold]
    fn share_value(&mut self, slot: u32, body: &[u8]) {
        let connection = &mut self.connections[slot];
        let znode = Reader::new(body).path().ok().and_then(|path| read_znode(&self.version, &path));
        // A translator needs whole frames.
        if let Some(data) = znode.and_then(Znode::shared_data).filter(|_| connection.translator.is_none()) {
            connection.output.share_value(SharedValue::new(data.clone(), self.memory.clone()), Stat::LEN);
        }
    }

    #[cold]
    pub(super) fn log_refusal(&mut self, slot: u32, op: OpCode, body: &[u8], refusal: read::Refusal) {
        let Connection { peer, session, .. } = &self.connections[slot];
        if matches!(refusal, read::Refusal::RecentChanges | read::Refusal::RestoredWatches) {
            // This is no warning, because a client that has only listened for a long time causes it too.
            tracing::info!(
                target: "session",
                %peer, %session, reason = %refusal, "watch catch-up is incomplete, so persistent watches may have missed events"
            );
            return self.stats.metrics.add(Counter::IncompleteCatchUps, 1);
        }
        self.stats.metrics.add(Counter::RequestsRefused, 1);
        let path = Reader::new(body).path().ok().filter(|_| op != OpCode::MULTI_READ);
        let path: Option<String> = path.map(|path| path.chars().take(LOGGED_PATH_MAX).collect());
        tracing::warn!(
            target: "client",
            %peer, %session, %op, path, reason = %refusal, "read is too large, responding with an error"
        );
    }

    /// Adds a write, or another request that needs the replica, to the outgoing batch.
    fn write(&mut self, slot: u32, header: RequestHeader, body: &[u8], weight: Weight, now: Instant) {
        let connection = &mut self.connections[slot];
        if self.serving_state == ServingState::ReadOnly && header.op != OpCode::CLOSE_SESSION {
            // Reject the write, as Apache's `ReadOnlyRequestProcessor` does. In read-only mode, only `closeSession` is
            // ever queued. Respond only if the queue is empty, because a write after `closeSession` gets no response.
            if connection.queue.is_empty() {
                self.respond_at_once(slot, header, self.version.zxid(), ErrorCode::NOT_READ_ONLY);
            }
            return;
        }
        let after_read = connection.queue.back().is_some_and(|last| !last.is_write());
        let (len, received) = (WRITE_BYTES_MIN.max(body.len() + connection.identities.bytes()), connection.arrived);
        self.clients.hold(&mut connection.client, weight);
        let (RequestHeader { xid, op }, path_len) =
            (header, connection.queue.keep_path(first_path_bytes(header.op, body)));
        connection.queue.push(Queued::Write { xid, op, len, path_len, weight, started: now, received });
        self.writes_in_row = self.writes_in_row.saturating_add(1);
        let start = self.outgoing.bodies.len();
        self.outgoing.bodies.extend_from_slice(body);
        self.outgoing.items.push(ShardItem::Write(Write {
            connection: connection.id,
            session: connection.session,
            xid,
            op,
            identities: connection.identities.share(),
            body: start..self.outgoing.bodies.len(),
            after_read,
            enqueued_at: now,
        }));
    }

    /// Sends a response without a body. It overtakes the connection's unanswered requests.
    pub(super) fn respond_at_once(&mut self, slot: u32, header: RequestHeader, zxid: Zxid, err: ErrorCode) {
        let Connection { output, arrived, .. } = &mut self.connections[slot];
        put_header_reply(&mut output.tail, header.xid, zxid, err);
        let received = *arrived;
        self.finish_response(slot, header, zxid, LENGTH_FIELD_LEN + ReplyHeader::LEN, received, received);
    }

    /// Sends a finished response after those to the connection's earlier requests.
    pub(crate) fn respond_in_order(&mut self, slot: u32, header: RequestHeader, frame: Vec<u8>) {
        let connection = &mut self.connections[slot];
        let received = connection.arrived;
        if connection.queue.is_empty() {
            connection.output.tail.extend_from_slice(&frame);
            self.finish_response(slot, header, self.version.zxid(), frame.len(), received, received);
        } else {
            connection.queue.push(Queued::Response { header, frame: frame.into(), received });
        }
    }
}
