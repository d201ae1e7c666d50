//! Builds a tree from the znodes of a snapshot, which may arrive in any order and on several threads.
//!
//! It takes two passes, and all threads share each:
//!
//! 1. A thread adds znodes to its own [`Part`]. While a znode is in the cache, the thread does all that needs its bytes:
//!    the digest, and the hashes of its path, its parent and its name.
//! 2. [`Loader::finish_load_by`] sorts the entries by those hashes and builds the maps ([`bins`]), without reading the
//!    znodes again.

mod bins;

use std::collections::BTreeMap;

use thiserror::Error;

pub use self::bins::Crew;
use self::bins::{Bins, Built, Family};
use super::acl_table::AclId;
use super::digest::Sum;
use super::ephemeral_type::OwnerKind;
use super::map::{AHEAD_MAX, SharedBytes, SharedStr};
use super::quota::{LIMITS_NAME, QUOTA_ROOT, quota_subject};
use super::stat::StatPersisted;
use super::writer::{Options, Tree, size_of_znode};
use super::znode::{Children, NodeOptions, Znode, split_path};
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
    bins: Bins,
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

impl Part {
    fn new(options: &Options) -> Self {
        Self {
            options: options.node_options(),
            bins: Bins::new(options.hash_seed),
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
        self.bins.len()
    }

    /// Whether no znodes have been added.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Reserves capacity for this many more znodes.
    pub fn reserve(&mut self, znodes: usize) {
        self.bins.reserve(znodes);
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
            self.bins.add_child(parent, &znode);
        } else if &**path != "/" && self.pathless.is_none() {
            self.pathless = Some(path.clone());
        }
        self.bins.add_znode(znode);
    }

    fn append(&mut self, mut other: Self) {
        self.bins.append(other.bins);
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
        self.finish_load_by(zxid, &|work| work())
    }

    /// Like [`Loader::finish_load`], with the help of other threads.
    pub fn finish_load_by(self, zxid: Zxid, crew: Crew<'_>) -> Result<Tree, LoadError> {
        let Self { mut tree, part } = self;
        let Part { bins, digest, data_size, lists, owned, nearly_full, pathless, .. } = part;
        let Built { znodes, families, duplicate } = bins.build(&mut tree.heap, crew);
        tree.head.nodes = znodes;
        let problem = duplicate
            .map(LoadError::Duplicate)
            .or_else(|| tree.head.znode("/").is_none().then_some(LoadError::NoRoot))
            .or_else(|| pathless.map(LoadError::DanglingParent));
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
    let mut rest = families.into_iter();
    loop {
        if rest.len().is_multiple_of(AHEAD_MAX) {
            let group = rest.as_slice().iter().take(AHEAD_MAX);
            tree.head.prefetch(&Vec::from_iter(group.map(|family| family.parent().as_bytes())));
        }
        let Some(family) = rest.next() else { break };
        let parent = tree.head.nodes.get_mut(&mut tree.heap, family.parent());
        let Family { child: path, names: mut children, usage, list_bytes } = family;
        match parent {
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
