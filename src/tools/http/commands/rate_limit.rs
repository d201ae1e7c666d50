//! Limits how often an admin command may run. A command starts at most once per `admin.rateLimiterIntervalInMS`, and
//! only after its previous run has ended.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use hyper::StatusCode;
use hyper::header::RETRY_AFTER;
use zoo_core::time::Instant;
use zoo_runtime::admin::command::Command;

use super::reply;
use crate::http::exchange::Response;

/// The rate limit of one command. It holds the start time of the last run, and an `Arc` shared with that run's
/// [`Permit`]. The run is in progress while the reference count is above 1.
#[derive(Default)]
pub(super) struct RateLimit(Mutex<Option<(Instant, Arc<()>)>>);

/// Permission for one run of the command. No other run starts until the permit is dropped.
pub(super) struct Permit {
    _running: Arc<()>,
}

/// The rate limit rejected the command, because its previous run is still in progress or started too recently.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct TooSoon {
    retry_after_seconds: u64,
}

impl RateLimit {
    pub(super) fn admit(&self, now: Instant, interval: Duration) -> Result<Permit, TooSoon> {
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

impl TooSoon {
    pub(super) fn response(self, command: Command) -> Response {
        let Self { retry_after_seconds } = self;
        let error = format!(
            "A {} is running or ran within admin.rateLimiterIntervalInMS; try again in {retry_after_seconds} s",
            command.name()
        );
        let mut response = reply::refusal(StatusCode::TOO_MANY_REQUESTS, command.name(), &error);
        response.headers_mut().insert(RETRY_AFTER, retry_after_seconds.into());
        response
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
