//! Fetches another member's status for the web console, with a timeout and a limit on the response size.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::time::timeout;
use zoo_core::quorum::HostPort;
use zoo_runtime::rt::{limits, resolver};

use super::options::Endpoint;
use super::report::Report;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(4);

/// Longer responses are truncated. For comparison, the report of a leader with 255 learners is 12 KiB long.
const RESPONSE_BYTES_MAX: u64 = 32 << 10;

/// Why a member gave no report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProbeError {
    /// Nothing listens on the port.
    Refused,
    /// The name does not resolve, or the host does not answer.
    Unreachable,
    /// The port accepted the connection but sent no response in time.
    Silent,
    /// The response was not a report.
    Unintelligible,
}

/// Requests a status report from the member at `endpoint`.
pub(super) async fn ask(endpoint: &Endpoint) -> Result<Report, ProbeError> {
    let report = match endpoint {
        Endpoint::Client(address) => Report::from_srvr(&exchange(address, "srvr", RESPONSE_BYTES_MAX).await?),
        Endpoint::Admin(address) => Report::parse(&get(address, "/console/api/member", RESPONSE_BYTES_MAX).await?),
    };
    report.ok_or(ProbeError::Unintelligible)
}

/// The body of an admin port's response. HTTP/1.0 makes the member send it without chunked encoding, and then close the
/// connection.
pub(super) async fn get(address: &HostPort, path: &str, bytes_max: u64) -> Result<String, ProbeError> {
    let response = exchange(address, &format!("GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n"), bytes_max).await?;
    Ok(response.split_once("\r\n\r\n").ok_or(ProbeError::Unintelligible)?.1.to_owned())
}

/// Connects to a port.
pub(super) async fn connect(address: &HostPort) -> Result<TcpStream, ProbeError> {
    let addresses = resolve(address).await.map_err(|_| ProbeError::Unreachable)?;
    match timeout(CONNECT_TIMEOUT, TcpStream::connect(addresses.as_slice())).await {
        Ok(Ok(stream)) => Ok(stream),
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => Err(ProbeError::Refused),
        Ok(Err(_)) | Err(_) => Err(ProbeError::Unreachable),
    }
}

async fn exchange(address: &HostPort, request: &str, bytes_max: u64) -> Result<String, ProbeError> {
    let mut stream = connect(address).await?;
    let mut response = Vec::new();
    let talk = async {
        stream.write_all(request.as_bytes()).await?;
        stream.take(bytes_max).read_to_end(&mut response).await
    };
    // Ignore I/O errors: a TCP reset after the response is harmless, and an incomplete response fails to parse later.
    let _ = timeout(RESPONSE_TIMEOUT, talk).await.map_err(|_| ProbeError::Silent)?;
    Ok(String::from_utf8_lossy(&response).into_owned())
}

/// Resolves a host name on a new thread. If the lookup used one of the runtime's few workers, a dead name server would
/// block the health checks.
///
/// The lookup has no timeout, so that threads cannot pile up. Each member has only one probe at a time, and that probe
/// waits for its lookup. With a timeout, the next probe could start a thread while the old thread was still running.
async fn resolve(address: &HostPort) -> io::Result<Vec<SocketAddr>> {
    if let Ok(ip) = address.host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(ip, address.port)]);
    }
    // The ensemble's connections keep the members' addresses up to date, and know them while DNS fails.
    if let Some(addresses) = resolver::last_good(&address.host, address.port) {
        return Ok(addresses);
    }
    let (address, (reply, answer)) = (address.clone(), oneshot::channel());
    let look_up = move || drop(reply.send(resolver::lookup_blocking(&address.host, address.port)));
    limits::spawn_thread("zoo-http-dns", None, look_up)?;
    answer.await.map_err(io::Error::other)?
}
