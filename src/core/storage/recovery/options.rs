//! Options and progress updates of recovery.

use crate::ids::Zxid;
use crate::tree;

/// Recovery options.
#[derive(Clone, Debug)]
pub struct Options {
    /// Options of the recovered tree.
    pub tree: tree::Options,
    /// Number of extra decoding threads. With 0, or if none can start, the calling thread does all the work.
    pub threads: usize,
    /// Whether the server is an ensemble member. Only then are the epoch files read.
    pub is_member: bool,
    /// Maximum number of recent records to return as history.
    pub history_records_max: usize,
    /// Maximum total payload of the records returned as history, in bytes.
    pub history_bytes_max: usize,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            tree: tree::Options::default(),
            threads: 1,
            is_member: false,
            history_records_max: 0,
            history_bytes_max: 0,
        }
    }
}

/// A progress update from recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// Recovery is reading the snapshot with this zxid.
    Snapshot {
        /// The snapshot's zxid.
        zxid: Zxid,
        /// Bytes read.
        read: u64,
        /// The size of the snapshot in bytes.
        len: u64,
    },
    /// Recovery is replaying the log.
    Log {
        /// The last transaction applied.
        zxid: Zxid,
        /// The number of transactions applied so far.
        transactions: u64,
        /// The number of log segments that have not been read completely.
        segments_left: usize,
    },
}
