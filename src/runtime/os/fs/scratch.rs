//! An anonymous temporary file for data that is read once. It disappears when closed.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::thread;
use std::time::Instant;

use crate::os::process::disk_space_of;

/// A write fails if the file system's free space is less than this many bytes plus twice the size of the scratch file.
/// That leaves room for the log's next segment, and for the server's own next snapshot.
const FREE_BYTES_MIN: u64 = 80 << 20;

/// Bytes written between two syncs, and between two checks of the free space.
const SYNC_EVERY: u64 = 8 << 20;

/// A first-in, first-out byte buffer on disk.
#[derive(Debug)]
pub struct Scratch {
    file: File,
    written: u64,
    read: u64,
}

impl Scratch {
    /// Creates an empty file on the file system of `folder`.
    pub fn new(folder: &Path) -> io::Result<Self> {
        Ok(Self { file: tempfile::tempfile_in(folder)?, written: 0, read: 0 })
    }

    /// Appends all of `bytes`, or nothing if an error occurs. Low free space on the file system counts as an error.
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let end = self.written + bytes.len() as u64;
        let is_check_due = self.written == 0 || self.written / SYNC_EVERY != end / SYNC_EVERY;
        if is_check_due && disk_space_of(&self.file)?.0 < FREE_BYTES_MIN + 2 * end {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.file.write_all_at(bytes, self.written)?;
        if self.written / SYNC_EVERY != end / SYNC_EVERY {
            // Sync in small steps, because one large writeback would stall the transaction log. Then sleep as long as
            // the sync took, which leaves at least half of the device's time to the log.
            let begun = Instant::now();
            self.file.sync_data()?;
            thread::sleep(begun.elapsed());
        }
        self.written = end;
        Ok(())
    }

    /// Reads up to `len` bytes. The result is empty if all bytes have been read.
    pub fn read(&mut self, len: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; (self.written - self.read).min(len as u64) as usize];
        self.file.read_exact_at(&mut bytes, self.read)?;
        self.read += bytes.len() as u64;
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn written_data_is_read_once_in_order() {
        let folder = tempfile::tempdir().expect("a folder");
        let mut scratch = Scratch::new(folder.path()).expect("opened");
        scratch.write(b"one ").expect("written");
        assert_eq!(scratch.read(3).expect("read"), b"one");
        scratch.write(b"two").expect("written");
        assert_eq!(scratch.read(100).expect("read"), b" two");
        assert!(scratch.read(100).expect("read").is_empty());
        assert_eq!(folder.path().read_dir().expect("a folder").count(), 0, "the file is unlinked");
    }
}
