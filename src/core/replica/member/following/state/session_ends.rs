//! A learner's part when an operator ends a session. See "Ending a session" in the protocol guide.

use super::Following;
use crate::ids::SessionId;
use crate::replica::common::Common;
use crate::replica::session_end::NotEnded;
use crate::wire::op::OpCode;

/// An operator waits for far fewer sessions at a time.
const EVICTED_MAX: usize = 256;

/// What the leader gets once the session has no connection to this server.
#[derive(Clone, Copy)]
pub(super) enum AfterEviction {
    Confirmation,
    /// An ordinary `closeSession`, which every leader accepts from any learner.
    Close,
}

/// What an eviction has found.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Connection {
    /// The client was here, and now knows that it is disconnected.
    Closed,
    /// The client may be on another member.
    Missing,
}

impl Following {
    /// An Apache leader would pass the session's locks on at once. So this server must have disconnected the client itself.
    pub(crate) fn end_session(&mut self, common: &mut Common, session: SessionId) -> Result<(), NotEnded> {
        if self.zab.supports_end_session() {
            self.zab.end_session(session);
            return Ok(());
        }
        if self.found(session) == Some(Connection::Missing) || common.pipeline().local_owner(session).is_none() {
            self.evicted.retain(|(own, _)| *own != session);
            return Err(NotEnded::ApacheLeader);
        }
        self.evict(common, session, AfterEviction::Close);
        Ok(())
    }

    pub(super) fn evict(&mut self, common: &mut Common, session: SessionId, then: AfterEviction) {
        common.evict(session);
        self.evictions.push((session, then));
    }

    pub(crate) fn note_evicted(&mut self, session: SessionId, was_open: bool) {
        if !self.zab.supports_end_session() && self.found(session) != Some(Connection::Closed) {
            self.evicted.truncate(EVICTED_MAX - 1);
            self.evicted.push_front((session, if was_open { Connection::Closed } else { Connection::Missing }));
        }
    }

    fn found(&self, session: SessionId) -> Option<Connection> {
        self.evicted.iter().find(|(own, _)| *own == session).map(|(_, found)| *found)
    }

    pub(super) fn finish_evictions(&mut self, common: &Common) {
        let finished: Vec<_> = self.evictions.extract_if(.., |(session, _)| !common.is_evicting(*session)).collect();
        for (session, then) in finished {
            match then {
                AfterEviction::Confirmation => self.zab.confirm_eviction(session),
                AfterEviction::Close if self.found(session) == Some(Connection::Closed) => {
                    self.zab.request(session, 0, OpCode::CLOSE_SESSION, &[], [].into());
                }
                AfterEviction::Close => {}
            }
        }
    }
}
