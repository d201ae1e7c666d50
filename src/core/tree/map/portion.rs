//! Divides a map into portions, and tells whether a portion has changed between two versions.
//!
//! A portion is a subtree of the trie. An edit copies the nodes above its entry, so the portion's top node changes
//! exactly if one of its entries does.

use super::fanout::FANOUT;
use super::node::{Child, Slot};
use super::{Entry, Map};

/// The average portion has at most this many entries, and at least a sixteenth of that.
const ENTRIES_MAX: usize = 128;

/// Identifies a node among all nodes of one heap's frozen versions: its address, and the version that created it.
///
/// An address is reused, but not within the pair. A node that a frozen version can reach was alive when its own version
/// was frozen. So two such nodes of one version were alive at the same time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct NodeId(usize, u64);

impl<E: Entry> Map<E> {
    /// The number of portions. It depends only on the number of entries.
    pub(crate) fn portions(&self) -> usize {
        let mut portions = 1;
        while portions * ENTRIES_MAX < self.len {
            portions *= FANOUT;
        }
        portions
    }

    /// The identity of a portion's top node, or `None` if the portion is empty.
    pub(crate) fn portion_id(&self, index: usize) -> Option<NodeId> {
        let node = match self.portion(index).child() {
            Child::Empty => return None,
            Child::Leaf(leaf) => leaf,
            Child::Bucket(bucket) => bucket.node(),
            Child::Branch(branch) => branch.cast(),
        };
        // SAFETY: the node is reachable from this map's root, so it is alive and constant while the map is borrowed.
        // Every node begins with its version.
        Some(NodeId(node.addr().get(), unsafe { node.cast::<u64>().read() }))
    }

    /// Passes the entries of a portion to `visit`, and prefetches them. All portions together have the order of
    /// [`Map::iter`].
    pub(crate) fn visit_portion<'a>(&'a self, index: usize, mut visit: impl FnMut(&'a E)) {
        self.visit_slots(&[self.portion(index)], &mut visit);
    }

    /// `slots` must belong to this map.
    fn visit_slots<'a>(&'a self, slots: &[Slot], visit: &mut impl FnMut(&'a E)) {
        slots.iter().for_each(|slot| slot.prefetch::<E>());
        for slot in slots {
            // SAFETY: the node is reachable from this map's root, so it is alive and constant for `'a`. The leaves of
            // this map hold an `E`.
            unsafe {
                match slot.child() {
                    Child::Empty => {}
                    Child::Leaf(_) => visit(&(*slot.as_leaf::<E>().as_ptr()).entry),
                    Child::Bucket(bucket) => self.visit_slots(bucket.slots(), visit),
                    Child::Branch(branch) => self.visit_slots(&branch.as_ref().slots, visit),
                }
            }
        }
    }

    /// The digits of `index` are the way from the root. A leaf or a bucket on that way belongs to its first portion.
    fn portion(&self, index: usize) -> Slot {
        let (mut slot, mut portions) = (self.root, self.portions());
        while portions > 1 {
            let Child::Branch(branch) = slot.child() else {
                return if index.is_multiple_of(portions) { slot } else { Slot::EMPTY };
            };
            portions /= FANOUT;
            // SAFETY: the branch is reachable from this map's root, so it is alive and constant while the map is borrowed.
            slot = unsafe { branch.as_ref() }.slots[(index >> portions.trailing_zeros()) % FANOUT];
        }
        slot
    }
}
