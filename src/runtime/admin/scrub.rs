//! The state of the scrub, which reads the data files in the background to find damage.

use std::fmt;
use std::time::Duration;

use serde_json::{Value, json};

use super::age;

/// A pass is overdue after two intervals plus this time. The addition gives a pass time to run if the interval is short.
const PASS_TIME_MAX: Duration = Duration::from_secs(3600);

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

    /// Whether a pass is overdue.
    pub fn is_late(self) -> bool {
        self.waited > self.interval.saturating_mul(2).saturating_add(PASS_TIME_MAX)
    }

    pub(super) fn to_json(self) -> Value {
        json!({
            "age_s": self.age.map(|age| age.as_secs()),
            "waited_s": self.waited.as_secs(),
            "interval_s": self.interval.as_secs(),
            "repairs": self.repairs,
            "unrepaired": self.unrepaired,
        })
    }

    pub(super) fn from_json(object: &Value) -> Option<Self> {
        let seconds = |key| object[key].as_u64().map(Duration::from_secs);
        Some(Self {
            age: seconds("age_s"),
            waited: seconds("waited_s")?,
            interval: seconds("interval_s")?,
            repairs: object["repairs"].as_u64()?,
            unrepaired: object["unrepaired"].as_u64()?,
        })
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
