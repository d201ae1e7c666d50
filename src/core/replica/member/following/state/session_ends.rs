//! A learner's part when an operator ends a session. See "Ending a session" in the protocol guide.

use super::Following;
use crate::ids::SessionId;
use crate::replica::common::Common;
use crate::wire::op::OpCode;

/// What the leader gets once the session has no connection to this server.
#[derive(Clone, Copy)]
pub(super) enum AfterEviction {
    Confirmation,
    /// An ordinary `closeSession`, which every leader accepts from any learner.
    Close,
}

impl Following {
    pub(crate) fn end_session(&mut self, common: &mut Common, session: SessionId) {
        if self.zab.supports_end_session() {
            self.zab.end_session(session);
        } else {
            self.evict(common, session, AfterEviction::Close);
        }
    }

    pub(super) fn evict(&mut self, common: &mut Common, session: SessionId, then: AfterEviction) {
        common.evict(session);
        self.evictions.push((session, then));
    }

    pub(super) fn finish_evictions(&mut self, common: &Common) {
        for (session, then) in self.evictions.extract_if(.., |(session, _)| !common.is_evicting(*session)) {
            match then {
                AfterEviction::Confirmation => self.zab.confirm_eviction(session),
                AfterEviction::Close => self.zab.request(session, 0, OpCode::CLOSE_SESSION, &[], [].into()),
            }
        }
    }
}
