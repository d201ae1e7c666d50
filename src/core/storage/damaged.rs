//! The names under which damaged files are kept for the operator. Recovery ignores these files, and a purge removes them
//! once enough valid snapshots exist.

use super::disk::{Disk, DiskError};
use super::log::marker::MARKER_NAME;
use super::log::{LogIndex, segment_sequence};
use super::snapshot::format::{installed_zxid, snapshot_zxid};

/// The suffix of a file that has been set aside.
pub const SUFFIX: &str = ".damaged";

/// A copy of the epochs from the time when all files were set aside.
pub const EPOCHS_NAME: &str = "epochs.damaged";

/// The name of that copy until the last file is set aside. Recovery fails while it exists.
pub const PENDING_NAME: &str = "epochs.pending";

/// The name that the file `name` gets when it is set aside.
pub fn damaged_name(name: &str) -> String {
    format!("{name}{SUFFIX}")
}

/// Whether `name` is a file that has been set aside.
pub fn is_damaged(name: &str) -> bool {
    name == EPOCHS_NAME || name.strip_suffix(SUFFIX).is_some_and(holds_history)
}

/// Whether `name` is a snapshot, a segment or the marker.
pub(super) fn holds_history(name: &str) -> bool {
    snapshot_zxid(name).or_else(|| installed_zxid(name)).is_some()
        || segment_sequence(name).is_some()
        || name == MARKER_NAME
}

/// Whether a crash has interrupted the setting aside of all files.
pub(super) fn is_pending(disk: &mut dyn Disk) -> bool {
    disk.stat(PENDING_NAME).is_some()
}

/// Whether all files were set aside, and no data has taken their place.
pub(super) fn is_unreplaced(disk: &mut dyn Disk) -> Result<bool, DiskError> {
    Ok(disk.stat(EPOCHS_NAME).is_some()
        && !disk.list()?.iter().any(|file| snapshot_zxid(&file.name).is_some())
        && LogIndex::read(disk).is_ok_and(|index| index.log_id.is_none()))
}
