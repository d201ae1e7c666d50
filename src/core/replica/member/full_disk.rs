//! Decides when a leader with a full disk steps down, so that a member with free space can be elected.
//!
//! A leader with a full disk has to step down by itself. It stops proposing writes, but it still serves reads, sends
//! pings and keeps sessions alive, so no timeout would remove it. It steps down only if its followers can form a quorum
//! without it.
//!
//! A leader cannot know whether the other members have disk space. If all members share one full disk, each becomes
//! leader and steps down in turn, at growing intervals.

use super::options::MemberOptions;
use crate::time::Instant;

/// The number of ticks that a leader with a full disk waits before it first steps down. Each time it steps down, the
/// wait is multiplied by `STEP_DOWN_DELAY_FACTOR`, up to `STEP_DOWN_DELAY_TICKS_MAX`.
const STEP_DOWN_DELAY_TICKS: u32 = 2;
const STEP_DOWN_DELAY_FACTOR: u32 = 4;
const STEP_DOWN_DELAY_TICKS_MAX: u32 = 512;

/// The backoff state of a member whose disk is full.
#[derive(Debug, Default)]
pub(crate) struct FullDisk {
    /// When the disk became full.
    since: Option<Instant>,
    /// How often this server has stepped down as leader since the disk became full.
    step_downs: u32,
}

impl FullDisk {
    /// Records whether the log is out of space.
    pub(super) fn note_log(&mut self, now: Instant, is_full: bool) {
        if is_full {
            self.since.get_or_insert(now);
        } else if self.since.take().is_some() {
            self.step_downs = 0;
        }
    }

    /// Whether the disk has been full long enough for the leader to step down. `leads_since` is the start of its term.
    pub(super) fn is_step_down_due(&self, now: Instant, leads_since: Instant, options: &MemberOptions) -> bool {
        let ticks = STEP_DOWN_DELAY_TICKS.saturating_mul(STEP_DOWN_DELAY_FACTOR.saturating_pow(self.step_downs));
        let delay = options.ticks(ticks.min(STEP_DOWN_DELAY_TICKS_MAX));
        self.since.is_some_and(|since| now.since(since.max(leads_since)) >= delay)
    }

    pub(super) const fn count_step_down(&mut self) {
        self.step_downs = self.step_downs.saturating_add(1);
    }

    pub(super) const fn is_full(&self) -> bool {
        self.since.is_some()
    }
}
