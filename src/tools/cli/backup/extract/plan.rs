//! Compares an archived subtree with the live one, and lists the writes that would bring it back.

use std::collections::BTreeSet;
use std::fmt;

use zoo_core::tree::{View, Znode};
use zoo_runtime::client::{AclList, Client, Error, ErrorCode, Stat};

use crate::cli::backup::common::ProgressLine;

/// The number of digits at the end of a sequential znode's name.
const SEQUENCE_DIGITS: usize = 10;

/// What happens to a znode that exists in both trees.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Existing {
    Reset,
    Keep,
}

/// A write. The versions are those of the live znode, so that no write of another client is undone unseen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Create,
    SetData {
        version: i32,
    },
    SetAcl {
        version: i32,
    },
    /// Raises the number that the next sequential child gets. A new znode counts from 0, so its next sequential children
    /// would sort before the extracted ones, and then collide with them.
    RaiseSequence {
        to: i32,
    },
}

pub(super) struct Change<'a> {
    /// The archived znode.
    pub(super) znode: &'a Znode,
    pub(super) action: Action,
}

impl fmt::Display for Change<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (path, len) = (&**self.znode.path(), self.znode.data().map_or(0, <[u8]>::len));
        match self.action {
            Action::Create => write!(f, "create {path} ({len} bytes)"),
            Action::SetData { .. } => write!(f, "set {path} ({len} bytes)"),
            Action::SetAcl { .. } => write!(f, "setAcl {path}"),
            Action::RaiseSequence { to } => write!(f, "sequence {path} (the next sequential child gets {to})"),
        }
    }
}

#[derive(Default)]
pub(super) struct Plan<'a> {
    /// In the order of execution. Parents are created before their children.
    pub(super) changes: Vec<Change<'a>>,
    /// The archived znodes that are left out because they are ephemeral.
    pub(super) ephemerals: usize,
    /// The live znodes that the archive lacks, without their descendants. They stay.
    pub(super) later: usize,
}

/// Whether the path is `/zookeeper` or below it.
pub(super) fn is_reserved(path: &str) -> bool {
    path.strip_prefix("/zookeeper").is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// The number that the next sequential child of a live znode gets. The stat counts creations and deletions together.
pub(super) fn next_sequence(stat: &Stat) -> i32 {
    ((i64::from(stat.cversion.cast_unsigned()) + i64::from(stat.num_children)) / 2) as i32
}

impl<'a> Plan<'a> {
    /// Reads the live subtree at `top`, which must exist in `archived`.
    ///
    /// # Errors
    /// If a live znode cannot be read.
    pub(super) fn make(archived: &'a View, top: &str, client: &Client, existing: Existing) -> Result<Self, Error> {
        let znode_at = |path: &str| archived.znode(path).expect("the tree has a znode's ancestors and children");
        let (mut plan, mut last) = (Self::default(), Vec::new());
        client.sync("/")?;
        for (end, _) in top.match_indices('/').skip(1) {
            if client.exists(&top[..end])?.is_none() {
                plan.changes.push(Change { znode: znode_at(&top[..end]), action: Action::Create });
            }
        }
        let (mut line, mut count, total) = (ProgressLine::new(), 0, archived.all_children_number(top) + 1);
        // The znodes to visit, and whether each may exist.
        let mut stack = vec![(znode_at(top), true)];
        while let Some((znode, may_exist)) = stack.pop() {
            line.show(|| format!("comparing: {count} of {total} znodes"));
            count += 1;
            let path = &**znode.path();
            if znode.is_ephemeral() || is_reserved(path) {
                plan.ephemerals += usize::from(znode.is_ephemeral());
                continue;
            }
            let live = if may_exist { list(client, path)? } else { None };
            let mut actions = match &live {
                None => vec![Action::Create],
                Some(_) if existing == Existing::Keep => Vec::new(),
                Some((_, stat)) => differences(archived, znode, stat, client)?,
            };
            // An ACL may forbid the other writes, so it comes last.
            last.extend(
                actions.pop_if(|it| matches!(it, Action::SetAcl { .. })).map(|action| Change { znode, action }),
            );
            plan.changes.extend(actions.into_iter().map(|action| Change { znode, action }));
            let (mut names, mut sequence) = live.map(|(names, stat)| (names, next_sequence(&stat))).unwrap_or_default();
            let mut children: Vec<_> = znode.children().collect();
            children.sort_unstable();
            let mut wanted = 0;
            for name in children.into_iter().rev() {
                let (child, exists) = (znode_at(&format!("{}/{name}", path.trim_end_matches('/'))), names.remove(name));
                if !exists && !child.is_ephemeral() && !is_reserved(child.path()) {
                    sequence = sequence.saturating_add(1);
                    wanted = wanted.max(sequence_of(name, znode).map_or(0, |number| number + 1));
                }
                stack.push((child, exists));
            }
            plan.later += names.len();
            last.extend((sequence < wanted).then_some(Change { znode, action: Action::RaiseSequence { to: wanted } }));
        }
        plan.changes.extend(last.into_iter().rev());
        Ok(plan)
    }

    /// The changes as the end of a sentence.
    pub(super) fn summary(&self) -> String {
        let count = |is_kind: fn(Action) -> bool| self.changes.iter().filter(|change| is_kind(change.action)).count();
        format!(
            "create {} znodes, set the data of {} and the ACL of {}. {} ephemeral znodes are left out, and {} later znodes stay.",
            count(|action| action == Action::Create),
            count(|action| matches!(action, Action::SetData { .. })),
            count(|action| matches!(action, Action::SetAcl { .. })),
            self.ephemerals,
            self.later,
        )
    }
}

/// The children and the stat of a live znode, if it exists.
fn list(client: &Client, path: &str) -> Result<Option<(BTreeSet<String>, Stat)>, Error> {
    match client.children_and_stat(path) {
        Ok((names, stat)) => Ok(Some((names.into_iter().collect(), stat))),
        Err(error) if error.code() == Some(ErrorCode::NO_NODE) => Ok(None),
        Err(error) => Err(error),
    }
}

fn differences(archived: &View, znode: &Znode, live: &Stat, client: &Client) -> Result<Vec<Action>, Error> {
    let (path, then, mut actions) = (znode.path(), znode.stat(), Vec::new());
    let is_same_znode = (then.czxid, then.ctime) == (live.czxid, live.ctime);
    if !is_same_znode || (then.mzxid, then.mtime) != (live.mzxid, live.mtime) {
        let (data, stat) = client.get(path)?;
        actions.extend((data != znode.data().unwrap_or_default()).then_some(Action::SetData { version: stat.version }));
    }
    // A change of the ACL leaves no zxid. After a restore, equal versions can stand for different ACLs.
    if !is_same_znode || (then.aversion, live.aversion) != (0, 0) {
        let (entries, stat) = client.get_acl(path)?;
        let differs = AclList::from_entries(entries.iter()) != archived.acl(znode.acl_id()).list;
        actions.extend(differs.then_some(Action::SetAcl { version: stat.aversion }));
    }
    Ok(actions)
}

/// The number at the end of a name, if `parent` can have given it out.
fn sequence_of(name: &str, parent: &Znode) -> Option<i32> {
    let digits = name.get(name.len().checked_sub(SEQUENCE_DIGITS)?..)?;
    let number = digits.bytes().all(|byte| byte.is_ascii_digit()).then(|| digits.parse().ok())??;
    (number < parent.persisted().cversion).then_some(number)
}
