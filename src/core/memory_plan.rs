//! The shares of the server's memory limit.
//!
//! Together they exceed the whole, because static limits that fit would take memory from the tree. Measurements reconcile
//! them: each consumer also stops when little memory is free.

/// The shares of one limit, in bytes. Many consumers have a fixed limit besides.
#[derive(Clone, Copy, Debug)]
pub struct MemoryPlan {
    /// The tree, unless the operator has configured another quota.
    pub quota: u64,
    /// Above this many resident bytes, the server is about to run out.
    pub ceiling: u64,
    /// What responses and batches can count on.
    pub reserve: u64,
    /// With less free memory, a lagging learner leaves the ensemble. It still applies the writes that are in flight then.
    pub learner_margin: u64,
    /// With less free memory, the allocator must return its free pages before a measurement counts.
    pub release_margin: u64,
    /// The recent records that a member keeps for learners.
    pub history: u64,
    /// A leader's uncommitted proposals.
    pub uncommitted: u64,
    /// What a learner buffers while it catches up.
    pub waiting: u64,
    /// The watches of all clients.
    pub watches: u64,
    /// The unsent output and the unhandled input of all clients.
    pub buffers: u64,
    /// The recent changes, from which persistent watches catch up.
    pub recent_changes: u64,
    /// The old data that the download of a snapshot may keep above the ceiling.
    pub download: u64,
    /// The listings of the admin commands.
    pub listings: u64,
    /// The longest uploaded snapshot whose tree a running server builds, if the limit is its *free* memory.
    pub upload: u64,
    /// With less free memory, loading an uploaded snapshot ends. The kernel would kill the process, at each start again.
    pub upload_margin: u64,
}

/// What an empty server takes.
const BASE_BYTES: u64 = 16 << 20;

/// The shares of the plan cover requests of this size.
const REQUEST_BYTES_COVERED: u64 = 2 << 20;

/// The copies of one write that a server can hold at a time: in its shard, its record, the tree, the log and a snapshot.
const WRITE_COPIES: u64 = 8;

/// The copies that each further shard adds, while it receives a write of its own.
const SHARD_COPIES: u64 = 3;

impl MemoryPlan {
    /// The size of the largest request that a server with this limit can carry.
    pub const fn request_bytes_max(limit: u64) -> u64 {
        limit.saturating_sub(BASE_BYTES) / 10
    }

    /// How many shards may receive such requests at once. The further ones share a tenth of the limit.
    pub const fn shards_for_requests(limit: u64, request_bytes: u64) -> u64 {
        if request_bytes <= REQUEST_BYTES_COVERED { u64::MAX } else { 1 + limit / 10 / (SHARD_COPIES * request_bytes) }
    }

    /// The tree's quota, so that the copies of such a request fit beside it. The tree takes up to half as much again
    /// as it counts.
    pub fn quota_beside_requests(&self, request_bytes: u64) -> u64 {
        if request_bytes <= REQUEST_BYTES_COVERED {
            return self.quota;
        }
        let left = self.ceiling.saturating_sub(WRITE_COPIES * request_bytes);
        // The limit may have been lowered since the start.
        self.quota.min(left / 3 * 2).max(self.quota / 8)
    }

    /// Replaces `release_margin`, so that the copies of such a request do not come on top of freed ones.
    pub const fn release_margin_beside_requests(&self, request_bytes: u64) -> u64 {
        self.release_margin + if request_bytes <= REQUEST_BYTES_COVERED { 0 } else { WRITE_COPIES * request_bytes }
    }

    /// The shares of a process that may use `limit` bytes.
    #[must_use]
    pub fn of(limit: u64) -> Self {
        let reserve = (limit / 4).min(1 << 30);
        Self {
            quota: limit / 2,
            ceiling: limit / 10 * 9,
            reserve,
            learner_margin: reserve / 4,
            release_margin: limit / 4,
            history: limit / 16,
            uncommitted: limit / 32,
            waiting: limit / 12,
            watches: limit / 4,
            buffers: (limit / 4).max(1 << 30),
            recent_changes: limit / 64,
            download: limit / 32,
            listings: limit / 8,
            upload: limit / 4,
            upload_margin: limit / 16,
        }
    }
}
