//! Expires sessions in buckets of one tick (Apache's `ExpiryQueue`). Each deadline is rounded up to the end of its
//! bucket, so a session gets at most one extra tick. Sessions expire one bucket at a time.
//!
//! Client activity (a touch) usually does not move a session to another bucket. It only records the new deadline in the
//! session. The session moves later, when its old bucket is due.
//!
//! If the new deadline falls in an earlier bucket, the move cannot wait, so the session joins that bucket at once. Its
//! entry in the old bucket is not removed. The session's `queued_bucket` field names its current bucket, so the stale
//! entry can be recognized and skipped later.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::ids::SessionId;
use crate::time::Instant;

/// Groups sessions into buckets by their deadline. The sessions in bucket `n` expire when the monotonic clock reaches
/// `n` ticks.
#[derive(Clone, Debug)]
pub(super) struct ExpiryQueue {
    tick_ms: u64,
    buckets: BTreeMap<u64, Vec<SessionId>>,
    /// Sessions that `pop_due` has yet to return, each with its bucket number. They come from the bucket whose deadline
    /// passed most recently.
    due: VecDeque<(u64, SessionId)>,
}

impl ExpiryQueue {
    pub(super) fn new(tick_ms: u32) -> Self {
        assert!(tick_ms > 0, "tickTime must be positive: the options are checked before a Sessions is made");
        Self { tick_ms: u64::from(tick_ms), buckets: BTreeMap::new(), due: VecDeque::new() }
    }

    /// The bucket for a deadline `timeout_ms` after `now` (Apache's `roundToNextInterval`). A deadline exactly on a
    /// boundary is rounded up too.
    pub(super) fn bucket(&self, now: Instant, timeout_ms: i32) -> u64 {
        now.as_millis().saturating_add_signed(i64::from(timeout_ms)) / self.tick_ms + 1
    }

    /// The time at which the sessions in `bucket` expire.
    pub(super) fn instant(&self, bucket: u64) -> Instant {
        Instant(bucket.saturating_mul(self.tick_ms).saturating_mul(1000))
    }

    pub(super) fn file(&mut self, id: SessionId, bucket: u64) {
        self.buckets.entry(bucket).or_default().push(id);
    }

    /// Sets a session's deadline (`expires`) to `bucket`. If the new deadline is earlier than the bucket that holds the
    /// session (`queued_bucket`), the session moves at once. Otherwise it moves only when its old bucket is due.
    pub(super) fn reschedule(&mut self, id: SessionId, expires: &mut u64, queued_bucket: &mut u64, bucket: u64) {
        *expires = bucket;
        if bucket < *queued_bucket {
            *queued_bucket = bucket;
            self.file(id, bucket);
        }
    }

    pub(super) fn clear(&mut self) {
        self.buckets.clear();
        self.due.clear();
    }

    /// Removes the next session whose bucket has ended by `now`. Returns the bucket and the session.
    pub(super) fn pop_due(&mut self, now: Instant) -> Option<(u64, SessionId)> {
        while self.due.is_empty() {
            let first = self.buckets.first_entry()?;
            if first.key().saturating_mul(self.tick_ms) > now.as_millis() {
                return None;
            }
            let (bucket, ids) = first.remove_entry();
            self.due.extend(ids.into_iter().map(|id| (bucket, id)));
        }
        self.due.pop_front()
    }

    pub(super) fn next_due(&self) -> Option<Instant> {
        let next = self.due.front().map(|(bucket, _)| bucket).or_else(|| self.buckets.keys().next());
        next.map(|bucket| self.instant(*bucket))
    }

    pub(super) const fn tick(&self) -> Duration {
        Duration::from_millis(self.tick_ms)
    }
}
