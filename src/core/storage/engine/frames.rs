//! Appends batches of records to the log. This module merges batches into frames (one disk write each), chains their
//! CRCs and submits one frame at a time.

use std::collections::VecDeque;
use std::mem;

use super::background::Background;
use super::compressing::Compressing;
use super::interface::Report;
use super::new_segment::with_header;
use super::{LogCore, MERGE_LEN_MAX, TOKEN_APPEND};
use crate::ids::Zxid;
use crate::storage::disk::{BlockBuf, Disk, DiskError, Operation, Took};
use crate::storage::log::format::{FrameLayout, SegmentHeader};
use crate::storage::log::{Batch, Position};
use crate::storage::snapshot::Growth;

/// The batches waiting to be written, and the log's submitted, durable and synced positions.
pub(super) struct Frames {
    pub(super) queue: VecDeque<Batch>,
    pub(super) write: FrameWrite,
    /// The end of the submitted frames.
    pub(super) end: Position,
    /// The end of the frames reported as durable.
    pub(super) durable: Position,
    /// The end of the frames that would survive a power failure. If `force_sync` is on, this equals `durable`. If it is
    /// off, `durable` advances without a sync, so `synced` can lag behind it.
    pub(super) synced: Position,
    /// Total number of records submitted.
    pub(super) records: u64,
}

/// The state of the current frame write. Only one frame is written at a time.
#[derive(Default)]
pub(super) enum FrameWrite {
    #[default]
    Idle,
    InFlight(Append),
    /// The write failed because the disk is full, and waits for a retry (see [`super::write_retry`]).
    Refused(Append, BlockBuf),
}

/// A submitted frame.
pub(super) struct Append {
    /// Byte offset in the segment.
    pub(super) offset: u64,
    after: Position,
    /// Whether this is the first frame of its segment. If so, the write includes the segment's header block.
    opening: bool,
}

impl Frames {
    /// Creates an empty frame queue for an existing log. That log is durable up to position `end`, where the next frame
    /// will start.
    pub(super) fn after(end: Position) -> Self {
        Self { queue: VecDeque::new(), write: FrameWrite::Idle, end, durable: end, synced: end, records: 0 }
    }

    /// The zxid of the last record that is queued or submitted.
    pub(super) fn last_accepted(&self) -> Zxid {
        self.queue.back().map_or(self.end.zxid, Batch::last)
    }

    pub(super) const fn is_in_flight(&self) -> bool {
        matches!(self.write, FrameWrite::InFlight(_))
    }

    pub(super) const fn is_refused(&self) -> bool {
        matches!(self.write, FrameWrite::Refused(..))
    }

    pub(super) fn is_empty(&self) -> bool {
        matches!(self.write, FrameWrite::Idle) && self.queue.is_empty()
    }

    /// Takes the records of the next frame from the queue: as many whole batches as fit into `space` bytes. If the
    /// first batch is too long, takes the part of it that fits. Returns `None` if not even one record fits.
    fn take_frame(&mut self, space: u64) -> Option<Batch> {
        let front = self.queue.front_mut()?;
        if front.frame_len() > space as usize {
            return front.split_front(space as usize);
        }
        self.merge_into_front(space);
        self.queue.pop_front()
    }

    /// Builds the next frame in advance: merges, checksums and compresses queued batches. Does nothing if the first
    /// batch does not fit into the `space` bytes that are left in the current segment.
    fn prepare_frame(&mut self, space: u64, compressing: &mut Compressing) {
        if self.queue.front().is_some_and(|front| front.frame_len() <= space as usize) {
            self.merge_into_front(space);
            let packer = compressing.packer_for(&self.queue[0]);
            self.queue[0].prepare(self.end.chain, packer);
        }
    }

    /// Merges the following batches into the first batch of the queue, as long as the resulting frame fits into `space`
    /// bytes. The first batch alone must already fit.
    fn merge_into_front(&mut self, space: u64) {
        while let (Some(front), Some(next)) = (self.queue.front(), self.queue.get(1)) {
            let merged = front.records_len() + next.records_len();
            if merged > MERGE_LEN_MAX || FrameLayout::of(merged).len > space as usize {
                break;
            }
            let Some(next) = self.queue.remove(1) else { break };
            self.queue[0].merge(&next);
        }
    }
}

impl LogCore {
    /// Submits the next frame unless it has to wait. Returns whether a frame was submitted.
    pub(super) fn submit_append(&mut self, disk: &mut dyn Disk) -> Result<bool, DiskError> {
        if self.guard.needs_restore() {
            return Ok(false);
        }
        if self.frames.is_refused() {
            return self.retry_append(disk);
        }
        if self.waits_for_snapshot() {
            return Ok(false);
        }
        let Some(front) = self.frames.queue.front() else { return Ok(false) };
        let frame_len = front.frame_len().max(FrameLayout::of(MERGE_LEN_MAX).len);
        // A control command must run after the records that were queued before it, and before any later record. So the
        // later records are held until the command has run.
        let is_at_barrier = self.controls.barrier().is_some_and(|after| self.frames.end.zxid >= after);
        let rest = self.rest_of_segment();
        if is_at_barrier || self.is_appending() || self.zeros_in_the_way(frame_len) {
            self.frames.prepare_frame(rest, &mut self.compressing);
            return Ok(false);
        }
        if self.waits_to_leave_links(disk)? {
            return Ok(false);
        }
        let (batch, opening) = match self.frames.take_frame(self.rest_of_segment()) {
            Some(batch) => (batch, false),
            None if self.is_next_too_short() => {
                if self.release_next_segment(disk)? {
                    self.space.allow_retry();
                }
                return Ok(false);
            }
            None => {
                if !self.roll() {
                    return Ok(false);
                }
                let space = self.rest_of_segment();
                let batch = self.frames.take_frame(space).expect("an empty segment has space for any frame");
                (batch, true)
            }
        };
        self.write_frame(disk, batch, opening)?;
        Ok(true)
    }

    /// Completes a batch's frame header and CRCs, and submits the frame to the current segment. `opening` is true for
    /// the segment's first frame, which is written together with the segment header.
    fn write_frame(&mut self, disk: &mut dyn Disk, batch: Batch, opening: bool) -> Result<(), DiskError> {
        self.excuse_if_far_behind(Growth { records: batch.records().into(), bytes: batch.cost() });
        self.space.consume(batch.cost());
        self.frames.records += u64::from(batch.records());
        let segment = self.segments.current.as_ref().expect("a frame was taken for a segment");
        let (file, segment_len) = (segment.file, segment.len);
        let before = self.frames.end;
        let first = batch.first();
        let plain_len = batch.frame_len();
        let is_worth_a_try = self.compressing.is_worth_a_try(&batch);
        let packer = self.compressing.packer_for(&batch);
        let (mut block, after) = batch.seal(self.log_id, before, !self.options.force_sync, packer);
        if is_worth_a_try {
            self.compressing.record_outcome(block.len() < plain_len);
            self.segments.record_saving(before.sequence, (plain_len - block.len()) as u64);
        }
        self.zeroing.record_frame(block.len());
        self.activity.record_frame(block.len());
        let mut offset = before.offset;
        if opening {
            let previous = self.frames.durable;
            let header = SegmentHeader {
                log_id: self.log_id,
                sequence: before.sequence,
                segment_len,
                zxid_first: first,
                previous,
                previous_saving: self.segments.saving(previous.sequence),
            };
            block = with_header(&header, &block);
            offset = 0;
            self.segments.use_current(previous.zxid);
        }
        assert!(after.offset <= segment_len, "a frame ends at {} of {segment_len}", after.offset);
        self.purge.count_written(block.len());
        let operation = Operation::Write { offset, block, durable: self.options.force_sync };
        self.guard.before_operation(disk, file)?;
        disk.submit(file, operation, TOKEN_APPEND)?;
        self.frames.write = FrameWrite::InFlight(Append { offset, after, opening });
        self.frames.end = after;
        self.background.grant_priority();
        Ok(())
    }

    pub(super) fn complete_append(&mut self, block: Option<BlockBuf>, result: Result<(), DiskError>, took: Took) {
        let FrameWrite::InFlight(append) = mem::take(&mut self.frames.write) else {
            panic!("a frame completed that was not in flight")
        };
        match (result, block) {
            (Ok(()), _) => self.space.record_write(),
            (Err(DiskError::Full { .. }), Some(block)) => return self.defer_append(append, block),
            (Err(error), _) => return self.fail(error),
        }
        if append.opening
            && let Some(segment) = &mut self.segments.current
        {
            // This write included the segment header. If `force_sync` is on, the header is now durable.
            segment.opened = self.options.force_sync;
        }
        let len = append.after.offset - append.offset;
        self.compressing.record_write(len, took);
        if self.activity.now().is_some_and(|now| self.disk_limit.count_frame(now, len, took)) {
            self.reports.push_back(Report::AtDiskLimit);
        }
        self.frames.durable = append.after;
        if self.options.force_sync {
            self.frames.synced = self.frames.durable;
        }
        self.guard.defer_report(Report::Durable { through: self.frames.durable.zxid, took });
    }

    /// Syncs the log unless it is already synced through the given zxid. Returns whether an operation was started.
    ///
    /// The caller passes a fixed zxid because the end of the log keeps moving under sustained load. A caller that
    /// waited for the whole log to be synced might wait forever.
    pub(super) fn sync_log(&mut self, disk: &mut dyn Disk, through: Zxid) -> Result<bool, DiskError> {
        if self.frames.synced == self.frames.durable || self.frames.synced.zxid >= through {
            return Ok(false);
        }
        if self.do_retired(disk)? {
            return Ok(true);
        }
        let Some(segment) = &self.segments.current else {
            self.frames.synced = self.frames.durable;
            return Ok(false);
        };
        let file = segment.file;
        self.submit_background(disk, file, Operation::Sync, Background::LogSync(self.frames.durable))?;
        Ok(true)
    }

    pub(super) fn complete_log_sync(&mut self, through: Position) {
        self.frames.synced = through;
        if let Some(segment) = self.segments.current.as_mut().filter(|segment| segment.sequence == through.sequence) {
            segment.opened = true;
        }
    }
}
