//! Divides a map into parts, so that a reader that walks the map only once can release each part after reading it.
//!
//! Releasing parts early saves memory during a snapshot. Normally a version keeps all its nodes alive as long as it has
//! a reader. A snapshot reads its version for many seconds, while clients replace thousands of entries per second. All
//! the replaced entries would stay in memory until the snapshot ends.
//!
//! But the snapshot reads each entry only once, so it does not need the parts that it has already written. It releases
//! these parts ([`Pin::give_up`](super::Pin::give_up)), and [`Heap`](super::Heap) frees them early.
//!
//! The trie reads a key's hash as 4-bit digits, starting at the lowest bits. Each digit selects a child at one level.
//! The first two digits determine the part. Parts are numbered in the order in which a walk of the map visits them:
//!
//! ```text
//!   root                              the last part
//!    +- 0                             part 0x0f: the last one below it
//!    |   +- 0 ... all nodes below     part 0x00
//!    |   +- 1 ... all nodes below     part 0x01
//!    |   ...
//!    +- 1                             part 0x1f
//! ```
//!
//! A leaf's part is derived from its hash and not from its position, because leaves can move between nodes. Branches
//! and buckets never move, so their position determines their part.

use super::fanout::FANOUT;

pub(super) const PARTS: usize = FANOUT * FANOUT;

/// An index that identifies one part of the map. A walk visits the parts in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Part(pub(super) u8);

/// Records how far a walk over the map has come. The walk has finished all parts before the one that is stored here.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Passed(pub(super) Part);

const _: () = assert!(PARTS == u8::MAX as usize + 1);

impl Part {
    /// The first part. A walk that is still in this part has released nothing yet.
    pub(super) const FIRST: Self = Self(0);
    /// The last part. It is never released early, only when the whole version is released. A map that is not divided
    /// into parts keeps all its nodes in this part.
    pub(super) const LAST: Self = Self(u8::MAX);

    /// The part to which a leaf with this hash belongs.
    #[inline(always)]
    pub(super) fn of_hash(hash: u64) -> Self {
        // Parts must be numbered in the order in which a walk of the map visits them. The walk sorts by the first 4-bit
        // digit of the hash, and then by the second. Both digits are in the hash's lowest byte, but the first digit is
        // its low half. So swap the two halves of that byte.
        Self((hash as u8).rotate_left(4))
    }

    /// Returns the `Part` of the root's child at index `first`. A walk needs that child until it has visited all the
    /// child's descendants. The child therefore belongs to the last part below it, for example to part 0x1f if `first`
    /// is 1.
    #[inline(always)]
    pub(super) fn below(first: usize) -> Self {
        Self::at(first, FANOUT - 1)
    }

    /// Returns the `Part` to which a branch or bucket belongs, if that node is two or more levels below the root.
    /// `first` and `second` are the first two child indexes on the path from the root to that node.
    #[inline(always)]
    pub(super) fn at(first: usize, second: usize) -> Self {
        Self((first * FANOUT + second) as u8)
    }
}
