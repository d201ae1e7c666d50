//! Remembers which long watched paths are prefixes of each other, so that an event does not compare them again.
//!
//! An event must find the watched ancestors of its path. The lookup uses hashes, but equal hashes do not prove that two
//! paths are equal. So each ancestor that the lookup finds must also be compared byte by byte. If all ancestors of a
//! path of 16 KB are watched, these comparisons read 64 MB per event.
//!
//! The search starts at the nearest ancestor. Suppose that an event on `/a/b/c` has confirmed the watched path `/a/b`
//! as an ancestor. If `/a` is already known to be a prefix of `/a/b`, it is also a prefix of `/a/b/c`, and needs no
//! comparison. So each long watched path remembers the last prefix that was found for it, for use by later events.

use std::cell::Cell;
use std::collections::HashMap;

use foldhash::fast::FixedState;

use super::slot::PathSlot;

/// A cache with one entry for each long path in a watch table. The entry names the watched path that was most recently
/// found to be a prefix of the long path.
#[derive(Clone, Debug)]
pub(super) struct Prefixes {
    by_slot: HashMap<PathSlot, LongPath, FixedState>,
    last_id: u64,
}

#[derive(Clone, Debug)]
struct LongPath {
    /// Identifies the path. Unlike a slot, an id is never reused for another path.
    id: u64,
    /// The id of a path that is a prefix of this one.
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

    /// Whether the path in slot `shorter` is a prefix of the path in slot `longer`. Each path caches the last prefix
    /// that was found for it. On a cache hit, this returns true at once. Otherwise it calls `compare` for the answer,
    /// and caches `shorter` if it is a prefix.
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
