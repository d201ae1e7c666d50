//! Replaces the server's data with a snapshot that an operator uploads with the admin command `restore`.
//!
//! 1. [`stage`] saves the upload to a file and verifies it while the server runs. It then renames the file, which
//!    commits the restore.
//! 2. The caller stops the server.
//! 3. [`finish`] installs the file and removes it. It runs before every start, so it also completes the restore after a
//!    crash.
//!
//! A large tree does not fit into memory beside the server's. Step 1 then verifies only the checksums and the size, and
//! step 3 may still reject the file.

use std::io::{self, Read, Seek};
use std::path::{Path, PathBuf};

use zoo_core::ids::Zxid;
use zoo_core::replica::could_hold;
use zoo_core::storage::timeline::{self, FileSummary, Fingerprint, Limits, Plan, State};
use zoo_core::tree;

use super::error::RestoreError;
use super::pending::{self, Pending, Source};
use super::stopped::{StoppedFolder, limits};
use crate::rt::memory::Memory;
use crate::rt::read_only::ReadOnlyFolder;
use crate::rt::{files, process};
use crate::server::options::Options;

/// A running server builds the tree of a file that is no larger than the free memory divided by this number. The tree is
/// larger than the file.
const MEMORY_PART: u64 = 4;

/// Loading ends when only the memory limit divided by this number is left, because a failed allocation would abort the
/// process, and each start would try again.
const MARGIN_PART: u64 = 16;

/// The free memory is measured after this many bytes of the file.
const CHECK_AFTER_BYTES: usize = 2 << 20;

/// The settings for staging a snapshot file, that is, for saving and verifying it before it is installed.
#[derive(Clone, Debug)]
pub struct Staging {
    snapshot_folder: PathBuf,
    tree: tree::Options,
    limits: Limits,
}

impl Staging {
    /// Returns the staging settings of the server that has these options.
    pub fn of(options: &Options) -> Self {
        Self { snapshot_folder: options.snapshot_folder.clone(), tree: options.tree, limits: limits(options) }
    }

    /// The folder with the snapshots and epochs. The uploaded file is staged one level up, in `dataDir`.
    pub fn snapshot_folder(&self) -> &Path {
        &self.snapshot_folder
    }

    fn load(&self, file: &mut dyn Read) -> Result<State, RestoreError> {
        let mut file = WithinMemory { file, memory: Memory::find(), unchecked: 0, is_exhausted: false };
        let read = timeline::read_file(&mut file, self.tree, self.limits);
        read.map_err(|error| if file.is_exhausted { RestoreError::TooLarge(file.memory.limit()) } else { error.into() })
    }
}

/// Reads an uploaded snapshot from `body`, verifies it, and saves it for `finish` to install. `current` is the
/// [`timeline::fingerprint`] of the tree that the snapshot will replace. Returns the last zxid in the snapshot.
///
/// # Errors
/// If the upload fails or the file is invalid. The server's state is unchanged after an error.
pub fn stage(staging: &Staging, current: Fingerprint, body: &mut dyn Read) -> Result<Zxid, RestoreError> {
    let (memory, folder) = (Memory::find(), &staging.snapshot_folder);
    let limit = memory.limit();
    let mut upload = pending::new_file(folder)?;
    let size = io::copy(&mut body.take(limit.saturating_add(1)), upload.file())?;
    if size > limit {
        return Err(RestoreError::TooLarge(limit));
    }
    upload.file().rewind()?;
    let summary = FileSummary::read(upload.file())?;
    if !could_hold(limit, summary.znodes, summary.data_bytes) {
        return Err(RestoreError::TooLarge(limit));
    }
    if size <= memory.usage().left() / MEMORY_PART {
        upload.file().rewind()?;
        staging.load(upload.file())?;
    }
    let origin = summary.origin(&mut ReadOnlyFolder::new(folder), current)?;
    Pending::commit(upload, folder, Source::Upload, Plan { origin, log_id: process::random() })?;
    Ok(summary.zxid)
}

/// How a staged restore has ended.
#[derive(Debug)]
pub enum Finished {
    /// The folder has the new timeline, which begins with this zxid.
    Installed(Zxid),
    /// The file is invalid or too large, or the disk is full. The old state is unchanged.
    Rejected(RestoreError),
}

/// Installs the staged file, if there is one. The server must not be running.
///
/// # Errors
/// If the disk fails. The file then stays staged, and the server must not start.
pub fn finish(options: &Options) -> Result<Option<Finished>, RestoreError> {
    let mut all = pending::find(&options.snapshot_folder)?;
    all.retain(|pending| pending.source == Source::Upload);
    let Some(staged) = all.first() else { return Ok(None) };
    let finished = match install(options, staged) {
        Ok(zxid) => Finished::Installed(zxid),
        Err(error @ (RestoreError::Invalid(_) | RestoreError::TooLarge(_) | RestoreError::NoSpace(_))) => {
            Finished::Rejected(error)
        }
        Err(error) => return Err(error),
    };
    all.into_iter().try_for_each(Pending::end)?;
    // Return freed memory to the system. Recovery runs next, on other threads that could not reuse that memory.
    process::release_free_memory();
    Ok(Some(finished))
}

fn install(options: &Options, staged: &Pending) -> Result<Zxid, RestoreError> {
    // Only one tree at a time fits into memory: first that of the stopped server, then the recovered one.
    process::release_free_memory();
    let (mut folder, old) = StoppedFolder::open(options)?;
    drop(old);
    process::release_free_memory();
    if let Some(zxid) = folder.resume(staged)? {
        return Ok(zxid);
    }
    let state = Staging::of(options).load(&mut files::open(&staged.path)?)?;
    folder.install(staged, state)
}

/// A file whose reads fail when the memory is almost used up.
struct WithinMemory<'a> {
    file: &'a mut dyn Read,
    memory: Memory,
    unchecked: usize,
    is_exhausted: bool,
}

impl Read for WithinMemory<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.unchecked >= CHECK_AFTER_BYTES {
            let usage = self.memory.usage();
            (self.unchecked, self.is_exhausted) = (0, usage.left() < usage.limit / MARGIN_PART);
        }
        if self.is_exhausted {
            return Err(io::ErrorKind::OutOfMemory.into());
        }
        self.file.read(out).inspect(|len| self.unchecked += len)
    }
}
