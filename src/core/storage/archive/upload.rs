//! Copies a snapshot into the archive, one part at a time, so that the log need not wait for a large one.

use std::time::Duration;

use super::error::ArchiveError;
use super::format::{Manifest, Stamp, UploadId, manifest_name};
use super::store::Store;
use super::timeline::Timeline;
use crate::ids::Zxid;
use crate::storage::blocking::read_range;
use crate::storage::disk::{BLOCK_LEN, Disk};
use crate::storage::error::StorageError;
use crate::storage::snapshot::format::SnapshotValidator;
use crate::storage::snapshot::snapshot_name;
use crate::time::WallTime;

/// An upload that takes longer begins again, because retention may soon take its parts for abandoned ones.
pub(super) const UPLOAD_TIME_MAX: Duration = Duration::from_hours(12);

/// An upload in progress.
pub(super) struct Upload {
    /// Counts the parts that are in the store.
    manifest: Manifest,
    validator: SnapshotValidator,
}

impl Upload {
    pub(super) fn new(timeline: &Timeline, stamp: Stamp, upload: UploadId) -> Self {
        let manifest = Manifest { timeline: timeline.id(), stamp, upload, parts: 0, len: 0, stored_len: 0 };
        Self { manifest, validator: SnapshotValidator::new(stamp.zxid) }
    }

    pub(super) const fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    pub(super) fn is_overdue(&self, now: WallTime) -> bool {
        now.since(self.manifest.upload.began()) > UPLOAD_TIME_MAX
    }

    /// Writes the next part, or else the manifest. Returns whether the snapshot is complete. After an error, the same
    /// step can be tried again.
    pub(super) fn step(
        &mut self,
        store: &dyn Store,
        timeline: u32,
        disk: &mut dyn Disk,
        part_len: usize,
    ) -> Result<bool, ArchiveError> {
        let Manifest { stamp: Stamp { zxid, .. }, parts, .. } = self.manifest;
        if zxid == Zxid::ZERO || self.validator.is_complete() {
            // If another member was faster, its snapshot is as good. Retention removes these parts.
            store.create(&manifest_name(timeline, zxid), self.manifest.seal())?;
            return Ok(true);
        }
        let mut validator = self.validator.clone();
        let frames = read_frames(disk, &mut validator, part_len)?;
        let part = self.manifest.part(parts);
        let object = part.seal(self.manifest.timeline, &frames);
        let stored_len = self.manifest.stored_len + object.len() as u64;
        // Only an earlier attempt of this step can have taken the name.
        store.create(&part.name(timeline), object)?;
        self.manifest = Manifest { parts: parts + 1, len: validator.offset(), stored_len, ..self.manifest };
        self.validator = validator;
        Ok(false)
    }
}

/// Reads and validates the next frames that fit into `len` bytes, and at least one.
fn read_frames(disk: &mut dyn Disk, validator: &mut SnapshotValidator, len: usize) -> Result<Vec<u8>, StorageError> {
    let (name, start) = (snapshot_name(validator.info().zxid), validator.offset());
    let damaged = |(offset, what)| StorageError::damaged(&name, offset, what);
    let mut bytes = read_range(disk, &name, start, len.max(BLOCK_LEN))?;
    let first_len = validator.frame_len(&bytes).map_err(|what| damaged((start, what)))?;
    if first_len > bytes.len() {
        bytes = read_range(disk, &name, start, first_len)?;
    }
    let mut end = validator.frame(&bytes[..first_len.min(bytes.len())]).map_err(damaged)?.len;
    // A frame that is cut off or has no valid length is the first one of the next part.
    while !validator.is_complete()
        && let Some(frame) = validator.frame_len(&bytes[end..]).ok().and_then(|len| bytes[end..].get(..len))
    {
        end += validator.frame(frame).map_err(damaged)?.len;
    }
    bytes.truncate(end);
    Ok(bytes)
}
