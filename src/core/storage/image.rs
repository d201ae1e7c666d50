//! Defines the records of a snapshot. They hold the sessions, access control lists and znodes of one tree version. All
//! numbers are big endian.
//!
//! ```text
//! session:  u8 1 | i64 id | i32 timeout, ms
//! list:     u8 2 | u32 number | u32 bytes | the list in wire encoding (jute)
//! znode:    u8 3 | u32 bytes of path | path | u32 bytes of data (2^32 - 1: null) | data | u32 list (2^32 - 1: open)
//!           | i64 czxid, mzxid, ctime, mtime, pzxid, ephemeral owner | i32 version, cversion, aversion
//! ```
//!
//! A frame holds records of one kind. The kinds appear in the order sessions, ACLs, znodes. So a reader knows all ACLs
//! before the first znode, and can decode znode frames on several threads.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::snapshot::{Growth, SnapshotInfo, SnapshotSource};
use crate::ids::{SessionId, Zxid};
use crate::time::WallTime;
use crate::tree::{AclEntry, AclId, Part, StatPersisted, Version, Walk, Znode};
use crate::wire::acl::AclList;
use crate::wire::jute::Reader;
use crate::wire::txn::TxnDigest;

const SESSION: u8 = 1;
const LIST: u8 = 2;
const ZNODE: u8 = 3;
/// The length that encodes null data.
const NULL_LEN: u32 = u32::MAX;

/// Serializes one version of the tree and its sessions.
///
/// Creating an `ImageSource` takes constant time. The slow step, listing all ACLs in the tree, runs on first use, on
/// the thread that writes the snapshot.
pub struct ImageSource {
    records: LazyCell<Records, Box<dyn FnOnce() -> Records + Send>>,
    is_foreign: bool,
    is_fuzzy: bool,
    growth_max: Growth,
    replaced: Option<Replaced>,
}

/// The path of a znode, and the data to write in place of its own.
pub type Replaced = (&'static str, Vec<u8>);

impl ImageSource {
    /// Creates the source for a snapshot of `version`. `sessions` must list the sessions that existed at that version's
    /// zxid, each with its timeout.
    pub fn new(version: Version, sessions: Vec<(SessionId, i32)>) -> Self {
        let records = Box::new(|| Records::new(version, sessions));
        let records: LazyCell<_, Box<dyn FnOnce() -> Records + Send>> = LazyCell::new(records);
        Self { records, is_foreign: false, is_fuzzy: false, growth_max: Growth::FREE, replaced: None }
    }

    /// Gives one znode other data. The digest must not cover that znode.
    pub fn replacing(self, replaced: Option<Replaced>) -> Self {
        Self { replaced, ..self }
    }

    /// Sets [`SnapshotSource::growth_max`].
    pub fn with_growth_max(self, growth_max: Growth) -> Self {
        Self { growth_max, ..self }
    }

    /// Sets whether this snapshot replaces an unrelated history. See [`SnapshotSource::is_of_another_history`].
    pub fn over_another_history(self, is_foreign: bool) -> Self {
        Self { is_foreign, ..self }
    }

    /// Sets [`SnapshotInfo::is_fuzzy`].
    pub fn fuzzy(self, is_fuzzy: bool) -> Self {
        Self { is_fuzzy, ..self }
    }
}

impl SnapshotSource for ImageSource {
    fn info(&self) -> SnapshotInfo {
        SnapshotInfo { is_fuzzy: self.is_fuzzy, ..self.records.info }
    }

    fn is_of_another_history(&self) -> bool {
        self.is_foreign
    }

    fn growth_max(&self) -> Growth {
        self.growth_max
    }

    fn fill(&mut self, out: &mut Vec<u8>, budget: usize) -> u32 {
        self.records.fill(out, budget, self.replaced.as_ref())
    }
}

/// The records that have not been serialized yet.
struct Records {
    walk: Walk,
    info: SnapshotInfo,
    sessions: std::vec::IntoIter<(SessionId, i32)>,
    lists: std::vec::IntoIter<(AclId, Arc<AclEntry>)>,
    scratch: Vec<u8>,
}

impl Records {
    fn new(version: Version, sessions: Vec<(SessionId, i32)>) -> Self {
        let lists = version.saved_acls();
        let (zxid, digest) = (version.zxid(), version.digest());
        let walk = Walk::new(version);
        let info = SnapshotInfo {
            zxid,
            // If digests are disabled, the tree's digest is zero and has no meaning.
            digest_version: if digest == 0 { 0 } else { TxnDigest::VERSION as u32 },
            digest,
            sessions: sessions.len() as u64,
            acls: lists.len() as u64,
            znodes: walk.left() as u64,
            is_fuzzy: false,
        };
        Self { walk, info, sessions: sessions.into_iter(), lists: lists.into_iter(), scratch: Vec::new() }
    }

    fn fill(&mut self, out: &mut Vec<u8>, budget: usize, replaced: Option<&Replaced>) -> u32 {
        let mut count = 0;
        while out.len() < budget
            && let Some((session, timeout_ms)) = self.sessions.next()
        {
            out.push(SESSION);
            out.extend_from_slice(&session.0.to_be_bytes());
            out.extend_from_slice(&timeout_ms.to_be_bytes());
            count += 1;
        }
        if count > 0 {
            return count;
        }
        while out.len() < budget
            && let Some((id, entry)) = self.lists.next()
        {
            self.scratch.clear();
            entry.list.encode(&mut self.scratch);
            out.push(LIST);
            out.extend_from_slice(&id.0.to_be_bytes());
            put_bytes(out, &self.scratch);
            count += 1;
        }
        if count > 0 || self.walk.left() == 0 {
            return count;
        }
        self.walk.visit(|znode| {
            let own = replaced.filter(|(path, _)| *path == &**znode.path());
            encode_znode(out, znode, own.map_or_else(|| znode.data(), |(_, data)| Some(data)));
            count += 1;
            out.len() < budget
        });
        count
    }
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    let len = u32::try_from(bytes.len()).expect("paths, data and lists are far below 4 GiB");
    out.extend_from_slice(&len.to_be_bytes());
    out.extend_from_slice(bytes);
}

fn encode_znode(out: &mut Vec<u8>, znode: &Znode, data: Option<&[u8]>) {
    let stat = znode.persisted();
    out.push(ZNODE);
    put_bytes(out, znode.path().as_bytes());
    match data {
        Some(data) => put_bytes(out, data),
        None => out.extend_from_slice(&NULL_LEN.to_be_bytes()),
    }
    out.extend_from_slice(&znode.acl_id().0.to_be_bytes());
    let numbers = [stat.czxid.0, stat.mzxid.0, stat.ctime.0, stat.mtime.0, stat.pzxid.0, stat.ephemeral_owner];
    numbers.iter().for_each(|number| out.extend_from_slice(&number.to_be_bytes()));
    let versions = [stat.version, stat.cversion, stat.aversion];
    versions.iter().for_each(|version| out.extend_from_slice(&version.to_be_bytes()));
}

/// Which kind of records a frame holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RecordKind {
    /// Sessions.
    Sessions,
    /// Access control lists.
    Lists,
    /// Znodes.
    Znodes,
}

/// A decoding error: its offset in the payload, and a description. The frame's CRC was valid, so such an error means
/// that the snapshot was written incorrectly.
pub type ImageError = (usize, &'static str);

/// A record of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ImageRecord<'a> {
    /// A session.
    Session {
        /// The session id.
        session: SessionId,
        /// The session's timeout, in milliseconds.
        timeout_ms: i32,
    },
    /// An access control list.
    List {
        /// The number by which the snapshot's znodes refer to this ACL.
        number: u32,
        /// The entries of the ACL.
        list: AclList<'a>,
    },
    /// A znode.
    Znode {
        /// Full path; "/" for the root.
        path: &'a str,
        /// The znode's data. `None` is null data, which differs from empty data.
        data: Option<&'a [u8]>,
        /// Identifies the znode's ACL. This is the `number` of a `List` record in the same snapshot. The special value
        /// 2^32 - 1 means the open ACL (`world:anyone`).
        list: u32,
        /// Its persistent metadata.
        stat: StatPersisted,
    },
}

/// The kind of the first record in the payload, or `None` if the payload is empty.
pub fn kind_of(payload: &[u8]) -> Result<Option<RecordKind>, ImageError> {
    match payload.first() {
        None => Ok(None),
        Some(&SESSION) => Ok(Some(RecordKind::Sessions)),
        Some(&LIST) => Ok(Some(RecordKind::Lists)),
        Some(&ZNODE) => Ok(Some(RecordKind::Znodes)),
        Some(_) => Err((0, "unknown record kind")),
    }
}

/// The records of a frame.
#[derive(Clone, Debug)]
pub struct ImageRecords<'a> {
    payload: &'a [u8],
    at: usize,
}

impl<'a> ImageRecords<'a> {
    /// Iterates over a frame's payload.
    pub fn new(payload: &'a [u8]) -> Self {
        Self { payload, at: 0 }
    }

    fn bytes(&mut self, len: usize) -> Result<&'a [u8], ImageError> {
        let bytes = self.payload.get(self.at..).and_then(|rest| rest.get(..len));
        let bytes = bytes.ok_or((self.at, "record is longer than its frame"))?;
        self.at += len;
        Ok(bytes)
    }

    fn array<const LEN: usize>(&mut self) -> Result<[u8; LEN], ImageError> {
        let mut array = [0; LEN];
        array.copy_from_slice(self.bytes(LEN)?);
        Ok(array)
    }

    fn u32(&mut self) -> Result<u32, ImageError> {
        self.array().map(u32::from_be_bytes)
    }

    fn i32(&mut self) -> Result<i32, ImageError> {
        self.array().map(i32::from_be_bytes)
    }

    fn i64(&mut self) -> Result<i64, ImageError> {
        self.array().map(i64::from_be_bytes)
    }

    fn record(&mut self) -> Result<ImageRecord<'a>, ImageError> {
        let start = self.at;
        match self.array()? {
            [SESSION] => Ok(ImageRecord::Session { session: SessionId(self.i64()?), timeout_ms: self.i32()? }),
            [LIST] => {
                let number = self.u32()?;
                let len = self.u32()? as usize;
                let mut reader = Reader::new(self.bytes(len)?);
                let list = AclList::decode(&mut reader).map_err(|_| (start, "malformed ACL"))?;
                Ok(ImageRecord::List { number, list })
            }
            [ZNODE] => {
                let len = self.u32()? as usize;
                let path = str::from_utf8(self.bytes(len)?).map_err(|_| (start, "path is not valid UTF-8"))?;
                let data = match self.u32()? {
                    NULL_LEN => None,
                    len => Some(self.bytes(len as usize)?),
                };
                let list = self.u32()?;
                let stat = StatPersisted {
                    czxid: Zxid(self.i64()?),
                    mzxid: Zxid(self.i64()?),
                    ctime: WallTime(self.i64()?),
                    mtime: WallTime(self.i64()?),
                    pzxid: Zxid(self.i64()?),
                    ephemeral_owner: self.i64()?,
                    version: self.i32()?,
                    cversion: self.i32()?,
                    aversion: self.i32()?,
                };
                Ok(ImageRecord::Znode { path, data, list, stat })
            }
            _ => Err((start, "unknown record kind")),
        }
    }
}

impl<'a> Iterator for ImageRecords<'a> {
    type Item = Result<ImageRecord<'a>, ImageError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.at >= self.payload.len() {
            return None;
        }
        let record = self.record();
        if record.is_err() {
            self.at = self.payload.len();
        }
        Some(record)
    }
}

/// Maps the ACL numbers of a snapshot to the ACL ids of the tree being loaded.
pub type ListNumbers = BTreeMap<u32, AclId>;

/// Decodes the znodes of a frame and adds them to `part`. Several threads can decode frames in parallel, each into its
/// own `Part`.
pub fn decode_znodes(payload: &[u8], lists: &ListNumbers, part: &mut Part) -> Result<(), ImageError> {
    for record in ImageRecords::new(payload) {
        let ImageRecord::Znode { path, data, list, stat } = record? else {
            return Err((0, "records of several kinds in one frame"));
        };
        let acl = match list {
            u32::MAX => AclId::OPEN,
            number => *lists.get(&number).ok_or((0, "znode refers to an ACL that is not in the snapshot"))?,
        };
        part.add(path, data, acl, stat);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn garbage_is_an_error_and_ends_the_walk() {
        for payload in [&[9][..], &[ZNODE, 0xff, 0xff, 0xff, 0xff], &[SESSION, 0], &[LIST, 0, 0, 0, 1, 0, 0, 0, 9]] {
            let records: Vec<_> = ImageRecords::new(payload).collect();
            assert_eq!(records.len(), 1);
            assert!(records[0].is_err());
        }
    }
}
