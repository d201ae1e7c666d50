//! A znode, and the small entries that point to one by its path.
//!
//! Sized for millions: 96 bytes, beside the path and the data, each one allocation that everything shares which names them:
//! the znode's own copies in older versions, its parent's entry for it, a session's list, the events for watchers. So a
//! change of the stat copies neither.

use std::hint::black_box;
use std::ops::{Deref, DerefMut};

use super::acl_table::{ACL_IDS_MAX, AclId};
use super::digest;
use super::ephemeral_type::{self, OwnerKind, OwnerOptions};
use super::map::{AHEAD_MAX, Entry, Map, Nested, SharedBytes, SharedStr, hash_bytes, hash_str};
use crate::ids::{SessionId, Zxid};
use crate::time::WallTime;
use crate::wire::stat::Stat;

/// A znode's numbers as they are kept (Apache's `StatPersisted`).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StatPersisted {
    /// The transaction that created it.
    pub czxid: Zxid,
    /// The transaction that last changed its data.
    pub mzxid: Zxid,
    /// When it was created.
    pub ctime: WallTime,
    /// When its data last changed.
    pub mtime: WallTime,
    /// The transaction that last added or removed a child.
    pub pzxid: Zxid,
    /// The session of an ephemeral, or what [`ephemeral_type`] says.
    pub ephemeral_owner: i64,
    /// Changes of its data.
    pub version: i32,
    /// Children created; unlike what clients see, deletions do not count. The next sequence number.
    pub cversion: i32,
    /// Changes of its access control list.
    pub aversion: i32,
}

/// [`StatPersisted`] without the four bytes that align it.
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

/// A znode of some version.
#[derive(Debug)]
pub struct Znode {
    pub(super) path: SharedStr,
    pub(super) data: Option<SharedBytes>,
    pub(super) children: Children,
    pub(super) stat: PackedStat,
    marks: Marks,
    /// CRC over path and data, which [`Znode::digest`] continues; unused where that is always zero.
    prefix_crc: u32,
}

const _: () = assert!(size_of::<Znode>() <= 96);

/// What a znode has of small things: the number of its list in the low bits, what it is by its owner, and whether it is digested.
#[derive(Clone, Copy, Debug)]
struct Marks(u32);

impl Marks {
    const KIND_SHIFT: u32 = 29;
    const IS_DIGESTED: u32 = 1 << 31;
    const ACL: u32 = (1 << Self::KIND_SHIFT) - 1;
    const _ROOM: () = assert!(ACL_IDS_MAX <= Self::ACL, "the last value is reserved for the open ACL");

    fn new(acl: AclId, kind: OwnerKind, is_digested: bool) -> Self {
        // Of the open list's number, all ones, all ones are left.
        let digested = if is_digested { Self::IS_DIGESTED } else { 0 };
        Self(acl.0 & Self::ACL | (kind as u32) << Self::KIND_SHIFT | digested)
    }

    fn acl(self) -> AclId {
        match self.0 & Self::ACL {
            Self::ACL => AclId::OPEN,
            number => AclId(number),
        }
    }

    fn kind(self) -> OwnerKind {
        match self.0 >> Self::KIND_SHIFT & 0b11 {
            0 => OwnerKind::Persistent,
            1 => OwnerKind::Ephemeral,
            2 => OwnerKind::Container,
            _ => OwnerKind::Ttl,
        }
    }

    fn is_digested(self) -> bool {
        self.0 & Self::IS_DIGESTED != 0
    }
}

impl Znode {
    pub(super) fn new(
        path: SharedStr,
        data: Option<SharedBytes>,
        acl: AclId,
        stat: StatPersisted,
        options: &NodeOptions,
    ) -> Self {
        let is_digested = options.digest_enabled && !digest::is_excluded(&path);
        let kind = OwnerKind::of(stat.ephemeral_owner, options.owners);
        let marks = Marks::new(acl, kind, is_digested);
        let mut znode = Self { path, data, children: Children::default(), stat: stat.into(), marks, prefix_crc: 0 };
        znode.data_changed();
        znode
    }

    /// The whole path; "/" for the root.
    pub fn path(&self) -> &SharedStr {
        &self.path
    }

    /// The data. `None` is null, which clients can tell from empty.
    pub fn data(&self) -> Option<&[u8]> {
        self.data.as_deref()
    }

    /// Its numbers as clients see them (`DataNode.copyStat`).
    pub fn stat(&self) -> Stat {
        let stat = &self.stat;
        let num_children = self.children.len() as i32;
        Stat {
            czxid: stat.czxid,
            mzxid: stat.mzxid,
            ctime: stat.ctime,
            mtime: stat.mtime,
            version: stat.version,
            // Clients count creations and deletions: there were as many deletions as creations whose child is gone.
            cversion: stat.cversion.wrapping_mul(2).wrapping_sub(num_children),
            aversion: stat.aversion,
            ephemeral_owner: self.owner().unwrap_or(SessionId::NONE),
            data_length: self.data_len() as i32,
            num_children,
            pzxid: stat.pzxid,
        }
    }

    /// Its numbers as they are kept.
    pub fn persisted(&self) -> StatPersisted {
        self.stat.into()
    }

    /// Its access control list, by number.
    pub fn acl_id(&self) -> AclId {
        self.marks.acl()
    }

    pub(super) fn set_acl(&mut self, acl: AclId) {
        self.marks = Marks::new(acl, self.kind(), self.marks.is_digested());
    }

    /// What it is by its owner.
    pub fn kind(&self) -> OwnerKind {
        self.marks.kind()
    }

    /// Whether it lives and dies with a session.
    pub fn is_ephemeral(&self) -> bool {
        self.kind() == OwnerKind::Ephemeral
    }

    /// The session that it lives and dies with.
    pub fn owner(&self) -> Option<SessionId> {
        self.is_ephemeral().then_some(SessionId(self.stat.ephemeral_owner))
    }

    /// Its TTL in milliseconds.
    pub fn ttl_ms(&self) -> Option<i64> {
        (self.kind() == OwnerKind::Ttl).then(|| ephemeral_type::ttl_of_owner(self.stat.ephemeral_owner))
    }

    /// The names of its children, in no particular order.
    pub fn children(&self) -> impl Iterator<Item = &str> {
        self.children.iter().map(Entry::key)
    }

    /// Shows the names of its children to `visit`, in no particular order: for those who want them all.
    ///
    /// A name lies two steps from the map: in the child's path, which the parent's entry points to. Of very many children
    /// neither is in a cache, and one name after the other would wait for memory twice. So some are taken together, and
    /// each step is made for all of them, so that the processor waits for all of them at once.
    pub fn visit_children(&self, mut visit: impl FnMut(&str)) {
        const TOGETHER: usize = 32;
        let mut children = self.children.iter();
        loop {
            let mut entries: [Option<&ChildName>; TOGETHER] = [None; TOGETHER];
            entries.iter_mut().zip(&mut children).for_each(|(entry, child)| *entry = Some(child));
            let entries = entries.iter().map_while(|entry| *entry);
            let mut paths: [&str; TOGETHER] = [""; TOGETHER];
            let count = paths.iter_mut().zip(entries).map(|(path, entry)| *path = &entry.0).count();
            let paths = &paths[..count];
            black_box(paths.iter().fold(0, |sum, path| sum ^ path.as_bytes().last().expect("a path is not empty")));
            paths.iter().for_each(|path| visit(name_in(path)));
            if count < TOGETHER {
                return;
            }
        }
    }

    /// Makes it fast to remove these children.
    pub(super) fn look_ahead(&self, seed: u64, names: &[&str; AHEAD_MAX]) {
        self.children.look_ahead(&names.map(|name| ChildName::hash(name, seed)));
    }

    /// How many children it has.
    pub fn num_children(&self) -> usize {
        self.children.len()
    }

    pub(super) fn data_len(&self) -> usize {
        self.data.as_ref().map_or(0, |data| data.len())
    }

    /// What it adds to the tree's digest.
    pub(super) fn digest(&self) -> u64 {
        // Not kept: to take it anew is a CRC of 60 bytes, and a change asks for it twice.
        if self.marks.is_digested() { digest::node_digest(self.prefix_crc, &self.persisted()).into() } else { 0 }
    }

    fn data_changed(&mut self) {
        if self.marks.is_digested() {
            self.prefix_crc = digest::prefix_crc(&self.path, self.data.as_deref());
        }
    }

    /// Puts other data in; in place if it fits and no version shows the present.
    pub(super) fn set_data(&mut self, data: Option<&[u8]>) {
        let in_place = match (self.data.as_mut().and_then(SharedBytes::get_mut), data) {
            (Some(present), Some(data)) if present.len() == data.len() => {
                present.copy_from_slice(data);
                true
            }
            _ => false,
        };
        if !in_place {
            self.data = data.map(SharedBytes::from);
        }
        self.data_changed();
    }
}

/// What of a tree's options a znode needs.
#[derive(Clone, Copy)]
pub(super) struct NodeOptions {
    pub(super) digest_enabled: bool,
    pub(super) owners: OwnerOptions,
}

/// The parent of a path and the name within it. `None` for the root and for what is no path below an existing parent.
pub(super) fn split_path(path: &str) -> Option<(&str, &str)> {
    let slash = path.rfind('/')?;
    let (parent, name) = (&path[..slash], &path[slash + 1..]);
    match (parent, name) {
        // "/" as a parent would make "//a" a child of the root.
        (_, "") | ("/", _) => None,
        ("", name) => Some(("/", name)),
        parent_and_name => Some(parent_and_name),
    }
}

/// The name at the end of a path.
fn name_in(path: &str) -> &str {
    let slash = path.rfind('/').expect("a path has a slash");
    &path[slash + 1..]
}

/// The names of a znode's children. Most znodes have none, and keep one word for that.
#[derive(Debug, Default)]
pub(super) struct Children(Option<Box<Map<ChildName>>>);

impl Children {
    /// See [`Map::share`].
    fn share(&self) -> Self {
        Self(self.0.as_ref().filter(|map| !map.is_empty()).map(|map| Box::new(map.share())))
    }
}

impl From<Map<ChildName>> for Children {
    fn from(map: Map<ChildName>) -> Self {
        Self(Some(Box::new(map)))
    }
}

impl Deref for Children {
    type Target = Map<ChildName>;

    #[inline]
    fn deref(&self) -> &Map<ChildName> {
        const NONE: &Map<ChildName> = &Map::new();
        self.0.as_deref().unwrap_or(NONE)
    }
}

impl DerefMut for Children {
    fn deref_mut(&mut self) -> &mut Map<ChildName> {
        self.0.get_or_insert_default()
    }
}

impl Clone for Znode {
    /// Only for the map, which puts the clone in the place of the original: the two have one map of children.
    fn clone(&self) -> Self {
        Self { path: self.path.clone(), data: self.data.clone(), children: self.children.share(), ..*self }
    }
}

impl Entry for Znode {
    type Key = str;

    const HAS_PARTS: bool = true;

    fn key(&self) -> &str {
        &self.path
    }

    fn hash(key: &str, seed: u64) -> u64 {
        hash_str(seed, key)
    }

    fn matches(&self, key: &str) -> bool {
        &*self.path == key
    }

    fn touch(&self) -> usize {
        let data = self.data().unwrap_or_default();
        // No sums: a version may be -1, or any other number.
        let ends = data.first().into_iter().chain(data.last()).fold(0, |ends, byte| ends ^ usize::from(*byte));
        self.path.len() ^ ends ^ self.stat.version as usize ^ self.stat.czxid.0 as usize
    }

    fn nested(&self, visit: &mut Nested<'_>) {
        visit.map(&self.children);
    }
}

/// A parent's entry for a child: the end of the child's path.
#[derive(Clone, Debug)]
pub(super) struct ChildName(pub(super) SharedStr);

impl Entry for ChildName {
    type Key = str;

    fn key(&self) -> &str {
        name_in(&self.0)
    }

    fn hash(key: &str, seed: u64) -> u64 {
        hash_str(seed, key)
    }

    fn matches(&self, key: &str) -> bool {
        // No name has a slash, so what ends with one and the name is that child, and the slash need not be looked for.
        self.0.strip_suffix(key).is_some_and(|parent| parent.ends_with('/'))
    }
}

/// A znode, named by its path: in the list of a session, of containers, of TTLs.
#[derive(Clone, Debug)]
pub(super) struct Listed(pub(super) SharedStr);

impl Entry for Listed {
    type Key = str;

    fn key(&self) -> &str {
        &self.0
    }

    fn hash(key: &str, seed: u64) -> u64 {
        hash_str(seed, key)
    }

    fn matches(&self, key: &str) -> bool {
        &*self.0 == key
    }
}

/// A session and its ephemerals, of which there is at least one.
#[derive(Debug)]
pub(super) struct Owner {
    pub(super) session: SessionId,
    pub(super) paths: Map<Listed>,
}

impl Clone for Owner {
    /// Only for the map, which puts the clone in the place of the original: the two have one map of paths.
    fn clone(&self) -> Self {
        Self { session: self.session, paths: self.paths.share() }
    }
}

impl Entry for Owner {
    type Key = SessionId;

    fn key(&self) -> &SessionId {
        &self.session
    }

    fn hash(key: &SessionId, seed: u64) -> u64 {
        hash_bytes(seed, &key.0.to_be_bytes())
    }

    fn matches(&self, key: &SessionId) -> bool {
        self.session == *key
    }

    fn nested(&self, visit: &mut Nested<'_>) {
        visit.map(&self.paths);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_split_into_parent_and_name() {
        assert_eq!(split_path("/a"), Some(("/", "a")));
        assert_eq!(split_path("/a/b"), Some(("/a", "b")));
        for bad in ["", "a", "/", "/a/", "//a"] {
            assert_eq!(split_path(bad), None, "{bad:?}");
        }
        let child = ChildName("/a/bc".into());
        assert_eq!((child.key(), ChildName("/x".into()).key()), ("bc", "x"));
        assert!(child.matches("bc") && !child.matches("c") && !child.matches("abc"));
    }

    #[test]
    fn data_is_replaced_in_place_only_where_no_one_else_sees_it() {
        let options = NodeOptions { digest_enabled: true, owners: OwnerOptions::default() };
        let mut znode = Znode::new(
            "/a".into(),
            Some(SharedBytes::from(&b"one"[..])),
            AclId::OPEN,
            StatPersisted::default(),
            &options,
        );
        let (place, digest) = (znode.data.as_ref().map(|data| data.as_ptr()), znode.digest());
        znode.set_data(Some(b"two"));
        assert_eq!(znode.data.as_ref().map(|data| data.as_ptr()), place);
        assert_ne!(znode.digest(), digest);
        let older = znode.clone();
        znode.set_data(Some(b"six"));
        assert_eq!((older.data(), znode.data()), (Some(&b"two"[..]), Some(&b"six"[..])));
        znode.set_data(None);
        assert_eq!(znode.data(), None);
        znode.set_data(Some(b""));
        assert_eq!(znode.data(), Some(&b""[..]));
        znode.set_data(Some(b"one"));
        assert_eq!(znode.digest(), digest);
    }

    #[test]
    fn clients_see_their_own_numbers() {
        let extended =
            NodeOptions { digest_enabled: false, owners: OwnerOptions { extended_types: true, emulate_353: false } };
        let stat = |owner| StatPersisted { cversion: 7, ephemeral_owner: owner, ..StatPersisted::default() };
        let znode = |owner| Znode::new("/a".into(), None, AclId::OPEN, stat(owner), &extended);
        assert_eq!(znode(5).stat().ephemeral_owner, SessionId(5));
        assert_eq!(znode(5).stat().cversion, 14);
        assert_eq!(znode(ephemeral_type::CONTAINER_OWNER).stat().ephemeral_owner, SessionId::NONE);
        let ttl = znode(ephemeral_type::owner_of_ttl(9).expect("a TTL"));
        assert_eq!((ttl.stat().ephemeral_owner, ttl.ttl_ms(), ttl.kind()), (SessionId::NONE, Some(9), OwnerKind::Ttl));
    }
}
