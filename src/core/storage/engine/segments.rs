//! Prepares segments in advance, so that an append does not change file metadata. Also syncs full segments.
//!
//! A segment is usable once its blocks are allocated and its name is durable. Appends do not wait until the segment is
//! filled with zeros ([`super::zeroing`]).
//!
//! New segments are shorter if disk space is low
//! ([`Options::reserve`](super::Options::reserve)). The log then grows in smaller steps, and a
//! snapshot frees space sooner.

use std::collections::BTreeMap;
use std::mem;

use super::LogCore;
use super::background::Background;
use super::guard::FileKind;
use super::room::Folder;
use super::volume::Plan;
use crate::ids::Zxid;
use crate::storage::disk::{BLOCK_LEN, Disk, DiskError, FileId, NameOperation, Operation};
use crate::storage::log::Batch;
use crate::storage::log::format::{FrameLayout, Position, SEGMENT_HEADER_LEN, segment_name};

/// The minimum length of a log's first segment on a nearly full disk.
const FIRST_SEGMENT_LEN_MIN: u64 = 256 << 10;

/// The minimum length of a segment that can hold the longest record of this batch.
fn segment_len_for(batch: &Batch) -> u64 {
    (SEGMENT_HEADER_LEN + FrameLayout::of(batch.record_len_max()).len) as u64
}

/// The segment files of the log. The guard owns their handles ([`super::guard`]).
pub(super) struct Segments {
    /// The segment that takes the appends.
    pub(super) current: Option<OpenSegment>,
    pub(super) next: Next,
    /// Full segments that still need a sync, because they were written without `force_sync`.
    retired: Vec<FileId>,
    /// The segments in use, oldest first. Each entry holds the segment's sequence number and the zxid before its first
    /// record.
    pub(super) in_use: Vec<(u64, Zxid)>,
    /// The length of each segment in use, by its sequence number.
    lens: BTreeMap<u64, u64>,
    /// The bytes that compression has saved in each of them.
    savings: BTreeMap<u64, u64>,
}

impl Segments {
    pub(super) fn new(
        current: Option<OpenSegment>,
        next: Next,
        in_use: Vec<(u64, Zxid)>,
        lens: BTreeMap<u64, u64>,
        savings: BTreeMap<u64, u64>,
    ) -> Self {
        Self { current, next, retired: Vec::new(), in_use, lens, savings }
    }

    pub(super) fn record_saving(&mut self, sequence: u64, bytes: u64) {
        *self.savings.entry(sequence).or_default() += bytes;
    }

    pub(super) fn saving(&self, sequence: u64) -> u64 {
        self.savings.get(&sequence).copied().unwrap_or(0)
    }

    /// Adds the current segment to those in use. `base` is the zxid before its first record.
    pub(super) fn use_current(&mut self, base: Zxid) {
        let current = self.current.as_ref().expect("a segment is open");
        self.in_use.push((current.sequence, base));
        self.lens.insert(current.sequence, current.len);
    }

    /// Takes the oldest segment out of use. Returns its sequence number and its length.
    pub(super) fn remove_oldest(&mut self) -> (u64, u64) {
        let (sequence, _) = self.in_use.remove(0);
        self.savings.remove(&sequence);
        (sequence, self.lens.remove(&sequence).unwrap_or(0))
    }

    /// The total length of these entries of `in_use`. A file that another program has purged counts as empty.
    pub(super) fn len_of(&self, segments: &[(u64, Zxid)]) -> u64 {
        segments.iter().filter_map(|(sequence, _)| self.lens.get(sequence)).sum()
    }

    /// Returns the segment with this sequence number. Only the current segment and, if it is ready, the next one are
    /// searched.
    pub(super) fn find_mut(&mut self, sequence: u64) -> Option<&mut OpenSegment> {
        let next = match &mut self.next {
            Next::Ready(next) => Some(next),
            _ => None,
        };
        self.current.iter_mut().chain(next).find(|segment| segment.sequence == sequence)
    }

    pub(super) fn has_next(&self) -> bool {
        !matches!(self.next, Next::Absent)
    }

    /// Call this when the guard has closed all files.
    pub(super) fn forget_files(&mut self) {
        (self.current, self.next) = (None, Next::Absent);
        self.retired.clear();
    }

    /// Call this when the guard closes a file.
    pub(super) fn forget_retired(&mut self, file: FileId) {
        self.retired.retain(|&retired| retired != file);
    }
}

/// A segment whose file is open for writing.
pub(super) struct OpenSegment {
    pub(super) file: FileId,
    pub(super) sequence: u64,
    pub(super) len: u64,
    /// Zeros were written up to this offset. Equals `len` when no more zeros are needed.
    pub(super) zeroed: u64,
    /// Whether zero-filling is finished. It is finished if the zeros were synced, or if this segment is not to be
    /// zero-filled.
    pub(super) settled: bool,
    /// Whether the segment header is durable.
    pub(super) opened: bool,
}

impl OpenSegment {
    /// Wraps a segment that already existed at startup. Such a segment needs no zero-filling. `opened` is true if the
    /// segment already has a durable header, and false if it is only preallocated.
    pub(super) fn found(file: FileId, sequence: u64, len: u64, opened: bool) -> Self {
        Self { file, sequence, len, zeroed: len, settled: true, opened }
    }

    /// Whether this segment's unused blocks may have been filled with zeros.
    pub(super) fn may_have_zeros(&self) -> bool {
        self.zeroed > 0
    }
}

/// The preparation state of the next segment.
pub(super) enum Next {
    /// Not created yet.
    Absent,
    /// The file's blocks are allocated, and its sync is in flight.
    Syncing(OpenSegment),
    /// The file is synced, but the directory is not synced yet.
    Synced(OpenSegment),
    /// The segment is ready for use.
    Ready(OpenSegment),
}

impl Next {
    pub(super) fn ready(&self) -> Option<&OpenSegment> {
        match self {
            Self::Ready(segment) => Some(segment),
            Self::Absent | Self::Syncing(_) | Self::Synced(_) => None,
        }
    }

    /// The next segment, even if it is not synced yet.
    pub(super) const fn segment(&self) -> Option<&OpenSegment> {
        match self {
            Self::Syncing(segment) | Self::Synced(segment) | Self::Ready(segment) => Some(segment),
            Self::Absent => None,
        }
    }

    /// Removes and returns the next segment, even if it is not synced yet.
    pub(super) fn take(&mut self) -> Option<OpenSegment> {
        match mem::replace(self, Self::Absent) {
            Self::Syncing(segment) | Self::Synced(segment) | Self::Ready(segment) => Some(segment),
            Self::Absent => None,
        }
    }
}

impl LogCore {
    /// Whether the current and next segments exist and are zero-filled. Benchmarks use this to check that no background
    /// writes compete with their appends.
    pub fn is_prepared(&self) -> bool {
        let current = self.segments.current.as_ref().is_some_and(|segment| segment.settled);
        current && matches!(&self.segments.next, Next::Ready(next) if next.settled) && self.background.is_free()
    }

    /// The unused bytes of the current segment.
    pub(super) fn rest_of_segment(&self) -> u64 {
        self.segments.current.as_ref().map_or(0, |segment| segment.len - self.frames.end.offset)
    }

    /// Switches to the next segment if it is ready. Returns whether it did.
    pub(super) fn roll(&mut self) -> bool {
        let Next::Ready(next) = &self.segments.next else { return false };
        if matches!(self.background.in_flight(), Some(Background::Zero { sequence, .. }) if *sequence == next.sequence)
        {
            return false;
        }
        let Next::Ready(segment) = mem::replace(&mut self.segments.next, Next::Absent) else { return false };
        assert!(self.frames.end == self.frames.durable, "segment rolled with a frame in flight");
        self.frames.end = Position { sequence: segment.sequence, offset: SEGMENT_HEADER_LEN as u64, ..self.frames.end };
        if let Some(full) = self.segments.current.replace(segment)
            && !self.options.force_sync
        {
            self.segments.retired.push(full.file);
        }
        true
    }

    /// Reserves disk space for the next segment, unless that segment exists already. Returns whether a disk operation
    /// was started.
    pub(super) fn do_reserve(&mut self, disk: &mut dyn Disk) -> Result<bool, DiskError> {
        if self.frames.is_refused() {
            // A frame write has failed on a full disk. A new segment would use up the space that this write is waiting
            // for.
            return Ok(false);
        }
        // Create the next segment only after the current segment's header is durable. Otherwise, after a power failure,
        // the next segment could exist while the current one has no header. Recovery reports that state as data loss.
        let opened = self.segments.current.as_ref().is_none_or(|current| current.opened);
        let can_retry = self.space.may_retry() && opened;
        if self.space.may_retry() && !opened && matches!(self.segments.next, Next::Absent) {
            // With `forceSync=no`, writing the first frame does not sync the segment header, so sync it here.
            let begun =
                self.segments.current.as_ref().is_some_and(|current| current.sequence == self.frames.durable.sequence);
            return if begun { self.sync_log(disk, self.frames.durable.zxid) } else { Ok(false) };
        }
        match mem::replace(&mut self.segments.next, Next::Absent) {
            Next::Absent if can_retry => {}
            synced @ Next::Synced(_) => {
                self.segments.next = synced;
                self.submit_names(disk, NameOperation::Sync, Background::ReserveName)?;
                return Ok(true);
            }
            other => {
                self.segments.next = other;
                return Ok(false);
            }
        }
        let sequence = self.segments.current.as_ref().map_or(self.frames.end.sequence, |current| current.sequence) + 1;
        let (file, len) = match self.create_next(disk, sequence) {
            Ok(created) => created,
            Err(DiskError::Full { .. }) => {
                self.space.record_failed_allocation();
                return Ok(false);
            }
            // The directory has just been deleted.
            Err(DiskError::NotFound { .. }) => {
                self.guard.request_check();
                return Ok(false);
            }
            Err(error) => return Err(error),
        };
        self.guard.add(disk, FileKind::Segment(sequence), file, len);
        // Zeros only make syncs faster.
        let settled = !self.options.force_sync;
        self.segments.next = Next::Syncing(OpenSegment { file, sequence, len, zeroed: 0, settled, opened: false });
        self.submit_background(disk, file, Operation::Sync, Background::Reserve)?;
        Ok(true)
    }

    /// Creates the next segment file with the length that the plan allows. Returns the file and its length.
    fn create_next(&mut self, disk: &mut dyn Disk, sequence: u64) -> Result<(FileId, u64), DiskError> {
        let (name, shortest) = (segment_name(sequence), self.options.segment_len_min());
        let needed = self.frames.queue.front().map_or(0, segment_len_for);
        // If space is low, the first segment may be shorter than the usual minimum. A short segment is better than
        // none: even a client that only reads needs a log write to start its session.
        let first = if self.segments.current.is_none() { FIRST_SEGMENT_LEN_MIN } else { u64::MAX };
        let (least, mut longest) = (shortest.min(first).max(needed), u64::MAX);
        loop {
            self.gauge.request();
            self.plan_room(disk)?;
            let Plan { segment_len: Some(planned), unproven, .. } = self.gauge.plan else { break };
            // Sessions need space after a long record, also if it fills the disk.
            let len = if needed > planned { needed + shortest } else { planned }.min(longest).max(least);
            // In memory, the trial would hold up the writes for seconds, and could exceed the limit of the control group.
            if unproven == 0 || disk.is_in_memory() || Folder::Log.takes(disk, len + unproven)? {
                match disk.create(&name, len) {
                    Err(DiskError::Full { .. }) => {}
                    created => return Ok((created?, len)),
                }
            }
            self.note_no_space(disk, Folder::Log, len + unproven)?;
            if len == least {
                break;
            }
            longest = (len / 2).next_multiple_of(BLOCK_LEN as u64);
        }
        self.plan_room(disk)?;
        Err(DiskError::Full { file: name })
    }

    /// Whether the next batch fits into no segment that exists. Normally that cannot happen, because disk space is
    /// reserved before a record is admitted. Only an unusually long record can need more space than was reserved.
    pub(super) fn lacks_segment(&self) -> bool {
        let fits = |batch: &Batch| FrameLayout::of(batch.record_len_max()).len as u64 <= self.rest_of_segment();
        !self.segments.has_next() && self.frames.queue.front().is_some_and(|front| !fits(front))
    }

    /// Whether a full disk prevents the log from creating the segment that the next batch needs.
    pub(super) fn waits_for_segment(&self) -> bool {
        self.space.is_full() && !self.is_appending() && self.lacks_segment()
    }

    /// Whether the next segment is too short for the waiting batch. This only happens with an unusually long record.
    pub(super) fn is_next_too_short(&self) -> bool {
        let needed = self.frames.queue.front().map_or(0, segment_len_for);
        matches!(&self.segments.next, Next::Ready(next) if next.len < needed)
    }

    pub(super) fn complete_reserve(&mut self) {
        // The new segment's file is synced, but its directory is not. This function has no access to the disk, so the
        // log core syncs the directory in its next step.
        self.segments.next = match mem::replace(&mut self.segments.next, Next::Absent) {
            Next::Syncing(segment) => Next::Synced(segment),
            other => other,
        };
    }

    /// The new segment's name is durable. The segment may have been removed meanwhile.
    pub(super) fn complete_reserve_name(&mut self) {
        if let Some(segment) = self.segments.next.take() {
            self.segments.next = Next::Ready(segment);
            self.space.record_allocation();
            self.gauge.request();
        }
    }

    /// Starts a background sync for a full segment that is not synced yet. Returns whether there is one.
    pub(super) fn do_retired(&mut self, disk: &mut dyn Disk) -> Result<bool, DiskError> {
        let Some(&file) = self.segments.retired.first() else { return Ok(false) };
        self.submit_background(disk, file, Operation::Sync, Background::RetiredSync)?;
        Ok(true)
    }

    pub(super) fn complete_retired(&mut self) {
        self.segments.retired.remove(0);
    }
}
