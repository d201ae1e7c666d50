//! Tracks the process's memory use and protects the server from running out of memory.
//!
//! While memory is low, the server refuses writes that add data, as it does when its disk is full. Without this limit,
//! an allocation would eventually fail, or the kernel would kill the process. The server still accepts deletes, session
//! closes and reads.
//!
//! The caller measures memory on each tick. Clients can write a lot between ticks, so the caller also measures as the
//! log grows ([`CHECK_DIVISOR`]).
//!
//! Deleted znodes may share their pages with others that remain. The kernel cannot take such memory back, and only
//! data of a similar size can reuse it. So it may make up half of the reserve at most. After a large cleanup,
//! [defragmentation](crate::tree::Tree::defragment) empties most of those pages.
//!
//! A learner cannot reject committed writes. Instead, it leaves the ensemble for a while when its free memory is almost
//! used up ([`STEP_DOWN_DIVISOR`]). The other members continue without it.

use super::common::Common;
use crate::tree::ZNODE_BYTES;

/// The *reserve* is memory that is kept free for responses, batches and snapshots. Its size is the memory limit divided
/// by this number, but at most `RESERVE_BYTES_MAX`.
const RESERVE_DIVISOR: u64 = 4;
const RESERVE_BYTES_MAX: u64 = 1 << 30;
/// Writes resume when the free memory is at least `reserve + reserve / RESUME_DIVISOR`.
const RESUME_DIVISOR: u64 = 4;
/// A learner leaves the ensemble when the free memory falls below `reserve / STEP_DOWN_DIVISOR`. It still applies the
/// writes that are in flight then.
const STEP_DOWN_DIVISOR: u64 = 4;
/// What a load needs per znode until the tree is complete. A start, a snapshot from the leader and a truncation all load
/// the tree. The server has no clients then, so the reserve covers this up to about 25 million znodes.
const LOAD_BYTES_PER_ZNODE: u64 = 40;
/// Memory use is measured again when the log has gained the free memory divided by this number, within bounds. Each
/// logged byte can take several in memory.
const CHECK_DIVISOR: u64 = 16;
const CHECK_BYTES_MIN: u64 = 1 << 20;
const CHECK_BYTES_MAX: u64 = 16 << 20;

/// The bytes that a server with a memory `limit` keeps free.
pub fn reserve(limit: u64) -> u64 {
    (limit / RESERVE_DIVISOR).min(RESERVE_BYTES_MAX)
}

/// Whether a server with a memory `limit` could hold this many znodes, with `data_bytes` of paths and data. It is true
/// for every tree that clients can build on such a server.
pub fn could_hold(limit: u64, znodes: u64, data_bytes: u64) -> bool {
    data_bytes + znodes * ZNODE_BYTES <= limit - reserve(limit) / 2
}

/// The free memory that a server with this many `znodes` needs to accept more data.
fn wanted_free(limit: u64, znodes: u64, is_low: bool) -> u64 {
    let reserve = reserve(limit);
    reserve.max(znodes * LOAD_BYTES_PER_ZNODE) + if is_low { reserve / RESUME_DIVISOR } else { 0 }
}

/// A measurement of the process's memory, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct MemoryReport {
    /// The memory that counts towards the limit.
    pub used: u64,
    /// The memory that the process may use.
    pub limit: u64,
    /// The part of `used` that holds no allocated block, or only the buffers of connections.
    pub reusable: u64,
}

impl MemoryReport {
    const fn free(self) -> u64 {
        self.limit.saturating_sub(self.used)
    }

    fn lacks(self, wanted: u64) -> bool {
        self.free() + self.reusable.min(wanted / 2) < wanted
    }
}

/// Tracks the process's memory use.
#[derive(Debug, Default)]
pub(super) struct Memory {
    is_low: bool,
    /// The log's total and the free memory at the last measurement, in bytes.
    log_bytes: u64,
    free: u64,
}

impl Memory {
    /// Whether writes that add data are refused.
    pub(super) const fn is_low(&self) -> bool {
        self.is_low
    }

    /// Whether to check the memory now instead of at the next tick. `log_bytes` is the total that the log has got so far,
    /// or has yet to take.
    pub(super) fn is_due(&self, log_bytes: u64) -> bool {
        log_bytes.abs_diff(self.log_bytes) >= (self.free / CHECK_DIVISOR).clamp(CHECK_BYTES_MIN, CHECK_BYTES_MAX)
    }

    /// Tells the pipeline to refuse writes that add data while free memory is low. Returns true if memory is almost
    /// exhausted, in which case a learner must leave the ensemble.
    pub(super) fn update(&mut self, common: &mut Common, report: MemoryReport, log_bytes: u64) -> bool {
        let MemoryReport { used, limit, .. } = report;
        let view = common.pipeline().view();
        let (znodes, data) = (view.node_count() as u64, view.approximate_memory());
        let free = report.free();
        (self.log_bytes, self.free) = (log_bytes, free);
        common.snapshots_mut().note_memory(data, free);
        let is_low = report.lacks(wanted_free(limit, znodes, self.is_low));
        if is_low != self.is_low {
            if is_low {
                tracing::error!(
                    target: "storage",
                    used_bytes = used, limit_bytes = limit,
                    "memory is nearly full: writes that add data are refused, reads continue"
                );
            } else {
                tracing::warn!(
                    target: "storage",
                    used_bytes = used, limit_bytes = limit, "memory is available again: writes are accepted"
                );
            }
            self.is_low = is_low;
            common.pipeline_mut().refuse_growth(is_low);
        }
        free < reserve(limit) / STEP_DOWN_DIVISOR
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_tree_keeps_the_memory_to_be_loaded_again() {
        assert_eq!(wanted_free(64 << 30, 1_000_000, false), 1 << 30);
        assert_eq!(wanted_free(64 << 30, 100_000_000, false), 4_000_000_000);
        assert!(wanted_free(64 << 30, 100_000_000, true) > 4_000_000_000, "writes do not resume at once");
    }

    #[test]
    fn reusable_memory_makes_up_half_of_the_reserve_at_most() {
        let lacks = |used, reusable| MemoryReport { used, limit: 1000, reusable }.lacks(250);
        assert!(!lacks(750, 0) && lacks(751, 0));
        assert!(!lacks(800, 50) && lacks(800, 49));
        assert!(!lacks(875, 800) && lacks(876, 800), "larger values may not fit into the holes");
    }
}
