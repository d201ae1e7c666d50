//! Reads and validates the records after a zxid, in the order of the log.

use std::borrow::Cow;

use super::format::{
    FRAME_HEADER_LEN, FrameHeader, FrameLayout, Position, SECTOR_LEN, SEGMENT_HEADER_LEN, SegmentHeader, segment_field,
    segment_name,
};
use super::index::LogIndex;
use super::scan::{FrameCheck, Record, Records, check_frame_within};
use super::tail::{LastSegment, LogRepairs, LogTail, ReplayEnd, classify_tail};
use super::{hot_copy, unsynced};
use crate::ids::Zxid;
use crate::storage::blocking::read_full;
use crate::storage::disk::Disk;
use crate::storage::error::StorageError;

/// How much of a segment is read at a time. A piece also ends when it has twice as many bytes of records.
const PIECE_LEN: usize = 1 << 20;
/// Maximum number of read buffers kept for reuse. Buffers longer than twice [`PIECE_LEN`] are not kept.
const SPARE_PIECES_MAX: usize = 8;

impl LogIndex {
    /// Begins to read the records after `from`.
    ///
    /// # Errors
    /// If the log does not reach back to `from`.
    pub fn replay(&self, from: Zxid) -> Result<Replay<'_>, StorageError> {
        let start = self.segments.iter().rposition(|segment| segment.header.previous.zxid <= from);
        let at = match (start, self.segments.first()) {
            (Some(start), _) => self.segments[start].header.previous,
            (None, None) => Position { sequence: 0, offset: 0, chain: 0, zxid: from },
            (None, Some(first)) => {
                return Err(match &self.below {
                    Some(damage @ (StorageError::Damaged { .. } | StorageError::Foreign { .. })) => damage.clone(),
                    _ => missing_before(&first.header, from),
                });
            }
        };
        Ok(Replay {
            index: self,
            next: start.unwrap_or(0),
            at,
            open: None,
            from,
            through: None,
            saving: 0,
            last: LastSegment::Unread,
            spare: Vec::new(),
        })
    }

    /// Like [`read_between`], but `take` also gets the position at which each piece starts within its segment. A later
    /// call with that `hint` skips the frames before it. A hint that is in another segment, or after `after`, is ignored.
    ///
    /// # Errors
    /// If a record is missing or the disk fails.
    pub fn read_between(
        &self,
        disk: &mut dyn Disk,
        after: Zxid,
        through: Zxid,
        hint: Option<Position>,
        mut take: impl FnMut(Option<Position>, &mut dyn Iterator<Item = Record<'_>>) -> bool,
    ) -> Result<(), StorageError> {
        let mut replay = self.replay(after)?;
        replay.through = Some(through);
        let first = self.segments.get(replay.next).map(|segment| segment.header.sequence);
        let hint = hint.filter(|hint| Some(hint.sequence) == first && hint.zxid <= after);
        replay.open = hint.map(|at| OpenSegment { at, ahead: Vec::new() });
        let mut start = hint;
        while let Some(piece) = replay.next_piece(disk)? {
            let mut records = piece.records().take_while(|record| record.zxid <= through);
            if !take(start, &mut records) || replay.is_through(replay.at) {
                return Ok(());
            }
            drop(records);
            start = replay.open.as_ref().map(|open| open.at);
            replay.recycle(piece);
        }
        let what = format!("the log ends at {}, but is needed up to {through}", replay.at.zxid);
        Err(StorageError::Missing { file: segment_name(replay.at.sequence), offset: replay.at.offset, what })
    }
}

/// Passes the records in `(after, through]` to `take`, in order and in pieces. Stops early if `take` returns `false`.
/// Frames after `through` are not examined, so a server can read the durable part of its log while it keeps appending.
///
/// # Errors
/// If a record is missing or the disk fails.
pub fn read_between(
    disk: &mut dyn Disk,
    after: Zxid,
    through: Zxid,
    mut take: impl FnMut(&mut dyn Iterator<Item = Record<'_>>) -> bool,
) -> Result<(), StorageError> {
    LogIndex::read_back_to(disk, after)?.read_between(disk, after, through, None, |_, records| take(records))
}

/// The error for a log whose oldest records are missing. The log must reach back to the snapshot, or to the first
/// transaction if there is no snapshot.
fn missing_before(first: &SegmentHeader, from: Zxid) -> StorageError {
    let before = first.previous.zxid;
    let newest =
        if from == Zxid::ZERO { "no snapshot exists".to_owned() } else { format!("the newest snapshot is {from}") };
    StorageError::Missing {
        // Normally the error names the segment before `first` as the missing file. But `first` has no predecessor if it
        // began a new log after a snapshot. The error then names `first` itself.
        file: segment_name(if first.previous.sequence == 0 { first.sequence } else { first.previous.sequence }),
        offset: first.previous.offset,
        what: format!(
            "{} starts after {before}, but {newest}, so the transactions between are lost; \
             restore a snapshot of {before} or later, or the missing segments",
            segment_name(first.sequence)
        ),
    }
}

/// Reads the log in pieces.
///
/// Each call to [`Self::next_piece`] reads and validates one piece. The result owns its bytes, so another thread can
/// decode it. After the last piece, [`Self::finish`] returns the end of the log.
#[derive(Debug)]
pub struct Replay<'a> {
    index: &'a LogIndex,
    next: usize,
    at: Position,
    /// The segment that is partly read, if any.
    open: Option<OpenSegment>,
    from: Zxid,
    /// If set, the replay stops at this record, and [`Self::finish`] must not be used.
    through: Option<Zxid>,
    /// The bytes that compression has saved in the segment of the last valid frame, up to that frame.
    saving: u64,
    last: LastSegment,
    /// Buffers that the caller has returned with `recycle`. Later reads reuse them.
    spare: Vec<Vec<u8>>,
}

/// A segment that the replay has partly read.
#[derive(Debug)]
struct OpenSegment {
    /// The position after the last validated frame.
    at: Position,
    /// Bytes that were already read from the file but are not validated yet. They begin at `at`.
    ahead: Vec<u8>,
}

/// How far [`Replay::check_frames`] got in a segment.
struct Checked {
    /// The position after the last valid frame.
    at: Position,
    stop: Stop,
}

/// Why [`Replay::check_frames`] has stopped.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stop {
    /// The segment may have further valid frames.
    Paused,
    /// The next frame is blank or torn.
    Unwritten,
    /// The segment has no further valid frame, for another reason.
    Ended,
}

/// The valid records of a piece of a segment.
#[derive(Debug)]
pub struct ReplaySegment {
    /// File name.
    pub name: String,
    frames: Vec<ValidFrame>,
    records_len: usize,
    bytes: Vec<u8>,
    /// The offset in the segment at which `bytes` begins.
    base: usize,
    from: Zxid,
}

/// Where the records of a frame are.
#[derive(Debug)]
enum ValidFrame {
    /// `len` bytes in the piece, after the header at this offset in the segment.
    Plain {
        offset: u64,
        len: usize,
    },
    Expanded {
        offset: u64,
        records: Vec<u8>,
    },
}

impl ReplaySegment {
    const fn unchecked(name: String, bytes: Vec<u8>, base: usize, from: Zxid) -> Self {
        Self { name, frames: Vec::new(), records_len: 0, bytes, base, from }
    }

    /// The records after the replay's starting zxid, in order.
    pub fn records(&self) -> impl Iterator<Item = Record<'_>> {
        self.frames
            .iter()
            .flat_map(|frame| match *frame {
                ValidFrame::Plain { offset, len } => {
                    Records::new(&self.bytes[offset as usize - self.base + FRAME_HEADER_LEN..][..len], offset, false)
                }
                ValidFrame::Expanded { offset, ref records } => Records::new(records, offset, true),
            })
            .filter(|record| record.zxid > self.from)
    }

    /// The total size in bytes of the records in these frames.
    pub fn records_len(&self) -> usize {
        self.records_len
    }

    /// Reads more of the file until `self.bytes` holds `len` bytes, but never reads past the file offset `end`.
    fn read_on(&mut self, disk: &mut dyn Disk, len: usize, end: u64) -> Result<(), StorageError> {
        let (name, base, bytes) = (&self.name, self.base, &mut self.bytes);
        let have = bytes.len();
        let len = len.min(usize::try_from(end.saturating_sub(base as u64)).unwrap_or(usize::MAX));
        if len <= have {
            return Ok(());
        }
        bytes.resize(len, 0);
        let file = disk.open(name)?;
        let read = read_full(disk, file, (base + have) as u64, &mut bytes[have..]);
        disk.close(file);
        let found = have + read?;
        if found < len {
            let found = (base + found) as u64;
            return Err(StorageError::damaged(name, found, format!("the file ends at {found} instead of {end}")));
        }
        Ok(())
    }
}

impl Replay<'_> {
    fn is_through(&self, at: Position) -> bool {
        self.through.is_some_and(|through| at.zxid >= through)
    }

    /// How many segments are still to be read.
    pub fn remaining(&self) -> usize {
        self.index.segments.len() - self.next
    }

    /// Takes back a piece so that its buffer can be reused.
    pub fn recycle(&mut self, piece: ReplaySegment) {
        if self.spare.len() < SPARE_PIECES_MAX && piece.bytes.capacity() <= 2 * PIECE_LEN {
            self.spare.push(piece.bytes);
        }
    }

    /// Reads the next piece of the log. A piece consists of consecutive frames from one segment. Every piece has at
    /// least one frame, except that the last piece of a segment may have none. Returns `None` at the end of the log.
    ///
    /// # Errors
    /// [`StorageError::Damaged`] if a frame is invalid although the log is known to continue after it.
    pub fn next_piece(&mut self, disk: &mut dyn Disk) -> Result<Option<ReplaySegment>, StorageError> {
        let Some(info) = self.index.segments.get(self.next) else { return Ok(None) };
        let header = &info.header;
        let name = segment_name(header.sequence);
        if header.previous != self.at {
            return Err(StorageError::Foreign {
                file: name,
                offset: segment_field::ZXID_BEFORE as u64,
                what: format!("it continues {:?}, but the log before it ends at {:?}", header.previous, self.at),
            });
        }
        let link = self.index.segments.get(self.next + 1).map(|above| above.header.previous);
        let read_len = link.map_or(info.len, |link| link.offset.min(info.len));
        let is_first = self.open.is_none();
        let OpenSegment { at, ahead } = self.open.take().unwrap_or_else(|| OpenSegment {
            at: Position { sequence: header.sequence, offset: SEGMENT_HEADER_LEN as u64, ..header.previous },
            ahead: Vec::new(),
        });
        let mut bytes = self.spare.pop().unwrap_or_default();
        bytes.clear();
        bytes.extend_from_slice(&ahead);
        let mut piece = ReplaySegment::unchecked(name, bytes, at.offset as usize, self.from);
        piece.read_on(disk, PIECE_LEN, read_len)?;
        let Checked { at, stop } = self.check_frames(disk, &mut piece, at, read_len)?;
        if is_first
            && !piece.frames.is_empty()
            && let Some(frame) = FrameHeader::decode(&piece.bytes)
            && frame.zxid_first != header.zxid_first
        {
            let offset = segment_field::ZXID_FIRST as u64;
            return Err(StorageError::damaged(
                piece.name,
                offset,
                "the first record does not match the segment header",
            ));
        }
        if self.is_through(at) {
            self.at = at;
            self.next = self.index.segments.len();
            return Ok(Some(piece));
        }
        let rest = piece.bytes.get(at.offset as usize - piece.base..).unwrap_or_default();
        if stop == Stop::Paused {
            self.open = Some(OpenSegment { at, ahead: rest.to_vec() });
            return Ok(Some(piece));
        }
        let has_no_frame = is_first && piece.frames.is_empty();
        let ended = match link {
            Some(_) if stop == Stop::Unwritten => {
                let what = format!("frame is missing or torn, but the log continues in {}", self.following_name());
                Err(StorageError::damaged(&piece.name, at.offset, what))
            }
            Some(_) if has_no_frame => Err(StorageError::damaged(&piece.name, at.offset, "segment contains no frame")),
            Some(link) if link != at => {
                let what = format!("the log ends here at {at:?}, but {} continues {link:?}", self.following_name());
                Err(StorageError::damaged(&piece.name, at.offset, what))
            }
            Some(_) => Ok(()),
            None => classify_tail(disk, &piece.name, info, at, rest).map(|tail| self.last = LastSegment::Used(tail)),
        };
        let is_hole = stop == Stop::Unwritten && matches!(ended, Err(StorageError::Damaged { .. }));
        if is_hole && let Some(last) = self.explain_hole(disk, &piece.name, header.log_id, at)? {
            (self.last, self.next) = (last, self.index.segments.len());
            self.at = if has_no_frame { self.at } else { at };
            return Ok(Some(piece));
        }
        ended?;
        self.next += 1;
        if has_no_frame {
            // The segment's first write was torn: its header reached the disk, but its first frame did not. So the
            // segment was never in use. The log ends in the previous segment, at the position stored in this header.
            self.last = LastSegment::TornFirstWrite(header.sequence);
            return Ok(None);
        }
        self.at = at;
        Ok(Some(piece))
    }

    /// Returns how the log ends, if the hole at `at` in the segment `name` is no damage.
    fn explain_hole(
        &self,
        disk: &mut dyn Disk,
        name: &str,
        log_id: u64,
        at: Position,
    ) -> Result<Option<LastSegment>, StorageError> {
        if self.index.is_hot_copy && hot_copy::explains_hole(disk, name, log_id, at)? {
            // The server has overtaken the program that copied its files.
            return Ok(Some(LastSegment::PartlyCopied));
        }
        // The log was synced through its first frame, and through the snapshot.
        let may_be_unsynced = at.offset > SEGMENT_HEADER_LEN as u64 && at.zxid >= self.from;
        Ok((may_be_unsynced && unsynced::explains_hole(disk, self.index, at)?).then_some(LastSegment::AfterHole))
    }

    /// Validates the frames in `piece` from the position `at` onwards, and adds each valid frame's location to
    /// `piece.frames`. Never goes past the file offset `read_len`.
    ///
    /// `piece` may end in the middle of a frame. The function then normally stops before that frame. But if `piece` has
    /// no whole frame yet, the function reads the rest of the frame from the disk.
    fn check_frames(
        &mut self,
        disk: &mut dyn Disk,
        piece: &mut ReplaySegment,
        mut at: Position,
        read_len: u64,
    ) -> Result<Checked, StorageError> {
        let log_id = self.index.segments[self.next].header.log_id;
        let is_newest = self.remaining() == 1;
        while at.offset < read_len && !self.is_through(at) && piece.records_len < 2 * PIECE_LEN {
            let start = at.offset as usize - piece.base;
            let wanted = FrameHeader::decode(&piece.bytes[start.min(piece.bytes.len())..])
                .map_or(SECTOR_LEN, |header| FrameLayout::of(header.stored_len as usize).len);
            if start + wanted > piece.bytes.len() && ((piece.base + piece.bytes.len()) as u64) < read_len {
                if !piece.frames.is_empty() {
                    break;
                }
                piece.read_on(disk, start + wanted, read_len)?;
                continue;
            }
            match check_frame_within(&piece.bytes, piece.base, at.offset as usize, log_id, at, self.from) {
                FrameCheck::Good(frame) => {
                    let saved = FrameLayout::of(frame.records_len()).len.saturating_sub(frame.header.len()) as u64;
                    self.saving = saved + if at.offset == SEGMENT_HEADER_LEN as u64 { 0 } else { self.saving };
                    piece.records_len += frame.records.len();
                    piece.frames.push(match frame.records {
                        Cow::Borrowed(records) => ValidFrame::Plain { offset: at.offset, len: records.len() },
                        Cow::Owned(records) => ValidFrame::Expanded { offset: at.offset, records },
                    });
                    at = frame.after;
                }
                FrameCheck::Blank | FrameCheck::Torn { .. } => return Ok(Checked { at, stop: Stop::Unwritten }),
                FrameCheck::Bad { .. } if is_newest => return Ok(Checked { at, stop: Stop::Ended }),
                FrameCheck::Bad { offset, what } => return Err(StorageError::damaged(&piece.name, offset, what)),
            }
        }
        Ok(Checked { at, stop: if at.offset >= read_len { Stop::Ended } else { Stop::Paused } })
    }

    fn following_name(&self) -> String {
        self.index.segments.get(self.next + 1).map_or_else(String::new, |above| segment_name(above.header.sequence))
    }

    /// Checks that the log really ends where the replay stopped, by looking for evidence of later records in the
    /// remaining files. Returns where the log ends, and the repairs that it needs.
    ///
    /// # Errors
    /// [`StorageError::Damaged`] or [`StorageError::Missing`] if the log has lost data that was known to be durable.
    /// The same errors occur if the files have damage that a power failure cannot explain.
    ///
    /// # Panics
    /// If there are segments that were not read.
    pub fn finish(self, disk: &mut dyn Disk) -> Result<(LogTail, LogRepairs), StorageError> {
        assert!(self.remaining() == 0, "replay finished before the last segment was read");
        ReplayEnd { index: self.index, from: self.from, at: self.at, saving: self.saving, last: self.last }.check(disk)
    }

    /// Validates the remaining segments without returning their records, then does the same as [`Self::finish`].
    pub(in crate::storage) fn skip_to_end(
        mut self,
        disk: &mut dyn Disk,
    ) -> Result<(LogTail, LogRepairs), StorageError> {
        while self.remaining() > 0 {
            self.next_piece(disk)?.into_iter().for_each(|piece| self.recycle(piece));
        }
        self.finish(disk)
    }
}
