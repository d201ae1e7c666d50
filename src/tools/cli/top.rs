//! `zoo-server top`: shows which clients, paths and operations cause the load of an ensemble.

use std::io::{self, IsTerminal, Read};
use std::process::ExitCode;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use clap::{Args, ValueEnum};
use serde_json::json;
use terminal_size::{Height, Width, terminal_size};
use zoo_runtime::admin::top::{BusyThread, Key, Row, Subtree, Top};
use zoo_runtime::admin::wire;
use zoo_runtime::client::HostPort;
use zoo_runtime::os::process::signal::{self, Signal};
use zoo_runtime::os::process::terminal::SingleKeys;

use super::EXIT_FAILED;
use super::failure::Failure;
use super::survey::SurveyArgs;
use super::survey::admin::{Members, NAME_MEMBERS, missing_json};
use crate::common::columns::{aligned, grouped, printable, size};
use crate::common::election;
use crate::common::logging::{print_screen, print_text};
use crate::common::units::{count_in, parse_duration};

const REFRESH_PERIOD: Duration = Duration::from_secs(2);

/// A server builds its report with a low priority, so on a busy machine that may take this many times `--timeout`. A silent
/// server is left out before that, because it does not even report its health.
const PATIENCE: u32 = 6;

/// A smaller share may rest on a single sample.
const SHARE_MIN: f64 = 0.005;

/// The number of threads that are shown for each server.
const THREADS_MAX: usize = 4;

const AFTER_HELP: &str = "\
Examples:
  zoo-server top  # refreshes until you press q
  zoo-server top --server zk1 --sort bytes --last 1m
  zoo-server top --json | jq -r '.clients[0].client'

The figures are estimates from samples. A path that ends with /* stands for the rest below it. You see a path only as far as you \
may list its ancestors. The subtrees are ordered by the memory that the quota counts. The line of the busiest threads \
shows the part of the time in which each has worked.

A server that responds within --timeout gets six times as long for its report.

Exit code: 0 if all members are included; 1 if one is missing; 2 for bad arguments.";

/// Options of `top`.
#[derive(Args, Clone, Debug)]
#[command(after_help = AFTER_HELP)]
pub(super) struct TopArgs {
    /// The measure that orders the rows of the load.
    #[arg(long, value_enum, default_value_t = Sort::Requests)]
    sort: Sort,

    /// How far to look back, up to a minute.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_period)]
    last: Duration,

    /// The most rows in each table.
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = count_in(1..=25), conflicts_with = "json")]
    rows: u32,

    /// Print once and exit. That is the default unless the output is a terminal.
    #[arg(long)]
    once: bool,

    /// Print one JSON object, with all rows.
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    survey: SurveyArgs,
}

/// In the order of `Load::measures`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Sort {
    Requests,
    Bytes,
    Events,
}

fn parse_period(text: &str) -> Result<Duration, &'static str> {
    let is_valid = |period: &Duration| period.subsec_nanos() == 0 && (1..=60).contains(&period.as_secs());
    Some(parse_duration(text)?).filter(is_valid).ok_or("expected whole seconds from 1s to 60s")
}

pub(super) fn run(args: &TopArgs) -> Result<ExitCode, Failure> {
    if !args.once && !args.json && io::stdout().is_terminal() {
        return show_live(args.clone());
    }
    let (top, missing) = collect(args, election::WAIT_MAX)?;
    if args.json {
        print_text(&format!("{:#}\n", wire::merged(json!({ "missing": missing_json(&missing) }), &top)));
    } else {
        print_text(&printable(&lines(&top, &missing, args.sort, args.rows as usize)));
    }
    Ok(ExitCode::from(if missing.is_empty() { 0 } else { EXIT_FAILED }))
}

/// What the live view waits for.
enum Event {
    Load(Box<Result<Collected, Failure>>),
    Quit,
    Signal(Signal),
}

/// Refreshes the screen until `q` or a signal. Another thread asks the servers, so that a silent one does not delay the end.
fn show_live(args: TopArgs) -> Result<ExitCode, Failure> {
    let (sender, events) = mpsc::channel();
    let (on_signal, on_key, sort, rows) = (sender.clone(), sender.clone(), args.sort, args.rows as usize);
    let _signals = signal::subscribe(move |signal| drop(on_signal.send(Event::Signal(signal))));
    let keys = SingleKeys::enable();
    if keys.is_some() {
        thread::spawn(move || {
            io::stdin().lock().bytes().map_while(Result::ok).any(|key| key == b'q') && on_key.send(Event::Quit).is_ok()
        });
    }
    thread::spawn(move || {
        while sender.send(Event::Load(Box::new(collect(&args, Duration::ZERO)))).is_ok() {
            thread::sleep(REFRESH_PERIOD);
        }
    });
    let mut is_complete = false;
    for event in events {
        match event {
            Event::Load(load) => {
                let (top, missing) = (*load)?;
                is_complete = missing.is_empty();
                print_screen(&printable(&fitted(|rows| lines(&top, &missing, sort, rows), rows)));
            }
            Event::Quit => break,
            Event::Signal(signal) => {
                drop(keys);
                signal::die_of(signal);
            }
        }
    }
    Ok(ExitCode::from(if is_complete { 0 } else { EXIT_FAILED }))
}

/// The load of all members, and the addresses that are missing from it.
type Collected = (Top, Vec<(HostPort, String)>);

/// Waits this long for an election, because a member without a leader hides all paths.
fn collect(args: &TopArgs, wait_max: Duration) -> Result<Collected, Failure> {
    let members = election::outlast(
        wait_max,
        || Members::find(&args.survey, false),
        |found| found.as_ref().is_ok_and(Members::are_all_electing),
    )?;
    let (mut all, mut missing) = (Top::default(), members.missing.clone());
    let command = format!("top?seconds={}", args.last.as_secs());
    let responses = members.run_for(&members.reached, &command, None, args.survey.timeout * PATIENCE);
    for (member, response) in members.reached.iter().zip(responses) {
        match response
            .map_err(|rejection| rejection.text)
            .and_then(|object| serde_json::from_value(object).map_err(|error| error.to_string()))
        {
            Ok(top) => all.merge(top),
            Err(problem) => missing.push((member.address.clone(), problem)),
        }
    }
    for rows in [&mut all.clients, &mut all.addresses, &mut all.details, &mut all.paths, &mut all.operations] {
        let weight = |row: &Row| row.load.measures()[args.sort as usize];
        rows.sort_by(|one, other| weight(other).total_cmp(&weight(one)));
    }
    Ok((all, missing))
}

/// As many rows in each table as the terminal has space for.
fn fitted(lines: impl Fn(usize) -> Vec<String>, rows: usize) -> Vec<String> {
    let (width, height) =
        terminal_size().map_or((usize::MAX, usize::MAX), |(Width(x), Height(y))| (x.into(), y.into()));
    let needed = |lines: &[String]| lines.iter().map(|line| line.chars().count().div_ceil(width).max(1)).sum::<usize>();
    let mut lines = (2..=rows).rev().map(&lines).find(|lines| needed(lines) < height).unwrap_or_else(|| lines(1));
    while needed(&lines) >= height && lines.pop().is_some() {}
    lines
}

fn lines(top: &Top, missing: &[(HostPort, String)], sort: Sort, rows_max: usize) -> Vec<String> {
    let mut lines: Vec<_> = missing.iter().map(|(address, reason)| format!("MISSING {address}: {reason}")).collect();
    if top.seconds == 0.0 {
        lines.push(format!("What to do: {NAME_MEMBERS}. If they need a login, add --auth."));
        return lines;
    }
    let [requests, bytes, events] = figures(top.total.measures());
    let servers = if top.servers.len() > 1 { format!("{} servers", top.servers.len()) } else { "1 server".to_owned() };
    lines.push(format!(
        "{servers}, last {:.0} s: {requests} requests/s, {bytes}/s, {events} watch events/s",
        top.seconds
    ));
    lines.extend(top.threads.chunk_by(|one, other| one.server == other.server).map(busy_line));
    lines.extend(
        top.limits.iter().map(|limit| {
            format!("{limit}{}", limit.server.map(|id| format!(" on server {}", id.0)).unwrap_or_default())
        }),
    );
    lines.extend(top.nearly_full.iter().map(|znode| format!("WARNING: {znode}")));
    let has_users = top.clients.iter().any(|row| row.key.client.as_ref().is_some_and(|name| !name.starts_with("ip:")));
    let tables = [
        (&["CLIENT"][..], &top.clients[..]),
        (&["CLIENT", "OPERATION", "PATH"], &top.details),
        (&["PATH"], &top.paths),
        (&["OPERATION"], &top.operations),
        (&["ADDRESS"], if has_users { &top.addresses } else { &[] }),
    ];
    let weight = |row: &Row| row.load.measures()[sort as usize];
    for (headings, rows) in tables {
        let rows = rows
            .iter()
            .filter(|row| weight(row) > top.total.measures()[sort as usize] * SHARE_MIN)
            .take(rows_max)
            .map(|row| {
                let Key { client, operation, path } = row.key.clone();
                let keys = [client, operation, path].into_iter().flatten().chain([String::new()]).take(headings.len());
                let share = format!("{:.0} %", 100.0 * weight(row) / top.total.measures()[sort as usize]);
                let servers = Vec::from_iter(row.servers.iter().map(|id| id.0.to_string())).join(",");
                keys.chain([share]).chain(figures(row.load.measures())).chain([servers]).collect()
            });
        let servers = if top.servers.is_empty() { "" } else { "SERVERS" };
        lines.extend(table(&[headings, &["SHARE", "REQUESTS/S", "BYTES/S", "EVENTS/S", servers]].concat(), rows));
    }
    lines
        .extend(table(&["SUBTREE", "ZNODES", "DATA", "MEMORY"], subtree_rows(&top.subtrees, rows_max, "").into_iter()));
    lines
}

/// The parts of a subtree follow it, indented.
fn subtree_rows(subtrees: &[Subtree], rows_max: usize, indent: &str) -> Vec<Vec<String>> {
    let mut rows = Vec::new();
    for Subtree { path, znodes, bytes, memory, parts } in subtrees.iter().take(rows_max) {
        rows.push(vec![format!("{indent}{path}"), grouped(*znodes), size(*bytes as f64), size(*memory as f64)]);
        rows.extend(subtree_rows(parts, rows_max, &format!("{indent}  ")));
    }
    rows
}

/// How busy one server's threads are.
fn busy_line(threads: &[BusyThread]) -> String {
    let mut busiest = Vec::from_iter(threads);
    busiest.sort_by(|one, other| other.busy.total_cmp(&one.busy));
    let shares = busiest.iter().take(THREADS_MAX).map(|own| format!("{} {:.0} %", own.thread, 100.0 * own.busy));
    let server = threads[0].server.map(|id| format!(" on server {}", id.0)).unwrap_or_default();
    format!("Busiest threads{server}: {}", Vec::from_iter(shares).join(", "))
}

fn figures([requests, bytes, events]: [f64; 3]) -> [String; 3] {
    let rate = |rate: f64| if rate > 0.0 && rate < 10.0 { format!("{rate:.1}") } else { grouped(rate.round() as u64) };
    [rate(requests), size(bytes), rate(events)]
}

/// An empty line and the table, or nothing if it has no rows.
fn table(headings: &[&str], rows: impl Iterator<Item = Vec<String>>) -> Vec<String> {
    let headings = headings.iter().map(|&own| own.to_owned()).collect::<Vec<_>>();
    let columns = headings.len();
    let all: Vec<_> = std::iter::once(headings).chain(rows.filter(|row| row.len() == columns)).collect();
    if all.len() == 1 { Vec::new() } else { std::iter::once(String::new()).chain(aligned(&all)).collect() }
}
