//! The cheapest possible durable write: the responding thread overwrites 4 KiB of an existing file and syncs it.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::mpsc;

use zoo_core::storage::disk::{BLOCK_LEN, BlockBuf};
use zoo_runtime::rt::limits::spawn_thread;

/// Writes wrap around at this offset.
const LEN: u64 = 16 << 20;

/// A file that is overwritten block by block.
#[derive(Debug)]
pub(crate) struct Log {
    file: File,
    block: BlockBuf,
    offset: u64,
}

impl Log {
    /// Creates the file and writes all its blocks. The caller must remove it.
    pub(crate) fn create(path: &Path) -> io::Result<Self> {
        let file =
            OpenOptions::new().write(true).create(true).truncate(true).custom_flags(libc::O_DIRECT).open(path)?;
        file.write_all_at(BlockBuf::zeroed(LEN as usize).bytes(), 0)?;
        file.sync_all()?;
        Ok(Self { file, block: BlockBuf::zeroed(BLOCK_LEN), offset: 0 })
    }

    /// Writes the next block, which is durable when this returns.
    pub(crate) fn append(&mut self) -> io::Result<()> {
        self.file.write_all_at(self.block.bytes(), self.offset)?;
        self.offset = (self.offset + BLOCK_LEN as u64) % LEN;
        self.file.sync_data()
    }

    /// Moves the writes to a dedicated log thread, as in a server whose log must not block reads. The returned closure
    /// requests one write and waits for it. So each write causes two wake-ups: one of the log thread and one of the
    /// caller. The log thread ends when the closure is dropped.
    pub(crate) fn apart(mut self) -> io::Result<impl FnMut() -> io::Result<()> + Send> {
        let (ask, asked) = mpsc::channel::<()>();
        let (results_in, results) = mpsc::channel();
        spawn_thread("log", None, move || while asked.recv().is_ok() && results_in.send(self.append()).is_ok() {})?;
        let has_ended = |_| io::Error::other("the log's thread has ended");
        Ok(move || {
            ask.send(()).map_err(|_| has_ended(mpsc::RecvError))?;
            results.recv().map_err(has_ended)?
        })
    }
}
