//! The on-disk format of the log. All numbers are big endian.
//!
//! A log is a series of segment files `log.<sequence, 16 hex digits>`. A segment consists of 4 KiB blocks. Block 0 is
//! the segment header. Frames follow it, and the rest of the file is zeros.
//!
//! A frame holds the records of one group commit. It is written once, as whole blocks, in a single write. The first
//! write to a segment also includes the segment header. Only one frame is in flight at a time. A power failure can
//! therefore tear only the last frame, which is not yet acknowledged.
//!
//! ```text
//! segment:  | header | frame | frame      | frame | 0 0 0 0 0 ...
//! block:      0        1       2            5       6
//!
//! frame:    | frame header | records ...            | table? | 0 |
//!             one sector     contiguous               sectors  to the block's end
//! ```
//!
//! Recovery tells a torn write from corruption by checking each 512-byte sector, which the device writes atomically.
//! Each header fits into one sector, so it cannot be torn. A frame has a separate CRC for each of its other sectors.
//!
//! After a power failure, each sector of the last frame holds either the new data or the old zeros. Anything else is
//! corruption.
//!
//! The frame header holds up to [`TABLE_INLINE_MAX`] CRCs. A larger frame stores them in a table after the records, and
//! its header holds the CRC of that table.
//!
//! In place of its records, a *compressed* frame has one [stream](crate::storage::compression) with them. The CRCs of the
//! sectors cover the stored bytes, so a torn write is recognized before anything is expanded. Version 1 has no such frames.
//!
//! Segment header (block 0; the rest of the block is zero):
//!
//! ```text
//! offset size
//!      0    8  magic "zoosegmt"
//!      8    4  format version
//!     12    4  length of a block, 4096
//!     16    8  log id: drawn at random when the log began
//!     24    8  sequence of this segment
//!     32    8  length of this segment, bytes
//!     40    8  zxid of its first record
//!     48    8  zxid of the last record before it
//!     56    8  sequence of the segment before it (0: none)
//!     64    4  blocks that compression has saved in that segment (0 in version 1)
//!     68    4  offset at which the log ended in that segment
//!     72    4  chained CRC of the last record before this segment
//!     76    4  CRC32 of bytes 0..76
//! ```
//!
//! Frame header (the first sector of the frame):
//!
//! ```text
//! offset size
//!      0    4  magic "zfrm"
//!      4    4  CRC32 of bytes 8..512
//!      8    8  log id
//!     16    8  sequence of the segment
//!     24    4  number of the frame's first block in the segment
//!     28    4  blocks in the frame
//!     32    4  bytes of records, or of their stream
//!     36    4  records
//!     40    4  chained CRC of the record before this frame
//!     44    4  chained CRC of the last record in this frame
//!     48    8  zxid before the first record
//!     56    8  zxid of the first record
//!     64    8  zxid of the last record
//!     72    4  flags: 1 = acknowledged without a sync (forceSync=no)
//!     76    4  kind: 1 = records, 2 = base, 3 = compressed records
//!     80  432  CRC32 of each other sector, in order; or the CRC32 of the table alone
//! ```
//!
//! Record:
//!
//! ```text
//! offset size
//!      0    4  bytes of payload
//!      4    4  CRC32 of the length, the zxid and the payload, started from the CRC of the record before (the chain)
//!      8    8  zxid
//!     16       payload
//! ```
//!
//! A truncation or the installation of a leader's snapshot creates a new segment without records. That segment starts
//! with a *base frame*, which is a frame that holds no record. The segment is written under the name [`NEW_NAME`],
//! synced and then renamed, so it appears atomically.
//!
//! Each segment header has a *link*, which is the position from which the segment continues the log. Normally the link
//! points to the end of the log in the previous segment. A truncation or a snapshot installation can change that:
//! - If the link skips segments, the log was truncated at the linked position. The records after that position and all
//!   skipped segments are obsolete.
//! - If there is no link although the sequence number is above 1, the log starts from a snapshot. That snapshot has
//!   replaced all earlier data.
//!
//! Each record's CRC starts from the CRC of the previous record, and the first starts from the CRC32 of the log id.
//! This *chain* ties each record to all earlier ones. So a misplaced record, block or file is detected even if it is
//! valid by itself.

use std::fmt;

use crate::ids::Zxid;
use crate::storage::disk::BLOCK_LEN;

/// The number of bytes that a device writes atomically.
pub const SECTOR_LEN: usize = 512;

const SEGMENT_MAGIC: &[u8; 8] = b"zoosegmt";
const FRAME_MAGIC: &[u8; 4] = b"zfrm";
/// The version written into segment headers.
pub const FORMAT_VERSION: u32 = 2;
/// The problem of an intact file that a later release has written.
pub(in crate::storage) const UNSUPPORTED_VERSION: &str = "unsupported format version";

/// Whether this is the intact segment header of a later release.
pub(in crate::storage) fn is_later(block: &[u8; BLOCK_LEN]) -> bool {
    use segment_field::{CRC, VERSION};
    block.starts_with(SEGMENT_MAGIC)
        && get_u32(block, VERSION) > FORMAT_VERSION
        && get_u32(block, CRC) == crc32fast::hash(&block[..CRC])
}

/// Whether this valid segment header is that of an earlier version.
pub(super) fn is_earlier(block: &[u8]) -> bool {
    get_u32(block, segment_field::VERSION) < FORMAT_VERSION
}

/// Field offsets in a segment header.
pub mod segment_field {
    /// The magic bytes that identify the file as a segment.
    pub const MAGIC: usize = 0;
    /// Format version.
    pub const VERSION: usize = MAGIC + 8;
    /// The block size that the segment was written with.
    pub const BLOCK: usize = VERSION + 4;
    /// Log id.
    pub const LOG_ID: usize = BLOCK + 4;
    /// Sequence number of this segment.
    pub const SEQUENCE: usize = LOG_ID + 8;
    /// Length of this segment.
    pub const SEGMENT_LEN: usize = SEQUENCE + 8;
    /// The zxid of this segment's first record.
    pub const ZXID_FIRST: usize = SEGMENT_LEN + 8;
    /// Zxid of the last record before this segment.
    pub const ZXID_BEFORE: usize = ZXID_FIRST + 8;
    /// Sequence number of the previous segment.
    pub const PREVIOUS_SEQUENCE: usize = ZXID_BEFORE + 8;
    /// The blocks that compression has saved in the previous segment.
    pub const PREVIOUS_SAVING: usize = PREVIOUS_SEQUENCE + 8;
    /// Offset at which the log ends in the previous segment.
    pub const PREVIOUS_END: usize = PREVIOUS_SAVING + 4;
    /// CRC of the last record before this segment.
    pub const CHAIN_BEFORE: usize = PREVIOUS_END + 4;
    /// CRC of all preceding header bytes.
    pub const CRC: usize = CHAIN_BEFORE + 4;
    /// Total length of the header.
    pub const LEN: usize = CRC + 4;
}

/// Field offsets in a frame header.
pub mod frame_field {
    /// The magic number that identifies a frame header.
    pub const MAGIC: usize = 0;
    /// CRC of the rest of the sector.
    pub const CRC: usize = MAGIC + 4;
    /// The id of the log to which the frame belongs.
    pub const LOG_ID: usize = CRC + 4;
    /// The sequence number of the frame's segment.
    pub const SEQUENCE: usize = LOG_ID + 8;
    /// The position of the frame in its segment, as the number of the frame's first block.
    pub const BLOCK: usize = SEQUENCE + 8;
    /// The number of blocks in the frame.
    pub const BLOCKS: usize = BLOCK + 4;
    /// The length of the frame's records as they are stored, in bytes.
    pub const STORED_LEN: usize = BLOCKS + 4;
    /// Number of records.
    pub const RECORDS: usize = STORED_LEN + 4;
    /// The chained CRC of the last record before this frame.
    pub const CHAIN_BEFORE: usize = RECORDS + 4;
    /// The chained CRC of the last record in this frame.
    pub const CHAIN_AFTER: usize = CHAIN_BEFORE + 4;
    /// Zxid of the last record before this frame.
    pub const ZXID_BEFORE: usize = CHAIN_AFTER + 4;
    /// The zxid of the frame's first record.
    pub const ZXID_FIRST: usize = ZXID_BEFORE + 8;
    /// The zxid of the frame's last record.
    pub const ZXID_LAST: usize = ZXID_FIRST + 8;
    /// The frame's flag bits, such as `FLAG_UNSYNCED`.
    pub const FLAGS: usize = ZXID_LAST + 8;
    /// The frame's type: one of the `KIND_*` constants.
    pub const KIND: usize = FLAGS + 4;
    /// One CRC for each sector of the frame, except the header's sector. If the CRCs do not fit here, the frame stores
    /// them in a table after its records. This field then holds only the CRC of that table.
    pub const TABLE: usize = KIND + 4;
}

/// Field offsets in a record.
pub mod record_field {
    /// The length of the payload in bytes.
    pub const LEN: usize = 0;
    /// The record's CRC, which continues the CRC chain of the previous records.
    pub const CRC: usize = LEN + 4;
    /// The zxid of the record's transaction.
    pub const ZXID: usize = CRC + 4;
    /// The start of the payload, directly after the record's header.
    pub const PAYLOAD: usize = ZXID + 8;
}

/// Bytes of a frame before its records.
pub const FRAME_HEADER_LEN: usize = SECTOR_LEN;
/// Bytes of a record before its payload.
pub const RECORD_HEADER_LEN: usize = record_field::PAYLOAD;
/// Length of the segment's header block. The first frame follows it.
pub const SEGMENT_HEADER_LEN: usize = BLOCK_LEN;
/// How many sector CRCs fit into the frame header.
pub const TABLE_INLINE_MAX: usize = (SECTOR_LEN - frame_field::TABLE) / 4;
/// The maximum length of a segment. It is limited because block numbers and lengths must fit into their fields, and
/// because recovery holds a whole segment in memory.
pub const SEGMENT_LEN_MAX: u64 = 1 << 30;

/// The flag of a frame that was acknowledged without a sync (`forceSync=no`).
pub const FLAG_UNSYNCED: u32 = 1;
/// The kind of a frame that holds records.
pub const KIND_RECORDS: u32 = 1;
/// Identifies a frame without records, which only marks where the log continues.
pub const KIND_BASE: u32 = 2;
/// The kind of a frame that holds compressed records. Higher values are reserved for future formats.
pub const KIND_COMPRESSED: u32 = 3;

/// A truncation or a snapshot installation starts a new segment. That segment is written under this temporary file name
/// and then renamed.
pub const NEW_NAME: &str = "log.new";

/// The byte value that pads the unused part of a frame's CRC table. With this padding, a written sector of the table is
/// never all zero, so recovery can tell it from an unwritten sector.
const TABLE_FILL: u8 = 0xff;
const SECTORS_A_BLOCK: usize = BLOCK_LEN / SECTOR_LEN;

const _: () = assert!(BLOCK_LEN.is_multiple_of(SECTOR_LEN));
const _: () = assert!(segment_field::LEN == 80 && segment_field::LEN <= SECTOR_LEN);
const _: () = assert!(frame_field::TABLE == 80 && TABLE_INLINE_MAX == 108);
const _: () = assert!(RECORD_HEADER_LEN == 16);
const _: () = assert!(SEGMENT_LEN_MAX / (BLOCK_LEN as u64) <= u32::MAX as u64);

/// The upper limit for a segment's sequence number, and for the counter in the marker file. No real log reaches this
/// limit. Larger values on disk are rejected, so that adding 1 to a value cannot overflow.
pub const SEQUENCE_MAX: u64 = u64::MAX >> 1;

/// The file name of the segment with this sequence number.
pub fn segment_name(sequence: u64) -> String {
    format!("log.{sequence:016x}")
}

/// Parses the sequence number from a segment name. Returns `None` for other names and for numbers above
/// [`SEQUENCE_MAX`].
pub fn segment_sequence(name: &str) -> Option<u64> {
    let digits = name.strip_prefix("log.")?;
    let plain = digits.len() == 16 && digits.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    let sequence = if plain { u64::from_str_radix(digits, 16).ok() } else { None };
    sequence.filter(|&sequence| sequence <= SEQUENCE_MAX)
}

/// A position between two records, with the state needed to continue the CRC chain.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Position {
    /// The segment's sequence number, or 0 if the position is before the first segment.
    pub sequence: u64,
    /// Byte offset in the segment, a multiple of the block length.
    pub offset: u64,
    /// CRC of the last record before this position.
    pub chain: u32,
    /// Zxid of the last record before this position.
    pub zxid: Zxid,
}

impl Position {
    /// The position before the first record of a log. The log holds only transactions with a zxid above `base`. Any
    /// transactions up to `base` are in a snapshot.
    pub fn start(log_id: u64, base: Zxid) -> Self {
        Self { sequence: 0, offset: 0, chain: crc32fast::hash(&log_id.to_be_bytes()), zxid: base }
    }
}

impl fmt::Debug for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}:{} after {} (chain {:08x})", self.sequence, self.offset, self.zxid, self.chain)
    }
}

/// A segment's header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentHeader {
    /// The id of the log that this segment belongs to.
    pub log_id: u64,
    /// The segment's sequence number.
    pub sequence: u64,
    /// Length of the file.
    pub segment_len: u64,
    /// The zxid of the segment's first record.
    pub zxid_first: Zxid,
    /// The position at which the log ends in the previous segment. This field links the two segments.
    pub previous: Position,
    /// The bytes that compression has saved in the previous segment, or 0 if that is unknown.
    pub previous_saving: u64,
}

impl SegmentHeader {
    /// Writes the header into the first block of a segment. The block must contain only zeros.
    pub fn encode(&self, block: &mut [u8]) {
        use segment_field::*;
        block[MAGIC..VERSION].copy_from_slice(SEGMENT_MAGIC);
        put_u32(block, VERSION, FORMAT_VERSION);
        put_u32(block, BLOCK, BLOCK_LEN as u32);
        put_u64(block, LOG_ID, self.log_id);
        put_u64(block, SEQUENCE, self.sequence);
        put_u64(block, SEGMENT_LEN, self.segment_len);
        put_u64(block, ZXID_FIRST, self.zxid_first.0 as u64);
        put_u64(block, ZXID_BEFORE, self.previous.zxid.0 as u64);
        put_u64(block, PREVIOUS_SEQUENCE, self.previous.sequence);
        put_u32(block, PREVIOUS_SAVING, (self.previous_saving / BLOCK_LEN as u64) as u32);
        put_u32(block, PREVIOUS_END, u32::try_from(self.previous.offset).expect("an offset within a segment"));
        put_u32(block, CHAIN_BEFORE, self.previous.chain);
        let crc = crc32fast::hash(&block[..CRC]);
        put_u32(block, CRC, crc);
    }

    /// Decodes the first block of a segment. The error holds the offset and a description of the problem.
    pub fn decode(block: &[u8]) -> Result<Self, (u64, &'static str)> {
        use segment_field::*;
        if block.len() < BLOCK_LEN {
            return Err((block.len() as u64, "the file ends within its header"));
        }
        if &block[MAGIC..VERSION] != SEGMENT_MAGIC {
            return Err((MAGIC as u64, "no segment header here"));
        }
        if get_u32(block, CRC) != crc32fast::hash(&block[..CRC]) {
            return Err((CRC as u64, "the segment header does not match its CRC"));
        }
        if !(1..=FORMAT_VERSION).contains(&get_u32(block, VERSION)) || get_u32(block, BLOCK) as usize != BLOCK_LEN {
            return Err((VERSION as u64, UNSUPPORTED_VERSION));
        }
        if let Some(stray) = block[LEN..BLOCK_LEN].iter().position(|&byte| byte != 0) {
            return Err(((LEN + stray) as u64, "non-zero bytes after the segment header"));
        }
        Ok(Self {
            log_id: get_u64(block, LOG_ID),
            sequence: get_u64(block, SEQUENCE),
            segment_len: get_u64(block, SEGMENT_LEN),
            zxid_first: Zxid(get_u64(block, ZXID_FIRST) as i64),
            previous: Position {
                sequence: get_u64(block, PREVIOUS_SEQUENCE),
                offset: get_u32(block, PREVIOUS_END).into(),
                chain: get_u32(block, CHAIN_BEFORE),
                zxid: Zxid(get_u64(block, ZXID_BEFORE) as i64),
            },
            previous_saving: u64::from(get_u32(block, PREVIOUS_SAVING)) * BLOCK_LEN as u64,
        })
    }
}

/// A frame's header without its CRCs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameHeader {
    /// The log id.
    pub log_id: u64,
    /// The segment's sequence number.
    pub sequence: u64,
    /// The number of the frame's first block within the segment.
    pub block: u32,
    /// The frame's length in blocks.
    pub blocks: u32,
    /// The length of the frame's records as they are stored, in bytes.
    pub stored_len: u32,
    /// Number of records.
    pub records: u32,
    /// The chained CRC of the record that precedes this frame.
    pub chain_before: u32,
    /// The chained CRC of the frame's last record.
    pub chain_after: u32,
    /// Zxid of the record that precedes this frame.
    pub zxid_before: Zxid,
    /// The zxid of the frame's first record.
    pub zxid_first: Zxid,
    /// Zxid of the frame's last record.
    pub zxid_last: Zxid,
    /// The frame's flag bits, such as [`FLAG_UNSYNCED`].
    pub flags: u32,
    /// The type of the frame: [`KIND_RECORDS`], [`KIND_BASE`] or [`KIND_COMPRESSED`].
    pub kind: u32,
}

impl FrameHeader {
    /// Writes the fields, without the CRCs: [`seal_sectors`] adds them when the frame is complete.
    pub fn encode(&self, frame: &mut [u8]) {
        use frame_field::*;
        frame[..FRAME_HEADER_LEN].fill(0);
        frame[MAGIC..CRC].copy_from_slice(FRAME_MAGIC);
        put_u64(frame, LOG_ID, self.log_id);
        put_u64(frame, SEQUENCE, self.sequence);
        put_u32(frame, BLOCK, self.block);
        put_u32(frame, BLOCKS, self.blocks);
        put_u32(frame, STORED_LEN, self.stored_len);
        put_u32(frame, RECORDS, self.records);
        put_u32(frame, CHAIN_BEFORE, self.chain_before);
        put_u32(frame, CHAIN_AFTER, self.chain_after);
        put_u64(frame, ZXID_BEFORE, self.zxid_before.0 as u64);
        put_u64(frame, ZXID_FIRST, self.zxid_first.0 as u64);
        put_u64(frame, ZXID_LAST, self.zxid_last.0 as u64);
        put_u32(frame, FLAGS, self.flags);
        put_u32(frame, KIND, self.kind);
    }

    /// Decodes the first sector of a frame. Returns `None` if the magic or the CRC does not match.
    pub fn decode(sector: &[u8]) -> Option<Self> {
        use frame_field::*;
        let sector = sector.get(..SECTOR_LEN)?;
        if &sector[MAGIC..CRC] != FRAME_MAGIC || get_u32(sector, CRC) != crc32fast::hash(&sector[LOG_ID..]) {
            return None;
        }
        Some(Self {
            log_id: get_u64(sector, LOG_ID),
            sequence: get_u64(sector, SEQUENCE),
            block: get_u32(sector, BLOCK),
            blocks: get_u32(sector, BLOCKS),
            stored_len: get_u32(sector, STORED_LEN),
            records: get_u32(sector, RECORDS),
            chain_before: get_u32(sector, CHAIN_BEFORE),
            chain_after: get_u32(sector, CHAIN_AFTER),
            zxid_before: Zxid(get_u64(sector, ZXID_BEFORE) as i64),
            zxid_first: Zxid(get_u64(sector, ZXID_FIRST) as i64),
            zxid_last: Zxid(get_u64(sector, ZXID_LAST) as i64),
            flags: get_u32(sector, FLAGS),
            kind: get_u32(sector, KIND),
        })
    }

    /// Length of the frame in bytes.
    pub fn len(&self) -> usize {
        self.blocks as usize * BLOCK_LEN
    }

    /// Whether the block count is zero, which is never true for a valid header.
    pub fn is_empty(&self) -> bool {
        self.blocks == 0
    }
}

/// The layout of a frame, determined by the length of its records as they are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameLayout {
    /// The length of the frame in bytes. It is a multiple of the block size.
    pub len: usize,
    /// The number of sectors that have their own CRC in the table. These are all sectors except those of the header and
    /// of the table itself.
    pub sectors: usize,
    /// Offset and length of the CRC table in bytes, or `None` if the CRCs are in the header.
    pub table: Option<(usize, usize)>,
}

impl FrameLayout {
    /// The layout for `records_len` bytes of records.
    pub fn of(records_len: usize) -> Self {
        let blocks = (FRAME_HEADER_LEN + records_len).div_ceil(BLOCK_LEN);
        let sectors = blocks * SECTORS_A_BLOCK - 1;
        if sectors <= TABLE_INLINE_MAX {
            return Self { len: blocks * BLOCK_LEN, sectors, table: None };
        }
        // The CRCs do not fit into the header, so they go into a table of whole sectors after the records. The frame is
        // then padded to whole blocks. The padding sectors need CRCs too, so the loop grows the table until all CRCs
        // fit.
        let table_start = (FRAME_HEADER_LEN + records_len).next_multiple_of(SECTOR_LEN);
        let mut table_sectors = 1;
        loop {
            let len = (table_start + table_sectors * SECTOR_LEN).next_multiple_of(BLOCK_LEN);
            let sectors = len / SECTOR_LEN - 1 - table_sectors;
            if sectors * 4 <= table_sectors * SECTOR_LEN {
                return Self { len, sectors, table: Some((table_start, table_sectors * SECTOR_LEN)) };
            }
            table_sectors = (sectors * 4).div_ceil(SECTOR_LEN).max(table_sectors + 1);
        }
    }

    /// Byte offsets of the sectors that have a CRC in the table, in the order of their CRCs.
    pub fn covered(&self) -> impl Iterator<Item = usize> + use<> {
        let (table_start, table_len) = self.table.unwrap_or((self.len, 0));
        (SECTOR_LEN..self.len)
            .step_by(SECTOR_LEN)
            .filter(move |&offset| offset < table_start || offset >= table_start + table_len)
    }
}

/// An upper bound for the log space used by a batch of `records_len` bytes, alone or merged with others.
///
/// The bound also holds when several batches are merged into one frame. Each batch's cost includes a frame header,
/// sector CRCs and padding, but the merged frame needs only one header. So the frame is never longer than the sum of
/// the costs.
pub fn batch_cost(records_len: usize) -> u64 {
    let bytes = 2 * SECTOR_LEN + records_len + records_len.div_ceil(SECTOR_LEN) * 4 + 64;
    bytes.next_multiple_of(BLOCK_LEN) as u64
}

/// Fills in the CRCs of a frame. The header fields, records and padding must already be written. `known` holds
/// precomputed CRCs of the first sectors after the header.
pub fn seal_sectors(frame: &mut [u8], layout: FrameLayout, known: &[u32]) {
    use frame_field::*;
    debug_assert_eq!(frame.len(), layout.len);
    let (table, len) = match layout.table {
        None => (TABLE, 0),
        Some((start, len)) => {
            frame[start..start + len].fill(TABLE_FILL);
            (start, len)
        }
    };
    for (index, offset) in layout.covered().enumerate() {
        let crc = match known.get(index) {
            Some(&crc) => crc,
            None => crc32fast::hash(&frame[offset..offset + SECTOR_LEN]),
        };
        put_u32(frame, table + index * 4, crc);
    }
    if layout.table.is_some() {
        let crc = crc32fast::hash(&frame[table..table + len]);
        put_u32(frame, TABLE, crc);
    }
    let crc = crc32fast::hash(&frame[LOG_ID..SECTOR_LEN]);
    put_u32(frame, CRC, crc);
}

/// Computes the CRC of `record`. The slice must include the record header. `chain` is the CRC of the previous record.
pub fn record_crc(chain: u32, record: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(chain);
    hasher.update(&record[record_field::LEN..record_field::CRC]);
    hasher.update(&record[record_field::ZXID..]);
    hasher.finalize()
}

/// The big-endian number at `offset`.
pub(crate) fn get_u32(bytes: &[u8], offset: usize) -> u32 {
    let mut number = [0; 4];
    number.copy_from_slice(&bytes[offset..offset + 4]);
    u32::from_be_bytes(number)
}

/// The big-endian number at `offset`.
pub(crate) fn get_u64(bytes: &[u8], offset: usize) -> u64 {
    let mut number = [0; 8];
    number.copy_from_slice(&bytes[offset..offset + 8]);
    u64::from_be_bytes(number)
}

pub(crate) fn put_u32(bytes: &mut [u8], offset: usize, number: u32) {
    bytes[offset..offset + 4].copy_from_slice(&number.to_be_bytes());
}

pub(crate) fn put_u64(bytes: &mut [u8], offset: usize, number: u64) {
    bytes[offset..offset + 8].copy_from_slice(&number.to_be_bytes());
}

/// Whether all bytes are zero.
pub(crate) fn is_zero(bytes: &[u8]) -> bool {
    static ZEROS: [u8; BLOCK_LEN] = [0; BLOCK_LEN];
    bytes.chunks(BLOCK_LEN).all(|chunk| chunk == &ZEROS[..chunk.len()])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layouts_hold_their_records_and_cover_every_sector_once() {
        for records_len in (0..600_000).step_by(37).chain([7_000_000, 16 << 20]) {
            let layout = FrameLayout::of(records_len);
            assert!(layout.len.is_multiple_of(BLOCK_LEN), "{records_len}: {layout:?}");
            let table_len = layout.table.map_or(0, |(_, len)| len);
            assert!(FRAME_HEADER_LEN + records_len + table_len <= layout.len, "{records_len}: {layout:?}");
            assert_eq!(layout.covered().count(), layout.sectors, "{records_len}");
            assert_eq!((layout.sectors + 1) * SECTOR_LEN + table_len, layout.len, "{records_len}");
            match layout.table {
                None => assert!(layout.sectors <= TABLE_INLINE_MAX),
                Some((_, len)) => assert!(layout.sectors * 4 <= len),
            }
        }
    }

    #[test]
    fn a_merged_frame_never_exceeds_the_summed_cost_of_its_batches() {
        for parts in [&[1usize, 1, 1][..], &[50_000, 50_000], &[3_000; 200], &[100, 900_000, 4], &[54_000, 30], &[0]] {
            let merged = FrameLayout::of(parts.iter().sum()).len as u64;
            let costs: u64 = parts.iter().map(|&part| batch_cost(part)).sum();
            assert!(merged <= costs, "{parts:?}: {merged} > {costs}");
        }
        for len in (0..400_000).step_by(61) {
            assert!(FrameLayout::of(len).len as u64 <= batch_cost(len), "{len}");
        }
    }

    #[test]
    fn segment_names_are_exact() {
        assert_eq!(segment_name(0x1f), "log.000000000000001f");
        assert_eq!(segment_sequence("log.000000000000001f"), Some(0x1f));
        for other in [
            "log.marker",
            "log.1f",
            "log.000000000000001F",
            "log.+00000000000001f",
            "log.ffffffffffffffff",
            "snapshot.1",
        ] {
            assert_eq!(segment_sequence(other), None, "{other}");
        }
    }

    #[test]
    fn a_segment_header_round_trips_and_detects_flipped_bits() {
        let header = SegmentHeader {
            log_id: 0xfeed,
            sequence: 9,
            segment_len: 1 << 26,
            zxid_first: Zxid(0x3_0000_0001),
            previous: Position { sequence: 8, offset: 8192, chain: 77, zxid: Zxid(0x2_0000_0005) },
            previous_saving: 3 << 12,
        };
        let mut block = vec![0; BLOCK_LEN];
        header.encode(&mut block);
        assert_eq!(SegmentHeader::decode(&block), Ok(header));
        for bit in 0..segment_field::LEN * 8 {
            block[bit / 8] ^= 1 << (bit % 8);
            assert!(SegmentHeader::decode(&block).is_err(), "bit {bit}");
            block[bit / 8] ^= 1 << (bit % 8);
        }
    }
}
