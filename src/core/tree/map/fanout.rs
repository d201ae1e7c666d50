//! The number of children per branch. The node layout and the division of a map into parts (see the `part`
//! module) depend on it.

/// The number of children of a branch. Each level uses four bits of the hash.
pub(super) const FANOUT: usize = 16;
