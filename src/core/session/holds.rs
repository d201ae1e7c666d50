//! The two halves of S12: a member closes a session's connection before the leader lets that session expire. See "Time"
//! in the protocol guide.
//!
//! Both count from the member's last lease. The member closes the connection after three quarters of the session's
//! *span*, and the leader waits for all of it. The rest covers the drift of the clocks, and lets the client reconnect.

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
    /// The learner's last lease began no later than this.
    pub since: Instant,
    /// The learner may keep any connection until this time, however short its session is.
    pub at_least_until: Instant,
    /// The longest span of any session.
    pub span_max: Duration,
}

impl Hold {
    /// When the learner has certainly closed all its connections, unless it gets another lease.
    pub fn end(&self) -> Instant {
        self.end_after(self.span_max)
    }

    fn end_after(&self, span: Duration) -> Instant {
        (self.since + span).max(self.at_least_until)
    }

    /// Whether the learner may have a live client of this session, whose `deadline` has passed. A session without an
    /// owner may be on any member.
    pub(super) fn covers(&self, session: &Session, deadline: Instant, now: Instant, tick: Duration) -> bool {
        // A client gives its connection up a third of its timeout before the deadline. A report lacks the last quarter tick.
        let has_given_up = self.reported + (millis(session.granted_ms) / 3).saturating_sub(tick / 4) >= deadline;
        let may_have_it = session.owner.is_none_or(|owner| owner == self.owner);
        may_have_it && !has_given_up && now < self.end_after(session.span(tick, self.span_max))
    }
}

fn millis(timeout_ms: i32) -> Duration {
    Duration::from_millis(timeout_ms.unsigned_abs().into())
}

impl Session {
    /// The timeout that every leader knows, or the connection's own if that is shorter. It is at least two ticks, so that
    /// three quarters of it never end before a lease does.
    fn span(&self, tick: Duration, span_max: Duration) -> Duration {
        millis(self.timeout_ms.min(self.granted_ms)).min(span_max).max(2 * tick)
    }
}

impl Sessions {
    /// On a new leader: gives the sessions of other members their timeout from `since` on, and at least two ticks. A member
    /// that has not joined may have their connections for that long.
    pub fn hold_unowned(&mut self, since: Instant) {
        for session in self.by_id.values_mut().filter(|session| !session.closing && session.owner.is_none()) {
            let end = since + session.span(self.queue.tick(), Duration::MAX);
            session.expires = session.expires.max(self.queue.bucket(end, 0));
        }
    }

    /// The connections of this member, each with the time at which it must be closed if the lease that began at `since`
    /// is the last one.
    pub fn close_deadlines(&self, since: Instant, span_max: Duration) -> impl Iterator<Item = (Owner, Instant)> {
        self.by_id.values().filter_map(move |session| {
            let connection = session.owner.filter(|owner| owner.as_learner().is_none())?;
            Some((connection, since + session.span(self.tick(), span_max) * 3 / 4))
        })
    }
}
