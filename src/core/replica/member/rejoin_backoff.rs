//! A member may refuse a leader to protect its own data (see `following/foreign_history.rs`). This module decides how
//! long the member then waits before it looks for a leader again.

use std::time::Duration;

use crate::time::Instant;

/// The initial backoff after this member has refused a leader. Each retry makes the leader send a whole snapshot, so
/// the backoff doubles each time, up to `RETRY_MAX`.
const RETRY_MIN: Duration = Duration::from_secs(60);
const RETRY_MAX: Duration = Duration::from_secs(3600);

/// The backoff state of a member that has refused a leader. The member keeps this state until it follows a leader
/// again. Each `wait` field holds the length of the most recent backoff.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum RejoinBackoff {
    #[default]
    None,
    /// The backoff is in progress. The member does not look for a leader before the time `until`.
    Waiting { until: Instant, wait: Duration },
    /// The backoff has ended. The member looks for a leader again, but does not vote.
    Retrying { wait: Duration },
}

impl RejoinBackoff {
    pub(super) const fn has_refused(self) -> bool {
        !matches!(self, Self::None)
    }

    /// The time at which this server resumes looking for a leader. `None` if the server is not waiting.
    pub(super) const fn waits_until(self) -> Option<Instant> {
        match self {
            Self::Waiting { until, .. } => Some(until),
            Self::None | Self::Retrying { .. } => None,
        }
    }

    /// Starts the next backoff.
    pub(super) fn refuse(&mut self, now: Instant) {
        let wait = match *self {
            Self::None => RETRY_MIN,
            Self::Waiting { wait, .. } | Self::Retrying { wait } => (wait * 2).min(RETRY_MAX),
        };
        *self = Self::Waiting { until: now + wait, wait };
    }

    /// Ends the backoff if it has expired.
    pub(super) fn tick(&mut self, now: Instant) {
        if let Self::Waiting { until, wait } = *self
            && now >= until
        {
            *self = Self::Retrying { wait };
        }
    }

    /// Clears the backoff. Call this when the member follows a leader again.
    pub(super) const fn clear(&mut self) {
        *self = Self::None;
    }
}
