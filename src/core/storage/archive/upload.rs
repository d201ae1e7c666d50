//! Copies a snapshot into the archive, one part at a time, so that the log need not wait for a large one.
//!
//! The parts hold plain frames, because each object is compressed as a whole. So a member of an earlier release can read
//! and continue the archive.

use std::time::Duration;

use super::error::ArchiveError;
use super::format::{Manifest, Stamp, UploadId, manifest_name};
use super::store::Store;
use super::timeline::Timeline;
use crate::ids::Zxid;
use crate::storage::blocking::read_range;
use crate::storage::disk::{BLOCK_LEN, BlockBuf, Disk};
use crate::storage::error::StorageError;
use crate::storage::snapshot::format::{FrameKind, SnapshotValidator, SnapshotWriter};
use crate::storage::snapshot::snapshot_name;
use crate::time::WallTime;

/// An upload that takes longer begins again, because retention may soon take its parts for abandoned ones.
pub(super) const UPLOAD_TIME_MAX: Duration = Duration::from_hours(12);

/// An upload in progress.
pub(super) struct Upload {
    /// Counts the parts that are in the store.
    manifest: Manifest,
    copy: PlainCopy,
}

impl Upload {
    pub(super) fn new(timeline: &Timeline, stamp: Stamp, upload: UploadId) -> Self {
        let manifest = Manifest { timeline: timeline.id(), stamp, upload, parts: 0, len: 0, stored_len: 0 };
        Self { manifest, copy: PlainCopy { validator: SnapshotValidator::new(stamp.zxid), writer: None } }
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
        if zxid == Zxid::ZERO || self.copy.validator.is_complete() {
            // If another member was faster, its snapshot is as good. Retention removes these parts.
            store.create(&manifest_name(timeline, zxid), self.manifest.seal())?;
            return Ok(true);
        }
        let mut copy = self.copy.clone();
        let frames = copy.next_frames(disk, part_len)?;
        let part = self.manifest.part(parts);
        let object = part.seal(self.manifest.timeline, &frames);
        let stored_len = self.manifest.stored_len + object.len() as u64;
        // Only an earlier attempt of this step can have taken the name.
        store.create(&part.name(timeline), object)?;
        let len = self.manifest.len + frames.len() as u64;
        self.manifest = Manifest { parts: parts + 1, len, stored_len, ..self.manifest };
        self.copy = copy;
        Ok(false)
    }
}

/// Reads a snapshot file, and encodes its frames again without compression.
#[derive(Clone)]
struct PlainCopy {
    validator: SnapshotValidator,
    /// `None` until the header is read.
    writer: Option<SnapshotWriter>,
}

impl PlainCopy {
    /// The next frames that fit into `len` bytes, and at least one.
    fn next_frames(&mut self, disk: &mut dyn Disk, len: usize) -> Result<Vec<u8>, StorageError> {
        let name = snapshot_name(self.validator.info().zxid);
        let start = self.validator.offset();
        let damaged = |(offset, what)| StorageError::damaged(&name, offset, what);
        let mut bytes = read_range(disk, &name, start, len.max(BLOCK_LEN))?;
        let first_len = self.validator.frame_len(&bytes).map_err(|what| damaged((start, what)))?;
        if first_len > bytes.len() {
            bytes = read_range(disk, &name, start, first_len)?;
        }
        let mut end = first_len.min(bytes.len());
        let mut block = BlockBuf::zeroed(0);
        self.encode(&bytes[..end], &mut block).map_err(damaged)?;
        let mut frames = block.bytes().to_vec();
        // A frame that is cut off or has no valid length is the first one of the next part.
        while !self.validator.is_complete()
            && let Some(frame) = self.validator.frame_len(&bytes[end..]).ok().and_then(|len| bytes[end..].get(..len))
        {
            let mut further = self.clone();
            further.encode(frame, &mut block).map_err(damaged)?;
            if frames.len() + block.len() > len {
                break;
            }
            frames.extend_from_slice(block.bytes());
            end += frame.len();
            *self = further;
        }
        Ok(frames)
    }

    /// Validates the next frame, and writes its plain form to `block`.
    fn encode(&mut self, frame: &[u8], block: &mut BlockBuf) -> Result<(), (u64, &'static str)> {
        let offset = self.validator.offset();
        let found = self.validator.frame(frame)?;
        let log_id = self.validator.log_id().expect("a frame has been read");
        let writer = self.writer.get_or_insert_with(|| SnapshotWriter::plain(log_id, self.validator.info()));
        match found.kind {
            FrameKind::Header => writer.header(block),
            FrameKind::Records | FrameKind::Compressed => {
                let mut buffer = Vec::new();
                let records = found.expand(frame, &mut buffer).map_err(|what| (offset, what))?;
                writer.records_frame(records, found.records, block);
            }
            FrameKind::Footer => writer.footer(block),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::compression::Packer;
    use crate::storage::sim_disk::SimDisk;
    use crate::storage::snapshot::SnapshotInfo;

    fn file(mut writer: SnapshotWriter, mut packer: Option<Packer>) -> Vec<u8> {
        let mut block = BlockBuf::zeroed(0);
        writer.header(&mut block);
        let mut bytes = block.bytes().to_vec();
        for byte in 0..5 {
            match &mut packer {
                Some(packer) => writer.compressed_frame(&[byte; 10_000], 2, packer, &mut block),
                None => writer.records_frame(&[byte; 10_000], 2, &mut block),
            }
            bytes.extend_from_slice(block.bytes());
        }
        writer.footer(&mut block);
        [&bytes, block.bytes()].concat()
    }

    #[test]
    fn the_parts_of_a_snapshot_of_either_version_are_short_and_plain() {
        let info = SnapshotInfo { zxid: Zxid(5), znodes: 10, ..SnapshotInfo::default() };
        let plain = file(SnapshotWriter::plain(1, info), None);
        let compressed = file(SnapshotWriter::new(1, info), Some(Packer::default()));
        assert_eq!([plain.len(), compressed.len()], [17 * BLOCK_LEN, 7 * BLOCK_LEN]);
        for source in [&plain, &compressed] {
            let mut disk = SimDisk::with_files([(snapshot_name(info.zxid), source.clone())]);
            let mut copy = PlainCopy { validator: SnapshotValidator::new(info.zxid), writer: None };
            let parts = [(); 3].map(|()| copy.next_frames(&mut disk, 7 * BLOCK_LEN).expect("it is valid"));
            assert_eq!(parts.each_ref().map(|part| part.len() / BLOCK_LEN), [7, 6, 4]);
            assert!(copy.validator.is_complete() && parts.concat() == plain);
        }
    }
}
