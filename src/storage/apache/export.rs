//! Exports our folder in Apache's formats: a snapshot, and a log with the records after it.
//!
//! A snapshot alone is not enough: Apache can only truncate uncommitted records if they are in its log.

use std::io::{self, Write};

use simd_adler32::Adler32;
use thiserror::Error;

use super::write::SnapWriter;
use super::{snap_file, txn_log};
use crate::ids::{SessionId, Zxid};
use crate::storage::disk::Disk;
use crate::storage::epochs::{ACCEPTED_NAME, CURRENT_NAME, Epochs};
use crate::storage::error::StorageError;
use crate::storage::log::LogIndex;
use crate::storage::recovery::{self, Progress, Recovered};
use crate::tree::{Tree, Version};
use crate::wire::jute::Put;
use crate::wire::txn::TxnDigest;

/// Bytes of the snapshot that are buffered before a write.
const SLICE_LEN: usize = 256 << 10;

/// The format version in the header of snapshots and logs.
const VERSION: i32 = 2;
/// The `dbid` values that Apache writes.
const SNAPSHOT_DATABASE: i64 = -1;
const LOG_DATABASE: i64 = 0;

/// Why an export failed. The caller must remove the partial output.
#[derive(Debug, Error)]
pub enum ExportError {
    /// Our files cannot be read.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// There is nothing to export.
    #[error("this server has no data")]
    Empty,
    /// The history is in doubt. Apache has no such mark, and would vote.
    #[error("this member may lack acknowledged writes: it must not vote before it has followed a leader")]
    InDoubt,
    /// A new file cannot be written.
    #[error("writing {file}: {error}")]
    Write {
        /// The file name.
        file: String,
        /// The cause.
        error: io::Error,
    },
}

/// Creates the exported files.
pub trait Target {
    /// Creates a snapshot or epoch file.
    fn snapshot(&mut self, name: &str) -> io::Result<Box<dyn Write>>;
    /// Creates a log file.
    fn log(&mut self, name: &str) -> io::Result<Box<dyn Write>>;
}

/// The result of an export.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Exported {
    /// The last transaction.
    pub zxid: Zxid,
    /// Znodes of the newest state.
    pub znodes: u64,
    /// Its sessions.
    pub sessions: u64,
    /// Records in the log.
    pub records: u64,
    /// The epochs that the server accepted.
    pub epochs: Epochs,
}

/// Exports the data on `disk`.
///
/// # Errors
/// If our files are damaged, or the new ones cannot be written.
pub fn export(
    disk: &mut dyn Disk,
    how: &recovery::Options,
    target: &mut dyn Target,
    progress: &mut dyn FnMut(Progress),
) -> Result<Exported, ExportError> {
    // Recover first, so that corrupted data is never exported.
    let Recovered { tree, sessions, snapshot, epochs, .. } = recovery::recover(disk, how, progress)?;
    let view = tree.view();
    if snapshot.is_none() && view.zxid() == Zxid::ZERO {
        return Err(ExportError::Empty);
    }
    if how.is_member && epochs.in_doubt {
        return Err(ExportError::InDoubt);
    }
    let mut exported = Exported {
        zxid: view.zxid(),
        znodes: view.node_count() as u64,
        sessions: sessions.len() as u64,
        records: 0,
        epochs,
    };
    drop(tree);
    let (mut tree, sessions) = match snapshot {
        Some(zxid) => recovery::load(disk, zxid, how, progress)?,
        None => (Tree::new(how.tree), Default::default()),
    };
    let version = tree.create_version();
    let base = version.zxid();
    let name = format!("snapshot.{:x}", base.0);
    let failed = |file: &str| {
        let file = file.to_owned();
        move |error| ExportError::Write { file, error }
    };
    target
        .snapshot(&name)
        .and_then(|mut out| write_snapshot(&mut *out, version, sessions.into_iter().collect()))
        .map_err(failed(&name))?;
    drop(tree);
    if how.is_member {
        for (name, epoch) in [(ACCEPTED_NAME, epochs.accepted), (CURRENT_NAME, epochs.current)] {
            let write =
                |mut out: Box<dyn Write>| out.write_all(epoch.0.to_string().as_bytes()).and_then(|()| out.flush());
            target.snapshot(name).and_then(write).map_err(failed(name))?;
        }
    }
    let index = LogIndex::read(disk)?;
    let mut replay = index.replay(base)?;
    let mut log: Option<(String, Box<dyn Write>)> = None;
    while let Some(piece) = replay.next_piece(disk)? {
        for record in piece.records().filter(|record| record.zxid > base) {
            let (name, out) = match &mut log {
                Some(log) => log,
                None => {
                    let name = format!("log.{:x}", record.zxid.0);
                    let out = target.log(&name).and_then(begin_log).map_err(failed(&name))?;
                    log.insert((name, out))
                }
            };
            put_record(&mut **out, record.payload).map_err(failed(name))?;
            exported.records += 1;
        }
        replay.recycle(piece);
    }
    if let Some((name, mut out)) = log {
        out.flush().map_err(failed(&name))?;
    }
    Ok(exported)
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

/// Streams a snapshot file, buffering 256 KiB and one record. The module `snap_file` describes the format.
pub fn write_snapshot(out: &mut dyn Write, version: Version, sessions: Vec<(SessionId, i32)>) -> io::Result<()> {
    let (zxid, digest) = (version.zxid(), version.digest());
    let mut sum = Adler32::new();
    let mut slice = header(snap_file::MAGIC, SNAPSHOT_DATABASE);
    let mut put = |slice: &mut Vec<u8>| {
        sum.write(slice);
        out.write_all(slice)?;
        slice.clear();
        // The running checksum.
        Ok::<_, io::Error>(i64::from(sum.finish()))
    };
    let mut body = SnapWriter::unsigned(version, sessions);
    while body.fill(&mut slice, SLICE_LEN) {
        put(&mut slice)?;
    }
    let seal = put(&mut slice)?;
    slice.put_i64(seal);
    slice.put_ustring("/");
    put(&mut slice)?;
    // Releases before 3.6 ignore the rest.
    if digest != 0 {
        slice.put_i64(zxid.0);
        slice.put_i32(TxnDigest::VERSION);
        slice.put_i64(digest as i64);
        let seal = put(&mut slice)?;
        slice.put_i64(seal);
        slice.put_ustring("/");
        put(&mut slice)?;
    }
    out.flush()
}
