//! A small blocking ZooKeeper client, for the shell and for tools.
//!
//! A background thread manages the connection. It tries the hosts in turn, opens or resumes the session, reads
//! responses and events, and sends pings. Callers encode and write their own requests, then wait for the response:
//!
//! ```text
//!   caller ── frame ──▶ socket ──▶ server          Link: the socket's writing half, one writer at a time
//!   caller ◀─ answer ── thread ◀── server          State: what waits for an answer, watches, the session
//! ```
//!
//! Guarantees:
//! - Requests are sent in xid order, and responses arrive in that order. Any other order closes the connection.
//! - The listener receives an event before any later response reaches its caller.
//! - Requests fail with [`Error::Unreachable`] if no host can be reached.
//! - When a connection ends, all requests in flight fail with `ConnectionLoss`. They may or may not have been applied.
//!   Requests submitted while disconnected wait for the current pass over the host list.
//! - An expired session stays expired. The caller must create a new client.
//! - After a reconnect, identities and watches are resent before anything else.
//!
//! [`pipeline`] is a lower-level alternative for load generators: raw pipelined frames, without a thread.

mod connection;
mod error;
mod frames;
mod hosts;
mod ops;
mod path;
pub mod pipeline;
mod reply;
mod stream;
mod watches;

#[cfg(test)]
mod tests;

pub use connection::{Client, ConnectionState, Event, Listener, Options, Ticket};
pub use error::Error;
pub use frames::{FRAME_LEN_MAX, FrameReader};
pub use hosts::{ConnectString, HostPort};
pub use ops::{AddWatchMode, CreateMode, TTL_MS_MAX, WatcherType};
pub use path::validate as validate_path;
pub use reply::MultiOutcome;
pub use stream::Stream;
