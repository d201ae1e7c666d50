//! The state of continuous archiving, as operators see it.

use std::fmt;
use std::time::Duration;

use serde_json::{Value, json};
use zoo_core::ids::Zxid;
use zoo_core::time::WallTime;

use super::age;
use super::java::iso_time;
use super::srvr::shortened;

/// The state of the archive, as one server knows it. Every server that has a store configured reports it, whether or
/// not it is the one that writes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupStatus {
    /// The time since the archive was last known to hold every committed transaction. The loss of all servers would
    /// lose the writes of this time. Before the first contact with the store, it is the time since startup.
    pub lag: Duration,
    /// The lag above which the backup counts as late.
    pub lag_max: Duration,
    /// The newest transaction in the archive.
    pub archived_zxid: Option<Zxid>,
    /// The newest span of time without a gap or damage that can be restored. `None` while the archive has no snapshot,
    /// or cannot be checked.
    pub restorable: Option<Span>,
    /// The time since the archive's newest snapshot was taken.
    pub snapshot_age: Option<Duration>,
    /// The size of the log segments that this server keeps only because they are not archived yet.
    pub held_bytes: u64,
    /// Failed attempts to archive, since startup.
    pub failures: u64,
    /// The gaps in the archive's newest timeline.
    pub gaps: u64,
    /// Why the last attempt failed, as a clause without secrets. `None` if it succeeded. Anyone can read this text.
    pub error: Option<String>,
    /// Whether that error is more than a passing one. That includes a store that has failed ever since startup, because
    /// a restart resets the lag and must not hide an outage.
    pub is_failing: bool,
}

/// A span of time. It includes both ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// The start.
    pub from: WallTime,
    /// The end.
    pub to: WallTime,
}

impl BackupStatus {
    /// The status after `elapsed` without news. So the lag also grows if the archiver hangs.
    #[must_use]
    pub fn aged(self, elapsed: Duration) -> Self {
        let snapshot_age = self.snapshot_age.map(|age| age.saturating_add(elapsed));
        Self { lag: self.lag.saturating_add(elapsed), snapshot_age, ..self }
    }

    /// Whether the archive lacks recent writes, or [fails](Self::is_failing).
    pub fn is_late(&self) -> bool {
        self.lag > self.lag_max || self.is_failing
    }

    pub(super) fn to_json(&self) -> Value {
        let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        json!({
            "lag_ms": millis(self.lag),
            "lag_max_ms": millis(self.lag_max),
            "archived_zxid": self.archived_zxid.map(|zxid| zxid.0),
            "restorable_from_ms": self.restorable.map(|span| span.from.0),
            "restorable_to_ms": self.restorable.map(|span| span.to.0),
            "snapshot_age_s": self.snapshot_age.map(|age| age.as_secs()),
            "held_bytes": self.held_bytes,
            "failures": self.failures,
            "gaps": self.gaps,
            "error": self.error.as_deref().map(shortened),
            "failing": u8::from(self.is_failing),
        })
    }

    pub(super) fn from_json(object: &Value) -> Option<Self> {
        let (count, time) = (|key| object[key].as_u64(), |key| object[key].as_i64().map(WallTime));
        Some(Self {
            lag: Duration::from_millis(count("lag_ms")?),
            lag_max: Duration::from_millis(count("lag_max_ms")?),
            archived_zxid: object["archived_zxid"].as_i64().map(Zxid),
            restorable: time("restorable_from_ms").zip(time("restorable_to_ms")).map(|(from, to)| Span { from, to }),
            snapshot_age: count("snapshot_age_s").map(Duration::from_secs),
            held_bytes: count("held_bytes")?,
            failures: count("failures")?,
            gaps: count("gaps")?,
            error: object["error"].as_str().map(shortened),
            is_failing: count("failing") == Some(1),
        })
    }
}

/// One line for an operator.
impl fmt::Display for BackupStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "lag {}", age::text(self.lag))?;
        match self.restorable {
            Some(Span { from, to }) => write!(f, "; restorable from {} to {}", iso_time(from), iso_time(to))?,
            None => write!(f, "; the restorable span is not known yet")?,
        }
        if self.gaps > 0 {
            write!(f, "; gaps: {}", self.gaps)?;
        }
        self.error.iter().try_for_each(|error| write!(f, "; last error: {error}"))
    }
}
