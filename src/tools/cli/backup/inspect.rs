//! `zoo-server backup list` and `verify`. Both only read, and servers may be archiving meanwhile.

use std::fmt::Write as _;
use std::process::ExitCode;

use clap::Args;
use serde_json::{Value, json};
use zoo_core::ids::Zxid;
use zoo_core::storage::archive::{self, ArchiveError, Period, Span, Store, Timeline, Verified};
use zoo_core::tree;
use zoo_runtime::os::process;

use super::common::{failure, stamp_json};
use crate::cli::failure::Failure;
use crate::cli::{EXIT_DATA, EXIT_FAILED};
use crate::common::logging::print_text;
use crate::common::past::{mebibytes, recovery_options, stamp_text};
use crate::common::progress::ProgressLine;
use crate::store::Location;

/// Options of `backup list` and `backup verify`.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct InspectArgs {
    /// The archive: a directory, or BUCKET/PREFIX after s3://, gs:// or az://.
    store: Location,

    /// Print one JSON object per line.
    #[arg(long)]
    json: bool,
}

pub(super) fn list(args: &InspectArgs) -> Result<ExitCode, Failure> {
    let store = args.store.open();
    let numbers = archive::timelines(&*store).map_err(|error| {
        let mut failure = failure(&args.store, &error);
        // A script must tell a store without an archive from one that gives no answer.
        if matches!(error, ArchiveError::NoArchive(_)) {
            failure.code = EXIT_DATA;
        }
        failure
    })?;
    if numbers.is_empty() && !args.json {
        print_text("the archive has no data yet\n");
    }
    let (mut problems, mut incomplete) = (Vec::new(), Vec::new());
    for &number in &numbers {
        match read(&*store, number) {
            Ok((timeline, spans, period)) => {
                print_text(&if args.json {
                    format!("{}\n", to_json(&timeline, &spans, period))
                } else {
                    text(&timeline, &spans, period)
                });
                let found = archive::spot_check(&*store, &timeline).unwrap_or_else(|error| vec![error]);
                if found.iter().any(ArchiveError::is_damage) && !args.json {
                    print_text("  damaged: the lines above may include states that cannot be restored\n");
                }
                problems.extend(found);
                if numbers.last() == Some(&number) {
                    problems.extend(timeline.check_undisputed(&*store, Zxid::MAX).err());
                }
                if spans.len() > 1 || spans.iter().any(|span| span.from.is_none()) {
                    incomplete.push(number);
                }
            }
            Err(error) => problems.push(error),
        }
    }
    // A store that has gone away fails for each remaining timeline.
    problems.dedup_by(|one, other| matches!((one, other), (ArchiveError::Store(_), ArchiveError::Store(_))));
    problems.iter().for_each(|problem| failure(&args.store, problem).print_error());
    for number in &incomplete {
        let problem = format!("timeline {number} has a gap: some of its states cannot be restored");
        let advice =
            "the other states are not affected; the gap stays until zoo.backup.keep or `backup prune` removes it";
        Failure::new(EXIT_FAILED, problem, Some(&args.store), Some(advice)).print_error();
    }
    Ok(if problems.is_empty() && incomplete.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(EXIT_FAILED) })
}

fn read(store: &dyn Store, number: u32) -> Result<(Timeline, Vec<Span>, Option<Period>), ArchiveError> {
    let timeline = Timeline::read(store, number)?;
    let (spans, period) = (timeline.spans(store)?, timeline.period(store)?);
    Ok((timeline, spans, period))
}

fn text(timeline: &Timeline, spans: &[Span], period: Option<Period>) -> String {
    let (snapshots, log) = (timeline.snapshots(), mebibytes(timeline.log_len(Zxid::ZERO)));
    let newest = snapshots.last().map(|zxid| format!(", the newest at {zxid}")).unwrap_or_default();
    let keep = period.map(|period| format!("; retention: {period}")).unwrap_or_default();
    let mut text =
        format!("timeline {}: {log} of log; snapshots: {}{newest}{keep}\n", timeline.number(), snapshots.len());
    for (index, Span { from, to }) in spans.iter().enumerate() {
        if index > 0 {
            text.push_str("  gap: the transactions between these lines were not archived\n");
        }
        let _ = match from {
            Some(from) => writeln!(text, "  restorable from {} to {}", stamp_text(*from), stamp_text(*to)),
            None => writeln!(text, "  not restorable: the log up to {} has no snapshot", stamp_text(*to)),
        };
    }
    text
}

fn to_json(timeline: &Timeline, spans: &[Span], period: Option<Period>) -> Value {
    let spans: Vec<_> =
        spans.iter().map(|span| json!({"from": span.from.map(stamp_json), "to": stamp_json(span.to)})).collect();
    json!({
        "timeline": timeline.number(),
        "log_bytes": timeline.log_len(Zxid::ZERO),
        "snapshots": timeline.snapshots().iter().map(Zxid::to_string).collect::<Vec<_>>(),
        "spans": spans,
        "retention": period.map(|period| period.to_string()),
    })
}

pub(super) fn verify(args: &InspectArgs) -> Result<ExitCode, Failure> {
    let totals = |found: &Verified| {
        let Verified { snapshots, transactions, bytes, .. } = found;
        format!("{snapshots} snapshots, {transactions} transactions, {}", mebibytes(*bytes))
    };
    let options = recovery_options(tree::Options { hash_seed: process::random(), ..tree::Options::default() });
    let mut line = ProgressLine::new();
    let mut show = |found: &Verified| line.show(|| format!("verifying: {}", totals(found)));
    let mut found =
        archive::verify(&*args.store.open(), &options, &mut show).map_err(|error| failure(&args.store, &error))?;
    // The process exits next.
    std::mem::forget(found.tree.take());
    let problems: Vec<_> = found.problems.iter().map(ToString::to_string).collect();
    if args.json {
        let Verified { snapshots, transactions, bytes, notes, .. } = &found;
        let summary = json!({
            "snapshots": snapshots, "transactions": transactions, "bytes": bytes, "problems": problems, "notes": notes,
        });
        print_text(&format!("{summary}\n"));
    } else {
        found.notes.iter().for_each(|note| print_text(&format!("note: {note}\n")));
        problems.iter().for_each(|problem| print_text(&format!("problem: {problem}\n")));
        let verdict = if problems.is_empty() { "the backup is intact" } else { "the backup is not intact" };
        print_text(&format!("{verdict}: read {}\n", totals(&found)));
    }
    Ok(if problems.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(EXIT_FAILED) })
}
