//! Caches the results of prefix comparisons between long watched paths, so that watch events need not repeat them.
//!
//! An event must find the watched ancestors of its path. The lookup uses hashes, but equal hashes do not prove that two
//! paths are equal. So each ancestor that the lookup finds must also be compared byte by byte. A path of 16 KB can have
//! 8,000 ancestors. If all are watched, these comparisons read 64 MB per event.
//!
//! To avoid most comparisons, each long watched path remembers the last watched path that was found to be its prefix.
//! For example, an event on `/a/b/c` checks the nearest ancestor first, and confirms `/a/b` byte by byte. Suppose that
//! `/a/b` remembers its prefix `/a` from an earlier event. Then `/a` must also be a prefix of `/a/b/c`, and needs no
//! comparison.

use std::cell::Cell;
use std::collections::HashMap;

use foldhash::fast::FixedState;

use super::slot::PathSlot;

/// The prefix cache of a watch table. Each long watched path remembers one prefix: the watched ancestor that was most
/// recently confirmed by a comparison.
#[derive(Clone, Debug)]
pub(super) struct Prefixes {
    by_slot: HashMap<PathSlot, LongPath, FixedState>,
    last_id: u64,
}

#[derive(Clone, Debug)]
struct LongPath {
    /// Identifies the path. Unlike a slot, an id is never reused for another path.
    id: u64,
    /// The id of a shorter watched path that is known to be a prefix of this path.
    prefix: Cell<Option<u64>>,
}

impl Prefixes {
    pub(super) const fn new(hash_seed: u64) -> Self {
        Self { by_slot: HashMap::with_hasher(FixedState::with_seed(hash_seed)), last_id: 0 }
    }

    /// Registers the long path that was just stored in `slot`.
    pub(super) fn add(&mut self, slot: PathSlot) {
        self.last_id += 1;
        self.by_slot.insert(slot, LongPath { id: self.last_id, prefix: Cell::new(None) });
    }

    /// Forgets the long path in `slot`, so that the slot can be reused.
    pub(super) fn remove(&mut self, slot: PathSlot) {
        self.by_slot.remove(&slot);
    }

    /// Returns whether the path in slot `shorter` is a prefix of the path in slot `longer`. The cache stores one known
    /// prefix for each path. On a cache miss, this function calls `compare` and caches a positive result.
    ///
    /// # Panics
    /// If one of the paths was not [added](Self::add).
    pub(super) fn is_prefix(&self, shorter: PathSlot, longer: PathSlot, compare: impl FnOnce() -> bool) -> bool {
        let long_path = |slot| self.by_slot.get(&slot).expect("every long watched path has an id");
        let (id, known) = (Some(long_path(shorter).id), &long_path(longer).prefix);
        if known.get() != id && compare() {
            known.set(id);
        }
        known.get() == id
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_is_compared_once_and_a_reused_slot_again() {
        let (shorter, longer) = (PathSlot(0), PathSlot(1));
        let mut prefixes = Prefixes::new(0);
        prefixes.add(shorter);
        prefixes.add(longer);
        for reused in [shorter, longer] {
            assert!(prefixes.is_prefix(shorter, longer, || true));
            assert!(prefixes.is_prefix(shorter, longer, || panic!("the paths are compared again")));
            prefixes.remove(reused);
            prefixes.add(reused);
            assert!(!prefixes.is_prefix(shorter, longer, || false));
        }
    }
}
