//! Finds containers and TTL znodes that are due for deletion (Apache's `ContainerManager.getCandidates`). They are:
//!
//! - empty containers that once had children;
//! - containers that have waited longer than `container_never_used_max_ms` for their first child (0 means no limit);
//! - childless TTL znodes that have not changed for longer than their TTL.
//!
//! There can be millions, so a [`ContainerCheck`] runs in slices, and holds no version of the tree in between. It keeps
//! those that became due first. A container has only a zxid to show that, and a TTL znode only a time. So each kind has
//! its own line, and the two take turns.

use std::collections::BinaryHeap;

use super::Pipeline;
use crate::time::WallTime;
use crate::tree::ephemeral_type::OwnerKind;
use crate::tree::{Cursor, SharedStr, Znode};

const KINDS: [OwnerKind; 2] = [OwnerKind::Container, OwnerKind::Ttl];

/// One search for due znodes, and its results.
pub struct ContainerCheck {
    /// How many znodes it may still name.
    limit: usize,
    /// The index in `KINDS` that is being searched, and where. Beyond the last one, the search has ended.
    kind: usize,
    cursor: Option<Cursor>,
    /// The due znodes of that kind so far. The one that became due last is on top.
    found: BinaryHeap<(i64, SharedStr)>,
    /// The line of each kind. The znode that became due first is at the end.
    lines: [Vec<SharedStr>; 2],
}

impl ContainerCheck {
    /// Begins a check that names at most `limit` znodes.
    pub fn new(limit: usize) -> Self {
        Self { limit, kind: 0, cursor: None, found: BinaryHeap::new(), lines: Default::default() }
    }

    /// Looks at up to `count` znodes of each kind. Returns whether the search has ended.
    pub fn search(&mut self, pipeline: &Pipeline, now: WallTime, count: usize) -> bool {
        while let Some(&kind) = KINDS.get(self.kind) {
            self.cursor = pipeline.view().visit_expiring(kind, self.cursor.as_ref(), count, |znode| {
                if let Some(since) = pipeline.due_since(znode, now) {
                    self.found.push((since, znode.path().clone()));
                    if self.found.len() > self.limit {
                        self.found.pop();
                    }
                }
            });
            if self.cursor.is_some() {
                return false;
            }
            self.lines[self.kind] = std::iter::from_fn(|| Some(self.found.pop()?.1)).collect();
            self.kind += 1;
        }
        true
    }

    /// After the search: the next path for [`Pipeline::delete_container`]. A client may have used the znode since, so ask
    /// [`Pipeline::is_due`] first.
    pub fn next_path(&mut self) -> Option<SharedStr> {
        self.limit = self.limit.checked_sub(1)?;
        let turn = self.limit % 2;
        self.lines[turn].pop().or_else(|| self.lines[1 - turn].pop())
    }
}

impl Pipeline {
    /// Whether there is a container or a TTL znode at `path` that is due for deletion.
    pub fn is_due(&self, path: &str, now: WallTime) -> bool {
        self.view().znode(path).is_some_and(|znode| self.due_since(znode, now).is_some())
    }

    /// All znodes that are due now, at once.
    pub fn container_candidates(&self, now: WallTime) -> Vec<SharedStr> {
        let mut check = ContainerCheck::new(usize::MAX);
        check.search(self, now, usize::MAX);
        std::iter::from_fn(|| check.next_path()).collect()
    }

    /// If `znode` is due, a number that orders it among those of its kind.
    fn due_since(&self, znode: &Znode, now: WallTime) -> Option<i64> {
        let (stat, never_used_ms) = (znode.persisted(), self.options.container_never_used_max_ms);
        let is_over = |ms: i64| ms != 0 && now.0.saturating_sub(stat.mtime.0) > ms;
        let since = match znode.ttl_ms() {
            _ if znode.num_children() > 0 => None,
            Some(ttl_ms) => is_over(ttl_ms).then(|| stat.mtime.0.saturating_add(ttl_ms)),
            None if znode.kind() != OwnerKind::Container => None,
            None => (stat.cversion > 0 || is_over(never_used_ms)).then_some(stat.pzxid.0),
        };
        // Imported or restored data can have a path whose deletion would not fit into a log record.
        since.filter(|_| self.delete_container_len_bound(znode.path()) <= self.record_len_max())
    }
}
