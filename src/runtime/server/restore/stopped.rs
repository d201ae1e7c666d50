//! The data folder of a stopped server, locked for a restore.

use std::collections::BTreeMap;

use zoo_core::ids::{Epoch, SessionId, Zxid};
use zoo_core::storage::epochs::Epochs;
use zoo_core::storage::recovery::{self, Recovered};
use zoo_core::storage::timeline::{self, Limits, Outcome, Plan, Replaced, State};
use zoo_core::time::WallTime;
use zoo_core::tree::Tree;
use zoo_core::wire::txn::TxnRecord;

use super::error::RestoreError;
use super::pending::{self, Pending, Source};
use crate::rt::{clock, process};
use crate::server::options::Options;
use crate::server::storage_folder::{self, Folder, ProgressLog};

/// The limits that the server with these options sets for its clients.
pub const fn limits(options: &Options) -> Limits {
    Limits {
        request_bytes_max: options.shard.core.frame_bytes_max,
        session_timeout_max_ms: options.pipeline.session_timeout_max_ms,
    }
}

/// What a stopped server would start with.
pub struct Contents {
    /// The znodes, with every record of the log applied.
    pub tree: Tree,
    /// The timeout of each session, in milliseconds.
    pub sessions: BTreeMap<SessionId, i32>,
    /// The saved epochs of a member.
    pub epochs: Epochs,
    /// The time of the last transaction. `None` if the log has no record.
    pub time: Option<WallTime>,
    /// The first transaction after which the tree's digest differs from the logged one.
    pub first_mismatch: Option<Zxid>,
}

/// A data folder that no server can open as long as this value exists.
pub struct StoppedFolder<'a> {
    options: &'a Options,
    folder: Folder,
    old: Replaced,
}

impl<'a> StoppedFolder<'a> {
    /// Locks and reads the folder, and changes no data. Logs the progress.
    ///
    /// # Errors
    /// If a server uses the folder, or the data is damaged.
    pub fn open(options: &'a Options) -> Result<(Self, Contents), RestoreError> {
        let mut folder = storage_folder::open(options)?;
        let (history_records_max, history_bytes_max) = (1, usize::MAX);
        let how =
            recovery::Options { history_records_max, history_bytes_max, ..storage_folder::recovery_options(options) };
        let mut progress_log = ProgressLog::new();
        let Recovered { tree, sessions, log, epochs, history, digest_mismatches: (_, first_mismatch), .. } =
            recovery::recover(&mut *folder.disk, &how, &mut |progress| progress_log.record(progress))?;
        let time = history.last().and_then(|(_, record)| Some(TxnRecord::decode(record).ok()?.header.time));
        let old = Replaced { log, epochs: how.is_member.then(|| epochs.clone()) };
        Ok((Self { options, folder, old }, Contents { tree, sessions, epochs, time, first_mismatch }))
    }

    /// Notes durably that `state` is about to be installed. No server starts until the caller ends the result.
    ///
    /// # Errors
    /// If `dataDir` is not writable.
    pub fn begin(&self, source: Source, state: &State) -> Result<Pending, RestoreError> {
        let (folder, plan) =
            (&self.options.snapshot_folder, Plan { origin: state.origin(), log_id: process::random() });
        Ok(Pending::commit(pending::new_file(folder)?, folder, source, plan)?)
    }

    /// Completes the installation that a crash has interrupted, and returns the first zxid of the new timeline. Returns
    /// `None` if the folder still has the old state.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn resume(&mut self, pending: &Pending) -> Result<Option<Zxid>, RestoreError> {
        Ok(timeline::resume(&mut *self.folder.disk, pending.plan, &self.old)?)
    }

    /// Replaces the data with `state`, and returns the first zxid of the new timeline. Logs the progress.
    ///
    /// # Errors
    /// If the disk is full or fails. Only after [`RestoreError::NoSpace`] is the old state certain to be unchanged.
    pub fn install(&mut self, pending: &Pending, state: State) -> Result<Zxid, RestoreError> {
        if let znodes @ 1.. = state.disabled_ttls() {
            tracing::warn!(target: "storage", znodes, "restored TTL znodes do not expire; set extendedTypesEnabled=true");
        }
        let mut reported = clock::now();
        let mut progress = || {
            let now = clock::now();
            if now.since(reported).as_secs() >= 1 {
                reported = now;
                tracing::warn!(target: "storage", "still restoring: writing the snapshot");
            }
        };
        let how = (self.options.storage.clone(), process::random());
        match timeline::install(&mut *self.folder.disk, state, pending.plan, &self.old, how, &mut progress)? {
            Outcome::Installed(zxid) => Ok(zxid),
            Outcome::NoSpace(error) => Err(RestoreError::NoSpace(error)),
        }
    }
}

/// The last zxid and the saved epochs of the stopped member with these options. Loads no znodes.
///
/// # Errors
/// If a server uses the folder, or the log or the epochs are damaged.
pub fn read_end(options: &Options) -> Result<(Zxid, Epochs), RestoreError> {
    Ok(recovery::read_end(&mut *storage_folder::open(options)?.disk)?)
}

/// Makes the member with these options wait for the timeline that begins in this `epoch`. Its folder must have no data.
///
/// # Errors
/// If the folder cannot be opened or written.
pub fn save_joining(options: &Options, epoch: Epoch) -> Result<(), RestoreError> {
    Ok(timeline::save_joining(&mut *storage_folder::open(options)?.disk, epoch)?)
}
