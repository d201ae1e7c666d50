//! A leader whose disk is full lays its office down, so that one with room may be elected.
//!
//! Nothing else would ever take it away: the disk of a leader that takes no more makes nobody late, as it proposes nothing, and
//! reads, pings and sessions go on. It goes when a quorum of others is there that follows it.
//!
//! A voter that loses its leader, or its office, with a full disk keeps out of the election for a while: it would often win, with the
//! newest history or the greatest id, or give another the vote that it needs and then not follow it, for want of room.
//!
//! Whether the others have room cannot be known before one of them leads; where all share one full disk each finds that out in
//! turn, ever more rarely.

use std::time::Duration;

use super::Role;
use crate::replica::event::Now;
use crate::replica::node::Replica;
use crate::time::Instant;

/// Ticks that a leader's disk is full before it goes, the first time; so many times as long each time after that, up to the longest.
const PATIENCE_TICKS: u32 = 2;
const PATIENCE_FACTOR: u32 = 4;
const PATIENCE_TICKS_MAX: u32 = 512;

/// Ticks that it keeps out of the election at most, the first time: enough for the others, and not much if they do not come to an
/// end without it. Twice as many each time that it has not served meanwhile, up to twice `initLimit`: so long a leader waits in
/// vain that it has voted for.
const ABSTENTION_TICKS: u32 = 2;
/// At least so many times as long as a vote waits for a better one: where ticks are short the others would still be at it, and the one
/// that comes back with the greatest id would win (seed 1019931).
const ABSTENTION_ELECTIONS: u32 = 5;

/// Ticks that a member keeps out of the ensemble after its memory was last found to be full.
const MEMORY_TICKS: u32 = 2;

/// What a member knows of its full disk.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct FullDisk {
    /// Since when there has been no room.
    since: Option<Instant>,
    /// How often it has laid its office down since then.
    laid_down: u32,
    /// How often in a row it has kept out of an election and then served nobody.
    abstained: u32,
    /// Until when it keeps out of elections.
    abstains_until: Option<Instant>,
    /// Until when it keeps out of the ensemble because it has no memory for more data.
    lacks_memory_until: Option<Instant>,
    /// Only for its log's sake: room there ends that.
    is_for_log: bool,
}

impl FullDisk {
    fn patience_ticks(&self) -> u32 {
        PATIENCE_TICKS.saturating_mul(PATIENCE_FACTOR.saturating_pow(self.laid_down)).min(PATIENCE_TICKS_MAX)
    }

    /// Until when it keeps out of the election that it could take part in.
    pub(super) fn abstains_until(&self) -> Option<Instant> {
        self.abstains_until.max(self.lacks_memory_until)
    }

    /// It serves, full or not.
    pub(super) fn served(&mut self) {
        self.abstained = 0;
    }

    /// Time has passed.
    pub(super) fn tick(&mut self, now: Instant) {
        self.abstains_until.take_if(|until| now >= *until);
        self.lacks_memory_until.take_if(|until| now >= *until);
    }
}

impl Replica {
    /// The log has said whether there is room.
    pub(in crate::replica) fn note_full_disk(&mut self, now: Now, full: bool) {
        let Some(ensemble) = self.ensemble.as_deref_mut() else { return };
        if full {
            ensemble.full_disk.since.get_or_insert(now.instant);
        } else if ensemble.full_disk.since.is_some() {
            let FullDisk { abstained, abstains_until, is_for_log, .. } = ensemble.full_disk;
            // A log that is opened anew, as after a leader's state that did not fit, has room until it tries: that is no reason to
            // vote (seed 875896).
            let abstains_until = abstains_until.filter(|_| !is_for_log);
            let lacks_memory_until = ensemble.full_disk.lacks_memory_until;
            ensemble.full_disk = FullDisk { abstained, abstains_until, lacks_memory_until, ..FullDisk::default() };
        }
    }

    /// Lays a leader's office down if its disk has been full for long enough, and others can lead.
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

    /// It has no role any more: with a full disk the next election is the others', unless its leader is known.
    pub(super) fn may_abstain(&mut self, now: Now) {
        let ensemble = self.ensemble.as_deref().expect("only members have a role");
        let has_vote = ensemble.options.membership.is_participant(ensemble.options.my_id);
        let FullDisk { since, abstains_until, .. } = ensemble.full_disk;
        if has_vote && since.is_some() && abstains_until.is_none() && ensemble.designated.is_none() {
            self.keep_out(now, true);
        }
    }

    /// Something else than the log has found no room, and it is about to stand down for that: it would be of no use as a leader, nor as
    /// a follower, whatever the log says.
    pub(super) fn abstain(&mut self, now: Now) {
        self.keep_out(now, false);
    }

    /// There is hardly any memory left. A learner leaves the ensemble, as it cannot refuse what the leader has decided.
    ///
    /// It comes back after a pause, because only the leader's transactions can delete znodes here. While it receives the leader's state it
    /// stays: the old state goes when the new one is there.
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
