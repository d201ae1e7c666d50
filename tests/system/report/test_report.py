"""Runs `zoo-server bench` against both servers, and checks its report in a browser.

The page must show a non-empty plot for each run, raise no errors, and be self-contained. It must contain no URL, and
the browser's network log must show no request from it. ZOO_TEST_SCREENSHOT names a file for a picture of the page.
"""

import html.parser
import json
import os
import re
import subprocess
import tempfile

import pytest

from tests.system.lib.commands import zoo_server
from tests.system.lib.servers import Server

WORKLOADS = ["get", "set", "create", "delete", "exists", "children", "mix", "multi", "ephemeral", "session", "watch", "connect"]
SECONDS_MAX = 120
# These flags turn off the browser's own network traffic.
BROWSER = [
    "chromium",
    "--headless",
    "--no-sandbox",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-component-update",
    "--disable-background-networking",
    "--disable-sync",
    "--disable-default-apps",
    "--disable-domain-reliability",
    "--window-size=1280,2600",
]
# This name would break a page that does not escape it.
NAME = 'ours </script><b onload="x">&amp; 2'


def bench(*words):
    done = zoo_server("bench", *words)
    assert done.returncode == 0, done
    return done.stdout


def save(file, *words):
    with open(file, "w") as result:
        result.write(bench(*words, "--json"))


@pytest.fixture(scope="module")
def apache():
    with Server("apache", {"maxClientCnxns": 0}) as server:
        yield server


@pytest.mark.apache
@pytest.mark.xdist_group("bench")
@pytest.mark.parametrize("workload", [pytest.param(name, marks=() if name == "mix" else pytest.mark.full) for name in WORKLOADS])
def test_bench_against_apache(apache, workload):
    """Runs the workload in a closed loop and at a fixed rate. The load generator checks every response."""
    few = ["--server", apache.address, "--duration", "500ms", "--warm-up", "200ms", "--quiet"]
    few += ["--watchers", "20"] if workload == "watch" else ["--connections", "8"]
    few += [] if workload in ("create", "ephemeral", "session", "watch", "connect") else ["--keys", "300"]
    bench(workload, *few)
    bench(workload, *few, "--rate", "200", "--server-stages")


@pytest.mark.full
@pytest.mark.apache
@pytest.mark.xdist_group("bench")
@pytest.mark.parametrize("workload", ["lock", "election"])
def test_recipes_against_apache(apache, workload):
    for contenders in ("1", "8", "50"):
        bench(workload, "--server", apache.address, "--duration", "1s", "--warm-up", "0", "--connections", contenders, "--quiet")


def two_runs(server, folder):
    """Makes two short runs against our server, and returns their result files."""
    files = [os.path.join(folder, f"{name}.json") for name in ("closed", "paced")]
    few = ["--server", server.address, "--duration", "3s", "--warm-up", "500ms", "--quiet"]
    save(files[0], "mix", *few, "--name", NAME, "--hgrm", os.path.join(folder, "closed"))
    save(files[1], "mix", *few, "--rate", "500", "--name", "at a rate", "--server-stages")
    for file in files:
        with open(file) as text:
            run = json.load(text)
        assert run["format"] == "zoo-bench-1" and run["operations"] > 100 and len(run["timeline"]) == int(run["seconds"]) >= 3, run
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
        self.references += [
            f"{tag} {key}={value}"
            for key, value in attributes.items()
            if key in ("src", "href", "action", "srcset", "data", "poster") and value != "data:,"
        ]
        self.bold += tag == "b" and "onload" in attributes
        if tag == "figure":
            self.figure = attributes["id"]
        if tag == "path" and attributes.get("class") == "series":
            self.paths.setdefault(self.figure, []).append((attributes["data-run"], attributes["d"]))

    def handle_data(self, data):
        self.cells.append(data)


def browse(page, folder, *words):
    done = subprocess.run(
        [*BROWSER, f"--user-data-dir={tempfile.mkdtemp(dir=folder)}", *words, f"file://{page}"],
        capture_output=True,
        text=True,
        timeout=SECONDS_MAX,
    )
    assert done.returncode == 0, f"chromium ended with {done.returncode}:\n{done.stderr}"
    return done.stdout, done.stderr


def requests_of_page(net_log):
    """Returns the URLs that the page requested. Chromium logs the origin of a local page as "null", and no origin for
    its own requests."""
    with open(net_log) as text:
        events = [event.get("params", {}) for event in json.load(text)["events"]]
    return {
        event["url"]
        for event in events
        if event.get("initiator") == "null" and not event.get("url", "file:").startswith(("file:", "data:"))
    }


@pytest.mark.chromium
@pytest.mark.full
def test_report_page(start_server, tmp_path):
    page = tmp_path / "report.html"
    bench("report", *two_runs(start_server({"maxClientCnxns": 0}), tmp_path), "-o", page, "--title", "A <test> & more")
    addresses = re.findall(r"(?:https?|wss?|ftp):|//[a-z0-9-]+\.[a-z]", page.read_text())
    assert not addresses, f"the page contains URLs: {addresses}"

    net_log = os.path.join(tmp_path, "net.json")
    dom, said = browse(page, tmp_path, "--enable-logging=stderr", f"--log-net-log={net_log}", "--dump-dom")
    assert "CONSOLE" not in said, f"the page logged messages:\n{said}"
    shown = Page()
    shown.feed(dom)
    for figure in ("percentiles", "throughput", "latency"):
        paths = shown.paths.get(figure, [])
        assert [name for name, _ in paths] == [NAME, "at a rate"], f"{figure}: {paths}"
        least = {"percentiles": 20, "throughput": 3, "latency": 1}[figure]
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
    foreign_page = os.path.join(tmp_path, "foreign_page.html")
    with open(foreign_page, "w") as text:
        text.write('<img src="http://127.0.0.1:9/x.png">')
    browse(foreign_page, tmp_path, f"--log-net-log={net_log}", "--dump-dom")
    assert requests_of_page(net_log) == {"http://127.0.0.1:9/x.png"}, requests_of_page(net_log)
    if screenshot := os.environ.get("ZOO_TEST_SCREENSHOT"):
        browse(page, tmp_path, f"--screenshot={os.path.abspath(screenshot)}")


@pytest.mark.chromium
@pytest.mark.full
def test_report_plots_latency_against_throughput(server, tmp_path):
    file, page = tmp_path / "sweep.json", tmp_path / "report.html"
    save(file, "get", "--server", server.address, "--rate", "1k,3k,9k,900M", "--duration", "2s", "--warm-up", "0")
    runs = json.loads(file.read_text())
    # The verdicts and the stall must not depend on this machine.
    for run, is_sustained in zip(runs, (True, True, False, False), strict=True):
        run["sustained"] = is_sustained
    runs[0]["timeline"] = [[0, 1000, 200, 300, 400], [1, 0, 0, 0, 0]]
    runs[0]["lateness_us"]["p99"] = 777_000
    file.write_text(json.dumps(runs))
    bench("report", file, "-o", page)
    dom, said = browse(page, tmp_path, "--enable-logging=stderr", "--dump-dom")
    assert "CONSOLE" not in said, said
    shown = Page()
    shown.feed(dom)
    assert [path.count("L") for _, path in shown.paths["sweep"]] == [3]
    assert "L" not in shown.paths["latency"][0][1], "a second without answers has no latency"
    assert "777 ms" in shown.cells, "the send delay is missing"
    environment = runs[0]["environment"]
    assert {"get: the highest sustained rate is 3,000 /s.", environment["machine"], environment["servers"][0]["version"]} <= set(
        shown.cells
    )


@pytest.mark.chromium
@pytest.mark.system
def test_report_begins_with_its_verdict_and_compares_equal_rates(server, tmp_path):
    words = ["get", "--server", server.address, "--keys", "5", "--rate", "100,1k", "--duration", "200ms", "--warm-up", "0"]
    runs = json.loads(bench(*words, "--rounds", "2", "--json"))
    # The figures must not depend on this machine.
    for name, p50, p99 in ("old", 100, 4000), (NAME, 300, 1000):
        for run in runs:
            run |= {"name": name, "sustained": True, "latency_us": run["latency_us"] | {"p50": p50, "p99": p99, "p999": 5000}}
        (tmp_path / f"{p99}.json").write_text(json.dumps(runs))
    page = tmp_path / "report.html"
    bench("report", tmp_path / "4000.json", tmp_path / "1000.json", "-o", page)
    dom, said = browse(page, tmp_path, "--enable-logging=stderr", "--dump-dom")
    shown = Page()
    shown.feed(dom.partition("<main>")[2])
    assert "CONSOLE" not in said and shown.bold == 0, said
    texts = [cell for cell in shown.cells if cell.strip()]
    assert texts[2].startswith(f"Of 2 comparisons with old, {NAME} is faster in 2. "), texts[:5]
    assert re.findall(r">([\d.]+ × [a-z]+)<", dom) == ["3.0 × worse", "4.0 × better", "1.00 × better"] * 2
    colours = set(re.findall(r'stroke="(var\(--c\d\))"[^>]* data-run="(old|ours)', dom))
    assert colours == {("var(--c0)", "old"), ("var(--c1)", "ours")}
