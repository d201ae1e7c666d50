//! The transaction log: a CRC chain of records in segment files. Each group commit is one aligned write that is never
//! modified.
//!
//! [`mod@format`] defines the layout, [`batch`] fills buffers, [`scan`] validates bytes without I/O, and [`read`] reads
//! a directory. Only [`super::core`] writes.

pub mod batch;
pub mod format;
pub mod marker;
pub mod read;
pub mod scan;

pub use batch::{Batch, BatchBuilder};
pub use format::{Position, segment_name, segment_sequence};
pub use marker::Marker;
pub use read::{LogIndex, LogTail, Replay, ReplaySegment, SegmentInfo, read_between};
