//! Tests of the commands that start a new timeline: power cuts, and backups that are put into `version-2`.

use std::fs;
use std::io::Write;

use flate2::Compression;
use flate2::write::GzEncoder;
use zoo_core::ids::{Epoch, Zxid};

use super::after_each_cut;
use super::site::{Apache, Site, State};

const ACCEPT: &str = "recover --accept 0x6 --yes";

/// A member that has accepted epoch 2.
fn survivor() -> Site {
    let site = Site::member("log");
    site.put(&Apache::through(6).with_epochs(2, 2)).ok("run");
    site
}

/// Whether the server refuses to start until the operator has run a command again.
fn is_incomplete(site: &Site) -> bool {
    site.outcome("run").is_err_and(|(code, text)| {
        assert!(code == Some(3) && text.contains("a restore is incomplete") && text.contains("again"), "{text}");
        true
    })
}

#[track_caller]
fn assert_is_new_timeline(state: State, old: State) {
    let epoch = state.zxid.epoch().0;
    assert!(epoch >= old.epochs.0 + Epoch::RESTORE_LEAP, "{state:?}");
    assert_eq!((state.digest, state.epochs), (old.digest, (epoch, 0, false)));
}

#[test]
fn a_power_cut_in_recover_leaves_the_old_timeline_or_the_new_one() {
    let site = survivor();
    let old = site.start();
    after_each_cut("recover --accept", &site, ACCEPT, || {
        if is_incomplete(&site) || site.start() == old {
            site.ok(ACCEPT);
        }
        assert_is_new_timeline(site.start(), old);
    });
}

#[test]
fn a_power_cut_never_lets_a_standalone_server_continue_the_timeline_of_a_member() {
    let site = survivor().without_members();
    let old = site.refuses("run", "zoo-server recover").state();
    after_each_cut("recover --accept, standalone", &site, ACCEPT, || {
        if site.outcome("run").is_err() {
            site.refuses("run", "zoo-server recover").ok(ACCEPT);
        }
        let state = site.start();
        assert_eq!((state.digest, state.zxid.epoch().0), (old.digest, old.epochs.0 + Epoch::RESTORE_LEAP));
    });
}

#[test]
fn a_power_cut_never_leaves_a_joining_member_merely_empty() {
    let site = survivor();
    let old = site.start();
    after_each_cut("recover --join", &site, "recover --join 0x100200000001", || {
        let state = site.start();
        assert!(state == old || (state.zxid, state.epochs) == (Zxid::ZERO, (0x1002, 0, true)), "{state:?}");
    });
}

#[test]
fn recover_changes_nothing_if_it_refuses() {
    let site = survivor();
    let old = site.start();
    site.refuses("recover --accept 0x5 --yes", "ends at 0x6, not at 0x5");
    site.refuses("recover --join 0x6", "no new timeline").refuses("recover --join 0x1000000000000001", "far beyond");
    for (words, code, reason) in [
        ("recover --accept 0x6", 1, "not confirmed"),
        ("recover --accept 0x6 --yes --member-list 2,3", 2, "is not listed"),
        ("recover --accept 0x6 --yes --member-list 1,9", 2, "needs an address"),
        ("recover --accept 0x6 --yes --member-list 1,1", 2, "twice"),
        ("recover --accept 0x6 --yes --member-list 1=a:1:2:observer,2", 2, "must vote"),
    ] {
        let outcome = site.outcome(words);
        assert!(matches!(&outcome, Err((got, text)) if *got == Some(code) && text.contains(reason)), "{outcome:?}");
    }
    assert_eq!(site.ok("recover").start(), old);
    let first = site.ok(ACCEPT).start().zxid;
    site.refuses(&format!("recover --join {first}"), "chosen survivor");
    survivor().put(&Apache::through(8).with_epochs(3, 3)).refuses(ACCEPT, "zoo-server import");
    Site::member("data").refuses("recover", "has no data").refuses("recover --accept 0 --yes", "has no data");
}

#[test]
fn a_survivor_in_doubt_needs_consent() {
    let site = survivor();
    let old = site.put(&Apache::through(5).with_epochs(2, 2)).ok("import --use version-2").start();
    site.refuses("recover --accept 0x5 --yes", "--even-in-doubt");
    assert_is_new_timeline(site.ok("recover --accept 0x5 --yes --even-in-doubt").start(), old);
}

/// A folder with nothing but a backup, under the name that operators give it.
pub(crate) fn backup() -> Apache {
    let Apache { mut files, state } = Apache::through(2);
    Apache { files: [("snapshot.0".to_owned(), files.remove("snapshot.2").expect("a snapshot"))].into(), state }
}

#[test]
fn a_backup_in_version_2_is_used_or_refused() {
    let (backup, member) = (backup(), || Site::member("log"));
    for new_site in [|| Site::standalone("data"), member] {
        let restored = new_site().put(&backup).start();
        assert!(
            restored.digest == backup.state.digest && restored.zxid.epoch().0 == Epoch::RESTORE_LEAP,
            "{restored:?}"
        );
        for (has_imported, choice) in [(true, "version-2"), (false, "version-2"), (false, "zoo-1")] {
            let site = new_site();
            let own = site.put(&Apache::through(6)).start();
            if !has_imported {
                fs::remove_file(site.path("data/zoo-1/origin")).expect("removed");
            }
            site.put(&backup).refuses("run", "import --use version-2").refuses("import", "--use zoo-1");
            let state = site.ok(&format!("import --use {choice}")).start();
            assert_eq!(state, if choice == "zoo-1" { own } else { restored });
        }
    }
}

#[test]
fn a_backup_may_have_any_name_and_be_compressed() {
    let Apache { files, state } = backup();
    let mut packed = GzEncoder::new(Vec::new(), Compression::fast());
    packed.write_all(&files["snapshot.0"]).expect("written");
    for (name, bytes) in
        [("snapshot.0.gz", packed.finish().expect("written")), ("snapshot.1", files["snapshot.0"].clone())]
    {
        let restored = Site::member("log").put(&Apache { files: [(name.to_owned(), bytes)].into(), state }).start();
        assert_eq!((restored.digest, restored.zxid.epoch().0), (state.digest, Epoch::RESTORE_LEAP), "{name}");
    }
}

#[test]
fn no_backup_is_taken_of_data_that_apache_has_continued() {
    let site = Site::standalone("data");
    site.put(&Apache::through(6)).ok("run").put(&Apache::through(8)).refuses("backup create --to archive", "lacks");
}

#[test]
fn a_member_that_has_lost_its_folder_does_not_restore_an_old_backup_by_itself() {
    let site = Site::member("data");
    fs::remove_dir_all(site.put(&backup()).ok("import").path("data/zoo-1")).expect("removed");
    site.refuses("run", "is outdated").refuses("import", "is outdated");
}

#[test]
fn a_backup_in_version_2_begins_a_timeline() {
    assert_is_new_timeline(Site::member("log").put(&backup()).start(), backup().state);
}

#[test]
fn a_power_cut_in_backup_restore_leaves_no_data_or_all() {
    let site = Site::member("log");
    site.put(&Apache::through(6).with_epochs(0, 0)).ok("run").ok("backup create --to archive");
    let (old, words) = (site.start(), "backup restore archive");
    site.refuses(words, "is not empty").ok("discard");
    after_each_cut("backup restore", &site, words, || {
        let has_begun = fs::read_dir(site.path("data")).expect("listed").flatten().any(|entry| {
            ["restore.begun.", "restore.reading"].iter().any(|it| entry.file_name().to_string_lossy().starts_with(it))
        });
        let has_snapshot =
            site.folders("zoo-1").iter().any(|files| files.keys().any(|name| name.contains("snapshot.00001000")));
        assert!(!has_begun || is_incomplete(&site));
        if has_begun || !has_snapshot {
            site.ok(words);
        }
        assert_is_new_timeline(site.start(), old);
    });
}
