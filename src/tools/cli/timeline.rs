//! What the commands that start a new timeline share: `backup restore`, `recover`, and `run` with a staged restore.

use zoo_runtime::rt::ring::OpenError;
use zoo_runtime::server::node::StartError;
use zoo_runtime::server::options::Options;
use zoo_runtime::server::restore::{self, Finished, RestoreError, Source};

use super::failure::Failure;
use super::{EXIT_DATA, advice};
use crate::config::Config;

/// Fails if a restore is unfinished, unless it is from the source that the caller `completes`. In that state, an export
/// could contain the data from before the restore, and an import would be lost.
pub(super) fn check_none_pending(options: &Options, completes: Option<Source>) -> Result<(), Failure> {
    let Some(pending) = restore::pending(options).filter(|it| Some(it.source) != completes) else { return Ok(()) };
    let advice = match pending.source {
        Source::Upload => "start the server once to complete the restore",
        Source::Archive => "run `zoo-server backup restore` again",
        Source::Survivor => "run the same `zoo-server recover --accept` command again",
    };
    Err(Failure::new(EXIT_DATA, "a restore is incomplete", Some(&pending.path.display()), Some(advice)))
}

/// Installs the snapshot that the admin command `restore` has staged, if there is one.
pub(super) fn finish_staged(config: &Config, options: &Options) -> Result<Option<Finished>, Failure> {
    let finished = restore::finish(options).map_err(|error| {
        let advice =
            "remove the cause and start again; the file restore.staged.* must stay until the restore is complete";
        let problem = format!("cannot complete the restore: {error}");
        Failure::new(EXIT_DATA, problem, Some(&config.storage.data_dir.display()), Some(advice))
    })?;
    match &finished {
        Some(Finished::Installed(zxid)) => {
            tracing::warn!(target: "server", %zxid, "restored snapshot; the old files are kept as *.replaced");
        }
        Some(Finished::Rejected(error)) => {
            tracing::error!(target: "server", %error, "cannot restore the snapshot, keeping the old data");
        }
        None => {}
    }
    Ok(finished)
}

/// Adds the place and the remedy to an error.
pub(super) fn failed(error: RestoreError, config: &Config) -> Failure {
    let advice = match error {
        RestoreError::Open(OpenError::Locked { .. }) => "stop the server first; nothing was changed",
        RestoreError::Open(error) => return advice::start_failed(&StartError::Folder(error), config),
        RestoreError::Storage(error) => return advice::start_failed(&StartError::Storage(error), config),
        RestoreError::Invalid(_) | RestoreError::TooLarge(_) => {
            return Failure::new(EXIT_DATA, error, None, Some("correct that, or use other data; nothing was changed"));
        }
        RestoreError::NoSpace(_) => "free disk space, and run the command again",
        RestoreError::Io(_) => "check free disk space and that you may write there, and run the command again",
    };
    Failure::new(EXIT_DATA, error, Some(&config.storage.data_dir.display()), Some(advice))
}
