//! The learner's lease: until when it may answer reads. It may miss the end of a session for two ticks at most.
//!
//! A packet from the leader does not show that this server is up to date. The packet may have waited in a backlog, or
//! in the socket while this process was suspended. So the learner asks the leader every half tick. The answer follows
//! everything that the leader has committed before, and the lease starts when the question was sent.
//!
//! The question is a REVALIDATE of session 0, which never exists. Apache's leaders answer it, too. The answer to a SYNC
//! might have to wait for the leader's disk.

use std::collections::VecDeque;
use std::time::Duration;

use super::{Learner, LearnerPhase};
use crate::ids::{SessionId, Zxid};
use crate::time::Instant;
use crate::wire::quorum::{PacketType, QuorumPacket, revalidate_to_bytes};
use crate::zab::QUESTIONS_MAX;

#[derive(Debug, Default)]
pub(super) struct Lease {
    /// When the learner sent the newest question that the leader has answered.
    start: Option<Instant>,
    /// When the unanswered questions were sent, oldest first.
    questions: VecDeque<Instant>,
    next_question: Instant,
}

impl Lease {
    /// The leader has answered the oldest question.
    pub(super) fn answered(&mut self) {
        self.start = self.questions.pop_front().or(self.start);
    }
}

impl Learner {
    /// Until when this learner may answer reads. The instant is in the past if it has to hear from its leader first.
    pub fn serves_until(&self) -> Instant {
        self.lease.start.map_or(Instant(0), |start| start + self.options.lease())
    }

    /// Asks the leader whether this learner is up to date, if a question is due. [`Learner::tick`] does so, too. Call it
    /// when clients should not wait for that: when the learner starts to serve, and after this process was suspended.
    pub fn renew_lease(&mut self, now: Instant) {
        if self.asks_at().is_some_and(|due| due <= now) {
            self.lease.questions.push_back(now);
            self.lease.next_question = now + Duration::from_millis((self.options.tick_ms / 2).max(1));
            let data = revalidate_to_bytes(SessionId::NONE, 0);
            self.send(QuorumPacket::with_data(PacketType::REVALIDATE, Zxid(-1), data));
        }
    }

    /// When the next question is due. It does not wait for earlier answers, so a slow link leaves no gap between leases.
    pub(super) fn asks_at(&self) -> Option<Instant> {
        let may_ask = self.phase == LearnerPhase::Following && self.lease.questions.len() < QUESTIONS_MAX;
        may_ask.then_some(self.lease.next_question)
    }
}
