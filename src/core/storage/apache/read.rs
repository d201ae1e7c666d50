//! Incremental parser that builds a tree from the body of Apache's snapshot.

use std::collections::{BTreeMap, BTreeSet};

use thiserror::Error;

use super::{END_OF_ZNODES, OPEN_LIST, SIGNATURE, ZNODE_TAIL_LEN};
use crate::ids::{SessionId, Zxid};
use crate::time::WallTime;
use crate::tree::{self, AclId, LoadError, Loader, Part, StatPersisted, Tree};
use crate::wire::acl::{Acl, AclList, Id, Perms};
use crate::wire::jute::{DecodeError, Reader};

/// The root of the subtree that holds the server's own znodes.
const PROC_PREFIX: &str = "/zookeeper";

/// Size limits for the input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum size in bytes of a path, a znode's data or an ACL. A larger one is rejected before it is buffered.
    pub record_bytes_max: usize,
    /// The maximum size of a whole snapshot, in bytes.
    pub body_bytes_max: u64,
}

impl Default for Limits {
    /// The defaults are generous, because a leader may have a far larger `jute.maxbuffer` than this server.
    fn default() -> Self {
        Self { record_bytes_max: 64 << 20, body_bytes_max: 64 << 30 }
    }
}

/// Why a snapshot is invalid. After such an error, the input stream cannot be read any further.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum SnapError {
    /// An invalid length or count.
    #[error("invalid snapshot at offset {offset}: a length of {len} for {what}")]
    BadLength {
        /// The byte offset in the snapshot's body.
        offset: u64,
        /// The field that the length belongs to.
        what: &'static str,
        /// The invalid value.
        len: i64,
    },
    /// Other invalid content.
    #[error("invalid snapshot at offset {offset}: {what}")]
    Malformed {
        /// The byte offset of the fault in the snapshot's body.
        offset: u64,
        /// The fault that was found.
        what: String,
    },
    /// The snapshot exceeds the size limit.
    #[error("the snapshot has more than {0} bytes")]
    TooLong(u64),
    /// The znodes do not form a tree.
    #[error("invalid snapshot: {0}")]
    NoTree(#[from] LoadError),
    /// The input ended early.
    #[error("the snapshot ends after {0} bytes")]
    Incomplete(u64),
}

/// The result of [`SnapReader::push`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pushed {
    /// All bytes were consumed, and more are needed.
    More,
    /// The snapshot is complete. The remaining bytes are not part of it.
    Complete {
        /// Bytes consumed.
        used: usize,
    },
}

/// Sums over the znodes of a snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// The number of znodes.
    pub znodes: u64,
    /// The size of their paths and data, in bytes.
    pub data_bytes: u64,
    /// The wrapping sum of the caller's [`Summand`].
    pub sum: u64,
}

/// Computes a number from the path and the stat of a znode.
pub type Summand = fn(&str, &StatPersisted) -> u64;

/// Reads the body of an Apache snapshot. Such a snapshot is fuzzy: it may contain changes that were made after the
/// snapshot's zxid.
///
/// After loading the snapshot, the caller replays the log, which contains those changes again. Two cases need special
/// handling:
///
/// - A znode created after the zxid is left out, so that its transaction creates it as on every other server. (Apache
///   keeps it and skips the creation.)
/// - A znode may refer to an ACL that is missing from the table (ZOOKEEPER-3306), because the ACL was set after the
///   zxid. The znode denies all access until that transaction is replayed.
pub struct SnapReader {
    zxid: Zxid,
    /// The zxid of the last transaction that the caller will replay after loading this snapshot.
    followed_through: Zxid,
    /// Whether the body ends with the signature "BenWasHere".
    is_signed: bool,
    /// The highest zxid in the stats of the znodes read so far, not counting the `/zookeeper` subtree.
    newest: Zxid,
    limits: Limits,
    loader: Loader,
    part: Part,
    sessions: BTreeMap<SessionId, i32>,
    lists: BTreeMap<i64, AclId>,
    closed_list: Option<AclId>,
    /// The paths of the znodes that the loader skips because they were created after the snapshot's zxid. Apache's
    /// snapshots are fuzzy, so they can contain such znodes. Replaying the log creates these znodes later.
    left_out: BTreeSet<Box<str>>,
    section: ReadSection,
    /// Progress through an ACL that has only partly arrived: the bytes scanned and the number of entries left.
    scan: Option<(usize, u32)>,
    /// The buffered bytes of a record that has only partly arrived.
    kept: Vec<u8>,
    /// Bytes needed before parsing can continue.
    wanted: usize,
    /// Total bytes of the records consumed so far.
    taken: u64,
    /// If set, the reader keeps only these totals, and builds no tree.
    skimmed: Option<(Summand, Totals)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ReadSection {
    SessionCount,
    Sessions(u32),
    ListCount,
    Lists(u32),
    Znodes,
    Signature,
    Complete,
}

/// The result of parsing one record.
enum Step {
    /// This many bytes were consumed.
    Taken(usize),
    /// At least this many bytes are needed.
    Wants(usize),
}

impl SnapReader {
    /// Creates a reader for the snapshot that follows a SNAP packet. `zxid` is the zxid of that packet.
    pub fn new(options: tree::Options, zxid: Zxid, limits: Limits) -> Self {
        let loader = Loader::new(options);
        let part = loader.part();
        Self {
            zxid,
            followed_through: Zxid::MAX,
            is_signed: true,
            newest: Zxid::ZERO,
            limits,
            loader,
            part,
            sessions: BTreeMap::new(),
            lists: BTreeMap::new(),
            closed_list: None,
            left_out: BTreeSet::new(),
            section: ReadSection::SessionCount,
            scan: None,
            kept: Vec::new(),
            wanted: 4,
            taken: 0,
            skimmed: None,
        }
    }

    /// Creates a reader for a snapshot file taken at `zxid`. The caller will then replay the log up to
    /// `followed_through`.
    ///
    /// The snapshot is fuzzy, so it may contain znodes that were created after `zxid`. The reader skips those created
    /// up to `followed_through`, because the replay will create them again. It keeps those created later, because the
    /// replay does not get that far.
    pub fn of_file(options: tree::Options, zxid: Zxid, followed_through: Zxid, limits: Limits) -> Self {
        Self { followed_through, is_signed: false, ..Self::new(options, zxid, limits) }
    }

    /// Makes the reader keep only its [`totals`](Self::totals), so that it needs no memory for the tree.
    pub(super) fn skimming(self, summand: Summand) -> Self {
        Self { skimmed: Some((summand, Totals::default())), ..self }
    }

    pub(super) fn totals(&self) -> Totals {
        self.skimmed.map(|(_, totals)| totals).unwrap_or_default()
    }

    /// The highest zxid in any stat outside `/zookeeper`.
    pub fn newest(&self) -> Zxid {
        self.newest
    }

    /// The number of znodes read so far.
    pub fn znodes(&self) -> u64 {
        self.part.len() as u64
    }

    /// Whether the whole body was read.
    pub fn is_complete(&self) -> bool {
        self.section == ReadSection::Complete
    }

    /// Consumes the next bytes. The input may be split anywhere.
    ///
    /// # Errors
    /// If the input is invalid. The reader cannot be used afterwards.
    pub fn push(&mut self, bytes: &[u8]) -> Result<Pushed, SnapError> {
        if self.is_complete() {
            return Ok(Pushed::Complete { used: 0 });
        }
        let kept_before = self.kept.len();
        if self.taken + (kept_before + bytes.len()) as u64 > self.limits.body_bytes_max {
            return Err(SnapError::TooLong(self.limits.body_bytes_max));
        }
        let mut kept = std::mem::take(&mut self.kept);
        let whole: &[u8] = if kept.is_empty() {
            bytes
        } else {
            kept.extend_from_slice(bytes);
            &kept
        };
        let mut at = 0;
        while !self.is_complete() {
            let rest = &whole[at..];
            if rest.len() < self.wanted {
                break;
            }
            match self.step(rest)? {
                Step::Taken(len) => {
                    at += len;
                    self.taken += len as u64;
                    // Every item begins with a 4-byte count or length, so wait for at least that much.
                    self.wanted = 4;
                }
                Step::Wants(len) => {
                    assert!(len > rest.len(), "a record of {len} bytes was not parsed from {}", rest.len());
                    self.wanted = len;
                }
            }
        }
        if self.is_complete() {
            return Ok(Pushed::Complete { used: at - kept_before });
        }
        self.kept = if kept.is_empty() {
            bytes[at..].to_vec()
        } else {
            kept.drain(..at);
            kept
        };
        Ok(Pushed::More)
    }

    /// Returns the tree, and the sessions with their timeouts in ms.
    ///
    /// # Errors
    /// If the snapshot is incomplete or the znodes do not form a tree.
    pub fn finish(self) -> Result<(Tree, BTreeMap<SessionId, i32>), SnapError> {
        if !self.is_complete() {
            return Err(SnapError::Incomplete(self.taken + self.kept.len() as u64));
        }
        let Self { mut loader, part, zxid, sessions, .. } = self;
        loader.insert_part(part)?;
        Ok((loader.finish_load(zxid)?, sessions))
    }

    fn malformed(&self, what: impl Into<String>) -> SnapError {
        SnapError::Malformed { offset: self.taken, what: what.into() }
    }

    fn step(&mut self, bytes: &[u8]) -> Result<Step, SnapError> {
        let mut reader = Reader::new(bytes);
        match self.section {
            ReadSection::SessionCount => {
                let count = self.count(&mut reader, "the sessions")?;
                self.section = if count > 0 { ReadSection::Sessions(count) } else { ReadSection::ListCount };
                Ok(Step::Taken(4))
            }
            ReadSection::Sessions(left) => {
                let (Ok(session), Ok(timeout_ms)) = (reader.i64(), reader.i32()) else { return Ok(Step::Wants(12)) };
                if self.skimmed.is_none() {
                    self.sessions.insert(SessionId(session), timeout_ms);
                }
                self.section = if left > 1 { ReadSection::Sessions(left - 1) } else { ReadSection::ListCount };
                Ok(Step::Taken(12))
            }
            ReadSection::ListCount => {
                let count = self.count(&mut reader, "the lists")?;
                self.section = if count > 0 { ReadSection::Lists(count) } else { ReadSection::Znodes };
                Ok(Step::Taken(4))
            }
            ReadSection::Lists(left) => {
                let end = match self.list_end(bytes)? {
                    Ok(end) => end,
                    Err(wanted) => return Ok(Step::Wants(wanted)),
                };
                let unreadable = |error: DecodeError| self.malformed(format!("invalid ACL: {error}"));
                let number = reader.i64().map_err(unreadable)?;
                let list = AclList::decode(&mut reader).map_err(unreadable)?;
                if self.skimmed.is_none() {
                    let id = self.loader.insert_acl(&list);
                    self.lists.insert(number, id);
                }
                self.scan = None;
                self.section = if left > 1 { ReadSection::Lists(left - 1) } else { ReadSection::Znodes };
                Ok(Step::Taken(end))
            }
            ReadSection::Znodes => self.znode(bytes),
            ReadSection::Signature => {
                let path_len = 4 + SIGNATURE.len();
                if bytes.len() < path_len {
                    return Ok(Step::Wants(path_len));
                }
                match reader.buffer() {
                    Ok(Some(word)) if word == SIGNATURE.as_bytes() => {
                        self.section = ReadSection::Complete;
                        Ok(Step::Taken(path_len))
                    }
                    _ => Err(self.malformed(format!("no {SIGNATURE:?} after the znodes"))),
                }
            }
            ReadSection::Complete => Ok(Step::Taken(0)),
        }
    }

    fn count(&self, reader: &mut Reader<'_>, what: &'static str) -> Result<u32, SnapError> {
        let count = reader.i32().map_err(|error| self.malformed(error.to_string()))?;
        u32::try_from(count).map_err(|_| SnapError::BadLength { offset: self.taken, what, len: count.into() })
    }

    /// Reads the length field at offset `at`. Returns `None` if `bytes` does not contain the whole field yet. A length
    /// of -1 means null.
    fn len_at(&self, bytes: &[u8], at: usize, what: &'static str) -> Result<Option<i32>, SnapError> {
        let Some(field) = bytes.get(at..).and_then(<[u8]>::first_chunk) else { return Ok(None) };
        let len = i32::from_be_bytes(*field);
        if len < -1 || i64::from(len) > self.limits.record_bytes_max as i64 {
            return Err(SnapError::BadLength { offset: self.taken + at as u64, what, len: len.into() });
        }
        Ok(Some(len))
    }

    /// Finds the end of the ACL in `bytes`, and returns its offset as `Ok(Ok(end))`. If the ACL is incomplete, returns
    /// `Ok(Err(len))` instead. The caller must then extend `bytes` to at least `len` bytes and call again. That call
    /// resumes the scan where this one stopped.
    fn list_end(&mut self, bytes: &[u8]) -> Result<Result<usize, usize>, SnapError> {
        let (mut at, mut left) = match self.scan {
            Some(scan) => scan,
            None => match bytes.get(8..12).and_then(<[u8]>::first_chunk) {
                Some(count) => {
                    let len = i32::from_be_bytes(*count);
                    let bad = |_| SnapError::BadLength { offset: self.taken + 8, what: "a list", len: len.into() };
                    (12, u32::try_from(len).map_err(bad)?)
                }
                None => return Ok(Err(12)),
            },
        };
        while left > 0 {
            self.scan = Some((at, left));
            let scheme = at + 4;
            let Some(len) = self.len_at(bytes, scheme, "a scheme")? else { return Ok(Err(scheme + 4)) };
            let id = scheme + 4 + len.max(0) as usize;
            let Some(len) = self.len_at(bytes, id, "an id")? else { return Ok(Err(id + 4)) };
            let end = id + 4 + len.max(0) as usize;
            if end > self.limits.record_bytes_max {
                return Err(SnapError::BadLength { offset: self.taken, what: "a list", len: end as i64 });
            }
            if bytes.len() < end {
                return Ok(Err(end));
            }
            (at, left) = (end, left - 1);
        }
        Ok(Ok(at))
    }

    fn znode(&mut self, bytes: &[u8]) -> Result<Step, SnapError> {
        let Some(path_len) = self.len_at(bytes, 0, "a path")? else { return Ok(Step::Wants(4)) };
        // Treat a null path (length -1) as an empty one, as Apache does.
        let path_end = 4 + path_len.max(0) as usize;
        let Some(path) = bytes.get(4..path_end) else { return Ok(Step::Wants(path_end)) };
        if path == END_OF_ZNODES.as_bytes() {
            self.section = if self.is_signed { ReadSection::Signature } else { ReadSection::Complete };
            return Ok(Step::Taken(path_end));
        }
        let Some(data_len) = self.len_at(bytes, path_end, "data")? else { return Ok(Step::Wants(path_end + 4)) };
        let data_end = path_end + 4 + data_len.max(0) as usize;
        let end = data_end + ZNODE_TAIL_LEN;
        if bytes.len() < end {
            return Ok(Step::Wants(end));
        }
        let Ok(path) = str::from_utf8(path) else { return Err(self.malformed("a path that is not UTF-8")) };
        let data = (data_len >= 0).then(|| &bytes[path_end + 4..data_end]);
        let tail = znode_tail(&bytes[data_end..end]).map_err(|error| self.malformed(error.to_string()))?;
        let (list, stat) = tail;
        let parent = path.rsplit_once('/').map_or("", |(parent, _)| parent);
        if !path.strip_prefix(PROC_PREFIX).is_some_and(|rest| rest.is_empty() || rest.starts_with('/')) {
            self.newest = self.newest.max(stat.czxid).max(stat.mzxid).max(stat.pzxid);
        }
        let is_created_again = stat.czxid > self.zxid && stat.czxid <= self.followed_through;
        if let Some((summand, totals)) = &mut self.skimmed {
            totals.znodes += 1;
            totals.data_bytes += (path.len() + data.map_or(0, <[u8]>::len)) as u64;
            totals.sum = totals.sum.wrapping_add(summand(path, &stat));
        } else if is_created_again || self.left_out.contains(parent) {
            self.left_out.insert(path.into());
        } else {
            let acl = match list {
                OPEN_LIST => AclId::OPEN,
                number => self.lists.get(&number).copied().unwrap_or_else(|| self.closed_list()),
            };
            self.part.add(path, data, acl, stat);
        }
        Ok(Step::Taken(end))
    }

    /// The ACL that denies all access.
    fn closed_list(&mut self) -> AclId {
        let loader = &mut self.loader;
        *self.closed_list.get_or_insert_with(|| {
            let nothing = Acl { perms: Perms(0), id: Id::anyone() };
            loader.insert_acl(&AclList::from_entries([nothing].iter()))
        })
    }
}

fn znode_tail(bytes: &[u8]) -> Result<(i64, StatPersisted), DecodeError> {
    let mut reader = Reader::new(bytes);
    let list = reader.i64()?;
    let stat = StatPersisted {
        czxid: Zxid(reader.i64()?),
        mzxid: Zxid(reader.i64()?),
        ctime: WallTime(reader.i64()?),
        mtime: WallTime(reader.i64()?),
        version: reader.i32()?,
        cversion: reader.i32()?,
        aversion: reader.i32()?,
        ephemeral_owner: reader.i64()?,
        pzxid: Zxid(reader.i64()?),
    };
    Ok((list, stat))
}

#[cfg(test)]
#[path = "tests.rs"]
mod tests;
