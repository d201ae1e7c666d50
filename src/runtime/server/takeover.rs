//! Imports Apache ZooKeeper's data into this server's data folder ("our folder"), and exports it back. This module
//! opens the folders on disk; the logic is in `storage::apache`.

use std::io;
use std::path::PathBuf;

use thiserror::Error;
use zoo_core::ids::Zxid;
use zoo_core::storage::StorageError;
use zoo_core::storage::apache::export::{self, ExportError, Exported, Imported, Target};
use zoo_core::storage::apache::folder::{self, Damage, Found, ReadError};
use zoo_core::storage::apache::import::{self, Import};
use zoo_core::storage::apache::origin::{self, Decision, FolderSummary, Origin, OwnEnd};
use zoo_core::storage::epochs::Epochs;
use zoo_core::storage::recovery::{self, Recovered};
use zoo_core::wire::txn::TxnRecord;

use crate::rt::read_only::ReadOnlyFolder;
use crate::rt::ring::OpenError;
use crate::rt::{clock, process};

use super::options::Options;
use super::storage_folder::{self, ProgressLog};

/// Apache's `version-2` folders, in `dataDir` and in `dataLogDir`.
#[derive(Clone, Debug)]
pub struct ApacheFolders {
    /// The folder with the snapshots and the epoch files.
    pub snapshots: PathBuf,
    /// The folder of the transaction log. It may be the same as `snapshots`.
    pub logs: PathBuf,
    /// Whether this server has started beside these folders before.
    pub were_seen: bool,
}

/// Why an import failed.
#[derive(Debug, Error)]
pub enum TakeoverError {
    /// This server's own data folder cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// A storage error in this server's data folder.
    #[error(transparent)]
    Own(StorageError),
    /// A storage error while accessing Apache's folder.
    #[error(transparent)]
    Apache(StorageError),
    /// Apache's files do not yield a usable state.
    #[error(transparent)]
    Read(ReadError),
}

/// The result of comparing this server's data folder with Apache's.
#[derive(Clone, Debug)]
pub struct Comparison {
    /// Which folder to use. If this server's own folder was chosen, that choice has already been saved in its `origin`
    /// file.
    pub decision: Decision,
    /// A summary of Apache's data folder: its epochs, its newest snapshot and the end of its log.
    pub apache: FolderSummary,
    /// Where the transaction history in this server's own folder ends. `None` if that folder has no data or was not
    /// read.
    pub own: Option<OwnEnd>,
}

impl ApacheFolders {
    fn open(&self) -> [ReadOnlyFolder; 2] {
        [ReadOnlyFolder::optional(&self.snapshots), ReadOnlyFolder::optional(&self.logs)]
    }

    /// Summarizes the data in Apache's snapshot and log folders. Returns `None` if they have no data.
    ///
    /// # Errors
    /// If a file is unreadable or in the wrong folder, for example after a change of `dataLogDir`.
    pub fn summary(&self) -> Result<Option<FolderSummary>, TakeoverError> {
        let [mut snapshots, mut logs] = self.open();
        if self.snapshots != self.logs {
            let of_log = folder::logs(&mut snapshots).map_err(|error| TakeoverError::Apache(error.into()))?;
            let of_snapshots = folder::snapshots(&mut logs).map_err(|error| TakeoverError::Apache(error.into()))?;
            if let Some((_, file)) = of_log.into_iter().chain(of_snapshots).next() {
                let what = "log files belong in dataLogDir/version-2, snapshots in dataDir/version-2".to_owned();
                return Err(TakeoverError::Apache(StorageError::Foreign { file, offset: 0, what }));
            }
        }
        FolderSummary::of(&mut snapshots, &mut logs).map_err(TakeoverError::Apache)
    }

    /// Recovers the state from Apache's files, and logs the progress.
    ///
    /// # Errors
    /// See [`folder::read`].
    pub fn read(&self, options: &folder::Options) -> Result<Option<Found>, TakeoverError> {
        let [mut snapshots, mut logs] = self.open();
        let mut progress_log = ProgressLog::new();
        let read = folder::read(&mut snapshots, &mut logs, options, &mut |progress| progress_log.record(progress));
        read.map_err(TakeoverError::Read)
    }
}

/// Decides whether to use this server's own data folder or Apache's. Returns `None` if Apache's folder has no data.
///
/// If `wants_end` is true, the function always reads this server's own folder to find where its history ends
/// ([`Comparison::own`]). Otherwise, it reads that history only when the decision requires it.
///
/// # Errors
/// If either folder cannot be read.
pub fn compare(
    options: &Options,
    apache: &ApacheFolders,
    wants_end: bool,
) -> Result<Option<Comparison>, TakeoverError> {
    let were_seen = apache.were_seen;
    let Some(apache) = apache.summary()? else { return Ok(None) };
    let mut folder = storage_folder::open(options)?;
    let disk = &mut *folder.disk;
    let origin = origin::read(disk).map_err(TakeoverError::Own)?;
    if !wants_end && origin.is_some_and(|origin| origin.apache == apache) {
        return Ok(Some(Comparison { decision: Decision::Own, apache, own: None }));
    }
    let own = own_end(disk, options).map_err(TakeoverError::Own)?;
    let is_member = options.ensemble.is_some();
    let has_backup = own.as_ref().is_some_and(|own| origin::has_backup(&apache, origin.as_ref(), own, were_seen));
    let decision = match origin::decide(&apache, origin.as_ref(), own.as_ref(), is_member) {
        Decision::Own | Decision::OwnInDoubt if has_backup => Decision::Backup,
        decision => decision,
    };
    let is_noted = origin.is_some_and(|origin| origin.apache == apache);
    if let (Some(own), Decision::Own | Decision::OwnInDoubt, false) = (&own, decision, is_noted) {
        let in_doubt = decision == Decision::OwnInDoubt;
        origin::keep_own(disk, apache, own, is_member, in_doubt).map_err(TakeoverError::Own)?;
    }
    Ok(Some(Comparison { decision, apache, own }))
}

/// Finds where the history ends in this server's own data folder, not in Apache's. Returns `None` if that folder has no
/// data.
fn own_end(disk: &mut dyn zoo_core::storage::disk::Disk, options: &Options) -> Result<Option<OwnEnd>, StorageError> {
    let settings = recovery::Options {
        history_records_max: 1,
        history_bytes_max: usize::MAX,
        ..storage_folder::recovery_options(options)
    };
    let mut progress_log = ProgressLog::new();
    let Recovered { log, snapshot, epochs, history, .. } =
        recovery::recover(disk, &settings, &mut |progress| progress_log.record(progress))?;
    if snapshot.is_none() && log.tail.end.zxid == Zxid::ZERO {
        return Ok(None);
    }
    let time = |(_, payload): &(Zxid, bytes::Bytes)| Some(TxnRecord::decode(payload).ok()?.header.time.0);
    Ok(Some(OwnEnd { zxid: log.tail.end.zxid, epochs, time_ms: history.last().and_then(time) }))
}

/// Saves the operator's decision to use this server's own data folder instead of Apache's. A member stops voting
/// for now if its folder `may_lack_writes` that Apache has acknowledged.
///
/// # Errors
/// If the disk fails.
pub fn keep_own(
    options: &Options,
    apache: FolderSummary,
    own: &OwnEnd,
    may_lack_writes: bool,
) -> Result<(), TakeoverError> {
    let mut folder = storage_folder::open(options)?;
    let is_member = options.ensemble.is_some();
    origin::keep_own(&mut *folder.disk, apache, own, is_member, is_member && may_lack_writes)
        .map_err(TakeoverError::Own)
}

/// Notes that our folder was restored from the backup in Apache's folder, so that no later start asks about it again.
///
/// # Errors
/// If the disk fails.
pub fn note_restored(options: &Options, apache: FolderSummary) -> Result<(), TakeoverError> {
    let origin = Origin { apache, own: origin::OTHER_STATE };
    origin::save(&mut *storage_folder::open(options)?.disk, &origin).map_err(TakeoverError::Own)
}

/// Writes the imported state to our folder, which must have no data.
///
/// # Errors
/// If the disk is full or fails. The next start repeats the import.
pub fn install(
    options: &Options,
    apache: FolderSummary,
    found: Found,
    epochs: Option<Epochs>,
) -> Result<(), TakeoverError> {
    let mut folder = storage_folder::open(options)?;
    let disk = &mut *folder.disk;
    let settings = recovery::Options { is_member: false, ..storage_folder::recovery_options(options) };
    let recovered = recovery::recover(disk, &settings, &mut |_| {}).map_err(TakeoverError::Own)?;
    assert!(
        recovered.log.tail.end.zxid == Zxid::ZERO,
        "the data directory is not empty: it must be moved aside before the import"
    );
    let import = Import { found, epochs, apache };
    let log_ids = [process::random(), process::random()];
    let mut reported = clock::now();
    let mut progress = || {
        let now = clock::now();
        if now.since(reported).as_secs() >= 1 {
            reported = now;
            tracing::warn!(target: "import", "still importing Apache ZooKeeper's data: writing the snapshot");
        }
    };
    import::install(disk, import, &recovered.log, options.storage.clone(), log_ids, &mut progress)
        .map_err(TakeoverError::Own)?;
    // Return freed memory to the system. Recovery runs next, on other threads that could not reuse that memory.
    process::release_free_memory();
    Ok(())
}

/// The options for reading Apache's folder. A standalone server refuses a corrupted log. An ensemble member reads the
/// log up to the corrupted record, because it can receive the rest from the leader.
pub fn read_options(options: &Options, trusts_empty: bool) -> folder::Options {
    let damage = if options.ensemble.is_some() { Damage::StopBefore } else { Damage::Refuse };
    folder::Options { tree: options.tree, damage, trusts_empty }
}

/// Exports this server's data to `target`, in Apache's formats. `old` names the folders that Apache used before. After
/// writing the new files, this function calls `finish`, which must replace those folders with the new files. Finally,
/// this function records the export in the `origin` file.
///
/// # Errors
/// If this server's data folder is in use or damaged, or the new files cannot be written.
pub fn export(
    options: &Options,
    old: &ApacheFolders,
    target: &mut dyn Target,
    finish: impl FnOnce(&Exported) -> io::Result<ApacheFolders>,
) -> Result<Exported, ExportFailure> {
    let mut folder = storage_folder::open(options)?;
    let disk = &mut *folder.disk;
    let mut progress_log = ProgressLog::new();
    let settings = storage_folder::recovery_options(options);
    let [mut snapshots, mut logs] = old.open();
    let imported = Some(Imported { snapshots: &mut snapshots, logs: &mut logs });
    let exported = export::export(disk, &settings, imported, target, &mut |progress| progress_log.record(progress))?;
    let apache = finish(&exported).map_err(ExportFailure::Finish)?;
    if let Some(apache) = apache.summary()? {
        let origin = Origin { apache, own: exported.zxid };
        origin::save(disk, &origin).map_err(TakeoverError::Own)?;
    }
    Ok(exported)
}

/// Why an export failed.
#[derive(Debug, Error)]
pub enum ExportFailure {
    /// The directory with this server's own log and snapshots cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The export could not read this server's own folder or write the new files.
    #[error(transparent)]
    Export(#[from] ExportError),
    /// Syncing or renaming the new files failed.
    #[error("cannot move the exported folder into place: {0}")]
    Finish(io::Error),
    /// The exported files cannot be read back, or the `origin` file cannot be saved.
    #[error(transparent)]
    OriginFile(#[from] TakeoverError),
}
