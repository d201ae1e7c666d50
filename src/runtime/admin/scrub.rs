//! The state of the scrub, which reads the data files in the background to find damage.

use std::time::Duration;

/// The state of one server's scrub. A server whose scrub is turned off reports none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrubStatus {
    /// The time since the last complete pass ended. `None` if no pass is known.
    pub age: Option<Duration>,
    /// The time for which a pass has been awaited: `age`, or else the time since startup.
    pub waited: Duration,
    /// The configured time between two passes.
    pub interval: Duration,
    /// The damaged files that were repaired since startup.
    pub repairs: u64,
    /// The damaged files that were found and are not repaired yet.
    pub unrepaired: u64,
}

impl ScrubStatus {
    /// The status after `elapsed` without news.
    #[must_use]
    pub fn aged(self, elapsed: Duration) -> Self {
        let age = self.age.map(|age| age.saturating_add(elapsed));
        Self { age, waited: self.waited.saturating_add(elapsed), ..self }
    }
}
