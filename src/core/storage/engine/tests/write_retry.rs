//! Tests of log writes that fail because the disk is full. On a copy-on-write file system, this can happen even if the
//! blocks are preallocated.

use super::*;
use crate::ids::Epoch;
use crate::storage::epochs::EpochChange;

/// Returns a rig whose copy-on-write disk is full. The log has a zero-filled segment, but on such a disk even
/// overwriting the zeros needs free space.
fn full() -> Rig {
    let mut rig = Rig::new(options());
    rig.disk.set_copies_on_write(true);
    while rig.core.segments.in_use.len() < 2 {
        rig.append(3);
        rig.settle();
    }
    rig.disk.set_capacity(Some(rig.disk.used()));
    rig
}

fn tick(rig: &mut Rig) {
    rig.core.handle(Command::Tick);
    rig.settle();
}

/// Checks recovery after a power failure or a kill. The recovered log must hold all durable records. After them, it may
/// also hold records whose write failed for lack of space. Those records must be in order too.
fn check_images(rig: &Rig) {
    let images = (0..12).map(|seed| rig.disk.crash_image(seed)).chain([rig.disk.restart()]);
    for image in images {
        let (tail, records) = tail_of(&image, Zxid::ZERO).expect("a valid log");
        assert!((rig.durable()..rig.next).contains(&tail.end.zxid.0), "{} of {}", tail.end.zxid, rig.durable());
        assert!(records.iter().all(|(zxid, bytes)| *bytes == payload(zxid.0)));
        let mut again = Rig::over(image, options());
        again.append(5);
        again.settle();
        again.check(again.next - 1);
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn admitted_records_use_the_space_of_the_next_segment_on_a_full_disk() {
    let mut rig = full();
    let mut refused = 0;
    while refused < 3 {
        // Append only if the granted space can hold another batch of 3 records, which needs less than 8 KiB.
        if rig.cost + (8 << 10) > rig.space().0 {
            tick(&mut rig);
            refused += u32::from(rig.space().1);
            continue;
        }
        rig.append(3);
        rig.settle();
        assert_eq!(rig.durable(), rig.next - 1, "all admitted records were written");
        check_images(&rig);
    }
    rig.disk.set_capacity(None);
    tick(&mut rig);
    let (admit_through, is_full) = rig.space();
    assert!(!is_full && admit_through > rig.cost + (32 << 10));
    rig.append(20);
    rig.settle();
    rig.check(rig.next - 1);
}

#[test]
fn a_frame_waits_for_disk_space_and_the_log_stays_recoverable_meanwhile() {
    let mut rig = full();
    let before = rig.durable();
    rig.disk.set_capacity(Some(0));
    for _ in 0..4 {
        rig.append(3);
        tick(&mut rig);
        assert_eq!(rig.durable(), before, "nothing is acknowledged that is not durable");
        assert!(!rig.core.has_ended());
        check_images(&rig);
    }
    rig.disk.set_capacity(None);
    tick(&mut rig);
    assert_eq!(rig.durable(), before + 12);
    rig.check(before + 12);
}

#[test]
fn a_server_shuts_down_cleanly_while_a_frame_waits_for_disk_space() {
    let mut rig = full();
    let before = rig.durable();
    rig.disk.set_capacity(Some(0));
    rig.append(3);
    rig.settle();
    rig.core.handle(Command::Close);
    rig.settle();
    assert_eq!(rig.reports.last(), Some(&Report::Closed));
    assert_eq!(rig.durable(), before);
    check_images(&rig);
}

/// When the disk is too full for a write, the log core deletes files that it would normally keep. These include the
/// files of an old state that a leader's snapshot has replaced. They also include old log segments that other servers
/// may still need.
#[test]
fn kept_files_are_removed_while_a_frame_waits_for_disk_space() {
    let mut rig = Rig::new(Options { snapshots_retained: 1, ..options() });
    rig.append(30);
    rig.settle();
    rig.core.handle(Command::Install { source: Box::new(Numbers { zxid: Zxid(100), given: 0 }), log_id: 5 });
    rig.settle();
    rig.count_anew();
    rig.next = 101;
    rig.disk.set_copies_on_write(true);
    rig.core.handle(Command::Keep(Some(Zxid(100))));
    while rig.core.segments.in_use.len() < 2 {
        rig.append(3);
        rig.settle();
    }
    let before = rig.durable();
    let kept = |rig: &Rig| rig.disk.files().into_keys().filter(|name| name.ends_with(KEPT_SUFFIX)).count();
    assert!(kept(&rig) > 0);
    rig.disk.set_capacity(Some(0));
    rig.append(3);
    (0..10).for_each(|_| tick(&mut rig));
    assert_eq!((rig.durable(), kept(&rig)), (before, 0));
}

/// Seed 1100735 of the simulator: the only voter took its log for lost, and began a second timeline.
#[test]
fn no_current_epoch_is_saved_before_the_first_segment_exists() {
    let disk = SimDisk::new(7);
    disk.set_capacity(Some(32 << 10));
    let mut rig = Rig::over(disk, options());
    let change = EpochChange { accepted: Some(Epoch(1)), current: Some(Epoch(1)), ..EpochChange::default() };
    for has_space in [false, true] {
        tick(&mut rig);
        rig.core.handle(Command::SaveEpochs(change.clone()));
        rig.settle();
        assert_eq!(rig.reports.iter().any(|report| matches!(report, Report::EpochsSaved)), has_space);
        rig.disk.set_capacity(None);
    }
}

/// Otherwise a member that has filled a limit which its file system does not show could never join again.
#[test]
fn the_epochs_use_the_space_of_the_next_segment_on_a_full_disk() {
    let mut rig = full();
    for epoch in 1..4 {
        rig.reports.clear();
        rig.core.handle(Command::SaveEpochs(EpochChange { accepted: Some(Epoch(epoch)), ..EpochChange::default() }));
        rig.settle();
        assert!(rig.reports.iter().any(|report| matches!(report, Report::EpochsSaved)), "epoch {epoch}");
        tick(&mut rig);
    }
    check_images(&rig);
}
