//! Request and reply headers.

use super::error_code::ErrorCode;
use super::jute::{DecodeError, Put, Reader};
use super::op::OpCode;
use crate::ids::Zxid;

/// The request id that a client chooses to match replies to requests. Negative values are reserved.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[repr(transparent)]
pub struct Xid(pub i32);

impl Xid {
    /// A watch event, which is not a reply to any request.
    pub const NOTIFICATION: Self = Self(-1);
    /// The fixed xid of pings.
    pub const PING: Self = Self(-2);
    /// The fixed xid of `auth` requests.
    pub const AUTH: Self = Self(-4);
    /// The xid of a `setWatches` or `setWatches2` request.
    pub const SET_WATCHES: Self = Self(-8);
    /// The cxid of a *move record*: the error transaction which shows that a session was resumed on another member.
    pub const MOVE: Self = Self(i32::MIN);
}

/// The header of every request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RequestHeader {
    /// The client's request id.
    pub xid: Xid,
    /// The requested operation.
    pub op: OpCode,
}

impl RequestHeader {
    /// Encoded length in bytes.
    pub const LEN: usize = 8;

    /// Decodes the record.
    #[inline]
    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { xid: Xid(reader.i32()?), op: OpCode(reader.i32()?) })
    }

    /// Appends the encoding to `out`.
    #[inline]
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_i32(self.xid.0);
        out.put_i32(self.op.0);
    }
}

/// The header of every reply and watch event.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplyHeader {
    /// The id of the request being answered.
    pub xid: Xid,
    /// For a write, the zxid of its transaction. For a read, the zxid of the last transaction that the read could see.
    pub zxid: Zxid,
    /// The result code. An error reply has no body.
    pub err: ErrorCode,
}

impl ReplyHeader {
    /// Encoded length in bytes.
    pub const LEN: usize = 16;

    /// Decodes the record.
    #[inline]
    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { xid: Xid(reader.i32()?), zxid: Zxid(reader.i64()?), err: ErrorCode(reader.i32()?) })
    }

    /// Raises the zxid in a complete reply frame to at least `zxid`. A delayed reply needs this, because its client may
    /// have seen later zxids since the reply was encoded. Frames without a positive zxid are unchanged.
    pub fn raise_zxid(frame: &mut [u8], zxid: Zxid) {
        const ZXID: usize = 4 + 4;
        if let Some(field) = frame.get_mut(ZXID..).and_then(|rest| rest.first_chunk_mut::<8>()) {
            let encoded = i64::from_be_bytes(*field);
            if encoded > 0 && encoded < zxid.0 {
                *field = zxid.0.to_be_bytes();
            }
        }
    }

    /// Appends the encoding to `out`.
    #[inline]
    pub fn encode(&self, out: &mut Vec<u8>) {
        // Build the header in an array and append it in one call, so that the buffer's capacity is checked only once.
        let mut bytes = [0; Self::LEN];
        bytes[..4].copy_from_slice(&self.xid.0.to_be_bytes());
        bytes[4..12].copy_from_slice(&self.zxid.0.to_be_bytes());
        bytes[12..].copy_from_slice(&self.err.0.to_be_bytes());
        out.extend_from_slice(&bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_encode_to_their_declared_lengths() {
        let mut out = Vec::new();
        let request = RequestHeader { xid: Xid::PING, op: OpCode::PING };
        request.encode(&mut out);
        assert_eq!(out.len(), RequestHeader::LEN);
        assert_eq!(RequestHeader::decode(&mut Reader::new(&out)), Ok(request));
        out.clear();
        let reply = ReplyHeader { xid: Xid(5), zxid: Zxid(9), err: ErrorCode::NO_NODE };
        reply.encode(&mut out);
        assert_eq!(out.len(), ReplyHeader::LEN);
        assert_eq!(ReplyHeader::decode(&mut Reader::new(&out)), Ok(reply));
    }
}
