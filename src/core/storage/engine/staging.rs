//! Writes the frames of the leader's snapshot while they arrive, so that its installation need not encode the tree again.
//!
//! The file counts for nothing until [`Command::Install`](super::Command::Install) continues it. If anything is amiss
//! before that, such as a full or a lagging disk, the file is removed without a report. The installation then writes the
//! snapshot from the tree.

use std::collections::VecDeque;

use super::LogCore;
use super::background::Background;
use super::interface::Staged;
use super::snapshots::SYNC_EVERY;
use crate::storage::blocking::remove_if_present;
use crate::storage::disk::{BlockBuf, Disk, DiskError, FileId, Operation};
use crate::storage::snapshot::format::{SnapshotWriter, installed_name};
use crate::storage::snapshot::{SnapshotFrame, SnapshotInfo};

/// The frames that wait for the disk may take this much memory.
const QUEUED_MAX: usize = 32 << 20;
/// One write takes frames until it has this many bytes.
const WRITE_LEN: usize = 1 << 20;

#[derive(Default)]
pub(super) struct Staging {
    stage: Option<Stage>,
    /// The file of a stage that was given up. It goes once no operation is in flight.
    useless: Option<(String, FileId)>,
}

struct Stage {
    log_id: u64,
    info: SnapshotInfo,
    writer: SnapshotWriter,
    file: Option<FileId>,
    queue: VecDeque<SnapshotFrame>,
    queued_len: usize,
    unsynced: u64,
    block: Option<BlockBuf>,
}

impl Staging {
    fn give_up(&mut self) {
        if let Some(Stage { info, file: Some(file), .. }) = self.stage.take() {
            let earlier = self.useless.replace((installed_name(info.zxid), file));
            assert!(earlier.is_none(), "a file is created only after the useless one is gone");
        }
    }

    /// Gives up unless the frames are all that an installation with this `info` would write.
    pub(super) fn keep_only(&mut self, log_id: u64, info: impl FnOnce() -> SnapshotInfo) {
        let is_whole = |stage: &Stage| {
            let queued: u64 = stage.queue.iter().map(|frame| u64::from(frame.records())).sum();
            let info = info();
            (stage.log_id, stage.info) == (log_id, info)
                && stage.writer.records() + queued == info.sessions + info.acls + info.znodes
        };
        if !self.stage.as_ref().is_some_and(is_whole) {
            self.give_up();
        }
    }

    pub(super) fn bytes_written(&self) -> u64 {
        self.stage.as_ref().map_or(0, |stage| stage.writer.offset())
    }

    /// Hands over the file, which lacks only its footer. [`LogCore::do_staging`] must have no work left.
    pub(super) fn take(&mut self) -> Option<(FileId, SnapshotWriter)> {
        let stage = self.stage.take()?;
        assert!(stage.queue.is_empty(), "a staged snapshot is installed before its frames are written");
        Some((stage.file.expect("the header is written"), stage.writer))
    }

    /// Removes the file. No operation may be in flight.
    pub(super) fn remove(&mut self, disk: &mut dyn Disk) -> Result<(), DiskError> {
        self.give_up();
        self.remove_useless(disk)
    }

    fn remove_useless(&mut self, disk: &mut dyn Disk) -> Result<(), DiskError> {
        let Some((name, file)) = self.useless.take() else { return Ok(()) };
        disk.close(file);
        remove_if_present(disk, &name)
    }
}

impl Stage {
    /// The next operation on the file, if there is any to do.
    fn next_operation(&mut self) -> Option<Operation> {
        if self.unsynced >= SYNC_EVERY {
            self.unsynced = 0;
            return Some(Operation::Sync);
        }
        let offset = self.writer.offset();
        if offset > 0 && self.queue.is_empty() {
            return None;
        }
        let mut block = self.block.take().unwrap_or_else(|| BlockBuf::zeroed(0));
        if offset == 0 {
            self.writer.header(&mut block);
        } else {
            self.copy_frames(&mut block);
        }
        self.unsynced += block.len() as u64;
        Some(Operation::Write { offset, block, durable: false })
    }

    fn copy_frames(&mut self, block: &mut BlockBuf) {
        let mut len = 0;
        let mut frames = Vec::new();
        while let Some(frame) = self.queue.pop_front_if(|_| len < WRITE_LEN) {
            len += frame.info().len;
            frames.push(frame);
        }
        self.queued_len -= len;
        block.resize(len);
        let mut rest = block.bytes_mut();
        for frame in frames {
            let out = rest.split_off_mut(..frame.info().len).expect("the block has the length of all frames");
            self.writer.copy(frame.info(), frame.bytes(), out);
        }
    }
}

impl LogCore {
    pub(super) fn handle_staged(&mut self, staged: Staged) {
        // An earlier installation may still need its stage, or the same file name.
        if self.is_rebuilding() {
            return;
        }
        match (staged, &mut self.staging.stage) {
            (Staged::Header { log_id, info }, _) => {
                self.staging.give_up();
                self.staging.stage = Some(Stage {
                    log_id,
                    info,
                    writer: SnapshotWriter::new(log_id, info),
                    file: None,
                    queue: VecDeque::new(),
                    queued_len: 0,
                    unsynced: 0,
                    block: None,
                });
            }
            (Staged::Records(frame), Some(stage)) if stage.queued_len < QUEUED_MAX => {
                stage.queued_len += frame.info().len;
                stage.queue.push_back(frame);
            }
            (Staged::Records(_), _) => self.staging.give_up(),
        }
    }

    /// Returns whether it has submitted an operation.
    pub(super) fn do_staging(&mut self, disk: &mut dyn Disk) -> Result<bool, DiskError> {
        self.staging.remove_useless(disk)?;
        let Some(stage) = &mut self.staging.stage else { return Ok(false) };
        let file = match stage.file.map_or_else(|| disk.create(&installed_name(stage.info.zxid), 0), Ok) {
            Ok(file) => *stage.file.insert(file),
            Err(DiskError::Full { .. } | DiskError::NotFound { .. }) => {
                return self.staging.remove(disk).map(|()| false);
            }
            Err(error) => return Err(error),
        };
        let Some(operation) = stage.next_operation() else { return Ok(false) };
        match self.submit_background(disk, file, operation, Background::Staging) {
            Err(DiskError::Full { .. }) => self.staging.remove(disk).map(|()| false),
            submitted => submitted.map(|()| true),
        }
    }

    pub(super) fn complete_staging(&mut self, block: Option<BlockBuf>, result: Result<(), DiskError>) {
        match (result, &mut self.staging.stage) {
            (Ok(()), Some(stage)) => stage.block = block.or_else(|| stage.block.take()),
            (Ok(()), None) => {}
            (Err(DiskError::Full { .. }), _) => self.staging.give_up(),
            (Err(error), _) => self.fail(error),
        }
    }
}
