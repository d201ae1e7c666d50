//! Snapshots in slices.
//!
//! A snapshot is written under a temporary name, synced, read back and checked frame by frame, and only then renamed: what
//! carries a snapshot's name was whole on the medium once. It is not published before the log is durable up to its zxid,
//! so that the log always reaches at least as far as any snapshot. Removing old files ([`super::purge`]) follows a checked
//! snapshot and nothing else (ZOOKEEPER-3231 counted broken ones and removed the only good one).
//!
//! A snapshot from the leader is written in the same way; when it is sound, [`super::cut`] puts it in the place of everything.

use std::time::Duration;

use super::{Background, LogCore, Report};
use crate::ids::Zxid;
use crate::storage::disk::{BlockBuf, Disk, DiskError, FileId, NameOperation, Operation};
use crate::storage::error::StorageError;
use crate::storage::snapshot::format::{SnapshotInfo, SnapshotWriter, installed_name, snapshot_name, temporary_name};
use crate::storage::snapshot::{SNAPSHOT_SLICE_LEN, SnapshotDone, SnapshotReader, SnapshotSource};
use crate::time::Instant;

/// Written bytes are synced this often, so that the last sync has little left to do where writes go through a cache.
const SYNC_EVERY: u64 = 8 << 20;

/// The same of a state that is installed: there is no log that would wait. Frames that recovery reads in one piece.
const INSTALL_SLICE_LEN: usize = 240 << 10;

/// Between two slices while clients write: a log's sync also waits for what of a snapshot is still in the device's cache, and every
/// operation costs whoever shares the device. With 1 ms the p99 beside a snapshot was 1.16 x that without, with this 1.04 x.
const REST: Duration = Duration::from_millis(4);
/// The log may grow by so many times what the snapshot has written, and [`LEEWAY`], before the snapshot goes on without rest; but by no more
/// than [`LOG_GROWTH_BYTES_MAX`]. It is read behind the snapshot at the next start, and takes room until then.
const LOG_GROWTH_MAX: u64 = 4;
const LEEWAY: u64 = 1 << 20;
const LOG_GROWTH_BYTES_MAX: u64 = 256 << 20;
/// When the log has grown by that, or by so many records,
const LOG_GROWTH_RECORDS_MAX: u64 = 500_000;
/// a frame waits until the snapshot has got on by so many times the length of the frame before. This bounds what the next start has to replay.
/// Without it, that was 10.8 million transactions on a server with 17 million znodes under full load.
const SNAPSHOT_SHARE: u64 = 16;
/// With more bytes than this in the queue, no frame waits: a follower that cannot keep up with its leader is sent the whole state.
const QUEUED_MAX: usize = 32 << 20;

/// The snapshot under way.
pub(super) struct SnapshotJob {
    /// Until everything is written: it keeps a version of the tree in memory.
    source: Option<Box<dyn SnapshotSource>>,
    is_of_another_history: bool,
    /// The name under which it is written.
    name: String,
    /// It is to replace everything, with this log behind it.
    install: Option<u64>,
    info: SnapshotInfo,
    file: FileId,
    writer: SnapshotWriter,
    stage: Stage,
    unsynced: u64,
    /// The records of the slice being put together.
    payload: Vec<u8>,
    /// The buffer of the last slice.
    block: Option<BlockBuf>,
    failure: Option<DiskError>,
    /// When the device was last given something to do.
    slice_at: Option<Instant>,
    /// What the log had taken when it began, as a sum of costs and in records.
    log_before: u64,
    records_before: u64,
}

impl SnapshotJob {
    pub(super) fn is_install(&self) -> bool {
        self.install.is_some()
    }

    /// Whether it gets on without the log.
    fn is_copying(&self) -> bool {
        !matches!(self.stage, Stage::Publish)
    }

    fn failed(&self, error: StorageError) -> Report {
        failed(self.info.zxid, self.install, error)
    }
}

fn failed(zxid: Zxid, install: Option<u64>, error: StorageError) -> Report {
    match install {
        None => Report::SnapshotFailed { zxid, error },
        Some(_) => Report::InstallFailed { zxid, error },
    }
}

/// A snapshot's life.
enum Stage {
    /// Nothing is written.
    Header,
    /// Records are being written.
    Records,
    /// The footer is written; the last sync is due.
    Sync,
    /// It is being read back.
    Check(Box<SnapshotReader>),
    /// It is sound, and waits for the log to be durable as far.
    Publish,
}

impl LogCore {
    /// The next slice of snapshot work. Whether there is more that needs no completion.
    pub(super) fn do_snapshot(&mut self, disk: &mut dyn Disk) -> Result<bool, StorageError> {
        if let Some(source) = self.snapshot_waiting.take() {
            self.begin_snapshot(disk, source, None)?;
        }
        let Some(mut job) = self.snapshot.take() else { return Ok(false) };
        if let Some(now) = self.now
            && !self.rest_of_snapshot(&job, now).is_zero()
        {
            self.snapshot = Some(job);
            return Ok(false);
        }
        if let Some(error) = job.failure.take() {
            self.snapshot = Some(job);
            self.abandon_snapshot(disk, error.into())?;
            return Ok(true);
        }
        let work = self.snapshot_slice(disk, &mut job);
        match work {
            Ok(Work::Done) => {
                let Some(log_id) = job.install else {
                    return self.publish(disk, job);
                };
                disk.close(job.file);
                disk.sync_directory()?;
                self.do_replace(disk, job.info.zxid, log_id, job.is_of_another_history)?;
                Ok(true)
            }
            Ok(work) => {
                let costs_device = matches!(work, Work::UnderWay);
                if costs_device {
                    job.slice_at = self.now;
                }
                self.snapshot = Some(job);
                Ok(!costs_device)
            }
            Err(StorageError::Disk(error)) if !matches!(error, DiskError::Full { .. }) => Err(error.into()),
            Err(error) => {
                self.snapshot = Some(job);
                self.abandon_snapshot(disk, error)?;
                Ok(true)
            }
        }
    }

    /// How long the device is still to have rest before the next slice. For a state that is installed everybody waits, and on a full disk for
    /// the files that a snapshot makes superfluous; and a log that grows faster than the snapshot would only be longer behind it.
    pub(super) fn rest_of_snapshot(&self, job: &SnapshotJob, now: Instant) -> Duration {
        let growth_max = (LOG_GROWTH_MAX * job.writer.offset() + LEEWAY).min(LOG_GROWTH_BYTES_MAX);
        let is_urgent = job.is_install() || self.full || self.owed > 0 || self.consumed - job.log_before > growth_max;
        match job.slice_at {
            Some(at) if !self.is_idle(now) && !is_urgent => REST.saturating_sub(now.since(at)),
            _ => Duration::ZERO,
        }
    }

    /// A frame of this length goes to the log. If the log grows too fast, the next frame waits for the snapshot.
    pub(super) fn lead_snapshot(&mut self, frame_len: usize) {
        let is_far_ahead = self.snapshot.as_ref().is_some_and(|job| {
            let (bytes, records) = (self.consumed - job.log_before, self.records - job.records_before);
            !job.is_install() && (bytes > LOG_GROWTH_BYTES_MAX || records > LOG_GROWTH_RECORDS_MAX)
        });
        // Who is so far behind would lose its leader.
        let has_to_hurry = || self.queue.iter().map(|batch| batch.frame_len()).sum::<usize>() > QUEUED_MAX;
        self.owed = if is_far_ahead && !has_to_hurry() { frame_len as u64 * SNAPSHOT_SHARE } else { 0 };
    }

    /// Whether the next frame has to wait until the snapshot has got on. Not if something waits for the frames, as the epochs of a new leader do.
    pub(super) fn waits_for_snapshot(&self) -> bool {
        self.owed > 0
            && !self.closing
            && self.controls.is_empty()
            && self.snapshot.as_ref().is_some_and(SnapshotJob::is_copying)
    }

    pub(super) fn begin_snapshot(
        &mut self,
        disk: &mut dyn Disk,
        source: Box<dyn SnapshotSource>,
        install: Option<u64>,
    ) -> Result<(), DiskError> {
        let info = source.info();
        let name = if install.is_some() { installed_name(info.zxid) } else { temporary_name(info.zxid) };
        let file = match disk.create(&name, 0) {
            Ok(file) => file,
            Err(error @ DiskError::Full { .. }) => {
                self.give_up_kept();
                self.reports.push_back(failed(info.zxid, install, error.into()));
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        self.snapshot = Some(SnapshotJob {
            is_of_another_history: source.is_of_another_history(),
            source: Some(source),
            name,
            install,
            info,
            file,
            writer: SnapshotWriter::new(install.unwrap_or(self.log_id), info),
            stage: Stage::Header,
            unsynced: 0,
            payload: Vec::with_capacity(SNAPSHOT_SLICE_LEN * 2),
            block: None,
            failure: None,
            slice_at: None,
            log_before: self.consumed,
            records_before: self.records,
        });
        Ok(())
    }

    fn snapshot_slice(&mut self, disk: &mut dyn Disk, job: &mut SnapshotJob) -> Result<Work, StorageError> {
        if job.unsynced >= SYNC_EVERY {
            job.unsynced = 0;
            self.submit_background(disk, job.file, Operation::Sync, Background::SnapshotSync)?;
            return Ok(Work::UnderWay);
        }
        match &mut job.stage {
            Stage::Header | Stage::Records => {
                let mut block = job.block.take().unwrap_or_else(|| BlockBuf::zeroed(0));
                let offset = job.writer.offset();
                if matches!(job.stage, Stage::Header) {
                    job.writer.header(&mut block);
                    job.stage = Stage::Records;
                } else {
                    job.payload.clear();
                    let is_awaited = job.is_install() || self.owed > 0;
                    let len = if is_awaited { INSTALL_SLICE_LEN } else { SNAPSHOT_SLICE_LEN };
                    let source = job.source.as_mut().expect("the footer is not written");
                    let count = source.fill(&mut job.payload, len);
                    if count > 0 {
                        job.writer.records_frame(&job.payload, count, &mut block);
                    } else {
                        job.writer.footer(&mut block);
                        job.source = None;
                        job.stage = Stage::Sync;
                    }
                }
                job.unsynced += block.len() as u64;
                self.owed = self.owed.saturating_sub(block.len() as u64);
                self.purge.count_written(block.len());
                let operation = Operation::Write { offset, block, durable: false };
                self.submit_background(disk, job.file, operation, Background::SnapshotWrite)?;
                Ok(Work::UnderWay)
            }
            Stage::Sync => {
                let name = job.name.clone();
                job.stage = Stage::Check(Box::new(SnapshotReader::of_file(name, job.file, job.info.zxid)));
                self.submit_background(disk, job.file, Operation::Sync, Background::SnapshotSync)?;
                Ok(Work::UnderWay)
            }
            Stage::Check(reader) => {
                if let Some((offset, len)) = reader.wants(job.writer.offset())? {
                    let mut block = job.block.take().unwrap_or_else(|| BlockBuf::zeroed(0));
                    block.resize(len);
                    self.owed = self.owed.saturating_sub(len as u64);
                    let operation = Operation::Read { offset, block };
                    self.submit_background(disk, job.file, operation, Background::SnapshotRead)?;
                    return Ok(Work::UnderWay);
                }
                self.slices = self.slices.saturating_sub(1);
                reader.next_frame_or_header(disk)?;
                if reader.is_complete() {
                    if reader.info() != job.info || reader.offset() != job.writer.offset() {
                        let what = "the data read back differs from the data written";
                        return Err(StorageError::damaged(reader.name(), 0, what));
                    }
                    job.stage = Stage::Publish;
                }
                Ok(Work::Again)
            }
            Stage::Publish if job.install.is_some() => Ok(Work::Done),
            Stage::Publish if self.durable.zxid < job.info.zxid => Ok(Work::UnderWay),
            Stage::Publish => Ok(if self.sync_log(disk, job.info.zxid)? { Work::UnderWay } else { Work::Done }),
        }
    }

    /// Bytes of the snapshot are back for the check.
    pub(super) fn complete_snapshot_read(&mut self, block: Option<BlockBuf>, result: Result<(), DiskError>) {
        let (Some(job), Some(block)) = (&mut self.snapshot, block) else { return };
        match (result, &mut job.stage) {
            (Ok(()), Stage::Check(reader)) => reader.feed(block.bytes()),
            (Ok(()), _) => panic!("a snapshot was read before its check"),
            (Err(error), _) => return self.fail(error),
        }
        job.block = Some(block);
    }

    pub(super) fn complete_snapshot(&mut self, block: Option<BlockBuf>, result: Result<(), DiskError>) {
        let Some(job) = &mut self.snapshot else { return };
        job.block = block.or_else(|| job.block.take());
        match result {
            Ok(()) => {}
            Err(error @ DiskError::Full { .. }) => job.failure = Some(error),
            Err(error) => self.fail(error),
        }
    }

    /// Gives it its name. Whether there is more that needs no completion.
    fn publish(&mut self, disk: &mut dyn Disk, job: SnapshotJob) -> Result<bool, StorageError> {
        let zxid = job.info.zxid;
        match disk.rename(&job.name, &snapshot_name(zxid)) {
            Ok(()) => disk.close(job.file),
            // Not even for a name.
            Err(error @ DiskError::Full { .. }) => {
                self.snapshot = Some(job);
                self.abandon_snapshot(disk, error.into())?;
                return Ok(true);
            }
            Err(error) => return Err(error.into()),
        }
        let done = SnapshotDone { zxid, len: job.writer.offset(), records: job.writer.records() };
        self.submit_names(disk, NameOperation::Sync, Background::Publish(done))?;
        Ok(false)
    }

    /// The snapshot's name is durable.
    pub(super) fn complete_publish(&mut self, done: SnapshotDone) {
        if !self.snapshots.contains(&done.zxid) {
            self.snapshots.push(done.zxid);
            self.snapshots.sort_unstable();
        }
        self.reports.push_back(Report::SnapshotDone(done));
        self.count_later_snapshot();
        self.choose_purge();
    }

    fn abandon_snapshot(&mut self, disk: &mut dyn Disk, error: StorageError) -> Result<(), DiskError> {
        let Some(job) = self.snapshot.take() else { return Ok(()) };
        disk.close(job.file);
        disk.remove(&job.name)?;
        self.give_up_kept();
        self.reports.push_back(job.failed(error));
        Ok(())
    }

    /// Gives up whatever is under way, without a report: the core is closing, or what it copies goes.
    pub(super) fn give_up_snapshot(&mut self, disk: &mut dyn Disk) -> Result<(), DiskError> {
        self.snapshot_waiting = None;
        if let Some(job) = self.snapshot.take() {
            disk.close(job.file);
            disk.remove(&job.name)?;
        }
        Ok(())
    }

    /// Zxids of the snapshots that are there, rising.
    pub fn snapshots(&self) -> &[Zxid] {
        &self.snapshots
    }
}

/// How a slice of work ended.
enum Work {
    /// An operation is under way, or something else has to come first.
    UnderWay,
    /// The next slice can follow at once.
    Again,
    /// The snapshot can be published.
    Done,
}
