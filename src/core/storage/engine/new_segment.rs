//! Starts a new segment that continues the log from a chosen position, which need not be the current end of the log.
//! Truncation, snapshot installation and repair use such a segment to discard records atomically.
//!
//! A single rename switches from the old log to the new one. First, the new segment is written under the name
//! [`NEW_NAME`] and synced. Its header records the position from which the log continues (see
//! [`crate::storage::log::format`]). Then the rename gives the segment the next sequence number.
//!
//! The directory holds the whole old log until that rename is durable, and the whole new log afterwards. The obsolete
//! files are removed only after the rename, and recovery skips any that remain. Acknowledged data is never overwritten.

use crate::storage::blocking::{perform_now, remove_if_present, sync_now};
use crate::storage::disk::{BlockBuf, Disk, DiskError, Operation};
use crate::storage::error::StorageError;
use crate::storage::log::BatchBuilder;
use crate::storage::log::batch::base_frame;
use crate::storage::log::format::{
    NEW_NAME, Position, SEGMENT_HEADER_LEN, SegmentHeader, segment_name, segment_sequence,
};
use crate::storage::unrepaired::UnrepairedLog;

/// The result of truncating or replacing a log.
pub(super) enum Rewritten {
    /// The new log.
    To(Box<UnrepairedLog>),
    /// The disk is full. The old log is unchanged.
    NoSpace(DiskError),
}

/// Returns a sequence number above that of every segment file, and above 1. The number 1 is reserved for a log that
/// started in an empty directory. Recovery relies on this to distinguish such a log from one that replaced an earlier
/// log.
pub(super) fn unused_sequence(disk: &mut dyn Disk) -> Result<u64, DiskError> {
    let last = disk.list()?.iter().filter_map(|entry| segment_sequence(&entry.name)).max();
    Ok(last.unwrap_or(0).max(1) + 1)
}

/// Creates a segment that continues the log from the position `link`. The segment holds `records`, if there are any. It
/// is written under a temporary name and then renamed atomically. The rename becomes durable only with the next
/// directory sync. Returns the new end of the log.
///
/// If the disk is full, the log stays unchanged.
pub(super) fn begin_segment(
    disk: &mut dyn Disk,
    sequence: u64,
    log_id: u64,
    link: Position,
    records: Option<BatchBuilder>,
) -> Result<Position, StorageError> {
    let before = Position { sequence, offset: SEGMENT_HEADER_LEN as u64, ..link };
    let zxid_first = records.as_ref().and_then(BatchBuilder::first).unwrap_or(link.zxid);
    let (frame, after) = match records.and_then(BatchBuilder::finish) {
        Some(batch) => batch.seal(log_id, before, false, None),
        None => base_frame(log_id, before),
    };
    let name = segment_name(sequence);
    // A preallocated segment may already have this number. Remove it to free its space.
    //
    // A power failure during the next steps has four possible results. The preallocated segment remains, the new
    // segment is partly written, the new segment is complete, or neither segment exists.
    remove_if_present(disk, &name)?;
    remove_if_present(disk, NEW_NAME)?;
    disk.sync_directory()?;
    // It holds only this frame, so that the next one gets its length from the plan.
    let len = (SEGMENT_HEADER_LEN + frame.len()) as u64;
    let file = disk.create(NEW_NAME, len)?;
    let header = SegmentHeader { log_id, sequence, segment_len: len, zxid_first, previous: link, previous_saving: 0 };
    let block = with_header(&header, &frame);
    let write = Operation::Write { offset: 0, block, durable: true };
    let written = perform_now(disk, file, write).and_then(|()| sync_now(disk, file));
    disk.close(file);
    if let Err(error) = written {
        if matches!(error, DiskError::Full { .. }) {
            remove_if_present(disk, NEW_NAME)?;
        }
        return Err(error.into());
    }
    disk.rename(NEW_NAME, &name)?;
    Ok(after)
}

/// The segment's header block and its first frame as one buffer.
pub(super) fn with_header(header: &SegmentHeader, frame: &BlockBuf) -> BlockBuf {
    let mut block = BlockBuf::holding(frame.bytes(), SEGMENT_HEADER_LEN, SEGMENT_HEADER_LEN + frame.len());
    header.encode(&mut block.bytes_mut()[..SEGMENT_HEADER_LEN]);
    block
}
