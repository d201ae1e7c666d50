//! Decides when a wait gathers several requests, instead of ending with the first.
//!
//! A server that is faster than its many clients would wake up for each request, and make two system calls for it. Gathering
//! saves most of those, and a fifth of the CPU time. It must not delay a few clients that wait for each response, or a commit.

use std::time::{Duration, Instant};

/// A gathering wait ends after this many events, or after [`GATHER_MAX`].
pub(super) const GATHERED: u32 = 12;
pub(super) const GATHER_MAX: Duration = Duration::from_micros(100);

/// Waits gather if this many sockets had input in the last [`WINDOW`], and no other thread rang.
const SOCKETS_MIN: u32 = 40;
const WINDOW: Duration = Duration::from_millis(1);

pub(super) struct Crowd {
    since: Instant,
    /// One bit for each socket with input in this window. Keys may share a bit. `None` once the bell has rung.
    sockets: Option<u128>,
    /// Whether the last window had enough sockets.
    was_dense: bool,
}

impl Crowd {
    pub(super) const fn new(now: Instant) -> Self {
        Self { since: now, sockets: Some(0), was_dense: false }
    }

    pub(super) fn note_input(&mut self, key: usize) {
        self.sockets = self.sockets.map(|sockets| sockets | 1 << (key % u128::BITS as usize));
    }

    pub(super) const fn note_bell(&mut self) {
        (self.sockets, self.was_dense) = (None, false);
    }

    /// Whether the next wait should gather.
    pub(super) fn is_dense(&mut self, now: Instant) -> bool {
        let elapsed = now - self.since;
        if elapsed >= WINDOW {
            let was_dense = elapsed < 2 * WINDOW && self.sockets.is_some_and(|bits| bits.count_ones() >= SOCKETS_MIN);
            *self = Self { was_dense, ..Self::new(now) };
        }
        self.was_dense
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_many_busy_sockets_without_a_bell_are_gathered() {
        let mut now = Instant::now();
        let mut crowd = Crowd::new(now);
        // The number of sockets that share 1,000 inputs, whether the bell rings, and the length of the window.
        for (sockets, rings, windows, expected) in [
            (64, false, 1, true),
            (4, false, 1, false),
            (64, true, 1, false),
            (900, false, 1, true),
            (64, false, 9, false),
        ] {
            if rings {
                crowd.note_bell();
            }
            (0..1000).for_each(|input| crowd.note_input(input % sockets));
            now += windows * WINDOW;
            assert_eq!(crowd.is_dense(now), expected, "{sockets} sockets, bell: {rings}, {windows} windows");
            if expected {
                assert!(crowd.is_dense(now + WINDOW / 2), "it lasts for the next window");
            }
        }
    }
}
