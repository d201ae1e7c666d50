"""Evaluates the alert rules with `promtool`, on series that a test provides."""

import json
import os
import re
import subprocess
import tempfile
from pathlib import Path

from tests import ROOT, TEST_ENV

PROGRAMS = os.path.join(TEST_ENV, "prometheus")
# `zoo-server dashboard alerts` prints this file.
RULES = Path(ROOT, "src/runtime/admin/dashboard/alerts.yml")
ALERTS = re.findall(r"- alert: (\w+)", RULES.read_text())


def promtool(*arguments, text=None):
    done = subprocess.run([os.path.join(PROGRAMS, "promtool"), *arguments], input=text, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


def check_alerts(scrapes, expected, ignored=(), step="1m"):
    """Checks which alerts fire. `scrapes` has one map from series to value for each step of time. `expected` maps steps
    to the names of all alerts that must fire then, except for the `ignored` ones, which may or may not."""
    def values(name):
        # Prometheus marks a series as stale when a scrape no longer has it.
        return " ".join(str(scrape.get(name, "stale")) for scrape in scrapes)

    count, unit = int(step[:-1]), step[-1]
    query = f'group by (alertname) (ALERTS{{alertstate="firing", alertname!~"{"|".join(ignored)}"}})'
    test = {
        "interval": step,
        "input_series": [{"series": name, "values": values(name)} for name in sorted(set().union(*scrapes))],
        "promql_expr_test": [{"expr": query, "eval_time": f"{at * count}{unit}",
                              "exp_samples": [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in names]}
                             for at, names in expected.items()],
    }
    with tempfile.NamedTemporaryFile("w", suffix=".yml") as file:
        json.dump({"rule_files": [str(RULES)], "evaluation_interval": step, "tests": [test]}, file)
        file.flush()
        promtool("test", "rules", file.name)
