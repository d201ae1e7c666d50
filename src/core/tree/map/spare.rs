//! Allocates the tree's small blocks, and reuses those that the last batches have freed.
//!
//! A batch frees about as many blocks as the next one needs, and they are still in the cache. The allocator would instead visit
//! the page of each, and later hand out cold blocks. In a large tree, that takes a fifth of a write's time.
//!
//! Blocks are kept only inside [`keeping_spares`], so only the writer's thread has any. [`release_spares`] returns them.

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::cell::RefCell;
use std::ptr::NonNull;

use super::cache::prefetch;

/// The sizes of small blocks are rounded up to a multiple of this, which is also their alignment.
const STEP: usize = 8;
const SIZES: usize = 32;
/// Enough for a batch of about 1,500 small writes.
const BYTES_MAX: usize = 1 << 20;

struct Spares {
    /// The blocks of each size. Each was allocated with the [`layout_of`] its index, and nothing else refers to it.
    stacks: [Vec<NonNull<u8>>; SIZES],
    bytes: usize,
    is_keeping: bool,
}

thread_local!(static SPARES: RefCell<Spares> = const { RefCell::new(Spares::new()) });

impl Spares {
    const fn new() -> Self {
        Self { stacks: [const { Vec::new() }; SIZES], bytes: 0, is_keeping: false }
    }

    #[inline]
    fn pop(&mut self, index: usize) -> Option<NonNull<u8>> {
        let block = self.stacks[index].pop()?;
        let size = layout_of(index).size();
        self.bytes -= size;
        if let Some(next) = self.stacks[index].last() {
            prefetch(next.as_ptr(), size);
        }
        Some(block)
    }

    /// Returns whether it has taken the block.
    #[inline]
    fn push(&mut self, index: usize, block: NonNull<u8>) -> bool {
        let is_kept = self.is_keeping && self.bytes < BYTES_MAX;
        if is_kept {
            self.bytes += layout_of(index).size();
            self.stacks[index].push(block);
        }
        is_kept
    }
}

impl Drop for Spares {
    fn drop(&mut self) {
        for (index, stack) in self.stacks.iter().enumerate() {
            // SAFETY: by the invariant of `stacks`, the block has this layout and no other owner.
            stack.iter().for_each(|block| unsafe { dealloc(block.as_ptr(), layout_of(index)) });
        }
    }
}

/// The stack for a small block.
#[inline]
fn index_of(layout: Layout) -> Option<usize> {
    Some(layout.size().checked_sub(1)? / STEP).filter(|index| *index < SIZES && layout.align() <= STEP)
}

#[inline]
fn layout_of(index: usize) -> Layout {
    Layout::from_size_align((index + 1) * STEP, STEP).expect("a small size and a power of two")
}

/// Returns an uninitialized block that fits `layout`.
#[inline]
pub(super) fn allocate(layout: Layout) -> NonNull<u8> {
    assert!(layout.size() > 0, "a block begins with a version or a count");
    let index = index_of(layout);
    // The thread's spares are gone while it ends.
    let spare = index.and_then(|index| SPARES.try_with(|spares| spares.borrow_mut().pop(index)).ok()?);
    // SAFETY: neither layout has the size zero.
    let block = spare.or_else(|| NonNull::new(unsafe { alloc(index.map_or(layout, layout_of)) }));
    block.unwrap_or_else(|| handle_alloc_error(layout))
}

/// Frees a block.
///
/// # Safety
/// [`allocate`] has returned it for the same `layout`, and nothing uses it now or later.
#[inline]
pub(super) unsafe fn free(block: NonNull<u8>, layout: Layout) {
    let index = index_of(layout);
    if !index.is_some_and(|index| SPARES.try_with(|spares| spares.borrow_mut().push(index, block)) == Ok(true)) {
        // SAFETY: `allocate` has derived the same layout, and the caller gives the block up.
        unsafe { dealloc(block.as_ptr(), index.map_or(layout, layout_of)) };
    }
}

/// Keeps the blocks that `work` frees for this thread's next allocations.
pub(crate) fn keeping_spares<T>(work: impl FnOnce() -> T) -> T {
    SPARES.with_borrow_mut(|spares| spares.is_keeping = true);
    let result = work();
    SPARES.with_borrow_mut(|spares| spares.is_keeping = false);
    result
}

/// Returns this thread's spare blocks to the allocator.
pub(crate) fn release_spares() {
    let _ = SPARES.try_with(|spares| spares.replace(Spares::new()));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spare_bytes() -> usize {
        SPARES.with_borrow(|spares| spares.bytes)
    }

    #[test]
    fn blocks_of_all_sizes_are_reused_within_the_limit() {
        let layouts =
            || (1..300).cycle().take(20_000).map(|size| Layout::from_size_align(size, 1 << (size % 5)).unwrap());
        for round in 0..3 {
            let blocks: Vec<_> = layouts().map(allocate).collect();
            assert_eq!(spare_bytes(), 0, "round {round} has used them");
            for (block, layout) in blocks.iter().zip(layouts()) {
                assert!(block.addr().get().is_multiple_of(layout.align()));
                // SAFETY: the block has at least this size.
                unsafe { block.write_bytes(7, layout.size()) };
            }
            // SAFETY: each block was allocated for its layout, and is freed once.
            let free_all = || blocks.iter().zip(layouts()).for_each(|(block, layout)| unsafe { free(*block, layout) });
            if round == 0 {
                free_all()
            } else {
                keeping_spares(free_all)
            }
            assert_eq!((BYTES_MAX..BYTES_MAX + SIZES * STEP).contains(&spare_bytes()), round > 0);
        }
        release_spares();
        assert_eq!(spare_bytes(), 0);
    }
}
