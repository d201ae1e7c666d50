//! The durable marker: a separate file that records how far the log is durable.
//!
//! The marker lets recovery detect corruption in the last frame of the log. Earlier frames need no marker, because the
//! next frame proves that they were durable: a frame is written only after the previous one is durable.
//!
//! The last frame has no such proof, so corruption in it could look like a torn write. The log core therefore writes a
//! marker for that frame when the log becomes idle. Because the marker is a separate file, it also reveals a missing
//! last segment.
//!
//! The file has two blocks. Markers are written to them alternately, so the newest marker is never overwritten. If the
//! file is lost, no data is lost. Recovery just cannot make the checks described above.
//!
//! A program that copies the files of a running server reads them at different times. The marker of such a *hot copy* may
//! be ahead of its log, although nothing is lost. So a running server puts the [`Birth`] of this file into each marker,
//! and a marker in any other file is a hot copy's. The last marker of a clean shutdown has none, and binds every copy.
//!
//! ```text
//! offset size
//!      0    8  magic "zoomarkr"
//!      8    4  format version
//!     12    4  slot: 0 or 1
//!     16    8  log id
//!     24    8  counter: how many markers were written before this one
//!     32    8  sequence of the segment in which the log ends
//!     40    8  offset at which the log ends in that segment
//!     48    8  zxid of the last record
//!     56    4  chained CRC of that record
//!     60    4  CRC32 of bytes 0..60
//!     64   16  inode and creation time of this file; if they are zero, so is the next field
//!     80    4  CRC32 of bytes 64..80
//! ```

use super::format::{Position, SEQUENCE_MAX, get_u32, get_u64, is_zero, put_u32, put_u64};
use crate::ids::Zxid;
use crate::storage::disk::{BLOCK_LEN, Birth, BlockBuf};
use crate::storage::error::StorageError;

/// Name of the file.
pub const MARKER_NAME: &str = "log.marker";
/// Length of the marker file in bytes. It has two slots, each one block long.
pub const MARKER_LEN: usize = 2 * BLOCK_LEN;

const FORMAT_VERSION: u32 = 1;
const MAGIC_WORD: &[u8; 8] = b"zoomarkr";
const MAGIC: usize = 0;
const VERSION: usize = MAGIC + 8;
const SLOT: usize = VERSION + 4;
const LOG_ID: usize = SLOT + 4;
const COUNTER: usize = LOG_ID + 8;
const SEQUENCE: usize = COUNTER + 8;
const END: usize = SEQUENCE + 8;
const ZXID: usize = END + 8;
const CHAIN: usize = ZXID + 8;
const CRC: usize = CHAIN + 4;
const INODE: usize = CRC + 4;
const CREATED: usize = INODE + 8;
const BIRTH_CRC: usize = CREATED + 8;
const LEN: usize = BIRTH_CRC + 4;
const _: () = assert!(LEN == 84 && LEN <= super::format::SECTOR_LEN);

/// Whether this is the intact marker of a later release.
pub(in crate::storage) fn is_later(block: &[u8; BLOCK_LEN]) -> bool {
    block.starts_with(MAGIC_WORD)
        && get_u32(block, VERSION) > FORMAT_VERSION
        && get_u32(block, CRC) == crc32fast::hash(&block[..CRC])
}

/// A marker states that the log is durable up to a certain position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Marker {
    /// The log id.
    pub log_id: u64,
    /// The number of markers that were written before this one.
    pub counter: u64,
    /// How far the log is durable.
    pub through: Position,
    /// The file that the marker was written to, or the default if the server was shutting down.
    pub birth: Birth,
}

impl Marker {
    /// The byte offset of this marker's slot in the file.
    pub fn offset(&self) -> u64 {
        (self.counter % 2) * BLOCK_LEN as u64
    }

    /// Encodes the block to be written at [`Self::offset`].
    pub fn encode(&self, block: &mut BlockBuf) {
        block.resize(BLOCK_LEN);
        let bytes = block.bytes_mut();
        bytes.fill(0);
        bytes[MAGIC..VERSION].copy_from_slice(MAGIC_WORD);
        put_u32(bytes, VERSION, FORMAT_VERSION);
        put_u32(bytes, SLOT, (self.counter % 2) as u32);
        put_u64(bytes, LOG_ID, self.log_id);
        put_u64(bytes, COUNTER, self.counter);
        put_u64(bytes, SEQUENCE, self.through.sequence);
        put_u64(bytes, END, self.through.offset);
        put_u64(bytes, ZXID, self.through.zxid.0 as u64);
        put_u32(bytes, CHAIN, self.through.chain);
        let crc = crc32fast::hash(&bytes[..CRC]);
        put_u32(bytes, CRC, crc);
        put_u64(bytes, INODE, self.birth.inode);
        put_u64(bytes, CREATED, self.birth.time);
        let crc = birth_crc(bytes);
        put_u32(bytes, BIRTH_CRC, crc);
    }

    /// Decodes the marker file. An all-zero slot holds no marker.
    ///
    /// An invalid slot is reported in `damaged`, and is not treated as empty. A marker fits into one sector, so a power
    /// failure cannot tear it. An invalid slot therefore means that corruption has destroyed a marker. Recovery must
    /// know this, because it uses the marker to decide whether an invalid last frame is torn or corrupted.
    pub fn read(file: &[u8]) -> Markers {
        let mut markers = Markers { newest: None, damaged: None };
        for slot in 0..2 {
            let at = slot * BLOCK_LEN;
            let bytes = file.get(at..).unwrap_or_default();
            let bytes = &bytes[..bytes.len().min(BLOCK_LEN)];
            if is_zero(bytes) && bytes.len() == BLOCK_LEN {
                continue;
            }
            let Some(marker) = Self::decode(bytes, slot) else {
                let what = "marker does not match its CRC or its slot";
                markers.damaged = Some(StorageError::damaged(MARKER_NAME, at as u64, what));
                continue;
            };
            if markers.newest.is_none_or(|other: Self| marker.counter > other.counter) {
                markers.newest = Some(marker);
            }
        }
        markers
    }

    fn decode(bytes: &[u8], slot: usize) -> Option<Self> {
        let sound = bytes.len() == BLOCK_LEN
            && &bytes[MAGIC..VERSION] == MAGIC_WORD
            && get_u32(bytes, CRC) == crc32fast::hash(&bytes[..CRC])
            && get_u32(bytes, VERSION) == FORMAT_VERSION
            && get_u32(bytes, SLOT) as usize == slot
            && get_u64(bytes, COUNTER) % 2 == slot as u64
            && get_u64(bytes, COUNTER) <= SEQUENCE_MAX
            && get_u32(bytes, BIRTH_CRC) == birth_crc(bytes)
            && is_zero(&bytes[LEN..]);
        sound.then(|| Self {
            log_id: get_u64(bytes, LOG_ID),
            counter: get_u64(bytes, COUNTER),
            through: Position {
                sequence: get_u64(bytes, SEQUENCE),
                offset: get_u64(bytes, END),
                chain: get_u32(bytes, CHAIN),
                zxid: Zxid(get_u64(bytes, ZXID) as i64),
            },
            birth: Birth { inode: get_u64(bytes, INODE), time: get_u64(bytes, CREATED) },
        })
    }
}

fn birth_crc(slot: &[u8]) -> u32 {
    let birth = &slot[INODE..BIRTH_CRC];
    if is_zero(birth) { 0 } else { crc32fast::hash(birth) }
}

/// What the file `has-log` says about the log in another folder: how far it was durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Witness(pub Marker);

impl Witness {
    /// Reads the content of the file, which has this `birth`. Returns `None` if it proves nothing: it is empty or damaged,
    /// or was copied from a running server, and so perhaps later than the log.
    pub fn read(bytes: &[u8], birth: Birth) -> Option<Self> {
        Marker::read(bytes).newest.filter(|marker| !marker.birth.contradicts(birth)).map(Self)
    }

    /// The content of the file.
    pub fn encode(self) -> BlockBuf {
        let mut block = BlockBuf::zeroed(BLOCK_LEN);
        Marker { counter: 0, ..self.0 }.encode(&mut block);
        block
    }
}

/// The contents of the marker file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Markers {
    /// The newest valid marker.
    pub newest: Option<Marker>,
    /// Set if one of the file's two marker slots is corrupted. The error describes the corruption.
    pub damaged: Option<StorageError>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn marker(counter: u64) -> Marker {
        let through = Position { sequence: 2, offset: 8192, chain: 3, zxid: Zxid(9) };
        Marker { log_id: 5, counter, through, birth: Birth { inode: 7, time: 8 } }
    }

    fn file(markers: &[Marker]) -> Vec<u8> {
        let mut file = vec![0; MARKER_LEN];
        for marker in markers {
            let mut block = BlockBuf::zeroed(BLOCK_LEN);
            marker.encode(&mut block);
            let at = marker.offset() as usize;
            file[at..at + BLOCK_LEN].copy_from_slice(block.bytes());
        }
        file
    }

    #[test]
    fn the_newer_of_two_markers_is_read() {
        assert_eq!(Marker::read(&file(&[])), Markers { newest: None, damaged: None });
        assert_eq!(Marker::read(&file(&[marker(0)])).newest, Some(marker(0)));
        assert_eq!(Marker::read(&file(&[marker(0), marker(1), marker(2)])).newest, Some(marker(2)));
    }

    #[test]
    fn a_marker_with_the_maximum_counter_is_treated_as_corrupted() {
        let markers = Marker::read(&file(&[marker(4), marker(u64::MAX)]));
        assert_eq!(markers.newest, Some(marker(4)));
        assert!(markers.damaged.is_some());
    }

    #[test]
    fn a_flipped_bit_is_noticed() {
        let whole = file(&[marker(0), marker(1)]);
        for bit in 0..LEN * 8 {
            let mut file = whole.clone();
            file[bit / 8] ^= 1 << (bit % 8);
            let markers = Marker::read(&file);
            assert!(markers.damaged.is_some(), "bit {bit}");
            assert_eq!(markers.newest, Some(marker(1)), "bit {bit}");
        }
    }
}
