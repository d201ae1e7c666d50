//! Backups that an operator puts into `version-2`, as with Apache's server. None of them is ignored in silence.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use zoo_core::ids::Zxid;
use zoo_core::storage::apache::origin::{self, FolderSummary};
use zoo_core::storage::timeline::{FileSummary, fingerprint};
use zoo_runtime::server::options::Options;
use zoo_runtime::server::restore::{self, Finished, RestoreError, Staging, StoppedFolder};
use zoo_runtime::server::takeover::{self, Comparison};

use crate::cli::failure::Failure;
use crate::cli::{EXIT_DATA, timeline};
use crate::config::{self, APACHE_FOLDER, Config, FOLDER};

/// The refusal to choose between a backup and newer data.
pub(super) fn needs_choice(config: &Config, comparison: &Comparison) -> Failure {
    let own = comparison.own.as_ref().map_or(Zxid::ZERO, |own| own.zxid);
    let problem =
        format!("{APACHE_FOLDER} has a backup that this server has not seen, and {FOLDER} has data up to {own}");
    let everywhere = if config.quorum.is_some() { " on every member" } else { "" };
    let advice = format!(
        "to restore the backup, run `zoo-server import --use {APACHE_FOLDER} ZOO_CFG`{everywhere}; to ignore it, run \
         `zoo-server import --use {FOLDER} ZOO_CFG`"
    );
    Failure::new(EXIT_DATA, problem, Some(&config.storage.data_dir.join(APACHE_FOLDER).display()), Some(&advice))
}

/// The file `snapshot.0`, if it is a backup and nothing in the folder continues it. Apache's own file of that name holds
/// an empty tree. An import would take the name for the zxid, and so give out old zxids again.
pub(super) fn lone_file(config: &Config, apache: &FolderSummary) -> Option<PathBuf> {
    let path = config.storage.data_dir.join(APACHE_FOLDER).join("snapshot.0");
    let summary = || FileSummary::read(&mut File::open(&path).ok()?).ok();
    (apache.log_end.is_none() && apache.snapshot == Zxid::ZERO && summary()?.zxid > Zxid::ZERO).then_some(path)
}

/// Restores `file` like the admin command `restore`. The file stays as it is.
pub(super) fn restore(config: &Config, options: &Options, apache: FolderSummary, file: &Path) -> Result<(), Failure> {
    tracing::info!(target: "import", file = %file.display(), "restoring the backup in {APACHE_FOLDER}");
    let stage = || -> Result<Zxid, RestoreError> {
        let (_lock, old) = StoppedFolder::open(options)?;
        let current = fingerprint(old.tree.view());
        drop(old);
        restore::stage(&Staging::of(options), current, &mut File::open(file)?)
    };
    stage().map_err(|error| timeline::failed(error, config))?;
    if let Some(Finished::Rejected(error)) = timeline::finish_staged(config, options)? {
        return Err(timeline::failed(error, config));
    }
    takeover::note_restored(options, apache).map_err(|error| Failure::new(EXIT_DATA, error, None, Some("try again")))
}

/// Warns if a snapshot was written after the last import, although it has the content that was imported then. Only its
/// time shows that. A copy of the whole `dataDir` can look the same, so this is no reason to refuse the start.
pub(super) fn warn_if_copied_again(config: &Config) {
    let data_dir = &config.storage.data_dir;
    let modified = |path: &Path| fs::metadata(path).and_then(|metadata| metadata.modified()).ok();
    let Some(noted) = modified(&config::folder(data_dir).join(origin::NAME)) else { return };
    let entries = fs::read_dir(data_dir.join(APACHE_FOLDER)).into_iter().flatten().flatten();
    let mut snapshots = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with("snapshot."));
    if let Some(newer) = snapshots.find(|entry| modified(&entry.path()) > Some(noted)) {
        tracing::warn!(
            target: "import",
            file = %newer.path().display(),
            "ignoring a snapshot in {APACHE_FOLDER} that was copied there after the import, because {FOLDER} has newer \
             data. To go back to it, stop the server and run `zoo-server import --use {APACHE_FOLDER} ZOO_CFG`"
        );
    }
}
