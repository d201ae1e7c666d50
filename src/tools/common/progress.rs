//! The progress of long work.

use std::fmt::Display;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use super::logging::print_error;

const PERIOD: Duration = Duration::from_secs(1);

static IS_QUIET: AtomicBool = AtomicBool::new(false);

/// From now on, this process reports no progress.
pub(crate) fn silence() {
    IS_QUIET.store(true, Ordering::Relaxed);
}

/// Says on standard error why a command takes long.
pub(crate) fn report(text: impl Display) {
    if !IS_QUIET.load(Ordering::Relaxed) {
        print_error(text);
    }
}

/// Prints a line of progress to standard error at most once a second, and none in the first second.
pub(crate) struct ProgressLine(Instant);

impl ProgressLine {
    pub(crate) fn new() -> Self {
        Self(Instant::now())
    }

    pub(crate) fn show(&mut self, text: impl FnOnce() -> String) {
        if self.0.elapsed() >= PERIOD {
            self.0 = Instant::now();
            report(text());
        }
    }
}
