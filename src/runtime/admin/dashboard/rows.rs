//! The panels of the Grafana dashboard and their Prometheus queries.
//!
//! [`Panel::query`] explains the abbreviations in the queries.

use super::panel::Panel;

/// A group of panels that the dashboard shows side by side.
type Line = Vec<Panel>;

const REQUESTS: &str = "zoo_request_duration_seconds";
const STAGES: &str = "zoo_stage_duration_seconds";
const READS: &str = r#", operation=~"get.*|exists|multiRead""#;
const WRITES: &str = r#", operation=~"create|create2|createContainer|createTTL|delete|setData|setACL|multi""#;

/// Builds a query that computes one quantile across all servers selected in the dashboard. Prometheus stores a
/// histogram in either native or classic form, so the query tries both. `matchers` is either empty or holds additional
/// label matchers with a leading comma, as in `, stage="sync"`.
fn quantile(quantile: f64, histogram: &str, matchers: &str, by: &str) -> String {
    let classic_by = if by.is_empty() { "le".to_owned() } else { format!("le, {by}") };
    format!(
        "histogram_quantile({quantile}, sum by ({by}) (rate({histogram}{{@{matchers}}}[]))) or \
         histogram_quantile({quantile}, sum by ({classic_by}) (rate({histogram}_bucket{{@{matchers}}}[])))"
    )
}

/// Adds the median and two high quantiles.
fn with_quantiles(panel: Panel, histogram: &str, matchers: &str) -> Panel {
    let add = |panel: Panel, (legend, at)| panel.query(legend, &quantile(at, histogram, matchers, ""));
    [("p50", 0.5), ("p99", 0.99), ("p99.9", 0.999)].into_iter().fold(panel, add)
}

pub(super) fn overview() -> Line {
    let writable = r#"(leader_uptime{#} or zoo_role{#, role="standalone"} == 1)
                      unless on (instance) zoo_health_level{#} == 2"#;
    let degraded = "group(zoo_health_level{#} > 0 or up{#} == 0 or quorum_size{#} - synced_followers{#} > 1)";
    let state = &format!("(({degraded} or vector(0)) and on () ({writable})) or vector(2)");
    let states = [("Healthy", "green"), ("Degraded", "orange"), ("No writes", "red")];
    vec![
        Panel::stat("Ensemble", "none", "`zoo-server status` gives the reason.").states(states).query("", state),
        Panel::stat("Servers serving", "none", "Servers that accept clients.")
            .query("", "sum(zoo_serving{#}) or vector(0)"),
        Panel::stat("Servers unavailable", "none", "Servers that are down or cannot accept writes.")
            .red_from(1.0)
            .query("", "count(up{#} == 0 or zoo_health_level{#} == 2) or vector(0)"),
        Panel::stat("Requests", "reqps", "Requests answered, including pings.")
            .query("", "sum(rate(zoo_requests_total{@}[]))"),
        Panel::stat("Read p99", "s", "99% of reads take less time in the server.")
            .query("", &format!("({}) >= 0", quantile(0.99, REQUESTS, READS, ""))),
        Panel::stat("Write p99", "s", "99% of writes take less time in the server.")
            .query("", &format!("({}) >= 0", quantile(0.99, REQUESTS, WRITES, ""))),
        Panel::stat("Sessions", "short", "Sessions in the whole ensemble.").query("", "max(global_sessions{#})"),
        Panel::stat("Znodes", "short", "Znodes in the tree.").query("", "max(znode_count{#})"),
    ]
}

pub(super) fn roles() -> Panel {
    let states = [
        ("down", "red"),
        ("starting", "yellow"),
        ("looking", "orange"),
        ("read-only", "yellow"),
        ("observer", "purple"),
        ("follower", "blue"),
        ("leader", "green"),
        ("standalone", "green"),
    ];
    let role =
        |(number, (role, _)): (usize, &(&str, &str))| format!(r#"{number} * (zoo_role{{@, role="{role}"}} == 1)"#);
    let roles: Vec<_> = states.iter().enumerate().skip(1).map(role).collect();
    Panel::timeline("Roles", "A looking server takes part in an election. Down means that the scrape failed.")
        .states(states)
        .per_server(&format!("max by (instance) ({} or up{{@}} == 0)", roles.join(" or ")))
}

/// The rows below the overview, with their titles.
pub(super) fn details() -> [(&'static str, Vec<Line>); 7] {
    [
        ("Requests", requests()),
        ("Replication", replication()),
        ("Disk", disk()),
        ("Backup and scrub", backup()),
        ("Clients", clients()),
        ("Data", data()),
        ("Process", process()),
    ]
}

fn requests() -> Vec<Line> {
    let reads = Panel::graph("Read latency", "s", "From the socket read to the socket write, over all servers.");
    let writes = Panel::graph("Write latency", "s", "Includes the sync of the log on a quorum.");
    let stages = "decode: parsing. queue: waiting for a batch. log_write and sync: the disk. quorum: waiting for the \
                  commit, which overlaps the disk. publish: reaching the client's thread. answer: the socket write.";
    vec![
        vec![
            Panel::graph("Requests by operation", "reqps", "Requests answered, including those that failed.")
                .stacked()
                .query("{{operation}}", "sum by (operation) (rate(zoo_requests_total{@}[])) > 0"),
            with_quantiles(reads, REQUESTS, READS),
            with_quantiles(writes, REQUESTS, WRITES),
        ],
        vec![
            Panel::graph("p99 by operation", "s", "Shows which kind of request is slow.")
                .query("{{operation}}", &quantile(0.99, REQUESTS, "", "operation")),
            Panel::graph("p99 by stage", "s", stages).query("{{stage}}", &quantile(0.99, STAGES, "", "stage")),
            Panel::graph("p99 by server", "s", "One slow server usually lacks CPU time or has a slow network.")
                .per_server(&quantile(0.99, REQUESTS, "", "instance")),
        ],
        vec![
            Panel::graph("Requests by server", "reqps", "Clients stay on their server, so load can be uneven.")
                .per_server("sum by (instance) (rate(zoo_requests_total{@}[]))"),
            Panel::graph("Outstanding requests", "short", "Steady growth means overload.")
                .per_server("outstanding_requests{@}"),
            Panel::graph("Client traffic", "Bps", "Bytes of requests, responses and watch events.")
                .query("requests", "sum(rate(bytes_received_count{@}[]))")
                .query("responses", "sum(rate(response_bytes{@}[]))")
                .query("watch events", "sum(rate(watch_bytes{@}[]))"),
        ],
    ]
}

fn replication() -> Vec<Line> {
    vec![
        vec![
            Panel::graph("Transactions", "ops", "All servers apply the same transactions, so the lines should match.")
                .per_server("rate(zoo_transactions_total{@}[])"),
            Panel::graph("Follower lag", "short", "Proposals that each follower has not acknowledged yet.")
                .query("server {{learner}}", "max by (learner) (zoo_learner_lag_transactions{#})"),
            Panel::graph("Acknowledgment time", "ms", "Average time from a proposal to each follower's response.")
                .query("server {{key}}", "sum by (key) (rate(ack_latency_sum{#}[]) / rate(ack_latency_count{#}[]))"),
        ],
        vec![
            Panel::graph("Voters", "none", "Writes stop when fewer voters are in sync than a majority.")
                .query("configured", "max(zoo_voters{#})")
                .query("in sync", "max(synced_followers{#}) + 1 or 0 * max(zoo_voters{#})")
                .query("majority", "floor(max(zoo_voters{#}) / 2) + 1"),
            Panel::graph("Elections", "none", "Elections that each server has joined since it started.")
                .per_server("looking_count{@}"),
            Panel::graph("Learner synchronizations", "none", "A snapshot is needed if a learner is far behind.")
                .query("missing transactions", "sum(increase(diff_count{#}[]))")
                .query("snapshot", "sum(increase(snap_count{#}[]))"),
        ],
    ]
}

fn disk() -> Vec<Line> {
    let batch = "rate(sync_processor_batch_size_sum{@}[]) / rate(sync_processor_batch_size_count{@}[])";
    vec![
        vec![
            Panel::graph("Log sync p99", "s", "Every write waits for this on a quorum of servers.")
                .per_server(&quantile(0.99, STAGES, r#", stage="sync""#, "instance")),
            Panel::graph("Disk stalls", "none", "Log operations longer than fsync.warningthresholdms.")
                .per_server("increase(zoo_slow_syncs_total{@}[])"),
            Panel::graph("Free disk space", "bytes", "A server with a full disk rejects writes.")
                .per_server("min by (instance) (zoo_disk_available_bytes{@})"),
        ],
        vec![
            Panel::graph("Transactions per sync", "short", "Batches grow with the load and with a slower disk.")
                .per_server(batch),
            Panel::graph("Snapshots", "none", "Snapshots written.").per_server("increase(zoo_snapshots_total{@}[])"),
            Panel::graph("Snapshot time", "ms", "Median of the last ten minutes. Writes continue during a snapshot.")
                .per_server(r#"snapshottime{@, quantile="0.5"}"#),
        ],
    ]
}

fn backup() -> Vec<Line> {
    let span = "zoo_backup_restorable_to_timestamp_seconds{@} - zoo_backup_restorable_from_timestamp_seconds{@}";
    vec![vec![
        Panel::graph("Backup lag", "s", "The loss of all servers would lose the writes of this time.")
            .per_server("zoo_backup_lag_seconds{@}"),
        Panel::graph("Restorable span", "s", "How far back any second can be restored. A gap starts a new span.")
            .per_server(span),
        Panel::graph("Last scrub", "s", "Time since all data files were last checked.")
            .per_server("zoo_scrub_age_seconds{@}"),
    ]]
}

fn clients() -> Vec<Line> {
    vec![vec![
        Panel::graph("Connections", "short", "Open client connections.").per_server("num_alive_connections{@}"),
        Panel::graph("Connection events", "ops", "Rejected clients hit a limit. Dropped ones left their session open.")
            .query("session requests", "sum(rate(connection_request_count{@}[]))")
            .query("dropped", "sum(rate(connection_drop_count{@}[]))")
            .query("rejected", "sum(rate(connection_rejected{@}[]))")
            .query("expired sessions", "sum(rate(stale_sessions_expired{@}[]))")
            .query("failed TLS handshakes", "sum(rate(unsuccessful_handshake{@}[]))"),
        Panel::graph("Watches", "short", "Steady growth suggests a leak in a client.").per_server("watch_count{@}"),
    ]]
}

fn data() -> Vec<Line> {
    let quota =
        |of| format!("max by (key) (quota_{of}_usage_per_namespace{{#}} / (quota_{of}_limit_per_namespace{{#}} > 0))");
    vec![
        vec![
            Panel::graph("Znodes", "short", "Ephemeral znodes are deleted when their session ends.")
                .query("all", "max(znode_count{#})")
                .query("ephemeral", "max(ephemerals_count{#})"),
            Panel::graph("Data size", "bytes", "Bytes of all paths and data.").per_server("approximate_data_size{@}"),
            Panel::graph("Quota use", "percentunit", "Usage divided by limit, for each top-level znode with quotas.")
                .query("/{{key}} znodes", &quota("count"))
                .query("/{{key}} bytes", &quota("bytes")),
        ],
        vec![
            Panel::graph("Reads by top-level znode", "Bps", "The ten that clients read most.")
                .query("/{{key}}", "topk(10, sum by (key) (rate(read_per_namespace_sum{@}[])))"),
            Panel::graph("Writes by top-level znode", "Bps", "The ten that clients write most.")
                .query("/{{key}}", "topk(10, max by (key) (rate(write_per_namespace_sum{@}[])))"),
        ],
    ]
}

fn process() -> Vec<Line> {
    vec![vec![
        Panel::graph("CPU", "percentunit", "100% is one core.").per_server("rate(process_cpu_seconds_total{@}[])"),
        Panel::graph("Memory", "bytes", "Resident memory.").per_server("process_resident_memory_bytes{@}"),
        Panel::graph("File descriptors", "percentunit", "Share of the limit. Each connection needs one.")
            .per_server("process_open_fds{@} / process_max_fds{@}"),
        Panel::graph("Uptime", "s", "Time since the process started.")
            .per_server("time() - process_start_time_seconds{@}"),
    ]]
}
