//! Finds a preferred leader among the followers. See "Preferred leaders" in the protocol guide.

use std::time::Duration;

use super::Leader;
use super::link::{Handshake, Link};
use crate::ids::ServerId;

impl Leader {
    /// Call this every half tick.
    pub(super) fn note_steady_followers(&mut self) {
        let (now, settings) = (self.now, &self.options.settings);
        for link in self.links.values_mut() {
            let is_silent = link.pings.front().is_some_and(|(.., sent)| now.since(*sent) >= settings.ticks(1));
            let lags = is_silent || link.lag.is_overdue(now, settings.half_tick());
            let is_steady = link.is_following() && link.has_acked_up_to_date && link.disk_room.record_len > 0 && !lags;
            link.steady_since = is_steady.then(|| link.steady_since.unwrap_or(now));
        }
    }

    /// The first of the `preferred` voters that has followed without lag for `period`. There is none while a transfer would
    /// cost any learner its connections or its synchronization.
    pub fn steady_follower(&self, preferred: &[ServerId], period: Duration) -> Option<ServerId> {
        if !self.links.values().all(|link| link.stage == Handshake::Greeting || link.hears_of_transfers()) {
            return None;
        }
        let has_vote = |id: ServerId| self.membership().is_participant(id) && self.membership().weight(id) != 0;
        let is_steady = |link: &Link| link.steady_since.is_some_and(|since| self.now.since(since) >= period);
        let is_ready = |id| has_vote(id) && self.links.values().any(|link| link.server == id && is_steady(link));
        preferred.iter().copied().find(|id| is_ready(*id))
    }
}
