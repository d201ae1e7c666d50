//! Reads the most recent records of the log, which a leader sends to learners that are not far behind.

use bytes::Bytes;

use super::options::Options;
use crate::ids::Zxid;
use crate::storage::disk::{Disk, DiskError};
use crate::storage::error::StorageError;
use crate::storage::log::scan::Records;
use crate::storage::log::{LogIndex, LogTail};

/// Reads the most recent records, up to the limits in the options, going backwards segment by segment.
pub(super) fn read_history(
    disk: &mut dyn Disk,
    index: &LogIndex,
    tail: &LogTail,
    options: &Options,
) -> Result<Vec<(Zxid, Bytes)>, StorageError> {
    let mut newest_first: Vec<(Zxid, Bytes)> = Vec::new();
    let mut left = options.history_bytes_max;
    let mut end = Some(tail.end);
    for info in index.segments.iter().rev() {
        // Skip the newest segment if it has only a header. In that case the log ends in an earlier segment.
        let Some(through) = end.filter(|end| end.sequence == info.header.sequence) else { continue };
        end = Some(info.header.previous);
        if newest_first.len() >= options.history_records_max || left == 0 {
            break;
        }
        let frames = match index.frames(disk, info, through) {
            // Recovery has validated the segments that it needs. Another program may have just purged an older one, or
            // replaced it with an outdated copy. The history is only shorter without it.
            Err(StorageError::Disk(DiskError::NotFound { .. }) | StorageError::Damaged { .. }) => break,
            frames => frames?,
        };
        for records in frames.iter().rev() {
            let mut of_frame: Vec<(Zxid, Bytes)> =
                Records::new(records, 0).map(|record| (record.zxid, records.slice_ref(record.payload))).collect();
            while newest_first.len() < options.history_records_max
                && let Some((zxid, payload)) = of_frame.pop()
            {
                let Some(rest) = left.checked_sub(payload.len()) else {
                    left = 0;
                    break;
                };
                left = rest;
                newest_first.push((zxid, payload));
            }
            if left == 0 {
                break;
            }
        }
    }
    newest_first.reverse();
    Ok(newest_first)
}
