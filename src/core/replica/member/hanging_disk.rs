//! Notices that the log has work and makes no progress. See "A disk that hangs" in the protocol guide.
//!
//! No timeout removes a leader whose disk hangs, because it still pings. Its followers commit without it, but only until
//! its preallocated log is used up.

use std::time::Duration;

use super::options::MemberOptions;
use crate::ids::Zxid;
use crate::time::Instant;

/// The shortest wait after which a disk that blocks writes counts as hanging. Healthy disks often need a few hundred milliseconds.
const LIMIT_MIN: Duration = Duration::from_secs(1);

/// How far the log has come: its durable end, and the number of other operations that it has completed.
pub(super) type Progress = (Zxid, u64);

/// What the log has to do at one tick, with its progress so far.
#[derive(Clone, Copy)]
pub(super) enum Work {
    None,
    Pending(Progress),
    /// The ensemble's writes wait for it.
    Blocking(Progress),
}

/// The state of the log, as of the last tick. Snapshots and the scrub do not count, however slow they are.
#[derive(Default)]
pub(crate) struct HangingDisk {
    /// While the log has work: how far it has come, and since when it has been there.
    stuck: Option<(Progress, Instant)>,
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
    /// Call this at each tick. The time before `running_since` does not count, because the process was paused.
    pub(super) fn tick(&mut self, now: Instant, running_since: Instant, work: Work, options: &MemberOptions) {
        let progress = match work {
            Work::None => None,
            Work::Pending(progress) | Work::Blocking(progress) => Some(progress),
        };
        self.stuck.take_if(|(before, _)| Some(*before) != progress);
        self.stuck = self.stuck.or_else(|| Some((progress?, now)));
        let waited = self.stuck.map_or(Duration::ZERO, |(_, since)| now.since(since.max(running_since)));
        let limit = LIMIT_MIN.max(options.zab().failover().unwrap_or_default());
        self.verdict = match waited {
            _ if waited >= LIMIT_MIN.max(options.zab().sync_timeout()) => Verdict::Lost,
            _ if waited >= limit && (self.is_hanging() || matches!(work, Work::Blocking(_))) => Verdict::Hanging,
            _ if waited >= LIMIT_MIN / 2 => Verdict::Slow,
            _ => Verdict::Working,
        };
    }

    /// Whether a leader should pass its leadership on.
    pub(super) fn is_hanging(&self) -> bool {
        self.verdict >= Verdict::Hanging
    }

    /// Whether the member should leave its role, and send its clients to the others.
    pub(super) fn is_lost(&self) -> bool {
        self.verdict == Verdict::Lost
    }

    /// Whether a follower should decline the leadership. That begins sooner, so the leader stays if all share one volume.
    pub(super) fn is_slow(&self) -> bool {
        self.verdict >= Verdict::Slow
    }
}
