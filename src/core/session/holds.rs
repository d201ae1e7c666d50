//! The two halves of S12: a member closes a session's connection before the leader lets that session expire. See "Time"
//! in the protocol guide.
//!
//! Both count from the member's last lease. The member closes the connection after three quarters of the session's
//! *span*, and the leader waits for all of it. The rest covers the drift of the clocks, and lets the client reconnect.

use std::time::Duration;

use super::{Owner, Session, Sessions};
use crate::time::Instant;

/// What a leader knows of a member that may have client connections.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Hold {
    /// The member, as the owner of its sessions. `None` stands for the members that have not joined this leader.
    pub owner: Option<Owner>,
    /// The member has reported the activity of its clients up to this time.
    pub reported: Instant,
    /// The member's last lease began no later than this.
    pub since: Instant,
    /// The member may keep any connection until this time, however short its session is.
    pub at_least_until: Instant,
}

impl Hold {
    /// When the member has certainly closed the session's connection, unless it gets another lease.
    fn end(&self, session: &Session, tick: Duration) -> Instant {
        (self.since + session.span(tick)).max(self.at_least_until)
    }

    /// Whether the member may have a live client of this session, whose `deadline` has passed. A session without an
    /// owner may be on any member.
    pub(super) fn covers(&self, session: &Session, deadline: Instant, now: Instant, tick: Duration) -> bool {
        let may_have_it = session.owner.is_none() || session.owner == self.owner;
        may_have_it && self.reported < deadline && now < self.end(session, tick)
    }
}

impl Session {
    /// The timeout that every leader knows, or the connection's own if that is shorter. It is at least two ticks, so that
    /// three quarters of it never end before a lease does.
    fn span(&self, tick: Duration) -> Duration {
        Duration::from_millis(self.timeout_ms.min(self.granted_ms).unsigned_abs().into()).max(2 * tick)
    }
}

impl Sessions {
    /// On a leader: extends the sessions of a member that will report no more, until its hold ends. `with_unowned` says
    /// whether that member may have sessions that have no owner.
    pub fn hold(&mut self, hold: Hold, with_unowned: bool) {
        let may_have = |session: &Session| session.owner.map_or(with_unowned, |owner| Some(owner) == hold.owner);
        for session in self.by_id.values_mut().filter(|session| !session.closing && may_have(session)) {
            session.expires = session.expires.max(self.queue.bucket(hold.end(session, self.queue.tick()), 0));
        }
    }

    /// The connections of this member, each with the time at which it must be closed if the lease that began at `since`
    /// is the last one.
    pub fn close_deadlines(&self, since: Instant) -> impl Iterator<Item = (Owner, Instant)> {
        self.by_id.values().filter_map(move |session| {
            let connection = session.owner.filter(|owner| owner.as_learner().is_none())?;
            Some((connection, since + session.span(self.tick()) * 3 / 4))
        })
    }
}
