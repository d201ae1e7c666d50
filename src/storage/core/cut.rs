//! The two operations that discard log records: truncation, and installing a snapshot that replaces the whole state.
//!
//! Both commit with one rename. A new segment records where the log continues (see [`crate::storage::log::format`]). It
//! is written as [`NEW_NAME`], synced, and renamed to the next sequence number. The directory holds the whole old log
//! until that rename is durable, and the whole new log afterwards. Recovery skips the obsolete files, which are removed
//! only after the rename. Acknowledged data is never overwritten.
//!
//! Preconditions of the rename:
//! - Truncation: no snapshot is newer than the truncation point, because it would restore the discarded records. An
//!   older snapshot, or the start of the log, covers the history before that point.
//! - Installation: the snapshot is durable under a separate name ([`installed_name`]), so that it cannot conflict with
//!   the old log's snapshots.

use std::mem;

use super::kept::set_aside;
use super::segments::{Next, Segment};
use super::{LogCore, Options, Report};
use crate::ids::Zxid;
use crate::storage::disk::{BlockBuf, Disk, DiskError, FileId, Operation};
use crate::storage::error::StorageError;
use crate::storage::log::batch::base_frame;
use crate::storage::log::format::{
    NEW_NAME, Position, SEGMENT_HEADER_LEN, SEGMENT_LEN_MAX, SegmentHeader, segment_name, segment_sequence,
};
use crate::storage::log::marker::MARKER_NAME;
use crate::storage::log::read::read_range;
use crate::storage::log::scan::{Frame, FrameCheck, check_frame};
use crate::storage::log::{BatchBuilder, LogIndex, LogTail, Replay};
use crate::storage::snapshot::SnapshotReader;
use crate::storage::snapshot::format::{installed_name, snapshot_name, snapshot_zxid};

/// The result of planning a truncation.
pub(super) enum Plan {
    /// Truncation is possible: call [`Cut::perform`].
    Cut(Cut),
    /// No record follows the truncation point.
    Nothing,
    /// The history before the truncation point is not available.
    Impossible(StorageError),
}

/// A validated truncation.
pub(super) struct Cut {
    to: Zxid,
    log_id: u64,
    /// Sequence number of the segment in which the log continues.
    sequence: u64,
    kept: Kept,
}

/// Plans to truncate the log after the last record whose zxid is at most `to`. Does not modify the disk.
///
/// # Errors
/// If a disk operation fails or the log is corrupted.
pub(super) fn plan(disk: &mut dyn Disk, to: Zxid) -> Result<Plan, StorageError> {
    let index = LogIndex::read(disk)?;
    let Some(last) = index.segments.last() else { return Ok(Plan::Nothing) };
    let log_id = last.header.log_id;
    let replay = index.replay(last.header.previous.zxid)?;
    let end = finish(disk, replay)?.end;
    if to >= end.zxid {
        return Ok(Plan::Nothing);
    }
    if let Some(problem) = missing_before(disk, &index, to)? {
        return Ok(Plan::Impossible(problem));
    }
    let kept = keep(disk, &index, log_id, to)?;
    Ok(Plan::Cut(Cut { to, log_id, sequence: end.sequence + 1, kept }))
}

impl Cut {
    /// Truncates the log. No I/O may be in flight, and the whole log must be durable.
    ///
    /// # Errors
    /// If a disk operation fails. The log is then either truncated or unchanged.
    pub(super) fn perform(self, disk: &mut dyn Disk, options: &Options) -> Result<LogTail, StorageError> {
        let Self { to, log_id, sequence, kept: Kept { link, records } } = self;
        let mut newer: Vec<String> = Vec::new();
        for entry in disk.list()? {
            newer.extend(snapshot_zxid(&entry.name).filter(|&zxid| zxid > to).map(|_| entry.name));
        }
        if !newer.is_empty() {
            newer.iter().try_for_each(|name| remove(disk, name))?;
            disk.sync_directory()?;
        }
        begin_segment(disk, sequence, options, log_id, link, records)?;
        disk.sync_directory()?;
        // Commit point: the truncation is durable.
        for entry in disk.list()? {
            if segment_sequence(&entry.name).is_some_and(|other| other > link.sequence && other != sequence) {
                remove(disk, &entry.name)?;
            }
        }
        disk.sync_directory()?;
        let index = LogIndex::read(disk)?;
        let replay = index.replay(link.zxid)?;
        finish(disk, replay)
    }
}

/// Starts the log `log_id` after the snapshot of `zxid` and makes all earlier files obsolete. The snapshot must be
/// durable under its [`installed_name`], and no I/O may be in flight.
///
/// # Errors
/// If a disk operation fails. The next start then finds either the whole old state, or the snapshot and the new log.
pub(super) fn replace(
    disk: &mut dyn Disk,
    zxid: Zxid,
    log_id: u64,
    options: &Options,
) -> Result<Replaced, StorageError> {
    let last = disk.list()?.iter().filter_map(|entry| segment_sequence(&entry.name)).max();
    // A sequence number above 1 distinguishes a replacement log from one that started in an empty directory.
    let sequence = last.unwrap_or(0).max(1) + 1;
    match begin_segment(disk, sequence, options, log_id, Position::start(log_id, zxid), None) {
        Err(StorageError::Disk(error @ DiskError::Full { .. })) => return Ok(Replaced::NoRoom(error)),
        begun => begun?,
    }
    // From here on only the snapshot and the new log are valid. There is no rollback if the next steps run out of
    // space, which even directory updates can.
    disk.sync_directory()?;
    let is_void =
        |name: &str| snapshot_zxid(name).is_some() || segment_sequence(name).is_some_and(|other| other != sequence);
    let void: Vec<_> = disk.list()?.into_iter().filter(|entry| is_void(&entry.name)).collect();
    set_aside(disk, &void, Some(log_id))?;
    remove(disk, MARKER_NAME)?;
    // Rename last, because a snapshot of the old log may have had the same name.
    disk.rename(&installed_name(zxid), &snapshot_name(zxid))?;
    disk.sync_directory()?;
    let index = LogIndex::read(disk)?;
    let replay = index.replay(zxid)?;
    Ok(Replaced::By(Box::new(finish(disk, replay)?)))
}

/// The result of replacing a log.
pub(super) enum Replaced {
    /// The new log.
    By(Box<LogTail>),
    /// The disk is full. The old log is unchanged.
    NoRoom(DiskError),
}

/// Starts a new segment after the recovered snapshot, because the existing segments end before it (see
/// [`LogTail::behind_snapshot`]). This makes those segments obsolete.
///
/// # Errors
/// If a disk operation fails. The directory is then either unchanged or contains the new segment.
pub(super) fn begin_behind_snapshot(
    disk: &mut dyn Disk,
    old: &LogTail,
    options: &Options,
) -> Result<LogTail, StorageError> {
    let Position { zxid, .. } = old.end;
    let log_id = old.log_id.expect("a log that ends before a snapshot has a segment");
    // The snapshot may be a fresh, unsynced copy. Only it holds the transactions that the old segments lack.
    let snapshot = disk.open(&snapshot_name(zxid))?;
    let synced = super::sync_now(disk, snapshot);
    disk.close(snapshot);
    synced?;
    let last = disk.list()?.iter().filter_map(|entry| segment_sequence(&entry.name)).max();
    begin_segment(disk, last.unwrap_or(0).max(1) + 1, options, log_id, old.end, None)?;
    disk.sync_directory()?;
    let index = LogIndex::read(disk)?;
    let mut tail = finish(disk, index.replay(zxid)?)?;
    tail.installed = old.installed;
    tail.damaged.clone_from(&old.damaged);
    tail.epochs_unsaved = old.epochs_unsaved;
    tail.stale.extend_from_slice(&old.stale);
    Ok(tail)
}

/// Reads to the log's end.
fn finish(disk: &mut dyn Disk, mut replay: Replay<'_>) -> Result<LogTail, StorageError> {
    while replay.remaining() > 0 {
        replay.next_segment(disk)?;
    }
    replay.finish(disk)
}

/// Returns the reason why the state at `to` cannot be rebuilt from this directory, or `None` if it can.
fn missing_before(disk: &mut dyn Disk, index: &LogIndex, to: Zxid) -> Result<Option<StorageError>, StorageError> {
    let reach = index.reaches_back_to().unwrap_or(Zxid::ZERO);
    let mut problem = None;
    let mut older: Vec<Zxid> = disk.list()?.iter().filter_map(|entry| snapshot_zxid(&entry.name)).collect();
    older.retain(|zxid| (reach..=to).contains(zxid));
    older.sort_unstable();
    // Newest first, as in recovery.
    for zxid in older.into_iter().rev() {
        match check_snapshot(disk, zxid) {
            Ok(()) => return Ok(None),
            Err(StorageError::Disk(error)) => return Err(error.into()),
            Err(damage) => problem = problem.or(Some(damage)),
        }
    }
    if reach == Zxid::ZERO && to >= reach {
        return Ok(None);
    }
    let missing = || StorageError::Missing {
        file: segment_name(index.segments.first().map_or(0, |first| first.header.sequence)),
        offset: 0,
        what: format!("the log starts after {reach}, and no snapshot exists between that zxid and {to}"),
    };
    Ok(Some(problem.unwrap_or_else(missing)))
}

/// Verifies a snapshot by reading all of it.
fn check_snapshot(disk: &mut dyn Disk, zxid: Zxid) -> Result<(), StorageError> {
    let mut reader = SnapshotReader::open(disk, zxid)?;
    let result = loop {
        match reader.next_frame(disk) {
            Ok(Some(_)) => {}
            Ok(None) => break Ok(()),
            Err(problem) => break Err(problem),
        }
    };
    reader.close(disk);
    result
}

/// The part of the log that survives a truncation.
struct Kept {
    /// The frame boundary at which the log leaves the old segments.
    link: Position,
    /// The surviving records after `link`, if the truncation point is inside a frame.
    records: Option<BatchBuilder>,
}

fn keep(disk: &mut dyn Disk, index: &LogIndex, log_id: u64, to: Zxid) -> Result<Kept, StorageError> {
    let at = index.segments.iter().rposition(|segment| segment.header.previous.zxid <= to);
    let Some(at) = at else { unreachable_before(index, to) };
    let header = &index.segments[at].header;
    if header.previous.zxid == to {
        return Ok(Kept { link: header.previous, records: None });
    }
    let name = segment_name(header.sequence);
    let bytes = read_range(disk, &name, 0, SEGMENT_LEN_MAX as usize)?;
    let mut link = Position { sequence: header.sequence, offset: SEGMENT_HEADER_LEN as u64, ..header.previous };
    loop {
        let frame = match check_frame(&bytes, link.offset as usize, log_id, link) {
            FrameCheck::Good(frame) => frame,
            FrameCheck::Bad { offset, what } => return Err(StorageError::damaged(name, offset, what)),
            FrameCheck::Blank | FrameCheck::Torn { .. } => {
                let what = format!("the log ends here, before {to}");
                return Err(StorageError::damaged(name, link.offset, what));
            }
        };
        if frame.header.zxid_last > to {
            // If no whole frame of the segment survives, link to the previous segment instead.
            let is_first = link.offset == SEGMENT_HEADER_LEN as u64;
            let records = front_of(&frame, to);
            let link = if is_first { header.previous } else { link };
            return Ok(Kept { link, records });
        }
        link = frame.after;
    }
}

fn unreachable_before(index: &LogIndex, to: Zxid) -> ! {
    panic!("cannot truncate after {to}: the log starts after {:?}, despite an earlier check", index.reaches_back_to())
}

/// The records up to and including `to`, or `None` if there are none.
fn front_of(frame: &Frame<'_>, to: Zxid) -> Option<BatchBuilder> {
    let mut front = BatchBuilder::new();
    frame.records().take_while(|record| record.zxid <= to).for_each(|record| front.push(record.zxid, record.payload));
    (!front.is_empty()).then_some(front)
}

/// Writes a segment that continues from `link` with `records`, if any, and renames it into place atomically. The next
/// directory sync makes the rename durable. If the disk is full, the log is unchanged.
fn begin_segment(
    disk: &mut dyn Disk,
    sequence: u64,
    options: &Options,
    log_id: u64,
    link: Position,
    records: Option<BatchBuilder>,
) -> Result<(), StorageError> {
    let before = Position { sequence, offset: SEGMENT_HEADER_LEN as u64, ..link };
    let zxid_first = records.as_ref().and_then(BatchBuilder::first).unwrap_or(link.zxid);
    let (frame, _) = match records.and_then(BatchBuilder::finish) {
        Some(batch) => batch.seal(log_id, before, false),
        None => base_frame(log_id, before),
    };
    let name = segment_name(sequence);
    // Remove the segment preallocated under this number to free space. A power failure may leave either file, neither,
    // or a partial new one.
    remove(disk, &name)?;
    remove(disk, NEW_NAME)?;
    disk.sync_directory()?;
    let needed = (SEGMENT_HEADER_LEN + frame.len()) as u64;
    let mut len = options.segment_len_within(disk.free_bytes()).max(needed);
    let file = match disk.create(NEW_NAME, len) {
        // Fall back to a minimal segment. The log continues in the next one once there is space.
        Err(DiskError::Full { .. }) => {
            len = needed;
            disk.create(NEW_NAME, len)?
        }
        created => created?,
    };
    let header = SegmentHeader { log_id, sequence, segment_len: len, zxid_first, previous: link };
    let block = super::frames::with_header(&header, &frame);
    let written = write_now(disk, file, block).and_then(|()| super::sync_now(disk, file));
    disk.close(file);
    if let Err(error) = written {
        if matches!(error, DiskError::Full { .. }) {
            remove(disk, NEW_NAME)?;
        }
        return Err(error.into());
    }
    disk.rename(NEW_NAME, &name)?;
    Ok(())
}

fn write_now(disk: &mut dyn Disk, file: FileId, block: BlockBuf) -> Result<(), DiskError> {
    super::perform_now(disk, file, Operation::Write { offset: 0, block, durable: true })
}

/// Removes a file if it exists.
fn remove(disk: &mut dyn Disk, name: &str) -> Result<(), DiskError> {
    match disk.remove(name) {
        Ok(()) | Err(DiskError::NotFound { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}

impl LogCore {
    /// Truncates the log, reopens it and reports the result.
    pub(super) fn do_truncate(&mut self, disk: &mut dyn Disk, to: Zxid) -> Result<(), StorageError> {
        self.give_up_snapshot(disk)?;
        match plan(disk, to)? {
            Plan::Cut(cut) => {
                self.let_go(disk)?;
                let tail = cut.perform(disk, &self.options)?;
                self.go_on(disk, &tail)?;
                self.count_anew();
                self.reports.push_back(Report::Truncated { through: tail.end.zxid });
            }
            Plan::Nothing => {
                self.count_anew();
                self.reports.push_back(Report::Truncated { through: self.durable.zxid });
            }
            Plan::Impossible(error) => self.reports.push_back(Report::TruncateImpossible { to, error }),
        }
        Ok(())
    }

    /// Starts a new log after a snapshot that is durable under its [`installed_name`], and reports the result.
    pub(super) fn do_replace(
        &mut self,
        disk: &mut dyn Disk,
        zxid: Zxid,
        log_id: u64,
        is_foreign: bool,
    ) -> Result<(), StorageError> {
        self.let_go(disk)?;
        if is_foreign {
            // The current state is more valuable than the one kept earlier. Drop the earlier one before the new log
            // starts, so that a restart after a power failure keeps the newly obsolete files.
            self.drop_kept(disk)?;
        }
        match replace(disk, zxid, log_id, &self.options)? {
            Replaced::By(tail) => {
                let had_kept = !self.kept.files.is_empty();
                self.go_on(disk, &tail)?;
                self.count_anew();
                if !had_kept && !self.kept.files.is_empty() {
                    self.reports.push_back(Report::Kept { files: self.kept.files.clone() });
                }
                self.reports.push_back(Report::Installed { zxid });
                Ok(())
            }
            Replaced::NoRoom(error) => {
                // The old log is intact and only needs to be reopened.
                remove(disk, &installed_name(zxid))?;
                let index = LogIndex::read(disk)?;
                let replay = index.replay(self.segments.last().map_or(self.end.zxid, |&(_, base)| base))?;
                let mut tail = finish(disk, replay)?;
                if tail.log_id.is_none() {
                    (tail.log_id, tail.end) = (Some(self.log_id), self.end);
                }
                self.go_on(disk, &tail)?;
                self.reports.push_back(Report::InstallFailed { zxid, error: error.into() });
                Ok(())
            }
        }
    }

    /// Closes all files and removes the preallocated segment, whose number and space may be needed. No I/O may be in
    /// flight.
    fn let_go(&mut self, disk: &mut dyn Disk) -> Result<(), StorageError> {
        let next = match mem::replace(&mut self.next, Next::Absent) {
            Next::Syncing(segment) | Next::Synced(segment) | Next::Ready(segment) => Some(segment),
            Next::Absent => None,
        };
        if let Some(Segment { file, sequence, .. }) = next {
            disk.close(file);
            remove(disk, &segment_name(sequence))?;
            disk.sync_directory()?;
        }
        self.close_files(disk);
        Ok(())
    }

    /// Reopens the directory at `tail` after [`Self::let_go`]. Pending commands and reports carry over.
    fn go_on(&mut self, disk: &mut dyn Disk, tail: &LogTail) -> Result<(), StorageError> {
        let fresh = Self::open(disk, self.options.clone(), tail, self.log_id)?;
        let old = mem::replace(self, fresh);
        let durable = self.durable.zxid;
        self.reports = old.reports;
        self.consumed = old.consumed;
        self.controls = old.controls;
        self.controls.iter_mut().for_each(|(after, _)| *after = durable.min(*after));
        self.closing = old.closing;
        self.spare = old.spare;
        self.zeros = old.zeros;
        self.room_told = (0, false);
        self.mark_now = Some(self.durable.zxid);
        Ok(())
    }

    /// Resets the cost and space accounting, as the caller does with its own. No earlier batch is pending, because the
    /// caller waits for the report that announces the reset.
    fn count_anew(&mut self) {
        self.consumed = 0;
        self.room_told = (0, false);
        self.tell_room = true;
    }
}
