//! Measures the free disk space for health checks, which must not touch a file system that may hang.

use std::time::Duration;

use zoo_core::time::Instant;

use super::disk_monitor::DiskActivity;
use crate::admin::health::Space;
use crate::os::process;

const PERIOD: Duration = Duration::from_secs(2);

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
    }
}
