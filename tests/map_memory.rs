//! Checks that the versioned map frees all its memory. A pin keeps an old version of the map alive. One run drops the
//! pins before it drops the map's heap. Another run drops the heap first, and then drops the pins on another thread.
//!
//! This is a separate test binary, because its allocator counts every byte of the process.

use std::alloc::{GlobalAlloc, Layout, System};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicIsize, Ordering};
use std::thread;

use zoo_core::tree::map::{Entry, Heap, Map, hash_str};

struct Counting;

static ALLOCATED: AtomicIsize = AtomicIsize::new(0);

// SAFETY: this allocator only counts bytes, and forwards every call to the system allocator.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATED.fetch_add(layout.size() as isize, Ordering::SeqCst);
        // SAFETY: as the caller promises.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        ALLOCATED.fetch_sub(layout.size() as isize, Ordering::SeqCst);
        // SAFETY: the caller guarantees that `block` came from this allocator with this `layout`. This allocator gets
        // all its blocks from `System`.
        unsafe { System.dealloc(block, layout) }
    }
}

#[global_allocator]
static COUNTING: Counting = Counting;

fn allocated() -> isize {
    ALLOCATED.load(Ordering::SeqCst)
}

#[derive(Clone)]
struct File {
    path: Arc<str>,
    data: Arc<[u8]>,
}

impl Entry for File {
    type Key = str;

    fn key(&self) -> &str {
        &self.path
    }

    fn hash(key: &str, seed: u64) -> u64 {
        hash_str(seed, key)
    }

    fn matches(&self, key: &str) -> bool {
        *self.path == *key
    }
}

const FILES: usize = 20_000;

fn edit_with_versions_alive(pins_go_first: bool) {
    let mut heap = Heap::new(3);
    let mut map = Map::<File>::new();
    let mut pins = VecDeque::new();
    for step in 0..3 * FILES {
        let path = format!("/file-{}", step * 7919 % FILES);
        if step % 5 == 4 {
            map.remove(&mut heap, &path);
        } else if let Some(file) = map.get_mut(&mut heap, &path) {
            file.data = vec![1; step % 300].into();
        } else {
            map.insert(&mut heap, File { path: path.as_str().into(), data: vec![0; 100].into() });
        }
        if step % 10 == 0 {
            pins.push_back(heap.freeze());
            // Drop pins from the middle, so that the oldest ones live long, as a snapshot's pin would.
            if pins.len() > 20 {
                let keep = pins.len() / 2;
                pins.remove(keep);
            }
            heap.reclaim();
        }
    }
    let allocated = allocated();
    assert!(allocated > (map.len() * 100) as isize, "{allocated} bytes for {} files", map.len());
    map.clear(&mut heap);
    if pins_go_first {
        drop(pins);
        heap.reclaim();
        assert_eq!(heap.stats().bytes, 0);
    } else {
        drop(heap);
        thread::spawn(move || drop(pins)).join().expect("the last reader does not panic");
    }
}

#[test]
fn all_memory_is_freed() {
    // Warm up, so that the permanent allocations of the test harness and the threads are not counted.
    edit_with_versions_alive(false);
    for pins_go_first in [true, false] {
        let before = allocated();
        edit_with_versions_alive(pins_go_first);
        let after = allocated();
        // Allow a small difference, because the test harness may allocate to print a line meanwhile.
        assert!((after - before).abs() < 4096, "{} bytes are left", after - before);
    }
}
