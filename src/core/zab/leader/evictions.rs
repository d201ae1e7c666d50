//! Asks a learner to close the connection of a session that an operator ends.

use super::{Leader, LinkId};
use crate::ids::{SessionId, Zxid};
use crate::time::Instant;
use crate::wire::capabilities::Capabilities;
use crate::wire::quorum::{PacketType, QuorumPacket};

impl Leader {
    /// Whether a server that has joined in this term was Apache's when it last did.
    pub fn has_had_apache_member(&self) -> bool {
        self.features.reported.values().any(|reported| !reported.is_ours())
    }

    /// Asks a learner that serves to close the session's connection, and to answer with
    /// [`LeaderAction::Evicted`](super::LeaderAction::Evicted). An Apache learner gets a ping instead. Its answer shows that
    /// it will get the end of the session, and close the connection then.
    pub fn evict(&mut self, now: Instant, link: LinkId, session: SessionId) {
        if self.learner_has(link, Capabilities::END_SESSION) {
            self.send(link, QuorumPacket::new(PacketType::EVICT, Zxid(session.0)));
        } else {
            self.now = now;
            self.ping_all();
        }
    }
}
