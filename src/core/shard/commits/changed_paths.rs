//! A set of changed paths that can tell whether the changes may trigger a given watch.

use std::collections::HashSet;
use std::hash::BuildHasher;

use foldhash::fast::FixedState;

/// A set of changed paths, stored only as hashes. A hash collision can make an unchanged path look changed. This is
/// harmless: it only delays the clients that watch that path.
pub(crate) struct ChangedPaths {
    hasher: FixedState,
    paths: HashSet<u64, FixedState>,
    /// The hashes of all ancestors of the changed paths.
    ancestors: HashSet<u64, FixedState>,
}

impl ChangedPaths {
    /// Creates an empty set. `hash_seed` should be random, so that clients cannot choose paths whose hashes collide.
    pub(crate) fn new(hash_seed: u64) -> Self {
        Self { hasher: FixedState::with_seed(hash_seed), paths: HashSet::default(), ancestors: HashSet::default() }
    }

    /// Adds a changed path, in time linear in its length.
    pub(crate) fn add(&mut self, path: &str) {
        let hash = hash(&self.hasher, path, |ancestor| _ = self.ancestors.insert(ancestor));
        self.paths.insert(hash);
    }

    /// Whether one of the changes may trigger a watch on `path`.
    pub(crate) fn may_trigger(&self, path: &str, is_recursive: bool) -> bool {
        let hash = hash(&self.hasher, path, drop);
        self.paths.contains(&hash) || is_recursive && self.ancestors.contains(&hash)
    }
}

/// Hashes a path one component at a time, and passes the hash of each ancestor to `visit`.
fn hash(hasher: &FixedState, path: &str, mut visit: impl FnMut(u64)) -> u64 {
    path.split('/').filter(|name| !name.is_empty()).fold(0, |parent, name| {
        visit(parent);
        hasher.hash_one((parent, name))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recursive_watch_is_affected_by_descendants_but_not_by_siblings_with_the_same_prefix() {
        let mut changed = ChangedPaths::new(1);
        ["/a-b", "/a/b/c", "/xy"].into_iter().for_each(|path| changed.add(path));
        let affected = |is_recursive| {
            ["/", "/a", "/a/b", "/a/b/c", "/a/b/c/d", "/x", "/z"].map(|path| changed.may_trigger(path, is_recursive))
        };
        assert_eq!(affected(false), [false, false, false, true, false, false, false]);
        assert_eq!(affected(true), [true, true, true, true, false, false, false]);
    }
}
