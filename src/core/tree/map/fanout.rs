//! The number of children per branch. The node layout, the pool and the division of a map into parts (see the `part`
//! module) all depend on it.

/// The number of children of a branch. Each level uses four bits of the hash.
pub(super) const FANOUT: usize = 16;

/// The size of a branch in bytes: 8 for its version number, and 8 for each child slot.
pub(super) const BRANCH_LEN: usize = 8 + 8 * FANOUT;
