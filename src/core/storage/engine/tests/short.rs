//! Tests that the log core creates shorter log files (segments) on a disk with little free space.

use super::*;
use crate::storage::log::format::{RECORD_HEADER_LEN, batch_cost};

/// Options with short segments. Typical records have up to 1000 bytes, and the longest allowed record has 60,000 bytes.
fn short() -> Options {
    Options { segment_len: 1 << 20, record_len_max: 60_000, usual_record_len: 1000, reserve: 8 << 10, ..options() }
        .checked()
}

fn on_disk_of(capacity: u64) -> Rig {
    let disk = SimDisk::new(7);
    disk.set_capacity(Some(capacity));
    Rig::over(disk, short())
}

fn tick(rig: &mut Rig) {
    rig.core.handle(Command::Tick);
    rig.settle();
}

fn append_one(rig: &mut Rig, len: usize) {
    let mut builder = BatchBuilder::new();
    builder.push(Zxid(rig.next), &Random::new(7).bytes(len));
    rig.next += 1;
    let batch = builder.finish().expect("one record");
    rig.cost += batch.cost();
    rig.core.handle(Command::Append(batch));
}

/// Lengths of the log's files.
fn segments(rig: &Rig) -> Vec<u64> {
    let mut disk = rig.disk.clone();
    let files = disk.list().expect("no fault").into_iter();
    files.filter(|file| segment_sequence(&file.name).is_some()).map(|file| file.len).collect()
}

/// Appends batches until no space is left, and returns their number.
fn fill(rig: &mut Rig) -> u32 {
    let mut batches = 0;
    loop {
        tick(rig);
        // Stop when the next batch might not fit into the space that the log core has granted. A batch of 3 records
        // needs less than 8 KiB.
        if rig.cost + (8 << 10) > rig.space().0 {
            assert!(rig.space().1, "space is available but was not granted");
            return batches;
        }
        rig.append(3);
        rig.settle();
        assert_eq!(rig.durable(), rig.next - 1, "all admitted records were written");
        batches += 1;
    }
}

#[test]
fn a_small_disk_gets_short_segments_and_purged_space_is_reused() {
    let mut rig = on_disk_of(400 << 10);
    assert!(fill(&mut rig) > 20);
    assert!(segments(&rig).len() > 4, "{:?}", segments(&rig));
    rig.check(rig.next - 1);
    // After a restart, recovery reads the existing short segments, even if the options now call for longer ones.
    for options in [short(), Options { usual_record_len: usize::MAX, ..short() }] {
        Rig::over(rig.disk.restart(), options).check(rig.next - 1);
    }
    rig.disk.set_capacity(Some(rig.disk.used() + (64 << 10)));
    for behind in [5, 1] {
        let zxid = Zxid(rig.next - behind);
        rig.core.handle(Command::Snapshot(Box::new(Numbers { zxid, given: zxid.0 - 10 })));
        rig.settle();
    }
    assert!(fill(&mut rig) > 10, "space purged after the snapshots is reused");
    rig.disk.set_capacity(None);
    fill_segments(&mut rig);
    assert!(segments(&rig).contains(&(1 << 20)), "with enough space, segments have their full length again");
}

fn fill_segments(rig: &mut Rig) {
    for _ in 0..60 {
        rig.append(9);
        tick(rig);
    }
}

#[test]
fn space_for_a_typical_record_is_granted_however_short_the_segments_are() {
    for capacity in (100..500).step_by(7) {
        let mut rig = on_disk_of(capacity << 10);
        loop {
            tick(&mut rig);
            let (admit_through, is_full) = rig.space();
            let wanted = batch_cost(1000 + RECORD_HEADER_LEN) + (8 << 10);
            if rig.cost + wanted > admit_through {
                assert!(is_full, "{capacity} KiB: a write would wait for ever");
                break;
            }
            append_one(&mut rig, 1000);
        }
        assert!(rig.next > 5, "{capacity} KiB");
    }
}

/// The log must accept an unusually long record, because another server may already have accepted it.
#[test]
fn a_record_that_is_longer_than_usual_gets_a_segment_that_is_long_enough() {
    let mut rig = on_disk_of(600 << 10);
    for _ in 0..5 {
        append_one(&mut rig, 60_000);
        append_one(&mut rig, 500);
        tick(&mut rig);
        assert_eq!(rig.durable(), rig.next - 1);
    }
    rig.disk.set_capacity(Some(rig.disk.used()));
    let before = rig.durable();
    (0..4).for_each(|_| append_one(&mut rig, 60_000));
    (0..5).for_each(|_| tick(&mut rig));
    assert!(rig.durable() < rig.next - 1 && !rig.core.has_ended(), "the log waits for disk space");
    let mut closing = Rig::over(rig.disk.restart(), short());
    (0..4).for_each(|_| append_one(&mut closing, 60_000));
    closing.settle();
    closing.core.handle(Command::Tick);
    closing.core.handle(Command::Close);
    closing.settle();
    assert_eq!(closing.reports.last(), Some(&Report::Closed), "a server can shut down meanwhile");
    rig.disk.set_capacity(None);
    tick(&mut rig);
    assert_eq!(rig.durable(), rig.next - 1);
    assert!(rig.durable() >= before + 4);
}
