//! Tests of the log core's background work: writing snapshots, purging old files and filling segments with zeros. They
//! check when this work runs, and how much of it runs between two writes to the log (frames).

use std::sync::Arc;
use std::time::Duration;

use super::*;

#[test]
fn a_purged_file_is_durably_renamed_and_then_freed_in_pieces() {
    let mut rig = Rig::new(Options { segment_len: 12 << 20, snapshots_retained: 1, ..options() });
    while !rig.disk.files().contains_key(&segment_name(3)) {
        (0..10).for_each(|_| rig.append(150));
        rig.settle();
    }
    let last = Zxid(rig.next - 1);
    rig.core.handle(Command::Snapshot(Box::new(Numbers { zxid: last, given: 0 })));
    rig.settle();
    let first = segment_name(1);
    assert!(rig.reports.contains(&Report::Purged { files: vec![first.clone()] }));
    let purged = format!("{first}.purged");
    let history = rig.disk.history();
    let begin = history.iter().position(|line| *line == format!("rename {first} 0")).expect("the file is renamed");
    let steps: Vec<&str> = history[begin + 1..].iter().map(String::as_str).collect();
    assert_eq!(steps[0], "sync-directory  0");
    let cuts = steps.iter().filter(|line| line.starts_with(&format!("free {purged}"))).count();
    assert_eq!(cuts, 2, "{steps:?}");
    for (at, line) in steps.iter().enumerate().filter(|(_, line)| line.starts_with("free")) {
        assert_eq!(steps[at + 1], format!("sync {purged} 0"), "{line}");
    }
    assert_eq!(*steps.last().expect("steps"), format!("remove {purged} 0"));
    assert!(!rig.core.is_purging());
    // If the purge is interrupted, the next start removes the remaining files.
    let mut files = rig.disk.files();
    files.insert(purged.clone(), vec![0; 4096]);
    let disk = SimDisk::with_files(files);
    let log = unrepaired(&disk, last);
    LogCore::open(&mut disk.clone(), options(), &log, 1).expect("no fault");
    assert!(!disk.files().contains_key(&purged));
}

#[test]
fn an_unfinished_purge_does_not_slow_down_closing() {
    let mut rig = Rig::new(Options { snapshots_retained: 1, ..options() });
    let mut done = Vec::new();
    for _ in 0..2 {
        rig.append(1);
        rig.settle();
        rig.core.handle(Command::Snapshot(Box::new(Numbers { zxid: Zxid(rig.next - 1), given: 0 })));
    }
    let has_begun = (0..10_000).any(|_| {
        rig.core.step(&mut rig.disk);
        rig.disk.wait(rig.core.has_io_in_flight(), &mut done).expect("no fault");
        done.drain(..).for_each(|completion| rig.core.complete(completion));
        rig.core.is_purging()
    });
    rig.core.set_time(Instant(1));
    assert!(has_begun && rig.core.remaining_pause() > Some(std::time::Duration::ZERO));
    rig.core.handle(Command::Close);
    assert_eq!(rig.core.remaining_pause(), None);
}

/// A purge must use the clock to time the pauses between its stages. Counting calls to `step` would not work, because
/// the log thread calls it nonstop while a frame is being written.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn purge_steps_are_paced_and_keep_up_with_a_log_that_is_never_idle() {
    for (writes_at_once, records, frame_micros) in
        [(false, 1, 50), (true, 1, 50), (false, 300, 1000), (true, 300, 1000)]
    {
        let what = format!("{records} records a frame, complete at once: {writes_at_once}");
        let mut rig = Rig::new(Options { segment_len: 4 << 20, snapshots_retained: 1, ..options() });
        while !rig.disk.files().contains_key(&segment_name(7)) {
            (0..10).for_each(|_| rig.append(50));
            rig.settle();
        }
        rig.disk.set_writes_at_once(writes_at_once);
        rig.core.handle(Command::Snapshot(Box::new(Numbers { zxid: Zxid(rig.next - 1), given: 0 })));
        let (mut now, mut seen, mut done) = (Instant(1), rig.disk.history().len(), Vec::new());
        let (mut pieces, mut purged, mut cost_before) = (Vec::new(), 0, None);
        while purged == 0 || rig.core.is_purging() {
            assert!(now < Instant(2_000_000), "{what}: {} pieces in two seconds", pieces.len());
            rig.append(records);
            rig.core.set_time(now);
            // Like the log thread, do not wait while there is more work.
            for _ in 0..100 {
                let again = rig.core.step(&mut rig.disk);
                rig.disk.wait(false, &mut done).expect("no fault");
                done.drain(..).for_each(|completion| rig.core.complete(completion));
                if !again {
                    break;
                }
            }
            for _ in 0..2 {
                rig.disk.wait(true, &mut done).expect("no fault");
            }
            done.drain(..).for_each(|completion| rig.core.complete(completion));
            while let Some(report) = rig.core.poll_report() {
                if let Report::Purged { files } = report {
                    purged += files.len() as u64 * (4 << 20);
                    cost_before = Some(rig.cost);
                }
            }
            let history = rig.disk.history();
            let is_piece =
                |line: &String| line.starts_with("free") || line.starts_with("remove log") && line.contains(".purged");
            pieces.extend(history[seen..].iter().filter(|line| is_piece(line)).map(|_| now));
            seen = history.len();
            now = now + Duration::from_micros(frame_micros);
        }
        assert!(purged >= 16 << 20, "{what}: {purged} bytes");
        let pause = pieces.windows(2).map(|pair| pair[1].since(pair[0])).min();
        assert!(pause >= Some(Duration::from_millis(10)), "{what}: {pause:?}");
        let grown = rig.cost - cost_before.expect("something was purged");
        assert!(grown <= purged, "{what}: the log grew by {grown} bytes while {purged} were purged");
    }
}

/// The disk is so full that even a rename fails.
#[test]
fn without_space_for_a_rename_a_snapshot_is_aborted_and_old_files_are_removed_directly() {
    let mut rig = Rig::new(options());
    let snapshot = |rig: &mut Rig, names_full: [bool; 2]| {
        (0..30).for_each(|_| rig.append(7));
        rig.settle();
        let source = Box::new(Numbers { zxid: Zxid(rig.next - 1), given: 0 });
        rig.disk.set_names_full(names_full[0]);
        rig.core.handle(Command::Snapshot(source));
        while rig.core.is_snapshotting() {
            let mut done = Vec::new();
            rig.core.step(&mut rig.disk);
            rig.disk.wait(true, &mut done).expect("the simulated disk waits");
            done.drain(..).for_each(|completion| rig.core.complete(completion));
        }
        rig.disk.set_names_full(names_full[1]);
        rig.settle();
        rig.disk.files().into_keys().filter(|name| name.starts_with("snapshot.")).count()
    };
    assert_eq!(snapshot(&mut rig, [true, true]), 0, "not even the temporary file is left");
    assert!(rig.reports.iter().any(|report| matches!(report, Report::SnapshotFailed { .. })));
    assert_eq!([(); 2].map(|()| snapshot(&mut rig, [false, false])), [1, 2]);
    assert_eq!(snapshot(&mut rig, [false, true]), 2, "the oldest snapshot is removed without a rename");
    assert!(!rig.core.has_ended() && !rig.core.is_purging());
    assert!(rig.reports.iter().any(|report| matches!(report, Report::Purged { .. })));
}

#[test]
fn a_busy_log_interleaves_snapshot_slices_with_frames() {
    let mut rig = Rig::new(Options { segment_len: 32 << 20, ..options() });
    rig.append(1);
    rig.settle();
    rig.core.handle(Command::Snapshot(Box::new(Numbers { zxid: Zxid(1), given: -200_000 })));
    let start = rig.disk.history().len();
    let mut done = Vec::new();
    for _ in 0..30 {
        rig.append(1);
        while rig.core.step(&mut rig.disk) {}
        rig.disk.wait(true, &mut done).expect("no fault");
        done.drain(..).for_each(|completion| rig.core.complete(completion));
        rig.append(1);
    }
    let history = rig.disk.history();
    let (mut slices, mut worst) = (0, 0);
    for line in &history[start..] {
        if line.starts_with("write-durable") {
            slices = 0;
        } else if line.starts_with("write ") {
            slices += 1;
            worst = worst.max(slices);
        }
    }
    assert!(worst >= 1, "the snapshot makes no progress: {history:?}");
    assert!(worst <= 2, "{worst} slices between two frames");
}

/// A snapshot pauses between slices to keep log syncs fast. Snapshot data in the device's cache slows down each log
/// sync, because the device must flush that data too.
///
/// The snapshot does not pause if no client is writing, or if the log grows too fast. It also does not pause on a full
/// disk, because writes then wait for the purge that follows the snapshot.
#[test]
fn a_snapshot_pauses_between_slices_while_clients_write() {
    for (records, is_full, has_rest) in [(1, false, true), (0, false, false), (1000, false, false), (1, true, false)] {
        let mut rig = Rig::new(of_one_length(Options { segment_len: 8 << 20, ..options() }));
        if is_full {
            // There is space for this segment and a snapshot, but not for another segment.
            rig.disk.set_capacity(Some(12 << 20));
        }
        rig.append(1);
        rig.settle();
        assert_eq!(rig.space().1, is_full);
        rig.core.handle(Command::Snapshot(Box::new(Numbers { zxid: Zxid(1), given: -200_000 })));
        let (mut now, mut seen, mut done) = (Instant(1), rig.disk.history().len(), Vec::new());
        let mut slices = Vec::new();
        while rig.core.is_snapshotting() {
            assert!(now < Instant(1_000_000), "{records} records a frame: {} slices in a second", slices.len());
            if records > 0 {
                rig.append(records);
            }
            rig.core.set_time(now);
            for _ in 0..10 {
                let again = rig.core.step(&mut rig.disk);
                rig.disk.wait(!again, &mut done).expect("no fault");
                done.drain(..).for_each(|completion| rig.core.complete(completion));
            }
            let history = rig.disk.history();
            let is_slice = |line: &String| line.starts_with("write snapshot");
            slices.extend(history[seen..].iter().filter(|line| is_slice(line)).map(|_| now));
            seen = history.len();
            now = now + Duration::from_micros(300);
        }
        let pause = slices.windows(2).map(|pair| pair[1].since(pair[0])).min().expect("several slices");
        assert_eq!(
            pause >= Duration::from_millis(4),
            has_rest,
            "{records} records a frame, full disk {is_full}: {pause:?} between two slices"
        );
    }
}

/// While the log core holds a snapshot's tree version, the server cannot free old data that clients have since
/// overwritten. The final sync may take long, so the version must go before it.
#[test]
fn a_snapshot_releases_its_tree_version_before_its_final_sync() {
    struct Paused {
        numbers: Numbers,
        _version: Arc<()>,
    }
    impl SnapshotSource for Paused {
        fn info(&self) -> SnapshotInfo {
            self.numbers.info()
        }
        fn fill(&mut self, out: &mut Vec<u8>, budget: usize) -> u32 {
            self.numbers.fill(out, budget)
        }
    }
    let mut rig = Rig::new(options());
    rig.append(1);
    rig.settle();
    let version = Arc::new(());
    let numbers = Numbers { zxid: Zxid(1), given: -20_000 };
    rig.core.handle(Command::Snapshot(Box::new(Paused { numbers, _version: version.clone() })));
    let (mut done, mut checked) = (Vec::new(), 0);
    while rig.core.is_snapshotting() {
        let before = rig.disk.history().len();
        rig.core.step(&mut rig.disk);
        rig.disk.wait(true, &mut done).expect("no fault");
        if rig.disk.history()[before..].iter().any(|line| line.starts_with("sync snapshot")) {
            checked += 1;
            assert_eq!(Arc::strong_count(&version), 1, "the tree version is still held");
        }
        done.drain(..).for_each(|completion| rig.core.complete(completion));
    }
    assert!(checked > 0, "the snapshot was not synced: {:?}", rig.disk.history());
}

/// Background work must run between log frames, even if the log core is never idle. This test keeps the core busy in
/// two ways. First, durable writes block, so a frame is already written when `submit` returns. Second, the next batch
/// is always queued at once. The core therefore never has a pause in which it waits for a write.
#[test]
fn background_work_progresses_under_constant_load_with_blocking_writes() {
    let mut rig = Rig::new(Options { segment_len: 8 << 20, ..options() });
    rig.disk.set_writes_at_once(true);
    rig.core.handle(Command::Snapshot(Box::new(Numbers { zxid: Zxid(1), given: -200_000 })));
    let mut done = Vec::new();
    let mut is_snapshot_done = false;
    for _ in 0..250 {
        rig.append(1);
        let last = rig.next - 1;
        while rig.core.durable() < Zxid(last) {
            let before = rig.disk.history().len();
            let again = rig.core.step(&mut rig.disk);
            let history = rig.disk.history();
            if let Some(at) = history[before..].iter().position(|line| line.starts_with("write-durable")) {
                assert_eq!(before + at + 1, history.len(), "nothing comes between a frame and its report");
            }
            rig.disk.wait(!again, &mut done).expect("no fault");
            done.drain(..).for_each(|completion| rig.core.complete(completion));
        }
        // Meanwhile a background operation completes.
        rig.disk.wait(true, &mut done).expect("no fault");
        done.drain(..).for_each(|completion| rig.core.complete(completion));
        while let Some(report) = rig.core.poll_report() {
            is_snapshot_done |= matches!(report, Report::SnapshotDone(_));
        }
    }
    let mut history = rig.disk.history();
    // The trial before a new segment writes nothing.
    history.retain(|line| !line.contains(NEW_NAME));
    let zeros = history.iter().filter(|line| line.starts_with(&format!("write {} ", segment_name(2)))).count();
    let all = (8 << 20) / zeroing::ZERO_SLICE_LEN as usize;
    assert_eq!(zeros, all, "the next segment exists and is zero-filled: {history:?}");
    assert!(is_snapshot_done, "the snapshot never completes: {history:?}");
    let frames: Vec<usize> = (0..history.len()).filter(|&at| history[at].starts_with("write-durable")).collect();
    let slices = frames.windows(2).map(|pair| pair[1] - pair[0] - 1).max();
    assert!(slices <= Some(2), "{slices:?} operations between two frames");
}

/// A snapshot is published once the log is synced up to the snapshot's zxid. It must not wait for the whole log to be
/// synced. With `forceSync=no` and constant load, that wait would never end, because the syncs always lag behind the
/// writes.
#[test]
fn without_syncs_a_snapshot_is_published_under_load() {
    let mut rig = Rig::new(Options { force_sync: false, segment_len: 32 << 20, ..options() });
    rig.append(1);
    rig.settle();
    rig.core.handle(Command::Snapshot(Box::new(Numbers { zxid: Zxid(1), given: 0 })));
    let mut done = Vec::new();
    let is_done = (0..200).any(|_| {
        rig.append(1);
        while rig.core.step(&mut rig.disk) {}
        rig.disk.wait(true, &mut done).expect("no fault");
        done.drain(..).for_each(|completion| rig.core.complete(completion));
        std::iter::from_fn(|| rig.core.poll_report()).any(|report| matches!(report, Report::SnapshotDone(_)))
    });
    assert!(is_done, "the snapshot is never published");
}

/// Zero-filling must be throttled. At full speed, it would occupy the disk and delay the writes of clients.
#[test]
fn zero_filling_keeps_pace_with_the_log_under_load_and_finishes_in_time() {
    const LEN: u64 = 8 << 20;
    let mut rig = Rig::new(Options { segment_len: LEN, ..options() });
    rig.append(1);
    rig.settle();
    let (mut now, mut done) = (Instant(1), Vec::new());
    let zeros_in = |rig: &mut Rig, sequence| rig.core.segments.find_mut(sequence).map_or(0, |segment| segment.zeroed);
    while rig.core.frames.end.sequence < 3 {
        now = now + Duration::from_micros(300);
        rig.append(50);
        rig.core.set_time(now);
        for _ in 0..6 {
            let again = rig.core.step(&mut rig.disk);
            rig.disk.wait(!again, &mut done).expect("no fault");
            done.drain(..).for_each(|completion| rig.core.complete(completion));
        }
        if rig.core.frames.end.sequence == 2 {
            let (zeros, used) = (zeros_in(&mut rig, 3), rig.core.frames.end.offset);
            assert!(zeros <= used * 9 / 8 + zeroing::ZERO_SLICE_LEN, "{zeros} bytes of zeros when {used} were used");
            assert!(zeros + 2 * zeroing::ZERO_SLICE_LEN >= LEN.min(used * 9 / 8), "{zeros} when {used} were used");
        }
    }
    // Once the writes have stopped, no client waits for the device, so zero-filling runs to the end.
    assert!(zeros_in(&mut rig, 4) < LEN / 2);
    rig.core.set_time(now + Duration::from_millis(101));
    rig.settle();
    assert_eq!(zeros_in(&mut rig, 4), LEN);
}

#[test]
fn long_frames_are_written_only_once_even_between_short_ones() {
    let mut rig = Rig::new(Options { segment_len: 4 << 20, ..options() });
    while rig.core.frames.end.sequence < 3 {
        for records in [220, 1] {
            rig.append(records);
            rig.settle();
        }
    }
    assert_eq!(rig.core.segments.find_mut(3).map(|segment| segment.zeroed), Some(0));
}

/// A sync also waits for the zeros that were written before it. So short frames get short slices of zeros, but not so
/// short that they add many operations.
#[test]
fn zero_filling_costs_a_lone_write_little_time_and_few_operations() {
    let mut rig = Rig::new(Options { segment_len: 1 << 20, ..options() });
    rig.append(1);
    rig.settle();
    let (mut now, mut done, mut zeroed) = (Instant(1), Vec::new(), 0);
    while rig.core.frames.end.sequence < 3 {
        now = now + Duration::from_micros(300);
        rig.append(1);
        rig.core.set_time(now);
        for _ in 0..6 {
            let again = rig.core.step(&mut rig.disk);
            rig.disk.wait(!again, &mut done).expect("no fault");
            done.drain(..).for_each(|completion| rig.core.complete(completion));
            let before = std::mem::replace(&mut zeroed, rig.core.segments.find_mut(3).map_or(0, |next| next.zeroed));
            assert!(zeroed - before <= zeroing::ZERO_SLICE_LEN_MIN as u64, "a slice of {} bytes", zeroed - before);
        }
    }
    assert_eq!(zeroed, 1 << 20, "the segment was ready in time");
    let count = |what: String| rig.disk.history().iter().filter(|line| line.starts_with(&what)).count();
    let (zeros, frames) =
        (count(format!("write {}", segment_name(3))), count(format!("write-durable {}", segment_name(2))));
    assert!(zeros * 20 <= frames, "{zeros} writes of zeros for {frames} frames");
}

/// The next start must replay the records that were logged while a snapshot was being written, so their number has a
/// limit. A log that would exceed it is slowed from the snapshot's start to its end, and is never stopped for long.
#[test]
fn a_log_that_grows_too_fast_is_slowed_evenly() {
    let mut rig = Rig::new(Options { segment_len: 32 << 20, ..options() });
    rig.append(1);
    rig.settle();
    rig.core.handle(Command::Snapshot(Box::new(Numbers { zxid: Zxid(1), given: -3_000_000 })));
    let (mut now, mut done, before) = (Instant(1), Vec::new(), rig.next);
    let mut waits = Vec::new();
    while rig.core.is_snapshotting() {
        assert!(rig.next - before < 700_000, "{} records were written during the snapshot", rig.next - before);
        let mut builder = BatchBuilder::new();
        for _ in 0..10_000 {
            builder.push(Zxid(rig.next), &[1]);
            rig.next += 1;
        }
        rig.core.handle(Command::Append(builder.finish().expect("some records")));
        let seen = rig.disk.history().len();
        while !rig.core.is_quiet() {
            rig.core.set_time(now);
            let again = rig.core.step(&mut rig.disk);
            rig.disk.wait(!again, &mut done).expect("no fault");
            done.drain(..).for_each(|completion| rig.core.complete(completion));
            now = now + Duration::from_micros(100);
            assert!(now < Instant(10_000_000), "the log is stalled");
        }
        waits.push(rig.disk.history()[seen..].iter().filter(|line| line.contains(" snapshot")).count());
    }
    assert!(rig.next - before >= 500_000, "the log got only {} records", rig.next - before);
    let (first_half, all) = (waits[..waits.len() / 2].iter().sum::<usize>(), waits.iter().sum::<usize>());
    assert!(first_half >= all / 4 && waits.iter().all(|&wait| wait <= all / 10), "slices for each frame: {waits:?}");
}

/// Frames pass a snapshot while many are queued. Later frames must not pay for that.
#[test]
fn a_burst_that_passes_a_snapshot_leaves_no_debt() {
    let mut rig = Rig::new(Options { segment_len: 64 << 20, ..options() });
    rig.append(1);
    rig.settle();
    rig.core.handle(Command::Snapshot(Box::new(Numbers { zxid: Zxid(1), given: -1_000_000_000 })));
    rig.core.step(&mut rig.disk);
    for _ in 0..900 {
        let mut builder = BatchBuilder::new();
        for _ in 0..500 {
            builder.push(Zxid(rig.next), &[1; 100]);
            rig.next += 1;
        }
        rig.core.handle(Command::Append(builder.finish().expect("some records")));
    }
    let mut done = Vec::new();
    let is_throttled = (0..5000).any(|_| {
        let again = rig.core.step(&mut rig.disk);
        rig.disk.wait(!again, &mut done).expect("no fault");
        done.drain(..).for_each(|completion| rig.core.complete(completion));
        rig.core.waits_for_snapshot()
    });
    assert!(is_throttled);
    let passed = rig.core.frames.records;
    assert!(passed > 150_000, "only {passed} records have passed");
    let counted = rig.core.growth_during(rig.core.snapshots.job().expect("it is far from done")).records;
    assert!(counted < 140_000, "the snapshot has to make up for {counted} records");
}
