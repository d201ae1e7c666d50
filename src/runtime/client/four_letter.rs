//! Sends a four-letter command, such as `mntr`, to a server and returns its output. These commands need no session.

use std::io::{self, Read, Write};
use std::time::Duration;

use zoo_core::quorum::HostPort;

use super::stream::Stream;
use crate::tls::Connector;

/// The limit on a command's output, in bytes. Longer output is truncated.
const OUTPUT_LEN_MAX: u64 = 1 << 20;

/// Runs a command such as `mntr` or `srvr` on one server, and returns up to 1 MiB of its output. Connecting and each
/// read time out after `timeout`.
pub fn four_letter_command(
    host: &HostPort,
    command: &str,
    tls: Option<&Connector>,
    timeout: Duration,
) -> io::Result<String> {
    exchange(host, command.as_bytes(), tls, timeout)
}

/// Sends `request` on a new connection, and reads until the server closes the connection. Returns at most 1 MiB of the
/// response.
pub fn exchange(host: &HostPort, request: &[u8], tls: Option<&Connector>, timeout: Duration) -> io::Result<String> {
    let mut stream = Stream::connect(host, timeout, tls)?;
    stream.write_all(request)?;
    let mut output = Vec::new();
    match stream.take(OUTPUT_LEN_MAX).read_to_end(&mut output) {
        // Ignore a reset after the response. It only means that the server did not read the whole request.
        Err(error) if error.kind() != io::ErrorKind::ConnectionReset || output.is_empty() => Err(error),
        _ => Ok(String::from_utf8_lossy(&output).into_owned()),
    }
}
