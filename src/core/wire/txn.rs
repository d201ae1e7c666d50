//! Transactions, as the leader proposes them and the log stores them. The encoding is byte for byte Apache's
//! (`TxnHeader`, the records of `org.apache.zookeeper.txn`, `SerializeUtils.deserializeTxn`).
//!
//! A transaction is idempotent: it contains the resulting version and parent cversion, so replaying it twice gives the
//! same state.

use std::borrow::Cow;

use super::acl::AclList;
use super::error_code::ErrorCode;
use super::jute::{DecodeError, Put, Reader};
use super::op::OpCode;
use crate::ids::{SessionId, Zxid};
use crate::time::WallTime;

/// The header of every transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TxnHeader {
    /// The session that sent the request.
    pub session: SessionId,
    /// The client's request id.
    pub cxid: i32,
    /// The position in the total order of transactions.
    pub zxid: Zxid,
    /// The timestamp, used for `ctime` and `mtime`.
    pub time: WallTime,
    /// The transaction type, or [`OpCode::ERROR`] if the request was rejected.
    pub op: OpCode,
}

impl TxnHeader {
    /// Encoded length in bytes.
    pub const LEN: usize = 32;

    /// Decodes the header.
    #[inline]
    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(reader.bytes(Self::LEN)?);
        Ok(Self {
            session: SessionId(reader.i64()?),
            cxid: reader.i32()?,
            zxid: Zxid(reader.i64()?),
            time: WallTime(reader.i64()?),
            op: OpCode(reader.i32()?),
        })
    }

    /// Appends the encoding to `out`.
    #[inline]
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut bytes = [0; Self::LEN];
        bytes[..8].copy_from_slice(&self.session.0.to_be_bytes());
        bytes[8..12].copy_from_slice(&self.cxid.to_be_bytes());
        bytes[12..20].copy_from_slice(&self.zxid.0.to_be_bytes());
        bytes[20..28].copy_from_slice(&self.time.0.to_be_bytes());
        bytes[28..].copy_from_slice(&self.op.0.to_be_bytes());
        out.put_bytes(&bytes);
    }
}

/// The lifetime of a created znode.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CreateKind {
    /// Stays until deleted.
    Persistent,
    /// Deleted when the session that created it ends.
    Ephemeral,
    /// May be removed after its last child has been deleted.
    Container,
    /// The znode may be removed when it has no children and has not changed for this many milliseconds.
    Ttl(i64),
}

/// A transaction that creates a znode. Its encoding depends on both the operation code and the `kind` field.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CreateTxn<'a> {
    /// Full path, sequence number included.
    pub path: Cow<'a, str>,
    /// The znode's data. `None` is null data, which differs from empty data.
    pub data: Option<&'a [u8]>,
    /// The znode's access control list.
    pub acl: AclList<'a>,
    /// The znode's lifetime.
    pub kind: CreateKind,
    /// The parent's stored cversion after the transaction. Very old logs lack this field. It then decodes as -1, which
    /// means "increment the parent's cversion by one".
    pub parent_cversion: i32,
}

/// The body of a transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Txn<'a> {
    /// A session begins.
    CreateSession {
        /// The session's timeout in milliseconds.
        timeout_ms: i32,
    },
    /// A session ends, and its ephemeral znodes are deleted.
    CloseSession {
        /// The ephemeral znodes to delete. Old logs do not list them: `None` means all ephemeral znodes of the session.
        paths: Option<Vec<Cow<'a, str>>>,
    },
    /// A znode is created.
    Create(CreateTxn<'a>),
    /// A znode is deleted (`delete`, `deleteContainer`).
    Delete {
        /// The znode's path.
        path: Cow<'a, str>,
    },
    /// A znode's data is replaced (`setData`, and `reconfig` on the config znode).
    SetData {
        /// The znode's path.
        path: Cow<'a, str>,
        /// The new data.
        data: Option<&'a [u8]>,
        /// The resulting version.
        version: i32,
    },
    /// A znode's ACL is replaced.
    SetAcl {
        /// The znode's path.
        path: Cow<'a, str>,
        /// The new ACL.
        acl: AclList<'a>,
        /// The znode's ACL version (`aversion`) after the change.
        version: i32,
    },
    /// A `check` operation of a multi, which verified a znode's version.
    Check {
        /// The znode's path.
        path: Cow<'a, str>,
        /// The version that was checked, plus one. Apache also adds one when it writes this field.
        version: i32,
    },
    /// The request was rejected. It still consumes a zxid.
    Error {
        /// Why the request was rejected.
        err: ErrorCode,
    },
    /// Several operations, applied atomically.
    Multi(Vec<SubTxn<'a>>),
}

/// One operation of a multi.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SubTxn<'a> {
    /// The operation's type. In a failed multi, every operation has the type [`OpCode::ERROR`].
    pub op: OpCode,
    /// The operation's transaction body. It is never a multi.
    pub txn: Txn<'a>,
}

/// The tree's digest after a transaction, as the leader computed it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TxnDigest {
    /// The version of the digest algorithm. See [`TxnDigest::VERSION`].
    pub version: i32,
    /// The sum of the digests of all znodes.
    pub tree: u64,
}

impl TxnDigest {
    /// The only supported digest algorithm.
    pub const VERSION: i32 = 2;
    /// Encoded length in bytes.
    pub const LEN: usize = 12;
}

impl<'a> Txn<'a> {
    /// Decodes the body of a transaction of type `op`.
    #[inline(always)]
    pub fn decode(op: OpCode, reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        if op == OpCode::MULTI {
            let count = reader.count()?.unwrap_or(0);
            // `count` is untrusted, so reserve space only for as many operations as the input can hold. Each operation
            // takes at least eight bytes.
            let mut txns = Vec::with_capacity(count.min(reader.rest().len() / 8));
            for _ in 0..count {
                let op = OpCode(reader.i32()?);
                let mut body = Reader::new(reader.buffer()?.unwrap_or_default());
                txns.push(SubTxn { op, txn: Self::decode_single(op, &mut body)? });
            }
            return Ok(Self::Multi(txns));
        }
        Self::decode_single(op, reader)
    }

    #[inline(always)]
    fn decode_single(op: OpCode, reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        Ok(match op {
            OpCode::CREATE_SESSION => Self::CreateSession { timeout_ms: reader.i32()? },
            OpCode::CLOSE_SESSION => {
                Self::CloseSession { paths: if reader.is_empty() { None } else { Some(reader.ustrings()?) } }
            }
            OpCode::CREATE | OpCode::CREATE2 => Self::Create(CreateTxn {
                path: reader.ustring()?,
                data: reader.buffer()?,
                acl: AclList::decode(reader)?,
                kind: if reader.bool()? { CreateKind::Ephemeral } else { CreateKind::Persistent },
                parent_cversion: if reader.rest().len() < 4 { -1 } else { reader.i32()? },
            }),
            OpCode::CREATE_CONTAINER => Self::Create(CreateTxn {
                path: reader.ustring()?,
                data: reader.buffer()?,
                acl: AclList::decode(reader)?,
                kind: CreateKind::Container,
                parent_cversion: reader.i32()?,
            }),
            OpCode::CREATE_TTL => {
                let (path, data, acl) = (reader.ustring()?, reader.buffer()?, AclList::decode(reader)?);
                let parent_cversion = reader.i32()?;
                Self::Create(CreateTxn { path, data, acl, kind: CreateKind::Ttl(reader.i64()?), parent_cversion })
            }
            OpCode::DELETE | OpCode::DELETE_CONTAINER => Self::Delete { path: reader.ustring()? },
            OpCode::SET_DATA | OpCode::RECONFIG => {
                Self::SetData { path: reader.ustring()?, data: reader.buffer()?, version: reader.i32()? }
            }
            OpCode::SET_ACL => {
                Self::SetAcl { path: reader.ustring()?, acl: AclList::decode(reader)?, version: reader.i32()? }
            }
            OpCode::CHECK => Self::Check { path: reader.ustring()?, version: reader.i32()? },
            OpCode::ERROR => Self::Error { err: ErrorCode(reader.i32()?) },
            OpCode(other) => return Err(DecodeError::BadType(other)),
        })
    }

    /// The number of bytes that [`Self::encode`] appends.
    pub fn encoded_len(&self) -> usize {
        let data_len = |data: Option<&[u8]>| 4 + data.map_or(0, <[u8]>::len);
        match self {
            Self::CreateSession { .. } | Self::Error { .. } => 4,
            Self::CloseSession { paths: None } => 0,
            Self::CloseSession { paths: Some(paths) } => 4 + paths.iter().map(|path| 4 + path.len()).sum::<usize>(),
            Self::Create(create) => {
                let kind_len = match create.kind {
                    CreateKind::Persistent | CreateKind::Ephemeral => 5,
                    CreateKind::Container => 4,
                    CreateKind::Ttl(_) => 12,
                };
                4 + create.path.len() + data_len(create.data) + create.acl.as_bytes().len() + kind_len
            }
            Self::Delete { path } => 4 + path.len(),
            Self::Check { path, .. } => 8 + path.len(),
            Self::SetData { path, data, .. } => 8 + path.len() + data_len(*data),
            Self::SetAcl { path, acl, .. } => 8 + path.len() + acl.as_bytes().len(),
            Self::Multi(txns) => 4 + txns.iter().map(|sub| 8 + sub.txn.encoded_len()).sum::<usize>(),
        }
    }

    /// Appends the encoding to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::CreateSession { timeout_ms } => out.put_i32(*timeout_ms),
            Self::CloseSession { paths: None } => {}
            Self::CloseSession { paths: Some(paths) } => {
                out.put_len(paths.len());
                paths.iter().for_each(|path| out.put_ustring(path));
            }
            Self::Create(create) => {
                out.put_ustring(&create.path);
                out.put_buffer(create.data);
                create.acl.encode(out);
                match create.kind {
                    CreateKind::Persistent | CreateKind::Ephemeral => {
                        out.put_bool(create.kind == CreateKind::Ephemeral);
                        out.put_i32(create.parent_cversion);
                    }
                    CreateKind::Container => out.put_i32(create.parent_cversion),
                    CreateKind::Ttl(ttl_ms) => {
                        out.put_i32(create.parent_cversion);
                        out.put_i64(ttl_ms);
                    }
                }
            }
            Self::Delete { path } => out.put_ustring(path),
            Self::SetData { path, data, version } => {
                out.put_ustring(path);
                out.put_buffer(*data);
                out.put_i32(*version);
            }
            Self::SetAcl { path, acl, version } => {
                out.put_ustring(path);
                acl.encode(out);
                out.put_i32(*version);
            }
            Self::Check { path, version } => {
                out.put_ustring(path);
                out.put_i32(*version);
            }
            Self::Error { err } => out.put_i32(err.0),
            Self::Multi(txns) => {
                out.put_len(txns.len());
                for sub in txns {
                    out.put_i32(sub.op.0);
                    let start = out.len();
                    out.put_i32(0);
                    sub.txn.encode(out);
                    let len = i32::try_from(out.len() - start - 4).expect("a transaction is far below 2 GiB");
                    out[start..start + 4].copy_from_slice(&len.to_be_bytes());
                }
            }
        }
    }
}

/// A whole transaction: header, body, and the digest if there is one. Both a log record and a PROPOSAL packet carry a
/// transaction in this form.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TxnRecord<'a> {
    /// Identifies the transaction: its session, zxid and time.
    pub header: TxnHeader,
    /// The body.
    pub txn: Txn<'a>,
    /// The tree digest after the transaction.
    pub digest: Option<TxnDigest>,
}

impl<'a> TxnRecord<'a> {
    /// Decodes the record.
    #[inline(always)]
    pub fn decode(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let header = TxnHeader::decode(&mut reader)?;
        let mut txn_reader = reader;
        let txn = match Txn::decode(header.op, &mut txn_reader) {
            // With `closeSessionTxn.enabled=false`, Apache omits the path list, so the digest follows the header.
            Err(_) if header.op == OpCode::CLOSE_SESSION && reader.rest().len() == TxnDigest::LEN => {
                Txn::CloseSession { paths: None }
            }
            txn => {
                reader = txn_reader;
                txn?
            }
        };
        let digest = match reader.rest().len() {
            TxnDigest::LEN.. => Some(TxnDigest { version: reader.i32()?, tree: reader.i64()?.cast_unsigned() }),
            _ => None,
        };
        // A digest with version 0 is only padding, so ignore it. The padding occurs in a record that has a session key
        // but no digest (see `session_key`). The key is stored after the digest, so zeros must fill the digest's place.
        Ok(Self { header, txn, digest: digest.filter(|digest| digest.version != 0) })
    }

    /// Appends the encoding to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_record(out, &self.header, &self.txn, self.digest);
    }
}

/// Like [`TxnRecord::encode`], for a caller that keeps the parts.
#[inline(always)]
pub(crate) fn put_record(out: &mut Vec<u8>, header: &TxnHeader, txn: &Txn<'_>, digest: Option<TxnDigest>) {
    header.encode(out);
    txn.encode(out);
    if let Some(digest) = digest {
        out.put_i32(digest.version);
        out.put_i64(digest.tree.cast_signed());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn round_trip(op: OpCode, txn: Txn<'_>) {
        let header = TxnHeader { session: SessionId(1), cxid: 2, zxid: Zxid(3), time: WallTime(4), op };
        for digest in [None, Some(TxnDigest { version: TxnDigest::VERSION, tree: u64::MAX - 5 })] {
            if digest.is_some() && txn == (Txn::CloseSession { paths: None }) {
                continue; // The digest would be where the path list belongs, which is ambiguous in Apache too.
            }
            let record = TxnRecord { header, txn: txn.clone(), digest };
            let mut out = Vec::new();
            record.encode(&mut out);
            let digest_len = digest.map_or(0, |_| TxnDigest::LEN);
            assert_eq!(record.txn.encoded_len(), out.len() - TxnHeader::LEN - digest_len, "{op}");
            assert_eq!(TxnRecord::decode(&out), Ok(record), "{op}");
        }
    }

    fn create(kind: CreateKind) -> Txn<'static> {
        Txn::Create(CreateTxn {
            path: "/a/b".into(),
            data: Some(b"data"),
            acl: AclList::OPEN,
            kind,
            parent_cversion: 6,
        })
    }

    #[test]
    fn every_transaction_round_trips() {
        round_trip(OpCode::CREATE_SESSION, Txn::CreateSession { timeout_ms: 4000 });
        round_trip(OpCode::CLOSE_SESSION, Txn::CloseSession { paths: None });
        round_trip(OpCode::CLOSE_SESSION, Txn::CloseSession { paths: Some(vec!["/a".into(), "/b".into()]) });
        round_trip(OpCode::CREATE, create(CreateKind::Persistent));
        round_trip(OpCode::CREATE2, create(CreateKind::Ephemeral));
        round_trip(OpCode::CREATE_CONTAINER, create(CreateKind::Container));
        round_trip(OpCode::CREATE_TTL, create(CreateKind::Ttl(500)));
        round_trip(OpCode::DELETE, Txn::Delete { path: "/a".into() });
        round_trip(OpCode::DELETE_CONTAINER, Txn::Delete { path: "/a".into() });
        round_trip(OpCode::SET_DATA, Txn::SetData { path: "/a".into(), data: None, version: 1 });
        round_trip(OpCode::SET_ACL, Txn::SetAcl { path: "/a".into(), acl: AclList::READ_ONLY, version: 1 });
        round_trip(OpCode::ERROR, Txn::Error { err: ErrorCode::NO_NODE });
        round_trip(
            OpCode::MULTI,
            Txn::Multi(vec![
                SubTxn { op: OpCode::CHECK, txn: Txn::Check { path: "/a".into(), version: 1 } },
                SubTxn { op: OpCode::CREATE2, txn: create(CreateKind::Persistent) },
            ]),
        );
    }

    #[test]
    fn a_corrupted_record_is_an_error_not_a_panic() {
        let mut out = Vec::new();
        TxnRecord {
            header: TxnHeader {
                session: SessionId(1),
                cxid: 2,
                zxid: Zxid(3),
                time: WallTime(4),
                op: OpCode::CREATE_TTL,
            },
            txn: create(CreateKind::Ttl(5)),
            digest: None,
        }
        .encode(&mut out);
        for cut in 0..out.len() {
            assert!(TxnRecord::decode(&out[..cut]).is_err(), "cut at {cut}");
        }
        out[28..32].copy_from_slice(&77_i32.to_be_bytes());
        assert_eq!(TxnRecord::decode(&out), Err(DecodeError::BadType(77)));
    }
}
