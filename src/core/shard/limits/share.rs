//! Counts unanswered writes across all shards.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::replica::message::ConnectionId;

/// A shard updates a total when its own part has changed by this much. With each write, the shards of one client would wait
/// for each other's caches.
const STEP_BYTES: usize = 4 << 10;

/// Identifies a share on all shards. No other client ever gets it.
pub(crate) type ShareId = NonZeroU64;

#[derive(Debug)]
struct Total {
    id: ShareId,
    bytes: AtomicUsize,
}

#[derive(Debug, Default)]
struct ByKey {
    totals: BTreeMap<Box<str>, Arc<Total>>,
    joins: u64,
    /// The last writer's share, if that has no connection. With a new id, it would return as its own rival.
    absent_writer: Option<(Box<str>, ShareId)>,
}

/// The bytes of each share on all shards. A shard takes the lock only when a client comes or has gone.
#[derive(Debug, Default)]
pub(crate) struct Totals(Mutex<ByKey>);

impl Totals {
    pub(crate) fn join(&self, key: &str) -> Share {
        let mut all = self.lock();
        let known = all.absent_writer.as_ref().filter(|(name, _)| **name == *key).map(|(_, id)| *id);
        let id = known.unwrap_or_else(|| ShareId::MIN.saturating_add(all.joins));
        all.joins += 1;
        let total = all.totals.entry(key.into()).or_insert_with(|| Arc::new(Total { id, bytes: AtomicUsize::new(0) }));
        Share { total: total.clone(), own: Cell::new(0), counted: Cell::new(0), waiting: RefCell::default() }
    }

    /// Forgets a share, unless some shard still has it.
    pub(crate) fn forget(&self, key: &str, last_writer: Option<ShareId>) {
        let mut all = self.lock();
        if all.totals.get(key).is_some_and(|total| Arc::strong_count(total) == 1) {
            let id = all.totals.remove(key).map(|total| total.id);
            if id == last_writer {
                all.absent_writer = id.map(|id| (key.into(), id));
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, ByKey> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// One shard's view of a share.
pub(crate) struct Share {
    total: Arc<Total>,
    /// This shard's bytes, and how many of them `total` has.
    own: Cell<usize>,
    counted: Cell<usize>,
    /// The connections that wait for space, oldest first. Some may have closed since.
    pub(crate) waiting: RefCell<VecDeque<ConnectionId>>,
}

impl Share {
    #[inline]
    pub(crate) fn id(&self) -> ShareId {
        self.total.id
    }

    #[inline]
    pub(crate) fn hold(&self, bytes: usize) {
        self.set_own(self.own() + bytes);
    }

    #[inline]
    pub(crate) fn release(&self, bytes: usize) {
        self.set_own(self.own() - bytes);
    }

    #[inline]
    fn set_own(&self, own: usize) {
        self.own.set(own);
        let counted = self.counted.get();
        let has_ended = own == 0 && counted > 0;
        if has_ended || own.abs_diff(counted) >= STEP_BYTES {
            self.total.bytes.fetch_add(own.wrapping_sub(counted), Relaxed);
            self.counted.set(own);
        }
    }

    pub(crate) const fn own(&self) -> usize {
        self.own.get()
    }

    /// Whether a write may join. A shard can always have an equal part of `bytes_max`. So none starves, and none has to
    /// wake another: a shard that waits has writes of its own to wait for.
    #[inline]
    pub(crate) fn has_space(&self, bytes_max: usize, shards: usize) -> bool {
        self.own() * shards < bytes_max || self.total.bytes.load(Relaxed) - self.counted.get() + self.own() < bytes_max
    }
}
