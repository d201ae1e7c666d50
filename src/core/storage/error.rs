//! Storage errors. Each names the file, the offset and the problem, so that an operator can act on it.

use thiserror::Error;

use super::disk::DiskError;
use crate::ids::Zxid;

/// The reason why storage cannot recover its data or continue.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum StorageError {
    /// The device or the file system failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// Durable data is corrupted. No file was truncated or changed.
    #[error("{file} is damaged at offset {offset}: {what}")]
    Damaged {
        /// File name within the data directory.
        file: String,
        /// Byte offset of the first corruption.
        offset: u64,
        /// A description of the problem.
        what: String,
    },
    /// A required file is missing.
    #[error("{file} is missing (offset {offset}): {what}")]
    Missing {
        /// File name within the data directory.
        file: String,
        /// The byte offset in `file` at which the missing data begins or ends, or 0 if no such offset is known.
        offset: u64,
        /// The evidence that the file must have existed.
        what: String,
    },
    /// The files are valid individually, but inconsistent with each other.
    #[error("{file} does not belong here (offset {offset}): {what}")]
    Foreign {
        /// File name within the data directory.
        file: String,
        /// Byte offset of the conflicting field.
        offset: u64,
        /// What was found and what was expected.
        what: String,
    },
    /// The file is intact, but this release does not know its format. No file was changed.
    #[error("{file} has the format of a later release")]
    Later {
        /// File name within the data directory.
        file: String,
    },
    /// A transaction in the log cannot be applied to the state that the earlier transactions produced.
    #[error("{file}: transaction {zxid} at offset {offset} cannot be applied: {what}")]
    Unusable {
        /// File name within the data directory.
        file: String,
        /// Byte offset of the record.
        offset: u64,
        /// The transaction's zxid.
        zxid: Zxid,
        /// The cause.
        what: String,
    },
}

impl StorageError {
    /// Corruption in `file` at the byte `offset`.
    #[doc(hidden)]
    pub fn damaged(file: impl Into<String>, offset: u64, what: impl Into<String>) -> Self {
        Self::Damaged { file: file.into(), offset, what: what.into() }
    }

    /// The name of the affected file.
    pub fn file(&self) -> &str {
        match self {
            Self::Disk(DiskError::Full { file } | DiskError::NotFound { file } | DiskError::Failed { file, .. })
            | Self::Damaged { file, .. }
            | Self::Missing { file, .. }
            | Self::Foreign { file, .. }
            | Self::Later { file }
            | Self::Unusable { file, .. } => file,
        }
    }
}
