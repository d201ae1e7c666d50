//! Session expiry, and sessions whose end takes several transactions.
//!
//! One turn deletes at most as many ephemerals as one transaction may delete. The next turn starts when these transactions are published, so
//! other requests run in between and the shards do not lag far behind. A session with more ephemerals waits in a queue for its next turn, so
//! that it does not delay the others.

use std::collections::{BTreeMap, VecDeque};

use super::*;
use crate::session::Sessions;
use crate::wire::header::Xid;
use crate::wire::response::put_header_reply;

/// The sender of a pending `closeSession`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Asker {
    /// A client of this server.
    Client(ConnectionId, Xid),
    /// A learner, on behalf of a client. The closing transaction must carry this cxid.
    Learner(i32),
}

/// The queue of sessions being closed.
#[derive(Default)]
pub(super) struct Endings {
    line: VecDeque<SessionId>,
    /// Pending close requests per session, in arrival order.
    askers: BTreeMap<SessionId, VecDeque<Asker>>,
    /// The last transaction created to close a session.
    last: Zxid,
    /// Sessions that had timed out at this instant expire, unless they are touched before their turn.
    due: Instant,
    /// The log had no space for the last session tried. Retry when there is more space, or at the next tick.
    waits_for_room: bool,
}

impl Endings {
    /// The local client that waits for this session to close.
    fn client(&self, session: SessionId) -> Option<ConnectionId> {
        self.askers.get(&session)?.iter().find_map(|asker| match asker {
            Asker::Client(connection, _) => Some(*connection),
            Asker::Learner(_) => None,
        })
    }

    /// Whether this connection waits for the response to its `closeSession`.
    pub(super) fn owes(&self, session: SessionId, connection: ConnectionId) -> bool {
        self.client(session) == Some(connection)
    }

    /// Whether any session is partly closed. An earlier release would keep such a session alive.
    pub(super) fn has_begun_any(&self, sessions: &Sessions) -> bool {
        self.line.iter().any(|session| sessions.is_ending(*session))
    }

    /// Whether any close request is pending.
    pub(super) fn has_askers(&self) -> bool {
        !self.askers.is_empty()
    }

    /// Allows a retry after the log has reported more space.
    pub(super) fn room_changed(&mut self) {
        self.waits_for_room = false;
    }

    /// Removes the oldest pending close request of this session.
    fn take_asker(&mut self, session: SessionId) -> Option<Asker> {
        let askers = self.askers.get_mut(&session)?;
        let asker = askers.pop_front();
        if askers.is_empty() {
            self.askers.remove(&session);
        }
        asker
    }
}

impl Replica {
    /// Closes sessions that have timed out.
    pub(super) fn expire(&mut self, now: Now) {
        if now.instant >= self.expires_from {
            self.endings.due = now.instant;
        }
        self.endings.waits_for_room = false;
        self.continue_endings(now);
    }

    fn next_expired(&mut self) -> Option<SessionId> {
        // Sessions stay alive until the log has space to close at least one.
        if !self.room_for(self.pipeline.create_len_bound(), 0) {
            return None;
        }
        loop {
            let session = self.pipeline.sessions_mut().expire_next(self.endings.due)?;
            // A session that a former leader partly closed may already be queued by a close request.
            if !self.pipeline.sessions().is_ending(session) || !self.endings.line.contains(&session) {
                return Some(session);
            }
        }
    }

    /// Queues a close request if it needs several transactions. Returns whether it was queued.
    pub(super) fn defer_end(&mut self, session: SessionId, asker: Asker) -> bool {
        let is_known = self.pipeline.sessions().timeout_ms(session).is_some();
        let is_long = self.pipeline.sessions().is_ending(session) || self.pipeline.is_long_end(session);
        if !is_known || !is_long || !self.takes_steps() {
            return false;
        }
        self.pipeline.sessions_mut().set_closing(session);
        if !self.endings.line.contains(&session) {
            self.endings.line.push_back(session);
        }
        self.endings.askers.entry(session).or_default().push_back(asker);
        true
    }

    /// Whether a large close may currently be split into several transactions. A full log has space for at most one
    /// record.
    fn takes_steps(&mut self) -> bool {
        !self.log_full && self.may_end_in_steps()
    }

    /// Runs the next turn, if the transactions of the previous one are published.
    pub(super) fn continue_endings(&mut self, now: Now) {
        if self.endings.waits_for_room || self.endings.last > self.published {
            return;
        }
        let mut left = self.pipeline.options().ending_step.max(1);
        let mut in_line = self.endings.line.len();
        while left > 0 {
            // Each queued session gets one step. Newly expired sessions come after them.
            let next = if in_line > 0 { self.endings.line.pop_front() } else { self.next_expired() };
            in_line = in_line.saturating_sub(1);
            let Some(session) = next else { return };
            if !self.may_decide(now) {
                // The next leader handles this session.
                return;
            }
            let len = if self.takes_steps() {
                self.pipeline.end_len_bound(session)
            } else {
                self.pipeline.close_len_bound(session)
            };
            self.endings.waits_for_room = !self.room_for(len, 0);
            if self.endings.waits_for_room {
                left -= 1;
                self.endings.line.push_back(session);
                continue;
            }
            left = left.saturating_sub(1 + self.pipeline.view().ephemeral_count_of(session));
            self.continue_end(now, session);
        }
    }

    /// Creates the next transaction for closing a session, if one is needed.
    fn continue_end(&mut self, now: Now, session: SessionId) {
        let sessions = self.pipeline.sessions();
        let (is_there, has_begun) = (sessions.timeout_ms(session).is_some(), sessions.is_ending(session));
        if is_there && !has_begun && !self.endings.askers.contains_key(&session) {
            tracing::info!(target: "client", %session, "session expired");
            self.stats.expired_count += 1;
        }
        let client = self.endings.client(session);
        if is_there && self.pipeline.is_long_end(session) && self.takes_steps() {
            self.decide_end(client, |pipeline, sink| pipeline.continue_end(now.wall, session, sink));
            self.endings.line.push_back(session);
        } else {
            let asker = self.endings.take_asker(session);
            let cxid = match asker {
                // The learner waits for a transaction even if the session is already closed.
                Some(Asker::Learner(cxid)) => Some(cxid),
                Some(Asker::Client(_, xid)) => is_there.then_some(xid.0),
                None => is_there.then_some(0),
            };
            if let Some(cxid) = cxid {
                self.decide_end(client, |pipeline, sink| pipeline.close_session(now.wall, session, cxid, sink));
            }
            if self.endings.askers.contains_key(&session) {
                self.endings.line.push_back(session);
            }
            if let Some(Asker::Client(connection, xid)) = asker {
                let frame_start = self.open.frames.len();
                put_header_reply(&mut self.open.frames, xid, self.pipeline.zxid(), ErrorCode::OK);
                self.open.reply(connection, ReplyKind::Last(frame_start..self.open.frames.len()));
            }
        }
        self.close_left(session);
    }

    /// Creates a closing transaction with `make`. Closes the session's connection unless it is `client`, which still
    /// waits for its response.
    fn decide_end(&mut self, client: Option<ConnectionId>, make: impl FnOnce(&mut Pipeline, &mut Sink<'_>) -> Done) {
        let frame_start = self.open.frames.len();
        let mut sink = Sink { log: &mut self.record, reply: &mut self.open.frames, changes: &mut self.open.changes };
        let done = make(&mut self.pipeline, &mut sink);
        self.open.frames.truncate(frame_start);
        self.booked(done.zxid);
        self.endings.last = done.zxid;
        self.close_ended(done.ended, client);
    }
}
