//! Apache's own formats: the snapshot that a leader sends to a learner, and the files of a data folder.
//!
//! After a SNAP packet, the leader sends its whole state (`SerializeUtils.serializeSnapshot`). It then sends the fixed
//! string "BenWasHere" as a signature (`LearnerHandler`). This data has no header, checksum or digest. Its zxid is in
//! the SNAP packet.
//!
//! The data has the following layout, in which "list" means an ACL:
//!
//! ```text
//! i32 sessions, each: i64 id, i32 timeout in ms
//! i32 lists, each:    i64 number, vector of entries (i32 permissions, ustring scheme, ustring id)
//! znodes, parents before their children, each:
//!     ustring path ("" is the root)
//!     buffer data (-1: null), i64 number of its list (-1: open to all)
//!     i64 czxid, mzxid, ctime, mtime, i32 version, cversion, aversion, i64 ephemeral owner, pzxid
//! ustring "/"
//! ustring "BenWasHere"
//! ```
//!
//! Apache's `snapshot.<zxid>` file holds the same data up to the "/", between a header and a checksum.
//!
//! A snapshot from our leader holds the exact state at the zxid of the SNAP packet. A snapshot from an Apache leader is
//! fuzzy: it may also contain later changes. The Apache leader then sends these changes again as idempotent
//! transactions, and the learner replays them.
//!
//! In two cases, the replay alone does not produce the correct state. [`SnapReader`] describes and handles both.

mod bytes;
pub mod dump;
pub mod export;
pub mod folder;
pub mod import;
pub mod import_record;
mod read;
mod snap_file;
mod txn_log;
mod write;

pub use bytes::with_file;
pub use read::{Limits, Pushed, SnapError, SnapReader, Summand, Totals};
pub use snap_file::{Snapshot, read_snapshot, skim_snapshot};
pub use txn_log::{LogRecord, Next, TxnLog};
pub use write::SnapWriter;

/// The path that marks the end of the znodes in a snapshot.
const END_OF_ZNODES: &str = "/";
/// The fixed string that the leader sends after the snapshot.
const SIGNATURE: &str = "BenWasHere";
/// The ACL number that stands for the open ACL (`world:anyone`). This ACL has no entry in the ACL table.
const OPEN_LIST: i64 = -1;
/// Bytes after a znode's data: the ACL number and the stat.
const ZNODE_TAIL_LEN: usize = 8 + 4 * 8 + 3 * 4 + 2 * 8;
const _: () = assert!(ZNODE_TAIL_LEN == 68);
