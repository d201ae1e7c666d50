//! Opens a data directory for writing, at startup and again after a truncation or an installed snapshot.

use std::collections::VecDeque;
use std::mem;

use super::activity::Activity;
use super::background::BackgroundSlot;
use super::compressing::Compressing;
use super::controls::Controls;
use super::disk_limit::DiskLimit;
use super::frames::Frames;
use super::guard::{FileKind, Guard};
use super::interface::Options;
use super::links::Links;
use super::marker::MarkerWriter;
use super::purge::Purge;
use super::repair::{RepairedLog, repair};
use super::replaced_files::ReplacedFiles;
use super::room::RoomGauge;
use super::scrub::Scrub;
use super::segments::{Next, OpenSegment, Segments};
use super::snapshots::Snapshots;
use super::space::LogSpace;
use super::staging::Staging;
use super::zeroing::Zeroing;
use super::{Lifecycle, LogCore};
use crate::ids::Zxid;
use crate::storage::blocking::{remove_if_present, sync_now};
use crate::storage::disk::{Disk, DiskError};
use crate::storage::error::StorageError;
use crate::storage::log::{LogTail, Position, segment_name, segment_sequence};
use crate::storage::retention::covered_segments;
use crate::storage::snapshot::format::snapshot_name;
use crate::storage::unrepaired::UnrepairedLog;

impl LogCore {
    /// Opens the log for writing. `log` is the result of a successful recovery of this directory. `log_id` is used only
    /// if a new log is created, and must be random in that case.
    ///
    /// On return, all recovered data is durable and may be served. Incomplete files of the previous run are removed.
    ///
    /// # Errors
    /// If a disk operation fails.
    pub fn open(disk: &mut dyn Disk, options: Options, log: &UnrepairedLog, log_id: u64) -> Result<Self, StorageError> {
        let options = options.checked();
        let RepairedLog { tail, snapshots, kept, leftovers, has_marker } = repair(disk, log)?;
        let log_id = tail.log_id.unwrap_or(log_id);
        let end = match tail.log_id {
            Some(_) => tail.end,
            None => Position::start(log_id, tail.end.zxid),
        };
        let mut guard = Guard::default();
        let next = open_prepared_segment(disk, &mut guard, &tail, &options)?;
        let current = open_needed_segments(disk, &mut guard, &tail, end, snapshots.last().copied())?;
        snapshots.last().map(|&zxid| guard.open(disk, FileKind::Snapshot(zxid))).transpose()?;
        let marker = has_marker.then(|| guard.open(disk, FileKind::Marker)).transpose()?;
        guard.read_small_files(disk, None)?;
        guard.request_check();
        disk.sync_directory()?;
        let files = disk.list()?;
        let lens = files.iter().filter_map(|file| Some((segment_sequence(&file.name)?, file.len))).collect();
        let newest = snapshots.last().map(|&zxid| snapshot_name(zxid));
        let snapshot_len = files.iter().find(|file| Some(&file.name) == newest.as_ref()).map_or(0, |file| file.len);
        let mut core = Self {
            options,
            log_id,
            lifecycle: Lifecycle::Open,
            is_unloaded: false,
            frames: Frames::after(end),
            compressing: Compressing::default(),
            disk_limit: DiskLimit::default(),
            segments: Segments::new(current, next, tail.segments, lens, tail.savings),
            space: LogSpace::new(),
            gauge: RoomGauge::new(),
            controls: Controls::default(),
            guard,
            links: Links::Unknown,
            background: BackgroundSlot::default(),
            zeroing: Zeroing::new(),
            marker: MarkerWriter::new(marker, tail.marker_counter),
            kept: ReplacedFiles::found(kept, &snapshots),
            snapshots: Snapshots::new(snapshots, snapshot_len),
            staging: Staging::default(),
            purge: Purge::with_leftovers(leftovers),
            scrub: Scrub::after(end),
            activity: Activity::default(),
            reports: VecDeque::new(),
        };
        let allocates_soon =
            !core.segments.has_next() && core.segments.current.as_ref().is_none_or(|segment| segment.opened);
        if allocates_soon && disk.free_bytes() < core.options.segment_len_min() {
            core.space.await_allocation();
        }
        Ok(core)
    }

    /// Prepares for a truncation or a snapshot installation: closes all files and removes the preallocated segment. The
    /// truncation or installation creates a new segment, which may need the sequence number and the disk space of the
    /// preallocated one. No I/O may be in flight.
    pub(super) fn close_for_rewrite(&mut self, disk: &mut dyn Disk) -> Result<(), StorageError> {
        if let Some(OpenSegment { sequence, .. }) = self.segments.next.take() {
            self.guard.close(disk, FileKind::Segment(sequence));
            remove_if_present(disk, &segment_name(sequence))?;
            disk.sync_directory()?;
        }
        self.close_files(disk);
        Ok(())
    }

    /// Reopens the old log. Call this when there was not enough disk space to truncate the log or to install a
    /// snapshot.
    pub(super) fn reopen_unchanged(&mut self, disk: &mut dyn Disk) -> Result<(), StorageError> {
        let from = self.segments.in_use.last().map_or(self.frames.end.zxid, |&(_, base)| base);
        let mut log = UnrepairedLog::reread(disk, from)?;
        if log.tail.log_id.is_none() {
            (log.tail.log_id, log.tail.end) = (Some(self.log_id), self.frames.end);
        }
        self.reopen(disk, &log)
    }

    /// Reopens the directory after [`Self::close_for_rewrite`]. Pending commands and reports carry over.
    pub(super) fn reopen(&mut self, disk: &mut dyn Disk, log: &UnrepairedLog) -> Result<(), StorageError> {
        let fresh = Self::open(disk, self.options.clone(), log, self.log_id)?;
        let old = mem::replace(self, fresh);
        let durable = self.frames.durable.zxid;
        self.lifecycle = old.lifecycle;
        self.is_unloaded = old.is_unloaded;
        self.reports = old.reports;
        self.space.continue_from(&old.space);
        self.compressing = old.compressing;
        self.controls = old.controls;
        self.controls.limit_barriers(durable);
        self.guard.continue_from(old.guard);
        self.purge.continue_from(&old.purge);
        self.inherit(old.gauge.experience);
        self.zeroing = old.zeroing.restarted();
        self.marker.request(durable);
        Ok(())
    }
}

/// Opens the segment that the server preallocated before it restarted, so that the log can use it next. Removes that
/// segment instead if its length is outside the range that `options` allows.
fn open_prepared_segment(
    disk: &mut dyn Disk,
    guard: &mut Guard,
    tail: &LogTail,
    options: &Options,
) -> Result<Next, DiskError> {
    let Some((sequence, len)) = tail.prepared else { return Ok(Next::Absent) };
    let name = segment_name(sequence);
    if !(options.segment_len_min()..=options.segment_len).contains(&len) {
        disk.remove(&name)?;
        return Ok(Next::Absent);
    }
    let segment = OpenSegment::found(guard.open(disk, FileKind::Segment(sequence))?, sequence, len, false);
    sync_now(disk, segment.file)?;
    Ok(Next::Ready(segment))
}

/// Opens the segments that follow `snapshot`, and syncs the last two segments. `end` is the end of the recovered log.
/// Returns the segment that contains `end`, if it can take more appends.
///
/// A killed process may leave unsynced data in the last segment. Recovery has already replayed that data, so it must
/// become durable now. If `force_sync` is off, the second-to-last segment may hold unsynced data too.
fn open_needed_segments(
    disk: &mut dyn Disk,
    guard: &mut Guard,
    tail: &LogTail,
    end: Position,
    snapshot: Option<Zxid>,
) -> Result<Option<OpenSegment>, DiskError> {
    let mut current = None;
    let needed = tail.segments.len() - snapshot.map_or(0, |zxid| covered_segments(&tail.segments, zxid));
    for (age, &(sequence, _)) in tail.segments.iter().rev().take(needed.max(2)).enumerate() {
        let file = match guard.open(disk, FileKind::Segment(sequence)) {
            // Another program has just purged the segment.
            Err(DiskError::NotFound { .. }) if age >= needed => continue,
            opened => opened?,
        };
        if age < 2 {
            sync_now(disk, file)?;
        }
        if sequence == end.sequence && tail.is_appendable {
            current = Some(OpenSegment::found(file, sequence, disk.len(file)?, true));
        }
    }
    Ok(current)
}
