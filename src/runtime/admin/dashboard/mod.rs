//! A Grafana dashboard and Prometheus alert rules for the metrics of [`super::prometheus`].
//!
//! Both treat servers with the same `job` and `namespace` labels as one ensemble. `tests/system/admin/test_prometheus.py` runs
//! every query on a real Prometheus, with classic and with native histograms. `tests/system/admin/test_alerts.py`
//! checks when each rule fires.

use zoo_core::wire::op::{Class, OpCode};

/// The dashboard as JSON, for Grafana 9 and later.
pub fn grafana() -> String {
    let names = |classes: [Class; 3]| {
        let operations = OpCode::ALL.iter().filter(|op| classes.contains(&op.class()));
        operations.filter_map(|op| op.name()).collect::<Vec<_>>().join("|")
    };
    include_str!("grafana.json")
        .replace("<reads>", &names([Class::Read, Class::LongRead, Class::KeeperRead]))
        .replace("<writes>", &names([Class::Write, Class::Multi, Class::KeeperWrite]))
}

/// A rule file for Prometheus.
pub const ALERTS: &str = include_str!("alerts.yml");

#[cfg(test)]
mod tests {
    #[test]
    fn the_latency_panels_include_keepers_operations() {
        let text = super::grafana();
        assert!(serde_json::from_str::<serde_json::Value>(&text).is_ok());
        assert!(text.contains("|listRecursive") && text.contains("|removeRecursive|") && !text.contains("~\\\"<"));
    }
}
