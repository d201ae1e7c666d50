//! An in-memory disk that simulates the faults a real disk may have, and no others.
//!
//! It records every operation, so a power failure can be simulated after any of them. [`SimDisk::cut_power_after`]
//! makes all later operations fail, and [`SimDisk::crash_image`] builds a possible resulting disk:
//! - Synced data survives.
//! - Of each unsynced write, a seeded random subset of its 512-byte sectors survives.
//! - An unsynced change to a file's name or length either survives or is lost.
//!
//! Tests can also fail the n-th write or sync, fill the device and flip bits.
//!
//! A clone of a `SimDisk` is another handle to the same device. It reads what other handles wrote, as a tool or a
//! restarted process would. Each handle receives only the completions of its own operations. Dropping a handle is like
//! killing a process: its unfinished operations may or may not take effect.

mod sparse;

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::{Arc, Mutex, MutexGuard};

use self::sparse::{SECTOR_LEN, Sparse};
use super::disk::{
    BLOCK_LEN, Birth, Completion, Disk, DiskError, FileEntry, FileId, FileStat, NameOperation, Operation, Took,
    UNDER_WAY_MAX,
};
use super::placement::is_beside_snapshots;
use crate::random::{Random, spread};

/// A simulated device with one directory.
#[derive(Debug)]
pub struct SimDisk {
    device: Arc<Mutex<Device>>,
    handle: u64,
}

impl Clone for SimDisk {
    fn clone(&self) -> Self {
        let mut device = self.device();
        device.handles += 1;
        Self { device: Arc::clone(&self.device), handle: device.handles }
    }
}

impl Drop for SimDisk {
    fn drop(&mut self) {
        // A poisoned lock means that the test has already failed.
        let Ok(mut device) = self.device.lock() else { return };
        let (own, others) = mem::take(&mut device.in_flight).into_iter().partition(|under| under.handle == self.handle);
        device.in_flight = others;
        let own: Vec<InFlight> = own;
        for InFlight { mut work, .. } in own {
            if device.random.one_in(2) {
                // Ignore the result: the handle that submitted the operation is being dropped.
                let _ = device.perform(&mut work);
            }
        }
    }
}

/// The sizes of the volumes that hold a disk's files, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Volumes {
    /// The volume of the log, and of all files unless there is a second one.
    pub log: u64,
    /// The second volume, for the snapshots and the files beside them.
    pub snapshots: Option<u64>,
    /// What the file system says of their free space.
    pub shown: Shown,
}

/// What a file system says of its free space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shown {
    /// What is free.
    Truth,
    /// Far more, because the limit is a quota.
    Plenty,
    /// That it does not know.
    Nothing,
}

/// An operation that was submitted.
#[derive(Debug)]
struct InFlight {
    handle: u64,
    work: Work,
    token: u64,
}

#[derive(Debug)]
enum Work {
    File(FileId, Operation),
    Remove(String),
    /// A directory sync. The value is the number of directory changes that were complete when the sync was submitted.
    /// The sync makes only those changes durable.
    SyncNames(u64),
}

#[derive(Debug, Default)]
struct Device {
    /// Contents by inode.
    inodes: BTreeMap<u64, Inode>,
    /// The inode of each file name, as a running process sees it. This includes directory changes that are not synced
    /// yet.
    names: BTreeMap<String, u64>,
    /// Names as they were when the directory was last synced.
    names_synced: BTreeMap<String, u64>,
    /// Directory changes since the last sync, in order.
    name_changes: Vec<NameChange>,
    /// The number of directory changes that are already synced. They precede the changes in `name_changes`.
    name_changes_synced: u64,
    open: BTreeMap<u32, (u64, String)>,
    next_inode: u64,
    next_file: u32,
    handles: u64,
    in_flight: Vec<InFlight>,
    /// The number of directory changes and the names at the last call of [`Disk::has_directory_changed`].
    names_seen: (u64, BTreeMap<String, u64>),
    /// Whether durable writes complete within `submit`.
    writes_at_once: bool,
    /// When a write finishes within `submit`, its completion waits here until it is collected. The `u64` is the id of
    /// the disk handle that submitted the write.
    finished: Vec<(u64, Completion)>,
    /// Writes that were in flight when the power was cut: inode, offset, bytes.
    interrupted: Vec<(u64, u64, Vec<u8>)>,
    /// The number of disk operations so far, for [`SimDisk::cut_power_after`].
    operations: u64,
    /// The operations so far, in order. Each entry holds the operation's name, the file and the offset.
    history: Vec<(&'static str, String, u64)>,
    cut_after: Option<u64>,
    capacity: Option<u64>,
    volumes: Option<Volumes>,
    /// Whether overwriting existing data needs free space, as on a copy-on-write file system.
    copies_on_write: bool,
    /// Whether renames fail for lack of space.
    names_full: bool,
    /// The birth of all files.
    birth: Birth,
    writes: u64,
    syncs: u64,
    fail_write: Option<u64>,
    fail_sync: Option<u64>,
    random: Random,
}

#[derive(Clone, Debug)]
enum NameChange {
    Link(String, u64),
    Unlink(String),
    Rename(String, String, u64),
}

impl NameChange {
    fn apply(&self, names: &mut BTreeMap<String, u64>) {
        match self {
            Self::Link(name, inode) => {
                names.insert(name.clone(), *inode);
            }
            Self::Unlink(name) => {
                names.remove(name);
            }
            Self::Rename(source, target, inode) => {
                names.remove(source);
                names.insert(target.clone(), *inode);
            }
        }
    }
}

#[derive(Clone, Debug, Default)]
struct Inode {
    /// The contents that a running process reads.
    bytes: Sparse,
    /// The contents known to be durable.
    synced: Sparse,
    /// The sectors written since the last sync. A power failure may lose their new contents.
    dirty: Vec<usize>,
    /// The highest offset that any write may have reached since the file was created or loaded. A write of zeros counts
    /// too.
    written: usize,
    /// Counts the changes of the contents, in place of a modification time.
    modified: i64,
    is_linked: bool,
}

impl Inode {
    fn write(&mut self, offset: usize, bytes: &[u8]) {
        let end = offset + bytes.len();
        self.bytes.write(offset, bytes);
        self.written = self.written.max(end);
        self.modified += 1;
        self.dirty.extend(offset / SECTOR_LEN..end.div_ceil(SECTOR_LEN));
    }

    /// Whether the range was written, not just preallocated.
    fn is_written(&self, offset: usize, len: usize) -> bool {
        offset < self.written || self.bytes.has_data(offset, len)
    }

    fn sync(&mut self) {
        self.synced.resize(self.bytes.len());
        for sector in self.dirty.drain(..) {
            self.synced.copy_sector(&self.bytes, sector);
        }
    }

    /// Returns the file's contents after a simulated power failure.
    fn after_cut(&self, random: &mut Random) -> Sparse {
        let mut bytes = self.synced.clone();
        // Each unsynced sector survives with probability `odds` / 4. The value 0 loses all these sectors, and 4 keeps
        // them all. Both extremes are included because they would rarely occur by chance.
        let odds = [0, 1, 2, 4][random.index(4)];
        if self.bytes.len() != bytes.len() && random.one_in(2) {
            bytes.resize(self.bytes.len());
        }
        for &sector in self.dirty.iter().collect::<BTreeSet<_>>() {
            if sector * SECTOR_LEN < self.bytes.len() && random.below(4) < odds {
                bytes.copy_sector(&self.bytes, sector);
            }
        }
        bytes
    }
}

impl Default for SimDisk {
    fn default() -> Self {
        Self::new(1)
    }
}

impl SimDisk {
    /// An empty disk; `seed` decides the order in which completions come back.
    pub fn new(seed: u64) -> Self {
        let random = Random::xorshift(spread(seed));
        Self { device: Arc::new(Mutex::new(Device { random, ..Device::default() })), handle: 0 }
    }

    /// A disk that holds these files durably.
    pub fn with_files(files: impl IntoIterator<Item = (String, Vec<u8>)>) -> Self {
        Self::with_contents(files.into_iter().map(|(name, bytes)| (name, Sparse::of(&bytes))))
    }

    fn with_contents(files: impl Iterator<Item = (String, Sparse)>) -> Self {
        let disk = Self::new(1);
        files.for_each(|(name, bytes)| disk.device().add_file(name, bytes));
        disk
    }

    fn device(&self) -> MutexGuard<'_, Device> {
        self.device.lock().expect("the simulated device's lock is poisoned")
    }

    /// The files as a running process sees them.
    pub fn files(&self) -> BTreeMap<String, Vec<u8>> {
        let device = self.device();
        device.names.iter().map(|(name, inode)| (name.clone(), device.inodes[inode].bytes.to_vec())).collect()
    }

    /// Number of operations so far.
    pub fn operations(&self) -> u64 {
        self.device().operations
    }

    /// A trace of the operations, one line each.
    pub fn history(&self) -> Vec<String> {
        self.device().history.iter().map(|(operation, file, offset)| format!("{operation} {file} {offset}")).collect()
    }

    /// Simulates a power failure once the disk has performed `operations` operations in total. Every later operation
    /// fails and changes nothing.
    pub fn cut_power_after(&self, operations: u64) {
        self.device().cut_after = Some(operations);
    }

    /// Whether the power was cut.
    pub fn is_cut(&self) -> bool {
        self.device().is_cut()
    }

    /// The disk as it would be if the power failed now. The seed decides which unsynced changes survive.
    pub fn crash_image(&self, seed: u64) -> Self {
        let device = self.device();
        let mut random = Random::xorshift(spread(seed));
        random.next_u64();
        let mut inodes = device.inodes.clone();
        for (inode, offset, bytes) in &device.interrupted {
            if let Some(inode) = inodes.get_mut(inode) {
                inode.write(*offset as usize, bytes);
            }
        }
        // Writes that are still in flight may also have reached the medium.
        for InFlight { work, .. } in &device.in_flight {
            if let Work::File(file, Operation::Write { offset, block, .. }) = work
                && let Some((inode, _)) = device.open.get(&file.0)
                && let Some(inode) = inodes.get_mut(inode)
            {
                inode.write(*offset as usize, block.bytes());
            }
        }
        // Any subset of the unsynced directory changes survives. The survivors apply in their original order.
        let mut names = device.names_synced.clone();
        for change in &device.name_changes {
            if random.one_in(2) {
                continue;
            }
            change.apply(&mut names);
        }
        let files = names.into_iter().map(|(name, inode)| {
            let bytes = inodes.get(&inode).map(|inode| inode.after_cut(&mut random)).unwrap_or_default();
            (name, bytes)
        });
        Self::with_contents(files)
    }

    /// The disk after the process was killed without a power failure. All written data survives.
    pub fn restart(&self) -> Self {
        Self::with_files(self.files())
    }

    /// Sets the total capacity in bytes. `None` means unlimited.
    pub fn set_capacity(&self, capacity: Option<u64>) {
        self.device().capacity = capacity;
    }

    /// Puts the files on these volumes. The capacity applies besides.
    pub fn set_volumes(&self, volumes: Volumes) {
        self.device().volumes = Some(volumes);
    }

    /// Total bytes of the files on the volume of the log, and on the second one.
    pub fn used_by_volume(&self) -> [u64; 2] {
        [false, true].map(|is_second| self.device().used_on(is_second))
    }

    /// Sets whether overwriting needs free space, as on btrfs. If so, an overwrite that runs out of space may leave
    /// partial data.
    pub fn set_copies_on_write(&self, copies_on_write: bool) {
        self.device().copies_on_write = copies_on_write;
    }

    /// Sets the birth of all files. It is unknown at first, and in every disk that is made from this one.
    pub fn set_birth(&self, birth: Birth) {
        self.device().birth = birth;
    }

    /// Sets whether renames fail for lack of space.
    pub fn set_names_full(&self, names_full: bool) {
        self.device().names_full = names_full;
    }

    /// Sets whether durable writes complete before `submit` returns. This simulates the small writes for which `os`
    /// uses blocking system calls.
    pub fn set_writes_at_once(&self, writes_at_once: bool) {
        self.device().writes_at_once = writes_at_once;
    }

    /// Total bytes of all files.
    pub fn used(&self) -> u64 {
        self.device().used()
    }

    /// Makes one future write fail. `n` is 1 for the next write, 2 for the write after that, and so on.
    pub fn fail_write(&self, n: u64) {
        let mut device = self.device();
        device.fail_write = Some(device.writes + n);
    }

    /// Makes the `n`-th sync from now on fail (1: the next). A durable write counts as a sync.
    pub fn fail_sync(&self, n: u64) {
        let mut device = self.device();
        device.fail_sync = Some(device.syncs + n);
    }

    /// Returns the number of writes and the number of syncs so far. A durable write counts as one of each.
    pub fn counts(&self) -> (u64, u64) {
        let device = self.device();
        (device.writes, device.syncs)
    }

    /// Durably modifies a file outside the `Disk` interface, to inject corruption.
    ///
    /// # Panics
    /// If there is no such file.
    pub fn damage(&self, name: &str, change: impl FnOnce(&mut Vec<u8>)) {
        let mut device = self.device();
        let inode = device.names[name];
        let inode = device.inodes.get_mut(&inode).expect("a named inode exists");
        let mut bytes = inode.bytes.to_vec();
        change(&mut bytes);
        inode.bytes = Sparse::of(&bytes);
        inode.synced = inode.bytes.clone();
        inode.dirty.clear();
        inode.modified += 1;
    }

    /// Flips the bits `mask` of one byte, as a failing medium would. Unlike [`Self::damage`], this keeps the file's
    /// modification time, and makes nothing durable.
    ///
    /// # Panics
    /// If there is no such file.
    pub fn rot(&self, name: &str, offset: usize, mask: u8) {
        let mut device = self.device();
        let inode = device.names[name];
        let inode = device.inodes.get_mut(&inode).expect("a named inode exists");
        let is_synced = !inode.dirty.contains(&(offset / SECTOR_LEN));
        for bytes in [Some(&mut inode.bytes), is_synced.then_some(&mut inode.synced)].into_iter().flatten() {
            let mut byte = [0];
            if bytes.read(offset as u64, &mut byte) == 1 {
                bytes.write(offset, &[byte[0] ^ mask]);
            }
        }
    }

    /// Simulates the loss of a file: removes it durably, without going through the `Disk` interface.
    pub fn lose(&self, name: &str) {
        let mut device = self.device();
        device.names.remove(name);
        device.names_synced.remove(name);
    }

    /// Gives a file a second name, as `ln` does.
    pub fn link(&self, name: &str, second: &str) {
        let mut device = self.device();
        let inode = device.names[name];
        device.inodes.get_mut(&inode).expect("a named inode exists").is_linked = true;
        device.names.insert(second.to_owned(), inode);
    }

    /// Durably gives `name` to a new file with these bytes, as another program would.
    pub fn replace(&self, name: &str, bytes: &[u8]) {
        self.device().add_file(name.to_owned(), Sparse::of(bytes));
    }
}

impl Device {
    fn add_file(&mut self, name: String, bytes: Sparse) {
        let inode = self.next_inode;
        self.next_inode += 1;
        self.inodes.insert(inode, Inode { synced: bytes.clone(), bytes, ..Inode::default() });
        self.names.insert(name.clone(), inode);
        self.names_synced.insert(name, inode);
    }

    fn stat(&self, inode: u64) -> FileStat {
        let Inode { modified, is_linked, .. } = self.inodes[&inode];
        FileStat { identity: (0, inode), modified, birth: self.birth, is_linked }
    }

    fn used(&self) -> u64 {
        self.names.values().map(|inode| self.inodes[inode].bytes.len() as u64).sum()
    }

    fn is_on_second_volume(&self, name: &str) -> bool {
        self.volumes.is_some_and(|volumes| volumes.snapshots.is_some()) && is_beside_snapshots(name)
    }

    fn used_on(&self, is_second: bool) -> u64 {
        let files = self.names.iter().filter(|(name, _)| self.is_on_second_volume(name) == is_second);
        files.map(|(_, inode)| self.inodes[inode].bytes.len() as u64).sum()
    }

    fn free_on(&self, is_second: bool) -> u64 {
        let size = self.volumes.and_then(|volumes| if is_second { volumes.snapshots } else { Some(volumes.log) });
        let of_volume = size.map(|size| size.saturating_sub(self.used_on(is_second)));
        of_volume.into_iter().chain(self.capacity.map(|all| all.saturating_sub(self.used()))).min().unwrap_or(u64::MAX)
    }

    fn shown_on(&self, is_second: bool) -> u64 {
        match self.volumes.map_or(Shown::Truth, |volumes| volumes.shown) {
            Shown::Truth => self.free_on(is_second),
            Shown::Plenty => 1 << 40,
            Shown::Nothing => u64::MAX,
        }
    }

    fn is_cut(&self) -> bool {
        self.cut_after.is_some_and(|after| self.operations >= after)
    }

    /// Counts an operation. Fails if the power is off.
    fn begin(&mut self, operation: &'static str, file: &str, offset: u64) -> Result<(), DiskError> {
        if self.is_cut() {
            return Err(failed(operation, file, offset, "the power is off"));
        }
        self.operations += 1;
        self.history.push((operation, file.to_owned(), offset));
        Ok(())
    }

    fn file(&self, file: FileId) -> (u64, String) {
        self.open.get(&file.0).cloned().unwrap_or_else(|| panic!("use of {file:?}, which is not open"))
    }

    fn opened(&mut self, inode: u64, name: &str) -> FileId {
        self.next_file += 1;
        self.open.insert(self.next_file, (inode, name.to_owned()));
        FileId(self.next_file)
    }

    fn sync(&mut self, inode: u64, name: &str) -> Result<(), DiskError> {
        self.syncs += 1;
        if self.fail_sync == Some(self.syncs) {
            return Err(failed("sync", name, 0, "injected"));
        }
        if let Some(inode) = self.inodes.get_mut(&inode) {
            inode.sync();
        }
        Ok(())
    }

    fn carry_out(&mut self, mut work: Work, token: u64) -> Completion {
        let result = self.perform(&mut work);
        let block = match work {
            Work::File(_, Operation::Write { block, .. } | Operation::Read { block, .. }) => Some(block),
            Work::File(_, Operation::Sync | Operation::Free { .. }) | Work::Remove(_) | Work::SyncNames(_) => None,
        };
        Completion { token, block, result, took: Took::default() }
    }

    fn perform(&mut self, work: &mut Work) -> Result<(), DiskError> {
        match work {
            Work::File(file, operation) => self.perform_on_file(*file, operation),
            Work::Remove(name) => self.remove(name),
            Work::SyncNames(through) => self.sync_names(*through),
        }
    }

    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        self.begin("remove", name, 0)?;
        if self.names.remove(name).is_none() {
            return Err(DiskError::NotFound { file: name.to_owned() });
        }
        self.name_changes.push(NameChange::Unlink(name.to_owned()));
        Ok(())
    }

    /// Total number of directory changes so far.
    fn name_changes_made(&self) -> u64 {
        self.name_changes_synced + self.name_changes.len() as u64
    }

    /// Makes all directory changes up to number `through` durable. Changes are numbered from 1 over the whole life of
    /// the disk, so some of them may be durable already.
    fn sync_names(&mut self, through: u64) -> Result<(), DiskError> {
        self.begin("sync-directory", "", 0)?;
        self.syncs += 1;
        if self.fail_sync == Some(self.syncs) {
            return Err(failed("sync", "", 0, "injected"));
        }
        let count = through.saturating_sub(self.name_changes_synced) as usize;
        for change in self.name_changes.drain(..count) {
            change.apply(&mut self.names_synced);
        }
        self.name_changes_synced += count as u64;
        if self.name_changes.is_empty() {
            self.free_unreachable();
        }
        Ok(())
    }

    /// Frees the memory of removed files, unless they are still open or a power failure could undo their removal.
    fn free_unreachable(&mut self) {
        let open = self.open.values().map(|(inode, _)| inode);
        let reachable = self.names.values().chain(self.names_synced.values()).chain(open);
        self.inodes.retain(|inode, _| reachable.clone().any(|other| other == inode));
    }

    fn perform_on_file(&mut self, file: FileId, operation: &mut Operation) -> Result<(), DiskError> {
        let (inode, name) = self.file(file);
        match operation {
            Operation::Write { offset, block, durable } => {
                let begun = self.begin(if *durable { "write-durable" } else { "write" }, &name, *offset);
                if begun.is_err() {
                    // The power is cut, so the write fails. But it was submitted before the cut, so its data may still
                    // reach the disk.
                    self.interrupted.push((inode, *offset, block.bytes().to_vec()));
                }
                begun?;
                self.writes += 1;
                if self.fail_write == Some(self.writes) {
                    return Err(failed("write", &name, *offset, "injected"));
                }
                let len = self.inodes[&inode].bytes.len() as u64;
                let growth = (*offset + block.len() as u64).saturating_sub(len);
                let copied = self.copies_on_write && self.inodes[&inode].is_written(*offset as usize, block.len());
                let needed = if copied { block.len() as u64 } else { growth };
                if needed > self.free_on(self.is_on_second_volume(&name)) {
                    if growth == 0 {
                        let sectors = self.random.index(block.len() / SECTOR_LEN);
                        let written = &block.bytes()[..sectors * SECTOR_LEN];
                        self.inodes.get_mut(&inode).expect("an open inode").write(*offset as usize, written);
                    }
                    return Err(DiskError::Full { file: name });
                }
                self.inodes.get_mut(&inode).expect("an open inode").write(*offset as usize, block.bytes());
                if *durable { self.sync(inode, &name) } else { Ok(()) }
            }
            Operation::Sync => {
                self.begin("sync", &name, 0)?;
                self.sync(inode, &name)
            }
            Operation::Free { offset, .. } => {
                self.begin("free", &name, *offset)?;
                let inode = self.inodes.get_mut(&inode).expect("an open inode");
                inode.bytes.truncate(*offset as usize);
                inode.sync();
                Ok(())
            }
            Operation::Read { offset, block } => {
                self.begin("read", &name, *offset)?;
                let len = self.inodes[&inode].bytes.read(*offset, block.bytes_mut());
                block.bytes_mut()[len..].fill(0);
                Ok(())
            }
        }
    }
}

fn failed(operation: &'static str, file: &str, offset: u64, message: &str) -> DiskError {
    DiskError::Failed { operation, file: file.to_owned(), offset, message: message.to_owned() }
}

impl Disk for SimDisk {
    fn list(&mut self) -> Result<Vec<FileEntry>, DiskError> {
        let device = self.device();
        let entries = device.names.iter();
        Ok(entries
            .map(|(name, inode)| FileEntry { name: name.clone(), len: device.inodes[inode].bytes.len() as u64 })
            .collect())
    }

    fn create(&mut self, name: &str, len: u64) -> Result<FileId, DiskError> {
        let mut device = self.device();
        device.begin("create", name, 0)?;
        if device.names.contains_key(name) {
            return Err(failed("create", name, 0, "it exists"));
        }
        if len > device.free_on(device.is_on_second_volume(name))
            || device.capacity.is_some_and(|all| device.used() > all)
        {
            return Err(DiskError::Full { file: name.to_owned() });
        }
        let inode = device.next_inode;
        device.next_inode += 1;
        device.inodes.insert(inode, Inode { bytes: Sparse::zeroed(len as usize), ..Inode::default() });
        device.names.insert(name.to_owned(), inode);
        device.name_changes.push(NameChange::Link(name.to_owned(), inode));
        Ok(device.opened(inode, name))
    }

    fn open(&mut self, name: &str) -> Result<FileId, DiskError> {
        let mut device = self.device();
        let Some(&inode) = device.names.get(name) else { return Err(DiskError::NotFound { file: name.to_owned() }) };
        Ok(device.opened(inode, name))
    }

    fn free_bytes(&mut self) -> u64 {
        self.device().shown_on(false)
    }

    fn free_bytes_for_snapshots(&mut self) -> Option<u64> {
        let device = self.device();
        device.volumes?.snapshots.map(|_| device.shown_on(true))
    }

    fn len(&mut self, file: FileId) -> Result<u64, DiskError> {
        let device = self.device();
        let (inode, _) = device.file(file);
        Ok(device.inodes[&inode].bytes.len() as u64)
    }

    fn stat(&mut self, name: &str) -> Option<FileStat> {
        let device = self.device();
        device.names.get(name).map(|&inode| device.stat(inode))
    }

    fn stat_open(&mut self, file: FileId) -> Result<FileStat, DiskError> {
        let device = self.device();
        Ok(device.stat(device.file(file).0))
    }

    fn has_directory_changed(&mut self) -> bool {
        let mut device = self.device();
        let has_changed = device.name_changes_made() != device.names_seen.0 || device.names != device.names_seen.1;
        if has_changed {
            device.names_seen = (device.name_changes_made(), device.names.clone());
        }
        has_changed
    }

    fn truncate(&mut self, file: FileId, len: u64) -> Result<(), DiskError> {
        let mut device = self.device();
        let (inode, name) = device.file(file);
        device.begin("truncate", &name, len)?;
        let inode = device.inodes.get_mut(&inode).expect("an open inode");
        inode.bytes.truncate(len as usize);
        inode.sync();
        Ok(())
    }

    fn close(&mut self, file: FileId) {
        let mut device = self.device();
        let is_meant = |under: &InFlight| matches!(under.work, Work::File(of, _) if of == file);
        assert!(!device.in_flight.iter().any(is_meant), "file closed with an operation in flight");
        device.open.remove(&file.0);
    }

    fn read(&mut self, file: FileId, offset: u64, buffer: &mut [u8]) -> Result<usize, DiskError> {
        let device = self.device();
        let (inode, _) = device.file(file);
        Ok(device.inodes[&inode].bytes.read(offset, buffer))
    }

    fn rename(&mut self, source: &str, target: &str) -> Result<(), DiskError> {
        let mut device = self.device();
        device.begin("rename", source, 0)?;
        if device.names_full {
            return Err(DiskError::Full { file: target.to_owned() });
        }
        let Some(inode) = device.names.remove(source) else {
            return Err(DiskError::NotFound { file: source.to_owned() });
        };
        device.names.insert(target.to_owned(), inode);
        device.name_changes.push(NameChange::Rename(source.to_owned(), target.to_owned(), inode));
        Ok(())
    }

    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        self.device().remove(name)
    }

    fn sync_directory(&mut self) -> Result<(), DiskError> {
        let mut device = self.device();
        let all = device.name_changes_made();
        device.sync_names(all)
    }

    fn submit(&mut self, file: FileId, operation: Operation, token: u64) -> Result<(), DiskError> {
        let mut device = self.device();
        assert!(device.in_flight.len() < UNDER_WAY_MAX, "too many operations in flight");
        let (_, name) = device.file(file);
        if device.is_cut() {
            return Err(failed("submit", &name, 0, "the power is off"));
        }
        if let Operation::Write { offset, block, .. } = &operation {
            assert!(offset.is_multiple_of(BLOCK_LEN as u64), "unaligned write at {offset}");
            assert!(!block.is_empty(), "empty write");
        }
        let is_at_once = device.writes_at_once && matches!(operation, Operation::Write { durable: true, .. });
        let work = Work::File(file, operation);
        if is_at_once {
            let completion = device.carry_out(work, token);
            device.finished.push((self.handle, completion));
        } else {
            device.in_flight.push(InFlight { handle: self.handle, work, token });
        }
        Ok(())
    }

    fn submit_names(&mut self, operation: NameOperation, token: u64) -> Result<(), DiskError> {
        let mut device = self.device();
        assert!(device.in_flight.len() < UNDER_WAY_MAX, "too many operations in flight");
        if device.is_cut() {
            return Err(failed("submit", "", 0, "the power is off"));
        }
        let work = match operation {
            NameOperation::Remove(name) => Work::Remove(name),
            NameOperation::Sync => Work::SyncNames(device.name_changes_made()),
        };
        device.in_flight.push(InFlight { handle: self.handle, work, token });
        Ok(())
    }

    fn wait(&mut self, block: bool, done: &mut Vec<Completion>) -> Result<(), DiskError> {
        let mut device = self.device();
        let before = done.len();
        done.extend(
            device.finished.extract_if(.., |(handle, _)| *handle == self.handle).map(|(_, completion)| completion),
        );
        if done.len() > before {
            return Ok(());
        }
        let own = device.in_flight.iter().filter(|under| under.handle == self.handle).count() as u64;
        if !block || own == 0 {
            return Ok(());
        }
        // Complete one operation at a time, in random order.
        let nth = device.random.below(own) as usize;
        let index = device.in_flight.iter().enumerate().filter(|(_, under)| under.handle == self.handle).nth(nth);
        let index = index.map_or(0, |(index, _)| index);
        let InFlight { work, token, .. } = device.in_flight.remove(index);
        done.push(device.carry_out(work, token));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::disk::BlockBuf;
    use super::*;

    fn write(disk: &mut SimDisk, file: FileId, offset: u64, fill: u8, durable: bool) -> Result<(), DiskError> {
        let mut block = BlockBuf::zeroed(BLOCK_LEN);
        block.bytes_mut().fill(fill);
        disk.submit(file, Operation::Write { offset, block, durable }, 0)?;
        let mut done = Vec::new();
        disk.wait(true, &mut done)?;
        done.pop().expect("one write was in flight").result
    }

    #[test]
    fn only_synced_writes_are_guaranteed_to_survive_a_crash() {
        let mut disk = SimDisk::new(3);
        let file = disk.create("a", 4 * BLOCK_LEN as u64).expect("disk space");
        disk.sync_directory().expect("no fault");
        write(&mut disk, file, 0, 1, true).expect("no fault");
        write(&mut disk, file, BLOCK_LEN as u64, 2, false).expect("no fault");
        let mut torn = [false; 2];
        for seed in 0..64 {
            let image = disk.crash_image(seed).files();
            let bytes = &image["a"];
            assert!(bytes[..BLOCK_LEN].iter().all(|&byte| byte == 1));
            let unsynced = &bytes[BLOCK_LEN..2 * BLOCK_LEN];
            for sector in unsynced.chunks(SECTOR_LEN) {
                assert!(sector.iter().all(|&byte| byte == sector[0]), "a sector is whole");
                torn[usize::from(sector[0] == 2)] = true;
            }
        }
        assert_eq!(torn, [true; 2], "both outcomes occur");
    }

    #[test]
    fn file_names_are_durable_only_after_a_directory_sync() {
        let mut disk = SimDisk::new(3);
        disk.create("a", 0).expect("disk space");
        let outcomes: Vec<bool> = (0..32).map(|seed| disk.crash_image(seed).files().contains_key("a")).collect();
        assert!(outcomes.contains(&true) && outcomes.contains(&false));
        disk.sync_directory().expect("no fault");
        assert!((0..32).all(|seed| disk.crash_image(seed).files().contains_key("a")));
    }

    #[test]
    fn a_background_directory_sync_covers_only_earlier_changes() {
        let mut disk = SimDisk::new(3);
        for name in ["a", "b"] {
            disk.create(name, 0).expect("disk space");
        }
        disk.sync_directory().expect("no fault");
        let mut done = Vec::new();
        disk.submit_names(NameOperation::Remove("a".to_owned()), 1).expect("power");
        assert!(disk.files().contains_key("a"), "the removal is still in flight");
        disk.wait(true, &mut done).expect("power");
        disk.submit_names(NameOperation::Sync, 2).expect("power");
        disk.remove("b").expect("it is there");
        disk.wait(true, &mut done).expect("power");
        assert_eq!(
            done.iter().map(|done| (done.token, done.result.is_ok())).collect::<Vec<_>>(),
            [(1, true), (2, true)]
        );
        let images: Vec<_> = (0..32).map(|seed| disk.crash_image(seed).files()).collect();
        assert!(images.iter().all(|files| !files.contains_key("a")));
        assert!(images.iter().any(|files| files.contains_key("b")), "the removal of b came after the sync");
    }

    #[test]
    fn injected_faults_occur_as_configured() {
        let mut disk = SimDisk::new(1);
        let file = disk.create("a", BLOCK_LEN as u64).expect("disk space");
        disk.fail_write(2);
        assert!(write(&mut disk, file, 0, 1, false).is_ok());
        assert!(write(&mut disk, file, 0, 1, false).is_err());
        disk.set_capacity(Some(disk.used()));
        assert!(matches!(disk.create("b", 1), Err(DiskError::Full { .. })));
        disk.cut_power_after(disk.operations());
        assert!(disk.sync_directory().is_err());
    }
}
