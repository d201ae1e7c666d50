//! Deterministic counts. Prints the allocations per request, and provides the workloads that `benches/counts` runs
//! under callgrind or strace.
//!
//! ```sh
//! cargo bench --profile dist --bench counted                                        # the table of allocations
//! benches/counts                                                     # all counts, compared with the committed ones
//! ```

#[path = "../parts/mod.rs"]
mod parts;

mod load;

use std::alloc::{GlobalAlloc, Layout};
use std::hint::black_box;
use std::sync::atomic::{AtomicU64, Ordering};

use clap::{Parser, Subcommand};
use zoo_core::watch::WatchKind;
use zoo_core::wire::op::OpCode;

use mimalloc::MiMalloc;
use parts::client::Shape;
use parts::reads::{Reads, Watches};
use parts::replicas::Replicas;
use parts::writes::Writes;

/// Counts calls to the binary's allocator. Growing a block counts as an allocation.
struct Counting;

static ALLOCATIONS: AtomicU64 = AtomicU64::new(0);
static BYTES: AtomicU64 = AtomicU64::new(0);

fn count(len: usize) {
    ALLOCATIONS.fetch_add(1, Ordering::Relaxed);
    BYTES.fetch_add(len as u64, Ordering::Relaxed);
}

// SAFETY: this allocator only updates counters and forwards every call to the binary's allocator.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size());
        // SAFETY: as the caller promises.
        unsafe { MiMalloc.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(layout.size());
        // SAFETY: as the caller promises.
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, len: usize) -> *mut u8 {
        count(len.saturating_sub(layout.size()));
        // SAFETY: the arguments are passed on unchanged, and the caller guarantees that they are valid for `realloc`.
        unsafe { MiMalloc.realloc(block, layout, len) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: as the caller promises.
        unsafe { MiMalloc.dealloc(block, layout) }
    }
}

#[global_allocator]
static COUNTING: Counting = Counting;

/// Znodes in the trees.
const ZNODES: usize = 10_000;
/// Iterations before counting starts, so that buffers have grown.
const WARM_UP: usize = 200;

#[derive(Parser)]
struct Args {
    #[command(subcommand)]
    what: Option<What>,
    /// Passed by cargo, and ignored.
    #[arg(long, hide = true, global = true)]
    bench: bool,
}

#[derive(Subcommand)]
enum What {
    /// The table of allocations (the default).
    Allocations,
    /// Lists the workloads.
    List,
    /// Repeats a workload. Only the work in `counted_turns` is counted.
    Turns {
        #[arg(long)]
        work: String,
        #[arg(long)]
        turns: usize,
    },
    /// Sends bursts of requests to a server. Prints `ready` after the warm-up and `done` after the last burst. Each
    /// time, it then waits for a line of input.
    Load(load::Args),
}

/// A workload, and its number of requests per iteration.
struct Work {
    name: &'static str,
    requests: usize,
    make: fn() -> Box<dyn FnMut()>,
}

const WORKS: &[Work] = &[
    Work { name: "getData", requests: 1, make: || reads(OpCode::GET_DATA) },
    Work { name: "exists", requests: 1, make: || reads(OpCode::EXISTS) },
    Work { name: "setData-alone", requests: 1, make: || writes(1) },
    Work { name: "setData-of-32", requests: 32, make: || writes(32) },
    Work { name: "watch-one-shot", requests: 1, make: || watches(WatchKind::Data) },
    Work { name: "watch-persistent", requests: 1, make: || watches(WatchKind::Persistent) },
    Work { name: "watch-recursive", requests: 1, make: || watches(WatchKind::PersistentRecursive) },
    Work { name: "one-setData-of-32", requests: 32, make: || replicas(1, Shape::SetData, 32) },
    Work { name: "one-create-of-32", requests: 32, make: || replicas(1, Shape::Create, 32) },
    Work { name: "one-insert-of-32", requests: 32, make: || replicas(1, Shape::Insert, 32) },
    Work { name: "three-setData-alone", requests: 3, make: || replicas(3, Shape::SetData, 1) },
    Work { name: "three-setData-of-32", requests: 96, make: || replicas(3, Shape::SetData, 32) },
    Work { name: "three-create-of-32", requests: 96, make: || replicas(3, Shape::Create, 32) },
    Work { name: "three-insert-of-32", requests: 96, make: || replicas(3, Shape::Insert, 32) },
];

/// The read workload: decodes a request, looks up the znode and encodes the response.
fn reads(op: OpCode) -> Box<dyn FnMut()> {
    let mut reads = Reads::new(op, ZNODES, 10_000);
    Box::new(move || {
        black_box(reads.answer_one());
    })
}

/// The write workload: decodes, prepares, applies, logs, publishes and answers a batch of requests.
fn writes(batch: usize) -> Box<dyn FnMut()> {
    let mut writes = Writes::new(ZNODES);
    Box::new(move || writes.commit(batch))
}

/// Returns a workload that fires a watch and encodes the event for one watcher. The workload then sets the watch again
/// if it is a one-shot watch.
fn watches(kind: WatchKind) -> Box<dyn FnMut()> {
    let mut watches = Watches::new(kind, ZNODES, 1);
    Box::new(move || watches.fire_and_renew())
}

/// Commits a batch from a client of each of `count` servers.
fn replicas(count: usize, shape: Shape, batch: usize) -> Box<dyn FnMut()> {
    let mut replicas = Replicas::new(count, ZNODES, shape);
    Box::new(move || replicas.commit(batch))
}

fn work(name: &str) -> &'static Work {
    WORKS.iter().find(|work| work.name == name).unwrap_or_else(|| panic!("unknown workload {name}: see `list`"))
}

/// The function that callgrind measures.
#[inline(never)]
fn counted_turns(turn: &mut dyn FnMut(), turns: usize) {
    for _ in 0..turns {
        turn();
    }
}

fn allocations() {
    const TURNS: usize = 1_000;
    println!("{:<22} {:>12} {:>12}   a request", "", "allocations", "bytes");
    for Work { name, requests, make } in WORKS {
        let mut turn = make();
        counted_turns(&mut *turn, WARM_UP);
        let before = (ALLOCATIONS.load(Ordering::Relaxed), BYTES.load(Ordering::Relaxed));
        counted_turns(&mut *turn, TURNS);
        let after = (ALLOCATIONS.load(Ordering::Relaxed), BYTES.load(Ordering::Relaxed));
        let each = |before: u64, after: u64| (after - before) as f64 / (TURNS * requests) as f64;
        println!("{name:<22} {:>12.3} {:>12.1}", each(before.0, after.0), each(before.1, after.1));
    }
}

fn main() {
    match Args::parse().what.unwrap_or(What::Allocations) {
        What::Allocations => allocations(),
        What::List => WORKS.iter().for_each(|work| println!("{} {}", work.name, work.requests)),
        What::Turns { work: name, turns } => {
            let mut turn = (work(&name).make)();
            // Warm up outside `counted_turns`, which callgrind measures. The compiler must not merge this loop with the
            // loop in that function.
            (0..WARM_UP).for_each(|_| turn());
            counted_turns(&mut *turn, turns);
        }
        What::Load(args) => load::run(&args),
    }
}
