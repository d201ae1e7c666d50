//! The progress of long work.

use std::time::{Duration, Instant};

use super::logging::print_error;

const PERIOD: Duration = Duration::from_secs(1);

/// Prints a line of progress to standard error at most once a second, and none in the first second.
pub(super) struct ProgressLine(Instant);

impl ProgressLine {
    pub(super) fn new() -> Self {
        Self(Instant::now())
    }

    pub(super) fn show(&mut self, text: impl FnOnce() -> String) {
        if self.0.elapsed() >= PERIOD {
            self.0 = Instant::now();
            print_error(text());
        }
    }
}
