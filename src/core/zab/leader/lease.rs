//! The leader's lease: the time until which it may answer reads without asking a quorum.
//!
//! The lease limits how stale those reads can be. For example, a new leader may take over and end a client's session
//! without the old leader's knowledge. The old leader then stops answering that client within two ticks.
//!
//! The lease counts from the time when the leader sent the newest round of pings that a quorum has answered. An answer
//! proves only that the follower still followed this leader when the ping was sent. Counting from when the leader reads
//! the answers would be unsafe. The answers may have waited in the socket while the leader's process was suspended.
//!
//! Only answers to pings renew the lease, because other packets may have waited in a backlog for an unknown time.
//!
//! On a saturated link, the pings can be delayed so much that the lease expires. The ensemble recovers from this by
//! itself. Without a lease, all members stop taking requests, so the backlog drains and the pings get through again.

use std::collections::VecDeque;

use super::link::Handshake;
use super::{Leader, LeaderPhase};
use crate::ids::SessionId;
use crate::time::Instant;

/// The start times of the ping rounds. The leader uses them to determine when a quorum last confirmed its leadership.
#[derive(Debug, Default)]
pub(super) struct Rounds {
    /// The number and start time of each ping round that no quorum has answered yet, oldest first.
    open: VecDeque<(u64, Instant)>,
    /// The start time of the newest ping round that a quorum has answered. At that time, a quorum still followed this
    /// leader.
    confirmed_at: Option<Instant>,
}

impl Rounds {
    pub(super) fn began(&mut self, round: u64, now: Instant) {
        self.open.push_back((round, now));
    }

    /// Records that a quorum has answered the pings of `round`. This also confirms all earlier rounds.
    pub(super) fn confirmed(&mut self, round: u64) {
        while let Some((_, began)) = self.open.pop_front_if(|(open, _)| *open <= round) {
            self.confirmed_at = self.confirmed_at.max(Some(began));
        }
    }
}

impl Leader {
    /// The time until which this leader may answer reads. The result is in the past if the leader has no valid lease. A
    /// quorum must then confirm the leader before it answers reads.
    pub fn serves_until(&self) -> Instant {
        self.rounds.confirmed_at.map_or(Instant(0), |confirmed_at| confirmed_at + self.options.lease())
    }

    /// Call this after the process was suspended. Pings the learners at once to check that a quorum still follows.
    pub fn woke_up(&mut self, now: Instant) {
        if self.phase == LeaderPhase::Established {
            self.now = now;
            self.ping_all();
        }
    }

    /// Answers the learners' requests to renew their leases. An answer tells the learner that it is still up to date.
    ///
    /// The leader answers a request only after a quorum has confirmed its leadership with a recent round of pings.
    /// Otherwise the learner's lease could last much longer than the leader's own, while a new leader takes over.
    ///
    /// A round is recent if it began after the request arrived, or at most a quarter tick before. If there is no such
    /// round yet, the leader starts one.
    pub(super) fn answer_questions(&mut self) {
        if self.links.values().all(|link| link.questions.is_empty()) {
            return;
        }
        let quarter_tick = self.options.settings.half_tick() / 2;
        let covers = |round: Option<Instant>, asked: Instant| round.is_some_and(|round| asked <= round + quarter_tick);
        let confirmed_at = self.rounds.confirmed_at;
        for id in self.links_in(Handshake::Serving) {
            while let Some(link) = self.links.get_mut(&id)
                && link.questions.pop_front_if(|asked| covers(confirmed_at, *asked)).is_some()
            {
                self.revalidated(id, SessionId::NONE, false);
            }
        }
        let newest_round = self.rounds.open.back().map(|(_, began)| *began);
        if self.links.values().filter_map(|link| link.questions.back()).any(|asked| !covers(newest_round, *asked)) {
            self.ping_all();
        }
    }
}
