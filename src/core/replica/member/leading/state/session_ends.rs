//! How a leader ends a session for an operator. See "Ending a session" in the protocol guide.

use std::collections::BTreeSet;

use super::Leading;
use crate::ids::{ServerId, SessionId};
use crate::replica::event::LinkId;
use crate::replica::member::context::{Context, Step};
use crate::replica::primary;
use crate::session::{Hold, Owner};
use crate::time::Instant;

/// Which learners were asked to close a session's connection, and which of them are no longer waited for.
pub(super) struct Eviction {
    began: Instant,
    asked: BTreeSet<LinkId>,
    done: BTreeSet<LinkId>,
}

impl Leading {
    pub(crate) fn end_session(&mut self, cx: &mut Context<'_>, session: SessionId) {
        if self.is_established() && self.can_reach(cx, session) && primary::begin_end(cx.common, session) {
            self.evictions.insert(session, Eviction { began: cx.now(), asked: BTreeSet::new(), done: BTreeSet::new() });
        }
    }

    /// An Apache learner does not say how long it serves without a leader. So it must first answer a ping that is newer than
    /// the operator's request, which comes again every tick.
    fn can_reach(&mut self, cx: &Context<'_>, session: SessionId) -> bool {
        let owner = cx.common.pipeline().sessions().owner(session).and_then(Owner::as_learner).map(LinkId);
        let Some(link) = owner else { return true };
        let Some(grant) = self.zab.grants().find(|grant| grant.link == link) else {
            return !self.zab.has_had_apache_member();
        };
        if !grant.is_apache {
            return true;
        }
        self.probes.retain(|_, asked| cx.now().since(*asked) < cx.options.ticks(2));
        let asked = *self.probes.entry(session).or_insert_with(|| cx.now());
        self.zab.evict(cx.now(), link, session);
        grant.reported >= asked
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
                if eviction.asked.insert(link) {
                    self.zab.evict(cx.now(), link, session);
                }
            }
            // An Apache learner that is in touch closes the connection when it applies the end of the session.
            let in_touch = self.zab.grants().filter(|grant| grant.is_apache && grant.reported >= eviction.began);
            eviction.done.extend(in_touch.map(|grant| grant.link));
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
        let is_holding = |hold: &Hold| hold.may_have(owner) && !is_done(hold.owner) && cx.now() < hold.until;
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
