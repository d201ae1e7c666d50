//! Writes an imported state to our empty folder.
//!
//! The state is installed like a snapshot from a leader. Renaming the first segment is the commit point. If the power
//! fails before that, our folder has no data, and the next start repeats the import. The epochs are saved first, so
//! that the server cannot forget an epoch that it has promised to a leader.

use super::folder::Found;
use super::origin::{self, Origin, Standing};
use crate::ids::Zxid;
use crate::storage::UnrepairedLog;
use crate::storage::core::{Command, LogCore, Options, Report};
use crate::storage::disk::Disk;
use crate::storage::epochs::{self, EpochChange, Epochs};
use crate::storage::error::StorageError;
use crate::storage::image::ImageSource;

/// The epochs of Apache's server, for a member of an ensemble.
///
/// # Errors
/// If they contradict each other or the history: an Apache server would refuse to start, too.
pub fn epochs_of(apache: &Standing, last: Zxid) -> Result<Epochs, StorageError> {
    epochs::of_apache(apache.accepted, apache.current, last)
}

/// The input of [`install`].
pub struct Import {
    /// The state.
    pub found: Found,
    /// The epochs, if the server is an ensemble member.
    pub epochs: Option<Epochs>,
    /// The summary of the source folder, for `origin`.
    pub apache: Standing,
}

/// Installs the state. `log` is our log, which must be empty. `log_ids` are random.
///
/// # Errors
/// If the disk fails. Our folder then has all of the data or none.
pub fn install(
    disk: &mut dyn Disk,
    import: Import,
    log: &UnrepairedLog,
    options: Options,
    log_ids: [u64; 2],
    progress: &mut dyn FnMut(),
) -> Result<(), StorageError> {
    let Import { found, epochs, apache } = import;
    if let Some(epochs) = epochs {
        // A member without data may already have promised an epoch.
        let accepted = Some(epochs.accepted.max(epochs::read(disk, Zxid::ZERO)?.epochs.accepted));
        epochs::save(disk, EpochChange { accepted, history: None, ..epochs.into() })?;
    }
    let Found { mut tree, sessions, .. } = found;
    let own = tree.view().zxid();
    let mut core = LogCore::open(disk, options, log, log_ids[0])?;
    let source = Box::new(ImageSource::new(tree.create_version(), sessions.into_iter().collect()));
    drop(tree);
    core.handle(Command::Install { source, log_id: log_ids[1] });
    work(&mut core, disk, progress, |report| match report {
        Report::InstallFailed { error, .. } => Err(error),
        report => Ok(matches!(report, Report::Installed { .. })),
    })?;
    core.handle(Command::Close);
    work(&mut core, disk, progress, |report| Ok(report == Report::Closed))?;
    origin::save(disk, &Origin { apache, own })
}

/// Drives the core until `is_done` returns true for a report.
fn work(
    core: &mut LogCore,
    disk: &mut dyn Disk,
    progress: &mut dyn FnMut(),
    mut is_done: impl FnMut(Report) -> Result<bool, StorageError>,
) -> Result<(), StorageError> {
    let mut done = Vec::new();
    loop {
        progress();
        let again = core.step(disk);
        while let Some(report) = core.poll_report() {
            if let Report::Failed(error) = report {
                return Err(error);
            }
            if is_done(report)? {
                return Ok(());
            }
        }
        disk.wait(!again, &mut done)?;
        done.drain(..).for_each(|completion| core.complete(completion));
    }
}
