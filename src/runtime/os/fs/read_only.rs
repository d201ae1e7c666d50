//! Read-only access to the data folder of a running server, without locks. A write that is still in progress may look
//! like a torn write.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{OFlags, fcntl_setfl};
use zoo_core::storage::disk::{
    BLOCK_LEN, BlockBuf, Completion, Disk, DiskError, FileEntry, FileId, FileStat, NameOperation, Operation,
};
use zoo_core::storage::is_beside_snapshots;

use super::disk::file_stat;

/// The most bytes that one uncached read asks for. A write of the log may have to wait for that read.
const UNCACHED_READ_LEN: usize = 256 << 10;
/// Two folders with this many open files stay within the usual limit of 1,024 descriptors.
const HELD_FILES_MAX: usize = 400;

/// A folder that can only be read.
pub struct ReadOnlyFolder {
    folder: PathBuf,
    /// The folder of the snapshots and the files beside them, if that is another one.
    snapshots: Option<PathBuf>,
    may_be_missing: bool,
    /// The aligned buffer of a folder that bypasses the page cache.
    uncached: Option<BlockBuf>,
    /// See [`Self::hold`].
    held: Vec<(FileEntry, Option<File>)>,
    open: Vec<Option<(String, File)>>,
}

impl ReadOnlyFolder {
    /// Gives read-only access to `folder`, which holds log segments or snapshots.
    pub fn new(folder: &Path) -> Self {
        Self {
            folder: folder.to_owned(),
            snapshots: None,
            may_be_missing: false,
            uncached: None,
            held: Vec::new(),
            open: Vec::new(),
        }
    }

    /// Like `new`, but a missing folder is treated as empty.
    pub fn optional(folder: &Path) -> Self {
        Self { may_be_missing: true, ..Self::new(folder) }
    }

    /// Like `new`, but reads bypass the page cache if the file system allows it. The server's own writes would have to
    /// evict the cached pages of the current segment.
    pub fn uncached(folder: &Path) -> Self {
        Self { uncached: Some(BlockBuf::zeroed(0)), ..Self::new(folder) }
    }

    /// Takes the snapshots and the files beside them from another `folder`, as a server with a `dataLogDir` does.
    #[must_use]
    pub fn with_snapshots_in(self, folder: &Path) -> Self {
        Self { snapshots: Some(folder.to_owned()), ..self }
    }

    fn folder_of(&self, name: &str) -> &Path {
        self.snapshots.as_ref().filter(|_| is_beside_snapshots(name)).unwrap_or(&self.folder)
    }

    /// Opens the present files, so that they stay readable when the server purges them. From now on, the folder lists only
    /// the files of this call and of earlier ones.
    ///
    /// # Errors
    /// If the folder cannot be listed.
    pub fn hold(&mut self) -> Result<(), DiskError> {
        let mut held = std::mem::take(&mut self.held);
        for entry in self.list()? {
            // A server with more files purges them rarely, or never.
            let file = (held.len() < HELD_FILES_MAX).then(|| self.open_file(&entry.name)).transpose();
            if !matches!(file, Err(DiskError::NotFound { .. })) {
                held.retain(|(earlier, _)| earlier.name != entry.name);
                // A file that cannot be opened is a problem only if it is needed.
                held.push((entry, file.ok().flatten()));
            }
        }
        self.held = held;
        Ok(())
    }

    fn open_file(&self, name: &str) -> Result<File, DiskError> {
        let path = self.folder_of(name).join(name);
        let open_direct = |_| OpenOptions::new().read(true).custom_flags(libc::O_DIRECT).open(&path).ok();
        let file = match self.held.iter().find(|(entry, _)| entry.name == name) {
            Some((_, Some(file))) => file.try_clone(),
            _ => self.uncached.as_ref().and_then(open_direct).map_or_else(|| File::open(&path), Ok),
        };
        file.map_err(|error| failed("open", name, 0, &error))
    }

    fn list_folder(&self, folder: &Path) -> Result<Vec<FileEntry>, DiskError> {
        let of_folder = |error: io::Error| failed("listing", &folder.display().to_string(), 0, &error);
        let mut entries = Vec::new();
        // Do not treat a dangling symbolic link as an empty folder: it may point to a volume that is not mounted.
        let may_be_missing = self.may_be_missing && !folder.is_symlink();
        let found = match fs::read_dir(folder) {
            Err(error) if may_be_missing && error.kind() == io::ErrorKind::NotFound => return Ok(entries),
            found => found.map_err(of_folder)?,
        };
        for entry in found {
            let entry = entry.map_err(of_folder)?;
            match fs::metadata(entry.path()) {
                Ok(metadata) if metadata.is_file() => {
                    entries.push(FileEntry {
                        name: entry.file_name().to_string_lossy().into_owned(),
                        len: metadata.len(),
                    });
                }
                Err(error) if error.kind() != io::ErrorKind::NotFound || entry.path().is_symlink() => {
                    return Err(failed("stat", &entry.file_name().to_string_lossy(), 0, &error));
                }
                // Skip the entry. A running server may have removed the file since the folder was listed.
                Ok(_) | Err(_) => {}
            }
        }
        Ok(entries)
    }

    fn file(&self, file: FileId) -> (&str, &File) {
        let (name, open) = self.open[file.0 as usize].as_ref().expect("a file that is open");
        (name, open)
    }
}

/// Reads into `buffer` through `blocks`, and returns the number of bytes. Zero means the end of the file.
fn read_aligned(file: &File, blocks: &mut BlockBuf, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
    let skip = (offset % BLOCK_LEN as u64) as usize;
    let len = (skip + buffer.len()).next_multiple_of(BLOCK_LEN).min(UNCACHED_READ_LEN);
    blocks.resize(len.max(blocks.len()));
    let mut read_blocks = || file.read_at(&mut blocks.bytes_mut()[..len], offset - skip as u64);
    let read = match read_blocks() {
        // The disk's sectors are larger than a block, or the file system refuses O_DIRECT only when it is used.
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
            fcntl_setfl(file, OFlags::empty())?;
            read_blocks()?
        }
        read => read?,
    };
    let len = read.saturating_sub(skip).min(buffer.len());
    buffer[..len].copy_from_slice(&blocks.bytes()[skip..skip + len]);
    Ok(len)
}

fn failed(operation: &'static str, file: &str, offset: u64, error: &io::Error) -> DiskError {
    if error.kind() == io::ErrorKind::NotFound {
        return DiskError::NotFound { file: file.to_owned() };
    }
    DiskError::Failed { operation, file: file.to_owned(), offset, message: error.to_string() }
}

fn refused(operation: &'static str, file: &str) -> DiskError {
    let message = "the folder was opened for reading only".to_owned();
    DiskError::Failed { operation, file: file.to_owned(), offset: 0, message }
}

impl Disk for ReadOnlyFolder {
    fn list(&mut self) -> Result<Vec<FileEntry>, DiskError> {
        if !self.held.is_empty() {
            return Ok(self.held.iter().map(|(entry, _)| entry.clone()).collect());
        }
        let mut entries = Vec::new();
        for folder in std::iter::once(&self.folder).chain(&self.snapshots) {
            entries.extend(self.list_folder(folder)?.into_iter().filter(|entry| self.folder_of(&entry.name) == folder));
        }
        Ok(entries)
    }

    fn create(&mut self, name: &str, _len: u64) -> Result<FileId, DiskError> {
        Err(refused("creation", name))
    }

    fn open(&mut self, name: &str) -> Result<FileId, DiskError> {
        let file = self.open_file(name)?;
        let id = FileId(u32::try_from(self.open.len()).expect("the file id fits in u32"));
        self.open.push(Some((name.to_owned(), file)));
        Ok(id)
    }

    fn len(&mut self, file: FileId) -> Result<u64, DiskError> {
        let (name, file) = self.file(file);
        file.metadata().map(|metadata| metadata.len()).map_err(|error| failed("stat", name, 0, &error))
    }

    fn stat(&mut self, name: &str) -> Option<FileStat> {
        fs::metadata(self.folder_of(name).join(name)).ok().as_ref().map(file_stat)
    }

    fn truncate(&mut self, file: FileId, _len: u64) -> Result<(), DiskError> {
        Err(refused("truncation", self.file(file).0))
    }

    fn close(&mut self, file: FileId) {
        self.open[file.0 as usize] = None;
    }

    fn read(&mut self, file: FileId, offset: u64, buffer: &mut [u8]) -> Result<usize, DiskError> {
        let (name, file) = self.open[file.0 as usize].as_ref().expect("a file that is open");
        let mut done = 0;
        while done < buffer.len() {
            let (rest, at) = (&mut buffer[done..], offset + done as u64);
            let read = match &mut self.uncached {
                Some(blocks) => read_aligned(file, blocks, rest, at),
                None => file.read_at(rest, at),
            };
            match read {
                Ok(0) => break,
                Ok(read) => done += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(failed("read", name, offset + done as u64, &error)),
            }
        }
        Ok(done)
    }

    fn rename(&mut self, source: &str, _target: &str) -> Result<(), DiskError> {
        Err(refused("renaming", source))
    }

    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        Err(refused("removal", name))
    }

    fn sync_directory(&mut self) -> Result<(), DiskError> {
        Err(refused("sync", "."))
    }

    fn submit(&mut self, file: FileId, _operation: Operation, _token: u64) -> Result<(), DiskError> {
        Err(refused("write", self.file(file).0))
    }

    fn submit_names(&mut self, operation: NameOperation, _token: u64) -> Result<(), DiskError> {
        match operation {
            NameOperation::Remove(name) => Err(refused("remove", &name)),
            NameOperation::Sync => Err(refused("sync", ".")),
        }
    }

    fn wait(&mut self, _block: bool, _done: &mut Vec<Completion>) -> Result<(), DiskError> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uncached_reads_take_any_range() {
        let dir = tempfile::tempdir().expect("a folder");
        let bytes: Vec<u8> = (0..UNCACHED_READ_LEN + 5000).map(|index| (index % 251) as u8).collect();
        fs::write(dir.path().join("a"), &bytes).expect("written");
        let mut disk = ReadOnlyFolder::uncached(dir.path());
        let file = disk.open("a").expect("opened");
        for (offset, len) in [(0, 1), (4095, 2), (1, bytes.len()), (bytes.len(), 9)] {
            let mut buffer = vec![0; len];
            let read = disk.read(file, offset as u64, &mut buffer).expect("read");
            assert_eq!(buffer[..read], bytes[offset..bytes.len().min(offset + len)]);
        }
    }

    #[test]
    fn reads_and_refuses_to_write() {
        let dir = tempfile::tempdir().expect("a folder");
        fs::write(dir.path().join("a"), "hello").expect("written");
        let mut disk = ReadOnlyFolder::new(dir.path());
        let file = disk.open("a").expect("opened");
        assert_eq!(disk.len(file), Ok(5));
        let mut buffer = [0; 8];
        assert_eq!(disk.read(file, 1, &mut buffer), Ok(4));
        assert_eq!(&buffer[..4], b"ello");
        assert!(disk.truncate(file, 0).is_err() && disk.remove("a").is_err() && disk.create("b", 1).is_err());
        disk.close(file);
        assert_eq!(disk.open("b"), Err(DiskError::NotFound { file: "b".to_owned() }));
        assert_eq!(fs::read(dir.path().join("a")).expect("still there"), b"hello");
    }
}
