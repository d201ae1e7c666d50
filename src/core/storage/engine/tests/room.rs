//! Tests how the log core measures the room on its volume, and makes room before it runs out.

use super::*;
use crate::storage::sim_disk::{Shown, Volumes};

const CAPACITY: u64 = 2 << 20;

fn rig_with(options: Options) -> Rig {
    let disk = SimDisk::new(7);
    disk.set_capacity(Some(CAPACITY));
    Rig::over(disk, options)
}

/// Appends some segments of records, and then takes a snapshot.
fn go_on(rig: &mut Rig) {
    for _ in 0..20 {
        rig.append(1);
        rig.core.handle(Command::Tick);
        rig.settle();
    }
    let zxid = Zxid(rig.next - 1);
    rig.core.handle(Command::Snapshot(Box::new(Numbers { zxid, given: zxid.0 - 10 })));
    rig.settle();
}

fn room(rig: &Rig) -> Room {
    let room = |report: &Report| if let Report::Room(room) = report { Some(*room) } else { None };
    rig.reports.iter().rev().find_map(room).expect("the disk tells its free space")
}

#[test]
fn log_that_is_kept_for_others_counts_as_room_and_goes_before_the_disk_is_full() {
    let hold = Hold { after: Zxid::ZERO, bytes_max: u64::MAX, snapshot: None };
    for keep in [Command::Keep(Some(Zxid::ZERO)), Command::Hold(hold)] {
        let mut rig = rig_with(options());
        rig.core.handle(keep);
        (0..60).for_each(|_| go_on(&mut rig));
        let is_trouble = |it: &&Report| {
            matches!(it, Report::Room(Room { state: RoomState::Full, .. }) | Report::SnapshotFailed { .. })
        };
        assert_eq!(rig.reports.iter().find(is_trouble), None);
        assert!(rig.disk.used() > CAPACITY * 3 / 4, "only {} bytes are kept", rig.disk.used());
        assert!(room(&rig).snapshot_room > CAPACITY * 3 / 4, "{:?}", room(&rig));
    }
}

#[test]
fn a_volume_that_filled_without_purging_is_freed_once_purging_is_on() {
    let mut rig = rig_with(Options { snapshots_retained: 0, ..options() });
    (0..10).for_each(|_| go_on(&mut rig));
    assert_eq!((room(&rig).snapshot_len, rig.core.snapshots().len()), (None, 10));
    let (disk, used) = (rig.disk.restart(), rig.disk.used());
    disk.set_capacity(Some(used));
    let mut rig = Rig::over(disk, of_one_length(options()));
    rig.core.handle(Command::Tick);
    rig.settle();
    assert!(rig.disk.used() < used / 2, "{} of {used} bytes are left", rig.disk.used());
}

#[test]
fn a_disk_does_not_count_as_full_while_a_purge_makes_room() {
    let mut rig = rig_with(options());
    rig.core.handle(Command::Keep(Some(Zxid::ZERO)));
    (0..10).for_each(|_| go_on(&mut rig));
    // No tick comes, so the next allocation fails.
    rig.disk.set_capacity(Some(rig.disk.used()));
    for _ in 0..20 {
        rig.append(1);
        rig.settle();
    }
    assert!(rig.disk.history().iter().any(|line| line.contains(".purged")));
    assert!(!rig.reports.iter().any(|report| matches!(report, Report::Room(Room { state: RoomState::Full, .. }))));
    assert_eq!(rig.durable(), rig.next - 1);
}

/// Another program takes all free space, and goes on taking what the log core frees.
fn squeeze(rig: &mut Rig) {
    rig.disk.set_capacity(Some(0));
    rig.core.handle(Command::Tick);
    rig.settle();
}

#[test]
fn older_snapshots_give_way_to_the_newest_and_its_log_unless_purging_is_off() {
    for (snapshots_retained, left) in [(3, 1), (0, 3)] {
        let mut rig = rig_with(Options { snapshots_retained, ..options() });
        (0..3).for_each(|_| go_on(&mut rig));
        let newest = Zxid(rig.next - 1);
        for _ in 0..20 {
            rig.append(1);
            rig.settle();
        }
        let used = rig.disk.used();
        (0..2).for_each(|_| squeeze(&mut rig));
        assert_eq!((rig.core.snapshots().len(), rig.core.snapshots().last()), (left, Some(&newest)));
        assert_eq!(rig.reports.iter().filter(|report| matches!(report, Report::GivingUp { .. })).count(), 3 - left);
        assert_eq!(rig.disk.used() < used * 2 / 3, left == 1, "{} of {used} bytes are left", rig.disk.used());
        assert_eq!(rig.records(newest), (newest.0 + 1..rig.next).collect::<Vec<_>>());
    }
}

#[test]
fn no_snapshot_gives_way_to_one_that_is_damaged() {
    let mut rig = rig_with(Options { snapshots_retained: 3, ..options() });
    (0..3).for_each(|_| go_on(&mut rig));
    let [oldest, older, newest] = rig.core.snapshots().try_into().expect("three snapshots");
    rig.disk.rot(&snapshot_name(newest), BLOCK_LEN + 100, 1);
    squeeze(&mut rig);
    assert!(rig.reports.iter().any(|report| matches!(report, Report::Scrub(ScrubEvent::Damaged { .. }))));
    assert_eq!(rig.core.snapshots()[..2], [oldest, older]);
    assert_eq!(rig.records(oldest), (oldest.0 + 1..rig.next).collect::<Vec<_>>());
}

#[test]
fn a_purge_outlasts_a_reload() {
    let mut rig = rig_with(Options { snapshots_retained: 0, ..options() });
    (0..3).for_each(|_| go_on(&mut rig));
    let mut rig = Rig::over(rig.disk.restart(), Options { snapshots_retained: 1, ..options() });
    rig.settle();
    rig.disk.set_capacity(Some(rig.disk.used()));
    for command in [Command::Tick, Command::Unload, Command::Truncate { to: Zxid::MAX }] {
        rig.core.handle(command);
    }
    // A server drops the core as soon as it has reported.
    rig.core.step(&mut rig.disk);
    assert!(std::iter::from_fn(|| rig.core.poll_report()).any(|report| matches!(report, Report::Truncated { .. })));
    let files = rig.disk.list().expect("the simulated disk lists its files");
    let snapshots: Vec<_> = files.iter().filter_map(|file| snapshot_zxid(&file.name)).collect();
    assert_eq!(snapshots, [Zxid(rig.next - 1)]);
}

#[test]
fn nothing_is_given_up_for_a_quota_that_is_gone() {
    let quota = |log| Volumes { log, snapshots: None, shown: Shown::Plenty };
    let mut rig = Rig::new(options());
    rig.disk.set_volumes(quota(CAPACITY / 4));
    rig.core.handle(Command::Keep(Some(Zxid::ZERO)));
    (0..10).for_each(|_| go_on(&mut rig));
    assert!(LogIndex::read(&mut rig.disk).expect("a log").reaches_back_to() > Some(Zxid::ZERO), "the quota was met");
    rig.disk.set_volumes(quota(100 * CAPACITY));
    let held = Zxid(rig.next - 1);
    rig.core.handle(Command::Hold(Hold { after: held, bytes_max: u64::MAX, snapshot: None }));
    // Without a snapshot, nothing but the need for room makes the log try the limit again.
    for _ in 0..5 {
        for _ in 0..400 {
            rig.append(1);
            rig.settle();
        }
        go_on(&mut rig);
    }
    assert_eq!(rig.records(held), (held.0 + 1..rig.next).collect::<Vec<_>>());
}
