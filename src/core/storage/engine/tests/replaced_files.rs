//! Tests of the files that the log core must keep. Learners may need old segments, so the log must retain them and stay
//! readable while it grows. When a leader's snapshot from an unrelated history replaces the local state, the files of
//! the replaced state must be kept too.

use super::*;
use crate::storage::log::read_between;

fn read(disk: &SimDisk, after: i64, through: i64) -> Result<Vec<i64>, StorageError> {
    let mut read = Vec::new();
    read_between(&mut disk.clone(), Zxid(after), Zxid(through), |records| {
        for record in records {
            assert_eq!(record.payload, payload(record.zxid.0));
            read.push(record.zxid.0);
        }
        true
    })?;
    Ok(read)
}

#[test]
fn a_part_of_the_log_is_read_while_it_grows() {
    let mut rig = Rig::new(options());
    for _ in 0..60 {
        rig.append(5);
        rig.settle();
    }
    // Leave a write in flight. The reader must ignore that write, and also any preallocated segment.
    rig.append(5);
    rig.core.step(&mut rig.disk);
    for (after, through) in [(0, 300), (0, 1), (7, 8), (99, 250), (298, 300)] {
        let records = read(&rig.disk, after, through).expect("the whole range is in the log");
        assert_eq!(records, (after + 1..=through).collect::<Vec<_>>(), "after {after} through {through}");
    }
    let mut pieces = 0;
    let ended = read_between(&mut rig.disk.clone(), Zxid(0), Zxid(300), |_| {
        pieces += 1;
        false
    });
    assert_eq!((ended, pieces), (Ok(()), 1), "reading stops when the callback returns false");
    rig.settle();
    let missing = read(&rig.disk, 299, 400).expect_err("the log ends before the range does");
    assert!(matches!(missing, StorageError::Missing { .. }), "{missing}");
}

/// Writes many records and then takes a snapshot, so that older segments become obsolete.
fn go_on(rig: &mut Rig) {
    for _ in 0..60 {
        rig.append(5);
        rig.settle();
    }
    rig.core.handle(Command::Snapshot(Box::new(Numbers { zxid: Zxid(rig.next - 1), given: 0 })));
    rig.settle();
}

#[test]
fn segments_needed_by_another_server_are_retained_until_released_or_the_disk_is_full() {
    for is_full in [false, true] {
        let mut rig = Rig::new(Options { snapshots_retained: 1, ..options() });
        rig.core.handle(Command::Keep(Some(Zxid(200))));
        go_on(&mut rig);
        go_on(&mut rig);
        assert_eq!(read(&rig.disk, 200, 600).map(|records| records.len()), Ok(400));
        read(&rig.disk, 0, 600).expect_err("segments that the other server already has are purged");
        if is_full {
            rig.disk.set_capacity(Some(0));
            while !rig.space().1 {
                rig.append(1);
                rig.settle();
            }
        } else {
            rig.core.handle(Command::Keep(None));
            go_on(&mut rig);
        }
        read(&rig.disk, 200, 600).expect_err("the segments are no longer retained");
    }
}

#[test]
fn the_log_measures_what_a_learner_lacks() {
    let mut rig = Rig::new(Options { snapshots_retained: 1, ..options() });
    rig.core.handle(Command::Keep(Some(Zxid(200))));
    go_on(&mut rig);
    go_on(&mut rig);
    assert_eq!((rig.core.bytes_after(Zxid(1)), rig.core.bytes_after(Zxid(600))), (None, Some(0)));
    let [long, half] = [200, 400].map(|after| rig.core.bytes_after(Zxid(after)).expect("it is kept"));
    assert!((long * 2 / 5..long * 3 / 5).contains(&half), "{half} of {long} bytes");
}

#[test]
fn a_member_keeps_as_much_log_as_its_snapshot_is_long_until_the_disk_is_full() {
    for keeps_log_for_learners in [false, true] {
        let mut rig = Rig::new(Options { snapshots_retained: 1, keeps_log_for_learners, ..options() });
        rig.core.handle(Command::Keep(Some(Zxid::ZERO)));
        go_on(&mut rig);
        go_on(&mut rig);
        rig.core.handle(Command::Keep(None));
        rig.core.snapshots.newest_len = rig.core.bytes_after(Zxid(300)).expect("it is kept");
        rig.core.choose_purge();
        rig.settle();
        assert_eq!(read(&rig.disk, 350, 600).is_ok(), keeps_log_for_learners);
        read(&rig.disk, 0, 600).expect_err("a snapshot is shorter than the whole log");
        rig.core.give_up(volume::GiveUp::LogForOthers(u64::MAX));
        rig.settle();
        read(&rig.disk, 350, 600).expect_err("the space is needed");
    }
}

/// A leader's snapshot that comes from an unrelated history. It contains none of the local data that it replaces.
struct Foreign(Numbers);

impl SnapshotSource for Foreign {
    fn info(&self) -> SnapshotInfo {
        self.0.info()
    }

    fn fill(&mut self, out: &mut Vec<u8>, budget: usize) -> u32 {
        self.0.fill(out, budget)
    }

    fn is_of_another_history(&self) -> bool {
        true
    }
}

#[test]
fn a_state_replaced_by_an_unrelated_history_is_kept_instead_of_an_earlier_state() {
    for is_foreign in [false, true] {
        let mut rig = Rig::new(options());
        rig.append(10);
        rig.settle();
        rig.core.handle(Command::Install { source: Box::new(Numbers { zxid: Zxid(50), given: 0 }), log_id: 5 });
        rig.settle();
        let numbers = Numbers { zxid: Zxid(20), given: 0 };
        let source: Box<dyn SnapshotSource> = if is_foreign { Box::new(Foreign(numbers)) } else { Box::new(numbers) };
        rig.core.handle(Command::Install { source, log_id: 6 });
        rig.settle();
        let snapshot = format!("{}{KEPT_SUFFIX}", snapshot_name(Zxid(50)));
        assert_eq!(rig.disk.files().contains_key(&snapshot), is_foreign);
        let reported = rig.reports.iter().filter(|report| matches!(report, Report::Kept { .. })).count();
        assert_eq!(reported, 1 + usize::from(is_foreign), "each kept state is reported");
        assert_eq!(rig.core.log_id(), 6);
    }
}
