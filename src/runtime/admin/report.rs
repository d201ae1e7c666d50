//! Formats a server's status as the JSON fields of the admin commands.
//!
//! The fields follow Apache's `Commands`, `ServerStats`, `ServerCnxn.getConnectionInfo`,
//! `LearnerHandler.getLearnerHandlerInfo` and `MultipleAddresses`. Maps that Java prints in hash order are sorted here.

use std::collections::BTreeSet;

use zoo_core::ids::{ServerId, SessionId, Zxid};
use zoo_core::quorum::{HostPort, Member, Membership};
use zoo_core::replica::message::ServingState;
use zoo_core::time::WallTime;
use zoo_core::wire::op::OpCode;
use zoo_core::wire::txn::TxnDigest;

use super::answer::{answer, average_ms};
use super::four_letter::FourLetterCommand;
use super::java;
use super::json::{Fields, Json};
use super::metrics::Counter;
use super::session_paths::SessionPaths;
use super::status::{ConnectionStatus, ObserverStatus, Status};
use super::version::full_version;
use crate::fields;

/// The response fields of the `configuration` admin command.
pub fn configuration(status: &Status) -> Fields {
    let conf = &status.about.conf;
    fields![
        "client_port" => status.server.client_port,
        "data_dir" => &conf.data_dir,
        "data_log_dir" => &conf.data_log_dir,
        "tick_time" => conf.tick_ms,
        "max_client_cnxns" => conf.cnxns_per_address_max,
        "min_session_timeout" => conf.timeout_min_ms,
        "max_session_timeout" => conf.timeout_max_ms,
        "server_id" => conf.server_id,
        "client_port_listen_backlog" => conf.listen_backlog,
    ]
}

/// The response to the admin command `connections`: the details of every client connection.
pub fn connections(status: &Status) -> Fields {
    connection_lists(status, |connection| [connection_brief(connection), connection_session(connection)].concat())
}

fn connection_lists(status: &Status, describe: impl Fn(&ConnectionStatus) -> Fields) -> Fields {
    let list = |is_secure| {
        let connections = status.connections.iter().filter(|connection| connection.is_secure == is_secure);
        Json::array(connections.map(&describe))
    };
    fields!["connections" => list(false), "secure_connections" => list(true)]
}

fn connection_brief(connection: &ConnectionStatus) -> Fields {
    fields![
        "remote_socket_address" => java::address(connection.peer).to_string().trim_start_matches('/'),
        "interest_ops" => connection.interest_ops(),
        "outstanding_requests" => connection.queued,
        "packets_received" => connection.received,
        "packets_sent" => connection.sent,
    ]
}

/// The session fields of a connection. If it has no session, the fields have the initial values that Apache uses.
fn connection_session(connection: &ConnectionStatus) -> Fields {
    let session = connection.session.as_ref();
    let latency = session.map(|session| session.latency).unwrap_or_default();
    fields![
        "session_id" => session.map_or(0, |session| session.id.0),
        "last_operation" => session.and_then(|session| session.last_op).map_or("NA", OpCode::abbreviation),
        "established" => connection.accepted.0,
        "session_timeout" => session.map_or(0, |session| session.timeout_ms),
        "last_cxid" => session.and_then(|session| session.last_cxid).unwrap_or(-1),
        "last_zxid" => session.map_or(-1, |session| session.last_zxid.0),
        "last_response_time" => session.map_or(0, |session| session.last_response_ms),
        "last_latency" => session.map_or(0, |session| session.last_latency_us / 1000),
        "min_latency" => latency.min() / 1000,
        "avg_latency" => latency.sum.checked_div(latency.count).unwrap_or(0) / 1000,
        "max_latency" => latency.max() / 1000,
    ]
}

/// The output of `dirs`: the sizes of the data and log directories, in bytes.
pub fn dirs(status: &Status) -> Fields {
    fields!["datadir_size" => status.data_dir_bytes, "logdir_size" => status.log_dir_bytes]
}

/// The fields of `dump`. Expiry times are printed as milliseconds since `clock_start`, the wall time at which the
/// monotonic clock was zero.
pub fn dump(status: &Status, clock_start: WallTime) -> Fields {
    // Only the leader tracks session expiry, so a learner reports no expiry times.
    let is_learner = status.ensemble.as_ref().is_some_and(|ensemble| ensemble.leader.is_none());
    let expiring = status.sessions.expiring.iter().filter(|_| !is_learner);
    fields![
        "expiry_time_to_session_ids" => Json::object(expiring.map(|(at, ids)| (at.0 - clock_start.0, session_ids(ids)))),
        "session_id_to_ephemeral_paths" => paths_by_session(&status.sessions.ephemerals),
    ]
}

fn session_ids(sessions: &BTreeSet<SessionId>) -> Json {
    Json::array(sessions.iter().map(|session| session.0))
}

fn paths_by_session(paths: &SessionPaths) -> Json {
    Json::object(paths.by_session().iter().map(|(session, paths)| (session.0, Json::array(paths))))
}

/// The response to the admin command `environment`: one field for each `key=value` line of `envi`.
pub fn environment(status: &Status) -> Fields {
    let text = answer(FourLetterCommand::Envi, status);
    text.lines().filter_map(|line| line.split_once('=')).map(|(key, value)| (key.to_owned(), value.into())).collect()
}

/// The response to the `hash` command: samples of the tree digest, each with its zxid.
pub fn hash(status: &Status) -> Fields {
    let digest = |&(zxid, digest): &(Zxid, u64)| fields!["zxid" => zxid.0, "digest" => digest.cast_signed(), "digest_version" => TxnDigest::VERSION];
    fields!["digests" => Json::array(status.digests.iter().map(digest))]
}

/// The response to the admin command `is_read_only`.
pub fn is_read_only(status: &Status) -> Fields {
    fields!["read_only" => status.server.mode == ServingState::ReadOnly]
}

/// Builds the response to the `last_snapshot` command from the zxid and the time of the newest snapshot.
pub fn last_snapshot(newest: Option<(Zxid, WallTime)>) -> Fields {
    let (zxid, seconds) = newest.map_or((-1, -1), |(zxid, time)| (zxid.0, time.0 / 1000));
    fields!["zxid" => format!("{zxid:x}"), "timestamp" => seconds]
}

/// The response to the admin command `leader`. Returns `None` if the server has no leader.
pub fn leader(status: &Status) -> Option<Fields> {
    let id = status.ensemble.as_ref()?.leader_id?;
    let host = |membership: Membership| Some(membership.members.get(&id)?.addresses.first()?.quorum.java_host());
    Some(fields![
        "is_leader" => status.server.mode == ServingState::Leading,
        "leader_id" => id.0,
        "leader_ip" => membership(status).and_then(host).unwrap_or_default(),
    ])
}

/// The fields of `monitor`. They are parsed from the output of `mntr`, so that both commands always have the same
/// metrics.
pub fn monitor(status: &Status) -> Fields {
    let field = |line: &str| {
        let (name, value) = line.strip_prefix("zk_")?.split_once('\t')?;
        let is_number = value.parse().is_ok_and(f64::is_finite);
        Some((name.to_owned(), if is_number { Json::Number(value.to_owned()) } else { value.into() }))
    };
    answer(FourLetterCommand::Mntr, status).lines().filter_map(field).collect()
}

/// The fields of the response to the admin command `observers`.
pub fn observers(observers: &[ObserverStatus]) -> Fields {
    let describe = |observer: &ObserverStatus| {
        fields![
            "remote_socket_address" => java::address(observer.peer).to_string(),
            "sid" => observer.server.0,
            "established" => observer.established.0,
            "queued_packets" => observer.queued,
            "queued_packets_size" => observer.queued_bytes,
            "packets_received" => observer.counts.received,
            "packets_sent" => observer.counts.sent,
            "requests" => observer.counts.requests,
            "last_zxid" => observer.last_zxid.0,
        ]
    };
    fields!["synced_observers" => observers.len(), "observers" => Json::array(observers.iter().map(describe))]
}

/// Returns the fields of `server_stats`. `uptime_ms` is the time since startup.
pub fn server_stats(status: &Status, uptime_ms: u64) -> Fields {
    let (server, monitor) = (&status.server, &status.monitor);
    let responses = monitor.response_bytes.map(|bytes| [bytes.last, bytes.min, bytes.max].map(u64::cast_signed));
    let responses = buffer_stats(responses.unwrap_or([-1; 3]));
    let stats = fields![
        "packets_sent" => server.packets_sent,
        "packets_received" => server.packets_received,
        "fsync_threshold_exceed_count" => monitor.metrics.counter(Counter::SlowSyncs).unwrap_or(0),
        "client_response_stats" => responses.clone(),
        "data_dir_size" => status.data_dir_bytes,
        "log_dir_size" => status.log_dir_bytes,
        "provider_null" => false,
        "last_processed_zxid" => server.zxid.0,
        "outstanding_requests" => server.outstanding,
        "server_state" => server.mode.name(),
        "avg_latency" => Json::Number(average_ms(&server.latency)),
        "max_latency" => server.latency.max() / 1000,
        "min_latency" => server.latency.min() / 1000,
        "num_alive_client_connections" => server.connections,
        "auth_failed_count" => monitor.auth_failed,
        // The next two counters are always zero, as they are in Apache with its default NIO transport. Apache updates
        // them only when it uses Netty.
        "non_mtlsremote_conn_count" => 0,
        "non_mtlslocal_conn_count" => 0,
        "uptime" => uptime_ms,
    ];
    let mut all = fields![
        "version" => full_version(),
        "read_only" => server.mode == ServingState::ReadOnly,
        "server_stats" => stats,
        "client_response" => responses,
    ];
    if let Some(leader) = status.ensemble.as_ref().and_then(|ensemble| ensemble.leader) {
        all.extend(fields!["proposal_stats" => buffer_stats(leader.proposal_sizes())]);
    }
    all.extend(fields!["node_count" => server.node_count]);
    all
}

fn buffer_stats([last, min, max]: [i64; 3]) -> Fields {
    fields!["last_buffer_size" => last, "min_buffer_size" => min, "max_buffer_size" => max]
}

/// The response to the `stats` command: the server's statistics and a summary of each connection.
pub fn stats(status: &Status, uptime_ms: u64) -> Fields {
    [server_stats(status, uptime_ms), connection_lists(status, connection_brief)].concat()
}

/// The response to the admin command `voting_view`. `listen` is this server's client address in zoo.cfg.
pub fn voting_view(status: &Status, listen: Option<&HostPort>) -> Fields {
    let describe = |member: &Member| {
        let (quorum, election) = peer_addresses(member);
        let own = listen.filter(|_| member.id.0 == status.about.conf.server_id);
        let fields = fields![
            "server_addresses" => Json::array(quorum.iter().map(HostPort::java_text)),
            "election_addresses" => Json::array(election.iter().map(HostPort::java_text)),
            "client_address" => client_address(member, own),
            "learner_type" => member.peer_type.to_string(),
        ];
        (member.id.0, fields)
    };
    let membership = membership(status).filter(|_| status.server.mode != ServingState::ReadOnly);
    fields!["current_config" => Json::object(membership.iter().flat_map(Membership::participants).map(describe))]
}

/// The response to the `watch_summary` admin command.
pub fn watch_summary(status: &Status) -> Fields {
    fields![
        "num_connections" => status.watch_summary.watchers,
        "num_paths" => status.watch_summary.paths,
        "num_total_watches" => status.watch_summary.watches,
    ]
}

/// The response to the `watches` command: the watched paths of each session.
pub fn watches(status: &Status) -> Fields {
    fields!["session_id_to_watched_paths" => paths_by_session(&status.watches)]
}

/// The response to the admin command `watches_by_path`: the ids of the sessions that watch each path.
pub fn watches_by_path(status: &Status) -> Fields {
    let paths = status.watches.by_path();
    let paths = paths.iter().map(|(path, ids)| (path.to_owned(), Json::array(ids.map(|session| session.0))));
    fields!["path_to_session_ids" => Json::Object(paths.collect())]
}

/// The fields of the `zabstate` command. `listen` is this server's client address in zoo.cfg.
pub fn zab_state(status: &Status, listen: Option<&HostPort>) -> Fields {
    let (server, id) = (&status.server, ServerId(status.about.conf.server_id));
    if server.mode == ServingState::Standalone || server.mode.is_leaderless() {
        return fields!["voting" => false, "zabstate" => ""];
    }
    // `own` is `None` on a removed server, which keeps following but is no longer in the configuration.
    let own = membership(status).and_then(|mut membership| membership.members.remove(&id));
    let (quorum, election) = own.as_ref().map(peer_addresses).unwrap_or_default();
    fields![
        "myid" => id.0,
        "is_leader" => server.mode == ServingState::Leading,
        "quorum_address" => multiple_addresses(&quorum),
        "election_address" => multiple_addresses(&election),
        "client_address" => own.as_ref().map(|member| client_address(member, listen)).unwrap_or_default(),
        "voting" => own.as_ref().is_some_and(Member::is_participant),
        "last_zxid" => server.zxid.to_string(),
        "zab_epoch" => server.zxid.epoch().0,
        "zab_counter" => server.zxid.counter(),
        "zabstate" => "broadcast",
    ]
}

fn membership(status: &Status) -> Option<Membership> {
    Membership::parse_text(&status.about.conf.member.as_ref()?.membership).ok()
}

/// A member's quorum addresses and election addresses.
fn peer_addresses(member: &Member) -> (Vec<HostPort>, Vec<HostPort>) {
    member.addresses.iter().map(|address| (address.quorum.clone(), address.election.clone())).unzip()
}

fn client_address(member: &Member, listen: Option<&HostPort>) -> String {
    member.client.as_ref().or(listen).map(HostPort::java_text).unwrap_or_default()
}

/// The fields of Apache's `MultipleAddresses`. The addresses are this server's own, so all are reported as reachable.
fn multiple_addresses(addresses: &[HostPort]) -> Fields {
    let all = Json::array(addresses.iter().map(HostPort::java_text));
    let one = addresses.first().map_or(Json::Null, |address| address.java_text().into());
    fields![
        "empty" => addresses.is_empty(),
        "all_addresses" => all.clone(),
        "wildcard_addresses" => Json::array(addresses.iter().map(|address| format!("0.0.0.0:{}", address.port))),
        "all_ports" => Json::array(addresses.iter().map(|address| address.port)),
        "all_host_strings" => Json::array(addresses.iter().map(HostPort::java_host)),
        "reachable_address" => one.clone(),
        "all_reachable_addresses" => all.clone(),
        "all_reachable_addresses_or_all" => all,
        "reachable_or_one" => one.clone(),
        "one" => one,
    ]
}
