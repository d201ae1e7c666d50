//! The log core's thread: pinned, alone with the disk, asleep in its own ring.
//!
//! It takes commands from its inbox, steps the storage core, and sleeps until an operation completes or the inbox's doorbell is
//! rung. All decisions are the core's; this file only waits.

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

/// Between the slices of a snapshot, or of what is purged, the thread sleeps for so long at least, unless there is a batch to write. Whoever
/// shares its core and was just told that something is durable can say so to the client meanwhile, and the device has time for the
/// log.
const SLICE_PAUSE: Duration = Duration::from_micros(100);

/// What the replica wants of the log.
pub(super) enum LogCommand {
    /// Make these records durable, as one group commit.
    Append(Batch),
    /// Write a snapshot.
    Snapshot { version: Version, sessions: Vec<(SessionId, i32)> },
    /// Cut the log behind this zxid, and bring back the state there: [`LogMessage::Reloaded`] or
    /// [`LogMessage::TruncateImpossible`].
    Truncate { to: Zxid },
    /// Save what was promised, behind everything appended before: [`LogMessage::EpochsSaved`] or
    /// [`LogMessage::EpochsFailed`].
    SaveEpochs(EpochChange),
    /// Save these configurations, before everything that comes behind: [`LogMessage::Configured`] or
    /// [`LogMessage::ConfigureFailed`].
    Configure { committed: Arc<Membership>, last_seen: Option<Arc<Membership>> },
    /// This version takes the place of everything: [`LogMessage::Installed`] or [`LogMessage::InstallFailed`].
    Install {
        version: Version,
        sessions: Vec<(SessionId, i32)>,
        /// Names the new log; drawn at random.
        log_id: u64,
        /// See [`crate::replica::Action::Install`].
        is_foreign: bool,
    },
    /// Keep the log after this transaction for other servers, as [`Command::Keep`] does.
    Keep(Option<Zxid>),
    /// Time passed: try again what failed for lack of room.
    Tick,
    /// Finish what was given, say that all is durable, and end.
    Close,
    /// End at once, as if the power had failed.
    Crash,
}

/// What the log tells the replica.
pub(super) enum LogMessage {
    /// All records up to this one are durable.
    Durable {
        through: Zxid,
        /// How long the disk took for it.
        took: Took,
        /// Whether that is longer than the operator wants to bear without a word, and not counted yet.
        is_slow: bool,
    },
    /// Something else than a batch took the disk so long.
    SlowDisk,
    /// What may be given, as a sum of costs since the start; whether the disk is full beyond it.
    Room { admit_through: u64, full: bool },
    /// A snapshot is durable, or was given up.
    SnapshotDone {
        zxid: Zxid,
        /// Its length in bytes, if it was written.
        len: Option<u64>,
    },
    /// The log was cut; this is what it holds now. Costs and room count from the start again.
    Reloaded(Box<Recovered>),
    /// What lies before the cut is not here. Nothing was changed.
    TruncateImpossible,
    /// The state that a leader's replaces is kept for a while.
    Kept,
    /// The epochs are durable.
    EpochsSaved,
    /// The configurations are durable.
    Configured,
    /// They could not be saved, and the operator was told why.
    ConfigureFailed,
    /// There was no room for the epochs: those before still hold.
    EpochsFailed,
    /// The version has taken the place of everything, durably. The next [`LogMessage::Room`] may tell less than the last.
    Installed(Zxid),
    /// There was no room for it. Everything is as before.
    InstallFailed(Zxid),
    /// The disk failed. What was not durable will never be.
    Failed,
}

/// Why the thread ended.
#[derive(Debug)]
pub(super) enum Ended {
    /// As it was told to.
    Closed,
    /// The disk failed, or does not hold what was written.
    Failed(StorageError),
}

/// Runs the storage core until it is told to end, or the disk fails, of which the caller tells the replica
/// ([`LogMessage::Failed`]). Runs on the thread that called it.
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
        // Taking also asks for the doorbell to be rung by whatever comes behind it.
        let taken = inbox.try_recv_many(&mut commands, INBOX_TAKE_MAX);
        let is_more = matches!(taken, Ok(len) if len == INBOX_TAKE_MAX);
        if taken.is_err() {
            // The replica is gone without a word: end as it did.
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
        // A cut is told by a step, never by a completion.
        if let Told::Ended(ended) = report(&mut core, to_replica, &mut slow) {
            return ended;
        }
        if !core.is_appending() && slow.operations.settled(watch) {
            let _ = to_replica.send_blocking(ToReplicaInbox::Log(LogMessage::SlowDisk));
        }
        // A batch that came meanwhile has rung already.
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

/// What the core had to say.
enum Told {
    /// What the replica was told.
    All,
    /// And then, that the log was cut.
    Cut,
    /// And then, that it has ended.
    Ended(Ended),
}

/// Tells the replica what the core has to say.
fn report(core: &mut LogCore, to_replica: &Sender<ToReplicaInbox>, slow: &mut Slow<'_>) -> Told {
    while let Some(report) = core.poll_report() {
        let message = match report {
            Report::Durable { through, took } => {
                LogMessage::Durable { through, took, is_slow: slow.operations.written(slow.watch, took, through) }
            }
            Report::Room { admit_through, full } => LogMessage::Room { admit_through, full },
            Report::SnapshotDone(done) => {
                tracing::info!(zxid = %done.zxid, bytes = done.len, records = done.records, "snapshot written");
                LogMessage::SnapshotDone { zxid: done.zxid, len: Some(done.len) }
            }
            Report::SnapshotFailed { zxid, error } => {
                tracing::error!(%zxid, %error, "snapshot failed; the log is not affected");
                LogMessage::SnapshotDone { zxid, len: None }
            }
            Report::Purged { files } => {
                tracing::info!(?files, "old files removed");
                continue;
            }
            Report::Truncated { through } => {
                tracing::warn!(%through, "truncated the log at the leader's request");
                return Told::Cut;
            }
            Report::TruncateImpossible { to, error } => {
                tracing::warn!(%to, %error, "cannot truncate the log to this zxid; a snapshot from the leader is needed");
                LogMessage::TruncateImpossible
            }
            Report::Kept { .. } => LogMessage::Kept,
            Report::EpochsSaved => LogMessage::EpochsSaved,
            Report::EpochsFailed { error } => {
                tracing::error!(%error, "no disk space to save the epoch");
                LogMessage::EpochsFailed
            }
            Report::Installed { zxid } => {
                tracing::info!(%zxid, "installed snapshot from leader");
                LogMessage::Installed(zxid)
            }
            Report::InstallFailed { zxid, error } => {
                tracing::error!(%zxid, %error, "no disk space for the leader's snapshot");
                LogMessage::InstallFailed(zxid)
            }
            Report::Failed(error) => return Told::Ended(failed(error)),
            Report::Closed => return Told::Ended(Ended::Closed),
        };
        // A replica that is gone has nobody to tell any more.
        let _ = to_replica.send_blocking(ToReplicaInbox::Log(message));
    }
    Told::All
}

/// Brings back the state at a cut, for the replica, and opens the folder again.
fn reload(
    core: LogCore,
    disk: &mut dyn Disk,
    how: &recovery::Options,
    to_replica: &Sender<ToReplicaInbox>,
) -> Result<LogCore, StorageError> {
    let (core, recovered) = recovery::reload(core, disk, how, &mut |_| {})?;
    tracing::info!(zxid = %recovered.tree.view().zxid(), "recovered after log truncation");
    let _ = to_replica.send_blocking(ToReplicaInbox::Log(LogMessage::Reloaded(Box::new(recovered))));
    Ok(core)
}

fn failed(error: StorageError) -> Ended {
    tracing::error!(%error, "disk failure, shutting down; acknowledged writes are recovered on restart");
    Ended::Failed(error)
}
