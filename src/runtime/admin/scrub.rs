//! The state of the scrub, which reads the data files in the background to find damage.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{age, wire};

/// A pass is overdue after two intervals plus this time. The addition gives a pass time to run if the interval is short.
const PASS_TIME_MAX: Duration = Duration::from_secs(3600);

/// The state of one server's scrub. A server whose scrub is turned off reports none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrubStatus {
    /// The time since the last complete pass ended. `None` if no pass is known.
    #[serde(rename = "age_s", default, with = "wire::optional_seconds")]
    pub age: Option<Duration>,
    /// The time for which a pass has been awaited: `age`, or else the time since startup.
    #[serde(rename = "waited_s", with = "wire::seconds")]
    pub waited: Duration,
    /// The configured time between two passes.
    #[serde(rename = "interval_s", with = "wire::seconds")]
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

    /// Whether a pass is overdue.
    pub fn is_late(self) -> bool {
        self.waited > self.interval.saturating_mul(2).saturating_add(PASS_TIME_MAX)
    }
}

/// One line for an operator.
impl fmt::Display for ScrubStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.age {
            Some(age) => write!(f, "last pass {} ago", age::text(age))?,
            None => write!(f, "no complete pass yet")?,
        }
        let counts = [("repaired", self.repairs), ("damaged", self.unrepaired)];
        counts.iter().filter(|(_, count)| *count > 0).try_for_each(|(kind, count)| write!(f, "; {kind} files: {count}"))
    }
}
