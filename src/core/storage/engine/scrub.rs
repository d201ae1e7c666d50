//! Reads the data files in the background, to find damage while the tree in memory is still right.
//!
//! A *pass* reads all snapshots and segments, newest first, and then the epochs. A damaged file that recovery needs is
//! treated like one that another program has overwritten: an emergency snapshot replaces it ([`super::lost_files`]). Either
//! way the file is renamed, so that neither recovery nor a learner relies on it.
//!
//! The log's own writes hide another program's writes from the guard. So the *recent* segments, which the log has
//! written to since their last check, are read more often. Each new snapshot is read too, unless a newer
//! one arrives first. If older files must make room, it is read at once, even if the scrub is off.

use std::collections::VecDeque;
use std::mem;
use std::time::Duration;

use super::LogCore;
use super::background::Background;
use super::guard::FileKind;
use super::interface::{Report, ScrubEvent};
use super::volume::GiveUp;
use crate::ids::Zxid;
use crate::storage::blocking::{read_full, read_range};
use crate::storage::disk::{BLOCK_LEN, BlockBuf, Disk, DiskError, FileId, Operation};
use crate::storage::error::StorageError;
use crate::storage::log::Position;
use crate::storage::log::verifier::{Expected, SegmentVerifier};
use crate::storage::snapshot::SnapshotReader;
use crate::time::Instant;

/// The longest time from the start to the first pass. A server that restarts often would otherwise never have one.
const FIRST_PASS_AFTER: Duration = Duration::from_secs(600);
/// The shortest time between two checks of the recent segments.
const RECENT_EVERY: Duration = Duration::from_secs(60);
/// Each slice that a check reads postpones the next check by this time, which makes about a minute for each MiB. A
/// segment is read from its start, so the checks would otherwise read many times what clients write.
const RECENT_SLICE_PAUSE: Duration = Duration::from_secs(4);
const RECENT_PAUSE_MAX: Duration = Duration::from_hours(1);

/// For this many ticks, about a minute, older files may be given up for a snapshot that was read back. A block can go bad
/// at any time.
const READ_BACK_TICKS: u32 = 120;

/// The bytes that one slice reads.
const SLICE_LEN: usize = 64 << 10;
/// The bytes that the scrub reads per second while clients write, and while they do not.
const BUSY_RATE: u64 = 2 << 20;
const IDLE_RATE: u64 = 64 << 20;
/// While the disk limits the writes, the scrub reads one slice in this time.
const SLICE_EVERY_AT_LIMIT: Duration = Duration::from_secs(1);

pub(super) struct Scrub {
    /// `None` until the first tick with a time.
    schedule: Option<Schedule>,
    pass: Option<Pass>,
    /// The recent segments that wait for their check. They come before the files of the pass.
    recent: VecDeque<FileKind>,
    /// The newest snapshot, until its first check. It comes last, or frequent snapshots would keep a pass from ending.
    new_snapshot: Option<Zxid>,
    /// The touched files that have not been read to their end ([`super::touched`]). They are in `recent` too.
    touched: Vec<FileKind>,
    /// Whether the next check of the guard must read those.
    is_hurried: bool,
    /// The snapshot that has proved sound during a shortage, and for how many more ticks that counts.
    read_back: Option<(Zxid, u32)>,
    /// Where the log ended when the recent segments were last chosen.
    checked: Position,
    reading: Option<Reading>,
    /// The bytes that may be read until the next tick.
    budget: u64,
    /// Set while the caller has no tree to repair from. The log is reopened afterwards, with a new scrub.
    is_stopped: bool,
}

struct Schedule {
    ticked_at: Instant,
    pass_at: Instant,
    recent_at: Instant,
}

#[derive(Default)]
struct Pass {
    waiting: VecDeque<FileKind>,
    bytes: u64,
}

/// The file that is being read. It has a handle of its own, because opening it drops it from the page cache.
struct Reading {
    kind: FileKind,
    reason: Reason,
    file: FileId,
    len: u64,
    verifier: Verifier,
    failure: Option<DiskError>,
}

/// Why a file is read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reason {
    Routine,
    Recent,
    /// Older files are to make room.
    ReadBack,
}

enum Verifier {
    Segment(SegmentVerifier),
    Snapshot(Box<SnapshotReader>),
}

impl Scrub {
    /// Recovery has just read the log through `end`.
    pub(super) const fn after(end: Position) -> Self {
        Self {
            schedule: None,
            pass: None,
            recent: VecDeque::new(),
            new_snapshot: None,
            touched: Vec::new(),
            is_hurried: false,
            read_back: None,
            checked: end,
            reading: None,
            budget: 0,
            is_stopped: false,
        }
    }

    pub(super) const fn stop(&mut self) {
        self.is_stopped = true;
    }

    pub(super) const fn check_soon(&mut self, snapshot: Zxid) {
        (self.new_snapshot, self.read_back) = (Some(snapshot), None);
    }

    pub(super) fn read_back(&self) -> Option<Zxid> {
        self.read_back.map(|(zxid, _)| zxid)
    }

    /// Call this when the caller offers its tree, which may be its last offer.
    pub(super) const fn hurry_touched(&mut self) {
        self.is_hurried = true;
    }

    /// The touched files that the caller must read now, if the scrub has no time left for them.
    pub(super) fn take_hurried(&mut self) -> Option<Vec<FileKind>> {
        mem::take(&mut self.is_hurried).then(|| mem::take(&mut self.touched))
    }

    /// Call this when a file has been read, or need not be. One that was touched meanwhile is read again.
    fn forget_touched(&mut self, kind: FileKind) {
        if !self.recent.contains(&kind) {
            self.touched.retain(|other| *other != kind);
        }
    }

    /// Closes the file that is being read. No read may be in flight.
    pub(super) fn close_file(&mut self, disk: &mut dyn Disk) {
        if let Some(reading) = self.reading.take() {
            disk.close(reading.file);
        }
    }

    #[cfg(test)]
    pub(super) fn open_file(&self) -> Option<String> {
        self.reading.as_ref().map(|reading| reading.kind.name())
    }

    pub(super) fn complete_read(&mut self, block: Option<BlockBuf>, result: Result<(), DiskError>) {
        let (reading, block) = self.reading.as_mut().zip(block).expect("the scrub has submitted a read");
        reading.feed(&block, result);
    }
}

impl Reading {
    fn feed(&mut self, block: &BlockBuf, result: Result<(), DiskError>) {
        match (result, &mut self.verifier) {
            (Ok(()), Verifier::Segment(verifier)) => verifier.feed(block.bytes()),
            (Ok(()), Verifier::Snapshot(reader)) => reader.feed(block.bytes()),
            (Err(error), _) => self.failure = Some(error),
        }
    }

    /// Validates what was read. Returns the offset and the length of the next read, or `None` if the file is valid.
    fn advance(&mut self, disk: &mut dyn Disk, log_id: u64) -> Result<Option<(u64, usize)>, StorageError> {
        if let Some(error) = self.failure.take() {
            return Err(error.into());
        }
        match &mut self.verifier {
            Verifier::Segment(verifier) => Ok(verifier.advance()?.map(|offset| (offset, SLICE_LEN))),
            Verifier::Snapshot(reader) => loop {
                let wanted = reader.wants(self.len, SLICE_LEN)?;
                if wanted.is_some() || reader.is_complete() {
                    return Ok(wanted);
                }
                reader.next_frame_or_header(disk)?;
                if reader.log_id() != Some(log_id) {
                    return Err(StorageError::damaged(reader.name(), 0, "it belongs to another log"));
                }
            },
        }
    }
}

impl LogCore {
    /// Chooses the files that are due, and grants the bytes for this tick.
    pub(super) fn tick_scrub(&mut self) {
        self.scrub.read_back = self.scrub.read_back.and_then(|(zxid, ticks)| Some((zxid, ticks.checked_sub(1)?)));
        let Some((interval, now)) = self.options.scrub_interval.zip(self.activity.now()) else {
            self.scrub.budget = if self.scrub.touched.is_empty() { 0 } else { BUSY_RATE };
            return;
        };
        let recent_at = now + interval.min(RECENT_EVERY);
        let first = || Schedule { ticked_at: now, pass_at: now + interval.min(FIRST_PASS_AFTER), recent_at };
        let schedule = self.scrub.schedule.get_or_insert_with(first);
        schedule.recent_at = schedule.recent_at.min(now + interval.min(RECENT_PAUSE_MAX));
        let is_resting = self.disk_limit.is_reached(now) && self.scrub.touched.is_empty();
        if is_resting && now.since(schedule.ticked_at) < SLICE_EVERY_AT_LIMIT {
            return;
        }
        let elapsed = now.since(mem::replace(&mut schedule.ticked_at, now)).min(Duration::from_secs(1));
        let rate = if self.activity.is_idle(now) { IDLE_RATE } else { BUSY_RATE };
        self.scrub.budget = if is_resting { SLICE_LEN as u64 } else { rate * elapsed.as_micros() as u64 / 1_000_000 };
        if now >= schedule.pass_at && self.scrub.pass.is_none() {
            let snapshots = self.snapshots.on_disk.iter().rev().map(|&zxid| FileKind::Snapshot(zxid));
            let segments = self.segments.in_use.iter().rev().map(|&(sequence, _)| FileKind::Segment(sequence));
            let (is_needed, mut files) = (self.needed_files(), snapshots.chain(segments).collect::<Vec<_>>());
            // An older file is given up only once the files that replace it have proved sound.
            files.sort_by_key(|&kind| !is_needed(kind));
            self.scrub.pass = Some(Pass { waiting: files.into(), bytes: 0 });
        }
        if let Some(schedule) = self.scrub.schedule.as_mut().filter(|schedule| now >= schedule.recent_at) {
            schedule.recent_at = recent_at;
            self.choose_recent_segments();
        }
    }

    fn choose_recent_segments(&mut self) {
        let checked = mem::replace(&mut self.scrub.checked, self.frames.durable);
        if checked == self.frames.durable {
            return;
        }
        for &(sequence, _) in self.segments.in_use.iter().filter(|(sequence, _)| *sequence >= checked.sequence) {
            if !self.scrub.recent.contains(&FileKind::Segment(sequence)) {
                self.scrub.recent.push_back(FileKind::Segment(sequence));
            }
        }
    }

    fn may_scrub(&self) -> bool {
        !self.scrub.is_stopped && self.guard.phase().is_none() && !self.is_rebuilding()
    }

    /// Whether the newest snapshot is being read without a pause, so that older files can make room.
    pub(super) fn is_reading_back(&self) -> bool {
        self.gauge.plan.give_up == Some(GiveUp::AfterReadBack) && self.may_scrub()
    }

    /// Runs the next slice. Returns whether more work can start without waiting for a completion.
    pub(super) fn do_scrub(&mut self, disk: &mut dyn Disk) -> Result<bool, StorageError> {
        let urgent =
            self.snapshots.on_disk.last().filter(|_| self.is_reading_back()).map(|&zxid| FileKind::Snapshot(zxid));
        if let Some(kind) = urgent.filter(|&kind| {
            self.scrub.reading.as_ref().is_none_or(|it| it.kind != kind || it.reason != Reason::ReadBack)
        }) {
            match (self.scrub.reading.as_ref(), &mut self.scrub.pass) {
                (Some(interrupted), _) if interrupted.reason == Reason::Recent => {
                    self.scrub.recent.push_front(interrupted.kind)
                }
                (Some(interrupted), Some(pass)) => pass.waiting.push_front(interrupted.kind),
                _ => {}
            }
            self.scrub.close_file(disk);
            self.scrub.new_snapshot = None;
            self.open_file(disk, kind, Reason::ReadBack)?;
            if self.scrub.reading.is_none() {
                // The next measurement tries again.
                self.gauge.plan.give_up = None;
            }
            return Ok(true);
        }
        if urgent.is_none() && (self.scrub.budget == 0 || !self.may_scrub()) {
            return Ok(false);
        }
        let Some(mut reading) = self.scrub.reading.take() else { return self.open_next_file(disk) };
        // A purge frees a file's blocks, which then read as zeros.
        let outcome = if self.has_file(reading.kind) { reading.advance(disk, self.log_id) } else { Ok(None) };
        if let Ok(Some((offset, len))) = outcome {
            self.scrub.budget = self.scrub.budget.saturating_sub(len as u64);
            match (&mut self.scrub.schedule, &mut self.scrub.pass) {
                (Some(schedule), _) if reading.reason == Reason::Recent => {
                    schedule.recent_at = schedule.recent_at + RECENT_SLICE_PAUSE
                }
                (_, Some(pass)) => pass.bytes += len as u64,
                _ => {}
            }
            let (file, operation) = (reading.file, Operation::Read { offset, block: BlockBuf::zeroed(len) });
            self.scrub.reading = Some(reading);
            self.submit_background(disk, file, operation, Background::ScrubRead)?;
            return Ok(false);
        }
        let named = disk.stat(&reading.kind.name()).map(|named| named.identity);
        let is_in_place = named == Some(disk.stat_open(reading.file)?.identity);
        disk.close(reading.file);
        self.background.use_slice();
        self.scrub.forget_touched(reading.kind);
        if Some(reading.kind) == self.snapshots.on_disk.last().map(|&zxid| FileKind::Snapshot(zxid)) {
            let is_sound = outcome.is_ok() && is_in_place && self.has_file(reading.kind);
            match reading.kind {
                FileKind::Snapshot(zxid) if is_sound && reading.reason == Reason::ReadBack => {
                    self.scrub.read_back = Some((zxid, READ_BACK_TICKS));
                }
                _ => _ = self.scrub.read_back.take_if(|_| !is_sound),
            }
            self.gauge.note_changed_files();
            self.guard.request_check();
        }
        if let Some(damage) = outcome.err().filter(|_| is_in_place) {
            self.repair_file(disk, reading.kind, damage)?;
        }
        Ok(true)
    }

    /// Stops reading a file that a purge has chosen. Its space would stay in use until the scrub's next turn, which can
    /// come after the next snapshot. No read may be in flight.
    pub(super) fn stop_scrubbing_purged_file(&mut self, disk: &mut dyn Disk) {
        if self.scrub.reading.as_ref().is_some_and(|reading| !self.has_file(reading.kind)) {
            self.scrub.close_file(disk);
        }
    }

    /// Whether the file is still a part of the data, and is not about to be replaced.
    fn has_file(&self, kind: FileKind) -> bool {
        !self.guard.awaits_snapshot(kind)
            && match kind {
                FileKind::Snapshot(zxid) => self.snapshots.on_disk.contains(&zxid),
                FileKind::Segment(sequence) => self.expected_segment(sequence).is_some(),
                FileKind::Marker => false,
            }
    }

    /// `None` if the segment is not in use, or if its first write is still in flight.
    fn expected_segment(&self, sequence: u64) -> Option<Expected> {
        let (in_use, durable) = (&self.segments.in_use, self.frames.durable);
        let at = in_use.iter().position(|&(other, _)| other == sequence && sequence <= durable.sequence)?;
        let end = in_use.get(at + 1).map_or(durable.zxid, |&(_, base)| base);
        Some(Expected { log_id: self.log_id, sequence, base: in_use[at].1, end })
    }

    fn open_next_file(&mut self, disk: &mut dyn Disk) -> Result<bool, StorageError> {
        let recent = self.scrub.recent.pop_front();
        let next = recent.or_else(|| match &mut self.scrub.pass {
            Some(pass) => pass.waiting.pop_front(),
            None => {
                self.scrub.new_snapshot.take().filter(|_| self.options.scrub_interval.is_some()).map(FileKind::Snapshot)
            }
        });
        let Some(kind) = next else { return self.finish_pass(disk) };
        if self.has_file(kind) && (recent.is_none() || self.needed_files()(kind)) {
            self.open_file(disk, kind, if recent.is_some() { Reason::Recent } else { Reason::Routine })?;
        }
        if self.scrub.reading.is_none() {
            self.scrub.forget_touched(kind);
        }
        Ok(true)
    }

    fn open_file(&mut self, disk: &mut dyn Disk, kind: FileKind, reason: Reason) -> Result<(), StorageError> {
        let file = match disk.open(&kind.name()) {
            Ok(file) => file,
            // The guard deals with a lost file. Other failures, such as a lack of descriptors, are no damage.
            Err(DiskError::NotFound { .. }) => return Ok(()),
            Err(error) => {
                self.reports.push_back(Report::Scrub(ScrubEvent::Skipped { error: error.into() }));
                return Ok(());
            }
        };
        self.scrub.reading = Some(self.begin_reading(disk, kind, file, reason)?);
        Ok(())
    }

    /// Reads a touched file now, until `budget` is used up. Leaves the rest to the scrub.
    pub(super) fn begins_soundly(
        &mut self,
        disk: &mut dyn Disk,
        kind: FileKind,
        file: FileId,
        budget: &mut u64,
    ) -> Result<bool, DiskError> {
        if !self.has_file(kind) {
            return Ok(true);
        }
        let mut reading = self.begin_reading(disk, kind, file, Reason::Recent)?;
        loop {
            let Ok(wanted) = reading.advance(disk, self.log_id) else { return Ok(false) };
            let Some((offset, len)) = wanted else { return Ok(true) };
            if offset > 0 && *budget == 0 {
                self.scrub.touched.push(kind);
                self.scrub.recent.push_back(kind);
                return Ok(true);
            }
            *budget = budget.saturating_sub(len as u64);
            let mut block = BlockBuf::zeroed(len);
            let read = read_full(disk, file, offset, block.bytes_mut());
            reading.feed(&block, read.map(drop));
        }
    }

    fn begin_reading(
        &self,
        disk: &mut dyn Disk,
        kind: FileKind,
        file: FileId,
        reason: Reason,
    ) -> Result<Reading, DiskError> {
        let len = disk.len(file)?;
        let verifier = match kind {
            FileKind::Snapshot(zxid) => Verifier::Snapshot(Box::new(SnapshotReader::of_file(kind.name(), file, zxid))),
            FileKind::Segment(sequence) => {
                Verifier::Segment(SegmentVerifier::new(self.expected_segment(sequence).expect("it is in use"), len))
            }
            FileKind::Marker => unreachable!("the marker holds no data"),
        };
        Ok(Reading { kind, reason, file, len, verifier, failure: None })
    }

    /// Ends a pass with the files of one block, whose bytes the guard has in memory.
    fn finish_pass(&mut self, disk: &mut dyn Disk) -> Result<bool, StorageError> {
        let Some(Pass { bytes, .. }) = self.scrub.pass.take() else { return Ok(false) };
        for index in 0..self.guard.small_files.len() {
            let small = &self.guard.small_files[index];
            if read_range(disk, small.name, 0, BLOCK_LEN).is_ok_and(|bytes| bytes != small.bytes) {
                let error = StorageError::damaged(small.name, 0, "it differs from what was written");
                self.reports.push_back(Report::Scrub(ScrubEvent::Damaged { error }));
                self.guard.note_damaged_small_file(index);
            }
        }
        self.find_losses(disk)?;
        if let (Some(schedule), Some(interval)) = (&mut self.scrub.schedule, self.options.scrub_interval) {
            schedule.pass_at = schedule.ticked_at + interval;
        }
        self.reports.push_back(Report::Scrub(ScrubEvent::Finished { bytes }));
        Ok(true)
    }

    fn repair_file(&mut self, disk: &mut dyn Disk, kind: FileKind, error: StorageError) -> Result<(), StorageError> {
        self.reports.push_back(Report::Scrub(ScrubEvent::Damaged { error }));
        if !self.needed_files()(kind) {
            self.set_damaged_file_aside(disk, kind)?;
            self.reports.push_back(Report::Scrub(ScrubEvent::Repaired { file: kind.name() }));
            return Ok(());
        }
        self.guard.note_damaged_file(kind);
        self.find_losses(disk)?;
        Ok(())
    }
}
