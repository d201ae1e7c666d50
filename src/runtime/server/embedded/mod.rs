//! The embedding API: a server, an ensemble or a durable tree inside a program. The crate root exports these types.
//!
//! | file | purpose |
//! |---|---|
//! | `storage` | [`Storage`]: a durable tree without a network |
//! | `server` | [`ZookeeperServer`]: a handle to one server, and its operations on znodes |
//! | `ensemble` | [`Ensemble`]: a handle to several servers |
//! | `builder` | [`Builder`]: settings, data directories and ports |
//! | `group` | the servers that the handles share: starts, stops, sessions and elections |
//! | `error` | [`Error`], which all of them return |

mod builder;
mod ensemble;
mod error;
mod group;
mod server;
mod storage;

pub use builder::Builder;
pub use ensemble::Ensemble;
pub use error::{Error, ErrorKind, StartError};
pub use server::ZookeeperServer;
pub use storage::Storage;

/// The maximum length of a log record, in bytes. It is twice the maximum length of a request. The minimum length of a
/// log segment is derived from it.
const RECORD_LEN_MAX: usize = 2 << 20;

#[cfg(test)]
mod tests;
