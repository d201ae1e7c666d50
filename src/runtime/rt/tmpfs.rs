//! Keeps a data folder on tmpfs within the memory limit.
//!
//! The files on tmpfs count as memory of the process's control group. The file system itself often allows far more, so
//! the kernel would kill the server before the disk seems full. [`Tmpfs`] therefore reports a full disk while memory
//! is low. The log then creates shorter segments, and finally refuses writes, as on any small disk.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use zoo_core::storage::disk::{
    Completion, Disk, DiskError, FileEntry, FileId, FileStat, NameOperation, Operation, Took,
};
use zoo_core::storage::is_beside_snapshots;

use super::memory::{Memory, is_in_memory};

/// Files leave the memory limit divided by this number free, but at most `KEPT_BYTES_MAX`. This is half of the
/// replica's reserve, so deletes and sessions can still be logged when the replica refuses new data.
const KEPT_PART: u64 = 8;
const KEPT_BYTES_MAX: u64 = 512 << 20;

/// A new file of at most this size is always created. Such files hold the epochs and the log's marker.
const SMALL_FILE_LEN_MAX: u64 = 64 << 10;

/// A disk whose files are in memory, in one or both of its folders.
pub struct Tmpfs {
    disk: Box<dyn Disk>,
    memory: Memory,
    has_log: bool,
    has_snapshots: bool,
    /// The names of the open files that are in memory.
    open: BTreeMap<FileId, String>,
    refused: Vec<Completion>,
}

impl Tmpfs {
    /// Wraps `disk`. Returns it unchanged if neither of its folders is in memory.
    pub fn guard(disk: Box<dyn Disk>, log_folder: &Path, snapshot_folder: &Path) -> Box<dyn Disk> {
        let (has_log, has_snapshots) = (is_in_memory(log_folder), is_in_memory(snapshot_folder));
        if !has_log && !has_snapshots {
            return disk;
        }
        let memory = Memory::find().with_folders([log_folder, snapshot_folder]);
        Box::new(Self { disk, memory, has_log, has_snapshots, open: BTreeMap::new(), refused: Vec::new() })
    }

    /// How many more bytes the files may take.
    fn spare_bytes(&self) -> u64 {
        let usage = self.memory.resident_usage();
        usage.left().saturating_sub((usage.limit / KEPT_PART).min(KEPT_BYTES_MAX))
    }

    fn contains(&self, name: &str) -> bool {
        if is_beside_snapshots(name) { self.has_snapshots } else { self.has_log }
    }

    fn opened(&mut self, file: FileId, name: &str) -> FileId {
        if self.contains(name) {
            self.open.insert(file, name.to_owned());
        }
        file
    }
}

// A default method would silently replace that of the wrapped disk.
#[deny(clippy::missing_trait_methods)]
impl Disk for Tmpfs {
    fn create(&mut self, name: &str, len: u64) -> Result<FileId, DiskError> {
        if self.contains(name) && len > SMALL_FILE_LEN_MAX && len > self.spare_bytes() {
            return Err(DiskError::Full { file: name.to_owned() });
        }
        self.disk.create(name, len).map(|file| self.opened(file, name))
    }

    fn open(&mut self, name: &str) -> Result<FileId, DiskError> {
        self.disk.open(name).map(|file| self.opened(file, name))
    }

    fn close(&mut self, file: FileId) {
        self.open.remove(&file);
        self.disk.close(file);
    }

    fn free_bytes(&mut self) -> u64 {
        self.disk.free_bytes().min(if self.has_log { self.spare_bytes() } else { u64::MAX })
    }

    fn submit(&mut self, file: FileId, operation: Operation, token: u64) -> Result<(), DiskError> {
        let (Operation::Write { offset, block, .. }, Some(name)) = (&operation, self.open.get(&file)) else {
            return self.disk.submit(file, operation, token);
        };
        let growth = (offset + block.len() as u64).saturating_sub(self.disk.len(file)?);
        match operation {
            Operation::Write { block, .. } if growth > 0 && growth > self.spare_bytes() => {
                let result = Err(DiskError::Full { file: name.clone() });
                self.refused.push(Completion { token, block: Some(block), result, took: Took::default() });
                Ok(())
            }
            operation => self.disk.submit(file, operation, token),
        }
    }

    fn wait(&mut self, block: bool, done: &mut Vec<Completion>) -> Result<(), DiskError> {
        let block = block && self.refused.is_empty();
        done.append(&mut self.refused);
        self.disk.wait(block, done)
    }

    fn pause(&mut self, limit: Duration) {
        if self.refused.is_empty() {
            self.disk.pause(limit);
        }
    }

    fn list(&mut self) -> Result<Vec<FileEntry>, DiskError> {
        self.disk.list()
    }

    fn len(&mut self, file: FileId) -> Result<u64, DiskError> {
        self.disk.len(file)
    }

    fn truncate(&mut self, file: FileId, len: u64) -> Result<(), DiskError> {
        self.disk.truncate(file, len)
    }

    fn read(&mut self, file: FileId, offset: u64, buffer: &mut [u8]) -> Result<usize, DiskError> {
        self.disk.read(file, offset, buffer)
    }

    fn rename(&mut self, source: &str, target: &str) -> Result<(), DiskError> {
        self.disk.rename(source, target)
    }

    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        self.disk.remove(name)
    }

    fn sync_directory(&mut self) -> Result<(), DiskError> {
        self.disk.sync_directory()
    }

    fn submit_names(&mut self, operation: NameOperation, token: u64) -> Result<(), DiskError> {
        self.disk.submit_names(operation, token)
    }

    fn stat(&mut self, name: &str) -> Option<FileStat> {
        self.disk.stat(name)
    }

    fn stat_open(&mut self, file: FileId) -> Result<FileStat, DiskError> {
        self.disk.stat_open(file)
    }

    fn is_shared(&mut self, file: FileId) -> bool {
        self.disk.is_shared(file)
    }

    fn has_directory_changed(&mut self) -> bool {
        self.disk.has_directory_changed()
    }

    fn lost_directory(&mut self) -> Option<String> {
        self.disk.lost_directory()
    }

    fn reclaim_directory(&mut self) -> Result<(), DiskError> {
        self.disk.reclaim_directory()
    }
}
