//! Copies znodes into a running ensemble, for `backup extract`, `backup undo` and the shell's `loadtree`.
//!
//! Each command supplies only the znodes, and its rule for those that exist and differ. [`plan()`] compares them with the
//! live tree, and [`apply()`] writes the difference as an ordinary client. A [`Removal`] deletes znodes. An interrupted run
//! can be repeated.

pub(crate) mod acl;
mod apply;
mod counter;
mod live;
mod plan;
mod probe;
mod refusal;
mod removal;
mod wanted;

pub(crate) use apply::{Incomplete, apply, is_fatal};
pub(crate) use counter::{counter_of, needed_counter};
pub(crate) use live::is_same_znode;
pub(crate) use plan::{Conflict, Decision, Plan, Step, conflicts_json, plan};
pub(crate) use probe::check;
pub(crate) use refusal::{Refusal, listed};
pub(crate) use removal::{Removal, all_conflicts};
pub(crate) use wanted::{Wanted, is_within, parent};
