//! Reads and validates a snapshot frame by frame. Each frame owns its bytes, so several threads can decode frames in
//! parallel.

use super::format::{FrameInfo, FrameKind, SnapshotInfo, SnapshotValidator, field, snapshot_name};
use crate::ids::Zxid;
use crate::storage::blocking::read_full;
use crate::storage::compression::{PLAIN_LEN_MAX, stated_len};
use crate::storage::disk::{BLOCK_LEN, Disk, DiskError, FileId};
use crate::storage::error::StorageError;

/// How much is read ahead at a time.
const READ_LEN: usize = 1 << 20;
/// Maximum number of frame buffers kept for reuse, and the length of the longest.
const SPARE_FRAMES_MAX: usize = 64;
const SPARE_LEN_MAX: usize = 256 << 10;

/// A frame with records.
#[derive(Debug)]
pub struct SnapshotFrame {
    /// Byte offset in the file.
    pub offset: u64,
    info: FrameInfo,
    bytes: Vec<u8>,
}

impl SnapshotFrame {
    /// Validates `bytes` as the next frame, of any kind.
    pub(in crate::storage) fn next(
        validator: &mut SnapshotValidator,
        bytes: Vec<u8>,
    ) -> Result<Self, (u64, &'static str)> {
        let offset = validator.offset();
        validator.frame(&bytes).map(|info| Self { offset, info, bytes })
    }

    pub(in crate::storage) const fn info(&self) -> FrameInfo {
        self.info
    }

    /// The length of the records, as the frame states it.
    pub(in crate::storage) fn plain_len(&self) -> usize {
        let payload = &self.bytes[field::PAYLOAD..][..self.info.payload_len];
        let stated = (self.info.kind == FrameKind::Compressed).then(|| stated_len(payload, PLAIN_LEN_MAX).ok());
        stated.flatten().unwrap_or(payload.len())
    }

    /// The whole frame.
    pub(in crate::storage) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Number of records.
    pub const fn records(&self) -> u32 {
        self.info.records
    }

    /// The records' bytes. Compressed ones are expanded into `buffer`.
    ///
    /// # Errors
    /// If they cannot be decompressed. Like the errors of their decoders, it has an offset in them and a description.
    pub fn payload<'a>(&'a self, buffer: &'a mut Vec<u8>) -> Result<&'a [u8], (usize, &'static str)> {
        self.info.expand(&self.bytes, buffer).map_err(|what| (0, what))
    }

    /// The offset in the file of the byte `at` of the records. For compressed ones, that of the frame's payload.
    pub fn offset_of(&self, at: usize) -> u64 {
        self.offset + (field::PAYLOAD + if self.info.kind == FrameKind::Compressed { 0 } else { at }) as u64
    }
}

/// Reads one snapshot. The caller must call [`Self::close`].
#[derive(Debug)]
pub struct SnapshotReader {
    name: String,
    file: FileId,
    validator: SnapshotValidator,
    /// The read-ahead buffer. The next frame that `validator` will validate starts at `ahead[used]`.
    ahead: Vec<u8>,
    /// Number of bytes in `ahead` that are already validated.
    used: usize,
    /// Buffers for reuse, taken from the frames that were passed to `recycle`.
    spare: Vec<Vec<u8>>,
}

impl SnapshotReader {
    /// Opens the snapshot that was taken at `zxid` and reads its header.
    ///
    /// # Errors
    /// [`StorageError::Damaged`] if the header is not valid.
    pub fn open(disk: &mut dyn Disk, zxid: Zxid) -> Result<Self, StorageError> {
        Self::open_named(disk, &snapshot_name(zxid), zxid)
    }

    /// Like [`Self::open`], with an explicit file name.
    pub(crate) fn open_named(disk: &mut dyn Disk, name: &str, zxid: Zxid) -> Result<Self, StorageError> {
        let file = disk.open(name)?;
        let mut reader = Self::of_file(name.to_owned(), file, zxid);
        match reader.next_frame_of_any_kind(disk) {
            Ok(_) => Ok(reader),
            Err(problem) => {
                reader.close(disk);
                Err(problem)
            }
        }
    }

    /// Verifies a snapshot by reading all of it. Returns the id of its log.
    pub(crate) fn verify(disk: &mut dyn Disk, zxid: Zxid) -> Result<Option<u64>, StorageError> {
        let mut reader = Self::open(disk, zxid)?;
        let result = loop {
            match reader.next_frame(disk) {
                Ok(Some(frame)) => reader.recycle(frame),
                Ok(None) => break Ok(reader.log_id()),
                Err(problem) => break Err(problem),
            }
        };
        reader.close(disk);
        result
    }

    /// The log id of a snapshot file, or `None` if its header is corrupted or the file has just been purged.
    pub(crate) fn log_of(disk: &mut dyn Disk, name: &str, zxid: Zxid) -> Result<Option<u64>, StorageError> {
        Ok(Self::header(disk, name, zxid)?.map(|(log_id, _)| log_id))
    }

    /// Whether the snapshot `zxid` is there, and [is fuzzy](SnapshotInfo::is_fuzzy).
    ///
    /// # Errors
    /// If the disk fails.
    pub fn is_fuzzy(disk: &mut dyn Disk, zxid: Zxid) -> Result<bool, StorageError> {
        Ok(Self::header(disk, &snapshot_name(zxid), zxid)?.is_some_and(|(_, info)| info.is_fuzzy))
    }

    /// Like [`Self::log_of`], with the rest of the header.
    pub(crate) fn header(
        disk: &mut dyn Disk,
        name: &str,
        zxid: Zxid,
    ) -> Result<Option<(u64, SnapshotInfo)>, StorageError> {
        match Self::open_named(disk, name, zxid) {
            Ok(reader) => {
                let header = reader.log_id().map(|log_id| (log_id, reader.info()));
                reader.close(disk);
                Ok(header)
            }
            Err(StorageError::Disk(error)) if !matches!(error, DiskError::NotFound { .. }) => Err(error.into()),
            Err(_) => Ok(None),
        }
    }

    /// Creates a reader for an open file, without reading the header.
    pub(crate) fn of_file(name: String, file: FileId, zxid: Zxid) -> Self {
        Self { name, file, validator: SnapshotValidator::new(zxid), ahead: Vec::new(), used: 0, spare: Vec::new() }
    }

    /// The header's contents.
    pub fn info(&self) -> SnapshotInfo {
        self.validator.info()
    }

    /// The id of the log that the snapshot belongs to.
    pub fn log_id(&self) -> Option<u64> {
        self.validator.log_id()
    }

    /// File name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Bytes validated so far.
    pub fn offset(&self) -> u64 {
        self.validator.offset()
    }

    /// Whether everything was read and found valid.
    pub fn is_complete(&self) -> bool {
        self.validator.is_complete()
    }

    /// Reads the next record frame. `None` means that the snapshot has ended and is complete and valid.
    ///
    /// # Errors
    /// [`StorageError::Damaged`] at the first corruption.
    pub fn next_frame(&mut self, disk: &mut dyn Disk) -> Result<Option<SnapshotFrame>, StorageError> {
        if self.validator.is_complete() {
            return Ok(None);
        }
        let frame = self.next_frame_of_any_kind(disk)?;
        if frame.info.kind != FrameKind::Footer {
            return Ok(Some(frame));
        }
        let mut byte = [0];
        if self.used < self.ahead.len() || read_full(disk, self.file, self.validator.offset(), &mut byte)? != 0 {
            return Err(StorageError::damaged(&self.name, self.validator.offset(), "unexpected data after the footer"));
        }
        Ok(None)
    }

    /// Returns the part of the file that is still needed to validate the next frame. The result is an offset and a
    /// length in bytes, both aligned to blocks. It reads ahead up to `piece_len`, which must be aligned too. Returns
    /// `None` if the frame is already buffered or the file ends.
    ///
    /// This lets a caller avoid blocking. The caller reads that part itself and passes the data to [`Self::feed`].
    ///
    /// # Errors
    /// [`StorageError::Damaged`] if the buffered data does not start with a valid frame header.
    pub(crate) fn wants(&self, file_len: u64, piece_len: usize) -> Result<Option<(u64, usize)>, StorageError> {
        let ahead = &self.ahead[self.used..];
        let len = match ahead.len() {
            0 => BLOCK_LEN,
            _ => self
                .validator
                .frame_len(ahead)
                .map_err(|what| StorageError::damaged(&self.name, self.offset(), what))?,
        };
        let at = self.offset() + ahead.len() as u64;
        let left = usize::try_from(file_len.saturating_sub(at)).unwrap_or(usize::MAX).next_multiple_of(BLOCK_LEN);
        let lacking = len.saturating_sub(ahead.len());
        Ok((!self.is_complete() && lacking > 0 && left > 0).then(|| (at, lacking.max(piece_len).min(left))))
    }

    /// Supplies the bytes that `wants` asked for.
    pub(crate) fn feed(&mut self, bytes: &[u8]) {
        self.ahead.drain(..self.used);
        self.used = 0;
        self.ahead.extend_from_slice(bytes);
    }

    /// Reads and verifies the next frame, and discards its contents. At the start of the file, that frame is the
    /// header.
    pub(crate) fn next_frame_or_header(&mut self, disk: &mut dyn Disk) -> Result<(), StorageError> {
        if self.validator.offset() == 0 {
            self.next_frame_of_any_kind(disk).map(|_| ())
        } else {
            self.next_frame(disk).map(|frame| frame.into_iter().for_each(|frame| self.recycle(frame)))
        }
    }

    fn next_frame_of_any_kind(&mut self, disk: &mut dyn Disk) -> Result<SnapshotFrame, StorageError> {
        let offset = self.validator.offset();
        self.read_ahead(disk, BLOCK_LEN)?;
        let len = self
            .validator
            .frame_len(&self.ahead[self.used..])
            .map_err(|what| StorageError::damaged(&self.name, offset, what))?;
        self.read_ahead(disk, len)?;
        let end = (self.used + len).min(self.ahead.len());
        let mut bytes = self.spare.pop().unwrap_or_default();
        bytes.clear();
        bytes.reserve_exact(end - self.used);
        bytes.extend_from_slice(&self.ahead[self.used..end]);
        let frame = SnapshotFrame::next(&mut self.validator, bytes)
            .map_err(|(offset, what)| StorageError::damaged(&self.name, offset, what))?;
        self.used = end;
        Ok(frame)
    }

    /// Reads until at least `len` unused bytes are buffered, or until the file ends.
    fn read_ahead(&mut self, disk: &mut dyn Disk, len: usize) -> Result<(), StorageError> {
        if self.ahead.len() - self.used >= len {
            return Ok(());
        }
        self.ahead.drain(..self.used);
        self.used = 0;
        let have = self.ahead.len();
        // Never make the buffer larger than the rest of the file. A corrupted length field could otherwise cause a huge
        // allocation. The cap also avoids allocating `READ_LEN` bytes for a small file.
        let left = disk.len(self.file)?.saturating_sub(self.validator.offset());
        // Many callers need only the header.
        let piece_len = if self.offset() == 0 { len } else { len.max(READ_LEN) };
        let want = piece_len.min(usize::try_from(left).unwrap_or(usize::MAX)).max(have);
        self.ahead.resize(want, 0);
        let read = read_full(disk, self.file, self.validator.offset() + have as u64, &mut self.ahead[have..])?;
        self.ahead.truncate(have + read);
        Ok(())
    }

    /// Takes back a frame so that its buffer can be reused.
    pub fn recycle(&mut self, frame: SnapshotFrame) {
        if self.spare.len() < SPARE_FRAMES_MAX && frame.bytes.capacity() <= SPARE_LEN_MAX {
            self.spare.push(frame.bytes);
        }
    }

    /// Closes the file.
    pub fn close(self, disk: &mut dyn Disk) {
        disk.close(self.file);
    }
}
