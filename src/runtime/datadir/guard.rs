//! Keeps `version-2` truthful. People take that folder for the data: they remove it for a reset, copy it as a backup, and
//! start Apache on it.
//!
//! While the data is in `zoo-1`, the folder therefore holds no data of Apache's, but a guard on which no server starts. A
//! marker beside the folder says that it had the guard or the data, so that a start can tell that someone has emptied it.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use zoo_core::ids::Zxid;
use zoo_core::storage::apache::folder;
use zoo_core::storage::startup::{GUARD, is_data};

use super::error::{Error, cannot_be};
use super::layout::{APACHE_FOLDER, FOLDER, Layout, free_name, names, restrict_like};
use super::record::remove_marker;
use crate::os::clock;
use crate::os::fs::lease::has_writer;
use crate::os::fs::mount::is_mount_point;
use crate::os::fs::read_only::ReadOnlyFolder;
use crate::os::fs::{files, owner};

const EXIT_TIME_MAX: Duration = Duration::from_secs(2);

const MARKER: &str = "zoo-1.guarded";
const README: &str = "README.zoo-server";

/// The content of both [`README`] and [`GUARD`].
const TEXT: &str = "\
This folder has no current data, and a copy of it is no backup.
zoo-server keeps the data in zoo-1, beside this folder, in dataDir and dataLogDir.

The file log.7fffffffffffffff. keeps Apache ZooKeeper from starting without that data.
Do not remove it. Stop zoo-server first for each of these:

To return to Apache ZooKeeper:  zoo-server export ZOO_CFG
To start again without data:    remove this folder, and run zoo-server discard ZOO_CFG

To back the data up, run zoo-server backup create, or copy all of dataDir and dataLogDir.
";

/// One folder `version-2`.
#[derive(Clone, Debug)]
pub(super) struct ApacheFolder {
    pub(super) path: PathBuf,
}

impl Layout {
    /// Each `version-2` once, that of the log first.
    pub(super) fn guarded(&self) -> Vec<ApacheFolder> {
        let mut paths: Vec<_> = self.apache().into_iter().rev().filter(|_| !self.is_flat()).collect();
        paths.dedup();
        paths.into_iter().map(|path| ApacheFolder { path }).collect()
    }

    /// Whether a `version-2` says that the data is in `zoo-1`.
    pub(super) fn has_guard(&self) -> bool {
        self.guarded().iter().any(|folder| [GUARD, README].iter().any(|name| folder.path.join(name).exists()))
    }

    /// Whether a `version-2` has a log or a snapshot.
    pub(super) fn has_apache_files(&self) -> bool {
        self.guarded().iter().any(|folder| !histories(&folder.path).is_ok_and(|names| names.is_empty()))
    }

    /// The markers of the guards that someone has removed.
    pub(super) fn orphaned_markers(&self) -> Vec<PathBuf> {
        self.guarded().iter().filter(|folder| folder.has_lost_guard()).map(ApacheFolder::marker).collect()
    }

    /// Fails if Apache's server still writes its log. One that has just been killed gets a moment to end.
    pub(super) fn check_apache_is_stopped(&self) -> Result<(), Error> {
        let deadline = clock::now() + EXIT_TIME_MAX;
        while let Some(log) = self.running_apache() {
            if clock::now() >= deadline {
                return Err(Error::ApacheRuns(log));
            }
            thread::sleep(EXIT_TIME_MAX / 100);
        }
        Ok(())
    }

    /// The log file to which Apache's server writes, if it runs.
    pub(super) fn running_apache(&self) -> Option<PathBuf> {
        let [_, folder] = self.apache();
        let (_, newest) = folder::logs(&mut ReadOnlyFolder::optional(&folder)).ok()?.pop()?;
        Some(folder.join(newest)).filter(|log| !self.is_flat() && has_writer(log))
    }

    /// Removes the markers, and then the guards.
    pub(super) fn unguard(&self) -> Result<(), Error> {
        self.guarded().iter().filter(|it| it.is_marked()).try_for_each(|it| remove_marker(&it.marker()))?;
        self.remove_guards()
    }

    /// Lets Apache start. The markers stay, because `zoo-1` would be outdated after a later reset.
    pub(super) fn remove_guards(&self) -> Result<(), Error> {
        let files = self.guarded().into_iter().flat_map(|folder| [README, GUARD].map(|name| folder.path.join(name)));
        files.filter(|file| file.exists()).try_for_each(|file| remove_marker(&file))
    }
}

impl ApacheFolder {
    pub(super) fn marker(&self) -> PathBuf {
        self.path.with_file_name(MARKER)
    }

    pub(super) fn is_marked(&self) -> bool {
        self.marker().exists()
    }

    pub(super) fn has_lost_guard(&self) -> bool {
        self.is_marked() && !self.path.join(GUARD).exists()
    }

    pub(super) fn create(&self) -> Result<(), Error> {
        owner::create_folders(&self.path).map_err(cannot_be("created", &self.path))?;
        owner::hand_over(&self.path);
        Ok(())
    }

    /// Writes the guard, and then its marker. `last` is the last zxid of this server.
    pub(super) fn guard(&self, last: Zxid) -> Result<(), Error> {
        self.create()?;
        let write = || {
            let mut missing = [README, GUARD].map(|name| self.path.join(name)).into_iter().filter(|it| !it.exists());
            missing.try_for_each(|file| files::replace(&file, TEXT.as_bytes(), 0o644, || Ok(())))
        };
        let written = write().or_else(|error| {
            // The folder may belong to the user that has run Apache. Its parent is ours.
            if error.kind() != ErrorKind::PermissionDenied || self.is_elsewhere() {
                return Err(error);
            }
            fs::rename(&self.path, free_name(&self.kept(last)))?;
            owner::create_folders(&self.path).and_then(|()| write())
        });
        written.map_err(cannot_be("written", &self.path))?;
        self.mark()
    }

    pub(super) fn mark(&self) -> Result<(), Error> {
        files::create_empty(&self.marker()).map_err(cannot_be("created", &self.marker()))
    }

    /// Keeps jobs that delete old files away from the guard. The next start would take its loss for a reset.
    pub(super) fn touch(&self) {
        for file in [self.path.join(GUARD), self.path.join(README), self.marker()] {
            // Only the owner may do that, and the files may be missing.
            let _ = files::touch(&file);
        }
    }

    /// Whether the folder may be on another volume than its parent.
    fn is_elsewhere(&self) -> bool {
        self.path.is_symlink() || is_mount_point(&self.path)
    }

    /// The path of a folder from and to which the files of this one can be renamed.
    pub(super) fn nearby(&self, name: &str) -> PathBuf {
        if self.is_elsewhere() { self.path.join(name) } else { self.path.with_file_name(name) }
    }

    fn kept(&self, last: Zxid) -> PathBuf {
        self.nearby(&format!("{APACHE_FOLDER}.until-{:x}", last.0))
    }

    fn unnamed(&self) -> PathBuf {
        self.nearby(&format!(".incomplete.{APACHE_FOLDER}.until"))
    }

    /// Whether a crash has interrupted [`Self::clear`].
    pub(super) fn is_half_cleared(&self) -> bool {
        self.unnamed().exists()
    }

    /// Where the imported files are, if this server has written nothing since. They were the first to move at this zxid.
    pub(super) fn imported(&self, last: Zxid) -> Result<PathBuf, Error> {
        if self.is_half_cleared() {
            self.clear(last)?;
        }
        Ok(Some(self.kept(last)).filter(|kept| kept.exists()).unwrap_or_else(|| self.path.clone()))
    }

    /// Moves Apache's files into a new folder `version-2.until-ZXID`, and returns that, if there were any. The folder
    /// itself stays, because it may be a link, a mount point or a part of an image.
    pub(super) fn clear(&self, last: Zxid) -> Result<Option<PathBuf>, Error> {
        let unnamed = self.unnamed();
        let clear = || {
            let names = oldest_first(&self.path)?;
            if names.is_empty() && !unnamed.exists() {
                return Ok(None);
            }
            owner::create_folders(&unnamed)?;
            [&self.path, &self.path.with_file_name(FOLDER)]
                .iter()
                .try_for_each(|like| restrict_like(&unnamed, like))?;
            move_files(&names, &self.path, &unnamed)?;
            let kept = free_name(&self.kept(last));
            fs::rename(&unnamed, &kept)?;
            files::sync_parent(&kept).map(|()| Some(kept))
        };
        clear().map_err(cannot_be("emptied", &self.path))
    }

    /// Moves the files of `source` into this folder, and removes `source`.
    pub(super) fn fill_from(&self, source: &Path) -> Result<(), Error> {
        let fill = || {
            let mut names = oldest_first(source)?;
            names.reverse();
            move_files(&names, source, &self.path)?;
            fs::remove_dir(source)
        };
        fill().map_err(cannot_be("filled", &self.path))
    }
}

/// The names of Apache's files in the order of a purge: the log, the snapshots, and then the rest. A crash while they move
/// leaves a folder that looks purged, and so is not taken for a backup.
fn oldest_first(path: &Path) -> io::Result<Vec<String>> {
    let (known, mut rest) = (histories(path)?, names(path)?);
    rest.retain(|name| is_data(name) && !known.contains(name));
    Ok([known, rest].concat())
}

/// The names of the log's files and then of the snapshots, by their zxids.
fn histories(path: &Path) -> io::Result<Vec<String>> {
    let mut disk = ReadOnlyFolder::optional(path);
    let lists =
        [folder::logs(&mut disk).map_err(io::Error::other)?, folder::snapshots(&mut disk).map_err(io::Error::other)?];
    Ok(lists.into_iter().flatten().map(|(_, name)| name).collect())
}

fn move_files(names: &[String], from: &Path, to: &Path) -> io::Result<()> {
    names.iter().try_for_each(|name| fs::rename(from.join(name), to.join(name)))?;
    [to, from].iter().try_for_each(|folder| files::sync_parent(&folder.join(GUARD)))
}
