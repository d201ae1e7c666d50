//! Slows down commits for a voter that cannot catch up because clients write too fast.
//!
//! Clients can write as fast as the ensemble's disks allow. A joining voter's disk is usually no faster, so that voter
//! would never catch up. Until it does, the ensemble tolerates one failure fewer. A learner catches up only if
//! clients write less during one round trip than the leader's [`History`] holds.
//!
//! The leader measures a catch-up in *passes*. In each pass, it sends the records that were committed during the
//! previous pass. Normally, each pass is much smaller than the previous one. If a pass does not shrink by half, the
//! leader starts a *slowdown*: it halves the rate at which it commits. To clients, this looks like a slower disk.
//!
//! These rules limit the harm that a very slow or hostile learner can do:
//! - Only a voter can slow down commits. An observer or a server outside the configuration cannot.
//! - The commit rate stays at or above two pieces of the history per second, which is 8 MiB/s.
//! - A slowdown delays a commit by about one second at most ([`DELAY_MAX`]).
//! - A slowdown ends if the voter falls further behind, or if the voter takes too long to join
//!   ([`SLOWDOWN_FACTOR_MAX`]).
//! - After a slowdown, the leader runs at full speed for at least as long as that slowdown lasted.

use std::time::Duration;

use super::link::{Handshake, Link, Pass};
use super::{Leader, LeaderAction, LinkId, OUTSTANDING_MAX};
use crate::time::Instant;
use crate::zab::History;

/// The lowest commit rate, in pieces ([`History::piece_bytes`]) per second.
const PIECES_PER_SECOND_MIN: u64 = 2;

/// The leader commits early if the waiting proposals would need longer than this to commit. Some clients keep
/// sending without waiting for responses. Their proposals would otherwise pile up until all new requests have to wait.
const DELAY_MAX: Duration = Duration::from_secs(1);

/// A slowdown lasts at most this many times as long as the pass that caused it.
const SLOWDOWN_FACTOR_MAX: u32 = 16;

/// The maximum duration of a slowdown. A learner can make a pass last as long as it likes.
const SLOWDOWN_MAX: Duration = Duration::from_secs(600);

/// Timers fire late. Later commits may make up for this much lost time.
const SLACK: Duration = Duration::from_millis(10);

/// Whether the leader is slowing down its commits.
#[derive(Clone, Copy, Debug)]
pub(super) enum Throttle {
    /// The leader runs at full speed. A pass that began before `cooldown_until` cannot cause a slowdown.
    Off {
        cooldown_until: Instant,
    },
    On(Slowdown),
}

impl Throttle {
    pub(super) const fn is_on(&self) -> bool {
        matches!(self, Self::On(_))
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Slowdown {
    /// The link of the voter that is catching up.
    link: LinkId,
    bytes_per_second: u64,
    /// How far the voter was behind when the slowdown began, in bytes. A larger pass ends the slowdown.
    behind_bytes: u64,
    began: Instant,
    expires_at: Instant,
    /// The next batch may commit at this time.
    resumes_at: Instant,
}

impl Slowdown {
    /// The time that it takes to commit `bytes` at this rate.
    const fn time_for(&self, bytes: usize) -> Duration {
        Duration::from_micros(bytes as u64 * 1_000_000 / self.bytes_per_second)
    }
}

impl Leader {
    /// The total size of the records that have been committed in this term.
    const fn committed_bytes(&self) -> u64 {
        self.proposed_bytes - self.outstanding.record_bytes() as u64
    }

    fn is_joining_voter(&self, link: &Link) -> bool {
        link.stage < Handshake::Serving && !link.observer && self.options.configurations.is_participant(link.server)
    }

    /// Returns the first pass of a catch-up that begins now.
    pub(super) fn first_pass(&self, history: &History) -> Pass {
        Pass { began: self.now, through: history.last_record(), committed_bytes: self.committed_bytes(), bytes: None }
    }

    /// Starts the next pass for the learner on link `id`, if the current pass has been sent. Starts a slowdown
    /// if the learner gains too slowly.
    pub(super) fn advance_pass(&mut self, id: LinkId, history: &History) {
        let next = self.first_pass(history);
        let Some(link) = self.links.get_mut(&id) else { return };
        let Some(ended) = link.pass.filter(|pass| link.flushed >= pass.through) else { return };
        let behind_bytes = next.committed_bytes - ended.committed_bytes;
        link.pass = Some(Pass { bytes: Some(behind_bytes), ..next });

        // If clients write more than twice as fast as the learner receives, half the rate would not help.
        let gains_slowly = ended.bytes.is_some_and(|sent| sent / 2 < behind_bytes && behind_bytes < 2 * sent);
        let has_cooled_down =
            matches!(self.throttle, Throttle::Off { cooldown_until } if cooldown_until <= ended.began);
        if gains_slowly && has_cooled_down && self.is_joining_voter(&self.links[&id]) {
            self.slow_down(id, behind_bytes, self.now.since(ended.began), history.piece_bytes() as u64);
        }
    }

    /// Halves the commit rate after a pass that took `took`. During that pass, `behind_bytes` were committed.
    fn slow_down(&mut self, link: LinkId, behind_bytes: u64, took: Duration, piece_bytes: u64) {
        let rate = u64::try_from(u128::from(behind_bytes) * 1_000_000 / took.as_micros().max(1)).unwrap_or(u64::MAX);
        let bytes_per_second = (rate / 2).max(piece_bytes.saturating_mul(PIECES_PER_SECOND_MIN));
        // A voter that lacks only one piece gets it at once, and then joins.
        if behind_bytes > piece_bytes && (1..rate).contains(&bytes_per_second) {
            let (began, expires_at) = (self.now, self.now + SLOWDOWN_MAX.min(took * SLOWDOWN_FACTOR_MAX));
            let slowdown = Slowdown { link, bytes_per_second, behind_bytes, began, expires_at, resumes_at: began };
            self.throttle = Throttle::On(slowdown);
            self.act(LeaderAction::Throttled { server: self.links[&link].server, bytes_per_second });
        }
    }

    /// Ends the slowdown if the voter has joined or left, or if the slowdown does not help.
    pub(super) fn end_slowdown_if_done(&mut self) {
        let Throttle::On(slowdown) = self.throttle else { return };
        let pass = self.links.get(&slowdown.link).filter(|link| self.is_joining_voter(link)).and_then(|link| link.pass);
        let gains = |pass: Pass| self.committed_bytes() - pass.committed_bytes <= slowdown.behind_bytes;
        if !pass.is_some_and(gains) || self.now >= slowdown.expires_at {
            self.throttle = Throttle::Off { cooldown_until: self.now + self.now.since(slowdown.began) };
            self.act(LeaderAction::Unthrottled);
        }
    }

    /// Returns how many of the acknowledged batches may commit now.
    pub(super) fn batches_allowed(&self) -> usize {
        let Throttle::On(slowdown) = &self.throttle else { return usize::MAX };
        let is_backlogged = slowdown.resumes_at.since(self.now) + slowdown.time_for(self.outstanding.record_bytes())
            > DELAY_MAX
            || self.outstanding.len() >= OUTSTANDING_MAX / 2
            || self.outstanding.record_bytes() >= self.uncommitted_max() / 2;
        usize::from(slowdown.resumes_at <= self.now || is_backlogged)
    }

    /// Delays the next commit, after a commit of `bytes`. Does nothing outside a slowdown.
    pub(super) fn charge_commit(&mut self, bytes: usize) {
        if let Throttle::On(slowdown) = &mut self.throttle {
            slowdown.resumes_at = slowdown.resumes_at.clamp(self.now - SLACK, self.now) + slowdown.time_for(bytes);
        }
    }

    /// The time at which delayed commits continue. `None` if no commit is being delayed.
    pub(super) fn commits_resume_at(&self) -> Option<Instant> {
        let Throttle::On(slowdown) = &self.throttle else { return None };
        Some(slowdown.resumes_at).filter(|at| self.now < *at && !self.outstanding.is_empty())
    }
}
