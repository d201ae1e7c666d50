//! Tests with lost, stale and damaged data folders. The server must never silently fall back to older data.

use std::fs;
use std::io::Read;
use std::ops::Range;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};

use zoo_core::ids::Zxid;
use zoo_core::storage::apache::{Limits, read_snapshot};
use zoo_core::tree;

use super::site::{Apache, Site};
use crate::skip::skip;

/// Creates Apache's files for eight transactions, and lets `change` damage the log. `change` receives the log's bytes
/// and the byte range of the record with zxid 6.
fn damaged(change: impl FnOnce(&mut Vec<u8>, Range<usize>)) -> Apache {
    let [start, end] = [5, 6].map(|last| Apache::through(last).files["log.2"].len());
    let mut apache = Apache::through(8);
    change(apache.files.get_mut("log.2").expect("a log"), start..end);
    apache
}

pub(crate) fn flipped_bit() -> Apache {
    damaged(|log, record| log[record.start + 100] ^= 1)
}

#[test]
fn a_lost_folder_is_only_replaced_with_consent() {
    let (site, apache) = (Site::standalone("data"), Apache::through(6));
    fs::remove_dir_all(site.put(&apache).ok("import").path("data/zoo-1")).expect("removed");
    site.refuses("run", "is outdated").refuses("import", "is outdated");
    assert_eq!(site.ok("import --use version-2").start(), apache.state);
    // After an export, version-2 is up to date.
    fs::remove_dir_all(site.ok("export").path("data/zoo-1")).expect("removed");
    assert_eq!(site.start(), apache.state);
}

#[test]
fn a_member_with_a_lost_folder_neither_votes_nor_exports() {
    let (site, apache) = (Site::member("data"), Apache::through(6).with_epochs(2, 2));
    fs::remove_dir_all(site.put(&apache).ok("import").path("data/zoo-1")).expect("removed");
    assert_eq!(site.start(), apache.state.with_epochs(2, 2, true));
    site.refuses("export", "may lack acknowledged writes");
}

#[test]
fn an_unmounted_log_stops_all_commands() {
    let site = Site::standalone("log");
    fs::remove_dir_all(site.put(&Apache::through(6)).ok("run").path("log")).expect("removed");
    for command in ["run", "import", "export"] {
        site.refuses(command, "mounted");
    }
}

#[test]
fn an_import_without_the_log_folder_needs_consent() {
    let site = Site::standalone("log");
    fs::remove_dir_all(site.put(&Apache::through(6)).path("log")).expect("removed");
    site.refuses("run", "initialize").refuses("import --check", "mounted");
    // A script may have created it on the bare mount point.
    fs::create_dir(site.path("log/version-2")).expect("created");
    site.refuses("run", "initialize");
    fs::write(site.path("data/initialize"), "").expect("created");
    assert_eq!(site.start(), Apache::through(2).state);
}

#[test]
fn a_restored_backup_is_not_ignored() {
    let (site, backup) = (Site::standalone("data"), Apache::through(5));
    site.put(&Apache::through(8)).ok("run").ok("export").put(&backup).refuses("run", "diverged");
    assert_eq!(site.ok("import --use version-2").start(), backup.state);
}

#[test]
fn private_data_stays_private() {
    for (private, mode) in [("data/version-2", 0o700), ("data/version-2/log.2", 0o600)] {
        let site = Site::standalone("data");
        fs::set_permissions(site.put(&Apache::through(6)).path(private), PermissionsExt::from_mode(mode)).expect("set");
        site.ok("import").ok("export");
        let mode = |path| fs::metadata(site.path(path)).expect("it exists").mode() & 0o777;
        assert_eq!(["data/zoo-1", "data/version-2.until-6", "data/version-2/log.6"].map(mode), [0o700, 0o700, 0o600]);
    }
}

#[test]
fn an_export_stays_on_the_linked_device() {
    let (site, apache) = (Site::standalone("log"), Apache::through(6));
    fs::create_dir(site.put(&apache).path("fast")).expect("created");
    fs::rename(site.path("log/version-2"), site.path("fast/log")).expect("renamed");
    symlink("../fast/log", site.path("log/version-2")).expect("linked");
    site.ok("import").ok("export").ok("import --check");
    assert!(site.path("log/version-2").is_symlink() && site.path("fast/log/log.6").exists());
    assert!(site.path("fast/log/version-2.until-6/log.2").exists());
}

#[test]
fn verification_finds_a_gap_in_a_log_without_snapshots() {
    let site = Site::standalone("log");
    let verify = |apache: &Apache| {
        let mut command = std::process::Command::new(site.command("log").get_program());
        let output = command.args(["log", "verify"]).arg(site.put(apache).path("log")).output().expect("it runs");
        (output.status.code(), String::from_utf8_lossy(&output.stdout).contains("between 0x5 and 0x7 are missing"))
    };
    assert_eq!(verify(&Apache::through(8)), (Some(0), false));
    assert_eq!(verify(&damaged(|log, record| _ = log.drain(record))), (Some(1), true));
}

#[test]
fn the_operator_chooses_what_happens_to_a_gap() {
    let apache = damaged(|log, record| _ = log.drain(record));
    for cut in [Zxid(5), Zxid(8)] {
        let (site, advice) = (Site::standalone("log"), format!("import --cut-at {cut}"));
        site.put(&apache)
            .refuses("run", "between 0x5 and 0x7")
            .refuses("import --check", "gap")
            .refuses("import", &advice);
        assert_eq!(site.ok(&advice).start().zxid, cut);
    }
}

#[test]
fn a_check_fails_if_only_the_empty_first_snapshot_is_left() {
    let mut apache = Apache::through(1);
    apache.files.retain(|name, _| name == "snapshot.0");
    let (code, message) = Site::standalone("log").put(&apache).outcome("import --check").expect_err("it fails");
    assert!(code == Some(1) && message.contains("there is no log"), "{code:?}: {message}");
}

#[test]
fn the_operator_chooses_between_diverged_folders() {
    // Apache ran after this server but started from an old backup, so its newer data has fewer transactions.
    let (ours, theirs) = (Apache::through(8), Apache::written_at(5, 1_800_000_000_000));
    for (choice, expected) in [("zoo-1", ours.state), ("version-2", theirs.state)] {
        let site = Site::standalone("data");
        site.put(&ours).ok("run").put(&theirs);
        site.refuses("run", "0x5 (2027-01-15").refuses("import", "diverged").refuses("export", "cannot export");
        assert_eq!(site.ok(&format!("import --use {choice}")).start(), expected);
        assert_eq!(site.path("data/zoo-1.until-8").exists(), choice == "version-2");
    }
}

#[test]
fn a_member_that_returns_to_older_data_does_not_vote() {
    let [older, newer] = [5, 8].map(|last| Apache::through(last).with_epochs(2, 2));
    let site = Site::member("data");
    site.put(&newer).ok("run").put(&older).refuses("run", "has a backup");
    assert_eq!(site.ok("import --use zoo-1").start(), newer.state);
    site.put(&older).refuses("run", "has a backup");
    assert_eq!(site.ok("import --use version-2").start(), older.state.with_epochs(2, 2, true));
}

#[test]
fn a_member_in_doubt_stays_in_doubt_after_another_import() {
    let (site, whole) = (Site::member("data"), Apache::through(8).with_epochs(2, 2));
    assert_eq!(site.put(&flipped_bit().with_epochs(2, 2)).start(), Apache::through(5).state.with_epochs(2, 0, true));
    assert_eq!(site.put(&whole).ok("import --use version-2").start(), whole.state.with_epochs(2, 2, true));
}

/// A member that has nothing but its epoch files, as if it had lost its log before its first snapshot.
fn member_without_its_log(apache: &Apache) -> Site {
    let site = Site::member("log");
    site.put(apache).ok("import");
    for folder in ["data/version-2", "log/version-2", "log/zoo-1"] {
        fs::remove_dir_all(site.path(folder)).expect("removed");
    }
    for marker in ["data/zoo-1.used", "data/zoo-1.guarded", "log/zoo-1.guarded"] {
        fs::remove_file(site.path(marker)).expect("removed");
    }
    for entry in fs::read_dir(site.path("data/zoo-1")).expect("listed").flatten() {
        if !entry.file_name().to_string_lossy().starts_with("epochs.") {
            fs::remove_file(entry.path()).expect("removed");
        }
    }
    site
}

#[test]
fn a_member_that_has_lost_its_log_stays_in_doubt_after_an_import() {
    let apache = Apache::through(6).with_epochs(2, 2);
    for starts_before_import in [false, true] {
        let site = member_without_its_log(&apache);
        if starts_before_import {
            assert_eq!(site.start().epochs, (2, 0, true));
        }
        assert_eq!(site.put(&apache).start(), apache.state.with_epochs(2, 2, true));
    }
}

#[test]
fn a_truncation_by_a_newer_leader_is_taken_over() {
    let (site, truncated) = (Site::member("data"), Apache::through(5).with_epochs(3, 3));
    assert_eq!(site.put(&Apache::through(8).with_epochs(2, 2)).ok("run").put(&truncated).start(), truncated.state);
}

#[test]
fn a_member_without_data_keeps_its_accepted_epoch() {
    let (site, apache) = (Site::member("data"), Apache::through(5).with_epochs(3, 3));
    fs::create_dir(site.path("data/zoo-1")).expect("created");
    fs::write(site.path("data/zoo-1/acceptedEpoch"), "7").expect("written");
    assert_eq!(site.ok("run").put(&apache).start(), apache.state.with_epochs(7, 3, false));
}

#[test]
fn a_member_stops_before_a_missing_or_corrupted_record() {
    for apache in [damaged(|log, record| _ = log.drain(record)), flipped_bit()] {
        let state = Site::member("data").put(&apache.with_epochs(2, 2)).start();
        // The member keeps only the records before the damage, and they belong to epoch 0. So its current epoch drops
        // from 2 to 0.
        assert_eq!(state, Apache::through(5).state.with_epochs(2, 0, true));
    }
}

#[test]
fn a_truncation_point_must_be_before_the_corruption() {
    let site = Site::standalone("data");
    site.put(&flipped_bit()).refuses("import --check", "log.2").ok("import --check --cut-at 0x5");
    assert!(!site.path("data/zoo-1").exists(), "a check writes nothing");
    site.refuses("run", "--cut-at 0x5 ").refuses("import --cut-at 0x7", "log.2");
    site.ok("import --cut-at 0x5").refuses("import --cut-at 0x4", "--use version-2");
    assert_eq!(site.start(), Apache::through(5).state);
}

#[test]
fn a_damaged_log_header_does_not_hide_records() {
    let zeroed = damaged(|log, record| _ = log.splice(..record.end, vec![0; 300 << 10]));
    Site::standalone("data").put(&zeroed).refuses("run", "log.2");
    let later = damaged(|log, _| log[0] ^= 1);
    assert_eq!(Site::standalone("data").put(&Apache::through(4)).ok("run").put(&later).start(), later.state);
}

#[test]
fn symbolic_links_are_followed_and_dangling_ones_refused() {
    let apache = Apache::through(6);
    for link in ["log/version-2", "log/version-2/log.2"] {
        let site = Site::standalone("log");
        fs::rename(site.put(&apache).path(link), site.path("unmounted")).expect("renamed");
        symlink(site.path("mounted"), site.path(link)).expect("linked");
        site.refuses("run", "log/version-2");
        fs::rename(site.path("unmounted"), site.path("mounted")).expect("renamed");
        assert_eq!(site.start(), apache.state);
    }
    let site = Site::standalone("log");
    symlink("data", site.path("log")).expect("linked");
    assert_eq!(site.put(&apache).ok("run").ok("export").start(), apache.state);
}

#[test]
fn a_log_in_the_wrong_folder_is_refused() {
    let site = Site::standalone("log");
    site.put(&Apache::through(6));
    fs::rename(site.path("log/version-2/log.2"), site.path("data/version-2/log.2")).expect("renamed");
    site.refuses("run", "belong in dataLogDir");
}

#[test]
fn files_created_as_root_belong_to_the_servers_user() {
    const USER: u32 = 12345;
    let site = Site::standalone("data");
    if chown(site.path("data"), Some(USER), None).is_err() {
        return skip("root");
    }
    let owner = |path| fs::metadata(site.path(path)).expect("it exists").uid();
    site.put(&flipped_bit()).refuses("import", "log.2");
    assert_eq!(owner("data/zoo-1"), USER);
    chown(site.path("data"), Some(0), None).expect("changed");
    site.ok("import --cut-at 0x5").ok("export");
    assert_eq!(["data/zoo-1/origin", "data/version-2", "data/version-2/snapshot.5"].map(owner), [USER; 3]);
}

#[test]
fn a_snapshot_is_read_from_a_stream_within_limits() {
    let apache = Apache::through(2);
    let file = &apache.files["snapshot.2"];
    let read = |split, limits| {
        let (first, second) = file.split_at(split);
        read_snapshot(
            &mut first.chain(second),
            "stream",
            (Zxid(2), Zxid::ZERO),
            tree::Options::default(),
            limits,
            &mut |_| {},
        )
    };
    for split in (0..file.len()).step_by(7) {
        assert_eq!(read(split, Limits::default()).expect("valid").tree.view().digest(), apache.state.digest);
    }
    assert!(read(0, Limits { body_bytes_max: 1000, ..Limits::default() }).is_err());
}
