//! Stores a tree of znodes in a directory, without a server. This file connects [`DurableTree`] to a real disk and
//! clock.

use std::fmt;
use std::path::{Path, PathBuf};

use zoo_core::storage::startup::Refusal;
use zoo_core::storage::{DurableTree, DurableTreeOptions, OperationError, later, salvage};
use zoo_core::wire::stat::Stat;

use super::RECORD_LEN_MAX;
use super::error::{Error, ErrorKind, StartError};
use crate::datadir;
use crate::os::fs::disk::{self, DataDisk};
use crate::os::fs::read_only::ReadOnlyFolder;
use crate::os::{clock, process};

/// A durable tree of znodes without a server or a network. Every change is durable when its call returns.
///
/// ```
/// # use zoo_runtime as zoo_server;
/// use zoo_server::Storage;
///
/// # let directory = tempfile::tempdir()?;
/// # let path = directory.path();
/// let mut storage = Storage::open(path)?;
/// storage.create("/test", b"one", 1)?;
/// assert_eq!(storage.get("/test")?.0, b"one");
/// storage.set("/test", b"two", 2)?;
/// assert!(storage.set("/test", b"stale", 2).is_err(), "version 2 is taken");
///
/// drop(storage);
/// let mut storage = Storage::open(path)?;
/// let (data, stat) = storage.get("/test")?;
/// assert_eq!((data, stat.version), (b"two".to_vec(), 2));
///
/// storage.delete("/test")?;
/// assert!(storage.get("/test").is_err());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// To run this example, add the `[dependencies]` line from the [crate page](crate) to your `Cargo.toml`.
///
/// The crate page explains [versions](crate#versions) and [calls from async code](crate#calls-from-async-code).
///
/// A `Storage` writes its directory in the same format as the server. After you close the `Storage`, a standalone
/// server can therefore use that directory. It refuses the directory of an ensemble member, because the other members
/// would not learn of the changes.
pub struct Storage {
    tree: DurableTree,
    directory: PathBuf,
}

impl Storage {
    /// Opens and locks `directory`, and recovers its data. Creates the directory if it is missing. An empty storage takes
    /// at most 9 MiB of disk space.
    ///
    /// # Errors
    /// [`ErrorKind::Start`] if the directory is unusable, is in use, or belongs to an ensemble member.
    /// [`ErrorKind::Storage`] if acknowledged data is missing or corrupted, or a later release has written it.
    pub fn open(directory: impl AsRef<Path>) -> Result<Self, Error> {
        let directory = directory.as_ref();
        let failed = |kind: ErrorKind| Error::new("open the storage in", directory.display(), kind);
        later::refuse(&mut ReadOnlyFolder::uncached(directory)).map_err(|error| failed(ErrorKind::Storage(error)))?;
        let unusable = |error: datadir::Error| failed(StartError::new(error.into()).into());
        let mut data_disk =
            DataDisk::open(directory, &disk::Options::default()).map_err(|error| unusable(error.into()))?;
        let epochs = salvage::saved_epochs(&mut data_disk).map_err(|error| failed(ErrorKind::Storage(error)))?;
        if epochs.is_some_and(|epochs| epochs.belongs_to_ensemble()) {
            return Err(unusable(Refusal::MemberData.into()));
        }
        let mut options = DurableTreeOptions::new(process::random());
        options.tree.hash_seed = process::random();
        options.core.record_len_max = RECORD_LEN_MAX;
        // Use the shortest possible log segments. The log core raises 0 to the minimum length, which depends on
        // `record_len_max`.
        options.core.segment_len = 0;
        let tree = DurableTree::over(Box::new(data_disk), options, Box::new(clock::wall));
        Ok(Self { tree: tree.map_err(|error| failed(error.into()))?, directory: directory.to_owned() })
    }

    /// Creates a znode whose version is `new_version`.
    ///
    /// # Errors
    /// [`ErrorKind::NodeExists`], [`ErrorKind::NoParent`], or one of the errors that all writes can return (see
    /// [`Storage::set`]).
    pub fn create(&mut self, path: &str, data: impl AsRef<[u8]>, new_version: i32) -> Result<Stat, Error> {
        let created = self.write(|tree| tree.create(path, data.as_ref(), new_version));
        created.map_err(|kind| Error::new("create", path, kind.of_create()))
    }

    /// Returns a znode's data and stat.
    ///
    /// # Errors
    /// [`ErrorKind::NoNode`] if the znode does not exist. [`ErrorKind::Storage`] if an earlier write failed on the
    /// disk.
    pub fn get(&self, path: &str) -> Result<(Vec<u8>, Stat), Error> {
        let (data, stat) = self.tree.get(path).map_err(|error| Error::new("get", path, error))?;
        Ok((data.to_vec(), stat))
    }

    /// Returns the names of a znode's children, sorted.
    ///
    /// # Errors
    /// The same errors as [`Storage::get`].
    pub fn children(&self, path: &str) -> Result<Vec<String>, Error> {
        let names = self.tree.children(path).map_err(|error| Error::new("list", path, error))?;
        Ok(names.into_iter().map(str::to_owned).collect())
    }

    /// Replaces a znode's data. `new_version` must be the znode's current version plus one.
    ///
    /// # Errors
    /// [`ErrorKind::BadVersion`] or [`ErrorKind::NoNode`]. Any write can also fail with [`ErrorKind::InvalidArgument`],
    /// [`ErrorKind::DiskFull`] or [`ErrorKind::Storage`]. After `ErrorKind::Storage`, you must reopen the storage.
    pub fn set(&mut self, path: &str, data: impl AsRef<[u8]>, new_version: i32) -> Result<Stat, Error> {
        self.write(|tree| tree.set(path, data.as_ref(), new_version)).map_err(|kind| Error::new("set", path, kind))
    }

    /// Deletes a znode, whatever its version.
    ///
    /// # Errors
    /// [`ErrorKind::NoNode`], [`ErrorKind::NotEmpty`], or one of the errors that all writes can return (see
    /// [`Storage::set`]).
    pub fn delete(&mut self, path: &str) -> Result<(), Error> {
        self.write(|tree| tree.delete(path)).map_err(|kind| Error::new("delete", path, kind))
    }

    /// Closes the storage cleanly, so that recovery treats any later damage to the last write as corruption and not as
    /// a torn write. Dropping the storage without this call also keeps all data.
    ///
    /// # Errors
    /// Returns [`ErrorKind::Storage`] if a disk operation fails.
    pub fn close(self) -> Result<(), Error> {
        self.tree.close().map_err(|error| Error::new("close the storage in", self.directory.display(), error))
    }

    /// Runs `change`, and then waits until no disk operation is in flight. The wait is needed because the kernel
    /// cancels a thread's unfinished operations when the thread exits. The calling thread may exit while another thread
    /// continues to use the storage.
    fn write<T>(&mut self, change: impl FnOnce(&mut DurableTree) -> Result<T, OperationError>) -> Result<T, ErrorKind> {
        let changed = change(&mut self.tree);
        self.tree.finish_io()?;
        Ok(changed?)
    }
}

impl fmt::Debug for Storage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Storage").field("directory", &self.directory).finish_non_exhaustive()
    }
}
