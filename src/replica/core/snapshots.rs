//! Tracks a snapshot through its stages. When a snapshot is due, the next batch to be launched *claims* it: that
//! batch's version will be saved. The snapshot then waits until the batch is committed and durable in the local log,
//! and is finally written. Only one snapshot runs at a time.

use super::snapshot_trigger::SnapshotTrigger;
use crate::ids::{SessionId, Zxid};
use crate::replica::event::Options;
use crate::tree::Version;

/// Sessions with their timeouts, as a snapshot has them.
pub(super) type SessionList = Vec<(SessionId, i32)>;

/// Decides when to write a snapshot, and tracks it until it is written.
pub(crate) struct Snapshots {
    trigger: SnapshotTrigger,
    /// Whether a snapshot is in progress. Set when a batch is chosen for the snapshot, and cleared when the storage has
    /// written or canceled the snapshot.
    is_running: bool,
    /// A snapshot that waits for the log to be durable through its version.
    waiting: Option<(Version, SessionList)>,
}

impl Snapshots {
    pub(super) fn new(options: &Options) -> Self {
        let trigger = SnapshotTrigger::new(options.snapshot_txns_max, options.snapshot_bytes_max, options.seed);
        Self { trigger, is_running: false, waiting: None }
    }

    pub(super) fn count_logged(&mut self, records: u64, bytes: u64) {
        self.trigger.logged(records, bytes);
    }

    /// Marks a snapshot as running if one is due. If this returns true, the caller must later write or cancel it.
    pub(super) fn claim_if_due(&mut self) -> bool {
        let is_due = self.trigger.is_due() && !self.is_running;
        if is_due {
            self.is_running = true;
            self.trigger.reset();
        }
        is_due
    }

    /// Call this when the tree version chosen for the snapshot is committed. The snapshot then waits until the local
    /// log is durable up to that version.
    pub(super) fn await_log(&mut self, version: Version, sessions: SessionList) {
        self.waiting = Some((version, sessions));
    }

    /// Takes the waiting snapshot if the log is durable up to its zxid.
    pub(super) fn take_covered(&mut self, durable: Zxid) -> Option<(Version, SessionList)> {
        self.waiting.take_if(|(version, _)| version.zxid() <= durable)
    }

    pub(super) const fn finish(&mut self) {
        self.is_running = false;
    }

    /// Records the size of the last snapshot in bytes.
    pub(crate) fn note_len(&mut self, len: u64) {
        self.trigger.written(len);
    }

    /// Abandons a snapshot whose writing has not started, and makes the next snapshot due at once. Such a snapshot
    /// waits either for its batch to commit (the caller then passes `is_uncommitted`), or for the log to become
    /// durable. If it were not abandoned, it would stay marked as running and block all later snapshots.
    pub(super) fn abandon_unstarted(&mut self, is_uncommitted: bool) {
        if self.waiting.take().is_some() || is_uncommitted {
            self.is_running = false;
            self.trigger.fire();
        }
    }

    /// Forgets the running snapshot. When the storage truncates the log or installs the leader's snapshot, it cancels
    /// the running snapshot without reporting that.
    pub(crate) fn cancel(&mut self) {
        self.waiting = None;
        self.is_running = false;
    }

    /// Cancels the running snapshot and counts from zero, because the state was replaced.
    pub(super) fn restart(&mut self) {
        self.trigger.reset();
        self.cancel();
    }
}

#[cfg(test)]
impl Snapshots {
    pub(crate) const fn is_running(&self) -> bool {
        self.is_running
    }

    pub(crate) const fn is_waiting(&self) -> bool {
        self.waiting.is_some()
    }

    pub(crate) fn is_due(&self) -> bool {
        self.trigger.is_due()
    }
}
