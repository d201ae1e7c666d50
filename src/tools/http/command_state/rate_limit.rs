//! Limits how often an admin command may run. A command starts at most once per `admin.rateLimiterIntervalInMS`, and
//! only after its previous run has ended.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use zoo_core::time::Instant;

/// The rate limit of one command. It holds the start time of the last run, and an `Arc` shared with that run's
/// [`Permit`]. The run is in progress while the reference count is above 1.
#[derive(Default)]
pub(in crate::http) struct RateLimit(Mutex<Option<(Instant, Arc<()>)>>);

/// Permission for one run of the command. No other run starts until the permit is dropped.
pub(in crate::http) struct Permit {
    _running: Arc<()>,
}

/// The rate limit rejected the command, because its previous run is still in progress or started too recently.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::http) struct TooSoon {
    pub(in crate::http) retry_after_seconds: u64,
}

impl RateLimit {
    pub(in crate::http) fn admit(&self, now: Instant, interval: Duration) -> Result<Permit, TooSoon> {
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((begun, running)) = &*last {
            let left = interval.saturating_sub(now.since(*begun));
            if !left.is_zero() || Arc::strong_count(running) > 1 {
                return Err(TooSoon { retry_after_seconds: left.as_secs() + 1 });
            }
        }
        let (_, running) = last.insert((now, Arc::default()));
        Ok(Permit { _running: running.clone() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_waits_for_the_interval_and_for_the_previous_run() {
        let limit = RateLimit::default();
        let admit = |ms| limit.admit(Instant(0) + Duration::from_millis(ms), Duration::from_secs(10));
        drop(admit(0).unwrap());
        assert_eq!(admit(2500).err(), Some(TooSoon { retry_after_seconds: 8 }));
        let running = admit(10_000).unwrap();
        assert_eq!(admit(60_000).err(), Some(TooSoon { retry_after_seconds: 1 }));
        drop(running);
        assert!(admit(60_000).is_ok());
    }
}
