//! `zoo-server backup restore`: writes a state from an archive into an empty data folder, as a new timeline.

use clap::Args;
use zoo_core::ids::Zxid;
use zoo_core::storage::archive::Loaded;
use zoo_core::storage::timeline::State;
use zoo_runtime::server::options::Options;
use zoo_runtime::server::restore::{self, Source, StoppedFolder};

use super::common::{self, TargetArgs};
use crate::cli::args::ConfigArgs;
use crate::cli::failure::Failure;
use crate::cli::logging::print_text;
use crate::cli::sessions::SessionArgs;
use crate::cli::takeover::{check_no_discard, configured, folder_failed, restore_ownership};
use crate::cli::{EXIT_DATA, discard, timeline};
use crate::config::{self, APACHE_FOLDER, Config, FOLDER};
use crate::store::Location;

/// Options of `backup restore`.
#[derive(Args, Clone, Debug)]
#[command(after_help = "\
The server must be stopped, and its folders zoo-1 must be empty. In an ensemble, run the same command on every member
before you start any of them. The members and all other settings come from zoo.cfg. All sessions end, because their
clients may have seen writes that the restore undoes.

Examples:
  zoo-server backup restore s3://bucket/zk zoo.cfg
  zoo-server backup restore /backup/zk zoo.cfg --to-time 2026-12-18T20:00:00Z")]
pub(in crate::cli) struct RestoreArgs {
    /// The archive: a directory, or s3://BUCKET/PREFIX.
    #[arg(value_name = "STORE")]
    store: Location,

    #[command(flatten)]
    config: ConfigArgs,

    #[command(flatten)]
    target: TargetArgs,

    #[command(flatten)]
    sessions: SessionArgs,
}

pub(super) fn run(args: &RestoreArgs) -> Result<(), Failure> {
    let (config, options) = configured(&args.config)?;
    check_no_discard(&config)?;
    timeline::check_none_pending(&options, Some(Source::Archive))?;
    // An interrupted run has found the folder empty, so it holds nothing but that run's files.
    let is_repeated = restore::pending(&options).is_some();
    if !is_repeated {
        check_empty(&config)?;
    }
    let Loaded { tree, sessions, newest, .. } = common::load(&args.store, &args.target, options.tree)?;
    let sessions = args.sessions.kept(sessions);
    let state = State::new(tree, sessions, newest.epoch(), restore::limits(&options));
    let state = state.map_err(|error| timeline::failed(error.into(), &config))?;
    let (view, sessions) = (state.view(), state.session_count());
    let summary = format!("{} znodes and {sessions} sessions as of {}", view.node_count(), view.zxid());
    let installed = install(&config, &options, state, is_repeated);
    restore_ownership(&config);
    let next = if config.quorum.is_some() {
        "Run the same command on every other member. Each must print this zxid. Then start the members."
    } else {
        "Start the server."
    };
    print_text(&format!("restored {summary}\nThe new timeline begins at {}.\n{next}\n", installed?));
    Ok(())
}

fn install(config: &Config, options: &Options, state: State, is_repeated: bool) -> Result<Zxid, Failure> {
    let (storage, failed) = (&config.storage, |error| timeline::failed(error, config));
    config::prepare(&storage.data_dir, &storage.data_log_dir, storage.autocreate)?;
    let (mut folder, old) = StoppedFolder::open(options).map_err(failed)?;
    // A server may have run while the archive was being read.
    if !is_repeated && old.tree.view().zxid() > Zxid::ZERO {
        check_empty(config)?;
    }
    drop(old);
    let pending = folder.begin(Source::Archive, &state).map_err(failed)?;
    let zxid = folder.install(&pending, state).map_err(failed)?;
    let path = pending.path.clone();
    pending.end().map_err(|error| folder_failed("removing the file", &path, &error))?;
    Ok(zxid)
}

/// Apache's folder counts too, because the next start could import it over the restored data.
fn check_empty(config: &Config) -> Result<(), Failure> {
    let parents = [&config.storage.data_dir, &config.storage.data_log_dir];
    let mut folders = parents.into_iter().flat_map(|parent| [FOLDER, APACHE_FOLDER].map(|name| parent.join(name)));
    let Some(used) = folders.find(|folder| discard::has_content(folder)) else { return Ok(()) };
    let how = if config.quorum.is_some() {
        "set its data aside with `zoo-server discard ZOO_CFG`".to_owned()
    } else {
        format!("move {FOLDER} and {APACHE_FOLDER} out of dataDir and dataLogDir")
    };
    let (problem, advice) =
        (format!("{} is not empty", used.display()), format!("stop the server, and {how}; nothing was changed"));
    Err(Failure::new(EXIT_DATA, problem, Some(&used.display()), Some(&advice)))
}
