//! Keeps track of log space. The log guarantees space in advance, so an append never fails for lack of space.
//!
//! The exception is a record above [`USUAL_RECORD_LEN`], which needs a raised `jute.maxbuffer`. Space that is reserved for it
//! would almost never be used. So the pipeline refuses it unless the volume has room, and the log allocates
//! a segment when it arrives.

use crate::pipeline::TXN_OVERHEAD_BYTES;

/// The longest record for which the log guarantees space in advance. It covers all records that one request causes with
/// the default `jute.maxbuffer`.
pub const USUAL_RECORD_LEN: usize = (2 << 20) + TXN_OVERHEAD_BYTES;

/// Log space reserved for creating and closing sessions, so that clients can still connect and read on a full disk.
pub(crate) const SESSION_RESERVE_BYTES: u64 = 4 << 20;

/// The space in bytes that the log must guarantee in addition to [`USUAL_RECORD_LEN`], whatever the segment size.
/// It equals `SESSION_RESERVE_BYTES`, because ordinary writes cannot use that reserve. Without this extra space, a
/// record of that length might never fit, and would block all later records.
pub const LOG_SPACE_EXTRA_BYTES: u64 = SESSION_RESERVE_BYTES;

/// Tracks how much of the log's guaranteed space is still free, as the difference of two running totals in bytes.
/// `admit_through` is the space that the log has guaranteed so far. `consumed` is the sum of the *costs* of all batches
/// submitted so far. A batch's cost is an upper bound for the log space that it needs.
#[derive(Debug)]
pub(crate) struct LogSpace {
    admit_through: u64,
    consumed: u64,
    is_disk_full: bool,
    is_exhausted: bool,
    is_quorum_full: bool,
    /// The length of the longest record for which this server's volume has room, and the volumes of its followers.
    record_room: u64,
    followers_room: u64,
}

impl LogSpace {
    pub(super) const fn new() -> Self {
        Self {
            admit_through: 0,
            consumed: 0,
            is_disk_full: false,
            is_exhausted: false,
            is_quorum_full: false,
            record_room: u64::MAX,
            followers_room: u64::MAX,
        }
    }

    /// Whether the log guarantees space for `cost` more bytes.
    pub(crate) const fn fits(&self, cost: u64) -> bool {
        self.consumed + cost <= self.admit_through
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

    /// The length of the longest record for which the volume has room.
    pub(crate) const fn record_room(&self) -> u64 {
        self.record_room
    }

    pub(super) const fn set_record_room(&mut self, bytes: u64) {
        self.record_room = bytes;
    }

    pub(super) const fn set_followers_room(&mut self, bytes: u64) {
        self.followers_room = bytes;
    }

    /// The length of the longest record that the volumes of this server and its followers can take.
    pub(super) fn record_len_max(&self) -> usize {
        usize::try_from(self.record_room.min(self.followers_room)).unwrap_or(usize::MAX).max(USUAL_RECORD_LEN)
    }

    pub(super) const fn consume(&mut self, cost: u64) {
        self.consumed += cost;
    }

    /// Applies the log core's report of how much space the log has.
    pub(crate) fn update(&mut self, admit_through: u64, is_disk_full: bool) {
        if is_disk_full && !self.is_disk_full {
            let bytes_left = admit_through.saturating_sub(self.consumed);
            tracing::warn!(
                target: "storage",
                bytes_left,
                "no disk space for another log segment; writes will be refused when the preallocated log space is used \
                 up"
            );
        }
        self.admit_through = admit_through;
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
        self.admit_through = 0;
    }
}
