//! How long a leader waits before it passes its leadership to a preferred one. See "Preferred leaders" in the protocol guide.

use std::time::Duration;

use crate::time::Instant;
use crate::zab::Settings;

/// A preferred follower must have kept up for this many ticks. That is longer than a restart disturbs its clients.
const STEADY_TICKS: u32 = 15;

/// Each attempt doubles that time, so that a server which fails whenever it leads seldom gets the chance. With the default
/// tick, the longest time is about an hour.
const DOUBLINGS_MAX: u32 = 7;

/// The attempts are forgotten after twice the longest time.
const FORGET_TICKS: u32 = STEADY_TICKS << (DOUBLINGS_MAX + 1);

/// A leader that an operator has chosen stays for this many ticks.
const CHOSEN_TICKS: u32 = 300;

/// What a member remembers of earlier transfers. Each member counts them, because any of them may lead next.
#[derive(Default)]
pub(crate) struct Preference {
    attempts: u32,
    last_attempt: Instant,
    chosen_until: Instant,
}

impl Preference {
    /// Notes an attempt to pass the leadership to a preferred leader.
    pub(super) fn note_attempt(&mut self, now: Instant, settings: &Settings) {
        self.attempts = DOUBLINGS_MAX.min(self.recent_attempts(now, settings) + 1);
        self.last_attempt = now;
    }

    /// Notes that an operator has made this member the leader.
    pub(super) fn note_chosen(&mut self, now: Instant, settings: &Settings) {
        self.chosen_until = now + settings.ticks(CHOSEN_TICKS);
    }

    /// How long a preferred follower must have kept up. `None` if it is too early for any.
    pub(super) fn period(&self, now: Instant, settings: &Settings) -> Option<Duration> {
        let period = settings.ticks(STEADY_TICKS << self.recent_attempts(now, settings));
        let is_due = now >= self.chosen_until && (self.attempts == 0 || now.since(self.last_attempt) >= period);
        is_due.then_some(period)
    }

    fn recent_attempts(&self, now: Instant, settings: &Settings) -> u32 {
        if now.since(self.last_attempt) < settings.ticks(FORGET_TICKS) { self.attempts } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_doubles_up_to_an_hour_and_is_forgotten_after_two() {
        let (mut preference, settings, mut now) = (Preference::default(), Settings::default(), Instant(0));
        for seconds in [60, 120, 240, 480, 960, 1920, 3840, 3840] {
            preference.note_attempt(now, &settings);
            now = now + Duration::from_secs(seconds);
            assert_eq!(preference.period(now - Duration::from_secs(1), &settings), None);
            assert_eq!(preference.period(now, &settings), Some(Duration::from_secs(seconds)));
        }
        assert_eq!(preference.period(now + Duration::from_secs(3840), &settings), Some(Duration::from_secs(30)));
    }
}
