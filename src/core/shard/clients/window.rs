//! The size of a fair share.
//!
//! Between distant members, a fixed size would leave the links idle. So the share grows with the lowest recent latency of
//! a commit. It shrinks again while commits take much longer than that: further writes would then only lengthen the line.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crate::shard::Shared;
use crate::time::Instant;

/// The share grows by its base size for each such time that a commit takes.
const STEP: Duration = Duration::from_millis(10);

/// By default, this allows 8 MiB. Linux sends at most 4 MiB in a round trip, and a follower's write takes two.
const STEPS_MAX: usize = 32;

/// How long a latency counts as recent.
const RECENT: Duration = Duration::from_secs(10);

pub(crate) struct Window {
    shared: Arc<Shared>,
    base: usize,
    lowest: Duration,
    /// After this time, the next latency replaces `lowest`.
    valid_until: Instant,
    /// The growth that `lowest` allows.
    growth_max: usize,
}

impl Window {
    pub(super) const fn new(base: usize, shared: Arc<Shared>) -> Self {
        Self { shared, base, lowest: Duration::ZERO, valid_until: Instant(0), growth_max: 0 }
    }

    #[inline]
    pub(super) fn bytes(&self) -> usize {
        self.base.saturating_add(self.growth())
    }

    #[inline]
    pub(crate) fn growth(&self) -> usize {
        self.growth_max.saturating_sub(self.shared.late_bytes.load(Relaxed))
    }

    /// Notes the `latency` of a commit that took `bytes` of a share, while the shard had `queued` bytes unanswered.
    #[inline]
    pub(crate) fn note_commit(&mut self, latency: Duration, bytes: usize, queued: usize, now: Instant) {
        if latency < self.lowest || now >= self.valid_until {
            self.set_lowest(latency);
            self.valid_until = now + RECENT;
        } else if queued * self.shared.shards() >= self.base {
            // A flood raises all latencies. If it could raise the lowest one, it would enlarge its own share.
            self.valid_until = now + RECENT;
        }
        if self.growth_max > 0 && bytes > 0 {
            let is_late = latency > self.lowest + self.lowest / 2;
            let adjust = |late: usize| if is_late { late + bytes } else { late.saturating_sub(bytes) };
            self.shared.late_bytes.update(Relaxed, Relaxed, |late| adjust(late).min(self.growth_max));
            if is_late {
                self.shared.late_at.store(now.0, Relaxed);
            }
        }
    }

    /// Restores the full size once no commit has been slow for a while.
    pub(super) fn tick(&self, now: Instant) {
        if now.since(Instant(self.shared.late_at.load(Relaxed))) > RECENT {
            self.shared.late_bytes.store(0, Relaxed);
        }
    }

    /// A new session gives an idle shard its first estimate. The next commit replaces it: a local session needs no quorum.
    pub(crate) fn note_session(&mut self, latency: Duration, now: Instant) {
        if now >= self.valid_until {
            self.set_lowest(latency);
        }
    }

    /// Another leader may be nearer or farther.
    pub(crate) const fn expire(&mut self) {
        self.valid_until = Instant(0);
    }

    fn set_lowest(&mut self, latency: Duration) {
        let steps = (latency.div_duration_f32(STEP) as usize).min(STEPS_MAX);
        (self.lowest, self.growth_max) = (latency, self.base.saturating_mul(steps));
    }
}
