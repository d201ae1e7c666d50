//! Replaces a stopped server's data with one of Apache's snapshot files, for the admin command `restore`.
//!
//! The file is installed in the same way as a snapshot from a leader. In particular, the old data files are kept for
//! the operator.
//!
//! A restored ensemble member must follow only a leader that was restored from the same file. The restore therefore
//! derives the member's history id from the file ([`HistoryId::after_restore`]). It also resets the member's current
//! epoch to zero.
//!
//! The caller must keep the snapshot file and the [`Plan`] until [`install`] has succeeded. After a crash, the caller
//! must call `install` again with them.

use std::collections::BTreeMap;
use std::io::Read;

use sha2::{Digest, Sha256};

use super::folder::end_lost_sessions;
use super::import::install_state;
use super::read::Limits;
use super::snap_file::{Snapshot, read_snapshot};
use crate::ids::{Epoch, HistoryId, SessionId, Zxid};
use crate::lineage::Lineage;
use crate::storage::UnrepairedLog;
use crate::storage::core::Options;
use crate::storage::disk::{Disk, DiskError};
use crate::storage::epochs::{self, EpochChange, Epochs};
use crate::storage::error::StorageError;
use crate::storage::image::ImageSource;
use crate::storage::recovery::Applied;
use crate::time::WallTime;
use crate::tree::{self, Tree, View};
use crate::wire::error_code::ErrorCode;
use crate::wire::op::OpCode;
use crate::wire::session_key::KeyChange;
use crate::wire::trust::Trust;
use crate::wire::txn::{Txn, TxnHeader};

/// How error messages refer to the file.
const NAME: &str = "the snapshot";

/// The highest epoch that a restored file may have. Epochs never decrease, so without this limit one wrong file could
/// leave the ensemble with no epochs for future elections.
const EPOCH_MAX: u32 = 1 << 30;

/// The paths of the znodes that the server creates itself.
const RESERVED: [&str; 4] = ["/", "/zookeeper", "/zookeeper/config", "/zookeeper/quota"];

/// The state in a snapshot file.
pub struct State {
    tree: Tree,
    sessions: BTreeMap<SessionId, i32>,
    /// A hash of the file.
    hash: u64,
}

/// The ids that are chosen once for a restore. If a crash interrupts the restore, the next attempt must use the same
/// ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The history id that an ensemble member has after the restore.
    pub history: HistoryId,
    /// The id of the new log.
    pub log_id: u64,
}

/// The result of [`install`].
#[derive(Debug)]
pub enum Outcome {
    /// The folder has the new state, which ends with this zxid.
    Installed(Zxid),
    /// The disk is full. The old state is unchanged.
    NoSpace(DiskError),
}

impl State {
    /// Reads and verifies a snapshot file.
    ///
    /// # Errors
    /// If the stream fails, or is not a snapshot that this server can use.
    pub fn read(file: &mut dyn Read, options: tree::Options) -> Result<Self, StorageError> {
        let mut file = Hashed { file, hasher: Sha256::new() };
        let Snapshot { mut tree, sessions, newest: zxid } =
            read_snapshot(&mut file, NAME, (Zxid::ZERO, Zxid::ZERO), options, Limits::default(), &mut |_| {})?;
        let unusable = |what: String| StorageError::Foreign { file: NAME.to_owned(), offset: 0, what };
        if zxid.epoch().0 > EPOCH_MAX {
            return Err(unusable(format!("the epoch of its zxid {zxid} is too high")));
        }
        if tree.view().znode("/zookeeper").is_none() {
            return Err(unusable("it has no znode /zookeeper".to_owned()));
        }
        // Reject a snapshot in which a reserved znode is not persistent, because the server would eventually delete
        // that znode. If it deleted `/zookeeper`, an ensemble member could no longer start.
        let is_temporary =
            |path: &&str| tree.view().znode(path).is_some_and(|znode| znode.persisted().ephemeral_owner != 0);
        if let Some(path) = RESERVED.into_iter().find(is_temporary) {
            return Err(unusable(format!("its znode {path} is not persistent")));
        }
        // Set the tree's zxid to the file's last zxid by applying a failed transaction, which changes nothing else.
        let header = TxnHeader { session: SessionId::NONE, cxid: 0, zxid, time: WallTime(0), op: OpCode::ERROR };
        tree.apply(&header, &Txn::Error { err: ErrorCode::OK }, &mut Vec::new());
        // Clear the ensemble configuration in the tree, because the snapshot may come from another ensemble. Each
        // member writes its current configuration into the tree when it starts.
        tree.set_config(b"", Zxid::ZERO, WallTime(0), &mut Vec::new());
        // Stop deriving session passwords from the session key, and use Apache's algorithm instead. The snapshot may
        // hold sessions that an Apache server created, and Apache does not use that key for its passwords.
        tree.change_session_key(KeyChange::Withdraw);
        let mut applied = Applied::new(tree, sessions);
        end_lost_sessions(&mut applied).map_err(|error| unusable(error.to_string()))?;
        let hash = u64::from_be_bytes(*file.hasher.finalize().first_chunk().expect("8 of 32 bytes"));
        Ok(Self { tree: applied.tree, sessions: applied.sessions, hash })
    }

    /// Chooses the history id that an ensemble member has after the restore. `disk` is the member's folder, and
    /// `current` is the [`fingerprint`] of its tree before the restore. All members of an ensemble choose the same id.
    ///
    /// # Errors
    /// If the epoch files cannot be read.
    pub fn history(&self, disk: &mut dyn Disk, current: u64) -> Result<HistoryId, StorageError> {
        let Epochs { lineage, trust, .. } = epochs::read(disk, Zxid::ZERO)?.epochs;
        // A diverged member's count of restores says nothing about the ensemble that it is to join.
        let before = if trust == Trust::Diverged { HistoryId::UNKNOWN } else { lineage.origin() };
        Ok(before.after_restore(self.hash, current != fingerprint(self.tree.view())))
    }
}

/// A checksum of the tree that changes when a client writes a persistent znode. It ignores ephemeral, container and TTL
/// znodes, because the server deletes those by itself.
pub fn fingerprint(view: &View) -> u64 {
    let znodes = view.iter().filter(|znode| !znode.path().starts_with("/zookeeper/"));
    let stats = znodes.map(|znode| znode.persisted()).filter(|stat| stat.ephemeral_owner == 0);
    let hash = |numbers: [i64; 3]| u64::from(crc32fast::hash(numbers.map(i64::to_be_bytes).as_flattened()));
    stats.map(|stat| hash([stat.czxid.0, stat.mzxid.0, stat.aversion.into()])).fold(0, u64::wrapping_add)
}

/// Replaces the state stored in `log` with `state`. `epochs` are the server's saved epochs, or `None` on a standalone
/// server.
///
/// The new log gets the id `plan.log_id`. The parameter `log_id` is a random id for the old log, used only if that log
/// is empty and so has no id yet.
///
/// # Errors
/// If the disk fails. In that case, the server must not start until `install` has been called again and has succeeded.
pub fn install(
    disk: &mut dyn Disk,
    state: State,
    plan: Plan,
    (log, epochs): (UnrepairedLog, Option<Epochs>),
    options: Options,
    log_id: u64,
) -> Result<Outcome, StorageError> {
    let State { mut tree, sessions, .. } = state;
    let zxid = tree.view().zxid();
    if let Some(epochs) = &epochs {
        // Raise the accepted epoch to at least the epoch of the state that is being installed. Otherwise the new log
        // would have a higher epoch than the accepted one, and recovery would reject it. The accepted epoch must never
        // decrease.
        let accepted = epochs.accepted.max(epochs.current).max(zxid.epoch());
        epochs::save(disk, EpochChange { accepted: Some(accepted), ..epochs.clone().into() })?;
    }
    if log.tail.log_id != Some(plan.log_id) {
        let source = ImageSource::new(tree.create_version(), sessions.into_iter().collect()).over_another_history(true);
        drop(tree);
        let log = UnrepairedLog { epochs: None, ..log };
        match install_state(disk, source, &log, options, [log_id, plan.log_id], &mut || {})? {
            Err(StorageError::Disk(error @ DiskError::Full { .. })) => return Ok(Outcome::NoSpace(error)),
            installed => installed?,
        }
    }
    if epochs.is_some() {
        let lineage = Lineage::beginning(plan.history, zxid);
        let restored = Epochs { current: Epoch(0), committed: zxid, lineage, ..Epochs::default() };
        epochs::save(disk, EpochChange { accepted: None, ..restored.into() })?;
    }
    Ok(Outcome::Installed(zxid))
}

/// A stream with a running hash.
struct Hashed<'a> {
    file: &'a mut dyn Read,
    hasher: Sha256,
}

impl Read for Hashed<'_> {
    fn read(&mut self, out: &mut [u8]) -> std::io::Result<usize> {
        let len = self.file.read(out)?;
        self.hasher.update(&out[..len]);
        Ok(len)
    }
}
