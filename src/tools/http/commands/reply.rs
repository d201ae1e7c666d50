//! The HTTP responses of the admin commands.

use std::net::IpAddr;

use bytes::Bytes;
use hyper::header::RETRY_AFTER;
use hyper::{Method, StatusCode};
use serde::de::DeserializeOwned;
use serde_json::json;
use zoo_core::replica::message::ServingState;
use zoo_runtime::admin::command::{self, Command, NOT_SERVING};
use zoo_runtime::monitor::Inspection;
use zoo_runtime::monitor::listings::TooLarge;
use zoo_runtime::server::inspector::Unavailable;

use crate::http::command_state::TooSoon;
use crate::http::exchange::{JSON, Request, Response, method_not_allowed, read_body, whole};
use crate::http::failure::Failure;

pub(super) type Result<T = Response> = std::result::Result<T, Refusal>;

/// Why a command did not run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    NotServing,
    /// Like `NotServing`, but sent with status 503 instead of 200. It is used for `snapshot` and `restore`, so that a
    /// script does not mistake the error for success.
    CannotTransfer,
    /// The server does not report its status in time.
    Unresponsive,
    TooLarge,
    /// The command has panicked.
    Failed,
    NoCredentials,
    NotAuthenticated,
    TooManyPasswords,
    /// The admin port trusts the certificate, but the client port does not.
    UntrustedCertificate,
    /// The request came through a proxy, so its address or certificate does not identify the user.
    Proxied,
    /// The request uses the `ip` authentication scheme, but its `Host` header does not name this server. An attacker's
    /// web page may have sent the request through a user's browser (DNS rebinding). The request would then come from
    /// the user's IP address, so the server does not trust that address.
    UnknownHost,
    NotAuthorized,
    /// The ACL of `/` has no entry for the user, who has this address.
    NoEntry(IpAddr),
    /// Any other reason, with its text.
    Other(StatusCode, String),
}

impl Refusal {
    pub(super) fn invalid(problem: impl ToString) -> Self {
        Self::Other(StatusCode::BAD_REQUEST, problem.to_string())
    }

    /// The HTTP response for this refusal. `name` is the command's name or alias, as given in the request.
    pub(super) fn response(self, name: &str) -> Response {
        let (status, error) = match &self {
            Self::Other(status, error) => (*status, error.as_str()),
            Self::NoEntry(address) => {
                let entry = format!("ip:{address}:cdrwa");
                let error = format!(
                    "Not authorized: log in as the super user, or give your identity its own entry with all permissions in \
                     the ACL of /, such as {entry}"
                );
                let body = json!({ "command": name, "error": error, "entry": entry });
                return whole(StatusCode::FORBIDDEN, JSON, body.to_string());
            }
            Self::NotServing => (StatusCode::OK, NOT_SERVING),
            Self::CannotTransfer => (StatusCode::SERVICE_UNAVAILABLE, NOT_SERVING),
            Self::Unresponsive => (StatusCode::SERVICE_UNAVAILABLE, "The server is overloaded or stuck"),
            Self::TooLarge => (StatusCode::SERVICE_UNAVAILABLE, "The response would not fit in memory"),
            Self::NoCredentials => (StatusCode::UNAUTHORIZED, "Auth info is missing for the command"),
            Self::NotAuthenticated => (StatusCode::UNAUTHORIZED, "Not authenticated"),
            Self::Failed => {
                (StatusCode::INTERNAL_SERVER_ERROR, "Internal error, please report this bug with the server's log")
            }
            Self::TooManyPasswords => (
                StatusCode::TOO_MANY_REQUESTS,
                "Your address has tried too many passwords for this user; try again in a few seconds",
            ),
            Self::UntrustedCertificate => (
                StatusCode::UNAUTHORIZED,
                "Not authenticated: the scheme x509 needs a certificate that the TLS client port accepts (ssl.trustStore)",
            ),
            Self::Proxied => (
                StatusCode::UNAUTHORIZED,
                "Not authenticated: the schemes ip and x509 do not work through a proxy. Use digest",
            ),
            Self::UnknownHost => (
                StatusCode::UNAUTHORIZED,
                "Not authenticated: to prevent DNS rebinding, the scheme ip works only under known host names. Use the \
                 server's IP address, or add the name to admin.console.hosts",
            ),
            Self::NotAuthorized => (
                StatusCode::FORBIDDEN,
                "Not authorized: log in as the super user (DigestAuthenticationProvider.superDigest). Or set \
                 admin.snapshot.enabled=true or admin.restore.enabled=true, and give this identity its own entry with \
                 all permissions in the ACL of /. Neither world:anyone nor skipACL grants access",
            ),
        };
        refusal(status, name, error)
    }
}

impl From<Failure> for Refusal {
    fn from(failure: Failure) -> Self {
        Self::Other(failure.status, failure.message)
    }
}

impl From<TooLarge> for Refusal {
    fn from(_: TooLarge) -> Self {
        Self::TooLarge
    }
}

impl From<Unavailable> for Refusal {
    fn from(reason: Unavailable) -> Self {
        match reason {
            Unavailable::Starting | Unavailable::Stopping => Self::NotServing,
            Unavailable::Unresponsive => Self::Unresponsive,
            Unavailable::TooLarge => Self::TooLarge,
            Unavailable::Failed => Self::Failed,
        }
    }
}

/// Fails if the command needs a leader and the member has none. As in Apache, the check passes even on a leader that
/// accepts no clients (`leaderServes=no`).
pub(super) fn check_serving(command: Command, inspection: &Inspection) -> Result<()> {
    if command.needs_serving() && inspection.serving_state == ServingState::Looking {
        Err(Refusal::NotServing)
    } else {
        Ok(())
    }
}

/// Reads the JSON body of a `POST`. The error is the response to any other request.
pub(super) async fn posted<T: DeserializeOwned>(
    command: Command,
    request: Request,
) -> std::result::Result<T, Response> {
    const BODY_BYTES_MAX: usize = 4096;
    if request.method() != Method::POST {
        return Err(method_not_allowed("POST"));
    }
    let body = read_body(request.into_body(), BODY_BYTES_MAX).await?;
    serde_json::from_slice(&body)
        .map_err(|error| Refusal::invalid(format!("invalid JSON: {error}")).response(command.name()))
}

pub(super) fn ok(body: impl Into<Bytes>) -> Response {
    whole(StatusCode::OK, JSON, body)
}

pub(super) fn refusal(status: StatusCode, name: &str, error: &str) -> Response {
    whole(status, JSON, command::refusal(name, error))
}

impl TooSoon {
    pub(super) fn response(self, command: Command) -> Response {
        let Self { retry_after_seconds } = self;
        let error = format!(
            "A {} is running or ran within admin.rateLimiterIntervalInMS; try again in {retry_after_seconds} s",
            command.name()
        );
        let mut response = refusal(StatusCode::TOO_MANY_REQUESTS, command.name(), &error);
        response.headers_mut().insert(RETRY_AFTER, retry_after_seconds.into());
        response
    }
}
