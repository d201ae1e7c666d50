//! Tests the binary as an operator uses it: starting, querying, stopping, and invalid invocations.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;

/// How long anything may take before a test gives up.
const PATIENCE: Duration = Duration::from_secs(30);

fn program(folder: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_zoo-server"));
    command.current_dir(folder).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Runs the program to completion. Returns the exit code, stdout and stderr.
fn run(folder: &Path, words: &[&str]) -> (Option<i32>, String, String) {
    let Output { status, stdout, stderr } = program(folder).args(words).output().expect("the program starts");
    (status.code(), String::from_utf8(stdout).expect("text"), String::from_utf8(stderr).expect("text"))
}

/// The lines of a log, without those that report a fallback or a delay on this machine.
fn lines_on_any_machine(log: &str) -> Vec<&str> {
    let of_machine = [
        "io_uring is not available",
        "the file system refuses O_DIRECT",
        "fsync.warningthresholdms",
        "overloaded disk",
        "slow request",
        "this process was paused",
    ];
    log.lines().filter(|line| !of_machine.iter().any(|text| line.contains(text))).collect()
}

/// A running server. Killed if a test ends early.
struct Running {
    child: Child,
    banner: Vec<String>,
    port: u16,
}

impl Running {
    /// Starts the server on a port that the system chooses, and waits for its banner.
    fn start(folder: &Path, words: &[&str]) -> Self {
        Self::spawn(program(folder).arg("run").args(words))
    }

    fn spawn(command: &mut Command) -> Self {
        let mut child =
            command.args(["-D", "clientPort=0", "-D", "admin.serverPort=0"]).spawn().expect("the program starts");
        let mut lines = BufReader::new(child.stdout.take().expect("piped")).lines();
        let banner: Vec<String> = lines.by_ref().take(6).map(|line| line.expect("text")).collect();
        let Some(port) = banner.last().and_then(|line| line.rsplit(':').next()?.parse().ok()) else {
            let mut stderr = String::new();
            let _ = child.stderr.take().expect("piped").read_to_string(&mut stderr);
            panic!("no port in {banner:?}: {stderr}");
        };
        Self { child, banner, port }
    }

    /// The response to a four-letter command.
    fn ask(&self, word: &str) -> String {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port)).expect("connected");
        stream.set_read_timeout(Some(PATIENCE)).expect("set");
        stream.write_all(word.as_bytes()).expect("written");
        let mut answer = String::new();
        stream.read_to_string(&mut answer).expect("answered");
        answer
    }

    /// A new server creates its transaction log in the background. A new session is a write, and so waits for it.
    fn wait_for_log(&self) {
        zoo_server::Client::connect(&format!("127.0.0.1:{}", self.port)).expect("a session");
    }

    /// Sends SIGTERM and waits. Returns the exit code and the log output.
    fn terminate(self) -> (Option<i32>, String) {
        self.signal(libc::SIGTERM);
        self.ended()
    }

    fn signal(&self, signal: libc::c_int) {
        // SAFETY: the call takes only numbers.
        assert_eq!(unsafe { libc::kill(self.child.id().cast_signed(), signal) }, 0);
    }

    /// Waits for the server to exit. Returns the exit code and the log output.
    fn ended(mut self) -> (Option<i32>, String) {
        let signaled_at = Instant::now();
        let status = loop {
            if let Some(status) = self.child.try_wait().expect("waited") {
                break status;
            }
            assert!(signaled_at.elapsed() < PATIENCE, "the server does not exit");
            std::thread::sleep(Duration::from_millis(1));
        };
        let mut stderr = String::new();
        if let Some(mut pipe) = self.child.stderr.take() {
            pipe.read_to_string(&mut stderr).expect("text");
        }
        (status.code(), stderr)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn a_server_serves_and_shuts_down() {
    let dir = tempfile::tempdir().expect("a folder");
    let server = Running::start(dir.path(), &["-D", "4lw.commands.whitelist=ruok, conf"]);
    let data = dir.path().join("data/zoo-1");
    assert!(server.banner[1].contains(&format!("127.0.0.1:{}", server.port)), "{:?}", server.banner);
    assert!(server.banner[2].contains(&data.display().to_string()), "{:?}", server.banner);
    assert!(server.banner[4].starts_with("  console     http://127.0.0.1:"), "{:?}", server.banner);
    assert_eq!(server.ask("ruok"), "imok");
    let conf = server.ask("conf");
    assert!(conf.starts_with(&format!("clientPort={}\n", server.port)), "{conf}");
    assert!(conf.contains(&format!("\ndataDir={}\n", data.display())), "{conf}");
    assert_eq!(server.ask("stat"), "stat is not executed because it is not in the whitelist.\n");

    // A second server on the same folder.
    let (code, out, err) = run(dir.path(), &["run", "-D", "clientPort=0"]);
    assert_eq!((code, out.as_str()), (Some(3), ""), "{err}");
    // A second server on the same port.
    let other = dir.path().join("other").display().to_string();
    let port = format!("clientPort={}", server.port);
    let (code, _, err) = run(dir.path(), &["run", "-D", &port, "-D", &format!("dataDir={other}")]);
    assert_eq!(code, Some(1));
    assert!(err.contains("address already in use") && err.contains("what to do:"), "{err}");

    server.wait_for_log();
    let (code, err) = server.terminate();
    assert_eq!(code, Some(0));
    let lines = lines_on_any_machine(&err);
    assert!(
        matches!(lines[..], [data, start, port, stop] if data.contains("loaded znodes") && start.contains("server started")
            && port.contains("binding to port /127.0.0.1:") && stop.contains("shutting down")),
        "{err}"
    );

    let (code, out, err) = run(dir.path(), &["log", "verify"]);
    assert_eq!(code, Some(0), "{err}");
    assert!(out.contains("the log is valid"), "{out}");
    let (code, _, err) = run(dir.path(), &["log", "verify", "nowhere"]);
    assert_eq!(code, Some(2), "{err}");
}

#[test]
fn apaches_config_file_and_arguments_are_accepted() {
    let dir = tempfile::tempdir().expect("a folder");
    let cfg =
        "tickTime=2000\ninitLimit=10\nsyncLimit=5\ndataDir=data\nclientPort=2181\nleaderServes=yes\nnoSuchKey=1\n";
    fs::write(dir.path().join("zoo.cfg"), cfg).expect("written");
    let server = Running::start(dir.path(), &["zoo.cfg"]);
    assert!(server.ask("srvr").starts_with("Zookeeper version: 3."));
    let (code, err) = server.terminate();
    assert_eq!(code, Some(0));
    assert!(err.contains("ignored on a standalone server: leaderServes"), "{err}");
    assert!(err.contains("ignored, unknown key: noSuchKey"), "{err}");
    let (code, out, err) = run(dir.path(), &["run", "zoo.cfg", "--check"]);
    assert_eq!((code, out.as_str()), (Some(1), ""));
    assert!(err.contains("unknown keys: noSuchKey\n"), "{err}");
    assert_eq!(run(dir.path(), &["run", "zoo.cfg", "--check", "--allow-unknown-keys"]).0, Some(0));

    let (code, out, _) = run(dir.path(), &["run", "2181", "data", "500", "10", "--check"]);
    assert_eq!(code, Some(0));
    assert!(out.contains("sessions    1000 to 10000 ms, tick 500 ms"), "{out}");
    assert!(out.contains("admin port  *:8080 (HTTP)"), "{out}");
}

#[test]
fn startup_errors_report_problem_location_and_remedy() {
    let dir = tempfile::tempdir().expect("a folder");
    fs::write(dir.path().join("bad.cfg"), "dataDir=data\nclientPort=x\n").expect("written");
    let (code, out, err) = run(dir.path(), &["run", "bad.cfg"]);
    assert_eq!((code, out.as_str()), (Some(2), ""));
    assert_eq!(
        err,
        "zoo-server: bad.cfg:2: clientPort: \"x\" is not a whole number\n  where:      bad.cfg:2\n  \
         what to do: use a TCP port, e.g. 2181\n"
    );
    assert_eq!(run(dir.path(), &["run", "--no-such-option"]).0, Some(2));
    for filter in ["=loud=", "inf", "warn,storge=debug", "zoo_core::storage=debug"] {
        assert_eq!(run(dir.path(), &["--log-level", filter]).0, Some(2), "{filter}");
    }

    fs::create_dir_all(dir.path().join("apache/version-2")).expect("made");
    fs::write(dir.path().join("apache/version-2/snapshot.0"), "ZKSN").expect("written");
    let (code, _, err) = run(dir.path(), &["run", "0", "apache"]);
    assert_eq!(code, Some(3));
    assert!(err.contains("snapshot.0 is damaged at offset") && err.contains("apache/version-2\n"), "{err}");
    assert!(!dir.path().join("apache/zoo-1/origin").exists(), "nothing is imported");

    fs::write(dir.path().join("empty.cfg"), "").expect("written");
    let (code, _, err) = run(dir.path(), &["run", "empty.cfg"]);
    assert_eq!(code, Some(2));
    assert!(err.contains("dataDir: is not set") && err.contains("where:      empty.cfg"), "{err}");

    let words = ["run", "-D", "clientPort=0", "-D", "clientPortAddress=192.0.2.1"];
    let (code, _, err) = run(dir.path(), &words);
    assert_eq!(code, Some(1));
    assert!(err.contains("no such address") && err.contains("what to do: use an address of this machine"), "{err}");
    assert!(err.contains("check that the file myid"), "a wrong id selects another machine's address: {err}");

    let ensemble = "dataDir=.\ninitLimit=1\nsyncLimit=1\nserver.1=a:1:2;2181\nserver.2=b:1:2;2181\n";
    fs::write(dir.path().join("ensemble.cfg"), ensemble).expect("written");
    let (code, _, err) = run(dir.path(), &["run", "ensemble.cfg"]);
    assert_eq!(code, Some(2));
    assert!(err.contains("an ensemble needs the file myid in dataDir") && err.contains("what to do"), "{err}");
    fs::write(dir.path().join("myid"), "7").expect("written");
    let (code, _, err) = run(dir.path(), &["run", "ensemble.cfg"]);
    assert_eq!(code, Some(2));
    assert!(err.contains("myid is 7, but no server.N line") && err.contains("ensemble.cfg:4"), "{err}");
}

#[test]
fn logs_are_json_when_asked() {
    let dir = tempfile::tempdir().expect("a folder");
    let words = ["run", "--log-level", "info", "--log-format", "json", "-D", "noSuchKey=1", "-D", "clientPort=0"];
    let mut child = program(dir.path()).args(words).spawn().expect("the program starts");
    let mut banner = String::new();
    BufReader::new(child.stdout.take().expect("piped")).read_line(&mut banner).expect("text");
    let banner: Value = serde_json::from_str(&banner).expect("an object");
    let port = banner["address"].as_str().and_then(|address| address.rsplit(':').next()?.parse().ok()).expect("a port");
    let (code, err) = Running { child, banner: Vec::new(), port }.terminate();
    assert_eq!(code, Some(0));
    let lines: Vec<Value> = err.lines().map(|line| serde_json::from_str(line).expect("one object per line")).collect();
    assert!(lines.iter().any(|line| line["message"] == "ignored, unknown key: noSuchKey"), "{err}");
    assert!(lines.iter().any(|line| line["level"] == "INFO"), "{err}");
    let (code, _, err) = run(dir.path(), &["run", "--log-format", "json", "-D", "clientPort=x"]);
    let line: Value = serde_json::from_str(&err).expect("one object");
    assert_eq!((code, line["level"].as_str(), line["where"].as_str()), (Some(2), Some("ERROR"), Some("command line")));
}

#[test]
fn damaged_data_is_not_served() {
    let dir = tempfile::tempdir().expect("a folder");
    let server = Running::start(dir.path(), &[]);
    server.wait_for_log();
    assert_eq!(server.terminate().0, Some(0));
    let entries = fs::read_dir(dir.path().join("data/zoo-1")).expect("listed");
    let log = entries
        .map(|entry| entry.expect("listed").path())
        .filter(|path| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("log.0")))
        .min();
    let log = log.expect("a log");
    // Corrupt the log's identity.
    let mut bytes = fs::read(&log).expect("read");
    bytes[20] ^= 1;
    fs::write(&log, &bytes).expect("written");
    let (code, out, err) = run(dir.path(), &["run", "-D", "clientPort=0"]);
    assert_eq!((code, out.as_str()), (Some(3), ""), "{err}");
    let name = log.file_name().expect("a name").to_string_lossy().into_owned();
    for part in [
        &name,
        "where:      ",
        "data/zoo-1",
        "what to do: nothing was changed",
        "zoo-server log verify",
        "from a backup",
    ] {
        assert!(err.contains(part), "{part} is not in {err}");
    }
    assert_eq!(run(dir.path(), &["log", "verify"]).0, Some(1));
}

#[test]
fn the_version_names_the_feature_fault_injection() {
    let version = |option| run(Path::new("."), &[option]).1;
    let plain = format!("zoo-server {}", env!("CARGO_PKG_VERSION"));
    let feature = if cfg!(feature = "fault-injection") { " (fault-injection)" } else { "" };
    assert_eq!((version("-V"), version("--version")), (format!("{plain}\n"), format!("{plain}{feature}\n")));
}

#[test]
#[cfg(not(feature = "fault-injection"))]
fn without_the_feature_a_fault_causes_only_a_warning() {
    for fault in ["write:1", "nonsense"] {
        let dir = tempfile::tempdir().expect("a folder");
        let server = Running::spawn(program(dir.path()).arg("run").env("ZOO_FAULT", fault));
        let client = zoo_server::Client::connect(&format!("127.0.0.1:{}", server.port)).expect("connected");
        client.create("/written", b"").expect("the disk works");
        client.close();
        let (code, err) = server.terminate();
        let warnings = err.lines().filter(|line| line.contains("WARN") && line.contains("ZOO_FAULT is ignored"));
        assert_eq!((code, warnings.count()), (Some(0), 1), "{err}");
    }
}

#[test]
#[cfg(feature = "fault-injection")]
fn a_disk_failure_is_reported_and_stops_the_server() {
    let dir = tempfile::tempdir().expect("a folder");
    let output = program(dir.path())
        .args(["run", "-D", "clientPort=0"])
        .env("ZOO_FAULT", "nonsense")
        .output()
        .expect("the program starts");
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("ZOO_FAULT"));
    let output = program(dir.path())
        .args(["run", "-D", "clientPort=0"])
        .env("ZOO_FAULT", "write:1")
        .output()
        .expect("the program starts");
    assert_ne!(output.status.code(), Some(0), "the server cannot create its log");
    let err = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(err.contains("zoo-server: "), "{err}");
}

#[test]
fn unwritable_log_output_does_not_affect_the_server() {
    let dir = tempfile::tempdir().expect("a folder");
    let words = ["run", "--log-level", "debug"];
    // Close the pipe that receives the log output, as if its reader had exited.
    let mut server = Running::spawn(program(dir.path()).args(words));
    drop(server.child.stderr.take());
    assert!(server.ask("srvr").starts_with("Zookeeper version"));
    assert_eq!(server.terminate().0, Some(0));
    // The log output goes to a full disk.
    let full = fs::OpenOptions::new().write(true).open("/dev/full").expect("a device that is always full");
    let server = Running::spawn(program(dir.path()).args(words).stderr(full));
    assert!(server.ask("srvr").starts_with("Zookeeper version"));
    assert_eq!(server.terminate().0, Some(0));
    // A failing command keeps its exit code even if stderr is unwritable.
    let full = fs::OpenOptions::new().write(true).open("/dev/full").expect("a device that is always full");
    let status = program(dir.path()).args(["log", "verify", "nowhere"]).stderr(full).status().expect("runs");
    assert_eq!(status.code(), Some(2));
}

/// Resumes one session on this many connections in turn. At the level `debug`, each logs two lines.
fn move_a_session(port: u16, times: usize) {
    // The session's id, the length of its password, and the password.
    let mut ticket = [&[0; 11][..], &[16], &[0; 16]].concat();
    for _ in 0..times {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).expect("connected");
        stream.set_read_timeout(Some(PATIENCE)).expect("set");
        let handshake = [&44_i32.to_be_bytes()[..], &[0; 12], &40_000_i32.to_be_bytes(), &ticket].concat();
        stream.write_all(&handshake).expect("written");
        let mut response = [0; 40];
        stream.read_exact(&mut response).expect("the server answers");
        ticket = response[12..].to_vec();
    }
}

/// If the reader of the log output stalls, the server keeps serving and still shuts down on request.
#[test]
fn a_stalled_log_reader_does_not_block_the_server() {
    /// They log more than the pipe and the log queue can hold together.
    const MOVES: usize = 10_000;
    let dir = tempfile::tempdir().expect("a folder");
    let mut server = Running::start(dir.path(), &["--log-level", "debug", "-D", "maxClientCnxns=0"]);
    move_a_session(server.port, MOVES);
    assert!(server.ask("srvr").starts_with("Zookeeper version"));
    // Start reading the server's log output. The server must then report that it has dropped lines.
    let stderr = server.child.stderr.take().expect("piped");
    let mut lines = BufReader::new(stderr).lines().map(|line| line.expect("text"));
    assert!(lines.any(|line| line.contains("log lines were dropped")));
    server.signal(libc::SIGTERM);
    assert!(lines.last().is_some(), "the log is read to its end");
    assert_eq!(server.ended().0, Some(0));

    let mut server = Running::start(dir.path(), &["--log-level", "debug", "-D", "maxClientCnxns=0"]);
    let stderr = server.child.stderr.take().expect("piped");
    move_a_session(server.port, MOVES / 10);
    assert_eq!(server.terminate().0, Some(0), "clean shutdown with a stalled log reader");
    drop(stderr);
}

#[test]
fn closing_the_terminal_causes_a_clean_shutdown() {
    let dir = tempfile::tempdir().expect("a folder");
    // Use `env` to restore the default action of SIGHUP. The tests may run under nohup, and the server would then
    // inherit the setting that ignores SIGHUP.
    let mut exposed = Command::new("env");
    exposed.args(["--default-signal=HUP", env!("CARGO_BIN_EXE_zoo-server"), "run"]).current_dir(dir.path());
    exposed.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let server = Running::spawn(&mut exposed);
    // When a terminal closes, the server gets SIGHUP twice: from the kernel and from the shell.
    server.signal(libc::SIGHUP);
    server.signal(libc::SIGHUP);
    let (code, err) = server.ended();
    assert_eq!((code, lines_on_any_machine(&err).len()), (Some(0), 4), "data, start, port and stop: {err}");

    let mut nohup = Command::new("nohup");
    nohup.arg(env!("CARGO_BIN_EXE_zoo-server")).current_dir(dir.path());
    nohup.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    let server = Running::spawn(nohup.arg("run"));
    server.signal(libc::SIGHUP);
    assert!(server.ask("srvr").starts_with("Zookeeper version"), "the server keeps running under nohup");
    assert_eq!(server.terminate().0, Some(0));
}
