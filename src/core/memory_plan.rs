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

impl MemoryPlan {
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
