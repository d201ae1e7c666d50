//! The limits of replication's queues. They follow from the memory limit, so that a full tree and full queues fit together.
//!
//! None of them ends a link while memory lasts. An Apache server, or a member with more memory, knows nothing of these
//! limits, and may send far more. So a leader ends a link only if its queues also exceed the
//! [headroom](crate::pipeline::Pipeline::headroom), and a learner only if its memory is nearly used up.

use crate::memory_plan::MemoryPlan;

/// The limits, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueLimits {
    /// The recent records that each member keeps for learners that return.
    pub history: usize,
    /// A leader's uncommitted proposals. Beyond it, new requests wait.
    pub uncommitted: usize,
    /// What a leader can always queue for one learner, in each direction. A follower that the quorum needs stays below it.
    pub assured: usize,
    /// A learner that catches up slows its reading down, so that it buffers less than this.
    pub waiting: usize,
}

/// The leader may still propose the batch that it has begun.
const BATCH_BYTES: usize = 4 << 20;

impl QueueLimits {
    /// The limits with 8 GiB or more.
    pub const MAX: Self = Self { history: 64 << 20, uncommitted: 256 << 20, assured: 260 << 20, waiting: 256 << 20 };

    /// The limits for a server with this much `memory`. The longest record must never end a link by itself.
    pub fn of(memory: usize, record_len_max: usize) -> Self {
        let plan = MemoryPlan::of(memory as u64);
        let uncommitted = Self::MAX.uncommitted.min(plan.uncommitted as usize);
        Self {
            history: Self::MAX.history.min(plan.history as usize),
            uncommitted,
            assured: uncommitted + BATCH_BYTES + record_len_max,
            waiting: Self::MAX.waiting.min(plan.waiting as usize + record_len_max),
        }
    }
}
