//! Deletes znodes, each only if it is still as it was read.

use std::collections::BTreeMap;

use zoo_runtime::client::bulk::{delete_bytes, delete_unchanged};
use zoo_runtime::client::{Client, Error, ErrorCode, Stat};

use super::plan::{Conflict, Plan};
use super::wanted::{BATCH_BYTES_MAX, parent};
use crate::common::progress::ProgressLine;

const HAS_CHILDREN: Conflict = Conflict::Differs("it has children that stay");

/// The deletions, and the znodes that stay instead.
#[derive(Default)]
pub(crate) struct Removal {
    /// Children come before their parents.
    deletes: Vec<(String, Stat)>,
    pub(crate) conflicts: Vec<(String, Conflict)>,
}

impl Removal {
    /// Takes those of the `unwanted` live znodes whose children all go too.
    pub(crate) fn plan(unwanted: BTreeMap<String, Stat>) -> Self {
        let mut removal = Self::default();
        let mut going = BTreeMap::<String, i32>::new();
        for (path, stat) in unwanted.into_iter().rev() {
            if going.remove(&path).unwrap_or(0) < stat.num_children {
                removal.conflicts.push((path, HAS_CHILDREN));
            } else {
                *going.entry(parent(&path).unwrap_or_default().to_owned()).or_default() += 1;
                removal.deletes.push((path, stat));
            }
        }
        removal
    }

    /// The znodes that go. After [`Self::apply`], those that are gone.
    pub(crate) fn paths(&self) -> impl ExactSizeIterator<Item = &str> {
        self.deletes.iter().map(|(path, _)| path.as_str())
    }

    /// A znode that the servers keep becomes a conflict.
    pub(crate) fn apply(&mut self, client: &Client) -> Result<(), Error> {
        let mut line = ProgressLine::new();
        let mut rest = &self.deletes[..];
        let mut kept = BTreeMap::new();
        while !rest.is_empty() {
            let mut bytes = 0;
            let fitting = rest.iter().take_while(|(path, _)| {
                bytes += delete_bytes(client, path);
                bytes <= BATCH_BYTES_MAX
            });
            let batch;
            (batch, rest) = rest.split_at(fitting.count().max(1));
            delete_unchanged(client, batch, |path, outcome| {
                let conflict = match outcome {
                    Ok(()) | Err(ErrorCode::NO_NODE) => return,
                    Err(ErrorCode::BAD_VERSION) => Conflict::Differs("another client has changed it meanwhile"),
                    Err(ErrorCode::NOT_EMPTY) => HAS_CHILDREN,
                    Err(_) => Conflict::Undeletable,
                };
                kept.insert(path.to_owned(), conflict);
            })?;
            line.show(|| format!("deleting: {} znodes to go", rest.len()));
        }
        self.deletes.retain(|(path, _)| !kept.contains_key(path));
        self.conflicts.extend(kept);
        Ok(())
    }
}

/// The conflicts of both, sorted by path.
pub(crate) fn all_conflicts<'a>(plan: &'a Plan<'_>, removal: &'a Removal) -> Vec<(&'a str, Conflict)> {
    let kept = removal.conflicts.iter().map(|(path, conflict)| (path.as_str(), *conflict));
    Vec::from_iter(kept.chain(plan.conflicts.iter().copied()).collect::<BTreeMap<_, _>>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_child_that_stays_keeps_its_ancestors() {
        let unwanted = [("/a", 2), ("/a-", 1), ("/a-/x", 0), ("/a/b", 1), ("/a/c", 0)];
        let stat = |num_children| Stat { num_children, ..Stat::default() };
        let removal = Removal::plan(unwanted.map(|(path, children)| (path.to_owned(), stat(children))).into());
        assert_eq!(Vec::from_iter(removal.paths()), ["/a/c", "/a-/x", "/a-"]);
        assert_eq!(removal.conflicts, ["/a/b", "/a"].map(|path| (path.to_owned(), HAS_CHILDREN)));
    }
}
