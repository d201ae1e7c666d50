//! Every command that writes can be killed at any point and run again, with the same final result. If root runs it, the
//! server's user gets the files.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};

use super::site::{Apache, Files, Site, State};
use super::{decisions, timeline, trace};
use crate::skip::skip;

/// A command, and the folders on which it works.
struct Row {
    site: fn() -> Site,
    /// The arguments. `run` is killed once the server has started.
    words: &'static str,
    /// A command whose output shows the part of the result that is outside `zoo-1`.
    probe: Option<&'static str>,
}

const fn row(site: fn() -> Site, words: &'static str) -> Row {
    Row { site, words, probe: None }
}

const ROWS: &[Row] = &[
    row(|| before_import(Site::standalone("log"), Apache::through(4)), "run"),
    // For a moment, neither the old nor the new `zoo-1` exists. The server must not conclude that its folder was lost.
    row(|| before_import(imported(Site::standalone("data")), Apache::through(6)), "run"),
    // The member must keep its vote and its accepted epoch.
    row(|| before_import(with_high_promise(), Apache::through(6).with_epochs(3, 3)), "run"),
    row(|| before_import(Site::member("data"), timeline::backup()), "run"),
    row(|| with_file(imported(Site::member("data")), "discard", &[]), "run"),
    row(
        || with_file(imported(Site::standalone("data")), "restore.staged.1.2", &timeline::backup().files["snapshot.0"]),
        "run",
    ),
    row(without_log_volume, "run"),
    row(|| before_import(Site::standalone("data"), decisions::flipped_bit()), "import zoo.cfg --cut-at 0x5"),
    row(
        || before_import(imported(Site::member("log")), Apache::through(3).with_epochs(2, 2)),
        "import zoo.cfg --use version-2",
    ),
    row(|| before_import(imported(Site::standalone("data")), timeline::backup()), "import zoo.cfg --use version-2"),
    row(
        || before_import(imported(Site::member("data")), Apache::through(3).with_epochs(2, 2)),
        "import zoo.cfg --use zoo-1",
    ),
    Row { probe: Some("import zoo.cfg --check"), ..row(|| imported(Site::standalone("log")), "export zoo.cfg") },
    Row { probe: Some("import zoo.cfg --check"), ..row(|| started(Site::member("log")), "export zoo.cfg") },
    row(|| with_file(imported(Site::member("log")), "initialize", &[]), "discard zoo.cfg"),
    row(with_damaged_log, "repair zoo.cfg --from copy"),
    Row { probe: Some("log dump data"), ..row(|| written(5, true), "purge zoo.cfg -n 3") },
    Row { probe: Some("backup list archive"), ..row(|| written(2, true), "backup create zoo.cfg --to archive") },
    Row { probe: Some("backup verify archive"), ..row(with_two_backups, "backup prune archive --keep 0s") },
    row(|| beside_archive(Site::standalone("data")), "backup restore archive zoo.cfg"),
    row(|| beside_archive(Site::member("log")), "backup restore archive zoo.cfg"),
    row(|| imported(Site::member("log")), "recover zoo.cfg --member-list 1,2 --accept 0x4 --yes"),
    row(|| imported(Site::member("data")), "recover zoo.cfg --member-list 1 --accept 0x4 --yes"),
    row(|| imported(Site::member("log")).without_members(), "recover zoo.cfg --accept 0x4 --yes"),
    row(with_high_promise, "recover zoo.cfg --member-list 1,2 --join 0x100200000001"),
];

fn before_import(site: Site, apache: Apache) -> Site {
    site.put(&apache);
    site
}

fn imported(site: Site) -> Site {
    site.put(&Apache::through(4).with_epochs(2, 2)).ok("import");
    site
}

fn started(site: Site) -> Site {
    site.put(&Apache::through(4).with_epochs(2, 2)).ok("run");
    site
}

fn with_file(site: Site, name: &str, bytes: &[u8]) -> Site {
    fs::write(site.path("data").join(name), bytes).expect("written");
    site
}

fn without_log_volume() -> Site {
    let site = imported(Site::member("log"));
    fs::remove_dir_all(site.path("log")).expect("removed");
    site
}

/// A member that has promised more than the epoch of the data that it gets.
fn with_high_promise() -> Site {
    let site = Site::member("log");
    site.put(&Apache::through(4).with_epochs(0x1005, 2)).ok("import");
    site
}

fn written(count: u32, has_snapshots: bool) -> Site {
    let site = Site::standalone("data");
    site.write("data", count, has_snapshots);
    site
}

fn with_damaged_log() -> Site {
    let site = written(3, false);
    site.write("copy", 3, false);
    let segment = site.path("data/zoo-1/log.0000000000000001");
    let mut bytes = fs::read(&segment).expect("read");
    let at = bytes.windows(8).position(|window| window == b"/znode-2").expect("the second record");
    bytes[at] ^= 1;
    fs::write(segment, bytes).expect("written");
    site
}

fn with_two_backups() -> Site {
    let site = written(1, true);
    site.ok("backup create --to archive");
    // The same history, and one more transaction.
    fs::remove_dir_all(site.path("data/zoo-1")).expect("removed");
    site.write("data", 2, true);
    site.ok("backup create --to archive");
    site
}

fn beside_archive(site: Site) -> Site {
    let source = written(2, false);
    fs::rename(source.ok("backup create --to archive").path("archive"), site.path("archive")).expect("moved");
    site
}

/// What a command leaves.
#[derive(Debug, PartialEq)]
struct Outcome {
    state: State,
    /// The names in `dataDir` and `dataLogDir`. A repeated command may keep further copies of old data.
    names: BTreeSet<PathBuf>,
    /// Apache's folders, except after an export.
    apache: Vec<Files>,
    members: Option<String>,
    probe: Option<String>,
}

impl Row {
    fn finish(&self, site: &Site) -> Outcome {
        let printed = |words| {
            let output = site.plain_command(words).output().expect("ended");
            assert!(output.status.success(), "{words}: {output:?}");
            String::from_utf8(output.stdout).expect("text")
        };
        let members = if self.words == "run" {
            site.ok("run");
            None
        } else {
            printed(self.words);
            fs::read_to_string(site.path("zoo.cfg")).ok()
        };
        let is_kept_copy =
            |path: &PathBuf| [".until-", ".discarded."].iter().any(|it| path.to_string_lossy().contains(it));
        let names =
            ["data", "log"].iter().flat_map(|it| entries(&site.path(it))).filter(|it| !is_kept_copy(it)).collect();
        let mut apache = if self.words.starts_with("export") { Vec::new() } else { site.folders("version-2") };
        apache.sort();
        Outcome { names, apache, members, probe: self.probe.map(printed), state: site.state() }
    }
}

fn entries(folder: &Path) -> Vec<PathBuf> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

/// The crash points include those of a power failure, which also loses what was not synced.
#[test]
fn every_command_can_be_killed_at_any_point_and_run_again() {
    // `tests/run full` uses a release build, and takes all rows.
    for row in ROWS.iter().step_by(if cfg!(debug_assertions) { 3 } else { 1 }) {
        let site = (row.site)();
        let command = if row.words == "run" { site.command("run") } else { site.configure().plain_command(row.words) };
        let before = trace::image(&site.path(""));
        let images = match trace::power_cuts(command) {
            Ok(images) => images,
            Err(error) => return skip(&format!("ptrace ({error})")),
        };
        assert!(images.len() > 1, "{} has changed nothing", row.words);
        site.restore(&before);
        let undisturbed = row.finish(&site);
        println!("{}: {} crash points", row.words, images.len());
        for image in &images {
            site.restore(image);
            let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| row.finish(&site)));
            assert_eq!(outcome.ok().as_ref(), Some(&undisturbed), "{} after {:?}", row.words, image.keys());
        }
    }
}

fn tree(path: &Path) -> Vec<PathBuf> {
    std::iter::once(path.to_owned()).chain(entries(path).iter().flat_map(|entry| tree(entry))).collect()
}

#[test]
fn no_command_that_root_runs_leaves_a_file_of_roots() {
    const USER: u32 = 12345;
    let certs = row(|| written(1, false), "certs zk1 zk2 --out tls/new");
    for row in ROWS.iter().chain([&certs]) {
        let site = (row.site)();
        if tree(&site.configure().path("")).iter().any(|path| lchown(path, Some(USER), Some(USER)).is_err()) {
            return skip("root");
        }
        if row.words == "run" {
            site.ok("run");
        } else {
            assert!(site.plain_command(row.words).output().expect("ended").status.success(), "{}", row.words);
        }
        let mut of_root = tree(&site.path(""));
        // `run` is killed, possibly between creating a file and giving it away. A start removes such an empty file.
        of_root.retain(|path| {
            fs::symlink_metadata(path).is_ok_and(|it| it.uid() != USER && (row.words != "run" || it.len() > 0))
        });
        assert_eq!(of_root, [] as [PathBuf; 0], "{}", row.words);
    }
}
