//! Passes watch events to their watchers.
//!
//! Normally the shard looks up the watchers of each change and copies the event to each watcher. For one batch, this
//! can mean millions of copies, so the shard limits this work in each turn.
//!
//! After the limit is reached, the remaining changes of the batch fire in groups, called [bursts](Burst). The shard
//! encodes the events of a burst once, in a shared [`Block`], and visits each watcher only once per
//! burst. A deferred job later copies each watcher's events from that block.
//!
//! A change that has [guards](Guards) always fires in a burst, so that the other changes need not look for them.

use std::collections::BTreeMap;

use crate::pipeline::{self, AclCache};
use crate::replica::batch::SubBatch;
use crate::tree::{Change, Tables};
use crate::watch::{Burst, Events, Watcher, WatcherType, positions};
use crate::wire::op::OpCode;
use crate::wire::watch_event::{EventType, put_event_frame};

use crate::metrics::{Counter, Measure};

use crate::shard::connection::{Block, GuardFinder, Guards};
use crate::shard::{BYTES_PER_REQUEST, LENGTH_FIELD_LEN, Shard};

/// The size of an event's frame without its path.
const EVENT_BYTES: usize = 32;

/// Limits the size of a burst, measured as the total length of its changed paths in bytes. A burst fires when it
/// reaches this size. Without a limit, a burst could hold much memory, because it is freed only after every watcher has
/// copied its events.
const BURST_BYTES_MAX: usize = 256 << 10;

/// The state for firing the watch events of one batch. Some events may be held back, so that they can fire together as
/// a burst.
///
/// Callers must flush those events in two cases, to keep the order correct. Before adding a response to a connection,
/// call [`Shard::send_pending`], so that the response does not overtake the events. Before setting or removing any
/// watch, call [`Shard::fire_pending`], so that the events still reach the right watchers.
#[derive(Default)]
pub(super) struct FanOut<'c> {
    acl_cache: AclCache,
    /// The watchers of the current change. The list is reused to avoid allocations.
    triggered: Vec<Watcher>,
    /// The changes that will fire together in the next burst. This is `None` while changes still fire one by one. The
    /// shard switches to bursts when the turn reaches its work limit.
    pending: Option<Box<Pending<'c>>>,
    sub_batch: Option<&'c SubBatch>,
    /// Made when a change of the sub-batch first needs it.
    guard_finder: Option<Box<GuardFinder<'c>>>,
}

impl<'c> FanOut<'c> {
    /// The next changes are those of this sub-batch.
    pub(super) fn begin(&mut self, sub_batch: &'c SubBatch) {
        self.sub_batch = Some(sub_batch);
        self.guard_finder = None;
    }
}

/// Tree changes whose watches have not fired yet.
#[derive(Default)]
struct Pending<'c> {
    burst: Burst,
    /// For each event in `burst`, the change that caused it.
    changes: Vec<&'c Change>,
    /// And its guards.
    guards: Vec<Guards>,
    path_bytes: usize,
    /// How many bytes of events have been copied early from `burst` to individual watchers. A client must receive its
    /// events before its next response. So a watcher that is about to get a response cannot wait for the burst to fire,
    /// and gets its own copy.
    copied_bytes: usize,
}

impl Shard {
    /// Sends the event of `change` to its watchers, either now or later as part of a burst.
    pub(super) fn fire_change<'c>(&mut self, fan_out: &mut FanOut<'c>, change: &'c Change) {
        let is_below_watch = change.tables != Tables::Child && self.watches.has_recursive_above(&change.path);
        let guards = if is_below_watch { self.find_guards(fan_out, change) } else { Guards::default() };
        if fan_out.pending.is_some()
            || !guards.is_empty()
            || self.turn.watch_steps > self.options.watch_visits_max
            || self.watches.has_more_above(&change.path, self.options.watch_visits_max)
        {
            return self.add_pending(fan_out, change, guards);
        }
        let FanOut { acl_cache, triggered, pending, .. } = fan_out;
        triggered.clear();
        self.turn.watch_steps += pipeline::fire(&mut self.watches, change, |watcher| triggered.push(watcher));
        self.count_watchers(change, triggered.len() as u64);
        let bytes = triggered.len() * (EVENT_BYTES + change.path.len());
        if triggered.len() > 1 && self.turn.bytes + bytes > self.options.copied_bytes_max() {
            *pending = Some(Box::default());
            let watchers: Vec<_> = triggered.iter().map(|watcher| (*watcher, 1)).collect();
            return self.share(&[change], &[], &watchers, &BTreeMap::new());
        }
        for watcher in triggered {
            self.send_event(change, None, *watcher, acl_cache);
        }
    }

    #[inline(never)]
    fn find_guards<'c>(&self, fan_out: &mut FanOut<'c>, change: &'c Change) -> Guards {
        let SubBatch { changes, replaced_acls, version, .. } =
            fan_out.sub_batch.expect("a change belongs to a sub-batch");
        let new_finder = || Box::new(GuardFinder::new(changes, replaced_acls, version, self.memory.clone()));
        fan_out.guard_finder.get_or_insert_with(new_finder).guards_of(change)
    }

    #[inline(never)]
    fn add_pending<'c>(&mut self, fan_out: &mut FanOut<'c>, change: &'c Change, guards: Guards) {
        let pending = fan_out.pending.get_or_insert_default();
        if pending.burst.add(&self.watches, &change.path, pipeline::tables_of(change)) {
            pending.changes.push(change);
            pending.guards.push(guards);
            pending.path_bytes += change.path.len();
            if pending.burst.is_full() || pending.path_bytes >= BURST_BYTES_MAX {
                self.fire_pending(fan_out);
            }
        }
    }

    /// Sends `watcher` its events from the pending burst right away. The other watchers get their events later, when
    /// the burst fires.
    #[inline]
    pub(super) fn send_pending(&mut self, fan_out: &mut FanOut<'_>, watcher: Watcher) {
        let Some(pending) = &mut fan_out.pending else { return };
        // The loop below copies the events for each watcher, which is expensive with many watchers. Once the copies
        // total more than the limit, fire the burst instead, so that all watchers share one copy.
        if pending.copied_bytes > self.options.copied_bytes_max() {
            return self.fire_pending(fan_out);
        }
        for at in positions(pending.burst.take(&self.watches, watcher)) {
            let change = pending.changes[at];
            let is_hidden = |guards: &&Guards| {
                !guards.is_empty() && !self.watches.contains(&change.path, WatcherType::Any, watcher)
            };
            let guards = Some(&pending.guards[at]).filter(is_hidden);
            pending.copied_bytes += EVENT_BYTES + change.path.len();
            self.send_event(change, guards, watcher, &mut fan_out.acl_cache);
        }
    }

    /// Sends the watch events of the pending burst to all of their watchers.
    pub(super) fn fire_pending(&mut self, fan_out: &mut FanOut<'_>) {
        let Some(pending) = &mut fan_out.pending else { return };
        let is_guarded = pending.guards.iter().map(|guards| Events::from(!guards.is_empty()));
        let guarded = is_guarded.rfold(0, |later, bit| later << 1 | bit);
        let named = pending.burst.one_shot_watchers(&self.watches, guarded);
        let mut fired = pending.burst.fire(&mut self.watches);
        self.turn.watch_steps += fired.steps;
        for (at, change) in pending.changes.iter().enumerate() {
            self.count_watchers(change, fired.count(at));
        }
        // Each watcher gets either copies of its events or a reference to one shared block of events. A reference keeps
        // the whole block in memory, so it pays off only if several watchers need the same event. A watcher that has no
        // event in common with any other watcher therefore gets copies.
        let shared = fired.shared();
        for (watcher, events) in fired.watchers.extract_if(.., |(_, events)| *events & shared == 0) {
            let hidden = guarded & !named.get(&watcher).unwrap_or(&0);
            for at in positions(events) {
                let guards = (hidden >> at & 1 == 1).then(|| &pending.guards[at]);
                self.send_event(pending.changes[at], guards, watcher, &mut fan_out.acl_cache);
            }
        }
        self.share(&pending.changes, &pending.guards, &fired.watchers, &named);
        pending.changes.clear();
        pending.guards.clear();
        (pending.path_bytes, pending.copied_bytes) = (0, 0);
    }

    /// Copies an event to a watcher that is allowed to see it. Without `guards`, it may know the name.
    fn send_event(&mut self, change: &Change, guards: Option<&Guards>, watcher: Watcher, acl_cache: &mut AclCache) {
        // Skip a connection that has already been given its last response, because no event may follow that response.
        let connection = self.connections.get_mut(watcher.0).filter(|connection| !connection.is_closing());
        let Some(connection) = connection else {
            return;
        };
        let mut may_read = |acl| acl_cache.check(watcher, acl, &connection.identities, &self.options.auth);
        let may_see = change.acl.as_ref().is_none_or(&mut may_read)
            && guards
                .is_none_or(|guards| guards.acls_from(self.watches.watched_len(&change.path, watcher)).all(may_read));
        if !may_see {
            return;
        }
        let before = connection.output.tail.len();
        put_event_frame(&mut connection.output.tail, change.event, &change.path, change.zxid);
        let len = connection.output.tail.len() - before;
        if self.sampler.is_due(len, 1) {
            self.sampler.record(&connection.client, OpCode::NOTIFICATION, &change.path, len, 1);
        }
        self.turn.bytes += len;
        self.stats.metrics.add(Counter::WatchBytes, (len - LENGTH_FIELD_LEN) as u64);
        self.count_sent(watcher.0);
    }

    /// Queues the events of `changes` for their watchers. The events are encoded only once, into a block that all
    /// watchers share. Each entry of `watchers` has a bit set that says which of these events the watcher gets.
    /// `named` has the guarded events that have triggered a one-shot watch.
    #[inline(never)]
    fn share(
        &mut self,
        changes: &[&Change],
        guards: &[Guards],
        watchers: &[(Watcher, Events)],
        named: &BTreeMap<Watcher, Events>,
    ) {
        if watchers.is_empty() {
            return;
        }
        let block = Block::new(changes, guards, self.memory.clone());
        self.turn.bytes += block.bytes();
        for (watcher, events) in watchers {
            let connection = self.connections.get_mut(watcher.0).filter(|connection| !connection.is_closing());
            if let Some(connection) = connection {
                let named = named.get(watcher).copied().unwrap_or(0);
                self.turn.bytes += connection.output.push_events(&block, *events, named);
                connection.mark_dirty(&mut self.dirty);
                let times = events.count_ones() as usize;
                if times > 0
                    && self.sampler.is_due(0, times)
                    && let Some(at) = positions(*events).nth(self.sampler.choose(times))
                {
                    let path = &changes[at].path;
                    // The weight must be the one that was counted, so a very long path counts as a shorter one.
                    let len = (EVENT_BYTES + path.len()).min(BYTES_PER_REQUEST - 1);
                    self.sampler.record(&connection.client, OpCode::NOTIFICATION, path, len, times);
                }
            }
        }
    }

    /// Records in the metrics how many watchers `change` has. Records nothing if it has none.
    fn count_watchers(&mut self, change: &Change, watchers: u64) {
        let measure = match change.event {
            _ if watchers == 0 => return,
            EventType::NodeCreated => Measure::NodeCreatedWatches,
            EventType::NodeDeleted => Measure::NodeDeletedWatches,
            EventType::NodeDataChanged => Measure::NodeChangedWatches,
            EventType::NodeChildrenChanged => Measure::NodeChildrenWatches,
            _ => return,
        };
        self.stats.metrics.record(measure, watchers);
    }
}
