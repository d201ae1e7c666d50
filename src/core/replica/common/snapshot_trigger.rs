//! Decides when to write a snapshot. There are two limits: `snapCount` transactions, and a number of log bytes. For
//! each limit, the actual threshold is a random value between half the limit and the full limit. This keeps members
//! from all writing a snapshot at once (Apache's `SyncRequestProcessor.shouldSnapshot`).
//!
//! The limit on log bytes is lower if the last snapshot was small ([`LOG_PER_SNAPSHOT`]). This keeps startup fast.
//! Suppose that the tree is small, but clients keep overwriting 1 MB values. With Apache's default limit of 4 GiB,
//! startup would replay gigabytes of log to rebuild that small tree.

use crate::random::Random;

/// The limit for log growth between two snapshots, as a multiple of the last snapshot's size.
const LOG_PER_SNAPSHOT: u64 = 2;
/// The lower bound, in bytes, for the limit that is computed from `LOG_PER_SNAPSHOT`. Without it, the server would
/// write snapshots of a small tree very often. The actual threshold is a random value between half the limit and the
/// full limit, so it can be below this bound.
const LOG_BYTES_MIN: u64 = 256 << 20;

/// Decides when a snapshot is due, based on the number of transactions and bytes logged since the last snapshot.
#[derive(Debug)]
pub(super) struct SnapshotTrigger {
    txns_max: u64,
    bytes_max: u64,
    /// Size of the last snapshot.
    snapshot_len: u64,
    txns: u64,
    bytes: u64,
    txns_at: u64,
    /// The random number from which `bytes_at` computes the byte threshold. The threshold is computed each time, not
    /// stored, because it also depends on `snapshot_len`, which can change.
    bytes_draw: u64,
    random: Random,
}

impl SnapshotTrigger {
    /// Creates a trigger that fires when too many transactions or too many bytes have been logged. The transaction
    /// threshold is chosen at random, between 50% and 100% of `txns_max`. The byte threshold is chosen in the same way
    /// from `bytes_max`, but can be lower after a small snapshot. A `bytes_max` of 0 disables the byte threshold.
    pub(super) fn new(txns_max: u64, bytes_max: u64, seed: u64) -> Self {
        let mut trigger = Self {
            txns_max,
            bytes_max,
            snapshot_len: 0,
            txns: 0,
            bytes: 0,
            txns_at: 0,
            bytes_draw: 0,
            random: Random::xorshift(seed | 1),
        };
        trigger.reset();
        trigger
    }

    /// Counts newly logged transactions and their bytes toward the next snapshot.
    pub(super) fn logged(&mut self, txns: u64, bytes: u64) {
        self.txns += txns;
        self.bytes += bytes;
    }

    pub(super) fn is_due(&self) -> bool {
        self.txns > self.txns_at || (self.bytes_max > 0 && self.bytes > self.bytes_at())
    }

    /// Makes the next snapshot due immediately. Called when the previous snapshot was abandoned.
    pub(super) fn fire(&mut self) {
        self.txns = self.txns_at + 1;
    }

    /// Stores the size of the snapshot that was just written.
    pub(super) fn written(&mut self, snapshot_len: u64) {
        self.snapshot_len = snapshot_len;
    }

    /// Resets the counters and picks new random thresholds.
    pub(super) fn reset(&mut self) {
        self.txns = 0;
        self.bytes = 0;
        self.txns_at = self.txns_max / 2 + self.random.below(self.txns_max / 2);
        self.bytes_draw = self.random.below(u64::MAX);
    }

    fn bytes_at(&self) -> u64 {
        let bytes_max = self.bytes_max.min((self.snapshot_len * LOG_PER_SNAPSHOT).max(LOG_BYTES_MIN));
        bytes_max / 2 + self.bytes_draw.checked_rem(bytes_max / 2).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fires_between_half_the_limit_and_the_full_limit() {
        for seed in 0..100 {
            let mut trigger = SnapshotTrigger::new(1000, 0, seed);
            trigger.logged(499, 1 << 40);
            assert!(!trigger.is_due(), "never before half, and bytes do not count without a limit");
            trigger.logged(502, 0);
            assert!(trigger.is_due(), "always due at the full limit");
            trigger.reset();
            assert!(!trigger.is_due());
        }
        let mut trigger = SnapshotTrigger::new(1000, 4096, 7);
        trigger.logged(1, 4097);
        assert!(trigger.is_due(), "bytes count where there is a limit");
    }

    #[test]
    fn the_log_size_limit_grows_with_the_snapshot_size() {
        let mut trigger = SnapshotTrigger::new(u64::MAX, 4 << 30, 7);
        let mut grows_to = |snapshot_len: u64| {
            trigger.written(snapshot_len);
            trigger.reset();
            (1..).find(|_| {
                trigger.logged(1, 1 << 20);
                trigger.is_due()
            })
        };
        assert!((128..=257).contains(&grows_to(0).expect("MiB")), "a small tree");
        assert!((1024..=2049).contains(&grows_to(1 << 30).expect("MiB")), "twice the snapshot");
        assert!((2048..=4097).contains(&grows_to(100 << 30).expect("MiB")), "never more than the configured limit");
    }
}
