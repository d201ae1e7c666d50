//! Schedules the background jobs. One runs at a time. After an error, the jobs rest until the next round.

use std::time::Duration;

use super::round::Attachment;
use super::{Archiver, Mode, Now};
use crate::ids::Zxid;
use crate::storage::archive::error::ArchiveError;
use crate::storage::archive::format::UploadId;
use crate::storage::archive::retention::Retention;
use crate::storage::archive::source::Local;
use crate::storage::archive::store::Store;
use crate::storage::archive::upload::Upload;
use crate::storage::disk::DiskError;
use crate::storage::error::StorageError;
use crate::time::{Instant, WallTime};

/// The age at which the newest snapshot is due for a successor, unless `keep` is shorter than twice this.
const SNAPSHOT_PERIOD: Duration = Duration::from_hours(24);
/// A snapshot is also due when the log since the last one is this many times its size.
const LOG_PER_SNAPSHOT: u64 = 4;

enum Job {
    Upload(Upload),
    Retention(Retention),
}

#[derive(Default)]
pub(super) struct Jobs {
    running: Option<Job>,
    /// Whether there may be something to do in this round.
    is_awake: bool,
    is_retention_due: bool,
    /// Retention does not become due again before this time.
    next_retention: Instant,
    /// The server's newest snapshot that was found damaged.
    damaged: Option<Zxid>,
    /// The archive waits for the first snapshot at or after this zxid. Without a hold, a busy server would purge each
    /// one before the archived log reaches it.
    awaited: Option<Zxid>,
    error: Option<ArchiveError>,
}

impl Jobs {
    pub(super) const fn is_busy(&self) -> bool {
        self.is_awake
    }

    pub(super) const fn error(&self) -> Option<&ArchiveError> {
        self.error.as_ref()
    }

    pub(super) const fn needs_snapshot(&self) -> Option<Zxid> {
        if let Some(Job::Upload(upload)) = &self.running { Some(upload.manifest().stamp.zxid) } else { self.awaited }
    }

    /// The snapshot with which a timeline begins or a gap ends. If there is none, the next one is held.
    pub(super) fn base(&mut self, local: &mut Local<'_>) -> Result<Zxid, StorageError> {
        self.awaited = Some(local.reach);
        local.base()
    }

    pub(super) fn request_retention(&mut self, now: Instant, period: Duration) {
        if now >= self.next_retention {
            (self.is_retention_due, self.next_retention) = (true, now + period);
        }
    }

    /// An upload goes on even if another member takes over the log, unless the timeline has no use for it any more.
    pub(super) fn begin_round(&mut self, attachment: &Attachment, now: WallTime) {
        let timeline = &attachment.timeline;
        self.running.take_if(|job| match job {
            Job::Upload(upload) => {
                let is_current = timeline.ranges().last().is_some_and(|it| it.contains(&upload.manifest().stamp.zxid));
                upload.manifest().timeline != timeline.id() || !is_current || upload.is_overdue(now)
            }
            Job::Retention(retention) => retention.timeline() != timeline.id(),
        });
        self.is_awake = attachment.is_in_charge || self.running.is_some();
        if !self.is_awake {
            (self.error, self.awaited) = (None, None);
        }
    }
}

impl Archiver {
    pub(super) fn step_job(
        &mut self,
        store: &dyn Store,
        local: &mut Local<'_>,
        attachment: &mut Attachment,
        now: Now,
    ) -> Result<(), ArchiveError> {
        if !self.jobs.is_awake {
            return Ok(());
        }
        let result = self.try_job(store, local, attachment, now);
        self.jobs.is_awake &= result.is_ok();
        self.jobs.error = result.as_ref().err().cloned();
        result
    }

    fn try_job(
        &mut self,
        store: &dyn Store,
        local: &mut Local<'_>,
        attachment: &mut Attachment,
        now: Now,
    ) -> Result<(), ArchiveError> {
        let number = attachment.timeline.number;
        match self.jobs.running.take() {
            None => self.jobs.running = self.plan(store, local, attachment, now)?,
            Some(Job::Upload(mut upload)) => {
                let (zxid, written) = (upload.manifest().stamp.zxid, upload.manifest().stored_len);
                let result = upload.step(store, number, local.snapshots, self.options.object_len);
                self.status.written_bytes += upload.manifest().stored_len - written;
                match &result {
                    Ok(true) => {
                        tracing::info!(target: "backup", %zxid, bytes = written, "archived a snapshot");
                        self.jobs.awaited = None;
                        return attachment.read_snapshots(store);
                    }
                    // The server has purged the snapshot, so it has a newer one.
                    Err(ArchiveError::Source(StorageError::Disk(DiskError::NotFound { .. }))) => return Ok(()),
                    Err(ArchiveError::Source(StorageError::Damaged { .. })) => self.jobs.damaged = Some(zxid),
                    _ => self.jobs.running = Some(Job::Upload(upload)),
                }
                result?;
            }
            Some(Job::Retention(mut retention)) => {
                if retention.step(store)? {
                    tracing::info!(target: "backup", "removed old objects from the archive");
                    (attachment.expires, self.jobs.is_awake) = (Instant(0), false);
                    return attachment.read_snapshots(store);
                }
                self.jobs.running = Some(Job::Retention(retention));
            }
        }
        Ok(())
    }

    fn plan(
        &mut self,
        store: &dyn Store,
        local: &mut Local<'_>,
        attachment: &mut Attachment,
        now: Now,
    ) -> Result<Option<Job>, ArchiveError> {
        if attachment.is_in_charge {
            if let Some(upload) = self.plan_upload(store, local, attachment, now)? {
                return Ok(Some(Job::Upload(upload)));
            }
            if let Mode::Continuous { keep: Some(keep) } = self.options.mode
                && std::mem::take(&mut self.jobs.is_retention_due)
            {
                attachment.read_snapshots(store)?;
                let retention = Retention::plan(store, &attachment.timeline, keep, now.wall)?;
                if retention.is_some() {
                    return Ok(retention.map(Job::Retention));
                }
            }
        }
        // The log may yet reach a snapshot that is due.
        self.jobs.is_awake = attachment.goal.is_some();
        Ok(None)
    }

    fn plan_upload(
        &mut self,
        store: &dyn Store,
        local: &mut Local<'_>,
        attachment: &mut Attachment,
        now: Now,
    ) -> Result<Option<Upload>, ArchiveError> {
        // While the log catches up, the server's snapshots move on. Only a first snapshot cannot wait for that.
        if attachment.goal.is_some() && attachment.newest_snapshot.is_some() {
            return Ok(None);
        }
        self.jobs.awaited = None;
        if !self.is_snapshot_due(attachment, now.wall) {
            return Ok(None);
        }
        // Another member may have written one since.
        attachment.read_snapshots(store)?;
        if !self.is_snapshot_due(attachment, now.wall) {
            return Ok(None);
        }
        let timeline = &attachment.timeline;
        let first = *timeline.ranges().last().expect("a timeline has a range").start();
        let passed = timeline.snapshots.last().copied().max(self.jobs.damaged);
        let awaited = passed.map_or(first, |passed| first.max(Zxid(passed.0.saturating_add(1))));
        self.jobs.awaited = Some(awaited);
        let is_new = |zxid: &Zxid| *zxid >= awaited;
        let Some(zxid) = local.newest_snapshot(timeline.end().zxid)?.filter(is_new) else {
            self.wants_snapshot |= local.newest_snapshot(Zxid::MAX)?.filter(is_new).is_none();
            return Ok(None);
        };
        let (stamp, _) = local.describe(zxid, now.wall)?;
        Ok(Some(Upload::new(timeline, stamp, UploadId::new(now.wall, self.random.next_u64()))))
    }

    fn is_snapshot_due(&self, attachment: &Attachment, now: WallTime) -> bool {
        let Some(newest) = attachment.newest_snapshot else { return true };
        let Mode::Continuous { keep } = self.options.mode else { return true };
        let period = keep.map_or(SNAPSHOT_PERIOD, |keep| SNAPSHOT_PERIOD.min(keep / 2));
        let log_len = attachment.timeline.log_len(newest.stamp.zxid);
        let log_len_max = newest.stored_len.saturating_mul(LOG_PER_SNAPSHOT).max(self.options.log_len_min);
        let is_old = now.since(newest.stamp.time) >= period && attachment.timeline.end().zxid > newest.stamp.zxid;
        is_old || log_len >= log_len_max
    }
}
