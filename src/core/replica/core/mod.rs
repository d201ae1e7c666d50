//! The part of the replica that every server has, whatever its role.
//!
//! A write takes three steps here. First, the pipeline adds the write's record and response to the open batch
//! (`open_batch`). Then [`Core::launch`] hands the batch to the log and moves it to the commit queue (`commit_queue`).
//! Finally, [`Core::publish_ready`] releases the committed batch to the shards.
//!
//! The server's role decides when each step happens.

pub(super) mod clients;
mod commit_queue;
mod log_room;
mod meter;
mod moments;
mod open_batch;
mod request;
mod schedule;
mod snapshot_trigger;
mod snapshots;
mod state;

pub use log_room::LOG_ROOM_BESIDES_BYTES;
pub(super) use log_room::SESSION_RESERVE_BYTES;
pub(super) use meter::SyncKind;
pub(super) use moments::Moments;
pub(super) use open_batch::BATCH_COST_MAX;
pub(super) use request::{ClientRequest, request_of};
pub(super) use state::{Core, Launch};
