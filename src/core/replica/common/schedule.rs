//! Decides when sessions may expire, and when container znodes are checked for removal. These timers keep running when
//! the server changes its role. A late tick also shows that this process was paused.

use std::time::Duration;

use crate::pipeline::ContainerCheck;
use crate::replica::event::Options;
use crate::time::Instant;

/// A running member ticks far more often than this.
const PAUSE: Duration = Duration::from_millis(200);

/// The time between two slices of a check for containers. A slice takes about as long.
const SLICE_PAUSE: Duration = Duration::from_millis(1);

/// The timers of periodic maintenance.
pub(crate) struct Schedule {
    ticked: Instant,
    /// The end of this process's last pause, as of the last tick.
    running_since: Instant,
    /// The end and the length of the last pause that the host has reported.
    pause: Option<(Instant, Duration)>,
    /// No session expires before this time.
    expires_from: Instant,
    containers_checked: Instant,
    /// The check in progress, and when its next slice is due.
    container_check: Option<(Box<ContainerCheck>, Instant)>,
    container_interval_ms: u64,
    containers_per_minute_max: u32,
}

impl Schedule {
    pub(super) const fn new(options: &Options, now: Instant) -> Self {
        Self {
            ticked: now,
            running_since: now,
            pause: None,
            expires_from: now,
            containers_checked: now,
            container_check: None,
            container_interval_ms: options.container_check_interval_ms,
            containers_per_minute_max: options.containers_per_minute_max,
        }
    }

    /// Records a timer event. `tick` is `tickTime`.
    pub(crate) fn note_tick(&mut self, now: Instant, tick: Duration) {
        self.running_since = self.running_since(now);
        if now.since(std::mem::replace(&mut self.ticked, now)) > tick {
            // The process was paused, so delay session expiry by a tick. This gives the leader time to ping its
            // learners, whose responses report which clients are still active.
            self.expires_from = now + tick;
        }
    }

    /// On a member: the end of this process's last pause. The silence of others before that time proves nothing.
    pub(super) fn running_since(&self, now: Instant) -> Instant {
        if now.since(self.ticked) > PAUSE { now } else { self.running_since }
    }

    pub(crate) const fn note_pause(&mut self, now: Instant, length: Duration) {
        self.pause = Some((now, length));
    }

    /// A pause explains nothing in a role that began after it.
    pub(crate) const fn forget_pause(&mut self) {
        self.pause = None;
    }

    pub(super) fn pause_after(&self, time: Instant) -> Option<Duration> {
        self.pause.filter(|(end, _)| *end >= time).map(|(_, length)| length)
    }

    pub(crate) fn allows_expiry(&self, now: Instant) -> bool {
        now >= self.expires_from
    }

    /// Returns the check for containers if its next slice is due. It begins a new one after each interval. Unless the
    /// check has ended, return it with [`Self::pause_container_check`].
    pub(crate) fn take_container_check(&mut self, now: Instant) -> Option<Box<ContainerCheck>> {
        if self.container_check.is_some() {
            return self.container_check.take_if(|(_, due)| now >= *due).map(|(check, _)| check);
        }
        let (elapsed_ms, interval_ms) =
            (now.since(self.containers_checked).as_millis(), u128::from(self.container_interval_ms));
        if elapsed_ms < interval_ms {
            return None;
        }
        self.containers_checked = now;
        // Scale the per-minute limit to the time since the last check. A new leader's was long ago.
        let share = u128::from(self.containers_per_minute_max) * elapsed_ms.min(interval_ms.max(60_000)) / 60_000;
        Some(Box::new(ContainerCheck::new(usize::try_from(share.max(1)).unwrap_or(usize::MAX))))
    }

    pub(crate) fn pause_container_check(&mut self, check: Box<ContainerCheck>, now: Instant) {
        self.container_check = Some((check, now + SLICE_PAUSE));
    }

    pub(super) fn end_container_check(&mut self) {
        self.container_check = None;
    }

    /// When a tick should continue the check for containers. If a leader has let that time pass, it waits for something else.
    pub(crate) fn timer(&self) -> Option<Instant> {
        self.container_check.as_ref().map(|(_, due)| *due).filter(|due| *due > self.ticked)
    }
}
