//! Polls for a moment before a thread sleeps, but only while that pays off.
//!
//! A single write passes from thread to thread, and waking a sleeping core takes 20 to 40 µs each time. A thread that
//! polls needs no wake-up. Three rules limit the cost:
//!
//! - A thread spins only if it has just sent a message to an inbox. Every write does that, and a read does not.
//! - Spins that find no work become rare. So a slow disk or a client that pauses costs almost no CPU time.
//! - The thread offers its core to other threads between two polls. If one keeps the core, the spinning stops.

use std::cell::Cell;
use std::thread;
use std::time::{Duration, Instant};

/// How long a thread may spin after it has sent a message. This covers the answer, and the client's next request.
const ACTIVE: Duration = Duration::from_millis(2);
/// A spin that ends this much too late has lost its core to a busy thread. New work cannot take the core back, as it
/// would for a sleeping thread.
const DISPLACED: Duration = Duration::from_millis(1);
/// The most waits between two spins. Useless spins then delay about one write in a thousand.
const SKIP_MAX: u32 = 1024;

thread_local! {
    static HAS_SENT: Cell<bool> = const { Cell::new(false) };
}

/// Records that this thread has sent a message, so more work is likely to follow.
pub(super) fn note_message_sent() {
    HAS_SENT.set(true);
}

pub(super) struct Spin {
    limit: Duration,
    active_until: Instant,
    backoff: Backoff,
}

impl Spin {
    /// One spin lasts at most `limit`. Zero disables spinning.
    pub(super) fn new(limit: Duration) -> Self {
        Self { limit, active_until: Instant::now(), backoff: Backoff::default() }
    }

    /// Calls `has_work` until it returns true, and returns whether it has. May give up without any call.
    pub(super) fn until(&mut self, mut has_work: impl FnMut() -> bool) -> bool {
        if self.limit.is_zero() {
            return false;
        }
        let begun = Instant::now();
        if HAS_SENT.replace(false) {
            self.active_until = begun + ACTIVE;
        }
        if begun >= self.active_until || self.backoff.skips() {
            return false;
        }
        // Work that is already there says nothing about the use of spinning.
        if has_work() {
            return true;
        }
        loop {
            thread::yield_now();
            if let Some(late) = begun.elapsed().checked_sub(self.limit) {
                self.backoff.fail(late);
                return false;
            }
            if has_work() {
                self.backoff.succeed();
                return true;
            }
        }
    }
}

/// Decides how many waits go without a spin after one has failed.
#[derive(Default)]
struct Backoff {
    skip: u32,
    skip_next: u32,
}

impl Backoff {
    fn skips(&mut self) -> bool {
        let skips = self.skip > 0;
        self.skip -= u32::from(skips);
        skips
    }

    /// Five successes make up for one failure. With a slow disk, every second spin succeeds, and that is not enough.
    fn succeed(&mut self) {
        self.skip_next = self.skip_next * 7 / 8;
    }

    /// The first displacement is forgiven, because the host of a virtual machine causes one now and then.
    fn fail(&mut self, late: Duration) {
        self.skip = self.skip_next;
        self.skip_next = if late >= DISPLACED { SKIP_MAX } else { (2 * self.skip_next + 1).min(SKIP_MAX) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of spins in 100,000 waits, if every `period`th spin fails and ends `late`.
    fn spins(backoff: &mut Backoff, period: u32, late: Duration) -> u32 {
        let mut count = 0;
        for _ in 0..100_000 {
            if !backoff.skips() {
                count += 1;
                if count % period == 0 { backoff.fail(late) } else { backoff.succeed() }
            }
        }
        count
    }

    #[test]
    fn spins_become_rare_while_they_fail_and_resume_afterwards() {
        let backoff = &mut Backoff::default();
        assert!(spins(backoff, 1, Duration::ZERO) < 200, "an idle server");
        assert!(spins(backoff, 2, Duration::ZERO) < 400, "a slow disk");
        assert!(spins(backoff, 10, Duration::ZERO) > 95_000, "a client that writes without a pause");
        assert!(spins(backoff, 10, DISPLACED) < 5_000, "a busy program on the same core");
    }

    #[test]
    fn a_thread_spins_only_shortly_after_it_has_sent_a_message() {
        let mut spin = Spin::new(Duration::from_secs(3600));
        assert!(!spin.until(|| true));
        note_message_sent();
        assert!(!Spin::new(Duration::ZERO).until(|| true));
        let mut polls = 0..3;
        assert!(spin.until(|| polls.next().is_none()));
        spin.active_until -= ACTIVE;
        assert!(!spin.until(|| true));
    }

    #[test]
    fn a_spin_without_work_ends_and_backs_off() {
        let mut spin = Spin::new(Duration::from_micros(50));
        for has_work in [false, false, true] {
            note_message_sent();
            assert!(!spin.until(|| has_work));
        }
    }
}
