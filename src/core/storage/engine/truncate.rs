//! Truncates the log. The truncation takes effect atomically when a new segment is renamed into place
//! ([`super::new_segment`]).
//!
//! Before that rename, all snapshots newer than the truncation point must be removed. Recovery would otherwise bring
//! the discarded records back from them.
//!
//! A truncation is possible only if recovery can rebuild the state at the truncation point. For that, recovery needs
//! either an older snapshot or a log that is complete from the start.

use super::LogCore;
use super::interface::Report;
use super::new_segment::{Rewritten, begin_segment};
use crate::ids::Zxid;
use crate::storage::blocking::{read_range, remove_if_present};
use crate::storage::disk::{Disk, DiskError};
use crate::storage::error::StorageError;
use crate::storage::log::format::{Position, SEGMENT_HEADER_LEN, SEGMENT_LEN_MAX, segment_name, segment_sequence};
use crate::storage::log::scan::{Frame, FrameCheck, check_frame_within};
use crate::storage::log::{BatchBuilder, LogIndex};
use crate::storage::snapshot::SnapshotReader;
use crate::storage::snapshot::format::snapshot_zxid;
use crate::storage::unrepaired::UnrepairedLog;

impl LogCore {
    /// Truncates the log, reopens it and reports the result.
    pub(super) fn do_truncate(&mut self, disk: &mut dyn Disk, to: Zxid) -> Result<(), StorageError> {
        self.give_up_snapshot(disk)?;
        if self.is_unloaded {
            // The reload starts a new log core, which would not know the files that this one has chosen.
            self.rename_chosen(disk)?;
        }
        let known_end = (!self.is_unloaded && self.segments.current.is_some()).then_some(self.frames.durable);
        match plan(disk, to, known_end)? {
            Plan::Truncate(truncation) => {
                self.close_for_rewrite(disk)?;
                match truncation.perform(disk)? {
                    Rewritten::To(log) => {
                        self.reopen(disk, &log)?;
                        self.space.reset();
                        self.reports.push_back(Report::Truncated { through: log.tail.end.zxid });
                    }
                    Rewritten::NoSpace(error) => {
                        self.reopen_unchanged(disk)?;
                        // The failed truncation removed the preallocated segment, so the log now has less space. Report
                        // the reduced space before reporting the failure.
                        self.plan_room(disk)?;
                        self.report_space();
                        self.reports.push_back(Report::TruncateImpossible { to, error: error.into() });
                    }
                }
            }
            // After the loss of a log, only a snapshot holds the last records.
            Plan::Nothing if to < self.frames.durable.zxid => {
                let (file, what) = ("the log".to_owned(), format!("it lacks the records after {to}"));
                let error = StorageError::Missing { file, offset: 0, what };
                self.reports.push_back(Report::TruncateImpossible { to, error });
            }
            Plan::Nothing => {
                self.space.reset();
                self.reports.push_back(Report::Truncated { through: self.frames.durable.zxid });
            }
            Plan::Impossible(error) => self.reports.push_back(Report::TruncateImpossible { to, error }),
        }
        Ok(())
    }
}

/// The result of planning a truncation.
enum Plan {
    /// Truncation is possible: call [`Truncation::perform`].
    Truncate(Truncation),
    /// There is nothing to truncate, because the log has no record after the truncation point.
    Nothing,
    /// The log cannot be truncated, because the history before the truncation point is no longer available.
    Impossible(StorageError),
}

/// A planned truncation of the log that has been checked and can be performed.
struct Truncation {
    to: Zxid,
    log_id: u64,
    /// The sequence number of the new segment that the truncation starts. Later records are appended to that segment.
    sequence: u64,
    surviving: Surviving,
}

/// Plans to truncate the log after the last record whose zxid is at most `to`. Does not modify the disk.
///
/// With a `known_end` of the log, the caller keeps its tree, and its clients wait. So no file is read only to check it.
///
/// # Errors
/// If a disk operation fails or the log is corrupted.
fn plan(disk: &mut dyn Disk, to: Zxid, known_end: Option<Position>) -> Result<Plan, StorageError> {
    let index = LogIndex::read(disk)?;
    let Some(last) = index.segments.last() else { return Ok(Plan::Nothing) };
    let log_id = last.header.log_id;
    let end = match known_end {
        Some(end) => end,
        None => index.replay(last.header.previous.zxid)?.skip_to_end(disk)?.0.end,
    };
    if to >= end.zxid {
        return Ok(Plan::Nothing);
    }
    if let Some(problem) = missing_before(disk, &index, to, known_end.is_none())? {
        return Ok(Plan::Impossible(problem));
    }
    let surviving = find_surviving(disk, &index, log_id, to, end)?;
    Ok(Plan::Truncate(Truncation { to, log_id, sequence: end.sequence + 1, surviving }))
}

impl Truncation {
    /// Truncates the log. No I/O may be in flight, and the whole log must be durable.
    ///
    /// # Errors
    /// If a disk operation fails. The log is then either truncated or unchanged.
    fn perform(self, disk: &mut dyn Disk) -> Result<Rewritten, StorageError> {
        let Self { to, log_id, sequence, surviving: Surviving { link, records } } = self;
        let mut newer: Vec<String> = Vec::new();
        for entry in disk.list()? {
            newer.extend(snapshot_zxid(&entry.name).filter(|&zxid| zxid > to).map(|_| entry.name));
        }
        if !newer.is_empty() {
            newer.iter().try_for_each(|name| remove_if_present(disk, name))?;
            disk.sync_directory()?;
        }
        match begin_segment(disk, sequence, log_id, link, records) {
            Err(StorageError::Disk(error @ DiskError::Full { .. })) => return Ok(Rewritten::NoSpace(error)),
            begun => begun?,
        };
        disk.sync_directory()?;
        // The truncation is now durable, so the segments that it made obsolete can be removed.
        for entry in disk.list()? {
            if segment_sequence(&entry.name).is_some_and(|other| other > link.sequence && other != sequence) {
                remove_if_present(disk, &entry.name)?;
            }
        }
        disk.sync_directory()?;
        Ok(Rewritten::To(Box::new(UnrepairedLog::reread(disk, link.zxid)?)))
    }
}

/// Returns the reason why the state at `to` cannot be rebuilt from this directory, or `None` if it can.
fn missing_before(
    disk: &mut dyn Disk,
    index: &LogIndex,
    to: Zxid,
    reloads: bool,
) -> Result<Option<StorageError>, StorageError> {
    let reach = index.reaches_back_to().unwrap_or(Zxid::ZERO);
    let mut problem = None;
    let mut older: Vec<Zxid> = disk.list()?.iter().filter_map(|entry| snapshot_zxid(&entry.name)).collect();
    if !reloads && older.iter().max().is_some_and(|newest| (reach..=to).contains(newest)) {
        // No snapshot goes, so a later recovery depends on no other file than before.
        return Ok(None);
    }
    older.retain(|zxid| (reach..=to).contains(zxid));
    older.sort_unstable();
    // Try the newest snapshot first, as recovery does.
    for zxid in older.into_iter().rev() {
        match SnapshotReader::verify(disk, zxid) {
            Ok(_) => return Ok(None),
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

/// The part of the log that survives a truncation.
struct Surviving {
    /// The end of the last frame that the truncation leaves untouched. The new segment continues the log from this
    /// position.
    link: Position,
    /// The surviving records after `link`, if the truncation point is inside a frame.
    records: Option<BatchBuilder>,
}

fn find_surviving(
    disk: &mut dyn Disk,
    index: &LogIndex,
    log_id: u64,
    to: Zxid,
    end: Position,
) -> Result<Surviving, StorageError> {
    let at = index.segments.iter().rposition(|segment| segment.header.previous.zxid <= to);
    let Some(at) = at else { unreachable_before(index, to) };
    let header = &index.segments[at].header;
    if header.previous.zxid == to {
        return Ok(Surviving { link: header.previous, records: None });
    }
    let name = segment_name(header.sequence);
    let len = if header.sequence == end.sequence { end.offset } else { SEGMENT_LEN_MAX };
    let bytes = read_range(disk, &name, 0, len as usize)?;
    let mut link = Position { sequence: header.sequence, offset: SEGMENT_HEADER_LEN as u64, ..header.previous };
    loop {
        let frame = match check_frame_within(&bytes, 0, link.offset as usize, log_id, link, to) {
            FrameCheck::Good(frame) => frame,
            FrameCheck::Bad { offset, what } => return Err(StorageError::damaged(name, offset, what)),
            FrameCheck::Blank | FrameCheck::Torn { .. } => {
                let what = format!("the log ends here, before {to}");
                return Err(StorageError::damaged(name, link.offset, what));
            }
        };
        if frame.header.zxid_last > to {
            // The returned `link` must point to the end of the last frame that the truncation leaves untouched, which
            // is the frame before `frame`. If `frame` is the first in this segment, that end lies in the previous
            // segment.
            let is_first = link.offset == SEGMENT_HEADER_LEN as u64;
            let records = front_of(&frame, to);
            let link = if is_first { header.previous } else { link };
            return Ok(Surviving { link, records });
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
