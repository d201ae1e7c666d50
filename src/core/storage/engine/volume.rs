//! Decides how the room on the volume is used. [`Volume::plan`] is pure, and nothing else judges the free space.
//!
//! 1. **The floor** is the next snapshot and a quarter more. The log leaves it free, because only a snapshot lets a
//!    purge free the log.
//! 2. **Files are given up** in one order ([`GiveUp`]), while less is free than the floor and two shortest segments.
//!    The retained snapshots go only if the floor needs their space, or if the next segment does and no snapshot is coming.
//! 3. **A snapshot is due** when the log since the last one exceeds both one snapshot and half of the spare space.
//!    It is due at once if the log cannot grow without it.
//! 4. **The disk is full** if none of that can make room for another segment.
//! 5. **A learner** that has missed more than the spare space takes the leader's snapshot ([`Room::prefers_snapshot`]).
//!
//! Without purging, there is no floor, and the room causes no snapshot.

use super::interface::{Options, Room, RoomState};

/// If other programs have taken the floor, the log goes on until it has this many snapshots' length, and as many shortest
/// segments. The smallest volume of "Sizing" then still has room for a snapshot when those programs have left.
const LOG_WITHOUT_FLOOR: u64 = 4;

/// The free space, and the sizes of the server's files, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Volume {
    /// The free space for the log, or `u64::MAX` if it is unknown.
    pub(super) free: u64,
    /// The free space for snapshots, if they have a volume of their own.
    pub(super) elsewhere: Option<u64>,
    /// What the running purge has yet to free.
    pub(super) purging: u64,
    /// The files of each step of [`GiveUp`].
    pub(super) obsolete: Files,
    pub(super) for_others: u64,
    pub(super) leftovers: Files,
    pub(super) older: Files,
    /// Whether the newest snapshot, which replaces the `older` files, has just been read back.
    pub(super) is_read_back: bool,
    /// The newest snapshot, and the full segments after it. Only the next snapshot can free them.
    pub(super) newest: Files,
    /// About how long the next snapshot is, and how much of it is written.
    pub(super) snapshot_len: u64,
    pub(super) snapshot_written: u64,
    /// Whether the next segment is allocated, or can wait for a snapshot whose purge frees the oldest files anyway.
    pub(super) has_next: bool,
    /// Whether records that the log has accepted wait for a segment, and no snapshot is under way.
    pub(super) is_stuck: bool,
}

/// The bytes of some files, by their folder.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Files {
    pub(super) log: u64,
    pub(super) snapshots: u64,
}

impl Files {
    pub(super) const fn total(self) -> u64 {
        self.log + self.snapshots
    }
}

/// What to give up next, in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum GiveUp {
    /// The files that a leader's snapshot has replaced, and snapshots beyond the retained ones.
    Obsolete,
    /// This many bytes of the log that is kept only for learners or for the archive.
    LogForOthers(u64),
    /// Damaged files whose data is elsewhere, and the snapshot that waits for the archive.
    Leftovers,
    /// Nothing yet: the newest snapshot must first prove sound.
    AfterReadBack,
    /// The log before the oldest snapshot.
    OldestLog,
    OldestSnapshot,
}

/// The decisions for one [`Volume`].
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Plan {
    /// The length of the next segment, or `None` if it would take the floor.
    pub(super) segment_len: Option<u64>,
    /// What must prove to be free beside that segment, because giving up files could not make up for a hidden limit.
    pub(super) unproven: u64,
    pub(super) give_up: Option<GiveUp>,
    /// Whether more space would change something. A purge then does not pause.
    pub(super) is_short: bool,
    /// The state of the log if it gets no segment now.
    pub(super) without_segment: RoomState,
    /// Whether a snapshot is then due at once.
    pub(super) wants_snapshot: bool,
    /// See [`Room`] for these.
    pub(super) spare: u64,
    pub(super) spare_for_snapshots: u64,
    pub(super) interval: u64,
    pub(super) snapshot_room: u64,
}

impl Volume {
    pub(super) fn plan(&self, options: &Options) -> Plan {
        let (shortest, purges) = (options.segment_len_min(), options.snapshots_retained > 0);
        let is_apart = self.elsewhere.is_some();
        let beside_log = |files: Files| files.log + if is_apart { 0 } else { files.snapshots };
        let unneeded = self.purging + beside_log(self.obsolete) + self.for_others + beside_log(self.leftovers);
        let reachable = self.free.saturating_add(unneeded + beside_log(self.older));
        let old_snapshots = self.obsolete.snapshots + self.leftovers.snapshots + self.older.snapshots;
        let snapshot_room = self.elsewhere.map_or(reachable, |free| free.saturating_add(old_snapshots));
        let snapshot_room = snapshot_room.saturating_add(self.snapshot_written);
        let can_snapshot = purges && snapshot_room >= self.snapshot_len;

        let next_snapshot = (self.snapshot_len + self.snapshot_len / 4).saturating_sub(self.snapshot_written);
        let is_log_long = self.newest.log > LOG_WITHOUT_FLOOR * (self.snapshot_len + shortest);
        let floor = if !is_apart && (can_snapshot || purges && is_log_long) { next_snapshot } else { 0 };
        let kept_free = if self.is_stuck { 0 } else { floor };
        let above_floor = self.free.saturating_sub(kept_free);
        let has_segment = kept_free == 0 || above_floor >= shortest;
        let segment_len = options.segment_len_within(above_floor);

        let wanted = floor + 2 * shortest;
        let needed = floor + if self.has_next { 0 } else { shortest };
        let lacks_elsewhere =
            self.elsewhere.is_some_and(|free| free.saturating_add(self.snapshot_written) < self.snapshot_len);
        let frees_log = can_snapshot && self.newest.log > 0;
        // The next snapshot takes its space for good, and the one after it needs a floor too.
        let two_snapshots = if is_apart { 0 } else { next_snapshot + self.snapshot_len };
        let without_segment = if reachable >= floor + shortest {
            RoomState::Ok
        } else if frees_log && reachable.saturating_add(beside_log(self.newest)) >= two_snapshots + shortest {
            RoomState::AwaitsSnapshot
        } else {
            RoomState::Full
        };
        let spare = self.free.saturating_add(unneeded).saturating_sub(wanted);
        // A long segment must not be the last one, because a purge frees only full segments.
        let beside_segment = kept_free + if purges && segment_len > shortest { segment_len } else { 0 };
        Plan {
            segment_len: has_segment.then_some(segment_len),
            unproven: beside_segment.saturating_sub(unneeded + beside_log(self.older)),
            give_up: self.next_to_give_up(wanted, needed, lacks_elsewhere),
            is_short: self.free < wanted || lacks_elsewhere || purges && !can_snapshot,
            without_segment,
            wants_snapshot: frees_log && without_segment != RoomState::Ok,
            spare,
            spare_for_snapshots: self.elsewhere.map_or(spare, |free| free.saturating_sub(next_snapshot)),
            // The lower bounds keep a nearly full disk from causing snapshots without rest.
            interval: if can_snapshot { (spare / 2).max(self.snapshot_len).max(shortest / 8) } else { u64::MAX },
            // The caller may know of a shorter snapshot than the leader's, which has failed.
            snapshot_room: if snapshot_room >= self.snapshot_len { snapshot_room } else { 0 },
        }
    }

    /// The volume of the log should have `wanted` bytes free. The retained files go only for the `needed` ones.
    fn next_to_give_up(&self, wanted: u64, needed: u64, lacks_elsewhere: bool) -> Option<GiveUp> {
        let helps = |files: Files, goal: u64| {
            let (lacks, is_apart) = (self.free < goal, self.elsewhere.is_some());
            lacks && files.log > 0 || files.snapshots > 0 && if is_apart { lacks_elsewhere } else { lacks }
        };
        [
            (helps(self.obsolete, wanted), GiveUp::Obsolete),
            (self.free < wanted && self.for_others > 0, GiveUp::LogForOthers(wanted.saturating_sub(self.free))),
            (helps(self.leftovers, wanted), GiveUp::Leftovers),
            (helps(self.older, needed) && !self.is_read_back, GiveUp::AfterReadBack),
            (self.free < needed && self.older.log > 0, GiveUp::OldestLog),
            (helps(self.older, needed), GiveUp::OldestSnapshot),
        ]
        .into_iter()
        .find_map(|(is_next, step)| is_next.then_some(step))
    }
}

impl Room {
    /// Whether a snapshot of `len` bytes fits, if all other files that may go are given up.
    #[must_use]
    pub const fn takes_snapshot(&self, len: u64) -> bool {
        self.snapshot_room >= len
    }

    /// Whether the log can count on space for this many bytes beyond its grant, without a snapshot.
    #[must_use]
    pub const fn takes_backlog(&self, bytes: u64) -> bool {
        bytes <= self.spare
    }

    /// Whether a learner should take the leader's snapshot, which frees its whole log. It would otherwise have to log
    /// `missed` bytes before it can take one of its own.
    #[must_use]
    pub fn prefers_snapshot(&self, missed: u64) -> bool {
        self.snapshot_len.is_some_and(|len| {
            let is_shorter = missed > len.max(self.reserve) || self.state != RoomState::Ok;
            self.takes_snapshot(len) && !self.takes_backlog(missed) && is_shorter
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// The shortest segment has a little more than 8 MiB.
    fn options() -> Options {
        Options { usual_record_len: 2 << 20, reserve: 4 << 20, ..Options::default() }
    }

    fn with(free: u64, snapshot_len: u64, recent_log: u64) -> Volume {
        let newest = Files { log: recent_log * MIB, snapshots: 0 };
        Volume { free: free * MIB, snapshot_len: snapshot_len * MIB, newest, ..Volume::default() }
    }

    #[test]
    fn the_log_leaves_the_floor_free_unless_it_is_lost_already() {
        let has_segment = |volume: Volume| volume.plan(&options()).segment_len.is_some();
        assert!(has_segment(with(34, 20, 50)) && !has_segment(with(33, 20, 50)));
        assert!(has_segment(with(19, 20, 50)), "no snapshot fits anyway");
        assert!(!has_segment(with(19, 20, 120)), "none would fit when the other programs have left");
        assert!(has_segment(Volume { elsewhere: Some(20 * MIB), ..with(9, 20, 120) }));
        assert!(with(33, 20, 50).plan(&Options { snapshots_retained: 0, ..options() }).segment_len.is_some());
    }

    #[test]
    fn only_a_snapshot_that_makes_room_for_a_segment_is_awaited() {
        let state = |volume: Volume| volume.plan(&options()).without_segment;
        assert_eq!(state(with(30, 20, 50)), RoomState::AwaitsSnapshot);
        assert_eq!([with(30, 20, 9), with(30, 20, 0), with(1, 4, 9)].map(state), [RoomState::Full; 3]);
        assert_eq!(state(Volume { for_others: 9 * MIB, ..with(30, 20, 0) }), RoomState::Ok);
    }

    #[test]
    fn the_room_causes_only_snapshots_that_can_free_space_and_none_without_rest() {
        let interval = |volume: Volume| volume.plan(&options()).interval / MIB;
        assert_eq!([with(242, 20, 0), with(50, 20, 0), with(19, 20, 0)].map(interval), [100, 20, u64::MAX / MIB]);
        assert_eq!(with(242, 20, 0).plan(&Options { snapshots_retained: 0, ..options() }).interval, u64::MAX);
    }

    #[test]
    fn files_are_given_up_in_one_order() {
        use GiveUp::{AfterReadBack, Leftovers, LogForOthers, Obsolete, OldestLog, OldestSnapshot};
        let (some, none) = (Files { log: MIB, snapshots: MIB }, Files::default());
        let mut volume = Volume { obsolete: some, for_others: MIB, leftovers: some, older: some, ..with(0, 0, 0) };
        let mut steps = Vec::new();
        while let Some(step) = volume.plan(&options()).give_up {
            match step {
                Obsolete => volume.obsolete = none,
                LogForOthers(_) => volume.for_others = 0,
                Leftovers => volume.leftovers = none,
                AfterReadBack => volume.is_read_back = true,
                OldestLog => volume.older.log = 0,
                OldestSnapshot => volume.older = none,
            }
            steps.push(step);
        }
        let lacking = 2 * options().segment_len_min();
        assert_eq!(steps, [Obsolete, LogForOthers(lacking), Leftovers, AfterReadBack, OldestLog, OldestSnapshot]);
    }
}
