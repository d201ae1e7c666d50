//! Checks that the tree frees all its memory, and keeps its budget: at most 300 bytes per znode besides its path and data,
//! including allocator overhead. This is a separate test binary, because it counts the memory of the whole process.

use std::alloc::{GlobalAlloc, Layout, System};
use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;

use zoo_core::ids::{SessionId, Zxid};
use zoo_core::time::WallTime;
use zoo_core::tree::{Options, Tree, Version};
use zoo_core::wire::acl::AclList;
use zoo_core::wire::error_code::ErrorCode;
use zoo_core::wire::op::OpCode;
use zoo_core::wire::txn::{CreateKind, CreateTxn, Txn, TxnHeader};

const BYTES_MAX: usize = 300;
const ZNODES: usize = 60_000;
const BATCH: usize = 32;
const VERSIONS_ALIVE: usize = 4;

/// An allocator that counts the allocated bytes, including overhead. Each block counts with the size that the binary's
/// allocator gives it.
struct Counting;

static ALLOCATED: AtomicUsize = AtomicUsize::new(0);

fn cost(layout: Layout) -> usize {
    mimalloc::good_size(layout.size())
}

// SAFETY: this allocator forwards every call to the system allocator. Apart from that, it only counts bytes.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATED.fetch_add(cost(layout), Ordering::Relaxed);
        // SAFETY: as the caller promises.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        ALLOCATED.fetch_sub(cost(layout), Ordering::Relaxed);
        // SAFETY: the caller guarantees that `block` came from this allocator with this `layout`. This allocator gets
        // all its blocks from `System`.
        unsafe { System.dealloc(block, layout) }
    }
}

#[global_allocator]
static COUNTING: Counting = Counting;

/// Tests that ran in parallel would count each other's memory.
fn alone() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    TURN.lock().unwrap_or_else(PoisonError::into_inner)
}

fn apply(tree: &mut Tree, zxid: usize, op: OpCode, txn: &Txn<'_>) {
    let header = TxnHeader { session: SessionId(1), cxid: 1, zxid: Zxid(zxid as i64), time: WallTime(1), op };
    assert_eq!(tree.apply(&header, txn, &mut Vec::new()).err, ErrorCode::OK, "{txn:?}");
}

fn create(tree: &mut Tree, zxid: usize, path: &str) {
    let (data, kind) = (Some(&[7; 100][..]), CreateKind::Persistent);
    let txn = CreateTxn { path: path.into(), data, acl: AclList::OPEN, kind, parent_cversion: -1 };
    apply(tree, zxid, OpCode::CREATE, &Txn::Create(txn));
}

/// Creates, changes and deletes znodes. Returns the tree, and the versions that are still alive.
fn edit_with_versions_alive() -> (Tree, VecDeque<Version>) {
    const PATHS: usize = 10_001;
    let (mut tree, mut versions) = (Tree::new(Options::default()), VecDeque::new());
    for zxid in 1..=3 * PATHS {
        let path = format!("/znode-{}", zxid * 7919 % PATHS);
        if tree.view().znode(&path).is_none() {
            create(&mut tree, zxid, &path);
        } else if zxid % 5 == 4 {
            apply(&mut tree, zxid, OpCode::DELETE, &Txn::Delete { path: path.into() });
        } else {
            let txn = Txn::SetData { path: path.into(), data: Some(&[1; 300][..zxid % 300]), version: 1 };
            apply(&mut tree, zxid, OpCode::SET_DATA, &txn);
        }
        if zxid % 10 == 0 {
            versions.push_back(tree.create_version());
            // Drop versions from the middle, so that the oldest ones live long, as a snapshot's would.
            if versions.len() > 20 {
                versions.remove(10);
            }
        }
    }
    (tree, versions)
}

#[test]
fn all_memory_is_freed_by_the_writer_or_by_the_last_reader() {
    let _alone = alone();
    // Warm up, so that the permanent allocations of the test harness are not counted.
    drop(edit_with_versions_alive());
    for is_writer_last in [true, false] {
        let before = ALLOCATED.load(Ordering::Relaxed);
        let (tree, versions) = edit_with_versions_alive();
        assert!(ALLOCATED.load(Ordering::Relaxed) > before + 100 * tree.view().node_count());
        let tree = is_writer_last.then_some(tree);
        thread::spawn(move || drop(versions)).join().expect("the last reader does not panic");
        drop(tree);
        // Allow a small difference, because the test harness may allocate meanwhile.
        let left = ALLOCATED.load(Ordering::Relaxed).saturating_sub(before);
        assert!(left < 4096, "{left} bytes are left");
    }
}

/// Returns the memory per znode in bytes, excluding its path and data, for a tree in which each parent has `siblings`
/// children.
fn bytes_a_znode(siblings: usize) -> usize {
    let mut tree = Tree::new(Options { hash_seed: 1, ..Options::default() });
    for parent in 0..ZNODES / siblings {
        create(&mut tree, 1, &format!("/parent{parent}"));
    }
    let before = ALLOCATED.load(Ordering::Relaxed);
    let mut payload = 0;
    let mut versions = VecDeque::new();
    for n in 0..ZNODES {
        let path = format!("/parent{}/znode{n:08}", n / siblings);
        create(&mut tree, 2 + n, &path);
        payload += path.len() + 100;
        if n % BATCH == 0 {
            versions.push_back(tree.create_version());
            if versions.len() > VERSIONS_ALIVE {
                versions.pop_front();
            }
        }
    }
    drop(versions);
    assert!(tree.reclaim(usize::MAX));
    let full = ALLOCATED.load(Ordering::Relaxed);
    let version = tree.create_version();
    drop(tree);
    assert!(ALLOCATED.load(Ordering::Relaxed) < full + ZNODES, "dropping a tree takes memory for each znode");
    drop(version);
    assert!(ALLOCATED.load(Ordering::Relaxed) < before, "the last version does not free the tree");
    (full - before - payload) / ZNODES
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn a_znode_takes_at_most_300_bytes_beside_path_and_data() {
    let _alone = alone();
    for siblings in [ZNODES, 100, 1] {
        let bytes = bytes_a_znode(siblings);
        println!("{siblings} children a parent: {bytes} bytes a znode");
        assert!(bytes <= BYTES_MAX, "{siblings} children per parent: {bytes} bytes per znode");
    }
}
