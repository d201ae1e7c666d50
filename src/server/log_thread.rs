//! The log core's thread. It is pinned to a core, owns the disk and sleeps in its own io_uring.
//!
//! It takes commands from its inbox, steps the storage core, and sleeps until an operation completes or a command
//! arrives. The core makes all decisions.

use std::sync::Arc;
use std::time::Duration;

use crate::ids::{SessionId, Zxid};
use crate::quorum::Membership;
use crate::rt::inbox::{Receiver, Sender};
use crate::rt::{clock, process};
use crate::storage::StorageError;
use crate::storage::core::{Command, LogCore, Report};
use crate::storage::disk::{Disk, Took};
use crate::storage::epochs::EpochChange;
use crate::storage::image::ImageSource;
use crate::storage::log::Batch;
use crate::storage::recovery::{self, Recovered};
use crate::tree::Version;

use super::disk_watch::{DiskWatch, SlowOperations};
use super::options::ConfigStore;
use super::shard::ToReplicaInbox;

/// Commands taken in one go.
const INBOX_TAKE_MAX: usize = 64;

/// Minimum sleep between the slices of a snapshot or purge, unless there is a batch to write. Threads on the same core
/// can meanwhile acknowledge durable writes to clients, and the device has time for the log.
const SLICE_PAUSE: Duration = Duration::from_micros(100);

/// A command from the replica to the log.
pub(super) enum LogCommand {
    /// Make these records durable, as one group commit.
    Append(Batch),
    /// Write a snapshot.
    Snapshot { version: Version, sessions: Vec<(SessionId, i32)> },
    /// Truncate the log after this zxid and reload the state. Answered by [`LogMessage::Reloaded`] or
    /// [`LogMessage::TruncateImpossible`].
    Truncate { to: Zxid },
    /// Save the epochs after all earlier appends. Answered by [`LogMessage::EpochsSaved`] or
    /// [`LogMessage::EpochsFailed`].
    SaveEpochs(EpochChange),
    /// Save these configurations before running later commands. Answered by [`LogMessage::Configured`] or
    /// [`LogMessage::ConfigureFailed`].
    Configure { committed: Arc<Membership>, last_seen: Option<Arc<Membership>> },
    /// Replace the stored state with this version. Answered by [`LogMessage::Installed`] or
    /// [`LogMessage::InstallFailed`].
    Install {
        version: Version,
        sessions: Vec<(SessionId, i32)>,
        /// Random id of the new log.
        log_id: u64,
        /// See [`crate::replica::Action::Install`].
        is_foreign: bool,
    },
    /// Keep the log after this transaction for other servers, as [`Command::Keep`] does.
    Keep(Option<Zxid>),
    /// Retry operations that failed for lack of disk space.
    Tick,
    /// Finish pending work, mark the log as durable, and exit.
    Close,
    /// Exit at once, as in a power failure.
    Crash,
}

/// A report from the log to the replica.
pub(super) enum LogMessage {
    /// All records up to this one are durable.
    Durable {
        through: Zxid,
        /// How long the disk took for it.
        took: Took,
        /// The write exceeded the warning threshold and has not been counted yet.
        is_slow: bool,
    },
    /// A disk operation other than a batch exceeded the warning threshold.
    SlowDisk,
    /// How much may be appended, as the sum of costs since the start, and whether the disk is full beyond that.
    Room { admit_through: u64, full: bool },
    /// A snapshot is durable or has failed.
    SnapshotDone {
        zxid: Zxid,
        /// Its length in bytes, if it was written.
        len: Option<u64>,
    },
    /// The state after a truncation. Costs and granted space are counted from zero again.
    Reloaded(Box<Recovered>),
    /// The state at the truncation point cannot be rebuilt locally. Nothing was changed.
    TruncateImpossible,
    /// The local state that the leader's snapshot replaces is kept for a while.
    Kept,
    /// The epochs are durable.
    EpochsSaved,
    /// The configurations are durable.
    Configured,
    /// The configurations could not be saved. The reason was logged.
    ConfigureFailed,
    /// There was no disk space for the epochs. The previous ones remain valid.
    EpochsFailed,
    /// The version has durably replaced the stored state. The next [`LogMessage::Room`] may grant less than the last
    /// one.
    Installed(Zxid),
    /// There was no disk space for the snapshot. Nothing was changed.
    InstallFailed(Zxid),
    /// The disk failed. Pending records will never become durable.
    Failed,
}

/// Why the thread ended.
#[derive(Debug)]
pub(super) enum Ended {
    /// On request.
    Closed,
    /// The disk failed or returned corrupted data.
    Failed(StorageError),
}

/// Runs the storage core on the calling thread until it is closed or the disk fails. The caller reports a failure to
/// the replica ([`LogMessage::Failed`]).
pub(super) fn run(
    mut disk: Box<dyn Disk>,
    mut core: LogCore,
    how_to_recover: &recovery::Options,
    config_store: Option<&dyn ConfigStore>,
    mut inbox: Receiver<LogCommand>,
    to_replica: &Sender<ToReplicaInbox>,
    watched: (&DiskWatch, Duration),
) -> Ended {
    let (watch, warning_threshold) = watched;
    let mut slow = Slow { watch, operations: SlowOperations::new(warning_threshold) };
    let mut commands = Vec::with_capacity(INBOX_TAKE_MAX);
    let mut completions = Vec::new();
    loop {
        // This call also makes the next command ring the doorbell.
        let taken = inbox.try_recv_many(&mut commands, INBOX_TAKE_MAX);
        let is_more = matches!(taken, Ok(len) if len == INBOX_TAKE_MAX);
        if taken.is_err() {
            // The replica exited without a command, so exit as abruptly.
            return Ended::Closed;
        }
        for command in commands.drain(..) {
            match command {
                LogCommand::Append(batch) => core.handle(Command::Append(batch)),
                LogCommand::Snapshot { version, sessions } => {
                    core.handle(Command::Snapshot(Box::new(ImageSource::new(version, sessions))));
                }
                LogCommand::Truncate { to } => core.handle(Command::Truncate { to }),
                LogCommand::SaveEpochs(change) => core.handle(Command::SaveEpochs(change)),
                LogCommand::Install { version, sessions, log_id, is_foreign } => {
                    let source = Box::new(ImageSource::new(version, sessions).over_another_history(is_foreign));
                    core.handle(Command::Install { source, log_id });
                }
                LogCommand::Configure { committed, last_seen } => {
                    let saved = config_store.map_or(Ok(()), |store| store.save(&committed, last_seen.as_deref()));
                    let message = match saved {
                        Ok(()) => LogMessage::Configured,
                        Err(error) => {
                            tracing::error!(
                                target: "storage",
                                %error,
                                "cannot save the ensemble's configuration, leaving the quorum and retrying; free disk space or make \
                                 dataDir writable"
                            );
                            LogMessage::ConfigureFailed
                        }
                    };
                    let _ = to_replica.send_blocking(ToReplicaInbox::Log(message));
                }
                LogCommand::Keep(after) => core.handle(Command::Keep(after)),
                LogCommand::Tick => {
                    let had_rested = core.has_rested();
                    core.handle(Command::Tick);
                    if core.has_rested() && !had_rested {
                        process::give_back_memory();
                    }
                }
                LogCommand::Close => core.handle(Command::Close),
                LogCommand::Crash => return Ended::Closed,
            }
        }
        let now = clock::now();
        core.tell_time(now);
        watch.works_since(Some(now));
        let again = core.step(&mut *disk);
        slow.operations.stepped(clock::now().since(now));
        watch.works_since(core.working_since());
        let mut told = report(&mut core, to_replica, &mut slow);
        if matches!(told, Told::Cut) {
            core = match reload(core, &mut *disk, how_to_recover, to_replica) {
                Ok(core) => core,
                Err(error) => return failed(error),
            };
            told = report(&mut core, to_replica, &mut slow);
        }
        if let Told::Ended(ended) = told {
            return ended;
        }
        if let Err(error) = disk.wait(!is_more && !again, &mut completions) {
            return failed(error.into());
        }
        for completion in completions.drain(..) {
            core.complete(completion);
        }
        // Only a step reports a truncation, never a completion.
        if let Told::Ended(ended) = report(&mut core, to_replica, &mut slow) {
            return ended;
        }
        if !core.is_appending() && slow.operations.settled(watch) {
            let _ = to_replica.send_blocking(ToReplicaInbox::Log(LogMessage::SlowDisk));
        }
        // A batch that arrived meanwhile has already rung the doorbell.
        if core.is_quiet()
            && inbox.is_empty()
            && let Some(rest) = core.rest()
        {
            disk.pause(rest.max(SLICE_PAUSE));
        }
    }
}

/// Receives the slow operations.
struct Slow<'a> {
    watch: &'a DiskWatch,
    operations: SlowOperations,
}

/// The outcome of forwarding the core's reports.
enum Told {
    /// All reports were forwarded.
    All,
    /// The last report was a truncation.
    Cut,
    /// The core has closed or failed.
    Ended(Ended),
}

/// Forwards the core's reports to the replica.
fn report(core: &mut LogCore, to_replica: &Sender<ToReplicaInbox>, slow: &mut Slow<'_>) -> Told {
    while let Some(report) = core.poll_report() {
        let message = match report {
            Report::Durable { through, took } => {
                LogMessage::Durable { through, took, is_slow: slow.operations.written(slow.watch, took, through) }
            }
            Report::Room { admit_through, full } => LogMessage::Room { admit_through, full },
            Report::SnapshotDone(done) => {
                tracing::info!(
                    target: "storage",
                    zxid = %done.zxid, bytes = done.len, records = done.records, "snapshot written"
                );
                LogMessage::SnapshotDone { zxid: done.zxid, len: Some(done.len) }
            }
            Report::SnapshotFailed { zxid, error } => {
                tracing::error!(target: "storage", %zxid, %error, "snapshot failed; the log is not affected");
                LogMessage::SnapshotDone { zxid, len: None }
            }
            Report::Purged { files } => {
                tracing::info!(target: "storage", ?files, "old files removed");
                continue;
            }
            Report::Truncated { through } => {
                tracing::warn!(target: "storage", %through, "truncated the log at the leader's request");
                return Told::Cut;
            }
            Report::TruncateImpossible { to, error } => {
                tracing::warn!(
                    target: "storage",
                    %to, %error, "cannot truncate the log to this zxid; a snapshot from the leader is needed"
                );
                LogMessage::TruncateImpossible
            }
            Report::Kept { .. } => LogMessage::Kept,
            Report::EpochsSaved => LogMessage::EpochsSaved,
            Report::EpochsFailed { error } => {
                tracing::error!(target: "storage", %error, "no disk space to save the epoch");
                LogMessage::EpochsFailed
            }
            Report::Installed { zxid } => {
                tracing::info!(target: "storage", %zxid, "installed snapshot from leader");
                LogMessage::Installed(zxid)
            }
            Report::InstallFailed { zxid, error } => {
                tracing::error!(target: "storage", %zxid, %error, "no disk space for the leader's snapshot");
                LogMessage::InstallFailed(zxid)
            }
            Report::Failed(error) => return Told::Ended(failed(error)),
            Report::Closed => return Told::Ended(Ended::Closed),
        };
        // If the replica is gone, the report is no longer needed.
        let _ = to_replica.send_blocking(ToReplicaInbox::Log(message));
    }
    Told::All
}

/// After a truncation, recovers the state for the replica and reopens the folder.
fn reload(
    core: LogCore,
    disk: &mut dyn Disk,
    how: &recovery::Options,
    to_replica: &Sender<ToReplicaInbox>,
) -> Result<LogCore, StorageError> {
    let (core, recovered) = recovery::reload(core, disk, how, &mut |_| {})?;
    tracing::info!(target: "storage", zxid = %recovered.tree.view().zxid(), "recovered after log truncation");
    let _ = to_replica.send_blocking(ToReplicaInbox::Log(LogMessage::Reloaded(Box::new(recovered))));
    Ok(core)
}

fn failed(error: StorageError) -> Ended {
    tracing::error!(
        target: "storage",
        %error, "disk failure, shutting down; acknowledged writes are recovered on restart"
    );
    Ended::Failed(error)
}
