//! Rebuilds the recent changes that precede a snapshot, so that a restart right after one does not forget them.
//!
//! The record of a deletion lacks the znode's ACL, which decides who may learn of it. Often an earlier record has that
//! ACL. Otherwise the parent's takes its place, because whoever could list the parent has been able to see the name.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::history::read_history;
use crate::ids::Zxid;
use crate::storage::disk::Disk;
use crate::storage::log::LogIndex;
use crate::tree::{AclEntry, RecentChanges, Tree, View, split_path};
use crate::wire::acl::{AclList, Perms};
use crate::wire::op::OpCode;
use crate::wire::txn::{Txn, TxnRecord};

/// About how much of the list's memory one change takes.
const CHANGE_BYTES: usize = 64;

/// Records also have data, so the log that is read may be this many times as large as the list.
const LOG_PER_LIST: usize = 4;

/// Gives a `tree` that was just loaded its recent changes, if it keeps any. No data depends on them, so they stay
/// unknown if the log cannot be read.
pub(super) fn restore_recent_changes(disk: &mut dyn Disk, index: &LogIndex, tree: &mut Tree) {
    let Some(bytes_max) = tree.options().recent_bytes_max else { return };
    let zxid = tree.view().zxid();
    let records =
        read_history(disk, index, zxid, bytes_max / CHANGE_BYTES, bytes_max * LOG_PER_LIST).unwrap_or_default();
    let (Some((first, _)), Some((last, _))) = (records.first(), records.last()) else { return };
    if *last != zxid {
        return;
    }
    let recent = RecentChanges::new(bytes_max, Zxid(first.0 - 1));
    let mut rebuild = Rebuild { view: tree.view(), recent, acls: BTreeMap::new(), last_acl: None };
    for (zxid, record) in &records {
        let Ok(record) = TxnRecord::decode(record) else { return };
        rebuild.transaction(*zxid, record.txn);
    }
    tree.set_recent_changes(rebuild.recent);
}

struct Rebuild<'a> {
    /// The state after all records.
    view: &'a View,
    recent: RecentChanges,
    /// The ACLs that the records so far have set.
    acls: BTreeMap<Cow<'a, str>, Arc<AclEntry>>,
    last_acl: Option<Arc<AclEntry>>,
}

impl<'a> Rebuild<'a> {
    fn transaction(&mut self, zxid: Zxid, txn: Txn<'a>) {
        match txn {
            Txn::Create(create) => {
                self.push(zxid, &create.path, None);
                self.set_acl(create.path, create.acl);
            }
            Txn::SetData { path, .. } => self.push(zxid, &path, None),
            Txn::SetAcl { path, acl, .. } => self.set_acl(path, acl),
            Txn::Delete { path } => self.delete(zxid, &path),
            Txn::CloseSession { paths: Some(paths) } => paths.iter().for_each(|path| self.delete(zxid, path)),
            Txn::CloseSession { paths: None } => self.recent.note_gap(zxid),
            Txn::Multi(subs) if subs.iter().all(|sub| sub.op != OpCode::ERROR) => {
                subs.into_iter().for_each(|sub| self.transaction(zxid, sub.txn));
            }
            Txn::Multi(_) | Txn::CreateSession { .. } | Txn::Check { .. } | Txn::Error { .. } => {}
        }
    }

    fn push(&mut self, zxid: Zxid, path: &str, deleted: Option<Arc<AclEntry>>) {
        self.recent.push(zxid, path, deleted.as_ref());
    }

    fn set_acl(&mut self, path: Cow<'a, str>, list: AclList<'_>) {
        self.last_acl.take_if(|last| last.list.as_bytes() != list.as_bytes());
        let acl = self.last_acl.get_or_insert_with(|| Arc::new(AclEntry::new(list.into_owned())));
        self.acls.insert(path, acl.clone());
    }

    fn delete(&mut self, zxid: Zxid, path: &str) {
        let acl = self.acls.remove(path).or_else(|| {
            let substitute = self.parents_acl(zxid, path);
            // The znode's own ACL may have admitted more clients.
            if !substitute.as_ref().is_some_and(|acl| acl.anyone.intersects(Perms::READ)) {
                self.recent.note_gap(zxid);
            }
            substitute
        });
        if acl.is_some() {
            self.push(zxid, path, acl);
        }
    }

    /// The ACL that the parent of `path` had at `zxid`, if that is certain.
    fn parents_acl(&self, zxid: Zxid, path: &str) -> Option<Arc<AclEntry>> {
        let (parent, _) = split_path(path)?;
        let unchanged =
            self.view.znode(parent).filter(|now| now.persisted().czxid < zxid && now.persisted().aversion == 0);
        self.acls.get(parent).or_else(|| unchanged.map(|now| self.view.acl(now.acl_id()))).cloned()
    }
}
