//! The transaction log: records in segment files, linked by chained CRCs. Each group commit is one aligned write, and
//! the written data is never modified.
//!
//! [`mod@format`] defines the layout, [`batch`] fills buffers, and [`scan`] validates bytes without I/O. Only
//! [`super::engine`] writes to the log files.
//!
//! A directory is read in three steps: [`index`] lists the segments, [`replay`] reads their records, and [`tail`]
//! checks the end of the log. Reading never modifies files. A tool can therefore inspect the directory of a running
//! server, and a failed start leaves the files intact for diagnosis.

pub mod batch;
pub mod format;
mod hot_copy;
pub mod index;
pub mod marker;
pub mod replay;
pub mod scan;
pub mod tail;
mod unsynced;
pub(super) mod verifier;

pub use batch::{Batch, BatchBuilder};
pub use format::{Position, segment_name, segment_sequence};
pub use index::{LogIndex, SegmentInfo};
pub use marker::Marker;
pub use replay::{Replay, ReplaySegment, read_between};
pub use tail::{LogRepairs, LogTail, TornWrite};
