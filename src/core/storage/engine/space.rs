//! Tracks how much disk space is available for appending to the log. Also decides when to send the caller a new
//! [`Report::Space`].

use std::mem;

use super::LogCore;
use super::interface::{Options, Report};
use super::segments::OpenSegment;
use crate::storage::log::format::SEGMENT_HEADER_LEN;

pub(super) struct LogSpace {
    /// The total cost of the batches submitted to the log. A batch's cost is the log space that it uses up, in bytes.
    consumed: u64,
    /// Whether the device is out of space: either a segment could not be allocated, or a frame could not be written and
    /// waits for a retry.
    is_full: bool,
    /// Whether allocating a segment is worth trying. A failed allocation clears this flag, and a tick or a purge step
    /// sets it again.
    may_retry: bool,
    /// Whether a write to preallocated blocks has failed for lack of space. Such a failure shows that the file system
    /// copies on write, so preallocation does not guarantee space.
    copies_on_write: bool,
    reported: Reported,
    /// Whether the caller must get a report about disk space even if nothing has changed.
    is_report_due: bool,
    /// Whether the disk looks full, and no allocation has shown it yet. A report would wrongly say that there is space.
    awaits_allocation: bool,
}

/// The contents of the last `Report::Space`.
#[derive(Clone, Copy, Default)]
struct Reported {
    admit_through: u64,
    is_full: bool,
}

impl LogSpace {
    pub(super) fn new() -> Self {
        Self {
            consumed: 0,
            is_full: false,
            may_retry: true,
            copies_on_write: false,
            reported: Reported::default(),
            is_report_due: true,
            awaits_allocation: false,
        }
    }

    pub(super) fn consumed(&self) -> u64 {
        self.consumed
    }

    pub(super) fn is_full(&self) -> bool {
        self.is_full
    }

    pub(super) fn may_retry(&self) -> bool {
        self.may_retry
    }

    pub(super) fn copies_on_write(&self) -> bool {
        self.copies_on_write
    }

    pub(super) fn consume(&mut self, cost: u64) {
        self.consumed += cost;
    }

    pub(super) fn allow_retry(&mut self) {
        self.may_retry = true;
    }

    /// Returns whether an allocation may be retried now, and clears `may_retry`.
    pub(super) fn take_retry(&mut self) -> bool {
        mem::take(&mut self.may_retry)
    }

    /// Holds the reports back until an allocation has succeeded or failed.
    pub(super) fn await_allocation(&mut self) {
        self.awaits_allocation = true;
    }

    pub(super) fn record_allocation(&mut self) {
        self.is_full = false;
        self.awaits_allocation = false;
    }

    pub(super) fn record_failed_allocation(&mut self) {
        self.is_full = true;
        self.awaits_allocation = false;
        self.may_retry = false;
        // Report the failure even if the previous allocation also failed. The log core's caller may have sent a tick to
        // request this retry, and would then be waiting for the result.
        self.is_report_due = true;
    }

    /// Records that a write failed because the disk was full, even though the file's blocks were preallocated. This
    /// shows that the file system copies on write.
    pub(super) fn record_failed_write(&mut self) {
        self.copies_on_write = true;
        self.record_failed_allocation();
    }

    /// Takes over the disk space accounting from `old` when the log core reopens its directory.
    pub(super) fn continue_from(&mut self, old: &Self) {
        self.consumed = old.consumed;
        self.reported = Reported::default();
    }

    /// Resets the count of consumed log space to zero. The log core's caller resets its own count only when it receives
    /// `Report::Truncated` or `Report::Installed`. The caller appends nothing between the two resets, so the counts
    /// stay in step.
    pub(super) fn reset(&mut self) {
        self.consumed = 0;
        self.reported = Reported::default();
        self.is_report_due = true;
    }

    /// Returns a `Report::Space` if one is due. `available` is the log space, in bytes, that is left for appends. A
    /// report is due on request, or when that space has changed significantly since the last report.
    ///
    /// While the log core `may_get_space` by itself, it does not begin to report a full disk. Writes then wait instead of
    /// being refused.
    fn take_report(&mut self, available: u64, may_get_space: bool, options: &Options) -> Option<Report> {
        if self.awaits_allocation {
            return None;
        }
        let is_full = self.is_full && (self.reported.is_full || !may_get_space);
        let admit_through = self.consumed + available;
        let reported = self.reported.admit_through;
        // When space is scarce, report even a small increase, because it can unblock waiting writes.
        let is_scarce = options.short_segments.is_some_and(|short| reported < self.consumed + short.segment_len_min);
        let has_grown = admit_through >= reported + options.segment_len / 16 || is_scarce && admit_through > reported;
        let is_due = mem::take(&mut self.is_report_due);
        let is_revoked = self.copies_on_write && admit_through < reported;
        if !(has_grown || is_revoked || is_due || is_full != self.reported.is_full) {
            return None;
        }
        let admit_through = if is_revoked { admit_through } else { admit_through.max(reported) };
        self.reported = Reported { admit_through, is_full };
        Some(Report::Space { admit_through, full: is_full })
    }
}

impl LogCore {
    /// Computes how much log space is guaranteed to be available for appends. Reports that amount if it has changed
    /// significantly.
    pub(super) fn report_space(&mut self) {
        let rest = self.segments.current.as_ref().map(|segment| segment.len - self.frames.end.offset);
        let ahead = self.segments.next.ready().map(|segment| segment.len - SEGMENT_HEADER_LEN as u64);
        let space = match (rest, ahead) {
            (Some(_), None)
                if self.space.copies_on_write()
                    && self.segments.current.as_ref().is_some_and(OpenSegment::may_have_zeros) =>
            {
                0
            }
            (Some(rest), Some(ahead)) => (rest + ahead).saturating_sub(self.options.waste_max()),
            (Some(space), None) | (None, Some(space)) => space,
            (None, None) => 0,
        };
        let is_allocating = self.space.may_retry() || self.segments.has_next();
        let may_get_space =
            (self.is_making_room() || self.expects_snapshot() || is_allocating) && !self.frames.is_refused();
        if let Some(report) = self.space.take_report(space, may_get_space, &self.options) {
            self.reports.push_back(report);
        }
    }
}
