//! The width of a branch. The node layout, the pool and the numbering of parts all depend on it.

/// The number of children of a branch. Each level uses four bits of the hash.
pub(super) const FANOUT: usize = 16;

/// The size of a branch in bytes: its version, and a slot for each child.
pub(super) const BRANCH_LEN: usize = 8 + 8 * FANOUT;
