//! An anonymous temporary file for data that is read once. It disappears when closed.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Instant;

/// Bytes written between two syncs.
const SYNC_EVERY: u64 = 8 << 20;

/// A folder for scratch files, and the space that the server's own files leave there. Clones share that number.
#[derive(Clone, Debug, Default)]
pub struct Place {
    folder: PathBuf,
    spare: Arc<AtomicU64>,
}

impl Place {
    /// A place with no spare space so far.
    pub fn new(folder: &Path) -> Self {
        Self { folder: folder.to_owned(), spare: Arc::default() }
    }

    /// The folder.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Records how many bytes are spare now. No file grows beyond that, so it takes at most what it leaves.
    pub fn set_spare(&self, bytes: u64) {
        self.spare.store(bytes, Ordering::Relaxed);
    }
}

/// A first-in, first-out byte buffer on disk.
#[derive(Debug)]
pub struct Scratch {
    file: File,
    spare: Arc<AtomicU64>,
    written: u64,
    read: u64,
}

impl Scratch {
    /// Creates an empty file.
    pub fn new(place: &Place) -> io::Result<Self> {
        Ok(Self { file: tempfile::tempfile_in(&place.folder)?, spare: place.spare.clone(), written: 0, read: 0 })
    }

    /// Appends all of `bytes`, or nothing if an error occurs. Too little spare space counts as an error.
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let end = self.written + bytes.len() as u64;
        if end > self.spare.load(Ordering::Relaxed) {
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
        let place = Place::new(folder.path());
        place.set_spare(7);
        let mut scratch = Scratch::new(&place).expect("opened");
        scratch.write(b"one ").expect("written");
        assert_eq!(scratch.read(3).expect("read"), b"one");
        scratch.write(b"two").expect("written");
        assert_eq!(scratch.write(b"!").expect_err("no room").kind(), io::ErrorKind::StorageFull);
        assert_eq!(scratch.read(100).expect("read"), b" two");
        assert!(scratch.read(100).expect("read").is_empty());
        assert_eq!(folder.path().read_dir().expect("a folder").count(), 0, "the file is unlinked");
    }
}
