//! Limits the rate of connect requests with a token bucket, like Apache's `BlueThrottle`. It protects the ensemble when
//! very many clients connect at once. All shards share one bucket, and only connect requests take its lock.
//!
//! Optionally, requests are also dropped at random, with a probability that grows while the bucket is empty (the BLUE
//! algorithm). The fastest clients then cannot take every new token.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::random::Random;
use crate::time::Instant;

/// A probability of 1, in parts per million.
pub const CERTAIN: u64 = 1_000_000;

/// The `connection_throttle_*` keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// The size of the bucket, which starts full.
    pub tokens_max: u64,
    /// The interval between two refills.
    pub fill_time: Duration,
    /// The tokens that one refill adds.
    pub fill_count: u64,
    /// The tokens that a new session costs.
    pub create_weight: u64,
    /// The tokens that a resumed session costs.
    pub resume_weight: u64,
    /// Random drops, if they are on.
    pub blue: Option<Blue>,
}

/// How the drop probability changes. Probabilities and ratios are in parts per million.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Blue {
    /// The minimum time between two changes.
    pub freeze_time: Duration,
    /// The change while the bucket is empty.
    pub increase: u64,
    /// The change while the bucket is nearly full.
    pub decrease: u64,
    /// The bucket is nearly full if at most this part of its tokens is missing.
    pub decrease_ratio: u64,
}

/// The token bucket of a server.
#[derive(Debug)]
pub struct ConnectionThrottle {
    options: Options,
    bucket: Mutex<Bucket>,
}

#[derive(Debug)]
struct Bucket {
    tokens: u64,
    filled_at: Instant,
    drop_ppm: u64,
    adjusted_at: Instant,
    random: Random,
}

impl ConnectionThrottle {
    /// Creates a full bucket. `seed` determines the random drops.
    pub fn new(options: Options, now: Instant, seed: u64) -> Self {
        let (tokens, random) = (options.tokens_max, Random::new(seed));
        Self { options, bucket: Mutex::new(Bucket { tokens, filled_at: now, drop_ppm: 0, adjusted_at: now, random }) }
    }

    /// Takes the tokens for one connect request, and returns how many the bucket then lacks. `None` rejects the request.
    pub(crate) fn admit(&self, is_resumed: bool, now: Instant) -> Option<u64> {
        let (options, mut bucket) = (&self.options, self.bucket());
        let weight = if is_resumed { options.resume_weight } else { options.create_weight };
        bucket.refill(options, now);
        if let Some(blue) = &options.blue {
            bucket.adjust(blue, options.tokens_max, weight, now);
        }
        if bucket.random.below(CERTAIN) < bucket.drop_ppm {
            return None;
        }
        bucket.tokens = bucket.tokens.checked_sub(weight)?;
        Some(options.tokens_max - bucket.tokens)
    }

    /// The probability of a random drop, in parts per million.
    pub fn drop_ppm(&self) -> u64 {
        self.bucket().drop_ppm
    }

    fn bucket(&self) -> MutexGuard<'_, Bucket> {
        self.bucket.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Bucket {
    fn refill(&mut self, options: &Options, now: Instant) {
        let interval_ms = (options.fill_time.as_millis() as u64).max(1);
        let refills = now.since(self.filled_at).as_millis() as u64 / interval_ms;
        self.filled_at = self.filled_at + Duration::from_millis(refills * interval_ms);
        self.tokens = self.tokens.saturating_add(refills.saturating_mul(options.fill_count)).min(options.tokens_max);
    }

    /// The bucket counts as empty if it has too few tokens for a request of this `weight`.
    fn adjust(&mut self, blue: &Blue, tokens_max: u64, weight: u64, now: Instant) {
        if now.since(self.adjusted_at) <= blue.freeze_time {
            return;
        }
        self.adjusted_at = now;
        if self.tokens < weight {
            self.drop_ppm = (self.drop_ppm + blue.increase).min(CERTAIN);
        } else if tokens_max - self.tokens <= tokens_max.saturating_mul(blue.decrease_ratio) / CERTAIN {
            self.drop_ppm = self.drop_ppm.saturating_sub(blue.decrease);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: Options = Options {
        tokens_max: 6,
        fill_time: Duration::from_millis(100),
        fill_count: 2,
        create_weight: 1,
        resume_weight: 1,
        blue: None,
    };

    fn at(ms: u64) -> Instant {
        Instant(0) + Duration::from_millis(ms)
    }

    fn admitted(throttle: &ConnectionThrottle, is_resumed: bool, ms: u64) -> usize {
        (0..1000).filter_map(|_| throttle.admit(is_resumed, at(ms))).count()
    }

    #[test]
    fn the_bucket_starts_full_and_refills_at_its_rate() {
        let throttle = ConnectionThrottle::new(PLAIN, at(0), 1);
        // Another shard may report an earlier time.
        let counts = [0, 99, 150, 120, 200, 450].map(|ms| admitted(&throttle, false, ms));
        assert_eq!(counts, [6, 0, 2, 0, 2, 4]);
    }

    #[test]
    fn a_long_pause_only_fills_the_bucket() {
        let throttle = ConnectionThrottle::new(Options { fill_count: u64::MAX / 2, ..PLAIN }, at(0), 1);
        assert_eq!(throttle.admit(false, at(0)), Some(1));
        assert_eq!(admitted(&throttle, false, 1 << 40), 6);
    }

    #[test]
    fn new_and_resumed_sessions_have_their_own_weights() {
        let throttle = ConnectionThrottle::new(Options { create_weight: 3, resume_weight: 2, ..PLAIN }, at(0), 1);
        assert_eq!((admitted(&throttle, false, 0), admitted(&throttle, true, 1000)), (2, 3));
    }

    #[test]
    fn random_drops_grow_while_the_bucket_is_empty_and_end_when_it_stays_full() {
        let step = CERTAIN / 4;
        let blue = Blue { freeze_time: Duration::from_millis(10), increase: step, decrease: step, decrease_ratio: 0 };
        let options = Options { tokens_max: 1000, fill_count: 1000, blue: Some(blue), ..PLAIN };
        let throttle = ConnectionThrottle::new(options, at(0), 1);
        assert_eq!([0, 11, 15, 22, 33].map(|ms| admitted(&throttle, false, ms)), [1000, 0, 0, 0, 0]);
        assert_eq!(throttle.drop_ppm(), 3 * step);
        assert!((430..570).contains(&admitted(&throttle, false, 100)));
        assert!((680..820).contains(&admitted(&throttle, false, 200)));
        assert_eq!(admitted(&throttle, false, 300), 1000);
    }
}
