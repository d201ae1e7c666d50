//! Adaptive group commit: briefly delays a batch when clients are likely to write again.
//!
//! Suppose that each client waits for a response before it sends its next write. The clients then tend to split into
//! two alternating groups. One group's writes queue up while the other group's batch is being written, so each client
//! waits for two disk syncs.
//!
//! The clients that were just answered may write again in less time than a sync takes. In that case, it is faster to
//! wait for their writes. One sync then serves both groups, and the device does half the work.
//!
//! So the replica delays the next batch to wait for those writes. For example, if the previous batch had ten
//! records, the replica waits for ten more records to arrive. The delay is at most 80% of the previous batch's
//! duration, because waiting for a whole sync would gain nothing.
//!
//! Delaying helps only if the clients write again in time. It fails if clients pause between requests, send at a fixed
//! rate, or send more requests than the cores can handle during the delay. When delaying keeps failing, the replica
//! delays fewer and fewer batches, down to one in [`SKIP_MAX`].
//!
//! Large batches are not delayed. They occur under heavy load, when the CPU cores are busy. It is then faster to let
//! the disk sync one batch while the cores prepare the next.
//!
//! A leader never delays batches. Its round trip to a quorum takes longer than its own disk sync, and it has several
//! batches in flight.

use std::time::Duration;

use crate::time::Instant;

/// The longest time for which a batch is delayed, however slow the disk is.
const DELAY_MAX: Duration = Duration::from_micros(500);
/// A batch is delayed only if its expected number of records is at most this limit. Delaying larger batches lowers
/// throughput. In measurements, the delay did not change throughput with 8 clients, but lowered it by 10% with 100
/// clients.
const RECORDS_MAX: u64 = 16;
/// The maximum backoff, in batches. If the replica delays a batch and the expected writes do not arrive, it backs off:
/// it writes the next batches without any delay.
const SKIP_MAX: u32 = 512;
/// The backoff is halved after this many successful delays in a row. A delay succeeds if the expected writes arrive in
/// time.
///
/// One success is not enough. If every success halved the backoff, the replica would keep delaying batches even when
/// half of the delays fail. At that failure rate, delaying costs more than it gains.
///
/// For example, take two clients that pause between writes. One pauses a little less than a disk sync takes, and the
/// other a little longer. Delays then succeed only some of the time. If every success halved the backoff, these clients
/// would lose 20% of their throughput.
const SUCCESSES_TO_HALVE: u32 = 3;

/// Decides whether to delay the next batch.
#[derive(Debug, Default)]
pub(super) struct CommitDelay {
    /// The number of records in the batch that just became durable, and the time that the batch took. The next call to
    /// `should_delay` reads and clears both values.
    answered: Option<(u64, Duration)>,
    delay: Option<Delay>,
    /// The number of upcoming batches that will not be delayed.
    skip: u32,
    /// The value that `skip` gets when the next delay fails. A delay fails if the expected writes do not arrive in
    /// time.
    skip_next: u32,
    /// Counts consecutive successful delays. A delay succeeds if the expected writes arrive before it times out. When
    /// the count reaches `SUCCESSES_TO_HALVE`, `skip_next` is halved and the count restarts at zero.
    successes: u32,
}

/// A delay of the next batch. It ends when the batch has `records` records, or at the time `until`.
#[derive(Clone, Copy, Debug)]
struct Delay {
    records: u64,
    until: Instant,
    /// Whether a write has had to wait because of this delay. The replica needs a timer for `until` only in that case.
    has_waiter: bool,
}

impl CommitDelay {
    /// Records the size and duration of the batch that just became durable.
    pub(super) fn record_commit(&mut self, records: u64, took: Duration) {
        self.answered = Some((records, took));
    }

    /// Whether to delay the open batch. `records` is the number of records in that batch so far. Call this whenever no
    /// batch is in flight.
    pub(super) fn should_delay(&mut self, records: u64, now: Instant) -> bool {
        if let Some((answered, took)) = self.answered.take() {
            self.delay = None;
            let wanted = records + answered;
            let is_worth_it = (2..=RECORDS_MAX).contains(&wanted);
            if is_worth_it && self.skip > 0 {
                self.skip -= 1;
            } else if is_worth_it {
                self.delay =
                    Some(Delay { records: wanted, until: now + (took * 4 / 5).min(DELAY_MAX), has_waiter: false });
            }
        }
        let Some(delay) = self.delay.as_mut().filter(|_| records > 0) else { return false };
        if records < delay.records && now < delay.until {
            delay.has_waiter = true;
            return true;
        }
        if records >= delay.records {
            self.successes += 1;
            if self.successes == SUCCESSES_TO_HALVE {
                self.successes = 0;
                self.skip_next /= 2;
            }
        } else {
            self.successes = 0;
            self.skip = self.skip_next;
            self.skip_next = (self.skip_next * 2 + 1).min(SKIP_MAX);
        }
        self.cancel();
        false
    }

    /// Cancels the delay and its timer. Called when the batch is submitted for writing.
    pub(super) fn cancel(&mut self) {
        self.delay = None;
    }

    /// The deadline of the delayed batch, if there is one.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.delay.filter(|delay| delay.has_waiter).map(|delay| delay.until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SYNC: Duration = Duration::from_micros(150);

    /// Simulates writing clients until the time `end`. Each entry of `turnarounds` is one client, which waits that many
    /// microseconds after a response before it writes again. Returns the number of durable writes and the number of
    /// batches.
    fn run(commit_delay: &mut CommitDelay, turnarounds: &[u64], end: Instant) -> (usize, usize) {
        let mut next_write: Vec<_> = turnarounds.iter().map(|&micros| Instant(micros)).collect();
        let (mut now, mut batches, mut written) = (Instant(0), 0, 0);
        while now < end {
            let waiting = next_write.iter().filter(|at| **at <= now).count() as u64;
            if commit_delay.should_delay(waiting, now) || waiting == 0 {
                let arrivals = next_write.iter().copied().filter(|at| *at > now);
                now = arrivals.chain(commit_delay.deadline()).min().expect("a client writes, or the delay ends");
                continue;
            }
            let before = now;
            now = now + SYNC;
            for (at, turnaround) in next_write.iter_mut().zip(turnarounds).filter(|(at, _)| **at <= before) {
                *at = now + Duration::from_micros(*turnaround);
            }
            commit_delay.record_commit(waiting, now.since(before));
            batches += 1;
            written += waiting as usize;
        }
        (written, batches)
    }

    #[test]
    fn clients_that_write_again_soon_share_one_sync() {
        let end = Instant(1_000_000);
        let (written, batches) = run(&mut CommitDelay::default(), &[100], end);
        assert_eq!((written, batches), (4000, 4000), "a lone client is never delayed");
        for clients in [2, 3, 8, 16] {
            let turnarounds: Vec<_> = (0..clients).map(|client| 90 + client).collect();
            let (written, batches) = run(&mut CommitDelay::default(), &turnarounds, end);
            let each = written / clients as usize;
            assert!(
                (each..each + 10).contains(&batches),
                "{clients} clients: {batches} batches for {each} writes each"
            );
        }
    }

    /// Delaying batches must not lower throughput much, however fast or slow the clients are. The risk is that the
    /// replica delays a batch for writes that arrive too late.
    #[test]
    fn holding_batches_costs_little_throughput_for_any_client_timing() {
        let end = Instant(2_000_000);
        for other in (20..=300).step_by(10) {
            for third in [None, Some(130), Some(170)] {
                let turnarounds: Vec<_> = [140, other].into_iter().chain(third).collect();
                let (with, _) = run(&mut CommitDelay::default(), &turnarounds, end);
                // The baseline for comparison, which never delays a batch.
                let mut never = CommitDelay { skip: u32::MAX, ..CommitDelay::default() };
                let (without, _) = run(&mut never, &turnarounds, end);
                assert!(with * 100 >= without * 97, "{turnarounds:?}: {with} writes, {without} without delaying");
            }
        }
    }

    #[test]
    fn batches_are_rarely_delayed_if_clients_do_not_write_again() {
        // Simulate clients that do not write again in time. Each batch waits for another write, which never arrives.
        let mut commit_delay = CommitDelay::default();
        let (mut now, mut delayed) = (Instant(0), Duration::ZERO);
        for _ in 0..10_000 {
            commit_delay.record_commit(1, SYNC);
            if commit_delay.should_delay(1, now) {
                let until = commit_delay.deadline().expect("the batch is delayed");
                assert!(until > now && until.since(now) <= SYNC);
                (delayed, now) = (delayed + until.since(now), until);
                assert!(!commit_delay.should_delay(1, now), "the delay ends at its deadline");
            }
            assert_eq!(commit_delay.deadline(), None);
            now = now + SYNC;
        }
        assert!(delayed < SYNC * 40, "delayed for {delayed:?} in 10,000 batches");
    }

    #[test]
    fn batches_are_not_delayed_under_high_load_or_after_the_deadline() {
        let mut commit_delay = CommitDelay::default();
        commit_delay.record_commit(RECORDS_MAX, SYNC);
        assert!(!commit_delay.should_delay(1, Instant(0)));
        commit_delay.record_commit(2, SYNC);
        assert!(!commit_delay.should_delay(0, Instant(0)), "there is nothing to delay");
        assert_eq!(commit_delay.deadline(), None, "no timer is set");
        assert!(!commit_delay.should_delay(1, Instant(150)), "the deadline has passed");
        assert_eq!(commit_delay.skip_next, 1, "the prediction counts as failed although no batch was delayed");
        commit_delay.record_commit(2, SYNC);
        assert!(commit_delay.should_delay(1, Instant(0)));
        commit_delay.cancel();
        assert_eq!(commit_delay.deadline(), None, "releasing the batch clears the deadline");
        commit_delay.record_commit(2, Duration::from_secs(1));
        assert!(commit_delay.should_delay(1, Instant(0)));
        assert_eq!(commit_delay.deadline(), Some(Instant(0) + DELAY_MAX), "the delay is capped after a slow sync");
    }
}
