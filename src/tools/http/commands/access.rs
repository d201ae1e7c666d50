//! Decides who may run the commands that need an administrator.

use std::net::IpAddr;

use hyper::header::AUTHORIZATION;
use hyper::{HeaderMap, StatusCode};
use zoo_core::pipeline::{acl, auth};
use zoo_core::wire::acl::Id;
use zoo_runtime::admin::FourLetterCommand;
use zoo_runtime::admin::command::Command;
use zoo_runtime::monitor::Inspection;
use zoo_runtime::server::audit::AdminRecorder;

use super::reply::{self, Refusal, check_serving};
use crate::http::access::{self, LoginError, Password};
use crate::http::context::Context;
use crate::http::exchange::{Peer, is_proxied};
use crate::http::options::Access;
use crate::http::origin::{has_known_host, is_page};
use crate::http::tree_access;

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
    let is_control = !matches!(command, Command::Snapshot | Command::Restore);
    let access = match command {
        Command::Restore => commands.restore,
        // By default any client can change the ACL of `/`, and could then take any lock.
        Command::EndSession if commands.control == Access::RootAcl => Access::SuperUser,
        _ if is_control => commands.control,
        _ => commands.snapshot,
    };
    if is_control && access == Access::Nobody {
        return Err(Refusal::Other(
            StatusCode::FORBIDDEN,
            "Not authorized: admin.clientControl.enabled is false".into(),
        ));
    }
    let options = context.options.clients.auth.clone();
    let identities = if command == Command::EndSession && is_page(headers) {
        editor(context, peer, headers)
    } else {
        identities(context, headers, peer).await
    };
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
        if command == Command::EndSession {
            let advice = "Not authorized: log in as the super user (DigestAuthenticationProvider.superDigest)";
            return Err(Refusal::Other(StatusCode::FORBIDDEN, advice.to_owned()));
        } else if is_control && access == Access::SuperUser {
            let advice = "Not authorized: log in as the super user, or see admin.clientControl.enabled";
            return Err(Refusal::Other(StatusCode::FORBIDDEN, advice.to_owned()));
        } else if is_control {
            return Err(Refusal::NoEntry(peer.address.ip().to_canonical()));
        }
    }
    result.map(|()| audit)
}

/// The identities of the console's user, if the console may change anything.
fn editor(context: &Context, peer: &Peer, headers: &HeaderMap) -> reply::Result<Vec<Id<'static>>> {
    if !context.options.console.policy.may_write {
        let advice = "Not authorized: the console changes nothing without admin.console.write=true";
        return Err(Refusal::Other(StatusCode::FORBIDDEN, advice.to_owned()));
    }
    Ok(tree_access::identities(context, peer, headers)?)
}

/// The identities that decide which names of znodes the response to `command` shows. With `None`, it shows none.
pub(super) async fn reader(
    context: &Context,
    peer: &Peer,
    command: Command,
    headers: &HeaderMap,
) -> reply::Result<Option<Vec<Id<'static>>>> {
    let has_paths = matches!(command, Command::Dump | Command::Watches | Command::WatchesByPath);
    if !has_paths && !matches!(command, Command::Monitor | Command::Connections) {
        return Ok(None);
    }
    let proved = match identities(context, headers, peer).await {
        Err(Refusal::NoCredentials) => Vec::new(),
        // These commands need no login in Apache, so the header may be meant for a proxy.
        Err(_) if !(has_paths && context.options.clients.requires_login) => Vec::new(),
        proved => proved?,
    };
    Ok(match command {
        Command::Monitor => tree_access::reader(context, peer, headers, proved).ok(),
        Command::Connections => Some(tree_access::reader(context, peer, headers, proved)?),
        _ => Some(tree_access::authorize_paths(context, peer, headers, proved)?),
    })
}

/// Reads `Authorization: SCHEME [CREDENTIALS]`. The schemes are ZooKeeper's, not those of HTTP.
///
/// The schemes `ip` and `x509` use the connection's address or certificate, so the header needs no secret. Both are
/// rejected if the request came through a proxy, because all users of the proxy would share its identity. The
/// operator can declare the proxy's `X-Forwarded-For` trustworthy, for `ip`.
///
/// `ip` is also rejected if the `Host` header does not name this server. Such a request may come from an attacker's web
/// page that uses DNS rebinding.
pub(super) async fn identities(context: &Context, headers: &HeaderMap, peer: &Peer) -> reply::Result<Vec<Id<'static>>> {
    let header = headers.get(AUTHORIZATION).ok_or(Refusal::NoCredentials)?;
    let words: Vec<_> = header.as_bytes().split(|&byte| byte == b' ').collect();
    match words[..] {
        [b"digest", credentials] => Ok(access::log_in(context, peer, Password::Digest(credentials)).await?),
        [b"sasl", credentials] => {
            let credentials = str::from_utf8(credentials).ok().and_then(|text| text.split_once(':'));
            let (user, password) = credentials.ok_or(Refusal::NotAuthenticated)?;
            Ok(access::log_in(context, peer, Password::Sasl { user, password }).await?)
        }
        [b"ip"] | [b"ip", _] => {
            let forwarded = forwarded_for(headers).filter(|_| context.options.commands.trusts_forwarded_for);
            let address = forwarded.or_else(|| (!is_proxied(headers)).then(|| peer.address.ip()));
            let identity = auth::ip_identity(address.ok_or(Refusal::Proxied)?);
            if has_known_host(context, headers) { Ok(vec![identity]) } else { Err(Refusal::UnknownHost) }
        }
        [b"x509", ..] if is_proxied(headers) => Err(Refusal::Proxied),
        [b"x509"] | [b"x509", _] if peer.certificate_subject.is_some() => {
            // The stores may be loaded for a TLS port that no reconfiguration has opened yet.
            let has_port = context.inspector().is_ok_and(|it| it.client_ports().iter().any(|port| port.accepts_tls));
            let identities = access::certificate_identities(&context.options.clients, peer).filter(|_| has_port);
            identities.ok_or(Refusal::UntrustedCertificate)
        }
        _ => Err(Refusal::NotAuthenticated),
    }
}

/// The last address in `X-Forwarded-For`. The nearest proxy has added it, and the client may have written the others.
fn forwarded_for(headers: &HeaderMap) -> Option<IpAddr> {
    headers.get_all("x-forwarded-for").iter().next_back()?.to_str().ok()?.rsplit(',').next()?.trim().parse().ok()
}

impl From<LoginError> for Refusal {
    fn from(error: LoginError) -> Self {
        match error {
            LoginError::Rejected => Self::NotAuthenticated,
            LoginError::TooMany => Self::TooManyPasswords,
            LoginError::Unavailable(reason) => reason.into(),
        }
    }
}
