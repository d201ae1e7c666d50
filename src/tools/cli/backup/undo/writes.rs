//! Finds the writes to undo, and each of their znodes as it was before and after them.

use std::collections::{BTreeMap, HashMap};

use zoo_core::ids::{SessionId, Zxid};
use zoo_core::pipeline::begins_stepwise_close;
use zoo_core::storage::archive::CLOCK_SKEW_MAX;
use zoo_core::time::WallTime;
use zoo_core::tree::{Tree, View};
use zoo_core::wire::txn::{Txn, TxnHeader, TxnRecord};
use zoo_runtime::client::{AclList, CreateMode, Stat};

use crate::cli::backup::common::{mode_of, operations, reclaim};
use crate::cli::backup::history::{Action, Cause, Lifetimes, continues_run};

/// A znode at one moment.
pub(super) struct Image {
    pub(super) data: Option<Vec<u8>>,
    pub(super) acl: AclList<'static>,
    pub(super) mode: CreateMode,
    pub(super) stat: Stat,
}

impl Image {
    fn of(view: &View, path: &str) -> Option<Self> {
        let znode = view.znode(path)?;
        let data = znode.data().map(<[u8]>::to_vec);
        let acl = view.acl(znode.acl_id()).list.clone();
        Some(Self { data, acl, mode: mode_of(znode), stat: znode.stat() })
    }
}

/// A path that the writes have changed.
pub(super) struct Touched {
    /// Before the first of them, and after the last. `None` if the znode did not exist.
    pub(super) before: Option<Image>,
    pub(super) after: Option<Image>,
    /// The highest sequence counter with which they have deleted it.
    pub(super) counter: i32,
    /// Whether any other write has changed it after the first of them.
    pub(super) has_other_write: bool,
}

/// Which writes to undo.
pub(super) enum Choice {
    Session {
        session: SessionId,
        since: Option<WallTime>,
        until: Option<WallTime>,
    },
    /// The next change will begin the line.
    NextLine,
    /// The runs that the transaction `first` has begun, each with the time of its last change.
    Line {
        session: SessionId,
        first: Zxid,
        runs: HashMap<Action, WallTime>,
    },
}

impl Choice {
    const fn session(&self) -> Option<SessionId> {
        match self {
            Self::Session { session, .. } | Self::Line { session, .. } => Some(*session),
            Self::NextLine => None,
        }
    }

    fn takes(&mut self, action: Action, header: &TxnHeader) -> bool {
        if matches!(self, Self::NextLine) {
            *self = Self::Line { session: action.session, first: header.zxid, runs: HashMap::new() };
        }
        match self {
            Self::Session { session, since, until } => {
                action.session == *session
                    && since.is_none_or(|it| it <= header.time)
                    && until.is_none_or(|it| header.time <= it)
            }
            Self::Line { first, runs, .. } => {
                let goes_on = runs.remove(&action).is_some_and(|last| continues_run(last, header.time));
                let is_taken = goes_on || header.zxid == *first;
                runs.extend(is_taken.then_some((action, header.time)));
                is_taken
            }
            Self::NextLine => unreachable!("the line has begun"),
        }
    }
}

/// Takes the transactions in their order.
pub(super) struct Writes<'a> {
    top: &'a str,
    choice: Choice,
    tree: Tree,
    lifetimes: Lifetimes,
    /// The time from which all transactions are known, and that of the last one.
    first_time: Option<WallTime>,
    last_time: WallTime,
    /// Whether no write of the session can lie before the first transaction.
    has_beginning: bool,
    is_closed: bool,
    pub(super) touched: BTreeMap<String, Touched>,
    pub(super) count: usize,
}

impl<'a> Writes<'a> {
    /// Begins with the state `tree`, which is from this `time`.
    pub(super) fn new(top: &'a str, choice: Choice, tree: Tree, time: Option<WallTime>) -> Self {
        let zxid = tree.view().zxid();
        Self {
            top,
            choice,
            lifetimes: Lifetimes::at(zxid, Some(tree.view()), top),
            tree,
            first_time: time,
            last_time: WallTime(0),
            has_beginning: zxid == Zxid::ZERO,
            is_closed: false,
            touched: BTreeMap::new(),
            count: 0,
        }
    }

    pub(super) fn add(&mut self, record: &TxnRecord<'_>) {
        self.first_time.get_or_insert(record.header.time);
        self.last_time = record.header.time;
        for (op, txn) in operations(record) {
            let header = TxnHeader { op, ..record.header };
            let found = self.lifetimes.add(self.top, &header, txn).filter(|(_, paths)| !paths.is_empty());
            let chosen = found.map(|(action, paths)| self.choose(action, &header, paths)).unwrap_or_default();
            self.tree.apply(&header, txn, &mut Vec::new());
            for path in chosen {
                self.touched.get_mut(&path).expect("it is chosen").after = Image::of(self.tree.view(), &path);
            }
            if self.choice.session() == Some(header.session) {
                self.has_beginning |= matches!(txn, Txn::CreateSession { .. }) && !begins_stepwise_close(&header, txn);
                self.is_closed |= matches!(txn, Txn::CloseSession { .. });
            }
        }
        // A line begins right after the zxid that it names. A later one may be another client's.
        if matches!(self.choice, Choice::NextLine) {
            self.choice = Choice::Line { session: SessionId::NONE, first: record.header.zxid, runs: HashMap::new() };
        }
        reclaim(&mut self.tree);
    }

    /// Notes an operation that is about to change these `paths`. Returns those for which it is to be undone.
    fn choose(&mut self, action: Action, header: &TxnHeader, mut paths: Vec<String>) -> Vec<String> {
        if !self.choice.takes(action, header) {
            for path in &paths {
                self.touched.get_mut(path).into_iter().for_each(|touched| touched.has_other_write = true);
            }
            return Vec::new();
        }
        if action.cause != Cause::Request {
            // The end of the session is no mistake, but it frees the paths that the session has taken.
            paths.retain(|path| self.touched.contains_key(path));
            return paths;
        }
        let view = self.tree.view();
        for path in &paths {
            let first = || Touched { before: Image::of(view, path), after: None, counter: 0, has_other_write: false };
            let touched = self.touched.entry(path.clone()).or_insert_with(first);
            if let Some(znode) = view.znode(path).filter(|_| action.verb == "delete") {
                touched.counter = touched.counter.max(znode.persisted().cversion);
            }
        }
        self.count += paths.len();
        paths
    }

    pub(super) const fn session(&self) -> Option<SessionId> {
        self.choice.session()
    }

    /// The state after the last transaction.
    pub(super) fn view(&self) -> &View {
        self.tree.view()
    }

    /// Whether later transactions can add no write.
    pub(super) fn have_ended(&self) -> bool {
        let has_paused = |last: &WallTime| !continues_run(*last, self.last_time);
        match &self.choice {
            _ if self.is_closed => true,
            Choice::Session { until, .. } => until.is_some_and(|until| self.last_time.since(until) > CLOCK_SKEW_MAX),
            Choice::NextLine => false,
            Choice::Line { runs, .. } => runs.values().all(has_paused),
        }
    }

    pub(super) fn have_deleted(&self) -> bool {
        self.touched.values().any(|it| it.before.is_some() && it.after.is_none())
    }

    /// The time of the first known transaction, if writes from before it may be wanted too.
    pub(super) fn unknown_before(&self) -> Option<WallTime> {
        let Choice::Session { since, .. } = self.choice else { return None };
        self.first_time.filter(|first| !self.has_beginning && since.is_none_or(|since| since < *first))
    }
}
