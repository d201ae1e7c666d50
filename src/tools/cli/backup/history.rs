//! `zoo-server backup history`: shows when a subtree was changed, so that an operator can choose a target.
//!
//! A recursive delete is many transactions, and removes the top last. So the command joins a session's changes of one
//! kind into a *run*, and names the state before its first change.

use std::collections::HashMap;
use std::time::Duration;

use clap::Args;
use zoo_core::ids::{SessionId, Zxid};
use zoo_core::storage::archive::{self, ArchiveError, Stamp, Store, Timeline};
use zoo_core::time::WallTime;
use zoo_core::wire::path;
use zoo_core::wire::txn::{Txn, TxnRecord};

use super::common::{ProgressLine, failure, parse_time, stamp_text, utc};
use crate::cli::EXIT_CONFIG;
use crate::cli::failure::Failure;
use crate::cli::logging::print_text;
use crate::store::Location;

/// A longer pause ends a run.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// How far back the command looks by default, in milliseconds.
const DAY_MS: i64 = 86_400_000;

/// Options of `backup history`.
#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Each line joins the changes of one kind that one session has made without a pause of 10 s. It ends with the option that
selects the state before them.

Example:
  zoo-server backup history s3://bucket/zk /app")]
pub(in crate::cli) struct HistoryArgs {
    /// The archive: a directory, or s3://BUCKET/PREFIX.
    #[arg(value_name = "STORE")]
    store: Location,
    /// The top of the subtree.
    #[arg(value_name = "PATH")]
    path: String,
    /// Leave out the changes that ended before this time. Default: one day before the end of the timeline.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    since: Option<WallTime>,
    /// The timeline, as `backup list` shows it. Default: the last one.
    #[arg(long, value_name = "NUMBER")]
    timeline: Option<u32>,
}

/// A session's changes of one kind.
struct Run {
    session: SessionId,
    verb: &'static str,
    /// The last zxid before the first change.
    before: Zxid,
    times: [WallTime; 2],
    paths: [String; 2],
    count: u64,
}

/// The runs in a subtree, in the order of their first changes.
#[derive(Default)]
struct Runs {
    all: Vec<Run>,
    /// The index of each session's last run of each kind.
    open: HashMap<(SessionId, &'static str), usize>,
}

impl Runs {
    /// Adds the changes of a transaction that follows the zxid `before`.
    fn add(&mut self, top: &str, txn: &Txn<'_>, (session, time, before): (SessionId, WallTime, Zxid)) {
        let (verb, path) = match txn {
            Txn::Create(create) => ("create", &*create.path),
            Txn::Delete { path } => ("delete", &**path),
            Txn::SetData { path, .. } => ("set", &**path),
            Txn::SetAcl { path, .. } => ("setAcl", &**path),
            // A multi with an error has changed nothing.
            Txn::Multi(ops) if !ops.iter().any(|op| matches!(op.txn, Txn::Error { .. })) => {
                return ops.iter().for_each(|op| self.add(top, &op.txn, (session, time, before)));
            }
            _ => return,
        };
        if !path.strip_prefix(top.trim_end_matches('/')).is_some_and(|rest| rest.is_empty() || rest.starts_with('/')) {
            return;
        }
        let open = self.open.get(&(session, verb)).map(|index| &mut self.all[*index]);
        if let Some(run) = open.filter(|run| time.since(run.times[1]) <= PAUSE_MAX) {
            (run.times[1], run.count) = (time, run.count + 1);
            path.clone_into(&mut run.paths[1]);
            return;
        }
        self.open.insert((session, verb), self.all.len());
        self.all.push(Run { session, verb, before, times: [time; 2], paths: [path; 2].map(str::to_owned), count: 1 });
    }
}

impl Run {
    fn line(&self) -> String {
        let Self { session, verb, before, times: [began, ended], paths: [first, last], count } = self;
        let [first, last] = [first, last].map(|path| path.escape_debug());
        let rest = format!(" ... {last} ({count} changes in {:.1} s)", ended.since(*began).as_secs_f64());
        let rest = if *count > 1 { &rest } else { "" };
        format!("{}  session {session}  {verb} {first}{rest}  before it: --to-zxid {before}\n", utc(*began))
    }
}

pub(super) fn run(args: &HistoryArgs) -> Result<(), Failure> {
    path::validate(&args.path).map_err(|error| {
        Failure::new(EXIT_CONFIG, format!("{}: {error}", args.path), None, Some("name a znode, such as /app"))
    })?;
    print_history(&*args.store.open(), args).map_err(|error| failure(&args.store, &error))
}

fn print_history(store: &dyn Store, args: &HistoryArgs) -> Result<(), ArchiveError> {
    let number = args.timeline.or(archive::timelines(store)?.last().copied());
    let number = number.ok_or_else(|| ArchiveError::OutOfReach("the archive has no data yet".to_owned()))?;
    let timeline = Timeline::read(store, number)?;
    let since = args.since.unwrap_or_else(|| WallTime(timeline.end().time.0.saturating_sub(DAY_MS)));
    let (start, mut runs, mut line) = (timeline.snapshot_at(store, since)?, Runs::default(), ProgressLine::new());
    let spans = timeline.spans(store)?;
    for span in spans.iter().filter(|span| span.to.zxid >= start) {
        let Some(Stamp { zxid: from, .. }) = span.from else { continue };
        let mut before = from.max(start);
        timeline.records(store, before, &mut |zxid, payload| {
            line.show(|| format!("searching: at {zxid}"));
            // `backup verify` reports a record that is no transaction.
            if let Ok(TxnRecord { header, txn, .. }) = TxnRecord::decode(payload) {
                runs.add(&args.path, &txn, (header.session, header.time, before));
            }
            before = zxid;
            true
        })?;
    }
    runs.all.retain(|run| run.times[1] >= since);
    runs.all.iter().for_each(|run| print_text(&run.line()));
    let found = if runs.all.is_empty() { "no change" } else { "no other change" };
    let gaps = if spans.len() > 1 { "; it has gaps, which `backup list` shows" } else { "" };
    print_text(&format!(
        "{found} since {}; timeline {number} ends at {}{gaps}\n",
        utc(since),
        stamp_text(timeline.end())
    ));
    Ok(())
}
