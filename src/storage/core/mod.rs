//! The log core: the only one that writes to the data folder, as a state machine over a [`Disk`].
//!
//! It is told what to do with [`LogCore::handle`], works with [`LogCore::step`] and [`LogCore::complete`], and says what became of
//! it through [`LogCore::poll_report`]. Its shell is a pinned thread that loops:
//!
//! ```text
//! take commands ──▶ handle ──▶ step (again while it says so) ──▶ disk.wait ──▶ complete ──▶ poll_report ──▶ out
//! ```
//!
//! Group commit has no timer: one frame is under way at a time, and what arrives meanwhile makes up the next, which is merged,
//! chained and its sectors' CRCs taken while the disk is busy: a durable frame is followed by the next one at once. Beside the
//! frame at most one background operation is under way: a new segment being reserved and written with zeros, a slice of
//! a snapshot, a piece of what is purged, a marker. While the log is busy each frame lets one such slice pass, so that no append ever waits for more.
//!
//! Room is granted, not hoped for. [`Report::Room`] tells up to which total cost batches may be admitted, counted from the
//! start; what was admitted has its blocks reserved on the device. So a full disk is known before a transaction is
//! accepted, never after. If the device cannot give the next segment, the report says so, and every tick tries again.
//!
//! A failed write or sync is final: [`Report::Failed`] is the last word, and nothing is acknowledged behind it. What was
//! under way may or may not be on the medium (a sync that failed once says nothing when it succeeds later), so the
//! only way on is to start anew and read what is there.
//!
//! Acknowledged blocks are never written again, which is why a torn write can only harm what nobody was told about.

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

/// Batches that collect behind a busy disk are merged up to this many bytes of records into one frame.
pub const MERGE_LEN_MAX: usize = 1 << 20;
/// Most buffers that are kept for use again; more are freed.
pub const SPARE_BUFFERS_MAX: usize = 8;
/// Longer buffers are not kept.
const SPARE_BUFFER_LEN_MAX: usize = MERGE_LEN_MAX * 2;

/// Without a frame for so long, nobody waits for the device.
const IDLE: Duration = Duration::from_millis(100);

const TOKEN_APPEND: u64 = 1;
const TOKEN_BACKGROUND: u64 = 2;

/// See the module's page.
pub struct LogCore {
    options: Options,
    log_id: u64,

    queue: VecDeque<Batch>,
    append: Option<Append>,
    refused: Option<Refused>,
    /// Reserved blocks were once refused for lack of room.
    copies_on_write: bool,
    /// Behind everything that was submitted.
    end: Position,
    /// Behind everything that was reported as durable.
    durable: Position,
    /// Behind everything that survives a power cut: `durable`, unless it runs without `force_sync`.
    synced: Position,
    current: Option<Segment>,
    next: Next,
    /// Frames are so short that writing zeros ahead of them is worth it.
    zeros_pay: bool,
    /// Segments that are full. They are closed when nothing is under way on them, synced first if they must be.
    retired: Vec<Retired>,
    /// Segments in use, oldest first, with the zxid before their first record.
    segments: Vec<(u64, Zxid)>,

    background: Option<Background>,
    /// How many slices may still pass before the next frame.
    slices: u32,
    /// Since the last frame was handed over, no other work has had its turn.
    is_turn_due: bool,

    /// What the log has taken: the sum of costs, and records.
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
    /// A marker is due for the log through here, or further.
    mark_now: Option<Zxid>,
    appended_since_tick: bool,
    /// It had nothing to do between the last two ticks.
    has_rested: bool,

    /// What waits for everything that was appended before, and through which zxid that is.
    controls: VecDeque<(Zxid, Control)>,

    snapshot_waiting: Option<Box<dyn SnapshotSource>>,
    snapshot: Option<SnapshotJob>,
    /// Bytes of the snapshot that the next frame waits for.
    owed: u64,
    /// Zxids of the snapshots in the folder, rising.
    snapshots: Vec<Zxid>,
    purge: Purge,
    kept: Kept,
    /// What time it is, if anybody tells.
    now: Option<Instant>,
    /// When the last frame was handed over.
    appended_at: Option<Instant>,
    /// The same for the last background operation.
    background_at: Option<Instant>,

    reports: VecDeque<Report>,
    spare: Vec<BlockBuf>,
    zeros: Option<BlockBuf>,
    closing: bool,
    ended: bool,
}

/// A command that is carried out when nothing is under way.
enum Control {
    Truncate { to: Zxid },
    SaveEpochs(EpochChange),
    Install { source: Box<dyn SnapshotSource>, log_id: u64 },
}

/// The frame under way.
struct Append {
    /// Where it stands in its segment.
    offset: u64,
    after: Position,
    /// It opens its segment: the header block goes with it.
    opening: bool,
}

/// The background operation under way.
enum Background {
    /// Zeros into a segment ahead of its use.
    Zero {
        sequence: u64,
        start: u64,
        end: u64,
    },
    /// The sync behind the last zeros.
    ZeroSync {
        sequence: u64,
    },
    /// The sync that makes a new segment's length durable.
    Reserve,
    /// A full segment that was written without syncs.
    RetiredSync,
    /// The current segment, written without syncs, through this place.
    LogSync(Position),
    Marker(Marker),
    SnapshotWrite,
    SnapshotSync,
    SnapshotRead,
    /// The name of a snapshot that is complete.
    Publish(SnapshotDone),
    /// Those that are not needed any more have other names.
    PurgeNames,
    /// A piece of one goes.
    PurgeCut {
        left: u64,
    },
    PurgeSync,
    PurgeRemove,
}

impl LogCore {
    /// Which log this is.
    pub fn log_id(&self) -> u64 {
        self.log_id
    }

    /// Everything up to here was reported as durable.
    pub fn durable(&self) -> Zxid {
        self.durable.zxid
    }

    /// What it was opened with, lengths checked.
    pub fn options(&self) -> &Options {
        &self.options
    }

    /// Whether it has ended: closed or failed.
    pub fn has_ended(&self) -> bool {
        self.ended
    }

    /// Whether it had nothing to do between the last two ticks.
    pub fn has_rested(&self) -> bool {
        self.has_rested
    }

    /// Whether a snapshot is being written or waits.
    pub fn is_snapshotting(&self) -> bool {
        self.snapshot.is_some() || self.snapshot_waiting.is_some()
    }

    /// A buffer that was written before, for [`super::log::BatchBuilder::reuse`].
    pub fn take_spare_buffer(&mut self) -> Option<BlockBuf> {
        self.spare.pop()
    }

    /// What time it is, for shells whose clients wait for the device: to be told before each step. Without, slices of snapshots and
    /// pieces of what is purged follow each other at once.
    pub fn tell_time(&mut self, now: Instant) {
        self.now = Some(now);
    }

    /// How long the device is to have rest before other work than appends goes on; none if there is no such work, or nobody tells
    /// the time. To be asked when nothing is under way.
    pub fn rest(&self) -> Option<Duration> {
        let now = self.now?;
        match &self.snapshot {
            Some(job) => Some(self.rest_of_snapshot(job, now)),
            // On a full disk somebody waits for what is purged, and it goes on at once.
            None if self.full => None,
            None => self.is_purging().then(|| self.purge.rest(now)),
        }
    }

    /// Since when the disk works on an operation, if one is under way: the oldest. As [`Self::tell_time`] told.
    pub fn working_since(&self) -> Option<Instant> {
        let append = self.append.as_ref().and(self.appended_at);
        let background = self.background.as_ref().and(self.background_at);
        append.into_iter().chain(background).min()
    }

    /// Whether a frame is under way.
    pub const fn is_appending(&self) -> bool {
        self.append.is_some()
    }

    /// Takes a command. Work begins with the next [`Self::step`].
    ///
    /// # Panics
    /// If batches do not follow each other, a record is longer than the options allow, or something is appended behind
    /// [`Command::Close`].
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

    /// Whether the log is to be cut or replaced.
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
            // Megabytes, for a load that is over.
            self.spare = Vec::new();
            self.zeros = None;
        }
        self.appended_since_tick = false;
    }

    /// Nothing to append and nothing being appended.
    pub fn is_quiet(&self) -> bool {
        self.append.is_none() && self.refused.is_none() && self.queue.is_empty()
    }

    /// Whether no frame came for so long that nobody waits for the device.
    fn is_idle(&self, now: Instant) -> bool {
        self.appended_at.is_none_or(|at| now.since(at) > IDLE)
    }

    /// Hands to the disk what can be handed over. Whether to call it again before waiting: there is work that needs no
    /// completion.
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
        // Other work has its turn while a frame is on its way. One that was complete when `submit` returned has left it none: it comes
        // before the next frame then, or a load that never ends would let no segment be prepared and no snapshot get on.
        let is_turn_first = mem::take(&mut self.is_turn_due) && self.append.is_none();
        if !is_turn_first && self.submit_append(disk)? {
            // It may be complete already, and somebody waits for it: only then come slices of other work.
            self.report_room();
            return Ok(true);
        }
        let mut again = false;
        if self.background.is_none() {
            again = self.do_background(disk)?;
        }
        // A segment that became ready lets waiting batches go.
        again |= self.submit_append(disk)?;
        self.report_room();
        Ok(again)
    }

    /// Takes a finished operation back.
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

    /// The next thing to tell.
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

    // --- room ---

    /// What can be appended for certain, and tells it if it has changed enough to matter.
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
        // Where segments are short, little room is enough for those that wait for it.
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

    /// Whether a slice of background work may go now: at once if the log is quiet, else one a frame.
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

    /// Starts the most urgent background work. Whether there is more that needs no completion.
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
        // A purge rests between its pieces: what comes behind it has most of the turns.
        if self.do_purge(disk)? || self.zeros_pay && !self.waits_for_snapshot() && self.do_zero(disk)? {
            return Ok(false);
        }
        let again = self.do_snapshot(disk)?;
        // Such work waits for time to pass, which nothing completes. While a frame is on its way, its end will do.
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
            // It is a witness only, and zeros only make appending faster.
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

    /// Carries out the first of the controls. Whether there is more that needs no completion.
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

    /// Makes the log durable, if it is not so through this zxid. Whether an operation was started for it.
    ///
    /// Not through its end: while the load goes on, that would never be reached.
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

    /// Writes a marker if one is due. Whether an operation was started.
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
                        // It is a witness only: without room the log goes on without it.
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

    /// Closes all files; nothing is under way on them.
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

    /// Waits for what is under way and lets go of the folder, so that it can be opened anew. What was appended and is not yet
    /// durable may or may not be found then.
    ///
    /// # Errors
    /// As the disk's.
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

/// Syncs a file and waits for it; nothing else is under way.
fn sync_now(disk: &mut dyn Disk, file: FileId) -> Result<(), DiskError> {
    perform_now(disk, file, Operation::Sync)
}

/// Does something and waits for it; nothing else is under way.
pub(super) fn perform_now(disk: &mut dyn Disk, file: FileId, operation: Operation) -> Result<(), DiskError> {
    disk.submit(file, operation, TOKEN_BACKGROUND)?;
    let mut done = Vec::new();
    while done.is_empty() {
        disk.wait(true, &mut done)?;
    }
    done.pop().map_or(Ok(()), |completion| completion.result)
}
