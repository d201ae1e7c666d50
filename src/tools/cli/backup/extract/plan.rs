//! Compares an archived subtree with the live one, and lists the writes that would bring it back.

use std::collections::{BTreeSet, HashSet};

use zoo_core::ids::SessionId;
use zoo_core::tree::{View, Znode};
use zoo_runtime::client::{Acl, AclList, Client, Error, ErrorCode, ErrorKind, Id, Perms, Stat};

use super::later::Later;
use crate::command::copy::{counter_of, is_same_acl, is_within};
use crate::command::progress::ProgressLine;

/// The number of digits at the end of a sequential znode's name.
const SEQUENCE_DIGITS: usize = 10;

/// Longer data may not fit into a `create`, and is then set afterwards.
pub(super) const SMALL_DATA_MAX: usize = 64 << 10;

/// Which of the znodes that exist in both trees, and differ, get their archived data and ACL back.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reset {
    /// None, and they are not even compared.
    Skip,
    /// None. Each is a conflict.
    Nothing,
    /// Those that have not been created again, and whose data is not newer than a deletion.
    Originals,
    /// All but the ephemeral ones.
    All,
}

/// A write. The stat is that of the live znode, so that no write of another client is undone unseen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Create {
        /// The value that the counter must have before other clients see the znode, or 0.
        counter: i32,
    },
    SetData(Stat),
    SetAcl(Stat),
    /// Raises the number that the next sequential child of an existing znode gets.
    RaiseCounter(i32),
}

pub(super) struct Change<'a> {
    /// The archived znode.
    pub(super) znode: &'a Znode,
    pub(super) action: Action,
}

impl Change<'_> {
    /// The value that the znode's counter must reach, if it is too low.
    pub(super) const fn counter(&self) -> Option<i32> {
        match self.action {
            Action::Create { counter: to @ 1.. } | Action::RaiseCounter(to) => Some(to),
            _ => None,
        }
    }
}

/// Why a live znode stays as it is, although the archive may have another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Conflict {
    CreatedAgain,
    Changed,
    Ephemeral,
    Unreadable,
}

impl Conflict {
    pub(super) fn line(self, path: &str) -> String {
        let reason = match self {
            Self::CreatedAgain => "it was created again, with other data or another ACL",
            Self::Changed => "it was changed after a deletion in this subtree",
            Self::Ephemeral => "it is now an ephemeral znode of a live session",
            Self::Unreadable => "its ACL does not let this client compare it",
        };
        format!("conflict {path}: {reason}")
    }
}

#[derive(Default)]
pub(super) struct Plan<'a> {
    /// In the order of execution: counters, then data with parents before their children, and then ACLs.
    pub(super) changes: Vec<Change<'a>>,
    pub(super) conflicts: Vec<(&'a str, Conflict)>,
    /// The archived znodes that are left out because they are ephemeral.
    ephemerals: usize,
    /// The live znodes that the archive lacks, without their descendants. They stay.
    later: usize,
}

impl Plan<'_> {
    pub(super) fn count(&self, is_kind: fn(Action) -> bool) -> usize {
        self.changes.iter().filter(|change| is_kind(change.action)).count()
    }

    /// One line for each write, and then one for each counter.
    pub(super) fn lines(&self) -> impl Iterator<Item = String> {
        let writes = self.changes.iter().filter_map(|&Change { znode, action }| {
            let (path, len) = (&**znode.path(), znode.data().map_or(0, <[u8]>::len));
            match action {
                Action::Create { .. } => Some(format!("create {path} ({len} bytes)")),
                Action::SetData(_) => Some(format!("set {path} ({len} bytes)")),
                Action::SetAcl(_) => Some(format!("setAcl {path}")),
                Action::RaiseCounter(_) => None,
            }
        });
        writes.chain(self.changes.iter().filter_map(|change| {
            let (to, path) = (change.counter()?, &**change.znode.path());
            Some(format!("sequence {path} (the next sequential child gets {to} or more)"))
        }))
    }

    /// The changes as the end of a sentence.
    pub(super) fn summary(&self) -> String {
        format!(
            "create {} znodes, set the data of {} and the ACL of {}. {} ephemeral znodes are left out, and {} later znodes \
             stay. {} counters are raised, and {} conflicts stay.",
            self.count(|action| matches!(action, Action::Create { .. })),
            self.count(|action| matches!(action, Action::SetData(_))),
            self.count(|action| matches!(action, Action::SetAcl(_))),
            self.ephemerals,
            self.later,
            self.changes.iter().filter_map(Change::counter).count(),
            self.conflicts.len(),
        )
    }
}

/// Whether the path is `/zookeeper` or below it.
pub(super) fn is_reserved(path: &str) -> bool {
    is_within("/zookeeper", path)
}

/// A znode's ACL as a client can write it. Old releases have stored entries that match nobody, and no server takes them.
pub(super) fn writable_acl(archived: &View, znode: &Znode) -> AclList<'static> {
    let list = &archived.acl(znode.acl_id()).list;
    let matches_nobody = |id: &Id<'_>| id.scheme == "auth" || id.scheme == "world" && id.id != "anyone";
    let mut seen = HashSet::new();
    let mut entries: Vec<_> = (list.iter().filter(|acl| !matches_nobody(&acl.id)))
        .filter(|acl| seen.insert((acl.perms.0, acl.id.scheme.clone(), acl.id.id.clone())))
        .collect();
    if entries.is_empty() {
        entries.push(Acl { perms: Perms(0), id: Id::anyone() });
    }
    AclList::from_entries(entries.iter())
}

/// What the servers show of a path.
enum Live {
    Missing,
    Listed(BTreeSet<String>, Stat),
    /// Some servers hide the stat too.
    Unreadable(Option<Stat>),
}

/// Makes a [`Plan`].
pub(super) struct Planner<'a, 'b> {
    pub(super) archived: &'a View,
    pub(super) later: &'b Later<'a>,
    pub(super) client: &'b Client,
    pub(super) reset: Reset,
}

impl<'a> Planner<'a, '_> {
    /// Reads the live subtree at `top`, which must exist in the archived tree.
    ///
    /// # Errors
    /// If the servers cannot be asked.
    pub(super) fn plan(&self, top: &str) -> Result<Plan<'a>, Error> {
        let znode_at = |path: &str| self.archived.znode(path).expect("the tree has a znode's ancestors and children");
        let mut plan = Plan::default();
        self.client.sync("/")?;
        for znode in top.match_indices('/').skip(1).map(|(end, _)| znode_at(&top[..end])) {
            let action = match unless_forbidden(self.client.exists(znode.path()))? {
                Some(None) => Some(Action::Create { counter: self.counter(znode, 0, 1) }),
                stat => stat.flatten().and_then(|stat| self.raise(znode, &stat, 0)),
            };
            plan.changes.extend(action.map(|action| Change { znode, action }));
        }
        let (mut line, mut count, total) = (ProgressLine::new(), 0, self.archived.all_children_number(top) + 1);
        // The znodes to visit, and whether each may exist.
        let mut stack = vec![(znode_at(top), true)];
        while let Some((znode, may_exist)) = stack.pop() {
            line.show(|| format!("comparing: {count} of {total} znodes"));
            count += 1;
            let mut live = if may_exist { self.look_up(znode.path())? } else { Live::Missing };
            let mut children: Vec<_> = znode.child_paths().collect();
            children.sort_unstable();
            let mut missing = 0;
            for child in children.into_iter().rev().map(znode_at) {
                let may_exist = match &mut live {
                    Live::Listed(names, _) => names.remove(child.path().rsplit('/').next().unwrap_or_default()),
                    other => matches!(other, Live::Unreadable(_)),
                };
                plan.ephemerals += usize::from(child.is_ephemeral());
                if !child.is_ephemeral() && !is_reserved(child.path()) {
                    missing += i32::from(!may_exist);
                    stack.push((child, may_exist));
                }
            }
            self.visit(&mut plan, znode, &live, missing)?;
        }
        // Producers may be drawing old numbers right now. An ACL may forbid the other writes, also those of an ACL below.
        let first_acl = plan.changes.len() - plan.count(|action| matches!(action, Action::SetAcl(_)));
        plan.changes.sort_by_key(|change| match change.action {
            Action::RaiseCounter(_) => 0,
            Action::Create { .. } | Action::SetData(_) => 1,
            Action::SetAcl(_) => 2,
        });
        plan.changes[first_acl..].reverse();
        Ok(plan)
    }

    fn look_up(&self, path: &str) -> Result<Live, Error> {
        match self.client.children_and_stat(path) {
            Ok((names, stat)) => Ok(Live::Listed(names.into_iter().collect(), stat)),
            Err(error) if error.code() == Some(ErrorCode::NO_NODE) => Ok(Live::Missing),
            Err(error) if error.code() == Some(ErrorCode::NO_AUTH) => {
                Ok(Live::Unreadable(unless_forbidden(self.client.exists(path))?.flatten()))
            }
            Err(error) if matches!(error.kind(), ErrorKind::InvalidPath(_)) => Ok(Live::Unreadable(None)),
            Err(error) => Err(error),
        }
    }

    /// Plans the writes to one znode, of which `missing` children will be created.
    fn visit(&self, plan: &mut Plan<'a>, znode: &'a Znode, live: &Live, missing: i32) -> Result<(), Error> {
        let mut add = |action| plan.changes.push(Change { znode, action });
        let conflict = match live {
            Live::Missing => {
                add(Action::Create { counter: self.counter(znode, 0, missing) });
                None
            }
            Live::Unreadable(stat) => {
                stat.and_then(|stat| self.raise(znode, &stat, missing)).map(&mut add);
                let versions = |it: &Stat| (it.czxid, it.ctime, it.mzxid, it.aversion);
                (stat.as_ref().map(versions) != Some(versions(&znode.stat()))).then_some(Conflict::Unreadable)
            }
            Live::Listed(_, stat) if stat.ephemeral_owner != SessionId::NONE => Some(Conflict::Ephemeral),
            Live::Listed(names, stat) => {
                plan.later += names.len();
                self.raise(znode, stat, missing).map(&mut add);
                match self.compare(znode, stat) {
                    Ok(Ok(actions)) => {
                        actions.into_iter().for_each(add);
                        None
                    }
                    Ok(Err(conflict)) => Some(conflict),
                    // Another client has just deleted it.
                    Err(error) if error.code() == Some(ErrorCode::NO_NODE) => {
                        return self.visit(plan, znode, &Live::Missing, missing);
                    }
                    Err(error) => return Err(error),
                }
            }
        };
        plan.conflicts.extend(conflict.filter(|_| self.reset != Reset::Skip).map(|it| (&**znode.path(), it)));
        Ok(())
    }

    fn raise(&self, znode: &Znode, live: &Stat, missing: i32) -> Option<Action> {
        let counter = self.counter(znode, counter_of(live), missing);
        (counter > 0 && live.ephemeral_owner == SessionId::NONE).then_some(Action::RaiseCounter(counter))
    }

    /// The value to which a `live` counter must be raised before the `missing` children are created, or 0.
    fn counter(&self, znode: &Znode, live: i32, missing: i32) -> i32 {
        let wanted = self.later.counter(znode);
        // If the znode has never given out a number, nothing can collide while its children raise the counter.
        let is_unused = || {
            wanted as usize == znode.num_children()
                && live.saturating_add(missing) >= wanted
                && !znode.children().any(is_sequential)
        };
        if live >= wanted || is_unused() { 0 } else { wanted }
    }

    /// The writes that bring a live znode back, or the reason to leave it alone.
    fn compare(&self, znode: &Znode, live: &Stat) -> Result<Result<Vec<Action>, Conflict>, Error> {
        let (path, then, mut actions) = (znode.path(), znode.stat(), Vec::new());
        let (wanted, is_original) = (znode.data().unwrap_or_default(), is_same_znode(&then, live));
        // A killed run can leave a large znode without its data.
        let may_be_unfinished = wanted.len() > SMALL_DATA_MAX && (live.version, live.data_length) == (0, 0);
        if self.reset == Reset::Skip && !may_be_unfinished {
            return Ok(Ok(actions));
        }
        let mut is_unfinished = false;
        if !is_original || (then.mzxid, then.mtime) != (live.mzxid, live.mtime) {
            let (data, stat) = self.client.get_nullable(path)?;
            is_unfinished = may_be_unfinished && data.is_none() && stat.version == 0;
            actions.extend((data.unwrap_or_default() != wanted).then_some(Action::SetData(stat)));
        }
        // A change of the ACL leaves no zxid. After a restore, equal versions can stand for different ACLs.
        if !is_original || (then.aversion, live.aversion) != (0, 0) {
            let (entries, stat) = self.client.get_acl(path)?;
            let lists = [&self.archived.acl(znode.acl_id()).list, &writable_acl(self.archived, znode)];
            actions.extend((!lists.iter().any(|list| is_same_acl(&entries, list))).then_some(Action::SetAcl(stat)));
        }
        let is_replaced = |action: &Action| match action {
            Action::SetData(stat) | Action::SetAcl(stat) => !is_same_znode(stat, live),
            _ => false,
        };
        Ok(match self.reset {
            _ if actions.iter().any(is_replaced) => Err(Conflict::CreatedAgain),
            _ if actions.is_empty() || is_unfinished && actions.len() == 1 => Ok(actions),
            Reset::All => Ok(actions),
            Reset::Originals if is_original && !self.later.follows_deletion(live.mzxid) => Ok(actions),
            _ if is_original => Err(Conflict::Changed),
            _ => Err(Conflict::CreatedAgain),
        })
    }
}

/// Whether two stats belong to one znode, and not only to one path.
pub(super) fn is_same_znode(one: &Stat, other: &Stat) -> bool {
    (one.czxid, one.ctime) == (other.czxid, other.ctime)
}

/// `None` if an ACL has prevented the read.
fn unless_forbidden<T>(read: Result<T, Error>) -> Result<Option<T>, Error> {
    match read {
        Err(error) if error.code() == Some(ErrorCode::NO_AUTH) => Ok(None),
        read => read.map(Some),
    }
}

fn is_sequential(name: &str) -> bool {
    name.bytes().rev().take_while(u8::is_ascii_digit).count() >= SEQUENCE_DIGITS
}
