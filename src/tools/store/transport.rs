//! Gives `object_store` an HTTP client from the crates that the server has anyway.

use std::io;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use http_body_util::BodyExt;
use hyper::StatusCode;
use hyper::body::Incoming;
use hyper::header::RETRY_AFTER;
use hyper_rustls::{ConfigBuilderExt, HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector as TcpConnector;
use hyper_util::rt::TokioExecutor;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse, HttpService,
};
use object_store::{ClientConfigKey, ClientOptions};
use regex_lite::Regex;
use rustls::{ClientConfig, RootCertStore};
use tokio::time::{sleep, timeout};
use zoo_runtime::os::clock;

/// No request is repeated after this time.
pub(super) const RETRY_TIME_MAX: Duration = Duration::from_secs(30);
/// The pauses of a throttled request double between these two, unless the store asks for longer ones.
const THROTTLE_PAUSE_MIN: Duration = Duration::from_millis(100);
const THROTTLE_PAUSE_MAX: Duration = Duration::from_secs(4);
const CONNECT_TIME_MAX: Duration = Duration::from_secs(5);
/// How long the store may be silent before a response, or within one.
const SILENCE_MAX: Duration = Duration::from_secs(20);
/// An upload gets the extra time that it needs at this speed, in bytes per second.
const UPLOAD_SPEED_MIN: usize = 64 << 10;
/// S3 closes a connection that is idle for 20 s.
const IDLE_MAX: Duration = Duration::from_secs(15);

/// The code of an error is near the start of its page, and short.
const CODE_SEARCH_LEN: usize = 4096;
const CODE_LEN_MAX: usize = 48;

/// Trusts the system's certificate authorities, or those in `SSL_CERT_FILE`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Connector {
    /// Bounds the memory that a faulty server can take.
    pub(super) response_len_max: usize,
    /// The start of the variable that ends with `ALLOW_HTTP`, for an error message.
    pub(super) prefix: &'static str,
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let allows_http = options.get_config_value(&ClientConfigKey::AllowHttp);
        let allows_http = allows_http.is_some_and(|it| ["1", "true", "on", "yes", "y"].contains(&&*it.to_lowercase()));
        let tls = ClientConfig::builder_with_provider(Arc::new(zoo_runtime::tls::crypto::provider()));
        let tls = tls.with_safe_default_protocol_versions().expect("AWS-LC supports the default versions");
        // Plain HTTP needs no roots, so only a request with TLS fails without them.
        let (tls, has_roots) = match tls.clone().with_native_roots() {
            Ok(tls) => (tls, true),
            Err(_) => (tls.with_root_certificates(RootCertStore::empty()), false),
        };
        let mut tcp = TcpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_TIME_MAX));
        let https = HttpsConnectorBuilder::new().with_tls_config(tls.with_no_client_auth()).https_or_http();
        let https = https.enable_http1().wrap_connector(tcp);
        let client = Client::builder(TokioExecutor::new()).pool_idle_timeout(IDLE_MAX).build(https);
        Ok(HttpClient::new(Transport { client, allows_http, has_roots, connector: *self }))
    }
}

#[derive(Debug)]
struct Transport {
    client: Client<HttpsConnector<TcpConnector>, HttpRequestBody>,
    allows_http: bool,
    has_roots: bool,
    connector: Connector,
}

#[async_trait::async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let has_tls = request.uri().scheme_str() == Some("https");
        if !has_tls && !self.allows_http {
            let text = format!("the endpoint has no TLS; set {}ALLOW_HTTP=true to use it", self.connector.prefix);
            return Err(failure(HttpErrorKind::Unknown, &text));
        }
        if has_tls && !self.has_roots {
            let text = "found no certificate authority to trust; install ca-certificates, or correct SSL_CERT_FILE and \
                        SSL_CERT_DIR";
            return Err(failure(HttpErrorKind::Unknown, text));
        }
        let throttle_ends = clock::now() + RETRY_TIME_MAX;
        let mut pause = THROTTLE_PAUSE_MIN;
        loop {
            let response = self.send(request.clone()).await?;
            if !matches!(response.status(), StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS) {
                return Ok(response);
            }
            // `object_store` would give up after a second, and does not read the header.
            let asked = response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
            let left = throttle_ends.since(clock::now());
            if left.is_zero() {
                return Ok(response);
            }
            sleep(pause.max(Duration::from_secs(asked.unwrap_or(0))).min(left)).await;
            pause = THROTTLE_PAUSE_MAX.min(2 * pause);
        }
    }
}

impl Transport {
    /// Reads the whole response, so that `object_store` also repeats a request whose response is cut off.
    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_listing = request.uri().query().is_some_and(|query| query.split('&').any(|pair| pair == "list-type=2"));
        let upload_time = Duration::from_secs((request.body().content_length() / UPLOAD_SPEED_MIN) as u64);
        let response = timeout(SILENCE_MAX + upload_time, self.client.request(request)).await.map_err(|_| silent())?;
        // Every request of the archive can be repeated, so it does not matter whether the store has received it.
        let (head, body) = response.map_err(|error| HttpError::new(HttpErrorKind::Request, error))?.into_parts();
        let body = collect(body, self.connector.response_len_max).await?;
        let body = if head.status.is_success() { body } else { only_code(&body) };
        if is_listing && is_dead_end(&body) {
            let text =
                "the store has cut off a listing, and gives no token for the rest; it must support ListObjectsV2";
            return Err(failure(HttpErrorKind::Decode, text));
        }
        Ok(HttpResponse::from_parts(head, body.into()))
    }
}

/// Whether a page of a listing says that it is not the last, but not how to get the next. `object_store` reads only the token,
/// so it would take the page for the whole listing.
fn is_dead_end(page: &[u8]) -> bool {
    static CUT: LazyLock<Regex> = LazyLock::new(|| pattern(r"(?i)<(?:\w+:)?IsTruncated>\s*(?:true|1)\s*<"));
    static TOKEN: LazyLock<Regex> = LazyLock::new(|| pattern(r"<(?:\w+:)?NextContinuationToken>\s*(?:[^<\s]|<!)"));
    let page = String::from_utf8_lossy(page);
    CUT.is_match(&page) && !TOKEN.is_match(&page)
}

fn pattern(text: &str) -> Regex {
    Regex::new(text).expect("the pattern is valid")
}

/// Reduces an error page to the service's code for the error. The rest may repeat the request, and so its secrets, in any
/// encoding, and `object_store` puts the whole page into its errors.
fn only_code(page: &[u8]) -> Vec<u8> {
    // XML has the codes of the stores, and JSON those of the services that issue tokens.
    static CODE: LazyLock<Regex> = LazyLock::new(|| {
        let word = "((?:[A-Z]{0,4}[._]?[A-Z]?[a-z]{1,16}(?:SHA256|MD5)?){1,10}[A-Z]{0,4})";
        pattern(&format!(r#"<Code>{word}</Code>|"(?:error|reason)"\s*:\s*"{word}""#))
    });
    let start = String::from_utf8_lossy(&page[..page.len().min(CODE_SEARCH_LEN)]);
    let code = CODE.captures(&start).and_then(|found| found.get(1).or_else(|| found.get(2)));
    let code = code.map(|code| code.as_str()).filter(|code| code.len() <= CODE_LEN_MAX);
    code.map(|code| format!("<Error><Code>{code}</Code></Error>").into_bytes()).unwrap_or_default()
}

async fn collect(mut body: Incoming, len_max: usize) -> Result<Vec<u8>, HttpError> {
    let mut bytes = Vec::new();
    while let Some(frame) = timeout(SILENCE_MAX, body.frame()).await.map_err(|_| silent())? {
        let frame = frame.map_err(|error| HttpError::new(HttpErrorKind::Request, error))?;
        let Some(data) = frame.data_ref() else { continue };
        if bytes.len() + data.len() > len_max || bytes.try_reserve(data.len()).is_err() {
            return Err(failure(HttpErrorKind::Decode, "the response is too long"));
        }
        bytes.extend_from_slice(data);
    }
    Ok(bytes)
}

/// With the kind `Timeout`, a write would not be repeated.
fn silent() -> HttpError {
    failure(HttpErrorKind::Request, "no response in time")
}

fn failure(kind: HttpErrorKind, text: &str) -> HttpError {
    HttpError::new(kind, io::Error::other(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listing_that_is_cut_off_needs_a_token() {
        for (page, expected) in [
            ("<IsTruncated>true</IsTruncated><NextMarker>a</NextMarker>", true),
            ("<NextContinuationToken></NextContinuationToken><IsTruncated> true </IsTruncated>", true),
            ("<NextContinuationToken/><IsTruncated>True</IsTruncated>", true),
            ("<IsTruncated>true</IsTruncated><NextContinuationToken>a</NextContinuationToken>", false),
            ("<IsTruncated>false</IsTruncated><Key>&lt;IsTruncated&gt;true&lt;</Key>", false),
        ] {
            assert_eq!(is_dead_end(page.as_bytes()), expected, "{page}");
        }
    }

    #[test]
    fn only_the_code_of_an_error_page_is_kept() {
        for (page, code) in [
            ("<?xml?><Error><Code>InvalidAccessKeyId</Code><Message>IQoJb3</Message></Error>", "InvalidAccessKeyId"),
            ("<Error><Code>KMS.NotFoundException</Code></Error>", "KMS.NotFoundException"),
            ("<Error><Code>XAmzContentSHA256Mismatch</Code></Error>", "XAmzContentSHA256Mismatch"),
            (r#"{"error": "invalid_grant", "error_description": "IQoJb3"}"#, "invalid_grant"),
            ("<a href=\"mailto:admin?body=token%3A%20IQoJb3JpZ2lu%2F\">", ""),
            ("<Error><Code>IQoJb3JpZ2luX2VjEXAMPLE/made+Up==</Code></Error>", ""),
            ("<Error><Code>SVFvSmIzSnBaMmx1WDJWakVYQU1QTEU</Code></Error>", ""),
        ] {
            let kept = String::from_utf8(only_code(page.as_bytes())).unwrap();
            assert_eq!(kept.trim_start_matches("<Error><Code>").trim_end_matches("</Code></Error>"), code, "{page}");
        }
    }
}
