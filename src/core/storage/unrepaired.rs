//! The result of reading a data directory: the valid part of the log, and the repairs that are needed before the next
//! write.

use super::disk::Disk;
use super::epochs::Epochs;
use super::error::StorageError;
use super::log::{LogIndex, LogRepairs, LogTail};
use crate::ids::Zxid;

/// A log that was read but not yet repaired. [`super::LogCore::open`] performs the repairs.
///
/// Other modules can get this value only from [`super::recovery::recover`], so that no repair is missed. That function
/// checks the snapshots and the epoch files as well as the log. A value built from the log alone would lack the repairs
/// for those files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnrepairedLog {
    /// A description of the valid part of the log.
    pub tail: LogTail,
    /// The repairs that the log segments and the marker file still need.
    pub repairs: LogRepairs,
    pub(super) snapshots: SnapshotRepairs,
    pub(super) epochs: Option<EpochRepair>,
}

/// Epochs that must be saved before the first write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum EpochRepair {
    /// The epoch files are missing, corrupted or out of date, so they must be rewritten with these epochs. If the disk
    /// is full, the rewrite may be skipped, because the next startup would derive the same epochs again.
    Rewrite(Epochs),
    /// The member has lost records, and these epochs mark it as recovering. They must be saved before the log is
    /// repaired. After the repair, the log no longer shows that records were lost.
    RecordLoss(Epochs),
}

/// The snapshot files that must be renamed or removed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct SnapshotRepairs {
    /// The zxid of a snapshot that came from the leader and is only partly installed. The log already starts from this
    /// snapshot, but the snapshot file still has its temporary name and must be renamed.
    pub(super) installed: Option<Zxid>,
    /// Corrupted snapshots that recovery did not need.
    pub(super) damaged: Vec<Zxid>,
    /// The file names of snapshots that belong to an earlier log, which has been replaced.
    pub(super) obsolete: Vec<String>,
}

impl UnrepairedLog {
    /// Rereads the log, starting after the zxid `from`. The log core calls this after it has truncated or replaced the
    /// log. The result lists no repairs for snapshots or epochs, because `LogCore::open` has already made those.
    pub(super) fn reread(disk: &mut dyn Disk, from: Zxid) -> Result<Self, StorageError> {
        let (tail, repairs) = LogIndex::read(disk)?.replay(from)?.skip_to_end(disk)?;
        Ok(Self { tail, repairs, snapshots: SnapshotRepairs::default(), epochs: None })
    }

    pub(super) fn is_obsolete(&self, name: &str) -> bool {
        self.repairs.obsolete.iter().chain(&self.snapshots.obsolete).any(|obsolete| obsolete == name)
    }
}
