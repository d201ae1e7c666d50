//! The request and response types that the HTTP handlers share, with helpers to read requests and build responses.

use std::borrow::Cow;
use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper::header::{ALLOW, CONTENT_TYPE, HeaderName, HeaderValue};
use hyper::{HeaderMap, StatusCode};
use rustls::pki_types::CertificateDer;
use zoo_core::text::lines;
use zoo_runtime::server::inspector::Unavailable;

/// The content type of JSON.
pub(super) const JSON: &str = "application/json";

/// The content type of plain text.
pub(super) const TEXT: &str = "text/plain; charset=utf-8";

/// How long a client may take to send a short request body.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) type Request = hyper::Request<Incoming>;
pub(super) type Response = hyper::Response<Body>;

/// The body of a response. For a `HEAD` request, only its length is sent.
pub(super) enum Body {
    /// A body that is completely in memory. Its size counts towards the memory limit for unsent responses.
    Whole(Bytes),
    /// A body that is produced while it is sent. The producer must limit how much it buffers.
    Stream(UnsyncBoxBody<Bytes, io::Error>),
}

/// The kind of an HTTP port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interface {
    /// `admin.serverPort`: commands, metrics, health checks and the console.
    Admin,
    /// `metricsProvider.httpPort`: metrics only.
    Metrics,
}

impl fmt::Display for Interface {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Admin => "admin",
            Self::Metrics => "metrics",
        })
    }
}

/// The other end of a connection.
#[derive(Clone, Debug)]
pub(super) struct Peer {
    /// Which of the server's HTTP ports the peer connected to: the admin port or the metrics port.
    pub(super) interface: Interface,
    pub(super) address: SocketAddr,
    /// The local address that the peer connected to.
    pub(super) local: IpAddr,
    /// The client's verified certificate chain. Empty if the client presented none.
    pub(super) certificates: Vec<CertificateDer<'static>>,
    /// Whether the connection uses TLS.
    pub(super) is_secure: bool,
    /// The subject (RFC 2253) of the client's verified certificate, if the client presented one.
    pub(super) certificate_subject: Option<String>,
    /// Whether that certificate passes the client port's check of host names.
    pub(super) is_named: bool,
}

/// The first value of a query parameter, decoded.
pub(super) fn parameter<'a>(request: &'a Request, name: &str) -> Option<Cow<'a, str>> {
    let mut pairs = form_urlencoded::parse(request.uri().query()?.as_bytes());
    pairs.find(|(key, _)| key == name).map(|(_, value)| value)
}

/// Reads a request body of at most `bytes_max` bytes. On failure, returns the error response to send to the client.
pub(super) async fn read_body(body: Incoming, bytes_max: usize) -> Result<Bytes, Response> {
    match tokio::time::timeout(BODY_TIMEOUT, copy_frames(Limited::new(body, bytes_max))).await {
        Ok(Ok(body)) => Ok(body),
        Ok(Err(error)) if error.is::<LengthLimitError>() => {
            Err(error_text(StatusCode::PAYLOAD_TOO_LARGE, format_args!("the request body exceeds {bytes_max} bytes")))
        }
        Ok(Err(_)) => Err(error_text(StatusCode::BAD_REQUEST, "the request body is incomplete")),
        Err(_) => Err(error_text(StatusCode::REQUEST_TIMEOUT, "the request body did not arrive in time")),
    }
}

/// Copies the body's frames into one buffer. Unlike [`BodyExt::collect`], this function drops each frame right after
/// copying it. Even a one-byte frame keeps a whole read buffer alive. If the frames were kept, a body that arrives byte
/// by byte would use thousands of times its size in memory.
async fn copy_frames<B: hyper::body::Body<Data = Bytes> + Unpin>(mut body: B) -> Result<Bytes, B::Error> {
    let mut bytes = Vec::new();
    while let Some(frame) = body.frame().await {
        bytes.extend_from_slice(&frame?.into_data().unwrap_or_default());
    }
    Ok(bytes.into())
}

/// Whether the headers show that the peer is a proxy. A proxy's address and certificate do not identify the user who
/// sent the request.
pub(super) fn is_proxied(headers: &HeaderMap) -> bool {
    let is_from_proxy =
        |name: &str| matches!(name, "forwarded" | "x-real-ip" | "via") || name.starts_with("x-forwarded-");
    headers.keys().map(HeaderName::as_str).any(is_from_proxy)
}

/// A response without a body.
pub(super) fn empty(status: StatusCode) -> Response {
    let mut response = Response::new(Body::Whole(Bytes::new()));
    *response.status_mut() = status;
    response
}

/// A response with a complete body.
pub(super) fn whole(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Response {
    empty(status).with_header(CONTENT_TYPE, content_type).map(|_| Body::Whole(body.into()))
}

/// A response with JSON from `serde_json`, which leaves some characters raw that a terminal obeys.
pub(super) fn json_text(status: StatusCode, text: &str) -> Response {
    whole(status, JSON, lines(text).into_owned())
}

/// An error response with one line of text.
pub(super) fn error_text(status: StatusCode, text: impl fmt::Display) -> Response {
    whole(status, TEXT, format!("{text}\n"))
}

/// The response to an unsupported method. `allowed` lists the supported ones.
pub(super) fn method_not_allowed(allowed: &'static str) -> Response {
    empty(StatusCode::METHOD_NOT_ALLOWED).with_header(ALLOW, allowed)
}

/// The response if the server cannot report its status.
pub(super) fn unavailable(reason: Unavailable) -> Response {
    let is_bug = reason == Unavailable::Failed;
    error_text(if is_bug { StatusCode::INTERNAL_SERVER_ERROR } else { StatusCode::SERVICE_UNAVAILABLE }, reason)
}

/// Adds constant headers to a response.
pub(super) trait WithHeader {
    #[must_use]
    fn with_header(self, name: HeaderName, value: &'static str) -> Self;
}

impl<B> WithHeader for hyper::Response<B> {
    fn with_header(mut self, name: HeaderName, value: &'static str) -> Self {
        self.headers_mut().insert(name, HeaderValue::from_static(value));
        self
    }
}

#[cfg(test)]
mod tests {
    use futures_lite::{future, stream};
    use http_body_util::StreamBody;
    use hyper::body::Frame;

    use super::*;

    #[test]
    fn a_body_in_many_frames_keeps_no_read_buffer_alive() {
        let buffer = Bytes::from(b"abcd".to_vec());
        let frames = (0..buffer.len()).map(|at| {
            assert!(buffer.is_unique(), "an earlier frame is still held");
            Ok::<_, io::Error>(Frame::data(buffer.slice(at..=at)))
        });
        assert_eq!(future::block_on(copy_frames(StreamBody::new(stream::iter(frames)))).unwrap(), "abcd");
    }
}
