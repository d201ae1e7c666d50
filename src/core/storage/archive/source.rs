//! Reads the committed part of a server's own log and snapshots. The server may be writing and purging meanwhile.

use super::format::{Fingerprint, Stamp};
use crate::ids::{Epoch, Zxid};
use crate::lineage::Lineage;
use crate::storage::disk::Disk;
use crate::storage::epochs::{self, Epochs};
use crate::storage::error::StorageError;
use crate::storage::log::scan::Record;
use crate::storage::log::{LogIndex, Position};
use crate::storage::salvage;
use crate::storage::snapshot::{SnapshotReader, snapshot_name, snapshot_zxid};
use crate::storage::startup::HAS_LOG;
use crate::time::{Instant, WallTime};
use crate::wire::quorum::StateSummary;
use crate::wire::trust::Trust;

/// How much of a server's history may be archived.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Committed {
    /// Everything up to here is committed, and is in the server's own files.
    pub zxid: Zxid,
    /// The server's lineage. Its last epoch is established. That of a standalone server is empty.
    pub lineage: Lineage,
    /// A time at which no member had committed more. Only a standalone server or a leader can know one.
    pub whole_at: Option<Instant>,
}

impl Committed {
    /// The history up to `zxid` of a member that has saved `lineage`, whose later epochs may not be established.
    pub fn up_to(zxid: Zxid, lineage: &Lineage) -> Self {
        Self { zxid, lineage: lineage.up_to(StateSummary { current: zxid.epoch(), last: zxid }), whole_at: None }
    }

    /// The id of the epoch of `zxid`, or 0.
    pub(super) fn epoch_id(&self, zxid: Zxid) -> u64 {
        self.lineage.id(zxid.epoch()).unwrap_or(0)
    }

    /// See [`Lineage::includes`].
    pub(super) fn includes(&self, zxid: Zxid, epoch_id: u64) -> Option<bool> {
        // A member may have committed in a later epoch since it told its lineage.
        let is_current = self.lineage.end()?.epoch() >= self.zxid.epoch();
        self.lineage.includes(zxid, epoch_id).filter(|_| is_current)
    }

    /// What a member's epoch files prove about its history, which ends at `end`. Also returns its trust state.
    ///
    /// # Errors
    /// If the epoch files cannot be read, or contradict `end`.
    pub fn of_member(snapshots: &mut dyn Disk, end: Zxid) -> Result<(Self, Trust), StorageError> {
        let Epochs { lineage, committed, trust, .. } = epochs::read(snapshots, end)?.epochs;
        // Only a standalone server writes in epoch 0, and it needs no quorum.
        let shown = if end.epoch() == Epoch(0) { end } else { committed };
        Ok((Self { zxid: lineage.known_committed(end, shown), ..Self::up_to(end, &lineage) }, trust))
    }
}

/// Checks that `log` has the log of these snapshots. A wrong or unmounted `dataLogDir` must not pass for a short history.
/// The server may be running.
///
/// # Errors
/// If the log is missing or another one, or if a folder cannot be read.
pub fn check_log(log: &mut dyn Disk, snapshots: &mut dyn Disk) -> Result<(), StorageError> {
    let files = snapshots.list()?;
    let newest = files.iter().filter_map(|file| snapshot_zxid(&file.name)).max();
    let needs_log = newest.is_some() || files.iter().any(|file| file.name == HAS_LOG);
    let log_of_newest = newest.map(|zxid| SnapshotReader::log_of(snapshots, &snapshot_name(zxid), zxid)).transpose()?;
    match (LogIndex::read_back_to(log, Zxid::MAX)?.log_id, log_of_newest.flatten()) {
        (None, _) if needs_log => {
            Err(lacks_log("it is not in this folder, although other files show that there was one"))
        }
        (Some(found), Some(wanted)) if found != wanted => {
            Err(lacks_log("the one in this folder is not that of the snapshots"))
        }
        _ => Ok(()),
    }
}

fn lacks_log(what: &str) -> StorageError {
    StorageError::Missing { file: "the transaction log".to_owned(), offset: 0, what: what.to_owned() }
}

/// The last zxid in the log of a server that does not write.
///
/// # Errors
/// If the last segment cannot be read or has lost durable records, or if the log ends before the newest snapshot.
pub fn end_of_files(log: &mut dyn Disk, snapshots: &mut dyn Disk) -> Result<Zxid, StorageError> {
    let newest = snapshots.list()?.iter().filter_map(|file| snapshot_zxid(&file.name)).max().unwrap_or_default();
    let index = LogIndex::read(log)?;
    let end = match index.segments.last() {
        Some(last) => index.replay(last.header.previous.zxid)?.skip_to_end(log)?.0.end.zxid,
        None => Zxid::ZERO,
    };
    // The start of an epoch is no record.
    if end < newest && newest.counter() > 0 {
        return Err(lacks_log(&format!("the one in this folder ends at {end}, but there is a snapshot of {newest}")));
    }
    Ok(end)
}

/// A server's files. The archiver only reads them.
pub struct Source<'a> {
    /// The folder of the log.
    pub log: &'a mut dyn Disk,
    /// The folder of the snapshots.
    pub snapshots: &'a mut dyn Disk,
    /// `None` if the server has not served since it started, because the end of its log may be uncommitted.
    pub committed: Option<Committed>,
}

/// What a history has at a zxid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lookup {
    Found(Stamp, Fingerprint),
    /// The log passes that zxid without a record.
    Absent,
    /// The log does not cover that zxid.
    Unknown,
}

impl Lookup {
    /// Judges the first record at or after `zxid`.
    pub(super) fn of(zxid: Zxid, first: Zxid, payload: &[u8]) -> Self {
        if first == zxid { Self::Found(Stamp::of(zxid, payload), Fingerprint::of(payload)) } else { Self::Absent }
    }
}

/// The server's history during one step of the archiver.
pub(super) struct Local<'a> {
    log: &'a mut dyn Disk,
    pub(super) snapshots: &'a mut dyn Disk,
    pub(super) committed: Committed,
    index: LogIndex,
    pub(super) log_id: u64,
    /// The log has every record after this zxid.
    pub(super) reach: Zxid,
    /// A place shortly before the last record that was read. It saves reading the segment from its start.
    hint: &'a mut Option<Position>,
}

impl<'a> Local<'a> {
    pub(super) fn open(
        log: &'a mut dyn Disk,
        snapshots: &'a mut dyn Disk,
        committed: Committed,
        hint: &'a mut Option<Position>,
    ) -> Result<Self, StorageError> {
        let index = LogIndex::read(log)?;
        let (log_id, reach) = match index.log_id.zip(index.reaches_back_to()) {
            Some(found) => found,
            // A server that has started from a snapshot alone has no segment until its first write.
            None => {
                let log_id = SnapshotReader::log_of(snapshots, &snapshot_name(committed.zxid), committed.zxid)?;
                (log_id.ok_or_else(|| no_base(committed.zxid))?, committed.zxid)
            }
        };
        Ok(Self { log, snapshots, committed, index, log_id, reach, hint })
    }

    /// Whether this server has written the log with this id. A repair gives its log a new one.
    pub(super) fn has_written(&mut self, log_id: u64) -> bool {
        log_id == self.log_id || salvage::former_log_id(self.log) == Some(log_id)
    }

    /// Whether this is the log with this id, and it began with the state at `zxid`. So did every copy of it.
    pub(super) fn began_at(&self, log_id: u64, zxid: Zxid) -> bool {
        let chain = Position::start(log_id, zxid).chain;
        (self.log_id, self.reach) == (log_id, zxid)
            && self
                .index
                .segments
                .first()
                .map(|first| first.header.previous)
                .is_none_or(|at| (at.zxid, at.chain) == (zxid, chain))
    }

    /// Passes the committed records after `after` to `take`, until that returns `false`. The log must reach `after`.
    pub(super) fn read(&mut self, after: Zxid, mut take: impl FnMut(Record<'_>) -> bool) -> Result<(), StorageError> {
        if after >= self.committed.zxid {
            return Ok(());
        }
        // An error leaves no hint, because the hint may be its cause: a truncation moves records.
        let mut hint = self.hint.take();
        self.index.read_between(self.log, after, self.committed.zxid, hint, |start, records| {
            hint = start;
            for record in records {
                if !take(record) {
                    return false;
                }
            }
            true
        })?;
        *self.hint = hint;
        Ok(())
    }

    pub(super) fn look_up(&mut self, zxid: Zxid) -> Result<Lookup, StorageError> {
        let mut found = Lookup::Unknown;
        if zxid > self.reach && zxid.counter() > 0 {
            found = Lookup::Absent;
            self.read(Zxid(zxid.0 - 1), |record| {
                found = Lookup::of(zxid, record.zxid, record.payload);
                false
            })?;
        }
        Ok(found)
    }

    /// Describes the state of the snapshot `zxid`. Without its own record, the time is that of the next record or `now`.
    /// Both are upper bounds, so a restore never gets a state that is later than its target.
    pub(super) fn describe(&mut self, zxid: Zxid, now: WallTime) -> Result<(Stamp, Option<Fingerprint>), StorageError> {
        if let Lookup::Found(stamp, fingerprint) = self.look_up(zxid)? {
            return Ok((stamp, Some(fingerprint)));
        }
        let mut time = now;
        if zxid >= self.reach {
            self.read(zxid, |next| {
                time = Stamp::of(next.zxid, next.payload).time;
                false
            })?;
        }
        Ok((Stamp { zxid, time }, None))
    }

    /// The newest committed and exact snapshot up to `last` that belongs to this log. The empty tree counts as one.
    pub(super) fn newest_snapshot(&mut self, last: Zxid) -> Result<Option<Zxid>, StorageError> {
        let mut zxids: Vec<_> = self.snapshots.list()?.iter().filter_map(|file| snapshot_zxid(&file.name)).collect();
        zxids.retain(|&zxid| zxid <= last.min(self.committed.zxid));
        zxids.sort_unstable();
        for zxid in zxids.into_iter().rev() {
            let header = SnapshotReader::header(self.snapshots, &snapshot_name(zxid), zxid)?;
            if header.is_some_and(|(log_id, info)| log_id == self.log_id && !info.is_fuzzy) {
                return Ok(Some(zxid));
            }
        }
        Ok((self.reach == Zxid::ZERO).then_some(Zxid::ZERO))
    }

    /// Whether the log begins with an Apache leader's snapshot, and the server has yet to write one of its own.
    pub(super) fn is_only_fuzzy(&mut self) -> Result<bool, StorageError> {
        Ok(SnapshotReader::is_fuzzy(self.snapshots, self.reach)? && self.newest_snapshot(Zxid::MAX)?.is_none())
    }

    /// The newest committed snapshot from which the log continues.
    pub(super) fn base(&mut self) -> Result<Zxid, StorageError> {
        let newest = self.newest_snapshot(Zxid::MAX)?;
        newest.filter(|&zxid| zxid >= self.reach).ok_or_else(|| no_base(self.committed.zxid))
    }
}

fn no_base(committed: Zxid) -> StorageError {
    let what =
        format!("the log needs a snapshot at or before {committed}, the last zxid that is known to be committed");
    StorageError::Missing { file: "a snapshot".to_owned(), offset: 0, what }
}
