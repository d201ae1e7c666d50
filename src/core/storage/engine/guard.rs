//! Notices when another program deletes, renames, replaces or overwrites a file that recovery needs. A cleanup job is
//! enough for that: the preallocated segment and the newest snapshot of a quiet server look old.
//!
//! The log core keeps all those files open. Their contents therefore outlive their names, and [`super::lost_files`] can
//! write them again.
//!
//! A report that promises durability is held until a check *after* the write has found every file in place. Under load
//! that check costs two system calls per frame. It asks whether the directory has changed, and whether the current
//! segment still has its length. Only then does it look at each file. It also does so at every tick, before every
//! control command, and before the log closes.
//!
//! A changed length shows that another program has written to a file. After a changed modification time, only the content
//! can show that ([`super::touched`]). Corruption that changes neither is found only when the file is read ([`super::scrub`]).

use std::collections::VecDeque;
use std::mem;
use std::time::Duration;

use super::LogCore;
use super::background::Background;
use super::dates::Dates;
use super::interface::{FileEvent, Loss, Report, ScrubEvent};
use crate::ids::Zxid;
use crate::storage::blocking::{read_range, remove_if_present};
use crate::storage::damaged::damaged_name;
use crate::storage::disk::{BLOCK_LEN, Dating, Disk, DiskError, FileId, FileStat};
use crate::storage::epochs::COPY_NAMES;
use crate::storage::error::StorageError;
use crate::storage::import_header;
use crate::storage::log::format::segment_name;
use crate::storage::log::marker::MARKER_NAME;
use crate::storage::retention::covered_segments;
use crate::storage::snapshot::snapshot_name;
use crate::time::Instant;

/// The minimum interval between two readings of a modification time. Reading it for every frame would make Linux 6.13
/// and later update the inode for every frame. Frames that come faster see the shorter length of a file that is being
/// overwritten.
const READ_TIMES_EVERY: Duration = Duration::from_millis(5);

/// The files of one block that recovery needs if they exist.
const SMALL_NAMES: [&str; 3] = [COPY_NAMES[0], COPY_NAMES[1], import_header::NAME];

/// Owns the open files that recovery needs, and holds back the promises that depend on them.
#[derive(Default)]
pub(super) struct Guard {
    pub(super) files: Vec<GuardedFile>,
    pub(super) small_files: Vec<SmallFile>,
    /// The reports that promise durability and wait for a check.
    deferred_reports: VecDeque<Report>,
    incident: Option<Incident>,
    /// The names of the files in which the scrub has found damage, until the incident ends.
    damaged: Vec<String>,
    /// Whether the next check must look at each file.
    is_check_due: bool,
    /// Whether a snapshot may have made some of `files` unneeded.
    is_release_due: bool,
    /// Whether files may have waited long enough for a later second.
    is_dating_due: bool,
    times_read_at: Option<Instant>,
}

/// Lasts from the first loss until all data is durable again.
struct Incident {
    phase: Phase,
    since: Option<Instant>,
    /// The files that were reported as lost, so that a retry does not report them again.
    reported: Vec<String>,
    has_reported_failure: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// The files are restored as soon as no I/O is in flight. No frame is submitted meanwhile.
    Lost,
    /// Restoring has failed. The next tick tries again.
    Stalled,
    /// The files are restored. The incident ends after a clean check, and after a snapshot if one is needed.
    Verifying,
}

/// Identifies a guarded file. Files are restored in descending order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FileKind {
    Snapshot(Zxid),
    Segment(u64),
    Marker,
}

impl FileKind {
    pub(super) fn name(self) -> String {
        match self {
            Self::Snapshot(zxid) => snapshot_name(zxid),
            Self::Segment(sequence) => segment_name(sequence),
            Self::Marker => MARKER_NAME.to_owned(),
        }
    }
}

pub(super) struct GuardedFile {
    pub(super) kind: FileKind,
    pub(super) file: FileId,
    pub(super) len: u64,
    pub(super) contents: Contents,
    /// Whether another program has changed the modification time, and the content has not been looked at since.
    pub(super) is_touched: bool,
    dates: Dates,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Contents {
    /// The log core has written to the file, and has not read its modification time since.
    Changing,
    /// The modification time after the log core's last write.
    Modified(i64),
    /// Another program has written to the file.
    Overwritten,
    /// The file was overwritten, and is removed as soon as a snapshot makes it unneeded.
    AwaitsSnapshot,
}

/// A file of one block. Its bytes are kept in memory.
pub(super) struct SmallFile {
    pub(super) name: &'static str,
    pub(super) bytes: Vec<u8>,
    pub(super) stat: FileStat,
    dates: Dates,
}

impl GuardedFile {
    fn note_time(&mut self, modified: i64) {
        if matches!(self.contents, Contents::Modified(time) if time != modified) {
            self.contents = Contents::Modified(modified);
            self.is_touched = true;
            self.dates.note_touch(modified);
        }
    }

    /// No write may be in flight on the file.
    fn date(&mut self, disk: &mut dyn Disk, dating: Dating) -> Result<(), DiskError> {
        // A snapshot is complete when it gets its name.
        if !self.dates.is_due() || matches!(self.kind, FileKind::Snapshot(_)) {
            return Ok(());
        }
        let open = disk.stat_open(self.file)?;
        if self.contents == Contents::Changing || self.contents == Contents::Modified(open.modified) {
            let dated = self.dates.renew(disk, &self.kind.name(), open, dating);
            self.contents = Contents::Modified(dated.unwrap_or(open).modified);
        }
        Ok(())
    }

    fn loss(&mut self, disk: &mut dyn Disk) -> Result<Option<Loss>, DiskError> {
        if self.contents == Contents::AwaitsSnapshot {
            return Ok(None);
        }
        let open = disk.stat_open(self.file)?;
        self.note_time(open.modified);
        if disk.len(self.file)? != self.len {
            self.contents = Contents::Overwritten;
        }
        Ok(match disk.stat(&self.kind.name()) {
            _ if self.contents == Contents::Overwritten => Some(Loss::Overwritten),
            None => Some(Loss::Deleted),
            Some(named) => (named.identity != open.identity).then_some(Loss::Replaced),
        })
    }
}

impl SmallFile {
    pub(super) fn loss(&mut self, disk: &mut dyn Disk) -> Option<Loss> {
        let Some(named) = disk.stat(self.name) else { return Some(Loss::Deleted) };
        if (named.identity, named.birth) != (self.stat.identity, self.stat.birth) {
            return Some(Loss::Replaced);
        }
        if named.modified != self.stat.modified {
            if !read_range(disk, self.name, 0, BLOCK_LEN + 1).is_ok_and(|bytes| bytes == self.bytes) {
                return Some(Loss::Overwritten);
            }
            self.dates.note_touch(named.modified);
        }
        self.stat = named;
        None
    }
}

impl Guard {
    /// Takes over an open file of `len` bytes. Closes an earlier file of the same name.
    pub(super) fn add(&mut self, disk: &mut dyn Disk, kind: FileKind, file: FileId, len: u64) {
        self.close(disk, kind);
        let dates = Dates::found(disk.stat_open(file).map_or(0, |open| open.modified));
        self.files.push(GuardedFile { kind, file, len, contents: Contents::Changing, is_touched: false, dates });
    }

    /// Opens an existing file, and guards it.
    pub(super) fn open(&mut self, disk: &mut dyn Disk, kind: FileKind) -> Result<FileId, DiskError> {
        let file = disk.open(&kind.name())?;
        let len = disk.len(file)?;
        self.add(disk, kind, file, len);
        Ok(file)
    }

    pub(super) fn close(&mut self, disk: &mut dyn Disk, kind: FileKind) {
        self.files.extract_if(.., |guarded| guarded.kind == kind).for_each(|guarded| disk.close(guarded.file));
    }

    pub(super) fn close_all(&mut self, disk: &mut dyn Disk) {
        self.files.drain(..).for_each(|guarded| disk.close(guarded.file));
    }

    /// Reads the small files, at startup and after the log core has changed them. `epochs` is what it has just written to the
    /// epoch files, which then need no read.
    ///
    /// # Errors
    /// [`DiskError::NotFound`] if one has disappeared. The earlier contents then stay in memory.
    pub(super) fn read_small_files(&mut self, disk: &mut dyn Disk, epochs: Option<&[u8]>) -> Result<(), StorageError> {
        let mut found = Vec::new();
        for name in SMALL_NAMES {
            let Some(stat) = disk.stat(name) else {
                if self.small_files.iter().any(|known| known.name == name) {
                    return Err(DiskError::NotFound { file: name.to_owned() }.into());
                }
                continue;
            };
            let bytes = match epochs.filter(|_| COPY_NAMES.contains(&name)) {
                Some(written) => written.to_vec(),
                None => read_range(disk, name, 0, BLOCK_LEN)?,
            };
            let known = self.small_files.iter().find(|known| known.name == name);
            let mut dates = known.map_or_else(|| Dates::found(stat.modified), |known| known.dates);
            if known.is_some_and(|known| known.bytes != bytes) {
                dates.note_write();
            }
            found.extend((bytes.len() == BLOCK_LEN).then_some(SmallFile { name, bytes, stat, dates }));
        }
        self.small_files = found;
        Ok(())
    }

    /// Carries on after a truncation or an installed snapshot, which change neither the epochs nor `origin`.
    pub(super) fn continue_from(&mut self, old: Self) {
        *self = Self { files: mem::take(&mut self.files), is_check_due: true, ..old };
    }

    /// Call this before submitting an operation on `file`. The operation would hide another program's write.
    pub(super) fn before_operation(&mut self, disk: &mut dyn Disk, file: FileId) -> Result<(), DiskError> {
        let Some(guarded) = self.files.iter_mut().rfind(|guarded| guarded.file == file) else { return Ok(()) };
        if let Contents::Modified(_) = guarded.contents {
            guarded.note_time(disk.stat_open(file)?.modified);
            guarded.contents = Contents::Changing;
            self.is_check_due |= guarded.is_touched;
        }
        guarded.dates.note_write();
        Ok(())
    }

    /// Lets the changed files show that to other programs ([`super::dates`]). No I/O may be in flight.
    pub(super) fn date_files(&mut self, disk: &mut dyn Disk, dating: Dating) -> Result<(), DiskError> {
        for small in &mut self.small_files {
            small.stat = small.dates.renew(disk, small.name, small.stat, dating).unwrap_or(small.stat);
        }
        self.files.iter_mut().try_for_each(|guarded| guarded.date(disk, dating))
    }

    /// Makes the next check treat a needed file as overwritten.
    pub(super) fn note_damaged_file(&mut self, kind: FileKind) {
        let guarded = self.files.iter_mut().find(|guarded| guarded.kind == kind).expect("a needed file is guarded");
        guarded.contents = Contents::Overwritten;
        self.damaged.push(kind.name());
    }

    /// Makes the next check treat one of `small_files` as replaced.
    pub(super) fn note_damaged_small_file(&mut self, index: usize) {
        self.small_files[index].stat = FileStat::default();
        self.damaged.push(self.small_files[index].name.to_owned());
    }

    pub(super) fn awaits_snapshot(&self, kind: FileKind) -> bool {
        self.files.iter().any(|guarded| guarded.kind == kind && guarded.contents == Contents::AwaitsSnapshot)
    }

    /// Queues a report until a check has found all files in place.
    pub(super) fn defer_report(&mut self, report: Report) {
        self.deferred_reports.push_back(report);
    }

    /// Makes the next step look at each file, or retry a failed restore.
    pub(super) fn request_check(&mut self) {
        self.is_check_due = true;
        self.is_release_due = true;
        self.is_dating_due = true;
        if self.phase() == Some(Phase::Stalled) {
            self.enter(Phase::Lost);
        }
    }

    /// Whether the next step has a check to make.
    pub(super) fn is_check_due(&self) -> bool {
        self.is_check_due && self.has_files_in_place()
    }

    /// `None` if all data is durable.
    pub(super) fn phase(&self) -> Option<Phase> {
        self.incident.as_ref().map(|incident| incident.phase)
    }

    pub(super) fn needs_restore(&self) -> bool {
        self.phase() == Some(Phase::Lost)
    }

    pub(super) fn has_files_in_place(&self) -> bool {
        matches!(self.phase(), None | Some(Phase::Verifying))
    }

    pub(super) fn enter(&mut self, phase: Phase) {
        self.incident.as_mut().expect("only an incident has phases").phase = phase;
    }

    pub(super) fn lost_since(&self) -> Option<Instant> {
        self.incident.as_ref()?.since
    }

    /// Checks the length of one file. Returns whether another program has changed it.
    fn is_resized(&mut self, disk: &mut dyn Disk, file: FileId) -> Result<bool, DiskError> {
        let Some(guarded) = self.files.iter_mut().rfind(|guarded| guarded.file == file) else { return Ok(false) };
        if disk.len(file)? != guarded.len {
            guarded.contents = Contents::Overwritten;
        }
        Ok(guarded.contents == Contents::Overwritten)
    }

    /// Reads the modification times that the log core's own writes have left, unless it has just done so. Returns whether
    /// it did. No I/O may be in flight.
    fn read_times(&mut self, disk: &mut dyn Disk, now: Option<Instant>) -> Result<bool, DiskError> {
        if now.zip(self.times_read_at).is_some_and(|(now, at)| now.since(at) < READ_TIMES_EVERY) {
            return Ok(false);
        }
        self.times_read_at = now;
        for guarded in self.files.iter_mut().filter(|guarded| guarded.contents == Contents::Changing) {
            guarded.contents = Contents::Modified(disk.stat_open(guarded.file)?.modified);
        }
        if mem::take(&mut self.is_dating_due) {
            self.date_files(disk, Dating::InTime)?;
        }
        Ok(true)
    }
}

impl LogCore {
    /// Checks that the files are still in place, and releases the reports that wait for this check, such as
    /// [`Report::Durable`]. [`Self::step`] does so too. Call this after [`Self::complete`] to get those reports before
    /// the next write starts.
    pub fn confirm(&mut self, disk: &mut dyn Disk) {
        if !self.has_ended()
            && let Err(error) = self.check_files(disk)
        {
            self.fail(error);
        }
    }

    /// Looks at each file now. Returns whether all are in place.
    pub(super) fn check_all_files(&mut self, disk: &mut dyn Disk) -> Result<bool, DiskError> {
        self.guard.is_check_due = true;
        self.check_files(disk)?;
        Ok(self.guard.has_files_in_place())
    }

    pub(super) fn check_files(&mut self, disk: &mut dyn Disk) -> Result<(), DiskError> {
        let guard = &mut self.guard;
        if !guard.has_files_in_place() || !guard.is_check_due && guard.deferred_reports.is_empty() {
            return Ok(());
        }
        let current = self.segments.current.as_ref().map(|segment| segment.file);
        let is_suspect = mem::take(&mut guard.is_check_due)
            || disk.has_directory_changed()
            || current.map_or(Ok(false), |file| guard.is_resized(disk, file))?;
        if is_suspect {
            self.find_losses(disk)?;
        }
        if !self.has_io_in_flight() && self.guard.read_times(disk, self.activity.now())? {
            self.links.doubt();
        }
        match self.guard.phase() {
            None => {}
            Some(Phase::Verifying) if !self.is_replacing_overwritten_files() => {
                self.guard.incident = None;
                self.reports.push_back(Report::Files(FileEvent::Restored));
                let repaired = self.guard.damaged.drain(..).map(|file| Report::Scrub(ScrubEvent::Repaired { file }));
                self.reports.extend(repaired);
            }
            Some(_) => return Ok(()),
        }
        self.reports.extend(self.guard.deferred_reports.drain(..));
        Ok(())
    }

    /// Whether overwritten files still exist, or the name of the snapshot that replaces them is not durable yet.
    fn is_replacing_overwritten_files(&self) -> bool {
        self.guard.files.iter().any(|guarded| guarded.contents == Contents::AwaitsSnapshot)
            || matches!(self.background.in_flight(), Some(Background::Publish(..)))
    }

    /// Looks at each needed file. Reports any loss, and enters [`Phase::Lost`]. Returns the lost open files.
    pub(super) fn find_losses(&mut self, disk: &mut dyn Disk) -> Result<Vec<(FileKind, Loss)>, DiskError> {
        let is_needed = self.needed_files();
        let mut lost = Vec::new();
        for guarded in self.guard.files.iter_mut().filter(|guarded| is_needed(guarded.kind)) {
            lost.extend(guarded.loss(disk)?.map(|loss| (guarded.kind, loss)));
        }
        for kind in self.check_touched_files(disk)? {
            lost.retain(|(other, _)| *other != kind);
            lost.push((kind, Loss::Overwritten));
        }
        let guard = &mut self.guard;
        let mut files: Vec<_> = disk.lost_directory().map(|name| (name, Loss::Deleted)).into_iter().collect();
        files.extend(lost.iter().map(|&(kind, loss)| (kind.name(), loss)));
        files.extend(guard.small_files.iter_mut().filter_map(|small| Some((small.name.to_owned(), small.loss(disk)?))));
        if files.is_empty() {
            return Ok(lost);
        }
        let (phase, since) = (Phase::Lost, self.activity.now());
        let incident =
            guard.incident.get_or_insert(Incident { phase, since, reported: Vec::new(), has_reported_failure: false });
        incident.phase = phase;
        files.retain(|(name, _)| !incident.reported.contains(name));
        incident.reported.extend(files.iter().map(|(name, _)| name.clone()));
        if !files.is_empty() {
            files.retain(|(name, _)| !guard.damaged.contains(name));
            self.reports.push_back(Report::Files(FileEvent::Lost { files }));
        }
        Ok(lost)
    }

    /// Reports the first failure of an incident. Later ones come from the retries at every tick.
    pub(super) fn report_failed_restore(&mut self, error: StorageError) {
        if let Some(incident) = &mut self.guard.incident
            && !mem::replace(&mut incident.has_reported_failure, true)
        {
            self.reports.push_back(Report::Files(FileEvent::RestoreFailed { error }));
        }
    }

    /// Returns a test for the files that recovery needs: the newest snapshot, the log after it, and the marker.
    pub(super) fn needed_files(&self) -> impl Fn(FileKind) -> bool + use<> {
        let (newest, in_use) = (self.snapshots.on_disk.last().copied(), &self.segments.in_use);
        let first = newest.and_then(|zxid| in_use.get(covered_segments(in_use, zxid))).map(|&(sequence, _)| sequence);
        move |kind| match kind {
            FileKind::Snapshot(zxid) => Some(zxid) >= newest,
            FileKind::Segment(sequence) => Some(sequence) >= first,
            FileKind::Marker => true,
        }
    }

    /// Closes the files that a snapshot has made unneeded, so that deleting them frees their space. Removes those that
    /// were overwritten. No background operation may be in flight.
    pub(super) fn release_unneeded_files(&mut self, disk: &mut dyn Disk) -> Result<(), DiskError> {
        if !mem::take(&mut self.guard.is_release_due) {
            return Ok(());
        }
        let is_needed = self.needed_files();
        let unneeded: Vec<_> = self.guard.files.extract_if(.., |guarded| !is_needed(guarded.kind)).collect();
        for mut guarded in unneeded {
            guarded.date(disk, Dating::AtOnce)?;
            self.segments.forget_retired(guarded.file);
            disk.close(guarded.file);
            if matches!(guarded.contents, Contents::Overwritten | Contents::AwaitsSnapshot) {
                if self.guard.damaged.contains(&guarded.kind.name()) {
                    self.set_damaged_file_aside(disk, guarded.kind)?;
                }
                remove_if_present(disk, &guarded.kind.name())?;
                disk.sync_directory()?;
                self.guard.is_check_due = true;
            }
        }
        Ok(())
    }

    /// Renames a damaged file that recovery does not need. A later purge removes it.
    pub(super) fn set_damaged_file_aside(&mut self, disk: &mut dyn Disk, kind: FileKind) -> Result<(), DiskError> {
        let name = kind.name();
        match disk.rename(&name, &damaged_name(&name)) {
            Ok(()) => self.purge.add_leftover(damaged_name(&name)),
            Err(DiskError::Full { .. } | DiskError::NotFound { .. }) => remove_if_present(disk, &name)?,
            Err(error) => return Err(error),
        }
        // The snapshot must not count as retained.
        self.snapshots.on_disk.retain(|&zxid| FileKind::Snapshot(zxid) != kind);
        Ok(())
    }
}
