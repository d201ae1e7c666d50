//! The settings and figures of mimalloc. No library of ours may name that crate: it also replaces `malloc` in every
//! program that links it.

use std::ffi::c_long;
use std::sync::atomic::{AtomicU64, Ordering};

use mimalloc::{Arena, ReserveOptions, option_set, sys};
use zoo_runtime::rt::allocator::{self, Allocator, HeapSizes};
use zoo_runtime::rt::limits;

/// An *arena* is address space that mimalloc reserves at once, and never unmaps. This is its default size, in bytes.
const ARENA_BYTES: u64 = 1 << 30;
/// Enough for a small server: mimalloc sets 32 MiB aside for each of its kinds of pages.
const FIRST_ARENA_BYTES: u64 = 128 << 20;

/// mimalloc counts an arena that the program has reserved as committed, and counts its pages again when it uses them.
static COUNTED_TWICE: AtomicU64 = AtomicU64::new(0);

/// The first allocation would reserve an arena, and Rust's runtime allocates before `main`.
// SAFETY: the loader calls each pointer in this section as a C function, after mimalloc's own constructor, which has a
// priority. `configure` needs nothing from Rust's runtime.
#[unsafe(link_section = ".init_array")]
#[used]
static CONFIGURE: extern "C" fn() = configure;

extern "C" fn configure() {
    let limits = [limits::address_space(), limits::data()];
    match limits.into_iter().flatten().map(|limit| limit.soft).filter(|&limit| limit < u64::MAX).min() {
        None => reserve_first_arena(FIRST_ARENA_BYTES),
        // Reservations count towards `ulimit -v` and `ulimit -d`. After a cleanup, the large first arena can serve blocks
        // of any size. The later ones are small, so that they leave space for the stacks of new threads.
        Some(limit) => {
            reserve_first_arena((limit / 8 * 5).min(ARENA_BYTES));
            option_set(sys::mi_option_arena_reserve, ((limit / 16).min(ARENA_BYTES) >> 10) as c_long);
            // A large vector would otherwise reserve twice its size when it grows.
            option_set(sys::mi_option_remap_threshold, 0);
        }
    }
    allocator::register(&Mimalloc);
}

/// Huge pages save a third of a write's time in a large tree, but multiply the memory of an idle server. So only the
/// later arenas get them.
fn reserve_first_arena(bytes: u64) {
    let allows_huge_pages = mimalloc::option_is_enabled(sys::mi_option_allow_thp);
    option_set(sys::mi_option_allow_thp, 0);
    if let Some(arena) = Arena::reserve_from_os(bytes as usize, ReserveOptions { commit: true, ..Default::default() }) {
        allocator::avoid_huge_pages(arena.area());
        COUNTED_TWICE.store(bytes, Ordering::Relaxed);
    }
    // With the default of 2, one live block would keep a whole huge page from returning to the kernel.
    option_set(sys::mi_option_allow_thp, allows_huge_pages.into());
}

struct Mimalloc;

impl Allocator for Mimalloc {
    fn release(&self) {
        mimalloc::collect(true);
    }

    fn sizes(&self) -> Option<HeapSizes> {
        // The crate offers these figures only as JSON. Parsing all 15 KB of it would delay the requests.
        let json = mimalloc::stats_json()?;
        let current = |name: &str| {
            let value = json.as_str().split_once(name)?.1.split_once(r#""current":"#)?.1.split_once('}')?.0;
            value.trim().parse().ok().map(|bytes: i64| bytes.max(0).unsigned_abs())
        };
        let allocated = current(r#""allocated""#)?;
        let committed = current(r#""committed""#)?.saturating_sub(COUNTED_TWICE.load(Ordering::Relaxed));
        // If the kernel does not overcommit, mimalloc does not count the pages of the first arena.
        Some(HeapSizes { reserved: current(r#""reserved""#)?, committed: committed.max(allocated), allocated })
    }
}
