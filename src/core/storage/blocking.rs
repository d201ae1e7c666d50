//! Disk operations that return only when they are complete. Recovery and rare commands use them. Log appends never do.

use super::disk::{Disk, DiskError, FileId, Operation};
use super::error::StorageError;

/// The token that identifies every disk operation of this module. Its value does not matter, because no other operation
/// is in flight.
const TOKEN: u64 = 2;

/// Reads `len` bytes of a file, starting at `offset`. Returns fewer bytes if the file ends earlier.
pub(crate) fn read_range(disk: &mut dyn Disk, name: &str, offset: u64, len: usize) -> Result<Vec<u8>, StorageError> {
    let file = disk.open(name)?;
    let result = disk.len(file).and_then(|file_len| {
        // Allocate no more than the file holds: `len` may be too large to allocate under `ulimit -v`.
        let mut bytes = vec![0; file_len.saturating_sub(offset).min(len as u64) as usize];
        let read = read_full(disk, file, offset, &mut bytes)?;
        bytes.truncate(read);
        Ok(bytes)
    });
    disk.close(file);
    Ok(result?)
}

/// Reads until the buffer is full or the file ends.
pub(crate) fn read_full(disk: &mut dyn Disk, file: FileId, offset: u64, buffer: &mut [u8]) -> Result<usize, DiskError> {
    let mut done = 0;
    while done < buffer.len() {
        let read = disk.read(file, offset + done as u64, &mut buffer[done..])?;
        if read == 0 {
            break;
        }
        done += read;
    }
    Ok(done)
}

/// Syncs a file and waits for completion. No other I/O may be in flight.
pub(super) fn sync_now(disk: &mut dyn Disk, file: FileId) -> Result<(), DiskError> {
    perform_now(disk, file, Operation::Sync)
}

/// Submits an operation and waits for completion. No other I/O may be in flight.
pub(super) fn perform_now(disk: &mut dyn Disk, file: FileId, operation: Operation) -> Result<(), DiskError> {
    disk.submit(file, operation, TOKEN)?;
    let mut done = Vec::new();
    while done.is_empty() {
        disk.wait(true, &mut done)?;
    }
    done.pop().map_or(Ok(()), |completion| completion.result)
}

pub(super) fn remove_if_present(disk: &mut dyn Disk, name: &str) -> Result<(), DiskError> {
    match disk.remove(name) {
        Ok(()) | Err(DiskError::NotFound { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::log::format::SEGMENT_LEN_MAX;
    use crate::storage::sim_disk::SimDisk;

    #[test]
    fn a_read_allocates_no_more_than_the_file_has() {
        let mut disk = SimDisk::with_files([("file".to_owned(), vec![7; 100])]);
        for (offset, len) in [(0, 100), (60, 40), (200, 0)] {
            let bytes = read_range(&mut disk, "file", offset, SEGMENT_LEN_MAX as usize).expect("the file exists");
            assert_eq!((bytes.capacity(), bytes), (len, vec![7; len]));
        }
    }
}
