//! The log core: a state machine over a [`Disk`], and the only writer of the data directory.
//!
//! It takes commands through [`LogCore::handle`], makes progress in [`LogCore::step`] and [`LogCore::complete`], and
//! reports results through [`LogCore::poll_report`]. A pinned thread drives it in a loop:
//!
//! ```text
//! take commands ──▶ handle ──▶ step (again while it is true) ──▶ disk.wait ──▶ complete ──▶ poll_report ──▶ out
//! ```
//!
//! Group commit needs no timer. One frame is in flight at a time, and the batches that arrive meanwhile form the next
//! frame. That frame is merged and checksummed while the disk is busy, so it can follow immediately.
//!
//! At most one background operation runs next to the frame: preallocating or zero-filling a segment, a snapshot slice,
//! a purge step or a marker write. Under load each frame allows one such slice, so an append never waits for more than
//! one.
//!
//! Disk space is reserved in advance. [`Report::Room`] gives the cumulative cost up to which batches may be admitted,
//! and the blocks for them are already allocated. So a full disk is detected before a transaction is accepted. If the
//! next segment cannot be allocated, the report says so, and every tick retries.
//!
//! A failed write or sync is fatal: [`Report::Failed`] is the last report, and nothing is acknowledged after it. Data
//! in flight may or may not be on the medium, and a successful retry of a failed sync proves nothing. The only safe
//! action is to restart and recover.
//!
//! Acknowledged blocks are never rewritten, so a torn write can only damage unacknowledged data.

mod cut;
mod frames;
mod kept;
mod opening;
mod purge;
mod refused;
mod segments;
mod snapshots;
#[cfg(test)]
mod tests;
mod words;

use std::collections::VecDeque;
use std::mem;
use std::time::Duration;

pub use self::kept::KEPT_SUFFIX;
use self::kept::Kept;
use self::purge::Purge;
use self::refused::Refused;
use self::segments::{Next, Retired, Segment};
use self::snapshots::SnapshotJob;
pub use self::words::{Command, KEPT_BYTES_MAX, Options, RECORD_LEN_MAX, Report, ShortSegments};
use super::disk::{BLOCK_LEN, BlockBuf, Completion, Disk, DiskError, FileId, NameOperation, Operation};
use super::epochs::{self, EpochChange};
use super::error::StorageError;
use super::log::Batch;
use super::log::format::{Position, RECORD_HEADER_LEN, SEGMENT_HEADER_LEN};
use super::log::marker::{MARKER_LEN, MARKER_NAME, Marker};
use super::snapshot::{SnapshotDone, SnapshotSource};
use crate::ids::Zxid;
use crate::time::Instant;

/// Batches that queue up while the disk is busy are merged into frames of up to this many bytes of records.
pub const MERGE_LEN_MAX: usize = 1 << 20;
/// Maximum number of buffers kept for reuse.
pub const SPARE_BUFFERS_MAX: usize = 8;
/// Longer buffers are not kept.
const SPARE_BUFFER_LEN_MAX: usize = MERGE_LEN_MAX * 2;

/// The log counts as idle after this long without a frame.
const IDLE: Duration = Duration::from_millis(100);

const TOKEN_APPEND: u64 = 1;
const TOKEN_BACKGROUND: u64 = 2;

/// The state machine that writes the log and snapshots. See the module documentation.
pub struct LogCore {
    options: Options,
    log_id: u64,

    queue: VecDeque<Batch>,
    append: Option<Append>,
    refused: Option<Refused>,
    /// A write to preallocated blocks has failed for lack of space.
    copies_on_write: bool,
    /// The end of the submitted frames.
    end: Position,
    /// The end of the frames reported as durable.
    durable: Position,
    /// The end of the frames that survive a power failure. Equals `durable` if `force_sync` is on.
    synced: Position,
    current: Option<Segment>,
    next: Next,
    /// Frames are short enough that zero-filling ahead of them pays off.
    zeros_pay: bool,
    /// Full segments. They are synced if necessary, and closed once they have no I/O in flight.
    retired: Vec<Retired>,
    /// Segments in use, oldest first, with the zxid before their first record.
    segments: Vec<(u64, Zxid)>,

    background: Option<Background>,
    /// Number of background slices still allowed before the next frame.
    slices: u32,
    /// Background work has not had a turn since the last frame was submitted.
    is_turn_due: bool,

    /// Total cost and number of records submitted to the log.
    consumed: u64,
    records: u64,
    room_told: (u64, bool),
    tell_room: bool,
    full: bool,
    retry_full: bool,

    marker_file: Option<FileId>,
    marker_exists: bool,
    marker_counter: u64,
    marked: Position,
    /// A marker that covers at least this zxid is due.
    mark_now: Option<Zxid>,
    appended_since_tick: bool,
    /// The core was idle between the last two ticks.
    has_rested: bool,

    /// Commands that wait for all earlier appends, each with the last zxid it waits for.
    controls: VecDeque<(Zxid, Control)>,

    snapshot_waiting: Option<Box<dyn SnapshotSource>>,
    snapshot: Option<SnapshotJob>,
    /// Bytes of the snapshot that the next frame waits for.
    owed: u64,
    /// Zxids of the snapshots in the directory, ascending.
    snapshots: Vec<Zxid>,
    purge: Purge,
    kept: Kept,
    /// The current time, if the caller supplies it.
    now: Option<Instant>,
    /// When the last frame was submitted.
    appended_at: Option<Instant>,
    /// When the last background operation was submitted.
    background_at: Option<Instant>,

    reports: VecDeque<Report>,
    spare: Vec<BlockBuf>,
    zeros: Option<BlockBuf>,
    closing: bool,
    ended: bool,
}

/// A command that runs only when no I/O is in flight.
enum Control {
    Truncate { to: Zxid },
    SaveEpochs(EpochChange),
    Install { source: Box<dyn SnapshotSource>, log_id: u64 },
}

/// The frame in flight.
struct Append {
    /// Byte offset in the segment.
    offset: u64,
    after: Position,
    /// This is the first frame of its segment, so the write includes the header block.
    opening: bool,
}

/// The background operation in flight.
enum Background {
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
    /// The sync that makes a new segment's length durable.
    Reserve,
    /// Syncs a full segment that was written without `force_sync`.
    RetiredSync,
    /// Syncs the current segment, written without `force_sync`, through this position.
    LogSync(Position),
    Marker(Marker),
    SnapshotWrite,
    SnapshotSync,
    SnapshotRead,
    /// Syncs the directory after a complete snapshot was renamed.
    Publish(SnapshotDone),
    /// Syncs the directory after purged files were renamed.
    PurgeNames,
    /// Frees one piece of a purged file.
    PurgeCut {
        left: u64,
    },
    PurgeSync,
    PurgeRemove,
}

impl LogCore {
    /// The random id of this log.
    pub fn log_id(&self) -> u64 {
        self.log_id
    }

    /// The last zxid reported as durable.
    pub fn durable(&self) -> Zxid {
        self.durable.zxid
    }

    /// The effective options, with lengths clamped to valid values.
    pub fn options(&self) -> &Options {
        &self.options
    }

    /// Whether the core has closed or failed.
    pub fn has_ended(&self) -> bool {
        self.ended
    }

    /// Whether the core was idle between the last two ticks.
    pub fn has_rested(&self) -> bool {
        self.has_rested
    }

    /// Whether a snapshot is in progress or queued.
    pub fn is_snapshotting(&self) -> bool {
        self.snapshot.is_some() || self.snapshot_waiting.is_some()
    }

    /// Takes the buffer of a completed write, for [`super::log::BatchBuilder::reuse`].
    pub fn take_spare_buffer(&mut self) -> Option<BlockBuf> {
        self.spare.pop()
    }

    /// Sets the current time, which paces background work. Call it before each step if clients wait for the device.
    /// Without it, snapshot slices and purge steps run back to back.
    pub fn tell_time(&mut self, now: Instant) {
        self.now = Some(now);
    }

    /// The remaining pause before background work continues. `None` if there is no such work or the caller supplies no
    /// time. Call it when no I/O is in flight.
    pub fn rest(&self) -> Option<Duration> {
        let now = self.now?;
        match &self.snapshot {
            Some(job) => Some(self.rest_of_snapshot(job, now)),
            // On a full disk, writes wait for the purge, so it does not pause.
            None if self.full => None,
            None => self.is_purging().then(|| self.purge.rest(now)),
        }
    }

    /// When the oldest operation in flight was submitted, on the clock of [`Self::tell_time`].
    pub fn working_since(&self) -> Option<Instant> {
        let append = self.append.as_ref().and(self.appended_at);
        let background = self.background.as_ref().and(self.background_at);
        append.into_iter().chain(background).min()
    }

    /// Whether the disk has yet to complete an operation.
    pub const fn has_io_in_flight(&self) -> bool {
        self.append.is_some() || self.background.is_some()
    }

    /// Whether a frame is in flight.
    pub const fn is_appending(&self) -> bool {
        self.append.is_some()
    }

    /// Takes a command. Work begins with the next [`Self::step`].
    ///
    /// # Panics
    /// If batches are out of order, a record is longer than the options allow, or a batch follows [`Command::Close`].
    pub fn handle(&mut self, command: Command) {
        if self.ended {
            return;
        }
        match command {
            Command::Append(batch) => self.handle_append(batch),
            Command::Snapshot(source) => self.handle_snapshot(source),
            Command::Truncate { to } => self.handle_control(Control::Truncate { to }),
            Command::SaveEpochs(change) => self.handle_control(Control::SaveEpochs(change)),
            Command::Install { source, log_id } => self.handle_control(Control::Install { source, log_id }),
            Command::Keep(after) => self.purge.keep_after(after),
            Command::Tick => self.handle_tick(),
            Command::Close => self.closing = true,
        }
    }

    fn handle_append(&mut self, batch: Batch) {
        assert!(!self.closing, "batch {} appended after close", batch.first());
        assert!(!self.is_rebuilding(), "batch {} appended while the log is truncated or replaced", batch.first());
        let last = self.queue.back().map_or(self.end.zxid, Batch::last);
        assert!(batch.first() > last, "batch {} appended after {last}", batch.first());
        let longest = batch.record_len_max();
        let longest_allowed = self.options.record_len_max + RECORD_HEADER_LEN;
        assert!(longest <= longest_allowed, "a record of {longest} bytes, at most {longest_allowed} are allowed");
        self.queue.push_back(batch);
    }

    fn handle_snapshot(&mut self, source: Box<dyn SnapshotSource>) {
        assert!(!self.is_snapshotting(), "snapshot requested while another is in progress");
        self.snapshot_waiting = Some(source);
    }

    fn handle_control(&mut self, control: Control) {
        assert!(!self.closing, "command received after close");
        assert!(!self.is_rebuilding(), "command received while the log is truncated or replaced");
        let last = self.queue.back().map_or(self.end.zxid, Batch::last);
        self.controls.push_back((last, control));
    }

    /// Whether a truncation or snapshot installation is pending.
    fn is_rebuilding(&self) -> bool {
        let waits = |(_, control): &(Zxid, Control)| !matches!(control, Control::SaveEpochs(_));
        self.controls.iter().any(waits) || self.snapshot.as_ref().is_some_and(SnapshotJob::is_install)
    }

    fn handle_tick(&mut self) {
        self.retry_full = true;
        let idle = !self.appended_since_tick && self.is_quiet();
        self.has_rested = idle && !self.is_snapshotting();
        if idle && self.durable.zxid > self.marked.zxid {
            self.mark_now = Some(self.durable.zxid);
        }
        self.zeros_pay |= idle;
        if idle {
            // These buffers hold megabytes that an idle log does not need.
            self.spare = Vec::new();
            self.zeros = None;
        }
        self.appended_since_tick = false;
    }

    /// Whether no batch is queued or being written.
    pub fn is_quiet(&self) -> bool {
        self.append.is_none() && self.refused.is_none() && self.queue.is_empty()
    }

    /// Whether the last frame is so old that no client is likely to wait for the device.
    fn is_idle(&self, now: Instant) -> bool {
        self.appended_at.is_none_or(|at| now.since(at) > IDLE)
    }

    /// Submits the I/O that is ready. Returns `true` if more work needs no completion: call it again before waiting.
    pub fn step(&mut self, disk: &mut dyn Disk) -> bool {
        if self.ended {
            return false;
        }
        match self.try_step(disk) {
            Ok(again) => again && !self.ended,
            Err(error) => {
                self.fail(error);
                false
            }
        }
    }

    fn try_step(&mut self, disk: &mut dyn Disk) -> Result<bool, StorageError> {
        // Background work normally runs while a frame is in flight. If the frame completed within `submit`, run that
        // work before the next frame. Otherwise sustained load would starve segment preallocation and snapshots.
        let is_turn_first = mem::take(&mut self.is_turn_due) && self.append.is_none();
        if !is_turn_first && self.submit_append(disk)? {
            // The frame may already be complete, and clients wait for it. Collect it before doing background work.
            self.report_room();
            return Ok(true);
        }
        let mut again = false;
        if self.background.is_none() {
            again = self.do_background(disk)?;
        }
        // A segment may have become ready, which unblocks queued batches.
        again |= self.submit_append(disk)?;
        self.report_room();
        Ok(again)
    }

    /// Processes a completed disk operation.
    pub fn complete(&mut self, completion: Completion) {
        let Completion { token, block, result, took } = completion;
        if self.ended {
            return;
        }
        match token {
            TOKEN_APPEND => self.complete_append(block, result, took),
            TOKEN_BACKGROUND => self.complete_background(block, result),
            _ => panic!("a completion with token {token}, which the log core never used"),
        }
    }

    /// Takes the oldest pending report.
    pub fn poll_report(&mut self) -> Option<Report> {
        self.reports.pop_front()
    }

    fn fail(&mut self, error: impl Into<StorageError>) {
        let error = error.into();
        self.ended = true;
        self.queue.clear();
        self.controls.clear();
        self.snapshot = None;
        self.snapshot_waiting = None;
        self.reports.push_back(Report::Failed(error));
    }

    fn keep_buffer(&mut self, block: Option<BlockBuf>) {
        if let Some(block) = block
            && self.spare.len() < SPARE_BUFFERS_MAX
            && block.len() <= SPARE_BUFFER_LEN_MAX
        {
            self.spare.push(block);
        }
    }

    // --- disk space ---

    /// Computes the guaranteed space for appends, and reports it if it changed significantly.
    fn report_room(&mut self) {
        let rest = self.current.as_ref().map(|segment| segment.len - self.end.offset);
        let ahead = match &self.next {
            Next::Ready(segment) => Some(segment.len - SEGMENT_HEADER_LEN as u64),
            _ => None,
        };
        let room = match (rest, ahead) {
            (Some(_), None) if self.copies_on_write && self.current.as_ref().is_some_and(Segment::may_have_zeros) => 0,
            (Some(rest), Some(ahead)) => (rest + ahead).saturating_sub(self.options.waste_max()),
            (Some(room), None) | (None, Some(room)) => room,
            (None, None) => 0,
        };
        let admit_through = self.consumed + room;
        let (told, full_told) = self.room_told;
        // With short segments, even a small increase can unblock waiting writes.
        let is_scarce = self.options.short_segments.is_some_and(|short| told < self.consumed + short.segment_len_min);
        let grown = admit_through >= told + self.options.segment_len / 16 || is_scarce && admit_through > told;
        let asked = mem::take(&mut self.tell_room);
        let is_revoked = self.copies_on_write && admit_through < told;
        if grown || is_revoked || self.full != full_told || asked {
            let admit_through = if is_revoked { admit_through } else { admit_through.max(told) };
            self.room_told = (admit_through, self.full);
            self.reports.push_back(Report::Room { admit_through, full: self.full });
        }
    }

    // --- background ---

    /// Whether a background slice may run now: always if the log is quiet, otherwise one per frame.
    fn slice_allowed(&self) -> bool {
        self.slices > 0
            || self.refused.is_some()
            || self.waits_for_snapshot()
            || self.is_quiet()
            || (self.append.is_none() && !matches!(self.next, Next::Ready(_)))
    }

    fn submit_background(
        &mut self,
        disk: &mut dyn Disk,
        file: FileId,
        operation: Operation,
        background: Background,
    ) -> Result<(), DiskError> {
        assert!(self.background.is_none(), "two background operations at once");
        disk.submit(file, operation, TOKEN_BACKGROUND)?;
        self.slices = self.slices.saturating_sub(1);
        self.background = Some(background);
        self.background_at = self.now;
        Ok(())
    }

    fn submit_names(
        &mut self,
        disk: &mut dyn Disk,
        operation: NameOperation,
        background: Background,
    ) -> Result<(), DiskError> {
        assert!(self.background.is_none(), "two background operations at once");
        disk.submit_names(operation, TOKEN_BACKGROUND)?;
        self.slices = self.slices.saturating_sub(1);
        self.background = Some(background);
        self.background_at = self.now;
        Ok(())
    }

    /// Starts the most urgent background work. Returns whether more work needs no completion.
    fn do_background(&mut self, disk: &mut dyn Disk) -> Result<bool, StorageError> {
        if let Some(&(after, _)) = self.controls.front()
            && self.append.is_none()
            && self.durable.zxid >= after
        {
            return self.do_control(disk);
        }
        if self.closing && (self.is_quiet() || self.may_close_refused()) {
            return Ok(self.do_close(disk)?);
        }
        if self.do_marker(disk)? || self.do_retired(disk)? || self.do_reserve(disk)? {
            return Ok(false);
        }
        if self.closing || !self.slice_allowed() {
            return Ok(false);
        }
        // A purge pauses between its steps, so lower-priority work still gets most turns.
        if self.do_purge(disk)? || self.zeros_pay && !self.waits_for_snapshot() && self.do_zero(disk)? {
            return Ok(false);
        }
        let again = self.do_snapshot(disk)?;
        // Paused work waits for time to pass, which produces no completion. If a frame is in flight, its completion
        // triggers the next step.
        let is_resting = self.background.is_none()
            && self.is_quiet()
            && match &self.snapshot {
                Some(_) => self.rest().is_some_and(|rest| !rest.is_zero()),
                None => self.is_purging(),
            };
        Ok(again || is_resting)
    }

    fn complete_background(&mut self, block: Option<BlockBuf>, result: Result<(), DiskError>) {
        let background = self.background.take().expect("a background operation completed that was not under way");
        let is_full = matches!(result, Err(DiskError::Full { .. }));
        match background {
            Background::Zero { sequence, end, .. } => {
                self.zeros = block;
                self.complete_zero(sequence, end, result);
            }
            Background::SnapshotWrite | Background::SnapshotSync => {
                self.complete_snapshot(block, result);
            }
            Background::SnapshotRead => self.complete_snapshot_read(block, result),
            Background::PurgeRemove => self.complete_purge_remove(result),
            // Neither is essential: the marker only helps to detect corruption, and zeros only speed up appends.
            Background::Marker(marker) if is_full => {
                self.keep_buffer(block);
                self.marked = marker.through;
            }
            Background::ZeroSync { sequence } if is_full && self.options.force_sync => {
                self.complete_zero_sync(sequence)
            }
            _ if result.is_err() => self.fail(result.expect_err("checked")),
            Background::ZeroSync { sequence } => self.complete_zero_sync(sequence),
            Background::Reserve => self.complete_reserve(),
            Background::RetiredSync => self.complete_retired(),
            Background::LogSync(through) => {
                self.synced = through;
                if let Some(segment) = self.current.as_mut().filter(|segment| segment.sequence == through.sequence) {
                    segment.opened = true;
                }
            }
            Background::Marker(marker) => {
                self.keep_buffer(block);
                self.marked = marker.through;
            }
            Background::Publish(done) => self.complete_publish(done),
            Background::PurgeNames => self.complete_purge_names(),
            Background::PurgeCut { left } => self.complete_purge_cut(left),
            Background::PurgeSync => self.complete_purge_sync(),
        }
    }

    /// Runs the first control command. Returns whether more work needs no completion.
    fn do_control(&mut self, disk: &mut dyn Disk) -> Result<bool, StorageError> {
        if self.sync_log(disk, self.durable.zxid)? {
            return Ok(false);
        }
        match self.controls.pop_front() {
            Some((_, Control::Truncate { to })) => self.do_truncate(disk, to)?,
            Some((_, Control::SaveEpochs(change))) => {
                self.reports.push_back(match epochs::save(disk, change) {
                    Ok(()) => Report::EpochsSaved,
                    Err(error @ StorageError::Disk(DiskError::Full { .. })) => Report::EpochsFailed { error },
                    Err(error) => return Err(error),
                });
            }
            Some((_, Control::Install { source, log_id })) => {
                self.give_up_snapshot(disk)?;
                self.begin_snapshot(disk, source, Some(log_id))?;
            }
            None => {}
        }
        Ok(true)
    }

    /// Syncs the log unless it is already synced through this zxid. Returns whether an operation was started.
    ///
    /// The target is a fixed zxid, because under sustained load the sync would never catch up with the end of the log.
    fn sync_log(&mut self, disk: &mut dyn Disk, through: Zxid) -> Result<bool, DiskError> {
        if self.synced == self.durable || self.synced.zxid >= through {
            return Ok(false);
        }
        if self.do_retired(disk)? {
            return Ok(true);
        }
        let Some(segment) = &self.current else {
            self.synced = self.durable;
            return Ok(false);
        };
        let file = segment.file;
        self.submit_background(disk, file, Operation::Sync, Background::LogSync(self.durable))?;
        Ok(true)
    }

    /// Writes a marker if one is due. Returns whether an operation was started.
    fn do_marker(&mut self, disk: &mut dyn Disk) -> Result<bool, DiskError> {
        let Some(through) = self.mark_now else { return Ok(false) };
        if self.sync_log(disk, through)? {
            return Ok(true);
        }
        self.mark_now = None;
        if self.synced.zxid <= self.marked.zxid || self.synced.sequence == 0 {
            return Ok(false);
        }
        let file = match self.marker_file {
            Some(file) => file,
            None => {
                let file = if self.marker_exists {
                    disk.open(MARKER_NAME)?
                } else {
                    match disk.create(MARKER_NAME, MARKER_LEN as u64) {
                        Ok(file) => file,
                        // The marker only helps to detect corruption, so skip it on a full disk.
                        Err(DiskError::Full { .. }) => return Ok(false),
                        Err(error) => return Err(error),
                    }
                };
                if !self.marker_exists {
                    disk.sync_directory()?;
                }
                self.marker_exists = true;
                self.marker_file = Some(file);
                file
            }
        };
        let marker = Marker { log_id: self.log_id, counter: self.marker_counter, through: self.synced };
        self.marker_counter += 1;
        let mut block = self.spare.pop().unwrap_or_else(|| BlockBuf::zeroed(BLOCK_LEN));
        marker.encode(&mut block);
        let operation = Operation::Write { offset: marker.offset(), block, durable: true };
        self.submit_background(disk, file, operation, Background::Marker(marker))?;
        Ok(true)
    }

    fn do_close(&mut self, disk: &mut dyn Disk) -> Result<bool, DiskError> {
        self.give_up_snapshot(disk)?;
        if self.durable.zxid > self.marked.zxid {
            self.mark_now = Some(self.durable.zxid);
        }
        if self.do_marker(disk)? {
            return Ok(false);
        }
        self.close_files(disk);
        self.ended = true;
        self.reports.push_back(Report::Closed);
        Ok(false)
    }

    /// Closes all files. No I/O may be in flight on them.
    fn close_files(&mut self, disk: &mut dyn Disk) {
        let next = match mem::replace(&mut self.next, Next::Absent) {
            Next::Syncing(segment) | Next::Synced(segment) | Next::Ready(segment) => Some(segment),
            Next::Absent => None,
        };
        self.stop_purging(disk);
        let segments = self.current.take().into_iter().chain(next).map(|segment| segment.file);
        for file in self.retired.drain(..).map(|retired| retired.file).chain(segments).chain(self.marker_file.take()) {
            disk.close(file);
        }
    }

    /// Waits for I/O in flight and releases the directory, so that it can be reopened. Appended records that are not
    /// yet durable may or may not be recovered.
    ///
    /// # Errors
    /// If a disk operation fails.
    pub(super) fn release(mut self, disk: &mut dyn Disk) -> Result<(), StorageError> {
        let mut done = Vec::new();
        while self.append.is_some() || self.background.is_some() {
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

/// Syncs a file and waits for completion. No other I/O may be in flight.
fn sync_now(disk: &mut dyn Disk, file: FileId) -> Result<(), DiskError> {
    perform_now(disk, file, Operation::Sync)
}

/// Submits an operation and waits for completion. No other I/O may be in flight.
pub(super) fn perform_now(disk: &mut dyn Disk, file: FileId, operation: Operation) -> Result<(), DiskError> {
    disk.submit(file, operation, TOKEN_BACKGROUND)?;
    let mut done = Vec::new();
    while done.is_empty() {
        disk.wait(true, &mut done)?;
    }
    done.pop().map_or(Ok(()), |completion| completion.result)
}
