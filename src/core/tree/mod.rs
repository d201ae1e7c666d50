//! The in-memory tree of znodes.
//!
//! [`Tree`] is the single writer. [`Tree::apply`] corresponds to Apache's `DataTree.processTxn`, but reports
//! [`Change`]s instead of firing watches. [`Tree::create_version`] ends a batch and returns an immutable [`Version`].
//! Any thread can read that version for any length of time while the writer continues. A [`View`] gives read access to
//! the writer's tree or to a version.
//!
//! All znodes are in one persistent map from path to znode (`map`). A version holds only pointers to the roots of a
//! few data structures. It is therefore cheap to create, and shares all unchanged nodes with other versions.
//!
//! | module | purpose |
//! |---|---|
//! | [`writer`](self) | `Tree`: applies each kind of transaction |
//! | [`view`](self) | `View`, `Version`, and `Walk`, a resumable iteration over a version |
//! | [`succession`](self) | whether one state can be a successor of another |
//! | `listing` | `Listing`: the paths of a list in portions, and whether each has changed |
//! | [`load`](self) | `Loader`: builds a tree from a snapshot |
//! | `defragment` | moves the znodes that remain after a cleanup, so that the memory returns to the kernel |
//! | [`znode`](self) | `Znode`; its stored metadata is in the `stat` module |
//! | `recent` | the paths that have changed lately, for persistent watches that catch up |
//! | `subtrees` | the number and size of each znode's descendants, for quotas and `getAllChildrenNumber` |
//! | [`digest`] [`quota`] [`ephemeral_type`] `acl_table` `acl_index` `ip_range` | digests, quotas, znode types, ACLs |
//!
//! Invariants, which the tests recompute from scratch:
//! - Every znode except the root is listed by its parent, and every listed child exists.
//! - The digest is the sum of the znode digests.
//! - Ephemerals, containers and TTL znodes each have an index. It lists exactly the znodes whose `ephemeralOwner` marks
//!   them as that type.
//! - The stored znode count and data size of each subtree equal the sums over its znodes.
//! - Another index lists exactly the [nearly full](SEQUENCE_HIGH) znodes.
//! - Every ACL that a znode refers to is in the table.
//!
//! The compiler does not check the rules of the map, so no other module may reach it:
//!
//! ```compile_fail,E0603
//! use zoo_core::tree::map;
//! ```
//!
//! For the same reason, a znode cannot be cloned. The clone would outlive the version that keeps its children alive:
//!
//! ```compile_fail,E0277
//! let clone = <zoo_core::tree::Znode as Clone>::clone;
//! ```

mod acl_index;
mod acl_table;
mod defragment;
pub mod digest;
pub mod ephemeral_type;
mod ip_range;
mod listing;
mod load;
mod map;
mod prefetch;
pub mod quota;
mod recent;
mod session_close;
mod sort;
mod stat;
mod subtrees;
mod succession;
#[cfg(test)]
mod tests;
mod view;
mod writer;
mod znode;

pub use acl_table::{AclEntry, AclId, ReplacedAcl};
pub use defragment::Defragmentation;
pub use ip_range::IpRange;
pub use listing::{Listing, Portion, Stamp};
pub use load::{Crew, LoadError, Loader, Part};
pub use map::{AHEAD_MAX, Cursor, HeapStats, SharedBytes, SharedStr};
pub use prefetch::guess_path;
pub use recent::{RecentChange, RecentChanges};
pub use sort::sort_by_text;
pub use stat::StatPersisted;
pub use subtrees::LARGE;
pub use succession::Outline;
pub use view::{Descent, Version, View, Walk, ZNODE_BYTES};
pub use writer::{Applied, AppliedSub, Change, Options, Tables, Tree};
pub(crate) use znode::split_path;
pub use znode::{LIST_BYTES_HIGH, SEQUENCE_HIGH, Znode};
