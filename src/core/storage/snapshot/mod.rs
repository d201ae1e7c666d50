//! Snapshots: the exact contents of one version of the tree, in one file.
//!
//! The module [`mod@format`] defines the file layout, and encodes and validates single frames. The module `image`
//! defines the records inside the frames. The module [`read`] reads a snapshot file. The log core ([`super::engine`])
//! writes the file, one slice at a time between log batches.

pub mod format;
pub mod read;

pub use format::{SnapshotInfo, snapshot_name, snapshot_zxid};
pub use read::{SnapshotFrame, SnapshotReader};

use crate::ids::Zxid;

/// The target size of the records in one snapshot frame, in bytes. A long record may exceed it.
///
/// A snapshot is written one frame (a *slice*) at a time, between appends to the log. An append waits for at most one
/// slice, which takes less than 100 µs to build.
///
/// The target is slightly below a multiple of the block size. This leaves space in the last block for the frame header
/// and for the last record, which usually ends beyond the target.
pub const SNAPSHOT_SLICE_LEN: usize = 30 << 10;

/// The slice length in bytes for a snapshot that hurries. It is still small enough for recovery to read each slice in
/// one piece.
pub(in crate::storage) const LONG_SLICE_LEN: usize = 240 << 10;

/// An amount by which the log grows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Growth {
    /// The number of records.
    pub records: u64,
    /// Their space in the log.
    pub bytes: u64,
}

impl Growth {
    /// What the log may gain during the snapshot of a small tree.
    pub const FREE: Self = Self { records: 500_000, bytes: 256 << 20 };
}

/// Supplies the snapshot records of one tree version. That version must not change while it is read.
pub trait SnapshotSource: Send {
    /// The version's zxid, the number of records of each kind, and the tree digest.
    fn info(&self) -> SnapshotInfo;
    /// Appends whole records to `out` until `out` holds `budget` bytes or no records are left. Returns the number of
    /// records added, which is 0 only at the end of the snapshot.
    fn fill(&mut self, out: &mut Vec<u8>, budget: usize) -> u32;
    /// Whether this snapshot comes from a leader whose history is unrelated to the local state.
    ///
    /// When a snapshot replaces the local state, the log core keeps the replaced files as a backup for the operator. It
    /// keeps only one backup, and normally does not overwrite an existing one. If this method returns `true`, the log
    /// core overwrites the existing backup.
    fn is_of_another_history(&self) -> bool {
        false
    }
    /// What the log may gain until this snapshot is complete. The log core slows writes that would exceed it.
    fn growth_max(&self) -> Growth {
        Growth::FREE
    }
}

/// The summary of a completed snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotDone {
    /// The zxid of the tree version that the snapshot contains.
    pub zxid: Zxid,
    /// Length of the file, bytes.
    pub len: u64,
    /// The number of records in the file.
    pub records: u64,
}
