//! A leader with a full disk steps down, so that a member with free space can be elected.
//!
//! No timeout would remove such a leader: it proposes nothing, while reads, pings and sessions keep working. It steps
//! down only if its followers form a quorum without it.
//!
//! A voter with a full disk sits out the election for a while after it stops leading or following. Otherwise it would
//! often win with the newest history or the highest id, or elect a leader that it then cannot follow.
//!
//! Whether another member has space is unknown until it leads. If all share one full disk, they step down in turn, at
//! growing intervals.

use std::time::Duration;

use super::Role;
use crate::replica::event::Now;
use crate::replica::node::Replica;
use crate::time::Instant;

/// Ticks with a full disk before a leader first steps down. Each further time, the wait grows by the factor, up to the
/// maximum.
const PATIENCE_TICKS: u32 = 2;
const PATIENCE_FACTOR: u32 = 4;
const PATIENCE_TICKS_MAX: u32 = 512;

/// Ticks that a member first sits out an election: enough for the others to finish, and a short delay if they need its
/// vote. The time doubles until the member serves again, up to twice `initLimit`. That is how long a leader elected
/// with its vote would wait for it.
const ABSTENTION_TICKS: u32 = 2;
/// Minimum time to sit out, as a multiple of `finalizeWait`. With short ticks the election would otherwise still be
/// running, and a returning member with the highest id would win (seed 1019931 of the simulator).
const ABSTENTION_ELECTIONS: u32 = 5;

/// Ticks that a member stays out of the ensemble after running out of memory.
const MEMORY_TICKS: u32 = 2;

/// Backoff state for a full disk or memory.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct FullDisk {
    /// When the disk became full.
    since: Option<Instant>,
    /// How often this server has stepped down as leader since then.
    laid_down: u32,
    /// Elections sat out since this server last served clients.
    abstained: u32,
    /// Until when this server sits out elections.
    abstains_until: Option<Instant>,
    /// Until when this server stays out of the ensemble for lack of memory.
    lacks_memory_until: Option<Instant>,
    /// The abstention is due only to a full log, and ends when the log has space.
    is_for_log: bool,
}

impl FullDisk {
    fn patience_ticks(&self) -> u32 {
        PATIENCE_TICKS.saturating_mul(PATIENCE_FACTOR.saturating_pow(self.laid_down)).min(PATIENCE_TICKS_MAX)
    }

    /// Until when this server sits out elections, for lack of disk space or memory.
    pub(super) fn abstains_until(&self) -> Option<Instant> {
        self.abstains_until.max(self.lacks_memory_until)
    }

    /// Resets the backoff when the server starts serving, even with a full disk.
    pub(super) fn served(&mut self) {
        self.abstained = 0;
    }

    /// Ends expired abstentions.
    pub(super) fn tick(&mut self, now: Instant) {
        self.abstains_until.take_if(|until| now >= *until);
        self.lacks_memory_until.take_if(|until| now >= *until);
    }
}

impl Replica {
    /// Records whether the log is out of space.
    pub(in crate::replica) fn note_full_disk(&mut self, now: Now, full: bool) {
        let Some(ensemble) = self.ensemble.as_deref_mut() else { return };
        if full {
            ensemble.full_disk.since.get_or_insert(now.instant);
        } else if ensemble.full_disk.since.is_some() {
            let FullDisk { abstained, abstains_until, is_for_log, .. } = ensemble.full_disk;
            // A reopened log, as after a failed snapshot installation, reports space until it tries to use it. That
            // must not end the abstention (seed 875896 of the simulator).
            let abstains_until = abstains_until.filter(|_| !is_for_log);
            let lacks_memory_until = ensemble.full_disk.lacks_memory_until;
            ensemble.full_disk = FullDisk { abstained, abstains_until, lacks_memory_until, ..FullDisk::default() };
        }
    }

    /// Steps down as leader if the disk has been full for long enough and the others can elect a leader.
    pub(super) fn may_lay_down(&mut self, now: Now) {
        let Some(ensemble) = self.ensemble.as_deref() else { return };
        let (Some(since), Role::Leading(leading)) = (ensemble.full_disk.since, &ensemble.role) else { return };
        let is_due = now.instant.since(since.max(leading.since)) >= ensemble.ticks(ensemble.full_disk.patience_ticks());
        if is_due && leading.is_established && leading.zab.is_dispensable() {
            let FullDisk { laid_down, .. } =
                &mut self.ensemble.as_deref_mut().expect("it was there just now").full_disk;
            *laid_down = laid_down.saturating_add(1);
            self.stand_down(now, "local disk is full, and the other voters can elect a new leader");
        }
    }

    /// Called after leaving a role. With a full disk, sits out the next election unless a leader is designated.
    pub(super) fn may_abstain(&mut self, now: Now) {
        let ensemble = self.ensemble.as_deref().expect("only members have a role");
        let has_vote = ensemble.options.membership.is_participant(ensemble.options.my_id);
        let FullDisk { since, abstains_until, .. } = ensemble.full_disk;
        if has_vote && since.is_some() && abstains_until.is_none() && ensemble.designated.is_none() {
            self.keep_out(now, true);
        }
    }

    /// Sits out the next election because a write outside the log failed. Call it before stepping down. The server can
    /// neither lead nor follow, even if the log reports space.
    pub(super) fn abstain(&mut self, now: Now) {
        self.keep_out(now, false);
    }

    /// Makes a learner leave the ensemble when memory is almost exhausted, because it cannot reject committed writes.
    ///
    /// It rejoins after a pause, because only the leader's transactions can delete znodes here. It does not leave while
    /// receiving a snapshot, because installing the snapshot frees the old state.
    pub(in crate::replica) fn leave_for_memory(&mut self, now: Now) {
        let Some(ensemble) = self.ensemble.as_deref_mut() else { return };
        if matches!(&ensemble.role, Role::Following(following) if following.is_serving) {
            ensemble.full_disk.lacks_memory_until = Some(now.instant + ensemble.ticks(MEMORY_TICKS));
            ensemble.election.abstain();
            self.stand_down(now, "there is no memory for more data: raise the memory limit, or delete znodes");
        }
    }

    fn keep_out(&mut self, now: Now, is_for_log: bool) {
        let ensemble = self.ensemble.as_deref_mut().expect("only members have a role");
        let abstained = ensemble.full_disk.abstained;
        let election = Duration::from_millis(ensemble.options.finalize_wait_ms);
        let first = ensemble.ticks(ABSTENTION_TICKS).max(election * ABSTENTION_ELECTIONS);
        let last = ensemble.ticks(ensemble.options.init_limit.saturating_mul(2)).max(first);
        let abstains_until = Some(now.instant + first.saturating_mul(2_u32.saturating_pow(abstained)).min(last));
        let abstained = abstained.saturating_add(1);
        ensemble.full_disk = FullDisk { abstained, abstains_until, is_for_log, ..ensemble.full_disk };
        ensemble.election.abstain();
    }
}
