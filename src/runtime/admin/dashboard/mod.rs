//! A Grafana dashboard and Prometheus alert rules for the metrics of [`super::prometheus`].
//!
//! Both treat servers with the same `job` and `namespace` labels as one ensemble. `tests/admin/test_prometheus.py` runs
//! every query on a real Prometheus, with classic and with native histograms. `tests/admin/test_alerts.py`
//! checks when each rule fires.

mod grafana;
mod panel;
mod rows;

pub use grafana::grafana;

/// A rule file for Prometheus.
pub const ALERTS: &str = include_str!("alerts.yml");
