"""Runs kazoo's own test suite, one file at a time. Every test that passes with Debian's Apache ZooKeeper must pass.

kazoo's harness starts `java ... QuorumPeerMain zoo.cfg`. Our own `java` script, first in PATH, starts the server under
test instead. Many tests race with their own timers, so a failed test is retried alone and passes if the retry does.
A server that dies in any run fails the test at once (see kazoo_deaths.py).

With ZOO_KAZOO_RECORD=1, the suite runs against Apache and updates kazoo_baseline_*.txt. Do not combine this with `-n`.
"""

import contextlib
import os
import signal
import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree

import pytest

from tests.system import TEST_ENV
from tests.system.lib.servers import NETTY_CLASS_PATH, claim_port, free_port, zoo_binary

pytestmark = pytest.mark.kazoo_suite

SUITE = Path(TEST_ENV, "kazoo-suite")
IS_RECORDING = os.environ.get("ZOO_KAZOO_RECORD") == "1"
# The parts that are not left to `full`: the number of servers, and the file.
DEFAULT = {(1, "test_client"), (3, "test_connection")}
# These files start no server.
OFFLINE = {
    f"test_{name}" for name in ("exceptions", "hosts", "paths", "retry", "security", "selectors_select", "threading_handler", "utils")
}
# These repeat other files with another event loop.
HANDLERS = {"test_eventlet_handler", "test_gevent_handler"}
TRIES_MAX = 3
# More failures than this in one file are not caused by timing, so they are not retried.
RETRIED_MAX = 10

SHIM = """#!/usr/bin/env bash
# Replaces java for kazoo's harness: starts our server with the zoo.cfg in the last argument. The system properties in the flags
# for the JVM are passed on, as an operator of Apache's server would do.
set -euo pipefail
flags=()
for word in "$@"; do
    case "$word" in -D*) flags+=("$word") ;; esac
done
SERVER_JVMFLAGS="${flags[*]}" exec "$ZOO_SERVER" run "${@: -1}"
"""


def baseline_file(servers):
    return Path(__file__).with_name(f"kazoo_baseline_{servers}.txt")


def baseline(servers):
    """Maps each test, as in `test_lock.TestLock::test_x`, to its outcome with Apache."""
    lines = (line.split("#")[0].split() for line in baseline_file(servers).read_text().splitlines())
    return {words[1]: words[0] for words in lines if words}


def file_of(test):
    return test.split("::")[0].split(".")[0]


def passing(servers):
    return [test for test, outcome in baseline(servers).items() if outcome == "passed"]


def node_id(test):
    place, name = test.split("::")
    file, *group = place.split(".")
    return "::".join([f"kazoo/tests/{file}.py", *group, name])


def port_offset(servers):
    """kazoo uses five ports per server, and servers are ten apart. Its harness does not claim them."""
    while True:
        first = free_port() + 1
        if all(claim_port(first + 10 * server + port) for server in range(servers) for port in range(5)):
            return first


def run(folder, servers, arguments):
    """Runs another pytest. Maps each of its tests to its outcome and its message."""
    deaths = folder / "deaths.txt"
    # With CI, the suite adds delays.
    environment = {key: value for key, value in os.environ.items() if key != "CI" and not key.startswith("PYTEST_")} | {
        "ZOO_SERVER": zoo_binary(),
        "ZOOKEEPER_CLASSPATH": NETTY_CLASS_PATH,
        "ZOOKEEPER_VERSION": "3.8.0",
        "ZOOKEEPER_CLUSTER_SIZE": str(servers),
        "ZOOKEEPER_PORT_OFFSET": str(port_offset(servers)),
        "TMPDIR": str(folder),
        "PYTHONDONTWRITEBYTECODE": "1",
        "JAVA_TOOL_OPTIONS": "-Xmx256m -XX:+UseSerialGC -XX:TieredStopAtLevel=1",
    }
    if not IS_RECORDING:
        (folder / "java").write_text(SHIM)
        (folder / "java").chmod(0o755)
        environment["PATH"] = f"{folder}:{environment['PATH']}"
        environment |= {"PYTEST_PLUGINS": "tests.system.clients.kazoo_deaths", "ZOO_KAZOO_DEATHS": str(deaths)}
    report = folder / "report.xml"
    report.unlink(missing_ok=True)
    command = [
        sys.executable,
        "-W",
        "ignore",
        "-m",
        "pytest",
        "-p",
        "no:cacheprovider",
        "-o",
        "log_cli=false",
        "--color=no",
        "--tb=short",
        "--show-capture=no",
        "--timeout=60",
        f"--junitxml={report}",
        *arguments,
    ]
    process = subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, cwd=SUITE, start_new_session=True)
    try:
        process.wait()
    finally:
        # Also kill any servers that it left running.
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
    assert not deaths.exists(), deaths.read_text()
    results = {}
    for case in ElementTree.parse(report).iter("testcase"):
        test = f"{case.get('classname').removeprefix('kazoo.tests.')}::{case.get('name')}"
        result = "passed", ""
        for tag, outcome in (("failure", "failed"), ("error", "failed"), ("skipped", "skipped")):
            if (found := case.find(tag)) is not None:
                result = outcome, found.get("message", "").replace("\n", " ")[:160]
        if results.setdefault(test, result)[0] != "failed":
            results[test] = result
    return results


def record(servers, file, results):
    lines = baseline_file(servers).read_text().splitlines()
    header = [line for line in lines if line.startswith("#")]
    entries = [line for line in lines if line not in header and file_of(line.split()[1]) != file]
    entries += [f"{outcome} {test}" + (f"  # {message}" if outcome != "passed" else "") for test, (outcome, message) in results.items()]
    entries.sort(key=lambda line: line.split()[1])
    baseline_file(servers).write_text("\n".join([*header, *entries, ""]), "ascii", "replace")


def test_kazoo_baseline_has_all_files():
    present = {path.stem for path in SUITE.glob("kazoo/tests/test_*.py")}
    assert set(map(file_of, baseline(1))) == set(map(file_of, baseline(3))) == present


def parts():
    """One run of each file is enough. It has three servers, unless the file only repeats others."""
    for servers, name in (1, "standalone"), (3, "cluster"):
        for file in sorted(set(map(file_of, passing(servers))) - OFFLINE):
            label = f"{name}-{file.removeprefix('test_')}"
            if (servers, file) in DEFAULT:
                yield pytest.param(servers, file, id=label)
            elif servers == (1 if file in HANDLERS else 3):
                yield pytest.param(servers, file, id=label, marks=[pytest.mark.full, *[pytest.mark.fallback] * (file == "test_client")])


@pytest.mark.parametrize("servers, file", list(parts()))
def test_kazoo_suite(tmp_path, servers, file, note_repeat):
    target = f"kazoo/tests/{file}.py"
    if IS_RECORDING:
        record(servers, file, run(tmp_path, servers, [target]))
        return
    # The tests that fail with Apache would only wait for their timeouts.
    failing = [f"--deselect={node_id(test)}" for test, outcome in baseline(servers).items() if outcome == "failed"]
    results = run(tmp_path, servers, [target, *failing])
    expected = [test for test in passing(servers) if file_of(test) == file]

    def worse():
        found = {test: results.get(test, ("missing", "")) for test in expected}
        return {test: result for test, result in found.items() if result[0] != "passed"}

    for _ in range(1, TRIES_MAX):
        if 0 < len(worse()) <= RETRIED_MAX:
            for test, (outcome, message) in worse().items():
                note_repeat(f"{test} {outcome}: {message}")
            results |= run(tmp_path, servers, map(node_id, worse()))
    assert not worse()
