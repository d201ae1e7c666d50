//! Compares the tree with a plain `HashMap<String, Box<_>>`. The benchmark gets, sets, creates and deletes a random znode,
//! among 10,000 and among 1,000,000. Each write to the tree ends a version, and the last four versions stay alive. This is
//! the worst case, because batched writes cost less. Only the tree also updates the parent and the digest.
//!
//! A get should take at most 1.5 times as long as in the `HashMap`. A znode should need at most 300 bytes besides its path
//! and data.
//!
//! The benchmark also measures a walk over one whole version of a tree. Like a snapshot, the walk goes through
//! [`ImageSource`] and produces the snapshot's records.
//!
//! First prints a table of medians. The two take turns, so that noise affects both alike. Then runs the same
//! measurements with criterion. Times are the thread's CPU time. `cargo bench --profile dist --bench tree -- table`
//! prints only the table; other arguments go to criterion.

mod parts;

use std::alloc::{GlobalAlloc, Layout};
use std::collections::{HashMap, VecDeque};
use std::hint::black_box;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use criterion::{BenchmarkId, Criterion, Throughput};
use mimalloc::MiMalloc;
use zoo_core::ids::SessionId;
use zoo_core::random::Random;
use zoo_core::storage::image::ImageSource;
use zoo_core::storage::snapshot::{SNAPSHOT_SLICE_LEN, SnapshotSource};
use zoo_core::tree::{Change, Options, Tree, Version};
use zoo_core::wire::acl::AclList;
use zoo_core::wire::error_code::ErrorCode;
use zoo_core::wire::op::OpCode;
use zoo_core::wire::txn::{CreateKind, CreateTxn, Txn, TxnHeader};

const SIZES: [usize; 2] = [10_000, 1_000_000];
const PARENTS: usize = 1000;
const DATA_LEN: usize = 100;
const VERSIONS_ALIVE: usize = 4;
/// The number of keys created and deleted in one measurement.
const FRESH: usize = 2_000;

/// An allocator that counts the allocated bytes. Each block counts with the size that mimalloc gives it.
struct Counting;

static ALLOCATED: AtomicUsize = AtomicUsize::new(0);

fn cost(layout: Layout) -> usize {
    mimalloc::good_size(layout.size())
}

// SAFETY: this allocator only counts bytes. It forwards every call unchanged to the binary's allocator.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATED.fetch_add(cost(layout), Ordering::Relaxed);
        // SAFETY: `MiMalloc.alloc` has the same requirements as this method, and the caller guarantees them.
        unsafe { MiMalloc.alloc(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        ALLOCATED.fetch_sub(cost(layout), Ordering::Relaxed);
        // SAFETY: as the caller promises.
        unsafe { MiMalloc.dealloc(block, layout) }
    }
}

#[global_allocator]
static COUNTING: Counting = Counting;

/// A stand-in for a real znode: its path, data and stat, and space for the handle to its children's names.
struct Znode {
    _path: Arc<str>,
    data: Arc<[u8]>,
    stat: [u64; 10],
    _children: [u64; 2],
}

impl Znode {
    fn new(path: &str) -> Self {
        Self { _path: path.into(), data: [7; DATA_LEN].as_slice().into(), stat: [1; 10], _children: [0; 2] }
    }
}

trait Store {
    const NAME: &'static str;

    fn new() -> Self;
    fn get(&self, path: &str) -> u64;
    fn set(&mut self, path: &str, version: i32);
    fn create(&mut self, path: &str);
    fn delete(&mut self, path: &str);
}

struct Plain(HashMap<String, Box<Znode>>);

impl Store for Plain {
    const NAME: &'static str = "HashMap";

    fn new() -> Self {
        Self(HashMap::new())
    }

    fn get(&self, path: &str) -> u64 {
        let znode = &self.0[path];
        znode.stat[0] + znode.data.len() as u64
    }

    fn set(&mut self, path: &str, version: i32) {
        let znode = self.0.get_mut(path).expect("the path exists");
        znode.data = [9; DATA_LEN].as_slice().into();
        znode.stat[1] = version as u64;
    }

    fn create(&mut self, path: &str) {
        self.0.insert(path.to_owned(), Box::new(Znode::new(path)));
    }

    fn delete(&mut self, path: &str) {
        self.0.remove(path).expect("the path exists");
    }
}

struct Versioned {
    tree: Tree,
    alive: VecDeque<Version>,
    changes: Vec<Change>,
}

impl Versioned {
    fn write(&mut self, op: OpCode, txn: &Txn<'_>) {
        let zxid = self.tree.view().zxid().next();
        let header = TxnHeader { session: SessionId::NONE, cxid: 0, zxid, time: parts::WALL, op };
        assert_eq!(self.tree.apply(&header, txn, &mut self.changes).err, ErrorCode::OK);
        self.changes.clear();
        if self.alive.len() == VERSIONS_ALIVE {
            self.alive.pop_front();
        }
        self.alive.push_back(self.tree.create_version());
    }
}

impl Store for Versioned {
    const NAME: &'static str = "versioned";

    fn new() -> Self {
        let mut this = Self { tree: Tree::new(Options::default()), alive: VecDeque::new(), changes: Vec::new() };
        this.create("/services");
        (0..PARENTS).for_each(|n| this.create(&parent(n)));
        this
    }

    fn get(&self, path: &str) -> u64 {
        let znode = self.tree.view().znode(path).expect("the path exists");
        znode.persisted().czxid.0.cast_unsigned() + znode.data().map_or(0, <[u8]>::len) as u64
    }

    fn set(&mut self, path: &str, version: i32) {
        self.write(OpCode::SET_DATA, &Txn::SetData { path: path.into(), data: Some(&[9; DATA_LEN]), version });
    }

    fn create(&mut self, path: &str) {
        let (data, kind) = (Some(&[7; DATA_LEN][..]), CreateKind::Persistent);
        let txn = CreateTxn { path: path.into(), data, acl: AclList::OPEN, kind, parent_cversion: -1 };
        self.write(OpCode::CREATE, &Txn::Create(txn));
    }

    fn delete(&mut self, path: &str) {
        self.write(OpCode::DELETE, &Txn::Delete { path: path.into() });
    }
}

fn parent(n: usize) -> String {
    format!("/services/app-{:03}", n % PARENTS)
}

fn path(n: usize) -> String {
    format!("{}/node-{n:010}", parent(n))
}

/// Returns the paths for `range` in random order. They are allocated in that same order, so reading them in sequence
/// hits the cache. This resembles requests that were just read from a socket.
fn shuffled(range: std::ops::Range<usize>, seed: u64) -> Vec<Box<str>> {
    let mut order: Vec<usize> = range.collect();
    let mut random = Random::xorshift(seed | 1);
    for index in (1..order.len()).rev() {
        order.swap(index, random.index(index + 1));
    }
    order.into_iter().map(|n| path(n).into_boxed_str()).collect()
}

/// This thread's CPU time, which excludes other load on the machine.
fn now() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the call writes one timespec through a valid pointer.
    let failed = unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &raw mut time) };
    assert_eq!(failed, 0, "cannot read the thread's CPU clock");
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// A filled store, and the keys to request from it.
struct Bench<S> {
    store: S,
    /// Bytes per znode, excluding path and data.
    bytes: usize,
    keys: Vec<Box<str>>,
    fresh: Vec<Box<str>>,
    next: usize,
}

impl<S: Store> Bench<S> {
    fn new(n: usize) -> Self {
        let keys = shuffled(0..n, 1);
        let fresh = shuffled(n..n + FRESH, 2);
        let mut store = S::new();
        let before = ALLOCATED.load(Ordering::Relaxed);
        for key in &keys {
            store.create(key);
        }
        let bytes = (ALLOCATED.load(Ordering::Relaxed) - before) / n - path(0).len() - DATA_LEN;
        // Request the keys in a different order than they were created in.
        Self { store, bytes, keys: shuffled(0..n, 3), fresh, next: 0 }
    }

    fn time(&mut self, times: usize, mut op: impl FnMut(&mut S, &str)) -> Duration {
        let start = now();
        for _ in 0..times {
            op(&mut self.store, &self.keys[self.next]);
            self.next = if self.next + 1 == self.keys.len() { 0 } else { self.next + 1 };
        }
        now() - start
    }

    fn gets(&mut self, times: usize) -> Duration {
        self.time(times, |store, key| {
            black_box(store.get(key));
        })
    }

    fn sets(&mut self, times: usize) -> Duration {
        self.time(times, |store, key| store.set(key, 7))
    }

    /// Time for creating `times` znodes and for deleting them again.
    fn creates_and_deletes(&mut self, times: usize) -> [Duration; 2] {
        let mut total = [Duration::ZERO; 2];
        let mut left = times;
        while left > 0 {
            let some = left.min(FRESH);
            let start = now();
            self.fresh[..some].iter().for_each(|key| self.store.create(key));
            let middle = now();
            self.fresh[..some].iter().for_each(|key| self.store.delete(key));
            total[0] += middle - start;
            total[1] += now() - middle;
            left -= some;
        }
        total
    }

    /// Returns the average time of each operation in nanoseconds, in the order get, set, create, delete.
    fn measure(&mut self, times: usize) -> [f64; 4] {
        let (get, set) = (self.gets(times), self.sets(times));
        let [create, delete] = self.creates_and_deletes(times);
        [get, set, create, delete].map(|time| time.as_secs_f64() * 1e9 / times as f64)
    }
}

fn table(runs: usize, times: usize) {
    println!(
        "{:>8} {:>7} {:>12} {:>12} {:>7}   (medians of {runs} runs)",
        "znodes", "", "HashMap", "versioned", "ratio"
    );
    for n in SIZES {
        let (mut plain, mut versioned) = (Bench::<Plain>::new(n), Bench::<Versioned>::new(n));
        let mut samples: [[Vec<f64>; 4]; 2] = Default::default();
        for _ in 0..runs {
            for (op, time) in plain.measure(times).into_iter().enumerate() {
                samples[0][op].push(time);
            }
            for (op, time) in versioned.measure(times).into_iter().enumerate() {
                samples[1][op].push(time);
            }
        }
        let medians = samples.map(|ops| {
            ops.map(|mut times| {
                times.sort_by(f64::total_cmp);
                times[times.len() / 2]
            })
        });
        for (op, name) in ["get", "set", "create", "delete"].into_iter().enumerate() {
            let [plain, versioned] = [medians[0][op], medians[1][op]];
            println!("{n:>8} {name:>7} {plain:>9.0} ns {versioned:>9.0} ns {:>7.2}", versioned / plain);
        }
        println!(
            "{n:>8} {:>7} {:>10} B {:>10} B           beside path and data, each",
            "memory", plain.bytes, versioned.bytes
        );
    }
}

fn criterion_of<S: Store>(criterion: &mut Criterion, n: usize) {
    let mut bench = None;
    let mut group = criterion.benchmark_group(S::NAME);
    group.warm_up_time(Duration::from_millis(500)).measurement_time(Duration::from_secs(2)).sample_size(20);
    type Op<S> = fn(&mut Bench<S>, usize) -> Duration;
    let ops: [(&str, Op<S>); 4] = [
        ("get", |bench, times| bench.gets(times)),
        ("set", |bench, times| bench.sets(times)),
        ("create", |bench, times| bench.creates_and_deletes(times)[0]),
        ("delete", |bench, times| bench.creates_and_deletes(times)[1]),
    ];
    for (name, op) in ops {
        group.bench_with_input(BenchmarkId::new(name, n), &n, |b, &n| {
            let bench = bench.get_or_insert_with(|| Bench::<S>::new(n));
            b.iter_custom(|times| op(bench, times as usize));
        });
    }
    group.finish();
}

/// Measures producing a snapshot's records slice by slice, without the disk.
fn snapshot_walk(criterion: &mut Criterion, n: usize) {
    let mut group = criterion.benchmark_group("tree");
    group.warm_up_time(Duration::from_millis(500)).measurement_time(Duration::from_secs(2)).sample_size(10);
    group.throughput(Throughput::Elements(n as u64));
    let mut tree = None;
    group.bench_with_input(BenchmarkId::new("snapshot walk", n), &n, |b, &n| {
        let (tree, _) = tree.get_or_insert_with(|| parts::tree_of(n));
        let mut slice = Vec::with_capacity(SNAPSHOT_SLICE_LEN * 2);
        b.iter(|| {
            let mut source = ImageSource::new(tree.create_version(), Vec::new());
            let mut records = 0;
            loop {
                slice.clear();
                match source.fill(&mut slice, SNAPSHOT_SLICE_LEN) {
                    0 => break,
                    count => records += count as usize,
                }
            }
            assert!(records > n, "znodes are missing");
        });
    });
    group.finish();
}

fn main() {
    let arguments: Vec<String> = std::env::args().collect();
    let trial = arguments.iter().any(|argument| argument == "--test");
    if trial {
        table(1, 100);
    } else {
        table(9, 100_000);
    }
    if arguments.iter().any(|argument| argument == "table") {
        return;
    }
    let mut criterion = Criterion::default().configure_from_args();
    for n in SIZES {
        criterion_of::<Plain>(&mut criterion, n);
        criterion_of::<Versioned>(&mut criterion, n);
        snapshot_walk(&mut criterion, n);
    }
    criterion.final_summary();
}
