//! Recovery: loads the newest valid snapshot, then replays the log after it.
//!
//! If a snapshot is corrupted, recovery tries to rebuild the state without it. It replays the log on top of an older
//! snapshot, or on top of an empty tree. If the log does not reach back far enough, recovery fails and reports the
//! corrupted snapshot. Recovery never modifies the directory.
//!
//! The log may be missing, or may end before the newest snapshot's zxid. The server then continues from that snapshot.
//! The snapshot can be trusted, because its transactions were all durable in the log when it was saved.
//!
//! A log that ends before the snapshot must be an outdated copy, because the log once reached the snapshot's zxid. Such
//! a copy can appear after a restore from backups, or if `dataLogDir` is on another device.
//!
//! An outdated or missing log loses the writes that the server acknowledged after the snapshot. An ensemble member
//! therefore marks itself as recovering ([`Epochs::after_loss`]). [`super::startup`] decides whether a server may start so.
//!
//! This file decides which snapshot and which log to trust. `load_snapshot` and `replay_log` do the
//! decoding, in parallel where that pays off.

mod applied;
mod history;
mod load_snapshot;
mod options;
mod recent;
mod replay_log;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use bytes::Bytes;

pub(super) use self::applied::Applied;
use self::history::read_history;
use self::load_snapshot::{Start, load_snapshot};
pub use self::options::{Options, Progress};
use self::recent::restore_recent_changes;
use self::replay_log::replay_log;
use super::damaged;
use super::disk::Disk;
use super::engine::LogCore;
use super::epochs::{self, Epochs};
use super::error::StorageError;
use super::log::{LogIndex, Position};
use super::snapshot::SnapshotReader;
use super::snapshot::format::{installed_name, installed_zxid, snapshot_name, snapshot_zxid};
use super::unrepaired::{EpochRepair, SnapshotRepairs, UnrepairedLog};
use crate::ids::{Epoch, SessionId, Zxid};
use crate::tree::Tree;

/// The result of recovery.
pub struct Recovered {
    /// The newest state.
    pub tree: Tree,
    /// The sessions that exist at the zxid of `tree`, each with its timeout in milliseconds.
    pub sessions: BTreeMap<SessionId, i32>,
    /// The log and its pending repairs, for [`LogCore::open`].
    pub log: UnrepairedLog,
    /// The snapshot that recovery started from.
    pub snapshot: Option<Zxid>,
    /// The size of that snapshot's file, or 0 if there was no snapshot.
    pub snapshot_len: u64,
    /// Whether that snapshot is fuzzy. No digests were compared then.
    pub is_fuzzy: bool,
    /// Whether the log was copied from a server that had not shut down.
    pub is_hot_copy: bool,
    /// The errors of newer snapshots that were skipped because they are damaged. Their changes were replayed from the
    /// log instead.
    pub skipped: Vec<StorageError>,
    /// The number of transactions applied from the log.
    pub transactions: u64,
    /// The total length of those transactions.
    pub transaction_bytes: u64,
    /// How often the tree digest differed from the logged digest during the replay, and the zxid of the first mismatch.
    /// A mismatch does not stop recovery. Apache also counts mismatches and continues (`digest_mismatches_count`).
    pub digest_mismatches: (u64, Option<Zxid>),
    /// The saved accepted and current epochs. Without epoch files, or on a standalone server, both equal the epoch of
    /// the last zxid.
    pub epochs: Epochs,
    /// The most recent records of the log, oldest first, up to the limits in the options.
    pub history: Vec<(Zxid, Bytes)>,
}

/// Recovers the state from the directory without modifying it.
///
/// `progress` is called periodically on the calling thread. Recovery itself uses no clock, but the callback may read
/// one.
///
/// # Errors
/// If the recovered state would lack acknowledged data. The error names the file, the offset and the problem.
pub fn recover(
    disk: &mut dyn Disk,
    options: &Options,
    progress: &mut dyn FnMut(Progress),
) -> Result<Recovered, StorageError> {
    recover_in_steps(disk, options, progress, &mut |_, _| {})
}

/// Like [`recover`], and shows the tree and the sessions to `before_replay` as the snapshot has them.
pub(super) fn recover_in_steps(
    disk: &mut dyn Disk,
    options: &Options,
    progress: &mut dyn FnMut(Progress),
    before_replay: &mut dyn FnMut(&mut Tree, &BTreeMap<SessionId, i32>),
) -> Result<Recovered, StorageError> {
    check_not_set_aside(disk, options)?;
    let index = LogIndex::read(disk)?;
    let Candidates { snapshots, installed, obsolete } = candidates(disk, &index)?;
    let newest = snapshots.first().map(|(zxid, _)| *zxid);
    let Chosen { start, mut skipped, damaged } = load_newest_valid(disk, &index, &snapshots, options, progress)?;
    let (snapshot, snapshot_len) = (start.log_id.is_some().then_some(start.zxid), start.len);
    let mut applied = Applied::new(start.tree, start.sessions);
    before_replay(&mut applied.tree, &applied.sessions);
    applied.compares_from = if start.is_fuzzy { Zxid::MAX } else { Zxid::ZERO };
    restore_recent_changes(disk, &index, &mut applied.tree);
    let (mut tail, repairs) = replay_log(disk, &index, start.zxid, options, &mut applied, progress)?;
    if let Some(newest) = newest
        && tail.end.zxid < newest
    {
        // Data is lost: the newest snapshot is corrupted, and the log ends before that snapshot's zxid. Return the
        // error from loading that snapshot.
        return Err(skipped.swap_remove(0));
    }
    let mut has_lost_records = repairs.behind_snapshot.is_some() || repairs.is_partly_copied;
    if let (None, Some(log_id)) = (tail.log_id, start.log_id) {
        // There is a snapshot but no log, for example after a restore. Start a new log with the snapshot's log id.
        tail.log_id = Some(log_id);
        tail.end = Position::start(log_id, start.zxid);
        has_lost_records = true;
    }
    let history = read_history(disk, &index, tail.end.zxid, options.history_records_max, options.history_bytes_max)?;
    let (epochs, epoch_repair) = if options.is_member {
        let log = if snapshot.is_some() { epochs::Log::Own } else { epochs::Log::MayBeForeign };
        member_epochs(disk, tail.end.zxid, log, has_lost_records)?
    } else {
        (Epochs { accepted: tail.end.zxid.epoch(), current: tail.end.zxid.epoch(), ..Epochs::default() }, None)
    };
    let snapshots = SnapshotRepairs { installed, damaged, obsolete };
    let Applied { tree, sessions, transactions, transaction_bytes, digest_mismatches, .. } = applied;
    Ok(Recovered {
        tree,
        sessions,
        log: UnrepairedLog { tail, repairs, snapshots, epochs: epoch_repair },
        snapshot,
        snapshot_len,
        is_fuzzy: start.is_fuzzy,
        is_hot_copy: index.is_hot_copy,
        skipped,
        transactions,
        transaction_bytes,
        digest_mismatches,
        epochs,
        history,
    })
}

/// Returns a member's last zxid and its saved epochs. Unlike [`recover`], it builds no tree, so it takes little time
/// and memory, and does not prove that a server could start with this data.
///
/// # Errors
/// If the log or the epochs cannot be read.
pub fn read_end(disk: &mut dyn Disk) -> Result<(Zxid, Epochs), StorageError> {
    let index = LogIndex::read(disk)?;
    let snapshot = candidates(disk, &index)?.snapshots.first().map_or(Zxid::ZERO, |(zxid, _)| *zxid);
    let (tail, _) = index.replay(snapshot)?.skip_to_end(disk)?;
    let last = tail.end.zxid.max(snapshot);
    Ok((last, epochs::read_beside(disk, last, epochs::Log::Own)?.epochs))
}

/// Fails if [`super::salvage`] has set only a part of the files aside. Also fails if it has set all of a standalone
/// server's files aside, because no leader would replace them.
fn check_not_set_aside(disk: &mut dyn Disk, options: &Options) -> Result<(), StorageError> {
    if damaged::is_pending(disk) || !options.is_member && damaged::is_unreplaced(disk)? {
        let what = format!("it was damaged and has been renamed to *{}, but it is not repaired", damaged::SUFFIX);
        return Err(StorageError::Missing { file: "the data".to_owned(), offset: 0, what });
    }
    Ok(())
}

/// Reads the epochs of an ensemble member, and decides whether they must be saved again. `last` is the last zxid in the
/// member's data. `has_lost_records` is true if recovery found a snapshot without a log, or a log that ends before the
/// snapshot.
fn member_epochs(
    disk: &mut dyn Disk,
    last: Zxid,
    log: epochs::Log,
    has_lost_records: bool,
) -> Result<(Epochs, Option<EpochRepair>), StorageError> {
    let found = epochs::read_beside(disk, last, log)?;
    if found.is_outdated {
        // The member may have forgotten a promise to a later leader, so it is recovering as well.
        tracing::warn!(
            target: "storage",
            last_zxid = %last,
            "dataDir is an older copy than dataLogDir. This member takes its epochs from the log, and does not vote \
             until it has caught up with a leader or has heard from all other voters"
        );
    }
    let has_lost_committed = found.epochs.committed > last;
    if has_lost_committed {
        tracing::warn!(
            target: "storage",
            last_zxid = %last, committed = %found.epochs.committed,
            "the log ends before a write that this member has served: dataLogDir is an older copy, or has lost files. \
             This member does not vote until it has caught up with a leader or has heard from all other voters"
        );
    }
    if has_lost_records || has_lost_committed || found.is_outdated || epochs::is_log_lost(disk, &found.epochs)? {
        let epochs = found.epochs.after_loss(last);
        return Ok((epochs.clone(), Some(EpochRepair::RecordLoss(epochs))));
    }
    // A member saves its epochs before any snapshot. So a standalone server has written this data, after an import or a
    // restore, and has committed all of it. In epoch 0, the zxids already show that.
    let was_standalone = found.is_absent && log == epochs::Log::Own && last.epoch() > Epoch(0);
    let epochs = if was_standalone { Epochs { committed: last, ..found.epochs } } else { found.epochs };
    Ok((epochs.clone(), found.is_unsaved.then_some(EpochRepair::Rewrite(epochs))))
}

/// Loads one snapshot without the log. Returns the tree, and the sessions with their timeouts in ms.
///
/// # Errors
/// If the snapshot is incomplete or corrupted.
pub fn load(
    disk: &mut dyn Disk,
    zxid: Zxid,
    options: &Options,
    progress: &mut dyn FnMut(Progress),
) -> Result<(Tree, BTreeMap<SessionId, i32>), StorageError> {
    let is_there = |name: &String| disk.list().is_ok_and(|entries| entries.iter().any(|entry| entry.name == *name));
    // A snapshot from the leader is installed under a temporary name and renamed later. A crash may have prevented the
    // rename, so try the temporary name first.
    let name = Some(installed_name(zxid)).filter(is_there).unwrap_or_else(|| snapshot_name(zxid));
    load_named(disk, &name, zxid, options, progress)
}

/// Like [`load`], with an explicit file name.
pub(super) fn load_named(
    disk: &mut dyn Disk,
    name: &str,
    zxid: Zxid,
    options: &Options,
    progress: &mut dyn FnMut(Progress),
) -> Result<(Tree, BTreeMap<SessionId, i32>), StorageError> {
    let Start { tree, sessions, .. } = load_snapshot(disk, name, zxid, None, options, progress)?;
    Ok((tree, sessions))
}

/// Reloads the state from disk, as needed after a truncation ([`super::engine::Report::Truncated`]). This function makes
/// `core` release the directory, runs recovery, and opens a new log core. The new core counts the log space that it
/// grants (`Report::Room`) from zero again.
///
/// # Errors
/// The errors of [`recover`] and [`LogCore::open`]. After an error, no log core owns the directory.
pub fn reload(
    core: LogCore,
    disk: &mut dyn Disk,
    options: &Options,
    progress: &mut dyn FnMut(Progress),
) -> Result<(LogCore, Recovered), StorageError> {
    let (how, log_id, experience) = (core.options().clone(), core.log_id(), core.experience());
    core.release(disk)?;
    // The caller still has its history.
    let recovered = recover(disk, &Options { history_records_max: 0, ..options.clone() }, progress)?;
    let mut core = LogCore::open(disk, how, &recovered.log, log_id)?;
    core.inherit(experience);
    Ok((core, recovered))
}

/// The snapshots that recovery may start from.
struct Candidates {
    /// The zxid and file name of each snapshot, newest first.
    snapshots: Vec<(Zxid, String)>,
    /// The zxid of a snapshot from the leader whose file still has its temporary name. The server installed this
    /// snapshot, but stopped before it renamed the file.
    installed: Option<Zxid>,
    /// The file names of obsolete snapshots. They belong to a log that was discarded when a snapshot from the leader
    /// was installed.
    obsolete: Vec<String>,
}

fn candidates(disk: &mut dyn Disk, index: &LogIndex) -> Result<Candidates, StorageError> {
    let mut found = Candidates { snapshots: Vec::new(), installed: None, obsolete: Vec::new() };
    let names: Vec<String> = disk.list()?.into_iter().map(|entry| entry.name).collect();
    let own = index.replaced_by().and(index.log_id);
    for name in &names {
        if let (Some(zxid), Some(own)) = (installed_zxid(name), own)
            && SnapshotReader::log_of(disk, name, zxid)? == Some(own)
        {
            found.snapshots.push((zxid, name.clone()));
            found.installed = Some(zxid);
        }
    }
    for name in names {
        let Some(zxid) = snapshot_zxid(&name) else { continue };
        // A snapshot from a different log is obsolete. A snapshot with an unreadable header is kept, so that recovery
        // reports it as corrupted.
        let is_void = match own {
            Some(own) => SnapshotReader::log_of(disk, &name, zxid)?.is_some_and(|log_id| log_id != own),
            None => false,
        };
        if is_void {
            found.obsolete.push(name);
        } else {
            found.snapshots.push((zxid, name));
        }
    }
    found.snapshots.sort_by(|(a, _), (b, _)| b.cmp(a));
    Ok(found)
}

/// The state from which the replay starts. This struct also lists any newer snapshots that recovery skipped because
/// they are corrupted.
struct Chosen {
    start: Start,
    /// The errors of the corrupted snapshots, newest first.
    skipped: Vec<StorageError>,
    /// The zxids of the corrupted snapshots.
    damaged: Vec<Zxid>,
}

/// Loads the first valid snapshot in `snapshots`, which lists the newest first. If none is valid, starts from the empty
/// tree, provided that the log holds the whole history.
fn load_newest_valid(
    disk: &mut dyn Disk,
    index: &LogIndex,
    snapshots: &[(Zxid, String)],
    options: &Options,
    progress: &mut dyn FnMut(Progress),
) -> Result<Chosen, StorageError> {
    let mut skipped = Vec::new();
    let mut damaged = Vec::new();
    for (zxid, name) in snapshots {
        // After a corrupted snapshot, recovery can fall back to an older one only if the log reaches back that far. If
        // the log does not, stop searching and report the corruption.
        if !skipped.is_empty() && index.replay(*zxid).is_err() {
            break;
        }
        match load_snapshot(disk, name, *zxid, index.log_id, options, progress) {
            Ok(start) => return Ok(Chosen { start, skipped, damaged }),
            Err(StorageError::Disk(error)) => return Err(error.into()),
            Err(damage) => {
                skipped.push(damage);
                damaged.push(*zxid);
            }
        }
    }
    let whole = index.reaches_back_to().is_none_or(|zxid| zxid == Zxid::ZERO);
    if let Some(damage) = skipped.first().filter(|_| !whole) {
        return Err(damage.clone());
    }
    let start = Start {
        tree: Tree::new(options.tree),
        sessions: BTreeMap::new(),
        zxid: Zxid::ZERO,
        log_id: None,
        len: 0,
        is_fuzzy: false,
    };
    Ok(Chosen { start, skipped, damaged })
}
