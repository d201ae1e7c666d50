//! Performs the plan of a start.

use std::thread;

use zoo_core::ids::{Epoch, Zxid};
use zoo_core::storage::disk::Disk;
use zoo_core::storage::engine::LogCore;
use zoo_core::storage::intent::Intent;
use zoo_core::storage::recovery::Recovered;
use zoo_core::storage::startup::{self, Apache, Loss, Refusal, Role, Standing, Step, Survey, Trace};
use zoo_core::storage::{recovery, salvage, timeline};

use super::archived;
use super::error::Error;
use super::has_log_file::HasLogFile;
use super::inquiry::{self, Answer, Inquiry};
use super::layout::INITIALIZE;
use super::load::Timing;
use super::lock::{Folder, Locked};
use super::record;
use super::upkeep::{Upkeep, warn_of_missing_data};
use super::upload::Finished;
use crate::os::clock;

/// The data with which a server starts.
pub(crate) struct Opened {
    pub(crate) folder: Folder,
    pub(crate) recovered: Recovered,
    pub(crate) core: LogCore,
    pub(crate) timing: Timing,
    pub(crate) standing: Standing,
    pub(crate) upkeep: Upkeep,
    /// How a staged restore has ended, if there was one.
    pub(crate) restored: Option<Finished>,
}

/// What the steps of a start leave for the later ones.
#[derive(Default)]
struct Progress {
    restored: Option<Finished>,
    inquiry: Option<Inquiry>,
    folder: Option<Folder>,
    data: Option<(Recovered, Timing)>,
}

const IS_LOADED: &str = "this step follows the loading";

impl Progress {
    fn disk(&mut self) -> &mut dyn Disk {
        &mut *self.folder.as_mut().expect(IS_LOADED).disk
    }
}

impl Locked<'_> {
    /// Completes unfinished operations, chooses the data, and loads it. The server must already hold its ports: a port
    /// in use often means that Apache's server still writes its files, and a failed start must not use up `initialize`.
    pub(crate) fn open(mut self) -> Result<Opened, Error> {
        let dir = self.dir;
        let mut survey = dir.survey()?;
        let mut progress = Progress::default();
        dir.layout.check_apache_is_stopped()?;
        dir.warn_of_stray_files();
        loop {
            for step in startup::plan(&survey, &dir.policy())? {
                if let Step::Serve(standing) = step {
                    return self.serve(standing, &survey, progress);
                }
                self.perform(step, &mut survey, &mut progress)?;
            }
            if survey.loaded.is_none() {
                survey = Survey { apache: survey.apache, trace: survey.trace, ..dir.survey()? };
            }
        }
    }

    fn perform(&mut self, step: Step, survey: &mut Survey, progress: &mut Progress) -> Result<(), Error> {
        match (step, &survey.apache) {
            (Step::Discard, _) => self.discard(None, &mut |from, to| {
                tracing::warn!(
                    target: "storage",
                    from = %from.display(), to = %to.display(),
                    "found the file discard in dataDir, set data aside; this member takes the leader's data"
                );
            })?,
            (Step::SetAside, _) => self.set_replaced_aside()?,
            (Step::InstallStaged, _) => progress.restored = self.install_staged()?,
            (Step::Compare, _) => survey.apache = self.compare(false)?.into(),
            (Step::Import, Apache::Found(comparison)) => {
                self.import_data(comparison, None)?;
                survey.apache = Apache::Settled;
            }
            (Step::KeepOwn, Apache::Found(comparison)) => {
                self.note_own(comparison)?;
                self.dir.keep_using_own(comparison.decision);
            }
            (Step::Import | Step::KeepOwn, _) => unreachable!("these steps follow a comparison"),
            (Step::FindTrace, _) => survey.trace = Some(self.find_trace(survey.has_guard, &mut progress.inquiry)?),
            (Step::EndIntent, _) => self.end_intent()?,
            (Step::NoteLostLog, _) => self.note_lost_log()?,
            (Step::Load(standing), _) => {
                if progress.folder.is_none() {
                    progress.folder = Some(self.open_folder()?);
                    // This start is no reset, so the next one must not take a missing guard for one.
                    self.dir.layout.orphaned_markers().iter().try_for_each(|marker| record::remove_marker(marker))?;
                }
                progress.data = self.dir.load(progress.disk(), survey, standing)?;
            }
            (Step::OutwaitPromises, _) => {
                let wait = self.dir.time_to_forget_promises;
                tracing::error!(
                    target: "storage",
                    error = %survey.defect().expect(IS_LOADED), seconds = wait.as_secs(),
                    "both epoch files are damaged; this member waits until no leader can rely on its promises"
                );
                thread::sleep(wait);
            }
            (Step::SetDamageAside, _) => {
                tracing::error!(
                    target: "storage",
                    error = %survey.defect().expect(IS_LOADED), folder = %self.dir.layout.log.display(),
                    "data files are damaged; this member keeps them as *.damaged, and takes the leader's state. Check the disk"
                );
                salvage::set_aside(progress.disk(), true)?;
            }
            (Step::NoteLoss(loss), _) => note_loss(progress, loss)?,
            (Step::Serve(_), _) => unreachable!("that step ends the start"),
        }
        Ok(())
    }

    fn serve(self, standing: Standing, survey: &Survey, progress: Progress) -> Result<Opened, Error> {
        let layout = &self.dir.layout;
        let Progress { restored, inquiry, folder, data } = progress;
        let (mut folder, (recovered, mut timing)) = folder.zip(data).expect(IS_LOADED);
        let loaded_at = clock::now();
        let core = self.dir.open_log(&mut folder, &recovered, timing.took)?;
        timing.took += clock::now().since(loaded_at);
        self.dir.remove_upload();
        self.dir.end_standby();
        let last = Some(recovered.tree.view().zxid()).filter(|last| *last > Zxid::ZERO);
        if last.is_none() && standing == Standing::Vouched {
            layout.unguard()?;
        }
        // From here on, the loss that the operator or the epochs have accepted shows no more.
        let has_log_file = HasLogFile::begin(layout, &core);
        if survey.has_initialize {
            if survey.lacks_writes() {
                tracing::warn!(
                    target: "storage",
                    last_zxid = %last.unwrap_or_default(), problem = %survey.defect().unwrap_or(Refusal::LogLost),
                    "found the file initialize in dataDir, starting without the later writes"
                );
            }
            record::remove_marker(&layout.beside(INITIALIZE))?;
        }
        if standing == Standing::AwaitsData && inquiry.is_none() {
            warn_of_missing_data();
        }
        let upkeep = Upkeep::begin(layout, has_log_file, last, inquiry)?;
        // An import that has missed a part of Apache's log can be repeated once that part is back.
        if !recovered.epochs.has_damaged_files() {
            upkeep.clear(layout, last.unwrap_or_default());
        }
        Ok(Opened { folder, recovered, core, timing, standing, upkeep, restored })
    }

    /// The operator may have removed Apache's folder during an import. A member then still keeps its promise.
    fn end_intent(&self) -> Result<(), Error> {
        if let Some(Intent::Import { promise, .. }) = self.dir.intent()? {
            let disk = &mut *self.open_folder()?.disk;
            if recovery::read_end(disk)
                .is_ok_and(|(last, saved)| last == Zxid::ZERO && saved.accepted < promise.accepted)
            {
                timeline::save_joining(disk, promise.accepted)?;
            }
        }
        record::end(&self.dir.layout)
    }

    fn note_lost_log(&self) -> Result<(), Error> {
        tracing::error!(
            target: "storage",
            folder = %self.dir.layout.log.display(),
            "the transaction log is missing; this member takes the leader's data, and helps to elect only a leader that \
             has the lost writes. Check that dataLogDir is correct, mounted and persistent"
        );
        Ok(salvage::note_lost_log(&mut *self.open_folder()?.disk)?)
    }

    /// Finds out whether this server is empty although there was data. It waits for the store's answer, but a member only
    /// for a moment, because the others may have the data. The member's inquiry is then left in `unanswered`.
    fn find_trace(&self, has_guard: bool, unanswered: &mut Option<Inquiry>) -> Result<Trace, Error> {
        let is_empty = is_empty(&mut *self.open_folder()?.disk);
        if is_empty && has_guard {
            return Ok(Trace::Guard);
        }
        let Some(store) = self.dir.archive.clone().filter(|_| is_empty) else { return Ok(Trace::None) };
        let mut inquiry = Inquiry::begin(store, self.dir.layout.beside(INITIALIZE)).map_err(Error::Inquiry)?;
        let deadline = clock::now() + inquiry::PATIENCE;
        loop {
            match inquiry.wait(inquiry::PAUSE) {
                Some(Answer::HasArchive) => return Ok(Trace::Archive),
                Some(Answer::HasNone) if !archived::timelines(&self.dir.layout.snapshots).is_empty() => {
                    tracing::warn!(
                        target: "storage",
                        "this server has archived data before, but now neither it nor its store has any; check that \
                         dataDir and zoo.backup.store are mounted"
                    );
                    return Ok(Trace::None);
                }
                Some(Answer::HasNone | Answer::Waived) => return Ok(Trace::None),
                None if self.dir.role == Role::Member && clock::now() >= deadline => {
                    *unanswered = Some(inquiry);
                    return Ok(Trace::Archive);
                }
                None => {}
            }
        }
    }
}

/// Whether a server has neither a record nor the epoch of a leader.
pub(super) fn is_empty(disk: &mut dyn Disk) -> bool {
    recovery::read_end(disk).is_ok_and(|(last, epochs)| last == Zxid::ZERO && epochs.current == Epoch(0))
}

fn note_loss(progress: &mut Progress, loss: Loss) -> Result<(), Error> {
    tracing::error!(
        target: "storage",
        problem = %loss,
        "this member has lost writes; it takes the leader's data, and helps to elect only a leader that has them. Check that \
         dataLogDir is the right volume"
    );
    let (folder, (recovered, _)) = progress.folder.as_mut().zip(progress.data.as_mut()).expect(IS_LOADED);
    Ok(salvage::note_loss(&mut *folder.disk, recovered, loss.bound())?)
}
