//! Imports the state of an Apache ZooKeeper server by writing it to this server's empty data folder.
//!
//! The import first saves the epochs, so that the server cannot forget an epoch that it has accepted. It then installs
//! the state like a snapshot from a leader. The import takes effect when the first log segment gets its final name.
//! After a power failure before that point, the folder has no data, and the next start repeats the import.

use super::folder::Found;
use super::import_record::{self, FolderSummary, Origin};
use crate::ids::Zxid;
use crate::storage::UnrepairedLog;
use crate::storage::disk::Disk;
use crate::storage::engine::{Command, FileEvent, LogCore, Options, Report};
use crate::storage::epochs::{self, EpochChange, Epochs};
use crate::storage::error::StorageError;
use crate::storage::image::ImageSource;

/// Returns the accepted and the current epoch that an ensemble member imports from Apache's folder.
///
/// # Errors
/// If the two epochs and the last zxid (`last`) are inconsistent. An Apache server would also refuse to start in that
/// case.
pub fn epochs_of(apache: &FolderSummary, last: Zxid) -> Result<Epochs, StorageError> {
    epochs::of_apache(apache.accepted, apache.current, last)
}

/// The input of [`install`].
pub struct Import {
    /// The tree and sessions that were read from Apache's folder.
    pub found: Found,
    /// The epochs, if the server is an ensemble member.
    pub epochs: Option<Epochs>,
    /// The summary of Apache's folder. It is saved in the `origin` file, so that a later start can tell whether Apache
    /// has run since the import.
    pub apache: FolderSummary,
}

/// Writes the imported state to this server's data folder. `log` is the existing log in that folder, and must be empty.
/// The import replaces it with a new log, which starts after the imported state.
///
/// `log_ids` holds two random ids. The first is used only to open the empty log. The second identifies the new log.
///
/// # Errors
/// If the disk fails. Our folder then holds either all of the imported data or none of it.
pub fn install(
    disk: &mut dyn Disk,
    import: Import,
    log: &UnrepairedLog,
    options: Options,
    log_ids: [u64; 2],
    progress: &mut dyn FnMut(),
) -> Result<(), StorageError> {
    let Import { found, epochs, apache } = import;
    if let Some(epochs) = &epochs {
        // Even a member without data may have saved an accepted epoch and a trust state. The import must preserve both.
        let saved = epochs::read(disk, Zxid::ZERO)?.epochs;
        let accepted = epochs.accepted.max(saved.accepted);
        let saved = if epochs::is_log_lost(disk, &saved)? { saved.after_loss(Zxid::ZERO) } else { saved };
        let trust = epochs.trust.max(saved.trust);
        // Save 0 as the current epoch for now. The real value is saved after the data, so that a failed import cannot
        // make the member vote as if it had the data.
        let bound = epochs.damaged_through.max(saved.damaged_through);
        epochs::overwrite(disk, &Epochs { accepted, trust, damaged_through: bound, ..Epochs::default() })?;
    }
    let Found { mut tree, sessions, .. } = found;
    let own = tree.view().zxid();
    let source = ImageSource::new(tree.create_version(), sessions.into_iter().collect());
    drop(tree);
    install_state(disk, source, log, options, log_ids, progress)??;
    if let Some(Epochs { current, .. }) = epochs {
        epochs::save(disk, EpochChange { current: Some(current), ..EpochChange::default() })?;
    }
    import_record::save(disk, &Origin { apache, own })
}

/// Replaces the state stored in `log` with `source`, and starts a new log with the id `log_ids[1]`. The result
/// distinguishes two kinds of failure. `Ok(Err(_))` means that the installation failed and the old state is unchanged.
/// `Err(_)` means that the disk may hold either the old or the new state.
pub(in crate::storage) fn install_state(
    disk: &mut dyn Disk,
    source: ImageSource,
    log: &UnrepairedLog,
    options: Options,
    log_ids: [u64; 2],
    progress: &mut dyn FnMut(),
) -> Result<Result<(), StorageError>, StorageError> {
    let mut core = LogCore::open(disk, options, log, log_ids[0])?;
    core.handle(Command::Install { source: Box::new(source), log_id: log_ids[1] });
    let installed = work(&mut core, disk, progress, |report| match report {
        Report::InstallFailed { error, .. } => Some(Err(error)),
        report => matches!(report, Report::Installed { .. }).then_some(Ok(())),
    })?;
    core.handle(Command::Close);
    work(&mut core, disk, progress, |report| (report == Report::Closed).then_some(()))?;
    Ok(installed)
}

/// Runs the log core until it emits a report for which `outcome` returns a value.
fn work<T>(
    core: &mut LogCore,
    disk: &mut dyn Disk,
    progress: &mut dyn FnMut(),
    mut outcome: impl FnMut(Report) -> Option<T>,
) -> Result<T, StorageError> {
    let mut done = Vec::new();
    loop {
        progress();
        let again = core.step(disk);
        while let Some(report) = core.poll_report() {
            if let Report::Failed(error) | Report::Files(FileEvent::RestoreFailed { error }) = report {
                return Err(error);
            }
            if let Some(outcome) = outcome(report) {
                return Ok(outcome);
            }
        }
        disk.wait(!again, &mut done)?;
        done.drain(..).for_each(|completion| core.complete(completion));
    }
}
