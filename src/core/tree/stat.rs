//! The stored form of a znode's metadata.

use crate::ids::Zxid;
use crate::time::WallTime;

/// A znode's stat in its stored form (Apache's `StatPersisted`).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StatPersisted {
    /// The transaction that created the znode.
    pub czxid: Zxid,
    /// The zxid of the last change to the znode's data.
    pub mzxid: Zxid,
    /// When the znode was created.
    pub ctime: WallTime,
    /// When its data last changed.
    pub mtime: WallTime,
    /// The transaction that last added or removed a child.
    pub pzxid: Zxid,
    /// The session that owns an ephemeral znode, or a special value described in [`super::ephemeral_type`].
    pub ephemeral_owner: i64,
    /// The number of changes to its data.
    pub version: i32,
    /// The number of children created, which is also the next sequence number. Unlike the cversion that clients see, it
    /// excludes deletions.
    pub cversion: i32,
    /// The number of changes to its ACL.
    pub aversion: i32,
}

/// [`StatPersisted`] without its four bytes of padding.
#[derive(Clone, Copy, Debug)]
#[repr(C, packed(4))]
pub(super) struct PackedStat {
    pub(super) czxid: Zxid,
    pub(super) mzxid: Zxid,
    pub(super) ctime: WallTime,
    pub(super) mtime: WallTime,
    pub(super) pzxid: Zxid,
    pub(super) ephemeral_owner: i64,
    pub(super) version: i32,
    pub(super) cversion: i32,
    pub(super) aversion: i32,
}

impl From<StatPersisted> for PackedStat {
    fn from(stat: StatPersisted) -> Self {
        let StatPersisted { czxid, mzxid, ctime, mtime, pzxid, ephemeral_owner, version, cversion, aversion } = stat;
        Self { czxid, mzxid, ctime, mtime, pzxid, ephemeral_owner, version, cversion, aversion }
    }
}

impl From<PackedStat> for StatPersisted {
    fn from(stat: PackedStat) -> Self {
        let PackedStat { czxid, mzxid, ctime, mtime, pzxid, ephemeral_owner, version, cversion, aversion } = stat;
        Self { czxid, mzxid, ctime, mtime, pzxid, ephemeral_owner, version, cversion, aversion }
    }
}
