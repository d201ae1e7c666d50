//! Keeps track of log space. The log guarantees space in advance, so an append never fails for lack of space.
//!
//! The exception is a record above [`USUAL_RECORD_LEN`], which needs a raised `jute.maxbuffer`. Space that is reserved for it
//! would almost never be used. So the pipeline refuses it unless the volume has room, and the log allocates
//! a segment when it arrives.

use crate::pipeline::TXN_OVERHEAD_BYTES;
use crate::storage::engine::Room;

/// The longest record for which the log guarantees space in advance. It covers all records that one request causes with
/// the default `jute.maxbuffer`.
pub const USUAL_RECORD_LEN: usize = (2 << 20) + TXN_OVERHEAD_BYTES;

/// The space in bytes that the log must guarantee in addition to [`USUAL_RECORD_LEN`], whatever the segment size. It is
/// reserved for creating and closing sessions, so that clients can still connect and read on a full disk.
pub const LOG_SPACE_EXTRA_BYTES: u64 = Room::UNLIMITED.reserve;

/// Tracks how much of the log's guaranteed space is still free, as the difference of two running totals in bytes.
/// [`Room::admit_through`] is the space that the log has guaranteed so far. `consumed` is the sum of the *costs* of all batches
/// submitted so far. A batch's cost is an upper bound for the log space that it needs.
#[derive(Debug)]
pub(crate) struct LogSpace {
    room: Room,
    consumed: u64,
    is_disk_full: bool,
    is_exhausted: bool,
    is_quorum_full: bool,
    is_quorum_spent: bool,
    /// The length of the longest record for which the volumes of the followers have room.
    followers_room: u64,
}

impl LogSpace {
    pub(super) const fn new() -> Self {
        Self {
            room: Room::UNLIMITED,
            consumed: 0,
            is_disk_full: false,
            is_exhausted: false,
            is_quorum_full: false,
            is_quorum_spent: false,
            followers_room: u64::MAX,
        }
    }

    /// The log's last report.
    pub(crate) const fn room(&self) -> &Room {
        &self.room
    }

    /// Whether the log guarantees space for `cost` more bytes.
    pub(crate) const fn fits(&self, cost: u64) -> bool {
        self.consumed + cost <= self.room.admit_through
    }

    /// The guaranteed space that is left.
    pub(crate) const fn granted(&self) -> u64 {
        self.room.admit_through.saturating_sub(self.consumed)
    }

    /// The part of `len` bytes that must be guaranteed in advance, if the log never guarantees more than `usual`. The
    /// log allocates the rest later, which it cannot do on a full disk.
    pub(crate) fn part_to_guarantee<T: Ord>(&self, len: T, usual: T) -> T {
        if self.is_disk_full { len } else { len.min(usual) }
    }

    /// An upper bound for the log space, in bytes, of all batches that have been submitted to the log.
    pub(crate) const fn consumed(&self) -> u64 {
        self.consumed
    }

    /// Whether the disk is full, so that the log cannot grow beyond the space that it has already guaranteed.
    pub(crate) const fn is_disk_full(&self) -> bool {
        self.is_disk_full
    }

    /// Whether writes are being refused for lack of space. This lasts until the log can grow again.
    pub(crate) const fn is_exhausted(&self) -> bool {
        self.is_exhausted
    }

    /// Whether writes are refused because too few members have disk space, whatever this member's own disk has.
    pub(crate) const fn is_quorum_full(&self) -> bool {
        self.is_quorum_full
    }

    /// On a leader: whether the followers have also used up their space for sessions, so that no record can commit.
    pub(crate) const fn is_quorum_spent(&self) -> bool {
        self.is_quorum_full && self.is_quorum_spent
    }

    /// Returns whether [`Self::is_quorum_spent`] has changed.
    pub(crate) const fn set_quorum_spent(&mut self, is_spent: bool) -> bool {
        std::mem::replace(&mut self.is_quorum_spent, is_spent) != is_spent && self.is_quorum_full
    }

    /// Sets [`Self::is_quorum_full`], and returns whether that has changed.
    pub(crate) fn set_quorum_full(&mut self, is_full: bool) -> bool {
        if is_full && self.is_disk_full {
            self.mark_exhausted();
        }
        let has_changed = std::mem::replace(&mut self.is_quorum_full, is_full) != is_full;
        if has_changed && is_full {
            tracing::error!(
                target: "storage",
                "too few members have disk space: writes are refused until space is freed on a quorum, reads continue"
            );
        }
        has_changed
    }

    /// The length of the longest record for which the volume has room: half of the spare space, or the usual length.
    pub(crate) fn record_room(&self) -> u64 {
        (self.room.spare / 2).max(self.room.record_len as u64)
    }

    pub(super) const fn set_followers_room(&mut self, bytes: u64) {
        self.followers_room = bytes;
    }

    /// The length of the longest record that the volumes of this server and its followers can take.
    pub(super) fn record_len_max(&self) -> usize {
        usize::try_from(self.record_room().min(self.followers_room)).unwrap_or(usize::MAX).max(self.room.record_len)
    }

    /// Returns whether the log must be told of `len`, the length of the next snapshot.
    pub(super) fn correct_estimate(&mut self, len: u64) -> bool {
        let wrong = self.room.snapshot_len.as_mut().filter(|assumed| assumed.abs_diff(len) > len / 16);
        wrong.map(|assumed| *assumed = len).is_some()
    }

    pub(super) const fn consume(&mut self, cost: u64) {
        self.consumed += cost;
    }

    /// Applies the log core's report of how much space the log has.
    pub(super) fn update(&mut self, room: Room, is_disk_full: bool) {
        if is_disk_full && !self.is_disk_full {
            let bytes_left = room.admit_through.saturating_sub(self.consumed);
            tracing::warn!(
                target: "storage",
                bytes_left,
                "no disk space for another log segment; writes will be refused when the preallocated log space is used \
                 up"
            );
        }
        self.room = room;
        self.is_disk_full = is_disk_full;
        if !is_disk_full && std::mem::take(&mut self.is_exhausted) {
            tracing::warn!(target: "storage", "disk space is available again: this server accepts writes");
        }
    }

    /// Marks the log as exhausted, so that writes are refused. Call this when the disk is full and the preallocated log
    /// space is too small for another write.
    pub(crate) fn mark_exhausted(&mut self) {
        if !std::mem::replace(&mut self.is_exhausted, true) {
            tracing::error!(
                target: "storage",
                "the disk is full: writes are refused until space is freed, reads continue"
            );
        }
    }

    /// Resets the totals of used and granted log space. The log core resets its own totals after a truncation or a
    /// snapshot installation, and both sides must agree.
    pub(crate) const fn restart(&mut self) {
        self.consumed = 0;
        self.room = Room { admit_through: 0, spare: u64::MAX, snapshot_room: 0, ..self.room };
    }
}
