//! Interned access control lists (Apache's `ReferenceCountedACLCache`).
//!
//! A znode stores an ACL id. Each version of the tree has an [`AclTable`] that maps ids to ACLs. The table consists of
//! copy-on-write chunks, so a change copies only one chunk. The writer's [`Interner`] maps ACLs to ids, and counts the
//! znodes that use each ACL.
//!
//! An id is reused once no znode of the newest version has it. Older versions keep their own tables, where the id still
//! means the old ACL.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::acl_index::AclIndex;
use crate::wire::acl::{AclList, Id, Perms};
use crate::wire::session_key::SessionKey;

/// Identifies an ACL within one tree.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[repr(transparent)]
pub struct AclId(pub u32);

impl AclId {
    /// The id for a znode without an ACL, such as the initial root. It grants everything to everyone. Apache uses -1.
    pub const OPEN: Self = Self(u32::MAX);
}

/// The maximum number of distinct ACLs. A znode stores its ACL id in 28 bits. The value with all 28 bits set is
/// reserved for [`AclId::OPEN`].
pub(super) const ACL_IDS_MAX: u32 = (1 << 28) - 1;

/// An ACL with precomputed data for permission checks.
#[derive(PartialEq, Eq, Debug)]
pub struct AclEntry {
    /// The ACL in wire format.
    pub list: AclList<'static>,
    /// The permissions granted to everyone. Every check looks at these first, as a fast path. An empty ACL allows
    /// everything, as in Apache (`ZooKeeperServer.checkACL`).
    pub anyone: Perms,
    index: AclIndex,
}

impl AclEntry {
    /// Precomputes the data for permission checks against `list`.
    pub fn new(list: AclList<'static>) -> Self {
        let index = AclIndex::new(&list);
        let Id { scheme, id } = Id::anyone();
        let anyone = if list.is_empty() { Perms::ALL } else { index.of_name(&list, &scheme, &id) };
        Self { list, anyone, index }
    }

    /// About how much memory the entry takes.
    pub(super) fn bytes(&self) -> usize {
        ENTRY_BYTES + self.list.as_bytes().len()
    }

    /// The permissions that this ACL grants to the identity `scheme:id`. `scheme` must not be `ip`.
    pub fn of_name(&self, scheme: &str, id: &str) -> Perms {
        self.index.of_name(&self.list, scheme, id)
    }

    /// The union of the permissions granted to all ids of `scheme`, which must not be `ip`.
    pub fn of_scheme(&self, scheme: &str) -> Perms {
        self.index.of_scheme(&self.list, scheme)
    }

    /// The number of distinct identities in this ACL, not counting those of the `ip` scheme.
    pub const fn names_len(&self) -> usize {
        self.index.names_len()
    }

    /// The ids that this ACL lists for `scheme`, in sorted order, each with its permissions. `scheme` must not be `ip`,
    /// which is indexed separately.
    pub fn names(&self, scheme: &str) -> impl Iterator<Item = (&[u8], Perms)> {
        self.index.names(&self.list, scheme)
    }

    /// The permissions that the `ip` entries grant to a client at this address.
    pub fn of_address(&self, address: &str) -> Perms {
        self.index.of_address(address)
    }
}

/// A map key that compares ACLs by their bytes.
struct ByList(Arc<AclEntry>);

impl Borrow<[u8]> for ByList {
    fn borrow(&self) -> &[u8] {
        self.0.list.as_bytes()
    }
}

impl PartialEq for ByList {
    fn eq(&self, other: &Self) -> bool {
        self.0.list == other.0.list
    }
}

impl Eq for ByList {}

impl PartialOrd for ByList {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for ByList {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.list.as_bytes().cmp(other.0.list.as_bytes())
    }
}

/// The memory of an entry besides its list: the entry itself, a short index, and its places in the tables.
const ENTRY_BYTES: usize = 160;

/// What a snapshot has beside the list.
const STORED_BYTES: usize = 16;

/// Entries per copy-on-write chunk.
const CHUNK: usize = 256;
type Chunk = Vec<Option<Arc<AclEntry>>>;

/// The ACLs of one version, by id.
#[derive(Clone)]
pub(super) struct AclTable {
    open: Arc<AclEntry>,
    chunks: Arc<Vec<Arc<Chunk>>>,
    /// About how much memory the entries take.
    pub(super) bytes: u64,
    /// About what they take in a snapshot.
    pub(super) stored_bytes: u64,
}

impl AclTable {
    pub(super) fn new() -> Self {
        Self { open: Arc::new(AclEntry::new(AclList::OPEN)), chunks: Arc::default(), bytes: 0, stored_bytes: 0 }
    }

    /// # Panics
    /// If no znode of this version uses `id`.
    pub(super) fn get(&self, id: AclId) -> &Arc<AclEntry> {
        if id == AclId::OPEN {
            return &self.open;
        }
        let at = id.0 as usize;
        self.chunks
            .get(at / CHUNK)
            .and_then(|chunk| chunk.get(at % CHUNK)?.as_ref())
            .unwrap_or_else(|| panic!("{id:?} is not an ACL of this version"))
    }

    /// All ACLs except the open ACL (all permissions for `world:anyone`), which has no slot in the table.
    pub(super) fn iter(&self) -> impl Iterator<Item = (AclId, &Arc<AclEntry>)> {
        self.chunks
            .iter()
            .flat_map(|chunk| chunk.iter())
            .zip(0_u32..)
            .filter_map(|(entry, id)| Some((AclId(id), entry.as_ref()?)))
    }

    fn replace(&mut self, id: AclId, new: Option<Arc<AclEntry>>) -> Option<Arc<AclEntry>> {
        let at = id.0 as usize;
        let chunks = Arc::make_mut(&mut self.chunks);
        if chunks.len() <= at / CHUNK {
            chunks.resize_with(at / CHUNK + 1, || Arc::new(vec![None; CHUNK]));
        }
        let slot = &mut Arc::make_mut(&mut chunks[at / CHUNK])[at % CHUNK];
        let bytes = |entry: Option<&AclEntry>| entry.map_or(0, |entry| entry.bytes() as u64);
        self.bytes = self.bytes + bytes(new.as_deref()) - bytes(slot.as_deref());
        let stored =
            |entry: Option<&AclEntry>| entry.map_or(0, |entry| (STORED_BYTES + entry.list.as_bytes().len()) as u64);
        self.stored_bytes = self.stored_bytes + stored(new.as_deref()) - stored(slot.as_deref());
        std::mem::replace(slot, new)
    }
}

/// Assigns ids to ACLs, and counts the znodes that use each ACL. Only the writer needs this, so it is kept apart from
/// the `AclTable` of each version.
#[derive(Default)]
pub(super) struct Interner {
    /// The id of each ACL. This is an ordered map, because clients choose the ACLs and could provoke collisions in a
    /// hash map. There are few ACLs, so an ordered map is fast enough.
    ids: BTreeMap<ByList, AclId>,
    /// The number of znodes per ACL id. Zero means that the id is free.
    uses: Vec<u64>,
    free: Vec<AclId>,
    /// The id that was found last. Most znodes get the same ACL as the one before.
    last: u32,
    /// Whether any ACL so far has kept somebody from reading.
    pub(super) has_had_closed: bool,
    pub(super) replaced: Option<ReplacedAcl>,
}

/// The ACL that a znode had before a `setACL`, which causes no [`Change`](super::Change).
#[derive(Clone, Debug)]
pub struct ReplacedAcl {
    /// The znode.
    pub path: super::SharedStr,
    /// `None` if everybody could read it.
    pub acl: Option<Arc<AclEntry>>,
}

impl Interner {
    /// Whether the table grows if one znode gets `list` instead of the ACL `present`.
    pub(super) fn would_grow(&self, table: &AclTable, present: AclId, list: &AclList<'_>) -> bool {
        let is_freed = present != AclId::OPEN && self.uses[present.0 as usize] == 1;
        let is_replaced = is_freed && list.as_bytes().len() <= table.get(present).list.as_bytes().len();
        !is_replaced && !self.ids.contains_key(list.as_bytes())
    }

    /// Returns the id of an ACL and increments its reference count.
    ///
    /// # Panics
    /// If the table already holds [`ACL_IDS_MAX`] distinct ACLs, which would take more than 50 GB.
    pub(super) fn intern(&mut self, table: &mut AclTable, list: &AclList<'_>) -> AclId {
        if list.is_null() {
            return AclId::OPEN;
        }
        let is_used = self.uses.get(self.last as usize).is_some_and(|uses| *uses > 0);
        let last = Some(AclId(self.last)).filter(|last| is_used && table.get(*last).list.as_bytes() == list.as_bytes());
        if let Some(id) = last.or_else(|| self.ids.get(list.as_bytes()).copied()) {
            self.uses[id.0 as usize] += 1;
            self.last = id.0;
            return id;
        }
        let id = self.free.pop().unwrap_or_else(|| {
            let id = u32::try_from(self.uses.len()).ok().filter(|&id| id < ACL_IDS_MAX);
            self.uses.push(0);
            AclId(id.expect("ACL ids must fit in 28 bits"))
        });
        self.uses[id.0 as usize] = 1;
        let entry = Arc::new(AclEntry::new(list.borrowed().into_owned()));
        // A snapshot has the session key in the form of an ACL, but no znode uses that one.
        self.has_had_closed |= !entry.anyone.intersects(Perms::READ) && !SessionKey::is_in_list(list);
        self.ids.insert(ByList(entry.clone()), id);
        table.replace(id, Some(entry));
        id
    }

    /// Decrements an ACL's reference count. Removes the ACL from the table when the count reaches zero.
    pub(super) fn release(&mut self, table: &mut AclTable, id: AclId) {
        if id == AclId::OPEN {
            return;
        }
        let uses = &mut self.uses[id.0 as usize];
        *uses = uses.checked_sub(1).expect("released an ACL that no znode references");
        if *uses == 0 {
            let entry = table.replace(id, None).expect("a referenced ACL is in the table");
            self.ids.remove(entry.list.as_bytes());
            self.free.push(id);
        }
    }

    /// Whether this id is in use.
    pub(super) fn is_known(&self, id: AclId) -> bool {
        id == AclId::OPEN || self.uses.get(id.0 as usize).is_some_and(|&uses| uses > 0)
    }

    /// Rebuilds the reference counts after the table was replaced. `uses` yields the ACL id of every znode.
    pub(super) fn recount(&mut self, table: &AclTable, uses: impl Iterator<Item = AclId>) {
        self.recount_by(table, uses.map(|id| (id, 1)));
    }

    /// Like [`Self::recount`], but `uses` yields pairs of an ACL id and the number of znodes that have this id.
    pub(super) fn recount_by(&mut self, table: &AclTable, uses: impl Iterator<Item = (AclId, u64)>) {
        self.ids.clear();
        self.free.clear();
        self.uses.clear();
        for (id, entry) in table.iter() {
            self.uses.resize(id.0 as usize + 1, 0);
            self.ids.insert(ByList(entry.clone()), id);
        }
        for (id, znodes) in uses.filter(|(id, _)| *id != AclId::OPEN) {
            self.uses[id.0 as usize] += znodes;
        }
        self.free.extend((0_u32..).zip(&self.uses).filter(|(_, uses)| **uses == 0).map(|(id, _)| AclId(id)));
    }

    /// Removes unused ACLs from the table.
    pub(super) fn purge(&mut self, table: &mut AclTable) {
        for &id in &self.free {
            if let Some(entry) = table.replace(id, None) {
                self.ids.remove(entry.list.as_bytes());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::acl::Acl;

    fn list(n: i32) -> AclList<'static> {
        AclList::from_entries([Acl { perms: Perms(n), id: Id::new("digest", format!("u:{n}")) }].iter())
    }

    #[test]
    fn an_acl_is_stored_once_and_removed_with_its_last_znode() {
        let (mut table, mut interner) = (AclTable::new(), Interner::default());
        let a = interner.intern(&mut table, &list(1));
        assert_eq!(interner.intern(&mut table, &list(1)), a);
        let b = interner.intern(&mut table, &list(2));
        assert_ne!(a, b);
        let older = table.clone();
        interner.release(&mut table, a);
        assert_eq!(table.get(a).list, list(1));
        interner.release(&mut table, a);
        assert_eq!(table.iter().map(|(id, _)| id).collect::<Vec<_>>(), [b]);
        assert_eq!(interner.intern(&mut table, &list(3)), a, "the id is reused");
        assert_eq!(table.get(a).list, list(3));
        assert_eq!(older.get(a).list, list(1), "an older version keeps its ACL");
    }

    #[test]
    fn a_null_acl_is_open_and_world_permissions_are_precomputed() {
        let (mut table, mut interner) = (AclTable::new(), Interner::default());
        let null = AclList::decode(&mut crate::wire::jute::Reader::new(&[0xff; 4])).expect("null is a valid ACL");
        let id = interner.intern(&mut table, &null);
        assert_eq!(id, AclId::OPEN);
        assert_eq!(table.get(id).anyone, Perms::ALL);
        interner.release(&mut table, id);
        assert_eq!(AclEntry::new(AclList::READ_ONLY).anyone, Perms::READ);
        assert_eq!(AclEntry::new(list(3)).anyone, Perms(0));
        assert_eq!(AclEntry::new(AclList::from_entries([].iter())).anyone, Perms::ALL);
        assert_eq!(AclEntry::new(list(3)).of_name("digest", "u:3"), Perms(3));
    }

    #[test]
    fn many_acls_keep_their_ids() {
        let (mut table, mut interner) = (AclTable::new(), Interner::default());
        let ids: Vec<_> = (0..1000).map(|n| interner.intern(&mut table, &list(n))).collect();
        for (n, id) in (0..).zip(&ids) {
            assert_eq!(table.get(*id).list, list(n));
        }
        ids.iter().step_by(2).for_each(|&id| interner.release(&mut table, id));
        assert_eq!(table.iter().count(), 500);
        assert!(!interner.is_known(ids[0]) && interner.is_known(ids[1]) && !interner.is_known(AclId(5000)));
        let mut other = Interner::default();
        other.recount(&table, ids.iter().copied().skip(1).step_by(2));
        let again = other.intern(&mut table, &list(1));
        assert_eq!(again, ids[1]);
    }
}
