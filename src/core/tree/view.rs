//! Read access to one state of the tree: either the state that the writer is modifying (the head) or an immutable
//! version.

use std::cmp::Reverse;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::acl_table::{AclEntry, AclId, AclTable};
use super::digest::Sum;
use super::ephemeral_type::OwnerKind;
use super::map::{AHEAD_MAX, Cursor, Entry, Map, Pin, SharedStr, hash_bytes, prefetch_value};
use super::quota::way_to;
use super::recent::RecentChanges;
use super::znode::{Descendants, Listed, Owner, Znode};
use crate::ids::{SessionId, Zxid};
use crate::wire::session_key::{KeyStage, SessionKey};

/// Approximate memory per znode, excluding path and data.
pub const ZNODE_BYTES: u64 = 160;

/// A readable state of the tree.
pub struct View {
    pub(super) seed: u64,
    /// Tells the trees of a process apart. Each numbers its versions from 1.
    pub(super) tree: u64,
    /// False in the writer's own view.
    pub(super) is_frozen: bool,
    pub(super) nodes: Map<Znode>,
    pub(super) owners: Map<Owner>,
    pub(super) containers: Map<Listed>,
    pub(super) ttls: Map<Listed>,
    pub(super) acls: AclTable,
    /// The znodes that have a quota.
    pub(super) quotas: Map<Listed>,
    /// The znodes that are [nearly full](super::SEQUENCE_HIGH).
    pub(super) nearly_full: Map<Listed>,
    /// The number of descendants in each [large](super::subtrees::LARGE) subtree.
    pub(super) large: Map<Descendants>,
    pub(super) zxid: Zxid,
    pub(super) digest: Sum,
    pub(super) data_size: u64,
    pub(super) ephemerals: usize,
    pub(super) session_key: Option<SessionKey>,
    pub(super) recent: Option<RecentChanges>,
}

impl View {
    pub(super) fn new(seed: u64, recent: Option<RecentChanges>) -> Self {
        static TREES: AtomicU64 = AtomicU64::new(0);
        Self {
            seed,
            tree: TREES.fetch_add(1, Ordering::Relaxed),
            is_frozen: false,
            nodes: Map::new(),
            owners: Map::new(),
            containers: Map::new(),
            ttls: Map::new(),
            acls: AclTable::new(),
            quotas: Map::new(),
            nearly_full: Map::new(),
            large: Map::new(),
            zxid: Zxid::ZERO,
            digest: Sum::default(),
            data_size: 0,
            ephemerals: 0,
            session_key: None,
            recent,
        }
    }

    /// Returns a second handle to the same state. The caller may read through it only while holding a `Pin` of this
    /// version, which keeps the version's map nodes from being freed.
    pub(super) fn share(&self) -> Self {
        Self {
            is_frozen: true,
            nodes: self.nodes.share(),
            owners: self.owners.share(),
            containers: self.containers.share(),
            ttls: self.ttls.share(),
            acls: self.acls.clone(),
            quotas: self.quotas.share(),
            nearly_full: self.nearly_full.share(),
            large: self.large.share(),
            recent: self.recent.clone(),
            ..*self
        }
    }

    /// The zxid of the last transaction applied to this state.
    pub fn zxid(&self) -> Zxid {
        self.zxid
    }

    /// The sum of all znodes' digests, or zero if digests are disabled.
    pub fn digest(&self) -> u64 {
        self.digest.utf8
    }

    /// Whether a server with this tree may have logged `digest`. That of an Apache server depends on its locale.
    pub fn has_digest(&self, digest: u64) -> bool {
        digest == self.digest.utf8 || digest == self.digest.ascii
    }

    /// The number of znodes. The root counts twice, as in Apache, which stores it under "" and "/".
    pub fn node_count(&self) -> usize {
        self.nodes.len() + 1
    }

    /// The total size of all znodes: data in bytes, plus paths in UTF-16 units, as in Java.
    pub fn approximate_data_size(&self) -> u64 {
        self.data_size
    }

    /// About how many bytes of memory the znodes and their distinct ACLs take.
    pub fn approximate_memory(&self) -> u64 {
        self.data_size + self.node_count() as u64 * ZNODE_BYTES + self.acls.bytes
    }

    /// About what the distinct ACLs take in a snapshot, in bytes.
    pub const fn approximate_acl_size(&self) -> u64 {
        self.acls.stored_bytes
    }

    /// The number of ephemeral znodes.
    pub fn ephemeral_count(&self) -> usize {
        self.ephemerals
    }

    /// The znode at a path.
    #[inline]
    pub fn znode(&self, path: &str) -> Option<&Znode> {
        self.nodes.get(self.seed, path)
    }

    /// Passes the children of `parent` to `visit`, in no particular order, until that returns false. Returns where to go
    /// on, or `None` at the end. A cursor is valid only for this parent in this version.
    pub fn visit_child_znodes<'v>(
        &'v self,
        parent: &'v Znode,
        from: Option<&Cursor>,
        mut visit: impl FnMut(&'v Znode) -> bool,
    ) -> Option<Cursor> {
        let children = || from.map_or_else(|| parent.children.iter(), |cursor| parent.children.iter_from(cursor));
        // Prefetching reads ahead, so the cursor needs an iterator of its own.
        let mut visited = children();
        for path in self.prefetching(children().map(|child| &*child.0)) {
            visited.next();
            if !visit(self.znode(path).unwrap_or_else(|| panic!("{path} is listed as a child but does not exist"))) {
                return Some(visited.cursor());
            }
        }
        None
    }

    /// All znodes, in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = &Znode> {
        self.nodes.iter()
    }

    /// Looks up an ACL by id.
    ///
    /// # Panics
    /// If no znode of this view uses `id`.
    #[inline]
    pub fn acl(&self, id: AclId) -> &Arc<AclEntry> {
        self.acls.get(id)
    }

    /// All ACLs except [`AclId::OPEN`], which is the same in every tree.
    pub fn acls(&self) -> impl Iterator<Item = (AclId, &Arc<AclEntry>)> {
        self.acls.iter()
    }

    /// The ACLs to write to a snapshot. The list contains the ACLs of all znodes. If there is a key for session
    /// passwords, that key is encoded as one extra ACL.
    pub fn saved_acls(&self) -> Vec<(AclId, Arc<AclEntry>)> {
        let mut lists: Vec<_> = self.acls().map(|(id, entry)| (id, Arc::clone(entry))).collect();
        if let Some(key) = self.session_key {
            let free = AclId(lists.last().map_or(0, |(id, _)| id.0 + 1));
            lists.push((free, Arc::new(AclEntry::new(key.to_list()))));
        }
        lists
    }

    /// The changes that have led to this state, if the tree [keeps them](super::Options::recent_bytes_max).
    pub const fn recent_changes(&self) -> Option<&RecentChanges> {
        self.recent.as_ref()
    }

    /// The session password key, if the ensemble has or had one.
    pub fn session_key(&self) -> Option<SessionKey> {
        self.session_key
    }

    /// Whether the passwords of new sessions are derived from the replicated session key.
    pub fn uses_session_key(&self) -> bool {
        self.session_key.is_some_and(|key| key.stage == KeyStage::InUse)
    }

    /// Returns the hash of `text`. The hash uses the tree's secret seed, so clients cannot construct collisions.
    pub fn hash(&self, text: &[u8]) -> u64 {
        hash_bytes(self.seed, text)
    }

    /// How many ephemerals a session has.
    pub fn ephemeral_count_of(&self, session: SessionId) -> usize {
        self.owners.get(self.seed, &session).map_or(0, |owner| owner.paths.len())
    }

    /// The sessions that have ephemerals, in no particular order.
    pub fn ephemeral_sessions(&self) -> impl Iterator<Item = SessionId> {
        self.owners.iter().map(|owner| owner.session)
    }

    /// The paths of all containers, in no particular order.
    pub fn containers(&self) -> impl Iterator<Item = &SharedStr> {
        self.containers.iter().map(|listed| &listed.0)
    }

    /// The paths of all znodes with a TTL, in no particular order.
    pub fn ttls(&self) -> impl Iterator<Item = &SharedStr> {
        self.ttls.iter().map(|listed| &listed.0)
    }

    /// Passes up to `count` containers, or else TTL znodes, to `visit`. Returns where to go on, or `None` at the end.
    ///
    /// The order follows the hashes of the paths. So the cursor also works in a later version. It may then miss or repeat
    /// a few of its neighbors.
    pub fn visit_expiring<'v>(
        &'v self,
        kind: OwnerKind,
        from: Option<&Cursor>,
        count: usize,
        mut visit: impl FnMut(&'v Znode),
    ) -> Option<Cursor> {
        let index = if kind == OwnerKind::Container { &self.containers } else { &self.ttls };
        let mut paths = from.map_or_else(|| index.iter(), |cursor| index.iter_from(cursor));
        for _ in 0..count {
            let path = &*paths.next()?.0;
            visit(self.znode(path).unwrap_or_else(|| panic!("{path} is in an index but does not exist")));
        }
        Some(paths.cursor())
    }

    /// The nearest znode that has a quota, among `path` and its ancestors. The quota's limits are stored in the znode
    /// at [`limits_path`](super::quota::limits_path), and its usage in the znode at
    /// [`stats_path`](super::quota::stats_path).
    pub fn quota_for<'a>(&self, path: &'a str) -> Option<&'a str> {
        if self.quotas.is_empty() {
            return None;
        }
        let has_quota = |(subject, hash): &(&str, u64)| self.quotas.get_hashed(*hash, subject).is_some();
        way_to(self.seed, path).filter(has_quota).last().map(|(subject, _)| subject)
    }

    /// The znodes that have a quota, in no particular order.
    pub fn quotas(&self) -> impl Iterator<Item = &str> {
        self.quotas.iter().map(|listed| &*listed.0)
    }

    /// The znodes that are [nearly full](super::SEQUENCE_HIGH), in no particular order.
    pub fn nearly_full(&self) -> impl Iterator<Item = &Znode> {
        self.nearly_full.iter().map(|listed| self.znode(&listed.0).expect("an index lists only existing znodes"))
    }

    /// The number of descendants of a path. Visits at most a few thousand znodes, even in a very large subtree.
    pub fn all_children_number(&self, path: &str) -> usize {
        if path == "/" {
            return self.nodes.len() - 1;
        }
        let Some(top) = self.znode(path) else { return 0 };
        if let Some(large) = self.large.get(self.seed, &top.children.subtree()) {
            return large.count as usize;
        }
        let mut count = 0;
        self.descend(path, |znode| count += znode.num_children());
        count
    }

    /// Visits the subtree at `path`, if it exists, parents first. Uses a loop, because recursion could overflow the
    /// stack: only the maximum request size limits a path's depth.
    pub(super) fn descend<'v>(&'v self, path: &str, mut visit: impl FnMut(&'v Znode)) {
        let mut open = Vec::from_iter(self.znode(path));
        while let Some(znode) = open.pop() {
            visit(znode);
            if znode.num_children() > 0 {
                open.extend(self.prefetching(znode.child_paths()).map(|path| {
                    self.znode(path).unwrap_or_else(|| panic!("{path} is listed as a child but does not exist"))
                }));
            }
        }
    }
}

/// An immutable, shareable state of the tree.
#[derive(Clone)]
pub struct Version(Arc<Pinned>);

struct Pinned {
    view: View,
    pin: Pin,
}

impl Version {
    /// Creates a version from a view and a `Pin`, the guard that keeps the view's nodes from being freed. Both must
    /// refer to the same state of the tree.
    pub(super) fn new(view: View, pin: Pin) -> Self {
        Self(Arc::new(Pinned { view, pin }))
    }

    pub(super) fn pin(&self) -> &Pin {
        &self.0.pin
    }

    /// Returns the `Pin` that keeps this version's nodes alive, but only if `self` is the only handle to the version.
    /// No other reader can then exist or appear, so the caller may release some of the nodes early.
    fn sole_pin(&mut self) -> Option<&Pin> {
        Arc::get_mut(&mut self.0).map(|pinned| &pinned.pin)
    }
}

impl Deref for Version {
    type Target = View;

    fn deref(&self) -> &View {
        &self.0.view
    }
}

/// A resumable walk over all znodes of a version. Snapshots use it to make progress between log batches.
///
/// The walk visits each znode once, in no particular order, so a parent may come after its child.
///
/// If nothing else uses the version, the walk releases the znodes that it has visited. Their memory can then be freed
/// early. Released znodes must not be read again, so `Walk` gives the caller no other way to read the version.
pub struct Walk {
    version: Version,
    /// The position to resume from. `None` before the first visit.
    cursor: Option<Cursor>,
    left: usize,
}

impl Walk {
    /// Starts a walk over `version`.
    pub fn new(version: Version) -> Self {
        Self { left: version.nodes.len(), version, cursor: None }
    }

    /// The number of znodes not yet visited.
    pub fn left(&self) -> usize {
        self.left
    }

    /// Passes each remaining znode to the closure `visit`. The closure can pause the walk by returning false. Calling
    /// this method again then continues with the next znode. Returns true once the walk has visited all znodes.
    pub fn visit(&mut self, mut visit: impl FnMut(&Znode) -> bool) -> bool {
        let nodes = &self.version.nodes;
        let mut iter = self.cursor.as_ref().map_or_else(|| nodes.iter(), |cursor| nodes.iter_from(cursor));
        let mut ahead = nodes.iter_from(&iter.cursor());
        for index in 0..self.left {
            if index.is_multiple_of(AHEAD_MAX) {
                prefetch_next(&mut ahead);
            }
            let znode = iter.next().expect("a version has as many znodes as it counts");
            self.left -= 1;
            if !visit(znode) {
                break;
            }
        }
        let passed = iter.passed();
        self.cursor = Some(iter.cursor());
        if let Some(pin) = self.version.sole_pin() {
            pin.give_up(passed);
        }
        self.left == 0
    }
}

/// Takes the next group of `znodes`, and prefetches them with their paths and data.
pub(super) fn prefetch_next<'z>(znodes: &mut impl Iterator<Item = &'z Znode>) -> [Option<&'z Znode>; AHEAD_MAX] {
    let group = std::array::from_fn(|_| znodes.next());
    group.into_iter().flatten().for_each(prefetch_value);
    group.into_iter().flatten().for_each(Znode::prefetch);
    group
}

/// A resumable walk that visits each parent before its children, as Apache's snapshot format requires.
///
/// The first call to `visit` scans the whole tree to find the znodes that have children. The walk visits these parents
/// first, shortest path first. It then visits the childless znodes and, like [`Walk`], releases memory as it goes.
pub struct Descent {
    /// The paths of the parent znodes that remain to be visited. The last entry is visited next. `None` before the
    /// first call to `visit`.
    parents: Option<Vec<SharedStr>>,
    rest: Walk,
}

impl Descent {
    /// Starts a walk of `version` at the root.
    pub fn new(version: Version) -> Self {
        Self { parents: None, rest: Walk::new(version) }
    }

    /// Passes znodes to `visit` until it returns false or none remain. The next call resumes after the last visited
    /// znode. Returns true when all have been visited.
    pub fn visit(&mut self, mut visit: impl FnMut(&Znode) -> bool) -> bool {
        // The walk visits all znodes that have children before it visits the leaves. Treat the root as a parent even if
        // it has no children, so that the root is always visited first.
        let is_parent = |znode: &Znode| znode.num_children() > 0 || &*znode.path == "/";
        let view: &View = &self.rest.version;
        let parents = self.parents.get_or_insert_with(|| {
            let mut parents: Vec<_> =
                view.iter().filter(|znode| is_parent(znode)).map(|znode| znode.path.clone()).collect();
            parents.sort_unstable_by_key(|path| Reverse(path.len()));
            parents
        });
        while let Some(path) = parents.pop() {
            if !visit(view.znode(&path).expect("the path came from this version")) {
                return false;
            }
        }
        self.rest.visit(|znode| is_parent(znode) || visit(znode))
    }
}
