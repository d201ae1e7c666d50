//! Compares this server's data with Apache's folder `version-2`; `storage::startup` has the rules. No backup that
//! an operator puts into that folder is ignored in silence.

use std::fs;

use zoo_core::ids::Zxid;
use zoo_core::storage::StorageError;
use zoo_core::storage::apache::folder::{self, ReadError};
use zoo_core::storage::apache::import_record::{self, Decision, FolderSummary, OwnEnd};
use zoo_core::storage::apache::with_file;
use zoo_core::storage::disk::Disk;
use zoo_core::storage::intent::Intent;
use zoo_core::storage::snapshot::snapshot_zxid;
use zoo_core::storage::startup::{Comparison, Folders, Refusal};
use zoo_core::storage::timeline::FileSummary;

use super::error::{Error, cannot_be};
use super::guard::ApacheFolder;
use super::layout::{APACHE_FOLDER, FOLDER, USED, names};
use super::lock::{DataDir, Locked};
use crate::os::fs::files;
use crate::os::fs::read_only::ReadOnlyFolder;

/// The length of `snapshot.` and 16 digits.
const OWN_NAME_LEN: usize = 25;

/// No snapshot of an empty tree is longer.
const BLANK_LEN_MAX: u64 = 4096;

impl Locked<'_> {
    /// Like [`DataDir::compare`], and saves a choice of this server's folder.
    pub(super) fn compare_and_note(&self, wants_end: bool) -> Result<Option<Comparison>, Error> {
        let comparison = self.compare(wants_end)?;
        comparison.iter().filter(|it| it.keeps_own()).try_for_each(|it| self.note_own(it))?;
        Ok(comparison)
    }

    pub(super) fn compare(&self, wants_end: bool) -> Result<Option<Comparison>, Error> {
        self.dir.compare(wants_end, || Ok(self.open_folder()?.disk))
    }

    /// Saves in `origin` that this server's folder was chosen over Apache's.
    pub(super) fn note_own(&self, comparison: &Comparison) -> Result<(), Error> {
        let Some(own) = comparison.own.as_ref().filter(|_| !comparison.is_noted) else { return Ok(()) };
        let in_doubt = matches!(comparison.decision, Decision::OwnInDoubt);
        let disk = &mut *self.open_folder()?.disk;
        Ok(import_record::keep_own(disk, comparison.apache, own, self.dir.recovery.is_member, in_doubt)?)
    }

    /// Checks that the next start would use this server's own data.
    ///
    /// # Errors
    /// If it would not, or if either folder cannot be read.
    pub fn check_own_is_newest(&self) -> Result<(), Error> {
        self.compare_and_note(false)?.map_or(Ok(()), |comparison| match comparison.decision {
            Decision::Own | Decision::OwnInDoubt => Ok(()),
            Decision::Apache | Decision::Unknown => Err(Error::ApacheIsNewer(comparison.apache.last())),
            Decision::Backup => Err(Refusal::UnseenBackup(Box::new(comparison)).into()),
        })
    }
}

impl DataDir {
    /// Checks that a stopped server would start with the files in its own folder. Locks them only to compare them with
    /// Apache's, so a copy may be read-only.
    ///
    /// # Errors
    /// If it would not.
    pub fn check_is_current(&self) -> Result<(), Error> {
        self.check_finished(|_| false)?;
        self.survey()?.check_not_reset()?;
        if self.apache_summary()?.is_none() { Ok(()) } else { self.lock()?.check_own_is_newest() }
    }

    /// Gathers the facts for [`Folders::compare`]. Returns `None` if Apache's folder has no data that counts. `open` gives
    /// access to this server's files, which stay unchanged.
    pub(super) fn compare(
        &self,
        wants_end: bool,
        open: impl FnOnce() -> Result<Box<dyn Disk>, Error>,
    ) -> Result<Option<Comparison>, Error> {
        let Some(apache) = self.apache_summary()? else { return Ok(None) };
        let survey = self.survey()?;
        if (survey.has_data() || survey.has_guard) && survey.intent.is_none() && self.is_apache_blank() {
            return Ok(None);
        }
        let disk = &mut *open()?;
        let has_log = survey.log_files.iter().any(|name| name.starts_with("log."));
        let folders = Folders {
            apache,
            origin: import_record::read(disk)?,
            lone_file: self.lone_file(&apache),
            has_data: survey.has_data(),
            is_outdated: self.layout.beside(USED).exists(),
            is_guarded: survey.has_guard,
            is_marked: self.layout.guarded().iter().any(ApacheFolder::is_marked),
            is_importing: matches!(survey.intent, Some(Intent::Import { .. })),
            has_only_logs: has_log && !self.layout.apache()[0].exists(),
            is_member: self.recovery.is_member,
        };
        let read_own = || {
            let (found, time) = self.read_own(disk)?;
            let end = OwnEnd { zxid: found.log.tail.end.zxid, epochs: found.epochs, time_ms: time.map(|time| time.0) };
            Ok((found.snapshot.is_some() || end.zxid > Zxid::ZERO).then_some(end))
        };
        folders.compare(wants_end, read_own)
    }

    /// Whether Apache's folder has only an empty `snapshot.0`, which no import has read. Scripts for upgrades put that file
    /// into each folder without a snapshot (ZOOKEEPER-3056). It is nobody's backup.
    pub(super) fn is_apache_blank(&self) -> bool {
        let [mut snapshots, mut logs] = self.apache_folders();
        let Ok([(Zxid::ZERO, name)]) = <[_; 1]>::try_from(folder::snapshots(&mut snapshots).unwrap_or_default()) else {
            return false;
        };
        let len = fs::metadata(self.layout.apache()[0].join(&name)).map_or(u64::MAX, |file| file.len());
        let mut is_empty_tree =
            || with_file(&mut snapshots, &name, |file| FileSummary::read(file)).is_ok_and(|it| it.zxid <= Zxid::ZERO);
        (len == 0 || len <= BLANK_LEN_MAX && is_empty_tree())
            && folder::logs(&mut logs).is_ok_and(|names| names.is_empty())
            && folder::epochs(&mut snapshots) == Ok((None, None))
            && !self.layout.beside(USED).exists()
    }

    pub(super) fn apache_folders(&self) -> [ReadOnlyFolder; 2] {
        self.layout.apache().map(|folder| ReadOnlyFolder::optional(&folder))
    }

    /// Summarizes the data in Apache's snapshot and log folders. Returns `None` if they have no data. Fails if a file is
    /// unreadable or in the wrong folder, for example after a change of `dataLogDir`.
    pub(super) fn apache_summary(&self) -> Result<Option<FolderSummary>, ReadError> {
        if self.layout.is_flat() {
            return Ok(None);
        }
        let ([mut snapshots, mut logs], [one, other]) = (self.apache_folders(), self.layout.apache());
        let mut summary = || {
            if one != other
                && let Some((_, file)) =
                    folder::logs(&mut snapshots)?.into_iter().chain(folder::snapshots(&mut logs)?).next()
            {
                let what = "log files belong in dataLogDir/version-2, snapshots in dataDir/version-2".to_owned();
                return Err(StorageError::Foreign { file, offset: 0, what });
            }
            FolderSummary::of(&mut snapshots, &mut logs)
        };
        summary().map_err(ReadError::Storage)
    }

    /// The name of the newest snapshot, if it is a backup: no log continues it, and it has later transactions than its name
    /// says. An import would take the name for the zxid, and so give out old zxids again.
    ///
    /// A member of Apache's can leave such a file, but also has its epochs. Its own `snapshot.0` holds an empty tree.
    pub(super) fn lone_file(&self, apache: &FolderSummary) -> Option<String> {
        if apache.log_end.is_some() || apache.snapshot > Zxid::ZERO && apache.current.is_some() {
            return None;
        }
        let [mut folder, _] = self.apache_folders();
        let (named, name) = folder::snapshots(&mut folder).ok()?.pop()?;
        (with_file(&mut folder, &name, |file| FileSummary::read(file)).ok()?.zxid > named).then_some(name)
    }

    /// Call this when a start has chosen this server's folder over Apache's.
    pub(super) fn keep_using_own(&self, decision: Decision) {
        self.mark_used();
        if !matches!(decision, Decision::OwnInDoubt) {
            return;
        }
        tracing::warn!(
            target: "import",
            "this server's data folder {FOLDER} and Apache's {APACHE_FOLDER} have both changed. Using {FOLDER}, \
             which is newer but may lack writes that Apache acknowledged. This server will not vote until it has \
             synchronized with the leader"
        );
    }

    /// Writes a marker file to show that this server's folder `zoo-1` is complete and in use. From then on, Apache's folder
    /// `version-2` is outdated.
    pub(super) fn mark_used(&self) {
        let file = self.layout.beside(USED);
        let marked = files::create_empty(&file).map_err(cannot_be("created", &file));
        if let Err(error) = marked.and_then(|()| self.layout.guarded().iter().try_for_each(ApacheFolder::mark)) {
            tracing::warn!(
                target: "import",
                %error,
                "cannot create the file that marks Apache's data as outdated; if {FOLDER} is ever lost, this server may \
                 import old data from {APACHE_FOLDER}. Fix the error before the next restart"
            );
        }
    }

    /// Warns of snapshots that no server reads: those with a wrong name in Apache's folder, and Apache's in ours.
    pub(super) fn warn_of_stray_files(&self) {
        let snapshots = |folder| names(folder).into_iter().flatten().filter(|name| name.starts_with("snapshot."));
        let known = folder::snapshots(&mut self.apache_folders()[0]).unwrap_or_default();
        let (apache, own) = (self.layout.beside(APACHE_FOLDER), &self.layout.snapshots);
        let misnamed = snapshots(&apache).filter(|name| known.iter().all(|(_, other)| other != name));
        // Our own names may have a further suffix.
        let misplaced = snapshots(own).filter(|name| name.get(..OWN_NAME_LEN).and_then(snapshot_zxid).is_none());
        for file in misnamed.map(|name| apache.join(name)).chain(misplaced.map(|name| own.join(name))) {
            tracing::warn!(
                target: "import",
                file = %file.display(),
                "ignoring this file. To restore a backup, put it into {APACHE_FOLDER} as snapshot.0, with nothing beside it"
            );
        }
    }
}
