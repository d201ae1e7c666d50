//! `loadtree --prune`: finds the live znodes that the file lacks, and shows the values that a run would change.

use std::collections::BTreeMap;

use serde_json::{Map, Value};
use zoo_core::ids::SessionId;
use zoo_runtime::client::walk::{Order, Plan as Walk};
use zoo_runtime::client::{AclList, Client, Stat};

use super::file::{Subtree, Znode};
use super::unified;
use crate::common::copy::{Plan, Removal, Step};
use crate::shell::answer::Answer;
use crate::shell::failure::Failure;
use crate::shell::walk::{is_system, visit_all};

pub(super) struct Prune {
    pub(super) removal: Removal,
    pub(super) ephemerals: Vec<String>,
    /// The live znodes by their whole paths, for a dry run.
    live: Subtree,
}

impl Prune {
    /// `wanted` has whole paths. Fails if any part of the live subtree is hidden.
    pub(super) fn plan(client: &Client, top: &str, wanted: &Subtree, reads_values: bool) -> Result<Self, Failure> {
        let enters = |path: &str, stat: &Stat| !is_system(path, stat);
        let reads_data = |_: &str, _: &Stat| reads_values;
        let walk = Walk {
            enters: &enters,
            reads_data: &reads_data,
            reads_acls: reads_values,
            ..Walk::new(Order::BreadthFirst)
        };
        let mut unwanted = BTreeMap::new();
        let mut ephemerals = Vec::new();
        let mut live = Subtree::new();
        if client.retry(|| client.sync(top).and_then(|()| client.exists(top)))?.is_some() {
            visit_all(client, top, walk, |visit| {
                let stat = visit.stat()?;
                let path = visit.path;
                if stat.ephemeral_owner != SessionId::NONE {
                    ephemerals.push(path);
                    return Ok(());
                }
                if !wanted.contains_key(&path) && !is_system(&path, &stat) {
                    unwanted.insert(path.clone(), stat);
                }
                let acl = visit.acl.map(|(entries, _)| AclList::from_entries(entries.iter()));
                live.extend(reads_values.then_some((path, Znode { data: visit.data, acl, counter: 0 })));
                Ok(())
            })?;
        }
        Ok(Self { removal: Removal::plan(unwanted), ephemerals, live })
    }

    /// Adds the lines of a dry run, each with its diff. The JSON gets the diffs by path.
    pub(super) fn show(&self, mut answer: Answer, plan: &Plan<'_>, wanted: &Subtree) -> Answer {
        let mut diffs = Map::new();
        let mut acl_diffs = Map::new();
        let deletions = self.removal.paths().map(|path| (Step::Data, path, format!("delete {path}")));
        for (step, path, line) in plan.steps().chain(deletions) {
            let old = self.live.get(path);
            let new = wanted.get(path);
            let acls = old.and_then(|it| it.acl.as_ref()).zip(new.and_then(|it| it.acl.as_ref()));
            answer = answer.line(line);
            let (diff, field) = match (step, acls) {
                (Step::Data, _) => {
                    (unified::of_data(old.map_or(&[], Znode::bytes), new.map_or(&[], Znode::bytes)), &mut diffs)
                }
                (Step::Acl, Some((old, new))) => (unified::of_acls(old, new), &mut acl_diffs),
                (Step::Acl | Step::Counter, _) => continue,
            };
            answer = unified::add(answer, &diff);
            field.insert(path.to_owned(), diff.into());
        }
        answer.field("diffs", Value::Object(diffs)).field("acl_diffs", Value::Object(acl_diffs))
    }
}
