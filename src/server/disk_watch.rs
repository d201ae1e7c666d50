//! Warns about a slow disk (`fsync.warningthresholdms`), even while an operation hangs.
//!
//! The log thread may be blocked in a system call for minutes and cannot log. So it stores when each disk operation began ([`DiskWatch`]),
//! and the replica checks this at every tick ([`HangWatch`]). The log thread itself reports operations that have ended
//! ([`SlowOperations`]). Each slow operation counts once in `zk_fsync_threshold_exceed_count`.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use crate::ids::Zxid;
use crate::rt::clock;
use crate::storage::disk::Took;
use crate::time::Instant;

/// Minimum time between two warnings, because a slow disk is slow for every batch.
const WARNING_PAUSE: Duration = Duration::from_secs(1);

/// The state of the log thread's disk. It is only used for warnings, so the two values need no memory ordering.
#[derive(Debug, Default)]
pub(super) struct DiskWatch {
    /// When the current disk operation began; 0 if there is none.
    since: AtomicU64,
    /// The replica has counted that operation.
    is_counted: AtomicBool,
}

impl DiskWatch {
    /// Records when the current operation began; `None` if the disk is idle.
    pub(super) fn works_since(&self, since: Option<Instant>) {
        self.since.store(since.map_or(0, |since| since.0), Ordering::Relaxed);
    }

    /// Called when a slow operation ends. Returns whether it still has to be counted.
    fn is_new(&self) -> bool {
        !self.is_counted.swap(false, Ordering::Relaxed)
    }
}

/// The replica's side: looks for operations that do not end.
#[derive(Debug)]
pub(super) struct HangWatch {
    threshold: Duration,
    /// The last operation with a warning, and after how long it gets the next one.
    told: Option<(u64, Duration)>,
}

impl HangWatch {
    pub(super) fn new(threshold: Duration) -> Self {
        Self { threshold, told: None }
    }

    /// Logs an operation that is too slow, and again after twice as long. Returns whether it is a new one, to be counted.
    pub(super) fn look(&mut self, disk: &DiskWatch, now: Instant) -> bool {
        let since = disk.since.load(Ordering::Relaxed);
        let lasts = now.since(Instant(since));
        if since == 0 || lasts.as_millis() <= self.threshold.as_millis() {
            return false;
        }
        let told = self.told.filter(|(told, _)| *told == since);
        if told.is_some_and(|(_, next)| lasts < next) {
            return false;
        }
        self.told = Some((since, lasts.max(WARNING_PAUSE) * 2));
        tracing::warn!(
            target: "storage",
            lasts_ms = lasts.as_millis() as u64,
            "a disk operation has not finished, writes are waiting: the disk hangs or is overloaded"
        );
        if told.is_none() {
            disk.is_counted.store(true, Ordering::Relaxed);
        }
        told.is_none()
    }
}

/// The log thread's side: operations that have ended and took too long.
#[derive(Debug)]
pub(super) struct SlowOperations {
    threshold: Duration,
    quiet_until: Instant,
    unsaid: u64,
    /// Duration of the last slow step, unless a slow write explains it.
    step: Option<Duration>,
}

impl SlowOperations {
    pub(super) fn new(threshold: Duration) -> Self {
        Self { threshold, quiet_until: Instant::default(), unsaid: 0, step: None }
    }

    /// Compares as Apache does: in whole milliseconds, and strictly greater.
    fn is_above(&self, took: Duration) -> bool {
        took.as_millis() > self.threshold.as_millis()
    }

    /// Called when a batch is durable. Returns whether it was too slow and is to be counted.
    pub(super) fn written(&mut self, disk: &DiskWatch, took: Took, through: Zxid) -> bool {
        let (write, sync) = (took.write.unwrap_or_default(), took.sync.unwrap_or_default());
        if !self.is_above(write + sync) {
            return false;
        }
        self.step = None;
        if let Some(unsaid) = self.may_say() {
            tracing::warn!(
                target: "storage",
                write_ms = write.as_millis() as u64,
                sync_ms = sync.as_millis() as u64,
                threshold_ms = self.threshold.as_millis() as u64,
                %through,
                others_since_the_last_warning = unsaid,
                "writing and syncing the log took longer than fsync.warningthresholdms, delaying writes: is the disk shared?"
            );
        }
        disk.is_new()
    }

    /// Records the duration of a step of the log core, which may have blocked on the disk.
    pub(super) fn stepped(&mut self, took: Duration) {
        if self.is_above(took) {
            self.step = Some(took);
        }
    }

    /// Called when no write is under way. Returns whether another operation was too slow: a new segment, epochs or file names.
    pub(super) fn settled(&mut self, disk: &DiskWatch) -> bool {
        let Some(took) = self.step.take() else { return false };
        if let Some(unsaid) = self.may_say() {
            tracing::warn!(
                target: "storage",
                took_ms = took.as_millis() as u64,
                threshold_ms = self.threshold.as_millis() as u64,
                others_since_the_last_warning = unsaid,
                "a disk operation of the log (new segment, epochs or file names) took longer than fsync.warningthresholdms"
            );
        }
        disk.is_new()
    }

    /// The number of slow operations without a warning since the last one, if the next warning is due.
    fn may_say(&mut self) -> Option<u64> {
        let now = clock::now();
        if now < self.quiet_until {
            self.unsaid += 1;
            return None;
        }
        self.quiet_until = now + WARNING_PAUSE;
        Some(std::mem::take(&mut self.unsaid))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn writes_and_syncs_above_the_threshold_are_slow_and_told_once_in_a_while() {
        let (disk, mut slow) = (DiskWatch::default(), SlowOperations::new(20 * MS));
        let took = |write: u64, sync: Option<u64>| Took {
            write: Some(Duration::from_micros(write)),
            sync: sync.map(Duration::from_micros),
        };
        // As Apache counts them: 20.9 ms are 20.
        let cases = [
            (took(300, None), false),
            (took(100, Some(300)), false),
            (took(100, Some(20_800)), false),
            (took(0, Some(21_000)), true),
        ];
        for (took, is_slow) in cases {
            assert_eq!(slow.written(&disk, took, Zxid(1)), is_slow, "{took:?}");
        }
        assert_eq!(slow.unsaid, 0, "the first is logged at once");
        for hangs_in_the_write in [took(50_000, Some(100)), took(50_000, None), took(11_000, Some(11_000))] {
            assert!(slow.written(&disk, hangs_in_the_write, Zxid(2)));
        }
        assert_eq!(slow.unsaid, 3, "those that follow within a second are counted");
        slow.quiet_until = Instant::default();
        assert!(slow.written(&disk, took(0, Some(50_000)), Zxid(3)));
        assert_eq!(slow.unsaid, 0, "and told with the next");
    }

    #[test]
    fn an_operation_that_does_not_end_is_told_and_counted_once() {
        let (disk, mut hangs, mut slow) = (DiskWatch::default(), HangWatch::new(20 * MS), SlowOperations::new(20 * MS));
        let begun = Instant(5_000_000);
        assert!(!hangs.look(&disk, begun), "nothing is under way");
        disk.works_since(Some(begun));
        assert!(!hangs.look(&disk, begun + 20 * MS));
        assert!(hangs.look(&disk, begun + 21 * MS));
        assert!(!hangs.look(&disk, begun + 60_000 * MS), "it is logged again, and not counted");
        let took = Took { write: Some(60_000 * MS), sync: None };
        assert!(!slow.written(&disk, took, Zxid(1)), "it was counted while it lasted");
        assert!(slow.written(&disk, took, Zxid(2)), "the next one was not");
    }

    #[test]
    fn what_is_no_write_counts_when_no_write_explains_it() {
        let (disk, mut slow) = (DiskWatch::default(), SlowOperations::new(20 * MS));
        slow.stepped(20 * MS);
        assert!(!slow.settled(&disk));
        slow.stepped(30 * MS);
        assert!(slow.settled(&disk) && !slow.settled(&disk));
        slow.stepped(30 * MS);
        assert!(slow.written(&disk, Took { write: Some(30 * MS), sync: None }, Zxid(1)));
        assert!(!slow.settled(&disk), "it was that write");
    }
}
