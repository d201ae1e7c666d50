//! The reasons to refuse Apache's data folder.

use thiserror::Error;

use crate::ids::Zxid;
use crate::storage::disk::DiskError;
use crate::storage::error::StorageError;
use crate::storage::validate::Invalid;

/// Why a folder cannot be imported.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum ReadError {
    /// A required file is unreadable, corrupted or missing.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The tree would harm a server, and no backup of it could be restored.
    #[error(transparent)]
    Invalid(#[from] Invalid),
    /// A log record is corrupted, and transactions would be lost because of it.
    #[error("{damage}")]
    DamagedLog {
        /// The error that names the file and the offset of the corruption.
        damage: StorageError,
        /// The last transaction before the damage.
        last: Zxid,
    },
    /// Transactions are missing in the middle of the log. Apache ZooKeeper 3.9.5 refuses that, too.
    #[error("the log has a gap: the transactions between {before} and {after} are missing")]
    Gap {
        /// The last transaction before the gap.
        before: Zxid,
        /// The first transaction after the gap.
        after: Zxid,
        /// The last transaction of the log.
        last: Zxid,
    },
    /// The caller asked to discard all transactions after a zxid, but every snapshot is newer than that zxid.
    #[error("cannot cut at {cut}: the oldest snapshot already has the transactions up to {oldest}")]
    CutTooEarly {
        /// The requested zxid.
        cut: Zxid,
        /// The zxid of the oldest snapshot.
        oldest: Zxid,
    },
    /// The data has TTL znodes, but extended types are disabled. These znodes would be mistaken for ephemerals whose
    /// sessions no longer exist.
    #[error("the data has {0} TTL znodes, which would be deleted because extendedTypesEnabled is not set")]
    TtlDisabled(usize),
    /// An ensemble member's tree failed every digest check while its log was replayed. The replay cannot fall back to
    /// an earlier state, because no state is known to be correct. Joining the ensemble would not repair the tree,
    /// because the leader sends only the transactions that the member lacks.
    #[error("the tree matches no digest in the log: this member may have diverged from its ensemble")]
    Diverged {
        /// The zxid of the last transaction.
        last: Zxid,
    },
}

impl From<DiskError> for ReadError {
    fn from(error: DiskError) -> Self {
        Self::Storage(error.into())
    }
}
