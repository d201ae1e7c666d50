//! The thread that archives, at low priority. It reads the server's files like any other program.
//!
//! No other thread ever waits for it. Twice a second or so, the replica tells it what is committed, and the log thread
//! asks which files it still needs.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use std::{io, thread};

use flume::{Receiver, RecvTimeoutError, Sender};
use zoo_core::ids::Zxid;
use zoo_core::replica::Replica;
use zoo_core::storage::archive::{self, ArchiveError, Archiver, Committed, Mark, Source, Status};
use zoo_core::storage::engine::{Command, Hold, LogCore};
use zoo_core::time::Instant;

use super::inspector::Inspector;
use super::options::BackupOptions;
use super::unarchived;
use crate::admin::backup::{BackupStatus, Span};
use crate::datadir::archived::{self, THREAD_NAME};
use crate::os::fs::read_only::ReadOnlyFolder;
use crate::os::process::limits;
use crate::os::{clock, process};

/// What the health status says after a panic.
const PANICKED: &str = "archiving has stopped after an internal error";
/// How long a shutdown waits for the last transactions to reach the store. Supervisors usually allow ten seconds.
const FLUSH_TIME_MAX: Duration = Duration::from_secs(3);
/// A shutdown tries this many rounds, because another member may write at the same moment.
const FLUSH_ROUNDS: u32 = 3;
/// An error becomes a health warning after this many intervals.
const FAILING_INTERVALS: u32 = 3;
/// The lag above which the backup counts as late, unless three intervals are longer.
const LAG_MAX: Duration = Duration::from_mins(5);
/// How often a lasting problem is logged.
const REMINDER_PERIOD: Duration = Duration::from_mins(5);

/// What the archiver shares with the replica and the log thread.
pub(super) struct Exchange {
    options: BackupOptions,
    log_folder: PathBuf,
    snapshot_folder: PathBuf,
    committed: Mutex<Option<Committed>>,
    wants_snapshot: AtomicBool,
    needs_after: AtomicI64,
    /// [`Status::needs_snapshot`], or -1.
    needs_snapshot: AtomicI64,
    held_bytes: AtomicU64,
}

impl Exchange {
    pub(super) fn new(options: &super::options::Options, replica: &Replica) -> Option<Arc<Self>> {
        if options.backup.is_none() {
            unarchived::forget(&options.snapshot_folder);
        }
        Some(Arc::new(Self {
            options: options.backup.clone()?,
            log_folder: options.log_folder.clone(),
            snapshot_folder: options.snapshot_folder.clone(),
            committed: Mutex::new(replica.committed(clock::now())),
            wants_snapshot: AtomicBool::new(false),
            needs_after: AtomicI64::new(0),
            needs_snapshot: AtomicI64::new(-1),
            held_bytes: AtomicU64::new(0),
        }))
    }

    /// The replica's side. A member that has lost its leader keeps its last value, so those writes are still archived.
    /// Only the last meeting waits for the lock, because the archiver's low priority can make that long.
    pub(super) fn meet_replica(&self, replica: &mut Replica, is_last: bool) {
        if let Some(mut shared) = if is_last { self.committed.lock().ok() } else { self.committed.try_lock().ok() } {
            *shared = replica.committed(clock::now()).or_else(|| shared.take());
            if let Some((shared, earlier)) = shared.as_mut().zip(replica.committed_earlier()) {
                shared.zxid = shared.zxid.max(earlier);
            }
        }
        if self.wants_snapshot.swap(false, Ordering::Relaxed) {
            replica.request_snapshot();
        }
    }

    fn committed(&self) -> Option<Committed> {
        self.committed.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The log thread's side.
    pub(super) fn meet_log(&self, core: &mut LogCore) {
        core.handle(Command::Hold(Hold {
            after: Zxid(self.needs_after.load(Ordering::Relaxed)),
            bytes_max: self.options.hold_bytes,
            snapshot: Some(Zxid(self.needs_snapshot.load(Ordering::Relaxed))).filter(|zxid| *zxid >= Zxid::ZERO),
        }));
        self.held_bytes.store(core.held_bytes(), Ordering::Relaxed);
    }
}

/// The running thread. Dropping this handle ends the thread after its current step.
pub(super) struct ArchiverThread {
    flush: Sender<()>,
    /// Tells whether the archive is complete when the thread ends.
    ended: Receiver<bool>,
    thread: thread::JoinHandle<()>,
}

impl ArchiverThread {
    pub(super) fn spawn(exchange: Arc<Exchange>, inspector: Inspector) -> io::Result<Self> {
        let ((flush, flushes), (end, ended)) = (flume::bounded(1), flume::bounded(1));
        let mut runner = Runner {
            exchange,
            inspector,
            complete_at: clock::now(),
            failures: 0,
            panics: 0,
            is_broken: false,
            logged: None,
            saved: None,
            is_hold_saved: true,
        };
        runner.publish(&Status::default());
        let thread = limits::spawn_thread(THREAD_NAME, None, move || {
            limits::lower_priority();
            let _ = end.send(runner.run(&flushes));
        })?;
        Ok(Self { flush, ended, thread })
    }

    /// Archives the last transactions, or warns. It does not wait long for the store.
    pub(super) fn finish(self) {
        let _ = self.flush.send(());
        let is_complete = self.ended.recv_timeout(FLUSH_TIME_MAX);
        if is_complete.is_ok() {
            let _ = self.thread.join();
        }
        if is_complete != Ok(true) {
            tracing::warn!(
                target: "backup",
                "stopping before the archive is complete; another member or the next start archives the rest, or run \
                 `zoo-server backup create ZOO_CFG`"
            );
        }
    }
}

struct Runner {
    exchange: Arc<Exchange>,
    inspector: Inspector,
    /// When the thread has started, or when an archiver that has panicked last found the archive complete.
    complete_at: Instant,
    /// The failures of the archivers that have panicked, with those panics.
    failures: u64,
    panics: u64,
    /// Whether the archive has not been complete since the last panic.
    is_broken: bool,
    /// The problem that was logged last, and when.
    logged: Option<(&'static str, Instant)>,
    /// The mark in `zoo-1.archived`.
    saved: Option<Mark>,
    /// Whether the last attempt to save the file `unarchived` has succeeded.
    is_hold_saved: bool,
}

impl Runner {
    /// Returns whether the archive has everything that this server knows to be committed.
    fn run(&mut self, flushes: &Receiver<()>) -> bool {
        loop {
            let memory = archived::recall(&self.exchange.snapshot_folder, &self.exchange.options.address);
            self.saved = memory.mark;
            // The first step may wait long for the store.
            self.save_hold(&Status::default());
            let mut archiver = Archiver::new(self.exchange.options.archiver, memory, process::random());
            if let Ok(is_complete) = catch_unwind(AssertUnwindSafe(|| self.archive(&mut archiver, flushes))) {
                return is_complete;
            }
            // The next archiver begins without these figures.
            self.complete_at = archiver.status().complete_at.unwrap_or(self.complete_at);
            self.failures += archiver.status().failures + 1;
            (self.panics, self.is_broken) = (self.panics + 1, true);
            self.publish(&Status::default());
            tracing::error!(target: "backup", "internal error, please report this bug; archiving starts again");
            self.logged = Some((PANICKED, clock::now()));
            let pause = self.exchange.options.archiver.interval * (1 << self.panics.min(5));
            if flushes.recv_timeout(pause) != Err(RecvTimeoutError::Timeout) {
                return false;
            }
        }
    }

    fn archive(&mut self, archiver: &mut Archiver, flushes: &Receiver<()>) -> bool {
        loop {
            match flushes.recv_timeout(archiver.due().since(clock::now())) {
                Err(RecvTimeoutError::Timeout) => self.step(archiver),
                Err(RecvTimeoutError::Disconnected) => return false,
                Ok(()) => break,
            }
        }
        // A member that has not served since its start has acknowledged nothing.
        let Some(committed) = self.exchange.committed().filter(|committed| committed.zxid > Zxid::ZERO) else {
            return true;
        };
        let is_complete = archiver.has_archived(committed.zxid)
            || (0..FLUSH_ROUNDS).any(|_| {
                archiver.begin_stop();
                while archiver.due() == Instant(0) && !flushes.is_disconnected() {
                    self.step(archiver);
                }
                archiver.has_archived(committed.zxid)
            });
        self.save_mark(archiver.memory().mark);
        is_complete
    }

    fn save_mark(&mut self, mark: Option<Mark>) {
        if std::mem::replace(&mut self.saved, mark) != mark
            && let Some(mark) = mark
            && let Err(error) =
                archived::save_mark(&self.exchange.snapshot_folder, &self.exchange.options.address, mark)
        {
            tracing::warn!(target: "backup", %error, "cannot save the timeline's id; after a restore, use --new-timeline");
        }
    }

    fn save_hold(&mut self, status: &Status) {
        let result = unarchived::save(&self.exchange.snapshot_folder, status);
        if std::mem::replace(&mut self.is_hold_saved, result.is_ok())
            && let Err(error) = result
        {
            tracing::warn!(target: "backup", %error, "cannot tell `zoo-server purge` what the archive lacks");
        }
    }

    fn step(&mut self, archiver: &mut Archiver) {
        let exchange = &*self.exchange;
        let mut log = ReadOnlyFolder::uncached(&exchange.log_folder);
        let mut snapshots = ReadOnlyFolder::uncached(&exchange.snapshot_folder);
        let source = Source { log: &mut log, snapshots: &mut snapshots, committed: exchange.committed() };
        // The status has the error too.
        let _ = archiver.step(&*exchange.options.store, source, clock::now(), clock::wall());
        exchange.wants_snapshot.fetch_or(archiver.take_snapshot_request(), Ordering::Relaxed);
        let status = archiver.status();
        exchange.needs_after.store(status.needs_after().0, Ordering::Relaxed);
        exchange.needs_snapshot.store(status.needs_snapshot.map_or(-1, |zxid| zxid.0), Ordering::Relaxed);
        // While the store works, the log has the transaction that proves the timeline, so the links need not be saved.
        let (mark, ids) = (archiver.memory().mark, |mark: Mark| (mark.timeline, mark.log_id));
        if !status.is_checked || mark.map(ids) != self.saved.map(ids) {
            self.save_mark(mark);
        }
        self.save_hold(status);
        self.publish(status);
    }

    fn publish(&mut self, status: &Status) {
        let archive::Options { interval, .. } = self.exchange.options.archiver;
        let lag = clock::now().since(status.complete_at.unwrap_or(self.complete_at));
        let lag_max = LAG_MAX.max(FAILING_INTERVALS * interval);
        self.is_broken &= status.complete_at.is_none();
        self.log(status.error.as_ref(), (lag > lag_max).then_some(lag));
        // One failed request is no outage. But damage and another ensemble's archive do not go away.
        let is_lasting = status.failing_since.is_some_and(|at| clock::now().since(at) >= FAILING_INTERVALS * interval);
        let is_final = |error: &ArchiveError| {
            !matches!(error, ArchiveError::Store(_) | ArchiveError::Source(_) | ArchiveError::Lost(_))
        };
        let is_failing = self.is_broken || is_lasting || status.error.as_ref().is_some_and(is_final);
        let problem = status.error.as_ref().map(ArchiveError::summary).or_else(|| self.is_broken.then_some(PANICKED));
        // Without a snapshot, the archived log restores nothing.
        let span = status.first_snapshot.zip(status.archived).filter(|_| status.is_checked || !is_failing);
        self.inspector.publish_backup(BackupStatus {
            lag,
            lag_max,
            archived_zxid: span.map(|(_, last)| last.zxid),
            restorable: span.map(|(first, last)| Span { from: first.time, to: last.time.max(first.time) }),
            snapshot_age: span.and(status.newest_snapshot).map(|snapshot| clock::wall().since(snapshot.time)),
            held_bytes: self.exchange.held_bytes.load(Ordering::Relaxed),
            failures: status.failures + self.failures,
            gaps: status.gaps,
            error: problem.map(str::to_owned),
            is_failing: is_failing || status.error.is_some() && status.archived.is_none(),
        });
    }

    /// Logs a problem when it begins or changes, and from time to time while it lasts. An outage of the store is one
    /// event with a beginning and an end, so it gets no reminders.
    fn log(&mut self, error: Option<&ArchiveError>, late_by: Option<Duration>) {
        let now = clock::now();
        let Some(problem) = error.map(ArchiveError::summary).or_else(|| late_by.map(|_| "late")) else {
            if !self.is_broken && self.logged.take().is_some() {
                tracing::info!(target: "backup", "archiving works again");
            }
            return;
        };
        let is_outage = matches!(error, Some(ArchiveError::Store(_)));
        if self.logged.is_some_and(|(logged, at)| logged == problem && (is_outage || now.since(at) < REMINDER_PERIOD)) {
            return;
        }
        self.logged = Some((problem, now));
        let lag_s = late_by.map(|lag| lag.as_secs());
        match error {
            None => tracing::warn!(target: "backup", lag_s, "the backup is late: the archive lacks committed writes"),
            Some(error @ ArchiveError::Store(_)) => {
                tracing::warn!(target: "backup", %error, lag_s, advice = error.advice(), "cannot reach or use the store, retrying");
            }
            Some(error)
                if error.is_damage()
                    || matches!(
                        error,
                        ArchiveError::Lost(_) | ArchiveError::Vanished(_) | ArchiveError::Disputed(_)
                    ) =>
            {
                tracing::error!(target: "backup", %error, lag_s, advice = error.advice(), "the backup is not intact");
            }
            Some(ArchiveError::AwaitsWrite(zxid)) => {
                tracing::info!(target: "backup", %zxid, "the archive cannot be checked before the next write");
            }
            Some(error) => tracing::error!(target: "backup", %error, lag_s, advice = error.advice(), "cannot archive"),
        }
    }
}
