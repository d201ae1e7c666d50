//! One connection to another server: a four-letter command, or an HTTP request.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_lite::future::{or, pending};
use http_body_util::{BodyExt, Full, Limited};
pub(crate) use hyper::StatusCode as Status;
use hyper::client::conn::http1;
use hyper::header::{AUTHORIZATION, CONNECTION, HOST};
use hyper::{Method, Request};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedReadHalf;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_rustls::{TlsConnector, rustls};
use zoo_core::quorum::HostPort;
use zoo_runtime::admin::verdict::Miss;
use zoo_runtime::os::net::resolver;
use zoo_runtime::os::process::limits;
use zoo_runtime::tls::{CLOSED_IN_HANDSHAKE, Connector, explain};

use super::{Asker, Manner};

/// The limit on a response.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// The limit on a report that a server polls. That of a leader with 255 learners is 12 KiB long.
const POLLED_BYTES_MAX: usize = 32 << 10;

trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

/// Reads until the socket would block. tokio itself stops after a short read unless it sees `EPOLLRDHUP`, which gVisor may
/// never report. It would then miss an end that arrives with the last bytes, and only that end completes a response.
struct Draining(OwnedReadHalf);

impl AsyncRead for Draining {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        loop {
            ready!(self.0.as_ref().poll_read_ready(cx))?;
            match self.0.try_read(buffer.initialize_unfilled()) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                read => return Poll::Ready(read.map(|len| buffer.advance(len))),
            }
        }
    }
}

/// A request to an admin port.
#[derive(Clone, Debug, Default)]
pub(crate) struct Call {
    /// The path and the query.
    pub(crate) path: String,
    pub(crate) authorization: Option<String>,
    /// With a body, the method is `POST`.
    pub(crate) body: Option<Value>,
}

impl Asker {
    /// Sends `request`, and reads until the server closes the connection. The text is empty if it does so at once.
    pub(crate) async fn send(&self, address: &HostPort, request: impl AsRef<[u8]>) -> Result<String, Miss> {
        let talk = async |mut stream: Box<dyn Stream>| {
            let mut response = Vec::new();
            let read = async {
                stream.write_all(request.as_ref()).await?;
                (&mut stream).take(self.bytes_max() as u64).read_to_end(&mut response).await
            };
            match read.await.map_err(|error| miss(&error)) {
                // A reset after the response only means that the server did not read the whole request.
                Ok(_) | Err(Miss::Closed) => Ok(String::from_utf8_lossy(&response).into_owned()),
                Err(other) => Err(other),
            }
        };
        self.connected(address, talk).await
    }

    /// The JSON at this path of an admin port, or null if the response is something else.
    pub(crate) async fn get(&self, address: &HostPort, path: &str) -> Result<Value, Miss> {
        let call = Call { path: path.to_owned(), ..Call::default() };
        Ok(serde_json::from_slice(&self.http(address, &call, self.bytes_max()).await?.1).unwrap_or_default())
    }

    /// Runs an admin command.
    pub(crate) async fn call(&self, address: &HostPort, call: &Call) -> Result<(Status, Bytes), Miss> {
        self.http(address, call, RESPONSE_BYTES_MAX).await
    }

    async fn http(&self, address: &HostPort, call: &Call, bytes_max: usize) -> Result<(Status, Bytes), Miss> {
        let mut request = Request::builder().uri(&call.path).header(HOST, address.to_string());
        request =
            request.method(if call.body.is_some() { Method::POST } else { Method::GET }).header(CONNECTION, "close");
        if let Some(authorization) = &call.authorization {
            request = request.header(AUTHORIZATION, authorization.as_bytes());
        }
        let body = Full::new(Bytes::from(call.body.as_ref().map(Value::to_string).unwrap_or_default()));
        // Only the host comes unchecked from elsewhere, and no name with a control character has an address.
        let request = request.body(body).map_err(|_| Miss::NoName)?;
        let talk = async |stream: Box<dyn Stream>| {
            let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(http_miss)?;
            let respond = async {
                let (head, body) = sender.send_request(request).await.map_err(http_miss)?.into_parts();
                let body = Limited::new(body, bytes_max).collect().await;
                let body = body.map_err(|error| error.downcast().map_or(Miss::Stranger, |error| http_miss(*error)))?;
                Ok((head.status, body.to_bytes()))
            };
            // The connection passes its errors on to the request.
            let drive = async {
                let _ = connection.await;
                pending().await
            };
            or(respond, drive).await
        };
        match self.connected(address, talk).await {
            Err(miss @ (Miss::Closed | Miss::Stranger)) => Err(self.unexpected(address, miss).await),
            result => result,
        }
    }

    /// A TLS port also closes a connection in plaintext, or answers with bytes that mean nothing. So this tests for TLS.
    pub(super) async fn unexpected(&self, address: &HostPort, miss: Miss) -> Miss {
        /// A TLS record with an empty ClientHello, and the start of the alert that answers it.
        const EMPTY_HELLO: &[u8] = &[0x16, 3, 1, 0, 4, 1, 0, 0, 0];
        const ALERT: &str = "\x15\x03";
        let may_test = self.tls.is_none() && self.manner == Manner::Once;
        let is_tls = may_test && self.send(address, EMPTY_HELLO).await.is_ok_and(|it| it.starts_with(ALERT));
        if is_tls { Miss::NeedsTls } else { miss }
    }

    const fn bytes_max(&self) -> usize {
        match self.manner {
            Manner::Once => RESPONSE_BYTES_MAX,
            Manner::Polling => POLLED_BYTES_MAX,
        }
    }

    /// Connects and runs `talk`, both within the timeout.
    async fn connected<T, F: Future<Output = Result<T, Miss>>>(
        &self,
        address: &HostPort,
        talk: impl FnOnce(Box<dyn Stream>) -> F,
    ) -> Result<T, Miss> {
        let addresses = resolve(address).await?;
        let all = async {
            let stream = TcpStream::connect(addresses.as_slice()).await.map_err(|error| miss(&error))?;
            stream.set_nodelay(true).map_err(|error| miss(&error))?;
            let (reader, writer) = stream.into_split();
            let stream = tokio::io::join(Draining(reader), writer);
            match &self.tls {
                Some(tls) => talk(secure(stream, tls, &address.host).await?).await,
                None => talk(Box::new(stream)).await,
            }
        };
        timeout(self.timeout, all).await.unwrap_or(Err(Miss::Silent))
    }
}

async fn secure(stream: impl Stream + 'static, tls: &Connector, host: &str) -> Result<Box<dyn Stream>, Miss> {
    match TlsConnector::from(tls.config()).connect(tls.name(host).map_err(Miss::Tls)?, stream).await {
        Ok(stream) => Ok(Box::new(stream)),
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => Err(Miss::Tls(CLOSED_IN_HANDSHAKE.to_owned())),
        Err(error) => Err(miss(&error)),
    }
}

fn miss(error: &io::Error) -> Miss {
    match (error.kind(), error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>())) {
        (_, Some(error)) => Miss::Tls(explain(error)),
        (ErrorKind::ConnectionRefused, _) => Miss::Refused,
        (ErrorKind::TimedOut, _) => Miss::Silent,
        (ErrorKind::ConnectionReset | ErrorKind::BrokenPipe | ErrorKind::UnexpectedEof, _) => Miss::Closed,
        _ => Miss::NoRoute(error.to_string()),
    }
}

#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
fn http_miss(error: hyper::Error) -> Miss {
    match std::error::Error::source(&error).and_then(|source| source.downcast_ref()) {
        Some(error) => miss(error),
        None if error.is_parse() => Miss::Stranger,
        None => Miss::Closed,
    }
}

/// The addresses of a host.
///
/// The lookup has no timeout, so that a server's threads cannot pile up. It has only one question to each member at a time.
pub(crate) async fn resolve(address: &HostPort) -> Result<Vec<SocketAddr>, Miss> {
    if let Ok(ip) = address.host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(ip, address.port)]);
    }
    // The ensemble's connections keep the members' addresses up to date, and know them while DNS fails.
    if let Some(addresses) = resolver::last_good(&address.host, address.port) {
        return Ok(addresses);
    }
    let address = address.clone();
    let found = on_thread(move || resolver::lookup_blocking(&address.host, address.port).ok()).await;
    found.flatten().ok_or(Miss::NoName)
}

/// Runs a job that blocks. On one of the runtime's few workers, a dead name server would block the health checks, and the end
/// of a command. `None` if no thread can start.
pub(crate) async fn on_thread<T: Send + 'static>(job: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    let (reply, answer) = oneshot::channel();
    limits::spawn_thread("zoo-ask", None, move || drop(reply.send(job()))).ok()?;
    answer.await.ok()
}
