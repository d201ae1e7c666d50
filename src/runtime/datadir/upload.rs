//! Replaces the server's data with a snapshot that an operator uploads with the admin command `restore`.
//!
//! 1. [`DataDir::stage`] saves the upload to a file and verifies it while the server runs. It then renames the file, which
//!    commits the restore.
//! 2. The caller stops the server.
//! 3. The next start installs the file and removes it, also after a crash.
//!
//! A large tree does not fit into memory beside the server's. Step 1 then verifies only the checksums and the size, and
//! step 3 may still reject the file.

use std::fs;
use std::io::{self, Read, Seek};

use zoo_core::ids::Zxid;
use zoo_core::memory_plan::MemoryPlan;
use zoo_core::replica::could_hold;
use zoo_core::storage::apache::import_record::{self, Origin};
use zoo_core::storage::apache::with_file;
use zoo_core::storage::intent::{Intent, Stage};
use zoo_core::storage::timeline::{self, FileSummary, Fingerprint, Plan, State};

use super::error::Error;
use super::layout::APACHE_FOLDER;
use super::lock::{DataDir, Locked};
use super::record;
use crate::os::fs::files::{self, NewFile};
use crate::os::fs::read_only::ReadOnlyFolder;
use crate::os::process;
use crate::os::process::allocator;
use crate::os::process::memory::Memory;

/// The name of the file in `dataDir` until it is complete and verified.
const UPLOAD: &str = "restore.upload";

/// The free memory is measured after this many bytes of the file.
const CHECK_AFTER_BYTES: usize = 2 << 20;

/// How a staged restore has ended.
#[derive(Debug)]
pub enum Finished {
    /// The folder has the new timeline, which begins with this zxid.
    Installed(Zxid),
    /// The file is invalid or too large, or the disk is full. The old state is unchanged.
    Rejected(Error),
}

impl DataDir {
    /// Reads an uploaded snapshot from `body`, verifies it, and saves it for the next start. `current` is the
    /// [`timeline::fingerprint`] of the tree that the snapshot will replace. Returns the last zxid in the snapshot.
    /// Only the server that holds the lock may call this.
    ///
    /// # Errors
    /// If the upload fails or the file is invalid. The server's state is unchanged after an error.
    pub fn stage(&self, current: Fingerprint, body: &mut dyn Read) -> Result<Zxid, Error> {
        self.stage_as(Stage::Staged, current, body)
    }

    fn stage_as(&self, stage: fn(Plan) -> Stage, current: Fingerprint, body: &mut dyn Read) -> Result<Zxid, Error> {
        let memory = Memory::find();
        let limit = memory.limit();
        let mut upload = NewFile::create(self.layout.beside(UPLOAD)).map_err(Error::Upload)?;
        let size = io::copy(&mut body.take(limit.saturating_add(1)), upload.file()).map_err(Error::Upload)?;
        if size > limit {
            return Err(Error::TooLarge(limit));
        }
        upload.file().rewind().map_err(Error::Upload)?;
        let summary = FileSummary::read(upload.file())?;
        if !could_hold(limit, summary.znodes, summary.data_bytes) {
            return Err(Error::TooLarge(limit));
        }
        if size <= MemoryPlan::of(memory.usage().left()).upload {
            upload.file().rewind().map_err(Error::Upload)?;
            self.read_staged(upload.file())?;
        }
        let origin = summary.origin(&mut ReadOnlyFolder::new(&self.layout.snapshots), current)?;
        record::save(&self.layout, Intent::Restore(stage(Plan { origin, log_id: process::random() })), Some(upload))?;
        Ok(summary.zxid)
    }

    fn read_staged(&self, file: &mut dyn Read) -> Result<State, Error> {
        let mut file = WithinMemory { file, memory: Memory::find(), unchecked: 0, is_exhausted: false };
        let read = timeline::read_file(&mut file, self.recovery.tree, self.limits);
        read.map_err(|error| if file.is_exhausted { Error::TooLarge(file.memory.limit()) } else { error.into() })
    }

    /// Removes an upload that a crash has interrupted.
    pub(super) fn remove_upload(&self) {
        // Ignore the error: usually there is no such file.
        let _ = fs::remove_file(self.layout.beside(UPLOAD));
    }
}

impl Locked<'_> {
    /// Restores the backup `file` in Apache's folder like an upload. The file stays as it is.
    pub(super) fn restore_backup(&self, file: &str) -> Result<(), Error> {
        tracing::info!(target: "import", file, "restoring the backup in {APACHE_FOLDER}");
        let current = timeline::fingerprint(self.read()?.1.tree.view());
        let [mut folder, _] = self.dir.apache_folders();
        with_file(&mut folder, file, |file| Ok(self.dir.stage_as(Stage::Copied, current, file)))??;
        self.finish_backup().map(drop)
    }

    /// Installs the staged copy of such a backup. Returns whether there was one.
    pub(super) fn finish_backup(&self) -> Result<bool, Error> {
        match self.install_staged()? {
            Some(Finished::Rejected(error)) => Err(error),
            finished => Ok(finished.is_some()),
        }
    }

    /// Installs the staged file, if there is one. After an error the file stays staged, and the server must not start.
    pub(super) fn install_staged(&self) -> Result<Option<Finished>, Error> {
        let layout = &self.dir.layout;
        let Some(intent @ Intent::Restore(stage @ (Stage::Staged(plan) | Stage::Copied(plan)))) = self.dir.intent()?
        else {
            return Ok(None);
        };
        let installed = self.install_file(intent, plan);
        allocator::release();
        let first = match installed {
            Err(error @ (Error::Invalid(_) | Error::TooLarge(_) | Error::NoSpace(_))) => {
                tracing::error!(target: "server", %error, "cannot restore the snapshot, keeping the old data");
                return record::end(layout).map(|()| Some(Finished::Rejected(error)));
            }
            installed => installed?,
        };
        // With this note, no later start asks about the backup again.
        if stage == Stage::Copied(plan)
            && let Some(apache) = self.dir.apache_summary()?
        {
            import_record::save(&mut *self.open_folder()?.disk, &Origin { apache, own: import_record::OTHER_STATE })?;
            self.dir.mark_used();
        }
        record::save(layout, Intent::Restore(Stage::Done { source: plan.origin.0, first }), None)?;
        tracing::warn!(target: "server", zxid = %first, "restored snapshot; the old files are kept as *.replaced");
        Ok(Some(Finished::Installed(first)))
    }

    fn install_file(&self, staged: Intent, plan: Plan) -> Result<Zxid, Error> {
        // Only one tree at a time fits into memory: first that of the stopped server, then the recovered one.
        allocator::release();
        let (mut folder, old) = self.read()?;
        drop(old);
        allocator::release();
        if let Some(zxid) = folder.resume(plan)? {
            return Ok(zxid);
        }
        let mut file = files::open(&self.dir.layout.beside(&staged.name())).map_err(Error::Upload)?;
        folder.install(plan, self.dir.read_staged(&mut file)?)
    }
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
            (self.unchecked, self.is_exhausted) = (0, usage.left() < MemoryPlan::of(usage.limit).upload_margin);
        }
        if self.is_exhausted {
            return Err(io::ErrorKind::OutOfMemory.into());
        }
        self.file.read(out).inspect(|len| self.unchecked += len)
    }
}
