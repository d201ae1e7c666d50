//! Recovers or repairs a server's data.

use std::time::Duration;

use zoo_core::replica::ceiling;
use zoo_core::storage::StorageError;
use zoo_core::storage::disk::Disk;
use zoo_core::storage::engine::LogCore;
use zoo_core::storage::recovery::{self, Progress};
use zoo_core::storage::salvage::{self, RepairError, RepairOptions, Repaired, Source};
use zoo_core::storage::startup::{Standing, Survey};
use zoo_core::time::WallTime;
use zoo_core::wire::txn::TxnRecord;

use super::error::Error;
use super::has_log_file;
use super::lock::{DataDir, Folder};
use crate::os::process::memory::Memory;
use crate::os::{clock, process};

/// Interval of progress messages.
const PROGRESS_AFTER: Duration = Duration::from_secs(1);

/// How long a recovery has taken.
#[derive(Clone, Copy)]
pub(crate) struct Timing {
    pub(crate) took: Duration,
    /// The part until the snapshot was read.
    pub(crate) snapshot_took: Duration,
    /// The part from then until the log was replayed.
    pub(crate) log_took: Duration,
}

impl DataDir {
    /// Performs [`Step::Load`](zoo_core::storage::startup::Step::Load), and logs its progress.
    pub(super) fn load(
        &self,
        disk: &mut dyn Disk,
        survey: &mut Survey,
        standing: Standing,
    ) -> Result<Option<(recovery::Recovered, Timing)>, Error> {
        let start = clock::now();
        let mut progress_log = progress_log();
        let mut snapshot_read = start;
        let recovered = survey.load(disk, standing, &self.recovery, &mut |progress| {
            if matches!(progress, Progress::Snapshot { .. }) {
                snapshot_read = clock::now();
            }
            progress_log(progress);
        })?;
        let end = clock::now();
        let timing = Timing {
            took: end.since(start),
            snapshot_took: snapshot_read.since(start),
            log_took: end.since(snapshot_read),
        };
        Ok(recovered.map(|recovered| (recovered, timing)))
    }

    /// Loads the data only to see whether a start would find a defect.
    pub(super) fn check_is_whole(&self, disk: &mut dyn Disk) -> Result<(), Error> {
        let mut survey = self.survey()?;
        self.load(disk, &mut survey, Standing::Saved)?;
        survey.defect().map_or(Ok(()), |defect| Err(defect.into()))
    }

    /// Says what was loaded, and opens the log for writing.
    pub(super) fn open_log(
        &self,
        folder: &mut Folder,
        recovered: &recovery::Recovered,
        took: Duration,
    ) -> Result<LogCore, StorageError> {
        if folder.refuses_direct {
            tracing::warn!(
                target: "storage",
                folder = %self.layout.log.display(),
                "the file system refuses O_DIRECT, using the page cache; writes are equally durable but slower"
            );
        }
        log_findings(recovered);
        tracing::info!(
            target: "storage",
            zxid = %recovered.tree.view().zxid(),
            znodes = recovered.tree.view().node_count(),
            sessions = recovered.sessions.len(),
            took_ms = took.as_millis() as u64,
            "loaded znodes and sessions from disk"
        );
        LogCore::open(&mut *folder.disk, self.log.clone(), &recovered.log, self.log_id)
    }

    /// Recovers the state without changing a file. Also returns the time of the last transaction, if the log has one.
    pub(super) fn read_own(&self, disk: &mut dyn Disk) -> Result<(recovery::Recovered, Option<WallTime>), Error> {
        let how = recovery::Options { history_records_max: 1, history_bytes_max: usize::MAX, ..self.recovery.clone() };
        let found = recovery::recover(disk, &how, &mut progress_log())?;
        let time = found.history.last().and_then(|(_, record)| Some(TxnRecord::decode(record).ok()?.header.time));
        Ok((found, time))
    }

    /// Runs [`salvage::repair`], and logs its progress.
    ///
    /// # Errors
    /// The outer error means that the folder cannot be used, for example because the server runs, or its log is an older copy.
    pub fn repair(
        &self,
        sources: &mut [Box<dyn Source>],
        accepts_loss: bool,
    ) -> Result<Result<Option<Repaired>, RepairError>, Error> {
        let disk = &mut *self.lock_data(|_| false)?.open_folder()?.disk;
        let log_ids = [process::random(), process::random()];
        let how = RepairOptions { recovery: self.recovery.clone(), log: self.log.clone(), accepts_loss, log_ids };
        let repaired = salvage::repair(disk, sources, &how, &mut progress_log());
        match repaired {
            Ok(Some(_)) => has_log_file::forget(&self.layout),
            // An older copy of the log has no damage either.
            Ok(None) => self.check_is_whole(disk)?,
            Err(_) => {}
        }
        Ok(repaired)
    }
}

/// Logs what recovery has found wrong, but could deal with.
fn log_findings(recovered: &recovery::Recovered) {
    for damage in &recovered.skipped {
        tracing::error!(
            target: "storage",
            %damage,
            "skipped a damaged snapshot; all data was recovered from an older snapshot and the log. The damaged file \
             is kept as *.damaged and purged later"
        );
    }
    if let Some(torn) = &recovered.log.repairs.torn {
        let (file, offset, bytes) = (&torn.file, torn.offset, torn.len);
        tracing::warn!(
            target: "storage",
            file, offset, bytes, "truncated a torn write at the end of the log; it was never acknowledged"
        );
    }
    if let Some(log_end) = recovered.log.repairs.behind_snapshot {
        let snapshot = recovered.log.tail.end.zxid;
        tracing::warn!(
            target: "storage",
            %log_end, %snapshot,
            "the transaction log is older than the newest snapshot. This server starts from that snapshot and has \
             lost any later writes. Check whether dataLogDir was restored from an old copy"
        );
    }
    for note in &recovered.log.repairs.notes {
        tracing::info!(target: "storage", note, "ignored the damaged helper file log.marker; no action is needed");
    }
    if let (mismatches @ 1.., Some(first)) = recovered.digest_mismatches {
        tracing::error!(
            target: "storage",
            mismatches, first_zxid = %first,
            "tree digest differs from the digest in the log; the recovered data may be corrupted"
        );
    }
    if recovered.log.repairs.is_partly_copied {
        tracing::warn!(
            target: "storage",
            last_zxid = %recovered.log.tail.end.zxid,
            "the data files were copied from a running server. This server starts from the transactions that the copy \
             has without a gap, and lacks later writes"
        );
    }
    if recovered.epochs.has_damaged_files() {
        tracing::warn!(
            target: "storage",
            damaged_through = %recovered.epochs.damaged_through,
            "this member has set damaged files aside or has lost its log, and helps to elect only a leader that has \
             those writes. If the other members run and elect none, see `zoo-server status`"
        );
    }
}

/// Returns a function that says whether it is time for another message about long work.
pub(super) fn pacer() -> impl FnMut() -> bool {
    let mut logged_at = clock::now();
    move || (clock::now().since(logged_at) >= PROGRESS_AFTER).then(|| logged_at = clock::now()).is_some()
}

/// Returns a function that warns once if memory is about to run out. The kernel then ends the process without a word.
fn memory_watch() -> impl FnMut() {
    const INTERVAL: Duration = Duration::from_millis(5);
    let (memory, mut next_check) = (Memory::find(), Some(clock::now()));
    move || {
        if next_check.is_some_and(|at| clock::now() >= at) {
            let usage = memory.usage();
            let is_tight = usage.used > ceiling(usage.limit);
            next_check = (!is_tight).then(|| clock::now() + INTERVAL);
            if is_tight {
                tracing::warn!(
                    target: "storage",
                    used_mib = usage.used >> 20, limit_mib = usage.limit >> 20,
                    "the data may not fit into memory; if this process is killed or aborts now, raise its memory limit"
                );
            }
        }
    }
}

/// Returns a function that logs the progress of a long recovery.
pub(crate) fn progress_log() -> impl FnMut(Progress) {
    let (mut is_due, mut watch_memory) = (pacer(), memory_watch());
    move |progress| {
        watch_memory();
        if is_due() {
            log_progress(progress);
        }
    }
}

fn log_progress(progress: Progress) {
    match progress {
        Progress::Snapshot { zxid, read, len } => {
            let percent = (read * 100).checked_div(len).unwrap_or(100).min(100);
            tracing::info!(target: "storage", snapshot = %zxid, percent, "still recovering: loading the snapshot");
        }
        Progress::Log { zxid, transactions, segments_left } => {
            tracing::info!(
                target: "storage",
                %zxid, transactions, segments_left, "still recovering: replaying the transaction log"
            );
        }
    }
}
