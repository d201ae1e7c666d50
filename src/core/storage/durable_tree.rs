//! A durable tree on any [`Disk`].
//!
//! [`DurableTree`] combines the log core, the tree and recovery, and runs on the calling thread. (The server runs the
//! same components on its own threads.) Each call returns only when its change is durable. The next
//! [`DurableTree::over`] on the same directory recovers all changes. `zoo_server::Storage` is the public API for
//! a durable tree in a real directory.

use std::collections::BTreeMap;

use thiserror::Error;

use super::disk::{Completion, Disk, DiskError};
use super::engine::{self, Command, FileEvent, LogCore, Report};
use super::error::StorageError;
use super::image::ImageSource;
use super::log::BatchBuilder;
use super::recovery::{self, Recovered};
use crate::ids::{SessionId, Zxid};
use crate::time::WallTime;
use crate::tree::{self, Tree};
use crate::wire;
use crate::wire::acl::AclList;
use crate::wire::error_code::ErrorCode;
use crate::wire::op::OpCode;
use crate::wire::stat::Stat;
use crate::wire::txn::{CreateKind, CreateTxn, SubTxn, Txn, TxnDigest, TxnHeader, TxnRecord};

/// Options of a [`DurableTree`].
#[derive(Clone, Debug)]
pub struct DurableTreeOptions {
    /// Options of the log core.
    pub core: engine::Options,
    /// Options of the tree.
    pub tree: tree::Options,
    /// Number of changes between automatic snapshots (`snapCount`). 0 disables them.
    pub snapshot_every: u64,
    /// The id for a new log. Must be random, because it is used to detect data from another log.
    pub log_id: u64,
}

impl DurableTreeOptions {
    /// Creates the default options, with `log_id` as the id of the log.
    pub fn new(log_id: u64) -> Self {
        let (core, tree) = (engine::Options::default(), tree::Options::default());
        Self { core, tree, snapshot_every: 100_000, log_id }
    }
}

/// Why an operation was refused. The operation has changed nothing, unless the error is [`OperationError::Failed`].
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum OperationError {
    /// The znode does not exist or, for `create`, its parent does not.
    #[error("no znode at {0}")]
    NoNode(String),
    /// The znode exists.
    #[error("{0} exists")]
    NodeExists(String),
    /// The znode has children.
    #[error("{0} has children")]
    NotEmpty(String),
    /// The parent is an ephemeral znode, so a child would be lost when the parent's session ends. Such a parent can
    /// exist if a server used this directory earlier.
    #[error("an ephemeral znode cannot have children")]
    EphemeralParent,
    /// The caller passed a negative version for a new znode. That is not allowed, because clients use -1 to mean "any
    /// version".
    #[error("the version must not be negative")]
    NegativeVersion,
    /// The new version that the caller passed is not the znode's current version plus one. The caller has therefore not
    /// seen the current data.
    #[error("version {given} is not the successor of {present}")]
    BadVersion {
        /// The znode's version.
        present: i32,
        /// The version that the caller passed.
        given: i32,
    },
    /// The path is not a valid absolute ZooKeeper path, or is reserved for the server.
    #[error("path {0:?} is invalid or reserved")]
    BadPath(String),
    /// Path and data exceed the maximum record length.
    #[error("transaction too large: {len} bytes, at most {len_max} are allowed")]
    TooLong {
        /// The size of the transaction in bytes.
        len: usize,
        /// The limit in bytes.
        len_max: usize,
    },
    /// The device is full. Reads still work, and writes resume when space is available.
    #[error("no space left on the device")]
    Full,
    /// The device failed, and this storage accepts no more writes. Unacknowledged changes may or may not be recovered
    /// when the directory is reopened.
    #[error(transparent)]
    Failed(#[from] StorageError),
}

impl From<DiskError> for OperationError {
    fn from(error: DiskError) -> Self {
        Self::Failed(error.into())
    }
}

/// A durable tree in one process.
///
/// ```
/// use zoo_core::storage::sim_disk::SimDisk;
/// use zoo_core::storage::{OperationError, DurableTree, DurableTreeOptions};
/// use zoo_core::time::WallTime;
///
/// // A disk in memory stands for the directory here.
/// let disk = SimDisk::new(1);
/// let open = |disk: &SimDisk| {
///     DurableTree::over(Box::new(disk.clone()), DurableTreeOptions::new(0x5eed), Box::new(|| WallTime(0)))
/// };
///
/// let mut storage = open(&disk)?;
/// storage.create("/app", b"one", 1)?;
/// storage.set("/app", b"two", 2)?;
/// let stale = storage.set("/app", b"other", 2);
/// assert_eq!(stale, Err(OperationError::BadVersion { present: 2, given: 2 }));
/// drop(storage);
///
/// let storage = open(&disk)?;
/// let (data, stat) = storage.get("/app")?;
/// assert_eq!((data, stat.version), (&b"two"[..], 2));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct DurableTree {
    disk: Box<dyn Disk>,
    core: LogCore,
    tree: Tree,
    sessions: BTreeMap<SessionId, i32>,
    clock: Box<dyn FnMut() -> WallTime + Send>,
    snapshot_every: u64,
    since_snapshot: u64,
    /// The total log space used by all batches so far. It must not exceed `admit_through`, the total space that the log
    /// core has granted.
    admitted: u64,
    admit_through: u64,
    full: bool,
    durable: Zxid,
    failed: Option<StorageError>,
    record: Vec<u8>,
    done: Vec<Completion>,
}

impl DurableTree {
    /// Opens the directory of `disk` and recovers its data. An empty directory yields a new tree. `clock` supplies the
    /// timestamps of changes.
    ///
    /// # Errors
    /// If acknowledged data is missing or corrupted. The error names the file and the offset.
    pub fn over(
        mut disk: Box<dyn Disk>,
        options: DurableTreeOptions,
        clock: Box<dyn FnMut() -> WallTime + Send>,
    ) -> Result<Self, StorageError> {
        let how = recovery::Options { tree: options.tree, ..recovery::Options::default() };
        let Recovered { tree, sessions, log, transactions, .. } = recovery::recover(disk.as_mut(), &how, &mut |_| {})?;
        let core = LogCore::open(disk.as_mut(), options.core, &log, options.log_id)?;
        Ok(Self {
            durable: log.tail.end.zxid,
            disk,
            core,
            tree,
            sessions,
            clock,
            snapshot_every: options.snapshot_every,
            since_snapshot: transactions,
            admitted: 0,
            admit_through: 0,
            full: false,
            failed: None,
            record: Vec::new(),
            done: Vec::new(),
        })
    }

    /// The newest data and stat of a znode.
    ///
    /// # Errors
    /// [`OperationError::NoNode`], or the error of an earlier write that failed on the disk.
    pub fn get(&self, path: &str) -> Result<(&[u8], Stat), OperationError> {
        self.check_not_failed()?;
        match self.tree.view().znode(path) {
            Some(znode) => Ok((znode.data().unwrap_or_default(), znode.stat())),
            None => Err(OperationError::NoNode(path.to_owned())),
        }
    }

    /// The names of a znode's children, sorted.
    ///
    /// # Errors
    /// [`OperationError::NoNode`], or the error of an earlier write that failed on the disk.
    pub fn children(&self, path: &str) -> Result<Vec<&str>, OperationError> {
        self.check_not_failed()?;
        let znode = self.tree.view().znode(path).ok_or_else(|| OperationError::NoNode(path.to_owned()))?;
        let mut names: Vec<&str> = znode.children().collect();
        names.sort_unstable();
        Ok(names)
    }

    /// Fails if an earlier write has failed, because the tree may then contain a change that is not durable.
    fn check_not_failed(&self) -> Result<(), StorageError> {
        self.failed.clone().map_or(Ok(()), Err)
    }

    /// Creates a znode with the initial version `version`. Its parent must exist.
    ///
    /// # Errors
    /// See [`OperationError`]. Durability is guaranteed only on success.
    pub fn create(&mut self, path: &str, data: &[u8], version: i32) -> Result<Stat, OperationError> {
        let parent = check_path(path)?;
        self.check_not_failed()?;
        let view = self.tree.view();
        let parent = view.znode(parent).ok_or_else(|| OperationError::NoNode(parent.to_owned()))?;
        if view.znode(path).is_some() {
            return Err(OperationError::NodeExists(path.to_owned()));
        }
        if parent.is_ephemeral() {
            return Err(OperationError::EphemeralParent);
        }
        if version < 0 {
            return Err(OperationError::NegativeVersion);
        }
        let create = Txn::Create(CreateTxn {
            path: path.into(),
            data: Some(data),
            acl: AclList::OPEN,
            kind: CreateKind::Persistent,
            parent_cversion: parent.persisted().cversion.wrapping_add(1),
        });
        if version == 0 {
            self.change(OpCode::CREATE, create)?;
        } else {
            // A new znode always has version 0, so a `setData` must follow to set the requested version. A multi
            // applies the two operations atomically.
            let set = Txn::SetData { path: path.into(), data: Some(data), version };
            let subs = vec![SubTxn { op: OpCode::CREATE, txn: create }, SubTxn { op: OpCode::SET_DATA, txn: set }];
            self.change(OpCode::MULTI, Txn::Multi(subs))?;
        }
        self.get(path).map(|(_, stat)| stat)
    }

    /// Replaces a znode's data. `version` is the znode's new version and must be the current version plus one. A writer
    /// that has not seen the current data is therefore rejected.
    ///
    /// # Errors
    /// See [`OperationError`]. The new data is guaranteed to be durable only if the call succeeds.
    pub fn set(&mut self, path: &str, data: &[u8], version: i32) -> Result<Stat, OperationError> {
        check_path(path)?;
        let (_, stat) = self.get(path)?;
        let present = stat.version;
        if version != present.wrapping_add(1) {
            return Err(OperationError::BadVersion { present, given: version });
        }
        self.change(OpCode::SET_DATA, Txn::SetData { path: path.into(), data: Some(data), version })?;
        self.get(path).map(|(_, stat)| stat)
    }

    /// Deletes a znode that has no children.
    ///
    /// # Errors
    /// See [`OperationError`]. The deletion is guaranteed to be durable only if the call succeeds.
    pub fn delete(&mut self, path: &str) -> Result<(), OperationError> {
        check_path(path)?;
        let (_, stat) = self.get(path)?;
        if stat.num_children > 0 {
            return Err(OperationError::NotEmpty(path.to_owned()));
        }
        self.change(OpCode::DELETE, Txn::Delete { path: path.into() })
    }

    /// The zxid of the last durable transaction.
    pub fn last_zxid(&self) -> Zxid {
        self.durable
    }

    #[cfg(test)]
    pub(super) fn digest(&self) -> u64 {
        self.tree.view().digest()
    }

    /// Starts a snapshot unless one is already in progress, and waits until the snapshot is finished.
    ///
    /// # Errors
    /// [`OperationError::Failed`] if the storage fails. A full disk does not count as a failure: the snapshot is
    /// skipped, and no data is lost.
    pub fn snapshot(&mut self) -> Result<(), OperationError> {
        self.begin_snapshot();
        self.drive(|storage| !storage.core.is_snapshotting())
    }

    /// Finishes pending writes, then writes the marker file, which records how far the log is durable. Dropping the
    /// storage without this call loses no data, but the marker file is not updated.
    ///
    /// # Errors
    /// [`OperationError::Failed`] if the storage fails, for example because of a disk error.
    pub fn close(mut self) -> Result<(), OperationError> {
        self.offer_snapshot();
        self.core.handle(Command::Close);
        self.drive(|storage| storage.core.has_ended())
    }

    /// Waits for the disk operations that continue in the background after a change, and starts no new ones.
    ///
    /// # Errors
    /// [`OperationError::Failed`] if waiting for the disk fails.
    pub fn finish_io(&mut self) -> Result<(), OperationError> {
        while self.failed.is_none() && !self.core.has_ended() && self.core.has_io_in_flight() {
            self.collect_completions(true)?;
        }
        Ok(())
    }

    /// Commits a transaction: reserves log space, applies the transaction to the tree, then writes its record. The tree
    /// changes first, because the record contains the tree's new digest. If the write fails, the tree is not rolled
    /// back. That is safe, because this storage then rejects all further calls.
    fn change(&mut self, op: OpCode, txn: Txn<'_>) -> Result<(), OperationError> {
        self.check_not_failed()?;
        let zxid = self.tree.view().zxid().next();
        let header = TxnHeader { session: SessionId::NONE, cxid: 0, zxid, time: (self.clock)(), op };
        let digest = self.tree.options().digest_enabled.then_some(TxnDigest { version: TxnDigest::VERSION, tree: 0 });
        let mut record = TxnRecord { header, txn, digest };
        self.record.clear();
        record.encode(&mut self.record);
        let (len, len_max) = (self.record.len(), self.core.options().record_len_max);
        if len > len_max {
            return Err(OperationError::TooLong { len, len_max });
        }
        self.admit(len)?;
        let applied = self.tree.apply(&record.header, &record.txn, &mut Vec::new());
        assert!(applied.err == ErrorCode::OK, "{op} at {zxid} passed validation but failed with {:?}", applied.err);
        if let Some(digest) = &mut record.digest {
            digest.tree = self.tree.view().digest();
            self.record.clear();
            record.encode(&mut self.record);
        }
        let mut batch = BatchBuilder::new();
        batch.push(zxid, &self.record);
        let batch = batch.finish().expect("one record was pushed");
        self.admitted += batch.cost();
        self.core.handle(Command::Append(batch));
        self.drive(|storage| storage.durable >= zxid || storage.core.waits_for_space())?;
        if self.durable < zxid {
            // The write ran out of space, and the record may or may not be on disk. Only recovery can tell.
            let error = StorageError::Disk(DiskError::Full { file: "log".to_owned() });
            self.failed = Some(error.clone());
            return Err(error.into());
        }
        self.since_snapshot += 1;
        if self.snapshot_every > 0 && self.since_snapshot >= self.snapshot_every {
            self.begin_snapshot();
        }
        Ok(())
    }

    #[cfg(test)]
    pub(super) fn hold(&mut self, hold: engine::Hold) {
        self.core.handle(Command::Hold(hold));
    }

    fn begin_snapshot(&mut self) {
        if !self.core.is_snapshotting() && self.failed.is_none() {
            self.since_snapshot = 0;
            let source = self.image();
            self.core.handle(Command::Snapshot(source));
        }
    }

    /// Gives the log core the tree, in case another program has overwritten a file.
    fn offer_snapshot(&mut self) {
        let source = self.image();
        self.core.handle(Command::EmergencySnapshot(source));
    }

    fn image(&mut self) -> Box<ImageSource> {
        let sessions = self.sessions.iter().map(|(&session, &timeout_ms)| (session, timeout_ms)).collect();
        Box::new(ImageSource::new(self.tree.create_version(), sessions))
    }

    /// Waits until space is guaranteed for a record of `len` bytes.
    fn admit(&mut self, len: usize) -> Result<(), OperationError> {
        let cost = super::log::format::batch_cost(len + super::log::format::RECORD_HEADER_LEN);
        if self.full {
            // The disk was full at the last attempt. A tick makes the core check for free space again.
            self.full = false;
            self.core.handle(Command::Tick);
        }
        let wanted = self.admitted + cost;
        self.drive(|storage| storage.admit_through >= wanted || storage.full)?;
        if self.admit_through >= wanted { Ok(()) } else { Err(OperationError::Full) }
    }

    /// Runs the log core until `done` returns true or an error occurs.
    fn drive(&mut self, done: impl Fn(&Self) -> bool) -> Result<(), OperationError> {
        loop {
            let again = self.core.step(self.disk.as_mut());
            while let Some(report) = self.core.poll_report() {
                self.take_report(report);
            }
            if let Some(error) = &self.failed {
                return Err(error.clone().into());
            }
            if done(self) {
                return Ok(());
            }
            self.collect_completions(!again)?;
        }
    }

    fn collect_completions(&mut self, block: bool) -> Result<(), DiskError> {
        self.disk.wait(block, &mut self.done)?;
        self.done.drain(..).for_each(|completion| self.core.complete(completion));
        Ok(())
    }

    fn take_report(&mut self, report: Report) {
        match report {
            Report::Durable { through, .. } => self.durable = through,
            Report::Room(room) => {
                (self.admit_through, self.full) = (room.admit_through, room.state != engine::RoomState::Ok)
            }
            // No ticks come here, so a failed restore would never be retried.
            Report::Failed(error) | Report::Files(FileEvent::RestoreFailed { error }) => self.failed = Some(error),
            Report::SnapshotNeeded => self.offer_snapshot(),
            // The other reports need no action. They are about snapshots or files, or they answer commands that
            // `DurableTree` never sends.
            _ => {}
        }
    }
}

/// Checks that `path` is valid (`PathUtils.validatePath`) and not reserved. Returns its parent.
fn check_path(path: &str) -> Result<&str, OperationError> {
    let bad = || OperationError::BadPath(path.to_owned());
    if !wire::path::is_valid(path) || path == "/" || path == "/zookeeper" || path.starts_with("/zookeeper/") {
        return Err(bad());
    }
    let slash = path.rfind('/').ok_or_else(bad)?;
    Ok(if slash == 0 { "/" } else { &path[..slash] })
}

#[cfg(test)]
mod tests {
    use super::super::sim_disk::SimDisk;
    use super::*;

    fn options() -> DurableTreeOptions {
        let core = engine::Options {
            segment_len: 64 << 10,
            record_len_max: 4 << 10,
            snapshots_retained: 2,
            ..engine::Options::default()
        };
        DurableTreeOptions { core, snapshot_every: 20, ..DurableTreeOptions::new(7) }
    }

    fn open(disk: &SimDisk) -> DurableTree {
        let mut time = 0;
        let clock = move || {
            time += 1;
            WallTime(time)
        };
        DurableTree::over(Box::new(disk.clone()), options(), Box::new(clock)).expect("a valid directory")
    }

    #[test]
    fn data_survives_repeated_restarts_and_crashes() {
        let mut disk = SimDisk::new(5);
        let mut version = 1;
        open(&disk).create("/a", b"0", version).expect("a new znode");
        for iteration in 0..12 {
            let mut storage = open(&disk);
            for step in 0..9 {
                version += 1;
                let data = format!("{iteration}.{step}");
                storage.set("/a", data.as_bytes(), version).expect("the next version");
                storage.create(&format!("/a/{iteration}-{step}"), b"child", 0).expect("a new child");
            }
            storage.delete(&format!("/a/{iteration}-0")).expect("no children");
            if iteration % 3 == 0 {
                storage.close().expect("no fault");
                disk = disk.restart();
            } else {
                drop(storage);
                disk = disk.crash_image(iteration);
            }
            let storage = open(&disk);
            let (data, stat) = storage.get("/a").expect("it was created");
            assert_eq!((data, stat.version), (format!("{iteration}.8").as_bytes(), version));
            assert_eq!(storage.children("/a").expect("it exists").len(), 8 * (iteration as usize + 1));
        }
        assert!(disk.files().keys().any(|name| name.starts_with("snapshot.")), "snapshots were taken");
    }

    #[test]
    fn invalid_operations_are_rejected() {
        let mut storage = open(&SimDisk::new(1));
        storage.create("/a", b"", 0).expect("a new znode");
        storage.create("/a/b", b"", 3).expect("a new znode");
        let path = |path: &str| path.to_owned();
        assert_eq!(storage.create("/a", b"", 0), Err(OperationError::NodeExists(path("/a"))));
        assert_eq!(storage.create("/x/y", b"", 0), Err(OperationError::NoNode(path("/x"))));
        assert_eq!(storage.delete("/a"), Err(OperationError::NotEmpty(path("/a"))));
        assert_eq!(storage.set("/a/b", b"", 5), Err(OperationError::BadVersion { present: 3, given: 5 }));
        assert_eq!(storage.delete("/x"), Err(OperationError::NoNode(path("/x"))));
        for bad in ["", "a", "/", "/a/", "/a//b", "/./a", "/zookeeper/config", "/a\0"] {
            assert_eq!(storage.create(bad, b"", 0), Err(OperationError::BadPath(path(bad))));
        }
        assert!(matches!(storage.create("/long", &[0; 5000], 0), Err(OperationError::TooLong { .. })));
    }

    #[test]
    fn a_full_disk_rejects_writes_until_space_is_available() {
        let disk = SimDisk::new(1);
        disk.set_capacity(Some(200 << 10));
        let mut storage = open(&disk);
        let mut created = 0;
        let refused = loop {
            match storage.create(&format!("/n{created}"), &[1; 3000], 0) {
                Ok(_) => created += 1,
                Err(error) => break error,
            }
        };
        assert_eq!(refused, OperationError::Full);
        assert!(created > 5);
        assert!(storage.get("/n0").is_ok(), "reads still succeed");
        disk.set_capacity(None);
        storage.create("/more", &[1; 3000], 0).expect("disk space is available again");
        drop(storage);
        let storage = open(&disk.crash_image(3));
        assert_eq!(storage.children("/").expect("the root").len(), created + 2);
    }

    #[test]
    fn all_operations_fail_after_a_disk_failure() {
        let disk = SimDisk::new(1);
        let mut storage = open(&disk);
        storage.create("/a", b"", 0).expect("a new znode");
        disk.fail_sync(1);
        assert!(matches!(storage.create("/b", b"", 0), Err(OperationError::Failed(_))));
        assert!(matches!(storage.create("/c", b"", 0), Err(OperationError::Failed(_))));
        // Reads fail too, so that they cannot return `/b`, which may not be durable.
        assert!(matches!(storage.get("/b"), Err(OperationError::Failed(_))));
        assert!(matches!(storage.children("/"), Err(OperationError::Failed(_))));
        assert!(matches!(storage.create("/b", b"", 0), Err(OperationError::Failed(_))));
        assert!(open(&disk.restart()).get("/a").is_ok());
    }
}
