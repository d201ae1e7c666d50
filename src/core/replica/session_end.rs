//! Follows an operator's request to end a session, through any change of the leader. See "Ending a session" in the protocol
//! guide.

use thiserror::Error;

use super::common::Common;
use crate::ids::{SessionId, Zxid};
use crate::time::Instant;

/// An operator's request to end a session. [`Replica::advance_session_end`](super::Replica::advance_session_end) works on it.
#[derive(Debug)]
pub struct SessionEnd {
    session: SessionId,
    deadline: Instant,
    stage: Stage,
    /// How many ephemeral znodes the session had at first.
    ephemerals: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    New,
    /// The leader was last asked at this time.
    Asked(Instant),
    /// The newest state, which has this zxid, lacks the session. That may not be committed yet.
    Closed(Zxid),
    /// It was a local session.
    Removed,
}

/// Why a session is not known to have ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(missing_docs, reason = "the messages explain the variants")]
pub enum NotEnded {
    #[error("there is no such session; it may have ended, or be a local session of another member")]
    Unknown,
    #[error("this server has no leader; try again after the election")]
    NoLeader,
    #[error(
        "the leader is an Apache server, so only the member that has the session's connection can make sure that its client \
         lets go, and only if that member is no Apache server; stop the client, or move the leadership"
    )]
    ApacheLeader,
    #[error("the session has not ended yet, but may still end; check whether its member and the leader respond")]
    Unconfirmed,
}

impl SessionEnd {
    /// A request that fails at the `deadline`.
    pub const fn new(session: SessionId, deadline: Instant) -> Self {
        Self { session, deadline, stage: Stage::New, ephemerals: 0 }
    }

    /// Takes the next step, and returns the result if there is one. `ask` passes the request to the leader. It is repeated
    /// every tick, because a new leader knows nothing of it.
    pub(super) fn advance(
        &mut self,
        common: &mut Common,
        is_serving: bool,
        ask: impl FnOnce(&mut Common, SessionId) -> Result<(), NotEnded>,
    ) -> Option<Result<usize, NotEnded>> {
        let (session, now, pipeline) = (self.session, common.now().instant, common.pipeline());
        let exists = pipeline.sessions().timeout_ms(session).is_some();
        match self.stage {
            _ if pipeline.is_local(session) => {
                common.evict(session);
                common.pipeline_mut().end_local(session);
                self.stage = Stage::Removed;
            }
            _ if !is_serving => {}
            Stage::Asked(at) if exists && now < at + pipeline.sessions().tick() => {}
            _ if exists => {
                self.ephemerals = self.ephemerals.max(pipeline.view().ephemeral_count_of(session));
                if let Err(refusal) = ask(common, session) {
                    return Some(Err(refusal));
                }
                self.stage = Stage::Asked(now);
            }
            Stage::New => return Some(Err(NotEnded::Unknown)),
            Stage::Asked(_) => self.stage = Stage::Closed(pipeline.view().zxid()),
            Stage::Closed(_) | Stage::Removed => {}
        }
        match self.stage {
            Stage::Closed(zxid) if is_serving && common.published().zxid() >= zxid => Some(Ok(self.ephemerals)),
            Stage::Removed if !common.is_evicting(session) => Some(Ok(0)),
            _ if now < self.deadline => None,
            Stage::New => Some(Err(NotEnded::NoLeader)),
            _ => Some(Err(NotEnded::Unconfirmed)),
        }
    }
}
