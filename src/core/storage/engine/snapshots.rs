//! Writes a snapshot one slice at a time, so that log appends can run between the slices.
//!
//! A snapshot is written under a temporary name, synced, and only then renamed. So every file with a final snapshot name
//! was once complete on disk. The rename also waits until the log is durable up to the snapshot's zxid, so the log never
//! ends before a snapshot. The scrub reads the new file later, at its own pace ([`super::scrub`]).
//!
//! Only a complete snapshot triggers the removal of old files ([`super::purge`]). In ZOOKEEPER-3231, Apache kept the
//! newest snapshots although a full disk had left them empty, and removed the only valid one.
//!
//! A snapshot from the leader is written in the same way. Then [`super::install`] replaces the whole state with it.

use std::time::Duration;

use super::LogCore;
use super::background::{Background, Purpose};
use super::guard::FileKind;
use super::interface::Report;
use super::pace::Pace;
use crate::ids::Zxid;
use crate::storage::blocking::remove_if_present;
use crate::storage::disk::{BlockBuf, Disk, DiskError, FileId, NameOperation, Operation};
use crate::storage::error::StorageError;
use crate::storage::snapshot::format::{SnapshotInfo, SnapshotWriter, installed_name, snapshot_name, temporary_name};
use crate::storage::snapshot::{Growth, LONG_SLICE_LEN, SNAPSHOT_SLICE_LEN, SnapshotDone, SnapshotSource};
use crate::time::Instant;

/// A snapshot file is synced each time this many bytes have been written to it. Otherwise cached writes could pile up,
/// and the final sync would take a long time.
pub(super) const SYNC_EVERY: u64 = 8 << 20;

/// The pause between two slices of a snapshot while clients are writing. Without it, the snapshot would slow down the
/// log, and thus the clients, in two ways. First, each slice competes with the log for the disk. Second, a log sync
/// must wait until the disk has also flushed the snapshot data from its cache.
///
/// With a pause of 1 ms, a snapshot raised the clients' measured p99 latency by 16 %. With 4 ms, the increase was 4 %.
const PAUSE: Duration = Duration::from_millis(4);
/// If more than this many bytes are queued for the log, a running snapshot stops throttling appends. On a follower,
/// further throttling would increase the lag. The follower could fall so far behind that it needs a full snapshot from
/// its leader.
const QUEUED_MAX: usize = 32 << 20;

/// The snapshots in the directory, and the one that is being written.
pub(super) struct Snapshots {
    /// Zxids of the snapshots in the directory, ascending.
    pub(super) on_disk: Vec<Zxid>,
    /// The length of the newest one, or 0.
    pub(super) newest_len: u64,
    /// A requested snapshot whose file is not created yet.
    waiting: Option<Box<dyn SnapshotSource>>,
    /// The state for an emergency snapshot whose file is not created yet.
    offered: Option<Box<dyn SnapshotSource>>,
    job: Option<SnapshotJob>,
}

impl Snapshots {
    pub(super) fn new(on_disk: Vec<Zxid>, newest_len: u64) -> Self {
        Self { on_disk, newest_len, waiting: None, offered: None, job: None }
    }

    pub(super) fn request(&mut self, source: Box<dyn SnapshotSource>) {
        // The caller does not know whether an emergency snapshot is running.
        let is_free = self.waiting.is_none() && self.job.as_ref().is_none_or(|job| job.purpose == Purpose::Emergency);
        assert!(is_free, "snapshot requested while another is in progress");
        self.waiting = Some(source);
    }

    pub(super) fn offer(&mut self, source: Box<dyn SnapshotSource>) {
        self.offered = Some(source);
    }

    /// The zxid of the emergency snapshot that is in progress or queued.
    pub(super) fn emergency_zxid(&self) -> Option<Zxid> {
        let running = self.job.as_ref().filter(|job| job.purpose == Purpose::Emergency).map(|job| job.info.zxid);
        running.or_else(|| self.offered.as_ref().map(|source| source.info().zxid))
    }

    /// Whether a snapshot is in progress or queued.
    pub(super) fn is_busy(&self) -> bool {
        self.job.is_some() || self.waiting.is_some()
    }

    /// The bytes that the running snapshot has written.
    pub(super) fn bytes_written(&self) -> u64 {
        self.job.as_ref().map_or(0, |job| job.writer.offset())
    }

    pub(super) fn job(&self) -> Option<&SnapshotJob> {
        self.job.as_ref()
    }

    pub(super) fn is_installing(&self) -> bool {
        self.job.as_ref().is_some_and(SnapshotJob::is_install)
    }

    /// Drops the routine snapshots that hold a version of the tree. The next slice removes a file that was begun.
    pub(super) fn release_tree(&mut self) {
        self.waiting = None;
        if let Some(job) = self.job.as_mut().filter(|job| job.purpose == Purpose::Routine && job.source.is_some()) {
            (job.source, job.step) = (None, SnapshotStep::Canceled);
        }
    }

    /// Drops any snapshot that is in progress or queued, without using the disk.
    pub(super) fn forget_work(&mut self) {
        self.job = None;
        self.waiting = None;
        self.offered = None;
    }
}

/// The snapshot in progress.
pub(super) struct SnapshotJob {
    /// Supplies the snapshot's records. It is dropped as soon as all records are written, because it keeps a version of
    /// the tree in memory.
    source: Option<Box<dyn SnapshotSource>>,
    is_of_another_history: bool,
    /// The name of the file that is being written.
    name: String,
    purpose: Purpose,
    info: SnapshotInfo,
    file: FileId,
    writer: SnapshotWriter,
    step: SnapshotStep,
    unsynced: u64,
    /// The records of the slice being put together.
    payload: Vec<u8>,
    /// The buffer of the previous write, kept for reuse.
    block: Option<BlockBuf>,
    failure: Option<DiskError>,
    /// When the last I/O for this snapshot was submitted.
    slice_at: Option<Instant>,
    /// How far the log had grown when the snapshot began.
    log_before: Growth,
    growth_max: Growth,
}

impl SnapshotJob {
    fn is_install(&self) -> bool {
        matches!(self.purpose, Purpose::Install { .. })
    }

    /// The finished part of the work, from 0 to 1.
    fn done(&self) -> f64 {
        let SnapshotInfo { sessions, acls, znodes, .. } = self.info;
        match self.step {
            SnapshotStep::Header | SnapshotStep::Records => {
                (self.writer.records() as f64 / (sessions + acls + znodes).max(1) as f64).min(1.0)
            }
            SnapshotStep::Sync | SnapshotStep::Publish | SnapshotStep::Canceled => 1.0,
        }
    }
}

enum SnapshotStep {
    /// Nothing is written yet.
    Header,
    /// Records are being written.
    Records,
    /// The footer has been written, and the file needs its final sync.
    Sync,
    /// The file is durable. The snapshot now waits until the log is durable up to the snapshot's zxid.
    Publish,
    /// The tree is gone, so the file will never be complete.
    Canceled,
}

impl LogCore {
    /// Runs the next slice of snapshot work. Returns whether more work can start without waiting for disk I/O to
    /// complete.
    pub(super) fn do_snapshot(&mut self, disk: &mut dyn Disk) -> Result<bool, StorageError> {
        if self.snapshots.job.is_none() {
            if let Some(source) = self.snapshots.offered.take() {
                self.begin_snapshot(disk, source, Purpose::Emergency)?;
                return Ok(true);
            }
            if let Some(source) = self.snapshots.waiting.take() {
                self.begin_snapshot(disk, source, Purpose::Routine)?;
            }
        }
        let Some(mut job) = self.snapshots.job.take() else { return Ok(false) };
        if matches!(job.step, SnapshotStep::Canceled) {
            disk.close(job.file);
            remove_if_present(disk, &job.name)?;
            return Ok(true);
        }
        if let Some(now) = self.activity.now()
            && !self.remaining_snapshot_pause(&job, now).is_zero()
        {
            self.snapshots.job = Some(job);
            return Ok(false);
        }
        if let Some(error) = job.failure.take() {
            self.snapshots.job = Some(job);
            self.abandon_snapshot(disk, error.into())?;
            return Ok(true);
        }
        let work = self.snapshot_slice(disk, &mut job);
        match work {
            Ok(Work::Done) => self.finish_snapshot(disk, job),
            Ok(Work::InFlight) => {
                job.slice_at = self.activity.now();
                self.snapshots.job = Some(job);
                Ok(false)
            }
            Err(StorageError::Disk(error)) if !matches!(error, DiskError::Full { .. }) => Err(error.into()),
            Err(error) => {
                self.snapshots.job = Some(job);
                self.abandon_snapshot(disk, error)?;
                Ok(true)
            }
        }
    }

    /// Puts a complete snapshot to use, unless another program has deleted it. Returns whether more work can start
    /// without waiting for disk I/O to complete.
    fn finish_snapshot(&mut self, disk: &mut dyn Disk, job: SnapshotJob) -> Result<bool, StorageError> {
        if disk.stat(&job.name).map(|named| named.identity) != Some(disk.stat_open(job.file)?.identity) {
            let error = DiskError::NotFound { file: job.name.clone() };
            self.snapshots.job = Some(job);
            self.abandon_snapshot(disk, error.into())?;
            return Ok(true);
        }
        let Purpose::Install { log_id } = job.purpose else { return self.publish(disk, job) };
        disk.close(job.file);
        disk.sync_directory()?;
        self.do_replace(disk, job.info.zxid, job.writer.offset(), log_id, job.is_of_another_history)?;
        Ok(true)
    }

    /// Drops the state that was offered for an emergency snapshot, unless it can replace the overwritten files.
    pub(super) fn drop_useless_offer(&mut self) {
        let is_useful = self.snapshots.offered.as_ref().is_some_and(|source| {
            !self.is_rebuilding() && self.overwritten_file().is_some_and(|(zxid, _)| source.info().zxid >= zxid)
        });
        self.snapshots.offered.take_if(|_| !is_useful);
    }

    fn log_growth(&self) -> Growth {
        Growth { records: self.frames.records, bytes: self.space.consumed() }
    }

    fn pace(&self, job: &SnapshotJob) -> Pace {
        if job.is_install() || self.space.is_full() || self.guard.phase().is_some() {
            return Pace::Awaited;
        }
        // A snapshot cannot be published before the log has reached it, so that log must not wait.
        if self.frames.durable.zxid < job.info.zxid {
            return Pace::InTime;
        }
        Pace::of(self.growth_during(job), job.growth_max, job.done())
    }

    pub(super) fn growth_during(&self, job: &SnapshotJob) -> Growth {
        let (now, before) = (self.log_growth(), job.log_before);
        Growth { records: now.records - before.records, bytes: now.bytes - before.bytes }
    }

    /// Returns the remaining pause before the next slice of the snapshot is written.
    pub(super) fn remaining_snapshot_pause(&self, job: &SnapshotJob, now: Instant) -> Duration {
        match job.slice_at {
            Some(at) if !self.activity.is_idle(now) && self.pace(job) == Pace::InTime => {
                PAUSE.saturating_sub(now.since(at))
            }
            _ => Duration::ZERO,
        }
    }

    /// Call this before a frame is counted. A frame that passes although the snapshot is far behind does not count as
    /// growth. Otherwise the first frame after a burst would wait until the snapshot has made up for all of it.
    pub(super) fn excuse_if_far_behind(&mut self, frame: Growth) {
        let is_far_behind = self.snapshots.job.as_ref().is_some_and(|job| self.pace(job) == Pace::FarBehind);
        if let Some(job) = self.snapshots.job.as_mut().filter(|_| is_far_behind) {
            job.log_before.records += frame.records;
            job.log_before.bytes += frame.bytes;
        }
    }

    /// Whether the next log frame must wait so that a running snapshot can catch up.
    ///
    /// Frames never wait while a control command is queued, such as the command that saves a new leader's epochs. The
    /// command runs only after all earlier frames are written, so delaying the frames would delay it too.
    pub(super) fn waits_for_snapshot(&self) -> bool {
        self.snapshots.job.as_ref().is_some_and(|job| self.pace(job) == Pace::FarBehind)
            && !self.is_closing()
            && self.controls.is_empty()
            && self.frames.queue.iter().map(|batch| batch.frame_len()).sum::<usize>() <= QUEUED_MAX
    }

    pub(super) fn begin_snapshot(
        &mut self,
        disk: &mut dyn Disk,
        source: Box<dyn SnapshotSource>,
        purpose: Purpose,
    ) -> Result<(), DiskError> {
        let info = source.info();
        let (name, log_id) = match purpose {
            Purpose::Install { log_id } => (installed_name(info.zxid), log_id),
            Purpose::Routine | Purpose::Emergency => (temporary_name(info.zxid), self.log_id),
        };
        let file = match disk.create(&name, 0) {
            Ok(file) => file,
            Err(error @ (DiskError::Full { .. } | DiskError::NotFound { .. })) => {
                if matches!(error, DiskError::Full { .. }) {
                    self.note_failed_snapshot(disk, 0)?;
                }
                self.report_failed_snapshot(info.zxid, purpose, error.into());
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        self.snapshots.job = Some(self.new_job(source, purpose, name, file, SnapshotWriter::new(log_id, info)));
        Ok(())
    }

    /// Installs a snapshot whose `file` already has all records of `source`.
    pub(super) fn continue_staged(
        &mut self,
        source: Box<dyn SnapshotSource>,
        log_id: u64,
        file: FileId,
        writer: SnapshotWriter,
    ) {
        let name = installed_name(source.info().zxid);
        let job = self.new_job(source, Purpose::Install { log_id }, name, file, writer);
        self.snapshots.job = Some(SnapshotJob { source: None, step: SnapshotStep::Records, ..job });
    }

    fn new_job(
        &mut self,
        source: Box<dyn SnapshotSource>,
        purpose: Purpose,
        name: String,
        file: FileId,
        writer: SnapshotWriter,
    ) -> SnapshotJob {
        self.gauge.request();
        SnapshotJob {
            info: source.info(),
            is_of_another_history: source.is_of_another_history(),
            growth_max: source.growth_max(),
            source: Some(source),
            name,
            purpose,
            file,
            writer,
            step: SnapshotStep::Header,
            unsynced: 0,
            payload: Vec::with_capacity(SNAPSHOT_SLICE_LEN * 2),
            block: None,
            failure: None,
            slice_at: None,
            log_before: self.log_growth(),
        }
    }

    fn snapshot_slice(&mut self, disk: &mut dyn Disk, job: &mut SnapshotJob) -> Result<Work, StorageError> {
        if job.unsynced >= SYNC_EVERY {
            job.unsynced = 0;
            self.submit_background(disk, job.file, Operation::Sync, Background::SnapshotSync)?;
            return Ok(Work::InFlight);
        }
        match job.step {
            SnapshotStep::Header | SnapshotStep::Records => {
                let mut block = job.block.take().unwrap_or_else(|| BlockBuf::zeroed(0));
                let offset = job.writer.offset();
                if matches!(job.step, SnapshotStep::Header) {
                    job.writer.header(&mut block);
                    job.step = SnapshotStep::Records;
                } else if !self.encode_slice(job, &mut block) {
                    job.writer.footer(&mut block);
                    job.source = None;
                    job.step = SnapshotStep::Sync;
                }
                job.unsynced += block.len() as u64;
                self.purge.count_written(block.len());
                let operation = Operation::Write { offset, block, durable: false };
                self.submit_background(disk, job.file, operation, Background::SnapshotWrite)?;
                Ok(Work::InFlight)
            }
            SnapshotStep::Sync => {
                job.step = SnapshotStep::Publish;
                self.submit_background(disk, job.file, Operation::Sync, Background::SnapshotSync)?;
                Ok(Work::InFlight)
            }
            SnapshotStep::Canceled => unreachable!("a canceled snapshot gets no slice"),
            SnapshotStep::Publish if matches!(job.purpose, Purpose::Install { .. }) => Ok(Work::Done),
            SnapshotStep::Publish if self.frames.durable.zxid < job.info.zxid => Ok(Work::InFlight),
            SnapshotStep::Publish => Ok(if self.sync_log(disk, job.info.zxid)? { Work::InFlight } else { Work::Done }),
        }
    }

    /// Encodes the next records into `block`. Returns whether there were any.
    fn encode_slice(&mut self, job: &mut SnapshotJob, block: &mut BlockBuf) -> bool {
        let pace = self.pace(job);
        let len = match pace {
            Pace::InTime => SNAPSHOT_SLICE_LEN,
            Pace::Behind => self.activity.slice_len(SNAPSHOT_SLICE_LEN..=LONG_SLICE_LEN),
            Pace::FarBehind | Pace::Awaited => LONG_SLICE_LEN,
        };
        // A snapshot that hurries is compressed only where that makes it faster, or where its length matters more.
        let is_wanted = pace == Pace::InTime || self.is_short_of_room() || self.compressing.is_disk_slow();
        let Some(source) = &mut job.source else { return false };
        job.payload.clear();
        let count = source.fill(&mut job.payload, if is_wanted { job.writer.filling_len(len) } else { len });
        if count == 0 {
            return false;
        }
        if is_wanted || self.compressing.pays_for(job.payload.len() / count as usize) {
            job.writer.compressed_frame(&job.payload, count, self.compressing.packer(), block);
        } else {
            job.writer.records_frame(&job.payload, count, block);
        }
        true
    }

    pub(super) fn complete_snapshot(&mut self, block: Option<BlockBuf>, result: Result<(), DiskError>) {
        let Some(job) = &mut self.snapshots.job else { return };
        job.block = block.or_else(|| job.block.take());
        match result {
            Ok(()) => {}
            Err(error @ DiskError::Full { .. }) => job.failure = Some(error),
            Err(error) => self.fail(error),
        }
    }

    /// Renames the snapshot to its final name. Returns whether more work can start without waiting for an I/O operation
    /// to complete.
    fn publish(&mut self, disk: &mut dyn Disk, job: SnapshotJob) -> Result<bool, StorageError> {
        let zxid = job.info.zxid;
        match disk.rename(&job.name, &snapshot_name(zxid)) {
            Ok(()) => self.guard.add(disk, FileKind::Snapshot(zxid), job.file, job.writer.offset()),
            // The disk is too full even for a rename, or the file has just been deleted. Abandon the snapshot.
            Err(error @ (DiskError::Full { .. } | DiskError::NotFound { .. })) => {
                self.snapshots.job = Some(job);
                self.abandon_snapshot(disk, error.into())?;
                return Ok(true);
            }
            Err(error) => return Err(error.into()),
        }
        let done = SnapshotDone { zxid, len: job.writer.offset(), records: job.writer.records() };
        self.submit_names(disk, NameOperation::Sync, Background::Publish(done, job.purpose))?;
        Ok(false)
    }

    /// Called when the snapshot's final name is durable.
    pub(super) fn complete_publish(&mut self, done: SnapshotDone, purpose: Purpose) {
        if !self.snapshots.on_disk.contains(&done.zxid) {
            self.snapshots.on_disk.push(done.zxid);
            self.snapshots.on_disk.sort_unstable();
        }
        if purpose == Purpose::Routine {
            self.reports.push_back(Report::SnapshotDone(done));
        }
        self.guard.request_check();
        self.scrub.check_soon(done.zxid);
        self.count_later_snapshot();
        self.snapshots.newest_len = done.len;
        self.choose_purge();
        self.gauge.note_snapshot();
        self.space.allow_retry();
        self.space.request_report();
    }

    fn abandon_snapshot(&mut self, disk: &mut dyn Disk, error: StorageError) -> Result<(), DiskError> {
        let Some(job) = self.snapshots.job.take() else { return Ok(()) };
        disk.close(job.file);
        if matches!(error, StorageError::Disk(DiskError::Full { .. })) {
            self.note_failed_snapshot(disk, job.writer.offset())?;
        }
        remove_if_present(disk, &job.name)?;
        self.report_failed_snapshot(job.info.zxid, job.purpose, error);
        Ok(())
    }

    fn report_failed_snapshot(&mut self, zxid: Zxid, purpose: Purpose, error: StorageError) {
        self.gauge.request();
        self.space.request_report();
        match purpose {
            Purpose::Routine => self.reports.push_back(Report::SnapshotFailed { zxid, error }),
            Purpose::Emergency => self.report_failed_restore(error),
            Purpose::Install { .. } => self.reports.push_back(Report::InstallFailed { zxid, error }),
        }
    }

    /// Cancels any waiting or running snapshot, and does not report the cancellation. Called when the core is closing,
    /// or when the state that the snapshot holds is being discarded.
    pub(super) fn give_up_snapshot(&mut self, disk: &mut dyn Disk) -> Result<(), DiskError> {
        self.staging.remove(disk)?;
        self.snapshots.waiting = None;
        self.snapshots.offered = None;
        if let Some(job) = self.snapshots.job.take() {
            disk.close(job.file);
            remove_if_present(disk, &job.name)?;
        }
        Ok(())
    }

    /// Zxids of the existing snapshots, ascending.
    pub fn snapshots(&self) -> &[Zxid] {
        &self.snapshots.on_disk
    }
}

/// The outcome of one slice of background work on a snapshot.
enum Work {
    /// An operation is in flight, or the snapshot must wait for other work.
    InFlight,
    /// The snapshot can be published.
    Done,
}
