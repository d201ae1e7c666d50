//! The guard in `version-2`. `tests/system/surroundings` compares the habits that it serves with Apache's server.

use std::fs;

use zoo_core::ids::Zxid;
use zoo_core::storage::startup::GUARD;

use super::after_each_cut;
use super::site::{Apache, Site};

fn remove(site: &Site, folder: &str) {
    fs::remove_dir_all(site.path(folder)).expect("removed");
}

fn is_guarded(site: &Site) -> bool {
    ["data", "log"].iter().all(|parent| site.path(parent).join("version-2").join(GUARD).exists())
}

#[test]
fn a_start_moves_the_imported_files_aside_unchanged() {
    let site = Site::member("log");
    let imported = site.put(&Apache::through(6).with_epochs(2, 2)).ok("import").folders("version-2");
    assert_eq!(site.ok("run").ok("run").folders("version-2.until-"), imported);
    assert!(is_guarded(&site) && site.refuses("import", "version-2.until-ZXID").path("data/zoo-1.guarded").exists());
}

/// A leader may tell Apache to truncate what it has not committed, and Apache can do that only in a log.
#[test]
fn a_member_without_new_writes_exports_the_files_that_were_moved_aside() {
    let site = Site::member("log");
    site.put(&Apache::through(6).with_epochs(2, 2)).ok("run").ok("export");
    assert!(site.path("data/version-2/snapshot.2").exists() && site.path("log/version-2/log.2").exists());
}

#[test]
fn a_reset_of_either_folder_needs_a_decision() {
    let apache = Apache::through(6);
    for (parent, keeps_data) in [("data", true), ("data", false), ("log", true), ("log", false)] {
        let site = Site::standalone("log");
        remove(site.put(&apache).ok("run"), &format!("{parent}/version-2"));
        let marker = format!("{parent}/zoo-1.guarded");
        site.refuses("run", "zoo-server discard").refuses("run", &marker);
        if keeps_data {
            fs::remove_file(site.path(&marker)).expect("removed");
            assert!(site.start() == apache.state && is_guarded(&site));
        } else {
            assert_eq!(site.ok("discard").ok("run").start().zxid, Zxid::ZERO);
            assert_eq!(site.folders("zoo-1.discarded").len(), 2);
        }
    }
}

#[test]
fn a_member_imports_again_once_the_log_is_mounted() {
    for last in [2, 6] {
        let (site, apache) = (Site::member("log"), Apache::through(last).with_epochs(2, 2));
        fs::rename(site.put(&apache).path("log"), site.path("unmounted")).expect("renamed");
        remove(site.ok("run").ok("run"), "log");
        fs::rename(site.path("unmounted"), site.path("log")).expect("renamed");
        assert!(site.start().zxid == apache.state.zxid && site.path("data/zoo-1.until-2").exists());
    }
}

/// Apache may have written since.
#[test]
fn a_reset_after_an_import_or_an_export_needs_a_decision() {
    let site = Site::standalone("data");
    remove(site.put(&Apache::through(6)).ok("import"), "data/version-2");
    remove(site.refuses("run", "zoo-server discard").ok("export"), "data/version-2");
    site.refuses("run", "zoo-server discard");
}

#[test]
fn a_power_cut_in_a_reset_is_completed_by_the_same_command() {
    let site = Site::standalone("log");
    remove(site.put(&Apache::through(6)).ok("run"), "data/version-2");
    after_each_cut("reset", &site, "discard", || {
        if site.outcome("run").is_err() {
            site.refuses("run", "zoo-server discard").ok("discard");
        }
        assert_eq!(site.start().zxid, Zxid::ZERO);
    });
}

#[test]
fn a_restore_into_emptied_folders_is_no_reset() {
    let site = Site::standalone("data");
    let before = site.put(&Apache::through(6)).ok("run").ok("backup create --to archive").state();
    ["data/zoo-1", "data/version-2"].iter().for_each(|folder| remove(&site, folder));
    assert_eq!(site.ok("backup restore archive").start().digest, before.digest);
}

#[test]
fn the_imported_files_are_a_backup_if_they_return_after_later_writes() {
    let (site, old) = (Site::standalone("data"), Apache::through(2));
    site.put(&old).ok("run").ok("export").put(&Apache::through(6)).ok("run");
    site.put(&old).refuses("run", "import --use version-2");
}

/// `rsync` without `--delete` leaves the files from before the migration beside the guard.
#[test]
fn an_old_copy_with_the_guard_is_imported_only_with_consent() {
    let (site, apache) = (Site::member("data"), Apache::through(6).with_epochs(2, 2));
    fs::write(site.put(&apache).path("data/version-2").join(GUARD), "text").expect("written");
    site.refuses("run", "is outdated");
    assert_eq!(site.ok("import --use version-2").start().digest, apache.state.digest);
}

#[test]
fn initialize_accepts_the_loss_of_zoo_1_for_good() {
    let site = Site::standalone("data");
    remove(site.put(&Apache::through(6)).ok("run"), "data/zoo-1");
    fs::write(site.refuses("run", "initialize").path("data/initialize"), "").expect("written");
    assert_eq!(site.ok("run").start().zxid, Zxid::ZERO);
}

/// Earlier releases left the imported files in place, and their users may have removed them.
#[test]
fn a_folder_without_a_marker_loads_with_and_without_version_2() {
    let apache = Apache::through(6);
    for has_version_2 in [true, false] {
        let site = Site::standalone("log");
        site.put(&apache).ok("import");
        for marker in ["data/zoo-1.guarded", "log/zoo-1.guarded"] {
            fs::remove_file(site.path(marker)).expect("removed");
        }
        if !has_version_2 {
            ["data/version-2", "log/version-2"].iter().for_each(|folder| remove(&site, folder));
        }
        assert_eq!(site.ok("run -D datadir.autocreate=false").start(), apache.state);
        assert!(is_guarded(&site));
    }
}
