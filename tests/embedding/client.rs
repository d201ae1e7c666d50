//! The client's public API, used only through the paths that `zoo_server` exports.

use std::error::Error;
use std::fmt::Debug;
use std::time::{Duration, Instant};

use zoo_server::client::{self, AclList, CreateMode, ErrorCode, EventType, Op, Reconfig, TlsBuilder, WatcherType};
use zoo_server::{Client, ZookeeperServer};

type TestResult = Result<(), Box<dyn Error>>;

const PATIENCE: Duration = Duration::from_secs(30);

/// Fails to compile if a handle cannot be shared between threads, or if an error does not fit into `anyhow`.
const _: () = {
    const fn handle<T: Debug + Send + Sync>() {}
    const fn error<T: Error + Send + Sync + 'static>() {}
    handle::<(ZookeeperServer, zoo_server::Ensemble, zoo_server::Builder<ZookeeperServer>)>();
    handle::<(Client, client::Builder, client::Watch, client::Connector, TlsBuilder)>();
    handle::<std::sync::Mutex<zoo_server::Storage>>();
    error::<zoo_server::Error>();
    error::<zoo_server::StartError>();
    error::<zoo_server::ServerFailed>();
    error::<zoo_server::StorageError>();
    error::<zoo_server::DiskError>();
    error::<client::Error>();
    error::<client::TlsConfigError>();
};

#[test]
fn data_is_any_bytes_or_null() -> TestResult {
    let server = ZookeeperServer::builder().start()?;
    let client = server.client()?;
    client.create("/text", "one")?;
    client.set("/text", String::from("two"), None)?;
    client.multi(&[Op::create("/bytes", &vec![1, 2]), Op::create("/empty", "")])?;
    client.create_nullable("/null", None, CreateMode::Persistent, &AclList::OPEN)?;
    for (path, data) in
        [("/text", Some(&b"two"[..])), ("/bytes", Some(&[1, 2])), ("/empty", Some(&[])), ("/null", None)]
    {
        assert_eq!(client.get_nullable(path)?.0.as_deref(), data, "{path}");
    }
    let (data, _, watch) = client.get_nullable_and_watch("/null")?;
    client.delete("/null", None)?;
    assert_eq!((data, watch.recv_timeout(PATIENCE)?.kind), (None, EventType::NodeDeleted));
    Ok(())
}

#[test]
fn only_a_forced_removal_of_watches_works_without_a_server() -> TestResult {
    let server = ZookeeperServer::builder().start()?;
    let client = server.client()?;
    let (config, stat, watch) = client.config_and_watch()?;
    assert_eq!(client.config()?, (config, stat));
    let refused = client.reconfig(Reconfig::Incremental { joining: None, leaving: Some("1") }, None).unwrap_err();
    assert_eq!(refused.operation(), "reconfig");
    assert!(client.check_watches("/zookeeper/config", WatcherType::Data)?);

    server.crash();
    let error = client.remove_watches("/zookeeper/config", WatcherType::Data).unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::CONNECTION_LOSS));
    client.force_remove_watches("/zookeeper/config", WatcherType::Data)?;
    assert_eq!(watch.map(|event| event.kind).collect::<Vec<_>>(), []);
    Ok(())
}

#[test]
fn tls_errors_name_the_file_and_passwords_are_not_printed() {
    let store = |name| format!("{}/tests/data/stores/{name}", env!("CARGO_MANIFEST_DIR"));
    let tls = TlsBuilder::new().ca_file(store("ca.pem")).certificate_file(store("client.pem"));
    tls.clone().property("zookeeper.client.secure", "false").build().expect("good files");
    let error = tls.clone().ca_file(store("none.pem")).build().expect_err("no such file").to_string();
    assert!(error.starts_with("ssl.trustStore.location: ") && error.contains("none.pem"), "{error}");
    assert!(!format!("{:?}", tls.property("ssl.keyStore.password", "secret")).contains("secret"));
}

#[test]
fn missing_ancestors_are_created() -> TestResult {
    let server = ZookeeperServer::builder().start()?;
    let client = server.client()?;
    client.create("/a", "kept")?;
    for path in ["/a/b/c", "/a/b/c", "/"] {
        client.create_all(path)?;
    }
    assert!(client.create_all("/a/x/../y").is_err());
    assert_eq!(client.descendants("/a")?, ["/a/b", "/a/b/c"]);
    assert_eq!(client.get("/a")?.0, b"kept");
    Ok(())
}

#[test]
fn a_lock_has_one_holder_at_a_time() -> TestResult {
    let server = ZookeeperServer::builder().start()?;
    let (one, other) = (server.client()?, server.client()?);
    let first = one.lock("/locks/a")?;
    assert!(other.lock_while("/locks/a", || false)?.is_none());
    assert_eq!(other.ephemerals("/")?, [""; 0]);

    // The first holder leaves while the second one waits.
    let (token, mut first, start) = (first.token(), Some(first), Instant::now());
    let second =
        other.lock_while("/locks/a", || first.take().is_some() || start.elapsed() < PATIENCE)?.expect("its turn");
    assert!(first.is_none() && second.token() > token);
    second.confirm()?;
    one.delete(&second.paths()[1], None)?;
    assert!(second.confirm().is_err());
    drop(second);
    assert_eq!(other.ephemerals("/")?, [""; 0]);
    Ok(())
}

#[test]
fn a_lock_that_cannot_work_is_an_error() -> TestResult {
    let server = ZookeeperServer::builder().start()?;
    let client = server.client()?;
    let (counting, last) = ("/used/zoo-server-extract", i32::MAX.to_string());
    client.multi(&[Op::create("/used", ""), Op::create(counting, &last), Op::delete(counting, None)])?;
    client.create_with("/closed", "", CreateMode::Persistent, &AclList::READ_ONLY)?;
    for path in ["relative", "/closed", "/used"] {
        assert!(client.lock(path).is_err(), "{path}");
    }
    assert_eq!(client.ephemerals("/")?, [""; 0]);
    assert!(Client::connect(&format!("{}/none", server.connect_string()))?.lock("/a").is_err());
    Ok(())
}

#[test]
fn subtrees_are_listed_and_deleted_at_once_or_in_batches() -> TestResult {
    // Long names take a refused recursive delete and four batches, in which each delete has a check.
    for (name_len, transactions) in [(4, 1), (800, 5)] {
        let server = ZookeeperServer::builder().start()?;
        let client = server.client()?;
        for (path, data) in [("/a", "first"), ("/a", "second"), ("/a/b", ""), ("/a/b/c", "")] {
            client.create_if_absent(path, data)?;
        }
        assert_eq!(client.get("/a")?.0, b"first");
        assert_eq!(client.descendants("/a")?, ["/a/b", "/a/b/c"]);
        let missing = client.multi_read(&[client::ReadOp::Get("/none"), client::ReadOp::Children("/none")])?;
        assert_eq!(missing, vec![client::MultiOutcome::Failed(ErrorCode::NO_NODE); 2]);

        let paths: Vec<_> = (0..1500).map(|number| format!("/a/{number:0name_len$}")).collect();
        for paths in paths.chunks(500) {
            client.multi(&Vec::from_iter(paths.iter().map(|path| Op::create(path, ""))))?;
        }
        let before = client.get("/a")?.1.pzxid;
        client.delete_recursive("/a")?;
        assert_eq!(client.get("/")?.1.pzxid.0 - before.0, transactions);
        client.delete_recursive("/a")?;

        // Keeper's operation refuses this znode, but an ordinary delete does not.
        client.create_with("/a", "", CreateMode::Persistent, &AclList::READ_ONLY)?;
        client.delete_recursive("/a")?;
        assert_eq!(client.exists("/a")?, None);
    }
    Ok(())
}
