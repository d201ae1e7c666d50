//! Allocates the tree's small blocks, and reuses those that the last batches have freed.
//!
//! A batch frees about as many blocks as the next one needs, and they are still in the cache. The allocator would instead visit
//! the page of each, and later hand out cold blocks. In a large tree, that takes a fifth of a write's time.
//!
//! Blocks are kept only inside [`keeping_spares`], so only the writer's thread has any. [`release_spares`] returns them.

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::cell::Cell;
use std::ptr::NonNull;

use super::cache::prefetch;

/// The sizes of small blocks are rounded up to a multiple of this, which is also their alignment.
const STEP: usize = 8;
const SIZES: usize = 32;
/// Enough for a batch of about 1,500 small writes.
const BYTES_MAX: usize = 1 << 20;

/// The top of a stack of blocks. The first word of each block links to the one below.
type Link = Option<NonNull<u8>>;

const _: () = assert!(size_of::<Link>() <= STEP && align_of::<Link>() <= STEP);

/// Releases the spares when its thread ends. With a destructor of their own, each access would have to check its state.
struct Release;

thread_local! {
    /// The blocks of each size. Each was allocated with the [`layout_of`] its index, and nothing else refers to it.
    static STACKS: [Cell<Link>; SIZES] = const { [const { Cell::new(None) }; SIZES] };
    static BYTES: Cell<usize> = const { Cell::new(0) };
    /// Blocks are kept while `BYTES` is below this. It is zero outside [`keeping_spares`].
    static LIMIT: Cell<usize> = const { Cell::new(0) };
    static RELEASE: Release = const { Release };
}

impl Drop for Release {
    fn drop(&mut self) {
        LIMIT.set(0);
        release_spares();
    }
}

#[inline(always)]
fn pop(index: usize) -> Link {
    let block = STACKS.with(|stacks| stacks[index].get())?;
    // SAFETY: `push` has written a link to the block, and nothing else has used the block since.
    let next = unsafe { block.cast::<Link>().read() };
    let size = layout_of(index).size();
    STACKS.with(|stacks| stacks[index].set(next));
    BYTES.replace(BYTES.get() - size);
    if let Some(next) = next {
        prefetch(next.as_ptr(), size);
    }
    Some(block)
}

/// Returns whether it has taken the block.
///
/// # Safety
/// The block was allocated with the [`layout_of`] `index`, and nothing else uses it.
#[inline(always)]
unsafe fn push(index: usize, block: NonNull<u8>) -> bool {
    let is_kept = BYTES.get() < LIMIT.get();
    if is_kept {
        BYTES.replace(BYTES.get() + layout_of(index).size());
        let below = STACKS.with(|stacks| stacks[index].replace(Some(block)));
        // SAFETY: the caller gives the block up. Its size and alignment are at least `STEP`, which fits a link.
        unsafe { block.cast::<Link>().write(below) };
    }
    is_kept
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
#[inline(always)]
pub(super) fn allocate(layout: Layout) -> NonNull<u8> {
    assert!(layout.size() > 0, "a block begins with a version or a count");
    let index = index_of(layout);
    if let Some(index) = index
        && let Some(block) = pop(index)
    {
        return block;
    }
    // SAFETY: neither layout has the size zero.
    NonNull::new(unsafe { alloc(index.map_or(layout, layout_of)) }).unwrap_or_else(|| handle_alloc_error(layout))
}

/// Frees a block.
///
/// # Safety
/// [`allocate`] has returned it for the same `layout`, and nothing uses it now or later.
#[inline(always)]
pub(super) unsafe fn free(block: NonNull<u8>, layout: Layout) {
    let index = index_of(layout);
    // SAFETY: `allocate` has derived the same index and layout, and the caller gives the block up.
    unsafe {
        if !index.is_some_and(|index| push(index, block)) {
            dealloc(block.as_ptr(), index.map_or(layout, layout_of));
        }
    }
}

/// Keeps the blocks that `work` frees for this thread's next allocations.
pub(crate) fn keeping_spares<T>(work: impl FnOnce() -> T) -> T {
    // A thread that is ending could not release them any more.
    LIMIT.set(RELEASE.try_with(|_| BYTES_MAX).unwrap_or(0));
    let result = work();
    LIMIT.set(0);
    result
}

/// Returns this thread's spare blocks to the allocator.
pub(crate) fn release_spares() {
    for index in 0..SIZES {
        while let Some(block) = pop(index) {
            // SAFETY: by the invariant of `stacks`, the block has this layout and no other owner.
            unsafe { dealloc(block.as_ptr(), layout_of(index)) };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_of_all_sizes_are_reused_within_the_limit() {
        let layouts =
            || (1..300).cycle().take(20_000).map(|size| Layout::from_size_align(size, 1 << (size % 5)).unwrap());
        for round in 0..3 {
            let blocks: Vec<_> = layouts().map(allocate).collect();
            assert_eq!(BYTES.get(), 0, "round {round} has used them");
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
            assert_eq!((BYTES_MAX..BYTES_MAX + SIZES * STEP).contains(&BYTES.get()), round > 0);
        }
        release_spares();
        assert_eq!(BYTES.get(), 0);
    }
}
