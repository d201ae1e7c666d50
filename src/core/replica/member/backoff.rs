//! Backoff after failed attempts to lead or to follow.

use std::time::Duration;

use super::options::MemberOptions;

/// How many ticks an elected leader initially waits for a quorum to connect. The wait doubles after each failure, up to
/// `initLimit`.
const EPOCH_TIMEOUT_TICKS: u64 = 2;

/// After this many consecutive failures to join a leader, the server waits for `DIAL_PAUSE` before it connects again.
/// Each further failure doubles the pause. The doubling stops after `DIAL_DOUBLINGS_MAX` steps. The pause never exceeds
/// an eighth of `initLimit`.
const IMMEDIATE_RETRIES: u32 = 3;
const DIAL_PAUSE: Duration = Duration::from_millis(16);
const DIAL_DOUBLINGS_MAX: u32 = 6;

/// After this many failures to join a leader, no better candidate is expected. That takes 6 s with the default
/// `finalizeWait`.
const PATIENT_JOINS: u32 = 4;

/// Counts failures since this member last served clients.
#[derive(Default)]
pub(crate) struct Backoff {
    /// How many times this member won an election but then failed to establish an epoch.
    failed_terms: u32,
    /// The number of failed attempts to join a leader.
    failed_joins: u32,
}

impl Backoff {
    pub(super) const fn count_failed_term(&mut self) {
        self.failed_terms = self.failed_terms.saturating_add(1);
    }

    /// Counts a failure to join a leader, and returns how long to avoid that server as a candidate. The time lets the
    /// others finish an election. It doubles, so that members that fail at different times soon avoid it together.
    pub(super) fn count_failed_join(&mut self, options: &MemberOptions) -> Duration {
        self.failed_joins = self.failed_joins.saturating_add(1);
        let doubled = options.finalize_wait().saturating_mul(2_u32.saturating_pow(self.failed_joins));
        doubled.min(options.zab().init_timeout())
    }

    pub(super) const fn failed_joins(&self) -> u32 {
        self.failed_joins
    }

    /// Whether the others have had time to start, and to elect another candidate.
    pub(super) const fn has_tried_others(&self) -> bool {
        self.failed_joins >= PATIENT_JOINS
    }

    /// How long an elected leader waits for a quorum to connect, in milliseconds.
    pub(super) fn epoch_timeout_ms(&self, options: &MemberOptions) -> u64 {
        let zab = options.zab();
        let first = zab.epoch_wait_max_ms.unwrap_or_else(|| EPOCH_TIMEOUT_TICKS * u64::from(zab.tick_ms));
        first.max(1).saturating_mul(2_u64.saturating_pow(self.failed_terms))
    }

    /// Returns the backoff before connecting to a leader. The first retries are immediate, because the leader may still
    /// be starting.
    ///
    /// Later retries need a backoff, because a leader may disconnect a learner again and again. For example, the
    /// learner may have accepted a later epoch than the leader's. An Apache leader then disconnects it on every
    /// attempt, until that leader's term ends. Without backoff, the learner would retry a hundred times per second,
    /// flooding the leader and the log output.
    pub(super) fn pause_before_dial(&self, options: &MemberOptions) -> Option<Duration> {
        let doublings = self.failed_joins.checked_sub(IMMEDIATE_RETRIES)?.min(DIAL_DOUBLINGS_MAX);
        Some((DIAL_PAUSE * 2_u32.pow(doublings)).min(options.zab().init_timeout() / 8))
    }
}
