//! Unit tests of the Prometheus output. Two checks are elsewhere: `tests/system/admin/test_metrics.py` compares the metric
//! families with Apache's, and `tests/system/admin/test_prometheus.py` has Prometheus parse the text and protobuf formats.

use std::collections::BTreeSet;

use zoo_core::latency;
use zoo_core::wire::op::OpCode;

use super::family::Kind;
use super::histogram::Histogram;
use super::*;
use crate::admin::metrics::{Latency, Measure};

const fn minute(number: u64) -> Instant {
    Instant(number * 60_000_000)
}

fn samples(families: &[Family], names: &[&str]) -> Vec<String> {
    let text = text::encode(families, &names.iter().map(|name| (*name).to_owned()).collect());
    text.lines().filter(|line| !line.starts_with('#')).map(str::to_owned).collect()
}

#[test]
fn quantiles_cover_ten_minutes_and_totals_cover_all() {
    let (mut status, mut window) = (Status::default(), Window::new(minute(0)));
    let record = |status: &mut Status, us, count| {
        status.monitor.metrics.record_n(Measure::SyncTime, us, count);
        status.monitor.metrics.record_latency(Latency::Read, std::time::Duration::from_micros(us), count);
    };
    record(&mut status, 30, 10);
    for now in 1..=30 {
        if now % 2 == 0 {
            window.advance(&status, minute(now));
        }
        if now == 7 {
            record(&mut status, 5, 1);
        }
        let median = match now {
            ..10 => "0.03",
            10..16 => "0.005",
            _ => "NaN",
        };
        let families = families(&status, &ScrapeData::default(), &window, minute(now));
        for name in ["fsynctime", "readlatency"] {
            assert_eq!(samples(&families, &[name])[0], format!("{name}{{quantile=\"0.5\",}} {median}"), "{now}");
        }
        if now >= 7 {
            let totals = samples(&families, &["fsynctime_count", "fsynctime_sum"]);
            assert_eq!(totals, ["fsynctime_count 11.0", "fsynctime_sum 0.305"]);
        }
    }
}

#[test]
fn label_values_are_escaped() {
    let family = Family::new(Kind::Gauge, "a", "").by("key", [("q\"b\\n\né", 1e21)]);
    assert_eq!(samples(&[family], &[]), [r#"a{key="q\"b\\n\né",} 1000000000000000000000.0"#]);
}

#[test]
fn unknown_operations_share_one_series() {
    let mut status = Status::default();
    for op in (-20..200).map(OpCode) {
        status.monitor.operations.record_n(op, std::time::Duration::ZERO, 1);
    }
    let families = families(&status, &ScrapeData::default(), &Window::new(minute(0)), minute(0));
    let samples = samples(&families, &["zoo_requests_total"]);
    assert_eq!(samples.iter().filter(|sample| sample.contains("unknown")).count(), 1);
    let counts = samples.iter().map(|sample| sample.rsplit(' ').next().unwrap().parse::<f64>().unwrap());
    assert_eq!(counts.sum::<f64>() as u64, 220);
}

#[test]
fn latencies_fall_into_the_right_buckets() {
    let mut latencies = latency::Histogram::default();
    for (us, count) in [(0, 1), (9, 2), (10, 4), (980_000, 8), (990_000, 16), (1_020_000, 32), (20_000_000, 64)] {
        latencies.record_us(us, count);
    }
    let histogram = Histogram::of(&latencies);
    let classic = histogram.classic.map(|(_, count)| count);
    assert_eq!((&classic[..2], &classic[14..], histogram.count), (&[3, 7][..], &[7, 31, 63, 63, 63][..], 127));
    assert_eq!(histogram.zero_count, 1);
    assert_eq!(histogram.native, [(-133, 2), (-132, 4), (0, 24), (1, 32), (35, 64)]);
}

#[test]
fn protobuf_is_used_only_if_the_scraper_prefers_it() {
    let protobuf = "application/vnd.google.protobuf;proto=io.prometheus.client.MetricFamily;encoding=delimited";
    for (accept, is_protobuf) in [
        (format!("{protobuf},application/openmetrics-text;version=1.0.0;q=0.8,*/*;q=0.1"), true),
        (format!("text/plain;version=0.0.4;q=0.3, {protobuf}; q=0.7"), true),
        (format!("text/plain;version=0.0.4;q=0.5,{protobuf};q=0.4"), false),
        (format!("{protobuf};q=0"), false),
        (protobuf.replace("delimited", "text"), false),
        ("application/openmetrics-text;version=1.0.0".to_owned(), false),
        (String::new(), false),
    ] {
        assert_eq!(Format::negotiate(&accept, BTreeSet::new()) == Format::Protobuf, is_protobuf, "{accept}");
    }
    let names = BTreeSet::from(["uptime".to_owned()]);
    assert_eq!(Format::negotiate(protobuf, names.clone()), Format::Text(names));
}
