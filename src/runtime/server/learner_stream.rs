//! Bulk transfers to a learner: ranges of the log, and snapshots of the leader's state.
//!
//! Each transfer has its own thread, because neither the log core nor the replica may block on a transfer. The number
//! of threads is limited, and a slow learner can occupy one for a long time. So some threads are reserved for voters:
//! observers and servers outside the configuration cannot use them.

use std::cell::Cell;
use std::io;
use std::path::PathBuf;
use std::rc::Rc;

pub(super) use super::spool::Piece;
use zoo_core::ids::Zxid;
use zoo_core::replica::LearnerRank;
use zoo_core::storage::log::read_between;
use zoo_core::storage::transfer::StateWriter;
use zoo_core::wire::quorum::put_committed;

use super::spool::{Ended, Spool};
use crate::os::executor::inbox::{self, Closed, Receiver, Sender};
use crate::os::fs::read_only::ReadOnlyFolder;
use crate::os::fs::scratch::Place;
use crate::os::process::limits;

/// How many pieces a stream's thread may queue for sending. Each piece is about a megabyte.
const PIECES_AHEAD: usize = 2;

/// Size of one piece of a snapshot.
const STATE_PIECE_BYTES: usize = 1 << 20;

/// Maximum number of concurrent streams. A limit is needed because any peer that reaches the quorum port can request a
/// stream. Each stream takes a thread, a few megabytes and one of the executor's 64 inboxes.
const STREAMS_MAX: usize = 32;

/// Returns how many streams may run before a learner of this rank is refused a new one. All running streams count,
/// whichever learners they serve. Observers and servers outside the configuration have lower limits than
/// voters, so some streams always remain for voters.
const fn streams_max(rank: LearnerRank) -> usize {
    match rank {
        LearnerRank::Voter => STREAMS_MAX,
        LearnerRank::Observer => STREAMS_MAX / 2,
        LearnerRank::Unknown => STREAMS_MAX / 4,
    }
}

/// Starts a stream. Returns `None` if too many streams are running; the caller then retries later. Fails if no thread
/// can be started.
pub(super) type Start = Box<dyn FnMut() -> io::Result<Option<LearnerStream>>>;

/// Starts the threads that stream log ranges and snapshots to learners, and limits their number.
pub(super) struct LearnerStreams {
    log_folder: Place,
    count: Rc<Cell<usize>>,
}

impl LearnerStreams {
    pub(super) fn new(log_folder: Place) -> Self {
        Self { log_folder, count: Rc::default() }
    }

    /// Streams the durable records whose zxids are greater than `after` and at most `through`, as packets.
    pub(super) fn log(&self, rank: LearnerRank, after: Zxid, through: Zxid) -> Start {
        let folder = self.log_folder.folder().to_owned();
        self.stream(rank, "zoo-log-reader", move |pieces| send_log(folder, after, through, pieces))
    }

    /// Streams a snapshot to a learner. One version of the tree stays alive until it is fully serialized, so data that
    /// clients overwrite in the meantime stays in memory.
    pub(super) fn state(&self, rank: LearnerRank, state: StateWriter) -> Start {
        let folder = self.log_folder.clone();
        self.stream(rank, "zoo-state", move |pieces| send_state(&folder, state, pieces))
    }

    fn stream(
        &self,
        rank: LearnerRank,
        name: &'static str,
        run: impl FnOnce(&Sender<Piece>) + Send + 'static,
    ) -> Start {
        let (count, mut run) = (self.count.clone(), Some(run));
        Box::new(move || {
            if count.get() >= streams_max(rank) {
                return Ok(None);
            }
            let run = run.take().expect("a stream is started once");
            let (pieces, inbox) = inbox::channel(PIECES_AHEAD);
            limits::spawn_thread(name, None, move || run(&pieces))?;
            Ok(Some(LearnerStream::new(inbox, count.clone())))
        })
    }
}

/// A stream that is under way.
pub(super) struct LearnerStream {
    pieces: Receiver<Piece>,
    /// Number of running streams.
    count: Rc<Cell<usize>>,
}

impl LearnerStream {
    pub(super) fn new(pieces: Receiver<Piece>, count: Rc<Cell<usize>>) -> Self {
        count.set(count.get() + 1);
        Self { pieces, count }
    }

    /// Waits for the next piece and appends it to `pieces`.
    ///
    /// # Errors
    /// If the thread that produces the pieces has failed.
    pub(super) async fn next(&mut self, pieces: &mut Vec<Piece>) -> Result<(), Closed> {
        self.pieces.recv_many(pieces, 1).await.map(drop)
    }
}

impl Drop for LearnerStream {
    fn drop(&mut self) {
        self.count.set(self.count.get() - 1);
    }
}

fn send_state(folder: &Place, mut state: StateWriter, pieces: &Sender<Piece>) {
    let mut spool = Spool::new(folder, pieces);
    let make = || {
        let mut is_more = true;
        while is_more {
            let mut bytes = Vec::with_capacity(STATE_PIECE_BYTES * 5 / 4);
            is_more = state.fill(&mut bytes, STATE_PIECE_BYTES);
            spool.push(bytes)?;
        }
        // Release the tree version before the rest of the spool is sent. While this version is held, data that later
        // writes have replaced cannot be freed.
        drop(state);
        spool.send_all()
    };
    match make() {
        Ok(()) => drop(pieces.send_blocking(Piece::End)),
        Err(Ended::Disconnected) => {}
        Err(Ended::Failed(error)) => {
            tracing::warn!(
                target: "ensemble",
                %error,
                "cannot read a temporary snapshot file to sync a learner, closing connection; the learner will \
                 reconnect"
            );
        }
    }
}

fn send_log(folder: PathBuf, after: Zxid, through: Zxid, pieces: &Sender<Piece>) {
    let mut is_wanted = true;
    let result = read_between(&mut ReadOnlyFolder::new(&folder), after, through, |records| {
        let mut packets = Vec::new();
        records.for_each(|record| put_committed(&mut packets, record.zxid, record.payload));
        // The send fails if the learner's connection has ended. The closure then returns false, which stops reading the
        // log.
        is_wanted = packets.is_empty() || pieces.send_blocking(Piece::Bytes(packets)).is_ok();
        is_wanted
    });
    match result {
        Ok(()) if is_wanted => drop(pieces.send_blocking(Piece::End)),
        Ok(()) => {}
        Err(error) => tracing::warn!(
            target: "ensemble",
            %error, after_zxid = %after, through_zxid = %through,
            "cannot read the transaction log to sync a learner, closing connection; the learner will reconnect"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::os::executor::{self, spawn};

    /// Each stream takes one of the executor's 64 inboxes. Starting more streams than that used to abort the process.
    #[test]
    fn the_number_of_concurrent_streams_is_limited() {
        let executor = spawn("learner-streams", None, executor::Options::default(), || async {
            let all = LearnerStreams::new(Place::default());
            let mut waiting: Vec<Start> = (0..200).map(|_| all.log(LearnerRank::Voter, Zxid(1), Zxid(2))).collect();
            let mut streams = Vec::new();
            let mut start_all = |streams: &mut Vec<LearnerStream>| {
                waiting.retain_mut(|start| match start().expect("a thread") {
                    Some(stream) => {
                        streams.push(stream);
                        false
                    }
                    None => true,
                });
            };
            start_all(&mut streams);
            assert_eq!(streams.len(), STREAMS_MAX);
            for stream in &mut streams {
                assert!(stream.next(&mut Vec::new()).await.is_err(), "there is no log");
            }
            streams.pop();
            start_all(&mut streams);
            assert_eq!(streams.len(), STREAMS_MAX, "a waiting stream takes the free slot");
        });
        executor.expect("starts").join().expect("no panic");
    }

    #[test]
    fn slow_non_members_and_observers_leave_streams_for_voters() {
        let executor = spawn("learner-ranks", None, executor::Options::default(), || async {
            let all = LearnerStreams::new(Place::default());
            let mut streams = Vec::new();
            for (rank, max) in [(LearnerRank::Unknown, 8), (LearnerRank::Observer, 16), (LearnerRank::Voter, 32)] {
                for _ in 0..40 {
                    streams.extend(all.log(rank, Zxid(1), Zxid(2))().expect("a thread"));
                }
                assert_eq!(streams.len(), max, "{rank:?}");
            }
        });
        executor.expect("starts").join().expect("no panic");
    }
}
