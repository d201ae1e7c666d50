//! Replaces the whole state with a snapshot from the leader. The replacement takes effect atomically when a new segment
//! is renamed into place ([`super::new_segment`]).
//!
//! The snapshot must be durable before that rename. It is written under a special name ([`installed_name`]), so that it
//! cannot conflict with the old log's snapshots.

use super::LogCore;
use super::interface::Report;
use super::new_segment::{Rewritten, begin_segment, unused_sequence};
use super::replaced_files::set_aside;
use crate::ids::Zxid;
use crate::storage::blocking::remove_if_present;
use crate::storage::disk::{Disk, DiskError};
use crate::storage::error::StorageError;
use crate::storage::log::format::{Position, segment_sequence};
use crate::storage::log::marker::MARKER_NAME;
use crate::storage::snapshot::format::{installed_name, snapshot_name, snapshot_zxid};
use crate::storage::unrepaired::UnrepairedLog;

impl LogCore {
    /// Starts a new log that continues from the leader's snapshot, and reports the result. The snapshot must already be
    /// durable under its [`installed_name`].
    ///
    /// `is_foreign` means that the local state belongs to a history unrelated to the leader's. The old log and snapshot
    /// files are then kept, so that the operator can inspect them. Only one such set of files is kept, so any set from
    /// an earlier call is deleted.
    pub(super) fn do_replace(
        &mut self,
        disk: &mut dyn Disk,
        zxid: Zxid,
        len: u64,
        log_id: u64,
        is_foreign: bool,
    ) -> Result<(), StorageError> {
        self.close_for_rewrite(disk)?;
        if is_foreign {
            // Delete the earlier set of `.replaced` files first, because only one set is kept and the current files
            // must become that set. If the earlier set survived a power failure, recovery would keep it and delete the
            // current files.
            self.drop_kept(disk)?;
        }
        match replace(disk, zxid, log_id)? {
            Rewritten::To(log) => {
                let had_kept = !self.kept.files.is_empty();
                self.reopen(disk, &log)?;
                self.space.reset();
                self.scrub.check_soon(zxid);
                self.gauge.note_snapshot();
                if !had_kept && !self.kept.files.is_empty() {
                    self.reports.push_back(Report::Kept { files: self.kept.files.clone() });
                }
                self.reports.push_back(Report::Installed { zxid });
                Ok(())
            }
            Rewritten::NoSpace(error) => {
                self.note_failed_snapshot(disk, len)?;
                remove_if_present(disk, &installed_name(zxid))?;
                self.reopen_unchanged(disk)?;
                self.reports.push_back(Report::InstallFailed { zxid, error: error.into() });
                Ok(())
            }
        }
    }
}

/// Starts a new log with the id `log_id`, which continues from the snapshot at `zxid`. All earlier files become
/// obsolete. The snapshot must be durable under its [`installed_name`], and no I/O may be in flight.
///
/// # Errors
/// If a disk operation fails. The next start then finds either the whole old state, or the snapshot and the new log.
fn replace(disk: &mut dyn Disk, zxid: Zxid, log_id: u64) -> Result<Rewritten, StorageError> {
    let sequence = unused_sequence(disk)?;
    match begin_segment(disk, sequence, log_id, Position::start(log_id, zxid), None) {
        Err(StorageError::Disk(error @ DiskError::Full { .. })) => return Ok(Rewritten::NoSpace(error)),
        begun => begun?,
    };
    // The new segment exists, so the old state is now invalid. It stays invalid even if a remaining step fails. That
    // can happen on a full disk, because directory updates need space too.
    disk.sync_directory()?;
    let is_obsolete =
        |name: &str| snapshot_zxid(name).is_some() || segment_sequence(name).is_some_and(|other| other != sequence);
    let obsolete: Vec<_> = disk.list()?.into_iter().filter(|entry| is_obsolete(&entry.name)).collect();
    set_aside(disk, &obsolete, Some(log_id))?;
    remove_if_present(disk, MARKER_NAME)?;
    // Give the new snapshot its final name only now, after the old files are set aside. An old snapshot may have had
    // that same name.
    disk.rename(&installed_name(zxid), &snapshot_name(zxid))?;
    disk.sync_directory()?;
    Ok(Rewritten::To(Box::new(UnrepairedLog::reread(disk, zxid)?)))
}
