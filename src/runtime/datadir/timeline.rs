//! Starts a new timeline in a stopped server's folder. `storage::timeline` validates and installs the state, and this
//! module makes the work safe against crashes.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use zoo_core::ids::{SessionId, Zxid};
use zoo_core::storage::epochs::Epochs;
use zoo_core::storage::intent::{Intent, Stage};
use zoo_core::storage::recovery::{self, Recovered};
use zoo_core::storage::snapshot::snapshot_name;
use zoo_core::storage::timeline::{self, Outcome, Plan, Replaced, State};
use zoo_core::time::WallTime;
use zoo_core::tree::Tree;

use super::archived;
use super::error::{Error, cannot_be};
use super::layout::has_data;
use super::load::pacer;
use super::lock::{DataDir, Folder, Locked};
use super::record;
use crate::os::process;

/// What a stopped server would start with.
pub struct Contents {
    /// The znodes, with every record of the log applied.
    pub tree: Tree,
    /// The timeout of each session, in milliseconds.
    pub sessions: BTreeMap<SessionId, i32>,
    /// The saved epochs of a member.
    pub epochs: Epochs,
    /// The time of the last transaction. `None` if the log has no record.
    pub time: Option<WallTime>,
    /// The first transaction after which the tree's digest differs from the logged one.
    pub first_mismatch: Option<Zxid>,
}

/// The open folder of a stopped server, whose data may be replaced.
pub struct Stopped<'a> {
    dir: &'a DataDir,
    folder: Folder,
    old: Replaced,
}

/// The locked folders of a restore that has begun.
pub(super) struct Restoring<'a> {
    pub(super) locked: Locked<'a>,
    /// How far an earlier attempt has come.
    pub(super) earlier: Option<Stage>,
    /// The folders that did not exist.
    missing: Vec<&'a Path>,
}

impl Restoring<'_> {
    /// Leaves the folders as they were found. Nothing may have been installed.
    pub(super) fn abandon(self) -> Result<(), Error> {
        if self.earlier.is_none() {
            record::end(&self.locked.dir.layout)?;
            self.locked.vacate();
            self.missing.into_iter().for_each(|folder| drop(fs::remove_dir(folder)));
        }
        Ok(())
    }
}

impl DataDir {
    /// Writes the state that `load` returns into the empty folder, and returns the first zxid of the new timeline.
    /// `load` also returns the id of the archive's timeline, so that the server may continue that archive.
    ///
    /// The record is saved before `load` runs, because reading an archive takes most of the time. From then on, no
    /// server starts until a restore is complete. If `load` fails, the operator learns of it, so everything is undone.
    ///
    /// # Errors
    /// The outer error is the folder's, and the inner one is from `load`.
    pub fn restore<E>(&self, load: impl FnOnce() -> Result<(State, u64), E>) -> Result<Result<Zxid, E>, Error> {
        let restoring = self.begin_restore()?;
        let (state, timeline_id) = match load() {
            Ok(loaded) => loaded,
            Err(error) => return restoring.abandon().map(|()| Err(error)),
        };
        let Restoring { locked, earlier, .. } = restoring;
        let (origin, (mut stopped, _)) = (state.origin(), locked.read()?);
        let resumed = match earlier {
            Some(Stage::Done { source, first }) if source == origin.0 && first == stopped.last() => Some(first),
            Some(Stage::Done { .. }) => return Err(Error::NotEmpty(self.layout.snapshots.clone())),
            Some(Stage::Begun(plan)) if plan.origin == origin => stopped.resume(plan)?,
            _ => None,
        };
        // The operator has emptied the folders for this restore, and not for a reset.
        self.layout.orphaned_markers().iter().try_for_each(|marker| record::remove_marker(marker))?;
        let first = resumed.map_or_else(|| stopped.begin(Intent::Restore, state), Ok)?;
        archived::note(&self.layout.snapshots, timeline_id).map_err(cannot_be("written", self.layout.parents()[0]))?;
        record::save(&self.layout, Intent::Restore(Stage::Done { source: origin.0, first }), None).map(|()| Ok(first))
    }

    /// Locks the folders, and keeps servers from starting with none of the data.
    pub(super) fn begin_restore(&self) -> Result<Restoring<'_>, Error> {
        // Checking before the lock leaves even the lock file as it is.
        self.check_restorable()?;
        let folders = self.layout.own().into_iter().chain(self.layout.parents());
        let missing: Vec<_> = folders.filter(|folder| !folder.exists()).collect();
        let locked = self.lock()?;
        // Only the owner can read an archive.
        for folder in self.layout.own().into_iter().filter(|folder| missing.contains(folder)) {
            let _ = fs::set_permissions(folder, fs::Permissions::from_mode(0o700));
        }
        let earlier = self.check_restorable()?;
        if earlier.is_none() {
            record::save(&self.layout, Intent::Restore(Stage::Reading), None)?;
        }
        Ok(Restoring { locked, earlier, missing })
    }

    /// Fails unless the folders have no data but that of an earlier attempt. Returns the stage of that attempt.
    fn check_restorable(&self) -> Result<Option<Stage>, Error> {
        let is_own = |intent| matches!(intent, Intent::Restore(Stage::Reading | Stage::Begun(_)));
        let survey = self.survey()?;
        let is_whole = |first| survey.snapshot_files.contains(&snapshot_name(first)) && !survey.is_log_lost();
        let earlier = match self.check_finished(is_own)? {
            // The operator may have moved that data away, to restore another state.
            Some(Intent::Restore(Stage::Done { first, .. })) if !is_whole(first) => None,
            Some(Intent::Restore(stage)) => Some(stage),
            _ => None,
        };
        let own = self
            .layout
            .own()
            .map(ToOwned::to_owned)
            .into_iter()
            .filter(|_| earlier.is_none_or(|it| it == Stage::Reading));
        // Apache's folder counts too, because the next start could import it over the restored data.
        own.chain(self.layout.apache())
            .find(|folder| has_data(folder))
            .map_or(Ok(earlier), |used| Err(Error::NotEmpty(used)))
    }
}

impl<'a> Locked<'a> {
    /// Reads the folder, and changes no data. Logs the progress.
    ///
    /// # Errors
    /// If the data is damaged.
    pub fn read(&self) -> Result<(Stopped<'a>, Contents), Error> {
        let (dir, mut folder) = (self.dir, self.open_folder()?);
        let (Recovered { tree, sessions, log, epochs, digest_mismatches: (_, first_mismatch), .. }, time) =
            dir.read_own(&mut *folder.disk)?;
        let old = Replaced { log, epochs: dir.recovery.is_member.then(|| epochs.clone()) };
        Ok((Stopped { dir, folder, old }, Contents { tree, sessions, epochs, time, first_mismatch }))
    }

    /// The last zxid and the saved epochs of a member. Loads no znodes.
    ///
    /// # Errors
    /// If the log or the epochs are damaged.
    pub fn read_end(&self) -> Result<(Zxid, Epochs), Error> {
        Ok(recovery::read_end(&mut *self.open_folder()?.disk)?)
    }
}

/// What the operator has asked of `recover`.
#[derive(Clone, Copy, Debug)]
pub struct RecoverRequest {
    /// Where the old data ends.
    pub last: Zxid,
    /// Whether the sessions stay.
    pub keeps_sessions: bool,
}

impl RecoverRequest {
    /// A zxid is never negative, so its highest bit is free.
    fn source(self) -> u64 {
        self.last.0.cast_unsigned() | u64::from(self.keeps_sessions) << 63
    }
}

impl Stopped<'_> {
    /// Completes an earlier `recover` that `asked` for the same, and returns the first zxid of its timeline. Returns `None`
    /// if the folder has no such timeline.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn resume_recovery(&mut self, asked: RecoverRequest) -> Result<Option<Zxid>, Error> {
        match self.dir.intent()? {
            Some(Intent::Recover(Stage::Begun(plan))) => self.resume(plan),
            Some(Intent::Recover(Stage::Done { source, first })) => {
                Ok((source == asked.source() && first == self.last()).then_some(first))
            }
            _ => Ok(None),
        }
    }

    /// Replaces the data with `state`, and returns the first zxid of the new timeline. No server starts until
    /// [`Self::end_recovery`].
    ///
    /// # Errors
    /// If the disk is full or fails.
    pub fn begin_recovery(&mut self, state: State) -> Result<Zxid, Error> {
        let Some(Intent::Recover(Stage::Begun(plan))) = self.dir.intent()? else {
            return self.begin(Intent::Recover, state);
        };
        self.begin(Intent::Recover, state.repeating(plan.origin))
    }

    /// Gives the new timeline to a standalone server. Call this before [`Self::end_recovery`].
    ///
    /// # Errors
    /// If the disk fails.
    pub fn leave_ensemble(&mut self) -> Result<(), Error> {
        Ok(timeline::leave_ensemble(&mut *self.folder.disk)?)
    }

    /// Lets the server start. Its new timeline begins at `first`.
    ///
    /// # Errors
    /// If `dataDir` is not writable.
    pub fn end_recovery(self, asked: RecoverRequest, first: Zxid) -> Result<(), Error> {
        record::save(&self.dir.layout, Intent::Recover(Stage::Done { source: asked.source(), first }), None)
    }

    const fn last(&self) -> Zxid {
        self.old.log.tail.end.zxid
    }

    fn begin(&mut self, operation: fn(Stage) -> Intent, state: State) -> Result<Zxid, Error> {
        let plan = Plan { origin: state.origin(), log_id: process::random() };
        record::save(&self.dir.layout, operation(Stage::Begun(plan)), None)?;
        self.install(plan, state)
    }

    /// Completes the installation that a crash has interrupted, and returns the first zxid of the new timeline. Returns
    /// `None` if the folder still has the old state.
    pub(super) fn resume(&mut self, plan: Plan) -> Result<Option<Zxid>, Error> {
        Ok(timeline::resume(&mut *self.folder.disk, plan, &self.old)?)
    }

    /// Replaces the data with `state`, and returns the first zxid of the new timeline. Logs the progress. Only after
    /// [`Error::NoSpace`] is the old state certain to be unchanged.
    pub(super) fn install(&mut self, plan: Plan, state: State) -> Result<Zxid, Error> {
        if let znodes @ 1.. = state.disabled_ttls() {
            tracing::warn!(target: "storage", znodes, "restored TTL znodes do not expire; set extendedTypesEnabled=true");
        }
        let mut is_due = pacer();
        let mut progress = || {
            if is_due() {
                tracing::info!(target: "storage", "still restoring: writing the snapshot");
            }
        };
        let how = (self.dir.log.clone(), process::random());
        match timeline::install(&mut *self.folder.disk, state, plan, &self.old, how, &mut progress)? {
            Outcome::Installed(zxid) => Ok(zxid),
            Outcome::NoSpace(error) => Err(Error::NoSpace(error)),
        }
    }
}
