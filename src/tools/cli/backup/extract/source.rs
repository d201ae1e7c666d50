//! The archived znodes that come back, and the rule for those that exist.

use zoo_core::tree::{View, Znode};
use zoo_runtime::client::{Client, Stat};

use super::later::Later;
use crate::cli::backup::common::mode_of;
use crate::common::copy::{Conflict, Decision, Plan, Wanted, acl, is_same_znode, is_within, needed_counter};
use crate::common::logging::print_error;

/// Which of the znodes that exist in both trees, and differ, get their archived data and ACL back.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reset {
    /// None, and none is a conflict.
    Skip,
    /// None. Each is a conflict.
    Nothing,
    /// Those that have not been created again, and whose data and ACL are not newer than a deletion.
    Originals,
    /// All but the ephemeral ones.
    All,
}

/// Whether the path is `/zookeeper` or below it.
pub(super) fn is_reserved(path: &str) -> bool {
    is_within("/zookeeper", path)
}

pub(super) struct Source<'a> {
    pub(super) archived: &'a View,
    pub(super) later: &'a Later<'a>,
    /// It must exist in the archived tree.
    pub(super) top: &'a str,
    pub(super) reset: Reset,
}

impl<'a> Source<'a> {
    /// The subtree after its ancestors, and the number of ephemeral znodes that are left out.
    pub(super) fn znodes(&self) -> (Vec<Wanted<'a>>, usize) {
        let ancestors = self.top.match_indices('/').skip(1).map(|(end, _)| self.znode(&self.top[..end]));
        let mut all: Vec<_> = ancestors.map(|znode| self.wanted(znode, 1)).collect();
        let (mut stack, mut ephemerals) = (vec![self.znode(self.top)], 0);
        while let Some(znode) = stack.pop() {
            let mut children: Vec<_> = znode.child_paths().filter(|path| !is_reserved(path)).collect();
            children.sort_unstable();
            let before = stack.len();
            stack.extend(children.iter().rev().map(|path| self.znode(path)).filter(|it| !it.is_ephemeral()));
            let persistent = stack.len() - before;
            ephemerals += children.len() - persistent;
            all.push(self.wanted(znode, persistent));
        }
        (all, ephemerals)
    }

    fn znode(&self, path: &str) -> &'a Znode {
        self.archived.znode(path).expect("the tree has a znode's ancestors and children")
    }

    fn wanted(&self, znode: &'a Znode, wanted_children: usize) -> Wanted<'a> {
        Wanted {
            path: znode.path(),
            data: znode.data(),
            acl: Some(acl::writable(&self.archived.acl(znode.acl_id()).list)),
            mode: mode_of(znode),
            counter: needed_counter(self.later.counter(znode), wanted_children, znode.children()),
        }
    }

    pub(super) fn decide(&self, path: &str, live: Option<&Stat>, conflict: Conflict) -> Decision {
        let then = self.znode(path).stat();
        let original = live.filter(|live| is_same_znode(&then, live));
        let has_its_acl = original.is_some_and(|live| live.aversion == then.aversion);
        match (conflict, original) {
            _ if self.reset == Reset::Skip || !is_within(self.top, path) => Decision::Keep,
            (Conflict::Unreadable, Some(live)) if has_its_acl && live.mzxid == then.mzxid => Decision::Keep,
            (Conflict::Masked, _) if has_its_acl || self.reset != Reset::All => Decision::Keep,
            _ if self.reset == Reset::All => Decision::Overwrite,
            (_, Some(live)) if self.reset == Reset::Originals && !self.later.follows_deletion(path, &then, live) => {
                Decision::Overwrite
            }
            (Conflict::Differs(_), _) => Decision::Report(Conflict::Differs(match original {
                Some(_) if self.later.mistake.is_none() => "it was changed after the snapshot",
                Some(_) => "it was changed after a deletion in this subtree",
                None => "it was created again, with other data or another ACL",
            })),
            _ => Decision::Report(conflict),
        }
    }

    /// The live znodes that the archive lacks, without their descendants. They only inform the operator, so a list that
    /// cannot be read does not stop the command.
    pub(super) fn later_znodes(&self, client: &Client, plan: &Plan<'_>) -> Vec<String> {
        let mut later = Vec::new();
        for parent in plan.with_other_children.iter().filter(|path| is_within(self.top, path)) {
            let names = client.retry(|| client.children(parent)).unwrap_or_else(|error| {
                print_error(format_args!("zoo-server: warning: later znodes may not be listed, because {error}"));
                Vec::new()
            });
            let paths = names.iter().map(|name| format!("{}/{name}", parent.trim_end_matches('/')));
            later.extend(paths.filter(|path| self.archived.znode(path).is_none()));
        }
        later.sort_unstable();
        later
    }
}
