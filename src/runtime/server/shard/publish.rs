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
//! So the shard flushes the output every [`FLUSH_BYTES`], and closes connections whose backlog is too large. No other
//! task runs between the flushes, so the order is unchanged.
//!
//! Two mechanisms keep a large batch from blocking the shard. If there are very many events to copy, each watcher's own
//! task copies them later (see [`super::fan_out`]). If there are very many watches to visit, the shard fires them in
//! slices, and serves other clients in between (see [`super::postponed`]).

use std::hint::black_box;
use std::rc::Rc;
use std::sync::Arc;

use zoo_core::latency;
use zoo_core::replica::batch::{Published, Reply, ReplyKind, SubBatch};
use zoo_core::replica::message::ConnectionId;
use zoo_core::time::Instant;
use zoo_core::tree::{AHEAD_MAX, Change};
use zoo_core::wire::header::RequestHeader;

use crate::admin::metrics::Counter;
use crate::rt::clock;
use crate::server::options::ShardOptions;

use super::connection::{OUT_MAX_BYTES, Phase, Queued};
use super::fan_out::FanOut;
use super::{Shard, State};

/// When the pending output reaches this many bytes, the shard flushes it without waiting for the end of the turn.
const FLUSH_BYTES: usize = 4 << 20;

/// How much of a sub-batch the shard has processed.
#[derive(Default)]
pub(super) struct Progress {
    /// The number of changes whose watches have fired.
    pub(super) fired: usize,
    /// The number of this sub-batch's responses that the shard has already delivered to their connections.
    pub(super) delivered: usize,
    /// The connections whose queued reads were waiting for a response in this sub-batch. The shard runs those reads
    /// after it has processed the sub-batch.
    pub(super) unblocked: Vec<ConnectionId>,
}

impl Shard {
    pub(super) fn publish(self: &Rc<Self>, published: &Arc<Published>) {
        let mut fan_out = FanOut::new(self.budget_for(published));
        let now = clock::now();
        self.check_lease(now);
        let own = |sub_batch: &SubBatch| sub_batch.replies[usize::from(self.number)].len() as u64;
        let answers = published.sub_batches.iter().map(own).sum();
        let passed = now.since(published.decided);
        self.state.borrow_mut().stats.stages.record_n(latency::Stage::Publish, passed, answers);
        for (index, sub_batch) in published.sub_batches.iter().enumerate() {
            let (replies, mut progress) = (&sub_batch.replies[usize::from(self.number)], Progress::default());
            let is_postponing = self.state.borrow().postponed.is_some();
            if is_postponing || !self.take_sub_batch(sub_batch, replies, &mut progress, &mut fan_out, now) {
                self.postpone(published, index, progress, now);
                break;
            }
        }
        let state = &mut *self.state.borrow_mut();
        state.release_abandoned_multis();
        state.resume_if_space(&self.options);
    }

    /// Processes a sub-batch: fires its watches, delivers `replies` and runs the queued reads. The work resumes at
    /// `progress`, where an earlier call stopped.
    ///
    /// Returns true if the sub-batch is finished. Returns false if the call stopped early because it reached the work
    /// limit (`fan_out.budget`). In both cases, no events remain pending in `fan_out`.
    pub(super) fn take_sub_batch<'c>(
        self: &Rc<Self>,
        sub_batch: &'c SubBatch,
        replies: &[Reply],
        progress: &mut Progress,
        fan_out: &mut FanOut<'c>,
        now: Instant,
    ) -> bool {
        self.state.borrow_mut().version = sub_batch.version.clone();
        for reply in &replies[progress.delivered..] {
            if !self.fire(&sub_batch.changes[..reply.changes_before], &mut progress.fired, fan_out) {
                return false;
            }
            self.state.borrow_mut().send_pending(&self.options, fan_out, State::watcher(reply.connection.slot));
            self.state.borrow_mut().deliver(reply, &sub_batch.frames, now, &mut progress.unblocked);
            progress.delivered += 1;
            self.flush_if_full();
        }
        if !self.fire(&sub_batch.changes, &mut progress.fired, fan_out) {
            return false;
        }
        self.state.borrow_mut().fire_pending(&self.options, fan_out);
        for id in progress.unblocked.drain(..) {
            while self.state.borrow_mut().run_unblocked(&self.options, id, now) {
                self.flush_if_full();
            }
        }
        true
    }

    /// Fires the watches of `changes[*fired..]`, and increments `fired` for each change.
    ///
    /// Returns true if it reaches the end of `changes`. Some events may then still be pending in `fan_out`. If it
    /// reaches the work limit (`fan_out.budget`) first, it sends all pending events and returns false.
    fn fire<'c>(self: &Rc<Self>, changes: &'c [Change], fired: &mut usize, fan_out: &mut FanOut<'c>) -> bool {
        if self.state.borrow().watches.is_empty() {
            *fired = changes.len();
        }
        let changes = &changes[*fired..];
        for (at, change) in changes.iter().enumerate() {
            if fan_out.budget.is_exhausted() {
                self.state.borrow_mut().fire_pending(&self.options, fan_out);
                return false;
            }
            if at % AHEAD_MAX == 0 {
                prefetch(&changes[at..]);
            }
            self.state.borrow_mut().fire(&self.options, fan_out, change);
            *fired += 1;
            fan_out.budget.changes -= 1;
            self.flush_if_full();
        }
        true
    }

    /// Flushes the output if it has reached `FLUSH_BYTES`.
    pub(super) fn flush_if_full(self: &Rc<Self>) {
        if self.state.borrow().turn.bytes >= FLUSH_BYTES {
            self.clone().end_turn();
        }
    }
}

/// Loads the paths of the next few changes into the CPU cache in one go. In a large batch, these paths are not cached
/// yet. Without this prefetch, the CPU would wait for memory separately for each path.
fn prefetch(changes: &[Change]) {
    if let Some(next) = changes.first_chunk::<AHEAD_MAX>() {
        black_box(next.iter().fold(0, |seen, change| seen ^ change.path.len()));
    }
}

impl State {
    /// Hands an answer to its connection.
    pub(super) fn deliver(&mut self, reply: &Reply, frames: &[u8], now: Instant, unblocked: &mut Vec<ConnectionId>) {
        let id = reply.connection;
        match &reply.kind {
            ReplyKind::Opened { session, timeout_ms, password } => {
                self.on_session_opened(id, *session, *timeout_ms, *password, now);
            }
            ReplyKind::Refused => self.on_session_refused(id),
            ReplyKind::Close => self.close_gracefully(id),
            // The lease has expired, so the shard may not send anything until the lease is renewed. That may happen
            // long after the session has ended, so close the connection without sending its final response.
            ReplyKind::Last(_) if self.is_lease_expired => self.close_gracefully(id),
            ReplyKind::Answer(frame) | ReplyKind::Last(frame) => {
                // Drop the answer if the connection is closing. For example, the client may have sent this request
                // after `closeSession`, whose response must be the last.
                let connection = self.connections.get_mut(id.slot).filter(|connection| connection.id == id);
                let Some(connection) = connection.filter(|connection| connection.phase != Phase::Closing) else {
                    self.stats.metrics.add(Counter::StaleReplies, 1);
                    return;
                };
                let Some(Queued::Write { xid, op, received, .. }) = connection.dequeue() else {
                    panic!("a response arrived for a connection whose first request is not a write");
                };
                connection.out.extend_from_slice(&frames[frame.clone()]);
                self.turn.bytes += frame.len();
                self.stats.answered(frame.len());
                connection.stats.answered(op, xid, self.version.zxid(), now);
                self.turn.answered(id.slot, op, received, now);
                if matches!(reply.kind, ReplyKind::Last(_)) {
                    connection.phase = Phase::Closing;
                    connection.wake_reader();
                } else if connection.is_ready_next() {
                    unblocked.push(id);
                } else {
                    connection.resume();
                }
                self.count_sent(id.slot);
            }
        }
    }

    /// Answers the connection's next queued request, if it no longer has to wait for an earlier write. Returns whether
    /// more requests may be ready.
    pub(super) fn run_unblocked(&mut self, options: &ShardOptions, id: ConnectionId, now: Instant) -> bool {
        let slot = id.slot;
        let Some(connection) = self.connection(id) else {
            return false;
        };
        if connection.phase == Phase::Closing {
            return false;
        }
        if !connection.is_ready_next() {
            connection.resume();
            return false;
        }
        let is_over = connection.out_bytes() > OUT_MAX_BYTES;
        match connection.dequeue() {
            // The output is over its limit, so the next flush closes the connection. Skip this read.
            Some(Queued::Read { .. }) if is_over => true,
            Some(Queued::Read { xid, op, body, received }) => {
                if self.is_monitored {
                    self.stats.reads.waited(now.since(received));
                }
                self.answer_read(options, slot, RequestHeader { xid, op }, &body, received, now);
                true
            }
            Some(Queued::Response { frame, is_last }) => self.send_queued(slot, &frame, is_last),
            _ => unreachable!("the first request cannot be a write here"),
        }
    }
}
