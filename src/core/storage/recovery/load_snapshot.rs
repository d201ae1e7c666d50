//! Builds the tree and the session table from one snapshot.
//!
//! One thread reads and verifies the snapshot while others decode its znodes. All of them then build the tree.

use std::collections::BTreeMap;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::thread;

use super::options::{Options, Progress};
use crate::ids::{SessionId, Zxid};
use crate::storage::disk::Disk;
use crate::storage::error::StorageError;
use crate::storage::image::ListNumbers;
use crate::storage::image_loader::{Decoder, ImageLoader, Problem};
use crate::storage::snapshot::format::field;
use crate::storage::snapshot::{SnapshotFrame, SnapshotReader};
use crate::tree::Tree;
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
    let mut loader = ImageLoader::new(options.tree);
    let decoders = decode_in_parallel(disk, reader, &mut loader, options.threads, progress)?;
    let finished = loader.finish(decoders, info, &|work| with_helpers(options.threads, work));
    let (tree, sessions) = finished.map_err(|error| StorageError::damaged(&name, 0, error.to_string()))?;
    let comparable = options.tree.digest_enabled && info.digest_version == TxnDigest::VERSION as u32;
    if comparable && tree.view().digest() != info.digest {
        let (found, expected) = (tree.view().digest(), info.digest);
        let what = format!("the tree's digest is {found:x}, the snapshot says {expected:x}");
        return Err(StorageError::damaged(&name, reader.offset(), what));
    }
    Ok((tree, sessions))
}

/// Runs `work` on this thread, and at the same time on as many of `helpers` further ones as can start.
fn with_helpers(helpers: usize, work: &(dyn Fn() + Sync)) {
    thread::scope(|scope| {
        (0..helpers).map_while(|_| thread::Builder::new().spawn_scoped(scope, work).ok()).for_each(drop);
        work();
    });
}

/// Decodes znode frames until the channel closes, and sends each frame back for reuse.
fn decode_frames(
    frames: &flume::Receiver<(SnapshotFrame, Arc<ListNumbers>)>,
    used: &flume::Sender<SnapshotFrame>,
    mut decoder: Decoder,
) -> Result<Decoder, Problem> {
    for (frame, lists) in frames {
        decoder.decode(&frame, &lists)?;
        // Ignore a closed channel: the reading thread may have stopped on corruption.
        let _ = used.send(frame);
    }
    Ok(decoder)
}

/// Decodes the snapshot's frames on up to `threads` other threads, and on this one whenever those are all busy. If
/// several threads fail, returns the error at the lowest file offset.
fn decode_in_parallel(
    disk: &mut dyn Disk,
    reader: &mut SnapshotReader,
    loader: &mut ImageLoader,
    threads: usize,
    progress: &mut dyn FnMut(u64),
) -> Result<Vec<Decoder>, StorageError> {
    // Cap the reserved capacity, because the header's znode count is not verified until the footer is read.
    let znodes_each = usize::try_from(reader.info().znodes).unwrap_or(0).min(1 << 22) / (threads + 1);
    let ends = thread::scope(|scope| {
        // An early return drops the sender, which ends the threads.
        let (frames_in, frames) = flume::bounded(FRAMES_AHEAD_MAX);
        // The decoders return used frames through this channel for reuse. It needs no bound, because the channel
        // above already limits the number of frames.
        let (used_in, used) = flume::unbounded();
        let spawn = |_| {
            let frames = frames.clone();
            let used_in = used_in.clone();
            let decoder = loader.decoder(znodes_each);
            thread::Builder::new().spawn_scoped(scope, move || decode_frames(&frames, &used_in, decoder)).ok()
        };
        let others: Vec<_> = (0..threads).map_while(spawn).collect();
        drop((frames, used_in));
        let mut own = Ok(loader.decoder(znodes_each));
        while let Ok(decoder) = &mut own
            && let Some(frame) = reader.next_frame(disk)?
        {
            progress(reader.offset());
            let decoded = loader.take(&frame).and_then(|lists| {
                let refused = lists.and_then(|lists| frames_in.try_send((frame, Arc::clone(lists))).err());
                let Some((frame, lists)) = refused.map(flume::TrySendError::into_inner) else { return Ok(()) };
                decoder.decode(&frame, &lists).map(|()| reader.recycle(frame))
            });
            own = decoded.and(own);
            used.try_iter().for_each(|frame| reader.recycle(frame));
        }
        drop(frames_in);
        let others = others.into_iter().map(|other| other.join().unwrap_or_else(|panic| resume_unwind(panic)));
        Ok::<_, StorageError>(Vec::from_iter(others.chain([own])))
    })?;
    match ends.iter().filter_map(|end| end.as_ref().err()).min_by_key(|(offset, _)| *offset) {
        Some(&(offset, what)) => Err(StorageError::damaged(reader.name(), offset, what)),
        None => Ok(ends.into_iter().flatten().collect()),
    }
}
