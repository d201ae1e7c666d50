//! Imports Apache's data, at a start or with `zoo-server import`. Apache's files stay in place until the
//! server starts. This server's old data is renamed, and never deleted.

use zoo_core::ids::Zxid;
use zoo_core::storage::apache::folder::{self, Damage, Found, ReadError};
use zoo_core::storage::apache::import::{self, Import, epochs_of};
use zoo_core::storage::apache::import_record::{self, Decision, FolderSummary};
use zoo_core::storage::epochs::Epochs;
use zoo_core::storage::intent::{Intent, Promise, Stage};
use zoo_core::storage::recovery;
use zoo_core::storage::startup::{self, Comparison, Refusal};
use zoo_core::wire::trust::Trust;

use super::error::Error;
use super::layout::{APACHE_FOLDER, INITIALIZE, restrict_like};
use super::load::{pacer, progress_log};
use super::lock::{DataDir, Locked};
use super::record;
use crate::os::process;
use crate::os::process::allocator;

/// The folder that the operator has chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Preferred {
    /// `version-2`.
    Apache,
    /// `zoo-1`.
    Own,
}

/// What [`DataDir::import`] has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Imported {
    /// Nothing, because this server's folder has the newest data.
    Nothing,
    /// It has saved the choice of this server's folder.
    Own,
    /// It has imported Apache's data.
    Apache,
}

/// The data in Apache's folder.
pub struct Reading {
    /// The state, and the problems of the files.
    pub found: Found,
    /// Whether a start would import it, and how complete it is.
    pub verdict: Result<startup::Import, Refusal>,
    /// The epochs, if this server is a member.
    epochs: Option<Epochs>,
}

impl Reading {
    /// One line for the operator.
    pub fn text(&self) -> String {
        let Self { found, epochs, .. } = self;
        let view = found.tree.view();
        let snapshot = found.snapshot.as_ref().map_or("no snapshot", |(_, name)| name);
        let digest = if found.digest_mismatches.0 > 0 { "; the digest DIFFERS" } else { "" };
        let dropped = if found.dropped > 0 {
            format!("; {} later transactions are NOT imported", found.dropped)
        } else {
            String::new()
        };
        let epochs =
            epochs.as_ref().map(|epochs| format!(", epoch {}, accepted {}", epochs.current.0, epochs.accepted.0));
        format!(
            "{} znodes and {} sessions at {}{}, from {snapshot} and {} transactions in {} log files{digest}{dropped}",
            view.node_count(),
            found.sessions.len(),
            view.zxid(),
            epochs.unwrap_or_default(),
            found.transactions,
            found.logs
        )
    }
}

impl DataDir {
    /// Imports Apache's data if it is newer or `preferred`, without the transactions after `cut_at`.
    ///
    /// # Errors
    /// If the operator must choose, either folder cannot be read, or the disk fails.
    pub fn import(&self, preferred: Option<Preferred>, cut_at: Option<Zxid>) -> Result<Imported, Error> {
        let mut locked = self.lock()?;
        let survey = locked.settle(|intent| matches!(intent, Intent::Restore(Stage::Copied(_))))?;
        // Without its log, our folder would look older than it is.
        if survey.is_log_lost() && preferred != Some(Preferred::Apache) {
            return Err(Refusal::LogLost.into());
        }
        if locked.finish_backup()? && preferred != Some(Preferred::Own) {
            return Ok(Imported::Apache);
        }
        let comparison =
            locked.compare_and_note(preferred.is_some() || cut_at.is_some())?.ok_or(Error::NoApacheData)?;
        let is_own = comparison.keeps_own();
        let last = comparison.own.as_ref().map(|end| end.zxid);
        // Restoring the same backup again would begin another timeline.
        let is_restored =
            matches!(survey.intent, Some(Intent::Restore(Stage::Done { first, .. })) if Some(first) == last);
        let imported = match (preferred, &comparison.own) {
            (Some(Preferred::Own), None) => return Err(Error::NoData),
            (Some(Preferred::Own), Some(own)) if !is_own => {
                let is_member = self.recovery.is_member;
                let in_doubt = is_member && !matches!(comparison.decision, Decision::Backup);
                record::end(&self.layout)?;
                import_record::keep_own(&mut *locked.open_folder()?.disk, comparison.apache, own, is_member, in_doubt)?;
                self.mark_used();
                Imported::Own
            }
            (Some(Preferred::Apache), _) if !(is_own && is_restored) => Imported::Apache,
            (None, _) if comparison.needs_import(self.role)? => Imported::Apache,
            (None, _) if cut_at.is_some_and(|cut_at| Some(cut_at) != last) => return Err(Error::NothingToCut),
            _ => Imported::Nothing,
        };
        if imported == Imported::Apache {
            locked.import_data(&comparison, cut_at)?;
        } else if matches!(survey.intent, Some(Intent::Import { .. })) {
            self.mark_used();
            record::end(&self.layout)?;
        }
        Ok(imported)
    }

    /// Reads Apache's data as an import would, and changes nothing.
    ///
    /// # Errors
    /// If there is none, or it cannot be imported.
    pub fn check_import(&self, cut_at: Option<Zxid>) -> Result<Reading, Error> {
        self.read_apache(&self.apache_summary()?.ok_or(Error::NoApacheData)?, cut_at)
    }

    /// Reads Apache's data. If this server is an ensemble member, it also reads the epochs. A member tolerates a corrupted
    /// or missing record: it stops reading there, and later gets the remaining transactions from the leader.
    ///
    /// Such a member helps to elect only a leader that has those transactions. If all members lack them, they wait until
    /// the operator brings them back, or creates `initialize`.
    pub(super) fn read_apache(&self, apache: &FolderSummary, cut_at: Option<Zxid>) -> Result<Reading, Error> {
        let [folder, log_folder] = self.layout.apache();
        let is_member = self.recovery.is_member;
        // Apache creates its log folder at its first start. If that folder is missing, its volume is probably not mounted.
        let is_mounted = log_folder.exists();
        let is_accepted = cut_at.is_some() || self.layout.beside(INITIALIZE).exists();
        if !is_mounted && !is_member && !is_accepted && !self.is_single_backup(apache) {
            return Err(Error::NoApacheLog);
        }
        let damage = cut_at.map_or(if is_member { Damage::StopBefore } else { Damage::Refuse }, Damage::CutAt);
        let how = folder::Options { tree: self.recovery.tree, damage, trusts_empty: self.rules.trusts_empty_snapshot };
        let [mut snapshots, mut logs] = self.apache_folders();
        let mut found =
            folder::read(&mut snapshots, &mut logs, &how, &mut progress_log())?.ok_or(Error::NoApacheData)?;
        let is_planted = self.is_single_backup(apache) || folder == log_folder && self.has_only_a_snapshot(apache);
        if is_planted {
            found.loss_warnings.clear();
        } else if !is_mounted && found.loss_warnings.is_empty() {
            found.loss_warnings.push(format!("{} does not exist. Is dataLogDir mounted?", log_folder.display()));
        }
        log_findings(&found);
        // A member cannot tell whether the others have got the same file.
        let is_chosen = is_planted && apache.snapshot > Zxid::ZERO;
        let verdict = match startup::Import::judge(&found, self.role, is_accepted) {
            Ok(startup::Import::Whole) if is_chosen => Ok(startup::Import::Accepted),
            verdict => verdict,
        };
        let last = found.tree.view().zxid();
        let epochs = is_member.then(|| epochs_of(apache, last)).transpose().map_err(ReadError::Storage)?;
        let epochs = epochs.map(|epochs| match verdict {
            Ok(startup::Import::Whole) => epochs,
            Ok(startup::Import::Accepted) => epochs.after_loss(last),
            Ok(startup::Import::Lacking(_)) | Err(_) => {
                Epochs { damaged_through: apache.last().max(Zxid(last.0.saturating_add(1))), ..epochs.after_loss(last) }
            }
        });
        Ok(Reading { found, verdict, epochs })
    }

    /// Whether Apache's folder has nothing but a backup. Beside other snapshots, such a file is the newest one of a server
    /// whose log is missing.
    pub(super) fn is_single_backup(&self, apache: &FolderSummary) -> bool {
        self.has_one_snapshot() && self.lone_file(apache).is_some()
    }

    /// Whether nothing shows that a server has run on this file. Operators restore a snapshot by putting it there alone.
    fn has_only_a_snapshot(&self, apache: &FolderSummary) -> bool {
        let [_, mut logs] = self.apache_folders();
        self.has_one_snapshot()
            && apache.current.is_none()
            && folder::logs(&mut logs).is_ok_and(|names| names.is_empty())
    }

    fn has_one_snapshot(&self) -> bool {
        let [mut snapshots, _] = self.apache_folders();
        folder::snapshots(&mut snapshots).is_ok_and(|names| names.len() == 1)
    }

    /// Checks that the newest of Apache's snapshots may be restored, although no log continues it.
    pub(super) fn check_backup(&self, apache: &FolderSummary, cut_at: Option<Zxid>) -> Result<(), Error> {
        if self.is_single_backup(apache) {
            return Ok(());
        }
        match self.read_apache(apache, cut_at)?.verdict? {
            // A restore would make the member vote.
            startup::Import::Lacking(problem) => Err(Refusal::ImportLoss(problem).into()),
            startup::Import::Whole | startup::Import::Accepted => Ok(()),
        }
    }

    /// Makes this server's folders as private as Apache's.
    fn restrict_access(&self) {
        for (own, apache) in self.layout.own().into_iter().zip(self.layout.apache()) {
            if let Err(error) = restrict_like(own, &apache) {
                tracing::warn!(
                    target: "import",
                    folder = %own.display(), %error,
                    "cannot restrict access to this server's data folder; other users may be able to read the imported \
                     data. Give the folder the same permissions as Apache's {APACHE_FOLDER} folder"
                );
            }
        }
    }
}

impl Locked<'_> {
    /// Imports Apache's data folder, `version-2`. If this server's own folder, `zoo-1`, already has data, `zoo-1` is
    /// renamed first.
    pub(super) fn import_data(&mut self, comparison: &Comparison, cut_at: Option<Zxid>) -> Result<(), Error> {
        let (dir, apache) = (self.dir, comparison.apache);
        if let Some(file) = &comparison.lone_file {
            dir.check_backup(&apache, cut_at)?;
            dir.restrict_access();
            return self.restore_backup(file);
        }
        tracing::info!(target: "import", zxid = %apache.last(), "importing Apache's data folder {APACHE_FOLDER}");
        let mut reading = dir.read_apache(&apache, cut_at)?;
        reading.verdict.clone()?;
        let mut promise = match dir.intent()? {
            Some(Intent::Import { promise, .. }) => promise,
            _ => Promise::default(),
        };
        if let Some(epochs) = &mut reading.epochs {
            promise.is_in_doubt |= comparison.has_lost_own();
            if let Some(own) = &comparison.own {
                promise.accepted = promise.accepted.max(own.epochs.accepted);
                // Newer data does not remove a doubt, and `--use version-2` can import data that is older than ours.
                promise.is_in_doubt |=
                    own.epochs.trust != Trust::Complete || apache.rank() < (own.epochs.current, own.zxid);
            }
            epochs.accepted = epochs.accepted.max(promise.accepted);
            epochs.trust = if promise.is_in_doubt { Trust::Recovering } else { epochs.trust };
        }
        let replaces = comparison.own.as_ref().map(|end| end.zxid);
        record::save(&dir.layout, Intent::Import { replaces, promise }, None)?;
        self.set_replaced_aside()?;
        dir.restrict_access();
        let text = reading.text();
        self.install_import(Import { found: reading.found, epochs: reading.epochs, apache })?;
        dir.mark_used();
        record::end(&dir.layout)?;
        tracing::info!(target: "import", "imported {APACHE_FOLDER}: {text}");
        Ok(())
    }

    /// Writes the imported state to our folder, which must have no data.
    fn install_import(&self, import: Import) -> Result<(), Error> {
        let disk = &mut *self.open_folder()?.disk;
        let settings = recovery::Options { is_member: false, ..self.dir.recovery.clone() };
        let log = recovery::recover(disk, &settings, &mut |_| {})?.log;
        assert!(
            log.tail.end.zxid == Zxid::ZERO,
            "the data directory is not empty: it must be moved aside before the import"
        );
        let mut is_due = pacer();
        let mut progress = || {
            if is_due() {
                tracing::info!(target: "import", "still importing Apache ZooKeeper's data: writing the snapshot");
            }
        };
        import::install(
            disk,
            import,
            &log,
            self.dir.log.clone(),
            [process::random(), process::random()],
            &mut progress,
        )?;
        allocator::release();
        Ok(())
    }
}

fn log_findings(found: &Found) {
    for what in &found.unfinished {
        tracing::info!(target: "import", what, "skipped what Apache was writing when it stopped; no action is needed");
    }
    for warning in &found.warnings {
        tracing::warn!(
            target: "import",
            problem = %warning, "skipped a damaged snapshot in Apache's {APACHE_FOLDER}, continuing the import"
        );
    }
    if let count @ 1.. = found.deleted_ephemerals {
        tracing::info!(target: "import", count, "not importing ephemeral znodes whose session no longer exists");
    }
    for doubt in &found.loss_warnings {
        tracing::error!(
            target: "import",
            problem = %doubt,
            "data in {APACHE_FOLDER} may be incomplete; acknowledged writes may be missing from the import"
        );
    }
    if let (mismatches @ 1.., Some(first)) = found.digest_mismatches {
        tracing::error!(
            target: "import",
            mismatches, first_zxid = %first,
            "tree digest differs from the digest in Apache's log; the imported data may be corrupted"
        );
    }
}
