//! Apache's metrics as its `PrometheusMetricsProvider` exposes them.

use zoo_core::latency::Distribution;
use zoo_core::replica::message::ServingState;

use super::family::{Family, Kind, Series, Summary, Value};
use super::own;
use super::window::Checkpoint;
use crate::admin::catalog::{self, MS, Metric};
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
