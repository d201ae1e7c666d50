//! Leader election: ZooKeeper's FastLeaderElection as a state machine without I/O.
//!
//! A looking server sends its candidate to all voters, and switches when it learns of a better one. It finishes when a
//! quorum agrees. The candidate with the newer history is better, so the winner has every write that a quorum
//! acknowledged. The result is provisional: two servers may briefly both believe that they lead, and `zab` ensures that
//! at most one gets a quorum.
//!
//! - `vote`: votes, their order and their equality.
//! - `machine`: [`Election`], which runs the rounds.
//!
//! `server::peers` decides which connection between two servers is kept, and queues the messages for it.

mod machine;
mod vote;

pub use machine::{Election, ElectionAction, LOST, Options, Outcome};
pub use vote::Vote;
