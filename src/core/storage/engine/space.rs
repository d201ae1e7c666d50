//! Tracks the allocated space of the log, and decides when the caller gets a new [`Report::Room`].

use std::mem;

use super::LogCore;
use super::interface::{Options, Report, Room, RoomState};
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
    /// Whether a refused frame has taken that chance. If the frame fits, a segment may fit too.
    is_retry_lent: bool,
    /// Whether a write to preallocated blocks has failed for lack of space. Such a failure shows that the file system
    /// copies on write, so preallocation does not guarantee space.
    copies_on_write: bool,
    reported: Room,
    /// Whether the caller must get a report about disk space even if nothing has changed.
    is_report_due: bool,
    /// Whether the disk looks full, and no allocation has shown it yet. A report would wrongly say that there is space.
    awaits_allocation: bool,
}

/// Keeps the five highest bits, so that a small change causes no report.
fn coarse(bytes: u64) -> u64 {
    bytes & u64::MAX << bytes.checked_ilog2().unwrap_or(0).saturating_sub(4)
}

impl LogSpace {
    pub(super) fn new() -> Self {
        Self {
            consumed: 0,
            is_full: false,
            may_retry: true,
            is_retry_lent: false,
            copies_on_write: false,
            reported: Room::UNLIMITED,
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

    pub(super) fn request_report(&mut self) {
        self.is_report_due = true;
    }

    pub(super) fn allow_retry(&mut self) {
        self.may_retry = true;
    }

    /// Returns whether an allocation may be retried now, and clears `may_retry`.
    pub(super) fn take_retry(&mut self) -> bool {
        mem::take(&mut self.may_retry)
    }

    /// Like [`Self::take_retry`], for a refused frame.
    pub(super) fn lend_retry(&mut self) -> bool {
        self.is_retry_lent = self.take_retry();
        self.is_retry_lent
    }

    pub(super) fn record_write(&mut self) {
        self.may_retry |= mem::take(&mut self.is_retry_lent);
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
        self.is_retry_lent = false;
        self.record_failed_allocation();
    }

    /// Takes over the disk space accounting from `old` when the log core reopens its directory.
    pub(super) fn continue_from(&mut self, old: &Self) {
        self.consumed = old.consumed;
        self.reported = Room::UNLIMITED;
    }

    /// Resets the count of consumed log space to zero. The log core's caller resets its own count only when it receives
    /// `Report::Truncated` or `Report::Installed`. The caller appends nothing between the two resets, so the counts
    /// stay in step.
    pub(super) fn reset(&mut self) {
        self.consumed = 0;
        self.reported = Room::UNLIMITED;
        self.is_report_due = true;
    }

    /// Returns the report if one is due: on request, or when `room` differs significantly from the last one.
    fn take_report(&mut self, mut room: Room, options: &Options) -> Option<Report> {
        if self.awaits_allocation {
            return None;
        }
        let (admit_through, reported) = (room.admit_through, self.reported.admit_through);
        // When space is scarce, report even a small increase, because it can unblock waiting writes.
        let is_scarce = reported < self.consumed + options.segment_len_min();
        let has_grown = admit_through >= reported + options.segment_len / 16 || is_scarce && admit_through > reported;
        let is_due = mem::take(&mut self.is_report_due);
        let is_revoked = self.copies_on_write && admit_through < reported;
        // A full disk is reported again only with the result of an allocation, for which the caller may be waiting.
        let stays_full = room.state == RoomState::Full && self.reported.state == RoomState::Full;
        let has_changed = !stays_full && Room { admit_through: reported, ..room } != self.reported;
        if !(has_grown || is_revoked || is_due || has_changed) {
            return None;
        }
        room.admit_through = if is_revoked { admit_through } else { admit_through.max(reported) };
        self.reported = room;
        Some(Report::Room(room))
    }
}

impl LogCore {
    /// Computes how much log space is guaranteed to be available for appends. Reports that amount if it has changed
    /// significantly.
    pub(super) fn report_space(&mut self) {
        if self.has_ended() {
            return;
        }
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
        let plan = &self.gauge.plan;
        let is_allocating = self.space.may_retry || self.space.is_retry_lent || self.segments.has_next();
        let state = match plan.without_segment {
            _ if !self.space.is_full => RoomState::Ok,
            // Only an allocation ends that state.
            _ if self.space.reported.state == RoomState::Full => RoomState::Full,
            // A refused frame can be the first sign of a hidden limit. Writes wait while files make room for it.
            RoomState::Ok if self.frames.is_refused() && self.is_making_room() => RoomState::Ok,
            _ if self.frames.is_refused() => RoomState::Full,
            RoomState::Ok if !(is_allocating || self.is_making_room()) => RoomState::Full,
            state => state,
        };
        let is_awaited = self.space.is_full && plan.wants_snapshot;
        let room = Room {
            admit_through: self.space.consumed + space,
            state,
            spare: if state == RoomState::Ok { coarse(plan.spare) } else { 0 },
            spare_for_snapshots: coarse(plan.spare_for_snapshots),
            interval: if is_awaited { 0 } else { coarse(plan.interval) },
            snapshot_room: coarse(plan.snapshot_room),
            snapshot_len: (self.options.snapshots_retained > 0).then(|| self.estimate()),
            record_len: self.options.record_len(),
            reserve: self.options.reserve,
        };
        if let Some(report) = self.space.take_report(room, &self.options) {
            self.reports.push_back(report);
        }
    }

    /// Whether files are being given up. Closing abandons that.
    fn is_making_room(&self) -> bool {
        !self.is_closing()
            && (self.is_purging()
                || self.is_reading_back()
                || self.expects_purge()
                || self.gauge.is_due()
                || self.gauge.awaits_trial())
    }
}
