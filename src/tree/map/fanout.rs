//! The width of a branch. The node layout, the pool and the numbering of parts all depend on it.

/// Children of a branch: four bits of the hash a level.
pub(super) const FANOUT: usize = 16;

/// Bytes of a branch: its version, and a slot for each child.
pub(super) const BRANCH_LEN: usize = 8 + 8 * FANOUT;
