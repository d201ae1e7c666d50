//! Reads the log in a directory: lists the segments, replays records after a zxid, and finds and classifies the end.
//!
//! Reading never modifies files. So a tool can inspect the directory of a running server, and a failed start preserves
//! the evidence. [`LogTail`] lists the repairs needed before appending, and [`super::super::core::LogCore::open`]
//! performs them.
//!
//! Segments are indexed from the newest backwards, up to the first gap. An interrupted purge can leave segments before
//! a gap. The gap is an error only if recovery needs records from before it.
//!
//! Segments made obsolete by a truncation or an installed snapshot (see [`super::format`]) are skipped. They are listed
//! in [`LogTail::stale`] for removal.

use bytes::Bytes;

use super::format::{
    FRAME_HEADER_LEN, FrameHeader, FrameLayout, Position, SECTOR_LEN, SEGMENT_HEADER_LEN, SEGMENT_LEN_MAX,
    SegmentHeader, is_zero, segment_name, segment_sequence,
};
use super::marker::{MARKER_LEN, MARKER_NAME, Marker, Markers};
use super::scan::{FrameCheck, Record, Records, Tail, check_frame, check_frame_within, check_tail, check_unopened};
use crate::ids::Zxid;
use crate::storage::disk::{BLOCK_LEN, Disk, DiskError, FileEntry, FileId};
use crate::storage::epochs::Epochs;
use crate::storage::error::StorageError;

/// A segment in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentInfo {
    /// Its header.
    pub header: SegmentHeader,
    /// Actual length of the file.
    pub len: u64,
}

impl SegmentInfo {
    /// Whether the file is shorter than its header says, for example after an interrupted copy.
    const fn is_short(&self) -> bool {
        self.len < self.header.segment_len
    }

    fn wrong_length(&self) -> StorageError {
        let Self { header, len } = self;
        let what = format!("the file has {len} bytes, its header says {}", header.segment_len);
        StorageError::damaged(segment_name(header.sequence), *len.min(&header.segment_len), what)
    }
}

/// The segment headers and the marker of a directory.
#[derive(Clone, Debug)]
pub struct LogIndex {
    /// The log id, or `None` if no segment was ever used.
    pub log_id: Option<u64>,
    /// The segments in use, oldest first, without gaps.
    pub segments: Vec<SegmentInfo>,
    /// Why `segments` does not reach further back, if older segments exist or should exist.
    pub below: Option<StorageError>,
    /// Sequence number and length of each segment file after the last one in use, in order.
    pub unopened: Vec<(u64, u64)>,
    /// Segments made obsolete by a truncation or an installed snapshot.
    pub void: Vec<u64>,
    /// The contents of the marker file.
    pub markers: Markers,
}

/// The end of the log, and the repairs needed before appending.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogTail {
    /// The log id, or `None` if no log was started.
    pub log_id: Option<u64>,
    /// The position after the last record. For an empty log only `zxid` is meaningful: it is the zxid that recovery
    /// started from.
    pub end: Position,
    /// Whether appends can continue in the last segment. Otherwise they need a new one.
    pub goes_on: bool,
    /// A torn tail to discard.
    pub cut: Option<Cut>,
    /// The last zxid of the segments, if they end before the recovered snapshot because the log directory is an older
    /// copy. `end` then has the snapshot's zxid, and the log continues from there in a new segment.
    pub behind_snapshot: Option<Zxid>,
    /// Segments in use that follow each other, oldest first: sequence and the zxid before the first record.
    pub segments: Vec<(u64, Zxid)>,
    /// Sequence number and length of a preallocated segment that is still all zero.
    pub prepared: Option<(u64, u64)>,
    /// Files to remove, because they are obsolete or their first write was torn.
    pub stale: Vec<String>,
    /// The installed snapshot that starts the log, if it still has its temporary name.
    pub installed: Option<Zxid>,
    /// Corrupted snapshots that recovery did not need.
    pub damaged: Vec<Zxid>,
    /// Epochs that must be saved, because the files are missing, corrupted or out of date.
    pub epochs_unsaved: Option<Epochs>,
    /// The counter of the next marker.
    pub marker_counter: u64,
    /// Harmless anomalies for the server to log.
    pub notes: Vec<String>,
}

/// The unacknowledged end of a write that a power failure interrupted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cut {
    /// File name.
    pub file: String,
    /// The start offset.
    pub offset: u64,
    /// Bytes up to the last one that is not zero.
    pub len: u64,
}

impl LogIndex {
    /// Reads all segment headers and the marker.
    ///
    /// # Errors
    /// If the newest segment's header is neither valid nor zero, or the disk fails.
    pub fn read(disk: &mut dyn Disk) -> Result<Self, StorageError> {
        Self::read_back_to(disk, Zxid(i64::MIN))
    }

    /// Like `read`, but skips the segments that are not needed for the records after `after`.
    ///
    /// # Errors
    /// As for [`Self::read`].
    pub fn read_back_to(disk: &mut dyn Disk, after: Zxid) -> Result<Self, StorageError> {
        let entries = disk.list()?;
        let markers = read_markers(disk, &entries)?;
        let mut files: Vec<(u64, u64)> =
            entries.iter().filter_map(|entry| Some((segment_sequence(&entry.name)?, entry.len))).collect();
        files.sort_unstable_by(|a, b| b.cmp(a));
        let mut unopened = Vec::new();
        let mut segments: Vec<SegmentInfo> = Vec::new();
        let mut below = None;
        let mut void = Vec::new();
        for (sequence, len) in files {
            if segments.last().is_some_and(|oldest| oldest.header.previous.zxid <= after) {
                break;
            }
            let name = segment_name(sequence);
            if let Some(above) = segments.last() {
                let expected = above.header.previous.sequence;
                // A link skips segments only after a truncation or an installed snapshot, so the skipped ones are
                // obsolete.
                if sequence > expected {
                    void.push(sequence);
                    continue;
                }
                if sequence != expected {
                    below = Some(missing_below(&above.header));
                    break;
                }
            }
            let block = read_range(disk, &name, 0, BLOCK_LEN)?;
            if segments.is_empty() && is_zero(&block[..block.len().min(SECTOR_LEN)]) {
                unopened.push((sequence, len));
                continue;
            }
            let problem = match SegmentHeader::decode(&block) {
                Err((offset, what)) => StorageError::damaged(&name, offset, what),
                Ok(header) => match header_belongs(&name, sequence, len, &header, segments.last()) {
                    Ok(()) => {
                        segments.push(SegmentInfo { header, len });
                        continue;
                    }
                    Err(problem) => problem,
                },
            };
            if segments.is_empty() {
                return Err(problem);
            }
            below = Some(problem);
            break;
        }
        segments.reverse();
        unopened.reverse();
        if below.is_none() {
            below = segments
                .first()
                .filter(|first| first.header.previous.sequence != 0)
                .map(|first| missing_below(&first.header));
        }
        let log_id = segments.last().map(|segment| segment.header.log_id);
        Ok(Self { log_id, segments, below, unopened, void, markers })
    }

    /// Copies the record bytes of each frame of a segment, up to `through`, into one buffer per frame.
    pub(crate) fn frames(
        &self,
        disk: &mut dyn Disk,
        info: &SegmentInfo,
        through: Position,
    ) -> Result<Vec<Bytes>, StorageError> {
        let name = segment_name(info.header.sequence);
        let bytes = read_range(disk, &name, 0, through.offset.min(info.len) as usize)?;
        let mut at =
            Position { sequence: info.header.sequence, offset: SEGMENT_HEADER_LEN as u64, ..info.header.previous };
        let mut frames = Vec::new();
        while at.offset < through.offset {
            let FrameCheck::Good(frame) = check_frame(&bytes, at.offset as usize, info.header.log_id, at) else {
                return Err(StorageError::damaged(name, at.offset, "a frame that was valid earlier is now invalid"));
            };
            let start = at.offset as usize + FRAME_HEADER_LEN;
            frames.push(Bytes::copy_from_slice(&bytes[start..start + frame.header.records_len as usize]));
            at = frame.after;
        }
        Ok(frames)
    }

    /// The zxid of the installed snapshot that starts this log, if any. All earlier logs are then obsolete.
    pub fn replaced_by(&self) -> Option<Zxid> {
        let first = &self.segments.first()?.header;
        (first.previous.sequence == 0 && first.sequence > 1).then_some(first.previous.zxid)
    }

    /// The segments hold all records after this zxid. `None` if there are no segments.
    pub fn reaches_back_to(&self) -> Option<Zxid> {
        self.segments.first().map(|segment| segment.header.previous.zxid)
    }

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
            tail: None,
            unborn: None,
            spare: Vec::new(),
        })
    }
}

/// Passes the records in `(after, through]` to `take`, in order and in pieces, until it returns `false`. Later frames
/// are not examined, so a server can read the durable part of a log that it is writing.
///
/// # Errors
/// If a record is missing or the disk fails.
pub fn read_between(
    disk: &mut dyn Disk,
    after: Zxid,
    through: Zxid,
    mut take: impl FnMut(&mut dyn Iterator<Item = Record<'_>>) -> bool,
) -> Result<(), StorageError> {
    let index = LogIndex::read_back_to(disk, after)?;
    let mut replay = index.replay(after)?;
    replay.through = Some(through);
    while let Some(piece) = replay.next_piece(disk)? {
        if !take(&mut piece.records().take_while(|record| record.zxid <= through)) || replay.is_through(replay.at) {
            return Ok(());
        }
        replay.recycle(piece);
    }
    let what = format!("the log ends at {}, but is needed up to {through}", replay.at.zxid);
    Err(StorageError::Missing { file: segment_name(replay.at.sequence), offset: replay.at.offset, what })
}

/// Classifies the data after the last valid frame of the last segment. `rest` is the part that was already read.
fn judge_tail(
    disk: &mut dyn Disk,
    name: &str,
    info: &SegmentInfo,
    at: Position,
    rest: &[u8],
) -> Result<Tail, StorageError> {
    // Common case: zeros up to the end. Check that without loading the whole segment.
    if is_zero(rest) && is_zero_from(disk, name, at.offset + rest.len() as u64, info.len)? {
        return Ok(Tail::Clean);
    }
    let mut bytes = read_range(disk, name, 0, info.len as usize)?;
    if info.is_short() {
        // Treat the missing part as unwritten.
        bytes.truncate(bytes.len() / SECTOR_LEN * SECTOR_LEN);
        bytes.resize(info.header.segment_len as usize, 0);
        if let FrameCheck::Good(frame) = check_frame(&bytes, at.offset as usize, info.header.log_id, at) {
            // Only the frame's zero padding is missing. The frame is still discarded with the tail.
            return Ok(Tail::Torn { offset: info.len, len: frame.after.offset - at.offset });
        }
    }
    check_tail(&bytes, at.offset as usize, info.header.log_id, at)
        .map_err(|(offset, what)| StorageError::damaged(name, offset, what))
}

/// Checks a segment header against the file's name and length, and against the following segment.
fn header_belongs(
    name: &str,
    sequence: u64,
    len: u64,
    header: &SegmentHeader,
    above: Option<&SegmentInfo>,
) -> Result<(), StorageError> {
    use super::format::segment_field as field;
    let foreign =
        |offset: usize, what: String| Err(StorageError::Foreign { file: name.to_owned(), offset: offset as u64, what });
    if header.sequence != sequence {
        return foreign(field::SEQUENCE, format!("its header belongs to segment {}", segment_name(header.sequence)));
    }
    if let Some(above) = above
        && above.header.log_id != header.log_id
    {
        let (found, expected) = (header.log_id, above.header.log_id);
        return foreign(field::LOG_ID, format!("its log id is {found:016x}, the newest segment's is {expected:016x}"));
    }
    let lengths_fit = header.segment_len <= SEGMENT_LEN_MAX
        && header.segment_len.is_multiple_of(BLOCK_LEN as u64)
        && header.previous.sequence < sequence
        && header.previous.offset <= SEGMENT_LEN_MAX;
    if !lengths_fit {
        return foreign(field::SEGMENT_LEN, "its header has an invalid length or back link".to_owned());
    }
    let info = SegmentInfo { header: *header, len };
    // Whether the newest segment may be short depends on the snapshots: see `Replay::finish`.
    if len != header.segment_len && !(above.is_none() && info.is_short()) {
        return Err(info.wrong_length());
    }
    Ok(())
}

/// The log does not reach back to the snapshot (or to the beginning, without one).
fn missing_before(first: &SegmentHeader, from: Zxid) -> StorageError {
    let before = first.previous.zxid;
    let newest =
        if from == Zxid::ZERO { "no snapshot exists".to_owned() } else { format!("the newest snapshot is {from}") };
    StorageError::Missing {
        // A log that begins after a snapshot has no segment before it.
        file: segment_name(if first.previous.sequence == 0 { first.sequence } else { first.previous.sequence }),
        offset: first.previous.offset,
        what: format!(
            "{} starts after {before}, but {newest}, so the transactions between are lost; \
             restore a snapshot of {before} or later, or the missing segments",
            segment_name(first.sequence)
        ),
    }
}

fn missing_below(header: &SegmentHeader) -> StorageError {
    StorageError::Missing {
        file: segment_name(header.previous.sequence),
        offset: header.previous.offset,
        what: format!("{} continues it after {}", segment_name(header.sequence), header.previous.zxid),
    }
}

fn read_markers(disk: &mut dyn Disk, entries: &[FileEntry]) -> Result<Markers, StorageError> {
    match entries.iter().find(|entry| entry.name == MARKER_NAME) {
        // An empty file means that the server stopped after creating it and before writing to it.
        Some(entry) if entry.len > 0 => Ok(Marker::read(&read_range(disk, MARKER_NAME, 0, MARKER_LEN)?)),
        _ => Ok(Markers { newest: None, damaged: None }),
    }
}

/// Reads up to `len` bytes of a file from `offset`; fewer if it ends before.
pub(crate) fn read_range(disk: &mut dyn Disk, name: &str, offset: u64, len: usize) -> Result<Vec<u8>, StorageError> {
    let file = disk.open(name)?;
    let result = disk.len(file).and_then(|file_len| {
        // `len` may be a generous limit, which a process under `ulimit -v` cannot allocate.
        let mut bytes = vec![0; file_len.saturating_sub(offset).min(len as u64) as usize];
        let read = read_full(disk, file, offset, &mut bytes)?;
        bytes.truncate(read);
        Ok(bytes)
    });
    disk.close(file);
    Ok(result?)
}

/// Reads until the buffer is full or the file ends.
pub(crate) fn read_full(disk: &mut dyn Disk, file: FileId, offset: u64, buffer: &mut [u8]) -> Result<usize, DiskError> {
    let mut done = 0;
    while done < buffer.len() {
        let read = disk.read(file, offset + done as u64, &mut buffer[done..])?;
        if read == 0 {
            break;
        }
        done += read;
    }
    Ok(done)
}

/// Whether a file holds only zeros from `offset` up to `end` or the end of the file, whichever comes first.
fn is_zero_from(disk: &mut dyn Disk, name: &str, offset: u64, end: u64) -> Result<bool, StorageError> {
    let file = disk.open(name)?;
    let mut bytes = vec![0; PIECE_LEN.min(usize::try_from(end.saturating_sub(offset)).unwrap_or(usize::MAX))];
    let mut at = offset;
    let result = loop {
        let len = bytes.len().min(usize::try_from(end.saturating_sub(at)).unwrap_or(usize::MAX));
        match read_full(disk, file, at, &mut bytes[..len]) {
            Ok(0) => break Ok(true),
            Ok(read) if !is_zero(&bytes[..read]) => break Ok(false),
            Ok(read) => at += read as u64,
            Err(error) => break Err(error.into()),
        }
    };
    disk.close(file);
    result
}

/// How much of a segment is read at a time.
const PIECE_LEN: usize = 1 << 20;
/// Maximum number of piece buffers kept for reuse. Buffers longer than twice [`PIECE_LEN`] are not kept.
const SPARE_PIECES_MAX: usize = 8;

/// Reads the log segment by segment, or in smaller pieces.
///
/// [`Self::next_segment`] and [`Self::next_piece`] read and validate one segment or piece per call. The result owns its
/// bytes, so another thread can decode it. After the last one, [`Self::finish`] returns the end of the log.
#[derive(Debug)]
pub struct Replay<'a> {
    index: &'a LogIndex,
    next: usize,
    at: Position,
    /// The next segment, if some of it was read.
    open: Option<OpenSegment>,
    from: Zxid,
    /// If set, the replay stops at this record, and [`Self::finish`] must not be used.
    through: Option<Zxid>,
    /// The state of the last segment after its last valid frame.
    tail: Option<Tail>,
    /// The newest segment, if it has a header but no frame because its first write was torn.
    unborn: Option<u64>,
    /// Buffers of recycled pieces.
    spare: Vec<Vec<u8>>,
}

/// A segment of which some pieces were read.
#[derive(Debug)]
struct OpenSegment {
    /// The position after the last validated frame.
    at: Position,
    /// Bytes already read from `at` on.
    ahead: Vec<u8>,
}

/// The valid records of one segment, or of a piece of it.
#[derive(Debug)]
pub struct ReplaySegment {
    /// File name.
    pub name: String,
    /// Segment offset and length of the record bytes of each frame.
    frames: Vec<(usize, usize)>,
    bytes: Vec<u8>,
    /// Where the bytes begin in the segment.
    base: usize,
    from: Zxid,
}

impl ReplaySegment {
    /// The records after the replay's starting zxid, in order.
    pub fn records(&self) -> impl Iterator<Item = Record<'_>> {
        self.frames
            .iter()
            .flat_map(|&(at, len)| Records::new(&self.bytes[at - self.base..at - self.base + len], at))
            .filter(|record| record.zxid > self.from)
    }

    /// Bytes of records in it.
    pub fn records_len(&self) -> usize {
        self.frames.iter().map(|&(_, len)| len).sum()
    }

    /// Adds the piece that follows.
    fn append(&mut self, other: Self) {
        self.bytes.truncate(other.base - self.base);
        self.bytes.extend_from_slice(&other.bytes);
        self.frames.extend(other.frames);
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

    /// Reads the next segment, or the rest of a partly read one. Returns `None` after the last.
    ///
    /// # Errors
    /// [`StorageError::Damaged`] if a frame is invalid although the log is known to continue after it.
    pub fn next_segment(&mut self, disk: &mut dyn Disk) -> Result<Option<ReplaySegment>, StorageError> {
        let Some(mut segment) = self.next_piece(disk)? else { return Ok(None) };
        while self.open.is_some()
            && let Some(piece) = self.next_piece(disk)?
        {
            segment.append(piece);
        }
        Ok(Some(segment))
    }

    /// Takes back a piece so that its buffer can be reused.
    pub fn recycle(&mut self, piece: ReplaySegment) {
        if self.spare.len() < SPARE_PIECES_MAX && piece.bytes.capacity() <= 2 * PIECE_LEN {
            self.spare.push(piece.bytes);
        }
    }

    /// Reads the next piece, or returns `None` after the last. A piece has at least one frame, except that a segment's
    /// last piece may be empty.
    ///
    /// # Errors
    /// As for [`Self::next_segment`].
    pub fn next_piece(&mut self, disk: &mut dyn Disk) -> Result<Option<ReplaySegment>, StorageError> {
        let Some(info) = self.index.segments.get(self.next) else { return Ok(None) };
        let header = &info.header;
        let name = segment_name(header.sequence);
        if header.previous != self.at {
            return Err(StorageError::Foreign {
                file: name,
                offset: super::format::segment_field::ZXID_BEFORE as u64,
                what: format!("it continues {:?}, but the log before it ends at {:?}", header.previous, self.at),
            });
        }
        let link = self.index.segments.get(self.next + 1).map(|above| above.header.previous);
        let read_len = link.map_or(info.len, |link| link.offset.min(info.len));
        let is_first = self.open.is_none();
        let OpenSegment { mut at, ahead } = self.open.take().unwrap_or_else(|| OpenSegment {
            at: Position { sequence: header.sequence, offset: SEGMENT_HEADER_LEN as u64, ..header.previous },
            ahead: Vec::new(),
        });
        let mut bytes = self.spare.pop().unwrap_or_default();
        bytes.clear();
        bytes.extend_from_slice(&ahead);
        let base = at.offset as usize;
        self.read_on(disk, &name, base, &mut bytes, PIECE_LEN, read_len)?;
        let mut frames = Vec::new();
        let mut is_end = false;
        while !is_end && at.offset < read_len && !self.is_through(at) {
            let start = at.offset as usize - base;
            let wanted = FrameHeader::decode(&bytes[start.min(bytes.len())..])
                .map_or(SECTOR_LEN, |header| FrameLayout::of(header.records_len as usize).len);
            if start + wanted > bytes.len() && ((base + bytes.len()) as u64) < read_len {
                if !frames.is_empty() {
                    break;
                }
                self.read_on(disk, &name, base, &mut bytes, start + wanted, read_len)?;
                continue;
            }
            match check_frame_within(&bytes, base, at.offset as usize, header.log_id, at) {
                FrameCheck::Good(frame) => {
                    frames.push((at.offset as usize + FRAME_HEADER_LEN, frame.header.records_len as usize));
                    at = frame.after;
                }
                _ if link.is_none() => is_end = true,
                FrameCheck::Bad { offset, what } => return Err(StorageError::damaged(name, offset, what)),
                FrameCheck::Blank | FrameCheck::Torn { .. } => {
                    let what = format!("frame is missing or torn, but the log continues in {}", self.following_name());
                    return Err(StorageError::damaged(name, at.offset, what));
                }
            }
        }
        if is_first
            && !frames.is_empty()
            && let Some(frame) = FrameHeader::decode(&bytes)
            && frame.zxid_first != header.zxid_first
        {
            let offset = super::format::segment_field::ZXID_FIRST as u64;
            return Err(StorageError::damaged(name, offset, "the first record does not match the segment header"));
        }
        if self.is_through(at) {
            self.at = at;
            self.next = self.index.segments.len();
            return Ok(Some(ReplaySegment { name, frames, bytes, base, from: self.from }));
        }
        let rest = bytes.get(at.offset as usize - base..).unwrap_or_default();
        if !is_end && at.offset < read_len {
            self.open = Some(OpenSegment { at, ahead: rest.to_vec() });
            return Ok(Some(ReplaySegment { name, frames, bytes, base, from: self.from }));
        }
        let tail = match link {
            Some(_) => None,
            None => Some(judge_tail(disk, &name, info, at, rest)?),
        };
        if is_first && frames.is_empty() {
            if tail.is_none() {
                return Err(StorageError::damaged(name, at.offset, "segment contains no frame"));
            }
            // The header and the first frame share one write, but only single sectors are atomic. So this segment was
            // never in use, and the log ends at the position that its header links to.
            self.unborn = Some(header.sequence);
            self.next += 1;
            return Ok(None);
        }
        if let Some(link) = link
            && link != at
        {
            let what = format!("the log ends here at {at:?}, but {} continues {link:?}", self.following_name());
            return Err(StorageError::damaged(name, at.offset, what));
        }
        self.at = at;
        self.next += 1;
        self.tail = tail;
        Ok(Some(ReplaySegment { name, frames, bytes, base, from: self.from }))
    }

    /// Extends `bytes`, which start at file offset `base`, to `len` bytes or up to offset `end`.
    fn read_on(
        &self,
        disk: &mut dyn Disk,
        name: &str,
        base: usize,
        bytes: &mut Vec<u8>,
        len: usize,
        end: u64,
    ) -> Result<(), StorageError> {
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

    fn following_name(&self) -> String {
        self.index.segments.get(self.next + 1).map_or_else(String::new, |above| segment_name(above.header.sequence))
    }

    /// Checks the files after the last record, and returns the end of the log.
    ///
    /// # Errors
    /// [`StorageError::Damaged`] or [`StorageError::Missing`] if data known to be durable is missing, or a power
    /// failure cannot explain the state of the files.
    ///
    /// # Panics
    /// If there are segments that were not read.
    pub fn finish(self, disk: &mut dyn Disk) -> Result<LogTail, StorageError> {
        assert!(self.remaining() == 0, "replay finished before the last segment was read");
        let index = self.index;
        let is_behind = self.is_behind_snapshot();
        if let Some(short) = index.segments.last().filter(|last| last.is_short() && !is_behind) {
            return Err(short.wrong_length());
        }
        let mut tail = LogTail {
            log_id: index.log_id,
            end: self.at,
            goes_on: false,
            cut: None,
            behind_snapshot: is_behind.then_some(self.at.zxid),
            segments: index.segments.iter().map(|info| (info.header.sequence, info.header.previous.zxid)).collect(),
            prepared: None,
            stale: index.void.iter().map(|&sequence| segment_name(sequence)).collect(),
            installed: None,
            damaged: Vec::new(),
            epochs_unsaved: None,
            marker_counter: index.markers.newest.map_or(0, |marker| marker.counter + 1),
            notes: Vec::new(),
        };
        match self.tail {
            Some(Tail::Clean) => tail.goes_on = true,
            Some(Tail::Torn { offset, len }) => {
                tail.cut = Some(Cut { file: segment_name(self.at.sequence), offset, len });
            }
            None => {}
        }
        if let Some(sequence) = self.unborn {
            let file = segment_name(sequence);
            tail.segments.retain(|&(other, _)| other != sequence);
            tail.cut = Some(Cut { file: file.clone(), offset: 0, len: SEGMENT_HEADER_LEN as u64 });
            tail.stale.push(file);
        }
        self.look_ahead(disk, &mut tail)?;
        self.check_marker(&mut tail)?;
        if let (true, Some(log_id)) = (is_behind, index.log_id) {
            tail.end = Position::start(log_id, self.from);
        }
        Ok(tail)
    }

    /// Whether the segments end before the snapshot that the replay started from. A snapshot contains only transactions
    /// that were durable in the log, so the log has lost records that the snapshot covers. Only the marker can reveal
    /// lost records after the snapshot.
    fn is_behind_snapshot(&self) -> bool {
        self.at.zxid < self.from && !self.index.segments.is_empty()
    }

    /// Checks the segments after the last one in use.
    fn look_ahead(&self, disk: &mut dyn Disk, tail: &mut LogTail) -> Result<(), StorageError> {
        let first = self.unborn.unwrap_or(self.at.sequence) + 1;
        for (expected, &(sequence, len)) in (first..).zip(&self.index.unopened) {
            let name = segment_name(sequence);
            // A backup that was copied file by file may contain later segments.
            let is_unexpected = !self.is_behind_snapshot();
            if is_unexpected && sequence != expected {
                let what = format!("the later segment {name} exists");
                return Err(StorageError::Missing { file: segment_name(expected), offset: 0, what });
            }
            if is_unexpected && sequence > self.at.sequence + 1 {
                // The core prepares the next segment only when the one before it is durably in use.
                let what = format!("no valid frame, but the later segment {name} exists");
                return Err(StorageError::damaged(segment_name(expected - 1), 0, what));
            }
            if is_zero_from(disk, &name, 0, len.min(SEGMENT_LEN_MAX))? {
                tail.prepared = Some((sequence, len));
                continue;
            }
            let bytes = read_range(disk, &name, 0, len.min(SEGMENT_LEN_MAX) as usize)?;
            // If no segment is in use, the log id comes from the marker or the first frame. The start of the chain
            // confirms it.
            let log_id = self
                .index
                .log_id
                .or_else(|| self.index.markers.newest.map(|marker| marker.log_id))
                .or_else(|| FrameHeader::decode(bytes.get(SEGMENT_HEADER_LEN..)?).map(|header| header.log_id));
            let before = match self.index.log_id {
                Some(_) => self.at,
                None => Position::start(log_id.unwrap_or(0), self.at.zxid),
            };
            match check_unopened(&bytes, sequence, log_id.unwrap_or(0), before) {
                Err((offset, what)) => return Err(StorageError::damaged(name, offset, what)),
                Ok(Tail::Clean) => tail.prepared = Some((sequence, len)),
                Ok(Tail::Torn { offset, len }) => {
                    // This may replace an earlier torn tail, which was already discarded when this segment was opened.
                    tail.cut = Some(Cut { file: name.clone(), offset, len });
                    tail.stale.push(name);
                }
            }
        }
        Ok(())
    }

    /// The log must reach as far as the marker says.
    fn check_marker(&self, tail: &mut LogTail) -> Result<(), StorageError> {
        if let Some(damaged) = &self.index.markers.damaged {
            if tail.cut.is_some() {
                // Without a valid marker, corruption cannot be distinguished from a torn tail.
                return Err(damaged.clone());
            }
            tail.notes.push(format!("{damaged}; the log ends cleanly, so the marker is ignored and will be rewritten"));
        }
        let Some(marker) = self.index.markers.newest else { return Ok(()) };
        let through = marker.through;
        let foreign = |what: String| Err(StorageError::Foreign { file: MARKER_NAME.to_owned(), offset: 0, what });
        if let Some(log_id) = self.index.log_id
            && log_id != marker.log_id
        {
            if self.index.replaced_by().is_some() {
                // A crash came after the new log was created and before the old log's marker was removed.
                tail.stale.push(MARKER_NAME.to_owned());
                return Ok(());
            }
            return foreign(format!("its log id is {:016x}, but the segments have {log_id:016x}", marker.log_id));
        }
        if self.is_behind_snapshot() && through.zxid <= self.from {
            return Ok(());
        }
        let end = self.at;
        let file = segment_name(through.sequence);
        let known = format!("{MARKER_NAME} says that the log was durable through {}", through.zxid);
        if through.sequence > end.sequence {
            let there = self.index.unopened.iter().any(|&(sequence, _)| sequence == through.sequence);
            return Err(if there {
                StorageError::damaged(file, 0, format!("no segment header; {known}"))
            } else {
                StorageError::Missing { file, offset: through.offset, what: known }
            });
        }
        if through.sequence == end.sequence && through.offset > end.offset {
            return Err(StorageError::damaged(file, end.offset, format!("the log ends here; {known}")));
        }
        if through.sequence == end.sequence && through.offset == end.offset && through != end {
            return foreign(format!("it points to {through:?}, but the log ends at {end:?}"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::sim_disk::SimDisk;

    #[test]
    fn a_read_allocates_no_more_than_the_file_has() {
        let mut disk = SimDisk::with_files([("file".to_owned(), vec![7; 100])]);
        for (offset, len) in [(0, 100), (60, 40), (200, 0)] {
            let bytes = read_range(&mut disk, "file", offset, SEGMENT_LEN_MAX as usize).expect("the file exists");
            assert_eq!((bytes.capacity(), bytes), (len, vec![7; len]));
        }
    }

    #[test]
    fn a_link_behind_the_end_of_any_segment_is_not_believed() {
        for (offset, is_good) in [(0, true), (SEGMENT_LEN_MAX, true), (SEGMENT_LEN_MAX + 1, false), (u64::MAX, false)] {
            let previous = Position { offset, ..Position::start(7, Zxid::ZERO) };
            let header = SegmentHeader { log_id: 7, sequence: 1, segment_len: 16 << 10, zxid_first: Zxid(1), previous };
            let mut bytes = vec![0; 16 << 10];
            header.encode(&mut bytes[..BLOCK_LEN]);
            let mut disk = SimDisk::with_files([(segment_name(1), bytes)]);
            assert_eq!(LogIndex::read(&mut disk).is_ok(), is_good, "offset {offset}");
        }
    }
}
