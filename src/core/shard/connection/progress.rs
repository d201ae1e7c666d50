//! Tells a slow client from one that has stopped reading its responses, or sending its request.

use std::time::Duration;

use super::{Connection, Wait};
use crate::time::Instant;

/// A client is stalled if it moves less than its buffers divided by `PROGRESS_DIVISOR` in this time. It would need over five
/// minutes for them. A pause of a client's garbage collector must be shorter.
const STALL: Duration = Duration::from_secs(5);
const PROGRESS_DIVISOR: u64 = 64;

/// How the client has dealt with its buffers up to the last tick.
#[derive(Clone, Copy, Debug)]
pub(super) enum Progress {
    /// No buffer waits for the client.
    Idle,
    /// It had moved this many bytes at this time.
    Moving(u64, Instant),
    /// It has stayed at this many bytes.
    Stalled(u64),
}

impl Connection {
    pub(super) fn check_progress(&mut self, now: Instant) {
        // The kernel's buffers count, because a slow client needs many seconds to free enough of them for the next write.
        let moved = if self.is_blocked() {
            self.sent_bytes.wrapping_sub(self.socket.unsent() as u64)
        } else if self.wait == Wait::Input && self.read_ahead > 0 {
            self.received_bytes + self.socket.unread() as u64
        } else {
            self.progress = Progress::Idle;
            return;
        };
        let is_near = |before: u64| moved.abs_diff(before) <= self.held() as u64 / PROGRESS_DIVISOR;
        self.progress = match self.progress {
            Progress::Moving(before, since) if is_near(before) && now.since(since) >= STALL => {
                Progress::Stalled(before)
            }
            Progress::Moving(before, _) | Progress::Stalled(before) if is_near(before) => self.progress,
            _ => Progress::Moving(moved, now),
        };
    }

    pub(crate) const fn is_stalled(&self) -> bool {
        matches!(self.progress, Progress::Stalled(_))
    }
}
