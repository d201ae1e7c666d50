//! Prints the changes of a subtree.
//!
//! A recursive delete is many transactions, and removes the top last. So without values, a session's changes of one kind
//! are joined into a *run*, whose line names the state before its first change.

use std::collections::HashMap;
use std::time::Duration;

use zoo_core::ids::{SessionId, Zxid};
use zoo_core::storage::archive::CLOCK_SKEW_MAX;
use zoo_core::time::WallTime;
use zoo_core::tree::{Tree, View};
use zoo_core::wire::txn::{Txn, TxnHeader, TxnRecord};

use crate::cli::backup::common::{operations, utc};
use crate::cli::describe;
use crate::command::copy::is_within;
use crate::command::logging::{print_error, print_text};
use crate::command::progress::ProgressLine;

/// A longer pause ends a run.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// The tree frees its replaced parts after this many transactions.
const BATCH_LEN: u32 = 1024;

/// A session's changes of one kind.
struct Run {
    session: SessionId,
    verb: &'static str,
    /// The last zxid before the first change.
    before: Zxid,
    times: [WallTime; 2],
    paths: [String; 2],
    count: u64,
    /// Whether its last change is recent enough.
    is_shown: bool,
}

impl Run {
    fn line(&self) -> String {
        let Self { session, verb, before, times: [began, ended], paths: [first, last], count, .. } = self;
        let [first, last] = [first, last].map(|path| path.escape_debug());
        let rest = format!(" ... {last} ({count} changes in {:.1} s)", ended.since(*began).as_secs_f64());
        let rest = if *count > 1 { &rest } else { "" };
        format!("{}  session {session}  {verb} {first}{rest}  before it: --to-zxid {before}\n", utc(*began))
    }
}

/// Decides from which transaction on the changes are shown. A wrong clock may show too many, but hides none.
#[derive(Default)]
struct Since {
    time: Option<WallTime>,
    is_reached: bool,
    last: Option<WallTime>,
    /// The sum of the clock's steps back. The transactions after them may be that much later than they say.
    behind: Duration,
}

impl Since {
    fn add(&mut self, zxid: Zxid, time: WallTime) {
        let step = self.last.replace(time).map_or(Duration::ZERO, |last| last.since(time));
        self.behind = self.behind.saturating_add(step);
        self.is_reached |= self.time.is_none_or(|since| since.since(time) <= self.behind);
        if step > CLOCK_SKEW_MAX {
            let seconds = step.as_secs_f64();
            print_error(format_args!("zoo-server: warning: the clock went back by {seconds:.3} s at {zxid}"));
        }
    }
}

/// Takes the transactions in their order.
pub(super) struct Changes<'a> {
    top: &'a str,
    since: Since,
    /// The zxid before the next transaction.
    at: Zxid,
    /// The state at `at`, if values are shown.
    tree: Option<Tree>,
    /// In the order of their first changes.
    runs: Vec<Run>,
    /// The index of each session's last run of each kind.
    open: HashMap<(SessionId, &'static str), usize>,
    printed: u64,
    progress: ProgressLine,
}

impl<'a> Changes<'a> {
    pub(super) fn new(top: &'a str, since: Option<WallTime>) -> Self {
        Self {
            top,
            since: Since { time: since, ..Since::default() },
            at: Zxid::ZERO,
            tree: None,
            runs: Vec::new(),
            open: HashMap::new(),
            printed: 0,
            progress: ProgressLine::new(),
        }
    }

    /// Announces the transactions after `zxid`. With the `tree` of that moment, their values are shown.
    pub(super) fn begin(&mut self, zxid: Zxid, tree: Option<Tree>) {
        (self.at, self.tree) = (zxid, tree);
    }

    pub(super) fn add(&mut self, zxid: Zxid, payload: &[u8]) {
        self.progress.show(|| format!("searching: at {zxid}"));
        // `backup verify` reports a record that is no transaction.
        if let Ok(record) = TxnRecord::decode(payload) {
            self.since.add(zxid, record.header.time);
            for (op, txn) in operations(&record) {
                let header = TxnHeader { op, ..record.header };
                match self.tree {
                    Some(_) => self.apply(&header, txn),
                    None => self.join(&header, txn),
                }
            }
        }
        if let Some(tree) = self.tree.as_mut().filter(|_| zxid.counter().is_multiple_of(BATCH_LEN)) {
            tree.create_version();
        }
        self.at = zxid;
    }

    fn join(&mut self, &TxnHeader { session, time, .. }: &TxnHeader, txn: &Txn<'_>) {
        let Some((verb, path)) = change_of(txn).filter(|(_, path)| is_within(self.top, path)) else { return };
        let (open, is_shown) = (self.open.get(&(session, verb)).map(|it| &mut self.runs[*it]), self.since.is_reached);
        if let Some(run) = open.filter(|run| time.since(run.times[1]).max(run.times[1].since(time)) <= PAUSE_MAX) {
            (run.times[1], run.count, run.is_shown) = (time, run.count + 1, is_shown);
            path.clone_into(&mut run.paths[1]);
            return;
        }
        self.open.insert((session, verb), self.runs.len());
        let (before, times, paths) = (self.at, [time; 2], [path; 2].map(str::to_owned));
        self.runs.push(Run { session, verb, before, times, paths, count: 1, is_shown });
    }

    /// Applies one operation, so that each part of a `multi` shows its own values.
    fn apply(&mut self, header: &TxnHeader, txn: &Txn<'_>) {
        let Some(tree) = &mut self.tree else { return };
        let mut changed: Vec<_> = match txn {
            _ if !self.since.is_reached => Vec::new(),
            Txn::CloseSession { .. } => tree.view().ephemerals(header.session).map(|path| ("delete", path)).collect(),
            _ => change_of(txn).into_iter().collect(),
        };
        changed.retain(|(_, path)| is_within(self.top, path));
        changed.sort_unstable();
        let changed: Vec<_> =
            changed.into_iter().map(|(verb, path)| (verb, path.to_owned(), value(tree.view(), verb, path))).collect();
        tree.apply(header, txn, &mut Vec::new());
        for (verb, path, before) in changed {
            let (TxnHeader { time, session, zxid, .. }, after) = (header, value(tree.view(), verb, &path));
            print_text(&format!(
                "{}  session {session}  {verb} {}  {before} -> {after}  zxid {zxid}  before it: --to-zxid {}\n",
                utc(*time),
                path.escape_debug(),
                self.at
            ));
            self.printed += 1;
        }
    }

    /// Prints the runs, and a last line that ends with `reach`.
    pub(super) fn finish(mut self, reach: &str) {
        self.runs.retain(|run| run.is_shown);
        self.runs.iter().for_each(|run| print_text(&run.line()));
        let found = if self.runs.is_empty() && self.printed == 0 { "no change" } else { "no other change" };
        let since = self.since.time.map(|time| format!(" since {}", utc(time))).unwrap_or_default();
        print_text(&format!("{found}{since}; {reach}\n"));
    }
}

fn change_of<'a>(txn: &'a Txn<'_>) -> Option<(&'static str, &'a str)> {
    match txn {
        Txn::Create(create) => Some(("create", &create.path)),
        Txn::Delete { path } => Some(("delete", path)),
        Txn::SetData { path, .. } => Some(("set", path)),
        Txn::SetAcl { path, .. } => Some(("setAcl", path)),
        _ => None,
    }
}

/// What a change of this kind affects, on one line.
fn value(view: &View, verb: &str, path: &str) -> String {
    let Some(znode) = view.znode(path) else { return "absent".to_owned() };
    match znode.data().map(|bytes| (bytes, str::from_utf8(bytes))) {
        _ if verb == "setAcl" => format!("{:?}", describe::acl_text(&view.acl(znode.acl_id()).list)),
        Some((_, Ok(text))) => format!("{text:?}"),
        Some((bytes, Err(_))) => format!("\"{}\"", bytes.escape_ascii()),
        None => "null".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_goes_back_hides_no_change() {
        let first_shown = |times: &[i64]| {
            let mut since = Since { time: Some(WallTime(500)), ..Since::default() };
            let shown = times.iter().map(|time| {
                since.add(Zxid(1), WallTime(*time));
                since.is_reached
            });
            shown.filter(|is_shown| !is_shown).count()
        };
        assert_eq!(first_shown(&[100, 499, 500, 600]), 2);
        assert_eq!(first_shown(&[100, 600, 200, 300]), 1);
        assert_eq!(first_shown(&[400, 10, 109, 110]), 3);
    }
}
