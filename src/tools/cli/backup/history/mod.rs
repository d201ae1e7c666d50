//! `zoo-server backup history`: shows how a subtree was changed, from an archive or from a server's own files.

mod changes;

use std::path::{Path, PathBuf};

use clap::Args;
use zoo_core::ids::Zxid;
use zoo_core::storage::archive::{self, ArchiveError, Store, Target, Timeline};
use zoo_core::storage::log::LogIndex;
use zoo_core::storage::{StorageError, dump, later, recovery};
use zoo_core::time::WallTime;
use zoo_core::tree::Tree;
use zoo_core::wire::path;
use zoo_runtime::datadir::has_data;
use zoo_runtime::rt::clock;
use zoo_runtime::rt::live_folder::LiveFolder;
use zoo_runtime::rt::read_only::ReadOnlyFolder;

use self::changes::Changes;
use super::common::{self, failure, parse_time, stamp_text};
use crate::cli::advice::LATER;
use crate::cli::configure::{ConfigArgs, configured};
use crate::cli::failure::Failure;
use crate::cli::{EXIT_CONFIG, EXIT_FAILED};
use crate::config;
use crate::store::Location;

/// How far back the command looks by default, in milliseconds.
const DAY_MS: i64 = 86_400_000;

/// Options of `backup history`.
#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Each line joins the changes of one kind that one session has made without a pause of 10 s. It ends with the option that \
selects the state before them.

Examples:
  zoo-server backup history s3://bucket/zk /app
  zoo-server backup history /var/lib/zookeeper /app/config --values")]
pub(in crate::cli) struct HistoryArgs {
    /// The archive: a directory, or s3://BUCKET/PREFIX. Or a server's dataDir or zoo.cfg; that server may be running.
    #[arg(value_name = "STORE")]
    store: Location,
    /// The top of the subtree.
    #[arg(value_name = "PATH")]
    path: String,
    /// Print each change on its own, with the data before and after it. This needs as much memory as a server.
    #[arg(long)]
    values: bool,
    /// Leave out the changes that ended before this time. Default: one day before the end of the timeline, or the
    /// beginning of a server's log.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    since: Option<WallTime>,
    /// The timeline, as `backup list` shows it. Default: the last one.
    #[arg(long, value_name = "NUMBER")]
    timeline: Option<u32>,
}

pub(super) fn run(args: &HistoryArgs) -> Result<(), Failure> {
    path::validate(&args.path).map_err(|error| {
        Failure::new(EXIT_CONFIG, format!("{}: {error}", args.path), None, Some("name a znode, such as /app"))
    })?;
    match server_folders(&args.store)? {
        Some(_) if args.timeline.is_some() => {
            Err(Failure::new(EXIT_CONFIG, "only an archive has timelines", Some(&args.store), Some("omit --timeline")))
        }
        Some([snapshots, log]) => of_server(&snapshots, &log, args).map_err(|problem| {
            let advice = match problem {
                StorageError::Later { .. } => LATER,
                _ => "if the server has a dataLogDir, name its zoo.cfg; `zoo-server log verify` shows any damage",
            };
            Failure::new(EXIT_FAILED, problem, Some(&args.store), Some(advice))
        }),
        None => of_archive(&*args.store.open(), args).map_err(|error| failure(&args.store, &error)),
    }
}

/// The folders of the snapshots and of the log, unless `location` is an archive.
fn server_folders(location: &Location) -> Result<Option<[PathBuf; 2]>, Failure> {
    let Location::Folder(path) = location else { return Ok(None) };
    if path.is_file() {
        let (_, options) = configured(&ConfigArgs { file: path.clone(), settings: Vec::new() })?;
        return Ok(Some([options.snapshot_folder, options.log_folder]));
    }
    let found = [config::folder(path), path.clone()].into_iter().find(|it| has_data(it));
    Ok(found.map(|folder| [folder.clone(), folder]))
}

fn recovery_options() -> recovery::Options {
    common::recovery_options(common::tree_options())
}

fn of_archive(store: &dyn Store, args: &HistoryArgs) -> Result<(), ArchiveError> {
    let numbers = archive::timelines(store)?;
    let number = args.timeline.or_else(|| numbers.last().copied());
    let number = number.ok_or_else(|| ArchiveError::OutOfReach("the archive has no data yet".to_owned()))?;
    let timeline = Timeline::read(store, number)?;
    // The last transaction may have come from a clock that was ahead.
    let since = args.since.unwrap_or_else(|| WallTime(timeline.end().time.min(clock::wall()).0.saturating_sub(DAY_MS)));
    let (start, spans) = (timeline.snapshot_before(store, since)?, timeline.spans(store)?);
    let mut changes = Changes::new(&args.path, Some(since));
    for from in spans.iter().filter(|span| span.to.zxid >= start).filter_map(|span| span.from) {
        let from = from.zxid.max(start);
        let load =
            || archive::load(store, Some(number), Target::Zxid(from), &recovery_options(), &mut common::progress());
        changes.begin(from, args.values.then(load).transpose()?.map(|loaded| loaded.tree));
        timeline.records(store, from, &mut |zxid, payload| {
            changes.add(zxid, payload);
            true
        })?;
    }
    let gaps = if spans.len() > 1 { "; it has gaps, which `backup list` shows" } else { "" };
    let earlier = numbers.iter().rfind(|&&other| other < number);
    let earlier = earlier.map(|other| format!("; earlier changes are in --timeline {other}")).unwrap_or_default();
    changes.finish(&format!("timeline {number} ends at {}{gaps}{earlier}", stamp_text(timeline.end())));
    Ok(())
}

fn of_server(snapshots: &Path, log: &Path, args: &HistoryArgs) -> Result<(), StorageError> {
    [snapshots, log].into_iter().try_for_each(|folder| later::refuse(&mut ReadOnlyFolder::uncached(folder)))?;
    // The snapshots come first, so that the log reaches all of them. A second view of one folder would come too late: a
    // busy server purges while the first one copies the end of the log.
    let mut apart = (args.values && snapshots != log).then(|| LiveFolder::open(snapshots)).transpose()?;
    let log = &mut LiveFolder::open(log)?;
    let index = LogIndex::read(log)?;
    let reach = index.reaches_back_to().ok_or_else(|| missing("the log", "this folder has no segment"))?;
    let tree = args.values.then(|| oldest_tree(apart.as_mut().unwrap_or(log), reach)).transpose()?;
    let from = tree.as_ref().map_or(reach, |tree| tree.view().zxid());
    let mut changes = Changes::new(&args.path, args.since);
    changes.begin(from, tree);
    let mut replay = index.replay(from)?;
    while let Some(piece) = replay.next_piece(log)? {
        piece.records().for_each(|record| changes.add(record.zxid, record.payload));
    }
    let last = replay.finish(log)?.0.end.zxid;
    changes.finish(&format!("the server's files reach from {from} to {last}"));
    Ok(())
}

/// The oldest state from which a log continues that has every record after `reach`.
fn oldest_tree(snapshots: &mut LiveFolder, reach: Zxid) -> Result<Tree, StorageError> {
    if reach == Zxid::ZERO {
        return Ok(Tree::new(common::tree_options()));
    }
    let mut found = Err(missing("a snapshot", "the values need one from which the log continues"));
    for zxid in dump::snapshots(snapshots)?.into_iter().filter(|zxid| *zxid >= reach) {
        found = recovery::load(snapshots, zxid, &recovery_options(), &mut common::progress());
        if found.is_ok() {
            break;
        }
    }
    found.map(|(tree, _)| tree)
}

fn missing(file: &str, what: &str) -> StorageError {
    StorageError::Missing { file: file.to_owned(), offset: 0, what: what.to_owned() }
}
