//! Recognizes the files of a later release. Other code would take them for damaged ones, and skip or replace them.
//!
//! Every format keeps the place of its magic, of its version, and of the CRC that covers both. So an intact header with a
//! higher version is no corruption. The contributing guide makes that a rule for new formats.

use super::blocking::read_range;
use super::disk::{BLOCK_LEN, Disk};
use super::epochs;
use super::error::StorageError;
use super::import_header;
use super::log::{format as log, marker};
use super::snapshot::format as snapshot;

/// Reads the headers of a folder's files, and changes nothing. Call it before anything else uses the folder.
///
/// # Errors
/// [`StorageError::Later`] for the first such file. A file that cannot be read is no error here: recovery reports it.
pub fn refuse(disk: &mut dyn Disk) -> Result<(), StorageError> {
    for entry in disk.list().unwrap_or_default() {
        let name = entry.name.as_str();
        let (blocks, is_later): (usize, fn(&[u8; BLOCK_LEN]) -> bool) = match name {
            marker::MARKER_NAME => (2, marker::is_later),
            import_header::NAME => (1, import_header::is_later),
            _ if epochs::COPY_NAMES.contains(&name) => (1, epochs::is_later),
            _ if log::segment_sequence(name).is_some() => (1, log::is_later),
            _ if snapshot::snapshot_zxid(name).or_else(|| snapshot::installed_zxid(name)).is_some() => {
                (1, snapshot::is_later)
            }
            _ => continue,
        };
        let start = read_range(disk, name, 0, blocks * BLOCK_LEN).unwrap_or_default();
        if start.as_chunks().0.iter().any(is_later) {
            return Err(StorageError::Later { file: entry.name });
        }
    }
    Ok(())
}
