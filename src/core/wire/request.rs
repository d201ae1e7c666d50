//! Decoded request bodies. Each borrows its data from the frame that carried the request.
//!
//! The wire format can encode a string or a byte buffer as null. Decoding fails if a path is null. A null buffer is
//! decoded as `None`, because a znode's data may be null.

use std::borrow::Cow;

use super::acl::AclList;
use super::create_mode::CreateMode;
use super::jute::{DecodeError, Put, Reader};
use super::op::OpCode;
use crate::ids::Zxid;

/// Our addition behind the body of a lone `setData`, `setACL` or `delete`: the write applies only to the znode with this
/// `czxid`. A version cannot say that, because it begins at 0 again if the znode is deleted and created.
///
/// Apache's leader ignores these bytes, so the sender must also compare the `czxid` itself, after a `sync`. Keeper's
/// `checkStat` would not do: `setACL` cannot be part of a `multi`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SameZnode(pub Zxid);

impl SameZnode {
    /// Tells the addition from other trailing bytes, which have no effect.
    const MARK: &[u8] = b"zooczxid";

    /// Reads the `rest` of a request.
    #[inline]
    pub fn decode(rest: &[u8]) -> Option<Self> {
        Some(Self(Zxid(i64::from_be_bytes(rest.strip_prefix(Self::MARK)?.try_into().ok()?))))
    }

    /// Appends the encoding to `out`.
    pub fn encode(self, out: &mut Vec<u8>) {
        out.extend_from_slice(Self::MARK);
        out.put_i64(self.0.0);
    }
}

/// The request of `create`, `create2`, `createContainer` and `createTTL`. Only `createTTL` encodes the field `ttl_ms`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CreateRequest<'a> {
    /// The path. For a sequential znode, the sequence number is appended to it.
    pub path: Cow<'a, str>,
    /// The initial data, or `None` if the client sent null.
    pub data: Option<&'a [u8]>,
    /// The access control list.
    pub acl: AclList<'a>,
    /// The numeric value of Apache's `CreateMode`.
    pub flags: i32,
    /// The time to live in milliseconds, or -1 if this is not a TTL znode. A TTL znode may be deleted once it has not
    /// changed for this long.
    pub ttl_ms: i64,
}

impl<'a> CreateRequest<'a> {
    /// Builds a request with the flags and the TTL of `mode`.
    pub fn new(path: impl Into<Cow<'a, str>>, data: Option<&'a [u8]>, acl: AclList<'a>, mode: CreateMode) -> Self {
        Self { path: path.into(), data, acl, flags: mode.flags(), ttl_ms: mode.ttl_ms().unwrap_or(-1) }
    }

    /// The create mode that the flags and the TTL encode. Returns `None` if the flags are invalid.
    pub const fn mode(&self) -> Option<CreateMode> {
        CreateMode::from_flags(self.flags, self.ttl_ms)
    }

    /// Decodes the request body. Only the body of `createTTL` contains a TTL, so `op` selects the layout.
    #[inline(always)]
    pub fn decode(op: OpCode, reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        Ok(Self {
            path: reader.path()?,
            data: reader.buffer()?,
            acl: AclList::decode(reader)?,
            flags: reader.i32()?,
            ttl_ms: if op == OpCode::CREATE_TTL { reader.i64()? } else { -1 },
        })
    }

    /// Appends the encoding to `out`. The TTL is included only if `op` is `CREATE_TTL`.
    pub fn encode(&self, op: OpCode, out: &mut Vec<u8>) {
        out.put_ustring(&self.path);
        out.put_buffer(self.data);
        self.acl.encode(out);
        out.put_i32(self.flags);
        if op == OpCode::CREATE_TTL {
            out.put_i64(self.ttl_ms);
        }
    }
}

/// `delete` and `check`: a path and the version it must have (-1: any).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PathVersionRequest<'a> {
    /// The znode's path.
    pub path: Cow<'a, str>,
    /// The znode's expected version, or -1 for any version.
    pub version: i32,
}

impl<'a> PathVersionRequest<'a> {
    /// Decodes the record.
    pub fn decode(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        Ok(Self { path: reader.path()?, version: reader.i32()? })
    }

    /// Appends the encoding to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_ustring(&self.path);
        out.put_i32(self.version);
    }
}

/// A `setData` request, which replaces a znode's data.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SetDataRequest<'a> {
    /// The znode's path.
    pub path: Cow<'a, str>,
    /// The new data, or `None` if the client sends null.
    pub data: Option<&'a [u8]>,
    /// The znode's expected version, or -1 for any version.
    pub version: i32,
}

impl<'a> SetDataRequest<'a> {
    /// Decodes the record.
    #[inline(always)]
    pub fn decode(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        Ok(Self { path: reader.path()?, data: reader.buffer()?, version: reader.i32()? })
    }

    /// Appends the encoding to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_ustring(&self.path);
        out.put_buffer(self.data);
        out.put_i32(self.version);
    }
}

/// The body of a `setACL` request, which replaces a znode's ACL.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SetAclRequest<'a> {
    /// The znode's path.
    pub path: Cow<'a, str>,
    /// The new access control list.
    pub acl: AclList<'a>,
    /// The expected version of the znode's ACL (`aversion`), or -1 for any version.
    pub version: i32,
}

impl<'a> SetAclRequest<'a> {
    /// Decodes the record.
    pub fn decode(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        Ok(Self { path: reader.path()?, acl: AclList::decode(reader)?, version: reader.i32()? })
    }

    /// Appends the encoding to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_ustring(&self.path);
        self.acl.encode(out);
        out.put_i32(self.version);
    }
}

/// The body of `exists`, `getData`, `getChildren` and `getChildren2`: a path and whether to set a watch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PathWatchRequest<'a> {
    /// The znode's path.
    pub path: Cow<'a, str>,
    /// Whether to leave a one-shot watch.
    pub watch: bool,
}

impl<'a> PathWatchRequest<'a> {
    /// Decodes the record.
    // A call would return the record in memory, and copying it from there stalls each read.
    #[inline(always)]
    pub fn decode(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        Ok(Self { path: reader.path()?, watch: reader.bool()? })
    }

    /// Appends the encoding to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_ustring(&self.path);
        out.put_bool(self.watch);
    }
}

/// Decodes a body that holds only a path: `getACL`, `sync`, `getAllChildrenNumber`, `getEphemerals` and the internal
/// `deleteContainer`. Returns `None` for a null path, which means "all" for `getEphemerals`.
pub fn decode_path<'a>(reader: &mut Reader<'a>) -> Result<Option<Cow<'a, str>>, DecodeError> {
    reader.ustring_opt()
}

/// An `addWatch`, `checkWatches` or `removeWatches` request. Each has a path and a number. The number is the watch mode
/// for `addWatch`, and the watcher type for the other two.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PathKindRequest<'a> {
    /// The znode's path.
    pub path: Cow<'a, str>,
    /// The numeric value of Apache's `AddWatchMode` or `WatcherType`.
    pub kind: i32,
}

impl<'a> PathKindRequest<'a> {
    /// Decodes the record.
    pub fn decode(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        Ok(Self { path: reader.path()?, kind: reader.i32()? })
    }

    /// Appends the encoding to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_ustring(&self.path);
        out.put_i32(self.kind);
    }
}

/// `setWatches` and `setWatches2`: restores the watches of a reconnecting client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SetWatchesRequest<'a> {
    /// The last zxid that the client has seen. If a watched znode has changed since then, its watch fires immediately.
    pub relative_zxid: Zxid,
    /// Data watches.
    pub data: Vec<Cow<'a, str>>,
    /// Watches that wait for the creation of a znode, which did not exist when the watch was set.
    pub exist: Vec<Cow<'a, str>>,
    /// Child watches.
    pub child: Vec<Cow<'a, str>>,
    /// Persistent watches (`setWatches2`).
    pub persistent: Vec<Cow<'a, str>>,
    /// Persistent recursive watches (`setWatches2`).
    pub persistent_recursive: Vec<Cow<'a, str>>,
}

impl<'a> SetWatchesRequest<'a> {
    /// Decodes the body of a `setWatches` or `setWatches2` request. `op` selects the format.
    pub fn decode(op: OpCode, reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        let with_persistent = op == OpCode::SET_WATCHES2;
        Ok(Self {
            relative_zxid: Zxid(reader.i64()?),
            data: reader.paths()?,
            exist: reader.paths()?,
            child: reader.paths()?,
            persistent: if with_persistent { reader.paths()? } else { Vec::new() },
            persistent_recursive: if with_persistent { reader.paths()? } else { Vec::new() },
        })
    }

    /// Appends the request as `setWatches2`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_i64(self.relative_zxid.0);
        for paths in [&self.data, &self.exist, &self.child, &self.persistent, &self.persistent_recursive] {
            out.put_len(paths.len());
            paths.iter().for_each(|path| out.put_ustring(path));
        }
    }
}

/// The body of a `reconfig` request. A null string counts as absent, but an empty string counts as present.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReconfigRequest<'a> {
    /// Comma-separated `server.N=...` entries of the servers that join or change.
    pub joining: Option<Cow<'a, str>>,
    /// Comma-separated ids of the servers that leave.
    pub leaving: Option<Cow<'a, str>>,
    /// The complete new membership, as entries separated by newlines or commas. If this field is set, `joining` and
    /// `leaving` are ignored.
    pub members: Option<Cow<'a, str>>,
    /// The expected version of the current configuration, or -1 for any.
    pub from_version: i64,
}

impl<'a> ReconfigRequest<'a> {
    /// Decodes the record.
    pub fn decode(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        Ok(Self {
            joining: reader.ustring_opt()?,
            leaving: reader.ustring_opt()?,
            members: reader.ustring_opt()?,
            from_version: reader.i64()?,
        })
    }

    /// Appends the encoding to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        for text in [&self.joining, &self.leaving, &self.members] {
            out.put_buffer(text.as_ref().map(|text| text.as_bytes()));
        }
        out.put_i64(self.from_version);
    }
}

/// The body of an `auth` request, with which a client presents credentials for its connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AuthRequest<'a> {
    /// The packet's type field. The protocol includes it, but the server ignores its value.
    pub kind: i32,
    /// The authentication scheme, such as "digest".
    pub scheme: Cow<'a, str>,
    /// The credentials. Null is not a valid credential.
    pub auth: Option<&'a [u8]>,
}

impl<'a> AuthRequest<'a> {
    /// Decodes the record.
    pub fn decode(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        Ok(Self { kind: reader.i32()?, scheme: reader.ustring()?, auth: reader.buffer()? })
    }

    /// Appends the encoding to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_i32(self.kind);
        out.put_ustring(&self.scheme);
        out.put_buffer(self.auth);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_create_ttl_requests_carry_a_ttl() {
        for op in [OpCode::CREATE, OpCode::CREATE2, OpCode::CREATE_CONTAINER, OpCode::CREATE_TTL] {
            let request = CreateRequest {
                path: "/a".into(),
                data: Some(b"x"),
                acl: AclList::OPEN,
                flags: 5,
                ttl_ms: if op == OpCode::CREATE_TTL { 77 } else { -1 },
            };
            let mut out = Vec::new();
            request.encode(op, &mut out);
            let mut reader = Reader::new(&out);
            assert_eq!(CreateRequest::decode(op, &mut reader), Ok(request));
            assert!(reader.is_empty());
        }
    }

    #[test]
    fn reconfig_round_trips() {
        let request = ReconfigRequest {
            joining: Some("server.4=a:1:2;3".into()),
            leaving: None,
            members: Some("".into()),
            from_version: 0x1_0000_000a,
        };
        let mut out = Vec::new();
        request.encode(&mut out);
        assert_eq!(ReconfigRequest::decode(&mut Reader::new(&out)), Ok(request));
    }

    #[test]
    fn set_watches_round_trips() {
        let request = SetWatchesRequest {
            relative_zxid: Zxid(3),
            data: vec!["/a".into()],
            exist: vec![],
            child: vec!["/b".into(), "/c".into()],
            persistent: vec!["/d".into()],
            persistent_recursive: vec!["/e".into()],
        };
        let mut out = Vec::new();
        request.encode(&mut out);
        assert_eq!(SetWatchesRequest::decode(OpCode::SET_WATCHES2, &mut Reader::new(&out)), Ok(request));
    }
}
