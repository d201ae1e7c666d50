//! Finds what is left of a damaged log. Each frame names its log, its place and the chain before and after it, so it can
//! be validated without its neighbors. Nothing here modifies a file.

use std::collections::BTreeSet;

use crate::ids::Zxid;
use crate::storage::blocking::read_full;
use crate::storage::disk::{BLOCK_LEN, Disk, DiskError};
use crate::storage::log::format::{
    FrameHeader, Position, SEGMENT_HEADER_LEN, SEGMENT_LEN_MAX, SegmentHeader, segment_name, segment_sequence,
};
use crate::storage::log::marker::{MARKER_LEN, MARKER_NAME, Marker, Markers};
use crate::storage::log::scan::{Frame, FrameCheck, Tail, check_frame, check_tail, check_unopened};
use crate::storage::snapshot::SnapshotReader;
use crate::storage::snapshot::format::{installed_zxid, snapshot_zxid};

/// The bytes that are read at a time, unless the disk fails to read them.
const PIECE_LEN: usize = 1 << 20;

/// A part of the log whose two ends are known: a frame, or a mere position.
#[derive(Clone, Copy)]
pub(super) struct Span {
    pub(super) before: Position,
    pub(super) after: Position,
    /// Whether the span is a frame whose records are valid.
    pub(super) has_records: bool,
}

impl Span {
    const fn point(at: Position) -> Self {
        Self { before: at, after: at, has_records: false }
    }
}

/// What is known about the writes after the last span.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Ending {
    /// There were none, as far as recovery could ever tell.
    Intact,
    /// The end of the log is gone, and the last span is the marker. The marker may have lagged.
    Marked,
    /// Later records may have existed, or may still be in bytes that cannot be decoded.
    Unknown,
}

/// The snapshots and the log of one server.
pub(super) struct Remains {
    /// What all their names end with.
    suffix: &'static str,
    /// The id that most of the files have.
    pub(super) log_id: Option<u64>,
    /// The zxids and names of the snapshots that may belong to that log, newest first.
    pub(super) snapshots: Vec<(Zxid, String)>,
    /// Whether a snapshot shares its id with a file of the log. `None` unless both kinds of files show their ids.
    pub(super) is_one_server: Option<bool>,
    segments: BTreeSet<u64>,
    markers: Markers,
}

impl Remains {
    /// Reads the headers of the files whose names end with `suffix`.
    pub(super) fn read(disk: &mut dyn Disk, suffix: &'static str) -> Result<Self, DiskError> {
        let (mut segments, mut snapshots) = (BTreeSet::new(), Vec::new());
        for file in disk.list()? {
            let Some(name) = file.name.strip_suffix(suffix) else { continue };
            segments.extend(segment_sequence(name));
            if let Some(zxid) = snapshot_zxid(name).or_else(|| installed_zxid(name)) {
                snapshots.push((zxid, SnapshotReader::log_of(disk, &file.name, zxid).ok().flatten(), file.name));
            }
        }
        snapshots.sort_unstable_by(|one, other| other.cmp(one));
        let marker = read_tolerantly(disk, &format!("{MARKER_NAME}{suffix}"), MARKER_LEN as u64)?;
        let markers = if marker.is_empty() { Markers { newest: None, damaged: None } } else { Marker::read(&marker) };
        let mut of_log = Vec::new();
        for &sequence in &segments {
            let start = read_tolerantly(disk, &format!("{}{suffix}", segment_name(sequence)), 2 * BLOCK_LEN as u64)?;
            let of_frame = || Some(FrameHeader::decode(start.get(SEGMENT_HEADER_LEN..)?)?.log_id);
            of_log.extend(SegmentHeader::decode(&start).ok().map(|header| header.log_id).or_else(of_frame));
        }
        of_log.extend(markers.newest.map(|marker| marker.log_id));
        let of_snapshots: Vec<u64> = snapshots.iter().filter_map(|(_, log_id, _)| *log_id).collect();
        let is_one_server = (!of_log.is_empty() && !of_snapshots.is_empty())
            .then(|| of_snapshots.iter().any(|log_id| of_log.contains(log_id)));
        let ids = || of_snapshots.iter().chain(&of_log).copied();
        let log_id = ids().max_by_key(|log_id| ids().filter(|other| other == log_id).count());
        snapshots.retain(|(_, own, _)| own.is_none() || *own == log_id);
        let snapshots = snapshots.into_iter().map(|(zxid, _, name)| (zxid, name)).collect();
        Ok(Self { suffix, log_id, snapshots, is_one_server, segments, markers })
    }

    pub(super) fn has_segments(&self) -> bool {
        self.log_id.is_some() && !self.segments.is_empty()
    }

    /// The bytes of a segment. There are none if it is missing.
    pub(super) fn segment(&self, disk: &mut dyn Disk, sequence: u64) -> Result<Vec<u8>, DiskError> {
        read_tolerantly(disk, &format!("{}{}", segment_name(sequence), self.suffix), SEGMENT_LEN_MAX)
    }

    /// The spans in the order of the log. They reach back to `after` if the log does, and may begin earlier.
    pub(super) fn spans_after(&self, disk: &mut dyn Disk, after: Zxid) -> Result<Vec<Span>, DiskError> {
        let Some(log_id) = self.log_id else { return Ok(Vec::new()) };
        let marked = self.marked();
        let sequences: BTreeSet<u64> = self.segments.iter().copied().chain(marked.map(|at| at.sequence)).collect();
        let mut newest_first: Vec<Span> = Vec::new();
        for sequence in sequences.into_iter().rev() {
            let mut spans = spans_of(&self.segment(disk, sequence)?, log_id, sequence);
            spans.extend(marked.filter(|at| at.sequence == sequence).map(Span::point));
            spans.sort_by_key(|span| (span.before.offset, span.after.offset));
            for span in spans.into_iter().rev() {
                // A truncation leaves frames behind that the next segment does not continue.
                if newest_first.last().is_none_or(|next| span.after.zxid <= next.before.zxid) {
                    newest_first.push(span);
                }
            }
            if newest_first.last().is_some_and(|oldest| oldest.before.zxid <= after) {
                break;
            }
        }
        newest_first.reverse();
        Ok(newest_first)
    }

    fn marked(&self) -> Option<Position> {
        self.markers.newest.filter(|marker| Some(marker.log_id) == self.log_id).map(|marker| marker.through)
    }

    /// The last zxid of which the files have evidence, and whether the history ended there.
    pub(super) fn end(&self, disk: &mut dyn Disk) -> Result<(Zxid, Ending), DiskError> {
        let snapshot = self.snapshots.first().map_or(Zxid::ZERO, |(zxid, _)| *zxid);
        let last = self.spans_after(disk, Zxid::MAX)?.pop().map(|span| span.after);
        match last.zip(self.log_id) {
            Some((last, log_id)) if last.zxid >= snapshot => Ok((last.zxid, self.ending_at(disk, log_id, last)?)),
            _ => Ok((snapshot, Ending::Unknown)),
        }
    }

    /// Applies recovery's rules for the end of a log to all that follows `last`.
    fn ending_at(&self, disk: &mut dyn Disk, log_id: u64, last: Position) -> Result<Ending, DiskError> {
        let mut tails = Vec::new();
        for &sequence in self.segments.range(last.sequence + 1..) {
            // A segment is created only when the one before it has a durable frame.
            let is_next = sequence == last.sequence + 1 && last.offset > SEGMENT_HEADER_LEN as u64;
            tails.push(check_unopened(&self.segment(disk, sequence)?, sequence, log_id, last).ok().filter(|_| is_next));
        }
        let bytes = self.segment(disk, last.sequence)?;
        let is_short = SegmentHeader::decode(&bytes).is_ok_and(|header| (bytes.len() as u64) < header.segment_len);
        let is_gone =
            is_short || (bytes.len() as u64) < last.offset || spans_of(&bytes, log_id, last.sequence).is_empty();
        if !is_gone {
            tails.push(check_tail(&bytes, last.offset as usize, log_id, last).ok());
        }
        // Only the marker can tell a torn write from damage.
        let is_explained = |tail: &Option<Tail>| match tail {
            Some(Tail::Clean) => true,
            Some(Tail::Torn { .. }) => self.markers.damaged.is_none(),
            None => false,
        };
        Ok(match (tails.iter().all(is_explained), is_gone) {
            (true, false) => Ending::Intact,
            (true, true) if self.marked() == Some(last) => Ending::Marked,
            _ => Ending::Unknown,
        })
    }
}

/// The spans of one segment, in order.
fn spans_of(bytes: &[u8], log_id: u64, sequence: u64) -> Vec<Span> {
    let own = SegmentHeader::decode(bytes).ok().filter(|header| (header.log_id, header.sequence) == (log_id, sequence));
    let start = own.map(|header| Position { sequence, offset: SEGMENT_HEADER_LEN as u64, ..header.previous });
    let mut spans: Vec<Span> = start.into_iter().map(Span::point).collect();
    let mut at = SEGMENT_HEADER_LEN;
    while at < bytes.len() {
        let place = (log_id, sequence, at / BLOCK_LEN);
        let header =
            FrameHeader::decode(&bytes[at..]).filter(|it| (it.log_id, it.sequence, it.block as usize) == place);
        let Some(header) = header.filter(|header| header.zxid_before <= header.zxid_last) else {
            at += BLOCK_LEN;
            continue;
        };
        let before = Position { sequence, offset: at as u64, chain: header.chain_before, zxid: header.zxid_before };
        let end = (at + header.len()) as u64;
        let after = Position { sequence, offset: end, chain: header.chain_after, zxid: header.zxid_last };
        let span = match check_frame(bytes, at, log_id, before) {
            FrameCheck::Good(_) => Span { before, after, has_records: true },
            FrameCheck::Bad { .. } => Span { before, after, has_records: false },
            // The frame may never have been acknowledged. If it was, a later span or the marker shows that.
            FrameCheck::Blank | FrameCheck::Torn { .. } => Span::point(before),
        };
        at += if span.has_records { header.len() } else { BLOCK_LEN };
        spans.push(span);
    }
    spans
}

/// Reads the records of spans, and keeps the last segment in memory.
#[derive(Default)]
pub(super) struct SpanReader {
    sequence: Option<u64>,
    bytes: Vec<u8>,
}

impl SpanReader {
    /// The frame of a span, or `None` if its records cannot be read.
    pub(super) fn frame(
        &mut self,
        disk: &mut dyn Disk,
        remains: &Remains,
        span: Span,
    ) -> Result<Option<Frame<'_>>, DiskError> {
        let Some(log_id) = remains.log_id.filter(|_| span.has_records) else { return Ok(None) };
        if self.sequence != Some(span.before.sequence) {
            (self.bytes, self.sequence) = (remains.segment(disk, span.before.sequence)?, Some(span.before.sequence));
        }
        match check_frame(&self.bytes, span.before.offset as usize, log_id, span.before) {
            FrameCheck::Good(frame) => Ok(Some(frame)),
            _ => Ok(None),
        }
    }
}

/// Reads up to `len_max` bytes of a file, or none if it is missing. A block that the disk cannot read is all ones, which
/// no check accepts.
fn read_tolerantly(disk: &mut dyn Disk, name: &str, len_max: u64) -> Result<Vec<u8>, DiskError> {
    let file = match disk.open(name) {
        Err(DiskError::NotFound { .. }) => return Ok(Vec::new()),
        file => file?,
    };
    let bytes = disk.len(file).map(|len| {
        let mut bytes = vec![0; len.min(len_max) as usize];
        for (start, piece) in (0..).step_by(PIECE_LEN).zip(bytes.chunks_mut(PIECE_LEN)) {
            if read_full(disk, file, start, piece).is_ok() {
                continue;
            }
            for (offset, block) in (start..).step_by(BLOCK_LEN).zip(piece.chunks_mut(BLOCK_LEN)) {
                if read_full(disk, file, offset, block).is_err() {
                    block.fill(0xff);
                }
            }
        }
        bytes
    });
    disk.close(file);
    bytes
}
