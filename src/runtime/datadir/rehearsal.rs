//! Follows the plan of a start without changing anything.

use zoo_core::ids::Zxid;
use zoo_core::storage::archive;
use zoo_core::storage::startup::{self, Apache, Comparison, Import, Refusal, Step, Survey, Trace};

use super::error::Error;
use super::has_log_file;
use super::lock::DataDir;
use super::start::is_empty;
use crate::os::fs::disk::{self, FolderLock};
use crate::os::fs::read_only::ReadOnlyFolder;

/// What a start would do, as far as that can be told in advance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rehearsal {
    /// It would load this server's data, or begin without any.
    Loads,
    /// It would go on without a part of the data, because the file `initialize` exists.
    AcceptsLoss,
    /// It would import Apache's data.
    Imports,
    /// It would first complete a discard, an import or a restore.
    Completes,
    /// This server or Apache's is running. Only the names of the files and the epochs were checked.
    InUse,
}

impl DataDir {
    /// Reads the data as a start would.
    ///
    /// # Errors
    /// If a start would refuse, or would go on without a part of the data that the operator has not given up.
    pub fn rehearse(&self) -> Result<Rehearsal, Error> {
        self.check_may_create()?;
        let mut survey = self.survey()?;
        if self.layout.own().iter().all(|folder| folder.is_dir()) {
            self.refuse_later()?;
        }
        let is_in_use = FolderLock::is_held(&self.layout.log) || self.layout.running_apache().is_some();
        let mut disk = self.read_only();
        loop {
            for step in startup::plan(&survey, &self.policy())? {
                match (step, &survey.apache) {
                    (Step::Discard | Step::SetAside | Step::InstallStaged, _) => return Ok(Rehearsal::Completes),
                    (Step::Compare, _) if is_in_use && self.layout.has_apache_files() => return Ok(Rehearsal::InUse),
                    (Step::Compare, _) => {
                        survey.apache = self.compare(false, || Ok(Box::new(self.read_only())))?.into()
                    }
                    (Step::Import, Apache::Found(comparison)) => return self.rehearse_import(comparison),
                    (Step::Import, _) => unreachable!("this step follows a comparison"),
                    (Step::FindTrace | Step::Load(_), _) if is_in_use => return Ok(Rehearsal::InUse),
                    (Step::FindTrace, _) => survey.trace = Some(self.trace_at_once(&mut disk, &survey)),
                    (Step::KeepOwn | Step::EndIntent, _) => {}
                    (Step::NoteLostLog, _) => return Err(Refusal::LogLost.into()),
                    (Step::Load(standing), _) => {
                        self.check_places()?;
                        // The process exits next, and freeing would take about as long as loading.
                        std::mem::forget(self.load(&mut disk, &mut survey, standing)?);
                    }
                    (Step::OutwaitPromises | Step::SetDamageAside | Step::NoteLoss(_), _) => {
                        return Err(survey.defect().expect("these steps follow a defect").into());
                    }
                    (Step::Serve(_), _) if survey.lacks_writes() => return Ok(Rehearsal::AcceptsLoss),
                    (Step::Serve(_), _) => return Ok(Rehearsal::Loads),
                }
            }
        }
    }

    /// Checks that the data of a stopped server, whose log reaches `end`, lacks nothing that it knows of.
    ///
    /// # Errors
    /// If the log is an older copy.
    pub fn check_reaches(&self, end: Zxid) -> Result<(), Error> {
        // A truncation also ends the log earlier, and only loading can tell.
        let is_suspect = has_log_file::read(&self.layout).is_some_and(|witness| witness.0.through.zxid > end);
        if is_suspect { self.check_is_whole(&mut self.read_only()) } else { Ok(()) }
    }

    fn check_places(&self) -> Result<(), Error> {
        if self.layout.is_split() {
            disk::check_places(&self.layout.log, &self.layout.snapshots)?;
        }
        Ok(())
    }

    fn read_only(&self) -> ReadOnlyFolder {
        let folder = ReadOnlyFolder::optional(&self.layout.log);
        if self.layout.is_split() { folder.with_snapshots_in(&self.layout.snapshots) } else { folder }
    }

    fn rehearse_import(&self, comparison: &Comparison) -> Result<Rehearsal, Error> {
        if comparison.lone_file.is_some() {
            self.check_backup(&comparison.apache, None)?;
            return Ok(Rehearsal::Imports);
        }
        let reading = self.read_apache(&comparison.apache, None)?;
        match reading.verdict? {
            Import::Lacking(problem) => Err(Refusal::ImportLoss(problem).into()),
            Import::Accepted if !reading.found.loss_warnings.is_empty() => Ok(Rehearsal::AcceptsLoss),
            Import::Whole | Import::Accepted => Ok(Rehearsal::Imports),
        }
    }

    /// A store that does not answer shows no trace. The caller checks the store.
    fn trace_at_once(&self, disk: &mut ReadOnlyFolder, survey: &Survey) -> Trace {
        let has_archive = || self.archive.iter().any(|it| archive::timelines(&**it).is_ok_and(|all| !all.is_empty()));
        match is_empty(disk) {
            true if survey.has_guard => Trace::Guard,
            true if has_archive() => Trace::Archive,
            _ => Trace::None,
        }
    }
}
