//! Streams one of Apache's data files, and decompresses it according to its extension (Apache's `SnapStream`).

use std::io::{self, BufReader, Read};

use flate2::read::MultiGzDecoder;

use crate::storage::disk::{Disk, DiskError, FileId};
use crate::storage::error::StorageError;

/// The number of bytes to read from the disk at a time.
const PIECE_LEN: usize = 256 << 10;

/// File extensions of compressed snapshots (`snapshot.compression.method`).
const GZIP: &str = ".gz";
const SNAPPY: &str = ".snappy";

/// The first bytes of a snappy-java stream. Two version numbers of 4 bytes each follow them.
const SNAPPY_MAGIC: &[u8; 8] = b"\x82SNAPPY\0";
const SNAPPY_HEADER_LEN: usize = 16;
/// The maximum length of a snappy block, compressed or not. Java's default block size is 32 KiB.
const SNAPPY_PIECE_MAX: usize = 64 << 20;

/// Strips the compression extension.
pub(super) fn plain_name(name: &str) -> &str {
    name.strip_suffix(GZIP).or_else(|| name.strip_suffix(SNAPPY)).unwrap_or(name)
}

/// Calls `read` with the decompressed content of a file.
///
/// # Errors
/// If the file cannot be opened, or `read` fails.
pub fn with_file<T>(
    disk: &mut dyn Disk,
    name: &str,
    read: impl FnOnce(&mut dyn Read) -> Result<T, StorageError>,
) -> Result<T, StorageError> {
    let file = disk.open(name)?;
    let mut bytes = BufReader::with_capacity(PIECE_LEN, FileBytes { disk, file, offset: 0 });
    let result = if name.ends_with(GZIP) {
        read(&mut MultiGzDecoder::new(&mut bytes))
    } else if name.ends_with(SNAPPY) {
        read(&mut SnappyBytes { bytes: &mut bytes, has_begun: false, piece: Vec::new(), at: 0 })
    } else {
        read(&mut bytes)
    };
    disk.close(file);
    result
}

/// Classifies a failed read at `offset` as a disk error or as corrupted data.
pub(super) fn read_failed(name: &str, offset: u64, error: io::Error) -> StorageError {
    if error.kind() == io::ErrorKind::UnexpectedEof {
        return StorageError::damaged(name, offset, "the file ends too early");
    }
    match error.downcast::<DiskError>() {
        Ok(error) => error.into(),
        Err(error) => StorageError::damaged(name, offset, error.to_string()),
    }
}

/// The raw bytes of a file.
struct FileBytes<'a> {
    disk: &'a mut dyn Disk,
    file: FileId,
    offset: u64,
}

impl Read for FileBytes<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let len = self.disk.read(self.file, self.offset, out).map_err(io::Error::other)?;
        self.offset += len as u64;
        Ok(len)
    }
}

/// Decodes snappy-java's `SnappyOutputStream`: a header, then length-prefixed compressed blocks.
struct SnappyBytes<R> {
    bytes: R,
    has_begun: bool,
    piece: Vec<u8>,
    at: usize,
}

impl<R: Read> SnappyBytes<R> {
    /// Decompresses the next block into `piece`. Returns `false` at the end of the stream.
    fn next_piece(&mut self) -> io::Result<bool> {
        let invalid = |what: &str| io::Error::new(io::ErrorKind::InvalidData, what.to_owned());
        if !std::mem::replace(&mut self.has_begun, true) {
            let mut header = [0; SNAPPY_HEADER_LEN];
            self.bytes.read_exact(&mut header)?;
            if !header.starts_with(SNAPPY_MAGIC) {
                return Err(invalid("invalid snappy header"));
            }
        }
        let mut len = [0; 4];
        // The stream may only end between blocks.
        if self.bytes.read(&mut len[..1])? == 0 {
            return Ok(false);
        }
        self.bytes.read_exact(&mut len[1..])?;
        let len = u32::from_be_bytes(len) as usize;
        if len > SNAPPY_PIECE_MAX {
            return Err(invalid("compressed snappy block is too long"));
        }
        let mut compressed = vec![0; len];
        self.bytes.read_exact(&mut compressed)?;
        let whole = snap::raw::decompress_len(&compressed).map_err(io::Error::other)?;
        if whole > SNAPPY_PIECE_MAX {
            return Err(invalid("snappy block is too long"));
        }
        self.piece.resize(whole, 0);
        snap::raw::Decoder::new().decompress(&compressed, &mut self.piece).map_err(io::Error::other)?;
        self.at = 0;
        Ok(true)
    }
}

impl<R: Read> Read for SnappyBytes<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.at == self.piece.len() {
            if out.is_empty() || !self.next_piece()? {
                return Ok(0);
            }
        }
        let rest = &self.piece[self.at..];
        let len = rest.len().min(out.len());
        out[..len].copy_from_slice(&rest[..len]);
        self.at += len;
        Ok(len)
    }
}
