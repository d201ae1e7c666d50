//! Tells a client that restores persistent watches what has changed while it was away (`zoo.watchCatchUp`).
//!
//! The [recent changes](crate::tree::RecentChanges) only name the paths. Each event is derived from the present tree.
//! Clients do not advance their zxid with events, so an idle one names a zxid from long ago. A replay of the history
//! would tell it "deleted" of a znode that exists. An event that is true now can safely arrive twice.
//!
//! If the recent changes do not reach back far enough, the catch-up also walks the watched subtrees. Their stats show
//! every creation and every new value. Only the name of a deleted znode can be lost.
//!
//! A catch-up is a read like a long list: it takes effect in one version, runs in slices, and later events wait behind it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::{iter, mem};

use smallvec::SmallVec;

use super::{Answer, NO_ZXID, Outcome, Refusal};
use crate::ids::Zxid;
use crate::pipeline::acl::CheckCache;
use crate::tree::{AclEntry, Portion, SharedStr, View, Znode, split_path};
use crate::watch::{UncheckedWatch, WatchList};
use crate::wire::acl::{Id, Perms};
use crate::wire::error_code::ErrorCode;
use crate::wire::path::is_valid as is_valid_path;
use crate::wire::watch_event::{EventType, put_event_frame};

/// The work of matching a change besides its path, in the unit of slices: listing one byte.
const MATCH_WORK: usize = 8;

/// The work of deriving or encoding an event besides its path. Also about its memory in bytes.
const EVENT_WORK: usize = 64;

/// The work of looking up a znode in a walk, besides its path.
const VISIT_WORK: usize = 32;

/// Looking at this many znodes takes about a twentieth of the time of a search through all recent changes.
const INSPECTED_MAX: usize = 1000;

/// What an event is about. Events are sent in this order, so a child is deleted before its parent, and created after it.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Missing(Reverse<SharedStr>),
    Znode(SharedStr),
    Children(SharedStr),
}

impl Subject {
    fn of(event: EventType, path: &str) -> Self {
        match event {
            EventType::NodeDeleted => Self::Missing(Reverse(path.into())),
            EventType::NodeChildrenChanged => Self::Children(path.into()),
            _ => Self::Znode(path.into()),
        }
    }
}

/// The paths that some persistent watches cover.
struct Scope {
    /// The watched paths, sorted.
    paths: Vec<Box<str>>,
    /// The paths of the recursive watches with a final slash, sorted. None begins with another, so only one can match.
    prefixes: Vec<String>,
}

impl Scope {
    fn new<'w>(watches: impl Iterator<Item = &'w UncheckedWatch>) -> Self {
        let (mut paths, mut prefixes) = (Vec::new(), Vec::new());
        for UncheckedWatch { path, list, .. } in watches.filter(|watch| watch.path.starts_with('/')) {
            paths.push(path.clone());
            if *list == WatchList::PersistentRecursive {
                prefixes.push(if &**path == "/" { "/".to_owned() } else { format!("{path}/") });
            }
        }
        paths.sort_unstable();
        paths.dedup();
        prefixes.sort_unstable();
        prefixes.dedup_by(|inner, outer| inner.starts_with(outer.as_str()));
        Self { paths, prefixes }
    }

    fn covers(&self, path: &str) -> bool {
        self.is_below_recursive(path) || self.names(path)
    }

    fn is_below_recursive(&self, path: &str) -> bool {
        let before = &self.prefixes[..self.prefixes.partition_point(|prefix| prefix.as_str() <= path)];
        before.last().is_some_and(|prefix| path.starts_with(prefix.as_str()))
    }

    fn covers_children_of(&self, path: &str) -> bool {
        self.is_below_recursive(&format!("{path}/"))
    }

    /// Whether a watch has exactly this path.
    fn names(&self, path: &str) -> bool {
        self.paths.binary_search_by(|watched| (**watched).cmp(path)).is_ok()
    }
}

/// What a catch-up does next.
enum Stage {
    /// It has searched this many of the recent changes.
    Searching(usize),
    Walking(Walk),
    Encoding,
}

/// A walk through the watched subtrees. Each watched path begins one, so that a closed znode above it does not matter.
#[derive(Default)]
struct Walk {
    /// How many of the watched paths were visited.
    roots: usize,
    /// The znodes whose children remain to be visited, each with its next portion of them.
    parents: Vec<(SharedStr, usize)>,
}

/// A catch-up in progress.
pub(super) struct CatchUp {
    /// The watches of all kinds that are not set yet. At least one is persistent.
    unset: Vec<UncheckedWatch>,
    scope: Scope,
    /// The last transaction that the client has seen.
    seen: Zxid,
    /// After a login, the identities from before it. The client already has the events that those may see.
    former: Option<(Arc<[Id<'static>]>, CheckCache)>,
    stage: Stage,
    /// Whether [`Self::is_unchanged`] was asked.
    is_inspected: bool,
    events: BTreeMap<Subject, EventType>,
    /// The deleted znodes that were not readable for everybody, as far as the search has come. It runs backwards, so it
    /// knows a deleted parent before it comes to the children.
    deleted: BTreeMap<Box<str>, Arc<AclEntry>>,
    /// The memory of the watches, and of the events that are not encoded yet.
    bytes: usize,
    /// Why events may be missing.
    gap: Option<Refusal>,
}

impl CatchUp {
    /// # Panics
    /// If none of the `watches` is persistent.
    pub(super) fn new(watches: Vec<UncheckedWatch>, former: Option<Arc<[Id<'static>]>>) -> Self {
        let persistent = || watches.iter().filter(|watch| watch.list.is_persistent());
        Self {
            scope: Scope::new(persistent()),
            seen: persistent().map(|watch| watch.seen).min().expect("only a persistent watch catches up"),
            bytes: watches.iter().map(|watch| 3 * (size_of::<UncheckedWatch>() + watch.path.len())).sum(),
            unset: watches,
            former: former.map(|identities| (identities, CheckCache::default())),
            stage: Stage::Searching(0),
            is_inspected: false,
            events: BTreeMap::new(),
            deleted: BTreeMap::new(),
            gap: None,
        }
    }

    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) const fn has_version(&self) -> bool {
        self.unset.is_empty()
    }

    /// Appends all events if that takes little `work`. Otherwise it has no effect, so that the request can still wait.
    pub(super) fn try_at_once(&mut self, answer: &mut Answer<'_>, work: usize, out: &mut Vec<u8>) -> Option<Outcome> {
        let bytes = self.bytes;
        self.stage = self.search(answer, 0, work);
        if matches!(self.stage, Stage::Encoding) {
            return self.resume(answer, usize::MAX, out);
        }
        self.stage = Stage::Searching(0);
        (self.events, self.deleted) = Default::default();
        self.bytes = bytes;
        None
    }

    /// Does one slice of `work`. Returns the outcome once `out` has all events. Each call must see the same version.
    pub(super) fn resume(&mut self, answer: &mut Answer<'_>, work: usize, out: &mut Vec<u8>) -> Option<Outcome> {
        mem::take(&mut self.unset).iter().for_each(|watch| self.set_watch(answer, watch));
        self.stage = match mem::replace(&mut self.stage, Stage::Encoding) {
            Stage::Searching(skipped) => self.search(answer, skipped, work),
            Stage::Walking(walk) => self.walk(answer, walk, work),
            Stage::Encoding => return self.encode(work, out),
        };
        None
    }

    fn encode(&mut self, mut work: usize, out: &mut Vec<u8>) -> Option<Outcome> {
        while let Some((subject, event)) = self.events.pop_first() {
            let (Subject::Missing(Reverse(path)) | Subject::Znode(path) | Subject::Children(path)) = subject;
            put_event_frame(out, event, &path, NO_ZXID);
            self.bytes -= EVENT_WORK + path.len();
            work = work.checked_sub(EVENT_WORK + path.len())?;
        }
        Some(Outcome { err: ErrorCode::OK, refusal: self.gap })
    }

    fn set_watch(&mut self, answer: &mut Answer<'_>, &UncheckedWatch { ref path, list, seen }: &UncheckedWatch) {
        let watcher = answer.requester.watcher;
        if let Some(event) = answer.restore(path, list, seen) {
            answer.watches.undo_add(path, list.watcher_type(), watcher);
            // A client passes an event to all its watchers of that path, so the persistent watch's event serves both.
            if !self.events.contains_key(&Subject::of(event, path)) {
                self.add(event, path);
            }
        }
        if !list.is_persistent() {
            return;
        }
        if !answer.watches.unchecked().add(watcher, path, list, seen) {
            self.gap.get_or_insert(Refusal::RestoredWatches);
        }
        self.examine(answer, path, None);
        let parent = answer.view.znode(path).filter(|_| list == WatchList::Persistent);
        if parent.is_some_and(|znode| znode.persisted().pzxid > seen && self.is_news(answer, &[answer.acl_of(znode)])) {
            self.add(EventType::NodeChildrenChanged, path);
        }
    }

    /// Searches the recent changes after the first `skipped`.
    fn search(&mut self, answer: &Answer<'_>, skipped: usize, mut work: usize) -> Stage {
        let Some(recent) = answer.view.recent_changes() else { return Stage::Encoding };
        // The stat of a watched znode tells all about that znode.
        let is_readable = |path: &str| answer.find_readable(path).is_ok();
        if skipped == 0 && self.scope.prefixes.is_empty() && self.scope.paths.iter().all(|path| is_readable(path)) {
            return Stage::Encoding;
        }
        let seen = self.seen;
        // The first slice is cheaper than that question, and usually the only one.
        let is_idle = skipped > 0 && !mem::replace(&mut self.is_inspected, true) && self.is_unchanged(answer.view);
        let changes = recent.newest_first(skipped).take_while(|change| change.zxid > seen && !is_idle);
        for (searched, change) in (skipped + 1..).zip(changes) {
            work = work.saturating_sub(MATCH_WORK + change.path.len() / MATCH_WORK);
            if self.scope.covers(&change.path) {
                self.examine(answer, &change.path, change.deleted);
                if let Some(acl) = change.deleted.filter(|acl| !acl.anyone.intersects(Perms::READ)) {
                    let is_new = self.deleted.insert((*change.path).into(), acl.clone()).is_none();
                    self.bytes += if is_new { EVENT_WORK + change.path.len() } else { 0 };
                }
                let looked_up = self.ancestors(&change.path).map(str::len).sum::<usize>();
                work = work.saturating_sub(EVENT_WORK + change.path.len() + looked_up);
            }
            if work == 0 {
                return Stage::Searching(searched);
            }
        }
        let has_gap = recent.complete_after() > seen && !is_idle;
        if has_gap { Stage::Walking(Walk::default()) } else { Stage::Encoding }
    }

    /// Visits the next watched znodes.
    fn walk(&mut self, answer: &Answer<'_>, mut walk: Walk, work_max: usize) -> Stage {
        let mut work = 0;
        let mut children = Portion::new();
        while work < work_max {
            if let Some((parent, portion)) = walk.parents.pop() {
                let znode = answer.view.znode(&parent).expect("each slice sees the same version");
                let listing = answer.view.list_children(znode);
                listing.read(portion, &mut children);
                work += VISIT_WORK + parent.len();
                walk.parents.extend((portion + 1 < listing.portions()).then_some((parent, portion + 1)));
                for path in answer.view.prefetching(children.iter().map(|path| &***path)) {
                    if !self.scope.names(path) {
                        let child = answer.view.znode(path).expect("a listed child exists");
                        work += self.visit(answer, child, &mut walk);
                    }
                }
            } else if let Some(path) = self.scope.paths.get(walk.roots).cloned() {
                walk.roots += 1;
                work += match answer.view.znode(&path) {
                    Some(znode) => self.visit(answer, znode, &mut walk),
                    None => self.visit_missing(answer, &path),
                };
            } else {
                return Stage::Encoding;
            }
        }
        Stage::Walking(walk)
    }

    /// Adds the event that the stat of a watched znode calls for, and queues its children. Returns the work.
    fn visit(&mut self, answer: &Answer<'_>, znode: &Znode, walk: &mut Walk) -> usize {
        let path = znode.path();
        let stat = znode.persisted();
        let mut work = VISIT_WORK + path.len();
        if !may_read(answer, answer.acl_of(znode)) {
            return work;
        }
        if stat.mzxid > self.seen {
            self.examine(answer, path, None);
            work += EVENT_WORK + self.ancestors(path).map(str::len).sum::<usize>();
        }
        let has_other_children = stat.pzxid > self.seen;
        if (has_other_children || znode.num_children() > 0) && self.scope.covers_children_of(path) {
            if has_other_children {
                // A child may have been deleted, and nothing has its name.
                self.gap = Some(Refusal::RecentChanges);
            }
            walk.parents.push((path.clone(), 0));
        }
        work
    }

    /// Reports a watched path as deleted, unless the nearest znode above it proves that it was missing all along.
    fn visit_missing(&mut self, answer: &Answer<'_>, path: &str) -> usize {
        let mut work = VISIT_WORK;
        let mut nearest = None;
        // From the root on, because a client can name a path that is far deeper than the tree.
        for (end, _) in path.match_indices('/') {
            work += VISIT_WORK + end;
            let Some(znode) = answer.view.znode(&path[..end.max(1)]) else { break };
            nearest = Some(znode);
        }
        // An answer that depended on a closed znode's stat would tell the client something about it.
        let may_have_lost =
            |znode: &Znode| znode.persisted().pzxid > self.seen || !may_read(answer, answer.acl_of(znode));
        if nearest.is_some_and(may_have_lost) && is_valid_path(path) {
            self.add(EventType::NodeDeleted, path);
            if self.scope.covers_children_of(path) {
                self.gap = Some(Refusal::RecentChanges);
            }
        }
        work
    }

    /// Whether the stats of a few znodes prove that nothing watched has changed. A deletion shows in the parent's `pzxid`.
    fn is_unchanged(&self, view: &View) -> bool {
        let mut waiting: Vec<&str> = self.scope.paths.iter().take(INSPECTED_MAX + 1).map(|path| &**path).collect();
        let mut next = 0;
        while let Some(&path) = waiting.get(next).filter(|_| waiting.len() <= INSPECTED_MAX) {
            let Some(znode) = view.znode(path) else { return false };
            let stat = znode.persisted();
            if stat.mzxid.max(stat.pzxid) > self.seen {
                return false;
            }
            waiting.extend(znode.child_paths().take(INSPECTED_MAX + 1).take_while(|child| self.scope.covers(child)));
            next += 1;
        }
        next == waiting.len()
    }

    /// Adds the event for `path`, if there is one. `deleted` is the ACL of a znode that was deleted there.
    ///
    /// A znode that the client may not read counts as missing, as it does for a watch that was never interrupted.
    fn examine(&mut self, answer: &Answer<'_>, path: &str, deleted: Option<&Arc<AclEntry>>) {
        let present = answer.view.znode(path).map(|znode| (znode.persisted(), answer.acl_of(znode)));
        let (event, acl) = match (present.filter(|(_, acl)| may_read(answer, acl)), deleted) {
            (Some((stat, acl)), _) if stat.czxid > self.seen => (EventType::NodeCreated, acl),
            (Some((stat, acl)), _) if stat.mzxid > self.seen => (EventType::NodeDataChanged, acl),
            (None, Some(acl)) => (EventType::NodeDeleted, acl),
            _ => return,
        };
        if self.is_news(answer, &self.guards(answer, path, acl)) {
            self.add(event, path);
        }
    }

    /// The ACLs that must all allow an event: the znode's `own`, and those that a client needs to find its name.
    fn guards<'g>(&'g self, answer: &Answer<'g>, path: &str, own: &'g Arc<AclEntry>) -> Guards<'g> {
        let acls_of = |path: &str| [answer.view.znode(path).map(|znode| answer.acl_of(znode)), self.deleted.get(path)];
        iter::once(own).chain(self.ancestors(path).flat_map(acls_of).flatten()).collect()
    }

    /// The znodes that a client must list to get from a path that it watches to `path`.
    fn ancestors<'p>(&self, path: &'p str) -> impl Iterator<Item = &'p str> {
        let parent = |path: &&'p str| split_path(path).filter(|_| !self.scope.names(path)).map(|(parent, _)| parent);
        iter::successors(Some(path), parent).skip(1)
    }

    /// Whether the client may see an event with these ACLs, and could not before its login.
    fn is_news(&self, answer: &Answer<'_>, acls: &[&Arc<AclEntry>]) -> bool {
        let could = |(ids, cache): &(Arc<[Id<'static>]>, CheckCache)| {
            acls.iter().all(|acl| cache.check(acl, Perms::READ, ids, answer.options).is_ok())
        };
        acls.iter().all(|acl| may_read(answer, acl)) && !self.former.as_ref().is_some_and(could)
    }

    fn add(&mut self, event: EventType, path: &str) {
        if self.events.insert(Subject::of(event, path), event).is_none() {
            self.bytes += EVENT_WORK + path.len();
        }
    }
}

/// The ACLs that decide on an event together.
type Guards<'a> = SmallVec<&'a Arc<AclEntry>, 8>;

fn may_read(answer: &Answer<'_>, acl: &Arc<AclEntry>) -> bool {
    answer.check_cache.check(acl, Perms::READ, answer.requester.identities, answer.options).is_ok()
}
