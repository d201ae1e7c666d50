//! A summary of a shard's watched paths that another thread can read: a counting Bloom filter.
//!
//! The replica asks it whether a commit may fire a watch there. Otherwise the shard can sleep on. The filter has no false
//! negatives. It errs for about 7 % of the paths if 10,000 are watched, and for most if 100,000 are.
//!
//! Only the shard writes. The accesses are relaxed, because the shard's inbox orders them (see `shard::attention`).

use std::fmt;
use std::hash::BuildHasher;
use std::iter;
use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::Relaxed;

use foldhash::fast::FixedState;

use super::keys::{BLOCK, parent, upper_half};

/// Each half of a path's hash selects one counter.
const COUNTERS: usize = 1 << u16::BITS;

/// See the module documentation.
pub struct WatchFilter {
    hasher: FixedState,
    /// A counter that has reached its maximum stays there.
    counters: Box<[AtomicU8; COUNTERS]>,
}

impl WatchFilter {
    pub(super) fn new(hash_seed: u64) -> Self {
        Self { hasher: FixedState::with_seed(hash_seed), counters: Box::new([const { AtomicU8::new(0) }; COUNTERS]) }
    }

    fn counters(&self, hash: u32) -> [&AtomicU8; 2] {
        [hash as u16, (hash >> u16::BITS) as u16].map(|half| &self.counters[usize::from(half)])
    }

    /// Adds 1 for a new path with this hash, or -1 for one that has gone.
    #[inline]
    pub(super) fn count(&self, hash: u32, change: i8) {
        for counter in self.counters(hash) {
            let count = counter.load(Relaxed);
            if count < u8::MAX {
                counter.store(count.strict_add_signed(change), Relaxed);
            }
        }
    }

    /// Whether `path` may have a watch.
    pub(crate) fn may_have(&self, path: &str) -> bool {
        // The table hashes longer paths in another way.
        path.len() > BLOCK
            || self.counters(upper_half(self.hasher.hash_one(path))).iter().all(|counter| counter.load(Relaxed) > 0)
    }

    /// Whether `path` or one of its ancestors may have a watch.
    pub(crate) fn may_cover(&self, path: &str) -> bool {
        iter::successors(Some(path), |path| parent(path)).any(|path| self.may_have(path))
    }
}

impl fmt::Debug for WatchFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WatchFilter").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::watch::{WatchKind, WatchTable, Watcher, WatcherType};

    #[test]
    fn every_watched_path_is_found_while_watches_come_and_go() {
        let mut table = WatchTable::new(7);
        let filter = table.begin_filter();
        let path_of = |number: u64| format!("/{}/{number}", "a".repeat(1 + number as usize % (2 * BLOCK)));
        let mut watched = BTreeSet::new();
        for step in 0..20_000_u32 {
            let path = path_of(FixedState::with_seed(7).hash_one(step) % 2000);
            if watched.remove(&path) {
                table.remove(&path, WatcherType::Any, Watcher(1));
            } else {
                table.add(&path, WatchKind::Data, Watcher(1));
                watched.insert(path);
            }
            if step % 500 == 0 {
                assert!(watched.iter().all(|path| filter.may_have(path) && filter.may_cover(&format!("{path}/a/b"))));
            }
        }
        let false_hits = (0..1000).filter(|number| filter.may_cover(&format!("/other/{number}"))).count();
        assert!(false_hits < 20, "{false_hits}");
        watched.iter().for_each(|path| _ = table.remove(path, WatcherType::Any, Watcher(1)));
        assert!(filter.counters.iter().all(|counter| counter.load(Relaxed) == 0));
    }

    #[test]
    fn a_full_counter_forgets_no_path() {
        let filter = WatchFilter::new(7);
        (0..300).for_each(|_| filter.count(1, 1));
        (0..299).for_each(|_| filter.count(1, -1));
        assert!(filter.counters(1).iter().all(|counter| counter.load(Relaxed) > 0));
    }
}
