//! The handshake that opens a session (`ConnectRequest`, `ConnectResponse`). Its frames have no request or reply
//! header.

use super::jute::{DecodeError, Put, Reader};
use crate::ids::{SessionId, Zxid};

/// A session's password.
pub type Password = [u8; PASSWORD_LEN];

/// The length of a session password in bytes.
pub const PASSWORD_LEN: usize = 16;

/// The first frame that a client sends on a connection. It opens or resumes a session.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConnectRequest<'a> {
    /// The protocol version, which is 0 in all releases so far.
    pub protocol_version: i32,
    /// The newest zxid that the client has seen. A server that has not reached this zxid must reject the connection.
    pub last_zxid_seen: Zxid,
    /// The requested session timeout, in milliseconds.
    pub timeout_ms: i32,
    /// The session to resume, or [`SessionId::NONE`] for a new one.
    pub session: SessionId,
    /// The session password. A client may send any length, but only the correct 16 bytes are accepted.
    pub password: &'a [u8],
    /// Whether the client accepts a read-only server. Old clients omit this byte, and the response must then omit it
    /// too (ZOOKEEPER-4814).
    pub read_only: Option<bool>,
}

impl<'a> ConnectRequest<'a> {
    /// Decodes the record.
    pub fn decode(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        Ok(Self {
            protocol_version: reader.i32()?,
            last_zxid_seen: Zxid(reader.i64()?),
            timeout_ms: reader.i32()?,
            session: SessionId(reader.i64()?),
            password: reader.buffer()?.unwrap_or_default(),
            read_only: if reader.is_empty() { None } else { Some(reader.bool()?) },
        })
    }

    /// Appends the encoding to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_i32(self.protocol_version);
        out.put_i64(self.last_zxid_seen.0);
        out.put_i32(self.timeout_ms);
        out.put_i64(self.session.0);
        out.put_buffer(Some(self.password));
        if let Some(read_only) = self.read_only {
            out.put_bool(read_only);
        }
    }
}

/// The handshake response. The server rejects a session by responding with a timeout of 0 and no session id. It does so
/// if the session has ended or the password is wrong.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConnectResponse {
    /// The version of the client protocol. All existing releases send 0.
    pub protocol_version: i32,
    /// The session timeout granted, in milliseconds.
    pub timeout_ms: i32,
    /// The session.
    pub session: SessionId,
    /// The session's password.
    pub password: Password,
    /// Whether this server is read-only. `None` leaves this flag out of the response. The server uses `None` if the
    /// client's request had no read-only flag.
    pub read_only: Option<bool>,
}

impl ConnectResponse {
    /// Decodes the record.
    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            protocol_version: reader.i32()?,
            timeout_ms: reader.i32()?,
            session: SessionId(reader.i64()?),
            password: {
                let bytes = reader.buffer()?.unwrap_or_default();
                bytes.try_into().map_err(|_| DecodeError::BadLength(i32::try_from(bytes.len()).unwrap_or(i32::MAX)))?
            },
            read_only: if reader.is_empty() { None } else { Some(reader.bool()?) },
        })
    }

    /// Appends the encoding to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_i32(self.protocol_version);
        out.put_i32(self.timeout_ms);
        out.put_i64(self.session.0);
        out.put_buffer(Some(&self.password));
        if let Some(read_only) = self.read_only {
            out.put_bool(read_only);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_read_only_byte_is_optional() {
        for read_only in [None, Some(false), Some(true)] {
            let request = ConnectRequest {
                protocol_version: 0,
                last_zxid_seen: Zxid(5),
                timeout_ms: 10_000,
                session: SessionId(7),
                password: &[1; PASSWORD_LEN],
                read_only,
            };
            let mut out = Vec::new();
            request.encode(&mut out);
            assert_eq!(out.len(), 44 + usize::from(read_only.is_some()));
            assert_eq!(ConnectRequest::decode(&mut Reader::new(&out)), Ok(request));
            let response = ConnectResponse {
                protocol_version: 0,
                timeout_ms: 0,
                session: SessionId::NONE,
                password: [0; PASSWORD_LEN],
                read_only,
            };
            out.clear();
            response.encode(&mut out);
            assert_eq!(ConnectResponse::decode(&mut Reader::new(&out)), Ok(response));
        }
    }
}
