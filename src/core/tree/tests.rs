//! Tests of the znode tree as a whole, mainly of how transactions change it.
//!
//! `rules` checks the rules of each transaction, and `model` compares random transactions against a simple model.
//! `load` loads a tree in parts, and `oracle` replays a log that Apache's server wrote.

mod defragment;
mod load;
mod model;
mod oracle;
mod rules;
mod subtrees;
mod succession;

use std::collections::{BTreeMap, BTreeSet};

use super::digest::{is_excluded, node_digest};
use super::ephemeral_type::{OwnerKind, OwnerOptions};
use super::*;
use crate::ids::{SessionId, Zxid};
use crate::time::WallTime;
use crate::wire::acl::AclList;
use crate::wire::op::OpCode;
use crate::wire::txn::{CreateKind, CreateTxn, Txn, TxnHeader};

const OPTIONS: Options = Options {
    hash_seed: 7,
    digest_enabled: true,
    owners: OwnerOptions { extended_types: true, emulate_353: false },
    recent_bytes_max: None,
    value_bytes_max: 1 << 20,
};

fn header(op: OpCode, zxid: i64) -> TxnHeader {
    TxnHeader { session: SessionId(0x5e55), cxid: 1, zxid: Zxid(zxid), time: WallTime(zxid * 10), op }
}

fn create<'a>(path: &'a str, data: &'a [u8], kind: CreateKind, parent_cversion: i32) -> Txn<'a> {
    Txn::Create(CreateTxn { path: path.into(), data: Some(data), acl: AclList::OPEN, kind, parent_cversion })
}

/// Formats each change as a short string.
fn events(changes: &[Change]) -> Vec<String> {
    changes.iter().map(|change| format!("{:?} {} {:?}", change.event, change.path, change.tables)).collect()
}

/// Recomputes the total of every subtree from the znodes, and checks that it equals the stored total.
fn check_totals(tree: &Tree) {
    let mut totals: BTreeMap<&str, (u32, u64)> = BTreeMap::new();
    let mut weights: BTreeMap<&str, u64> = BTreeMap::new();
    for znode in tree.view().iter().filter(|znode| &**znode.path() != "/") {
        let path: &str = znode.path();
        for end in path.match_indices('/').map(|(at, _)| at).skip(1).chain([path.len()]) {
            let total = totals.entry(&path[..end]).or_default();
            *total = (total.0 + 1, total.1 + znode.data_len() as u64);
            *weights.entry(&path[..end]).or_default() +=
                if end < path.len() { super::subtrees::weight(path.len()) } else { 0 };
        }
    }
    assert_eq!(tree.subtrees.len(), totals.values().filter(|(znodes, _)| *znodes > 1).count(), "totals in use");
    let large = totals.iter().filter(|(path, _)| weights[**path] >= u64::from(LARGE));
    assert_eq!(tree.view().large.len(), large.clone().count(), "large subtrees");
    for (path, (znodes, _)) in large {
        assert_eq!(tree.view().all_children_number(path), *znodes as usize - 1, "count of {path}");
    }
    for (path, total) in totals {
        let usage = tree.subtrees.usage(tree.view(), path);
        assert_eq!((usage.znodes, usage.bytes), total, "total of {path}");
    }
}

/// Recomputes a view's indexes and totals from its znodes, and checks that they equal the stored ones.
fn check(view: &View) {
    let znodes: BTreeMap<&str, &Znode> = view.iter().map(|znode| (&**znode.path(), znode)).collect();
    assert_eq!(znodes.len() + 1, view.node_count());
    // Prefetching must accept any znode and must have no visible effect.
    let paths: Vec<&[u8]> = znodes.keys().map(|path| path.as_bytes()).collect();
    paths.chunks(AHEAD_MAX).for_each(|paths| view.prefetch(paths));
    assert!(view.iter_prefetching().map(std::ptr::from_ref).eq(view.iter().map(std::ptr::from_ref)));
    let mut children: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    let mut owners: BTreeMap<SessionId, BTreeSet<&str>> = BTreeMap::new();
    let (mut digest, mut data_size) = (0_u64, 0);
    for (&path, znode) in &znodes {
        assert!(std::ptr::eq(view.znode(path).expect("an iterated znode can be looked up"), *znode));
        if path != "/" {
            let (parent, name) = path.rsplit_once('/').expect("a path has a slash");
            children.entry(if parent.is_empty() { "/" } else { parent }).or_default().insert(name);
        }
        if !is_excluded(path) {
            digest = digest.wrapping_add(node_digest(path, znode.data(), &znode.persisted()).into());
        }
        data_size += path.encode_utf16().count() + znode.data().map_or(0, <[u8]>::len);
        if let Some(owner) = znode.owner() {
            owners.entry(owner).or_default().insert(path);
        }
        let _ = view.acl(znode.acl_id()); // panics if the ACL is missing
    }
    for (parent, names) in &children {
        let znode = znodes.get(parent).unwrap_or_else(|| panic!("{parent} has children but does not exist"));
        assert_eq!(znode.children().collect::<BTreeSet<_>>(), *names, "children of {parent}");
    }
    for (path, znode) in &znodes {
        assert_eq!(znode.num_children(), children.get(path).map_or(0, BTreeSet::len), "children of {path}");
        assert_eq!(znode.list_bytes(), znode.children().map(|name| 4 + name.len()).sum::<usize>(), "list of {path}");
    }
    let nearly_full = znodes
        .values()
        .filter(|znode| znode.is_nearly_full() || znode.data_len() >= OPTIONS.value_bytes_high())
        .map(|znode| &**znode.path());
    assert_eq!(view.nearly_full().map(|znode| &**znode.path()).collect::<BTreeSet<_>>(), nearly_full.collect());
    assert_eq!(view.digest(), digest, "digest");
    assert_eq!(view.approximate_data_size(), data_size as u64, "data size");
    assert_eq!(view.ephemeral_count(), owners.values().map(BTreeSet::len).sum::<usize>());
    assert_eq!(view.ephemeral_sessions().collect::<BTreeSet<_>>(), owners.keys().copied().collect());
    for (&session, paths) in &owners {
        assert_eq!(view.ephemerals(session).collect::<BTreeSet<_>>(), *paths, "ephemerals of {session}");
    }
    let of_kind = |kind| znodes.values().filter(move |znode| znode.kind() == kind).map(|znode| &**znode.path());
    let (containers, ttls) = (of_kind(OwnerKind::Container), of_kind(OwnerKind::Ttl));
    assert_eq!(view.containers().map(|path| &**path).collect::<BTreeSet<_>>(), containers.collect());
    assert_eq!(view.ttls().map(|path| &**path).collect::<BTreeSet<_>>(), ttls.collect());
    let used: BTreeSet<AclId> = znodes.values().map(|znode| znode.acl_id()).filter(|&id| id != AclId::OPEN).collect();
    assert_eq!(view.acls().map(|(id, _)| id).collect::<BTreeSet<_>>(), used, "ACLs in use");
}
