//! Helpers that create data folders for the tests and run the real binary on them.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::net::Ipv4Addr;
use std::os::unix::fs::FileExt;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use tempfile::TempDir;
use zoo_core::ids::Zxid;
use zoo_core::storage::apache::export::{Target, export};
use zoo_core::storage::disk::Disk;
use zoo_core::storage::sim_disk::SimDisk;
use zoo_core::storage::{DurableTree, DurableTreeOptions, recovery};
use zoo_core::time::WallTime;
use zoo_core::wire::trust::Trust;
use zoo_runtime::os::fs::disk::{self, DataDisk};
use zoo_runtime::os::net::listener::PortReservation;

use super::trace::Image;

const CONFIG: &str = "\
# The trace of a start ends at the first open port, and the admin port opens before the import.
admin.enableServer=false
tickTime=2000
initLimit=10
syncLimit=5
clientPort=0
clientPortAddress=127.0.0.1
admin.enableServer=false
preAllocSize=64
zoo.shards=1
zoo.sessionPasswords=apache
dataDir=data
";

pub(crate) type Files = BTreeMap<String, Vec<u8>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct State {
    pub(crate) zxid: Zxid,
    pub(crate) digest: u64,
    /// The accepted epoch, the current epoch, and whether the history is in doubt (may lack acknowledged writes).
    pub(crate) epochs: (u32, u32, bool),
}

impl State {
    pub(crate) fn of(disk: &mut dyn Disk) -> Self {
        let how = recovery::Options { is_member: true, threads: 0, ..recovery::Options::default() };
        let found = recovery::recover(disk, &how, &mut |_| {}).expect("a valid folder");
        let (view, epochs) = (found.tree.view(), found.epochs);
        Self {
            zxid: view.zxid(),
            digest: view.digest(),
            epochs: (epochs.accepted.0, epochs.current.0, epochs.trust == Trust::Recovering),
        }
    }

    pub(crate) fn with_epochs(self, accepted: u32, current: u32, in_doubt: bool) -> Self {
        Self { epochs: (accepted, current, in_doubt), ..self }
    }
}

/// The content of a `version-2` folder. `tests/system/takeover` covers folders that Apache itself has written.
pub(crate) struct Apache {
    pub(crate) files: Files,
    pub(crate) state: State,
}

struct Output(TempDir);

impl Target for Output {
    fn snapshot(&mut self, name: &str) -> io::Result<Box<dyn Write>> {
        Ok(Box::new(File::create(self.0.path().join(name))?))
    }

    fn log(&mut self, name: &str) -> io::Result<Box<dyn Write>> {
        self.snapshot(name)
    }
}

impl Apache {
    /// Creates Apache's files `snapshot.2` and `log.2`. The log holds the transactions up to `last`. A smaller `last`
    /// gives a prefix of the same history.
    pub(crate) fn through(last: u32) -> Self {
        Self::written_at(last, 1_795_358_808_123)
    }

    pub(crate) fn written_at(last: u32, time_ms: i64) -> Self {
        let mut disk = SimDisk::new(1);
        let clock = Box::new(move || WallTime(time_ms));
        let mut storage = DurableTree::over(Box::new(disk.clone()), small_segments(), clock).expect("opened");
        for zxid in 1..=last {
            storage.create(&format!("/{zxid}"), &[7; 900], 0).expect("created");
            if zxid == 2 {
                storage.snapshot().expect("written");
            }
        }
        storage.close().expect("closed");
        let mut output = Output(temporary_folder());
        export(&mut disk, &recovery::Options::default(), None, &mut output, &mut |_| {}).expect("exported");
        Self { files: files_in(output.0.path()), state: State::of(&mut disk) }
    }

    pub(crate) fn with_epochs(mut self, accepted: u32, current: u32) -> Self {
        for (name, epoch) in [("acceptedEpoch", accepted), ("currentEpoch", current)] {
            self.files.insert(name.to_owned(), epoch.to_string().into_bytes());
        }
        Self { state: self.state.with_epochs(accepted, current, false), ..self }
    }
}

pub(crate) fn small_segments() -> DurableTreeOptions {
    let mut options = DurableTreeOptions::new(0x5eed);
    options.core.segment_len = 1 << 20;
    options.core.record_len_max = 64 << 10;
    options
}

/// Creates a temporary folder, in `/dev/shm` if 2 GiB are free there. That is faster: the tests start hundreds of
/// servers, and do not need real syncs.
fn temporary_folder() -> TempDir {
    let size = Command::new("df").args(["--output=avail", "/dev/shm"]).output().expect("df runs").stdout;
    let free_kib: Option<u64> = String::from_utf8_lossy(&size).lines().last().and_then(|line| line.trim().parse().ok());
    if free_kib > Some(2 << 20) { tempfile::tempdir_in("/dev/shm") } else { tempfile::tempdir() }.expect("a folder")
}

fn files_in(folder: &Path) -> Files {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries
        .map(|entry| (entry.file_name().into_string().expect("text"), fs::read(entry.path()).expect("read")))
        .collect()
}

/// One server's `zoo.cfg`, `dataDir` (`data`) and `dataLogDir`.
pub(crate) struct Site {
    root: TempDir,
    log_dir: &'static str,
    members: u32,
    /// The ports in the current `zoo.cfg`.
    ports: RefCell<Vec<PortReservation>>,
}

impl Site {
    pub(crate) fn standalone(log_dir: &'static str) -> Self {
        Self::new(log_dir, 0)
    }

    /// A member whose peers never start.
    pub(crate) fn member(log_dir: &'static str) -> Self {
        let site = Self::new(log_dir, 3);
        fs::write(site.path("data/myid"), "1").expect("written");
        site
    }

    /// The same folders, after the operator has removed the `server.N` lines.
    pub(crate) fn without_members(self) -> Self {
        Self { members: 0, ..self }
    }

    fn new(log_dir: &'static str, members: u32) -> Self {
        let site = Self { root: temporary_folder(), log_dir, members, ports: RefCell::default() };
        fs::create_dir(site.path("data")).expect("created");
        site
    }

    pub(crate) fn path(&self, below: &str) -> PathBuf {
        self.root.path().join(below)
    }

    /// Replaces `version-2`, as if Apache had run.
    pub(crate) fn put(&self, apache: &Apache) -> &Self {
        let folders = ["data", self.log_dir].map(|parent| self.path(parent).join("version-2"));
        for folder in &folders {
            let _ = fs::remove_dir_all(folder);
            fs::create_dir_all(folder).expect("created");
        }
        for (name, bytes) in &apache.files {
            fs::write(folders[usize::from(name.starts_with("log."))].join(name), bytes).expect("written");
        }
        self
    }

    /// Writes `count` transactions into `dir/zoo-1`, and optionally a snapshot after each. Equal calls write equal logs.
    pub(crate) fn write(&self, dir: &str, count: u32, has_snapshots: bool) {
        let (folder, mut options) = (self.path(dir).join("zoo-1"), small_segments());
        options.core.snapshots_retained = 0;
        let data_disk = DataDisk::open(&folder, &disk::Options::default()).expect("opened");
        let mut storage = DurableTree::over(Box::new(data_disk), options, Box::new(|| WallTime(1))).expect("opened");
        for zxid in 1..=count {
            storage.create(&format!("/znode-{zxid}"), b"data", 0).expect("created");
            if has_snapshots {
                storage.snapshot().expect("written");
            }
        }
        storage.close().expect("closed");
    }

    /// The content of each folder in `dataDir` and `dataLogDir` whose name starts with `prefix`.
    pub(crate) fn folders(&self, prefix: &str) -> Vec<Files> {
        let entries =
            ["data", self.log_dir].into_iter().flat_map(|parent| fs::read_dir(self.path(parent)).expect("listed"));
        let chosen = entries.flatten().filter(|entry| entry.file_name().to_string_lossy().starts_with(prefix));
        chosen.map(|entry| files_in(&entry.path())).collect()
    }

    pub(crate) fn restore(&self, image: &Image) {
        fs::remove_dir_all(self.root.path()).expect("removed");
        for (path, content) in image {
            match content {
                None => fs::create_dir(path).expect("created"),
                Some((len, bytes)) => {
                    let file = File::create(path).expect("created");
                    file.set_len(*len).and_then(|()| file.write_all_at(bytes, 0)).expect("written");
                }
            }
        }
    }

    /// Writes `zoo.cfg`. Each call picks new ports, because the kernel may be slow to release the ports of a killed
    /// server.
    pub(crate) fn configure(&self) -> &Self {
        let reserve = || {
            let reservation = PortReservation::new(Ipv4Addr::LOCALHOST.into()).expect("a free port");
            let port = reservation.address().port();
            self.ports.borrow_mut().push(reservation);
            port
        };
        self.ports.borrow_mut().clear();
        let mut config = format!("{CONFIG}dataLogDir={}\n", self.log_dir);
        for id in 1..=self.members {
            config += &format!("server.{id}=127.0.0.1:{}:{}\n", reserve(), reserve());
        }
        fs::write(self.path("zoo.cfg"), config).expect("written");
        self
    }

    pub(crate) fn command(&self, words: &str) -> Command {
        self.configure().plain_command(&format!("{words} zoo.cfg"))
    }

    /// A command with exactly these arguments. `zoo.cfg` stays as it is.
    pub(crate) fn plain_command(&self, words: &str) -> Command {
        let binary = std::env::var_os("ZOO_SERVER").unwrap_or_else(|| env!("CARGO_BIN_EXE_zoo-server").into());
        let mut command = Command::new(binary);
        command.args(words.split(' ')).current_dir(self.root.path());
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    /// Runs a command until it exits. The command `run` is instead killed once the server has started. If the command
    /// fails, returns its exit code and message.
    pub(crate) fn outcome(&self, words: &str) -> Result<(), (Option<i32>, String)> {
        let mut child = self.command(words).spawn().expect("started");
        let has_banner =
            words.starts_with("run") && BufReader::new(child.stdout.as_mut().expect("piped")).lines().next().is_some();
        if has_banner {
            child.kill().expect("killed");
        }
        let output = child.wait_with_output().expect("ended");
        // A crash is neither a start nor a refusal.
        assert_eq!(output.status.signal(), has_banner.then_some(libc::SIGKILL), "{output:?}");
        if has_banner || output.status.success() {
            return Ok(());
        }
        Err((output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned()))
    }

    #[track_caller]
    pub(crate) fn ok(&self, words: &str) -> &Self {
        assert_eq!(self.outcome(words), Ok(()), "{words}");
        self
    }

    #[track_caller]
    pub(crate) fn refuses(&self, words: &str, reason: &str) -> &Self {
        let (code, message) = self.outcome(words).expect_err(words);
        let expected = if words.contains("--check") { 1 } else { 3 };
        assert!(code == Some(expected) && message.contains(reason), "{words}: {code:?}: {message}");
        self
    }

    /// Starts the server, kills it, and returns the state in `zoo-1`.
    #[track_caller]
    pub(crate) fn start(&self) -> State {
        self.ok("run").state()
    }

    /// The state in `zoo-1`.
    pub(crate) fn state(&self) -> State {
        let options = disk::Options { snapshot_folder: Some(self.path("data/zoo-1")), ..disk::Options::default() };
        let folder = self.path(self.log_dir).join("zoo-1");
        let state = State::of(&mut DataDisk::open(&folder, &options).expect("opened"));
        // Remove the lock files, so that the folders can be locked again. Another test may have just forked a child
        // process, which then holds the locks that it inherited from this process.
        for folder in [folder, self.path("data/zoo-1")] {
            let _ = fs::remove_file(folder.join(disk::LOCK_FILE));
        }
        state
    }
}
