//! `zoo-server backup history`: shows how a subtree was changed, from an archive or from a server's own files.

mod changes;
mod follow;
mod lifetimes;
mod line;

use clap::Args;
use zoo_core::ids::Zxid;
use zoo_core::storage::archive::{self, ArchiveError, Span, Stamp, Store, Target, Timeline};
use zoo_core::storage::{StorageError, recovery};
use zoo_core::time::WallTime;
use zoo_core::tree::Tree;
use zoo_runtime::os::clock;

use self::changes::Changes;
pub(super) use self::changes::continues_run;
pub(super) use self::lifetimes::{Action, Cause, Lifetimes};
use super::common::{check_path, check_period, failure};
use super::reader;
use super::server_folders::{Folders, unreadable};
use crate::cli::failure::Failure;
use crate::common::connect::ConnectArgs;
use crate::common::output::Output;
use crate::common::past::{self, parse_time, stamp_text};
use crate::common::units::parse_zxid;
use crate::store::Location;

/// Options of `backup history`.
#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Each line joins the changes of one kind that one session has made without a pause of 10 s. It ends with the option that \
selects the state before them. If no client has asked for a change, the line gives the cause, such as an expired session or \
a restore. To find some of these, the command loads a snapshot, which needs as much memory as a server.

Examples:
  zoo-server backup history s3://bucket/zk /app
  zoo-server backup history /var/lib/zookeeper /app/config --values
  zoo-server backup history /etc/zookeeper/zoo.cfg /app --follow --json --after-zxid 0x3000001a2")]
pub(in crate::cli) struct HistoryArgs {
    /// The archive: a directory, or BUCKET/PREFIX after s3://, gs:// or az://. Or a server's dataDir or zoo.cfg; that server may be running.
    #[arg(value_name = "STORE")]
    store: Location,
    /// The top of the subtree.
    #[arg(value_name = "PATH")]
    path: String,
    /// Print each change on its own, with the data before and after it. This needs as much memory as a server.
    #[arg(long)]
    values: bool,
    /// Leave out the changes that ended before this time, such as 2026-12-18T20:00:00Z, or 10m for ten minutes ago. Default: one day before --until or the end of the timeline, or the
    /// beginning of a server's log.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    since: Option<WallTime>,
    /// Leave out the changes that began after this time.
    #[arg(long, value_name = "TIME", value_parser = parse_time, conflicts_with = "follow")]
    until: Option<WallTime>,
    /// The timeline, as `backup list` shows it. Default: the last one.
    #[arg(long, value_name = "NUMBER")]
    timeline: Option<u32>,
    /// Go on printing each committed change, as with --values. A gap or a restore ends the command with an error. It needs an archive or a zoo.cfg.
    #[arg(long)]
    follow: bool,
    /// With --follow, begin after this transaction: the last position that an earlier run has printed.
    #[arg(long, value_name = "ZXID", value_parser = parse_zxid, requires = "follow", conflicts_with = "since")]
    after_zxid: Option<Zxid>,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(super) fn run(args: &HistoryArgs) -> Result<(), Failure> {
    check_path(&args.path)?;
    check_period(args.since, args.until)?;
    match Folders::at(&args.store, args.timeline)? {
        folders if args.follow => follow::run(args, folders.as_ref()),
        Some(folders) => of_server(&folders, args).map_err(|error| unreadable(&args.store, &error)),
        None => of_archive(&*args.store.open(), args).map_err(|error| failure(&args.store, &error)),
    }
}

fn recovery_options() -> recovery::Options {
    past::recovery_options(past::tree_options())
}

fn of_archive(store: &dyn Store, args: &HistoryArgs) -> Result<(), ArchiveError> {
    let numbers = archive::timelines(store)?;
    let timeline = reader::timeline(store, &numbers, args.timeline)?;
    let number = timeline.number();
    let since = args.since.unwrap_or_else(|| reader::default_since(&timeline, args.until));
    let (start, spans) = (timeline.snapshot_before(store, since)?, timeline.spans(store)?);
    let earlier = numbers.iter().copied().rfind(|&other| other < number);
    let search = Search { store, timeline: &timeline, spans: &spans, earlier, start, since, args };
    let (mut changes, mut notes) = search.run(args.values)?;
    if changes.needs_tree() {
        match search.run(true) {
            Err(error) if error.is_damage() => notes.push(error.to_string()),
            found => (changes, notes) = found?,
        }
    }
    let first = spans.iter().find_map(|span| span.from);
    let end = timeline.end();
    changes.limit_claim(first.unwrap_or(end).time);
    let reach =
        first.map_or_else(|| "has no snapshot".to_owned(), |first| format!("reaches from {}", stamp_text(first)));
    notes.insert(0, format!("timeline {number} {reach}, and ends at {}", stamp_text(end)));
    if spans.len() > 1 || spans.iter().any(|span| span.from.is_none()) {
        notes.push("it has gaps, which `backup list` shows".to_owned());
    }
    notes.extend(earlier.map(|other| format!("earlier changes are in --timeline {other}")));
    let later = numbers.iter().find(|&&other| other > number);
    notes.extend(later.map(|other| format!("later changes, such as a restore, are in --timeline {other}")));
    changes.finish(&notes.join("; "));
    Ok(())
}

/// The part of an archive to read.
struct Search<'a> {
    store: &'a dyn Store,
    timeline: &'a Timeline,
    spans: &'a [Span],
    /// The number of the timeline before it.
    earlier: Option<u32>,
    /// The snapshot with which to begin.
    start: Zxid,
    since: WallTime,
    args: &'a HistoryArgs,
}

impl<'a> Search<'a> {
    /// Also returns what could not be compared.
    fn run(&self, with_trees: bool) -> Result<(Changes<'a>, Vec<String>), ArchiveError> {
        let mut changes =
            Changes::new(&self.args.path, Some(self.since), self.args.until, self.args.values, self.args.output);
        let (mut notes, mut previous) = (Vec::new(), None);
        for (first, last) in self.spans.iter().filter_map(|span| Some((span.from?, span.to))) {
            let previous = previous.replace(last);
            if last.zxid < self.start {
                continue;
            }
            match self.compare(&mut changes, previous, first, last.zxid) {
                Err(error @ ArchiveError::Store(_)) => return Err(error),
                Err(error) => {
                    notes.push(format!("the changes just before {} are unknown, because {error}", first.zxid))
                }
                Ok(()) => {}
            }
            let from = first.zxid.max(self.start);
            changes.begin(from, with_trees.then(|| self.load(None, from)).transpose()?);
            self.timeline.records(self.store, from, &mut |zxid, payload| {
                changes.add(zxid, payload);
                true
            })?;
            changes.end();
        }
        Ok((changes, notes))
    }

    /// Compares the span from `first` to `last` with the end of the `previous` one, or else of the earlier timeline.
    fn compare(
        &self,
        changes: &mut Changes<'_>,
        previous: Option<Stamp>,
        first: Stamp,
        last: Zxid,
    ) -> Result<(), ArchiveError> {
        let (timeline, end) = match (previous, self.earlier) {
            (Some(end), _) => (None, end),
            (None, Some(earlier)) => (Some(earlier), Timeline::read(self.store, earlier)?.end()),
            (None, None) => return Ok(()),
        };
        let time = first.time.max(end.time);
        if time >= self.since {
            let old = changes.listing(self.load(timeline, end.zxid)?.view());
            // A timeline may repeat the end of the earlier one, as after `backup create --new-timeline`.
            let new = changes.listing(self.load(None, end.zxid.min(last).max(first.zxid))?.view());
            changes.leap(timeline, Stamp { time, ..end }, &old, &new);
        }
        Ok(())
    }

    fn load(&self, other_timeline: Option<u32>, zxid: Zxid) -> Result<Tree, ArchiveError> {
        let number = other_timeline.unwrap_or_else(|| self.timeline.number());
        let loaded =
            archive::load(self.store, Some(number), Target::Zxid(zxid), &recovery_options(), &mut past::progress());
        Ok(loaded?.tree)
    }
}

fn of_server(folders: &Folders, args: &HistoryArgs) -> Result<(), StorageError> {
    let (mut changes, mut reach) = search_files(folders, args, args.values)?;
    if changes.needs_tree() {
        match search_files(folders, args, true) {
            Ok(found) => (changes, reach) = found,
            Err(error) => reach += &format!("; {error}"),
        }
    }
    changes.finish(&reach);
    Ok(())
}

/// Also returns how far the files reach, as a clause.
fn search_files<'a>(
    folders: &Folders,
    args: &'a HistoryArgs,
    with_tree: bool,
) -> Result<(Changes<'a>, String), StorageError> {
    let mut files = folders.open(with_tree)?;
    let tree = with_tree.then(|| files.oldest_tree()).transpose()?;
    let from = tree.as_ref().filter(|_| args.values).map_or(files.reach, |tree| tree.view().zxid());
    let mut changes = Changes::new(&args.path, args.since, args.until, args.values, args.output);
    changes.begin(from, tree);
    let last = files.records(from, |zxid, payload| changes.add(zxid, payload))?;
    if from != Zxid::ZERO {
        changes.limit_claim(changes.first_time().unwrap_or_else(clock::wall));
    }
    let earlier =
        if from == Zxid::ZERO { "" } else { "; only an archive shows earlier changes, or what a restore has undone" };
    Ok((changes, format!("the server's files reach from {from} to {last}{earlier}")))
}
