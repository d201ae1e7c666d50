//! The operator's settings for ZAB. `config` reads them, and the layers in between pass them on as one value.

use std::time::Duration;

use super::queues::QueueLimits;
use crate::wire::timing::Terms;

/// The keys of zoo.cfg that the leader and the learner use. The default values are those of Apache's sample
/// configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// `tickTime`, in milliseconds.
    pub tick_ms: u32,
    /// `initLimit`, in ticks: the timeout for choosing an epoch and for synchronization.
    pub init_limit: u32,
    /// `syncLimit`, in ticks: how long a synchronized peer may be silent.
    pub sync_limit: u32,
    /// `leader.maxTimeToWaitForEpoch`, in milliseconds: how long a candidate first waits for a quorum to connect
    /// (ZOOKEEPER-3109). `None` stands for two ticks.
    pub epoch_wait_max_ms: Option<u64>,
    /// `forceSnapshotSync`: whether a leader synchronizes every learner by sending a snapshot.
    pub force_snapshot_sync: bool,
    /// `zoo.failover`, in milliseconds: how long the leader may be silent before its followers suspect it. 0 leaves
    /// that to `syncLimit`.
    pub failover_ms: u32,
    /// What follows from the memory limit.
    pub queues: QueueLimits,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            tick_ms: 2000,
            init_limit: 10,
            sync_limit: 5,
            epoch_wait_max_ms: None,
            force_snapshot_sync: false,
            failover_ms: 1000,
            queues: QueueLimits::MAX,
        }
    }
}

impl Settings {
    /// The duration of `count` ticks.
    pub const fn ticks(&self, count: u32) -> Duration {
        Duration::from_millis(self.tick_ms as u64 * count as u64)
    }

    /// Half a tick, in whole milliseconds. It is never zero, so it can serve as the period of a timer.
    pub fn half_tick(&self) -> Duration {
        Duration::from_millis(u64::from((self.tick_ms / 2).max(1)))
    }

    /// The length of a lease: `syncLimit`, and at least two ticks. A member answers clients and keeps their connections for
    /// this long after its state was last known to be current.
    pub fn lease(&self) -> Duration {
        self.ticks(self.sync_limit.max(2))
    }

    /// How long a leader keeps the sessions of a member after that member's last lease began (S12). It allows for the
    /// drift of the clocks, and leaves the clients a tick to reconnect.
    pub fn hold(&self) -> Duration {
        self.lease() * 17 / 16 + self.ticks(1)
    }

    /// What a leader tells its learners.
    pub fn terms(&self) -> Terms {
        Terms { lease: self.lease(), hold: self.hold() }
    }

    /// `zoo.failover` as a duration, or `None` if it is turned off.
    pub fn failover(&self) -> Option<Duration> {
        (self.failover_ms > 0).then(|| Duration::from_millis(self.failover_ms.into()))
    }

    /// `initLimit` as a duration.
    pub const fn init_timeout(&self) -> Duration {
        self.ticks(self.init_limit)
    }

    /// How long a member without its epochs must stay down. See A2 in the protocol guide.
    pub const fn time_to_forget_promises(&self) -> Duration {
        self.init_timeout().saturating_mul(3)
    }

    /// `syncLimit` as a duration.
    pub const fn sync_timeout(&self) -> Duration {
        self.ticks(self.sync_limit)
    }
}
