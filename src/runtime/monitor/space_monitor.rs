//! Measures the free disk space for health checks, which must not touch a file system that may hang.

use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

use zoo_core::time::Instant;

use super::disk_monitor::DiskActivity;
use crate::admin::health::Space;
use crate::os::process;

const PERIOD: Duration = Duration::from_secs(2);
/// Few inodes are less than a tenth of all, and less than this.
const INODES_ENOUGH: u64 = 1000;

/// Measures the file systems of the log and of the snapshots. It runs on the log thread, which waits for them anyway.
#[derive(Default)]
pub(crate) struct SpaceMonitor {
    due: Instant,
}

impl SpaceMonitor {
    /// Publishes a new measurement, if one is due.
    pub(crate) fn on_tick(&mut self, activity: &DiskActivity, now: Instant) {
        if now < self.due {
            return;
        }
        self.due = now + PERIOD;
        let places = [&activity.log_folder, &activity.snapshot_folder];
        let spaces = places.into_iter().filter_map(|place| process::disk_space(place.folder()));
        let spaces = spaces.map(|(free, total)| Space { free, total });
        activity.publish_space(spaces.min_by_key(|space| (!space.is_low(), space.free)));
        let lacks_inodes = |folder: &&Path| {
            process::inodes(folder).is_some_and(|(free, total)| free < (total / 10).min(INODES_ENOUGH))
        };
        let folder = places.into_iter().map(|place| place.folder()).find(lacks_inodes);
        let was_reported = activity.lacks_inodes.swap(folder.is_some(), Ordering::Relaxed);
        if !was_reported && let Some(folder) = folder {
            tracing::warn!(
                target: "storage",
                folder = %folder.display(),
                "the file system has few inodes left; without them it is full, however much space is free. See `df -i`, and \
                 remove small files of other programs"
            );
        }
    }
}
