//! Keeps two writers out of one data folder, also if one of them has been killed.
//!
//! A write in an io_uring outlives its process. If it reached the disk after the next server had recovered, it would
//! overwrite that server's acknowledged records. So a folder has two locks, and the kernel releases both:
//!
//! | lock | is held until | another process |
//! |---|---|---|
//! | on the lock file | the process ends | is refused |
//! | on the directory | the last operation of the process has ended, because the ring holds it too | waits |
//!
//! The second lock is on the directory, because operators tend to delete the lock file of a dead process.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use zoo_core::storage::startup::has_data;

use super::error::OpenError;
use crate::os::fs::owner;

/// The folder's lock file. It contains the owner's process id.
pub const LOCK_FILE: &str = ".zoo-server.lock";

const RETRY_PAUSE: Duration = Duration::from_millis(5);
/// The kernel needs a moment to free even an idle ring, which deserves no warning.
const FIRST_WARNING: Duration = Duration::from_millis(500);
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// A locked file or directory.
#[derive(Debug)]
struct Flock(File);

impl Flock {
    /// Returns `None` if `file` is locked through another descriptor.
    fn try_new(file: File) -> io::Result<Option<Self>> {
        match file.try_lock() {
            Ok(()) => Ok(Some(Self(file))),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }
}

/// Closing the file is not enough. If another thread is starting a child process, the child shares the lock until it
/// calls exec. An immediate restart would then find the folder in use.
impl Drop for Flock {
    fn drop(&mut self) {
        let _ = self.0.unlock();
    }
}

/// The locks on a data folder. Dropping them unlocks the folder, so no operation may be in flight then.
#[derive(Debug)]
pub struct FolderLock {
    folder: PathBuf,
    directory: Arc<Flock>,
    file: Flock,
}

impl FolderLock {
    /// Creates the folder if it is missing, and locks it. [Waits](Self::wait_for_orphaned_writes) for a killed owner.
    ///
    /// # Errors
    /// If a running process holds the lock, or the lock file cannot be opened.
    pub fn take(folder: &Path) -> Result<Arc<Self>, OpenError> {
        loop {
            Self::wait_for_orphaned_writes(folder);
            if let Some(lock) = Self::try_take(folder, None)? {
                return Ok(lock);
            }
        }
    }

    /// Waits for as long as the disk has writes of a killed process, and logs that. Changes nothing.
    pub fn wait_for_orphaned_writes(folder: &Path) {
        let (start, mut next_warning) = (Instant::now(), FIRST_WARNING);
        while matches!(File::open(folder).and_then(Flock::try_new), Ok(None)) && !Self::is_held(folder) {
            if start.elapsed() >= next_warning {
                next_warning = start.elapsed() + WARNING_INTERVAL;
                tracing::warn!(
                    target: "storage",
                    folder = %folder.display(), waited_ms = start.elapsed().as_millis() as u64,
                    "waiting for the lock of the data folder, because the disk has not finished the writes of an \
                     earlier process; if this lasts, check the disk and the kernel log (dmesg)"
                );
            }
            thread::sleep(RETRY_PAUSE);
        }
    }

    /// Locks the path again after another program has removed or replaced the lock file, and perhaps the directory.
    /// Does not wait.
    pub(super) fn renew(&self, is_same_directory: bool) -> Result<Arc<Self>, OpenError> {
        // A folder that replaces this one may contain a hard link to the same lock file.
        let _ = self.file.0.unlock();
        let directory = is_same_directory.then(|| Arc::clone(&self.directory));
        Self::try_take(&self.folder, directory)?.ok_or_else(|| in_use(&self.folder))
    }

    /// Returns `None` if only the directory is locked by somebody else. The caller may already hold that `directory`.
    fn try_take(folder: &Path, mut directory: Option<Arc<Flock>>) -> Result<Option<Arc<Self>>, OpenError> {
        let failed = |action| move |source| OpenError::Folder { folder: folder.to_owned(), action, source };
        let lock = |file: io::Result<File>| file.and_then(Flock::try_new).map_err(failed("locking it"));
        let lock_directory = |held: Option<Arc<Flock>>| match held {
            Some(_) => Ok(held),
            None => lock(File::open(folder)).map(|locked| locked.map(Arc::new)),
        };
        owner::create_folders(folder).map_err(failed("creating it"))?;
        let path = folder.join(LOCK_FILE);
        // A backup of hard links shares the file, and so would share the lock. Nobody runs here if the directory is free.
        if path.metadata().is_ok_and(|file| file.nlink() > 1) {
            directory = lock_directory(directory)?;
            if directory.is_some() {
                let _ = std::fs::remove_file(&path);
            }
        }
        let file = lock(OpenOptions::new().read(true).write(true).create(true).truncate(false).open(&path))?;
        let mut file = file.ok_or_else(|| in_use(folder))?;
        owner::hand_over(&path);
        let Some(directory) = lock_directory(directory)? else { return Ok(None) };
        // The process id only serves messages and scripts. A full disk must not keep the server from serving reads.
        let _ = file.0.set_len(0).and_then(|()| writeln!(file.0, "{}", std::process::id()));
        owner::hand_over_all(folder);
        owner::hide(folder, |name| has_data(&[name.to_owned()]));
        Ok(Some(Arc::new(Self { folder: folder.to_owned(), directory, file })))
    }

    /// Whether a running process has locked `folder`. Changes nothing.
    pub fn is_held(folder: &Path) -> bool {
        let is_locked = |file: &File| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock));
        let Ok(file) = File::open(folder.join(LOCK_FILE)) else { return false };
        // The owner of a file with hard links may run in another folder.
        let is_shared = || file.metadata().is_ok_and(|file| file.nlink() > 1);
        is_locked(&file) && (!is_shared() || File::open(folder).is_ok_and(|directory| is_locked(&directory)))
    }

    pub(super) fn folder(&self) -> &Path {
        &self.folder
    }

    pub(super) fn directory(&self) -> &File {
        &self.directory.0
    }

    pub(super) const fn file(&self) -> &File {
        &self.file.0
    }
}

fn in_use(folder: &Path) -> OpenError {
    let owner = match std::fs::read_to_string(folder.join(LOCK_FILE)) {
        Ok(number) if !number.trim().is_empty() => format!("process {}", number.trim()),
        _ => "another process".to_owned(),
    };
    OpenError::Locked { folder: folder.to_owned(), owner }
}
