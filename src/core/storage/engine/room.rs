//! Measures the room on the volume, so that the server's own files do not fill it.
//!
//! The caller spaces its snapshots by that [`Room`]. Files that are kept only for others count as room, because the log
//! core gives them up before its own files need the space.
//!
//! Clients can write faster than a paced purge deletes. So while room is short, a purge does not pause. And the log then
//! waits for a running purge or snapshot, instead of taking the space of the snapshot that would free it.

use std::mem;

use super::LogCore;
use super::interface::{Report, Room};
use crate::storage::disk::Disk;

/// Decides when to measure the room, and when to report it.
pub(super) struct RoomGauge {
    is_due: bool,
    /// Whether less space was free than the server's own files need next.
    is_short: bool,
    reported: Option<Room>,
    /// The ticks since the last snapshot at which the disk was full.
    full_ticks: u32,
}

impl RoomGauge {
    pub(super) const fn new() -> Self {
        Self { is_due: true, is_short: false, reported: None, full_ticks: 0 }
    }

    pub(super) const fn tick(&mut self, is_full: bool) {
        self.is_due = true;
        self.full_ticks = if is_full { self.full_ticks.saturating_add(1) } else { 0 };
    }

    pub(super) const fn note_snapshot(&mut self) {
        self.tick(false);
    }

    pub(super) const fn request(&mut self) {
        self.is_due = true;
    }
}

/// Keeps the five highest bits, so that a small change causes no report.
fn coarse(bytes: u64) -> u64 {
    bytes & u64::MAX << bytes.checked_ilog2().unwrap_or(0).saturating_sub(4)
}

impl LogCore {
    pub(super) fn is_short_of_room(&self) -> bool {
        self.gauge.is_short || self.space.is_full()
    }

    /// Whether a purge is running, or a snapshot that may lead to one. Closing abandons both. A snapshot that is ahead of
    /// the log does not count, because it waits for the log itself.
    pub(super) fn is_making_room(&self) -> bool {
        let will_publish = self.snapshots.routine_zxid().is_some_and(|zxid| zxid <= self.frames.durable.zxid);
        !self.is_closing() && (self.is_purging() || will_publish && self.options.snapshots_retained > 0)
    }

    /// Whether a server is about to begin a snapshot because of [`Room::awaits_snapshots`]. It has until the second tick.
    pub(super) fn expects_snapshot(&self) -> bool {
        let fits = |room: Room| room.snapshots_retained > 0 && room.snapshot_bytes() > self.snapshots.newest_len;
        self.options.short_segments.is_some()
            && self.gauge.full_ticks < 2
            && self.gauge.reported.is_some_and(fits)
            && self.segments.in_use.len() > 1
            && self.snapshots.on_disk.last() < Some(&self.frames.durable.zxid)
    }

    /// Whether the next segment must wait, because it would take the space of a snapshot.
    pub(super) fn waits_for_room(&self, disk: &mut dyn Disk) -> bool {
        if !self.is_making_room() {
            return false;
        }
        let snapshot = if disk.free_bytes_for_snapshots().is_some() { 0 } else { self.snapshots.bytes_to_write() };
        let free = disk.free_bytes();
        free < snapshot + self.options.segment_len_within(free) + self.options.segment_len_min()
    }

    /// Measures the room if that is due. Makes room if it is short, and reports a change.
    pub(super) fn measure_room(&mut self, disk: &mut dyn Disk) {
        if !mem::take(&mut self.gauge.is_due) || self.is_rebuilding() || self.guard.needs_restore() {
            return;
        }
        let (free, elsewhere) = (disk.free_bytes(), disk.free_bytes_for_snapshots());
        if free == u64::MAX {
            return;
        }
        let (retained, free_soon) = (self.options.snapshots_retained, free + self.purge.bytes_to_free());
        let mut room = Room {
            bytes: coarse(free_soon + self.surplus_bytes()),
            elsewhere: elsewhere.map(coarse),
            snapshots_missing: retained.saturating_sub(self.snapshots.on_disk.len()) as u64,
            snapshots_retained: retained as u64,
            awaits_snapshots: false,
        };
        // At least a snapshot's size of log lies between two snapshots.
        let needed = (room.snapshots_to_come() + 1) * self.snapshots.newest_len + 2 * self.options.segment_len_min();
        self.gauge.is_short = free < needed || elsewhere.is_some_and(|free| free < self.snapshots.newest_len);
        if free_soon < needed {
            self.make_room(needed - free_soon);
        }
        room.awaits_snapshots = self.space.is_full() && self.segments.in_use.len() > 1;
        if self.gauge.reported.replace(room) != Some(room) {
            self.reports.push_back(Report::Room(room));
        }
    }
}
