//! Recovers or repairs a server's data.

use std::thread;
use std::time::Duration;

use bytes::Bytes;
use zoo_core::ids::{SessionId, Zxid};
use zoo_core::replica::ceiling;
use zoo_core::storage::StorageError;
use zoo_core::storage::disk::Disk;
use zoo_core::storage::engine::LogCore;
use zoo_core::storage::epochs::Epochs;
use zoo_core::storage::recovery::{self, Progress};
use zoo_core::storage::salvage::{self, Remedy, RepairError, RepairOptions, Repaired, Source};
use zoo_core::storage::snapshot::Growth;
use zoo_core::storage::startup::{Role, Standing};
use zoo_core::time::WallTime;
use zoo_core::tree::Tree;
use zoo_core::wire::txn::TxnRecord;

use super::error::Error;
use super::lock::{DataDir, Folder};
use crate::os::process::memory::Memory;
use crate::os::{clock, process};

/// Interval of progress messages.
const PROGRESS_AFTER: Duration = Duration::from_secs(1);

/// The state recovered from the folder.
pub(crate) struct Recovered {
    pub(crate) tree: Tree,
    pub(crate) sessions: Vec<(SessionId, i32)>,
    pub(crate) core: LogCore,
    pub(crate) epochs: Epochs,
    pub(crate) history: Vec<(Zxid, Bytes)>,
    /// Transactions replayed from the log.
    pub(crate) transactions: u64,
    /// Size of the loaded snapshot in bytes.
    pub(crate) snapshot_len: u64,
    /// Whether that snapshot is fuzzy.
    pub(crate) is_fuzzy: bool,
    /// The log after that snapshot.
    pub(crate) replayed: Growth,
    /// The zxid of that snapshot, or zero without one.
    pub(crate) snapshot: Zxid,
    /// The time of the whole recovery.
    pub(crate) took: Duration,
    /// `snapshot_took` is the time spent reading the snapshot. `log_took` is the time spent on the rest of the
    /// recovery.
    pub(crate) snapshot_took: Duration,
    pub(crate) log_took: Duration,
}

impl DataDir {
    /// Recovers the stored state and opens the log for writing.
    pub(super) fn recover(&self, folder: &mut Folder, standing: Standing) -> Result<Recovered, StorageError> {
        if folder.refuses_direct {
            tracing::warn!(
                target: "storage",
                folder = %self.layout.log.display(),
                "the file system refuses O_DIRECT, using the page cache; writes are equally durable but slower"
            );
        }
        let start = clock::now();
        let mut progress_log = progress_log();
        let mut snapshot_read = start;
        let mut recover = |disk: &mut dyn Disk| {
            recovery::recover(disk, &self.recovery, &mut |progress| {
                if matches!(progress, Progress::Snapshot { .. }) {
                    snapshot_read = clock::now();
                }
                progress_log(progress);
            })
        };
        let disk = &mut *folder.disk;
        let recovered =
            recover(disk).or_else(|error| self.set_damage_aside(disk, standing, error).and_then(|()| recover(disk)))?;
        let (snapshot_took, log_took) = (snapshot_read.since(start), clock::now().since(snapshot_read));
        log_findings(&recovered);
        tracing::info!(
            target: "storage",
            zxid = %recovered.tree.view().zxid(),
            znodes = recovered.tree.view().node_count(),
            sessions = recovered.sessions.len(),
            took_ms = clock::now().since(start).as_millis() as u64,
            "loaded znodes and sessions from disk"
        );
        let core = LogCore::open(&mut *folder.disk, self.log.clone(), &recovered.log, self.log_id)?;
        Ok(Recovered {
            tree: recovered.tree,
            sessions: recovered.sessions.into_iter().collect(),
            core,
            epochs: recovered.epochs,
            history: recovered.history,
            transactions: recovered.transactions,
            snapshot_len: recovered.snapshot_len,
            is_fuzzy: recovered.is_fuzzy,
            replayed: Growth { records: recovered.transactions, bytes: recovered.transaction_bytes },
            snapshot: recovered.snapshot.unwrap_or_default(),
            took: clock::now().since(start),
            snapshot_took,
            log_took,
        })
    }

    /// Lets a member start although recovery has failed with `error`. Returns that error if the operator must decide.
    fn set_damage_aside(
        &self,
        disk: &mut dyn Disk,
        standing: Standing,
        error: StorageError,
    ) -> Result<(), StorageError> {
        // With `initialize`, the operator has vouched for this data, and the member would vote without it.
        if self.role != Role::Member || standing == Standing::Vouched {
            return Err(error);
        }
        match salvage::remedy(disk, &error)? {
            Remedy::AskOperator => return Err(error),
            Remedy::SetAside => {}
            Remedy::WaitAndSetAside => {
                let wait = self.time_to_forget_promises;
                tracing::error!(
                    target: "storage",
                    %error, seconds = wait.as_secs(),
                    "both epoch files are damaged; this member waits until no leader can rely on its promises"
                );
                thread::sleep(wait);
            }
        }
        tracing::error!(
            target: "storage",
            %error, folder = %self.layout.log.display(),
            "data files are damaged; this member keeps them as *.damaged, and takes the leader's state. Check the disk"
        );
        salvage::set_aside(disk, true)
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
    /// The outer error means that the folder cannot be used, for example because the server runs.
    pub fn repair(
        &self,
        sources: &mut [Box<dyn Source>],
        accepts_loss: bool,
    ) -> Result<Result<Option<Repaired>, RepairError>, Error> {
        let disk = &mut *self.lock_data(|_| false)?.open_folder()?.disk;
        let log_ids = [process::random(), process::random()];
        let how = RepairOptions { recovery: self.recovery.clone(), log: self.log.clone(), accepts_loss, log_ids };
        Ok(salvage::repair(disk, sources, &how, &mut progress_log()))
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
