//! Recovers Apache's data folder: loads the newest valid snapshot and replays the log.
//!
//! The result equals Apache's state after a restart on the same files (`FileTxnSnapLog.restore`), including sessions
//! and zxid. Damage that loses no transaction, such as a torn tail, is tolerated even where Apache refuses to start.
//! Missing data that Apache ignores is reported in [`Found::doubts`].

use std::collections::BTreeMap;

use super::bytes::plain_name;
use super::snap_file;
use super::txn_log::{LogRecord, Next, TxnLog};
use crate::ids::{Epoch, SessionId, Zxid};
use crate::storage::disk::{Disk, DiskError};
use crate::storage::epochs::{ACCEPTED_NAME, CURRENT_NAME, read_text};
use crate::storage::error::StorageError;
use crate::storage::recovery::{Applied, Progress};
use crate::time::WallTime;
use crate::tree::{self, Tree};
use crate::wire::jute::Reader;
use crate::wire::op::OpCode;
use crate::wire::session_key::KeyChange;
use crate::wire::txn::{Txn, TxnHeader, TxnRecord};

const SNAPSHOT_PREFIX: &str = "snapshot.";
const LOG_PREFIX: &str = "log.";

/// Options of [`read`].
#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    /// Options of the tree.
    pub tree: tree::Options,
    /// What to do about damage.
    pub damage: Damage,
    /// Whether a log without a snapshot is taken for the whole history (`snapshot.trust.empty`).
    pub trusts_empty: bool,
}

/// How to handle a corrupted record that is followed by valid ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Damage {
    /// Return an error.
    #[default]
    Refuse,
    /// Stop before it, and also before a gap in the log. The leader has the rest.
    StopBefore,
    /// Discard all transactions after this zxid. Earlier corruption is an error.
    CutAt(Zxid),
}

/// The result of reading a folder.
pub struct Found {
    /// The newest state.
    pub tree: Tree,
    /// Its sessions with their timeouts in ms.
    pub sessions: BTreeMap<SessionId, i32>,
    /// The snapshot's file name. `None` if there is only a log.
    pub snapshot: Option<String>,
    /// Transactions replayed after the snapshot.
    pub transactions: u64,
    /// Log files that they came from.
    pub logs: usize,
    /// Problems that did not stop the import, but may mean that data is missing.
    pub doubts: Vec<String>,
    /// Records that were left out because of [`Damage::CutAt`] or [`Damage::StopBefore`], as far as they can be read.
    pub dropped: u64,
    /// Transactions after which the tree's digest was not the one in the log, and the first of them.
    pub digest_mismatches: (u64, Option<Zxid>),
}

/// File names with their zxids, in ascending order.
type Names = Vec<(Zxid, String)>;

/// The files of a folder that begin with `prefix`.
fn names(disk: &mut dyn Disk, prefix: &str) -> Result<Names, DiskError> {
    let zxid = |name: &str| i64::from_str_radix(plain_name(name).strip_prefix(prefix)?, 16).ok().map(Zxid);
    let mut found: Names =
        disk.list()?.into_iter().filter_map(|entry| Some((zxid(&entry.name)?, entry.name))).collect();
    found.sort_unstable();
    Ok(found)
}

/// Lists the snapshots with their zxids, in ascending order.
///
/// # Errors
/// If the disk fails.
pub fn snapshots(disk: &mut dyn Disk) -> Result<Vec<(Zxid, String)>, DiskError> {
    names(disk, SNAPSHOT_PREFIX)
}

/// Lists the log files with their first zxids, in ascending order.
///
/// # Errors
/// If the disk fails.
pub fn logs(disk: &mut dyn Disk) -> Result<Vec<(Zxid, String)>, DiskError> {
    names(disk, LOG_PREFIX)
}

/// `acceptedEpoch` and `currentEpoch`. None if the file is missing: a standalone server does not write them.
///
/// # Errors
/// If one of the files has no number.
pub fn epochs(snapshots: &mut dyn Disk) -> Result<(Option<Epoch>, Option<Epoch>), StorageError> {
    Ok((read_text(snapshots, ACCEPTED_NAME)?, read_text(snapshots, CURRENT_NAME)?))
}

/// The last valid record of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogEnd {
    /// Its zxid.
    pub zxid: Zxid,
    /// When the transaction was made, ms since 1970.
    pub time_ms: i64,
    /// Its offset in the file.
    pub offset: u64,
    /// Its checksum.
    pub sum: u32,
}

/// Finds the last valid record, if there is one.
///
/// # Errors
/// If the disk fails.
pub fn log_end(disk: &mut dyn Disk) -> Result<Option<LogEnd>, StorageError> {
    for (_, name) in logs(disk)?.into_iter().rev() {
        let mut log = TxnLog::open(disk, &name)?;
        let mut last = None;
        let result = loop {
            match log.next(disk) {
                Ok(Next::Record(LogRecord { offset, payload, sum })) => {
                    last = TxnRecord::decode(payload).ok().map_or(last, |record| {
                        let header = record.header;
                        Some(LogEnd { zxid: header.zxid, time_ms: header.time.0, offset, sum })
                    });
                }
                Ok(Next::Damaged { next: Some(_), .. }) => {}
                Ok(_) => break Ok(()),
                Err(error) => break Err(error),
            }
        };
        log.close(disk);
        result?;
        if last.is_some() {
            return Ok(last);
        }
    }
    Ok(None)
}

/// Recovers the state. Returns `None` if there is no data. `snapshots` and `logs` are `version-2` in `dataDir` and in
/// `dataLogDir`.
///
/// # Errors
/// If a required file is unreadable, corrupted or missing. The error names file and offset.
pub fn read(
    snapshots: &mut dyn Disk,
    logs: &mut dyn Disk,
    options: &Options,
    progress: &mut dyn FnMut(Progress),
) -> Result<Option<Found>, StorageError> {
    let end = log_end(logs)?.map_or(Zxid::ZERO, |end| end.zxid);
    let end = if let Damage::CutAt(last) = options.damage { end.min(last) } else { end };
    match read_followed(snapshots, logs, options, end, progress)? {
        // The snapshot has znodes that were created in the gap. Read it again and keep them.
        Read::Again { followed_through } => {
            match read_followed(snapshots, logs, options, followed_through, progress)? {
                Read::All(found) => Ok(found.map(|found| *found)),
                Read::Again { .. } => panic!("the log has another gap before {followed_through}"),
            }
        }
        Read::All(found) => Ok(found.map(|found| *found)),
    }
}

/// The result of [`read_followed`].
enum Read {
    All(Option<Box<Found>>),
    /// The log has a gap after this zxid, and the snapshot has later changes.
    Again {
        followed_through: Zxid,
    },
}

/// Like [`read`], but assumes that the log is complete from the snapshot through `followed_through`.
fn read_followed(
    snapshots: &mut dyn Disk,
    logs: &mut dyn Disk,
    options: &Options,
    followed_through: Zxid,
    progress: &mut dyn FnMut(Progress),
) -> Result<Read, StorageError> {
    let files = names(logs, LOG_PREFIX)?;
    let Some(start) = start(snapshots, &files, followed_through, options, progress)? else {
        return Ok(Read::All(None));
    };
    let mut replay = Replay {
        applied: start.applied,
        options,
        dropped: 0,
        doubts: Vec::new(),
        is_cut: false,
        gap: None,
        suspect: None,
    };
    let from = replay.applied.tree.view().zxid();
    let mut files_read = 0;
    for (index, (_, name)) in files.iter().enumerate() {
        // Skip this file: the next one already begins at or before the first transaction needed.
        if files.get(index + 1).is_some_and(|(next, _)| next.0 <= from.0 + 1) {
            continue;
        }
        let before = replay.applied.transactions;
        replay.file(logs, name, files.len() - index - 1, progress)?;
        files_read += usize::from(replay.applied.transactions > before);
    }
    let Replay { mut applied, dropped, mut doubts, gap, .. } = replay;
    if let Some(gap) = gap.filter(|gap| start.newest > *gap && followed_through > *gap) {
        return Ok(Read::Again { followed_through: gap });
    }
    if let Some(damage) = start.passed_over {
        if let Some(gap) = doubts.first() {
            tracing::error!(target: "import", gap, "an older snapshot cannot replace the damaged one");
            return Err(damage);
        }
        doubts.push(format!("{damage}: using an older snapshot and the log"));
    }
    let last = applied.tree.view().zxid();
    if files.is_empty() {
        doubts.push(format!("there is no log: transactions after {last} may be missing. Is dataLogDir mounted?"));
    }
    if let Some((_, name)) = names(snapshots, SNAPSHOT_PREFIX)?.last().filter(|(zxid, _)| *zxid > last && dropped == 0)
    {
        doubts.push(format!("the log ends at {last}, before {name}: transactions are missing"));
    }
    if start.newest > last {
        doubts.push(format!(
            "the log ends at {last}, but the snapshot was written during changes up to {}: some of these may be missing",
            start.newest
        ));
    }
    end_lost_sessions(&mut applied);
    // Sessions that Apache created have Apache's passwords.
    applied.tree.change_session_key(KeyChange::Withdraw);
    Ok(Read::All(Some(Box::new(Found {
        tree: applied.tree,
        sessions: applied.sessions,
        snapshot: start.name,
        transactions: applied.transactions,
        logs: files_read,
        doubts,
        dropped,
        digest_mismatches: applied.digest_mismatches,
    }))))
}

/// Deletes ephemerals whose session is in neither the snapshot nor the log, as an Apache server does when it starts.
fn end_lost_sessions(applied: &mut Applied) {
    let view = applied.tree.view();
    let lost: Vec<SessionId> =
        view.ephemeral_sessions().filter(|session| !applied.sessions.contains_key(session)).collect();
    for session in lost {
        let (zxid, op) = (applied.tree.view().zxid(), OpCode::CLOSE_SESSION);
        let header = TxnHeader { session, cxid: 0, zxid, time: WallTime(0), op };
        applied.tree.apply(&header, &Txn::CloseSession { paths: None }, &mut Vec::new());
    }
}

/// The state to which the log is applied.
struct Start {
    applied: Applied,
    name: Option<String>,
    /// The newest change that the fuzzy snapshot may contain.
    newest: Zxid,
    /// Why a newer snapshot was skipped.
    passed_over: Option<StorageError>,
}

/// Loads the newest valid snapshot, or an empty tree if the log is trusted to be complete.
fn start(
    disk: &mut dyn Disk,
    logs: &Names,
    log_end: Zxid,
    options: &Options,
    progress: &mut dyn FnMut(Progress),
) -> Result<Option<Start>, StorageError> {
    let mut found = names(disk, SNAPSHOT_PREFIX)?;
    if let Damage::CutAt(last) = options.damage {
        found.retain(|(zxid, _)| *zxid <= last);
    }
    let mut passed_over = None;
    for (zxid, name) in found.into_iter().rev() {
        let len = disk.list()?.iter().find(|entry| entry.name == name).map_or(0, |entry| entry.len);
        let mut tell = |read| progress(Progress::Snapshot { zxid, read, len });
        match snap_file::read(disk, &name, (zxid, log_end), options.tree, &mut tell) {
            Ok(snapshot) => {
                let mut applied = Applied::new(snapshot.tree, snapshot.sessions);
                applied.compares_from = snapshot.newest;
                return Ok(Some(Start { applied, name: Some(name), newest: snapshot.newest, passed_over }));
            }
            Err(StorageError::Disk(error)) => return Err(error.into()),
            Err(damage) => passed_over = passed_over.or(Some(damage)),
        }
    }
    if let Some(damage) = passed_over {
        return Err(damage);
    }
    let Some((first, name)) = logs.first() else { return Ok(None) };
    if log_end == Zxid::ZERO {
        return Ok(None);
    }
    if !options.trusts_empty {
        let what = format!("{name} begins with {first}, and there is no snapshot to apply the log to");
        return Err(StorageError::Missing { file: "snapshot.*".to_owned(), offset: 0, what });
    }
    let applied = Applied::new(Tree::new(options.tree), BTreeMap::new());
    Ok(Some(Start { applied, name: None, newest: Zxid::ZERO, passed_over: None }))
}

/// The state of the log replay.
struct Replay<'a> {
    applied: Applied,
    options: &'a Options,
    dropped: u64,
    doubts: Vec<String>,
    /// All further records are dropped.
    is_cut: bool,
    /// The last zxid before the first gap.
    gap: Option<Zxid>,
    /// A corrupted record. It is harmless if the next valid record leaves no gap: it was a torn write, or the snapshot
    /// contains it.
    suspect: Option<Suspect>,
}

/// See [`Replay::suspect`].
struct Suspect {
    damage: StorageError,
    /// The record is the last of its file. The server may have been killed, and continued in a new epoch.
    is_torn: bool,
}

impl Replay<'_> {
    fn file(
        &mut self,
        disk: &mut dyn Disk,
        name: &str,
        segments_left: usize,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<(), StorageError> {
        let mut log = TxnLog::open(disk, name)?;
        let result = loop {
            match log.next(disk) {
                Ok(Next::Record(record)) => {
                    if let Err(error) = self.record(name, record) {
                        break Err(error);
                    }
                    let (zxid, transactions) = (self.applied.tree.view().zxid(), self.applied.transactions);
                    if transactions.is_multiple_of(1024) {
                        progress(Progress::Log { zxid, transactions, segments_left });
                    }
                }
                Ok(Next::End { .. }) => break Ok(()),
                Ok(Next::Torn { offset }) => {
                    let damage = StorageError::damaged(name, offset, "corrupted record");
                    self.suspect = Some(Suspect { damage, is_torn: true });
                    break Ok(());
                }
                Ok(Next::Damaged { offset, what, next }) => {
                    let damage = StorageError::damaged(name, offset, what);
                    if next.is_none() {
                        break if self.is_cut { Ok(()) } else { self.damaged(damage) };
                    }
                    self.suspect = Some(Suspect { damage, is_torn: false });
                }
                Err(error) => break Err(error.into()),
            }
        };
        log.close(disk);
        result
    }

    /// Handles corruption that loses transactions.
    fn damaged(&mut self, damage: StorageError) -> Result<(), StorageError> {
        let last = self.applied.tree.view().zxid();
        match self.options.damage {
            // The corruption is after the cut.
            Damage::CutAt(cut) if last >= cut => {}
            Damage::Refuse | Damage::CutAt(_) => return Err(damage),
            Damage::StopBefore => self.doubts.push(damage.to_string()),
        }
        self.is_cut = true;
        Ok(())
    }

    fn record(&mut self, name: &str, record: LogRecord<'_>) -> Result<(), StorageError> {
        let last = self.applied.tree.view().zxid();
        let undecodable = |error| {
            StorageError::damaged(name, record.offset, format!("the record after {last} cannot be decoded: {error}"))
        };
        let zxid = match TxnHeader::decode(&mut Reader::new(record.payload)) {
            Ok(header) => header.zxid,
            Err(error) => return self.damaged(undecodable(error)),
        };
        let suspect = self.suspect.take();
        if zxid <= last {
            return Ok(());
        }
        self.is_cut |= matches!(self.options.damage, Damage::CutAt(cut) if zxid > cut);
        // A new epoch begins with 1, and every transaction is in the log.
        let is_next = zxid.0 == last.0 + 1;
        let follows = is_next || zxid.epoch() > last.epoch() && zxid.counter() == 1;
        if let Some(Suspect { damage, is_torn }) = suspect.filter(|_| !self.is_cut)
            && !(is_next || is_torn && follows)
        {
            self.damaged(damage)?;
        }
        if self.is_cut {
            self.dropped += 1;
            return Ok(());
        }
        let txn = match TxnRecord::decode(record.payload) {
            Ok(txn) => txn,
            Err(error) => {
                self.dropped += 1;
                return self.damaged(undecodable(error));
            }
        };
        if !follows {
            self.doubts.push(format!("{name}: the transactions between {last} and {zxid} are missing"));
            if self.options.damage == Damage::StopBefore {
                // The leader only sends transactions after a member's last zxid, so it would never fill the gap.
                self.is_cut = true;
                self.dropped += 1;
                return Ok(());
            }
            self.gap = self.gap.or(Some(last));
        }
        self.applied.transaction(&txn, record.payload);
        Ok(())
    }
}

#[cfg(test)]
mod tests;
