//! Reads Apache's log and snapshot files so that the `log` and `snapshot` commands can print them. The contents are
//! presented as [`crate::storage::dump`] items.

use std::collections::BTreeMap;

use super::snap_file::{self, Snapshot};
use super::txn_log::{LogRecord, Next, TxnLog};
use crate::ids::Zxid;
use crate::storage::disk::Disk;
use crate::storage::dump::{LogItem, SnapshotItem};
use crate::storage::error::StorageError;
use crate::storage::image::ImageRecord;
use crate::storage::log::scan::Record;
use crate::storage::snapshot::SnapshotInfo;
use crate::tree::{self, AclId};
use crate::wire::jute::Reader;
use crate::wire::txn::{TxnDigest, TxnHeader};

/// The ACL number that a dump shows for the open ACL (`world:anyone` with all permissions).
const OPEN_LIST: u32 = u32::MAX;

/// Passes each item of one log file to `show`, and returns whether the file is valid. A file with a torn tail counts as
/// valid.
///
/// # Errors
/// If the disk fails.
pub fn log(disk: &mut dyn Disk, name: &str, show: &mut dyn FnMut(LogItem<'_>)) -> Result<bool, StorageError> {
    let len = disk.list()?.iter().find(|entry| entry.name == name).map_or(0, |entry| entry.len);
    let mut log = TxnLog::open(disk, name)?;
    let mut is_sound = true;
    let result = loop {
        match log.next(disk) {
            Ok(Next::Record(LogRecord { offset, payload, .. })) => {
                let header = TxnHeader::decode(&mut Reader::new(payload));
                let zxid = header.map_or(Zxid::ZERO, |header| header.zxid);
                show(LogItem::Record(Record { offset, zxid, payload }));
            }
            Ok(Next::End { offset }) => {
                if offset < len {
                    show(LogItem::Unused { offset });
                }
                break Ok(());
            }
            Ok(Next::Torn { offset }) => {
                show(LogItem::Torn { offset, len: len.saturating_sub(offset) });
                break Ok(());
            }
            Ok(Next::Damaged { offset, what, next }) => {
                is_sound = false;
                show(LogItem::Damaged { offset, what: what.to_owned() });
                if next.is_none() {
                    break Ok(());
                }
            }
            Err(error) => break Err(error),
        }
    };
    log.close(disk);
    result?;
    Ok(is_sound)
}

/// Shows the items of one snapshot and returns whether it is valid. Loads the whole tree into memory.
///
/// # Errors
/// If the disk fails.
pub fn snapshot(
    disk: &mut dyn Disk,
    (zxid, name): (Zxid, &str),
    show: &mut dyn FnMut(SnapshotItem<'_>),
) -> Result<bool, StorageError> {
    let len = disk.list()?.iter().find(|entry| entry.name == name).map_or(0, |entry| entry.len);
    // An import skips the znodes that were created while the snapshot was being written, because replaying the log
    // recreates them. A dump does not replay the log, so it must load those znodes from the snapshot.
    let read = snap_file::read(disk, name, (zxid, Zxid::ZERO), tree::Options::default(), &mut |_| {});
    let Snapshot { tree, sessions, .. } = match read {
        Ok(snapshot) => snapshot,
        Err(StorageError::Damaged { offset, what, .. }) => {
            show(SnapshotItem::Damaged { offset, what });
            return Ok(false);
        }
        Err(error) => return Err(error),
    };
    let view = tree.view();
    let lists: BTreeMap<AclId, _> = view.acls().filter(|(id, _)| *id != AclId::OPEN).collect();
    let info = SnapshotInfo {
        zxid,
        digest_version: TxnDigest::VERSION as u32,
        digest: view.digest(),
        sessions: sessions.len() as u64,
        acls: lists.len() as u64,
        znodes: view.node_count() as u64,
        is_fuzzy: true,
    };
    show(SnapshotItem::Header { info, log_id: 0 });
    for (session, timeout_ms) in sessions {
        show(SnapshotItem::Record(ImageRecord::Session { session, timeout_ms }));
    }
    for (id, entry) in lists {
        show(SnapshotItem::Record(ImageRecord::List { number: id.0, list: entry.list.clone() }));
    }
    for znode in view.iter() {
        let list = if znode.acl_id() == AclId::OPEN { OPEN_LIST } else { znode.acl_id().0 };
        let (path, data, stat) = (znode.path(), znode.data(), znode.persisted());
        show(SnapshotItem::Record(ImageRecord::Znode { path, data, list, stat }));
    }
    show(SnapshotItem::Whole { len });
    Ok(true)
}
