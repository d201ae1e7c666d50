//! Fires a batch's watches in slices if there are too many of them. Other clients are served between the slices.
//!
//! One `multi` can trigger millions of watches. After [publishing](super) has visited `watch_visits_max`
//! watches, the shard *postpones* the remaining changes of the batch. The changes of later batches are postponed too,
//! so that all watches fire in order. A deferred job fires the watches of the postponed changes, slice by slice.
//!
//! Meanwhile the shard serves the newest version of the tree to every connection that the postponed changes do not
//! affect. A connection is affected in these cases:
//!
//! - It watches a changed path. It must get the event before any response that shows the change.
//! - Its next request sets a watch on a changed path. The earlier change must not trigger that watch.
//! - It waits for the response to a large `multi`. The shard delays that response on purpose, to slow down the client
//!   that causes the work.
//! - Its next request is `setWatches`. Or the connection has more watches than the shard has time to check
//!   ([`LOOKUPS_MAX`]), so the shard assumes that it is affected.
//!
//! An affected connection is suspended: the shard starts no new request from it until all postponed changes have fired.
//! The connection still gets responses to the writes and reads that it had already queued. The shard sends them while
//! it works through the slices, in the same order as if nothing had been postponed.
//!
//! Postponing helps with a short burst of work, but not with a lasting overload. Under overload, postponed batches
//! would use ever more memory, and suspended connections would wait ever longer. Two rules prevent this:
//!
//! - Once later batches have added a certain amount, the shard fires one postponed change for each new one. The backlog
//!   then stops growing ([`Shard::slow_down`]).
//! - After the last slice, the suspended connections run before the shard postpones anything else.

use std::collections::{BTreeSet, VecDeque};
use std::mem;
use std::sync::Arc;

use crate::pipeline::read::{self, NewWatches};
use crate::replica::batch::{Published, Reply, ReplyKind, SubBatch};
use crate::replica::message::ConnectionId;
use crate::time::Instant;
use crate::tree::Change;
use crate::watch::{Events, WatchTable, Watcher};
use crate::wire::op::OpCode;

use super::Progress;
use super::changed_paths::ChangedPaths;
use super::fan_out::{FanOut, WorkBudget};
use crate::shard::Shard;
use crate::shard::connection::Queued;
use crate::shard::schedule::Job;

/// This many bytes of znode data count as one extra change in the backlog of postponed changes. The data counts because
/// it stays in memory until the change has fired its watches.
const CHANGE_BYTES: usize = 1024;

/// The maximum number of changes in one slice. Even a change without watchers takes some time.
const SLICE_CHANGES: usize = 16 << 10;

/// The number of watches that the shard may check after each slice or new batch (about 2 ms of work). These checks find
/// the connections that watch a changed path. Once this budget is used up, the shard checks only [`FREE_LOOKUPS`]
/// watches of each remaining connection. It assumes that a connection with more watches is affected.
const LOOKUPS_MAX: usize = 16 << 10;

/// The shard checks this many watches of each connection without counting them towards [`LOOKUPS_MAX`]. A connection
/// with few watches is therefore checked even after that budget is used up.
const FREE_LOOKUPS: u32 = 64;

/// The watches that a shard has yet to fire, and the responses that wait for them. This value exists only while some of
/// that work remains.
pub(crate) struct PostponedChanges {
    sub_batches: VecDeque<Unfinished>,
    /// The paths of all postponed changes. A path stays in this set even after the shard has fired its watches.
    changed: ChangedPaths,
    /// Connections that watch none of the `changed` paths.
    unaffected: BTreeSet<ConnectionId>,
    suspended: BTreeSet<ConnectionId>,
    /// See [`LOOKUPS_MAX`].
    lookups_left: usize,
    /// The number of changes in the batches that arrived after the shard began to postpone watches. A change with a
    /// large amount of data counts as several changes ([`CHANGE_BYTES`]).
    added_changes: usize,
}

/// A part of a batch (a sub-batch) that the shard has not finished, because some of its watches have yet to fire.
struct Unfinished {
    published: Arc<Published>,
    /// The sub-batch's index in `published`.
    index: usize,
    /// The responses in this sub-batch that cannot be sent yet, because the postponed changes affect their connections.
    replies: Vec<Reply>,
    progress: Progress,
}

impl PostponedChanges {
    fn new(hash_seed: u64) -> Box<Self> {
        let (sub_batches, unaffected, suspended) = Default::default();
        let changed = ChangedPaths::new(hash_seed);
        Box::new(Self { sub_batches, changed, unaffected, suspended, lookups_left: 0, added_changes: 0 })
    }

    /// Whether the connection may execute this request now. If not, it is suspended until all postponed
    /// changes have fired.
    #[cold]
    pub(crate) fn admits(&mut self, id: ConnectionId, watches: &WatchTable, op: OpCode, body: &[u8]) -> bool {
        self.serve_or_suspend(id, watches, self.affects_request(op, body))
    }

    /// Returns whether the connection may be served now. A connection must wait if it watches a path that a postponed
    /// change affects. It must also wait if `is_affected` is true, which means that a postponed change affects its
    /// current request. In both cases, this function suspends the connection until the watches of all postponed changes
    /// have fired.
    fn serve_or_suspend(&mut self, id: ConnectionId, watches: &WatchTable, is_affected: bool) -> bool {
        let must_wait = is_affected || self.suspended.contains(&id) || self.affects_watches(id, watches);
        if must_wait {
            self.suspended.insert(id);
        }
        !must_wait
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
            let Some((path, counts)) = watches.census_of(Watcher(id.slot), index) else { break };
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
    /// Returns how much work the shard may spend now on firing the watches of the new batch `published`. The shard
    /// postpones the changes that exceed this budget.
    ///
    /// This function has a side effect. If the backlog of postponed changes has grown too much, it fires some of their
    /// watches first (see [`Self::slow_down`]).
    pub(super) fn budget_for(&mut self, published: &Published) -> WorkBudget {
        if self.postponed.is_some() {
            self.slow_down(published);
        }
        WorkBudget {
            visits: self.options.watch_visits_max.saturating_sub(self.turn.watch_steps),
            ..WorkBudget::UNLIMITED
        }
    }

    /// Keeps the backlog of postponed changes from growing without limit. New batches may add changes to the backlog
    /// until the total number of added changes reaches a threshold. The threshold is half of `watch_visits_max`, which
    /// gives 65,536 changes by default.
    ///
    /// Above the threshold, the shard must work off the backlog as fast as it grows. For example, if `published` adds
    /// 100 changes, this function fires the watches of 100 postponed changes.
    #[cold]
    fn slow_down(&mut self, published: &Published) {
        let weight = |change: &Change| 1 + change.data_len as usize / CHANGE_BYTES;
        let of_sub_batch = |sub_batch: &SubBatch| sub_batch.changes.iter().map(weight).sum::<usize>().max(1);
        let changes = published.sub_batches.iter().map(of_sub_batch).sum();
        let added = self.postponed.as_mut().map_or(0, |postponed| {
            postponed.added_changes += changes;
            postponed.added_changes
        });
        if added > self.options.watch_visits_max / 2 {
            self.fire_slice(WorkBudget { changes, ..WorkBudget::UNLIMITED });
            self.end_turn();
        }
    }

    /// Postpones the watches that this batch has not fired yet. `first` is the index of the first unfinished sub-batch,
    /// and `progress` says how much of that sub-batch is done. Connections that the postponed changes do not affect
    /// still get their responses at once.
    #[cold]
    pub(super) fn postpone(&mut self, published: &Arc<Published>, first: usize, mut progress: Progress, now: Instant) {
        let mut postponed = self.postponed.take().unwrap_or_else(|| {
            self.schedule.push(Job::Fire);
            PostponedChanges::new(self.options.hash_seed)
        });
        // Record the changed paths of all remaining sub-batches before answering any connection. Each connection's
        // watches then need to be checked only once per batch, not once per sub-batch.
        let changes = published.sub_batches[first..].iter().flat_map(|sub_batch| &sub_batch.changes);
        changes.skip(progress.fired).for_each(|change| postponed.changed.add(&change.path));
        postponed.unaffected.clear();
        postponed.lookups_left = LOOKUPS_MAX;
        for index in first..published.sub_batches.len() {
            let unfinished = self.answer_unaffected(&mut postponed, published, index, mem::take(&mut progress), now);
            postponed.sub_batches.push_back(unfinished);
        }
        self.postponed = Some(postponed);
    }

    /// Switches the shard to the tree version of the sub-batch at `index`, and delivers that sub-batch's responses.
    /// Skips the connections that the postponed changes affect. Returns the work that remains for the sub-batch.
    fn answer_unaffected(
        &mut self,
        postponed: &mut PostponedChanges,
        published: &Arc<Published>,
        index: usize,
        Progress { fired, delivered, mut unblocked }: Progress,
        now: Instant,
    ) -> Unfinished {
        let sub_batch = &published.sub_batches[index];
        self.version = sub_batch.version.clone();
        let mut replies = Vec::new();
        for reply in &sub_batch.replies[usize::from(self.number)][delivered..] {
            let is_urgent = self.closes_at_once(reply);
            if !is_urgent && self.must_wait(postponed, reply.connection) {
                replies.push(reply.clone());
            } else {
                self.deliver(reply, &sub_batch.frames, now, &mut unblocked);
                self.flush_if_full();
            }
        }
        unblocked.retain(|id| {
            while self.connections.live(*id).is_some_and(|connection| connection.queue.is_ready_next()) {
                if self.must_wait(postponed, *id) {
                    return true;
                }
                self.run_unblocked(*id, now);
                self.flush_if_full();
            }
            false
        });
        let progress = Progress { fired, delivered: 0, unblocked };
        Unfinished { published: published.clone(), index, replies, progress }
    }

    /// Whether the response to the connection's oldest request must wait. If so, the connection is suspended.
    fn must_wait(&self, postponed: &mut PostponedChanges, id: ConnectionId) -> bool {
        let Some(connection) = self.connection(id) else { return false };
        let is_affected = match connection.queue.front() {
            Some(Queued::Read { op, body, .. }) => postponed.affects_request(*op, body),
            Some(Queued::Write { cost: Some(cost), .. }) => *cost >= self.options.small_multi_bytes(),
            _ => false,
        };
        !postponed.serve_or_suspend(id, &self.watches, is_affected)
    }

    /// One step of [`Job::Fire`]. Returns whether another must follow.
    pub(crate) fn fire_some_postponed(&mut self) -> bool {
        self.fire_slice(WorkBudget { visits: self.options.watch_visits_max.div_ceil(2), changes: SLICE_CHANGES });
        self.postponed.is_some()
    }

    pub(crate) fn fire_all_postponed(&mut self) {
        self.fire_slice(WorkBudget::UNLIMITED);
    }

    /// Continues to fire the watches of the postponed sub-batches, up to the work limit `budget`. Then flushes the
    /// output.
    fn fire_slice(&mut self, mut budget: WorkBudget) {
        let Some(mut postponed) = self.postponed.take() else { return };
        let (now, newest) = (self.clock.now(), self.version.clone());
        self.check_lease();
        while let Some(Unfinished { published, index, replies, progress }) = postponed.sub_batches.front_mut() {
            let (sub_batch, mut fan_out) = (&published.sub_batches[*index], FanOut::new(budget));
            if sub_batch.changes.len() > Events::BITS as usize {
                fan_out.use_bursts();
            }
            if !self.take_sub_batch(sub_batch, replies, progress, &mut fan_out, now) {
                break;
            }
            budget = fan_out.budget;
            postponed.sub_batches.pop_front();
        }
        // Queued reads were answered from older versions of the tree.
        self.version = newest;
        postponed.lookups_left = LOOKUPS_MAX;
        self.postponed = Some(postponed).filter(|postponed| !postponed.sub_batches.is_empty());
        self.flush_dirty();
    }

    /// Whether `reply` must close its connection now, without waiting for the postponed changes to fire their watches.
    /// The client then misses those watch events, as it would after any connection loss.
    ///
    /// While the lease is expired, the shard holds back responses. A `Close` or `Last` reply must then close the
    /// connection now, which discards those responses. Otherwise the shard could send them after the lease is renewed,
    /// when they are stale.
    ///
    /// While the lease is valid, this returns true in one case only: a `Close` reply for a connection without
    /// unanswered requests.
    fn closes_at_once(&mut self, reply: &Reply) -> bool {
        match reply.kind {
            ReplyKind::Close | ReplyKind::Last(_) if self.lease.is_expired() => true,
            ReplyKind::Close => self.connection(reply.connection).is_some_and(|own| own.queue.is_empty()),
            _ => false,
        }
    }
}
