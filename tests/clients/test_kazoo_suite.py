"""Runs kazoo's own test suite (from its source distribution on PyPI) against our server and compares with what passes against
Debian's Apache ZooKeeper.

    tests/py clients.kazoo_suite                      against ours, one server; fails if a test fails that passes with Apache
    tests/py clients.kazoo_suite --server apache      against Debian's server, to validate the suite itself
    tests/py clients.kazoo_suite --cluster 3          three servers
    tests/py clients.kazoo_suite --server apache --record    rewrites kazoo_baseline_<cluster>.txt
    tests/py clients.kazoo_suite --select 'test_lock or test_party'

kazoo's harness starts `java ... QuorumPeerMain zoo.cfg`. Our own `java` script, first in PATH, starts the server under
test instead. The suite runs in two processes, each with its own server. Many tests race with their own timers, so a
failed test is retried alone and passes if the retry does (see FLAKY in the output).

kazoo_not_yet.txt lists the tests that cannot pass yet, with reasons. --not-yet runs them, and reports any that pass.
"""

import argparse
import contextlib
import os
import random
import shutil
import signal
import socket
import subprocess
import sys
import tarfile
import tempfile
import time
import xml.etree.ElementTree as ElementTree

from tests import ROOT
from tests.lib.servers import claim, free_port

HERE = os.path.dirname(os.path.abspath(__file__))
KAZOO = "2.11.0"
# The suite's dependencies. This is the last pyOpenSSL with X509.add_extensions, which kazoo's harness calls.
PACKAGES = ["pytest==9.2.0", "pytest-timeout==2.4.0", "pyjks==20.0.0", "pyOpenSSL==24.2.1", "objgraph==3.7.0",
            "gevent==26.9.0", "eventlet==0.41.3", "pure-sasl==0.6.2"]
ENVIRONMENT = os.path.join(ROOT, os.environ.get("ZOO_TEST_ENV", "target/test-env"))
SUITE = os.path.join(ROOT, "target", "kazoo-suite")
# Debian's zookeeper.jar names only a part of the Netty jars that its Netty server needs.
APACHE_CLASS_PATH = ":".join(["/usr/share/java/zookeeper.jar"] + [
    f"/usr/share/java/netty-{part}.jar" for part in
    ("buffer", "codec", "common", "handler", "resolver", "transport", "transport-native-epoll",
     "transport-native-unix-common")])
# The test files, in two halves of about equal run time.
HALVES = [["test_client", "test_watchers", "test_gevent_handler", "test_connection", "test_queue", "test_party", "test_sasl",
           "test_counter", "test_build"],
          ["test_eventlet_handler", "test_partitioner", "test_lock", "test_selectors_select", "test_cache", "test_barrier",
           "test_lease", "test_election", "test_interrupt", "test_exceptions", "test_hosts", "test_paths", "test_retry",
           "test_security", "test_threading_handler", "test_utils"]]
TEST_SECONDS_MAX = 60
SUITE_SECONDS_MAX = 900
TRIES_MAX = 3
# More failures than this are not caused by timing, so they are not retried.
RETRIED_MAX = 25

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


def main():
    options = arguments()
    python = prepare()
    begin = time.monotonic()
    folder = tempfile.mkdtemp(prefix="zoo-kazoo-")
    try:
        results = run_suite(python, folder, options)
    finally:
        shutil.rmtree(folder, ignore_errors=True)
    seconds = time.monotonic() - begin
    if options.record:
        return record(options, results)
    return judge(options, results, seconds)


def arguments():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", choices=["zoo", "apache"], default="zoo")
    parser.add_argument("--cluster", type=int, choices=[1, 3], default=1)
    parser.add_argument("--select", help="only these tests (as pytest's -k)")
    parser.add_argument("--record", action="store_true", help="write the baseline from this run")
    parser.add_argument("--not-yet", action="store_true", help="also run the tests in kazoo_not_yet.txt")
    parser.add_argument("--keep-log", help="a folder for the whole output of pytest")
    options = parser.parse_args()
    assert not (options.record and (options.select or options.server != "apache")), "a baseline needs a full run against Apache"
    return options


def prepare():
    """Installs the suite's packages and sources if they are missing. Returns the Python interpreter to use."""
    python = os.path.join(ENVIRONMENT, "bin", "python")
    names = [package.split("==")[0] for package in PACKAGES]
    check = ("import importlib.metadata as m, sys; "
             f"sys.exit(any(m.version(n) != v for n, v in {[tuple(p.split('==')) for p in PACKAGES]!r}))")
    pip = [python, "-m", "pip", "--quiet", "--disable-pip-version-check"]
    if subprocess.run([python, "-c", check], capture_output=True).returncode != 0:
        print(f"installing {', '.join(names)}")
        subprocess.run([*pip, "install", *PACKAGES], check=True)
    if not os.path.isdir(os.path.join(SUITE, f"kazoo-{KAZOO}", "kazoo", "tests")):
        os.makedirs(SUITE, exist_ok=True)
        subprocess.run([*pip, "download", "--no-binary", ":all:", "--no-deps", "-d", SUITE, f"kazoo=={KAZOO}"], check=True)
        with tarfile.open(os.path.join(SUITE, f"kazoo-{KAZOO}.tar.gz")) as archive:
            archive.extractall(SUITE, filter="data")
    return python


def run_suite(python, folder, options):
    """Test id to (outcome, message)."""
    sources = os.path.join(SUITE, f"kazoo-{KAZOO}", "kazoo", "tests")
    known = {name for half in HALVES for name in half}
    present = {name[:-3] for name in os.listdir(sources) if name.startswith("test_") and name.endswith(".py")}
    assert known == present, f"the suite has other files than expected: {known ^ present}"
    runs = [start(python, folder, options, [os.path.join(sources, f"{name}.py") for name in half], f"half{number}")
            for number, half in enumerate(HALVES)]
    results = {}
    for run in runs:
        results.update(finish(run, options))
    # A test that times out kills its process. The remaining tests of that process count as missing, not as failed.
    again = [test for test, (outcome, _) in results.items() if outcome == "failed"]
    retried = again if not options.record and len(again) <= RETRIED_MAX else []
    expected = expected_tests(options)
    again = [test for test in retried if expected.get(test) == "passed"]
    for attempt in range(1, TRIES_MAX):
        if not again:
            break
        run = start(python, folder, options, [node_id(sources, test) for test in again], f"again{attempt}", select=False)
        second = finish(run, options)
        for test in again:
            if second.get(test, ("missing", ""))[0] == "passed":
                print(f"FLAKY {test}: {results[test][1]}")
                results[test] = ("passed", "")
        again = [test for test in again if results[test][0] != "passed"]
    return results


def start(python, folder, options, targets, name, select=True):
    environment = dict(os.environ)
    shims = os.path.join(folder, "bin")
    if options.server == "zoo":
        os.makedirs(shims, exist_ok=True)
        shim = os.path.join(shims, "java")
        with open(shim, "w") as file:
            file.write(SHIM)
        os.chmod(shim, 0o755)
        environment["PATH"] = shims + ":" + environment["PATH"]
        environment.setdefault("ZOO_SERVER", os.path.join(ROOT, "target", "release", "zoo-server"))
        assert os.access(environment["ZOO_SERVER"], os.X_OK), f"no server at {environment['ZOO_SERVER']}: build it first"
    temporary = os.path.join(folder, f"{name}-tmp")
    os.makedirs(temporary, exist_ok=True)
    environment.update({
        "ZOOKEEPER_CLASSPATH": APACHE_CLASS_PATH,
        "ZOOKEEPER_VERSION": "3.8.0",
        "ZOOKEEPER_CLUSTER_SIZE": str(options.cluster),
        "ZOOKEEPER_PORT_OFFSET": str(free_ports(options.cluster)),
        "TMPDIR": temporary,
        "PYTHONDONTWRITEBYTECODE": "1",
        "JAVA_TOOL_OPTIONS": "-Xmx256m -XX:+UseSerialGC -XX:TieredStopAtLevel=1",
    })
    # Otherwise the suite adds delays for CI.
    environment.pop("CI", None)
    report = os.path.join(folder, f"{name}.xml")
    log_folder = options.keep_log or folder
    os.makedirs(log_folder, exist_ok=True)
    log = open(os.path.join(log_folder, f"{name}.log"), "wb")
    command = [python, "-W", "ignore", "-m", "pytest", "-p", "no:cacheprovider", "-v", "-o", "log_cli=false", "--color=no",
               f"--timeout={TEST_SECONDS_MAX}", f"--junitxml={report}", *targets]
    if options.select and select:
        command += ["-k", options.select]
    if not options.not_yet:
        # They would wait for their timeouts.
        for test in not_yet(options):
            command += ["--deselect", node_id(os.path.join("kazoo", "tests"), test)]
    process = subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                               cwd=os.path.join(SUITE, f"kazoo-{KAZOO}"), start_new_session=True)
    return process, report, log.name


def free_ports(cluster):
    """Finds an offset that is followed by free ports. kazoo uses five ports per server, and servers are ten apart."""
    while True:
        offset = free_port() // 100 * 100
        taken = [number for number in range(offset, offset + 10 * cluster) if not is_free(number)]
        # Both halves of the suite choose their ports before either has started a server, so claim the block.
        if not taken and offset > 20000 and claim(f"ports-{offset}"):
            return offset + random.randrange(0, 5) * 10 if cluster == 1 else offset


def is_free(port):
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True


def finish(run, options):
    process, report, log = run
    try:
        process.wait(SUITE_SECONDS_MAX)
    except subprocess.TimeoutExpired:
        print(f"pytest did not end within {SUITE_SECONDS_MAX} s")
    # Also kill any servers that it left running.
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()
    results = {}
    if os.path.exists(report):
        for case in ElementTree.parse(report).iter("testcase"):
            test = f"{case.get('classname').removeprefix('kazoo.tests.')}::{case.get('name')}"
            outcome, message = "passed", ""
            for kind, word in (("failure", "failed"), ("error", "failed"), ("skipped", "skipped")):
                found = case.find(kind)
                if found is not None:
                    outcome = word
                    message = (found.get("message") or "").replace("\n", " ")[:160]
            if results.get(test, ("", ""))[0] != "failed":
                results[test] = (outcome, message)
    if process.returncode not in (0, 1, 5):
        with open(log, "rb") as file:
            tail = file.read()[-3000:].decode(errors="replace")
        print(f"pytest ended with {process.returncode}:\n{tail}")
    return results


def node_id(sources, test):
    place, name = test.split("::")
    file, _, group = place.partition(".")
    return os.path.join(sources, f"{file}.py") + "::" + "::".join(filter(None, [group, name]))


def baseline_file(options):
    return os.path.join(HERE, f"kazoo_baseline_{options.cluster}.txt")


def expected_tests(options):
    """Test id to the outcome with Debian's server."""
    if not os.path.exists(baseline_file(options)):
        return {}
    return {words[1]: words[0] for words in read_list(baseline_file(options))}


def not_yet(options):
    """The tests that cannot pass with ours yet."""
    if options.server != "zoo":
        return []
    return [words[0] for words in read_list(os.path.join(HERE, "kazoo_not_yet.txt"))]


def read_list(file):
    with open(file) as lines:
        return [line.split("#")[0].split() for line in lines if line.split("#")[0].strip()]


def record(options, results):
    with open(baseline_file(options), "w") as file:
        file.write(f"# kazoo {KAZOO}'s own tests with {options.cluster} server(s) of Debian's zookeeper package.\n"
                   f"# Written by: tests/py clients.kazoo_suite --server apache --cluster {options.cluster} --record\n")
        if options.cluster == 1:
            file.write("# Those that fail need an ensemble (a second host, reconfig, read-only mode): see kazoo_baseline_3.txt.\n")
        for test, (outcome, message) in sorted(results.items()):
            reason = "" if outcome == "passed" else f"  # {message.encode('ascii', 'replace').decode()}"
            file.write(f"{outcome} {test}{reason}\n")
    print(f"wrote {baseline_file(options)}")
    return 0


def judge(options, results, seconds):
    expected = expected_tests(options)
    allowed = not_yet(options)
    worse = [test for test, outcome in sorted(expected.items())
             if outcome == "passed" and test not in allowed and test not in skipped_by(options, results)
             and results.get(test, ("missing", ""))[0] != "passed"]
    for test in worse:
        outcome, message = results.get(test, ("missing: the process exited before this test", ""))
        print(f"WORSE {test}: {outcome} {message}")
    for test in sorted(allowed):
        if results.get(test, ("", ""))[0] == "passed":
            print(f"NOTE {test} passes now: remove it from kazoo_not_yet.txt")
    for test, (outcome, message) in sorted(results.items()):
        if outcome == "failed" and test not in worse:
            why = "not yet" if test in allowed else f"{expected.get(test, 'unknown')} with Apache too"
            print(f"as expected: {test} fails ({why}): {message}")
    count = {outcome: sum(1 for found, _ in results.values() if found == outcome) for outcome in ("passed", "failed", "skipped")}
    apache = sum(1 for outcome in expected.values() if outcome == "passed")
    print(f"FIGURE kazoo's own suite, {options.cluster} server(s), {options.server}: {count['passed']} passed, "
          f"{count['failed']} failed, {count['skipped']} skipped in {seconds:.0f} s; Apache passes {apache}; "
          f"worse than Apache: {len(worse)}, not yet: {len(allowed)}")
    return 1 if worse or not results else 0


def skipped_by(options, results):
    """With --select, tests that were not selected do not count as failures."""
    return () if not options.select else {test for test in expected_tests(options) if test not in results}


if __name__ == "__main__":
    sys.exit(main())
