"""Runs `zoo-server bench` against both servers, and checks its report in a browser.

    tests/py report                     every workload against Apache's server; two runs against ours, the page in Chromium
    tests/py report --screenshot FILE   also a picture of the page, for a person to look at

The page must show a non-empty plot for each run, raise no errors, and be self-contained. It must contain no URL, and
the browser's network log must show no request from it.
"""

import argparse
import html.parser
import json
import os
import re
import subprocess
import tempfile

from tests import ROOT
from tests.lib.servers import Server

BINARY = os.environ.get("ZOO_SERVER", os.path.join(ROOT, "target", "release", "zoo-server"))
WORKLOADS = ["get", "set", "create", "delete", "exists", "children", "mix", "multi", "ephemeral", "session", "watch", "connect"]
SECONDS_MAX = 120
# These flags turn off the browser's own network traffic.
BROWSER = ["chromium", "--headless", "--no-sandbox", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-component-update",
           "--disable-background-networking", "--disable-sync", "--disable-default-apps", "--disable-domain-reliability",
           "--window-size=1280,2600"]
# This name would break a page that does not escape it.
NAME = 'ours </script><b onload="x">&amp; 2'


def bench(*words):
    done = subprocess.run([BINARY, "bench", *words], capture_output=True, text=True, timeout=SECONDS_MAX)
    assert done.returncode == 0, f"bench {' '.join(words)} ended with {done.returncode}:\n{done.stdout}{done.stderr}"
    return done.stdout


def against_apache():
    """Runs each workload in a closed loop and at a fixed rate. The load generator checks every response."""
    with Server("apache", {"maxClientCnxns": 0}) as server:
        for workload in WORKLOADS:
            few = ["--hosts", server.address, "--duration", "500ms", "--warm-up", "200ms", "--keys", "300", "--watchers", "20",
                   "--connections", "8", "--quiet"]
            bench(workload, *few)
            bench(workload, *few, "--rate", "200", "--server-stages")
        print(f"{len(WORKLOADS)} workloads against Apache's server: every answer good")


def two_runs(folder):
    """Makes two short runs against our server, and returns their result files."""
    files = [os.path.join(folder, f"{name}.json") for name in ("closed", "paced")]
    with Server("zoo", {"maxClientCnxns": 0}) as server:
        few = ["--hosts", server.address, "--duration", "3s", "--warm-up", "500ms", "--quiet"]
        bench("mix", *few, "--name", NAME, "--json", files[0], "--hgrm", os.path.join(folder, "closed"))
        bench("mix", *few, "--rate", "500", "--name", "at a rate", "--json", files[1], "--server-stages")
    for file in files:
        with open(file) as text:
            run = json.load(text)
        assert run["format"] == "zoo-bench-1" and run["operations"] > 100 and len(run["timeline"]) == 3, run
        assert len(run["percentiles"]) > 20, run["percentiles"]
        assert run["percentiles"][-1][1] == run["latency_us"]["max"], (run["percentiles"][-1], run["latency_us"])
    with open(os.path.join(folder, "closed.hgrm")) as text:
        lines = text.read().splitlines()
    assert lines[0].split() == ["Value", "Percentile", "TotalCount", "1/(1-Percentile)"], lines[0]
    assert lines[-1].startswith("#[Buckets"), lines[-1]
    return files


class Page(html.parser.HTMLParser):
    """The parts of a page that the tests check."""

    def __init__(self):
        super().__init__()
        self.figure = None
        self.paths = {}
        self.references = []
        self.cells = []
        self.bold = 0

    def handle_starttag(self, tag, attributes):
        attributes = dict(attributes)
        self.references += [f"{tag} {key}={value}" for key, value in attributes.items()
                            if key in ("src", "href", "action", "srcset", "data", "poster") and value != "data:,"]
        self.bold += tag == "b" and "onload" in attributes
        if tag == "figure":
            self.figure = attributes["id"]
        if tag == "path" and attributes.get("class") == "series":
            self.paths.setdefault(self.figure, []).append((attributes["data-run"], attributes["d"]))

    def handle_data(self, data):
        self.cells.append(data)


def browse(page, folder, *words):
    done = subprocess.run([*BROWSER, f"--user-data-dir={tempfile.mkdtemp(dir=folder)}", *words, f"file://{page}"],
                          capture_output=True, text=True, timeout=SECONDS_MAX)
    assert done.returncode == 0, f"chromium ended with {done.returncode}:\n{done.stderr}"
    return done.stdout, done.stderr


def requests_of_page(net_log):
    """Returns the URLs that the page requested. Chromium logs the origin of a local page as "null", and no origin for
    its own requests."""
    with open(net_log) as text:
        events = [event.get("params", {}) for event in json.load(text)["events"]]
    return {event["url"] for event in events
            if event.get("initiator") == "null" and not event.get("url", "file:").startswith(("file:", "data:"))}


def check_page(page, folder, screenshot):
    with open(page) as text:
        source = text.read()
    addresses = re.findall(r"(?:https?|wss?|ftp):|//[a-z0-9-]+\.[a-z]", source)
    assert not addresses, f"the page contains URLs: {addresses}"

    net_log = os.path.join(folder, "net.json")
    dom, said = browse(page, folder, "--enable-logging=stderr", f"--log-net-log={net_log}", "--dump-dom")
    assert "CONSOLE" not in said, f"the page logged messages:\n{said}"
    shown = Page()
    shown.feed(dom)
    for figure in ("percentiles", "throughput", "latency"):
        paths = shown.paths.get(figure, [])
        assert [name for name, _ in paths] == [NAME, "at a rate"], f"{figure}: {paths}"
        least = 20 if figure == "percentiles" else 3
        for name, path in paths:
            points = [tuple(map(float, point.split())) for point in re.split("[ML]", path)[1:]]
            assert len(points) >= least, f"{figure}: {name} has {len(points)} points"
            assert all(0 <= x <= 1100 and 0 <= y <= 340 for x, y in points), f"{figure}: {name} leaves the plot: {points}"
            assert all(a[0] <= b[0] for a, b in zip(points, points[1:])), f"{figure}: {name} goes back: {points}"
            if figure == "percentiles":
                assert all(a[1] >= b[1] for a, b in zip(points, points[1:])), f"{name}: a percentile below the one before"
    assert NAME in shown.cells, "the run's name is not on the page as it was given"
    assert not shown.references, f"the page refers to external resources: {shown.references}"
    assert shown.bold == 0, "a run's name became markup"

    asked = requests_of_page(net_log)
    assert not asked, f"the page has made requests: {asked}"
    # Check that the network log would show a request.
    stranger = os.path.join(folder, "stranger.html")
    with open(stranger, "w") as text:
        text.write('<img src="http://127.0.0.1:9/x.png">')
    browse(stranger, folder, f"--log-net-log={net_log}", "--dump-dom")
    assert requests_of_page(net_log) == {"http://127.0.0.1:9/x.png"}, requests_of_page(net_log)
    print("the page shows both runs in three plots, and made no request")
    if screenshot:
        browse(page, folder, f"--screenshot={os.path.abspath(screenshot)}")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--screenshot", metavar="FILE")
    parser.add_argument("--skip-apache", action="store_true")
    options = parser.parse_args()
    if not options.skip_apache:
        against_apache()
    with tempfile.TemporaryDirectory(prefix="zoo-report-") as folder:
        page = os.path.join(folder, "report.html")
        bench("report", *two_runs(folder), "-o", page, "--title", "A <test> & more")
        check_page(page, folder, options.screenshot)


if __name__ == "__main__":
    main()
