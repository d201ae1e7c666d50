//! The overall structure of the Grafana dashboard: its variables, its annotations and the layout of its panels.

use serde_json::{Value, json};

use super::panel::{ENSEMBLE, Panel, datasource};
use super::rows;

/// The width of Grafana's grid.
const COLUMNS: usize = 24;

/// The dashboard, for Grafana 9 and later.
pub fn grafana() -> Value {
    let mut grid = Grid::default();
    grid.add_line(4, rows::overview());
    grid.add_line(5, vec![rows::roles()]);
    for (title, lines) in rows::details() {
        grid.add(json!({ "type": "row", "title": title, "collapsed": false, "panels": [] }), 0, COLUMNS, 1);
        grid.top += 1;
        lines.into_iter().for_each(|line| grid.add_line(8, line));
    }
    let new_leaders = json!({
        "name": "New leader",
        "datasource": datasource(),
        "enable": true,
        "iconColor": "orange",
        "expr": format!("max(changes(zoo_epoch{{{ENSEMBLE}}}[$__rate_interval])) > 0"),
        "step": "1m",
        "titleFormat": "New leader",
    });
    json!({
        "uid": "zoo-server",
        "title": "zoo-server",
        "description": "Health, requests, replication and storage of one zoo-server ensemble.",
        "tags": ["zoo-server", "zookeeper"],
        "schemaVersion": 37,
        "editable": true,
        "graphTooltip": 1,
        "refresh": "30s",
        "time": { "from": "now-1h", "to": "now" },
        "annotations": { "list": [new_leaders] },
        "templating": { "list": [
            { "name": "datasource", "label": "Data source", "type": "datasource", "query": "prometheus" },
            variable("job", "Job", "zoo_build_info", false),
            variable("namespace", "Namespace", r#"zoo_build_info{job="$job"}"#, true),
            variable("instance", "Servers", &format!("up{{{ENSEMBLE}}}"), true),
        ] },
        "panels": grid.panels,
    })
}

/// A dashboard variable that lets the viewer choose among the values of `label`. The choice "All" also matches series
/// that lack the label.
fn variable(label: &str, title: &str, selector: &str, has_all: bool) -> Value {
    json!({
        "name": label,
        "label": title,
        "type": "query",
        "datasource": datasource(),
        "query": format!("label_values({selector}, {label})"),
        "refresh": 2,
        "sort": 1,
        "includeAll": has_all,
        "multi": has_all,
        "allValue": ".*",
    })
}

#[derive(Default)]
struct Grid {
    panels: Vec<Value>,
    /// The y coordinate of the next line of panels.
    top: usize,
}

impl Grid {
    /// Adds panels of equal width, side by side.
    fn add_line(&mut self, height: usize, line: Vec<Panel>) {
        let width = COLUMNS / line.len();
        for (index, panel) in line.into_iter().enumerate() {
            self.add(panel.into_json(), index * width, width, height);
        }
        self.top += height;
    }

    fn add(&mut self, mut panel: Value, left: usize, width: usize, height: usize) {
        panel["id"] = json!(self.panels.len() + 1);
        panel["gridPos"] = json!({ "x": left, "y": self.top, "w": width, "h": height });
        self.panels.push(panel);
    }
}
