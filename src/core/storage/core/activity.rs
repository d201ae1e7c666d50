//! Tracks when the log last wrote a frame, so that background work can yield to clients.

use std::time::Duration;

use crate::time::Instant;

/// The log counts as idle after this long without a frame.
const IDLE: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct Activity {
    /// The current time, if the caller supplies it.
    now: Option<Instant>,
    /// When the last frame was submitted.
    appended_at: Option<Instant>,
    has_appended_since_tick: bool,
    /// Whether the log core had nothing to do between the last two ticks. It had no frame to write in that interval,
    /// and no snapshot was in progress at the second tick.
    was_idle_between_ticks: bool,
}

impl Activity {
    pub(super) fn set_time(&mut self, now: Instant) {
        self.now = Some(now);
    }

    pub(super) fn now(&self) -> Option<Instant> {
        self.now
    }

    pub(super) fn appended_at(&self) -> Option<Instant> {
        self.appended_at
    }

    pub(super) fn was_idle_between_ticks(&self) -> bool {
        self.was_idle_between_ticks
    }

    /// Whether the last frame was submitted so long ago that probably no client is waiting for the device.
    pub(super) fn is_idle(&self, now: Instant) -> bool {
        self.appended_at.is_none_or(|at| now.since(at) > IDLE)
    }

    pub(super) fn record_frame(&mut self) {
        self.appended_at = self.now;
        self.has_appended_since_tick = true;
    }

    /// Records that a frame was submitted again after its write ran out of space.
    pub(super) fn record_retry(&mut self) {
        self.appended_at = self.now;
    }

    /// Ends a tick interval. Returns whether the log had no frame to write during it.
    pub(super) fn end_tick(&mut self, is_quiet: bool, is_snapshotting: bool) -> bool {
        let was_idle = !self.has_appended_since_tick && is_quiet;
        self.was_idle_between_ticks = was_idle && !is_snapshotting;
        self.has_appended_since_tick = false;
        was_idle
    }
}
