//! Warns about a slow disk (`fsync.warningthresholdms`), even while an operation hangs.
//!
//! The log thread cannot warn while it is blocked in a system call, which may last for minutes. The replica therefore
//! warns about hanging operations. The log thread stores the start time of each disk operation ([`DiskActivity`]), and
//! the replica checks it at every tick ([`HangDetector`]). Once a slow operation has ended, the log thread itself warns
//! about it ([`SlowOperations`]).
//!
//! The replica counts both hanging and completed slow operations in `zk_fsync_threshold_exceed_count`. Operations that
//! overlap in time count once, because one stall of the disk delays all of them.
//!
//! The callers supply the time, so that the simulator can run this code.

use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use zoo_core::ids::Zxid;
use zoo_core::metrics::SharedCounters;
use zoo_core::storage::disk::Took;
use zoo_core::time::Instant;

use super::pauses::Pauses;
use crate::admin::health::Space;
use crate::admin::scrub::ScrubStatus;
use crate::os::clock;
use crate::os::fs::scratch::Place;

/// Minimum time between two warnings. Without it, a slow disk would cause a warning for every batch.
const WARNING_PAUSE: Duration = Duration::from_secs(1);

/// The disk counts as slow if it has stalled this often within [`STALL_PERIOD`].
const STALLS: usize = 3;
const STALL_PERIOD: Duration = Duration::from_secs(600);

/// Tracks how long the log thread's current disk operation has been running. Only warnings and health checks use it, so
/// relaxed atomic ordering is enough.
#[derive(Debug, Default)]
pub struct DiskActivity {
    /// Where the log thread counts.
    pub(crate) counters: Arc<SharedCounters>,
    /// The time that is not the disk's fault.
    pub(crate) pauses: Arc<Pauses>,
    /// The folders, with the space that scratch files may take there.
    pub(crate) log_folder: Place,
    pub(crate) snapshot_folder: Place,
    /// When the current disk operation began; 0 if there is none.
    since: AtomicU64,
    /// When the last stalls were counted, newest first; 0 if there were fewer.
    stalls: [AtomicU64; STALLS],
    /// Whether a file is missing without which the next start would fail.
    is_start_blocked: AtomicBool,
    /// Whether a folder is on a file system that has almost no inodes left.
    pub(crate) lacks_inodes: AtomicBool,
    /// The file system that is closest to being full.
    space: Mutex<Option<Space>>,
    /// The state of the scrub, and when it was published.
    scrub: Mutex<Option<(ScrubStatus, Instant)>>,
}

impl DiskActivity {
    pub(crate) fn of(log_folder: &Path, snapshot_folder: &Path) -> Self {
        Self { log_folder: Place::new(log_folder), snapshot_folder: Place::new(snapshot_folder), ..Self::default() }
    }

    /// Records the start time of the current disk operation. Pass `None` when the disk is idle.
    pub fn set_busy_since(&self, since: Option<Instant>) {
        self.since.store(since.map_or(0, |since| since.0), Ordering::Relaxed);
    }

    /// Runs `work`, which may take long on a healthy disk. Only the operation that is `in_flight` counts meanwhile.
    /// Everything else that the log thread does counts as a disk operation, because any call on a file may hang.
    pub(crate) fn excusing<T>(&self, in_flight: Option<Instant>, work: impl FnOnce() -> T) -> T {
        self.set_busy_since(in_flight);
        let result = work();
        self.set_busy_since(in_flight.or_else(|| Some(clock::now())));
        result
    }

    pub(crate) fn set_start_blocked(&self, is_blocked: bool) {
        self.is_start_blocked.store(is_blocked, Ordering::Relaxed);
    }

    pub(crate) fn is_start_blocked(&self) -> bool {
        self.is_start_blocked.load(Ordering::Relaxed)
    }

    /// Records a stall of the disk. Only the replica's thread may call this.
    pub(crate) fn note_stall(&self, now: Instant) {
        self.stalls.iter().fold(now.0, |newer, slot| slot.swap(newer, Ordering::Relaxed));
    }

    /// Whether the disk has stalled repeatedly in the last minutes.
    pub(crate) fn is_slow(&self, now: Instant) -> bool {
        let oldest = self.stalls[STALLS - 1].load(Ordering::Relaxed);
        oldest != 0 && now.since(Instant(oldest)) < STALL_PERIOD
    }

    /// Publishes the free space. While a health check holds the lock, the value is dropped, because the log thread
    /// must not wait. The next measurement then replaces it.
    pub(crate) fn publish_space(&self, space: Option<Space>) {
        if let Ok(mut published) = self.space.try_lock() {
            *published = space;
        }
    }

    pub(crate) fn space(&self) -> Option<Space> {
        *self.space.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Publishes the state of the scrub. Call this at startup, and whenever the state changes. It takes a lock.
    pub fn publish_scrub(&self, status: ScrubStatus, now: Instant) {
        *self.scrub.lock().unwrap_or_else(PoisonError::into_inner) = Some((status, now));
    }

    /// The state of the scrub at `now`, or `None` if the scrub is turned off.
    pub fn scrub(&self, now: Instant) -> Option<ScrubStatus> {
        let (status, published) = (*self.scrub.lock().unwrap_or_else(PoisonError::into_inner))?;
        Some(status.aged(now.since(published)))
    }

    /// How long the current operation has taken so far; zero if the disk is idle.
    pub(crate) fn busy_for(&self, now: Instant) -> Duration {
        match self.since.load(Ordering::Relaxed) {
            0 => Duration::ZERO,
            since => now.since(Instant(since)),
        }
    }
}

/// Detects disk operations that hang. This check runs on the replica's thread. One disk stall can slow down several
/// operations. This type therefore also tracks which slow operations overlap in time, so that the metrics count each
/// stall only once.
#[derive(Debug)]
pub struct HangDetector {
    threshold: Duration,
    /// The start time of the operation that caused the last warning, and the total running time at which the warning is
    /// repeated.
    warned: Option<(u64, Duration)>,
    /// Operations that began before this instant belong to a stall that was already counted.
    counted_until: Instant,
}

impl HangDetector {
    /// Creates a `HangDetector` that treats a disk operation as slow if it takes longer than `threshold`.
    pub fn new(threshold: Duration) -> Self {
        Self { threshold, warned: None, counted_until: Instant::default() }
    }

    /// Warns if the running disk operation is too slow, and warns again when its duration has doubled. Returns whether
    /// the caller should increment its count of slow operations.
    pub fn check(&mut self, disk: &DiskActivity, now: Instant) -> bool {
        let since = disk.since.load(Ordering::Relaxed);
        let lasts = disk.pauses.running_time(Instant(since)..now);
        if since == 0 || lasts.as_millis() <= self.threshold.as_millis() {
            return false;
        }
        let warned = self.warned.filter(|(warned, _)| *warned == since);
        if warned.is_some_and(|(_, next)| lasts < next) {
            return false;
        }
        self.warned = Some((since, lasts.max(WARNING_PAUSE) * 2));
        tracing::warn!(
            target: "storage",
            elapsed_ms = lasts.as_millis() as u64,
            "a disk operation has not finished yet and is blocking writes; check for a hung or overloaded disk"
        );
        self.note_slow(Instant(since)..now)
    }

    /// Records that an operation was slow during `span`. Returns true if the operation started after all earlier slow
    /// operations had ended. The caller counts only such operations, so that one disk stall is counted only once.
    pub fn note_slow(&mut self, span: Range<Instant>) -> bool {
        let is_new = span.start >= self.counted_until;
        self.counted_until = self.counted_until.max(span.end);
        is_new
    }
}

/// Warns about completed disk operations that took too long. It runs on the log thread.
#[derive(Debug)]
pub struct SlowOperations {
    threshold: Duration,
    pauses: Arc<Pauses>,
    quiet_until: Instant,
    suppressed: u64,
    /// The time span of a slow step of the log core. It is kept here until `settled` reports it. If a slow log write
    /// completes first, `written` clears this field. One disk stall may have caused both delays, and that stall should
    /// be reported only once.
    step: Option<Range<Instant>>,
}

impl SlowOperations {
    /// Creates a monitor that treats an operation as slow if it takes longer than `threshold`.
    pub fn new(threshold: Duration, disk: &DiskActivity) -> Self {
        Self { threshold, pauses: disk.pauses.clone(), quiet_until: Instant::default(), suppressed: 0, step: None }
    }

    /// Whether `took` exceeds the threshold. As in Apache ZooKeeper, both are rounded down to whole milliseconds first.
    fn is_above(&self, took: Duration) -> bool {
        took.as_millis() > self.threshold.as_millis()
    }

    /// Called when a batch is durable. If the write was too slow, returns its start and end times. `clock` is called
    /// only for such a slow write.
    pub fn written(&mut self, took: Took, through: Zxid, clock: impl FnOnce() -> Instant) -> Option<Range<Instant>> {
        let (write, sync) = (took.write.unwrap_or_default(), took.sync.unwrap_or_default());
        if !self.is_above(write + sync) {
            return None;
        }
        let now = clock();
        if !self.is_above(self.pauses.running_time(now - (write + sync)..now)) {
            return None;
        }
        self.step = None;
        if let Some(suppressed) = self.admit_warning(now) {
            tracing::warn!(
                target: "storage",
                write_ms = write.as_millis() as u64,
                sync_ms = sync.as_millis() as u64,
                threshold_ms = self.threshold.as_millis() as u64,
                last_zxid = %through,
                suppressed_warnings = suppressed,
                "writing and syncing the log took longer than fsync.warningthresholdms, delaying writes; check whether \
                 other processes use the same disk"
            );
        }
        Some(now - (write + sync)..now)
    }

    /// Records the time span of one step of the log core if the step was slow. Such a step may have blocked on the
    /// disk.
    pub fn stepped(&mut self, span: Range<Instant>) {
        if self.is_above(self.pauses.running_time(span.clone())) {
            self.step = Some(span);
        }
    }

    /// Reports a slow disk operation other than a log write, such as creating a segment, saving epochs or renaming a
    /// file. Returns its time span, or `None` if there was no such operation. Call this when no log write is in
    /// progress.
    pub fn settled(&mut self, clock: impl FnOnce() -> Instant) -> Option<Range<Instant>> {
        let span = self.step.take()?;
        if let Some(suppressed) = self.admit_warning(clock()) {
            tracing::warn!(
                target: "storage",
                took_ms = span.end.since(span.start).as_millis() as u64,
                threshold_ms = self.threshold.as_millis() as u64,
                suppressed_warnings = suppressed,
                "slow disk: a file operation, such as creating or renaming a file, took longer than \
                 fsync.warningthresholdms; writes may have been delayed"
            );
        }
        Some(span)
    }

    /// Limits the rate of warnings. Returns `None` if it is too soon to warn again. If a warning is allowed, returns
    /// how many warnings were suppressed since the last one that was logged.
    fn admit_warning(&mut self, now: Instant) -> Option<u64> {
        if now < self.quiet_until {
            self.suppressed += 1;
            return None;
        }
        self.quiet_until = now + WARNING_PAUSE;
        Some(std::mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn now() -> Instant {
        Instant(5_000_000_000)
    }

    #[test]
    fn writes_and_syncs_above_the_threshold_are_slow_and_logged_with_a_rate_limit() {
        let mut slow = SlowOperations::new(20 * MS, &DiskActivity::default());
        let took = |write: u64, sync: Option<u64>| Took {
            write: Some(Duration::from_micros(write)),
            sync: sync.map(Duration::from_micros),
        };
        // Durations are rounded down as in Apache: 20.9 ms counts as 20 ms.
        let cases = [
            (took(300, None), false),
            (took(100, Some(300)), false),
            (took(100, Some(20_800)), false),
            (took(0, Some(21_000)), true),
        ];
        for (took, is_slow) in cases {
            assert_eq!(slow.written(took, Zxid(1), now).is_some(), is_slow, "{took:?}");
        }
        assert_eq!(slow.suppressed, 0, "the first slow operation is logged at once");
        for hangs_in_the_write in [took(50_000, Some(100)), took(50_000, None), took(11_000, Some(11_000))] {
            assert!(slow.written(hangs_in_the_write, Zxid(2), now).is_some());
        }
        assert_eq!(slow.suppressed, 3, "further slow operations within a second are only counted");
        slow.quiet_until = Instant::default();
        assert!(slow.written(took(0, Some(50_000)), Zxid(3), now).is_some());
        assert_eq!(slow.suppressed, 0, "the next log message reports the suppressed count");
    }

    #[test]
    fn a_hanging_operation_is_logged_and_counts_only_once() {
        let (disk, mut hangs) = (DiskActivity::default(), HangDetector::new(20 * MS));
        let begun = Instant(5_000_000);
        assert!(!hangs.check(&disk, begun), "no operation is in progress");
        disk.set_busy_since(Some(begun));
        assert!(!hangs.check(&disk, begun + 20 * MS));
        assert!(hangs.check(&disk, begun + 21 * MS));
        assert!(!hangs.check(&disk, begun + 60_000 * MS), "the hang is logged again, but not counted again");
        let ended = begun + 60_001 * MS;
        assert!(!hangs.note_slow(begun..ended), "the hang was already counted");
        assert!(hangs.note_slow(ended..ended + 30 * MS), "the next slow operation is counted");
    }

    /// A disk stall must count only once, even if it delays two operations. Here it delays a write that is in flight,
    /// and a later step of the log core. The replica may notice either delay first.
    #[test]
    fn operations_that_share_a_stall_count_once_in_any_order() {
        let (write, step) = (Instant(5_000_000), Instant(5_000_300));
        let ended = step + 4000 * MS;
        for (first, second) in [(write, step), (step, write)] {
            for checks_before_the_end in [false, true] {
                let (disk, mut hangs) = (DiskActivity::default(), HangDetector::new(20 * MS));
                disk.set_busy_since(Some(first));
                let early = checks_before_the_end && hangs.check(&disk, first + 500 * MS);
                let reported = hangs.note_slow(first..ended);
                disk.set_busy_since(Some(second));
                let counted =
                    [early, reported, hangs.check(&disk, ended + MS), hangs.note_slow(second..ended + 2 * MS)];
                assert_eq!(counted.iter().filter(|counts| **counts).count(), 1, "{counted:?}");
            }
        }
    }

    #[test]
    fn a_slow_log_step_counts_unless_a_slow_write_explains_it() {
        let mut slow = SlowOperations::new(20 * MS, &DiskActivity::default());
        let lasting = |ms| Instant(1)..Instant(1) + ms * MS;
        slow.stepped(lasting(20));
        assert_eq!(slow.settled(now), None);
        slow.stepped(lasting(30));
        assert_eq!([slow.settled(now), slow.settled(now)], [Some(lasting(30)), None]);
        slow.stepped(lasting(30));
        assert!(slow.written(Took { write: Some(30 * MS), sync: None }, Zxid(1), now).is_some());
        assert_eq!(slow.settled(now), None, "the slow write explains the slow step");
    }
}
