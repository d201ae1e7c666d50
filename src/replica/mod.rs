//! The whole node as one state machine. It takes events and the time, and returns actions. It uses no clock, socket,
//! disk or thread. The server runs it on one executor, and the simulator runs the same code from a seed.
//!
//! ```text
//!  shards ──ShardBatch──▶ ┌─────────── Replica ───────────┐ ──Command──▶ log core
//!                         │ pipeline: tree, sessions      │
//!  log core ───Report───▶ │ open batch ▶ in flight ▶ out  │ ──ToShard──▶ shards
//!  peers ──votes, bytes─▶ │ election, leader or learner   │ ──votes, bytes──▶ peers
//!                         └───────────────────────────────┘
//! ```
//!
//! **Persist before responding.** A request's changes and its response wait in the batch that holds its log record
//! ([`batch`]). A standalone server releases them only when the batch is durable. An ensemble member releases them when
//! the leader commits, which requires the batch to be durable on a quorum.
//!
//! **Group commit.** A standalone server has one batch in flight, and collects new writes in the next. That batch
//! starts when the first is durable, or slightly later if the clients just answered are likely to write again
//! (`node/gather.rs`). A leader has several batches in flight, because reaching a quorum takes longer.

pub mod batch;
pub mod event;
pub mod message;
mod node;
mod snapshots;

pub use event::{Action, Event, LearnerRank, Now, Options};
pub use node::{EnsembleOptions, Epochs, LOG_ROOM_BESIDES_BYTES, Replica};
