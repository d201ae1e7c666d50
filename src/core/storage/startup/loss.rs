//! Finds what the files know about writes that the data lacks.

use std::collections::BTreeSet;

use thiserror::Error;

use crate::ids::Zxid;
use crate::storage::blocking::read_range;
use crate::storage::disk::{BLOCK_LEN, Birth, Disk};
use crate::storage::dump;
use crate::storage::error::StorageError;
use crate::storage::log::format::{SegmentHeader, segment_name, segment_sequence};
use crate::storage::log::marker::Witness;
use crate::storage::log::{LogIndex, Marker};
use crate::storage::recovery::Recovered;
use crate::storage::snapshot::{SnapshotReader, snapshot_name};

impl Witness {
    fn is_ahead_of(self, found: &Recovered) -> bool {
        let Marker { log_id, through, .. } = self.0;
        let tail = &found.log.tail;
        // A truncation continues in a later segment. What replaces a whole log begins with a snapshot.
        let is_superseded =
            if tail.log_id == Some(log_id) { tail.end.sequence > through.sequence } else { found.snapshot.is_some() };
        through.zxid > tail.end.zxid && !is_superseded
    }

    /// Whether the server has shut down cleanly with just this data.
    fn ends_with(self, found: &Recovered) -> bool {
        let Marker { log_id, through, birth, .. } = self.0;
        birth == Birth::default() && found.log.tail.log_id == Some(log_id) && found.log.tail.end.zxid == through.zxid
    }
}

/// Why the data lacks writes that this server has acknowledged.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub enum Loss {
    /// The epochs or the [`Witness`] name a later write.
    #[error(
        "the transaction log is an older copy: the data ends at {last}, but this server had written through {known}"
    )]
    Known {
        /// The last transaction in the data.
        last: Zxid,
        /// The last one of which there is evidence.
        known: Zxid,
    },
    /// Nothing says how far the log went on after the snapshot.
    #[error("the transaction log is an older copy: it ends at {log_end}, before the snapshot of {snapshot}")]
    BehindSnapshot {
        /// The last transaction in the log.
        log_end: Zxid,
        /// The last transaction in the data.
        snapshot: Zxid,
    },
}

impl Loss {
    /// What the `found` data lacks. `committed` is from the saved epochs.
    pub fn of(found: &Recovered, witness: Option<Witness>, committed: Zxid) -> Option<Self> {
        let last = found.log.tail.end.zxid;
        // The files of a running server are copied one after the other. Such a copy promises only the earlier writes.
        if found.is_hot_copy && witness.is_none() {
            return None;
        }
        let witnessed = witness.filter(|witness| witness.is_ahead_of(found)).map(|witness| witness.0.through.zxid);
        let known = witnessed.unwrap_or_default().max(committed);
        if known > last {
            return Some(Self::Known { last, known });
        }
        let log_end = found.log.repairs.behind_snapshot.filter(|_| !witness.is_some_and(|it| it.ends_with(found)))?;
        Some(Self::BehindSnapshot { log_end, snapshot: last })
    }

    /// The zxid that a leader's history must reach.
    pub const fn bound(self) -> Zxid {
        match self {
            Self::Known { known, .. } => known,
            Self::BehindSnapshot { snapshot, .. } => Zxid(snapshot.0.saturating_add(1)),
        }
    }
}

/// The files that do not belong to the log whose marker the folder has. A copy that is written over an earlier one replaces
/// the marker, but keeps the segments and snapshots that have other names.
///
/// # Errors
/// If the disk fails.
pub(super) fn foreign_files(disk: &mut dyn Disk) -> Result<Vec<String>, StorageError> {
    let Some(own) = LogIndex::markers(disk)?.newest.map(|marker| marker.log_id) else { return Ok(Vec::new()) };
    let sequences: BTreeSet<u64> = disk.list()?.iter().filter_map(|file| segment_sequence(&file.name)).collect();
    let mut files = Vec::new();
    let mut blank = Vec::new();
    let mut last_own = None;
    for sequence in sequences {
        let name = segment_name(sequence);
        match SegmentHeader::decode(&read_range(disk, &name, 0, BLOCK_LEN)?) {
            Ok(header) if header.log_id == own => last_own = Some(sequence),
            Ok(_) => files.push(name),
            Err(_) => blank.push(sequence),
        }
    }
    for zxid in dump::snapshots(disk)? {
        let name = snapshot_name(zxid);
        if SnapshotReader::log_of(disk, &name, zxid)?.is_some_and(|log_id| log_id != own) {
            files.push(name);
        }
    }
    // Otherwise the marker is the stranger, or nothing is.
    let Some(last_own) = last_own.filter(|_| !files.is_empty()) else { return Ok(Vec::new()) };
    files.extend(blank.into_iter().filter(|sequence| *sequence > last_own + 1).map(segment_name));
    files.sort_unstable();
    Ok(files)
}
