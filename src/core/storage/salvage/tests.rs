//! Tests of crashes, refusals and unusual logs. `tests/deterministic/damage.rs` tries every kind of damage.

use std::collections::BTreeMap;

use super::*;
use crate::ids::{Epoch, SessionId, Zxid};
use crate::storage::damaged::{EPOCHS_NAME, damaged_name, is_damaged};
use crate::storage::disk::{BLOCK_LEN, Disk};
use crate::storage::engine::{self, Command, LogCore};
use crate::storage::epochs::{self, COPY_NAMES, Epochs};
use crate::storage::image::ImageSource;
use crate::storage::log::format::{put_u32, segment_field};
use crate::storage::log::marker::MARKER_NAME;
use crate::storage::log::{BatchBuilder, segment_name};
use crate::storage::recovery::{self, Recovered};
use crate::storage::sim_disk::SimDisk;
use crate::storage::snapshot::snapshot_name;
use crate::storage::{StorageError, is_beside_snapshots};
use crate::time::WallTime;
use crate::wire::op::OpCode;
use crate::wire::trust::Trust;
use crate::wire::txn::{Txn, TxnHeader, TxnRecord};

const fn zxid(counter: u32) -> Zxid {
    Zxid::new(Epoch(2), counter)
}

/// The first three segments have 15 frames each, and the fourth has 5.
const END: Zxid = zxid(50);
const SNAPSHOT: Zxid = zxid(20);

fn options(is_member: bool) -> RepairOptions {
    RepairOptions {
        recovery: recovery::Options { is_member, threads: 0, ..recovery::Options::default() },
        log: engine::Options { segment_len: 64 << 10, record_len_max: 6000, ..engine::Options::default() },
        accepts_loss: false,
        log_ids: [101, 102],
    }
}

fn joined() -> Epochs {
    Epochs { accepted: Epoch(3), current: Epoch(2), committed: zxid(7), ..Epochs::default() }
}

fn recover(disk: &SimDisk, is_member: bool) -> Result<Recovered, StorageError> {
    recovery::recover(&mut disk.clone(), &options(is_member).recovery, &mut |_| {})
}

/// Runs each command, and then closes the log.
fn run(disk: &SimDisk, log_id: u64, commands: impl IntoIterator<Item = Command>) {
    let (mut disk, mut done) = (disk.clone(), Vec::new());
    let log = recover(&disk, false).expect("an intact folder").log;
    let mut core = LogCore::open(&mut disk, options(false).log, &log, log_id).expect("no fault");
    for command in commands.into_iter().chain([Command::Close]) {
        core.handle(command);
        while core.step(&mut disk) || core.has_io_in_flight() {
            disk.wait(true, &mut done).expect("no fault");
            done.drain(..).for_each(|completion| core.complete(completion));
        }
    }
    assert!(core.has_ended());
}

/// A record that opens a session. Its timeout is the content that tells histories apart.
fn append(zxid: Zxid, timeout_ms: i32) -> Command {
    let header = TxnHeader { session: SessionId(zxid.0), cxid: 0, zxid, time: WallTime(1), op: OpCode::CREATE_SESSION };
    let (mut bytes, mut batch) = (Vec::new(), BatchBuilder::new());
    TxnRecord { header, txn: Txn::CreateSession { timeout_ms }, digest: None }.encode(&mut bytes);
    batch.push(zxid, &bytes);
    Command::Append(batch.finish().expect("a record"))
}

fn member(log_id: u64, timeout_ms: i32) -> SimDisk {
    let mut disk = SimDisk::new(log_id);
    run(&disk, log_id, (1..=SNAPSHOT.counter()).map(|counter| append(zxid(counter), timeout_ms)));
    let Recovered { mut tree, sessions, .. } = recover(&disk, false).expect("an intact folder");
    let snapshot = Command::Snapshot(Box::new(ImageSource::new(tree.create_version(), sessions.into_iter().collect())));
    let later = (SNAPSHOT.counter() + 1..=END.counter()).map(|counter| append(zxid(counter), timeout_ms));
    run(&disk, log_id, [snapshot].into_iter().chain(later));
    epochs::save(&mut disk, joined().into()).expect("disk space");
    disk
}

/// Damages the record of a frame, where each segment's first frame has the number 1.
fn damaged(disk: SimDisk, sequence: u64, frame: usize) -> SimDisk {
    disk.rot(&segment_name(sequence), frame * BLOCK_LEN + 530, 1);
    disk
}

fn remedy_for(disk: &SimDisk) -> Remedy {
    let error = recover(disk, true).err().expect("recovery fails");
    remedy(&mut disk.clone(), &error).expect("no fault")
}

/// Starts a member as the server does, and returns its epochs.
fn start(disk: &mut SimDisk) -> Result<Epochs, StorageError> {
    if let Err(error) = recover(disk, true) {
        assert_ne!(remedy(disk, &error)?, Remedy::AskOperator, "{error}");
        set_aside(disk, true)?;
    }
    let recovered = recover(disk, true)?;
    LogCore::open(disk, options(true).log, &recovered.log, 77)?;
    Ok(recovered.epochs)
}

fn repair_from(disk: &SimDisk, copies: &[&SimDisk], options: &RepairOptions) -> Result<Option<Repaired>, RepairError> {
    let found = copies.iter().flat_map(|copy| LogCopy::find("copy", || (*copy).clone()).expect("no fault"));
    let mut sources: Vec<Box<dyn Source>> = found.map(|copy| Box::new(copy) as _).collect();
    repair(&mut disk.clone(), &mut sources, options, &mut |_| {})
}

fn sessions(through: u32) -> BTreeMap<SessionId, i32> {
    (1..=through).map(|counter| (SessionId(zxid(counter).0), 4000)).collect()
}

fn assert_whole(disk: &SimDisk, is_member: bool) {
    let recovered = recover(disk, is_member).expect("the folder is repaired");
    assert_eq!((recovered.tree.view().zxid(), recovered.sessions), (END, sessions(END.counter())));
    assert!(!is_member || recovered.epochs == joined(), "{:?}", recovered.epochs);
}

#[test]
fn a_member_is_recovering_and_keeps_its_files_wherever_the_power_fails() {
    let old = damaged(member(1, 4000), 3, 4);
    let expected = Epochs { current: Epoch(0), trust: Trust::Recovering, damaged_through: END, ..joined() };
    let expected = Epochs { committed: Zxid::ZERO, ..expected };
    let mut files = old.files();
    files.retain(|name, bytes| !COPY_NAMES.contains(&name.as_str()) && bytes.iter().any(|byte| *byte != 0));
    for operations in 0.. {
        let mut disk = old.restart();
        disk.cut_power_after(operations);
        let is_done = start(&mut disk).is_ok();
        for seed in 0..3 {
            let mut image = disk.crash_image(seed);
            assert_eq!(start(&mut image), Ok(expected.clone()), "after {operations} operations");
            let kept = image.files();
            assert!(files.iter().all(|(name, bytes)| kept.get(&damaged_name(name)) == Some(bytes)), "{operations}");
        }
        if is_done {
            return assert!(operations > 15, "{operations}");
        }
    }
}

#[test]
fn an_unreadable_end_may_hide_any_record_of_the_epoch() {
    let mut disk = member(1, 4000);
    disk.lose(MARKER_NAME);
    disk.rot(&segment_name(4), 5 * BLOCK_LEN + 9, 1);
    assert_eq!(start(&mut disk).map(|epochs| epochs.damaged_through), Ok(zxid(Zxid::COUNTER_MAX)));
    let failed = repair_from(&disk, &[&member(2, 4000)], &options(true));
    assert_eq!(failed, Err(RepairError::UnknownEnd { last: zxid(49) }));
}

#[test]
fn a_member_without_its_epochs_waits_and_counts_for_nobody() {
    let mut disk = member(1, 4000);
    COPY_NAMES.iter().for_each(|name| disk.rot(name, 13, 1));
    assert_eq!(remedy_for(&disk), Remedy::WaitAndSetAside);
    let expected = Epochs { accepted: Epoch(2), trust: Trust::Recovering, ..Epochs::default() };
    assert_eq!(start(&mut disk), Ok(Epochs { damaged_through: Zxid::MAX, ..expected.clone() }));
    repair_from(&disk, &[], &options(true)).expect("the log is intact");
    let recovered = recover(&disk, true).expect("the folder is repaired");
    assert_eq!((recovered.tree.view().zxid(), recovered.epochs), (END, expected));
}

#[test]
fn the_operator_decides_if_the_cause_is_no_damage_or_nobody_else_has_the_data() {
    let with_epochs = |epochs: Epochs| {
        let mut disk = damaged(member(1, 4000), 3, 4);
        epochs::overwrite(&mut disk, &epochs).expect("disk space");
        disk
    };
    let (own, foreign) = (member(1, 4000).files(), member(2, 4000).files());
    let mixed = own.into_iter().filter(|it| is_beside_snapshots(&it.0));
    let mixed = SimDisk::with_files(mixed.chain(foreign.into_iter().filter(|it| !is_beside_snapshots(&it.0))));
    mixed.lose(&segment_name(1));
    let later_log = member(1, 4000);
    later_log.damage(&segment_name(4), |bytes| {
        put_u32(bytes, segment_field::VERSION, crate::storage::log::format::FORMAT_VERSION + 1);
        let crc = crc32fast::hash(&bytes[..segment_field::CRC]);
        put_u32(bytes, segment_field::CRC, crc);
    });
    for (case, disk) in [
        ("diverged", with_epochs(Epochs { trust: Trust::Diverged, ..joined() })),
        ("never a member", with_epochs(Epochs::default())),
        ("another server's log", mixed),
        ("a later release's log", later_log),
    ] {
        assert_eq!(remedy_for(&disk), Remedy::AskOperator, "{case}");
    }
}

#[test]
fn a_second_damage_before_the_member_has_caught_up_keeps_the_first_files() {
    let mut disk = damaged(member(1, 4000), 3, 4);
    let epochs = start(&mut disk).expect("no fault");
    let kept = |disk: &SimDisk| disk.files().into_iter().filter(|it| is_damaged(&it.0)).collect::<Vec<_>>();
    let before = kept(&disk);
    // A leader sends two records.
    disk.rename(EPOCHS_NAME, "away").expect("it exists");
    run(&disk, 5, [append(zxid(1), 4000), append(zxid(2), 4000)]);
    disk.rename("away", EPOCHS_NAME).expect("it exists");
    let mut disk = damaged(disk, 1, 1);
    assert_eq!((start(&mut disk), kept(&disk) == before), (Ok(epochs), true));
    repair_from(&disk, &[&member(2, 4000)], &options(true)).expect("the copy has the record");
    assert_whole(&disk, true);
}

#[test]
fn two_damaged_members_repair_each_other() {
    let (mut one, mut two) = (damaged(member(1, 4000), 3, 4), damaged(member(2, 4000), 3, 5));
    one.lose(&segment_name(2));
    [&mut one, &mut two].into_iter().for_each(|disk| drop(start(disk).expect("no fault")));
    let other = one.restart();
    repair_from(&one, &[&two], &options(true)).expect("the second has the records");
    repair_from(&two, &[&other], &options(true)).expect("the first has the record");
    [one, two].iter().for_each(|disk| assert_whole(disk, true));
}

#[test]
fn a_copy_of_another_history_changes_nothing() {
    let disk = damaged(member(1, 4000), 3, 4);
    let before = disk.files();
    let error = repair_from(&disk, &[&member(2, 5000), &damaged(member(3, 4000), 3, 4)], &options(false));
    let expected = "the log lacks the transactions after 0x200000021 through 0x200000022; copy: its transactions are \
                    incomplete or different; copy: it does not have 0x200000022";
    assert_eq!(error.expect_err("no copy has the record").to_string(), expected);
    assert!(disk.files() == before);
}

#[test]
fn an_accepted_loss_keeps_the_records_before_the_gap_and_leaves_a_member_recovering() {
    let disk = damaged(member(1, 4000), 3, 4);
    let repaired = repair_from(&disk, &[], &RepairOptions { accepts_loss: true, ..options(true) });
    let repaired = repaired.expect("no fault").expect("it is damaged");
    assert_eq!((repaired.last, repaired.evident, repaired.is_whole), (zxid(33), END, false));
    let recovered = recover(&disk, true).expect("the folder is repaired");
    assert_eq!((recovered.sessions, recovered.epochs), (sessions(33), joined().after_loss(zxid(33))));

    let disk = member(1, 4000);
    [snapshot_name(SNAPSHOT), segment_name(1)].iter().for_each(|name| disk.lose(name));
    let failed = repair_from(&disk, &[], &RepairOptions { accepts_loss: true, ..options(false) });
    assert_eq!(failed, Err(RepairError::NoBeginning));
}

#[test]
fn a_standalone_server_does_not_stop_at_its_marker_if_a_copy_reaches_further() {
    let longer = member(2, 4000);
    run(&longer, 2, [append(END.next(), 4000)]);
    let disk = member(1, 4000);
    disk.lose(&segment_name(4));
    assert_eq!(repair_from(&disk, &[&longer], &options(false)), Err(RepairError::UnknownEnd { last: END }));
    repair_from(&disk, &[&member(2, 4000)], &options(false)).expect("the marker proves the records");
    assert_whole(&disk, false);
}

#[test]
fn truncated_records_stay_truncated() {
    let disk = member(1, 4000);
    run(&disk, 1, [Command::Truncate { to: zxid(47) }, append(Zxid::new(Epoch(3), 1), 4000)]);
    let copy = disk.restart();
    // Without its header, the new segment shows only by its first frame where it continues the log.
    disk.rot(&segment_name(5), 20, 1);
    repair_from(&disk, &[], &options(false)).expect("no record is damaged");
    let [repaired, expected] = [disk, copy].map(|disk| recover(&disk, false).expect("it is intact").sessions);
    assert_eq!((repaired.len(), repaired), (48, expected));
}

#[test]
fn a_repair_can_be_repeated_wherever_the_power_fails() {
    let (old, copy) = (damaged(member(1, 4000), 3, 4), member(2, 4000));
    for is_member in [false, true] {
        for operations in 0.. {
            let disk = old.restart();
            disk.cut_power_after(operations);
            let is_done = repair_from(&disk, &[&copy], &options(is_member)).is_ok();
            let image = disk.crash_image(operations);
            if let Ok(found) = recover(&image, is_member) {
                assert!(found.tree.view().zxid() == END || found.epochs.has_damaged_files(), "{operations}");
            }
            repair_from(&image, &[&copy], &options(is_member)).unwrap_or_else(|error| panic!("{operations}: {error}"));
            assert_whole(&image, is_member);
            if is_done {
                break;
            }
        }
    }
}
