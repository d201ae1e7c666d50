//! The state that the shards of a server share with each other and with the replica.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering};

use super::attention_level::Attention;
use super::limits::contest::Contest;
use super::limits::rate::Limits;
use super::limits::share::Totals;
use crate::ids::Zxid;
use crate::memory_plan::MemoryPlan;
use crate::time::Instant;

/// See the module documentation.
#[derive(Debug, Default)]
pub struct Shared {
    /// Until when the shards may answer clients.
    pub lease: Lease,
    /// The limits that the operator has set.
    pub limits: Limits,
    newest: AtomicI64,
    pub(crate) attention: Vec<Attention>,
    pub(crate) shares: Totals,
    pub(crate) contest: Contest,
    /// The bytes by which the fair share has grown.
    pub(crate) share_growth: AtomicUsize,
    /// Bytes of unsent output and unhandled input.
    pub(crate) buffered: AtomicUsize,
    /// The part of `buffered` that is output.
    pub(crate) unsent: AtomicUsize,
    /// How many `buffered` bytes the memory could hold at the last measurement.
    pub(crate) buffered_max: AtomicUsize,
    /// The same, without counting on the reserve. Old versions of the tree can take that.
    pub(crate) buffered_spare: AtomicUsize,
    /// When each shard's oldest long read began, or `u64::MAX` if it has none.
    pub(crate) oldest_reads: Vec<AtomicU64>,
    /// The memory of each shard's watches in bytes, as last reported by that shard.
    pub(crate) watch_bytes: Vec<AtomicUsize>,
}

impl Shared {
    /// The state for a number of `shards` that start with the version at `zxid`.
    pub fn new(shards: usize, zxid: Zxid) -> Self {
        let watch_bytes = (0..shards).map(|_| AtomicUsize::new(0)).collect();
        Self {
            newest: AtomicI64::new(zxid.0),
            buffered_max: AtomicUsize::new(usize::MAX),
            buffered_spare: AtomicUsize::new(usize::MAX),
            oldest_reads: (0..shards).map(|_| AtomicU64::new(u64::MAX)).collect(),
            watch_bytes,
            attention: (0..shards).map(|_| Attention::default()).collect(),
            ..Self::default()
        }
    }

    /// Announces a version. Call this before any shard receives it.
    ///
    /// Clients can tell each other about a write outside ZooKeeper. So once one client may have seen it, no shard
    /// answers a later request from an older version.
    #[inline]
    pub fn announce(&self, zxid: Zxid) {
        self.newest.store(zxid.0, Ordering::SeqCst);
    }

    /// The zxid of the version that was announced last.
    #[inline]
    pub fn newest(&self) -> Zxid {
        Zxid(self.newest.load(Ordering::SeqCst))
    }

    /// The bytes of unsent output and unhandled input on all shards.
    fn buffered(&self) -> usize {
        self.buffered.load(Ordering::Relaxed)
    }

    /// Records that the process may take `free` more bytes of memory, up to `limit`.
    ///
    /// Buffers may use half of what everything else leaves. The quota leaves the reserve free, so they always have half of that.
    pub fn report_memory(&self, free: u64, limit: u64) {
        let (left, half) =
            (free.saturating_add(self.buffered() as u64), |bytes| usize::try_from(bytes / 2).unwrap_or(usize::MAX));
        self.buffered_spare.store(half(left), Ordering::Relaxed);
        self.buffered_max.store(half(left.max(MemoryPlan::of(limit).reserve)), Ordering::Relaxed);
    }

    pub(crate) const fn shards(&self) -> usize {
        self.watch_bytes.len()
    }
}

/// The lease that the replica extends and all shards read.
#[derive(Debug, Default)]
pub struct Lease {
    until: AtomicU64,
    /// Whether a connection is waiting for a renewal.
    is_awaited: AtomicBool,
}

impl Lease {
    /// Extends the lease, and returns whether the shards must be woken.
    ///
    /// The replica must send its queued messages to the shards before it calls this function. A shard needs those
    /// messages before it answers clients under the new lease. For example, they tell the shard which sessions were
    /// closed.
    pub fn grant(&self, until: Instant) -> bool {
        self.until.store(until.0, Ordering::SeqCst);
        self.is_awaited.load(Ordering::SeqCst) && self.is_awaited.swap(false, Ordering::SeqCst)
    }

    /// The end of the lease.
    pub fn until(&self) -> Instant {
        Instant(self.until.load(Ordering::SeqCst))
    }

    /// Returns the end of the lease. If that is before `now`, the next [`Lease::grant`] wakes the shards.
    pub fn poll(&self, now: Instant) -> Instant {
        let until = self.until();
        if now <= until {
            return until;
        }
        // This function sets `is_awaited` and then reads `until`. `grant` writes `until` and then reads `is_awaited`.
        // So at least one of them sees the other's write, and no wake-up is lost.
        self.is_awaited.store(true, Ordering::SeqCst);
        self.until()
    }
}
