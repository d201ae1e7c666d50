//! The two halves of S12: a member closes a session's connection before the leader lets that session expire. See "Time"
//! in the protocol guide.
//!
//! Both count from the start of the member's last lease. The member closes its connections when that lease ends, and the
//! leader waits somewhat longer.

use std::time::Duration;

use super::{Owner, Session, Sessions};
use crate::time::Instant;

/// What a leader knows of a learner that may have client connections.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Hold {
    /// The learner, as the owner of its sessions.
    pub owner: Owner,
    /// The learner has reported the activity of its clients up to this time.
    pub reported: Instant,
    /// By then, the learner has closed all its connections, unless it gets another lease.
    pub until: Instant,
    /// Whether it may have kept the connections of an earlier term, whose sessions have no owner yet.
    pub may_have_unowned: bool,
}

impl Hold {
    /// Whether the learner may have the connection of a session with this owner.
    pub fn may_have(&self, owner: Option<Owner>) -> bool {
        owner.map_or(self.may_have_unowned, |owner| owner == self.owner)
    }

    /// Whether the learner may have a live client of this session, whose `deadline` has passed.
    pub(super) fn covers(&self, session: &Session, deadline: Instant, now: Instant, tick: Duration) -> bool {
        // A client gives its connection up a third of its timeout before the deadline. A report lacks the last quarter tick.
        let timeout = Duration::from_millis(session.granted_ms.unsigned_abs().into());
        let has_given_up = self.reported + (timeout / 3).saturating_sub(tick / 4) >= deadline;
        self.may_have(session.owner) && !has_given_up && now < self.until
    }
}

impl Sessions {
    /// On a new leader: gives the sessions of other members their timeout from `since` on. None expires before `until`,
    /// because a member that has not joined may have their connections for that long.
    pub fn hold_unowned(&mut self, since: Instant, until: Instant) {
        let earliest = self.queue.bucket(until, 0);
        for session in self.by_id.values_mut().filter(|session| !session.closing && session.owner.is_none()) {
            session.expires = session.expires.max(self.queue.bucket(since, session.timeout_ms)).max(earliest);
        }
    }

    /// The owners that are connections of this server.
    pub fn local_owners(&self) -> impl Iterator<Item = Owner> {
        self.by_id.values().filter_map(|session| session.owner.filter(|owner| owner.as_learner().is_none()))
    }
}
