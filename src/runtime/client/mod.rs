//! A blocking client for any ZooKeeper server. `zoo_server::client` documents and exports its API.
//!
//! Each calling thread encodes and sends its own request, then waits for the response (module `handle`). A background
//! thread reads the responses (module `connection`). The module `shared` holds the state that both sides use.

mod builder;
pub mod bulk;
mod connect_string;
mod connection;
mod error;
mod event;
mod four_letter;
pub mod frames;
mod handle;
pub mod handshake;
mod keeper;
mod lock;
mod multi;
mod ops;
mod recipes;
pub mod sasl;
mod shared;
mod stream;
mod unchanged;
pub mod walk;
mod watches;

pub use builder::Builder;
pub use connect_string::ConnectString;
pub use error::{Error, ErrorKind};
pub use event::{ConnectionState, Event, Watch, WatchEvent};
pub use four_letter::exchange;
pub use four_letter::four_letter_command;
pub use handle::Client;
pub use lock::{Lock, sequence_number};
pub use multi::{MultiOutcome, Op, PendingMulti, ReadOp};
pub use ops::Reconfig;
pub use watches::{AddWatchMode, WatcherType};

pub use zoo_core::quorum::HostPort;
pub use zoo_core::wire::acl::{Acl, AclList, Id, Perms};
pub use zoo_core::wire::create_mode::CreateMode;
pub use zoo_core::wire::error_code::ErrorCode;
pub use zoo_core::wire::stat::Stat;
pub use zoo_core::wire::watch_event::EventType;

#[cfg(test)]
mod tests;
