//! Apache's metrics with their names, kinds and values. `mntr` and `/metrics` both print this list.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use zoo_core::ids::ServerId;
use zoo_core::latency::{Distribution, Histogram, Namespaces, Operations};
use zoo_core::wire::op::OpCode;

use super::absent;
use super::keyed::{Keyed, LearnerMetrics, QuotaSums};
use super::metrics::{Counter, Latency, Measure, Metrics};
use super::status::{LeaderStatus, MonitorStatus, ResponseBytes, Status};

/// Microseconds per millisecond. Times are recorded in microseconds and reported in milliseconds.
pub(super) const MS: u64 = 1000;

static NO_VALUES: LazyLock<Distribution> = LazyLock::new(Distribution::default);
static NO_KEYS: LazyLock<Keyed> = LazyLock::new(Keyed::default);
static NO_LATENCIES: LazyLock<Histogram> = LazyLock::new(Histogram::default);

/// One metric.
pub(super) struct Metric<'a> {
    /// The metric's name, without the prefix `zk_` that `mntr` adds.
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    /// The metric's values with their keys. A plain metric has one value, whose key is `None`. Other metrics have one
    /// value for each namespace or learner, and the key names that namespace or learner.
    pub(super) values: Vec<(Option<String>, Value<'a>)>,
}

/// The type of a metric. It matches the type that Apache's server gives to the same metric.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Gauge,
    Counter,
    Summary,
}

pub(super) enum Value<'a> {
    Integer(i128),
    /// A numerator and a denominator. The fraction counts as zero if the denominator is zero.
    Fraction(u64, u64),
    /// Apache's basic summary, and a divisor that converts its values to the reported unit.
    Summary(&'a Distribution, u64),
    /// A latency histogram. It is reported with percentiles, in the form that Apache calls an "advanced" summary.
    Latency(&'a Histogram),
}

impl<'a> Metric<'a> {
    fn single(name: &'static str, kind: Kind, value: Value<'a>) -> Self {
        Self { name, kind, values: vec![(None, value)] }
    }

    pub(super) fn gauge(name: &'static str, value: impl Into<i128>) -> Self {
        Self::single(name, Kind::Gauge, Value::Integer(value.into()))
    }

    fn counter(name: &'static str, value: u64) -> Self {
        Self::single(name, Kind::Counter, Value::Integer(value.into()))
    }

    fn keyed<K: ToString>(name: &'static str, kind: Kind, values: impl Iterator<Item = (K, Value<'a>)>) -> Self {
        Self { name, kind, values: values.map(|(key, value)| (Some(key.to_string()), value)).collect() }
    }
}

/// The gauges that are reported only while the server has a role, and not during startup or an election. Apache
/// registers them in `ZooKeeperServer.registerMetrics` and its subclasses.
pub(super) fn of_role(status: &Status) -> Vec<Metric<'_>> {
    let (server, monitor) = (&status.server, &status.monitor);
    // Before the first response the sizes are -1, as in `BufferStats`.
    let size = |size: fn(&ResponseBytes) -> u64| monitor.response_bytes.as_ref().map_or(-1, |bytes| size(bytes) as i64);
    let average = Value::Fraction(server.latency.sum, server.latency.count.saturating_mul(MS));
    let mut metrics = vec![
        Metric::gauge("uptime", monitor.uptime_ms),
        Metric::single("avg_latency", Kind::Gauge, average),
        Metric::gauge("max_latency", server.latency.max() / MS),
        Metric::gauge("min_latency", server.latency.min() / MS),
        Metric::gauge("packets_received", server.packets_received),
        Metric::gauge("packets_sent", server.packets_sent),
        Metric::gauge("num_alive_connections", server.connections),
        Metric::gauge("outstanding_requests", server.outstanding),
        Metric::gauge("znode_count", server.node_count),
        Metric::gauge("watch_count", monitor.watches),
        Metric::gauge("ephemerals_count", monitor.ephemerals),
        Metric::gauge("approximate_data_size", monitor.approximate_data_bytes),
        Metric::gauge("global_sessions", monitor.global_sessions),
        Metric::gauge("local_sessions", monitor.local_sessions),
        Metric::gauge("auth_failed_count", monitor.auth_failed),
        Metric::gauge("last_client_response_size", size(|bytes| bytes.last)),
        Metric::gauge("max_client_response_size", size(|bytes| bytes.max)),
        Metric::gauge("min_client_response_size", size(|bytes| bytes.min)),
        Metric::single(
            "connection_drop_probability",
            Kind::Gauge,
            Value::Fraction(monitor.connection_drop_ppm, 1_000_000),
        ),
    ];
    metrics.extend(monitor.open_files.map(|files| Metric::gauge("open_file_descriptor_count", files)));
    metrics.extend(monitor.open_files_max.map(|files| Metric::gauge("max_file_descriptor_count", files)));
    metrics.extend(absent::GAUGES.iter().map(|name| Metric::gauge(name, 0)));
    metrics.extend(of_quotas(&namespaces(monitor).quotas));
    if let Some(ensemble) = &status.ensemble {
        metrics.push(Metric::gauge("quorum_size", ensemble.quorum_size));
        metrics.extend(ensemble.leader.iter().flat_map(of_leader));
    }
    metrics
}

fn of_quotas(quotas: &Namespaces<QuotaSums>) -> [Metric<'static>; 4] {
    let gauge = |name, sum: fn(&QuotaSums) -> i64| {
        Metric::keyed(name, Kind::Gauge, quotas.iter().map(|(key, sums)| (key, Value::Integer(sum(sums).into()))))
    };
    [
        gauge("quota_count_limit_per_namespace", |sums| sums.count_limit),
        gauge("quota_bytes_limit_per_namespace", |sums| sums.bytes_limit),
        gauge("quota_count_usage_per_namespace", |sums| sums.count_usage),
        gauge("quota_bytes_usage_per_namespace", |sums| sums.bytes_usage),
    ]
}

fn of_leader<'a>(leader: &LeaderStatus) -> [Metric<'a>; 9] {
    let [last, min, max] = leader.proposal_sizes();
    [
        Metric::gauge("learners", leader.learners),
        Metric::gauge("synced_followers", leader.synced_followers),
        Metric::gauge("synced_non_voting_followers", 0),
        Metric::gauge("synced_observers", leader.synced_observers),
        Metric::gauge("pending_syncs", leader.pending_syncs),
        Metric::gauge("leader_uptime", leader.uptime_ms),
        Metric::gauge("last_proposal_size", last),
        Metric::gauge("min_proposal_size", min),
        Metric::gauge("max_proposal_size", max),
    ]
}

/// The metrics that are always reported, whatever the server's role (Apache's `ServerMetrics`).
pub(super) fn of_process(status: &Status) -> Vec<Metric<'_>> {
    let ensemble = status.ensemble.as_ref();
    let mut metrics = vec![Metric::counter("looking_count", ensemble.map_or(0, |ensemble| ensemble.elections))];
    metrics.extend(of_metrics(&status.monitor.metrics));
    metrics.extend(of_operations(&status.monitor.operations));
    metrics.extend(of_keys(namespaces(&status.monitor), &status.monitor.keyed.learners));
    let summary = |name, value| Metric::single(name, Kind::Summary, value);
    metrics.extend(absent::COUNTERS.iter().map(|name| Metric::counter(name, 0)));
    metrics.extend(absent::SUMMARIES.iter().map(|name| summary(*name, Value::Summary(&NO_VALUES, 1))));
    metrics.extend(absent::LATENCIES.iter().map(|name| summary(*name, Value::Latency(&NO_LATENCIES))));
    metrics
}

fn of_metrics(metrics: &Metrics) -> impl Iterator<Item = Metric<'_>> {
    let counters = Counter::ALL.iter().filter(|counter| !counter.name().is_empty()).filter_map(|&counter| {
        let kind = if counter == Counter::TlsHandshakes { Kind::Gauge } else { Kind::Counter };
        Some(Metric::single(counter.name(), kind, Value::Integer(metrics.counter(counter)?.into())))
    });
    let measures = Measure::ALL.iter().filter_map(|&measure| {
        let value = Value::Summary(metrics.distribution(measure)?, if measure.is_time() { MS } else { 1 });
        Some(Metric::single(measure.name(), Kind::Summary, value))
    });
    let latencies = Latency::ALL.iter().filter_map(|&latency| {
        Some(Metric::single(latency.name(), Kind::Summary, Value::Latency(metrics.latency(latency)?)))
    });
    counters.chain(measures).chain(latencies)
}

/// Apache 3.10's `op_count_*`. Several operations share one counter.
fn of_operations(operations: &Operations) -> impl Iterator<Item = Metric<'_>> {
    let mut counts: BTreeMap<_, _> = OpCode::ALL.iter().filter_map(|op| Some((op.counter()?, 0))).collect();
    for (op, latencies) in operations.by_op() {
        if let Some(count) = op.and_then(|op| counts.get_mut(op.counter()?)) {
            *count += latencies.tally().count;
        }
    }
    counts.insert("op_count_total", counts.values().sum());
    counts.into_iter().map(|(name, count)| Metric::counter(name, count))
}

/// The metrics per namespace that the reader may see.
fn namespaces(monitor: &MonitorStatus) -> &Keyed {
    if monitor.hides_namespaces { &NO_KEYS } else { &monitor.keyed }
}

fn of_keys<'a>(keyed: &'a Keyed, learners: &'a BTreeMap<ServerId, LearnerMetrics>) -> [Metric<'a>; 6] {
    let reads = keyed.reads.iter().map(|(key, bytes)| (key, Value::Summary(bytes, 1)));
    let writes = keyed.writes.iter().map(|(key, bytes)| (key, Value::Summary(bytes, 1)));
    let errors = keyed.quota_errors.iter().map(|(key, count)| (key, Value::Integer((*count).into())));
    let learners = || learners.iter().map(|(server, learner)| (server.0, learner));
    let queue_sizes = learners().map(|(id, learner)| (id, Value::Summary(&learner.queue_size, 1)));
    let queue_times = learners().map(|(id, learner)| (id, Value::Latency(&learner.queue_time)));
    let acks = learners().filter_map(|(id, learner)| Some((id, Value::Latency(learner.ack_latency.as_ref()?))));
    [
        Metric::keyed("read_per_namespace", Kind::Summary, reads),
        Metric::keyed("write_per_namespace", Kind::Summary, writes),
        Metric::keyed("quota_exceeded_error_per_namespace", Kind::Counter, errors),
        Metric::keyed("learner_handler_qp_size", Kind::Summary, queue_sizes),
        Metric::keyed("learner_handler_qp_time_ms", Kind::Summary, queue_times),
        Metric::keyed("ack_latency", Kind::Summary, acks),
    ]
}
