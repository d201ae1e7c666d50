//! Identifies a watched path by its place in the table of paths.

/// The position of a path in `Paths::entries`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[repr(transparent)]
pub(super) struct PathSlot(pub(super) u32);
