//! The versioned map: one writer, many immutable versions that share structure.
//!
//! A [`Map`] is a hash trie with 16-way branches that end in small buckets of leaves (see `node` for the layout). An
//! edit copies the nodes on the path from the root to the edited entry. In a map with a million entries, that path has
//! about five nodes. Older versions keep the original nodes.
//!
//! Each node records the version that created it. Nodes of the current version are *writer-owned*: no reader can see
//! them, so they are modified in place. A batch of edits therefore copies each node at most once.
//!
//! ```text
//!            version 7 (pinned)      current = 8
//!               root                  root'          new nodes: root', b', y'
//!              /    \                /     \         retired:   root, b, y   (wait in the bag of 7)
//!             a      b         (a)--'       b'
//!                   / \                    /  \
//!                  x   y             (x)--'    y'    x and a belong to both
//! ```
//!
//! Nodes need no reference count, because there is only one writer and its versions are ordered. A node is visible from
//! the version that creates it until an edit replaces or removes it. That edit *retires* the node. [`Heap`] frees a
//! retired node once none of the versions that contain it has a reader.
//!
//! The `heap` module describes the protocol and why it needs no locks.
//!
//! [`Builder`] builds a large map in bulk when all entries are known in advance.
//!
//! Paths and data are also used outside the map, so they live in reference-counted blocks (the `shared` module).
//!
//! **Rules that the tree must follow** (the compiler does not check them):
//! - Use a version's handle (`Map::share`) only while holding a [`Pin`] of that version.
//! - After taking a handle for a new version with `Map::share`, call [`Heap::freeze`] before the next edit.
//! - Always edit a map with the same heap.
//! - After you release parts of a version with [`Pin::give_up`], never read those parts again.
//! - Within a version a map has one owner: if an entry is cloned with its nested maps, only one copy may remain.
//!   [`Map::get_mut`] ensures this. Do not clone an entry with nested maps and insert it again.

mod ahead;
mod bulk;
mod cache;
mod fanout;
mod hash;
mod heap;
mod iter;
mod node;
mod part;
mod place;
mod portion;
mod shared;
mod spare;
#[cfg(test)]
mod tests;

use std::marker::PhantomData;
use std::ptr::NonNull;

pub(super) use self::spare::{keeping_spares, release_spares};
pub use ahead::AHEAD_MAX;
pub(crate) use bulk::{Builder, Loose, Rank, SUBTRIES, Subtrie};
pub(super) use cache::prefetch_value;
use fanout::FANOUT;
pub(crate) use hash::{PrefixHasher, hash_bytes, hash_str};
pub use heap::HeapStats;
pub(crate) use heap::{Heap, Pin};
pub use iter::Cursor;
pub(crate) use iter::Iter;
use node::{BUCKET_SPLIT, Branch, Bucket, Child, DEPTH_MAX, Leaf, Node, Slot, digit, digit_of_rank, rank, tag};
use part::Part;
use place::Place;
pub(crate) use portion::NodeId;
pub use shared::{SharedBytes, SharedStr};

/// Copies an entry for a new version. An entry with nested maps implements this instead of `Clone`, because the copy
/// shares those maps. Only the map may make such a copy: it replaces the original in the current version.
pub(crate) trait CopyOnWrite {
    fn copy_on_write(&self) -> Self;
}

impl<E: Clone> CopyOnWrite for E {
    fn copy_on_write(&self) -> Self {
        self.clone()
    }
}

/// A map entry: a value that contains its key.
pub(crate) trait Entry: CopyOnWrite + Sized + Send + Sync + 'static {
    /// The lookup key.
    type Key: ?Sized;

    /// Whether maps with this entry type are divided into parts (see the `part` module). Parts save memory, because a
    /// reader can release each part after reading it. `HAS_PARTS` must be false for a map that is nested in an entry of
    /// another map.
    const HAS_PARTS: bool = false;

    /// The entry's key, which never changes while the entry is in a map.
    fn key(&self) -> &Self::Key;

    /// The hash of a key; all 64 bits are used. See [`hash_str`].
    fn hash(key: &Self::Key, seed: u64) -> u64;

    /// Whether this entry's key is `key`.
    fn matches(&self, key: &Self::Key) -> bool;

    /// Prefetches the memory that the entry points to.
    fn prefetch(&self) {}

    /// Passes all maps nested in this entry to `visit`. If an implementation omits a map, that map's memory leaks.
    fn nested(&self, visit: &mut Nested<'_>) {
        let _ = visit;
    }
}

/// The state of a map in one version: its root node and its number of entries. Dropping a `Map` does not free its
/// nodes. Call [`Map::clear`] to free them.
pub(crate) struct Map<E> {
    root: Slot,
    len: usize,
    entries: PhantomData<E>,
}

const _: () = assert!(size_of::<Map<u8>>() == 16);

// SAFETY: a map gives shared access to entries, which are Send and Sync. Its nodes are immutable while shared. Editing
// requires exclusive access to both the map and the heap.
unsafe impl<E: Entry> Send for Map<E> {}
// SAFETY: as above.
unsafe impl<E: Entry> Sync for Map<E> {}

impl<E> Default for Map<E> {
    fn default() -> Self {
        Self { root: Slot::EMPTY, len: 0, entries: PhantomData }
    }
}

impl<E> std::fmt::Debug for Map<E> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Map").field("len", &self.len).finish_non_exhaustive()
    }
}

/// A leaf's position in a bucket: the bucket and the index. `None` if the leaf is not in a bucket, but directly below a
/// branch or the root.
type InBucket = Option<(Bucket, usize)>;

/// Where a key is, or would be.
enum KeyPosition<E> {
    /// The key is in this leaf. The leaf is writer-owned, and so are all nodes on the path to it.
    Own(NonNull<Leaf<E>>, InBucket),
    /// The key is in this leaf. The leaf may be visible in older versions, so it must not be modified.
    Shared(NonNull<Leaf<E>>, InBucket),
    Empty,
    /// Another key's leaf occupies the slot.
    OtherLeaf(Slot),
    /// The slot holds a bucket that does not contain the key.
    OtherBucket(Bucket),
}

impl<E: Entry> Map<E> {
    /// An empty map. Allocates nothing.
    pub(crate) const fn new() -> Self {
        Self { root: Slot::EMPTY, len: 0, entries: PhantomData }
    }

    /// The number of entries.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Whether there are no entries.
    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The entry of a key. `heap_seed` is the [`Heap::seed`] of this map's heap.
    #[inline]
    pub(crate) fn get(&self, heap_seed: u64, key: &E::Key) -> Option<&E> {
        self.get_hashed(E::hash(key, heap_seed), key)
    }

    /// Like `get`, for a key whose [`Entry::hash`] is known.
    #[inline]
    pub(crate) fn get_hashed(&self, hash: u64, key: &E::Key) -> Option<&E> {
        let mut slot = self.root;
        let mut digits = hash;
        loop {
            match slot.child() {
                Child::Branch(branch) => {
                    // SAFETY: the branch is reachable from this map's root, so it is alive and constant while the map
                    // is borrowed.
                    slot = unsafe { branch.as_ref() }.slots[digit(digits, 0)];
                    digits >>= FANOUT.trailing_zeros();
                }
                Child::Bucket(bucket) => {
                    // SAFETY: the bucket is reachable from the root, so it is alive and constant while the map is
                    // borrowed. Its leaves hold entries of type `E`.
                    let found = unsafe { find::<E>(bucket, tag(hash), key) };
                    // SAFETY: the leaf is in that bucket, so it is also alive and constant while the map is borrowed.
                    return found.map(|(_, leaf)| unsafe { &(*leaf.as_ptr()).entry });
                }
                Child::Leaf(leaf) => {
                    if slot.extra() != tag(hash) {
                        return None;
                    }
                    // SAFETY: the leaf is reachable from this map's root, so it is alive and constant while the map is
                    // borrowed. Every leaf in this map is a `Leaf<E>`.
                    let entry = unsafe { &(*leaf.cast::<Leaf<E>>().as_ptr()).entry };
                    return entry.matches(key).then_some(entry);
                }
                Child::Empty => return None,
            }
        }
    }

    /// All entries, in no particular order.
    pub(crate) fn iter(&self) -> Iter<'_, E> {
        Iter::new(self)
    }

    /// The entries after a position that [`Iter::cursor`] returned for this version of the map.
    pub(crate) fn iter_from(&self, cursor: &Cursor) -> Iter<'_, E> {
        Iter::from(self, cursor)
    }

    /// Returns a second handle to this map, without copying any node. The caller must follow the rules in the module
    /// documentation. This function has two uses: it gives each new version its handle, and it gives a cloned entry its
    /// nested maps.
    pub(in crate::tree) fn share(&self) -> Self {
        Self { root: self.root, len: self.len, entries: PhantomData }
    }

    /// Finds where the entry for `key` is or would be, so that the caller can read it and then edit it without a second
    /// search.
    #[inline(always)]
    pub(crate) fn place(&mut self, heap: &Heap, key: &E::Key) -> Place<'_, E> {
        Place::new(self, heap, key)
    }

    /// See [`Place::insert`].
    pub(crate) fn insert(&mut self, heap: &mut Heap, entry: E) -> bool {
        self.place(heap, entry.key()).insert(heap, entry)
    }

    /// See [`Place::remove`].
    pub(crate) fn remove(&mut self, heap: &mut Heap, key: &E::Key) -> bool {
        self.place(heap, key).remove(heap)
    }

    /// Returns a mutable reference to the entry for `key`. If older versions share that entry, the current version
    /// first gets its own clone of it.
    ///
    /// The caller must not change the entry's key.
    pub(crate) fn get_mut(&mut self, heap: &mut Heap, key: &E::Key) -> Option<&mut E> {
        self.place(heap, key).into_mut(heap, E::copy_on_write)
    }

    /// Removes all entries and the contents of their nested maps. Older versions are not affected.
    pub(crate) fn clear(&mut self, heap: &mut Heap) {
        // SAFETY: in the current version, these nodes are reachable only from `self.root`, which the next line
        // overwrites.
        unsafe { retire_newer::<E>(heap, self.root, 0) };
        *self = Self::new();
    }

    /// Rolls this map back to version `to`. The argument `was` must be the handle that `share` returned for this map in
    /// that version. The caller must also roll back the heap with [`Heap::rewind`]. The cost is proportional to the
    /// number of nodes created since version `to`.
    pub(crate) fn rewind(&mut self, heap: &mut Heap, to: &Pin, was: &Self) {
        // SAFETY: in the current version, the nodes that are newer than `to` are reachable only from `self.root`. The
        // next line replaces that root with the root of `was`, which cannot reach those nodes.
        unsafe { retire_newer::<E>(heap, self.root, to.version()) };
        *self = was.share();
    }

    /// Descends to the position of `key` and records the visited branches in `trail`.
    #[inline(always)]
    fn find(&self, current: u64, trail: &mut Trail, key: &E::Key) -> KeyPosition<E> {
        let hash = trail.hash;
        let mut slot = self.root;
        let (leaf, place) = loop {
            match slot.child() {
                Child::Branch(branch) => {
                    let index = digit(hash, trail.depth);
                    trail.push(branch);
                    // SAFETY: the branch is reachable from this map's root, so it is alive.
                    slot = unsafe { branch.as_ref() }.slots[index];
                }
                Child::Bucket(bucket) => {
                    // SAFETY: the bucket is reachable from this map's root, so it is alive and its leaves hold entries
                    // of type `E`.
                    match unsafe { find::<E>(bucket, tag(hash), key) } {
                        Some((index, leaf)) => break (leaf, Some((bucket, index))),
                        None => return KeyPosition::OtherBucket(bucket),
                    }
                }
                Child::Leaf(leaf) => {
                    let leaf = leaf.cast::<Leaf<E>>();
                    // SAFETY: the node is reachable from this map's root, so it is alive. It is a leaf of `E`.
                    if slot.extra() != tag(hash) || !unsafe { leaf.as_ref() }.entry.matches(key) {
                        return KeyPosition::OtherLeaf(slot);
                    }
                    break (leaf, None);
                }
                Child::Empty => return KeyPosition::Empty,
            }
        };
        // SAFETY: the leaf is reachable from this map's root, so it is alive.
        let own = unsafe { leaf.as_ref() }.version == current;
        if own { KeyPosition::Own(leaf, place) } else { KeyPosition::Shared(leaf, place) }
    }

    /// Replaces a leaf and returns the new one. The old leaf is retired: the heap frees it once no reader can see it.
    /// The maps nested in the old leaf are not retired.
    ///
    /// # Safety
    /// `leaf` must be in this map, at the position that `trail` and `place` describe. The writer must not own `leaf`:
    /// it must be a leaf that older versions may share.
    #[inline(always)]
    unsafe fn replace(
        &mut self,
        heap: &mut Heap,
        trail: &mut Trail,
        leaf: NonNull<Leaf<E>>,
        place: InBucket,
        entry: E,
    ) -> NonNull<Leaf<E>> {
        let hash = trail.hash;
        let new = heap.new_leaf(entry, hash);
        // SAFETY: the nodes are in this map, so they are alive. A node is retired only when its sole reference is
        // replaced. A bucket is modified only if it is writer-owned.
        unsafe {
            heap.retire(Node::leaf(leaf).in_part(part_of::<E>(hash)));
            match place {
                None => self.put(heap, trail, new),
                Some((bucket, index)) if bucket.version() == heap.current() => bucket.set(index, new),
                Some((bucket, index)) => {
                    let copy = heap.new_bucket(bucket.slots(), bucket.len());
                    copy.set(index, new);
                    heap.retire(Node::bucket(bucket).in_part(trail.part::<E>()));
                    self.put(heap, trail, Slot::bucket(copy));
                }
            }
            new.as_leaf()
        }
    }

    /// Stores `new` in the slot that `trail` leads to. A branch of an older version must not change, so it is copied,
    /// and its parent must then point to the copy. This repeats towards the root until a branch of the current version
    /// is reached, which is modified in place.
    fn put(&mut self, heap: &mut Heap, trail: &mut Trail, mut new: Slot) {
        while let Some((branch, index)) = trail.pop() {
            // SAFETY: the branch is reachable from this map's root, so it is alive. It is modified in place only if it
            // belongs to the current version, which no reader can see. An older branch is copied and retired instead. A
            // branch has only one parent, and the next iteration makes that parent point to the copy.
            unsafe {
                if branch.as_ref().version == heap.current() {
                    (*branch.as_ptr()).slots[index] = new;
                    return;
                }
                let copy = Branch::allocate(heap.current(), &branch.as_ref().slots);
                (*copy.as_ptr()).slots[index] = new;
                heap.count_new(Node::branch(copy));
                heap.retire(Node::branch(branch).in_part(trail.part::<E>()));
                new = Slot::branch(copy);
            }
        }
        self.root = new;
    }

    /// Like [`Map::put`], but for a removal. `trail` is the path from the root. If a branch on that path has only a few
    /// leaves left, a single bucket with those leaves replaces the branch.
    fn put_less(&mut self, heap: &mut Heap, trail: &mut Trail, mut new: Slot) {
        while let Some((branch, index)) = trail.pop() {
            // SAFETY: the branch is reachable from this map's root, so it is alive. If it is replaced with a bucket, it
            // is retired and its leaves move to that bucket. The next iteration replaces the only reference to it.
            unsafe {
                let Some(weight) = branch.as_ref().weight_to_join(index, new) else {
                    trail.push(branch);
                    return self.put(heap, trail, new);
                };
                let mut slots = branch.as_ref().slots;
                slots[index] = new;
                new = heap.join(&slots, weight);
                heap.retire(Node::branch(branch).in_part(trail.part::<E>()));
            }
        }
        self.root = new;
    }

    /// Adds the leaf of a new key to a bucket. Splits the bucket if it grows too large.
    ///
    /// # Safety
    /// `trail` must lead to `bucket`.
    unsafe fn push_to_bucket(&mut self, heap: &mut Heap, trail: &mut Trail, bucket: Bucket, new: Slot) {
        // SAFETY: the bucket is in this map, so it is alive. It is modified in place only if it belongs to the current
        // version, which has no readers yet. In all other cases, its leaves move to a new node and the bucket is
        // retired. Retiring the bucket is safe, because `self.put` overwrites the only slot that points to it in the
        // current version.
        unsafe {
            let len = bucket.len();
            let own = bucket.version() == heap.current();
            let put = if len >= BUCKET_SPLIT && trail.depth < DEPTH_MAX {
                let mut leaves: Vec<(u64, Slot)> = Vec::with_capacity(len + 1);
                ahead::prefetch_leaves::<E>(bucket.slots());
                for &slot in bucket.slots() {
                    leaves.push((rank(E::hash(slot.as_leaf::<E>().as_ref().entry.key(), heap.seed())), slot));
                }
                leaves.push((rank(trail.hash), new));
                leaves.sort_unstable_by_key(|&(rank, _)| rank);
                heap.retire(Node::bucket(bucket).in_part(trail.part::<E>()));
                heap.build(&leaves, trail.depth)
            } else if own && !bucket.is_full() {
                bucket.push(new);
                Slot::bucket(bucket)
            } else {
                let copy = heap.new_bucket(bucket.slots(), len + 1);
                copy.push(new);
                heap.retire(Node::bucket(bucket).in_part(trail.part::<E>()));
                Slot::bucket(copy)
            };
            self.put(heap, trail, put);
        }
    }
}

/// Node constructors. New nodes belong to the current version.
impl Heap {
    #[inline(always)]
    fn new_leaf<E: Entry>(&mut self, entry: E, hash: u64) -> Slot {
        let version = self.current();
        let leaf = Leaf::allocate(version, entry);
        self.count_new(Node::leaf(leaf));
        Slot::leaf(leaf, tag(hash))
    }

    #[inline(always)]
    fn new_branch(&mut self, slots: &[Slot; FANOUT]) -> Slot {
        let version = self.current();
        let branch = Branch::allocate(version, slots);
        self.count_new(Node::branch(branch));
        Slot::branch(branch)
    }

    #[inline(always)]
    fn new_bucket(&mut self, slots: &[Slot], cap: usize) -> Bucket {
        let version = self.current();
        let bucket = Bucket::allocate(version, slots, cap);
        self.count_new(Node::bucket(bucket));
        bucket
    }

    /// Removes the leaf at `index` from `bucket`, which has at least two leaves. `part` identifies the section of the
    /// map that contains the bucket. Returns the slot that must replace the bucket's slot in its parent.
    ///
    /// # Safety
    /// `bucket` must be alive and belong to one of the writer's maps. The caller must store the returned slot in the
    /// parent, in place of the bucket's old slot.
    unsafe fn without(&mut self, bucket: Bucket, index: usize, part: Part) -> Slot {
        // SAFETY: the caller guarantees that the bucket is alive. This block modifies the bucket in place only if the
        // bucket was created in the current version. No reader can see such a bucket yet.
        unsafe {
            let slots = bucket.slots();
            if slots.len() == 2 {
                let other = slots[1 - index];
                self.retire(Node::bucket(bucket).in_part(part));
                return other;
            }
            if bucket.version() == self.current() {
                bucket.swap_remove(index);
                return Slot::bucket(bucket);
            }
            let copy = self.new_bucket(&slots[..index], slots.len() - 1);
            for &slot in &slots[index + 1..] {
                copy.push(slot);
            }
            self.retire(Node::bucket(bucket).in_part(part));
            Slot::bucket(copy)
        }
    }

    /// Builds the subtree at level `depth` of the trie. `leaves` must be sorted by rank (trie order). Their hashes must
    /// agree in the first `depth` 4-bit digits, which select the path from the root to this subtree.
    fn build(&mut self, leaves: &[(u64, Slot)], depth: usize) -> Slot {
        match leaves {
            [] => return Slot::EMPTY,
            [(_, leaf)] => return *leaf,
            _ => {}
        }
        if leaves.len() <= BUCKET_SPLIT || depth == DEPTH_MAX {
            let bucket = self.new_bucket(&[], leaves.len());
            // SAFETY: the bucket was just allocated with enough capacity.
            unsafe {
                leaves.iter().for_each(|&(_, leaf)| bucket.push(leaf));
                return Slot::bucket(bucket);
            }
        }
        let mut slots = [Slot::EMPTY; FANOUT];
        let mut rest = leaves;
        for (digit, slot) in slots.iter_mut().enumerate() {
            let len = rest.partition_point(|&(rank, _)| digit_of_rank(rank, depth) <= digit);
            let (group, behind) = rest.split_at(len);
            *slot = self.build(group, depth + 1);
            rest = behind;
        }
        self.new_branch(&slots)
    }

    /// Merges the children of a branch into one slot, which points to a bucket, to a single leaf or to nothing. No
    /// child may itself be a branch. `weight` must be the total number of leaves in the children.
    ///
    /// # Safety
    /// The children are alive, and their branch is in one of the writer's maps. The caller must replace that branch
    /// with the result.
    unsafe fn join(&mut self, children: &[Slot; FANOUT], weight: usize) -> Slot {
        let mut leaves = [Slot::EMPTY; BUCKET_SPLIT];
        let mut count = 0;
        for &child in children {
            match child.child() {
                Child::Empty => {}
                Child::Leaf(_) => {
                    leaves[count] = child;
                    count += 1;
                }
                // SAFETY: the caller guarantees that the bucket is alive. The bucket is retired, but its leaves are
                // not, because they stay in use in the result.
                Child::Bucket(bucket) => unsafe {
                    let slots = bucket.slots();
                    leaves[count..count + slots.len()].copy_from_slice(slots);
                    count += slots.len();
                    self.retire(Node::bucket(bucket));
                },
                Child::Branch(_) => unreachable!("a branch has too many leaves to be joined"),
            }
        }
        assert!(count == weight, "a bucket's slot miscounts its leaves");
        match leaves[..count] {
            [] => Slot::EMPTY,
            [leaf] => leaf,
            // SAFETY: the bucket was just allocated.
            _ => unsafe { Slot::bucket(self.new_bucket(&leaves[..count], count)) },
        }
    }
}

/// A visitor for the maps nested in an entry. It either counts the entries of those maps, or retires the maps' nodes so
/// that the heap can free them.
pub(crate) struct Nested<'a>(Visit<'a>);

enum Visit<'a> {
    /// Retires the nodes that were created after the given version number.
    Retire(&'a mut Heap, u64),
    Count(&'a mut usize),
}

impl Nested<'_> {
    /// Visits one nested map.
    pub(crate) fn map<E: Entry>(&mut self, map: &Map<E>) {
        match &mut self.0 {
            // SAFETY: the entry holding this map is being retired, so the current version will not reach these nodes.
            Visit::Retire(heap, newer_than) => unsafe { retire_newer::<E>(heap, map.root, *newer_than) },
            Visit::Count(entries) => **entries += map.len(),
        }
    }
}

/// Panics if `old`, an entry that is about to be replaced, has non-empty nested maps. Those maps cannot be freed
/// safely, because the new entry might be a clone of `old` that still uses their nodes.
fn refuse_nested<E: Entry>(old: &E) {
    let mut entries = 0;
    old.nested(&mut Nested(Visit::Count(&mut entries)));
    assert!(entries == 0, "insert would replace an entry with nested maps: change it with get_mut");
}

/// Walks the subtree at `slot`, and retires every node that was created after version `newer_than`. The walk includes
/// the node at `slot` itself and the nodes of nested maps.
///
/// # Safety
/// The nodes of the subtree must be alive and hold entries of type `E`. They must not be in any garbage list (bag) of
/// the heap. After the call, the retired nodes must not be reachable from any root of the current version.
unsafe fn retire_newer<E: Entry>(heap: &mut Heap, slot: Slot, newer_than: u64) {
    // SAFETY (all blocks below): children are retired before their parent, because retiring a node may free it
    // immediately. If a node is not newer than `newer_than`, its whole subtree is skipped. This is correct because a
    // child is never newer than its parent.
    match slot.child() {
        Child::Empty => {}
        Child::Leaf(leaf) => {
            let leaf = leaf.cast::<Leaf<E>>();
            // SAFETY: the caller guarantees that the leaf is alive and holds an `E`.
            unsafe {
                if leaf.as_ref().version > newer_than {
                    retire_leaf(heap, leaf, newer_than, Part::LAST);
                }
            }
        }
        Child::Bucket(bucket) => {
            // SAFETY: see the comment at the start of this function.
            unsafe {
                if bucket.version() > newer_than {
                    bucket.slots().iter().for_each(|&slot| retire_newer::<E>(heap, slot, newer_than));
                    heap.retire(Node::bucket(bucket));
                }
            }
        }
        Child::Branch(branch) => {
            // SAFETY: see the comment at the start of this function.
            unsafe {
                if branch.as_ref().version > newer_than {
                    branch.as_ref().slots.iter().for_each(|&slot| retire_newer::<E>(heap, slot, newer_than));
                    heap.retire(Node::branch(branch));
                }
            }
        }
    }
}

/// Retires a leaf. In the leaf's nested maps, also retires every node that was created after version `newer_than`.
/// `part` says which section of the map contains the leaf (see the `part` module).
///
/// # Safety
/// As for [`retire_newer`].
unsafe fn retire_leaf<E: Entry>(heap: &mut Heap, leaf: NonNull<Leaf<E>>, newer_than: u64, part: Part) {
    // SAFETY: the leaf is alive and not yet retired, by this function's contract.
    unsafe {
        leaf.as_ref().entry.nested(&mut Nested(Visit::Retire(heap, newer_than)));
        heap.retire(Node::leaf(leaf).in_part(part));
    }
}

/// The part of the map (see the `part` module) to which a leaf with this hash belongs.
#[inline(always)]
fn part_of<E: Entry>(hash: u64) -> Part {
    if E::HAS_PARTS { Part::of_hash(hash) } else { Part::LAST }
}

/// Looks for a key in a bucket.
///
/// # Safety
/// The bucket must be alive and hold leaves of `E`. It must not change during the call.
#[inline(always)]
unsafe fn find<E: Entry>(bucket: Bucket, tag: u16, key: &E::Key) -> Option<(usize, NonNull<Leaf<E>>)> {
    // SAFETY: the caller guarantees that the bucket is alive, does not change, and holds leaves of `E`.
    unsafe {
        for (index, slot) in bucket.slots().iter().enumerate() {
            if slot.extra() == tag {
                let leaf = slot.as_leaf::<E>();
                if leaf.as_ref().entry.matches(key) {
                    return Some((index, leaf));
                }
            }
        }
    }
    None
}

/// The branches on the path from the root to the slot for a hash.
struct Trail {
    hash: u64,
    branches: [NonNull<Branch>; DEPTH_MAX],
    depth: usize,
}

impl Trail {
    const fn new(hash: u64) -> Self {
        Self { hash, branches: [NonNull::dangling(); DEPTH_MAX], depth: 0 }
    }

    fn push(&mut self, branch: NonNull<Branch>) {
        self.branches[self.depth] = branch;
        self.depth += 1;
    }

    /// The last branch, and the index of the child that was followed.
    fn pop(&mut self) -> Option<(NonNull<Branch>, usize)> {
        self.depth = self.depth.checked_sub(1)?;
        Some((self.branches[self.depth], digit(self.hash, self.depth)))
    }

    /// The part of the map (see the `part` module) that contains the branch or bucket at the end of the trail.
    #[inline(always)]
    fn part<E: Entry>(&self) -> Part {
        match self.depth {
            0 => Part::LAST,
            _ if !E::HAS_PARTS => Part::LAST,
            1 => Part::below(digit(self.hash, 0)),
            _ => Part::at(digit(self.hash, 0), digit(self.hash, 1)),
        }
    }
}
