//! The endpoints `identity`, `login` and `logout`.

use hyper::StatusCode;
use serde_json::json;
use zoo_core::wire::acl::Id;
use zoo_runtime::os::clock;

use super::reply::{Reply, ok, read_form};
use crate::http::access::{self, LoginError, Password};
use crate::http::console_state::lock;
use crate::http::console_state::logins::SaslProof;
use crate::http::context::Context;
use crate::http::exchange::{Peer, Request};
use crate::http::failure::Failure;
use crate::http::tree_access::{TOKEN, connection_identities, identities};

/// Maximum size of a login request. It also limits the memory that the server needs to store one login.
const LOGIN_BYTES_MAX: usize = 4096;

/// `GET identity`: who the user is, and how the user can log in.
pub(super) fn identity(context: &Context, peer: &Peer, request: &Request) -> Reply {
    let (rules, identities) = (&context.options.clients, identities(context, peer, request.headers())?);
    let name = |id: &Id<'_>| match id.id.split_once(':') {
        Some((user, _hash)) if id.scheme == "digest" => json!({ "scheme": id.scheme, "name": user }),
        _ => json!({ "scheme": id.scheme, "name": id.id }),
    };
    let schemes = [("digest", rules.auth.digest_enabled), ("sasl", rules.sasl_users.is_some())];
    Ok(ok(&json!({
        "identities": identities.iter().map(name).collect::<Vec<_>>(),
        "schemes": schemes.iter().filter(|(_, is_enabled)| *is_enabled).map(|(name, _)| name).collect::<Vec<_>>(),
        "mayWrite": context.options.console.policy.may_write,
    })))
}

/// Handles `POST login`, whose form has the fields `scheme`, `user` and `password`. If the login succeeds, the response
/// contains a token.
pub(super) async fn login(context: &Context, peer: &Peer, request: Request) -> Reply {
    connection_identities(context, peer, request.headers())?;
    let form = read_form(request, LOGIN_BYTES_MAX).await?;
    let (scheme, user, password) = (form.get("scheme")?, form.get("user")?, form.get("password")?);
    let users = context.options.clients.sasl_users.clone().filter(|_| scheme == "sasl");
    let proof = users.map(|current| SaslProof { user: user.clone(), checked: current.get(), current });
    let proved = match scheme.as_str() {
        "digest" => access::log_in(context, peer, Password::Digest(format!("{user}:{password}").as_bytes())).await,
        "sasl" => access::log_in(context, peer, Password::Sasl { user: &user, password: &password }).await,
        _ => Err(LoginError::Rejected),
    };
    let identities = proved.map_err(|error| match error {
        LoginError::Rejected => {
            tracing::warn!(target: "http", peer = %peer.address, "console login failed");
            Failure::forbidden("LOGIN_FAILED", "The user or the password is wrong.")
        }
        LoginError::TooMany => {
            let message = "Your address has tried too many passwords for this user. Wait a few seconds and try again.";
            Failure::new(StatusCode::TOO_MANY_REQUESTS, "TOO_MANY_LOGINS", message)
        }
        LoginError::Unavailable(reason) => reason.into(),
    })?;
    Ok(ok(&json!({ "token": lock(&context.console.logins).open(peer.address.ip(), identities, proof, clock::now()) })))
}

/// `POST logout`. It requires only the login's token.
pub(super) fn logout(context: &Context, request: &Request) -> Reply {
    let token = request.headers().get(TOKEN).ok_or_else(|| Failure::invalid("The request has no login."))?;
    lock(&context.console.logins).close(token.as_bytes());
    Ok(ok(&json!({})))
}
