//! `loadtree`: compares a file with the live tree, asks the servers whether they would accept it, and only then writes.

use std::collections::BTreeMap;

use zoo_core::wire::path;
use zoo_runtime::client::{AclList, Client, CreateMode, Error, ErrorCode, Op};
use zoo_runtime::rt::process;

use super::file::{Subtree, Znode};
use super::plan::{Existing, Live, Plan, Planner, Update};
use super::read_file;
use crate::command::copy::{self, BATCH_BYTES_MAX, BATCH_CHANGES_MAX, is_same_acl};
use crate::command::progress::ProgressLine;
use crate::shell::answer::Answer;
use crate::shell::context::Context;
use crate::shell::failure::Failure;
use crate::shell::options::Parsed;
use crate::shell::walk::{create_parents, each, in_parallel, is_lost, patiently};

/// The bytes of a `create` in a `multi`, without its path, data and ACL.
const CREATE_BYTES: usize = 21;

const REPEAT: &str = "A part may be written. Remove the cause, and run the command again. If you may not read all of \
                      the new znodes, add --only-missing then.";

pub(in crate::shell) fn load(context: &Context<'_>, parsed: &Parsed) -> Result<Answer, Failure> {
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
    let loader = Loader { client, subtree: &subtree, planner: Planner::new(client, &subtree, existing) };
    let plan = loader.planner.plan(top).and_then(|plan| loader.check(&plan).map(|()| plan));
    let plan = plan.map_err(|it| Failure { message: format!("{}\nNothing was written.", it.message), ..it })?;
    let (created, changed) = (plan.creates.len(), plan.changed().count());
    let answer = Answer::of(top).field("created", created).field("changed", changed);
    if parsed.has("dry-run") {
        context.screen.remark(format!("Would create {created} znodes, and change {changed}"));
        return Ok(plan.lines().fold(answer, Answer::line));
    }
    loader.apply(top, &plan).map_err(|it| Failure { message: format!("{}\n{REPEAT}", it.message), ..it })?;
    context.screen.notice(format!("Created {created} znodes, and changed {changed}"));
    Ok(answer)
}

/// Gives the znodes their paths in the live tree.
fn place(subtree: Subtree, top: &str, has_acl: bool) -> Subtree {
    let full = |path: String| if path == "/" { top.to_owned() } else { format!("{}{path}", top.trim_end_matches('/')) };
    subtree.into_iter().map(|(path, it)| (full(path), Znode { acl: it.acl.filter(|_| has_acl), ..it })).collect()
}

struct Loader<'a> {
    client: &'a Client,
    subtree: &'a Subtree,
    planner: Planner<'a>,
}

impl Loader<'_> {
    /// Only the servers know their schemes and their size limit. They check both before they look for the parent, so a
    /// `create` below a znode that does not exist asks them, and changes nothing.
    fn check(&self, plan: &Plan<'_>) -> Result<(), Failure> {
        let nowhere = format!("/{:016x}/x", process::random());
        let ask =
            |len, acl: &AclList<'_>| self.client.create_with(&nowhere, vec![0; len], CreateMode::Persistent, acl).err();
        let last_acls = plan.updates.iter().filter_map(|it| Some((it.path, it.acl?.0)));
        let acls = plan.creates.iter().map(|(path, acl)| (*path, acl)).chain(last_acls);
        let distinct: BTreeMap<_, _> = acls.map(|(path, acl)| (acl.as_bytes(), (path, acl))).collect();
        let distinct: Vec<_> = distinct.into_values().filter(|(_, acl)| **acl != AclList::OPEN).collect();
        in_parallel(&distinct, |(path, acl)| {
            patiently(self.client, || match ask(0, acl) {
                Some(error) if is_lost(&error) => Err(error),
                Some(error) if error.code() == Some(ErrorCode::INVALID_ACL) => {
                    Err(Error::new("create", Some(path), ErrorCode::INVALID_ACL))
                }
                _ => Ok(()),
            })
        })?;
        let creates = plan.creates.iter().map(|(path, acl)| (self.len(path) + acl.as_bytes().len(), *path));
        let sets = plan.updates.iter().filter(|it| it.data_version.is_some()).map(|it| (self.len(it.path), it.path));
        if let Some((len, path)) = creates.chain(sets).max().filter(|(len, _)| *len > BATCH_BYTES_MAX) {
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
            let mut bytes = 0;
            let fitting = rest.iter().take(BATCH_CHANGES_MAX).take_while(|(path, acl)| {
                bytes += self.len(path) + acl.as_bytes().len() + CREATE_BYTES;
                bytes <= BATCH_BYTES_MAX
            });
            let batch;
            (batch, rest) = rest.split_at(fitting.count().max(1));
            self.create_all(batch)?;
            line.show(|| format!("creating: {} of {} znodes", plan.creates.len() - rest.len(), plan.creates.len()));
        }
        let too_low = each("raising counters", &plan.counters, |path| {
            let is_raised = patiently(client, || copy::raise_counter(client, path, self.subtree[*path].counter))?;
            Ok((!is_raised).then(|| copy::counter_too_low(path)))
        })?;
        each("setting data and ACLs", &plan.updates, |update| self.update(update))?;
        too_low.into_iter().flatten().next().map_or(Ok(()), |problem| Err(problem.into()))
    }

    fn create_all(&self, batch: &[(&str, AclList<'_>)]) -> Result<(), Error> {
        let (data, mode) = (|path: &str| self.subtree[path].data.as_deref(), CreateMode::Persistent);
        let ops: Vec<_> = batch.iter().map(|(path, acl)| Op::create_nullable(path, data(path), mode, acl)).collect();
        let create = || match batch {
            // A `multi` around the largest znode would be too long.
            [(path, acl)] => self.client.create_nullable(path, data(path), mode, acl).map(drop),
            _ => self.client.multi(&ops).map(drop),
        };
        let is_created = |live: &Live| matches!(live, Live::Unreadable | Live::Found { has_data: true, .. });
        self.once(create, || Ok(in_parallel(batch, |(path, _)| self.planner.look_up(path))?.iter().all(is_created)))
    }

    fn update(&self, &Update { path, data_version, mut acl }: &Update<'_>) -> Result<(), Error> {
        if let Some(version) = data_version {
            // The old ACL must not show the new data, nor the new ACL the old data.
            if let Some((_, acl_version)) = &mut acl {
                self.set_acl(path, &self.planner.provisional(None), *acl_version)?;
                *acl_version += 1;
            }
            let (client, data) = (self.client, self.subtree[path].bytes());
            self.once(|| client.set(path, data, Some(version)).map(drop), || Ok(client.get(path)?.0 == data))?;
        }
        acl.map_or(Ok(()), |(acl, version)| self.set_acl(path, acl, version))
    }

    fn set_acl(&self, path: &str, acl: &AclList<'_>, version: i32) -> Result<(), Error> {
        let is_set = || match self.client.get_acl(path) {
            // This client could read the earlier ACL.
            Err(error) if error.code() == Some(ErrorCode::NO_AUTH) => Ok(true),
            read => read.map(|(live, _)| is_same_acl(&live, acl)),
        };
        self.once(|| self.client.set_acl(path, acl, Some(version)).map(drop), is_set)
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
