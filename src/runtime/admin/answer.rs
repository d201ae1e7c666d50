//! Formats the responses to four-letter commands.
//!
//! The formats come from Apache's source: the classes of `org.apache.zookeeper.server.command`, `ServerStats`,
//! `ServerCnxn.dumpConnectionInfo`, `ExpiryQueue.dump`, `DataTree.dumpEphemerals`, `WatchManager`,
//! `ZooKeeperServer.dumpConf` and `dumpMonitorValues`. They were compared byte by byte with the output of a running
//! Apache server. Output that Java lists in hash order is sorted here.

use std::collections::{BTreeSet, HashMap};
use std::fmt::{Display, Write};

use foldhash::fast::FixedState;
use zoo_core::ids::SessionId;
use zoo_core::latency::{Histogram, Stage};
use zoo_core::replica::message::ServingState;
use zoo_core::text::{lines, one_line};
use zoo_core::watch::WatchSummary;
use zoo_core::wire::op::OpCode;

use super::catalog::{self, Metric, Value};
use super::command::NOT_SERVING;
use super::four_letter::FourLetterCommand;
use super::health::Health;
use super::metrics::Tally;
use super::status::{ConnectionStatus, EnsembleStatus, Status};
use super::version::full_version;
use super::{java, keeper};

/// Tells the server which expensive fields of [`Status`] it must collect for a command. The fields `server`, `about`
/// and `trace_mask` are not listed here, because the server must always fill them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Needs {
    /// Whether the command uses `Status::connections`.
    pub connections: bool,
    /// Whether the command uses `Status::sessions`.
    pub sessions: bool,
    /// Whether the command uses `Status::watches` or `Status::watch_summary`.
    pub watches: bool,
    /// Whether the command uses `Status::monitor`.
    pub monitor: bool,
    /// Whether the command uses `Status::data_dir_bytes` and `Status::log_dir_bytes`.
    pub dir_bytes: bool,
    /// Whether the command uses `Status::memory`.
    pub memory: bool,
    /// Whether the command uses `Status::digests`.
    pub digests: bool,
}

/// The parts of the status that the server must collect before it can answer the command.
pub fn needs(command: FourLetterCommand) -> Needs {
    let nothing = Needs::default();
    match command {
        FourLetterCommand::Conf | FourLetterCommand::Dirs => Needs { dir_bytes: true, ..nothing },
        FourLetterCommand::Cons | FourLetterCommand::Stat => Needs { connections: true, ..nothing },
        FourLetterCommand::Dump => Needs { connections: true, sessions: true, ..nothing },
        FourLetterCommand::Envi => Needs { memory: true, ..nothing },
        FourLetterCommand::Hash => Needs { digests: true, ..nothing },
        FourLetterCommand::Mntr => Needs { monitor: true, ..nothing },
        FourLetterCommand::Wchc | FourLetterCommand::Wchp | FourLetterCommand::Wchs => {
            Needs { watches: true, ..nothing }
        }
        FourLetterCommand::Admp
        | FourLetterCommand::Apiv
        | FourLetterCommand::Csnp
        | FourLetterCommand::Ftfl
        | FourLetterCommand::Lgif
        | FourLetterCommand::Crst
        | FourLetterCommand::Gtmk
        | FourLetterCommand::Isro
        | FourLetterCommand::Ruok
        | FourLetterCommand::Srst
        | FourLetterCommand::Srvr
        | FourLetterCommand::Stmk
        | FourLetterCommand::Rqld
        | FourLetterCommand::Ydld
        | FourLetterCommand::TelnetClose => nothing,
    }
}

/// The response to a command that is not whitelisted. The connection is closed afterwards.
pub fn answer_not_allowed(command: FourLetterCommand) -> String {
    format!("{} is not executed because it is not in the whitelist.\n", command.name())
}

/// The response to a command whose output exceeds the memory limit for listings.
pub fn answer_too_large(command: FourLetterCommand) -> String {
    format!("{} is not executed because the response would not fit in memory.\n", command.name())
}

/// Returns the response to a four-letter command while the server is not serving requests. `gtmk` and `stmk` still work
/// in that state, and read the trace mask from [`Status`].
pub fn answer_not_serving(command: FourLetterCommand, status: &Status) -> String {
    match command {
        FourLetterCommand::Ruok
        | FourLetterCommand::Admp
        | FourLetterCommand::Envi
        | FourLetterCommand::Gtmk
        | FourLetterCommand::Stmk
        | FourLetterCommand::TelnetClose => answer(command, status),
        FourLetterCommand::Isro => "null".to_owned(),
        FourLetterCommand::Hash => NOT_SERVING.to_owned(),
        // Tools for Apache look at the first line, or skip the lines that they do not know.
        FourLetterCommand::Mntr => {
            format!("{NOT_SERVING}\n{}", status.health.as_ref().map(Health::to_mntr).unwrap_or_default())
        }
        _ => format!("{NOT_SERVING}\n"),
    }
}

/// Our own command, for the command line: where the admin port is, and what its `/health/ready` would say.
fn admp(out: &mut String, status: &Status) {
    let mut object = status.admin_port.clone().unwrap_or_default();
    object["health"] = status.health.as_ref().map(Health::to_json).into();
    *out = format!("{}\n", one_line(&object.to_string()));
}

/// Formats the response to a four-letter command. Use this function only while the server is serving requests. The
/// connection is closed after the response.
pub fn answer(command: FourLetterCommand, status: &Status) -> String {
    let mut text = String::new();
    let out = &mut text;
    match command {
        FourLetterCommand::Admp => admp(out, status),
        FourLetterCommand::Apiv => out.push_str(keeper::apiv(status.keeper)),
        FourLetterCommand::Csnp => out.push_str(&keeper::csnp(status.log, status.server.mode)),
        FourLetterCommand::Ftfl => out.push_str(&keeper::ftfl(status.keeper)),
        FourLetterCommand::Lgif => out.push_str(&keeper::lgif(status.log)),
        FourLetterCommand::Conf => conf(out, status),
        FourLetterCommand::Cons => {
            for connection in &status.connections {
                connection_line(out, connection, true);
            }
            out.push('\n');
        }
        FourLetterCommand::Crst => out.push_str("Connection stats reset.\n"),
        FourLetterCommand::Dirs => {
            line(out, "datadir_size: ", status.data_dir_bytes);
            line(out, "logdir_size: ", status.log_dir_bytes);
        }
        FourLetterCommand::Dump => dump(out, status),
        FourLetterCommand::Envi => envi(out, status),
        FourLetterCommand::Gtmk | FourLetterCommand::Stmk => put(out, format_args!("{}", status.trace_mask)),
        FourLetterCommand::Hash => {
            for (zxid, digest) in &status.digests {
                // Java prints the digest as a signed number.
                put(out, format_args!("{:x}: {}\n", zxid.0, digest.cast_signed()));
            }
        }
        FourLetterCommand::Isro => out.push_str(if status.server.mode == ServingState::ReadOnly { "ro" } else { "rw" }),
        FourLetterCommand::Mntr => mntr(out, status),
        FourLetterCommand::Ruok => out.push_str("imok"),
        FourLetterCommand::Srst => out.push_str("Server stats reset.\n"),
        FourLetterCommand::Srvr => srvr(out, status, false),
        FourLetterCommand::Stat => srvr(out, status, true),
        FourLetterCommand::TelnetClose => {}
        FourLetterCommand::Rqld | FourLetterCommand::Ydld => {
            // ClickHouse Keeper's texts, with the reason of a failure.
            let request = if command == FourLetterCommand::Ydld { "yield leadership" } else { "leadership" };
            match status.transfer_refused {
                None => put(out, format_args!("Sent {request} request to leader.")),
                Some(why) => put(out, format_args!("Failed to send {request} request to leader: {why}.\n")),
            }
        }
        FourLetterCommand::Wchc => {
            for (session, paths) in status.watches.by_session().iter() {
                path_group(out, format_args!("{session}"), paths);
            }
            out.push('\n');
        }
        FourLetterCommand::Wchp => wchp(out, status),
        FourLetterCommand::Wchs => {
            let WatchSummary { watchers, paths, watches } = status.watch_summary;
            put(out, format_args!("{watchers} connections watching {paths} paths\n"));
            put(out, format_args!("Total watches:{watches}\n"));
        }
    }
    text
}

/// Appends formatted text. Writing to a `String` cannot fail.
fn put(out: &mut String, text: std::fmt::Arguments<'_>) {
    out.write_fmt(text).expect("writing to a String cannot fail");
}

fn line(out: &mut String, name: &str, value: impl Display) {
    put(out, format_args!("{name}{value}\n"));
}

/// Appends a heading, followed by one tab-indented line for each item in `members`.
fn group<T: Display>(out: &mut String, heading: std::fmt::Arguments<'_>, members: impl IntoIterator<Item = T>) {
    put(out, format_args!("{heading}\n"));
    for member in members {
        put(out, format_args!("\t{member}\n"));
    }
}

fn wchp(out: &mut String, status: &Status) {
    // Formatting an id takes longer than finding its line.
    let mut lines = HashMap::with_hasher(FixedState::default());
    for (path, sessions) in status.watches.by_path().iter() {
        out.push_str(&one_line(path));
        out.push('\n');
        for session in sessions {
            out.push_str(lines.entry(session).or_insert_with(|| format!("\t{session}\n")));
        }
    }
    out.push('\n');
}

/// Like [`group`], but faster.
fn path_group<'p>(out: &mut String, heading: std::fmt::Arguments<'_>, paths: impl Iterator<Item = &'p str>) {
    put(out, format_args!("{heading}\n"));
    for path in paths {
        out.push('\t');
        out.push_str(&one_line(path));
        out.push('\n');
    }
}

fn conf(out: &mut String, status: &Status) {
    let conf = &status.about.conf;
    line(out, "clientPort=", status.server.client_port);
    line(out, "secureClientPort=", conf.secure_client_port);
    line(out, "dataDir=", &conf.data_dir);
    line(out, "dataDirSize=", status.data_dir_bytes);
    line(out, "dataLogDir=", &conf.data_log_dir);
    line(out, "dataLogSize=", status.log_dir_bytes);
    line(out, "tickTime=", conf.tick_ms);
    line(out, "maxClientCnxns=", conf.cnxns_per_address_max);
    line(out, "minSessionTimeout=", conf.timeout_min_ms);
    line(out, "maxSessionTimeout=", conf.timeout_max_ms);
    line(out, "clientPortListenBacklog=", conf.listen_backlog);
    line(out, "serverId=", conf.server_id);
    if let Some(member) = &conf.member {
        line(out, "initLimit=", member.init_limit);
        line(out, "syncLimit=", member.sync_limit);
        line(out, "electionAlg=", 3);
        line(out, "electionPort=", member.election_port);
        line(out, "quorumPort=", member.quorum_port);
        line(out, "peerType=", u8::from(member.is_observer));
        // As in Apache, no newline follows the configuration.
        put(out, format_args!("membership: \n{}", lines(&member.membership)));
    }
}

fn connection_line(out: &mut String, connection: &ConnectionStatus, full: bool) {
    let interest = connection.interest_ops();
    put(
        out,
        format_args!(
            " {}[{interest:x}](queued={},recved={},sent={}",
            java::address(connection.peer),
            connection.queued,
            connection.received,
            connection.sent
        ),
    );
    if let Some(session) = connection.session.as_ref().filter(|_| full) {
        put(
            out,
            format_args!(
                ",sid={},lop={},est={},to={}",
                session.id,
                session.last_op.map_or("NA", OpCode::abbreviation),
                connection.accepted.0,
                session.timeout_ms
            ),
        );
        if let Some(cxid) = session.last_cxid.filter(|&cxid| cxid >= 0) {
            put(out, format_args!(",lcxid=0x{cxid:x}"));
        }
        let average = session.latency.sum.checked_div(session.latency.count).unwrap_or(0);
        put(
            out,
            format_args!(
                ",lzxid={},lresp={},llat={},minlat={},avglat={},maxlat={}",
                session.last_zxid,
                session.last_response_ms,
                session.last_latency_us / 1000,
                session.latency.min() / 1000,
                average / 1000,
                session.latency.max() / 1000
            ),
        );
    }
    out.push_str(")\n");
}

fn dump(out: &mut String, status: &Status) {
    let sessions = &status.sessions;
    out.push_str("SessionTracker dump:\n");
    if let Some(learner) = status.ensemble.as_ref().filter(|ensemble| ensemble.leader.is_none()) {
        // Only the leader tracks session expiry, so a learner lists the sessions with their timeouts instead.
        put(out, format_args!("Global Sessions({}):\n", learner.global_sessions.len()));
        for (session, timeout_ms) in &learner.global_sessions {
            put(out, format_args!("{session}\t{timeout_ms}ms\n"));
        }
    } else {
        let count: usize = sessions.expiring.values().map(BTreeSet::len).sum();
        put(out, format_args!("Session Sets ({})/({count}):\n", sessions.expiring.len()));
        for (&time, ids) in &sessions.expiring {
            group(out, format_args!("{} expire at {}:", ids.len(), java::date(time)), ids);
        }
    }
    out.push_str("ephemeral nodes dump:\n");
    let ephemerals = sessions.ephemerals.by_session();
    put(out, format_args!("Sessions with Ephemerals ({}):\n", ephemerals.iter().len()));
    for (session, paths) in ephemerals.iter() {
        path_group(out, format_args!("{session}:"), paths);
    }
    out.push_str("Connections dump:\n");
    let mut expiring: Vec<_> = status.connections.iter().filter_map(|each| Some((each.expires?, each))).collect();
    expiring.sort_by_key(|(time, _)| *time);
    let sets = expiring.chunk_by(|one, other| one.0 == other.0);
    put(out, format_args!("Connections Sets ({})/({}):\n", sets.clone().count(), expiring.len()));
    // Each millisecond may have a set, but a date shows only seconds.
    let mut dates = HashMap::with_hasher(FixedState::default());
    for set in sets {
        let date = dates.entry(set[0].0.0.div_euclid(1000)).or_insert_with(|| java::date(set[0].0));
        put(out, format_args!("{} expire at {date}:\n", set.len()));
        for (_, connection) in set {
            let session = connection.session.as_ref().map_or(SessionId::NONE, |session| session.id);
            put(out, format_args!("\tip: {} sessionId: {session}\n", java::address(connection.peer)));
        }
    }
}

fn envi(out: &mut String, status: &Status) {
    let environment = &status.about.environment;
    out.push_str("Environment:\n");
    line(out, "zookeeper.version=", full_version());
    if let Some(name) = &environment.host_name {
        line(out, "host.name=", name);
    }
    // This server has no JVM, but tools expect the `java.*` lines. Print them with the value `<NA>`, which Apache uses
    // for a property that is not set.
    for name in ["version", "vendor", "home", "class.path", "library.path", "io.tmpdir", "compiler"] {
        put(out, format_args!("java.{name}=<NA>\n"));
    }
    for (name, value) in [
        ("os.name=", &environment.os_name),
        ("os.arch=", &environment.os_arch),
        ("os.version=", &environment.os_version),
        ("user.name=", &environment.user_name),
        ("user.home=", &environment.user_home),
        ("user.dir=", &environment.user_dir),
    ] {
        if let Some(value) = value {
            line(out, name, value);
        }
    }
    if let Some(memory) = status.memory {
        line(out, "os.memory.free=", format_args!("{}MB", memory.free_mb));
        line(out, "os.memory.max=", format_args!("{}MB", memory.max_mb));
        line(out, "os.memory.total=", format_args!("{}MB", memory.total_mb));
    }
    if let Some(backend) = status.io_backend {
        line(out, "zoo.io=", backend);
    }
}

fn srvr(out: &mut String, status: &Status, with_clients: bool) {
    let server = &status.server;
    line(out, "Zookeeper version: ", full_version());
    if server.mode == ServingState::ReadOnly {
        out.push_str("READ-ONLY mode; serving only read-only clients\n");
    }
    if with_clients {
        out.push_str("Clients:\n");
        for connection in &status.connections {
            connection_line(out, connection, false);
        }
        out.push('\n');
    }
    let latency = &server.latency;
    let (min, max) = (latency.min() / 1000, latency.max() / 1000);
    put(out, format_args!("Latency min/avg/max: {min}/{}/{max}\n", average_ms(latency)));
    line(out, "Received: ", server.packets_received);
    line(out, "Sent: ", server.packets_sent);
    line(out, "Connections: ", server.connections);
    line(out, "Outstanding: ", server.outstanding);
    line(out, "Zxid: ", server.zxid);
    line(out, "Mode: ", server.mode.name());
    line(out, "Node count: ", server.node_count);
    if let Some(leader) = status.ensemble.as_ref().and_then(|ensemble| ensemble.leader) {
        let [last, min, max] = leader.proposal_sizes();
        put(out, format_args!("Proposal sizes last/min/max: {last}/{min}/{max}\n"));
    }
    out.extend(status.health.as_ref().map(Health::to_srvr));
}

/// Averages microsecond values and formats the result in milliseconds.
pub(super) fn average_ms(tally: &Tally) -> String {
    java::average(tally.sum, tally.count.saturating_mul(1000))
}

fn mntr(out: &mut String, status: &Status) {
    let (server, monitor) = (&status.server, &status.monitor);
    let mut print = |name: &str, value: &dyn Display| put(out, format_args!("zk_{name}\t{value}\n"));
    print("version", &full_version());
    print("server_state", &server.mode.name());
    if let Some(ensemble) = &status.ensemble {
        mntr_ensemble(&mut print, &server.mode, ensemble);
    }
    out.extend(status.health.as_ref().map(Health::to_mntr));
    for Metric { name, values, .. } in catalog::of_role(status).into_iter().chain(catalog::of_process(status)) {
        for (key, value) in values {
            metric(out, &key.map_or_else(|| name.to_owned(), |key| format!("{key}_{name}")), &value);
        }
    }
    for &stage in Stage::ALL {
        microseconds(out, format_args!("stage_{}", stage.name()), monitor.stages.get(stage));
    }
    for (name, values) in monitor.operations.iter() {
        microseconds(out, format_args!("op_{name}_latency"), Some(values));
    }
}

/// Prints the ensemble metrics that appear in `mntr` but not in `/metrics`. The metrics that appear in both outputs
/// come from `catalog`.
fn mntr_ensemble(print: &mut impl FnMut(&str, &dyn Display), mode: &ServingState, ensemble: &EnsembleStatus) {
    // As `QuorumPeer.getDetailedPeerState` gives it.
    let doing = match mode {
        ServingState::Leading => "leading - broadcast",
        ServingState::Following => "following - broadcast",
        ServingState::Observing => "observing - broadcast",
        ServingState::ReadOnly | ServingState::Looking | ServingState::Standalone => "looking",
    };
    print("peer_state", &doing);
    if let Some(master) = ensemble.observer_master {
        print("observer_master_id", &master);
    }
    if let Some(leader) = &ensemble.leader {
        // Apache renamed this to `learners` in 3.6. ClickHouse's Kubernetes operator reads the old name.
        print("followers", &leader.learners);
        // This metric is specific to zoo-server. Apache reports only the length of each learner's queue, not its lag.
        for (learner, lag) in &ensemble.lags {
            print(&format!("{learner}_learner_lag"), lag);
        }
    }
}

fn metric(out: &mut String, name: &str, value: &Value<'_>) {
    match *value {
        Value::Integer(number) => put(out, format_args!("zk_{name}\t{number}\n")),
        Value::Fraction(sum, count) => put(out, format_args!("zk_{name}\t{}\n", java::average(sum, count))),
        Value::Summary(values, unit) => summary(out, name, values.tally(), unit),
        Value::Latency(values) => summary_with_percentiles(out, name, values),
    }
}

/// Prints a latency in milliseconds for `mntr`: five lines for the summary (see `summary`), and four lines for the
/// percentiles.
fn summary_with_percentiles(out: &mut String, name: &str, values: &Histogram) {
    summary(out, name, values.tally(), 1000);
    for (quantile_name, quantile) in [("p50", 0.5), ("p95", 0.95), ("p99", 0.99), ("p999", 0.999)] {
        let ms = (values.quantile(quantile) + 500) / 1000;
        put(out, format_args!("zk_{quantile_name}_{name}\t{ms}\n"));
    }
}

/// Prints a latency metric that Apache does not report. The output has the number of samples, and their average, p50,
/// p99, p999 and maximum in microseconds.
fn microseconds(out: &mut String, name: std::fmt::Arguments<'_>, values: Option<&Histogram>) {
    let tally = values.map_or_else(Tally::default, |values| *values.tally());
    put(out, format_args!("zk_{name}_avg\t{}\n", java::average(tally.sum, tally.count)));
    for (quantile_name, quantile) in [("p50", 0.5), ("p99", 0.99), ("p999", 0.999)] {
        let us = values.map_or(0, |values| values.quantile(quantile));
        put(out, format_args!("zk_{name}_{quantile_name}\t{us}\n"));
    }
    put(out, format_args!("zk_{name}_max\t{}\n", tally.max()));
    put(out, format_args!("zk_{name}_cnt\t{}\n", tally.count));
}

/// Prints the average, minimum, maximum, count and sum for `mntr`. All but the count are divided by `unit`.
fn summary(out: &mut String, name: &str, tally: &Tally, unit: u64) {
    put(out, format_args!("zk_avg_{name}\t{}\n", java::average(tally.sum, tally.count.saturating_mul(unit))));
    put(out, format_args!("zk_min_{name}\t{}\n", tally.min() / unit));
    put(out, format_args!("zk_max_{name}\t{}\n", tally.max() / unit));
    put(out, format_args!("zk_cnt_{name}\t{}\n", tally.count));
    put(out, format_args!("zk_sum_{name}\t{}\n", tally.sum / unit));
}

#[cfg(test)]
mod tests;
