//! Replaces the server's data with a snapshot that an operator uploads with the admin command `restore`. This file
//! handles the upload and the data folders. `storage::apache::restore` decodes and installs the snapshot.
//!
//! 1. [`stage`] saves the upload to a file and verifies it while the server runs. It then renames the file, which
//!    commits the restore.
//! 2. The caller stops the server.
//! 3. [`finish`] installs the file and removes it. It runs before every start, so it also completes the restore after a
//!    crash.

use std::io::{self, Read, Seek};
use std::path::{Path, PathBuf};

use thiserror::Error;
use zoo_core::ids::HistoryId;
use zoo_core::storage::StorageError;
use zoo_core::storage::apache::restore::{self, Outcome, Plan, State};
use zoo_core::storage::recovery::{self, Recovered};
use zoo_core::tree::{self, Version};

use super::options::Options;
use super::storage_folder::{self, ProgressLog};
use crate::rt::files::{self, NewFile};
use crate::rt::process;
use crate::rt::read_only::ReadOnlyFolder;
use crate::rt::ring::OpenError;

/// The file name of an uploaded snapshot that has not been verified yet.
const UPLOAD: &str = "restore.upload";

/// The prefix of a verified upload's file name. The rest of the name stores the history id and the log id for this
/// restore ([`Plan`]). A retry after a crash therefore uses the same ids.
const STAGED: &str = "restore.staged.";

/// The snapshot file may be no larger than the free memory divided by this number. The limit is needed because
/// verifying the file builds a second tree in memory, and that tree is larger than the file.
const MEMORY_PART: u64 = 4;

/// Why a restore failed.
#[derive(Debug, Error)]
pub enum RestoreError {
    /// The upload failed, or the file cannot be written or read.
    #[error("cannot transfer the snapshot: {0}")]
    Io(#[from] io::Error),
    /// The snapshot is so large that its tree might not fit into memory.
    #[error("the snapshot exceeds {0} bytes, a quarter of the server's free memory")]
    TooLarge(u64),
    /// The data folder cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The file is invalid, or the data folder is damaged.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// The settings for staging a snapshot file, that is, for saving and verifying it before it is installed.
#[derive(Clone, Debug)]
pub struct Staging {
    /// The folder with the snapshots and epochs. The uploaded file is staged one level up, in `dataDir`.
    snapshot_folder: PathBuf,
    tree: tree::Options,
}

impl Staging {
    /// Returns the staging settings of the server that has these options.
    pub fn of(options: &Options) -> Self {
        Self { snapshot_folder: options.snapshot_folder.clone(), tree: options.tree }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.snapshot_folder.with_file_name(name)
    }

    /// The path of the staged snapshot file, if there is one, and the `Plan` that is encoded in its name.
    fn staged(&self) -> io::Result<Option<(PathBuf, Plan)>> {
        let names = files::list(&self.path("."))?;
        Ok(names.iter().find_map(|(name, _)| Some((self.path(name), plan_of(name)?))))
    }
}

fn name_of(plan: Plan) -> String {
    format!("{STAGED}{:x}.{:x}", plan.history.0, plan.log_id)
}

fn plan_of(name: &str) -> Option<Plan> {
    let (history, log_id) = name.strip_prefix(STAGED)?.split_once('.')?;
    let number = |digits| u64::from_str_radix(digits, 16).ok();
    Some(Plan { history: HistoryId(number(history)?), log_id: number(log_id)? })
}

/// Reads an uploaded snapshot from `body`, verifies it, and saves it for `finish` to install. `current` is the tree
/// that the snapshot will replace.
///
/// # Errors
/// If the upload fails or the file is invalid. The server's state is unchanged after an error.
pub fn stage(staging: &Staging, current: Version, body: &mut dyn Read) -> Result<(), RestoreError> {
    let fingerprint = restore::fingerprint(&current);
    drop(current);
    let (resident, limit) = process::memory();
    let size_max = limit.saturating_sub(resident) / MEMORY_PART;
    let mut upload = NewFile::create(staging.path(UPLOAD))?;
    if io::copy(&mut body.take(size_max + 1), upload.file())? > size_max {
        return Err(RestoreError::TooLarge(size_max));
    }
    upload.file().rewind()?;
    let state = State::read(upload.file(), staging.tree)?;
    let history = state.history(&mut ReadOnlyFolder::new(&staging.snapshot_folder), fingerprint)?;
    Ok(upload.commit(&name_of(Plan { history, log_id: process::random() }))?)
}

/// Installs the staged file, if there is one. The server must not be running.
///
/// # Errors
/// If the disk fails. The file then stays staged, and the server must not start.
pub fn finish(options: &Options) -> Result<Option<Outcome>, RestoreError> {
    let staging = Staging::of(options);
    let Some((path, plan)) = staging.staged()? else { return Ok(None) };
    let outcome = install(options, &path, plan)?;
    files::remove(&path)?;
    // Return freed memory to the system. Recovery runs next, on other threads that could not reuse that memory.
    process::release_free_memory();
    Ok(Some(outcome))
}

/// The staged file that the next start will install, if there is one.
pub fn pending(options: &Options) -> Option<PathBuf> {
    Staging::of(options).staged().ok().flatten().map(|(path, _)| path)
}

/// Removes an upload that a crash has interrupted. The data folder must be locked, and no upload may be in progress.
pub fn discard_upload(staging: &Staging) {
    // Ignore the error: usually there is no such file.
    let _ = files::remove(&staging.path(UPLOAD));
}

fn install(options: &Options, path: &Path, plan: Plan) -> Result<Outcome, RestoreError> {
    let mut folder = storage_folder::open(options)?;
    let disk = &mut *folder.disk;
    let settings = recovery::Options { history_records_max: 0, ..storage_folder::recovery_options(options) };
    let mut progress_log = ProgressLog::new();
    let Recovered { log, epochs, .. } =
        recovery::recover(disk, &settings, &mut |progress| progress_log.record(progress))?;
    let state = State::read(&mut files::open(path)?, options.tree)?;
    let old = (log, settings.is_member.then_some(epochs));
    Ok(restore::install(disk, state, plan, old, options.storage.clone(), process::random())?)
}
