//! End-to-end tests of `zoo-server bench`. The tool runs against a stub server (`responder`) that answers correctly,
//! wrongly, late or not at all. Every workload also runs against the real server.

#[path = "../../benches/generator/responder.rs"]
mod responder;

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use serde_json::Value;

use responder::{Character, Responder};

/// The result of a run.
struct Ran {
    code: Option<i32>,
    /// It has the table too.
    stderr: String,
    /// The output of `--json`, if any.
    run: Value,
}

fn bench(words: &[&str]) -> Ran {
    let folder = tempfile::tempdir().expect("a folder");
    let mut command = Command::new(env!("CARGO_BIN_EXE_zoo-server"));
    command.arg("bench").args(words).current_dir(folder.path()).stdin(Stdio::null());
    if words.first() != Some(&"report") && !words.contains(&"--prepare-only") {
        command.arg("--json");
    }
    let Output { status, stdout, stderr } = command.output().expect("the program starts");
    Ran {
        code: status.code(),
        stderr: String::from_utf8(stderr).expect("text"),
        run: if stdout.is_empty() { Value::Null } else { serde_json::from_slice(&stdout).expect("only JSON") },
    }
}

/// Calls `run` with longer and longer durations, until it fails or completes this many operations. A stall of the
/// machine can fill a whole short run.
fn long_enough(operations: u32, run: impl Fn(&str) -> Ran) -> Ran {
    let is_over = |ran: &Ran| ran.code != Some(0) || number(&ran.run["operations"]) >= operations.into();
    let ran = ["200ms", "2s", "20s"].into_iter().map(run).find(is_over);
    ran.unwrap_or_else(|| panic!("fewer than {operations} operations in 20 s"))
}

/// A run against a responder with the given behavior. By default, it is just long enough to meet a fault.
fn against(character: Character, words: &[&str]) -> Ran {
    let run = |duration: &[&str]| {
        let responder = Responder::start(None, character.clone()).expect("it starts");
        let hosts = responder.address().to_string();
        bench(&[&["get", "--server", &hosts, "--warm-up", "0", "--connections", "4"], words, duration].concat())
    };
    if words.contains(&"--duration") { run(&[]) } else { long_enough(1000, |duration| run(&["--duration", duration])) }
}

fn number(value: &Value) -> f64 {
    value.as_f64().unwrap_or_else(|| panic!("{value} is not a number"))
}

#[test]
fn a_good_server_is_measured() {
    let ran = against(Character::default(), &["--name", "good"]);
    assert_eq!(ran.code, Some(0), "{}", ran.stderr);
    assert!(ran.stderr.lines().any(|line| line.starts_with("good: ")), "{}", ran.stderr);
    let run = &ran.run;
    assert_eq!((run["format"].as_str(), run["name"].as_str()), (Some("zoo-bench-1"), Some("good")));
    let operations = number(&run["operations"]);
    assert!(operations > 0.0);
    assert!((number(&run["per_second"]) * number(&run["seconds"]) - operations).abs() < 1.0);
    assert_eq!(number(&run["by_operation"]["get"]["operations"]), operations);
    assert_eq!((&run["errors"], number(&run["wrong"])), (&Value::Object(serde_json::Map::new()), 0.0));
    for (least, most) in [("min", "p50"), ("p50", "p90"), ("p90", "p99"), ("p99", "p999"), ("p999", "max")] {
        assert!(number(&run["latency_us"][least]) <= number(&run["latency_us"][most]), "{}", run["latency_us"]);
    }
    // Each request has 34 bytes, and each response 192.
    let ratio = number(&run["bytes_per_second"]["received"]) / number(&run["bytes_per_second"]["sent"]);
    assert!((4.0..8.0).contains(&ratio), "{ratio}");
}

#[test]
fn threads_and_small_data() {
    let ran = against(Character { data_len: 5, ..Character::default() }, &["--threads", "3", "--data", "5"]);
    assert_eq!(ran.code, Some(0), "{}", ran.stderr);
}

#[test]
fn wrong_data_fails_the_run() {
    let ran = against(Character { wrong_each: 100, ..Character::default() }, &[]);
    assert_eq!(ran.code, Some(1), "{}", ran.stderr);
    assert!(number(&ran.run["wrong"]) > 0.0);
    assert!(ran.stderr.contains("wrong data for this key"), "{}", ran.stderr);
    // Data of an unexpected length also counts as wrong.
    let ran = against(Character { data_len: 50, ..Character::default() }, &[]);
    assert_eq!((ran.code, number(&ran.run["operations"])), (Some(1), 0.0), "{}", ran.stderr);
}

#[test]
fn errors_fail_the_run_and_have_names() {
    let ran = against(Character { error_each: 50, ..Character::default() }, &[]);
    assert_eq!(ran.code, Some(1), "{}", ran.stderr);
    assert!(number(&ran.run["errors"]["NODEEXISTS"]) > 0.0, "{}", ran.run["errors"]);
    assert!(ran.stderr.contains("NODEEXISTS"), "{}", ran.stderr);
}

#[test]
fn an_out_of_order_response_closes_its_connection() {
    let ran = against(Character { out_of_order_at: 500, ..Character::default() }, &[]);
    assert_eq!((ran.code, number(&ran.run["wrong"])), (Some(1), 1.0), "{}", ran.stderr);
    assert!(ran.stderr.contains("response out of order"), "{}", ran.stderr);
}

#[test]
fn a_lost_connection_is_counted_and_reopened() {
    let ran = against(Character { close_at: 50, ..Character::default() }, &["--outstanding", "1", "--duration", "1s"]);
    assert_eq!(ran.code, Some(1), "{}", ran.stderr);
    assert_eq!(number(&ran.run["errors"]["connections lost"]), 1.0, "{}", ran.run["errors"]);
    assert_eq!(number(&ran.run["errors"]["CONNECTIONLOSS"]), 1.0, "{}", ran.run["errors"]);
    assert!(number(&ran.run["operations"]) > 50.0, "the run continues after the loss: {}", ran.stderr);
}

#[test]
fn latencies_at_a_fixed_rate_include_server_pauses() {
    let still = || Character {
        pause: Some((Duration::from_millis(1000), Duration::from_millis(1000))),
        ..Character::default()
    };
    let words = ["--duration", "3s", "--outstanding", "8"];
    let paced = against(still(), &[&words[..], &["--rate", "2000"]].concat());
    assert_eq!(paced.code, Some(0), "{}", paced.stderr);
    // A third of the requests were due during the pause. Their latencies are spread evenly between zero and one second.
    let latency = |ran: &Ran, name: &str| number(&ran.run["latency_us"][name]);
    assert!(latency(&paced, "max") >= 990_000.0, "{}", paced.stderr);
    assert!(latency(&paced, "p90") >= 550_000.0, "{}", paced.stderr);
    assert!(number(&paced.run["lateness_us"]["max"]) >= 900_000.0, "{}", paced.run["lateness_us"]);
    // Every due request is either answered or reported as never sent.
    let seen = number(&paced.run["by_operation"]["get"]["operations"]) + number(&paced.run["unsent"]);
    assert!((5900.0..6100.0).contains(&seen), "{seen}");
    // Without `--rate`, nothing is sent during the pause, so only the requests already in flight are slow.
    let closed = against(still(), &words);
    assert!(latency(&closed, "max") >= 900_000.0 && latency(&closed, "p90") < 500_000.0, "{}", closed.stderr);
}

#[test]
fn a_rate_that_is_too_high_is_reported() {
    // The responder pauses from the middle of the run until after its end.
    let still =
        Character { pause: Some((Duration::from_millis(500), Duration::from_millis(1500))), ..Character::default() };
    let ran = against(still, &["--duration", "1s", "--outstanding", "2", "--rate", "1000"]);
    assert!(number(&ran.run["unsent"]) > 300.0, "{}", ran.run["unsent"]);
    assert!(ran.stderr.contains("were due but never sent"), "{}", ran.stderr);
    assert!(number(&ran.run["latency_us"]["p90"]) > 300_000.0, "{}", ran.stderr);
}

#[test]
fn a_goal_decides_the_exit_code_of_a_rate() {
    for (goal, code) in [("p50=1h", 0), ("p50=1ns", 1)] {
        // This rate allows 20 s for its only request.
        let ran = against(Character::default(), &["--duration", "200ms", "--rate", "0.1", "--goal", goal]);
        assert_eq!((ran.code, &ran.run["goal"]["met"]), (Some(code), &Value::Bool(code == 0)), "{}", ran.stderr);
    }
}

#[test]
fn an_unreachable_server_fails_the_run() {
    let port = TcpListener::bind("127.0.0.1:0").expect("listens").local_addr().expect("known").port();
    let ran = bench(&["get", "--server", &format!("127.0.0.1:{port}")]);
    assert_eq!(ran.code, Some(1));
    assert!(ran.stderr.contains(&format!("cannot connect to 127.0.0.1:{port}")), "{}", ran.stderr);
}

#[test]
fn invalid_arguments_are_rejected() {
    for (words, message) in [
        (&["get", "--rate", "0"][..], "requests per second"),
        (&["get", "--rate", "20,000"][..], "requests per second"),
        (&["get", "--hlog", "absent/x"][..], "create that folder"),
        (&["nonsense"][..], "possible values"),
        (&["get", "--root", "bench"][..], "--root"),
        (&["get", "--root", "/zookeeper/bench"][..], "is reserved"),
        (&["get", "--threads", "9", "--connections", "8"][..], "9 threads cannot share 8 connections"),
        (&["watch", "--threads", "2"][..], "one thread"),
        (&["lock", "--threads", "2"][..], "one thread"),
        (&["get", "--goal", "5ms"][..], "p99=5ms"),
        (&["kafka", "--data", "5"][..], "does not use --data"),
        (&["--load", "absent.toml"][..], "absent.toml"),
        (&["get", "--server", "a:1", "--against", "a:1"][..], "the same servers"),
        (&["compare", "absent.json", "b.json"][..], "absent.json"),
        (&["get", "--server", "a:1/zookeeper"][..], "is reserved"),
        (&["get", "--duration", "0"][..], "greater than zero"),
        (&["report"][..], "required"),
        (&["report", "absent.json", "-o", "x.html"][..], "absent.json"),
    ] {
        let ran = bench(words);
        assert_eq!(ran.code, Some(2), "{words:?}: {}", ran.stderr);
        assert!(ran.stderr.contains(message), "{words:?}: {}", ran.stderr);
    }
}

/// A `zoo-server` child process. It is killed when this value is dropped. If it has died before, the test fails.
struct Server {
    child: Child,
    port: u16,
}

impl Server {
    fn start(folder: &Path) -> Self {
        let mut child = Command::new(env!("CARGO_BIN_EXE_zoo-server"))
            .current_dir(folder)
            .args(["run", "-D", "clientPort=0", "-D", "4lw.commands.whitelist=*", "-D", "maxClientCnxns=0"])
            .args(["-D", "admin.enableServer=false", "--log-level", "warn"])
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .expect("the program starts");
        let lines = BufReader::new(child.stdout.take().expect("piped")).lines();
        let banner: Vec<String> = lines.take(5).map(|line| line.expect("text")).collect();
        let port = banner.last().and_then(|line| line.rsplit(':').next()?.parse().ok());
        Self { child, port: port.unwrap_or_else(|| panic!("no port in {banner:?}")) }
    }

    /// The value of one key in `mntr`.
    fn tells(&self, key: &str) -> u64 {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port)).expect("connected");
        stream.write_all(b"mntr").expect("written");
        let mut answer = String::new();
        stream.read_to_string(&mut answer).expect("answered");
        let line = answer.lines().find(|line| line.starts_with(key)).unwrap_or_else(|| panic!("{key} in {answer}"));
        line.split_whitespace().nth(1).and_then(|word| word.parse().ok()).expect("a number")
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let status = self.child.wait().expect("ended");
        assert!(std::thread::panicking() || status.signal() == Some(libc::SIGKILL), "the server died: {status}");
    }
}

const WORKLOADS: [&str; 15] = [
    "get",
    "set",
    "create",
    "delete",
    "exists",
    "children",
    "mix",
    "list-mix",
    "multi",
    "ephemeral",
    "session",
    "watch",
    "connect",
    "lock",
    "election",
];

#[test]
fn every_workload_succeeds_and_cleans_up() {
    let folder = tempfile::tempdir().expect("a folder");
    let server = Server::start(folder.path());
    let hosts = format!("127.0.0.1:{}", server.port);
    let before = server.tells("zk_znode_count");
    for workload in WORKLOADS {
        let small = ["--server", &hosts, "--warm-up", "100ms"];
        // Keep few requests in flight, so that even a slow machine answers them within the short run.
        let few: &[&str] = match workload {
            "watch" => &["--watchers", "20"],
            "session" | "connect" | "lock" | "election" => &["--connections", "4"],
            "create" | "ephemeral" => &["--connections", "4", "--outstanding", "4"],
            _ => &["--connections", "4", "--outstanding", "4", "--keys", "200"],
        };
        for paced in [&[][..], &["--rate", "500", "--server-stages"]] {
            let ran = long_enough(1, |duration| {
                bench(&[&[workload, "--duration", duration][..], &small, few, paced].concat())
            });
            assert_eq!(ran.code, Some(0), "{workload} {paced:?}: {}", ran.stderr);
        }
        assert_eq!(server.tells("zk_znode_count"), before, "{workload} has left znodes");
        assert_eq!(server.tells("zk_ephemerals_count"), 0, "{workload} has left ephemerals");
        assert_eq!(server.tells("zk_global_sessions"), 0, "{workload} has left sessions");
    }
}

#[test]
fn the_list_mix_has_its_shares() {
    let folder = tempfile::tempdir().expect("a folder");
    let server = Server::start(folder.path());
    let hosts = format!("127.0.0.1:{}", server.port);
    let words = ["list-mix", "--server", &hosts, "--warm-up", "0", "--connections", "2", "--keys", "10", "--duration"];
    let ran = long_enough(10_000, |duration| bench(&[&words[..], &[duration]].concat()));
    assert_eq!(ran.code, Some(0), "{}", ran.stderr);
    for (op, percent) in [("children", 45.0), ("get", 45.0), ("set", 8.0), ("create", 1.0), ("delete", 1.0)] {
        let share = 100.0 * number(&ran.run["by_operation"][op]["operations"]) / number(&ran.run["operations"]);
        assert!((share - percent).abs() < 0.5 * f64::sqrt(percent), "{op}: {share}");
    }
}

#[test]
fn the_recipes_grant_in_turn_and_clean_up() {
    let folder = tempfile::tempdir().expect("a folder");
    let server = Server::start(folder.path());
    let hosts = format!("127.0.0.1:{}", server.port);
    let before = server.tells("zk_znode_count");
    for (workload, contenders) in [("lock", "1"), ("lock", "8"), ("election", "1"), ("election", "8")] {
        let ran = long_enough(10, |duration| {
            bench(&[
                workload,
                "--server",
                &hosts,
                "--connections",
                contenders,
                "--duration",
                duration,
                "--warm-up",
                "0",
            ])
        });
        assert_eq!(ran.code, Some(0), "{workload} {contenders}: {}", ran.stderr);
        assert_eq!(server.tells("zk_znode_count"), before, "{workload} has left znodes");
        assert_eq!(server.tells("zk_global_sessions"), 0, "{workload} has left sessions");
    }
}

#[test]
fn znodes_are_prepared_once_and_used_again() {
    let folder = tempfile::tempdir().expect("a folder");
    let server = Server::start(folder.path());
    let hosts = format!("127.0.0.1:{}", server.port);
    let with = |words: &[&str]| {
        bench(&[words, &["--server", &hosts, "--keys", "5k", "--root", "/a/b", "--data", "30"]].concat())
    };
    let before = server.tells("zk_znode_count");
    assert_eq!(with(&["get", "--prepare-only"]).code, Some(0));
    assert_eq!(server.tells("zk_znode_count"), before + 5002);

    let short = ["--duration", "200ms", "--warm-up", "0"];
    let refused = with(&[&["get"][..], &short].concat());
    assert!(refused.code == Some(1) && refused.stderr.contains("/a/b already exists"), "{}", refused.stderr);
    let again = with(&[&["mix", "--reuse", "--distribution", "zipfian"][..], &short].concat());
    assert_eq!(again.code, Some(0), "{}", again.stderr);
    let other = bench(&["get", "--server", &format!("{hosts}/a"), "--root", "/b", "--reuse", "--data", "31"]);
    assert!(other.code == Some(1) && other.stderr.contains("holds 30 bytes"), "{}", other.stderr);
    assert_eq!(server.tells("zk_znode_count"), before + 5002, "existing znodes are kept");
}
