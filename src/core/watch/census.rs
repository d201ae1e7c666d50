//! Counts watches for the web console. Each call counts the watches of only one path, so that the caller can do other
//! work between calls.

use super::slot::PathSlot;
use super::{CHILD_ONCE, DATA_ONCE, DATA_PERSISTENT, DATA_RECURSIVE, Modes, WatchTable, Watcher};

/// The number of watches of each kind on one path.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct WatchCounts {
    /// One-shot watches on data or existence.
    pub data: u64,
    /// One-shot watches on children.
    pub child: u64,
    /// Persistent watches.
    pub persistent: u64,
    /// Persistent recursive watches.
    pub recursive: u64,
}

impl WatchCounts {
    /// The total number of watches of all kinds.
    pub const fn total(&self) -> u64 {
        self.data + self.child + self.persistent + self.recursive
    }

    /// Adds the watches of `other`.
    pub const fn merge(&mut self, other: &Self) {
        self.data += other.data;
        self.child += other.child;
        self.persistent += other.persistent;
        self.recursive += other.recursive;
    }

    fn of(modes: Modes) -> Self {
        let has = |mode: Modes| u64::from(modes & mode != 0);
        Self {
            data: has(DATA_ONCE),
            child: has(CHILD_ONCE),
            persistent: has(DATA_PERSISTENT),
            recursive: has(DATA_RECURSIVE),
        }
    }
}

impl WatchTable {
    /// The number of paths that `watcher` watches.
    pub fn path_count_of(&self, watcher: Watcher) -> u32 {
        self.watcher_paths.get(watcher.0 as usize).map_or(0, |watched| watched.live)
    }

    /// Returns the path in slot `index` of the path table, and the counts of its watches. Returns `None` if `index` is
    /// past the last slot. For an unused slot, the path is empty and all counts are zero.
    pub fn census(&self, index: u32) -> Option<(&str, WatchCounts)> {
        let slot = PathSlot(index);
        let path = self.paths.get(slot)?;
        let mut counts = WatchCounts::default();
        self.paths.watchers(slot).words().for_each(|word| counts.merge(&WatchCounts::of(word)));
        Some((path, counts))
    }

    /// Like [`WatchTable::census`], but counts only the watches of `watcher`. Here `index` is a position in that
    /// watcher's own list of slots. The list can contain duplicates, so several indexes may return the same path.
    pub fn census_of(&self, watcher: Watcher, index: u32) -> Option<(&str, WatchCounts)> {
        let slot = PathSlot(*self.watcher_paths.get(watcher.0 as usize)?.slots.as_slice().get(index as usize)?);
        Some((self.paths.get(slot).unwrap_or_default(), WatchCounts::of(self.paths.watchers(slot).modes(watcher))))
    }
}
