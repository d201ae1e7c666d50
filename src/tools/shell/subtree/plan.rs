//! Compares a file of `loadtree` with the live tree, and lists the writes.
//!
//! A saved ACL may forbid this client to create the children. Such a znode first gets a provisional ACL, with a further
//! entry for this client. Its last entry is a mark, so that a repeated run finishes the work.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::sync::OnceLock;

use zoo_core::ids::SessionId;
use zoo_runtime::client::{Acl, AclList, Client, Error, ErrorCode, Id, Perms, Stat};

use super::file::{Subtree, Znode, is_masked, parent};
use super::live::is_system;
use crate::command::copy::{counter_of, is_same_acl, is_within};
use crate::shell::failure::Failure;
use crate::shell::walk::{each, patiently};

/// A failed run lists at most this many conflicts.
const SHOWN_MAX: usize = 20;

/// It grants nothing, to an address that is reserved for examples.
fn mark() -> Acl<'static> {
    Acl { perms: Perms(0), id: Id::new("ip", "192.0.2.1") }
}

/// What happens to a live znode that differs from the file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Existing {
    Refuse,
    Keep,
    Overwrite,
}

pub(super) enum Live {
    Missing,
    Unreadable,
    Found { has_data: bool, acl: Vec<Acl<'static>>, stat: Stat },
}

/// The last writes to a znode. Each names the version that it expects.
pub(super) struct Update<'a> {
    pub(super) path: &'a str,
    pub(super) data_version: Option<i32>,
    pub(super) acl: Option<(&'a AclList<'a>, i32)>,
}

#[derive(Default)]
pub(super) struct Plan<'a> {
    /// The new znodes with their first ACLs, sorted.
    pub(super) creates: Vec<(&'a str, AclList<'a>)>,
    pub(super) counters: Vec<&'a str>,
    pub(super) updates: Vec<Update<'a>>,
}

impl Plan<'_> {
    /// The updates of the znodes that exist.
    pub(super) fn changed(&self) -> impl Iterator<Item = &Update<'_>> {
        self.updates.iter().filter(|it| self.creates.binary_search_by_key(&it.path, |(path, _)| path).is_err())
    }

    pub(super) fn lines(&self) -> impl Iterator<Item = String> {
        let updates = self.changed().flat_map(|&Update { path, data_version, acl }| {
            [data_version.map(|_| format!("set {path}")), acl.map(|_| format!("setAcl {path}"))]
        });
        (self.creates.iter().map(|(path, _)| format!("create {path}")))
            .chain(self.counters.iter().map(|path| format!("sequence {path}")))
            .chain(updates.flatten())
    }
}

pub(super) struct Planner<'a> {
    client: &'a Client,
    subtree: &'a Subtree,
    existing: Existing,
    /// Servers before 3.7 close the connection instead of telling it, so this is asked only if needed.
    own_id: OnceLock<Id<'static>>,
}

impl<'a> Planner<'a> {
    pub(super) const fn new(client: &'a Client, subtree: &'a Subtree, existing: Existing) -> Self {
        Self { client, subtree, existing, own_id: OnceLock::new() }
    }

    pub(super) fn plan(&self, top: &str) -> Result<Plan<'a>, Failure> {
        let is_reserved = self.subtree.keys().any(|path| is_within("/zookeeper", path))
            && self.client.exists("/zookeeper")?.is_some_and(|stat| is_system("/zookeeper", &stat));
        if is_reserved {
            return Err("The znodes in /zookeeper belong to the servers.".into());
        }
        let paths: Vec<_> = self.subtree.keys().collect();
        let all = match self.look_up(top)? {
            Live::Missing => paths.iter().map(|_| Live::Missing).collect(),
            _ => each("comparing", &paths, |path| self.look_up(path))?,
        };
        let (mut plan, mut conflicts) = (Plan::default(), Vec::new());
        let parents: BTreeSet<_> = paths.iter().filter_map(|path| parent(path)).collect();
        for ((path, znode), live) in self.subtree.iter().zip(all) {
            let is_parent = znode.counter > 0 || parents.contains(path.as_str());
            conflicts.extend(self.visit(&mut plan, path, znode, is_parent, live).map(|why| (path, why)));
        }
        if conflicts.is_empty() { Ok(plan) } else { Err(conflicting(&conflicts, self.existing)) }
    }

    /// Plans the writes to one znode, or returns why it is a conflict.
    fn visit(
        &self,
        plan: &mut Plan<'a>,
        path: &'a str,
        znode: &'a Znode,
        is_parent: bool,
        live: Live,
    ) -> Option<&'static str> {
        let (has_data, acl, stat) = match live {
            Live::Missing => {
                let is_open = |acl: &&AclList<'_>| acl.iter().any(|it| it.id == Id::anyone() && it.perms == Perms::ALL);
                let last = znode.acl.as_ref().filter(|acl| is_parent && !is_open(acl));
                let own = || znode.acl.as_ref().map_or(AclList::OPEN, AclList::borrowed);
                plan.creates.push((path, last.map_or_else(own, |acl| self.provisional(Some(acl)))));
                plan.counters.extend((znode.counter > 0).then_some(path));
                plan.updates.extend(last.map(|acl| Update { path, data_version: None, acl: Some((acl, 0)) }));
                return None;
            }
            Live::Unreadable => return (self.existing != Existing::Keep).then_some("this client may not read it"),
            Live::Found { stat, .. } if stat.ephemeral_owner != SessionId::NONE => {
                return (self.existing != Existing::Keep || is_parent).then_some("it is ephemeral");
            }
            Live::Found { has_data, acl, stat } => (has_data, acl, stat),
        };
        plan.counters.extend((counter_of(&stat) < znode.counter).then_some(path));
        let wanted = znode.acl.as_ref().filter(|wanted| !is_same_acl(&acl, wanted));
        match self.existing {
            Existing::Overwrite if znode.acl.is_some() && acl.iter().any(is_masked) => {
                Some("the server hides the digests in its ACL")
            }
            _ if has_data && wanted.is_none() => None,
            existing if existing == Existing::Overwrite || acl.last() == Some(&mark()) => {
                let (data_version, acl) = ((!has_data).then_some(stat.version), wanted.map(|it| (it, stat.aversion)));
                plan.updates.push(Update { path, data_version, acl });
                None
            }
            Existing::Refuse => Some(if has_data { "it has another ACL" } else { "it has other data" }),
            _ => None,
        }
    }

    /// The entries of `saved`, one that names this client by its logins or else by its address, and the mark.
    pub(super) fn provisional(&self, saved: Option<&AclList<'_>>) -> AclList<'static> {
        let id = self.own_id.get_or_init(|| match &self.client.who_am_i().unwrap_or_default()[..] {
            [(scheme, address)] if scheme == "ip" => Id::new("ip", address.clone()),
            _ => Id::new("auth", ""),
        });
        let added = [Acl { perms: Perms::ALL, id: id.borrowed() }, mark()];
        let entries: Vec<_> = saved.into_iter().flat_map(AclList::iter).chain(added).collect();
        AclList::from_entries(entries.iter())
    }

    pub(super) fn look_up(&self, path: &str) -> Result<Live, Error> {
        let found = patiently(self.client, || {
            let ((data, stat), (acl, Stat { aversion, .. })) = (self.client.get(path)?, self.client.get_acl(path)?);
            Ok(Live::Found { has_data: data == self.subtree[path].bytes(), acl, stat: Stat { aversion, ..stat } })
        });
        match found.as_ref().err().and_then(Error::code) {
            Some(ErrorCode::NO_NODE) => Ok(Live::Missing),
            Some(ErrorCode::NO_AUTH) => Ok(Live::Unreadable),
            _ => found,
        }
    }
}

fn conflicting(conflicts: &[(&String, &str)], existing: Existing) -> Failure {
    let mut message = format!("{} znodes exist, and may not match the file:", conflicts.len());
    for (path, why) in conflicts.iter().take(SHOWN_MAX) {
        let _ = write!(message, "\n    {path}: {why}");
    }
    message.push_str(match existing {
        Existing::Refuse => "\nAdd --overwrite to replace their data and ACLs, or --only-missing to keep them.",
        Existing::Overwrite => "\nLog in as a user who may change them, or use --only-missing to keep them.",
        Existing::Keep => "",
    });
    message.into()
}
