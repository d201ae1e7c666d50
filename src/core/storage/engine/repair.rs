//! Performs the repairs that recovery has listed, and removes the incomplete files that a crash has left.

use super::new_segment::{begin_segment, unused_sequence};
use super::purge::is_purged;
use super::replaced_files::{is_kept, set_aside};
use crate::ids::Zxid;
use crate::storage::blocking::{remove_if_present, sync_now};
use crate::storage::damaged::damaged_name;
use crate::storage::disk::{Disk, DiskError};
use crate::storage::epochs;
use crate::storage::error::StorageError;
use crate::storage::log::LogTail;
use crate::storage::log::format::NEW_NAME;
use crate::storage::log::marker::{MARKER_LEN, MARKER_NAME};
use crate::storage::retention::is_leftover;
use crate::storage::snapshot::format::{installed_name, installed_zxid, is_temporary, snapshot_name, snapshot_zxid};
use crate::storage::unrepaired::{EpochRepair, UnrepairedLog};

/// The contents of a directory after its repair.
pub(super) struct RepairedLog {
    pub(super) tail: LogTail,
    /// The zxids of the valid snapshots, in ascending order.
    pub(super) snapshots: Vec<Zxid>,
    /// The files of this server's old state, which a leader's snapshot has replaced. They are kept for the operator.
    pub(super) kept: Vec<String>,
    /// Files that the next purge removes. These are corrupted snapshots, and old segments that come before a gap in the
    /// log.
    pub(super) leftovers: Vec<String>,
    pub(super) has_marker: bool,
}

/// Performs the repairs that `log` lists. Renames and removals are durable only after the next directory sync.
pub(super) fn repair(disk: &mut dyn Disk, log: &UnrepairedLog) -> Result<RepairedLog, StorageError> {
    // Recovery may have relied on new files whose directory entries are not durable yet. These files replace older
    // files, so sync the directory before the older files are removed.
    disk.sync_directory()?;
    if let Some(EpochRepair::RecordLoss(epochs)) = &log.epochs {
        epochs::save(disk, epochs.clone().into())?;
    }
    if log.repairs.behind_snapshot.is_some() {
        let log = begin_after_snapshot(disk, log)?;
        return repair(disk, &log);
    }
    if log.repairs.is_partly_copied {
        let log = end_hot_copy(disk, log)?;
        return repair(disk, &log);
    }
    let mut repaired = clean_up_files(disk, log)?;
    if let Some(zxid) = log.snapshots.installed {
        // The leader's snapshot still has its temporary name. Rename it only after the cleanup, because an obsolete
        // local snapshot may occupy the final name until then.
        disk.rename(&installed_name(zxid), &snapshot_name(zxid))?;
        repaired.snapshots.push(zxid);
    }
    if let Some(EpochRepair::Rewrite(epochs)) = &log.epochs {
        match epochs::save(disk, epochs.clone().into()) {
            Ok(()) => {}
            // The disk is too full to save the epochs. Do not fail, because the log may still accept transactions.
            // Instead, sync any existing epoch files, so that the next start derives the same epochs from them, even
            // after a power failure.
            Err(StorageError::Disk(DiskError::Full { .. })) => epochs::sync(disk)?,
            Err(error) => return Err(error),
        }
    }
    repaired.snapshots.sort_unstable();
    Ok(repaired)
}

/// Removes or renames incomplete, obsolete and corrupted files. Returns an inventory of the files that remain.
fn clean_up_files(disk: &mut dyn Disk, log: &UnrepairedLog) -> Result<RepairedLog, StorageError> {
    let tail = &log.tail;
    let mut snapshots = Vec::new();
    let mut has_marker = false;
    let (mut leftovers, mut obsolete) = (Vec::new(), Vec::new());
    let oldest = tail.segments.first().map_or(0, |&(sequence, _)| sequence);
    for entry in disk.list()? {
        let installed = installed_zxid(&entry.name);
        if installed.is_some() && installed == log.snapshots.installed {
            // Keep this snapshot, because the log starts from it. It still has its temporary name, because a crash
            // interrupted its installation. `repair` gives it the final name.
            continue;
        }
        let half_made = is_temporary(&entry.name)
            || is_purged(&entry.name)
            || installed.is_some()
            || entry.name == NEW_NAME
            || (entry.name == MARKER_NAME && entry.len != MARKER_LEN as u64);
        let is_damaged = snapshot_zxid(&entry.name).is_some_and(|zxid| log.snapshots.damaged.contains(&zxid));
        if half_made || log.is_obsolete(&entry.name) && entry.name == MARKER_NAME {
            disk.remove(&entry.name)?;
        } else if log.is_obsolete(&entry.name) {
            obsolete.push(entry);
        } else if is_damaged {
            // Rename the corrupted snapshot, so that it never counts toward `snapRetainCount`. Otherwise, a later
            // startup that does not read the file would count it as a valid snapshot.
            match disk.rename(&entry.name, &damaged_name(&entry.name)) {
                Ok(()) => leftovers.push(damaged_name(&entry.name)),
                // The disk is too full even for a rename. Keep the old name, although a later start may then count this
                // snapshot as valid.
                Err(DiskError::Full { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        } else {
            snapshots.extend(snapshot_zxid(&entry.name));
            has_marker |= entry.name == MARKER_NAME;
            leftovers.extend(is_leftover(&entry.name, oldest).then_some(entry.name));
        }
    }
    set_aside(disk, &obsolete, tail.log_id)?;
    let kept = disk.list()?.into_iter().map(|entry| entry.name).filter(|name| is_kept(name)).collect();
    Ok(RepairedLog { tail: tail.clone(), snapshots, kept, leftovers, has_marker })
}

/// Starts a new segment after the recovered snapshot, because the existing segments end before that snapshot (see
/// [`crate::storage::log::LogRepairs::behind_snapshot`]). The existing segments become obsolete.
///
/// # Errors
/// If a disk operation fails. The directory is then either unchanged or contains the new segment.
fn begin_after_snapshot(disk: &mut dyn Disk, old: &UnrepairedLog) -> Result<UnrepairedLog, StorageError> {
    let zxid = old.tail.end.zxid;
    let log_id = old.tail.log_id.expect("a log that ends before a snapshot has a segment");
    // Sync the snapshot, because it may have just been copied into this directory. The snapshot is the only copy of the
    // transactions that the log lacks.
    let snapshot = disk.open(&snapshot_name(zxid))?;
    let synced = sync_now(disk, snapshot);
    disk.close(snapshot);
    synced?;
    let sequence = unused_sequence(disk)?;
    begin_segment(disk, sequence, log_id, old.tail.end, None)?;
    disk.sync_directory()?;
    let UnrepairedLog { tail, mut repairs, .. } = UnrepairedLog::reread(disk, zxid)?;
    repairs.obsolete.extend_from_slice(&old.repairs.obsolete);
    Ok(UnrepairedLog { tail, repairs, snapshots: old.snapshots.clone(), epochs: None })
}

/// Continues a hot copy in a new segment, after the last record that it has without a gap. Later frames become obsolete.
fn end_hot_copy(disk: &mut dyn Disk, old: &UnrepairedLog) -> Result<UnrepairedLog, StorageError> {
    let log_id = old.tail.log_id.expect("a hot copy has a segment");
    let sequence = unused_sequence(disk)?;
    begin_segment(disk, sequence, log_id, old.tail.end, None)?;
    disk.sync_directory()?;
    // The marker goes last, because only it explains the gap.
    remove_if_present(disk, MARKER_NAME)?;
    disk.sync_directory()?;
    let UnrepairedLog { tail, repairs, .. } = UnrepairedLog::reread(disk, old.tail.end.zxid)?;
    Ok(UnrepairedLog { tail, repairs, snapshots: old.snapshots.clone(), epochs: old.epochs.clone() })
}
