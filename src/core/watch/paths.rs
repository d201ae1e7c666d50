//! A hash table of watched paths. Each path is stored once, in a slot with its watchers.
//!
//! The slots are stored in one vector and are reused. A separate index maps a path's hash to its slot. Each index entry
//! also stores the hash, so the index can grow without reading the paths.

use std::hash::BuildHasher;
use std::sync::Arc;

use foldhash::fast::FixedState;
use hashbrown::HashTable;

use super::filter::WatchFilter;
use super::keys::{BLOCK, parent, upper_half};
use super::prefixes::Prefixes;
use super::slot::PathSlot;
use super::watchers::Watchers;

#[derive(Clone, Debug)]
struct Entry {
    path: Box<str>,
    watchers: Watchers,
}

/// An entry of the index.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct IndexEntry {
    pub(super) slot: PathSlot,
    /// The hash of the slot's path.
    hash: u32,
}

#[derive(Clone, Debug)]
pub(super) struct Paths {
    hash_seed: u64,
    hasher: FixedState,
    entries: Vec<Entry>,
    reusable: Vec<PathSlot>,
    /// The total length of the paths.
    text_bytes: usize,
    /// The hash table for finding a path in `entries`.
    index: HashTable<IndexEntry>,
    /// A cache that avoids comparing the same long paths repeatedly. It covers only paths that are longer than a
    /// [`BLOCK`]. For each such path, the cache remembers one watched prefix: the one that was found most recently.
    prefixes: Prefixes,
    filter: Option<Arc<WatchFilter>>,
    /// Whether a path was added since the last [`Self::take_has_grown`].
    has_grown: bool,
}

impl Paths {
    pub(super) const fn new(hash_seed: u64) -> Self {
        Self {
            hash_seed,
            hasher: FixedState::with_seed(hash_seed),
            entries: Vec::new(),
            reusable: Vec::new(),
            text_bytes: 0,
            index: HashTable::new(),
            prefixes: Prefixes::new(hash_seed),
            filter: None,
            has_grown: false,
        }
    }

    pub(super) fn begin_filter(&mut self) -> Arc<WatchFilter> {
        assert!(self.is_empty(), "a filter must see every path");
        self.filter.insert(Arc::new(WatchFilter::new(self.hash_seed))).clone()
    }

    #[inline]
    pub(super) fn take_has_grown(&mut self) -> bool {
        std::mem::take(&mut self.has_grown)
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len() - self.reusable.len()
    }

    pub(super) const fn text_bytes(&self) -> usize {
        self.text_bytes
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    #[inline]
    fn hash(&self, path: &str) -> u32 {
        if path.len() <= BLOCK { upper_half(self.hasher.hash_one(path)) } else { self.hash_long(path) }
    }

    #[cold]
    fn hash_long(&self, path: &str) -> u32 {
        self.hash_prefix(&self.states(path), path)
    }

    /// Returns the hash of `prefix`, reusing the work of hashing a full path. `prefix` must be that full path or one of
    /// its ancestors.
    ///
    /// A long path is hashed block by block. `states` must hold the intermediate hashes of the full path, as returned
    /// by [states](Self::states). This function then needs to hash only the last block of `prefix`.
    fn hash_prefix(&self, states: &[u64], prefix: &str) -> u32 {
        let hash = match prefix.len().saturating_sub(1) / BLOCK {
            0 => self.hasher.hash_one(prefix),
            blocks => self.hasher.hash_one((states[blocks - 1], &prefix.as_bytes()[blocks * BLOCK..])),
        };
        upper_half(hash)
    }

    /// Hashes `path` block by block, and returns the intermediate hashes. Element `i` is the hash of blocks 0 to `i`.
    /// The last block is left out, so a path that fits into one block yields an empty result.
    fn states(&self, path: &str) -> Vec<u64> {
        let blocks = path.len().saturating_sub(1) / BLOCK;
        let mut state = 0;
        path.as_bytes()
            .as_chunks::<BLOCK>()
            .0
            .iter()
            .take(blocks)
            .map(|block| {
                state = self.hasher.hash_one((state, block));
                state
            })
            .collect()
    }

    /// The watched ancestors of `path`, nearest first.
    ///
    /// A path of n bytes can have n / 2 ancestors. Hashing or comparing each ancestor from its first byte would
    /// therefore take quadratic time. To avoid repeated hashing, this function hashes `path` once, in blocks, and
    /// reuses the intermediate hashes for all ancestors. To avoid repeated comparisons, it caches their results in
    /// [`Prefixes`].
    pub(super) fn above(&self, path: &str) -> impl Iterator<Item = PathSlot> {
        let states = self.states(path);
        let mut previous = None;
        std::iter::successors(parent(path), |&above| parent(above)).filter_map(move |ancestor| {
            let is_match = |slot| self.is_ancestor(slot, ancestor, previous);
            previous = Some(self.probe(self.hash_prefix(&states, ancestor), is_match)?.slot);
            previous
        })
    }

    /// Whether the path stored in `slot` equals `ancestor`.
    ///
    /// `previous` is the slot of the last watched ancestor that `above` found, if any. It often lets this function
    /// avoid comparing bytes.
    ///
    /// The shortcut works because `ancestor` is always a prefix of the path in `previous`. The prefix cache may already
    /// know that the path in `slot` is a prefix of the path in `previous` too. Two prefixes of one path are equal if
    /// they have the same length, so comparing the lengths is then enough.
    #[inline]
    fn is_ancestor(&self, slot: PathSlot, ancestor: &str, previous: Option<PathSlot>) -> bool {
        let stored = self.path(slot);
        match previous {
            Some(longer) if stored.len() > BLOCK && stored.len() == ancestor.len() => {
                self.prefixes.is_prefix(slot, longer, || stored == ancestor)
            }
            _ => stored == ancestor,
        }
    }

    /// The index entry of `path`, if it is watched.
    pub(super) fn find(&self, path: &str) -> Option<IndexEntry> {
        if self.index.is_empty() { None } else { self.find_hashed(path, self.hash(path)) }
    }

    fn find_hashed(&self, path: &str, hash: u32) -> Option<IndexEntry> {
        self.probe(hash, |slot| self.path(slot) == path)
    }

    /// Returns the first index entry that has this hash and for which `is_match(slot)` is true.
    #[inline]
    fn probe(&self, hash: u32, is_match: impl Fn(PathSlot) -> bool) -> Option<IndexEntry> {
        self.index.find(widen(hash), |place| place.hash == hash && is_match(place.slot)).copied()
    }

    /// Returns the slot of `path`, creating it if needed. The caller must then add a watcher.
    pub(super) fn get_or_insert(&mut self, path: &str) -> PathSlot {
        let hash = self.hash(path);
        if let Some(place) = self.find_hashed(path, hash) {
            return place.slot;
        }
        self.text_bytes += path.len();
        let entry = Entry { path: path.into(), watchers: Watchers::NONE };
        let slot = match self.reusable.pop() {
            Some(slot) => {
                self.entries[slot.0 as usize] = entry;
                slot
            }
            None => {
                let slot = u32::try_from(self.entries.len()).map(PathSlot);
                self.entries.push(entry);
                slot.expect("a shard runs out of memory long before it has 2^32 watched paths")
            }
        };
        self.index.insert_unique(widen(hash), IndexEntry { slot, hash }, |place| widen(place.hash));
        self.filter.iter().for_each(|filter| filter.count(hash, 1));
        self.has_grown = true;
        if path.len() > BLOCK {
            self.prefixes.add(slot);
        }
        slot
    }

    pub(super) fn path(&self, slot: PathSlot) -> &str {
        &self.entries[slot.0 as usize].path
    }

    /// Like `path`, for a slot that may not exist.
    pub(super) fn get(&self, slot: PathSlot) -> Option<&str> {
        self.entries.get(slot.0 as usize).map(|entry| &*entry.path)
    }

    /// Returns the watchers of a slot, or an empty set if the slot no longer exists. The table frees all slots when its
    /// last path is removed. A watcher's list of slots is not updated then, so a caller may still pass a freed slot.
    #[inline]
    pub(super) fn watchers(&self, slot: PathSlot) -> &Watchers {
        const NOBODY: &Watchers = &Watchers::NONE;
        self.entries.get(slot.0 as usize).map_or(NOBODY, |entry| &entry.watchers)
    }

    pub(super) fn watchers_mut(&mut self, slot: PathSlot) -> &mut Watchers {
        &mut self.entries[slot.0 as usize].watchers
    }

    /// All watched paths.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, &Watchers)> {
        self.entries.iter().filter(|entry| !entry.watchers.is_empty()).map(|entry| (&*entry.path, &entry.watchers))
    }

    /// Iterates over the slots from index `position` to the end, including the free slots. A path stays in the same
    /// slot while it is watched, so the caller can resume an iteration later.
    pub(super) fn slots_from(&self, position: usize) -> impl Iterator<Item = (&str, &Watchers)> {
        self.entries.get(position..).unwrap_or_default().iter().map(|entry| (&*entry.path, &entry.watchers))
    }

    /// Removes the path that is stored in `slot`, unless that path still has watchers.
    pub(super) fn release_if_unwatched(&mut self, slot: PathSlot) {
        if self.watchers(slot).is_empty() {
            self.release(IndexEntry { slot, hash: self.hash(self.path(slot)) });
        }
    }

    /// Removes a path that has no watchers.
    pub(super) fn release(&mut self, place: IndexEntry) {
        self.index
            .find_entry(widen(place.hash), |indexed| *indexed == place)
            .expect("a watched path is in the index")
            .remove();
        self.filter.iter().for_each(|filter| filter.count(place.hash, -1));
        let slot = place.slot;
        let bytes = std::mem::take(&mut self.entries[slot.0 as usize].path).len();
        self.text_bytes -= bytes;
        if bytes > BLOCK {
            self.prefixes.remove(slot);
        }
        self.reusable.push(slot);
        if self.is_empty() {
            // The last watch is gone, so release all memory.
            *self = Self { filter: self.filter.take(), ..Self::new(self.hash_seed) };
        } else if self.len() * 8 < self.index.capacity() {
            self.index.shrink_to(self.len() * 2, |place| widen(place.hash));
        }
    }
}

/// The index uses both the lowest and the highest bits of a hash.
const fn widen(hash: u32) -> u64 {
    (hash as u64) << 32 | hash as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `Paths::above` must not confuse the path in a reused slot with the slot's previous path. The test adds and
    /// removes long paths under `/aaa...` and `/bbb...` at random. Freed slots are therefore reused for different paths
    /// of the same length.
    #[test]
    fn long_ancestors_are_found_while_watches_come_and_go() {
        let levels =
            |name: &str| (1..=8).map(|depth| format!("/{}", name.repeat(100)).repeat(depth)).collect::<Vec<_>>();
        let all = [levels("a"), levels("b")].concat();
        let mut paths = Paths::new(7);
        paths.get_or_insert("/other");
        for step in 0..500_u32 {
            let changed = &all[FixedState::with_seed(7).hash_one(step) as usize % all.len()];
            match paths.find(changed) {
                Some(place) => paths.release(place),
                None => _ = paths.get_or_insert(changed),
            }
            for path in &all {
                let found: Vec<_> = paths.above(path).map(|slot| paths.path(slot)).collect();
                let ancestors = std::iter::successors(parent(path), |&above| parent(above));
                assert_eq!(found, ancestors.filter(|above| paths.find(above).is_some()).collect::<Vec<_>>());
            }
        }
    }

    /// Simulates hash collisions. The method `above` calls `is_ancestor` only for a slot whose hash matches. This test
    /// calls `is_ancestor` directly with the slot of a different path, as `above` would after a collision.
    #[test]
    fn a_path_with_the_same_hash_is_no_ancestor() {
        let [short, middle, long, foreign] = ["/a".repeat(200), "/a".repeat(300), "/a".repeat(400), "/b".repeat(200)];
        let mut paths = Paths::new(7);
        let [short_slot, long_slot, foreign_slot] = [&short, &long, &foreign].map(|path| paths.get_or_insert(path));
        assert!(paths.is_ancestor(short_slot, &short, Some(long_slot)));
        assert!(!paths.is_ancestor(foreign_slot, &short, Some(long_slot)));
        assert!(!paths.is_ancestor(short_slot, &middle, Some(long_slot)), "a known prefix of another length");
    }
}
