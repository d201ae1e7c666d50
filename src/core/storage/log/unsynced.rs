//! Tells damage from the hole that a power failure may leave before the last segment, with `forceSync=no`.
//!
//! The log then does not wait for the sync of a full segment, so the kernel may write the next segment first. The log
//! creates a third segment only after both are synced. So only the last but one can have such a hole.

use super::format::{Position, segment_name};
use super::index::{LogIndex, SegmentInfo};
use super::scan::frame_headers;
use crate::storage::blocking::read_range;
use crate::storage::disk::Disk;
use crate::storage::error::StorageError;

/// Whether the hole at `at` can stem from such a power failure. It cannot if anything shows that a sync has covered it.
pub(super) fn explains_hole(disk: &mut dyn Disk, index: &LogIndex, at: Position) -> Result<bool, StorageError> {
    let [.., holed, last] = &index.segments[..] else { return Ok(false) };
    let is_marked = |through: Position| (through.sequence, through.offset) > (at.sequence, at.offset);
    if holed.header.sequence != at.sequence
        || !index.unopened.is_empty()
        || index.markers.damaged.is_some()
        || index.markers.newest.is_some_and(|marker| is_marked(marker.through))
    {
        return Ok(false);
    }
    let (mut before, mut after): (Vec<_>, Vec<_>) =
        frames_of(disk, holed)?.iter().partition(|frame| frame.0 < at.offset);
    after.append(&mut frames_of(disk, last)?);
    if after.is_empty() {
        after.extend(before.pop());
    }
    Ok(!after.is_empty() && after.iter().all(|&(_, is_unsynced)| is_unsynced))
}

/// The offset of each frame, and whether it was written without a sync.
fn frames_of(disk: &mut dyn Disk, segment: &SegmentInfo) -> Result<Vec<(u64, bool)>, StorageError> {
    let header = &segment.header;
    let bytes = read_range(disk, &segment_name(header.sequence), 0, segment.len as usize)?;
    Ok(frame_headers(&bytes, 0, header.log_id, header.sequence).collect())
}
