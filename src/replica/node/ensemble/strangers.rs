//! What a leader lets a server do that no configuration names, and what it checks of those that say they are members.
//!
//! Servers prove nothing to each other: like an Apache ensemble without quorum SASL or TLS, the quorum port needs a firewall. These rules limit
//! the harm where it has none.
//!
//! - Without `reconfigEnabled` only members follow.
//! - With it, a server has to follow before `reconfig` adds it. The leader cannot check what such a server says about its clients, and the
//!   server has been sent all ACLs, with the digests in them. So what its clients have proved does not count. A client with credentials is told
//!   that its session has moved: it connects to another server.
//! - Such a server can use only sessions that nobody else holds, and end only those that were created there. Otherwise it could take the
//!   sessions, and so the locks, of all other clients.
//! - With `zoo.quorum.acceptUnknown` it is trusted like a member, except that its clients are never super users.
//!
//! All of this is decided for each request by the newest configuration, also if that is only proposed. So it ends when `reconfig` adds the
//! server, and begins when `reconfig` removes one.
//!
//! A member may connect from an address that its `server.N` line does not name: behind NAT, in Docker, with service names of Kubernetes and on
//! machines with several addresses the two differ. So the line decides only if two servers with the same number connect from different
//! addresses ([`Leading::is_taken`]):
//!
//! - A server at an address of the line takes the place of any other, at any time.
//! - Any other server gets the place only if the member does not follow, and does not join from an address of the line.

use std::net::{IpAddr, SocketAddr};

use super::leading::{Leading, LearnerRequest};
use super::{Ensemble, Role};
use crate::ids::{ServerId, SessionId};
use crate::replica::event::LinkId;
use crate::replica::node::Replica;
use crate::session::Owner;
use crate::time::Instant;
use crate::wire::acl::Id;
use crate::wire::op::OpCode;
use crate::wire::quorum::{LearnerInfo, QuorumPacket};
use crate::zab::{LearnerRank, Strangers};

impl Ensemble {
    /// What servers may do that no configuration names.
    pub(super) const fn strangers(&self) -> Strangers {
        match (self.options.accept_unknown, self.reconfig_enabled) {
            (true, _) => Strangers::Accepted,
            (false, true) => Strangers::Joining,
            (false, false) => Strangers::Refused,
        }
    }
}

impl Leading {
    /// The server that a first packet names, if it follows or joins already from another address. A member that moves to another address has
    /// ended its old connection, or is not heard there for a tick.
    pub(super) fn contested(&self, now: Instant, link: LinkId, greeting: &QuorumPacket) -> Option<ServerId> {
        let server = LearnerInfo::decode(greeting.data.as_deref()).server?;
        self.rival(now, link, server).map(|_| server)
    }

    /// Where this server follows or joins already, if that is not the address of this link; and whether it follows.
    fn rival(&self, now: Instant, link: LinkId, server: ServerId) -> Option<(SocketAddr, bool)> {
        let (present, follows) = self.zab.present(now, server)?;
        let (peer, present) = (self.peer(link)?, self.peer(present)?);
        (peer.ip() != present.ip()).then_some((present, follows))
    }

    /// Whether a learner may not have the number of this server, because another one has it. `configured`: the addresses of its `server.N`
    /// line.
    pub(super) fn is_taken(&self, now: Instant, link: LinkId, server: ServerId, configured: &[IpAddr]) -> bool {
        let Some((present, follows)) = self.rival(now, link, server) else { return false };
        let is_configured = |peer: SocketAddr| configured.contains(&peer.ip().to_canonical());
        let is_taken = !self.peer(link).is_some_and(is_configured) && (follows || is_configured(present));
        if is_taken {
            tracing::warn!(
                server = server.0, peer = ?self.peer(link), %present,
                "a server with the id of a connected member has connected from another address, closing its connection"
            );
        }
        is_taken
    }

    /// Tells the operator of a server that no configuration names, when it has said who it is.
    pub(super) fn tell_stranger(&self, link: LinkId) {
        if let (Some(server), Some(peer)) = (self.zab.stranger(link), self.peer(link)) {
            tracing::warn!(server = server.0, %peer, "a server that is not in the configuration has connected and will receive all data");
        }
    }
}

impl Replica {
    /// How much this server depends on a learner, while it leads.
    pub fn learner_rank(&self, link: LinkId) -> LearnerRank {
        match self.ensemble.as_deref() {
            Some(Ensemble { role: Role::Leading(leading), .. }) => leading.zab.rank(link),
            _ => LearnerRank::Stranger,
        }
    }

    /// The server on this link, if no configuration names it, and whether the operator accepts such servers.
    fn stranger(&self, link: LinkId) -> Option<(ServerId, Strangers)> {
        match self.ensemble.as_deref() {
            Some(ensemble @ Ensemble { role: Role::Leading(leading), .. }) => {
                leading.zab.stranger(link).map(|server| (server, ensemble.strangers()))
            }
            _ => None,
        }
    }

    /// Whether the leader trusts nothing that this learner says about its clients.
    pub(super) fn is_limited(&self, link: LinkId) -> bool {
        self.stranger(link).is_some_and(|(_, strangers)| strangers != Strangers::Accepted)
    }

    /// Takes from a request what the leader cannot believe. False if it is to be ignored: an answer would reach the client that holds the
    /// session elsewhere.
    pub(super) fn limit_stranger(&self, link: LinkId, learner: &mut LearnerRequest) -> bool {
        let Some((server, strangers)) = self.stranger(link) else { return true };
        if strangers == Strangers::Accepted {
            learner.identities.retain(|id| !is_super(id));
            return true;
        }
        let (session, sessions) = (learner.request.session, self.pipeline.sessions());
        let may_act = match learner.request.op {
            OpCode::CREATE_SESSION => return self.is_created_at(server, session) && !sessions.is_live(session),
            OpCode::CLOSE_SESSION => self.is_created_at(server, session),
            _ => learner.identities.iter().all(|id| id.scheme == "ip"),
        };
        learner.identities.clear();
        if may_act {
            return self.may_take_session(link, session);
        }
        // Only the learner knows its local sessions.
        let is_held_here = !sessions.is_live(session) || sessions.owner(session) == Some(learner.owner);
        learner.owner = Owner::BARRED;
        is_held_here
    }

    /// Whether a learner may use this session: a stranger only if nobody else holds it.
    pub(super) fn may_take_session(&self, link: LinkId, session: SessionId) -> bool {
        if !self.is_limited(link) {
            return true;
        }
        match self.pipeline.sessions().owner(session) {
            None => true,
            Some(owner) if owner == Owner::learner(link.0) => true,
            Some(owner) => owner.as_learner().is_some_and(|other| !self.has_link(LinkId(other))),
        }
    }

    fn has_link(&self, link: LinkId) -> bool {
        matches!(self.ensemble.as_deref(), Some(Ensemble { role: Role::Leading(leading), .. }) if leading.zab.has_link(link))
    }

    /// Whether a session's id is one of those that this server gives, and no member does.
    fn is_created_at(&self, server: ServerId, session: SessionId) -> bool {
        let is_of = |server: ServerId| session.0 >> 56 == (server.0 << 56) >> 56;
        let options = &self.ensemble.as_deref().expect("only a leader has learners").options;
        let mut members = [Some(&options.membership), options.last_seen.as_ref()]
            .into_iter()
            .flatten()
            .flat_map(|membership| membership.members.keys());
        is_of(server) && !members.any(|member| is_of(*member))
    }
}

/// Whether it makes its client a super user, of everything or of SASL.
fn is_super(id: &Id<'_>) -> bool {
    id.scheme == "super" || id.scheme == "sasl" && id.id == "super"
}
