//! Builds a tree from the znodes of a snapshot, which may arrive in any order and on several threads.
//!
//! The threads first decode their znodes, compute the CRCs and hash the paths, which is most of the work. Each thread
//! collects its results in its own [`Part`].
//!
//! [`Loader::finish_load`] then sorts the znodes and builds the maps in bulk ([`super::map::Leaves`]). There is one map
//! of all znodes, and one child map for each parent. These two kinds of map are independent until the end, so two
//! threads can build them in parallel.

use std::collections::BTreeMap;
use std::hint::black_box;

use thiserror::Error;

use super::acl_table::AclId;
use super::digest::Sum;
use super::ephemeral_type::OwnerKind;
use super::map::{AHEAD_MAX, Entry, Leaves, Map, SharedBytes, SharedStr};
use super::quota::{LIMITS_NAME, QUOTA_ROOT, quota_subject};
use super::stat::StatPersisted;
use super::subtrees::Usage;
use super::writer::{Options, Tree, size_of_znode};
use super::znode::{ChildName, Children, NodeOptions, Znode, listed_bytes, name_in, split_path};
use crate::ids::Zxid;
use crate::wire::acl::AclList;
use crate::wire::session_key::SessionKey;

/// The reason why the loaded znodes do not form a tree. The znodes were decoded without error, so the cause is either
/// corruption that no checksum caught or a bug in the snapshot's writer.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum LoadError {
    /// No znode at "/".
    #[error("the root znode is missing")]
    NoRoot,
    /// The znode has an invalid path, or its parent is missing.
    #[error("the znode {0} has no parent")]
    DanglingParent(SharedStr),
    /// Two znodes have the same path.
    #[error("the znode {0} appears twice")]
    Duplicate(SharedStr),
    /// The znode refers to an ACL that is not in the table.
    #[error("the znode {0} has an unknown access control list")]
    UnknownAcl(SharedStr),
}

/// A subset of the znodes being loaded, with the sums of their digests and sizes. Each loading thread fills its own
/// part.
pub struct Part {
    options: NodeOptions,
    znodes: Leaves<Znode>,
    /// One entry for each znode except the root.
    children: Vec<Child>,
    digest: Sum,
    data_size: u64,
    /// For each ACL id: the number of znodes that use it, and the path of one of them. The path goes into the error if
    /// the ACL turns out to be unknown.
    lists: BTreeMap<AclId, (u64, SharedStr)>,
    /// The kind, owner and path of each ephemeral, container or TTL znode. The tree keeps separate indexes of these
    /// znodes.
    owned: Vec<(OwnerKind, i64, SharedStr)>,
    /// The znodes whose sequence counter is high, or whose data has `value_bytes_high` bytes.
    nearly_full: Vec<SharedStr>,
    value_bytes_high: usize,
    /// The first invalid path.
    pathless: Option<SharedStr>,
}

/// A znode on its way into its parent's child map. All exist at once, so their size adds to the peak memory of a start.
struct Child {
    /// Brings siblings together. Different parents may have the same hash.
    parent_hash: u32,
    data_len: u32,
    path: SharedStr,
}

fn parent_of(path: &str) -> &str {
    split_path(path).expect("a child's path has a parent").0
}

impl Part {
    fn new(options: &Options) -> Self {
        Self {
            options: options.node_options(),
            znodes: Leaves::new(options.hash_seed),
            children: Vec::new(),
            digest: Sum::default(),
            data_size: 0,
            lists: BTreeMap::new(),
            owned: Vec::new(),
            nearly_full: Vec::new(),
            value_bytes_high: options.value_bytes_high(),
            pathless: None,
        }
    }

    /// The number of znodes added so far.
    pub fn len(&self) -> usize {
        self.znodes.len()
    }

    /// Whether no znodes have been added.
    pub fn is_empty(&self) -> bool {
        self.znodes.is_empty()
    }

    /// Reserves capacity for this many more znodes.
    pub fn reserve(&mut self, znodes: usize) {
        self.znodes.reserve(znodes);
        self.children.reserve(znodes);
    }

    /// Adds a znode. An empty `path` means the root, as in Apache's snapshots. `acl` must come from
    /// [`Loader::insert_acl`].
    pub fn add(&mut self, path: &str, data: Option<&[u8]>, acl: AclId, stat: StatPersisted) {
        let path = if path.is_empty() { "/" } else { path };
        let znode = Znode::new(path.into(), data.map(SharedBytes::from), acl, stat, &self.options);
        let path = &znode.path;
        self.digest = self.digest.wrapping_add(znode.digest());
        self.data_size += size_of_znode(&znode);
        match self.lists.get_mut(&znode.acl_id()) {
            Some((znodes, _)) => *znodes += 1,
            None => drop(self.lists.insert(znode.acl_id(), (1, path.clone()))),
        }
        if znode.kind() != OwnerKind::Persistent {
            self.owned.push((znode.kind(), stat.ephemeral_owner, path.clone()));
        }
        let is_nearly_full = znode.is_nearly_full() || znode.data_len() >= self.value_bytes_high;
        self.nearly_full.extend(is_nearly_full.then(|| path.clone()));
        if let Some((parent, _)) = split_path(path) {
            let parent_hash = Znode::hash(parent, self.znodes.heap_seed()) as u32;
            self.children.push(Child { parent_hash, data_len: znode.data_len() as u32, path: path.clone() });
        } else if &**path != "/" && self.pathless.is_none() {
            self.pathless = Some(path.clone());
        }
        self.znodes.push(znode);
    }

    fn append(&mut self, mut other: Self) {
        self.znodes.append(other.znodes);
        self.children.append(&mut other.children);
        self.digest = self.digest.wrapping_add(other.digest);
        self.data_size += other.data_size;
        for (list, (znodes, path)) in other.lists {
            self.lists.entry(list).or_insert((0, path)).0 += znodes;
        }
        self.owned.append(&mut other.owned);
        self.nearly_full.append(&mut other.nearly_full);
        self.pathless = self.pathless.take().or(other.pathless);
    }
}

/// Runs two closures, sequentially or in parallel, and returns when both have finished.
pub type Both<'a> = &'a dyn Fn(&mut (dyn FnMut() + Send), &mut (dyn FnMut() + Send));

/// The children of one parent znode. The fields are one child's path (used to find the parent), the map of child names,
/// the children's count and total size, and the size of their list.
type Family = (SharedStr, Map<ChildName>, Usage, u32);

/// Builds a tree from the parts of a snapshot.
pub struct Loader {
    tree: Tree,
    part: Part,
}

impl Loader {
    /// Creates a loader for a tree with these options.
    pub fn new(options: Options) -> Self {
        Self { tree: Tree::without_znodes(options), part: Part::new(&options) }
    }

    /// Creates an empty `Part`, in which a loading thread collects its share of the znodes.
    pub fn part(&self) -> Part {
        Part::new(&self.tree.options)
    }

    /// Interns an ACL and returns its id in this tree, which may differ from its id in the snapshot.
    ///
    /// A snapshot stores the session password key in a special ACL. If `list` is that ACL, this call also loads the
    /// key. No znode uses the special ACL, so it is dropped from the ACL table when the load finishes.
    pub fn insert_acl(&mut self, list: &AclList<'_>) -> AclId {
        if let Some(key) = SessionKey::from_list(list) {
            self.tree.head.session_key = Some(key);
        }
        self.tree.acls.intern(&mut self.tree.head.acls, list)
    }

    /// Adds the znodes of `part` to the tree being loaded. After an error, the loader must be discarded.
    pub fn insert_part(&mut self, part: Part) -> Result<(), LoadError> {
        if let Some((_, (_, path))) = part.lists.iter().find(|(list, _)| !self.tree.acls.is_known(**list)) {
            return Err(LoadError::UnknownAcl(path.clone()));
        }
        if self.part.is_empty() {
            self.part = part;
        } else {
            self.part.append(part);
        }
        Ok(())
    }

    /// Builds the tree as of `zxid`. Drops unused ACLs and, like Apache, recomputes quota usage.
    pub fn finish_load(self, zxid: Zxid) -> Result<Tree, LoadError> {
        self.finish_load_by(zxid, &|one, other| {
            one();
            other();
        })
    }

    /// Like [`Loader::finish_load`], but splits the work into two closures and passes them to `both`, which may run
    /// them in parallel.
    pub fn finish_load_by(self, zxid: Zxid, both: Both<'_>) -> Result<Tree, LoadError> {
        let Self { mut tree, part } = self;
        let Part { znodes, mut children, digest, data_size, lists, owned, nearly_full, pathless, .. } = part;
        let mut names = Leaves::new(znodes.heap_seed());
        let (mut znodes, mut map, mut families) = (Some(znodes), None, Vec::new());
        let heap = &mut tree.heap;
        both(&mut || map = znodes.take().map(|znodes| znodes.into_map(heap)), &mut || {
            families = raise_families(&mut names, std::mem::take(&mut children));
        });
        names.finish(&mut tree.heap);
        let head = &mut tree.head;
        let mut problem = None;
        match map.expect("the first closure was run") {
            Ok(map) => head.nodes = map,
            Err(znode) => problem = Some(LoadError::Duplicate(znode.path)),
        }
        if problem.is_none() && head.znode("/").is_none() {
            problem = Some(LoadError::NoRoot);
        }
        problem = problem.or_else(|| pathless.map(LoadError::DanglingParent));
        adopt_families(&mut tree, families, problem)?;
        tree.head.digest = digest;
        tree.head.data_size = data_size;
        for (kind, owner, path) in owned {
            tree.list_by_owner(kind, owner, path);
        }
        nearly_full.into_iter().for_each(|path| tree.list_nearly_full(path));
        tree.count_acls(lists.into_iter().map(|(list, (znodes, _))| (list, znodes)));
        let mut subjects: Vec<SharedStr> = Vec::new();
        tree.head.descend(QUOTA_ROOT, |znode| {
            if znode.num_children() == 0
                && let Some((parent, LIMITS_NAME)) = split_path(&znode.path)
                && let Some(subject) = quota_subject(parent)
            {
                subjects.push(subject.into());
            }
        });
        subjects.iter().for_each(|subject| tree.load_quota(subject));
        tree.head.zxid = zxid;
        tree.note_gap(zxid);
        // The log after the snapshot may delete much of this.
        tree.defragmenter.note_size(&tree.head);
        Ok(tree)
    }
}

/// Gives each parent its child map, and records the number and size of its descendants. The caller passes `problem` if
/// an earlier step of the load has failed. In that case this function only frees the child maps and returns that error.
fn adopt_families(tree: &mut Tree, families: Vec<Family>, mut problem: Option<LoadError>) -> Result<(), LoadError> {
    let mut parents = Vec::with_capacity(families.len());
    for (path, mut children, usage, list_bytes) in families {
        match tree.head.nodes.get_mut(&mut tree.heap, parent_of(&path)) {
            Some(parent) if problem.is_none() => {
                let subtree = tree.subtrees.open(&parent.path);
                parents.push((parent.path.clone(), subtree, usage));
                parent.children = Children::new(children, subtree, list_bytes);
                if parent.is_nearly_full() {
                    let path = parent.path.clone();
                    tree.list_nearly_full(path);
                }
            }
            _ => {
                // Nothing else refers to this map, so free it here.
                children.clear(&mut tree.heap);
                problem = problem.or(Some(LoadError::DanglingParent(path)));
            }
        }
    }
    if let Some(problem) = problem {
        return Err(problem);
    }
    for (path, subtree, _) in &parents {
        tree.subtrees.link(&tree.head, *subtree, path);
    }
    for (_, subtree, children) in parents {
        tree.subtrees.add(subtree, children);
    }
    tree.subtrees.publish(&mut tree.head.large, &mut tree.heap);
    Ok(())
}

/// Builds the child map of each parent. Each map is returned with the path of one child, from which the caller derives
/// the parent's path.
fn raise_families(names: &mut Leaves<ChildName>, mut children: Vec<Child>) -> Vec<Family> {
    children.sort_unstable_by_key(|child| child.parent_hash);
    let mut families = Vec::new();
    // Each pass takes one family for each hash, and leaves the others for the next pass.
    while !children.is_empty() {
        let mut rest = prefetching(std::mem::take(&mut children)).peekable();
        while let Some(first) = rest.next() {
            let (hash, path, mut usage) = (first.parent_hash, first.path.clone(), Usage::default());
            let (parent, mut list_bytes) = (parent_of(&path), 0_u32);
            let others = std::iter::from_fn(|| rest.next_if(|child| child.parent_hash == hash));
            for child in std::iter::once(first).chain(others) {
                if parent_of(&child.path) == parent {
                    usage = usage.plus(Usage::of_znode(&child.path, child.data_len as usize));
                    list_bytes = list_bytes.wrapping_add(listed_bytes(name_in(&child.path)));
                    names.push(ChildName(child.path));
                } else {
                    children.push(child);
                }
            }
            families.push((path, names.take_map(), usage, list_bytes));
        }
    }
    families
}

/// Yields `children`, and loads their paths into the cache in groups, so that the misses overlap.
fn prefetching(children: Vec<Child>) -> impl Iterator<Item = Child> {
    let mut rest = children.into_iter();
    std::iter::from_fn(move || {
        if rest.len().is_multiple_of(AHEAD_MAX) {
            let group = || rest.as_slice().iter().take(AHEAD_MAX).map(|child| child.path.as_bytes());
            black_box(group().fold(0, |seen, path| seen ^ path.len()));
            black_box(group().fold(0, |seen, path| seen ^ path[path.len() / 2] ^ path[path.len() - 1]));
        }
        rest.next()
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn parents_whose_hashes_are_equal_keep_their_own_children() {
        let (mut names, mut children) = (Leaves::new(1), Vec::new());
        let parents = ["/a", "/b", "/", "/a/a"];
        for number in 0..40 {
            let parent = parents[number * 7 % 4];
            let path: SharedStr = format!("{}/{number}", parent.trim_end_matches('/')).as_str().into();
            // Simulate a hash collision: all parents except `/a/a` get the same hash.
            children.push(Child { parent_hash: u32::from(parent == "/a/a"), data_len: 0, path });
        }
        let families = raise_families(&mut names, children);
        let mut tree = Tree::without_znodes(Options { hash_seed: 1, ..Options::default() });
        names.finish(&mut tree.heap);
        let mut seen = BTreeSet::new();
        for (path, mut children, ..) in families {
            let parent = split_path(&path).expect("a child's path").0;
            assert!(seen.insert(parent.to_owned()), "{parent} has two sibling groups");
            let mut expected: BTreeSet<String> =
                (0..40).filter(|number| parents[number * 7 % 4] == parent).map(|number| number.to_string()).collect();
            assert!(children.iter().all(|child| expected.remove(child.key())), "wrong child in {parent}");
            assert!(expected.is_empty(), "{parent} lacks {expected:?}");
            children.clear(&mut tree.heap);
        }
        assert_eq!(seen.len(), parents.len());
    }
}
