//! Decides when the server releases its free memory: when the writes pause, and when it has grown.
//!
//! glibc by itself returns only the end of a heap. Buffers and old values are freed between values that live on, so holes
//! appear for as long as writes continue.

use std::time::Duration;

use zoo_core::time::Instant;

/// The time between two measurements of the resident size.
const PERIOD: Duration = Duration::from_secs(10);
/// A release takes longer in a large heap. So it waits until the process has grown by this part.
const GROWTH_DIVISOR: u64 = 64;
/// Releases take at most this part of the time. Each visits all holes again, and clients may have to wait for that.
const TIME_DIVISOR: u32 = 500;

/// What has happened since the last release.
#[derive(Default)]
pub(super) struct HeapRelease {
    allowed_at: Instant,
    measures_at: Instant,
    /// The lowest resident size, in bytes.
    lowest: u64,
    /// Whether the log has been idle since the last release.
    is_released: bool,
}

impl HeapRelease {
    /// Calls `release` if it is due, which returns the time that it took. `resident` measures the process, in bytes.
    pub(super) fn on_tick(
        &mut self,
        now: Instant,
        is_idle: bool,
        resident: impl Fn() -> Option<u64>,
        release: impl FnOnce() -> Duration,
    ) {
        self.is_released &= is_idle;
        if now >= self.allowed_at && (is_idle && !self.is_released || self.has_grown(now, &resident)) {
            self.allowed_at = now + release() * TIME_DIVISOR;
            (self.lowest, self.is_released) = (resident().unwrap_or(0), is_idle);
        }
    }

    fn has_grown(&mut self, now: Instant, resident: impl Fn() -> Option<u64>) -> bool {
        if now < self.measures_at {
            return false;
        }
        self.measures_at = now + PERIOD;
        let Some(size) = resident() else { return false };
        if self.lowest == 0 || size < self.lowest {
            self.lowest = size;
        }
        size - self.lowest > self.lowest / GROWTH_DIVISOR
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// Ticks once per `step`, with these sizes. A release leaves `live`. Returns the sizes at which there was one.
    fn releases(step: Duration, live: u64, sizes: &[u64]) -> Vec<u64> {
        let (mut heap, mut now, mut released) = (HeapRelease::default(), Instant::default(), Vec::new());
        for &size in sizes {
            let resident = Cell::new(size);
            let release = || {
                released.push(resident.replace(live.min(size)));
                Duration::ZERO
            };
            heap.on_tick(now, false, || Some(resident.get()), release);
            now = now + step;
        }
        released
    }

    #[test]
    fn under_load_only_growth_causes_a_release() {
        assert_eq!(releases(PERIOD, 6400, &[6400, 6450, 6500, 6400, 6500]), [0_u64; 0]);
        assert_eq!(releases(PERIOD, 6400, &[6400, 6450, 6501, 6450, 6501]), [6501, 6501]);
    }

    #[test]
    fn growth_counts_from_the_lowest_size_since_the_last_release() {
        assert_eq!(releases(PERIOD, u64::MAX, &[6400, 640, 651, 660, 662]), [651, 662]);
    }

    #[test]
    fn each_pause_causes_one_release_which_waits_if_the_last_one_was_slow() {
        for (took_ms, expected) in [(1, &[1, 4, 6][..]), (12, &[1, 7])] {
            let (mut heap, mut released) = (HeapRelease::default(), Vec::new());
            for (second, is_idle) in (0..).zip([false, true, true, false, true, false, true, true, true]) {
                let release = || {
                    released.push(second);
                    Duration::from_millis(took_ms)
                };
                heap.on_tick(Instant::default() + Duration::from_secs(second), is_idle, || None, release);
            }
            assert_eq!(released, expected);
        }
    }

    #[test]
    fn releases_are_a_period_apart() {
        assert_eq!(releases(PERIOD / 2, 100, &[100, 200, 300, 400, 500]), [300, 500]);
    }
}
