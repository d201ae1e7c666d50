//! Rebuilds the recent changes that precede a snapshot, so that a restart right after one does not forget them.
//!
//! The record of a deletion lacks the znode's ACL, which decides who may learn of it. Often an earlier record has that
//! ACL. Otherwise the parent's takes its place, because whoever could list the parent has been able to see the name.

use std::collections::HashMap;
use std::sync::Arc;

use foldhash::fast::FixedState;

use crate::ids::Zxid;
use crate::storage::disk::Disk;
use crate::storage::log::{LogIndex, SegmentInfo};
use crate::tree::{AclEntry, RecentChanges, Tree, View, split_path};
use crate::wire::acl::{AclList, Perms};
use crate::wire::op::OpCode;
use crate::wire::txn::{Txn, TxnRecord};

/// About how much of the list's memory one change takes.
const CHANGE_BYTES: usize = 64;

/// Records also have data, so the log that is read may be this many times as large as the list.
const LOG_PER_LIST: usize = 4;

/// Gives a `tree` that was just loaded its recent changes, if it keeps any. No data depends on them, so they stay
/// unknown as far as the log cannot be read.
pub(super) fn restore_recent_changes(disk: &mut dyn Disk, index: &LogIndex, tree: &mut Tree) {
    let Some(bytes_max) = tree.options().recent_bytes_max else { return };
    let zxid = tree.view().zxid();
    let ranges = ranges_before(&index.segments, zxid, bytes_max);
    let mut rebuild = None;
    for (after, through) in ranges.into_iter().rev() {
        let mut is_valid = true;
        let read = index.read_between(disk, after, through, None, |_, records| {
            for record in records {
                let rebuild = rebuild.get_or_insert_with(|| Rebuild::new(tree.view(), bytes_max, record.zxid));
                is_valid &=
                    TxnRecord::decode(record.payload).map(|it| rebuild.transaction(record.zxid, &it.txn)).is_ok();
            }
            is_valid
        });
        rebuild.take_if(|_| read.is_err() || !is_valid);
    }
    if let Some(rebuild) = rebuild {
        tree.set_recent_changes(rebuild.recent);
    }
}

/// The records up to `zxid` that are among the last of the whole log, as one range for each segment, newest first. The
/// replay would push earlier ones out of the list again.
fn ranges_before(segments: &[SegmentInfo], zxid: Zxid, bytes_max: usize) -> Vec<(Zxid, Zxid)> {
    let mut records_left = (bytes_max / CHANGE_BYTES) as i64;
    let mut bytes_left = (bytes_max * LOG_PER_LIST) as u64;
    let mut ranges = Vec::new();
    // The headers do not show how much the last segment has.
    let mut through = segments.last().map_or(zxid, |last| zxid.max(last.header.previous.zxid));
    for segment in segments.iter().rev() {
        let start = segment.header.previous.zxid;
        if start >= through {
            continue;
        }
        // Of an earlier epoch, the number of records is unknown.
        let counted_from = start.max(Zxid::new(through.epoch(), 0));
        let after = if through.0 - counted_from.0 > records_left { Zxid(through.0 - records_left) } else { start };
        ranges.extend((after < zxid).then_some((after, through.min(zxid))));
        records_left -= through.0 - counted_from.0;
        // The snapshot may be near the start of its segment, so that one does not count.
        bytes_left = bytes_left.saturating_sub(if through < zxid { segment.len } else { 0 });
        if records_left <= 0 || bytes_left == 0 {
            break;
        }
        through = start;
    }
    ranges
}

struct Rebuild<'a> {
    /// The state after all records.
    view: &'a View,
    recent: RecentChanges,
    /// The ACLs that the records so far have set.
    acls: HashMap<Box<str>, Arc<AclEntry>, FixedState>,
    /// The bytes of all paths and lists that have entered `acls` since it was empty, and their limit.
    acl_bytes: usize,
    acl_bytes_max: usize,
    last_acl: Option<Arc<AclEntry>>,
}

impl<'a> Rebuild<'a> {
    fn new(view: &'a View, bytes_max: usize, first: Zxid) -> Self {
        Self {
            view,
            recent: RecentChanges::new(bytes_max, Zxid(first.0 - 1)),
            acls: HashMap::with_hasher(FixedState::with_seed(view.hash(b""))),
            acl_bytes: 0,
            acl_bytes_max: bytes_max * LOG_PER_LIST,
            last_acl: None,
        }
    }

    fn transaction(&mut self, zxid: Zxid, txn: &Txn<'_>) {
        match txn {
            Txn::Create(create) => {
                self.push(zxid, &create.path, None);
                self.set_acl(&create.path, &create.acl);
            }
            Txn::SetData { path, .. } => self.push(zxid, path, None),
            Txn::SetAcl { path, acl, .. } => self.set_acl(path, acl),
            Txn::Delete { path } => self.delete(zxid, path),
            Txn::CloseSession { paths: Some(paths) } => paths.iter().for_each(|path| self.delete(zxid, path)),
            Txn::CloseSession { paths: None } => self.recent.note_gap(zxid),
            Txn::Multi(subs) if subs.iter().all(|sub| sub.op != OpCode::ERROR) => {
                subs.iter().for_each(|sub| self.transaction(zxid, &sub.txn));
            }
            Txn::Multi(_) | Txn::CreateSession { .. } | Txn::Check { .. } | Txn::Error { .. } => {}
        }
    }

    fn push(&mut self, zxid: Zxid, path: &str, deleted: Option<Arc<AclEntry>>) {
        self.recent.push(zxid, path, deleted.as_ref());
    }

    fn set_acl(&mut self, path: &str, list: &AclList<'_>) {
        // That is as if the list began here.
        if self.acl_bytes > self.acl_bytes_max {
            self.acls.clear();
            self.acl_bytes = 0;
        }
        self.last_acl.take_if(|last| last.list.as_bytes() != list.as_bytes());
        self.acl_bytes += path.len() + if self.last_acl.is_none() { list.as_bytes().len() } else { 0 };
        let acl = self.last_acl.get_or_insert_with(|| Arc::new(AclEntry::new(list.clone().into_owned())));
        self.acls.insert(path.into(), acl.clone());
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::log::Position;
    use crate::storage::log::format::SegmentHeader;

    /// The ranges for a list of 1,000 records, in a log whose segments begin after these zxids.
    fn ranges(starts: &[i64], segment_len: u64, snapshot: i64) -> Vec<(i64, i64)> {
        let segment = |&start: &i64| {
            let previous = Position::start(1, Zxid(start));
            let zxid_first = Zxid(start + 1);
            let header =
                SegmentHeader { log_id: 1, sequence: 1, segment_len, zxid_first, previous, previous_saving: 0 };
            SegmentInfo { header, len: segment_len, is_earlier: false }
        };
        let found = ranges_before(&Vec::from_iter(starts.iter().map(segment)), Zxid(snapshot), 1000 * CHANGE_BYTES);
        found.into_iter().map(|(after, through)| (after.0, through.0)).collect()
    }

    #[test]
    fn only_the_last_records_of_the_log_are_read() {
        assert_eq!(ranges(&[0], 1, 5000), [(4000, 5000)]);
        assert_eq!(ranges(&[0, 4500, 4900], 1, 5000), [(4900, 5000), (4500, 4900), (4000, 4500)]);
        assert_eq!(ranges(&[0, 4500, 5700], 1, 5000), [(4700, 5000)], "700 will be replayed");
        assert_eq!(ranges(&[0, 4500, 6000], 1, 5000), []);
        assert_eq!(ranges(&[0, 10, 20, 30], 1 << 20, 35), [(30, 35), (20, 30)], "the records are long");
        let epoch = 1 << 32;
        assert_eq!(ranges(&[0, 4000], 1, epoch + 200), [(4000, epoch + 200), (3200, 4000)]);
        assert_eq!(ranges(&[5000], 1, 5000), []);
    }
}
