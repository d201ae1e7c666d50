//! Decides who may run the commands that have a side effect, such as `stat_reset`, `snapshot` and `restore`.

use hyper::HeaderMap;
use hyper::header::{AUTHORIZATION, HOST, ORIGIN, REFERER};
use zoo_core::pipeline::{acl, auth};
use zoo_core::wire::acl::Id;
use zoo_runtime::admin::FourLetterCommand;
use zoo_runtime::admin::command::Command;
use zoo_runtime::server::Inspection;
use zoo_runtime::server::audit::AdminRecorder;

use super::reply::{self, Refusal, check_serving};
use crate::http::console::has_known_host;
use crate::http::context::Context;
use crate::http::exchange::{Peer, is_proxied};
use crate::http::options::Access;

/// Whether a browser sends this request on behalf of a page from another site. The check uses `Sec-Fetch-Site`,
/// `Origin` and `Referer`. Clients other than browsers send none of these headers, so their requests never count as
/// cross-site.
pub(super) fn is_cross_site(headers: &HeaderMap) -> bool {
    if let Some(site) = headers.get("sec-fetch-site") {
        return site != "same-origin" && site != "none";
    }
    // Browsers send `Sec-Fetch-Site` only to HTTPS and loopback addresses. Without that header, compare the host in
    // `Origin` or `Referer` with the `Host` header.
    let Some(page) = headers.get(ORIGIN).or_else(|| headers.get(REFERER)) else { return false };
    let host = page.as_bytes().split(|&byte| byte == b'/').nth(2);
    host.is_none() || host != headers.get(HOST).map(|own| own.as_bytes())
}

/// Checks that the client may run `snapshot` or `restore`. These commands read or replace the whole tree, and bypass
/// the ACLs of its znodes. Returns the recorder that writes the command's audit records.
///
/// If the command's `admin.*.enabled` setting is `true`, a client with all permissions on `/` may run it. This check
/// ignores permissions granted to `world:anyone`, because by default `/` grants all permissions to everyone. Apache
/// counts those permissions, so with the default ACL it accepts any password.
pub(super) async fn authorize(
    context: &Context,
    peer: &Peer,
    command: Command,
    headers: &HeaderMap,
) -> reply::Result<AdminRecorder> {
    let commands = &context.options.commands;
    let access = if command == Command::Restore { commands.restore } else { commands.snapshot };
    let options = commands.auth.clone();
    let identities = identities(context, headers, peer);
    let presented = identities.as_deref().unwrap_or_default();
    let audit =
        AdminRecorder::new(context.options.commands.audit.clone(), command.name(), peer.address.ip(), presented);
    let check = move |inspection: Inspection| {
        check_serving(command, &inspection)?;
        let (identities, tree) = (identities?, &inspection.version);
        let root = tree.znode("/").map(|root| tree.acl(root.acl_id()));
        let is_allowed = match access {
            Access::RootAcl => root.is_some_and(|root| acl::grants_all_by_name(root, &identities, &options)),
            // The super user passes even if the command is disabled. The handler then replies that it is disabled.
            Access::SuperUser | Access::Nobody => identities.iter().any(|id| id.scheme == "super"),
        };
        if is_allowed { Ok(()) } else { Err(Refusal::NotAuthorized) }
    };
    let result = context.inspect(FourLetterCommand::Isro, check).await?;
    if result == Err(Refusal::NotAuthorized) {
        tracing::warn!(target: "http", peer = %peer.address, command = command.name(), "admin command not authorized");
        audit.finished(false);
    }
    result.map(|()| audit)
}

/// Reads `Authorization: SCHEME [CREDENTIALS]`. The schemes are ZooKeeper's, not those of HTTP.
///
/// The schemes `ip` and `x509` use the connection's address or certificate, so the header needs no secret. Both are
/// rejected if the request came through a proxy, because all users of the proxy would share its identity.
///
/// `ip` is also rejected if the `Host` header does not name this server. Such a request may come from an attacker's web
/// page that uses DNS rebinding.
fn identities(context: &Context, headers: &HeaderMap, peer: &Peer) -> reply::Result<Vec<Id<'static>>> {
    let header = headers.get(AUTHORIZATION).ok_or(Refusal::NoCredentials)?;
    let words: Vec<_> = header.as_bytes().split(|&byte| byte == b' ').collect();
    let (address, options) = (peer.address.ip(), &context.options.commands.auth);
    let identities = match words[..] {
        [b"digest", credentials] => auth::authenticate("digest", credentials, address, options).ok(),
        [b"ip" | b"x509", ..] if is_proxied(headers) => return Err(Refusal::Proxied),
        [b"ip", ..] if !has_known_host(context, headers) => return Err(Refusal::UnknownHost),
        [b"ip"] | [b"ip", _] => Some(vec![auth::ip_identity(address)]),
        [b"x509"] | [b"x509", _] => peer.certificate_subject.as_ref().map(|name| auth::x509_identities(name, options)),
        _ => None,
    };
    identities.ok_or(Refusal::NotAuthenticated)
}
