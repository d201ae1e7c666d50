//! Reads a subtree from the servers. Each znode is read at its own moment.

use std::collections::HashMap;

use zoo_core::ids::SessionId;
use zoo_runtime::client::walk::{Order, Plan};
use zoo_runtime::client::{AclList, Client, Stat};

use super::below;
use super::file::{Subtree, Znode};
use crate::common::copy::acl::is_masked;
use crate::common::copy::{counter_of, parent};
use crate::shell::failure::Failure;
use crate::shell::walk::{is_system, visit_all};

/// Returns the subtree, and the number of ephemeral znodes that it omits. Fails if any part of it is hidden.
pub(super) fn read(client: &Client, top: &str, has_acl: bool) -> Result<(Subtree, usize), Failure> {
    let is_saved =
        |path: &str, stat: &Stat| stat.ephemeral_owner == SessionId::NONE && (path == top || !is_system(path, stat));
    let plan = Plan { enters: &is_saved, reads_data: &is_saved, reads_acls: has_acl, ..Plan::new(Order::BreadthFirst) };
    let (mut subtree, mut ephemerals) = (Subtree::new(), 0);
    visit_all(client, top, plan, |visit| {
        let (stat, path) = (visit.stat()?, visit.path);
        if !is_saved(&path, &stat) {
            ephemerals += usize::from(stat.ephemeral_owner != SessionId::NONE);
            return if path == top { Err(format!("{top} is ephemeral").into()) } else { Ok(()) };
        }
        if visit.acl.iter().flat_map(|(entries, _)| entries).any(is_masked) {
            let advice = "Log in as a user with ADMIN on it, or add --no-acl.";
            return Err(format!("The server hides the digests in the ACL of {path}. {advice}").into());
        }
        let acl = visit.acl.map(|(entries, _)| AclList::from_entries(entries.iter()));
        subtree.insert(below(top, &path).to_owned(), Znode { data: visit.data, acl, counter: counter_of(&stat) });
        Ok(())
    })?;
    drop_implied_counters(&mut subtree);
    Ok((subtree, ephemerals))
}

fn drop_implied_counters(subtree: &mut Subtree) {
    let mut children = HashMap::<String, i32>::new();
    for parent in subtree.keys().filter_map(|path| parent(path)) {
        *children.entry(parent.to_owned()).or_default() += 1;
    }
    for (path, znode) in subtree {
        if znode.counter <= children.get(path).copied().unwrap_or(0) {
            znode.counter = 0;
        }
    }
}
