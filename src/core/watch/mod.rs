//! The watch table: which connection watches which path. It combines Apache's data and child `WatchManager`s.
//!
//! Each shard has one [`WatchTable`] for its connections. An installation may have millions of watches, so the table is
//! compact. It stores each watched path only once, in a *slot*.
//!
//! A watch appears in two lists, and takes about four bytes in each. Each watcher has a list of its paths, and each
//! path has a sorted list of its watchers. In a path's list, one 32-bit word holds a watcher and its watch modes. Up to
//! four such words are stored inline in the path's slot.
//!
//! The table rejects no watch. The shard limits the memory of all watches ([`WatchTable::bytes`]).
//!
//! Invariants:
//! - A path has a slot if and only if it is watched.
//! - A watcher's list contains every slot that it watches. It may also contain stale slots, which it no longer
//!   watches. Stale slots are removed when they outnumber the live ones.
//! - The table's counters agree with the watches that are stored in the paths' watcher lists.

mod burst;
mod census;
mod filter;
mod keys;
mod paths;
mod prefixes;
mod slot;
mod unchecked;
mod watchers;

use std::iter;
use std::sync::Arc;

pub use self::burst::{Burst, Events, Fired, positions};
pub use self::census::WatchCounts;
pub use self::filter::WatchFilter;
use self::paths::{IndexEntry, Paths};
use self::slot::PathSlot;
pub use self::unchecked::{UncheckedWatch, UncheckedWatches, WatchList};
use self::watchers::{Watchers, Words, loses_data, shrink};
use crate::wire::watch_event::EventType;

/// A connection, identified by a slot number that the server assigns. A closed connection must be
/// [dropped](WatchTable::drop_watcher) before its slot is reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[repr(transparent)]
pub struct Watcher(pub u32);

impl Watcher {
    /// The maximum number of watchers per table. The table packs a watcher's number and its watch modes into one 32-bit
    /// word, which limits the number.
    pub const MAX: u32 = (1 << (32 - MODE_BITS)) - 1;
}

/// The kind of watch that a client sets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WatchKind {
    /// One-shot, on a znode's data or existence.
    Data,
    /// One-shot, on a znode's children.
    Child,
    /// A persistent watch on a znode's data and children.
    Persistent,
    /// A persistent watch on a znode and all its descendants.
    PersistentRecursive,
}

/// The kinds of watch that a client checks or removes (Apache's `Watcher.WatcherType`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WatcherType {
    /// One-shot child watches.
    Children,
    /// One-shot data and exist watches.
    Data,
    /// Watches of any kind.
    Any,
    /// Persistent watches that are not recursive.
    Persistent,
    /// Persistent recursive watches.
    PersistentRecursive,
}

impl WatcherType {
    /// Decodes the wire value.
    pub const fn from_wire(number: i32) -> Option<Self> {
        Some(match number {
            1 => Self::Children,
            2 => Self::Data,
            3 => Self::Any,
            4 => Self::Persistent,
            5 => Self::PersistentRecursive,
            _ => return None,
        })
    }
}

impl WatchKind {
    /// Decodes the mode of an `addWatch` request.
    pub const fn from_add_watch_mode(mode: i32) -> Option<Self> {
        match mode {
            0 => Some(Self::Persistent),
            1 => Some(Self::PersistentRecursive),
            _ => None,
        }
    }
}

/// Which watches an event fires: data watches, child watches or both. Apache keeps them in two separate tables.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Tables {
    /// Data watches: a znode was created or its data was set.
    Data,
    /// Child watches: a znode's children have changed.
    Child,
    /// A znode was deleted. Data watches fire first, then child watches, and each watcher is notified only once.
    DataThenChild,
}

/// The kinds of watch that a watcher has on one path, with one bit for each kind. Apache stores data watches and child
/// watches in two separate tables. The three `DATA_` bits correspond to its data table, and the two `CHILD_` bits to
/// its child table.
type Modes = u32;

const MODE_BITS: u32 = 5;
const DATA_ONCE: Modes = 1;
const DATA_PERSISTENT: Modes = 1 << 1;
const DATA_RECURSIVE: Modes = 1 << 2;
const CHILD_ONCE: Modes = 1 << 3;
const CHILD_PERSISTENT: Modes = 1 << 4;
const IN_DATA: Modes = DATA_ONCE | DATA_PERSISTENT | DATA_RECURSIVE;
const IN_CHILD: Modes = CHILD_ONCE | CHILD_PERSISTENT;
const ALL: Modes = IN_DATA | IN_CHILD;

impl WatchKind {
    const fn modes(self) -> Modes {
        match self {
            Self::Data => DATA_ONCE,
            Self::Child => CHILD_ONCE,
            Self::Persistent => DATA_PERSISTENT | CHILD_PERSISTENT,
            // A recursive watch needs no entry in the child watch table. It gets an event for each znode, so
            // NodeChildrenChanged would be redundant.
            Self::PersistentRecursive => DATA_RECURSIVE,
        }
    }
}

impl WatcherType {
    const fn modes(self) -> Modes {
        match self {
            Self::Children => CHILD_ONCE,
            Self::Data => DATA_ONCE,
            Self::Any => ALL,
            Self::Persistent => DATA_PERSISTENT | CHILD_PERSISTENT,
            Self::PersistentRecursive => DATA_RECURSIVE,
        }
    }
}

/// The statistics that `wchs` shows. They cover only data watches.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct WatchSummary {
    /// Watchers with at least one data watch.
    pub watchers: usize,
    /// Paths that are watched.
    pub paths: usize,
    /// The number of watches. Each pair of a watcher and a path counts as one.
    pub watches: usize,
}

/// All watches of one shard.
#[derive(Clone, Debug)]
pub struct WatchTable {
    paths: Paths,
    /// One entry per watcher, at the watcher's index. Each entry records which paths that watcher watches.
    watcher_paths: Vec<WatcherPaths>,
    /// The number of data watches of each watcher, at its index.
    data_watches_of: Vec<u32>,
    /// The number of paths that have a data watch.
    data_paths: usize,
    /// How often `data_paths` has grown.
    data_paths_added: u64,
    data_watches: usize,
    child_watches: usize,
    recursive_watches: usize,
    /// Scratch list of the watchers to notify. Empty between calls.
    to_notify: Vec<u32>,
    unchecked: UncheckedWatches,
}

/// The paths that one watcher watches.
#[derive(Clone, Debug, Default)]
struct WatcherPaths {
    /// The slot of every path that the watcher watches. The list may also contain duplicates and stale slots. A slot is
    /// stale if the watcher no longer watches its path.
    slots: Words,
    /// The number of paths that the watcher watches now. Duplicates and stale entries in `slots` do not count.
    live: u32,
    /// The sum of [`path_units`] over the watched paths. The sum overflows and wraps if the paths total 128 GiB.
    path_units: u32,
}

/// The total length of a watcher's paths is counted in units of this many bytes, so that it fits in 32 bits.
const PATH_UNIT_BYTES: usize = 32;

const fn path_units(path: &str) -> u32 {
    (path.len() / PATH_UNIT_BYTES) as u32
}

/// How much a watcher's usage counters grow when it watches a set of paths.
#[derive(Clone, Copy, Default)]
struct Weight {
    paths: u32,
    path_units: u32,
}

/// The approximate memory of a watched path, without its text: the slot, the index entry and the allocator's overhead.
const PATH_OVERHEAD_BYTES: usize = 88;

/// The memory that one watch uses: 4 bytes in its path's list of watchers, and 4 bytes in its watcher's list of paths.
const WATCH_BYTES: usize = 8;

/// The approximate memory of the first watch on a path, without its text.
pub(crate) const WATCHED_BYTES: usize = PATH_OVERHEAD_BYTES + WATCH_BYTES;

/// The number of extra stale entries allowed in a watcher's list of paths. An entry becomes stale when its watch fires,
/// because firing does not update the list. A watcher that still watches `live` paths has its list cleaned up when the
/// length exceeds `2 * live + STALE_SLACK`.
const STALE_SLACK: usize = 8;

impl WatchTable {
    /// Creates an empty table. `hash_seed` should differ between servers, so that clients cannot choose paths whose
    /// hashes collide.
    pub fn new(hash_seed: u64) -> Self {
        Self {
            paths: Paths::new(hash_seed),
            watcher_paths: Vec::new(),
            data_watches_of: Vec::new(),
            data_paths: 0,
            data_paths_added: 0,
            data_watches: 0,
            child_watches: 0,
            recursive_watches: 0,
            to_notify: Vec::new(),
            unchecked: UncheckedWatches::default(),
        }
    }

    /// Returns a filter that follows this table from now on. The table must be empty, and no clone of it may be changed.
    pub(crate) fn begin_filter(&mut self) -> Arc<WatchFilter> {
        self.paths.begin_filter()
    }

    /// Whether the filter has got a new path since the last call.
    #[inline]
    pub(crate) fn take_has_grown(&mut self) -> bool {
        self.paths.take_has_grown()
    }

    /// Whether any watch covers a whole subtree.
    pub(crate) const fn has_recursive(&self) -> bool {
        self.recursive_watches > 0
    }

    /// The restored watches whose missed events wait for a login.
    pub const fn unchecked(&mut self) -> &mut UncheckedWatches {
        &mut self.unchecked
    }

    /// Sets a watch. Setting it again has no effect.
    ///
    /// # Panics
    /// If the watcher is [`Watcher::MAX`] or above. The server's connection limit is far lower.
    pub fn add(&mut self, path: &str, kind: WatchKind, watcher: Watcher) {
        assert!(watcher.0 < Watcher::MAX, "watcher {} is beyond the {} slots of a table", watcher.0, Watcher::MAX);
        let slot = self.paths.get_or_insert(path);
        let watchers = self.paths.watchers_mut(slot);
        if !watchers.has_data_watch() && kind.modes() & IN_DATA != 0 {
            self.data_paths += 1;
            self.data_paths_added += 1;
        }
        let before = watchers.add(watcher, kind.modes());
        self.count(1, before, before | kind.modes());
        if before == 0 {
            let index = watcher.0 as usize;
            if self.watcher_paths.len() <= index {
                self.watcher_paths.resize_with(index + 1, WatcherPaths::default);
                self.data_watches_of.resize(index + 1, 0);
            }
            let watched = &mut self.watcher_paths[index];
            watched.live += 1;
            watched.path_units = watched.path_units.wrapping_add(path_units(path));
            watched.slots.push(slot.0);
            self.sweep_if_stale(watcher);
        }
        self.data_watches_of[watcher.0 as usize] += u32::from(loses_data(before | kind.modes(), before));
    }

    /// Calls `notify` once for each watcher of `event` at `path`, and removes the triggered one-shot watches. Returns
    /// the number of watches visited. To fire many events, use a [`Burst`], which needs fewer visits.
    ///
    /// As in Apache, this method searches the ancestors of `path` for recursive watches only if the table has at least
    /// one recursive watch. It skips that search if `event` is `NodeChildrenChanged`.
    ///
    /// The caller checks whether the watcher may read the znode. A one-shot watch is removed even if that check fails,
    /// as in Apache's `WatchManager`.
    pub fn fire(&mut self, event: EventType, path: &str, tables: Tables, mut notify: impl FnMut(Watcher)) -> usize {
        debug_assert!(
            matches!(
                (event, tables),
                (EventType::NodeCreated | EventType::NodeDataChanged, Tables::Data)
                    | (EventType::NodeChildrenChanged, Tables::Child)
                    | (EventType::NodeDeleted, Tables::DataThenChild)
            ),
            "{event:?} does not concern {tables:?}"
        );
        if self.paths.is_empty() {
            return 0;
        }
        let (concerned, spent) = match tables {
            Tables::Data => (IN_DATA, DATA_ONCE),
            Tables::Child => (IN_CHILD, CHILD_ONCE),
            Tables::DataThenChild => (ALL, DATA_ONCE | CHILD_ONCE),
        };
        let mut to_notify = std::mem::take(&mut self.to_notify);
        let mut steps = 0;
        if let Some(place) = self.paths.find(path).filter(|place| self.paths.watchers(place.slot).may_have(concerned)) {
            let mut modes = 0;
            let words = self.paths.watchers(place.slot).words();
            steps += words.len();
            for word in words {
                modes |= word;
                if word & concerned != 0 {
                    to_notify.push(word >> MODE_BITS);
                }
            }
            if modes & spent != 0 {
                self.spend(&[place.slot], spent);
                if self.paths.watchers(place.slot).is_empty() {
                    self.paths.release(place);
                }
            }
        }
        if self.recursive_watches > 0 && tables != Tables::Child {
            let own = to_notify.len();
            for slot in self.recursive_above(path) {
                let words = self.paths.watchers(slot).words();
                steps += words.len();
                for word in words {
                    if word & DATA_RECURSIVE != 0 {
                        to_notify.push(word >> MODE_BITS);
                    }
                }
            }
            if to_notify.len() > own {
                to_notify.sort_unstable();
                to_notify.dedup();
            }
        }
        to_notify.drain(..).for_each(|watcher| notify(Watcher(watcher)));
        self.to_notify = to_notify;
        steps
    }

    /// The ancestors of `path` that may have a recursive watch, nearest first.
    fn recursive_above(&self, path: &str) -> impl Iterator<Item = PathSlot> {
        self.paths.above(path).filter(|slot| self.paths.watchers(*slot).may_have(DATA_RECURSIVE))
    }

    /// Whether an ancestor of `path` may have a recursive watch.
    #[inline]
    pub(crate) fn has_recursive_above(&self, path: &str) -> bool {
        self.has_recursive() && self.recursive_above(path).next().is_some()
    }

    /// The length of the longest path at or above `path` on which `watcher` has a persistent watch, or else 0.
    pub(crate) fn watched_len(&self, path: &str, watcher: Watcher) -> usize {
        let own = self.paths.find(path).map(|place| place.slot);
        let is_watched =
            |slot: &PathSlot| self.paths.watchers(*slot).modes(watcher) & (DATA_PERSISTENT | DATA_RECURSIVE) != 0;
        own.into_iter().chain(self.paths.above(path)).find(is_watched).map_or(0, |slot| self.paths.path(slot).len())
    }

    /// Whether the ancestors of `path` may have more than `max` recursive watches in total. An event at `path` would
    /// trigger these watches. They can far outnumber the watchers, because one watcher can have a watch on every
    /// ancestor.
    #[inline]
    pub fn has_more_above(&self, path: &str, max: usize) -> bool {
        self.recursive_watches > max
            && self.recursive_above(path).map(|slot| self.paths.watchers(slot).words().len()).sum::<usize>() > max
    }

    /// Removes a watcher's watches of type `kind` at `path`. Returns false if there were none.
    pub fn remove(&mut self, path: &str, kind: WatcherType, watcher: Watcher) -> bool {
        self.unchecked.remove(path, kind, watcher);
        self.undo_add(path, kind, watcher)
    }

    /// Like [`Self::remove`], for a watch that was just added. It skips the linear search of the unchecked watches.
    pub fn undo_add(&mut self, path: &str, kind: WatcherType, watcher: Watcher) -> bool {
        let Some(IndexEntry { slot, .. }) = self.paths.find(path) else { return false };
        let before = self.paths.watchers(slot).modes(watcher);
        let removed = before & kind.modes();
        if removed != 0 {
            self.remove_modes(slot, watcher, removed);
        }
        removed != 0
    }

    /// Whether a watcher has a watch of type `kind` at `path`.
    pub fn contains(&self, path: &str, kind: WatcherType, watcher: Watcher) -> bool {
        // For a persistent watch, the check below gives the same result as Apache's. Apache looks only among its data
        // watches, while this check accepts the data mode or the child mode. That makes no difference, because a
        // persistent watch always counts as both a data watch and a child watch.
        self.paths.find(path).is_some_and(|place| self.paths.watchers(place.slot).modes(watcher) & kind.modes() != 0)
    }

    /// Removes all watches of a closed connection, in time linear in their number.
    pub fn drop_watcher(&mut self, watcher: Watcher) {
        while !self.drop_some(watcher, usize::MAX) {}
    }

    /// Removes about `max` watches of a closed connection. A connection may have hundreds of thousands, so the caller
    /// spreads their removal over several calls. Returns true when none remain.
    pub fn drop_some(&mut self, watcher: Watcher, max: usize) -> bool {
        self.unchecked.take(watcher);
        let Some(watched) = self.watcher_paths.get_mut(watcher.0 as usize) else { return true };
        let kept = watched.slots.len().saturating_sub(max);
        let dropped: Words = watched.slots.drain(kept..).collect();
        for slot in dropped.into_iter().map(PathSlot) {
            let modes = self.paths.watchers(slot).modes(watcher);
            if modes != 0 {
                self.remove_modes(slot, watcher, modes);
            }
        }
        self.watcher_paths[watcher.0 as usize].live == 0
    }

    /// The number of watches as `mntr` reports it: data watches plus child watches. A persistent watch is both, so it
    /// counts twice.
    pub fn len(&self) -> usize {
        self.data_watches + self.child_watches
    }

    /// The approximate memory that all watches use, in bytes.
    pub fn bytes(&self) -> usize {
        self.paths.text_bytes()
            + self.paths.len() * PATH_OVERHEAD_BYTES
            + self.len() * WATCH_BYTES
            + self.unchecked.bytes()
    }

    /// Estimates the memory that one watcher's watches use. Each watched path counts in full, even if other watchers
    /// share it.
    pub fn bytes_of(&self, watcher: Watcher) -> usize {
        let watched = self.watcher_paths.get(watcher.0 as usize);
        watched
            .map_or(0, |watched| watched.path_units as usize * PATH_UNIT_BYTES + watched.live as usize * WATCHED_BYTES)
            + self.unchecked.bytes_of(watcher)
    }

    /// Whether there are no watches.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The counts for `wchs`.
    pub fn summary(&self) -> WatchSummary {
        let watchers = self.data_watches_of.iter().filter(|watches| **watches > 0).count();
        WatchSummary { watchers, paths: self.data_paths, watches: self.data_watches }
    }

    /// How often a path has got its first data watch, or lost its last.
    pub const fn data_path_changes(&self) -> u64 {
        2 * self.data_paths_added - self.data_paths as u64
    }

    /// The data watches by path, as `wchp` shows them.
    pub fn by_path(&self) -> impl Iterator<Item = (&str, Vec<Watcher>)> {
        self.paths.iter().filter_map(|(path, watchers)| {
            let watchers: Vec<Watcher> =
                watchers.words().filter(|word| word & IN_DATA != 0).map(|word| Watcher(word >> MODE_BITS)).collect();
            (!watchers.is_empty()).then_some((path, watchers))
        })
    }

    /// Visits the next few paths that have data watches, starting at position `from` (0 for the first call). Returns
    /// the position for the next call, or `None` at the end. The call stops after about `work` units of work. A path
    /// costs one unit, plus one for each of its watchers and one for every 64 bytes of its length.
    ///
    /// The table may change between calls. A watch that exists throughout is visited exactly once.
    pub fn list_some(
        &self,
        from: usize,
        mut work: usize,
        mut visit: impl FnMut(&str, &mut dyn Iterator<Item = Watcher>),
    ) -> Option<usize> {
        for (position, (path, watchers)) in (from..).zip(self.paths.slots_from(from)) {
            if work == 0 {
                return Some(position);
            }
            work = work.saturating_sub(1 + watchers.words().len() + path.len() / 64);
            let mut words = watchers.words().filter(|word| word & IN_DATA != 0).peekable();
            if words.peek().is_some() {
                visit(path, &mut words.map(|word| Watcher(word >> MODE_BITS)));
            }
        }
        None
    }

    /// The paths of the data watches, grouped by watcher, as `wchc` shows them.
    pub fn by_watcher(&self) -> impl Iterator<Item = (Watcher, Vec<&str>)> {
        self.watcher_paths.iter().zip(0..).filter_map(|(watched, index)| {
            let watcher = Watcher(index);
            let mut slots: Vec<PathSlot> = watched
                .slots
                .iter()
                .copied()
                .map(PathSlot)
                .filter(|slot| self.paths.watchers(*slot).modes(watcher) & IN_DATA != 0)
                .collect();
            slots.sort_unstable();
            slots.dedup();
            (!slots.is_empty()).then(|| (watcher, slots.into_iter().map(|slot| self.paths.path(slot)).collect()))
        })
    }

    /// Removes the one-shot watch modes in `spent` from every watcher of the paths in `slots`.
    ///
    /// All the paths must have identical watcher lists, because the function updates one list and copies it to the
    /// others. Afterwards, the caller must release each path that has no watchers left.
    fn spend(&mut self, slots: &[PathSlot], spent: Modes) {
        let [first, others @ ..] = slots else { return };
        let weight = self.weight_of(slots);
        let mut watchers = std::mem::replace(self.paths.watchers_mut(*first), Watchers::NONE);
        let had_data_watch = watchers.has_data_watch();
        match watchers.common_modes() {
            // Fast path for the usual case, in which all watches on these paths are removed.
            Some(modes) if modes & !spent == 0 => {
                self.count(slots.len() * watchers.words().len(), modes, 0);
                self.no_longer_watching(weight, watchers.words().map(|word| Watcher(word >> MODE_BITS)));
                if had_data_watch {
                    watchers
                        .words()
                        .for_each(|word| self.data_watches_of[(word >> MODE_BITS) as usize] -= weight.paths);
                }
                watchers = Watchers::NONE;
            }
            _ => watchers.remove_from_all(spent, |watcher, before| {
                self.count(slots.len(), before, before & !spent);
                if loses_data(before, before & !spent) {
                    self.data_watches_of[watcher.0 as usize] -= weight.paths;
                }
                if before & !spent == 0 {
                    self.no_longer_watching(weight, iter::once(watcher));
                }
            }),
        }
        self.data_paths -= slots.len() * usize::from(had_data_watch && !watchers.has_data_watch());
        others.iter().for_each(|slot| *self.paths.watchers_mut(*slot) = watchers.clone());
        *self.paths.watchers_mut(*first) = watchers;
    }

    fn remove_modes(&mut self, slot: PathSlot, watcher: Watcher, removed: Modes) {
        let before = self.paths.watchers(slot).modes(watcher);
        self.count(1, before, before & !removed);
        let left = self.paths.watchers_mut(slot).remove(watcher, removed);
        if loses_data(before, left) {
            self.data_watches_of[watcher.0 as usize] -= 1;
            self.data_paths -= usize::from(!self.paths.watchers(slot).has_data_watch());
        }
        if left == 0 {
            self.no_longer_watching(self.weight_of(&[slot]), iter::once(watcher));
            self.paths.release_if_unwatched(slot);
        }
    }

    #[inline]
    fn weight_of(&self, slots: &[PathSlot]) -> Weight {
        slots.iter().map(|slot| self.paths.path(*slot)).fold(Weight::default(), |sum, path| Weight {
            paths: sum.paths + 1,
            path_units: sum.path_units.wrapping_add(path_units(path)),
        })
    }

    /// Subtracts `weight` from the usage counters of each watcher. All `watchers` have stopped watching the same paths,
    /// and `weight` is the combined weight of those paths.
    #[inline]
    fn no_longer_watching(&mut self, weight: Weight, watchers: impl Iterator<Item = Watcher>) {
        let all = self.watcher_paths.as_mut_slice();
        for watcher in watchers {
            let watched = &mut all[watcher.0 as usize];
            watched.live -= weight.paths;
            watched.path_units = watched.path_units.wrapping_sub(weight.path_units);
            if watched.live == 0 {
                watched.slots = Words::new();
            }
        }
    }

    /// Removes stale entries from a watcher's list of watched paths, once there are too many. An entry becomes stale
    /// when its watch fires, because firing does not update the list. This sweep keeps the list's length proportional
    /// to the number of live watches.
    fn sweep_if_stale(&mut self, watcher: Watcher) {
        let watched = &mut self.watcher_paths[watcher.0 as usize];
        if watched.slots.len() > 2 * watched.live as usize + STALE_SLACK {
            watched.slots.sort_unstable();
            let mut last = None;
            watched.slots.retain(|&slot| {
                let is_new = last.replace(slot) != Some(slot);
                is_new && self.paths.watchers(PathSlot(slot)).modes(watcher) != 0
            });
            shrink(&mut watched.slots);
            let kept = watched.slots.len();
            assert_eq!(kept, watched.live as usize, "watcher {} lost a watch from its own list", watcher.0);
        }
    }

    /// Updates the counters when `watches` watches change their modes from `before` to `after`. As in Apache, a watch
    /// counts once for each table (data or child) that it is in.
    #[inline]
    fn count(&mut self, watches: usize, before: Modes, after: Modes) {
        let step = |count: &mut usize, bits: Modes| {
            *count = *count + watches * usize::from(after & bits != 0) - watches * usize::from(before & bits != 0);
        };
        step(&mut self.data_watches, IN_DATA);
        step(&mut self.child_watches, IN_CHILD);
        step(&mut self.recursive_watches, DATA_RECURSIVE);
    }
}

#[cfg(test)]
mod tests;
