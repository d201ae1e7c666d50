//! Makes the data durable again after [`super::guard`] has found a loss. Nothing is acknowledged meanwhile.
//!
//! A file that has only lost its name is still open, and is copied back. The directory is then exactly as before, so a
//! member can still truncate its log, and a leader can still send it to learners. The preallocated segment and the
//! marker hold no data, and are created anew.
//!
//! The contents of an overwritten file are gone, and only the tree in memory has its data. The log continues in a new
//! segment, and asks for an *emergency snapshot* that makes the file unneeded. Unlike other snapshots, it may contain
//! uncommitted transactions, because they cannot commit before the log acknowledges them. A later truncation removes
//! such a snapshot, or is impossible, and the member then gets the leader's state.
//!
//! A failure to restore is not fatal, because this process has the only copy of the data. Every tick tries again.

use super::LogCore;
use super::guard::{Contents, FileKind, Phase};
use super::interface::{Loss, Report};
use super::new_segment::begin_segment;
use super::segments::OpenSegment;
use crate::ids::Zxid;
use crate::storage::blocking::{perform_now, read_full, remove_if_present, sync_now};
use crate::storage::disk::{BLOCK_LEN, BlockBuf, Disk, DiskError, FileEntry, FileId, Operation};
use crate::storage::epochs::replace_file;
use crate::storage::error::StorageError;
use crate::storage::log::format::{NEW_NAME, segment_name, segment_sequence};
use crate::storage::log::marker::MARKER_NAME;
use crate::storage::snapshot::format::{snapshot_zxid, temporary_name};

/// The suffix for a file that another program has put where recovery would take it for this server's. It may be the
/// operator's only backup, so the server never removes it.
const DISPLACED_SUFFIX: &str = ".displaced";

/// The number of immediate attempts. A running `rm -r` may delete the new files too.
const ATTEMPTS_MAX: usize = 4;

/// The number of bytes that are copied at a time.
const COPY_LEN: u64 = 1 << 20;

impl LogCore {
    /// Restores the lost files once no I/O is in flight. Returns whether more work can start without waiting.
    pub(super) fn do_restore(&mut self, disk: &mut dyn Disk) -> Result<bool, StorageError> {
        if self.is_appending() || self.do_retired(disk)? {
            return Ok(false);
        }
        let mut result = self.restore(disk);
        for _ in 1..ATTEMPTS_MAX {
            match result {
                Err(StorageError::Disk(DiskError::NotFound { .. })) => {}
                // A deleted file takes its space until it is copied. The preallocated segment can make way.
                Err(StorageError::Disk(DiskError::Full { .. })) if self.release_next_segment(disk) == Ok(true) => {}
                _ => break,
            }
            result = self.restore(disk);
        }
        match result {
            Ok(()) => {
                self.guard.enter(Phase::Verifying);
                self.guard.request_check();
                self.request_emergency_snapshot();
            }
            Err(error) if self.is_closing() => {
                let what = format!("another program has removed data files, and they cannot be restored: {error}");
                return Err(StorageError::Missing { file: error.file().to_owned(), offset: 0, what });
            }
            Err(error) => {
                self.guard.enter(Phase::Stalled);
                self.report_failed_restore(error);
            }
        }
        Ok(true)
    }

    /// The order matters if the server crashes in between. With the epochs first and the oldest data last, recovery
    /// finds a gap. It never mistakes the directory for a complete one that ends earlier.
    fn restore(&mut self, disk: &mut dyn Disk) -> Result<(), StorageError> {
        disk.reclaim_directory()?;
        let mut lost = self.find_losses(disk)?;
        lost.sort_unstable_by_key(|&(kind, _)| std::cmp::Reverse(kind));
        for small in &mut self.guard.small_files {
            if small.loss(disk).is_some() {
                let mut block = BlockBuf::zeroed(BLOCK_LEN);
                block.bytes_mut().copy_from_slice(&small.bytes);
                replace_file(disk, small.name, block)?;
                small.stat =
                    disk.stat(small.name).ok_or_else(|| DiskError::NotFound { file: small.name.to_owned() })?;
            }
        }
        self.displace_newer_files(disk)?;
        for (kind, loss) in lost {
            match kind {
                FileKind::Marker => self.renew_marker(disk)?,
                FileKind::Segment(sequence) if sequence > self.frames.end.sequence => {
                    if loss == Loss::Replaced {
                        displace(disk, &kind.name())?;
                    }
                    self.release_next_segment(disk)?;
                }
                _ if loss == Loss::Overwritten => self.give_up_file(disk, kind)?,
                _ => self.copy_back(disk, kind)?,
            }
        }
        Ok(disk.sync_directory()?)
    }

    /// Sets aside the segments and snapshots that recovery would prefer to this server's. They come with a directory
    /// that was replaced as a whole.
    fn displace_newer_files(&self, disk: &mut dyn Disk) -> Result<(), DiskError> {
        let last = self.frames.end.sequence + u64::from(self.segments.has_next());
        let newest = self.snapshots.on_disk.last().copied();
        let has_marker = self.guard.files.iter().any(|guarded| guarded.kind == FileKind::Marker);
        for FileEntry { name, .. } in disk.list()? {
            if segment_sequence(&name) > Some(last)
                || snapshot_zxid(&name) > newest
                || name == MARKER_NAME && !has_marker
            {
                displace(disk, &name)?;
            }
        }
        Ok(())
    }

    /// Writes a file that has lost its name to a new file of that name.
    fn copy_back(&mut self, disk: &mut dyn Disk, kind: FileKind) -> Result<(), DiskError> {
        let lost = self.guard.files.iter().find(|guarded| guarded.kind == kind).expect("a lost file is guarded");
        let (original, len, name) = (lost.file, lost.len, kind.name());
        // The next start removes files with these names.
        let temporary = if let FileKind::Snapshot(zxid) = kind { temporary_name(zxid) } else { NEW_NAME.to_owned() };
        remove_if_present(disk, &temporary)?;
        let file = disk.create(&temporary, len)?;
        let copied = copy(disk, original, file, len)
            .and_then(|()| displace(disk, &name))
            .and_then(|()| disk.rename(&temporary, &name))
            .and_then(|()| disk.sync_directory());
        if copied.is_err() {
            disk.close(file);
            remove_if_present(disk, &temporary)?;
            return copied;
        }
        self.guard.add(disk, kind, file, len);
        if let Some(current) = self.segments.current.as_mut().filter(|current| current.file == original) {
            current.file = file;
        }
        Ok(())
    }

    /// Stops relying on an overwritten file. It stays until a snapshot replaces it, because a part of it may be intact.
    fn give_up_file(&mut self, disk: &mut dyn Disk, kind: FileKind) -> Result<(), StorageError> {
        if kind == FileKind::Segment(self.frames.end.sequence) {
            self.continue_in_new_segment(disk)?;
        }
        let lost = self.guard.files.iter_mut().find(|guarded| guarded.kind == kind).expect("a lost file is guarded");
        lost.contents = Contents::AwaitsSnapshot;
        Ok(())
    }

    /// Starts a segment without records after the end of the log, so that recovery can do without the current one.
    fn continue_in_new_segment(&mut self, disk: &mut dyn Disk) -> Result<(), StorageError> {
        let end = self.frames.end;
        if self.frames.is_refused() {
            // That frame fits only into the current segment.
            return Err(DiskError::Full { file: segment_name(end.sequence) }.into());
        }
        if let Some(current) = &self.segments.current {
            sync_now(disk, current.file)?;
        }
        self.release_next_segment(disk)?;
        let after = begin_segment(disk, end.sequence + 1, self.log_id, end, None)?;
        disk.sync_directory()?;
        let file = self.guard.open(disk, FileKind::Segment(after.sequence))?;
        self.segments.current = Some(OpenSegment::found(file, after.sequence, disk.len(file)?, true));
        self.segments.use_current(end.zxid);
        self.frames.end = after;
        self.frames.durable = after;
        self.frames.synced = after;
        Ok(())
    }

    /// The needed file that was overwritten, and the lowest zxid of a snapshot that can replace it. Of several files,
    /// returns the one that needs the newest snapshot.
    pub(super) fn overwritten_file(&self) -> Option<(Zxid, FileKind)> {
        self.guard.phase()?;
        let is_needed = self.needed_files();
        let last_zxid = |kind| match kind {
            FileKind::Snapshot(zxid) => Some(zxid),
            FileKind::Segment(sequence) => self.segments.in_use.iter().find(|it| it.0 > sequence).map(|it| it.1),
            FileKind::Marker => None,
        };
        let overwritten = self.guard.files.iter().filter(|it| it.contents == Contents::AwaitsSnapshot);
        overwritten.filter(|it| is_needed(it.kind)).filter_map(|it| Some((last_zxid(it.kind)?, it.kind))).max()
    }

    /// Asks the caller for its state if a file was overwritten, unless that state is being written already.
    pub(super) fn request_emergency_snapshot(&mut self) {
        if self.overwritten_file().is_some() && self.snapshots.emergency_zxid().is_none() {
            self.reports.push_back(Report::SnapshotNeeded);
        }
    }

    /// Fails if recovery needs an overwritten file.
    pub(super) fn check_recoverable(&self) -> Result<(), StorageError> {
        let Some((_, kind)) = self.overwritten_file() else { return Ok(()) };
        let what = "another program has overwritten it, and no snapshot has replaced it yet".to_owned();
        Err(StorageError::Missing { file: kind.name(), offset: 0, what })
    }
}

/// Renames the file `name`, if there is one, so that recovery ignores it.
fn displace(disk: &mut dyn Disk, name: &str) -> Result<(), DiskError> {
    match disk.rename(name, &format!("{name}{DISPLACED_SUFFIX}")) {
        Err(DiskError::NotFound { .. }) => Ok(()),
        renamed => renamed,
    }
}

/// Copies `len` bytes durably.
fn copy(disk: &mut dyn Disk, source: FileId, target: FileId, len: u64) -> Result<(), DiskError> {
    for offset in (0..len).step_by(COPY_LEN as usize) {
        let mut block = BlockBuf::zeroed((COPY_LEN.min(len - offset) as usize).next_multiple_of(BLOCK_LEN));
        read_full(disk, source, offset, block.bytes_mut())?;
        perform_now(disk, target, Operation::Write { offset, block, durable: false })?;
    }
    sync_now(disk, target)
}
