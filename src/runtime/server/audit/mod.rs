//! The audit log: one line for each change that a client requests, in the format of Apache's `AuditEvent`.
//!
//! ```text
//!  replica's event loop                                      thread zoo-audit
//!  requests ▶ recorder ◀ published responses and changes
//!                └─ once per turn ▶ queue ─────────────────▶ writer ▶ file or standard output
//! ```
//!
//! The recorder runs in the replica's event loop, not on the shards. There it sees all writes in one order, including
//! those whose clients have disconnected. The recorder never waits for the output. If the output is too slow, the queue
//! drops records and counts them.
//!
//! | file | purpose |
//! |---|---|
//! | `record` | the contents of a line |
//! | `request` | decodes the audited parts of requests and responses |
//! | `clients` | the user names of a connection, with a bounded cost per line |
//! | `pending` | the requests that wait for their responses |
//! | `recorder` | turns the replica's input and output into records |
//! | `admin` | the records of `snapshot` and `restore` |
//! | `queue` | bounds the unwritten records, and shares that space among clients |
//! | `line` | formats a record as text or JSON |
//! | `writer` | the thread that writes the lines |

mod admin;
mod clients;
mod line;
mod pending;
mod queue;
mod recorder;
mod request;
mod schema;
#[cfg(test)]
mod tests;
mod writer;

pub use admin::AdminRecorder;
pub use line::Format;
pub use queue::Queue;
pub(super) use recorder::Recorder;
pub use writer::{AuditLog, Destination, Options};
