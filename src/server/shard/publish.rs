//! Publishes a durable batch: advances the version, sends watch events, answers the writes, and runs the reads queued
//! after them.
//!
//! Segments are processed in order. Within a segment, each change fires its watches before any later response. Queued
//! reads run last, when the events for all changes that they can see are in the output buffers.
//!
//! A batch's total output can exceed the memory: thousands of clients may have queued a read of a large znode. So the
//! output is flushed every [`PORTION_BYTES`], and connections with too large a backlog are closed. No other task runs
//! in between, so the order is unchanged.

use std::hint::black_box;
use std::rc::Rc;

use crate::admin::figures::{Counter, Measure};
use crate::latency;
use crate::pipeline::{self, Hearers};
use crate::replica::batch::{Published, Reply, ReplyKind, Segment};
use crate::rt::clock;
use crate::server::options::ShardOptions;
use crate::time::Instant;
use crate::tree::{AHEAD_MAX, Change};
use crate::watch::Watcher;
use crate::wire::header::RequestHeader;
use crate::wire::watch_event::{EventType, put_event_frame};

use super::LENGTH_FIELD_LEN;
use super::connection::{OUT_MAX_BYTES, Queued, Stage};
use super::{Shard, State};

/// Output is flushed after this many bytes.
const PORTION_BYTES: usize = 4 << 20;

impl Shard {
    pub(super) fn publish(self: &Rc<Self>, published: &Published) {
        let now = clock::now();
        self.hold_answers(now);
        let own = |segment: &Segment| segment.replies[usize::from(self.number)].len() as u64;
        let answers = published.segments.iter().map(own).sum();
        let passed = now.since(published.decided);
        self.state.borrow_mut().stats.stages.record_n(latency::Stage::Publish, passed, answers);
        for segment in &published.segments {
            self.take_segment(segment, now);
        }
        self.state.borrow_mut().make_room(&self.options);
    }

    fn take_segment(self: &Rc<Self>, segment: &Segment, now: Instant) {
        self.state.borrow_mut().version = segment.version.clone();
        let mut unblocked = Vec::new();
        let mut fired = 0;
        for reply in &segment.replies[usize::from(self.number)] {
            self.fire(&segment.changes[fired..reply.changes_before]);
            fired = reply.changes_before;
            self.state.borrow_mut().deliver(reply, &segment.frames, now, &mut unblocked);
            self.send_portion();
        }
        self.fire(&segment.changes[fired..]);
        for slot in unblocked {
            while self.state.borrow_mut().run_unblocked(&self.options, slot, now) {
                self.send_portion();
            }
        }
    }

    /// Sends the watch events for `changes`.
    fn fire(self: &Rc<Self>, changes: &[Change]) {
        if self.state.borrow().watches.is_empty() {
            return;
        }
        let (mut hearing, mut hearers) = (Vec::new(), Hearers::default());
        for (at, change) in changes.iter().enumerate() {
            if at % AHEAD_MAX == 0 {
                look_ahead(&changes[at..]);
            }
            pipeline::fire(&mut self.state.borrow_mut().watches, change, |watcher| hearing.push(watcher));
            if let (Some(measure), 1..) = (measure_of(change.event), hearing.len()) {
                self.state.borrow_mut().stats.figures.record(measure, hearing.len() as u64);
            }
            for watcher in hearing.drain(..) {
                self.state.borrow_mut().tell(&self.options, change, watcher, &mut hearers);
                self.send_portion();
            }
        }
    }

    /// Flushes the output if it has reached `PORTION_BYTES`.
    fn send_portion(self: &Rc<Self>) {
        if self.state.borrow().turn.bytes >= PORTION_BYTES {
            self.clone().end_turn();
        }
    }
}

/// Prefetches the next paths together. In a large batch none is cached, and each would stall on memory in turn.
fn look_ahead(changes: &[Change]) {
    if let Some(next) = changes.first_chunk::<AHEAD_MAX>() {
        black_box(next.iter().fold(0, |seen, change| seen ^ change.path.len()));
    }
}

/// The metric that counts the watchers notified of this event type.
const fn measure_of(event: EventType) -> Option<Measure> {
    match event {
        EventType::NodeCreated => Some(Measure::NodeCreatedWatches),
        EventType::NodeDeleted => Some(Measure::NodeDeletedWatches),
        EventType::NodeDataChanged => Some(Measure::NodeChangedWatches),
        EventType::NodeChildrenChanged => Some(Measure::NodeChildrenWatches),
        _ => None,
    }
}

impl State {
    /// Sends a watch event if the watcher is allowed to see it.
    fn tell(&mut self, options: &ShardOptions, change: &Change, watcher: Watcher, hearers: &mut Hearers) {
        // Nothing is sent after a connection's last response.
        let connection = self.connections.get_mut(watcher.0).filter(|connection| connection.stage != Stage::Ending);
        let Some(connection) = connection else {
            return;
        };
        if !hearers.may_hear(watcher, change, &connection.identities, &options.auth) {
            return;
        }
        let before = connection.out.len();
        put_event_frame(&mut connection.out, change.event, &change.path, change.zxid);
        let len = connection.out.len() - before;
        self.turn.bytes += len;
        self.stats.figures.add(Counter::WatchBytes, (len - LENGTH_FIELD_LEN) as u64);
        self.count_sent(watcher.0);
    }

    /// Hands an answer to its connection.
    fn deliver(&mut self, reply: &Reply, frames: &[u8], now: Instant, unblocked: &mut Vec<u32>) {
        let id = reply.connection;
        match &reply.kind {
            ReplyKind::Opened { session, timeout_ms, password } => {
                self.opened(id, *session, *timeout_ms, *password, now);
            }
            ReplyKind::Refused => self.refused(id),
            ReplyKind::Close => self.close_in_order(id),
            // Held responses would reach the client long after the end of its session.
            ReplyKind::Last(_) if self.is_silent => self.close_in_order(id),
            ReplyKind::Answer(frame) | ReplyKind::Last(frame) => {
                // Nothing is sent after the last response, although the client may have sent requests after
                // `closeSession`.
                let connection = self.connections.get_mut(id.slot).filter(|connection| connection.id == id);
                let Some(connection) = connection.filter(|connection| connection.stage != Stage::Ending) else {
                    self.stats.figures.add(Counter::StaleReplies, 1);
                    return;
                };
                let Some(Queued::Write { xid, op, received, .. }) = connection.dequeue() else {
                    panic!("an answer came to a connection whose first request is not a write");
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

    /// Answers the next request that waited for a write. Returns whether more may be ready.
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
        let is_over = connection.out.len() > OUT_MAX_BYTES;
        match connection.dequeue() {
            // The next flush closes the connection, so skip this read.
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
