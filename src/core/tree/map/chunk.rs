//! The large pieces of memory that the map's allocators divide.
//!
//! A chunk of one huge page comes directly from the kernel. glibc would use twice the address space to align it, and would
//! keep that after the tree is dropped. A server under `ulimit -v` then had no space to load its next tree.

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::ptr::{self, NonNull};
use std::sync::atomic::{AtomicUsize, Ordering};

/// The huge page size on x86-64, and on AArch64 with 4 KiB base pages.
pub(super) const HUGE_PAGE_LEN: usize = 2 << 20;

static MAPPED_BYTES: AtomicUsize = AtomicUsize::new(0);

/// The bytes that all trees of this process have taken from the kernel, and not from the global allocator.
pub fn mapped_bytes() -> usize {
    MAPPED_BYTES.load(Ordering::Relaxed)
}

/// Uninitialized memory, which is freed on drop.
pub(super) struct Chunk {
    start: NonNull<u8>,
    len: usize,
}

impl Chunk {
    /// `len` must not be 0.
    pub(super) fn new(len: usize) -> Self {
        Self { start: if is_mapped(len) { map_huge_page() } else { system(layout_of(len)) }, len }
    }

    pub(super) const fn start(&self) -> NonNull<u8> {
        self.start
    }
}

impl Drop for Chunk {
    fn drop(&mut self) {
        if is_mapped(self.len) {
            // SAFETY: the chunk owns exactly this mapping. Its owner no longer uses the memory.
            unsafe { libc::munmap(self.start.as_ptr().cast(), self.len) };
            MAPPED_BYTES.fetch_sub(self.len, Ordering::Relaxed);
        } else {
            // SAFETY: `new` has allocated the chunk with this layout. Its owner no longer uses the memory.
            unsafe { dealloc(self.start.as_ptr(), layout_of(self.len)) };
        }
    }
}

/// Miri cannot unmap a part of a mapping.
const fn is_mapped(len: usize) -> bool {
    len == HUGE_PAGE_LEN && !cfg!(miri)
}

fn layout_of(len: usize) -> Layout {
    Layout::from_size_align(len, 64).expect("a chunk's length is in range")
}

fn map_huge_page() -> NonNull<u8> {
    let (access, kind) = (libc::PROT_READ | libc::PROT_WRITE, libc::MAP_PRIVATE | libc::MAP_ANONYMOUS);
    // SAFETY: the kernel chooses an unused range.
    let area = unsafe { libc::mmap(ptr::null_mut(), 2 * HUGE_PAGE_LEN, access, kind, -1, 0) };
    if area == libc::MAP_FAILED {
        handle_alloc_error(layout_of(HUGE_PAGE_LEN));
    }
    // Keep the highest aligned page. Mappings grow downwards, so the kernel can then join it with the previous chunk.
    let after = area.addr() % HUGE_PAGE_LEN;
    let before = HUGE_PAGE_LEN - after;
    // SAFETY: `before`, the page and `after` add up to the new mapping, which nothing else uses. Each is a whole number of
    // base pages. Unmapping 0 bytes fails and has no effect. The advice does not change any contents.
    let start = unsafe {
        let start = area.byte_add(before);
        libc::munmap(area, before);
        libc::munmap(start.byte_add(HUGE_PAGE_LEN), after);
        // A lookup visits scattered nodes, so with small pages, page table walks cost as much as loading the nodes
        // (measured: a third of a write's time). This is only a hint, so failure is harmless.
        libc::madvise(start, HUGE_PAGE_LEN, libc::MADV_HUGEPAGE);
        start
    };
    MAPPED_BYTES.fetch_add(HUGE_PAGE_LEN, Ordering::Relaxed);
    NonNull::new(start.cast()).expect("a mapping does not begin at 0")
}

/// Allocates from the system allocator.
pub(super) fn system(layout: Layout) -> NonNull<u8> {
    // SAFETY: `alloc` requires a nonzero size. The map module allocates only nodes, shared bytes and chunks, and none
    // of them is empty. A node holds at least a version number, and shared bytes hold at least a reference count.
    NonNull::new(unsafe { alloc(layout) }).unwrap_or_else(|| handle_alloc_error(layout))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_are_aligned_and_do_not_overlap() {
        let chunks = [HUGE_PAGE_LEN, 4096, HUGE_PAGE_LEN, HUGE_PAGE_LEN].map(Chunk::new);
        for (mark, chunk) in chunks.iter().enumerate() {
            assert!(chunk.start.addr().get().is_multiple_of(if is_mapped(chunk.len) { HUGE_PAGE_LEN } else { 64 }));
            // SAFETY: the chunk has this length.
            unsafe { chunk.start.write_bytes(mark as u8, chunk.len) };
        }
        // SAFETY: these bytes are within their chunks, and were just written.
        let ends =
            chunks.each_ref().map(|chunk| unsafe { [chunk.start.read(), chunk.start.add(chunk.len - 1).read()] });
        assert_eq!(ends, [[0; 2], [1; 2], [2; 2], [3; 2]]);
    }
}
