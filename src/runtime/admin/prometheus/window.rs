//! Computes quantiles over a sliding time window, for the Prometheus summaries that both this server and Apache's
//! server export.
//!
//! The threads that record values only add to the summaries, and know nothing about windows. This module saves a copy
//! of all summaries every two minutes, and drops each copy after ten minutes. To compute a quantile, it subtracts the
//! oldest copy from the current values. The window is therefore between eight and ten minutes long, as in Apache's
//! server (`TimeWindowQuantiles`).

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use zoo_core::latency::Distribution;
use zoo_core::time::Instant;

use crate::admin::Status;
use crate::admin::catalog::{self, Value};

const LENGTH: Duration = Duration::from_mins(10);

/// A sliding time window for the quantiles of the summary metrics. It periodically saves a copy of all summaries. The
/// values in the window are the current values minus the oldest copy.
#[derive(Debug)]
pub struct Window {
    /// The saved copies other than `newest`, oldest first.
    older: VecDeque<Checkpoint>,
    newest: Checkpoint,
}

/// A copy of all non-empty summaries at one moment. They are indexed by metric name and, if the metric has one, by
/// namespace or learner.
#[derive(Debug)]
pub(super) struct Checkpoint {
    at: Instant,
    summaries: BTreeMap<(&'static str, Option<String>), Distribution>,
}

impl Window {
    /// How often the owner must call [`Window::advance`].
    pub const STEP: Duration = Duration::from_mins(2);

    /// Creates an empty window for a server that starts at `now`.
    pub const fn new(now: Instant) -> Self {
        Self { older: VecDeque::new(), newest: Checkpoint { at: now, summaries: BTreeMap::new() } }
    }

    /// Keeps a copy of the summaries in `status`, and drops the copies that have left the window.
    pub fn advance(&mut self, status: &Status, now: Instant) {
        let mut summaries = BTreeMap::new();
        for metric in catalog::of_process(status) {
            for (key, value) in metric.values {
                let values = match value {
                    Value::Summary(values, _) => values.clone(),
                    Value::Latency(values) => values.into(),
                    Value::Integer(_) | Value::Fraction(..) => continue,
                };
                if values.tally().count > 0 {
                    summaries.insert((metric.name, key), values);
                }
            }
        }
        self.older.push_back(std::mem::replace(&mut self.newest, Checkpoint { at: now, summaries }));
        self.older.retain(|checkpoint| checkpoint.is_in_window(now));
    }

    /// The summaries at the start of the window.
    pub(super) fn start(&self, now: Instant) -> &Checkpoint {
        self.older.iter().find(|checkpoint| checkpoint.is_in_window(now)).unwrap_or(&self.newest)
    }
}

impl Checkpoint {
    fn is_in_window(&self, now: Instant) -> bool {
        now.since(self.at) < LENGTH
    }

    pub(super) fn get(&self, name: &'static str, key: Option<&str>) -> Option<&Distribution> {
        self.summaries.get(&(name, key.map(str::to_owned)))
    }
}
