//! The server's pure components, assembled as in the server but without sockets, disks and clocks. The benchmarks
//! measure the speed of these components, and the `counts` target counts the work that they do. Each target uses only
//! some of the components.
#![allow(dead_code, unreachable_pub, reason = "each bench target takes the parts that it needs")]

pub mod client;
pub mod discard;
pub mod reads;
pub mod replicas;
pub mod writes;

use std::fmt::Write as _;
use std::time::Duration;

use zoo_core::ids::{SessionId, Zxid};
use zoo_core::replica::{Now, Options};
use zoo_core::time::{Instant, WallTime};
use zoo_core::tree::{self, Tree};
use zoo_core::wire::acl::AclList;
use zoo_core::wire::op::OpCode;
use zoo_core::wire::txn::{CreateKind, CreateTxn, Txn, TxnHeader};

/// Bytes of data in each znode.
pub const DATA_LEN: usize = 100;

/// Some wall-clock time.
pub const WALL: WallTime = WallTime(1_700_000_000_000);

/// The number of children per parent znode. A service registry may have this many entries under one znode.
const FAN_OUT: usize = 1000;

/// The path of the n-th znode.
pub fn path(n: usize) -> String {
    let mut path = String::new();
    put_path(&mut path, n);
    path
}

fn put_path(out: &mut String, n: usize) {
    write!(out, "/services/app-{:04}/node-{n:010}", n / FAN_OUT).expect("a string takes any text");
}

/// The clocks stand still.
fn now() -> Now {
    Now { instant: Instant::default() + Duration::from_secs(1), wall: WALL }
}

/// The options of a replica that takes no snapshots.
const fn replica_options() -> Options {
    Options {
        shards: 1,
        snapshot_txns_max: Some(u64::MAX),
        snapshot_bytes_max: 0,
        container_check_interval_ms: 60_000,
        containers_per_minute_max: 10_000,
        tick_period: Duration::from_millis(500),
        drain_timeout: Duration::ZERO,
        seed: 1,
    }
}

/// Generates the transactions that create `znodes` znodes, each with [`DATA_LEN`] bytes of data. Also generates the
/// transactions that create their ancestors. Passes all transactions to `each` in zxid order.
pub fn creations(znodes: usize, mut each: impl FnMut(&TxnHeader, &Txn<'_>)) {
    let mut zxid = Zxid::ZERO;
    let mut create = |path: &str, data: &[u8], parent_cversion: usize| {
        zxid = zxid.next();
        let header = TxnHeader { session: SessionId::NONE, cxid: 0, zxid, time: WALL, op: OpCode::CREATE };
        let txn = Txn::Create(CreateTxn {
            path: path.into(),
            data: Some(data),
            acl: AclList::OPEN,
            kind: CreateKind::Persistent,
            parent_cversion: parent_cversion as i32,
        });
        each(&header, &txn);
    };
    create("/services", b"", 1);
    for n in 0..znodes {
        let path = path(n);
        if n % FAN_OUT == 0 {
            create(path.rsplit_once('/').expect("a path has a parent").0, b"", n / FAN_OUT + 1);
        }
        create(&path, &[7; DATA_LEN], n % FAN_OUT + 1);
    }
}

/// Builds a tree that has `znodes` znodes plus their ancestors. Returns the tree and the zxid of the last creation.
pub fn tree_of(znodes: usize) -> (Tree, Zxid) {
    let mut tree = Tree::new(tree::Options::default());
    let mut changes = Vec::new();
    creations(znodes, |header, txn| {
        tree.apply(header, txn, &mut changes);
        changes.clear();
    });
    let zxid = tree.view().zxid();
    (tree, zxid)
}
