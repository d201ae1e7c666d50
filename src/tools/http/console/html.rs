//! The console's HTML page, and the security headers that restrict what it can do.
//!
//! The content security policy allows only the page's own script and style, which it identifies by their hashes. It
//! also requires Trusted Types for APIs such as `innerHTML`, but forbids the page to create such values. The browser
//! therefore rejects every use of these APIs, so znode data cannot become markup even by mistake.

use std::sync::LazyLock;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::StatusCode;
use hyper::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, HeaderName, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS, X_FRAME_OPTIONS,
};
use sha2::{Digest, Sha256};

use crate::http::exchange::{Response, WithHeader, whole};

const STYLE: &str = include_str!("page/style.css");

/// The page's script. Its files are concatenated into one JavaScript module, and each file uses only definitions from
/// the files before it.
const SCRIPT: &str = concat!(
    include_str!("page/dom.js"),
    include_str!("page/format.js"),
    include_str!("page/api.js"),
    include_str!("page/chart.js"),
    include_str!("page/list.js"),
    include_str!("page/overview.js"),
    include_str!("page/requests.js"),
    include_str!("page/clients.js"),
    include_str!("page/dialogs.js"),
    include_str!("page/top.js"),
    include_str!("page/tree.js"),
    include_str!("page/main.js"),
);

static PAGE: LazyLock<String> = LazyLock::new(|| {
    include_str!("page/index.html").replacen("/* style */", STYLE, 1).replacen("/* script */", SCRIPT, 1)
});

static POLICY: LazyLock<String> = LazyLock::new(|| {
    let [script, style] = [SCRIPT, STYLE].map(|text| STANDARD.encode(Sha256::digest(text)));
    format!(
        "default-src 'none'; script-src 'sha256-{script}'; style-src 'sha256-{style}'; img-src data:; \
         connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
         require-trusted-types-for 'script'; trusted-types 'none'"
    )
});

/// Answers `GET /` with the console's HTML page.
pub(super) fn page() -> Response {
    whole(StatusCode::OK, "text/html; charset=utf-8", PAGE.as_bytes())
}

/// Adds the security headers to any response of the console.
pub(super) fn protect(response: Response) -> Response {
    response
        .with_header(CONTENT_SECURITY_POLICY, &POLICY)
        .with_header(X_FRAME_OPTIONS, "DENY")
        .with_header(X_CONTENT_TYPE_OPTIONS, "nosniff")
        .with_header(HeaderName::from_static("cross-origin-resource-policy"), "same-origin")
        .with_header(REFERRER_POLICY, "same-origin")
        .with_header(CACHE_CONTROL, "no-store")
}
