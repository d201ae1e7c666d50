//! Measures how far the archive lags behind, without comparing the clocks of different machines.

use std::collections::VecDeque;

use crate::ids::Zxid;
use crate::time::Instant;

/// The most samples that wait for the archive. At the limit, every second one is dropped.
const SAMPLES_MAX: usize = 64;

#[derive(Default)]
pub(super) struct Lag {
    /// What was committed at each round, oldest first, as far as it is not archived yet.
    samples: VecDeque<(Instant, Zxid)>,
    complete_at: Option<Instant>,
}

impl Lag {
    pub(super) fn note(&mut self, now: Instant, committed: Zxid) {
        if self.samples.len() == SAMPLES_MAX {
            self.samples = self.samples.iter().copied().step_by(2).collect();
        }
        self.samples.push_back((now, committed));
    }

    /// Records that everything up to `archived` can be restored.
    pub(super) fn confirm(&mut self, archived: Zxid) {
        while let Some((at, _)) = self.samples.pop_front_if(|(_, committed)| *committed <= archived) {
            self.complete_at = Some(at);
        }
    }

    pub(super) const fn complete_at(&self) -> Option<Instant> {
        self.complete_at
    }
}
