//! Temporarily keeps the files that a leader's snapshot has replaced, in case an operator needs them.
//!
//! The files get the suffix `.replaced`, so that recovery ignores them. To use them, copy them to a separate directory
//! and remove the suffix from the copies.
//!
//! The server keeps only one set of `.replaced` files, even if it installs several snapshots from the leader. Normally
//! it keeps the first set, because later sets hold data that came from the leader anyway.
//!
//! The exception is a later snapshot whose history is unrelated to the local history. The files that such a snapshot
//! replaces are kept, and the earlier set is removed.
//!
//! The `.replaced` files are removed once the server has written two more snapshots, or earlier if room is short.
//! If the replaced files are too large in total, they are not kept at all.
//!
//! If the power fails while the files are being renamed, only some of them have the suffix. The next startup adds the
//! suffix to the remaining files of the replaced log.

use super::LogCore;
use crate::ids::Zxid;
use crate::storage::blocking::read_range;
use crate::storage::disk::{BLOCK_LEN, Disk, DiskError, FileEntry};
use crate::storage::error::StorageError;
use crate::storage::log::format::{SegmentHeader, segment_sequence};
use crate::storage::snapshot::SnapshotReader;
use crate::storage::snapshot::format::snapshot_zxid;

/// The suffix that marks the old local files after a snapshot from the leader has replaced them.
pub const KEPT_SUFFIX: &str = ".replaced";

/// The size limit for the `.replaced` files, in bytes. When a snapshot from the leader replaces the local files, the
/// server normally keeps those files. If their total size exceeds this limit, it keeps none of them.
const KEPT_BYTES_MAX: u64 = 16 << 30;

/// After installing a snapshot from the leader, the server keeps the `.replaced` files until it has written this many
/// snapshots of its own.
const LATER_SNAPSHOTS: usize = 2;

/// Whether `name` is the name of a snapshot or log segment, followed by the suffix `.replaced`.
pub(super) fn is_kept(name: &str) -> bool {
    name.strip_suffix(KEPT_SUFFIX).is_some_and(|name| snapshot_zxid(name).is_some() || segment_sequence(name).is_some())
}

/// Deletes the obsolete files listed in `obsolete`. As an exception, it may keep the files of one log that a leader's
/// snapshot has replaced, by adding the suffix `.replaced`. It never keeps obsolete files of the current log, whose id
/// is `own`.
pub(super) fn set_aside(disk: &mut dyn Disk, obsolete: &[FileEntry], own: Option<u64>) -> Result<(), StorageError> {
    let before = disk.list()?.into_iter().find(|entry| is_kept(&entry.name));
    let mut kept = match &before {
        Some(entry) => log_of(disk, &entry.name)?,
        None => None,
    };
    let is_too_large = before.is_none() && obsolete.iter().map(|entry| entry.len).sum::<u64>() > KEPT_BYTES_MAX;
    for FileEntry { name, .. } in obsolete {
        let log_id = log_of(disk, name)?.filter(|_| !is_too_large);
        let is_wanted = log_id.is_some() && log_id != own && (log_id == kept || before.is_none() && kept.is_none());
        if is_wanted {
            match disk.rename(name, &format!("{name}{KEPT_SUFFIX}")) {
                Ok(()) => {
                    kept = log_id;
                    continue;
                }
                Err(DiskError::Full { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        disk.remove(name)?;
    }
    Ok(())
}

/// The log id in a file's header, or `None` if the file was never used or is corrupted.
fn log_of(disk: &mut dyn Disk, name: &str) -> Result<Option<u64>, StorageError> {
    let plain = name.strip_suffix(KEPT_SUFFIX).unwrap_or(name);
    let Some(zxid) = snapshot_zxid(plain) else {
        let block = read_range(disk, name, 0, BLOCK_LEN)?;
        return Ok(SegmentHeader::decode(&block).ok().map(|header| header.log_id));
    };
    SnapshotReader::log_of(disk, name, zxid)
}

/// The files that are kept from the old state after a leader's snapshot has replaced that state.
#[derive(Default)]
pub(super) struct ReplacedFiles {
    pub(super) files: Vec<String>,
    /// The number of snapshots that this server has written since it installed the leader's snapshot.
    later: usize,
}

impl ReplacedFiles {
    /// Rebuilds the `ReplacedFiles` value at startup, from the kept files and the snapshots that are on disk.
    pub(super) fn found(files: Vec<String>, snapshots: &[Zxid]) -> Self {
        Self { files, later: snapshots.len().saturating_sub(1) }
    }
}

impl LogCore {
    /// Counts a snapshot that this server has written itself. The `.replaced` files are purged once the server has
    /// written `LATER_SNAPSHOTS` snapshots since it installed a leader's snapshot.
    pub(super) fn count_later_snapshot(&mut self) {
        self.kept.later += 1;
        if self.kept.later >= LATER_SNAPSHOTS {
            self.remove_replaced_files();
        }
    }

    /// Removes the `.replaced` files immediately. They hold the state that this server had before it installed a
    /// leader's snapshot. The server keeps at most one old state, so it must remove these files before it can keep
    /// another.
    pub(super) fn drop_kept(&mut self, disk: &mut dyn Disk) -> Result<(), DiskError> {
        for FileEntry { name, .. } in disk.list()?.into_iter().filter(|entry| is_kept(&entry.name)) {
            disk.remove(&name)?;
        }
        self.kept = ReplacedFiles::default();
        disk.sync_directory()
    }

    /// Queues the `.replaced` files for removal. The log core calls this when it no longer needs the files, or when
    /// room is short.
    pub(super) fn remove_replaced_files(&mut self) {
        let bytes = self.gauge.size_of(&self.kept.files).total();
        self.purge.choose(&mut self.kept.files, bytes);
    }
}
