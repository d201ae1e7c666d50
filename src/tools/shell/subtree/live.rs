//! Reads a subtree from the servers. Each znode is read at its own moment.

use std::collections::HashMap;

use zoo_core::ids::{SessionId, Zxid};
use zoo_runtime::client::{AclList, Client, Stat};

use super::file::{Subtree, Znode};
use crate::common::copy::acl::is_masked;
use crate::common::copy::{counter_of, is_same_znode, parent};
use crate::shell::failure::Failure;
use crate::shell::walk::breadth_first;

/// Whether this is the servers' own `/zookeeper`. Below a chroot, that name is an ordinary one.
pub(super) fn is_system(path: &str, stat: &Stat) -> bool {
    path == "/zookeeper" && stat.czxid == Zxid::ZERO
}

/// Returns the subtree, and the number of ephemeral znodes that it omits. Fails if any part of it is hidden.
pub(super) fn read(client: &Client, top: &str, has_acl: bool) -> Result<(Subtree, usize), Failure> {
    let read = |path: &str| loop {
        let (data, stat) = client.get_nullable(path)?;
        if stat.ephemeral_owner != SessionId::NONE || path != top && is_system(path, &stat) {
            return Ok((Err(stat), Vec::new()));
        }
        let acl = match has_acl.then(|| client.get_acl(path)).transpose()? {
            // The data must not be saved with the ACL of a znode that has taken its place.
            Some((_, later)) if !is_same_znode(&stat, &later) => continue,
            acl => acl.map(|(all, _)| AclList::from_entries(all.iter())),
        };
        // The counter must not be older than the children.
        let (children, stat) = if stat.num_children > 0 { client.children_and_stat(path)? } else { (Vec::new(), stat) };
        return Ok((Ok(Znode { data, acl, counter: counter_of(&stat) }), children));
    };
    let (mut subtree, mut ephemerals) = (Subtree::new(), 0);
    breadth_first(client, top, read, |path, znode| {
        match znode? {
            Err(_) if path == top => return Err(format!("{top} is ephemeral").into()),
            Err(stat) => ephemerals += usize::from(stat.ephemeral_owner != SessionId::NONE),
            Ok(znode) if znode.acl.as_ref().is_some_and(|acl| acl.iter().any(|entry| is_masked(&entry))) => {
                let advice = "Log in as a user with ADMIN on it, or add --no-acl.";
                return Err(format!("The server hides the digests in the ACL of {path}. {advice}").into());
            }
            Ok(znode) => {
                let below = if path == top { "/" } else { &path[top.trim_end_matches('/').len()..] };
                subtree.insert(below.to_owned(), znode);
            }
        }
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
