//! Tells whether the disk's bandwidth limits the writes. Snapshots and the scrub then leave it to them.
//!
//! With group commit, even a fast disk is nearly always writing. So the frames must also be long enough that their bytes
//! take the time, and not their syncs.

use std::time::Duration;

use crate::storage::disk::Took;
use crate::time::Instant;

/// One verdict covers this long, so that a short lull does not change it.
const WINDOW: Duration = Duration::from_secs(2);
/// How long [`Report::AtDiskLimit`](super::Report::AtDiskLimit) holds. It outlasts one window that does not confirm it.
pub const DISK_LIMIT_HOLDS: Duration = WINDOW.saturating_mul(3);
const LONG_FRAME_LEN: u64 = 128 << 10;

#[derive(Debug, Default)]
pub(super) struct DiskLimit {
    /// When the present window began, and its sums.
    start: Option<Instant>,
    bytes: u64,
    frames: u64,
    writing: Duration,
    /// The end of the last window in which the disk was the limit.
    reached_at: Option<Instant>,
}

impl DiskLimit {
    /// Returns whether this frame ends a window in which the disk was the limit.
    pub(super) fn count_frame(&mut self, now: Instant, len: u64, took: Took) -> bool {
        let start = self.start.get_or_insert(now);
        self.bytes += len;
        self.frames += 1;
        self.writing += took.write.unwrap_or_default() + took.sync.unwrap_or_default();
        let elapsed = now.since(*start);
        if elapsed < WINDOW {
            return false;
        }
        let is_reached = self.writing * 3 >= elapsed * 2 && self.bytes >= self.frames * LONG_FRAME_LEN;
        let reached_at = if is_reached { Some(now) } else { self.reached_at };
        *self = Self { start: Some(now), reached_at, ..Self::default() };
        is_reached
    }

    pub(super) fn is_reached(&self, now: Instant) -> bool {
        self.reached_at.is_some_and(|at| now.since(at) < DISK_LIMIT_HOLDS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes a frame every 10 ms for three seconds.
    fn after(frame_len: u64, write_ms: u64) -> (DiskLimit, Instant) {
        let mut limit = DiskLimit::default();
        let mut now = Instant(0);
        for _ in 0..300 {
            now = now + Duration::from_millis(10);
            limit.count_frame(now, frame_len, Took { write: None, sync: Some(Duration::from_millis(write_ms)) });
        }
        (limit, now)
    }

    #[test]
    fn only_long_frames_that_keep_the_disk_busy_reach_its_limit() {
        for (frame_len, write_ms, is_reached) in [(1 << 20, 9, true), (1 << 20, 5, false), (64 << 10, 10, false)] {
            let (limit, now) = after(frame_len, write_ms);
            assert_eq!(limit.is_reached(now), is_reached, "{frame_len} bytes in {write_ms} ms");
        }
    }

    #[test]
    fn the_verdict_ends_soon_after_the_writes() {
        let (limit, now) = after(1 << 20, 9);
        assert!(limit.is_reached(now + WINDOW) && !limit.is_reached(now + DISK_LIMIT_HOLDS));
    }
}
