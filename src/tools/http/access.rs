//! Turns the credentials of an HTTP request into ZooKeeper identities, for the admin commands and the console alike.
//! They never get an identity that the client port would deny, and they share its limit on password guesses.

use std::net::SocketAddr;
use std::time::Duration;

use rustls::pki_types::CertificateDer;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use zoo_core::pipeline::auth;
use zoo_core::wire::acl::Id;
use zoo_runtime::os::clock;
use zoo_runtime::os::net::resolver;
use zoo_runtime::server::client_names;
use zoo_runtime::server::guesses::Attempt;
use zoo_runtime::server::inspector::Unavailable;

use super::context::Context;
use super::exchange::Peer;
use super::options::ClientRules;

/// How long a login may wait for its turn. It is short, because an HTTP client can leave and keep its place in line.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// How long a connection waits for its peer's name. Without the name, it still serves requests that need no identity.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// A user name with a password.
#[derive(Clone, Copy)]
pub(super) enum Password<'a> {
    /// `user:password`, for the `digest` scheme.
    Digest(&'a [u8]),
    /// A user of the JAAS file.
    Sasl { user: &'a str, password: &'a str },
}

/// Why a password gave no identity.
pub(super) enum LoginError {
    /// The password is wrong, or its scheme is disabled.
    Rejected,
    /// The peer's address has tried too many passwords for this user. This one was not checked.
    TooMany,
    Unavailable(Unavailable),
}

/// Returns the identities that a password proves.
pub(super) async fn log_in(
    context: &Context,
    peer: &Peer,
    password: Password<'_>,
) -> Result<Vec<Id<'static>>, LoginError> {
    let (rules, address) = (&context.options.clients, peer.address.ip());
    let attempt = match password {
        Password::Digest(credentials) => Attempt::digest(credentials),
        Password::Sasl { user, .. } => Attempt::sasl(user),
    };
    let guesses = context.inspector().map_err(LoginError::Unavailable)?.guesses();
    let ticket = guesses.admit(address, &attempt, clock::now(), WAIT_MAX).ok_or(LoginError::TooMany)?;
    sleep(ticket.wait(clock::now())).await;
    let identities = match password {
        Password::Digest(credentials) => auth::authenticate("digest", credentials, address, &rules.auth).ok(),
        Password::Sasl { user, password } => {
            let is_right = rules.sasl_users.as_ref().is_some_and(|users| users.get().has_password(user, password));
            is_right.then(|| auth::sasl_identities(&rules.sasl_ids.id_of(user), &rules.auth))
        }
    };
    let identities = identities.ok_or(LoginError::Rejected)?;
    ticket.succeeded();
    Ok(identities)
}

/// Returns the identities of the peer's certificate, if the client port would accept it too. The admin port has checked
/// the certificate only against its own trust store.
pub(super) fn certificate_identities(rules: &ClientRules, peer: &Peer) -> Option<Vec<Id<'static>>> {
    let (tls, subject) = (rules.tls.as_ref()?, peer.certificate_subject.as_ref()?);
    (peer.is_named && tls.trusts(&peer.certificates)).then(|| auth::x509_identities(subject, &rules.auth))
}

/// Whether the certificate of `peer` passes the client port's check of host names.
pub(super) async fn is_named(context: &Context, certificate: Option<&CertificateDer<'_>>, peer: SocketAddr) -> bool {
    let Some(certificate) = certificate else { return false };
    let look_up = async {
        let turn = context.lookups.clone().lock_owned().await;
        // The worker holds the turn, because it goes on after a timeout.
        spawn_blocking(move || (resolver::confirmed_name(peer.ip()), turn).0).await.ok()?
    };
    let name = async { timeout(LOOKUP_TIMEOUT, look_up).await.ok()? };
    let checked = client_names::check(context.options.clients.names, certificate, peer.ip(), name).await;
    if let Err(problem) = &checked {
        tracing::debug!(target: "http", %peer, problem, "certificate is for another host, granting it no identity");
    }
    checked.is_ok()
}
