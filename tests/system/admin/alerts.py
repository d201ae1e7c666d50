"""Evaluates the alert rules with `promtool`, on series that a test provides."""

import json
import os
import re
import subprocess
import tempfile
from pathlib import Path

from tests.system import ROOT, TEST_ENV

PROGRAMS = os.path.join(TEST_ENV, "prometheus")
# `zoo-server generate alerts` prints this file.
RULES = Path(ROOT, "src/runtime/admin/dashboard/alerts.yml")
ALERTS = re.findall(r"- alert: (\w+)", RULES.read_text())


def promtool(*arguments, text=None):
    done = subprocess.run([os.path.join(PROGRAMS, "promtool"), *arguments], input=text, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


def scenario(name, scrapes, expected, step="1m"):
    """One test for `check_alerts`. `scrapes` has one map from series to value for each step of time. `expected` maps
    steps to the names of all alerts that must fire then."""

    def values(series):
        # Prometheus marks a series as stale when a scrape no longer has it.
        return " ".join(str(scrape.get(series, "stale")) for scrape in scrapes)

    def check(at, alerts):
        return {
            "expr": 'group by (alertname) (ALERTS{alertstate="firing"})',
            "eval_time": f"{at * int(step[:-1])}{step[-1]}",
            "exp_samples": [{"labels": f'{{alertname="{alert}"}}', "value": 1} for alert in alerts],
        }

    return {
        "name": name,
        "interval": step,
        "promql_expr_test": [check(*each) for each in expected.items()],
        "input_series": [{"series": series, "values": values(series)} for series in sorted(set().union(*scrapes))],
    }


def check_alerts(*scenarios):
    """Runs scenarios that have the same step. They share one process, because promtool is slow to start."""
    (step,) = {each["interval"] for each in scenarios}
    with tempfile.NamedTemporaryFile("w", suffix=".yml") as file:
        json.dump({"rule_files": [str(RULES)], "evaluation_interval": step, "tests": scenarios}, file)
        file.flush()
        promtool("test", "rules", file.name)
