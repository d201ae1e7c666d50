//! Tests of loading a whole configuration from its sources.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

use tempfile::TempDir;
use zoo_core::pipeline::auth::DigestAlgorithm;
use zoo_runtime::admin::{FourLetterCommand, Whitelist};
use zoo_runtime::server::options::EnsembleOptions;

use super::*;
use crate::config::*;

thread_local! {
    /// The keys that the last successful `assemble` on this thread looked up.
    pub(super) static READ: RefCell<BTreeSet<&'static str>> = const { RefCell::new(BTreeSet::new()) };
}

/// A temporary folder that contains a zoo.cfg. `Zoo::new` takes the text of that file, and replaces `DIR` in it with
/// the folder's path.
struct Zoo {
    dir: TempDir,
}

impl Zoo {
    fn new(text: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let text = text.replace("DIR", &dir.path().display().to_string());
        fs::write(dir.path().join("zoo.cfg"), text).unwrap();
        Self { dir }
    }

    fn file(self, name: &str, text: &str) -> Self {
        fs::write(self.dir.path().join(name), text).unwrap();
        self
    }

    fn load_with(&self, overrides: &[(&str, &str)]) -> Result<Config, ConfigError> {
        let overrides: Vec<_> = overrides.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        let machine = Machine::with_cores([0, 1, 2, 3]);
        load(&Source::File(self.dir.path().join("zoo.cfg")), &overrides, &machine)
    }

    fn load(&self) -> Result<Config, ConfigError> {
        self.load_with(&[])
    }

    /// The error message, with the folder's path removed.
    fn error(&self) -> String {
        self.load().unwrap_err().to_string().replace(&format!("{}/", self.dir.path().display()), "")
    }
}

/// A standalone configuration with these additional lines.
fn with(lines: &str) -> Zoo {
    Zoo::new(&format!("dataDir=DIR/data\nclientPort=2181\n{lines}\n"))
}

fn shown(address: Option<SocketAddr>) -> String {
    Listen::from(address.unwrap()).to_string()
}

fn notices(config: &Config) -> String {
    config.notices.lines().join("\n")
}

#[test]
fn defaults_apply_without_a_configuration_file() {
    let config = load(&Source::Default, &[], &Machine::with_cores([0, 1])).unwrap();
    assert_eq!(shown(config.server.listen), "127.0.0.1:2181");
    assert_eq!(config.folders.data_dir, std::env::current_dir().unwrap().join("data"));
    assert_eq!(config.server.connections_per_address_max, 60);
    assert_eq!(notices(&config), "");
}

#[test]
fn apaches_sample_file() {
    let config = Zoo::new(
        "# The number of milliseconds of each tick\ntickTime=2000\ninitLimit=10\nsyncLimit=5\ndataDir=DIR/data\n\
         clientPort=2181\n#maxClientCnxns=60\n",
    )
    .load()
    .unwrap();
    let Options { pipeline, listen, .. } = &config.server;
    assert_eq!((pipeline.session_timeout_min_ms, pipeline.session_timeout_max_ms), (4000, 40_000));
    assert_eq!(shown(*listen), "*:2181");
    assert!(config.quorum.is_none());
    assert_eq!(notices(&config), "", "nothing to complain about");
}

/// An embedded server starts from the defaults of the modules, and they must agree with the declared ones.
#[test]
fn the_declared_defaults_are_those_of_the_modules() {
    let Config { server, folders, .. } = with("tickTime=2000").load().unwrap();
    let plain = Options::in_folder(&folders.layout().snapshots);
    let text = |Options {
                    rules,
                    storage,
                    sync_warning,
                    session_keys,
                    listen_backlog,
                    replica,
                    shard,
                    pipeline,
                    ..
                }: &Options| {
        let replica = (replica.snapshot_txns_max, replica.snapshot_bytes_max, replica.container_check_interval_ms);
        let core = (shard.core.frame_bytes_max, shard.core.multi_read, shard.core.share_bytes, &shard.core.auth);
        let pipeline = (pipeline.keeper_extensions, pipeline.close_session_txn, pipeline.session_timeout_max_ms);
        let storage = (storage.segment_len, storage.record_len_max, storage.force_sync, storage.snapshots_retained);
        format!("{:#?}", (rules, storage, sync_warning, session_keys, listen_backlog, replica, core, pipeline))
    };
    assert_eq!(text(&server), text(&plain));
    assert_eq!((server.log_folder, server.server_id), (plain.log_folder, ServerId(1)));
    assert!(
        server.shard.whitelist.allows(FourLetterCommand::Srvr)
            && !server.shard.whitelist.allows(FourLetterCommand::Stat)
    );
    assert_eq!((server.cores.shards, server.cores.replica), (vec![Some(2), Some(3)], Some(0)));
    assert_eq!(server.shard.info.about.conf.listen_backlog, -1);
}

#[test]
fn every_supported_key_takes_effect() {
    let zoo = with(
        "dataLogDir=DIR/log\ntickTime=100\nminSessionTimeout=300\nmaxSessionTimeout=-1\nmaxClientCnxns=7\n\
         clientPortListenBacklog=9\nmaxCnxns=8\nnio.sessionlessCnxnTimeout=500\n\
         jute.maxbuffer=0x1000\n4lw.commands.whitelist=stat, ruok\nskipACL=yes\n\
         DigestAuthenticationProvider.enabled=false\n\
         DigestAuthenticationProvider.digestAlg=sha-256\nDigestAuthenticationProvider.superDigest=super:xyz=\n\
         extendedTypesEnabled=true\nemulate353TTLNodes=true\nreconfigEnabled=true\nenforceQuota=true\ndigest.enabled=false\ncloseSessionTxn.enabled=false\n\
         znode.container.checkIntervalMs=11\nznode.container.maxPerMinute=12\n\
         zookeeper.znode.container.maxNeverUsedIntervalMs=13\ndatadir.autocreate=false\nforceSync=no\nfsync.warningthresholdms=14\n\
         snapCount=15\nsnapshot.trust.empty=true\nsnapSizeLimitInKb=16\npreAllocSize=128\ntxnLogSizeLimitInKb=1700\n\
         autopurge.snapRetainCount=5\nautopurge.purgeInterval=2\nreadonlymode.enabled=true\nzoo.shards=2\n\
         zoo.shard.cores=2-3\nzoo.replica.core=1\nzoo.log.core=0\nzoo.scrub.interval=1d\nzoo.pin=auto\nzoo.io=epoll\nzoo.sessionPasswords=apache\n\
         enforce.auth.enabled=true\nenforce.auth.schemes=digest, ip",
    );
    let server = zoo.load().unwrap().server;
    let Options { pipeline, replica, storage, rules, cores, tree, .. } = &server;
    let (shard, auth) = (&server.shard.core, &pipeline.auth);
    assert_eq!((shard.tick_ms, pipeline.session_timeout_min_ms, pipeline.session_timeout_max_ms), (100, 300, 2000));
    assert_eq!((server.listen_backlog, server.connections_per_address_max, server.connections_max), (9, 7, 8));
    assert_eq!((shard.frame_bytes_max, shard.sessionless_timeout.as_millis(), server.session_keys), (4096, 500, false));
    assert_eq!(server.shard.whitelist, Whitelist::parse(Some("stat,ruok,isro"), false));
    assert_eq!(shard.enforced_schemes, BTreeSet::from(["digest".to_owned(), "ip".to_owned()]));
    assert_eq!((auth.skip_acl, auth.digest_enabled, auth.digest_algorithm), (true, false, DigestAlgorithm::Sha256));
    assert_eq!((auth.super_digest.as_deref(), auth), (Some("super:xyz="), &shard.auth));
    assert!(pipeline.extended_types && tree.owners.emulate_353 && pipeline.reconfig_enabled && pipeline.enforce_quota);
    assert!(!tree.digest_enabled && !pipeline.close_session_txn);
    let containers = (replica.container_check_interval_ms, replica.containers_per_minute_max);
    assert_eq!((containers, pipeline.container_never_used_max_ms), ((11, 12), 13));
    assert_eq!(server.log_folder, zoo.dir.path().join("log/zoo-1"));
    assert_eq!(server.shard.info.about.conf.data_log_dir, server.log_folder.display().to_string());
    assert!(!rules.creates_folders && rules.trusts_empty_snapshot && !storage.force_sync);
    assert_eq!(
        (server.sync_warning.as_millis(), replica.snapshot_txns_max, replica.snapshot_bytes_max),
        (14, Some(15), 16 << 10)
    );
    assert_eq!((storage.scrub_interval, storage.snapshots_retained), (Some(Duration::from_hours(24)), 5));
    assert_eq!((&cores.shards, cores.replica, cores.log), (&vec![Some(2), Some(3)], Some(1), Some(0)));
    assert_eq!(replica.shards, 2);
    let large = with("jute.maxbuffer=20000000").load().unwrap().server.storage;
    assert!(large.record_len_max == 40_000_000 && large.segment_len == 64 << 20, "the limit makes no segment longer");
}

#[test]
fn list_of_supported_keys_matches_the_keys_that_are_read() {
    with("dynamicConfigFile=DIR/members.0").file("members.0", "").load().unwrap();
    let declared = keys::DECLARED.iter().filter(|key| key.family().is_none()).map(|key| key.name);
    assert_eq!(READ.take(), declared.collect());
}

#[test]
fn file_with_bom_and_crlf_is_accepted() {
    let config = Zoo::new("\u{feff}dataDir=DIR\r\nclientPort=7\r\n# x\r\ntickTime = 500 \r\n").load().unwrap();
    assert_eq!((config.server.listen.unwrap().port(), config.server.shard.core.tick_ms), (7, 500));
    assert_eq!(notices(&config), "");
}

#[test]
fn errors_include_location_and_cause() {
    for (text, words) in [
        ("clientPort=2181", "zoo.cfg: dataDir: is not set; set it to the folder for the data: dataDir=/var/lib/zoo"),
        ("dataDir=DIR", "zoo.cfg: clientPort: is not set, so no client could connect; set it: clientPort=2181"),
        ("dataDir=DIR\nsecureClientPort=2281", "zoo.cfg:2: secureClientPort: TLS needs a private key"),
        ("dataDir=DIR\nclientPort=x", "zoo.cfg:2: clientPort: \"x\" is not a whole number; use a TCP port"),
        ("dataDir=DIR\nclientPort=65536", "zoo.cfg:2: clientPort: 65536 is not a TCP port"),
        ("dataDir=DIR\nclientPortAddress=::1", "zoo.cfg:2: clientPortAddress: is set but clientPort is not"),
        ("dataDir=DIR\nclientPort=1\nclientPortAddress=300.1.1.1", "\"300.1.1.1\" is not an address"),
        ("dataDir=DIR\nclientPort=1\ntickTime=0", "zoo.cfg:3: tickTime: 0 is not a positive duration"),
        ("dataDir=DIR\nclientPort=1\ntickTime=-5", "-5 is not a positive duration"),
        (
            "dataDir=DIR\nclientPort=1\nminSessionTimeout=9\nmaxSessionTimeout=8",
            "zoo.cfg:3: minSessionTimeout: minSessionTimeout (9 ms) is larger than maxSessionTimeout (8 ms)",
        ),
        (
            "dataDir=DIR\nclientPort=1\ntickTime=2000\nmaxSessionTimeout=3000",
            "zoo.cfg:4: maxSessionTimeout: minSessionTimeout (4000 ms) is larger than maxSessionTimeout (3000 ms)",
        ),
        ("dataDir=DIR\nclientPort=1\nelectionAlg=0", "zoo.cfg:3: electionAlg: 0 is not supported"),
        ("dataDir=DIR\nclientPort=1\npeerType=voter", "zoo.cfg:3: peerType: \"voter\" is not a role"),
        ("dataDir=DIR\nclientPort=1\nreconfigEnabled=yes", "\"yes\" is neither true nor false"),
        ("dataDir=DIR\nclientPort=1\nautopurge.purgeInterval=", "autopurge.purgeInterval: \"\" is not an interval"),
        ("dataDir=DIR\nclientPort=1\nx=\\uZZZZ", "zoo.cfg:3: a \\u that is not followed by four"),
        ("dataDir=DIR\nclientPort=1\njute.maxbuffer=0", "jute.maxbuffer: 0 bytes are too few"),
        ("dataDir=DIR\nclientPort=1\nDigestAuthenticationProvider.digestAlg=MD2", "\"MD2\" is not a supported digest"),
        ("dataDir=DIR\nclientPort=1\nzoo.shards=0", "zoo.cfg:3: zoo.shards: 0 is not between 1 and 256"),
        ("dataDir=DIR\nclientPort=1\nzoo.shard.cores=a", "zoo.cfg:3: zoo.shard.cores: \"a\" is not a list of cores"),
        ("dataDir=DIR\nclientPort=1\nzoo.log.core=7", "zoo.cfg:3: zoo.log.core: this process may not run on core 7"),
        (
            "dataDir=DIR\nclientPort=1\nenforce.auth.enabled=true",
            "zoo.cfg:3: enforce.auth.enabled: is true while enforce.auth.schemes is not set",
        ),
        (
            "dataDir=DIR\nclientPort=1\nenforce.auth.enabled=true\nenforce.auth.schemes=digest,sasl",
            "zoo.cfg:4: enforce.auth.schemes: this server does not have the authentication scheme \"sasl\"",
        ),
        (
            "dataDir=DIR\nclientPort=1\nsessionRequireClientSASLAuth=true",
            "zoo.cfg:3: sessionRequireClientSASLAuth: the authentication scheme sasl is not set up",
        ),
        ("dataDir=DIR\nclientPort=1\nquorum.auth.serverRequireSasl=true", "while quorum.auth.enableSasl is not"),
    ] {
        let error = Zoo::new(text).error();
        assert!(error.contains(words), "{text:?}: {error}");
    }
    let error = load(&Source::File("/nowhere/zoo.cfg".into()), &[], &Machine::with_cores([0])).unwrap_err();
    assert_eq!(error.kind, ErrorKind::Unreadable);
    assert!(error.to_string().starts_with("/nowhere/zoo.cfg: cannot be read:"), "{error}");
}

#[test]
fn last_value_wins_and_the_command_line_overrides_the_file() {
    let zoo = with("snapCount=5\nzookeeper.snapCount=6\n");
    assert_eq!(zoo.load().unwrap().server.replica.snapshot_txns_max, Some(6));
    let config = zoo.load_with(&[("snapCount", "7"), ("zookeeper.clientPort", "9")]).unwrap();
    assert_eq!((config.server.replica.snapshot_txns_max, config.server.listen.unwrap().port()), (Some(7), 9));
    let error = zoo.load_with(&[("tickTime", "x")]).unwrap_err();
    assert_eq!(error.place, Some(Location::CommandLine));
}

#[test]
fn out_of_range_values_are_adjusted_as_in_apache() {
    let config =
        with("autopurge.snapRetainCount=1\nautopurge.purgeInterval=0\nsnapCount=1\nmaxCnxns=-4\nmaxClientCnxns=0\nforceSync=NO")
            .load()
            .unwrap();
    let server = &config.server;
    assert_eq!((server.storage.snapshots_retained, server.replica.snapshot_txns_max), (0, Some(2)));
    assert_eq!((server.connections_max, server.connections_per_address_max), (0, 0));
    assert!(server.storage.force_sync, "only lowercase no disables forceSync");
    let notices = notices(&config);
    assert!(notices.contains("zoo.cfg:3: autopurge.snapRetainCount: must be at least 3"), "{notices}");
    assert!(notices.contains("zoo.cfg:5: snapCount: must be at least 2"), "{notices}");
    let segment = |lines: &str| with(lines).load().unwrap().server.storage.segment_len;
    assert_eq!(segment("preAllocSize=100000\ntxnLogSizeLimitInKb=80000"), 80_000 << 10);
    assert_eq!(segment("preAllocSize=100000\ntxnLogSizeLimitInKb=8"), segment("preAllocSize=-1"));
    assert_eq!(segment("preAllocSize=99999999"), 1 << 30);
}

#[test]
fn ignored_keys_are_reported_once() {
    let config = with(
        "syncEnabled=false\nobserverMasterPort=9090\nleaderServes=yes\ncommitLogCount=5\nflushDelay=1\n\
         snapcount=5\nnoSuchKey=1\nfips-mode=true\nforceSync=no\nsslQuorum=true\ncontrollerPort=7000\n\
         client.secure=false",
    )
    .load()
    .unwrap();
    let lines: Vec<_> = config.notices.lines().iter().map(|line| line.rsplit('/').next().unwrap().to_owned()).collect();
    assert_eq!(
        lines,
        [
            "zoo.cfg:11: forceSync: writes are acknowledged before they are durable: a power failure loses acknowledged \
             writes",
            "ignored, this server does not provide this protection: fips-mode",
            "ignored, not supported yet: controllerPort",
            "ignored on a standalone server: commitLogCount, leaderServes, observerMasterPort, sslQuorum",
            "zoo.cfg:3: syncEnabled: ignored, an observer always writes a log and snapshots, as a voter does",
            "ignored, does not apply to this server: flushDelay",
            "zoo.cfg:8: snapcount: ignored, unknown key; did you mean snapCount?",
            "ignored, unknown key: noSuchKey",
        ]
    );
    assert!(config.notices.is_unprotected());
}

#[test]
fn single_server_line_runs_standalone() {
    let zoo = Zoo::new("dataDir=DIR\nserver.1=localhost:2888:3888;127.0.0.1:2345\n").file("myid", "1\n");
    let config = zoo.load().unwrap();
    assert!(config.quorum.is_none());
    assert_eq!(config.my_id, Some(1));
    assert_eq!(shown(config.server.listen), "127.0.0.1:2345");
    assert!(notices(&config).contains("server.1: only one participant: running standalone"));

    let both = |lines: &str| {
        Zoo::new(&format!("dataDir=DIR\nserver.1=localhost:2888:3888;2345\n{lines}")).file("myid", "1").load()
    };
    assert_eq!(both("clientPort=2345").map(|config| shown(config.server.listen)).unwrap(), "*:2345");
    let error = both("clientPort=2346").unwrap_err();
    assert_eq!(error.kind, ErrorKind::Conflict);
    assert!(error.to_string().contains("*:2345 differs from *:2346"), "{error}");
    // Without `myid`, the server cannot tell that the `server.1` line is its own, so it has no client port.
    assert!(Zoo::new("dataDir=DIR\nserver.1=localhost:2888:3888;2345").load().is_err());
}

#[test]
fn the_own_line_opens_the_tls_port() {
    let stores = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/data/stores");
    let tls = format!("ssl.keyStore.location={stores}/server.pem\nssl.clientAuth=none");
    let load = |plain: &str, lines: &str| {
        let text = format!("dataDir=DIR\nserver.1=localhost:2888:3888;{plain};127.0.0.1:2282\n{lines}");
        Zoo::new(&text).file("myid", "1").load().map_err(|error| error.to_string())
    };
    for (plain, port) in [("2181", ""), ("", ""), ("", "secureClientPort=2282")] {
        let server = load(plain, &format!("{tls}\n{port}")).unwrap().server;
        assert_eq!((shown(server.secure_listen), server.listen.is_none()), ("127.0.0.1:2282".into(), plain.is_empty()));
        assert!(server.shard.tls.is_some() && server.pipeline.auth.x509);
    }
    let error = load("2181", &format!("{tls}\nsecureClientPort=2281")).unwrap_err();
    assert!(error.contains("127.0.0.1:2282 differs from *:2281 of secureClientPort"), "{error}");
    let keyless = load("2181", "").unwrap();
    assert!(
        keyless.server.secure_listen.is_none() && notices(&keyless).contains("server.1: its TLS address is ignored")
    );
    assert!(load("", "").unwrap_err().contains("server.1: TLS needs a private key"));
}

#[test]
fn the_tls_address_in_a_dynamic_file_wins() {
    let stores = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/data/stores");
    let tls = format!("ssl.keyStore.location={stores}/server.pem\nssl.clientAuth=none");
    for (port, is_ignored) in [(2281, true), (2282, false)] {
        let zoo = Zoo::new(&format!("dataDir=DIR\ndynamicConfigFile=DIR/members\nsecureClientPort={port}\n{tls}"));
        let zoo = zoo.file("myid", "1").file("members", "server.1=localhost:2888:3888;2181;127.0.0.1:2282");
        let config = zoo.load().unwrap();
        assert_eq!(shown(config.server.secure_listen), "127.0.0.1:2282");
        assert_eq!(notices(&config).contains("secureClientPort: ignored, because the dynamic"), is_ignored);
    }
}

#[test]
fn stores_for_a_later_tls_port_do_not_prevent_the_start() {
    let stores = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/data/stores");
    let load = |file: &str, reconfig: bool| {
        let keys = format!("reconfigEnabled={reconfig}\nssl.keyStore.location={stores}/{file}\nssl.clientAuth=none");
        let text = format!("dataDir=DIR\nclientPort=2181\ninitLimit=10\nsyncLimit=5\n{THREE}{keys}");
        Zoo::new(&text).file("myid", "1").load().unwrap()
    };
    assert!(load("server.pem", true).server.shard.tls.is_some());
    assert!(load("server.pem", false).server.shard.tls.is_none());
    let text = notices(&load("missing.pem", true));
    assert!(text.contains("a reconfiguration cannot add a TLS port") && text.contains("missing.pem"), "{text}");
}

#[test]
fn members_with_the_prefix_of_flags_get_a_notice() {
    let config = Zoo::new("dataDir=DIR\nclientPort=2181\nzookeeper.server.1=localhost:2888:3888").load().unwrap();
    assert!(notices(&config).contains("zookeeper.server.1: ignored, as in Apache's server"), "{}", notices(&config));
}

const THREE: &str = "server.1=a:2888:3888\nserver.2=b:2888:3888\nserver.3=c:2888:3888:observer\n";

#[test]
fn complete_ensemble_configuration_is_loaded() {
    let zoo = with(&format!("initLimit=10\nsyncLimit=5\nlocalSessionsEnabled=true\npeerType=observer\n{THREE}"));
    fs::create_dir(zoo.dir.path().join("data")).unwrap();
    assert!(zoo.error().contains("an ensemble needs the file myid"), "{}", zoo.error());
    let zoo = zoo.file("data/myid", "2");
    let config = zoo.load().unwrap();
    let quorum = config.quorum.as_ref().unwrap();
    let EnsembleOptions { replica, peers, .. } = config.server.ensemble.as_ref().unwrap();
    assert_eq!((config.server.server_id, replica.zab.init_limit, replica.zab.sync_limit), (ServerId(2), 10, 5));
    assert_eq!((quorum.ensemble.participants().count(), quorum.ensemble.observers().count()), (2, 1));
    assert!(replica.local_sessions && quorum.own.is_participant());
    assert!(notices(&config).contains("peerType: ignored, this server's server.N line sets a different role"));
    let times = [peers.connect_timeout, peers.handshake_timeout, peers.dial_pause, peers.dial_budget];
    assert_eq!((times.map(|time| time.as_millis()), peers.bind_tries_max), ([5000, 15_000, 100, 30_000], 3));
    assert_eq!((replica.notification_min_ms, replica.notification_max_ms, replica.history.count_min), (200, 60_000, 1));
    assert!(config.server.shard.core.leader_serves && config.server.rules.may_start_empty && !peers.listen_on_all);
    let conf = config.server.shard.info.about.conf.member.as_ref().unwrap();
    assert_eq!((conf.quorum_port, conf.election_port, conf.init_limit), (2888, 3888, 10));
}

/// The configuration of ensemble member `my_id`, with `lines` added to zoo.cfg.
fn member(my_id: &str, lines: &str) -> Zoo {
    let zoo = with(&format!("initLimit=10\nsyncLimit=5\n{THREE}{lines}"));
    fs::create_dir(zoo.dir.path().join("data")).unwrap();
    zoo.file("data/myid", my_id)
}

#[test]
fn members_on_one_host_are_not_pinned() {
    for (own, other, is_pinned) in
        [("a", "b", true), ("0.0.0.0", "b", true), ("a", "a", false), ("127.0.0.1", "127.0.0.2", false)]
    {
        let zoo = with(&format!("initLimit=10\nsyncLimit=5\nserver.1={own}:2888:3888\nserver.2={other}:2889:3889\n"));
        fs::create_dir(zoo.dir.path().join("data")).unwrap();
        assert_eq!(zoo.file("data/myid", "1").load().unwrap().server.cores.log.is_some(), is_pinned, "{own}, {other}");
    }
}

#[test]
fn exposed_quorum_and_election_ports_are_detected() {
    let ports = |hosts: &str, lines: &str| {
        let members = format!("server.1={hosts}:2888:3888\nserver.2=b:2888:3888\n");
        let zoo = with(&format!("initLimit=10\nsyncLimit=5\n{members}{lines}"));
        fs::create_dir(zoo.dir.path().join("data")).unwrap();
        zoo.file("data/myid", "1").load().unwrap().server.ensemble.unwrap().peers.exposed_ports()
    };
    assert_eq!(ports("zk1", ""), [2888, 3888]);
    assert_eq!(ports("0.0.0.0", ""), [2888, 3888]);
    for loopback in ["127.0.0.1", "localhost", "[::1]", "[::1%lo]"] {
        assert_eq!(ports(loopback, ""), [0; 0], "{loopback}");
        assert_eq!(ports(loopback, "quorumListenOnAllIPs=true\n"), [2888, 3888], "{loopback}");
    }
}

#[test]
fn the_failover_limit_is_off_or_long_enough_for_a_busy_machine() {
    let limit =
        |lines| member("1", lines).load().ok().map(|config| config.server.ensemble.unwrap().replica.zab.failover_ms);
    assert_eq!(
        ["", "zoo.failover=0", "zoo.failover=250", "zoo.failover=2s"].map(limit),
        [1000, 0, 250, 2000].map(Some)
    );
    assert_eq!(["zoo.failover=20", "zoo.failover=2m", "zoo.failover=on"].map(limit), [None; 3]);
}

#[test]
fn ensemble_keys_take_effect() {
    let lines = "cnxTimeout=7\nquorumCnxnTimeoutMs=8\nelectionPortBindRetry=0\nfastleader.minNotificationInterval=9\n\
                 zookeeper.fastleader.maxNotificationInterval=10\nleaderServes=no\nquorumListenOnAllIPs=true\n\
                 leaderConnectDelayDuringRetryMs=11\nleader.maxTimeToWaitForEpoch=12\ncommitLogCount=5000\n\
                 db.autocreate=false\nmultiAddress.enabled=true\nconnectToLearnerMasterLimit=13\n";
    let config = member("3", lines).load().unwrap();
    assert_eq!(notices(&config), "");
    let EnsembleOptions { replica, peers, .. } = config.server.ensemble.unwrap();
    let times = [peers.connect_timeout, peers.handshake_timeout, peers.dial_pause, peers.dial_budget];
    assert_eq!((times.map(|time| time.as_millis()), peers.bind_tries_max), ([7, 8, 11, 39_000], 0));
    assert_eq!((replica.notification_min_ms, replica.notification_max_ms, replica.history.count_min), (9, 10, 5000));
    assert!(!config.server.shard.core.leader_serves && !config.server.rules.may_start_empty && peers.listen_on_all);
    assert!(peers.multi_address && replica.zab.epoch_wait_max_ms == Some(12) && !peers.own.unwrap().is_participant());

    let alone = with("leaderServes=no\ncnxTimeout=7").load().unwrap();
    assert!(
        notices(&alone).contains("ignored on a standalone server: cnxTimeout, leaderServes"),
        "{}",
        notices(&alone)
    );
}

#[test]
fn unsafe_or_unsupported_ensemble_settings_are_rejected() {
    for (my_id, lines, words) in [
        ("4", "", "myid is 4, but no server.N line"),
        ("1", "sslQuorum=true", "sslQuorum: TLS needs a private key"),
        ("1", "quorum.auth.enableSasl=true", "quorum.auth.enableSasl: needs a JAAS file"),
        ("1", "oraclePath=/o", "oraclePath: is not supported"),
        ("1", "electionAlg=1", "1 is not supported"),
    ] {
        let error = member(my_id, lines).error();
        assert!(error.contains(words), "{lines:?}: {error}");
    }
}

#[test]
fn invalid_ensemble_configurations_are_rejected() {
    for (lines, words) in [
        (THREE, "an ensemble needs initLimit"),
        ("initLimit=1\nserver.1=a:1:2\nserver.2=b:1:2", "an ensemble needs syncLimit"),
        ("server.1=a:1:2\nserver.2=b:1:2:observer", "observers without a quorum"),
        ("server.1=a:1:2:observer", "observers without a quorum"),
        ("standaloneEnabled=false", "standaloneEnabled=false without a participant"),
        ("standaloneEnabled=false\nserver.1=a:1:2", "an ensemble needs initLimit"),
        ("server.1=a:1", "zoo.cfg:3: server.1: \"a:1\" does not have the form"),
    ] {
        let error = with(lines).error();
        assert!(error.contains(words), "{lines:?}: {error}");
    }
}

#[test]
fn a_dynamic_configuration_file() {
    let zoo =
        Zoo::new("dataDir=DIR\nclientPort=2181\ninitLimit=1\nsyncLimit=1\ndynamicConfigFile=DIR/zoo.cfg.dynamic.1a\n")
            .file("myid", "1")
            .file("zoo.cfg.dynamic.1a", "server.1=a:1:2;2181\nserver.2=b:1:2;2181\n");
    let quorum = zoo.load().unwrap().quorum.unwrap();
    assert_eq!((quorum.ensemble.version, quorum.ensemble.members.len()), (0x1a, 2));

    let zoo = zoo.file("zoo.cfg.dynamic.1a", "server.1=a:1:2\ntickTime=5");
    assert!(zoo.error().contains("zoo.cfg.dynamic.1a:2: tickTime: does not belong"), "{}", zoo.error());
    let zoo = zoo.file("zoo.cfg.dynamic.1a", "version=5");
    assert!(zoo.error().contains("version: does not belong"), "{}", zoo.error());
    let both = with("server.1=a:1:2\ndynamicConfigFile=DIR/nothing");
    assert!(
        both.error().contains("zoo.cfg:3: server.1: cannot be combined with dynamicConfigFile"),
        "{}",
        both.error()
    );
    let missing = with("dynamicConfigFile=DIR/nothing");
    assert!(missing.error().contains("nothing: cannot be read"), "{}", missing.error());
}

#[test]
fn newest_membership_is_used_from_any_file() {
    let dynamic = |version: &str, servers: &str| (format!("data/zoo.cfg.dynamic.{version}"), servers.to_owned());
    let load = |lines: &str, files: &[(String, String)]| {
        let zoo = member("2", &format!("reconfigEnabled=true\n{lines}"));
        let zoo = files.iter().fold(zoo, |zoo, (name, text)| zoo.file(name, text));
        let config = zoo.load().unwrap();
        (notices(&config), config.server.listen.unwrap().port(), config.quorum.unwrap())
    };
    // If zoo.cfg is not writable, a reconfiguration saves the members in `dataDir`, in files like the ones below. The
    // client port in such a file overrides the one in zoo.cfg.
    let recorded: String = THREE.lines().map(|line| format!("\n# in zoo.cfg: {line}")).collect();
    let newest = format!("server.1=a:1:2\nserver.2=b:1:2;127.0.0.1:2999{recorded}");
    let saved = [dynamic("5", "server.2=b:1:2;1.1.1.1:2999"), dynamic("1a", &newest)];
    let (notices, port, quorum) = load("", &saved);
    assert_eq!((quorum.ensemble.version, quorum.ensemble.members.len(), port), (0x1a, 2, 2999));
    assert!(notices.contains("zoo.cfg.dynamic.1a: server.N: the server uses the members in this file"), "{notices}");
    // With `version=1a`, zoo.cfg is as new as the newest saved file, so the members in zoo.cfg are used.
    let (notices, port, quorum) = load("version=1a", &saved);
    assert_eq!((quorum.ensemble.version, quorum.ensemble.members.len(), port), (0x1a, 3, 2181));
    assert_eq!(notices, "");
    // zoo.cfg has no version yet, but a `.next` file already holds a proposed configuration.
    let next = |text: &str| ("zoo.cfg.dynamic.next".to_owned(), text.to_owned());
    let (_, _, quorum) = load("", &[next(&format!("server.2=b:1:2\nserver.4=d:1:2\nversion=7{recorded}"))]);
    assert_eq!((quorum.ensemble.version, quorum.last_seen.unwrap().version), (0, 7));
    let (notices, _, quorum) = load("", &[next("server.2=b:1:2\nserver.4=d:1:2\nversion=7")]);
    assert!(quorum.last_seen.is_none() && notices.contains("next: server.N: ignored"), "Apache's file: {notices}");
    let (_, _, quorum) = load("version=7", &[next("server.2=b:1:2\nserver.4=d:1:2\nversion=7")]);
    assert_eq!(quorum.last_seen, None, "the proposed configuration is already active");
    // Old Apache servers can leave behind a `.next` file that does not come from a reconfiguration. The version in such
    // a file is a zxid with counter 0. If zoo.cfg has no version, this server ignores the file. Otherwise the file
    // counts as a proposed configuration.
    let (_, _, quorum) = load("", &[next("server.2=b:1:2\nserver.4=d:1:2\nversion=500000000")]);
    assert_eq!(quorum.last_seen, None, "the .next file does not come from a reconfiguration");
    let (_, _, quorum) = load("version=100000000", &[next("server.2=b:1:2\nserver.4=d:1:2\nversion=500000000")]);
    assert_eq!(quorum.last_seen.unwrap().version, 0x5_0000_0000);
}

#[test]
fn without_reconfig_enabled_membership_comes_from_zoo_cfg() {
    let zoo = member("2", "")
        .file("data/zoo.cfg.dynamic.1a", "server.1=a:1:2\nserver.2=b:1:2")
        .file("data/zoo.cfg.dynamic.next", "server.2=b:1:2\nversion=1b")
        .file("zoo.cfg.dynamic.next", "server.2=b:1:2\nversion=1b");
    let config = zoo.load().unwrap();
    assert!(notices(&config).contains("ignored because reconfigEnabled is false"), "{}", notices(&config));
    let quorum = config.quorum.unwrap();
    assert_eq!((quorum.ensemble.version, quorum.ensemble.members.len(), quorum.last_seen), (0, 3, None));
}

/// A server that is joining an ensemble must not run standalone, even if the configuration lists only one member. The
/// joining server holds a copy of the ensemble's data. In standalone mode, clients could change that copy without the
/// ensemble knowing.
#[test]
fn joining_server_does_not_run_standalone() {
    let text =
        "dataDir=DIR\ninitLimit=1\nsyncLimit=1\ndynamicConfigFile=DIR/zoo.cfg.dynamic.1a\nreconfigEnabled=true\n";
    let one = "server.1=a:1:2;2181\n";
    let joins = format!("{one}# not a member: server.2=127.0.0.1:5:6:participant;127.0.0.1:2182\n");
    let zoo = Zoo::new(text).file("myid", "2").file("zoo.cfg.dynamic.1a", &joins);
    assert_eq!(zoo.load().unwrap().quorum.unwrap().own.id, ServerId(2));
    let zoo = zoo.file("zoo.cfg.dynamic.1a", &format!("{joins}server.3=c:1:2:observer;2181"));
    assert_eq!(zoo.load().unwrap().quorum.unwrap().ensemble.members.len(), 2);
    let alone = Zoo::new(text).file("myid", "1").file("zoo.cfg.dynamic.1a", "server.1=127.0.0.1:1:2;2181");
    assert!(alone.load().unwrap().quorum.is_none());
}

#[test]
fn non_member_starts_if_its_own_server_line_is_known() {
    let file = "server.1=a:1:2;2181\nserver.3=c:1:2;2181\n";
    let zoo = || {
        let text =
            "dataDir=DIR\ninitLimit=1\nsyncLimit=1\nreconfigEnabled=true\ndynamicConfigFile=DIR/zoo.cfg.dynamic.1a\n";
        Zoo::new(text).file("myid", "2")
    };
    let unnamed = zoo().file("zoo.cfg.dynamic.1a", file);
    assert!(unnamed.error().contains("myid is 2, but no server.N line"), "{}", unnamed.error());
    // Server 2 is joining the ensemble, so only the proposed configuration (`zoo.cfg.dynamic.next`) lists it.
    let next = format!("{file}server.2=127.0.0.1:5:6;127.0.0.1:2182\nversion=1b");
    let config = unnamed.file("zoo.cfg.dynamic.next", &next).load().unwrap();
    assert_eq!(config.server.listen.unwrap().port(), 2182);
    let quorum = config.quorum.unwrap();
    assert_eq!((quorum.ensemble.members.len(), quorum.own.addresses[0].election.port), (2, 6));
    // The server is not a member: it was removed, or has not joined yet. It reads its addresses from a comment line in
    // the file.
    let left = format!("{file}# not a member: server.2=127.0.0.1:5:6:observer;127.0.0.1:2183\n");
    let config = zoo().file("zoo.cfg.dynamic.1a", &left).load().unwrap();
    assert_eq!(config.server.listen.unwrap().port(), 2183);
    assert_eq!(config.quorum.unwrap().own.id, ServerId(2));
}

#[test]
fn apaches_four_arguments() {
    let source =
        Source::Arguments { port: 2222, data_dir: "/somewhere".into(), tick_ms: Some(500), max_client_cnxns: None };
    let config = load(&source, &[], &Machine::with_cores([0])).unwrap();
    assert_eq!(shown(config.server.listen), "*:2222");
    assert_eq!((config.server.shard.core.tick_ms, config.server.connections_per_address_max), (500, 0));
    assert_eq!(config.folders.data_dir, PathBuf::from("/somewhere"));
}

#[test]
fn addresses() {
    let listen = |address: &str| {
        with(&format!("clientPortAddress={address}")).load().map(|config| shown(config.server.listen)).unwrap()
    };
    assert_eq!(listen("0.0.0.0"), "*:2181");
    assert_eq!(listen("::"), "*:2181");
    assert_eq!(listen("::1"), "[::1]:2181");
    assert_eq!(listen("[::1]"), "[::1]:2181");
    assert_eq!(listen("localhost"), "127.0.0.1:2181");
}

#[test]
fn non_ascii_bytes_are_read_as_latin_1_with_a_notice() {
    let config = with("dataLogDir=DIR/l\u{f6}g").load().unwrap();
    assert!(config.folders.data_log_dir.ends_with("l\u{c3}\u{b6}g"));
    assert!(notices(&config).contains("read as ISO-8859-1"));
}

#[test]
fn a_link_local_address_keeps_its_zone() {
    // On every machine, `lo` exists and has interface index 1.
    let listen = |lines: &str| Zoo::new(lines).load().map(|config| shown(config.server.listen)).unwrap();
    assert_eq!(listen("dataDir=DIR\nclientPort=5\nclientPortAddress=fe80::1%lo"), "[fe80::1%1]:5");
    assert_eq!(listen("dataDir=DIR\nclientPort=5\nclientPortAddress=[fe80::1%1]"), "[fe80::1%1]:5");
    assert_eq!(listen("dataDir=DIR\nclientPort=5\nclientPortAddress=::1%lo"), "[::1]:5");
    assert!(
        Zoo::new("dataDir=DIR\nclientPort=5\nclientPortAddress=fe80::1%nosuch").error().contains("is not an address")
    );
}

#[test]
fn misspelled_required_key_gets_a_suggestion() {
    let error = Zoo::new("datadir=DIR\nclientPort=1").error();
    assert_eq!(error, "zoo.cfg:1: dataDir: is not set; did you mean dataDir instead of datadir?");
    let error = Zoo::new("dataDir=DIR\nclientprot=1").error();
    assert!(error.starts_with("zoo.cfg:2: clientPort: is not set") && error.contains("did you mean"), "{error}");
    let config = with("tickTme=5\nnoSuchKey=1").load().unwrap();
    assert_eq!(config.notices.unknown_keys(), ["noSuchKey", "tickTme"]);
}
