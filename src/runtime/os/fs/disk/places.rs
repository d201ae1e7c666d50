//! Checks that the files are in the right one of two folders.

use std::fs;
use std::path::Path;

use zoo_core::storage::is_beside_snapshots;
use zoo_core::storage::log::marker::MARKER_NAME;
use zoo_core::storage::log::segment_sequence;

use super::error::OpenError;

/// Fails if a file that belongs in the folder of the `log` is beside the `snapshots`, or the reverse. Recovery would not find
/// it. With a misplaced epoch file, the server would forget its accepted epoch, and could accept a second leader for it.
pub(crate) fn check_places(log: &Path, snapshots: &Path) -> Result<(), OpenError> {
    refuse(log, is_beside_snapshots, snapshots)?;
    // The operator may keep unrelated files there.
    refuse(snapshots, |name| segment_sequence(name).is_some() || name == MARKER_NAME, log)
}

fn refuse(folder: &Path, is_misplaced: impl Fn(&str) -> bool, target: &Path) -> Result<(), OpenError> {
    if !folder.exists() {
        return Ok(());
    }
    let failed = |source| OpenError::Folder { folder: folder.to_owned(), action: "listing it", source };
    let mut files = Vec::new();
    for entry in fs::read_dir(folder).map_err(failed)? {
        files.extend(entry.map_err(failed)?.file_name().into_string().ok().filter(|name| is_misplaced(name)));
    }
    files.sort_unstable();
    if files.is_empty() {
        Ok(())
    } else {
        Err(OpenError::Misplaced { files, folder: folder.to_owned(), target: target.to_owned() })
    }
}
