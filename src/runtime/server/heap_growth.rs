//! Decides when a server that is never idle releases its free memory.
//!
//! glibc by itself returns only the end of a heap. The buffers of the history are freed between values that live on, so the
//! holes grow for as long as writes continue.

use std::time::Duration;

use zoo_core::time::Instant;

/// The time between two measurements, and so the least time between two releases.
const PERIOD: Duration = Duration::from_secs(10);
/// A release takes longer in a large heap. So it waits until the process has grown by this part.
const GROWTH_DIVISOR: u64 = 64;

/// Watches the resident size since the last release.
#[derive(Default)]
pub(super) struct HeapGrowth {
    due: Instant,
    /// In bytes.
    lowest: u64,
}

impl HeapGrowth {
    /// Calls `release` if it is due. `resident` measures the process, in bytes.
    pub(super) fn on_tick(&mut self, now: Instant, resident: impl Fn() -> Option<u64>, release: impl FnOnce()) {
        if now < self.due {
            return;
        }
        self.due = now + PERIOD;
        let Some(size) = resident() else { return };
        if self.lowest == 0 || size < self.lowest {
            self.lowest = size;
        } else if size - self.lowest > self.lowest / GROWTH_DIVISOR {
            release();
            self.lowest = resident().unwrap_or(size);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// Ticks once per `step`, with these sizes. A release leaves `live`. Returns the sizes at which there was one.
    fn releases(step: Duration, live: u64, sizes: &[u64]) -> Vec<u64> {
        let (mut growth, mut now, mut released) = (HeapGrowth::default(), Instant::default(), Vec::new());
        for &size in sizes {
            let resident = Cell::new(size);
            growth.on_tick(now, || Some(resident.get()), || released.push(resident.replace(live.min(size))));
            now = now + step;
        }
        released
    }

    #[test]
    fn only_growth_causes_a_release() {
        assert_eq!(releases(PERIOD, 6400, &[6400, 6450, 6500, 6400, 6500]), [0_u64; 0]);
        assert_eq!(releases(PERIOD, 6400, &[6400, 6450, 6501, 6450, 6501]), [6501, 6501]);
    }

    #[test]
    fn growth_counts_from_the_lowest_size_since_the_last_release() {
        assert_eq!(releases(PERIOD, u64::MAX, &[6400, 640, 651, 660, 662]), [651, 662]);
    }

    #[test]
    fn releases_are_a_period_apart() {
        assert_eq!(releases(PERIOD / 2, 100, &[100, 200, 300, 400, 500]), [300, 500]);
    }
}
