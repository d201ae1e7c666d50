//! Fires the watches of many events together. This is needed when a batch has so many events that firing their watches
//! one event at a time would take too long.
//!
//! [`WatchTable::fire`] visits a watcher once per event, whereas a [`Burst`] handles many events in one visit. The
//! burst first groups the events by watched path, in one bit set per path. It then visits each watcher of these paths
//! once, and delivers all events for that watcher as one bit set. The result is the same as firing the events one by
//! one.
//!
//! Often the same clients watch many paths, for example each child of a znode. Consecutive paths with identical watcher
//! lists therefore form a *run*, and the burst visits only one list per run.

use std::collections::{BTreeMap, HashMap};
use std::{iter, mem};

use foldhash::fast::FixedState;
use smallvec::SmallVec;

use super::slot::PathSlot;
use super::watchers::Watchers;
use super::{
    ALL, CHILD_ONCE, CHILD_PERSISTENT, DATA_ONCE, DATA_PERSISTENT, DATA_RECURSIVE, MODE_BITS, Modes, Tables,
    WatchTable, Watcher,
};

/// A bit set that selects some of the events in a burst. Bit 0 stands for the burst's first event.
pub type Events = u128;

/// Iterates over the bits that are set in `events`, lowest first. Each bit number is the position of one event in the
/// burst.
pub fn positions(mut events: Events) -> impl Iterator<Item = usize> {
    iter::from_fn(move || {
        let at = (events != 0).then(|| events.trailing_zeros() as usize)?;
        events &= events - 1;
        Some(at)
    })
}

/// A burst collects events so that they can fire their watches together later. The watch table must not change until
/// the burst has fired.
#[derive(Debug, Default)]
pub struct Burst {
    /// The set of all events collected so far, with one bit per event.
    events: Events,
    touched: Vec<Touched>,
    /// Maps the slot of each touched path to the path's index in `touched`.
    by_slot: HashMap<PathSlot, usize, FixedState>,
    /// Indexes into `touched`, in event order. Each event appends one index for every watched path that it affects.
    log: Vec<usize>,
    /// Prevents duplicate events for watchers that fetched their events early with [`take`](Self::take), before the
    /// burst fired. Each entry holds `events` and the length of `log` as they were at the watcher's last `take` call.
    early: HashMap<Watcher, (Events, usize), FixedState>,
    /// Scratch space in which the events of each watcher are collected while the burst fires. At other times, all
    /// entries are zero.
    received: Vec<Events>,
}

/// A watched path, and the events that concern it.
#[derive(Debug)]
struct Touched {
    slot: PathSlot,
    /// The events on the path itself. `data` holds those for data watches, and `child` those for child watches.
    data: Events,
    child: Events,
    /// The data events on descendants of the path. Only recursive watches receive them.
    below: Events,
    /// The index in `touched` of the nearest watched ancestor. Valid only if `below` is not empty.
    above: Option<usize>,
}

/// The events that a watch receives, as one set per watch mode. The events belong to one path, or to several paths that
/// have the same watchers.
#[derive(Clone, Copy, Default)]
struct ByMode([Events; MODE_BITS as usize]);

impl ByMode {
    /// Adds the events of a path. A one-shot data watch gets only the path's first data event, and a one-shot child
    /// watch only its first child event.
    fn with(mut self, path: &Touched) -> Self {
        let mut add = |mode: Modes, events: Events| self.0[mode.trailing_zeros() as usize] |= events;
        add(DATA_ONCE, path.data.isolate_lowest_one());
        add(DATA_PERSISTENT, path.data);
        add(DATA_RECURSIVE, path.data | path.below);
        add(CHILD_ONCE, path.child.isolate_lowest_one());
        add(CHILD_PERSISTENT, path.child);
        self
    }

    /// The events that a watcher with these watch modes receives.
    fn received_by(&self, modes: Modes) -> Events {
        self.0.iter().enumerate().fold(0, |all, (bit, events)| if modes >> bit & 1 == 1 { all | events } else { all })
    }
}

impl Touched {
    /// The kinds of one-shot watch (data, child) that this path's events trigger. Such watches are removed when they
    /// fire.
    fn spent(&self) -> Modes {
        (if self.data != 0 { DATA_ONCE } else { 0 }) | (if self.child != 0 { CHILD_ONCE } else { 0 })
    }
}

/// The watchers to notify of a burst of events, and statistics on the watches that fired.
#[derive(Debug, Default)]
pub struct Fired {
    /// The watchers to notify, each with a non-empty set of events. The set omits events that the watcher received
    /// early, through `Burst::take`.
    pub watchers: Vec<(Watcher, Events)>,
    /// For each event, the number of its watchers. These counts are stored transposed (bit-sliced), so that one
    /// addition can update many of them. For example, `digits[0]` holds the lowest bit of every count. In general, bit
    /// `e` of `digits[n]` is bit `n` of the count for event `e`.
    digits: [Events; u32::BITS as usize],
    /// The number of watches that were visited.
    pub steps: usize,
}

impl Fired {
    /// The number of watchers of the event at position `at`. It includes watchers that received the event early,
    /// through `Burst::take`.
    pub fn count(&self, at: usize) -> u64 {
        self.digits.iter().rev().fold(0, |count, digit| count << 1 | (digit >> at & 1) as u64)
    }

    /// The events that have more than one watcher.
    pub fn shared(&self) -> Events {
        self.digits[1..].iter().fold(0, |shared, digit| shared | digit)
    }

    /// Looks up in `by_mode` which events each of the `watchers` must receive. Adds those events to the watcher's entry
    /// in `received`. Returns all watch modes that any of these watchers uses.
    #[inline(never)]
    fn collect(&mut self, watchers: &Watchers, by_mode: &ByMode, received: &mut [Events]) -> Modes {
        self.steps += watchers.words().len();
        if let Some(modes) = watchers.common_modes() {
            self.give(by_mode.received_by(modes), watchers.words(), received);
            return modes;
        }
        // Consecutive watchers often have the same modes. The loop therefore looks up the events only when the modes
        // change.
        let (mut modes, mut events, mut all_modes) = (0, 0, 0);
        for word in watchers.words() {
            if word & ALL != modes {
                (modes, events) = (word & ALL, by_mode.received_by(word));
                all_modes |= modes;
            }
            self.give(events, iter::once(word), received);
        }
        all_modes
    }

    /// Records that the watchers in `words` must receive `events`. Each word encodes one watcher and its watch modes.
    /// The function adds `events` to each watcher's entry in `received`, which is indexed by watcher. If that entry was
    /// empty, it also adds the watcher to `self.watchers`.
    fn give(&mut self, events: Events, words: impl Iterator<Item = u32>, received: &mut [Events]) {
        if events == 0 {
            return;
        }
        for word in words {
            let received = &mut received[(word >> MODE_BITS) as usize];
            if mem::replace(received, *received | events) == 0 {
                self.list(Watcher(word >> MODE_BITS));
            }
        }
    }

    /// Adds `watcher` to `watchers`. This is a separate function so that the compiler can keep the variables of the
    /// loop in [`Self::give`] in registers.
    #[cold]
    #[inline(never)]
    fn list(&mut self, watcher: Watcher) {
        self.watchers.push((watcher, 0));
    }

    /// For each event in the bit set `events`, adds 1 to that event's number of watchers.
    fn increment(&mut self, events: Events) {
        let mut carry = events;
        for digit in &mut self.digits {
            (*digit, carry) = (*digit ^ carry, *digit & carry);
            if carry == 0 {
                return;
            }
        }
    }
}

impl Burst {
    /// Whether the burst must fire before it can take another event.
    pub const fn is_full(&self) -> bool {
        self.events == Events::MAX
    }

    /// Adds an event to the burst, but does not visit the event's watchers yet. If the event affects no watched path,
    /// adds nothing and returns `false`.
    ///
    /// # Panics
    /// If the burst is full.
    pub fn add(&mut self, table: &WatchTable, path: &str, tables: Tables) -> bool {
        let event = self.events.checked_add(1).expect("a full burst fires before it takes another event");
        let logged = self.log.len();
        if let Some(place) = table.paths.find(path) {
            let at = self.touch(place.slot);
            let touched = &mut self.touched[at];
            touched.data |= if tables == Tables::Child { 0 } else { event };
            touched.child |= if tables == Tables::Data { 0 } else { event };
        }
        if table.recursive_watches > 0 && tables != Tables::Child {
            self.add_to_ancestors(table, path, event);
        }
        let is_watched = self.log.len() > logged;
        if is_watched {
            self.events |= event;
        }
        is_watched
    }

    /// Records `event` for each ancestor of `path` that is being watched.
    ///
    /// Looking up ancestors in `table` is slow, so the burst remembers the results. Each watched ancestor gets a link
    /// to the next watched ancestor above it (`Touched::above`). The search goes from `path` towards the root. Once the
    /// search reaches an ancestor that an earlier event has visited, it follows these links instead of using `table`.
    fn add_to_ancestors(&mut self, table: &WatchTable, path: &str, event: Events) {
        let (mut previous, mut known) = (None::<usize>, None);
        for slot in table.recursive_above(path) {
            let at = self.touch(slot);
            if let Some(previous) = previous.replace(at) {
                self.touched[previous].above = Some(at);
            }
            let touched = &mut self.touched[at];
            let was_reached = touched.below != 0;
            touched.below |= event;
            if was_reached {
                known = touched.above;
                break;
            }
        }
        while let Some(at) = known {
            self.log.push(at);
            self.touched[at].below |= event;
            known = self.touched[at].above;
        }
    }

    /// Records that the current event affects the watched path in `slot`. Adds the path to `self.touched` if it is not
    /// there yet, and returns its index in that list. Also appends the index to `self.log`.
    fn touch(&mut self, slot: PathSlot) -> usize {
        let at = *self.by_slot.entry(slot).or_insert_with(|| {
            self.touched.push(Touched { slot, data: 0, child: 0, below: 0, above: None });
            self.touched.len() - 1
        });
        self.log.push(at);
        at
    }

    /// Returns the events that this burst has collected so far for `watcher`, without visiting other watchers. Later
    /// calls do not return these events again.
    pub fn take(&mut self, table: &WatchTable, watcher: Watcher) -> Events {
        let Some(watched) = table.watcher_paths.get(watcher.0 as usize).filter(|watched| watched.live > 0) else {
            return 0;
        };
        let (taken, logged) = self.early.insert(watcher, (self.events, self.log.len())).unwrap_or_default();
        let add = |all: Events, at: &usize| {
            let touched = &self.touched[*at];
            all | ByMode::default().with(touched).received_by(table.paths.watchers(touched.slot).modes(watcher))
        };
        // The events can be found through either of two lists. `own` holds the paths that this watcher watches. `new`
        // holds the paths that got events since the last `take` for this watcher. Either list can be long, so search
        // the shorter one.
        let (own, new) = (watched.slots.as_slice(), &self.log[logged..]);
        let received = if own.len() < new.len() {
            own.iter().filter_map(|slot| self.by_slot.get(&PathSlot(*slot))).fold(0, add)
        } else {
            new.iter().fold(0, add)
        };
        received & !taken
    }

    /// The watchers that have a one-shot watch for the path of one of the `wanted` events, each with those events.
    pub(crate) fn one_shot_watchers(&self, table: &WatchTable, wanted: Events) -> BTreeMap<Watcher, Events> {
        let mut found = BTreeMap::new();
        for touched in &self.touched {
            let watchers = table.paths.watchers(touched.slot);
            let events = (touched.data | touched.child) & wanted;
            if events != 0 && watchers.may_have(DATA_ONCE | CHILD_ONCE) {
                for word in watchers.words().filter(|word| word & (DATA_ONCE | CHILD_ONCE) != 0) {
                    *found.entry(Watcher(word >> MODE_BITS)).or_default() |= events;
                }
            }
        }
        found
    }

    /// Finds the watchers of all events, removes the triggered one-shot watches, and empties the burst.
    pub fn fire(&mut self, table: &mut WatchTable) -> Fired {
        let mut fired = Fired::default();
        if self.received.len() < table.watcher_paths.len() {
            self.received.resize(table.watcher_paths.len(), 0);
        }
        let mut rest = self.touched.as_slice();
        while let [first, ..] = rest {
            let watchers = table.paths.watchers(first.slot);
            let is_alike =
                |next: &&Touched| next.spent() == first.spent() && table.paths.watchers(next.slot) == watchers;
            let run;
            (run, rest) = rest.split_at(1 + rest[1..].iter().take_while(is_alike).count());
            // `collect` visits only the first path's watcher list, because all paths in `run` have the same watchers.
            // Finding that out required comparing the other lists, so add that work to `steps`. Comparing a list costs
            // about an eighth as much as visiting it.
            fired.steps += (run.len() - 1) * watchers.words().len() / 8;
            let by_mode = run.iter().fold(ByMode::default(), ByMode::with);
            if fired.collect(watchers, &by_mode, &mut self.received) & first.spent() != 0 {
                let slots: SmallVec<PathSlot, 8> = run.iter().map(|touched| touched.slot).collect();
                table.spend(&slots, first.spent());
                slots.iter().for_each(|slot| table.paths.release_if_unwatched(*slot));
            }
        }
        let mut watchers = mem::take(&mut fired.watchers);
        watchers.retain_mut(|(watcher, events)| {
            let received = mem::take(&mut self.received[watcher.0 as usize]);
            fired.increment(received);
            *events = received & !self.early.get(watcher).map_or(0, |(taken, _)| *taken);
            *events != 0
        });
        self.events = 0;
        self.touched.clear();
        self.by_slot.clear();
        self.log.clear();
        self.early.clear();
        Fired { watchers, ..fired }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::watch::WatchKind;

    #[test]
    fn taking_events_does_not_visit_the_watches_of_others() {
        let (mut table, mut burst) = (WatchTable::new(1), Burst::default());
        for depth in 1..=50 {
            table.add(&"/a".repeat(depth), WatchKind::PersistentRecursive, Watcher(0));
        }
        table.add("/b", WatchKind::Data, Watcher(1));
        for path in ["/a".repeat(50), "/b".to_owned(), "/a".repeat(50)] {
            assert!(burst.add(&table, &path, Tables::Data));
        }
        // Corrupt `burst.log`, so that `take` panics if it searches that list instead of the watcher's own paths.
        burst.log.fill(usize::MAX);
        assert_eq!([burst.take(&table, Watcher(1)), burst.take(&table, Watcher(1))], [0b10, 0]);
    }
}
