//! The first exchange on a connection, which opens or resumes a session. This module does no I/O, so that the load
//! generator can use it on its non-blocking sockets.

use std::time::Duration;

use zoo_core::ids::{SessionId, Zxid};
use zoo_core::wire::connect::{ConnectRequest, ConnectResponse, PASSWORD_LEN, Password};
use zoo_core::wire::jute::{DecodeError, Reader, put_frame};

/// The id and password with which a client resumes its session.
#[derive(Clone, Copy, Debug)]
pub struct Credentials {
    pub session: SessionId,
    password: Password,
}

impl Credentials {
    /// The credentials that a client sends to request a new session.
    pub const NONE: Self = Self { session: SessionId::NONE, password: [0; PASSWORD_LEN] };
}

/// A session that the server has opened or resumed.
#[derive(Clone, Copy, Debug)]
pub struct Grant {
    pub credentials: Credentials,
    pub timeout_ms: u32,
    pub is_read_only: bool,
}

/// Appends the frame of a connect request. A server rejects the request if it has not yet applied the transaction
/// `last_zxid_seen`.
pub fn put_request(
    out: &mut Vec<u8>,
    credentials: &Credentials,
    last_zxid_seen: Zxid,
    timeout: Duration,
    allow_read_only: bool,
) {
    let request = ConnectRequest {
        protocol_version: 0,
        last_zxid_seen,
        timeout_ms: i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX),
        session: credentials.session,
        password: &credentials.password,
        read_only: Some(allow_read_only),
    };
    put_frame(out, |out| request.encode(out));
}

/// Decodes the connect response. Returns `None` if the session has expired.
pub fn decode_response(frame: &[u8]) -> Result<Option<Grant>, DecodeError> {
    let response = ConnectResponse::decode(&mut Reader::new(frame))?;
    Ok((response.timeout_ms > 0).then(|| Grant {
        credentials: Credentials { session: response.session, password: response.password },
        timeout_ms: response.timeout_ms.unsigned_abs(),
        is_read_only: response.read_only == Some(true),
    }))
}
