//! Opens, locks, tests and recovers a server's data folder.

use std::thread;
use std::time::Duration;

use bytes::Bytes;
use zoo_core::ids::{SessionId, Zxid};
use zoo_core::storage::StorageError;
use zoo_core::storage::core::LogCore;
use zoo_core::storage::disk::Disk;
use zoo_core::storage::epochs::Epochs;
use zoo_core::storage::recovery::{self, Progress};
use zoo_core::storage::salvage::{self, Remedy};
use zoo_core::time::Instant;
use zoo_core::tree::Tree;

use crate::rt::clock;
use crate::rt::faulty::FaultyDisk;
use crate::rt::inbox::Doorbell;
use crate::rt::ring::{self, OpenError, Ring};
use crate::rt::tmpfs::Tmpfs;

use super::options::Options;

/// Interval of progress messages during recovery.
const PROGRESS_AFTER: Duration = Duration::from_secs(1);

/// An open data directory.
pub(super) struct Folder {
    pub(super) disk: Box<dyn Disk>,
    pub(super) doorbell: Doorbell,
    pub(super) is_direct: bool,
}

/// The state recovered from the folder.
pub(super) struct Recovered {
    pub(super) tree: Tree,
    pub(super) sessions: Vec<(SessionId, i32)>,
    pub(super) core: LogCore,
    pub(super) epochs: Epochs,
    pub(super) history: Vec<(Zxid, Bytes)>,
    /// Transactions replayed from the log.
    pub(super) transactions: u64,
    /// Size of the loaded snapshot in bytes.
    pub(super) snapshot_len: u64,
    /// The zxid of that snapshot, or zero without one.
    pub(super) snapshot: Zxid,
    /// `snapshot_took` is the time spent reading the snapshot. `log_took` is the time spent on the rest of the
    /// recovery.
    pub(super) snapshot_took: Duration,
    pub(super) log_took: Duration,
}

/// Opens and locks the folder.
pub(super) fn open(options: &Options) -> Result<Folder, OpenError> {
    let settings = ring::Options {
        io: options.io,
        spin: options.cores.spin,
        snapshot_folder: Some(options.snapshot_folder.clone()),
        ..ring::Options::default()
    };
    let ring = Ring::open(&options.log_folder, &settings)?;
    let is_direct = ring.is_direct();
    if !is_direct {
        tracing::warn!(
            target: "storage",
            folder = %options.log_folder.display(),
            "the file system refuses O_DIRECT, using the page cache; writes are equally durable but slower"
        );
    }
    let doorbell = ring.doorbell();
    let disk: Box<dyn Disk> = match options.fault {
        Some(fault) => Box::new(FaultyDisk::new(ring, fault)),
        None => Box::new(ring),
    };
    let disk = Tmpfs::guard(disk, &options.log_folder, &options.snapshot_folder);
    Ok(Folder { disk, doorbell, is_direct })
}

/// The options for recovery, at startup and after a truncation.
pub(super) fn recovery_options(options: &Options) -> recovery::Options {
    let (history_records_max, history_bytes_max) = options
        .ensemble
        .as_ref()
        .map_or((0, 0), |ensemble| (ensemble.replica.history.count_max, ensemble.replica.history.bytes_max));
    recovery::Options {
        tree: options.tree,
        threads: options.recovery_threads,
        is_member: options.ensemble.is_some(),
        history_records_max,
        history_bytes_max,
    }
}

/// Recovers the stored state and opens the log for writing.
pub(super) fn recover(folder: &mut Folder, options: &Options) -> Result<Recovered, StorageError> {
    let start = clock::now();
    let mut progress_log = ProgressLog::new();
    let mut snapshot_read = start;
    let mut recover = |disk: &mut dyn Disk| {
        recovery::recover(disk, &recovery_options(options), &mut |progress| {
            if matches!(progress, Progress::Snapshot { .. }) {
                snapshot_read = clock::now();
            }
            progress_log.record(progress);
        })
    };
    let disk = &mut *folder.disk;
    let recovered =
        recover(disk).or_else(|error| set_damage_aside(disk, options, error).and_then(|()| recover(disk)))?;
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
    let core = LogCore::open(&mut *folder.disk, options.storage.clone(), &recovered.log, options.log_id)?;
    Ok(Recovered {
        tree: recovered.tree,
        sessions: recovered.sessions.into_iter().collect(),
        core,
        epochs: recovered.epochs,
        history: recovered.history,
        transactions: recovered.transactions,
        snapshot_len: recovered.snapshot_len,
        snapshot: recovered.snapshot.unwrap_or_default(),
        snapshot_took,
        log_took,
    })
}

/// Lets a member start although recovery has failed with `error`. Returns that error if the operator must decide.
fn set_damage_aside(disk: &mut dyn Disk, options: &Options, error: StorageError) -> Result<(), StorageError> {
    let Some(member) = options.ensemble.as_ref().map(|ensemble| &ensemble.replica) else { return Err(error) };
    // With `initialize`, the operator has vouched for this data, and the member would vote without it.
    if member.is_new || member.configurations.committed().participants().all(|voter| voter.id == member.my_id) {
        return Err(error);
    }
    match salvage::remedy(disk, &error)? {
        Remedy::AskOperator => return Err(error),
        Remedy::SetAside => {}
        Remedy::WaitAndSetAside => {
            let wait = member.zab.time_to_forget_promises();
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
        %error, folder = %options.log_folder.display(),
        "data files are damaged; this member keeps them as *.damaged, and takes the leader's state. Check the disk"
    );
    salvage::set_aside(disk, true)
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
            "this member has set damaged files aside, and helps to elect only a leader that has their writes. If the \
             other members run and elect none, stop this member and run `zoo-server repair`"
        );
    }
}

/// Logs the progress of a long recovery.
pub(super) struct ProgressLog {
    logged_at: Instant,
}

impl ProgressLog {
    pub(super) fn new() -> Self {
        Self { logged_at: clock::now() }
    }

    pub(super) fn record(&mut self, progress: Progress) {
        let now = clock::now();
        if now.since(self.logged_at) < PROGRESS_AFTER {
            return;
        }
        self.logged_at = now;
        match progress {
            Progress::Snapshot { zxid, read, len } => {
                let percent = (read * 100).checked_div(len).unwrap_or(100).min(100);
                tracing::warn!(target: "storage", snapshot = %zxid, percent, "still recovering: loading the snapshot");
            }
            Progress::Log { zxid, transactions, segments_left } => {
                tracing::warn!(
                    target: "storage",
                    %zxid, transactions, segments_left, "still recovering: replaying the transaction log"
                );
            }
        }
    }
}
