//! A pool allocator for the nodes of the persistent map. Each node size has a free list, and new memory is taken from
//! large chunks.
//!
//! This pool exists because a general-purpose allocator is too slow: with glibc, it takes a third of a write's time.
//! Each write allocates about six small nodes of varying sizes, and frees about as many. A general-purpose allocator
//! keeps merging and splitting these blocks. To do so, it touches neighboring blocks that are not in the CPU cache.
//!
//! This pool instead reuses the most recently freed node of the requested size, which is still cached. Nodes have no
//! allocator header and are packed in chunks.
//!
//! If the free list of the requested size is empty, the pool splits a larger free block. It uses fresh memory only if
//! there is no such block.
//!
//! Splitting lets the pool reuse the blocks that a growing map leaves behind. The map's buckets fill up evenly, so they
//! all move to bigger blocks at about the same time. Their old blocks are then free, but few new nodes need that size.
//! Without splitting, these blocks would waste a tenth of the node memory in a tree that grew to a million znodes.
//!
//! The pool never merges the pieces of a split block, but fragmentation is still bounded. A freed piece goes on the
//! free list for its size. The pool splits another block only when the free list for the requested size is empty.
//!
//! Chunks return to the system only when the pool is dropped. A shrinking tree keeps its memory for later growth.
//!
//! To let valgrind and the address sanitizer see each node, build with `--cfg zoo_map_unpooled`.

use std::alloc::{Layout, dealloc};
use std::ptr::{self, NonNull};

use super::cache::prefetch;
use super::chunk::{Chunk, HUGE_PAGE_LEN, system};
use super::fanout::BRANCH_LEN;

/// The size of the largest node that the pool serves. Larger nodes, such as buckets of colliding keys or entries of
/// several kilobytes, come from the system allocator.
const POOLED_MAX: usize = if cfg!(zoo_map_unpooled) { 0 } else { (u64::BITS as usize - 1) * STEP };
/// Allocation sizes are multiples of this step, which is one machine word.
const STEP: usize = size_of::<usize>();
const CLASSES: usize = POOLED_MAX / STEP + 1;
/// The minimum size of a chunk. The more memory the pool has, the larger its next chunk is, up to `CHUNK_LEN_MAX`. A
/// small tree therefore uses little memory, and a large one has few chunks.
const CHUNK_LEN_MIN: usize = 16 << 10;
const CHUNK_LEN_MAX: usize = HUGE_PAGE_LEN;

/// The bit in `Pool::non_empty` for the free list of branch-sized blocks. The pool never splits these blocks for
/// smaller nodes, because new branches will soon need them. Each batch of writes allocates as many branches as it
/// frees, and even more if the tree is growing.
const WHOLE: u64 = 1 << (BRANCH_LEN / STEP);

const _: () = assert!(POOLED_MAX.is_multiple_of(STEP) && CHUNK_LEN_MIN > POOLED_MAX);

/// A free node, linked to the next free node of its size.
struct Free {
    next: *mut Self,
}

pub(super) struct Pool {
    /// The free lists, indexed by block length in units of `STEP` bytes.
    free: [*mut Free; CLASSES],
    /// A bit mask of the lists in `free` that are not empty.
    non_empty: u64,
    /// The unused remainder of the newest chunk.
    rest: *mut u8,
    rest_len: usize,
    /// The unused ends of chunks that this pool took over from other pools in `absorb`.
    other_rests: Vec<(NonNull<u8>, usize)>,
    /// The owner frees all nodes before it drops the pool, and these with it.
    chunks: Vec<Chunk>,
    chunks_len: usize,
}

// SAFETY: a pool owns its chunks and the free nodes in them, which are plain memory.
unsafe impl Send for Pool {}
// SAFETY: no method takes `&self`, so a shared reference gives no access to the pool's memory.
unsafe impl Sync for Pool {}

impl Pool {
    pub(super) fn new() -> Self {
        Self {
            free: [ptr::null_mut(); CLASSES],
            non_empty: 0,
            rest: ptr::null_mut(),
            rest_len: 0,
            other_rests: Vec::new(),
            chunks: Vec::new(),
            chunks_len: 0,
        }
    }

    /// The index of the free list for a layout. `None` if the system allocator serves the layout.
    #[inline(always)]
    fn class(layout: Layout) -> Option<usize> {
        (layout.size() <= POOLED_MAX && layout.align() <= STEP).then(|| layout.size().div_ceil(STEP))
    }

    /// Allocates memory for a layout of non-zero size.
    #[inline]
    pub(super) fn allocate(&mut self, layout: Layout) -> NonNull<u8> {
        assert!(layout.size() >= STEP, "a node begins with its version");
        let Some(class) = Self::class(layout) else {
            return system(layout);
        };
        let larger = (self.non_empty & !(WHOLE & !(1 << class))) >> class;
        if larger != 0 {
            // Take the smallest free block that is large enough. It is nearly always an exact fit.
            let from = class + larger.trailing_zeros() as usize;
            let block = self.pop(from);
            if from > class {
                // SAFETY: the block is `from` words long. The caller gets the first `class` words. The rest is unused.
                unsafe { self.push(block.add(class * STEP), from - class) };
            }
            return block;
        }
        let len = class * STEP;
        if self.rest_len < len {
            self.add_chunk();
        }
        let node = NonNull::new(self.rest).expect("a chunk was just added");
        // SAFETY: at least `len` bytes of the chunk are left.
        self.rest = unsafe { self.rest.add(len) };
        self.rest_len -= len;
        node
    }

    /// Releases a node's memory.
    ///
    /// # Safety
    /// The node came from this pool's `allocate` with this layout, and is no longer in use.
    #[inline]
    pub(super) unsafe fn free(&mut self, node: NonNull<u8>, layout: Layout) {
        let Some(class) = Self::class(layout) else {
            // SAFETY: nodes of this layout come from the system allocator. The caller guarantees that the node is
            // unused.
            unsafe { dealloc(node.as_ptr(), layout) };
            return;
        };
        if cfg!(debug_assertions) {
            // Poison the memory to expose a use after free.
            // SAFETY: `class * STEP` bytes were handed out, and nobody uses them.
            unsafe { node.write_bytes(0x55, class * STEP) };
        }
        // SAFETY: by this function's contract, `node` is unused and was allocated with `class * STEP` bytes.
        unsafe { self.push(node, class) };
    }

    /// Pops a block from a non-empty free list.
    #[inline(always)]
    fn pop(&mut self, class: usize) -> NonNull<u8> {
        let node = NonNull::new(self.free[class]).expect("the free list is not empty");
        // SAFETY: a free list holds only free nodes of this pool, initialized by `push`.
        self.free[class] = unsafe { node.as_ref().next };
        prefetch(self.free[class].cast(), class * STEP);
        self.non_empty &= !(u64::from(self.free[class].is_null()) << class);
        node.cast()
    }

    /// Puts a block into the free list of its length.
    ///
    /// # Safety
    /// The block must be unused and lie in a chunk of this pool. It must be aligned to `STEP` and be `class * STEP`
    /// bytes long, with `class` at least 1.
    #[inline(always)]
    unsafe fn push(&mut self, block: NonNull<u8>, class: usize) {
        let node = block.cast::<Free>();
        // SAFETY: the caller guarantees that the block is unused, at least one word long, and word-aligned.
        unsafe { node.write(Free { next: self.free[class] }) };
        self.free[class] = node.as_ptr();
        self.non_empty |= 1 << class;
    }

    /// Starts a new chunk when the requested node does not fit in the current one.
    #[cold]
    fn add_chunk(&mut self) {
        if let Some(rest) = NonNull::new(self.rest).filter(|_| self.rest_len >= STEP) {
            // SAFETY: the remainder is unused and aligned like chunks and nodes. It is shorter than the longest node,
            // because the requested node did not fit in it.
            unsafe { self.push(rest, self.rest_len / STEP) };
        }
        if let Some((rest, len)) = self.other_rests.pop() {
            (self.rest, self.rest_len) = (rest.as_ptr(), len);
            return;
        }
        let len = self.chunks_len.clamp(CHUNK_LEN_MIN, CHUNK_LEN_MAX);
        let chunk = Chunk::new(len);
        (self.rest, self.rest_len) = (chunk.start().as_ptr(), len);
        self.chunks.push(chunk);
        self.chunks_len += len;
    }

    /// Takes over another pool's memory, with all nodes that are in it.
    pub(super) fn absorb(&mut self, mut other: Self) {
        for (own, theirs) in self.free.iter_mut().zip(&mut other.free) {
            while let Some(node) = NonNull::new(*theirs) {
                // SAFETY: the list holds only free nodes of the other pool. `push` has initialized each node, and no
                // node is in another list.
                unsafe {
                    *theirs = node.as_ref().next;
                    (*node.as_ptr()).next = *own;
                }
                *own = node.as_ptr();
            }
        }
        self.non_empty |= other.non_empty;
        // Keep the unused remainder of a chunk only if the largest pooled node fits in it. `add_chunk` later uses the
        // remainder as a new chunk, and `allocate` assumes that any node fits there. A smaller remainder would
        // therefore be unsafe.
        let rests = [(NonNull::new(other.rest), other.rest_len)];
        let rests = rests.into_iter().filter_map(|(rest, len)| Some((rest?, len))).chain(other.other_rests.drain(..));
        self.other_rests.extend(rests.filter(|&(_, len)| len >= POOLED_MAX.max(STEP)));
        self.chunks.append(&mut other.chunks);
        self.chunks_len += other.chunks_len;
    }

    /// Leaks the pool's chunks, so that the nodes in them stay valid forever.
    pub(super) fn leak(&mut self) {
        std::mem::forget(std::mem::replace(self, Self::new()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_larger_free_block_is_split_for_smaller_allocations() {
        let layout = |len| Layout::from_size_align(len, STEP).unwrap();
        let mut pool = Pool::new();
        let large: Vec<_> = (0..1000).map(|_| pool.allocate(layout(272))).collect();
        let taken = (pool.chunks_len, pool.rest);
        for block in large {
            // SAFETY: `block` was allocated from this pool with this layout, and is not used again.
            unsafe { pool.free(block, layout(272)) };
        }
        // Each freed block of 272 bytes splits into 11 blocks of 24 bytes, with 8 bytes left over.
        let mut small: Vec<_> = (0..11_000).map(|_| pool.allocate(layout(24))).collect();
        assert_eq!((pool.chunks_len, pool.rest), taken, "fresh memory was taken");
        small.sort_unstable();
        assert!(small.windows(2).all(|two| two[0].addr().get() + 24 <= two[1].addr().get()), "pieces overlap");
        for block in small {
            // SAFETY: `block` was allocated from this pool with this layout, and is not used again.
            unsafe { pool.free(block, layout(24)) };
        }
    }

    #[test]
    fn memory_is_used_again_and_blocks_do_not_overlap() {
        let mut pool = Pool::new();
        let mut kept: Vec<(NonNull<u8>, Layout, u8)> = Vec::new();
        for iteration in 0..20_000usize {
            let len = 8 + iteration * 7919 % 700;
            let layout = Layout::from_size_align(len, if iteration % 50 == 0 { 16 } else { 8 }).unwrap();
            let block = pool.allocate(layout);
            assert!(block.addr().get().is_multiple_of(layout.align()));
            let mark = iteration as u8;
            // SAFETY: the block was just allocated and is `len` bytes long.
            unsafe { block.write_bytes(mark, len) };
            kept.push((block, layout, mark));
            if iteration % 3 != 0 || kept.len() > 500 {
                let (block, layout, mark) = kept.swap_remove(iteration * 31 % kept.len());
                // SAFETY: the block is still allocated and fully initialized.
                let bytes = unsafe { std::slice::from_raw_parts(block.as_ptr(), layout.size()) };
                assert!(bytes.iter().all(|&byte| byte == mark), "another block was written over this one");
                // SAFETY: the block was allocated from this pool with this layout, and is not used again.
                unsafe { pool.free(block, layout) };
            }
        }
        assert!(pool.chunks_len < 2 << 20, "memory is not reused: {}", pool.chunks_len);
        // The blocks stay valid after another pool absorbs this one.
        let mut heir = Pool::new();
        let layout = Layout::from_size_align(64, 8).unwrap();
        kept.push((heir.allocate(layout), layout, 0));
        heir.absorb(pool);
        let (mut pool, before) = (heir, kept.len());
        for iteration in 0..1000usize {
            let block = pool.allocate(layout);
            // SAFETY: the block was just allocated and is 64 bytes long.
            unsafe { block.write_bytes(iteration as u8, 64) };
            kept.push((block, layout, iteration as u8));
        }
        for &(block, layout, mark) in &kept[before..] {
            // SAFETY: the block is still allocated and fully initialized.
            let bytes = unsafe { std::slice::from_raw_parts(block.as_ptr(), layout.size()) };
            assert!(bytes.iter().all(|&byte| byte == mark), "another block was written over this one");
        }
        for (block, layout, _) in kept {
            // SAFETY: the block was allocated from this pool with this layout, and is not used again.
            unsafe { pool.free(block, layout) };
        }
    }
}
