//! Tests of saving and loading dynamic configuration files, including a crash between any two file operations.

use std::cell::Cell;

use tempfile::TempDir;
use zoo_core::ids::ServerId;

use super::*;
use crate::config::{Config, Machine, Source, load};

thread_local! {
    /// The number of file operations that still succeed. `None` means no limit.
    static OPERATIONS_LEFT: Cell<Option<u32>> = const { Cell::new(None) };
}

/// Simulates a crash: once `OPERATIONS_LEFT` reaches zero, every file operation fails.
pub(super) fn check_crash_point() -> io::Result<()> {
    match OPERATIONS_LEFT.get() {
        None => Ok(()),
        Some(0) => Err(io::Error::other("the process has ended")),
        Some(left) => {
            OPERATIONS_LEFT.set(Some(left - 1));
            Ok(())
        }
    }
}

const CFG: &str = "# the ensemble\ntickTime=2000\r\nclientPort=2181\nserver.1=a:1:2;2181\nserver.2=b:\\\n  1:2;2181\n\
                   # kept\npeerType=participant\n  group.1=1:2\nserver.principal=x\nclientPortAddress=0.0.0.0\n\
                   secureClientPort=2281\ninitLimit=5";

fn membership(text: &str) -> Membership {
    Membership::parse_text(text).unwrap()
}

/// Creates the `DynamicFiles` of server 1, with `first` as the initial membership.
fn files(cfg: &Path, data_dir: &Path, first: &Membership) -> DynamicFiles {
    let own = first.members[&ServerId(1)].clone();
    DynamicFiles::new(&ConfigFiles::Static(cfg.to_owned()), data_dir, own, first, None, None)
}

#[test]
fn rewrite_moves_membership_out_of_zoo_cfg_and_keeps_other_lines() {
    let all = Erase { client: true, secure_client: false };
    let edited = edit_static(CFG.as_bytes(), Path::new("/etc/zoo.cfg.dynamic.5"), all).unwrap();
    assert_eq!(
        String::from_utf8(edited.clone()).unwrap(),
        "# the ensemble\ntickTime=2000\r\n# kept\nserver.principal=x\nsecureClientPort=2281\ninitLimit=5\n\
         dynamicConfigFile=/etc/zoo.cfg.dynamic.5\n"
    );
    // A second edit changes only the path.
    let again = edit_static(&edited, Path::new("/etc/ä\\zoo.cfg.dynamic.6"), all).unwrap();
    let again = String::from_utf8(again).unwrap();
    assert!(again.ends_with("initLimit=5\ndynamicConfigFile=/etc/\\u00e4\\\\zoo.cfg.dynamic.6\n"), "{again}");
    let none = Erase { client: false, secure_client: true };
    let edited = String::from_utf8(edit_static(CFG.as_bytes(), Path::new("/d"), none).unwrap()).unwrap();
    assert!(edited.contains("clientPort=2181\n") && !edited.contains("secureClientPort"), "{edited}");
}

#[test]
fn saves_proposed_and_committed_configurations() {
    let folder = tempfile::tempdir().unwrap();
    let cfg = folder.path().join("zoo.cfg");
    fs::write(&cfg, CFG).unwrap();
    let first = membership("server.1=a:1:2;2181\nserver.2=b:1:2;2181");
    let second = membership("server.10=j:1:2;9\nserver.1=a:1:2;2181\nserver.2=b:1:2;2181\nversion=100000000");
    let files = files(&cfg, folder.path(), &first);
    let read = |name: &str| fs::read_to_string(folder.path().join(name)).ok();

    files.save(&first, Some(&second)).unwrap();
    let next = "server.10=j:1:2:participant;0.0.0.0:9\nserver.1=a:1:2:participant;0.0.0.0:2181\n\
                server.2=b:1:2:participant;0.0.0.0:2181\nversion=100000000";
    assert_eq!(read("zoo.cfg.dynamic.next").as_deref(), Some(next));
    assert_eq!(read("zoo.cfg").as_deref(), Some(CFG), "no configuration is committed yet");

    files.save(&second, None).unwrap();
    assert_eq!(read("zoo.cfg.dynamic.next"), None);
    assert_eq!(read("zoo.cfg.dynamic.100000000").unwrap() + "\nversion=100000000", next);
    let place = fs::canonicalize(folder.path()).unwrap().join("zoo.cfg.dynamic.100000000");
    assert!(read("zoo.cfg").unwrap().ends_with(&format!("dynamicConfigFile={}\n", place.display())));

    // If a proposed configuration is abandoned, its file is removed.
    files.save(&second, Some(&Membership { version: 0x1_0000_0007, ..second.clone() })).unwrap();
    assert!(read("zoo.cfg.dynamic.next").unwrap().ends_with("version=100000007"));
    files.save(&second, None).unwrap();
    assert_eq!(read("zoo.cfg.dynamic.next"), None);
    let names: Vec<_> = fs::read_dir(folder.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert!(names.iter().all(|name| !name.to_string_lossy().ends_with(".tmp")), "{names:?}");
}

#[test]
fn a_write_error_names_the_file() {
    let folder = tempfile::tempdir().unwrap();
    let cfg = folder.path().join("missing").join("zoo.cfg");
    let first = membership("server.1=a:1:2;2181\nserver.2=b:1:2;2181");
    let files = files(&cfg, &folder.path().join("missing"), &first);
    let error = files.save(&Membership { version: 7, ..first.clone() }, None).unwrap_err();
    assert!(error.contains("zoo.cfg.dynamic.7: cannot be written"), "{error}");
    assert!(files.save(&first, Some(&Membership { version: 7, ..first.clone() })).is_err());
}

#[test]
fn a_symbolic_link_is_kept() {
    let folder = tempfile::tempdir().unwrap();
    let (real, link) = (folder.path().join("real.cfg"), folder.path().join("zoo.cfg"));
    fs::write(&real, "a=b\n").unwrap();
    std::os::unix::fs::symlink(&real, &link).unwrap();
    back_up(&link).unwrap();
    assert_eq!(fs::read_to_string(folder.path().join("zoo.cfg.bak")).unwrap(), "a=b\n");
    write(&link, b"c=d\n").unwrap();
    assert!(fs::symlink_metadata(&link).unwrap().is_symlink());
    assert_eq!(fs::read_to_string(&real).unwrap(), "c=d\n");
}

/// A server's temporary folder, with zoo.cfg and a separate data folder. Writes of dynamic files next to zoo.cfg can be
/// made to fail.
struct Home {
    folder: TempDir,
}

impl Home {
    fn new(my_id: i64, first: &str, is_read_only: bool) -> Self {
        let home = Self { folder: tempfile::tempdir().unwrap() };
        fs::create_dir(home.data_dir()).unwrap();
        fs::write(home.data_dir().join("myid"), my_id.to_string()).unwrap();
        let data_dir = home.data_dir();
        let text = format!("dataDir={}\ninitLimit=5\nsyncLimit=5\nreconfigEnabled=true\n{first}", data_dir.display());
        fs::write(home.cfg(), text).unwrap();
        if is_read_only {
            // Make writes fail by putting a folder at each temporary file's path. Read-only permissions would not work,
            // because the test may run as root.
            for version in ["next", "1", "2", "3"] {
                fs::create_dir(beside(&home.cfg(), &format!(".dynamic.{version}.tmp"))).unwrap();
            }
        }
        home
    }

    fn cfg(&self) -> PathBuf {
        self.folder.path().join("zoo.cfg")
    }

    fn data_dir(&self) -> PathBuf {
        self.folder.path().join("data")
    }

    fn load(&self) -> Config {
        load(&Source::File(self.cfg()), &[], &Machine::with_cores([0])).unwrap()
    }

    /// Simulates a server start. Returns the versions of the active and the proposed configuration, and the
    /// `DynamicFiles` with which to save later configurations.
    fn start(&self) -> (i64, Option<i64>, DynamicFiles) {
        let quorum = self.load().quorum.unwrap();
        let files = DynamicFiles::new(
            &quorum.config_files,
            &self.data_dir(),
            quorum.own,
            &quorum.ensemble,
            quorum.last_seen.as_ref(),
            quorum.in_zoo_cfg.as_ref(),
        );
        (quorum.ensemble.version, quorum.last_seen.map(|last_seen| last_seen.version), files)
    }
}

fn line(id: i64, role: &str) -> String {
    format!("server.{id}=127.0.0.1:{}:{}:{role};127.0.0.1:{}\n", 2880 + id, 3880 + id, 2180 + id)
}

/// Builds a configuration with these voters and this version.
fn voters(ids: &[i64], version: i64) -> Membership {
    let lines: String = ids.iter().map(|id| line(*id, "participant")).collect();
    membership(&format!("{lines}version={version:x}"))
}

#[test]
fn a_copied_volume_does_not_name_the_servers_of_the_original() {
    let three = line(1, "participant") + &line(2, "participant") + &line(3, "participant");
    let home = Home::new(2, &three, true);
    let original = fs::read_to_string(home.cfg()).unwrap();
    let started = |cfg: &str| {
        fs::write(home.cfg(), cfg).unwrap();
        let (committed_version, proposed, _) = home.start();
        (committed_version, proposed)
    };
    let copied = original.replace("127.0.0.1", "127.0.0.9");
    let (first, two) = (voters(&[1, 2, 3], 0), voters(&[1, 2], 1));
    let (_, _, files) = home.start();
    files.save(&first, Some(&two)).unwrap();
    assert_eq!(started(&original), (0, Some(1)));
    assert_eq!(started(&copied), (0, None));
    files.save(&two, None).unwrap();
    assert_eq!(started(&original), (1, None));
    assert_eq!(started(&copied), (0, None));
    // Above, changing every address in zoo.cfg made the server treat its data as a copy from another ensemble. Changing
    // only one other server's address must not have that effect.
    assert_eq!(started(&original.replace("127.0.0.1:2883", "elsewhere:2883")), (1, None));
}

/// Saves each entry of `saves`, and simulates one crash along the way. The crash happens after `operations` file
/// operations. The function then simulates a restart, repeats the interrupted save and continues. Returns `false` if
/// the saves needed too few operations to reach the crash.
fn is_cut(case: &str, home: &Home, saves: &[(Membership, Option<Membership>)], operations: u32) -> bool {
    let (_, _, mut files) = home.start();
    let (mut is_cut, mut committed_before, mut newest_before) = (false, 0, 0);
    OPERATIONS_LEFT.set(Some(operations));
    for (committed, last_seen) in saves {
        let saved = files.save(committed, last_seen.as_ref());
        if saved.is_ok() {
            committed_before = committed.version;
            newest_before = last_seen.as_ref().map_or(committed_before, |last_seen| last_seen.version);
        }
        if OPERATIONS_LEFT.get() != Some(0) {
            saved.unwrap();
            continue;
        }
        OPERATIONS_LEFT.set(None);
        is_cut = true;
        let (committed_version, proposed, again) = home.start();
        let newest = committed_version.max(proposed.unwrap_or(0));
        assert!(
            committed_version >= committed_before && newest >= newest_before,
            "{case}, {operations} operations: {committed_version}, {proposed:?}"
        );
        files = again;
        files.save(committed, last_seen.as_ref()).unwrap();
    }
    OPERATIONS_LEFT.set(None);
    let (committed_version, proposed, _) = home.start();
    assert_eq!((committed_version, proposed), (2, None), "{case}, {operations} operations");
    is_cut
}

/// Simulates a crash between any two file operations. The next start must find everything that was saved before the
/// crash, and continue from there.
#[test]
fn a_restart_after_a_crash_at_any_operation_finds_what_was_saved() {
    let three = line(1, "participant") + &line(2, "participant") + &line(3, "participant");
    let joining = three.clone() + &line(4, "observer");
    let proposed_and_committed = |one: Membership, two: Membership| {
        let first = voters(&[1, 2, 3], 0);
        vec![(first, Some(one.clone())), (one.clone(), None), (one, Some(two.clone())), (two, None)]
    };
    let stories = [
        ("a member", 1, &three, proposed_and_committed(voters(&[1, 2], 1), voters(&[1, 2, 4], 2))),
        (
            "a member that is removed",
            3,
            &three,
            proposed_and_committed(voters(&[1, 2, 3, 4], 1), voters(&[1, 2, 4], 2)),
        ),
        // The joining server first learns a configuration that excludes it, then one that includes it.
        ("a member that joins", 4, &joining, proposed_and_committed(voters(&[1, 2, 3], 1), voters(&[1, 2, 3, 4], 2))),
    ];
    for (who, my_id, first, saves) in stories {
        for is_read_only in [false, true] {
            let mut cut = 0;
            while is_cut(
                &format!("{who}, read-only {is_read_only}"),
                &Home::new(my_id, first, is_read_only),
                &saves,
                cut,
            ) {
                cut += 1;
            }
            assert!(cut > 20, "{who}: only {cut} operations");
        }
    }
}

/// The host by which the others know a server may be that of a load balancer, on which the server cannot listen.
#[test]
fn a_server_with_a_wildcard_address_still_listens_on_all_after_a_reconfiguration() {
    for is_read_only in [false, true] {
        let first = line(1, "participant").replacen("127.0.0.1", "0.0.0.0", 1) + &line(2, "participant");
        let home = Home::new(1, &first, is_read_only);
        let files = home.start().2;
        for version in [1, 2] {
            files.save(&voters(&[1, 2], version), None).unwrap();
            let quorum = home.load().quorum.unwrap();
            assert!(quorum.ensemble.version == version && quorum.listen_on_all && !quorum.own.has_wildcard());
        }
        assert_eq!(fs::read_to_string(home.cfg()).unwrap().matches(LISTEN_ON_ALL).count(), usize::from(!is_read_only));
    }
}
