//! Batched prefetching for upcoming lookups.
//!
//! In a tree larger than the CPU caches, nearly every step of a lookup is a cache miss of about 100 ns. A lookup reads
//! the branches, the bucket, the entry, the path and the data, and each read depends on the previous one. Different
//! lookups are independent, though. This module advances several lookups together, one level at a time, so that their
//! cache misses overlap. The real lookups that follow then hit the cache.

use super::fanout::FANOUT;
use super::node::{Child, Leaf, Slot, digit, tag};
use super::{Entry, Map};

/// The number of lookups prefetched together: about as many loads as a CPU can have in flight.
pub const AHEAD_MAX: usize = 16;

impl<E: Entry> Map<E> {
    /// Prefetches the nodes that a lookup or an edit will read for the keys with these hashes ([`Entry::hash`]). Also
    /// prefetches the data that the entries point to ([`Entry::prefetch`]). Only the first [`AHEAD_MAX`] hashes are used.
    /// The call has no effect other than making the later lookups faster.
    pub(crate) fn prefetch(&self, hashes: &[u64]) {
        let hashes = &hashes[..hashes.len().min(AHEAD_MAX)];
        let mut slots = [self.root; AHEAD_MAX];
        let mut shift = 0;
        let mut has_branches = true;
        while has_branches {
            has_branches = false;
            for (slot, hash) in slots.iter_mut().zip(hashes) {
                let Some(branch) = slot.as_branch() else { continue };
                // SAFETY: the branch is reachable from this map's root, so it stays alive and unchanged while the map
                // is borrowed.
                *slot = unsafe { branch.as_ref() }.slots[digit(hash >> shift, 0)];
                has_branches |= slot.as_branch().is_some();
                // The few children of the root are in the cache.
                if shift > 0 {
                    slot.prefetch::<E>();
                }
            }
            shift += FANOUT.trailing_zeros();
        }
        for (slot, hash) in slots.iter_mut().zip(hashes) {
            let Child::Bucket(bucket) = slot.child() else { continue };
            // SAFETY: as above, for a bucket.
            let leaves = unsafe { bucket.slots() };
            if let Some(leaf) = leaves.iter().find(|leaf| leaf.extra() == tag(*hash)) {
                *slot = *leaf;
                slot.prefetch::<E>();
            }
        }
        for (slot, hash) in slots.iter().zip(hashes) {
            if let Child::Leaf(leaf) = slot.child()
                && slot.extra() == tag(*hash)
            {
                // SAFETY: the leaf is reachable from this map's root, so it is alive and constant while the map is
                // borrowed. Every leaf in this map is a `Leaf<E>`.
                unsafe { leaf.cast::<Leaf<E>>().as_ref() }.entry.prefetch();
            }
        }
    }
}

/// Prefetches these leaves and the data that their entries point to.
///
/// # Safety
/// Each slot holds a live leaf of `E`.
pub(super) unsafe fn prefetch_leaves<E: Entry>(slots: &[Slot]) {
    slots.iter().for_each(|slot| slot.prefetch::<E>());
    // SAFETY: by this function's contract.
    slots.iter().for_each(|slot| unsafe { slot.as_leaf::<E>().as_ref() }.entry.prefetch());
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::super::{Heap, hash_bytes};
    use super::*;

    #[derive(Clone)]
    struct Touched {
        key: u64,
        times: Arc<AtomicUsize>,
    }

    impl Entry for Touched {
        type Key = u64;

        fn key(&self) -> &u64 {
            &self.key
        }

        fn hash(key: &u64, seed: u64) -> u64 {
            hash_bytes(seed, &key.to_be_bytes())
        }

        fn matches(&self, key: &u64) -> bool {
            self.key == *key
        }

        fn prefetch(&self) {
            self.times.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn look_ahead_touches_only_the_requested_entries_once_each() {
        const SEED: u64 = 7;
        // This test also runs under Miri, which would take hours for a map of 1000 entries.
        let longest = if cfg!(miri) { 60 } else { 1000 };
        for len in [0_u64, 1, 2, 15, 16, 40, longest] {
            let mut heap = Heap::new(SEED);
            let mut map = Map::new();
            let times: Vec<_> = (0..len).map(|_| Arc::new(AtomicUsize::new(0))).collect();
            for (key, times) in (0..).zip(&times) {
                map.insert(&mut heap, Touched { key, times: Arc::clone(times) });
            }
            // A bucket that splits prefetches its entries too.
            times.iter().for_each(|times| times.store(0, Ordering::Relaxed));
            // The list of keys includes some that are not in the map. It is also longer than `AHEAD_MAX`, the most that
            // one call prefetches.
            for first in 0..len + 3 {
                let keys: Vec<u64> = (first..).step_by(3).take(AHEAD_MAX + 4).collect();
                let hashes: Vec<u64> = keys.iter().map(|key| Touched::hash(key, SEED)).collect();
                map.prefetch(&hashes);
                for (key, times) in (0..).zip(&times) {
                    let is_wanted = keys[..AHEAD_MAX].contains(&key);
                    assert_eq!(
                        times.swap(0, Ordering::Relaxed),
                        usize::from(is_wanted),
                        "{key} of {len}, from {first}"
                    );
                }
            }
            map.prefetch(&[]);
            map.clear(&mut heap);
        }
    }
}
