//! Leader election: ZooKeeper's FastLeaderElection as a state machine without I/O.
//!
//! A server without a leader ("looking") sends its preferred candidate to all voters. It changes its vote when it
//! learns of a better candidate, and finishes when a quorum agrees. The candidate with the newer history is better, so
//! the winner has every write that a quorum acknowledged. The result is provisional: two servers may briefly both
//! believe that they lead. `zab` ensures that at most one of them gets a quorum.
//!
//! - `vote`: votes, their order and their equality.
//! - `machine`: [`Election`], which runs the rounds.
//!
//! The network connections are not handled here. `server::peers` keeps one connection between each pair of servers, and
//! queues the election messages to send on it.

mod machine;
mod vote;

pub use machine::{Avoidance, Election, ElectionAction, LOST, Options, Outcome};
pub use vote::Vote;
