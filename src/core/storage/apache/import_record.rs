//! Decides whether Apache's folder or ours has the newest data.
//!
//! Each import or export saves a summary of Apache's folder in the file `origin`, which is in our folder. At startup,
//! the server checks Apache's folder against that summary. A match means that Apache has not run since the import or
//! export. Otherwise [`decide`] compares the two folders, so that the server never silently uses the stale one.
//!
//! ```text
//!  offset size
//!      0    8  magic "zoorigin"
//!      8    4  format version: 1
//!     12    4  1 if there is a log record, else 0
//!     16    8  the last zxid of our folder when this file was saved
//!     24    8  Apache's accepted epoch, or -1
//!     32    8  its current epoch, or -1
//!     40    8  the zxid of its newest snapshot
//!     48    8  the zxid of its last log record
//!     56    8  when that transaction was made, ms since 1970
//!     64    8  the offset of the record in its file
//!     72    4  the checksum of the record
//!     76    4  CRC32 of everything before it
//!     80    4  the stamp of `snapshot.0`
//!     84    4  the stamp of the newest snapshot
//!     88    4  CRC32 of everything before it; earlier builds wrote no stamps
//! ```

use super::folder::{self, LogEnd};
use crate::ids::{Epoch, Zxid};
use crate::storage::blocking::read_range;
use crate::storage::disk::{BLOCK_LEN, BlockBuf, Disk};
use crate::storage::epochs::{self, Epochs};
use crate::storage::error::StorageError;
pub use crate::storage::import_header::NAME;
use crate::storage::import_header::{CRC, MAGIC, VERSION};
use crate::storage::log::format::{get_u32, get_u64, put_u32, put_u64};
use crate::wire::trust::Trust;

const STAMPS_CRC: usize = 88;
/// A stamp covers this many bytes at the end of a snapshot, where its checksums are.
const STAMPED_LEN: usize = 64;

/// A summary of Apache's folder. The summary changes when Apache writes to the folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FolderSummary {
    /// The epoch in Apache's `acceptedEpoch` file, if that file exists.
    pub accepted: Option<Epoch>,
    /// The epoch in Apache's `currentEpoch` file, if that file exists.
    pub current: Option<Epoch>,
    /// The zxid of the newest snapshot.
    pub snapshot: Zxid,
    /// The last record of the log.
    pub log_end: Option<LogEnd>,
    /// What identifies the content of two snapshots. `None` in the `origin` file of an earlier build.
    pub stamps: Option<Stamps>,
}

/// Checksums that change when a snapshot is replaced. 0 stands for a missing file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamps {
    /// Of `snapshot.0`. Operators give this name to a backup whose zxid they do not know.
    first: u32,
    newest: u32,
}

fn stamp(disk: &mut dyn Disk, snapshot: Option<&(Zxid, String)>) -> Result<u32, StorageError> {
    let Some((_, name)) = snapshot else { return Ok(0) };
    let len = disk.list()?.iter().find(|entry| entry.name == *name).map_or(0, |entry| entry.len);
    // An import reports an unreadable file if it needs that file.
    let Ok(end) = read_range(disk, name, len.saturating_sub(STAMPED_LEN as u64), STAMPED_LEN) else { return Ok(0) };
    Ok(crc32fast::hash(&[name.as_bytes(), &len.to_be_bytes(), &end].concat()) | 1)
}

impl FolderSummary {
    /// Summarizes Apache's `version-2` folders in `dataDir` and in `dataLogDir`. Returns `None` if they hold no data.
    ///
    /// # Errors
    /// If a disk fails or an epoch file is invalid.
    pub fn of(snapshots: &mut dyn Disk, logs: &mut dyn Disk) -> Result<Option<Self>, StorageError> {
        let names = folder::snapshots(snapshots)?;
        let snapshot = names.last().map(|(zxid, _)| *zxid);
        let log_end = folder::log_end(logs)?;
        if snapshot.is_none() && log_end.is_none() {
            return Ok(None);
        }
        let (accepted, current) = folder::epochs(snapshots)?;
        let first = stamp(snapshots, names.first().filter(|(zxid, _)| *zxid == Zxid::ZERO))?;
        let stamps = Some(Stamps { first, newest: stamp(snapshots, names.last())? });
        Ok(Some(Self { accepted, current, snapshot: snapshot.unwrap_or(Zxid::ZERO), log_end, stamps }))
    }

    /// The zxid of the newest transaction in the log or the snapshot.
    pub fn last(&self) -> Zxid {
        self.log_end.map_or(Zxid::ZERO, |end| end.zxid).max(self.snapshot)
    }

    /// The time of the last transaction in ms since 1970, or 0 if unknown.
    fn time_ms(&self) -> i64 {
        self.log_end.map_or(0, |end| end.time_ms)
    }

    /// Whether this folder has nothing newer than `other`: its last transaction has neither a higher zxid nor a later
    /// time.
    fn is_within(&self, other: &Self) -> bool {
        self.last() <= other.last() && self.time_ms() <= other.time_ms()
    }

    /// Whether this folder ends with the same log record as `earlier`. If this folder has no log, the two folders'
    /// snapshots are compared instead.
    fn has_end_of(&self, earlier: &Self) -> bool {
        match self.log_end {
            Some(_) => self.log_end == earlier.log_end,
            None => self.snapshot == earlier.snapshot,
        }
    }

    /// The current epoch and the last zxid. An election compares these two values, in this order, to find the newest
    /// history.
    pub fn rank(&self) -> (Epoch, Zxid) {
        (self.current.unwrap_or_else(|| self.last().epoch()), self.last())
    }
}

/// The content of the `origin` file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    /// A summary of Apache's folder at the time when the `origin` file was saved.
    pub apache: FolderSummary,
    /// The last zxid in our data folder when the `origin` file was saved. If our folder and Apache's held different
    /// data at that time, the value is [`OTHER_STATE`] instead.
    pub own: Zxid,
}

/// A special value for `Origin::own`. It means that our folder and Apache's held different data when the `origin` file
/// was saved. No real transaction has this zxid.
pub const OTHER_STATE: Zxid = Zxid(-1);

/// The point at which the history in our folder ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnEnd {
    /// The last transaction.
    pub zxid: Zxid,
    /// The accepted epoch and the current epoch of an ensemble member.
    pub epochs: Epochs,
    /// The time of the last transaction, in milliseconds since 1970. `None` if the log has no record.
    pub time_ms: Option<i64>,
}

impl OwnEnd {
    /// Whether the history in our folder and the history in Apache's folder end with the same transaction.
    fn is_end_of(&self, apache: &FolderSummary) -> bool {
        let is_same_time = |time_ms| apache.log_end.is_none_or(|end| end.time_ms == time_ms);
        self.zxid == apache.last() && self.time_ms.is_none_or(is_same_time)
    }
}

/// Which folder to use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Use our folder.
    Own,
    /// Use our folder, even though it may lack transactions that the Apache server has acknowledged.
    OwnInDoubt,
    /// Use Apache's folder.
    Apache,
    /// The folders have diverged, and the operator must choose.
    Unknown,
    /// Apache's folder has a backup that is older than our data ([`has_backup`]), and the operator must choose.
    Backup,
}

/// Whether somebody has put a backup into Apache's folder, which no server may ignore. `was_seen` says whether this
/// server has ever started beside that folder; it matters only if the `origin` file is lost.
pub fn has_backup(apache: &FolderSummary, origin: Option<&Origin>, own: &OwnEnd, was_seen: bool) -> bool {
    // Apache writes a snapshot of its own at each start. The log reaches that one, or we have the same state.
    let is_beyond_log = apache.log_end.is_none_or(|end| end.zxid < apache.snapshot);
    let is_other = !own.is_end_of(apache);
    let Some(Origin { apache: known, .. }) = origin else { return is_other && (is_beyond_log || !was_seen) };
    let (is_first_new, is_newest_new) = match (apache.stamps, known.stamps) {
        (Some(now), Some(then)) => (now.first != 0 && now.first != then.first, now.newest != then.newest),
        _ => (false, apache.snapshot != known.snapshot),
    };
    // Only a new leader truncates a member's log.
    let has_new_leader = apache.accepted > known.accepted || apache.current > known.current;
    let is_earlier = apache.log_end.is_some() && apache.last() < known.last() && !has_new_leader;
    is_first_new || is_other && (is_beyond_log && is_newest_new || is_earlier)
}

/// Decides whether to use Apache's data folder or this server's. `own` is `None` if this server's folder has no data.
pub fn decide(apache: &FolderSummary, origin: Option<&Origin>, own: Option<&OwnEnd>, is_member: bool) -> Decision {
    let Some(own) = own else { return Decision::Apache };
    match origin {
        // Apache's epoch has advanced since the `origin` file was saved, so Apache has followed a newer leader. That
        // leader may have truncated Apache's log. Therefore use Apache's folder, even if it has no new transactions.
        Some(origin) if is_member && apache.current > origin.apache.current.max(Some(own.epochs.current)) => {
            Decision::Apache
        }
        // Apache has written nothing since `origin` was saved, although it may have purged files.
        Some(origin) if apache.is_within(&origin.apache) && (is_member || apache.has_end_of(&origin.apache)) => {
            Decision::Own
        }
        // Both folders end with the same transaction, so use ours. A power failure before the update of the `origin`
        // file leads to this case.
        _ if own.is_end_of(apache) => Decision::Own,
        // Apache's data now ends earlier than it did when `origin` was saved. The operator may have restored a backup.
        Some(origin) if apache.is_within(&origin.apache) => Decision::Unknown,
        // Only Apache's folder has advanced.
        Some(origin) if origin.own == own.zxid && apache.last() >= own.zxid => Decision::Apache,
        _ if is_member && apache.rank() > (own.epochs.current, own.zxid) => Decision::Apache,
        Some(_) if is_member => Decision::OwnInDoubt,
        Some(_) => Decision::Unknown,
        None if is_member => Decision::Own,
        // The `origin` file can be missing after an upgrade or a power failure. In that case, use our folder unless it
        // is older than Apache's.
        None if own.zxid >= apache.last() && own.time_ms.is_none_or(|time_ms| time_ms >= apache.time_ms()) => {
            Decision::Own
        }
        None => Decision::Unknown,
    }
}

/// Reads the `origin` file. Returns `None` if it is missing or damaged. In that case [`decide`] compares Apache's
/// folder directly with ours.
///
/// # Errors
/// If the disk fails.
pub fn read(disk: &mut dyn Disk) -> Result<Option<Origin>, StorageError> {
    if !disk.list()?.iter().any(|entry| entry.name == NAME) {
        return Ok(None);
    }
    let bytes = read_range(disk, NAME, 0, BLOCK_LEN)?;
    let is_sound = bytes.len() >= CRC + 4
        && bytes.starts_with(MAGIC)
        && get_u32(&bytes, 8) == VERSION
        && get_u32(&bytes, CRC) == crc32fast::hash(&bytes[..CRC]);
    if !is_sound {
        return Ok(None);
    }
    let zxid = |at| Zxid(get_u64(&bytes, at) as i64);
    let epoch = |at| u32::try_from(get_u64(&bytes, at)).ok().map(Epoch);
    let log_end = LogEnd {
        zxid: zxid(48),
        time_ms: get_u64(&bytes, 56) as i64,
        offset: get_u64(&bytes, 64),
        sum: get_u32(&bytes, 72),
    };
    let has_stamps =
        bytes.len() >= STAMPS_CRC + 4 && get_u32(&bytes, STAMPS_CRC) == crc32fast::hash(&bytes[..STAMPS_CRC]);
    let apache = FolderSummary {
        stamps: has_stamps.then(|| Stamps { first: get_u32(&bytes, 80), newest: get_u32(&bytes, 84) }),
        accepted: epoch(24),
        current: epoch(32),
        snapshot: zxid(40),
        log_end: (get_u32(&bytes, 12) == 1).then_some(log_end),
    };
    Ok(Some(Origin { apache, own: zxid(16) }))
}

/// Saves the `origin` file durably. No other disk operation may be in progress.
///
/// # Errors
/// If the disk fails. The file then has its old or its new content.
pub fn save(disk: &mut dyn Disk, origin: &Origin) -> Result<(), StorageError> {
    let Origin { apache, own } = origin;
    let mut block = BlockBuf::zeroed(BLOCK_LEN);
    let bytes = block.bytes_mut();
    bytes[..8].copy_from_slice(MAGIC);
    put_u32(bytes, 8, VERSION);
    put_u32(bytes, 12, u32::from(apache.log_end.is_some()));
    put_u64(bytes, 16, own.0 as u64);
    put_u64(bytes, 24, apache.accepted.map_or(u64::MAX, |epoch| epoch.0.into()));
    put_u64(bytes, 32, apache.current.map_or(u64::MAX, |epoch| epoch.0.into()));
    put_u64(bytes, 40, apache.snapshot.0 as u64);
    if let Some(end) = apache.log_end {
        put_u64(bytes, 48, end.zxid.0 as u64);
        put_u64(bytes, 56, end.time_ms as u64);
        put_u64(bytes, 64, end.offset);
        put_u32(bytes, 72, end.sum);
    }
    let crc = crc32fast::hash(&bytes[..CRC]);
    put_u32(bytes, CRC, crc);
    if let Some(Stamps { first, newest }) = apache.stamps {
        put_u32(bytes, 80, first);
        put_u32(bytes, 84, newest);
        let crc = crc32fast::hash(&bytes[..STAMPS_CRC]);
        put_u32(bytes, STAMPS_CRC, crc);
    }
    epochs::replace_file(disk, NAME, block)
}

/// Saves the decision to use this server's own data folder instead of Apache's. If Apache's folder has a higher
/// accepted epoch, an ensemble member also raises its own accepted epoch to that value.
///
/// Set `in_doubt` if this server's folder may lack transactions that Apache has acknowledged. No disk operation may be
/// in progress during this call.
///
/// # Errors
/// If the disk fails.
pub fn keep_own(
    disk: &mut dyn Disk,
    apache: FolderSummary,
    own: &OwnEnd,
    is_member: bool,
    in_doubt: bool,
) -> Result<(), StorageError> {
    let accepted = own.epochs.accepted.max(apache.accepted.unwrap_or_default());
    let trust = own.epochs.trust.max(if in_doubt { Trust::Recovering } else { Trust::Complete });
    let in_doubt = trust != Trust::Complete;
    // An import saves the data, then the current epoch, then the `origin` file. A current epoch of 0 can therefore mean
    // that a crash interrupted the import. If so, finish the import here. After a restore, however, the current epoch
    // is also 0 and must stay 0.
    let lacks_epoch = own.epochs.current == Epoch(0) && !own.epochs.lineage.origin().is_restored();
    let is_unfinished = lacks_epoch && own.is_end_of(&apache) && !in_doubt && read(disk)?.is_none();
    let current = if is_unfinished { apache.rank().0 } else { own.epochs.current };
    let epochs = Epochs { accepted: accepted.max(current), current, trust, ..own.epochs.clone() };
    if is_member && (in_doubt || epochs != own.epochs) {
        epochs::save(disk, epochs.into())?;
    }
    save(disk, &Origin { apache, own: if own.is_end_of(&apache) { own.zxid } else { OTHER_STATE } })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::HistoryId;
    use crate::lineage::Lineage;
    use crate::storage::sim_disk::SimDisk;

    fn summary(epoch: u32, counter: u32, time_ms: i64) -> FolderSummary {
        let zxid = Zxid::new(Epoch(epoch), counter);
        let log_end = Some(LogEnd { zxid, time_ms, offset: 16, sum: 9 });
        let stamps = Some(Stamps { first: 1, newest: 3 });
        FolderSummary { accepted: Some(Epoch(epoch)), current: None, snapshot: Zxid(1), log_end, stamps }
    }

    #[test]
    fn the_file_is_read_back_and_a_damaged_one_is_ignored() {
        let mut disk = SimDisk::new(1);
        assert_eq!(read(&mut disk), Ok(None));
        let other = FolderSummary { log_end: None, current: Some(Epoch(0)), stamps: None, ..summary(3, 7, 5) };
        for apache in [summary(3, 7, 5), other] {
            let origin = Origin { apache, own: Zxid(99) };
            save(&mut disk, &origin).expect("disk space");
            assert_eq!(read(&mut disk.crash_image(3)), Ok(Some(origin)));
        }
        disk.damage(NAME, |bytes| bytes[17] ^= 1);
        assert_eq!(read(&mut disk), Ok(None));
    }

    #[test]
    fn a_stale_data_directory_is_never_chosen_silently() {
        let then = summary(2, 10, 1000);
        let origin = Origin { apache: then, own: Zxid::new(Epoch(2), 10) };
        let own = |epoch, counter, time_ms| {
            let epoch = Epoch(epoch);
            let epochs = Epochs { accepted: epoch, current: epoch, ..Epochs::default() };
            OwnEnd { zxid: Zxid::new(epoch, counter), epochs, time_ms: Some(time_ms) }
        };
        for is_member in [false, true] {
            let decide = |apache: &FolderSummary, origin: Option<&Origin>, own: Option<&OwnEnd>| {
                decide(apache, origin, own, is_member)
            };
            assert_eq!(decide(&then, None, None), Decision::Apache, "the first start");
            assert_eq!(
                decide(&then, Some(&origin), Some(&own(2, 50, 2000))),
                Decision::Own,
                "no Apache server has run"
            );
            let later = summary(2, 60, 3000);
            assert_eq!(
                decide(&later, Some(&origin), Some(&own(2, 10, 1000))),
                Decision::Apache,
                "only Apache's directory has advanced"
            );
            // Both Apache's directory and this server's own directory have advanced.
            let expected = if is_member { Decision::Apache } else { Decision::Unknown };
            assert_eq!(decide(&later, Some(&origin), Some(&own(2, 50, 2000))), expected);
            let expected = if is_member { Decision::OwnInDoubt } else { Decision::Unknown };
            assert_eq!(decide(&later, Some(&origin), Some(&own(2, 70, 2000))), expected);
            let purged = FolderSummary { log_end: None, ..then };
            assert_eq!(decide(&purged, Some(&origin), Some(&own(2, 10, 1000))), Decision::Own, "files are gone");
            let expected = if is_member { Decision::Own } else { Decision::Unknown };
            assert_eq!(decide(&summary(2, 5, 500), Some(&origin), Some(&own(2, 10, 1000))), expected, "a backup");
            // The operator chose our folder although Apache's folder had different data.
            let chosen = Origin { own: OTHER_STATE, ..origin };
            assert_ne!(decide(&later, Some(&chosen), Some(&own(2, 70, 2000))), Decision::Apache);
            // An earlier release of this server created our folder, so the folder has no `origin` file.
            assert_eq!(decide(&then, None, Some(&own(2, 50, 2000))), Decision::Own);
            let expected = if is_member { Decision::Apache } else { Decision::Unknown };
            assert_eq!(decide(&later, None, Some(&own(2, 50, 2000))), expected);
        }
    }

    #[test]
    fn a_backup_is_told_from_the_files_that_apache_writes() {
        let then = summary(2, 10, 1000);
        let own = OwnEnd { zxid: Zxid::new(Epoch(2), 50), epochs: Epochs::default(), time_ms: Some(2000) };
        let stamped = |first, newest| FolderSummary { stamps: Some(Stamps { first, newest }), ..then };
        let alone = |apache| FolderSummary { log_end: None, ..apache };
        let origin = Origin { apache: then, own: then.last() };
        for (apache, expected, case) in [
            (then, false, "unchanged"),
            (stamped(0, 3), false, "snapshot.0 is purged"),
            (alone(then), false, "the log is purged"),
            (FolderSummary { snapshot: then.last(), ..stamped(1, 5) }, false, "Apache has started and stopped"),
            (FolderSummary { accepted: Some(Epoch(3)), ..summary(2, 5, 500) }, false, "a leader has truncated the log"),
            (stamped(5, 3), true, "snapshot.0 is replaced"),
            (alone(stamped(0, 5)), true, "another snapshot replaces everything"),
            (FolderSummary { snapshot: Zxid::new(Epoch(2), 20), ..stamped(1, 5) }, true, "a snapshot is added"),
            (summary(2, 5, 500), true, "an earlier copy of the folder"),
        ] {
            assert_eq!(has_backup(&apache, Some(&origin), &own, true), expected, "{case}");
        }
        let earlier_build = Origin { apache: FolderSummary { stamps: None, ..then }, ..origin };
        assert!(!has_backup(&alone(then), Some(&earlier_build), &own, true));
        assert!(has_backup(&then, None, &own, false), "the folder is new");
        assert!(!has_backup(&then, None, &own, true), "only the origin file is lost");
    }

    /// An interrupted import and a restore both leave the current epoch at 0. Only the import must be finished.
    #[test]
    fn a_restored_member_keeps_current_epoch_0() {
        let apache = summary(2, 10, 1000);
        let restored = HistoryId::UNKNOWN.after_restore(1 << 60, true);
        for (history, expected) in [(HistoryId::UNKNOWN, Epoch(2)), (restored, Epoch(0))] {
            let mut disk = SimDisk::new(1);
            let epochs = Epochs {
                accepted: Epoch(2),
                current: Epoch(0),
                lineage: Lineage::beginning(history, apache.last()),
                ..Epochs::default()
            };
            epochs::save(&mut disk, epochs.clone().into()).expect("disk space");
            let own = OwnEnd { zxid: apache.last(), epochs, time_ms: None };
            keep_own(&mut disk, apache, &own, true, false).expect("disk space");
            let saved = epochs::read(&mut disk, own.zxid).expect("valid epochs").epochs;
            assert_eq!(saved.current, expected, "{history:?}");
        }
    }
}
