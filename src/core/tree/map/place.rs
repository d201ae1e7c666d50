//! The result of one search in a map, with which the caller reads an entry and then inserts, changes or removes it.

use super::node::Slot;
use super::{Entry, Heap, KeyPosition, Map, Trail, part_of, refuse_nested, retire_leaf};

/// Where the entry for a key is, or would be. It borrows the map exclusively, so the nodes that it points to stay there.
pub(crate) struct Place<'m, E> {
    map: &'m mut Map<E>,
    trail: Trail,
    position: KeyPosition<E>,
    /// The heap's current version at the search. `position` says which nodes belong to it.
    version: u64,
}

impl<'m, E: Entry> Place<'m, E> {
    #[inline(always)]
    pub(super) fn new(map: &'m mut Map<E>, heap: &Heap, key: &E::Key) -> Self {
        let trail = Trail::new(E::hash(key, heap.seed()));
        let mut this = Self { map, trail, position: KeyPosition::Empty, version: heap.current() };
        this.position = this.map.find(this.version, &mut this.trail, key);
        this
    }

    /// The key's entry, if it has one.
    #[inline(always)]
    pub(crate) fn entry(&self) -> Option<&E> {
        let (KeyPosition::Own(leaf, _) | KeyPosition::Shared(leaf, _)) = &self.position else { return None };
        // SAFETY: the leaf is in the map, which nothing else can edit while it is borrowed.
        Some(unsafe { &leaf.as_ref().entry })
    }

    #[inline(always)]
    fn check_version(&self, heap: &Heap) {
        assert!(self.version == heap.current(), "a version was frozen between a search and its edit");
    }

    /// Inserts an entry, which must have the key that was searched. Returns true if it has replaced another.
    ///
    /// # Panics
    /// If the key already has an entry whose nested maps are not empty. Use [`Map::get_mut`] to change such an entry.
    #[inline(always)]
    pub(crate) fn insert(mut self, heap: &mut Heap, entry: E) -> bool {
        self.check_version(heap);
        let hash = self.trail.hash;
        debug_assert_eq!(E::hash(entry.key(), heap.seed()), hash, "the entry has another key");
        match self.position {
            KeyPosition::Own(leaf, _) => {
                // SAFETY: the leaf is writer-owned: it was created in the current version, so no reader can see it.
                // The map is borrowed exclusively.
                let old = unsafe { &mut (*leaf.as_ptr()).entry };
                refuse_nested(old);
                *old = entry;
                return true;
            }
            KeyPosition::Shared(leaf, in_bucket) => {
                // SAFETY: the leaf is in the map, so it is alive.
                refuse_nested(unsafe { &leaf.as_ref().entry });
                // SAFETY: the leaf is in the map, and the new leaf replaces the only reference to it.
                unsafe { self.map.replace(heap, &mut self.trail, leaf, in_bucket, entry) };
                return true;
            }
            KeyPosition::Empty => {
                let new = heap.new_leaf(entry, hash);
                self.map.put(heap, &mut self.trail, new);
            }
            KeyPosition::OtherLeaf(other) => {
                let new = heap.new_leaf(entry, hash);
                let bucket = heap.new_bucket(&[other, new], 2);
                // SAFETY: the bucket was just allocated.
                self.map.put(heap, &mut self.trail, unsafe { Slot::bucket(bucket) });
            }
            KeyPosition::OtherBucket(bucket) => {
                let new = heap.new_leaf(entry, hash);
                // SAFETY: the search has returned this bucket, and has recorded the path to it in `trail`.
                unsafe { self.map.push_to_bucket(heap, &mut self.trail, bucket, new) };
            }
        }
        self.map.len += 1;
        false
    }

    /// Removes the entry and the contents of its nested maps. Returns true if the key was present.
    #[inline(always)]
    pub(crate) fn remove(mut self, heap: &mut Heap) -> bool {
        self.check_version(heap);
        let (KeyPosition::Own(leaf, in_bucket) | KeyPosition::Shared(leaf, in_bucket)) = self.position else {
            return false;
        };
        // SAFETY: the leaf is in the map, so it is alive and not yet retired. The next step removes the only reference
        // to it.
        unsafe { retire_leaf(heap, leaf, 0, part_of::<E>(self.trail.hash)) };
        let less = match in_bucket {
            None => Slot::EMPTY,
            // SAFETY: the bucket is in the map. `put_less` below overwrites the only reference to the bucket with the
            // slot that `without` returns.
            Some((bucket, index)) => unsafe { heap.without(bucket, index, self.trail.part::<E>()) },
        };
        self.map.put_less(heap, &mut self.trail, less);
        self.map.len -= 1;
        true
    }

    /// Returns a mutable reference to the entry. If older versions share it, the current version first gets its `copy`,
    /// which must have the same nested maps. The caller must not change the key.
    #[inline(always)]
    pub(crate) fn into_mut(mut self, heap: &mut Heap, copy: impl FnOnce(&E) -> E) -> Option<&'m mut E> {
        self.check_version(heap);
        let leaf = match self.position {
            KeyPosition::Own(leaf, _) => leaf,
            KeyPosition::Shared(leaf, in_bucket) => {
                // SAFETY: the leaf is in the map, so it is alive.
                let copy = copy(unsafe { &leaf.as_ref().entry });
                // SAFETY: the old leaf is in the map. The call replaces the only reference to it with a new leaf, which
                // holds the copy. The old entry's nested maps are not retired, because the copy still uses them.
                unsafe { self.map.replace(heap, &mut self.trail, leaf, in_bucket, copy) }
            }
            KeyPosition::Empty | KeyPosition::OtherLeaf(_) | KeyPosition::OtherBucket(_) => return None,
        };
        // SAFETY: the leaf is writer-owned: it was created in the current version, so no reader can see it. The
        // returned reference keeps the map borrowed exclusively.
        Some(unsafe { &mut (*leaf.as_ptr()).entry })
    }
}
