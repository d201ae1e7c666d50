//! The health of one server: its state, its warnings and the level that follows from both.
//!
//! The server judges itself once, in `monitor::health_monitor`. The probes, `srvr`, `mntr`, the metrics and systemd's
//! status line only format that judgment, and the alert rules read it from the metrics. [`super::verdict`] combines the
//! judgments of several servers.

mod formats;
mod named;
mod state;
#[cfg(test)]
mod tests;
mod warning;

use serde::{Deserialize, Serialize};
use zoo_core::ids::{ServerId, Zxid};
use zoo_core::replica::message::ServingState;

pub use self::named::{LimitStatus, NearlyFull};
pub use self::state::{Level, State};
pub use self::warning::{LAG_MAX, Space, Warning};
use super::backup::BackupStatus;
use super::diagnosis::{Diagnosis, Explanation};
use super::scrub::ScrubStatus;
use super::wire;

/// A server reports at most this many limits or nearly full znodes. More are not read.
const NAMED_MAX: usize = 64;

/// The size of the tree and its quota, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemoryQuota {
    /// The size. It can exceed the quota.
    pub used: u64,
    /// The quota.
    pub total: u64,
}

impl MemoryQuota {
    /// The use in percent. It is rounded down, so 100 means full.
    pub const fn percent(self) -> Option<u64> {
        self.used.saturating_mul(100).checked_div(self.total)
    }
}

/// The health of one server. A field is `None` if it is unknown or does not apply.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Health {
    /// The server's state, which shows whether it serves clients.
    pub state: State,
    /// The server's role. `None` until the server has synchronized.
    #[serde(default, with = "wire::role")]
    pub role: Option<ServingState>,
    /// The server's id in the ensemble.
    pub id: Option<ServerId>,
    /// The id of the server's leader.
    pub leader: Option<ServerId>,
    /// The last transaction that the server's clients can see.
    #[serde(default, with = "wire::hex_zxid")]
    pub zxid: Option<Zxid>,
    /// The number of voters in the server's configuration.
    pub voters: Option<u64>,
    /// On a leader: the voters that have synchronized, including itself.
    pub synced_voters: Option<u64>,
    /// Open client connections.
    pub connections: Option<u64>,
    /// The I/O backend: `io_uring` or `epoll`.
    #[serde(default, deserialize_with = "wire::optional_text")]
    pub io: Option<String>,
    /// The file system of the log or of the snapshots, whichever is closer to being full.
    pub disk: Option<Space>,
    /// How much of its memory quota the tree has used.
    pub memory_quota: Option<MemoryQuota>,
    /// The state of the archive, if the server has one.
    #[serde(skip_serializing)]
    pub backup: Option<BackupStatus>,
    /// The state of the scrub, unless it is turned off.
    pub scrub: Option<ScrubStatus>,
    /// Problems that need an operator, whether or not the server is ready.
    #[serde(rename = "warning_names", default, deserialize_with = "Warning::deserialize_all")]
    pub warnings: Vec<Warning>,
    /// Whether the certificate behind [`Warning::CertificateExpiring`] has already expired.
    #[serde(rename = "certificate_expired", default)]
    pub has_expired_certificate: bool,
    /// The znodes behind two of the warnings.
    #[serde(default, deserialize_with = "wire::list::<_, _, NAMED_MAX>")]
    pub nearly_full: Vec<NearlyFull>,
    /// The limits on clients. They are the operator's decision, and therefore no warning.
    #[serde(default, deserialize_with = "wire::list::<_, _, NAMED_MAX>")]
    pub limits: Vec<LimitStatus>,
    /// On a member: its trust state, and why it waits.
    #[serde(flatten)]
    pub diagnosis: Option<Diagnosis>,
}

impl Health {
    /// Creates a `Health` that has only a state. All other fields are empty.
    pub const fn new(state: State) -> Self {
        Self {
            state,
            role: None,
            id: None,
            leader: None,
            zxid: None,
            voters: None,
            synced_voters: None,
            connections: None,
            io: None,
            disk: None,
            memory_quota: None,
            backup: None,
            scrub: None,
            warnings: Vec::new(),
            has_expired_certificate: false,
            nearly_full: Vec::new(),
            limits: Vec::new(),
            diagnosis: None,
        }
    }

    /// Removes the names of clients and znodes.
    #[must_use]
    pub fn without_names(mut self) -> Self {
        self.nearly_full.iter_mut().for_each(|znode| znode.path = None);
        self.limits.iter_mut().for_each(|limit| limit.client = None);
        self
    }

    /// The member's own explanation. `None` in a state that has another cause, such as a hanging disk.
    pub fn explanation(&self) -> Option<&Explanation> {
        use State::{Diverged, Electing, NotServing, ReadOnly, Synchronizing};
        let is_waiting = matches!(self.state, Electing | Synchronizing | Diverged | ReadOnly | NotServing);
        self.diagnosis.as_ref()?.explanation.as_ref().filter(|_| is_waiting)
    }

    /// The best explanation of the state for an operator.
    pub fn reason(&self) -> &str {
        self.explanation().map_or_else(|| self.state.reason(), |explanation| &explanation.reason)
    }

    /// The best explanation of a warning for an operator.
    pub fn reason_for(&self, warning: Warning) -> &str {
        match (warning, &self.backup) {
            (Warning::BackupLate, Some(backup)) => backup.error.as_deref().unwrap_or("the archive lacks recent writes"),
            _ => warning.reason_when(self.has_expired_certificate),
        }
    }

    /// What to do about the state. Each warning has its own remedy.
    pub fn remedy(&self) -> Option<&str> {
        self.explanation().map(|explanation| explanation.remedy.as_str()).or_else(|| self.state.remedy())
    }

    /// The level of this server. It is red whenever the server cannot accept writes.
    pub const fn level(&self) -> Level {
        match (self.state.accepts_writes(), self.warnings.is_empty()) {
            (false, _) => Level::Unavailable,
            (true, false) => Level::Degraded,
            (true, true) => Level::Healthy,
        }
    }
}
