//! Decides when a leader with a full disk steps down, so that a member with free space can be elected.
//!
//! A leader with a full disk has to step down by itself. It stops proposing writes, but it still serves reads, sends
//! pings and keeps sessions alive, so no timeout would remove it. It steps down only if the followers that have disk
//! space can form a quorum without it.

use super::options::MemberOptions;
use crate::time::Instant;

/// The number of ticks that a leader with a full disk waits before it steps down.
const STEP_DOWN_DELAY_TICKS: u32 = 2;

/// How long this member's log has been out of space.
#[derive(Debug, Default)]
pub(crate) struct FullDisk {
    since: Option<Instant>,
}

impl FullDisk {
    /// Records whether the log is out of space.
    pub(super) fn note_log(&mut self, now: Instant, is_full: bool) {
        self.since = is_full.then(|| self.since.unwrap_or(now));
    }

    /// Whether the disk has been full long enough for the leader to step down. The time before `not_before` does not count.
    pub(super) fn is_step_down_due(&self, now: Instant, not_before: Instant, options: &MemberOptions) -> bool {
        self.since.is_some_and(|since| now.since(since.max(not_before)) >= options.ticks(STEP_DOWN_DELAY_TICKS))
    }

    pub(super) const fn is_full(&self) -> bool {
        self.since.is_some()
    }
}
