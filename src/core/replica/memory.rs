//! Protects the server from running out of memory.
//!
//! The tree has a *quota*, by default half of the memory limit. At the quota, the server refuses writes that add data.
//! It still accepts deletes, sessions and reads. The tree's size is a [count](crate::tree::View::approximate_memory),
//! so it is the same on all members, traffic does not change it, and a delete lowers it at once.
//!
//! The other half is for the allocator's overhead, snapshots, buffers, watches and the [queues](crate::zab::QueueLimits).
//! The count misses some data, such as sessions. So the server also refuses those writes above a [`ceiling`] of resident
//! memory. The caller measures that on each tick, and as the log grows ([`CHECK_DIVISOR`]).
//!
//! A learner cannot reject committed writes, so it ignores both. If its free memory is almost used up
//! ([`MemoryPlan::learner_margin`]) and its disk lags, it leaves the ensemble for a while. The other members continue without it.

use super::common::Common;
use crate::memory_plan::MemoryPlan;
use crate::pipeline;
use crate::tree::ZNODE_BYTES;

/// Memory use is measured again when the log has gained the free memory divided by this number, within bounds. Each
/// logged byte can take several in memory.
const CHECK_DIVISOR: u64 = 16;
const CHECK_BYTES_MIN: u64 = 1 << 20;
const CHECK_BYTES_MAX: u64 = 16 << 20;

/// Whether a server with a memory `limit` could hold this many znodes, with `data_bytes` of paths and data. It is true
/// for every tree that clients can build on such a server, whatever its quota.
pub fn could_hold(limit: u64, znodes: u64, data_bytes: u64) -> bool {
    data_bytes + znodes * ZNODE_BYTES <= ceiling(limit)
}

/// The quota of a server with a memory `limit`, unless the operator has configured another one.
pub fn quota(options: &pipeline::Options, limit: u64) -> u64 {
    options.memory_quota.unwrap_or_else(|| MemoryPlan::of(limit).quota_beside_requests(request_bytes(options)))
}

/// With less free memory than this, the allocator should return its free pages at once.
pub(super) fn release_margin(options: &pipeline::Options, limit: u64) -> u64 {
    MemoryPlan::of(limit).release_margin_beside_requests(request_bytes(options))
}

/// A transaction may be twice as long as a request.
const fn request_bytes(options: &pipeline::Options) -> u64 {
    options.txn_bytes_max as u64 / 2
}

/// The resident bytes above which a server with a memory `limit` is about to run out.
pub fn ceiling(limit: u64) -> u64 {
    MemoryPlan::of(limit).ceiling
}

/// A measurement of the process's memory, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct MemoryReport {
    /// The memory that counts towards the limit.
    pub used: u64,
    /// The memory that the process may use.
    pub limit: u64,
}

/// Tracks the process's memory use.
#[derive(Debug, Default)]
pub(super) struct Memory {
    /// The log's total and the free memory at the last measurement, in bytes.
    log_bytes: u64,
    free: u64,
}

impl Memory {
    /// Whether to check the memory now instead of at the next tick. `log_bytes` is the total that the log has got so far,
    /// or has yet to take.
    pub(super) fn is_due(&self, log_bytes: u64) -> bool {
        log_bytes.abs_diff(self.log_bytes) >= (self.free / CHECK_DIVISOR).clamp(CHECK_BYTES_MIN, CHECK_BYTES_MAX)
    }

    /// Tells the pipeline how much data it may accept. Returns true if memory is almost exhausted, in which case a lagging
    /// learner must leave the ensemble.
    pub(super) fn update(&mut self, common: &mut Common, report: MemoryReport, log_bytes: u64) -> bool {
        let MemoryReport { used, limit } = report;
        let (data, free) = (common.pipeline().view().approximate_memory(), limit.saturating_sub(used));
        (self.log_bytes, self.free) = (log_bytes, free);
        common.snapshots_mut().note_memory(data, free);
        let pipeline = common.pipeline_mut();
        pipeline.set_memory_quota(quota(pipeline.options(), limit));
        pipeline.set_headroom(usize::try_from(ceiling(limit).saturating_sub(used)).unwrap_or(usize::MAX));
        free < MemoryPlan::of(limit).learner_margin
    }
}
