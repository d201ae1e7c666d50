//! Asks a learner to close the connection of a session that an operator ends.

use super::{Leader, LinkId};
use crate::ids::{SessionId, Zxid};
use crate::wire::capabilities::Capabilities;
use crate::wire::quorum::{PacketType, QuorumPacket};

impl Leader {
    /// Asks a learner that serves to close the session's connection, and to answer with
    /// [`LeaderAction::Evicted`](super::LeaderAction::Evicted). Returns false if it does not know that request.
    pub fn evict(&mut self, link: LinkId, session: SessionId) -> bool {
        let is_known = self.learner_has(link, Capabilities::END_SESSION);
        if is_known {
            self.send(link, QuorumPacket::new(PacketType::EVICT, Zxid(session.0)));
        }
        is_known
    }
}
