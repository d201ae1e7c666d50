//! Tells damage from the holes that a copy of a running server may have.
//!
//! The copying program reads zeros where the server has not written yet. If the server then overtakes it, later frames
//! follow that hole. Those frames were written after the copying began. A hole before older frames is damage.

use super::format::{FrameHeader, Position, segment_name, segment_sequence};
use super::scan::{FrameCheck, check_frame};
use crate::storage::blocking::read_range;
use crate::storage::disk::{BLOCK_LEN, Disk};
use crate::storage::error::StorageError;
use crate::time::WallTime;
use crate::wire::jute::Reader;
use crate::wire::txn::TxnHeader;

/// Whether the hole at `at` in the segment `name` can stem from copying a running server.
pub(super) fn explains_hole(disk: &mut dyn Disk, name: &str, log_id: u64, at: Position) -> Result<bool, StorageError> {
    // Most programs give the copy the time that the original had when they began. Otherwise the copy was created then.
    let stat = disk.stat(name).unwrap_or_default();
    let began_ns = [stat.modified, stat.birth.time.cast_signed()].into_iter().filter(|time| *time != 0).min();
    let mut later: Vec<_> = disk.list()?.iter().filter_map(|file| segment_sequence(&file.name)).collect();
    later.retain(|sequence| *sequence > at.sequence);
    // The program has listed the files while the server still wrote to this one, or had not begun to.
    if later.len() > 1 {
        return Ok(false);
    }
    let mut next = first_time(disk, log_id, at)?;
    if let (None, &[sequence]) = (next, &later[..]) {
        next = first_time(disk, log_id, Position { sequence, offset: 0, ..at })?;
    }
    Ok(next.zip(began_ns).is_none_or(|(written, began_ns)| written.0 > began_ns / 1_000_000))
}

/// The time of the first valid frame from `at` on, in that segment.
fn first_time(disk: &mut dyn Disk, log_id: u64, at: Position) -> Result<Option<WallTime>, StorageError> {
    let bytes = read_range(disk, &segment_name(at.sequence), 0, usize::MAX)?;
    let mut offsets = (at.offset as usize..bytes.len()).step_by(BLOCK_LEN);
    Ok(offsets.find_map(|offset| time_of_frame(&bytes, offset, log_id, at.sequence)))
}

/// The time of the last record of the frame at `offset`, if a valid frame is there.
fn time_of_frame(bytes: &[u8], offset: usize, log_id: u64, sequence: u64) -> Option<WallTime> {
    let header = FrameHeader::decode(&bytes[offset..])?;
    let before = Position { sequence, offset: offset as u64, chain: header.chain_before, zxid: header.zxid_before };
    let FrameCheck::Good(frame) = check_frame(bytes, offset, log_id, before) else { return None };
    Some(TxnHeader::decode(&mut Reader::new(frame.records().last()?.payload)).ok()?.time)
}
