//! The on-disk format of snapshots. All numbers are big endian.
//!
//! A snapshot is a file named `snapshot.<zxid, 16 hex digits>`. It starts with a header frame, continues with record
//! frames, and ends with a footer frame. Each frame consists of whole 4 KiB blocks.
//!
//! The file is first written with the suffix `.tmp`. It is renamed only after it has been synced. The scrub checks it
//! later. So a file with its final name is complete, and any error in it is corruption.
//!
//! ```text
//! offset size
//!      0    4  magic "zsnp"
//!      4    4  CRC32 of the rest of the frame, to the end of its last block
//!      8    8  log id
//!     16    8  zxid of the version
//!     24    8  offset of the frame in the file
//!     32    4  number of the frame in the file
//!     36    4  kind: 1 header, 2 records, 3 footer, 4 compressed records
//!     40    4  blocks in the frame
//!     44    4  bytes of payload
//!     48    4  records in the payload
//!     52    4  CRC32 over the CRCs of all frames before this one
//!     56       payload, zeros to the end of the block
//! ```
//!
//! The header and the footer both have the payload below. The footer's counts say how many records were actually
//! written.
//!
//! ```text
//!      0    4  format version
//!      4    2  flags: 1 fuzzy
//!      6    2  version of the digest
//!      8    8  sessions
//!     16    8  access control lists
//!     24    8  znodes
//!     32    8  digest of the tree
//!     40    8  total records
//! ```
//!
//! A record never spans two frames, so that frames can be decoded on several threads.
//!
//! The payload of a compressed frame is one [stream](crate::storage::compression) with its records. Version 1 has no such
//! frames, and is otherwise the same.

use crate::ids::Zxid;
use crate::storage::compression::{BadStream, PLAIN_LEN_MAX, Packer, expand, is_worth_it, stream_start};
use crate::storage::disk::{BLOCK_LEN, BlockBuf};
use crate::storage::log::format::{UNSUPPORTED_VERSION, get_u32, get_u64, is_zero, put_u32, put_u64};

const MAGIC_WORD: &[u8; 4] = b"zsnp";
/// The version written into headers.
pub const FORMAT_VERSION: u32 = 2;
/// The version without compressed frames.
const PLAIN_VERSION: u32 = 1;

/// Field offsets in a frame.
pub mod field {
    /// Offset of the magic number.
    pub const MAGIC: usize = 0;
    /// The CRC of all bytes of the frame after this field.
    pub const CRC: usize = MAGIC + 4;
    /// The id of the log that the snapshot belongs to.
    pub const LOG_ID: usize = CRC + 4;
    /// The zxid of the tree version that the snapshot holds.
    pub const ZXID: usize = LOG_ID + 8;
    /// The frame's own offset in the file.
    pub const OFFSET: usize = ZXID + 8;
    /// The frame's sequence number in the file, starting at 0.
    pub const NUMBER: usize = OFFSET + 8;
    /// The kind of the frame.
    pub const KIND: usize = NUMBER + 4;
    /// Offset of the field that holds the frame's length in blocks.
    pub const BLOCKS: usize = KIND + 4;
    /// Offset of the field that holds the payload length in bytes.
    pub const PAYLOAD_LEN: usize = BLOCKS + 4;
    /// Offset of the field that holds the number of records.
    pub const RECORDS: usize = PAYLOAD_LEN + 4;
    /// CRC over the CRCs of all earlier frames.
    pub const CHAIN: usize = RECORDS + 4;
    /// Start of the payload.
    pub const PAYLOAD: usize = CHAIN + 4;
}

const INFO_LEN: usize = 48;
/// The flag, in the word that it shares with the version of the digest.
const FUZZY: u32 = 1 << 16;
/// The maximum frame length that a reader accepts, in bytes. Even the largest record that a server allows fits into
/// such a frame.
pub const FRAME_LEN_MAX: usize = 1 << 30;

const _: () = assert!(field::PAYLOAD == 56 && field::PAYLOAD + INFO_LEN <= BLOCK_LEN);

/// Whether this is the intact header frame of a later release.
pub(in crate::storage) fn is_later(block: &[u8; BLOCK_LEN]) -> bool {
    block.starts_with(MAGIC_WORD)
        && get_u32(block, field::KIND) == FrameKind::Header as u32
        && get_u32(block, field::PAYLOAD) > FORMAT_VERSION
        && get_u32(block, field::CRC) == crc32fast::hash(&block[field::LOG_ID..])
}

/// Returns the file name of the snapshot that holds the tree at `zxid`.
pub fn snapshot_name(zxid: Zxid) -> String {
    format!("snapshot.{:016x}", zxid.0)
}

/// Name of a snapshot while it is being written.
pub fn temporary_name(zxid: Zxid) -> String {
    format!("{}.tmp", snapshot_name(zxid))
}

/// The temporary file name under which a learner installs a snapshot from the leader. The installation first writes
/// this file, and then creates a new log that starts after the snapshot. Until that log exists, recovery ignores the
/// file, even if the file is complete.
pub fn installed_name(zxid: Zxid) -> String {
    format!("{}.install", snapshot_name(zxid))
}

/// Parses the zxid from an `installed_name`.
pub fn installed_zxid(name: &str) -> Option<Zxid> {
    name.strip_suffix(".install").and_then(snapshot_zxid)
}

/// Whether a name is that of a snapshot that was never finished.
pub fn is_temporary(name: &str) -> bool {
    name.strip_suffix(".tmp").is_some_and(|name| snapshot_zxid(name).is_some())
}

/// Parses the zxid from a snapshot name. Returns `None` for other names.
pub fn snapshot_zxid(name: &str) -> Option<Zxid> {
    let digits = name.strip_prefix("snapshot.")?;
    let plain = digits.len() == 16 && digits.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    if plain { i64::from_str_radix(digits, 16).ok().map(Zxid) } else { None }
}

/// The type of a snapshot frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub enum FrameKind {
    /// The first frame.
    Header = 1,
    /// Holds records.
    Records = 2,
    /// The last frame.
    Footer = 3,
    /// Holds compressed records.
    Compressed = 4,
}

/// The summary in a snapshot's header and footer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SnapshotInfo {
    /// The zxid of the last transaction that the snapshot includes.
    pub zxid: Zxid,
    /// The version of the digest algorithm (Apache's `DigestCalculator`), or 0 without a digest.
    pub digest_version: u32,
    /// Digest of the tree.
    pub digest: u64,
    /// Number of sessions.
    pub sessions: u64,
    /// Number of access control lists.
    pub acls: u64,
    /// Number of znodes.
    pub znodes: u64,
    /// Whether the tree came from an Apache leader, and may have effects of later transactions. A replay of the whole log
    /// gives the right tree, but the states on the way and their digests may be wrong.
    pub is_fuzzy: bool,
}

/// Encodes the frames of a snapshot in order.
#[derive(Clone, Debug)]
pub struct SnapshotWriter {
    version: u32,
    log_id: u64,
    info: SnapshotInfo,
    offset: u64,
    number: u32,
    records: u64,
    chain: crc32fast::Hasher,
    /// The stream of the last frame that was to be compressed, and the length of its records.
    stream: Vec<u8>,
    plain_len: usize,
}

/// The length of a frame with this much payload.
const fn frame_len(payload_len: usize) -> usize {
    (field::PAYLOAD + payload_len).next_multiple_of(BLOCK_LEN)
}

impl SnapshotWriter {
    /// Creates a writer at the start of the file.
    pub fn new(log_id: u64, info: SnapshotInfo) -> Self {
        Self {
            version: FORMAT_VERSION,
            log_id,
            info,
            offset: 0,
            number: 0,
            records: 0,
            chain: crc32fast::Hasher::new(),
            stream: Vec::new(),
            plain_len: 0,
        }
    }

    /// Like [`Self::new`], for the archive's copy of a snapshot. It cannot have compressed frames.
    pub(in crate::storage) fn plain(log_id: u64, info: SnapshotInfo) -> Self {
        Self { version: PLAIN_VERSION, ..Self::new(log_id, info) }
    }

    /// File offset of the next frame.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// The number of records encoded so far.
    pub fn records(&self) -> u64 {
        self.records
    }

    /// Writes the header frame into `block`. The header must be the snapshot's first frame.
    pub fn header(&mut self, block: &mut BlockBuf) {
        assert_eq!(self.number, 0, "a snapshot's header is its first frame");
        let payload = self.info_payload();
        self.frame(FrameKind::Header, &payload, 0, block);
    }

    /// Encodes a frame into `block`. `payload` holds `count` whole records.
    pub fn records_frame(&mut self, payload: &[u8], count: u32, block: &mut BlockBuf) {
        self.records += u64::from(count);
        self.frame(FrameKind::Records, payload, count, block);
    }

    /// Like [`Self::records_frame`], but compresses the records if that is worth it.
    pub fn compressed_frame(&mut self, payload: &[u8], count: u32, packer: &mut Packer, block: &mut BlockBuf) {
        assert!(self.version > PLAIN_VERSION, "a plain snapshot gets a compressed frame");
        if payload.len() > PLAIN_LEN_MAX {
            return self.records_frame(payload, count, block);
        }
        let mut stream = std::mem::take(&mut self.stream);
        stream.clear();
        stream.extend(stream_start(payload.len()));
        packer.pack(payload, &mut stream);
        if is_worth_it(frame_len(stream.len()), frame_len(payload.len())) {
            self.records += u64::from(count);
            self.frame(FrameKind::Compressed, &stream, count, block);
        } else {
            self.records_frame(payload, count, block);
        }
        self.stream = stream;
        self.plain_len = payload.len();
    }

    /// How many bytes of records, up to `len_max`, will nearly fill the last block of the next compressed frame. The
    /// padding would otherwise take a fifth of the file.
    pub(in crate::storage) fn filling_len(&self, len_max: usize) -> usize {
        // The next records may compress a little worse than the last ones.
        let expected = self.stream.len() + self.stream.len() / 16;
        if expected == 0 || !is_worth_it(expected, self.plain_len) {
            return len_max;
        }
        match len_max * expected / self.plain_len / BLOCK_LEN {
            0 => len_max,
            blocks => (blocks * BLOCK_LEN - field::PAYLOAD) * self.plain_len / expected,
        }
    }

    /// Writes the footer, the last frame of a snapshot, to `block`.
    pub fn footer(&mut self, block: &mut BlockBuf) {
        let payload = self.info_payload();
        self.frame(FrameKind::Footer, &payload, 0, block);
    }

    fn info_payload(&self) -> [u8; INFO_LEN] {
        let mut payload = [0; INFO_LEN];
        put_u32(&mut payload, 0, self.version);
        put_u32(&mut payload, 4, self.info.digest_version | if self.info.is_fuzzy { FUZZY } else { 0 });
        put_u64(&mut payload, 8, self.info.sessions);
        put_u64(&mut payload, 16, self.info.acls);
        put_u64(&mut payload, 24, self.info.znodes);
        put_u64(&mut payload, 32, self.info.digest);
        put_u64(&mut payload, 40, self.records);
        payload
    }

    fn frame(&mut self, kind: FrameKind, payload: &[u8], records: u32, block: &mut BlockBuf) {
        block.resize(frame_len(payload.len()));
        self.encode(kind, payload, records, block.bytes_mut());
    }

    /// Encodes a record frame of another file with the same records, without expanding it. `out` has that frame's length.
    pub(in crate::storage) fn copy(&mut self, info: FrameInfo, frame: &[u8], out: &mut [u8]) {
        assert!(matches!(info.kind, FrameKind::Records | FrameKind::Compressed), "only records are copied");
        self.records += u64::from(info.records);
        self.encode(info.kind, &frame[field::PAYLOAD..][..info.payload_len], info.records, out);
    }

    fn encode(&mut self, kind: FrameKind, payload: &[u8], records: u32, bytes: &mut [u8]) {
        use field::*;
        let len = bytes.len();
        assert_eq!(len, frame_len(payload.len()), "the space for a frame");
        bytes[..PAYLOAD].fill(0);
        bytes[MAGIC..CRC].copy_from_slice(MAGIC_WORD);
        put_u64(bytes, LOG_ID, self.log_id);
        put_u64(bytes, ZXID, self.info.zxid.0 as u64);
        put_u64(bytes, OFFSET, self.offset);
        put_u32(bytes, NUMBER, self.number);
        put_u32(bytes, KIND, kind as u32);
        put_u32(bytes, BLOCKS, (len / BLOCK_LEN) as u32);
        put_u32(bytes, PAYLOAD_LEN, payload.len() as u32);
        put_u32(bytes, RECORDS, records);
        put_u32(bytes, CHAIN, self.chain.clone().finalize());
        bytes[PAYLOAD..PAYLOAD + payload.len()].copy_from_slice(payload);
        bytes[PAYLOAD + payload.len()..].fill(0);
        let crc = crc32fast::hash(&bytes[LOG_ID..]);
        put_u32(bytes, CRC, crc);
        self.chain.update(&crc.to_be_bytes());
        self.number += 1;
        self.offset += len as u64;
    }
}

/// Describes a frame whose contents and position in the file have been validated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameInfo {
    /// The frame type.
    pub kind: FrameKind,
    /// The frame's length in bytes.
    pub len: usize,
    /// The length of the payload in bytes. The payload begins at [`field::PAYLOAD`].
    pub payload_len: usize,
    /// The number of records in the payload.
    pub records: u32,
}

impl FrameInfo {
    /// The records of `frame`, which this describes. Compressed ones are expanded into `buffer`.
    pub(in crate::storage) fn expand<'a>(
        &self,
        frame: &'a [u8],
        buffer: &'a mut Vec<u8>,
    ) -> Result<&'a [u8], &'static str> {
        let payload = &frame[field::PAYLOAD..][..self.payload_len];
        if self.kind != FrameKind::Compressed {
            return Ok(payload);
        }
        expand(payload, PLAIN_LEN_MAX, buffer).map_err(|_| BadStream::IN_FRAME)?;
        Ok(buffer)
    }
}

/// Validates the frames of a snapshot one after another. Each frame must belong to this snapshot, be at the right
/// offset and come in the right order. The totals in the footer must match the frames before it.
#[derive(Clone, Debug)]
pub struct SnapshotValidator {
    /// The header's format version, or 0.
    version: u32,
    zxid: Zxid,
    log_id: Option<u64>,
    offset: u64,
    number: u32,
    records: u64,
    chain: crc32fast::Hasher,
    info: SnapshotInfo,
    ended: bool,
}

impl SnapshotValidator {
    /// Creates a validator for the file named after `zxid`. The log id is taken from the first frame.
    pub fn new(zxid: Zxid) -> Self {
        let info = SnapshotInfo { zxid, ..SnapshotInfo::default() };
        let chain = crc32fast::Hasher::new();
        Self { version: 0, zxid, log_id: None, offset: 0, number: 0, records: 0, chain, info, ended: false }
    }

    /// File offset of the next frame.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// The header's contents. Until the header is read, only the zxid is set.
    pub fn info(&self) -> SnapshotInfo {
        self.info
    }

    /// The log id, once the header has been read.
    pub fn log_id(&self) -> Option<u64> {
        self.log_id
    }

    /// The number of records read so far.
    pub fn records(&self) -> u64 {
        self.records
    }

    /// Whether the footer was read.
    pub fn is_complete(&self) -> bool {
        self.ended
    }

    /// Reads the length of the next frame from its first bytes. Fails if they cannot start a frame.
    pub fn frame_len(&self, start: &[u8]) -> Result<usize, &'static str> {
        use field::*;
        let Some(start) = start.get(..PAYLOAD) else { return Err("the file ends before its footer") };
        if &start[MAGIC..CRC] != MAGIC_WORD {
            return Err("not a snapshot frame");
        }
        let len = get_u32(start, BLOCKS) as usize * BLOCK_LEN;
        if len == 0 || len > FRAME_LEN_MAX {
            return Err("invalid frame length");
        }
        Ok(len)
    }

    /// Validates the next frame, which must be complete.
    pub fn frame(&mut self, frame: &[u8]) -> Result<FrameInfo, (u64, &'static str)> {
        use field::*;
        let at = |field: usize| self.offset + field as u64;
        if self.ended {
            return Err((self.offset, "unexpected data after the footer"));
        }
        let len = self.frame_len(frame).map_err(|what| (self.offset, what))?;
        if frame.len() != len {
            return Err((self.offset + frame.len() as u64, "the file ends within a frame"));
        }
        let crc = get_u32(frame, CRC);
        if crc != crc32fast::hash(&frame[LOG_ID..]) {
            return Err((self.offset, "frame does not match its CRC"));
        }
        if get_u64(frame, ZXID) as i64 != self.zxid.0 {
            return Err((at(ZXID), "frame belongs to another snapshot"));
        }
        if self.log_id.is_some_and(|log_id| log_id != get_u64(frame, LOG_ID)) {
            return Err((at(LOG_ID), "frame belongs to a snapshot of another log"));
        }
        if get_u64(frame, OFFSET) != self.offset || get_u32(frame, NUMBER) != self.number {
            return Err((at(OFFSET), "frame belongs at another offset"));
        }
        if get_u32(frame, CHAIN) != self.chain.clone().finalize() {
            return Err((at(CHAIN), "frame does not continue the CRC chain"));
        }
        let payload_len = get_u32(frame, PAYLOAD_LEN) as usize;
        let Some(padding) = PAYLOAD.checked_add(payload_len).and_then(|end| frame.get(end..)) else {
            return Err((at(PAYLOAD_LEN), "payload is longer than its frame"));
        };
        if padding.len() >= BLOCK_LEN || !is_zero(padding) {
            return Err((at(PAYLOAD_LEN), "invalid padding after the payload"));
        }
        let kind = match (get_u32(frame, KIND), self.number) {
            (1, 0) => FrameKind::Header,
            (2, 1..) => FrameKind::Records,
            (3, 1..) => FrameKind::Footer,
            (4, 1..) if self.version > PLAIN_VERSION => FrameKind::Compressed,
            _ => return Err((at(KIND), "frame kind is unknown or out of order")),
        };
        let records = get_u32(frame, RECORDS);
        if matches!(kind, FrameKind::Header | FrameKind::Footer) {
            self.validate_info(kind, &frame[PAYLOAD..PAYLOAD + payload_len])
                .map_err(|what| (self.offset + PAYLOAD as u64, what))?;
        }
        self.log_id = Some(get_u64(frame, LOG_ID));
        self.chain.update(&crc.to_be_bytes());
        self.records += u64::from(records);
        self.number += 1;
        self.offset += len as u64;
        self.ended = kind == FrameKind::Footer;
        Ok(FrameInfo { kind, len, payload_len, records })
    }

    fn validate_info(&mut self, kind: FrameKind, payload: &[u8]) -> Result<(), &'static str> {
        if payload.len() != INFO_LEN {
            return Err("header or footer has the wrong length");
        }
        let version = get_u32(payload, 0);
        if !(PLAIN_VERSION..=FORMAT_VERSION).contains(&version) {
            return Err(UNSUPPORTED_VERSION);
        }
        let info = SnapshotInfo {
            zxid: self.zxid,
            digest_version: get_u32(payload, 4) & !FUZZY,
            is_fuzzy: get_u32(payload, 4) & FUZZY != 0,
            sessions: get_u64(payload, 8),
            acls: get_u64(payload, 16),
            znodes: get_u64(payload, 24),
            digest: get_u64(payload, 32),
        };
        if kind == FrameKind::Header {
            self.version = version;
            self.info = info;
        } else if (version, info) != (self.version, self.info) || get_u64(payload, 40) != self.records {
            return Err("footer does not match the header or the record count");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn snapshot(frames: u32) -> Vec<u8> {
        let info = SnapshotInfo { zxid: Zxid(5), digest: 9, znodes: 3, ..SnapshotInfo::default() };
        let mut writer = SnapshotWriter::new(1, info);
        let mut block = BlockBuf::zeroed(0);
        let mut bytes = Vec::new();
        writer.header(&mut block);
        bytes.extend_from_slice(block.bytes());
        for index in 0..frames {
            writer.records_frame(&vec![index as u8; 5000], 2, &mut block);
            bytes.extend_from_slice(block.bytes());
        }
        writer.footer(&mut block);
        bytes.extend_from_slice(block.bytes());
        bytes
    }

    fn validator(mut bytes: &[u8]) -> Result<u64, (u64, &'static str)> {
        let mut validator = SnapshotValidator::new(Zxid(5));
        while !bytes.is_empty() {
            let len = validator.frame_len(bytes).map_err(|what| (validator.offset(), what))?.min(bytes.len());
            validator.frame(&bytes[..len])?;
            bytes = &bytes[len..];
        }
        if validator.is_complete() { Ok(validator.records()) } else { Err((validator.offset(), "no footer")) }
    }

    #[test]
    fn a_complete_snapshot_is_valid() {
        assert_eq!(validator(&snapshot(3)), Ok(6));
        assert_eq!(validator(&snapshot(0)), Ok(0));
    }

    #[test]
    fn flipped_bits_swapped_frames_and_truncation_are_detected() {
        let bytes = snapshot(3);
        for offset in (0..bytes.len()).step_by(61).chain(0..64).chain(4096..4160) {
            let mut rotten = bytes.clone();
            rotten[offset] ^= 16;
            assert!(validator(&rotten).is_err(), "byte {offset}");
        }
        for cut in (0..bytes.len()).step_by(512) {
            assert!(validator(&bytes[..cut]).is_err(), "cut at {cut}");
        }
        let (one, two) = (4096..4096 + 8192, 4096 + 8192..4096 + 16384);
        let mut swapped = bytes.clone();
        swapped[one.clone()].copy_from_slice(&bytes[two.clone()]);
        swapped[two].copy_from_slice(&bytes[one]);
        assert!(validator(&swapped).is_err());
    }

    #[test]
    fn names_are_exact() {
        assert_eq!(snapshot_zxid(&snapshot_name(Zxid(0x1_0000_0002))), Some(Zxid(0x1_0000_0002)));
        assert!(is_temporary(&temporary_name(Zxid(3))));
        assert_eq!(snapshot_zxid(&temporary_name(Zxid(3))), None);
        assert_eq!(snapshot_zxid("snapshot.ffffffffffffffff"), None);
    }
}
