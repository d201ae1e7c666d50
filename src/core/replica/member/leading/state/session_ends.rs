//! How a leader ends a session for an operator. See "Ending a session" in the protocol guide.

use std::collections::BTreeSet;

use super::Leading;
use crate::ids::{ServerId, SessionId};
use crate::replica::event::LinkId;
use crate::replica::member::context::{Context, Step};
use crate::replica::primary;
use crate::session::{Hold, Owner};

/// Which learners were asked to close a session's connection, and which of them are no longer waited for.
#[derive(Default)]
pub(super) struct Eviction {
    asked: BTreeSet<LinkId>,
    done: BTreeSet<LinkId>,
}

impl Leading {
    pub(crate) fn end_session(&mut self, cx: &mut Context<'_>, session: SessionId) {
        if self.is_established() && primary::begin_end(cx.common, session) {
            self.evictions.insert(session, Eviction::default());
        }
    }

    pub(super) fn note_evicted(&mut self, link: LinkId, session: SessionId) {
        if let Some(eviction) = self.evictions.get_mut(&session) {
            eviction.done.insert(link);
        }
    }

    /// Asks each learner once, also those that join later. Closes the sessions that have no connection any more.
    pub(crate) fn advance_evictions(&mut self, cx: &mut Context<'_>) -> Step {
        if self.evictions.is_empty() || self.zab.holds_requests() {
            return Ok(());
        }
        self.update_holds(cx);
        let links: Vec<_> = self.zab.learners().filter(|learner| learner.synced).map(|learner| learner.link).collect();
        for (session, mut eviction) in std::mem::take(&mut self.evictions) {
            for &link in &links {
                if eviction.asked.insert(link) && !self.zab.evict(link, session) {
                    // This learner closes the connection when it applies the end of the session.
                    eviction.done.insert(link);
                }
            }
            if self.may_be_connected(cx, session, &eviction) {
                self.evictions.insert(session, eviction);
            } else {
                primary::finish_end(&mut self.close_queue, session);
            }
        }
        Ok(())
    }

    /// A learner that does not answer has closed all its connections by the end of its hold (S12).
    fn may_be_connected(&self, cx: &Context<'_>, session: SessionId, eviction: &Eviction) -> bool {
        let owner = cx.common.pipeline().sessions().owner(session);
        let is_done = |owner: Owner| owner.as_learner().is_none_or(|link| eviction.done.contains(&LinkId(link)));
        let is_holding = |hold: &Hold| {
            owner.is_none_or(|owner| owner == hold.owner) && !is_done(hold.owner) && cx.now() < hold.until
        };
        let has_answered = |id: &ServerId| {
            *id == cx.options.my_id()
                || self.zab.learners().any(|learner| learner.server == *id && eviction.done.contains(&learner.link))
        };
        let may_have_old_lease =
            cx.now() < self.first_hold_until && !cx.configurations.active().members.keys().all(has_answered);
        cx.common.is_evicting(session)
            || !owner.is_some_and(is_done) && (may_have_old_lease || self.close_queue.holds().iter().any(is_holding))
    }
}
