//! Tests that the scrub finds and repairs damage which changes neither a length nor a modification time.

use std::time::Duration;

use super::lost::{member_with, offer, recovered, run_checked, saved_epochs};
use super::*;
use crate::storage::damaged::damaged_name;
use crate::storage::disk::Took;
use crate::storage::log::format::{FRAME_HEADER_LEN, FrameHeader, KIND_COMPRESSED};
use crate::storage::log::marker::MARKER_NAME;

const HOUR: Duration = Duration::from_secs(3600);

/// A member's log core, and its clock.
struct Scrubbed {
    rig: Rig,
    now: Instant,
}

impl Scrubbed {
    fn new() -> Self {
        let rig = member_with(Options { scrub_interval: Some(24 * HOUR), ..options() });
        let mut scrubbed = Self { rig, now: Instant(1) };
        scrubbed.wait(Duration::ZERO);
        scrubbed
    }

    fn wait(&mut self, time: Duration) {
        self.now = self.now + time;
        self.rig.core.set_time(self.now);
        self.rig.core.handle(Command::Tick);
        run_checked(&mut self.rig, "scrub");
    }

    /// Takes the events so far, and returns the damaged files, the repaired files and the number of passes.
    fn findings(&mut self) -> (Vec<String>, Vec<String>, usize) {
        let (mut damaged, mut repaired, mut passes) = (Vec::new(), Vec::new(), 0);
        for report in self.rig.reports.drain(..) {
            match report {
                Report::Scrub(ScrubEvent::Damaged { error }) => damaged.push(error.file().to_owned()),
                Report::Scrub(ScrubEvent::Repaired { file }) => repaired.push(file),
                Report::Scrub(ScrubEvent::Finished { .. }) => passes += 1,
                Report::Files(FileEvent::Lost { files }) => assert_eq!(files, []),
                Report::Scrub(ScrubEvent::Skipped { error }) | Report::Failed(error) => panic!("{error}"),
                _ => {}
            }
        }
        damaged.sort_unstable();
        repaired.sort_unstable();
        (damaged, repaired, passes)
    }

    /// Each file that holds data, and the length of the blocks that it uses.
    fn files(&self) -> Vec<(String, usize)> {
        let used = |bytes: &[u8]| Some((bytes.iter().rposition(|byte| *byte != 0)? + 1).next_multiple_of(BLOCK_LEN));
        let files = self.rig.disk.files().into_iter().filter(|(name, _)| name != MARKER_NAME);
        files.filter_map(|(name, bytes)| Some((name, used(&bytes)?))).collect()
    }

    fn assert_recovers(&self) {
        assert_eq!(recovered(&self.rig.disk.crash_image(1)), Ok((self.rig.next - 1, saved_epochs())));
    }
}

#[test]
fn passes_keep_their_interval_and_change_no_intact_file() {
    let mut scrubbed = Scrubbed::new();
    let before = scrubbed.rig.disk.files();
    for (time, passes) in [(HOUR / 12, 0), (HOUR / 12, 1), (23 * HOUR, 0), (HOUR, 1)] {
        scrubbed.wait(time);
        assert_eq!(scrubbed.findings(), (Vec::new(), Vec::new(), passes));
    }
    assert!(scrubbed.rig.disk.files() == before);
}

#[test]
fn a_pass_reads_compressed_frames_and_finds_their_damage() {
    let mut scrubbed = Scrubbed::new();
    let end = scrubbed.rig.core.frames.end;
    let slow = Took { write: Some(Duration::from_millis(10)), sync: None };
    (0..10).for_each(|_| scrubbed.rig.core.compressing.record_write(4096, slow));
    scrubbed.rig.append(24);
    scrubbed.wait(HOUR);
    assert_eq!(scrubbed.findings(), (Vec::new(), Vec::new(), 1));
    let name = segment_name(end.sequence);
    let frame = end.offset as usize;
    assert_eq!(
        FrameHeader::decode(&scrubbed.rig.disk.files()[&name][frame..]).map(|it| it.kind),
        Some(KIND_COMPRESSED)
    );
    scrubbed.rig.disk.rot(&name, frame + FRAME_HEADER_LEN + 30, 1);
    scrubbed.wait(24 * HOUR);
    assert_eq!(scrubbed.findings(), (vec![name.clone()], vec![name], 1));
    scrubbed.assert_recovers();
}

#[test]
fn one_pass_finds_and_repairs_any_flipped_bit() {
    let mut random = Random::new(5);
    for round in 0..if cfg!(debug_assertions) { 18 } else { 900 } {
        let mut scrubbed = Scrubbed::new();
        let files = scrubbed.files();
        let (name, len) = files[round % files.len()].clone();
        scrubbed.rig.disk.rot(&name, random.index(len), 1 << random.index(8));
        scrubbed.wait(HOUR);
        assert_eq!(scrubbed.findings(), (vec![name.clone()], vec![name.clone()], 1));
        assert!(name.starts_with("epochs") || scrubbed.rig.disk.files().contains_key(&damaged_name(&name)), "{name}");
        scrubbed.assert_recovers();
        scrubbed.rig.append(1);
        scrubbed.wait(24 * HOUR);
        assert_eq!((scrubbed.rig.durable(), scrubbed.findings()), (71, (Vec::new(), Vec::new(), 1)), "{name}");
    }
}

#[test]
fn one_pass_repairs_all_files_at_once() {
    let mut scrubbed = Scrubbed::new();
    let names: Vec<String> = scrubbed.files().into_iter().map(|(name, _)| name).collect();
    names.iter().for_each(|name| scrubbed.rig.disk.rot(name, 100, 1));
    scrubbed.now = scrubbed.now + HOUR;
    scrubbed.rig.core.set_time(scrubbed.now);
    scrubbed.rig.core.handle(Command::Tick);
    // The usual check of each promise would trip over the damage that is not found yet.
    scrubbed.rig.settle();
    offer(&mut scrubbed.rig);
    scrubbed.rig.settle();
    assert_eq!(scrubbed.findings(), (names.clone(), names, 1));
    scrubbed.assert_recovers();
}

#[test]
fn an_overwrite_that_the_logs_own_writes_hide_is_repaired_soon() {
    let mut scrubbed = Scrubbed::new();
    scrubbed.wait(HOUR / 60);
    scrubbed.rig.append(1);
    scrubbed.rig.core.step(&mut scrubbed.rig.disk);
    scrubbed.rig.disk.damage(&segment_name(5), |bytes| bytes[BLOCK_LEN..2 * BLOCK_LEN].fill(7));
    scrubbed.rig.settle();
    assert!(recovered(&scrubbed.rig.disk).is_err() && scrubbed.rig.durable() == 71, "the guard has noticed it");
    scrubbed.wait(HOUR / 30);
    assert_eq!(scrubbed.findings(), (vec![segment_name(5)], vec![segment_name(5)], 0));
    scrubbed.assert_recovers();
}

#[test]
fn a_new_snapshot_is_read_by_the_scrub_alone_and_a_stop_reads_nothing() {
    let mut scrubbed = Scrubbed::new();
    let reads = |rig: &Rig| rig.disk.history().iter().filter(|line| line.starts_with("read ")).count();
    scrubbed.rig.append(1);
    scrubbed.rig.settle();
    // Without a tick, the log is idle and the scrub has no budget.
    scrubbed.rig.core.set_time(scrubbed.now + Duration::from_secs(1));
    let (before, zxid) = (reads(&scrubbed.rig), Zxid(scrubbed.rig.next - 1));
    scrubbed.rig.core.handle(Command::Snapshot(Box::new(Numbers { zxid, given: 0 })));
    scrubbed.rig.settle();
    assert_eq!((scrubbed.rig.core.snapshots().last(), reads(&scrubbed.rig)), (Some(&zxid), before));
    scrubbed.rig.disk.rot(&snapshot_name(zxid), BLOCK_LEN + 100, 1);
    scrubbed.wait(Duration::from_secs(2));
    assert_eq!(scrubbed.findings(), (vec![snapshot_name(zxid)], vec![snapshot_name(zxid)], 0));
    scrubbed.assert_recovers();

    let before = reads(&scrubbed.rig);
    scrubbed.rig.append(1);
    offer(&mut scrubbed.rig);
    scrubbed.rig.core.handle(Command::Close);
    scrubbed.rig.settle();
    assert_eq!((scrubbed.rig.reports.last(), reads(&scrubbed.rig)), (Some(&Report::Closed), before));
}

#[test]
fn a_long_segment_is_not_read_again_each_minute() {
    let rig = Rig::new(Options { scrub_interval: Some(24 * HOUR), segment_len: 8 << 20, ..options() });
    let mut scrubbed = Scrubbed { rig, now: Instant(1) };
    scrubbed.rig.append(9000);
    for _ in 0..9 {
        scrubbed.rig.append(1);
        scrubbed.rig.settle();
        scrubbed.wait(HOUR / 60);
    }
    let reads = scrubbed.rig.disk.history().iter().filter(|line| line.starts_with("read log.")).count();
    assert!((120..140).contains(&reads), "{reads} slices are not two checks of 4 MiB");
}

#[test]
fn a_pass_keeps_to_its_rate_and_survives_purges_and_truncations() {
    let mut rig = Rig::new(Options { scrub_interval: Some(Duration::from_millis(1)), ..options() });
    let mut total = 0;
    for tick in 1..=300 {
        rig.core.set_time(Instant(0) + Duration::from_millis(10 * tick));
        rig.core.handle(Command::Tick);
        rig.append(1);
        if tick % 20 == 0 && !rig.core.is_snapshotting() {
            rig.core.handle(Command::Snapshot(Box::new(Numbers { zxid: Zxid(rig.next - 2), given: 0 })));
        }
        if tick % 70 == 0 {
            rig.core.handle(Command::Truncate { to: Zxid(rig.next - 2) });
        }
        let (operations, mut done) = (rig.disk.operations(), Vec::new());
        // `settle` would wait for ever for a paused snapshot, because the time stands still.
        for _ in 0..40 {
            rig.core.step(&mut rig.disk);
            rig.disk.wait(true, &mut done).expect("no fault");
            done.drain(..).for_each(|completion| rig.core.complete(completion));
        }
        let history = rig.disk.history();
        let reads = history[operations as usize..].iter().filter(|line| line.starts_with("read log.")).count();
        assert!(reads <= 1, "{reads} reads in 10 ms");
        total += reads;
    }
    while let Some(report) = rig.core.poll_report() {
        assert!(!matches!(report, Report::Scrub(ScrubEvent::Damaged { .. }) | Report::Failed(_)), "{report:?}");
    }
    assert!(total > 50, "{total} reads");
}

#[test]
fn a_purge_closes_the_file_that_the_scrub_reads() {
    let mut rig = Rig::new(Options { scrub_interval: Some(24 * HOUR), ..options() });
    let mut read = None;
    for round in 0..4 {
        rig.append(1);
        rig.core.handle(Command::Snapshot(Box::new(Numbers { zxid: Zxid(rig.next - 1), given: 0 })));
        // Only the first round has a tick, so the scrub stops after one slice.
        for millis in 1000 * round..1000 * (round + 1) {
            rig.core.set_time(Instant(0) + Duration::from_millis(10 * millis));
            if millis < 500 && rig.core.scrub.open_file().is_none() {
                rig.core.handle(Command::Tick);
                rig.core.set_time(Instant(0) + Duration::from_micros(10_000 * millis + 1));
                rig.core.handle(Command::Tick);
            }
            let mut done = Vec::new();
            rig.core.step(&mut rig.disk);
            rig.disk.wait(true, &mut done).expect("no fault");
            done.into_iter().for_each(|completion| rig.core.complete(completion));
        }
        read = read.or_else(|| rig.core.scrub.open_file());
    }
    let read = read.expect("the scrub has begun to read the first snapshot");
    assert!(!rig.disk.files().contains_key(&read), "{read} is purged");
    assert_eq!(rig.core.scrub.open_file(), None);
}
