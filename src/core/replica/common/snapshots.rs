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
    /// `None` unless the newest snapshot came from an Apache leader.
    fuzzy: Option<Fuzzy>,
}

/// An Apache leader's snapshot may have effects of later transactions. A restart or an archive would take it for exact,
/// and report the differing digests as damage. So the member replaces it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fuzzy {
    /// The member has not served since, so it may still lack those transactions. It may get them from another leader.
    Incomplete,
    /// An exact snapshot is due or running.
    Replacing,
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
            fuzzy: None,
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

    pub(super) fn finish(&mut self) {
        self.is_running = false;
        self.fuzzy.take_if(|fuzzy| *fuzzy == Fuzzy::Replacing);
    }

    /// Makes a snapshot due, unless one is running.
    pub(crate) fn request(&mut self) {
        if !self.is_running {
            self.trigger.fire();
        }
    }

    /// Records whether the snapshot that the member begins to install may be fuzzy.
    pub(crate) fn note_received(&mut self, is_fuzzy: bool) {
        self.fuzzy = is_fuzzy.then_some(Fuzzy::Incomplete);
    }

    /// Call this when the member begins to serve at `zxid`. If nothing has followed the snapshot, it is exact.
    pub(crate) fn replace_fuzzy(&mut self, zxid: Zxid) {
        self.fuzzy = self.fuzzy.filter(|_| zxid > self.newest).map(|_| Fuzzy::Replacing);
        if self.fuzzy.is_some() {
            self.request();
        }
    }

    pub(crate) const fn awaits_exact(&self) -> bool {
        self.fuzzy.is_some()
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
