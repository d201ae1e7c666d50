//! Tracks and renews a learner's lease: the time until which it may answer reads without a new confirmation from the
//! leader.
//!
//! A learner may answer reads only while it holds a lease, which the leader renews. This limits how stale a read can
//! be. For example, if the leader ends a session, the learner stops answering that session's reads within a lease.
//!
//! To renew its lease, the learner sends the leader a lease request every half tick. The leader's answer cannot
//! overtake earlier commits. So when the answer arrives, the learner has received everything that was committed before
//! it sent the request. The renewed lease therefore counts from the time when the request was sent.
//!
//! An ordinary packet from the leader cannot renew the lease, because it may be old. It may have waited in a backlog,
//! or in the socket while this process was suspended.
//!
//! On the wire, a lease request is a REVALIDATE packet for session 0. No such session exists, but every leader answers
//! the packet, including an Apache leader. A SYNC packet would be a worse choice, because its answer might have to wait
//! for the leader's disk. For the same reason, the request also serves as a probe of a leader that seems silent.
//!
//! The answer's flag says whether the followers can replace the leader quickly. An Apache leader never sets it.

use std::collections::VecDeque;
use std::time::Duration;

use super::{AbandonReason, Learner, LearnerPhase};
use crate::ids::{SessionId, Zxid};
use crate::time::Instant;
use crate::wire::quorum::{PacketType, QuorumPacket, revalidate_to_bytes};
use crate::wire::timing::Terms;
use crate::zab::LEASE_REQUESTS_MAX;

#[derive(Debug, Default)]
pub(super) struct Lease {
    /// The start of the current lease. When the leader answers a lease request, the lease starts at the time when the
    /// learner sent that request.
    start: Option<Instant>,
    /// When the unanswered lease requests were sent, oldest first.
    lease_requests: VecDeque<Instant>,
    next_request: Instant,
    /// The last round trips, newest first.
    round_trips: [Duration; 5],
    can_fail_over: bool,
    /// The leader's times, if it has sent them.
    terms: Option<Terms>,
}

impl Lease {
    /// Records that the leader has answered the oldest pending lease request. The lease now starts at the time when
    /// that request was sent.
    pub(super) fn answered(&mut self, now: Instant, can_fail_over: bool) {
        let Some(sent) = self.lease_requests.pop_front() else { return };
        (self.start, self.can_fail_over) = (Some(sent), can_fail_over);
        self.round_trips.rotate_right(1);
        self.round_trips[0] = now.since(sent);
    }
}

impl Learner {
    /// Returns the time until which this learner may answer reads. If that time is in the past, the leader must first
    /// renew the lease.
    pub fn serves_until(&self) -> Instant {
        // An Apache leader that hears nothing expires all sessions, and says so to each client that tries it. It steps
        // down up to a tick after `syncLimit`, so the clients must not leave sooner.
        let settings = &self.options.settings;
        let length = self.lease_length() + settings.ticks(self.has_apache_leader().into());
        self.lease.start.map_or(Instant(0), |start| start + length)
    }

    /// The leader keeps this server's sessions only as long as its own settings say.
    fn lease_length(&self) -> Duration {
        let own = self.options.settings.lease();
        self.lease.terms.map_or(own, |terms| own.min(terms.lease))
    }

    pub(super) fn accept_terms(&mut self, data: &[u8]) -> Result<(), AbandonReason> {
        let terms = Terms::decode(data).filter(|terms| !terms.lease.is_zero());
        self.lease.terms = Some(terms.ok_or_else(|| AbandonReason::protocol("TERMS is invalid".to_owned()))?);
        Ok(())
    }

    /// How long the leases of this term can outlast this learner's last answer to a ping. Zero if the leader has not said.
    pub fn leaders_hold(&self) -> Duration {
        self.lease.terms.map_or(Duration::ZERO, |terms| terms.hold)
    }

    /// Sends a lease request to the leader if one is due. Call this when the learner starts to serve, or its clients wait
    /// for the next [`Learner::tick`].
    pub fn renew_lease(&mut self, now: Instant) {
        if self.next_lease_request().is_some_and(|due| due <= now) {
            self.lease.lease_requests.push_back(now);
            self.lease.next_request = now + self.options.settings.half_tick().min(self.lease_length() / 4);
            let data = revalidate_to_bytes(SessionId::NONE, 0);
            self.send(QuorumPacket::with_data(PacketType::REVALIDATE, Zxid(-1), data));
        }
    }

    /// Sends a lease request at once, unless one is unanswered.
    pub fn probe(&mut self, now: Instant) {
        if self.lease.lease_requests.is_empty() {
            self.lease.next_request = now;
            self.renew_lease(now);
        }
    }

    /// When the oldest unanswered lease request was sent.
    pub fn probed(&self) -> Option<Instant> {
        self.lease.lease_requests.front().copied()
    }

    /// The median time that the last lease requests have taken.
    pub fn round_trip(&self) -> Duration {
        let mut sorted = self.lease.round_trips;
        sorted.sort_unstable();
        sorted[sorted.len() / 2]
    }

    /// The leader's last word on [`Leader::can_fail_over`](crate::zab::Leader::can_fail_over).
    pub const fn can_fail_over(&self) -> bool {
        self.lease.can_fail_over
    }

    /// When the next lease request is due. The learner sends it even if earlier requests are unanswered, so that a slow
    /// link causes no gap between leases.
    pub(super) fn next_lease_request(&self) -> Option<Instant> {
        let can_request = self.phase == LearnerPhase::Following && self.lease.lease_requests.len() < LEASE_REQUESTS_MAX;
        can_request.then_some(self.lease.next_request)
    }
}
