//! Opens and locks one folder, and chooses how its files are made durable.

use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Once};
use std::time::{Duration, SystemTime};

use rustix::fs::{
    Advice, AtFlags, CWD, FallocateFlags, IFlags, Timespec, Timestamps, UTIME_NOW, UTIME_OMIT, fadvise, fallocate,
    ioctl_getflags, ioctl_setflags, utimensat,
};
use rustix::io::{Errno, retry_on_intr};
use zoo_core::storage::disk::{Birth, Dating, DiskError, FileStat};

use super::disk_error;
use super::error::OpenError;
use super::lock::{FolderLock, LOCK_FILE};
use crate::os::executor::backend::Choice;
use crate::os::fs::folder_sync::judge;
use crate::os::fs::lease::is_sole_opener;
use crate::os::fs::owner::DATA_FILE_MODE;
use crate::os::process::disk_space_of;

/// Two changes within this time may leave the same modification time, because the kernel's file clock is coarse.
const FILE_CLOCK_STEP: Duration = Duration::from_millis(20);

/// Options of a [`DataDisk`](super::DataDisk).
#[derive(Clone, Debug)]
pub struct Options {
    /// The backend.
    pub io: Choice,
    /// Whether to try O_DIRECT before falling back to buffered I/O.
    pub direct: bool,
    /// How writes are made durable. With `None`, the method is chosen to suit the device.
    pub durability: Option<Durability>,
    /// The folder for snapshots and epochs. With `None`, they are kept in the log's folder.
    pub snapshot_folder: Option<PathBuf>,
    /// The locks that the caller already holds. The ring shares them, and takes any other that it needs.
    pub locks: Vec<Arc<FolderLock>>,
}

impl Options {
    /// The options for a log that does not sync its writes (`forceSync=no`).
    #[must_use]
    pub fn without_syncs(self) -> Self {
        Self { direct: false, durability: Some(Durability::WriteThrough), ..self }
    }
}

impl Default for Options {
    fn default() -> Self {
        Self { io: Choice::Auto, direct: true, durability: None, snapshot_folder: None, locks: Vec::new() }
    }
}

/// How a write is made durable. See the documentation of `os::fs::disk`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// The write carries the flag `RWF_DSYNC`, so it needs no separate sync.
    WriteThrough,
    /// A plain write, followed by fdatasync.
    WriteThenSync,
}

impl Durability {
    /// Chooses how to make writes durable on the block device with this number (`st_dev`). Reads the device's
    /// properties from sysfs.
    pub(super) fn of_device(device: u64) -> Self {
        let device = Path::new("/sys/dev/block").join(format!("{}:{}", libc::major(device), libc::minor(device)));
        let Ok(device) = device.canonicalize() else { return Self::WriteThenSync };
        // A partition has no `queue` directory in sysfs, so also look in the parent directory, which describes the
        // whole disk.
        let queues = [Some(device.join("queue")), device.parent().map(|disk| disk.join("queue"))];
        let Some(queue) = queues.into_iter().flatten().find(|queue| queue.is_dir()) else { return Self::WriteThenSync };
        let has_value = |name, word| fs::read_to_string(queue.join(name)).is_ok_and(|text| text.trim() == word);
        if has_value("write_cache", "write through") || has_value("fua", "1") {
            Self::WriteThrough
        } else {
            Self::WriteThenSync
        }
    }
}

/// The log folder or the snapshot folder.
pub(super) struct LockedFolder {
    pub(super) path: PathBuf,
    /// The number of the file system (`st_dev`).
    pub(super) device: u64,
    pub(super) direct: bool,
    pub(super) durability: Durability,
    /// Whether directory entries have changed since the last sync.
    pub(super) is_changed: bool,
    /// The lock on the folder. It is held until the ring is dropped.
    lock: Arc<FolderLock>,
    /// What [`Self::has_changed`] saw last, if any later change would differ from it.
    seen: Option<FileStat>,
}

impl LockedFolder {
    /// Creates the folder if it is missing, and locks it.
    pub(super) fn open(folder: &Path, options: &Options) -> Result<Self, OpenError> {
        let held = options.locks.iter().find(|lock| is_same(lock.folder(), folder)).cloned();
        Self::with_lock(folder, held.map_or_else(|| FolderLock::take(folder), Ok)?, options)
    }

    /// `is_changed` starts as true, so that the first directory sync is not skipped. That sync is needed because the
    /// previous server process may have renamed files without syncing the directory.
    fn with_lock(folder: &Path, lock: Arc<FolderLock>, options: &Options) -> Result<Self, OpenError> {
        let failed = |action| move |source| OpenError::Folder { folder: folder.to_owned(), action, source };
        // Sync the parent directory, so that the folder itself survives a power failure. Skip the sync if the parent is
        // unreadable or read-only.
        let parent = folder.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or_else(|| Path::new("."));
        match File::open(parent).map(|open| judge(parent, open.sync_all())) {
            Ok(Err(error)) if error.kind() != io::ErrorKind::ReadOnlyFilesystem => {
                return Err(failed("syncing its parent folder")(error));
            }
            _ => {}
        }
        let device = lock.directory().metadata().map_err(failed("reading its metadata"))?.dev();
        Ok(Self {
            path: folder.to_owned(),
            device,
            direct: options.direct,
            durability: options.durability.unwrap_or_else(|| Durability::of_device(device)),
            is_changed: true,
            lock,
            seen: None,
        })
    }

    /// Whether the folder or any name in it may have changed since the last call. It takes one system call.
    pub(super) fn has_changed(&mut self) -> bool {
        let Ok(metadata) = fs::metadata(&self.path) else { return true };
        let stat = Some(file_stat(&metadata));
        if stat == self.seen {
            return false;
        }
        let age = |time| SystemTime::now().duration_since(time).unwrap_or_else(|ahead| ahead.duration());
        self.seen = stat.filter(|_| metadata.modified().is_ok_and(|time| age(time) > FILE_CLOCK_STEP));
        true
    }

    /// The path of the folder or of its lock file, if that path no longer leads to the open one.
    pub(super) fn lost_path(&self) -> Option<PathBuf> {
        let paths = [(self.path.clone(), self.directory()), (self.join(LOCK_FILE), self.lock.file())];
        paths.into_iter().find(|(path, open)| !leads_to(path, open)).map(|(path, _)| path)
    }

    /// Creates and locks the folder again if it or its lock file is lost.
    pub(super) fn reclaim(&mut self) -> Result<(), DiskError> {
        if self.lost_path().is_none() {
            return Ok(());
        }
        let failed = |error| disk_error("reopen", ".", 0, &io::Error::other(error));
        let is_missing = !self.path.exists();
        let lock = self.lock.renew(leads_to(&self.path, self.directory())).map_err(failed)?;
        let options = Options { direct: self.direct, durability: Some(self.durability), ..Options::default() };
        let fresh = Self::with_lock(&self.path, lock, &options).map_err(failed)?;
        if is_missing && let Ok(before) = self.directory().metadata() {
            // The operator may have restricted the folder. Some file systems refuse this, and the data matters more.
            let _ = fresh.directory().set_permissions(before.permissions());
        }
        *self = fresh;
        Ok(())
    }

    /// The open directory, which carries a lock.
    pub(super) fn directory(&self) -> &File {
        self.lock.directory()
    }

    pub(super) fn join(&self, name: &str) -> PathBuf {
        assert!(
            !name.is_empty() && !name.contains('/') && name != "..",
            "invalid file name {name:?} in the data folder"
        );
        self.path.join(name)
    }

    /// Makes the directory entries durable.
    pub(super) fn sync(&mut self) -> Result<(), DiskError> {
        judge(&self.path, self.directory().sync_all()).map_err(|error| disk_error("sync", ".", 0, &error))?;
        self.is_changed = false;
        Ok(())
    }

    pub(super) fn open_options(&self) -> OpenOptions {
        let mut options = OpenOptions::new();
        options.read(true).write(true).mode(DATA_FILE_MODE);
        if self.direct {
            options.custom_flags(libc::O_DIRECT);
        }
        options
    }
}

/// Whether `path` still names the `open` file or directory.
fn leads_to(path: &Path, open: &File) -> bool {
    let identity = |metadata: io::Result<Metadata>| metadata.ok().map(|metadata| file_stat(&metadata).identity);
    identity(fs::metadata(path)) == identity(open.metadata())
}

/// Whether a file is proven to have no other name and no other reader.
pub(super) fn is_private(file: &File) -> bool {
    file.metadata().is_ok_and(|metadata| metadata.nlink() <= 1) && is_sole_opener(file)
}

pub(crate) fn file_stat(metadata: &Metadata) -> FileStat {
    let modified = metadata.mtime().wrapping_mul(1_000_000_000).wrapping_add(metadata.mtime_nsec());
    let created = metadata.created().ok().and_then(|time| time.duration_since(SystemTime::UNIX_EPOCH).ok());
    let birth = Birth { inode: metadata.ino(), time: created.map_or(0, |time| time.as_nanos() as u64) };
    FileStat { identity: (metadata.dev(), metadata.ino()), modified, birth, is_linked: metadata.nlink() > 1 }
}

/// See [`Disk::date_after`](zoo_core::storage::disk::Disk::date_after).
pub(super) fn date_after(path: &Path, time: i64, dating: Dating) -> bool {
    let next = time.div_euclid(1_000_000_000) + 1;
    let now = crate::os::clock::wall().0.div_euclid(1000);
    // If the file is further ahead, the clock has been set back, or is not the file system's.
    if dating == Dating::InTime && (now + 1..now + 3).contains(&next) {
        return false;
    }
    let last_modification = Timespec { tv_sec: next.max(now), tv_nsec: 0 };
    let times = Timestamps { last_access: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT }, last_modification };
    let dated = match utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW) {
        Err(Errno::PERM) => touch_from(path, next),
        dated => dated,
    };
    if let Err(error) = dated
        && error != Errno::NOENT
    {
        static WARNED: Once = Once::new();
        WARNED.call_once(|| {
            tracing::warn!(
                target: "storage",
                file = %path.display(), %error,
                "cannot set the time of a data file, so a mirror that compares times may miss its last writes; make the \
                 server's user its owner, or use `rsync --checksum`"
            );
        });
    }
    true
}

/// Only a file's owner may choose its time. Whoever may write to it can set the present time, so this waits for `second`.
fn touch_from(path: &Path, second: i64) -> rustix::io::Result<()> {
    /// File systems read a coarser clock.
    const LAG_MS: i64 = 20;
    const WAIT_MS_MAX: i64 = 2000;
    let wait_ms = second * 1000 + LAG_MS - crate::os::clock::wall().0;
    if wait_ms > WAIT_MS_MAX {
        return Err(Errno::PERM);
    }
    std::thread::sleep(Duration::from_millis(wait_ms.max(0).cast_unsigned()));
    let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
    utimensat(CWD, path, &Timestamps { last_access: now, last_modification: now }, AtFlags::SYMLINK_NOFOLLOW)
}

impl LockedFolder {
    /// The free space of `other`, if it is proved to be on another volume. The subvolumes of btrfs and the datasets of ZFS
    /// have device numbers of their own, but draw on one pool.
    pub(super) fn free_bytes_apart(&self, other: &Self) -> Option<u64> {
        const TOLERANCE: u64 = 1 << 20;
        if self.device == other.device {
            return None;
        }
        let is_own_volume = |folder: &Self| libc::major(folder.device) != 0;
        let is_certain =
            is_own_volume(self) && is_own_volume(other) || is_tmpfs(self.directory()) || is_tmpfs(other.directory());
        // Other programs write meanwhile.
        let [before, theirs, after] = [self, other, self].map(|folder| free_bytes(folder.directory()));
        let ours = before.min(after).saturating_sub(TOLERANCE)..=before.max(after).saturating_add(TOLERANCE);
        (is_certain || !ours.contains(&theirs)).then_some(theirs)
    }
}

/// The length of a file. Unlike `stat`, this does not read the modification time, which would make the next write
/// update the inode (Linux 6.13). Reads and writes do not use the file position.
pub(super) fn file_len(mut file: &File) -> io::Result<u64> {
    file.seek(SeekFrom::End(0))
}

/// Whether two paths lead to one folder.
pub(crate) fn is_same(one: &Path, other: &Path) -> bool {
    match (fs::metadata(one), fs::metadata(other)) {
        (Ok(one), Ok(other)) => (one.dev(), one.ino()) == (other.dev(), other.ino()),
        _ => false,
    }
}

/// Drops a file from the page cache, so that the next read comes from the device. Pages that are not written back stay.
/// A killed server may have left such pages, so sync its files first.
///
/// This prevents data loss after a failed sync. When a sync fails, the kernel marks the written pages as clean,
/// although they are not on disk. Syncing again does not help, because a sync skips clean pages. If the pages stayed
/// cached, a restarted server would read them and assume that they are durable. A power failure would then lose that
/// data.
///
/// Some file systems (tmpfs) cannot drop cached pages. That is harmless, because they have no device.
pub(super) fn drop_cache(file: &File) {
    let _ = fadvise(file, 0, None, Advice::DontNeed);
}

/// Disables copy-on-write for a new file on btrfs. Otherwise overwriting reserved blocks can fail for lack of space.
/// Other file systems write in place anyway and reject the flag.
pub(super) fn write_in_place(file: &File) {
    let _ = ioctl_getflags(file).and_then(|flags| ioctl_setflags(file, flags | IFlags::NOCOW));
}

/// Bytes available to unprivileged users on the folder's file system; `u64::MAX` if unknown.
pub(super) fn free_bytes(folder: &File) -> u64 {
    // A file system without `statfs`, such as some with FUSE, shows a size of 0.
    disk_space_of(folder).ok().filter(|&(_, size)| size > 0).map_or(u64::MAX, |(free, _)| free)
}

pub(super) fn is_tmpfs(folder: &File) -> bool {
    const TMPFS_MAGIC: u32 = 0x0102_1994;
    rustix::fs::fstatfs(folder).is_ok_and(|stat| stat.f_type as u32 == TMPFS_MAGIC)
}

/// Reserves `len` bytes that read as zeros.
pub(super) fn reserve(file: &File, len: u64) -> io::Result<()> {
    if libc::off_t::try_from(len).is_err() {
        return Err(Errno::FBIG.into());
    }
    if len == 0 {
        return Ok(());
    }
    match retry_on_intr(|| fallocate(file, FallocateFlags::empty(), 0, len)) {
        // This file system cannot preallocate, so only set the file's length. That reserves no space, so a later
        // write may fail if the disk is full.
        Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL) => file.set_len(len),
        result => Ok(result?),
    }
}
