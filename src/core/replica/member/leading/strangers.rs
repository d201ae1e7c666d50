//! Limits what the leader allows *strangers* to do. A stranger is a server that connects to the leader but is not
//! listed in any configuration of the ensemble. This module also checks servers that claim to be members.
//!
//! Servers do not authenticate each other. As in an Apache ensemble without quorum SASL or TLS, the quorum port needs a
//! firewall. The following rules limit the damage if the port has no firewall.
//!
//! - Without `reconfigEnabled`, only members may follow.
//! - With `reconfigEnabled`, strangers may follow, because a server must follow before `reconfig` adds it. But a
//!   stranger receives all ACLs, so it could claim any identity that they list. If a stranger forwards a request from
//!   an authenticated client, the leader therefore rejects it with "session moved". The client then connects to another
//!   server.
//! - A stranger can use only sessions that have no other owner, and close only sessions that it created. Otherwise it
//!   could take over the sessions, and thus the locks, of all other clients.
//! - With `zoo.quorum.acceptUnknown`, a stranger is trusted like a member, except that its clients are never super
//!   users.
//!
//! A server can become a member or a stranger while it is connected. For each request, the leader therefore looks up
//! the sender in the committed and the proposed configuration. The restrictions end when `reconfig` adds a stranger to
//! the ensemble. They begin when `reconfig` removes a member.
//!
//! The leader normally does not check the address from which a member connects. That address may differ from the
//! member's `server.N` line: behind NAT, in Docker, with Kubernetes service names, or on a multi-homed host. The
//! configured address matters only if two servers claim the same id from different addresses ([`is_taken`]):
//!
//! - A new connection from a configured address always replaces the existing connection.
//! - A new connection from any other address is rejected if the server on the existing connection is following, or is
//!   joining from a configured address.

use std::net::{IpAddr, SocketAddr};

use super::learner_request::LearnerRequest;
use super::links::Links;
use crate::ids::{ServerId, SessionId};
use crate::replica::event::LinkId;
use crate::replica::member::context::Context;
use crate::session::Owner;
use crate::time::Instant;
use crate::wire::acl::Id;
use crate::wire::op::OpCode;
use crate::wire::quorum::{LearnerInfo, QuorumPacket};
use crate::zab::{Leader, Strangers};

/// Detects two servers that use the same id. `greeting` is the first packet of a new connection, and contains the
/// sender's id. Returns that id if another connection, from a different IP address, already uses it.
///
/// A member that has merely moved to a new address is not reported. Its old connection no longer counts, because it is
/// closed or has been silent for a tick.
pub(super) fn contested(
    zab: &Leader,
    links: &Links,
    now: Instant,
    link: LinkId,
    greeting: &QuorumPacket,
) -> Option<ServerId> {
    let server = LearnerInfo::decode(greeting.data.as_deref()).server?;
    rival(zab, links, now, link, server).map(|_| server)
}

/// Checks whether `server` is already connected from a different IP address than `link`. If so, returns the address of
/// that existing connection and a flag. The flag is true if the server is following on that connection, and false if it
/// is still joining.
fn rival(zab: &Leader, links: &Links, now: Instant, link: LinkId, server: ServerId) -> Option<(SocketAddr, bool)> {
    let (present, follows) = zab.present(now, server)?;
    let (peer, present) = (links.peer(link)?, links.peer(present)?);
    (peer.ip() != present.ip()).then_some((present, follows))
}

/// Whether to reject `link` because another connected server already uses the id `server`. `configured` holds the
/// addresses in the `server.N` line for that id.
pub(super) fn is_taken(
    zab: &Leader,
    links: &Links,
    now: Instant,
    link: LinkId,
    server: ServerId,
    configured: &[IpAddr],
) -> bool {
    let Some((present, follows)) = rival(zab, links, now, link, server) else { return false };
    let is_configured = |peer: SocketAddr| configured.contains(&peer.ip().to_canonical());
    let is_taken = !links.peer(link).is_some_and(is_configured) && (follows || is_configured(present));
    if is_taken {
        tracing::warn!(
            target: "ensemble",
            server = server.0, new_peer = ?links.peer(link), existing_peer = %present,
            "two servers use the same id, closing the newer connection; check the myid files"
        );
    }
    is_taken
}

/// Logs a warning if the server that has just identified itself is a stranger.
pub(super) fn log_if_stranger(zab: &Leader, links: &Links, link: LinkId) {
    if let (Some(server), Some(peer)) = (zab.stranger(link), links.peer(link)) {
        tracing::warn!(
            target: "ensemble",
            server = server.0, %peer,
            "an unknown server (not in the ensemble's configuration) connected to this leader and will receive a copy \
             of all znodes; if this is unexpected, restrict access to the quorum port"
        );
    }
}

/// Whether the leader must distrust what this learner reports about its clients. This is true for a stranger (a server
/// that is in no configuration), unless the setting is `Strangers::Accepted`.
pub(super) fn is_limited(zab: &Leader, cx: &Context<'_>, link: LinkId) -> bool {
    zab.stranger(link).is_some() && cx.strangers() != Strangers::Accepted
}

/// Checks a request that a stranger has forwarded, and removes the client identities that the leader cannot trust. A
/// stranger is a server that is in no configuration.
///
/// Returns false if the request must be dropped without a response. This happens when the stranger sends a forbidden
/// request in the name of another server's client. An error response would reach that client, although it never sent
/// the request.
pub(super) fn restrict(zab: &Leader, cx: &Context<'_>, link: LinkId, learner: &mut LearnerRequest) -> bool {
    let Some(server) = zab.stranger(link) else { return true };
    if cx.strangers() == Strangers::Accepted {
        learner.retain_identities(|id| !is_super(id));
        return true;
    }
    let request = learner.as_request();
    let (session, owner, sessions) = (request.session, request.owner, cx.core.pipeline().sessions());
    let may_act = match request.op {
        OpCode::CREATE_SESSION => return is_created_at(cx, server, session) && !sessions.is_live(session),
        // Allow `sync`, because it uses no session. Also, the learner matches `sync` answers to requests by order. If
        // one request were dropped, later answers would go to the wrong requests.
        OpCode::SYNC => return true,
        OpCode::CLOSE_SESSION => is_created_at(cx, server, session),
        _ => request.identities.iter().all(|id| id.scheme == "ip"),
    };
    learner.retain_identities(|_| false);
    if may_act {
        return can_take_session(zab, cx, link, session);
    }
    // Check whether this learner owns the session. If the session is not live on the leader, assume that the learner
    // owns it. It may be a local session, which only the learner knows.
    let is_held_here = !sessions.is_live(session) || sessions.owner(session) == Some(owner);
    learner.bar();
    is_held_here
}

/// Whether the learner on `link` may use `session`. An untrusted stranger may not take a session away from a local
/// client or from another connected learner.
pub(super) fn can_take_session(zab: &Leader, cx: &Context<'_>, link: LinkId, session: SessionId) -> bool {
    if !is_limited(zab, cx, link) {
        return true;
    }
    match cx.core.pipeline().sessions().owner(session) {
        None => true,
        Some(owner) if owner == Owner::learner(link.0) => true,
        Some(owner) => owner.as_learner().is_some_and(|other| !zab.has_link(LinkId(other))),
    }
}

/// Whether the session id proves that `server`, which is in no configuration, created the session. The top byte of a
/// session id is the low byte of its creator's server id. If a configured member's id has the same low byte as
/// `server`, either could be the creator, so the result is false.
fn is_created_at(cx: &Context<'_>, server: ServerId, session: SessionId) -> bool {
    let is_of = |server: ServerId| session.0 >> 56 == (server.0 << 56) >> 56;
    let mut members = [Some(cx.configurations.active()), cx.configurations.last_seen()]
        .into_iter()
        .flatten()
        .flat_map(|membership| membership.members.keys());
    is_of(server) && !members.any(|member| is_of(*member))
}

/// Whether this identity is a super user: either its scheme is `super`, or it is the SASL user named `super`.
fn is_super(id: &Id<'_>) -> bool {
    id.scheme == "super" || id.scheme == "sasl" && id.id == "super"
}
