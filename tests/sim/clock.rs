//! The clocks of a server, which differ from true time.

use zoo_core::replica::event::Now;
use zoo_core::time::{Instant, WallTime};

/// A server's monotonic clock and wall clock. Both follow the simulator's true time, but with a rate error and an
/// offset.
#[derive(Clone, Copy, Debug, Default)]
pub struct Clock {
    pub rate_ppm: i64,
    pub wall_shift_ms: i64,
}

impl Clock {
    pub fn instant(&self, now: u64) -> Instant {
        // Add an offset, so that the value is never near zero, like a real clock that has run since boot.
        Instant((1_000_000_000 + now as i64 + now as i64 * self.rate_ppm / 1_000_000) as u64)
    }

    /// The true time, in microseconds, that this clock needs to advance from `instant` to `later`.
    pub fn until(&self, instant: Instant, later: Instant) -> u64 {
        let wait = later.since(instant).as_micros() as i64;
        (wait * 1_000_000 / (1_000_000 + self.rate_ppm)) as u64 + 1
    }

    pub fn now(&self, now: u64) -> Now {
        let instant = self.instant(now);
        Now { instant, wall: WallTime(1_700_000_000_000 + instant.0 as i64 / 1000 + self.wall_shift_ms) }
    }
}
