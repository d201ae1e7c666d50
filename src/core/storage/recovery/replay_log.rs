//! Replays the transaction log on top of the loaded snapshot during recovery. A second thread reads and verifies the
//! log ahead of the thread that applies it.

use std::thread;

use super::applied::Applied;
use super::options::{Options, Progress};
use crate::ids::Zxid;
use crate::storage::disk::Disk;
use crate::storage::error::StorageError;
use crate::storage::log::{LogIndex, LogRepairs, LogTail, Replay, ReplaySegment};

/// Maximum number of pieces of the log that are read but not yet applied.
const PIECES_AHEAD_MAX: usize = 4;

/// Applies all records after `from`, and returns the end of the log.
pub(super) fn replay_log(
    disk: &mut dyn Disk,
    index: &LogIndex,
    from: Zxid,
    options: &Options,
    applied: &mut Applied,
    progress: &mut dyn FnMut(Progress),
) -> Result<(LogTail, LogRepairs), StorageError> {
    let mut replay = index.replay(from)?;
    let mut apply = |piece: &ReplaySegment, segments_left: usize| {
        applied.segment(piece)?;
        let zxid = applied.tree.view().zxid();
        progress(Progress::Log { zxid, transactions: applied.transactions, segments_left });
        Ok::<(), StorageError>(())
    };
    if options.threads > 0 {
        apply_with_read_ahead(disk, &mut replay, &mut apply)?;
    }
    while let Some(piece) = replay.next_piece(disk)? {
        apply(&piece, replay.remaining())?;
        replay.recycle(piece);
    }
    replay.finish(disk)
}

/// Applies all pieces while a second thread reads them. If that thread cannot start, leaves them all in `replay`.
fn apply_with_read_ahead(
    disk: &mut dyn Disk,
    replay: &mut Replay<'_>,
    apply: &mut dyn FnMut(&ReplaySegment, usize) -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    thread::scope(|scope| {
        let (pieces_in, pieces) = flume::bounded::<(ReplaySegment, usize)>(PIECES_AHEAD_MAX);
        // This channel returns applied pieces to the reading thread for reuse. It needs no bound, because the channel
        // above already limits the number of pieces.
        let (used_in, used) = flume::unbounded::<ReplaySegment>();
        let reading = thread::Builder::new().spawn_scoped(scope, move || {
            while let Some(piece) = replay.next_piece(disk)? {
                if pieces_in.send((piece, replay.remaining())).is_err() {
                    // The other thread could not apply a record, and will report that error itself.
                    break;
                }
                used.try_iter().for_each(|piece| replay.recycle(piece));
            }
            Ok(())
        });
        let Ok(reading) = reading else { return Ok(()) };
        let mut result = Ok(());
        for (piece, left) in &pieces {
            result = apply(&piece, left);
            if result.is_err() {
                break;
            }
            // Ignore a closed channel: the reading thread may have stopped on corruption.
            let _ = used_in.send(piece);
        }
        drop(pieces);
        let read = reading.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        // If both threads failed, report the applying thread's error, because it concerns an earlier position in the
        // log.
        result.and(read)
    })
}
