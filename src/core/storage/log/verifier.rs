//! Validates a segment piece by piece, for a caller that must not block. The caller does the reading.

use super::format::{FrameHeader, FrameLayout, Position, SEGMENT_HEADER_LEN, SegmentHeader, segment_name};
use super::scan::{FrameCheck, check_frame_within};
use crate::ids::Zxid;
use crate::storage::disk::BLOCK_LEN;
use crate::storage::error::StorageError;

/// What the log knows about a segment without reading it.
#[derive(Clone, Copy)]
pub(in crate::storage) struct Expected {
    pub(in crate::storage) log_id: u64,
    pub(in crate::storage) sequence: u64,
    /// The segment holds the records after `base`, through `end`. Nothing after them is examined.
    pub(in crate::storage) base: Zxid,
    pub(in crate::storage) end: Zxid,
}

pub(in crate::storage) struct SegmentVerifier {
    expected: Expected,
    file_len: u64,
    /// The position after the last valid frame. `None` until the header is validated.
    at: Option<Position>,
    /// Bytes of the file that begin at `ahead_at`, which is never after `at`.
    ahead: Vec<u8>,
    ahead_at: usize,
}

impl SegmentVerifier {
    pub(in crate::storage) const fn new(expected: Expected, file_len: u64) -> Self {
        Self { expected, file_len, at: None, ahead: Vec::new(), ahead_at: 0 }
    }

    /// Supplies whole blocks, from the offset that [`Self::advance`] has asked for.
    pub(in crate::storage) fn feed(&mut self, bytes: &[u8]) {
        self.ahead.extend_from_slice(bytes);
    }

    /// Validates the bytes that were supplied. Returns the offset from which it needs more, or `None` if the segment is
    /// valid.
    pub(in crate::storage) fn advance(&mut self) -> Result<Option<u64>, StorageError> {
        loop {
            let offset = self.at.map_or(0, |at| at.offset as usize);
            let rest = &self.ahead[offset - self.ahead_at..];
            let len = FrameHeader::decode(rest).map_or(BLOCK_LEN, |it| FrameLayout::of(it.stored_len as usize).len);
            if (offset + len) as u64 > self.file_len {
                return Err(self.damaged(self.file_len, "the file ends before its last record"));
            }
            if rest.len() < len {
                self.ahead.drain(..offset - self.ahead_at);
                self.ahead_at = offset;
                return Ok(Some((offset + self.ahead.len()) as u64));
            }
            let Some(at) = self.at else {
                self.at = Some(self.check_header()?);
                continue;
            };
            match check_frame_within(&self.ahead, self.ahead_at, offset, self.expected.log_id, at, Zxid::ZERO) {
                FrameCheck::Good(frame) if frame.after.zxid >= self.expected.end => return Ok(None),
                FrameCheck::Good(frame) => self.at = Some(frame.after),
                FrameCheck::Bad { offset, what } => return Err(self.damaged(offset, what)),
                FrameCheck::Blank | FrameCheck::Torn { .. } => {
                    return Err(self.damaged(at.offset, "zeros have replaced a part of this frame"));
                }
            }
        }
    }

    /// Returns the position before the first frame.
    fn check_header(&self) -> Result<Position, StorageError> {
        let header = SegmentHeader::decode(&self.ahead).map_err(|(offset, what)| self.damaged(offset, what))?;
        let Expected { log_id, sequence, base, .. } = self.expected;
        if (header.log_id, header.sequence, header.previous.zxid) != (log_id, sequence, base) {
            return Err(self.damaged(0, "the header belongs to another segment"));
        }
        if header.segment_len != self.file_len {
            return Err(self.damaged(self.file_len, format!("its header says {} bytes", header.segment_len)));
        }
        Ok(Position { sequence, offset: SEGMENT_HEADER_LEN as u64, ..header.previous })
    }

    fn damaged(&self, offset: u64, what: impl Into<String>) -> StorageError {
        StorageError::damaged(segment_name(self.expected.sequence), offset, what)
    }
}
