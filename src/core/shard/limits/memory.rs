//! Tracks the total memory that a shard's connections use.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::tree::AclEntry;

/// Bytes buffered by all connections of a shard.
#[derive(Debug)]
pub(crate) struct MemoryUsage {
    /// The size of the bodies of all unanswered requests.
    pub(crate) queued: Cell<usize>,
    /// `multi_bytes` is the total size of all unanswered `multi` requests. `abandoned_multi_bytes` counts only the
    /// unanswered `multi` requests of closed connections.
    pub(crate) multi_bytes: Cell<usize>,
    pub(crate) abandoned_multi_bytes: Cell<usize>,
    /// The total bytes that the connections buffer. This counts unsent responses and events, partly received requests,
    /// and requests that were read ahead.
    pub(crate) buffered: Cell<usize>,
    /// Unsent watch events keep ACLs in memory. This map holds a reference count for each such ACL, keyed by the ACL's
    /// memory address.
    acl_references: RefCell<BTreeMap<usize, usize>>,
    buffered_max: usize,
    /// `buffered_total` is the sum of `buffered` over all shards. `buffered_total_max` is the limit for that sum.
    buffered_total: Arc<AtomicUsize>,
    buffered_total_max: usize,
}

impl MemoryUsage {
    /// `buffered_max` is this shard's share of the server-wide limit on `buffered` bytes.
    pub(crate) fn new(buffered_max: usize, shards: usize, buffered_total: Arc<AtomicUsize>) -> Self {
        let buffered_total_max = buffered_max.saturating_mul(shards);
        Self {
            queued: Cell::new(0),
            multi_bytes: Cell::new(0),
            abandoned_multi_bytes: Cell::new(0),
            buffered: Cell::new(0),
            acl_references: RefCell::default(),
            buffered_max,
            buffered_total,
            buffered_total_max,
        }
    }

    /// Whether connections must be closed to free memory. This is the case if all shards together exceed the server's
    /// memory limit, and this shard also exceeds its own share of that limit.
    pub(crate) fn is_over_limit(&self) -> bool {
        self.buffered.get() > self.buffered_max && self.buffered_total.load(Ordering::Relaxed) > self.buffered_total_max
    }

    /// The limit for all shards together.
    pub(crate) const fn total_max(&self) -> usize {
        self.buffered_total_max
    }

    /// How many more bytes all shards together may buffer.
    pub(crate) fn unused(&self) -> usize {
        self.buffered_total_max.saturating_sub(self.buffered_total.load(Ordering::Relaxed))
    }

    /// Whether the shard may read ahead, which means buffering further requests from a paused connection. A shard that
    /// exceeds its memory limit may have to close connections. To avoid that, the shard stops reading ahead at half of
    /// the limit.
    pub(crate) fn allows_reading_ahead(&self) -> bool {
        self.buffered.get() < self.buffered_max / 2
    }

    /// Stops counting the multis of closed connections. The shard calls this at the next published batch or tick. The
    /// replica still has to process those multis, so clients could otherwise bypass the limit by disconnecting.
    pub(crate) fn release_abandoned_multis(&self) {
        self.multi_bytes.update(|bytes| bytes - self.abandoned_multi_bytes.take());
    }

    /// Adds the size of `acl` to the shard's memory usage, because an unsent watch event keeps that ACL in memory. Each
    /// ACL is counted only once, no matter how many events refer to it. Returns the number of bytes added, which is 0
    /// if the ACL was already counted.
    pub(crate) fn retain_acl(&self, acl: &Arc<AclEntry>) -> usize {
        let mut all = self.acl_references.borrow_mut();
        let references = all.entry(Arc::as_ptr(acl).addr()).or_default();
        *references += 1;
        let bytes = if *references == 1 { acl_bytes(acl) } else { 0 };
        self.account(0, bytes);
        bytes
    }

    /// Undoes one call of [`Self::retain_acl`].
    pub(crate) fn release_acl(&self, acl: &Arc<AclEntry>) {
        let (mut all, address) = (self.acl_references.borrow_mut(), Arc::as_ptr(acl).addr());
        let references = all.get_mut(&address).expect("only a retained ACL is released");
        *references -= 1;
        if *references == 0 {
            all.remove(&address);
            self.account(acl_bytes(acl), 0);
        }
    }

    /// Updates the totals after a connection's backlog has changed from `before` bytes to `now` bytes.
    pub(crate) fn account(&self, before: usize, now: usize) {
        self.buffered.update(|bytes| bytes - before + now);
        // This addition also works if the backlog shrank. `wrapping_sub` then yields a negative difference in two's
        // complement, so adding it lowers the total.
        self.buffered_total.fetch_add(now.wrapping_sub(before), Ordering::Relaxed);
    }
}

/// The approximate memory of an ACL, excluding its lookup index for permission checks.
fn acl_bytes(acl: &AclEntry) -> usize {
    size_of::<AclEntry>() + acl.list.as_bytes().len()
}
