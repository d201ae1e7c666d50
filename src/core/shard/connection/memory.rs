//! Tracks the memory of buffers: unsent responses and events, and unhandled requests. All shards have one budget for them.
//!
//! | Used part of the budget | Effect |
//! |---|---|
//! | an eighth: *tight* | A connection gets one large response at a time. The server builds one long read at a time. |
//! | a quarter | Large requests wait. |
//! | half: *short* | Large responses wait. A sixteenth goes on in each direction, so neither blocks the other. |
//! | three quarters: *scarce* | The last long read pauses too. |
//! | all | Only what cannot wait gets here, such as watch events. See [`super::shedding`]. |

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::shard::{Options, Shared};
use crate::tree::AclEntry;

/// Requests and responses below this size never wait for memory.
pub(crate) const SMALL_BYTES: usize = 16 << 10;

/// A read and its response may be this long, however little memory the server has.
const READ_BYTES_MIN: usize = 16 << 20;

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
    /// Unsent watch events keep ACLs in memory. This map holds a reference count for each such ACL, keyed by the ACL's
    /// memory address.
    acl_references: RefCell<BTreeMap<usize, usize>>,
    budget_max: usize,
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
            acl_references: RefCell::default(),
            budget_max: options.buffered_bytes_max,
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

    pub(crate) fn admits_request(&self) -> bool {
        let receiving = self.receiving.get();
        self.is_little(receiving) || self.total() + receiving * self.shared.shards() <= self.budget() / 4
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

    /// How long a read or its response may be. It does not depend on what other connections hold.
    #[inline]
    pub(crate) fn read_bytes_max(&self) -> usize {
        READ_BYTES_MIN.max(self.budget() / 2)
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
        self.shared.buffered.fetch_add(now.wrapping_sub(before), Ordering::Relaxed);
    }
}

/// The approximate memory of an ACL, excluding its lookup index for permission checks.
fn acl_bytes(acl: &AclEntry) -> usize {
    size_of::<AclEntry>() + acl.list.as_bytes().len()
}
