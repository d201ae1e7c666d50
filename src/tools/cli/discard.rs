//! `zoo-server discard`: sets a stopped member's data aside, so that its next start takes the leader's data.
//!
//! The command first creates the file `discard` in `dataDir`, then renames the data, and removes that file last. A start
//! that finds the file completes the work. So the server never runs on a part of its old data, and an operator who
//! cannot keep the server stopped can create the file instead.
//!
//! `recover --join` writes an epoch into that file. The emptied member then waits for the timeline of that epoch.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use zoo_core::ids::Epoch;
use zoo_runtime::rt::files::{self, NewFile};
use zoo_runtime::rt::listener::{BindError, Listener};
use zoo_runtime::rt::ring::{LOCK_FILE, OpenError, lock_folder};
use zoo_runtime::server::node::StartError;
use zoo_runtime::server::options::Options;
use zoo_runtime::server::restore;

use super::args::DiscardArgs;
use super::failure::Failure;
use super::logging::print_text;
use super::takeover::files::{chown_like, free_name, restrict_like};
use super::takeover::{PROMISED, USED, configured, ended, folder_failed, restore_ownership, write_durably};
use super::{EXIT_CONFIG, EXIT_DATA, advice, timeline};
use crate::config::{self, APACHE_FOLDER, Config, DISCARD, FOLDER, INITIALIZE, QuorumConfig};

/// Precedes the epoch in the file `discard`.
const JOINS: &str = "joins epoch ";

pub(super) fn run(args: &DiscardArgs) -> ExitCode {
    ended(configured(&args.config).and_then(|(config, options)| {
        let Some(quorum) = &config.quorum else {
            let problem = "cannot discard the data of a standalone server, because no leader would send it again";
            let advice = format!("to start without data, move {FOLDER} and {APACHE_FOLDER} away by hand");
            return Err(Failure::new(EXIT_CONFIG, problem, Some(&args.config.file.display()), Some(&advice)));
        };
        discard_and_print(&config, &options, None)?;
        print_text(&next_steps(quorum));
        Ok(ExitCode::SUCCESS)
    }))
}

/// Sets a stopped member's data aside. With `joins`, the member then waits for the timeline that begins in that epoch.
pub(super) fn discard_and_print(config: &Config, options: &Options, joins: Option<Epoch>) -> Result<(), Failure> {
    check_apache_is_stopped(config, options)?;
    let mut count = 0;
    discard(config, options, joins, &mut |from, to| {
        count += 1;
        let note = if to.is_symlink() { "; only the symbolic link has moved, so create a new one" } else { "" };
        print_text(&format!("moved {} to {}{note}\n", from.display(), to.display()));
    })?;
    if count == 0 {
        print_text("nothing to move: this member has no data\n");
    }
    Ok(())
}

/// Discards the data if `dataDir` has the file `discard`. Call this before anything else uses the data.
pub(super) fn finish(config: &Config, options: &Options) -> Result<(), Failure> {
    let marker = config.storage.data_dir.join(DISCARD);
    if !marker.exists() {
        return Ok(());
    }
    if config.quorum.is_none() {
        let problem = format!("the file {DISCARD} asks to discard the data, but this server is standalone");
        return Err(Failure::new(EXIT_DATA, problem, Some(&marker.display()), Some("remove the file")));
    }
    discard(config, options, None, &mut |from, to| {
        tracing::warn!(
            target: "storage",
            from = %from.display(), to = %to.display(),
            "found the file {DISCARD} in dataDir, set data aside; this member takes the leader's data"
        );
    })
}

fn next_steps(quorum: &QuorumConfig) -> String {
    let seconds = quorum.zab.time_to_forget_promises().as_millis().div_ceil(1000);
    let how = if quorum.db_autocreate { "" } else { ", this time with -D db.autocreate=true" };
    format!(
        "\nNext steps:\n  \
         1. Wait until this member has been stopped for {seconds} s. A diverged member need not wait.\n  \
         2. Make sure that the members with the right data are running.\n  \
         3. Start this member{how}. It receives the leader's data.\n  \
         4. Delete *.discarded* when you no longer need the old data.\n\
         If you are restoring a backup, start nothing, and run `zoo-server backup restore` now.\n"
    )
}

/// Apache's server takes no lock, so only its client port shows that it runs.
fn check_apache_is_stopped(config: &Config, options: &Options) -> Result<(), Failure> {
    let addresses = [options.listen, options.secure_listen].into_iter().flatten();
    for address in addresses.filter(|_| config.storage.data_dir.join(APACHE_FOLDER).exists()) {
        if let Err(BindError::InUse { .. }) = Listener::bind(address, 1) {
            return Err(is_running(&format!("its client port {address} is in use")));
        }
    }
    Ok(())
}

fn is_running(evidence: &str) -> Failure {
    let problem = format!("cannot discard the data of a running server: {evidence}");
    Failure::new(EXIT_DATA, problem, None, Some("stop the server first; nothing was changed"))
}

/// Sets the data aside, and calls `report` with the old and the new path of everything that it has moved.
fn discard(
    config: &Config,
    options: &Options,
    joins: Option<Epoch>,
    report: &mut dyn FnMut(&Path, &Path),
) -> Result<(), Failure> {
    let data_dir = &config.storage.data_dir;
    let parents = [data_dir, &config.storage.data_log_dir];
    let own = parents.map(|parent| config::folder(parent));
    let locks = lock(config, &own)?;
    let marker = data_dir.join(DISCARD);
    let joins = mark(data_dir, joins).map_err(|error| folder_failed("creating the file", &marker, &error))?;
    // The next start would import `version-2`, install a staged restore, or vote at once because of `initialize`. The
    // locked folders come last, so that no server can start meanwhile.
    let files = [INITIALIZE, USED, PROMISED].map(|name| data_dir.join(name));
    let apache = parents.map(|parent| parent.join(APACHE_FOLDER));
    let staged = std::iter::from_fn(|| restore::pending(options).map(|it| it.path).filter(|path| has_content(path)));
    for path in staged.chain(files).chain(apache).chain(own).filter(|path| has_content(path)) {
        let target = set_aside(&path).map_err(|error| {
            let problem = format!("cannot set {} aside: {error}", path.display());
            let advice = "remove the cause or move it by hand, and try again; until then, the server does not start";
            Failure::new(EXIT_DATA, problem, None, Some(advice))
        })?;
        report(&path, &target);
    }
    if let Some(epoch) = joins {
        // The locks are on the old folders. Meanwhile, the marker keeps a server from using the new ones.
        drop(locks);
        config::prepare(data_dir, &config.storage.data_log_dir, config.storage.autocreate)?;
        let saved = restore::save_joining(options, epoch);
        restore_ownership(config);
        saved.map_err(|error| timeline::failed(error, config))?;
    }
    // An interrupted run may have renamed the log's folder without a sync.
    let synced = parents.into_iter().filter(|parent| parent.exists()).try_for_each(|parent| sync(parent));
    synced.and_then(|()| files::remove(&marker)).map_err(|error| folder_failed("removing the file", &marker, &error))
}

/// Makes the file `discard` durable. Returns `joins`, or else the epoch that an interrupted run has left in the file.
fn mark(data_dir: &Path, joins: Option<Epoch>) -> io::Result<Option<Epoch>> {
    let marker = data_dir.join(DISCARD);
    if let Some(epoch) = joins {
        // The rename makes sure that no crash leaves the file without the epoch.
        let unnamed = marker.with_extension("tmp");
        let mut file = NewFile::create(unnamed.clone())?;
        write!(file.file(), "{JOINS}{}", epoch.0)?;
        chown_like(&unnamed, data_dir)?;
        return file.commit(DISCARD).map(|()| joins);
    }
    if !marker.exists() {
        return write_durably(data_dir, DISCARD, "").map(|()| None);
    }
    sync(data_dir)?;
    // An operator's file is usually empty, and may belong to another user.
    let text = if fs::metadata(&marker)?.len() == 0 { Vec::new() } else { fs::read(&marker)? };
    Ok(str::from_utf8(&text).ok().and_then(|text| text.strip_prefix(JOINS)?.parse().ok()).map(Epoch))
}

/// Takes the locks that a running server holds. Creates no lock file, because the server might not be able to open it.
fn lock(config: &Config, folders: &[PathBuf]) -> Result<Vec<File>, Failure> {
    let used = folders.iter().filter(|folder| folder.join(LOCK_FILE).exists());
    let mut used: Vec<_> = used.map(|folder| folder.canonicalize().unwrap_or_else(|_| folder.clone())).collect();
    used.dedup();
    let failed = |error| match error {
        OpenError::Locked { folder, owner } => is_running(&format!("{} is in use by {owner}", folder.display())),
        error => advice::start_failed(&StartError::Folder(error), config),
    };
    used.iter().map(|folder| lock_folder(folder).map_err(failed)).collect()
}

/// Whether `path` exists, and is not a folder without data.
pub(super) fn has_content(path: &Path) -> bool {
    match fs::read_dir(path) {
        Ok(mut entries) => entries.any(|entry| !entry.is_ok_and(|entry| entry.file_name() == LOCK_FILE)),
        Err(error) => error.kind() != io::ErrorKind::NotFound,
    }
}

/// Renames a file or folder durably, and returns its new path.
fn set_aside(path: &Path) -> io::Result<PathBuf> {
    let (parent, name) = path.parent().zip(path.file_name()).expect("the path is in dataDir or dataLogDir");
    let target = free_name(parent, &format!("{}.discarded", name.display()));
    fs::rename(path, &target)?;
    if name == FOLDER && !target.is_symlink() {
        // The operator may have restricted the folder, and the leader's data is no less secret.
        fs::create_dir_all(path)?;
        chown_like(path, &target)?;
        restrict_like(path, &target)?;
    }
    sync(parent).map(|()| target)
}

fn sync(folder: &Path) -> io::Result<()> {
    File::open(folder)?.sync_all()
}
