//! Repairs the data folder of a stopped server. This module opens the folder; the logic is in `storage::salvage`.

use zoo_core::storage::salvage::{self, RepairError, RepairOptions, Repaired, Source};

use crate::rt::process;
use crate::rt::ring::OpenError;

use super::options::Options;
use super::storage_folder::{self, ProgressLog};

/// Runs [`salvage::repair`], and logs its progress.
///
/// # Errors
/// The outer error means that the folder cannot be opened, for example because the server runs.
pub fn repair(
    options: &Options,
    sources: &mut [Box<dyn Source>],
    accepts_loss: bool,
) -> Result<Result<Option<Repaired>, RepairError>, OpenError> {
    let mut folder = storage_folder::open(options)?;
    let how = RepairOptions {
        recovery: storage_folder::recovery_options(options),
        log: options.storage.clone(),
        accepts_loss,
        log_ids: [process::random(), process::random()],
    };
    let mut progress_log = ProgressLog::new();
    Ok(salvage::repair(&mut *folder.disk, sources, &how, &mut |progress| progress_log.record(progress)))
}
