//! `zoo-server backup prune`: removes the old part of a timeline, or a whole one. That needs no space in the store.

use std::time::Duration;

use clap::{ArgGroup, Args};
use serde_json::json;
use zoo_core::storage::archive::{self, ArchiveError, Keep, Period, Retention, Store, Target, Timeline};
use zoo_core::time::WallTime;
use zoo_runtime::os::clock;

use super::common::{failure, stamp_json};
use crate::cli::failure::Failure;
use crate::common::output::Output;
use crate::common::past::{mebibytes, parse_time, progress, recovery_options, stamp_text, tree_options};
use crate::common::progress::ProgressLine;
use crate::common::units::parse_duration;
use crate::store::Location;

/// Options of `backup prune`.
#[derive(Args, Clone, Debug)]
#[command(group = ArgGroup::new("extent").required(true), after_help = "\
Servers may be archiving meanwhile. The snapshot that the remaining states need is read back before anything is removed.

Examples:
  zoo-server backup prune /backup/zk --keep 7d --dry-run
  zoo-server backup prune s3://bucket/zk --before 2026-12-18T20:00:00Z
  zoo-server backup prune s3://bucket/zk --timeline 1 --all")]
pub(in crate::cli) struct PruneArgs {
    /// The archive: a directory, or BUCKET/PREFIX after s3://, gs:// or az://.
    #[arg(value_name = "STORE")]
    store: Location,

    /// Keep the states of this last period, such as 14d or 12h. A wrong clock does not shorten it, so more may stay.
    /// Also shortens the retention that the servers have recorded in the archive.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, group = "extent")]
    keep: Option<Duration>,

    /// Remove what only the states before this time need, such as 2026-12-18T20:00:00Z.
    #[arg(long, value_name = "TIME", value_parser = parse_time, group = "extent")]
    before: Option<WallTime>,

    /// Remove the whole timeline. Another one must remain.
    #[arg(long, requires = "timeline", group = "extent")]
    all: bool,

    /// With --all: also if servers may still be writing the timeline, as with the last one.
    #[arg(long, requires = "all", conflicts_with_all = ["keep", "before"])]
    even_last: bool,

    /// The timeline, as `backup list` shows it. Default: the last one.
    #[arg(long, value_name = "NUMBER")]
    timeline: Option<u32>,

    /// List the objects, and remove nothing.
    #[arg(long)]
    dry_run: bool,

    #[command(flatten)]
    output: Output,
}

pub(super) fn run(args: &PruneArgs) -> Result<(), Failure> {
    prune(args, &*args.store.open()).map_err(|error| failure(&args.store, &error))
}

fn prune(args: &PruneArgs, store: &dyn Store) -> Result<(), ArchiveError> {
    let mut others = archive::timelines(store)?;
    let Some(number) = args.timeline.or_else(|| others.last().copied()) else {
        return Err(ArchiveError::OutOfReach("the archive has no data yet".to_owned()));
    };
    let position = others.iter().position(|&other| other == number);
    others.remove(position.ok_or_else(|| ArchiveError::OutOfReach(format!("the archive has no timeline {number}")))?);
    if args.all && !can_restore_any(store, &others)? {
        return Err(ArchiveError::OutOfReach(format!("no timeline but {number} can be restored, so it must stay")));
    }
    let timeline = Timeline::read(store, number)?;
    let is_replaced_by = |&other: &u32| {
        other > number && Timeline::read(store, other).is_ok_and(|later| !timeline.has_outlived_start_of(&later))
    };
    if args.all && !args.even_last && !others.iter().any(is_replaced_by) {
        return Err(ArchiveError::OutOfReach(format!(
            "no timeline began after the last write to {number}, so servers may still be writing it; if it must go, add \
             --even-last"
        )));
    }
    let keep = args.keep.map(Keep::Last).or_else(|| args.before.map(Keep::Since)).unwrap_or(Keep::Nothing);
    let mut retention = Retention::for_operator(store, &timeline, keep, clock::wall())?;
    let (count, bytes) = (retention.objects().len(), retention.objects().map(|(_, len)| len).sum());
    let mut json = json!({
        "timeline": number, "dry_run": args.dry_run, "bytes": bytes, "restorable_from": retention.anchor().map(stamp_json),
        "removed": Vec::from_iter(retention.objects().map(|(name, _)| name.to_string())),
    });
    let rest = retention.anchor().map(|anchor| format!("; it restores from {} on", stamp_text(anchor)));
    if args.dry_run {
        retention.objects().for_each(|(name, _)| args.output.text(&format!("remove {name}\n")));
    } else {
        let mut line = ProgressLine::new();
        while !retention.step(store)? {
            line.show(|| format!("pruning: {} of {count} objects are left", retention.objects().len()));
        }
    }
    let (verb, bytes) = (if args.dry_run { "would remove" } else { "removed" }, mebibytes(bytes));
    args.output.text(&format!("timeline {number}: {verb} {count} objects, {bytes}{}\n", rest.unwrap_or_default()));
    if count == 0 && args.keep.is_some() {
        args.output.text("No later snapshot is proven to be that old. To remove more, name a time with --before.\n");
    } else if count == 0 {
        args.output.text(
            "Only what precedes a snapshot can go. `zoo-server backup create` adds one if the server has a newer one.\n",
        );
    }
    let shortened = if args.keep.is_some() { shorten_period(store, &timeline, args)? } else { None };
    json["new_retention"] = shortened.map(|period| period.to_string()).into();
    args.output.json(&json);
    if args.timeline.is_none() {
        for other in others {
            args.output.text(&format!(
                "timeline {other} is unchanged, and other servers may be using it; `--timeline {other}` selects it\n"
            ));
        }
    }
    Ok(())
}

/// Comes after the removal, because it writes an object. Returns the new period, if it is shorter.
fn shorten_period(store: &dyn Store, timeline: &Timeline, args: &PruneArgs) -> Result<Option<Period>, ArchiveError> {
    let (period, is_dry) = (Period::of(args.keep), args.dry_run);
    let Some(recorded) = timeline.period(store)?.filter(|recorded| *recorded > period) else { return Ok(None) };
    if !is_dry {
        timeline.shorten_period(store, period)?;
    }
    let verb = if is_dry { "would go" } else { "has gone" };
    args.output.text(&format!(
        "The recorded retention {verb} from {recorded} to {period}. A server with a longer zoo.backup.keep raises it again.\n"
    ));
    Ok(Some(period))
}

/// Loads the newest state of one timeline after the other, as a restore would.
fn can_restore_any(store: &dyn Store, numbers: &[u32]) -> Result<bool, ArchiveError> {
    let options = recovery_options(tree_options());
    for &number in numbers.iter().rev() {
        match archive::load(store, Some(number), Target::Newest, &options, &mut progress()) {
            Ok(_) => return Ok(true),
            Err(error @ ArchiveError::Store(_)) => return Err(error),
            Err(_) => {}
        }
    }
    Ok(false)
}
