//! Advice for the operator when the server fails to start, or a command cannot use its data.

use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};

use zoo_core::ids::Zxid;
use zoo_core::storage::StorageError;
use zoo_core::storage::apache::export::ExportError;
use zoo_core::storage::apache::folder::ReadError;
use zoo_core::storage::disk::DiskError;
use zoo_core::storage::intent::{Intent, Stage};
use zoo_core::storage::startup::{Comparison, Refusal};
use zoo_core::time::WallTime;
use zoo_runtime::admin::iso_time;
use zoo_runtime::datadir::{APACHE_FOLDER, Error, FOLDER, INITIALIZE, Layout, has_data};
use zoo_runtime::os::fs::disk::OpenError;
use zoo_runtime::os::net::listener::BindError;
use zoo_runtime::server::node::StartError;

use super::failure::Failure;
use super::summary::folders;
use super::{EXIT_ADMIN_PORT, EXIT_DATA, EXIT_FAILED};
use crate::common::folder::LATER;
use crate::config::Config;
use crate::http::{self, Interface};

/// The advice for [`Refusal::MemberData`].
const STAY_OR_LEAVE: &str = "to stay in the ensemble, put the server.N lines back; an ensemble of one also needs \
    standaloneEnabled=false. To continue standalone, or to use a copy of a member's data, run `zoo-server recover \
    ZOO_CFG`, and then the command that it prints";

/// The advice for [`Refusal::FormerVoters`].
const RESTORE_OR_RECOVER: &str = "put the other voters' server.N lines back. If they are lost for good, or are to be \
    retired, run `zoo-server recover ZOO_CFG` on each survivor, and then the command that it prints";

/// The advice for [`Refusal::Loss`].
const MOUNT_OR_RESTORE: &str = "check that dataLogDir is the right volume, and restore it only together with dataDir; if \
    you have an archive, see `zoo-server backup restore --help`";

/// The advice for [`Refusal::Mixed`].
pub(super) const SEPARATE_COPIES: &str = "check that dataDir and dataLogDir belong together. If a copy was written over an \
    earlier copy, move the earlier files out of zoo-1";

/// Returns the message and exit code for a failed start.
pub(super) fn start_failed(error: &StartError, config: &Config) -> Failure {
    match error {
        StartError::Bind(error @ BindError::NoSuchAddress { .. }) => {
            let advice = "in an ensemble, first check that the file myid has the N of this machine's server.N line";
            Failure::new(EXIT_FAILED, error, None, Some(&format!("{}; {advice}", bind(error))))
        }
        StartError::Bind(error) => Failure::new(EXIT_FAILED, error, None, Some(bind(error))),
        StartError::Executor(_) | StartError::Thread(_) => Failure::new(EXIT_FAILED, error, None, None),
        StartError::Data(Error::Open(OpenError::Locked { .. })) => {
            Failure::new(EXIT_DATA, error, None, Some("stop that server, or set another dataDir (and dataLogDir)"))
        }
        StartError::Data(error) => data_failed(error, config),
    }
}

/// The problem of a command that reads only this server's format.
pub(super) const ONLY_OWN_FILES: &str = "this command cannot read Apache's files";

/// Fails if `data_dir` has data, but only Apache's.
pub(super) fn refuse_apache(data_dir: &Path) -> Result<(), Failure> {
    let apache = data_dir.join(APACHE_FOLDER);
    if has_data(&data_dir.join(FOLDER)) || !has_data(&apache) {
        return Ok(());
    }
    let advice = "start this server once, or run `zoo-server import ZOO_CFG`; nothing was changed";
    Err(Failure::new(EXIT_DATA, ONLY_OWN_FILES, Some(&apache.display()), Some(advice)))
}

/// Returns the message and exit code for a failed operation on the data directory.
pub(super) fn data_failed(error: &Error, config: &Config) -> Failure {
    let (data_dir, layout) = (&config.folders.data_dir, config.folders.layout());
    let [apache, apache_log] = layout.apache();
    let (place, advice): (Option<&PathBuf>, String) = match error {
        Error::Refused(refusal) => return refused(refusal, &layout, config),
        Error::Apache(error) => return read_failed(error, &layout),
        Error::Open(OpenError::Backend(_)) => return Failure::new(EXIT_FAILED, error, None, None),
        // No location is added, because these errors already name the folder.
        Error::Open(error) => return Failure::new(EXIT_DATA, error, None, folder(error)),
        Error::Storage(error) => {
            return Failure::new(EXIT_DATA, error, Some(&folders(config)), Some(&storage(error, config)));
        }
        Error::Export(ExportError::InDoubt) => (
            Some(data_dir),
            format!(
                "let it follow a leader first. If the others have a leader, you can instead move {APACHE_FOLDER} away and \
                 start Apache ZooKeeper, which then gets the leader's data"
            ),
        ),
        Error::Export(ExportError::Empty | ExportError::Diverged | ExportError::Storage(_)) => {
            return Failure::new(EXIT_DATA, error, Some(&data_dir.display()), None);
        }
        Error::Export(_) => {
            return Failure::new(EXIT_FAILED, error, None, Some("check the free disk space; zoo-1 is unchanged"));
        }
        Error::File { path, source, .. } => (Some(path), format!("{}; then try again", file_system(source))),
        Error::Upload(source) => (Some(data_dir), format!("{}; then try again", file_system(source))),
        Error::NoFolder(path) => (
            Some(path),
            "mount the volume, or correct dataDir and dataLogDir; for a new server, create this folder".into(),
        ),
        Error::BesideVolume(path) => (
            Some(path),
            format!(
                "move the volume's files into a folder {APACHE_FOLDER} on it, and mount it one level higher. Or create {} \
                 yourself, as a folder that is persistent too, or as a link to one",
                path.with_file_name(FOLDER).display()
            ),
        ),
        Error::ApacheRuns(path) => (Some(path), "stop Apache ZooKeeper first; nothing was changed".into()),
        Error::Inquiry(_) => return Failure::new(EXIT_FAILED, error, None, None),
        Error::NoData => (Some(data_dir), "check dataDir and dataLogDir, and that they are mounted".into()),
        Error::NoApacheData => (
            Some(&apache),
            format!("check dataDir and dataLogDir; a start moves imported files to {APACHE_FOLDER}.until-ZXID"),
        ),
        Error::NotEmpty(path) => {
            (Some(path), format!("stop the server, and {}; nothing was changed", how_to_empty(config)))
        }
        Error::NoApacheLog => {
            let check = "check that dataLogDir is correct and mounted";
            let initialize = layout.beside(INITIALIZE);
            (
                Some(&apache_log),
                format!("{check}; to accept the snapshot alone, create the file {}", initialize.display()),
            )
        }
        Error::ApacheIsNewer(_) => {
            (Some(data_dir), "stop Apache's server, and run `zoo-server import ZOO_CFG` first".into())
        }
        Error::NothingToCut => (
            Some(data_dir),
            format!("add `--use {APACHE_FOLDER}` to import it again, without the later changes in {FOLDER}"),
        ),
        Error::Invalid(_) | Error::TooLarge(_) => (None, "correct that, or use other data; nothing was changed".into()),
        Error::NoSpace(_) => (Some(data_dir), "free disk space, and run the command again".into()),
    };
    let place = place.map(|path| path.display());
    Failure::new(EXIT_DATA, error, place.as_ref().map(|place| place as &dyn Display), Some(&advice))
}

fn how_to_empty(config: &Config) -> String {
    match config.quorum {
        Some(_) => "set its data aside with `zoo-server discard ZOO_CFG`".to_owned(),
        None => format!("move {FOLDER} and {APACHE_FOLDER} out of dataDir and dataLogDir"),
    }
}

fn refused(refusal: &Refusal, layout: &Layout, config: &Config) -> Failure {
    let (place, advice) = way_on(refusal, layout, config);
    let problem = match refusal {
        Refusal::LogLost | Refusal::Empty => format!("{}: {refusal}", place.display()),
        Refusal::Diverged(comparison) | Refusal::UnseenBackup(comparison) => format!("{refusal}: {}", ends(comparison)),
        _ => refusal.to_string(),
    };
    Failure::new(EXIT_DATA, problem, Some(&place.display()), Some(&advice))
}

/// Where the cause of a refusal is, and what the operator can do.
fn way_on(refusal: &Refusal, layout: &Layout, config: &Config) -> (PathBuf, String) {
    let (data_dir, initialize) = (config.folders.data_dir.clone(), layout.beside(INITIALIZE));
    let accept = format!("create the file {} and start again", initialize.display());
    match refusal {
        Refusal::Unfinished(intent) => (layout.beside(&intent.name()), how_to_finish(*intent).to_owned()),
        Refusal::StandaloneDiscard(intent) => (
            layout.beside(&intent.name()),
            "to keep the data, remove the file; to set it aside, run `zoo-server discard ZOO_CFG`".to_owned(),
        ),
        Refusal::MemberData => (data_dir, STAY_OR_LEAVE.to_owned()),
        Refusal::Nested(path) => (
            path.clone(),
            format!("to use its data, let it replace the {FOLDER} around it; otherwise move it elsewhere"),
        ),
        Refusal::LogLost => (
            layout.log.clone(),
            format!(
                "check that dataLogDir is correct and mounted; if the log is permanently lost and you have an archive, \
                 see `zoo-server backup restore --help`. To start from the newest snapshot and lose all later \
                 writes, remove log.marker if it is left, {accept}. Without a snapshot, the tree is then empty"
            ),
        ),
        Refusal::FormerVoters(_) => (data_dir, RESTORE_OR_RECOVER.to_owned()),
        Refusal::Loss(_) => {
            (layout.log.clone(), format!("{MOUNT_OR_RESTORE}. To start without the later writes, {accept}"))
        }
        Refusal::ImportLoss(_) => (
            layout.beside(APACHE_FOLDER),
            format!("check that dataLogDir is mounted, and put missing files back. To import what is left, {accept}"),
        ),
        Refusal::Unreadable(error) => (data_dir, storage(error, config)),
        Refusal::Mixed { files, .. } => (data_dir, format!("{SEPARATE_COPIES}: {}", files.join(" "))),
        Refusal::Empty => {
            (layout.snapshots.clone(), format!("if this server is new, or the others have all the data, {accept}"))
        }
        Refusal::EmptyBesideArchive => (
            data_dir,
            format!(
                "check that dataDir is correct and mounted, or run `zoo-server backup restore STORE ZOO_CFG`. To start \
                 with an empty tree, set another zoo.backup.store, or {accept}"
            ),
        ),
        Refusal::EmptyBesideGuard => (
            data_dir,
            format!(
                "mount {FOLDER} or put it back, or run `zoo-server backup restore STORE ZOO_CFG`. To start with an empty \
                 tree, {accept}"
            ),
        ),
        Refusal::Reset(markers) => (
            data_dir,
            format!(
                "to start without data, run `zoo-server discard ZOO_CFG`, which sets {FOLDER} aside. To keep the data, \
                 remove {}",
                markers.iter().map(|marker| marker.display().to_string()).collect::<Vec<_>>().join(" and ")
            ),
        ),
        Refusal::OwnLost => (
            data_dir,
            format!(
                "restore {FOLDER}, or run `zoo-server import --use {APACHE_FOLDER} ZOO_CFG` to accept the outdated data"
            ),
        ),
        Refusal::Diverged(_) => (
            data_dir,
            format!(
                "choose one with `zoo-server import --use {APACHE_FOLDER} ZOO_CFG` or `--use {FOLDER}`; the other folder is kept"
            ),
        ),
        Refusal::UnseenBackup(_) => (
            layout.beside(APACHE_FOLDER),
            format!(
                "to keep the present data, run `zoo-server import --use {FOLDER} ZOO_CFG`. To go back to the backup, and set \
                 all later writes aside, run `zoo-server import --use {APACHE_FOLDER} ZOO_CFG`{}",
                if config.quorum.is_some() { " on every member" } else { "" }
            ),
        ),
    }
}

const fn how_to_finish(intent: Intent) -> &'static str {
    match intent {
        Intent::Discard { .. } => "run `zoo-server discard ZOO_CFG` to complete it",
        Intent::Restore(Stage::Reading) => {
            "run `zoo-server backup restore` again; to give the restore up, remove that file"
        }
        Intent::Restore(Stage::Begun(_)) => "run `zoo-server backup restore` again",
        Intent::Recover(_) => "run the same `zoo-server recover --accept` command again",
        Intent::Restore(_) | Intent::Import { .. } => "start the server once to complete the restore",
    }
}

fn ends(Comparison { apache, own, .. }: &Comparison) -> String {
    let end = |zxid: Zxid, time_ms: Option<i64>| match time_ms {
        Some(time_ms) => format!("{zxid} ({})", iso_time(WallTime(time_ms))),
        None => zxid.to_string(),
    };
    let own = own.as_ref().map_or_else(String::new, |last| end(last.zxid, last.time_ms));
    format!("{APACHE_FOLDER} ends at {}, {FOLDER} at {own}", end(apache.last(), apache.log_end.map(|end| end.time_ms)))
}

fn read_failed(error: &ReadError, layout: &Layout) -> Failure {
    let [snapshots, logs] = layout.apache();
    let advice = match error {
        ReadError::Storage(error) => return apache_failed(error, layout),
        ReadError::DamagedLog { last, .. } => format!(
            "`zoo-server log verify {}` shows the damage. To discard everything from the damage on, run \
             `zoo-server import --cut-at {last} ZOO_CFG`",
            logs.display()
        ),
        ReadError::Gap { before, last, .. } => format!(
            "put the missing log file back. Otherwise, discard everything after the gap with `zoo-server import --cut-at \
             {before} ZOO_CFG`, or accept this and any later gap with `zoo-server import --cut-at {last} ZOO_CFG`"
        ),
        ReadError::CutTooEarly { oldest, .. } => format!("cut at {oldest} or later, or restore an older snapshot"),
        ReadError::Invalid(_) => "correct that on the Apache server, or use other data".to_owned(),
        ReadError::TtlDisabled(_) => {
            "set extendedTypesEnabled=true in zoo.cfg; Apache ZooKeeper may have had it as a JVM flag".to_owned()
        }
        ReadError::Diverged { last } => format!(
            "move {APACHE_FOLDER} away, and the leader sends the data. If all members report this, keep the data with \
             `zoo-server import --cut-at {last} ZOO_CFG`"
        ),
    };
    let place = if matches!(error, ReadError::DamagedLog { .. } | ReadError::Gap { .. }) { logs } else { snapshots };
    Failure::new(EXIT_DATA, error, Some(&place.display()), Some(&advice))
}

fn apache_failed(error: &StorageError, layout: &Layout) -> Failure {
    let [snapshots, logs] = layout.apache();
    let place = if error.file().starts_with("log.") { logs } else { snapshots };
    let shown = place.display();
    let advice = match error {
        StorageError::Disk(_) => "let the server's user read the folder and every file in it".to_owned(),
        StorageError::Foreign { .. } => "correct dataDir and dataLogDir, or move the file".to_owned(),
        StorageError::Missing { .. } => {
            "restore the snapshots; if the log has the whole history, set snapshot.trust.empty=true. In an ensemble, you \
             can instead move version-2 away: the leader sends the data"
                .to_owned()
        }
        _ => "restore the file from a copy; in an ensemble, move version-2 away: the leader sends the data".to_owned(),
    };
    Failure::new(EXIT_DATA, error, Some(&shown), Some(&advice))
}

/// Returns the message and exit code for an HTTP interface that failed to start.
pub(super) fn http_failed(error: &http::StartError) -> Failure {
    let (code, advice) = match error {
        http::StartError::Bind(Interface::Admin, BindError::InUse { .. }) => {
            (EXIT_ADMIN_PORT, Some("set admin.serverPort to a free port, or set admin.enableServer=false"))
        }
        http::StartError::Bind(Interface::Metrics, BindError::InUse { .. }) => {
            (EXIT_FAILED, Some("set metricsProvider.httpPort to a free port, and likewise httpsPort"))
        }
        http::StartError::Bind(Interface::Admin, error) => (EXIT_ADMIN_PORT, Some(bind(error))),
        http::StartError::Bind(Interface::Metrics, error) => (EXIT_FAILED, Some(bind(error))),
        http::StartError::Thread(_) => (EXIT_FAILED, None),
    };
    Failure::new(code, error, None, advice)
}

fn bind(error: &BindError) -> &'static str {
    match error {
        BindError::InUse { .. } => {
            "stop the process that uses the port, or set another port (clientPort, secureClientPort or server.N)"
        }
        BindError::Forbidden { .. } => {
            "use a port of 1024 or higher, or give the server the capability CAP_NET_BIND_SERVICE"
        }
        BindError::NoSuchAddress { .. } => "use an address of this machine, or 0.0.0.0 for all interfaces",
        BindError::Name { .. } => "use an address of this machine, or a host name that resolves to one",
        BindError::Other { .. } => "set another address or port",
    }
}

fn folder(error: &OpenError) -> Option<&'static str> {
    match error {
        OpenError::Locked { .. } => Some("stop the server first; nothing was changed"),
        OpenError::Folder { source, .. } => Some(file_system(source)),
        OpenError::SelfTestFailed { .. } => Some("replace the disk, or set another dataDir (and dataLogDir)"),
        // No advice is added, because the messages of these errors already include it.
        OpenError::Backend(_) | OpenError::Misplaced { .. } => None,
    }
}

fn file_system(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::PermissionDenied => {
            "let the server's user read and write the folder and every file in it (chown -R)"
        }
        // systemd's sandbox has that effect on some folders.
        io::ErrorKind::ReadOnlyFilesystem => {
            "remount the file system read-write; under systemd, add the folder to ReadWritePaths (`systemctl edit zoo-server`)"
        }
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => "free up disk space",
        _ => "check that the server's user can read and write the folder, and check the kernel log (dmesg)",
    }
}

fn storage(error: &StorageError, config: &Config) -> String {
    match error {
        StorageError::Disk(DiskError::Full { .. }) => return "free up disk space".to_owned(),
        StorageError::Disk(_) => return "check the kernel log (dmesg) for disk errors".to_owned(),
        StorageError::Later { .. } => return LATER.to_owned(),
        _ => {}
    }
    let (log, snapshots) = (config.folders.data_log_dir.display(), config.folders.data_dir.display());
    let mut text = format!(
        "nothing was changed; `zoo-server log verify {log}` and `zoo-server snapshot verify {snapshots}` show \
         which files are intact. "
    );
    text += match &config.quorum {
        None => {
            "`zoo-server repair ZOO_CFG --from COPY` fills a damaged log from an archive or a copy of the folder. \
             Otherwise restore the data from a backup, with `zoo-server backup restore` or by hand"
        }
        Some(_) => {
            "Run `zoo-server discard ZOO_CFG`: the member then gets all data from the others if they have a quorum. If \
             only this member has the data, run `zoo-server repair ZOO_CFG --from COPY`"
        }
    };
    if !config.server.storage.force_sync {
        text += ". With forceSync=no, a power failure can cause this; acknowledged writes after the damage are lost";
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Machine, Source, load};

    #[test]
    fn advice_depends_on_the_storage_error_and_the_configuration() {
        let config = |more: &[(&str, &str)]| {
            let settings = [("dataDir", "/d")];
            let settings = settings.iter().chain(more);
            let settings: Vec<_> = settings.map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
            load(&Source::Default, &settings, &Machine::with_cores([0])).unwrap()
        };
        let damaged = StorageError::damaged("log.0000000000000001", 8192, "its checksum is wrong");
        let text = storage(&damaged, &config(&[]));
        assert!(text.contains("zoo-server log verify /d`") && text.contains("from a backup"), "{text}");
        assert!(!text.contains("forceSync"), "{text}");
        let text = storage(&damaged, &config(&[("forceSync", "no")]));
        assert!(text.contains("With forceSync=no, a power failure can cause this"), "{text}");
        let full = StorageError::Disk(DiskError::Full { file: "log.0000000000000001".to_owned() });
        assert_eq!(storage(&full, &config(&[])), "free up disk space");
    }
}
