//! The thread that runs the log core. It is pinned to a CPU core, owns the disk and has its own io_uring.
//!
//! The thread takes commands from its inbox, lets the log core run one step, and sleeps until a disk operation
//! completes or a command arrives. The log core makes all decisions.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use zoo_core::ids::Zxid;
use zoo_core::metrics::Counter;
use zoo_core::outlook::{CROWD_MIN, Outlook};
use zoo_core::quorum::Configurations;
use zoo_core::storage::StorageError;
use zoo_core::storage::disk::Disk;
use zoo_core::storage::engine::{Command, FileEvent, LogCore, Report, ScrubEvent};
use zoo_core::storage::recovery;
use zoo_core::tree::Tree;

use crate::admin::scrub::ScrubStatus;
use crate::datadir::{Upkeep, progress_log};
use crate::os::clock;
use crate::os::executor::inbox::{Receiver, Sender};
use crate::os::executor::spin;
use crate::os::process::allocator;

use super::archiver::Exchange;
use super::messages::{LogCommand, LogMessage, ToReplicaInbox};
use super::options::ConfigStore;
use crate::monitor::busy::{BusyTimes, Thread};
use crate::monitor::disk_monitor::{DiskActivity, SlowOperations};
use crate::monitor::space_monitor::SpaceMonitor;

/// Maximum number of commands taken from the inbox at a time.
const INBOX_BATCH_MAX: usize = 64;

/// How long the thread sleeps between two slices of background work (a snapshot or a purge). The sleep keeps the disk
/// free for log writes. It also gives other threads on the same core time to answer clients whose writes are now
/// durable. If a batch must be written, the thread skips the sleep or wakes up early.
const SLICE_PAUSE: Duration = Duration::from_micros(100);

/// How long a dropped tree waits for its readers, and how often it checks. Shards let go at once, but the client of the
/// admin command `snapshot` may never finish.
const READERS_WAIT_MAX: Duration = Duration::from_secs(5);
const READERS_POLL: Duration = Duration::from_millis(1);

/// Why the thread ended.
#[derive(Debug)]
pub(super) enum Ended {
    /// The thread was asked to stop.
    Closed,
    /// The disk failed or returned corrupted data.
    Failed(StorageError),
}

/// Runs the log core on the calling thread until the core is closed or the disk fails. The caller reports a failure to
/// the replica ([`LogMessage::Failed`]).
pub(super) fn run(
    mut disk: Box<dyn Disk>,
    mut core: LogCore,
    recovery_options: &recovery::Options,
    config_store: Option<&dyn ConfigStore>,
    mut inbox: Receiver<LogCommand>,
    mut reporter: Reporter<'_>,
) -> Ended {
    let activity = reporter.activity;
    if let Some(interval) = core.options().scrub_interval {
        activity.publish_scrub(ScrubStatus { interval, ..ScrubStatus::default() }, clock::now());
    }
    let mut commands = Vec::with_capacity(INBOX_BATCH_MAX);
    let mut completions = Vec::new();
    // The hold must be in place before the first purge.
    reporter.meet_archiver(&mut core);
    loop {
        if inbox.try_recv_many(&mut commands, INBOX_BATCH_MAX).is_err() {
            return Ended::Closed;
        }
        if commands.drain(..).try_for_each(|command| take(command, &mut core, config_store, &mut reporter)).is_break() {
            return Ended::Closed;
        }
        let now = clock::now();
        core.set_time(now);
        activity.set_busy_since(Some(now));
        let durable = core.durable();
        let again = core.step(&mut *disk);
        reporter.slow.stepped(now..clock::now());
        let mut forwarded = reporter.forward(&mut core);
        if let ControlFlow::Break(Interruption::Truncated(through)) = forwarded {
            if through < durable {
                tracing::info!(target: "storage", last_kept = %through, "truncated the log at the leader's request");
            }
            core = match activity.excusing(None, || reporter.reload(core, &mut *disk, recovery_options)) {
                Ok(core) => core,
                Err(error) => return failed(error),
            };
            reporter.meet_archiver(&mut core);
            forwarded = reporter.forward(&mut core);
        }
        if let ControlFlow::Break(Interruption::Ended(ended)) = forwarded {
            return ended;
        }
        // Any wait for the disk may have consumed the wake-up for a new command. So sleep only if the inbox is idle now.
        let may_sleep = !again && inbox.is_idle();
        if let Err(error) = activity.excusing(core.working_since(), || disk.wait(may_sleep, &mut completions)) {
            return failed(error.into());
        }
        for completion in completions.drain(..) {
            core.complete(completion);
        }
        core.confirm(&mut *disk);
        // `forward` cannot return `Truncated` here, because only `core.step` reports a truncation, and it has not run
        // since the previous `forward`.
        if let ControlFlow::Break(Interruption::Ended(ended)) = reporter.forward(&mut core) {
            return ended;
        }
        if !core.is_appending()
            && let Some(span) = reporter.slow.settled(clock::now)
        {
            reporter.send(LogMessage::SlowDisk(span));
        }
        if core.is_quiet()
            && inbox.is_idle()
            && let Some(rest) = core.remaining_pause()
        {
            activity.excusing(core.working_since(), || disk.pause(rest.max(SLICE_PAUSE)));
        }
    }
}

/// Handles one command from the inbox. Returns `Break` if the thread must exit at once.
fn take(
    command: LogCommand,
    core: &mut LogCore,
    config_store: Option<&dyn ConfigStore>,
    reporter: &mut Reporter<'_>,
) -> ControlFlow<()> {
    match command {
        LogCommand::Core(Command::Tick) => {
            core.handle(Command::Tick);
            reporter.meet_archiver(core);
            let is_reset = reporter.upkeep.on_tick(core);
            let lacks_files = config_store.is_some_and(|store| !store.restore_lost());
            reporter.activity.set_start_blocked(is_reset || lacks_files);
            if reporter.upkeep.may_begin_empty() {
                reporter.send(LogMessage::MayBeginEmpty);
            }
            allocator::release_if_due();
            reporter.busy_times.note(Thread::Log, clock::now());
            reporter.space.on_tick(reporter.activity, clock::now());
        }
        LogCommand::Core(Command::Append(batch)) => {
            spin::expect(if batch.records() as usize >= CROWD_MIN { Outlook::URGENT_CROWD } else { Outlook::Request });
            core.handle(Command::Append(batch));
        }
        LogCommand::Core(command) => core.handle(command),
        LogCommand::Configure(configurations) => reporter.send(save_configurations(config_store, &configurations)),
        LogCommand::Free(tree) => {
            reporter.activity.excusing(core.working_since(), || free(tree));
            reporter.send(LogMessage::Freed);
        }
        LogCommand::Crash => return ControlFlow::Break(()),
    }
    ControlFlow::Continue(())
}

/// Frees a tree once its readers have let go. The last reader would otherwise free it, while the next tree already grows.
fn free(mut tree: Box<Tree>) {
    let deadline = clock::now() + READERS_WAIT_MAX;
    while tree.has_readers() {
        if clock::now() >= deadline {
            tracing::warn!(target: "storage", "a download still reads the old tree, building the new one beside it");
            break;
        }
        std::thread::sleep(READERS_POLL);
    }
    drop(tree);
    allocator::release();
}

fn save_configurations(store: Option<&dyn ConfigStore>, configurations: &Configurations) -> LogMessage {
    let (committed, last_seen) = (configurations.committed(), configurations.proposed().map(Arc::as_ref));
    let Some(Err(error)) = store.map(|store| store.save(committed, last_seen)) else { return LogMessage::Configured };
    tracing::error!(
        target: "storage",
        %error,
        "cannot save the ensemble's configuration, leaving the quorum and retrying; free disk space or make dataDir writable"
    );
    LogMessage::ConfigureFailed
}

/// Passes the results of the log thread to the replica.
pub(super) struct Reporter<'a> {
    pub(super) to_replica: &'a Sender<ToReplicaInbox>,
    pub(super) slow: SlowOperations,
    pub(super) space: SpaceMonitor,
    pub(super) upkeep: Upkeep,
    pub(super) archiver: Option<Arc<Exchange>>,
    pub(super) activity: &'a DiskActivity,
    pub(super) busy_times: Arc<BusyTimes>,
}

/// A report that the log thread must handle itself.
enum Interruption {
    /// The log was truncated after this zxid, and the state must be reloaded.
    Truncated(Zxid),
    /// The log core has closed or failed.
    Ended(Ended),
}

impl Reporter<'_> {
    fn send(&self, message: LogMessage) {
        // If the replica is gone, the message is no longer needed.
        let _ = self.to_replica.send_blocking(ToReplicaInbox::Log(message));
    }

    fn meet_archiver(&self, core: &mut LogCore) {
        self.archiver.iter().for_each(|archiver| archiver.meet_log(core));
    }

    /// Forwards the core's reports.
    fn forward(&mut self, core: &mut LogCore) -> ControlFlow<Interruption> {
        while let Some(report) = core.poll_report() {
            log_report(&report);
            match report {
                Report::Truncated { through } if core.is_unloaded() => {
                    return ControlFlow::Break(Interruption::Truncated(through));
                }
                Report::Failed(error) => return ControlFlow::Break(Interruption::Ended(failed(error))),
                Report::Closed => {
                    self.upkeep.on_closed(core);
                    return ControlFlow::Break(Interruption::Ended(Ended::Closed));
                }
                Report::Purged { .. } | Report::GivingUp { .. } => continue,
                Report::Files(FileEvent::Lost { ref files }) => {
                    self.activity.counters.add(Counter::LostFiles, files.len() as u64);
                }
                Report::Scrub(ref event) => {
                    self.count_scrub_event(event);
                    continue;
                }
                Report::Room(room) => {
                    self.activity.log_folder.set_spare(room.spare);
                    self.activity.snapshot_folder.set_spare(room.spare_for_snapshots);
                }
                Report::Installed { zxid } => self.upkeep.on_history(zxid),
                Report::Durable { through, took } => {
                    self.upkeep.on_durable(through);
                    if let Some(span) = self.slow.written(took, through, clock::now) {
                        self.send(LogMessage::SlowDisk(span));
                    }
                }
                _ => {}
            }
            self.send(LogMessage::Report(report));
        }
        ControlFlow::Continue(())
    }

    fn count_scrub_event(&self, event: &ScrubEvent) {
        let now = clock::now();
        let Some(mut status) = self.activity.scrub(now) else { return };
        match event {
            ScrubEvent::Damaged { .. } => status.unrepaired += 1,
            ScrubEvent::Repaired { .. } => {
                (status.repairs, status.unrepaired) = (status.repairs + 1, status.unrepaired.saturating_sub(1));
            }
            ScrubEvent::Skipped { .. } => {}
            ScrubEvent::Finished { .. } => (status.age, status.waited) = (Some(Duration::ZERO), Duration::ZERO),
        }
        self.activity.publish_scrub(status, now);
    }

    /// Reloads the data from disk after a log truncation. Sends the recovered state to the replica, and returns the
    /// reopened log core.
    fn reload(
        &self,
        core: LogCore,
        disk: &mut dyn Disk,
        settings: &recovery::Options,
    ) -> Result<LogCore, StorageError> {
        // The replica may have dropped a part of the leader's snapshot.
        allocator::release();
        let (core, recovered) = recovery::reload(core, disk, settings, &mut progress_log())?;
        tracing::info!(target: "storage", zxid = %recovered.tree.view().zxid(), "reloaded the data from disk");
        self.send(LogMessage::Reloaded(Box::new(recovered.into())));
        Ok(core)
    }
}

fn log_report(report: &Report) {
    match report {
        Report::SnapshotDone(done) => {
            tracing::info!(target: "storage", zxid = %done.zxid, bytes = done.len, records = done.records, "snapshot written");
        }
        Report::SnapshotFailed { zxid, error } => {
            tracing::error!(target: "storage", %zxid, %error, "writing a snapshot failed; no data was lost");
        }
        Report::Purged { files } => {
            tracing::info!(target: "storage", files = files.join(", "), "purged old snapshots or log segments");
        }
        Report::GivingUp { left } => tracing::warn!(
            target: "storage",
            snapshots_left = left,
            "too little disk space for the retained snapshots, purging the oldest one; the current data stays complete. \
             Free disk space or enlarge the volume"
        ),
        Report::Files(event) => log_file_event(event),
        Report::Scrub(event) => log_scrub_event(event),
        Report::TruncateImpossible { to, error } => {
            tracing::warn!(
                target: "storage",
                to_zxid = %to, %error,
                "cannot truncate the log to match the leader's, requesting a full snapshot instead"
            );
        }
        Report::EpochsFailed { error } => tracing::error!(
            target: "storage",
            %error, "no disk space to save the epoch; this server cannot lead or follow until space is freed"
        ),
        Report::Installed { zxid } => tracing::info!(target: "storage", %zxid, "installed snapshot from leader"),
        Report::InstallFailed { zxid, error } => {
            tracing::error!(
                target: "storage",
                %zxid, %error,
                "no disk space for the leader's snapshot; this server keeps its old data and cannot follow until space \
                 is freed"
            );
        }
        _ => {}
    }
}

fn log_scrub_event(event: &ScrubEvent) {
    match event {
        ScrubEvent::Damaged { error } => tracing::error!(
            target: "storage",
            %error,
            "the scrub found a damaged file; the data in memory is intact. Do not stop this server until it has \
             repaired the file, and check the disk"
        ),
        ScrubEvent::Repaired { file } => {
            tracing::warn!(target: "storage", file, "repaired a damaged file; recovery does not depend on it");
        }
        ScrubEvent::Skipped { error } => {
            tracing::warn!(target: "storage", %error, "the scrub cannot open a file, leaving it for the next pass");
        }
        ScrubEvent::Finished { bytes } => {
            tracing::debug!(target: "storage", bytes, "the scrub has read all data files")
        }
    }
}

fn log_file_event(event: &FileEvent) {
    match event {
        FileEvent::Lost { files } if files.is_empty() => {}
        FileEvent::Lost { files } => {
            let files: Vec<_> = files.iter().map(|(name, loss)| format!("{name} ({loss})")).collect();
            tracing::error!(
                target: "storage",
                files = files.join(", "),
                "another program removed or changed data files that the server needs; writes wait until they are \
                 restored. Stop that program, but not this server, which may have the only copy. Remove old files only \
                 with `zoo-server purge`, and stop the server before a reset"
            );
        }
        FileEvent::RestoreFailed { error } => tracing::error!(
            target: "storage",
            %error,
            "cannot restore the lost data files, retrying. Do not stop this server, because it has the only copy; free \
             disk space or make the data folder writable"
        ),
        FileEvent::Restored => {
            tracing::warn!(target: "storage", "restored the lost data files; all writes are durable again");
        }
    }
}

fn failed(error: StorageError) -> Ended {
    if matches!(error, StorageError::Missing { .. }) {
        tracing::error!(target: "storage", %error, "data files are lost, shutting down; the next start may fail");
    } else {
        tracing::error!(
            target: "storage",
            %error, "disk failure, shutting down; acknowledged writes are recovered on restart"
        );
    }
    Ended::Failed(error)
}
