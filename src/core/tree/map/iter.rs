//! Resumable iteration over a map.
//!
//! An iteration can pause and resume later. For example, a snapshot pauses to let log batches through. This works
//! because a position holds no pointer, only one index for each level of the trie. The order of iteration is arbitrary,
//! but it is always the same for a given map.

use std::marker::PhantomData;

use super::node::{Child, DEPTH_MAX, Slot};
use super::part::{Part, Passed};
use super::{Entry, Map};

/// The maximum stack depth: one frame for the root's slot, one per branch level, and one for a bucket.
const FRAMES_MAX: usize = 1 + DEPTH_MAX + 1;

/// A position between two entries of a map. A cursor is meaningful only for the map and version that it came from. With
/// any other map or version, iteration resumes at an arbitrary position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cursor {
    next: [u32; FRAMES_MAX],
    depth: usize,
}

/// The slots of one node, and the index of the next slot to visit.
#[derive(Clone, Copy)]
struct Frame<'a> {
    slots: &'a [Slot],
    next: usize,
}

/// The entries of a map, in no particular order.
pub(crate) struct Iter<'a, E> {
    frames: [Frame<'a>; FRAMES_MAX],
    /// The number of entries of `frames` that are in use.
    depth: usize,
    entries: PhantomData<&'a E>,
}

// SAFETY: an `Iter` is a shared borrow of a map, which is Sync.
unsafe impl<E: Entry> Send for Iter<'_, E> {}
// SAFETY: an `Iter` is a shared borrow of a map, which is Sync. A shared reference to an `Iter` only allows copying it.
unsafe impl<E: Entry> Sync for Iter<'_, E> {}

impl<'a, E: Entry> Iter<'a, E> {
    pub(super) fn new(map: &'a Map<E>) -> Self {
        Self::below(&map.root)
    }

    /// Iterates over the entries in the subtree at `slot`. The slot must belong to a map of `E` that is borrowed for
    /// `'a`.
    fn below(slot: &'a Slot) -> Self {
        let mut iter = Self { frames: [Frame { slots: &[], next: 0 }; FRAMES_MAX], depth: 0, entries: PhantomData };
        iter.push(std::slice::from_ref(slot));
        iter
    }

    pub(super) fn from(map: &'a Map<E>, cursor: &Cursor) -> Self {
        let mut iter = Self::new(map);
        if cursor.depth == 0 {
            // The cursor was saved after the iteration had finished.
            iter.depth = 0;
        }
        for depth in 0..cursor.depth {
            if depth > 0 {
                let above = iter.frames[depth - 1];
                // A frame's `next` points past the child that is being visited. So the child to enter is in the
                // parent's slot `next - 1`.
                let child = above.next.checked_sub(1).and_then(|index| above.slots.get(index));
                if !child.is_some_and(|&child| iter.enter(child)) {
                    break;
                }
            }
            let frame = &mut iter.frames[depth];
            frame.next = (cursor.next[depth] as usize).min(frame.slots.len());
        }
        iter
    }

    /// The current position, for [`Map::iter_from`].
    pub(crate) fn cursor(&self) -> Cursor {
        let mut next = [0; FRAMES_MAX];
        for (next, frame) in next.iter_mut().zip(&self.frames[..self.depth]) {
            *next = u32::try_from(frame.next).expect("a bucket counts its slots in 32 bits");
        }
        Cursor { next, depth: self.depth }
    }

    /// The portion of the map that this iterator has finished. The iterator will not read that portion again, even if
    /// it is resumed from its cursor.
    pub(crate) fn passed(&self) -> Passed {
        Passed(self.part())
    }

    /// The `Part` (subdivision of the map) that the iterator is currently in. The `part` module explains how a map is
    /// divided.
    fn part(&self) -> Part {
        let [root, first, second] = [0, 1, 2].map(|depth| self.frames[..self.depth].get(depth));
        // The index of the child that a frame is visiting. `None` unless that child is a branch.
        let branch = |frame: &Frame<'_>| {
            let at = frame.next.checked_sub(1)?;
            matches!(frame.slots[at].child(), Child::Branch(_)).then_some(at)
        };
        match (root, first, second) {
            (None, ..) => Part::LAST,
            (Some(root), Some(first), second) if branch(root).is_some() => {
                let Some(digit) = first.next.checked_sub(1) else { return Part::FIRST };
                let second = second.filter(|_| branch(first).is_some()).and_then(|second| second.next.checked_sub(1));
                Part::at(digit, second.unwrap_or(0))
            }
            _ => Part::FIRST,
        }
    }

    fn push(&mut self, slots: &'a [Slot]) {
        self.frames[self.depth] = Frame { slots, next: 0 };
        self.depth += 1;
    }

    /// Descends into a branch or a bucket. Returns false for any other kind of slot.
    fn enter(&mut self, slot: Slot) -> bool {
        match slot.child() {
            // SAFETY: the map is borrowed for `'a`, and this node is reachable from its root. So the node stays alive
            // and unchanged for `'a`.
            Child::Branch(branch) => self.push(unsafe { &branch.as_ref().slots }),
            // SAFETY: as above.
            Child::Bucket(bucket) => self.push(unsafe { bucket.slots() }),
            Child::Leaf(_) | Child::Empty => return false,
        }
        true
    }
}

impl<E: Entry> Map<E> {
    /// Compares two versions of a map, and skips the nodes that they share. Returns two lists: the entries that only
    /// `self` has, and the entries that only `other` has. The result is not exact. An unchanged entry may appear in
    /// both lists if the trie stores it near a changed entry.
    pub(crate) fn differences<'a>(&'a self, other: &'a Self) -> (Vec<&'a E>, Vec<&'a E>) {
        let (mut own, mut others) = (Vec::new(), Vec::new());
        let mut open = vec![(&self.root, &other.root)];
        while let Some((one, two)) = open.pop() {
            match (one.child(), two.child()) {
                _ if one == two => {}
                (Child::Branch(one), Child::Branch(two)) => {
                    // SAFETY: both branches are reachable from the roots of maps borrowed for 'a, so they are alive and
                    // immutable for 'a.
                    let (one, two) = unsafe { (one.as_ref(), two.as_ref()) };
                    open.extend(one.slots.iter().zip(&two.slots));
                }
                _ => {
                    own.extend(Iter::<E>::below(one));
                    others.extend(Iter::<E>::below(two));
                }
            }
        }
        (own, others)
    }
}

impl<'a, E: Entry> Iterator for Iter<'a, E> {
    type Item = &'a E;

    fn next(&mut self) -> Option<&'a E> {
        while self.depth > 0 {
            let frame = &mut self.frames[self.depth - 1];
            let Some(&slot) = frame.slots.get(frame.next) else {
                self.depth -= 1;
                continue;
            };
            frame.next += 1;
            if let Child::Leaf(_) = slot.child() {
                // SAFETY: leaves of this map hold an `E`. The leaf is reachable from the root of a map borrowed for 'a,
                // so it is alive and immutable for 'a.
                return Some(unsafe { &(*slot.as_leaf::<E>().as_ptr()).entry });
            }
            self.enter(slot);
        }
        None
    }
}
