//! Tests of saving and loading dynamic configuration files, including a crash between any two file operations.

use std::cell::Cell;

use tempfile::TempDir;
use zoo_core::ids::ServerId;

use super::*;
use crate::config::{Config, Machine, Source, load, record_member_list};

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
    let all = Erase { client: true, secure_client: true };
    let edited = edit_static(CFG, Path::new("/etc/zoo.cfg.dynamic.5"), all).unwrap();
    assert_eq!(
        edited,
        "# the ensemble\ntickTime=2000\r\n# kept\nserver.principal=x\ninitLimit=5\n\
         dynamicConfigFile=/etc/zoo.cfg.dynamic.5\n"
    );
    // A second edit changes only the path.
    let again = edit_static(&edited, Path::new("/etc/ä\\zoo.cfg.dynamic.6"), all).unwrap();
    assert!(again.ends_with("initLimit=5\ndynamicConfigFile=/etc/\\u00e4\\\\zoo.cfg.dynamic.6\n"), "{again}");
    let none = Erase { client: false, secure_client: false };
    let edited = edit_static(CFG, Path::new("/d"), none).unwrap();
    assert!(edited.contains("clientPort=2181\n") && edited.contains("secureClientPort"), "{edited}");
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
    assert!(read("zoo.cfg.dynamic.next").unwrap().ends_with("\nversion=100000007"));
    assert_eq!(recorded_list(&next_file(&cfg)).as_ref(), Some(&second));
    files.save(&second, None).unwrap();
    assert_eq!(read("zoo.cfg.dynamic.next"), None);
    let names: Vec<_> = fs::read_dir(folder.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert!(names.iter().all(|name| !name.to_string_lossy().starts_with('.')), "{names:?}");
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
    fs::write(folder.path().join("zoo.cfg"), "password=c\n").unwrap();
    (0..2).for_each(|_| back_up(&folder.path().join("zoo.cfg")).unwrap());
    let copies = ["", ".2", ".3"].map(|end| fs::read_to_string(folder.path().join(format!("zoo.cfg.bak{end}"))).ok());
    assert_eq!(copies, [Some("a=b\n".into()), Some("password=c\n".into()), None]);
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
        home.write_cfg(first);
        if is_read_only {
            // Make writes fail by putting a folder at each temporary file's path. Read-only permissions would not work,
            // because the test may run as root.
            for version in ["next", "1", "2", "3"] {
                fs::create_dir(home.cfg().with_file_name(format!(".incomplete.zoo.cfg.dynamic.{version}"))).unwrap();
            }
        }
        home
    }

    fn write_cfg(&self, lines: &str) {
        let data_dir = self.data_dir();
        let text = format!("dataDir={}\ninitLimit=5\nsyncLimit=5\nreconfigEnabled=true\n{lines}", data_dir.display());
        fs::write(self.cfg(), text).unwrap();
    }

    /// Replaces the members in zoo.cfg. Returns the versions with which the server would then start.
    fn edited(&self, lines: &str) -> (i64, Option<i64>) {
        self.write_cfg(lines);
        let (committed, proposed, _) = self.start();
        (committed, proposed)
    }

    fn notices(&self) -> String {
        self.load().notices.lines().join("\n")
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
        self.start_with(self.load())
    }

    fn start_with(&self, config: Config) -> (i64, Option<i64>, DynamicFiles) {
        record_member_list(&config);
        let quorum = config.quorum.unwrap();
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
    membership(&format!("{}version={version:x}", lines(ids)))
}

fn lines(ids: &[i64]) -> String {
    ids.iter().map(|id| line(*id, "participant")).collect()
}

#[test]
fn a_file_in_data_dir_applies_only_until_the_list_is_edited() {
    let three = lines(&[1, 2, 3]);
    let home = Home::new(2, &three, true);
    let (first, four) = (voters(&[1, 2, 3], 0), voters(&[1, 2, 3, 4], 1));
    let edits = [
        lines(&[1, 2]),
        three.replace("127.0.0.1", "127.0.0.9"),
        three.replace("127.0.0.1:2883", "elsewhere:2883"),
        three.replace("3883:participant", "3883:observer"),
        three.clone() + "group.1=1:2:3\n",
    ];
    let files = home.start().2;
    for (committed, proposed) in [(&first, Some(&four)), (&four, None), (&four, Some(&voters(&[1, 2, 4], 2)))] {
        files.save(committed, proposed).unwrap();
        for edit in &edits {
            assert_eq!(home.edited(edit), (0, None), "{edit}");
            assert!(home.notices().contains("ignored, because this file was not saved with"), "{}", home.notices());
        }
        let saved = (committed.version, proposed.map(|proposed| proposed.version));
        assert_eq!(home.edited(&format!("tickTime=500\n{}", lines(&[3, 2, 1]))), saved, "the same list");
        assert!(!home.notices().contains("ignored") && !home.notices().is_empty(), "{}", home.notices());
    }
    assert_eq!(home.edited(&lines(&[1, 2, 3, 4])), (1, Some(2)), "the list has caught up with the reconfiguration");
    assert_eq!(home.edited(&three), (0, None), "a return to the first list is an edit now");
    home.write_cfg(&(three + "server.4=nonsense"));
    assert!(load(&Source::File(home.cfg()), &[], &Machine::with_cores([0])).is_err(), "an invalid edit is reported");
}

#[test]
fn a_list_on_the_command_line_can_be_edited_too() {
    let home = Home::new(1, "", false);
    let start = |ids: &[i64]| {
        let setting = |line: &str| line.split_once('=').map(|(key, value)| (key.to_owned(), value.to_owned()));
        let settings: Vec<_> = lines(ids).lines().filter_map(setting).collect();
        home.start_with(load(&Source::File(home.cfg()), &settings, &Machine::with_cores([0])).unwrap())
    };
    start(&[1, 2, 3]).2.save(&voters(&[1, 2, 3, 4], 1), None).unwrap();
    assert_eq!([start(&[1, 2, 3]).0, start(&[1, 2]).0], [1, 0]);
}

/// The first version after an edit is lower than the old one if the operator has also removed the data.
#[test]
fn a_file_from_before_an_edit_does_not_hide_a_later_one() {
    let home = Home::new(1, &lines(&[1, 2, 3]), true);
    home.start().2.save(&voters(&[1, 2, 3, 4], 3), None).unwrap();
    home.write_cfg(&lines(&[1, 2]));
    home.start().2.save(&voters(&[1, 2, 5], 1), None).unwrap();
    assert_eq!(home.start().0, 1);
}

#[test]
fn a_proposal_does_not_survive_an_edit_of_a_writable_list() {
    let three = lines(&[1, 2, 3]);
    let home = Home::new(1, &three, false);
    let (files, committed) = (home.start().2, voters(&[1, 2, 3], 1));
    files.save(&committed, None).unwrap();
    files.save(&committed, Some(&voters(&[1, 2, 3, 4], 2))).unwrap();
    assert_eq!(home.start().1, Some(2));
    fs::write(committed_file(&home.cfg(), 1), lines(&[1, 2])).unwrap();
    assert_eq!(home.start().1, None, "the dynamic file was edited");
    assert_eq!(home.edited(&three), (0, None), "the first zoo.cfg was put back");
}

#[test]
fn the_servers_own_changes_of_zoo_cfg_are_no_edit() {
    let home = Home::new(1, &lines(&[1, 2, 3]), false);
    let files = home.start().2;
    files.save(&voters(&[1, 2], 1), Some(&voters(&[1, 2, 4], 2))).unwrap();
    assert_eq!(home.start().1, Some(2));
    fs::create_dir(home.cfg().with_file_name(".incomplete.zoo.cfg.dynamic.2")).unwrap();
    files.save(&voters(&[1, 2, 4], 2), None).unwrap();
    assert_eq!(home.start().0, 2, "zoo.cfg has become read-only");
}

#[test]
fn a_new_target_of_a_link_is_an_edit_only_if_its_list_is_new() {
    let three = lines(&[1, 2, 3]);
    let home = Home::new(1, &three, false);
    fs::rename(home.cfg(), beside(&home.cfg(), ".target")).unwrap();
    std::os::unix::fs::symlink("zoo.cfg.target", home.cfg()).unwrap();
    home.start().2.save(&voters(&[1, 2, 3, 4], 1), None).unwrap();
    home.start().2.save(&voters(&[1, 2, 4], 2), None).unwrap();
    assert_eq!([home.edited(&three), home.edited(&lines(&[1, 2]))], [(2, None), (0, None)]);
}

/// The Helm chart lists the other pods at every start, and writes the first membership into `dataDir` itself.
#[test]
fn changed_seeds_are_no_edit() {
    let home = Home::new(1, "", true);
    let seeds = home.folder.path().join("seeds");
    home.write_cfg(&format!("standaloneEnabled=false\ndynamicConfigFile={}\n", seeds.display()));
    let start = |others: &[i64]| {
        fs::write(&seeds, lines(others) + NOT_A_MEMBER + &lines(&[1])).unwrap();
        home.start()
    };
    fs::write(home.data_dir().join("zoo.cfg.dynamic.1"), lines(&[1, 2, 3])).unwrap();
    let (version, _, files) = start(&[2, 3]);
    assert_eq!((version, home.notices()), (1, String::new()));
    files.save(&voters(&[1, 2, 3, 4], 2), Some(&voters(&[1, 2], 3))).unwrap();
    assert!(matches!(start(&[2, 3, 4, 5]), (2, Some(3), _)));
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
            assert!(
                quorum.ensemble.version == version
                    && home.load().server.ensemble.unwrap().peers.listen_on_all
                    && !quorum.own.has_wildcard()
            );
        }
        assert_eq!(fs::read_to_string(home.cfg()).unwrap().matches(LISTEN_ON_ALL).count(), usize::from(!is_read_only));
    }
}
