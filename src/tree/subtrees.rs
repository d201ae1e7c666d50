//! Caches the totals of large subtrees, so that quota usage need not be recounted.
//!
//! A client can create and delete quotas on huge subtrees repeatedly, and every member needs the usage each time. So a
//! total is counted once and then updated on every change. Counting scans all znodes, which takes a few milliseconds
//! for 300,000. One scan yields the totals of all subtrees on the path to one znode, because a thousand quotas may be
//! nested.
//!
//! The cache has no visible effect and can be cleared at any time.

use std::collections::BTreeMap;

use super::map::hash_str;
use super::quota::way_to;
use super::view::View;
use super::znode::{Znode, is_within};

/// Subtrees with fewer znodes are recounted each time, unless their paths are long.
const ZNODES_MIN: usize = 256;
/// A small subtree is cached if its paths total more bytes than this.
const COUNTED_BYTES_MAX: usize = 16 << 10;

/// The cache is cleared when its paths exceed this many bytes. Clients choose the paths, and every change below them
/// compares against them.
const PATHS_BYTES_MAX: usize = 1 << 20;

/// Znodes, and bytes of their data.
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
    /// Keyed by path hash; lookups also compare the path. On a collision the newer entry wins.
    totals: BTreeMap<u64, (Box<str>, Usage)>,
    paths_bytes: usize,
}

impl Subtrees {
    /// Clears the cache. Required after any tree change that is not reported to [`Self::replace`].
    pub(super) fn forget(&mut self) {
        *self = Self::default();
    }

    /// Records that the usage of the znode at `path` changed from `before` to `after`. An absent znode has zero usage.
    pub(super) fn replace(&mut self, seed: u64, path: &str, before: Usage, after: Usage) {
        if self.totals.is_empty() {
            return;
        }
        for (part, hash) in way_to(seed, path) {
            if let Some((_, total)) = self.totals.get_mut(&hash).filter(|(known, _)| **known == *part) {
                let sum = total.and(after);
                *total = Usage { znodes: sum.znodes - before.znodes, bytes: sum.bytes - before.bytes };
            }
        }
    }

    /// The total usage of the subtree at `path`.
    pub(super) fn usage(&mut self, view: &View, path: &str) -> Usage {
        if let Some((_, total)) = self.totals.get(&hash_str(view.seed, path)).filter(|(known, _)| **known == *path) {
            return *total;
        }
        match view.few_within(path) {
            Some(few) if few.len() < ZNODES_MIN && is_short(&few) => {
                few.iter().fold(Usage::default(), |total, znode| total.and(Usage::of_znode(znode.data_len())))
            }
            // Any znode will do: a subtree that holds most of the znodes probably holds this one.
            Some(few) => {
                let total = self.count(view.seed, few.iter().copied(), Way::new(path, few[few.len() / 2].path()));
                self.keep(hash_str(view.seed, path), path, total);
                total
            }
            None => {
                let within = || view.iter().filter(|znode| is_within(znode.path(), path));
                within()
                    .next()
                    .map_or_else(Usage::default, |any| self.count(view.seed, within(), Way::new(path, any.path())))
            }
        }
    }

    /// Counts the subtree at the start of `way`, and caches the totals of the large subtrees along it.
    fn count<'v>(&mut self, seed: u64, znodes: impl Iterator<Item = &'v Znode>, mut way: Way<'_>) -> Usage {
        for znode in znodes {
            way.add(znode.path(), Usage::of_znode(znode.data_len()));
        }
        let mut total = Usage::default();
        for (part, more) in way.parts().rev() {
            total = total.and(more);
            if total.znodes >= ZNODES_MIN {
                self.keep(hash_str(seed, part), part, total);
            }
        }
        total
    }

    fn keep(&mut self, hash: u64, path: &str, total: Usage) {
        if self.paths_bytes + path.len() > PATHS_BYTES_MAX {
            self.forget();
        }
        self.paths_bytes += path.len();
        if let Some((known, _)) = self.totals.insert(hash, (path.into(), total)) {
            self.paths_bytes -= known.len();
        }
    }
}

/// Whether these paths are short enough to recount each time.
fn is_short(znodes: &[&Znode]) -> bool {
    znodes.iter().map(|znode| znode.path().len()).sum::<usize>() <= COUNTED_BYTES_MAX
}

/// The chain of znodes from a subtree's root to one descendant. Each has the usage of its subtree, excluding the next
/// one's subtree.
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
        // Find the deepest chain entry that lies within the common prefix and ends at a component boundary of `path`.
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
        pub(in crate::tree) fn knows(&self, path: &str) -> bool {
            self.totals.values().any(|(known, _)| **known == *path)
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
