//! An allocator for paths and other short shared byte strings. Blocks have no header, and any thread may free them.
//!
//! This allocator needs less memory than a general allocator, which adds a header word and rounds the size up to a
//! multiple of two words. For a short path, that overhead is a third of the memory. Here, a size is rounded up only to
//! a whole word.
//!
//! One thread may allocate a block and another may free it. For example, the writer allocates a path, and a shard frees
//! it after notifying a client. Free blocks must therefore be able to move between threads.
//!
//! Each thread has one free list per block size. When a list grows too long, the thread moves it to a global list as
//! one *batch*. Other threads can take the batch from there.
//!
//! ```text
//!   per thread          FREE[3] ─▶ o ─▶ o ─▶ o          empty:    takes one global batch
//!                                                       too long: becomes a global batch
//!   global        PUT_ASIDE[3] ─▶ o ─▶ o ─▶ o ...       a batch
//!                                 o ─▶ o ─▶ o ...
//! ```
//!
//! A thread takes only one batch at a time. So the threads that load a tree share the blocks of the tree before it.
//!
//! Freed blocks are never returned to the system, just like freed tree nodes. They are kept for later allocations of
//! the same size, so some memory may stay unused. To limit that waste, this module allocates only short blocks
//! ([`LEN_MAX`]).
//!
//! To let valgrind and the address sanitizer see each block, build with `--cfg zoo_map_unpooled`.

use std::alloc::Layout;
use std::cell::UnsafeCell;
use std::mem::ManuallyDrop;
use std::ptr::{self, NonNull};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

use super::chunk::{Chunk, HUGE_PAGE_LEN, system};
use super::recycle;

/// Block sizes are multiples of a word.
const STEP: usize = size_of::<usize>();
/// The maximum length of a block from this allocator, in bytes. Longer blocks come from the `recycle` module.
///
/// The limit keeps free blocks from wasting too much memory. Unlike the system allocator, this one never merges
/// adjacent free blocks, so it reuses a block only for the same size. Data that keeps growing therefore leaves a free
/// block behind at every size.
///
/// For example, suppose that the data of a million znodes grows word by word to 512 bytes. That would leave 16 GB of
/// free blocks without the limit, but leaves only 280 MB with it.
const LEN_MAX: usize = if cfg!(zoo_map_unpooled) { 0 } else { 64 };
/// The number of size classes. Test builds have one extra class, which normal allocations never use.
const CLASSES: usize = LEN_MAX / STEP + 1 + if cfg!(test) { 1 } else { 0 };
/// The smallest size class, in words. A free block stores the pointer of `Free`, so no block may be smaller.
const CLASS_MIN: usize = size_of::<Free>() / STEP;
/// How many free blocks of one size a thread keeps before it moves them to the global list.
const KEPT_MAX: u32 = 1024;
/// The minimum size of a chunk, in bytes. A thread allocates memory in large chunks and splits them into blocks. Each
/// new chunk is as large as the thread's earlier chunks together, but no larger than a huge page.
const CHUNK_LEN_MIN: usize = 16 << 10;

/// A free block.
struct Free {
    /// The next block in the batch.
    next: *mut Self,
}

/// The first block of a list of free blocks that belongs to no thread.
struct Batch(NonNull<Free>);

// SAFETY: a `Batch` is the only owner of its blocks.
unsafe impl Send for Batch {}

/// The global lists of free blocks, one for each size class. A thread that has too many free blocks moves a batch of
/// them here.
static PUT_ASIDE: [Mutex<Vec<Batch>>; CLASSES] = [const { Mutex::new(Vec::new()) }; CLASSES];

/// Whether each of those lists has a batch. It changes only under that list's lock.
static HAS_BATCHES: [AtomicBool; CLASSES] = [const { AtomicBool::new(false) }; CLASSES];

/// When a thread exits, the unused remainder of its chunk is kept here.
static RESTS: Mutex<Vec<Rest>> = Mutex::new(Vec::new());

/// The unallocated remainder of a chunk.
struct Rest {
    start: *mut u8,
    len: usize,
}

// SAFETY: a `Rest` is the only owner of the raw memory that it points to.
unsafe impl Send for Rest {}

/// Per-thread allocator state.
struct Own {
    lists: [List; CLASSES],
    rest: Rest,
    chunks_len: usize,
}

#[derive(Clone, Copy)]
struct List {
    first: *mut Free,
    len: u32,
}

thread_local! {
    static OWN: UnsafeCell<Own> = const { UnsafeCell::new(Own {
        lists: [List { first: ptr::null_mut(), len: 0 }; CLASSES],
        rest: Rest { start: ptr::null_mut(), len: 0 },
        chunks_len: 0,
    }) };
}

/// Returns the size class for `layout`, which is the block length in words. Returns `None` if the block must come from
/// the `recycle` module instead.
#[inline(always)]
fn class_of(layout: Layout) -> Option<usize> {
    (layout.size() <= LEN_MAX && layout.align() <= STEP).then(|| layout.size().div_ceil(STEP).max(CLASS_MIN))
}

/// Allocates memory for a layout of non-zero size. Any thread may release it with [`free`].
#[inline]
pub(super) fn allocate(layout: Layout) -> NonNull<u8> {
    let Some(class) = class_of(layout) else { return recycle::allocate(layout) };
    // SAFETY: `allocate` is not reentrant, so the thread-local state is borrowed only once.
    let own = OWN.try_with(|own| unsafe { (*own.get()).allocate(class) });
    // `OWN` may already be destroyed if the thread is exiting. In that case, use the system allocator. Allocate the
    // full block size of the size class, because `free` will put the block on a free list for reuse.
    own.unwrap_or_else(|_| system(Layout::from_size_align(class * STEP, STEP).expect("a short block")))
}

/// Releases a block.
///
/// # Safety
/// The block came from [`allocate`] with this layout and is no longer used.
#[inline]
pub(super) unsafe fn free(block: NonNull<u8>, layout: Layout) {
    let Some(class) = class_of(layout) else {
        // SAFETY: blocks of this layout come from `recycle`. The caller guarantees that the block is unused.
        return unsafe { recycle::free(block, layout) };
    };
    let block = block.cast::<Free>();
    // SAFETY: as in `allocate`, no other borrow of the thread-local state is active. The block is at least `CLASS_MIN`
    // words long, word-aligned and unused.
    let own = OWN.try_with(|own| unsafe { (*own.get()).free(block, class) });
    if own.is_err() {
        // SAFETY: the block is unused, word-aligned and large enough for a `Free`. `put_aside` expects a batch of free
        // blocks. This block is a valid batch on its own, because its `next` pointer is null.
        unsafe {
            block.write(Free { next: ptr::null_mut() });
            put_aside(block, class);
        }
    }
}

impl Own {
    #[inline]
    fn allocate(&mut self, class: usize) -> NonNull<u8> {
        let list = &mut self.lists[class];
        let Some(block) = NonNull::new(list.first) else { return self.allocate_slowly(class) };
        // SAFETY: a block on the free list is unused, was initialized by `free`, and belongs to this thread.
        list.first = unsafe { block.as_ref().next };
        list.len = list.len.saturating_sub(1);
        block.cast()
    }

    /// The slow path for an empty free list.
    #[cold]
    fn allocate_slowly(&mut self, class: usize) -> NonNull<u8> {
        if let Some(Batch(first)) = take_batch(class) {
            // The batch's length is unknown, so count it as 0. An inexact `len` is acceptable, because its only purpose
            // is to limit the list's growth.
            // SAFETY: this thread now owns the batch, whose blocks were initialized by `free`.
            self.lists[class] = List { first: unsafe { first.as_ref().next }, len: 0 };
            return first.cast();
        }
        let len = class * STEP;
        if self.rest.len < len {
            self.add_chunk();
        }
        let block = NonNull::new(self.rest.start).expect("a chunk was just added");
        // SAFETY: at least `len` bytes of the chunk are left.
        self.rest.start = unsafe { self.rest.start.add(len) };
        self.rest.len -= len;
        block
    }

    /// Starts a new chunk, because the remainder of the current one is too short for the requested block. If that
    /// remainder can hold a smaller block, it is added to the free list of its size.
    fn add_chunk(&mut self) {
        let steps = self.rest.len / STEP;
        if let Some(rest) = NonNull::new(self.rest.start)
            && steps >= CLASS_MIN
        {
            // SAFETY: the remainder is unused, holds `steps * STEP` bytes, and is shorter than the longest block.
            unsafe { self.free(rest.cast(), steps) };
        }
        let left = RESTS.lock().unwrap_or_else(PoisonError::into_inner).pop();
        self.rest = left.unwrap_or_else(|| {
            let len = self.chunks_len.clamp(CHUNK_LEN_MIN, HUGE_PAGE_LEN);
            self.chunks_len += len;
            Rest { start: ManuallyDrop::new(Chunk::new(len)).start().as_ptr(), len }
        });
    }

    /// # Safety
    /// The block must be word-aligned, unused, and `class * STEP` bytes long. `class` must be at least [`CLASS_MIN`].
    #[inline]
    unsafe fn free(&mut self, block: NonNull<Free>, class: usize) {
        let list = &mut self.lists[class];
        if list.len >= KEPT_MAX
            && let Some(first) = NonNull::new(list.first)
        {
            // SAFETY: this thread owns the list and stops using it.
            unsafe { put_aside(first, class) };
            (list.first, list.len) = (ptr::null_mut(), 0);
        }
        // SAFETY: the block is unused and large enough, by this function's contract.
        unsafe { block.write(Free { next: list.first }) };
        list.first = block.as_ptr();
        list.len += 1;
    }
}

/// Pushes a batch onto the global list.
///
/// # Safety
/// `batch` heads a list of free blocks of this class. The caller owns the list and must not use it afterwards.
unsafe fn put_aside(batch: NonNull<Free>, class: usize) {
    let mut batches = PUT_ASIDE[class].lock().unwrap_or_else(PoisonError::into_inner);
    batches.push(Batch(batch));
    HAS_BATCHES[class].store(true, Ordering::Relaxed);
}

fn take_batch(class: usize) -> Option<Batch> {
    // While a tree grows, every allocation comes here. The hint spares them the lock.
    if !HAS_BATCHES[class].load(Ordering::Relaxed) {
        return None;
    }
    let mut batches = PUT_ASIDE[class].lock().unwrap_or_else(PoisonError::into_inner);
    HAS_BATCHES[class].store(batches.len() > 1, Ordering::Relaxed);
    batches.pop()
}

impl Drop for Own {
    /// Hands the exiting thread's free memory to other threads.
    fn drop(&mut self) {
        for (class, list) in self.lists.iter().enumerate() {
            if let Some(first) = NonNull::new(list.first) {
                // SAFETY: this thread owns the list and stops using it.
                unsafe { put_aside(first, class) };
            }
        }
        // Leave the unused end of this thread's chunk to other threads, but only if the largest block fits in it.
        if self.rest.len >= CLASSES * STEP {
            let rest = Rest { start: self.rest.start, len: self.rest.len };
            RESTS.lock().unwrap_or_else(PoisonError::into_inner).push(rest);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::mpsc;
    use std::thread;

    use super::*;

    /// A block filled with a marker byte that must stay intact until the block is freed.
    struct Marked(NonNull<u8>, Layout, u8);

    // SAFETY: a `Marked` is the only owner of its block.
    unsafe impl Send for Marked {}

    impl Marked {
        fn new(len: usize, mark: u8) -> Self {
            let layout = Layout::from_size_align(len, 4).expect("short");
            let block = allocate(layout);
            // SAFETY: the block was just allocated and has `len` bytes.
            unsafe { block.write_bytes(mark, len) };
            Self(block, layout, mark)
        }
    }

    impl Drop for Marked {
        fn drop(&mut self) {
            let Self(block, layout, mark) = *self;
            // SAFETY: the block is owned, fully initialized, and not used again.
            unsafe {
                let bytes = NonNull::slice_from_raw_parts(block, layout.size()).as_ref();
                assert!(bytes.iter().all(|&byte| byte == mark), "another block was written over this one");
                free(block, layout);
            }
        }
    }

    #[test]
    fn blocks_stay_intact_when_freed_by_any_thread() {
        const ITERATIONS: usize = if cfg!(miri) { 300 } else { 60_000 };
        let makers: Vec<_> = (0..3_usize)
            .map(|maker| {
                let (sender, receiver) = mpsc::channel();
                let freer = thread::spawn(move || receiver.into_iter().for_each(drop::<Marked>));
                let maker = thread::spawn(move || {
                    let mut kept = Vec::new();
                    for iteration in 0..ITERATIONS {
                        let len = 1 + (iteration * 7919 + maker * 131) % (LEN_MAX + 64);
                        kept.push(Marked::new(len, iteration as u8));
                        if kept.len() > 100 {
                            let one = kept.swap_remove(iteration * 31 % kept.len());
                            // This thread frees a third of the blocks and sends the rest to another thread.
                            if iteration % 3 == 0 { drop(one) } else { sender.send(one).expect("receiver is alive") }
                        }
                    }
                });
                (maker, freer)
            })
            .collect();
        for (maker, freer) in makers {
            maker.join().expect("no block was corrupted");
            freer.join().expect("no block was corrupted");
        }
    }

    #[test]
    fn blocks_freed_by_one_thread_are_reused_by_another() {
        const CLASS: usize = CLASSES - 1;
        const COUNT: usize = 3 * KEPT_MAX as usize;
        let make = || {
            thread::spawn(|| {
                // SAFETY: `allocate` is not reentrant, so the thread-local state is borrowed only once.
                let make = || OWN.with(|own| unsafe { (*own.get()).allocate(CLASS) }).expose_provenance();
                (0..COUNT).map(|_| make()).collect::<BTreeSet<_>>()
            })
            .join()
            .expect("the allocating thread succeeds")
        };
        let made = make();
        let given = made.clone();
        thread::spawn(move || {
            for address in given {
                let block = NonNull::new(ptr::with_exposed_provenance_mut(address.get())).expect("an address");
                // SAFETY: the block was allocated with the size class `CLASS`, and the allocating thread no longer uses
                // it.
                OWN.with(|own| unsafe { (*own.get()).free(block, CLASS) });
            }
        })
        .join()
        .expect("the freeing thread succeeds");
        assert!(make() == made, "freed blocks were not reused");
    }
}
