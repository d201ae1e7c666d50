//! `loadtree`: compares a file with the live tree, asks the servers whether they would accept it, and only then writes.
//!
//! A saved ACL may forbid this client to create the children. Such a znode first gets a further entry for this client,
//! which is removed at the end. A repeated run recognizes that entry, and finishes the work.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use zoo_core::ids::SessionId;
use zoo_core::wire::path;
use zoo_runtime::client::{Acl, AclList, Client, CreateMode, Error, ErrorCode, Id, Op, Perms, Stat};
use zoo_runtime::rt::process;

use super::file::{Subtree, Znode, parent};
use super::live::is_system;
use super::read_file;
use crate::cli::copy::{self, BATCH_BYTES_MAX, BATCH_CHANGES_MAX, is_same_acl, is_within};
use crate::cli::progress::ProgressLine;
use crate::cli::shell::answer::Answer;
use crate::cli::shell::context::Context;
use crate::cli::shell::failure::Failure;
use crate::cli::shell::options::Parsed;
use crate::cli::shell::walk::{create_parents, in_parallel, is_lost, patiently};

/// A failed run lists at most this many conflicts.
const SHOWN_MAX: usize = 20;

/// The bytes of a `create` in a `multi`, without its path, data and ACL.
const CREATE_BYTES: usize = 21;

pub(in crate::cli::shell) fn load(context: &Context<'_>, parsed: &Parsed) -> Result<Answer, Failure> {
    let ([name, top], client) = (parsed.exactly()?, context.client);
    let existing = match (parsed.has("overwrite"), parsed.has("only-missing")) {
        (true, true) => return Err("--overwrite cannot be combined with --only-missing".into()),
        (true, false) => Existing::Overwrite,
        (false, true) => Existing::Keep,
        (false, false) => Existing::Refuse,
    };
    path::validate(top).map_err(|error| error.to_string())?;
    let subtree = place(read_file(context, name)?, top, !parsed.has("no-acl"));
    client.sync("/")?;
    let loader = Loader { client, subtree: &subtree, identities: identities(client, &subtree) };
    let plan = loader.plan(top, existing).and_then(|plan| loader.check(&plan).map(|()| plan));
    let plan = plan.map_err(|it| Failure { message: format!("{}\nNothing was written.", it.message), ..it })?;
    let counts = [("created", plan.creates.len()), ("data_set", plan.sets.len()), ("acl_set", plan.new_acls)];
    let summary =
        format!("{} new znodes, {} with other data, {} with another ACL", counts[0].1, counts[1].1, counts[2].1);
    let answer = counts.into_iter().fold(Answer::of(top), |answer, (name, count)| answer.field(name, count));
    if parsed.has("dry-run") {
        context.screen.remark(format!("Would load {summary}"));
        return Ok(plan.lines().fold(answer, Answer::line));
    }
    let advice = "A part may be written. Remove the cause, and run the command again.";
    loader.apply(top, &plan).map_err(|it| Failure { message: format!("{}\n{advice}", it.message), ..it })?;
    context.screen.notice(format!("Loaded {summary}"));
    Ok(answer)
}

/// Gives the znodes their paths in the live tree.
fn place(subtree: Subtree, top: &str, has_acl: bool) -> Subtree {
    let full = |path: String| if path == "/" { top.to_owned() } else { format!("{}{path}", top.trim_end_matches('/')) };
    subtree.into_iter().map(|(path, it)| (full(path), Znode { acl: it.acl.filter(|_| has_acl), ..it })).collect()
}

/// The schemes and users of this client. Servers before 3.7 do not tell them, so it asks only if it must.
fn identities(client: &Client, subtree: &Subtree) -> Vec<(String, String)> {
    let is_needed = subtree.values().filter_map(|znode| znode.acl.as_ref()).any(|acl| !is_open(acl));
    is_needed.then(|| client.who_am_i().ok()).flatten().unwrap_or_default()
}

fn is_open(acl: &AclList<'_>) -> bool {
    acl.iter().any(|entry| entry.id == Id::anyone() && entry.perms == Perms::ALL)
}

/// What happens to a live znode that differs from the file.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Existing {
    Refuse,
    Keep,
    Overwrite,
}

enum Live {
    Missing,
    Unreadable,
    Found { has_data: bool, acl: Vec<Acl<'static>>, stat: Stat },
}

#[derive(Default)]
struct Plan<'a> {
    /// The new znodes with their first ACLs, parents first.
    creates: Vec<(&'a str, AclList<'a>)>,
    /// The znodes that get other data, with their live versions.
    sets: Vec<(&'a str, i32)>,
    counters: Vec<&'a str>,
    /// The znodes that get their ACLs last, with their live ACL versions. `None` is for one that is yet to be created.
    acls: BTreeMap<&'a str, Option<i32>>,
    /// How many of those exist.
    new_acls: usize,
}

impl Plan<'_> {
    fn lines(&self) -> impl Iterator<Item = String> {
        (self.creates.iter().map(|(path, _)| format!("create {path}")))
            .chain(self.sets.iter().map(|(path, _)| format!("set {path}")))
            .chain(self.acls.iter().filter(|(_, version)| version.is_some()).map(|(path, _)| format!("setAcl {path}")))
            .chain(self.counters.iter().map(|path| format!("sequence {path}")))
    }
}

struct Loader<'a> {
    client: &'a Client,
    subtree: &'a Subtree,
    identities: Vec<(String, String)>,
}

impl<'a> Loader<'a> {
    fn plan(&self, top: &str, existing: Existing) -> Result<Plan<'a>, Failure> {
        let is_reserved = self.subtree.keys().any(|path| is_within("/zookeeper", path))
            && self.client.exists("/zookeeper")?.is_some_and(|stat| is_system("/zookeeper", &stat));
        if is_reserved {
            return Err("The znodes in /zookeeper belong to the servers.".into());
        }
        let (mut plan, mut conflicts) = (Plan::default(), Vec::new());
        let parents: BTreeSet<_> = self.subtree.keys().filter_map(|path| parent(path)).collect();
        for ((path, znode), live) in self.subtree.iter().zip(self.look_up_all(top)?) {
            let needs_access = znode.counter > 0 || parents.contains(path.as_str());
            let conflict = match live {
                Live::Missing => {
                    self.plan_creation(&mut plan, path, znode, needs_access);
                    None
                }
                Live::Unreadable => (existing != Existing::Keep).then_some("this client may not read it"),
                Live::Found { stat, .. } if stat.ephemeral_owner != SessionId::NONE => {
                    (existing != Existing::Keep || needs_access).then_some("it is ephemeral")
                }
                Live::Found { has_data, acl, stat } => {
                    let wanted = znode.acl.as_ref().filter(|wanted| !is_same_acl(&acl, wanted));
                    let is_unfinished = has_data && wanted.is_some_and(|wanted| self.is_widened(&acl, wanted, &stat));
                    let may_change = existing == Existing::Overwrite || is_unfinished;
                    plan.sets.extend((may_change && !has_data).then_some((path.as_str(), stat.version)));
                    if may_change && wanted.is_some() {
                        plan.acls.insert(path, Some(stat.aversion));
                        plan.new_acls += 1;
                    }
                    plan.counters.extend((copy::counter_of(&stat) < znode.counter).then_some(path.as_str()));
                    let conflict =
                        if has_data { wanted.map(|_| "it has another ACL") } else { Some("it has other data") };
                    conflict.filter(|_| !may_change && existing == Existing::Refuse)
                }
            };
            conflicts.extend(conflict.map(|why| (path, why)));
        }
        if conflicts.is_empty() { Ok(plan) } else { Err(conflicting(&conflicts, existing)) }
    }

    fn plan_creation(&self, plan: &mut Plan<'a>, path: &'a str, znode: &'a Znode, needs_access: bool) {
        let acl = znode.acl.as_ref().map_or(AclList::OPEN, AclList::borrowed);
        let own = if needs_access && !is_open(&acl) { self.own_id() } else { None };
        if own.is_some() {
            plan.acls.insert(path, None);
        }
        let widened = own.map(|id| {
            let entries: Vec<_> = acl.iter().chain([Acl { perms: Perms::ALL, id }]).collect();
            AclList::from_entries(entries.iter())
        });
        plan.creates.push((path, widened.unwrap_or(acl)));
        plan.counters.extend((znode.counter > 0).then_some(path));
    }

    /// How an ACL names this client: by its logins, or else by its address. The super user needs no entry.
    fn own_id(&self) -> Option<Id<'_>> {
        match &self.identities[..] {
            all if all.iter().any(|(scheme, _)| scheme == "super") => None,
            [(scheme, address)] if scheme == "ip" => Some(Id::new("ip", address.as_str())),
            _ => Some(Id::new("auth", "")),
        }
    }

    /// Whether an interrupted run has left its entries in an ACL.
    fn is_widened(&self, live: &[Acl<'_>], wanted: &AclList<'_>, stat: &Stat) -> bool {
        let is_own = |Acl { perms, id }: &Acl<'_>| {
            let user = if id.scheme == "digest" { id.id.split(':').next().unwrap_or_default() } else { &id.id };
            *perms == Perms::ALL && self.identities.iter().any(|own| (&*own.0, &*own.1) == (&id.scheme, user))
        };
        let parts = live.split_at_checked(wanted.iter().count()).filter(|_| stat.aversion == 0);
        parts.is_some_and(|(saved, added)| is_same_acl(saved, wanted) && added.iter().all(is_own))
    }

    fn look_up_all(&self, top: &str) -> Result<Vec<Live>, Error> {
        let paths: Vec<_> = self.subtree.keys().collect();
        if matches!(self.look_up(top)?, Live::Missing) {
            return Ok(paths.iter().map(|_| Live::Missing).collect());
        }
        let (mut line, mut all) = (ProgressLine::new(), Vec::new());
        for batch in paths.chunks(BATCH_CHANGES_MAX) {
            line.show(|| format!("comparing: {} of {} znodes", all.len(), paths.len()));
            all.extend(in_parallel(batch, |path| self.look_up(path))?);
        }
        Ok(all)
    }

    fn look_up(&self, path: &str) -> Result<Live, Error> {
        let found = patiently(self.client, || {
            let has_data = self.client.get(path)?;
            let (acl, Stat { aversion, .. }) = self.client.get_acl(path)?;
            let (has_data, stat) = (has_data.0 == self.subtree[path].bytes(), Stat { aversion, ..has_data.1 });
            Ok(Live::Found { has_data, acl, stat })
        });
        match found.as_ref().err().and_then(Error::code) {
            Some(ErrorCode::NO_NODE) => Ok(Live::Missing),
            Some(ErrorCode::NO_AUTH) => Ok(Live::Unreadable),
            _ => found,
        }
    }

    /// Only the servers know their schemes and their size limit. They check both before they look for the parent, so a
    /// `create` below a znode that does not exist asks them, and changes nothing.
    fn check(&self, plan: &Plan<'_>) -> Result<(), Failure> {
        let nowhere = format!("/{:016x}/x", process::random());
        let ask =
            |len, acl: &AclList<'_>| self.client.create_with(&nowhere, vec![0; len], CreateMode::Persistent, acl).err();
        let last_acls = plan.acls.keys().filter_map(|path| Some((*path, self.subtree[*path].acl.as_ref()?)));
        let acls = plan.creates.iter().map(|(path, acl)| (*path, acl)).chain(last_acls);
        let distinct: BTreeMap<_, _> = acls.map(|(path, acl)| (acl.as_bytes(), (path, acl))).collect();
        let distinct: Vec<_> = distinct.into_values().filter(|(_, acl)| **acl != AclList::OPEN).collect();
        in_parallel(&distinct, |(path, acl)| match ask(0, acl).and_then(|error| error.code()) {
            Some(code @ ErrorCode::INVALID_ACL) => Err(Error::new("create", Some(path), code)),
            _ => Ok(()),
        })?;
        let creates = plan.creates.iter().map(|(path, acl)| (self.len(path) + acl.as_bytes().len(), *path));
        let largest = creates.chain(plan.sets.iter().map(|(path, _)| (self.len(path), *path))).max();
        if let Some((len, path)) = largest.filter(|(len, _)| *len > BATCH_BYTES_MAX) {
            // A server closes the connection if a request is too long.
            let is_refused = || {
                patiently(self.client, || self.client.sync("/"))?;
                let error = ask(len - nowhere.len() - AclList::OPEN.as_bytes().len(), &AclList::OPEN);
                Ok::<_, Error>(error.is_some_and(|error| is_lost(&error)))
            };
            if is_refused()? && is_refused()? {
                return Err(format!(
                    "{path} needs a request of {len} bytes, which exceeds the servers' jute.maxbuffer."
                )
                .into());
            }
        }
        Ok(())
    }

    fn len(&self, path: &str) -> usize {
        path.len() + self.subtree[path].bytes().len()
    }

    fn apply(&self, top: &str, plan: &Plan<'_>) -> Result<(), Failure> {
        let (client, mut line, mut rest) = (self.client, ProgressLine::new(), &plan.creates[..]);
        if rest.first().is_some_and(|(path, _)| *path == top) {
            patiently(client, || create_parents(client, top, CreateMode::Persistent))?;
        }
        while !rest.is_empty() {
            let (batch, mut bytes) = (rest.iter().take(BATCH_CHANGES_MAX), 0);
            let fitting = batch.take_while(|(path, acl)| {
                bytes += self.len(path) + acl.as_bytes().len() + CREATE_BYTES;
                bytes <= BATCH_BYTES_MAX
            });
            let batch;
            (batch, rest) = rest.split_at(fitting.count().max(1));
            self.create_all(batch)?;
            line.show(|| format!("creating: {} of {} znodes", plan.creates.len() - rest.len(), plan.creates.len()));
        }
        self.each("setting data", &plan.sets, |&(path, version)| {
            let data = self.subtree[path].bytes();
            Ok(self.once(|| client.set(path, data, Some(version)).map(drop), || Ok(client.get(path)?.0 == data))?)
        })?;
        self.each("raising counters", &plan.counters, |path| {
            let is_raised = patiently(client, || copy::raise_counter(client, path, self.subtree[*path].counter))?;
            if is_raised { Ok(()) } else { Err(copy::counter_too_low(path).into()) }
        })?;
        self.each("setting ACLs", &plan.acls.iter().rev().collect::<Vec<_>>(), |&(path, version)| {
            let acl = self.subtree[*path].acl.as_ref().expect("only saved ACLs are planned");
            let is_set = || Ok(is_same_acl(&client.get_acl(path)?.0, acl));
            Ok(self.once(|| client.set_acl(path, acl, Some(version.unwrap_or(0))).map(drop), is_set)?)
        })
    }

    fn each<T: Sync>(
        &self,
        what: &str,
        all: &[T],
        write: impl Fn(&T) -> Result<(), Failure> + Sync,
    ) -> Result<(), Failure> {
        let mut line = ProgressLine::new();
        all.chunks(BATCH_CHANGES_MAX).enumerate().try_for_each(|(index, batch)| {
            line.show(|| format!("{what}: {} of {} znodes", index * BATCH_CHANGES_MAX, all.len()));
            in_parallel(batch, &write).map(drop)
        })
    }

    fn create_all(&self, batch: &[(&str, AclList<'_>)]) -> Result<(), Error> {
        let (data, mode) = (|path: &str| self.subtree[path].data.as_deref(), CreateMode::Persistent);
        let ops: Vec<_> = batch.iter().map(|(path, acl)| Op::create_nullable(path, data(path), mode, acl)).collect();
        let create = || match batch {
            // A `multi` around the largest znode would be too long.
            [(path, acl)] => self.client.create_nullable(path, data(path), mode, acl).map(drop),
            _ => self.client.multi(&ops).map(drop),
        };
        let is_created = |all: Result<bool, Error>, (path, _): &(&str, _)| {
            Ok(all? && matches!(self.look_up(path)?, Live::Unreadable | Live::Found { has_data: true, .. }))
        };
        self.once(create, || batch.iter().fold(Ok(true), is_created))
    }

    /// Repeats a write that lost its connection. If it then fails, `is_made` tells whether its first try had succeeded.
    fn once(
        &self,
        write: impl Fn() -> Result<(), Error>,
        is_made: impl Fn() -> Result<bool, Error>,
    ) -> Result<(), Error> {
        let mut tries = 0;
        let written = patiently(self.client, || {
            tries += 1;
            write()
        });
        written.or_else(
            |error| if tries > 1 && patiently(self.client, &is_made) == Ok(true) { Ok(()) } else { Err(error) },
        )
    }
}

fn conflicting(conflicts: &[(&String, &str)], existing: Existing) -> Failure {
    let mut message = format!("{} znodes exist, and do not match the file:", conflicts.len());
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
