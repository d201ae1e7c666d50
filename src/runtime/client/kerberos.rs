//! Logs in with a Kerberos ticket on a new connection, before the client sends any other request.

use std::io::{self, ErrorKind, Write};

use zoo_core::wire::error_code::ErrorCode;
use zoo_core::wire::header::{ReplyHeader, Xid};
use zoo_core::wire::jute::{Put, Reader};
use zoo_core::wire::op::OpCode;

use super::frames::{FrameReader, put_request};
use super::stream::{Stream, invalid_data};
use crate::rt::kerberos::{Initiator, KerberosError, Login};

/// Asks the KDC for a ticket if the cache has none. `service` is a principal, or only its first component.
pub(super) fn start(service: &str, host: &str) -> io::Result<(Initiator, Vec<u8>)> {
    let service = if service.contains(['/', '@']) { service.to_owned() } else { format!("{service}/_HOST") };
    Initiator::start(&Login::default(), &service.replace("_HOST", &host.to_lowercase())).map_err(denied)
}

/// Sends the ticket, and completes the exchange.
pub(super) fn log_in(stream: &mut Stream, frames: &mut FrameReader, start: (Initiator, Vec<u8>)) -> io::Result<()> {
    let offer = ask(stream, frames, &start.1)?;
    if offer.is_empty() {
        return Err(io::Error::new(
            ErrorKind::PermissionDenied,
            "the server does not offer Kerberos, or ignores the ticket",
        ));
    }
    ask(stream, frames, &start.0.choose(&offer).map_err(denied)?).map(drop)
}

fn ask(stream: &mut Stream, frames: &mut FrameReader, token: &[u8]) -> io::Result<Vec<u8>> {
    let mut request = Vec::new();
    put_request(&mut request, Xid(0), OpCode::SASL, |out| out.put_buffer(Some(token)));
    stream.write_all(&request)?;
    loop {
        if let Some(frame) = frames.next_frame()? {
            let mut reader = Reader::new(frame);
            if ReplyHeader::decode(&mut reader).map_err(invalid_data)?.err != ErrorCode::OK {
                return Err(io::Error::new(ErrorKind::PermissionDenied, "the server has rejected the Kerberos ticket"));
            }
            return Ok(reader.buffer().map_err(invalid_data)?.unwrap_or_default().to_vec());
        }
        if frames.fill(stream)? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
    }
}

fn denied(error: KerberosError) -> io::Error {
    io::Error::new(ErrorKind::PermissionDenied, error)
}
