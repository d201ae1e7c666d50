//! Prepares segments in advance: preallocates, syncs and zero-fills them, so that appends change no file metadata.
//!
//! A segment is usable once its blocks are allocated and its name is durable. Zero-filling only speeds up appends
//! (measured: 125 µs instead of 170 µs for 4 KiB), so they do not wait for it to finish. Zeros are written in slices
//! ahead of the log's end, never over a frame that is written or in flight.
//!
//! Zero-filling saves about 100 µs per frame of any size (`fio-profiles`). It writes every byte twice, which costs 500
//! µs per MiB. So with long frames it stops until the log is idle again ([`ZEROS_PAY_BELOW`]).
//!
//! New segments are shorter if disk space is low
//! ([`Options::with_short_segments`](super::Options::with_short_segments)). The log then grows in smaller steps, and a
//! snapshot frees space sooner.
//!
//! While clients write, zero-filling of the next segment is paced by the log ([`ZEROS_AHEAD`]). At full speed it
//! saturated the device for a third of a second, during which a sync took up to 24 ms.

use std::mem;

use super::{Background, LogCore};
use crate::storage::disk::{BLOCK_LEN, BlockBuf, Disk, DiskError, FileId, Operation};
use crate::storage::log::Batch;
use crate::storage::log::format::{FrameLayout, Position, SEGMENT_HEADER_LEN, segment_name};

/// Bytes of zeros per write. It is small because it delays a concurrent frame: with 1 MiB, pipelined writes were 15 %
/// slower.
pub(super) const ZERO_SLICE_LEN: u64 = 256 << 10;
/// The gap between the log's end and the start of zero-filling, so that new frames need not wait for it.
const ZERO_MARGIN: u64 = 4 << 20;

/// While clients write: bytes zero-filled in the next segment per byte used in the current one. The next segment is
/// then ready well before it is needed.
const ZEROS_AHEAD: u64 = 2;

/// For frames of at least this length, zero-filling costs more time than it saves.
pub(super) const ZEROS_PAY_BELOW: usize = 256 << 10;

/// The shortest segment with which a log begins on a full disk.
const FIRST_SEGMENT_LEN_MIN: u64 = 256 << 10;

/// The minimum segment length that fits the longest record of this batch.
fn segment_len_for(batch: &Batch) -> u64 {
    (SEGMENT_HEADER_LEN + FrameLayout::of(batch.record_len_max()).len) as u64
}

/// An open segment.
pub(super) struct Segment {
    pub(super) file: FileId,
    pub(super) sequence: u64,
    pub(super) len: u64,
    /// Zeros were written up to here; `len` when there is nothing left to write.
    zeroed: u64,
    /// The zeros were synced, or none are to be written.
    settled: bool,
    /// The segment header is durable.
    pub(super) opened: bool,
}

impl Segment {
    /// A segment from the previous run, which needs no zero-filling. `opened` means in use, not just preallocated.
    pub(super) fn found(file: FileId, sequence: u64, len: u64, opened: bool) -> Self {
        Self { file, sequence, len, zeroed: len, settled: true, opened }
    }

    /// Whether unused blocks may have been zero-filled.
    pub(super) fn may_have_zeros(&self) -> bool {
        self.zeroed > 0
    }
}

/// A segment that is full: nothing is appended to it any more.
#[derive(Clone, Copy)]
pub(super) struct Retired {
    pub(super) file: FileId,
    /// The whole segment is durable.
    pub(super) synced: bool,
}

/// The preparation state of the next segment.
pub(super) enum Next {
    /// Not created yet.
    Absent,
    /// Reserved; its sync is in flight.
    Syncing(Segment),
    /// Synced; the directory's sync is due.
    Synced(Segment),
    /// May be used.
    Ready(Segment),
}

impl LogCore {
    /// Whether the current and next segments exist and are zero-filled, so that only appends reach the disk. For
    /// benchmarks.
    pub fn is_prepared(&self) -> bool {
        let current = self.current.as_ref().is_some_and(|segment| segment.settled);
        current && matches!(&self.next, Next::Ready(next) if next.settled) && self.background.is_none()
    }

    /// Whether a zero-fill in flight may overlap the next frame of at most `frame_len` bytes.
    pub(super) fn zeros_in_the_way(&self, frame_len: usize) -> bool {
        match (&self.background, &self.current) {
            (Some(Background::Zero { sequence, start, .. }), Some(current)) if *sequence == current.sequence => {
                *start < self.end.offset + frame_len as u64
            }
            _ => false,
        }
    }

    /// Switches to the next segment if it is ready. Returns whether it did.
    pub(super) fn roll(&mut self) -> bool {
        let Next::Ready(next) = &self.next else { return false };
        if matches!(&self.background, Some(Background::Zero { sequence, .. }) if *sequence == next.sequence) {
            return false;
        }
        let Next::Ready(segment) = mem::replace(&mut self.next, Next::Absent) else { return false };
        assert!(self.end == self.durable, "segment rolled with a frame in flight");
        self.end = Position { sequence: segment.sequence, offset: SEGMENT_HEADER_LEN as u64, ..self.end };
        if let Some(full) = self.current.replace(segment) {
            self.retired.push(Retired { file: full.file, synced: self.options.force_sync });
        }
        true
    }

    /// Reserves the next segment if there is none. Returns whether an operation was started.
    pub(super) fn do_reserve(&mut self, disk: &mut dyn Disk) -> Result<bool, DiskError> {
        if self.refused.is_some() {
            // A new segment would take the space that the refused frame waits for.
            return Ok(false);
        }
        // The current segment's header must be durable first. Recovery treats a segment after an unused one as data
        // loss.
        let opened = self.current.as_ref().is_none_or(|current| current.opened);
        let may = self.retry_full && opened;
        if self.retry_full && !opened && matches!(self.next, Next::Absent) {
            // With `forceSync=no` the header has not been synced yet.
            let begun = self.current.as_ref().is_some_and(|current| current.sequence == self.durable.sequence);
            return if begun { self.sync_log(disk, self.durable.zxid) } else { Ok(false) };
        }
        match mem::replace(&mut self.next, Next::Absent) {
            Next::Absent if may => {}
            Next::Synced(segment) => {
                disk.sync_directory()?;
                self.next = Next::Ready(segment);
                self.full = false;
                return Ok(false);
            }
            other => {
                self.next = other;
                return Ok(false);
            }
        }
        let sequence = self.current.as_ref().map_or(self.end.sequence, |current| current.sequence) + 1;
        let (file, len) = match self.create_next(disk, sequence) {
            Ok(created) => created,
            Err(DiskError::Full { .. }) => {
                self.full = true;
                self.give_up_kept();
                self.retry_full = false;
                self.purge_kept();
                // Report after every attempt, so that a caller that retries with a tick gets an answer.
                self.tell_room = true;
                return Ok(false);
            }
            Err(error) => return Err(error),
        };
        self.next = Next::Syncing(Segment { file, sequence, len, zeroed: 0, settled: false, opened: false });
        self.submit_background(disk, file, Operation::Sync, Background::Reserve)?;
        Ok(true)
    }

    /// Creates the next segment file with a length that suits the free space. Returns the file and its length.
    fn create_next(&self, disk: &mut dyn Disk, sequence: u64) -> Result<(FileId, u64), DiskError> {
        let name = segment_name(sequence);
        let needed = self.queue.front().map_or(0, segment_len_for);
        let mut len = self.options.segment_len_within(disk.free_bytes()).max(needed);
        // The first segment may be shorter than the usual minimum. Without a segment no session could start, so no
        // client could even read.
        let first = if self.current.is_none() { FIRST_SEGMENT_LEN_MIN } else { u64::MAX };
        let least = self.options.segment_len_min().min(first);
        loop {
            match disk.create(&name, len) {
                Err(DiskError::Full { .. }) if self.options.short_segments.is_some() && len > least.max(needed) => {
                    let shorter = (len / 2).next_multiple_of(BLOCK_LEN as u64);
                    len = shorter.max(least).max(needed);
                }
                created => return Ok((created?, len)),
            }
        }
    }

    /// Whether a batch waits for a segment that does not fit on the disk. This only happens with an unusually long
    /// record. Space for all others was reserved before they were admitted.
    pub(super) fn waits_for_segment(&self) -> bool {
        let rest = self.current.as_ref().map_or(0, |segment| segment.len - self.end.offset);
        let fits = |batch: &Batch| FrameLayout::of(batch.record_len_max()).len as u64 <= rest;
        let is_stuck = self.full && self.append.is_none() && matches!(self.next, Next::Absent);
        is_stuck && self.queue.front().is_some_and(|front| !fits(front))
    }

    /// Whether the next segment is too short for the waiting batch. This only happens with an unusually long record.
    pub(super) fn is_next_too_short(&self) -> bool {
        let needed = self.queue.front().map_or(0, segment_len_for);
        matches!(&self.next, Next::Ready(next) if next.len < needed)
    }

    pub(super) fn complete_reserve(&mut self) {
        // The next step syncs the directory, because it has access to the disk.
        self.next = match mem::replace(&mut self.next, Next::Absent) {
            Next::Syncing(segment) => Next::Synced(segment),
            other => other,
        };
    }

    /// Writes a slice of zeros. Returns whether an operation was started.
    pub(super) fn do_zero(&mut self, disk: &mut dyn Disk) -> Result<bool, DiskError> {
        if self.copies_on_write {
            return Ok(false);
        }
        let end = self.end;
        let has_time = self.now.is_none_or(|now| self.is_idle(now));
        let segment = match (&mut self.current, &mut self.next) {
            (Some(current), _) if !current.settled => current,
            (_, Next::Ready(next)) if !next.settled && (has_time || next.zeroed <= ZEROS_AHEAD * end.offset) => next,
            _ => return Ok(false),
        };
        let used = if segment.sequence == end.sequence { end.offset + ZERO_MARGIN } else { 0 };
        let (file, sequence, start) = (segment.file, segment.sequence, segment.zeroed.max(used));
        if start >= segment.len {
            segment.zeroed = segment.len;
            let background = Background::ZeroSync { sequence };
            self.submit_background(disk, file, Operation::Sync, background)?;
            return Ok(true);
        }
        let len = ZERO_SLICE_LEN.min(segment.len - start);
        let mut block = self.zeros.take().unwrap_or_else(|| BlockBuf::zeroed(len as usize));
        block.resize(len as usize);
        let background = Background::Zero { sequence, start, end: start + len };
        let operation = Operation::Write { offset: start, block, durable: false };
        self.submit_background(disk, file, operation, background)?;
        Ok(true)
    }

    pub(super) fn complete_zero(&mut self, sequence: u64, end: u64, result: Result<(), DiskError>) {
        let segment = self.segment_mut(sequence);
        match (result, segment) {
            (Ok(()), Some(segment)) => segment.zeroed = end,
            (Ok(()), None) => {}
            // A copy-on-write file system may run out of space here. The preallocation stays valid.
            (Err(DiskError::Full { .. }), Some(segment)) => segment.settled = true,
            (Err(DiskError::Full { .. }), None) => {}
            (Err(error), _) => self.fail(error),
        }
    }

    pub(super) fn complete_zero_sync(&mut self, sequence: u64) {
        if let Some(segment) = self.segment_mut(sequence) {
            segment.settled = true;
        }
    }

    fn segment_mut(&mut self, sequence: u64) -> Option<&mut Segment> {
        let next = match &mut self.next {
            Next::Ready(next) => Some(next),
            _ => None,
        };
        self.current.iter_mut().chain(next).find(|segment| segment.sequence == sequence)
    }

    /// Closes full segments, syncing them first if necessary. Returns whether an operation was started.
    pub(super) fn do_retired(&mut self, disk: &mut dyn Disk) -> Result<bool, DiskError> {
        while let Some(&Retired { file, synced }) = self.retired.first() {
            if !synced {
                self.submit_background(disk, file, Operation::Sync, Background::RetiredSync)?;
                return Ok(true);
            }
            disk.close(file);
            self.retired.remove(0);
        }
        Ok(false)
    }

    pub(super) fn complete_retired(&mut self) {
        if let Some(segment) = self.retired.first_mut() {
            segment.synced = true;
        }
    }
}
