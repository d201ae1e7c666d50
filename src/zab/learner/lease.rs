//! The learner's lease, which limits how long it may answer reads. After a session has ended, a learner may keep
//! answering that session's reads for at most two ticks.
//!
//! A packet from the leader does not show that this server is up to date. The packet may have waited in a backlog, or
//! in the socket while this process was suspended. So the learner sends the leader a lease request every half tick. The
//! answer arrives after all of the leader's earlier commits, and the lease starts at the time the request was sent.
//!
//! The request is a REVALIDATE of session 0, which never exists. Apache's leaders answer it too. SYNC is not used,
//! because its answer might have to wait for the leader's disk.

use std::collections::VecDeque;
use std::time::Duration;

use super::{Learner, LearnerPhase};
use crate::ids::{SessionId, Zxid};
use crate::time::Instant;
use crate::wire::quorum::{PacketType, QuorumPacket, revalidate_to_bytes};
use crate::zab::QUESTIONS_MAX;

#[derive(Debug, Default)]
pub(super) struct Lease {
    /// The time at which the learner sent the newest lease request that the leader has answered.
    start: Option<Instant>,
    /// When the unanswered lease requests were sent, oldest first.
    questions: VecDeque<Instant>,
    next_question: Instant,
}

impl Lease {
    /// Records that the leader has answered the oldest lease request.
    pub(super) fn answered(&mut self) {
        self.start = self.questions.pop_front().or(self.start);
    }
}

impl Learner {
    /// Returns the time until which this learner may answer reads. If that time is in the past, the leader must first
    /// renew the lease.
    pub fn serves_until(&self) -> Instant {
        self.lease.start.map_or(Instant(0), |start| start + self.options.lease())
    }

    /// Sends a lease request to the leader if one is due, as [`Learner::tick`] does. Call it when clients should not
    /// wait for the next tick: when the learner starts to serve, and after this process was suspended.
    pub fn renew_lease(&mut self, now: Instant) {
        if self.asks_at().is_some_and(|due| due <= now) {
            self.lease.questions.push_back(now);
            self.lease.next_question = now + Duration::from_millis((self.options.tick_ms / 2).max(1));
            let data = revalidate_to_bytes(SessionId::NONE, 0);
            self.send(QuorumPacket::with_data(PacketType::REVALIDATE, Zxid(-1), data));
        }
    }

    /// When the next lease request is due. The learner sends it even if earlier requests are unanswered, so that a slow
    /// link causes no gap between leases.
    pub(super) fn asks_at(&self) -> Option<Instant> {
        let may_ask = self.phase == LearnerPhase::Following && self.lease.questions.len() < QUESTIONS_MAX;
        may_ask.then_some(self.lease.next_question)
    }
}
