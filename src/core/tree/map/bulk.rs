//! Builds a map from all its entries at once, without lookups or copies. This is used when a tree is loaded.
//!
//! Inserting a million entries one by one would descend the trie a million times through uncached nodes, and would copy
//! each bucket as it grows. Instead, this module allocates the leaves contiguously as entries arrive, and then sorts
//! them in trie order ([`rank`]). Each bucket and branch is built once, at its final size, from a slice of the sorted
//! array.
//!
//! Each [`Leaves`] allocates from its own heap, so any number of threads can collect entries independently. When a map
//! is finished, its nodes are handed over to the heap that will be used to edit it. The finished map does not depend on
//! the order in which the entries were added.

use std::marker::PhantomData;

use super::node::{Node, Slot, rank};
use super::{Entry, Heap, Map};

/// Entries collected for building one or more maps.
pub(crate) struct Leaves<E: Entry> {
    heap: Heap,
    /// The leaves collected so far. The `u64` is the rank of the leaf's hash: sorting by rank puts the leaves in trie
    /// order. The `Slot` points to the leaf.
    leaves: Vec<(u64, Slot)>,
    entries: PhantomData<E>,
}

// SAFETY: `Leaves` owns its leaves, just as a Vec owns its elements, and the entries in the leaves are Send.
unsafe impl<E: Entry> Send for Leaves<E> {}
// SAFETY: a shared reference exposes only the length and the seed.
unsafe impl<E: Entry> Sync for Leaves<E> {}

impl<E: Entry> Leaves<E> {
    /// Creates an empty collection of leaves, from which maps can be built. [`Leaves::finish`] later moves those maps
    /// to a destination heap, whose hash seed must be `heap_seed`. Do not freeze a version of that heap
    /// (`Heap::freeze`) until all the maps have moved there.
    pub(crate) fn new(heap_seed: u64) -> Self {
        Self { heap: Heap::new(heap_seed), leaves: Vec::new(), entries: PhantomData }
    }

    /// The seed that was passed to `new`.
    pub(crate) fn heap_seed(&self) -> u64 {
        self.heap.seed()
    }

    /// The number of entries added.
    pub(crate) fn len(&self) -> usize {
        self.leaves.len()
    }

    /// Whether no entry has been added.
    pub(crate) fn is_empty(&self) -> bool {
        self.leaves.is_empty()
    }

    /// Reserves capacity for this many more entries.
    pub(crate) fn reserve(&mut self, entries: usize) {
        self.leaves.reserve(entries);
    }

    /// Appends an entry.
    pub(crate) fn push(&mut self, entry: E) {
        let hash = E::hash(entry.key(), self.heap.seed());
        let leaf = self.heap.new_leaf(entry, hash);
        self.leaves.push((rank(hash), leaf));
    }

    /// Appends all entries of `other`.
    ///
    /// # Panics
    /// If the seeds differ.
    pub(crate) fn append(&mut self, mut other: Self) {
        self.heap.absorb(std::mem::replace(&mut other.heap, Heap::new(self.heap.seed())));
        self.leaves.append(&mut other.leaves);
    }

    /// Builds one map of all entries and moves its nodes to `heap`.
    ///
    /// # Errors
    /// If two entries have the same key. The error holds a copy of one of these entries.
    ///
    /// # Panics
    /// If `heap` has a different seed, or if `Heap::freeze` has already been called on it.
    pub(crate) fn into_map(mut self, heap: &mut Heap) -> Result<Map<E>, Box<E>> {
        self.leaves.sort_unstable_by_key(|&(rank, _)| rank);
        for equal in self.leaves.chunk_by(|(one, _), (other, _)| one == other) {
            for (index, &(_, slot)) in equal.iter().enumerate().skip(1) {
                // SAFETY: `self` owns these leaves of `E` and keeps them alive until a map takes them.
                let entry = unsafe { &slot.as_leaf::<E>().as_ref().entry };
                // SAFETY: `self` also owns the earlier leaves and keeps them alive.
                let mut before = equal[..index].iter().map(|(_, slot)| unsafe { &slot.as_leaf::<E>().as_ref().entry });
                if before.any(|other| other.matches(entry.key())) {
                    return Err(Box::new(entry.copy_on_write()));
                }
            }
        }
        let leaves = std::mem::take(&mut self.leaves);
        let root = self.heap.build(&leaves, 0);
        heap.absorb(std::mem::replace(&mut self.heap, Heap::new(heap.seed())));
        Ok(Map { root, len: leaves.len(), entries: PhantomData })
    }

    /// Builds a map from the entries that were added since the last call. They must have distinct keys.
    ///
    /// Call [`Leaves::finish`] before using the map. That call moves the map's nodes to the heap that is used for later
    /// edits.
    pub(crate) fn take_map(&mut self) -> Map<E> {
        self.leaves.sort_unstable_by_key(|&(rank, _)| rank);
        let map = Map { root: self.heap.build(&self.leaves, 0), len: self.leaves.len(), entries: PhantomData };
        self.leaves.clear();
        map
    }

    /// Gives `heap` ownership of the nodes of all maps that `take_map` has built. All later edits of these maps must
    /// use `heap`. Entries that were not put into any map are dropped.
    ///
    /// # Panics
    /// If `heap` has a different seed, or if `Heap::freeze` has already been called on it.
    pub(crate) fn finish(mut self, heap: &mut Heap) {
        self.drop_leaves();
        heap.absorb(std::mem::replace(&mut self.heap, Heap::new(heap.seed())));
    }

    fn drop_leaves(&mut self) {
        for (_, slot) in self.leaves.drain(..) {
            // SAFETY: `self` owns this live leaf of type `E`. The leaf is not in any map and has not been retired yet.
            unsafe { self.heap.retire(Node::leaf(slot.as_leaf::<E>())) };
        }
    }
}

impl<E: Entry> Drop for Leaves<E> {
    fn drop(&mut self) {
        self.drop_leaves();
    }
}
