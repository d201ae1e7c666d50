//! Compares the wanted znodes with the live tree, and lists the writes.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use zoo_runtime::client::{AclList, Client, Error, Id, Perms, Stat};

use super::acl;
use super::counter::counter_of;
use super::live::{Found, Live, look_up_all};
use super::wanted::{Wanted, parent};

/// Why a live znode is not known to be the wanted one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Conflict {
    /// Its data or its ACL differs, for this reason. Only such a znode can be overwritten.
    Differs(&'static str),
    Ephemeral,
    Unreadable,
    Masked,
    Undeletable,
}

impl Conflict {
    pub(crate) const fn reason(self) -> &'static str {
        match self {
            Self::Differs(reason) => reason,
            Self::Ephemeral => "it is an ephemeral znode of a live session",
            Self::Unreadable => "its ACL does not let this client compare it",
            Self::Masked => "the server hides the digests in its ACL",
            Self::Undeletable => "an ACL does not let this client delete it",
        }
    }

    /// Whether another login would help.
    pub(crate) const fn lacks_right(self) -> bool {
        matches!(self, Self::Unreadable | Self::Masked | Self::Undeletable)
    }
}

pub(crate) fn conflicts_json(conflicts: &[(&str, Conflict)]) -> Value {
    conflicts.iter().map(|(path, conflict)| json!({ "path": path, "reason": conflict.reason() })).collect()
}

/// What a command does about a [`Conflict`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Decision {
    Keep,
    Overwrite,
    Report(Conflict),
}

pub(super) struct Create<'a> {
    pub(super) wanted: Wanted<'a>,
    /// Its first ACL, which may be provisional.
    pub(super) acl: AclList<'a>,
}

pub(super) struct Update<'a> {
    pub(super) wanted: Wanted<'a>,
    /// The stat of the live znode, so that no write of another client is undone unseen.
    pub(super) stat: Stat,
    pub(super) sets_data: bool,
    pub(super) sets_acl: bool,
    /// The ACL while both change. The old ACL must not show the new data, nor the new ACL the old data.
    pub(super) meanwhile: Option<AclList<'static>>,
}

/// The writes, in the order of their execution.
#[derive(Default)]
pub(crate) struct Plan<'a> {
    /// Those of existing znodes. They come first, because producers may be drawing old numbers right now.
    pub(super) counters: Vec<(&'a str, i32)>,
    pub(super) creates: Vec<Create<'a>>,
    pub(super) updates: Vec<Update<'a>>,
    /// The ACLs that replace provisional ones, and whether an earlier run has created each znode.
    pub(super) last_acls: Vec<(&'a str, AclList<'a>, bool)>,
    pub(crate) conflicts: Vec<(&'a str, Conflict)>,
    /// The live znodes that have further children. Those stay.
    pub(crate) with_other_children: Vec<&'a str>,
}

impl<'a> Plan<'a> {
    /// Adds conflicts. From now on, no znode with a conflict is created, or gets another counter.
    pub(crate) fn add_conflicts(&mut self, conflicts: impl IntoIterator<Item = (&'a str, Conflict)>) {
        self.conflicts.extend(conflicts);
        let left: BTreeSet<_> = self.conflicts.iter().map(|(path, _)| *path).collect();
        self.creates.retain(|it| !left.contains(it.wanted.path));
        self.last_acls.retain(|(path, _, exists)| *exists || !left.contains(path));
        self.counters.retain(|(path, _)| !left.contains(path));
    }

    pub(crate) const fn created(&self) -> usize {
        self.creates.len()
    }

    /// The znodes that are created.
    pub(crate) fn new_paths(&self) -> impl Iterator<Item = &str> {
        self.creates.iter().map(|it| it.wanted.path)
    }

    /// The existing znodes that get other data, with its length.
    pub(crate) fn new_data(&self) -> impl Iterator<Item = (&str, usize)> {
        self.updates.iter().filter(|it| it.sets_data).map(|it| (it.wanted.path, it.wanted.bytes().len()))
    }

    /// The existing znodes that get another ACL.
    pub(crate) fn new_acls(&self) -> impl Iterator<Item = &str> {
        let unfinished = self.last_acls.iter().filter(|(_, _, exists)| *exists).map(|(path, ..)| *path);
        self.updates.iter().filter(|it| it.sets_acl).map(|it| it.wanted.path).chain(unfinished)
    }

    /// The counters that are raised, of existing and of new znodes.
    pub(crate) fn raised(&self) -> impl Iterator<Item = (&str, i32)> {
        let (old, new) = (self.counters.iter().copied(), self.creates.iter().map(|it| &it.wanted));
        old.chain(new.filter(|it| it.counter > 0).map(|it| (it.path, it.counter)))
    }

    pub(crate) fn creates_counters(&self) -> bool {
        self.creates.iter().any(|it| it.wanted.counter > 0)
    }

    /// The paths of the writes, by their kind.
    pub(crate) fn to_json(&self) -> Value {
        json!({
            "created": Vec::from_iter(self.new_paths()),
            "set": Vec::from_iter(self.new_data().map(|(path, _)| path)),
            "set_acl": Vec::from_iter(self.new_acls()),
            "raised_counters": Vec::from_iter(self.raised().map(|(path, to)| json!({ "path": path, "to": to }))),
        })
    }

    /// One line for each write, and then one for each counter.
    pub(crate) fn lines(&self) -> impl Iterator<Item = String> {
        self.steps().map(|(.., line)| line)
    }

    /// Like [`Self::lines`], with what each changes, and its path.
    pub(crate) fn steps(&self) -> impl Iterator<Item = (Step, &str, String)> {
        let created = self.creates.iter().map(|it| (it.wanted.path, it.wanted.bytes().len()));
        let sequence = |path, to| format!("sequence {path} (the next sequential child gets {to} or more)");
        (created.map(|(path, len)| (Step::Data, path, format!("create {path} ({len} bytes)"))))
            .chain(self.new_data().map(|(path, len)| (Step::Data, path, format!("set {path} ({len} bytes)"))))
            .chain(self.new_acls().map(|path| (Step::Acl, path, format!("setAcl {path}"))))
            .chain(self.raised().map(move |(path, to)| (Step::Counter, path, sequence(path, to))))
    }
}

/// The part of a znode that a write changes.
#[derive(Clone, Copy)]
pub(crate) enum Step {
    Data,
    Acl,
    Counter,
}

/// Plans the writes. `wanted` has parents before their children. `on_existing` gets the stat if the server shows it.
///
/// # Errors
/// If the servers cannot be asked.
pub(crate) fn plan<'a>(
    client: &Client,
    wanted: impl Iterator<Item = Wanted<'a>>,
    on_existing: impl Fn(&Wanted<'_>, Option<&Stat>, Conflict) -> Decision,
) -> Result<Plan<'a>, Error> {
    client.retry(|| client.sync("/"))?;
    let all: Vec<_> = wanted.collect();
    let lives = look_up_all(client, &all)?;
    // For each parent, how many of its wanted children exist.
    let mut children = BTreeMap::<&str, i32>::new();
    for (wanted, live) in all.iter().zip(&lives) {
        *children.entry(parent(wanted.path).unwrap_or_default()).or_default() +=
            i32::from(!matches!(live, Live::Missing));
    }
    let mut planner = Planner { client, on_existing, own_id: OnceCell::new(), plan: Plan::default() };
    for (wanted, live) in all.into_iter().zip(lives) {
        let existing_children = children.get(wanted.path).copied();
        planner.visit(wanted, &live, existing_children);
    }
    Ok(planner.plan)
}

struct Planner<'a, 'b, F> {
    client: &'b Client,
    on_existing: F,
    own_id: OnceCell<Id<'static>>,
    plan: Plan<'a>,
}

impl<'a, F: Fn(&Wanted<'_>, Option<&Stat>, Conflict) -> Decision> Planner<'a, '_, F> {
    /// `existing_children` is `None` if no child is wanted.
    fn visit(&mut self, wanted: Wanted<'a>, live: &Live, existing_children: Option<i32>) {
        if let Live::Unreadable(Some(stat)) | Live::Found(Found { stat, .. }) = live
            && counter_of(stat) < wanted.counter
        {
            self.plan.counters.push((wanted.path, wanted.counter));
        }
        match live {
            Live::Missing => self.create(wanted, existing_children.is_some()),
            // No rule can keep it, because it cannot get its children.
            Live::Ephemeral if existing_children.is_some() => {
                self.plan.conflicts.push((wanted.path, Conflict::Ephemeral))
            }
            Live::Ephemeral => _ = self.ask(&wanted, None, Conflict::Ephemeral),
            Live::Unreadable(stat) => _ = self.ask(&wanted, stat.as_ref(), Conflict::Unreadable),
            Live::Found(found) => {
                if found.stat.num_children > existing_children.unwrap_or(0) {
                    self.plan.with_other_children.push(wanted.path);
                }
                self.update(wanted, found);
            }
        }
    }

    fn create(&mut self, wanted: Wanted<'a>, is_parent: bool) {
        let mut acl = wanted.acl.clone().unwrap_or(AclList::OPEN);
        let lacks = |perms: Perms| !acl.iter().any(|it| it.id == Id::anyone() && it.perms.0 & perms.0 == perms.0);
        if is_parent && lacks(Perms::READ | Perms::CREATE)
            || wanted.is_large() && lacks(Perms::READ | Perms::WRITE)
            || wanted.counter > 0 && lacks(Perms::ALL)
        {
            let first = self.provisional(Some(&acl));
            self.plan.last_acls.push((wanted.path, std::mem::replace(&mut acl, first), false));
        }
        self.plan.creates.push(Create { wanted, acl });
    }

    fn update(&mut self, wanted: Wanted<'a>, found: &Found) {
        let (stat, sets_data, sets_acl) = (found.stat, !found.has_data, !found.has_acl && !found.is_provisional);
        if found.is_provisional {
            self.plan.last_acls.extend(wanted.acl.clone().map(|acl| (wanted.path, acl, true)));
        }
        // A provisional ACL that is not the znode's first one belongs to an interrupted overwrite.
        let is_unfinished = found.awaits_data || found.is_provisional && stat.aversion > 0;
        if sets_data || sets_acl {
            let difference = Conflict::Differs(if sets_data { "it has other data" } else { "it has another ACL" });
            if !is_unfinished && !self.ask(&wanted, Some(&stat), difference) {
                return;
            }
            let meanwhile = (sets_data && sets_acl).then(|| self.provisional(None));
            self.plan.updates.push(Update { wanted: wanted.clone(), stat, sets_data, sets_acl, meanwhile });
        }
        if found.is_masked {
            self.ask(&wanted, Some(&stat), Conflict::Masked);
        }
    }

    /// Applies the command's rule. Returns whether to overwrite the znode.
    fn ask(&mut self, wanted: &Wanted<'a>, stat: Option<&Stat>, conflict: Conflict) -> bool {
        match ((self.on_existing)(wanted, stat, conflict), conflict) {
            (Decision::Keep, _) => {}
            (Decision::Overwrite, Conflict::Differs(_)) => return true,
            (Decision::Overwrite, conflict) | (Decision::Report(conflict), _) => {
                self.plan.conflicts.push((wanted.path, conflict));
            }
        }
        false
    }

    fn provisional(&self, saved: Option<&AclList<'_>>) -> AclList<'static> {
        acl::provisional(saved, self.own_id.get_or_init(|| acl::own_id(self.client)))
    }
}
