//! Schedules the uploads of snapshots. After an error, they rest until the next round.

use super::round::Attachment;
use super::{Archiver, Mode, Now};
use crate::ids::Zxid;
use crate::storage::archive::error::ArchiveError;
use crate::storage::archive::format::UploadId;
use crate::storage::archive::retention::snapshot_period;
use crate::storage::archive::source::Local;
use crate::storage::archive::store::Store;
use crate::storage::archive::upload::Upload;
use crate::storage::disk::DiskError;
use crate::storage::error::StorageError;
use crate::time::WallTime;

/// A snapshot is also due when the log since the last one is this many times its size.
const LOG_PER_SNAPSHOT: u64 = 4;

#[derive(Default)]
pub(super) struct Jobs {
    running: Option<Upload>,
    /// Whether there may be something to do in this round.
    is_awake: bool,
    /// Whether the small objects are to be checked, because the archive was listed again.
    is_mending_due: bool,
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
        if let Some(upload) = &self.running { Some(upload.manifest().stamp.zxid) } else { self.awaited }
    }

    /// The snapshot with which a timeline begins or a gap ends. If there is none, the next one is held.
    pub(super) fn base(&mut self, local: &mut Local<'_>) -> Result<Zxid, StorageError> {
        self.awaited = Some(local.reach);
        local.base()
    }

    pub(super) const fn rest(&mut self) {
        self.is_awake = false;
    }

    pub(super) const fn request_mending(&mut self) {
        self.is_mending_due = true;
    }

    /// An upload goes on even if another member takes over the log, unless the timeline has no use for it any more. A
    /// server that stops uploads only what the log cannot do without.
    pub(super) fn begin_round(&mut self, attachment: &Attachment, is_stopping: bool, now: WallTime) {
        let timeline = &attachment.timeline;
        self.running.take_if(|upload| {
            let is_current = timeline.ranges().last().is_some_and(|it| it.contains(&upload.manifest().stamp.zxid));
            upload.manifest().timeline != timeline.id() || !is_current || upload.is_overdue(now)
        });
        self.is_awake = if is_stopping {
            attachment.newest_snapshot.is_none()
        } else {
            attachment.is_in_charge || self.running.is_some()
        };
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
        let Some(mut upload) = self.jobs.running.take() else { return self.plan(store, local, attachment, now) };
        let (zxid, written) = (upload.manifest().stamp.zxid, upload.manifest().stored_len);
        let result = upload.step(store, attachment.timeline.number, local.snapshots, self.options.object_len);
        self.status.written_bytes += upload.manifest().stored_len - written;
        match &result {
            Ok(true) => {
                tracing::info!(target: "backup", %zxid, bytes = written, "archived a snapshot");
                self.jobs.awaited = None;
                self.jobs.request_mending();
                attachment.read_snapshots(store, &self.audit)?;
                self.sightings.note(&attachment.timeline, now.instant);
            }
            // The server has purged the snapshot, so it has a newer one.
            Err(ArchiveError::Source(StorageError::Disk(DiskError::NotFound { .. }))) => return Ok(()),
            Err(ArchiveError::Source(StorageError::Damaged { .. })) => self.jobs.damaged = Some(zxid),
            _ => self.jobs.running = Some(upload),
        }
        result.map(drop)
    }

    fn plan(
        &mut self,
        store: &dyn Store,
        local: &mut Local<'_>,
        attachment: &mut Attachment,
        now: Now,
    ) -> Result<(), ArchiveError> {
        if attachment.is_in_charge || self.is_stopping {
            if self.jobs.is_mending_due {
                self.prepare_to_write(store)?;
                attachment.mend(store)?;
                self.jobs.is_mending_due = false;
            }
            self.jobs.running = self.plan_upload(store, local, attachment, now)?;
        }
        // The log may yet reach a snapshot that is due.
        self.jobs.is_awake = self.jobs.running.is_some() || attachment.goal.is_some();
        Ok(())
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
        if !self.is_snapshot_due(attachment, now) {
            return Ok(None);
        }
        // Another member may have written one since.
        attachment.read_snapshots(store, &self.audit)?;
        if !self.is_snapshot_due(attachment, now) {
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

    fn is_snapshot_due(&self, attachment: &Attachment, now: Now) -> bool {
        let Some(newest) = attachment.newest_snapshot else { return true };
        let Mode::Continuous { keep } = self.options.mode else { return true };
        // The second clock helps if the upload's time lies in the future.
        let age = now.wall.since(newest.upload.began()).max(self.sightings.age(newest.stamp.zxid, now.instant));
        let log_len = attachment.timeline.log_len(newest.stamp.zxid);
        let log_len_max = newest.stored_len.saturating_mul(LOG_PER_SNAPSHOT).max(self.options.log_len_min);
        let is_old = age >= snapshot_period(keep) && attachment.timeline.end().zxid > newest.stamp.zxid;
        is_old || log_len >= log_len_max
    }
}
