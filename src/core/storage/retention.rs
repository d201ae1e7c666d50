//! Decides which snapshots and segments may be purged. The log core applies the rule after each snapshot (autopurge).
//! `zoo-server purge` applies it from outside, through [`plan_purge`].

use super::damaged::is_damaged;
use super::disk::{Disk, DiskError, FileEntry};
use super::error::StorageError;
use super::later;
use super::log::{LogIndex, segment_sequence};
use super::placement::is_beside_snapshots;
use super::snapshot::SnapshotReader;
use super::snapshot::format::{field, snapshot_name, snapshot_zxid};
use crate::ids::Zxid;

/// The lowest number of snapshots that an operator may choose to keep, as in Apache's `PurgeTxnLog`.
pub const RETAINED_MIN: u32 = 3;

/// Returns the oldest snapshot to keep. Older snapshots, and the segments that it covers, may be purged. `snapshots`
/// must be in ascending order.
///
/// Returns `None` if `retained` is 0, which turns purging off. Also returns `None` while there are fewer snapshots than
/// that. Recovery can then fall back to replaying the whole log.
pub(super) fn oldest_retained(snapshots: &[Zxid], retained: usize) -> Option<Zxid> {
    snapshots.get(snapshots.len().checked_sub(retained)?).copied()
}

/// Counts the leading segments that hold no record after `snapshot`. Each entry of `segments` is a sequence number and
/// the zxid before the segment's first record. The last segment never counts, because the log continues from it.
pub(super) fn covered_segments(segments: &[(u64, Zxid)], snapshot: Zxid) -> usize {
    segments.iter().skip(1).take_while(|&&(_, base)| base <= snapshot).count()
}

/// Whether `name` is a file that recovery cannot use: a damaged file, or a segment before a gap in the log.
/// `oldest` is the sequence number of the first segment after the gap.
pub(super) fn is_leftover(name: &str, oldest: u64) -> bool {
    is_damaged(name) || segment_sequence(name).is_some_and(|sequence| sequence < oldest)
}

/// The result of [`plan_purge`].
#[derive(Debug, Default)]
pub struct PurgePlan {
    /// The files to remove. Removing them in this order never leaves a snapshot without its log.
    pub files: Vec<FileEntry>,
    /// The files that stay only because an archive needs them.
    pub held: Vec<FileEntry>,
    /// The problems of the snapshots that do not count as retained.
    pub unusable: Vec<StorageError>,
}

impl PurgePlan {
    /// Moves the snapshots from `zxid` on, and the log after it, from `files` to `held`.
    fn hold(&mut self, zxid: Zxid, segments: &[(u64, Zxid)]) {
        let (first_held, base) = segments[covered_segments(segments, zxid)];
        let is_held = |FileEntry { name, .. }: &mut FileEntry| {
            snapshot_zxid(name).is_some_and(|snapshot| snapshot >= zxid.max(base))
                || segment_sequence(name).is_some_and(|sequence| sequence >= first_held)
        };
        self.held = self.files.extract_if(.., is_held).collect();
    }
}

/// Lists the files that are unneeded if `retained` snapshots are kept. It only reads, and the server may be running.
///
/// A snapshot counts only if it is intact and belongs to this log. In ZOOKEEPER-3231, Apache kept the newest snapshots
/// although they were corrupted, and removed the only valid one.
///
/// An archive may still need the history from the zxid `unarchived` on.
///
/// # Errors
/// If a folder cannot be read, or the log does not reach back to the newest usable snapshot.
pub fn plan_purge(
    snapshots: &mut dyn Disk,
    log: &mut dyn Disk,
    retained: usize,
    unarchived: Option<Zxid>,
) -> Result<PurgePlan, StorageError> {
    later::refuse(snapshots)?;
    later::refuse(log)?;
    let mut files = snapshots.list()?;
    files.retain(|file| snapshot_zxid(&file.name).is_some() || is_damaged(&file.name));
    files.retain(|file| is_beside_snapshots(&file.name));
    files.sort_unstable_by(|one, other| one.name.cmp(&other.name));
    let mut segment_files = log.list()?;
    segment_files.retain(|file| segment_sequence(&file.name).is_some() || is_damaged(&file.name));
    segment_files.retain(|file| !is_beside_snapshots(&file.name));
    segment_files.sort_unstable_by(|one, other| one.name.cmp(&other.name));
    let index = LogIndex::read(log)?;

    let (mut plan, mut usable) = (PurgePlan::default(), Vec::new());
    for zxid in files.iter().rev().filter_map(|file| snapshot_zxid(&file.name)) {
        if usable.len() == retained {
            break;
        }
        match check_usable(snapshots, zxid, &index) {
            Ok(()) => usable.insert(0, zxid),
            // The server has purged the snapshot since it was listed.
            Err(StorageError::Disk(DiskError::NotFound { .. })) => {}
            Err(error @ StorageError::Disk(_)) => return Err(error),
            Err(problem) => plan.unusable.push(problem),
        }
    }
    if let Some(&newest) = usable.last() {
        index.replay(newest)?;
    }
    let Some(oldest) = oldest_retained(&usable, retained) else { return Ok(plan) };

    let segments: Vec<_> = index.segments.iter().map(|it| (it.header.sequence, it.header.previous.zxid)).collect();
    let (first_kept, _) = segments[covered_segments(&segments, oldest)];
    plan.files = files.into_iter().chain(segment_files).collect();
    plan.files.retain(|FileEntry { name, .. }| {
        snapshot_zxid(name).is_some_and(|zxid| zxid < oldest) || is_leftover(name, first_kept)
    });
    if let Some(zxid) = unarchived {
        plan.hold(zxid, &segments);
    }
    Ok(plan)
}

fn check_usable(disk: &mut dyn Disk, zxid: Zxid, index: &LogIndex) -> Result<(), StorageError> {
    let log_id = SnapshotReader::verify(disk, zxid)?;
    if index.log_id.is_some() && log_id == index.log_id {
        return Ok(());
    }
    let what = "its transaction log is not in the log folder; check dataLogDir".to_owned();
    Err(StorageError::Foreign { file: snapshot_name(zxid), offset: field::LOG_ID as u64, what })
}
