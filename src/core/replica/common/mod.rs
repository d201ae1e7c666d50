//! The part of the replica that every server has, whatever its role.
//!
//! A write takes three steps here. First, the pipeline adds the write's record and response to the open batch
//! (`open_batch`). Then [`Common::submit_batch`] hands the batch to the log and moves it to the commit queue
//! (`commit_queue`). Finally, [`Common::publish_ready`] releases the committed batch to the shards.
//!
//! The server's role decides when each step happens.

pub(super) mod clients;
mod commit_queue;
mod cut_off;
mod log_space;
mod meter;
mod open_batch;
mod request;
mod schedule;
mod snapshot_trigger;
mod snapshots;
mod state;
mod timestamps;

pub use log_space::{LOG_SPACE_EXTRA_BYTES, USUAL_RECORD_LEN};
pub(super) use meter::SyncKind;
#[cfg(test)]
pub(super) use open_batch::BATCH_COST_MAX;
pub(super) use request::{ClientRequest, SavedWrite, request_of};
pub use snapshot_trigger::estimated_len as estimated_snapshot_len;
pub(super) use state::{Common, SubmitOptions};
pub(super) use timestamps::Timestamps;
