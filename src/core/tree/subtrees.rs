//! Tracks how many descendants each znode has and how much data they hold, so that no request has to count a large
//! subtree.
//!
//! Two operations use these numbers. `getAllChildrenNumber` needs the descendant count, and the creation of a quota
//! needs both the count and the data size. A server cannot pause to count while it applies the transaction that creates
//! the quota. So every server keeps both numbers up to date at all times, even during log replay.
//!
//! A znode's *total* is a pair: the number of its descendants, and the size of their data. The writer keeps all totals
//! in one array, outside the znodes. Published znodes are immutable, so updating totals inside them would mean copying
//! every ancestor of a changed znode.
//!
//! In the array, a znode's total links to its parent's total. When a znode changes, the writer follows these links to
//! update the totals of all ancestors. This costs a few instructions per ancestor.
//!
//! Only the writer can access the array, but readers need the descendant counts too. Each version therefore stores the
//! count of every large subtree (see [`LARGE`]). Readers count a smaller subtree by visiting its znodes.
//!
//! A znode has a total only while it has children. The root never has a total, because the view already knows the znode
//! count and the data size of the whole tree.

use super::map::{Heap, Map};
use super::view::View;
use super::znode::{Descendants, SubtreeId, Znode, split_path};

/// A subtree is *large* if the `weight` values of its descendants add up to at least this number. For each large
/// subtree, a version stores the number of descendants. For a smaller subtree, a reader counts the descendants by
/// visiting them, which takes up to 2 ms.
pub const LARGE: u32 = 4096;

/// The relative cost of visiting a znode. A visit hashes the path, so a long path counts like several znodes.
pub(super) const fn weight(path_len: usize) -> u64 {
    1 + path_len as u64 / 256
}

/// The totals for a set of znodes: their count, the size of their data in bytes, and their [`weight`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Usage {
    pub(super) znodes: u32,
    pub(super) bytes: u64,
    pub(super) weight: u64,
}

impl Usage {
    /// The usage of one znode with `bytes` of data.
    pub(super) const fn of_znode(path: &str, bytes: usize) -> Self {
        Self::of_lens(path.len(), bytes)
    }

    pub(super) const fn of_lens(path_len: usize, bytes: usize) -> Self {
        Self { znodes: 1, bytes: bytes as u64, weight: weight(path_len) }
    }

    /// Adds two usages with wrapping arithmetic. While changes are being undone, a total can drop below zero for a
    /// moment. The fields are unsigned, so they must wrap around in that case.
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

/// How many descendants one znode has, and how much data they hold. A `Total` that counts zero descendants is unused,
/// so its place in the array can be given to another znode.
#[derive(Clone, Copy, Default)]
struct Total {
    /// Identifies the `Total` that belongs to the znode's parent.
    above: SubtreeId,
    usage: Usage,
}

/// The `Total` of each subtree, indexed by [`SubtreeId`]. The totals describe only the newest state of the tree, which
/// the writer edits.
#[derive(Default)]
pub(super) struct Subtrees {
    totals: Vec<Total>,
    unused: Vec<SubtreeId>,
    /// The subtrees whose new descendant counts must still be copied to the `View` that readers use. Each entry also
    /// stands for the subtree's ancestors, whose counts may need copying too. The list is empty between transactions.
    outdated: Vec<SubtreeId>,
}

impl Subtrees {
    /// Allocates the entry that holds the total (the number and size of the descendants) of the znode at `path`. Call
    /// it when the znode gets its first child. Then call [`Self::link`] to connect the new entry to the parent's entry.
    pub(super) fn open(&mut self, path: &str) -> SubtreeId {
        if path == "/" {
            return SubtreeId::NONE;
        }
        self.unused.pop().unwrap_or_else(|| {
            self.totals.push(Total::default());
            SubtreeId::at(self.totals.len() - 1)
        })
    }

    /// Links a znode's total (the count and data size of its descendants) to its parent's total. Later changes follow
    /// this link to update the ancestors. `path` is the znode's path, and `subtree` is the id of its total.
    pub(super) fn link(&mut self, view: &View, subtree: SubtreeId, path: &str) {
        if let Some(total) = self.totals.get_mut(subtree.index()) {
            total.above = subtree_around(view, path);
        }
    }

    /// Adds the `usage` of newly created sibling znodes to the totals of all their ancestors. `parent` is the id of
    /// their parent's total.
    pub(super) fn add(&mut self, parent: SubtreeId, usage: Usage) {
        let mut lowest_large = None;
        self.update(parent, |subtree, total| {
            total.usage = total.usage.plus(usage);
            lowest_large = lowest_large.or_else(|| total.usage.is_large().then_some(subtree));
        });
        self.mark(lowest_large);
    }

    /// Subtracts the usage of a removed leaf znode from the totals of all its ancestors. `parent` is the id of the
    /// parent's total. If the parent has no children left, this function frees that id for reuse.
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

    /// Copies the descendant counts of large subtrees into `large`, where readers of the view can see them. The counts
    /// change with each call to [`Self::add`] or [`Self::remove`].
    ///
    /// Call this function once per transaction, because calling it once per znode would be too slow. A transaction can
    /// change many znodes, and each may have thousands of ancestors whose counts must be copied.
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
                // `large` already has the correct count for this subtree, so skip its ancestors too. There are two
                // possible cases. In the first, an earlier call has updated both the subtree and its ancestors. In the
                // second, the changes within the subtree have canceled out, so they do not affect the ancestors.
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
        // The entry with a znode's totals links to the entry of its parent. A version newer than `was` may have reused
        // an entry for another znode, and changed that link. Restore the links first, because the next loop follows
        // them.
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
