//! A leader with a full disk steps down, so that a member with free space can be elected.
//!
//! No timeout would remove such a leader: it stops proposing writes, but reads, pings and sessions keep working. The
//! leader steps down only if its followers can form a quorum without it.
//!
//! A voter with a full disk *abstains* (sits out elections) for a while after it stops leading or following. Otherwise
//! it would often win with the newest history or the highest id, or elect a leader that it then cannot follow.
//!
//! A leader cannot know whether the other members have disk space. If all members share one full disk, each becomes
//! leader and steps down in turn, at growing intervals.

use std::time::Duration;

use super::options::MemberOptions;
use crate::time::Instant;

/// The number of ticks that a leader with a full disk waits before it first steps down. Each time it steps down, the
/// wait is multiplied by `PATIENCE_FACTOR`, up to `PATIENCE_TICKS_MAX`.
const PATIENCE_TICKS: u32 = 2;
const PATIENCE_FACTOR: u32 = 4;
const PATIENCE_TICKS_MAX: u32 = 512;

/// The length of a member's first abstention, in ticks. It is long enough for the other members to finish the election,
/// but delays them only briefly if they need this member's vote. Each further abstention is twice as long, until the
/// member serves clients again. The maximum is twice `initLimit`. A longer abstention would cost more time than voting
/// could: a leader elected with this member's vote waits at most that long for the member to join.
const ABSTENTION_TICKS: u32 = 2;
/// Minimum time to sit out an election, as a multiple of `finalizeWait`. Without this minimum, a short `tickTime` would
/// let the member return while the election is still running. The member would then win if it has the highest id (seed
/// 1019931 of the simulator).
const ABSTENTION_ELECTIONS: u32 = 5;

/// Ticks that a member stays out of the ensemble after running out of memory.
const MEMORY_TICKS: u32 = 2;

/// The backoff state of a member whose disk or memory is full.
#[derive(Debug, Default)]
pub(crate) struct FullDisk {
    /// When the disk became full.
    since: Option<Instant>,
    /// How often this server has stepped down as leader since the disk became full.
    step_downs: u32,
    /// The number of elections that this server has sat out since it last served clients.
    abstained: u32,
    /// Until when this server sits out elections.
    abstains_until: Option<Instant>,
    /// Until when this server stays out of the ensemble for lack of memory.
    lacks_memory_until: Option<Instant>,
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
            // Rejoin elections only if the full log was the sole reason to sit them out. After a failed snapshot
            // installation, for example, the reopened log reports space that it does not have (seed 875896 of the
            // simulator).
            if std::mem::take(&mut self.is_for_log) {
                self.abstains_until = None;
            }
        }
    }

    /// Whether the disk has been full long enough for the leader to step down. `leads_since` is the start of its term.
    pub(super) fn is_step_down_due(&self, now: Instant, leads_since: Instant, options: &MemberOptions) -> bool {
        let ticks = PATIENCE_TICKS.saturating_mul(PATIENCE_FACTOR.saturating_pow(self.step_downs));
        let patience = options.ticks(ticks.min(PATIENCE_TICKS_MAX));
        self.since.is_some_and(|since| now.since(since.max(leads_since)) >= patience)
    }

    pub(super) const fn count_step_down(&mut self) {
        self.step_downs = self.step_downs.saturating_add(1);
    }

    /// The time until which this server sits out elections because it lacks disk space or memory.
    pub(super) fn abstains_until(&self) -> Option<Instant> {
        self.abstains_until.max(self.lacks_memory_until)
    }

    /// Starts an abstention from elections. It does not end early when the log has free space again.
    pub(super) fn abstain(&mut self, now: Instant, options: &MemberOptions) {
        let election = Duration::from_millis(options.finalize_wait_ms);
        let first = options.ticks(ABSTENTION_TICKS).max(election * ABSTENTION_ELECTIONS);
        let last = options.ticks(options.init_limit.saturating_mul(2)).max(first);
        self.abstains_until = Some(now + first.saturating_mul(2_u32.saturating_pow(self.abstained)).min(last));
        self.abstained = self.abstained.saturating_add(1);
        self.is_for_log = false;
    }

    /// Starts sitting out elections if the log is full, unless this server already sits them out. Returns whether it
    /// started.
    pub(super) fn abstain_if_log_is_full(&mut self, now: Instant, options: &MemberOptions) -> bool {
        let is_due = self.since.is_some() && self.abstains_until.is_none();
        if is_due {
            self.abstain(now, options);
            self.is_for_log = true;
        }
        is_due
    }

    /// Stays out of the ensemble for a while, because memory is almost exhausted.
    pub(super) fn abstain_for_memory(&mut self, now: Instant, options: &MemberOptions) {
        self.lacks_memory_until = Some(now + options.ticks(MEMORY_TICKS));
    }

    /// Resets the abstention time to its initial length. Call it when the server starts serving clients, even if its
    /// disk is still full.
    pub(super) const fn note_serving(&mut self) {
        self.abstained = 0;
    }

    /// Ends the periods of staying out of the ensemble whose time has run out.
    pub(super) fn tick(&mut self, now: Instant) {
        self.abstains_until.take_if(|until| now >= *until);
        self.lacks_memory_until.take_if(|until| now >= *until);
    }
}
