//! The state machines of the server: protocols, tree, sessions, storage, election and replication.
//!
//! Events and the time go in, and actions come out. Nothing here reads a clock, a socket or a file, so the simulator runs
//! the same code as the server.
//!
//! This crate is internal, and may change at any time. The supported API is the crate `zoo_server`.

pub mod count;
pub mod election;
pub mod ids;
pub mod latency;
pub mod lineage;
pub mod memory_plan;
pub mod metrics;
pub mod outlook;
pub mod pipeline;
pub mod quorum;
pub mod random;
pub mod replica;
pub mod session;
pub mod shard;
pub mod storage;
pub mod text;
pub mod time;
pub mod tree;
pub mod watch;
pub mod wire;
pub mod zab;

/// The `opt-level` of this crate, if it is lower than a release build should have. See `build.rs`.
pub const SLOW_BUILD_LEVEL: Option<&str> = option_env!("ZOO_SLOW_BUILD");
