//! Tells damage from the holes that a copy of a running server may have.
//!
//! The copying program reads zeros where the server has not written yet. If the server then overtakes it, later frames
//! follow that hole. Those frames were written after the copying began. A hole before older frames is damage.

use super::format::{FrameHeader, Position};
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
    let bytes = read_range(disk, name, 0, usize::MAX)?;
    let mut offsets = (at.offset as usize..bytes.len()).step_by(BLOCK_LEN);
    let next = offsets.find_map(|offset| time_of_frame(&bytes, offset, log_id, at.sequence));
    Ok(next.zip(began_ns).is_none_or(|(written, began_ns)| written.0 > began_ns / 1_000_000))
}

/// The time of the last record of the frame at `offset`, if a valid frame is there.
fn time_of_frame(bytes: &[u8], offset: usize, log_id: u64, sequence: u64) -> Option<WallTime> {
    let header = FrameHeader::decode(&bytes[offset..])?;
    let before = Position { sequence, offset: offset as u64, chain: header.chain_before, zxid: header.zxid_before };
    let FrameCheck::Good(frame) = check_frame(bytes, offset, log_id, before) else { return None };
    Some(TxnHeader::decode(&mut Reader::new(frame.records().last()?.payload)).ok()?.time)
}
