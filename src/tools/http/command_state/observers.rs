//! Resets the packet counts of observers. The leader's own counters are never cleared. Instead, a reset saves their
//! current values, and later responses subtract the saved values.

use std::sync::{Mutex, PoisonError};

use zoo_runtime::admin::Status;
use zoo_runtime::admin::status::ObserverStatus;

/// The status of each observer when the statistics were last reset.
#[derive(Default)]
pub(in crate::http) struct Baseline(Mutex<Vec<ObserverStatus>>);

impl Baseline {
    pub(in crate::http) fn reset(&self, status: &Status) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = observers(status);
    }

    /// The observers with their packet counts since the last reset. If an observer has reconnected since the reset, its
    /// counts cover only the new connection.
    pub(in crate::http) fn since_reset(&self, status: &Status) -> Vec<ObserverStatus> {
        let baseline = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut observers = observers(status);
        for now in &mut observers {
            if let Some(then) =
                baseline.iter().find(|then| (then.peer, then.established) == (now.peer, now.established))
            {
                now.counts = now.counts.since(then.counts);
            }
        }
        observers
    }
}

fn observers(status: &Status) -> Vec<ObserverStatus> {
    status.ensemble.as_ref().map(|ensemble| ensemble.observers.clone()).unwrap_or_default()
}
