//! Builds the tree and the session table from one snapshot.
//!
//! One thread reads and verifies the snapshot while others decode its znodes. Two threads then build the tree
//! ([`Loader::finish_load_by`]).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread;

use super::options::{Options, Progress};
use crate::ids::{SessionId, Zxid};
use crate::storage::disk::Disk;
use crate::storage::error::StorageError;
use crate::storage::image::{ImageError, ImageRecord, ImageRecords, ListNumbers, RecordKind, decode_znodes, kind_of};
use crate::storage::snapshot::format::field;
use crate::storage::snapshot::{SnapshotFrame, SnapshotReader};
use crate::tree::{Loader, Part, Tree};
use crate::wire::txn::TxnDigest;

/// Maximum number of frames that the reader may read ahead of the decoders.
const FRAMES_AHEAD_MAX: usize = 32;

/// The state that the replay starts from.
pub(super) struct Start {
    pub(super) tree: Tree,
    pub(super) sessions: BTreeMap<SessionId, i32>,
    pub(super) zxid: Zxid,
    /// The snapshot's log id, or `None` without a snapshot.
    pub(super) log_id: Option<u64>,
    /// The size of the snapshot file.
    pub(super) len: u64,
    pub(super) is_fuzzy: bool,
}

/// Loads the snapshot in the file `name`. If `log_id` is given, the snapshot must belong to that log.
pub(super) fn load_snapshot(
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
    let (log_id, is_fuzzy) = (reader.log_id(), reader.info().is_fuzzy);
    reader.close(disk);
    result.map(|(tree, sessions)| Start { tree, sessions, zxid, log_id, len, is_fuzzy })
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
        // Cap the reserved capacity, because the header's znode count is not verified until the footer is read.
        znodes_per_part: usize::try_from(info.znodes).unwrap_or(0).min(1 << 22) / options.threads.max(1),
    };
    load.decode_in_parallel(disk, reader, options.threads, progress)?;
    if load.counts != [info.sessions, info.acls, info.znodes] {
        return Err(StorageError::damaged(&name, 0, "the record counts do not match the header"));
    }
    let Load { loader, sessions, .. } = load;
    let tree = match options.threads {
        0 => loader.finish_load(info.zxid),
        _ => loader.finish_load_by(info.zxid, &in_parallel),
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

/// Runs both closures at once, or one after the other if no thread can start.
fn in_parallel(one: &mut (dyn FnMut() + Send), other: &mut (dyn FnMut() + Send)) {
    let has_thread = thread::scope(|scope| {
        let spawned = thread::Builder::new().spawn_scoped(scope, &mut *other);
        one();
        spawned.is_ok()
    });
    if !has_thread {
        other();
    }
}

/// The result of one decoding thread. On success, it holds the decoded znodes. On failure, it holds the problem.
type Decoded = Result<Part, Problem>;

/// An offset in the file, and what is wrong there.
type Problem = (u64, &'static str);

/// Adds the znodes of a frame to `part`. A compressed frame is expanded into `buffer`.
fn decode_frame(
    frame: &SnapshotFrame,
    lists: &ListNumbers,
    part: &mut Part,
    buffer: &mut Vec<u8>,
) -> Result<(), Problem> {
    let decoded = frame.payload(buffer).and_then(|payload| decode_znodes(payload, lists, part));
    decoded.map_err(|(at, what)| (frame.offset_of(at), what))
}

/// Decodes znode frames until the channel closes, and sends each frame back for reuse.
fn decode_frames(
    frames: &flume::Receiver<(SnapshotFrame, Arc<ListNumbers>)>,
    used: &flume::Sender<SnapshotFrame>,
    mut part: Part,
) -> Decoded {
    let mut buffer = Vec::new();
    for (frame, lists) in frames {
        decode_frame(&frame, &lists, &mut part, &mut buffer)?;
        // Ignore a closed channel: the reading thread may have stopped on corruption.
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
    /// The number of sessions, ACLs and znodes loaded so far.
    counts: [u64; 3],
    /// The number of znodes for which each decoder reserves memory in advance.
    znodes_per_part: usize,
}

impl Load<'_> {
    fn new_part(&self) -> Part {
        let mut part = self.loader.part();
        part.reserve(self.znodes_per_part);
        part
    }

    fn decode(
        &mut self,
        disk: &mut dyn Disk,
        reader: &mut SnapshotReader,
        progress: &mut dyn FnMut(u64),
    ) -> Result<(), StorageError> {
        let mut part = self.new_part();
        let mut buffer = Vec::new();
        while let Some(frame) = reader.next_frame(disk)? {
            progress(reader.offset());
            if !self.load_small(&frame)? {
                decode_frame(&frame, &self.lists, &mut part, &mut buffer).map_err(|problem| self.damaged(problem))?;
            }
            reader.recycle(frame);
        }
        self.insert(part)
    }

    /// Decodes the snapshot's frames on up to `threads` other threads, or on this one if none starts. If several
    /// threads fail, returns the error at the lowest file offset.
    fn decode_in_parallel(
        &mut self,
        disk: &mut dyn Disk,
        reader: &mut SnapshotReader,
        threads: usize,
        progress: &mut dyn FnMut(u64),
    ) -> Result<(), StorageError> {
        let decoded = thread::scope(|scope| {
            let (frames_in, frames) = flume::bounded::<(SnapshotFrame, Arc<ListNumbers>)>(FRAMES_AHEAD_MAX);
            // The decoders return used frames through this channel for reuse. It needs no bound, because the channel
            // above already limits the number of frames.
            let (used_in, used) = flume::unbounded::<SnapshotFrame>();
            let decoders: Vec<_> = (0..threads)
                .map_while(|_| {
                    let (frames, used_in, part) = (frames.clone(), used_in.clone(), self.new_part());
                    thread::Builder::new().spawn_scoped(scope, move || decode_frames(&frames, &used_in, part)).ok()
                })
                .collect();
            if decoders.is_empty() {
                return self.decode(disk, reader, progress).map(|()| Vec::new());
            }
            drop((frames, used_in));
            // Move the sender into this closure, so that even an early return drops the sender. The decoder threads
            // keep running until the sender is dropped.
            let frames_in = frames_in;
            while let Some(frame) = reader.next_frame(disk)? {
                progress(reader.offset());
                if self.load_small(&frame)? {
                    continue;
                }
                // Sending fails if all decoders have failed. Their errors are collected below.
                if frames_in.send((frame, Arc::clone(&self.lists))).is_err() {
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
                Ok(part) => self.insert(part)?,
                Err(problem) => problems.push(problem),
            }
        }
        if let Some(problem) = problems.into_iter().min_by_key(|(offset, _)| *offset) {
            return Err(self.damaged(problem));
        }
        Ok(())
    }

    fn damaged(&self, (offset, what): Problem) -> StorageError {
        StorageError::damaged(self.name, offset, what)
    }

    /// Loads a frame of sessions or ACLs and returns `true`. For a frame of znodes, loads nothing and returns `false`.
    fn load_small(&mut self, frame: &SnapshotFrame) -> Result<bool, StorageError> {
        // The znodes come last. Their decoders expand the frames, and refuse records of any other kind.
        if self.kind == RecordKind::Znodes {
            return Ok(false);
        }
        let error = |load: &Self, (at, what): ImageError| load.damaged((frame.offset_of(at), what));
        let mut buffer = Vec::new();
        let payload = frame.payload(&mut buffer).map_err(|problem| error(self, problem))?;
        let Some(kind) = kind_of(payload).map_err(|problem| error(self, problem))? else { return Ok(true) };
        if kind < self.kind {
            return Err(error(self, (0, "records out of order")));
        }
        self.kind = kind;
        if kind == RecordKind::Znodes {
            return Ok(false);
        }
        for record in ImageRecords::new(payload) {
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
