//! An anonymous temporary file for data that is read once. It disappears when closed.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::thread;
use std::time::Instant;

/// A write fails if the file system's free space is less than this many bytes plus twice the size of the scratch file.
const FREE_BYTES_MIN: u64 = 2 << 30;

/// Bytes written between two checks of the free space.
const LOOK_EVERY: u64 = 64 << 20;

/// Bytes written between two syncs.
const SYNC_EVERY: u64 = 8 << 20;

/// A first-in, first-out byte buffer on disk.
#[derive(Debug)]
pub struct Scratch {
    file: File,
    written: u64,
    read: u64,
}

impl Scratch {
    /// Creates an empty file on the file system of `folder`. Fails if that file system does not support O_TMPFILE.
    pub fn new(folder: &Path) -> io::Result<Self> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).mode(0o600).custom_flags(libc::O_TMPFILE);
        Ok(Self { file: options.open(folder)?, written: 0, read: 0 })
    }

    /// Appends all of `bytes`, or nothing if an error occurs. Low free space on the file system counts as an error.
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let end = self.written + bytes.len() as u64;
        let is_look_due = self.written == 0 || self.written / LOOK_EVERY != end / LOOK_EVERY;
        if is_look_due && free_bytes(&self.file)? < FREE_BYTES_MIN + 2 * end {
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

/// Bytes that an ordinary user may still write to this file's file system.
fn free_bytes(file: &File) -> io::Result<u64> {
    // SAFETY: all zeros is a valid value for a `statvfs` struct. `fstatvfs` writes only within that struct, and the
    // descriptor is open.
    let room = unsafe {
        let mut room: libc::statvfs = std::mem::zeroed();
        if libc::fstatvfs(file.as_raw_fd(), &raw mut room) != 0 {
            return Err(io::Error::last_os_error());
        }
        room
    };
    Ok(room.f_bavail.saturating_mul(room.f_frsize))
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
