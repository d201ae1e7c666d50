//! The size of a fair share.
//!
//! Between distant members, a fixed size would leave the links idle. So a full share grows, as far as the lowest recent
//! latency of a commit allows. It shrinks while commits take much longer than that: further writes would only lengthen the
//! line. It must not begin large, or the start of a flood would block a narrow link for seconds.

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
        self.growth_max.min(self.shared.share_growth.load(Relaxed))
    }

    /// Notes the `latency` of a commit that took `bytes` of a share, while the shard had `queued` bytes unanswered.
    /// `is_awaited` says whether connections wait for a share.
    #[inline]
    pub(super) fn note_commit(
        &mut self,
        latency: Duration,
        bytes: usize,
        queued: usize,
        is_awaited: bool,
        now: Instant,
    ) {
        if latency < self.lowest || now >= self.valid_until {
            self.set_lowest(latency);
            self.valid_until = now + RECENT;
        } else if queued * self.shared.shards() >= self.base {
            // A flood raises all latencies. If it could raise the lowest one, it would enlarge its own share.
            self.valid_until = now + RECENT;
        }
        if self.growth_max == 0 || bytes == 0 {
            return;
        }
        let delay = latency - self.lowest;
        if delay > self.lowest / 2 {
            self.adjust(|growth| growth.saturating_sub(bytes));
        } else if is_awaited || queued >= self.bytes() {
            // The share doubles with each round trip, or quadruples if that cannot make commits late.
            let factor = if delay <= self.lowest / 8 { 3 } else { 1 };
            self.adjust(|growth| growth.saturating_add(factor * bytes));
        }
    }

    fn adjust(&self, change: impl Fn(usize) -> usize) {
        self.shared.share_growth.update(Relaxed, Relaxed, |growth| change(growth).min(self.growth_max));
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
