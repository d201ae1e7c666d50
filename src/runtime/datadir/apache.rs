//! Compares this server's data with Apache's folder `version-2`; `storage::apache::import_record` has the rules. No backup that
//! an operator puts into that folder is ignored in silence.

use zoo_core::ids::Zxid;
use zoo_core::storage::StorageError;
use zoo_core::storage::apache::folder::{self, ReadError};
use zoo_core::storage::apache::import_record::{self, Decision, FolderSummary, Origin, OwnEnd};
use zoo_core::storage::apache::with_file;
use zoo_core::storage::intent::Intent;
use zoo_core::storage::snapshot::snapshot_zxid;
use zoo_core::storage::startup::{Comparison, Refusal};
use zoo_core::storage::timeline::FileSummary;

use super::error::{Error, cannot_be};
use super::guard::ApacheFolder;
use super::layout::{APACHE_FOLDER, FOLDER, USED, names};
use super::lock::{DataDir, Locked};
use crate::os::fs::files;
use crate::os::fs::read_only::ReadOnlyFolder;

/// The length of `snapshot.` and 16 digits.
const OWN_NAME_LEN: usize = 25;

impl Locked<'_> {
    /// Decides whether to use this server's own data folder or Apache's. Returns `None` if Apache's folder has no data.
    ///
    /// If `wants_end` is true, the function always reads this server's own folder to find where its history ends
    /// ([`Comparison::own`]). Otherwise, it reads that history only when the decision requires it.
    pub(super) fn compare(&self, wants_end: bool) -> Result<Option<Comparison>, Error> {
        let dir = self.dir;
        let Some(apache) = dir.apache_summary()? else { return Ok(None) };
        let (survey, is_outdated) = (dir.survey()?, dir.layout.beside(USED).exists());
        let is_guarded = survey.has_guard;
        // A start has emptied the folder. Unless an export has filled it, these files are new, even if they were imported.
        let is_refilled = !is_outdated && dir.layout.guarded().iter().any(ApacheFolder::is_marked);
        let disk = &mut *self.open_folder()?.disk;
        let origin = import_record::read(disk)?;
        if origin.is_none() && dir.has_lost_data_dir() {
            return Ok(None);
        }
        let is_noted = origin.is_some_and(|origin| origin.apache == apache);
        if is_noted && !is_refilled && !wants_end && survey.has_data() {
            let decision = Decision::Own;
            return Ok(Some(Comparison { decision, apache, own: None, is_outdated, is_guarded, lone_file: None }));
        }
        let (found, time) = dir.read_own(disk)?;
        let (zxid, time_ms) = (found.log.tail.end.zxid, time.map(|time| time.0));
        let own =
            (found.snapshot.is_some() || zxid > Zxid::ZERO).then_some(OwnEnd { zxid, epochs: found.epochs, time_ms });
        let is_member = dir.recovery.is_member;
        let is_exported = |origin: &&Origin| own.as_ref().is_some_and(|ours| ours.zxid == origin.own);
        let known = origin.as_ref().filter(|origin| !is_refilled || is_exported(origin));
        let has_backup = own.as_ref().is_some_and(|ours| import_record::has_backup(&apache, known, ours, is_outdated));
        // An import that was cut short and then interrupted has left data that differs from Apache's.
        let is_interrupted = origin.is_none() && matches!(survey.intent, Some(Intent::Import { .. }));
        // Even a log without later transactions ends the wait for it.
        let is_log_back = origin.zip(own.as_ref()).is_some_and(|(origin, ours)| {
            let has_waited = ours.epochs.has_damaged_files() && ours.zxid == origin.own;
            has_waited && origin.apache.log_end.is_none() && apache.log_end.is_some()
        });
        let decision = match import_record::decide(&apache, origin.as_ref(), own.as_ref(), is_member) {
            decision if is_interrupted && (has_backup || decision == Decision::Unknown) => Decision::Apache,
            Decision::Own | Decision::OwnInDoubt if has_backup => Decision::Backup,
            Decision::Own if is_log_back => Decision::Apache,
            decision => decision,
        };
        if let (Some(own), Decision::Own | Decision::OwnInDoubt, false) = (&own, decision, is_noted) {
            import_record::keep_own(disk, apache, own, is_member, decision == Decision::OwnInDoubt)?;
        }
        Ok(Some(Comparison { decision, apache, own, is_outdated, is_guarded, lone_file: dir.lone_file(&apache) }))
    }

    /// Checks that the next start would use this server's own data.
    ///
    /// # Errors
    /// If it would not, or if either folder cannot be read.
    pub fn check_own_is_newest(&self) -> Result<(), Error> {
        self.compare(false)?.map_or(Ok(()), |comparison| match comparison.decision {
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

    /// Whether an imported member has kept only `dataLogDir`. Apache's logs there are older than its own.
    fn has_lost_data_dir(&self) -> bool {
        let has_own_log = || names(&self.layout.log).is_ok_and(|all| all.iter().any(|name| name.starts_with("log.")));
        self.recovery.is_member && !self.layout.apache()[0].exists() && has_own_log()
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
    fn lone_file(&self, apache: &FolderSummary) -> Option<String> {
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
        if decision != Decision::OwnInDoubt {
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
