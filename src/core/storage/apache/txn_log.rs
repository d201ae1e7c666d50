//! Reads Apache's `log.<zxid>` files (`FileTxnLog`). The zxid in a file's name is that of its first record.
//!
//! ```text
//! i32 "ZKLG", i32 version 2, i64 number of the database
//! records, each: i64 Adler-32 of the transaction, i32 length, the transaction, u8 'B'
//! preallocated zeros
//! ```
//!
//! Each checksum covers only its own record. An invalid record counts as corrupted if it was written completely, or if
//! a valid record follows it. Any other invalid record counts as a torn write.

use simd_adler32::Adler32;

use crate::ids::Zxid;
use crate::storage::disk::{Disk, DiskError, FileId};
use crate::storage::log::format::is_zero;
use crate::wire::jute::{DecodeError, Reader};
use crate::wire::txn::{Txn, TxnHeader};

pub(super) const MAGIC: &[u8; 4] = b"ZKLG";
pub(super) const HEADER_LEN: usize = 16;
/// The length in bytes of a record's header. The header holds the record's checksum and length.
const HEAD_LEN: usize = 12;
/// The byte that ends every record.
pub(super) const END: u8 = b'B';
/// The maximum length of a record. Apache writes a longer record only if `jute.maxbuffer` is set above this value.
const RECORD_LEN_MAX: usize = 512 << 20;
/// Number of bytes to read from the file at a time.
const PIECE_LEN: usize = 256 << 10;

/// An open log file.
pub struct TxnLog {
    file: FileId,
    name: String,
    buffer: Vec<u8>,
    /// Where in the buffer the next record begins.
    at: usize,
    /// Where in the file the buffer begins.
    base: u64,
    has_ended: bool,
}

/// A valid record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogRecord<'a> {
    /// The offset at which the record begins in the file.
    pub offset: u64,
    /// The transaction, with header and digest.
    pub payload: &'a [u8],
    /// The checksum of the payload.
    pub sum: u32,
}

/// The next item of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next<'a> {
    /// A record.
    Record(LogRecord<'a>),
    /// The file ends, or only preallocated space follows.
    End {
        /// The file offset at which the records end.
        offset: u64,
    },
    /// A torn write: the record is incomplete, and no valid record follows.
    Torn {
        /// The file offset at which the incomplete record begins.
        offset: u64,
    },
    /// The file header is invalid, or a record is corrupted. An invalid record counts as corrupted unless a torn write
    /// can explain it. A torn write leaves an incomplete record with no valid record after it.
    Damaged {
        /// The offset in the file.
        offset: u64,
        /// A description of the corruption.
        what: &'static str,
        /// The offset of the next valid record, where reading continues.
        next: Option<u64>,
    },
}

/// What was found at an offset in the log file: a record, zeros or invalid data.
enum Found {
    Record(usize),
    Zeros,
    Bad(&'static str),
}

impl TxnLog {
    /// Opens the Apache log file `name` for reading.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn open(disk: &mut dyn Disk, name: &str) -> Result<Self, DiskError> {
        let file = disk.open(name)?;
        Ok(Self { file, name: name.to_owned(), buffer: Vec::new(), at: 0, base: 0, has_ended: false })
    }

    /// The file name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Closes the file.
    pub fn close(self, disk: &mut dyn Disk) {
        disk.close(self.file);
    }

    /// Reads the next item. After a call has reported corruption, the next call continues at the next valid record.
    /// Once the log has ended, every further call returns `Next::End`.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn next(&mut self, disk: &mut dyn Disk) -> Result<Next<'_>, DiskError> {
        if self.base == 0 && self.at == 0 && !self.begin(disk)? {
            // The header is invalid. Apache writes it together with the first record, so this may be a torn write.
            let len = self.buffer.iter().rposition(|&byte| byte != 0).map_or(0, |last| last + 1);
            let next = self.find_sound(disk)?;
            self.has_ended = next.is_none();
            return Ok(match (len, next) {
                (0, None) => Next::End { offset: 0 },
                (1..=HEADER_LEN, None) => Next::Torn { offset: 0 },
                _ => Next::Damaged { offset: 0, what: "invalid header for an Apache ZooKeeper log", next },
            });
        }
        let offset = self.offset();
        if self.has_ended {
            return Ok(Next::End { offset });
        }
        match self.peek(disk, self.at)? {
            Found::Record(len) => {
                let start = self.at;
                self.at += HEAD_LEN + len + 1;
                let sum = u32::from_be_bytes(*self.buffer[start + 4..].first_chunk().expect("the bytes are buffered"));
                let payload = &self.buffer[start + HEAD_LEN..start + HEAD_LEN + len];
                Ok(Next::Record(LogRecord { offset, payload, sum }))
            }
            Found::Zeros if !self.skip_zeros(disk)? => {
                self.has_ended = true;
                Ok(Next::End { offset })
            }
            found => {
                let (what, is_complete) = match found {
                    Found::Bad(what) => (what, self.skip_bad_record()),
                    _ => ("zeros in place of a record", false),
                };
                let next = self.find_sound(disk)?;
                self.has_ended = next.is_none();
                let is_torn = next.is_none() && !is_complete;
                Ok(if is_torn { Next::Torn { offset } } else { Next::Damaged { offset, what, next } })
            }
        }
    }

    /// Skips the invalid record that [`Self::peek`] has just found, and stops on the record's last byte. Returns true
    /// if the record was written completely, which rules out a torn write.
    ///
    /// This record's data comes from a client, and could itself look like a record. Skipping the data ensures that the
    /// search for the next record does not find such a false match. If this record's length cannot be determined, the
    /// function skips nothing.
    fn skip_bad_record(&mut self) -> bool {
        let Some((head, rest)) = self.buffer[self.at..].split_first_chunk::<HEAD_LEN>() else { return false };
        let (sum, Some(len)) = decode_head(head) else { return false };
        let rest = &rest[..rest.len().min(len + 1)];
        let is_marked = rest.get(len) == Some(&END);
        if !begins_like_transaction(rest) {
            // Do not skip this record. Its data does not look like a transaction, so its length field may be corrupted
            // too. A skip by a wrong length could jump over valid records.
            return is_marked;
        }
        let real_len = len_by_checksum(rest, sum);
        self.at += HEAD_LEN + real_len.unwrap_or(rest.len() - 1);
        is_marked || real_len.is_some()
    }

    fn offset(&self) -> u64 {
        self.base + self.at as u64
    }

    /// Reads the file header. Returns `false` if the file does not start with a log header.
    fn begin(&mut self, disk: &mut dyn Disk) -> Result<bool, DiskError> {
        let is_log = self.fill(disk, 0, HEADER_LEN)? && self.buffer.starts_with(MAGIC);
        self.at = if is_log { HEADER_LEN } else { 0 };
        Ok(is_log)
    }

    /// Reads until the buffer has `len` bytes from index `start` on. Returns false if the file ends before that.
    fn fill(&mut self, disk: &mut dyn Disk, start: usize, len: usize) -> Result<bool, DiskError> {
        while self.buffer.len() < start + len {
            let before = self.buffer.len();
            // Grow the buffer in steps, because a corrupted `len` could cause a huge allocation.
            self.buffer.resize(before + PIECE_LEN, 0);
            let read = disk.read(self.file, self.base + before as u64, &mut self.buffer[before..]);
            self.buffer.truncate(before + read.as_ref().map_or(0, |&read| read));
            if read? == 0 {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Drops consumed bytes from the buffer once there are enough of them.
    fn forget(&mut self) {
        if self.at >= PIECE_LEN {
            self.buffer.drain(..self.at);
            self.base += self.at as u64;
            self.at = 0;
        }
    }

    /// Reports what begins at offset `place` of the buffer: a valid record, zeros or corrupted data. `place` must be at
    /// least [`Self::at`].
    fn peek(&mut self, disk: &mut dyn Disk, mut place: usize) -> Result<Found, DiskError> {
        place -= self.at;
        self.forget();
        place += self.at;
        if !self.fill(disk, place, HEAD_LEN)? {
            let is_blank = self.buffer[place..].iter().all(|&byte| byte == 0);
            return Ok(if is_blank { Found::Zeros } else { Found::Bad("the file ends within a record") });
        }
        let head = self.buffer[place..].first_chunk().expect("the buffer was filled");
        if *head == [0; HEAD_LEN] {
            return Ok(Found::Zeros);
        }
        let (sum, Some(len)) = decode_head(head) else { return Ok(Found::Bad("invalid record length")) };
        if !self.fill(disk, place, HEAD_LEN + len + 1)? {
            return Ok(Found::Bad("the file ends within a record"));
        }
        let payload = &self.buffer[place + HEAD_LEN..place + HEAD_LEN + len];
        if self.buffer[place + HEAD_LEN + len] != END {
            return Ok(Found::Bad("missing end-of-record marker"));
        }
        if sum != u64::from(simd_adler32::adler32(&payload)) {
            return Ok(Found::Bad("a record does not match its checksum"));
        }
        Ok(Found::Record(len))
    }

    /// Returns whether any nonzero byte follows. If so, moves [`Self::at`] to a few bytes before that byte. The margin
    /// is needed because a record begins with zeros: the upper half of its 64-bit checksum field is always zero.
    fn skip_zeros(&mut self, disk: &mut dyn Disk) -> Result<bool, DiskError> {
        const ZEROS_BEFORE: usize = 8;
        loop {
            let rest = &self.buffer[self.at..];
            // Test with `is_zero` first: it is much faster than `position`, and a preallocated file is mostly zeros.
            if !is_zero(rest)
                && let Some(zeros) = rest.iter().position(|&byte| byte != 0)
            {
                self.at += zeros.saturating_sub(ZEROS_BEFORE);
                return Ok(true);
            }
            self.at = self.at.max(self.buffer.len().saturating_sub(ZEROS_BEFORE));
            self.forget();
            let left = self.buffer.len() - self.at;
            if !self.fill(disk, self.at, left + 1)? {
                return Ok(false);
            }
        }
    }

    /// Advances to the next valid record and returns its offset.
    fn find_sound(&mut self, disk: &mut dyn Disk) -> Result<Option<u64>, DiskError> {
        loop {
            self.at += 1;
            if !self.fill(disk, self.at, HEAD_LEN)? {
                return Ok(None);
            }
            // A record starts with 4 zero bytes, a nonzero checksum and a nonzero length. Test that first, because it
            // rules out most offsets.
            let head = &self.buffer[self.at..self.at + HEAD_LEN];
            let is_like_one = head[..4] == [0; 4] && head[4..8] != [0; 4] && head[8..] != [0; 4];
            if is_like_one && matches!(self.peek(disk, self.at)?, Found::Record(_)) && self.is_transaction() {
                return Ok(Some(self.offset()));
            }
            self.forget();
        }
    }

    /// Whether the record at [`Self::at`] begins with a plausible transaction header.
    fn is_transaction(&self) -> bool {
        let payload = &self.buffer[self.at + HEAD_LEN..];
        TxnHeader::decode(&mut Reader::new(payload)).is_ok_and(|header| header.zxid > Zxid::ZERO)
    }
}

/// Decodes the checksum and the length from a record's header. The length is `None` if it is too small or too large to
/// be valid.
fn decode_head(head: &[u8; HEAD_LEN]) -> (u64, Option<usize>) {
    let sum = u64::from_be_bytes(*head.first_chunk().expect("12 bytes"));
    let len = i32::from_be_bytes(*head.last_chunk().expect("12 bytes"));
    (sum, usize::try_from(len).ok().filter(|len| (TxnHeader::LEN..=RECORD_LEN_MAX).contains(len)))
}

/// Whether `bytes` begin with a header that has a zxid and a known type.
fn begins_like_transaction(bytes: &[u8]) -> bool {
    let is_known = |op| !matches!(Txn::decode(op, &mut Reader::new(&[])), Err(DecodeError::BadType(_)));
    TxnHeader::decode(&mut Reader::new(bytes)).is_ok_and(|header| header.zxid > Zxid::ZERO && is_known(header.op))
}

/// Finds the true length of a record whose length field is corrupted. Tries each byte that looks like an end marker,
/// until the checksum of the bytes before that marker equals `sum`.
fn len_by_checksum(bytes: &[u8], sum: u64) -> Option<usize> {
    let (mut running, mut summed) = (Adler32::new(), 0);
    (0..bytes.len()).filter(|&at| bytes[at] == END).find(|&at| {
        running.write(&bytes[summed..at]);
        summed = at;
        u64::from(running.finish()) == sum
    })
}
