//! The errors of a restore.

use std::io;

use thiserror::Error;
use zoo_core::storage::StorageError;
use zoo_core::storage::disk::DiskError;
use zoo_core::storage::timeline::Invalid;

use crate::rt::ring::OpenError;

/// Why a restore failed.
#[derive(Debug, Error)]
pub enum RestoreError {
    /// The upload failed, or a file in `dataDir` cannot be written or read.
    #[error("cannot transfer or save a file: {0}")]
    Io(#[from] io::Error),
    /// The tree does not fit into this many bytes of memory.
    #[error("the snapshot is too large for the server's memory limit of {0} bytes; raise that limit")]
    TooLarge(u64),
    /// The state would harm a server.
    #[error(transparent)]
    Invalid(#[from] Invalid),
    /// The disk is full. The old state is unchanged.
    #[error(transparent)]
    NoSpace(DiskError),
    /// The data folder cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The file is invalid, or the data folder is damaged.
    #[error(transparent)]
    Storage(#[from] StorageError),
}
