//! Decodes log and snapshot files for `zoo-server log dump|verify` and `snapshot dump|verify`. It passes each decoded
//! item to the caller and prints nothing itself.
//!
//! Unlike recovery, a dump reports corruption as an item and continues, so that an operator sees how much data remains.
//! It never modifies files.

use super::blocking::read_range;
use super::disk::{BLOCK_LEN, Disk};
use super::error::StorageError;
use super::image::{ImageRecord, ImageRecords};
use super::log::format::{
    FrameHeader, Position, SEGMENT_HEADER_LEN, SEGMENT_LEN_MAX, SegmentHeader, is_zero, segment_name, segment_sequence,
};
use super::log::marker::{MARKER_LEN, MARKER_NAME, Marker, Markers};
use super::log::scan::{FrameCheck, Record, Tail, check_frame, check_tail};
use super::snapshot::format::{field, snapshot_zxid};
use super::snapshot::{SnapshotInfo, SnapshotReader};
use crate::ids::Zxid;

/// An item of a segment. Items are reported in file order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogItem<'a> {
    /// The segment's header.
    Header(SegmentHeader),
    /// The start of a valid frame. A frame holds the records of one group commit.
    Frame {
        /// The frame's byte offset in the segment.
        offset: u64,
        /// The frame header.
        header: FrameHeader,
        /// The length of its records, after decompression.
        records_len: usize,
    },
    /// A valid record of the frame.
    Record(Record<'a>),
    /// Preallocated zeros up to the end of the file.
    Unused {
        /// The offset at which the zeros start.
        offset: u64,
    },
    /// Bytes that look like a write torn by a power failure. Recovery discards them if they are in the last segment.
    Torn {
        /// The byte offset at which the torn write starts.
        offset: u64,
        /// The number of bytes from `offset` through the last nonzero byte.
        len: u64,
    },
    /// Corrupted data.
    Damaged {
        /// The byte offset of the corrupted data.
        offset: u64,
        /// A description of the problem.
        what: String,
    },
}

/// Sequence numbers of the segments in the directory, ascending.
///
/// # Errors
/// If a disk operation fails.
pub fn segments(disk: &mut dyn Disk) -> Result<Vec<u64>, StorageError> {
    let mut sequences: Vec<u64> = disk.list()?.iter().filter_map(|entry| segment_sequence(&entry.name)).collect();
    sequences.sort_unstable();
    Ok(sequences)
}

/// Zxids of the snapshots in the directory, ascending.
///
/// # Errors
/// If a disk operation fails.
pub fn snapshots(disk: &mut dyn Disk) -> Result<Vec<Zxid>, StorageError> {
    let mut zxids: Vec<Zxid> = disk.list()?.iter().filter_map(|entry| snapshot_zxid(&entry.name)).collect();
    zxids.sort_unstable();
    Ok(zxids)
}

/// The contents of the marker file, or `None` if it does not exist.
///
/// # Errors
/// If a disk operation fails.
pub fn marker(disk: &mut dyn Disk) -> Result<Option<Markers>, StorageError> {
    if !disk.list()?.iter().any(|entry| entry.name == MARKER_NAME) {
        return Ok(None);
    }
    Ok(Some(Marker::read(&read_range(disk, MARKER_NAME, 0, MARKER_LEN)?)))
}

/// Passes each item of a segment to `show`, and returns whether the segment is valid. A segment that appears to end in
/// a torn write still counts as valid.
///
/// # Errors
/// If a disk operation fails.
pub fn log_segment(
    disk: &mut dyn Disk,
    sequence: u64,
    show: &mut dyn FnMut(LogItem<'_>),
) -> Result<bool, StorageError> {
    let bytes = read_range(disk, &segment_name(sequence), 0, SEGMENT_LEN_MAX as usize)?;
    Ok(scan_segment(&bytes, sequence, show))
}

/// Like [`log_segment`], for a file in memory. Never panics on any input.
pub fn scan_segment(bytes: &[u8], sequence: u64, show: &mut dyn FnMut(LogItem<'_>)) -> bool {
    if is_zero(bytes) {
        show(LogItem::Unused { offset: 0 });
        return true;
    }
    let (log_id, mut at, mut sound) = match SegmentHeader::decode(bytes) {
        Ok(header) => {
            show(LogItem::Header(header));
            let mut sound = true;
            if header.sequence != sequence || header.segment_len != bytes.len() as u64 {
                let what = format!(
                    "header does not match the file: it describes segment {:x} of {} bytes",
                    header.sequence, header.segment_len
                );
                show(LogItem::Damaged { offset: 0, what });
                sound = false;
            }
            (header.log_id, Position { sequence, offset: SEGMENT_HEADER_LEN as u64, ..header.previous }, sound)
        }
        Err((offset, what)) => {
            show(LogItem::Damaged { offset, what: what.to_owned() });
            let Some(at) = next_frame(bytes, 0, sequence, None) else { return false };
            (at.0, at.1, false)
        }
    };
    while at.offset < bytes.len() as u64 {
        let offset = at.offset as usize;
        if let FrameCheck::Good(frame) = check_frame(bytes, offset, log_id, at) {
            show(LogItem::Frame { offset: at.offset, header: frame.header, records_len: frame.records_len() });
            frame.records().for_each(|record| show(LogItem::Record(record)));
            at = frame.after;
            continue;
        }
        match check_tail(bytes, offset, log_id, at) {
            Ok(Tail::Clean) => {
                show(LogItem::Unused { offset: at.offset });
                return sound;
            }
            Ok(Tail::Torn { len, .. }) => {
                show(LogItem::Torn { offset: at.offset, len });
                return sound;
            }
            Err((offset, what)) => show(LogItem::Damaged { offset, what }),
        }
        sound = false;
        let Some((_, behind)) = next_frame(bytes, offset, sequence, Some(log_id)) else { break };
        at = behind;
    }
    sound
}

/// Finds the first frame header after `offset` that belongs to this segment. Returns the header's log id and its
/// position in the log.
fn next_frame(bytes: &[u8], offset: usize, sequence: u64, log_id: Option<u64>) -> Option<(u64, Position)> {
    bytes.as_chunks::<BLOCK_LEN>().0.iter().enumerate().skip(offset / BLOCK_LEN + 1).find_map(|(index, block)| {
        let header = FrameHeader::decode(block)?;
        let fits = header.sequence == sequence
            && header.block as usize == index
            && log_id.is_none_or(|log_id| log_id == header.log_id);
        let offset = (index * BLOCK_LEN) as u64;
        let at = Position { sequence, offset, chain: header.chain_before, zxid: header.zxid_before };
        fits.then_some((header.log_id, at))
    })
}

/// An item of a snapshot. Items are reported in file order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotItem<'a> {
    /// The snapshot's header.
    Header {
        /// The header's contents.
        info: SnapshotInfo,
        /// The id of the log that the snapshot belongs to.
        log_id: u64,
    },
    /// A valid frame begins.
    Frame {
        /// The frame's byte offset in the snapshot file.
        offset: u64,
        /// The number of records in the frame.
        records: u32,
    },
    /// A record of the frame that the last `Frame` item announced.
    Record(ImageRecord<'a>),
    /// The footer and everything before it are valid, so the snapshot is complete.
    Whole {
        /// Length of the file.
        len: u64,
    },
    /// Corrupted data. The rest of the file cannot be trusted.
    Damaged {
        /// Byte offset.
        offset: u64,
        /// A description of the problem.
        what: String,
    },
}

/// Passes each item of a snapshot to `show`. Returns whether the snapshot is complete and valid.
///
/// # Errors
/// If a disk operation fails.
pub fn snapshot(disk: &mut dyn Disk, zxid: Zxid, show: &mut dyn FnMut(SnapshotItem<'_>)) -> Result<bool, StorageError> {
    let mut reader = match SnapshotReader::open(disk, zxid) {
        Ok(reader) => reader,
        Err(error) => return damaged(error, show),
    };
    show(SnapshotItem::Header { info: reader.info(), log_id: reader.log_id().unwrap_or(0) });
    let mut buffer = Vec::new();
    let result = loop {
        let frame = match reader.next_frame(disk) {
            Ok(Some(frame)) => frame,
            Ok(None) => {
                show(SnapshotItem::Whole { len: reader.offset() });
                break Ok(true);
            }
            Err(error) => break damaged(error, show),
        };
        show(SnapshotItem::Frame { offset: frame.offset, records: frame.records() });
        let shown = frame.payload(&mut buffer).and_then(|payload| {
            ImageRecords::new(payload).try_for_each(|record| record.map(|record| show(SnapshotItem::Record(record))))
        });
        if let Err((at, what)) = shown {
            show(SnapshotItem::Damaged { offset: frame.offset_of(at), what: what.to_owned() });
            break Ok(false);
        }
    };
    reader.close(disk);
    result
}

/// If `error` is a corruption, passes it to `show` and returns `Ok(false)`. Any other error, such as a disk failure, is
/// returned.
fn damaged(error: StorageError, show: &mut dyn FnMut(SnapshotItem<'_>)) -> Result<bool, StorageError> {
    match error {
        StorageError::Damaged { offset, what, .. } => {
            show(SnapshotItem::Damaged { offset, what });
            Ok(false)
        }
        other => Err(other),
    }
}

/// Fuzzing entry point: runs every segment and snapshot reader on `bytes`, to check that none panics or hangs. The
/// return value depends on every reader's output, so that the compiler cannot optimize a reader away.
pub fn fuzz(bytes: &[u8]) -> u64 {
    use super::sim_disk::SimDisk;
    let mut seen = 0_u64;
    let sequence = SegmentHeader::decode(bytes).map_or(1, |header| header.sequence);
    scan_segment(bytes, sequence, &mut |item| {
        seen += match item {
            LogItem::Record(record) => record.payload.len() as u64 + 1,
            LogItem::Damaged { offset, .. } | LogItem::Torn { offset, .. } => offset,
            _ => 1,
        };
    });
    let zxid = match bytes.get(field::ZXID..field::ZXID + 8) {
        Some(zxid) => Zxid(zxid.iter().fold(0, |number, &byte| number << 8 | i64::from(byte))),
        None => Zxid::ZERO,
    };
    let zxid = Zxid(zxid.0 & i64::MAX);
    let snapshot_name = super::snapshot::snapshot_name(zxid);
    let mut disk = SimDisk::with_files([(snapshot_name, bytes.to_vec())]);
    let whole = snapshot(&mut disk, zxid, &mut |item| {
        seen += match item {
            SnapshotItem::Record(_) => 3,
            SnapshotItem::Damaged { offset, .. } => offset,
            _ => 1,
        };
    });
    seen += u64::from(whole.is_ok_and(|whole| whole));
    seen += ImageRecords::new(bytes).filter(Result::is_ok).count() as u64;
    let mut disk = SimDisk::with_files([(segment_name(sequence), bytes.to_vec())]);
    if let Ok(index) = super::log::LogIndex::read(&mut disk)
        && let Ok(mut replay) = index.replay(Zxid::ZERO)
    {
        while let Ok(Some(segment)) = replay.next_piece(&mut disk) {
            seen += segment.records_len() as u64;
        }
        if replay.remaining() == 0 {
            seen += replay.finish(&mut disk).map_or(0, |(tail, _)| tail.end.offset);
        }
    }
    seen
}
