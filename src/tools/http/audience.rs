//! Decides who may see clients and znodes on the admin port at all.
//!
//! A firewall may close the client port, and leave this one open for metrics and probes. The server cannot see that. So
//! other machines get only figures, unless the operator has shared the port, or they prove who they are.

use std::net::IpAddr;

use hyper::{HeaderMap, StatusCode};
use zoo_core::wire::acl::Id;
use zoo_runtime::os::net::resolver;

use super::context::Context;
use super::exchange::{Interface, Peer, is_proxied};
use super::failure::Failure;

/// Whether this request may get more than figures. `proved` are the identities of its login.
pub(super) fn is_trusted(context: &Context, peer: &Peer, headers: &HeaderMap, proved: &[Id<'_>]) -> bool {
    // The operator has opened the metrics port on purpose.
    let is_shared =
        peer.interface == Interface::Metrics || context.options.admin.as_ref().is_some_and(|admin| admin.is_shared);
    // Any password passes as `digest`.
    let has_secret = proved.iter().any(|id| ["super", "sasl"].contains(&&*id.scheme));
    let address = peer.address.ip().to_canonical();
    let is_own = address.is_loopback() || address == peer.local;
    let is_near = !is_proxied(headers) && (is_own || is_of_member(context, address));
    is_shared || has_secret || peer.certificate_subject.is_some() || is_near
}

/// Like [`is_trusted`], with the explanation for the others.
pub(super) fn check(context: &Context, peer: &Peer, headers: &HeaderMap, proved: &[Id<'_>]) -> Result<(), Failure> {
    if is_trusted(context, peer, headers, proved) {
        return Ok(());
    }
    let message = "This port shows sessions and znodes only to the members' machines, unless admin.serverAddress is set. \
                   Use an SSH tunnel, or log in as the super user, with SASL or with a certificate.";
    Err(Failure::new(StatusCode::UNAUTHORIZED, "LOGIN_REQUIRED", message))
}

/// A member has all data anyway, and its console asks the others. The election keeps the addresses of their names.
fn is_of_member(context: &Context, address: IpAddr) -> bool {
    let Ok(sample) = context.console.latest() else { return false };
    let members = sample.summary.ensemble.iter().flat_map(|(_, membership)| membership.members.values());
    let mut hosts = members.flat_map(|member| &member.addresses).flat_map(|it| [&it.quorum.host, &it.election.host]);
    hosts.any(|host| match host.parse::<IpAddr>() {
        Ok(listed) => listed.to_canonical() == address,
        Err(_) => resolver::last_good(host, 0).into_iter().flatten().any(|it| it.ip().to_canonical() == address),
    })
}
