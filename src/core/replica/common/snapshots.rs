//! Tracks a snapshot from the time it is due until it is written. Once a snapshot is due, the next batch that goes to
//! the log *claims* it. The snapshot saves the tree as it is after that batch.
//!
//! The snapshot is written once that batch is committed and durable in the local log. Only one snapshot runs at a time.

use super::snapshot_trigger::{
    SnapshotTrigger, crowds_out_snapshot, estimated_len, growth_max, log_bytes_within, weight,
};
use crate::ids::{SessionId, Zxid};
use crate::replica::event::Options;
use crate::storage::engine::Room;
use crate::storage::image::ImageSource;
use crate::tree::{Version, View};

/// Sessions with their timeouts, in the form that a snapshot stores.
pub(super) type SessionList = Vec<(SessionId, i32)>;

/// Decides when to write a snapshot, and tracks it until it is written.
pub(crate) struct Snapshots {
    trigger: SnapshotTrigger,
    /// Whether a snapshot is in progress. The flag is set as soon as the replica decides to take a snapshot after some
    /// batch. It is cleared when the storage has written the snapshot, or when the snapshot is canceled.
    is_running: bool,
    /// A snapshot that is delayed until the log is durable up to the snapshot's zxid.
    waiting: Option<(Version, SessionList)>,
    /// The zxid of the last snapshot that was loaded or written.
    newest: Zxid,
    /// The memory that the tree took at the last measurement, and the memory that was free.
    tree_bytes: u64,
    free_bytes: u64,
    /// `None` until the log has reported it.
    room: Option<Room>,
    /// Whether the leader's snapshot did not fit, and none was saved since. Its tree may be much larger than this one.
    has_failed_install: bool,
    /// Whether the newest snapshot came from an Apache leader. It is of no use to an archive, so the member replaces it.
    is_fuzzy: bool,
}

impl Snapshots {
    pub(super) fn new(options: &Options) -> Self {
        let trigger = SnapshotTrigger::new(options.snapshot_txns_max, options.snapshot_bytes_max, options.seed);
        Self {
            trigger,
            is_running: false,
            waiting: None,
            newest: Zxid::ZERO,
            tree_bytes: 1,
            free_bytes: u64::MAX,
            room: None,
            has_failed_install: false,
            is_fuzzy: false,
        }
    }

    pub(crate) fn count_logged(&mut self, records: u64, bytes: u64) {
        self.trigger.logged(records, bytes);
    }

    pub(super) fn is_due_for(&self, view: &View) -> bool {
        !self.is_running && self.trigger.is_due(weight(view), self.room_bytes(view))
    }

    /// If a snapshot is due, marks it as running and returns true. The caller must then write or cancel that snapshot
    /// later.
    pub(super) fn claim_if_due(&mut self, view: &View) -> bool {
        let is_due = self.is_due_for(view);
        if is_due {
            self.is_running = true;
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
        let mut growth_max = growth_max(weight(&version), self.tree_bytes, self.free_bytes);
        growth_max.bytes = growth_max.bytes.min(self.room_bytes(&version));
        Some(ImageSource::new(version, sessions).with_growth_max(growth_max))
    }

    /// How many bytes of log the volume has room for before the next snapshot.
    pub(crate) fn room_bytes(&self, view: &View) -> u64 {
        self.room.as_ref().map_or(u64::MAX, |room| log_bytes_within(room, estimated_len(view)))
    }

    /// Whether a learner that synchronizes should take the leader's snapshot now, instead of logging `pending` more bytes.
    /// Later, the volume may have no room for it, and nothing else would free the log.
    pub(crate) fn is_last_chance(&self, view: &View, pending: u64) -> bool {
        let len = estimated_len(view);
        let is_crowded = self.room.as_ref().is_some_and(|room| crowds_out_snapshot(room, len, pending));
        is_crowded && self.trigger.outweighs(len, pending) && !self.has_failed_install
    }

    pub(super) const fn note_room(&mut self, room: Room) {
        self.room = Some(room);
    }

    pub(crate) const fn note_memory(&mut self, tree_bytes: u64, free_bytes: u64) {
        (self.tree_bytes, self.free_bytes) = (tree_bytes, free_bytes);
    }

    pub(super) const fn finish(&mut self) {
        self.is_running = false;
    }

    /// Makes a snapshot due, unless one is running.
    pub(crate) fn request(&mut self) {
        if !self.is_running {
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
        self.is_running
    }

    pub(crate) const fn newest(&self) -> Zxid {
        self.newest
    }

    /// Records that the leader's snapshot has replaced all others.
    pub(crate) fn note_installed(&mut self, zxid: Zxid) {
        (self.newest, self.has_failed_install) = (zxid, false);
        self.trigger.reset();
        // That measurement was for the old files. The log reports a new one.
        self.room = None;
    }

    pub(crate) const fn note_failed_install(&mut self) {
        self.has_failed_install = true;
    }

    /// Records the zxid of the last snapshot, and its size in bytes.
    pub(crate) fn note_written(&mut self, zxid: Zxid, len: u64) {
        (self.newest, self.has_failed_install) = (zxid, false);
        self.is_fuzzy = false;
        self.trigger.written(len);
    }

    /// Cancels a snapshot that was requested but is not being written yet, and makes the next snapshot due at once.
    /// Also clears `is_running`, which the request has set and which would otherwise block all later snapshots.
    ///
    /// An unstarted snapshot waits first for its batch to commit, and then for the log to become durable. This struct
    /// sees only the second stage, in `waiting`. So the caller must set `is_uncommitted` if a snapshot is still in the
    /// first stage.
    pub(super) fn abandon_unstarted(&mut self, is_uncommitted: bool) {
        if self.waiting.take().is_some() || is_uncommitted {
            self.is_running = false;
            self.trigger.fire();
        }
    }

    /// Forgets the running snapshot. This is needed after a log truncation or the installation of the leader's
    /// snapshot, because the storage then cancels the running snapshot without reporting it. It is due again.
    pub(crate) fn cancel(&mut self) {
        self.abandon_unstarted(self.is_running);
    }
}

#[cfg(test)]
impl Snapshots {
    pub(crate) const fn is_waiting(&self) -> bool {
        self.waiting.is_some()
    }

    pub(crate) fn is_due(&self) -> bool {
        self.trigger.is_due(0, u64::MAX)
    }
}
