//! The only I/O interface of `storage`. It presents a data directory as a flat set of files made of 4 KiB blocks. That
//! directory may map to two real directories, one for the log and one for snapshots (see
//! [`super::is_beside_snapshots`]).
//!
//! `os` implements the interface with io_uring and O_DIRECT. Tests use a simulated disk that loses, tears and corrupts
//! data.
//!
//! Reads and directory operations are rare, so most of them are blocking calls. Writes and slow operations are
//! asynchronous: [`Disk::submit`] or [`Disk::submit_names`] starts them, and [`Disk::wait`] returns their results. Log
//! appends, snapshot writes and the preparation of new segments can therefore overlap.
//!
//! An implementation guarantees only the following:
//! - Data is durable after the [`Completion`] of a sync, or of a write with `durable: true`.
//! - If a write is not synced, any subset of its 512-byte sectors may survive a power failure.
//! - `rename` and `remove` are durable only after [`Disk::sync_directory`].
//! - Concurrent writes may take effect in any order.

use std::fmt;
use std::time::Duration;

use thiserror::Error;

/// The block size in bytes. O_DIRECT requires that the offset and the length of every write are multiples of this size.
/// The buffer's address must be a multiple too.
pub const BLOCK_LEN: usize = 4096;

/// A handle to an open file. Handles are not reused after `close`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct FileId(pub u32);

/// The failure of a disk operation.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum DiskError {
    /// Out of space (ENOSPC, EDQUOT). This is the only write failure after which storage may continue.
    #[error("{file}: no space left on the device")]
    Full {
        /// File name within the data directory.
        file: String,
    },
    /// The file does not exist.
    #[error("{file}: no such file")]
    NotFound {
        /// File name within the data directory.
        file: String,
    },
    /// Any other failure. After a failed write or sync, the state of all data in flight is unknown.
    #[error("{operation} of {file} at offset {offset} failed: {message}")]
    Failed {
        /// The name of the operation that failed, such as "write", "sync", "read" or "rename".
        operation: &'static str,
        /// File name within the data directory.
        file: String,
        /// The byte offset in the file, or 0 if the operation has no offset.
        offset: u64,
        /// The operating system's error message.
        message: String,
    },
}

/// A file of the data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileEntry {
    /// Name within the directory, no path.
    pub name: String,
    /// Length in bytes.
    pub len: u64,
}

/// Shows whether a name still leads to the same file, and whether that file was written to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FileStat {
    /// The numbers of the device and the inode. No other file gets them while this one is open.
    pub identity: (u64, u64),
    /// The time of the last write, in nanoseconds since 1970.
    pub modified: i64,
    /// Tells the file from a copy of it, also after a reboot.
    pub birth: Birth,
    /// Whether it has a second name, as in a backup that was made with hard links.
    pub is_linked: bool,
}

/// When [`Disk::date_after`] acts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dating {
    /// Only once the clock has reached that second.
    InTime,
    /// Now, even if that second is still to come.
    AtOnce,
}

/// What a copy of a file cannot keep. A field is zero if it is unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Birth {
    /// The number of the inode. A file system may give it to a later file.
    pub inode: u64,
    /// When the inode was created, in nanoseconds since 1970.
    pub time: u64,
}

impl Birth {
    /// Whether the two certainly belong to different files.
    pub fn contradicts(self, other: Self) -> bool {
        let differs = |one, other| one != 0 && other != 0 && one != other;
        differs(self.inode, other.inode) || differs(self.time, other.time)
    }
}

/// An asynchronous file operation.
#[derive(Debug)]
pub enum Operation {
    /// Write `block` at `offset`. If `durable` is set, the write completes only when the data would survive a power
    /// failure.
    Write {
        /// Byte offset, a multiple of [`BLOCK_LEN`].
        offset: u64,
        /// The bytes to write. The whole buffer is written, and returned with the completion.
        block: BlockBuf,
        /// Whether to write and sync in one operation. The implementation either links an fdatasync to the write, or
        /// writes with the DSYNC flag.
        durable: bool,
    },
    /// Make everything written to the file so far durable.
    Sync,
    /// Deallocate the last blocks of a file that is no longer read. Best effort: the file system may not support it.
    Free {
        /// Byte offset, a multiple of [`BLOCK_LEN`].
        offset: u64,
        /// The number of bytes to free. The range ends where the file's allocated blocks end.
        len: u64,
    },
    /// Read the file into `block`, starting at `offset`. Bytes past the end of the file read as zeros.
    Read {
        /// Byte offset, a multiple of [`BLOCK_LEN`].
        offset: u64,
        /// The buffer to read into. The read fills all of it, and the completion returns it to the caller.
        block: BlockBuf,
    },
}

/// An asynchronous directory operation. Removing a large file can take tens of milliseconds.
#[derive(Debug, PartialEq, Eq)]
pub enum NameOperation {
    /// Removes the file with this name, like [`Disk::remove`].
    Remove(String),
    /// Like [`Disk::sync_directory`]. It covers the directory changes that completed before this operation was
    /// submitted.
    Sync,
}

/// A finished [`Operation`] or [`NameOperation`].
#[derive(Debug)]
pub struct Completion {
    /// The token that the caller passed to [`Disk::submit`] or [`Disk::submit_names`].
    pub token: u64,
    /// The buffer of a read or a write. After a read it holds the data, and after a write the caller can reuse it.
    pub block: Option<BlockBuf>,
    /// The outcome. A short write is an error.
    pub result: Result<(), DiskError>,
    /// How long the operation took.
    pub took: Took,
}

/// Durations of the phases of a write, as far as the disk can separate them. For monitoring only.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Took {
    /// The time from submission until the data is written. `None` if the write cannot be timed separately from the
    /// sync.
    pub write: Option<Duration>,
    /// The time from the end of the write until the data is durable. If the write and the sync cannot be timed
    /// separately, this is their total time. `None` if nothing was synced.
    pub sync: Option<Duration>,
}

/// One data directory, owned by one thread. See the module documentation for the guarantees.
pub trait Disk: Send {
    /// All regular files of the directory, in no particular order.
    fn list(&mut self) -> Result<Vec<FileEntry>, DiskError>;
    /// Creates a file of `len` preallocated bytes (fallocate) that read as zeros. Fails if the file exists. Leaves no
    /// file if the disk is full.
    fn create(&mut self, name: &str, len: u64) -> Result<FileId, DiskError>;
    /// Opens an existing file for reading and writing.
    fn open(&mut self, name: &str) -> Result<FileId, DiskError>;
    /// The number of bytes that are free for log files, or `u64::MAX` if unknown. This is an estimate, because other
    /// processes may write too.
    fn free_bytes(&mut self) -> u64 {
        u64::MAX
    }
    /// Like [`Self::free_bytes`], for snapshots. `None` if they are on the volume of the log.
    fn free_bytes_for_snapshots(&mut self) -> Option<u64> {
        None
    }
    /// Whether the log's files are in memory, as on tmpfs. To preallocate a file then takes that memory, and time for each page.
    fn is_in_memory(&self) -> bool {
        false
    }
    /// Length in bytes.
    fn len(&mut self, file: FileId) -> Result<u64, DiskError>;
    /// Describes the file that has this name now, or returns `None` if the name leads to no file.
    fn stat(&mut self, name: &str) -> Option<FileStat> {
        self.list().ok()?.iter().any(|entry| entry.name == name).then(FileStat::default)
    }
    /// Describes an open file, which may have lost its name.
    ///
    /// The defaults of this method, of `stat` and of the next five suit a disk that no other program changes.
    fn stat_open(&mut self, file: FileId) -> Result<FileStat, DiskError> {
        let _ = file;
        Ok(FileStat::default())
    }
    /// Whether an open file may be in use elsewhere: a program copies it, or a backup has a hard link to it.
    fn is_shared(&mut self, file: FileId) -> bool {
        let _ = file;
        false
    }
    /// Gives a file a modification time in a later whole second than `time`, as far as that is permitted. Returns `false`
    /// if it is too early for that.
    fn date_after(&mut self, name: &str, time: i64, dating: Dating) -> bool {
        let _ = (name, time, dating);
        true
    }
    /// Whether any name may have changed since the last call. It is called for every log write, so it must be cheap.
    fn has_directory_changed(&mut self) -> bool {
        false
    }
    /// The path of the directory or of its lock file, if another program has deleted or replaced it.
    fn lost_directory(&mut self) -> Option<String> {
        None
    }
    /// Creates and locks the directory again if it is lost. No I/O may be in flight.
    fn reclaim_directory(&mut self) -> Result<(), DiskError> {
        Ok(())
    }
    /// Durably truncates the file to `len` bytes.
    fn truncate(&mut self, file: FileId, len: u64) -> Result<(), DiskError>;
    /// Closes the file. No I/O may be in flight on it.
    fn close(&mut self, file: FileId);
    /// Reads from `offset` (any alignment) until `buffer` is full or the file ends. Returns the number of bytes read.
    fn read(&mut self, file: FileId, offset: u64, buffer: &mut [u8]) -> Result<usize, DiskError>;
    /// Renames a file within the directory, replacing any existing target.
    fn rename(&mut self, source: &str, target: &str) -> Result<(), DiskError>;
    /// Removes a file. Open handles stay usable until they are closed.
    fn remove(&mut self, name: &str) -> Result<(), DiskError>;
    /// Makes file creations, renames and removals durable.
    fn sync_directory(&mut self) -> Result<(), DiskError>;
    /// Starts an operation. [`Disk::wait`] returns its [`Completion`]. At most [`UNDER_WAY_MAX`] may be in flight.
    fn submit(&mut self, file: FileId, operation: Operation, token: u64) -> Result<(), DiskError>;
    /// Like `submit`, but starts a directory operation. Directory operations also count toward the limit
    /// `UNDER_WAY_MAX`.
    fn submit_names(&mut self, operation: NameOperation, token: u64) -> Result<(), DiskError>;
    /// Collects completed operations into `done`. If `block` is true, the call first waits until an operation
    /// completes. Another thread can end this wait early, to give the calling thread new work.
    ///
    /// Not every disk supports such wake-ups. A disk without them returns at once if no operation is in flight, because
    /// nothing could end the wait.
    fn wait(&mut self, block: bool, done: &mut Vec<Completion>) -> Result<(), DiskError>;
    /// Sleeps for at most `limit`, so that background work does not monopolize the device or the CPU. The sleep ends
    /// early if an operation completes or another thread wakes this one.
    ///
    /// The sleep does not consume the completion or the wake-up, so the next [`Disk::wait`] still sees it. The default
    /// implementation, for disks without a clock, returns at once.
    fn pause(&mut self, limit: Duration) {
        let _ = limit;
    }
}

/// Maximum number of operations in flight. Exceeding it is a bug in the caller.
pub const UNDER_WAY_MAX: usize = 32;

/// A zeroed heap buffer whose address and length are multiples of [`BLOCK_LEN`], as O_DIRECT requires.
///
/// The buffer starts zeroed so that no old heap content ever reaches the disk.
pub struct BlockBuf {
    blocks: Vec<Block>,
}

/// One aligned block. Buffers are allocated as arrays of this type, so they are aligned too.
#[derive(Clone, Copy, bytemuck::Zeroable, bytemuck::Pod)]
#[repr(C, align(4096))]
struct Block([u8; BLOCK_LEN]);

const _: () = assert!(size_of::<Block>() == BLOCK_LEN && align_of::<Block>() == BLOCK_LEN);

impl BlockBuf {
    /// A zeroed buffer of `len` bytes.
    ///
    /// # Panics
    /// If `len` is not a multiple of [`BLOCK_LEN`].
    pub fn zeroed(len: usize) -> Self {
        assert!(len.is_multiple_of(BLOCK_LEN), "a block buffer of {len} bytes");
        Self { blocks: vec![Block([0; BLOCK_LEN]); len / BLOCK_LEN] }
    }

    /// A buffer of `len` bytes that has `content` from the offset `at` in its first block, and zeros around it. Only the
    /// first and the last blocks are written twice.
    ///
    /// # Panics
    /// If `len` is not a multiple of [`BLOCK_LEN`], or too short.
    pub fn holding(content: &[u8], at: usize, len: usize) -> Self {
        assert!(at <= BLOCK_LEN && at + content.len() <= len, "{} bytes at {at} in {len}", content.len());
        let (head, rest) = content.split_at(content.len().min(BLOCK_LEN - at));
        let (whole, tail) = rest.as_chunks::<BLOCK_LEN>();
        let mut this = Self::with_capacity(len);
        this.resize(BLOCK_LEN);
        this.bytes_mut()[at..][..head.len()].copy_from_slice(head);
        this.blocks.extend(whole.iter().copied().map(Block));
        let end = this.len();
        this.resize(len);
        this.bytes_mut()[end..][..tail.len()].copy_from_slice(tail);
        this
    }

    /// An empty buffer that can grow to `bytes` without a copy.
    pub fn with_capacity(bytes: usize) -> Self {
        Self { blocks: Vec::with_capacity(bytes.div_ceil(BLOCK_LEN)) }
    }

    /// The contents.
    pub fn bytes(&self) -> &[u8] {
        bytemuck::cast_slice(&self.blocks)
    }

    /// The contents, for writing.
    pub fn bytes_mut(&mut self) -> &mut [u8] {
        bytemuck::cast_slice_mut(&mut self.blocks)
    }

    /// Length in bytes.
    pub fn len(&self) -> usize {
        self.blocks.len() * BLOCK_LEN
    }

    /// Whether it holds no block.
    pub fn is_empty(&self) -> bool {
        self.blocks.is_empty()
    }

    /// Sets the length and keeps the contents. New blocks are zeroed.
    ///
    /// # Panics
    /// If `len` is not a multiple of [`BLOCK_LEN`].
    pub fn resize(&mut self, len: usize) {
        assert!(len.is_multiple_of(BLOCK_LEN), "a block buffer of {len} bytes");
        self.blocks.resize(len / BLOCK_LEN, Block([0; BLOCK_LEN]));
    }

    /// Number of bytes the buffer can hold without reallocating.
    pub fn capacity(&self) -> usize {
        self.blocks.capacity() * BLOCK_LEN
    }
}

impl fmt::Debug for BlockBuf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BlockBuf({} bytes)", self.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_holds_its_content_between_zeros() {
        for (at, len) in
            [0, 512, BLOCK_LEN].into_iter().flat_map(|at| [0, 1, 3584, 3585, 4096, 12_000].map(|len| (at, len)))
        {
            let content = Vec::from_iter((0..len).map(|index| (index % 250 + 1) as u8));
            let mut expected = [&vec![0; at][..], &content].concat();
            expected.resize(5 * BLOCK_LEN, 0);
            assert!(BlockBuf::holding(&content, at, 5 * BLOCK_LEN).bytes() == expected, "{len} bytes at {at}");
        }
    }

    #[test]
    fn buffers_are_zeroed_and_aligned() {
        let mut buffer = BlockBuf::zeroed(3 * BLOCK_LEN);
        assert_eq!(buffer.bytes().as_ptr().align_offset(BLOCK_LEN), 0);
        assert!(buffer.bytes().iter().all(|&byte| byte == 0));
        buffer.bytes_mut().fill(7);
        buffer.resize(BLOCK_LEN);
        buffer.resize(2 * BLOCK_LEN);
        assert!(buffer.bytes()[BLOCK_LEN..].iter().all(|&byte| byte == 0), "a grown buffer shows no old bytes");
    }
}
