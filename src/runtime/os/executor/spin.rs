//! Saves wake-ups: a busy thread polls for a moment before it sleeps, or lets input gather. Its [`Outlook`] says which.
//!
//! Waking a thread costs 10 to 50 µs, and a lone write needs five wake-ups or more. On a fast disk, that is most of its time.
//! But polling burns a core, so a thread does it only while all of this holds:
//!
//! - It was [allowed](allow) to, because its core is its own.
//! - It serves no crowd, which would share the cost of a wake-up.
//! - Polling would have paid lately: for `STREAK_MIN`, no wait was longer than a poll. So an idle thread never polls, and
//!   neither does one that waits for a slow disk or a distant server.
//! - Nobody else wants the core. The kernel cannot promise that, so the thread counts how often it is preempted.

use std::cell::{Cell, RefCell};
use std::hint::spin_loop;
use std::time::{Duration, Instant};

use zoo_core::outlook::Outlook;

use crate::os::process::limits;

/// The longest poll for a request, which may never come, and for a commit.
const REQUEST_POLL_MAX: Duration = Duration::from_micros(200);
const COMMIT_POLL_MAX: Duration = Duration::from_millis(1);

/// For how long all waits must have been short.
const STREAK_MIN: Duration = Duration::from_millis(2);

/// How often a polling thread counts its preemptions.
const CHECK_PERIOD: Duration = Duration::from_millis(1);

/// A core counts as shared after this many preemptions within [`PREEMPTIONS_SPAN`]. The kernel's own chores cause fewer.
const PREEMPTIONS_MAX: u64 = 4;
const PREEMPTIONS_SPAN: Duration = Duration::from_millis(25);

/// A thread that finds its core shared does not poll for a while. That time doubles as long as the core stays shared.
const REST_MIN: Duration = Duration::from_millis(10);
const REST_MAX: Duration = Duration::from_secs(1);

thread_local! {
    /// `None` if this thread may not poll.
    static PATIENCE: RefCell<Option<Patience>> = const { RefCell::new(None) };
    static OUTLOOK: Cell<Outlook> = const { Cell::new(Outlook::Request) };
}

/// Says whether this thread may poll from now on.
pub fn allow(is_allowed: bool) {
    let may_poll = is_allowed && limits::preemptions().is_some();
    PATIENCE.set(may_poll.then(|| Patience::new(Instant::now())));
    OUTLOOK.set(Outlook::Request);
}

/// Says what this thread's next waits are for.
#[inline]
pub fn expect(outlook: Outlook) {
    OUTLOOK.set(outlook);
}

/// For how long this thread may ignore its sockets.
#[inline]
pub(super) fn gathering() -> Option<Duration> {
    match OUTLOOK.get() {
        Outlook::Crowd { gathering } if !gathering.is_zero() => Some(gathering),
        _ => None,
    }
}

/// For how long this thread has polled since [`allow`].
pub fn time_spent() -> Duration {
    PATIENCE.with_borrow(|patience| patience.as_ref().map_or(Duration::ZERO, |patience| patience.spent))
}

/// One wait of this thread, which ends when this is dropped.
pub(in crate::os) struct Wait {
    /// When it began, and when a poll must end. `None` if the thread may not poll.
    span: Option<(Instant, Instant)>,
}

impl Wait {
    #[inline]
    pub(in crate::os) fn begin() -> Self {
        let poll_max = match OUTLOOK.get() {
            Outlook::Request => REQUEST_POLL_MAX,
            Outlook::Commit => COMMIT_POLL_MAX,
            Outlook::Crowd { .. } => Duration::ZERO,
        };
        if PATIENCE.with_borrow(Option::is_none) {
            return Self { span: None };
        }
        let start = Instant::now();
        Self { span: Some((start, start + poll_max)) }
    }

    /// Calls `has_arrived` until that returns true, as long as polling pays and at most until `deadline`. Returns false if the
    /// thread should sleep.
    pub(in crate::os) fn poll<E>(
        &self,
        deadline: Option<Instant>,
        mut has_arrived: impl FnMut() -> Result<bool, E>,
    ) -> Result<bool, E> {
        let Some((start, poll_end)) = self.span.filter(|(start, poll_end)| start < poll_end) else { return Ok(false) };
        if !with_patience(|patience| patience.should_poll(start, limits::preemptions)) {
            return Ok(false);
        }
        let end = deadline.map_or(poll_end, |deadline| deadline.min(poll_end));
        // The first call also sends the thread's output. That is work, and so is the call that finds something.
        if has_arrived()? {
            return Ok(true);
        }
        let first = Instant::now();
        let mut now = first;
        while now < end && !has_arrived()? {
            spin_loop();
            now = Instant::now();
        }
        with_patience(|patience| patience.spent += now.min(end).saturating_duration_since(first));
        Ok(now < end)
    }
}

impl Drop for Wait {
    #[inline]
    fn drop(&mut self) {
        if let Some((_, poll_end)) = self.span {
            with_patience(|patience| patience.note_wait(poll_end, Instant::now()));
        }
    }
}

fn with_patience<T>(run: impl FnOnce(&mut Patience) -> T) -> T {
    PATIENCE.with_borrow_mut(|patience| run(patience.as_mut().expect("the thread may poll")))
}

/// Decides when a thread polls.
struct Patience {
    polls_from: Instant,
    next_check: Instant,
    /// When the present count of preemptions began, and their total at that time.
    counted: Option<(Instant, u64)>,
    rest: Duration,
    spent: Duration,
}

impl Patience {
    fn new(now: Instant) -> Self {
        Self { polls_from: now + STREAK_MIN, next_check: now, counted: None, rest: REST_MIN, spent: Duration::ZERO }
    }

    fn note_wait(&mut self, poll_end: Instant, end: Instant) {
        if end > poll_end {
            self.polls_from = self.polls_from.max(end + STREAK_MIN);
        }
    }

    fn should_poll(&mut self, now: Instant, preemptions: impl FnOnce() -> Option<u64>) -> bool {
        if now >= self.polls_from.max(self.next_check) {
            self.next_check = now + CHECK_PERIOD;
            preemptions().into_iter().for_each(|total| self.note_preemptions(now, total));
        }
        now >= self.polls_from
    }

    fn note_preemptions(&mut self, now: Instant, total: u64) {
        let (since, before) = *self.counted.get_or_insert((now, total));
        let is_shared = total - before >= PREEMPTIONS_MAX;
        if now - since > PREEMPTIONS_SPAN {
            self.counted = Some((now, total));
            if !is_shared {
                self.rest = REST_MIN.max(self.rest / 2);
            }
        } else if is_shared {
            self.counted = None;
            self.polls_from = now + self.rest;
            self.rest = REST_MAX.min(self.rest * 2);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: Duration = Duration::from_micros(100);

    /// Makes a short wait every [`STEP`] for `length`. Returns in how many of them the thread polls.
    fn polls(
        patience: &mut Patience,
        now: &mut Instant,
        length: Duration,
        mut preemptions: impl FnMut() -> u64,
    ) -> u32 {
        let end = *now + length;
        let mut count = 0;
        while *now < end {
            count += u32::from(patience.should_poll(*now, || Some(preemptions())));
            patience.note_wait(*now + REQUEST_POLL_MAX, *now + STEP);
            *now += STEP;
        }
        count
    }

    #[test]
    fn a_thread_polls_only_after_a_streak_of_short_waits() {
        let mut now = Instant::now();
        let mut patience = Patience::new(now);
        for _ in 0..3 {
            assert_eq!(polls(&mut patience, &mut now, STREAK_MIN, || 0), 0);
            assert_eq!(polls(&mut patience, &mut now, 1000 * STEP, || 0), 1000);
            let poll_end = now + REQUEST_POLL_MAX;
            now = poll_end + STEP;
            patience.note_wait(poll_end, now);
        }
    }

    #[test]
    fn a_thread_leaves_a_shared_core_to_others_until_they_are_gone() {
        let mut now = Instant::now();
        let mut patience = Patience::new(now);
        let mut total = 0;
        let count = polls(&mut patience, &mut now, 100_000 * STEP, || {
            total += 1;
            total
        });
        assert!(count < 1000, "{count} polls");
        polls(&mut patience, &mut now, REST_MAX, || total);
        assert_eq!(polls(&mut patience, &mut now, 1000 * STEP, || total), 1000);
    }

    #[test]
    fn no_thread_polls_without_permission_or_for_a_crowd() {
        let looks = |is_allowed, outlook| {
            allow(is_allowed);
            expect(outlook);
            PATIENCE.with_borrow_mut(|patience| patience.iter_mut().for_each(|it| it.polls_from -= STREAK_MIN));
            Wait::begin().poll(None, || Ok::<_, ()>(true)) == Ok(true)
        };
        assert!(looks(true, Outlook::Request));
        assert!(looks(true, Outlook::Commit));
        assert!(!looks(false, Outlook::Commit));
        assert!(!looks(true, Outlook::URGENT_CROWD));
    }
}
