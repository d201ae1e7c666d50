//! Tracks how many descendants each znode has and how much data they hold, so that no request has to count a large
//! subtree.
//!
//! Creating a quota needs the descendant count and the data size immediately, on every member and also during log
//! replay. `getAllChildrenNumber` needs only the count.
//!
//! A znode's *total* is a pair: the number of its descendants, and the size of their data. The totals are not stored in
//! the znodes, because each change would then have to copy all ancestors for the next version. Instead, the writer
//! keeps the totals in one array, where each total links to the total of the parent znode. The writer follows these
//! links to update the ancestors of a changed znode, which costs a few instructions per ancestor. Readers cannot access
//! the array. So each version stores a copy of the descendant counts for its readers, but only for [`LARGE`] subtrees.
//!
//! A znode has a total only while it has children. The root has none, because the view already knows the znode count
//! and the data size of the whole tree.

use super::map::{Heap, Map};
use super::view::View;
use super::znode::{Descendants, SubtreeId, Znode, split_path};

/// A subtree is *large* if the [`weight`] values of its descendants add up to at least this number. Each version stores
/// the descendant count of every large subtree. Readers count smaller subtrees by visiting them, which takes up to 2
/// ms.
pub(crate) const LARGE: u32 = 4096;

/// The relative cost of visiting a znode. A visit hashes the path, so a long path counts like several znodes.
pub(super) const fn weight(path: &str) -> u64 {
    1 + path.len() as u64 / 256
}

/// A number of znodes, the total size of their data in bytes, and their total [`weight`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Usage {
    pub(super) znodes: u32,
    pub(super) bytes: u64,
    pub(super) weight: u64,
}

impl Usage {
    /// The usage of one znode with `bytes` of data.
    pub(super) const fn of_znode(path: &str, bytes: usize) -> Self {
        Self { znodes: 1, bytes: bytes as u64, weight: weight(path) }
    }

    /// Adds two usages. The addition wraps around, because a total can be negative for a moment while changes are being
    /// undone.
    pub(super) const fn plus(self, other: Self) -> Self {
        Self {
            znodes: self.znodes.wrapping_add(other.znodes),
            bytes: self.bytes.wrapping_add(other.bytes),
            weight: self.weight.wrapping_add(other.weight),
        }
    }

    const fn negated(self) -> Self {
        Self {
            znodes: self.znodes.wrapping_neg(),
            bytes: self.bytes.wrapping_neg(),
            weight: self.weight.wrapping_neg(),
        }
    }

    const fn is_large(self) -> bool {
        self.weight >= LARGE as u64
    }
}

/// The number and data size of one znode's descendants. A `Total` with no descendants is a free element of the array,
/// and can be assigned to another znode.
#[derive(Clone, Copy, Default)]
struct Total {
    /// Identifies the `Total` that belongs to the znode's parent.
    above: SubtreeId,
    usage: Usage,
}

/// The totals of the writer's newest state, indexed by [`SubtreeId`].
#[derive(Default)]
pub(super) struct Subtrees {
    totals: Vec<Total>,
    unused: Vec<SubtreeId>,
    /// The subtrees whose descendant counts have changed but are not yet copied to the `View` that readers use. If a
    /// subtree is in this list, the counts of its ancestors may have to be copied too. The list is empty between
    /// transactions.
    outdated: Vec<SubtreeId>,
}

impl Subtrees {
    /// Allocates a total for the znode at `path`. Call it when the znode gets its first child, and then call
    /// [`Self::link`] to connect the new total to that of the znode's parent.
    pub(super) fn open(&mut self, path: &str) -> SubtreeId {
        if path == "/" {
            return SubtreeId::NONE;
        }
        self.unused.pop().unwrap_or_else(|| {
            self.totals.push(Total::default());
            SubtreeId::at(self.totals.len() - 1)
        })
    }

    /// Links the total of the znode at `path` to the total of its parent. `subtree` is the id of the znode's own total.
    /// Later changes follow this link to update the ancestors' totals.
    pub(super) fn link(&mut self, view: &View, subtree: SubtreeId, path: &str) {
        if let Some(total) = self.totals.get_mut(subtree.index()) {
            total.above = subtree_around(view, path);
        }
    }

    /// Adds the `usage` of newly created znodes to the totals of all their ancestors. `parent` is the subtree of their
    /// common parent.
    pub(super) fn add(&mut self, parent: SubtreeId, usage: Usage) {
        let mut lowest_large = None;
        self.update(parent, |subtree, total| {
            total.usage = total.usage.plus(usage);
            lowest_large = lowest_large.or_else(|| total.usage.is_large().then_some(subtree));
        });
        self.mark(lowest_large);
    }

    /// Subtracts the usage of a removed znode, which had no children, from the totals of all its ancestors. `parent`
    /// identifies the entry that holds the parent's total. That entry is freed if the parent has no children left.
    pub(super) fn remove(&mut self, parent: SubtreeId, znode: Usage) {
        let mut lowest_large = None;
        self.update(parent, |subtree, total| {
            lowest_large = lowest_large.or_else(|| total.usage.is_large().then_some(subtree));
            total.usage = total.usage.plus(znode.negated());
        });
        self.mark(lowest_large);
        if self.totals.get(parent.index()).is_some_and(|total| total.usage.znodes == 0) {
            self.unused.push(parent);
        }
    }

    fn mark(&mut self, outdated: Option<SubtreeId>) {
        self.outdated.extend(outdated.filter(|subtree| self.outdated.last() != Some(subtree)));
    }

    /// Updates `large`, the view's copy of the descendant counts of large subtrees, after calls to [`Self::add`] and
    /// [`Self::remove`]. Call this function once per transaction, not once per znode. A transaction can change many
    /// znodes, and each znode may have thousands of ancestors with large subtrees.
    #[inline]
    pub(super) fn publish(&mut self, large: &mut Map<Descendants>, heap: &mut Heap) {
        while let Some(outdated) = self.outdated.pop() {
            self.publish_from(outdated, large, heap);
        }
    }

    #[inline(never)]
    fn publish_from(&self, mut subtree: SubtreeId, large: &mut Map<Descendants>, heap: &mut Heap) {
        while let Some(&Total { above, usage }) = self.totals.get(subtree.index()) {
            let count = usage.znodes;
            match large.get_mut(heap, &subtree) {
                _ if !usage.is_large() => _ = large.remove(heap, &subtree),
                // This count is already correct, so the ancestors need no update for it. Either an earlier call has
                // updated them, or the changes in this subtree cancel out.
                Some(known) if known.count == count => return,
                Some(known) => known.count = count,
                None => _ = large.insert(heap, Descendants { subtree, count }),
            }
            subtree = above;
        }
    }

    /// Updates the totals after the data of the znode at `path` has changed size. `before` and `after` are the old and
    /// the new size in bytes.
    #[inline]
    pub(super) fn resize(&mut self, view: &View, path: &str, before: usize, after: usize) {
        if before != after {
            let bytes = (after as u64).wrapping_sub(before as u64);
            self.shift(view, path, Usage { bytes, ..Usage::default() });
        }
    }

    /// The combined usage of the znode at `path` and its descendants. `path` must not be the root.
    pub(super) fn usage(&self, view: &View, path: &str) -> Usage {
        let Some(znode) = view.znode(path) else { return Usage::default() };
        let below = self.totals.get(znode.children.subtree().index()).copied().unwrap_or_default();
        below.usage.plus(Usage::of_znode(path, znode.data_len()))
    }

    /// Rolls the totals back from the state `head` to the older state `was`. It visits only the znodes that differ
    /// between the two states, and a few that are stored near them in the map.
    pub(super) fn rewind(&mut self, head: &View, was: &View) {
        let (gone, back) = head.nodes.differences(&was.nodes);
        let usage = |znode: &Znode| Usage::of_znode(znode.path(), znode.data_len());
        for znode in gone {
            self.shift(head, znode.path(), usage(znode).negated());
        }
        // Restore the parent links before adding the usage back. A slot in `totals` may have been reused, between `was`
        // and `head`, for a znode with a different parent.
        for znode in &back {
            self.link(was, znode.children.subtree(), znode.path());
        }
        for znode in back {
            self.shift(was, znode.path(), usage(znode));
        }
        let unused = self.totals.iter().enumerate().filter(|(_, total)| total.usage.znodes == 0);
        self.unused = unused.map(|(index, _)| SubtreeId::at(index)).collect();
    }

    /// Adds `change` to the totals of all ancestors of `path`. Does not update the descendant counts that the view
    /// stores for large subtrees.
    fn shift(&mut self, view: &View, path: &str, change: Usage) {
        self.update(subtree_around(view, path), |_, total| total.usage = total.usage.plus(change));
    }

    /// Calls `change` on the total of `subtree`, and then on the total of each enclosing subtree.
    fn update(&mut self, mut subtree: SubtreeId, mut change: impl FnMut(SubtreeId, &mut Total)) {
        while let Some(total) = self.totals.get_mut(subtree.index()) {
            change(subtree, total);
            subtree = total.above;
        }
    }
}

/// Returns the id of the subtree total that belongs to the parent of `path`, or `SubtreeId::NONE` if the parent has no
/// total.
fn subtree_around(view: &View, path: &str) -> SubtreeId {
    let parent = split_path(path).map(|(parent, _)| parent).filter(|parent| *parent != "/");
    parent.and_then(|parent| view.znode(parent)).map_or(SubtreeId::NONE, |parent| parent.children.subtree())
}

#[cfg(test)]
impl Subtrees {
    /// The number of subtrees whose totals are currently stored.
    pub(super) fn len(&self) -> usize {
        self.totals.len() - self.unused.len()
    }
}
