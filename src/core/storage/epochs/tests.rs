//! Tests of the epoch files.

use super::super::sim_disk::SimDisk;
use super::*;
use crate::wire::quorum::StateSummary;

fn disk(files: &[(&str, &str)]) -> SimDisk {
    SimDisk::with_files(files.iter().map(|(name, text)| ((*name).to_owned(), text.as_bytes().to_vec())))
}

fn read_apache(files: &[(&str, &str)], epoch_of_history: u32) -> Result<(u32, u32), StorageError> {
    let found = read(&mut disk(files), Zxid::new(Epoch(epoch_of_history), 9))?;
    Ok((found.epochs.accepted.0, found.epochs.current.0))
}

fn epochs(accepted: u32, current: u32) -> Epochs {
    Epochs { accepted: Epoch(accepted), current: Epoch(current), ..Epochs::default() }
}

fn save(disk: &mut SimDisk, accepted: Option<Epoch>, current: Option<Epoch>) -> Result<(), StorageError> {
    super::save(disk, EpochChange { accepted, current, ..EpochChange::default() })
}

/// ZOOKEEPER-2325: a server that has lost its data must still know this after a crash. This test cuts the power at
/// each step of a change of the trust state.
#[test]
fn the_trust_state_survives_power_failures() {
    let mark =
        |disk: &mut SimDisk, trust| super::save(disk, EpochChange { trust: Some(trust), ..EpochChange::default() });
    let mut plain = SimDisk::new(1);
    save(&mut plain, Some(Epoch(3)), Some(Epoch(2))).expect("disk space");
    let mut marked = plain.crash_image(0);
    mark(&mut marked, Trust::Recovering).expect("disk space");
    save(&mut marked, Some(Epoch(4)), None).expect("disk space");
    let found = read(&mut marked.crash_image(0), Zxid::ZERO).expect("valid").epochs;
    assert_eq!(found, Epochs { trust: Trust::Recovering, ..epochs(4, 2) }, "other changes leave the state");
    for (start, goal) in [(SimDisk::new(1), Trust::Recovering), (plain, Trust::Diverged), (marked, Trust::Complete)] {
        for step in 0..12 {
            for seed in 0..8 {
                let mut cut = start.crash_image(0);
                let before = read(&mut cut, Zxid::ZERO).expect("valid").epochs;
                cut.cut_power_after(step);
                let is_saved = mark(&mut cut, goal).is_ok();
                let found = read(&mut cut.crash_image(seed), Zxid::ZERO).expect("valid").epochs;
                assert_eq!((found.accepted, found.current), (before.accepted, before.current));
                assert!(!is_saved || found.trust == goal, "step {step}, seed {seed}");
            }
        }
    }
}

/// Regression test for simulator seed 10014: a server followed a leader before the new epoch was durable on its
/// disk. The next power failure then rolled that epoch back.
#[test]
fn an_epoch_partly_saved_on_a_full_disk_is_trusted_only_once_durable() {
    let mut half_way = 0;
    for seed in 0..32 {
        let mut disk = SimDisk::new(seed);
        save(&mut disk, Some(Epoch(3)), Some(Epoch(2))).expect("disk space");
        disk.set_copies_on_write(true);
        disk.set_capacity(Some(0));
        save(&mut disk, Some(Epoch(4)), None).expect_err("the disk is full");
        let believed = read(&mut disk, Zxid::ZERO).expect("valid").epochs;
        half_way += u32::from(believed == epochs(4, 2));
        sync(&mut disk).expect("nothing is written");
        assert_eq!(read(&mut disk.crash_image(seed), Zxid::ZERO).expect("valid").epochs, believed);
    }
    assert!(half_way > 0, "no write was refused half way");
}

/// A long lineage spans several sectors, so a power failure can tear a copy. That must not happen to both.
#[test]
fn a_long_lineage_is_saved_atomically_with_its_epoch_even_if_a_copy_is_damaged() {
    let state = |current: u32| {
        let lineage = (1..=current).fold(Lineage::default(), |lineage, epoch| {
            let position = StateSummary { current: Epoch(epoch - 1), last: Zxid::ZERO };
            lineage.continued(position, Epoch(epoch), u64::from(epoch) << 8)
        });
        let list: String = (1..=30).map(|id| format!("server.{id}=h{id}:2888:3888\n")).collect();
        let voters = Voters::of(&crate::quorum::Membership::parse_text(&list).expect("a valid list"));
        Epochs { lineage, voters, committed: Zxid(current.into()), ..epochs(current, current) }
    };
    let (old, new) = (state(300), state(301));
    for damaged in [None, Some(COPY_NAMES[0]), Some(COPY_NAMES[1])] {
        let mut disk = SimDisk::new(1);
        super::save(&mut disk, old.clone().into()).expect("disk space");
        damaged.into_iter().for_each(|name| disk.damage(name, |bytes| bytes[999] ^= 1));
        for step in 0..8 {
            for seed in 0..8 {
                let mut cut = disk.crash_image(0);
                cut.cut_power_after(step);
                let is_saved = super::save(&mut cut, new.clone().into()).is_ok();
                let found = read(&mut cut.crash_image(seed), Zxid::ZERO).expect("one copy is valid").epochs;
                assert!(found == new || found == old && !is_saved, "{damaged:?}, step {step}, seed {seed}");
            }
        }
    }
}

#[test]
fn the_mark_of_an_earlier_build_means_recovering() {
    let mut bytes = [&MAGIC_WORD[..], &[0; BLOCK_LEN - 8]].concat();
    for (offset, value) in [(8, VERSION_WITH_MARKS), (ACCEPTED, 3), (CURRENT, 2), (MARKS, 1)] {
        put_u32(&mut bytes, offset, value);
    }
    let crc = crc32fast::hash(&bytes[..CRC]);
    put_u32(&mut bytes, CRC, crc);
    assert_eq!(decode(&bytes), Some(Epochs { trust: Trust::Recovering, ..epochs(3, 2) }));
}

#[test]
fn an_unknown_mark_from_a_later_release_is_an_error() {
    let mut disk = SimDisk::new(1);
    save(&mut disk, Some(Epoch(1)), None).expect("disk space");
    for name in COPY_NAMES {
        disk.damage(name, |bytes| {
            put_u32(bytes, MARKS, 4);
            let crc = block_crc(bytes);
            put_u32(bytes, CRC, crc);
        });
    }
    assert!(read(&mut disk, Zxid::ZERO).is_err());
}

#[test]
fn missing_epoch_files_default_to_the_epoch_of_the_last_zxid() {
    assert_eq!(read_apache(&[], 4), Ok((4, 4)));
    assert_eq!(read_apache(&[(ACCEPTED_NAME, "6")], 4), Ok((6, 4)));
    assert_eq!(read_apache(&[(CURRENT_NAME, "4")], 4), Ok((4, 4)));
    assert_eq!(read_apache(&[(ACCEPTED_NAME, "6\n"), (CURRENT_NAME, "5\r\n")], 4), Ok((6, 5)), "trailing newlines");
}

/// After a power failure during a save, the server starts with either the old or the new epoch (ZOOKEEPER-2307,
/// ZOOKEEPER-4269, ZOOKEEPER-2354).
#[test]
fn a_power_failure_during_a_save_leaves_the_old_or_the_new_epochs() {
    let texts = [(ACCEPTED_NAME, "3"), (CURRENT_NAME, "2")];
    let mut saved = SimDisk::new(1);
    save(&mut saved, Some(Epoch(3)), Some(Epoch(2))).expect("disk space");
    for (start, what) in [(disk(&texts), "from Apache's text"), (saved, "over a saved one")] {
        let steps = {
            let mut whole = start.crash_image(0);
            let before = whole.operations();
            save(&mut whole, Some(Epoch(5)), Some(Epoch(4))).expect("disk space");
            whole.operations() - before
        };
        let mut seen = [false; 2];
        for step in 0..=steps {
            for seed in 0..8 {
                let mut cut = start.crash_image(0);
                cut.cut_power_after(step);
                let is_saved = save(&mut cut, Some(Epoch(5)), Some(Epoch(4))).is_ok();
                let found = read(&mut cut.crash_image(seed), Zxid::ZERO).expect("valid").epochs;
                let wanted = if is_saved { &[epochs(5, 4)][..] } else { &[epochs(3, 2), epochs(5, 4)][..] };
                assert!(wanted.contains(&found), "{what}, step {step} of {steps}, seed {seed}: {found:?}");
                seen[usize::from(found == epochs(5, 4))] = true;
            }
        }
        assert_eq!(seen, [true; 2], "{what}");
    }
}

#[test]
fn one_corrupted_copy_is_repaired_and_two_are_an_error() {
    for damage in 0..4 {
        let mut disk = SimDisk::new(1);
        save(&mut disk, Some(Epoch(7)), Some(Epoch(6))).expect("disk space");
        let files = disk.files();
        let damaged = |name: &str| match damage {
            0 => None,
            1 => Some(Vec::new()),
            2 => Some(vec![0; BLOCK_LEN]),
            _ => Some([&files[name][..], b"x"].concat()),
        };
        for name in COPY_NAMES {
            let mut files = files.clone();
            files.remove(name);
            files.extend(damaged(name).map(|bytes| (name.to_owned(), bytes)));
            let mut disk = SimDisk::with_files(files);
            let found = read(&mut disk, Zxid::ZERO).expect("the other copy is valid");
            assert_eq!((found.epochs, found.is_unsaved), (epochs(7, 6), true), "{name} {damage}");
            save(&mut disk, Some(Epoch(7)), None).expect("disk space");
            assert_eq!(disk.crash_image(2).files()[name], disk.files()[name]);
            assert!(!read(&mut disk, Zxid::ZERO).expect("valid").is_unsaved);
        }
        let both = COPY_NAMES.iter().filter_map(|name| Some(((*name).to_owned(), damaged(name)?)));
        let found = read(&mut SimDisk::with_files(both), Zxid::ZERO);
        assert_eq!(found.is_err(), damage > 0, "the loss of both copies cannot be detected");
    }
}

#[test]
fn a_copy_left_stale_by_a_power_failure_is_updated_before_a_save_returns() {
    let mut older = SimDisk::new(1);
    save(&mut older, Some(Epoch(3)), Some(Epoch(2))).expect("disk space");
    let mut newer = SimDisk::new(1);
    save(&mut newer, Some(Epoch(5)), Some(Epoch(2))).expect("disk space");
    for behind in COPY_NAMES {
        let mut files = newer.files();
        files.insert(behind.to_owned(), older.files()[behind].clone());
        let mut disk = SimDisk::with_files(files);
        let found = read(&mut disk, Zxid::ZERO).expect("valid");
        assert_eq!((found.epochs, found.is_unsaved), (epochs(5, 2), true), "{behind}");
        save(&mut disk, Some(Epoch(5)), None).expect("disk space");
        assert_eq!(disk.files(), newer.files(), "{behind}");
    }
}

#[test]
fn the_first_save_removes_the_text_epoch_files() {
    let mut disk = disk(&[(ACCEPTED_NAME, "6"), (CURRENT_NAME, "5")]);
    save(&mut disk, Some(Epoch(7)), None).expect("disk space");
    assert_eq!(disk.files().into_keys().collect::<Vec<_>>(), COPY_NAMES);
    assert_eq!(read(&mut disk, Zxid::ZERO).expect("valid").epochs, epochs(7, 5));
}

/// ZOOKEEPER-4643: the saved current epoch may be lower than the epoch of the last zxid. The reason is that a
/// learner first saves the leader's history, and only then the new current epoch. In the opposite order, a crash
/// could leave the learner reporting an epoch whose history it lacks.
#[test]
fn only_the_servers_own_log_may_be_ahead_of_the_accepted_epoch() {
    assert_eq!(read_apache(&[(ACCEPTED_NAME, "5"), (CURRENT_NAME, "4")], 5), Ok((5, 4)));
    let error = read_apache(&[(ACCEPTED_NAME, "4"), (CURRENT_NAME, "4")], 5).expect_err("epoch 5 is not accepted");
    assert_eq!(error.file(), CURRENT_NAME);
    assert!(error.to_string().contains("the current epoch, 4, is older than that of the last zxid"), "{error}");
    let error = read_apache(&[(ACCEPTED_NAME, "3"), (CURRENT_NAME, "4")], 2).expect_err("current exceeds accepted");
    assert!(error.to_string().contains("the accepted epoch, 3, is less than the current epoch, 4"), "{error}");
    let error = read_apache(&[(CURRENT_NAME, "4")], 2).expect_err("the accepted epoch was lost");
    assert_eq!(error.file(), CURRENT_NAME);
    let mut disk = SimDisk::new(1);
    save(&mut disk, Some(Epoch(4)), Some(Epoch(4))).expect("disk space");
    let found = read(&mut disk, Zxid::new(Epoch(5), 1));
    assert_eq!(found.map(|found| found.epochs).expect_err("epoch 5 is not accepted").file(), COPY_NAMES[0]);
    let found = read_beside(&mut disk, Zxid::new(Epoch(5), 1), Log::Own).expect("an older copy of dataDir");
    assert_eq!((found.epochs, found.is_outdated), (epochs(5, 5), true));
}

#[test]
fn a_malformed_epoch_file_is_rejected() {
    for text in ["", " ", "-1", "1 2", "0x5", "2147483648", "99999999999999999999999", "5\n\n", "5\0"] {
        for name in [ACCEPTED_NAME, CURRENT_NAME] {
            let error = read_apache(&[(name, text)], 0).expect_err("no epoch");
            assert!(matches!(&error, StorageError::Damaged { file, .. } if file == name), "{text:?}: {error}");
        }
    }
    assert_eq!(read_apache(&[(ACCEPTED_NAME, "2147483647")], 0), Ok((EPOCH_MAX, 0)));
}

#[test]
fn only_changed_epochs_are_written_and_in_place_updates_work_on_a_full_disk() {
    let mut disk = SimDisk::new(1);
    disk.set_capacity(Some(0));
    let error = save(&mut disk, Some(Epoch(3)), Some(Epoch(2))).expect_err("the disk is full");
    assert!(matches!(error, StorageError::Disk(DiskError::Full { .. })), "{error}");
    disk.set_capacity(None);
    save(&mut disk, Some(Epoch(3)), Some(Epoch(2))).expect("disk space");
    let operations = disk.operations();
    save(&mut disk, Some(Epoch(3)), None).expect("nothing to write");
    save(&mut disk, None, None).expect("nothing to write");
    assert_eq!(disk.operations(), operations);
    disk.set_capacity(Some(disk.used()));
    save(&mut disk, Some(Epoch(4)), None).expect("the file is updated in place");
    assert!(disk.operations() - operations <= 4, "two writes and their syncs, no metadata: an election waits for it");
    for seed in 0..8 {
        assert_eq!(read(&mut disk.crash_image(seed), Zxid::ZERO).expect("valid").epochs, epochs(4, 2));
    }
}
