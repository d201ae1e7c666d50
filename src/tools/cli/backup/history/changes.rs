//! Prints the changes of a subtree.
//!
//! A recursive delete is many transactions, and removes the top last. So without values, a session's changes of one kind
//! are joined into a *run*, whose line names the state before its first change.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use serde_json::json;
use zoo_core::ids::{SessionId, Zxid};
use zoo_core::storage::archive::{CLOCK_SKEW_MAX, Stamp};
use zoo_core::time::WallTime;
use zoo_core::tree::{Tree, View};
use zoo_core::wire::txn::{Txn, TxnHeader, TxnRecord};

use super::lifetimes::{Action, Cause, Lifetimes};
use super::line::{Attributes, Content, Line, Printer, State, Values};
use crate::cli::backup::common::{operations, reclaim};
use crate::common::copy::is_within;
use crate::common::logging::print_error;
use crate::common::output::Output;
use crate::common::past::utc;
use crate::common::progress::ProgressLine;

/// A longer pause ends a run.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// Whether a change at `time` is close enough to the `last` one of a run.
pub(in crate::cli::backup) fn continues_run(last: WallTime, time: WallTime) -> bool {
    time.since(last).max(last.since(time)) <= PAUSE_MAX
}

/// The znodes of the subtree in one state: the `czxid`, the `mzxid`, and the value if values are shown.
pub(super) type Listing = BTreeMap<String, (Zxid, Zxid, Content)>;

/// A session's changes of one kind.
struct Run {
    action: Action,
    /// The state before the first change.
    before: State,
    times: [WallTime; 2],
    paths: [String; 2],
    count: u64,
    /// Whether its last change is recent enough.
    is_shown: bool,
}

impl Run {
    fn print(&self, printer: &mut Printer) {
        let Self { action, before, times: [began, ended], paths: [first, last], count, .. } = self;
        let rest =
            format!(" ... {} ({count} changes in {:.1} s)", last.escape_debug(), ended.since(*began).as_secs_f64());
        let line = Line { time: *began, action: *action, path: first, before: *before };
        let details = json!({ "changes": count, "last_path": last, "last_time": utc(*ended) });
        line.print(printer, if *count > 1 { &rest } else { "" }, details);
    }
}

/// Decides from which transaction on the changes are shown. A wrong clock may show too many, but hides none.
#[derive(Default)]
struct Since {
    time: Option<WallTime>,
    is_reached: bool,
    /// The times of the first and the last transaction.
    first: Option<WallTime>,
    last: Option<WallTime>,
    /// The sum of the clock's steps back. The transactions after them may be that much later than they say.
    behind: Duration,
    /// The steps that deserve a warning.
    steps: Vec<(Zxid, Duration)>,
}

impl Since {
    fn add(&mut self, zxid: Zxid, time: WallTime) {
        self.first.get_or_insert(time);
        let step = self.last.replace(time).map_or(Duration::ZERO, |last| last.since(time));
        self.behind = self.behind.saturating_add(step);
        self.is_reached |= self.time.is_none_or(|since| since.since(time) <= self.behind);
        if step > CLOCK_SKEW_MAX {
            self.steps.push((zxid, step));
        }
    }
}

/// Takes the transactions in their order.
pub(super) struct Changes<'a> {
    top: &'a str,
    since: Since,
    until: Option<WallTime>,
    /// The zxid before the next transaction.
    at: Zxid,
    /// The timeline of `at`, if that is an earlier one.
    timeline: Option<u32>,
    lifetimes: Lifetimes,
    shows_values: bool,
    printer: Printer,
    /// The last position that was printed, while the changes are followed.
    position: Option<Zxid>,
    /// The state at `at`, if values are shown.
    tree: Option<Tree>,
    /// In the order of their first changes.
    runs: Vec<Run>,
    /// The index of each session's last run of each kind.
    open: HashMap<Action, usize>,
    /// The last shown end of a session whose znodes were not all known.
    unclear: Option<Zxid>,
    printed: u64,
    progress: ProgressLine,
}

impl<'a> Changes<'a> {
    pub(super) fn new(
        top: &'a str,
        since: Option<WallTime>,
        until: Option<WallTime>,
        shows_values: bool,
        output: Output,
    ) -> Self {
        Self {
            top,
            since: Since { time: since, ..Since::default() },
            until,
            at: Zxid::ZERO,
            timeline: None,
            lifetimes: Lifetimes::default(),
            shows_values,
            printer: Printer::new(output),
            position: None,
            unclear: None,
            tree: None,
            runs: Vec::new(),
            open: HashMap::new(),
            printed: 0,
            progress: ProgressLine::new(),
        }
    }

    /// Announces the transactions after `zxid`. Values need the `tree` of that moment. Otherwise a later one helps too.
    pub(super) fn begin(&mut self, zxid: Zxid, tree: Option<Tree>) {
        self.lifetimes = Lifetimes::at(zxid, tree.as_ref().map(Tree::view), self.top);
        (self.at, self.tree) = (zxid, tree.filter(|_| self.shows_values));
    }

    /// Frees the tree, and ends all runs.
    pub(super) fn end(&mut self) {
        self.tree = None;
        self.open.clear();
    }

    /// Whether a deletion may be missing, which a tree for [`Self::begin`] would show.
    pub(super) const fn needs_tree(&self) -> bool {
        self.unclear.is_some()
    }

    /// The time of the first transaction that was added.
    pub(super) const fn first_time(&self) -> Option<WallTime> {
        self.since.first
    }

    /// The source knows nothing from before `time`, so the summary must not name an earlier one.
    pub(super) fn limit_claim(&mut self, time: WallTime) {
        self.since.time = self.since.time.map(|since| since.max(time));
    }

    pub(super) fn listing(&self, view: &View) -> Listing {
        let znodes = view.iter().map(|znode| (&**znode.path(), znode)).filter(|(path, _)| is_within(self.top, path));
        let value = |path| if self.shows_values { Content::of(view, "set", path) } else { Content::Absent };
        znodes.map(|(path, it)| (path.to_owned(), (it.stat().czxid, it.stat().mzxid, value(path)))).collect()
    }

    /// Shows the differences between two states that no transactions connect. `at` has the zxid of the old state and the
    /// time of the new one. `timeline` is that of the old state, unless only a gap lies between them.
    pub(super) fn leap(&mut self, timeline: Option<u32>, at: Stamp, old: &Listing, new: &Listing) {
        self.timeline = timeline;
        self.at = at.zxid;
        self.since.is_reached = true;
        let cause = if timeline.is_some() { Cause::NewTimeline } else { Cause::Gap };
        let mut show = |verb, path: &str, before: &Content, after: &Content| {
            let action = Action { session: SessionId::NONE, verb, cause };
            if self.shows_values {
                self.print(at.time, action, path, &Values { old: before, new: after, zxid: None, znode: None });
            } else {
                self.join(at.time, action, path);
            }
        };
        for (path, (czxid, mzxid, before)) in old {
            match new.get(path).filter(|it| it.0 == *czxid) {
                None => show("delete", path, before, &Content::Absent),
                Some((_, changed, after)) if changed != mzxid => show("set", path, before, after),
                Some(_) => {}
            }
        }
        for (path, (czxid, _, after)) in new {
            if old.get(path).is_none_or(|it| it.0 != *czxid) {
                show("create", path, &Content::Absent, after);
            }
        }
        self.timeline = None;
    }

    pub(super) fn add(&mut self, zxid: Zxid, payload: &[u8]) {
        self.progress.show(|| format!("searching: at {zxid}"));
        // `backup verify` reports a record that is no transaction.
        if let Ok(record) = TxnRecord::decode(payload) {
            self.take(&record);
        }
        self.at = zxid;
        self.printer.flush_if_full();
    }

    /// Like [`Self::add`], while the changes are followed.
    pub(super) fn add_record(&mut self, record: &TxnRecord<'_>) {
        self.take(record);
        self.at = record.header.zxid;
        if self.printer.is_full() {
            self.show_position();
        }
    }

    /// Prints all changes so far, and then the zxid from which to continue. Returns whether anyone still reads them.
    pub(super) fn show_position(&mut self) -> bool {
        if self.position.replace(self.at) != Some(self.at) {
            self.printer.result("", &json!({ "item": "position", "zxid": self.at.to_string() }));
        }
        self.printer.flush()
    }

    fn take(&mut self, record: &TxnRecord<'_>) {
        self.since.add(record.header.zxid, record.header.time);
        for (op, txn) in operations(record) {
            let header = TxnHeader { op, ..record.header };
            let found = self.lifetimes.add(self.top, &header, txn);
            if self.shows_values {
                self.apply(&header, txn, found.filter(|_| self.since.is_reached));
            } else if let Some((action, paths)) = found {
                self.join_steps(action);
                paths.iter().for_each(|path| self.join(header.time, action, path));
            }
        }
        self.unclear = self.lifetimes.unclear.take().filter(|_| self.since.is_reached).or(self.unclear);
        self.tree.iter_mut().for_each(reclaim);
    }

    /// At the end of a long close, gives its steps their cause.
    fn join_steps(&mut self, action: Action) {
        if matches!(action.cause, Cause::SessionExpired | Cause::SessionClosed)
            && let Some(index) = self.open.remove(&Action { cause: Cause::SessionEnded, ..action })
        {
            self.runs[index].action = action;
            self.open.insert(action, index);
        }
    }

    fn join(&mut self, time: WallTime, action: Action, path: &str) {
        let (open, is_shown) = (self.open.get(&action).map(|it| &mut self.runs[*it]), self.since.is_reached);
        if let Some(run) = open.filter(|run| continues_run(run.times[1], time)) {
            run.times[1] = time;
            run.count += 1;
            run.is_shown = is_shown;
            path.clone_into(&mut run.paths[1]);
            return;
        }
        self.open.insert(action, self.runs.len());
        let (before, times, paths) = (self.before(), [time; 2], [path; 2].map(str::to_owned));
        self.runs.push(Run { action, before, times, paths, count: 1, is_shown });
    }

    /// Applies one operation, so that each part of a `multi` shows its own values.
    fn apply(&mut self, header: &TxnHeader, txn: &Txn<'_>, found: Option<(Action, Vec<String>)>) {
        let Some(tree) = &mut self.tree else { return };
        let changed = || found.iter().flat_map(|(action, paths)| paths.iter().map(move |path| (*action, path)));
        let look = |view: &View, verb, path: &str| (Content::of(view, verb, path), Attributes::of(view, path));
        let values = |view: &View| Vec::from_iter(changed().map(|(action, path)| look(view, action.verb, path)));
        let before = values(tree.view());
        tree.apply(header, txn, &mut Vec::new());
        for (((action, path), (old, was)), (new, is)) in changed().zip(before).zip(values(tree.view())) {
            let values = Values { old: &old, new: &new, zxid: Some(header.zxid), znode: is.or(was) };
            self.print(header.time, action, path, &values);
        }
    }

    fn print(&mut self, time: WallTime, action: Action, path: &str, values: &Values<'_>) {
        if self.until.is_none_or(|until| time <= until) {
            Line { time, action, path, before: self.before() }.print(&mut self.printer, values, values);
            self.printed += 1;
        }
    }

    const fn before(&self) -> State {
        State { timeline: self.timeline, zxid: self.at }
    }

    /// Prints the runs, and a last line that ends with `reach`.
    pub(super) fn finish(mut self, reach: &str) {
        for (zxid, step) in &self.since.steps {
            let seconds = step.as_secs_f64();
            print_error(format_args!("zoo-server: warning: the clock went back by {seconds:.3} s at {zxid}"));
        }
        self.runs.retain(|run| run.is_shown && self.until.is_none_or(|until| run.times[0] <= until));
        self.runs.iter().for_each(|run| run.print(&mut self.printer));
        let found = if self.runs.is_empty() && self.printed == 0 { "no change" } else { "no other change" };
        let since = self.since.time.map(|time| format!(" since {}", utc(time))).unwrap_or_default();
        let claim = match self.until {
            Some(until) if self.since.time > Some(until) => format!("nothing is known up to {}", utc(until)),
            Some(until) => format!("{found}{since} up to {}", utc(until)),
            None => format!("{found}{since}"),
        };
        let unclear = self.unclear.map(|zxid| {
            format!(", but the log does not list the ephemeral znodes of some sessions that ended up to {zxid}")
        });
        let json = json!({
            "item": "summary", "since": self.since.time.map(utc), "until": self.until.map(utc), "reach": reach,
            "unlisted_ephemerals_until": self.unclear.map(|zxid| zxid.to_string()),
        });
        self.printer.result(format!("{claim}{}; {reach}\n", unclear.unwrap_or_default()), &json);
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
