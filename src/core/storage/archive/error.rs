//! The errors of the archive, with their remedies.

use std::fmt;

use thiserror::Error;

use super::format::LATER;
use super::store::{Cause, StoreError};
use crate::ids::Zxid;
use crate::storage::error::StorageError;

/// A timeline that a server shares only in part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dispute {
    /// The number of the timeline.
    pub timeline: u32,
    /// The server's history is that of the timeline up to here.
    pub shared: Zxid,
}

impl fmt::Display for Dispute {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { timeline, shared } = *self;
        if shared == Zxid::ZERO {
            write!(f, "the server of an earlier timeline was still running when timeline {timeline} had begun")
        } else {
            write!(f, "one of them shares timeline {timeline} only up to {shared}")
        }
    }
}

/// Why an archive cannot be read or written.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum ArchiveError {
    /// The store has failed.
    #[error(transparent)]
    Store(StoreError),
    /// The server's own files cannot be read.
    #[error(transparent)]
    Source(#[from] StorageError),
    /// The place is empty, or holds other files.
    #[error("this is not an archive: {0}")]
    NoArchive(String),
    /// An object has the wrong content.
    #[error("{object} is damaged: {what}")]
    Damaged {
        /// Its name in the archive.
        object: String,
        /// A description of the problem.
        what: String,
    },
    /// An object is intact, but this release does not know its format. That is no damage, so nothing skips or replaces it.
    #[error("{0} has the format of a later release")]
    Later(String),
    /// Another object shows that this one must exist.
    #[error("{object} is missing")]
    Missing {
        /// Its name in the archive.
        object: String,
    },
    /// The store has moved this object to a tier from which it cannot be read.
    #[error("{0} is in an offline tier")]
    Offline(String),
    /// The archive could restore this zxid earlier.
    #[error("the archive no longer restores {0}, because it has lost objects or awaits a snapshot")]
    Lost(Zxid),
    /// The timeline with this number is gone, although the server was writing it.
    #[error("this server's archive is gone: timeline {0} has vanished from the store, and with it all earlier states")]
    Vanished(u32),
    /// The store is empty or has a new archive, although the server has written the timeline with this number there.
    #[error("this server's archive is gone: it has written timeline {0} to this store, which no longer has it")]
    Absent(u32),
    /// A running server has found writes in the archive that are not its own.
    #[error("two servers with different data have used this archive: {0}")]
    Disputed(Dispute),
    /// The objects are whole, but they do not cover the target. The text says what they cover.
    #[error("{0}")]
    OutOfReach(String),
    /// The times of the transactions around the target do not ascend. The text says where.
    #[error("the time does not select one state: {0}")]
    UnclearTime(String),
    /// Each of these timelines has a state at the target.
    #[error("the timelines {0} and {1} both cover the target")]
    Ambiguous(u32, u32),
    /// The server's transactions differ from the archive's.
    #[error("the archive belongs to another ensemble: its transactions are not this server's")]
    Foreign,
    /// The server and the archive have no transaction in common that they could compare.
    #[error(
        "cannot tell whether the archive belongs to another ensemble: it ends at {0}, which is not in this server's log"
    )]
    Unproven(Zxid),
    /// Like `Unproven`, but both end at this zxid, as in an idle ensemble that was imported. The next write will tell.
    #[error("the archive ends at {0} like this server's data, but only a later write can prove that they are the same")]
    AwaitsWrite(Zxid),
    /// The server has only an Apache leader's snapshot.
    #[error("this member has only an Apache leader's snapshot, which may have effects of later writes")]
    Fuzzy,
    /// Two members could overwrite each other's objects.
    #[error("the store ignores conditional writes, so two members could overwrite each other's objects")]
    Unconditional,
}

impl From<StoreError> for ArchiveError {
    fn from(error: StoreError) -> Self {
        match error.cause {
            Cause::Offline => Self::Offline(error.name),
            Cause::Other(_) => Self::Store(error),
        }
    }
}

impl ArchiveError {
    /// The error for an object that a decoder has rejected.
    pub(super) fn damaged(object: &str, what: impl ToString) -> Self {
        match what.to_string() {
            what if what == LATER => Self::Later(object.to_owned()),
            what => Self::Damaged { object: object.to_owned(), what },
        }
    }

    /// Whether an object is damaged, missing or offline, so that trying again does not help.
    pub const fn is_damage(&self) -> bool {
        matches!(self, Self::Damaged { .. } | Self::Missing { .. } | Self::Offline(_))
    }

    /// The kind of error as a clause. Unlike the full text, it has no address and no response of the store.
    pub const fn summary(&self) -> &'static str {
        match self {
            Self::Store(_) => "the backup store cannot be reached, or refuses requests",
            Self::Source(_) => "the server's own files cannot be read",
            Self::NoArchive(_) => "the store holds files that are not an archive",
            Self::Damaged { .. } | Self::Missing { .. } => "the archive is damaged",
            Self::Offline(_) => "objects of the archive are in an offline tier",
            Self::Later(_) => "a later release has written the archive",
            Self::Vanished(_) => "the earlier archive is gone",
            Self::Absent(_) => "the archive is gone; the store may not be mounted",
            Self::Disputed(_) => "the archive has writes that this server has not made; a copy may use the same store",
            Self::Lost(_) => "the archive no longer restores the newest state",
            Self::OutOfReach(_) | Self::UnclearTime(_) | Self::Ambiguous(..) => "the archive does not cover the target",
            Self::Foreign => "the archive belongs to another ensemble",
            Self::Unproven(_) => "the archive may belong to another ensemble",
            Self::AwaitsWrite(_) => "the archive cannot be checked before the next write",
            Self::Fuzzy => "the server has no exact snapshot yet",
            Self::Unconditional => "the store ignores conditional writes",
        }
    }

    /// What the operator can do.
    pub const fn advice(&self) -> &'static str {
        match self {
            Self::Store(_) => {
                "check the address, that the store can be reached, and that this user may use it; if it is full, \
                 `zoo-server backup prune` deletes old backups"
            }
            Self::Source(_) => "check the data folder with `zoo-server log verify` and `zoo-server snapshot verify`",
            Self::NoArchive(_) => "check the address; a new archive needs an empty directory or prefix",
            Self::Damaged { .. } | Self::Missing { .. } => {
                "`zoo-server backup verify` lists all damage. A target before it, or after a later snapshot, can still be \
                 restored. Put a good copy of the object back, or run `zoo-server backup create ZOO_CFG --new-timeline` once"
            }
            Self::Offline(_) => {
                "an archive cannot use tiers such as Glacier or Azure's Archive, because it needs some old objects. Remove \
                 the bucket's lifecycle rule, and move the objects back to an online tier"
            }
            Self::Later(_) => "use the release that wrote it; after a downgrade, give the servers a new store",
            Self::Lost(_) | Self::Vanished(_) => {
                "the servers archive their present data again; check that the store is mounted, and that nothing else \
                 removes its objects. `zoo-server backup list` shows what can be restored"
            }
            Self::Absent(_) => {
                "mount the store, and the servers continue the archive. If it is lost, or was removed on purpose, begin \
                 another with `zoo-server backup create ZOO_CFG --new-timeline`"
            }
            Self::Disputed(_) => {
                "to restore, choose the state with --to-zxid or --timeline; `zoo-server backup list` shows them. To mend \
                 the archive, stop the copy, and run `zoo-server backup create ZOO_CFG --new-timeline` on the original"
            }
            Self::OutOfReach(_) => "`zoo-server backup list` shows what can be restored",
            Self::UnclearTime(_) => "find the transaction with `zoo-server backup history`, and use --to-zxid",
            Self::Ambiguous(..) => "choose one with --timeline; `zoo-server backup list` shows them",
            Self::Foreign | Self::Unproven(_) => {
                "if this server has lost its data, stop all members and run `zoo-server backup restore`. Otherwise give \
                 each ensemble a store of its own. To make the present data the newest backup in this store, run \
                 `zoo-server backup create ZOO_CFG --new-timeline` once"
            }
            Self::AwaitsWrite(_) => "open any session, for example with `zoo-server shell ls /`",
            Self::Fuzzy => {
                "run this again after the member has logged \"snapshot written\"; it begins a snapshot when it begins to serve"
            }
            Self::Unconditional => "use a store that supports them, or a directory; on Google Cloud, use gs://",
        }
    }
}
