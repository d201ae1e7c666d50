//! The queue of sessions being closed. [`super::session_close`] works through it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use crate::ids::{SessionId, Zxid};
use crate::replica::message::ConnectionId;
use crate::session::{Hold, PARTLY_CLOSED_MS, Sessions};
use crate::time::Instant;
use crate::wire::header::Xid;

/// The sender of a pending `closeSession`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CloseRequester {
    /// A client of this server.
    Client(ConnectionId, Xid),
    /// A learner that forwarded the request for one of its clients. The value is the request's cxid, which the
    /// transaction that closes the session must carry.
    Learner(i32),
    /// An operator, who gets no response from here.
    Operator,
}

/// The queue of sessions that are being closed. Closing a session can take several transactions. A session waits in
/// this queue until the primary creates the next of those transactions.
#[derive(Default)]
pub(crate) struct CloseQueue {
    queue: VecDeque<SessionId>,
    /// The sessions in `queue`.
    queued: BTreeSet<SessionId>,
    /// Pending close requests per session, in arrival order.
    requesters: BTreeMap<SessionId, VecDeque<CloseRequester>>,
    /// The zxid of the newest transaction that was created to close a session.
    last: Zxid,
    /// The number of ephemerals deleted by close requests that bypassed this queue. Only transactions after the zxid
    /// `bypassed_after` count. The method `try_bypass` uses this number to decide whether another request may bypass
    /// the queue.
    bypassed: usize,
    bypassed_after: Zxid,
    /// The cutoff time for session expiry. The server closes the sessions that had timed out by this time, one after
    /// another. Such a session survives if its client becomes active again before the server closes it.
    expiry_cutoff: Instant,
    /// On a leader: its learners, as of the last tick.
    holds: Vec<Hold>,
    /// Whether the last attempt to close a session failed for lack of log space. The next attempt follows when there is
    /// more space, or at the next tick.
    waits_for_space: bool,
}

impl CloseQueue {
    /// The local client that waits for this session to close.
    pub(super) fn client(&self, session: SessionId) -> Option<ConnectionId> {
        self.requesters.get(&session)?.iter().find_map(|requester| match requester {
            CloseRequester::Client(connection, _) => Some(*connection),
            CloseRequester::Learner(_) | CloseRequester::Operator => None,
        })
    }

    /// The local clients that wait for the end of their sessions.
    pub(crate) fn clients(&self) -> impl Iterator<Item = ConnectionId> {
        self.requesters.keys().filter_map(|session| self.client(*session))
    }

    /// Whether this connection waits for the response to its `closeSession`.
    pub(crate) fn is_waiting(&self, session: SessionId, connection: ConnectionId) -> bool {
        self.client(session) == Some(connection)
    }

    /// Whether all closing work is done: no `closeSession` request is waiting, and no session is partly closed.
    ///
    /// A clean shutdown waits until partly closed sessions are fully closed, because the operator may roll back to
    /// Apache next. Apache's server would keep those sessions alive instead of closing them. One that a former leader left
    /// may not be in the queue yet.
    pub(crate) fn is_drained(&self, sessions: &Sessions) -> bool {
        self.requesters.is_empty() && sessions.iter().all(|(_, timeout_ms)| timeout_ms != PARTLY_CLOSED_MS)
    }

    /// Returns whether a session may bypass the queue and close at once. `ephemerals` is the number of its ephemeral
    /// znodes.
    ///
    /// Sessions that bypass the queue in quick succession form a group, and share a limit of `budget` ephemerals.
    /// `self.bypassed` is how much of it the group has used. A new group starts once clients can see that the group's
    /// first session has closed.
    ///
    /// The first session of a group may always bypass the queue, and so may a session without ephemerals. Any other
    /// session may do so only if its ephemerals fit into the rest of the budget.
    ///
    /// `last` is the zxid of the newest transaction, and `published` is the newest zxid that clients see.
    pub(super) fn try_bypass(&mut self, ephemerals: usize, budget: usize, last: Zxid, published: Zxid) -> bool {
        if self.bypassed == 0 || published > self.bypassed_after {
            (self.bypassed, self.bypassed_after) = (ephemerals, last);
        } else if ephemerals == 0 || self.bypassed + ephemerals <= budget {
            self.bypassed += ephemerals;
        } else {
            return false;
        }
        true
    }

    /// Queues a close request.
    pub(super) fn push_request(&mut self, session: SessionId, requester: CloseRequester) {
        self.push(session);
        self.requesters.entry(session).or_default().push_back(requester);
    }

    pub(super) fn is_requested(&self, session: SessionId) -> bool {
        self.requesters.contains_key(&session)
    }

    /// Removes the oldest pending close request of this session.
    pub(super) fn take_requester(&mut self, session: SessionId) -> Option<CloseRequester> {
        let requesters = self.requesters.get_mut(&session)?;
        let requester = requesters.pop_front();
        if requesters.is_empty() {
            self.requesters.remove(&session);
        }
        requester
    }

    pub(super) fn len(&self) -> usize {
        self.queue.len()
    }

    pub(super) fn pop(&mut self) -> Option<SessionId> {
        self.queue.pop_front().inspect(|session| _ = self.queued.remove(session))
    }

    /// Queues a session that needs another transaction to finish closing.
    pub(super) fn push(&mut self, session: SessionId) {
        if self.queued.insert(session) {
            self.queue.push_back(session);
        }
    }

    /// Replaces what is known of the learners that may hold sessions.
    pub(crate) fn set_holds(&mut self, holds: impl Iterator<Item = Hold>) {
        self.holds.clear();
        self.holds.extend(holds);
    }

    pub(crate) fn holds(&self) -> &[Hold] {
        &self.holds
    }

    /// Sets the cutoff for `expire_next`, which will return the sessions that have timed out by `now`.
    ///
    /// The learners' reports get a quarter of a `tick` to arrive. A session that a hold covers would lose a whole tick.
    pub(super) fn set_expiry_cutoff(&mut self, now: Instant, tick: Duration) {
        let reported = self.holds.iter().map(|hold| hold.reported).fold(now, Instant::min);
        self.expiry_cutoff = reported.max(now - tick / 4);
    }

    /// Finds the next session that has timed out, marks it as closing, and returns it.
    pub(super) fn expire_next(&self, sessions: &mut Sessions) -> Option<SessionId> {
        loop {
            let session = sessions.expire_next(self.expiry_cutoff, &self.holds)?;
            // `Sessions::expire_next` also returns any session that a former leader left partly closed. Skip that
            // session if a close request has already put it in the queue.
            if !sessions.is_partly_closed(session) || !self.queued.contains(&session) {
                return Some(session);
            }
        }
    }

    /// Whether the server may create more transactions to close the queued sessions. It must wait until its previous
    /// closing transactions are published, which makes them visible to clients. It must also wait if its last attempt
    /// failed for lack of log space.
    pub(super) fn is_ready(&self, published: Zxid) -> bool {
        !self.waits_for_space && self.last <= published
    }

    pub(super) const fn note_transaction(&mut self, zxid: Zxid) {
        self.last = zxid;
    }

    /// Records whether the log had space for the last attempt to close a session.
    pub(super) const fn note_space(&mut self, has_space: bool) {
        self.waits_for_space = !has_space;
    }

    /// Lets the closing of sessions resume if it had stopped for lack of log space. Call this when the log may have
    /// more space.
    pub(crate) const fn retry(&mut self) {
        self.waits_for_space = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_that_a_former_leader_left_partly_closed_delays_a_shutdown() {
        let mut sessions = Sessions::new(2000, SessionId(1));
        sessions.add(SessionId(7), 4000, None, Instant(0));
        assert!(CloseQueue::default().is_drained(&sessions));
        sessions.add(SessionId(8), PARTLY_CLOSED_MS, None, Instant(0));
        assert!(!CloseQueue::default().is_drained(&sessions));
    }

    #[test]
    fn a_session_is_queued_once_at_a_time() {
        let mut close_queue = CloseQueue::default();
        for _ in 0..2 {
            close_queue.push(SessionId(7));
            close_queue.push_request(SessionId(7), CloseRequester::Learner(1));
            assert_eq!((close_queue.pop(), close_queue.pop()), (Some(SessionId(7)), None));
        }
    }

    #[test]
    fn closes_share_a_budget_until_the_first_is_published() {
        let mut close_queue = CloseQueue::default();
        let mut try_bypass =
            |ephemerals, last, published| close_queue.try_bypass(ephemerals, 1000, Zxid(last), Zxid(published));
        assert!(try_bypass(600, 5, 4) && try_bypass(400, 6, 4));
        assert!(!try_bypass(1, 7, 5));
        assert!(try_bypass(0, 7, 5), "a session without ephemerals never waits");
        assert!(try_bypass(1000, 8, 6) && !try_bypass(1, 9, 8));
    }
}
