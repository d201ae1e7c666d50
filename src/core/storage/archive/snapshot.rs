//! Loads a snapshot from its parts. Recovery's loader reads them as one file, so only one part is in memory at a time.

use super::error::ArchiveError;
use super::format::{Manifest, manifest_name};
use super::store::Store;
use super::timeline::{Timeline, read};
use crate::ids::Zxid;
use crate::storage::disk::{Completion, Disk, DiskError, FileEntry, FileId, NameOperation, Operation};
use crate::storage::recovery::{self, Applied, Progress};
use crate::storage::snapshot::snapshot_name;
use crate::tree::Tree;

/// Reads and checks one part. Returns its frames.
pub(super) fn read_part(
    store: &dyn Store,
    timeline: u32,
    manifest: &Manifest,
    number: u64,
) -> Result<Vec<u8>, ArchiveError> {
    let part = manifest.part(number);
    let name = part.name(timeline);
    part.open(manifest.timeline, &read(store, &name, usize::MAX)?).map_err(|what| ArchiveError::damaged(&name, what))
}

/// The tree and the sessions of a snapshot.
pub(super) fn load(
    store: &dyn Store,
    timeline: &Timeline,
    manifest: &Manifest,
    options: &recovery::Options,
    progress: &mut dyn FnMut(Progress),
) -> Result<Applied, ArchiveError> {
    let (timeline, zxid) = (timeline.number, manifest.stamp.zxid);
    if zxid == Zxid::ZERO && manifest.parts == 0 {
        return Ok(Applied::new(Tree::new(options.tree), Default::default()));
    }
    let mut file = PartsFile { store, timeline, manifest, next: 0, offset: 0, frames: Vec::new(), error: None };
    match recovery::load(&mut file, zxid, options, progress) {
        Ok((tree, sessions)) => Ok(Applied::new(tree, sessions)),
        Err(error) => Err(file.error.unwrap_or_else(|| ArchiveError::damaged(&manifest_name(timeline, zxid), error))),
    }
}

/// A folder with one snapshot file, which can be read once from start to end.
struct PartsFile<'a> {
    store: &'a dyn Store,
    timeline: u32,
    manifest: &'a Manifest,
    /// The number of the next part.
    next: u64,
    /// The offset of `frames` in the file.
    offset: u64,
    frames: Vec<u8>,
    /// Why a read has failed. A `DiskError` cannot carry that.
    error: Option<ArchiveError>,
}

impl PartsFile<'_> {
    fn refuse<T>(&self, operation: &'static str) -> Result<T, DiskError> {
        let (file, message) = (snapshot_name(self.manifest.stamp.zxid), "the file is in an archive".to_owned());
        Err(DiskError::Failed { operation, file, offset: 0, message })
    }
}

impl Disk for PartsFile<'_> {
    fn list(&mut self) -> Result<Vec<FileEntry>, DiskError> {
        Ok(vec![FileEntry { name: snapshot_name(self.manifest.stamp.zxid), len: self.manifest.len }])
    }

    fn open(&mut self, _name: &str) -> Result<FileId, DiskError> {
        Ok(FileId(0))
    }

    fn len(&mut self, _file: FileId) -> Result<u64, DiskError> {
        Ok(self.manifest.len)
    }

    fn read(&mut self, _file: FileId, offset: u64, buffer: &mut [u8]) -> Result<usize, DiskError> {
        while offset >= self.offset + self.frames.len() as u64 {
            if self.next == self.manifest.parts {
                return Ok(0);
            }
            self.offset += std::mem::take(&mut self.frames).len() as u64;
            match read_part(self.store, self.timeline, self.manifest, self.next) {
                Ok(frames) => (self.frames, self.next) = (frames, self.next + 1),
                Err(error) => {
                    self.error = Some(error);
                    return self.refuse("read");
                }
            }
        }
        let start = offset.checked_sub(self.offset).expect("a snapshot is read from start to end");
        let rest = &self.frames[start as usize..];
        let len = rest.len().min(buffer.len());
        buffer[..len].copy_from_slice(&rest[..len]);
        Ok(len)
    }

    fn close(&mut self, _file: FileId) {
        self.frames = Vec::new();
    }

    fn create(&mut self, _name: &str, _len: u64) -> Result<FileId, DiskError> {
        self.refuse("creation")
    }

    fn truncate(&mut self, _file: FileId, _len: u64) -> Result<(), DiskError> {
        self.refuse("truncation")
    }

    fn rename(&mut self, _source: &str, _target: &str) -> Result<(), DiskError> {
        self.refuse("renaming")
    }

    fn remove(&mut self, _name: &str) -> Result<(), DiskError> {
        self.refuse("removal")
    }

    fn sync_directory(&mut self) -> Result<(), DiskError> {
        self.refuse("sync")
    }

    fn submit(&mut self, _file: FileId, _operation: Operation, _token: u64) -> Result<(), DiskError> {
        self.refuse("write")
    }

    fn submit_names(&mut self, _operation: NameOperation, _token: u64) -> Result<(), DiskError> {
        self.refuse("removal")
    }

    fn wait(&mut self, _block: bool, _done: &mut Vec<Completion>) -> Result<(), DiskError> {
        Ok(())
    }
}
