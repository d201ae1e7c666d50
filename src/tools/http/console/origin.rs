//! Rejects requests that another web site makes through the operator's browser.
//!
//! The browser's IP address and client certificate act as credentials. The browser uses them for every request to this
//! server, even if a page from another site triggers the request.
//!
//! - **Cross-site requests.** A request needs the header `X-Zoo-Console`. A browser sends it to another origin only
//!   after a CORS preflight, which this server never approves. No cookie is used.
//! - **DNS rebinding.** An attacker can point their own name at this server. The browser then treats the attacker's
//!   page and this server as the same origin. The `Host` header must therefore be an IP address or a name that the
//!   operator controls.

use std::net::IpAddr;

use hyper::HeaderMap;
use hyper::header::{HOST, ORIGIN};

use super::reply::Failure;
use super::state::lock;
use crate::http::context::Context;

/// Rejects a request unless its headers show that it comes from the console's own page and uses a known host name.
pub(super) fn check(context: &Context, headers: &HeaderMap) -> Result<(), Failure> {
    let header = |name: &str| headers.get(name).map(|value| value.to_str().unwrap_or_default());
    let authority = header(HOST.as_str()).unwrap_or_default();
    // Check that the request comes from the console's own origin. Use the browser's `Sec-Fetch-Site` header if it is
    // present. Comparing `Origin` with `Host` is only a fallback, because a proxy may rewrite `Host`.
    let is_same_origin = match (header("sec-fetch-site"), header(ORIGIN.as_str())) {
        (Some(site), _) => site == "same-origin",
        (None, Some(origin)) => origin.split_once("://").is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(authority)),
        (None, None) => true,
    };
    if !is_same_origin || !headers.contains_key("x-zoo-console") {
        return Err(Failure::forbidden("CROSS_SITE", "Only the console's own page may send this request."));
    }
    if has_known_host(context, headers) {
        return Ok(());
    }
    let message = "This server does not know the host name in your browser's address bar. To prevent DNS rebinding, it \
                   shows znodes only under known names. Use its IP address, or add the name to admin.console.hosts.";
    Err(Failure::forbidden("UNKNOWN_HOST", message))
}

/// Whether the `Host` header is an IP address or a name of this server. `*` in a name matches any prefix.
pub(in crate::http) fn has_known_host(context: &Context, headers: &HeaderMap) -> bool {
    let host = host_of(headers.get(HOST).and_then(|value| value.to_str().ok()).unwrap_or_default());
    let matches = |name: &String| match name.strip_prefix('*') {
        Some(suffix) => host.ends_with(suffix),
        None => host.eq_ignore_ascii_case(name),
    };
    if host == "localhost" || host.parse::<IpAddr>().is_ok() || context.options.console.policy.hosts.iter().any(matches)
    {
        return true;
    }
    let Ok(sample) = lock(&context.console.history).latest() else { return false };
    let members = sample.summary.ensemble.iter().flat_map(|(_, membership)| membership.members.values());
    let addresses = members.flat_map(|member| member.addresses.iter().map(|own| &own.quorum).chain(&member.client));
    addresses.map(|address| &address.host).chain(&sample.summary.info.about.environment.host_name).any(matches)
}

/// The host of `host:port` or `[address]:port`, in lower case.
fn host_of(authority: &str) -> String {
    let host = match authority.strip_prefix('[') {
        Some(rest) => rest.split(']').next(),
        None => authority.split(':').next(),
    };
    host.unwrap_or_default().trim_end_matches('.').to_ascii_lowercase()
}
