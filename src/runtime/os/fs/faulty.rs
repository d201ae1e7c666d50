//! Disk fault injection for tests of whole processes: the n-th write or sync fails or hangs.
//!
//! An operation that is made to fail is not executed at all, which simulates the worst outcome of an EIO. All other
//! operations go to the wrapped disk.

use std::str::FromStr;
use std::thread;
use std::time::Duration;

use zoo_core::storage::disk::{
    Completion, Dating, Disk, DiskError, FileEntry, FileId, FileStat, NameOperation, Operation, Took,
};

/// The fault to inject, parsed from `KIND:N`. For example, `write:100` makes writes fail with EIO, starting with the
/// 100th. Other examples are `sync:3`, `full:50` (disk full) and `hang:500`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The type of operation that fails, and how it fails.
    pub kind: FaultKind,
    /// The number of the first operation that fails, counted from 1. All later operations of that type fail too. The
    /// exception is a hang, which happens only once.
    pub from: u64,
}

/// How an operation fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultKind {
    /// A write ends with an input/output error.
    Write,
    /// A sync, or a durable write, ends with an input/output error.
    Sync,
    /// A write fails because the disk is full.
    Full,
    /// A write panics, which simulates a bug.
    Panic,
    /// A sync, or a durable write, is delayed by four seconds and then executed.
    Hang,
}

/// The duration of a hang. It is as long as a device reset, but too short for the ensemble to consider the member dead.
const HANG: Duration = Duration::from_secs(4);

impl FromStr for Fault {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = || format!("invalid fault {text:?}, expected write:N, sync:N, full:N, panic:N or hang:N");
        let (kind, from) = text.split_once(':').ok_or_else(wrong)?;
        let kind = match kind {
            "write" => FaultKind::Write,
            "sync" => FaultKind::Sync,
            "full" => FaultKind::Full,
            "panic" => FaultKind::Panic,
            "hang" => FaultKind::Hang,
            _ => return Err(wrong()),
        };
        match from.parse() {
            Ok(from @ 1..) => Ok(Self { kind, from }),
            _ => Err(wrong()),
        }
    }
}

/// A disk with a [`Fault`].
pub struct FaultyDisk<D> {
    disk: D,
    fault: Fault,
    seen: u64,
    failed: Vec<Completion>,
    names: Vec<(FileId, String)>,
}

impl<D: Disk> FaultyDisk<D> {
    /// Wraps `disk` and injects `fault` into its operations.
    pub fn new(disk: D, fault: Fault) -> Self {
        Self { disk, fault, seen: 0, failed: Vec::new(), names: Vec::new() }
    }

    /// Counts `operation`, and returns whether it must fail. A `Hang` fault sleeps here instead of failing.
    fn count_and_check(&mut self, operation: &Operation) -> bool {
        let counts = match (self.fault.kind, operation) {
            (FaultKind::Write | FaultKind::Full | FaultKind::Panic, Operation::Write { .. }) => true,
            (FaultKind::Sync | FaultKind::Hang, Operation::Write { durable, .. }) => *durable,
            (FaultKind::Sync | FaultKind::Hang, Operation::Sync) => true,
            (FaultKind::Write | FaultKind::Full | FaultKind::Panic, Operation::Sync)
            | (_, Operation::Read { .. } | Operation::Free { .. }) => false,
        };
        self.seen += u64::from(counts);
        if self.fault.kind == FaultKind::Hang {
            if counts && self.seen == self.fault.from {
                thread::sleep(HANG);
            }
            return false;
        }
        counts && self.seen >= self.fault.from
    }

    fn name(&self, file: FileId) -> String {
        let known = self.names.iter().find(|(known, _)| *known == file);
        known.unwrap_or_else(|| panic!("file {} is not open", file.0)).1.clone()
    }

    fn fail(&self, file: FileId, operation: &'static str, offset: u64) -> DiskError {
        let file = self.name(file);
        match self.fault.kind {
            FaultKind::Full => DiskError::Full { file },
            FaultKind::Hang => panic!("a hang fault returns no error"),
            FaultKind::Panic => panic!("{operation} of {file} at offset {offset}: a panic injected by a test"),
            FaultKind::Write | FaultKind::Sync => DiskError::Failed {
                operation,
                file,
                offset,
                message: "Input/output error (injected by a test)".to_owned(),
            },
        }
    }
}

impl<D: Disk> Disk for FaultyDisk<D> {
    fn list(&mut self) -> Result<Vec<FileEntry>, DiskError> {
        self.disk.list()
    }

    fn create(&mut self, name: &str, len: u64) -> Result<FileId, DiskError> {
        let file = self.disk.create(name, len)?;
        self.names.push((file, name.to_owned()));
        Ok(file)
    }

    fn open(&mut self, name: &str) -> Result<FileId, DiskError> {
        let file = self.disk.open(name)?;
        self.names.push((file, name.to_owned()));
        Ok(file)
    }

    fn free_bytes(&mut self) -> u64 {
        self.disk.free_bytes()
    }

    fn free_bytes_for_snapshots(&mut self) -> Option<u64> {
        self.disk.free_bytes_for_snapshots()
    }

    fn is_in_memory(&self) -> bool {
        self.disk.is_in_memory()
    }

    fn len(&mut self, file: FileId) -> Result<u64, DiskError> {
        self.disk.len(file)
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

    fn date_after(&mut self, name: &str, time: i64, dating: Dating) -> bool {
        self.disk.date_after(name, time, dating)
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

    fn truncate(&mut self, file: FileId, len: u64) -> Result<(), DiskError> {
        self.disk.truncate(file, len)
    }

    fn close(&mut self, file: FileId) {
        self.names.retain(|(known, _)| *known != file);
        self.disk.close(file);
    }

    fn read(&mut self, file: FileId, offset: u64, buffer: &mut [u8]) -> Result<usize, DiskError> {
        self.disk.read(file, offset, buffer)
    }

    fn rename(&mut self, source: &str, target: &str) -> Result<(), DiskError> {
        self.disk.rename(source, target)?;
        for (_, name) in self.names.iter_mut().filter(|(_, name)| name == source) {
            target.clone_into(name);
        }
        Ok(())
    }

    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        self.disk.remove(name)
    }

    fn sync_directory(&mut self) -> Result<(), DiskError> {
        self.disk.sync_directory()
    }

    fn submit(&mut self, file: FileId, operation: Operation, token: u64) -> Result<(), DiskError> {
        if !self.count_and_check(&operation) {
            return self.disk.submit(file, operation, token);
        }
        let failed = match operation {
            Operation::Write { offset, block, .. } => {
                let result = Err(self.fail(file, "write", offset));
                Completion { token, block: Some(block), result, took: Took::default() }
            }
            Operation::Sync => {
                let result = Err(self.fail(file, "sync", 0));
                Completion { token, block: None, result, took: Took::default() }
            }
            Operation::Read { .. } | Operation::Free { .. } => panic!("faults are never injected into this operation"),
        };
        self.failed.push(failed);
        Ok(())
    }

    fn submit_names(&mut self, operation: NameOperation, token: u64) -> Result<(), DiskError> {
        self.disk.submit_names(operation, token)
    }

    fn pause(&mut self, limit: Duration) {
        if self.failed.is_empty() {
            self.disk.pause(limit);
        }
    }

    fn wait(&mut self, block: bool, done: &mut Vec<Completion>) -> Result<(), DiskError> {
        let block = block && self.failed.is_empty();
        done.append(&mut self.failed);
        self.disk.wait(block, done)
    }
}

#[cfg(test)]
mod tests {
    use zoo_core::storage::disk::BlockBuf;

    use super::*;
    use crate::os::fs::disk::{DataDisk, Options};

    #[test]
    fn faults_are_read_from_text() {
        assert_eq!("sync:3".parse(), Ok(Fault { kind: FaultKind::Sync, from: 3 }));
        for wrong in ["", "sync", "sync:", "sync:0", "read:1", "write:-1"] {
            assert!(wrong.parse::<Fault>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn the_second_durable_write_fails_and_is_not_carried_out() {
        let folder = tempfile::tempdir().expect("a folder");
        let ring = DataDisk::open(folder.path(), &Options::default()).expect("opens");
        let mut disk = FaultyDisk::new(ring, "sync:2".parse().expect("a fault"));
        let file = disk.create("log", 3 * 4096).expect("created");
        for (token, durable) in [(0, true), (1, false), (2, true)] {
            let mut block = BlockBuf::zeroed(4096);
            block.bytes_mut().fill(7);
            disk.submit(file, Operation::Write { offset: token * 4096, block, durable }, token).expect("submitted");
        }
        let mut done = Vec::new();
        while done.len() < 3 {
            disk.wait(true, &mut done).expect("waits");
        }
        for completion in done {
            assert_eq!(completion.result.is_ok(), completion.token != 2);
            assert!(completion.block.is_some());
        }
        let mut bytes = [1; 3 * 4096];
        disk.read(file, 0, &mut bytes).expect("read");
        assert_eq!((bytes[0], bytes[4096], bytes[8192]), (7, 7, 0));
    }
}
