//! Four-letter commands, which need no session.

use std::io::{self, Read, Write};
use std::time::Duration;

use super::stream::Stream;
use crate::quorum::HostPort;
use crate::tls::Connector;

/// Longer output is truncated.
const OUTPUT_LEN_MAX: u64 = 1 << 20;

/// Runs a command such as `mntr` or `srvr` on one server, and returns up to 1 MiB of its output. Connecting and each
/// read time out after `timeout`.
pub fn four_letter_command(
    host: &HostPort,
    command: &str,
    tls: Option<&Connector>,
    timeout: Duration,
) -> io::Result<String> {
    let mut stream = Stream::connect(host, timeout, tls)?;
    stream.write_all(command.as_bytes())?;
    let mut output = String::new();
    stream.take(OUTPUT_LEN_MAX).read_to_string(&mut output)?;
    Ok(output)
}
