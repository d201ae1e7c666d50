//! Checks that an ensemble's latency metrics match the executed requests. Counts must be exact; times are not checked.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use zoo_core::latency::NAMESPACES_MAX;
use zoo_server::{Ensemble, ZookeeperServer};

/// The timeout for results that arrive asynchronously.
const PATIENCE: Duration = Duration::from_secs(20);

type Metrics = BTreeMap<String, String>;

fn number(metrics: &Metrics, name: &str) -> u64 {
    let value = metrics.get(name).unwrap_or_else(|| panic!("no {name}"));
    value.parse().unwrap_or_else(|_| panic!("{name} is {value}"))
}

/// How much the metric `name` has grown from `before` to `metrics`. A metric that is missing from `before` counts as 0,
/// because an operation has no metrics until it is first requested.
fn since(metrics: &Metrics, before: &Metrics, name: &str) -> u64 {
    number(metrics, name) - before.get(name).map_or(0, |_| number(before, name))
}

/// Asserts that `metrics` contains all `mntr` keys that Apache reports in every role.
fn assert_has_apaches_names(metrics: &Metrics) {
    let names = include_str!("../../src/runtime/admin/answer/apache_mntr_keys.txt").lines();
    let missing: Vec<_> = names.filter(|name| !metrics.contains_key(*name)).collect();
    assert!(missing.is_empty(), "{missing:?}");
}

fn set_quota(server: &ZookeeperServer, path: &str, limits: &str) {
    server.create(&format!("/zookeeper/quota{path}"), b"", 0).expect("made");
    server.create(&format!("/zookeeper/quota{path}/zookeeper_limits"), limits.as_bytes(), 0).expect("made");
    server.create(&format!("/zookeeper/quota{path}/zookeeper_stats"), b"", 0).expect("made");
}

/// Polls a server's metrics until `is_there` holds, and returns them.
fn once(server: &ZookeeperServer, what: &str, is_there: impl Fn(&Metrics) -> bool) -> Metrics {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let metrics = server.monitor().expect("a server that runs");
        if !metrics.is_empty() && is_there(&metrics) {
            return metrics;
        }
        assert!(Instant::now() < deadline, "timed out waiting until: {what}\n{metrics:#?}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn a_standalone_server_syncs_once_per_write_of_a_synchronous_client() {
    const SETS: u64 = 7;
    let server = ZookeeperServer::builder().temporary().start().expect("starts");
    server.create("/a", b"", 0).expect("made");
    for version in 1..=SETS {
        server.set("/a", b"x", version as i32).expect("set");
        server.get("/a").expect("read");
    }
    assert!(server.set("/a", b"x", 1).is_err(), "a stale writer");
    // Each of these is one transaction: opening the session, the create, each set, and the rejected write.
    let writes = 1 + 1 + SETS + 1;
    let metrics = server.monitor().expect("it runs");
    assert_eq!(number(&metrics, "zk_stage_sync_cnt"), writes, "one sync per sequential write");
    assert_eq!(number(&metrics, "zk_cnt_fsynctime"), writes);
    assert_eq!(number(&metrics, "zk_stage_queue_cnt"), writes);
    assert_eq!(number(&metrics, "zk_stage_publish_cnt"), writes);
    assert_eq!(number(&metrics, "zk_stage_answer_cnt"), writes + SETS);
    assert_eq!(number(&metrics, "zk_op_setData_latency_cnt"), SETS + 1);
    assert_eq!(number(&metrics, "zk_op_getData_latency_cnt"), SETS);
    assert_eq!(number(&metrics, "zk_op_create2_latency_cnt"), 1);
    assert_eq!(number(&metrics, "zk_stage_quorum_cnt"), 0);
    assert_has_apaches_names(&metrics);
    for (name, value) in [
        ("zk_cnt_a_read_per_namespace", SETS),
        ("zk_sum_a_read_per_namespace", SETS * (2 + 1 + 68)),
        ("zk_cnt_a_write_per_namespace", 1 + SETS),
        ("zk_sum_a_write_per_namespace", 2 + SETS * (2 + 1)),
        ("zk_outstanding_changes_queued", 2 + SETS),
        ("zk_outstanding_changes_removed", 2 + SETS),
        ("zk_sync_processor_request_queued", writes),
        ("zk_cnt_sync_processor_queue_time_ms", writes),
        ("zk_cnt_sync_process_time", writes),
        ("zk_sum_prep_processor_queue_size", writes),
        ("zk_cnt_prep_process_time", writes),
        ("zk_cnt_proposal_process_time", writes),
        ("zk_cnt_startup_snap_load_time", 1),
        ("zk_cnt_write_commitproc_time_ms", 0),
    ] {
        assert_eq!(number(&metrics, name), value, "{name}");
    }
    server.stop();
    server.start().expect("restarts");
    assert_eq!(number(&server.monitor().expect("it runs"), "zk_cnt_startup_txns_load_time"), 1);
    server.stop();
}

#[test]
fn quotas_are_summed_by_namespace() {
    let server = ZookeeperServer::builder().temporary().start().expect("starts");
    for path in ["/a", "/a/x", "/a/y", "/zookeeper/quota/a"] {
        server.create(path, b"123", 0).expect("made");
    }
    set_quota(&server, "/a/x", "count=5,bytes=100");
    set_quota(&server, "/a/y", "count=5,bytes=200=;countHardLimit=7");
    let metrics = server.monitor().expect("it runs");
    for (name, value) in [("count_limit", 12), ("bytes_limit", 300), ("count_usage", 2), ("bytes_usage", 6)] {
        assert_eq!(number(&metrics, &format!("zk_a_quota_{name}_per_namespace")), value, "{name}");
    }
    server.stop();
}

#[test]
fn namespace_keys_are_bounded_and_parseable() {
    let server = ZookeeperServer::builder().temporary().start().expect("starts");
    let odd = ["/a b".to_owned(), "/{\"é".to_owned(), "/_other".to_owned(), format!("/{}", "x".repeat(5000))];
    for path in odd.into_iter().chain((0..NAMESPACES_MAX + 3).map(|index| format!("/n{index}"))) {
        server.create(&path, b"", 0).expect("made");
        server.get(&path).expect("read");
        set_quota(&server, &path, "count=1");
    }
    server.get("/n1").expect("read");
    server.get("/n10").expect("read");
    let metrics = server.monitor().expect("it runs");
    for (suffix, lines) in [("_read_per_namespace", 5), ("_write_per_namespace", 5), ("_limit_per_namespace", 2)] {
        assert_eq!(
            metrics.keys().filter(|name| name.ends_with(suffix)).count(),
            lines * (NAMESPACES_MAX + 1),
            "{suffix}"
        );
    }
    assert_eq!(number(&metrics, "zk_cnt__other_read_per_namespace"), 4 + 3);
    assert_eq!(number(&metrics, "zk__other_quota_count_limit_per_namespace"), 4 + 3);
    assert_eq!(number(&metrics, "zk_cnt_n10_read_per_namespace"), 2, "n1 is only a prefix");
    for name in metrics.keys() {
        assert!(name.len() < 200 && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_'), "{name}");
    }
    server.stop();
}

#[test]
fn leader_and_follower_metrics_count_replicated_writes() {
    const SETS: u64 = 5;
    let ensemble = Ensemble::builder(3).temporary().start().expect("starts");
    let leader = ensemble.leader(PATIENCE).expect("a leader is elected");
    let follower = (leader + 1) % 3;
    // First wait until both followers are synchronized. A follower that joined late would receive the earlier writes
    // during its synchronization, and no metric counts those writes.
    once(ensemble.member(leader), "both follow", |metrics| number(metrics, "zk_synced_followers") == 2);
    // Before counting, wait until the setup is committed: the session password key, two sessions and two znodes.
    let has_committed = |count| {
        move |metrics: &Metrics| {
            ["zk_commit_count", "zk_cnt_proposal_ack_creation_latency"]
                .iter()
                .all(|name| number(metrics, name) == count)
        }
    };
    ensemble.member(leader).create("/of-leader", b"", 0).expect("made");
    once(ensemble.member(leader), "the key, a session and a znode", has_committed(3));
    ensemble.member(follower).create("/of-follower", b"", 0).expect("made");
    let leader_before = once(ensemble.member(leader), "a session and a znode more", has_committed(5));
    // No waiting is needed here, because the follower has applied every write that it has answered.
    let follower_before = once(ensemble.member(follower), "it serves", |_| true);
    ensemble.member(leader).create("/a", b"", 0).expect("made");
    for version in 1..=SETS as i32 {
        ensemble.member(leader).set("/a", b"x", version).expect("set");
    }
    ensemble.member(follower).create("/b", b"", 0).expect("made");
    for version in 1..=SETS as i32 {
        ensemble.member(follower).set("/b", b"x", version).expect("set");
    }
    // The leader and the follower each receive one `create` request and `SETS` `setData` requests.
    let own = 1 + SETS;
    let all = 2 * own;

    let of_leader = once(ensemble.member(leader), "its own log has all", |metrics| {
        since(metrics, &leader_before, "zk_cnt_proposal_ack_creation_latency") >= all
    });
    assert_eq!(since(&of_leader, &leader_before, "zk_stage_quorum_cnt"), all);
    assert_eq!(since(&of_leader, &leader_before, "zk_commit_count"), all);
    assert_eq!(since(&of_leader, &leader_before, "zk_cnt_quorum_ack_latency"), all);
    assert_eq!(since(&of_leader, &leader_before, "zk_cnt_proposal_ack_creation_latency"), all);
    assert_eq!(since(&of_leader, &leader_before, "zk_cnt_propagation_latency"), all);
    assert_eq!(since(&of_leader, &leader_before, "zk_cnt_proposal_latency"), 0, "a leader gets no proposals");
    assert_eq!(since(&of_leader, &leader_before, "zk_stage_queue_cnt"), own, "only local clients count");
    assert_eq!(since(&of_leader, &leader_before, "zk_op_setData_latency_cnt"), SETS);

    let of_follower = once(ensemble.member(follower), "all is applied", |metrics| {
        since(metrics, &follower_before, "zk_cnt_commit_propagation_latency") >= all
    });
    assert_eq!(since(&of_follower, &follower_before, "zk_cnt_proposal_latency"), all);
    assert_eq!(since(&of_follower, &follower_before, "zk_cnt_commit_propagation_latency"), all);
    assert_eq!(since(&of_follower, &follower_before, "zk_stage_quorum_cnt"), own, "only local clients count");
    assert_eq!(since(&of_follower, &follower_before, "zk_stage_queue_cnt"), own);
    assert_eq!(since(&of_follower, &follower_before, "zk_stage_publish_cnt"), own);
    assert_eq!(since(&of_follower, &follower_before, "zk_op_setData_latency_cnt"), SETS);
    assert_eq!(since(&of_follower, &follower_before, "zk_cnt_quorum_ack_latency"), 0, "only a leader counts acks");

    for (name, on_leader, on_follower) in [
        ("zk_cnt_a_write_per_namespace", own, own),
        ("zk_cnt_prep_process_time", all, 0),
        ("zk_cnt_prep_processor_queue_time_ms", own, 0),
        ("zk_learner_proposal_received_count", 0, all),
        ("zk_sum_learner_request_processor_queue_size", 0, own),
        ("zk_cnt_write_commitproc_time_ms", own, own),
        ("zk_cnt_server_write_committed_time_ms", own, own),
    ] {
        let grown = (since(&of_leader, &leader_before, name), since(&of_follower, &follower_before, name));
        assert_eq!(grown, (on_leader, on_follower), "{name}");
    }
    assert_has_apaches_names(&of_leader);
    assert_has_apaches_names(&of_follower);
    assert!(number(&of_leader, "zk_cnt_inflight_diff_count") + number(&of_leader, "zk_cnt_inflight_snap_count") >= 4);
    for name in ["learner_handler_qp_size", "learner_handler_qp_time_ms", "ack_latency"] {
        let learners =
            |metrics: &Metrics| (1..=3).filter(|id| metrics.contains_key(&format!("zk_cnt_{id}_{name}"))).count();
        once(ensemble.member(leader), name, |metrics| learners(metrics) == 2);
        assert_eq!(learners(&of_follower), 0, "{name}");
    }
    once(ensemble.member(follower), "it acknowledges", |metrics| {
        since(metrics, &follower_before, "zk_cnt_proposal_ack_creation_latency") >= all
    });

    // The other servers may commit a transaction before this server has synced it. So one sync may cover several
    // transactions.
    for (metrics, before) in [(&of_leader, &leader_before), (&of_follower, &follower_before)] {
        let syncs = since(metrics, before, "zk_stage_sync_cnt");
        assert!((1..=all).contains(&syncs), "{syncs} syncs for {all} transactions");
        assert_eq!(since(metrics, before, "zk_cnt_fsynctime"), syncs);
    }
    ensemble.stop();
}
