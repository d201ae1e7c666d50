//! Lists the segments of a log from their headers, without reading any frame.
//!
//! Indexing starts at the newest segment, works backwards, and stops at the first missing segment. Older segments may
//! still exist before this gap, because a purge can be interrupted. The gap is an error only if recovery needs records
//! that are older than the indexed segments.
//!
//! Segments made obsolete by a truncation or an installed snapshot (see [`super::format`]) are skipped. They are listed
//! in [`LogIndex::obsolete`] for removal.

use super::format::{SECTOR_LEN, SEGMENT_LEN_MAX, SegmentHeader, is_earlier, is_zero, segment_name, segment_sequence};
use super::marker::{MARKER_LEN, MARKER_NAME, Marker, Markers};
use crate::ids::Zxid;
use crate::storage::blocking::read_range;
use crate::storage::disk::{BLOCK_LEN, Disk, DiskError, FileEntry};
use crate::storage::error::StorageError;

/// A segment in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentInfo {
    /// The segment's header.
    pub header: SegmentHeader,
    /// Actual length of the file.
    pub len: u64,
    /// Whether it has an earlier format version.
    pub is_earlier: bool,
}

impl SegmentInfo {
    /// Whether the file is shorter than its header says, for example after an interrupted copy.
    pub(super) const fn is_short(&self) -> bool {
        self.len < self.header.segment_len
    }

    pub(super) fn wrong_length(&self) -> StorageError {
        let Self { header, len, .. } = self;
        let what = format!("the file has {len} bytes, its header says {}", header.segment_len);
        StorageError::damaged(segment_name(header.sequence), *len.min(&header.segment_len), what)
    }
}

/// The segment headers and the durability marker that were read from a log directory.
#[derive(Clone, Debug)]
pub struct LogIndex {
    /// The log id, or `None` if no segment was ever used.
    pub log_id: Option<u64>,
    /// The segments in use, oldest first, without gaps.
    pub segments: Vec<SegmentInfo>,
    /// The error that explains why `segments` does not reach further back: the preceding segment is missing or invalid.
    /// `None` if `segments` starts at the beginning of the log.
    pub below: Option<StorageError>,
    /// The segment files that the log has not used yet, oldest first. They follow the last entry of `segments`. Each
    /// pair holds a file's sequence number and its length in bytes.
    pub unopened: Vec<(u64, u64)>,
    /// The sequence numbers of the segments that a truncation or an installed snapshot has made obsolete.
    pub obsolete: Vec<u64>,
    /// The contents of the marker file.
    pub markers: Markers,
    /// Whether the files were copied from a server that had not shut down. See [`super::marker`].
    pub is_hot_copy: bool,
}

impl LogIndex {
    /// Reads all segment headers and the marker file (`log.marker`).
    ///
    /// # Errors
    /// If the disk fails, or the newest segment's header is invalid. An all-zero header is not an error, because it
    /// marks an unused segment.
    pub fn read(disk: &mut dyn Disk) -> Result<Self, StorageError> {
        Self::read_back_to(disk, Zxid(i64::MIN))
    }

    /// Like `read`, but reads only the segments that are needed to replay the log from the zxid `after` onwards.
    ///
    /// # Errors
    /// As for [`Self::read`].
    pub fn read_back_to(disk: &mut dyn Disk, after: Zxid) -> Result<Self, StorageError> {
        let entries = disk.list()?;
        let markers = read_markers(disk, &entries)?;
        let mut files: Vec<(u64, u64)> =
            entries.iter().filter_map(|entry| Some((segment_sequence(&entry.name)?, entry.len))).collect();
        files.sort_unstable_by(|a, b| b.cmp(a));
        let mut unopened = Vec::new();
        let mut segments: Vec<SegmentInfo> = Vec::new();
        let mut below = None;
        let mut obsolete = Vec::new();
        for (sequence, len) in files {
            if segments.last().is_some_and(|oldest| oldest.header.previous.zxid <= after) {
                break;
            }
            let name = segment_name(sequence);
            if let Some(above) = segments.last() {
                let expected = above.header.previous.sequence;
                // Each segment's header names its predecessor. If the newer segment `above` skips this segment and
                // names an older one, this segment is obsolete. That happens after a truncation or a snapshot
                // installation.
                if sequence > expected {
                    obsolete.push(sequence);
                    continue;
                }
                if sequence != expected {
                    below = Some(missing_below(&above.header));
                    break;
                }
            }
            let block = match read_range(disk, &name, 0, BLOCK_LEN) {
                // Another process has removed the file since it was listed, for example `zoo-server purge`.
                Err(StorageError::Disk(DiskError::NotFound { .. })) => continue,
                block => block?,
            };
            if segments.is_empty() && is_zero(&block[..block.len().min(SECTOR_LEN)]) {
                unopened.push((sequence, len));
                continue;
            }
            let problem = match SegmentHeader::decode(&block).map(|header| SegmentInfo {
                header,
                len,
                is_earlier: is_earlier(&block),
            }) {
                Err((offset, what)) => StorageError::damaged(&name, offset, what),
                Ok(info) => match header_belongs(&name, sequence, &info, segments.last()) {
                    Ok(()) => {
                        segments.push(info);
                        continue;
                    }
                    Err(problem) => problem,
                },
            };
            if segments.is_empty() {
                return Err(problem);
            }
            below = Some(problem);
            break;
        }
        segments.reverse();
        unopened.reverse();
        if below.is_none() {
            below = segments
                .first()
                .filter(|first| first.header.previous.sequence != 0)
                .map(|first| missing_below(&first.header));
        }
        let log_id = segments.last().map(|segment| segment.header.log_id);
        let is_hot_copy = markers
            .newest
            .filter(|marker| Some(marker.log_id) == log_id)
            .is_some_and(|marker| disk.stat(MARKER_NAME).is_some_and(|file| file.birth.contradicts(marker.birth)));
        Ok(Self { log_id, segments, below, unopened, obsolete, markers, is_hot_copy })
    }

    /// Reads only the marker file.
    pub(in crate::storage) fn markers(disk: &mut dyn Disk) -> Result<Markers, StorageError> {
        let entries = disk.list()?;
        read_markers(disk, &entries)
    }

    /// If this log began with the installation of a leader's snapshot, returns that snapshot's zxid. Such an
    /// installation makes all earlier logs obsolete. Returns `None` if the log began in any other way.
    pub fn replaced_by(&self) -> Option<Zxid> {
        let first = &self.segments.first()?.header;
        (first.previous.sequence == 0 && first.sequence > 1).then_some(first.previous.zxid)
    }

    /// Returns the zxid just before the log's first record, or `None` if there are no segments. The segments contain
    /// every record after that zxid.
    pub fn reaches_back_to(&self) -> Option<Zxid> {
        self.segments.first().map(|segment| segment.header.previous.zxid)
    }
}

/// Checks a segment header against the file's name and length, and against the following segment.
fn header_belongs(
    name: &str,
    sequence: u64,
    info: &SegmentInfo,
    above: Option<&SegmentInfo>,
) -> Result<(), StorageError> {
    use super::format::segment_field as field;
    let SegmentInfo { ref header, len, .. } = *info;
    let foreign =
        |offset: usize, what: String| Err(StorageError::Foreign { file: name.to_owned(), offset: offset as u64, what });
    if header.sequence != sequence {
        return foreign(field::SEQUENCE, format!("its header belongs to segment {}", segment_name(header.sequence)));
    }
    if let Some(above) = above
        && above.header.log_id != header.log_id
    {
        let (found, expected) = (header.log_id, above.header.log_id);
        return foreign(field::LOG_ID, format!("its log id is {found:016x}, the newest segment's is {expected:016x}"));
    }
    let lengths_fit = header.segment_len <= SEGMENT_LEN_MAX
        && header.segment_len.is_multiple_of(BLOCK_LEN as u64)
        && header.previous.sequence < sequence
        && header.previous.offset <= SEGMENT_LEN_MAX;
    if !lengths_fit {
        return foreign(field::SEGMENT_LEN, "its header has an invalid length or back link".to_owned());
    }
    // A segment must have the length that its header states. As an exception, this check lets the newest segment be
    // shorter. `Replay::finish` rejects such a short segment later, unless a snapshot covers the missing records.
    if len != header.segment_len && !(above.is_none() && info.is_short()) {
        return Err(info.wrong_length());
    }
    Ok(())
}

fn missing_below(header: &SegmentHeader) -> StorageError {
    StorageError::Missing {
        file: segment_name(header.previous.sequence),
        offset: header.previous.offset,
        what: format!("{} continues it after {}", segment_name(header.sequence), header.previous.zxid),
    }
}

fn read_markers(disk: &mut dyn Disk, entries: &[FileEntry]) -> Result<Markers, StorageError> {
    match entries.iter().find(|entry| entry.name == MARKER_NAME) {
        // Treat an empty file like a missing one. The file is empty if the server stopped after creating it and before
        // writing to it.
        Some(entry) if entry.len > 0 => Ok(Marker::read(&read_range(disk, MARKER_NAME, 0, MARKER_LEN)?)),
        _ => Ok(Markers { newest: None, damaged: None }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::log::Position;
    use crate::storage::sim_disk::SimDisk;

    #[test]
    fn a_link_offset_beyond_the_maximum_segment_length_is_rejected() {
        for (offset, is_good) in
            [(0, true), (SEGMENT_LEN_MAX, true), (SEGMENT_LEN_MAX + 1, false), (u32::MAX.into(), false)]
        {
            let previous = Position { offset, ..Position::start(7, Zxid::ZERO) };
            let header = SegmentHeader {
                log_id: 7,
                sequence: 1,
                segment_len: 16 << 10,
                zxid_first: Zxid(1),
                previous,
                previous_saving: 0,
            };
            let mut bytes = vec![0; 16 << 10];
            header.encode(&mut bytes[..BLOCK_LEN]);
            let mut disk = SimDisk::with_files([(segment_name(1), bytes)]);
            assert_eq!(LogIndex::read(&mut disk).is_ok(), is_good, "offset {offset}");
        }
    }
}
