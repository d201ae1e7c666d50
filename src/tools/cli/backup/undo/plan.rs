//! Compares the znodes of the writes with the live tree, and decides which of them to touch.

use std::collections::{BTreeMap, BTreeSet};

use zoo_runtime::client::{Client, CreateMode, Error, ErrorCode, Stat};

use super::writes::{Image, Touched, Writes};
use crate::common::copy::{self, Conflict, Decision, Plan, Removal, Wanted, acl, is_same_znode, is_within, parent};
use crate::common::parallel::each;
use crate::common::units::counted;

const WRITTEN: Conflict = Conflict::Differs("it was written since");

/// Some of these may have been deleted since the history ends, but hardly all.
const WITNESSES_MAX: usize = 64;

/// Whether the servers have none of the history's other znodes. A run would then find nothing to undo, and succeed.
pub(super) fn is_another_ensemble(client: &Client, writes: &Writes<'_>) -> Result<bool, Error> {
    let others = writes.view().iter().filter(|znode| {
        znode.stat().czxid.0 > 0 && !znode.is_ephemeral() && !writes.touched.contains_key(&**znode.path())
    });
    let mut has_asked = false;
    for znode in others.take(WITNESSES_MAX) {
        match look_up(client, znode.path())? {
            Ok(Some(live)) if is_same_znode(&znode.stat(), &live) => return Ok(false),
            Ok(_) => has_asked = true,
            Err(_) => {}
        }
    }
    Ok(has_asked)
}

/// The changes that revert the writes.
pub(super) struct Undo<'a> {
    pub(super) copy: Plan<'a>,
    pub(super) removal: Removal,
}

impl<'a> Undo<'a> {
    pub(super) fn plan(client: &Client, writes: &'a Writes<'_>) -> Result<Self, Error> {
        let mut wanted = Vec::new();
        let mut unwanted = Vec::new();
        let mut conflicts = Vec::new();
        for (path, touched) in &writes.touched {
            let path = path.as_str();
            match (&touched.before, &touched.after) {
                (None, None) => {}
                (Some(before), Some(after)) if is_alike(before, after) && touched.counter == 0 => {}
                _ if is_within("/zookeeper", path) => {
                    conflicts.push((path, Conflict::Differs("it belongs to the servers")))
                }
                (None, Some(_)) => unwanted.push(path),
                (Some(before), _) if before.mode == CreateMode::Ephemeral => {
                    conflicts.push((path, Conflict::Differs("it was ephemeral")));
                }
                (Some(before), Some(after)) if before.mode != after.mode => {
                    conflicts.push((path, Conflict::Differs("it was replaced by another kind of znode")));
                }
                (Some(before), _) => wanted.push((path, touched, before)),
            }
        }
        let mut children = BTreeMap::<&str, Vec<&str>>::new();
        wanted.iter().for_each(|(path, ..)| children.entry(parent(path).unwrap_or_default()).or_default().push(path));
        let wanted = wanted.iter().map(|&(path, touched, before)| {
            let children = children.get(path).map_or(&[][..], Vec::as_slice);
            let counter = copy::needed_counter(touched.counter, children.len(), children.iter().copied());
            let data = before.data.as_deref();
            let acl = Some(acl::writable(&before.acl));
            Wanted { path, data, acl, mode: before.mode, counter }
        });
        let mut copy =
            copy::plan(client, wanted, |it, live, conflict| decide(&writes.touched[it.path], live, conflict))?;
        let stay = missing_that_stay(client, writes, &copy)?;
        copy.add_conflicts(conflicts.into_iter().chain(stay));
        let removal = plan_removal(client, writes, &unwanted, &mut copy)?;
        Ok(Self { copy, removal })
    }

    /// The znodes that stay as they are, sorted by path.
    pub(super) fn conflicts(&self) -> Vec<(&str, Conflict)> {
        copy::all_conflicts(&self.copy, &self.removal)
    }

    /// One line for each change.
    pub(super) fn lines(&self) -> impl Iterator<Item = String> {
        self.copy.lines().chain(self.removal.paths().map(|path| format!("delete {path}")))
    }

    /// The changes as the end of a sentence.
    pub(super) fn summary(&self) -> String {
        format!(
            "create {}, set the data of {} and the ACL of {}, and delete {}.",
            counted(self.copy.created(), "znode"),
            self.copy.new_data().count(),
            self.copy.new_acls().count(),
            self.removal.paths().len(),
        )
    }
}

fn is_alike(one: &Image, other: &Image) -> bool {
    (&one.data, &one.acl, one.mode) == (&other.data, &other.acl, other.mode)
}

/// Whether the live znode is as the writes have left it.
fn is_untouched(touched: &Touched, live: &Stat) -> bool {
    let is_same = |left: &Stat| is_same_znode(left, live) && (left.mzxid, left.aversion) == (live.mzxid, live.aversion);
    !touched.has_other_write && touched.after.as_ref().is_some_and(|after| is_same(&after.stat))
}

fn decide(touched: &Touched, live: Option<&Stat>, conflict: Conflict) -> Decision {
    let acls = touched.before.as_ref().zip(touched.after.as_ref()).map(|(before, after)| (&before.acl, &after.acl));
    match conflict {
        Conflict::Differs(_) if live.is_some_and(|live| is_untouched(touched, live)) => Decision::Overwrite,
        Conflict::Differs(_) => Decision::Report(WRITTEN),
        Conflict::Masked if acls.is_some_and(|(before, after)| before == after) => Decision::Keep,
        conflict => Decision::Report(conflict),
    }
}

/// The live stat, or `None` for a missing znode. The inner error says that an ACL hides it.
fn look_up(client: &Client, path: &str) -> Result<Result<Option<Stat>, Conflict>, Error> {
    match client.retry(|| client.exists(path)) {
        Err(error) if error.code() == Some(ErrorCode::NO_AUTH) => Ok(Err(Conflict::Unreadable)),
        found => found.map(Ok),
    }
}

/// The missing znodes that must not be created.
fn missing_that_stay<'a>(
    client: &Client,
    writes: &'a Writes<'_>,
    copy: &Plan<'_>,
) -> Result<Vec<(&'a str, Conflict)>, Error> {
    let parents = Vec::from_iter(copy.new_paths().filter_map(parent).collect::<BTreeSet<_>>());
    let lives = each("comparing", &parents, |path| look_up(client, path))?;
    // A parent that the history does not know may be another ensemble's. An earlier run may have created a touched one.
    let is_known = |path: &str, live: &Stat| {
        writes.touched.contains_key(path) || writes.view().znode(path).is_some_and(|it| is_same_znode(&it.stat(), live))
    };
    let is_there =
        |path, live: &Result<Option<Stat>, _>| live.map_or(true, |it| it.is_some_and(|it| is_known(path, &it)));
    let mut there: BTreeSet<_> =
        parents.iter().zip(&lives).filter(|(it, live)| is_there(it, live)).map(|it| *it.0).collect();
    let mut stay = Vec::new();
    for path in copy.new_paths() {
        let (path, touched) = writes.touched.get_key_value(path).expect("only touched znodes are wanted");
        if touched.has_other_write || touched.after.is_some() {
            stay.push((path.as_str(), Conflict::Differs("it was deleted since")));
        } else if parent(path).is_some_and(|parent| there.contains(parent)) {
            there.insert(path);
        } else {
            stay.push((path.as_str(), Conflict::Differs("its parent is gone")));
        }
    }
    Ok(stay)
}

/// Plans the deletion of the `unwanted` znodes, which the writes have created.
fn plan_removal<'a>(
    client: &Client,
    writes: &Writes<'_>,
    unwanted: &[&'a str],
    copy: &mut Plan<'a>,
) -> Result<Removal, Error> {
    let mut untouched = BTreeMap::new();
    for (&path, live) in unwanted.iter().zip(each("comparing", unwanted, |path| look_up(client, path))?) {
        let touched = &writes.touched[path];
        match live {
            Ok(None) => {}
            Ok(Some(live)) if !is_untouched(touched, &live) => copy.conflicts.push((path, WRITTEN)),
            Ok(Some(_)) if touched.after.as_ref().is_some_and(|after| after.mode == CreateMode::Ephemeral) => {
                copy.conflicts.push((path, Conflict::Ephemeral));
            }
            Ok(Some(live)) => _ = untouched.insert(path.to_owned(), live),
            Err(conflict) => copy.conflicts.push((path, conflict)),
        }
    }
    // Another client's child may come back below a new znode.
    for parent in copy.new_paths().filter_map(parent) {
        untouched.get_mut(parent).into_iter().for_each(|stat| stat.num_children += 1);
    }
    Ok(Removal::plan(untouched))
}
