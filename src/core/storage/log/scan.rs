//! Validates the bytes of a segment. These functions do no I/O and never panic on any input.
//!
//! An invalid frame is either a *torn tail* or *corruption*. A torn tail is the unacknowledged last write before a
//! power failure, and may be discarded. Corruption is a change of durable data, and is never discarded. A tail counts
//! as torn only if all of the following hold:
//!
//! - Each sector matches its CRC or is still all zero, and at least one is all zero.
//! - Only zeros follow the frame, because the next frame is written only after this one is durable.
//! - No later segment or durable marker refers to a position after the frame. The callers in [`super::tail`] check
//!   this, because it involves other files.
//!
//! The rules are looser with `forceSync=no`. Frames are then acknowledged before they are durable, and they carry
//! [`FLAG_UNSYNCED`]. A power failure may lose any of these frames, not only the last one. So a frame with an unwritten
//! sector counts as a torn tail even if more unsynced frames follow it. The number of lost bytes is reported.
//! `unsynced.rs` extends that rule to the last two segments.

use std::borrow::Cow;

use super::format::{
    FLAG_UNSYNCED, FRAME_HEADER_LEN, FrameHeader, FrameLayout, KIND_BASE, KIND_COMPRESSED, KIND_RECORDS, Position,
    RECORD_HEADER_LEN, SECTOR_LEN, SEGMENT_HEADER_LEN, frame_field, get_u32, get_u64, is_zero, record_crc,
    record_field,
};
use crate::ids::Zxid;
use crate::storage::compression::{BadStream, PLAIN_LEN_MAX, expand, stated_len};
use crate::storage::disk::BLOCK_LEN;

/// A record of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    /// Byte offset in the segment. A compressed record has the offset of its frame.
    pub offset: u64,
    /// The transaction's zxid.
    pub zxid: Zxid,
    /// The transaction's bytes.
    pub payload: &'a [u8],
}

/// A fully validated frame.
#[derive(Clone, Debug)]
pub struct Frame<'a> {
    /// The frame's header.
    pub header: FrameHeader,
    /// The frame's byte offset in the segment.
    pub offset: u64,
    /// The position after the frame.
    pub after: Position,
    records_len: usize,
    /// Owned if the frame is compressed, and empty if it was not expanded.
    pub(super) records: Cow<'a, [u8]>,
}

impl Frame<'_> {
    /// The frame's records, in order.
    pub fn records(&self) -> Records<'_> {
        Records::new(&self.records, self.offset, self.header.kind == KIND_COMPRESSED)
    }

    /// The length of the records, after decompression.
    pub fn records_len(&self) -> usize {
        self.records_len
    }
}

/// The records of a frame.
#[derive(Clone, Debug)]
pub struct Records<'a> {
    bytes: &'a [u8],
    offset: u64,
    is_compressed: bool,
}

impl<'a> Records<'a> {
    /// Iterates over `bytes`, the plain records of the frame at `offset` in its segment.
    pub(in crate::storage) const fn new(bytes: &'a [u8], offset: u64, is_compressed: bool) -> Self {
        Self { bytes, offset: if is_compressed { offset } else { offset + FRAME_HEADER_LEN as u64 }, is_compressed }
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = Record<'a>;

    fn next(&mut self) -> Option<Record<'a>> {
        let header = self.bytes.get(..RECORD_HEADER_LEN)?;
        let len = RECORD_HEADER_LEN.checked_add(get_u32(header, record_field::LEN) as usize)?;
        let payload = self.bytes.get(RECORD_HEADER_LEN..len)?;
        let record = Record { offset: self.offset, zxid: Zxid(get_u64(header, record_field::ZXID) as i64), payload };
        self.bytes = &self.bytes[len..];
        self.offset += if self.is_compressed { 0 } else { len as u64 };
        Some(record)
    }
}

/// The result of checking for a frame at an offset.
#[derive(Clone, Debug)]
pub enum FrameCheck<'a> {
    /// A valid frame that is the next one in the log.
    Good(Frame<'a>),
    /// The first sector is all zero: the log ends here, or the first sector of the last write was lost.
    Blank,
    /// A frame that continues the log but has unwritten sectors.
    Torn {
        /// The offset at which the complete frame would end.
        end: u64,
        /// Offset of the first unwritten sector.
        hole: u64,
        /// Whether the frame was written in a mode that acknowledges writes without syncing them (`forceSync=no`).
        unsynced: bool,
    },
    /// The frame is corrupted: its bytes are neither the intended data nor the zeros that were there before the write.
    Bad {
        /// Byte offset in the segment.
        offset: u64,
        /// A description of the problem.
        what: String,
    },
}

/// Checks that the frame at offset `at` is valid, belongs to the log `log_id`, and directly follows the position
/// `before`.
pub fn check_frame(segment: &[u8], at: usize, log_id: u64, before: Position) -> FrameCheck<'_> {
    check_frame_within(segment, 0, at, log_id, before, Zxid::ZERO)
}

/// Like [`check_frame`], but takes only a piece of the segment. `base` is the offset of `piece` in the segment. The
/// piece must contain the whole frame or reach the end of the segment.
///
/// A compressed frame without a record after `wanted_after` is not expanded. Only its stored bytes are checked.
pub(in crate::storage) fn check_frame_within(
    piece: &[u8],
    base: usize,
    at: usize,
    log_id: u64,
    before: Position,
    wanted_after: Zxid,
) -> FrameCheck<'_> {
    let bad = |offset: usize, what: String| FrameCheck::Bad { offset: offset as u64, what };
    let rest = at.checked_sub(base).and_then(|start| piece.get(start..)).unwrap_or_default();
    let Some(sector) = rest.get(..SECTOR_LEN) else {
        return bad(at, "the file ends within a frame header".to_owned());
    };
    if is_zero(sector) {
        return FrameCheck::Blank;
    }
    let Some(header) = FrameHeader::decode(sector) else {
        return bad(at, "frame header does not match its CRC".to_owned());
    };
    if let Err((field, what)) = header_fits(&header, at, log_id, before) {
        return bad(at + field, what);
    }
    let layout = FrameLayout::of(header.stored_len as usize);
    let Some(frame) = rest.get(..layout.len) else {
        return bad(at, format!("frame of {} bytes extends past the end of the file", layout.len));
    };
    match check_sectors(frame, layout) {
        Ok(None) => {}
        Ok(Some(hole)) => {
            return FrameCheck::Torn {
                end: (at + layout.len) as u64,
                hole: (at + hole) as u64,
                unsynced: header.flags & FLAG_UNSYNCED != 0,
            };
        }
        Err(offset) => return bad(at + offset, "sector does not match its CRC".to_owned()),
    }
    let stored = &frame[FRAME_HEADER_LEN..][..header.stored_len as usize];
    let (records, records_len) = match plain_records(&header, stored, wanted_after) {
        Ok(found) => found,
        Err((offset, what)) => return bad(at + FRAME_HEADER_LEN + offset, what),
    };
    let after = Position {
        sequence: before.sequence,
        offset: (at + layout.len) as u64,
        chain: header.chain_after,
        zxid: header.zxid_last,
    };
    FrameCheck::Good(Frame { header, offset: at as u64, after, records_len, records })
}

/// Checks that a frame header belongs at this position in this log. The header's CRC is already known to be valid. The
/// error holds the offset of the conflicting field.
fn header_fits(header: &FrameHeader, at: usize, log_id: u64, before: Position) -> Result<(), (usize, String)> {
    use frame_field::*;
    if header.log_id != log_id {
        return Err((LOG_ID, format!("frame belongs to another log ({:016x}, expected {log_id:016x})", header.log_id)));
    }
    if header.sequence != before.sequence {
        let (found, expected) = (header.sequence, before.sequence);
        return Err((SEQUENCE, format!("frame belongs to segment {found:x}, expected {expected:x}")));
    }
    if header.block as usize != at / BLOCK_LEN || !at.is_multiple_of(BLOCK_LEN) {
        return Err((BLOCK, format!("frame belongs at block {}, found at block {}", header.block, at / BLOCK_LEN)));
    }
    if header.chain_before != before.chain || header.zxid_before != before.zxid {
        let (found, expected) = (header.zxid_before, before.zxid);
        return Err((CHAIN_BEFORE, format!("broken chain: frame follows {found}, the previous record is {expected}")));
    }
    if !matches!(header.kind, KIND_RECORDS | KIND_BASE | KIND_COMPRESSED) {
        return Err((KIND, format!("unsupported frame kind {}", header.kind)));
    }
    if header.len() != FrameLayout::of(header.stored_len as usize).len {
        return Err((BLOCKS, "frame header has inconsistent lengths".to_owned()));
    }
    Ok(())
}

/// Compares each sector with its CRC. Returns the offset of the first hole (an unexpected all-zero sector), if any.
/// Fails with the offset of the first sector that is neither valid nor zero. Offsets are relative to the frame.
fn check_sectors(frame: &[u8], layout: FrameLayout) -> Result<Option<usize>, usize> {
    let crc_at = match layout.table {
        None => frame_field::TABLE,
        Some((start, len)) => {
            let table = &frame[start..start + len];
            if get_u32(frame, frame_field::TABLE) != crc32fast::hash(table) {
                // The table of sector CRCs is itself invalid, so no sector can be checked. If one of the table's own
                // sectors is all zeros, the cause is a torn write. Otherwise the frame is corrupted.
                let hole = table.chunks(SECTOR_LEN).position(is_zero);
                return hole.map(|index| Some(start + index * SECTOR_LEN)).ok_or(start);
            }
            start
        }
    };
    let mut hole = None;
    for (index, offset) in layout.covered().enumerate() {
        let sector = &frame[offset..offset + SECTOR_LEN];
        if crc32fast::hash(sector) != get_u32(frame, crc_at + index * 4) {
            if !is_zero(sector) {
                return Err(offset);
            }
            hole = hole.or(Some(offset));
        }
    }
    Ok(hole)
}

/// An offset in the stored records of a frame, and what is wrong there.
type Problem = (usize, String);

/// Returns the checked records of a frame, and their length.
fn plain_records<'a>(
    header: &FrameHeader,
    stored: &'a [u8],
    wanted_after: Zxid,
) -> Result<(Cow<'a, [u8]>, usize), Problem> {
    if header.kind != KIND_COMPRESSED {
        return check_records(header, stored).map(|()| (Cow::Borrowed(stored), stored.len()));
    }
    let bad_stream = |_| (0, BadStream::IN_FRAME.to_owned());
    let len = stated_len(stored, PLAIN_LEN_MAX).map_err(bad_stream)?;
    let mut plain = Vec::new();
    // The zxids of a forged header may run backwards. The check of its records finds that.
    if header.zxid_last > wanted_after || header.zxid_last <= header.zxid_before {
        expand(stored, len, &mut plain).map_err(bad_stream)?;
        check_records(header, &plain).map_err(|(_, what)| (0, what))?;
    }
    Ok((Cow::Owned(plain), len))
}

/// Checks the records' CRC chain and zxids against the frame header.
fn check_records(header: &FrameHeader, bytes: &[u8]) -> Result<(), Problem> {
    let (mut chain, mut zxid, mut records, mut at) = (header.chain_before, header.zxid_before, 0u32, 0usize);
    while at < bytes.len() {
        let Some(record) = bytes.get(at..).and_then(|rest| {
            let len = RECORD_HEADER_LEN.checked_add(get_u32(rest.get(..4)?, 0) as usize)?;
            rest.get(..len)
        }) else {
            return Err((at, "record is longer than its frame".to_owned()));
        };
        chain = record_crc(chain, record);
        if chain != get_u32(record, record_field::CRC) {
            return Err((at, "record does not continue the CRC chain".to_owned()));
        }
        let next = Zxid(get_u64(record, record_field::ZXID) as i64);
        if next <= zxid || (records == 0 && next != header.zxid_first) {
            return Err((at, format!("unexpected record {next} after {zxid}")));
        }
        zxid = next;
        records += 1;
        at += record.len();
    }
    let is_base = header.kind == KIND_BASE && header.zxid_first == header.zxid_before;
    if (records == 0) != is_base || records != header.records || chain != header.chain_after || zxid != header.zxid_last
    {
        return Err((0, "records do not match the frame header".to_owned()));
    }
    Ok(())
}

/// Describes what follows the last valid frame in the log's last segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Tail {
    /// Only zeros follow, up to the end of the file. Appends can continue in this segment.
    Clean,
    /// A torn write. It may be discarded, and the log continues in a new segment.
    Torn {
        /// The offset of the first sector that the torn write left unwritten.
        offset: u64,
        /// Number of discarded bytes, not counting trailing zeros.
        len: u64,
    },
}

/// Classifies the data that follows the valid frames of the last segment. `at` is the offset at which the valid frames
/// end. If the data is corrupted, the error holds the offset and a description.
pub fn check_tail(segment: &[u8], at: usize, log_id: u64, before: Position) -> Result<Tail, (u64, String)> {
    // If the valid frames fill the whole segment, there is nothing to classify.
    if at == segment.len() {
        return Ok(Tail::Clean);
    }
    let rest = segment.get(at..).unwrap_or_default();
    let used = match rest.chunks(SECTOR_LEN).rposition(|sector| !is_zero(sector)) {
        Some(last) => at + (last + 1) * SECTOR_LEN,
        None => at,
    };
    let (end, offset, unsynced) = match check_frame(segment, at, log_id, before) {
        FrameCheck::Good(_) => return Err((at as u64, "expected the end of the log, found a valid frame".to_owned())),
        FrameCheck::Bad { offset, what } => return Err((offset, what)),
        FrameCheck::Blank if used == at => return Ok(Tail::Clean),
        FrameCheck::Blank => (usize::MAX, at as u64, false),
        FrameCheck::Torn { end, hole, unsynced } => (end as usize, hole, unsynced),
    };
    let frames = frames_behind(segment, at, log_id, before.sequence);
    match frames {
        Behind::Synced(behind) => {
            return Err((offset, format!("corrupted frame, followed by a valid frame at offset {behind}")));
        }
        Behind::Unsynced => {}
        Behind::Nothing if used <= end || unsynced => {}
        Behind::Nothing => {
            return Err((offset, format!("corrupted frame, followed by data up to offset {used}")));
        }
    }
    Ok(Tail::Torn { offset, len: (used as u64).saturating_sub(at as u64) })
}

/// Checks a segment that has no header. Such a segment is either preallocated and still all zero, or its first write
/// was torn. Anything else is corruption. `before` is the position where the earlier part of the log ends.
pub fn check_unopened(segment: &[u8], sequence: u64, log_id: u64, before: Position) -> Result<Tail, (u64, String)> {
    if is_zero(segment) {
        return Ok(Tail::Clean);
    }
    let no_header = "segment contains data but no header";
    let Some(first) = segment.get(..SEGMENT_HEADER_LEN) else { return Err((0, no_header.to_owned())) };
    if !is_zero(first) {
        // The header block is neither valid nor all zeros, so it is corrupted. A torn write cannot cause this: the
        // header fits in one sector, which is written atomically, and the rest of the block is only padding.
        return Err((0, "corrupted segment header".to_owned()));
    }
    if matches!(frames_behind(segment, 0, log_id, sequence), Behind::Unsynced) {
        // Any part of these frames may be lost, and so may the end of the previous segment.
        let used = segment.chunks(SECTOR_LEN).rposition(|sector| !is_zero(sector)).map_or(0, |last| last + 1);
        return Ok(Tail::Torn { offset: 0, len: (used * SECTOR_LEN) as u64 });
    }
    let start = Position { sequence, ..before };
    let at = SEGMENT_HEADER_LEN;
    match check_frame(segment, at, log_id, start) {
        FrameCheck::Good(frame) => {
            // The segment header is missing, but the first frame is valid. A torn write can cause this, because a
            // single write stores both. With `forceSync` on, only the last write can be torn, so any data after this
            // frame means corruption.
            let rest = segment.get(frame.after.offset as usize..).unwrap_or_default();
            if let Behind::Synced(behind) = frames_behind(segment, at, log_id, sequence) {
                return Err((0, format!("no segment header, but a valid frame at offset {behind}")));
            }
            if !is_zero(rest) {
                return Err((0, format!("no segment header, but data after offset {}", frame.after.offset)));
            }
            Ok(Tail::Torn { offset: 0, len: frame.after.offset })
        }
        _ => match check_tail(segment, at, log_id, start)? {
            Tail::Clean => Ok(Tail::Clean),
            Tail::Torn { len, .. } => Ok(Tail::Torn { offset: 0, len: at as u64 + len }),
        },
    }
}

/// Whether a segment has valid frame headers after a given offset, and whether those frames were synced.
enum Behind {
    Nothing,
    /// There are valid frames after the offset, but all of them were acknowledged without a sync.
    Unsynced,
    /// Valid frames follow the given offset, and at least one of them was synced before it was acknowledged. The value
    /// is the position of the first synced frame, in bytes from the start of the segment.
    Synced(u64),
}

fn frames_behind(segment: &[u8], at: usize, log_id: u64, sequence: u64) -> Behind {
    let mut behind = Behind::Nothing;
    for (offset, is_unsynced) in frame_headers(segment, at, log_id, sequence) {
        if !is_unsynced {
            return Behind::Synced(offset);
        }
        behind = Behind::Unsynced;
    }
    behind
}

/// Finds the valid frame headers after the block at `at`. Yields the offset of each, and whether it has [`FLAG_UNSYNCED`].
pub(super) fn frame_headers(
    segment: &[u8],
    at: usize,
    log_id: u64,
    sequence: u64,
) -> impl Iterator<Item = (u64, bool)> {
    segment.as_chunks::<BLOCK_LEN>().0.iter().enumerate().skip(at / BLOCK_LEN + 1).filter_map(move |(index, block)| {
        // This also visits blocks of client data, but a client cannot make such a block look like a frame header. A
        // header must contain the log id, which is random and never sent over the network.
        let header = FrameHeader::decode(block)?;
        let belongs = header.log_id == log_id && header.sequence == sequence && header.block as usize == index;
        belongs.then_some(((index * BLOCK_LEN) as u64, header.flags & FLAG_UNSYNCED != 0))
    })
}

#[cfg(test)]
mod tests {
    use super::super::batch::BatchBuilder;
    use super::super::format::seal_sectors;
    use super::*;
    use crate::random::Random;
    use crate::storage::compression::Packer;

    const LOG: u64 = 0x1234;

    /// Builds a segment with one frame for each length in `record_lens`. Each frame holds one record. Returns the
    /// segment's bytes and the frame boundaries.
    fn segment(record_lens: &[usize], unsynced: bool) -> (Vec<u8>, Vec<Position>) {
        let mut bytes = vec![0; SEGMENT_HEADER_LEN];
        let mut at = Position { sequence: 1, offset: SEGMENT_HEADER_LEN as u64, ..Position::start(LOG, Zxid::ZERO) };
        let mut places = vec![at];
        for (index, &len) in record_lens.iter().enumerate() {
            let mut builder = BatchBuilder::new();
            builder.push(Zxid(index as i64 + 1), &vec![0x5a; len]);
            let (block, after) = builder.finish().expect("one record").seal(LOG, at, unsynced, None);
            bytes.extend_from_slice(block.bytes());
            at = after;
            places.push(at);
        }
        bytes.resize(bytes.len() + (1 << 20), 0);
        (bytes, places)
    }

    fn tail(bytes: &[u8], at: Position) -> Result<Tail, (u64, String)> {
        check_tail(bytes, at.offset as usize, LOG, at)
    }

    #[test]
    fn zeros_after_the_last_frame_are_a_clean_end() {
        let (bytes, places) = segment(&[100, 20_000], false);
        assert_eq!(tail(&bytes, places[2]), Ok(Tail::Clean));
    }

    #[test]
    fn any_missing_sectors_of_the_last_frame_are_a_torn_tail() {
        for len in [100, 20_000, 100_000] {
            let (bytes, places) = segment(&[100, len], false);
            let (start, end) = (places[1].offset as usize, places[2].offset as usize);
            for hole in (start..end).step_by(SECTOR_LEN) {
                let mut torn = bytes.clone();
                torn[hole..hole + SECTOR_LEN].fill(0);
                if torn == bytes {
                    continue;
                }
                assert!(matches!(tail(&torn, places[1]), Ok(Tail::Torn { .. })), "hole at {hole} of {len}");
            }
        }
    }

    #[test]
    fn any_flipped_bit_of_the_last_frame_is_corruption() {
        for len in [100, 100_000] {
            let (bytes, places) = segment(&[100, len], false);
            for offset in (places[1].offset as usize..places[2].offset as usize).step_by(129) {
                let mut rotten = bytes.clone();
                rotten[offset] ^= 4;
                let check = check_frame(&rotten, places[1].offset as usize, LOG, places[1]);
                assert!(!matches!(check, FrameCheck::Good(_)), "byte {offset} of {len}");
                assert!(tail(&rotten, places[1]).is_err(), "byte {offset} of {len}");
            }
        }
    }

    /// A segment with one compressed frame of several blocks, and the position before it.
    fn compressed_segment() -> (Vec<u8>, Position) {
        let (_, places) = segment(&[], false);
        let mut builder = BatchBuilder::new();
        builder.push(Zxid(1), &Random::new(1).bytes(6000).repeat(5));
        let (block, _) =
            builder.finish().expect("one record").seal(LOG, places[0], false, Some(&mut Packer::default()));
        assert_eq!(block.len(), 2 * BLOCK_LEN);
        ([&[0; SEGMENT_HEADER_LEN], block.bytes(), &[0; BLOCK_LEN]].concat(), places[0])
    }

    #[test]
    fn a_compressed_frame_with_a_hole_is_torn_and_with_a_flipped_bit_corrupted() {
        let (bytes, before) = compressed_segment();
        for at in (BLOCK_LEN..BLOCK_LEN + 6500).step_by(SECTOR_LEN) {
            let mut changed = bytes.clone();
            changed[at + 9] ^= 1;
            assert!(tail(&changed, before).is_err_and(|(offset, _)| offset == at as u64), "sector at {at}");
            changed[at..at + SECTOR_LEN].fill(0);
            assert!(matches!(tail(&changed, before), Ok(Tail::Torn { .. })), "sector at {at}");
        }
    }

    #[test]
    fn a_forged_stream_with_valid_sectors_is_corruption() {
        let (bytes, before) = compressed_segment();
        // The first three bytes state the length. The last case changes only a byte of the record.
        for (at, forged, expected) in [
            (0, &[0xff, 0xff, 0xff, 0xff, 0x0f][..], BadStream::IN_FRAME),
            (0, &[0x80, 0x80, 0x01], BadStream::IN_FRAME),
            (0, &[0x80, 0x80, 0x02], BadStream::IN_FRAME),
            (100, b"forged", "record does not continue the CRC chain"),
        ] {
            let mut bytes = bytes.clone();
            let frame = &mut bytes[BLOCK_LEN..3 * BLOCK_LEN];
            frame[FRAME_HEADER_LEN + at..][..forged.len()].copy_from_slice(forged);
            seal_sectors(frame, FrameLayout::of(6000), &[]);
            assert_eq!(tail(&bytes, before), Err(((BLOCK_LEN + FRAME_HEADER_LEN) as u64, expected.to_owned())));
        }
    }

    #[test]
    fn a_hole_followed_by_a_valid_frame_is_corruption() {
        let (mut bytes, places) = segment(&[100, 100, 100], false);
        let start = places[1].offset as usize;
        bytes[start..start + BLOCK_LEN].fill(0);
        let (offset, what) = tail(&bytes, places[1]).expect_err("corruption");
        assert_eq!(offset, places[1].offset);
        assert!(what.contains(&format!("offset {}", places[2].offset)), "{what}");
    }

    #[test]
    fn a_hole_among_unsynced_frames_is_a_torn_tail() {
        let (mut bytes, places) = segment(&[100, 100, 100], true);
        let start = places[1].offset as usize;
        bytes[start..start + BLOCK_LEN].fill(0);
        assert!(matches!(tail(&bytes, places[1]), Ok(Tail::Torn { .. })));
    }

    #[test]
    fn bytes_beyond_a_torn_frame_are_corruption() {
        let (mut bytes, places) = segment(&[100, 2000], false);
        let hole = places[1].offset as usize + SECTOR_LEN;
        bytes[hole..hole + SECTOR_LEN].fill(0);
        assert!(matches!(tail(&bytes, places[1]), Ok(Tail::Torn { .. })));
        let last = bytes.len() - 1;
        bytes[last] = 1;
        assert!(tail(&bytes, places[1]).is_err());
    }

    #[test]
    fn a_frame_from_another_offset_log_or_chain_is_corruption() {
        let (bytes, places) = segment(&[100, 100, 100], false);
        let (one, two, three) = (places[0].offset as usize, places[1].offset as usize, places[2].offset as usize);
        let mut swapped = bytes.clone();
        swapped.copy_within(two..three, one);
        assert!(matches!(check_frame(&swapped, one, LOG, places[0]), FrameCheck::Bad { .. }));
        assert!(matches!(check_frame(&bytes, one, LOG + 1, places[0]), FrameCheck::Bad { .. }));
        let other = Position { chain: places[0].chain ^ 1, ..places[0] };
        assert!(matches!(check_frame(&bytes, one, LOG, other), FrameCheck::Bad { .. }));
    }

    #[test]
    fn a_segment_without_a_header_is_torn_with_one_frame_and_corrupted_with_two() {
        let before = Position::start(LOG, Zxid::ZERO);
        let (bytes, _) = segment(&[100], false);
        assert!(matches!(check_unopened(&bytes, 1, LOG, before), Ok(Tail::Torn { .. })));
        let (bytes, _) = segment(&[100, 100], false);
        assert!(check_unopened(&bytes, 1, LOG, before).is_err());
        assert_eq!(check_unopened(&vec![0; 1 << 16], 1, LOG, before), Ok(Tail::Clean));
    }
}
