//! The limits that an operator sets on a client's rate. A limit covers all shards of a server.

use std::num::NonZeroU64;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use thiserror::Error;

use super::name::ClientName;
use crate::time::Instant;

/// The most limits that a server has at a time.
pub const LIMITS_MAX: usize = 64;

const SECOND_NS: u64 = 1_000_000_000;

/// A client that has been idle may catch up on this much time.
const BURST_NS: u64 = SECOND_NS / 10;

/// The most time by which a client can be ahead of its limit. Some requests run in spite of the limit, and their debt must
/// not last for hours.
const DEBT_MAX_NS: u64 = 10 * SECOND_NS;

/// What one client may use of a server in a second.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limit {
    /// An address covers all its connections, also those that have logged in.
    pub client: ClientName,
    /// Requests, without pings.
    pub requests: Option<NonZeroU64>,
    /// The bytes of requests and their responses.
    pub bytes: Option<NonZeroU64>,
}

/// The server already has [`LIMITS_MAX`] limits.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
#[error("a server can have at most {LIMITS_MAX} limits")]
pub struct TooManyLimits;

/// A limit and its use, by the generic cell rate algorithm.
#[derive(Debug)]
pub(crate) struct Bucket {
    pub(crate) limit: Limit,
    /// For requests and for bytes: the time until which the client has used up its rate, in nanoseconds.
    used_until: [AtomicU64; 2],
}

impl Bucket {
    pub(crate) fn is_open(&self, now: Instant) -> bool {
        self.used_until.iter().all(|until| until.load(Ordering::Relaxed) <= now.0.saturating_mul(1000))
    }

    pub(crate) fn charge(&self, requests: u64, bytes: u64, now: Instant) {
        let (now, amounts) = (now.0.saturating_mul(1000), [(requests, self.limit.requests), (bytes, self.limit.bytes)]);
        for (until, (amount, rate)) in self.used_until.iter().zip(amounts) {
            let Some(rate) = rate else { continue };
            let cost = (amount.saturating_mul(SECOND_NS) / rate).min(DEBT_MAX_NS);
            let later = |until: u64| (until.max(now.saturating_sub(BURST_NS)) + cost).min(now + DEBT_MAX_NS);
            until.update(Ordering::Relaxed, Ordering::Relaxed, later);
        }
    }
}

/// The limits of a server. A shard takes the lock only after a change.
#[derive(Debug, Default)]
pub struct Limits {
    buckets: Mutex<Vec<Arc<Bucket>>>,
    changes: AtomicU64,
}

impl Limits {
    /// Replaces the client's limit. A limit without any rate removes it. The shards apply the change at their next tick.
    ///
    /// # Errors
    /// If there are too many limits. Nothing changes then.
    pub fn set(&self, limit: Limit) -> Result<(), TooManyLimits> {
        let mut buckets = self.buckets();
        buckets.retain(|bucket| bucket.limit.client != limit.client);
        if limit.requests.or(limit.bytes).is_some() {
            if buckets.len() == LIMITS_MAX {
                return Err(TooManyLimits);
            }
            buckets.push(Arc::new(Bucket { limit, used_until: Default::default() }));
        }
        self.changes.fetch_add(1, Ordering::Release);
        Ok(())
    }

    /// The limits that apply now, oldest first.
    pub fn all(&self) -> Vec<Limit> {
        self.buckets().iter().map(|bucket| bucket.limit.clone()).collect()
    }

    /// The buckets, if they have changed since the caller's last call. `seen` begins at 0.
    pub(crate) fn poll(&self, seen: &mut u64) -> Option<Vec<Arc<Bucket>>> {
        let changes = self.changes.load(Ordering::Acquire);
        (std::mem::replace(seen, changes) != changes).then(|| self.buckets().clone())
    }

    fn buckets(&self) -> MutexGuard<'_, Vec<Arc<Bucket>>> {
        self.buckets.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Limit {
    /// Parses a rate such as `1000`, `5k` or `2M`.
    ///
    /// # Errors
    /// With advice, if the text is no positive whole number.
    pub fn parse_rate(text: &str) -> Result<NonZeroU64, String> {
        let advice = || format!("{text:?} is not a rate; write a whole number above 0, such as 1000, 5k or 2M");
        crate::count::parse_whole(text).and_then(NonZeroU64::new).ok_or_else(advice)
    }
}
