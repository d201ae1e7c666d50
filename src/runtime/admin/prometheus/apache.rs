//! Apache's metrics as its `PrometheusMetricsProvider` exposes them.

use zoo_core::latency::Distribution;
use zoo_core::replica::message::ServingState;

use super::family::{Family, Kind, Series, Summary, Value, gauge};
use super::own;
use super::window::Checkpoint;
use crate::admin::catalog::{self, MS, Metric};
use crate::admin::health::{Health, MemoryQuota, State, Warning};
use crate::admin::status::Status;

const BASIC_QUANTILES: &[f64] = &[0.5];
const ADVANCED_QUANTILES: &[f64] = &[0.5, 0.9, 0.99];

/// Returns the metric families that Apache exposes for a server in `role`. The quantiles cover the values that were
/// recorded after `start`.
pub(super) fn families(status: &Status, role: Option<ServingState>, start: &Checkpoint) -> Vec<Family> {
    let mut metrics = catalog::of_process(status);
    metrics.retain(|metric| !own::renames(metric.name));
    if role.is_some() {
        metrics.extend(catalog::of_role(status));
    }
    if role == Some(ServingState::Following) {
        // Apache's `/metrics` has this gauge on every follower, although its `mntr` has it only on observer masters.
        metrics.push(Metric::gauge("synced_observers", 0));
    }
    metrics.into_iter().map(|metric| family(metric, start)).collect()
}

/// An extra series of `up` with the value 0, while Apache's process would be down. The scrape itself succeeds, because the
/// operator needs the other metrics most then. Its label keeps it apart from the series that Prometheus adds.
pub(super) fn up(health: &Health) -> Option<Family> {
    let family = gauge("up", "Always 0. It exists while the server refuses writes for lack of disk space or memory.");
    health.state.is_fatal_for_apache().then(|| family.by("zoo_state", [(health.state.name(), false)]))
}

/// The tree and its quota as the JVM's heap, under the names of Apache 3.9 and of later Prometheus clients.
pub(super) fn heap(health: &Health) -> impl Iterator<Item = Family> {
    let is_full = health.state == State::MemoryFull || health.warnings.contains(&Warning::MemoryLow);
    health.memory_quota.into_iter().flat_map(move |MemoryQuota { used, total }| {
        // The process can run out of memory before the tree reaches its quota.
        let max = if is_full { total.min(used) } else { total };
        [
            (["jvm_memory_bytes_used", "jvm_memory_used_bytes"], "The size of the tree.", used),
            (["jvm_memory_bytes_committed", "jvm_memory_committed_bytes"], "The size of the tree.", used),
            (["jvm_memory_bytes_max", "jvm_memory_max_bytes"], "The size at which the tree stops growing.", max),
        ]
        .into_iter()
        .flat_map(|(names, help, bytes)| names.map(|name| gauge(name, help).by("area", [("heap", bytes)])))
    })
}

fn family(Metric { name, kind, values }: Metric<'_>, start: &Checkpoint) -> Family {
    let kind = match kind {
        catalog::Kind::Gauge => Kind::Gauge,
        catalog::Kind::Counter => Kind::Counter,
        catalog::Kind::Summary => Kind::Summary,
    };
    let series = values.into_iter().map(|(key, value)| {
        let earlier = || start.get(name, key.as_deref());
        let value = match value {
            catalog::Value::Integer(number) => Value::Number(number as f64),
            catalog::Value::Fraction(_, 0) => Value::Number(0.0),
            catalog::Value::Fraction(numerator, denominator) => Value::Number(numerator as f64 / denominator as f64),
            catalog::Value::Summary(values, unit) => summary(values, earlier(), unit, BASIC_QUANTILES),
            catalog::Value::Latency(values) => summary(&values.into(), earlier(), MS, ADVANCED_QUANTILES),
        };
        Series { labels: key.map(|key| ("key", key)).into_iter().collect(), value }
    });
    Family { name, help: name, kind, series: series.collect() }
}

fn summary(values: &Distribution, earlier: Option<&Distribution>, unit: u64, quantiles: &[f64]) -> Value {
    let (none, in_unit) = (Distribution::default(), |value: u64| value as f64 / unit as f64);
    let at = |quantile| values.quantile_since(earlier.unwrap_or(&none), quantile).map_or(f64::NAN, in_unit);
    Value::Summary(Summary {
        count: values.tally().count,
        sum: in_unit(values.tally().sum),
        quantiles: quantiles.iter().map(|&quantile| (quantile, at(quantile))).collect(),
    })
}
