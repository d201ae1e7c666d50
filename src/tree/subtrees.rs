//! Caches the totals of large subtrees, so that quota usage need not be recounted.
//!
//! A client can create and delete quotas on huge subtrees repeatedly, and each time every member needs the subtree's
//! usage. So a subtree's total is counted once and then updated on every change. A count does not descend into subtrees
//! that are already cached, and it caches each large subtree that it visits. Otherwise a thousand nested quotas would
//! count the same znodes a thousand times.
//!
//! Clients cannot evict a total: it stays until its znode is deleted. The cache is a trie with at most one entry per
//! znode, so the tree bounds its memory. It has no visible effect and can be cleared at any time.

use std::collections::BTreeMap;

use super::map::hash_str;
use super::view::View;
use super::znode::{Znode, is_within};

/// A subtree is cached if counting it takes at least this many steps. Each znode costs one step, plus one for every
/// [`STEP_BYTES`] of its path.
const STEPS_MIN: usize = 32;
const STEP_BYTES: usize = 256;

/// The id of the trie's root.
const ROOT: u64 = 0;

/// A number of znodes and the total size of their data in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Usage {
    pub(super) znodes: usize,
    pub(super) bytes: usize,
}

impl Usage {
    /// The usage of one znode with `bytes` of data.
    pub(super) const fn of_znode(bytes: usize) -> Self {
        Self { znodes: 1, bytes }
    }

    const fn and(self, other: Self) -> Self {
        Self { znodes: self.znodes + other.znodes, bytes: self.bytes + other.bytes }
    }
}

/// Totals by path. Empty until a quota is created on a large subtree.
#[derive(Default)]
pub(super) struct Subtrees {
    /// Keyed by the parent's id and the name's hash. Lookups also compare the name. On a collision the newer entry wins.
    levels: BTreeMap<(u64, u64), Level>,
    last_id: u64,
}

/// A znode whose subtree is cached, or an ancestor of one.
struct Level {
    id: u64,
    name: Box<str>,
    total: Option<Usage>,
}

/// A znode that a descent has reached.
struct Visit<'v> {
    znode: &'v Znode,
    /// The position of the parent's visit.
    parent: usize,
    /// The id of its [`Level`], if it has one.
    id: Option<u64>,
    /// The total of its subtree, and the number of steps that counting the subtree again would take. Both grow as the
    /// results of its children are added.
    total: Usage,
    steps: usize,
    is_cached: bool,
}

impl Subtrees {
    /// Clears the cache. Required after any tree change that is not reported to [`Self::replace`].
    pub(super) fn forget(&mut self) {
        *self = Self::default();
    }

    /// Records that the usage of the znode at `path` changed from `before` to `after`. An absent znode has zero usage.
    pub(super) fn replace(&mut self, seed: u64, path: &str, before: Usage, after: Usage) {
        if self.levels.is_empty() {
            return;
        }
        let mut key = (ROOT, 0);
        let mut id = ROOT;
        for name in names(path) {
            key = (id, hash_str(seed, name));
            let Some(level) = self.levels.get_mut(&key).filter(|level| *level.name == *name) else { return };
            if let Some(total) = &mut level.total {
                let sum = total.and(after);
                *total = Usage { znodes: sum.znodes - before.znodes, bytes: sum.bytes - before.bytes };
            }
            id = level.id;
        }
        if after.znodes == 0 {
            self.levels.remove(&key);
        }
    }

    /// The total usage of the subtree at `path`.
    pub(super) fn usage(&mut self, view: &View, path: &str) -> Usage {
        let Some(top) = view.znode(path) else { return Usage::default() };
        let Some(mut visits) = self.descend(view, top) else { return self.scan(view, path) };
        // Children come after their parents, so each total is complete when this loop reaches it.
        loop {
            let Visit { znode, parent, total, mut steps, is_cached, .. } = visits.pop().expect("the top is first");
            if steps >= STEPS_MIN && !is_cached && znode.num_children() > 0 {
                self.keep(view.seed, znode.path(), [total].into_iter());
                steps = 1;
            }
            let Some(parent) = visits.get_mut(parent) else { return total };
            (parent.total, parent.steps) = (parent.total.and(total), parent.steps + steps);
        }
    }

    /// Visits a subtree, parents first, without descending into cached subtrees. Returns `None` if a scan is cheaper.
    fn descend<'v>(&self, view: &'v View, top: &'v Znode) -> Option<Vec<Visit<'v>>> {
        let visit = |znode: &'v Znode, parent, level: Option<&Level>| {
            let cached = level.and_then(|level| level.total);
            Visit {
                znode,
                parent,
                id: level.map(|level| level.id),
                total: cached.unwrap_or_else(|| Usage::of_znode(znode.data_len())),
                steps: 1 + znode.path().len() / STEP_BYTES,
                is_cached: cached.is_some(),
            }
        };
        let mut visits = vec![visit(top, 0, self.find(view.seed, top.path()))];
        let mut at = 0;
        while let Some(&Visit { znode, id, is_cached, .. }) = visits.get(at) {
            if !is_cached {
                if visits.len() + znode.num_children() > view.descent_steps_max() {
                    return None;
                }
                for child in znode.children.iter() {
                    let level = id.and_then(|id| self.child(view.seed, id, &child.0[znode.path().len() + 1..]));
                    visits.push(visit(view.znode(&child.0).expect("a listed child exists"), at, level));
                }
            }
            at += 1;
        }
        Some(visits)
    }

    /// Counts the subtree at `path` by scanning all znodes of the tree. Also picks one znode of the subtree, and caches
    /// the totals of the large subtrees on the path down to that znode.
    fn scan(&mut self, view: &View, path: &str) -> Usage {
        let mut within = view.iter().filter(|znode| is_within(znode.path(), path)).peekable();
        // Pick any znode. If a nested subtree holds most znodes, it probably holds this one, and so gets cached.
        let mut way = Way::new(path, within.peek().expect("the top exists").path());
        within.for_each(|znode| way.add(znode.path(), Usage::of_znode(znode.data_len())));
        let (mut total, mut deepest, mut totals) = (Usage::default(), None, Vec::new());
        for (part, more) in way.parts().rev() {
            total = total.and(more);
            if total.znodes >= STEPS_MIN {
                deepest.get_or_insert(part);
                totals.push(total);
            }
        }
        if let Some(deepest) = deepest {
            self.keep(view.seed, deepest, totals.into_iter().rev());
        }
        total
    }

    /// Caches `totals` for the znode at `path` and its nearest ancestors, one total each. The totals are ordered from
    /// the highest of these ancestors down to `path`.
    fn keep(&mut self, seed: u64, path: &str, totals: impl ExactSizeIterator<Item = Usage>) {
        let above = std::iter::repeat_n(None, names(path).count() - totals.len());
        let mut id = ROOT;
        for (name, total) in names(path).zip(above.chain(totals.map(Some))) {
            let mut new = || {
                self.last_id += 1;
                Level { id: self.last_id, name: name.into(), total: None }
            };
            let level = self.levels.entry((id, hash_str(seed, name))).or_insert_with(&mut new);
            if *level.name != *name {
                *level = new();
            }
            level.total = total.or(level.total);
            id = level.id;
        }
    }

    fn find(&self, seed: u64, path: &str) -> Option<&Level> {
        let mut names = names(path);
        let first = self.child(seed, ROOT, names.next()?)?;
        names.try_fold(first, |level, name| self.child(seed, level.id, name))
    }

    fn child(&self, seed: u64, parent: u64, name: &str) -> Option<&Level> {
        self.levels.get(&(parent, hash_str(seed, name))).filter(|level| *level.name == *name)
    }
}

fn names(path: &str) -> impl Iterator<Item = &str> {
    path.split('/').skip(1)
}

/// The chain of znodes from a subtree's root down to one descendant. For each znode in the chain, it holds the usage of
/// that znode's subtree minus the subtree of the next znode in the chain.
struct Way<'p> {
    /// The path of the last znode in the chain.
    path: &'p str,
    /// The path length of each znode in the chain, shortest first.
    ends: Vec<usize>,
    usages: Vec<Usage>,
}

impl<'p> Way<'p> {
    fn new(from: &str, path: &'p str) -> Self {
        let slashes = path.match_indices('/').map(|(at, _)| at).filter(|at| *at >= from.len());
        let ends: Vec<usize> = slashes.chain([path.len()]).collect();
        Self { path, usages: vec![Usage::default(); ends.len()], ends }
    }

    /// Counts a znode of the subtree.
    fn add(&mut self, path: &str, usage: Usage) {
        let common = path.bytes().zip(self.path.bytes()).take_while(|(one, other)| one == other).count();
        // Find the deepest znode in the chain that is `path` itself or an ancestor of `path`.
        let mut at = self.ends.partition_point(|end| *end <= common);
        if at > 0 && self.ends[at - 1] == common && path.len() > common && path.as_bytes()[common] != b'/' {
            at -= 1;
        }
        let at = at.checked_sub(1).expect("it is below the first");
        self.usages[at] = self.usages[at].and(usage);
    }

    fn parts(&self) -> impl DoubleEndedIterator<Item = (&'p str, Usage)> {
        self.ends.iter().zip(&self.usages).map(|(end, usage)| (&self.path[..*end], *usage))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Subtrees {
        /// Whether the total of a subtree is cached.
        pub(in crate::tree) fn knows(&self, view: &View, path: &str) -> bool {
            self.find(view.seed, path).is_some_and(|level| level.total.is_some())
        }

        pub(in crate::tree) fn len(&self) -> usize {
            self.levels.len()
        }
    }

    #[test]
    fn a_way_finds_where_each_path_leaves_it() {
        let mut way = Way::new("/a", "/a/bc/d");
        for (path, bytes) in [("/a", 1), ("/a/b", 2), ("/a/bc", 4), ("/a/bcd/d", 8), ("/a/bc/d", 16), ("/a/bc/d/e", 32)]
        {
            way.add(path, Usage::of_znode(bytes));
        }
        way.add("/a/bc/de", Usage::of_znode(64));
        let bytes: Vec<_> = way.parts().map(|(part, usage)| (part, usage.bytes)).collect();
        assert_eq!(bytes, [("/a", 1 + 2 + 8), ("/a/bc", 4 + 64), ("/a/bc/d", 16 + 32)]);
    }
}
