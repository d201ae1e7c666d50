//! Notices that the log has work and makes no progress. See "A disk that hangs" in the protocol guide.
//!
//! No timeout removes a leader whose disk hangs, because it still pings. Its followers commit without it, but only until
//! its preallocated log is used up.

use std::time::Duration;

use super::options::MemberOptions;
use crate::ids::Zxid;
use crate::time::Instant;

/// The shortest wait after which a disk counts as hanging. Healthy disks often need a few hundred milliseconds.
const LIMIT_MIN: Duration = Duration::from_secs(1);

/// The state of the log, as of the last tick. Snapshots and the scrub do not count, however slow they are.
#[derive(Default)]
pub(crate) struct HangingDisk {
    /// While the log has work: its durable end, and since when that has not moved.
    stuck: Option<(Zxid, Instant)>,
    verdict: Verdict,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    #[default]
    Working,
    Slow,
    Hanging,
    Lost,
}

impl HangingDisk {
    /// Call this at each tick. `waits_at` is the durable end of the log if the log has work. The time before
    /// `running_since` does not count, because the process was paused.
    pub(super) fn tick(
        &mut self,
        now: Instant,
        running_since: Instant,
        waits_at: Option<Zxid>,
        options: &MemberOptions,
    ) {
        self.stuck = waits_at.map(|at| self.stuck.filter(|(before, _)| *before == at).unwrap_or((at, now)));
        let waited = self.stuck.map_or(Duration::ZERO, |(_, since)| now.since(since.max(running_since)));
        let limit = LIMIT_MIN.max(options.zab().failover().unwrap_or_default() * 5 / 2);
        self.verdict = match waited {
            _ if waited >= limit * 2 => Verdict::Lost,
            _ if waited >= limit => Verdict::Hanging,
            _ if waited >= limit / 2 => Verdict::Slow,
            _ => Verdict::Working,
        };
    }

    /// Whether a leader should pass its leadership on.
    pub(super) fn is_hanging(&self) -> bool {
        self.verdict >= Verdict::Hanging
    }

    /// Whether a learner should send its clients to the others. That can wait, because it serves them without its disk.
    pub(super) fn is_lost(&self) -> bool {
        self.verdict == Verdict::Lost
    }

    /// Whether a follower should decline the leadership. That begins sooner, so the leader stays if all share one volume.
    pub(super) fn is_slow(&self) -> bool {
        self.verdict >= Verdict::Slow
    }
}
