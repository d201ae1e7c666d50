//! Decides when to write a snapshot. There are two limits: `snapCount` transactions, and a number of log bytes. For
//! each limit, the actual threshold is a random value between half the limit and the full limit. This keeps members
//! from all writing a snapshot at once (Apache's `SyncRequestProcessor.shouldSnapshot`).
//!
//! Without `snapCount`, the limit on transactions grows with the tree ([`txns_for`]). A large tree would otherwise be
//! saved without rest.
//!
//! The limit on log bytes is lower if the tree is small ([`LOG_PER_SNAPSHOT`]). This keeps startup fast.
//! Suppose that the tree is small, but clients keep overwriting 1 MB values. With Apache's default limit of 4 GiB,
//! startup would replay gigabytes of log to rebuild that small tree.
//!
//! The time decides too. After a [`REST`] without a snapshot, fewer transactions are enough, so that a start has little to
//! replay. While the disk limits the writes, a snapshot would take their bandwidth, so only the configured limit on bytes
//! counts.
//!
//! The limit is always lower if the volume has little room ([`Room::interval`](crate::storage::engine::Room::interval)), because only snapshots let a purge free the log.

use std::time::Duration;

use crate::random::Random;
use crate::storage::snapshot::Growth;
use crate::tree::View;

/// The limit on transactions for a small tree, if `snapCount` is not set. It is Apache's default.
const TXNS_MIN: u64 = 100_000;
/// With this many transactions for each znode between them, snapshots cost a busy server about a tenth of its rate.
const TXNS_PER_ZNODE: u64 = 2;
/// This many transactions replay in a few seconds. Beyond them, the time of a restart matters more than that cost.
const QUICK_REPLAY_TXNS: u64 = 2_000_000;
/// With one transaction for this many znodes, replaying takes at most about as long as loading the snapshot.
const ZNODES_PER_TXN: u64 = 4;
/// After this long without a snapshot, that many transactions are worth the next one.
const REST: Duration = Duration::from_mins(1);
/// Saving or loading this many bytes of paths and data takes about as long as one more znode.
const SMALL_ZNODE_LEN: u64 = 512;
/// The limit for log growth between two snapshots, as a multiple of a snapshot's size. Snapshots then add
/// about a sixth to the bytes of the log.
const LOG_PER_SNAPSHOT: u64 = 8;
/// The limit for log growth during a snapshot, as a multiple of the memory that old states of znodes may take.
const GROWTH_PER_BYTE: u64 = 2;
/// About what a znode takes in a snapshot, besides its path and its data.
const SNAPSHOT_BYTES_PER_ZNODE: u64 = 80;
const SNAPSHOT_BYTES_PER_SESSION: u64 = 16;
/// A snapshot has at least a header, one block of records and a footer.
const SNAPSHOT_BYTES_MIN: u64 = 12 << 10;
/// The lower bound, in bytes, for the limit that is computed from `LOG_PER_SNAPSHOT`. Without it, the server would
/// write snapshots of a small tree very often. The actual threshold is a random value between half the limit and the
/// full limit, so it can be below this bound.
const LOG_BYTES_MIN: u64 = 256 << 20;
/// What a small server needs beside a snapshot: for the copies of heavy writes, and for a learner that lags.
const IN_FLIGHT_BYTES: u64 = 96 << 20;
/// The log may gain this much during a snapshot, however little memory is free.
const GROWTH_BYTES_MIN: u64 = 32 << 20;
/// The number of different thresholds for a limit.
const DRAWS: u64 = 1 << 16;

/// What a snapshot of this tree costs, in small znodes. A large znode counts as several.
pub(super) fn weight(view: &View) -> u64 {
    (view.node_count() as u64).max(view.approximate_data_size() / SMALL_ZNODE_LEN)
}

/// About how long a snapshot of this tree and its `sessions` is, without compression. The last snapshot would mislead
/// after the tree has grown or shrunk, and the next one need not compress as well.
pub fn estimated_len(view: &View, sessions: usize) -> u64 {
    let znodes = view.approximate_data_size() + SNAPSHOT_BYTES_PER_ZNODE * view.node_count() as u64;
    SNAPSHOT_BYTES_MIN + znodes + view.approximate_acl_size() + SNAPSHOT_BYTES_PER_SESSION * sessions as u64
}

/// The number of transactions that are worth a snapshot of a tree with this [`weight`].
fn txns_for(weight: u64) -> u64 {
    (TXNS_PER_ZNODE * weight).min(QUICK_REPLAY_TXNS).max(weight / ZNODES_PER_TXN)
}

/// What the log may gain during the snapshot of a tree with this [`weight`], which takes `tree_bytes` of memory.
///
/// The snapshot keeps the old state of each znode that changes before it is written. Those take up to a quarter of the
/// tree's memory. So the limit is lower if less memory is free than twice the tree, besides [`IN_FLIGHT_BYTES`].
pub(super) fn growth_max(weight: u64, tree_bytes: u64, free_bytes: u64) -> Growth {
    let spare = free_bytes.saturating_sub(IN_FLIGHT_BYTES) / 2;
    let bytes = tree_bytes.min(spare);
    let weight = (weight as f64 * bytes as f64 / tree_bytes as f64) as u64;
    Growth {
        records: Growth::FREE.records.max(txns_for(weight)),
        bytes: (GROWTH_PER_BYTE * spare).clamp(GROWTH_BYTES_MIN, Growth::FREE.bytes).max(GROWTH_PER_BYTE * bytes),
    }
}

/// What the server has been doing lately.
#[derive(Clone, Copy, Debug)]
pub(super) enum Lately {
    /// The disk has limited its writes.
    AtDiskLimit,
    /// It has written no snapshot for this long.
    Rested(Duration),
}

/// Decides when a snapshot is due, based on the number of transactions and bytes logged since the last snapshot.
#[derive(Debug)]
pub(super) struct SnapshotTrigger {
    txns_max: Option<u64>,
    bytes_max: u64,
    txns: u64,
    bytes: u64,
    is_fired: bool,
    /// The random number from which the thresholds are computed. They are not stored, because they also depend on the
    /// size of the tree.
    draw: u64,
    random: Random,
}

impl SnapshotTrigger {
    /// Creates a trigger that fires when too many transactions or too many bytes have been logged. Without `txns_max`,
    /// the tree's size decides. With a `bytes_max` of 0, only the room on the volume limits the bytes.
    pub(super) fn new(txns_max: Option<u64>, bytes_max: u64, seed: u64) -> Self {
        let random = Random::xorshift(seed | 1);
        let mut trigger = Self { txns_max, bytes_max, txns: 0, bytes: 0, is_fired: false, draw: 0, random };
        trigger.reset();
        trigger
    }

    /// Counts newly logged transactions and their bytes toward the next snapshot.
    pub(super) fn logged(&mut self, txns: u64, bytes: u64) {
        self.txns += txns;
        self.bytes += bytes;
    }

    /// Whether a snapshot is due for a tree of this [`weight`] and [`estimated_len`]. `room_bytes` is the interval that the volume allows.
    pub(super) fn is_due(&self, weight: u64, snapshot_len: u64, room_bytes: u64, lately: Lately) -> bool {
        let rest = Duration::from_millis(self.threshold(REST.as_millis() as u64));
        let worthwhile = match lately {
            Lately::Rested(time) if time > rest => weight / ZNODES_PER_TXN,
            Lately::Rested(_) | Lately::AtDiskLimit => txns_for(weight),
        };
        let txns_max = self.txns_max.unwrap_or_else(|| TXNS_MIN.max(worthwhile));
        let bytes_max = match (self.bytes_max, lately) {
            (0, _) => u64::MAX,
            (configured, Lately::AtDiskLimit) => configured,
            (configured, Lately::Rested(_)) => configured.min((snapshot_len * LOG_PER_SNAPSHOT).max(LOG_BYTES_MIN)),
        };
        self.is_fired
            || room_bytes == 0
            || self.txns > self.threshold(txns_max)
            || self.bytes > self.threshold(bytes_max.min(room_bytes))
    }

    /// Makes the next snapshot due immediately. Called when the previous snapshot was abandoned.
    pub(super) fn fire(&mut self) {
        self.is_fired = true;
    }

    /// Resets the counters and picks new random thresholds.
    pub(super) fn reset(&mut self) {
        self.txns = 0;
        self.bytes = 0;
        self.is_fired = false;
        self.draw = self.random.below(DRAWS);
    }

    /// A value from half of `limit` to all of it.
    fn threshold(&self, limit: u64) -> u64 {
        limit / 2 + (u128::from(limit / 2) * u128::from(self.draw) / u128::from(DRAWS)) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUSY: Lately = Lately::Rested(Duration::ZERO);

    #[test]
    fn fires_between_half_the_limit_and_the_full_limit() {
        for seed in 0..100 {
            let mut trigger = SnapshotTrigger::new(Some(1000), 0, seed);
            trigger.logged(499, 1 << 40);
            assert!(
                !trigger.is_due(1 << 30, 0, u64::MAX, BUSY),
                "never before half, and bytes do not count without a limit"
            );
            trigger.logged(502, 0);
            assert!(trigger.is_due(1 << 30, 0, u64::MAX, BUSY), "always due at the full limit");
            trigger.reset();
            assert!(!trigger.is_due(1 << 30, 0, u64::MAX, BUSY));
        }
        let mut trigger = SnapshotTrigger::new(Some(1000), 4096, 7);
        trigger.logged(1, 4097);
        assert!(trigger.is_due(1 << 30, 0, u64::MAX, BUSY), "bytes count where there is a limit");
    }

    #[test]
    fn without_snap_count_the_limit_grows_with_the_tree() {
        for seed in 0..100 {
            for (znodes, limit) in [(0, 100_000), (50_000, 100_000), (1_000_000, 2_000_000), (10_000_000, 2_500_000)] {
                let mut trigger = SnapshotTrigger::new(None, 0, seed);
                trigger.logged(limit / 2, 0);
                assert!(!trigger.is_due(znodes, 0, u64::MAX, BUSY));
                trigger.logged(limit / 2, 0);
                assert!(trigger.is_due(znodes, 0, u64::MAX, BUSY));
            }
        }
    }

    #[test]
    fn after_a_rest_a_quarter_of_the_znodes_is_enough_unless_snap_count_is_set() {
        for (seed, snap_count) in (0..100).zip([None, Some(2_000_000)].into_iter().cycle()) {
            let mut trigger = SnapshotTrigger::new(snap_count, 0, seed);
            let is_due = |trigger: &SnapshotTrigger, lately| trigger.is_due(1_000_000, 0, u64::MAX, lately);
            trigger.logged(125_000, 0);
            assert!(!is_due(&trigger, Lately::Rested(Duration::MAX)));
            trigger.logged(125_000, 0);
            assert_eq!(is_due(&trigger, Lately::Rested(REST)), snap_count.is_none());
            assert!(!is_due(&trigger, Lately::Rested(REST / 2)) && !is_due(&trigger, Lately::AtDiskLimit));
        }
    }

    #[test]
    fn at_the_disks_limit_only_the_configured_bytes_and_the_room_count() {
        let mut trigger = SnapshotTrigger::new(None, 4 << 30, 7);
        trigger.logged(1, 2 << 30);
        assert!(trigger.is_due(0, 0, u64::MAX, BUSY) && !trigger.is_due(0, 0, u64::MAX, Lately::AtDiskLimit));
        assert!(trigger.is_due(0, 0, 1 << 30, Lately::AtDiskLimit));
        trigger.logged(1, 2 << 30);
        assert!(trigger.is_due(0, 0, u64::MAX, Lately::AtDiskLimit));
    }

    #[test]
    fn the_growth_during_a_snapshot_follows_the_tree_and_the_free_memory() {
        let of = |znodes: u64, free: u64| growth_max(znodes, 320 * znodes, free.saturating_add(IN_FLIGHT_BYTES));
        assert_eq!(of(5, u64::MAX), Growth::FREE);
        assert_eq!(of(1_000_000, u64::MAX), Growth { records: 2_000_000, bytes: 640_000_000 });
        assert_eq!(of(40_000_000, u64::MAX), Growth { records: 10_000_000, bytes: 25_600_000_000 });
        assert_eq!(of(40_000_000, 6_400_000_000), Growth { records: 2_500_000, bytes: 6_400_000_000 });
        assert_eq!(of(1_000_000, 100_000_000), Growth { bytes: 100_000_000, ..Growth::FREE });
        assert_eq!(of(40_000_000, 0), Growth { bytes: GROWTH_BYTES_MIN, ..Growth::FREE });
    }

    #[test]
    fn the_log_size_limit_grows_with_the_snapshot_size() {
        let mut trigger = SnapshotTrigger::new(Some(u64::MAX), 4 << 30, 7);
        let mut grows_to = |snapshot_len: u64| {
            trigger.reset();
            (1..).find(|_| {
                trigger.logged(1, 1 << 20);
                trigger.is_due(1 << 30, snapshot_len, u64::MAX, BUSY)
            })
        };
        assert!((128..=257).contains(&grows_to(0).expect("MiB")), "a small tree");
        assert!((1024..=2049).contains(&grows_to(256 << 20).expect("MiB")), "eight times the snapshot");
        assert!((2048..=4097).contains(&grows_to(100 << 30).expect("MiB")), "never more than the configured limit");
    }
}
