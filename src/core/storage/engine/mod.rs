//! The log core: a state machine over a [`Disk`], and the only writer of a running server's data files.
//!
//! It takes commands through [`LogCore::handle`], makes progress in [`LogCore::step`] and [`LogCore::complete`], and
//! reports results through [`LogCore::poll_report`]. A pinned thread drives it in a loop:
//!
//! ```text
//! take commands ──▶ handle ──▶ step (again while it is true) ──▶ disk.wait ──▶ complete ──▶ confirm ──▶ poll_report
//! ```
//!
//! Group commit needs no timer. The log core writes records in units called frames, and only one frame at a time. The
//! batches that arrive during a write are merged into the next frame. Its checksum is computed while the disk is still
//! busy, so the next write can start immediately. So is its compression, where that pays (`compressing`).
//!
//! While a frame is being written, at most one background operation runs. The background operations are preallocating
//! or zero-filling a segment, writing part of a snapshot, deleting old files, and updating `log.marker`. That file
//! records how far the log is durable.
//!
//! Long work is split into short *slices*. Under load only one slice runs per frame, so an append never waits for more
//! than one slice.
//!
//! Disk space is reserved in advance, so that a full disk is detected before a transaction is accepted. Each batch has
//! a *cost*, an upper bound for its size on disk. The caller may accept batches until their total cost reaches a limit,
//! which it receives in [`Report::Room`]. The disk blocks up to that limit are already allocated.
//!
//! If the next segment cannot be allocated, the report says so, and the log core tries again at every tick. To avoid
//! that, it gives up files, and has the caller take snapshots sooner (`volume`).
//!
//! A failed write or sync of the log is fatal. The one exception is a write that ran out of space, which is retried.
//! After a fatal error, the log core sends [`Report::Failed`], and then reports and acknowledges nothing more.
//!
//! The only safe action is then to restart and recover, because the data in flight may or may not be on disk. Retrying
//! a failed sync does not help: it can succeed even though the data was lost.
//!
//! Acknowledged blocks are never rewritten, so a torn write can only damage unacknowledged data.
//!
//! Other programs may delete or change the files. The log core notices that before it acknowledges a write (`guard`),
//! and makes the data durable again (`lost_files`). It does the same about damage that it finds by reading them (`scrub`).
//! Programs that copy the files do no harm, and get what they expect (`touched`, `dates`, `links`).
mod activity;
mod background;
mod compressing;
mod controls;
mod dates;
mod disk_limit;
mod frames;
mod guard;
mod install;
mod interface;
mod links;
mod lost_files;
mod marker;
mod new_segment;
mod opening;
mod pace;
mod purge;
mod repair;
mod replaced_files;
mod room;
mod scrub;
mod segments;
mod snapshots;
mod space;
mod staging;
#[cfg(test)]
mod tests;
mod touched;
mod truncate;
mod volume;
mod write_retry;
mod zeroing;

use std::collections::VecDeque;
use std::time::Duration;

use self::activity::Activity;
use self::background::BackgroundSlot;
use self::compressing::Compressing;
use self::controls::{Control, Controls};
pub use self::disk_limit::DISK_LIMIT_HOLDS;
use self::disk_limit::DiskLimit;
use self::frames::Frames;
use self::guard::Guard;
pub use self::interface::{
    Command, FileEvent, Hold, KEPT_BYTES_MAX, Loss, Options, RECORD_LEN_MAX, Report, Room, RoomState, ScrubEvent,
    Staged,
};
use self::links::Links;
use self::marker::MarkerWriter;
use self::purge::Purge;
pub use self::replaced_files::KEPT_SUFFIX;
use self::replaced_files::ReplacedFiles;
use self::room::RoomGauge;
use self::scrub::Scrub;
use self::segments::Segments;
use self::snapshots::Snapshots;
use self::space::LogSpace;
use self::staging::Staging;
use self::zeroing::Zeroing;
use super::disk::{Completion, Dating, Disk};
use super::error::StorageError;
use super::log::Batch;
use super::log::format::RECORD_HEADER_LEN;
use crate::ids::Zxid;
use crate::time::Instant;

/// The maximum total size of the records in a merged frame, in bytes. The log core merges the batches that queue up
/// while the disk is busy.
pub const MERGE_LEN_MAX: usize = 1 << 20;

const TOKEN_APPEND: u64 = 1;
const TOKEN_BACKGROUND: u64 = 2;

/// The state machine that writes the log and snapshots. See the module documentation.
pub struct LogCore {
    options: Options,
    log_id: u64,
    lifecycle: Lifecycle,
    is_unloaded: bool,

    // The state of the append path.
    frames: Frames,
    compressing: Compressing,
    segments: Segments,
    space: LogSpace,
    gauge: RoomGauge,
    controls: Controls,
    guard: Guard,
    links: Links,

    // The slot for the one background operation in flight, and the tasks that compete for that slot.
    background: BackgroundSlot,
    marker: MarkerWriter,
    zeroing: Zeroing,
    snapshots: Snapshots,
    staging: Staging,
    purge: Purge,
    kept: ReplacedFiles,
    scrub: Scrub,

    activity: Activity,
    disk_limit: DiskLimit,
    reports: VecDeque<Report>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Lifecycle {
    Open,
    /// [`Command::Close`] has arrived. The core still writes the batches that were already admitted.
    Closing,
    /// The core has closed or failed. It ignores commands and completions.
    Ended,
}

impl LogCore {
    /// The random id of this log.
    pub fn log_id(&self) -> u64 {
        self.log_id
    }

    /// The last zxid reported as durable.
    pub fn durable(&self) -> Zxid {
        self.frames.durable.zxid
    }

    /// The effective options, with lengths clamped to valid values.
    pub fn options(&self) -> &Options {
        &self.options
    }

    /// Whether the core has closed or failed.
    pub fn has_ended(&self) -> bool {
        self.lifecycle == Lifecycle::Ended
    }

    fn is_closing(&self) -> bool {
        self.lifecycle == Lifecycle::Closing
    }

    /// Whether a snapshot is in progress or queued.
    pub fn is_snapshotting(&self) -> bool {
        self.snapshots.is_busy()
    }

    /// Sets the current time, which the core uses to pace its background work. If background work could delay clients,
    /// call this method before each call to `step`. If the time is never set, snapshots and purges run without pauses.
    pub fn set_time(&mut self, now: Instant) {
        self.activity.set_time(now);
    }

    /// Returns how much longer the background work (a snapshot or a purge) pauses before its next step. Returns `None`
    /// if there is no such work. Also returns `None` until the caller has supplied the current time with `set_time`.
    /// Call this only when no I/O is in flight.
    pub fn remaining_pause(&self) -> Option<Duration> {
        let now = self.activity.now()?;
        match self.snapshots.job() {
            Some(job) => Some(self.remaining_snapshot_pause(job, now)),
            // Writes may wait until the purge frees space, so the purge must not pause.
            None if self.is_short_of_room() => None,
            // Closing abandons the purge. Its pause would never end.
            None if self.is_closing() => None,
            None => self.is_purging().then(|| self.purge.remaining_pause(now)),
        }
    }

    /// When the oldest operation in flight was submitted. The log core has no clock, so this is a time that the caller
    /// passed to [`Self::set_time`]. Restoring lost files counts as one operation, because writes wait for it.
    pub fn working_since(&self) -> Option<Instant> {
        let append = self.activity.appended_at().filter(|_| self.is_appending());
        append.into_iter().chain(self.background.busy_since()).chain(self.guard.lost_since()).min()
    }

    /// Whether any disk operation is still in progress.
    pub const fn has_io_in_flight(&self) -> bool {
        self.is_appending() || !self.background.is_free()
    }

    /// Whether the caller has no tree ([`Command::Unload`]), and so needs a reload after [`Report::Truncated`].
    pub const fn is_unloaded(&self) -> bool {
        self.is_unloaded
    }

    /// Whether a frame is in flight.
    pub const fn is_appending(&self) -> bool {
        self.frames.is_in_flight()
    }

    /// Takes a command. Work begins with the next [`Self::step`].
    ///
    /// # Panics
    /// If batches are out of order, a record is longer than the options allow, or a batch follows [`Command::Close`].
    pub fn handle(&mut self, command: Command) {
        if self.has_ended() {
            return;
        }
        match command {
            Command::Append(batch) => self.handle_append(batch),
            Command::Snapshot(source) => self.snapshots.request(source),
            Command::EmergencySnapshot(source) => {
                self.snapshots.offer(source);
                self.scrub.hurry_touched();
                self.guard.request_check();
            }
            Command::Truncate { to } => self.handle_control(Control::Truncate { to }),
            Command::SaveEpochs(change) => self.handle_control(Control::SaveEpochs(change)),
            Command::Stage(staged) => self.handle_staged(staged),
            Command::Install { source, log_id } => {
                self.staging.keep_only(log_id, || source.info());
                self.is_unloaded = false;
                self.gauge.request();
                self.handle_control(Control::Install { source, log_id });
            }
            Command::Keep(after) => self.purge.keep_after(after),
            Command::Measure(after) => {
                self.reports.push_back(Report::Measured { after, bytes: self.bytes_after(after) })
            }
            Command::Unload => {
                self.is_unloaded = true;
                self.snapshots.release_tree();
                self.scrub.stop();
            }
            Command::Estimate(len) => self.gauge.note_estimate(len),
            Command::Hold(hold) => self.handle_hold(hold),
            Command::Tick => self.handle_tick(),
            Command::Close => {
                self.lifecycle = Lifecycle::Closing;
                self.guard.request_check();
            }
        }
    }

    fn handle_append(&mut self, batch: Batch) {
        assert!(!self.is_closing(), "batch {} appended after close", batch.first());
        assert!(!self.is_rebuilding(), "batch {} appended while the log is truncated or replaced", batch.first());
        let last = self.frames.last_accepted();
        assert!(batch.first() > last, "batch {} appended after {last}", batch.first());
        let longest = batch.record_len_max();
        let longest_allowed = self.options.record_len_max + RECORD_HEADER_LEN;
        assert!(longest <= longest_allowed, "a record of {longest} bytes, at most {longest_allowed} are allowed");
        self.frames.queue.push_back(batch);
    }

    fn handle_tick(&mut self) {
        self.space.allow_retry();
        self.gauge.tick(self.space.is_full());
        self.guard.request_check();
        self.links.doubt();
        self.request_emergency_snapshot();
        self.tick_scrub();
        self.marker.request_if_first(self.frames.durable.zxid);
        if self.activity.end_tick(self.is_quiet()) {
            self.marker.request_if_newer(self.frames.durable.zxid);
            // The log is idle, so resume zero-filling if it was stopped.
            self.zeroing = Zeroing::new();
        }
    }

    /// Whether the log is idle: it has no queued batch and is not writing one.
    pub fn is_quiet(&self) -> bool {
        self.frames.is_empty()
    }

    /// Submits the I/O that is ready. Returns `true` if more work can start without waiting for I/O to complete. In
    /// that case, call this method again before waiting.
    pub fn step(&mut self, disk: &mut dyn Disk) -> bool {
        if self.has_ended() {
            return false;
        }
        match self.try_step(disk) {
            Ok(again) => (again || self.guard.is_check_due()) && !self.has_ended(),
            Err(error) => {
                self.fail(error);
                false
            }
        }
    }

    fn try_step(&mut self, disk: &mut dyn Disk) -> Result<bool, StorageError> {
        let was_lost = self.guard.needs_restore();
        self.check_files(disk)?;
        if self.guard.needs_restore() && !was_lost {
            // Let the caller log the loss first, because restoring blocks this thread.
            return Ok(true);
        }
        self.plan_room(disk)?;
        // Background work (preallocation and snapshots) gets one turn for each log frame, so that constant load cannot
        // starve it. The work normally starts while the frame is being written. If the write completed too soon for
        // that, the work starts now, before the next frame.
        let background_first = self.background.take_priority() && !self.is_appending();
        if !background_first && self.submit_append(disk)? {
            // A log frame was just submitted. Return without doing background work, so that the caller notices at once
            // when the write completes.
            self.report_space();
            return Ok(true);
        }
        let mut again = false;
        if self.background.is_free() {
            again = self.do_background(disk)?;
        }
        // The background work may have prepared a segment that queued batches were waiting for, so try to append again.
        again |= self.submit_append(disk)?;
        self.report_space();
        Ok(again || self.gauge.is_due() && !self.guard.needs_restore())
    }

    /// Processes a completed disk operation.
    pub fn complete(&mut self, completion: Completion) {
        let Completion { token, block, result, took } = completion;
        if self.has_ended() {
            return;
        }
        match token {
            TOKEN_APPEND => self.complete_append(block, result, took),
            TOKEN_BACKGROUND => self.complete_background(block, result),
            _ => panic!("a completion with token {token}, which the log core never used"),
        }
    }

    /// Removes and returns the oldest queued report.
    pub fn poll_report(&mut self) -> Option<Report> {
        self.reports.pop_front()
    }

    fn fail(&mut self, error: impl Into<StorageError>) {
        let error = error.into();
        self.lifecycle = Lifecycle::Ended;
        self.frames.queue.clear();
        self.controls = Controls::default();
        self.snapshots.forget_work();
        self.reports.push_back(Report::Failed(error));
    }

    fn do_close(&mut self, disk: &mut dyn Disk) -> Result<bool, StorageError> {
        if !self.check_all_files(disk)? {
            return Ok(true);
        }
        self.check_recoverable()?;
        self.give_up_snapshot(disk)?;
        self.marker.request_last(self.frames.durable.zxid);
        if self.do_marker(disk)? || self.guard.is_check_due() {
            return Ok(false);
        }
        self.guard.date_files(disk, Dating::AtOnce)?;
        self.close_files(disk);
        self.lifecycle = Lifecycle::Ended;
        self.reports.push_back(Report::Closed);
        Ok(false)
    }

    /// Closes all files. No I/O may be in flight on them.
    fn close_files(&mut self, disk: &mut dyn Disk) {
        self.stop_purging(disk);
        self.scrub.close_file(disk);
        self.guard.close_all(disk);
        self.segments.forget_files();
        self.marker.forget_file();
    }

    /// Waits for I/O in flight and releases the directory, so that it can be reopened. Appended records that are not
    /// yet durable may or may not be recovered.
    ///
    /// # Errors
    /// If a disk operation fails.
    pub(super) fn release(mut self, disk: &mut dyn Disk) -> Result<(), StorageError> {
        let mut done = Vec::new();
        while self.is_appending() || !self.background.is_free() {
            disk.wait(true, &mut done)?;
            done.drain(..).for_each(|completion| self.complete(completion));
            if let Some(Report::Failed(error)) = self.reports.back() {
                return Err(error.clone());
            }
        }
        self.give_up_snapshot(disk)?;
        self.close_files(disk);
        Ok(())
    }
}
