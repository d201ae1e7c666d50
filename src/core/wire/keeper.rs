//! ClickHouse Keeper's additions to the client protocol: its feature flags, and the requests that Apache lacks.

use std::borrow::Cow;

use super::jute::{DecodeError, Put, Reader};
use super::op::OpCode;
use super::request::{CreateRequest, PathVersionRequest, PathWatchRequest};
use super::stat::Stat;

/// The znode whose data is the server's [`Features`]. A chroot does not apply to it.
pub const FEATURE_FLAGS_PATH: &str = "/keeper/feature_flags";

/// Older clients read this number instead of the flags. It stands for `filtered_list` and `multi_read`.
pub const API_VERSION: &str = "2";

/// A set of Keeper's feature flags. The first flag is the highest bit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Features(u16);

macro_rules! features {
    ($($name:ident = $number:literal;)*) => {
        #[allow(missing_docs)]
        impl Features {
            $(pub const $name: Self = Self(0x8000 >> $number);)*

            /// Every flag with its name.
            pub const NAMED: &[(&str, Self)] = &[$((stringify!($name), Self::$name)),*];
        }
    };
}

features! {
    FILTERED_LIST = 0;
    MULTI_READ = 1;
    CHECK_NOT_EXISTS = 2;
    CREATE_IF_NOT_EXISTS = 3;
    REMOVE_RECURSIVE = 4;
    MULTI_WATCHES = 5;
    CHECK_STAT = 6;
    PERSISTENT_WATCHES = 7;
    CREATE_WITH_STATS = 8;
    TRY_REMOVE = 9;
    LIST_WITH_STAT_AND_DATA = 10;
    GET_CHILDREN_RECURSIVE = 11;
    CREATE_TTL = 12;
    CREATE_CONTAINER = 13;
    MAX_REQUEST_SIZE = 14;
    LIST_WITH_OPTIONS = 15;
}

impl Features {
    /// The features of an Apache server.
    pub const NONE: Self = Self(0);

    /// All that this server implements.
    pub const IMPLEMENTED: Self = Self(!Self::LIST_WITH_OPTIONS.0);

    /// The flags of the [`KeeperWrite`]s.
    pub const WRITES: Self = Self(
        Self::CHECK_NOT_EXISTS.0
            | Self::CREATE_IF_NOT_EXISTS.0
            | Self::REMOVE_RECURSIVE.0
            | Self::CHECK_STAT.0
            | Self::TRY_REMOVE.0,
    );

    /// Whether this set includes all of `other`.
    pub const fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// Removes `other` from this set, unless `is_kept`.
    #[must_use]
    pub const fn keeping(self, other: Self, is_kept: bool) -> Self {
        if is_kept { self } else { Self(self.0 & !other.0) }
    }

    /// The data of [`FEATURE_FLAGS_PATH`].
    pub const fn to_bytes(self) -> [u8; 2] {
        self.0.to_be_bytes()
    }

    /// Reads data of any length. Missing flags are off, and unknown ones are ignored.
    pub fn from_bytes(data: &[u8]) -> Self {
        Self(u16::from_be_bytes([0, 1].map(|at| data.get(at).copied().unwrap_or(0))))
    }
}

/// A write or a check of Keeper. It may stand alone or in a `multi`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum KeeperWrite<'a> {
    /// Fails if the znode exists with this version.
    CheckNotExists(PathVersionRequest<'a>),
    /// Like `create`, but an existing znode is no error.
    CreateIfNotExists(CreateRequest<'a>),
    /// Deletes a znode and its descendants.
    RemoveRecursive(SubtreeRequest<'a>),
    /// Like `check`, and also compares the fields of the stat that are not -1. The box keeps other operations small.
    CheckStat(PathVersionRequest<'a>, Box<Stat>),
    /// Like `delete`, but does nothing if the znode is missing, has children or has another version.
    TryRemove(PathVersionRequest<'a>),
}

impl<'a> KeeperWrite<'a> {
    /// The operation code.
    pub const fn op(&self) -> OpCode {
        match self {
            Self::CheckNotExists(_) => OpCode::CHECK_NOT_EXISTS,
            Self::CreateIfNotExists(_) => OpCode::CREATE_IF_NOT_EXISTS,
            Self::RemoveRecursive(_) => OpCode::REMOVE_RECURSIVE,
            Self::CheckStat(..) => OpCode::CHECK_STAT,
            Self::TryRemove(_) => OpCode::TRY_REMOVE,
        }
    }

    /// The path that the request names.
    pub const fn path(&self) -> &Cow<'a, str> {
        match self {
            Self::CheckNotExists(request) | Self::CheckStat(request, _) | Self::TryRemove(request) => &request.path,
            Self::CreateIfNotExists(request) => &request.path,
            Self::RemoveRecursive(request) => &request.path,
        }
    }

    /// Decodes a request of type `op`.
    pub fn decode(op: OpCode, reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        Ok(match op {
            OpCode::CHECK_NOT_EXISTS => Self::CheckNotExists(PathVersionRequest::decode(reader)?),
            OpCode::CREATE_IF_NOT_EXISTS => Self::CreateIfNotExists(CreateRequest::decode(op, reader)?),
            OpCode::REMOVE_RECURSIVE => Self::RemoveRecursive(SubtreeRequest::decode(reader)?),
            OpCode::CHECK_STAT => Self::CheckStat(PathVersionRequest::decode(reader)?, Stat::decode(reader)?.into()),
            OpCode::TRY_REMOVE => Self::TryRemove(PathVersionRequest::decode(reader)?),
            OpCode(other) => return Err(DecodeError::BadType(other)),
        })
    }

    /// Appends the encoding to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::CheckNotExists(request) | Self::TryRemove(request) => request.encode(out),
            Self::CreateIfNotExists(request) => request.encode(self.op(), out),
            Self::RemoveRecursive(request) => request.encode(out),
            Self::CheckStat(request, stat) => {
                request.encode(out);
                stat.encode(out);
            }
        }
    }
}

/// A read that Keeper allows in a `multiRead`, and Apache does not. Each may also stand alone.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum KeeperRead<'a> {
    /// Apache's `exists`.
    Exists(PathWatchRequest<'a>),
    /// Apache's `getChildren2`.
    GetChildren2(PathWatchRequest<'a>),
    /// Like `getChildren2`, for some of the children. With details, it is `listWithStatAndData`.
    List(PathWatchRequest<'a>, Filter, Option<Details>),
    /// Lists the paths of a znode's descendants.
    ListRecursive(SubtreeRequest<'a>),
}

/// Which children a list includes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Filter {
    /// Every child.
    All = 0,
    /// Those that no session owns.
    Persistent = 1,
    /// Those that a session owns.
    Ephemeral = 2,
}

/// What a list says about each child besides its name.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Details {
    /// Whether it includes the stat.
    pub with_stat: bool,
    /// Whether it includes the data.
    pub with_data: bool,
}

impl<'a> KeeperRead<'a> {
    /// The operation code.
    pub const fn op(&self) -> OpCode {
        match self {
            Self::Exists(_) => OpCode::EXISTS,
            Self::GetChildren2(_) => OpCode::GET_CHILDREN2,
            Self::List(_, _, None) => OpCode::FILTERED_LIST,
            Self::List(_, _, Some(_)) => OpCode::LIST_WITH_STAT_AND_DATA,
            Self::ListRecursive(_) => OpCode::LIST_RECURSIVE,
        }
    }

    /// Decodes a request of type `op`.
    pub fn decode(op: OpCode, reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        Ok(match op {
            OpCode::EXISTS => Self::Exists(PathWatchRequest::decode(reader)?),
            OpCode::GET_CHILDREN2 => Self::GetChildren2(PathWatchRequest::decode(reader)?),
            OpCode::FILTERED_LIST | OpCode::LIST_WITH_STAT_AND_DATA => {
                let request = PathWatchRequest::decode(reader)?;
                let filter = match reader.u8()? {
                    0 => Filter::All,
                    1 => Filter::Persistent,
                    2 => Filter::Ephemeral,
                    other => return Err(DecodeError::BadType(other.into())),
                };
                let details = match op {
                    OpCode::FILTERED_LIST => None,
                    _ => Some(Details { with_stat: reader.bool()?, with_data: reader.bool()? }),
                };
                Self::List(request, filter, details)
            }
            OpCode::LIST_RECURSIVE => Self::ListRecursive(SubtreeRequest::decode(reader)?),
            OpCode(other) => return Err(DecodeError::BadType(other)),
        })
    }

    /// Appends the encoding to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Exists(request) | Self::GetChildren2(request) => request.encode(out),
            Self::List(request, filter, details) => {
                request.encode(out);
                out.put_u8(*filter as u8);
                if let Some(details) = details {
                    out.put_bool(details.with_stat);
                    out.put_bool(details.with_data);
                }
            }
            Self::ListRecursive(request) => request.encode(out),
        }
    }
}

/// The body of `removeRecursive` and `listRecursive`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SubtreeRequest<'a> {
    /// The root of the subtree.
    pub path: Cow<'a, str>,
    /// How many znodes the request may delete or list. 0 means none.
    pub limit: u32,
}

impl<'a> SubtreeRequest<'a> {
    fn decode(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        Ok(Self { path: reader.path()?, limit: reader.i32()?.cast_unsigned() })
    }

    /// Appends the encoding to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_ustring(&self.path);
        out.put_i32(self.limit.cast_signed());
    }
}
