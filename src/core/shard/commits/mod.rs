//! Publishes a durable batch: advances the version, sends watch events, answers the writes, and runs the reads queued
//! after them.
//!
//! The watch events of a change are always in the output buffers before any read shows that change. The order of
//! processing guarantees this.
//!
//! A batch consists of sub-batches. A sub-batch is a run of consecutive writes, plus the tree version that results from
//! them. The shard processes the sub-batches in order.
//!
//! Within a sub-batch, the shard sends the watch events of each change before any response that follows that change. It
//! runs the queued reads only after it has processed the whole sub-batch.
//!
//! A batch's total output may not fit in memory, because thousands of clients may have queued a read of a large znode.
//! So the shard flushes the output every [`FLUSH_BYTES`], and closes connections whose backlog is too large. No
//! request runs between the flushes, so the order is unchanged.
//!
//! If there are very many events to copy, deferred jobs copy them later (see [`fan_out`]).

mod fan_out;

use crate::latency;
use crate::replica::batch::{Published, Reply, ReplyKind, SubBatch};
use crate::replica::message::{CloseReason, ConnectionId};
use crate::time::Instant;
use crate::tree::Change;
use crate::wire::error_code::ErrorCode;
use crate::wire::header::{ReplyHeader, RequestHeader};
use crate::wire::jute::Reader;
use crate::wire::op::OpCode;

use crate::metrics::Counter;

use super::connection::{Queued, Resource, Wait};
use super::{LENGTH_FIELD_LEN, Shard};
use crate::watch::Watcher;
use fan_out::FanOut;

/// When the pending output reaches this many bytes, the shard flushes it without waiting for the end of the turn.
const FLUSH_BYTES: usize = 4 << 20;

impl Shard {
    pub(crate) fn publish(&mut self, published: &Published) {
        if !self.long_reads.is_empty() {
            self.shed_overdue_reads(self.clock.now());
            self.set_watches_of_long_reads(published);
        }
        let now = self.clock.now();
        self.check_lease();
        let own = |sub_batch: &SubBatch| sub_batch.replies[usize::from(self.number)].len() as u64;
        let answers: u64 = published.sub_batches.iter().map(own).sum();
        let newest = published.sub_batches.last().map_or_else(|| self.version.zxid(), |last| last.version.zxid());
        let of_all_shards: usize = published.sub_batches.iter().flat_map(|one| &one.replies).map(Vec::len).sum();
        self.clients.note_batch(newest.0.saturating_sub(self.version.zxid().0), of_all_shards, published.decided);
        let passed = now.since(published.decided);
        self.stats.stages.record_n(latency::Stage::Publish, passed, answers);
        let (mut fan_out, mut unblocked) = (FanOut::default(), Vec::new());
        for sub_batch in &published.sub_batches {
            self.take_sub_batch(sub_batch, &mut fan_out, &mut unblocked, now);
        }
        self.clients.follow_contest(now);
        self.clients.release_abandoned();
    }

    /// Processes a sub-batch: fires its watches, delivers its responses and runs the queued reads. `unblocked` is
    /// scratch space. No events remain pending in `fan_out`.
    fn take_sub_batch<'c>(
        &mut self,
        sub_batch: &'c SubBatch,
        fan_out: &mut FanOut<'c>,
        unblocked: &mut Vec<ConnectionId>,
        now: Instant,
    ) {
        self.version = sub_batch.version.clone();
        fan_out.begin(sub_batch);
        let mut fired = 0;
        for reply in &sub_batch.replies[usize::from(self.number)] {
            self.fire(&sub_batch.changes[fired..reply.changes_before], fan_out);
            fired = reply.changes_before;
            self.send_pending(fan_out, Watcher(reply.connection.slot));
            self.deliver(reply, &sub_batch.frames, now, unblocked);
            self.flush_if_full();
        }
        self.fire(&sub_batch.changes[fired..], fan_out);
        self.fire_pending(fan_out);
        for id in unblocked.drain(..) {
            while self.run_unblocked(id, now) {
                self.flush_if_full();
            }
        }
    }

    /// Fires the watches of `changes`. Some events may stay pending in `fan_out`.
    fn fire<'c>(&mut self, changes: &'c [Change], fan_out: &mut FanOut<'c>) {
        if self.watches.is_empty() {
            return;
        }
        for change in Change::prefetching(changes) {
            self.fire_change(fan_out, change);
            self.flush_if_full();
        }
    }

    /// Flushes the output if it has reached `FLUSH_BYTES`.
    fn flush_if_full(&mut self) {
        if self.turn.bytes >= FLUSH_BYTES {
            self.flush_dirty();
        }
    }
}

impl Shard {
    /// Hands an answer to its connection.
    fn deliver(&mut self, reply: &Reply, frames: &[u8], now: Instant, unblocked: &mut Vec<ConnectionId>) {
        let id = reply.connection;
        match &reply.kind {
            ReplyKind::Opened { session, timeout_ms, password } => {
                self.answer_connect(id, Some((*session, *timeout_ms, *password)), now);
            }
            ReplyKind::Refused => self.answer_connect(id, None, now),
            &ReplyKind::Close(reason) => self.close_gracefully(id, reason),
            // The lease has expired, so the shard may not send anything until the lease is renewed. That may happen
            // long after the session has ended, so close the connection without sending its final response.
            ReplyKind::Last(_) if self.lease.is_expired() => self.close_gracefully(id, CloseReason::LeaseExpired),
            ReplyKind::Answer(frame) | ReplyKind::Last(frame) => {
                // Drop the answer if the connection is closing. For example, the client may have sent this request
                // after `closeSession`, whose response must be the last.
                if self.connections.live(id).is_none() {
                    return self.stats.metrics.add(Counter::StaleReplies, 1);
                }
                self.check_slow_write(id.slot, now);
                let (connection, queued) = (&mut self.connections[id.slot], self.memory.queued.get());
                let Some(Queued::Write { xid, op, received, started, weight, .. }) = connection.queue.pop() else {
                    panic!("a response arrived for a connection whose first request is not a write");
                };
                self.clients.release(&mut connection.client, weight);
                self.clients.note_answer(&connection.client, now);
                if !op.class().is_update() {
                    self.clients.note_answer_without_transaction(now);
                } else if op != OpCode::CLOSE_SESSION && error_of(&frames[frame.clone()]) == Some(ErrorCode::OK) {
                    // A learner answers some errors and the end of a local session without a commit.
                    self.clients.note_commit(now.since(started), weight, queued, now);
                }
                connection.output.tail.extend_from_slice(&frames[frame.clone()]);
                let is_ready_next = connection.queue.is_ready_next();
                self.finish_response(
                    id.slot,
                    RequestHeader { xid, op },
                    self.version.zxid(),
                    frame.len(),
                    received,
                    now,
                );
                if matches!(reply.kind, ReplyKind::Last(_)) {
                    self.close_after_output(id.slot, reason_after(op, &frames[frame.clone()]));
                } else {
                    if is_ready_next {
                        unblocked.push(id);
                    }
                    self.on_request_answered(id.slot);
                }
            }
        }
    }

    /// Answers the connection's next queued request, if it no longer has to wait for an earlier write. Returns whether
    /// more requests may be ready.
    fn run_unblocked(&mut self, id: ConnectionId, now: Instant) -> bool {
        let Some(connection) = self.connections.live(id).filter(|connection| connection.queue.is_ready_next()) else {
            return false;
        };
        match connection.queue.pop() {
            Some(Queued::Read { xid, op, body, promised, received }) => {
                self.stats.reads.waited(now.since(received));
                self.answer_queued_read(id.slot, RequestHeader { xid, op }, &body, promised, received, now);
            }
            Some(Queued::Response { header, frame, received }) => {
                connection.output.tail.extend_from_slice(&frame);
                self.finish_response(id.slot, header, self.version.zxid(), frame.len(), received, now);
            }
            _ => unreachable!("the first request cannot be a write here"),
        }
        self.on_request_answered(id.slot);
        true
    }

    #[inline]
    fn on_request_answered(&mut self, slot: u32) {
        if self.connections[slot].wait == Wait::Responses {
            self.set_wait(slot, Wait::For(Resource::TurnEnd));
        }
    }
}

#[inline]
fn error_of(frame: &[u8]) -> Option<ErrorCode> {
    ReplyHeader::decode(&mut Reader::new(&frame[LENGTH_FIELD_LEN..])).ok().map(|header| header.err)
}

/// Why the response `frame` to a request `op` is its connection's last.
fn reason_after(op: OpCode, frame: &[u8]) -> CloseReason {
    match error_of(frame) {
        Some(ErrorCode::OK) if op == OpCode::CLOSE_SESSION => CloseReason::Requested,
        Some(ErrorCode::UNIMPLEMENTED) => CloseReason::UnknownOperation,
        Some(ErrorCode::SESSION_MOVED) => CloseReason::SessionMoved,
        _ => CloseReason::SessionEnded,
    }
}
