//! Queues the commands that cannot run while an append is in flight. These commands truncate the log, save the epochs
//! or install a snapshot.

use std::collections::VecDeque;

use super::LogCore;
use super::background::Purpose;
use super::interface::Report;
use crate::ids::Zxid;
use crate::storage::disk::{Disk, DiskError};
use crate::storage::epochs::{self, EpochChange, Epochs};
use crate::storage::error::StorageError;
use crate::storage::snapshot::SnapshotSource;

/// A command that runs only when no I/O is in flight.
pub(super) enum Control {
    Truncate { to: Zxid },
    SaveEpochs(EpochChange),
    Install { source: Box<dyn SnapshotSource>, log_id: u64 },
}

/// The queue of control commands. Each entry also holds the zxid of the last record that was appended before the
/// command. The command waits until that record is written.
#[derive(Default)]
pub(super) struct Controls(VecDeque<(Zxid, Control)>);

impl Controls {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The zxid of the record that the first queued command waits for. The command runs after that record is written,
    /// and before any later record is written.
    pub(super) fn barrier(&self) -> Option<Zxid> {
        self.0.front().map(|&(after, _)| after)
    }

    /// Called when the log has discarded the records after `end`. Commands that were waiting for one of those records
    /// now wait only for `end`.
    pub(super) fn limit_barriers(&mut self, end: Zxid) {
        self.0.iter_mut().for_each(|(after, _)| *after = end.min(*after));
    }
}

impl LogCore {
    pub(super) fn handle_control(&mut self, control: Control) {
        assert!(!self.is_closing(), "command received after close");
        assert!(!self.is_rebuilding(), "command received while the log is truncated or replaced");
        let last = self.frames.last_accepted();
        self.controls.0.push_back((last, control));
    }

    /// Whether a truncation or a snapshot installation has been requested and has not finished.
    pub(super) fn is_rebuilding(&self) -> bool {
        let waits = |(_, control): &(Zxid, Control)| !matches!(control, Control::SaveEpochs(_));
        self.controls.0.iter().any(waits) || self.snapshots.is_installing()
    }

    /// Runs the first queued control command. Returns whether more work can start without waiting for disk I/O to
    /// complete.
    pub(super) fn do_control(&mut self, disk: &mut dyn Disk) -> Result<bool, StorageError> {
        let installs = matches!(self.controls.0.front(), Some((_, Control::Install { .. })));
        if installs && self.do_staging(disk)? || self.sync_log(disk, self.frames.durable.zxid)? {
            return Ok(false);
        }
        // Each command reads the directory, and would take a lost file for one that never existed.
        if !self.check_all_files(disk)? {
            return Ok(true);
        }
        // A current epoch without a log file looks like a lost log, so the first segment comes first.
        let saves_current =
            matches!(self.controls.0.front(), Some((_, Control::SaveEpochs(change))) if change.current.is_some());
        if saves_current && self.segments.current.is_none() && self.do_reserve(disk)? {
            return Ok(false);
        }
        match self.controls.0.pop_front() {
            Some((_, Control::Truncate { to })) => {
                self.check_recoverable()?;
                self.do_truncate(disk, to)?;
            }
            Some((after, Control::SaveEpochs(change))) => match self.make_room_and_save_epochs(disk, &change) {
                // A file was deleted during the save. Repeat the save after the restore.
                Err(StorageError::Disk(DiskError::NotFound { .. })) => {
                    self.controls.0.push_front((after, Control::SaveEpochs(change)));
                }
                report => {
                    self.guard.defer_report(report?);
                    self.check_all_files(disk)?;
                }
            },
            Some((_, Control::Install { source, log_id })) => {
                self.check_recoverable()?;
                let staged = self.staging.take();
                self.give_up_snapshot(disk)?;
                match staged {
                    Some((file, writer)) => self.continue_staged(source, log_id, file, writer),
                    None => self.begin_snapshot(disk, source, Purpose::Install { log_id })?,
                }
            }
            None => {}
        }
        Ok(true)
    }

    /// On a file system that copies on write, the server's own files may have taken the space. Nothing else would free any,
    /// because a member without a leader writes no log. The preallocated segment can make way.
    fn make_room_and_save_epochs(&mut self, disk: &mut dyn Disk, change: &EpochChange) -> Result<Report, StorageError> {
        match self.save_epochs(disk, change.clone())? {
            Report::EpochsFailed { .. } if self.release_next_segment(disk)? => self.save_epochs(disk, change.clone()),
            report => Ok(report),
        }
    }

    fn save_epochs(&mut self, disk: &mut dyn Disk, change: EpochChange) -> Result<Report, StorageError> {
        // A full disk may have prevented the first segment. The next start would then take the log for lost.
        let current = change.current.unwrap_or_default();
        let is_too_early = epochs::is_log_lost(disk, &Epochs { current, ..Epochs::default() })?;
        let full = || StorageError::Disk(DiskError::Full { file: "the first log segment".to_owned() });
        let first = self
            .guard
            .small_files
            .iter()
            .find(|small| small.name == epochs::COPY_NAMES[0])
            .map(|small| &small.bytes[..]);
        let (report, written) = match if is_too_early { Err(full()) } else { epochs::save_over(disk, first, change) } {
            Ok(written) => (Report::EpochsSaved, written),
            Err(error @ StorageError::Disk(DiskError::Full { .. })) => (Report::EpochsFailed { error }, None),
            Err(error) => return Err(error),
        };
        self.guard.read_small_files(disk, written.as_ref().map(|block| block.bytes()))?;
        Ok(report)
    }
}
