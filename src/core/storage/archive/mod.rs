//! The backup archive: snapshots and committed transactions in a [`Store`], from which the tree can be loaded as it was
//! at any zxid or time.
//!
//! An archive holds numbered *timelines*. Each is one history: a chain of log objects, and snapshots at some of its
//! zxids. Objects are written once and never changed. A log object is named after the zxid before its first record, and
//! the store refuses to overwrite it. So several members can write without any other coordination.
//!
//! | file | purpose |
//! |---|---|
//! | `store` | the I/O interface, and a store in memory |
//! | `format`, `compressor` | the names and bytes of the objects |
//! | `timeline`, `chain`, `snapshot` | reading a timeline, its log objects and its snapshots |
//! | `load`, `verify` | the tree at a target; the check of a whole archive |
//! | `follow` | keeping up with a timeline that is being written |
//! | `times` | the transaction that a time stands for, although clocks step |
//! | `source` | reading the server's own files |
//! | `attach` | the rule that says which timeline a server's history continues |
//! | `keep`, `dispute` | what the servers have recorded: retention periods, and writes that were not theirs |
//! | `archiver`, `upload`, `retention` | the state machine that writes and audits, and its two background jobs |

mod archiver;
mod attach;
mod chain;
mod compressor;
mod dispute;
mod error;
mod follow;
mod format;
mod keep;
mod load;
mod retention;
mod snapshot;
mod source;
mod store;
#[cfg(test)]
mod tests;
mod timeline;
mod times;
mod upload;
mod verify;

pub use archiver::{Archiver, Mode, Options, Status, spot_check};
pub use attach::{Mark, Memory, own_timelines};
pub use error::{ArchiveError, Dispute};
pub use follow::Replayed;
pub use format::Stamp;
pub use keep::Period;
pub use load::{Loaded, Target, load};
pub use retention::{Keep, Retention};
pub use source::{Committed, Source, check_log, end_of_files};
pub use store::{Cause, Created, Entry, MemoryStore, ObjectStart, Store, StoreError};
pub use timeline::{Span, Timeline, exists, timelines};
pub use times::CLOCK_SKEW_MAX;
pub use verify::{Verified, read_back, verify};
