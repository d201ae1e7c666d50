//! Builds dashboard panels in Grafana's JSON format.

use serde_json::{Value, json};

/// The label matchers that select the ensemble.
pub(super) const ENSEMBLE: &str = r#"job="$job", namespace=~"$namespace""#;

/// A Grafana panel, without its position on the dashboard.
pub(super) struct Panel {
    json: Value,
    queries: Vec<Value>,
}

impl Panel {
    fn new(kind: &str, title: &str, description: &str, defaults: Value, options: Value) -> Self {
        let mut json = json!({ "type": kind, "title": title, "description": description, "datasource": datasource() });
        json["fieldConfig"]["defaults"] = defaults;
        json["fieldConfig"]["overrides"] = json!([]);
        json["options"] = options;
        Self { json, queries: Vec::new() }
    }

    /// A panel that shows one current value. `unit` is one of Grafana's unit ids.
    pub(super) fn stat(title: &str, unit: &str, description: &str) -> Self {
        let defaults = json!({ "unit": unit, "noValue": "-", "color": { "mode": "fixed", "fixedColor": "text" } });
        let options = json!({ "graphMode": "none", "colorMode": "value", "reduceOptions": { "calcs": ["last"] } });
        Self::new("stat", title, description, defaults, options)
    }

    /// A panel that plots each series as a line over time.
    pub(super) fn graph(title: &str, unit: &str, description: &str) -> Self {
        let defaults = json!({
            "unit": unit,
            "min": 0,
            "color": { "mode": "palette-classic" },
            "custom": { "lineWidth": 1, "fillOpacity": 8, "showPoints": "never" },
        });
        let options = json!({
            "legend": { "showLegend": true, "displayMode": "list", "placement": "bottom" },
            "tooltip": { "mode": "multi", "sort": "desc" },
        });
        Self::new("timeseries", title, description, defaults, options)
    }

    /// A panel with one horizontal bar for each series, which shows the state of that series over time.
    pub(super) fn timeline(title: &str, description: &str) -> Self {
        let defaults = json!({ "color": { "mode": "fixed" }, "custom": { "fillOpacity": 80, "lineWidth": 0 } });
        let options = json!({ "mergeValues": true, "showValue": "auto", "legend": { "showLegend": false } });
        Self::new("state-timeline", title, description, defaults, options)
    }

    /// Displays the values 0, 1, 2, ... as named states. Each item of `states` gives the text and color for one value,
    /// in order.
    pub(super) fn states<'a>(mut self, states: impl IntoIterator<Item = (&'a str, &'a str)>) -> Self {
        let state = |(index, (text, color)): (usize, (&str, &str))| {
            (index.to_string(), json!({ "index": index, "text": text, "color": color }))
        };
        let options: Value = states.into_iter().enumerate().map(state).collect();
        self.json["fieldConfig"]["defaults"]["mappings"] = json!([{ "type": "value", "options": options }]);
        self
    }

    /// Shows values from `limit` up in red, and lower values in green.
    pub(super) fn red_from(mut self, limit: f64) -> Self {
        let defaults = &mut self.json["fieldConfig"]["defaults"];
        let steps = json!([{ "color": "green", "value": null }, { "color": "red", "value": limit }]);
        defaults["color"] = json!({ "mode": "thresholds" });
        defaults["thresholds"] = json!({ "mode": "absolute", "steps": steps });
        self
    }

    /// Stacks the series, so that the top line is their sum.
    pub(super) fn stacked(mut self) -> Self {
        let custom = &mut self.json["fieldConfig"]["defaults"]["custom"];
        custom["stacking"] = json!({ "mode": "normal" });
        custom["fillOpacity"] = json!(40);
        self
    }

    /// Adds a query. `promql` may use three abbreviations. `{@` starts a selector for the servers that the viewer has
    /// chosen, and `{#` starts a selector for the whole ensemble. `[]` stands for the time range of a rate.
    pub(super) fn query(mut self, legend: &str, promql: &str) -> Self {
        let promql = promql
            .replace("{@", r#"{#, instance=~"$instance""#)
            .replace("{#", &format!("{{{ENSEMBLE}"))
            .replace("[]", "[$__rate_interval]");
        let is_instant = self.json["type"] == "stat";
        self.queries.push(json!({
            "refId": ('A'..).nth(self.queries.len()),
            "datasource": datasource(),
            "expr": promql,
            "legendFormat": legend,
            "instant": is_instant,
            "range": !is_instant,
        }));
        self
    }

    /// Adds a query with one series for each server.
    pub(super) fn per_server(self, promql: &str) -> Self {
        self.query("{{instance}}", promql)
    }

    pub(super) fn into_json(mut self) -> Value {
        self.json["targets"] = self.queries.into();
        self.json
    }
}

/// The data source that the viewer has chosen.
pub(super) fn datasource() -> Value {
    json!({ "type": "prometheus", "uid": "${datasource}" })
}
