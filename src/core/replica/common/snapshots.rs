//! Tracks a snapshot from the time it is due until it is written. Once a snapshot is due, the next batch that goes to
//! the log *claims* it. The snapshot saves the tree as it is after that batch.
//!
//! The snapshot is written once that batch is committed and durable in the local log. Only one snapshot runs at a time.

use super::snapshot_trigger::{Lately, SnapshotTrigger, estimated_len, growth_max, weight};
use crate::ids::{SessionId, Zxid};
use crate::replica::event::Options;
use crate::storage::engine::DISK_LIMIT_HOLDS;
use crate::storage::image::ImageSource;
use crate::time::Instant;
use crate::tree::{Version, View};

/// Sessions with their timeouts, in the form that a snapshot stores.
pub(super) type SessionList = Vec<(SessionId, i32)>;

/// Decides when to write a snapshot, and tracks it until it is written.
pub(crate) struct Snapshots {
    trigger: SnapshotTrigger,
    /// When the log last reported that the disk limits the writes.
    disk_limit_at: Option<Instant>,
    /// The first time after the start, or after the last snapshot, at which the trigger was asked.
    resting_since: Option<Instant>,
    /// The zxid of the snapshot in progress. It is set as soon as the replica decides to take a snapshot after some
    /// batch. It is cleared when the storage has written the snapshot, or when the snapshot is canceled.
    running: Option<Zxid>,
    /// A snapshot that is delayed until the log is durable up to the snapshot's zxid.
    waiting: Option<(Version, SessionList)>,
    /// The zxid of the last snapshot that was loaded or written.
    newest: Zxid,
    /// The memory that the tree took at the last measurement, and the memory that was free.
    tree_bytes: u64,
    free_bytes: u64,
    /// The interval that the volume allows, in bytes of log. `u64::MAX` until the log has reported on the newest files.
    interval: u64,
    /// Whether the newest snapshot came from an Apache leader. It is of no use to an archive, so the member replaces it.
    is_fuzzy: bool,
    /// The estimate for the snapshot that is being written.
    expected_len: Option<u64>,
    /// By how much the last snapshot has exceeded its estimate, or else 1.
    excess: f64,
}

impl Snapshots {
    pub(super) fn new(options: &Options) -> Self {
        let trigger = SnapshotTrigger::new(options.snapshot_txns_max, options.snapshot_bytes_max, options.seed);
        Self {
            trigger,
            disk_limit_at: None,
            resting_since: None,
            running: None,
            waiting: None,
            newest: Zxid::ZERO,
            tree_bytes: 1,
            free_bytes: u64::MAX,
            interval: u64::MAX,
            is_fuzzy: false,
            expected_len: None,
            excess: 1.0,
        }
    }

    pub(crate) fn count_logged(&mut self, records: u64, bytes: u64) {
        self.trigger.logged(records, bytes);
    }

    pub(crate) const fn note_disk_limit(&mut self, now: Instant) {
        self.disk_limit_at = Some(now);
    }

    pub(super) fn is_due_for(&mut self, view: &View, now: Instant) -> bool {
        if self.is_running() {
            return false;
        }
        let rested = now.since(*self.resting_since.get_or_insert(now));
        let is_at_limit = self.disk_limit_at.is_some_and(|at| now.since(at) < DISK_LIMIT_HOLDS);
        let lately = if is_at_limit { Lately::AtDiskLimit } else { Lately::Rested(rested) };
        self.trigger.is_due(weight(view), estimated_len(view, 0), self.interval, lately)
    }

    /// If a snapshot is due, marks it as running and returns true. The caller must then write or cancel that snapshot
    /// later.
    pub(super) fn claim_if_due(&mut self, view: &View, now: Instant) -> bool {
        let is_due = self.is_due_for(view, now);
        if is_due {
            self.running = Some(view.zxid());
            self.resting_since = None;
            self.trigger.reset();
        }
        is_due
    }

    /// Holds the snapshot until the local log is durable up to `version`. Call this when `version` has been committed.
    pub(super) fn await_log(&mut self, version: Version, sessions: SessionList) {
        self.waiting = Some((version, sessions));
    }

    /// Removes and returns the snapshot in `waiting`, once the log is durable up to that snapshot's zxid.
    pub(super) fn take_if_logged(&mut self, durable: Zxid) -> Option<ImageSource> {
        let (version, sessions) = self.waiting.take_if(|(version, _)| version.zxid() <= durable)?;
        self.expected_len = Some(estimated_len(&version, sessions.len()));
        let mut growth_max = growth_max(weight(&version), self.tree_bytes, self.free_bytes);
        growth_max.bytes = growth_max.bytes.min(self.interval.max(1));
        Some(ImageSource::new(version, sessions).with_growth_max(growth_max))
    }

    /// About how long the next snapshot is.
    pub(super) fn estimate(&self, view: &View, sessions: usize) -> u64 {
        (estimated_len(view, sessions) as f64 * self.excess) as u64
    }

    pub(super) const fn note_interval(&mut self, bytes: u64) {
        self.interval = bytes;
    }

    pub(crate) const fn note_memory(&mut self, tree_bytes: u64, free_bytes: u64) {
        (self.tree_bytes, self.free_bytes) = (tree_bytes, free_bytes);
    }

    pub(super) const fn finish(&mut self) {
        (self.running, self.interval) = (None, u64::MAX);
    }

    /// Makes a snapshot due, unless one is running.
    pub(crate) fn request(&mut self) {
        if !self.is_running() {
            self.trigger.fire();
        }
    }

    pub(crate) const fn note_fuzzy(&mut self, is_fuzzy: bool) {
        self.is_fuzzy = is_fuzzy;
    }

    /// Call this when the member begins to serve. Only then does it have all transactions that the snapshot may show.
    pub(crate) fn replace_fuzzy(&mut self) {
        if self.is_fuzzy {
            self.request();
        }
    }

    /// Whether a snapshot at `zxid` would only repeat the newest one.
    pub(super) fn has_exact(&self, zxid: Zxid) -> bool {
        self.newest == zxid && !self.is_fuzzy
    }

    pub(crate) const fn is_running(&self) -> bool {
        self.running.is_some()
    }

    pub(crate) const fn running(&self) -> Option<Zxid> {
        self.running
    }

    pub(crate) const fn newest(&self) -> Zxid {
        self.newest
    }

    /// Records that the leader's snapshot has replaced all others.
    pub(crate) fn note_installed(&mut self, zxid: Zxid) {
        (self.newest, self.interval) = (zxid, u64::MAX);
        self.trigger.reset();
    }

    /// Records the zxid of the last snapshot, and its size in bytes.
    pub(crate) fn note_written(&mut self, zxid: Zxid, len: u64) {
        self.newest = zxid;
        self.is_fuzzy = false;
        if let Some(expected) = self.expected_len.take().filter(|_| self.running == Some(zxid)) {
            self.excess = (len as f64 / expected as f64).max(1.0);
        }
    }

    /// Cancels a snapshot that was requested but is not being written yet, and makes the next snapshot due at once.
    /// Also clears `running`, which the request has set and which would otherwise block all later snapshots.
    ///
    /// An unstarted snapshot waits first for its batch to commit, and then for the log to become durable. This struct
    /// sees only the second stage, in `waiting`. So the caller must set `is_uncommitted` if a snapshot is still in the
    /// first stage.
    pub(super) fn abandon_unstarted(&mut self, is_uncommitted: bool) {
        if self.waiting.take().is_some() || is_uncommitted {
            self.running = None;
            self.trigger.fire();
        }
    }

    /// Forgets the running snapshot. This is needed after a log truncation or the installation of the leader's
    /// snapshot, because the storage then cancels the running snapshot without reporting it. It is due again.
    pub(crate) fn cancel(&mut self) {
        self.abandon_unstarted(self.is_running());
    }
}

#[cfg(test)]
impl Snapshots {
    pub(crate) const fn is_waiting(&self) -> bool {
        self.waiting.is_some()
    }

    pub(crate) fn is_due(&self) -> bool {
        self.trigger.is_due(0, 0, u64::MAX, Lately::Rested(std::time::Duration::ZERO))
    }
}
