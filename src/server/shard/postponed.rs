//! Finishes a batch in slices if it triggers too many watches, and serves other clients between the slices.
//!
//! One `multi` can trigger millions of watches. When [publishing](super::publish) has visited `watch_visits_max`
//! of them, it *postpones* the remaining changes. The changes of later batches are postponed too, so that all watches
//! fire in order. A separate task fires the postponed changes, slice by slice.
//!
//! Meanwhile the shard serves the newest version of the tree to every connection that the postponed changes do not
//! affect. A connection is affected in these cases:
//!
//! - It watches a changed path. It must get the event before any response that shows the change.
//! - Its next request sets a watch on a changed path. The earlier change must not trigger that watch.
//! - It waits for the response to a large `multi`. Delaying that response slows down the client that causes the work.
//!
//! An affected connection is *held*: the shard executes none of its requests until no postponed change is left. The
//! slices deliver its responses and run its queued reads, in the same order as without postponing.
//!
//! Postponing hides a burst of work, but it cannot hide a lasting overload. Two rules limit the memory of postponed
//! batches and the wait of held connections:
//!
//! - After [`ADDED_CHANGES_MAX`] further changes, a new batch must first fire as many old changes as it adds.
//! - The shard does not start to postpone again until the connections that it held have had a turn.

use std::collections::{BTreeSet, HashSet, VecDeque};
use std::mem;
use std::ops::Bound;
use std::rc::Rc;
use std::sync::Arc;

use super::connection::{Connection, Queued, Stage};
use super::fan_out::{Allowance, FanOut};
use super::multis::SMALL_BYTES;
use super::publish::Progress;
use super::{Shard, State};
use crate::pipeline::read::{self, NewWatches};
use crate::replica::batch::{Published, Reply, ReplyKind};
use crate::replica::message::ConnectionId;
use crate::rt::clock;
use crate::rt::executor::{spawn_local, yield_now};
use crate::time::Instant;
use crate::tree::{Change, SharedStr};
use crate::watch::WatchTable;
use crate::wire::header::RequestHeader;
use crate::wire::jute::Reader;
use crate::wire::op::OpCode;

/// How many changes later batches may add to the postponed ones before those batches are slowed down.
const ADDED_CHANGES_MAX: usize = 64 << 10;

/// The maximum number of changes in one slice. Even a change without watchers takes some time.
const SLICE_CHANGES: usize = 16 << 10;

/// The number of lookups, per slice and per new batch, for finding out whether connections watch a changed path. Each
/// watch needs one lookup, and this many take about 5 ms. A connection that cannot be checked counts as affected.
const LOOKUPS_MAX: usize = 16 << 10;

/// Each connection gets this many lookups in addition to [`LOOKUPS_MAX`]. A client with few watches is therefore checked
/// even if clients with many watches have used up the shared lookups.
const FREE_LOOKUPS: u32 = 64;

/// The postponed work of a shard. It exists only while such work is left.
#[derive(Default)]
pub(super) struct Postponed {
    segments: VecDeque<Unfinished>,
    changed: ChangedPaths,
    /// Connections that watch none of the `changed` paths.
    unaffected: HashSet<ConnectionId>,
    held: Vec<ConnectionId>,
    /// See [`LOOKUPS_MAX`].
    lookups_left: usize,
    /// See [`ADDED_CHANGES_MAX`].
    added_changes: usize,
}

/// A segment whose watches have not all fired.
struct Unfinished {
    published: Arc<Published>,
    /// The segment's index in `published`.
    index: usize,
    /// The segment's responses for held connections.
    replies: Vec<Reply>,
    progress: Progress,
}

/// The paths of all postponed changes, including those that a slice has already fired.
#[derive(Default)]
struct ChangedPaths(BTreeSet<SharedStr>);

impl ChangedPaths {
    fn add(&mut self, changes: &[Change]) {
        self.0.extend(changes.iter().map(|change| change.path.clone()));
    }

    /// Whether one of the changes may trigger a watch on `path`.
    fn may_trigger(&self, path: &str, is_recursive: bool) -> bool {
        let has_descendant = || {
            let prefix = format!("{}/", path.trim_end_matches('/'));
            let mut later = self.0.range::<str, _>((Bound::Included(prefix.as_str()), Bound::Unbounded));
            later.next().is_some_and(|changed| changed.starts_with(&prefix))
        };
        self.0.contains(path) || is_recursive && has_descendant()
    }
}

impl Postponed {
    /// Whether the connection may execute the request in `frame` now. If not, the connection is held.
    #[cold]
    pub(super) fn admits(&mut self, connection: &mut Connection, watches: &WatchTable, frame: &[u8]) -> bool {
        // A handshake has no request header.
        if connection.stage == Stage::New {
            return true;
        }
        let mut reader = Reader::new(frame);
        let is_affected =
            RequestHeader::decode(&mut reader).is_ok_and(|header| self.affects_request(header.op, reader.rest()));
        self.serve_or_hold(connection, watches, is_affected)
    }

    /// Whether the connection may get the response to its oldest pending request now. If not, the connection is held.
    fn admits_response(&mut self, connection: &mut Connection, watches: &WatchTable) -> bool {
        let is_affected = match connection.queue().front() {
            Some(Queued::Read { op, body, .. }) => self.affects_request(*op, body),
            Some(Queued::Write { op: OpCode::MULTI, len, .. }) => *len >= SMALL_BYTES,
            _ => false,
        };
        self.serve_or_hold(connection, watches, is_affected)
    }

    /// Holds the connection if `is_affected` is true or one of its watches is affected. Returns false if it is held.
    fn serve_or_hold(&mut self, connection: &mut Connection, watches: &WatchTable, is_affected: bool) -> bool {
        if !connection.is_postponed && (is_affected || self.affects_watches(connection.id, watches)) {
            connection.is_postponed = true;
            self.held.push(connection.id);
        }
        !connection.is_postponed
    }

    fn affects_request(&self, op: OpCode, body: &[u8]) -> bool {
        match read::new_watches(op, body) {
            NewWatches::None => false,
            NewWatches::One { path, is_recursive } => self.changed.may_trigger(&path, is_recursive),
            NewWatches::Many => true,
        }
    }

    fn affects_watches(&mut self, id: ConnectionId, watches: &WatchTable) -> bool {
        if self.unaffected.contains(&id) {
            return false;
        }
        for index in 0.. {
            let Some((path, counts)) = watches.census_of(State::watcher(id.slot), index) else { break };
            if index >= FREE_LOOKUPS {
                let Some(left) = self.lookups_left.checked_sub(1) else { return true };
                self.lookups_left = left;
            }
            if counts.total() > 0 && self.changed.may_trigger(path, counts.recursive > 0) {
                return true;
            }
        }
        self.unaffected.insert(id);
        false
    }
}

impl Shard {
    /// Call this before a new batch is published. Returns how much work the batch may do before it is postponed.
    pub(super) fn allowance_for(self: &Rc<Self>, published: &Published) -> Allowance {
        if self.state.borrow().postponed.is_some() {
            self.slow_down(published);
        }
        let state = self.state.borrow();
        // If the task outlives the postponed work, the released connections are still waiting for their turn.
        if state.has_slice_task {
            return Allowance::UNLIMITED;
        }
        Allowance {
            visits: self.options.watch_visits_max.saturating_sub(state.turn.watch_steps),
            ..Allowance::UNLIMITED
        }
    }

    /// Fires as many postponed changes as a new batch has, if later batches have added too many already.
    #[cold]
    fn slow_down(self: &Rc<Self>, published: &Published) {
        let changes = published.segments.iter().map(|segment| segment.changes.len().max(1)).sum();
        let added = self.state.borrow_mut().postponed.as_mut().map_or(0, |postponed| {
            postponed.added_changes += changes;
            postponed.added_changes
        });
        if added > ADDED_CHANGES_MAX {
            self.fire_slice(Allowance { changes, ..Allowance::UNLIMITED });
        }
    }

    /// Postpones the segment at index `first` from the position `progress`, and all later segments of the batch. Answers
    /// the unaffected connections at once.
    #[cold]
    pub(super) fn postpone(
        self: &Rc<Self>,
        published: &Arc<Published>,
        first: usize,
        mut progress: Progress,
        now: Instant,
    ) {
        let mut postponed = self.state.borrow_mut().postponed.take().unwrap_or_default();
        if !mem::replace(&mut self.state.borrow_mut().has_slice_task, true) {
            spawn_local(self.clone().fire_postponed());
        }
        // Add the paths of the whole batch first, so that each connection's watches are checked only once.
        postponed.changed.add(&published.segments[first].changes[progress.fired..]);
        published.segments[first + 1..].iter().for_each(|segment| postponed.changed.add(&segment.changes));
        postponed.unaffected.clear();
        postponed.lookups_left = LOOKUPS_MAX;
        for index in first..published.segments.len() {
            let unfinished = self.answer_unaffected(&mut postponed, published, index, mem::take(&mut progress), now);
            postponed.segments.push_back(unfinished);
        }
        self.state.borrow_mut().postponed = Some(postponed);
    }

    /// Advances to a segment's version, and serves the unaffected connections. Returns the remaining work.
    fn answer_unaffected(
        self: &Rc<Self>,
        postponed: &mut Postponed,
        published: &Arc<Published>,
        index: usize,
        Progress { fired, delivered, mut unblocked }: Progress,
        now: Instant,
    ) -> Unfinished {
        let segment = &published.segments[index];
        self.state.borrow_mut().version = segment.version.clone();
        let mut is_held = |id: ConnectionId| {
            let State { connections, watches, .. } = &mut *self.state.borrow_mut();
            let connection = connections.get_mut(id.slot).filter(|connection| connection.id == id);
            connection.is_some_and(|connection| !postponed.admits_response(connection, watches))
        };
        let mut replies = Vec::new();
        for reply in &segment.replies[usize::from(self.number)][delivered..] {
            let is_urgent = self.state.borrow_mut().closes_at_once(reply);
            if !is_urgent && is_held(reply.connection) {
                replies.push(reply.clone());
            } else {
                self.state.borrow_mut().deliver(reply, &segment.frames, now, &mut unblocked);
                self.send_portion();
            }
        }
        unblocked.retain(|id| {
            while self.state.borrow_mut().connection(*id).is_some_and(|connection| connection.is_ready_next()) {
                if is_held(*id) {
                    return true;
                }
                if !self.state.borrow_mut().run_unblocked(&self.options, *id, now) {
                    return false;
                }
                self.send_portion();
            }
            self.state.borrow_mut().connection(*id).into_iter().for_each(Connection::resume);
            false
        });
        let progress = Progress { fired, delivered: 0, unblocked };
        Unfinished { published: published.clone(), index, replies, progress }
    }

    /// The task that runs the slices until no postponed work is left.
    async fn fire_postponed(self: Rc<Self>) {
        while self.state.borrow().postponed.is_some() {
            yield_now().await;
            self.fire_slice(Allowance { visits: self.options.watch_visits_max, changes: SLICE_CHANGES });
        }
        // The reader tasks of the released connections run during this yield.
        yield_now().await;
        self.state.borrow_mut().has_slice_task = false;
    }

    /// Continues the postponed segments until the allowance is used up, and flushes the output.
    pub(super) fn fire_slice(self: &Rc<Self>, mut allowance: Allowance) {
        let Some(mut postponed) = self.state.borrow_mut().postponed.take() else { return };
        let (now, newest) = (clock::now(), self.state.borrow().version.clone());
        self.hold_answers(now);
        while let Some(Unfinished { published, index, replies, progress }) = postponed.segments.front_mut() {
            let mut fan_out = FanOut::new(allowance);
            if !self.take_segment(&published.segments[*index], replies, progress, &mut fan_out, now) {
                break;
            }
            allowance = fan_out.allowance;
            postponed.segments.pop_front();
        }
        {
            let state = &mut *self.state.borrow_mut();
            // The queued reads of held connections needed the versions of their segments.
            state.version = newest;
            if postponed.segments.is_empty() {
                state.release(&postponed.held);
            } else {
                postponed.lookups_left = LOOKUPS_MAX;
                state.postponed = Some(postponed);
            }
            state.make_room(&self.options);
        }
        self.clone().end_turn();
    }
}

impl State {
    /// Whether `reply` ends a session's connection and must not be postponed. While the lease is expired, such a
    /// connection must close before the lease is renewed. Otherwise it only waits if it has unanswered requests.
    fn closes_at_once(&mut self, reply: &Reply) -> bool {
        match reply.kind {
            ReplyKind::Close | ReplyKind::Last(_) if self.is_silent => true,
            ReplyKind::Close => self.connection(reply.connection).is_some_and(|own| own.queue().is_empty()),
            _ => false,
        }
    }

    /// Lets connections that were held execute requests again.
    fn release(&mut self, held: &[ConnectionId]) {
        for id in held {
            if let Some(connection) = self.connection(*id) {
                connection.is_postponed = false;
                connection.resume();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recursive_watch_is_affected_by_descendants_but_not_by_siblings_with_the_same_prefix() {
        let changed = ChangedPaths(["/a-b", "/a/b/c", "/xy"].map(SharedStr::from).into());
        let affected = |is_recursive| {
            ["/", "/a", "/a/b", "/a/b/c", "/a/b/c/d", "/x", "/z"].map(|path| changed.may_trigger(path, is_recursive))
        };
        assert_eq!(affected(false), [false, false, false, true, false, false, false]);
        assert_eq!(affected(true), [true, true, true, true, false, false, false]);
    }
}
