//! Recovery: loads the newest valid snapshot, then replays the log after it.
//!
//! A corrupted snapshot is skipped only if the log can rebuild the state from an older snapshot or from the beginning.
//! Otherwise recovery fails with that snapshot's error. Recovery never modifies the directory.
//!
//! If the log ends before the newest snapshot, its directory is an older copy (`dataLogDir` on another device, restored backups). The snapshot
//! held only what was durable in the log, so the server continues from the snapshot. It has lost the writes that it acknowledged after the
//! snapshot. So the history of a member is in doubt ([`Epochs::in_doubt`]): no election counts its vote until it has a leader's history, or
//! until all voters have answered, as in an ensemble that was restored as a whole. The same holds for a snapshot without any log.
//!
//! Recovery runs in parallel where that pays off. One thread reads and verifies the snapshot while others decode its
//! znodes. Two threads then build the tree ([`Loader::finish_load_by`]). The log is read and verified ahead of the
//! thread that applies it.

mod applied;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread;

use bytes::Bytes;

pub(super) use self::applied::Applied;
use super::core::LogCore;
use super::disk::Disk;
use super::epochs::{self, Epochs};
use super::error::StorageError;
use super::image::{ImageError, ImageRecord, ImageRecords, ListNumbers, RecordKind, decode_znodes, kind_of};
use super::log::format::Position;
use super::log::scan::Records;
use super::log::{LogIndex, LogTail, ReplaySegment};
use super::snapshot::format::{field, installed_name, installed_zxid, snapshot_name, snapshot_zxid};
use super::snapshot::{SnapshotFrame, SnapshotReader};
use crate::ids::{SessionId, Zxid};
use crate::tree::{self, Loader, Part, Tree};
use crate::wire::txn::TxnDigest;

/// Read-ahead limits, in snapshot frames and in log pieces.
const FRAMES_AHEAD_MAX: usize = 32;
const PIECES_AHEAD_MAX: usize = 4;

/// Recovery options.
#[derive(Clone, Debug)]
pub struct Options {
    /// Options of the recovered tree.
    pub tree: tree::Options,
    /// Number of extra decoding threads. With 0, the calling thread does all the work.
    pub threads: usize,
    /// Whether the server is an ensemble member. Only then are the epoch files read.
    pub is_member: bool,
    /// Maximum number of recent records to return as history.
    pub history_records_max: usize,
    /// Maximum total payload of those records, in bytes.
    pub history_bytes_max: usize,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            tree: tree::Options::default(),
            threads: 1,
            is_member: false,
            history_records_max: 0,
            history_bytes_max: 0,
        }
    }
}

/// A progress update from recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// Reading the snapshot of this version.
    Snapshot {
        /// The snapshot's zxid.
        zxid: Zxid,
        /// Bytes read.
        read: u64,
        /// Total bytes.
        len: u64,
    },
    /// Applying the log.
    Log {
        /// The last transaction applied.
        zxid: Zxid,
        /// Transactions applied.
        transactions: u64,
        /// Segments that are not yet read to their end.
        segments_left: usize,
    },
}

/// The result of recovery.
pub struct Recovered {
    /// The newest state.
    pub tree: Tree,
    /// The sessions of that state and their timeouts in ms.
    pub sessions: BTreeMap<SessionId, i32>,
    /// Where the log ends; for [`super::core::LogCore::open`].
    pub tail: LogTail,
    /// The snapshot that recovery started from.
    pub snapshot: Option<Zxid>,
    /// The size of its file; 0 if there was none.
    pub snapshot_len: u64,
    /// Newer snapshots that were damaged and whose contents came from the log instead.
    pub passed_over: Vec<StorageError>,
    /// Transactions applied from the log.
    pub transactions: u64,
    /// The number of transactions after which the tree digest differed from the logged one, and the first such zxid.
    /// Apache also only counts them (`digest_mismatches_count`).
    pub digest_mismatches: (u64, Option<Zxid>),
    /// The saved epochs. Without epoch files, or on a standalone server, both are the epoch of the last zxid.
    pub epochs: Epochs,
    /// The most recent records of the log, oldest first, up to the limits in the options.
    pub history: Vec<(Zxid, Bytes)>,
}

/// Recovers the state from the directory without modifying it.
///
/// `progress` is called periodically on the calling thread, and may read a clock.
///
/// # Errors
/// If acknowledged data would be missing. The error names the file, the offset and the problem.
pub fn recover(
    disk: &mut dyn Disk,
    options: &Options,
    progress: &mut dyn FnMut(Progress),
) -> Result<Recovered, StorageError> {
    let index = LogIndex::read(disk)?;
    let Candidates { snapshots, installed, void } = candidates(disk, &index)?;
    let newest = snapshots.first().map(|(zxid, _)| *zxid);
    let mut passed_over = Vec::new();
    let mut damaged = Vec::new();
    let mut start = None;
    for (zxid, name) in &snapshots {
        // An older snapshot is useless if the log does not reach back to it. Report the newer snapshot's corruption
        // instead.
        if !passed_over.is_empty() && index.replay(*zxid).is_err() {
            break;
        }
        match load_snapshot(disk, name, *zxid, index.log_id, options, progress) {
            Ok(loaded) => {
                start = Some(loaded);
                break;
            }
            Err(StorageError::Disk(error)) => return Err(error.into()),
            Err(damage) => {
                passed_over.push(damage);
                damaged.push(*zxid);
            }
        }
    }
    let start = match start {
        Some(start) => start,
        None => {
            let whole = index.reaches_back_to().is_none_or(|zxid| zxid == Zxid::ZERO);
            if let Some(damage) = passed_over.first().filter(|_| !whole) {
                return Err(damage.clone());
            }
            Start { tree: Tree::new(options.tree), sessions: BTreeMap::new(), zxid: Zxid::ZERO, log_id: None, len: 0 }
        }
    };
    let (snapshot, snapshot_len) = (start.log_id.is_some().then_some(start.zxid), start.len);
    let mut applied = Applied::new(start.tree, start.sessions);
    let mut tail = replay(disk, &index, start.zxid, options, &mut applied, progress)?;
    if let Some(newest) = newest
        && tail.end.zxid < newest
    {
        // The log ends before a snapshot that could not be read.
        return Err(passed_over.swap_remove(0));
    }
    let mut has_lost_log = false;
    if let (None, Some(log_id)) = (tail.log_id, start.log_id) {
        // A snapshot without a log, for example restored by an operator. Continue its log from there.
        tail.log_id = Some(log_id);
        tail.end = Position::start(log_id, start.zxid);
        has_lost_log = true;
    }
    tail.installed = installed;
    tail.damaged = damaged;
    tail.stale.extend(void);
    let history = read_history(disk, &index, &tail, options)?;
    let epochs = if options.is_member {
        let mut found = epochs::read(disk, tail.end.zxid)?;
        if tail.behind_snapshot.is_some() || has_lost_log {
            (found.epochs.in_doubt, found.is_unsaved) = (true, true);
        }
        tail.epochs_unsaved = found.is_unsaved.then_some(found.epochs);
        found.epochs
    } else {
        Epochs { accepted: tail.end.zxid.epoch(), current: tail.end.zxid.epoch(), ..Epochs::default() }
    };
    let Applied { tree, sessions, transactions, digest_mismatches, .. } = applied;
    Ok(Recovered {
        tree,
        sessions,
        tail,
        snapshot,
        snapshot_len,
        passed_over,
        transactions,
        digest_mismatches,
        epochs,
        history,
    })
}

/// Loads one snapshot without the log. Returns the tree, and the sessions with their timeouts in ms.
///
/// # Errors
/// If the snapshot is incomplete or corrupted.
pub fn load(
    disk: &mut dyn Disk,
    zxid: Zxid,
    options: &Options,
    progress: &mut dyn FnMut(Progress),
) -> Result<(Tree, BTreeMap<SessionId, i32>), StorageError> {
    let is_there = |name: &String| disk.list().is_ok_and(|entries| entries.iter().any(|entry| entry.name == *name));
    // After a crash, an installed snapshot may still have its temporary name.
    let name = Some(installed_name(zxid)).filter(is_there).unwrap_or_else(|| snapshot_name(zxid));
    let Start { tree, sessions, .. } = load_snapshot(disk, &name, zxid, None, options, progress)?;
    Ok((tree, sessions))
}

/// Releases the directory, recovers it and reopens it. Use it to get the state after a truncation
/// ([`super::core::Report::Truncated`]). Space accounting restarts from zero.
///
/// # Errors
/// As for [`recover`] and [`LogCore::open`]. No log core owns the directory afterwards.
pub fn reload(
    core: LogCore,
    disk: &mut dyn Disk,
    options: &Options,
    progress: &mut dyn FnMut(Progress),
) -> Result<(LogCore, Recovered), StorageError> {
    let (how, log_id) = (core.options().clone(), core.log_id());
    core.release(disk)?;
    let recovered = recover(disk, options, progress)?;
    let core = LogCore::open(disk, how, &recovered.tail, log_id)?;
    Ok((core, recovered))
}

/// The snapshots that recovery may start from.
struct Candidates {
    /// Newest first, with their file names.
    snapshots: Vec<(Zxid, String)>,
    /// The candidate that was installed but still has its temporary name, if any.
    installed: Option<Zxid>,
    /// Obsolete snapshots of a replaced log.
    void: Vec<String>,
}

fn candidates(disk: &mut dyn Disk, index: &LogIndex) -> Result<Candidates, StorageError> {
    let mut found = Candidates { snapshots: Vec::new(), installed: None, void: Vec::new() };
    let names: Vec<String> = disk.list()?.into_iter().map(|entry| entry.name).collect();
    let own = index.replaced_by().and(index.log_id);
    for name in &names {
        if let (Some(zxid), Some(own)) = (installed_zxid(name), own)
            && SnapshotReader::log_of(disk, name, zxid)? == Some(own)
        {
            found.snapshots.push((zxid, name.clone()));
            found.installed = Some(zxid);
        }
    }
    for name in names {
        let Some(zxid) = snapshot_zxid(&name) else { continue };
        // A snapshot with an unreadable header counts as part of this log, so that its corruption is reported.
        let is_void = match own {
            Some(own) => SnapshotReader::log_of(disk, &name, zxid)?.is_some_and(|log_id| log_id != own),
            None => false,
        };
        if is_void {
            found.void.push(name);
        } else {
            found.snapshots.push((zxid, name));
        }
    }
    found.snapshots.sort_by(|(a, _), (b, _)| b.cmp(a));
    Ok(found)
}

/// Reads the most recent records, up to the limits in the options, going backwards segment by segment.
fn read_history(
    disk: &mut dyn Disk,
    index: &LogIndex,
    tail: &LogTail,
    options: &Options,
) -> Result<Vec<(Zxid, Bytes)>, StorageError> {
    let mut newest_first: Vec<(Zxid, Bytes)> = Vec::new();
    let mut left = options.history_bytes_max;
    let mut end = Some(tail.end);
    for info in index.segments.iter().rev() {
        // The newest segment with a header may never have been used. The log then ends in an earlier one.
        let Some(through) = end.filter(|end| end.sequence == info.header.sequence) else { continue };
        end = Some(info.header.previous);
        if newest_first.len() >= options.history_records_max || left == 0 {
            break;
        }
        let frames = index.frames(disk, info, through)?;
        for records in frames.iter().rev() {
            let mut of_frame: Vec<(Zxid, Bytes)> =
                Records::new(records, 0).map(|record| (record.zxid, records.slice_ref(record.payload))).collect();
            while newest_first.len() < options.history_records_max
                && let Some((zxid, payload)) = of_frame.pop()
            {
                let Some(rest) = left.checked_sub(payload.len()) else {
                    left = 0;
                    break;
                };
                left = rest;
                newest_first.push((zxid, payload));
            }
            if left == 0 {
                break;
            }
        }
    }
    newest_first.reverse();
    Ok(newest_first)
}

/// The state that the replay starts from.
struct Start {
    tree: Tree,
    sessions: BTreeMap<SessionId, i32>,
    zxid: Zxid,
    /// The snapshot's log id, or `None` without a snapshot.
    log_id: Option<u64>,
    /// The size of the snapshot file.
    len: u64,
}

fn load_snapshot(
    disk: &mut dyn Disk,
    name: &str,
    zxid: Zxid,
    log_id: Option<u64>,
    options: &Options,
    progress: &mut dyn FnMut(Progress),
) -> Result<Start, StorageError> {
    let len = disk.list()?.iter().find(|entry| entry.name == name).map_or(0, |entry| entry.len);
    let mut reader = SnapshotReader::open_named(disk, name, zxid)?;
    let result = match (log_id, reader.log_id()) {
        (Some(expected), Some(found)) if expected != found => Err(StorageError::Foreign {
            file: name.to_owned(),
            offset: field::LOG_ID as u64,
            what: format!("its log id is {found:016x}, but the segments have {expected:016x}"),
        }),
        _ => load_frames(disk, &mut reader, options, &mut |read| progress(Progress::Snapshot { zxid, read, len })),
    };
    let log_id = reader.log_id();
    reader.close(disk);
    result.map(|(tree, sessions)| Start { tree, sessions, zxid, log_id, len })
}

fn load_frames(
    disk: &mut dyn Disk,
    reader: &mut SnapshotReader,
    options: &Options,
    progress: &mut dyn FnMut(u64),
) -> Result<(Tree, BTreeMap<SessionId, i32>), StorageError> {
    let name = reader.name().to_owned();
    let info = reader.info();
    let mut load = Load {
        name: &name,
        loader: Loader::new(options.tree),
        sessions: BTreeMap::new(),
        lists: Arc::default(),
        kind: RecordKind::Sessions,
        counts: [0; 3],
    };
    // The footer has not confirmed the header's count yet, so cap the reservation.
    let znodes = usize::try_from(info.znodes).unwrap_or(0).min(1 << 22);
    let new_part = |loader: &Loader| {
        let mut part = loader.part();
        part.reserve(znodes / options.threads.max(1));
        part
    };
    if options.threads == 0 {
        let mut part = new_part(&load.loader);
        while let Some(frame) = reader.next_frame(disk)? {
            progress(reader.offset());
            if !load.take_small(&frame)? {
                decode_znodes(frame.payload(), &load.lists, &mut part)
                    .map_err(|problem| load.damaged(frame.offset, problem))?;
            }
            reader.recycle(frame);
        }
        load.insert(part)?;
    } else {
        // If several decoders fail, the error at the lowest offset is reported.
        let decoded = thread::scope(|scope| {
            let (frames_in, frames) = flume::bounded::<(SnapshotFrame, Arc<ListNumbers>)>(FRAMES_AHEAD_MAX);
            // Bounded in practice: only frames sent through the bounded channel come back.
            let (used_in, used) = flume::unbounded::<SnapshotFrame>();
            let decoders: Vec<_> = (0..options.threads)
                .map(|_| {
                    let (frames, used_in, part) = (frames.clone(), used_in.clone(), new_part(&load.loader));
                    scope.spawn(move || decode_frames(&frames, &used_in, part))
                })
                .collect();
            drop((frames, used_in));
            // The sender is dropped on every exit path, so that the decoders end.
            let frames_in = frames_in;
            while let Some(frame) = reader.next_frame(disk)? {
                progress(reader.offset());
                if load.take_small(&frame)? {
                    continue;
                }
                // Sending fails if all decoders have failed. Their errors are collected below.
                if frames_in.send((frame, Arc::clone(&load.lists))).is_err() {
                    break;
                }
                used.try_iter().for_each(|frame| reader.recycle(frame));
            }
            drop(frames_in);
            let ends = decoders.into_iter().map(|decoder| match decoder.join() {
                Ok(part) => part,
                Err(panic) => std::panic::resume_unwind(panic),
            });
            Ok::<Vec<Decoded>, StorageError>(ends.collect())
        })?;
        let mut problems = Vec::new();
        for end in decoded {
            match end {
                Ok(part) => load.insert(part)?,
                Err(problem) => problems.push(problem),
            }
        }
        if let Some((offset, problem)) = problems.into_iter().min_by_key(|(offset, _)| *offset) {
            return Err(load.damaged(offset, problem));
        }
    }
    if load.counts != [info.sessions, info.acls, info.znodes] {
        return Err(StorageError::damaged(&name, 0, "the record counts do not match the header"));
    }
    let Load { loader, sessions, .. } = load;
    let tree = match options.threads {
        0 => loader.finish_load(info.zxid),
        _ => loader.finish_load_by(info.zxid, &|one, other| {
            thread::scope(|scope| {
                scope.spawn(other);
                one();
            });
        }),
    };
    let tree = tree.map_err(|error| StorageError::damaged(&name, 0, error.to_string()))?;
    let comparable = options.tree.digest_enabled && info.digest_version == TxnDigest::VERSION as u32;
    if comparable && tree.view().digest() != info.digest {
        let (found, expected) = (tree.view().digest(), info.digest);
        let what = format!("the tree's digest is {found:x}, the snapshot says {expected:x}");
        return Err(StorageError::damaged(&name, reader.offset(), what));
    }
    Ok((tree, sessions))
}

/// The znodes that a thread decoded, or the offset of the failing frame and the error.
type Decoded = Result<Part, (u64, ImageError)>;

/// Decodes znode frames until the channel closes, and sends each frame back for reuse.
fn decode_frames(
    frames: &flume::Receiver<(SnapshotFrame, Arc<ListNumbers>)>,
    used: &flume::Sender<SnapshotFrame>,
    mut part: Part,
) -> Decoded {
    for (frame, lists) in frames {
        decode_znodes(frame.payload(), &lists, &mut part).map_err(|problem| (frame.offset, problem))?;
        // The reader may have stopped on corruption.
        let _ = used.send(frame);
    }
    Ok(part)
}

/// A tree that is being loaded.
struct Load<'a> {
    name: &'a str,
    loader: Loader,
    sessions: BTreeMap<SessionId, i32>,
    lists: Arc<ListNumbers>,
    kind: RecordKind,
    /// Sessions, lists, znodes.
    counts: [u64; 3],
}

impl Load<'_> {
    fn damaged(&self, offset: u64, (at, what): ImageError) -> StorageError {
        StorageError::damaged(self.name, offset + (field::PAYLOAD + at) as u64, what)
    }

    /// Loads a frame of sessions or ACLs. Returns `false` for a frame of znodes.
    fn take_small(&mut self, frame: &SnapshotFrame) -> Result<bool, StorageError> {
        let error = |load: &Self, error| load.damaged(frame.offset, error);
        let Some(kind) = kind_of(frame.payload()).map_err(|problem| error(self, problem))? else { return Ok(true) };
        if kind < self.kind {
            return Err(error(self, (0, "records out of order")));
        }
        self.kind = kind;
        if kind == RecordKind::Znodes {
            return Ok(false);
        }
        for record in ImageRecords::new(frame.payload()) {
            match record.map_err(|problem| error(self, problem))? {
                ImageRecord::Session { session, timeout_ms } => {
                    self.sessions.insert(session, timeout_ms);
                    self.counts[0] += 1;
                }
                ImageRecord::List { number, list } => {
                    let id = self.loader.insert_acl(&list);
                    Arc::make_mut(&mut self.lists).insert(number, id);
                    self.counts[1] += 1;
                }
                ImageRecord::Znode { .. } => {
                    return Err(error(self, (0, "records of several kinds in one frame")));
                }
            }
        }
        Ok(true)
    }

    fn insert(&mut self, part: Part) -> Result<(), StorageError> {
        self.counts[2] += part.len() as u64;
        self.loader.insert_part(part).map_err(|problem| StorageError::damaged(self.name, 0, problem.to_string()))
    }
}

fn replay(
    disk: &mut dyn Disk,
    index: &LogIndex,
    from: Zxid,
    options: &Options,
    applied: &mut Applied,
    progress: &mut dyn FnMut(Progress),
) -> Result<LogTail, StorageError> {
    let mut replay = index.replay(from)?;
    let mut apply = |piece: &ReplaySegment, segments_left: usize| {
        applied.segment(piece)?;
        let zxid = applied.tree.view().zxid();
        progress(Progress::Log { zxid, transactions: applied.transactions, segments_left });
        Ok::<(), StorageError>(())
    };
    if options.threads == 0 {
        while let Some(piece) = replay.next_piece(disk)? {
            apply(&piece, replay.remaining())?;
            replay.recycle(piece);
        }
        return replay.finish(disk);
    }
    thread::scope(|scope| {
        let (pieces_in, pieces) = flume::bounded::<(ReplaySegment, usize)>(PIECES_AHEAD_MAX);
        // Bounded in practice: only pieces sent through the bounded channel come back.
        let (used_in, used) = flume::unbounded::<ReplaySegment>();
        let reading = scope.spawn(move || {
            while let Some(piece) = replay.next_piece(disk)? {
                if pieces_in.send((piece, replay.remaining())).is_err() {
                    // The applying thread failed on a record and reports the error.
                    return Ok(None);
                }
                used.try_iter().for_each(|piece| replay.recycle(piece));
            }
            drop(pieces_in);
            replay.finish(disk).map(Some)
        });
        let mut result = Ok(());
        for (piece, left) in &pieces {
            result = apply(&piece, left);
            if result.is_err() {
                break;
            }
            // The reader may have stopped on corruption.
            let _ = used_in.send(piece);
        }
        drop(pieces);
        let tail = match reading.join() {
            Ok(tail) => tail,
            Err(panic) => std::panic::resume_unwind(panic),
        };
        // Report an apply error first, because any read-ahead error is later in the log.
        result?;
        Ok(tail?.expect("the whole log was read, or one of the two sides failed"))
    })
}

#[cfg(test)]
mod tests {
    mod behind;

    use super::super::core::{self, Command, KEPT_SUFFIX, LogCore};
    use super::super::epochs::EpochChange;
    use super::super::image::ImageSource;
    use super::super::log::BatchBuilder;
    use super::super::sim_disk::SimDisk;
    use super::super::snapshot::snapshot_name;
    use super::*;
    use crate::ids::Epoch;
    use crate::time::WallTime;
    use crate::tree::View;
    use crate::wire::acl::{Acl, AclList, Id, Perms};
    use crate::wire::error_code::ErrorCode;
    use crate::wire::op::OpCode;
    use crate::wire::txn::{CreateKind, CreateTxn, Txn, TxnHeader, TxnRecord};

    fn settle(core: &mut LogCore, disk: &mut SimDisk) {
        let mut done = Vec::new();
        loop {
            let again = core.step(disk);
            while core.poll_report().is_some() {}
            disk.wait(true, &mut done).expect("no fault");
            if done.is_empty() && !again {
                return;
            }
            done.drain(..).for_each(|completion| core.complete(completion));
        }
    }

    /// Everything that a client could see.
    fn contents(view: &View) -> Vec<String> {
        let mut lines: Vec<String> = view
            .iter()
            .map(|znode| {
                let (acl, children) = (&view.acl(znode.acl_id()).list, znode.num_children());
                format!("{} {:?} {acl:?} {:?} {children}", znode.path(), znode.data(), znode.persisted())
            })
            .collect();
        lines.sort_unstable();
        lines
    }

    #[test]
    fn every_kind_of_znode_comes_back_from_a_snapshot_and_from_the_log() {
        let mut disk = SimDisk::new(3);
        let empty = recover(&mut disk.clone(), &Options::default(), &mut |_| {}).expect("an empty folder");
        let Recovered { mut tree, tail, .. } = empty;
        let mut core = LogCore::open(&mut disk, core::Options::default(), &tail, 9).expect("no fault");
        let mut zxid = Zxid::ZERO;
        let reader = Acl { perms: Perms(1), id: Id::new("digest", "reader:secret") };
        let lists = [AclList::OPEN, AclList::READ_ONLY, AclList::from_entries([reader].iter())];
        let kinds = [CreateKind::Persistent, CreateKind::Ephemeral, CreateKind::Container, CreateKind::Ttl(60_000)];
        let mut sessions = BTreeMap::new();
        for round in 0..3_i32 {
            let mut builder = BatchBuilder::new();
            let mut log = |op, session, txn: Txn<'_>, tree: &mut Tree| {
                zxid = zxid.next();
                let header = TxnHeader { session: SessionId(session), cxid: 1, zxid, time: WallTime(zxid.0), op };
                tree.apply(&header, &txn, &mut Vec::new());
                let digest = Some(TxnDigest { version: TxnDigest::VERSION, tree: tree.view().digest() });
                let mut bytes = Vec::new();
                TxnRecord { header, txn, digest }.encode(&mut bytes);
                builder.push(zxid, &bytes);
            };
            for session in 1..4 {
                let session = i64::from(round * 10 + session);
                log(OpCode::CREATE_SESSION, session, Txn::CreateSession { timeout_ms: 4000 }, &mut tree);
                sessions.insert(SessionId(session), 4000);
            }
            for number in 0..400_usize {
                let kind = kinds[number % 4];
                let op = match kind {
                    CreateKind::Container => OpCode::CREATE_CONTAINER,
                    CreateKind::Ttl(_) => OpCode::CREATE_TTL,
                    _ => OpCode::CREATE,
                };
                let data = vec![number as u8; number % 300];
                let create = CreateTxn {
                    path: format!("/r{round}-{number}").into(),
                    data: (number % 7 > 0).then_some(&data),
                    acl: lists[number % 3].borrowed(),
                    kind,
                    parent_cversion: round * 400 + number as i32 + 1,
                };
                log(op, i64::from(round * 10 + 2), Txn::Create(create), &mut tree);
            }
            let gone = i64::from(round * 10 + 1);
            log(OpCode::CLOSE_SESSION, gone, Txn::CloseSession { paths: Some(Vec::new()) }, &mut tree);
            sessions.remove(&SessionId(gone));
            core.handle(Command::Append(builder.finish().expect("some records")));
            if round == 1 {
                let sessions = sessions.iter().map(|(&session, &timeout_ms)| (session, timeout_ms)).collect();
                core.handle(Command::Snapshot(Box::new(ImageSource::new(tree.cut(), sessions))));
            }
            settle(&mut core, &mut disk);
        }
        let snapshot = core.snapshots()[0];
        for threads in [0, 1, 3] {
            let how = Options { threads, ..Options::default() };
            let from_snapshot = recover(&mut disk.clone(), &how, &mut |_| {}).expect("a sound folder");
            assert_eq!(from_snapshot.snapshot, Some(snapshot));
            let logged = SimDisk::with_files(disk.files());
            logged.lose(&snapshot_name(snapshot));
            let from_log = recover(&mut logged.clone(), &how, &mut |_| {}).expect("the whole log is there");
            assert_eq!((from_log.snapshot, from_log.snapshot_len), (None, 0));
            assert!(from_snapshot.snapshot_len > 1000, "{} bytes", from_snapshot.snapshot_len);
            for recovered in [from_snapshot, from_log] {
                assert_eq!(recovered.tree.view().zxid(), zxid);
                assert_eq!(recovered.digest_mismatches, (0, None));
                assert_eq!(recovered.sessions, sessions);
                assert_eq!(contents(recovered.tree.view()), contents(tree.view()));
            }
        }
    }

    /// ZOOKEEPER-4643: receiving a leader's transactions does not mean that a new member took part in their epoch.
    #[test]
    fn a_new_member_that_stops_within_its_first_history_is_in_no_epoch_yet() {
        let mut disk = SimDisk::new(3);
        let how = Options { is_member: true, history_records_max: 2, history_bytes_max: 1000, ..Options::default() };
        let empty = recover(&mut disk.clone(), &how, &mut |_| {}).expect("an empty folder");
        let mut core = LogCore::open(&mut disk, core::Options::default(), &empty.tail, 9).expect("no fault");
        core.handle(Command::SaveEpochs(EpochChange { accepted: Some(Epoch(5)), ..EpochChange::default() }));
        let mut builder = BatchBuilder::new();
        let mut records = Vec::new();
        for counter in 1..4 {
            let zxid = Zxid::new(Epoch(5), counter);
            let header = TxnHeader { session: SessionId(1), cxid: 1, zxid, time: WallTime(1), op: OpCode::ERROR };
            let mut bytes = Vec::new();
            TxnRecord { header, txn: Txn::Error { err: ErrorCode::NO_NODE }, digest: None }.encode(&mut bytes);
            builder.push(zxid, &bytes);
            records.push((zxid, Bytes::from(bytes)));
        }
        core.handle(Command::Append(builder.finish().expect("some records")));
        settle(&mut core, &mut disk);
        let recovered = recover(&mut disk.crash_image(4), &how, &mut |_| {}).expect("sound");
        assert_eq!(recovered.epochs, Epochs { accepted: Epoch(5), ..Epochs::default() });
        assert_eq!(recovered.history, records[1..]);
        let all = Options { history_records_max: 100, ..how };
        assert_eq!(recover(&mut disk, &all, &mut |_| {}).expect("sound").history, records);
        let few = Options { history_bytes_max: records[0].1.len() * 2 - 1, ..all };
        assert_eq!(recover(&mut disk, &few, &mut |_| {}).expect("sound").history, records[2..]);
        // A standalone server takes part in no epoch and writes no epoch files.
        let mut disk = SimDisk::new(3);
        let empty = recover(&mut disk.clone(), &Options::default(), &mut |_| {}).expect("an empty folder");
        LogCore::open(&mut disk, core::Options::default(), &empty.tail, 9).expect("no fault");
        assert!(disk.files().is_empty());
    }

    /// Creates a new znode at the next zxid.
    fn create(tree: &mut Tree, path: &str) -> (Zxid, Vec<u8>) {
        let zxid = tree.view().zxid().next();
        let header = TxnHeader { session: SessionId(1), cxid: 1, zxid, time: WallTime(zxid.0), op: OpCode::CREATE };
        let acl = AclList::OPEN;
        let kind = CreateKind::Persistent;
        let create =
            CreateTxn { path: path.into(), data: Some(b"data"), acl: acl.borrowed(), kind, parent_cversion: 1 };
        let txn = Txn::Create(create);
        tree.apply(&header, &txn, &mut Vec::new());
        let mut bytes = Vec::new();
        TxnRecord { header, txn, digest: None }.encode(&mut bytes);
        (zxid, bytes)
    }

    /// A replaced state may have snapshots newer than the leader's. They are obsolete once the new log exists, even if
    /// a power failure prevents their removal.
    #[test]
    fn snapshots_of_a_replaced_log_are_void() {
        let how = core::Options { segment_len: 64 << 10, record_len_max: 6000, ..core::Options::default() };
        let mut old = SimDisk::new(3);
        let Recovered { mut tree, tail, .. } =
            recover(&mut old.clone(), &Options::default(), &mut |_| {}).expect("an empty folder");
        let mut core = LogCore::open(&mut old, how.clone(), &tail, 9).expect("no fault");
        for number in 1..=3 {
            let (zxid, record) = create(&mut tree, &format!("/old-{number}"));
            let mut builder = BatchBuilder::new();
            builder.push(zxid, &record);
            core.handle(Command::Append(builder.finish().expect("a record")));
            settle(&mut core, &mut old);
            core.handle(Command::Snapshot(Box::new(ImageSource::new(tree.cut(), Vec::new()))));
            settle(&mut core, &mut old);
        }
        assert_eq!(core.snapshots(), [Zxid(1), Zxid(2), Zxid(3)]);
        let mut others = Tree::new(tree::Options::default());
        create(&mut others, "/new-1");
        create(&mut others, "/new-2");
        let mut with_void = 0;
        for operations in 0.. {
            let mut disk = old.restart();
            let Recovered { tail, .. } = recover(&mut disk.clone(), &Options::default(), &mut |_| {}).expect("sound");
            let mut core = LogCore::open(&mut disk, how.clone(), &tail, 9).expect("no fault");
            settle(&mut core, &mut disk);
            disk.cut_power_after(disk.operations() + operations);
            let source = Box::new(ImageSource::new(others.cut(), Vec::new()));
            core.handle(Command::Install { source, log_id: 10 });
            settle(&mut core, &mut disk);
            for seed in 0..20 {
                let mut image = disk.crash_image(seed);
                let found = recover(&mut image.clone(), &Options::default(), &mut |_| {})
                    .unwrap_or_else(|error| panic!("power off behind {operations} operations, image {seed}: {error}"));
                if found.tail.log_id == Some(9) {
                    assert_eq!(contents(found.tree.view()), contents(tree.view()));
                    continue;
                }
                assert_eq!(contents(found.tree.view()), contents(others.view()));
                let has_old = |disk: &SimDisk| disk.files().contains_key(&snapshot_name(Zxid(3)));
                with_void += u32::from(has_old(&image));
                let mut core = LogCore::open(&mut image, how.clone(), &found.tail, 11).expect("no fault");
                settle(&mut core, &mut image);
                assert!(!has_old(&image), "they go when the folder is opened");
                assert_eq!(core.snapshots(), [Zxid(2)]);
                let kept = image.crash_image(seed).files().into_iter();
                let kept = kept.filter_map(|(name, bytes)| Some((name.strip_suffix(KEPT_SUFFIX)?.to_owned(), bytes)));
                let old = recover(&mut SimDisk::with_files(kept), &Options::default(), &mut |_| {});
                let old =
                    old.unwrap_or_else(|error| panic!("the old state, {operations} operations, image {seed}: {error}"));
                assert_eq!(
                    contents(old.tree.view()),
                    contents(tree.view()),
                    "the old state is whole under its old names"
                );
            }
            if !disk.is_cut() {
                break;
            }
        }
        assert!(with_void > 20, "{with_void} images had both logs' snapshots");
    }

    /// ZOOKEEPER-3231: corrupted snapshots counted as retained, and the only valid one was purged.
    #[test]
    fn damaged_snapshots_do_not_count_and_go_when_enough_good_ones_are_there() {
        let how = core::Options { segment_len: 64 << 10, record_len_max: 6000, ..core::Options::default() };
        assert_eq!(how.snapshots_retained, 3);
        let mut disk = SimDisk::new(3);
        let mut tree = Tree::new(tree::Options::default());
        // Starts, writes and takes a snapshot. Returns the valid and the corrupted snapshots.
        let mut run = |disk: &mut SimDisk| {
            let found = recover(&mut disk.clone(), &Options::default(), &mut |_| {}).expect("nothing is lost");
            assert_eq!(contents(found.tree.view()), contents(tree.view()));
            let mut core = LogCore::open(disk, how.clone(), &found.tail, 9).expect("no fault");
            let path = format!("/behind-{}", tree.view().zxid().0);
            let (zxid, record) = create(&mut tree, &path);
            let mut builder = BatchBuilder::new();
            builder.push(zxid, &record);
            core.handle(Command::Append(builder.finish().expect("a record")));
            core.handle(Command::Snapshot(Box::new(ImageSource::new(tree.cut(), Vec::new()))));
            settle(&mut core, disk);
            let damaged = disk.files().into_keys().filter(|name| name.ends_with(".damaged")).count();
            (core.snapshots().to_vec(), damaged)
        };
        (0..3).for_each(|_| drop(run(&mut disk)));
        for zxid in [2, 3] {
            disk.damage(&snapshot_name(Zxid(zxid)), |bytes| bytes[5000] ^= 1);
        }
        assert_eq!(run(&mut disk), (vec![Zxid(1), Zxid(4)], 2), "the operator may want to look at them");
        // Recovery no longer reads these snapshots, but they remain known as corrupted.
        assert_eq!(run(&mut disk), (vec![Zxid(1), Zxid(4), Zxid(5)], 0));
        assert!(!disk.files().into_keys().any(|name| name.contains("damaged")));
        assert_eq!(run(&mut disk), (vec![Zxid(4), Zxid(5), Zxid(6)], 0));
    }

    #[test]
    fn a_record_that_is_no_transaction_is_named() {
        let mut disk = SimDisk::new(3);
        let empty = recover(&mut disk.clone(), &Options::default(), &mut |_| {}).expect("an empty folder");
        let mut core = LogCore::open(&mut disk, core::Options::default(), &empty.tail, 9).expect("no fault");
        let mut builder = BatchBuilder::new();
        builder.push(Zxid(1), b"not a transaction");
        core.handle(Command::Append(builder.finish().expect("one record")));
        settle(&mut core, &mut disk);
        let error = recover(&mut disk, &Options::default(), &mut |_| {}).err().expect("it cannot be applied");
        assert!(matches!(error, StorageError::Unusable { zxid: Zxid(1), offset: 4608, .. }), "{error}");
    }
}
