//! Counts unanswered writes across all shards.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::replica::message::ConnectionId;

type ByKey = BTreeMap<Box<str>, Arc<AtomicUsize>>;

/// The bytes of each share on all shards. A shard takes the lock only when a client comes or has gone.
#[derive(Debug, Default)]
pub(crate) struct Totals(Mutex<ByKey>);

impl Totals {
    pub(crate) fn join(&self, key: &str) -> Share {
        let total = self.lock().entry(key.into()).or_default().clone();
        Share { total, own: Cell::new(0), waiting: RefCell::default() }
    }

    /// Forgets a share, unless some shard still has it.
    pub(crate) fn forget(&self, key: &str) {
        let mut all = self.lock();
        if all.get(key).is_some_and(|total| Arc::strong_count(total) == 1) {
            all.remove(key);
        }
    }

    fn lock(&self) -> MutexGuard<'_, ByKey> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// One shard's view of a share.
pub(crate) struct Share {
    total: Arc<AtomicUsize>,
    /// This shard's part of `total`.
    own: Cell<usize>,
    /// The connections that wait for space, oldest first. Some may have closed since.
    pub(crate) waiting: RefCell<VecDeque<ConnectionId>>,
}

impl Share {
    #[inline]
    pub(crate) fn hold(&self, bytes: usize) {
        if bytes > 0 {
            self.own.update(|held| held + bytes);
            self.total.fetch_add(bytes, Relaxed);
        }
    }

    #[inline]
    pub(crate) fn release(&self, bytes: usize) {
        if bytes > 0 {
            self.own.update(|held| held - bytes);
            self.total.fetch_sub(bytes, Relaxed);
        }
    }

    pub(crate) const fn own(&self) -> usize {
        self.own.get()
    }

    /// Whether a write may join. A shard can always have an equal part of `bytes_max`. So none starves, and none has to
    /// wake another: a shard that waits has writes of its own to wait for.
    #[inline]
    pub(crate) fn has_space(&self, bytes_max: usize, shards: usize) -> bool {
        self.own() * shards < bytes_max || self.total.load(Relaxed) < bytes_max
    }
}
