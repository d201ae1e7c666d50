//! Decides between this server's folder and Apache's. `apache::import_record` compares the two histories.

use super::Refusal;
use super::Role;
use crate::storage::apache::import_record::{self, Decision, FolderSummary, Origin, OwnEnd};

/// What is known of both folders before this server's data is read.
#[derive(Clone, Debug)]
pub struct Folders {
    /// A summary of Apache's folder.
    pub apache: FolderSummary,
    /// The `origin` file in this server's folder.
    pub origin: Option<Origin>,
    /// See [`Comparison::lone_file`].
    pub lone_file: Option<String>,
    /// Whether this server's folder has data.
    pub has_data: bool,
    /// See [`Comparison::is_outdated`].
    pub is_outdated: bool,
    /// See [`Comparison::is_guarded`].
    pub is_guarded: bool,
    /// Whether a marker says that `version-2` once had the guard.
    pub is_marked: bool,
    /// Whether an import has begun, and has not ended.
    pub is_importing: bool,
    /// Whether this server has a log, but no `version-2` in `dataDir`.
    pub has_only_logs: bool,
    /// Whether this server is an ensemble member.
    pub is_member: bool,
}

/// The result of comparing this server's data folder with Apache's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Comparison {
    /// Which folder to use.
    pub decision: Decision,
    /// A summary of Apache's data folder: its epochs, its newest snapshot and the end of its log.
    pub apache: FolderSummary,
    /// Where the transaction history in this server's own folder ends. `None` if that folder has no data or was not
    /// read.
    pub own: Option<OwnEnd>,
    /// Whether the `origin` file describes Apache's folder as it is.
    pub is_noted: bool,
    /// Whether this server has used its own folder since the last import or export.
    pub is_outdated: bool,
    /// Whether the [`GUARD`](super::GUARD) lies beside Apache's files. They may then be from before the migration, in an
    /// old copy.
    pub is_guarded: bool,
    /// The name of Apache's newest snapshot, if it is a backup that no log continues.
    pub lone_file: Option<String>,
}

impl Folders {
    /// Compares the folders. Returns `None` if Apache's does not count. `read_own` finds the end of this server's history,
    /// which takes long. It is called only if the decision depends on it, or if the caller `wants_end`.
    ///
    /// # Errors
    /// Those of `read_own`.
    pub fn compare<E>(
        self,
        wants_end: bool,
        read_own: impl FnOnce() -> Result<Option<OwnEnd>, E>,
    ) -> Result<Option<Comparison>, E> {
        // An imported member has kept only `dataLogDir`. Apache's logs there are older than its own.
        if self.origin.is_none() && self.is_member && self.has_only_logs {
            return Ok(None);
        }
        let is_noted = self.origin.is_some_and(|origin| origin.apache == self.apache);
        let is_clear = is_noted && !self.is_refilled() && !wants_end && self.has_data;
        let own = if is_clear { None } else { read_own()? };
        let decision = if is_clear { Decision::Own } else { self.decide(own.as_ref()) };
        let Self { apache, is_outdated, is_guarded, lone_file, .. } = self;
        Ok(Some(Comparison { decision, apache, own, is_noted, is_outdated, is_guarded, lone_file }))
    }

    /// Whether a start has emptied Apache's folder. Unless an export has filled it, its files are new, even if they were
    /// imported.
    const fn is_refilled(&self) -> bool {
        self.is_marked && !self.is_outdated
    }

    fn decide(&self, own: Option<&OwnEnd>) -> Decision {
        let Self { apache, origin, .. } = self;
        let is_exported = |origin: &&Origin| own.is_some_and(|ours| ours.zxid == origin.own);
        let known = origin.as_ref().filter(|origin| !self.is_refilled() || is_exported(origin));
        let has_backup = own.is_some_and(|ours| import_record::has_backup(apache, known, ours, self.is_outdated));
        // An import that was cut short and then interrupted has left data that differs from Apache's.
        let is_interrupted = origin.is_none() && self.is_importing;
        // Even a log without later transactions ends the wait for it.
        let is_log_back = origin.zip(own).is_some_and(|(origin, ours)| {
            let has_waited = ours.epochs.has_damaged_files() && ours.zxid == origin.own;
            has_waited && origin.apache.log_end.is_none() && apache.log_end.is_some()
        });
        match import_record::decide(apache, origin.as_ref(), own, self.is_member) {
            decision if is_interrupted && (has_backup || decision == Decision::Unknown) => Decision::Apache,
            Decision::Own | Decision::OwnInDoubt if has_backup => Decision::Backup,
            Decision::Own if is_log_back => Decision::Apache,
            decision => decision,
        }
    }
}

impl Comparison {
    /// Whether this server's folder is the one to use.
    pub const fn keeps_own(&self) -> bool {
        matches!(self.decision, Decision::Own | Decision::OwnInDoubt)
    }

    /// Whether this server's folder was in use and is now empty.
    pub fn has_lost_own(&self) -> bool {
        self.own.is_none() && (self.is_outdated || self.is_guarded)
    }

    /// Whether Apache's data replaces this server's, unless the operator has chosen.
    ///
    /// # Errors
    /// If only the operator can choose.
    pub fn needs_import(&self, role: Role) -> Result<bool, Refusal> {
        // A member just does not vote until it has caught up. But a restored backup would make it vote, and all
        // members may have got the same old copy.
        let is_copy = self.lone_file.is_some() || self.is_guarded;
        let needs_consent = self.has_lost_own() && (role == Role::Standalone || is_copy);
        match self.decision {
            Decision::Own | Decision::OwnInDoubt => Ok(false),
            Decision::Apache if needs_consent => Err(Refusal::OwnLost),
            Decision::Apache => Ok(true),
            Decision::Unknown => Err(Refusal::Diverged(Box::new(self.clone()))),
            Decision::Backup => Err(Refusal::UnseenBackup(Box::new(self.clone()))),
        }
    }
}
