//! A data directory with its settings, and the lock that every change needs.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use zoo_core::quorum::Membership;
use zoo_core::storage::archive::Store;
use zoo_core::storage::disk::Disk;
use zoo_core::storage::intent::Intent;
use zoo_core::storage::startup::{Policy, Refusal, Role, Survey};
use zoo_core::storage::timeline::Limits;
use zoo_core::storage::{engine, later, recovery, salvage};

use super::error::{Error, cannot_be};
use super::has_log_file;
use super::layout::{APACHE_FOLDER, FOLDER, INITIALIZE, Layout, USED, free_name, has_data, names, restrict_like};
use super::record;
use crate::os::executor::inbox::Doorbell;
use crate::os::fs::disk::{self, DataDisk, FolderLock, LOCK_FILE};
use crate::os::fs::faulty::{Fault, FaultyDisk};
use crate::os::fs::mount::is_other_volume;
use crate::os::fs::read_only::ReadOnlyFolder;
use crate::os::fs::{files, owner};

/// What a server does about missing folders and data. The defaults are Apache's.
#[derive(Clone, Copy, Debug)]
pub struct Rules {
    /// `datadir.autocreate`: whether a server starts without `version-2` or `zoo-1` in `dataDir` or `dataLogDir`.
    pub creates_folders: bool,
    /// `db.autocreate`: whether a member may start without data.
    pub may_start_empty: bool,
    /// `snapshot.trust.empty`: whether Apache's log is imported although it has no snapshot.
    pub trusts_empty_snapshot: bool,
}

impl Default for Rules {
    fn default() -> Self {
        Self { creates_folders: true, may_start_empty: true, trusts_empty_snapshot: false }
    }
}

/// The data directory of one server, and the settings with which it is read and written.
#[derive(Clone, Debug)]
pub struct DataDir {
    /// The places of the files.
    pub layout: Layout,
    /// Who else has the data.
    pub role: Role,
    pub(crate) members: Option<Arc<Membership>>,
    /// The limits that the server sets for its clients.
    pub limits: Limits,
    pub(crate) rules: Rules,
    pub(crate) disk_options: disk::Options,
    pub(crate) fault: Option<Fault>,
    /// The options for recovery, at startup and after a truncation.
    pub(crate) recovery: recovery::Options,
    pub(crate) log: engine::Options,
    /// The id of a new log.
    pub(crate) log_id: u64,
    /// How long a member that has lost its epochs must stay down.
    pub(crate) time_to_forget_promises: Duration,
    pub(crate) archive: Option<Arc<dyn Store>>,
}

/// A data directory that no other process can use as long as this value exists.
pub struct Locked<'a> {
    pub(super) dir: &'a DataDir,
    locks: Vec<Arc<FolderLock>>,
}

/// An open data directory.
pub(crate) struct Folder {
    pub(crate) disk: Box<dyn Disk>,
    pub(crate) doorbell: Doorbell,
    pub(crate) refuses_direct: bool,
}

impl DataDir {
    /// Creates the folders if necessary, and locks them.
    ///
    /// # Errors
    /// If another process uses them, they cannot be created, or a later release has written their files.
    pub fn lock(&self) -> Result<Locked<'_>, Error> {
        self.check_may_create()?;
        // Otherwise the reads below could hang on the same disk, without a message.
        self.layout.own().into_iter().for_each(FolderLock::wait_for_orphaned_writes);
        self.refuse_later()?;
        let mut locked = Locked { dir: self, locks: Vec::new() };
        locked.lock_folders()?;
        Ok(locked)
    }

    pub(super) fn check_may_create(&self) -> Result<(), Error> {
        for (_, apache) in self.layout.own().into_iter().zip(self.layout.apache()).filter(|(own, _)| !own.is_dir()) {
            if !self.rules.creates_folders && !apache.is_dir() {
                return Err(Error::NoFolder(apache));
            } else if is_other_volume(&apache) {
                return Err(Error::BesideVolume(apache));
            }
        }
        Ok(())
    }

    pub(super) fn policy(&self) -> Policy<'_> {
        Policy {
            role: self.role,
            members: self.members.as_deref(),
            may_start_empty: self.rules.may_start_empty,
            has_archive: self.archive.is_some(),
        }
    }

    /// Changes nothing, and needs no lock.
    ///
    /// # Errors
    /// If a later release has written one of the files.
    pub fn refuse_later(&self) -> Result<(), Error> {
        let mut folders = self.layout.own().into_iter();
        Ok(folders.try_for_each(|folder| later::refuse(&mut ReadOnlyFolder::uncached(folder)))?)
    }

    /// Locks a directory whose data a command wants to use. Creates nothing if there is none.
    ///
    /// # Errors
    /// If the directory is in use, has no data or has lost its log, or if another operation is unfinished. One that the
    /// caller `completes` is no obstacle.
    pub fn lock_data(&self, completes: fn(Intent) -> bool) -> Result<Locked<'_>, Error> {
        self.check_finished(completes)?;
        if !self.survey()?.has_data() {
            return Err(Error::NoData);
        }
        let mut locked = self.lock()?;
        if locked.settle(completes)?.is_log_lost() { Err(Refusal::LogLost.into()) } else { Ok(locked) }
    }

    /// Whether the data is an ensemble member's, whatever the configuration says.
    ///
    /// # Errors
    /// If a folder cannot be read.
    pub fn belongs_to_ensemble(&self) -> Result<bool, Error> {
        Ok(self.survey()?.belongs_to_ensemble())
    }

    /// Whether someone has removed or emptied `version-2`, as for a reset, or the discard that follows has begun.
    ///
    /// # Errors
    /// If `dataDir` cannot be read.
    pub fn is_being_reset(&self) -> Result<bool, Error> {
        Ok(!self.layout.orphaned_markers().is_empty() || matches!(self.intent()?, Some(Intent::Discard { .. })))
    }

    /// The same directory, read with its epochs even if the configuration lists no members.
    #[must_use]
    pub const fn with_epochs(mut self) -> Self {
        self.recovery.is_member = true;
        self
    }

    /// The operation that has begun, if there is one.
    ///
    /// # Errors
    /// If `dataDir` cannot be read.
    pub fn intent(&self) -> Result<Option<Intent>, Error> {
        record::read(&self.layout)
    }

    /// Fails if an operation is unfinished, unless the caller `completes` it. In that state, an export could contain a
    /// part of the data, and an import would be lost.
    pub(super) fn check_finished(&self, completes: fn(Intent) -> bool) -> Result<Option<Intent>, Error> {
        match self.intent()? {
            Some(intent) if intent.blocks_others() && !completes(intent) => Err(Refusal::Unfinished(intent).into()),
            intent => Ok(intent),
        }
    }

    /// What the names of the files and the epochs show.
    pub(super) fn survey(&self) -> Result<Survey, Error> {
        let layout = &self.layout;
        let list = |folder| names(folder).map_err(cannot_be("read", folder));
        let (snapshot_files, log_files) = (list(&layout.snapshots)?, list(&layout.log)?);
        let nested = layout.own().into_iter().zip([&snapshot_files, &log_files]).find_map(|(folder, names)| {
            names.iter().filter(|name| name.starts_with(FOLDER)).map(|name| folder.join(name)).find(|it| it.is_dir())
        });
        // Files in their place are a backup, or Apache has run again. The comparison judges those.
        let is_refilled = layout.has_apache_files() && !self.is_apache_blank();
        Ok(Survey {
            nested: nested.filter(|_| !layout.is_flat()),
            intent: self.intent()?,
            has_initialize: layout.beside(INITIALIZE).exists(),
            // Recovery reports epochs that cannot be read.
            epochs: salvage::saved_epochs(&mut ReadOnlyFolder::new(&layout.snapshots)).ok().flatten(),
            has_guard: layout.has_guard(),
            witness: has_log_file::read(layout),
            orphaned_markers: if is_refilled { Vec::new() } else { layout.orphaned_markers() },
            snapshot_files,
            log_files,
            ..Survey::default()
        })
    }
}

impl Locked<'_> {
    fn lock_folders(&mut self) -> Result<(), Error> {
        let Layout { snapshots, log } = &self.dir.layout;
        self.lock_folder(log)?;
        if !disk::is_same(log, snapshots) {
            self.lock_folder(snapshots)?;
        }
        // This includes the folders that were set aside. An embedded server's directory is the application's.
        for parent in self.dir.layout.parents().into_iter().filter(|_| !self.dir.layout.is_flat()) {
            let is_set_aside = |name: &str| name.strip_prefix(APACHE_FOLDER).is_some_and(|rest| rest.starts_with('.'));
            owner::hide(parent, |name| name.starts_with(FOLDER) || is_set_aside(name));
        }
        Ok(())
    }

    fn lock_folder(&mut self, folder: &Path) -> Result<(), Error> {
        // The ring takes the first lock of a path. Any later one is on a folder that has been set aside.
        self.locks.insert(0, FolderLock::take(folder)?);
        Ok(())
    }

    /// Unlocks the folders, and leaves no lock file. `mv -T` can then put discarded data back.
    pub fn vacate(self) {
        for folder in self.dir.layout.own() {
            let _ = fs::remove_file(folder.join(LOCK_FILE));
        }
    }

    /// Opens and tests the folders. The result keeps them locked.
    pub(super) fn open_folder(&self) -> Result<Folder, Error> {
        let DataDir { layout, disk_options, fault, .. } = self.dir;
        let (snapshot_folder, locks) = (Some(layout.snapshots.clone()), self.locks.clone());
        let data_disk = DataDisk::open(&layout.log, &disk::Options { snapshot_folder, locks, ..disk_options.clone() })?;
        let (refuses_direct, doorbell) = (disk_options.direct && !data_disk.is_direct(), data_disk.doorbell());
        let disk: Box<dyn Disk> = match fault {
            Some(fault) => Box::new(FaultyDisk::new(data_disk, *fault)),
            None => Box::new(data_disk),
        };
        Ok(Folder { disk, doorbell, refuses_direct })
    }

    /// Prepares a command other than a start, and returns the survey. An interrupted import may have left a half of the
    /// old data, which no command must see.
    pub(super) fn settle(&mut self, completes: fn(Intent) -> bool) -> Result<Survey, Error> {
        self.dir.check_finished(completes)?;
        self.set_replaced_aside()?;
        self.dir.survey()
    }

    /// If an import is to replace this server's data, renames `zoo-1` to `zoo-1.until-ZXID` in both folders.
    pub(super) fn set_replaced_aside(&mut self) -> Result<(), Error> {
        let Some(Intent::Import { replaces: Some(last), promise }) = self.dir.intent()? else { return Ok(()) };
        let layout = &self.dir.layout;
        // An earlier build's record is inside the folder, and would move with it.
        record::save(layout, Intent::Import { replaces: Some(last), promise }, None)?;
        // If these stayed, a start after an interrupted import would find no data, and report it as lost.
        layout.unguard()?;
        record::remove_marker(&layout.beside(USED))?;
        self.set_own_aside(&format!("until-{:x}", last.0), &mut |_, to| {
            tracing::info!(
                target: "import",
                backup = %to.display(), "moved this server's previous data to a backup folder before the import"
            );
        })?;
        record::save(layout, Intent::Import { replaces: None, promise }, None)
    }

    /// Replaces each `zoo-1` that has data with an empty, locked folder. Calls `report` with the old and the new path.
    pub(super) fn set_own_aside(&mut self, suffix: &str, report: &mut dyn FnMut(&Path, &Path)) -> Result<(), Error> {
        for folder in self.dir.layout.own().into_iter().rev() {
            if has_data(folder) {
                let target = set_aside(folder, suffix)?;
                report(folder, &target);
                // The operator may have restricted the folder, and the new data is no less secret.
                let created = owner::create_folders(folder).and_then(|()| restrict_like(folder, &target));
                created.map_err(cannot_be("created", folder))?;
                self.lock_folder(folder)?;
            }
            // An interrupted run may have renamed the folder without a sync.
            files::sync_parent(folder).map_err(cannot_be("synced", folder))?;
        }
        Ok(())
    }
}

/// Adds a suffix to the name of a file or folder, and returns its new path. The caller must sync the parent.
pub(super) fn set_aside(path: &Path, suffix: &str) -> Result<PathBuf, Error> {
    let target = free_name(&path.with_added_extension(suffix));
    fs::rename(path, &target).map_err(cannot_be("set aside", path))?;
    Ok(target)
}
