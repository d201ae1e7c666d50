//! Znodes, and the small index entries that refer to them by path.
//!
//! A tree holds millions of znodes, so a znode must be small: it takes 96 bytes plus its path and data. The path and
//! the data each have their own allocation. Older versions, the parent's child map, the session's ephemeral list and
//! watch events share these allocations. A stat change therefore copies neither path nor data.

use std::ops::Deref;

use super::acl_table::{ACL_IDS_MAX, AclId};
use super::digest;
use super::ephemeral_type::{self, OwnerKind, OwnerOptions};
use super::map::{AHEAD_MAX, CopyOnWrite, Entry, Heap, Map, Nested, SharedBytes, SharedStr, hash_bytes, hash_str};
use super::stat::{PackedStat, StatPersisted};
use crate::ids::SessionId;
use crate::wire::path::{is_ascii, last_slash};
use crate::wire::stat::Stat;

/// What a name or path costs in a list, besides its text.
const LISTED_BYTES: usize = 4;

/// A znode is *nearly full* from three quarters of either limit: the last sequence number, and the longest list of children
/// that a client accepts by default.
pub const SEQUENCE_HIGH: i32 = 3 << 29;
/// See [`SEQUENCE_HIGH`].
pub const LIST_BYTES_HIGH: usize = 3 << 18;

/// A znode as it exists in one version of the tree.
#[derive(Debug)]
pub struct Znode {
    pub(super) path: SharedStr,
    pub(super) data: Option<SharedBytes>,
    pub(super) children: Children,
    stat: PackedStat,
    marks: Marks,
    /// The CRC of path, data and stat. Unused if the znode is not part of the digest.
    crc: u32,
}

const _: () = assert!(size_of::<Znode>() <= 96);

/// Packs four values into one word: the ACL id (in the low bits), the owner kind, whether the path is ASCII, and whether
/// the znode is part of the digest.
#[derive(Clone, Copy, Debug)]
struct Marks(u32);

impl Marks {
    const KIND_SHIFT: u32 = 28;
    const IS_ASCII: u32 = 1 << 30;
    const IS_DIGESTED: u32 = 1 << 31;
    const ACL: u32 = (1 << Self::KIND_SHIFT) - 1;
    const _SPACE: () = assert!(ACL_IDS_MAX <= Self::ACL, "the last value is reserved for the open ACL");

    fn new(acl: AclId, kind: OwnerKind, is_digested: bool, is_ascii: bool) -> Self {
        // `AclId::OPEN` needs no special case here. It is `u32::MAX`, so the mask turns it into the highest 28-bit
        // value. No other ACL gets that id.
        let digested = if is_digested { Self::IS_DIGESTED } else { 0 };
        let ascii = if is_ascii { Self::IS_ASCII } else { 0 };
        Self(acl.0 & Self::ACL | (kind as u32) << Self::KIND_SHIFT | ascii | digested)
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

    fn has_ascii_path(self) -> bool {
        self.0 & Self::IS_ASCII != 0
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
        let marks = Marks::new(acl, kind, is_digested, is_ascii(&path));
        let mut znode = Self { path, data, children: Children::default(), stat: stat.into(), marks, crc: 0 };
        znode.hash_all();
        znode
    }

    /// The whole path; "/" for the root.
    pub fn path(&self) -> &SharedStr {
        &self.path
    }

    /// The data. `None` means null data, which clients can distinguish from empty data.
    pub fn data(&self) -> Option<&[u8]> {
        self.data.as_deref()
    }

    /// Like [`Self::data`], for a caller that keeps the data beyond this version.
    pub const fn shared_data(&self) -> Option<&SharedBytes> {
        self.data.as_ref()
    }

    /// The stat as clients see it (`DataNode.copyStat`).
    pub fn stat(&self) -> Stat {
        let stat = &self.stat;
        let num_children = self.children.len() as i32;
        Stat {
            czxid: stat.czxid,
            mzxid: stat.mzxid,
            ctime: stat.ctime,
            mtime: stat.mtime,
            version: stat.version,
            cversion: Stat::cversion_of(stat.cversion, num_children),
            aversion: stat.aversion,
            ephemeral_owner: self.owner().unwrap_or(SessionId::NONE),
            data_length: self.data_len() as i32,
            num_children,
            pzxid: stat.pzxid,
        }
    }

    /// The stat in its stored form.
    #[inline]
    pub fn persisted(&self) -> StatPersisted {
        self.stat.into()
    }

    /// The id of its ACL.
    pub fn acl_id(&self) -> AclId {
        self.marks.acl()
    }

    pub(super) fn set_acl(&mut self, acl: AclId) {
        self.marks = Marks::new(acl, self.kind(), self.marks.is_digested(), self.marks.has_ascii_path());
    }

    /// The znode's type, which is derived from its `ephemeralOwner`.
    pub fn kind(&self) -> OwnerKind {
        self.marks.kind()
    }

    /// Whether it is deleted when its session ends.
    pub fn is_ephemeral(&self) -> bool {
        self.kind() == OwnerKind::Ephemeral
    }

    /// The session that owns this znode, if the znode is ephemeral.
    pub fn owner(&self) -> Option<SessionId> {
        self.is_ephemeral().then_some(SessionId(self.stat.ephemeral_owner))
    }

    /// The znode's TTL in milliseconds, or `None` if it is not a TTL znode.
    pub fn ttl_ms(&self) -> Option<i64> {
        (self.kind() == OwnerKind::Ttl).then(|| ephemeral_type::ttl_of_owner(self.stat.ephemeral_owner))
    }

    /// The names of this znode's children, in no particular order.
    pub fn children(&self) -> impl Iterator<Item = &str> {
        self.children.iter().map(Entry::key)
    }

    /// The whole paths of this znode's children, in no particular order.
    pub fn child_paths(&self) -> impl Iterator<Item = &str> {
        self.children.iter().map(|child| &*child.0)
    }

    /// Prefetches the entries for these names in the child map, so that adding or removing them afterwards is faster.
    pub(super) fn prefetch_children(&self, seed: u64, names: &[&[u8]; AHEAD_MAX]) {
        self.children.prefetch(&names.map(|name| hash_bytes(seed, name)));
    }

    /// The number of this znode's children.
    pub fn num_children(&self) -> usize {
        self.children.len()
    }

    /// The bytes that the children take in a response to `getChildren`. The number wraps around at 4 GiB.
    pub fn list_bytes(&self) -> usize {
        self.children.0.as_ref().map_or(0, |children| children.2 as usize)
    }

    /// See [`SEQUENCE_HIGH`].
    pub(super) fn is_nearly_full(&self) -> bool {
        self.stat.cversion >= SEQUENCE_HIGH || self.list_bytes() >= LIST_BYTES_HIGH
    }

    pub(super) fn data_len(&self) -> usize {
        self.data.as_ref().map_or(0, |data| data.len())
    }

    pub(super) fn has_ascii_path(&self) -> bool {
        self.marks.has_ascii_path()
    }

    /// This znode's contribution to the tree's digest.
    #[inline]
    pub(super) fn digest(&self) -> digest::Sum {
        if !self.marks.is_digested() {
            return digest::Sum::default();
        }
        let to_ascii = || digest::to_ascii(self.crc, &self.path, self.data().unwrap_or_default(), &self.persisted());
        let ascii = if self.marks.has_ascii_path() { self.crc } else { to_ascii() };
        digest::Sum { utf8: self.crc.into(), ascii: ascii.into() }
    }

    #[inline]
    fn hash_all(&mut self) {
        if self.marks.is_digested() {
            self.crc = digest::node_digest(&self.path, self.data.as_deref(), &self.persisted());
        }
    }

    /// Replaces the stat, and keeps `sum` of all digests up to date.
    #[inline(always)]
    pub(super) fn set_stat(&mut self, stat: StatPersisted, sum: &mut digest::Sum) {
        *sum = sum.wrapping_sub(self.digest());
        if self.marks.is_digested() {
            self.crc = digest::with_stat(self.crc, &self.persisted(), &stat);
        }
        self.stat = stat.into();
        *sum = sum.wrapping_add(self.digest());
    }

    /// Like [`CopyOnWrite::copy_on_write`], for a caller that then calls [`Self::set_data`].
    #[inline(always)]
    pub(super) fn copy_without_data(&self) -> Self {
        Self { path: self.path.clone(), data: None, children: self.children.share(), ..*self }
    }

    /// Replaces the data and the stat. New data of the same length overwrites the old bytes in place, unless another tree
    /// version still uses them.
    #[inline(always)]
    pub(super) fn set_data(&mut self, data: Option<&[u8]>, stat: StatPersisted) {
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
        self.stat = stat.into();
        self.hash_all();
    }
}

/// The tree options that a znode needs.
#[derive(Clone, Copy)]
pub(super) struct NodeOptions {
    pub(super) digest_enabled: bool,
    pub(super) owners: OwnerOptions,
}

/// Splits a path into parent and name. `None` for the root and for strings that cannot be a child's path.
#[inline]
pub(crate) fn split_path(path: &str) -> Option<(&str, &str)> {
    let slash = last_slash(path)?;
    let (parent, name) = (&path[..slash], &path[slash + 1..]);
    match (parent, name) {
        // Reject an empty name. Also reject a path such as "//a", which would otherwise become a child of the root.
        (_, "") | ("/", _) => None,
        ("", name) => Some(("/", name)),
        parent_and_name => Some(parent_and_name),
    }
}

/// What a child with this name takes in a list.
pub(super) const fn listed_bytes(name: &str) -> u32 {
    (LISTED_BYTES + name.len()) as u32
}

/// The name at the end of a path.
pub(super) fn name_in(path: &str) -> &str {
    let slash = last_slash(path).expect("a path has a slash");
    &path[slash + 1..]
}

/// An index into [`Subtrees`](super::subtrees::Subtrees). The entry at that index is a znode's *total*: the number of
/// its descendants and the size of their data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct SubtreeId(u32);

impl SubtreeId {
    /// The id for znodes that have no total, such as the root or a znode without children. As an index, this value is
    /// out of range, so a lookup finds nothing.
    pub(super) const NONE: Self = Self(u32::MAX);

    pub(super) fn at(index: usize) -> Self {
        let id = u32::try_from(index).ok().map(Self).filter(|id| *id != Self::NONE);
        id.expect("a tree has fewer than 2^32 parents: memory runs out first")
    }

    pub(super) fn index(self) -> usize {
        self.0 as usize
    }
}

impl Default for SubtreeId {
    fn default() -> Self {
        Self::NONE
    }
}

/// The names of a znode's children, its total, and [`Znode::list_bytes`]. They are boxed, so that this field takes only one word. That saves memory because
/// most znodes have no children.
#[derive(Debug, Default)]
pub(super) struct Children(Option<Box<(Map<ChildName>, SubtreeId, u32)>>);

impl Children {
    pub(super) fn new(names: Map<ChildName>, subtree: SubtreeId, list_bytes: u32) -> Self {
        Self(Some(Box::new((names, subtree, list_bytes))))
    }

    /// Returns the id of the parent znode's entry in `subtrees`. The entry holds the number of the parent's descendants
    /// and their total data size.
    pub(super) fn subtree(&self) -> SubtreeId {
        self.present().map_or(SubtreeId::NONE, |(_, subtree, _)| *subtree)
    }

    /// Adds a child, and returns whether it is the parent's first child. Returns `None` if the child is already there.
    ///
    /// A parent with children needs counters for the number and size of its descendants. So for the first child, this
    /// function calls `open` to allocate those counters.
    pub(super) fn list(
        &mut self,
        heap: &mut Heap,
        path: &SharedStr,
        name: &str,
        open: impl FnOnce() -> SubtreeId,
    ) -> Option<bool> {
        debug_assert_eq!(name, name_in(path));
        let (names, subtree, list_bytes) = &mut **self.0.get_or_insert_default();
        let is_first = names.is_empty();
        let place = names.place(heap, name);
        if place.entry().is_some() {
            return None;
        }
        place.insert(heap, ChildName(path.clone()));
        if is_first {
            *subtree = open();
        }
        *list_bytes = list_bytes.wrapping_add(listed_bytes(name));
        Some(is_first)
    }

    /// Removes a child's name from the parent. Returns `None` if there is no such child. Otherwise, returns the id of
    /// the parent's subtree totals, which hold the number and size of its descendants. The caller must subtract the
    /// child from these totals.
    pub(super) fn unlist(&mut self, heap: &mut Heap, name: &str) -> Option<SubtreeId> {
        let (names, subtree, list_bytes) = self.0.as_deref_mut()?;
        names.remove(heap, name).then(|| *list_bytes = list_bytes.wrapping_sub(listed_bytes(name)))?;
        Some(*subtree)
    }

    /// Makes a child's entry refer to `path`, which is a copy of its path.
    pub(super) fn replace_path(&mut self, heap: &mut Heap, path: &SharedStr) {
        if let Some(child) = self.0.as_deref_mut().and_then(|(names, ..)| names.get_mut(heap, name_in(path))) {
            child.0 = path.clone();
        }
    }

    /// Returns a second handle to the same child names, without copying them (see [`Map::share`]).
    fn share(&self) -> Self {
        self.present().map_or_else(Self::default, |(names, subtree, bytes)| Self::new(names.share(), *subtree, *bytes))
    }

    fn present(&self) -> Option<&(Map<ChildName>, SubtreeId, u32)> {
        self.0.as_deref().filter(|(names, ..)| !names.is_empty())
    }
}

impl Deref for Children {
    type Target = Map<ChildName>;

    #[inline]
    fn deref(&self) -> &Map<ChildName> {
        const NONE: &Map<ChildName> = &Map::new();
        self.0.as_deref().map_or(NONE, |(names, ..)| names)
    }
}

impl CopyOnWrite for Znode {
    fn copy_on_write(&self) -> Self {
        Self { data: self.data.clone(), ..self.copy_without_data() }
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

    fn prefetch(&self) {
        self.path.prefetch();
        self.data.iter().for_each(SharedBytes::prefetch);
    }

    fn nested(&self, visit: &mut Nested<'_>) {
        visit.map(&self.children);
    }
}

/// An entry in a parent's child map. It stores the child's whole path. Its key is the child's name, which is the last
/// component of that path.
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
        // A name contains no slash, so it is enough to check that the path ends with a slash followed by `key`. This
        // avoids searching for the last slash.
        self.0.strip_suffix(key).is_some_and(|parent| parent.ends_with('/'))
    }

    fn prefetch(&self) {
        self.0.prefetch();
    }
}

/// An entry in an index of paths. Examples are the indexes of a session's ephemerals, of the containers and of the TTL
/// znodes.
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

/// A session that owns at least one ephemeral, and the paths of its ephemerals.
#[derive(Debug)]
pub(super) struct Owner {
    pub(super) session: SessionId,
    pub(super) paths: Map<Listed>,
}

impl CopyOnWrite for Owner {
    fn copy_on_write(&self) -> Self {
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

/// A stored count of a znode's descendants. A reader uses it if the subtree is too large to traverse.
#[derive(Clone, Debug)]
pub(super) struct Descendants {
    pub(super) subtree: SubtreeId,
    pub(super) count: u32,
}

impl Entry for Descendants {
    type Key = SubtreeId;

    fn key(&self) -> &SubtreeId {
        &self.subtree
    }

    fn hash(key: &SubtreeId, seed: u64) -> u64 {
        hash_bytes(seed, &key.0.to_be_bytes())
    }

    fn matches(&self, key: &SubtreeId) -> bool {
        self.subtree == *key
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
    fn data_is_replaced_in_place_only_if_it_is_not_shared() {
        let options = NodeOptions { digest_enabled: true, owners: OwnerOptions::default() };
        let mut znode = Znode::new(
            "/a".into(),
            Some(SharedBytes::from(&b"one"[..])),
            AclId::OPEN,
            StatPersisted::default(),
            &options,
        );
        let (place, digest) = (znode.data.as_ref().map(|data| data.as_ptr()), znode.digest());
        znode.set_data(Some(b"two"), StatPersisted::default());
        assert_eq!(znode.data.as_ref().map(|data| data.as_ptr()), place);
        assert_ne!(znode.digest(), digest);
        let older = znode.copy_on_write();
        znode.set_data(Some(b"six"), StatPersisted::default());
        assert_eq!((older.data(), znode.data()), (Some(&b"two"[..]), Some(&b"six"[..])));
        znode.set_data(None, StatPersisted::default());
        assert_eq!(znode.data(), None);
        znode.set_data(Some(b""), StatPersisted::default());
        assert_eq!(znode.data(), Some(&b""[..]));
        znode.set_data(Some(b"one"), StatPersisted::default());
        assert_eq!(znode.digest(), digest);
    }

    #[test]
    fn the_client_stat_translates_cversion_and_ephemeral_owner() {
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
