//! Tests of `zoo-server discard`.

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::{MetadataExt, PermissionsExt};

use zoo_core::ids::Zxid;

use super::after_each_cut;
use super::site::{Apache, Site};

/// A member with data in `zoo-1` and in `version-2`.
fn member(log_dir: &'static str) -> Site {
    let site = Site::member(log_dir);
    site.put(&Apache::through(6).with_epochs(2, 2)).ok("import");
    site
}

fn printed(site: &Site, words: &str) -> String {
    let output = site.command(words).output().expect("ended");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("text")
}

#[test]
fn everything_that_would_bring_the_data_back_is_moved() {
    let site = member("log");
    for name in ["data/restore.staged.1.2", "data/initialize", "data/zoo.cfg.dynamic.1"] {
        fs::write(site.path(name), "").expect("written");
    }
    fs::set_permissions(site.path("log/zoo-1"), fs::Permissions::from_mode(0o700)).expect("restricted");
    let apache = site.folders("version-2");
    let text = printed(&site, "discard");
    let folders = ["data/zoo-1", "log/zoo-1", "data/version-2", "log/version-2"];
    for name in folders.into_iter().chain(["data/restore.staged.1.2", "data/initialize"]) {
        assert!(text.contains(&format!("{name}.discarded\n")), "{name}: {text}");
    }
    assert!(text.contains("stopped for 60 s"), "{text}");
    assert!(site.folders("version-2.discarded") == apache && site.path("data/zoo.cfg.dynamic.1").exists());
    assert_eq!(fs::metadata(site.path("log/zoo-1")).expect("created").mode() & 0o777, 0o700);
    assert!(printed(&site, "discard").starts_with("nothing to move"));
    assert_eq!(site.start().zxid, Zxid::ZERO);

    site.put(&Apache::through(8).with_epochs(2, 2)).ok("discard");
    assert!(site.folders("version-2.discarded").len() == 4, "the second discard keeps the data of the first");
}

#[test]
fn a_discard_can_be_undone_but_not_by_nesting_the_data() {
    let site = member("data");
    site.ok("discard");
    fs::rename(site.path("data/zoo-1.discarded"), site.path("data/zoo-1/zoo-1.discarded")).expect("as `mv` does");
    let output = site.command("run").output().expect("ended");
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && error.contains("inside the data folder"), "{output:?}");
    fs::rename(site.path("data/zoo-1/zoo-1.discarded"), site.path("data/zoo-1.discarded")).expect("moved back");
    fs::remove_dir_all(site.path("data/zoo-1")).expect("removed");
    fs::rename(site.path("data/zoo-1.discarded"), site.path("data/zoo-1")).expect("put back");
    assert!(site.start().zxid > Zxid::ZERO);
}

#[test]
fn a_running_server_keeps_its_data() {
    let site = member("data");
    let mut server = site.command("run").spawn().expect("started");
    let banner = BufReader::new(server.stdout.as_mut().expect("piped")).lines().next();
    let outcome = site.outcome("discard");
    server.kill().and_then(|()| server.wait()).expect("ended");
    assert!(banner.is_some() && matches!(&outcome, Err((Some(3), text)) if text.contains("running")), "{outcome:?}");
    assert_eq!(site.start().zxid, Zxid(6));
}

#[test]
fn a_standalone_server_keeps_its_data() {
    let (site, apache) = (Site::standalone("data"), Apache::through(6));
    let outcome = site.put(&apache).outcome("discard");
    assert!(matches!(&outcome, Err((Some(2), text)) if text.contains("standalone")), "{outcome:?}");
    fs::write(site.path("data/discard"), "").expect("written");
    site.refuses("run", "this server is standalone");
    fs::remove_file(site.path("data/discard")).expect("removed");
    assert_eq!(site.start(), apache.state);
}

#[test]
fn the_marker_file_discards_the_data_at_the_next_start() {
    let site = member("data");
    fs::write(site.path("data/discard"), "").expect("written");
    site.refuses("export", "a discard is incomplete").refuses("import", "a discard is incomplete");
    assert_eq!(site.start().zxid, Zxid::ZERO);
    assert!(site.path("data/zoo-1.discarded").exists() && !site.path("data/discard").exists());
}

#[test]
fn a_power_cut_leaves_all_data_or_none() {
    let site = member("log");
    let (before, apache) = (site.start(), site.folders("version-2.until-"));
    fs::write(site.path("data/initialize"), "").expect("written");
    after_each_cut("discard", &site, "discard", || {
        let state = site.start();
        let is_whole = state == before && site.folders("zoo-1.discarded").is_empty();
        let is_empty = state.zxid == Zxid::ZERO && site.folders("zoo-1.discarded").len() == 2;
        assert_eq!(
            site.path("data/initialize.discarded").exists(),
            is_empty,
            "an emptied member must not vote at once"
        );
        assert!(is_whole || is_empty, "{state:?}");
        assert!(site.folders("version-2.until-") == apache, "Apache's data is lost");
    });
}
