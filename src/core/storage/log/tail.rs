//! Checks the end of the log: distinguishes a clean end from a torn write and from lost data.
//!
//! The result has two parts. [`LogTail`] describes the valid log, and [`LogRepairs`] lists the changes that the files
//! need before the next append.

use std::collections::BTreeMap;

use super::format::{FrameHeader, Position, SECTOR_LEN, SEGMENT_HEADER_LEN, SEGMENT_LEN_MAX, is_zero, segment_name};
use super::index::{LogIndex, SegmentInfo};
use super::marker::MARKER_NAME;
use super::scan::{FrameCheck, Tail, check_frame, check_tail, check_unopened};
use crate::ids::Zxid;
use crate::storage::blocking::{read_full, read_range};
use crate::storage::disk::Disk;
use crate::storage::error::StorageError;

/// Bytes read at a time to check that the rest of a segment is zero.
const ZERO_CHECK_LEN: usize = 1 << 20;

/// Describes the valid part of the log, and where to append the next records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogTail {
    /// The log id, or `None` if no log was started.
    pub log_id: Option<u64>,
    /// The position after the last record. For an empty log only `zxid` is meaningful: it is the zxid that recovery
    /// started from.
    pub end: Position,
    /// Whether appends can continue in the last segment. Otherwise they need a new one.
    pub is_appendable: bool,
    /// The consecutive segments in use, oldest first. Each entry holds a segment's sequence number, and the zxid that
    /// precedes the segment's first record.
    pub segments: Vec<(u64, Zxid)>,
    /// The bytes that compression has saved in those segments, by their sequence numbers.
    pub savings: BTreeMap<u64, u64>,
    /// Sequence number and length of a preallocated segment that is still all zero.
    pub prepared: Option<(u64, u64)>,
    /// The number of markers written so far. The next marker stores this number as its counter. A marker records how
    /// far the log is durable (see the `marker` module).
    pub marker_counter: u64,
}

/// Defects in the log files that need repair. A crash or a restored backup can explain each of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogRepairs {
    /// A torn write to discard.
    pub torn: Option<TornWrite>,
    /// The last zxid in the log files, if that zxid is lower than the recovered snapshot's zxid. This means that the
    /// log directory is an outdated copy. In this case [`LogTail::end`] holds the snapshot's zxid, and the log
    /// continues from there in a new segment.
    pub behind_snapshot: Option<Zxid>,
    /// Whether the files are a hot copy that lacks some of the records which the server wrote while it was copied. The
    /// log ends before the first of them, and continues in a new segment.
    pub is_partly_copied: bool,
    /// Files to remove, because they are obsolete or their first write was torn.
    pub obsolete: Vec<String>,
    /// Harmless anomalies for the server to log.
    pub notes: Vec<String>,
}

/// Incomplete data at the end of the log. The power failed while this data was being written, so it was never
/// acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TornWrite {
    /// File name.
    pub file: String,
    /// The byte offset in the file at which the torn write starts.
    pub offset: u64,
    /// The length in bytes, from `offset` to the end of the non-zero data.
    pub len: u64,
}

/// The state in which a replay found the newest segment.
#[derive(Debug)]
pub(super) enum LastSegment {
    /// The log has no segment, or the replay has not reached the end of the newest one.
    Unread,
    /// The segment has valid frames. The `Tail` describes the bytes after the last valid frame.
    Used(Tail),
    /// The segment with this sequence number has a header but no frame, because its first write was torn.
    TornFirstWrite(u64),
    /// The replay of a hot copy has ended at a frame that was written after its place had been copied.
    PartlyCopied,
    /// A power failure has lost unsynced frames of the segment before it ([`super::unsynced`]).
    AfterHole,
}

/// The place where a replay ran out of valid frames.
pub(super) struct ReplayEnd<'a> {
    pub(super) index: &'a LogIndex,
    /// The zxid that the replay started from.
    pub(super) from: Zxid,
    /// The position after the last valid frame.
    pub(super) at: Position,
    /// The bytes that compression has saved in the segment of `at`.
    pub(super) saving: u64,
    pub(super) last: LastSegment,
}

impl ReplayEnd<'_> {
    /// Checks that the log really ends where the replay stopped. It looks for evidence of later records in the
    /// remaining files and in the marker file, which records how far the log is durable.
    pub(super) fn check(&self, disk: &mut dyn Disk) -> Result<(LogTail, LogRepairs), StorageError> {
        let index = self.index;
        let is_behind = self.is_behind_snapshot();
        if let Some(short) = index.segments.last().filter(|last| last.is_short() && !is_behind) {
            return Err(short.wrong_length());
        }
        let mut segments: Vec<_> =
            index.segments.iter().map(|info| (info.header.sequence, info.header.previous.zxid)).collect();
        let mut repairs = LogRepairs {
            torn: None,
            behind_snapshot: is_behind.then_some(self.at.zxid),
            is_partly_copied: matches!(self.last, LastSegment::PartlyCopied),
            obsolete: index.obsolete.iter().map(|&sequence| segment_name(sequence)).collect(),
            notes: Vec::new(),
        };
        match self.last {
            LastSegment::Unread | LastSegment::Used(Tail::Clean) | LastSegment::PartlyCopied => {}
            LastSegment::Used(Tail::Torn { offset, len }) => {
                repairs.torn = Some(TornWrite { file: segment_name(self.at.sequence), offset, len });
            }
            LastSegment::TornFirstWrite(sequence) => {
                let file = segment_name(sequence);
                segments.retain(|&(other, _)| other != sequence);
                repairs.torn = Some(TornWrite { file: file.clone(), offset: 0, len: SEGMENT_HEADER_LEN as u64 });
                repairs.obsolete.push(file);
            }
            LastSegment::AfterHole => {
                let last = index.segments.last().expect("a segment follows the hole").header;
                let (offset, len) = (self.at.offset, last.previous.offset.saturating_sub(self.at.offset));
                segments.pop();
                repairs.torn = Some(TornWrite { file: segment_name(self.at.sequence), offset, len });
                repairs.obsolete.push(segment_name(last.sequence));
            }
        }
        let checked = self.check_unopened_segments(disk, &mut repairs);
        let prepared = match checked.and_then(|prepared| self.check_marker(&mut repairs).map(|()| prepared)) {
            // These errors show that later records existed. A hot copy need not have them.
            Err(StorageError::Damaged { .. } | StorageError::Missing { .. }) if index.is_hot_copy => {
                repairs.is_partly_copied = true;
                None
            }
            checked => checked?,
        };
        let tail = LogTail {
            log_id: index.log_id,
            end: match index.log_id {
                Some(log_id) if is_behind => Position::start(log_id, self.from),
                _ => self.at,
            },
            // An earlier release would take new frames in a segment of its own version for damage.
            is_appendable: matches!(self.last, LastSegment::Used(Tail::Clean))
                && index.segments.last().is_some_and(|last| !last.is_earlier),
            segments,
            savings: self.savings(),
            prepared,
            marker_counter: index.markers.newest.map_or(0, |marker| marker.counter + 1),
        };
        Ok((tail, repairs))
    }

    fn savings(&self) -> BTreeMap<u64, u64> {
        let later = self.index.segments.iter().skip(1).map(|segment| segment.header);
        let stated = later.map(|header| (header.previous.sequence, header.previous_saving));
        std::iter::once((self.at.sequence, self.saving)).chain(stated).filter(|&(_, bytes)| bytes > 0).collect()
    }

    /// Whether the log ends before the zxid of the snapshot that the replay started from. If so, the log has lost
    /// records, because a snapshot contains only transactions that were durable in the log.
    ///
    /// Losing the records up to that zxid is harmless, because the snapshot contains their changes. But later records
    /// may have been lost too, and only the marker file can show that.
    fn is_behind_snapshot(&self) -> bool {
        self.at.zxid < self.from && !self.index.segments.is_empty()
    }

    /// Checks the segment files that follow the last segment in use. Returns the sequence number and length of the
    /// preallocated segment, if there is one.
    fn check_unopened_segments(
        &self,
        disk: &mut dyn Disk,
        repairs: &mut LogRepairs,
    ) -> Result<Option<(u64, u64)>, StorageError> {
        let mut prepared = None;
        let first = match self.last {
            LastSegment::TornFirstWrite(sequence) => sequence + 1,
            LastSegment::Unread | LastSegment::Used(_) | LastSegment::PartlyCopied | LastSegment::AfterHole => {
                self.at.sequence + 1
            }
        };
        for (expected, &(sequence, len)) in (first..).zip(&self.index.unopened) {
            let name = segment_name(sequence);
            // Skip the next two checks if the log ends before the snapshot's zxid. Such a log is an outdated copy and
            // may have stray later segments. The checks would mistake those segments for proof that part of the log is
            // missing.
            let is_unexpected = !self.is_behind_snapshot();
            if is_unexpected && sequence != expected {
                let what = format!("the later segment {name} exists");
                return Err(StorageError::Missing { file: segment_name(expected), offset: 0, what });
            }
            if is_unexpected && sequence > self.at.sequence + 1 {
                // A segment is created only after the previous segment has a durable frame. Here the previous segment
                // has no valid frame, so a frame was lost.
                let what = format!("no valid frame, but the later segment {name} exists");
                return Err(StorageError::damaged(segment_name(expected - 1), 0, what));
            }
            if is_zero_from(disk, &name, 0, len.min(SEGMENT_LEN_MAX))? {
                prepared = Some((sequence, len));
                continue;
            }
            let bytes = read_range(disk, &name, 0, len.min(SEGMENT_LEN_MAX) as usize)?;
            // `check_unopened` needs the log id, which normally comes from a segment header. If no header is available,
            // take the id from the marker file, or else from the first frame. A wrong id cannot go unnoticed: the CRC
            // chain starts from the log id, so the CRC check would fail.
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
                Ok(Tail::Clean) => prepared = Some((sequence, len)),
                Ok(Tail::Torn { offset, len }) => {
                    // It is safe to overwrite `repairs.torn`, even if it already describes a torn write in the previous
                    // segment. An earlier run of the server has handled that older torn write.
                    repairs.torn = Some(TornWrite { file: name.clone(), offset, len });
                    repairs.obsolete.push(name);
                }
            }
        }
        Ok(prepared)
    }

    /// Checks that the log reaches the position that the marker file records as durable.
    fn check_marker(&self, repairs: &mut LogRepairs) -> Result<(), StorageError> {
        if let Some(damaged) = &self.index.markers.damaged {
            if repairs.torn.is_some() {
                // The log seems to end in a torn write, but the cause could also be corruption. Only the marker could
                // tell the two apart, and it is damaged. So recovery must fail.
                return Err(damaged.clone());
            }
            repairs
                .notes
                .push(format!("{damaged}; the log ends cleanly, so the marker is ignored and will be rewritten"));
        }
        let Some(marker) = self.index.markers.newest else { return Ok(()) };
        let through = marker.through;
        let foreign = |what: String| Err(StorageError::Foreign { file: MARKER_NAME.to_owned(), offset: 0, what });
        if let Some(log_id) = self.index.log_id
            && log_id != marker.log_id
        {
            if self.index.replaced_by() == Some(self.at.zxid) {
                // The marker file is left over from an older log. A leader's snapshot replaced that log, and the server
                // crashed before it could remove the marker file, and so before its next write.
                repairs.obsolete.push(MARKER_NAME.to_owned());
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

/// Classifies the data after the last valid frame of the last segment. `rest` is the beginning of that data, which the
/// caller has already read.
pub(super) fn classify_tail(
    disk: &mut dyn Disk,
    name: &str,
    info: &SegmentInfo,
    at: Position,
    rest: &[u8],
) -> Result<Tail, StorageError> {
    // Usually the rest of the segment is all zeros. Check for that case first, without loading the whole segment.
    if is_zero(rest) && is_zero_from(disk, name, at.offset + rest.len() as u64, info.len)? {
        return Ok(Tail::Clean);
    }
    let mut bytes = read_range(disk, name, 0, info.len as usize)?;
    if info.is_short() {
        // The file is shorter than its header says. Treat the missing part as unwritten zeros.
        bytes.truncate(bytes.len() / SECTOR_LEN * SECTOR_LEN);
        bytes.resize(info.header.segment_len as usize, 0);
        if let FrameCheck::Good(frame) = check_frame(&bytes, at.offset as usize, info.header.log_id, at) {
            // The frame is valid with the added zeros, so the file lacks only zeros at the frame's end (its padding).
            // Treat the frame as a torn write, even though its records are intact.
            return Ok(Tail::Torn { offset: info.len, len: frame.after.offset - at.offset });
        }
    }
    check_tail(&bytes, at.offset as usize, info.header.log_id, at)
        .map_err(|(offset, what)| StorageError::damaged(name, offset, what))
}

/// Whether a file holds only zeros from `offset` up to `end` or the end of the file, whichever comes first.
pub(in crate::storage) fn is_zero_from(
    disk: &mut dyn Disk,
    name: &str,
    offset: u64,
    end: u64,
) -> Result<bool, StorageError> {
    let file = disk.open(name)?;
    let mut bytes = vec![0; ZERO_CHECK_LEN.min(usize::try_from(end.saturating_sub(offset)).unwrap_or(usize::MAX))];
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
