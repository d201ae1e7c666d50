//! `zoo-server backup create`: runs the archiver until the store has everything that was committed at the start.

use std::path::Path;
use std::process::ExitCode;
use std::thread;
use std::time::Duration;

use clap::Args;
use serde_json::json;
use zoo_core::ids::Zxid;
use zoo_core::storage::archive::{self, ArchiveError, Archiver, Committed, Memory, Mode, Source, Status};
use zoo_core::time::Instant;
use zoo_core::wire::trust::Trust;
use zoo_runtime::datadir::archived;
use zoo_runtime::os::fs::disk::FolderLock;
use zoo_runtime::os::fs::read_only::ReadOnlyFolder;
use zoo_runtime::os::{clock, process};
use zoo_runtime::server::options::Options;

use super::committed::{Extent, Port, extent, is_running};
use super::common::{failure, stamp_json};
use crate::cli::advice::{data_failed, refuse_apache};
use crate::cli::configure::{ConfigArgs, configured};
use crate::cli::failure::Failure;
use crate::cli::{EXIT_CONFIG, EXIT_DATA, EXIT_FAILED};
use crate::common::connect::ConnectArgs;
use crate::common::election;
use crate::common::logging::print_error;
use crate::common::past::{mebibytes, stamp_text};
use crate::common::progress::ProgressLine;
use crate::store::Location;

/// The command gives up after this many rounds in a row that write nothing.
const FRUITLESS_ROUNDS_MAX: u32 = 5;
const ROUND_PAUSE: Duration = Duration::from_secs(1);

/// Options of `backup create`.
#[derive(Args, Clone, Debug)]
// Here, -D sets a key of zoo.cfg.
#[command(mut_arg("properties", |arg| arg.short(None).long("client-property")), after_help = "\
A later backup into the same store adds only what is new. The command then reads back all that the newest state needs. \
It removes nothing from the store.

Examples:
  zoo-server backup create zoo.cfg --to /backup/zk
  zoo-server backup create zoo.cfg --to s3://bucket/zk")]
pub(in crate::cli) struct CreateArgs {
    #[command(flatten)]
    config: ConfigArgs,

    /// The archive: a directory, or BUCKET/PREFIX after s3://, gs:// or az://. Default: zoo.backup.store.
    #[arg(long, value_name = "STORE")]
    to: Option<Location>,

    /// Begin a new timeline, even if the archive holds another history. Running members then continue it.
    #[arg(long)]
    new_timeline: bool,

    #[command(flatten)]
    connect: ConnectArgs,
}

pub(super) fn run(args: &CreateArgs) -> Result<ExitCode, Failure> {
    let (config, options) = configured(&args.config)?;
    let Some(store) = args.to.clone().or_else(|| config.archive.clone()) else {
        let advice = "name it with --to, or set zoo.backup.store";
        return Err(Failure::new(EXIT_CONFIG, "no store for the backup", None, Some(advice)));
    };
    options.data_dir().refuse_later().map_err(|error| data_failed(&error, &config))?;
    refuse_apache(&config.folders.data_dir)?;
    check_log(&options)?;
    if !is_running(&options) {
        options.data_dir().check_is_current().map_err(|error| data_failed(&error, &config))?;
    }
    // A busy server purges its files sooner than a slow store takes them. Its snapshots are held before it is asked, so
    // that one of them is committed. Its log is held afterwards too, so that it has all that is committed.
    let mut folders = [&options.log_folder, &options.snapshot_folder].map(|folder| ReadOnlyFolder::uncached(folder));
    let mut hold =
        || folders.iter_mut().try_for_each(ReadOnlyFolder::hold).map_err(|error| unreadable(&options, &error));
    hold()?;
    let (committed, end) = find_committed(args, &options)?;
    if !is_running(&options) {
        options.data_dir().check_reaches(end).map_err(|error| data_failed(&error, &config))?;
    }
    hold()?;
    let mode = if args.new_timeline { Mode::NewTimeline } else { Mode::Once };
    let memory = recall(&store, config.archive.as_ref(), &options);
    let status =
        write(&store, mode, memory, &options, &mut folders, &committed).map_err(|error| failure(&store, &error))?;
    let (timeline, last) = status.timeline.zip(status.archived).expect("a complete backup has a timeline");
    let snapshot = status.newest_snapshot.expect("a complete backup has a snapshot");
    read_back(&store, timeline, snapshot.zxid).map_err(|error| failure(&store, &error))?;
    if let Some(problem) = &status.error {
        print_error(format_args!("zoo-server: warning: {problem}; {}", problem.advice()));
    }
    let written = mebibytes(status.written_bytes);
    let is_whole = end <= committed.zxid.max(last.zxid);
    let json = json!({ "timeline": timeline, "last": stamp_json(last), "written_bytes": status.written_bytes, "whole": is_whole });
    args.config
        .output
        .result(&format!("wrote {written} to {store}; timeline {timeline} reaches {}\n", stamp_text(last)), &json);
    if !is_whole {
        let problem =
            format!("the backup lacks the log up to {end}, because this member cannot tell if it is committed");
        return Err(Failure::new(EXIT_FAILED, problem, None, Some("run this again on a member that serves clients")));
    }
    Ok(ExitCode::SUCCESS)
}

/// The job may lack a flag that gives the server its `dataLogDir`, or that volume may not be mounted.
fn check_log(options: &Options) -> Result<(), Failure> {
    if FolderLock::is_held(&options.snapshot_folder) && !is_running(options) {
        return Err(unreadable(options, &"the running server keeps its transaction log in another folder"));
    }
    let [mut log, mut snapshots] =
        [&options.log_folder, &options.snapshot_folder].map(|it| ReadOnlyFolder::uncached(it));
    archive::check_log(&mut log, &mut snapshots).map_err(|error| unreadable(options, &error))
}

/// An earlier backup may have written most of the objects, and the store may have lost one since.
fn read_back(store: &Location, timeline: u32, snapshot: Zxid) -> Result<(), ArchiveError> {
    let mut line = ProgressLine::new();
    archive::read_back(&*store.open(), timeline, snapshot, &mut |bytes| {
        line.show(|| format!("checking: {} read", mebibytes(bytes)))
    })
}

fn unreadable(options: &Options, problem: &dyn std::fmt::Display) -> Failure {
    let advice = "run this as the server's user, on a server that has run; check that dataLogDir is the \
                  server's, and is mounted";
    Failure::new(EXIT_DATA, problem, Some(&options.log_folder.display()), Some(advice))
}

/// Returns what may be archived, and how far the backup would have to reach to have all of the server's data.
fn find_committed(args: &CreateArgs, options: &Options) -> Result<(Committed, Zxid), Failure> {
    let unusable = |problem: &dyn std::fmt::Display, advice| {
        Failure::new(EXIT_DATA, problem, Some(&options.log_folder.display()), Some(advice))
    };
    let port = is_running(options).then(|| Port::of(&args.config, &args.connect)).transpose()?;
    let shown = port.map(|port| port.shown(election::WAIT_MAX)).transpose()?.flatten();
    let Extent { committed, trust, end } = extent(options, shown).map_err(|error| unreadable(options, &error))?;
    if trust == Trust::Diverged && !args.new_timeline {
        let advice = "back up another member; to keep this member's history, use another store and --new-timeline";
        return Err(unusable(&"this member has diverged from its ensemble", advice));
    }
    if committed.zxid == Zxid::ZERO {
        return Err(unusable(
            &"this server has no committed data",
            "check dataDir and dataLogDir, or start the server",
        ));
    }
    let end = if shown.is_some() { committed.zxid } else { end };
    Ok((committed, end))
}

/// The servers' own store must keep its archive. Another one may be emptied before each run.
fn recall(store: &Location, own: Option<&Location>, options: &Options) -> Memory {
    let address = store.to_string();
    let mut memory = archived::recall(&options.snapshot_folder, &address);
    let is_own = own.is_some_and(|own| Path::new(&own.to_string()) == Path::new(&address));
    if !is_own && matches!(memory.check(&*store.open()), Err(ArchiveError::Absent(_))) {
        memory.mark = None;
    }
    memory
}

fn write(
    location: &Location,
    mode: Mode,
    memory: Memory,
    options: &Options,
    [log, snapshots]: &mut [ReadOnlyFolder; 2],
    committed: &Committed,
) -> Result<Status, ArchiveError> {
    let how = archive::Options { interval: ROUND_PAUSE, ..archive::Options::new(mode, options.ensemble.is_none()) };
    let (store, address) = (location.open(), location.to_string());
    let mut archiver = Archiver::new(how, memory, process::random());
    let (mut line, mut fruitless, mut written) = (ProgressLine::new(), 0, 0);
    loop {
        let source = Source { log, snapshots, committed: Some(committed.clone()) };
        let result = archiver.step(&*store, source, clock::now(), clock::wall());
        let status = archiver.status();
        line.show(|| format!("archiving: {} written", mebibytes(status.written_bytes)));
        if archiver.due() == Instant(0) {
            continue;
        }
        // The folder may be read-only. Without the mark, a later backup may have to begin a timeline.
        let _ = archiver.memory().mark.map(|mark| archived::save_mark(&options.snapshot_folder, &address, mark));
        let before = std::mem::replace(&mut written, status.written_bytes);
        fruitless = if written > before { 0 } else { fruitless + 1 };
        match result {
            Ok(()) if status.complete_at.is_some() => return Ok(status.clone()),
            // A read may have met a write of the server, and a store may recover. The archiver would skip a
            // log that stays unreadable, but the operator must learn of that.
            Err(ArchiveError::Source(_) | ArchiveError::Store(_)) if fruitless < 2 => {}
            Err(error) => return Err(error),
            Ok(()) if fruitless < FRUITLESS_ROUNDS_MAX => {}
            Ok(()) => {
                let problem = "the timeline lacks a snapshot, and this server has none that fits; use --new-timeline";
                let damage = status.error.clone().filter(ArchiveError::is_damage);
                return Err(damage.unwrap_or_else(|| ArchiveError::OutOfReach(problem.to_owned())));
            }
        }
        thread::sleep(archiver.due().since(clock::now()));
    }
}
