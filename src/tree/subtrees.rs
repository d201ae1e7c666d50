//! Keeps the number and the data size of every znode's descendants, so that no request has to count a large subtree.
//!
//! A new quota needs both numbers at once, on every member and in replay. `getAllChildrenNumber` needs the first.
//!
//! The totals are not stored in the znodes, because each change would then have to copy all ancestors for the next
//! version. Instead, the writer keeps them in one array, where each total links to the total of the parent znode. A
//! change follows these links, which costs a few instructions per level of its path. Versions store the count only for
//! [`LARGE`] subtrees.
//!
//! A znode has a total while it has children. The root has none, because the view already has these numbers.

use super::map::{Heap, Map};
use super::view::View;
use super::znode::{Descendants, SubtreeId, Znode, split_path};

/// Versions know the count of each subtree with at least this many descendants. Readers count smaller subtrees
/// themselves, in up to 2 ms.
pub(super) const LARGE: u32 = 4096;

/// A number of znodes and the total size of their data in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Usage {
    pub(super) znodes: u32,
    pub(super) bytes: u64,
}

/// The descendants of one znode. Unused if there are none.
#[derive(Clone, Copy, Default)]
struct Total {
    /// The total of the znode's parent.
    above: SubtreeId,
    znodes: u32,
    bytes: u64,
}

/// The totals of the writer's newest state, indexed by [`SubtreeId`].
#[derive(Default)]
pub(super) struct Subtrees {
    totals: Vec<Total>,
    unused: Vec<SubtreeId>,
    /// Subtrees whose count in the view may be outdated, and with it the counts of their ancestors. Empty between
    /// transactions.
    outdated: Vec<SubtreeId>,
}

impl Subtrees {
    /// Allocates a total for the znode at `path`, which gets its first child. [`Self::link`] must follow.
    pub(super) fn open(&mut self, path: &str) -> SubtreeId {
        if path == "/" {
            return SubtreeId::NONE;
        }
        self.unused.pop().unwrap_or_else(|| {
            self.totals.push(Total::default());
            SubtreeId::at(self.totals.len() - 1)
        })
    }

    /// Places `subtree`, which belongs to the znode at `path`, below the total of that znode's parent.
    pub(super) fn link(&mut self, view: &View, subtree: SubtreeId, path: &str) {
        if let Some(total) = self.totals.get_mut(subtree.index()) {
            total.above = subtree_around(view, path);
        }
    }

    /// Counts new children of the znode that has the total `parent`.
    pub(super) fn add(&mut self, parent: SubtreeId, usage: Usage) {
        let mut lowest_large = None;
        self.update(parent, |subtree, total| {
            total.znodes += usage.znodes;
            total.bytes += usage.bytes;
            lowest_large = lowest_large.or_else(|| (total.znodes >= LARGE).then_some(subtree));
        });
        self.mark(lowest_large);
    }

    /// Subtracts a childless znode with `bytes` of data. Frees the total `parent` if it was the last child.
    pub(super) fn remove(&mut self, parent: SubtreeId, bytes: usize) {
        let mut lowest_large = None;
        self.update(parent, |subtree, total| {
            lowest_large = lowest_large.or_else(|| (total.znodes >= LARGE).then_some(subtree));
            total.znodes -= 1;
            total.bytes = total.bytes.wrapping_sub(bytes as u64);
        });
        self.mark(lowest_large);
        if self.totals.get(parent.index()).is_some_and(|total| total.znodes == 0) {
            self.unused.push(parent);
        }
    }

    fn mark(&mut self, outdated: Option<SubtreeId>) {
        self.outdated.extend(outdated.filter(|subtree| self.outdated.last() != Some(subtree)));
    }

    /// Updates the view's counts after [`Self::add`] and [`Self::remove`]. Call it once per transaction, not per znode:
    /// a transaction can change many znodes that each have thousands of large ancestors.
    #[inline]
    pub(super) fn publish(&mut self, large: &mut Map<Descendants>, heap: &mut Heap) {
        while let Some(outdated) = self.outdated.pop() {
            self.publish_from(outdated, large, heap);
        }
    }

    #[inline(never)]
    fn publish_from(&self, mut subtree: SubtreeId, large: &mut Map<Descendants>, heap: &mut Heap) {
        while let Some(&Total { above, znodes: count, .. }) = self.totals.get(subtree.index()) {
            match large.get_mut(heap, &subtree) {
                _ if count < LARGE => _ = large.remove(heap, &subtree),
                // The ancestors are up to date: an earlier call has updated them, or the changes cancel out.
                Some(known) if known.count == count => return,
                Some(known) => known.count = count,
                None => _ = large.insert(heap, Descendants { subtree, count }),
            }
            subtree = above;
        }
    }

    /// Records that the data of the znode at `path` changed from `before` to `after` bytes.
    #[inline]
    pub(super) fn resize(&mut self, view: &View, path: &str, before: usize, after: usize) {
        if before != after {
            self.shift(view, path, 0, after as i64 - before as i64);
        }
    }

    /// The usage of the znode at `path`, which is not the root, and of its descendants.
    pub(super) fn usage(&self, view: &View, path: &str) -> Usage {
        let Some(znode) = view.znode(path) else { return Usage::default() };
        let below = self.totals.get(znode.children.subtree().index()).copied().unwrap_or_default();
        Usage { znodes: 1 + below.znodes, bytes: below.bytes.wrapping_add(znode.data_len() as u64) }
    }

    /// Restores the totals of the older state `was`. Visits only the znodes near those that have changed since.
    pub(super) fn rewind(&mut self, head: &View, was: &View) {
        let (gone, back) = head.nodes.differences(&was.nodes);
        let bytes = |znode: &Znode| znode.data_len() as i64;
        for znode in gone {
            self.shift(head, znode.path(), -1, -bytes(znode));
        }
        // A total that was reused for another znode is empty now, but has that znode's link.
        for znode in &back {
            self.link(was, znode.children.subtree(), znode.path());
        }
        for znode in back {
            self.shift(was, znode.path(), 1, bytes(znode));
        }
        let unused = self.totals.iter().enumerate().filter(|(_, total)| total.znodes == 0);
        self.unused = unused.map(|(index, _)| SubtreeId::at(index)).collect();
    }

    /// Changes the totals of all ancestors of `path`, but not the copies in the view.
    fn shift(&mut self, view: &View, path: &str, znodes: i32, bytes: i64) {
        self.update(subtree_around(view, path), |_, total| {
            total.znodes = total.znodes.wrapping_add_signed(znodes);
            total.bytes = total.bytes.wrapping_add_signed(bytes);
        });
    }

    /// Passes the total of `subtree` and all totals above it to `change`.
    fn update(&mut self, mut subtree: SubtreeId, mut change: impl FnMut(SubtreeId, &mut Total)) {
        while let Some(total) = self.totals.get_mut(subtree.index()) {
            change(subtree, total);
            subtree = total.above;
        }
    }
}

/// The total of the parent of `path`.
fn subtree_around(view: &View, path: &str) -> SubtreeId {
    let parent = split_path(path).map(|(parent, _)| parent).filter(|parent| *parent != "/");
    parent.and_then(|parent| view.znode(parent)).map_or(SubtreeId::NONE, |parent| parent.children.subtree())
}

#[cfg(test)]
impl Subtrees {
    /// The number of totals in use.
    pub(super) fn len(&self) -> usize {
        self.totals.len() - self.unused.len()
    }
}
