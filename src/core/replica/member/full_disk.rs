//! Decides when a member with a full disk steps down as leader or sits out elections, so that a member with free space
//! can be elected.
//!
//! A leader with a full disk has to step down by itself. It stops proposing writes, but it still serves reads, sends
//! pings and keeps sessions alive, so no timeout would remove it. It steps down only if its followers can form a quorum
//! without it.
//!
//! A voter with a full disk *abstains* (sits out elections) for a while after it stops leading or following. Otherwise
//! it would often win the election, because it has the newest history or the highest id. It could also help to elect a
//! leader that it then cannot follow.
//!
//! A leader cannot know whether the other members have disk space. If all members share one full disk, each becomes
//! leader and steps down in turn, at growing intervals.

use super::options::MemberOptions;
use crate::time::Instant;

/// The number of ticks that a leader with a full disk waits before it first steps down. Each time it steps down, the
/// wait is multiplied by `STEP_DOWN_DELAY_FACTOR`, up to `STEP_DOWN_DELAY_TICKS_MAX`.
const STEP_DOWN_DELAY_TICKS: u32 = 2;
const STEP_DOWN_DELAY_FACTOR: u32 = 4;
const STEP_DOWN_DELAY_TICKS_MAX: u32 = 512;

/// The length of a member's first abstention (sitting out elections), in ticks. It gives the other members enough time
/// to elect a leader. It is also short enough to delay them only briefly if they need this member's vote. Each further
/// abstention is twice as long, until the member serves clients again.
///
/// The doubling stops at twice `initLimit`. Without an abstention, the member could help to elect a leader and then
/// fail to join it. That would stall the ensemble for at most twice `initLimit`, so a longer abstention could cost more
/// time than it saves.
const ABSTENTION_TICKS: u32 = 2;
/// Minimum time to sit out an election, as a multiple of `finalizeWait`. Without this minimum, a short `tickTime` would
/// let the member return while the election is still running. The member would then win if it has the highest id (seed
/// 1019931 of the simulator).
const ABSTENTION_ELECTIONS: u32 = 5;

/// The backoff state of a member whose disk or memory is full. A member whose data is disputed sits out in the same way.
#[derive(Debug, Default)]
pub(crate) struct FullDisk {
    /// When the disk became full.
    since: Option<Instant>,
    /// How often this server has stepped down as leader since the disk became full.
    step_downs: u32,
    /// The number of elections that this server has sat out since it last served clients.
    abstained: u32,
    /// The time until which this server does not take part in elections.
    abstains_until: Option<Instant>,
    /// Whether a full log is the only reason why this server sits out elections. If so, it takes part again as soon as
    /// the log has space.
    is_for_log: bool,
}

impl FullDisk {
    /// Records whether the log is out of space.
    pub(super) fn note_log(&mut self, now: Instant, is_full: bool) {
        if is_full {
            self.since.get_or_insert(now);
        } else if self.since.take().is_some() {
            self.step_downs = 0;
            // The log reports free space again. This ends an abstention only if a full log was its sole reason. Any
            // other abstention runs to its end, because the report may be wrong. For example, a log can report too much
            // space when it is reopened after a failed snapshot installation (seed 875896 of the simulator).
            if std::mem::take(&mut self.is_for_log) {
                self.abstains_until = None;
            }
        }
    }

    /// Whether the disk has been full long enough for the leader to step down. `leads_since` is the start of its term.
    pub(super) fn is_step_down_due(&self, now: Instant, leads_since: Instant, options: &MemberOptions) -> bool {
        let ticks = STEP_DOWN_DELAY_TICKS.saturating_mul(STEP_DOWN_DELAY_FACTOR.saturating_pow(self.step_downs));
        let delay = options.ticks(ticks.min(STEP_DOWN_DELAY_TICKS_MAX));
        self.since.is_some_and(|since| now.since(since.max(leads_since)) >= delay)
    }

    pub(super) const fn count_step_down(&mut self) {
        self.step_downs = self.step_downs.saturating_add(1);
    }

    /// The time until which this server sits out elections.
    pub(super) const fn abstains_until(&self) -> Option<Instant> {
        self.abstains_until
    }

    /// Makes this server sit out elections for a while. The period runs to its end, even if the log has free space
    /// again sooner.
    pub(super) fn abstain(&mut self, now: Instant, options: &MemberOptions) {
        let first = options.ticks(ABSTENTION_TICKS).max(options.finalize_wait() * ABSTENTION_ELECTIONS);
        let last = options.ticks(options.zab().init_limit.saturating_mul(2)).max(first);
        self.abstains_until = Some(now + first.saturating_mul(2_u32.saturating_pow(self.abstained)).min(last));
        self.abstained = self.abstained.saturating_add(1);
        self.is_for_log = false;
    }

    /// Makes this server sit out elections if its log is full. Returns `false` if the log is not full, or if the server
    /// is already sitting them out.
    pub(super) fn abstain_if_log_is_full(&mut self, now: Instant, options: &MemberOptions) -> bool {
        let is_due = self.since.is_some() && self.abstains_until.is_none();
        if is_due {
            self.abstain(now, options);
            self.is_for_log = true;
        }
        is_due
    }

    /// Resets the backoff. The next time that this server sits out elections, it waits only for the initial duration.
    /// Call this when the server starts serving clients, even if its disk is still full.
    pub(super) const fn note_serving(&mut self) {
        self.abstained = 0;
    }

    /// Ends an abstention that has expired.
    pub(super) fn tick(&mut self, now: Instant) {
        self.abstains_until.take_if(|until| now >= *until);
    }
}
