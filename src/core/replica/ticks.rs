//! Decides when the replica gets a tick, and which ticks it ignores because this process was paused.

use std::time::Duration;

use super::event::Options;
use crate::time::Instant;

/// The longest interval between two ticks of a member. They drive the timeouts of elections and links.
const MEMBER_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct Ticks {
    interval: Duration,
    /// A tick that is later than this shows a pause. Ticks are then ignored for as long.
    lateness_max: Duration,
    next: Instant,
    /// Heartbeats may still be unread in the sockets after a pause. A tick would then time out healthy peers.
    quiet_until: Instant,
}

impl Ticks {
    pub(super) fn new(options: &Options, is_member: bool, now: Instant) -> Self {
        let interval = options.tick_period.min(Duration::from_millis(options.container_check_interval_ms));
        let interval = if is_member { interval.min(MEMBER_INTERVAL) } else { interval };
        Self { interval, lateness_max: options.tick_period, next: now + interval, quiet_until: now }
    }

    pub(super) const fn interval(&self) -> Duration {
        self.interval
    }

    /// When the next periodic tick is due.
    pub(super) const fn next(&self) -> Instant {
        self.next
    }

    /// Records a tick, whether or not it is then ignored.
    pub(super) fn note(&mut self, now: Instant) {
        if now.since(std::mem::replace(&mut self.next, now + self.interval)) > self.lateness_max {
            self.quiet_until = now + self.lateness_max;
        }
    }

    pub(super) fn is_quiet(&self, now: Instant) -> bool {
        now < self.quiet_until
    }
}
