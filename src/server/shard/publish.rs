//! Publishes a durable batch: advances the version, sends watch events, answers the writes, and runs the reads queued
//! after them.
//!
//! A batch consists of segments. A segment is a run of consecutive writes, with the resulting version of the tree.
//! Segments are processed in order. Within a segment, a connection gets the watch events of each change before any
//! later response. Queued reads run at the end of the segment. A read therefore never shows a change before that
//! change's events are in the output buffers.
//!
//! A batch's total output can exceed the memory: thousands of clients may have queued a read of a large znode. So the
//! output is flushed every [`PORTION_BYTES`], and connections with too large a backlog are closed. No other task runs
//! in between, so the order is unchanged. Large numbers of events are not copied here: see [`super::fan_out`].

use std::hint::black_box;
use std::rc::Rc;

use crate::admin::figures::Counter;
use crate::latency;
use crate::replica::batch::{Published, Reply, ReplyKind, Segment};
use crate::rt::clock;
use crate::server::options::ShardOptions;
use crate::time::Instant;
use crate::tree::{AHEAD_MAX, Change};
use crate::wire::header::RequestHeader;

use super::connection::{OUT_MAX_BYTES, Queued, Stage};
use super::fan_out::FanOut;
use super::{Shard, State};

/// The shard flushes its output before the end of a turn once the output reaches this many bytes.
const PORTION_BYTES: usize = 4 << 20;

impl Shard {
    pub(super) fn publish(self: &Rc<Self>, published: &Published) {
        let now = clock::now();
        self.hold_answers(now);
        let own = |segment: &Segment| segment.replies[usize::from(self.number)].len() as u64;
        let answers = published.segments.iter().map(own).sum();
        let passed = now.since(published.decided);
        self.state.borrow_mut().stats.stages.record_n(latency::Stage::Publish, passed, answers);
        let mut fan_out = FanOut::default();
        for segment in &published.segments {
            self.take_segment(segment, &mut fan_out, now);
        }
        let state = &mut *self.state.borrow_mut();
        state.release_abandoned_multis();
        state.make_room(&self.options);
    }

    fn take_segment<'c>(self: &Rc<Self>, segment: &'c Segment, fan_out: &mut FanOut<'c>, now: Instant) {
        self.state.borrow_mut().version = segment.version.clone();
        let mut unblocked = Vec::new();
        let mut fired = 0;
        for reply in &segment.replies[usize::from(self.number)] {
            self.fire(&segment.changes[fired..reply.changes_before], fan_out);
            fired = reply.changes_before;
            self.state.borrow_mut().tell_pending(&self.options, fan_out, State::watcher(reply.connection.slot));
            self.state.borrow_mut().deliver(reply, &segment.frames, now, &mut unblocked);
            self.send_portion();
        }
        self.fire(&segment.changes[fired..], fan_out);
        self.state.borrow_mut().fire_pending(&self.options, fan_out);
        for slot in unblocked {
            while self.state.borrow_mut().run_unblocked(&self.options, slot, now) {
                self.send_portion();
            }
        }
    }

    /// Fires the watches that `changes` trigger. Some events may remain in `fan_out` for later delivery.
    fn fire<'c>(self: &Rc<Self>, changes: &'c [Change], fan_out: &mut FanOut<'c>) {
        if self.state.borrow().watches.is_empty() {
            return;
        }
        for (at, change) in changes.iter().enumerate() {
            if at % AHEAD_MAX == 0 {
                look_ahead(&changes[at..]);
            }
            self.state.borrow_mut().fire(&self.options, fan_out, change);
            self.send_portion();
        }
    }

    /// Flushes the output if it has reached `PORTION_BYTES`.
    fn send_portion(self: &Rc<Self>) {
        if self.state.borrow().turn.bytes >= PORTION_BYTES {
            self.clone().end_turn();
        }
    }
}

/// Prefetches the paths of the next changes together. In a large batch none of them is in the CPU cache, so each would
/// otherwise cause its own memory stall.
fn look_ahead(changes: &[Change]) {
    if let Some(next) = changes.first_chunk::<AHEAD_MAX>() {
        black_box(next.iter().fold(0, |seen, change| seen ^ change.path.len()));
    }
}

impl State {
    /// Hands an answer to its connection.
    fn deliver(&mut self, reply: &Reply, frames: &[u8], now: Instant, unblocked: &mut Vec<u32>) {
        let id = reply.connection;
        match &reply.kind {
            ReplyKind::Opened { session, timeout_ms, password } => {
                self.opened(id, *session, *timeout_ms, *password, now);
            }
            ReplyKind::Refused => self.refused(id),
            ReplyKind::Close => self.close_in_order(id),
            // Close now. The expired lease holds back responses, so they would arrive long after the session ended.
            ReplyKind::Last(_) if self.is_silent => self.close_in_order(id),
            ReplyKind::Answer(frame) | ReplyKind::Last(frame) => {
                // Drop the answer if the connection is closing. For example, the client may have sent this request
                // after `closeSession`, whose response must be the last.
                let connection = self.connections.get_mut(id.slot).filter(|connection| connection.id == id);
                let Some(connection) = connection.filter(|connection| connection.stage != Stage::Ending) else {
                    self.stats.figures.add(Counter::StaleReplies, 1);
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
                    connection.stage = Stage::Ending;
                    connection.wake_reader();
                } else if connection.is_ready_next() {
                    unblocked.push(id.slot);
                } else {
                    connection.resume();
                }
                self.count_sent(id.slot);
            }
        }
    }

    /// Answers the connection's next queued request, if it no longer has to wait for an earlier write. Returns whether
    /// more requests may be ready.
    fn run_unblocked(&mut self, options: &ShardOptions, slot: u32, now: Instant) -> bool {
        let Some(connection) = self.connections.get_mut(slot) else {
            return false;
        };
        if connection.stage == Stage::Ending {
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
            Some(Queued::Answer { frame, is_last }) => self.say_queued(slot, &frame, is_last),
            _ => unreachable!("the first request cannot be a write here"),
        }
    }
}
