//! Tests recovery from files that were copied one after the other while their server ran.

use super::*;
use crate::storage::disk::{BLOCK_LEN, Birth};
use crate::storage::log::marker::MARKER_NAME;
use crate::storage::log::segment_name;
use crate::wire::trust::Trust;

type Files = BTreeMap<String, Vec<u8>>;

const ORIGINAL: Birth = Birth { inode: 12, time: 1000 };
/// A file system may give the copy the number of a deleted original.
const COPY: Birth = Birth { inode: 12, time: 2000 };

fn how() -> engine::Options {
    engine::Options { segment_len: 64 << 10, record_len_max: 6000, snapshots_retained: 0, ..engine::Options::default() }
}

/// The files after each of 40 writes, and at last after a clean shutdown. A segment holds 15 writes, because every
/// fourth one is compressed from two blocks to one.
fn history() -> Vec<Files> {
    let mut disk = SimDisk::new(3);
    disk.set_birth(ORIGINAL);
    let Recovered { mut tree, log, .. } = recover(&mut disk.clone(), &Options::default(), &mut |_| {}).expect("empty");
    let mut core = LogCore::open(&mut disk, how(), &log, 9).expect("no fault");
    let mut states = vec![disk.files()];
    for number in 1..=40 {
        let (zxid, record) =
            create_with(&mut tree, &format!("/n{number}"), &vec![7; if number % 4 == 0 { 5000 } else { 4 }]);
        let mut builder = BatchBuilder::new();
        builder.push(zxid, &record);
        core.handle(Command::Append(builder.finish().expect("a record")));
        if number == 25 {
            core.handle(Command::Snapshot(Box::new(ImageSource::new(tree.create_version(), Vec::new()))));
        }
        for _ in 0..3 {
            settle(&mut core, &mut disk);
            core.handle(Command::Tick);
        }
        states.push(disk.files());
    }
    core.handle(Command::Close);
    settle(&mut core, &mut disk);
    states.push(disk.files());
    states
}

fn disk_of(files: Files, birth: Birth) -> SimDisk {
    let disk = SimDisk::with_files(files);
    disk.set_birth(birth);
    disk
}

/// Copies the files that exist after `start` writes. The server makes `speed` writes while two blocks are copied.
fn slow_copy(states: &[Files], start: usize, speed: usize, is_reversed: bool) -> Files {
    let mut names: Vec<_> = states[start].keys().cloned().collect();
    if is_reversed {
        names.reverse();
    }
    let mut copied = 0;
    let mut block = |name: &String, at: usize| {
        copied += 1;
        states[(start + copied * speed / 2).min(40)][name][at..at + BLOCK_LEN].to_vec()
    };
    let blocks = |name: &String| (0..states[start][name].len()).step_by(BLOCK_LEN);
    names.iter().map(|name| (name.clone(), blocks(name).flat_map(|at| block(name, at)).collect())).collect()
}

fn last(disk: &SimDisk) -> Result<i64, StorageError> {
    let recovered = recover(&mut disk.clone(), &Options::default(), &mut |_| {})?;
    assert_eq!(
        recovered.tree.view().znode("/").expect("a root").num_children() as i64,
        recovered.log.tail.end.zxid.0 + 1
    );
    Ok(recovered.log.tail.end.zxid.0)
}

#[test]
fn a_slow_copy_has_every_earlier_write_and_goes_on() {
    let (states, mut partly_copied) = (history(), 0);
    for (start, speed, is_reversed) in (1..40).step_by(3).flat_map(|start| {
        [(1, false), (1, true), (3, false), (6, true)].map(|(speed, is_reversed)| (start, speed, is_reversed))
    }) {
        let case = format!("from write {start} at speed {speed}, reversed: {is_reversed}");
        let mut disk = disk_of(slow_copy(&states, start, speed, is_reversed), COPY);
        let found =
            recover(&mut disk, &Options::default(), &mut |_| {}).unwrap_or_else(|error| panic!("{case}: {error}"));
        let Recovered { mut tree, log, .. } = found;
        assert!(last(&disk).is_ok_and(|last| last >= start as i64), "{case}");
        partly_copied += usize::from(log.repairs.is_partly_copied);
        let mut core = LogCore::open(&mut disk, how(), &log, 77).expect("no fault");
        let (zxid, record) = create(&mut tree, "/later");
        let mut builder = BatchBuilder::new();
        builder.push(zxid, &record);
        core.handle(Command::Append(builder.finish().expect("a record")));
        settle(&mut core, &mut disk);
        // The files are whole now, even by the rules for an original.
        assert_eq!(last(&disk.crash_image(1)), Ok(zxid.0), "{case}");
    }
    assert!(partly_copied > 10, "{partly_copied}");
}

#[test]
fn a_lost_tail_is_found_on_the_original_disk_and_in_the_copy_of_a_stopped_server() {
    let states = history();
    let without_tail = |state: usize| {
        let mut files = states[38].clone();
        files.insert(MARKER_NAME.to_owned(), states[state][MARKER_NAME].clone());
        files
    };
    assert_eq!(last(&disk_of(without_tail(40), COPY)), Ok(38));
    for (state, birth) in [(40, ORIGINAL), (40, Birth { time: 0, ..ORIGINAL }), (40, Birth::default()), (41, COPY)] {
        let error = last(&disk_of(without_tail(state), birth)).expect_err("two writes are lost");
        assert!(error.to_string().contains("was durable through 0x28"), "{error}");
    }
}

#[test]
fn damage_in_a_copy_is_still_damage() {
    let disk = disk_of(history().swap_remove(40), COPY);
    disk.rot(&segment_name(3), 2 * BLOCK_LEN + 530, 1);
    assert!(matches!(last(&disk), Err(StorageError::Damaged { .. })));
}

#[test]
fn a_member_on_a_partial_copy_is_recovering_wherever_the_power_fails() {
    let (files, member) = (slow_copy(&history(), 3, 3, false), Options { is_member: true, ..Options::default() });
    let expected = last(&disk_of(files.clone(), COPY));
    for operations in 0.. {
        let mut disk = disk_of(files.clone(), COPY);
        let found = recover(&mut disk, &member, &mut |_| {}).expect("recovery succeeds");
        disk.cut_power_after(operations);
        let opened = LogCore::open(&mut disk, how(), &found.log, 77);
        for seed in 0..3 {
            let mut image = disk_of(disk.crash_image(seed).files(), COPY);
            let trust = recover(&mut image, &member, &mut |_| {}).map(|again| again.epochs.trust);
            assert_eq!((last(&image), trust), (expected.clone(), Ok(Trust::Recovering)), "{operations} operations");
        }
        if opened.is_ok() {
            return;
        }
    }
}
