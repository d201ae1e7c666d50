//! Sets all snapshots and the whole log aside, so that a member can take the leader's state.
//!
//! The first durable change is a copy of the epochs, under a name that makes recovery fail. So a crash at any later step
//! leads here again, and no start ever finds a part of the files.

use super::remains::{Ending, Remains};
use crate::ids::{Epoch, Zxid};
use crate::storage::blocking::read_range;
use crate::storage::damaged::{EPOCHS_NAME, PENDING_NAME, SUFFIX, damaged_name, holds_history, is_damaged, is_pending};
use crate::storage::disk::{BLOCK_LEN, Disk, DiskError, FileEntry};
use crate::storage::epochs::{self, Epochs};
use crate::storage::error::StorageError;
use crate::storage::log::format::{UNSUPPORTED_VERSION, segment_sequence};
use crate::storage::log::tail::is_zero_from;
use crate::storage::placement::is_beside_snapshots;
use crate::storage::recovery::Recovered;
use crate::storage::snapshot::format::snapshot_zxid;

/// What an ensemble member does about a failed recovery.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Remedy {
    /// It calls [`set_aside`].
    SetAside,
    /// It has lost its promises too. So it first stays down as assumption A2 of the protocol guide demands.
    WaitAndSetAside,
    /// It does not start. The cause is no damage, or no other member can be expected to have its data.
    AskOperator,
}

/// Decides what a member does after recovery has failed with `error`. Modifies nothing.
///
/// # Errors
/// If a disk operation fails.
pub fn remedy(disk: &mut dyn Disk, error: &StorageError) -> Result<Remedy, StorageError> {
    if !is_damage(disk, error)? {
        return Ok(Remedy::AskOperator);
    }
    let Some(saved) = saved_epochs(disk)? else { return Ok(Remedy::WaitAndSetAside) };
    let remains = Remains::read(disk, "")?;
    let last = remains.end(disk)?.0;
    // A member that has lost only `dataDir` has no epochs. Only a leader can have given it records of an epoch.
    let is_bare =
        !disk.list()?.iter().any(|file| is_beside_snapshots(&file.name) && !file.name.starts_with(PENDING_NAME));
    let has_lost_epochs = is_bare && (last.epoch() > Epoch(0) || is_pending(disk));
    // Without a snapshot of its own, a log of a later epoch may be another ensemble's volume.
    let is_own_log = remains.is_one_server.is_some() || last.epoch() <= saved.accepted;
    Ok(if saved.has_followed() && is_own_log || has_lost_epochs { Remedy::SetAside } else { Remedy::AskOperator })
}

/// Saves that a member has lost its whole log. That log may only be unmounted, and may have the last copy of a write. So
/// the member treats it like damaged files that reach beyond its snapshots. Members that have all lost their logs
/// then elect no leader.
///
/// # Errors
/// If a disk operation fails.
pub fn note_lost_log(disk: &mut dyn Disk) -> Result<(), StorageError> {
    // If the epochs are damaged too, recovery fails, and everything is set aside.
    let Some(saved) = saved_epochs(disk)? else { return Ok(()) };
    let snapshot = disk.list()?.iter().filter_map(|file| snapshot_zxid(&file.name)).max().unwrap_or_default();
    let Epochs { damaged_through, trust, .. } = saved.clone().after_damage(Zxid(snapshot.0.saturating_add(1)));
    epochs::overwrite(disk, &Epochs { damaged_through, trust, ..saved })
}

/// Saves that a member has had writes through `bound`, which its `recovered` data lacks. They may be on a volume that is not
/// mounted, so the member treats them like damaged files.
///
/// # Errors
/// If a disk operation fails.
pub fn note_loss(disk: &mut dyn Disk, recovered: &mut Recovered, bound: Zxid) -> Result<(), StorageError> {
    let damaged_through = recovered.epochs.damaged_through.max(bound);
    recovered.epochs = Epochs { damaged_through, ..recovered.epochs.clone().after_loss(recovered.log.tail.end.zxid) };
    recovered.log.epochs = None;
    epochs::overwrite(disk, &recovered.epochs)
}

/// Whether `error` shows damage, and not a mistake such as the wrong volume or an older release.
pub(super) fn is_damage(disk: &mut dyn Disk, error: &StorageError) -> Result<bool, StorageError> {
    let may_be_damage = match error {
        StorageError::Disk(error) => matches!(error, DiskError::Failed { operation: "read", .. }),
        StorageError::Damaged { what, .. } => what != UNSUPPORTED_VERSION,
        StorageError::Foreign { file, .. } => !epochs::is_epoch_file(file),
        StorageError::Missing { .. } => true,
        StorageError::Later { .. } | StorageError::Unusable { .. } => false,
    };
    Ok(may_be_damage && (is_pending(disk) || Remains::read(disk, "")?.is_one_server != Some(false)))
}

/// The member's epochs, or `None` if both copies are damaged.
///
/// # Errors
/// If a disk operation fails, or the epochs contradict each other.
pub fn saved_epochs(disk: &mut dyn Disk) -> Result<Option<Epochs>, StorageError> {
    match epochs::read(disk, Zxid::ZERO) {
        Ok(found) => Ok(Some(found.epochs)),
        Err(StorageError::Damaged { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// The id of the log that was set aside in this folder, as long as its files are kept.
pub fn former_log_id(disk: &mut dyn Disk) -> Option<u64> {
    Remains::read(disk, SUFFIX).ok()?.log_id
}

/// Reads the copy of the epochs in the file `name`.
pub(super) fn copied_epochs(disk: &mut dyn Disk, name: &str) -> Option<Epochs> {
    epochs::decode(&read_range(disk, name, 0, BLOCK_LEN).ok()?)
}

/// Renames the snapshots, the segments and the marker to `*.damaged`, and removes any such files of an earlier incident.
/// A member keeps its promises, and is `recovering` afterwards. All this is durable on return.
///
/// # Errors
/// If a disk operation fails. The next recovery then fails again, or finds the work done.
pub fn set_aside(disk: &mut dyn Disk, is_member: bool) -> Result<(), StorageError> {
    let saved = if is_member { saved_epochs(disk)? } else { Some(Epochs::default()) };
    let is_second = saved.as_ref().is_some_and(Epochs::has_damaged_files) && disk.stat(EPOCHS_NAME).is_some();
    // Without its epochs, a member cannot tell how far it has come.
    let saved = saved.unwrap_or_else(|| Epochs::default().after_damage(Zxid::MAX));
    let mut files = disk.list()?;
    files.sort_unstable_by(|one, other| one.name.cmp(&other.name));
    if !is_pending(disk) {
        if is_second {
            return remove_second_damage(disk, &files, saved);
        }
        for file in &files {
            if is_damaged(&file.name) {
                disk.remove(&file.name)?;
            } else {
                free_if_blank(disk, file)?;
            }
        }
        disk.sync_directory()?;
        epochs::replace_file(disk, PENDING_NAME, epochs::encode(&saved))?;
    }
    for FileEntry { name, .. } in files.iter().filter(|file| holds_history(&file.name)) {
        disk.rename(name, &damaged_name(name))?;
    }
    disk.sync_directory()?;
    if is_member {
        let before = copied_epochs(disk, PENDING_NAME).unwrap_or(saved);
        let (last, ending) = Remains::read(disk, SUFFIX)?.end(disk)?;
        let end = match ending {
            Ending::Intact | Ending::Marked => last,
            Ending::Unknown => Zxid::new(before.current.max(last.epoch()), Zxid::COUNTER_MAX),
        };
        let accepted = before.accepted.max(last.epoch());
        epochs::overwrite(disk, &Epochs { accepted, ..before.after_damage(end) })?;
    }
    disk.rename(PENDING_NAME, EPOCHS_NAME)?;
    Ok(disk.sync_directory()?)
}

/// Removes what a leader has sent since the first damage. The earlier files may have the only copy of a write, so they
/// stay. Oldest files go first, so that a crash leaves a gap or a valid state.
fn remove_second_damage(disk: &mut dyn Disk, files: &[FileEntry], saved: Epochs) -> Result<(), StorageError> {
    epochs::overwrite(disk, &saved.after_loss(Zxid::ZERO))?;
    for file in files.iter().filter(|file| holds_history(&file.name)) {
        disk.remove(&file.name)?;
        disk.sync_directory()?;
    }
    Ok(())
}

/// Frees the space of a preallocated segment, because the new log needs it. The name stays as evidence.
fn free_if_blank(disk: &mut dyn Disk, entry: &FileEntry) -> Result<(), DiskError> {
    if segment_sequence(&entry.name).is_none() || is_zero_from(disk, &entry.name, 0, entry.len) != Ok(true) {
        return Ok(());
    }
    let file = disk.open(&entry.name)?;
    let freed = disk.truncate(file, 0);
    disk.close(file);
    freed
}
