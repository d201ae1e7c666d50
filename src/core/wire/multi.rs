//! `multi` and `multiRead`: a sequence of operations, each with a small header, followed by a terminating header
//! (Apache's `MultiOperationRecord`, `MultiResponse`).

use super::error_code::ErrorCode;
use super::jute::{DecodeError, Put, Reader};
use super::keeper::{KeeperRead, KeeperWrite};
use super::op::OpCode;
use super::request::{CreateRequest, PathVersionRequest, PathWatchRequest, SetDataRequest};
use super::stat::Stat;

/// The header of each operation and each result.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MultiHeader {
    /// The type of the record that follows.
    pub op: OpCode,
    /// Whether this header ends the sequence.
    pub done: bool,
    /// In the header of a result: the error code, or 0 on success.
    pub err: i32,
}

impl MultiHeader {
    /// Encoded length in bytes.
    pub const LEN: usize = 9;

    /// The header that ends the list of operations or results.
    pub const END: Self = Self { op: OpCode::ERROR, done: true, err: -1 };

    /// Decodes the record.
    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { op: OpCode(reader.i32()?), done: reader.bool()?, err: reader.i32()? })
    }

    /// Appends the encoding to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_i32(self.op.0);
        out.put_bool(self.done);
        out.put_i32(self.err);
    }
}

/// One operation of a multi.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MultiOp<'a> {
    /// `create`, `create2`, `createContainer` or `createTTL`.
    Create(OpCode, CreateRequest<'a>),
    /// A `delete` request: removes a znode.
    Delete(PathVersionRequest<'a>),
    /// `setData`: replaces a znode's data.
    SetData(SetDataRequest<'a>),
    /// `check`: verifies a znode's version.
    Check(PathVersionRequest<'a>),
    /// `getData`, in a `multiRead`.
    GetData(PathWatchRequest<'a>),
    /// `getChildren`, in a `multiRead`.
    GetChildren(PathWatchRequest<'a>),
    /// A write or a check of ClickHouse Keeper.
    KeeperWrite(KeeperWrite<'a>),
    /// A read in Keeper's dialect of `multiRead`.
    KeeperRead(KeeperRead<'a>),
}

impl<'a> MultiOp<'a> {
    /// The operation code.
    pub const fn op(&self) -> OpCode {
        match self {
            Self::Create(op, _) => *op,
            Self::Delete(_) => OpCode::DELETE,
            Self::SetData(_) => OpCode::SET_DATA,
            Self::Check(_) => OpCode::CHECK,
            Self::GetData(_) => OpCode::GET_DATA,
            Self::GetChildren(_) => OpCode::GET_CHILDREN,
            Self::KeeperWrite(write) => write.op(),
            Self::KeeperRead(read) => read.op(),
        }
    }

    /// Whether the operation belongs in a `multiRead`.
    pub const fn is_read(&self) -> bool {
        matches!(self, Self::GetData(_) | Self::GetChildren(_) | Self::KeeperRead(_))
    }

    /// Whether Apache cannot decode a multi with this operation.
    pub const fn is_keepers(&self) -> bool {
        matches!(self, Self::KeeperWrite(_) | Self::KeeperRead(_))
    }

    /// Decodes an operation of type `op`.
    pub fn decode(op: OpCode, reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        Ok(match op {
            OpCode::CREATE | OpCode::CREATE2 | OpCode::CREATE_CONTAINER | OpCode::CREATE_TTL => {
                Self::Create(op, CreateRequest::decode(op, reader)?)
            }
            OpCode::DELETE => Self::Delete(PathVersionRequest::decode(reader)?),
            OpCode::SET_DATA => Self::SetData(SetDataRequest::decode(reader)?),
            OpCode::CHECK => Self::Check(PathVersionRequest::decode(reader)?),
            OpCode::GET_DATA => Self::GetData(PathWatchRequest::decode(reader)?),
            OpCode::GET_CHILDREN => Self::GetChildren(PathWatchRequest::decode(reader)?),
            _ if op.is_keeper_write() => Self::KeeperWrite(KeeperWrite::decode(op, reader)?),
            _ => Self::KeeperRead(KeeperRead::decode(op, reader)?),
        })
    }

    /// Appends the operation, without its header.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Create(op, request) => request.encode(*op, out),
            Self::Delete(request) | Self::Check(request) => request.encode(out),
            Self::SetData(request) => request.encode(out),
            Self::GetData(request) | Self::GetChildren(request) => request.encode(out),
            Self::KeeperWrite(write) => write.encode(out),
            Self::KeeperRead(read) => read.encode(out),
        }
    }
}

/// Decodes all operations of a multi. As in Apache, a multi that mixes reads and writes is rejected.
pub fn decode_multi<'a>(reader: &mut Reader<'a>) -> Result<Vec<MultiOp<'a>>, DecodeError> {
    let mut ops: Vec<MultiOp<'a>> = Vec::new();
    loop {
        let header = MultiHeader::decode(reader)?;
        if header.done {
            return Ok(ops);
        }
        let op = MultiOp::decode(header.op, reader)?;
        if ops.first().is_some_and(|first| first.is_read() != op.is_read()) {
            return Err(DecodeError::BadType(header.op.0));
        }
        ops.push(op);
    }
}

/// Decodes a request that is [logged as](OpCode::logged_as) a multi. A Keeper write that stands alone is the only
/// operation.
pub fn decode_as_multi(op: OpCode, body: &[u8]) -> Result<Vec<MultiOp<'_>>, DecodeError> {
    let reader = &mut Reader::new(body);
    if op == OpCode::MULTI { decode_multi(reader) } else { Ok(vec![MultiOp::decode(op, reader)?]) }
}

/// The operations in the body of a multi, up to the first malformed one.
pub fn operations(body: &[u8]) -> impl Iterator<Item = MultiOp<'_>> {
    let mut reader = Reader::new(body);
    std::iter::from_fn(move || {
        let header = MultiHeader::decode(&mut reader).ok().filter(|header| !header.done)?;
        MultiOp::decode(header.op, &mut reader).ok()
    })
}

/// Appends the encoding of all operations of a multi to `out`.
pub fn encode_multi(ops: &[MultiOp<'_>], out: &mut Vec<u8>) {
    for op in ops {
        MultiHeader { op: op.op(), done: false, err: -1 }.encode(out);
        op.encode(out);
    }
    MultiHeader::END.encode(out);
}

/// The result of one operation in a multi. In the response, [`MultiHeader::END`] follows the last result.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MultiResult<'a> {
    /// The result of `create`.
    Create {
        /** Path. */
        path: &'a str,
    },
    /// The result of `create2`, `createContainer` and `createTTL`, all encoded as `create2`.
    Create2 {
        /** Path. */
        path: &'a str,
        /** Stat. */
        stat: Stat,
    },
    /// The result of `delete`.
    Delete,
    /// The result of `setData`.
    SetData {
        /** Stat. */
        stat: Stat,
    },
    /// The result of `check`.
    Check,
    /// This operation or another one in the multi failed.
    Error(ErrorCode),
}

impl MultiResult<'_> {
    /// Appends the result, with its header.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let header = |op, err| MultiHeader { op, done: false, err };
        match self {
            Self::Create { path } => {
                header(OpCode::CREATE, 0).encode(out);
                out.put_ustring(path);
            }
            Self::Create2 { path, stat } => {
                header(OpCode::CREATE2, 0).encode(out);
                out.put_ustring(path);
                stat.encode(out);
            }
            Self::Delete => header(OpCode::DELETE, 0).encode(out),
            Self::SetData { stat } => {
                header(OpCode::SET_DATA, 0).encode(out);
                stat.encode(out);
            }
            Self::Check => header(OpCode::CHECK, 0).encode(out),
            Self::Error(code) => {
                header(OpCode::ERROR, code.0).encode(out);
                out.put_i32(code.0);
            }
        }
    }
}

/// The path of a request, or of the first operation of a `multi`. It may be invalid.
#[inline]
pub(crate) fn first_path_bytes(op: OpCode, body: &[u8]) -> &[u8] {
    let mut reader = Reader::new(body);
    let is_multi = matches!(op, OpCode::MULTI | OpCode::MULTI_READ);
    // A login begins with credentials.
    if matches!(op, OpCode::AUTH | OpCode::SASL) || is_multi && MultiHeader::decode(&mut reader).is_err() {
        return &[];
    }
    reader.buffer().ok().flatten().unwrap_or_default()
}

/// Like [`first_path_bytes`], for the `start` of a request that is too large. In a `multi`, the operation that has arrived
/// only in part is most likely the large one.
pub(crate) fn unfinished_path_bytes(op: OpCode, start: &[u8]) -> &[u8] {
    let (mut reader, mut path) = (Reader::new(start), first_path_bytes(op, start));
    while op == OpCode::MULTI
        && let Ok(header) = MultiHeader::decode(&mut reader)
    {
        path = Some(first_path_bytes(header.op, reader.rest())).filter(|own| !own.is_empty()).unwrap_or(path);
        if MultiOp::decode(header.op, &mut reader).is_err() {
            break;
        }
    }
    path
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::acl::AclList;

    fn create(op: OpCode) -> MultiOp<'static> {
        MultiOp::Create(op, CreateRequest { path: "/a".into(), data: None, acl: AclList::OPEN, flags: 0, ttl_ms: -1 })
    }

    #[test]
    fn multi_requests_round_trip() {
        let ops = [
            create(OpCode::CREATE),
            create(OpCode::CREATE2),
            MultiOp::SetData(SetDataRequest { path: "/a".into(), data: Some(b"x"), version: 3 }),
            MultiOp::Check(PathVersionRequest { path: "/a".into(), version: 4 }),
            MultiOp::Delete(PathVersionRequest { path: "/a".into(), version: -1 }),
        ];
        let mut out = Vec::new();
        encode_multi(&ops, &mut out);
        assert_eq!(decode_multi(&mut Reader::new(&out)).as_deref(), Ok(&ops[..]));
        for cut in 0..out.len() {
            assert!(decode_multi(&mut Reader::new(&out[..cut])).is_err(), "cut at {cut}");
        }
    }

    #[test]
    fn reads_and_writes_do_not_mix() {
        let read = MultiOp::GetData(PathWatchRequest { path: "/a".into(), watch: false });
        let mut out = Vec::new();
        encode_multi(&[create(OpCode::CREATE), read], &mut out);
        assert!(decode_multi(&mut Reader::new(&out)).is_err());
    }

    #[test]
    fn unknown_operations_are_refused() {
        let mut out = Vec::new();
        MultiHeader { op: OpCode::SYNC, done: false, err: -1 }.encode(&mut out);
        assert_eq!(decode_multi(&mut Reader::new(&out)), Err(DecodeError::BadType(9)));
    }
}
