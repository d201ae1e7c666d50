//! Runs the state machines of [`zoo_core`] on threads, sockets and the disk. Also contains the client.
//!
//! This crate is internal, and may change at any time. The supported API is the crate `zoo_server`.

pub mod admin;
pub mod client;
pub mod current;
pub mod datadir;
pub mod monitor;
pub mod os;
pub mod server;
#[cfg(test)]
#[path = "../../tests/common/skip.rs"]
mod skip;
pub mod tls;

// The examples and links in the API documentation use the same paths as in `zoo_server`.
pub use client::Client;
pub use server::embedded::{Builder, Ensemble, Error, ErrorKind, StartError, Storage, ZookeeperServer};
