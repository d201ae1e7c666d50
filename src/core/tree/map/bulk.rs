//! Builds maps from all their entries at once, without lookups or copies. This is used when a tree is loaded.
//!
//! Inserting a million entries one by one would descend the trie a million times through uncached nodes, and would copy
//! each bucket as it grows. Instead, each entry gets its leaf and its hash as it arrives, while it is in the cache. The
//! leaves are then sorted in trie order ([`rank`]), and each bucket and branch is built once, at its final size.
//!
//! Any number of threads can do that, each with its own [`Builder`]. The finished map does not depend on the order in
//! which the entries have arrived.

use std::marker::PhantomData;
use std::mem::ManuallyDrop;

use super::fanout::FANOUT;
use super::heap::FIRST_VERSION;
use super::node::{BUCKET_SPLIT, Leaf, Node, Slot, digit_of_rank, rank, tag};
use super::{Entry, Heap, Map};

/// The number of [`Subtrie`]s of a map.
pub(crate) const SUBTRIES: usize = FANOUT;

/// A key's position in the order of the trie. Different keys can have the same one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank(u64);

impl Rank {
    pub(crate) fn of<E: Entry>(key: &E::Key, seed: u64) -> Self {
        Self(rank(E::hash(key, seed)))
    }

    /// The index of the [`Subtrie`] that has the key.
    pub(crate) fn subtrie(self) -> usize {
        digit_of_rank(self.0, 0)
    }
}

/// An entry that has its leaf, but is in no map yet.
pub(crate) struct Loose<E: Entry> {
    rank: Rank,
    /// Points to a leaf of `E`, which this value owns.
    slot: Slot,
    entry: PhantomData<E>,
}

// SAFETY: it owns its leaf, like a `Box`, and an entry is `Send`.
unsafe impl<E: Entry> Send for Loose<E> {}

impl<E: Entry> Loose<E> {
    pub(crate) fn new(entry: E, seed: u64) -> Self {
        let hash = E::hash(entry.key(), seed);
        let slot = Slot::leaf(Leaf::allocate(FIRST_VERSION, entry), tag(hash));
        Self { rank: Rank(rank(hash)), slot, entry: PhantomData }
    }

    pub(crate) const fn rank(&self) -> Rank {
        self.rank
    }

    pub(crate) fn entry(&self) -> &E {
        // SAFETY: `self` owns this leaf of `E`, and nothing changes it while `self` is borrowed.
        unsafe { &self.slot.as_leaf::<E>().as_ref().entry }
    }

    fn node(&self) -> Node {
        // SAFETY: the slot points to a leaf of `E`.
        Node::leaf(unsafe { self.slot.as_leaf::<E>() })
    }
}

impl<E: Entry> Drop for Loose<E> {
    fn drop(&mut self) {
        // SAFETY: `self` owns the leaf, which is in no map.
        unsafe { self.node().free() };
    }
}

/// The entries below one child of a map's root. [`Map::join`] makes them usable.
pub(crate) struct Subtrie<E: Entry>(Map<E>);

/// Builds one map or subtrie after the other. Call [`Builder::finish`] before editing or clearing them.
pub(crate) struct Builder<E: Entry> {
    heap: Heap,
    /// The ranks and the leaves of the next map.
    leaves: Vec<(u64, Slot)>,
    entries: PhantomData<E>,
}

// SAFETY: it owns its leaves, just as a Vec owns its elements, and the entries in the leaves are `Send`.
unsafe impl<E: Entry> Send for Builder<E> {}

impl<E: Entry> Builder<E> {
    pub(crate) fn new(seed: u64) -> Self {
        Self { heap: Heap::new(seed), leaves: Vec::new(), entries: PhantomData }
    }

    /// Adds an entry with this builder's seed. The entries of a map must come in the order of their ranks.
    pub(crate) fn push(&mut self, loose: Loose<E>) {
        let loose = ManuallyDrop::new(loose);
        assert!(self.leaves.last().is_none_or(|&(last, _)| last <= loose.rank.0), "the entries are not sorted");
        self.heap.count_new(loose.node());
        self.leaves.push((loose.rank.0, loose.slot));
    }

    /// Builds a map of the entries that were added since the last one.
    pub(crate) fn take_map(&mut self) -> Map<E> {
        self.take(0)
    }

    /// Like [`Self::take_map`], for entries that all have the same [`Rank::subtrie`].
    pub(crate) fn take_subtrie(&mut self) -> Subtrie<E> {
        Subtrie(self.take(1))
    }

    fn take(&mut self, depth: usize) -> Map<E> {
        let map = Map { root: self.heap.build(&self.leaves, depth), len: self.leaves.len(), entries: PhantomData };
        self.leaves.clear();
        map
    }

    /// Hands all that was built to `heap`.
    ///
    /// # Panics
    /// If `heap` has a different seed, or has frozen a version.
    pub(crate) fn finish(self, heap: &mut Heap) {
        assert!(self.leaves.is_empty(), "entries were added to no map");
        heap.absorb(self.heap);
    }
}

impl<E: Entry> Map<E> {
    /// The map of these subtries, in the order of their indexes. Their builders must have handed them to `heap`.
    pub(crate) fn join(subtries: [Subtrie<E>; SUBTRIES], heap: &mut Heap) -> Self {
        let len = subtries.iter().map(|Subtrie(map)| map.len).sum();
        let slots = subtries.map(|Subtrie(map)| map.root);
        let root = if len <= BUCKET_SPLIT {
            // SAFETY: the subtries are alive and belong to `heap`. They are consumed, so only the result refers to them.
            unsafe { heap.join(&slots, len) }
        } else {
            heap.new_branch(&slots)
        };
        Self { root, len, entries: PhantomData }
    }
}
