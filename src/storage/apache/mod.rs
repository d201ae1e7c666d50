//! Apache's own formats: the snapshot that a leader sends to a learner, and the files of a data folder.
//!
//! After a SNAP packet the leader sends its whole state (`SerializeUtils.serializeSnapshot`) and a signature
//! (`LearnerHandler`). There is no header, checksum or digest, and the zxid is in the packet. In the layout below,
//! "list" means an ACL:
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
//! A snapshot that our leader sends holds the exact state at the zxid of the SNAP packet. Apache's snapshots are fuzzy:
//! they may also contain later changes. An Apache leader sends these changes again after the snapshot, as idempotent
//! transactions. In two cases, replaying those transactions is not enough. [`SnapReader`] describes and handles both.

mod bytes;
pub mod dump;
pub mod export;
pub mod folder;
pub mod import;
pub mod origin;
mod read;
pub mod restore;
mod snap_file;
mod txn_log;
mod write;

pub use read::{Limits, Pushed, SnapError, SnapReader};
pub use snap_file::{Snapshot, read_snapshot};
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
