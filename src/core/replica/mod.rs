//! The whole server as one state machine. It takes events and the time, and returns actions. It uses no clock, socket,
//! disk or thread. The `server` module runs it on one executor, and the simulator runs the same code from a seed.
//!
//! ```text
//!  shards ──ShardBatch──▶ ┌─────────── Replica ───────────┐ ──Command──▶ log core
//!                         │ pipeline: tree, sessions      │
//!  log core ───Report───▶ │ open batch ▶ in flight ▶ out  │ ──ToShard──▶ shards
//!  peers ──votes, bytes─▶ │ election, leader or learner   │ ──votes, bytes──▶ peers
//!                         └───────────────────────────────┘
//! ```
//!
//! **Persist before responding.** Clients see neither a write's changes nor its response until the write is durable.
//! Until then, both wait in the [`batch`] that holds the write's log record. A standalone server releases them when the
//! batch is on its own disk. An ensemble member releases them when the leader commits the batch, which by then is
//! durable on a quorum.
//!
//! **Group commit.** A standalone server has one batch in flight, and collects new writes in the next batch. It hands
//! the next batch to the log when the first is durable. It waits slightly longer if the clients that it just answered
//! are likely to write again (`standalone/commit_delay.rs`). A leader has several batches in flight, because reaching a
//! quorum takes longer than a local disk sync.
//!
//! # Structure
//!
//! | Module | Responsibility |
//! |---|---|
//! | `intake` | [`Intake`]: passes a long line of requests to the replica in portions. |
//! | `start` | [`Setup`]: builds a replica from recovered data. |
//! | `node` | [`Replica`]: passes each event to a standalone server or a member. |
//! | `standalone` | A server without an ensemble. It commits what its own log has synced. |
//! | `member` | An ensemble member and its roles: looking, leading and following. |
//! | `primary` | Turns requests into transactions. A standalone server and a leader share this code. |
//! | `common` | What every server has: pipeline, open batch, commit queue, log space and snapshots. |
//!
//! Each module uses only those listed below it, except that `standalone` and `member` are independent of each other.
//!
//! A struct that owns state keeps it in private fields, which only the defining file accesses. Only messages, options,
//! plain records and `Context` (a bundle of borrows) have visible fields. `tests/structure.rs` checks that `Context` is
//! the only internal struct with such fields.

pub mod batch;
mod close_reason;
mod common;
mod connection_id;
pub mod event;
mod intake;
mod member;
mod memory;
pub mod message;
mod node;
mod primary;
mod queries;
mod session_end;
mod standalone;
mod start;
mod ticks;
mod transfer;

pub use self::common::{LOG_SPACE_EXTRA_BYTES, USUAL_RECORD_LEN, estimated_snapshot_len};
pub use crate::storage::epochs::Epochs;
pub use event::{Action, Event, LearnerRank, Now, Options};
pub use intake::{Intake, PORTION_MIN};
pub use member::EnsembleOptions;
pub use memory::{MemoryReport, ceiling, could_hold, quota};
pub use node::Replica;
pub use session_end::{NotEnded, SessionEnd};
pub use start::Setup;
pub use transfer::{Transfer, TransferRefused};
