//! The log thread's access to the data folder, with O_DIRECT.
//!
//! One thread owns the ring and sleeps in [`Disk::wait`]. It wakes when an operation completes or a message arrives in
//! its inbox. For messages, it also polls an eventfd (the [`Doorbell`]).
//!
//! **Without io_uring**, two helper threads take the ring's place (`queue.rs`). They make the same operations as
//! blocking system calls. The log thread then makes every small durable write itself. Everything else is the same.
//!
//! **Durable writes** ([`Durability`]) use either RWF_DSYNC or fdatasync, depending on the device. RWF_DSYNC is used if
//! the device supports FUA (force unit access) or has no volatile cache. That covers most NVMe devices. A durable write
//! then needs only one command to the device. It may still pass through kernel worker threads: on Linux 6.12, a worker
//! completed up to all commits, and on XFS one also began each. A blocking write needs no worker. Nobody has measured
//! which is faster on real NVMe, so `fio-profiles/run` shows both.
//!
//! On all other devices, the log thread writes and then calls fdatasync itself. RWF_DSYNC was slower there, because
//! the kernel sends the flush from a per-core worker thread. That worker has to wait if its core is busy.
//!
//! The table shows the median time in µs to overwrite 4 KiB, one write at a time. The test machine had 2 cores and used
//! ext4. Its virtio-blk disk had a volatile cache and no FUA.
//!
//! For the "idle" column, each method ran 800 writes with real-time priority. For the "busy" column, the methods took
//! turns and ran 600 writes each. Two CPU-bound threads and unrelated builds provided the load.
//!
//! | method | idle | busy |
//! |---|---|---|
//! | write through the ring, with RWF_DSYNC | 96 - 116 | 1700 - 1850 |
//! | the same with a registered buffer and file | 85 - 94 | |
//! | write through the ring, then a blocking fdatasync | 112 - 114 | 137 |
//! | write through the ring, then fdatasync through the ring | 187 - 207 | 186 |
//! | write and fdatasync as linked entries of the ring | 216 - 221 | 327 |
//! | blocking pwrite and fdatasync, without the ring | 91 - 111 | 125 |
//! | write through the ring, without a sync (not durable) | 62 | 64 |
//!
//! On devices that need fdatasync, a small durable write uses plain system calls instead of the ring. Under load, these
//! calls were the fastest durable method in the table. They complete on the caller's core. A ring write instead
//! completes in a worker thread, on the core that handles the disk's interrupt.
//!
//! The system calls block the log thread, but that does no harm. Records that arrive meanwhile must wait for the next
//! write anyway. Background operations that complete meanwhile (for a snapshot or a new segment) can be handled later.
//!
//! Writes longer than `CALL_LEN_MAX` always use the ring. The log thread is then not blocked, and can compute the CRCs
//! for its next write in the meantime. This overlap pays off only for long writes. For 100 KiB, the CRCs take just 20
//! us, so there is little to gain. For 1 MiB, the CRCs take 200 us and the write takes 600 us.
//!
//! An fsync through the ring runs in a worker thread and costs two thread switches. That is acceptable for a background
//! sync ([`Operation::Sync`]), but too slow for a commit.
//!
//! Operations use neither registered buffers nor files. Their gain is smaller than the measurement noise. With
//! registered buffers, the `storage` module could also no longer supply its own buffers.
//!
//! A durable write is slower (140 to 260 µs) if it goes to blocks that are preallocated but have never been written. To
//! avoid that delay, `storage` writes each log segment once in full before the log uses it.
//!
//! **If O_DIRECT is refused** (tmpfs, some overlays), files are opened without it; see [`DataDisk::is_direct`]. Writes are
//! just as durable. A file system may also accept the flag and use the page cache nevertheless, as ext4 does for encrypted
//! folders and with `data=journal`. After a restart, that cache may still hold data that never reached the device. The
//! server must not mistake that data for durable, so every file is synced and evicted from the cache when it is opened.
//!
//! **With `forceSync=no`**, the server chooses the page cache itself, so that a write does not wait for the device. The
//! few durable writes then go through the ring, because a blocking sync would hold up the log.
//!
//! **Two folders.** The snapshots and the log may be in separate folders ([`Options::snapshot_folder`]). A file's name
//! then determines which folder it belongs in ([`is_beside_snapshots`]). At startup, each folder is locked and tested,
//! and gets its own method for durable writes.
//!
//! Startup fails if a file is in the wrong folder, because the server would otherwise overlook the file and lose the
//! data in it.
//!
//! **In-flight buffers.** The kernel holds pointers into the blocks of pending writes. Each block stays in `in_flight`
//! until its write completes. When the ring is dropped, it waits for all pending writes. A killed process cannot
//! wait, so the ring also holds the locks of the folders (`lock.rs`).

mod call;
mod error;
mod folder;
mod lock;
mod places;
mod queue;

use std::collections::BTreeMap;
use std::ffi::CString;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use self::call::Call;
pub use self::error::OpenError;
pub use self::folder::{Durability, Options};
pub use self::lock::{FolderLock, LOCK_FILE};
pub(crate) use self::places::check_places;
use zoo_core::storage::disk::{
    BLOCK_LEN, BlockBuf, Completion, Dating, Disk, DiskError, FileEntry, FileId, FileStat, NameOperation, Operation,
    Took, UNDER_WAY_MAX,
};
use zoo_core::storage::is_beside_snapshots;

use self::folder::{LockedFolder, drop_cache, file_len, free_bytes, reserve, write_in_place};
pub(crate) use self::folder::{file_stat, is_same};
use self::queue::{CALL_LEN_MAX, Queue};
use crate::os::executor::bell::Bell;
use crate::os::executor::inbox::Doorbell;
use crate::os::executor::spin;
use crate::os::fs::{folder_sync, owner};

/// The test file that is written, read back and removed at startup.
const PROBE_FILE: &str = ".zoo-server.probe";
/// The maximum number of bytes per read call.
const READ_LEN: usize = 1 << 20;
const _: () = assert!(READ_LEN.is_multiple_of(BLOCK_LEN));

/// Performs disk I/O on an open data directory. See the module documentation.
pub struct DataDisk {
    queue: Queue,
    /// The log folder, then the snapshot folder if it is separate.
    folders: Vec<LockedFolder>,
    files: BTreeMap<FileId, OpenFile>,
    next_file: u32,
    in_flight: [Option<InFlight>; UNDER_WAY_MAX],
    /// The completed writes that still need a sync. Each element holds the write's file and the index of its
    /// `Completion` in the `done` list of `collect`. The sync's duration and any error are added to that `Completion`
    /// later.
    unsynced: Vec<(FileId, usize)>,
    /// Operations that completed synchronously and have not been collected.
    finished: Vec<Completion>,
    bell: Arc<Bell>,
    /// An aligned buffer for unaligned reads, which O_DIRECT would otherwise reject.
    scratch: BlockBuf,
}

struct OpenFile {
    file: File,
    name: String,
    /// Index into `folders`.
    folder: usize,
}

/// An operation that was submitted to the kernel.
struct InFlight {
    token: u64,
    subject: Subject,
    since: Instant,
}

enum Subject {
    File(FileId, Kind),
    Remove {
        name: String,
        /// Keeps the path allocated while the kernel may still read it.
        _path: CString,
    },
    /// A directory sync. The value is the directory's index in `folders`.
    SyncNames(usize),
}

enum Kind {
    Write {
        offset: u64,
        block: BlockBuf,
        /// Whether the caller requested a durable write.
        durable: bool,
        /// Whether the write must be followed by a separate sync.
        sync: bool,
    },
    Sync,
    Read {
        offset: u64,
        block: BlockBuf,
    },
    Free,
}

impl DataDisk {
    /// Creates the folder if it is missing, locks it, and checks that a test block can be written and read back. Does
    /// the same for a separate snapshot folder.
    pub fn open(folder: &Path, options: &Options) -> Result<Self, OpenError> {
        let mut folders = vec![LockedFolder::open(folder, options)?];
        // The two paths may lead to the same folder, for example through a symbolic link. In that case, lock the folder
        // only once.
        if let Some(other) = options.snapshot_folder.as_deref().filter(|other| !is_same(folder, other)) {
            folders.push(LockedFolder::open(other, options)?);
        }
        let bell = Bell::new().map_err(|source| OpenError::Folder {
            folder: folder.to_owned(),
            action: "creating an eventfd",
            source,
        })?;
        let mut this = Self {
            queue: options.io.start(|backend| Queue::new(backend, &bell, &locks_of(&folders)))?,
            folders,
            files: BTreeMap::new(),
            next_file: 0,
            in_flight: [const { None }; UNDER_WAY_MAX],
            unsynced: Vec::new(),
            finished: Vec::new(),
            bell,
            scratch: BlockBuf::zeroed(0),
        };
        if let [log, snapshots] = &this.folders[..] {
            check_places(&log.path, &snapshots.path)?;
        }
        for folder in 0..this.folders.len() {
            this.probe(folder)?;
            let folder = &mut this.folders[folder];
            if !folder.direct && options.durability.is_none() {
                // Use a plain write followed by fdatasync. Without O_DIRECT, a write with RWF_DSYNC would be no faster,
                // because it leaves the sync to a kernel worker thread.
                folder.durability = Durability::WriteThenSync;
            }
        }
        Ok(this)
    }

    /// Whether files bypass the page cache. If not, writes are equally durable but slower, and their data also takes
    /// memory in the page cache.
    pub fn is_direct(&self) -> bool {
        self.folders.iter().all(|folder| folder.direct)
    }

    /// The method that makes log writes durable.
    pub fn durability(&self) -> Durability {
        self.folders[0].durability
    }

    /// Returns a handle with which another thread can wake the thread that sleeps in [`Disk::wait`].
    pub fn doorbell(&self) -> Doorbell {
        Doorbell(Arc::clone(&self.bell))
    }

    /// Writes a block durably through the ring, reads it back and compares the two. Falls back to buffered I/O if
    /// O_DIRECT is refused. Skips the comparison if the disk is full.
    fn probe(&mut self, folder: usize) -> Result<(), OpenError> {
        // An odd number of blocks shows a disk whose sectors are larger than one.
        let mut pattern = BlockBuf::zeroed(3 * BLOCK_LEN);
        for (at, byte) in pattern.bytes_mut().iter_mut().enumerate() {
            *byte = (at * 31 + at / 251) as u8;
        }
        loop {
            let path = self.folders[folder].join(PROBE_FILE);
            let _ = fs::remove_file(&path);
            let result = self.try_probe(folder, &pattern);
            let _ = fs::remove_file(&path);
            let of = &mut self.folders[folder];
            match result {
                Ok(None) => return Ok(()),
                Ok(Some(at)) => return Err(OpenError::SelfTestFailed { folder: of.path.clone(), at }),
                // A full disk must not keep the server from serving reads. There is no space for the probe file, so
                // test O_DIRECT by reading one block of the existing lock file.
                Err(DiskError::Full { .. }) => {
                    let read = |file: File| file.read_at(&mut pattern.bytes_mut()[..BLOCK_LEN], 0);
                    of.direct = of.direct && of.open_options().open(of.join(LOCK_FILE)).and_then(read).is_ok();
                    return Ok(());
                }
                // Retry without O_DIRECT, even if the error seems unrelated to it.
                Err(_) if of.direct => of.direct = false,
                Err(error) => {
                    let source = io::Error::other(error.to_string());
                    return Err(OpenError::Folder { folder: of.path.clone(), action: "writing a test block", source });
                }
            }
        }
    }

    /// Writes `pattern` to the probe file and reads it back. Returns the offset of the first byte that differs, or
    /// `None` if all bytes match.
    fn try_probe(&mut self, folder: usize, pattern: &BlockBuf) -> Result<Option<usize>, DiskError> {
        let file = self.create_in(folder, PROBE_FILE, pattern.len() as u64)?;
        let mut block = BlockBuf::zeroed(pattern.len());
        block.bytes_mut().copy_from_slice(pattern.bytes());
        let written = self.write_now(file, block);
        let mut back = vec![0; pattern.len()];
        let read = written.and_then(|()| self.read(file, 0, &mut back));
        self.close(file);
        let len = read?;
        Ok((0..pattern.len()).find(|&at| at >= len || back[at] != pattern.bytes()[at]))
    }

    fn write_now(&mut self, file: FileId, block: BlockBuf) -> Result<(), DiskError> {
        self.submit(file, Operation::Write { offset: 0, block, durable: true }, 0)?;
        let mut done = Vec::new();
        while done.is_empty() {
            self.wait(true, &mut done)?;
        }
        done.swap_remove(0).result
    }

    /// Returns the index in `folders` of the folder in which the file `name` belongs.
    fn folder_of(&self, name: &str) -> usize {
        usize::from(self.folders.len() > 1 && is_beside_snapshots(name))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folders[self.folder_of(name)].join(name)
    }

    /// Like `path`, and marks the directory as needing a sync.
    fn path_to_change(&mut self, name: &str) -> PathBuf {
        let folder = self.folder_of(name);
        self.folders[folder].is_changed = true;
        self.folders[folder].join(name)
    }

    fn create_in(&mut self, folder: usize, name: &str, len: u64) -> Result<FileId, DiskError> {
        let of = &mut self.folders[folder];
        let path = of.join(name);
        of.is_changed = true;
        let file =
            of.open_options().create_new(true).open(&path).map_err(|error| disk_error("create", name, 0, &error))?;
        owner::hand_over(&path);
        if !is_beside_snapshots(name) {
            write_in_place(&file);
        }
        match reserve(&file, len) {
            Ok(()) => Ok(self.adopt(folder, name, file)),
            Err(error) => {
                // Remove the unusable file. Ignore a failure to do so, because the error of `reserve` is more useful.
                let _ = fs::remove_file(&path);
                Err(disk_error("reserve", name, len, &error))
            }
        }
    }

    fn file(&self, file: FileId) -> &OpenFile {
        self.files.get(&file).unwrap_or_else(|| panic!("file {} is not open", file.0))
    }

    fn adopt(&mut self, folder: usize, name: &str, file: File) -> FileId {
        let id = FileId(self.next_file);
        self.next_file = self.next_file.checked_add(1).expect("four billion files were opened");
        self.files.insert(id, OpenFile { file, name: name.to_owned(), folder });
        id
    }

    /// Reads whole blocks into the scratch buffer, as O_DIRECT requires, and copies the requested bytes from there.
    fn read_aligned(&mut self, file: FileId, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let skip = (offset % BLOCK_LEN as u64) as usize;
        let want = (skip + buffer.len()).next_multiple_of(BLOCK_LEN).min(READ_LEN);
        if self.scratch.len() < want {
            self.scratch.resize(want);
        }
        let file = &self.files[&file].file;
        let scratch = &mut self.scratch.bytes_mut()[..want];
        let read = file.read_at(scratch, offset - skip as u64)?;
        let len = read.saturating_sub(skip).min(buffer.len());
        buffer[..len].copy_from_slice(&scratch[skip..skip + len]);
        Ok(len)
    }

    /// Moves the completed operations to `done`.
    fn collect(&mut self, done: &mut Vec<Completion>) {
        loop {
            while let Some((data, result)) = self.queue.next_outcome() {
                self.complete(data, result, done);
            }
            if self.unsynced.is_empty() {
                return;
            }
            self.sync_written(done);
        }
    }

    /// Makes the writes in `unsynced` durable, with one sync per file. If a file's sync fails, marks that file's writes
    /// as failed in `done`.
    fn sync_written(&mut self, done: &mut [Completion]) {
        self.unsynced.sort_unstable();
        for writes in self.unsynced.chunk_by(|one, other| one.0 == other.0) {
            let OpenFile { file, name, .. } = self.file(writes[0].0);
            let since = Instant::now();
            let synced = file.sync_data();
            let sync = Some(since.elapsed());
            writes.iter().for_each(|&(_, at)| done[at].took.sync = sync);
            if let Err(error) = synced {
                let error = disk_error("sync", name, 0, &error);
                for &(_, at) in writes {
                    done[at].result = Err(error.clone());
                }
            }
        }
        self.unsynced.clear();
    }

    fn complete(&mut self, data: u64, result: i32, done: &mut Vec<Completion>) {
        let slot = usize::try_from(data).ok().and_then(|slot| self.in_flight.get_mut(slot));
        let Some(InFlight { token, subject, since }) = slot.and_then(Option::take) else {
            panic!("the ring completed operation {data}, which is not under way");
        };
        let (file, kind) = match subject {
            Subject::File(file, kind) => (file, kind),
            Subject::Remove { name, .. } => return self.complete_remove(token, &name, result, done),
            Subject::SyncNames(folder) => return self.complete_sync_names(token, folder, result, done),
        };
        let OpenFile { file: target, name, .. } = &self.files[&file];
        match kind {
            Kind::Write { offset, block, durable, mut sync } => {
                let result = match usize::try_from(result) {
                    Ok(written) if written == block.len() => Ok(()),
                    Ok(written) => {
                        // A short write usually means a full disk, but it carries no error code. Write the remaining
                        // bytes, so that the kernel reports the error. This second write does not use RWF_DSYNC, so a
                        // durable write now needs a separate sync.
                        sync |= durable;
                        target.write_all_at(&block.bytes()[written..], offset + written as u64)
                    }
                    Err(_) => Err(io::Error::from_raw_os_error(-result)),
                };
                if sync && result.is_ok() {
                    self.unsynced.push((file, done.len()));
                }
                let result = result.map_err(|error| disk_error("write", name, offset, &error));
                let took = Some(since.elapsed());
                // RWF_DSYNC writes and syncs in one step, so its whole duration is reported as sync time.
                let took =
                    if durable && !sync { Took { write: None, sync: took } } else { Took { write: took, sync: None } };
                done.push(Completion { token, block: Some(block), result, took });
            }
            Kind::Sync => {
                let result = if result >= 0 {
                    Ok(())
                } else {
                    Err(disk_error("sync", name, 0, &io::Error::from_raw_os_error(-result)))
                };
                done.push(Completion {
                    token,
                    block: None,
                    result,
                    took: Took { write: None, sync: Some(since.elapsed()) },
                });
            }
            Kind::Free => {
                let result = match -result {
                    // Ignore these errors: hole punching may be unsupported, or may itself need free disk space.
                    ..=0 | libc::EOPNOTSUPP | libc::ENOSYS | libc::EINVAL | libc::ENOSPC | libc::EDQUOT => Ok(()),
                    error => Err(disk_error("free", name, 0, &io::Error::from_raw_os_error(error))),
                };
                done.push(Completion { token, block: None, result, took: Took::default() });
            }
            Kind::Read { offset, mut block } => {
                let result = match usize::try_from(result) {
                    Ok(filled) => finish_read(target, offset, block.bytes_mut(), filled),
                    Err(_) => Err(io::Error::from_raw_os_error(-result)),
                };
                let result = result.map_err(|error| disk_error("read", name, offset, &error));
                done.push(Completion { token, block: Some(block), result, took: Took::default() });
            }
        }
    }

    fn complete_remove(&mut self, token: u64, name: &str, result: i32, done: &mut Vec<Completion>) {
        let result = match -result {
            ..=0 => Ok(()),
            // Before Linux 5.11, io_uring cannot unlink files, so use a blocking call.
            libc::EINVAL => self.remove(name),
            error => Err(disk_error("remove", name, 0, &io::Error::from_raw_os_error(error))),
        };
        done.push(Completion { token, block: None, result, took: Took::default() });
    }

    fn complete_sync_names(&mut self, token: u64, folder: usize, result: i32, done: &mut Vec<Completion>) {
        let synced = if result < 0 { Err(io::Error::from_raw_os_error(-result)) } else { Ok(()) };
        let mut outcome =
            folder_sync::judge(&self.folders[folder].path, synced).map_err(|error| disk_error("sync", ".", 0, &error));
        if outcome.is_err() {
            self.folders[folder].is_changed = true;
        } else if self.folders[folder + 1..].iter().any(|next| next.is_changed) {
            // Sync the other folder next.
            outcome = self.submit_names(NameOperation::Sync, token);
            if outcome.is_ok() {
                return;
            }
        }
        done.push(Completion { token, block: None, result: outcome, took: Took::default() });
    }

    fn free_slot(&self) -> usize {
        let Some(slot) = self.in_flight.iter().position(Option::is_none) else {
            panic!("more than {UNDER_WAY_MAX} operations under way");
        };
        slot
    }

    /// Whether this thread must call fdatasync after a write to make the write to this file durable.
    fn syncs_itself(&self, file: FileId) -> bool {
        self.folders[self.file(file).folder].durability == Durability::WriteThenSync
    }

    /// Writes and syncs with blocking system calls, and stores their durations in `took`.
    fn write_and_sync(&self, file: FileId, offset: u64, block: &BlockBuf, took: &mut Took) -> Result<(), DiskError> {
        check_aligned(offset, block);
        let OpenFile { file, name, .. } = self.file(file);
        let begun = Instant::now();
        file.write_all_at(block.bytes(), offset).map_err(|error| disk_error("write", name, offset, &error))?;
        let written = Instant::now();
        file.sync_data().map_err(|error| disk_error("sync", name, 0, &error))?;
        *took = Took { write: Some(written.duration_since(begun)), sync: Some(written.elapsed()) };
        Ok(())
    }

    fn is_idle(&self) -> bool {
        self.in_flight.iter().all(Option::is_none)
    }
}

impl Disk for DataDisk {
    fn list(&mut self) -> Result<Vec<FileEntry>, DiskError> {
        let failed = |error: io::Error| disk_error("list", ".", 0, &error);
        let mut entries = Vec::new();
        for (number, folder) in self.folders.iter().enumerate() {
            for entry in fs::read_dir(&folder.path).map_err(failed)? {
                let entry = entry.map_err(failed)?;
                let metadata = match entry.metadata() {
                    Ok(metadata) => metadata,
                    // The file was removed after the folder was listed.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                    Err(error) => return Err(failed(error)),
                };
                // Skip names that are not UTF-8, because they cannot be files of this server.
                let Ok(name) = entry.file_name().into_string() else { continue };
                // Skip names that belong in the other folder.
                let is_here = self.folder_of(&name) == number;
                if metadata.is_file() && is_here && name != LOCK_FILE && name != PROBE_FILE {
                    entries.push(FileEntry { name, len: metadata.len() });
                }
            }
        }
        Ok(entries)
    }

    fn create(&mut self, name: &str, len: u64) -> Result<FileId, DiskError> {
        self.create_in(self.folder_of(name), name, len)
    }

    fn open(&mut self, name: &str) -> Result<FileId, DiskError> {
        let folder = self.folder_of(name);
        let of = &self.folders[folder];
        let file = of.open_options().open(of.join(name)).map_err(|error| disk_error("open", name, 0, &error))?;
        // A file that is open already holds only this process's writes, and a sync could wait long for them.
        if !self.files.values().any(|open| open.name == name) {
            file.sync_data().map_err(|error| disk_error("sync", name, 0, &error))?;
        }
        drop_cache(&file);
        Ok(self.adopt(folder, name, file))
    }

    fn free_bytes(&mut self) -> u64 {
        free_bytes(self.folders[0].directory())
    }

    fn free_bytes_for_snapshots(&mut self) -> Option<u64> {
        let [log, snapshots] = &self.folders[..] else { return None };
        log.free_bytes_apart(snapshots)
    }

    fn is_in_memory(&self) -> bool {
        folder::is_tmpfs(self.folders[0].directory())
    }

    fn len(&mut self, file: FileId) -> Result<u64, DiskError> {
        let OpenFile { file, name, .. } = self.file(file);
        file_len(file).map_err(|error| disk_error("stat", name, 0, &error))
    }

    fn stat(&mut self, name: &str) -> Option<FileStat> {
        fs::symlink_metadata(self.path(name)).ok().as_ref().map(file_stat)
    }

    fn stat_open(&mut self, file: FileId) -> Result<FileStat, DiskError> {
        let OpenFile { file, name, .. } = self.file(file);
        file.metadata().as_ref().map(file_stat).map_err(|error| disk_error("stat", name, 0, error))
    }

    fn is_shared(&mut self, file: FileId) -> bool {
        !folder::is_private(&self.file(file).file)
    }

    fn date_after(&mut self, name: &str, time: i64, dating: Dating) -> bool {
        folder::date_after(&self.path(name), time, dating)
    }

    fn has_directory_changed(&mut self) -> bool {
        self.folders.iter_mut().any(LockedFolder::has_changed)
    }

    fn lost_directory(&mut self) -> Option<String> {
        self.folders.iter().find_map(LockedFolder::lost_path).map(|path| path.display().to_string())
    }

    fn reclaim_directory(&mut self) -> Result<(), DiskError> {
        // One folder may have a new lock although the other has failed.
        let reclaimed = self.folders.iter_mut().try_for_each(LockedFolder::reclaim);
        let replaced = self.queue.replace_locks(&locks_of(&self.folders));
        reclaimed.and_then(|()| replaced.map_err(|error| disk_error("lock", ".", 0, &error)))
    }

    fn truncate(&mut self, file: FileId, len: u64) -> Result<(), DiskError> {
        let OpenFile { file, name, .. } = self.file(file);
        file.set_len(len).and_then(|()| file.sync_all()).map_err(|error| disk_error("truncate", name, len, &error))
    }

    fn close(&mut self, file: FileId) {
        let busy = self
            .in_flight
            .iter()
            .flatten()
            .any(|operation| matches!(operation.subject, Subject::File(of, _) if of == file));
        assert!(!busy, "{} is closed with operations under way", self.file(file).name);
        self.files.remove(&file);
    }

    fn read(&mut self, file: FileId, offset: u64, buffer: &mut [u8]) -> Result<usize, DiskError> {
        let mut filled = 0;
        let direct = self.folders[self.file(file).folder].direct;
        while filled < buffer.len() {
            let (at, rest) = (offset + filled as u64, &mut buffer[filled..]);
            let read = if direct { self.read_aligned(file, at, rest) } else { self.file(file).file.read_at(rest, at) };
            match read {
                Ok(0) => break,
                Ok(len) => filled += len,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(disk_error("read", &self.file(file).name, at, &error)),
            }
        }
        Ok(filled)
    }

    fn rename(&mut self, source: &str, target: &str) -> Result<(), DiskError> {
        assert_eq!(
            self.folder_of(source),
            self.folder_of(target),
            "{source} is renamed to another folder, as {target}"
        );
        let (from, to) = (self.path(source), self.path_to_change(target));
        fs::rename(from, to).map_err(|error| disk_error("rename", source, 0, &error))?;
        for file in self.files.values_mut().filter(|file| file.name == source) {
            target.clone_into(&mut file.name);
        }
        Ok(())
    }

    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        fs::remove_file(self.path_to_change(name)).map_err(|error| disk_error("remove", name, 0, &error))
    }

    fn sync_directory(&mut self) -> Result<(), DiskError> {
        self.folders.iter_mut().filter(|folder| folder.is_changed).try_for_each(LockedFolder::sync)
    }

    fn submit(&mut self, file: FileId, operation: Operation, token: u64) -> Result<(), DiskError> {
        let slot = self.free_slot();
        let operation = match operation {
            Operation::Write { offset, block, durable: true }
                if block.len() <= CALL_LEN_MAX && self.syncs_itself(file) =>
            {
                let mut took = Took::default();
                let result = self.write_and_sync(file, offset, &block, &mut took);
                self.finished.push(Completion { token, block: Some(block), result, took });
                return Ok(());
            }
            operation => operation,
        };
        let fd = self.file(file).file.as_raw_fd();
        let (call, kind) = match operation {
            Operation::Write { offset, block, durable } => {
                let len = check_aligned(offset, &block);
                let through = durable && !self.syncs_itself(file);
                let flags = if through { libc::RWF_DSYNC } else { 0 };
                let call = Call::Write { fd, bytes: block.bytes().as_ptr(), len, offset, flags };
                (call, Kind::Write { offset, block, durable, sync: durable && !through })
            }
            Operation::Sync => (Call::SyncData(fd), Kind::Sync),
            Operation::Free { offset, len } => (Call::PunchHole { fd, offset, len }, Kind::Free),
            Operation::Read { offset, mut block } => {
                let len = check_aligned(offset, &block);
                (Call::Read { fd, bytes: block.bytes_mut().as_mut_ptr(), len, offset }, Kind::Read { offset, block })
            }
        };
        self.in_flight[slot] = Some(InFlight { token, subject: Subject::File(file, kind), since: Instant::now() });
        // SAFETY: the block and the file stay valid until the operation completes. The block's bytes are on the heap,
        // so they stay in place when the block moves into `in_flight`. Until the completion, no other code touches
        // these bytes, and `close` refuses to close the file. Dropping the ring also waits for the completion.
        let submitted = unsafe { self.queue.submit(call, slot as u64) };
        submitted.map_err(|error| disk_error("submit", &self.file(file).name, 0, &error))
    }

    fn submit_names(&mut self, operation: NameOperation, token: u64) -> Result<(), DiskError> {
        let slot = self.free_slot();
        let (call, subject) = match operation {
            NameOperation::Remove(name) => {
                let path = self.path_to_change(&name);
                let path = CString::new(path.as_os_str().as_bytes()).expect("a path that opened files has no NUL");
                (Call::Unlink(path.as_ptr()), Subject::Remove { name, _path: path })
            }
            NameOperation::Sync => {
                let Some(changed) = self.folders.iter().position(|folder| folder.is_changed) else {
                    self.finished.push(Completion { token, block: None, result: Ok(()), took: Took::default() });
                    return Ok(());
                };
                let changed_folder = &mut self.folders[changed];
                changed_folder.is_changed = false;
                (Call::SyncAll(changed_folder.directory().as_raw_fd()), Subject::SyncNames(changed))
            }
        };
        self.in_flight[slot] = Some(InFlight { token, subject, since: Instant::now() });
        // SAFETY: the call refers to a path or to a directory's descriptor, and both stay valid until the operation
        // completes. `in_flight` owns the path until then. The path's bytes are on the heap, so moving the string does
        // not move them. The directory stays open until the ring is dropped, and the drop waits for the operation to
        // complete.
        let submitted = unsafe { self.queue.submit(call, slot as u64) };
        submitted.map_err(|error| disk_error("submit", ".", 0, &error))
    }

    fn pause(&mut self, limit: Duration) {
        if self.finished.is_empty() {
            // The next `wait` reports any error.
            let _ = self.queue.sleep(&self.bell, Some(limit));
        }
    }

    fn wait(&mut self, block: bool, done: &mut Vec<Completion>) -> Result<(), DiskError> {
        let before = done.len();
        done.append(&mut self.finished);
        loop {
            self.collect(done);
            let rung = self.bell.take() != 0;
            if rung || done.len() > before || !block {
                return Ok(());
            }
            let wait = spin::Wait::begin();
            // An operation may need a worker of the kernel on this very core.
            let is_rung = self.is_idle() && wait.poll(None, || Ok::<_, DiskError>(self.bell.is_signaled()))?;
            if !is_rung {
                self.queue.sleep(&self.bell, None).map_err(|error| disk_error("wait", ".", 0, &error))?;
            }
        }
    }
}

impl Drop for DataDisk {
    fn drop(&mut self) {
        let mut done = Vec::new();
        while !self.is_idle() {
            if self.wait(true, &mut done).is_err() {
                // Leak the blocks and the locks, because the kernel may still be writing.
                std::mem::forget(std::mem::replace(&mut self.in_flight, [const { None }; UNDER_WAY_MAX]));
                return std::mem::forget(std::mem::take(&mut self.folders));
            }
        }
        self.queue.release_locks();
    }
}

fn locks_of(folders: &[LockedFolder]) -> Vec<RawFd> {
    folders.iter().map(|folder| folder.directory().as_raw_fd()).collect()
}

/// Asserts that a read or write is aligned and not empty, as `storage` guarantees. Returns its length.
fn check_aligned(offset: u64, block: &BlockBuf) -> u32 {
    assert!(offset.is_multiple_of(BLOCK_LEN as u64), "unaligned write or read at offset {offset}");
    assert!(!block.is_empty(), "empty write or read");
    u32::try_from(block.len()).expect("a write or read is shorter than 4 GiB")
}

/// Fills the rest of `buffer` synchronously after a read has returned only `filled` bytes. Such a short read can happen
/// even in the middle of a file. If the file ends first, the remaining bytes are set to zero.
fn finish_read(file: &File, offset: u64, buffer: &mut [u8], mut filled: usize) -> io::Result<()> {
    while filled < buffer.len() {
        match file.read_at(&mut buffer[filled..], offset + filled as u64) {
            Ok(0) => break,
            Ok(len) => filled += len,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            // An unaligned `filled` means that the previous read reached the end of the file in the middle of a block.
            // O_DIRECT then rejects the next read because of its offset, so this error only signals the end of the
            // file.
            Err(_) if !filled.is_multiple_of(BLOCK_LEN) => break,
            Err(error) => return Err(error),
        }
    }
    buffer[filled..].fill(0);
    Ok(())
}

fn disk_error(operation: &'static str, file: &str, offset: u64, error: &io::Error) -> DiskError {
    let file = file.to_owned();
    match error.raw_os_error() {
        Some(libc::ENOSPC | libc::EDQUOT) => DiskError::Full { file },
        Some(libc::ENOENT) => DiskError::NotFound { file },
        Some(libc::ECANCELED) => {
            let message = "the kernel could not start a thread for it: raise the limits of threads (ulimit -u, TasksMax, \
                           pids.max)";
            DiskError::Failed { operation, file, offset, message: message.to_owned() }
        }
        _ => DiskError::Failed { operation, file, offset, message: error.to_string() },
    }
}

#[cfg(test)]
mod tests;
