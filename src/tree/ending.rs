//! Deletes the ephemerals of a closed session. One transaction may delete hundreds of thousands.
//!
//! The cost is mostly cache misses: each znode, its path and its entries in three maps are scattered in memory. So the
//! session's path list is removed as a whole, and the paths are sorted by an inline key. The data for the next
//! deletions is [prefetched](super::View::look_ahead).

use std::ops::Deref;

use super::map::{AHEAD_MAX, SharedStr};
use super::writer::{Change, Tree};
use super::znode::split_path;
use crate::ids::{SessionId, Zxid};

impl Tree {
    /// Deletes what the record lists, and then whatever else the session owns.
    pub(super) fn close_session(
        &mut self,
        session: SessionId,
        listed: &[impl Deref<Target = str>],
        zxid: Zxid,
        changes: &mut Vec<Change>,
    ) {
        self.delete_all(listed, zxid, changes);
        let left = self.take_ephemerals(session);
        self.delete_all(&left, zxid, changes);
    }

    /// Deletes znodes in the given order and ignores missing ones.
    fn delete_all(&mut self, paths: &[impl Deref<Target = str>], zxid: Zxid, changes: &mut Vec<Change>) {
        changes.reserve(2 * paths.len());
        for together in paths.chunks(AHEAD_MAX) {
            // Prefetching does not pay off for a partial chunk.
            if let Some(together) = together.first_chunk() {
                self.look_ahead(together);
            }
            for path in together {
                let _ = self.delete(path, zxid, changes);
            }
        }
    }

    /// Prefetches for deleting these znodes. Assumes that most have the same parent as the first.
    fn look_ahead(&self, paths: &[impl Deref<Target = str>; AHEAD_MAX]) {
        self.head.look_ahead(&paths.each_ref().map(|path| path.as_bytes()));
        let parent = split_path(&paths[0]).and_then(|(parent, _)| self.head.znode(parent));
        if let Some(parent) = parent {
            let names = paths.each_ref().map(|path| split_path(path).map_or("", |(_, name)| name));
            parent.look_ahead(self.head.seed, &names);
        }
    }
}

/// Sorts paths. Most differ within eight bytes of their common prefix, so those bytes are stored inline and compared
/// first.
pub(super) fn sort(paths: Vec<SharedStr>) -> Vec<SharedStr> {
    let Some(first) = paths.first().cloned() else { return paths };
    let alike = |path: &SharedStr| path.bytes().zip(first.bytes()).take_while(|(one, other)| one == other).count();
    let shared = paths.iter().map(alike).min().unwrap_or_default();
    let key = |path: &SharedStr| {
        let rest = &path.as_bytes()[shared..];
        let mut key = [0; 8];
        key.iter_mut().zip(rest).for_each(|(place, byte)| *place = *byte);
        u64::from_be_bytes(key)
    };
    let mut keyed: Vec<(u64, SharedStr)> = paths.into_iter().map(|path| (key(&path), path)).collect();
    keyed.sort_unstable();
    keyed.into_iter().map(|(_, path)| path).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_sorted_as_texts_are() {
        let texts =
            ["/a", "/a/b", "/a/b/c", "/a/b-1", "/a/b0000000012", "/a/b0000000002", "/a/b00000000020", "/a/bé", "/"];
        for count in 0..=texts.len() {
            let mut expected = texts[..count].to_vec();
            let sorted = sort(expected.iter().map(|text| SharedStr::from(*text)).collect());
            expected.sort_unstable();
            assert_eq!(sorted.iter().map(|path| &**path).collect::<Vec<_>>(), expected);
        }
    }
}
