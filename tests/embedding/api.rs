//! The embedding API as a user of the crate sees it. Tests that count or limit the resources of a process run in a child
//! process.

use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant};
use std::{env, fs, io, thread};

use zoo_core::random::Random;
use zoo_runtime::os::executor::backend::{Backend, Choice};
use zoo_server::client::{AclList, CreateMode};
use zoo_server::{Client, Ensemble, Error, ErrorKind, StartError, Storage, ZookeeperServer};

use crate::skip::skip;

type TestResult = Result<(), Box<dyn std::error::Error>>;

/// How long anything may take before the test fails.
const PATIENCE: Duration = Duration::from_secs(30);

/// The environment variable that tells a test that it runs in a child process.
const CHILD_VARIABLE: &str = "ZOO_EMBEDDING_CHILD";

/// Runs `body` in a child process that runs only the calling test.
fn in_child_process(body: impl FnOnce() -> TestResult) -> TestResult {
    if env::var_os(CHILD_VARIABLE).is_some() {
        return body();
    }
    let test = thread::current().name().expect("the test harness names its threads").to_owned();
    let mut child = Command::new(env::current_exe()?);
    let output = child.args([&test, "--exact"]).env(CHILD_VARIABLE, "1").stderr(Stdio::inherit()).output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && text.contains("1 passed"), "{text}");
    Ok(())
}

#[test]
fn any_member_ends_a_session_of_any_other() -> TestResult {
    let ensemble = Ensemble::builder(3).temporary().start()?;
    for (host, asked) in [(0, Some(0)), (0, Some(1)), (1, Some(2)), (2, Some(0)), (2, None)] {
        let holder = ensemble.member(host).client()?;
        holder.create_with("/lock", "", CreateMode::Ephemeral, &AclList::OPEN)?;
        let session = holder.session_id();
        asked.map_or_else(|| ensemble.end_session(session), |asked| ensemble.member(asked).end_session(session))?;
        assert!(matches!(ensemble.member(host).get("/lock").unwrap_err().kind(), ErrorKind::NoNode));
        assert!(holder.exists("/").is_err());
        assert!(matches!(ensemble.end_session(session).unwrap_err().kind(), ErrorKind::NoSession));
    }
    Ok(())
}

#[test]
fn a_ttl_znode_survives_a_restart_or_expires() -> TestResult {
    let server = ZookeeperServer::builder().container_check_interval(Duration::from_millis(20)).start()?;
    server.client()?.create_with("/long", "", CreateMode::Ttl(3_600_000), &AclList::OPEN)?;
    server.crash();
    server.start()?;
    let (client, begun) = (server.client()?, Instant::now());
    client.create_with("/short", "", CreateMode::Ttl(1), &AclList::OPEN)?;
    while client.exists("/short")?.is_some() {
        assert!(begun.elapsed() < PATIENCE, "the znode does not expire");
        thread::yield_now();
    }
    assert!(client.exists("/long")?.is_some());
    Ok(())
}

/// Lowers a limit of this process to at most `value`. Raising it would need root.
fn limit(resource: libc::__rlimit_resource_t, value: u64) {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the call writes one struct through a pointer that is valid for the call.
    assert_eq!(unsafe { libc::getrlimit(resource, &raw mut limit) }, 0);
    let value = value.min(limit.rlim_max);
    let limit = libc::rlimit { rlim_cur: value, rlim_max: value };
    // SAFETY: the call takes a number and a struct that is only read.
    assert_eq!(unsafe { libc::setrlimit(resource, &raw const limit) }, 0);
}

/// Limits this process's locked memory. Root is exempt from the limit, so a process that runs as root also switches to
/// an unprivileged user id.
fn limit_locked_memory(bytes: u64) {
    limit(libc::RLIMIT_MEMLOCK, bytes);
    // The kernel counts locked memory per user, so concurrent tests need different ids.
    let user = 1_000_000 + std::process::id();
    // SAFETY: the calls take only numbers.
    unsafe {
        if libc::geteuid() == 0 {
            assert_eq!((libc::setgid(user), libc::setuid(user)), (0, 0));
        }
    }
}

/// The bytes that kernels may count as locked memory: the mapped rings and the pinned buffers.
fn lockable_bytes() -> Result<u64, Box<dyn std::error::Error>> {
    let mut bytes = 0;
    for line in fs::read_to_string("/proc/self/maps")?.lines().filter(|line| line.ends_with("[io_uring]")) {
        let (start, end) = line.split(' ').next().and_then(|range| range.split_once('-')).ok_or("no address range")?;
        bytes += u64::from_str_radix(end, 16)? - u64::from_str_radix(start, 16)?;
    }
    let status = fs::read_to_string("/proc/self/status")?;
    let pinned = status.lines().find_map(|line| line.strip_prefix("VmPin:")).ok_or("no VmPin")?;
    Ok(bytes + 1024 * pinned.trim_end_matches("kB").trim().parse::<u64>()?)
}

/// The process's descriptors and threads, without the kernel's io_uring workers, which come and go.
fn descriptors_and_threads() -> (usize, usize) {
    let entries = |path| fs::read_dir(path).expect("/proc is mounted").flatten();
    let is_own =
        |task: &fs::DirEntry| fs::read_to_string(task.path().join("comm")).is_ok_and(|name| !name.starts_with("iou-"));
    (entries("/proc/self/fd").count(), entries("/proc/self/task").filter(is_own).count())
}

/// Waits until the process has the `expected` numbers of descriptors and threads. It polls, because a thread stays in
/// /proc for a moment after it was joined.
#[track_caller]
fn assert_settles_at(expected: (usize, usize)) {
    let deadline = Instant::now() + PATIENCE;
    while descriptors_and_threads() != expected {
        assert!(Instant::now() < deadline, "{:?} descriptors and threads, not {expected:?}", descriptors_and_threads());
        thread::sleep(Duration::from_millis(5));
    }
}

fn bytes_in(directory: &Path) -> u64 {
    let entries = fs::read_dir(directory).expect("the directory exists").flatten();
    entries.filter_map(|entry| entry.metadata().ok()).map(|metadata| metadata.len()).sum()
}

fn message<T: std::fmt::Debug>(result: Result<T, Error>) -> String {
    result.expect_err("the call must fail").to_string()
}

/// Runs the same steps on a storage and on a server, which have the same methods.
macro_rules! check_versions_and_errors {
    ($tree:expr) => {{
        assert_eq!($tree.create("/test", b"one", 1)?.version, 1);
        assert_eq!($tree.get("/test")?.0, b"one");
        assert_eq!($tree.set("/test", b"two", 2)?.version, 2);
        for version in [i32::MIN, -1, 0, 1, 2, 4] {
            let expected = "cannot set /test: the new version must be the current version plus one";
            assert_eq!(message($tree.set("/test", b"stale", version)), expected, "{version}");
        }
        for version in [0, 7, 1000] {
            let path = format!("/test/{version}");
            let created = $tree.create(&path, "text", version)?;
            assert_eq!((created.version, $tree.get(&path)?), (version, (b"text".to_vec(), created)));
        }
        assert_eq!($tree.children("/test")?, ["0", "1000", "7"]);

        for version in [0, 1] {
            assert_eq!(message($tree.create("/test", b"", version)), "cannot create /test: the znode already exists");
            assert_eq!(message($tree.create("/a/b", b"", version)), "cannot create /a/b: its parent does not exist");
            assert!(matches!($tree.create("a", b"", version).unwrap_err().kind(), ErrorKind::InvalidArgument(_)));
        }
        assert_eq!(message($tree.get("/a")), "cannot get /a: the znode does not exist");
        assert_eq!(message($tree.set("/a", b"", 1)), "cannot set /a: the znode does not exist");
        assert_eq!(message($tree.delete("/test")), "cannot delete /test: the znode has children");
        assert!(message($tree.set("/test", vec![0; 3 << 20], 3)).contains("too large"));

        $tree.delete("/test/7")?;
        assert_eq!(message($tree.delete("/test/7")), "cannot delete /test/7: the znode does not exist");
        assert_eq!($tree.get("/test")?.0, b"two");
    }};
}

#[test]
fn a_storage_checks_versions_and_a_server_can_serve_its_directory() -> TestResult {
    let directory = tempfile::tempdir()?;
    let mut storage = Storage::open(directory.path())?;
    check_versions_and_errors!(storage);
    assert!(bytes_in(directory.path()) < 10 << 20);
    let in_use = message(Storage::open(directory.path()));
    assert!(in_use.starts_with(&format!("cannot open the storage in {}: ", directory.path().display())), "{in_use}");
    storage.close()?;

    let server = ZookeeperServer::new(directory.path())?;
    server.start()?;
    assert_eq!(server.set("/test", b"three", 3)?.version, 3);
    Ok(())
}

#[test]
fn a_server_checks_versions_and_network_clients_see_them() -> TestResult {
    let server = ZookeeperServer::builder().temporary().start()?;
    check_versions_and_errors!(server);
    for version in [-1, 1001] {
        assert!(message(server.create("/new", b"", version)).contains("must be 0 to 1000"));
    }
    let client = Client::connect(&server.connect_string())?;
    assert_eq!(client.get("/test")?.1.version, 2);
    client.set("/test", b"three", Some(2))?;
    assert_eq!(server.set("/test", b"four", 4)?.version, 4);

    let directory = server.data_dir().to_owned();
    assert!(bytes_in(&directory) < 20 << 20);
    drop((client, server));
    assert!(!directory.exists(), "a temporary directory is removed");
    Ok(())
}

#[test]
fn a_client_keeps_its_session_over_a_crash() -> TestResult {
    let server = ZookeeperServer::builder().temporary().start()?;
    let client = server.client()?;
    let (address, session) = (server.address(), client.session_id());
    client.create("/test", b"one")?;
    server.crash();
    assert!(!server.is_running());
    assert_eq!(message(server.get("/test")), "cannot get /test: the server is not running; call start()");
    server.election()?;

    let deadline = Instant::now() + PATIENCE;
    while let Err(error) = client.get("/test") {
        assert!(Instant::now() < deadline, "{error}");
    }
    assert_eq!((server.address(), client.session_id()), (address, session));
    Ok(())
}

#[test]
fn settings_take_effect_or_are_rejected() -> TestResult {
    let builder = ZookeeperServer::builder().tick_time(Duration::from_millis(500)).log_segment_size(12 << 20);
    let server = builder.start()?;
    assert_eq!(server.client()?.session_timeout(), Duration::from_secs(10), "20 ticks");
    let mut files = fs::read_dir(server.data_dir())?.flatten();
    assert!(files.any(|file| file.metadata().is_ok_and(|metadata| metadata.len() == 12 << 20)));

    let in_use = ZookeeperServer::builder().port(server.address().port()).start().unwrap_err();
    let ErrorKind::Start(StartError::Bind(cause)) = in_use.kind() else { panic!("{in_use}") };
    assert_eq!(cause.kind(), io::ErrorKind::AddrInUse);
    let locked = Storage::open(server.data_dir()).unwrap_err();
    let ErrorKind::Start(StartError::DataDir(cause)) = locked.kind() else { panic!("{locked}") };
    assert_eq!(cause.kind(), io::ErrorKind::ResourceBusy);
    assert!(message(ZookeeperServer::builder().tick_time(Duration::ZERO).build()).contains("tick time"));
    assert!(message(Ensemble::builder(0).build()).contains("1 to 255 members"));
    Ok(())
}

#[test]
fn only_an_ensemble_writes_to_the_data_of_a_member() -> TestResult {
    let ensemble = Ensemble::builder(3).temporary().start()?;
    ensemble.member(0).create("/test", b"1", 1)?;
    ensemble.stop();
    let directory = ensemble.member(0).data_dir();
    for error in [Storage::open(directory).err(), ZookeeperServer::builder().data_dir(directory).start().err()] {
        let error = error.expect("refused").to_string();
        assert!(error.contains("belongs to a member of an ensemble"), "{error}");
    }
    Ok(())
}

/// The test holds the directory's lock, as the ring of a killed process does.
#[test]
fn a_start_waits_for_the_writes_of_a_killed_process() -> TestResult {
    let starts: [fn(&Path) -> bool; 2] =
        [|path| Storage::open(path).is_ok(), |path| ZookeeperServer::builder().data_dir(path).start().is_ok()];
    for start in starts {
        let directory = tempfile::tempdir()?;
        let (holder, path) = (fs::File::open(&directory)?, directory.path().to_owned());
        holder.lock()?;
        let (sender, started) = mpsc::channel();
        thread::spawn(move || sender.send(start(&path)));
        assert_eq!(started.recv_timeout(Duration::from_millis(500)), Err(mpsc::RecvTimeoutError::Timeout));
        assert!(fs::read_dir(&directory)?.count() <= 1, "only the lock file may exist");
        holder.unlock()?;
        assert!(started.recv_timeout(PATIENCE)?);
    }
    Ok(())
}

#[test]
fn acknowledged_writes_survive_crashes_and_elections() -> TestResult {
    let ensemble = Ensemble::builder(3).temporary().start()?;
    let connect_string = ensemble.connect_string();
    ensemble.member(0).create("/test", b"1", 1)?;
    for version in 2..=3 {
        let leader = ensemble.leader(PATIENCE)?;
        let (server, other) = (ensemble.member(leader), ensemble.member((leader + 1) % 3));
        assert_eq!(other.get("/test")?.1.version, version - 1);
        server.crash();
        other.set("/test", version.to_string(), version)?;
        server.election()?;
        assert_eq!(server.get("/test")?.0, version.to_string().as_bytes());
    }
    let before = ensemble.leader(PATIENCE)?;
    assert_ne!(ensemble.election()?, before);

    ensemble.members().iter().for_each(ZookeeperServer::crash);
    ensemble.start()?;
    assert_eq!(ensemble.connect_string(), connect_string);
    assert_eq!(ensemble.client()?.get("/test")?.0, b"3");
    Ok(())
}

#[test]
fn a_member_catches_up_on_more_than_its_small_segments_hold() -> TestResult {
    let ensemble = Ensemble::builder(3).temporary().start()?;
    let leader = ensemble.leader(PATIENCE)?;
    let (server, other) = (ensemble.member(leader), ensemble.member((leader + 1) % 3));
    server.create("/large", b"", 0)?;
    other.crash();
    for version in 1..=20_u8 {
        server.set("/large", Random::new(version.into()).bytes(1_000_000), version.into())?;
    }
    other.start()?;
    assert!(other.get("/large")?.0 == Random::new(20).bytes(1_000_000));
    Ok(())
}

#[test]
fn waiting_for_a_leader_has_a_time_limit() -> TestResult {
    let timeout = Duration::from_millis(100);
    let ensemble = Ensemble::builder(3).leader_timeout(timeout).build()?;
    let server = ensemble.member(0);
    server.start()?;
    let begun = Instant::now();
    for error in [ensemble.leader(timeout).unwrap_err(), server.get("/").unwrap_err(), server.election().unwrap_err()] {
        assert!(matches!(error.kind(), ErrorKind::NoLeader(waited) if *waited == timeout), "{error}");
    }
    assert!((3 * timeout..PATIENCE).contains(&begun.elapsed()));
    Ok(())
}

#[test]
fn a_leader_without_a_quorum_is_not_reported_as_leader() -> TestResult {
    let ensemble = Ensemble::builder(3).temporary().start()?;
    let leader = ensemble.leader(PATIENCE)?;
    (0..3).filter(|index| *index != leader).for_each(|index| ensemble.member(index).crash());
    assert!(ensemble.leader(Duration::ZERO).is_err());
    Ok(())
}

#[test]
fn a_storage_rejects_what_a_server_would_lose_or_misread() -> TestResult {
    let directory = tempfile::tempdir()?;
    let server = ZookeeperServer::new(directory.path())?;
    server.start()?;
    let client = server.client()?;
    client.create_with("/owned", "", CreateMode::Ephemeral, &AclList::OPEN)?;
    server.crash();
    let mut storage = Storage::open(directory.path())?;
    assert!(message(storage.create("/owned/child", b"", 0)).ends_with("NOCHILDRENFOREPHEMERALS"));
    assert_eq!(message(storage.create("/a", b"", -1)), "cannot create /a: the version must not be negative");
    client.abandon();
    Ok(())
}

#[test]
fn an_election_needs_no_spare_member() -> TestResult {
    for member_count in [1, 2] {
        let ensemble = Ensemble::builder(member_count).start()?;
        ensemble.member(0).create("/test", b"one", 1)?;
        ensemble.member(0).election()?;
        assert_eq!(ensemble.member(0).get("/test")?.0, b"one");
    }
    Ok(())
}

/// An async runtime runs blocking calls on threads that come and go.
#[test]
fn each_call_may_come_from_another_thread() -> TestResult {
    fn on_new_thread<T: Send + 'static>(call: impl FnOnce() -> Result<T, Error> + Send + 'static) -> Result<T, Error> {
        thread::spawn(call).join().expect("no panic")
    }
    let directory = tempfile::tempdir()?;
    let path = directory.path().to_owned();
    let storage = Arc::new(Mutex::new(on_new_thread(|| Storage::open(path))?));
    let server = on_new_thread(|| ZookeeperServer::builder().start())?;
    // Write so much that the storage must prepare several new log segments in the background.
    for number in 0..100 {
        let (storage, server, path) = (storage.clone(), server.clone(), format!("/{number}"));
        on_new_thread(move || {
            storage.lock().expect("no panic").create(&path, Random::new(number).bytes(100_000), 0)?;
            server.create(&path, b"", 0)
        })?;
    }
    Ok(())
}

#[test]
fn restarts_leak_no_thread_or_descriptor() -> TestResult {
    in_child_process(|| {
        let (descriptors, threads) = descriptors_and_threads();
        // The crate documentation promises that each idle executor keeps at most four descriptors and two threads.
        let with_idle_executors = |count: usize| match Choice::Auto.backend() {
            Backend::Uring => (descriptors + 4 * count, threads + 2 * count),
            Backend::Epoll => (descriptors, threads + count),
        };
        for _ in 0..5 {
            let server = ZookeeperServer::builder().start()?;
            server.create("/test", b"", 1)?;
            server.crash();
            server.start()?;
            server.get("/test")?;
            drop(server);
            assert_settles_at(with_idle_executors(1));
        }
        for _ in 0..2 {
            let ensemble = Ensemble::builder(3).start()?;
            ensemble.member(0).create("/test", b"", 1)?;
            ensemble.election()?;
            drop(ensemble);
            assert_settles_at(with_idle_executors(3));
        }
        let directory = tempfile::tempdir()?;
        Storage::open(directory.path())?.create("/test", b"", 1)?;
        assert_settles_at(with_idle_executors(3));
        Ok(())
    })
}

#[test]
fn failed_starts_name_the_remedy_and_leak_nothing() -> TestResult {
    in_child_process(|| {
        let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
        let before = descriptors_and_threads();
        let error = message(ZookeeperServer::builder().port(listener.local_addr()?.port()).start());
        assert!(error.contains("address already in use"), "{error}");
        assert_settles_at(before);

        // Fail at every step that needs a descriptor. The last step creates the executor, when the log thread is
        // already running. Only epoll can pass this test, because glommio leaks a descriptor.
        limit_locked_memory(0);
        let server = ZookeeperServer::builder().build()?;
        let before = descriptors_and_threads();
        limit(libc::RLIMIT_NOFILE, 100);
        let mut taken: Vec<_> = std::iter::from_fn(|| listener.try_clone().ok()).collect();
        let mut errors = Vec::new();
        while let Err(error) = server.start() {
            errors.push(error.to_string());
            assert!(taken.pop().is_some(), "{errors:?}");
        }
        let has_remedy =
            |error: &String| error.starts_with("cannot start the server in /") && error.contains("ulimit -n");
        assert!(errors.iter().any(has_remedy), "{errors:?}");
        drop(taken);
        server.crash();
        // The thread of one idle executor remains.
        assert_settles_at((before.0, before.1 + 1));
        Ok(())
    })
}

#[test]
fn everything_works_on_epoll() -> TestResult {
    in_child_process(|| {
        limit_locked_memory(64 << 10);
        let ensemble = Ensemble::builder(3).start()?;
        ensemble.member(0).create("/test", b"one", 1)?;
        ensemble.member(1).crash();
        ensemble.member(1).start()?;
        ensemble.election()?;
        assert_eq!(ensemble.member(1).get("/test")?.0, b"one");
        let directory = tempfile::tempdir()?;
        Storage::open(directory.path())?.create("/test", b"two", 1)?;
        let storage = Storage::open(directory.path())?;
        assert_eq!(storage.get("/test")?.0, b"two");
        assert_eq!(lockable_bytes()?, 0);
        Ok(())
    })
}

#[test]
fn an_ensemble_of_five_fits_the_usual_limit_of_locked_memory() -> TestResult {
    in_child_process(|| {
        limit_locked_memory(8 << 20);
        let ensemble = Ensemble::builder(5).start()?;
        ensemble.member(0).create("/test", b"one", 1)?;
        assert_eq!(ensemble.member(4).get("/test")?.0, b"one");
        // Some kernels do not count io_uring rings as locked memory, so the ensemble may start even if its rings exceed
        // the limit. Also check that each server's lockable memory stays within the documented size.
        let per_server = lockable_bytes()? / 5;
        if per_server == 0 {
            skip("io_uring and 8 MiB of locked memory");
        }
        assert!(per_server <= 300 << 10, "{per_server} bytes per server");
        Ok(())
    })
}

#[test]
fn a_server_beyond_the_limit_of_locked_memory_falls_back_to_epoll() -> TestResult {
    in_child_process(|| {
        limit_locked_memory(512 << 10);
        let servers = (0..20).map(|_| ZookeeperServer::builder().start()).collect::<Result<Vec<_>, _>>()?;
        servers.iter().try_for_each(|server| server.create("/test", b"", 1).map(drop))?;
        Ok(())
    })
}
