//! Which data a server starts with after files were lost, and after an earlier build was killed.

use std::fs;
use std::net::TcpListener;

use zoo_core::ids::Zxid;

use super::site::{Apache, Site};

fn touch(site: &Site, path: &str, text: &str) {
    fs::write(site.path(path), text).expect("written");
}

/// A member that has accepted epoch 9.
fn member(log_dir: &'static str) -> Site {
    let site = Site::member(log_dir);
    site.put(&Apache::through(6).with_epochs(9, 2)).ok("run");
    site
}

#[test]
fn an_emptied_member_does_not_start_without_autocreate() {
    let (site, run) = (member("data"), "run -D db.autocreate=false");
    site.ok(run);
    // As `rm data/*/*` does, which leaves the lock file.
    for file in
        ["data/zoo-1", "data/version-2"].iter().flat_map(|it| fs::read_dir(site.path(it)).expect("listed")).flatten()
    {
        if !file.file_name().to_string_lossy().starts_with('.') {
            fs::remove_file(file.path()).expect("removed");
        }
    }
    site.refuses(run, "must not vote").refuses(run, "must not vote");
    touch(&site, "data/initialize", "");
    site.ok(run).ok(run);
}

#[test]
fn a_failed_start_changes_nothing_and_keeps_initialize() {
    let (site, other) = (member("data"), TcpListener::bind("127.0.0.1:0").expect("a free port"));
    let port = other.local_addr().expect("an address").port();
    touch(&site, "data/initialize", "");
    site.put(&Apache::through(8).with_epochs(9, 3));
    for setting in [format!("clientPort={port}"), format!("server.1=127.0.0.1:1:{port} -D electionPortBindRetry=1")] {
        let outcome = site.outcome(&format!("run -D {setting}"));
        assert!(matches!(&outcome, Err((Some(1), text)) if text.contains("already in use")), "{outcome:?}");
        assert!(site.path("data/initialize").exists() && site.state().zxid == Zxid(6), "{setting}");
    }
    assert!(site.start().zxid == Zxid(8) && !site.path("data/initialize").exists());
}

#[test]
fn a_member_without_its_log_volume_starts_as_recovering() {
    let site = member("log");
    let before = site.state();
    fs::remove_dir_all(site.path("log")).expect("removed");
    assert_eq!(site.start(), before.with_epochs(9, 0, true));
}

#[test]
fn an_empty_server_does_not_start_beside_its_archive() {
    let site = Site::standalone("data");
    let own = format!("run -D zoo.backup.store={}", site.path("archive").display());
    site.ok(&own).ok(&own);
    fs::remove_dir_all(site.path("data/zoo-1")).expect("removed");
    site.write("data", 2, false);
    // Without a snapshot or `has-log`, only its records show that the server has data.
    let before = site.ok("backup create --to archive").ok(&own).state();
    fs::remove_dir_all(site.path("data/zoo-1")).expect("removed");
    fs::remove_dir_all(site.refuses(&own, "backup restore").path("data/version-2")).expect("removed");
    site.refuses(&own, "its archive has").ok("backup restore archive").ok(&own);
    assert_eq!(site.state().digest, before.digest);
    fs::remove_dir_all(site.path("data/zoo-1")).expect("removed");
    touch(&site, "data/initialize", "");
    assert_eq!(site.ok(&own).state().zxid, Zxid::ZERO);
}

#[test]
fn a_restore_that_fails_cleanly_blocks_nothing_but_a_killed_one_does() {
    let site = Site::standalone("data");
    site.outcome("backup restore mistyped").expect_err("there is no such archive");
    fs::remove_dir_all(site.ok("run").path("data/zoo-1")).expect("removed");
    touch(&site, "data/restore.reading", "");
    site.outcome("backup restore mistyped").expect_err("there is no such archive");
    site.refuses("run", "to give the restore up, remove that file").refuses("import", "a restore is incomplete");
}

/// Commit b9780fb1 wrote the accepted epoch, then marked `dataDir/zoo-1`, and then renamed `dataLogDir/zoo-1` first.
#[test]
fn an_import_that_b9780fb1_has_begun_is_completed() {
    for renamed in 0..=2 {
        let (site, later) = (Site::member("log"), Apache::through(8).with_epochs(3, 3));
        site.put(&Apache::through(6).with_epochs(9, 2)).ok("import");
        touch(site.put(&later), "data/zoo-1.promised", "9 true");
        fs::remove_file(site.path("data/zoo-1.used")).expect("removed");
        touch(&site, "data/zoo-1/set-aside", "zoo-1.until-6");
        for own in &["log/zoo-1", "data/zoo-1"][..renamed] {
            fs::rename(site.path(own), site.path(&format!("{own}.until-6"))).expect("renamed");
        }
        assert_eq!(site.start(), later.state.with_epochs(9, 3, true), "{renamed}");
        assert!(site.folders("zoo-1.until-6").len() == 2 && !site.path("data/zoo-1.promised").exists());
    }
}

#[test]
fn a_promise_outlives_an_import_that_is_given_up() {
    let site = Site::member("data");
    touch(&site, "data/zoo-1.promised", "9 false");
    assert_eq!(site.start().epochs, (9, 0, true));
}

#[test]
fn a_join_that_b9780fb1_has_begun_is_completed() {
    let site = member("log");
    touch(&site, "data/discard", "joins epoch 4098");
    let state = site.start();
    assert_eq!((state.zxid, state.epochs), (Zxid::ZERO, (4098, 0, true)));
}

#[test]
fn a_restore_or_recovery_that_b9780fb1_has_begun_must_be_repeated() {
    let site = member("data");
    touch(&site, "data/recover.begun.52a1.7", "");
    let digest = site.refuses("run", "recover --accept").ok("recover --accept 0x6 --yes").start().digest;
    site.ok("backup create --to archive").ok("discard");
    touch(&site, "data/restore.begun.52a1.7", "");
    assert_eq!(site.refuses("run", "backup restore` again").ok("backup restore archive").start().digest, digest);
}
