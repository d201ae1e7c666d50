//! Exports this server's data directory in Apache's formats: a snapshot, and a log with the records after that
//! snapshot.
//!
//! The log is needed because an Apache leader may later tell this member to discard uncommitted transactions. Apache
//! can discard them from a log, but not from a snapshot.
//!
//! The log begins with an extra record, so that Apache can discard all transactions after the snapshot. When Apache
//! truncates a log to a zxid, it always keeps the first record at or after that zxid (`FileTxnLog.truncate`). The extra
//! record has the snapshot's zxid, so it is the record that Apache keeps. Without it, Apache would keep the first
//! transaction after the snapshot.

use std::collections::BTreeMap;
use std::io::{self, Write};

use simd_adler32::Adler32;
use thiserror::Error;

use super::folder::{self, Damage};
use super::txn_log::{Next, TxnLog};
use super::write::SnapWriter;
use super::{snap_file, txn_log};
use crate::ids::{SessionId, Zxid};
use crate::storage::disk::{Disk, DiskError};
use crate::storage::epochs::{ACCEPTED_NAME, CURRENT_NAME, Epochs};
use crate::storage::error::StorageError;
use crate::storage::log::LogIndex;
use crate::storage::recovery::{self, Progress, Recovered};
use crate::time::WallTime;
use crate::tree::{Tree, Version};
use crate::wire::error_code::ErrorCode;
use crate::wire::jute::{Put, Reader};
use crate::wire::op::OpCode;
use crate::wire::trust::Trust;
use crate::wire::txn::{Txn, TxnDigest, TxnHeader, TxnRecord};

/// How many bytes of the snapshot the export buffers before it writes them to the file.
const SLICE_LEN: usize = 256 << 10;

/// The format version in the header of snapshots and logs.
const VERSION: i32 = 2;
/// The database ids (`dbid`) that Apache writes in the headers of snapshot files and log files.
const SNAPSHOT_DATABASE: i64 = -1;
const LOG_DATABASE: i64 = 0;

/// Why an export failed. The caller must remove the partial output.
#[derive(Debug, Error)]
pub enum ExportError {
    /// This server's own files cannot be read.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// There is nothing to export.
    #[error("this server has no data")]
    Empty,
    /// This member is recovering: it may lack acknowledged writes. Apache's files have no way to mark a history
    /// as doubtful, so an Apache server would vote in elections with the incomplete history.
    #[error("this member may lack acknowledged writes: it must not vote before it has followed a leader")]
    InDoubt,
    /// Apache's files cannot mark that either, so the member could win an election and replace the ensemble's data.
    #[error(
        "this member has diverged, and its data could replace the ensemble's after an export; first follow \"Resolve a \
         diverged member\" in the guide"
    )]
    Diverged,
    /// A new file cannot be written.
    #[error("writing {file}: {error}")]
    Write {
        /// The file name.
        file: String,
        /// The cause.
        error: io::Error,
    },
}

impl From<DiskError> for ExportError {
    fn from(error: DiskError) -> Self {
        Self::Storage(error.into())
    }
}

/// Apache's `version-2` folders in `dataDir` and in `dataLogDir`. This server may have imported its data from them.
pub struct Imported<'a> {
    /// The folder with the snapshots.
    pub snapshots: &'a mut dyn Disk,
    /// The folder with the log.
    pub logs: &'a mut dyn Disk,
}

/// Creates the exported files.
pub trait Target {
    /// Creates a snapshot or epoch file.
    fn snapshot(&mut self, name: &str) -> io::Result<Box<dyn Write>>;
    /// Creates a log file.
    fn log(&mut self, name: &str) -> io::Result<Box<dyn Write>>;
    /// Gets the tree at the end. Freeing it takes longer than writing it, and a process that exits need not do that.
    fn dispose(&mut self, _tree: Tree) {}
}

/// The result of an export.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exported {
    /// The zxid of the last exported transaction.
    pub zxid: Zxid,
    /// The number of znodes in the newest exported state.
    pub znodes: u64,
    /// The number of sessions in the newest exported state.
    pub sessions: u64,
    /// The number of records after the snapshot.
    pub records: u64,
    /// The server's accepted and current epochs.
    pub epochs: Epochs,
}

/// Exports the data on `disk`.
///
/// # Errors
/// If this server's files are damaged, or the exported files cannot be written.
pub fn export(
    disk: &mut dyn Disk,
    how: &recovery::Options,
    imported: Option<Imported<'_>>,
    target: &mut dyn Target,
    progress: &mut dyn FnMut(Progress),
) -> Result<Exported, ExportError> {
    let mut imported = imported.filter(|_| how.is_member);
    let imported_end = imported.as_mut().and_then(|it| folder::log_end(it.logs).ok().flatten()).map(|end| end.zxid);
    let copyable = imported_end.and_then(|end| recovery::read_end(disk).ok().filter(|(last, _)| *last <= end));
    // The snapshot is written on the way, so that it is loaded only once. Corrupted data still fails the export.
    let mut base = None;
    let mut convert = |tree: &mut Tree, sessions: &BTreeMap<_, _>| {
        let may_be_copied = copyable.as_ref().is_some_and(|(last, _)| *last == tree.view().zxid());
        base = (!may_be_copied).then(|| convert_snapshot(tree, sessions, target));
    };
    let Recovered { tree, sessions, snapshot, epochs, .. } =
        recovery::recover_in_steps(disk, how, progress, &mut convert)?;
    let view = tree.view();
    if snapshot.is_none() && view.zxid() == Zxid::ZERO {
        return Err(ExportError::Empty);
    }
    match epochs.trust {
        Trust::Recovering if how.is_member => return Err(ExportError::InDoubt),
        Trust::Diverged if how.is_member => return Err(ExportError::Diverged),
        _ => {}
    }
    let (zxid, znodes, digest) = (view.zxid(), view.node_count() as u64, view.digest());
    if how.is_member {
        write_epochs(target, &epochs, zxid)?;
    }
    let exported = |records| Exported { zxid, znodes, sessions: sessions.len() as u64, records, epochs };
    if let Some(base) = base {
        target.dispose(tree);
        return convert_log(disk, base?, target).map(exported);
    }
    drop(tree);
    // If possible, copy the files that were imported from Apache, instead of converting this server's snapshot. The
    // snapshot may contain uncommitted changes, which a leader may later tell the Apache server to discard. Apache can
    // discard changes from a log, but not from a snapshot. In the imported files, those changes are still in the log.
    if let Some(imported) = imported
        && let Some(records) = copy_imported(imported, (zxid, digest), how, target, progress)?
    {
        return Ok(exported(records));
    }
    let (mut tree, sessions) = recovery::load(disk, zxid, how, progress)?;
    let base = convert_snapshot(&mut tree, &sessions, target)?;
    target.dispose(tree);
    convert_log(disk, base, target).map(exported)
}

fn write_failed(file: &str) -> impl Fn(io::Error) -> ExportError {
    move |error| ExportError::Write { file: file.to_owned(), error }
}

fn write_epochs(target: &mut dyn Target, epochs: &Epochs, last: Zxid) -> Result<(), ExportError> {
    // Apache refuses to start if the current epoch is lower than the epoch of the last zxid. A crash during
    // synchronization with a leader can leave the data in that state, so raise the current epoch. This is safe: a log
    // that has a transaction of an epoch also has all history before that epoch.
    let current = epochs.current.max(last.epoch());
    for (name, epoch) in [(ACCEPTED_NAME, epochs.accepted.max(current)), (CURRENT_NAME, current)] {
        let write = |mut out: Box<dyn Write>| out.write_all(epoch.0.to_string().as_bytes()).and_then(|()| out.flush());
        target.snapshot(name).and_then(write).map_err(write_failed(name))?;
    }
    Ok(())
}

/// Writes this state as Apache's snapshot, and returns its zxid.
fn convert_snapshot(
    tree: &mut Tree,
    sessions: &BTreeMap<SessionId, i32>,
    target: &mut dyn Target,
) -> Result<Zxid, ExportError> {
    let (zxid, sessions) = (tree.view().zxid(), sessions.iter().map(|(id, timeout_ms)| (*id, *timeout_ms)).collect());
    let name = format!("snapshot.{:x}", zxid.0);
    let written = target.snapshot(&name).and_then(|mut out| write_snapshot(&mut *out, tree.create_version(), sessions));
    // Otherwise a replay would keep all that it replaces for that version.
    tree.reclaim(usize::MAX);
    written.map(|()| zxid).map_err(write_failed(&name))
}

/// Writes the log that follows the snapshot at `base`. Returns the number of records after the snapshot.
fn convert_log(disk: &mut dyn Disk, base: Zxid, target: &mut dyn Target) -> Result<u64, ExportError> {
    let index = LogIndex::read(disk)?;
    let has_base = index.reaches_back_to().is_some_and(|zxid| zxid < base);
    let mut replay = index.replay(if has_base { Zxid(base.0 - 1) } else { base })?;
    let mut log = LogWriter::create(target, base)?;
    while let Some(piece) = replay.next_piece(disk)? {
        piece.records().try_for_each(|record| log.append(record.zxid, record.payload))?;
        replay.recycle(piece);
    }
    log.finish()
}

/// Tries to export by copying the original Apache files, from which this server imported its data.
///
/// This works only if those files still describe the state to export. To check that, the function replays them. The
/// result must have the zxid `last` and the tree digest `digest`. If it does, the function copies Apache's snapshot and
/// the valid log records up to `last`.
///
/// Returns the number of records after the snapshot, or `None` if nothing was copied.
fn copy_imported(
    Imported { snapshots, logs }: Imported<'_>,
    (last, digest): (Zxid, u64),
    how: &recovery::Options,
    target: &mut dyn Target,
    progress: &mut dyn FnMut(Progress),
) -> Result<Option<u64>, ExportError> {
    let options = folder::Options { tree: how.tree, damage: Damage::CutAt(last), trusts_empty: false };
    let found = folder::read(snapshots, logs, &options, progress).ok().flatten().filter(|found| {
        found.loss_warnings.is_empty() && (found.tree.view().zxid(), found.tree.view().digest()) == (last, digest)
    });
    let Some((base, name)) = found.and_then(|found| found.snapshot) else { return Ok(None) };
    copy_snapshot(snapshots, &name, target)?;
    let mut out = LogWriter::create(target, base)?;
    let files = folder::logs(logs)?;
    for (_, name) in &files[files.iter().rposition(|(first, _)| *first <= base).unwrap_or(0)..] {
        let mut log = TxnLog::open(logs, name)?;
        loop {
            match log.next(logs)? {
                Next::Record(record) => match TxnHeader::decode(&mut Reader::new(record.payload)) {
                    Ok(header) if header.zxid <= last => out.append(header.zxid, record.payload)?,
                    _ => break,
                },
                Next::Damaged { next: Some(_), .. } => {}
                _ => break,
            }
        }
        log.close(logs);
    }
    out.finish().map(Some)
}

fn copy_snapshot(disk: &mut dyn Disk, name: &str, target: &mut dyn Target) -> Result<(), ExportError> {
    let mut out = target.snapshot(name).map_err(write_failed(name))?;
    let file = disk.open(name)?;
    let (mut slice, mut offset) = (vec![0; SLICE_LEN], 0);
    while let len @ 1.. = disk.read(file, offset, &mut slice)? {
        out.write_all(&slice[..len]).map_err(write_failed(name))?;
        offset += len as u64;
    }
    disk.close(file);
    out.flush().map_err(write_failed(name))
}

/// Writes the log that accompanies an exported snapshot. The log begins with a record that has the snapshot's zxid.
struct LogWriter {
    name: String,
    out: Box<dyn Write>,
    /// The snapshot's zxid.
    base: Zxid,
    /// The last record written.
    last: Zxid,
    /// The number of records written after the record with zxid `base`.
    records: u64,
}

impl LogWriter {
    fn create(target: &mut dyn Target, base: Zxid) -> Result<Self, ExportError> {
        // A log is named after its first zxid. No transaction has zxid 0, so use at least 1.
        let name = format!("log.{:x}", base.0.max(1));
        let out = target.log(&name).and_then(begin_log).map_err(write_failed(&name))?;
        Ok(Self { name, out, base, last: Zxid::ZERO, records: 0 })
    }

    /// Appends a record to the exported log. Ignores duplicates and records that are older than the snapshot.
    fn append(&mut self, zxid: Zxid, payload: &[u8]) -> Result<(), ExportError> {
        if zxid < self.base || zxid <= self.last {
            return Ok(());
        }
        if zxid > self.base {
            self.ensure_base()?;
            self.records += 1;
        }
        self.last = zxid;
        put_record(&mut *self.out, payload).map_err(write_failed(&self.name))
    }

    /// Makes sure that the exported log begins with a record that has the snapshot's zxid. Apache needs that record to
    /// truncate its log back to the snapshot. If this server's log has no such record, this function writes an error
    /// transaction as a placeholder. Apache never replays the placeholder, because replay starts after the snapshot's
    /// zxid.
    fn ensure_base(&mut self) -> Result<(), ExportError> {
        if self.last >= self.base {
            return Ok(());
        }
        let header =
            TxnHeader { session: SessionId(0), cxid: 0, zxid: self.base, time: WallTime(0), op: OpCode::ERROR };
        let mut payload = Vec::new();
        TxnRecord { header, txn: Txn::Error { err: ErrorCode(0) }, digest: None }.encode(&mut payload);
        self.append(self.base, &payload)
    }

    fn finish(mut self) -> Result<u64, ExportError> {
        self.ensure_base()?;
        self.out.flush().map_err(write_failed(&self.name))?;
        Ok(self.records)
    }
}

fn header(magic: &[u8; 4], database: i64) -> Vec<u8> {
    let mut header = magic.to_vec();
    header.put_i32(VERSION);
    header.put_i64(database);
    header
}

fn begin_log(mut out: Box<dyn Write>) -> io::Result<Box<dyn Write>> {
    out.write_all(&header(txn_log::MAGIC, LOG_DATABASE))?;
    Ok(out)
}

/// Writes one transaction of the log.
fn put_record(out: &mut dyn Write, payload: &[u8]) -> io::Result<()> {
    out.write_all(&u64::from(simd_adler32::adler32(&payload)).to_be_bytes())?;
    let len = i32::try_from(payload.len()).expect("records are far below 2 GiB");
    out.write_all(&len.to_be_bytes())?;
    out.write_all(payload)?;
    out.write_all(&[txn_log::END])
}

/// Writes a snapshot file to `out` as a stream. It buffers only 256 KiB plus one record. The module `snap_file`
/// describes the format.
pub fn write_snapshot(out: &mut dyn Write, version: Version, sessions: Vec<(SessionId, i32)>) -> io::Result<()> {
    write_file(out, version, sessions, false)
}

/// Like [`write_snapshot`], but the file ends with the last zxid, which Apache's `restore` command requires.
pub fn write_restorable_snapshot(
    out: &mut dyn Write,
    version: Version,
    sessions: Vec<(SessionId, i32)>,
) -> io::Result<()> {
    write_file(out, version, sessions, true)
}

fn write_file(
    out: &mut dyn Write,
    version: Version,
    sessions: Vec<(SessionId, i32)>,
    has_last_zxid: bool,
) -> io::Result<()> {
    let (zxid, digest) = (version.zxid(), version.digest());
    let mut sum = Adler32::new();
    let mut slice = header(snap_file::MAGIC, SNAPSHOT_DATABASE);
    let mut put = |slice: &mut Vec<u8>| {
        sum.write(slice);
        out.write_all(slice)?;
        slice.clear();
        // Return the checksum of all bytes written so far.
        Ok::<_, io::Error>(i64::from(sum.finish()))
    };
    let mut body = SnapWriter::unsigned(version, sessions);
    while body.fill(&mut slice, SLICE_LEN) {
        put(&mut slice)?;
    }
    let mut seal = |slice: &mut Vec<u8>| {
        let sum = put(slice)?;
        slice.put_i64(sum);
        slice.put_ustring("/");
        put(slice).map(drop)
    };
    seal(&mut slice)?;
    // The optional trailers follow. Apache releases before 3.6 stop reading at the first checksum and ignore them.
    if digest != 0 {
        slice.put_i64(zxid.0);
        slice.put_i32(TxnDigest::VERSION);
        slice.put_i64(digest as i64);
        seal(&mut slice)?;
    }
    if has_last_zxid {
        slice.put_i64(zxid.0);
        seal(&mut slice)?;
    }
    out.flush()
}
