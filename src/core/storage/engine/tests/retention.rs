//! Tests purging from outside, as `zoo-server purge` does it.

use super::*;
use crate::storage::disk::FileEntry;
use crate::storage::retention::{PurgePlan, plan_purge};

/// Appends about a segment of records, and writes a snapshot. Returns its zxid.
fn grow(rig: &mut Rig) -> Zxid {
    for _ in 0..11 {
        rig.append(3);
        rig.settle();
    }
    let zxid = Zxid(rig.next - 1);
    rig.core.handle(Command::Snapshot(Box::new(Numbers { zxid, given: 0 })));
    rig.settle();
    zxid
}

fn retaining(snapshots_retained: usize) -> Rig {
    Rig::new(Options { snapshots_retained, ..options() })
}

fn plan(disk: &SimDisk) -> Result<PurgePlan, StorageError> {
    plan_purge(&mut disk.clone(), &mut disk.clone(), 3, None)
}

fn names(disk: &SimDisk) -> Vec<String> {
    disk.files().into_keys().collect()
}

#[test]
fn a_purge_from_outside_leaves_the_same_files_as_autopurge() {
    // `both` keeps more snapshots itself, so its own purge meets files that are gone already.
    let (mut inside, mut outside, mut both) = (retaining(3), retaining(0), retaining(5));
    for _ in 0..9 {
        let newest = grow(&mut inside);
        for rig in [&mut outside, &mut both] {
            grow(rig);
            plan(&rig.disk).expect("a valid folder").files.iter().for_each(|file| rig.disk.lose(&file.name));
            assert_eq!(names(&rig.disk), names(&inside.disk), "after {newest}");
            assert!(!rig.core.has_ended(), "{:?}", rig.last_report());
        }
    }
    assert!(!names(&outside.disk).contains(&segment_name(3)), "{:?}", names(&outside.disk));
}

#[test]
fn corrupted_snapshots_do_not_count_as_retained() {
    let mut rig = retaining(0);
    let zxids: Vec<Zxid> = (0..6).map(|_| grow(&mut rig)).collect();
    for &zxid in &zxids[4..] {
        rig.disk.damage(&snapshot_name(zxid), |bytes| bytes[BLOCK_LEN + 100] ^= 1);
    }
    let plan = plan(&rig.disk).expect("a valid log");
    assert_eq!(plan.unusable.len(), 2);
    assert_eq!(plan.files.iter().filter_map(|file| snapshot_zxid(&file.name)).collect::<Vec<_>>(), [zxids[0]]);
    plan.files.iter().for_each(|file| rig.disk.lose(&file.name));
    assert_eq!(rig.records(zxids[1]), (zxids[1].0 + 1..rig.next).collect::<Vec<_>>());
}

#[test]
fn nothing_is_purged_if_the_log_is_elsewhere_or_has_a_gap() {
    let mut rig = retaining(0);
    (0..5).for_each(|_| _ = grow(&mut rig));
    let without_log = plan_purge(&mut rig.disk.clone(), &mut SimDisk::new(1), 3, None).expect("readable");
    assert_eq!((without_log.files.len(), without_log.unusable.len()), (0, 5));

    let (needed, _) = *rig.core.segments.in_use.last().expect("a segment");
    for _ in 0..40 {
        rig.append(3);
        rig.settle();
    }
    rig.disk.lose(&segment_name(needed));
    assert!(matches!(plan(&rig.disk), Err(StorageError::Missing { .. })));
}

#[test]
fn a_purge_keeps_the_history_that_the_archive_lacks() {
    let mut rig = retaining(0);
    let zxids: Vec<Zxid> = (0..7).map(|_| grow(&mut rig)).collect();
    let plan = plan_purge(&mut rig.disk.clone(), &mut rig.disk.clone(), 3, Some(zxids[2])).expect("a valid log");
    let snapshots = |files: &[FileEntry]| files.iter().filter_map(|file| snapshot_zxid(&file.name)).collect::<Vec<_>>();
    assert_eq!([snapshots(&plan.files), snapshots(&plan.held)], [&zxids[..2], &zxids[2..4]]);
    assert!(plan.files.iter().any(|file| file.name.starts_with("log.")), "{plan:?}");
    plan.files.iter().for_each(|file| rig.disk.lose(&file.name));
    assert_eq!(rig.records(zxids[2]), (zxids[2].0 + 1..rig.next).collect::<Vec<_>>());
}
