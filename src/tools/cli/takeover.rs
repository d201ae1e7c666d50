//! Imports and exports Apache ZooKeeper's data. An import runs at the first start or with `zoo-server import`. An
//! export runs with `zoo-server export`.
//!
//! Apache's files are in the folder `version-2`. This server's files are in `zoo-1`, next to that folder. When an
//! import or export replaces one of these folders, it renames the old folder and never deletes it.

mod backup;
pub(super) mod files;

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;

use zoo_core::ids::{Epoch, Zxid};
use zoo_core::storage::StorageError;
use zoo_core::storage::apache::export::{ExportError, Exported};
use zoo_core::storage::apache::folder::{Damage, Found, ReadError};
use zoo_core::storage::apache::import::epochs_of;
use zoo_core::storage::apache::origin::{Decision, FolderSummary};
use zoo_core::storage::epochs::Epochs;
use zoo_core::time::WallTime;
use zoo_core::wire::trust::Trust;
use zoo_runtime::admin::iso_time;
use zoo_runtime::rt::listener::Listener;
use zoo_runtime::server::node::StartError;
use zoo_runtime::server::options::Options;
use zoo_runtime::server::takeover::{self, ApacheFolders, Comparison, ExportFailure, TakeoverError};

use self::files::{NewFolders, chown_like, free_name, put_in_place, restrict_like};
use super::args::{ConfigArgs, ExportArgs, ImportArgs, Preferred};
use super::failure::Failure;
use super::logging::print_text;
use super::{EXIT_DATA, EXIT_FAILED, advice, configure, timeline};
use crate::config::{self, APACHE_FOLDER, Config, DISCARD, FOLDER, Source};

/// A marker file in `dataDir`. It exists if this server has written to `zoo-1` since the last import or export.
/// Apache's `version-2` folder is then outdated.
pub(super) const USED: &str = "zoo-1.used";

/// The name of a marker file that exists while the server sets its outdated data aside. The server first writes the
/// marker, then renames the folder `zoo-1` in both `dataDir` and `dataLogDir`. If the process crashes before both
/// folders are renamed, the next start finds the marker and finishes the job.
const SET_ASIDE: &str = "set-aside";

/// The name of a file in `dataDir` that saves an ensemble member's accepted epoch during an import. The import replaces
/// the data folder `zoo-1`, which normally holds that epoch. The file also records whether the member is in doubt,
/// meaning that it may have lost acknowledged writes. For example, `7 false` means that the member has accepted epoch 7
/// and is not in doubt.
///
/// The file is needed from the time the old `zoo-1` is renamed until the new `zoo-1` is complete.
pub(super) const PROMISED: &str = "zoo-1.promised";

/// Imports Apache's data if it is newer than ours. Call [`finish_setting_aside`] first.
pub(super) fn before_start(config: &Config, options: &Options) -> Result<(), Failure> {
    backup::warn_of_stray_files(config);
    let apache = apache_folders(config);
    let Some(comparison) = takeover::compare(options, &apache, false).map_err(|error| failed(error, config))? else {
        return Ok(());
    };
    match comparison.decision {
        Decision::Own => {
            mark_used(config);
            backup::warn_if_copied_again(config);
            Ok(())
        }
        Decision::OwnInDoubt => {
            mark_used(config);
            tracing::warn!(
                target: "import",
                "this server's data folder {FOLDER} and Apache's {APACHE_FOLDER} have both changed. Using {FOLDER}, \
                 which is newer but may lack writes that Apache acknowledged. This server will not vote until it has \
                 synchronized with the leader"
            );
            Ok(())
        }
        Decision::Apache if needs_consent(config, options, &comparison) => Err(own_is_lost(config)),
        Decision::Apache => {
            check_client_ports(config, options)?;
            import_data(config, options, &comparison, None)
        }
        Decision::Unknown => Err(both_have_changed(config, &comparison)),
        Decision::Backup => Err(backup::needs_choice(config, &comparison)),
    }
}

/// Fails if a client port is in use, which usually means that Apache's server still runs. Its files then keep changing.
/// A service manager would repeat the failing start, and each start would leave another copy of the data.
fn check_client_ports(config: &Config, options: &Options) -> Result<(), Failure> {
    for address in [options.listen, options.secure_listen].into_iter().flatten() {
        Listener::bind(address, 1).map_err(|error| advice::start_failed(&error.into(), config))?;
    }
    Ok(())
}

/// Writes a marker file to show that this server's folder `zoo-1` is complete and in use. From then on, Apache's folder
/// `version-2` is outdated.
fn mark_used(config: &Config) {
    let _ = fs::remove_file(config.storage.data_dir.join(PROMISED));
    let file = config.storage.data_dir.join(USED);
    if !file.exists()
        && let Err(error) = write_durably(&config.storage.data_dir, USED, "")
    {
        tracing::warn!(
            target: "import",
            file = %file.display(), %error,
            "cannot create the file that marks Apache's data as outdated; if {FOLDER} is ever lost, this server may \
             import old data from {APACHE_FOLDER}. Fix the error before the next restart"
        );
    }
}

fn unmark_used(data_dir: &Path) -> io::Result<()> {
    match fs::remove_file(data_dir.join(USED)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => File::open(data_dir)?.sync_all(),
    }
}

/// Reads the accepted epoch and the in-doubt flag from the [`PROMISED`] file. If the content is invalid, the flag is
/// true: the member must assume that it may lack acknowledged writes.
fn promised(data_dir: &Path) -> io::Result<(Epoch, bool)> {
    let text = match fs::read_to_string(data_dir.join(PROMISED)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok((Epoch(0), false)),
        text => text?,
    };
    let parse = |(epoch, in_doubt): (&str, &str)| Some((Epoch(epoch.parse().ok()?), in_doubt.parse().ok()?));
    Ok(text.split_once(' ').and_then(parse).unwrap_or((Epoch(0), true)))
}

pub(super) fn write_durably(folder: &Path, name: &str, text: &str) -> io::Result<()> {
    let path = folder.join(name);
    // Remove any existing file instead of overwriting it: it may belong to another user, or be a symbolic link.
    let _ = fs::remove_file(&path);
    let mut file = File::create_new(path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    File::open(folder)?.sync_all()
}

/// Whether the data in `zoo-1` has been lost: the folder was in use and is now empty.
fn has_lost_own(config: &Config, comparison: &Comparison) -> bool {
    comparison.own.is_none() && config.storage.data_dir.join(USED).exists()
}

/// Whether only the operator may replace a lost `zoo-1` with Apache's outdated data. A member usually just does not vote
/// until it has caught up. But a restored backup would make it vote.
fn needs_consent(config: &Config, options: &Options, comparison: &Comparison) -> bool {
    has_lost_own(config, comparison)
        && (options.ensemble.is_none() || backup::lone_file(config, &comparison.apache).is_some())
}

fn own_is_lost(config: &Config) -> Failure {
    let problem = format!("{FOLDER} was in use but is now empty, and {APACHE_FOLDER} is outdated");
    let advice = format!(
        "restore {FOLDER}, or run `zoo-server import --use {APACHE_FOLDER} ZOO_CFG` to accept the outdated data"
    );
    Failure::new(EXIT_DATA, problem, Some(&config.storage.data_dir.display()), Some(&advice))
}

fn apache_folders(config: &Config) -> ApacheFolders {
    let storage = &config.storage;
    let [snapshots, logs] = [&storage.data_dir, &storage.data_log_dir].map(|parent| parent.join(APACHE_FOLDER));
    let is_linked = matches!((snapshots.canonicalize(), logs.canonicalize()), (Ok(one), Ok(other)) if one == other);
    let were_seen = storage.data_dir.join(USED).exists();
    ApacheFolders { logs: if is_linked { snapshots.clone() } else { logs }, snapshots, were_seen }
}

fn apache_is_newer(config: &Config, comparison: &Comparison) -> Failure {
    let problem = format!(
        "cannot export: {APACHE_FOLDER} has transactions that {FOLDER} lacks, up to {}",
        comparison.apache.last()
    );
    let advice = format!(
        "start Apache ZooKeeper without an export, or choose {FOLDER} first: `zoo-server import --use {FOLDER} ZOO_CFG`"
    );
    Failure::new(EXIT_DATA, problem, Some(&config.storage.data_dir.display()), Some(&advice))
}

fn both_have_changed(config: &Config, comparison: &Comparison) -> Failure {
    let end = |zxid: Zxid, time_ms: Option<i64>| match time_ms {
        Some(time_ms) => format!("{zxid} ({})", iso_time(WallTime(time_ms))),
        None => zxid.to_string(),
    };
    let own = comparison.own.as_ref().map_or_else(String::new, |own| end(own.zxid, own.time_ms));
    let apache = end(comparison.apache.last(), comparison.apache.log_end.map(|end| end.time_ms));
    let problem =
        format!("{APACHE_FOLDER} and {FOLDER} have diverged: {APACHE_FOLDER} ends at {apache}, {FOLDER} at {own}");
    let advice = format!(
        "choose one with `zoo-server import --use {APACHE_FOLDER} ZOO_CFG` or `--use {FOLDER}`; the other folder is kept"
    );
    Failure::new(EXIT_DATA, problem, Some(&config.storage.data_dir.display()), Some(&advice))
}

fn failed(error: TakeoverError, config: &Config) -> Failure {
    match error {
        TakeoverError::Open(error) => advice::start_failed(&StartError::Folder(error), config),
        TakeoverError::Own(error) => advice::start_failed(&StartError::Storage(error), config),
        TakeoverError::Apache(error) => apache_failed(&error, config),
        TakeoverError::Read(error) => read_failed(&error, config),
    }
}

fn read_failed(error: &ReadError, config: &Config) -> Failure {
    let ApacheFolders { snapshots, logs, .. } = apache_folders(config);
    let advice = match error {
        ReadError::Storage(error) => return apache_failed(error, config),
        ReadError::DamagedLog { last, .. } => format!(
            "`zoo-server log verify {}` shows the damage. To discard everything from the damage on, run \
             `zoo-server import --cut-at {last} ZOO_CFG`",
            logs.display()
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
    let place = if matches!(error, ReadError::DamagedLog { .. }) { logs } else { snapshots };
    Failure::new(EXIT_DATA, error, Some(&place.display()), Some(&advice))
}

fn log_is_not_mounted(logs: &Path) -> Failure {
    let problem = format!("dataLogDir has no {APACHE_FOLDER}, so the transactions after the last snapshot are missing");
    let advice = format!(
        "check that dataLogDir is correct and mounted; to accept the snapshot alone, create the empty folder {}",
        logs.display()
    );
    Failure::new(EXIT_DATA, problem, Some(&logs.display()), Some(&advice))
}

fn apache_failed(error: &StorageError, config: &Config) -> Failure {
    let ApacheFolders { snapshots, logs, .. } = apache_folders(config);
    let place = if error.file().starts_with("log.") { logs } else { snapshots };
    let shown = place.display();
    let advice = match error {
        StorageError::Disk(_) => "let the server's user read the folder and every file in it".to_owned(),
        StorageError::Foreign { .. } => "correct dataDir and dataLogDir, or move the file".to_owned(),
        StorageError::Missing { .. } => {
            "restore the snapshots; if the log has the whole history, set snapshot.trust.empty=true".to_owned()
        }
        _ => "restore the file from a copy; in an ensemble, move version-2 away: the leader sends the data".to_owned(),
    };
    Failure::new(EXIT_DATA, error, Some(&shown), Some(&advice))
}

/// Imports Apache's data folder, `version-2`. If this server's own folder, `zoo-1`, already has data, `zoo-1` is
/// renamed first.
fn import_data(
    config: &Config,
    options: &Options,
    comparison: &Comparison,
    cut_at: Option<Zxid>,
) -> Result<(), Failure> {
    if let Some(file) = backup::lone_file(config, &comparison.apache) {
        restrict_access(config);
        return backup::restore(config, options, comparison.apache, &file).map(|()| mark_used(config));
    }
    tracing::info!(target: "import", zxid = %comparison.apache.last(), "importing Apache's data folder {APACHE_FOLDER}");
    let (found, mut epochs) = read(config, options, &comparison.apache, cut_at)?;
    let data_dir = &config.storage.data_dir;
    if let Some(own) = &comparison.own {
        let prepare = || {
            if epochs.is_some() {
                // Mark the member as in doubt if the imported data may lack acknowledged writes. This can happen in two
                // cases. First, `--use version-2` can import data that is older than this server's own data in `zoo-1`.
                // Second, the member may already be in doubt, and importing newer data does not remove that doubt.
                let in_doubt =
                    own.epochs.trust != Trust::Complete || comparison.apache.rank() < (own.epochs.current, own.zxid);
                write_durably(data_dir, PROMISED, &format!("{} {in_doubt}", own.epochs.accepted.0))?;
            }
            // Remove the `USED` marker before `zoo-1` is renamed. The marker says that this server has written to
            // `zoo-1`. If it stayed, a start after an interrupted import would find the marker but no folder, and
            // report lost data.
            unmark_used(data_dir)
        };
        prepare().map_err(|error| folder_failed("writing a marker file", data_dir, &error))?;
        set_aside(config, own.zxid)?;
    }
    if let Some(epochs) = &mut epochs {
        let (accepted, in_doubt) =
            promised(data_dir).map_err(|error| folder_failed("reading", &data_dir.join(PROMISED), &error))?;
        epochs.accepted = epochs.accepted.max(accepted);
        if in_doubt || has_lost_own(config, comparison) {
            epochs.trust = Trust::Recovering;
        }
    }
    let text = found_text(&found, epochs.as_ref());
    restrict_access(config);
    takeover::install(options, comparison.apache, found, epochs).map_err(|error| failed(error, config))?;
    mark_used(config);
    tracing::info!(target: "import", "imported {APACHE_FOLDER} without modifying its files: {text}");
    Ok(())
}

/// Makes this server's folders as private as Apache's.
fn restrict_access(config: &Config) {
    for parent in [&config.storage.data_dir, &config.storage.data_log_dir] {
        let (own, apache) = (config::folder(parent), parent.join(APACHE_FOLDER));
        if let Err(error) = restrict_like(&own, &apache) {
            tracing::warn!(
                target: "import",
                folder = %own.display(), %error,
                "cannot restrict access to this server's data folder; other users may be able to read the imported \
                 data. Give the folder the same permissions as Apache's {APACHE_FOLDER} folder"
            );
        }
    }
}

/// Reads Apache's data. If this server is an ensemble member, it also reads the epochs. A member tolerates a corrupted
/// or missing record: it stops reading there, and later gets the remaining transactions from the leader.
fn read(
    config: &Config,
    options: &Options,
    apache: &FolderSummary,
    cut_at: Option<Zxid>,
) -> Result<(Found, Option<Epochs>), Failure> {
    let mut how = takeover::read_options(options, config.storage.trusts_empty_snapshot);
    if let Some(last) = cut_at {
        how.damage = Damage::CutAt(last);
    }
    let folders = apache_folders(config);
    // Apache creates its log folder at its first start. If that folder is missing, its volume is probably not mounted.
    let is_mounted = folders.logs.exists();
    if !is_mounted && options.ensemble.is_none() {
        return Err(log_is_not_mounted(&folders.logs));
    }
    let found = folders.read(&how).map_err(|error| failed(error, config))?;
    let Some(mut found) = found else { return Err(no_apache_data(config)) };
    if !is_mounted && found.loss_warnings.is_empty() {
        found.loss_warnings.push(format!("{} does not exist. Is dataLogDir mounted?", folders.logs.display()));
    }
    for warning in &found.warnings {
        tracing::warn!(
            target: "import",
            problem = %warning,
            "skipped an incomplete log record or a damaged snapshot in Apache's {APACHE_FOLDER}, continuing the import"
        );
    }
    if let count @ 1.. = found.deleted_ephemerals {
        tracing::warn!(target: "import", count, "not importing ephemeral znodes whose session no longer exists");
    }
    for doubt in &found.loss_warnings {
        tracing::error!(
            target: "import",
            problem = %doubt,
            "data in {APACHE_FOLDER} may be incomplete; acknowledged writes may be missing from the import"
        );
    }
    if let (mismatches @ 1.., Some(first)) = found.digest_mismatches {
        tracing::error!(
            target: "import",
            mismatches, first_zxid = %first,
            "tree digest differs from the digest in Apache's log; the imported data may be corrupted"
        );
    }
    if options.ensemble.is_none() {
        return Ok((found, None));
    }
    let last = found.tree.view().zxid();
    let epochs = epochs_of(apache, last).map_err(|error| apache_failed(&error, config))?;
    let is_complete = found.loss_warnings.is_empty() && found.dropped == 0;
    Ok((found, Some(if is_complete { epochs } else { epochs.after_loss(last) })))
}

fn found_text(found: &Found, epochs: Option<&Epochs>) -> String {
    let view = found.tree.view();
    let snapshot = found.snapshot.as_ref().map_or("no snapshot", |(_, name)| name);
    let digest = if found.digest_mismatches.0 > 0 { "; the digest DIFFERS" } else { "" };
    let dropped =
        if found.dropped > 0 { format!("; {} later transactions are LOST", found.dropped) } else { String::new() };
    let epochs = epochs.map(|epochs| format!(", epoch {}, accepted {}", epochs.current.0, epochs.accepted.0));
    format!(
        "{} znodes and {} sessions at {}{}, from {snapshot} and {} transactions in {} log files{digest}{dropped}",
        view.node_count(),
        found.sessions.len(),
        view.zxid(),
        epochs.unwrap_or_default(),
        found.transactions,
        found.logs
    )
}

/// Sets this server's data aside: renames the folder `zoo-1` to `zoo-1.until-<end>` in both `dataDir` and `dataLogDir`.
fn set_aside(config: &Config, end: Zxid) -> Result<(), Failure> {
    let folder = config::folder(&config.storage.data_dir);
    let name = format!("{FOLDER}.until-{:x}", end.0);
    write_durably(&folder, SET_ASIDE, &name)
        .map_err(|error| folder_failed("writing a marker file", &folder, &error))?;
    finish_setting_aside(config)
}

/// Finishes renaming the data folders after [`set_aside`] has written its marker file. Does nothing if there is no
/// marker.
pub(super) fn finish_setting_aside(config: &Config) -> Result<(), Failure> {
    let folder = config::folder(&config.storage.data_dir);
    let Ok(name) = fs::read_to_string(folder.join(SET_ASIDE)) else { return Ok(()) };
    let name = if name.is_empty() { format!("{FOLDER}.until-now") } else { name };
    // Rename the folder in `dataDir` last. It holds the `SET_ASIDE` marker, which is needed until both folders are
    // renamed.
    let mut parents = vec![&config.storage.data_log_dir, &config.storage.data_dir];
    parents.dedup();
    for parent in parents {
        let source = config::folder(parent);
        let target = free_name(parent, &name);
        let is_there =
            source.join(SET_ASIDE).exists() || fs::read_dir(&source).is_ok_and(|mut entries| entries.next().is_some());
        if is_there {
            let renamed = fs::rename(&source, &target).and_then(|()| File::open(parent)?.sync_all());
            renamed.map_err(|error| folder_failed("renaming the folder", &source, &error))?;
            // Remove the `SET_ASIDE` marker file. Otherwise, if the operator moves this folder back, the next start
            // would rename the folder again.
            let _ = fs::remove_file(target.join(SET_ASIDE));
            tracing::info!(
                target: "import",
                backup = %target.display(),
                "moved this server's previous data to a backup folder before the import"
            );
        }
        fs::create_dir_all(&source).map_err(|error| folder_failed("creating the folder", &source, &error))?;
    }
    Ok(())
}

pub(super) fn folder_failed(action: &str, folder: &Path, error: &io::Error) -> Failure {
    let problem = format!("{}: {action} failed: {error}", folder.display());
    Failure::new(EXIT_DATA, problem, None, Some("check free disk space, and that the server's user may write there"))
}

pub(super) fn configured(args: &ConfigArgs) -> Result<(Config, Options), Failure> {
    let config = configure::load(&Source::File(args.file.clone()), &args.settings)?;
    // Warn about unknown keys: if `dataLogDir` is misspelled, the command looks for the log in the wrong folder.
    configure::log_notices(&config);
    let options = configure::server_options(&config)?;
    Ok((config, options))
}

pub(super) fn ended(result: Result<ExitCode, Failure>) -> ExitCode {
    result.unwrap_or_else(|failure| {
        failure.print_error();
        ExitCode::from(failure.code)
    })
}

/// Runs `zoo-server import` and returns its exit code.
pub(super) fn import(args: &ImportArgs) -> ExitCode {
    ended(if args.check {
        check(args).map_err(|mut failure| {
            // With `--check`, damaged data has the same exit code as any other problem that the check finds.
            if failure.code == EXIT_DATA {
                failure.code = EXIT_FAILED;
            }
            failure
        })
    } else {
        with_folders(&args.config, |config, options| import_now(args, config, options))
    })
}

/// Runs `command`, then fixes the ownership of the files in this server's data folders (`zoo-1`). A command that runs
/// as root creates files that the server's user may be unable to open. Each file that belongs to root is therefore
/// given to the owner of the enclosing folder. This happens even if the command fails.
pub(super) fn with_folders(
    args: &ConfigArgs,
    command: impl FnOnce(&Config, &Options) -> Result<ExitCode, Failure>,
) -> Result<ExitCode, Failure> {
    let (config, options) = configured(args)?;
    check_no_discard(&config)?;
    timeline::check_none_pending(&options, None)?;
    let result = command(&config, &options);
    restore_ownership(&config);
    result
}

/// Fails if the next start will set the data aside. A part of it may be gone already.
pub(super) fn check_no_discard(config: &Config) -> Result<(), Failure> {
    let marker = config.storage.data_dir.join(DISCARD);
    if !marker.exists() {
        return Ok(());
    }
    let advice = "run `zoo-server discard ZOO_CFG` to complete it";
    Err(Failure::new(EXIT_DATA, "a discard is incomplete", Some(&marker.display()), Some(advice)))
}

fn import_now(args: &ImportArgs, config: &Config, options: &Options) -> Result<ExitCode, Failure> {
    let storage = &config.storage;
    config::prepare(&storage.data_dir, &storage.data_log_dir, storage.autocreate)?;
    finish_setting_aside(config)?;
    // Check for a missing log before comparing the folders. Without its log, our folder (`zoo-1`) would look older than
    // it is.
    config::check_log(&storage.data_dir, &storage.data_log_dir, args.preferred == Some(Preferred::Apache))?;
    let apache = apache_folders(config);
    let comparison =
        takeover::compare(options, &apache, args.preferred.is_some()).map_err(|error| failed(error, config))?;
    let Some(comparison) = comparison else { return Err(no_apache_data(config)) };
    match (comparison.decision, args.preferred, &comparison.own) {
        (_, Some(Preferred::Own), None) => return Err(no_own_data(config)),
        (Decision::Own | Decision::OwnInDoubt, None, _) if args.cut_at.is_some() => {
            let problem = format!("--cut-at only applies to {APACHE_FOLDER}, but {FOLDER} has the newest data");
            let advice =
                format!("add `--use {APACHE_FOLDER}` to import it again, without the later changes in {FOLDER}");
            return Err(Failure::new(EXIT_DATA, problem, Some(&storage.data_dir.display()), Some(&advice)));
        }
        (Decision::Own | Decision::OwnInDoubt, None | Some(Preferred::Own), _) => {
            print_text(&format!("nothing to do: {FOLDER} has the newest data\n"));
        }
        (Decision::Apache, None, _) if needs_consent(config, options, &comparison) => {
            return Err(own_is_lost(config));
        }
        (Decision::Unknown, None, _) => return Err(both_have_changed(config, &comparison)),
        (Decision::Backup, None, _) => return Err(backup::needs_choice(config, &comparison)),
        (Decision::Apache | Decision::Unknown | Decision::Backup, Some(Preferred::Own), Some(own)) => {
            let may_lack_writes = comparison.decision != Decision::Backup;
            takeover::keep_own(options, comparison.apache, own, may_lack_writes)
                .map_err(|error| failed(error, config))?;
            print_text(&format!("the next start uses {FOLDER}\n"));
        }
        (_, Some(Preferred::Apache), _) | (Decision::Apache, None, _) => {
            import_data(config, options, &comparison, args.cut_at)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn no_own_data(config: &Config) -> Failure {
    let problem = format!("{FOLDER} has no data");
    Failure::new(EXIT_DATA, problem, Some(&config.storage.data_dir.display()), Some("check dataDir and dataLogDir"))
}

/// Reassigns the `zoo-1` folders and files that root owns, so that the server can open them. Each such folder gets the
/// same owner as its parent (`dataDir` or `dataLogDir`). Each such file then gets the same owner as its folder.
pub(super) fn restore_ownership(config: &Config) {
    for parent in [&config.storage.data_dir, &config.storage.data_log_dir] {
        let folder = config::folder(parent);
        let Ok(entries) = fs::read_dir(&folder) else { continue };
        let files = entries.flatten().map(|entry| (entry.path(), &folder));
        for (path, like) in std::iter::once((folder.clone(), parent)).chain(files) {
            if let Err(error) = chown_like(&path, like) {
                tracing::warn!(
                    target: "import",
                    path = %path.display(), %error,
                    "chown failed, so the server may be unable to open this path; chown it to the user that runs the \
                     server"
                );
            }
        }
    }
}

fn no_apache_data(config: &Config) -> Failure {
    let ApacheFolders { snapshots, .. } = apache_folders(config);
    let problem = "no Apache ZooKeeper data found";
    Failure::new(EXIT_DATA, problem, Some(&snapshots.display()), Some("check dataDir and dataLogDir"))
}

/// Runs `zoo-server import --check`.
fn check(args: &ImportArgs) -> Result<ExitCode, Failure> {
    let (config, options) = configured(&args.config)?;
    let apache = apache_folders(&config).summary().map_err(|error| failed(error, &config))?;
    let Some(apache) = apache else { return Err(no_apache_data(&config)) };
    let (found, epochs) = read(&config, &options, &apache, args.cut_at)?;
    print_text(&format!("{APACHE_FOLDER} can be imported: {}\n", found_text(&found, epochs.as_ref())));
    let is_whole = found.loss_warnings.is_empty()
        && found.digest_mismatches.0 == 0
        && (found.dropped == 0 || args.cut_at.is_some());
    Ok(if is_whole { ExitCode::SUCCESS } else { ExitCode::from(EXIT_FAILED) })
}

/// Runs `zoo-server export`, which writes this server's data in Apache's format.
pub(super) fn export(args: &ExportArgs) -> ExitCode {
    ended(with_folders(&args.config, export_now))
}

/// Fails unless the next start would use this server's own data. `refuse` describes newer data in Apache's folder.
pub(super) fn check_own_is_newest(
    config: &Config,
    options: &Options,
    refuse: fn(&Config, &Comparison) -> Failure,
) -> Result<(), Failure> {
    let comparison =
        takeover::compare(options, &apache_folders(config), false).map_err(|error| failed(error, config))?;
    comparison.map_or(Ok(()), |comparison| match comparison.decision {
        Decision::Own | Decision::OwnInDoubt => Ok(()),
        Decision::Apache | Decision::Unknown => Err(refuse(config, &comparison)),
        Decision::Backup => Err(backup::needs_choice(config, &comparison)),
    })
}

fn export_now(config: &Config, options: &Options) -> Result<ExitCode, Failure> {
    if !config::folder(&config.storage.data_dir).exists() {
        return Err(no_own_data(config));
    }
    // Finish any interrupted renaming of the data folders, then check that the log exists. Without that check, an
    // unmounted `dataLogDir` would be exported as an empty log.
    finish_setting_aside(config)?;
    config::check_log(&config.storage.data_dir, &config.storage.data_log_dir, false)?;
    check_own_is_newest(config, options, apache_is_newer)?;
    let mut files = NewFolders::make(&config.storage.data_dir, &config.storage.data_log_dir)
        .map_err(|error| folder_failed("creating the new folder", &config.storage.data_dir, &error))?;
    let folders = files.folders.clone();
    let exported = takeover::export(options, &apache_folders(config), &mut files, |exported| {
        put_in_place(&folders, exported.zxid).map(|()| apache_folders(config))
    });
    let Exported { zxid, znodes, sessions, records, .. } = match exported {
        Ok(exported) => exported,
        Err(error) => {
            files.remove();
            return Err(match error {
                ExportFailure::Open(error) => advice::start_failed(&StartError::Folder(error), config),
                ExportFailure::OriginFile(error) => failed(error, config),
                ExportFailure::Export(
                    error @ (ExportError::Empty | ExportError::InDoubt | ExportError::Storage(_)),
                ) => Failure::new(EXIT_DATA, error, Some(&config.storage.data_dir.display()), None),
                error => Failure::new(EXIT_FAILED, error, None, Some("check the free disk space; zoo-1 is unchanged")),
            });
        }
    };
    // Remove the `USED` marker, which says that Apache's `version-2` folder is outdated. The export has just brought
    // that folder up to date.
    let _ = unmark_used(&config.storage.data_dir);
    print_text(&format!(
        "{APACHE_FOLDER} is ready for an Apache server: {znodes} znodes and {sessions} sessions at {zxid}; the last {records} transactions are \
         in its log\n"
    ));
    Ok(ExitCode::SUCCESS)
}
