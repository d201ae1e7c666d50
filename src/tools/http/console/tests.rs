//! Tests of the web console's metric history, health verdicts, probes of other members, access rules and logins.
//!
//! These are unit tests because the end-to-end test, `tests/system/admin/test_console.py`, cannot cover this logic. It would
//! need several machines, many addresses or hours of run time.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use serde_json::{Value, from_value};
use zoo_core::ids::{ServerId, Zxid};
use zoo_core::latency::{Histogram, Operations, Stages};
use zoo_core::pipeline::auth;
use zoo_core::quorum::{HostPort, Membership};
use zoo_core::replica::message::ServingState;
use zoo_core::time::{Instant, WallTime};
use zoo_runtime::admin::health::{Health, State, Warning};
use zoo_runtime::admin::verdict::{Details, Miss, Port, Report};
use zoo_runtime::monitor::ServerSummary;
use zoo_runtime::server;
use zoo_runtime::server::inspector::ClientPort;

use super::ensemble::{Evidence, report_json, to_json};
use crate::http::ask::{OwnPorts, Target};
use crate::http::console_state::history::{History, Range, Sample, interval};
use crate::http::console_state::logins::{IDLE_MAX, LOGINS_MAX, Logins};
use crate::http::console_state::peers::Probed;
use crate::http::exchange::{Interface, Peer};
use crate::http::options::ClientRules;
use crate::http::tree_access::admit;

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn at(seconds: u64) -> Instant {
    Instant::default() + Duration::from_secs(seconds)
}

fn ensemble(count: i64) -> Membership {
    let lines: Vec<_> = (1..=count).map(|id| format!("server.{id}=zk{id}:2888:3888")).collect();
    Membership::parse_text(&lines.join("\n")).unwrap()
}

#[test]
fn percentiles_describe_only_their_interval() {
    let mut before = Histogram::default();
    before.record_us(50_000, 1000);
    let mut now = before.clone();
    assert_eq!(interval(&now, Some(&before)), None);
    now.record_us(10, 99);
    now.record_us(200, 1);
    assert_eq!(interval(&now, Some(&before)), Some([100, 10, 10, 200, 200]));
    now.reset();
    now.record_us(100, 900_000);
    assert_eq!(interval(&now, Some(&before)), Some([900_000, 100, 100, 100, 100]), "a reset, although all totals grew");
}

#[test]
fn the_history_is_bounded_and_counts_slow_syncs_across_a_reset() {
    let mut summary = ServerSummary {
        info: server::options::Options::in_folder(Path::new("/")).shard.info,
        id: ServerId(0),
        serving_state: ServingState::Standalone,
        since: at(0),
        client_port: 0,
        zxid: Zxid::ZERO,
        znodes: 0,
        ephemerals: 0,
        data_bytes: 0,
        sessions: 0,
        connections: 0,
        watches: 0,
        outstanding: 0,
        slow_syncs: 0,
        operations: Operations::default(),
        stages: Stages::default(),
        ensemble: None,
    };
    let mut history = History::default();
    for second in (0..=4200).step_by(10) {
        summary.slow_syncs = second / 100 % 7 + 1;
        history.add(Ok(Sample { at: at(second), wall: WallTime(second as i64 * 1000), summary: summary.clone() }));
    }
    let points = |range| serde_json::from_str::<Vec<Value>>(&history.points(range, 0)).unwrap();
    assert_eq!((points(Range::Minutes).len(), points(Range::Hour).len()), (31, 361));
    assert_eq!(points(Range::Hour).iter().filter_map(|point| point["slowSyncs"].as_u64()).sum::<u64>(), 37);
    assert_eq!(history.events().as_array().unwrap().len(), 32);
}

fn report(health: Health) -> Report {
    // Take the detour through JSON, as the report of another member does.
    let told = report_json(&Report { port: Port::Admin, health, details: Details::default() });
    let (health, details) = (from_value(told.clone()).unwrap(), from_value(told).unwrap());
    Report { port: Port::Admin, health, details }
}

/// The verdict and the cards on the page of member 1, which has these answers of members 2 and 3.
fn page(own: Health, others: [Result<Health, Miss>; 2]) -> (Value, Value) {
    let probed = |answer: Result<Health, Miss>| Probed {
        answer: answer.map(|health| report(health).into()),
        address: Some(HostPort { host: "zk".into(), port: 1 }),
        committed: Zxid(0x1_0000_0009),
    };
    let probed = &BTreeMap::from_iter([2, 3].map(ServerId).into_iter().zip(others.map(probed)));
    let (membership, own) = (&ensemble(3), &report(Health { id: Some(ServerId(1)), ..own }));
    to_json(&Evidence { membership, own_id: ServerId(1), own, contacts: &[], probed }.members(), Some(membership))
}

#[test]
fn the_page_has_the_colors_and_the_roles_of_the_verdict() {
    use ServingState::{Following, Leading};
    let with = |role, state| Health { role: Some(role), leader: Some(ServerId(2)), ..Health::new(state) };
    let (follower, leader) = (|| with(Following, State::Serving), || Ok(with(Leading, State::Serving)));
    let warned = Health { warnings: vec![Warning::BackupLate], ..follower() };
    let hanging = |role| Ok(with(role, State::DiskHanging));
    for (own, others, colors, roles) in [
        (follower(), [leader(), Ok(follower())], "healthy healthy healthy healthy", "leader follower"),
        (follower(), [Err(Miss::NoPort), Ok(follower())], "uncertain healthy uncertain healthy", "leader follower"),
        (follower(), [leader(), Err(Miss::Pending)], "uncertain healthy healthy uncertain", "leader unknown"),
        (warned, [leader(), Ok(follower())], "degraded degraded healthy healthy", "leader follower"),
        (follower(), [leader(), hanging(Following)], "degraded healthy healthy critical", "leader follower"),
        (follower(), [leader(), Err(Miss::Refused)], "degraded healthy healthy critical", "leader down"),
        (follower(), [leader(), Err(Miss::Silent)], "degraded healthy healthy critical", "leader unresponsive"),
        (follower(), [hanging(Leading), Ok(follower())], "critical healthy critical healthy", "leader follower"),
    ] {
        let (verdict, Value::Array(cards)) = page(own, others) else { panic!("the members are a list") };
        let levels = Vec::from_iter([&verdict].into_iter().chain(&cards).filter_map(|it| it["level"].as_str()));
        let shown = Vec::from_iter(cards[1..].iter().filter_map(|card| card["report"]["role"].as_str()));
        assert_eq!((&*levels.join(" "), &*shown.join(" ")), (colors, roles));
    }
    let behind = Health { zxid: Some(Zxid(0x1_0000_0004)), ..follower() };
    assert_eq!(page(follower(), [leader(), Ok(behind)]).1[2]["lag"], 5);
}

#[test]
fn probes_use_listed_addresses_and_guess_only_on_separate_hosts() {
    let text = "server.1=a:1:2;0.0.0.0:2191\nserver.2=b:1:2;127.0.0.1:2192\nserver.3=c:1:2\nserver.4=c:3:4";
    let all = Membership::parse_text(text).unwrap();
    let target = |id| {
        let target = Target::of(&all.members[&ServerId(id)], &all, OwnPorts { client: Some(2181), admin: None }, None);
        target.client.map(|address| address.to_string())
    };
    assert_eq!(target(1), Some("a:2191".into()));
    assert_eq!(target(2), Some("b:2181".into()));
    assert_eq!(target(3), None);
}

#[test]
fn the_tree_is_only_as_reachable_as_the_client_port() {
    let identities = |listen: &str, from: &str, local: &str, is_proxy| {
        let port = ClientPort { address: (ip(listen), 2181).into(), accepts_plaintext: true, accepts_tls: false };
        let peer = Peer {
            interface: Interface::Admin,
            address: (ip(from), 1).into(),
            local: ip(local),
            certificates: Vec::new(),
            is_secure: false,
            certificate_subject: None,
            is_named: false,
        };
        admit(&ClientRules::default(), &[port], &peer, is_proxy).ok()
    };
    let remote = Some(vec![auth::ip_identity(ip("10.0.0.9"))]);
    assert_eq!(identities("::", "10.0.0.9", "10.0.0.1", false), remote);
    assert_eq!(identities("10.0.0.1", "10.0.0.9", "10.0.0.1", false), remote);
    assert_eq!(identities("127.0.0.1", "10.0.0.9", "10.0.0.1", false), None);
    assert_eq!(identities("192.168.0.1", "10.0.0.9", "10.0.0.1", false), None);
    assert_eq!(identities("::", "127.0.0.1", "127.0.0.1", true), Some(Vec::new()), "no identity via a proxy");
}

#[test]
fn logins_are_limited_and_expire() {
    let (mut logins, user, attacker) = (Logins::default(), ip("10.0.0.1"), ip("10.0.0.2"));
    let token = logins.open(user, Vec::new(), None, at(0));
    let first = logins.open(attacker, Vec::new(), None, at(1));
    for _ in 0..LOGINS_MAX {
        logins.open(attacker, Vec::new(), None, at(2));
    }
    assert!(logins.find(first.as_bytes(), attacker, at(3)).is_none());
    assert!(logins.find(token.as_bytes(), user, at(3)).is_some(), "a flood displaces only its own logins");
    assert!(logins.find(token.as_bytes(), user, at(3) + IDLE_MAX).is_none());
}
