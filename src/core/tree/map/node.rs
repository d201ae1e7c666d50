//! The nodes of the map and the one-word slots that point to them.
//!
//! ```text
//!   slot    63        48 47                       2 1  0
//!          +------------+--------------------------+----+
//!          |   extra    |        address           |kind|     empty = all zero
//!          +------------+--------------------------+----+
//!             leaf: 16 bits of the key's hash (a lookup that misses does not touch the leaf)
//!             bucket: its length, at most 0xffff (so a removal can count leaves without reading the bucket)
//!
//!   branch   version | slot x 16                    indexed by four bits of the hash per level
//!   bucket   version | len, cap | leaf slot x cap   up to BUCKET_SPLIT unordered leaves, found by their 16 hash bits
//!   leaf     version | entry
//! ```
//!
//! Every node begins with the number of the version that created it. The writer may modify the nodes of the current
//! version in place. Once `Heap::freeze` ends that version, its nodes are immutable.
//!
//! To change an immutable node, the writer copies the node and its ancestors into the current version. So a parent is
//! never older than its child.
//!
//! A slot has 48 bits for the address. That is enough, because user-space addresses fit in 47 bits on x86-64 and 48 on
//! AArch64. A program can ask mmap for higher addresses, but allocators do not. [`Slot::new`] checks the address of
//! every node.

use std::alloc::Layout;
use std::marker::PhantomData;
use std::ptr::{self, NonNull};

use super::Entry;
use super::cache::prefetch;
use super::fanout::FANOUT;
use super::part::Part;
use super::spare::{allocate, free};

const FANOUT_BITS: u32 = FANOUT.trailing_zeros();
/// The maximum number of branch levels. Each level uses some bits of a key's hash to select a child, and all levels
/// together use 48 bits. The other 16 bits are stored as a tag in the leaf's slot.
///
/// If keys have the same 48 bits, no branch can separate them. They stay in one bucket, which may therefore grow beyond
/// [`BUCKET_SPLIT`].
pub(super) const DEPTH_MAX: usize = (u64::BITS - TAG_BITS) as usize / FANOUT_BITS as usize;
/// A bucket that would grow beyond this many leaves becomes a branch.
pub(super) const BUCKET_SPLIT: usize = 30;
/// A branch that shrinks to this many leaves becomes a bucket. The value is only half of [`BUCKET_SPLIT`]. If the two
/// were equal, repeatedly adding and removing one key would convert between bucket and branch every time.
pub(super) const BUCKET_JOIN: usize = BUCKET_SPLIT / 2;

const TAG_BITS: u32 = 16;
const TAG_SHIFT: u32 = u64::BITS - TAG_BITS;
const KIND_MASK: usize = 0b11;
const ADDRESS_MASK: usize = (1 << TAG_SHIFT) - 1 - KIND_MASK;

const LEAF: usize = 1;
const BUCKET: usize = 2;
const BRANCH: usize = 3;

const _: () = assert!(usize::BITS == 64, "slots hold 16 bits beside the address");
const _: () = assert!(FANOUT.is_power_of_two() && DEPTH_MAX == 12);
const _: () = assert!(size_of::<Branch>() == 8 + 8 * FANOUT && size_of::<BucketHead>() == 16);
const _: () = assert!(align_of::<Branch>() > KIND_MASK && align_of::<BucketHead>() > KIND_MASK);

/// The index of the child that a hash selects in a branch at `depth`.
#[inline(always)]
pub(super) fn digit(hash: u64, depth: usize) -> usize {
    (hash >> (depth as u32 * FANOUT_BITS)) as usize % FANOUT
}

/// Reverses the order of a hash's 4-bit digits, so that the digit used at the root becomes the most significant.
/// Sorting entries by this *rank* puts them in the order in which a walk of the trie visits them.
#[inline(always)]
pub(super) fn rank(hash: u64) -> u64 {
    const LOW: u64 = 0x0f0f_0f0f_0f0f_0f0f;
    const { assert!(FANOUT_BITS == 4) };
    let bytes = hash.swap_bytes();
    (bytes & LOW) << FANOUT_BITS | (bytes >> FANOUT_BITS) & LOW
}

/// Like [`digit`], but takes the rank instead of the hash.
#[inline(always)]
pub(super) fn digit_of_rank(rank: u64, depth: usize) -> usize {
    (rank >> (u64::BITS - FANOUT_BITS - depth as u32 * FANOUT_BITS)) as usize % FANOUT
}

/// The 16 bits of a hash that no branch level uses. A leaf's slot stores them, so that a lookup can skip most leaves of
/// other keys without reading them.
#[inline(always)]
pub(super) fn tag(hash: u64) -> u16 {
    (hash >> TAG_SHIFT) as u16
}

/// A typed view of a slot.
#[derive(Clone, Copy)]
pub(super) enum Child {
    Empty,
    Leaf(NonNull<u8>),
    Bucket(Bucket),
    Branch(NonNull<Branch>),
}

/// A nullable node pointer, tagged with the node's kind and 16 extra bits.
#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(transparent)]
pub(super) struct Slot(*mut u8);

impl Slot {
    pub(super) const EMPTY: Self = Self(ptr::null_mut());

    #[inline(always)]
    fn new(node: *mut u8, kind: usize, extra: u16) -> Self {
        assert!(node.addr() & !ADDRESS_MASK == 0, "the allocator gave an address beyond 48 bits: {node:p}");
        Self(node.map_addr(|address| address | kind | (extra as usize) << TAG_SHIFT))
    }

    pub(super) fn leaf<E>(leaf: NonNull<Leaf<E>>, tag: u16) -> Self {
        Self::new(leaf.as_ptr().cast(), LEAF, tag)
    }

    /// # Safety
    /// The bucket is alive.
    #[inline(always)]
    pub(super) unsafe fn bucket(bucket: Bucket) -> Self {
        // SAFETY: the caller guarantees that the bucket is alive.
        let len = unsafe { bucket.len() };
        Self::new(bucket.0.as_ptr().cast(), BUCKET, u16::try_from(len).unwrap_or(u16::MAX))
    }

    pub(super) fn branch(branch: NonNull<Branch>) -> Self {
        Self::new(branch.as_ptr().cast(), BRANCH, 0)
    }

    /// The branch that this slot points to, if any. A search takes this step most often.
    #[inline(always)]
    pub(super) fn as_branch(self) -> Option<NonNull<Branch>> {
        let node = self.0.wrapping_byte_sub(BRANCH);
        // SAFETY: only `Slot::branch` makes a slot of this kind. It adds nothing but the kind to a non-null address.
        (node.addr() & KIND_MASK == 0).then(|| unsafe { NonNull::new_unchecked(node.cast()) })
    }

    #[inline(always)]
    pub(super) fn child(self) -> Child {
        if let Some(branch) = self.as_branch() {
            return Child::Branch(branch);
        }
        match NonNull::new(self.0.map_addr(|address| address & ADDRESS_MASK)) {
            None => Child::Empty,
            Some(node) if self.0.addr() & KIND_MASK == LEAF => Child::Leaf(node),
            Some(node) => Child::Bucket(Bucket(node.cast())),
        }
    }

    /// Prefetches the whole node, because an edit copies it.
    #[inline(always)]
    pub(super) fn prefetch<E>(self) {
        match self.child() {
            Child::Empty => {}
            Child::Leaf(leaf) => prefetch(leaf.as_ptr(), size_of::<Leaf<E>>()),
            Child::Branch(branch) => prefetch(branch.as_ptr().cast(), size_of::<Branch>()),
            Child::Bucket(bucket) => {
                prefetch(
                    bucket.node().as_ptr(),
                    size_of::<BucketHead>() + usize::from(self.extra()) * size_of::<Self>(),
                );
            }
        }
    }

    /// The slot's upper 16 bits. For a leaf, they are 16 bits of the key's hash. For a bucket, they are its length.
    #[inline(always)]
    pub(super) fn extra(self) -> u16 {
        (self.0.addr() >> TAG_SHIFT) as u16
    }

    /// The number of leaves below this slot, determined without reading the node. A slot that points to a branch does
    /// not store this number, so its weight is `u16::MAX`.
    ///
    /// The map uses weights to shrink the trie after a removal. If the weights of a branch's children add up to a small
    /// number, the map replaces that branch with a bucket. The weight `u16::MAX` prevents this when one of the children
    /// is itself a branch.
    pub(super) fn weight(self) -> usize {
        match self.0.addr() & KIND_MASK {
            0 => 0,
            LEAF => 1,
            BUCKET => self.extra() as usize,
            _ => usize::from(u16::MAX),
        }
    }

    /// The leaf that this slot points to.
    ///
    /// # Safety
    /// The slot points to a leaf of `E`.
    #[inline(always)]
    pub(super) unsafe fn as_leaf<E>(self) -> NonNull<Leaf<E>> {
        debug_assert!(self.0.addr() & KIND_MASK == LEAF);
        // SAFETY: a leaf's slot holds the non-null address of a node, and masking recovers that address.
        unsafe { NonNull::new_unchecked(self.0.map_addr(|address| address & ADDRESS_MASK)) }.cast()
    }
}

/// An inner node of the trie. Four bits of a key's hash select one of its 16 child slots.
#[repr(C)]
pub(super) struct Branch {
    pub(super) version: u64,
    pub(super) slots: [Slot; FANOUT],
}

impl Branch {
    #[inline(always)]
    pub(super) fn allocate(version: u64, slots: &[Slot; FANOUT]) -> NonNull<Self> {
        let node = allocate(Layout::new::<Self>()).cast::<Self>();
        // SAFETY: `node` points to newly allocated memory with the layout of a `Branch`.
        unsafe { node.write(Self { version, slots: *slots }) };
        node
    }

    /// The number of leaves if the slot at `index` becomes `new`. `None` if they are too many to join into a bucket.
    #[inline]
    pub(super) fn weight_to_join(&self, index: usize, new: Slot) -> Option<usize> {
        let mut others = self.slots.iter().enumerate().filter(|(at, _)| *at != index);
        others.try_fold(new.weight(), |sum, (_, slot)| Some(sum + slot.weight()).filter(|sum| *sum <= BUCKET_JOIN))
    }
}

#[repr(C)]
struct BucketHead {
    version: u64,
    len: u32,
    cap: u32,
}

/// A small unordered set of leaves. The pointer addresses the bucket's header, and the slots come after the header in
/// memory.
#[derive(Clone, Copy)]
pub(super) struct Bucket(NonNull<BucketHead>);

impl Bucket {
    /// Allocates a bucket that holds `slots`, and has space for at least `cap` leaves. Buckets come in only a few
    /// sizes, so freed buckets are easy to reuse. Each size fills a size class of the usual allocators exactly.
    #[inline(always)]
    pub(super) fn allocate(version: u64, slots: &[Slot], cap: usize) -> Self {
        assert!(slots.len() <= cap, "a bucket has space for its leaves");
        // The sizes are 2, 6, 10 and so on. A bucket exceeds `BUCKET_SPLIT` only if the hashes of its keys collide.
        let cap =
            if cap <= BUCKET_SPLIT { (cap + 2).next_multiple_of(4) - 2 } else { cap.next_multiple_of(BUCKET_SPLIT) };
        let cap = u32::try_from(cap).expect("a bucket has fewer than 2^32 colliding keys");
        let node = allocate(Self::layout(cap)).cast::<BucketHead>();
        // SAFETY: `node` points to newly allocated memory for a `BucketHead` and `cap` slots, which is at least as many
        // as `slots` has.
        unsafe {
            node.write(BucketHead { version, len: slots.len() as u32, cap });
            Self(node).first().copy_from_nonoverlapping(slots.as_ptr(), slots.len());
        }
        Self(node)
    }

    #[inline(always)]
    fn layout(cap: u32) -> Layout {
        let (layout, offset) = Layout::array::<Slot>(cap as usize)
            .and_then(|slots| Layout::new::<BucketHead>().extend(slots))
            .expect("a bucket fits in the address space");
        debug_assert!(offset == size_of::<BucketHead>());
        layout
    }

    pub(super) fn node(self) -> NonNull<u8> {
        self.0.cast()
    }

    // All methods below require a live bucket. Reads cannot race with writes: only the writer modifies a node, and only
    // before the node's version is shared with readers.

    /// # Safety
    /// The bucket must not have been freed.
    #[inline(always)]
    pub(super) unsafe fn version(self) -> u64 {
        // SAFETY: the caller guarantees that the bucket is alive. The read cannot race, because the writer modifies a
        // node only before it is shared.
        unsafe { (*self.0.as_ptr()).version }
    }

    /// # Safety
    /// The bucket is alive.
    #[inline(always)]
    pub(super) unsafe fn len(self) -> usize {
        // SAFETY: the caller guarantees that the bucket is alive. The read cannot race, because shared nodes are never
        // modified.
        unsafe { (*self.0.as_ptr()).len as usize }
    }

    /// # Safety
    /// The bucket is alive.
    pub(super) unsafe fn is_full(self) -> bool {
        // SAFETY: the caller guarantees that the bucket is alive. The reads cannot race, because a shared node is never
        // modified.
        unsafe { (*self.0.as_ptr()).len == (*self.0.as_ptr()).cap }
    }

    #[inline(always)]
    fn first(self) -> *mut Slot {
        // SAFETY: the slots begin where the head ends (checked in `layout`), inside the same allocation.
        unsafe { self.0.as_ptr().add(1).cast() }
    }

    /// The leaves' slots.
    ///
    /// # Safety
    /// The bucket is alive, and is neither freed nor written as long as the result is used.
    #[inline(always)]
    pub(super) unsafe fn slots<'a>(self) -> &'a [Slot] {
        // SAFETY: `len` initialized slots follow the header. The caller guarantees that the bucket stays alive and
        // unchanged.
        unsafe { std::slice::from_raw_parts(self.first(), self.len()) }
    }

    /// # Safety
    /// The bucket is alive, writer-owned (of the current version), and not full.
    pub(super) unsafe fn push(self, slot: Slot) {
        // SAFETY: the bucket is writer-owned, so it has no readers. `len < cap`, so the slot is inside the allocation.
        unsafe {
            let head = self.0.as_ptr();
            debug_assert!((*head).len < (*head).cap);
            self.first().add((*head).len as usize).write(slot);
            (*head).len += 1;
        }
    }

    /// # Safety
    /// The bucket must be alive and writer-owned, and `index` must be less than its length.
    pub(super) unsafe fn set(self, index: usize, slot: Slot) {
        // SAFETY: the bucket is writer-owned, so it has no readers. This function's contract guarantees that `index` is
        // inside the allocation.
        unsafe {
            debug_assert!(index < self.len());
            self.first().add(index).write(slot);
        }
    }

    /// # Safety
    /// The bucket must be alive and owned by the writer, and `index` must be less than its length.
    pub(super) unsafe fn swap_remove(self, index: usize) {
        // SAFETY: by this function's contract, the writer owns the bucket, so it has no readers. The contract also
        // guarantees that slot `index` and the last slot exist.
        unsafe {
            let last = self.len() - 1;
            debug_assert!(index <= last);
            self.first().add(index).write(self.first().add(last).read());
            (*self.0.as_ptr()).len = last as u32;
        }
    }
}

/// An entry, and the number of the version in which this leaf was created.
#[repr(C)]
pub(super) struct Leaf<E> {
    pub(super) version: u64,
    pub(super) entry: E,
}

impl<E> Leaf<E> {
    #[inline(always)]
    pub(super) fn allocate(version: u64, entry: E) -> NonNull<Self> {
        const { assert!(align_of::<Self>() > KIND_MASK && align_of::<Self>() <= 16) };
        let node = allocate(Layout::new::<Self>()).cast::<Self>();
        // SAFETY: `node` points to newly allocated memory with the layout of `Self`.
        unsafe { node.write(Self { version, entry }) };
        node
    }
}

/// The vtable of a type-erased node.
pub(super) struct Kind {
    /// `None` for a bucket, whose layout depends on its capacity.
    layout: Option<Layout>,
    /// Drops the node's contents, but does not free the node's memory.
    drop: Option<unsafe fn(NonNull<u8>)>,
    /// Prefetches what `drop` changes outside the node.
    prefetch: Option<unsafe fn(NonNull<u8>)>,
}

impl Kind {
    const BRANCH: &'static Self = &Self { layout: Some(Layout::new::<Branch>()), drop: None, prefetch: None };

    const BUCKET: &'static Self = &Self { layout: None, drop: None, prefetch: None };

    const fn leaf<E: Entry>() -> &'static Self {
        struct Of<E>(PhantomData<E>);
        impl<E: Entry> Of<E> {
            const KIND: &'static Kind = &Kind {
                layout: Some(Layout::new::<Leaf<E>>()),
                // SAFETY: `Node` calls this only once, with a leaf of `E` whose entry is no longer in use.
                drop: Some(|node| unsafe { ptr::drop_in_place(&raw mut (*node.cast::<Leaf<E>>().as_ptr()).entry) }),
                // SAFETY: `Node` calls this with a live leaf of `E`.
                prefetch: Some(|node| unsafe { node.cast::<Leaf<E>>().as_ref() }.entry.prefetch()),
            };
        }
        Of::<E>::KIND
    }
}

/// A type-erased node, as stored in the heap's bags (lists of retired nodes).
///
/// Invariant: `address` points to a live node of the given `kind`.
#[derive(Clone, Copy)]
pub(super) struct Node {
    /// The node's address. Its top byte is used to record which part of the map the node belongs to (see the `part`
    /// module). [`Slot::new`] has checked that the address itself does not use that byte.
    ///
    /// The byte holds `Part::LAST` minus the part's number. A plain address, whose top byte is zero, therefore stands
    /// for the default part, `Part::LAST`.
    address: NonNull<u8>,
    kind: &'static Kind,
}

const PART_SHIFT: u32 = usize::BITS - u8::BITS;

// SAFETY: a `Node` owns the memory that it points to, like a `Box`, and the contents of that memory are `Send`.
// Branches and buckets hold only plain machine words. Leaves hold an `Entry`, which is `Send`.
unsafe impl Send for Node {}
// SAFETY: a `&Node` gives access only to the node's version and size, which never change.
unsafe impl Sync for Node {}

impl Node {
    pub(super) fn branch(branch: NonNull<Branch>) -> Self {
        Self { address: branch.cast(), kind: Kind::BRANCH }
    }

    /// Assigns the node to a part of the map (see the `part` module). Without this call, a node belongs to the last
    /// part.
    #[inline(always)]
    pub(super) fn in_part(self, part: Part) -> Self {
        let behind = usize::from(Part::LAST.0 - part.0) << PART_SHIFT;
        Self { address: self.address.map_addr(|address| address | behind), ..self }
    }

    pub(super) fn part(self) -> Part {
        Part(Part::LAST.0 - (self.address.addr().get() >> PART_SHIFT) as u8)
    }

    #[inline(always)]
    fn address(self) -> NonNull<u8> {
        // SAFETY: the mask removes only the part, and leaves the address of a live node, which is not null.
        unsafe { NonNull::new_unchecked(self.address.as_ptr().map_addr(|address| address & ADDRESS_MASK)) }
    }

    pub(super) fn bucket(bucket: Bucket) -> Self {
        Self { address: bucket.node(), kind: Kind::BUCKET }
    }

    pub(super) fn leaf<E: Entry>(leaf: NonNull<Leaf<E>>) -> Self {
        Self { address: leaf.cast(), kind: Kind::leaf::<E>() }
    }

    /// The version that created the node.
    pub(super) fn version(self) -> u64 {
        // SAFETY: the type's invariant guarantees that the node is alive. Every node begins with its version (repr(C)).
        unsafe { self.address().cast::<u64>().read() }
    }

    /// Prefetches the start of the node, which has its version, its size and the pointers of its entry.
    #[inline(always)]
    pub(super) fn prefetch_start(self) {
        prefetch(self.address().as_ptr(), 48);
    }

    /// Prefetches what the entry of a leaf points to. This reads the node.
    #[inline(always)]
    pub(super) fn prefetch_contents(self) {
        if let Some(prefetch) = self.kind.prefetch {
            // SAFETY: the type's invariant guarantees that the node is alive and that `self.kind` is its kind.
            unsafe { prefetch(self.address()) };
        }
    }

    /// The size of the node in bytes, excluding the data that its entry points to.
    #[inline(always)]
    pub(super) fn size(self) -> usize {
        self.layout().size()
    }

    #[inline(always)]
    fn layout(self) -> Layout {
        // SAFETY: by the type's invariant, a node whose kind has no layout is a live bucket. `cap` never changes.
        self.kind.layout.unwrap_or_else(|| Bucket::layout(unsafe { self.address().cast::<BucketHead>().as_ref() }.cap))
    }

    /// Frees this node, but not the nodes below it. If the node is a leaf, its entry is dropped.
    ///
    /// # Safety
    /// No reader and no other `Node` uses the node now or later.
    #[inline(always)]
    pub(super) unsafe fn free(self) {
        // SAFETY: by the type's invariant, the node is alive and of this kind. The caller guarantees that this is its
        // last use. The node was allocated with `layout`.
        unsafe {
            let address = self.address();
            let layout = self.layout();
            if let Some(drop) = self.kind.drop {
                drop(address);
            }
            free(address, layout);
        }
    }
}
