//! Tests the log core on a simulated disk, driven as the log thread drives it.

mod background;
mod compressed;
mod copies;
mod hold;
mod lost;
mod replaced_files;
mod retention;
mod room;
mod scrub;
mod short;
mod staged;
mod unsynced;
mod write_retry;

use super::*;
use crate::ids::Epoch;
use crate::random::Random;
use crate::storage::UnrepairedLog;
use crate::storage::disk::{BLOCK_LEN, DiskError};
use crate::storage::epochs::{self, EpochChange, Epochs};
use crate::storage::log::format::{NEW_NAME, SEGMENT_LEN_MAX, segment_name, segment_sequence};
use crate::storage::log::{BatchBuilder, LogIndex, LogTail, Replay};
use crate::storage::sim_disk::SimDisk;
use crate::storage::snapshot::format::{installed_name, snapshot_name, snapshot_zxid};
use crate::storage::snapshot::{SnapshotInfo, SnapshotReader, SnapshotSource};
use crate::time::Instant;

/// The same options, with a reserve that leaves no segment shorter than the others.
fn of_one_length(options: Options) -> Options {
    Options { reserve: options.segment_len - options.segment_len_min(), ..options }
}

fn options() -> Options {
    Options {
        segment_len: 64 << 10,
        record_len_max: 6000,
        force_sync: true,
        snapshots_retained: 2,
        usual_record_len: usize::MAX,
        reserve: 0,
        keeps_log_for_learners: false,
        scrub_interval: None,
    }
}

/// A snapshot source whose records are consecutive numbers, starting at 1.
struct Numbers {
    zxid: Zxid,
    given: i64,
}

impl SnapshotSource for Numbers {
    fn info(&self) -> SnapshotInfo {
        SnapshotInfo { zxid: self.zxid, znodes: (self.zxid.0 - self.given) as u64, ..SnapshotInfo::default() }
    }

    fn fill(&mut self, out: &mut Vec<u8>, budget: usize) -> u32 {
        let mut count = 0;
        while self.given < self.zxid.0 && out.len() < budget {
            self.given += 1;
            out.extend_from_slice(&self.given.to_be_bytes());
            count += 1;
        }
        count
    }
}

struct Rig {
    disk: SimDisk,
    core: LogCore,
    reports: Vec<Report>,
    next: i64,
    cost: u64,
}

type Records = Vec<(Zxid, Vec<u8>)>;

fn unrepaired(disk: &SimDisk, from: Zxid) -> UnrepairedLog {
    UnrepairedLog::reread(&mut disk.clone(), from).expect("a valid log")
}

fn tail_of(disk: &SimDisk, from: Zxid) -> Result<(LogTail, Records), StorageError> {
    let mut disk = disk.clone();
    let index = LogIndex::read(&mut disk)?;
    let mut replay: Replay<'_> = index.replay(from)?;
    let mut records = Vec::new();
    while let Some(segment) = replay.next_piece(&mut disk)? {
        records.extend(segment.records().map(|record| (record.zxid, record.payload.to_vec())));
    }
    Ok((replay.finish(&mut disk)?.0, records))
}

fn payload(zxid: i64) -> Vec<u8> {
    (0..(zxid * 37) % 900).map(|index| (index ^ zxid) as u8).collect()
}

impl Rig {
    fn new(options: Options) -> Self {
        Self::over(SimDisk::new(7), options)
    }

    fn over(disk: SimDisk, options: Options) -> Self {
        let log = unrepaired(&disk, Zxid::ZERO);
        let core = LogCore::open(&mut disk.clone(), options, &log, 0xabcd).expect("no fault");
        let next = log.tail.end.zxid.0 + 1;
        Self { disk, core, reports: Vec::new(), next, cost: 0 }
    }

    fn append(&mut self, records: i64) {
        let mut builder = BatchBuilder::new();
        for _ in 0..records {
            builder.push(Zxid(self.next), &payload(self.next));
            self.next += 1;
        }
        let batch = builder.finish().expect("some records");
        self.cost += batch.cost();
        self.core.handle(Command::Append(batch));
    }

    /// Runs until nothing is left to do.
    fn settle(&mut self) {
        let mut done = Vec::new();
        loop {
            let again = self.core.step(&mut self.disk);
            while let Some(report) = self.core.poll_report() {
                self.reports.push(report);
            }
            self.disk.wait(true, &mut done).expect("the simulated disk waits");
            if done.is_empty() && !again {
                return;
            }
            for completion in done.drain(..) {
                self.core.complete(completion);
            }
        }
    }

    fn durable(&self) -> i64 {
        let durable = self.reports.iter().rev().find_map(|report| match report {
            Report::Durable { through, .. } => Some(through.0),
            _ => None,
        });
        durable.unwrap_or(0)
    }

    /// Resets the count of used log space, as a replica does after a truncation. Also drops the reports up to that
    /// truncation, so that only later reports grant space.
    fn count_anew(&mut self) {
        let is_change = |report: &Report| matches!(report, Report::Truncated { .. } | Report::Installed { .. });
        let at = self.reports.iter().rposition(is_change).expect("a truncation or installation was reported");
        self.reports.drain(..=at);
        self.cost = 0;
    }

    fn space(&self) -> (u64, bool) {
        let space = self.reports.iter().rev().find_map(|report| match report {
            Report::Room(room) => Some((room.admit_through, room.state != RoomState::Ok)),
            _ => None,
        });
        space.expect("available space is reported at startup")
    }

    fn last_report(&self) -> &Report {
        let reported = |report: &&Report| !matches!(report, Report::Room(_) | Report::Durable { .. });
        self.reports.iter().rev().find(reported).expect("the core sent a report")
    }

    /// Truncates the log to zxid `to` and returns the report. Later appends skip the removed zxids, because a new
    /// leader would not reuse them either.
    fn truncate(&mut self, to: i64) -> Report {
        self.core.handle(Command::Truncate { to: Zxid(to) });
        self.settle();
        self.last_report().clone()
    }

    fn records(&self, from: Zxid) -> Vec<i64> {
        tail_of(&self.disk, from).expect("a valid log").1.iter().map(|(zxid, _)| zxid.0).collect()
    }

    fn check(&self, through: i64) {
        let (tail, records) = tail_of(&self.disk, Zxid::ZERO).expect("a valid log");
        assert_eq!(tail.end.zxid, Zxid(through));
        let zxids: Vec<i64> = records.iter().map(|(zxid, _)| zxid.0).collect();
        assert_eq!(zxids, (1..=through).collect::<Vec<_>>());
        for (zxid, bytes) in records {
            assert_eq!(bytes, payload(zxid.0), "{zxid}");
        }
    }
}

#[test]
fn appended_records_are_read_back_across_segments_and_restarts() {
    let mut rig = Rig::new(options());
    for iteration in 0..40 {
        rig.append(1 + iteration % 7);
        if iteration % 3 == 0 {
            rig.settle();
        }
        if iteration % 13 == 12 {
            rig.settle();
            rig.core.handle(Command::Close);
            rig.settle();
            assert_eq!(rig.reports.last(), Some(&Report::Closed));
            rig.check(rig.next - 1);
            rig = Rig::over(rig.disk.restart(), options());
        }
    }
    rig.settle();
    assert_eq!(rig.durable(), rig.next - 1);
    rig.check(rig.next - 1);
    let segments = rig.disk.files().keys().filter(|name| segment_sequence(name).is_some()).count();
    assert!(segments > 2, "{segments} segments");
}

#[test]
fn batches_queued_while_the_disk_is_busy_share_one_write() {
    let mut rig = Rig::new(options());
    rig.append(1);
    rig.settle();
    let (_, syncs) = rig.disk.counts();
    for _ in 0..50 {
        rig.append(1);
        rig.core.step(&mut rig.disk);
    }
    rig.settle();
    let (_, syncs_after) = rig.disk.counts();
    assert!(syncs_after - syncs <= 5, "{} syncs for 50 batches", syncs_after - syncs);
    rig.check(51);
}

#[test]
fn an_idle_log_writes_a_marker_so_a_lost_last_frame_is_detected_as_corruption() {
    let mut rig = Rig::new(options());
    rig.append(2);
    rig.settle();
    rig.append(2);
    rig.settle();
    let unmarked = rig.disk.restart();
    for _ in 0..2 {
        rig.core.handle(Command::Tick);
        rig.settle();
    }
    let end = tail_of(&rig.disk, Zxid::ZERO).expect("valid").0.end;
    let wipe = |disk: &SimDisk| {
        disk.damage(&segment_name(1), |bytes| {
            let end = end.offset as usize;
            bytes[end - BLOCK_LEN..end].fill(0);
        });
    };
    wipe(&unmarked);
    assert_eq!(tail_of(&unmarked, Zxid::ZERO).expect("treated as a torn tail").0.end.zxid, Zxid(2));
    wipe(&rig.disk);
    let error = tail_of(&rig.disk, Zxid::ZERO).expect_err("known to be durable");
    assert!(matches!(&error, StorageError::Damaged { file, .. } if file == &segment_name(1)), "{error}");
    rig.disk.lose(&segment_name(1));
    let error = tail_of(&rig.disk, Zxid::ZERO).expect_err("known to exist");
    assert!(error.to_string().contains(&segment_name(1)), "{error}");
}

#[test]
fn space_is_granted_before_use_and_again_when_the_disk_is_no_longer_full() {
    let mut rig = Rig::new(of_one_length(options()));
    rig.disk.set_capacity(Some(200 << 10));
    rig.settle();
    let mut refused = 0;
    while refused < 3 {
        // The next batch has 20 records and needs less than 32 KiB. Append it only if the log core has granted that
        // much space.
        let (admit_through, full) = rig.space();
        if rig.cost + (32 << 10) > admit_through {
            assert!(full, "the disk only has space for three segments");
            refused += 1;
            rig.core.handle(Command::Tick);
            rig.settle();
            continue;
        }
        rig.append(20);
        rig.settle();
        assert_eq!(rig.durable(), rig.next - 1, "all admitted records were written");
    }
    rig.check(rig.next - 1);
    rig.disk.set_capacity(None);
    rig.core.handle(Command::Tick);
    rig.settle();
    let (admit_through, full) = rig.space();
    assert!(!full && admit_through >= rig.cost + (32 << 10));
    rig.append(20);
    rig.settle();
    rig.check(rig.next - 1);
}

#[test]
fn granted_space_suffices_for_batches_of_any_size() {
    for seed in 1..40u64 {
        let mut rig = Rig::new(options());
        let mut state = seed;
        for _ in 0..60 {
            state = state.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
            let mut builder = BatchBuilder::new();
            for index in 0..1 + (state >> 40) % 9 {
                if builder.cost() + 7000 > rig.core.options().batch_cost_max() {
                    break;
                }
                builder.push(
                    Zxid(rig.next),
                    &Random::new(state ^ index).bytes(((state >> 20).wrapping_mul(index + 1) % 6001) as usize),
                );
                rig.next += 1;
            }
            let batch = builder.finish().expect("some records");
            // Let the log core run, but do not complete its disk operations. The test may therefore use only the log
            // space that the core has already granted.
            rig.core.step(&mut rig.disk);
            while let Some(report) = rig.core.poll_report() {
                rig.reports.push(report);
            }
            if rig.cost + batch.cost() > rig.space().0 {
                rig.disk.set_capacity(Some(rig.disk.used()));
                rig.settle();
                assert_eq!(rig.durable(), batch.first().0 - 1, "seed {seed}: everything admitted was written");
                rig.disk.set_capacity(None);
                rig.core.handle(Command::Tick);
                rig.settle();
            }
            assert!(rig.cost + batch.cost() <= rig.space().0, "seed {seed}");
            rig.cost += batch.cost();
            rig.core.handle(Command::Append(batch));
        }
        rig.settle();
        assert_eq!(rig.durable(), rig.next - 1);
    }
}

#[test]
fn a_failed_write_or_sync_stops_the_log_core() {
    for fail_sync in [false, true] {
        let mut rig = Rig::new(options());
        rig.append(3);
        rig.settle();
        if fail_sync {
            rig.disk.fail_sync(1);
        } else {
            rig.disk.fail_write(1);
        }
        rig.append(1);
        rig.settle();
        rig.append(1);
        rig.settle();
        assert!(matches!(rig.reports.last(), Some(Report::Failed(StorageError::Disk(DiskError::Failed { .. })))));
        assert_eq!(rig.durable(), 3);
        assert!(rig.core.has_ended());
    }
}

#[test]
fn a_batch_that_does_not_fit_is_split_across_segments() {
    let mut rig = Rig::new(options());
    rig.append(500);
    assert!(rig.cost > 2 * rig.core.options().segment_len);
    rig.settle();
    assert_eq!(rig.durable(), 500);
    rig.check(500);
}

#[test]
fn without_force_sync_nothing_waits_for_a_sync_and_an_idle_log_is_synced() {
    let mut rig = Rig::new(Options { force_sync: false, ..options() });
    rig.append(3);
    rig.settle();
    let (_, syncs) = rig.disk.counts();
    rig.append(3);
    rig.core.step(&mut rig.disk);
    rig.settle();
    assert_eq!(rig.durable(), 6);
    assert_eq!(rig.disk.counts().1, syncs);
    for _ in 0..2 {
        rig.core.handle(Command::Tick);
        rig.settle();
    }
    for seed in 0..20 {
        assert_eq!(tail_of(&rig.disk.crash_image(seed), Zxid::ZERO).expect("valid").0.end.zxid, Zxid(6));
    }
}

fn read_numbers(disk: &SimDisk, zxid: Zxid) -> Vec<i64> {
    let mut disk = disk.clone();
    let mut reader = SnapshotReader::open(&mut disk, zxid).expect("a valid snapshot");
    let mut numbers = Vec::new();
    while let Some(frame) = reader.next_frame(&mut disk).expect("a valid snapshot") {
        numbers.extend(
            frame.payload(&mut Vec::new()).expect("valid").as_chunks().0.iter().copied().map(i64::from_be_bytes),
        );
    }
    reader.close(&mut disk);
    numbers
}

#[test]
fn snapshots_are_complete_and_old_files_are_purged_after_them() {
    let mut rig = Rig::new(options());
    let mut last = Zxid::ZERO;
    for _ in 0..4 {
        for _ in 0..30 {
            rig.append(7);
        }
        rig.settle();
        last = Zxid(rig.next - 1);
        rig.core.handle(Command::Snapshot(Box::new(Numbers { zxid: last, given: 0 })));
        rig.append(1);
        rig.settle();
        assert!(rig.reports.iter().any(|report| matches!(report, Report::SnapshotDone(done) if done.zxid == last)));
        assert_eq!(read_numbers(&rig.disk, last), (1..=last.0).collect::<Vec<_>>());
    }
    let files = rig.disk.files();
    let snapshots: Vec<Zxid> = files.keys().filter_map(|name| snapshot_zxid(name)).collect();
    assert_eq!(snapshots.len(), 2);
    assert!(!files.contains_key(&segment_name(1)), "the beginning of the log was purged");
    for from in [snapshots[0], last] {
        let (_, records) = tail_of(&rig.disk, from).expect("the log reaches back to every retained snapshot");
        assert_eq!(records.first().map(|(zxid, _)| zxid.0), Some(from.0 + 1));
    }
    assert!(tail_of(&rig.disk, Zxid::ZERO).is_err());
}

/// The purge removes exactly the segments that the oldest retained snapshot does not need. A segment is not needed if
/// the next segment begins at or before that snapshot's zxid.
#[test]
fn the_log_reaches_back_to_the_oldest_snapshot_and_no_segment_further() {
    let mut whole = Rig::new(Options { snapshots_retained: 0, ..options() });
    for _ in 0..60 {
        whole.append(5);
        whole.settle();
    }
    let bases: Vec<i64> =
        tail_of(&whole.disk, Zxid::ZERO).expect("valid").0.segments.iter().map(|(_, base)| base.0).collect();
    let base = bases[2];
    for zxid in base - 1..=base + 1 {
        let mut rig = Rig::over(whole.disk.restart(), Options { snapshots_retained: 1, ..options() });
        rig.core.handle(Command::Snapshot(Box::new(Numbers { zxid: Zxid(zxid), given: 0 })));
        rig.settle();
        assert_eq!(rig.records(Zxid(zxid)), (zxid + 1..=300).collect::<Vec<_>>());
        let (tail, _) = tail_of(&rig.disk, Zxid(zxid)).expect("valid");
        let first = if zxid < base { bases[1] } else { base };
        assert_eq!(tail.segments.first().map(|(_, base)| base.0), Some(first), "a snapshot at {zxid}");
    }
}

#[test]
fn a_snapshot_is_aborted_on_a_full_disk_and_the_log_continues() {
    let mut rig = Rig::new(options());
    rig.append(5);
    rig.settle();
    rig.disk.set_capacity(Some(rig.disk.used() + 8192));
    rig.core.handle(Command::Snapshot(Box::new(Numbers { zxid: Zxid(5), given: -20_000 })));
    rig.settle();
    assert!(rig.reports.iter().any(|report| matches!(report, Report::SnapshotFailed { .. })));
    assert!(!rig.disk.files().keys().any(|name| name.starts_with("snapshot")));
    rig.append(5);
    rig.settle();
    rig.check(10);
}

/// Installing a snapshot renames the new files and then removes the old ones. The removal must wait until the renames
/// are synced. Otherwise a power failure could undo the renames when the old files are already gone.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn renames_of_a_snapshot_installation_are_durable_before_any_file_is_removed() {
    let (mut failed, mut replaced) = (0, 0);
    for sync in 1..20 {
        for operations in 0..20 {
            let mut rig = Rig::new(options());
            for _ in 0..5 {
                rig.append(10);
                rig.settle();
            }
            let (end, installed) = (rig.next - 1, Zxid(20));
            rig.disk.fail_sync(sync);
            rig.core.handle(Command::Install { source: Box::new(Numbers { zxid: installed, given: 0 }), log_id: 5 });
            rig.settle();
            if !matches!(rig.reports.last(), Some(Report::Failed(_))) {
                break;
            }
            failed += 1;
            // Simulate a process restart, after which the unsynced files are still visible. Then cut the power while
            // the log core opens these files.
            let mut log = unrepaired(&rig.disk, installed);
            // A real recovery would report that the installed snapshot still has to be renamed. The helper `unrepaired`
            // does not check snapshots, so set `snapshots.installed` by hand.
            let has_temporary_name =
                log.tail.log_id == Some(5) && rig.disk.files().contains_key(&installed_name(installed));
            log.snapshots.installed = has_temporary_name.then_some(installed);
            rig.disk.cut_power_after(rig.disk.operations() + operations);
            let _ = LogCore::open(&mut rig.disk.clone(), options(), &log, 0xabcd);
            for seed in 0..30 {
                let image = rig.disk.crash_image(seed);
                let what = format!("sync {sync} failed, power cut after {operations} operations, image {seed}");
                let (tail, _) = tail_of(&image, installed).unwrap_or_else(|error| panic!("{what}: {error}"));
                if tail.log_id == Some(5) {
                    let files: Vec<String> = image.files().into_keys().collect();
                    let is_there = |name: String| files.contains(&name);
                    assert!(
                        is_there(installed_name(installed)) || is_there(snapshot_name(installed)),
                        "{what}: {files:?}"
                    );
                    replaced += 1;
                } else {
                    assert_eq!(tail.end.zxid, Zxid(end), "{what}");
                }
            }
        }
    }
    assert!(failed > 40 && replaced > 100, "{failed} failed, {replaced} of the images were of the new log");
}

/// ZOOKEEPER-1154, ZOOKEEPER-1156, ZOOKEEPER-1489: a truncation removes exactly the records after its zxid, at any
/// position in a frame or segment.
#[test]
fn the_log_can_be_truncated_at_any_record_and_appended_to_afterward() {
    let mut whole = Rig::new(options());
    for iteration in 0..60 {
        whole.append(1 + iteration % 7);
        whole.settle();
    }
    let last = whole.next - 1;
    assert!(tail_of(&whole.disk, Zxid::ZERO).expect("valid").0.segments.len() >= 3);
    for to in (0..=last).step_by(if cfg!(debug_assertions) { 7 } else { 1 }) {
        let mut rig = Rig::over(whole.disk.restart(), options());
        assert_eq!(rig.truncate(to), Report::Truncated { through: Zxid(to) });
        assert_eq!(rig.core.durable(), Zxid(to));
        rig.check(to);
        rig.next = (1 << 32) + 1;
        rig.cost = 0;
        rig.append(3);
        rig.settle();
        assert_eq!(rig.durable(), (1 << 32) + 3);
        let expected: Vec<i64> = (1..=to).chain((1 << 32) + 1..=(1 << 32) + 3).collect();
        assert_eq!(rig.records(Zxid::ZERO), expected);
        // Truncate twice more: first within the records appended after the previous truncation, then before those
        // records.
        let disk = rig.disk.crash_image(to as u64);
        let mut again = Rig::over(disk, options());
        assert_eq!(again.truncate((1 << 32) + 2), Report::Truncated { through: Zxid((1 << 32) + 2) });
        assert_eq!(again.records(Zxid::ZERO), expected[..expected.len() - 1]);
        let before = to / 2;
        assert_eq!(again.truncate(before), Report::Truncated { through: Zxid(before) });
        again.check(before);
        assert_eq!(tail_of(&again.disk.crash_image(9), Zxid::ZERO).expect("valid").0.end.zxid, Zxid(before));
    }
}

#[test]
fn a_truncation_between_two_epochs_keeps_the_records_up_to_its_zxid() {
    let mut rig = Rig::new(options());
    rig.append(4);
    rig.settle();
    rig.next = (2 << 32) + 1;
    rig.append(4);
    rig.settle();
    assert_eq!(rig.truncate((1 << 32) + 7), Report::Truncated { through: Zxid(4) });
    rig.check(4);
    assert_eq!(rig.truncate(9), Report::Truncated { through: Zxid(4) }, "no records follow the truncation point");
    rig.append(1);
    rig.settle();
    assert_eq!(rig.records(Zxid::ZERO), [1, 2, 3, 4, (2 << 32) + 5]);
}

#[test]
fn a_truncation_removes_newer_snapshots_and_is_refused_if_the_state_cannot_be_rebuilt() {
    let mut rig = Rig::new(Options { snapshots_retained: 1, ..options() });
    for iteration in 0..3 {
        for _ in 0..20 {
            rig.append(5);
            rig.settle();
        }
        let zxid = Zxid(rig.next - 1);
        rig.core.handle(Command::Snapshot(Box::new(Numbers { zxid, given: 0 })));
        rig.append(10);
        rig.settle();
        assert_eq!(zxid.0, 100 * (iteration + 1) + 10 * iteration);
    }
    assert_eq!(rig.core.snapshots(), [Zxid(320)]);
    // Only the snapshot at 320 and the log after it remain, so the state at 319 cannot be rebuilt.
    let before = rig.disk.files();
    let refused = rig.truncate(319);
    assert!(matches!(refused, Report::TruncateImpossible { to: Zxid(319), .. }), "{refused:?}");
    assert_eq!(rig.disk.files(), before, "nothing was changed");
    assert_eq!(rig.truncate(320), Report::Truncated { through: Zxid(320) });
    assert_eq!(rig.core.snapshots(), [Zxid(320)]);
    assert_eq!(tail_of(&rig.disk, Zxid(320)).expect("valid").0.end.zxid, Zxid(320));

    // If no segment was purged, the truncation succeeds and removes the snapshots after the truncation point.
    let mut rig = Rig::new(Options { snapshots_retained: 0, ..options() });
    for _ in 0..4 {
        rig.append(10);
        rig.settle();
        let zxid = Zxid(rig.next - 1);
        rig.core.handle(Command::Snapshot(Box::new(Numbers { zxid, given: 0 })));
        rig.settle();
    }
    assert_eq!(rig.truncate(25), Report::Truncated { through: Zxid(25) });
    assert_eq!(rig.core.snapshots(), [Zxid(10), Zxid(20)]);
    rig.check(25);
}

/// The damage shows whether the snapshot is read. That can take longer than kept connections last.
#[test]
fn a_truncation_reads_the_snapshot_only_before_a_reload() {
    for reloads in [false, true] {
        let mut rig = Rig::new(Options { snapshots_retained: 1, ..options() });
        for _ in 0..3 {
            for _ in 0..20 {
                rig.append(5);
                rig.settle();
            }
            rig.core.handle(Command::Snapshot(Box::new(Numbers { zxid: Zxid(rig.next - 1), given: 0 })));
            rig.append(10);
            rig.settle();
        }
        rig.disk.rot(&snapshot_name(Zxid(320)), 20, 1);
        if reloads {
            rig.core.handle(Command::Unload);
        }
        assert_eq!(matches!(rig.truncate(325), Report::TruncateImpossible { .. }), reloads);
    }
}

/// Directory changes can become durable in any order. Even so, a power failure during a truncation must leave the log
/// either intact or fully truncated.
#[test]
fn a_power_failure_during_a_truncation_leaves_the_log_intact_or_truncated() {
    let (to, last) = (40, 300);
    let mut whole = Rig::new(options());
    for _ in 0..last / 5 {
        whole.append(5);
        whole.settle();
    }
    let images = if cfg!(debug_assertions) { 8 } else { 40 };
    let mut outcomes = [0, 0];
    for operations in 0.. {
        let mut rig = Rig::over(whole.disk.restart(), options());
        rig.settle();
        rig.disk.cut_power_after(rig.disk.operations() + operations);
        rig.core.handle(Command::Truncate { to: Zxid(to) });
        rig.settle();
        for seed in 0..images {
            let (tail, records) = tail_of(&rig.disk.crash_image(seed), Zxid::ZERO)
                .unwrap_or_else(|error| panic!("power off after {operations} operations, image {seed}: {error}"));
            let end = tail.end.zxid.0;
            assert!(end == to || end == last, "power off after {operations} operations, image {seed}: ends at {end}");
            assert!(records.iter().map(|(zxid, _)| zxid.0).eq(1..=end));
            outcomes[usize::from(end == to)] += 1;
        }
        if !rig.disk.is_cut() {
            break;
        }
    }
    assert!(outcomes.iter().all(|count| *count > images), "{outcomes:?}");
}

#[test]
fn a_snapshot_without_a_log_cannot_be_truncated() {
    let disk = SimDisk::new(7);
    let mut log = unrepaired(&disk, Zxid::ZERO);
    // Recovery takes the end from the snapshot.
    log.tail.end.zxid = Zxid(50);
    let core = LogCore::open(&mut disk.clone(), options(), &log, 0xabcd).expect("no fault");
    let mut rig = Rig { disk, core, reports: Vec::new(), next: 51, cost: 0 };
    assert!(matches!(rig.truncate(49), Report::TruncateImpossible { .. }));
    assert_eq!(rig.truncate(50), Report::Truncated { through: Zxid(50) });
}

/// ZOOKEEPER-3701: a server must not continue as if a failed truncation had succeeded.
#[test]
fn a_truncation_on_a_full_disk_is_refused_and_leaves_the_log_whole() {
    let mut rig = Rig::new(options());
    rig.append(30);
    rig.settle();
    // Make the truncation run out of space. The truncation can remove the preallocated segment, so shrink the disk by
    // more than that segment's size.
    rig.disk.set_capacity(Some(rig.disk.used() - 70_000));
    let failed = rig.truncate(10);
    let Report::TruncateImpossible { error: StorageError::Disk(DiskError::Full { .. }), .. } = failed else {
        panic!("{failed:?}")
    };
    rig.check(30);
    rig.disk.set_capacity(None);
    rig.core.handle(Command::Tick);
    rig.append(5);
    rig.settle();
    rig.check(35);
    let mut rig = Rig::over(rig.disk.restart(), options());
    rig.settle();
    rig.disk.set_capacity(Some(rig.disk.used()));
    assert_eq!(rig.truncate(20), Report::Truncated { through: Zxid(20) }, "the spare segment frees enough space");
    rig.check(20);
    // A truncation succeeds with only a few free blocks. Appends resume once the disk has space again.
    let mut rig = Rig::over(rig.disk.restart(), options());
    rig.disk.set_capacity(Some(rig.disk.used() + (32 << 10)));
    assert_eq!(rig.truncate(10), Report::Truncated { through: Zxid(10) });
    rig.check(10);
    rig.disk.set_capacity(None);
    rig.core.handle(Command::Tick);
    rig.next = 11;
    rig.append(40);
    rig.settle();
    rig.check(50);
}

/// A truncation starts a new segment, but leaves the discarded records in the old segment. Recovery must detect a loss
/// of the new segment, because it would otherwise replay the discarded records.
#[test]
fn a_segment_lost_after_a_truncation_is_detected() {
    let mut rig = Rig::new(options());
    rig.append(30);
    rig.settle();
    rig.truncate(10);
    assert!(rig.disk.files().contains_key(&segment_name(2)));
    rig.disk.lose(&segment_name(2));
    rig.disk.lose(&segment_name(3));
    let error = tail_of(&rig.disk, Zxid::ZERO).expect_err("the log continued in the lost segment");
    assert_eq!(error.file(), segment_name(2), "{error}");
}

#[test]
fn an_installed_snapshot_replaces_the_state_whether_newer_or_older() {
    for installed in [0_i64, 5, 50, 51, 5000] {
        let mut rig = Rig::new(Options { snapshots_retained: 3, ..options() });
        for _ in 0..5 {
            rig.append(10);
            rig.settle();
            let zxid = Zxid(rig.next - 1);
            rig.core.handle(Command::Snapshot(Box::new(Numbers { zxid, given: 0 })));
            rig.settle();
        }
        rig.append(20);
        let source = Box::new(Numbers { zxid: Zxid(installed), given: 0 });
        rig.core.handle(Command::Install { source, log_id: 0xbeef });
        rig.settle();
        assert_eq!(*rig.last_report(), Report::Installed { zxid: Zxid(installed) });
        assert_eq!((rig.core.log_id(), rig.core.durable()), (0xbeef, Zxid(installed)));
        assert_eq!(rig.core.snapshots(), [Zxid(installed)]);
        assert_eq!(read_numbers(&rig.disk, Zxid(installed)), (1..=installed).collect::<Vec<_>>());
        let image = rig.disk.crash_image(3);
        let (tail, records) = tail_of(&image, Zxid(installed)).expect("valid");
        assert_eq!((tail.log_id, tail.end.zxid, records.len()), (Some(0xbeef), Zxid(installed), 0));
        rig.next = installed + 1;
        for _ in 0..30 {
            rig.append(10);
            rig.settle();
        }
        let expected: Vec<i64> = (installed + 1..=installed + 300).collect();
        assert_eq!(rig.records(Zxid(installed)), expected);
        assert!(tail_of(&rig.disk, Zxid(installed - 1)).is_err(), "the old log was discarded");
        let kinds = rig.disk.files().into_keys().filter(|name| name.contains("install") || name == NEW_NAME);
        assert_eq!(kinds.count(), 0);
        // Truncate back to the snapshot, and install again.
        assert_eq!(rig.truncate(installed), Report::Truncated { through: Zxid(installed) });
        let source = Box::new(Numbers { zxid: Zxid(installed), given: 0 });
        rig.core.handle(Command::Install { source, log_id: 0xcafe });
        rig.settle();
        assert_eq!(*rig.last_report(), Report::Installed { zxid: Zxid(installed) });
        assert!(rig.records(Zxid(installed)).is_empty());
    }
}

#[test]
fn a_snapshot_can_be_installed_into_an_empty_directory() {
    let mut rig = Rig::new(options());
    rig.core.handle(Command::Install { source: Box::new(Numbers { zxid: Zxid(7), given: 0 }), log_id: 3 });
    rig.settle();
    assert_eq!(*rig.last_report(), Report::Installed { zxid: Zxid(7) });
    rig.next = 8;
    rig.append(2);
    rig.settle();
    assert_eq!(rig.records(Zxid(7)), [8, 9]);
}

#[test]
fn a_snapshot_installation_on_a_full_disk_changes_nothing() {
    for spare in [0, 20_000, 70_000] {
        let mut rig = Rig::new(options());
        rig.append(30);
        rig.settle();
        rig.disk.set_capacity(Some(rig.disk.used() + spare));
        let source = Box::new(Numbers { zxid: Zxid(40), given: -14_000 });
        rig.core.handle(Command::Install { source, log_id: 3 });
        rig.settle();
        assert!(matches!(rig.last_report(), Report::InstallFailed { zxid: Zxid(40), .. }), "{:?}", rig.last_report());
        rig.check(30);
        rig.append(1);
        rig.settle();
        rig.check(31);
    }
}

#[test]
fn epochs_are_saved_only_after_earlier_appends_are_durable() {
    let mut rig = Rig::new(options());
    for force_sync in [true, false] {
        rig = Rig::over(rig.disk.restart(), Options { force_sync, ..options() });
        rig.append(3);
        rig.core.step(&mut rig.disk);
        rig.append(3);
        let (durable, epoch) = (rig.next - 1, if force_sync { 4 } else { 5 });
        let (accepted, current) = (Some(Epoch(epoch)), Some(Epoch(epoch - 1)));
        rig.core.handle(Command::SaveEpochs(EpochChange { accepted, ..EpochChange::default() }));
        rig.core.handle(Command::SaveEpochs(EpochChange { current, ..EpochChange::default() }));
        rig.append(3);
        let mut done = Vec::new();
        while !rig.reports.contains(&Report::EpochsSaved) {
            rig.core.step(&mut rig.disk);
            while let Some(report) = rig.core.poll_report() {
                rig.reports.push(report);
            }
            if !rig.reports.contains(&Report::EpochsSaved) {
                rig.disk.wait(true, &mut done).expect("no fault");
                done.drain(..).for_each(|completion| rig.core.complete(completion));
            }
        }
        assert!(rig.durable() >= durable, "epochs were saved before the log was durable");
        let mut image = rig.disk.crash_image(1);
        assert!(tail_of(&image, Zxid::ZERO).expect("valid").0.end.zxid >= Zxid(durable));
        assert_eq!(epochs::read(&mut image, Zxid(1)).expect("valid").epochs.accepted, Epoch(epoch));
        rig.settle();
        assert_eq!(rig.durable(), durable + 3);
        let saved = epochs::read(&mut rig.disk.crash_image(2), Zxid(1)).expect("valid").epochs;
        assert_eq!(saved, Epochs { accepted: Epoch(epoch), current: Epoch(epoch - 1), ..Epochs::default() });
    }
}

#[test]
fn checked_options_are_consistent_for_any_sizes() {
    for record_len_max in [0, 1, 4096, 1 << 20, 255 << 20, 256 << 20, 512 << 20, RECORD_LEN_MAX, 2 << 30, usize::MAX] {
        for segment_len in [0, 1, 64 << 20, 1 << 30, (1 << 30) + 1, 1 << 40, u64::MAX] {
            let options = Options { segment_len, record_len_max, ..options() }.checked();
            assert!(options.segment_len <= SEGMENT_LEN_MAX, "{options:?}");
            assert!(options.record_len_max == record_len_max.min(RECORD_LEN_MAX));
            assert!(options.batch_cost_max() >= options.record_len_max as u64, "{options:?}");
            assert_eq!(options.clone().checked(), options);
        }
    }
}

/// The log core tells the replica how much log space it may use, and must never promise too much. After a truncation or
/// a snapshot installation, the replica counts its used space from zero again. This test checks that the space promised
/// at that point can be written, even on a full disk.
#[test]
fn space_accounting_restarts_after_a_truncation_or_a_snapshot_installation() {
    for change in 0..3 {
        let mut rig = Rig::new(options());
        for _ in 0..30 {
            rig.append(9);
            rig.settle();
        }
        match change {
            0 => drop(rig.truncate(100)),
            1 => drop(rig.truncate(i64::MAX)),
            _ => {
                let source = Box::new(Numbers { zxid: Zxid(100), given: 0 });
                rig.core.handle(Command::Install { source, log_id: 5 });
                rig.settle();
            }
        }
        rig.count_anew();
        rig.next = rig.core.durable().0 + 1;
        let (admit_through, _) = rig.space();
        assert!(admit_through <= 2 * options().segment_len, "{admit_through} is granted");
        rig.disk.set_capacity(Some(rig.disk.used()));
        loop {
            let mut builder = BatchBuilder::new();
            builder.push(Zxid(rig.next), &[7; 3000]);
            if rig.cost + builder.cost() > admit_through {
                break;
            }
            rig.cost += builder.cost();
            rig.next += 1;
            rig.core.handle(Command::Append(builder.finish().expect("one record")));
        }
        rig.settle();
        assert_eq!(rig.durable(), rig.next - 1, "everything admitted was written");
    }
}
