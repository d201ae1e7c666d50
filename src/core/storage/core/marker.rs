//! Writes the file `log.marker`, which records how far the log is durable (see [`crate::storage::log::marker`]).

use super::LogCore;
use super::background::Background;
use crate::ids::Zxid;
use crate::storage::disk::{BLOCK_LEN, BlockBuf, Disk, DiskError, FileId, Operation};
use crate::storage::log::marker::{MARKER_LEN, MARKER_NAME, Marker};

pub(super) struct MarkerWriter {
    file: MarkerFile,
    /// The sequence number of the next marker to write.
    counter: u64,
    /// The zxid in the last marker that this `MarkerWriter` has written.
    marked: Zxid,
    /// Set if a new marker must be written. That marker must record that the log is durable at least up to this zxid.
    due: Option<Zxid>,
}

#[derive(Clone, Copy)]
enum MarkerFile {
    Missing,
    Closed,
    Open(FileId),
}

impl MarkerWriter {
    pub(super) fn new(file_exists: bool, counter: u64) -> Self {
        let file = if file_exists { MarkerFile::Closed } else { MarkerFile::Missing };
        Self { file, counter, marked: Zxid::ZERO, due: None }
    }

    pub(super) fn request(&mut self, through: Zxid) {
        self.due = Some(through);
    }

    pub(super) fn request_if_newer(&mut self, through: Zxid) {
        if through > self.marked {
            self.request(through);
        }
    }

    pub(super) fn complete(&mut self, marker: &Marker) {
        self.marked = marker.through.zxid;
    }

    /// Opens or creates the marker file. Returns `None` if the disk is full. That is not an error, because the marker
    /// only helps to detect corruption.
    fn open(&mut self, disk: &mut dyn Disk) -> Result<Option<FileId>, DiskError> {
        let file = match self.file {
            MarkerFile::Open(file) => file,
            MarkerFile::Closed => disk.open(MARKER_NAME)?,
            MarkerFile::Missing => {
                let file = match disk.create(MARKER_NAME, MARKER_LEN as u64) {
                    Err(DiskError::Full { .. }) => return Ok(None),
                    created => created?,
                };
                disk.sync_directory()?;
                file
            }
        };
        self.file = MarkerFile::Open(file);
        Ok(Some(file))
    }

    pub(super) fn close(&mut self, disk: &mut dyn Disk) {
        if let MarkerFile::Open(file) = self.file {
            disk.close(file);
            self.file = MarkerFile::Closed;
        }
    }
}

impl LogCore {
    /// Writes a marker if one is due. A marker records how far the log is durable. Returns whether a disk operation was
    /// started.
    pub(super) fn do_marker(&mut self, disk: &mut dyn Disk) -> Result<bool, DiskError> {
        let Some(through) = self.marker.due else { return Ok(false) };
        if self.sync_log(disk, through)? {
            return Ok(true);
        }
        self.marker.due = None;
        let synced = self.frames.synced;
        if synced.zxid <= self.marker.marked || synced.sequence == 0 {
            return Ok(false);
        }
        let Some(file) = self.marker.open(disk)? else { return Ok(false) };
        let marker = Marker { log_id: self.log_id, counter: self.marker.counter, through: synced };
        self.marker.counter += 1;
        let mut block = self.buffers.take().unwrap_or_else(|| BlockBuf::zeroed(BLOCK_LEN));
        marker.encode(&mut block);
        let operation = Operation::Write { offset: marker.offset(), block, durable: true };
        self.submit_background(disk, file, operation, Background::Marker(marker))?;
        Ok(true)
    }
}
