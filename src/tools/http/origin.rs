//! Rejects requests that another web site makes through the operator's browser, for the console and the admin commands.
//!
//! The browser's IP address and client certificate act as credentials. The browser uses them for every request to this
//! server, even if a page from another site triggers the request.
//!
//! - **Cross-site requests.** A request of the console needs the header `X-Zoo-Console`. A browser sends it to another
//!   origin only after a CORS preflight, which this server never approves. No cookie is used. The admin commands must
//!   work with plain `curl`, so there only a browser must show where its request comes from.
//! - **DNS rebinding.** An attacker can point their own name at this server. The browser then treats the attacker's
//!   page and this server as the same origin. The `Host` header must therefore be an IP address or a name that the
//!   operator controls.

use std::net::IpAddr;

use hyper::HeaderMap;
use hyper::header::{ACCEPT_LANGUAGE, HOST, ORIGIN, REFERER, USER_AGENT};

use super::context::Context;
use super::failure::Failure;

const OWN_PAGE: &str = "x-zoo-console";

/// Whether the request claims to come from the console's page.
pub(super) fn is_page(headers: &HeaderMap) -> bool {
    headers.contains_key(OWN_PAGE)
}

/// Whether a page of another origin may have caused this request.
fn is_cross_site(headers: &HeaderMap) -> bool {
    let is_other = |page: &str| {
        let own = header(headers, HOST.as_str());
        !page.split('/').nth(2).zip(own).is_some_and(|(page, own)| page.eq_ignore_ascii_case(own))
    };
    // Comparing with `Host` is only a fallback, because a proxy may rewrite it. Browsers send `Sec-Fetch-Site` only to
    // HTTPS and loopback addresses.
    if let Some(site) = header(headers, "sec-fetch-site") {
        site != "same-origin" && site != "none"
    } else if let Some(origin) = header(headers, ORIGIN.as_str()) {
        is_other(origin)
    } else if is_page(headers) {
        false
    } else {
        // An image or a link has no `Origin`, and its page can suppress `Referer`.
        header(headers, REFERER.as_str()).map_or_else(|| is_browser(headers), is_other)
    }
}

/// A page cannot change `User-Agent` in a request to another origin without a preflight. PowerShell is no browser,
/// although its name begins like one.
fn is_browser(headers: &HeaderMap) -> bool {
    let agent = String::from_utf8_lossy(headers.get(USER_AGENT).map_or(&[][..], |agent| agent.as_bytes()));
    agent.starts_with("Mozilla/") && !agent.contains("PowerShell/")
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name).map(|value| value.to_str().unwrap_or_default())
}

/// Whether another site may have caused this request for an admin command, directly or through DNS rebinding.
pub(super) fn may_be_forged(context: &Context, headers: &HeaderMap) -> bool {
    // After DNS rebinding, a page can replace `User-Agent`, but it cannot remove `Accept-Language`.
    let may_be_browser = is_browser(headers) || headers.contains_key(ACCEPT_LANGUAGE);
    is_cross_site(headers) || may_be_browser && !has_known_host(context, headers)
}

/// Rejects a request unless its headers show that it comes from the console's own page and uses a known host name.
pub(super) fn check(context: &Context, headers: &HeaderMap) -> Result<(), Failure> {
    if is_cross_site(headers) || !is_page(headers) {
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
pub(super) fn has_known_host(context: &Context, headers: &HeaderMap) -> bool {
    let host = host_of(headers.get(HOST).and_then(|value| value.to_str().ok()).unwrap_or_default());
    let matches = |name: &String| match name.strip_prefix('*') {
        Some(suffix) => host.ends_with(suffix),
        None => host.eq_ignore_ascii_case(name),
    };
    if host == "localhost" || host.parse::<IpAddr>().is_ok() || context.options.console.policy.hosts.iter().any(matches)
    {
        return true;
    }
    let Ok(sample) = context.console.latest() else { return false };
    let members = sample.summary.ensemble.iter().flat_map(|(_, membership)| membership.members.values());
    let addresses = members.flat_map(|member| {
        member.addresses.iter().map(|address| &address.quorum).chain(&member.client).chain(&member.secure_client)
    });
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
