//! Writes the file `log.marker`, which records how far the log is durable (see [`crate::storage::log::marker`]).

use super::LogCore;
use super::background::Background;
use super::guard::FileKind;
use crate::ids::Zxid;
use crate::storage::blocking::{read_full, remove_if_present};
use crate::storage::disk::{BLOCK_LEN, Birth, BlockBuf, Disk, DiskError, FileId, Operation};
use crate::storage::log::marker::{MARKER_LEN, MARKER_NAME, Marker, Markers, Witness};

pub(super) struct MarkerWriter {
    /// `None` until the file exists. The guard owns the handle ([`super::guard`]).
    file: Option<FileId>,
    /// The sequence number of the next marker to write.
    counter: u64,
    /// The zxid in the last marker that this `MarkerWriter` has written.
    marked: Zxid,
    /// Set if a new marker must be written. That marker must record that the log is durable at least up to this zxid.
    due: Option<Zxid>,
    /// The birth in the last marker that this `MarkerWriter` has written.
    birth: Birth,
}

impl MarkerWriter {
    pub(super) fn new(file: Option<FileId>, counter: u64) -> Self {
        Self { file, counter, marked: Zxid::ZERO, due: None, birth: Birth::default() }
    }

    pub(super) fn request(&mut self, through: Zxid) {
        self.due = Some(through);
    }

    pub(super) fn request_if_newer(&mut self, through: Zxid) {
        if through > self.marked {
            self.request(through);
        }
    }

    /// Requests a marker if this run has written none. Until then, nothing shows that a copy is a hot one.
    pub(super) fn request_if_first(&mut self, through: Zxid) {
        if self.marked == Zxid::ZERO && self.due.is_none() {
            self.request_if_newer(through);
        }
    }

    /// Requests the marker of a clean shutdown, unless it is written.
    pub(super) fn request_last(&mut self, through: Zxid) {
        if through > self.marked || self.birth != Birth::default() {
            self.request(through);
        }
    }

    pub(super) fn complete(&mut self, marker: &Marker) {
        (self.marked, self.birth) = (marker.through.zxid, marker.birth);
    }

    /// Call this when the guard has closed the file.
    pub(super) fn forget_file(&mut self) {
        self.file = None;
    }
}

impl LogCore {
    /// Returns the marker file, and creates it if necessary. Returns `None` if the disk is full or the directory is
    /// lost. That is not an error, because the marker only helps to detect corruption.
    fn marker_file(&mut self, disk: &mut dyn Disk) -> Result<Option<FileId>, DiskError> {
        if self.marker.file.is_none() {
            let file = match disk.create(MARKER_NAME, MARKER_LEN as u64) {
                Err(DiskError::Full { .. }) => return Ok(None),
                Err(DiskError::NotFound { .. }) => {
                    self.guard.request_check();
                    return Ok(None);
                }
                created => created?,
            };
            self.guard.add(disk, FileKind::Marker, file, MARKER_LEN as u64);
            self.marker.file = Some(file);
            disk.sync_directory()?;
        }
        Ok(self.marker.file)
    }

    /// Whether the marker file still says what the log has written to it.
    pub(super) fn is_marker_sound(&self, disk: &mut dyn Disk, file: FileId) -> Result<bool, DiskError> {
        let mut bytes = [0; MARKER_LEN];
        read_full(disk, file, 0, &mut bytes)?;
        let Markers { newest, damaged } = Marker::read(&bytes);
        let is_own = |marker: Marker| marker.log_id == self.log_id && marker.counter < self.marker.counter;
        Ok(damaged.is_none()
            && newest.is_none_or(is_own)
            && newest.map_or(Zxid::ZERO, |it| it.through.zxid) >= self.marker.marked)
    }

    /// How far the log would survive a power failure.
    pub fn witness(&self) -> Witness {
        Witness(Marker { log_id: self.log_id, counter: 0, through: self.frames.synced, birth: Birth::default() })
    }

    /// Gives up a lost marker file, and requests a new one.
    pub(super) fn renew_marker(&mut self, disk: &mut dyn Disk) -> Result<(), DiskError> {
        remove_if_present(disk, MARKER_NAME)?;
        self.guard.close(disk, FileKind::Marker);
        self.marker = MarkerWriter::new(None, self.marker.counter);
        self.marker.request(self.frames.durable.zxid);
        Ok(())
    }

    /// Writes a marker if one is due. A marker records how far the log is durable. Returns whether a disk operation was
    /// started.
    pub(super) fn do_marker(&mut self, disk: &mut dyn Disk) -> Result<bool, DiskError> {
        let Some(through) = self.marker.due else { return Ok(false) };
        if self.sync_log(disk, through)? {
            return Ok(true);
        }
        self.marker.due = None;
        let synced = self.frames.synced;
        let must_drop_birth = self.is_closing() && self.marker.birth != Birth::default();
        if synced.zxid <= self.marker.marked && !must_drop_birth || synced.sequence == 0 {
            return Ok(false);
        }
        // A backup that was made with hard links must not change.
        if self.marker.file.map(|file| disk.stat_open(file)).transpose()?.is_some_and(|file| file.is_linked) {
            self.renew_marker(disk)?;
            self.marker.due = None;
        }
        let Some(file) = self.marker_file(disk)? else { return Ok(false) };
        let birth = if self.is_closing() { Birth::default() } else { disk.stat_open(file)?.birth };
        let marker = Marker { log_id: self.log_id, counter: self.marker.counter, through: synced, birth };
        self.marker.counter += 1;
        let mut block = BlockBuf::zeroed(BLOCK_LEN);
        marker.encode(&mut block);
        let operation = Operation::Write { offset: marker.offset(), block, durable: true };
        self.submit_background(disk, file, operation, Background::Marker(marker))?;
        Ok(true)
    }
}
