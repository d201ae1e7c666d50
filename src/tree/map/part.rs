//! Divides a map into parts that a single-pass reader can release one by one.
//!
//! A version retains all its nodes while it has a reader. A snapshot reads each entry once over many seconds, while
//! clients replace thousands of entries per second. Retaining the entries that the snapshot has already written would
//! waste memory. So the snapshot releases the parts it has passed ([`Pin::give_up`](super::Pin::give_up)), and
//! [`Heap`](super::Heap) frees them early.
//!
//! A part holds all nodes whose hashes start with the same two digits. A digit is the four bits that select a child in
//! one branch. Parts are numbered in walk order:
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

/// The progress of a walk over the map. It holds the first part of the map that the walk has not finished.
#[derive(Clone, Copy, Debug)]
pub struct Passed(pub(super) Part);

const _: () = assert!(PARTS == u8::MAX as usize + 1);

impl Part {
    /// The first part. A walk that is still in this part has released nothing.
    pub(super) const FIRST: Self = Self(0);
    /// The last part, which is released only with the whole version. If a map is not divided into parts, all its nodes
    /// belong to this one.
    pub(super) const LAST: Self = Self(u8::MAX);

    /// The part to which a leaf with this hash belongs.
    #[inline(always)]
    pub(super) fn of_hash(hash: u64) -> Self {
        // A part is identified by the hash's first two 4-bit digits. The first digit is in the lowest bits, so swap the
        // two digits to make parts sort in walk order.
        Self((hash as u8).rotate_left(4))
    }

    /// Returns the `Part` of the branch or bucket that is the root's child at index `first`. A walk needs this node
    /// until it has visited all of the node's descendants. The node therefore belongs to the last of the parts that
    /// start with the digit `first`.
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
