//! Schedules background disk operations, such as snapshot writes, and handles their completions. Only one runs at a
//! time, and it may run concurrently with a write to the log.

use std::mem;

use super::links::Links;
use super::{LogCore, TOKEN_BACKGROUND};
use crate::storage::disk::{BlockBuf, Disk, DiskError, FileId, NameOperation, Operation};
use crate::storage::error::StorageError;
use crate::storage::log::{Marker, Position};
use crate::storage::snapshot::SnapshotDone;
use crate::time::Instant;

/// Why a snapshot is written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// It shortens the next recovery.
    Routine,
    /// It replaces overwritten files (see [`super::lost_files`]).
    Emergency,
    /// It replaces the whole state. A new log with this id starts after it.
    Install { log_id: u64 },
}

/// The background operation in flight.
pub(super) enum Background {
    /// Zero-fills part of a segment before it is used.
    Zero {
        sequence: u64,
        start: u64,
        end: u64,
    },
    /// The sync that ends zero-filling.
    ZeroSync {
        sequence: u64,
    },
    /// Syncs a new segment to make its file length durable.
    Reserve,
    /// Syncs the directory to make that segment's name durable.
    ReserveName,
    /// Syncs a full segment that was written without `force_sync`.
    RetiredSync,
    /// Syncs the current segment up to and including this position. Used when `force_sync` is off.
    LogSync(Position),
    Marker(Marker),
    SnapshotWrite,
    SnapshotSync,
    /// Writes or syncs the leader's snapshot while it arrives.
    Staging,
    /// Syncs the directory after a complete snapshot was renamed.
    Publish(SnapshotDone, Purpose),
    /// Syncs the directory after purged files were renamed.
    PurgeNames,
    /// Frees one piece of a purged file.
    PurgeFree {
        left: u64,
    },
    PurgeSync,
    PurgeRemove,
    ScrubRead,
}

/// Tracks the one background operation that may be in flight, and when the next one may start.
#[derive(Default)]
pub(super) struct BackgroundSlot {
    in_flight: Option<Background>,
    /// When the last operation was submitted.
    submitted_at: Option<Instant>,
    /// Whether one short step of background work (a slice) may still run before the next frame is written. Under load,
    /// the log core runs at most one slice per frame.
    has_slice: bool,
    /// Whether the log core should try to start background work before it submits the next frame.
    has_priority: bool,
}

impl BackgroundSlot {
    pub(super) fn in_flight(&self) -> Option<&Background> {
        self.in_flight.as_ref()
    }

    pub(super) const fn is_free(&self) -> bool {
        self.in_flight.is_none()
    }

    pub(super) fn busy_since(&self) -> Option<Instant> {
        self.in_flight.as_ref().and(self.submitted_at)
    }

    pub(super) fn grant_slice(&mut self) {
        self.has_slice = true;
    }

    pub(super) fn use_slice(&mut self) {
        self.has_slice = false;
    }

    /// Allows one slice of background work. The log core will try to start that work before it submits the next frame.
    pub(super) fn grant_priority(&mut self) {
        self.grant_slice();
        self.has_priority = true;
    }

    /// Returns whether the core should try to start background work before it submits the next frame. The call clears
    /// `has_priority`, so it returns `true` at most once per frame.
    pub(super) fn take_priority(&mut self) -> bool {
        mem::take(&mut self.has_priority)
    }

    fn occupy(&mut self, background: Background, now: Option<Instant>) {
        self.use_slice();
        self.in_flight = Some(background);
        self.submitted_at = now;
    }
}

impl LogCore {
    /// Whether a slice (one short step of background work) may run now. While the log is busy, only one slice may run
    /// per frame, so that appends do not wait long.
    ///
    /// There is no limit while the log is idle, with no batch queued or being written. There is also no limit while the
    /// next frame is waiting anyway, for disk space or for a snapshot.
    fn slice_allowed(&self) -> bool {
        self.background.has_slice
            || self.frames.is_refused()
            || self.waits_for_snapshot()
            || self.is_quiet()
            || (!self.is_appending() && self.segments.next.ready().is_none())
    }

    pub(super) fn submit_background(
        &mut self,
        disk: &mut dyn Disk,
        file: FileId,
        operation: Operation,
        background: Background,
    ) -> Result<(), DiskError> {
        assert!(self.background.is_free(), "two background operations at once");
        self.guard.before_operation(disk, file)?;
        disk.submit(file, operation, TOKEN_BACKGROUND)?;
        self.background.occupy(background, self.activity.now());
        Ok(())
    }

    pub(super) fn submit_names(
        &mut self,
        disk: &mut dyn Disk,
        operation: NameOperation,
        background: Background,
    ) -> Result<(), DiskError> {
        assert!(self.background.is_free(), "two background operations at once");
        disk.submit_names(operation, TOKEN_BACKGROUND)?;
        self.background.occupy(background, self.activity.now());
        Ok(())
    }

    /// Starts the most urgent background work. Returns whether more work can start without waiting for a completion.
    pub(super) fn do_background(&mut self, disk: &mut dyn Disk) -> Result<bool, StorageError> {
        if self.guard.needs_restore() {
            return self.do_restore(disk);
        }
        if !self.guard.has_files_in_place() {
            return Ok(false);
        }
        self.release_unneeded_files(disk)?;
        // Other background work would keep the next frame from leaving the linked segments.
        if self.links == Links::Found {
            self.waits_to_leave_links(disk)?;
        }
        self.drop_useless_offer();
        if let Some(after) = self.controls.barrier()
            && !self.is_appending()
            && self.frames.durable.zxid >= after
        {
            return self.do_control(disk);
        }
        // Closing waits for an emergency snapshot, unless a full disk keeps the log from reaching its zxid.
        if self.is_closing()
            && (self.is_quiet() || self.drop_blocked_writes())
            && self.snapshots.emergency_zxid().is_none_or(|zxid| zxid > self.frames.durable.zxid)
        {
            return self.do_close(disk);
        }
        if self.do_marker(disk)? || self.do_retired(disk)? || self.do_reserve(disk)? {
            return Ok(false);
        }
        if self.is_closing() && self.snapshots.emergency_zxid().is_none() {
            // If the last allocation has just failed, no tick will come to cause the step that drops the waiting writes.
            return Ok(self.drop_blocked_writes());
        }
        if !self.slice_allowed() || self.do_staging(disk)? {
            return Ok(false);
        }
        // The purge has priority. It cannot starve zero-filling and snapshots, because it pauses between its steps.
        if self.do_purge(disk)? || self.zeroing.pays_off() && !self.waits_for_snapshot() && self.do_zero(disk)? {
            return Ok(false);
        }
        // A snapshot may need the space that the older ones free after the read.
        let again =
            !self.is_reading_back() && self.do_snapshot(disk)? || self.background.is_free() && self.do_scrub(disk)?;
        // Return `true` if background work is paused and no frame is being written. The caller then calls `step` again
        // instead of waiting for I/O. Paused work resumes only in `step`, and without a frame write, no I/O completion
        // would trigger that call.
        let is_resting = self.background.is_free()
            && self.is_quiet()
            && match self.snapshots.job() {
                Some(_) => self.remaining_pause().is_some_and(|pause| !pause.is_zero()),
                None => self.is_purging(),
            };
        Ok(again || is_resting)
    }

    pub(super) fn complete_background(&mut self, block: Option<BlockBuf>, result: Result<(), DiskError>) {
        let background =
            self.background.in_flight.take().expect("a background operation completed that was not in flight");
        let is_full = matches!(result, Err(DiskError::Full { .. }));
        match background {
            Background::Zero { sequence, end, .. } => self.complete_zero(sequence, end, block, result),
            Background::SnapshotWrite | Background::SnapshotSync => {
                self.complete_snapshot(block, result);
            }
            Background::Staging => self.complete_staging(block, result),
            Background::PurgeRemove => self.complete_purge_remove(result),
            Background::ScrubRead => self.scrub.complete_read(block, result),
            // Ignore a "disk full" error from writing the marker or from syncing a zero-filled segment. The log works
            // without these operations. The marker records how far the log is durable, which only helps to detect
            // corruption. Zero-filling only speeds up appends.
            Background::Marker(marker) if is_full => self.marker.complete(&marker),
            Background::ZeroSync { sequence } if is_full => self.complete_zero_sync(sequence),
            _ if result.is_err() => self.fail(result.expect_err("checked")),
            Background::ZeroSync { sequence } => self.complete_zero_sync(sequence),
            Background::Reserve => self.complete_reserve(),
            Background::ReserveName => self.complete_reserve_name(),
            Background::RetiredSync => self.complete_retired(),
            Background::LogSync(through) => self.complete_log_sync(through),
            Background::Marker(marker) => self.marker.complete(&marker),
            Background::Publish(done, purpose) => self.complete_publish(done, purpose),
            Background::PurgeNames => self.complete_purge_names(),
            Background::PurgeFree { left } => self.complete_purge_free(left),
            Background::PurgeSync => self.complete_purge_sync(),
        }
    }
}
