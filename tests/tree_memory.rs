//! Checks the tree's memory budget: at most 300 bytes per znode besides its path and data,
//! including allocator overhead. This is a separate test binary, because it counts the memory of the whole process.

use std::alloc::{GlobalAlloc, Layout, System};
use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};

use zoo_core::ids::{SessionId, Zxid};
use zoo_core::time::WallTime;
use zoo_core::tree::{Options, Tree};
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

fn create(tree: &mut Tree, zxid: usize, path: &str) {
    let header =
        TxnHeader { session: SessionId(1), cxid: 1, zxid: Zxid(zxid as i64), time: WallTime(1), op: OpCode::CREATE };
    let txn = Txn::Create(CreateTxn {
        path: path.into(),
        data: Some(&[7; 100]),
        acl: AclList::OPEN,
        kind: CreateKind::Persistent,
        parent_cversion: -1,
    });
    let applied = tree.apply(&header, &txn, &mut Vec::new());
    assert_eq!(applied.err, ErrorCode::OK, "{path}");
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
    // Run the cases one after another in a single test. Separate tests would run in parallel, and each would also count
    // the memory of the others.
    for siblings in [ZNODES, 100, 1] {
        let bytes = bytes_a_znode(siblings);
        println!("{siblings} children a parent: {bytes} bytes a znode");
        assert!(bytes <= BYTES_MAX, "{siblings} children per parent: {bytes} bytes per znode");
    }
}
