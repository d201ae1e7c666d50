//! Batched prefetching for upcoming lookups.
//!
//! In a tree larger than the CPU caches, nearly every step of a lookup is a cache miss of about 100 ns. A lookup reads
//! the branches, the bucket, the entry, the path and the data, and each read depends on the previous one. Different
//! lookups are independent, though. This module advances several lookups together, one level at a time, so that their
//! cache misses overlap. The real lookups that follow then hit the cache.

use std::hint::black_box;

use super::fanout::FANOUT;
use super::node::{Child, Leaf, Slot, digit, tag};
use super::{Entry, Map};

/// The number of lookups prefetched together: about as many loads as a CPU can have in flight.
pub const AHEAD_MAX: usize = 16;

impl<E: Entry> Map<E> {
    /// Prefetches the nodes that [`Map::get`] will read for the keys with these hashes ([`Entry::hash`]). Also
    /// prefetches the data that the entries point to ([`Entry::touch`]). Only the first [`AHEAD_MAX`] hashes are used.
    /// The call has no effect other than making the later lookups faster.
    pub fn prefetch(&self, hashes: &[u64]) {
        let hashes = &hashes[..hashes.len().min(AHEAD_MAX)];
        let mut slots = [(Slot::EMPTY, 0); AHEAD_MAX];
        let slots = &mut slots[..hashes.len()];
        for (place, hash) in slots.iter_mut().zip(hashes) {
            *place = (self.root, *hash);
        }
        let mut is_through = false;
        while !is_through {
            is_through = true;
            for (slot, digits) in &mut *slots {
                if let Child::Branch(branch) = slot.child() {
                    // SAFETY: the branch is reachable from this map's root, so it stays alive and unchanged while the
                    // map is borrowed.
                    *slot = unsafe { branch.as_ref() }.slots[digit(*digits, 0)];
                    *digits >>= FANOUT.trailing_zeros();
                    is_through = false;
                }
            }
        }
        // Read the length of every bucket first, to load the buckets into the cache. These cache misses overlap in
        // time. Without this pass, each search below would stall on its own miss.
        let mut seen = 0;
        for (slot, _) in &*slots {
            if let Child::Bucket(bucket) = slot.child() {
                // SAFETY: the bucket is reachable from this map's root, so it stays alive while the map is borrowed.
                seen ^= unsafe { bucket.len() };
            }
        }
        for ((slot, _), hash) in slots.iter_mut().zip(hashes) {
            if let Child::Bucket(bucket) = slot.child() {
                // SAFETY: the bucket is reachable from this map's root, so it stays alive and unchanged while the map
                // is borrowed.
                let leaves = unsafe { bucket.slots() };
                *slot = leaves.iter().find(|leaf| leaf.extra() == tag(*hash)).copied().unwrap_or(Slot::EMPTY);
            }
        }
        for ((slot, _), hash) in slots.iter().zip(hashes) {
            if let Child::Leaf(leaf) = slot.child()
                && slot.extra() == tag(*hash)
            {
                // SAFETY: the leaf is reachable from this map's root, so it is alive and constant while the map is
                // borrowed. Every leaf in this map is a `Leaf<E>`.
                seen ^= unsafe { &(*leaf.cast::<Leaf<E>>().as_ptr()).entry }.touch();
            }
        }
        // Use `seen`, or the compiler would remove the reads that do the prefetching.
        black_box(seen);
    }
}

/// Prefetches these leaves and the data that their entries point to.
///
/// # Safety
/// Each slot holds a live leaf of `E`.
pub(super) unsafe fn prefetch_leaves<E: Entry>(slots: &[Slot]) {
    // SAFETY: by this function's contract.
    let leaves = || slots.iter().map(|slot| unsafe { slot.as_leaf::<E>().as_ref() });
    black_box(leaves().fold(0, |seen, leaf| seen ^ leaf.version));
    black_box(leaves().fold(0, |seen, leaf| seen ^ leaf.entry.touch()));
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
            hash_bytes(seed, &key.to_le_bytes())
        }

        fn matches(&self, key: &u64) -> bool {
            self.key == *key
        }

        fn touch(&self) -> usize {
            self.times.fetch_add(1, Ordering::Relaxed)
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
