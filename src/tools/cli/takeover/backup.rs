//! Backups that an operator puts into `version-2`, as with Apache's server. None of them is ignored in silence.

use std::fs;
use std::path::Path;

use zoo_core::ids::Zxid;
use zoo_core::storage::apache::origin::{self, FolderSummary};
use zoo_core::storage::apache::{folder, with_file};
use zoo_core::storage::snapshot::snapshot_zxid;
use zoo_core::storage::timeline::{FileSummary, fingerprint};
use zoo_runtime::rt::read_only::ReadOnlyFolder;
use zoo_runtime::server::options::Options;
use zoo_runtime::server::restore::{self, Finished, RestoreError, Staging, StoppedFolder};
use zoo_runtime::server::takeover::{self, Comparison};

use crate::cli::failure::Failure;
use crate::cli::{EXIT_DATA, timeline};
use crate::config::{self, APACHE_FOLDER, Config, FOLDER};

/// The length of `snapshot.` and 16 digits.
const OWN_NAME_LEN: usize = 25;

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

/// The name of the newest snapshot, if it is a backup: no log continues it, and it has later transactions than its name
/// says. An import would take the name for the zxid, and so give out old zxids again.
///
/// A member of Apache's can leave such a file, but also has its epochs. Its own `snapshot.0` holds an empty tree.
pub(super) fn lone_file(config: &Config, apache: &FolderSummary) -> Option<String> {
    if apache.log_end.is_some() || apache.snapshot > Zxid::ZERO && apache.current.is_some() {
        return None;
    }
    let mut folder = apache_folder(config);
    let (named, name) = folder::snapshots(&mut folder).ok()?.pop()?;
    (with_file(&mut folder, &name, |file| FileSummary::read(file)).ok()?.zxid > named).then_some(name)
}

fn apache_folder(config: &Config) -> ReadOnlyFolder {
    ReadOnlyFolder::new(&config.storage.data_dir.join(APACHE_FOLDER))
}

/// Restores `file` like the admin command `restore`. The file stays as it is.
pub(super) fn restore(config: &Config, options: &Options, apache: FolderSummary, file: &str) -> Result<(), Failure> {
    tracing::info!(target: "import", file, "restoring the backup in {APACHE_FOLDER}");
    let stage = || -> Result<Zxid, RestoreError> {
        let (_lock, old) = StoppedFolder::open(options)?;
        let current = fingerprint(old.tree.view());
        drop(old);
        with_file(&mut apache_folder(config), file, |file| Ok(restore::stage(&Staging::of(options), current, file)))?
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
    // tar and rsync keep the time of the last change, but not that of the creation.
    let modified = |path: &Path| fs::metadata(path).ok().and_then(|it| it.modified().ok().max(it.created().ok()));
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

/// Warns of snapshots that no server reads: those with a wrong name in Apache's folder, and Apache's in ours.
pub(super) fn warn_of_stray_files(config: &Config) {
    let data_dir = &config.storage.data_dir;
    let snapshots = |folder: &Path| {
        let entries = fs::read_dir(folder).into_iter().flatten().flatten();
        entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).filter(|it| it.starts_with("snapshot."))
    };
    let known = folder::snapshots(&mut apache_folder(config)).unwrap_or_default();
    let (apache, own) = (data_dir.join(APACHE_FOLDER), config::folder(data_dir));
    let misnamed = snapshots(&apache).filter(|name| known.iter().all(|(_, other)| other != name));
    // Our own names may have a further suffix.
    let misplaced = snapshots(&own).filter(|name| name.get(..OWN_NAME_LEN).and_then(snapshot_zxid).is_none());
    for file in misnamed.map(|name| apache.join(name)).chain(misplaced.map(|name| own.join(name))) {
        tracing::warn!(
            target: "import",
            file = %file.display(),
            "ignoring this file. To restore a backup, put it into {APACHE_FOLDER} as snapshot.0, with nothing beside it"
        );
    }
}
