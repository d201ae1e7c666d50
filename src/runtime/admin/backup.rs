//! The state of continuous archiving, as operators see it.

use std::time::Duration;

use zoo_core::ids::Zxid;
use zoo_core::time::WallTime;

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
    /// The newest span of time without a gap that can be restored. `None` while the archive has no snapshot.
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
}
