//! Keeps a thread's freed blocks of medium size, such as the data of znodes, for its next allocations.
//!
//! A batch of writes frees about as many blocks as the next one allocates. glibc keeps only seven of each size at hand.
//! It merges the others with their neighbors, which are not in the CPU cache. That took a sixth of a write's time.
//!
//! Unlike the blocks of the `blocks` module, these come from the system allocator and return to it. So a size that is no
//! longer used wastes at most [`KEPT_BYTES_MAX`].

use std::alloc::{Layout, dealloc};
use std::cell::Cell;
use std::ptr::{self, NonNull};

use super::cache::prefetch;
use super::chunk::system;

/// Lengths are rounded up to a whole word, as the system allocator would do anyway.
const STEP: usize = size_of::<usize>();
/// Longer blocks are not kept, because copying their contents costs more than allocating them.
const LEN_MAX: usize = if cfg!(zoo_map_unpooled) { 0 } else { 1 << 10 };
/// Beyond this size, a thread returns all its free blocks to the system allocator.
const KEPT_BYTES_MAX: usize = 1 << 20;
const CLASSES: usize = LEN_MAX / STEP + 1;

/// One thread's free blocks.
///
/// Invariant: `lists[class]` is null or points to an unused block with `layout_of(class)` from the system allocator. The
/// block's first word is such a pointer again.
struct Kept {
    lists: [Cell<*mut u8>; CLASSES],
    bytes: Cell<usize>,
}

thread_local! {
    static KEPT: Kept = const { Kept { lists: [const { Cell::new(ptr::null_mut()) }; CLASSES], bytes: Cell::new(0) } };
}

/// The length in words of a block that may be kept.
fn class_of(layout: Layout) -> Option<usize> {
    (layout.size() <= LEN_MAX && layout.align() <= STEP).then(|| layout.size().div_ceil(STEP))
}

fn layout_of(class: usize) -> Layout {
    Layout::from_size_align(class * STEP, STEP).expect("a short block")
}

/// Allocates memory for a layout of non-zero size. Any thread may release it with [`free`].
#[inline]
pub(super) fn allocate(layout: Layout) -> NonNull<u8> {
    let Some(class) = class_of(layout) else { return system(layout) };
    KEPT.try_with(|kept| kept.pop(class)).ok().flatten().unwrap_or_else(|| system(layout_of(class)))
}

/// Releases a block.
///
/// # Safety
/// The block came from [`allocate`] with this layout, and is no longer used.
#[inline]
pub(super) unsafe fn free(block: NonNull<u8>, layout: Layout) {
    let class = class_of(layout);
    // SAFETY: the block is unused. `allocate` took it from the system allocator: with `layout_of(class)` if it has a
    // class, and otherwise with `layout`. If the thread is exiting, `push` does not run.
    unsafe {
        if class.is_none_or(|class| KEPT.try_with(|kept| kept.push(block, class)).is_err()) {
            dealloc(block.as_ptr(), class.map_or(layout, layout_of));
        }
    }
}

impl Kept {
    fn pop(&self, class: usize) -> Option<NonNull<u8>> {
        let block = NonNull::new(self.lists[class].get())?;
        // SAFETY: by the type's invariant, the block starts with a pointer.
        let next = unsafe { block.cast::<*mut u8>().read() };
        prefetch(next, (class * STEP).min(128));
        self.lists[class].set(next);
        self.bytes.set(self.bytes.get() - class * STEP);
        Some(block)
    }

    /// # Safety
    /// The block is unused, and came from the system allocator with `layout_of(class)`.
    unsafe fn push(&self, block: NonNull<u8>, class: usize) {
        if self.bytes.get() + class * STEP > KEPT_BYTES_MAX {
            self.clear();
        }
        // SAFETY: the block is unused and aligned. It holds at least one word, because its size is not zero.
        unsafe { block.cast::<*mut u8>().write(self.lists[class].replace(block.as_ptr())) };
        self.bytes.set(self.bytes.get() + class * STEP);
    }

    #[cold]
    fn clear(&self) {
        for class in 0..CLASSES {
            while let Some(block) = self.pop(class) {
                // SAFETY: by the type's invariant, the block is unused and has this layout. It has left its list.
                unsafe { dealloc(block.as_ptr(), layout_of(class)) };
            }
        }
    }
}

impl Drop for Kept {
    fn drop(&mut self) {
        self.clear();
    }
}

#[cfg(all(test, not(zoo_map_unpooled)))]
mod tests {
    use super::*;

    fn allocate_and_free(len: usize, count: usize) -> Vec<NonNull<u8>> {
        let layout = Layout::from_size_align(len, 4).expect("short");
        let blocks: Vec<_> = (0..count).map(|_| allocate(layout)).collect();
        for &block in &blocks {
            // SAFETY: the block was just allocated with this layout, and is freed once.
            unsafe {
                block.write_bytes(0xff, len);
                free(block, layout);
            }
        }
        blocks
    }

    #[test]
    fn freed_blocks_are_reused_up_to_a_limit() {
        let kept = || KEPT.with(|kept| kept.bytes.get());
        let first = allocate_and_free(97, 50);
        assert!(allocate_and_free(104, 50).iter().eq(first.iter().rev()), "both lengths take 13 words");
        allocate_and_free(LEN_MAX + 1, 5);
        assert_eq!(kept(), 50 * 104, "long blocks are not kept");
        allocate_and_free(LEN_MAX, KEPT_BYTES_MAX / LEN_MAX + 5);
        assert!(kept() <= KEPT_BYTES_MAX);
        assert!(KEPT.with(|kept| kept.pop(13)).is_none(), "a size that is no longer used has left");
    }
}
