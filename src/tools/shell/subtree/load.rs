//! `loadtree`: compares a file with the live tree, asks the servers whether they would accept it, and only then writes.

use std::collections::BTreeSet;

use zoo_core::wire::path;
use zoo_runtime::client::{AclList, Client, CreateMode, Error};

use super::file::{Subtree, Znode};
use super::prune::Prune;
use super::read_file;
use crate::common::copy::{self, Conflict, Decision, Plan, Refusal, Removal, Wanted, is_within, listed, parent};
use crate::common::units::counted;
use crate::shell::answer::Answer;
use crate::shell::context::Context;
use crate::shell::failure::Failure;
use crate::shell::input::until_signal;
use crate::shell::options::Parsed;
use crate::shell::walk::is_system;

const REPEAT: &str = "A part may be written. Remove the cause, and run the command again. If you may not read all of \
                      the new znodes, add --only-missing then.";

/// What happens to a live znode that differs from the file.
#[derive(Clone, Copy)]
enum Existing {
    Refuse,
    Keep,
    Overwrite,
}

pub(in crate::shell) fn load(context: &Context<'_>, parsed: &Parsed) -> Result<Answer, Failure> {
    let ([name, top], client) = (parsed.exactly()?, context.client);
    let is_dry_run = parsed.has("dry-run");
    let existing = match (["overwrite", "prune"].into_iter().find(|name| parsed.has(name)), parsed.has("only-missing"))
    {
        (Some(name), true) => return Err(format!("--{name} cannot be combined with --only-missing").into()),
        (Some(_), false) => Existing::Overwrite,
        (None, true) => Existing::Keep,
        (None, false) => Existing::Refuse,
    };
    path::validate(top).map_err(|error| error.to_string())?;
    let subtree = place(read_file(context, name)?, top, !parsed.has("no-acl"));
    let prune = parsed.has("prune").then(|| Prune::plan(client, top, &subtree, is_dry_run)).transpose();
    let planned = prune.and_then(|prune| Ok((checked_plan(client, &subtree, existing)?, prune)));
    let (plan, mut prune) =
        planned.map_err(|it| Failure { message: format!("{}\nNothing was written.", it.message), ..it })?;
    let changed: BTreeSet<_> = plan.new_data().map(|(path, _)| path).chain(plan.new_acls()).collect();
    let created = counted(plan.created(), "znode");
    let changed = changed.len();
    let answer = Answer::of(top).field("created", plan.created()).field("changed", changed);
    if !is_dry_run {
        let advise = |it: Failure| Failure { message: format!("{}\n{REPEAT}", it.message), ..it };
        until_signal(client, || apply(client, top, &plan, prune.as_mut().map(|it| &mut it.removal)).map_err(advise))?;
    }
    match (prune, is_dry_run) {
        (None, true) => {
            context.screen.remark(format!("Would create {created}, and change {changed}"));
            Ok(plan.lines().fold(answer, Answer::line).field("changes", plan.to_json()))
        }
        (None, false) => {
            context.screen.notice(format!("Created {created}, and changed {changed}"));
            Ok(answer)
        }
        (Some(prune), true) => {
            let deleted = Vec::from_iter(prune.removal.paths());
            context.screen.remark(format!("Would create {created}, change {changed}, and delete {}", deleted.len()));
            let mut changes = plan.to_json();
            changes["deleted"] = deleted.into();
            Ok(with_spared(prune.show(answer, &plan, &subtree).field("changes", changes), &prune))
        }
        (Some(prune), false) => {
            context
                .screen
                .notice(format!("Created {created}, changed {changed}, and deleted {}", prune.removal.paths().len()));
            Ok(with_spared(answer, &prune))
        }
    }
}

/// Names the znodes that stay although the file lacks them. Only ephemeral ones leave the subtree equal to the file.
fn with_spared(answer: Answer, Prune { removal, ephemerals, .. }: &Prune) -> Answer {
    let others = removal.conflicts.iter().map(|(path, conflict)| (path.as_str(), *conflict));
    let spared = Vec::from_iter(ephemerals.iter().map(|path| (path.as_str(), Conflict::Ephemeral)).chain(others));
    let answer = spared.iter().fold(answer, |answer, (path, it)| answer.line(format!("spare {path}: {}", it.reason())));
    let answer = answer.field("deleted", removal.paths().len()).field("spared", copy::conflicts_json(&spared));
    answer.exit(u8::from(!removal.conflicts.is_empty()))
}

/// Gives the znodes their paths in the live tree.
fn place(subtree: Subtree, top: &str, has_acl: bool) -> Subtree {
    let full = |path: String| if path == "/" { top.to_owned() } else { format!("{}{path}", top.trim_end_matches('/')) };
    subtree.into_iter().map(|(path, it)| (full(path), Znode { acl: it.acl.filter(|_| has_acl), ..it })).collect()
}

fn checked_plan<'a>(client: &Client, subtree: &'a Subtree, existing: Existing) -> Result<Plan<'a>, Failure> {
    let is_reserved = subtree.keys().any(|path| is_within("/zookeeper", path))
        && client.exists("/zookeeper")?.is_some_and(|stat| is_system("/zookeeper", &stat));
    if is_reserved {
        return Err("The znodes in /zookeeper belong to the servers.".into());
    }
    let wanted = subtree.iter().map(|(path, znode)| Wanted {
        path,
        data: znode.data.as_deref(),
        acl: znode.acl.as_ref().map(AclList::borrowed),
        mode: CreateMode::Persistent,
        counter: znode.counter,
    });
    let plan = copy::plan(client, wanted, |_, _, conflict| match existing {
        Existing::Overwrite => Decision::Overwrite,
        Existing::Refuse if conflict != Conflict::Masked => Decision::Report(conflict),
        _ => Decision::Keep,
    })?;
    if !plan.conflicts.is_empty() {
        let heading = format!("The file has {} with existing znodes", counted(plan.conflicts.len(), "conflict"));
        let lines = plan.conflicts.iter().map(|(path, conflict)| format!("{path}: {}", conflict.reason()));
        let advice = match existing {
            Existing::Refuse => "\nAdd --overwrite to replace their data and ACLs, or --only-missing to keep them.",
            Existing::Overwrite => "\nLog in as a user who may change them, or use --only-missing to keep them.",
            Existing::Keep => "",
        };
        return Err((listed(&heading, lines) + advice).into());
    }
    match copy::check(client, &plan) {
        Ok(()) => Ok(plan),
        Err(Refusal::Request(error)) => Err(error.into()),
        Err(refusal) => Err(refusal.to_string().into()),
    }
}

fn apply(client: &Client, top: &str, plan: &Plan<'_>, removal: Option<&mut Removal>) -> Result<(), Failure> {
    if let Some(parent) = parent(top) {
        client.retry(|| client.create_all(parent))?;
    }
    // The znodes that the new ones replace stay until all of those are there.
    copy::apply(client, plan)
        .map_err(|it| Failure { code: it.error.as_ref().and_then(Error::code), ..it.problem.into() })?;
    Ok(removal.map_or(Ok(()), |removal| removal.apply(client))?)
}
