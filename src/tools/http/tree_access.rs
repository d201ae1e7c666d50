//! Decides whether a web browser may access znodes through the console, and with which identities.
//!
//! The console must not bypass the rules of the client ports. It therefore treats a browser like a ZooKeeper client
//! with the same address, the same use of TLS and the same certificate. The browser gets access only if that client
//! could connect to a client port. It then gets the identities that the client would have, and `enforce.auth` applies.

use std::net::IpAddr;

use hyper::header::HeaderValue;
use hyper::{HeaderMap, StatusCode};
use zoo_core::pipeline::auth;
use zoo_core::wire::acl::Id;
use zoo_runtime::admin::health::Health;
use zoo_runtime::server::inspector::{ClientPort, Unavailable};

use super::context::Context;
use super::exchange::{Peer, Request, is_proxied};
use super::failure::Failure;
use super::options::ClientRules;
use super::{access, audience, origin};

/// The name of the HTTP header that carries the user's login token.
pub(super) const TOKEN: &str = "x-zoo-login";

/// Returns the user's identities. Fails if the client port would reject a client with these identities.
pub(super) fn authorize(context: &Context, peer: &Peer, request: &Request) -> Result<Vec<Id<'static>>, Failure> {
    admitted(context, peer, request.headers(), identities(context, peer, request.headers())?)
}

/// Like [`authorize`], for a reader that may be a script, and that has proved these identities in another way.
pub(super) fn authorize_reader(
    context: &Context,
    peer: &Peer,
    headers: &HeaderMap,
    mut proved: Vec<Id<'static>>,
) -> Result<Vec<Id<'static>>, Failure> {
    // A request that may come from another site gets the page's checks, which explain the problem.
    if origin::is_page(headers) || origin::may_be_forged(context, headers) {
        proved.extend(identities(context, peer, headers)?);
    } else {
        check_browsing(context)?;
        proved.extend(admit(
            &context.options.clients,
            &context.inspector()?.client_ports(),
            peer,
            is_proxied(headers),
        )?);
    }
    admitted(context, peer, headers, proved)
}

/// The identities that decide which names of znodes a report shows. Reports also serve those who may not browse the tree,
/// but only their logins count then. Fails for those who get only figures.
pub(super) fn reader(
    context: &Context,
    peer: &Peer,
    headers: &HeaderMap,
    mut proved: Vec<Id<'static>>,
) -> Result<Vec<Id<'static>>, Failure> {
    let login = |token: &HeaderValue| context.console.login(token.as_bytes(), peer.address.ip());
    proved.extend(headers.get(TOKEN).and_then(login).into_iter().flatten());
    proved.extend(authorize_reader(context, peer, headers, proved.clone()).into_iter().flatten());
    audience::check(context, peer, headers, &proved)?;
    Ok(proved)
}

/// Returns the [`reader`] of the paths of ephemerals and watches. Where clients must log in, a stranger sees none. A
/// certificate that the admin port has accepted is enough.
pub(super) fn authorize_paths(
    context: &Context,
    peer: &Peer,
    headers: &HeaderMap,
    proved: Vec<Id<'static>>,
) -> Result<Vec<Id<'static>>, Failure> {
    let rules = &context.options.clients;
    let proved = reader(context, peer, headers, proved)?;
    let counts = |id: &Id<'_>| ["super", "sasl"].contains(&&*id.scheme) || rules.enforced_schemes.contains(&*id.scheme);
    if !rules.requires_login || peer.certificate_subject.is_some() || proved.iter().any(counts) {
        return Ok(proved);
    }
    let message = "This server requires clients to authenticate, so paths need a login too. Log in at the console's tree, \
                   send the header Authorization, or present a certificate (admin.needClientAuth).";
    Err(Failure::new(StatusCode::UNAUTHORIZED, "LOGIN_REQUIRED", message))
}

/// The server's health, with the names of clients and znodes if this reader may see the tree.
pub(super) fn health_for(context: &Context, peer: &Peer, headers: &HeaderMap) -> Result<Health, Unavailable> {
    let health = context.inspector()?.health_with_names();
    let has_names = !health.limits.is_empty() || !health.nearly_full.is_empty();
    let may_read = has_names && authorize_reader(context, peer, headers, Vec::new()).is_ok();
    Ok(if may_read { health } else { health.without_names() })
}

fn admitted(
    context: &Context,
    peer: &Peer,
    headers: &HeaderMap,
    identities: Vec<Id<'static>>,
) -> Result<Vec<Id<'static>>, Failure> {
    audience::check(context, peer, headers, &identities)?;
    if !auth::is_admitted(&identities, &context.options.clients.enforced_schemes) {
        let message = "This server requires clients to authenticate. Log in to see znodes.";
        return Err(Failure::new(StatusCode::UNAUTHORIZED, "LOGIN_REQUIRED", message));
    }
    Ok(identities)
}

/// The identities that the connection provides (IP address and certificate), plus those of the user's login if the
/// request has a login token.
pub(super) fn identities(context: &Context, peer: &Peer, headers: &HeaderMap) -> Result<Vec<Id<'static>>, Failure> {
    let mut identities = connection_identities(context, peer, headers)?;
    if let Some(token) = headers.get(TOKEN) {
        let login = context.console.login(token.as_bytes(), peer.address.ip());
        let expired = || Failure::new(StatusCode::UNAUTHORIZED, "LOGIN_EXPIRED", "Your login has expired.");
        login.ok_or_else(expired)?.into_iter().for_each(|id| auth::add_identity(&mut identities, id));
    }
    Ok(identities)
}

fn check_browsing(context: &Context) -> Result<(), Failure> {
    let disabled = || Failure::forbidden("DISABLED", "The tree browser is disabled by admin.console.browse=false.");
    context.options.console.policy.may_browse.then_some(()).ok_or_else(disabled)
}

pub(super) fn connection_identities(
    context: &Context,
    peer: &Peer,
    headers: &HeaderMap,
) -> Result<Vec<Id<'static>>, Failure> {
    check_browsing(context)?;
    // Fail early if no status sample is available, so that the user sees the real reason. `origin::check` reads this
    // server's host names from the latest sample. Without a sample, it would report a misleading `UNKNOWN_HOST`.
    context.console.latest()?;
    origin::check(context, headers)?;
    admit(&context.options.clients, &context.inspector()?.client_ports(), peer, is_proxied(headers))
}

/// Applies the rules of the client ports to a connection, and returns its identities. If `is_proxy` is set, the
/// connection's address and certificate are ignored, because they belong to the proxy and not to its users.
pub(super) fn admit(
    rules: &ClientRules,
    ports: &[ClientPort],
    peer: &Peer,
    is_proxy: bool,
) -> Result<Vec<Id<'static>>, Failure> {
    let can_reach = |listen: IpAddr| {
        listen.is_unspecified() || !is_proxy && (listen == peer.local || peer.address.ip().is_loopback())
    };
    let ports: Vec<_> = ports.iter().filter(|port| can_reach(port.address.ip().to_canonical())).collect();
    if ports.is_empty() {
        let message = "The client port does not listen on the network that you are using, so the console does not show \
                       znodes there either. Connect to the client port's address, for example through an SSH tunnel.";
        return Err(Failure::forbidden("CLIENT_PORT_UNREACHABLE", message));
    }
    let tls = rules.tls.as_ref().filter(|_| peer.is_secure && ports.iter().any(|port| port.accepts_tls));
    let certified = access::certificate_identities(rules, peer).filter(|_| !is_proxy && tls.is_some());
    if !ports.iter().any(|port| port.accepts_plaintext) {
        let Some(tls) = tls else {
            let message =
                "The client port requires TLS, so the console shows znodes only over HTTPS (admin.forceHttps).";
            return Err(Failure::forbidden("TLS_REQUIRED", message));
        };
        if tls.requires_certificate() && certified.is_none() {
            let message = "The client port requires a certificate. Your browser must present one that ssl.trustStore \
                           trusts, and the admin port must ask for it (admin.needClientAuth).";
            return Err(Failure::forbidden("CERTIFICATE_REQUIRED", message));
        }
    }
    let mut identities = if is_proxy { Vec::new() } else { vec![auth::ip_identity(peer.address.ip())] };
    certified.into_iter().flatten().for_each(|id| auth::add_identity(&mut identities, id));
    Ok(identities)
}
