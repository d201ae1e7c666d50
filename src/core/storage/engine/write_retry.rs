//! Retries a log write after an out-of-space error. This error can occur even though the blocks of the log frame are
//! preallocated.
//!
//! A copy-on-write file system such as btrfs needs free space even to overwrite blocks. When the write fails, the frame
//! stays first in the queue, and the log core retries it until it succeeds.
//!
//! The failed write may have stored none, part or all of the frame, just as a power failure would. Each case is safe,
//! because the frame was not acknowledged.
//!
//! After such a failure, the log core removes the preallocated next segment. This frees space for the records that it
//! has already accepted. If the current segment may have been filled with zeros, the core then accepts new records only
//! while a next segment exists. That way, it has a segment to remove if another write fails.
//!
//! The core also stops filling preallocated blocks with zeros. On a copy-on-write file system, only the first write to
//! a preallocated block is guaranteed to have space. That write should be a frame, not zeros.

use std::mem;

use super::background::Background;
use super::frames::{Append, FrameWrite};
use super::guard::FileKind;
use super::segments::Next;
use super::{LogCore, TOKEN_APPEND};
use crate::storage::blocking::remove_if_present;
use crate::storage::disk::{BlockBuf, Disk, DiskError, Operation};
use crate::storage::log::format::segment_name;

impl LogCore {
    /// Handles a frame write that failed for lack of disk space, and keeps the frame for a retry.
    pub(super) fn defer_append(&mut self, append: Append, block: BlockBuf) {
        self.gauge.note_refused_write(block.len() as u64);
        self.frames.write = FrameWrite::Refused(append, block);
        self.space.record_failed_write();
    }

    /// Whether a frame is waiting for disk space. If so, a [`super::Command::Tick`] is needed to retry the write.
    pub const fn waits_for_space(&self) -> bool {
        self.frames.is_refused() && self.background.is_free()
    }

    /// Retries the frame whose write failed for lack of space, if space may now be available. Returns whether the frame
    /// was submitted.
    pub(super) fn retry_append(&mut self, disk: &mut dyn Disk) -> Result<bool, DiskError> {
        if !self.release_next_segment(disk)? && !self.space.lend_retry() {
            return Ok(false);
        }
        let FrameWrite::Refused(append, block) = mem::take(&mut self.frames.write) else {
            unreachable!("only a refused frame is retried")
        };
        let file = self.segments.current.as_ref().expect("a frame was taken for a segment").file;
        let operation = Operation::Write { offset: append.offset, block, durable: self.options.force_sync };
        self.guard.before_operation(disk, file)?;
        disk.submit(file, operation, TOKEN_APPEND)?;
        self.frames.write = FrameWrite::InFlight(append);
        self.activity.record_retry();
        // Allow one purge step, which may free space.
        self.background.grant_slice();
        Ok(true)
    }

    /// Removes the preallocated next segment. Returns whether one was removed.
    pub(super) fn release_next_segment(&mut self, disk: &mut dyn Disk) -> Result<bool, DiskError> {
        let is_in_use = matches!(
            self.background.in_flight(),
            Some(Background::Zero { .. } | Background::ZeroSync { .. } | Background::Reserve)
        );
        let segment = match mem::replace(&mut self.segments.next, Next::Absent) {
            Next::Synced(segment) | Next::Ready(segment) if !is_in_use => segment,
            other => {
                self.segments.next = other;
                return Ok(false);
            }
        };
        self.guard.close(disk, FileKind::Segment(segment.sequence));
        remove_if_present(disk, &segment_name(segment.sequence))?;
        disk.sync_directory()?;
        Ok(true)
    }

    /// Drops the frames and batches that are waiting for disk space, but only while the log is closing. This is safe
    /// because their records were never acknowledged. Returns whether anything was dropped.
    pub(super) fn drop_blocked_writes(&mut self) -> bool {
        let waits = self.frames.is_refused() || self.waits_for_segment();
        let ends = self.is_closing() && !self.space.may_retry() && self.background.is_free() && waits;
        if ends {
            self.frames.write = FrameWrite::Idle;
            self.frames.queue.clear();
        }
        ends
    }
}
