//! Tracks the memory of buffers: unsent responses and events, and unhandled requests. All shards have one budget for them.
//!
//! | Used part of the budget | Effect |
//! |---|---|
//! | an eighth: *tight* | A connection gets one large response at a time, and is read in small pieces. Responses share their large values. The server builds one long read at a time, and caches no lists. |
//! | a quarter | Large requests wait. |
//! | half: *short* | Large responses wait. A sixteenth goes on in each direction, so neither blocks the other. |
//! | three quarters: *scarce* | The last long read pauses too. |
//! | all | Only what cannot wait gets here, such as watch events. See [`super::shedding`]. |

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::shard::{Options, Shared};
use crate::tree::{AclEntry, SharedBytes};

/// Requests and responses below this size never wait for memory.
pub(crate) const SMALL_BYTES: usize = 16 << 10;

/// A read and its response may be this long, however little memory the server has.
const READ_BYTES_MIN: usize = 16 << 20;

/// See [`MemoryUsage::promised_max`].
const PROMISED_BYTES_MAX: usize = 16 << 20;

/// Bytes buffered by all connections of a shard.
#[derive(Debug)]
pub(crate) struct MemoryUsage {
    /// The size of the bodies of all unanswered requests. They have a limit of their own.
    pub(crate) queued: Cell<usize>,
    /// This shard's part of the budget.
    pub(crate) buffered: Cell<usize>,
    /// The full length of the requests that were admitted while memory was tight.
    pub(crate) receiving: Cell<usize>,
    /// The unsent output. A connection counts at most `frame_bytes_max`, so that one slow client cannot stop the others.
    sending: Cell<usize>,
    frame_bytes_max: usize,
    /// Unsent output keeps ACLs and values in memory. This map holds a reference count for each, keyed by its address.
    references: RefCell<BTreeMap<usize, usize>>,
    budget_max: usize,
    queued_max: usize,
    shared: Arc<Shared>,
}

impl MemoryUsage {
    pub(crate) fn new(options: &Options, shared: Arc<Shared>) -> Self {
        Self {
            queued: Cell::new(0),
            buffered: Cell::new(0),
            receiving: Cell::new(0),
            sending: Cell::new(0),
            frame_bytes_max: options.frame_bytes_max,
            references: RefCell::default(),
            budget_max: options.buffered_bytes_max,
            queued_max: options.queued_bytes_max,
            shared,
        }
    }

    #[inline]
    pub(crate) fn budget(&self) -> usize {
        self.budget_max.min(self.shared.buffered_max.load(Ordering::Relaxed))
    }

    #[inline]
    fn total(&self) -> usize {
        self.shared.buffered.load(Ordering::Relaxed)
    }

    #[inline]
    pub(crate) fn is_tight(&self) -> bool {
        self.total() > self.budget() / 8
    }

    pub(crate) fn is_short(&self) -> bool {
        self.total() > self.budget() / 2
    }

    pub(crate) fn is_scarce(&self) -> bool {
        self.total() > self.budget() / 4 * 3
    }

    /// Whether all shards together exceed the budget, and this one exceeds its part.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.buffered.get() * self.shared.shards() > self.budget() && self.total() > self.budget()
    }

    /// Whether another request may wait for the replica. The server holds several copies of each such write, so all
    /// shards together get a 32nd of the free memory.
    #[inline]
    pub(crate) fn admits_queued(&self) -> bool {
        let bytes_max = self.queued_max.min(self.shared.buffered_max.load(Ordering::Relaxed) / 16);
        self.queued.get() * self.shared.shards() <= bytes_max
    }

    pub(crate) fn admits_request(&self) -> bool {
        let receiving = self.receiving.get();
        let has_room =
            self.is_little(receiving) || self.total() + receiving * self.shared.shards() <= self.budget() / 4;
        // The replica makes several copies of a huge write, so the next one waits for its response.
        has_room && self.queued.get() * self.shared.shards() <= self.budget() / 8
    }

    #[inline]
    pub(crate) fn admits_response(&self) -> bool {
        self.is_little(self.sending.get()) || !self.is_short()
    }

    /// A shard that has nothing under way always admits. So it never has to wait for another shard.
    #[inline]
    fn is_little(&self, under_way: usize) -> bool {
        under_way * self.shared.shards() <= self.budget() / 16
    }

    /// Whether the server's oldest long read may grow. It waits only for output, because the other buffers may wait for it.
    pub(crate) fn admits_oldest_read(&self) -> bool {
        !self.is_scarce() || self.shared.unsent.load(Ordering::Relaxed) <= self.budget() / 8
    }

    /// How long a read's response may be. It does not depend on what other connections hold. Only the server's oldest
    /// read grows this far, and it leaves them the part with which memory becomes tight. A response may be copied, so it
    /// gets more than half of the budget only if twice its size is really free.
    #[inline]
    pub(crate) fn read_bytes_max(&self) -> usize {
        let spare = self.budget().min(self.spare());
        self.read_request_bytes_max().max(spare / 8 * 7)
    }

    /// The memory for this shard's cached lists. Those of all shards take at most a sixteenth of the budget, and
    /// give way to the buffers.
    pub(crate) fn cached_bytes_max(&self) -> usize {
        if self.is_tight() { 0 } else { self.budget().min(self.spare()) / 16 / self.shared.shards().max(1) }
    }

    /// How long the request of a read may be.
    pub(crate) fn read_request_bytes_max(&self) -> usize {
        READ_BYTES_MIN.max(self.budget() / 2)
    }

    /// Half of the memory that everything but the buffers leaves.
    #[inline]
    pub(crate) fn spare(&self) -> usize {
        self.shared.buffered_spare.load(Ordering::Relaxed)
    }

    /// Whether other data has begun to take the buffers' reserve, and has clearly grown since [`Self::spare`] was `earlier`.
    pub(crate) fn has_lost_reserve_since(&self, earlier: usize) -> bool {
        let (spare, assured) = (self.spare(), self.shared.buffered_max.load(Ordering::Relaxed));
        spare < assured && earlier.saturating_sub(spare) > assured / 8
    }

    /// How much a connection may set aside for the reads that wait for its writes, unless memory is tight.
    #[inline]
    pub(crate) fn promised_max(&self) -> usize {
        PROMISED_BYTES_MAX.min(self.budget() / 8)
    }

    /// Notes that a connection's unsent output has changed from `before` bytes to `now` bytes.
    pub(crate) fn account_output(&self, before: usize, now: usize) {
        self.sending.update(|bytes| bytes - before.min(self.frame_bytes_max) + now.min(self.frame_bytes_max));
        self.shared.unsent.fetch_add(now.wrapping_sub(before), Ordering::Relaxed);
    }

    /// Adds the size of `acl` to the shard's memory usage, because an unsent watch event keeps that ACL in memory. Each
    /// ACL is counted only once, no matter how many events refer to it. Returns the number of bytes added, which is 0
    /// if the ACL was already counted.
    pub(crate) fn retain_acl(&self, acl: &Arc<AclEntry>) -> usize {
        self.retain(Arc::as_ptr(acl).addr(), acl_bytes(acl))
    }

    /// Undoes one call of [`Self::retain_acl`].
    pub(crate) fn release_acl(&self, acl: &Arc<AclEntry>) {
        self.release(Arc::as_ptr(acl).addr(), acl_bytes(acl));
    }

    /// Counts the `bytes` at `address` if this is their first reference. Returns how many it has counted.
    fn retain(&self, address: usize, bytes: usize) -> usize {
        let mut all = self.references.borrow_mut();
        let references = all.entry(address).or_default();
        *references += 1;
        let added = if *references == 1 { bytes } else { 0 };
        self.account(0, added);
        added
    }

    /// Undoes one call of [`Self::retain`]. Returns how many bytes no longer count.
    fn release(&self, address: usize, bytes: usize) -> usize {
        let mut all = self.references.borrow_mut();
        let references = all.get_mut(&address).expect("only what was retained is released");
        *references -= 1;
        if *references > 0 {
            return 0;
        }
        all.remove(&address);
        self.account(bytes, 0);
        bytes
    }

    /// Updates the totals after a connection's backlog has changed from `before` bytes to `now` bytes.
    pub(crate) fn account(&self, before: usize, now: usize) {
        self.buffered.update(|bytes| bytes - before + now);
        // This addition also works if the backlog shrank. `wrapping_sub` then yields a negative difference in two's
        // complement, so adding it lowers the total.
        self.shared.buffered.fetch_add(now.wrapping_sub(before), Ordering::Relaxed);
    }
}

/// A znode's data in an unsent response. It counts as output, because the tree may drop it, but only once on each shard.
#[derive(Debug)]
pub(crate) struct SharedValue {
    data: SharedBytes,
    memory: Rc<MemoryUsage>,
}

impl SharedValue {
    pub(crate) fn new(data: SharedBytes, memory: Rc<MemoryUsage>) -> Self {
        memory.account_output(0, memory.retain(data.as_ptr().addr(), data.len()));
        Self { data, memory }
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.data
    }
}

impl Drop for SharedValue {
    fn drop(&mut self) {
        self.memory.account_output(self.memory.release(self.data.as_ptr().addr(), self.data.len()), 0);
    }
}

/// The approximate memory of an ACL, excluding its lookup index for permission checks.
fn acl_bytes(acl: &AclEntry) -> usize {
    size_of::<AclEntry>() + acl.list.as_bytes().len()
}
