//! Turns batches into frames: merges them, chains their CRCs and submits one frame at a time.

use super::segments::ZEROS_PAY_BELOW;
use super::{Append, LogCore, MERGE_LEN_MAX, Report, TOKEN_APPEND};
use crate::storage::disk::{BlockBuf, Disk, DiskError, Operation, Took};
use crate::storage::log::Batch;
use crate::storage::log::format::{FrameLayout, SEGMENT_HEADER_LEN, SegmentHeader};

impl LogCore {
    /// Returns whether a new frame was submitted.
    pub(super) fn submit_append(&mut self, disk: &mut dyn Disk) -> Result<bool, DiskError> {
        if self.refused.is_some() {
            return self.append_again(disk);
        }
        if self.waits_for_snapshot() {
            return Ok(false);
        }
        let Some(front) = self.queue.front() else { return Ok(false) };
        let frame_len = front.frame_len().max(FrameLayout::of(MERGE_LEN_MAX).len);
        // A control command runs after the records queued before it, and before those queued after it.
        let held = self.controls.front().is_some_and(|&(after, _)| self.end.zxid >= after);
        let rest = self.current.as_ref().map_or(0, |segment| segment.len - self.end.offset);
        if held || self.append.is_some() || self.zeros_in_the_way(frame_len) {
            self.prepare_frame(rest);
            return Ok(false);
        }
        let (batch, opening) = match self.take_frame(rest) {
            Some(batch) => (batch, false),
            None if self.is_next_too_short() => {
                self.retry_full |= self.give_back_next(disk)?;
                return Ok(false);
            }
            None => {
                if !self.roll() {
                    return Ok(false);
                }
                let room = self.current.as_ref().map_or(0, |segment| segment.len - self.end.offset);
                let batch = self.take_frame(room).expect("an empty segment has room for any frame");
                (batch, true)
            }
        };
        self.consumed += batch.cost();
        self.records += u64::from(batch.records());
        let segment = self.current.as_ref().expect("a frame was taken for a segment");
        let (file, segment_len) = (segment.file, segment.len);
        let before = self.end;
        let first = batch.first();
        let (mut block, after) = batch.seal(self.log_id, before, !self.options.force_sync);
        self.zeros_pay = block.len() < ZEROS_PAY_BELOW;
        let mut offset = before.offset;
        if opening {
            let previous = self.durable;
            let header = SegmentHeader {
                log_id: self.log_id,
                sequence: before.sequence,
                segment_len,
                zxid_first: first,
                previous,
            };
            block = with_header(&header, &block);
            offset = 0;
            self.segments.push((before.sequence, previous.zxid));
        }
        assert!(after.offset <= segment_len, "a frame ends at {} of {segment_len}", after.offset);
        self.purge.count_written(block.len());
        self.lead_snapshot(block.len());
        let operation = Operation::Write { offset, block, durable: self.options.force_sync };
        disk.submit(file, operation, TOKEN_APPEND)?;
        self.append = Some(Append { offset, after, opening });
        self.end = after;
        self.slices = 1;
        self.is_turn_due = true;
        self.appended_at = self.now;
        self.appended_since_tick = true;
        Ok(true)
    }

    /// Takes the records of the next frame: as many batches as fit into `room`, or the part of the first batch that
    /// fits. Returns `None` if not even one record fits.
    fn take_frame(&mut self, room: u64) -> Option<Batch> {
        let front = self.queue.front_mut()?;
        if front.frame_len() > room as usize {
            return front.split_front(room as usize);
        }
        self.merge_into_front(room);
        self.queue.pop_front()
    }

    /// Merges and checksums the next frame in advance, if it fits into the current segment.
    fn prepare_frame(&mut self, room: u64) {
        if self.queue.front().is_some_and(|front| front.frame_len() <= room as usize) {
            self.merge_into_front(room);
            self.queue[0].prepare(self.end.chain);
        }
    }

    /// Merges as many following batches as fit into the first one, which must itself fit into `room`.
    fn merge_into_front(&mut self, room: u64) {
        while let (Some(front), Some(next)) = (self.queue.front(), self.queue.get(1)) {
            let merged = front.records_len() + next.records_len();
            if merged > MERGE_LEN_MAX || FrameLayout::of(merged).len > room as usize {
                break;
            }
            let Some(next) = self.queue.remove(1) else { break };
            self.queue[0].merge(&next);
            self.keep_buffer(Some(next.into_buffer()));
        }
    }

    pub(super) fn complete_append(&mut self, block: Option<BlockBuf>, result: Result<(), DiskError>, took: Took) {
        let append = self.append.take().expect("a frame completed that was not under way");
        match (result, block) {
            (Ok(()), block) => self.keep_buffer(block),
            (Err(DiskError::Full { .. }), Some(block)) => return self.refuse_append(append, block),
            (Err(error), _) => return self.fail(error),
        }
        if append.opening
            && let Some(segment) = &mut self.current
        {
            // Without `force_sync` the segment header is not durable yet.
            segment.opened = self.options.force_sync;
        }
        self.durable = append.after;
        if self.options.force_sync {
            self.synced = self.durable;
        }
        self.reports.push_back(Report::Durable { through: self.durable.zxid, took });
    }
}

/// The segment's header block and its first frame as one buffer.
pub(super) fn with_header(header: &SegmentHeader, frame: &BlockBuf) -> BlockBuf {
    let mut block = BlockBuf::zeroed(SEGMENT_HEADER_LEN + frame.len());
    header.encode(&mut block.bytes_mut()[..SEGMENT_HEADER_LEN]);
    block.bytes_mut()[SEGMENT_HEADER_LEN..].copy_from_slice(frame.bytes());
    block
}
