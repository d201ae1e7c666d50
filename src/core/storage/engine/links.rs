//! Keeps the log from writing into a backup that was made with hard links, as by `cp -al`.
//!
//! A segment with a second name takes no further frame. The log looks for one before a write that follows a pause, and
//! otherwise every few milliseconds.

use std::time::Duration;

use super::LogCore;
use crate::storage::blocking::sync_now;
use crate::storage::disk::{Disk, DiskError};

/// Looking costs two system calls, and makes the next write update the inode.
const PAUSE: Duration = Duration::from_millis(1);

/// What the log knows about second names of the segments that it writes to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Links {
    /// It must look before the next write.
    Unknown,
    /// There are none, or there is no room for other segments.
    Passed,
    /// The next write waits until the log has left those segments.
    Found,
}

impl Links {
    pub(super) fn doubt(&mut self) {
        if *self == Self::Passed {
            *self = Self::Unknown;
        }
    }
}

impl LogCore {
    /// Whether the next frame must wait for another segment. No frame may be in flight.
    pub(super) fn waits_to_leave_links(&mut self, disk: &mut dyn Disk) -> Result<bool, DiskError> {
        let has_paused =
            self.activity.now().zip(self.activity.appended_at()).is_some_and(|(now, at)| now.since(at) >= PAUSE);
        if self.links == Links::Unknown || has_paused {
            let mut is_linked = false;
            for segment in self.segments.current.iter().chain(self.segments.next.segment()) {
                is_linked |= disk.stat_open(segment.file)?.is_linked;
            }
            // Writes have been accepted for that space. They count for more than the backup.
            let granted = self.rest_of_segment() + self.segments.next.segment().map_or(0, |next| next.len);
            let must_leave = is_linked && disk.free_bytes() >= granted + self.options.segment_len_min();
            self.links = if must_leave { Links::Found } else { Links::Passed };
        }
        if self.links == Links::Found && self.background.is_free() {
            self.leave_links(disk)?;
        }
        Ok(self.links == Links::Found)
    }

    fn leave_links(&mut self, disk: &mut dyn Disk) -> Result<(), DiskError> {
        self.links = Links::Passed;
        self.release_next_segment(disk)?;
        // The next segment may exist only once this one's header is durable.
        if let Some(left) = self.segments.current.take().filter(|_| !self.options.force_sync) {
            sync_now(disk, left.file)?;
        }
        self.space.allow_retry();
        Ok(())
    }
}
