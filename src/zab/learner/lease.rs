//! The learner's lease: until when it may answer reads. It may miss the end of a session for two ticks at most.
//!
//! The leader pings every half tick, so a packet from it shows that this server's state is current. After this process was suspended,
//! packets may have waited in the socket, and the connection may be closed after them. So the learner asks the leader. The answer shows
//! that the state was current when the process resumed.
//!
//! The learner also asks if the leader was silent for most of a tick. The leader may have a longer `tickTime`, for example while an
//! operator changes it on one member after the other, and clients must not wait for its next ping.
//!
//! The question is a REVALIDATE of session 0, which never exists. Every leader answers it at once, after everything that it has committed
//! before. The answer to a SYNC might have to wait for the leader's disk or a slow quorum.

use std::time::Duration;

use super::{Learner, LearnerPhase};
use crate::ids::{SessionId, Zxid};
use crate::time::Instant;
use crate::wire::quorum::{PacketType, QuorumPacket, revalidate_to_bytes};

/// How current the state is.
#[derive(Debug)]
pub(super) struct Currency {
    /// It was current at this instant.
    at: Instant,
    /// When this process resumed after a suspension. While this is set, packets from the leader may be stale.
    woke_up: Option<Instant>,
    /// Questions that the leader has not answered.
    unanswered: u32,
}

impl Currency {
    pub(super) const fn new(now: Instant) -> Self {
        Self { at: now, woke_up: None, unanswered: 0 }
    }

    /// A packet came.
    pub(super) const fn heard(&mut self, now: Instant) {
        if self.woke_up.is_none() {
            self.at = now;
        }
    }

    /// The leader has answered the oldest question. The last one was asked after the process woke up.
    pub(super) fn answered(&mut self) {
        self.unanswered = self.unanswered.saturating_sub(1);
        if self.unanswered == 0
            && let Some(woke_up) = self.woke_up.take()
        {
            self.at = self.at.max(woke_up);
        }
    }
}

impl Learner {
    /// Until when this learner may answer reads. The time is in the past if it must hear from the leader first.
    pub fn serves_until(&self) -> Instant {
        self.currency.at + self.options.lease()
    }

    /// This process was suspended and has resumed.
    pub fn woke_up(&mut self, now: Instant) {
        self.currency.woke_up = Some(now);
        self.ask_if_woken();
    }

    /// Asks the leader to confirm the lease if this process was suspended and synchronization is complete.
    pub(super) fn ask_if_woken(&mut self) {
        if self.currency.woke_up.is_some() && self.phase == LearnerPhase::Following {
            self.ask_leader();
        }
    }

    /// When to ask a silent leader. A leader with the same `tickTime` pings before then.
    pub(super) fn asks_at(&self) -> Option<Instant> {
        let silence = Duration::from_millis(self.options.tick_ms * 3 / 4);
        (self.phase == LearnerPhase::Following && self.currency.unanswered == 0).then(|| self.currency.at + silence)
    }

    pub(super) fn ask_leader(&mut self) {
        self.currency.unanswered += 1;
        let data = revalidate_to_bytes(SessionId::NONE, 0);
        self.send(QuorumPacket::with_data(PacketType::REVALIDATE, Zxid(-1), data));
    }
}
