//! The errors of the operations on a data directory.

use std::io;
use std::path::{Path, PathBuf};

use thiserror::Error;
use zoo_core::ids::Zxid;
use zoo_core::storage::StorageError;
use zoo_core::storage::apache::export::ExportError;
use zoo_core::storage::apache::folder::ReadError;
use zoo_core::storage::disk::DiskError;
use zoo_core::storage::startup::Refusal;
use zoo_core::storage::timeline::Invalid;

use crate::os::fs::disk::OpenError;

/// Why an operation failed.
#[derive(Debug, Error)]
pub enum Error {
    /// Only the operator can decide which data is right.
    #[error(transparent)]
    Refused(Refusal),
    /// The data folder cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// This server's files are damaged, or its disk has failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// A file or folder beside the data cannot be read or changed.
    #[error("{}: cannot be {action}: {source}", path.display())]
    File {
        /// The file or folder.
        path: PathBuf,
        /// A participle, such as "created".
        action: &'static str,
        /// The system's error.
        source: io::Error,
    },
    /// Neither this `version-2` nor the `zoo-1` beside it exists, as on a mount point without its volume.
    #[error("{}: is not a folder, and is not created because zookeeper.datadir.autocreate=false", .0.display())]
    NoFolder(PathBuf),
    /// The operator keeps this `version-2` on a volume, and would lose the `zoo-1` beside it.
    #[error("{}: is on a volume of its own, but this server would keep its data beside it, in zoo-1", .0.display())]
    BesideVolume(PathBuf),
    /// Apache's server takes no lock, and would go on writing into a file that has been moved aside.
    #[error("{}: another process is writing to this file", .0.display())]
    ApacheRuns(PathBuf),
    /// The thread that asks the store cannot be started.
    #[error("cannot ask zoo.backup.store whether it has an archive: {0}")]
    Inquiry(io::Error),
    /// The operation needs this server's data.
    #[error("zoo-1 has no data")]
    NoData,
    /// A restore needs this folder to be empty.
    #[error("{} is not empty", .0.display())]
    NotEmpty(PathBuf),
    /// An import needs Apache's data.
    #[error("no Apache ZooKeeper data found")]
    NoApacheData,
    /// Apache's log folder is missing.
    #[error("dataLogDir has no version-2, so the transactions after the last snapshot are missing")]
    NoApacheLog,
    /// Apache's files cannot be read, or do not yield a usable state.
    #[error(transparent)]
    Apache(#[from] ReadError),
    /// The operation would use this server's data, although Apache has continued up to this zxid.
    #[error("version-2 has transactions that zoo-1 lacks, up to {0}")]
    ApacheIsNewer(Zxid),
    /// The operator wants to cut data that is not imported.
    #[error("--cut-at only applies to version-2, but zoo-1 has the newest data")]
    NothingToCut,
    /// The export could not read this server's own folder or write the new files.
    #[error(transparent)]
    Export(#[from] ExportError),
    /// The upload failed, or its file cannot be written or read.
    #[error("cannot transfer or save a file: {0}")]
    Upload(io::Error),
    /// The tree does not fit into this many bytes of memory.
    #[error("the snapshot is too large for the server's memory limit of {0} bytes; raise that limit")]
    TooLarge(u64),
    /// The state would harm a server.
    #[error(transparent)]
    Invalid(#[from] Invalid),
    /// The disk is full. The old state is unchanged.
    #[error(transparent)]
    NoSpace(DiskError),
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        if let Refusal::Unreadable(error) = refusal { Self::Storage(error) } else { Self::Refused(refusal) }
    }
}

/// Makes an [`Error::File`] of a system's error.
pub(super) fn cannot_be(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
    move |source| Error::File { path: path.to_owned(), action, source }
}
