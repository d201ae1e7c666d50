//! The sessions of a member that returns with kept connections. See "Kept connections" in the protocol guide.

use std::time::Duration;

use super::{Mode, Owner, Session, Sessions};
use crate::ids::SessionId;
use crate::time::Instant;

/// In a learner's report, this timeout marks an abandoned session.
pub(super) const ABANDONED_MS: i32 = i32::MIN;

impl Session {
    /// When the timeout ends by this server's own knowledge, if the session's last connection was to this server.
    fn local_deadline(&self) -> Option<Instant> {
        let is_local = !self.closing && self.owner.is_some_and(|owner| owner.as_learner().is_none());
        is_local.then(|| self.active_at + Duration::from_millis(self.granted_ms.unsigned_abs().into()))
    }
}

impl Sessions {
    /// On a learner: adds its live sessions to the next report. Their last activity may be unreported, and a new leader
    /// learns a prolonged timeout only in this way.
    pub fn report_active(&mut self, now: Instant) {
        for (id, session) in &mut self.by_id {
            if session.local_deadline() > Some(now) && !std::mem::replace(&mut session.touched, true) {
                self.touched.push(*id);
            }
        }
    }

    /// Lets the leader end this member's sessions whose timeout ended more than `slack` ago. Each new leader restarts all
    /// timeouts, so frequent false alarms would keep them alive. The member must know every move of its sessions.
    pub fn report_abandoned(&mut self, now: Instant, slack: Duration) {
        let is_abandoned = |session: &Session| session.local_deadline().is_some_and(|end| end + slack < now);
        let abandoned: Vec<_> = self.by_id.iter().filter(|(_, own)| is_abandoned(own)).map(|(id, _)| *id).collect();
        if self.mode == Mode::Learner {
            self.abandoned = abandoned;
        } else {
            abandoned.into_iter().for_each(|id| self.expire_soon(id, now));
        }
    }

    pub(super) fn expire_soon(&mut self, id: SessionId, now: Instant) {
        if let Some(session) = self.by_id.get_mut(&id) {
            self.queue.reschedule(id, &mut session.expires, &mut session.queued_bucket, self.queue.bucket(now, 0));
        }
    }

    /// On a leader: gives the sessions of a learner's `former` link to its `new` one.
    pub fn replace_owner(&mut self, former: Owner, new: Owner) {
        self.by_id.values_mut().filter(|kept| kept.owner == Some(former)).for_each(|kept| kept.owner = Some(new));
    }
}
