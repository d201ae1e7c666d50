//! The closed znodes above a changed one. They decide whether a recursive watch may reveal its name.
//!
//! The rule is that of the catch-up: a client must be allowed to list each znode on the way from a path that it watches.
//! The shard looks those up only for a change below a recursive watch, so other writes pay nothing.

use std::collections::HashMap;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::{iter, mem};

use foldhash::fast::FixedState;

use super::memory::MemoryUsage;
use crate::tree::{AclEntry, Change, ReplacedAcl, View, split_path};
use crate::wire::acl::Perms;
use crate::wire::watch_event::EventType;

/// The ACL of an ancestor that not everybody may read, with a link to the next one above it.
#[derive(Debug)]
struct Guard {
    acl: Arc<AclEntry>,
    /// The length of the ancestor's path.
    path_len: usize,
    /// The positions of the changes in its batch during which the ancestor had this ACL.
    during: Range<usize>,
    above: Option<Rc<Self>>,
    memory: Rc<MemoryUsage>,
}

impl Drop for Guard {
    fn drop(&mut self) {
        self.memory.account(size_of::<Self>(), 0);
        self.memory.release_acl(&self.acl);
        // A deep tree must not make this recursive.
        let mut above = self.above.take();
        while let Some(mut guard) = above.and_then(Rc::into_inner) {
            above = guard.above.take();
        }
    }
}

/// The guards of one change. The default has none.
#[derive(Clone, Debug, Default)]
pub(crate) struct Guards {
    nearest: Option<Rc<Guard>>,
    /// The change's position in its batch.
    position: usize,
}

impl Guards {
    pub(crate) const fn is_empty(&self) -> bool {
        self.nearest.is_none()
    }

    /// The ACLs that a client must pass, if it watches the ancestor whose path has `watched_len` bytes.
    pub(crate) fn acls_from(&self, watched_len: usize) -> impl Iterator<Item = &Arc<AclEntry>> {
        iter::successors(self.nearest.as_deref(), |guard| guard.above.as_deref())
            .take_while(move |guard| guard.path_len >= watched_len)
            .filter(|guard| guard.during.contains(&self.position))
            .map(|guard| &guard.acl)
    }
}

/// The positions at which a path has gained or lost a closed ACL, each with the closed ACL that it had until then.
type Pasts<'c> = HashMap<&'c str, Vec<(usize, Option<&'c Arc<AclEntry>>)>, FixedState>;

/// Finds the guards for the changes of one batch. It looks up each ancestor once.
pub(crate) struct GuardFinder<'c> {
    changes: &'c [Change],
    /// The tree after the changes.
    view: &'c View,
    pasts: Pasts<'c>,
    /// The nearest guard of the children of each path.
    known: HashMap<&'c str, Option<Rc<Guard>>, FixedState>,
    memory: Rc<MemoryUsage>,
}

impl<'c> GuardFinder<'c> {
    pub(crate) fn new(
        changes: &'c [Change],
        replaced_acls: &'c [(usize, ReplacedAcl)],
        view: &'c View,
        memory: Rc<MemoryUsage>,
    ) -> Self {
        let hasher = FixedState::with_seed(view.hash(b""));
        let mut pasts = Pasts::with_hasher(hasher.clone());
        for (position, replaced) in replaced_acls {
            pasts.entry(&replaced.path).or_default().push((*position, replaced.acl.as_ref()));
        }
        for (position, change) in changes.iter().enumerate() {
            match (change.event, &change.acl) {
                (EventType::NodeDeleted, Some(acl)) => {
                    pasts.entry(&change.path).or_default().push((position, Some(acl)))
                }
                (EventType::NodeCreated, Some(_)) => pasts.entry(&change.path).or_default().push((position, None)),
                _ => {}
            }
        }
        pasts.values_mut().for_each(|past| past.sort_by_key(|(position, _)| *position));
        Self { changes, view, pasts, known: HashMap::with_hasher(hasher), memory }
    }

    /// # Panics
    /// If `change` is not one of this batch.
    pub(crate) fn guards_of(&mut self, change: &'c Change) -> Guards {
        let position = self.changes.element_offset(change).expect("the change is of this batch");
        let parent = |path: &&'c str| split_path(path).map(|(parent, _)| parent);
        let mut nearest = None;
        let mut unknown = Vec::new();
        for ancestor in iter::successors(Some(&*change.path), parent).skip(1) {
            if let Some(known) = self.known.get(ancestor) {
                nearest.clone_from(known);
                break;
            }
            unknown.push(ancestor);
        }
        for ancestor in unknown.into_iter().rev() {
            nearest = self.add_guards(ancestor, nearest);
            self.known.insert(ancestor, nearest.clone());
        }
        Guards { nearest, position }
    }

    /// Puts the guards of `path` in front of those `above` it.
    fn add_guards(&self, path: &str, mut above: Option<Rc<Guard>>) -> Option<Rc<Guard>> {
        let present = self.view.znode(path).map(|znode| self.view.acl(znode.acl_id()));
        let closed = present.filter(|acl| !acl.anyone.intersects(Perms::READ));
        let mut start = 0;
        for (end, acl) in self.pasts.get(path).into_iter().flatten().copied().chain([(usize::MAX, closed)]) {
            let during = mem::replace(&mut start, end)..end;
            let Some(acl) = acl else { continue };
            // A subtree usually has one ACL. A client that must pass the higher guard must pass this one too.
            let is_covered = |guard: &Guard| during.start <= guard.during.start && guard.during.end <= during.end;
            if let Some(same) = above.take_if(|guard| Arc::ptr_eq(&guard.acl, acl) && is_covered(guard)) {
                above.clone_from(&same.above);
            }
            self.memory.account(0, size_of::<Guard>());
            self.memory.retain_acl(acl);
            let guard = Guard { acl: acl.clone(), path_len: path.len(), during, above, memory: self.memory.clone() };
            above = Some(Rc::new(guard));
        }
        above
    }
}
