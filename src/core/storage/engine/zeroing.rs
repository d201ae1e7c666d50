//! Fills preallocated segments with zeros, which speeds up appends (measured: 125 µs instead of 170 µs for 4 KiB).
//!
//! Appends do not wait for zero-filling to finish. The zeros are written piece by piece into the unused space after the
//! end of the log. They never overwrite a frame that has been written or is being written.
//!
//! Zero-filling saves about 100 µs per frame, whatever the frame's size (see the `fio-profiles` benchmark). But it
//! writes every byte twice. For long frames, that costs more time and more bytes than the file system's journal
//! ([`ZEROS_PAY_BELOW`]). Zero-filling then stops until the frames are short again, or the log is idle.
//!
//! While clients write, the next segment is zero-filled at a rate proportional to the appends ([`AHEAD_DIVISOR`]).
//! Zero-filling at full speed would delay the clients. In a measurement, it saturated the device for a third of a
//! second, and a log sync took up to 24 ms.

use super::LogCore;
use super::background::Background;
use super::segments::Next;
use crate::storage::disk::{BlockBuf, Disk, DiskError, Operation};

/// The most bytes that one write fills with zeros. The value is small because each write of zeros delays any frame
/// that is written at the same time. With 1 MiB per write, pipelined client writes were 15 % slower.
pub(super) const ZERO_SLICE_LEN: u64 = 256 << 10;

/// The least. Many volumes cap their operations, and each write of zeros counts as one. With this length, the zeros add a
/// twentieth to the operations of a lone writer.
pub(super) const ZERO_SLICE_LEN_MIN: usize = 96 << 10;

/// In the current segment, zero-filling starts this many bytes after the end of the log. New frames then do not have to
/// wait for a write of zeros to the same blocks.
const ZERO_MARGIN: u64 = 4 << 20;

/// While clients write, the zeros in the next segment are ahead of the appends in the current one by this part. The
/// next segment is then ready before it is needed.
const AHEAD_DIVISOR: u64 = 8;

/// For frames of at least this mean length, zero-filling costs more than it saves.
const ZEROS_PAY_BELOW: usize = 32 << 10;

/// The mean covers about this many frames, so that a short one between long ones starts no zero-filling.
const MEAN_FRAMES: usize = 16;

pub(super) struct Zeroing {
    /// The moving average of the frames' lengths, in bytes.
    mean_len: usize,
    /// The buffer of zeros from the last write, kept for reuse by the next write.
    buffer: Option<BlockBuf>,
}

impl Zeroing {
    pub(super) fn new() -> Self {
        Self { mean_len: 0, buffer: None }
    }

    /// Resets everything except the buffer, which is reused.
    pub(super) fn restarted(self) -> Self {
        Self { buffer: self.buffer, ..Self::new() }
    }

    pub(super) fn pays_off(&self) -> bool {
        self.mean_len < ZEROS_PAY_BELOW
    }

    pub(super) fn record_frame(&mut self, len: usize) {
        self.mean_len = ((MEAN_FRAMES - 1) * self.mean_len + len) / MEAN_FRAMES;
    }
}

impl LogCore {
    /// Whether an in-flight write of zeros may overlap the next frame. If so, the frame must wait. `frame_len` is the
    /// maximum length of that frame in bytes.
    pub(super) fn zeros_in_the_way(&self, frame_len: usize) -> bool {
        match (self.background.in_flight(), &self.segments.current) {
            (Some(Background::Zero { sequence, start, .. }), Some(current)) if *sequence == current.sequence => {
                *start < self.frames.end.offset + frame_len as u64
            }
            _ => false,
        }
    }

    /// Starts the next step of filling a segment with zeros: one write, or the final sync. Returns whether an operation
    /// was started.
    pub(super) fn do_zero(&mut self, disk: &mut dyn Disk) -> Result<bool, DiskError> {
        if self.space.copies_on_write() {
            return Ok(false);
        }
        let end = self.frames.end;
        let has_time = self.activity.now().is_none_or(|now| self.activity.is_idle(now));
        let segment = match (&mut self.segments.current, &mut self.segments.next) {
            (Some(current), _) if !current.settled => current,
            (_, Next::Ready(next))
                if !next.settled && (has_time || next.zeroed <= end.offset + end.offset / AHEAD_DIVISOR) =>
            {
                next
            }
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
        let len =
            (self.activity.slice_len(ZERO_SLICE_LEN_MIN..=ZERO_SLICE_LEN as usize) as u64).min(segment.len - start);
        let mut block = self.zeroing.buffer.take().unwrap_or_else(|| BlockBuf::zeroed(len as usize));
        block.resize(len as usize);
        let background = Background::Zero { sequence, start, end: start + len };
        let operation = Operation::Write { offset: start, block, durable: false };
        self.submit_background(disk, file, operation, background)?;
        Ok(true)
    }

    pub(super) fn complete_zero(
        &mut self,
        sequence: u64,
        end: u64,
        block: Option<BlockBuf>,
        result: Result<(), DiskError>,
    ) {
        self.zeroing.buffer = block;
        let segment = self.segments.find_mut(sequence);
        match (result, segment) {
            (Ok(()), Some(segment)) => segment.zeroed = end,
            (Ok(()), None) => {}
            // A copy-on-write file system can run out of space here. Stop zero-filling; the segment is still usable.
            (Err(DiskError::Full { .. }), Some(segment)) => segment.settled = true,
            (Err(DiskError::Full { .. }), None) => {}
            (Err(error), _) => self.fail(error),
        }
    }

    pub(super) fn complete_zero_sync(&mut self, sequence: u64) {
        if let Some(segment) = self.segments.find_mut(sequence) {
            segment.settled = true;
        }
    }
}
